"""Encode and decode service errors, as an ErrorDetail message or in the ``grpc-status-details-bin`` trailer."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import NamedTuple

from google.protobuf.any_pb2 import Any
from google.protobuf.message import Message
from grpc import StatusCode

from replicad.errors import SERVICE_ERRORS, Applied, InternalError, ServiceError
from replicad.wire.parsing import M, ParseError, parse
from replicad.wire.v1 import log_pb2, raw_pb2

#: The longest error message in trailers. Trailers contain it three times, encoded in up to three times its length, and
#: gRPC drops trailers of more than 8 KiB.
TEXT_BYTES = 1000
MAX_RETRY_AFTER_MS = (1 << 32) - 1  # the field is a uint32


class Failure(NamedTuple):
    """The end of a failed call: its gRPC status, and the value of the ``grpc-status-details-bin`` trailer."""

    code: StatusCode
    text: str
    trailer: bytes


def error_to_detail(error: ServiceError) -> log_pb2.ErrorDetail:
    """Encode an error so that the receiver can raise the same one."""
    detail = log_pb2.ErrorDetail(
        code=error.code,
        name=error.name,
        applied=error.applied.value,
        message=_encodable(error.message),
        nodes=error.nodes,
        master=error.master,
        master_address=error.master_address,
    )
    if error.offset is not None:
        detail.offset = error.offset
    if error.retry_after_s is not None:  # rounded up: a retry that is too early is refused again
        detail.retry_after_ms = min(max(0, math.ceil(error.retry_after_s * 1000)), MAX_RETRY_AFTER_MS)
    return detail


def error_from_detail(detail: log_pb2.ErrorDetail) -> ServiceError:
    """Return the error that the detail describes.

    A name that this release does not know becomes an InternalError that quotes it. ``applied`` is always the sender's.
    """
    kind = SERVICE_ERRORS.get(detail.name)
    message = detail.message if kind is not None else f"{detail.code} {detail.name}: {detail.message}"
    error = (kind or InternalError)(
        message,
        offset=detail.offset if detail.HasField("offset") else None,
        nodes=detail.nodes,
        master=detail.master,
        master_address=detail.master_address,
        retry_after_s=detail.retry_after_ms / 1000 if detail.retry_after_ms else None,
    )
    error.applied = _applied(detail.applied)
    return error


def status_trailer(error: ServiceError) -> bytes:
    """Return the value of the ``grpc-status-details-bin`` trailer: a google.rpc.Status with one ErrorDetail."""
    text, content = status_text(error), error_to_detail(error)
    content.message = text
    return pack_trailer(StatusCode[error.grpc_status], text, content)


def failure(error: ServiceError) -> Failure:
    """Return how a call of an internal service ends with this error."""
    return Failure(StatusCode[error.grpc_status], status_text(error), status_trailer(error))


def pack_trailer(code: StatusCode, text: str, detail: Message) -> bytes:
    """Encode a google.rpc.Status with one detail."""
    packed = Any()
    packed.Pack(detail)
    return raw_pb2.RpcStatus(code=code.value[0], message=text, details=[packed]).SerializeToString()


def unpack_trailer(kind: type[M], trailer: bytes) -> M | None:
    """Return the detail of this type in a google.rpc.Status, or None if there is no valid one."""
    with suppress(ParseError):
        for detail in parse(raw_pb2.RpcStatus, trailer).details:
            if detail.type_url == f"type.googleapis.com/{kind.DESCRIPTOR.full_name}":
                return parse(kind, detail.value)
    return None


def status_text(error: ServiceError) -> str:
    """Return the error's message for trailers: at most TEXT_BYTES, cut if it is longer."""
    encoded = _encodable(error.message).encode()
    return (
        encoded.decode() if len(encoded) <= TEXT_BYTES else encoded[: TEXT_BYTES - 4].decode(errors="ignore") + " ..."
    )


def error_from_trailer(trailer: bytes) -> ServiceError | None:
    """Return the error in the trailer, or None if there is no valid ErrorDetail in it."""
    detail = unpack_trailer(log_pb2.ErrorDetail, trailer)
    return None if detail is None else error_from_detail(detail)


def _applied(text: str) -> Applied:
    try:
        return Applied(text)
    except ValueError:
        return Applied.UNKNOWN


def _encodable(text: str) -> str:
    """Escape what UTF-8 cannot encode (lone surrogates, as in file names), so that every error can be sent."""
    return text.encode("utf-8", "backslashreplace").decode("utf-8")
