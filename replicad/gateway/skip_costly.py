"""Count for an alert in such a way that one author's records cannot hide those of the others.

An author can exhaust three things, so the nodes attribute their work and their rows to authors:

- **Time.** A slow count *defers* its costliest authors and finishes the others first. The deferred authors then take
  turns, cheapest first, so an honest sender that was deferred by mistake still finishes. Whatever remains is skipped.
- **Memory.** If there are too many groups, the author with the most is skipped.
- **Series.** Besides the largest groups overall, each author's own largest groups are returned.

If that is not enough, the count ends just before its timeout with what it has.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field
from heapq import nlargest

from replicad.client.explanation import explanation_of
from replicad.client.read.counting import Counts, check_advance, count_all, following_request
from replicad.gateway.search_results import MAX_VALUE_CHARS
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import MAX_SKIPPED_AUTHORS

# Fractions of the time that is available to a scrape.
SLOW_SHARE = 1 / 30  # nobody is deferred before this
DEFERRED_SHARE = 1 / 3  # for all deferred authors together, because a flood would use up any amount
CUTOFF_SHARE = 5 / 6

MIN_COST_S = 0.03  # of CPU time; a cheaper author is not worth a separate pass
DEFERRED_PER_PAGE = 3
MAX_DEFERRED = 32  # with more, the separate passes would cost more than they save
ROW_S = 200e-6  # the approximate cost of a row, which nodes do not measure if it comes from the index
ROW_CHARS = 32  # charged in addition to a group's values, because short ones take memory too
AUTHOR_SHARE = 1 / 10  # of the additional series

CountCall = Callable[[pb.CountRequest], Awaitable[pb.CountResponse]]
Group = tuple[str, str]  # Prometheus does not distinguish missing values from empty ones


@dataclass(slots=True)
class Scrape:
    """The result of a count, in Prometheus's terms."""

    total: int = 0
    total_sum: float = 0.0
    records: Counter[Group] = field(default_factory=Counter)
    sums: defaultdict[Group, float] = field(default_factory=lambda: defaultdict(float))
    undecided: int | None = None
    is_stale: bool = False
    is_truncated: bool = False  # groups are missing
    is_cut_off: bool = False  # the newest records of all authors are missing
    skipped_authors: set[str] = field(default_factory=set)  # some of their records are missing

    @property
    def is_incomplete(self) -> bool:
        return self.is_cut_off or bool(self.skipped_authors)

    def add(self, group: Group, *, records: int, value: float) -> None:
        self.records[group] += records
        self.sums[group] += value


async def count_skipping_costly(
    call: CountCall, request: pb.CountRequest, *, top: int | None, deadline: float
) -> Scrape:
    """Count as much as possible before ``deadline``, which is in event loop time. Raises ServiceError."""
    now = asyncio.get_running_loop().time
    started_at = now()
    available_s = deadline - started_at
    cutoff_at = started_at + CUTOFF_SHARE * available_s
    totals = _AuthorTotals(request, top)
    timeout = asyncio.timeout(None)

    async def count_page(page: pb.CountRequest) -> pb.CountResponse:
        nonlocal totals
        is_first = page.from_offset == request.from_offset  # retention can restart a count
        page = copy(page)
        page.skip_costly.CopyFrom(pb.SkipCostly(authors=[] if is_first else totals.excluded))
        response = await call(page)
        if is_first:
            totals = _AuthorTotals(request, top)
            totals.overall.is_stale = response.stale
            timeout.reschedule(cutoff_at)  # only now, because reaching no node must be an error rather than zero
        costliest = totals.add(response)
        totals.overall.is_cut_off = response.has_more
        if response.has_more and now() >= started_at + SLOW_SHARE * available_s:
            room = max(0, MAX_DEFERRED - len(totals.deferred))
            totals.deferred |= dict.fromkeys(costliest[:room], response.next_offset)
        del response.rows[:]  # count_all only has to check the offsets
        return response

    with suppress(TimeoutError):
        async with timeout:
            counts = await count_all(request, count_page, top=top)
            timeout.reschedule(min(cutoff_at, now() + DEFERRED_SHARE * available_s))
            await _count_deferred(call, request, totals, counts)
    return totals.result()


async def _count_deferred(call: CountCall, request: pb.CountRequest, totals: _AuthorTotals, counts: Counts) -> None:
    """Count the deferred authors up to the same offset as ``counts``."""
    stop = counts.offsets.stop
    page = following_request(request, size=stop, before_offset=stop)
    while totals.deferred:
        author = min(totals.deferred, key=totals.costs_s.__getitem__)
        page.from_offset = totals.deferred[author]
        page.skip_costly.only_author = author
        response = await call(page)
        explanation_of(response.explanation, counts.explanation)  # raises if the results cannot be combined
        check_advance(response, range(page.from_offset, stop))
        totals.add(response)
        if response.has_more and author in totals.deferred:
            totals.deferred[author] = response.next_offset
        else:
            totals.deferred.pop(author, None)


class _AuthorTotals:
    """Running totals across responses, by author.

    Attributes:
        overall: The result so far, without groups.
        deferred: The offset from which each deferred author remains to be counted.
        costs_s: The CPU time spent on each author.
    """

    def __init__(self, request: pb.CountRequest, top: int | None) -> None:
        self.overall = Scrape(is_cut_off=True)
        self.deferred: dict[str, int] = {}
        self.costs_s = defaultdict[str, float](float)
        self._request = request
        self._top = top or 0
        self._groups = defaultdict[str, Scrape](Scrape)
        self._chars = Counter[str]()
        self._dropped: set[str] = set()  # for having too many groups

    @property
    def excluded(self) -> list[str]:
        return [*self.deferred, *self._dropped][:MAX_SKIPPED_AUTHORS]

    def add(self, response: pb.CountResponse) -> list[str]:
        """Add a response, and return its costliest authors."""
        self.overall.total += response.total
        self.overall.skipped_authors.update(response.skipped_authors)
        costs_s = defaultdict(float, response.author_cpu_seconds)
        for row in response.rows:
            value = float(row.sum or 0)
            self.overall.total_sum += value
            if self._request.by:
                group = (row.value, row.second_value)
                if group not in self._groups[row.author].records:
                    self._chars[row.author] += ROW_CHARS + len(row.value) + len(row.second_value)
                self._groups[row.author].add(group, records=row.count, value=value)
                costs_s[row.author] += ROW_S
        while self._chars.total() > MAX_VALUE_CHARS:
            self._drop_largest_author()

        for author, cost_s in costs_s.items():
            self.costs_s[author] += cost_s
        authors = nlargest(DEFERRED_PER_PAGE, costs_s.keys() - self.excluded, key=costs_s.__getitem__)
        return [author for author in authors if self.costs_s[author] >= MIN_COST_S]

    def _drop_largest_author(self) -> None:
        [(author, _)] = self._chars.most_common(1)
        self._dropped.add(author)
        self.deferred.pop(author, None)
        del self._chars[author]
        del self._groups[author]

    def result(self) -> Scrape:
        merged = Scrape()
        nominated: set[Group] = set()
        for groups in self._groups.values():
            for group, records in groups.records.items():
                merged.add(group, records=records, value=groups.sums[group])
            nominated.update(self._largest(groups.records, groups, math.ceil(AUTHOR_SHARE * self._top)))
        kept = self._largest(merged.records, merged, self._top)
        kept += self._largest(nominated.difference(kept), merged, self._top)

        scrape = self.overall
        for group in kept:
            scrape.add(group, records=merged.records[group], value=merged.sums[group])
        scrape.skipped_authors.update(self.deferred, self._dropped)
        scrape.is_truncated = len(kept) < len(merged.records) or scrape.is_incomplete
        return scrape

    def _largest(self, groups: Iterable[Group], scrape: Scrape, count: int) -> list[Group]:
        sizes: Mapping[Group, float] = scrape.sums if self._request.sum else scrape.records
        return nlargest(count, sorted(groups), key=sizes.__getitem__)
