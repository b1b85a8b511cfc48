"""The List, Tail, Count and Fields RPCs, and the background tasks that support them."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncGenerator, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from replicad.config.digests import QUERY_VERSION_GROUP
from replicad.core.health import Problem, Reason
from replicad.errors import ErrorVariant, NotMaster, Unavailable
from replicad.log.erasure import Orders
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.process.metric import Metric, Values
from replicad.progress import Progress
from replicad.query.words import check_texts
from replicad.search.engine.execution import SearchLimits
from replicad.search.index.catalog import SearchIndex
from replicad.search.index.splits import IndexLimits
from replicad.search.process.pool import ProcessFailed, ProcessPool
from replicad.search.request import ParsedRequest
from replicad.server.services.context import NodeContext
from replicad.server.services.reading.confirmation import ConfirmationService
from replicad.server.services.reading.reader import TAIL_HEARTBEAT_S, LogReader
from replicad.server.services.search.indexer import Indexer
from replicad.server.services.search.responder import SearchResponder
from replicad.server.services.service import Service, run_together
from replicad.server.transport.call import Call, Methods
from replicad.v1 import log_pb2 as pb
from replicad.wire import public, rpcs
from replicad.wire.pages import Page
from replicad.wire.v1.log_pb2 import StatusResponse

IDLE_PROCESS_S = 600.0  # an idle query process exits after this time
INDEXING_PATIENCE = 20  # multiplies the hang timeout, because tantivy sends no heartbeats while it merges and syncs

_Response = pb.ListResponse | pb.CountResponse | pb.FieldsResponse


class SearchService(Service):
    """Serves searches from this node's copy of the log."""

    METRICS = (
        Metric("indexed_records", "Records in this node's search index. Searches scan any other committed records."),
        Metric(
            "search_process_failures_total",
            "Search processes that crashed, hung or could not be started.",
            kind="counter",
        ),
    )

    def __init__(self, node: NodeContext, confirmation: ConfirmationService) -> None:
        self._confirmation = confirmation
        self._runtime = node.runtime
        self._reader = LogReader(node)
        self._node = node
        self._failures = 0
        self._last_failure = ""
        self._failed_at = -math.inf  # monotonic time
        limits = IndexLimits(
            split_records=node.tuning.index_split_records, parallel_steps=node.tuning.index_parallel_steps
        )
        self._index = SearchIndex(Path(node.config.data_dir), node.runtime.store, limits, node.config.search)
        hang_s = node.tuning.search_hang_s
        self._query_pool = ProcessPool(hang_s=hang_s, on_failure=self._record_failure)
        new_pool = partial(ProcessPool, hang_s=INDEXING_PATIENCE * hang_s, on_failure=self._record_failure)
        self._indexer = Indexer(node.live, node.runtime, self._index, new_pool, log=node.logger)
        self._responder = SearchResponder(
            node.runtime,
            self._reader,
            self._index,
            self._query_pool,
            SearchLimits(),
            spare_cpus=self._indexer.spare_cpus,
        )
        self._knows_orders = asyncio.Event()

    def methods(self) -> Methods:
        return {rpcs.LIST: self._list, rpcs.TAIL: self._tail, rpcs.COUNT: self._count, rpcs.FIELDS: self._fields}

    async def run(self) -> None:
        await run_together(self._maintain_index(), self._release_resources())

    async def _maintain_index(self) -> None:
        await self._knows_orders.wait()  # otherwise the splits that were rebuilt after an erasure would look outdated
        await self._indexer.run()

    def forget(self, orders: Orders) -> None:
        """Stop using splits and cached hints that may reveal what these orders have erased."""
        if orders != self._index.orders:
            self._index.set_orders(orders)
            self._responder.clear_caches()
        self._knows_orders.set()

    def has_deleted(self, orders: Orders) -> bool:
        """Return whether the splits affected by :meth:`forget` are gone from the disk."""
        return self._indexer.purged_orders == orders

    async def close(self) -> None:
        self._query_pool.close()

    async def _release_resources(self) -> None:
        """Free disk space when the log needs it, and the memory of idle query processes."""
        while True:
            with suppress(RuntimeError):  # the system's thread limit was reached
                freed_bytes = await asyncio.to_thread(self._indexer.evict)
                # A deleted split occupies disk space for as long as a process has it mapped.
                await asyncio.to_thread(self._query_pool.stop_idle, idle_s=0 if freed_bytes else IDLE_PROCESS_S)
                if freed_bytes:
                    text = (
                        "the disk is nearly full, so part of the search index was deleted to make room for the log;"
                        " searches will be slower until you free space"
                    )
                    self._node.logger.warning("index_failed", text)
            await asyncio.sleep(self._node.tuning.index_idle_s)

    def _record_failure(self, failure: ProcessFailed) -> None:
        """Called from any thread."""
        self._failures += 1
        self._last_failure = str(failure)
        self._failed_at = time.monotonic()

    def problems(self) -> Iterator[Problem]:
        if problem := self._indexer.problem():
            yield problem
        if time.monotonic() < self._failed_at + self._node.tuning.search_failed_s:
            remedy = f"it is replaced automatically; if this recurs, check the free memory on {self._node.config.node}"
            yield Problem(Reason.SEARCH_FAILED.value, self._last_failure, remedy)

    def metrics(self) -> Values:
        return {"indexed_records": self._index.records, "search_process_failures_total": self._failures}

    def progress(self) -> Iterator[Progress]:
        begin = self._runtime.store.begin
        indexed = self._index.records
        committed = self._runtime.commit_on_disk
        # Under sustained load, the lag fluctuates around its target.
        if committed - indexed > 2 * self._node.live.tuning.index_lag_records:
            yield Progress("search_index", indexed - begin, committed - begin)

    def add_status(self, status: StatusResponse) -> None:
        status.indexed = self._index.records

    async def _list(self, call: Call) -> bytes:
        return await self._respond(call, public.decode_list(call.request), pb.ListResponse())

    async def _count(self, call: Call) -> bytes:
        return await self._respond(call, public.decode_count(call.request), pb.CountResponse())

    async def _fields(self, call: Call) -> bytes:
        return await self._respond(call, public.decode_fields(call.request), pb.FieldsResponse())

    async def _respond(self, call: Call, request: public.ReadRequest, response: _Response) -> bytes:
        """Search a prefix of the requested range, and return a response with the offset at which to continue."""
        check_texts(request.filter.texts)
        call.trace.set_filter(request.filter, count_by=[*request.by, *filter(None, [request.distinct, request.sum])])
        parsed, response.size = await self._parse_with_size(call, request)
        response.begin = self._runtime.store.begin
        start = response.begin if request.from_offset is None else request.from_offset
        await self._reader.check_kept(start)
        stop = max(start, min(response.size, request.before_offset))
        offsets = range(start, stop)
        call.trace.searches(offsets)
        if parsed.inspects_log:
            call.trace.inspects(range(response.begin, response.size))

        if request.newest_first:
            unsearched = await self._responder.fill(response, parsed, offsets[::-1], call.share)
            response.next_offset = unsearched.start + 1  # the next request's before_offset, which is exclusive
            searched = range(response.next_offset, stop)
        else:
            unsearched = await self._responder.fill(response, parsed, offsets, call.share)
            response.next_offset = unsearched.start
            searched = range(start, response.next_offset)
        if isinstance(response, pb.ListResponse) and response.begin and request.before_offset == 0:
            response.retention = await self._reader.retention_hint(response.begin)
        if (
            isinstance(response, pb.ListResponse)
            and self._runtime.commit_on_disk < stop
            and request.level == "confirmed"
        ):
            for record in response.records:  # the search knows only the commit size on disk, and the disk is full
                record.committed = True
        response.has_more = bool(unsearched)
        if not request.filter.checks_query_version and _is_part_of_result(request, response):
            self._check_same_query_version()
        response.stale = self._reader.is_stale(request.level)
        if isinstance(response, pb.ListResponse) and request.event_order:
            offsets_of_keys = (range(offset, offset + 1) for offset in sorted(response.key_offsets))
            call.trace.returned(len(response.key_offsets), offsets_of_keys, only_system=False)
        elif isinstance(response, pb.ListResponse):
            _trace_page(call, response)
        else:  # the index counts records without reporting their offsets
            call.trace.returned(response.total, [searched], only_system=False)
        return response.SerializeToString()

    async def _parse_with_size(self, call: Call, request: public.ReadRequest) -> tuple[ParsedRequest, int]:
        """Parse the request while the master confirms the log size. An invalid request's error takes precedence."""
        sizing = asyncio.create_task(self._readable_size(request))
        try:
            return await self._responder.parse(request, call.principal, call.share), await sizing
        finally:
            if not sizing.cancel() and not sizing.cancelled():
                sizing.exception()  # or asyncio would log it

    async def _readable_size(self, request: public.ReadRequest) -> int:
        try:
            if request.level == "confirmed":
                return await self._confirmation.readable_size(min_size=request.min_size, end=request.before_offset)
            return await self._reader.readable_size(request.level, request.min_size)
        except NotMaster:
            # This error forwards the request to the master, which ties up part of the caller's memory quota until the
            # response arrives. Wait for ``min_size`` records here first, where waiting reserves no memory.
            await self._reader.readable_size("committed", request.min_size)
            raise

    def _check_same_query_version(self) -> None:
        """Raise Unavailable if the client could combine this response with one that follows other matching rules."""
        if others := self._runtime.monitor.nodes_that_differ(QUERY_VERSION_GROUP):
            raise Unavailable(
                f"the release on {', '.join(others)} matches fields differently, and this client could mix the"
                " results; retry once all nodes are upgraded",
                variant=ErrorVariant.OLD_RELEASE,
            )

    async def _tail(self, call: Call) -> AsyncGenerator[bytes, None]:
        """Handle Tail: send pages of matches as the log grows, and empty pages while it does not."""
        runtime = self._runtime
        request = public.decode_tail(call.request)
        check_texts(request.filter.texts)
        call.trace.set_filter(request.filter)
        parsed = await self._responder.parse(request, call.principal, call.share)
        offset = runtime.store.begin if request.from_offset is None else request.from_offset
        inspected_to = runtime.store.begin
        while True:
            page = pb.TailResponse(begin=runtime.store.begin)
            size = await runtime.visible_size(request.level)
            if parsed.inspects_log:
                call.trace.inspects(range(inspected_to, size))
                inspected_to = size
            stop = max(offset, size)
            call.trace.searches(range(offset, stop))
            unsearched = await self._responder.fill(page, parsed, range(offset, stop), call.share)
            offset = unsearched.start
            page.next_offset = offset
            page.stale = self._reader.is_stale(request.level)
            if not request.filter.inspects_payloads:
                # A gRPC client may stop following if the version changes, and the rules for this filter have not.
                page.explanation.query_version = 2
            _trace_page(call, page)
            yield page.SerializeToString()
            del page  # free the memory during the wait
            call.share.release_all()

            has_more = await runtime.wait_for_size(request.level, offset + 1, TAIL_HEARTBEAT_S)
            # A commit becomes visible only once it is on disk. If the disk is full, the wait above returns immediately
            # even though nothing new is readable, so sleep to avoid a busy loop.
            if has_more and await runtime.visible_size(request.level) <= offset:
                await asyncio.sleep(TAIL_HEARTBEAT_S)


def _is_part_of_result(request: public.ReadRequest, response: _Response) -> bool:
    """Return whether the response is one of several. Clients pin the log size in all requests but the first."""
    return response.has_more or request.before_offset <= request.min_size


def _trace_page(call: Call, page: Page) -> None:
    """Report the page's records for read auditing."""
    only_system = all(record.id.startswith(RESERVED_ID_PREFIX) for record in page.records)
    call.trace.returned(len(page.records), _ranges_of(page), only_system=only_system)


def _ranges_of(page: Page) -> Iterator[range]:
    """Yield the offset ranges of a non-empty page."""
    records = page.records
    lowest, highest = sorted((records[0].offset, records[-1].offset))
    if highest - lowest + 1 == len(records):  # contiguous, as in an export
        yield range(lowest, highest + 1)
        return
    for record in records:
        offset = record.offset
        yield range(offset, offset + 1)
