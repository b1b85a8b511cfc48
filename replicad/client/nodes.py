"""Choose a node, call it, and retry on the next one. The library, the command line and the gateway all call this way.

Only the stream of posts has a loop of its own (:mod:`replicad.client.post.poster`), with the same connections and
rules.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from random import Random
from typing import TypeVar

from replicad.client.availability import Availability
from replicad.client.connection import (
    LIST,
    POST,
    PUBLIC_POST_STREAM,
    Connection,
    Connections,
    ResponseStream,
    first_ready,
    read_response,
)
from replicad.client.cursors import Cursor, require_search
from replicad.client.retry import Route, expects_master, may_retry, next_delay
from replicad.client.types import RecordBatches
from replicad.errors import (
    Applied,
    InternalError,
    OffsetExpired,
    OutcomeUnknown,
    RateLimited,
    ServiceError,
    Unavailable,
)
from replicad.log.limits import MAX_UINT32
from replicad.log.parsing import malformed, parse_peer
from replicad.v1 import log_pb2 as pb
from replicad.wire.errors import error_from_detail

T = TypeVar("T")

#: Called with an error if no node has served a tail for the client's timeout, and with None when one does again.
OnOutage = Callable[[ServiceError | None], None]

TAIL_SILENCE_S = 10.0  # a node sends something on an idle tail each second
MIN_ATTEMPT_S = 1.0  # the shortest wait for an answer
GRACE_S = 1.0  # extra time for the last attempt of a post, so that the master's own timeout is reported
COSIGN_PART = 0.8  # of an attempt, for the master's wait for cosignatures
STALE_S = 5.0  # if all nodes are stale, one of them is used for this long before the others are asked again
EMPTY_BYTES = 64  # a response without records is smaller
MAX_DOUBLINGS = 6  # of a wait: enough for the largest record, 64 MiB, at 1 Mbit/s


class Nodes:
    """Sends calls to one node until it fails, then to the next one."""

    def __init__(
        self,
        addresses: Sequence[str],
        connections: Connections,
        *,
        timeout_s: float,
        attempt_s: float | None = None,
        retries: Callable[[ServiceError], bool] = may_retry,
        availability: Availability | None = None,
    ) -> None:
        """``timeout_s`` is for all attempts of a call, and ``attempt_s`` for one: by default an equal part per node,
        so that a node that hangs leaves time for the others. ``retries`` says whether an error is worth a retry.
        """
        self._rng = Random()  # noqa: S311 - jitter
        self.route = Route(addresses, self._rng)
        self._stale = _StaleNodes(self.route)
        self._connections, self._retries = connections, retries
        self._availability = availability or Availability(addresses)
        self._timeout_s, self._attempt_s = timeout_s, attempt_s or max(MIN_ATTEMPT_S, timeout_s / len(addresses))

    async def retry(self, attempt: Callable[[Connection, float], Awaitable[T]], timeout_s: float | None = None) -> T:
        """Return the first result of ``attempt(connection, seconds left)``. Raises the last ServiceError."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + (self._timeout_s if timeout_s is None else timeout_s)
        while True:
            address, candidates = self.route.current, self._candidates()
            try:
                connection = await first_ready(candidates, max(0.001, deadline - loop.time()))
                address = self.route.current = connection.address
                result = await attempt(connection, max(0.001, deadline - loop.time()))
            except ServiceError as error:
                if not self._retries(error):
                    raise
                delay_s = self._next_address(error, address)
                if loop.time() + delay_s >= deadline:
                    self._availability.failed(error)
                    raise
                await asyncio.sleep(delay_s)
            else:
                self.route.succeeded()
                self._availability.answered()
                return result

    async def query(
        self, method: str, request: bytes, *, token: str | None = None, timeout_s: float | None = None
    ) -> bytes:
        """Return the response to a request that changes nothing. Raises ServiceError."""

        return await self.retry(
            lambda connection, left_s: self._query_at(connection, method, request, token, left_s), timeout_s
        )

    async def _query_at(
        self, connection: Connection, method: str, request: bytes, token: str | None, left_s: float
    ) -> bytes:
        try:
            return await connection.unary(method, request, token=token, timeout_s=min(left_s, self._attempt_s))
        except OutcomeUnknown as exc:  # of a worker that has lost the master's answer
            raise Unavailable(exc.message) from exc

    async def cosigned(
        self, method: str, request: pb.ReceiptRequest | pb.CheckpointRequest, *, token: str | None = None
    ) -> bytes:
        """Return the response to a request for cosignatures, within ``request.timeout_ms`` if it has one.

        The master gives up before each attempt ends, so that the error names the nodes that are missing.
        """

        def attempt(connection: Connection, left_s: float) -> Awaitable[bytes]:
            request.timeout_ms = max(1, int(min(left_s, self._attempt_s * COSIGN_PART, MAX_UINT32 // 1000) * 1000))
            return self._query_at(connection, method, request.SerializeToString(), token, left_s + GRACE_S)

        return await self.retry(attempt, request.timeout_ms / 1000 or None)

    async def page(self, request: pb.ListRequest, *, token: str | None = None) -> pb.ListResponse:
        """Return a page of records, from a node that is in sync if there is one. Raises ServiceError, PeerError."""
        answered = ""

        async def attempt(connection: Connection, left_s: float) -> pb.ListResponse:
            nonlocal answered
            answered = connection.address
            page = parse_peer(
                pb.ListResponse, await self._query_at(connection, LIST, request.SerializeToString(), token, left_s)
            )
            if request.filter.text or request.newest_first or request.HasField("before_offset"):
                require_search(page)
            return page

        while True:
            page = await self.retry(attempt)
            if request.level == pb.LEVEL_LOCAL or not self._stale.leave(answered, is_stale=page.stale):
                return page

    async def post(self, request: pb.PostRequest, *, token: str | None = None) -> pb.PostResponse:
        """Post one message with a call of its own, within ``request.timeout_ms`` if it has one.

        Raises ServiceError, whose ``applied`` covers all attempts.
        """
        return await self._post(POST, request, partial(parse_peer, pb.PostResponse), token)

    async def post_batch(
        self, request: pb.PostStreamRequest, *, token: str | None = None
    ) -> list[pb.PostResponse | ServiceError]:
        """Post several messages with one call, and return a result for each. Otherwise as :meth:`post`.

        All messages are sent again if the error of one is worth a retry.
        """

        def results_of(data: bytes) -> list[pb.PostResponse | ServiceError]:
            response = parse_peer(pb.PostStreamResponse, data)
            if response.HasField("error"):
                raise error_from_detail(response.error)
            if len(response.results) != len(request.messages):
                raise malformed(f"{len(response.results)} results for {len(request.messages)} messages")
            results: list[pb.PostResponse | ServiceError] = [
                each.posted if each.HasField("posted") else error_from_detail(each.error) for each in response.results
            ]
            errors = [each for each in results if isinstance(each, ServiceError)]
            for error in filter(self._retries, errors):
                refused = sum(each.applied is Applied.NO for each in errors)
                raise error if refused == len(results) else OutcomeUnknown(error.message)
            return results

        return await self._post(PUBLIC_POST_STREAM, request, results_of, token)

    async def _post(
        self,
        method: str,
        request: pb.PostRequest | pb.PostStreamRequest,
        decode: Callable[[bytes], T],
        token: str | None,
    ) -> T:
        maybe_applied = False

        async def attempt(connection: Connection, left_s: float) -> T:
            nonlocal maybe_applied
            if request.timeout_ms:
                request.timeout_ms = min(max(1, int(left_s * 1000)), MAX_UINT32)
            wait_s = left_s + GRACE_S if left_s <= self._attempt_s else self._attempt_s
            try:
                return decode(
                    await connection.unary(method, request.SerializeToString(), token=token, timeout_s=wait_s)
                )
            except ServiceError as error:
                is_lost = isinstance(error, Unavailable | InternalError) and not error.from_node
                maybe_applied |= is_lost or error.applied is not Applied.NO
                raise

        try:
            return await self.retry(attempt, request.timeout_ms / 1000 or None)
        except ServiceError as error:
            if maybe_applied and not (error.from_node and error.applied in (Applied.YES, Applied.UNKNOWN)):
                text = f"an attempt got no answer (last error: {error.message}); post the same id again"
                raise OutcomeUnknown(text) from error
            raise

    async def read(
        self, cursor: Cursor, *, token: str | None = None, waits: OnOutage = lambda _: None
    ) -> RecordBatches:
        """Yield the cursor's records, from one call after another. Raises ServiceError, PeerError.

        An empty list shows that the read still runs. It fails if no node has answered for the timeout, but a tail does
        so only before its first answer. It also fails if the next record is damaged on all nodes for that long.
        """
        loop = asyncio.get_running_loop()
        tries = 0  # attempts that got neither a record nor an error
        outage = _Outage(waits, self._availability, self._timeout_s)
        give_up_at = loop.time() + self._timeout_s
        while not cursor.is_done:
            address, candidates, heard = self.route.current, self._candidates(), False
            try:
                connect_s = None if cursor.waits_forever else max(0.001, give_up_at - loop.time())
                connection = await first_ready(candidates, connect_s)
                address = self.route.current = connection.address
                with connection.stream(cursor.method, cursor.request(), token=token) as stream:
                    while not cursor.is_done:
                        left_s = give_up_at - loop.time()
                        wait_s = self._wait_s(endless=cursor.waits_forever, heard=heard, tries=tries, left_s=left_s)
                        if (data := await _response(stream, address, wait_s)) is None:
                            cursor.call_ended(address)
                            break
                        is_idle = cursor.wanted.follow and len(data) < EMPTY_BYTES
                        if (is_idle or not heard) and self._stale.leave(address, is_stale=cursor.is_stale(data)):
                            break
                        taken = cursor.take(data)
                        if taken or heard:  # an empty first response alone does not show that the node works
                            tries = 0
                            self.route.succeeded()
                        heard = True
                        outage.over()
                        for records in taken or [[]]:
                            yield records
                self.route.succeeded()
                give_up_at = loop.time() + self._timeout_s
            except OffsetExpired as exc:
                if not cursor.skips(exc):
                    raise
            except ServiceError as exc:
                tries += isinstance(exc.__cause__, TimeoutError)  # only a timeout makes the next wait longer
                if heard:
                    give_up_at = loop.time() + self._timeout_s
                await self._pause(cursor, exc, address, give_up_at)
                outage.failed(exc, loop.time())
                if cursor.waits_forever:
                    yield []

    async def _pause(self, cursor: Cursor, error: ServiceError, tried: str, give_up_at: float) -> None:
        """Wait for the next attempt of a read that has failed. Raises ServiceError if there is none."""
        now = asyncio.get_running_loop().time()
        if not self._retries(error):
            raise error
        delay_s, waits_forever = self._next_address(error, tried), cursor.waits_forever
        cursor.failed(error, now)
        if cursor.damage is not None:
            error, waits_forever, give_up_at = cursor.damage, False, cursor.damaged_at + self._timeout_s
        if not waits_forever and now + delay_s >= give_up_at:
            self._availability.failed(error)
            raise error
        await asyncio.sleep(delay_s)

    def _candidates(self) -> list[Connection]:
        return [self._connections.to(address) for address in self.route.candidates]

    def _next_address(self, error: ServiceError, tried: str) -> float:
        """Choose the next address after an error. Return the seconds to wait first."""
        if isinstance(error, RateLimited):
            return max(error.retry_after_s or 0.0, next_delay(0, self._rng))
        return self.route.failed(error.master_address, tried, fast_retry=expects_master(error))

    def _wait_s(self, *, endless: bool, heard: bool, tries: int, left_s: float) -> float:
        """Return how long to wait for a complete response.

        The wait grows with each attempt, so that a large response can get through a slow line.
        """
        longer = 1 << min(tries, MAX_DOUBLINGS)
        if endless:
            return TAIL_SILENCE_S * longer
        return self._timeout_s if heard else max(0.001, min(left_s, self._attempt_s * longer))


class _StaleNodes:
    """Moves readers away from a node that is not in sync. A reader that comes back to it has found no better one."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._left: set[str] = set()  # since a node that is in sync has answered
        self._used_until: dict[str, float] = {}  # by address

    def leave(self, address: str, *, is_stale: bool) -> bool:
        """Return whether to drop an answer of this node, and ask the route's current node."""
        now = asyncio.get_running_loop().time()
        if not is_stale:
            self._left.clear()
            self._used_until.clear()
        if not is_stale or len(self._route.candidates) == 1 or now < self._used_until.get(address, 0.0):
            return False
        if address in self._left and address == self._route.current:  # else a concurrent read has just left it
            self._left.clear()
            self._used_until[address] = now + STALE_S
            return False
        self._left.add(address)
        self._route.failed(tried=address)
        return True


class _Outage:
    """Reports that no node has served a read for ``timeout_s``, and that one does again, once each."""

    def __init__(self, waits: OnOutage, availability: Availability, timeout_s: float) -> None:
        self._waits, self._availability, self._timeout_s = waits, availability, timeout_s
        self._since: float | None = None  # when a node first failed, by the loop's clock
        self._reported = False

    def failed(self, error: ServiceError, now: float) -> None:
        self._since = now if self._since is None else self._since
        if not self._reported and now - self._since >= self._timeout_s:
            self._reported = True
            self._availability.failed(error)
            self._waits(error)

    def over(self) -> None:
        self._since = None
        self._availability.answered()
        if self._reported:
            self._reported = False
            self._waits(None)


async def _response(stream: ResponseStream, address: str, wait_s: float) -> bytes | None:
    try:
        async with asyncio.timeout(wait_s):
            return await read_response(stream, address)
    except TimeoutError as exc:
        raise Unavailable(f"{address}: no answer within {wait_s:.3g} s") from exc
