"""The gRPC server: a table of methods and their handlers. Requests and responses are bytes."""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

import grpc
from google.protobuf import timestamp_pb2
from grpc import aio

from replicad.address import split_address
from replicad.config.live import LiveConfig
from replicad.core.settings import BATCH_BYTES, BATCH_RECORDS
from replicad.errors import BusyError
from replicad.log.v1 import body_pb2
from replicad.net.dial import resolve
from replicad.net.listening import max_connections
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger
from replicad.security.roles import RULES, Rule
from replicad.security.signing_key import Signer
from replicad.services.audit.auditor import Auditor
from replicad.services.audit.service import Auditing
from replicad.services.consumers.service import REQUESTS, ConsumerMethods
from replicad.services.control import ControlMethods
from replicad.services.health import Health, checks_of
from replicad.services.post.service import FRAME_BYTES, PostMethods
from replicad.services.proofs.cosigning import Checkpoints, Cosigner
from replicad.services.proofs.service import ProofMethods
from replicad.services.public import PUBLIC, PublicMethods
from replicad.services.reading import ReadMethods
from replicad.services.repair import RepairMethods
from replicad.services.retention.expiry import last_retain
from replicad.services.search.index import SearchIndex
from replicad.services.search.searching import Searching
from replicad.services.status import NodeState, StatusMethods
from replicad.transport.forwarding import Forwarder
from replicad.transport.gate import ErrorEncoder, Gate, StreamingMethod, UnaryMethod, options
from replicad.transport.peers import Acceptor
from replicad.transport.reflection import Reflection
from replicad.transport.sockets import Sockets
from replicad.transport.tls import NodeTls, node_names
from replicad.v1 import log_pb2 as public_pb2
from replicad.wire.consumers import method_of
from replicad.wire.errors import failure, interrupted_posts_failure, post_failure, query_failure
from replicad.wire.v1 import control_pb2, health_pb2, log_pb2, replication_pb2

LOG = "/replicad.wire.v1.Log"
CONTROL = "/replicad.wire.v1.Control"
REPLICATION = "/replicad.wire.v1.Replication"
HEALTH = "/grpc.health.v1.Health"
REFLECTION = "/grpc.reflection.v1.ServerReflection"
RECORD_OVERHEAD_BYTES = 600  # leaf, salt and framing of one record with the longest id and author


class Server:
    """The node's gRPC server. ``start`` returns when the ports accept calls, or raises BusyError."""

    def __init__(
        self,
        live: LiveConfig,
        runtime: Runtime,
        *,
        index: SearchIndex,
        node_state: Callable[[], NodeState],
        expired: Callable[[], int],
        signer: Callable[[], Signer],
        on_peer: Callable[[str], None],
        audit: Auditor,
        log: Logger,
        tls: NodeTls | None = None,
    ) -> None:
        """``on_peer`` gets the name of each node that connects to this one."""
        config = live.config
        self._live, self._runtime, self._on_peer, self._log, self._tls = live, runtime, on_peer, log, tls
        for logger in ("grpc._cython.cygrpc", "asyncio"):  # older releases of gRPC log through asyncio
            logging.getLogger(logger).addFilter(_is_relevant)
        self.health = Health(checks_of(runtime))
        self._gate = Gate(live, runtime.turns, log=log, admit=tls.admit if tls else lambda _: None)
        self.authenticate = self._gate.authenticate
        self.posting = PostMethods(runtime, live, self._gate)
        self.limit_log = self._gate.limit_log
        addresses = (config.listen, config.tls.mutual_listen) if config.tls else (config.listen,)
        ports = {split[1] for split in map(split_address, addresses) if split}
        self.sockets = Sockets(ports, max_connections(config.limits.sockets), self._gate.callers, self.limit_log)
        self._reading = ReadMethods(runtime, live)
        self._searching = Searching(runtime, self._reading, index)
        self._status = StatusMethods(runtime, live, node_state, self._gate.access)
        self._forwarder = Forwarder(runtime, live, tls)
        self.consumers = ConsumerMethods(
            runtime,
            live,
            expired=expired,
            last_retain=lambda size: last_retain(runtime.store, size=size),
            access=self._gate.access,
            posting=self.posting,
            reading=self._reading,
            forwarder=self._forwarder,
        )
        self._control = ControlMethods(runtime, live, audit=audit, log=log)
        self.auditing = Auditing(runtime, live, audit, check_master=self.posting.check_master, tls=tls, log=log)
        self._repair = RepairMethods(runtime, live)
        self._cosigner = Cosigner(runtime, signer)
        self.checkpoints = Checkpoints(runtime, live, self._cosigner, tls=tls, log=log)
        limits = config.limits
        records = BATCH_RECORDS * RECORD_OVERHEAD_BYTES
        # The largest message is a master's batch: at most one whole frame of a client, and the leaves of its records.
        message_bytes = limits.payload_bytes + max(FRAME_BYTES, BATCH_BYTES) + records + (1 << 20)
        self._server = aio.server(options=options(config, message_bytes=message_bytes))
        services: dict[str, dict[str, Any]] = {}
        for path, handler_for in self._methods().items():
            _, service, method = path.split("/")
            services.setdefault(service, {})[method] = handler_for(RULES[path])
        for service, methods in services.items():
            self._server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, methods),))

    @property
    def is_open(self) -> bool:
        """Return whether no principals are configured. Without TLS every caller is then accepted, with TLS none."""
        return self._gate.access.principals.is_open

    @property
    def forwarding_failures(self) -> int:
        """The calls since the start that this node could not forward to the master, or whose answer it has lost."""
        return self._forwarder.failures

    @property
    def refused_logins(self) -> Counter[str]:
        """The failed authentications since the start, by reason."""
        return self._gate.refused_logins

    @property
    def connections(self) -> int:
        """The number of clients' connections with open calls."""
        return self._gate.connections

    def _methods(self) -> dict[str, Callable[[Rule], Any]]:
        """Return by path a function that creates the method's handler for a rule."""
        reading, status = self._reading, self._status
        acceptor = Acceptor(
            self._runtime, log=self._log, on_peer=self._on_peer, names=node_names if self._tls else None
        )
        public = PublicMethods(
            self._runtime,
            self._live,
            posting=self.posting,
            reading=reading,
            searching=self._searching,
            status=status,
            forwarder=self._forwarder,
        )
        proofs = ProofMethods(
            self._runtime,
            self._live,
            self.checkpoints,
            access=self._gate.access,
            status=status,
            reading=reading,
            forwarder=self._forwarder,
        )
        methods = {
            f"{PUBLIC}/Post": self._unary_post(public.post),
            f"{PUBLIC}/PostStream": self._both_streams(public.post_stream, post_failure, interrupted_posts_failure),
            f"{PUBLIC}/List": self._server_stream(public.list_records, query_failure),
            f"{PUBLIC}/Tail": self._server_stream(public.tail, query_failure),
            f"{PUBLIC}/Histogram": self._unary(self._searching.histogram, query_failure),
            f"{PUBLIC}/Outcome": self._unary(public.outcome, query_failure),
            f"{PUBLIC}/Status": self._unary(public.status, query_failure),
            f"{PUBLIC}/Receipt": self._server_stream(proofs.receipt, query_failure),
            f"{PUBLIC}/Checkpoint": self._unary(proofs.checkpoint, query_failure),
            f"{PUBLIC}/Policy": self._unary(proofs.policy, query_failure),
            **{method_of(kind): self._unary(self.consumers.method(kind), query_failure) for kind in REQUESTS},
            f"{LOG}/PostStream": self._both_streams(self.posting.post_stream),
            f"{LOG}/List": self._server_stream(reading.list_records),
            f"{LOG}/Tail": self._server_stream(reading.tail),
            f"{LOG}/Batches": self._server_stream(reading.batches),
            f"{LOG}/Status": self._unary(status.status),
            f"{LOG}/Principal": self._unary(self._gate.access.describe),
            f"{CONTROL}/Promote": self._unary(self._control.promote),
            f"{CONTROL}/Switchover": self._unary(self._control.switchover),
            f"{REPLICATION}/Replicate": self._both_streams(acceptor.replicate),
            f"{REPLICATION}/Status": self._unary(status.status),
            f"{REPLICATION}/Batches": self._server_stream(self._repair.batches),
            f"{REPLICATION}/Base": self._unary(self._repair.base),
            f"{REPLICATION}/End": self._unary(self._repair.end),
            f"{REPLICATION}/Audit": self._server_stream(self.auditing.audit),
            f"{REPLICATION}/Cosign": self._unary(self._cosigner.handle),
            f"{REPLICATION}/Checkpoint": self._unary(proofs.checkpoint_here),
            f"{HEALTH}/Check": self._unary(self.health.check),
            f"{HEALTH}/Watch": self._server_stream(self.health.watch),
        }
        if self._live.config.reflection:
            modules = (public_pb2, timestamp_pb2, body_pb2, log_pb2, control_pb2, replication_pb2, health_pb2)
            files = [module.DESCRIPTOR for module in modules]
            methods[f"{REFLECTION}/ServerReflectionInfo"] = self._both_streams(Reflection(files).info)
        return methods

    def _unary(self, method: UnaryMethod, failed: ErrorEncoder = failure) -> Callable[[Rule], Any]:
        return lambda rule: grpc.stream_unary_rpc_method_handler(self._gate.unary(method, rule, failed=failed))

    def _unary_post(self, method: UnaryMethod) -> Callable[[Rule], Any]:
        unary = partial(self._gate.unary, method, failed=post_failure, began=self.posting.call_began)
        return lambda rule: grpc.stream_unary_rpc_method_handler(unary(rule))

    def _server_stream(self, method: StreamingMethod, failed: ErrorEncoder = failure) -> Callable[[Rule], Any]:
        return lambda rule: grpc.stream_stream_rpc_method_handler(self._gate.streaming(method, rule, failed=failed))

    def _both_streams(
        self, method: StreamingMethod, failed: ErrorEncoder = failure, interrupted: ErrorEncoder | None = None
    ) -> Callable[[Rule], Any]:
        return lambda rule: grpc.stream_stream_rpc_method_handler(
            self._gate.streaming(method, rule, many=True, failed=failed, interrupted=interrupted)
        )

    def end_untrusted(self) -> None:
        """End the streams on connections whose certificate is no longer trusted."""
        if self._tls is not None:
            self._gate.end_untrusted(self._tls.trusts)

    async def start(self) -> None:
        tls, config = self._tls, self._live.config
        if tls is None or config.tls is None:
            await _listen(self._server.add_insecure_port, config.listen, "listen or PORT")
        else:
            open_port, mutual_port = tls.server_credentials(mutual=False), tls.server_credentials(mutual=True)
            add = self._server.add_secure_port
            await _listen(lambda address: add(address, open_port), config.listen, "listen or PORT")
            await _listen(lambda address: add(address, mutual_port), config.tls.mutual_listen, "tls.mutual_listen")
        await self._server.start()

    async def stop(self, grace_s: float) -> None:
        """Send waiting audit events and answer open calls for up to ``grace_s`` seconds, then end all calls."""
        deadline = time.monotonic() + grace_s
        await self.auditing.flush(grace_s)
        self.posting.stopping = self._forwarder.stopping = True
        await self._runtime.drain(deadline - time.monotonic())
        await self._server.stop(STOP_CALLS_S)
        await self._forwarder.close()
        await self.checkpoints.close()


STOP_CALLS_S = 0.5  # for the last responses to be sent; tails and replication never end by themselves


async def _listen(add: Callable[[str], int], address: str, key: str) -> None:
    """Listen on every available IP address of HOST:PORT. Raises BusyError if there is none."""
    try:
        targets = await resolve(address)
    except ConnectionError as exc:
        raise BusyError(f"cannot listen on {address}: {exc}; or set {key} to an IP address") from exc
    added = [target for target in targets if _is_added(add, target)]
    if not added:
        why = "another program uses the port, or this host does not have the address"
        raise BusyError(f"cannot listen on {address}: {why}; change {key}")


def _is_added(add: Callable[[str], int], target: str) -> bool:
    """Return whether gRPC listens there: older releases return 0 if not, newer ones raise RuntimeError."""
    try:
        return add(target) != 0
    except RuntimeError:
        return False


def _is_relevant(record: logging.LogRecord) -> bool:
    """Return whether a log record of gRPC should be logged.

    Dropped are clients that left before their response, calls that ended because the node stops, and paths that are not
    UTF-8.
    """
    if record.msg == "Aborting method [%s] due to server stop.":
        return False
    exc = record.exc_info[1] if record.exc_info else None
    left = type(exc).__name__ == "ExecuteBatchError"  # gRPC has no public name for it
    return not left and not isinstance(exc, UnicodeDecodeError)
