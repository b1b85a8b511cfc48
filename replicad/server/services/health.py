"""Node liveness and readiness, exposed through the standard gRPC health service (grpc/doc/health-checking.md).

The service is unauthenticated because health checkers do not send a token. We do not use the servicer of
grpcio-health-checking, because readiness is computed for each request and the node's RPC limits must apply.

The service name in a request selects the check. POSTS checks whether a post sent to this node can commit, directly or
through forwarding. MASTER is the same but fails on a worker. SYNC checks whether this node is in sync, so that another
node can safely be restarted.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

from grpc_health.v1 import health_pb2 as pb

from replicad.core.effects import Obstacle
from replicad.core.worker import Worker
from replicad.errors import (
    NotFound,
)
from replicad.log.parsing import parse_request
from replicad.process.metric import Metric, Values
from replicad.server.node.runtime import Runtime
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service
from replicad.server.transport.call import Call, Methods
from replicad.wire import rpcs
from replicad.wire.health import MASTER, POSTS, SYNC

#: Supported service names. All except POSTS, SYNC and MASTER are liveness checks.
SERVICES = ("", POSTS, SYNC, MASTER, "replicad.v1.Log", "replicad.wire.v1.Log", "replicad.wire.v1.Replication")
WATCH_S = 0.1  # Watch must poll, because no event signals the loss of readiness when heartbeats stop

_STATUS = pb.HealthCheckResponse

#: Unauthenticated clients see these messages, so they must not contain names or paths.
_OBSTACLES = {
    Obstacle.NOT_OPEN: "the master is {state}",
    Obstacle.DISK_FULL: "the master's disk is full",
    Obstacle.DISK_STALLED: "the master's disk is stalled",
    Obstacle.MIN_NODES: "the master can reach fewer voters than min_nodes",
    Obstacle.NO_MAJORITY: "the master has no majority",
    Obstacle.WRITE_CONCERN: "too few voters are available to satisfy write_concern.default",
}


def why_no_posts(runtime: Runtime) -> str:
    """Return the reason that a post to this node would fail with the default write concern, or "" if there is none."""
    machine = runtime.machine
    if runtime.is_changing_role:
        return "the node is changing roles"
    if not isinstance(machine, Worker):
        obstacle = machine.obstacle
        return _OBSTACLES[obstacle].format(state=machine.state.value) if obstacle else ""
    now = asyncio.get_running_loop().time()
    if not machine.known_master(now):
        return "the node has no contact with a master"
    if not machine.is_replicating(now):
        return "the node is not replicating from the master"
    if not machine.can_reach_master:
        return "the node cannot forward posts to the master"
    return "" if machine.master_can_commit else "the master cannot commit posts"


def why_not_in_sync(runtime: Runtime) -> str:
    """Return the reason that this node is not in sync, or "" if it is in sync.

    This check determines whether it is safe to restart another node.
    """
    machine = runtime.machine
    if runtime.monitor.observed.has_expired(machine.settings.node):
        return "the node's certificate has expired"
    if runtime.is_in_sync:
        return ""
    if not isinstance(machine, Worker):
        return why_no_posts(runtime)
    if not machine.is_replicating(asyncio.get_running_loop().time()):
        return "the node is not replicating from a master"
    if machine.election.unfit or runtime.monitor.observed.disk_of(machine.settings.node):
        return "the node's disk is full, corrupt or slow"
    return "the node has not caught up with the master"


class HealthService(Service):
    """The gRPC health service, which also backs the probes on the metrics port."""

    METRICS = (Metric("accepts_posts", "1 if a post with the default write concern can commit. Only on the master."),)

    def __init__(self, node: NodeContext) -> None:
        self._node = node

    def methods(self) -> Methods:
        return {rpcs.HEALTH_CHECK: self.check, rpcs.HEALTH_WATCH: self._watch}

    def metrics(self) -> Values:
        if self._node.acting_master is None:
            return {}
        return {"accepts_posts": not self.why_not_serving(POSTS)}

    def why_not_serving(self, service: str) -> str:
        """Return the reason that the health check for ``service`` fails, or "" if it passes."""
        runtime = self._node.runtime
        if self._node.is_stopping:
            return "the node is stopping"
        if service == MASTER and isinstance(runtime.machine, Worker):
            return "the node is a worker"
        if service in (POSTS, MASTER):
            return why_no_posts(runtime)
        if service == SYNC:
            return why_not_in_sync(runtime)
        return ""

    def _response(self, service: str) -> bytes:
        if service not in SERVICES:
            return _STATUS(status=_STATUS.SERVICE_UNKNOWN).SerializeToString()
        status = _STATUS.NOT_SERVING if self.why_not_serving(service) else _STATUS.SERVING
        return _STATUS(status=status).SerializeToString()

    async def check(self, call: Call) -> bytes:
        """Handle Check: return the current status of the requested service."""
        service = parse_request(pb.HealthCheckRequest, call.request).service
        if service not in SERVICES:
            raise NotFound(f"unknown service {service[:64]!r}")
        return self._response(service)

    async def _watch(self, call: Call) -> AsyncGenerator[bytes, None]:
        """Handle Watch: send the current status, then an update whenever it changes.

        Unlike Check, Watch accepts unknown service names, as the health checking protocol specifies.
        """
        service = parse_request(pb.HealthCheckRequest, call.request).service
        last_response = None
        while True:
            response = self._response(service)
            if response != last_response:
                yield response
                last_response = response
            await asyncio.sleep(WATCH_S)
