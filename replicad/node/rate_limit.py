"""Limit the messages and bytes that each principal, and all together, can post in a second.

The limits are token buckets that take a whole frame at once. The time is an argument. For messages and for
bytes alike, a frame meets up to three buckets:

- The principal's own limit. It must always have room.
- The common bucket, for the limit of all principals together.
- The principal's equal part of that total. A frame needs room in this or in the common bucket. So one principal can use
  the whole total while the others are idle, but cannot keep them from their parts.

A *principal* is a caller with a name and roles. A *frame* is the messages of one request.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass

from replicad.log.record import Messages

MAX_BUCKETS = 16_384  # four times the largest number of principals; the least recently used are dropped
RECORD_OVERHEAD_BYTES = 200  # in the stream to workers: a record's offset, time, salt and hashes
BATCH_OVERHEAD_BYTES = 200  # on disk: the root and the signature; each frame can become a batch of its own
_EVERYONE = ""  # in place of a principal's name, for the common buckets


def stored_bytes(messages: Messages, author: str) -> int:
    """Return about how many bytes a node stores for a frame."""
    id_bytes = 2 * sum(map(len, messages.ids))  # in the record, and in the index of ids
    fixed_bytes = len(messages) * (len(author) + RECORD_OVERHEAD_BYTES) + BATCH_OVERHEAD_BYTES
    return messages.size_bytes + id_bytes + fixed_bytes


@dataclass(frozen=True, slots=True)
class Rate:
    """Limits for one second; 0 is no limit."""

    messages: int = 0
    size_bytes: int = 0


class Bucket:
    """A token bucket that fills at ``rate`` per second, up to ``burst_s`` seconds' worth.

    A frame passes if the bucket holds enough for it, or if the bucket is full, however large the frame is. The bucket
    then goes below zero, so that the rate holds on average.
    """

    __slots__ = ("_filled_at", "_level", "burst", "burst_s", "rate")

    def __init__(self, rate: float, burst_s: float, now: float) -> None:
        self.rate = rate
        self.burst_s = burst_s
        self.burst = max(1.0, rate * burst_s)  # the level of the full bucket
        self._level = self.burst
        self._filled_at = now

    def wait_s(self, amount: float, now: float) -> float:
        """Return the seconds until ``amount`` can be taken; 0 if it can be taken now."""
        self._level = min(self.burst, self._level + max(0.0, now - self._filled_at) * self.rate)
        self._filled_at = now
        return max(0.0, (min(amount, self.burst) - self._level) / self.rate)

    def take(self, amount: float) -> None:
        """Take ``amount``, even if the level goes below zero."""
        self._level -= amount


class Rates:
    """The buckets of all principals. A frame is taken from all its buckets or from none.

    A bucket starts full, also after its rate has changed.
    """

    def __init__(self) -> None:
        self._buckets: OrderedDict[tuple[str, str], Bucket] = OrderedDict()  # by principal and unit

    def admit(
        self,
        name: str,
        *,
        individual: Rate,
        total: Rate,
        burst_s: float,
        messages: int,
        size_bytes: int,
        now: float,
        writers: int = 1,
        take: bool = True,
    ) -> tuple[float, str]:
        """Take a frame from the buckets of the principal ``name`` and from those of all principals together.

        Args:
            name: The principal that posts.
            individual: Its own limits.
            total: The limits of all principals together.
            burst_s: The size of each bucket, in seconds of its rate.
            messages: The number of messages in the frame.
            size_bytes: The size of the frame.
            now: A monotonic time in seconds.
            writers: The number of principals that share ``total``.
            take: False to only check.

        Returns:
            (0, "") if the frame may pass, else the seconds to wait and the name of the limit that was reached.
        """
        charges: list[tuple[Bucket, int]] = []  # what is taken from each bucket if the frame passes
        waits = [(0.0, "")]  # the seconds that each limit demands, and its name
        for unit, amount, own_rate, total_rate in (
            ("messages", messages, individual.messages, total.messages),
            ("bytes", size_bytes, individual.size_bytes, total.size_bytes),
        ):
            if own_rate:
                bucket = self._bucket(name, unit, own_rate, burst_s, now)
                charges.append((bucket, amount))
                waits.append((bucket.wait_s(amount, now), f"{unit} per second of {name}"))
            if total_rate:
                common = self._bucket(_EVERYONE, unit, total_rate, burst_s, now)
                part = self._bucket(name, f"part of {unit}", total_rate / writers, burst_s, now)
                common_s = common.wait_s(amount, now)
                part_s = part.wait_s(amount, now)
                charges.append((common, amount))
                if not part_s:  # what a principal uses beyond its part is charged only to the common bucket
                    charges.append((part, amount))
                waits.append((min(common_s, part_s), f"{unit} per second of all principals together"))
        longest_s, limit = max(waits)
        if longest_s > 0:
            return longest_s, limit
        if take:
            for bucket, amount in charges:
                bucket.take(amount)
        return 0.0, ""

    def _bucket(self, principal: str, unit: str, rate: float, burst_s: float, now: float) -> Bucket:
        """Return a bucket, and mark it as recently used. It is created if it is missing or its limit has changed."""
        key = (principal, unit)
        bucket = self._buckets.get(key)
        if bucket is None or bucket.rate != rate or bucket.burst_s != burst_s:
            bucket = Bucket(rate, burst_s, now)
            self._buckets[key] = bucket
            if len(self._buckets) > MAX_BUCKETS:
                self._buckets.popitem(last=False)
        self._buckets.move_to_end(key)
        return bucket
