"""The gateway's calls to the cluster: those of the client library, each with the token of its caller."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Sequence
from contextlib import suppress

from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

from replicad.address import is_local
from replicad.admin.status import Answer, survey
from replicad.client import availability, consumers, proofs
from replicad.client.connection import Connection, Connections, first_ready
from replicad.client.cursors import Search
from replicad.client.nodes import Nodes
from replicad.client.status import status_of
from replicad.client.tls import ClientTls, TlsFiles
from replicad.client.types import PostResult, RecordBatches, Status
from replicad.errors import Applied, ErrorVariant, Forbidden, ServiceError, Unavailable
from replicad.gateway.claims import ClaimingConnections
from replicad.gateway.groups import PostGroups
from replicad.gateway.tuning import GatewayTuning
from replicad.process.logger import get_logger
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.consumers import Consumer, Request
from replicad.wire.health import MASTER, POSTS
from replicad.wire.v1.log_pb2 import PostFrame, PrincipalRequest, PrincipalResponse

CONNECT_TIMEOUT_S = 10.0
CHECK_INTERVAL_S = 1.0  # between two health checks
STRAGGLER_S = 1.0  # a node whose status comes this much later than the first one counts as unreachable

#: gRPC would widen the window of each stream, and fill it with records that a slow client has not asked for.
_SMALL_WINDOW = (("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", 256 << 10))
_SERVING = HealthCheckResponse(status=HealthCheckResponse.SERVING).SerializeToString()

_log = get_logger("replicad.gateway")


class ClusterClient:
    """Calls one node until it fails; that node forwards calls to the master if necessary. Posts go to the master.

    A node stops trusting a connection that sends a wrong token, so unverified tokens use separate connections.
    """

    def __init__(self, addresses: Sequence[str], tuning: GatewayTuning, *, ca_file: str) -> None:
        """``ca_file`` is "" for no TLS. Raises ConfigError."""
        logging.getLogger(availability.LOGGER_NAME).disabled = True  # the health checks report each node
        self._addresses = addresses
        self._tuning = tuning
        self._status_timeout_s = 2 * tuning.node_auth_delay_s  # outlasts the delayed answer to a wrong token
        self._has_tls = bool(ca_file)
        self._verified = _connections(ca_file)  # for tokens that a node has accepted
        self._unverified = _connections(ca_file)  # for new tokens, and for health checks
        # Each of these has its own route, which is its choice of the node to call next.
        self._nodes = _nodes(addresses, self._verified, tuning)
        self._login_nodes = _nodes(addresses, self._unverified, tuning)
        self._post_nodes = _nodes(addresses, self._verified, tuning)  # health checks point its route at the master
        self._master = ""  # the address of the master, by the last health checks; "" if they found none
        self._groups = PostGroups(self._post_nodes)
        self._faults: dict[str, str] = {}  # by address, after its first health check; "" while the node answers
        self._ready: set[str] = set()  # the addresses at which a post with the default write concern can commit
        self._surveys: dict[str, asyncio.Task[dict[str, Answer]]] = {}  # those that are running, by token

    async def run(self) -> None:
        """Check the health of all nodes until cancelled."""
        try:
            await asyncio.gather(*map(self._watch, self._addresses))
        finally:
            await self._verified.close()
            await self._unverified.close()

    async def _watch(self, address: str) -> None:
        """Check one node for ever. While it fails, move the routes away from it. Log each change."""
        while True:
            fault = await self._check(address)
            if fault:
                self._ready.discard(address)
                for route in self._nodes.route, self._login_nodes.route, self._post_nodes.route:
                    if route.current == address:
                        route.failed()
            if fault != self._faults.get(address):
                if fault:
                    _log.warning("gateway_disconnected", fault, peer=address)
                else:
                    _log.info("gateway_connected", f"connected to {address}", peer=address)
            self._faults[address] = fault
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def _check(self, address: str) -> str:
        """Update ``_ready`` and the route of posts. Return why the node does not answer, or ""."""
        try:
            for connections in self._verified, self._unverified:
                await first_ready([connections.to(address)], CONNECT_TIMEOUT_S)
        except Unavailable as error:
            return error.message
        try:
            if await self._is_serving(address, POSTS):
                self._ready.add(address)
            else:
                self._ready.discard(address)
            if address in self._ready and await self._is_serving(address, MASTER):
                self._post_nodes.route.current = address
                self._master = address
            elif address == self._master:
                self._master = ""
        except ServiceError as error:
            if error.from_node:  # a refusal also shows that the node is alive
                return ""
            # Closing the connections ends the calls that hang on them, so that they try another node.
            await self._verified.drop(address)
            await self._unverified.drop(address)
            return error.message
        return ""

    async def _is_serving(self, address: str, service: str) -> bool:
        """Ask a node's gRPC health service about POSTS or MASTER. Raises ServiceError."""
        request = HealthCheckRequest(service=service).SerializeToString()
        # On the other connection, the check could wait behind large messages.
        connection = self._unverified.to(address)
        response = await connection.unary(rpcs.HEALTH_CHECK.path, request, timeout_s=self._tuning.health_check_s)
        return response == _SERVING

    @property
    def why_not_ready(self) -> str:
        """Why a post with the default write concern cannot commit, by the last health checks; "" if it can."""
        if all(self._faults.values()):
            return "no node answers; see the gateway's log"
        return "" if self._ready else "the cluster accepts no posts; see /v1/status"

    async def verify_token(self, token: str, *, timeout_s: float) -> None:
        """Return if a node knows this token, whatever its roles. Raises Unauthorized or another ServiceError."""

        async def attempt(connection: Connection, _: float) -> None:
            # A node accepts a right token at once, and delays its refusal of a wrong one. If the caller's timeout
            # applied here, a guesser could choose 50 ms, take silence as a refusal, and skip that delay.
            await connection.unary(rpcs.PRINCIPAL.path, b"", token=token, timeout_s=self._status_timeout_s)

        # Each role of a client may make this call, so the nodes record no refusal for a login.
        with suppress(Forbidden):  # the node knows the token, which has only the role node
            await self._login_nodes.retry(attempt, timeout_s)

    async def post(self, token: str, request: pb.PostRequest) -> pb.PostResponse:
        """Post within ``request.timeout_ms``, or ``tuning.call_s``. An error's ``applied`` covers all attempts."""
        return await self._groups.post(token, request)

    async def post_frame(self, token: str, frame: PostFrame) -> list[PostResult]:
        """Post as :meth:`post` does, and return a result for each message."""
        return await self._post_nodes.post_frame(frame, master=self._master, token=token)

    async def principal(self, token: str, *, timeout_s: float) -> PrincipalResponse:
        """Return the name, the roles and the streams of a verified token. Raises ServiceError."""
        return await self._nodes.call(rpcs.PRINCIPAL, PrincipalRequest(), token=token, timeout_s=timeout_s)

    async def list_records(self, token: str, request: pb.ListRequest) -> pb.ListResponse:
        """Return a page of records. Raises ServiceError."""
        return await self._nodes.page(request, token=token)

    async def count(self, token: str, request: pb.CountRequest) -> pb.CountResponse:
        """Return the counts for the first offsets of the request. Raises ServiceError."""
        return await self._nodes.search(rpcs.COUNT, request, token=token)

    async def fields(self, token: str, request: pb.FieldsRequest) -> pb.FieldsResponse:
        """Return the fields at the last offsets of the request. Raises ServiceError."""
        return await self._nodes.search(rpcs.FIELDS, request, token=token)

    async def receipt(self, token: str, request: pb.ReceiptRequest) -> str:
        """Return a receipt. Raises ServiceError."""
        response = await self._nodes.call_for_cosignatures(rpcs.RECEIPT, request, token=token)
        return response.receipt

    async def checkpoint(self, token: str, request: pb.CheckpointRequest) -> pb.CheckpointResponse:
        """Return a checkpoint. Raises ServiceError."""
        return await self._nodes.call_for_cosignatures(rpcs.CHECKPOINT, request, token=token)

    async def policy(self, token: str, cosigners: int) -> str:
        """Return the policy. Raises ServiceError."""
        return await proofs.policy(self._nodes, cosigners, token=token)

    async def consumers(self, token: str, request: Request) -> list[Consumer]:
        """Return the consumers, after the change if the request is one. Raises ServiceError."""
        return await consumers.ask(self._nodes, request, token=token)

    def tail(self, token: str, cursor: Search) -> RecordBatches:
        """Yield each record once, in order, and an empty list about once a second. Raises ServiceError.

        After the first response, only a refusal ends it: the gateway waits for the cluster as long as the caller does.
        """
        # With a route of its own, so that a stream that leaves its node does not move the posts.
        return _nodes(self._nodes.route.candidates, self._verified, self._tuning).read(cursor, token=token)

    async def survey(self, token: str) -> dict[str, Answer]:
        """Return the status of all nodes by address, the node in use first. Raises ServiceError if there is none.

        Concurrent calls with one token share a survey. A node that does not know the token delays each answer, and
        would lock the gateway out if many of them waited.
        """

        async def ask(address: str) -> Status:
            if fault := self._faults.get(address):
                raise Unavailable(fault)
            if not (self._has_tls or is_local(address)):
                raise Unavailable(f"{address}: not asked; without TLS, the gateway sends tokens only to this host")
            connection = self._verified.to(address)
            return status_of(
                await connection.unary(rpcs.FULL_STATUS.path, b"", token=token, timeout_s=self._status_timeout_s)
            )

        def forget(task: asyncio.Task[dict[str, Answer]]) -> None:
            del self._surveys[token]
            if not task.cancelled():
                task.exception()  # if all callers have left, asyncio would log it as never retrieved

        if token not in self._surveys:
            addresses = self._nodes.route.candidates
            self._surveys[token] = asyncio.create_task(survey(ask, addresses, straggler_s=STRAGGLER_S))
            self._surveys[token].add_done_callback(forget)
        return await asyncio.shield(self._surveys[token])


def _connections(ca_file: str) -> Connections:
    """Return connections without a token of their own: each call has that of its caller."""
    tls = ClientTls(TlsFiles(ca_file)) if ca_file else None
    return ClaimingConnections("", tls, options=_SMALL_WINDOW)


def _nodes(addresses: Sequence[str], connections: Connections, tuning: GatewayTuning) -> Nodes:
    """Return a client for these nodes with a new route, so that it chooses its node independently of the others."""
    # An attempt may take all the time: the health checks end the calls of a node that hangs.
    return Nodes(addresses, connections, timeout_s=tuning.call_s, attempt_s=math.inf, should_retry=should_retry)


def should_retry(error: ServiceError) -> bool:
    """Return whether the gateway tries a call again, instead of passing the error to its caller."""
    if error.applied is Applied.YES or error.variant in (ErrorVariant.EVENT_TIME_DIFFERS, ErrorVariant.STREAMS_DIFFER):
        return False
    # A lockout concerns the gateway's address on one node. Any other 429 is the caller's own rate limit: it applies on
    # every node, and the caller must slow down.
    return error.code >= 500 or error.variant == ErrorVariant.LOCKED_OUT
