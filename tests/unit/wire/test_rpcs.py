"""Check that the RPC table matches the definitions in proto/."""

from __future__ import annotations

from google.protobuf.descriptor_pb2 import FileDescriptorProto, MethodDescriptorProto
from google.protobuf.message import Message
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

from replicad.v1 import log_pb2 as public_pb2
from replicad.wire import rpcs
from replicad.wire.rpcs import Shape
from replicad.wire.v1 import control_pb2, log_pb2, replication_pb2


def declared_methods() -> dict[str, MethodDescriptorProto]:
    methods = {}
    for module in (public_pb2, log_pb2, control_pb2, replication_pb2, health_pb2, reflection_pb2):
        file = FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
        package = file.package.replace("v1alpha", "v1")  # see replicad.server.transport.reflection
        for service in file.service:
            for method in service.method:
                methods[f"/{package}.{service.name}/{method.name}"] = method
    return methods


def test_the_table_has_each_declared_method_once() -> None:
    assert sorted(rpc.path for rpc in rpcs.ALL) == sorted(declared_methods())


def test_each_method_has_the_declared_messages_and_streams() -> None:
    declared = declared_methods()
    for rpc in rpcs.ALL:
        method = declared[rpc.path]
        assert method.client_streaming == (rpc.shape is Shape.BIDIRECTIONAL), rpc.path
        assert method.server_streaming == (rpc.shape in (Shape.SERVER_STREAM, Shape.BIDIRECTIONAL)), rpc.path
        if rpc.request is not Message:
            assert method.input_type == f".{rpc.request.DESCRIPTOR.full_name}"
            assert method.output_type == f".{rpc.response.DESCRIPTOR.full_name}"


def test_only_the_standard_services_need_no_token() -> None:
    assert {rpc for rpc in rpcs.ALL if rpc.needs_no_token} == {rpcs.HEALTH_CHECK, rpcs.HEALTH_WATCH, rpcs.REFLECTION}


def test_forwarder_supports_shape_of_every_forwarded_method() -> None:
    assert [rpc.path for rpc in rpcs.ALL if rpc.is_forwarded and rpc.shape is Shape.SERVER_STREAM] == []
