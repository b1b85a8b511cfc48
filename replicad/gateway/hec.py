"""Paths and responses of Splunk's HTTP Event Collector (HEC) protocol. ingest/hec.py parses the request bodies."""

from __future__ import annotations

from aiohttp import web

from replicad.errors import RateLimited, ServiceError, Unavailable
from replicad.gateway.problems import HEADERS, problem
from replicad.ingest import HEC_EVENT_PATH, HEC_RAW_PATH
from replicad.text.json_text import to_json

HEALTH_PATH = "/services/collector/health"

_SUFFIXES = ("", "/", "/1.0", "/1.0/")
#: The endpoint for each spelling of a path.
PATHS = {
    **{path + suffix: path for path in (HEC_EVENT_PATH, HEC_RAW_PATH, HEALTH_PATH) for suffix in _SUFFIXES},
    **{f"/services/collector{suffix}": HEC_EVENT_PATH for suffix in _SUFFIXES},
}

_INVALID_DATA = {"text": "Invalid data format", "code": 6}
_ERRORS = {
    401: {"text": "Token is required", "code": 2},
    403: {"text": "Invalid authorization", "code": 3},
    503: {"text": "Server is busy", "code": 9},
}


def success(**details: object) -> web.Response:
    """Return the response to a request whose events are committed."""
    return _ok({"text": "Success", "code": 0, **details})


def healthy() -> web.Response:
    """Return the response to a successful health check."""
    return _ok({"text": "HEC is healthy", "code": 17})


def failure(error: ServiceError) -> web.Response:
    """Return the response for an error."""
    if isinstance(error, RateLimited):  # HEC signals overload with 503, so its senders may not retry after 429
        error = Unavailable(error.message, retry_after_s=error.retry_after_s)
    response = problem(error)
    response.content_type = "application/json"
    response.body = to_json({**_ERRORS.get(error.code, _INVALID_DATA), "detail": error.message}).encode()
    return response


def _ok(fields: dict[str, object]) -> web.Response:
    # Without a final newline, the body also satisfies senders that compare it as a string.
    return web.Response(body=to_json(fields).encode(), content_type="application/json", headers=HEADERS)
