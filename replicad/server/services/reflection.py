"""gRPC reflection, for tools such as grpcurl."""

from __future__ import annotations

from google.protobuf import timestamp_pb2
from grpc_health.v1 import health_pb2

from replicad.log.v1 import body_pb2
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service
from replicad.server.transport.call import Methods
from replicad.server.transport.reflection import Reflection
from replicad.v1 import log_pb2 as public_pb2
from replicad.wire import rpcs
from replicad.wire.v1 import control_pb2, log_pb2, replication_pb2

_REFLECTED = (public_pb2, timestamp_pb2, body_pb2, log_pb2, control_pb2, replication_pb2, health_pb2)


class ReflectionService(Service):
    """Describes the node's APIs, if the configuration allows it."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node

    def methods(self) -> Methods:
        if not self._node.config.reflection:
            return {}
        return {rpcs.REFLECTION: Reflection([module.DESCRIPTOR for module in _REFLECTED]).info}
