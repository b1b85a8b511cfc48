"""Ask a file of the search index which records may match: first its terms, then its columns. This blocks.

A search for records reads all that may match, and tests them again. A count takes the sure matches from the columns. It
reads only the blocks in which they leave a record undecided.
"""

from __future__ import annotations

import time
from collections.abc import Container, Iterator
from functools import partial
from itertools import compress, groupby
from typing import NamedTuple

from replicad.config.model import SearchSettings
from replicad.log.limits import MAX_INT64
from replicad.log.streams import Streams, patterns_for
from replicad.query.conditions import (
    EVERYTHING,
    Condition,
    During,
    HasField,
    HasText,
    HasValue,
    Leaf,
    all_of,
    leaves_of,
    required_parts,
)
from replicad.query.event import TIME
from replicad.query.filters import NOT_SYSTEM
from replicad.query.values import Equals
from replicad.services.search.blocks import IndexLimits, expression_of
from replicad.services.search.collectors import ENOUGH_BYTES, Grouping, Tally, TooManyRows
from replicad.services.search.columns import ALL_RECORDS, Group, Section
from replicad.services.search.masks import Bounds, Mask, bounds_of, flags_of
from replicad.services.search.offsets import cut_at_multiples, join_adjacent, part_within
from replicad.services.search.tables import ALL_TIMES, Tables

#: A look-up cannot end while it tests records. With more tests than these, it takes a part of a group at a time.
SLOW_TESTS = 8


class Candidates(NamedTuple):
    """Consecutive records, in the order of the search, of which some may match."""

    offsets: range
    only: Container[int] | None = None  # of these offsets, no others can match
    counted: Tally | None = None  # all their matches; the records need not be read then


class LookUp:
    """The questions of one search to the index, for one thread at a time."""

    def __init__(
        self,
        condition: Condition,
        grouping: Grouping | None,
        streams: Streams,
        settings: SearchSettings,
        limits: IndexLimits,
    ) -> None:
        """With a ``grouping``, the search is a count."""
        # Times come first: they decide for most groups without a column.
        self._required = sorted(required_parts(condition), key=lambda part: not isinstance(part, During))
        self._condition = all_of(self._required)
        self._grouping = grouping
        self._patterns = _outermost(streams.patterns) or [ALL_RECORDS]  # of the sections to use
        # A look-up for each group would multiply the time that depends on other streams; see MAX_LIMITED_TERMS.
        self._asks_words_by_group = settings.words and not streams.is_limited
        self._limits = limits
        # A limited search reads the records of the tally that fills its response, so each must cover few.
        self._merges_tallies = not streams.is_limited
        self.times = _arrival_times(self._required)

        counts_by_columns = settings.fields and grouping is not None
        # A count takes values only from columns, which have checksums. Damage of the terms can stay unnoticed.
        self._expression = expression_of(
            condition, with_words=settings.words, with_values=not counts_by_columns, streams=streams
        )
        self._uses_columns = counts_by_columns or (settings.fields and not all(map(_needs_no_column, self._required)))
        self._uses_blocks = bool(self._expression) or (self.times != ALL_TIMES and not self._uses_columns)

        slow_tests = sum(
            isinstance(leaf, HasValue) and not isinstance(leaf.test, Equals) for leaf in leaves_of(condition)
        )
        self._step_records = max(limits.block_records, limits.group_records // (1 + slow_tests // SLOW_TESTS))

    @property
    def can_save_work(self) -> bool:
        return self._uses_blocks or self._uses_columns

    def find(self, tables: Tables, offsets: range, *, max_s: float) -> tuple[list[Candidates], int]:
        """Return the candidates among the first of these offsets, and the first offset that is left.

        The columns get about ``max_s`` seconds, but this always advances. Raises as :class:`Tables` does.
        """
        limits = self._limits
        ranges = [offsets]
        stop = offsets.stop
        if self._uses_blocks:
            blocks = tables.blocks(self._expression, offsets, times=self.times, limit=limits.look_up_blocks)
            if len(blocks) == limits.look_up_blocks:  # the file may have more
                stop = blocks[-1].stop
            ranges = join_adjacent(blocks)
        if not self._uses_columns:
            return list(map(Candidates, ranges)), stop

        deadline = time.monotonic() + max_s
        candidates: list[Candidates] = []
        records_to_read = 0
        for piece, group in self._pieces(tables, ranges):
            in_piece = self._in_group(tables, group, piece) if group else [Candidates(piece)]
            for found in in_piece:
                if self._merges_tallies:
                    _append(candidates, found)
                else:
                    candidates.append(found)
                if found.counted is None:
                    records_to_read += len(found.offsets)
            counted_bytes = sum(found.counted.size_bytes for found in candidates if found.counted)
            has_enough = (
                records_to_read >= limits.look_up_blocks * limits.block_records or counted_bytes >= ENOUGH_BYTES
            )
            if has_enough or time.monotonic() >= deadline:
                return candidates, piece.stop
        return candidates, stop

    def _pieces(self, tables: Tables, ranges: list[range]) -> Iterator[tuple[range, Group | None]]:
        """Yield the ranges in pieces, each with its group, or with None if columns do not help there."""
        group = None
        for offsets in ranges:
            if self._uses_blocks and len(offsets) <= self._limits.block_records:
                yield offsets, None  # one block costs less than the column of a rare value
                continue
            rest = offsets
            while rest:
                if rest.start >= tables.grouped_to:
                    piece, rest = part_within(rest, tables.grouped_to, MAX_INT64)
                    yield piece, None
                    continue
                if group is None or rest.start not in group.offsets:
                    group = tables.group_at(rest.start, self._patterns)
                in_group, rest = part_within(rest, group.offsets.start, group.offsets.stop)
                for piece in cut_at_multiples(in_group, self._step_records):
                    yield piece, group if group.sections else None

    def _in_group(self, tables: Tables, group: Group, offsets: range) -> Iterator[Candidates]:
        """Yield the candidates among these offsets of the group."""
        step = offsets.step
        countable, maybe = self._bounds(tables, group, group.mask(offsets[::step]))
        if not maybe:
            return
        may_match: frozenset[int] = frozenset()
        for run, must_read in self._runs(group, offsets, to_read=maybe & ~countable):
            if not must_read:
                matches = maybe if run == offsets else maybe & group.mask(run[::step])
                if not matches:
                    continue
                if tally := self._count(group, matches):
                    yield Candidates(run, counted=tally)
                    continue
            may_match = may_match or frozenset(compress(group.offsets, flags_of(maybe, group.offsets)))
            yield Candidates(run, only=may_match)

    def _bounds(self, tables: Tables, group: Group, within: Mask) -> Bounds:
        """Return the bounds of the matches. Only those are sure that the columns can count."""
        countable = 0
        maybe = 0
        for section in group.sections.values():
            leaf_bounds = partial(self._leaf_bounds, tables, group, section)
            bounds = bounds_of(self._condition, within & section.members, leaf_bounds)
            within &= ~section.members
            maybe |= bounds.maybe
            if self._grouping is not None and bounds.sure:
                countable |= bounds.sure
                for field in self._grouping.by:
                    countable &= ~section.unknown(field, bounds.sure)
        if without_section := [pattern for pattern in self._patterns if pattern not in group.sections]:
            streams = Streams.of(without_section)
            expression = expression_of(EVERYTHING, with_words=False, with_values=False, streams=streams)
            maybe |= within & _in_blocks_with(expression, tables, group)
        return Bounds(countable, maybe)

    def _runs(self, group: Group, offsets: range, *, to_read: Mask) -> Iterator[tuple[range, bool]]:
        """Yield the offsets in runs of blocks, and whether each block of the run has a record to read."""
        if not to_read:
            yield offsets, False
            return
        flags = flags_of(to_read, group.offsets)

        def has_record_to_read(block: range) -> bool:
            first = min(block[0], block[-1]) - group.offsets.start
            return 1 in flags[first : first + len(block)]

        for must_read, blocks in groupby(cut_at_multiples(offsets, self._limits.block_records), has_record_to_read):
            [run] = join_adjacent(blocks)
            yield run, must_read

    def _count(self, group: Group, records: Mask) -> Tally | None:
        """Return the tally of these records; None if they have too many rows for one call."""
        assert self._grouping is not None
        tally = Tally(self._grouping)
        try:
            for section in group.sections.values():
                section.count(records & section.members, tally)
        except TooManyRows:
            return None
        return tally

    def _leaf_bounds(self, tables: Tables, group: Group, section: Section, leaf: Leaf, within: Mask) -> Bounds:
        match leaf:
            case HasValue():
                return section.with_value(leaf, within)
            case HasField():
                return section.with_field(leaf, within)
            case During():
                return section.during(leaf, within)
            # The terms of a required text have chosen the blocks already. A prefix is too slow to ask for each group.
            case HasText(test) if leaf not in self._required and not any(term.is_prefix for term in test.terms()):
                if expression := expression_of(leaf, with_words=self._asks_words_by_group, with_values=False):
                    return Bounds(sure=0, maybe=_in_blocks_with(expression, tables, group))
        return Bounds(sure=0, maybe=within)


def _outermost(patterns: tuple[str, ...]) -> list[str]:
    """Return the patterns that no other one includes. No record is in two of them, so none is counted twice."""
    return [pattern for pattern in patterns if set(patterns_for(pattern)).intersection(patterns) == {pattern}]


def _in_blocks_with(expression: str, tables: Tables, group: Group) -> Mask:
    """Return the records of the group whose blocks have these terms."""
    blocks = tables.blocks(expression, group.offsets, times=ALL_TIMES, limit=len(group.offsets))
    return sum(map(group.mask, join_adjacent(blocks)))


def _append(candidates: list[Candidates], found: Candidates) -> None:
    """Add the next candidates. Tallies in a row become one, because they mostly have the same rows."""
    last = candidates[-1] if candidates else None
    if last and last.counted and found.counted and not last.counted.has_enough:
        last.counted.merge(found.counted)
        candidates[-1] = last._replace(offsets=range(last.offsets.start, found.offsets.stop, found.offsets.step))
    else:
        candidates.append(found)


def _arrival_times(required: list[Condition]) -> range:
    """Return the times at which a record that meets all these conditions can have arrived."""
    times = ALL_TIMES
    for part in required:
        if isinstance(part, During) and part.field == TIME:
            times = range(max(times.start, part.since_ms), min(times.stop, part.until_ms))
    return times


def _needs_no_column(required: Condition) -> bool:
    """Return whether the blocks say about as much about a required condition as columns would."""
    if isinstance(required, During):
        return required.field == TIME
    return required == NOT_SYSTEM or all(isinstance(leaf, HasText) for leaf in leaves_of(required))
