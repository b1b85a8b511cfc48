"""Open the metrics port, if configured, and measure event loop lag."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from replicad.process.histogram import Histogram
from replicad.process.metric import Metric, Values
from replicad.server.services.context import NodeContext
from replicad.server.services.health import HealthService
from replicad.server.services.service import Service
from replicad.server.transport.gate import Gate

if TYPE_CHECKING:
    from replicad.server.daemon.metrics.port import MetricsPort

TICK_S = 0.25  # interval between event loop lag measurements


class Monitoring(Service):
    """Exposes the metrics of all services. Does nothing unless the config has a ``metrics`` section."""

    METRICS = (
        Metric("event_loop_lag_seconds", "Event loop timer delay, measured four times per second.", "histogram"),
    )

    def __init__(self, node: NodeContext, gate: Gate, health: HealthService) -> None:
        self._node = node
        self._gate = gate
        self._health = health
        self._loop_lag = Histogram()
        self._port: MetricsPort | None = None

    def open_port(self, services: Sequence[Service]) -> None:
        """Start serving the metrics of ``services``. Raises BusyError."""
        config = self._node.config.metrics
        if config is not None:
            from replicad.server.daemon.metrics.port import MetricsPort  # noqa: PLC0415 - expensive import (time and memory)

            self._port = MetricsPort(config, self._node, services, gate=self._gate, health=self._health)

    def close_port(self) -> None:
        """Stop serving, without waiting for in-flight requests."""
        if self._port is not None:
            self._port.http.close()

    async def run(self) -> None:
        """Measure event loop lag by checking how late a timer fires. Heartbeats and RPCs suffer the same delay."""
        if self._port is None:
            return
        while True:
            due = time.monotonic() + TICK_S
            await asyncio.sleep(TICK_S)
            self._loop_lag.observe(max(0.0, time.monotonic() - due))

    def metrics(self) -> Values:
        return {"event_loop_lag_seconds": self._loop_lag.copy()}
