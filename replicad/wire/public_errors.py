"""Errors of the public API, whose gRPC status alone says whether a post was applied.

gRPC libraries generate UNAVAILABLE and RESOURCE_EXHAUSTED themselves, also after a request has arrived
(https://grpc.io/docs/guides/status-codes/). So these never mean "not applied" here.
"""

from __future__ import annotations

from typing import cast

from grpc import StatusCode
from grpc.aio import AioRpcError

from replicad.errors import Applied, OutcomeUnknown, ServiceError
from replicad.v1 import log_pb2 as pb
from replicad.wire.errors import Failure, error_from_detail, error_to_detail, pack_trailer, status_text, unpack_trailer
from replicad.wire.v1 import log_pb2 as internal

_APPLIED = {
    Applied.NOT_A_POST: pb.APPLIED_UNSPECIFIED,
    Applied.NO: pb.APPLIED_NO,
    Applied.YES: pb.APPLIED_YES,
    Applied.UNKNOWN: pb.APPLIED_UNKNOWN,
}


def public_detail(error: ServiceError, applied: Applied) -> pb.ErrorDetail:
    """Return the error as the public API describes it."""
    return pb.ErrorDetail(
        code=error.code,
        name=error.name,
        applied=_APPLIED[applied],
        message=status_text(error),
        offset=error.offset,
        master_address=error.master_address,
        retry_after_ms=error_to_detail(error).retry_after_ms,
    )


def post_failure(error: ServiceError) -> Failure:
    """Return how Post or PostStream ends with this error."""
    code = StatusCode[error.grpc_status]
    if error.applied is Applied.UNKNOWN:
        code = StatusCode.UNAVAILABLE
    elif code in (StatusCode.UNAVAILABLE, StatusCode.RESOURCE_EXHAUSTED):
        code = StatusCode.ABORTED
    return _failure(code, public_detail(error, error.applied))


def interrupted_posts_failure(error: ServiceError) -> Failure:
    """Return how a PostStream ends that the node interrupts: its unanswered requests may be applied."""
    return post_failure(OutcomeUnknown(f"the node ended the stream: {error.message}"))


def query_failure(error: ServiceError) -> Failure:
    """Return how any other method ends with this error."""
    code = StatusCode.UNAVAILABLE if isinstance(error, OutcomeUnknown) else StatusCode[error.grpc_status]
    return _failure(code, public_detail(error, Applied.NOT_A_POST))


def _failure(code: StatusCode, detail: pb.ErrorDetail) -> Failure:
    return Failure(code, detail.message, pack_trailer(code, detail.message, detail))


def error_of_call(failed: AioRpcError) -> ServiceError | None:
    """Return the error that a node has ended the call with, or None if the status is gRPC's own."""
    trailers = [value for key, value in failed.trailing_metadata() or () if key == "grpc-status-details-bin"]
    return error_from_public_trailer(cast(bytes, trailers[0])) if trailers else None


def error_from_public_trailer(trailer: bytes) -> ServiceError | None:
    """Return the error in the trailer, or None if there is no valid ErrorDetail in it."""
    detail = unpack_trailer(pb.ErrorDetail, trailer)
    if detail is None:
        return None
    fields = {field.name: value for field, value in detail.ListFields()}
    fields["applied"] = next((name for name, number in _APPLIED.items() if number == detail.applied), Applied.UNKNOWN)
    return error_from_detail(internal.ErrorDetail(**fields))
