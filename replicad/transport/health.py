"""The standard gRPC health service (grpc/doc/health-checking.md): SERVING while this node does the work of its role.

It needs no authentication, because health checks have no token.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

from replicad.errors import NotFound
from replicad.transport.gate import Context
from replicad.wire.parsing import parse_request
from replicad.wire.v1 import health_pb2 as pb

SERVICES = ("", "replicad.v1.Log", "replicad.wire.v1.Log", "replicad.wire.v1.Replication")
_STATUS = pb.HealthCheckResponse


class Health:
    """1. "" (the node) and each service always have the same status; other services are unknown."""

    def __init__(self) -> None:
        self._serving = False
        self._changed = asyncio.Event()  # a new one after each change

    def set_serving(self, serving: bool) -> None:
        if serving != self._serving:
            self._serving = serving
            self._changed.set()
            self._changed = asyncio.Event()

    def _status(self) -> int:
        return _STATUS.SERVING if self._serving else _STATUS.NOT_SERVING

    async def check(self, request: bytes, author: str) -> bytes:
        """Handle Check."""
        del author
        service = parse_request(pb.HealthCheckRequest, request).service
        if service not in SERVICES:
            raise NotFound(f"this node has no service {service[:64]!r}")
        return _STATUS(status=self._status()).SerializeToString()  # type: ignore[arg-type]

    async def watch(self, request: bytes, context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle Watch: send the status now and at each change. The protocol also allows unknown services here."""
        del context, author
        service = parse_request(pb.HealthCheckRequest, request).service
        if service not in SERVICES:
            yield _STATUS(status=_STATUS.SERVICE_UNKNOWN).SerializeToString()
            await asyncio.get_running_loop().create_future()  # never: the services do not change
        while True:
            changed = self._changed
            yield _STATUS(status=self._status()).SerializeToString()  # type: ignore[arg-type]
            await changed.wait()
