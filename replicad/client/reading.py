"""``list`` and ``tail``: find where a read begins and ends, and choose how to read."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial

from replicad.client.connection import STATUS
from replicad.client.cursors import Range, Scan, Search, SearchBackwards
from replicad.client.nodes import Nodes, OnOutage
from replicad.client.types import Record, RecordBatches
from replicad.errors import ErrorVariant, NotFound, OffsetExpired
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import parse_peer
from replicad.log.source_ids import NAMED_IDS, stored_as_text
from replicad.v1 import log_pb2 as public
from replicad.wire.filters import ALL_RECORDS
from replicad.wire.public import record_of
from replicad.wire.v1 import log_pb2

#: Called with the part of a search that is done, from 0 to 1.
OnProgress = Callable[[float], None]
#: Called with the node's error if a read without an offset leaves out dropped records that might have matched.
OnDropped = Callable[[OffsetExpired], None]


async def list_or_tail(
    nodes: Nodes,
    wanted: Range,
    *,
    last: int | None = None,
    waits: OnOutage = lambda _: None,
    progress: OnProgress = lambda _: None,
    dropped: OnDropped = lambda _: None,
) -> RecordBatches:
    """Yield the records, from ``wanted.from_offset`` or from the ``last`` ones on. Raises ServiceError, PeerError."""
    read = partial(_read, nodes, waits=waits, progress=progress, dropped=dropped)
    if last is not None or (_is_search(wanted) and not wanted.follow):
        size = await _size(nodes, wanted)
        # A node that is behind waits for these records, and a search ends even if posts are faster than it.
        known = replace(wanted, min_offset=size - 1 if size else None, end=min(size, wanted.end), follow=False)
        limit = min(each for each in (last, wanted.limit, MAX_INT64) if each is not None)
        if last is None or wanted.newest_first:
            wanted = replace(known, limit=limit)
        elif wanted.filter == ALL_RECORDS or last == 0:
            wanted = replace(wanted, from_offset=max(0, known.end - last))
            wanted = wanted if wanted.follow else replace(wanted, limit=limit, min_offset=known.min_offset)
        else:
            if records := (await _last(nodes, known, last, read))[:limit]:
                yield records
            if not wanted.follow:
                return
            wanted = replace(wanted, from_offset=size, from_begin=False)
    async with aclosing(read(wanted)) as batches:
        async for records in batches:
            yield records


async def _last(nodes: Nodes, wanted: Range, count: int, read: Callable[[Range], RecordBatches]) -> list[Record]:
    """Return the last matches, the oldest first. A node of release 0.3 can search only from the beginning."""
    backwards = (await nodes.page(public.ListRequest(from_offset=MAX_INT64, level=public.LEVEL_LOCAL))).HasField("size")
    found = deque[Record](maxlen=count)
    async for records in read(replace(wanted, newest_first=backwards, limit=count if backwards else None)):
        found.extend(records)
    return list(found)[:: -1 if backwards else 1]


async def _read(
    nodes: Nodes, wanted: Range, *, waits: OnOutage, progress: OnProgress, dropped: OnDropped
) -> RecordBatches:
    cursor = (SearchBackwards if wanted.newest_first else Search if _is_search(wanted) else Scan)(wanted)

    async def report_dropped() -> None:
        if error := cursor.skipped:
            cursor.skipped, since_ms = None, wanted.filter.since_ms
            oldest = await record_at(nodes, error.offset) if since_ms else None
            if oldest is None or oldest.time_ms >= since_ms:
                dropped(error)

    async with aclosing(nodes.read(cursor, waits=waits)) as batches:
        async for records in batches:
            if not wanted.newest_first:
                await report_dropped()
            if records:
                yield records
            if (start := cursor.wanted.from_offset) < wanted.end < MAX_INT64:
                first = wanted.end if wanted.newest_first else start
                progress(min(1, abs(cursor.next_offset - first) / (wanted.end - start)))
    if cursor.left != 0:
        await report_dropped()


async def record_at(nodes: Nodes, offset: int | None) -> Record | None:
    """Return the record, or None if the node that answers does not have it."""
    if offset is not None:
        with suppress(OffsetExpired):
            async with aclosing(list_or_tail(nodes, Range(offset, "local", limit=1, min_offset=offset))) as batches:
                async for records in batches:
                    return records[0]
    return None


async def record_with_id(
    record_id: str, read_page: Callable[[public.ListRequest], Awaitable[public.ListResponse]]
) -> Record:
    """Return the committed record with exactly this id. Raises NotFound, and the errors of ``read_page``."""
    match = public.Filter(id=record_id, include_system=True)
    page = public.ListResponse()
    for level in (public.LEVEL_COMMITTED, public.LEVEL_LINEARIZABLE):  # the node may be behind the master
        page = await read_page(public.ListRequest(level=level, filter=match, limit=NAMED_IDS + 1))
        if page.has_more and not page.records:  # an oversized record comes only at the start of a page
            page = await read_page(public.ListRequest(level=level, filter=match, limit=1, from_offset=page.next_offset))
        for record in page.records:
            if record.id == record_id:
                return record_of(record)
    if page.records:
        text = stored_as_text(record_id, [record.id for record in page.records], has_more=page.has_more)
        raise NotFound(text, variant=ErrorVariant.SOURCE_EVENT_ID)
    kept = f" from offset {page.begin} on, and older ones were dropped" if page.begin else ""
    raise NotFound(f"the log has no committed record with this id{kept}; a post that is on its way may still add it")


def _is_search(wanted: Range) -> bool:
    """Return whether the node must filter: a scan would download many records that do not match."""
    match = wanted.filter
    has_values = match.id or match.author or match.headers or match.texts
    return bool(has_values or wanted.newest_first or (match.has_times and (wanted.follow or wanted.scan)))


async def _size(nodes: Nodes, wanted: Range) -> int:
    """Return the number of records that a read at this level sees."""
    cursor = Scan(Range(MAX_INT64 - 1, wanted.level, min_offset=wanted.min_offset))
    if wanted.level != "local" or wanted.min_offset is not None:
        async for _ in nodes.read(cursor):
            pass  # there are no records at this offset, but the node waits for min_offset, and sends its commit size
    if wanted.level == "local":
        return parse_peer(log_pb2.StatusResponse, await nodes.query(STATUS, b"")).size
    return cursor.commit_size
