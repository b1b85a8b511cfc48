"""A third-party program: gRPC's own health and reflection stubs, without any code of replicad. Run as a script."""

from __future__ import annotations

import json
import sys
from typing import Any

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase


class V1Channel:
    """A channel for the stubs of grpcio-reflection, which only know v1alpha: v1 has the same messages."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._channel = channel

    def stream_stream(self, method: str, *args: Any, **options: Any) -> Any:
        return self._channel.stream_stream(method.replace(".v1alpha.", ".v1."), *args, **options)


def main(address: str, token: str) -> None:
    with grpc.insecure_channel(address) as channel:
        health = health_pb2_grpc.HealthStub(channel)  # type: ignore[no-untyped-call]
        found: dict[str, object] = {}
        for service in ("", "replicad.v1.Log"):
            answer = health.Check(health_pb2.HealthCheckRequest(service=service), timeout=10)
            found[f"health of {service!r}"] = health_pb2.HealthCheckResponse.ServingStatus.Name(answer.status)
        watch = health.Watch(health_pb2.HealthCheckRequest(service="no.such"), timeout=10)
        found["watch of an unknown one"] = health_pb2.HealthCheckResponse.ServingStatus.Name(next(watch).status)
        watch.cancel()

        described = ProtoReflectionDescriptorDatabase(V1Channel(channel))  # type: ignore[arg-type]
        found["services"] = sorted(described.get_services())
        pool = DescriptorPool(described)
        log = pool.FindServiceByName("replicad.v1.Log")
        found["methods"] = sorted(method.name for method in log.methods)
        # Like grpcurl: build a call only from server reflection.
        post = log.methods_by_name["Post"]
        request = GetMessageClass(post.input_type)(id="from-a-stranger", payload=b"hello", write_concern="all")
        call: grpc.UnaryUnaryMultiCallable[Any, Any] = channel.unary_unary(
            "/replicad.v1.Log/Post",
            request_serializer=lambda message: message.SerializeToString(),
            response_deserializer=GetMessageClass(post.output_type).FromString,
        )
        answer = call(request, timeout=10, metadata=(("authorization", f"Bearer {token}"),))
        found["posted"] = [answer.nodes, answer.duplicate]
    print(json.dumps(found))


main(sys.argv[1], sys.argv[2])
