"""Call the cluster. A call that fails for a temporary reason is repeated on the next node, until its time is up."""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress

from replicad.admin.status import Answer, survey
from replicad.client.settings import stays_here
from replicad.client.types import Status
from replicad.config.model import MAX_NODES
from replicad.errors import Applied, Forbidden, OutcomeUnknown, ServiceError, Unavailable
from replicad.gateway.links import Link
from replicad.net.backoff import backoff_s
from replicad.transport.guard import AUTH_DELAY_S, LOCKED_OUT
from replicad.v1 import log_pb2 as pb

TIMEOUT_S = 20.0  # for all attempts of a call: several elections, and less than the 30 s of many HTTP clients
ANSWER_S = 1.0  # more for the last attempt, so that the master's own timeout is reported
IDLE_PAGES = 5  # empty responses of a Tail in a row, after which the stream moves: its node may be cut off
STRAGGLER_S = 1.0  # a node whose status comes this much later than the first one counts as unreachable
PAUSE_LOW_S, PAUSE_HIGH_S = 0.02, 0.5  # between two attempts

_RANDOM = random.SystemRandom()


class Nodes:
    """1. Calls go to one node until it fails. That node forwards them to the master if necessary.
    2. Nodes that the gateway only knows from other nodes are asked for their status, and for nothing else.
    """

    def __init__(self, addresses: Sequence[str], *, ca: bytes) -> None:
        self.ca = ca  # empty for no TLS; a new one closes all connections
        self._links = [Link(address, ca=lambda: self.ca) for address in addresses]
        self._learned: dict[Link, asyncio.Task[None]] = {}
        self._surveys: dict[str, asyncio.Task[dict[str, Answer]]] = {}  # those that are running, by token
        self._tasks = asyncio.TaskGroup()

    async def run(self) -> None:
        """Stay connected to all nodes until cancelled."""
        async with self._tasks:
            for link in self._links:
                self._tasks.create_task(link.run())

    @property
    def why_not_ready(self) -> str:
        """Why a post with the default write concern cannot commit, by the last health checks; "" if it can."""
        if self._link().fault:
            return "no node answers; see the gateway's log"
        is_ready = any(link.is_ready and not link.fault for link in self._links)
        return "" if is_ready else "the cluster accepts no posts; see /v1/status"

    async def prove(self, token: str, *, timeout_s: float) -> None:
        """Return if a node knows this token, whatever its roles. Raises Unauthorized or another ServiceError."""

        async def attempt(link: Link, _: float) -> bytes:
            # A short timeout would let a guesser skip the delay with which a node answers wrong tokens.
            return await link.call("Status", b"", token=token, proven=False, timeout_s=2 * AUTH_DELAY_S)

        with suppress(Forbidden):
            await self._query(attempt, timeout_s)

    async def post(self, token: str, request: pb.PostRequest) -> pb.PostResponse:
        """Post within ``request.timeout_ms``, or TIMEOUT_S. An error's ``applied`` covers all attempts."""
        maybe_applied = False

        async def attempt(link: Link, left_s: float) -> bytes:
            nonlocal maybe_applied
            if request.timeout_ms:
                request.timeout_ms = max(1, int(left_s * 1000))
            try:
                data = request.SerializeToString()
                return await link.call("Post", data, token=token, proven=True, timeout_s=left_s + ANSWER_S)
            except ServiceError as exc:
                maybe_applied |= exc.applied is not Applied.NO
                raise

        try:
            return pb.PostResponse.FromString(await self._retry(attempt, request.timeout_ms / 1000 or TIMEOUT_S))
        except ServiceError as exc:
            if maybe_applied and exc.applied not in (Applied.YES, Applied.UNKNOWN):
                text = f"an attempt got no answer, and the last one failed: {exc.message}; post the same id again"
                raise OutcomeUnknown(text) from exc
            raise

    async def list_records(self, token: str, request: pb.ListRequest) -> pb.ListResponse:
        """Return a page of records. Raises ServiceError."""
        return pb.ListResponse.FromString(await self._read("List", request.SerializeToString(), token))

    async def survey(self, token: str) -> dict[str, Answer]:
        """Return the status of all nodes by address, the node in use first. Raises ServiceError if there is none.

        Concurrent calls with one token share a survey. A node that does not know the token delays each answer, and
        would lock the gateway out if many of them waited.
        """

        def forget(task: asyncio.Task[dict[str, Answer]]) -> None:
            del self._surveys[token]
            if not task.cancelled():
                task.exception()  # or asyncio logs it if all callers have left

        if token not in self._surveys:
            self._surveys[token] = asyncio.create_task(self._survey(token))
            self._surveys[token].add_done_callback(forget)
        return await asyncio.shield(self._surveys[token])

    async def _survey(self, token: str) -> dict[str, Answer]:
        async def ask(address: str) -> Status:
            try:
                async with asyncio.timeout(2 * AUTH_DELAY_S):  # a node delays its refusal of a revoked token
                    return await self._link_to(address).status(token=token)
            except TimeoutError:
                raise Unavailable(f"{address}: no answer in time") from None

        addresses = [link.address for link in (*self._links, *self._learned)]
        answers = await survey(ask, addresses, straggler_s=STRAGGLER_S)
        named = {node.address for each in answers.values() if isinstance(each, Status) for node in each.nodes}
        for link in [link for link in self._learned if link.address not in named]:
            self._learned.pop(link).cancel()
        return answers

    def _link_to(self, address: str) -> Link:
        """Return the link to a node, also if ``--address`` does not name it. Raises Unavailable."""
        if link := next((link for link in (*self._links, *self._learned) if link.address == address), None):
            return link
        if len(self._learned) >= MAX_NODES or not (self.ca or stays_here(address)):
            raise Unavailable(f"{address}: not asked; the gateway's --address does not name it")
        link = Link(address, ca=lambda: self.ca)
        self._learned[link] = self._tasks.create_task(link.run())
        return link

    async def tail(self, token: str, request: pb.TailRequest) -> AsyncGenerator[Sequence[pb.Record], None]:
        """Yield each record once, in order, and an empty list about once a second. Raises ServiceError.

        After the first response, only a refusal ends it: the gateway waits for the cluster as long as the caller does.
        """
        deadline, failures, link = time.monotonic() + TIMEOUT_S, 0, self._link()
        while True:
            try:
                async with aclosing(_follow(link, token, request)) as pages:
                    async for records in pages:
                        deadline, failures = math.inf, 0
                        yield records
            except ServiceError as exc:
                await self._pause(link, _of_query(exc), failures, deadline)
                failures, link = failures + 1, self._link()
                if deadline == math.inf:
                    yield []
            else:
                link = self._link(start=self._links.index(link) + 1)

    async def _read(self, method: str, request: bytes, token: str) -> bytes:
        async def attempt(link: Link, left_s: float) -> bytes:
            return await link.call(method, request, token=token, proven=True, timeout_s=left_s + ANSWER_S)

        return await self._query(attempt, TIMEOUT_S)

    async def _query(self, attempt: Callable[[Link, float], Awaitable[bytes]], timeout_s: float) -> bytes:
        try:
            return await self._retry(attempt, timeout_s)
        except OutcomeUnknown as exc:
            raise _of_query(exc) from exc

    async def _retry(self, attempt: Callable[[Link, float], Awaitable[bytes]], timeout_s: float) -> bytes:
        """Return the first response of ``attempt(link, seconds left)``. Raises the last error."""
        deadline, failures = time.monotonic() + timeout_s, 0
        while True:
            link = self._link()
            try:
                return await attempt(link, max(0, deadline - time.monotonic()))
            except ServiceError as exc:
                await self._pause(link, exc, failures, deadline)
                failures += 1

    def _link(self, start: int = 0) -> Link:
        """Return the first node from ``start`` on that answers, if there is one."""
        links = self._links[start:] + self._links[:start]
        return next((link for link in links if not link.fault), links[0])

    async def _pause(self, link: Link, error: ServiceError, failures: int, deadline: float) -> None:
        """Put the failed node last, and wait for the next attempt. Raises ``error`` if there is none."""
        # Another 429 is the caller's own rate limit. It applies on every node, and the caller must slow down.
        if (error.code < 500 and error.message != LOCKED_OUT) or error.applied is Applied.YES:
            raise error
        self._links.sort(key=lambda each: each is link)
        pause_s = backoff_s(failures, low_s=PAUSE_LOW_S, high_s=PAUSE_HIGH_S, rng=_RANDOM)
        if time.monotonic() + pause_s >= deadline:
            raise error
        await asyncio.sleep(pause_s)


async def _follow(link: Link, token: str, request: pb.TailRequest) -> AsyncGenerator[Sequence[pb.Record], None]:
    """Yield the records of one node, and advance ``request.from_offset``, until it is idle. Raises ServiceError."""
    idle_pages = 0
    async with aclosing(link.tail(request.SerializeToString(), token=token)) as responses:
        async for response in responses:
            page = pb.TailResponse.FromString(response)
            idle_pages = idle_pages + 1 if page.next_offset == request.from_offset else 0
            request.from_offset = page.next_offset
            yield page.records
            if idle_pages >= IDLE_PAGES:
                return


def _of_query(error: ServiceError) -> ServiceError:
    """Return the error of a call that changes nothing: without an answer, the cluster is just unavailable."""
    return Unavailable(error.message, retry_after_s=1) if isinstance(error, OutcomeUnknown) else error
