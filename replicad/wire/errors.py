"""Encode and decode service errors, as an ErrorDetail message or in the ``grpc-status-details-bin`` trailer.

A failed RPC carries a gRPC status that any client understands, and a trailer from which our client reconstructs the
original exception. Both indicate whether a post was applied, that is, appended to the log.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import NamedTuple

from google.protobuf.any_pb2 import Any
from grpc import StatusCode
from grpc.aio import AioRpcError

from replicad.errors import SERVICE_ERRORS, Applied, InternalError, OutcomeUnknown, ServiceError
from replicad.log.limits import MAX_UINT32
from replicad.log.parsing import ParseError, parse
from replicad.v1 import log_pb2 as pb
from replicad.wire.v1 import raw_pb2

STATUS_TRAILER = "grpc-status-details-bin"
#: The maximum size of an error message. The trailers contain three copies, encoding can triple the length, and gRPC
#: drops trailers larger than 8 KiB.
TEXT_BYTES = 1000

_DETAIL_TYPE_URL = f"type.googleapis.com/{pb.ErrorDetail.DESCRIPTOR.full_name}"
_APPLIED_NUMBERS = {
    Applied.NOT_A_POST: pb.APPLIED_UNSPECIFIED,
    Applied.NO: pb.APPLIED_NO,
    Applied.YES: pb.APPLIED_YES,
    Applied.UNKNOWN: pb.APPLIED_UNKNOWN,
}
_APPLIED_BY_NUMBER = {number: applied for applied, number in _APPLIED_NUMBERS.items()}


class CallFailure(NamedTuple):
    """The gRPC status and STATUS_TRAILER value of a failed RPC."""

    code: StatusCode
    text: str
    trailer: bytes


def error_to_detail(error: ServiceError) -> pb.ErrorDetail:
    """Encode an error so that the receiver can reconstruct it."""
    retry_after_ms = math.ceil((error.retry_after_s or 0) * 1000)  # round up, or the retry would be rejected too
    return pb.ErrorDetail(
        code=error.code,
        name=error.name,
        applied=_APPLIED_NUMBERS[error.applied],
        message=_shorten(error.message),
        offset=error.offset,
        nodes=error.nodes,
        variant=error.variant,
        master=error.master,
        master_address=error.master_address,
        retry_after_ms=min(max(0, retry_after_ms), MAX_UINT32),
    )


def error_from_detail(detail: pb.ErrorDetail) -> ServiceError:
    """Reconstruct an error from its ErrorDetail.

    If the error name is not recognized, return an InternalError whose message includes that name. In either case, the
    result keeps the ``applied`` value from the ErrorDetail.
    """
    kind = SERVICE_ERRORS.get(detail.name)
    message = detail.message
    if kind is None:
        kind = InternalError
        message = f"{detail.code} {detail.name}: {detail.message}"
    error = kind(
        message,
        offset=detail.offset if detail.HasField("offset") else None,
        nodes=detail.nodes,
        variant=detail.variant,
        master=detail.master,
        master_address=detail.master_address,
        retry_after_s=detail.retry_after_ms / 1000 if detail.retry_after_ms else None,
    )
    error.applied = _APPLIED_BY_NUMBER.get(detail.applied, Applied.UNKNOWN)
    error.from_node = True
    return error


def error_from_trailer(trailer: bytes) -> ServiceError | None:
    """Return the error in a google.rpc.Status, or None if there is no valid ErrorDetail in it."""
    with suppress(ParseError):
        for detail in parse(raw_pb2.RpcStatus, trailer).details:
            if detail.type_url == _DETAIL_TYPE_URL:
                return error_from_detail(parse(pb.ErrorDetail, detail.value))
    return None


def error_of_call(failed: AioRpcError) -> ServiceError | None:
    """Return the error sent by the node, or None if gRPC itself generated the status."""
    for key, value in failed.trailing_metadata() or ():
        if key == STATUS_TRAILER and isinstance(value, bytes):
            return error_from_trailer(value)
    return None


def failure(error: ServiceError) -> CallFailure:
    """Encode an error for an internal RPC."""
    return _failure(StatusCode[error.grpc_status], error_to_detail(error))


def post_failure(error: ServiceError) -> CallFailure:
    """Encode an error for the public Post or PostStream RPC.

    The gRPC status code is chosen so that it alone tells the client whether the post may have been applied. UNAVAILABLE
    and RESOURCE_EXHAUSTED are never used to mean "not applied", because gRPC libraries can generate those codes even
    after a request has been delivered (https://grpc.io/docs/guides/status-codes/).
    """
    code = StatusCode[error.grpc_status]
    if error.applied is Applied.UNKNOWN:
        code = StatusCode.UNAVAILABLE
    elif code in (StatusCode.UNAVAILABLE, StatusCode.RESOURCE_EXHAUSTED):
        code = StatusCode.ABORTED
    return _failure(code, error_to_detail(error))


def interrupted_posts_failure(error: ServiceError) -> CallFailure:
    """Encode the error to send when the node closes a public PostStream.

    The error is OutcomeUnknown, because the stream's pending posts may have been applied.
    """
    return post_failure(OutcomeUnknown(f"the node closed the stream: {error.message}"))


def query_failure(error: ServiceError) -> CallFailure:
    """Encode an error for a public RPC other than a post."""
    detail = error_to_detail(error)
    detail.applied = pb.APPLIED_UNSPECIFIED
    # OutcomeUnknown means that a forwarding worker lost the master's response. The caller can simply retry.
    code = StatusCode.UNAVAILABLE if isinstance(error, OutcomeUnknown) else StatusCode[error.grpc_status]
    return _failure(code, detail)


def _failure(code: StatusCode, detail: pb.ErrorDetail) -> CallFailure:
    """Wrap the detail in a google.rpc.Status, the standard container for gRPC error details."""
    packed = Any()
    packed.Pack(detail)
    number, _name = code.value
    status = raw_pb2.RpcStatus(code=number, message=detail.message, details=[packed])
    return CallFailure(code, detail.message, status.SerializeToString())


def _shorten(text: str) -> str:
    """Truncate the text to TEXT_BYTES and escape lone surrogates, which can occur in file names."""
    encoded = text.encode("utf-8", "backslashreplace")
    if len(encoded) > TEXT_BYTES:
        ellipsis = b" ..."
        encoded = encoded[: TEXT_BYTES - len(ellipsis)] + ellipsis
    return encoded.decode(errors="ignore")  # truncation may have split a character
