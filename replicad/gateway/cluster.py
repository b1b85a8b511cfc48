"""The gateway's cluster client, which wraps the client library to send each RPC with the caller's token."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress

from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

from replicad.address import is_local
from replicad.admin.status import StatusResult, survey
from replicad.client import availability, consumers, evidence, proofs
from replicad.client.alert_log import AlertLog
from replicad.client.connection import Connection, Connections, first_ready
from replicad.client.cursor import Cursor
from replicad.client.nodes import Nodes
from replicad.client.read.cursors import Search
from replicad.client.read.reading import run_cursor
from replicad.client.status import status_of
from replicad.client.tls import ClientTls, TlsFiles
from replicad.client.types import PostResult, RecordBatches, Status
from replicad.errors import Applied, BadRequest, ErrorVariant, Forbidden, NotFound, ServiceError, Unavailable
from replicad.gateway.client_address import ClaimingConnections
from replicad.gateway.groups import PostGroups
from replicad.gateway.tuning import GatewayTuning
from replicad.process.logger import get_logger
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.consumers import Consumer, Request
from replicad.wire.health import MASTER, POSTS
from replicad.wire.v1.log_pb2 import FindOwnRequest, OwnRecord, PostFrame, PrincipalRequest, PrincipalResponse

CONNECT_TIMEOUT_S = 10.0
CHECK_INTERVAL_S = 1.0  # health check interval
STRAGGLER_S = 1.0  # a node counts as unreachable if its status arrives this long after the first response

#: Keep the flow-control window small. By default, gRPC would grow it and buffer records that a slow client is not
#: reading.
_SMALL_WINDOW = (("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", 256 << 10))
_PRINCIPAL_REQUEST = PrincipalRequest(knows_signed_tokens=True)
_SERVING = HealthCheckResponse(status=HealthCheckResponse.SERVING).SerializeToString()

_log = get_logger("replicad.gateway")


class ClusterClient:
    """Routes the gateway's RPCs to the cluster.

    Posts go to the master. All other RPCs go to a single node, which forwards them to the master as needed. If that
    node fails, the gateway switches to another.

    Tokens that have not been verified yet are sent over separate connections, because a node stops trusting a
    connection once it receives an invalid token on it.
    """

    def __init__(self, addresses: Sequence[str], tuning: GatewayTuning, *, ca_file: str) -> None:
        """Create the client. An empty ``ca_file`` disables TLS. Raises ConfigError."""
        logging.getLogger(availability.LOGGER_NAME).disabled = True  # health checks already log availability
        self._addresses = addresses
        self._tuning = tuning
        self._status_timeout_s = 2 * tuning.node_auth_delay_s  # outlasts a node's delay for invalid tokens
        self._has_tls = bool(ca_file)
        self._verified = _connections(ca_file)  # for tokens that a node has accepted
        self._unverified = _connections(ca_file)  # for new tokens, and for health checks
        # Each client has a separate route, so it selects its node independently.
        self._nodes = _nodes(addresses, self._verified, tuning)
        self._login_nodes = _nodes(addresses, self._unverified, tuning)
        self._post_nodes = _nodes(addresses, self._verified, tuning)  # health checks point its route at the master
        self._master = ""  # master address from the latest health checks, or "" if none was found
        self._groups = PostGroups(self._post_nodes)
        self._faults: dict[str, str] = {}  # latest health check error by address; "" if the node responded
        self._ready: set[str] = set()  # addresses where a post with the default write concern can commit
        self._surveys: dict[str, asyncio.Task[dict[str, StatusResult]]] = {}  # running surveys, keyed by token

    async def run(self) -> None:
        """Run health checks on all nodes until canceled."""
        try:
            await asyncio.gather(*map(self._watch, self._addresses))
        finally:
            await self._verified.close()
            await self._unverified.close()

    async def _watch(self, address: str) -> None:
        """Monitor one node, routing requests away from it while it is down and logging state changes."""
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
        """Run a health check on a node, recording whether it accepts posts and whether it is the master.

        Return "" if the node responds, and an error message otherwise.
        """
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
            if error.from_node:  # even an error response shows that the node is alive
                return ""
            # Closing the connections aborts any hung RPCs, which are then retried on another node.
            await self._verified.drop(address)
            await self._unverified.drop(address)
            return error.message
        return ""

    async def _is_serving(self, address: str, service: str) -> bool:
        """Query a node's gRPC health status for POSTS or MASTER. Raises ServiceError."""
        request = HealthCheckRequest(service=service).SerializeToString()
        # On the verified connection, the check could be queued behind large messages.
        connection = self._unverified.to(address)
        response = await connection.unary(rpcs.HEALTH_CHECK.path, request, timeout_s=self._tuning.health_check_s)
        return response == _SERVING

    @property
    def why_not_ready(self) -> str:
        """The reason that the gateway is not ready, or "" if it is.

        The gateway is ready if the latest health checks show that a post with the default write concern can commit.
        """
        if all(self._faults.values()):
            # The replicad_gateway Ansible role matches "no node answers" in the /readyz response.
            return "no node answers; see the gateway's log"
        return "" if self._ready else "the cluster is not accepting posts; see /v1/status"

    async def verify_token(self, token: str, *, timeout_s: float) -> PrincipalResponse:
        """Check that a node recognizes the token, regardless of roles. Raises ServiceError, such as Unauthorized."""

        async def attempt(connection: Connection, _: float) -> PrincipalResponse:
            # Nodes accept valid tokens immediately but delay rejections. If the caller's timeout applied here, an
            # attacker could bypass the delay by setting it to 50 ms and treating a timeout as a rejection.
            return await connection.call(
                rpcs.PRINCIPAL, _PRINCIPAL_REQUEST, token=token, timeout_s=self._status_timeout_s
            )

        # Every client role may use this RPC, so logging in does not produce a denial audit record.
        with suppress(Forbidden):
            return await self._login_nodes.retry(attempt, timeout_s)
        return PrincipalResponse()  # the token is valid but has only the `node` role

    async def post(self, token: str, request: pb.PostRequest) -> pb.PostResponse:
        """Post a message, retrying until ``request.timeout_ms`` (by default, ``tuning.call_s``) has elapsed.

        If the post fails, the error's ``applied`` field takes all attempts into account, not just the last one.
        """
        return await self._groups.post(token, request)

    async def post_frame(self, token: str, frame: PostFrame) -> list[PostResult]:
        """Like :meth:`post`, but for a frame. Return one result per message."""
        return await self._post_nodes.post_frame(frame, master=self._master, token=token)

    async def find_own(self, token: str, ids: Sequence[str]) -> Sequence[OwnRecord]:
        """Look up source entry IDs among the caller's own records. Raises ServiceError."""
        try:
            response = await self._post_nodes.call(rpcs.FIND_OWN, FindOwnRequest(ids=ids), token=token)
        except BadRequest as exc:
            if exc.variant == ErrorVariant.OLD_RELEASE:  # the import must wait for the upgrade, not skip its files
                raise Unavailable(exc.message) from exc
            raise
        return response.records

    async def principal(self, token: str, *, timeout_s: float) -> PrincipalResponse:
        """Return a verified token's name, roles and streams. Raises ServiceError."""
        return await self._nodes.call(rpcs.PRINCIPAL, _PRINCIPAL_REQUEST, token=token, timeout_s=timeout_s)

    async def list_records(self, token: str, request: pb.ListRequest) -> pb.ListResponse:
        """Return a page of records. Raises ServiceError."""
        return await self._nodes.page(request, token=token)

    def read(self, token: str, cursor: Cursor) -> RecordBatches:
        """Yield a batch of records, which may be empty, for each response to the cursor. Raises ServiceError."""
        return self._nodes.read(cursor, token=token)

    async def count(self, token: str, request: pb.CountRequest) -> pb.CountResponse:
        """Send one Count RPC, which may stop before the end of the requested offset range. Raises ServiceError."""
        return await self._nodes.search(rpcs.COUNT, request, token=token)

    async def fields(self, token: str, request: pb.FieldsRequest) -> pb.FieldsResponse:
        """Send one Fields RPC, which may examine only the newest records in the range. Raises ServiceError."""
        return await self._nodes.search(rpcs.FIELDS, request, token=token)

    async def receipt(self, token: str, request: pb.ReceiptRequest) -> str:
        """Return a receipt. Raises ServiceError."""
        response = await self._nodes.call_for_cosignatures(rpcs.RECEIPT, request, token=token)
        return response.receipt

    async def own_headers(self, token: str, record_id: str, *, author: str) -> dict[str, str] | None:
        """Return the headers of one of the caller's own records, or None if it has no such record.

        Raises ServiceError.
        """
        request = pb.ReceiptRequest(id=record_id, cosigners=1)  # a writer has no other way to look up a record
        try:
            response = await self._nodes.call_for_cosignatures(rpcs.RECEIPT, request, token=token)
        except (NotFound, Forbidden):  # the latter if another writer has taken the ID
            return None
        return dict(response.record.headers) if response.record.author == author else None

    def evidence(self, token: str, cursor: Search) -> AsyncGenerator[str, None]:
        """Yield the lines of an evidence file for the cursor's records. Raises ReplicadError."""
        query = evidence.describe(cursor.range)
        hints = evidence.HintCollector(cursor.range)
        batches = run_cursor(self._nodes, cursor, token=token, on_deleted=hints.deleted, on_explained=hints.explained)
        return evidence.export(self._nodes, batches, query=query, hints=hints, token=token)

    async def checkpoint(self, token: str, request: pb.CheckpointRequest) -> pb.CheckpointResponse:
        """Return a checkpoint. Raises ServiceError."""
        return await self._nodes.call_for_cosignatures(rpcs.CHECKPOINT, request, token=token)

    async def policy(self, token: str, cosigners: int) -> str:
        """Return the policy. Raises ServiceError."""
        return await proofs.policy(self._nodes, cosigners, token=token)

    async def consumers(self, token: str, request: Request) -> list[Consumer]:
        """Execute a consumer request and return the resulting consumer states. Raises ServiceError."""
        return await consumers.send_request(self._nodes, request, token=token)

    async def alert_log(self, token: str) -> AlertLog:
        """Return the alert stream as this token sees it. Raises ServiceError."""
        return await AlertLog.open(self._nodes, token=token)

    def tail(self, token: str, cursor: Search) -> RecordBatches:
        """Follow the log, yielding batches of records in order and without duplicates. Raises ServiceError.

        An empty batch is yielded about once per second as a heartbeat. After the first response, the stream fails only
        if the request is rejected. During an outage, the gateway keeps retrying for as long as the caller stays
        connected.
        """
        # Use a dedicated route, so that a stream switching nodes does not redirect posts.
        return _nodes(self._nodes.route.candidates, self._verified, self._tuning).read(cursor, token=token)

    async def status(self, token: str) -> Status:
        """Return the status of the node that is currently in use. Raises ServiceError."""
        request = rpcs.FULL_STATUS_REQUEST
        response = await self._nodes.call(rpcs.FULL_STATUS, request, token=token, timeout_s=self._tuning.health_check_s)
        return status_of(response.SerializeToString())

    async def survey(self, token: str) -> dict[str, StatusResult]:
        """Return the status of every node, keyed by address and starting with the node currently in use.

        Concurrent requests with the same token share one set of RPCs. Otherwise the gateway could be locked out: if a
        node does not recognize a token, it delays its responses and blocks callers that have too many pending.

        Raises ServiceError if no node returns its status.
        """

        async def fetch_status(address: str) -> Status:
            if fault := self._faults.get(address):
                raise Unavailable(fault)
            if not (self._has_tls or is_local(address)):
                raise Unavailable(
                    f"{address}: not queried, because the gateway sends tokens only to localhost unless TLS is "
                    "configured"
                )
            connection = self._verified.to(address)
            return status_of(
                await connection.unary(
                    rpcs.FULL_STATUS.path,
                    rpcs.FULL_STATUS_REQUEST.SerializeToString(),
                    token=token,
                    timeout_s=self._status_timeout_s,
                )
            )

        def forget(task: asyncio.Task[dict[str, StatusResult]]) -> None:
            del self._surveys[token]
            if not task.cancelled():
                task.exception()  # avoids asyncio's "never retrieved" warning if all callers have disconnected

        if token not in self._surveys:
            addresses = self._nodes.route.candidates
            self._surveys[token] = asyncio.create_task(survey(fetch_status, addresses, straggler_s=STRAGGLER_S))
            self._surveys[token].add_done_callback(forget)
        return await asyncio.shield(self._surveys[token])


def _connections(ca_file: str) -> Connections:
    """Create connections without a default token, since each RPC carries its caller's token."""
    tls = ClientTls(TlsFiles(ca_file)) if ca_file else None
    return ClaimingConnections("", tls, options=_SMALL_WINDOW)


def _nodes(addresses: Sequence[str], connections: Connections, tuning: GatewayTuning) -> Nodes:
    """Create a :class:`Nodes` client that chooses which node to contact independently of other clients."""
    # No per-attempt timeout is needed, because the health checks abort RPCs to a hung node.
    return Nodes(addresses, connections, timeout_s=tuning.call_s, attempt_s=math.inf, should_retry=should_retry)


def should_retry(error: ServiceError) -> bool:
    """Return whether the gateway should retry an RPC rather than report the error to its caller."""
    if error.applied is Applied.YES or error.variant in (
        ErrorVariant.EVENT_TIME_DIFFERS,
        ErrorVariant.STREAMS_DIFFER,
        ErrorVariant.QUERY_VERSION_DIFFERS,
    ):
        return False
    # A lockout applies to the gateway's address on a single node. Any other 429 comes from the caller's rate limit,
    # which every node enforces, so the caller must slow down.
    return error.code >= 500 or error.variant == ErrorVariant.LOCKED_OUT
