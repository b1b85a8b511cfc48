"""The answers to searches: counts, fields, and the explanation that each answer has.

An *explanation* is the query as the node has understood it, its clock, and notes (client/hints.py).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterator
from functools import partial
from urllib.parse import quote

from replicad.client import counting
from replicad.client.hints import (
    Explanation,
    ReadPage,
    explanation_of,
    further_notes,
    retention_hint,
    with_notes,
    with_stale_note,
)
from replicad.gateway.buckets import count_in_buckets
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.requests import CountOptions
from replicad.log.limits import MAX_INT64
from replicad.query.event import EVENT_TIME, UNDATED, Event, time_fields_with
from replicad.v1 import log_pb2 as pb
from replicad.wire.csv_text import CUT
from replicad.wire.filters import Filter
from replicad.wire.json_text import record_parts, time_text
from replicad.wire.public import record_of
from replicad.wire.records import Record

MAX_VALUE_CHARS = 4_000_000  # of a count's rows: less than in the library, because a gateway runs several counts
HEADER_BYTES = 1400  # of the query, and of the notes: nginx refuses a response whose head has more than 4 KiB

RecordFormat = Callable[[Record], Iterator[str]]  # yields the parts of its JSON text

_PLAIN_IN_HEADER = " !\"#$&'()*,/:;<=>?@[\\]^`{|}"  # without "+", which some decoders take for a space
_JSON = json.JSONEncoder(separators=(",", ":"))


async def count_parts(cluster: ClusterClient, token: str, options: CountOptions) -> Iterator[str]:
    """Make a whole count, and return the parts of its JSON text. Raises ServiceError."""
    request = options.request
    match = Filter.decode(request.filter)
    call = partial(cluster.count, token)
    read_page = partial(cluster.list_records, token)
    if options.buckets:
        counts = await count_in_buckets(request, call, buckets=options.buckets)
    else:
        counts = await counting.count_all(
            request, call, top=options.top, rarest=options.rarest, max_value_chars=MAX_VALUE_CHARS
        )
    counts = await counting.with_dropped_note(counts, request, read_page)
    counts = await counting.with_further_notes(counts, match, read_page)
    await asyncio.sleep(0)  # lets other requests run between two passes over all rows
    document = counting.counts_json(counts)
    # An age such as 24h is by the gateway's clock, so the caller does not know these.
    document["since"] = time_text(match.since_ms) if match.since_ms else None
    document["until"] = time_text(match.until_ms) if match.until_ms < MAX_INT64 else None
    return _JSON.iterencode(document)


async def fields_parts(cluster: ClusterClient, token: str, request: pb.FieldsRequest) -> Iterator[str]:
    """Find the fields of the newest matches, and return the parts of their JSON text. Raises ServiceError."""
    recent = await counting.recent_fields(request, partial(cluster.fields, token))
    read_page = partial(cluster.list_records, token)
    recent = await counting.with_further_notes(recent, Filter.decode(request.filter), read_page)
    return _JSON.iterencode(counting.fields_json(recent))


async def page_explanation(request: pb.ListRequest, page: pb.ListResponse, read_page: ReadPage) -> Explanation:
    """Return the explanation of a page, with notes on the offsets that it has searched."""
    explanation = with_stale_note(explanation_of(page.explanation), page)
    if request.newest_first:
        is_first = not request.HasField("before_offset")
        offsets = range(page.next_offset, page.size if is_first else request.before_offset)
    else:
        is_first = request.from_offset <= page.begin
        offsets = range(max(request.from_offset, page.begin), page.next_offset)
    match = Filter.decode(request.filter)
    reaches_begin = not request.HasField("from_offset") and not (request.newest_first and page.has_more)
    # To compare `since` with the oldest record, each poll would have to read it, and the audit would record that.
    has_arrival_bound = match.since_ms and match.clock == "arrival"
    if page.begin and reaches_begin and not has_arrival_bound:
        hint = await retention_hint(page.begin, read_page)
        explanation = with_notes(explanation, [f"older records were dropped: {hint}"])  # see static/explanation.js
    if not offsets:  # a consumer that waits for records costs no probes
        return explanation
    # If this is not the only page, another one may have matches.
    is_empty = is_first and not page.has_more and not page.records
    notes = await further_notes(match, explanation, read_page, is_empty=is_empty, offsets=offsets)
    return with_notes(explanation, notes)


def events_of(page: pb.ListResponse) -> Iterator[Event]:
    """Yield the records as the node's query sees them. A payload can take long to parse, so pause after each."""
    time_fields = time_fields_with(page.explanation.event_time_fields)
    for record in page.records:
        yield Event(record_of(record), time_fields)


def record_format(explanation: Explanation | None, *, with_fields: bool) -> RecordFormat:
    """Return the format for the records of an answer with this explanation."""
    return partial(_parts_with_fields, explanation=explanation) if with_fields else record_parts


def _parts_with_fields(record: Record, explanation: Explanation | None) -> Iterator[str]:
    """Yield the JSON text of a record with the member ``fields``: pairs of a name and its values, as a query sees them.

    The text also has the payload. So the chunks of a response bound how much is parsed before other requests run.
    """
    event = Event(record, time_fields_with(explanation.event_time_fields if explanation else ()))
    fields = dict(event.fields)
    if "false" in fields[UNDATED]:
        fields[EVENT_TIME] = (time_text(event.time_ms(EVENT_TIME)),)
    parts = record_parts(record)
    last = next(parts)
    for part in parts:
        yield last
        last = part
    yield last.removesuffix("}") + ',"fields":'
    yield from _JSON.iterencode(list(fields.items()))
    yield "}"


def explanation_headers(explanation: Explanation | None) -> dict[str, str]:
    """Return an explanation as HTTP headers, for the formats that have no place for it."""
    if explanation is None:
        return {}
    streams = ",".join(explanation.streams)
    max_bytes = HEADER_BYTES - len(streams) // 2  # the streams are never cut, because clients compare them
    headers = {"Replicad-Query": _header_value(explanation.query, max_bytes), "Replicad-Clock": explanation.clock}
    if streams:
        headers["Replicad-Streams"] = streams
    if explanation.notes:
        headers["Replicad-Notes"] = _header_value("\n".join(explanation.notes), max_bytes)
    return headers


def _header_value(text: str, max_bytes: int) -> str:
    """Return untrusted text percent-encoded. A long one is cut between two characters, and says so."""
    value = ""
    for character in text:
        if len(value) >= max_bytes:
            return value + CUT
        value += quote(character, safe=_PLAIN_IN_HEADER)
    return value
