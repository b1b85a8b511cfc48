"""Search responses: counts, field lists and their explanations.

An explanation consists of the query as the node parsed it, the clock used, and any hints (client/explanation.py).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from typing import NamedTuple
from urllib.parse import quote

from replicad.client.explanation import Explanation, explanation_of, with_hints
from replicad.client.hints import ReadPage, deleted_hint, further_hints, retention_hint, with_stale_hint
from replicad.client.read import counting
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.histogram import count_in_buckets
from replicad.gateway.requests import CountOptions
from replicad.log.limits import MAX_INT64
from replicad.query.event import EVENT_TIME, UNDATED, Event, time_fields_with
from replicad.query.filters import Filter
from replicad.text.csv_text import CUT
from replicad.text.json_text import time_text
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import record_of
from replicad.wire.record_text import record_parts
from replicad.wire.records import Record

BEGIN = "Replicad-Begin"  # set on CSV and event streams if retention has deleted older records
MAX_VALUE_CHARS = 4_000_000  # total for all rows; below the client library's limit, as queries run concurrently
HEADER_BYTES = 1400  # limit for each of the query and hint headers; nginx rejects response heads over 4 KiB

RecordFormat = Callable[[Record], Iterator[str]]  # serializes a record as JSON fragments
ReportProgress = Callable[[float], Awaitable[None]]  # receives the fraction of the range that has been searched

_PLAIN_IN_HEADER = " !\"#$&'()*,/:;<=>?@[\\]^`{|}"  # excludes "+", which some decoders treat as a space
_JSON = json.JSONEncoder(separators=(",", ":"))


class RecordPage(NamedTuple):
    """A page of records in either order; see the Page schema in openapi.yaml."""

    records: Iterable[Record]
    explanation: Explanation
    next_offset: int
    has_more: bool
    stale: bool
    size: int
    begin: int
    next_cursor: str | None = None

    @classmethod
    def of(cls, page: pb.ListResponse, explanation: Explanation) -> RecordPage:
        records = map(record_of, page.records)
        return cls(records, explanation, page.next_offset, page.has_more, page.stale, page.size, page.begin)


def probe_reader(cluster: ClusterClient, token: str, report: ReportProgress) -> ReadPage:
    """Return the reader for hint probes. They count as progress, so that they cannot time out a finished search."""

    async def read_page(request: pb.ListRequest) -> pb.ListResponse:
        await report(1)
        return await cluster.list_records(token, request)

    return read_page


async def count_parts(
    cluster: ClusterClient, token: str, options: CountOptions, report: ReportProgress
) -> Iterator[str]:
    """Run a count query to completion and return the result as JSON fragments. Raises ServiceError."""
    request = options.request
    match = Filter.decode(request.filter)

    async def call(part: pb.CountRequest) -> pb.CountResponse:
        response = await cluster.count(token, part)
        if response.has_more:
            start = max(request.from_offset, response.begin)
            end = min(part.before_offset or MAX_INT64, response.size)
            await report((response.next_offset - start) / max(1, end - start))
        return response

    read_page = probe_reader(cluster, token, report)
    if options.buckets:
        counts = await count_in_buckets(request, call, buckets=options.buckets)
    else:
        counts = await counting.count_all(
            request,
            call,
            top=options.top,
            rarest=options.rarest,
            new_since=options.new_since,
            with_empty_periods=True,
            max_value_chars=MAX_VALUE_CHARS,
        )
    counts = await counting.with_deleted_hint(counts, request, read_page)
    counts = await counting.with_further_hints(counts, match, read_page)
    await asyncio.sleep(0)  # yield to other requests between passes over the rows
    document = counting.counts_json(counts)
    # Relative times such as 24h are resolved with the gateway's clock, so report the resulting bounds.
    document["since"] = time_text(match.since_ms) if match.since_ms else None
    document["until"] = time_text(match.until_ms) if match.until_ms < MAX_INT64 else None
    return _JSON.iterencode(document)


async def fields_parts(cluster: ClusterClient, token: str, request: pb.FieldsRequest) -> Iterator[str]:
    """Return the fields of the most recent matching records as JSON fragments. Raises ServiceError."""
    recent = await counting.recent_fields(request, partial(cluster.fields, token))
    read_page = partial(cluster.list_records, token)
    recent = await counting.with_further_hints(recent, Filter.decode(request.filter), read_page)
    return _JSON.iterencode(counting.fields_json(recent))


async def page_explanation(request: pb.ListRequest, page: pb.ListResponse, read_page: ReadPage) -> Explanation:
    """Return the query explanation for a page of results, including hints for the offset range that was searched."""
    explanation = with_stale_hint(explanation_of(page.explanation), page)
    if request.newest_first:
        is_first = not request.HasField("before_offset")
        offsets = range(page.next_offset, page.size if is_first else request.before_offset)
    else:
        is_first = request.from_offset <= page.begin
        offsets = range(max(request.from_offset, page.begin), page.next_offset)
    match = Filter.decode(request.filter)
    reaches_begin = not request.HasField("from_offset") and not (request.newest_first and page.has_more)
    # Comparing `since` with the oldest record would require an audited read on every poll.
    has_arrival_bound = match.since_ms and match.clock == "arrival"
    if page.begin and reaches_begin and not has_arrival_bound:
        details = await retention_hint(page.begin, read_page)
        explanation = with_hints(explanation, [deleted_hint(page.begin, details)])
    if not offsets:  # skip the probe queries when a consumer is just polling for new records
        return explanation
    # If this is not the only page, another one may have matches.
    is_empty = is_first and not page.has_more and not page.records
    hints = await further_hints(match, explanation, read_page, is_empty=is_empty, offsets=offsets)
    return with_hints(explanation, hints)


def record_format(explanation: Explanation | None, *, with_fields: bool) -> RecordFormat:
    """Return a function that serializes a record as JSON, including its parsed fields if ``with_fields`` is set."""
    return partial(_parts_with_fields, explanation=explanation) if with_fields else record_parts


def _parts_with_fields(record: Record, explanation: Explanation | None) -> Iterator[str]:
    """Serialize a record with its searchable ``fields`` as [name, values] pairs, and their ``extracted_names``.

    Parsing payloads blocks other requests until the current response chunk is full. Because each parsed payload is also
    written to the chunk, the chunk size limits this delay.
    """
    event = Event(record, time_fields_with(explanation.event_time_fields if explanation else ()))
    fields = dict(event.listed_fields())
    if "false" in fields[UNDATED]:
        fields[EVENT_TIME] = (time_text(event.time_ms(EVENT_TIME)),)
    parts = record_parts(record)
    last = next(parts)
    for part in parts:
        yield last
        last = part
    yield last.removesuffix("}") + ',"fields":'
    yield from _JSON.iterencode(list(fields.items()))
    if event.is_wide:
        yield ',"has_more_fields":true'
    yield f',"extracted_names":{_JSON.encode(list(filter(fields.__contains__, event.extracted)))}}}'


def explanation_headers(explanation: Explanation | None) -> dict[str, str]:
    """Encode an explanation as HTTP headers, for formats that cannot carry it in the body."""
    if explanation is None:
        return {}
    streams = ",".join(explanation.streams)
    codes = ",".join(dict.fromkeys(quote(hint.code) for hint in explanation.hints if hint.code))
    max_bytes = HEADER_BYTES - len(streams + codes) // 2  # clients compare streams and codes, so never truncate those
    headers = {"Replicad-Query": _header_value(explanation.query, max_bytes), "Replicad-Clock": explanation.clock}
    if streams:
        headers["Replicad-Streams"] = streams
    if codes:
        headers["Replicad-Hints"] = codes
    if explanation.notes:
        headers["Replicad-Notes"] = _header_value("\n".join(explanation.notes), max_bytes)
    return headers


def _header_value(text: str, max_bytes: int) -> str:
    """Percent-encode untrusted text. Long values are truncated at a character boundary and end with CUT."""
    value = ""
    for character in text:
        if len(value) >= max_bytes:
            return value + CUT
        value += quote(character, safe=_PLAIN_IN_HEADER)
    return value
