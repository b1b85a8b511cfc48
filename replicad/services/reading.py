"""List and Tail: stored bodies are sent unchanged; only the first and the last are cut to the range."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing, closing, suppress
from functools import partial

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.core.settings import READ_BYTES
from replicad.core.worker import Worker
from replicad.errors import BadRequest, DamagedError, OffsetExpired, StorageError, Unavailable
from replicad.log.base import check_kept
from replicad.log.batch import Batch
from replicad.log.body import decode_records, encode_records
from replicad.log.limits import LEVELS, MAX_INT64
from replicad.log.parsing import parse_request
from replicad.log.tree import edge_of
from replicad.net.quota import Quota, Share
from replicad.node.runtime import Runtime
from replicad.transport.addresses import redirect
from replicad.transport.gate import Context
from replicad.wire.frames import encode_batch
from replicad.wire.records import encode_list_response
from replicad.wire.v1 import log_pb2 as pb

READ_WAIT_S = 30.0  # for the min_offset of a read, and for the master to be confirmed
POLL_S = 0.1  # between two checks whether a slow or full disk has stored the commit size
PRINCIPAL_BYTES = 64 << 20  # read for one principal and not sent yet, as stored; in memory it is four times as much
TAIL_HEARTBEAT_S = 1.0  # interval of empty responses on an idle tail, so that clients detect a dead node soon


async def confirm_master(runtime: Runtime, config: Config, what: str, wait_s: float) -> None:
    """Return when a majority has confirmed that this node is still the master. Raises NotMaster, Unavailable.

    ``what`` names the request in the error.
    """
    machine = runtime.machine
    if isinstance(machine, Worker):
        raise redirect(machine, config, f"{what}: only the master can answer")
    await runtime.confirm_master(wait_s)


class ReadMethods:
    """Handles List, Tail and Batches."""

    def __init__(self, runtime: Runtime, live: LiveConfig) -> None:
        self._runtime, self._live = runtime, live
        self.quota = Quota(PRINCIPAL_BYTES)

    def list_records(self, request: bytes, context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle List."""
        del context
        return self._shared(self._list, request, author)

    async def _shared(
        self, read: Callable[[bytes, Share], AsyncGenerator[bytes, None]], request: bytes, author: str
    ) -> AsyncGenerator[bytes, None]:
        with closing(self.quota.share(author)) as share:
            async with aclosing(read(request, share)) as responses:
                async for response in responses:
                    yield response
                    del response  # free the memory while the next response is read

    async def _list(self, request: bytes, share: Share) -> AsyncGenerator[bytes, None]:
        query = parse_request(pb.ListRequest, request)
        level = query.level
        stop = await self.readable_size(query.level, query.min_offset + 1 if query.HasField("min_offset") else 0)
        commit_size = await self._runtime.visible_size("committed")
        left = query.limit or MAX_INT64
        if query.HasField("since_ms") or query.HasField("until_ms"):
            since_ms = min(query.since_ms, MAX_INT64)
            until_ms = min(query.until_ms, MAX_INT64) if query.HasField("until_ms") else MAX_INT64
        else:
            since_ms, until_ms = None, None
            stop = min(stop, query.from_offset + left)
        offset, sent = query.from_offset, False
        reading = self.read(share, offset, stop, since_ms, until_ms)
        while batches := await reading:
            offset, sent = batches[-1].end, True
            reading = self.read(share, offset, stop, since_ms, until_ms)  # read ahead while this part is sent
            held_bytes = _size_bytes(batches)
            bodies, left = cut_bodies(batches, query.from_offset, stop, left)
            response = self._response(level, commit_size, bodies)
            del batches, bodies  # free the memory before the response is sent
            yield response
            del response
            share.give(held_bytes)
            if left <= 0:
                return  # do not wait for the part that was read ahead
        if since_ms is None and offset < stop and left > 0:
            raise await self.missing(share, offset)
        if not sent:
            yield self._response(level, commit_size, [])  # an empty response still carries the commit size

    def tail(self, request: bytes, context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle Tail. The first response is empty and tells the client that it was accepted."""
        del context
        return self._shared(self._tail, request, author)

    async def _tail(self, request: bytes, share: Share) -> AsyncGenerator[bytes, None]:
        query = parse_request(pb.TailRequest, request)
        level = await self._level(query.level, LEVELS[:2])
        self.check_kept(offset := query.from_offset)
        yield self._response(level, await self._runtime.visible_size("committed"), [])
        while True:
            if not await self._runtime.wait_for_size(level, offset + 1, TAIL_HEARTBEAT_S):
                yield self._response(level, await self._runtime.visible_size("committed"), [])
                continue
            stop = await self._runtime.visible_size(level)
            commit_size = await self._runtime.visible_size("committed")
            if stop <= offset:  # committed, but the full disk cannot record that, so it is not visible yet
                await asyncio.sleep(TAIL_HEARTBEAT_S)
                yield self._response(level, commit_size, [])
            while offset < stop:
                batches = await self.read(share, offset, stop, None, None)
                if not batches:
                    raise await self.missing(share, offset)
                held_bytes = _size_bytes(batches)
                bodies, _ = cut_bodies(batches, offset, stop, MAX_INT64)
                offset = min(stop, batches[-1].end)
                response = self._response(level, commit_size, bodies)
                del batches, bodies
                yield response
                del response
                share.give(held_bytes)

    async def batches(self, request: bytes, context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle Batches as a stream of one response, which counts for the caller's quota until it is sent."""
        del context
        query, store = parse_request(pb.StoredRequest, request), self._runtime.store
        offset = query.from_offset
        size = await self.readable_size("committed", offset + 1)
        with closing(self.quota.share(author)) as share:
            if not (batches := await self.read(share, offset, size, None, None)):
                raise await self.missing(share, offset)
            first = batches[0].first_offset
            read_edge = partial(store.with_tree, first, lambda tree: edge_of(tree, first))
            edge = await self._runtime.read(read_edge, author) if query.with_edge else []
            response = pb.StoredResponse(batches=map(encode_batch, batches), edge=edge).SerializeToString()
            del batches
            yield response

    def _response(self, level: str, commit_size: int, bodies: list[bytes]) -> bytes:
        return encode_list_response(commit_size, bodies, stale=self.is_stale(level))

    def check_kept(self, offset: int) -> None:
        """Raise OffsetExpired if this node has dropped the record."""
        try:
            check_kept(offset, self._runtime.store.begin)
        except OffsetExpired as exc:
            raise self._expired(exc) from None

    def _expired(self, error: OffsetExpired) -> OffsetExpired:
        """Return the error with the consumers that have the dropped records, such as the archive."""
        names = self._live.config.retention.consumers if self._live.config.retention else ()
        where = (
            f"; older records may have gone to the consumer{'s' * (len(names) > 1)} {', '.join(names)}" if names else ""
        )
        return OffsetExpired(error.message + where, offset=error.offset)

    def is_stale(self, level: str) -> bool:
        """Return whether other nodes may have more records. Raises Unavailable if they have another history."""
        self._runtime.check_readable(level)
        return not self._runtime.is_in_sync

    async def readable_size(self, level: str, least: int) -> int:
        """Return where a List at this level ends, once that is at least ``least``. Raises ServiceError."""
        # Every acknowledged record, at any write concern, is below this.
        answered = self._runtime.machine.log.stored_size
        level = await self._level(level, LEVELS)
        return await self._end_of(level, max(least, answered) if level == "linearizable" else least)

    async def _level(self, level: str, allowed: tuple[str, ...]) -> str:
        level = level or "committed"
        if level not in allowed:
            raise BadRequest(f"level {level[:32]!r} is not one of {', '.join(allowed)}")
        self._runtime.check_readable(level)
        if level == "linearizable":
            await confirm_master(self._runtime, self._live.config, "a linearizable read", READ_WAIT_S)
        return level

    async def _end_of(self, level: str, least: int) -> int:
        """Return the end of a read at this level, once it is at least ``least``. Raises Unavailable if that takes too
        long.

        It may depend on the master, or on this node's disk, which may be slow or full.
        """
        runtime, wait_s = self._runtime, READ_WAIT_S
        deadline = asyncio.get_running_loop().time() + wait_s
        reached = not least or await runtime.wait_for_size(level, least, wait_s)
        while (size := await runtime.visible_size(level)) < least:
            if not reached or asyncio.get_running_loop().time() >= deadline:
                log = runtime.machine.log
                raise Unavailable(
                    f"offset {least - 1} cannot be read on {self._live.config.node} after {wait_s:g} s: it has "
                    f"{log.stored_size} records, {log.commit_size} of them committed and {size} readable"
                )
            await asyncio.sleep(POLL_S)
        return size

    def read(
        self, share: Share, offset: int, stop: int, since_ms: int | None, until_ms: int | None
    ) -> asyncio.Task[list[Batch]]:
        """Start to read about READ_BYTES of batches in these ranges. They count for ``share``."""
        store, max_bytes = self._runtime.store, READ_BYTES
        offset = min(offset, MAX_INT64)

        def read_store() -> list[Batch]:
            since, until = since_ms or 0, MAX_INT64 if until_ms is None else until_ms
            return store.read(offset, max_bytes=max_bytes, until_offset=stop, since_ms=since, until_ms=until)

        async def read() -> list[Batch]:
            if offset >= stop:
                return []
            await share.take(max_bytes)
            try:
                batches = await self._runtime.disk.read(read_store, share.principal)
            except DamagedError as exc:
                raise await self._damaged(offset, exc) from exc
            except OffsetExpired as exc:
                raise self._expired(exc) from None
            share.give(max_bytes - _size_bytes(batches))
            return batches

        task = asyncio.create_task(read())
        task.add_done_callback(_retrieve_exception)  # a reader may leave while the next part is on its way
        return task

    async def missing(self, share: Share, offset: int) -> Unavailable:
        """Return the error for an offset below the end of the log at which nothing was found.

        Either the disk is damaged, or this node has truncated records for a new master, and perhaps taken others. A
        client must never believe that the log ends there.
        """
        dropped = offset >= self._runtime.machine.log.stored_size
        if dropped or await self.read(share, offset, offset + 1, None, None):
            return Unavailable(
                f"{self._live.config.node} has truncated uncommitted records during the read; read again"
            )
        return await self._damaged(offset, DamagedError(f"no batch holds offset {offset}", offset=offset))

    async def _damaged(self, offset: int, fault: DamagedError) -> Unavailable:
        """Return the error of a read that cannot continue at ``offset``, with the offset of the next intact record."""
        error, store = self._runtime.damaged(fault), self._runtime.store
        with suppress(StorageError):
            end = await self._runtime.disk.read(lambda: store.next_intact(offset))
            others = "other nodes may have them" if len(self._live.config.nodes) > 1 else "there is no other node"
            error = Unavailable(
                f"offsets {offset} to {end - 1} cannot be read here; {others}: {error.message}", offset=end
            )
        return error


def _retrieve_exception(task: asyncio.Task[list[Batch]]) -> None:
    """Mark the task's exception as retrieved, so that asyncio does not log it."""
    if not task.cancelled():
        task.exception()


def _size_bytes(batches: Iterable[Batch]) -> int:
    return sum(len(batch.body) for batch in batches)


def cut_bodies(batches: Iterable[Batch], start: int, stop: int, left: int) -> tuple[list[bytes], int]:
    """Return the bodies with at most ``left`` records from ``start`` up to ``stop``, and the rest of ``left``."""
    bodies = []
    for batch in batches:
        first, end = max(start, batch.first_offset), min(stop, batch.end)
        end = min(end, first + left)
        left -= max(0, end - first)
        bodies.append(_cut(batch, first, end))
    return [body for body in bodies if body], left


def _cut(batch: Batch, start: int, end: int) -> bytes:
    """Return the body with the records from ``start`` up to ``end``: the stored one if that is all of it."""
    if start == batch.first_offset and end == batch.end:
        return batch.body
    if start >= end:
        return b""
    return encode_records(decode_records(batch.body).cut(start - batch.first_offset, end - batch.first_offset))
