"""What an answer says about itself: how the node has understood the question, and what the answer may not show.

In an audit, "nothing found" for a misspelled field or by the wrong clock is worse than an error. Each response of a
node has an explanation, which becomes notes for people. Other notes need a *probe*: a short search for one record.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from replicad.errors import ErrorVariant, OffsetExpired, ServiceError, Unavailable
from replicad.log.limits import MAX_INT64
from replicad.log.streams import ID_HAS_STREAM, stream_of
from replicad.v1 import log_pb2 as pb
from replicad.wire.filters import CLOCKS, Filter

PROBE_CALLS = 4  # each does a bounded amount of work, so the notes cannot delay an answer for long

Response = pb.ListResponse | pb.TailResponse | pb.CountResponse | pb.FieldsResponse
ReadPage = Callable[[pb.ListRequest], Awaitable[pb.ListResponse]]

_STALE = "the node that has answered is not in sync with a master, so the newest records may be missing"
_UNDATED = "some records have no time of their own, so their arrival was used; the query @undated:true finds them"
_EXACT_VALUES = (
    "a value must match as a whole and with its case, and a space ends it; try field:*part*,"
    ' field:"two words", or the word without a field'
)
_WHOLE_WORDS = "a word must match as a whole, and punctuation around a text counts; omit it, or try part* or *part*"
_NO_TIME = "since and until leave no time between them: until is not included, and a date means the start of its day"
_ARRIVAL = "@time is when a record arrived; for when its event happened, use @event_time"
_BY_OTHER_CLOCK = {
    "event": "there are matches whose events happened in this time, but arrived at another; use the clock 'event'",
    "arrival": "there are matches that arrived in this time, but happened at another; use the clock 'arrival'",
}


@dataclass(frozen=True, slots=True)
class Explanation:
    """How a node has understood the filters of a read or a count.

    Attributes:
        query: All filters as one query, with all parentheses.
        clock: "arrival" or "event".
        notes: Sentences for people on what the answer may not show. Their wording can change.
        fields: The fields of payloads and headers that the question names.
        unknown_fields: Those of them that no recent record has. They may be misspelled.
        has_undated: The answer depends on the time of events, and the arrival stood in for it in some records.
        has_words: The question has a condition on the text of the payload.
        event_time_fields: The node's setting ``search.event_time``.
        has_exact_values: The query compares a field with a text or a pattern.
        has_arrival_range: The query has a condition on ``@time``.
        node_notes: Those of the notes that the node has worded.
        streams: The answer covers only these: those of the filter, or else those of the token. Empty for all records.
    """

    query: str
    clock: str
    notes: tuple[str, ...] = ()
    fields: tuple[str, ...] = ()
    unknown_fields: tuple[str, ...] = ()
    has_undated: bool = False
    has_words: bool = False
    event_time_fields: tuple[str, ...] = ()
    has_exact_values: bool = False
    has_arrival_range: bool = False
    node_notes: tuple[str, ...] = ()
    streams: tuple[str, ...] = ()


def explanation_of(message: pb.Explanation, earlier: Explanation | None = None) -> Explanation:
    """Return the explanation in a response. ``earlier`` is that of the earlier responses to the same question.

    Raises Unavailable if the response must not be joined with those.
    """
    explanation = earlier or Explanation(
        message.query,
        CLOCKS.get(message.clock, "arrival"),
        notes=(*map(_unknown_field_note, message.unknown_fields), *message.notes),
        node_notes=tuple(message.notes),
        fields=tuple(message.fields),
        unknown_fields=tuple(field.name for field in message.unknown_fields),
        has_words=message.has_words,
        event_time_fields=tuple(message.event_time_fields),
        has_exact_values=message.has_exact_values,
        has_arrival_range=message.has_arrival_range,
        streams=tuple(message.streams),
    )
    check_same_streams(message.streams, earlier=explanation.streams)
    if message.uses_event_time and tuple(message.event_time_fields) != explanation.event_time_fields:
        raise Unavailable(
            f"the answer began with search.event_time {list(explanation.event_time_fields)}, but this node has"
            f" {list(message.event_time_fields)}; ask again when all nodes have the same list",
            variant=ErrorVariant.EVENT_TIME_DIFFERS,
        )
    explanation = _without_refuted(explanation, message)
    if message.has_undated and not explanation.has_undated:  # each response speaks only of its own offsets
        return with_notes(replace(explanation, has_undated=True), [_UNDATED])
    return explanation


def check_same_streams(streams: Sequence[str], *, earlier: Sequence[str]) -> None:
    """Raise Unavailable if two parts of an answer cover different streams. Joined, they would be right for neither."""
    if tuple(streams) != tuple(earlier):
        raise streams_changed_error()


def streams_changed_error() -> Unavailable:
    """Return the error for an answer that cannot continue as it has begun."""
    return Unavailable(
        "the streams of the token have changed during the answer, or differ between nodes; ask again when all nodes"
        " have the same tokens file",
        variant=ErrorVariant.STREAMS_DIFFER,
    )


def _without_refuted(explanation: Explanation, message: pb.Explanation) -> Explanation:
    """Drop the doubts that a later response no longer has. Its node has found such a value in another record."""
    found = set(explanation.unknown_fields) - {field.name for field in message.unknown_fields}
    refuted_starts = (*map(_start_of_note, found), *set(explanation.node_notes).difference(message.notes))
    return replace(
        explanation,
        notes=tuple(note for note in explanation.notes if not note.startswith(refuted_starts)),
        unknown_fields=tuple(name for name in explanation.unknown_fields if name not in found),
        node_notes=tuple(note for note in explanation.node_notes if note in message.notes),
    )


def _start_of_note(unknown_field: str) -> str:
    return f"the field {unknown_field!r} has no value"  # the page knows these words (static/explanation.js)


def _unknown_field_note(field: pb.UnknownField) -> str:
    note = f"{_start_of_note(field.name)} in the newest {field.searched_records:,} records"
    # Writers choose the similar names. repr() escapes what could control a terminal.
    similar = ", ".join(map(repr, field.similar))
    if field.is_object:
        examples = f", such as {similar}" if similar else ""
        return f"{note}: it is an object; name a field inside it{examples}"
    if similar:
        return f"{note}; similar: {similar}"
    return f"{note}; check its name, or put a text with a colon in double quotes"


def with_notes(explanation: Explanation, notes: Iterable[str]) -> Explanation:
    """Return the explanation with these notes added, each once."""
    return replace(explanation, notes=tuple(dict.fromkeys([*explanation.notes, *notes])))


def with_stale_note(explanation: Explanation, response: Response) -> Explanation:
    """Return the explanation, with a note if the node of this response may lack the newest records."""
    return with_notes(explanation, [_STALE]) if response.stale else explanation


def explanation_json(explanation: Explanation) -> dict[str, object]:
    """Return the members of the JSON object, for the command line and the gateway."""
    return {
        "query": explanation.query,
        "clock": explanation.clock,
        "notes": list(explanation.notes),
        "unknown_fields": list(explanation.unknown_fields),
        "has_undated": explanation.has_undated,
        "streams": list(explanation.streams),
    }


def check_explained(match: pb.Filter, response: Response) -> None:
    """Raise Unavailable if the node may have ignored part of the filter. Nothing of such a response may be used."""
    if not response.HasField("explanation"):
        raise old_release_error()
    if match.streams and set(match.streams) != set(response.explanation.streams):
        raise old_release_error()


def old_release_error() -> Unavailable:
    """Return the error for an unsupported node. It is worth a retry, because another node may be upgraded."""
    return Unavailable(
        "the node or its master runs a release before 0.5, without queries, counts, streams and the time of events;"
        " upgrade the nodes",
        variant=ErrorVariant.OLD_RELEASE,
    )


async def may_miss_dropped(match: Filter, begin: int, read_page: ReadPage) -> bool:
    """Return whether records below ``begin``, which retention has dropped, might have matched. Raises ServiceError."""
    if begin and match.since_ms and match.clock == "arrival":  # only the times of arrival are in the order of offsets
        request = pb.ListRequest(from_offset=begin, limit=1, filter=pb.Filter(include_system=True))
        with suppress(OffsetExpired):
            page = await read_page(request)
            if page.records:
                return page.records[0].time.ToMilliseconds() >= match.since_ms
    return begin > 0


def expiry_reason(error: OffsetExpired) -> str:
    """Return the error's text without the expired offset, for a user who has asked for none."""
    _, _, reason = error.message.partition(": ")
    return reason


async def retention_hint(begin: int, read_page: ReadPage) -> str:
    """Return a node's description of where the log begins, and where to find older records.

    It comes from the error for an expired offset, because a limited token cannot read the oldest record's date.
    """
    with suppress(ServiceError):
        try:
            await read_page(pb.ListRequest(from_offset=0, before_offset=0))
        except OffsetExpired as error:
            if error.offset == begin:  # another node may have answered
                return expiry_reason(error)
    return f"the log begins at offset {begin}"


async def further_notes(
    match: Filter, explanation: Explanation, read_page: ReadPage, *, is_empty: bool, offsets: range = range(MAX_INT64)
) -> list[str]:
    """Return the notes on an answer that its explanation does not have. A probe that fails costs no answer.

    Args:
        match: The filter of the question.
        explanation: That of the answer.
        read_page: Makes one call of List.
        is_empty: Whether no record has matched.
        offsets: Those that the answer covers.
    """
    if match.since_ms >= match.until_ms:
        return [_NO_TIME]
    notes = []
    if is_empty and match.has_times:
        other_clock = "event" if match.clock == "arrival" else "arrival"
        if await _has_match(replace(match, clock=other_clock), offsets, read_page):
            notes.append(_BY_OTHER_CLOCK[other_clock])
    if is_empty and not notes and not explanation.unknown_fields:  # there is no likelier cause
        if match.id and not stream_of(match.id):
            notes.append(ID_HAS_STREAM)
        if explanation.has_arrival_range:
            notes.append(_ARRIVAL)
        if explanation.has_exact_values:
            notes.append(_EXACT_VALUES)
        if explanation.has_words:
            notes.append(_WHOLE_WORDS)
    if note := await _unseen_records_note(match, explanation, offsets, read_page):
        notes.append(note)
    return notes


async def _unseen_records_note(match: Filter, explanation: Explanation, offsets: range, read_page: ReadPage) -> str:
    """Return a note if the range has records into which the question cannot look; otherwise ""."""
    if not all(field.startswith("@header.") for field in explanation.fields):
        query = "@encrypted:true OR @unparsed:true"
        records = "encrypted or unparsed records, whose fields no query sees"
    elif explanation.has_words:
        query = "@encrypted:true"
        records = "encrypted records, whose words no query sees"
    else:
        return ""
    probe = replace(match, query=query, texts=())
    if match.clock == "event":  # the time of such an event is hidden, too
        probe = replace(probe, since_ms=0, until_ms=MAX_INT64)
    has_match = await _has_match(probe, offsets, read_page)
    if has_match is None:
        return f"not all of the range was checked for {records}; to find any: {query}"
    return f"the range has {records}; to find them: {query}" if has_match else ""


async def _has_match(match: Filter, offsets: range, read_page: ReadPage) -> bool | None:
    """Return whether a record at these offsets matches, or None if a probe cannot find that out."""
    before_offset = offsets.stop
    with suppress(ServiceError):
        for _ in range(PROBE_CALLS):
            request = pb.ListRequest(
                filter=match.encode(),
                from_offset=offsets.start or None,
                before_offset=before_offset,
                newest_first=True,
                limit=1,
            )
            page = await read_page(request)
            check_explained(request.filter, page)
            if page.records or not page.has_more:
                return bool(page.records)
            before_offset = page.next_offset
    return None
