"""Repair over the network: Batches and Base return the log to a node that lost it, and End returns its size.

The node that asks verifies each batch.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager

from grpc import aio

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.core.messages import InstallBase, Supply
from replicad.core.settings import READ_BYTES
from replicad.errors import BadRequest, PeerError, ReplicadError, Unavailable
from replicad.log.batch import Batch
from replicad.log.checkpoint import Checkpoint, parse_checkpoint
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import parse_peer, parse_request
from replicad.net.calls import next_message
from replicad.node.reads import read_base
from replicad.node.runtime import Runtime
from replicad.services.reading import confirm_master
from replicad.transport.gate import Context
from replicad.transport.peers import connected, token_metadata
from replicad.transport.tls import NodeTls
from replicad.wire.errors import error_of_call
from replicad.wire.frames import decode_master_frame, decode_worker_frame, encode_master_frame, encode_worker_frame
from replicad.wire.v1 import log_pb2
from replicad.wire.v1 import replication_pb2 as pb

BATCHES = "/replicad.wire.v1.Replication/Batches"
BASE = "/replicad.wire.v1.Replication/Base"
STATUS = "/replicad.wire.v1.Replication/Status"
END = "/replicad.wire.v1.Replication/End"
CHECKPOINT = "/replicad.wire.v1.Replication/Checkpoint"
MAX_FETCH_BYTES = 256 << 20  # held in memory until it is verified
PEER_TIMEOUT_S = 10.0  # longest wait for the other node
END_WAIT_S = 4.0  # for each of the two waits of End; together less than PEER_TIMEOUT_S


class RepairMethods:
    """Handles Batches, Base and End."""

    def __init__(self, runtime: Runtime, live: LiveConfig) -> None:
        self._runtime, self._live = runtime, live

    async def batches(self, request: bytes, context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle Batches."""
        del context, author
        query, runtime = parse_request(pb.BatchesRequest, request), self._runtime
        self._check_log(query)
        end = min(query.until_offset, await runtime.visible_size("committed"))
        offset = min(query.from_offset, MAX_INT64)
        while offset < end and (batches := await self._read(offset, end)):
            yield encode_worker_frame(Supply(batches, end))
            offset = batches[-1].end

    async def base(self, request: bytes, author: str) -> bytes:
        """Handle Base."""
        del author
        self._check_log(parse_request(pb.EndRequest, request))
        if not (store := self._runtime.store).begin:
            raise BadRequest("the log of this node begins at offset 0")
        return encode_master_frame(await self._runtime.read(lambda: read_base(store)))

    async def end(self, request: bytes, author: str) -> bytes:
        """Handle End."""
        del author
        self._check_log(parse_request(pb.EndRequest, request))
        runtime, wait_s = self._runtime, END_WAIT_S
        size = runtime.machine.log.tip  # the node that asks may have been the only one with the newest records on disk
        await confirm_master(runtime, self._live.config, "the end of the log", wait_s)
        if not await runtime.wait_for_size("committed", size, wait_s):
            committed = runtime.machine.log.commit_size
            raise Unavailable(f"only {committed} of {size} records are committed after {wait_s:g} s; try again")
        return pb.EndResponse(size=size).SerializeToString()

    def _check_log(self, query: pb.BatchesRequest | pb.EndRequest) -> None:
        cluster, log_id = query.cluster, self._runtime.machine.log.membership.log_id
        if cluster != self._live.config.cluster:
            raise BadRequest(f"this node belongs to cluster {self._live.config.cluster!r}, not to {cluster[:64]!r}")
        if query.HasField("log_id") and query.log_id != log_id:
            raise BadRequest(f"this node has log {log_id:016x}, not {query.log_id:016x}")

    async def _read(self, offset: int, end: int) -> tuple[Batch, ...]:
        store, max_bytes = self._runtime.store, READ_BYTES
        found = await self._runtime.read(lambda: store.read(offset, max_bytes=max_bytes, until_offset=end))
        return tuple(batch for batch in found if batch.end <= end)


class RepairClient:
    """Calls other nodes with a node's credentials, over a new connection for each call.

    With ``log_id``, a node with another log refuses the call.
    """

    def __init__(self, config: Config, *, tls: NodeTls | None) -> None:
        self._config, self._tls = config, tls

    async def batches(self, name: str, start: int, end: int, log_id: int | None = None) -> Sequence[Batch]:
        """Return the committed batches of node ``name`` with offsets ``start`` to ``end - 1``, as many as it has.

        Beyond MAX_FETCH_BYTES the rest is left out. Raises ServiceError if the node is unreachable or refuses,
        PeerError if its response is invalid.
        """
        request = pb.BatchesRequest(cluster=self._config.cluster, from_offset=start, until_offset=end, log_id=log_id)
        batches, size = list[Batch](), 0
        async with calling(self._config, name, self._tls) as channel:
            ask: aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(BATCHES)
            call = ask(request.SerializeToString(), metadata=token_metadata(self._config))
            while size <= MAX_FETCH_BYTES:
                async with asyncio.timeout(PEER_TIMEOUT_S):
                    data = await next_message(call)
                if data is aio.EOF:
                    break
                received = _batches_of(data)
                batches += received
                size += sum(len(batch.body) for batch in received)
        return batches

    async def end(self, name: str, log_id: int) -> int:
        """Return the log's size according to the master ``name``: no node has acknowledged a record beyond it.

        Raises ServiceError if the node is unreachable, is not the master or has no majority, PeerError if its response
        is invalid.
        """
        request = pb.EndRequest(cluster=self._config.cluster, log_id=log_id).SerializeToString()
        return parse_peer(pb.EndResponse, await self._ask(name, END, request)).size

    async def base(self, name: str, log_id: int) -> InstallBase:
        """Return the base of node ``name`` with its first batch, without verifying them. Raises as :meth:`end` does."""
        request = pb.EndRequest(cluster=self._config.cluster, log_id=log_id).SerializeToString()
        if not isinstance(frame := decode_master_frame(await self._ask(name, BASE, request)), InstallBase):
            raise PeerError("malformed", "its response has no base")
        return frame

    async def expired_size(self, name: str, log_id: int) -> int:
        """Return the size below which node ``name`` allows to drop records. Raises as :meth:`end` does."""
        status = parse_peer(log_pb2.StatusResponse, await self._ask(name, STATUS, b""))
        return status.expired_size if (status.node, status.log_id) == (name, f"{log_id:016x}") else 0

    async def _ask(self, name: str, method: str, request: bytes) -> bytes:
        async with calling(self._config, name, self._tls) as channel, asyncio.timeout(PEER_TIMEOUT_S):
            call: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(method)
            return await call(request, metadata=token_metadata(self._config))

    async def checkpoint(self) -> Checkpoint:
        """Return the newest checkpoint, without verifying it. Asks all voters, of which the master answers.

        Raises Unavailable with the reasons.
        """

        async def ask(name: str) -> Checkpoint:
            data = await self._ask(name, CHECKPOINT, pb.CheckpointRequest(all_voters=True).SerializeToString())
            return parse_checkpoint(parse_peer(pb.CheckpointResponse, data).checkpoint)

        calls, faults = [asyncio.create_task(ask(node.name)) for node in self._config.nodes if node.voter], list[str]()
        try:
            for each in asyncio.as_completed(calls):
                try:
                    return await each
                except ReplicadError as error:
                    faults.append(str(error))
        finally:
            for call in calls:
                call.cancel()
            await asyncio.gather(*calls, return_exceptions=True)
        raise Unavailable("; ".join(dict.fromkeys(faults)))


@asynccontextmanager
async def calling(config: Config, name: str, tls: NodeTls | None) -> AsyncIterator[aio.Channel]:
    """Connect to the node ``name``. Errors within the block are raised as ServiceError."""
    node = next(node for node in config.nodes if node.name == name)
    try:
        async with connected(node, tls, timeout_s=PEER_TIMEOUT_S) as channel:
            yield channel
    except aio.AioRpcError as exc:
        raise error_of_call(exc) or Unavailable(f"{exc.code().name}: {exc.details()}") from exc
    except ConnectionError as exc:
        raise Unavailable(str(exc)) from exc
    except TimeoutError as exc:
        raise Unavailable(f"no answer from {name} within {PEER_TIMEOUT_S:g} s") from exc


def _batches_of(data: object) -> Sequence[Batch]:
    frame = decode_worker_frame(data) if isinstance(data, bytes) else None
    if not isinstance(frame, Supply):
        raise PeerError("malformed", "its response has no batches")
    return frame.batches
