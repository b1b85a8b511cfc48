"""``list`` and ``tail``: find where a read begins and ends, and choose how to read.

A node reads from an offset, and does not know "the last N records". Without a filter, the offset follows from the size
of the log. With one, the client searches backwards for N matches, and returns them in the order of the log. A tail then
continues at that size. :mod:`replicad.client.cursors` keeps the position while the read runs.

A token that is limited to streams may not *scan*, which downloads the records as they are stored. All its reads are
searches, so the client asks for its principal before a read that would scan.

The level of a read says which records it sees: all that the node has ("local"), those that it knows a majority to have
("committed"), or all that were committed before the call ("linearizable"). Only the master can confirm the last.
Retention drops old records; ``begin`` is the oldest offset that is kept.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from dataclasses import replace
from functools import partial

from replicad.client.cursors import Cursor, Range, Scan, Search, SearchBackwards
from replicad.client.hints import (
    Explanation,
    ReadPage,
    explanation_of,
    further_notes,
    may_miss_dropped,
    retention_hint,
    streams_changed_error,
    with_notes,
)
from replicad.client.nodes import Nodes, OnOutage
from replicad.client.types import OnProgress, Record, RecordBatches
from replicad.config.role import Role
from replicad.errors import ErrorVariant, Forbidden, NotFound, OffsetExpired, ServiceError
from replicad.log.limits import MAX_INT64
from replicad.log.source_ids import NAMED_IDS, stored_as_text
from replicad.v1 import log_pb2 as public
from replicad.wire import rpcs
from replicad.wire.filters import ALL_RECORDS
from replicad.wire.public import record_of
from replicad.wire.v1 import log_pb2

PROBE_EVERY_S = 10.0  # how often a tail asks whether it has passed records that its query cannot look into
REMIND_EVERY_S = 600.0  # the same, after a note about them

#: Called before the first records of a search, and again whenever its explanation gets further notes.
OnExplained = Callable[[Explanation], None]
#: Called with the node's error if a read without an offset leaves out dropped records that might have matched.
OnDropped = Callable[[OffsetExpired], None]


async def list_or_tail(
    nodes: Nodes,
    read_range: Range,
    *,
    last: int | None = None,
    on_outage: OnOutage = lambda _: None,
    on_progress: OnProgress = lambda _: None,
    on_dropped: OnDropped = lambda _: None,
    on_explained: OnExplained | None = None,
) -> RecordBatches:
    """Yield the records, from the range's start or from the ``last`` ones on. Raises ServiceError, PeerError."""
    read = partial(
        _read, nodes, on_outage=on_outage, on_progress=on_progress, on_dropped=on_dropped, on_explained=on_explained
    )
    would_scan = last is not None or read_range.level == "linearizable" or not _is_search(read_range)
    may_scan = would_scan and not (await nodes.principal.recent()).streams
    while True:
        try:
            async with aclosing(_read_range(nodes, read, read_range, last=last, may_scan=may_scan)) as batches:
                async for records in batches:
                    yield records
        except _ScanRejected:
            may_scan = False
        else:
            return


class _ScanRejected(Exception):
    """The token has got streams since the client asked for them. Nothing was read, so the read can begin again."""


@contextmanager
def _noticing_new_limit(nodes: Nodes, cursor: Cursor) -> Iterator[None]:
    """Turn the refusal of a limited token's scan into _ScanRejected; into Unavailable if its read has begun."""
    try:
        yield
    except Forbidden as error:
        if error.variant != ErrorVariant.LIMITED or not isinstance(cursor, Scan):
            raise
        nodes.principal.forget()
        if cursor.streams is None:
            raise _ScanRejected from error
        raise streams_changed_error() from error


async def _read_range(
    nodes: Nodes, read: Callable[[Cursor], RecordBatches], read_range: Range, *, last: int | None, may_scan: bool
) -> RecordBatches:
    """Yield what ``read`` yields for the one or two cursors that the range needs. Raises _ScanRejected, too."""
    backwards = None  # the search for the last matches, with which a tail must agree
    if last is not None:
        size = await _log_size(nodes, read_range, may_scan=may_scan)
        existing = read_range.within(size)
        limit = last if read_range.limit is None else min(last, read_range.limit)
        if read_range.newest_first:
            read_range = replace(existing, limit=limit)
        elif (read_range.filter == ALL_RECORDS and may_scan) or last == 0:
            read_range = replace(read_range, from_offset=max(0, existing.end - last))
            if not read_range.follow:
                read_range = replace(read_range, limit=limit, min_offset=existing.min_offset)
        else:
            backwards = SearchBackwards(replace(existing, newest_first=True, limit=last))
            matches = [record async for records in read(backwards) for record in records]
            matches.reverse()
            may_scan = may_scan and not backwards.streams
            if records := matches[:limit]:
                yield records
            if not read_range.follow:
                return
            read_range = replace(read_range, from_offset=size, from_begin=False)
    elif read_range.level == "linearizable" and _is_search(read_range) and may_scan:
        # Other searches learn the size from their first page. Here the extra call leads the client to the master,
        # because a worker refuses it. The worker would otherwise have to forward each page.
        read_range = read_range.within(await _log_size(nodes, read_range, may_scan=True))
    cursor = _cursor_for(read_range, may_scan=may_scan)
    if backwards is not None:
        cursor.explanation = backwards.explanation
        cursor.streams = backwards.streams
    with _noticing_new_limit(nodes, cursor):
        async with aclosing(read(cursor)) as batches:
            async for records in batches:
                yield records


async def _read(
    nodes: Nodes,
    cursor: Cursor,
    *,
    on_outage: OnOutage,
    on_progress: OnProgress,
    on_dropped: OnDropped,
    on_explained: OnExplained | None,
) -> RecordBatches:
    """Yield the records of the cursor, in lists that are not empty, and call the caller's callbacks."""
    explainer = Explainer(nodes.page, cursor, on_explained)
    async with aclosing(nodes.read(cursor, on_outage=on_outage)) as batches:
        async for records in batches:
            await explainer.after_response(records)
            if not cursor.range.newest_first:  # backwards, the dropped records come last
                await _report_dropped(nodes, cursor, on_dropped)
            if records:
                yield records
            _report_progress(cursor, on_progress)
    if cursor.left != 0:  # a read that has reached its limit misses nothing
        await _report_dropped(nodes, cursor, on_dropped)
    await explainer.after_end()


class Explainer:
    """Reports the explanation of one cursor's read. Without a callback, it makes no probes."""

    def __init__(self, read_page: ReadPage, cursor: Cursor, on_explained: OnExplained | None) -> None:
        self._read_page = read_page
        self._cursor = cursor
        self._on_explained = on_explained
        self._reported: Explanation | None = None
        self._is_empty = True
        self._probe_at = time.monotonic() + PROBE_EVERY_S
        self._probed_to = 0  # an offset
        self._passed_notes: list[str] = []  # the latest ones of _probe_passed

    async def after_response(self, records: list[Record]) -> None:
        """Report what is new in the explanation."""
        if records:
            self._is_empty = False
        read_range = self._cursor.range
        if self._on_explained and read_range.follow and self._reported is None:  # a tail has no end to wait for
            await self._probe(range(read_range.from_offset, read_range.end), is_empty=False)
            self._probed_to = self._cursor.next_offset
        elif self._on_explained and read_range.follow and time.monotonic() >= self._probe_at:
            await self._probe_passed()
        self._report()

    async def after_end(self, *, may_be_empty: bool = False) -> None:
        """Report the notes on a complete list. With ``may_be_empty``, no match is usual, and needs no advice."""
        cursor = self._cursor
        read_range = cursor.range
        if self._on_explained is None or read_range.limit == 0:
            return
        if isinstance(cursor, Scan) and self._is_empty and read_range.filter.has_times:
            # The other clock may have matches. A search of no offsets gets the explanation that a scan lacks.
            with suppress(ServiceError):
                page = await self._read_page(public.ListRequest(filter=read_range.filter.encode(), before_offset=0))
                if page.HasField("explanation"):
                    cursor.explanation = explanation_of(page.explanation)
        if cursor.left != 0:
            passed = range(read_range.from_offset, read_range.end)
        elif read_range.newest_first:
            passed = range(cursor.next_offset, read_range.end)
        else:
            passed = range(read_range.from_offset, cursor.next_offset)
        await self._probe(passed, is_empty=self._is_empty and not may_be_empty)
        self._report()

    async def _probe(self, offsets: range, *, is_empty: bool) -> None:
        cursor = self._cursor
        if explanation := cursor.explanation:
            match = cursor.range.filter
            notes = await further_notes(match, explanation, self._read_page, is_empty=is_empty, offsets=offsets)
            cursor.explanation = with_notes(explanation, notes)

    async def _probe_passed(self) -> None:
        """Add the notes on the offsets that a tail has passed since the last probe."""
        cursor = self._cursor
        explanation = cursor.explanation
        passed = range(self._probed_to, cursor.next_offset)
        if not (explanation and passed):
            return
        notes = await further_notes(cursor.range.filter, explanation, self._read_page, is_empty=False, offsets=passed)
        self._probed_to = passed.stop
        self._probe_at = time.monotonic() + (REMIND_EVERY_S if notes else PROBE_EVERY_S)
        if notes:  # they replace the former ones, because a tail can run for years
            others = [note for note in explanation.notes if note not in self._passed_notes]
            self._passed_notes = [f"offsets {passed.start} to {passed[-1]}: {note}" for note in notes]
            cursor.explanation = replace(explanation, notes=(*others, *self._passed_notes))

    def _report(self) -> None:
        explanation = self._cursor.explanation
        if self._on_explained and explanation and explanation != self._reported:
            self._reported = explanation
            self._on_explained(explanation)


def _cursor_for(read_range: Range, *, may_scan: bool) -> Cursor:
    """Return the cheapest kind of cursor that can read the range."""
    if read_range.newest_first:
        return SearchBackwards(read_range)
    if _is_search(read_range) or not may_scan:
        return Search(read_range)
    return Scan(read_range)


async def _report_dropped(nodes: Nodes, cursor: Cursor, on_dropped: OnDropped) -> None:
    """Report once that the cursor has skipped records that retention has dropped, unless they are too old to match."""
    error = cursor.skipped
    if error is None:
        return
    cursor.skipped = None
    if await may_miss_dropped(cursor.range.filter, error.offset or 0, nodes.page):
        on_dropped(error)


def _report_progress(cursor: Cursor, on_progress: OnProgress) -> None:
    """Report which part of its offsets the cursor has passed, if their end is known."""
    start = cursor.range.from_offset
    end = cursor.range.end
    if start < end < MAX_INT64:
        passed = end - cursor.next_offset if cursor.range.newest_first else cursor.next_offset - start
        on_progress(min(1, passed / (end - start)))


async def record_at(nodes: Nodes, offset: int | None) -> Record | None:
    """Return the record, or None if the node that answers does not have it.

    After an IdConflict, the client compares this record with the message that it has tried to post.
    """
    if offset is None:
        return None
    principal = await nodes.principal.recent()
    if Role.READER not in principal.roles:  # a node would record the refusal
        nodes.principal.forget()  # this error may make somebody grant the role
        raise Forbidden(f"{principal.name} lacks the role reader, which is needed to compare the two messages")
    one_record = Range(offset, "local", limit=1, min_offset=offset, end=offset + 1)
    with suppress(OffsetExpired):
        async with aclosing(list_or_tail(nodes, one_record)) as batches:
            async for records in batches:
                return records[0]
    return None


async def record_with_id(record_id: str, read_page: ReadPage) -> Record:
    """Return the committed record with exactly this id. Raises NotFound, and the errors of ``read_page``."""
    match = public.Filter(id=record_id, include_system=True)
    page = public.ListResponse()
    # The node may be behind the master. So only a linearizable read shows that the record does not exist.
    for level in (public.LEVEL_COMMITTED, public.LEVEL_LINEARIZABLE):
        page = await read_page(public.ListRequest(level=level, filter=match, limit=NAMED_IDS + 1))
        if page.has_more and not page.records:  # an oversized record comes only at the start of a page
            page = await read_page(public.ListRequest(level=level, filter=match, limit=1, from_offset=page.next_offset))
        for record in page.records:
            if record.id == record_id:
                return record_of(record)
    # The gateway stores an event that a log shipper sent with the id ID as ID~..., and the filter also matches those
    # ids. Name them, because the user probably means one of them.
    if page.records:
        text = stored_as_text(record_id, [record.id for record in page.records], has_more=page.has_more)
        raise NotFound(text, variant=ErrorVariant.SOURCE_EVENT_ID)
    kept = f" from offset {page.begin} on ({await retention_hint(page.begin, read_page)})" if page.begin else ""
    raise NotFound(f"the log has no committed record with this id{kept}; a post that is on its way may still add it")


def _is_search(read_range: Range) -> bool:
    """Return whether the node must filter: a scan would download many records that do not match."""
    match = read_range.filter
    has_conditions = match.query or match.id or match.author or match.headers or match.texts or match.streams.is_limited
    if has_conditions or match.clock == "event" or read_range.newest_first:
        return True
    # A list of stored records can skip by time, but not for a tail, and not if the caller wants all records examined.
    return match.has_times and (read_range.follow or read_range.scan)


async def _log_size(nodes: Nodes, read_range: Range, *, may_scan: bool) -> int:
    """Return the number of records that a read at this level sees."""
    # There are no records at this offset, but the node waits for min_offset, and sends its size.
    beyond_end = Range(MAX_INT64 - 1, read_range.level, min_offset=read_range.min_offset)
    if not may_scan:
        search = Search(replace(beyond_end, filter=read_range.filter))
        async for _ in nodes.read(search):
            pass
        return search.range.end
    cursor = Scan(beyond_end)
    if read_range.level != "local" or read_range.min_offset is not None:
        with _noticing_new_limit(nodes, cursor):
            async for _ in nodes.read(cursor):
                pass
    if read_range.level == "local":
        status = await nodes.call(rpcs.FULL_STATUS, log_pb2.StatusRequest())
        return status.size
    return cursor.commit_size
