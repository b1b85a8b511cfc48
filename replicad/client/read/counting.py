"""Aggregate Count and Fields responses for the client library and the gateway.

A count is split into several requests, each for a range of offsets, and the requests may go to different nodes. These
rules keep the result exact:

1. The first response fixes the end offset. A node that serves a later request must first catch up to that offset.
2. Each request specifies its first offset explicitly. If retention has deleted those records, the request fails instead
   of skipping them.
3. ``top`` and ``new_since`` are applied only to the final totals, because the most frequent value overall may not be
   the most frequent in any single response.
4. Partial counts are never returned after an error.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from datetime import date, timedelta
from decimal import Decimal
from operator import itemgetter
from typing import NamedTuple, TypeVar

from replicad.client.consistency import check_explained
from replicad.client.explanation import Explanation, explanation_json, explanation_of, with_hints
from replicad.client.hints import (
    ReadPage,
    deleted_hint,
    further_hints,
    may_miss_deleted,
    retention_hint,
    with_stale_hint,
)
from replicad.client.settings import checked_level, checked_number
from replicad.client.types import OnProgress
from replicad.errors import BadRequest, OffsetExpired, PeerError
from replicad.log.limits import COMMITTED_LEVELS, MAX_INT64, MAX_UINT32
from replicad.query.filters import Filter, time_ms_of
from replicad.query.hints import Hint, HintCode
from replicad.text.json_text import time_text
from replicad.text.periods import MONTH_MS, WEEK_MS, YEAR_MS, Periods, periods_of
from replicad.text.units import MONTHS, parse_period
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import LEVEL_NUMBERS, PAGE_RECORDS, count_periods, row_values
from replicad.wire.sums import EXACT, SUM_TEXT, sum_text

# Writers control field names and values, and all of them stay in memory until the result is complete.
MAX_ROWS = 100_000
DISTINCT_VALUE_CHARS = 16  # charged for each value in addition to its length, because short ones take memory too
MAX_VALUE_CHARS = 32_000_000  # total for all rows
ENOUGH_FIELDS = 10_000

RESTARTS = 2  # how many times a count restarts after retention deletes part of its range

Values = tuple[str | None, ...]
_CountCall = Callable[[pb.CountRequest], Awaitable[pb.CountResponse]]
_Request = TypeVar("_Request", pb.CountRequest, pb.FieldsRequest)


class ResultTooLarge(BadRequest):
    """A count has too many groups to keep in memory."""


@dataclass(frozen=True, slots=True)
class CountRow:
    """The record count for one combination of values in one time bucket.

    Attributes:
        time_ms: The start of the bucket as Unix time in milliseconds, or None without ``every``.
        values: One value per ``by`` field. None means that the field is missing.
        count: The number of records. It is 0 only for an empty bucket of a count without ``by``.
        distinct: The number of distinct values of the ``distinct`` field, or None if that was not requested.
        sum: The exact sum of the ``sum`` field, or None if that was not requested.
        first_seen_ms: With ``seen``, the earliest time of its records on the chosen clock, unless it has none.
        last_seen_ms: Likewise for the latest.
    """

    time_ms: int | None
    values: Values
    count: int
    distinct: int | None = None
    sum: Decimal | None = None
    first_seen_ms: int | None = None
    last_seen_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Counts:
    """The exact result of :meth:`AsyncClient.count`.

    Attributes:
        total: The number of matching records. A record with a multi-valued field contributes to several rows.
        rows: Sorted by bucket, oldest first, then by descending frequency across all buckets. Ties are sorted by value,
            with None last. ``rarest`` reverses the order within each bucket.
        distinct: The same as ``groups``, despite its name. See ``total_distinct``.
        by: The field names that correspond to ``values``.
        every_ms: The bucket width, or 0 without ``every``. A month is represented as 31 days, and a year as 366.
        offsets: The offsets that were searched.
        stale: Whether recent records may be missing, which requires the level "committed".
        explanation: How the node interpreted the request.
        missing: The number of records that contain none of the ``by`` fields, even if their rows were excluded.
        distinct_field: The ``distinct`` argument, or "". If set, the rows are ranked by it instead of by frequency.
        sum_field: Likewise for ``sum``.
        not_numbers: How many values the sums omit because they are not numbers, including those of excluded rows.
        total_sum: The sum across all rows, including excluded ones, or 0 without ``sum``.
        total_distinct: The number of different values of ``distinct_field`` across all rows, including excluded ones.
        every_months: The bucket width if it is in months, or else 0.
        timezone: The ``timezone`` argument, or "".
        seen: Whether the rows have their first and last time.
        new_since_ms: The ``new_since`` argument in Unix milliseconds, or None.
        earliest_ms: With ``seen``, the time of the earliest match, including those of excluded rows.
    """

    total: int
    rows: tuple[CountRow, ...]
    distinct: int
    by: tuple[str, ...]
    every_ms: int
    offsets: range
    stale: bool
    explanation: Explanation
    missing: int = 0
    distinct_field: str = ""
    sum_field: str = ""
    not_numbers: int = 0
    total_sum: Decimal = Decimal(0)
    total_distinct: int = 0
    every_months: int = 0
    timezone: str = ""
    seen: bool = False
    new_since_ms: int | None = None
    earliest_ms: int | None = None

    @property
    def groups(self) -> int:
        """The number of different ``values``, including those excluded by ``top`` or ``rarest``."""
        return self.distinct

    @property
    def undecided(self) -> int:
        """The number of records that are not in ``total`` and may match, but whose event is too large to evaluate."""
        return self.explanation.undecided


@dataclass(frozen=True, slots=True)
class Field:
    """A payload field or header.

    Attributes:
        name: The field name.
        count: The number of examined records that contain the field.
        example: The first 64 characters of its most recent value.
    """

    name: str
    count: int
    example: str


@dataclass(frozen=True, slots=True)
class RecentFields:
    """The result of :meth:`AsyncClient.fields`.

    Attributes:
        total: The number of records examined.
        fields: The fields found, sorted by name.
        offsets: The offsets that were searched.
        explanation: How the node interpreted the request.
    """

    total: int
    fields: tuple[Field, ...]
    offsets: range
    explanation: Explanation


_Result = TypeVar("_Result", Counts, RecentFields)


def count_request(
    match: Filter,
    *,
    by: str | Sequence[str] | None = None,
    every: timedelta | str | None = None,
    timezone: str | None = None,
    distinct: str | None = None,
    sum: str | None = None,
    seen: bool = False,
    level: str = "confirmed",
    scan: bool = False,
    from_offset: int | None = None,
    before_offset: int | None = None,
    min_offset: int | None = None,
) -> pb.CountRequest:
    """Build a request from the arguments to :meth:`AsyncClient.count`. Raises BadRequest."""
    request = pb.CountRequest(
        filter=match.encode(),
        level=LEVEL_NUMBERS[checked_level(level, COMMITTED_LEVELS)],
        scan=scan,
        seen=seen,
        from_offset=checked_number("from_offset", from_offset),
        before_offset=checked_number("before_offset", before_offset),
        min_offset=checked_number("min_offset", min_offset),
    )
    if every is not None:
        periods = parse_every(every)
        request.every_ms = periods.every_ms
        request.every_months = periods.every_months
    if timezone is not None and every is not None:  # otherwise, it applies only to the filter's times
        request.timezone = timezone
    count_periods(request)  # rejects invalid combinations
    try:
        request.by.extend([by] if isinstance(by, str) else by or ())
    except (TypeError, ValueError) as exc:
        raise BadRequest(f"`by` must be a field name or a list of field names, not {by!r}") from exc
    if distinct is not None and sum is not None:
        raise BadRequest("`distinct` and `sum` cannot be combined; specify only one")
    for name, field in (("distinct", distinct), ("sum", sum)):
        if field is not None:
            if not (isinstance(field, str) and field and field.isprintable()):
                raise BadRequest(f"`{name}` must be a field name, not {field!r}")
            setattr(request, name, field)
    return request


def parse_every(every: timedelta | str) -> Periods:
    """Convert the ``every`` argument of :meth:`AsyncClient.count`. Raises BadRequest."""
    text = f"{every.total_seconds():f}s" if isinstance(every, timedelta) else str(every)
    try:
        if months := MONTHS.fullmatch(text):
            return Periods(int(months[1]) * MONTH_MS, every_months=int(months[1]))
        every_ms = round(parse_period(text) * 1000)
    except ValueError as exc:
        raise BadRequest(f"invalid value {every!r} for `every`: {exc}; for calendar months, use 1mo") from exc
    if (text.endswith("w") and every_ms % WEEK_MS) or (text.endswith("y") and every_ms % YEAR_MS):
        raise BadRequest(f"every={every!r} is not a calendar period; specify whole weeks or years, or use days")
    if text.endswith("w") and not every_ms % YEAR_MS:
        raise BadRequest(
            f"every={every!r} equals a whole number of 366-day years, so it would be interpreted as calendar years; "
            "specify the period in years, or use fewer weeks"
        )
    return Periods(every_ms)


def fields_request(
    match: Filter, *, limit: int = PAGE_RECORDS, level: str = "confirmed", min_offset: int | None = None
) -> pb.FieldsRequest:
    """Build a request from the arguments to :meth:`AsyncClient.fields`. Raises BadRequest."""
    if not checked_number("limit", limit):
        raise BadRequest(f"limit must be at least 1, not {limit}")
    min_offset = checked_number("min_offset", min_offset)
    number = LEVEL_NUMBERS[checked_level(level, COMMITTED_LEVELS)]
    return pb.FieldsRequest(filter=match.encode(), level=number, limit=min(limit, MAX_UINT32), min_offset=min_offset)


class Selection(NamedTuple):
    """Which rows of the final totals are returned.

    Attributes:
        ranks: Applies to the values, sorted from most to least frequent.
        new_since_ms: Leave out the values that were seen before this time.
        filled_until_ms: Add rows for empty buckets, up to the filter's end or else this time. None adds no rows.
    """

    ranks: slice = slice(None)
    new_since_ms: int | None = None
    filled_until_ms: int | None = None


def selection_of(
    request: pb.CountRequest,
    *,
    top: int | None = None,
    rarest: int | None = None,
    new_since: date | str | None = None,
    is_current: bool = True,
) -> Selection:
    """Check the options that apply to the final totals, and set ``request.seen`` if they need it. Raises BadRequest.

    ``is_current`` says that the searched log extends to the present.
    """
    match = Filter.decode(request.filter)
    new_since_ms = None
    if new_since is not None:
        new_since_ms = time_ms_of("new_since", new_since, timezone=match.timezone or None)
        if not request.by:
            raise BadRequest("new_since requires a field whose values can be new; specify it with `by`")
        if match.since_ms >= new_since_ms:
            raise BadRequest("every value would be new, because the time range starts too late; search further back")
        request.seen = True
    is_open_ended = is_current and match.since_ms and not request.HasField("before_offset")
    ranks = _kept_ranks(top=top, rarest=rarest, has_field=bool(request.by))
    return Selection(ranks, new_since_ms, time.time_ns() // 10**6 if is_open_ended else 0)


async def count_all(
    request: pb.CountRequest,
    call: _CountCall,
    *,
    top: int | None = None,
    rarest: int | None = None,
    new_since: date | str | None = None,
    with_empty_periods: bool = False,
    on_progress: OnProgress = lambda _: None,
    max_value_chars: int = MAX_VALUE_CHARS,
) -> Counts:
    """Count the whole range, optionally keeping only the ``top``, ``rarest`` or new values.

    Raises:
        BadRequest: One of those options is invalid, or there are too many rows.
        PeerError: A node skipped offsets.
        ServiceError: ``call`` failed.
    """
    kept = selection_of(request, top=top, rarest=rarest, new_since=new_since)
    if not with_empty_periods:
        kept = kept._replace(filled_until_ms=None)
    if not request.HasField("from_offset"):
        for _ in range(RESTARTS):
            with suppress(OffsetExpired):  # retry from the new start offset
                return await _count_once(request, call, kept, on_progress, max_value_chars)
    return await _count_once(request, call, kept, on_progress, max_value_chars)


def _kept_ranks(*, top: int | None, rarest: int | None, has_field: bool) -> slice:
    """Return the slice that selects the ``top`` or ``rarest`` values. Raises BadRequest.

    The slice applies to a list of values sorted from most to least frequent.
    """
    for name, number in (("top", top), ("rarest", rarest)):
        if checked_number(name, number) == 0:
            raise BadRequest(f"{name} must be at least 1")
        if number and not has_field:
            raise BadRequest(f"{name} requires a field to rank; specify it with `by`")
    if top and rarest:
        raise BadRequest("`top` and `rarest` cannot be combined; specify only one")
    if rarest:
        return slice(-1, -1 - rarest, -1)  # least frequent first
    return slice(top)


async def _count_once(
    request: pb.CountRequest, call: _CountCall, kept: Selection, on_progress: OnProgress, max_value_chars: int
) -> Counts:
    sums = CountTotals(request, max_value_chars)
    first = await call(request)
    offsets = _offsets_of(request, first)
    explanation = with_stale_hint(explanation_of(first.explanation), first)
    counted_to = offsets.start
    response = first
    while True:
        check_explained(request.filter, response, request)
        check_advance(response, range(counted_to, offsets.stop))
        counted_to = response.next_offset
        sums.add(response)
        if not response.has_more:
            break
        on_progress((counted_to - offsets.start) / len(offsets))
        following = following_request(request, size=first.size, before_offset=offsets.stop)
        following.from_offset = counted_to
        response = await call(following)
        explanation = explanation_of(response.explanation, explanation)
    ranking = sums.ranking()
    await asyncio.sleep(0)  # yield to other tasks, because both steps are slow with many rows
    return sums.counts(ranking, kept, offsets=offsets, stale=first.stale, explanation=explanation)


def _offsets_of(request: _Request, first: pb.CountResponse | pb.FieldsResponse) -> range:
    """Return the range of offsets to search, using the log bounds reported in the first response."""
    start = request.from_offset if request.HasField("from_offset") else first.begin
    stop = min(first.size, request.before_offset) if request.HasField("before_offset") else first.size
    return range(start, max(start, stop))


def check_advance(response: pb.CountResponse, left: range) -> None:
    """Raise PeerError if a response's ``next_offset`` is invalid for ``left``, the range still to be counted.

    In the final response, ``next_offset`` must equal the end of the range. In any earlier response, it must lie
    strictly between the start and the end.
    """
    is_valid = response.next_offset in left[1:] if response.has_more else response.next_offset == left.stop
    if not is_valid:
        raise PeerError(
            "gap",
            f"the node was asked to count offsets {left.start} to {left.stop}, but stopped at {response.next_offset}",
        )


def following_request(request: _Request, *, size: int, before_offset: int) -> _Request:
    """Return a follow-up request that makes the node wait until its log contains ``size`` records.

    Without the wait, failing over to a lagging node could produce an inconsistent result. See also
    :meth:`Range.within`.
    """
    following = copy(request)
    following.before_offset = before_offset
    following.min_offset = size - 1
    if following.level == pb.LEVEL_LINEARIZABLE:  # the master was needed only to determine the size
        following.level = pb.LEVEL_COMMITTED
    return following


class CountTotals:
    """Running totals across responses."""

    def __init__(self, request: pb.CountRequest, max_value_chars: int) -> None:
        self.total = 0
        self._request = request
        self._max_value_chars = max_value_chars
        self._counts = Counter[tuple[int, Values]]()  # keyed by bucket start time and values
        self._distinct = defaultdict[tuple[int, Values], set[str]](set)
        self._sums = defaultdict[tuple[int, Values], Decimal](Decimal)
        self._seen: dict[tuple[int, Values], tuple[int, int]] = {}
        self._value_chars = 0
        self.not_numbers = 0
        self.total_sum = Decimal(0)

    def add(self, response: pb.CountResponse) -> None:
        """Add a response to the totals. Raises BadRequest if the result grows too large."""
        self.total += response.total
        field_count = len(self._request.by)
        for row in response.rows:
            values = row_values(row, field_count)
            key = (row.time_ms, values)
            if key not in self._counts:
                self._value_chars += sum(map(len, filter(None, values)))
            self._counts[key] += row.count
            if self._request.seen:
                first_ms, last_ms = self._seen.get(key, (MAX_INT64, 0))
                self._seen[key] = (min(first_ms, row.first_seen_ms), max(last_ms, row.last_seen_ms))
            if self._request.distinct:
                added = set(row.distinct_values) - self._distinct[key]
                self._distinct[key] |= added
                self._value_chars += sum(map(len, added)) + DISTINCT_VALUE_CHARS * len(added)
            elif self._request.sum:
                if not SUM_TEXT.fullmatch(row.sum):
                    raise PeerError("malformed", "the node sent an invalid sum")
                self._sums[key] = EXACT.add(self._sums[key], Decimal(row.sum))
                self.total_sum = EXACT.add(self.total_sum, Decimal(row.sum))
                self.not_numbers += row.not_numbers
        if len(self._counts) > MAX_ROWS:
            raise self._too_large(f"{MAX_ROWS:,} rows")
        if self._value_chars > self._max_value_chars:
            raise self._too_large(f"{self._max_value_chars:,} characters of field values")

    def _too_large(self, limit: str) -> BadRequest:
        remedies = ["narrow the query or time range"]
        if self._request.by:
            remedies.append("count by a field with fewer values (top and rarest are applied only after counting)")
        if self._request.distinct:
            remedies.append("choose a `distinct` field with fewer values")
        if self._request.every_ms:
            remedies.append("specify a longer period for `every`")
        return ResultTooLarge(f"the result has more than {limit}; {', or '.join(remedies)}")

    def counts(
        self, ranking: Sequence[Values], kept: Selection, *, offsets: range, stale: bool, explanation: Explanation
    ) -> Counts:
        """Return the result, with the rows of the ``kept`` part of :meth:`ranking`."""
        request = self._request
        earliest_ms = min((first_ms for first_ms, _ in self._seen.values()), default=None)
        if kept.new_since_ms is not None:
            old = {values for (_, values), (first_ms, _) in self._seen.items() if first_ms < kept.new_since_ms}
            ranking = [values for values in ranking if values not in old and any(value is not None for value in values)]
            hint = _look_back_hint(request, kept.new_since_ms, earliest_ms, has_new=bool(ranking))
            explanation = with_hints(explanation, [hint])
        rows = self.rows(ranking[kept.ranks])
        by = tuple(request.by)
        if kept.filled_until_ms is not None and not by and (periods := count_periods(request)):
            numbers = _period_numbers(periods, rows, Filter.decode(request.filter), until_ms=kept.filled_until_ms)
            if len(numbers) <= MAX_ROWS:
                rows = self._with_empty_rows(rows, map(periods.start_ms, numbers))
            else:
                text = f"periods without records are left out, because the range has more than {MAX_ROWS:,}"
                explanation = with_hints(explanation, [HintCode.EMPTY_PERIODS.hint(text)])
        if self.not_numbers:
            text = f"the sum omits {self.not_numbers:,} of the values of {request.sum!r}, because they are not numbers"
            hint = HintCode.NOT_NUMBERS.hint(text, field=request.sum, count=self.not_numbers)
            explanation = with_hints(explanation, [hint])
        return Counts(
            self.total,
            rows,
            len(ranking),
            by,
            request.every_ms,
            offsets,
            stale,
            explanation,
            self.missing(),
            request.distinct,
            request.sum,
            self.not_numbers,
            self.total_sum,
            len(set().union(*self._distinct.values())),
            request.every_months,
            request.timezone,
            request.seen,
            kept.new_since_ms,
            earliest_ms,
        )

    def _with_empty_rows(self, rows: Sequence[CountRow], starts_ms: Iterable[int]) -> tuple[CountRow, ...]:
        distinct = 0 if self._request.distinct else None
        total = Decimal(0) if self._request.sum else None
        by_start = {start_ms: CountRow(start_ms, (), 0, distinct, total) for start_ms in starts_ms}
        by_start.update((row.time_ms or 0, row) for row in rows)
        return tuple(by_start[start_ms] for start_ms in sorted(by_start))

    def missing(self) -> int:
        """Return the number of records that contain none of the ``by`` fields, or 0 if the count is not grouped."""
        if not self._request.by:
            return 0
        no_values = (None,) * len(self._request.by)
        return sum(count for (_, values), count in self._counts.items() if values == no_values)

    def ranking(self) -> list[Values]:
        """Return all field values, starting with the greatest count, distinct count or sum.

        Ties are broken by value, so the order does not depend on how the count was split into requests.
        """
        totals = self._totals()
        # Several stable sorts on plain strings or numbers are much faster than one sort on tuples.
        ranking = list(totals)
        for index in reversed(range(len(self._request.by))):
            with_value = [values for values in ranking if values[index] is not None]
            without_value = [values for values in ranking if values[index] is None]
            ranking = sorted(with_value, key=itemgetter(index)) + without_value
        return sorted(ranking, key=totals.__getitem__, reverse=True)

    def _totals(self) -> Mapping[Values, int | Decimal]:
        """Return the number by which each group is ranked, across all time buckets."""
        if self._request.distinct:
            unions = defaultdict[Values, set[str]](set)
            for (_, values), distinct in self._distinct.items():
                unions[values] |= distinct
            return {values: len(union) for values, union in unions.items()}
        if self._request.sum:
            sums = defaultdict[Values, Decimal](Decimal)
            for (_, values), addend in self._sums.items():
                sums[values] = EXACT.add(sums[values], addend)
            return sums
        counts = Counter[Values]()
        for (_, values), count in self._counts.items():
            counts[values] += count
        return counts

    def rows(self, ranking: Sequence[Values]) -> tuple[CountRow, ...]:
        """Return the rows for the values in ``ranking``, sorted by time and then by rank."""
        ranks = {values: rank for rank, values in enumerate(ranking)}
        rows = [
            CountRow(
                time_ms if self._request.every_ms else None,
                values,
                count,
                len(self._distinct[time_ms, values]) if self._request.distinct else None,
                self._sums[time_ms, values] if self._request.sum else None,
                *self._seen.get((time_ms, values), ()),
            )
            for (time_ms, values), count in self._counts.items()
            if values in ranks
        ]
        return tuple(sorted(rows, key=lambda row: (row.time_ms, ranks[row.values])))


def _period_numbers(periods: Periods, rows: Sequence[CountRow], match: Filter, *, until_ms: int) -> range:
    """Return the periods of the filter's time range. Where that is open, the rows or ``until_ms`` end it."""
    last_ms = match.until_ms - 1 if match.until_ms < MAX_INT64 else until_ms
    ends_ms = [row.time_ms or 0 for row in (*rows[:1], *rows[-1:])]
    if match.since_ms:
        ends_ms.append(match.since_ms)
    if not ends_ms or match.since_ms >= match.until_ms:
        return range(0)
    return range(periods.number_at(min(ends_ms)), periods.number_at(max(*ends_ms, last_ms)) + 1)


def _look_back_hint(request: pb.CountRequest, new_since_ms: int, earliest_ms: int | None, *, has_new: bool) -> Hint:
    since_ms = Filter.decode(request.filter).since_ms
    start = time_text(since_ms) if since_ms else "the start of the searched records"
    text = f"new means first seen since {time_text(new_since_ms)}; the search looked back to {start}"
    if not has_new:
        text = f"no value is new: {text}"
    if earliest_ms is None:
        return HintCode.LOOK_BACK.hint(text)
    text += f", and its earliest match is at {time_text(earliest_ms)}"
    if earliest_ms >= new_since_ms:
        text += ", so every value counts as new"
        if request.filter.clock != pb.CLOCK_EVENT:
            text += "; for imported events, use the event clock"
    return HintCode.LOOK_BACK.hint(text, earliest=time_text(earliest_ms))


async def recent_fields(
    request: pb.FieldsRequest, call: Callable[[pb.FieldsRequest], Awaitable[pb.FieldsResponse]]
) -> RecentFields:
    """Return the fields found in the newest matching records. Raises PeerError or any error from ``call``."""
    limit = request.limit or PAGE_RECORDS
    first = await call(request)
    end = _offsets_of(request, first).stop
    explanation = with_stale_hint(explanation_of(first.explanation), first)
    counts = Counter[str]()
    examples: dict[str, str] = {}
    total = 0
    searched_from = end
    response = first
    while True:
        check_explained(request.filter, response)
        if response.has_more and response.next_offset >= searched_from:
            raise PeerError("gap", f"the node's search made no progress below offset {searched_from}")
        searched_from = response.next_offset
        total += response.total
        for field in response.fields:
            counts[field.name] += field.count
            examples.setdefault(field.name, field.example)
        if not response.has_more or total >= limit or len(counts) >= ENOUGH_FIELDS:
            break
        following = following_request(request, size=first.size, before_offset=searched_from)
        following.limit = limit - total
        response = await call(following)
        explanation = explanation_of(response.explanation, explanation)
    fields = tuple(Field(name, counts[name], examples[name]) for name in sorted(counts))
    return RecentFields(total, fields, range(searched_from, end), explanation)


async def with_deleted_hint(counts: Counts, request: pb.CountRequest, read_page: ReadPage) -> Counts:
    """Add a hint to the counts if retention has deleted records that might have matched."""
    begin = counts.offsets.start
    if request.HasField("from_offset") or not await may_miss_deleted(Filter.decode(request.filter), begin, read_page):
        return counts
    hint = deleted_hint(begin, await retention_hint(begin, read_page))
    return replace(counts, explanation=with_hints(counts.explanation, [hint]))


async def with_further_hints(result: _Result, match: Filter, read_page: ReadPage) -> _Result:
    """Run short follow-up searches to find what the result may be missing, and add hints to its explanation."""
    hints = await further_hints(match, result.explanation, read_page, is_empty=not result.total, offsets=result.offsets)
    return replace(result, explanation=with_hints(result.explanation, hints))


def result_periods(counts: Counts) -> Periods | None:
    """Return the time buckets of a result, if it has any."""
    return periods_of(counts.every_ms, every_months=counts.every_months, timezone=counts.timezone)


def counts_json(counts: Counts) -> dict[str, object]:
    """Convert a count result to the JSON format used by the CLI and the gateway."""
    periods = result_periods(counts)
    calendar = {"every_months": counts.every_months, "timezone": counts.timezone}
    measure: dict[str, object] = {}
    if counts.distinct_field:
        measure = {"distinct_field": counts.distinct_field, "total_distinct": counts.total_distinct}
    elif counts.sum_field:
        measure = {"sum_field": counts.sum_field, "not_numbers": counts.not_numbers}
    if counts.seen:
        measure |= {"earliest": _time_json(counts.earliest_ms), "new_since": _time_json(counts.new_since_ms)}
    return {
        "total": counts.total,
        "undecided": counts.undecided,
        "by": list(counts.by),
        "every_ms": counts.every_ms,
        **{name: value for name, value in calendar.items() if value},
        **measure,
        "rows": [_row_json(row, periods, with_seen=counts.seen) for row in counts.rows],
        "groups": counts.groups,
        "distinct": counts.distinct,
        "missing": counts.missing,
        "from_offset": counts.offsets.start,
        "before_offset": counts.offsets.stop,
        "stale": counts.stale,
        "explanation": explanation_json(counts.explanation),
    }


def _time_json(time_ms: int | None) -> str | None:
    return None if time_ms is None else time_text(time_ms)


def _row_json(row: CountRow, periods: Periods | None, *, with_seen: bool) -> dict[str, object]:
    start = periods.start_text(row.time_ms or 0) if periods else None
    fields: dict[str, object] = {"time": start, "values": list(row.values), "count": row.count}
    if row.distinct is not None:
        fields["distinct"] = row.distinct
    if row.sum is not None:
        fields["sum"] = sum_text(row.sum)  # most JSON parsers would round a number
    if with_seen:
        fields |= {"first_seen": _time_json(row.first_seen_ms), "last_seen": _time_json(row.last_seen_ms)}
    return fields


def fields_json(recent: RecentFields) -> dict[str, object]:
    """Convert a field listing to the JSON format used by the CLI and the gateway."""
    return {
        "total": recent.total,
        "fields": [{"name": field.name, "count": field.count, "example": field.example} for field in recent.fields],
        "explanation": explanation_json(recent.explanation),
    }
