"""Limit each author's uncommitted messages, because everyone else's posts queue behind them.

An author may keep posting while it is within two limits:

1. Its share (:mod:`replicad.limits.shares`) of a fixed *cost* budget. Cost is measured in bytes, with a surcharge per
   message and per post because even small ones consume CPU time.
2. The *pace*: roughly the number of bytes that the cluster committed in the last PACE_S. With slow disks or links, the
   fixed budget alone would allow long delays for other authors.

A post is charged by ``acquire``. The charge is released by ``appended`` followed by ``committed``, or by ``release``
if the post is never batched.
"""

from __future__ import annotations

import math
from collections import deque

from replicad.limits.shares import Shares
from replicad.log.record import Messages

# The fixed overhead per message and per post, expressed as an equivalent number of payload bytes.
MESSAGE_BYTES = 1 << 10
POST_BYTES = 32 << 10
PACE_S = 1.0  # an author's backlog may be as large as the volume committed in this period
START_BYTES = 512 << 10  # always allowed in addition; the pace then doubles per round trip, as in TCP slow start


class Backlog:
    """Tracks each author's uncommitted messages and limits them so that they do not delay other authors."""

    def __init__(self) -> None:
        self.cost = Shares()
        self._bytes = Shares()
        self._appended: deque[tuple[int, str, int, int]] = deque()  # per post: end offset, author, cost, bytes
        self._pace_bytes = 0.0  # exponentially decaying sum of committed bytes
        self._pace_at = 0.0  # when that sum was last updated

    def has_room(self, author: str, limit_bytes: int) -> bool:
        """Return whether the author may submit another post, given a total cost budget of ``limit_bytes``.

        server/services/post/intake.py blocks the author until this returns true.
        """
        return self.cost.has_room(author, limit_bytes) and self._bytes.of(author) <= START_BYTES + self._pace_bytes

    def bytes_of(self, author: str) -> int:
        """Return the size of the author's uncommitted messages."""
        return self._bytes.of(author)

    def acquire(self, author: str, messages: Messages) -> None:
        """Charge a post's messages to their author."""
        self.cost.acquire(author, _cost_bytes(messages))
        self._bytes.acquire(author, messages.size_bytes)

    def release(self, author: str, messages: Messages) -> None:
        """Remove messages from the author's backlog because they will never be added to a batch."""
        self.cost.release(author, _cost_bytes(messages))
        self._bytes.release(author, messages.size_bytes)

    def appended(self, author: str, messages: Messages, *, end: int) -> None:
        """Record that these messages were added to a batch and end at offset ``end``."""
        self._appended.append((end, author, _cost_bytes(messages), messages.size_bytes))

    def committed(self, size: int, now: float) -> None:
        """Remove the records below offset ``size`` from their authors' backlogs and update the commit rate estimate."""
        if not self._appended:
            return
        self._pace_bytes *= math.exp((self._pace_at - now) / PACE_S)
        self._pace_at = now
        while self._appended:
            end, author, cost_bytes, size_bytes = self._appended[0]
            if end > size:
                break
            self._appended.popleft()
            self.cost.release(author, cost_bytes)
            self._bytes.release(author, size_bytes)
            self._pace_bytes += size_bytes


def _cost_bytes(messages: Messages) -> int:
    return messages.size_bytes + MESSAGE_BYTES * len(messages.ids) + POST_BYTES
