"""Limit each author's messages that are not committed yet: the posts of all others wait behind them.

An author may post more while it is within two limits:

1. Its share (:mod:`replicad.core.shares`) of a fixed *cost*. The cost counts bytes, and adds some for each message and
   each post, because these take processor time however small they are.
2. The *pace*: about the bytes that the cluster has committed in the last PACE_S. With slow disks or links, the fixed
   limit alone would make the others wait for long.

A post counts from ``take`` on. It stops counting at ``committed``, after ``appended``, or at ``give`` if it gets into
no batch.
"""

from __future__ import annotations

import math
from collections import deque

from replicad.core.shares import Shares
from replicad.log.record import Messages

# The fixed work for a message and for a post, as the number of payload bytes that take the nodes equally long.
MESSAGE_BYTES = 1 << 10
POST_BYTES = 32 << 10
PACE_S = 1.0  # an author may be ahead by the bytes that the cluster has committed in this time
START_BYTES = 512 << 10  # and by these in any case; the pace then doubles with each round trip, as in TCP's slow start


class Backlog:
    """Limits an author to a share of a fixed cost, and to what the workers' disks and links take in PACE_S."""

    def __init__(self) -> None:
        self.cost = Shares()
        self._bytes = Shares()
        self._appended: deque[tuple[int, str, int, int]] = deque()  # of each post: end offset, author, cost, bytes
        self._pace_bytes = 0.0  # a sum of committed bytes, in which older ones fade exponentially
        self._pace_at = 0.0  # when that sum was last updated

    def has_room(self, author: str, limit_bytes: int) -> bool:
        """Return whether the author may add a frame, if the cost of all messages may be ``limit_bytes``.

        A frame is the messages of one post. services/post/intake.py lets the author wait while this is false.
        """
        return self.cost.has_room(author, limit_bytes) and self._bytes.of(author) <= START_BYTES + self._pace_bytes

    def take(self, author: str, messages: Messages) -> None:
        """Count a post's messages for their author."""
        self.cost.take(author, _cost_bytes(messages))
        self._bytes.take(author, messages.size_bytes)

    def give(self, author: str, messages: Messages) -> None:
        """Remove messages that get into no batch."""
        self.cost.give(author, _cost_bytes(messages))
        self._bytes.give(author, messages.size_bytes)

    def appended(self, author: str, messages: Messages, *, end: int) -> None:
        """Note that these messages are in a batch, up to the offset ``end``."""
        self._appended.append((end, author, _cost_bytes(messages), messages.size_bytes))

    def committed(self, size: int, now: float) -> None:
        """Remove the records below ``size``, and update the pace."""
        if not self._appended:
            return
        self._pace_bytes *= math.exp((self._pace_at - now) / PACE_S)
        self._pace_at = now
        while self._appended:
            end, author, cost_bytes, size_bytes = self._appended[0]
            if end > size:
                break
            self._appended.popleft()
            self.cost.give(author, cost_bytes)
            self._bytes.give(author, size_bytes)
            self._pace_bytes += size_bytes


def _cost_bytes(messages: Messages) -> int:
    return messages.size_bytes + MESSAGE_BYTES * len(messages.ids) + POST_BYTES
