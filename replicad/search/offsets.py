"""Helpers for offset ranges, whose step is 1 (oldest first) or -1 (newest first).

``offsets[::offsets.step]`` is always ascending, and the same slice puts an ascending range in the order of ``offsets``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import groupby


def cut_at_multiples(offsets: range, count: int) -> Iterator[range]:
    """Yield ascending or descending offsets in pieces, none of which crosses a multiple of ``count``."""
    while offsets:
        position = offsets.start % count
        length = count - position if offsets.step > 0 else position + 1
        yield offsets[:length]
        offsets = offsets[length:]


def part_within(offsets: range, start: int, stop: int) -> tuple[range, range]:
    """Split ascending or descending offsets at the first one that is not in ``range(start, stop)``.

    For example, [7, 6, 5, 4, 3] with start 5 and stop 10 is split into [7, 6, 5] and [4, 3].
    """
    if not start <= offsets.start < stop:
        return offsets[:0], offsets
    count = stop - offsets.start if offsets.step > 0 else offsets.start - start + 1
    return offsets[:count], offsets[count:]


def overlap(offsets: range, ascending: range) -> range:
    """Return the ascending or descending offsets that are also in an ascending range."""
    own = offsets[:: offsets.step]
    return range(max(own.start, ascending.start), min(own.stop, ascending.stop))[:: offsets.step]


def covering_ranges(offsets: Sequence[int], *, step: int, block_key: Callable[[int], object]) -> list[range]:
    """Return ranges that include all of these ordered offsets, such that no stored block has to be read twice."""
    if isinstance(offsets, range):
        return [offsets]
    ranges = []
    for _, group in groupby(offsets, key=block_key):
        in_block = list(group)
        ranges.append(range(in_block[0], in_block[-1] + step, step))
    return ranges
