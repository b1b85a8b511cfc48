"""JSON responses and RFC 9457 problem details."""

from __future__ import annotations

import math
from http import HTTPStatus

from aiohttp import web

from replicad.errors import Applied, BadRequest, ErrorVariant, InternalError, ServiceError, Unauthorized, Unavailable
from replicad.ingest.compression import Coding
from replicad.process.logger import get_logger
from replicad.text.json_text import to_json

#: Sent with every response. Records are private, and browsers must not interpret them as HTML or scripts.
HEADERS = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff", "Server": "replicad-gateway"}

_log = get_logger("replicad.gateway")


class MethodNotAllowed(BadRequest):
    """The path exists but does not support the request's HTTP method. ``allowed`` lists the supported methods."""

    code = 405
    name = "METHOD_NOT_ALLOWED"

    def __init__(self, allowed: str) -> None:
        super().__init__(f"method not allowed for this path; use {allowed}")
        self.allowed = allowed


class RequestTimeout(BadRequest):
    """The client was too slow or disconnected."""

    code = 408
    name = "REQUEST_TIMEOUT"


class IncompleteBody(BadRequest):
    """The connection closed or a framing error occurred before the body was complete."""


class UnsupportedEncoding(BadRequest):
    """The body's compression or content type is not supported."""

    code = 415
    name = "UNSUPPORTED_ENCODING"


def service_error(exc: Exception) -> ServiceError:
    """Convert an exception to a client-facing error. Unexpected exceptions are logged and their details withheld."""
    if not isinstance(exc, ServiceError):
        _log.error("call_failed", f"{type(exc).__name__} while handling a request", exc=exc)
    _forget_frames(exc)
    return exc if isinstance(exc, ServiceError) else InternalError("internal error; see the gateway's log")


def _forget_frames(exc: BaseException | None) -> None:
    """Clear the exception's tracebacks so that the request's buffers are freed immediately.

    A stack frame that references its own exception forms a cycle, which keeps the frame's locals alive until the next
    garbage collection. That can be a long wait, because service.py makes collections infrequent.
    """
    while exc is not None:
        exc.__traceback__ = None
        exc = exc.__context__


def json_response(text: str, *, status: int = 200, content_type: str = "application/json") -> web.Response:
    """Wrap serialized JSON in a response."""
    return web.Response(body=f"{text}\n".encode(), status=status, content_type=content_type, headers=HEADERS)


def problem_json(error: ServiceError, *, is_post: bool = False) -> str:
    """Serialize an error as JSON problem details. For a post, include ``applied`` and the message ID."""
    fields: dict[str, object] = {
        "type": "about:blank",
        "title": HTTPStatus(error.code).phrase,
        "status": error.code,
        "name": error.name,
        "detail": error.message,
    }
    if is_post:
        fields["applied"] = Applied.NO if error.applied is Applied.NOT_A_POST else error.applied
    if error.id:
        fields["id"] = error.id
    if error.variant == ErrorVariant.UNCONFIRMED:
        fields["unconfirmed"] = True
    if error.variant == ErrorVariant.INVALID_QUERY:
        fields["position"] = (error.offset or 0) + 1  # 1-based, as in the error message
    elif error.offset is not None:
        fields["offset"] = error.offset
    return to_json(fields)


def problem(error: ServiceError, *, is_post: bool = False) -> web.Response:
    """Return the response for an error."""
    text = problem_json(error, is_post=is_post)
    response = json_response(text, status=error.code, content_type="application/problem+json")
    if error.retry_after_s is not None or isinstance(error, Unavailable):
        response.headers["Retry-After"] = str(math.ceil(error.retry_after_s or 1))
    if isinstance(error, MethodNotAllowed):
        response.headers["Allow"] = error.allowed
    if isinstance(error, UnsupportedEncoding):
        response.headers["Accept-Encoding"] = ", ".join(Coding)  # RFC 9110, section 12.5.3
    if isinstance(error, Unauthorized):
        response.headers["WWW-Authenticate"] = 'Bearer realm="replicad"'
    return response
