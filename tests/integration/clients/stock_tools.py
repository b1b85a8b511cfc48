"""A script that accesses a node using only gRPC's stock health and reflection stubs, and no replicad code."""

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
    """Redirects grpcio-reflection, which supports only v1alpha, to the v1 service. The messages are identical."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._channel = channel

    def stream_stream(self, method: str, *args: Any, **options: Any) -> Any:
        return self._channel.stream_stream(method.replace(".v1alpha.", ".v1."), *args, **options)


def main(address: str, token: str) -> None:
    with grpc.insecure_channel(address) as channel:
        health = health_pb2_grpc.HealthStub(channel)  # type: ignore[no-untyped-call]
        results: dict[str, object] = {}
        for service in ("", "replicad.v1.Log"):
            response = health.Check(health_pb2.HealthCheckRequest(service=service), timeout=10)
            results[f"health of {service!r}"] = health_pb2.HealthCheckResponse.ServingStatus.Name(response.status)
        watch = health.Watch(health_pb2.HealthCheckRequest(service="no.such"), timeout=10)
        results["watch of an unknown one"] = health_pb2.HealthCheckResponse.ServingStatus.Name(next(watch).status)
        watch.cancel()

        descriptors = ProtoReflectionDescriptorDatabase(V1Channel(channel))  # type: ignore[arg-type]
        results["services"] = sorted(descriptors.get_services())
        pool = DescriptorPool(descriptors)
        log = pool.FindServiceByName("replicad.v1.Log")
        results["methods"] = sorted(method.name for method in log.methods)
        # Build the request from server reflection alone, as grpcurl does.
        post = log.methods_by_name["Post"]
        request = GetMessageClass(post.input_type)(id="from-a-stranger", payload=b"hello", write_concern="all")
        call: grpc.UnaryUnaryMultiCallable[Any, Any] = channel.unary_unary(
            "/replicad.v1.Log/Post",
            request_serializer=lambda message: message.SerializeToString(),
            response_deserializer=GetMessageClass(post.output_type).FromString,
        )
        response = call(request, timeout=10, metadata=(("authorization", f"Bearer {token}"),))
        results["posted"] = [response.nodes, response.duplicate]
    print(json.dumps(results))


main(sys.argv[1], sys.argv[2])
