"""gRPC server reflection v1 (grpc/doc/server-reflection.md), for tools such as grpcurl."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Sequence

import grpc
from google.protobuf.descriptor import FileDescriptor

from replicad.log.parsing import parse_request
from replicad.transport.gate import Context
from replicad.wire.v1 import reflection_pb2 as pb


class Reflection:
    """Describes the services that are defined in ``files``, which include all files that they import."""

    def __init__(self, files: Sequence[FileDescriptor]) -> None:
        self._files = files

    async def info(self, requests: AsyncIterator[bytes], context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle ServerReflectionInfo."""
        del context, author
        async for data in requests:
            request = parse_request(pb.ServerReflectionRequest, data)
            response = pb.ServerReflectionResponse(valid_host=request.host)
            response.original_request.CopyFrom(request)
            self._answer(request, response)
            yield response.SerializeToString()

    def _answer(self, request: pb.ServerReflectionRequest, response: pb.ServerReflectionResponse) -> None:
        kind = request.WhichOneof("message_request")
        if kind == "list_services":
            for file in self._files:
                for service in file.services_by_name.values():
                    response.list_services_response.service.add(name=service.full_name)
            return
        for file in self._files:
            if file.name == request.file_by_filename or _defines(file, request.file_containing_symbol):
                described = response.file_descriptor_response.file_descriptor_proto
                described.extend(each.serialized_pb for each in (file, *file.dependencies))
                return
        code = grpc.StatusCode.NOT_FOUND if kind else grpc.StatusCode.INVALID_ARGUMENT
        response.error_response.error_code = code.value[0]
        response.error_response.error_message = "this node does not describe that"


def _defines(file: FileDescriptor, symbol: str) -> bool:
    """Return whether the file defines the service, message or enum ``symbol``, or one that has it as a part."""
    name = symbol.removeprefix(f"{file.package}.").partition(".")[0]
    return symbol.startswith(f"{file.package}.") and (
        name in file.services_by_name or name in file.message_types_by_name or name in file.enum_types_by_name
    )
