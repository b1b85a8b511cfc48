"""Limit the messages and bytes posted per second, both per principal and in total.

The limits are token buckets that admit or reject a frame as a whole, with the time passed in by the caller. For both
messages and bytes, a frame is checked against up to three buckets:

- The principal's individual bucket, which must always have capacity.
- The common bucket, which enforces the total limit.
- The principal's equal share of the total. A frame needs capacity in either this bucket or the common one, so a
  principal can use the entire total while the others are idle, but cannot deprive them of their shares.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass

from replicad.limits.token_bucket import TokenBucket
from replicad.log.record import Messages

MAX_BUCKETS = 16_384  # four times the maximum number of principals; the least recently used are evicted
RECORD_OVERHEAD_BYTES = 200  # in the replication stream: a record's offset, time, salt and hashes
BATCH_OVERHEAD_BYTES = 200  # on disk: the root and signature; each frame may become a separate batch
_EVERYONE = ""  # the principal name used for the common buckets


def stored_bytes(messages: Messages, author: str) -> int:
    """Estimate how many bytes a node stores for a frame."""
    id_bytes = 2 * sum(map(len, messages.ids))  # stored in both the record and the ID index
    fixed_bytes = len(messages) * (len(author) + RECORD_OVERHEAD_BYTES) + BATCH_OVERHEAD_BYTES
    return messages.size_bytes + id_bytes + fixed_bytes


@dataclass(frozen=True, slots=True)
class Rate:
    """Per-second limits; 0 means unlimited."""

    messages: int = 0
    size_bytes: int = 0


class Rates:
    """The token buckets of all principals. A frame is charged either to all applicable buckets or to none.

    Each bucket starts out full, and is reset to full if its rate changes.
    """

    def __init__(self) -> None:
        self._buckets: OrderedDict[tuple[str, str], TokenBucket] = OrderedDict()  # by principal and unit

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
        individual_burst_s: float = 0.0,
        writers: int = 1,
        take: bool = True,
    ) -> tuple[float, str]:
        """Charge a frame to the principal's buckets and the common buckets.

        Args:
            name: The posting principal.
            individual: The principal's own limits.
            total: The combined limits for all principals.
            burst_s: Each bucket's capacity, in seconds at its rate.
            messages: The number of messages in the frame.
            size_bytes: The size of the frame.
            now: The monotonic time, in seconds.
            individual_burst_s: If set, replaces ``burst_s`` for the principal's own limits.
            writers: The number of principals that share ``total``.
            take: If false, check the limits without charging.

        Returns:
            (0, "") if the frame is admitted; otherwise the seconds to wait and the name of the limit that was reached.
        """
        charges: list[tuple[TokenBucket, int]] = []  # applied only if the frame is admitted
        waits = [(0.0, "")]  # (seconds to wait, limit name)
        for unit, amount, own_rate, total_rate in (
            ("messages", messages, individual.messages, total.messages),
            ("bytes", size_bytes, individual.size_bytes, total.size_bytes),
        ):
            if own_rate:
                bucket = self._bucket(name, unit, own_rate, individual_burst_s or burst_s, now)
                charges.append((bucket, amount))
                waits.append((bucket.wait_s(amount, now), f"{unit} per second for {name}"))
            if total_rate:
                common = self._bucket(_EVERYONE, unit, total_rate, burst_s, now)
                part = self._bucket(name, f"part of {unit}", total_rate / writers, burst_s, now)
                common_s = common.wait_s(amount, now)
                part_s = part.wait_s(amount, now)
                charges.append((common, amount))
                if not part_s:  # usage beyond the principal's share is charged only to the common bucket
                    charges.append((part, amount))
                waits.append((min(common_s, part_s), f"{unit} per second for all principals combined"))
        longest_s, limit = max(waits)
        if longest_s > 0:
            return longest_s, limit
        if take:
            for bucket, amount in charges:
                bucket.take(amount, now)
        return 0.0, ""

    def _bucket(self, principal: str, unit: str, rate: float, burst_s: float, now: float) -> TokenBucket:
        """Return a bucket and mark it as recently used, creating it if it is missing or its limit has changed."""
        key = (principal, unit)
        capacity = max(1.0, rate * burst_s)
        bucket = self._buckets.get(key)
        if bucket is None or bucket.rate != rate or bucket.capacity != capacity:
            bucket = TokenBucket(rate=rate, capacity=capacity, now=now)
            self._buckets[key] = bucket
            if len(self._buckets) > MAX_BUCKETS:
                self._buckets.popitem(last=False)
        self._buckets.move_to_end(key)
        return bucket
