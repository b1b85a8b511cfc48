"""Find damaged records on this node's disk, and get good copies from other nodes; and give such copies to them.

:class:`RepairService` answers, and :class:`RepairClient` asks. The node that asks verifies each batch, so it need not
trust the other one. :mod:`replicad.node.scrub` and :mod:`replicad.node.repair` decide what is fetched.

The *scrub* is the regular check of all stored records. The *log id* is random for each new or restored log. A *base*
stands for the records that retention has dropped. A *checkpoint* is the log's size and hash, signed by the voters.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterator, Sequence
from functools import partial

from grpc import aio

from replicad.config.model import Config
from replicad.core.health import Problem
from replicad.core.messages import InstallBase, Supply
from replicad.core.settings import READ_BYTES
from replicad.errors import (
    BadRequest,
    PeerError,
    ReplicadError,
    Unavailable,
)
from replicad.log.batch import Batch
from replicad.log.checkpoint import Checkpoint, parse_checkpoint
from replicad.log.parsing import parse_peer, parse_request
from replicad.net.calls import next_message
from replicad.node.corruption import KnownCorruption
from replicad.node.reads import read_base
from replicad.node.repair import Fetch
from replicad.node.scrub import Scrubber
from replicad.process.metric import Metric, Values
from replicad.services.context import NodeContext
from replicad.services.reading.reader import bodies_bytes
from replicad.services.service import Service
from replicad.storage.store import RepairableStore
from replicad.transport.call import Call, Methods
from replicad.transport.peers.calls import PEER_TIMEOUT_S, call_node, calling, token_metadata
from replicad.transport.tls import NodeTls
from replicad.wire import problems, rpcs
from replicad.wire.frames import decode_master_frame, decode_worker_frame, encode_master_frame, encode_worker_frame
from replicad.wire.v1 import replication_pb2 as pb
from replicad.wire.v1.log_pb2 import StatusResponse

MAX_FETCH_BYTES = 256 << 20  # held in memory until it is verified
END_WAIT_S = 4.0  # for each of the two waits of End; together less than PEER_TIMEOUT_S


class RepairService(Service):
    """Runs the scrub, and answers nodes that have lost a part of the log."""

    METRICS = (
        Metric("damaged", "1 if this node has found damage on its disk that is not repaired yet."),
        Metric(
            "last_scrub_timestamp_seconds", "When the last complete scrub ended. Absent until one ends after a start."
        ),
        Metric("scrub_interval_seconds", "The value of timeouts.scrub_interval. Absent if the scrub is turned off."),
    )

    def __init__(self, node: NodeContext, store: RepairableStore, damage: KnownCorruption, *, fetch: Fetch) -> None:
        """``damage`` is what all reads of this node have found, and ``fetch`` gets batches from another node."""
        self._node = node
        self._runtime = node.runtime
        self._store = store
        self._damage = damage
        self._scrubber = Scrubber(node.live, node.runtime, store, damage, fetch=fetch, log=node.logger)

    def methods(self) -> Methods:
        return {rpcs.PEER_BATCHES: self._batches, rpcs.PEER_BASE: self._base}

    async def run(self) -> None:
        await self._scrubber.run()

    def problems(self) -> Iterator[Problem]:
        if self._damage.text:
            yield problems.damaged(self._damage.text)

    def metrics(self) -> Values:
        config = self._node.config
        scrubbed_ms = self._scrubber.scrubbed_ms
        return {
            "damaged": bool(self._damage.text),
            "last_scrub_timestamp_seconds": scrubbed_ms / 1000 if scrubbed_ms else None,
            "scrub_interval_seconds": config.timeouts.scrub_interval_s if config.limits.scrub_rate else None,
        }

    def add_status(self, status: StatusResponse) -> None:
        status.scrubbed_ms = self._scrubber.scrubbed_ms

    async def _batches(self, call: Call) -> AsyncGenerator[bytes, None]:
        """Handle Batches: send the committed batches in a range of offsets."""
        request = parse_request(pb.BatchesRequest, call.request)
        self._check_same_log(request)
        end = min(request.until_offset, await self._runtime.visible_size("committed"))
        offset = request.from_offset
        while offset < end:
            batches = await self._runtime.read(
                partial(self._store.verified_batches, offset, max_bytes=READ_BYTES, until_offset=end)
            )
            within_range = tuple(batch for batch in batches if batch.end <= end)
            if not within_range:
                return
            yield encode_worker_frame(Supply(within_range, end))
            offset = within_range[-1].end

    async def _base(self, call: Call) -> bytes:
        """Handle Base: return what stands for the records that retention has dropped."""
        self._check_same_log(parse_request(pb.BaseRequest, call.request))
        if not self._store.begin:
            raise BadRequest("the log of this node begins at offset 0")
        return encode_master_frame(await self._runtime.read(lambda: read_base(self._store)))

    def _check_same_log(self, request: pb.BatchesRequest | pb.BaseRequest) -> None:
        """Raise BadRequest if the caller has another cluster, or another log of it, as after a restore."""
        cluster = self._node.config.cluster
        if request.cluster != cluster:
            raise BadRequest(f"this node belongs to cluster {cluster!r}, not to {request.cluster[:64]!r}")
        log_id = self._runtime.log.membership.log_id
        if request.HasField("log_id") and request.log_id != log_id:
            raise BadRequest(f"this node has log {log_id:016x}, not {request.log_id:016x}")


class RepairClient:
    """Calls other nodes with a node's credentials, over a new connection for each call. It verifies nothing.

    With ``log_id``, a node with another log refuses the call. The methods raise ServiceError if the node is unreachable
    or refuses, and PeerError if its response is invalid.
    """

    def __init__(self, config: Config, *, tls: NodeTls | None) -> None:
        self._config = config
        self._tls = tls

    async def batches(self, name: str, start: int, end: int, log_id: int | None = None) -> Sequence[Batch]:
        """Return the committed batches of node ``name`` with offsets ``start`` to ``end - 1``, as many as it has.

        Beyond MAX_FETCH_BYTES the rest is left out.
        """
        request = pb.BatchesRequest(cluster=self._config.cluster, from_offset=start, until_offset=end, log_id=log_id)
        batches: list[Batch] = []
        size_bytes = 0
        async with calling(self._config, name, self._tls) as channel:
            method: aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(rpcs.PEER_BATCHES.path)
            call = method(request.SerializeToString(), metadata=token_metadata(self._config))
            while size_bytes <= MAX_FETCH_BYTES:
                async with asyncio.timeout(PEER_TIMEOUT_S):
                    response = await next_message(call)
                if not isinstance(response, bytes):  # the end of the stream
                    break
                frame = decode_worker_frame(response)
                if not isinstance(frame, Supply):
                    raise PeerError("malformed", "its response has no batches")
                batches += frame.batches
                size_bytes += bodies_bytes(frame.batches)
        return batches

    async def base(self, name: str, log_id: int) -> InstallBase:
        """Return the base of node ``name``, with its first batch."""
        request = pb.BaseRequest(cluster=self._config.cluster, log_id=log_id).SerializeToString()
        response = await call_node(name, rpcs.PEER_BASE, request, config=self._config, tls=self._tls)
        frame = decode_master_frame(response)
        if not isinstance(frame, InstallBase):
            raise PeerError("malformed", "its response has no base")
        return frame

    async def checkpoint(self) -> Checkpoint:
        """Return the newest checkpoint. All voters are asked at once, and only the master has one.

        Raises Unavailable with the reasons of all.
        """
        calls = [asyncio.create_task(self._checkpoint_of(node.name)) for node in self._config.nodes if node.voter]
        reasons: list[str] = []
        try:
            for answer in asyncio.as_completed(calls):
                try:
                    return await answer
                except ReplicadError as error:
                    if str(error) not in reasons:
                        reasons.append(str(error))
        finally:
            for call in calls:
                call.cancel()
            await asyncio.gather(*calls, return_exceptions=True)
        raise Unavailable("; ".join(reasons))

    async def _checkpoint_of(self, name: str) -> Checkpoint:
        request = pb.CheckpointRequest(all_voters=True).SerializeToString()
        response = await call_node(name, rpcs.PEER_CHECKPOINT, request, config=self._config, tls=self._tls)
        return parse_checkpoint(parse_peer(pb.CheckpointResponse, response).checkpoint)
