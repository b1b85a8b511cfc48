"""Send records as CSV. What describes the result goes in HTTP headers, because CSV has no place for it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import aclosing
from functools import partial
from itertools import chain

from aiohttp import web

from replicad.client.cursor import Range
from replicad.client.explanation import Explanation, with_undecided
from replicad.client.read.counting import count_all, count_request
from replicad.client.read.reading import cursor_for
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.problems import HEADERS, service_error
from replicad.gateway.responses import in_chunks, send, write, write_all
from replicad.gateway.search_results import BEGIN, RecordPage, explanation_headers
from replicad.gateway.timeline import with_result_hints
from replicad.query.event import Event, time_fields_with
from replicad.text.csv_text import csv_head, csv_line, fields_csv
from replicad.wire.record_text import TimeView
from replicad.wire.records import Record

NEXT_OFFSET = "Replicad-Next-Offset"  # set on a page if more records may follow
NEXT_CURSOR = "Replicad-Next-Cursor"  # likewise, in event time order


async def send_csv_page(
    request: web.BaseRequest, page: RecordPage, columns: Sequence[str], view: TimeView
) -> web.StreamResponse:
    """Send one page, restricted to ``columns`` if any are specified."""
    response = _response(page.explanation, begin=page.begin)
    if page.has_more:
        response.headers[NEXT_OFFSET] = str(page.next_offset)
    if page.next_cursor:
        response.headers[NEXT_CURSOR] = page.next_cursor
    if request.method != "HEAD":
        rows = _rows(page.records, page.explanation, columns, view)
        await write_all(request, response, chain([_head(columns, view)], rows))
    return await send(request, response)


async def send_csv_download(
    request: web.BaseRequest,
    cluster: ClusterClient,
    token: str,
    read_range: Range,
    *,
    columns: Sequence[str],
    view: TimeView,
) -> web.StreamResponse:
    """Send all records in the range. Raises ServiceError, but only before the response has begun."""
    cursor = cursor_for(read_range, may_bulk_read=False)
    async with aclosing(cluster.read(token, cursor)) as batches:
        first: list[Record] = []
        async for first in batches:
            if first:
                break
        read_page = partial(cluster.list_records, token)
        explanation = cursor.explanation or Explanation("", read_range.filter.clock)  # none if the range is empty
        if first:
            explanation = await _with_all_undecided(explanation, cursor.range, cluster, token)
        explanation = await with_result_hints(explanation, cursor.range, read_page, is_empty=not first)
        response = _response(explanation, begin=cursor.range.from_offset if cursor.skipped else 0)
        if request.method == "HEAD":
            return await send(request, response)
        rows = partial(_rows, explanation=explanation, columns=columns, view=view)
        try:
            is_connected = await write_all(request, response, chain([_head(columns, view)], rows(first)))
            while is_connected and (records := await anext(batches, None)) is not None:
                is_connected = await write_all(request, response, rows(records))
        except Exception as exc:
            # Leave the response unfinished, so that clients report a failure. A proxy can hide that, but not this row.
            error = f"ERROR: this file is incomplete, because the download failed: {service_error(exc).message}"
            await write(request, response, csv_line([error]).encode())
            if request.transport:
                request.transport.close()
    return await send(request, response)


async def _with_all_undecided(
    explanation: Explanation, read_range: Range, cluster: ClusterClient, token: str
) -> Explanation:
    """Count the undecided records of the whole range, because the headers precede the pages that would report them."""
    match = read_range.filter
    can_have_any = not match.include_undecided and (match.query or match.texts or match.has_times)
    if not can_have_any or read_range.level == "local":  # uncommitted records cannot be counted
        return explanation
    request = count_request(
        match,
        level="committed",
        from_offset=None if read_range.from_begin else read_range.from_offset,
        before_offset=read_range.end,
        min_offset=read_range.min_offset,
    )
    request.skip_hints = True
    return with_undecided(explanation, (await count_all(request, partial(cluster.count, token))).undecided)


def _response(explanation: Explanation, *, begin: int) -> web.StreamResponse:
    headers = {**HEADERS, **explanation_headers(explanation), "Content-Type": "text/csv; charset=utf-8"}
    if begin:
        headers[BEGIN] = str(begin)
    return web.StreamResponse(headers=headers)


def _head(columns: Sequence[str], view: TimeView) -> bytes:
    return (csv_head(columns) if columns else view.csv_head).encode()


def _rows(
    records: Iterable[Record], explanation: Explanation, columns: Sequence[str], view: TimeView
) -> Iterator[bytes]:
    # Other requests can only run between chunks. Even a short row can be slow to parse, so emit one chunk per row.
    if not columns:
        lines = (view.csv_line(record, explanation.event_time_fields) for record in records)
        return map(str.encode, lines) if view.is_event else in_chunks(lines)
    time_fields = time_fields_with(explanation.event_time_fields)
    return (fields_csv(Event(record, time_fields).cells(columns, view.zone)).encode() for record in records)
