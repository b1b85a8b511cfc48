"""Add up the responses of Count and of Fields, for the library and the gateway.

One call covers a range of offsets, and the next one may go to another node. A count is exact because:

1. The first response fixes the end. Later calls make their node wait until it has all records up to there.
2. Each call names its first offset. If retention has dropped that, the call fails instead of skipping records.
3. The top is cut from the sums. The most frequent value of all need not lead in any single call.
4. An error returns no part of the count.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from datetime import timedelta
from operator import itemgetter
from typing import TypeVar

from replicad.client.hints import (
    Explanation,
    ReadPage,
    check_explained,
    explanation_json,
    explanation_of,
    further_notes,
    may_miss_dropped,
    retention_hint,
    with_notes,
    with_stale_note,
)
from replicad.client.settings import checked_level, checked_number
from replicad.client.types import OnProgress
from replicad.config.units import parse_period
from replicad.errors import BadRequest, OffsetExpired, PeerError
from replicad.log.limits import MAX_UINT32
from replicad.v1 import log_pb2 as pb
from replicad.wire.filters import Filter
from replicad.wire.json_text import time_text
from replicad.wire.periods import WEEK_MS, YEAR_MS, Periods, period_start_ms
from replicad.wire.public import LEVEL_NUMBERS, PAGE_RECORDS

# Writers choose the values and the names, and all must be in memory until the end.
MAX_ROWS = 100_000
MAX_VALUE_CHARS = 32_000_000  # of all rows together
ENOUGH_FIELDS = 10_000

RESTARTS = 2  # of a count that retention has overtaken
COUNT_LEVELS = ("committed", "linearizable")

Values = tuple[str | None, ...]
_CountCall = Callable[[pb.CountRequest], Awaitable[pb.CountResponse]]
_Request = TypeVar("_Request", pb.CountRequest, pb.FieldsRequest)


@dataclass(frozen=True, slots=True)
class CountRow:
    """The number of records with the same values in one bucket of time.

    Attributes:
        time_ms: The start of the bucket, in ms since 1970 UTC. None without ``every``.
        values: A value for each field of ``by``. None stands for the records without that field.
        count: The number of records, at least 1.
    """

    time_ms: int | None
    values: Values
    count: int


@dataclass(frozen=True, slots=True)
class Counts:
    """The exact result of :meth:`AsyncClient.count`.

    Attributes:
        total: The number of records that match. One with several values of a field is in several rows.
        rows: The oldest bucket first. Then the values that are most frequent in all buckets together come first, and
            equally frequent ones are sorted, with None last. ``rarest`` reverses the order of the values.
        distinct: The number of different ``values``, also those that ``top`` or ``rarest`` has cut.
        by: The fields of the ``values``.
        every_ms: The width of the buckets; 0 without ``every``. A calendar year is given as 366 days.
        offsets: The offsets that were searched.
        stale: The node was not in sync with a master, so the log may have had more records.
        explanation: How the node has understood the question.
        missing: The number of records without a value for any field of ``by``, also if their rows were cut.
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


@dataclass(frozen=True, slots=True)
class Field:
    """A field of payloads or headers.

    Attributes:
        name: Its name.
        count: The number of examined records that have it.
        example: The first 64 characters of its value in the newest of them.
    """

    name: str
    count: int
    example: str


@dataclass(frozen=True, slots=True)
class RecentFields:
    """The result of :meth:`AsyncClient.fields`.

    Attributes:
        total: The number of records that were examined.
        fields: Their fields, sorted by name.
        offsets: The offsets that were searched.
        explanation: How the node has understood the question.
    """

    total: int
    fields: tuple[Field, ...]
    offsets: range
    explanation: Explanation


_Answer = TypeVar("_Answer", Counts, RecentFields)


def count_request(
    match: Filter,
    *,
    by: str | Sequence[str] | None = None,
    every: timedelta | str | None = None,
    level: str = "committed",
    scan: bool = False,
    from_offset: int | None = None,
    before_offset: int | None = None,
    min_offset: int | None = None,
) -> pb.CountRequest:
    """Return the request for the arguments of :meth:`AsyncClient.count`. Raises BadRequest."""
    request = pb.CountRequest(
        filter=match.encode(),
        every_ms=0 if every is None else _bucket_ms(every),
        level=LEVEL_NUMBERS[checked_level(level, COUNT_LEVELS)],
        scan=scan,
        from_offset=checked_number("from_offset", from_offset),
        before_offset=checked_number("before_offset", before_offset),
        min_offset=checked_number("min_offset", min_offset),
    )
    try:
        request.by.extend([by] if isinstance(by, str) else by or ())
    except (TypeError, ValueError) as exc:
        raise BadRequest(f"by is {by!r}; give the name of a field, or a list of two") from exc
    return request


def _bucket_ms(every: timedelta | str) -> int:
    text = f"{every.total_seconds():f}s" if isinstance(every, timedelta) else str(every)
    try:
        every_ms = round(parse_period(text) * 1000)
    except ValueError as exc:
        raise BadRequest(f"every is {every!r}; {exc}") from exc
    if (text.endswith("w") and every_ms % WEEK_MS) or (text.endswith("y") and every_ms % YEAR_MS):
        raise BadRequest(f"every is {every!r}, which is not a calendar period; give whole weeks or years, or use days")
    if text.endswith("w") and not every_ms % YEAR_MS:
        raise BadRequest(f"every is {every!r}, which cannot be told from calendar years; use years or fewer weeks")
    return every_ms


def fields_request(match: Filter, *, limit: int = PAGE_RECORDS, min_offset: int | None = None) -> pb.FieldsRequest:
    """Return the request for the arguments of :meth:`AsyncClient.fields`. Raises BadRequest."""
    if not checked_number("limit", limit):
        raise BadRequest(f"limit is {limit}; give at least 1")
    min_offset = checked_number("min_offset", min_offset)
    return pb.FieldsRequest(filter=match.encode(), limit=min(limit, MAX_UINT32), min_offset=min_offset)


async def count_all(
    request: pb.CountRequest,
    call: _CountCall,
    *,
    top: int | None = None,
    rarest: int | None = None,
    on_progress: OnProgress = lambda _: None,
    max_value_chars: int = MAX_VALUE_CHARS,
) -> Counts:
    """Return the complete count, with only the ``top`` most frequent values, or the ``rarest`` ones.

    Raises:
        BadRequest: ``top`` or ``rarest`` is invalid, or there are too many rows.
        PeerError: A node has left out offsets.
        ServiceError: An error of ``call``.
    """
    kept = _kept_ranks(top=top, rarest=rarest, has_field=bool(request.by))
    if not request.HasField("from_offset"):
        for _ in range(RESTARTS):
            with suppress(OffsetExpired):  # the next attempt counts the records that are kept now
                return await _count_once(request, call, kept, on_progress, max_value_chars)
    return await _count_once(request, call, kept, on_progress, max_value_chars)


def _kept_ranks(*, top: int | None, rarest: int | None, has_field: bool) -> slice:
    """Return the part of the ranking, which begins with the most frequent value, to keep. Raises BadRequest."""
    for name, number in (("top", top), ("rarest", rarest)):
        if checked_number(name, number) == 0:
            raise BadRequest(f"{name} is 0; give at least 1")
        if number and not has_field:
            raise BadRequest(f"{name} needs a field whose values it ranks; also give by")
    if top and rarest:
        raise BadRequest("top and rarest cannot be combined; give one of them")
    if rarest:
        return slice(-1, -1 - rarest, -1)  # from the end backwards
    return slice(top)


async def _count_once(
    request: pb.CountRequest, call: _CountCall, kept: slice, on_progress: OnProgress, max_value_chars: int
) -> Counts:
    sums = _Sums(request, max_value_chars)
    every_ms = request.every_ms
    if every_ms:
        request = copy(request)
        request.every_ms = Periods(every_ms).bucket_ms
    first = await call(request)
    offsets = _offsets_of(request, first)
    explanation = with_stale_note(explanation_of(first.explanation), first)
    counted_to = offsets.start
    response = first
    while True:
        check_explained(request.filter, response)
        _check_advance(response, range(counted_to, offsets.stop))
        counted_to = response.next_offset
        sums.add(response)
        explanation = explanation_of(response.explanation, explanation)
        if not response.has_more:
            break
        on_progress((counted_to - offsets.start) / len(offsets))
        following = _following(request, size=first.size, before_offset=offsets.stop)
        following.from_offset = counted_to
        response = await call(following)
    ranking = sums.ranking()
    await asyncio.sleep(0)  # lets other tasks run: with many rows, both steps take long
    rows = sums.rows(ranking[kept])
    by = tuple(request.by)
    return Counts(sums.total, rows, len(ranking), by, every_ms, offsets, first.stale, explanation, sums.missing())


def _offsets_of(request: _Request, first: pb.CountResponse | pb.FieldsResponse) -> range:
    """Return the offsets of the whole question, as its first response has fixed them."""
    start = request.from_offset if request.HasField("from_offset") else first.begin
    stop = min(first.size, request.before_offset) if request.HasField("before_offset") else first.size
    return range(start, max(start, stop))


def _check_advance(response: pb.CountResponse, left: range) -> None:
    """Raise PeerError unless the response covers the first of the offsets that are left, and the last one all."""
    is_valid = response.next_offset in left[1:] if response.has_more else response.next_offset == left.stop
    if not is_valid:
        raise PeerError("gap", f"the node ended a count from {left.start} to {left.stop} at {response.next_offset}")


def _following(request: _Request, *, size: int, before_offset: int) -> _Request:
    """Return a request that sees the same log of this size on any node, as :meth:`Range.within` does for a list."""
    following = copy(request)
    following.before_offset = before_offset
    following.min_offset = size - 1
    if following.level == pb.LEVEL_LINEARIZABLE:  # only the size needed the master
        following.level = pb.LEVEL_COMMITTED
    return following


class _Sums:
    """The counts of all responses so far."""

    def __init__(self, request: pb.CountRequest, max_value_chars: int) -> None:
        self.total = 0
        self._request = request
        self._max_value_chars = max_value_chars
        self._counts = Counter[tuple[int, Values]]()  # by the start of the bucket, and the values
        self._value_chars = 0

    def add(self, response: pb.CountResponse) -> None:
        """Raises BadRequest if there are too many rows."""
        self.total += response.total
        field_count = len(self._request.by)
        for row in response.rows:
            value = row.value if row.HasField("value") else None
            second_value = row.second_value if row.HasField("second_value") else None
            key = (period_start_ms(row.time_ms, every_ms=self._request.every_ms), (value, second_value)[:field_count])
            if key not in self._counts:
                self._value_chars += len(value or "") + len(second_value or "")
            self._counts[key] += row.count
        if len(self._counts) > MAX_ROWS:
            raise self._too_large(f"{MAX_ROWS:,} rows")
        if self._value_chars > self._max_value_chars:
            raise self._too_large(f"{self._max_value_chars:,} characters of values")

    def _too_large(self, limit: str) -> BadRequest:
        remedies = ["narrow the query or the time"]
        if self._request.by:
            remedies.append("count by a field with fewer values (top and rarest apply only at the end)")
        if self._request.every_ms:
            remedies.append("give a longer period for every")
        return BadRequest(f"the count has more than {limit}; {', or '.join(remedies)}")

    def missing(self) -> int:
        """Return the number of records that have no value for any field of ``by``; 0 without ``by``."""
        if not self._request.by:
            return 0
        no_values = (None,) * len(self._request.by)
        return sum(count for (_, values), count in self._counts.items() if values == no_values)

    def ranking(self) -> list[Values]:
        """Return all values, the most frequent first. The order does not depend on how calls have split the log."""
        totals = Counter[Values]()
        for (_, values), count in self._counts.items():
            totals[values] += count
        # Sorts are stable, and those by a plain text or number are much faster than one by tuples.
        ranking = list(totals)
        for index in reversed(range(len(self._request.by))):
            with_value = [values for values in ranking if values[index] is not None]
            without_value = [values for values in ranking if values[index] is None]
            ranking = sorted(with_value, key=itemgetter(index)) + without_value
        return sorted(ranking, key=totals.__getitem__, reverse=True)

    def rows(self, ranking: Sequence[Values]) -> tuple[CountRow, ...]:
        """Return the rows with these values, by their time and then in this order."""
        ranks = {values: rank for rank, values in enumerate(ranking)}
        rows = [
            CountRow(time_ms if self._request.every_ms else None, values, count)
            for (time_ms, values), count in self._counts.items()
            if values in ranks
        ]
        return tuple(sorted(rows, key=lambda row: (row.time_ms, ranks[row.values])))


async def recent_fields(
    request: pb.FieldsRequest, call: Callable[[pb.FieldsRequest], Awaitable[pb.FieldsResponse]]
) -> RecentFields:
    """Return the fields of the newest matches. Raises PeerError, and the errors of ``call``."""
    limit = request.limit or PAGE_RECORDS
    first = await call(request)
    end = _offsets_of(request, first).stop
    explanation = with_stale_note(explanation_of(first.explanation), first)
    counts = Counter[str]()
    examples: dict[str, str] = {}
    total = 0
    searched_from = end
    response = first
    while True:
        check_explained(request.filter, response)
        if response.has_more and response.next_offset >= searched_from:
            raise PeerError("gap", f"the node has searched no record below offset {searched_from}")
        searched_from = response.next_offset
        total += response.total
        for field in response.fields:
            counts[field.name] += field.count
            examples.setdefault(field.name, field.example)
        explanation = explanation_of(response.explanation, explanation)
        if not response.has_more or total >= limit or len(counts) >= ENOUGH_FIELDS:
            break
        following = _following(request, size=first.size, before_offset=searched_from)
        following.limit = limit - total
        response = await call(following)
    fields = tuple(Field(name, counts[name], examples[name]) for name in sorted(counts))
    return RecentFields(total, fields, range(searched_from, end), explanation)


async def with_dropped_note(counts: Counts, request: pb.CountRequest, read_page: ReadPage) -> Counts:
    """Return the counts, with a note if retention has dropped records that might have matched."""
    begin = counts.offsets.start
    if request.HasField("from_offset") or not await may_miss_dropped(Filter.decode(request.filter), begin, read_page):
        return counts
    note = f"older records were dropped, and are not counted: {await retention_hint(begin, read_page)}"
    return replace(counts, explanation=with_notes(counts.explanation, [note]))


async def with_further_notes(answer: _Answer, match: Filter, read_page: ReadPage) -> _Answer:
    """Return the answer with the notes of :func:`further_notes` in its explanation."""
    notes = await further_notes(match, answer.explanation, read_page, is_empty=not answer.total, offsets=answer.offsets)
    return replace(answer, explanation=with_notes(answer.explanation, notes))


def counts_json(counts: Counts) -> dict[str, object]:
    """Return the members of the JSON object, for the command line and the gateway."""
    return {
        "total": counts.total,
        "by": list(counts.by),
        "every_ms": counts.every_ms,
        "rows": list(map(_row_json, counts.rows)),
        "distinct": counts.distinct,
        "missing": counts.missing,
        "from_offset": counts.offsets.start,
        "before_offset": counts.offsets.stop,
        "stale": counts.stale,
        "explanation": explanation_json(counts.explanation),
    }


def _row_json(row: CountRow) -> dict[str, object]:
    time = None if row.time_ms is None else time_text(row.time_ms)
    return {"time": time, "values": list(row.values), "count": row.count}


def fields_json(recent: RecentFields) -> dict[str, object]:
    """Return the members of the JSON object, for the command line and the gateway."""
    return {
        "total": recent.total,
        "fields": [{"name": field.name, "count": field.count, "example": field.example} for field in recent.fields],
        "explanation": explanation_json(recent.explanation),
    }
