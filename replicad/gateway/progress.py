"""The time limit and progress reports of queries that must search their whole range before they have a result."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterator
from itertools import chain
from typing import TypeVar

from aiohttp import web

from replicad.errors import ServiceError, Unavailable
from replicad.gateway.problems import HEADERS, problem_json
from replicad.gateway.responses import in_chunks, send, send_json, write, write_all

T = TypeVar("T")


class ProgressReporter:
    """Runs a query under a timeout and sends its JSON result.

    If the client asks for progress reports, the response consists of JSON lines, and each report restarts the timeout.
    The query still terminates, because its offset range is fixed, and it is canceled if the client disconnects.
    """

    def __init__(self, request: web.BaseRequest, *, is_reported: bool, timeout_s: float) -> None:
        self.start_by = asyncio.get_running_loop().time() + timeout_s
        self._request = request
        self._is_reported = is_reported and request.method != "HEAD"
        self._timeout_s = timeout_s
        self._timeout = asyncio.timeout_at(self.start_by)
        self._lines = web.StreamResponse(
            headers={**HEADERS, "Content-Type": "application/jsonl", "X-Accel-Buffering": "no"}
        )

    @property
    def has_sent_status(self) -> bool:
        return self._lines.prepared

    async def run(self, query: Awaitable[T]) -> T:
        """Return the query's result. Raises Unavailable on a timeout, rather than returning a partial result."""
        try:
            async with self._timeout:
                return await query
        except TimeoutError as exc:
            raise Unavailable(
                f"the query timed out after {self._timeout_s:g} s; narrow the query or the time range, or use"
                " replicad-cli, which has no such limit"
            ) from exc

    async def report(self, fraction: float) -> None:
        """Report how much of its range the running query has searched."""
        if self._is_reported and await write(self._request, self._lines, b'{"progress":%.3f}\n' % fraction):
            self._timeout.reschedule(asyncio.get_running_loop().time() + self._timeout_s)

    async def send_result(self, parts: Iterator[str]) -> web.StreamResponse:
        if not self._is_reported:
            return await send_json(self._request, parts)
        await write_all(self._request, self._lines, in_chunks(chain(parts, ["\n"])))
        return await send(self._request, self._lines)

    async def send_error(self, error: ServiceError) -> web.StreamResponse:
        """End a response whose status line has already been sent."""
        return await self.send_result(iter(['{"problem":', problem_json(error), "}"]))
