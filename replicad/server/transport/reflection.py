"""gRPC server reflection v1 (grpc/doc/server-reflection.md), for tools such as grpcurl.

grpcio-reflection ships only the v1alpha messages, which are identical to v1 on the wire. We do not use its servicer
because it cannot resolve method names, as in ``grpcurl describe replicad.v1.Log.Post``.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence

import grpc
from google.protobuf.descriptor import FileDescriptor
from grpc_reflection.v1alpha import reflection_pb2 as pb

from replicad.log.parsing import parse_request
from replicad.server.transport.call import Call


class Reflection:
    """Implements gRPC reflection for the services in ``files``. The list must include all imported .proto files."""

    def __init__(self, files: Sequence[FileDescriptor]) -> None:
        self._files = files

    async def info(self, call: Call) -> AsyncGenerator[bytes, None]:
        """Serve the ServerReflectionInfo RPC."""
        while (request := await call.read()) is not None:
            yield self.respond(request)

    def respond(self, encoded: bytes) -> bytes:
        """Return the response to one reflection request. Raises BadRequest."""
        request = parse_request(pb.ServerReflectionRequest, encoded)
        response = pb.ServerReflectionResponse(valid_host=request.host)
        response.original_request.CopyFrom(request)
        kind = request.WhichOneof("message_request")
        if kind == "list_services":
            for file in self._files:
                for service in file.services_by_name.values():
                    response.list_services_response.service.add(name=service.full_name)
        elif requested := self._requested_file(request):
            for file in (requested, *requested.dependencies):
                response.file_descriptor_response.file_descriptor_proto.append(file.serialized_pb)
        else:
            code = grpc.StatusCode.NOT_FOUND if kind else grpc.StatusCode.INVALID_ARGUMENT
            number, _ = code.value
            response.error_response.error_code = number
            response.error_response.error_message = "unknown file or symbol, or unsupported request"
        return response.SerializeToString()

    def _requested_file(self, request: pb.ServerReflectionRequest) -> FileDescriptor | None:
        for file in self._files:
            if file.name == request.file_by_filename or _defines(file, request.file_containing_symbol):
                return file
        return None


def _defines(file: FileDescriptor, symbol: str) -> bool:
    """Return whether ``symbol`` is a service, message or enum defined in the file, or is nested in one."""
    if not symbol.startswith(f"{file.package}."):
        return False
    name, _, _ = symbol.removeprefix(f"{file.package}.").partition(".")
    return name in file.services_by_name or name in file.message_types_by_name or name in file.enum_types_by_name
