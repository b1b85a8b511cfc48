"""``list`` and ``tail``: resolve the offset range of a read and choose a cursor for it.

Nodes offer two read APIs (see :mod:`replicad.client.read.cursors`). A *bulk read* downloads whole blocks, which is far
cheaper for the node, but the only filters it supports are arrival time and ``include_system``. A *search* returns only
the matching records. The first rule that applies determines the cursor:

1. Event order requires :class:`Timeline`. Otherwise, ``newest_first`` requires :class:`SearchBackwards`.
2. A filter that the node must evaluate requires :class:`Search`; see :func:`_needs_search`. So does ``paged``.
3. A stream-limited token also requires :class:`Search`, because stored blocks contain records from all streams.
4. Everything else uses :class:`BulkRead`.

The public ``scan=True`` option does not select a bulk read. It tells the node to search without its index.

Nodes can audit denied requests, so the client evaluates rule 3 by looking up its principal rather than by attempting a
bulk read. The principal is cached and may be out of date. If a node denies the bulk read before its first response, the
read restarts as a search; after that, the read fails.

Nodes read from an offset and have no notion of "the last N records". If every record matches, the client computes the
offset from the log size. Otherwise it searches backwards for N matches and yields them in log order, and a tail then
continues from that log size with a second cursor.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from dataclasses import replace
from functools import partial

from replicad.client.consistency import streams_changed_error
from replicad.client.cursor import Cursor, Range
from replicad.client.explanation import Explanation, explanation_of, replace_hints, with_hints
from replicad.client.hints import ReadPage, for_offsets, further_hints, may_miss_deleted, retention_hint
from replicad.client.nodes import Nodes, OnOutage
from replicad.client.read.cursors import BulkRead, Search, SearchBackwards
from replicad.client.read.timeline import Timeline
from replicad.client.types import OnProgress, Record, RecordBatches, TimelinePage
from replicad.config.role import Role
from replicad.errors import BadRequest, ErrorVariant, Forbidden, NotFound, OffsetExpired, ServiceError
from replicad.log.limits import MAX_INT64
from replicad.log.source_ids import NAMED_IDS, stored_as_text
from replicad.query.filters import ALL_RECORDS
from replicad.query.hints import Hint
from replicad.v1 import log_pb2 as public
from replicad.wire import rpcs
from replicad.wire.public import record_of
from replicad.wire.timeline import EventKey

PROBE_EVERY_S = 10.0  # how often a tail checks whether it has skipped records that its query cannot inspect
REMIND_EVERY_S = 600.0  # the probe interval after such records have been reported

_PAGE_CURSOR = re.compile("(?P<time_ms>[0-9a-f]{1,15})-(?P<offset>[0-9a-f]{1,15})")  # both fit in an int64

#: Called before the first records of a search, and again whenever hints are added to its explanation.
OnExplained = Callable[[Explanation], None]
#: Called with an error if a read without an explicit offset skips deleted records that might have matched.
OnDeleted = Callable[[OffsetExpired], None]


async def list_or_tail(
    nodes: Nodes,
    read_range: Range,
    *,
    last: int | None = None,
    paged: bool = False,
    on_outage: OnOutage = lambda _: None,
    on_progress: OnProgress = lambda _: None,
    on_deleted: OnDeleted = lambda _: None,
    on_explained: OnExplained | None = None,
) -> RecordBatches:
    """Yield the records in the range. Raises ServiceError, PeerError.

    If ``last`` is set, the read starts that many matching records before the end of the log.

    Set ``paged`` to avoid a bulk read if the caller sends other reads between batches. A paused bulk read holds part of
    the principal's read quota on the node, so those reads could deadlock with it.
    """
    read = partial(
        run_cursor,
        nodes,
        on_outage=on_outage,
        on_progress=on_progress,
        on_deleted=on_deleted,
        on_explained=on_explained,
    )
    # Look up the principal only if a bulk read could be used: either for the records themselves, or to fetch the log
    # size, which ``last`` and linearizable searches do first.
    wants_bulk_read = last is not None or read_range.level == "linearizable" or not _needs_search(read_range)
    may_bulk_read = wants_bulk_read and not paged and not (await nodes.principal.recent()).streams
    while True:
        try:
            batches = _read_range(nodes, read, read_range, last=last, may_bulk_read=may_bulk_read)
            async with aclosing(batches):
                async for records in batches:
                    yield records
        except _BulkReadRejected:
            may_bulk_read = False
        else:
            return


async def event_page(
    nodes: Nodes,
    read_range: Range,
    cursor: str | None,
    *,
    on_explained: OnExplained | None,
    decrypt: Callable[[RecordBatches], RecordBatches],
) -> TimelinePage:
    """Return the records that follow the cursor in event time order. Raises ServiceError, PeerError.

    The gateway's cursors also pin the time range. Here, a forged one could then override the application's ``since``.
    """
    timeline = Timeline(read_range, after=None if cursor is None else _key_in(cursor))
    batches = decrypt(run_cursor(nodes, timeline, on_deleted=lambda _: None, on_explained=on_explained))
    async with aclosing(batches):
        records = [record async for batch in batches for record in batch]
    if timeline.last_key is None or timeline.is_exhausted:
        return TimelinePage(records, next_cursor=None)
    time_ms, offset = timeline.last_key
    return TimelinePage(records, next_cursor=f"{time_ms:x}-{offset:x}")


def _key_in(cursor: str) -> EventKey:
    match = _PAGE_CURSOR.fullmatch(cursor) if isinstance(cursor, str) else None
    if match is None:
        raise BadRequest("the cursor is invalid; pass a page's next_cursor unchanged, or None for the first page")
    return int(match["time_ms"], 16), int(match["offset"], 16)


class _BulkReadRejected(Exception):
    """A bulk read was denied because the token has become stream-limited. The read can restart as a search."""


@contextmanager
def _handling_new_stream_limit(nodes: Nodes, cursor: Cursor) -> Iterator[None]:
    """Handle a bulk read that is denied because the token has become stream-limited.

    If the read has not received a response yet, raise _BulkReadRejected so that it restarts as a search. Otherwise
    raise Unavailable.
    """
    try:
        yield
    except Forbidden as error:
        if error.variant != ErrorVariant.LIMITED or not isinstance(cursor, BulkRead):
            raise
        nodes.principal.forget()
        if cursor.streams is None:
            raise _BulkReadRejected from error
        raise streams_changed_error() from error


async def _read_range(
    nodes: Nodes, read: Callable[[Cursor], RecordBatches], read_range: Range, *, last: int | None, may_bulk_read: bool
) -> RecordBatches:
    """Choose one or two cursors for the range and run each through ``read``. May raise _BulkReadRejected."""
    backwards = None  # the search for the last N matches; a tail that follows it must cover the same streams
    if last is not None:
        size = await _log_size(nodes, read_range, may_bulk_read=may_bulk_read)
        existing = read_range.within(size)
        limit = last if read_range.limit is None else min(last, read_range.limit)
        if read_range.newest_first:
            # Reading backwards, the last N matches are simply the first N results.
            read_range = replace(existing, limit=limit)
        elif (read_range.filter == ALL_RECORDS and may_bulk_read and read_range.order != "event") or last == 0:
            # Every record matches, or none is wanted, so the first offset can be computed.
            read_range = replace(read_range, from_offset=max(0, existing.end - last))
            if not read_range.follow:
                read_range = replace(read_range, limit=limit, min_offset=existing.min_offset)
        else:
            # The matches could be anywhere. Collect them newest first, then restore log order.
            backwards = cursor_for(replace(existing, newest_first=True, limit=last), may_bulk_read=False)
            matches = [record async for records in read(backwards) for record in records]
            matches.reverse()
            may_bulk_read = may_bulk_read and not backwards.streams
            if records := matches[:limit]:
                yield records
            if not read_range.follow:
                return
            read_range = replace(read_range, from_offset=size, from_begin=False)
    elif read_range.level == "linearizable" and _needs_search(read_range) and may_bulk_read:
        # A search normally learns the log size from its first page. This extra request serves to redirect the client to
        # the master, because workers reject linearizable bulk reads. Otherwise a worker would forward every page.
        read_range = read_range.within(await _log_size(nodes, read_range, may_bulk_read=True))
    cursor = cursor_for(read_range, may_bulk_read=may_bulk_read)
    if backwards is not None:
        cursor.explanation = backwards.explanation
        cursor.streams = backwards.streams
    with _handling_new_stream_limit(nodes, cursor):
        async with aclosing(read(cursor)) as batches:
            async for records in batches:
                yield records


async def run_cursor(
    nodes: Nodes,
    cursor: Cursor,
    *,
    token: str | None = None,
    on_outage: OnOutage = lambda _: None,
    on_progress: OnProgress = lambda _: None,
    on_deleted: OnDeleted,
    on_explained: OnExplained | None,
) -> RecordBatches:
    """Yield the cursor's records in non-empty lists and invoke the callbacks."""
    read_page = partial(nodes.page, token=token)
    explainer = Explainer(read_page, cursor, on_explained)
    async with aclosing(nodes.read(cursor, token=token, on_outage=on_outage)) as batches:
        async for records in batches:
            await explainer.after_response(records)
            if isinstance(cursor, Timeline) or not cursor.range.newest_first:  # else it reaches the deleted range last
                await _report_deleted(read_page, cursor, on_deleted)
            if records:
                yield records
            _report_progress(cursor, on_progress)
    if cursor.left != 0:  # deleted records are irrelevant once the limit is reached
        await _report_deleted(read_page, cursor, on_deleted)
    await explainer.after_end()


class Explainer:
    """Reports a search's :class:`Explanation` to the ``on_explained`` callback.

    To find additional hints, this class runs extra searches, called probes. Probes are skipped if there is no callback.
    """

    def __init__(self, read_page: ReadPage, cursor: Cursor, on_explained: OnExplained | None) -> None:
        self._read_page = read_page
        self._cursor = cursor
        self._on_explained = on_explained
        self._reported: Explanation | None = None
        self._is_empty = True
        self._probe_at = time.monotonic() + PROBE_EVERY_S
        self._probed_to = 0  # the offset up to which a tail has been probed
        self._passed_hints: list[Hint] = []  # the most recent hints from _probe_passed()

    async def after_response(self, records: list[Record]) -> None:
        """Report the explanation if it has changed."""
        if records:
            self._is_empty = False
        read_range = self._cursor.range
        if self._on_explained and read_range.follow and self._reported is None:  # a tail never ends, so probe now
            await self._probe(range(read_range.from_offset, read_range.end), is_empty=False)
            self._probed_to = self._cursor.next_offset
        elif self._on_explained and read_range.follow and time.monotonic() >= self._probe_at:
            await self._probe_passed()
        self._report()

    async def after_end(self, *, may_be_empty: bool = False) -> None:
        """Report the final hints once a read has finished.

        Set ``may_be_empty`` if an empty result is expected and does not need to be explained.
        """
        cursor = self._cursor
        read_range = cursor.range
        if self._on_explained is None or read_range.limit == 0:
            return
        if isinstance(cursor, BulkRead) and self._is_empty and read_range.filter.has_times:
            # Filtering by event time might find matches. Bulk reads return no explanation to base that hint on, so
            # fetch one by searching an empty range.
            with suppress(ServiceError):
                page = await self._read_page(public.ListRequest(filter=read_range.filter.encode(), before_offset=0))
                if page.HasField("explanation"):
                    cursor.explanation = explanation_of(page.explanation)
        if cursor.left != 0 or isinstance(cursor, Timeline):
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
            hints = await further_hints(match, explanation, self._read_page, is_empty=is_empty, offsets=offsets)
            cursor.explanation = with_hints(explanation, hints)

    async def _probe_passed(self) -> None:
        """Update a tail's hints by running probe searches over the offsets read since the previous probe."""
        cursor = self._cursor
        explanation = cursor.explanation
        passed = range(self._probed_to, cursor.next_offset)
        if not (explanation and passed):
            return
        hints = await further_hints(cursor.range.filter, explanation, self._read_page, is_empty=False, offsets=passed)
        self._probed_to = passed.stop
        self._probe_at = time.monotonic() + (REMIND_EVERY_S if hints else PROBE_EVERY_S)
        if hints:  # replace the previous hints instead of accumulating them: a tail can run for years
            others = [hint for hint in explanation.hints if hint not in self._passed_hints]
            self._passed_hints = [for_offsets(hint, passed) for hint in hints]
            cursor.explanation = replace_hints(explanation, [*others, *self._passed_hints])

    def _report(self) -> None:
        explanation = self._cursor.explanation
        if self._on_explained and explanation and explanation != self._reported:
            self._reported = explanation
            self._on_explained(explanation)


def cursor_for(read_range: Range, *, may_bulk_read: bool) -> Cursor:
    """Return the cheapest cursor that can read the range, following the rules in the module docstring."""
    if read_range.order == "event":
        return Timeline(read_range)
    if read_range.newest_first:
        return SearchBackwards(read_range)
    if _needs_search(read_range) or not may_bulk_read:
        return Search(read_range)
    return BulkRead(read_range)


async def _report_deleted(read_page: ReadPage, cursor: Cursor, on_deleted: OnDeleted) -> None:
    """Call ``on_deleted`` once if the cursor skipped deleted records that might have matched the filter."""
    error = cursor.skipped
    if error is None or error is cursor.reported_skip:
        return
    cursor.reported_skip = error
    begin = error.offset or 0
    if await may_miss_deleted(cursor.range.filter, begin, read_page):
        # The node's own message names an offset that the user did not request.
        on_deleted(OffsetExpired(await retention_hint(begin, read_page), offset=begin))


def _report_progress(cursor: Cursor, on_progress: OnProgress) -> None:
    """Report the fraction of the range that the cursor has covered, if the end offset is known."""
    start = cursor.range.from_offset
    end = cursor.range.end
    if start < end < MAX_INT64:
        passed = end - cursor.next_offset if cursor.range.newest_first else cursor.next_offset - start
        on_progress(min(1, passed / (end - start)))


async def record_at(nodes: Nodes, offset: int | None) -> Record | None:
    """Return the record at the offset, or None if the responding node does not have it.

    Used after an IdConflict to compare the stored record with the message being posted.
    """
    if offset is None:
        return None
    principal = await nodes.principal.recent()
    if Role.READER not in principal.roles:  # fail locally, because a node would audit the denied request
        nodes.principal.forget()  # the error may prompt someone to grant the role
        raise Forbidden(f"{principal.name} needs the reader role to compare the message with the stored record")
    one_record = Range(offset, "local", limit=1, min_offset=offset, end=offset + 1)
    with suppress(OffsetExpired):
        async with aclosing(list_or_tail(nodes, one_record)) as batches:
            async for records in batches:
                return records[0]
    return None


async def record_with_id(record_id: str, read_page: ReadPage) -> Record:
    """Return the committed record with this exact ID. Raises NotFound or any error from ``read_page``."""
    match = public.Filter(id=record_id, include_system=True)
    page = public.ListResponse()
    # The node may lag behind the master, so only a linearizable read can confirm that the record does not exist.
    for level in (public.LEVEL_COMMITTED, public.LEVEL_LINEARIZABLE):
        page = await read_page(public.ListRequest(level=level, filter=match, limit=NAMED_IDS + 1))
        if page.has_more and not page.records:  # an oversized record is returned only as the first of a page
            page = await read_page(public.ListRequest(level=level, filter=match, limit=1, from_offset=page.next_offset))
        for record in page.records:
            if record.id == record_id:
                return record_of(record)
    # The gateway stores a log shipper's event under ID~..., which the ID filter also matches. List those IDs in the
    # error, because the user probably meant one of them.
    if page.records:
        text = stored_as_text(record_id, [record.id for record in page.records], has_more=page.has_more)
        raise NotFound(text, variant=ErrorVariant.SOURCE_EVENT_ID)
    kept = f" at or after offset {page.begin} ({await retention_hint(page.begin, read_page)})" if page.begin else ""
    raise NotFound(f"no committed record with this ID{kept}; if the post is still in flight, it may commit later")


def _needs_search(read_range: Range) -> bool:
    """Return whether the read must use a search because a bulk read cannot apply its filter or sort order."""
    match = read_range.filter
    has_conditions = match.query or match.id or match.author or match.headers or match.texts or match.streams.is_limited
    if has_conditions or match.extract or "event" in (match.clock, read_range.order) or read_range.newest_first:
        return True
    # A bulk read can skip ahead by arrival time, but not in a tail. Nor may it skip with ``scan=True``, which requires
    # every record to be examined.
    return match.has_times and (read_range.follow or read_range.scan)


async def _log_size(nodes: Nodes, read_range: Range, *, may_bulk_read: bool) -> int:
    """Return the log size as seen at the requested read level."""
    # Reading past the end returns no records, but the node still waits for min_offset and reports its size.
    beyond_end = Range(MAX_INT64 - 1, read_range.level, min_offset=read_range.min_offset)
    if not may_bulk_read:
        search = Search(replace(beyond_end, filter=read_range.filter))
        async for _ in nodes.read(search):
            pass
        return search.range.end
    cursor = BulkRead(beyond_end)
    if read_range.level != "local" or read_range.min_offset is not None:
        with _handling_new_stream_limit(nodes, cursor):
            async for _ in nodes.read(cursor):
                pass
    if read_range.level == "local":
        status = await nodes.call(rpcs.FULL_STATUS, rpcs.FULL_STATUS_REQUEST)
        return status.size
    return cursor.commit_size
