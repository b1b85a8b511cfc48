"""List, Tail, Count and Fields of the public API, and the task that keeps their index up to date.

The *begin* is the oldest offset that a node keeps. A read's *level* says which records it may see: all on this disk,
the committed ones, or (*linearizable*) all that were committed before the call. A page is *stale* if this node may lack
newer records. A call's *share* is its part of the memory quota.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterator
from pathlib import Path

from replicad.core.health import Problem
from replicad.errors import NotMaster
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.process.metric import Metric, Values
from replicad.query.words import check_texts
from replicad.services.context import NodeContext
from replicad.services.reading.reader import TAIL_HEARTBEAT_S, LogReader
from replicad.services.search.answers import Answers
from replicad.services.search.blocks import IndexLimits
from replicad.services.search.index import SearchIndex
from replicad.services.search.indexer import Indexer
from replicad.services.search.searching import SearchLimits
from replicad.services.service import Service
from replicad.transport.call import Call, Methods
from replicad.v1 import log_pb2 as pb
from replicad.wire import public, rpcs
from replicad.wire.v1.log_pb2 import StatusResponse


class SearchService(Service):
    """Every node searches its own disk. Only a linearizable read needs the master."""

    METRICS = (
        Metric("indexed_records", "Records in this node's search index. Searches scan any other committed records."),
    )

    def __init__(self, node: NodeContext) -> None:
        self._runtime = node.runtime
        self._reader = LogReader(node)
        limits = IndexLimits(file_records=node.tuning.index_file_records)
        self._index = SearchIndex(Path(node.config.data_dir), node.runtime.store, limits, node.config.search)
        self._indexer = Indexer(node.live, node.runtime, self._index, log=node.logger)
        self._answers = Answers(node.runtime, self._reader, self._index, SearchLimits())

    def methods(self) -> Methods:
        return {rpcs.LIST: self._list, rpcs.TAIL: self._tail, rpcs.COUNT: self._count, rpcs.FIELDS: self._fields}

    async def run(self) -> None:
        await self._indexer.run()

    def problems(self) -> Iterator[Problem]:
        if problem := self._indexer.problem():
            yield problem

    def metrics(self) -> Values:
        return {"indexed_records": self._index.records}

    def add_status(self, status: StatusResponse) -> None:
        status.indexed = self._index.records

    async def _list(self, call: Call) -> bytes:
        return await self._answer(call, public.decode_list(call.request), pb.ListResponse())

    async def _count(self, call: Call) -> bytes:
        return await self._answer(call, public.decode_count(call.request), pb.CountResponse())

    async def _fields(self, call: Call) -> bytes:
        return await self._answer(call, public.decode_fields(call.request), pb.FieldsResponse())

    async def _answer(
        self, call: Call, request: public.ReadRequest, response: pb.ListResponse | pb.CountResponse | pb.FieldsResponse
    ) -> bytes:
        """Answer for the first offsets of the request, and say where the next call must continue."""
        check_texts(request.filter.texts)
        call.trace.set_filter(request.filter, count_by=request.by)
        question = await self._answers.question(request, call.principal, call.share)
        try:
            response.size = await self._reader.readable_size(request.level, request.min_size)
        except NotMaster:
            # This error makes the server forward the call to the master, and the call holds a part of the caller's
            # memory until the answer. So first wait here, without that memory, until ``min_size`` records exist.
            await self._reader.readable_size("committed", request.min_size)
            raise
        response.begin = self._runtime.store.begin
        start = response.begin if request.from_offset is None else request.from_offset
        await self._reader.check_kept(start)
        stop = max(start, min(response.size, request.before_offset))
        offsets = range(start, stop)
        call.trace.searches(offsets)
        if question.inspects_log:
            call.trace.inspects(range(response.begin, response.size))

        if request.newest_first:
            unsearched = await self._answers.fill(response, question, offsets[::-1], call.share)
            response.next_offset = unsearched.start + 1  # the next call passes it as before_offset, which is exclusive
            searched = range(response.next_offset, stop)
        else:
            unsearched = await self._answers.fill(response, question, offsets, call.share)
            response.next_offset = unsearched.start
            searched = range(start, response.next_offset)
        response.has_more = bool(unsearched)
        response.stale = self._reader.is_stale(request.level)
        if isinstance(response, pb.ListResponse):
            _trace_page(call, response)
        else:  # the index counts records without telling their offsets
            call.trace.returned(response.total, [searched], only_system=False)
        return response.SerializeToString()

    async def _tail(self, call: Call) -> AsyncGenerator[bytes, None]:
        """Handle Tail: send pages of matches as the log grows, and empty pages while it does not."""
        runtime = self._runtime
        request = public.decode_tail(call.request)
        check_texts(request.filter.texts)
        call.trace.set_filter(request.filter)
        question = await self._answers.question(request, call.principal, call.share)
        offset = runtime.store.begin if request.from_offset is None else request.from_offset
        inspected_to = runtime.store.begin
        while True:
            page = pb.TailResponse(begin=runtime.store.begin)
            size = await runtime.visible_size(request.level)
            if question.inspects_log:
                call.trace.inspects(range(inspected_to, size))
                inspected_to = size
            stop = max(offset, size)
            call.trace.searches(range(offset, stop))
            unsearched = await self._answers.fill(page, question, range(offset, stop), call.share)
            offset = unsearched.start
            page.next_offset = offset
            page.stale = self._reader.is_stale(request.level)
            _trace_page(call, page)
            yield page.SerializeToString()
            del page  # free the memory during the wait
            call.share.give(call.share.held_bytes)

            has_more = await runtime.wait_for_size(request.level, offset + 1, TAIL_HEARTBEAT_S)
            # Readers see a commit only when it is on disk. With a full disk, the wait above returns at once although
            # nothing new is readable, and this loop would spin.
            if has_more and await runtime.visible_size(request.level) <= offset:
                await asyncio.sleep(TAIL_HEARTBEAT_S)


def _trace_page(call: Call, page: public.Page) -> None:
    """Tell the audit which records the page has."""
    only_system = all(record.id.startswith(RESERVED_ID_PREFIX) for record in page.records)
    call.trace.returned(len(page.records), _ranges_of(page), only_system=only_system)


def _ranges_of(page: public.Page) -> Iterator[range]:
    """Yield the offsets of a page that is not empty."""
    records = page.records
    lowest, highest = sorted((records[0].offset, records[-1].offset))
    if highest - lowest + 1 == len(records):  # without a gap, as in an export
        yield range(lowest, highest + 1)
        return
    for record in records:
        offset = record.offset
        yield range(offset, offset + 1)
