"""Explain a search result: how the node interpreted the query, and what the result may be missing.

A search can silently match nothing because a field is misspelled, or because it filters on arrival time when event time
was intended (or vice versa). In an audit, that is worse than an error. To warn the user, this module merges the
explanations from a node's responses and derives hints from them. Some hints require a *probe*, a short additional
search for a single record.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from replicad.errors import ErrorVariant, OffsetExpired, ServiceError, Unavailable
from replicad.log.limits import MAX_INT64
from replicad.log.streams import ID_HAS_STREAM, stream_of
from replicad.query.filters import CLOCKS, Filter
from replicad.query.formats.common import COMMON_FIELDS
from replicad.query.hints import REFUTABLE_CODES, Hint, HintCode, hint_json, hints_in
from replicad.text.human import count_text
from replicad.v1 import log_pb2 as pb

if TYPE_CHECKING:
    from replicad.query.facts import QueryFacts

PROBE_CALLS = 4  # each request does a bounded amount of work, so a probe cannot delay the result for long

Response = pb.ListResponse | pb.TailResponse | pb.CountResponse | pb.FieldsResponse
ReadPage = Callable[[pb.ListRequest], Awaitable[pb.ListResponse]]
#: Returns whether any record in a result's range matches the filter, or None if that is unknown.
Probe = Callable[[Filter], Awaitable[bool | None]]

# The queries of the probes for records that cannot be searched.
ERASED_QUERY = "@erased:true"
ENCRYPTED_QUERY = "@encrypted:true"

_YEAR = re.compile(r"[0-9]{4}")  # a query without one has no time that could depend on the zone
_STALE = HintCode.STALE.hint("the responding node is not in sync with a master, so the newest records may be missing")
_UNDATED = HintCode.UNDATED.hint(
    "some records have no event time, so their arrival time was used; to find them, search for @undated:true"
)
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


@dataclass(frozen=True, slots=True)
class Explanation:
    """How a node interpreted the filters of a read or count.

    Attributes:
        query: All filters combined into one fully parenthesized query.
        clock: "arrival" or "event".
        fields: The payload and header fields that the request refers to.
        has_words: Whether the request includes a full-text condition.
        event_time_fields: The node's ``search.event_time`` setting.
        has_exact_values: Whether the query compares a field with a string or pattern.
        streams: The streams that the result is limited to, taken from the filter or otherwise from the token. Empty if
            the result covers all records.
        hints: Advice on what the result may be missing, with machine-readable codes and values.
        query_version: Identifies the node's rules for matching and field extraction.
        has_erasures: Whether the log has had any erasure, even outside the result's range and streams.
        undecided: The number of records so far that may match or belong in a row, but are too large to evaluate.
    """

    query: str
    clock: str
    fields: tuple[str, ...] = ()
    has_words: bool = False
    event_time_fields: tuple[str, ...] = ()
    has_exact_values: bool = False
    streams: tuple[str, ...] = ()
    hints: tuple[Hint, ...] = ()
    query_version: int = 0
    has_erasures: bool = False
    undecided: int = 0

    @property
    def notes(self) -> tuple[str, ...]:
        """The text of each hint. The wording may change between releases."""
        return tuple(hint.text for hint in self.hints)

    @property
    def unknown_fields(self) -> tuple[str, ...]:
        """The subset of ``fields`` not found in any recent record. These may be misspelled."""
        return tuple(hint.values.get("field", "") for hint in self.hints if hint.code == HintCode.UNKNOWN_FIELD)

    @property
    def has_undated(self) -> bool:
        """Whether the result depends on event times, and the arrival time was substituted for some records."""
        return any(hint.code == HintCode.UNDATED for hint in self.hints)


def explanation_of(message: pb.Explanation, earlier: Explanation | None = None) -> Explanation:
    """Decode a response's explanation and merge it with the one from ``earlier`` responses to the same search.

    Raises Unavailable if the responses cannot be combined.
    """
    explanation = earlier or _decode(message)
    check_same_streams(message.streams, earlier=explanation.streams)
    if message.query_version != explanation.query_version:
        # A read can wait for an upgraded node to return, but an old one may never come back.
        is_older = message.query_version < explanation.query_version
        raise Unavailable(
            "cannot continue the search here, because the nodes' releases match fields differently; run it again",
            variant=ErrorVariant.OLD_RELEASE if is_older else ErrorVariant.QUERY_VERSION_DIFFERS,
        )
    if message.uses_event_time and tuple(message.event_time_fields) != explanation.event_time_fields:
        raise Unavailable(
            "cannot continue the search: it started with search.event_time set to "
            f"{list(explanation.event_time_fields)}, but this node uses {list(message.event_time_fields)}; retry once "
            "all nodes use the same setting",
            variant=ErrorVariant.EVENT_TIME_DIFFERS,
        )
    hints = _merge(explanation.hints, _hints_of(message))
    explanation = replace(explanation, hints=hints, has_erasures=explanation.has_erasures or message.has_erasures)
    return with_undecided(explanation, explanation.undecided + message.undecided)


def with_undecided(explanation: Explanation, count: int) -> Explanation:
    """Return the explanation with this total of undecided records, and a hint about them."""
    if count == explanation.undecided:
        return explanation
    others = [hint for hint in explanation.hints if hint.code != HintCode.UNDECIDED]
    return replace(explanation, hints=(_undecided_hint(count), *others), undecided=count)


def _undecided_hint(count: int) -> Hint:
    text = (
        f"the result may miss {count_text(count, 'undecided record')} in total, too large to evaluate; to list such"
        " records, add --include-undecided, or include_undecided in an API"
    )
    return HintCode.UNDECIDED.hint(text, count=count)


def _decode(message: pb.Explanation) -> Explanation:
    return Explanation(
        message.query,
        CLOCKS.get(message.clock, "arrival"),
        fields=tuple(message.fields),
        has_words=message.has_words,
        event_time_fields=tuple(message.event_time_fields),
        has_exact_values=message.has_exact_values,
        streams=tuple(message.streams),
        hints=tuple(_hints_of(message)),
        query_version=message.query_version,
    )


def _hints_of(message: pb.Explanation) -> list[Hint]:
    """Return a response's hints, including the two kinds that have their own fields on the wire."""
    undated = [_UNDATED] if message.has_undated else []
    return [*map(unknown_field_hint, message.unknown_fields), *hints_in(message), *undated]


def _merge(earlier: Sequence[Hint], later: Sequence[Hint]) -> tuple[Hint, ...]:
    """Combine the hints of two responses. For example, a field is no longer unknown once a response has found it."""
    confirmed = set(map(_subject_of, later))
    known = set(map(_subject_of, earlier))
    kept = [hint for hint in earlier if hint.code not in REFUTABLE_CODES or _subject_of(hint) in confirmed]
    added = [hint for hint in later if hint.code not in REFUTABLE_CODES and _subject_of(hint) not in known]
    return tuple(dict.fromkeys([*kept, *added]))


def _subject_of(hint: Hint) -> tuple[object, ...]:
    """Identify a hint, whatever its wording and however many records the node has checked for it."""
    return hint.code, *sorted(item for item in hint.values.items() if item[0] != "searched_records")


def check_same_streams(streams: Sequence[str], *, earlier: Sequence[str]) -> None:
    """Raise Unavailable if two search responses are limited to different streams and so cannot be combined."""
    if tuple(streams) != tuple(earlier):
        raise streams_changed_error()


def streams_changed_error() -> Unavailable:
    return Unavailable(
        "the token's streams have changed since the read started, or differ between nodes; retry once"
        " all nodes use the same tokens file",
        variant=ErrorVariant.STREAMS_DIFFER,
    )


def unknown_field_hint(field: pb.UnknownField, *, which: str = "newest") -> Hint:
    text = f"field {field.name!r} has no value in the {which} {field.searched_records:,} records"
    # The similar names come from untrusted payloads, so use repr() to escape terminal control characters.
    similar = ", ".join(map(repr, field.similar))
    if field.is_object:
        examples = f", such as {similar}" if similar else ""
        text += f" because it is an object; specify a nested field{examples}"
    elif similar:
        text += f"; similar fields: {similar}"
    else:
        text += "; check the spelling and the streams, or use double quotes to search for text that contains a colon"
    return HintCode.UNKNOWN_FIELD.hint(text, field=field.name, searched_records=field.searched_records)


def replace_hints(explanation: Explanation, hints: Iterable[Hint]) -> Explanation:
    """Return a copy of the explanation with its ``hints`` replaced, skipping duplicates."""
    return replace(explanation, hints=tuple(dict.fromkeys(hints)))


def with_hints(explanation: Explanation, hints: Iterable[Hint]) -> Explanation:
    """Return a copy with these hints appended, skipping duplicates."""
    return replace_hints(explanation, [*explanation.hints, *hints])


def with_stale_hint(explanation: Explanation, response: Response) -> Explanation:
    """Add a hint if the responding node may be missing the newest records."""
    return with_hints(explanation, [_STALE]) if response.stale else explanation


def for_offsets(hint: Hint, offsets: range) -> Hint:
    """Return a copy of the hint that states which offsets it applies to."""
    values = {**hint.values, "from_offset": str(offsets.start), "before_offset": str(offsets.stop)}
    return Hint(hint.code, f"offsets {offsets.start} to {offsets[-1]}: {hint.text}", values)


def explanation_json(explanation: Explanation) -> dict[str, object]:
    """Convert a search explanation to the JSON format used by the CLI and the gateway."""
    return {
        "query": explanation.query,
        "clock": explanation.clock,
        "notes": list(explanation.notes),
        "hints": list(map(hint_json, explanation.hints)),
        "unknown_fields": list(explanation.unknown_fields),
        "has_undated": explanation.has_undated,
        "undecided": explanation.undecided,
        "streams": list(explanation.streams),
    }


def check_explained(match: pb.Filter, response: Response, count: pb.CountRequest | None = None) -> None:
    """Raise Unavailable unless the response confirms that the node applied the whole filter.

    A node that runs an older release may ignore part of the filter and return the wrong records.
    """
    # Tail reports an older version if the difference does not matter; see Explanation.query_version in log.proto.
    is_plain_tail = isinstance(response, pb.TailResponse) and not Filter.decode(match).inspects_payloads
    if response.explanation.query_version < (2 if is_plain_tail else 3):
        raise old_release_error()
    if response.explanation.query_version < 4:
        names = " ".join([match.query.replace("\\", ""), *((*count.by, count.distinct) if count else ())])
        has_local_date = match.timezone and _YEAR.search(match.query)
        if has_local_date or (count and count.seen) or any(field in names for field in COMMON_FIELDS):
            raise old_release_error()
    if match.streams and set(match.streams) != set(response.explanation.streams):
        raise old_release_error()


def old_release_error() -> Unavailable:
    """Return the error for a node whose release is too old to serve the request.

    The error is retryable, because another node may already have been upgraded.
    """
    return Unavailable(
        "the node or its master runs an older release, which matches queries differently; upgrade the nodes",
        variant=ErrorVariant.OLD_RELEASE,
    )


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
