"""Close abusive client connections, and report metrics about connections and limits."""

from __future__ import annotations

from replicad.process.metric import Metric, Values
from replicad.security.roles import REASONS
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service
from replicad.server.transport.forwarding import Forwarder
from replicad.server.transport.gate import Gate
from replicad.server.transport.sockets import Sockets


class ConnectionService(Service):
    """Watches the clients' sockets."""

    METRICS = (
        Metric("forwarding_failures_total", "Requests that this worker failed to forward to the master.", "counter"),
        Metric("connections", "Client connections with active requests."),
        Metric("connections_limit", "The value of limits.connections."),
        Metric("sockets", "Open connections, active or idle, on the gRPC port with the most connections."),
        Metric("sockets_limit", "The value of limits.sockets, reduced if necessary to fit the open file limit."),
        Metric("limits_reached_total", "Times a client was rejected, throttled or disconnected.", "counter", "limit"),
        Metric("authentication_failures_total", "Requests with a rejected token or certificate.", "counter", "reason"),
        Metric("access_denials_total", "Authenticated requests that were denied (403).", "counter", "principal"),
    )

    def __init__(self, node: NodeContext, gate: Gate, forwarder: Forwarder) -> None:
        self._node = node
        self._gate = gate
        self._forwarder = forwarder
        self._sockets = Sockets(node.live, gate)

    async def run(self) -> None:
        await self._sockets.run()

    def metrics(self) -> Values:
        gate = self._gate
        return {
            "forwarding_failures_total": self._forwarder.failures,
            "connections": gate.limits.connections,
            "connections_limit": self._node.config.limits.connections,
            "sockets": self._sockets.count,
            "sockets_limit": self._sockets.limit,
            "limits_reached_total": dict(gate.limit_log.counts),
            "authentication_failures_total": {**dict.fromkeys(REASONS, 0), **gate.rejected_logins},
            "access_denials_total": {**dict.fromkeys(gate.access.principals.names, 0), **gate.traces.denials},
        }
