"""Detect corrupt records on this node's disk, fetch intact copies from peers, and serve such copies to them.

:class:`RepairService` is the server side and :class:`RepairClient` the client side. The requesting node verifies every
batch, so it does not have to trust its peer. :mod:`replicad.server.node.scrub` and :mod:`replicad.server.node.repair`
decide what to fetch.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import suppress
from functools import partial

from grpc import aio

from replicad.config.model import Config
from replicad.core.health import Problem
from replicad.core.messages import InstallBase, Supply
from replicad.core.settings import READ_BYTES
from replicad.errors import (
    BadRequest,
    OffsetExpired,
    PeerError,
    ReplicadError,
    ServiceError,
    Unavailable,
)
from replicad.log.batch import Batch
from replicad.log.checkpoint import Consistency, parse_checkpoint
from replicad.log.erasure import NO_CHAIN, Order, OrderChain
from replicad.log.parsing import parse_peer, parse_request
from replicad.net.calls import next_message
from replicad.process.metric import Metric, Values
from replicad.progress import Progress
from replicad.server.node.corruption import KnownCorruption
from replicad.server.node.reads import read_base
from replicad.server.node.repair import Fetch
from replicad.server.node.scrub import Scrubber
from replicad.server.services.context import NodeContext
from replicad.server.services.reading.reader import bodies_bytes
from replicad.server.services.service import Service
from replicad.server.transport.call import Call, Methods
from replicad.server.transport.peers.calls import PEER_TIMEOUT_S, call_node, calling, token_metadata
from replicad.server.transport.tls import NodeTls
from replicad.storage.store import RepairableStore
from replicad.wire import problems, rpcs
from replicad.wire.frames import (
    decode_master_frame,
    decode_worker_frame,
    encode_master_frame,
    encode_worker_frame,
    orders_of,
)
from replicad.wire.v1 import replication_pb2 as pb
from replicad.wire.v1.log_pb2 import OrdersRequest, OrdersResponse, StatusResponse

MAX_FETCH_BYTES = 256 << 20  # fetched batches are held in memory until verified


class RepairService(Service):
    """Runs the scrub and serves repair requests from nodes that have lost part of the log."""

    METRICS = (
        Metric("damaged", "1 if this node has detected disk corruption that has not been repaired yet."),
        Metric(
            "last_scrub_timestamp_seconds",
            "When the last full scrub finished. Absent if none has finished since startup.",
        ),
        Metric("scrub_interval_seconds", "The value of timeouts.scrub_interval. Absent if scrubbing is disabled."),
    )

    def __init__(self, node: NodeContext, store: RepairableStore, corruption: KnownCorruption, *, fetch: Fetch) -> None:
        """``corruption`` tracks the corruption detected by any read. ``fetch`` retrieves batches from a peer."""
        self._node = node
        self._runtime = node.runtime
        self._store = store
        self._corruption = corruption
        self._scrubber = Scrubber(node.live, node.runtime, store, corruption, fetch=fetch, log=node.logger)

    def methods(self) -> Methods:
        return {rpcs.PEER_BATCHES: self._batches, rpcs.PEER_BASE: self._base}

    async def run(self) -> None:
        await self._scrubber.run()

    def problems(self) -> Iterator[Problem]:
        if self._corruption.text:
            yield problems.corruption(self._corruption.text)

    def metrics(self) -> Values:
        config = self._node.config
        scrubbed_ms = self._scrubber.scrubbed_ms
        return {
            "damaged": bool(self._corruption.text),
            "last_scrub_timestamp_seconds": scrubbed_ms / 1000 if scrubbed_ms else None,
            "scrub_interval_seconds": config.timeouts.scrub_interval_s if config.limits.scrub_rate != 0 else None,
        }

    def progress(self) -> Iterator[Progress]:
        if self._scrubber.progress:
            yield self._scrubber.progress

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
        """Handle Base: return the log base."""
        self._check_same_log(parse_request(pb.BaseRequest, call.request))
        if not self._store.begin:
            raise BadRequest("no log base is available: this node's log starts at offset 0")
        return encode_master_frame(await self._runtime.read(lambda: read_base(self._store)))

    def _check_same_log(self, request: pb.BatchesRequest | pb.BaseRequest) -> None:
        """Raise BadRequest if the caller's cluster or log ID differs from ours, for example after a restore."""
        cluster = self._node.config.cluster
        if request.cluster != cluster:
            raise BadRequest(f"this node belongs to cluster {cluster!r}, not to {request.cluster[:64]!r}")
        log_id = self._runtime.log.membership.log_id
        if request.HasField("log_id") and request.log_id != log_id:
            raise BadRequest(f"log ID mismatch: this node has log {log_id:016x}, not {request.log_id:016x}")


class RepairClient:
    """Sends repair RPCs with this node's credentials, using a new connection each time. Results are not verified.

    If ``log_id`` is passed, a node with a different log ID rejects the request. Methods raise ServiceError if the peer
    is unreachable or rejects the request, and PeerError if its response is invalid.
    """

    def __init__(self, config: Config, *, tls: NodeTls | None) -> None:
        self._config = config
        self._tls = tls

    async def batches(self, name: str, start: int, end: int, log_id: int | None = None) -> Sequence[Batch]:
        """Fetch the committed batches for offsets ``start`` to ``end - 1`` from node ``name``.

        The result is incomplete if the node does not have the entire range or if the download exceeds MAX_FETCH_BYTES.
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
                    raise PeerError("malformed", "the response contains no batches")
                batches += frame.batches
                size_bytes += bodies_bytes(frame.batches)
        return batches

    async def base(self, name: str, log_id: int) -> InstallBase:
        """Fetch the log base and first batch from node ``name``."""
        request = pb.BaseRequest(cluster=self._config.cluster, log_id=log_id).SerializeToString()
        response = await call_node(name, rpcs.PEER_BASE, request, config=self._config, tls=self._tls)
        frame = decode_master_frame(response)
        if not isinstance(frame, InstallBase):
            raise PeerError("malformed", "the response contains no log base")
        return frame

    async def orders(self, name: str, *, known_digests: Sequence[str] = ()) -> tuple[str, list[Order]]:
        """Fetch the digest of node ``name``'s erasure orders and, unless it is already known, the orders."""
        response = await self._orders_response(name, known_digests)
        return response.digest, await asyncio.to_thread(orders_of, response)

    async def _orders_response(self, name: str, known_digests: Sequence[str] = ()) -> OrdersResponse:
        request = OrdersRequest(known_digests=known_digests).SerializeToString()
        data = await call_node(name, rpcs.PEER_ORDERS, request, config=self._config, tls=self._tls)
        return parse_peer(OrdersResponse, data)

    async def all_orders(self) -> tuple[list[Order], OrderChain]:
        """Fetch the erasure orders of all other nodes that respond, and the longest chain that one has committed."""

        async def orders_or_nothing(name: str) -> tuple[list[Order], OrderChain]:
            with suppress(ServiceError, PeerError):
                response = await self._orders_response(name)
                return orders_of(response), OrderChain(response.erasures, response.chain_digest)
            return [], NO_CHAIN

        peers = [node.name for node in self._config.nodes if node.name != self._config.node]
        results = await asyncio.gather(*map(orders_or_nothing, peers))
        longest = max((chain for _, chain in results), default=NO_CHAIN)
        return [order for orders, _ in results for order in orders], longest

    async def checkpoint(self, old_size: int) -> Consistency:
        """Fetch the latest checkpoint, and a consistency proof from ``old_size`` unless that is 0.

        The master is located by querying all voters concurrently. If every request fails, raise Unavailable with each
        voter's error. Raises OffsetExpired if ``old_size`` is below the master's start offset.
        """
        voters = [node.name for node in self._config.nodes if node.voter]
        calls = [asyncio.create_task(self._checkpoint_of(name, old_size)) for name in voters]
        reasons: list[str] = []
        try:
            for attempt in asyncio.as_completed(calls):
                try:
                    return await attempt
                except OffsetExpired:
                    raise
                except ReplicadError as error:
                    if str(error) not in reasons:
                        reasons.append(str(error))
        finally:
            for call in calls:
                call.cancel()
            await asyncio.gather(*calls, return_exceptions=True)
        raise Unavailable("; ".join(reasons))

    async def _checkpoint_of(self, name: str, old_size: int) -> Consistency:
        request = pb.CheckpointRequest(old_size=old_size, all_voters=True).SerializeToString()
        data = await call_node(name, rpcs.PEER_CHECKPOINT, request, config=self._config, tls=self._tls)
        response = parse_peer(pb.CheckpointResponse, data)
        return Consistency(old_size, tuple(response.consistency_proof), parse_checkpoint(response.checkpoint))
