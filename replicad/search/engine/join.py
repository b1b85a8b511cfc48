"""Reconstruct the field values of a split's matches from its posting lists, in order to count many groups.

The index stores the records of each value, but not the values of each record. Grouping inside tantivy therefore walks
the terms of one field once for each value of another, which is fast for a few groups and hopeless for thousands. A join
instead reads each posting list once, and matches them up by offset.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from functools import lru_cache
from itertools import product
from math import prod
from typing import Any, cast

from tantivy import Query

from replicad.query.scanning import end_step
from replicad.search.engine.bounds import TooExpensive
from replicad.search.engine.collectors import Grouping, RowKey, Tally, TooManyRows
from replicad.search.engine.terms import SplitTerms, value_of
from replicad.search.index.documents import OFFSET, SCHEMA, TIME_COLUMNS, VALUES, Kind, key_of

# Approximate CPU times. The index may take MIN_GROUPING_S, plus the time that reading the matches would take.
MIN_GROUPING_S = 0.05
RECORD_S = 50e-6  # reading and parsing a record
TERM_S = 20e-6  # opening a posting list
POSTING_S = 0.5e-6  # reading one of its entries
ROW_S = 2e-6  # adding one combination of values to a tally
MAX_JOIN_S = 2.0  # other searches wait in the meantime, so a costlier join is divided

_CACHED_GROUPS = 1 << 15
_NO_VALUE = (None,)


def _row_keys(group: tuple[Any, ...]) -> list[RowKey]:
    """Return the rows of a record, given its time bucket followed by its values in each ``by`` field."""
    bucket_ms, *columns = group
    return [(bucket_ms, values) for values in product(*columns)]


class Join:
    """The time bucket and the grouped and measured values of each match in an ascending range of offsets."""

    def __init__(self, terms: SplitTerms, grouping: Grouping, query: Query, offsets: range, *, total: int) -> None:
        """Read the values of the query's ``total`` matches, all of which are within ``offsets``.

        Raises:
            TooExpensive: Reading the records would be faster.
            TooManyRows: The range is too large for one step.
        """
        self._searcher = terms.searcher
        self._range = offsets
        self._cost_s = 0.0
        self._limit_s = MIN_GROUPING_S + RECORD_S * total
        sizes = {field: self._posting_sizes(terms, field, query) for field in grouping.value_fields}
        self._offsets, self._times_ms = self._matches(query, grouping, total)
        buckets_ms = list(map(grouping.periods.start_at, self._times_ms)) if grouping.periods else [0] * total
        columns = {field: self._column(posting_sizes) for field, posting_sizes in sizes.items()}
        self._measured = columns[grouping.measured] if grouping.measured else [()] * total
        by = [[values or _NO_VALUE for values in columns[field]] for field in grouping.by]
        # A record with many values in each of several fields has far more combinations than postings.
        lengths = [map(len, column) for column in by] + [(len(values) or 1 for values in self._measured)]
        self._spend(ROW_S * sum(map(prod, zip(*lengths, strict=True))))
        self._groups = list(zip(buckets_ms, *by, strict=True))

    def covers(self, offsets: range) -> bool:
        return self._range.start <= offsets.start and offsets.stop <= self._range.stop

    def add_to(self, tally: Tally, offsets: range) -> int | None:
        """Add the matches at these offsets in order, until the tally fills a large page.

        Returns:
            The offset of the match that filled it, if any.

        Raises:
            TooManyRows: A record has too many values.
        """
        row_keys = lru_cache(_CACHED_GROUPS)(_row_keys)
        for index in range(bisect_left(self._offsets, offsets.start), bisect_left(self._offsets, offsets.stop)):
            if tally.add_record(row_keys(self._groups[index]), self._measured[index], self._times_ms[index]):
                return self._offsets[index]
        return None

    def _spend(self, cost_s: float) -> None:
        end_step()
        self._cost_s += cost_s
        if self._cost_s > self._limit_s:
            raise TooExpensive
        if self._cost_s > MAX_JOIN_S:
            raise TooManyRows

    def _posting_sizes(self, terms: SplitTerms, field: str, query: Query) -> dict[str, int]:
        """Return the field's terms that occur in the matches, each with its number of records in the entire split."""
        listed = terms.values(key_of(Kind.VALUE, field), query)
        self._spend(TERM_S * len(listed))
        sizes = {term: self._searcher.doc_freq(VALUES, term) for term, _ in listed}
        self._spend(POSTING_S * sum(sizes.values()))
        return sizes

    def _matches(self, query: Query, grouping: Grouping, total: int) -> tuple[list[int], list[int]]:
        """Return the offsets of the matches in ascending order, and their times if the grouping needs them."""
        hits = self._searcher.search(query, total, count=False, order_by_field=OFFSET).hits[::-1]
        offsets = [offset for offset, _ in hits]
        if len(set(filter(self._range.__contains__, offsets))) != total:
            raise ValueError("the split contains invalid offsets")
        if grouping.periods is None and not grouping.seen:
            return offsets, [0] * total
        times_ms = self._searcher.fast_field_values(TIME_COLUMNS[grouping.time_field], [address for _, address in hits])
        return offsets, cast(list[int], times_ms)

    def _column(self, posting_sizes: dict[str, int]) -> list[tuple[str, ...]]:
        """Return each match's values. Applying the query to every posting list would be slower than reading it all."""
        values: dict[int, tuple[str, ...]] = {}
        further_values = defaultdict[int, list[str]](list)  # rare, so that most records can share a tuple
        for term, size in posting_sizes.items():
            single = (value_of(term),)
            query = Query.term_query(SCHEMA, VALUES, term, "basic")
            for offset, _ in self._searcher.search(query, size, count=False, order_by_field=OFFSET).hits:
                if values.setdefault(offset, single) is not single:
                    further_values[offset] += single
            end_step()
        for offset, further in further_values.items():
            values[offset] += tuple(further)
        return [values.get(offset, ()) for offset in self._offsets]
