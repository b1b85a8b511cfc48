"""The List, Tail and Batches RPCs used by replicad's own clients.

List and Tail send records in parts (:mod:`replicad.server.services.reading.parts`) without decoding them. See
:mod:`replicad.server.services.reading.reader` for the read levels.

Each read is charged to ``call.share``, the caller's memory quota, until the response has been sent. A slow client can
hold up a response for a long time, so handlers drop references they no longer need before yielding.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from functools import partial

from replicad.errors import BadRequest
from replicad.log.batch import Batch
from replicad.log.body import decode_body
from replicad.log.limits import MAX_INT64, TAIL_LEVELS
from replicad.log.parsing import parse_request
from replicad.log.record import RESERVED_ID_PREFIX, parse_leaf
from replicad.log.tree import edge_of
from replicad.query.filters import Filter
from replicad.server.services.context import NodeContext
from replicad.server.services.reading.confirmation import ConfirmationService
from replicad.server.services.reading.parts import ALL_TIMES, Part, next_part, part_bytes
from replicad.server.services.reading.reader import TAIL_HEARTBEAT_S, LogReader, bodies_bytes
from replicad.server.services.service import Service
from replicad.server.transport.call import Call, Methods
from replicad.wire import rpcs
from replicad.wire.frames import encode_batch
from replicad.wire.records import encode_list_response
from replicad.wire.v1 import log_pb2 as pb


class ReadingService(Service):
    """Sends records in their stored format. Every node serves reads from its own disk."""

    def __init__(self, node: NodeContext, confirmation: ConfirmationService) -> None:
        self._confirmation = confirmation
        self._runtime = node.runtime
        self._reader = LogReader(node)

    def methods(self) -> Methods:
        return {rpcs.LIST_STORED: self._list, rpcs.TAIL_STORED: self._tail, rpcs.BATCHES: self._batches}

    async def _list(self, call: Call) -> AsyncGenerator[bytes, None]:
        """Handle List: send records up to the current end of the log."""
        request = parse_request(pb.ListRequest, call.request)
        _reject_old_client(request)
        since_ms = min(request.since_ms, MAX_INT64)
        until_ms = min(request.until_ms, MAX_INT64) if request.HasField("until_ms") else MAX_INT64
        call.trace.set_filter(Filter(since_ms=since_ms, until_ms=until_ms))
        min_size = request.min_offset + 1 if request.HasField("min_offset") else 0
        records_left = request.limit or MAX_INT64
        # A time filter skips records. Without one, the exact offsets to send are known in advance.
        has_times = request.HasField("since_ms") or request.HasField("until_ms")
        end = MAX_INT64 if has_times else request.from_offset + records_left
        level = request.level or "confirmed"
        if level == "confirmed":
            commit_size = await self._confirmation.readable_size(min_size=min_size, end=end)
            stop = min(commit_size, end)
        else:
            stop = min(await self._reader.readable_size(level, min_size), end)
            commit_size = await self._runtime.visible_size("committed")
        if has_times:
            call.trace.searches(range(request.from_offset, stop))
        read_from = partial(self._read, call, stop=stop, times=range(since_ms, until_ms))

        offset = request.from_offset
        has_sent = False
        part = await read_from(offset, limit=records_left)
        while part is not None:
            offset = part.end
            records_left -= part.record_count
            reading = asyncio.create_task(read_from(offset, limit=records_left))  # prefetch the next part
            reading.add_done_callback(_retrieve_exception)  # the client may disconnect in the meantime
            held_bytes = part_bytes(part)
            response = self._response(level, commit_size, part)
            call.trace.returned(part.record_count, part.offsets, only_system=part.only_system)
            del part
            yield response
            del response
            has_sent = True
            call.share.release(held_bytes)
            part = await reading
        if not has_times and offset < stop:
            raise await self._reader.missing(call.share, offset)
        if not has_sent:
            yield self._response(level, commit_size)  # an empty response still carries the commit size

    async def _tail(self, call: Call) -> AsyncGenerator[bytes, None]:
        """Handle Tail: send records as they arrive. While the log is idle, send an empty response periodically."""
        runtime = self._runtime
        request = parse_request(pb.TailRequest, call.request)
        _reject_old_client(request)
        level = self._reader.checked_level(request.level, TAIL_LEVELS)
        offset = request.from_offset
        await self._reader.check_kept(offset)
        yield await self._heartbeat(level)  # confirms that the request was accepted
        while True:
            if not await runtime.wait_for_size(level, offset + 1, TAIL_HEARTBEAT_S):
                yield await self._heartbeat(level)
                continue
            stop = await runtime.visible_size(level)
            commit_size = await runtime.visible_size("committed")
            if stop <= offset:  # committed but not yet visible, because a full disk cannot persist the commit size
                await asyncio.sleep(TAIL_HEARTBEAT_S)
                yield self._response(level, commit_size)
            while offset < stop:
                part = await self._read(call, offset, stop=stop)
                if part is None:
                    raise await self._reader.missing(call.share, offset)
                held_bytes = part_bytes(part)
                response = self._response(level, commit_size, part)
                call.trace.returned(part.record_count, part.offsets, only_system=part.only_system)
                offset = part.end
                del part
                yield response
                del response
                call.share.release(held_bytes)

    async def _batches(self, call: Call) -> bytes:
        """Handle Batches: return complete committed batches with their signatures, for the archiver to store."""
        request = parse_request(pb.StoredRequest, call.request)
        size = await self._reader.readable_size("committed", request.from_offset + 1)
        if request.as_blocks:
            return await self._blocks(call, request, range(request.from_offset, size))
        read = partial(self._runtime.store.verified_batches, request.from_offset, until_offset=size)
        batches = await self._reader.read(call.share, request.from_offset, read, bodies_bytes)
        if not batches:
            raise await self._reader.missing(call.share, request.from_offset)
        response = pb.StoredResponse(batches=map(encode_batch, batches))
        if request.with_edge:
            response.edge.extend(await self._edge(call, batches[0].first_offset))
        offsets = range(batches[0].first_offset, batches[-1].end)
        call.trace.returned(len(offsets), [offsets], only_system=_has_only_system_records(batches))
        return response.SerializeToString()

    async def _blocks(self, call: Call, request: pb.StoredRequest, offsets: range) -> bytes:
        """Return the first of these records with their salts, for an auditor who hashes them."""
        part = await self._read(call, offsets.start, stop=offsets.stop)
        if part is None:
            raise await self._reader.missing(call.share, offsets.start)
        response = pb.StoredResponse()
        for block in part.blocks:
            response.blocks.add(
                first_offset=block.first_offset, count=block.count, content=block.content, salts=block.salts
            )
        if request.with_edge:
            response.edge.extend(await self._edge(call, offsets.start))
        call.trace.returned(part.record_count, part.offsets, only_system=part.only_system)
        return response.SerializeToString()

    async def _edge(self, call: Call, size: int) -> Sequence[bytes]:
        """Return the small set of hashes that summarizes all earlier records. It lets the caller verify roots."""
        read = partial(self._runtime.store.with_tree, size, lambda tree: edge_of(tree, size))
        return await self._runtime.read(read, call.principal.name)

    async def _read(
        self, call: Call, offset: int, *, stop: int, times: range = ALL_TIMES, limit: int = MAX_INT64
    ) -> Part | None:
        """Read the records for the next response, between ``offset`` and ``stop``. Return None if there are none."""
        if offset >= stop or limit <= 0:
            return None
        store = self._runtime.store
        read = partial(next_part, store, range(offset, stop), times=times, limit=limit)
        return await self._reader.read(call.share, offset, read, part_bytes)

    async def _heartbeat(self, level: str) -> bytes:
        return self._response(level, await self._runtime.visible_size("committed"))

    def _response(self, level: str, commit_size: int, part: Part | None = None) -> bytes:
        stale = self._reader.is_stale(level)
        if part is None:
            return encode_list_response(commit_size, stale=stale)
        return encode_list_response(commit_size, part.blocks, stale=stale)


def _reject_old_client(request: pb.ListRequest | pb.TailRequest) -> None:
    """Raise BadRequest if the client is too old to decode blocks. Such a client would otherwise see an empty log."""
    if not request.blocks:
        raise BadRequest("the client is too old for this node; upgrade it")


def _has_only_system_records(batches: Sequence[Batch]) -> bool:
    leaves = (leaf for batch in batches for leaf in decode_body(batch).leaves)
    return all(parse_leaf(leaf).id.startswith(RESERVED_ID_PREFIX) for leaf in leaves)


def _retrieve_exception(task: asyncio.Task[Part | None]) -> None:
    """Mark the task's exception as retrieved, so that asyncio does not log it."""
    if not task.cancelled():
        task.exception()
