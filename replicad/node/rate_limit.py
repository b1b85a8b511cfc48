"""Limit the messages and bytes that each principal, and all together, can post in a second.

The limits are token buckets that take a whole frame at once. The time is an argument.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass

from replicad.log.record import Messages

MAX_BUCKETS = 16_384  # four times the largest number of principals; the least recently used are dropped
RECORD_OVERHEAD_BYTES = 200  # on disk: a record's offset, time, salt and hashes, and its place in the tree
BATCH_OVERHEAD_BYTES = 200  # on disk: the root and the signature; each frame can become a batch of its own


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

    __slots__ = ("_at", "_level", "_rate", "burst")

    def __init__(self, rate: float, burst_s: float, now: float) -> None:
        self._rate, self.burst = rate, max(1.0, rate * burst_s)
        self._level, self._at = self.burst, now

    def wait_s(self, amount: float, now: float) -> float:
        """Return the seconds until ``amount`` can be taken; 0 if it can be taken now."""
        self._level = min(self.burst, self._level + max(0.0, now - self._at) * self._rate)
        self._at = now
        return max(0.0, (min(amount, self.burst) - self._level) / self._rate)

    def take(self, amount: float) -> None:
        self._level -= amount


class Rates:
    """The buckets of all principals. A frame is taken from all its buckets or from none.

    A bucket starts full, also after its rate has changed.
    """

    def __init__(self) -> None:
        self._buckets: OrderedDict[tuple[str, str], tuple[float, float, Bucket]] = OrderedDict()

    def admit(
        self,
        name: str,
        *,
        own: Rate,
        total: Rate,
        burst_s: float,
        messages: int,
        size_bytes: int,
        now: float,
        writers: int = 1,
        take: bool = True,
    ) -> tuple[float, str]:
        """Take a frame from the buckets of the principal ``name`` and from those of all principals together.

        Return (0, "") if it was taken, else the seconds to wait and the name of the limit that was reached. Each of the
        ``writers`` may use an equal part of ``total``, even if others have emptied that bucket: they then wait longer.
        Without ``take``, only check.
        """
        buckets: list[tuple[Bucket, int]] = []
        waits = [(0.0, "")]
        for unit, amount, own_rate, total_rate in (
            ("messages", messages, own.messages, total.messages),
            ("bytes", size_bytes, own.size_bytes, total.size_bytes),
        ):
            if own_rate:
                bucket = self._bucket(name, unit, own_rate, burst_s, now)
                buckets.append((bucket, amount))
                waits.append((bucket.wait_s(amount, now), f"{unit} per second of {name}"))
            if total_rate:
                common = self._bucket("", unit, total_rate, burst_s, now)
                part = self._bucket(name, f"part of {unit}", total_rate / writers, burst_s, now)
                common_s, part_s = common.wait_s(amount, now), part.wait_s(amount, now)
                buckets += [(common, amount), (part, 0 if part_s else amount)]
                waits.append((min(common_s, part_s), f"{unit} per second of all principals together"))
        if (longest := max(waits))[0] > 0:
            return longest
        for bucket, amount in buckets if take else ():
            bucket.take(amount)
        return 0.0, ""

    def _bucket(self, who: str, unit: str, rate: float, burst_s: float, now: float) -> Bucket:
        found = self._buckets.get((who, unit))
        if found is None or found[:2] != (rate, burst_s):
            found = (rate, burst_s, Bucket(rate, burst_s, now))
            self._buckets[who, unit] = found
            if len(self._buckets) > MAX_BUCKETS:
                self._buckets.popitem(last=False)
        self._buckets.move_to_end((who, unit))
        return found[2]
