"""Open the metrics port if the config has one."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import TYPE_CHECKING

from replicad.config.live import LiveConfig
from replicad.daemon.metrics.meter import Meter
from replicad.daemon.server import Server
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger
from replicad.services.audit.auditor import Auditor
from replicad.services.status import NodeState
from replicad.transport.tls import NodeTls

if TYPE_CHECKING:
    from replicad.daemon.metrics.port import MetricsPort


class Monitoring:
    """The metrics port and its measurements. Without the section metrics in the config, no method does anything."""

    def __init__(
        self, live: LiveConfig, runtime: Runtime, server: Server, audit: Auditor, node_state: Callable[[], NodeState]
    ) -> None:
        self._config, self._server = live.config.metrics, server
        self._meter = Meter(live, runtime, server, audit, node_state)
        self._port: MetricsPort | None = None

    def start(self, *, tls: NodeTls | None, log: Logger) -> None:
        """Open the port. Raises BusyError."""
        if self._config is not None:
            from replicad.daemon.metrics.port import MetricsPort  # noqa: PLC0415 - its libraries take time and memory

            self._port = MetricsPort(self._config, self._meter, self._server, tls=tls, log=log)

    @property
    def listener(self) -> socket.socket | None:
        """The socket of the port."""
        return self._port.http.listener if self._port else None

    async def run(self) -> None:
        """Measure until cancelled."""
        if self._port is not None:
            await self._meter.run()

    def stop(self) -> None:
        """Close the port, without waiting for open requests."""
        if self._port is not None:
            self._port.http.close()
