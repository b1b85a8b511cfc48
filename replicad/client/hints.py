"""Advise on what a search result may be missing.

A search can silently match nothing because a field is misspelled, or because it filters on arrival time when event time
was intended (or vice versa). In an audit, that is worse than an error. To warn the user, this module derives hints
from the search's explanation. Some hints require a *probe*, a short additional search for a single record.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from replicad.client.consistency import Response, check_explained
from replicad.client.explanation import Explanation, with_hints
from replicad.errors import OffsetExpired, ServiceError
from replicad.log.limits import MAX_INT64
from replicad.log.streams import ID_HAS_STREAM, stream_of
from replicad.query.filters import Filter
from replicad.query.hints import Hint, HintCode
from replicad.v1 import log_pb2 as pb

if TYPE_CHECKING:
    from replicad.query.facts import QueryFacts

PROBE_CALLS = 4  # each request does a bounded amount of work, so a probe cannot delay the result for long

ReadPage = Callable[[pb.ListRequest], Awaitable[pb.ListResponse]]
#: Returns whether any record in a result's range matches the filter, or None if that is unknown.
Probe = Callable[[Filter], Awaitable[bool | None]]

# The queries of the probes for records that cannot be searched.
ERASED_QUERY = "@erased:true"
ENCRYPTED_QUERY = "@encrypted:true"

_STALE = HintCode.STALE.hint("the responding node is not in sync with a master, so the newest records may be missing")
_EXACT_VALUES = HintCode.EXACT_VALUES.hint(
    "field values must match in full and end at the first unquoted space; to match part of one, write field:*part*"
)
_WHOLE_WORDS = HintCode.WHOLE_WORDS.hint(
    "only whole words match, and leading or trailing punctuation is significant; remove the punctuation, or try *part*"
)
_EMPTY_TIME_RANGE = HintCode.EMPTY_TIME_RANGE.hint(
    "the time range between since and until is empty: until is exclusive, and a date refers to the start of that day"
)
_OTHER_CLOCK_TEXTS = {
    "event": "some matching events occurred in this time range but arrived outside it; use the 'event' clock",
    "arrival": "some matching events arrived in this time range but occurred outside it; use the 'arrival' clock",
}


def with_stale_hint(explanation: Explanation, response: Response) -> Explanation:
    """Add a hint if the responding node may be missing the newest records."""
    return with_hints(explanation, [_STALE]) if response.stale else explanation


def for_offsets(hint: Hint, offsets: range) -> Hint:
    """Return a copy of the hint that states which offsets it applies to."""
    values = {**hint.values, "from_offset": str(offsets.start), "before_offset": str(offsets.stop)}
    return Hint(hint.code, f"offsets {offsets.start} to {offsets[-1]}: {hint.text}", values)


async def may_miss_deleted(match: Filter, begin: int, read_page: ReadPage) -> bool:
    """Return whether the search might have matched records that retention has deleted.

    ``begin`` is the log's start offset. Raises ServiceError.
    """
    if begin and match.since_ms and match.clock == "arrival":  # only arrival times are ordered by offset
        request = pb.ListRequest(
            from_offset=begin, limit=1, level=pb.LEVEL_COMMITTED, filter=pb.Filter(include_system=True)
        )
        with suppress(OffsetExpired):
            page = await read_page(request)
            if page.records:
                return page.records[0].time.ToMilliseconds() >= match.since_ms
    return begin > 0


def deleted_hint(begin: int, details: str) -> Hint:
    """Return a hint that the result omits records below offset ``begin`` because retention has deleted them."""
    return HintCode.RECORDS_DELETED.hint(f"older records were deleted and are not included: {details}", begin=begin)


async def retention_hint(begin: int, read_page: ReadPage) -> str:
    """Return a message that explains where the log starts and where to find older records.

    The client cannot look up the oldest record's date itself, because a stream-limited token may not have access to it.
    """
    text = f"the log starts at offset {begin}"
    with suppress(ServiceError):
        page = await read_page(pb.ListRequest(before_offset=0))
        if page.retention and page.begin == begin:  # a different node may have responded
            return f"{text}; {page.retention}"
    return text


async def further_hints(
    match: Filter, explanation: Explanation, read_page: ReadPage, *, is_empty: bool, offsets: range = range(MAX_INT64)
) -> list[Hint]:
    """Return additional hints for a result, probing where necessary. A failed probe does not fail the search.

    Args:
        match: The search filter.
        explanation: The result's explanation so far.
        read_page: Sends one List request.
        is_empty: Whether the search matched no records.
        offsets: The offsets that the result covers.
    """
    run_probe = partial(_has_match, offsets=offsets, read_page=read_page)
    return await result_hints(match, explanation, run_probe, is_empty=is_empty)


async def result_hints(match: Filter, explanation: Explanation, run_probe: Probe, *, is_empty: bool) -> list[Hint]:
    """Like :func:`further_hints`, for a result that need not come from a node."""
    if match.since_ms >= match.until_ms:
        return [_EMPTY_TIME_RANGE]
    hints = []
    if is_empty and match.has_times:
        other_clock = "event" if match.clock == "arrival" else "arrival"
        if await run_probe(replace(match, clock=other_clock)):
            hints.append(HintCode.OTHER_CLOCK.hint(_OTHER_CLOCK_TEXTS[other_clock], clock=other_clock))
    if is_empty and not hints and not explanation.unknown_fields:  # no specific cause found, so offer general advice
        if match.id and not stream_of(match.id):
            hints.append(HintCode.ID_WITHOUT_STREAM.hint(ID_HAS_STREAM))
        has_wildcards = _facts_of(match).has_substring  # which is what these two suggest
        if explanation.has_exact_values and not has_wildcards:
            hints.append(_EXACT_VALUES)
        if explanation.has_words and not has_wildcards:
            hints.append(_WHOLE_WORDS)
    if hint := await _unsearchable_hint(match, explanation, run_probe):
        hints.append(hint)
    if hint := await _erased_hint(match, explanation, run_probe):
        hints.append(hint)
    return hints


async def _erased_hint(match: Filter, explanation: Explanation, run_probe: Probe) -> Hint | None:
    """Return a hint if the result depends on content, and the range contains, or may contain, erased records."""
    if not explanation.has_erasures:
        return None
    uses_content = explanation.fields or explanation.has_words or match.headers or match.extract
    if not (uses_content or match.clock == "event" or _facts_of(match).uses_derived_fields):
        return None
    query = ERASED_QUERY
    probe = replace(match, query=query, texts=(), headers={}, extract="")
    if match.clock == "event":  # the event time was erased too
        probe = replace(probe, since_ms=0, until_ms=MAX_INT64)
    has_match = await run_probe(probe)
    if has_match is None:
        text = f"the range was not fully checked for erased records; to find any, search for {query}"
        return HintCode.MAYBE_ERASED.hint(text, query=query)
    if has_match:
        text = f"the range contains erased records, which might have matched; to find them, search for {query}"
        return HintCode.ERASED.hint(text, query=query)
    return None


async def _unsearchable_hint(match: Filter, explanation: Explanation, run_probe: Probe) -> Hint | None:
    """Return a hint if the offset range contains, or may contain, records whose content cannot be searched."""
    if not all(field.startswith("@header.") for field in explanation.fields):
        query = f"{ENCRYPTED_QUERY} OR {_facts_of(match).unparsed_query}"
        records = "encrypted or unparsed records, whose fields cannot be searched"
    elif explanation.has_words or match.extract:
        query = ENCRYPTED_QUERY
        records = "encrypted records, whose text cannot be searched"
    else:
        return None
    probe = replace(match, query=query, texts=(), extract="")
    if match.clock == "event":  # the event time of such records is unreadable too
        probe = replace(probe, since_ms=0, until_ms=MAX_INT64)
    has_match = await run_probe(probe)
    if has_match is None:
        text = f"the range was not fully checked for {records}; to find any, search for {query}"
        return HintCode.MAYBE_UNSEARCHABLE.hint(text, query=query)
    if has_match:
        text = f"the range contains {records}; to find them, search for {query}"
        return HintCode.UNSEARCHABLE.hint(text, query=query)
    return None


def _facts_of(match: Filter) -> QueryFacts:
    from replicad.query.facts import facts_of  # noqa: PLC0415 - the parser would slow down startup

    return facts_of(match.query)


async def _has_match(match: Filter, offsets: range, read_page: ReadPage) -> bool | None:
    """Run a short search to check whether any record in the range matches. Return None if it is inconclusive."""
    before_offset = offsets.stop
    with suppress(ServiceError):
        for _ in range(PROBE_CALLS):
            request = pb.ListRequest(
                filter=match.encode(),
                from_offset=offsets.start or None,
                before_offset=before_offset,
                newest_first=True,
                level=pb.LEVEL_COMMITTED,  # a hint must not wait for a master
                limit=1,
            )
            page = await read_page(request)
            check_explained(request.filter, page)
            if page.records or not page.has_more:
                return bool(page.records)
            before_offset = page.next_offset
    return None
