"""``list`` and ``tail``: find where a read begins and ends, and choose how to read."""

from __future__ import annotations

from collections import deque
from contextlib import aclosing
from dataclasses import replace

from replicad.client.connection import STATUS
from replicad.client.cursors import Range, Scan, Search
from replicad.client.nodes import Nodes, OnOutage
from replicad.client.types import Record, RecordBatches
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import parse_peer
from replicad.wire.filters import ALL_RECORDS
from replicad.wire.v1 import log_pb2

FIRST_WINDOW = 1024  # the search for the last matches starts with this many records at the end of the log


async def list_or_tail(
    nodes: Nodes, wanted: Range, *, last: int | None = None, waits: OnOutage = lambda _: None
) -> RecordBatches:
    """Yield the records, from ``wanted.from_offset`` or from the ``last`` ones on. Raises ServiceError, PeerError."""
    if last is not None or (_is_search(wanted) and not wanted.follow):
        size = await _size(nodes, wanted)
        # A node that is behind waits for these records, and a search ends even if posts are faster than it.
        known = replace(wanted, min_offset=size - 1 if size else None, end=size, follow=False)
        if last is None:
            wanted = known
        elif wanted.filter == ALL_RECORDS:
            limit = last if wanted.limit is None else min(last, wanted.limit)
            wanted = replace(wanted, from_offset=max(0, size - last))
            wanted = wanted if wanted.follow else replace(wanted, limit=limit, min_offset=known.min_offset)
        else:
            if records := (await _last_matches(nodes, known, last))[: wanted.limit]:
                yield records
            if not wanted.follow:
                return
            wanted = replace(wanted, from_offset=size)
    cursor = Search(wanted) if _is_search(wanted) else Scan(wanted)
    async with aclosing(nodes.read(cursor, waits=waits)) as batches:
        async for records in batches:
            if records:
                yield records


async def record_at(nodes: Nodes, offset: int | None) -> Record | None:
    """Return the record, or None if the node that answers does not have it."""
    if offset is not None:
        async with aclosing(list_or_tail(nodes, Range(offset, "local", limit=1, min_offset=offset))) as batches:
            async for records in batches:
                return records[0]
    return None


def _is_search(wanted: Range) -> bool:
    """Return whether the node must filter: a scan would download many records that do not match."""
    match = wanted.filter
    return bool(match.id or match.author or match.headers or (match.has_times and wanted.follow))


async def _size(nodes: Nodes, wanted: Range) -> int:
    """Return the number of records that a read at this level sees."""
    cursor = Scan(Range(MAX_INT64 - 1, wanted.level, min_offset=wanted.min_offset))
    if wanted.level != "local" or wanted.min_offset is not None:
        async for _ in nodes.read(cursor):
            pass  # there are no records at this offset, but the node waits for min_offset, and sends its commit size
    if wanted.level == "local":
        return parse_peer(log_pb2.StatusResponse, await nodes.query(STATUS, b"")).size
    return cursor.commit_size


async def _last_matches(nodes: Nodes, wanted: Range, count: int) -> list[Record]:
    """Return the last ``count`` matches before ``wanted.end``. Searches backwards in growing windows."""
    found: list[Record] = []
    end, width = wanted.end, max(FIRST_WINDOW, count)
    while end and len(found) < count:
        window = replace(wanted, from_offset=max(0, end - width), end=end, limit=None)
        newest = deque[Record](maxlen=count - len(found))
        async for records in nodes.read(Search(window) if _is_search(window) else Scan(window)):
            newest += records
        found[:0] = newest
        end, width = window.from_offset, 4 * width
    return found
