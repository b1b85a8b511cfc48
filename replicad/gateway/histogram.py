"""Count records over time, choosing the bucket width as results arrive.

A chart has room for a fixed number of bars, but the time range of the matches is not known in advance, and a separate
pass to find it would double the work. Instead, the first RPC requests narrow buckets, and each later RPC uses the
narrowest width that fits all timestamps seen so far. Every width is a multiple of the previous one, so earlier buckets
merge exactly into the final ones.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from copy import copy
from dataclasses import replace

from replicad.client.read.counting import CountRow, Counts, count_all
from replicad.v1 import log_pb2 as pb

MIN_BUCKETS = 2  # two nearby timestamps can straddle a bucket boundary even at very large widths
MAX_BUCKETS = 1000

#: Round widths of up to one day. Larger widths are obtained by doubling.
_WIDTHS_MS = [1000 * seconds for seconds in (1, 5, 15, 30, 60, 300, 900, 1800, 3600, 10_800, 21_600, 43_200, 86_400)]


async def count_in_buckets(
    request: pb.CountRequest, call: Callable[[pb.CountRequest], Awaitable[pb.CountResponse]], *, buckets: int
) -> Counts:
    """Count matching records over time, choosing a bucket width that yields at most ``buckets`` buckets.

    ``request.by`` must be empty.
    """
    width = _Width(buckets)

    def with_width(part: pb.CountRequest) -> pb.CountRequest:
        part = copy(part)
        part.every_ms = width.ms
        return part

    async def call_and_widen(part: pb.CountRequest) -> pb.CountResponse:
        response = await call(with_width(part))
        width.fit([row.time_ms for row in response.rows])
        return response

    counts = await count_all(with_width(request), call_and_widen)
    sums = Counter[int]()
    for row in counts.rows:
        time_ms = row.time_ms or 0
        sums[time_ms - time_ms % width.ms] += row.count
    rows = tuple(CountRow(start_ms, (), count) for start_ms, count in sums.items())
    return replace(counts, rows=rows, every_ms=width.ms)


class _Width:
    """Tracks the smallest bucket width that fits all timestamps seen so far within the bucket limit."""

    def __init__(self, buckets: int) -> None:
        self.ms = _WIDTHS_MS[0]
        self._buckets = buckets
        self._extremes_ms: list[int] = []

    def fit(self, times_ms: list[int]) -> None:
        """Increase the width as needed to accommodate these timestamps."""
        if not times_ms:
            return
        first_ms = min(times_ms + self._extremes_ms)
        last_ms = max(times_ms + self._extremes_ms)
        self._extremes_ms = [first_ms, last_ms]
        while last_ms // self.ms - first_ms // self.ms >= self._buckets:
            self.ms = next((wider for wider in _WIDTHS_MS if wider > self.ms), 2 * self.ms)
