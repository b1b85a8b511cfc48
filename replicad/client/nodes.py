"""Node selection, retries and failover for the client library, the CLI and the gateway.

* :meth:`Nodes.call` handles any unary method in :mod:`replicad.wire.rpcs`.
* Posts additionally track whether any attempt may have been applied, that is, appended to the log.
* Reads resume where the previous RPC stopped, and avoid stale nodes, which are out of sync with the master.

Streamed posts have a separate retry loop (:mod:`replicad.client.post.poster`) with the same connections and rules.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import TypeVar

from replicad.client.availability import Availability
from replicad.client.connection import Connection, Connections, ResponseStream, first_ready, read_response
from replicad.client.consistency import check_explained, old_release_error
from replicad.client.cursor import Cursor
from replicad.client.principal import KnownPrincipal
from replicad.client.results import outcomes_of
from replicad.client.retry import MIN_WAIT_S, Route, expects_master, may_retry, next_delay
from replicad.client.types import PostResult, Record, RecordBatches
from replicad.errors import (
    Applied,
    BadRequest,
    Erased,
    ErrorVariant,
    Forbidden,
    InternalError,
    NotMaster,
    OffsetExpired,
    OutcomeUnknown,
    PeerError,
    RateLimited,
    ServiceError,
    Unavailable,
)
from replicad.log.limits import MAX_UINT32
from replicad.log.parsing import malformed, parse_peer
from replicad.log.results import FrameResult
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.errors import error_from_detail
from replicad.wire.posts import decode_post_results
from replicad.wire.public import public_request, public_results
from replicad.wire.rpcs import RequestT, ResponseT, Rpc
from replicad.wire.v1.log_pb2 import PostFrame, PrincipalRequest

T = TypeVar("T")
CosignRequestT = TypeVar("CosignRequestT", pb.ReceiptRequest, pb.CheckpointRequest)
SearchRequestT = TypeVar("SearchRequestT", bound=pb.ListRequest | pb.CountRequest | pb.FieldsRequest)
SearchResponseT = TypeVar("SearchResponseT", bound=pb.ListResponse | pb.CountResponse | pb.FieldsResponse)

#: Called with an error when a tail's outage outlasts the client's timeout, and with None when the tail resumes.
OnOutage = Callable[[ServiceError | None], None]

TAIL_SILENCE_S = 10.0  # a tail fails over after this much silence; even idle nodes respond every second
MIN_ATTEMPT_S = 1.0  # minimum per-attempt timeout
GRACE_S = 1.0  # extra time for a post's last attempt, so that the master's own timeout error can arrive
COSIGN_PART = 0.8  # the fraction of an attempt's timeout that the master may spend collecting cosignatures
STALE_S = 5.0  # if all nodes are stale, how long to use one before rechecking the others
LAST_ATTEMPT_S = 0.2  # the least time worth giving a node that has already rejected a read
MAX_DOUBLINGS = 6  # maximum timeout doublings: enough for the largest record (64 MiB) at 1 Mbit/s


class Nodes:
    """Routes requests to a cluster. It keeps using the same node until that node fails, then tries the next one."""

    def __init__(
        self,
        addresses: Sequence[str],
        connections: Connections,
        *,
        timeout_s: float,
        attempt_s: float | None = None,
        should_retry: Callable[[ServiceError], bool] = may_retry,
        availability: Availability | None = None,
        tail_silence_s: float = TAIL_SILENCE_S,
    ) -> None:
        """Start with the first address.

        Args:
            addresses: HOST:PORT of each node.
            connections: The connection pool, which can be shared between instances.
            timeout_s: The total timeout for a request, including retries.
            attempt_s: The per-attempt timeout. By default, ``timeout_s`` is divided evenly among the nodes, so that a
                hung node leaves time to try the others.
            should_retry: Returns whether an error is retryable.
            availability: Where to report outages.
            tail_silence_s: How long a tail waits for a response before failing over.
        """
        self._rng = Random()  # noqa: S311 - jitter
        self.route = Route(addresses, self._rng)
        self.principal = KnownPrincipal(partial(self.call, rpcs.PRINCIPAL, PrincipalRequest()))
        self._stale = _StaleNodes(self.route)
        self._connections = connections
        self._should_retry = should_retry
        self._availability = availability or Availability(addresses)
        self._timeout_s = timeout_s
        self._attempt_s = attempt_s or max(MIN_ATTEMPT_S, timeout_s / len(addresses))
        self._tail_silence_s = tail_silence_s

    def others(self) -> list[Nodes]:
        """Return one single-node :class:`Nodes` instance for each address except the current one.

        Each new instance uses this instance's per-attempt timeout as its total timeout.
        """
        return [self.at(address) for address in self.route.addresses if address != self.route.current]

    def at(self, address: str) -> Nodes:
        """Return an instance for a single node, which need not be one of this instance's addresses."""
        return Nodes([address], self._connections, timeout_s=self._attempt_s)

    async def retry(self, attempt: Callable[[Connection, float], Awaitable[T]], timeout_s: float | None = None) -> T:
        """Call ``attempt(connection, seconds_left)`` until it succeeds. Raises the last ServiceError on giving up."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + (self._timeout_s if timeout_s is None else timeout_s)
        last_node_error = ""  # the most recent error message sent by a node
        unconfirmed: ServiceError | None = None
        while True:
            address = self.route.current
            candidates = self._candidates()
            try:
                connection = await first_ready(candidates, max(MIN_WAIT_S, deadline - loop.time()))
                address = connection.address
                self.route.current = address
                result = await attempt(connection, max(MIN_WAIT_S, deadline - loop.time()))
            except ServiceError as error:
                if not self._should_retry(error):
                    raise
                unconfirmed = _unconfirmed(error, unconfirmed)
                delay_s = self._choose_node_and_delay(error, address)
                if loop.time() + delay_s >= deadline:
                    self._availability.failed(error)
                    if unconfirmed:
                        raise unconfirmed from None
                    # The last attempt may have had almost no time, so don't let its timeout hide the real cause.
                    if last_node_error and type(error) is Unavailable and not (error.from_node or error.variant):
                        raise Unavailable(f"{error.message} (last response: {last_node_error})") from error
                    raise
                if error.from_node:
                    last_node_error = error.message
                await asyncio.sleep(delay_s)
            else:
                self.route.succeeded()
                self._availability.succeeded()
                return result

    async def call(
        self,
        rpc: Rpc[RequestT, ResponseT],
        request: RequestT,
        *,
        token: str | None = None,
        timeout_s: float | None = None,
    ) -> ResponseT:
        """Return the response from the first node that serves the request.

        Args:
            rpc: The method, from :mod:`replicad.wire.rpcs`.
            request: The request message. It must be idempotent, because it is retried if no response arrives.
            token: Overrides the client's token.
            timeout_s: Overrides the total timeout.

        Raises:
            ServiceError: The error from the last attempt.
            PeerError: The response is malformed.
        """
        return await self.retry(partial(self._call_once, rpc, request, token=token), timeout_s)

    async def _call_once(
        self,
        rpc: Rpc[RequestT, ResponseT],
        request: RequestT,
        connection: Connection,
        left_s: float,
        *,
        token: str | None,
    ) -> ResponseT:
        """Make a single attempt at an idempotent request."""
        try:
            return await connection.call(rpc, request, token=token, timeout_s=min(left_s, self._attempt_s))
        except OutcomeUnknown as exc:  # a worker forwarded the request but lost the master's response
            raise Unavailable(exc.message) from exc
        except Erased as exc:  # its exit code would tell an auditor that everything but an erasure was verified
            raise PeerError("malformed", "the node responded with an error that applies only to posts") from exc

    async def call_for_cosignatures(
        self, rpc: Rpc[CosignRequestT, ResponseT], request: CosignRequestT, *, token: str | None = None
    ) -> ResponseT:
        """Send a request that needs cosignatures, honoring ``request.timeout_ms`` if it is set.

        The master is given a slightly shorter timeout than the RPC itself. This way, instead of a generic timeout, the
        client receives the master's error, which lists the nodes that did not cosign.
        """

        def attempt(connection: Connection, left_s: float) -> Awaitable[ResponseT]:
            master_wait_s = min(left_s, self._attempt_s * COSIGN_PART, MAX_UINT32 // 1000)
            request.timeout_ms = max(1, int(master_wait_s * 1000))
            return self._call_once(rpc, request, connection, left_s + GRACE_S, token=token)

        return await self.retry(attempt, _seconds_or_none(request.timeout_ms))

    async def page(self, request: pb.ListRequest, *, token: str | None = None) -> pb.ListResponse:
        """Return a page of records; see :meth:`search`."""
        return await self.search(rpcs.LIST, request, token=token)

    async def search(
        self, rpc: Rpc[SearchRequestT, SearchResponseT], request: SearchRequestT, *, token: str | None = None
    ) -> SearchResponseT:
        """Send a List, Count or Fields request and return the response. Raises ServiceError, PeerError.

        Nodes that are too old to support the request are skipped, and nodes that are in sync are preferred.
        """
        address = ""  # the node that responded

        async def attempt(connection: Connection, left_s: float) -> SearchResponseT:
            nonlocal address
            address = connection.address
            try:
                response = await self._call_once(rpc, request, connection, left_s, token=token)
            except BadRequest as error:
                if error.variant == ErrorVariant.OLD_RELEASE and not isinstance(request, pb.ListRequest):
                    raise old_release_error() from error
                raise
            check_explained(request.filter, response, request if isinstance(request, pb.CountRequest) else None)
            return response

        while True:
            response = await self.retry(attempt)
            stale_size = response.size if response.stale else None
            if request.level == pb.LEVEL_LOCAL or not self._stale.leave_if_stale(address, stale_size):
                return response

    async def post(self, request: pb.PostRequest, *, token: str | None = None) -> pb.PostResponse:
        """Post one message in a unary RPC, honoring ``request.timeout_ms`` if it is set.

        Raises ServiceError on failure. The error's ``applied`` attribute reflects all attempts, not just the last one.
        """

        async def send(connection: Connection, wait_s: float) -> pb.PostResponse:
            data = await connection.unary(rpcs.POST.path, request.SerializeToString(), token=token, timeout_s=wait_s)
            return parse_peer(pb.PostResponse, data)

        return await self._post(request, send)

    async def post_batch(
        self, request: pb.PostStreamRequest, *, token: str | None = None
    ) -> list[pb.PostResponse | ServiceError]:
        """Like :meth:`post`, but send several messages in one RPC and return a result for each.

        If any message fails with a retryable error, all of them are resent.
        """
        attempts = 0

        async def send(connection: Connection, wait_s: float) -> list[pb.PostResponse | ServiceError]:
            nonlocal attempts
            attempts += 1
            path = rpcs.POST_STREAM.path
            data = await connection.unary(path, request.SerializeToString(), token=token, timeout_s=wait_s)
            response = parse_peer(pb.PostStreamResponse, data)
            if response.HasField("error"):
                raise error_from_detail(response.error)
            if len(response.results) != len(request.messages):
                raise malformed(
                    f"the node returned {len(response.results)} results for {len(request.messages)} messages"
                )
            results: list[pb.PostResponse | ServiceError] = [
                result.posted if result.HasField("posted") else error_from_detail(result.error)
                for result in response.results
            ]
            self._raise_if_temporary(results)
            for index, result in enumerate(results):
                if attempts > 1 and isinstance(result, Forbidden):  # stream access may just have been revoked
                    results[index] = OutcomeUnknown(
                        f"the message may have been stored by an earlier attempt (last error: {result.message})"
                    )
            return results

        return await self._post(request, send)

    async def post_frame(self, frame: PostFrame, *, master: str, token: str | None = None) -> list[PostResult]:
        """Like :meth:`post_batch`, but use the library's internal encoding, which is much cheaper per message.

        Only the master accepts this encoding, so it is used only when connected to ``master``, the master's last known
        address. Otherwise, the frame is sent in the public encoding, and the receiving node forwards it to the master.
        The master therefore does not need to be directly reachable.
        """

        async def send(connection: Connection, wait_s: float) -> list[PostResult]:
            request = frame.SerializeToString()
            result = None
            if connection.address == master:
                result = await _post_to_master(connection, request, token, wait_s)
            if result is None:
                path = rpcs.POST_STREAM.path
                response = await connection.unary(path, public_request(request), token=token, timeout_s=wait_s)
                [result] = public_results(response)
            if result.error is not None:
                raise result.error
            outcomes = outcomes_of(frame.ids[:], result)
            self._raise_if_temporary(outcomes)
            return outcomes

        return await self._post(frame, send)

    def _raise_if_temporary(self, results: Sequence[object]) -> None:
        """Fail the whole request if any message failed with a retryable error."""
        errors = [result for result in results if isinstance(result, ServiceError)]
        temporary = [error for error in errors if self._should_retry(error)]
        if not temporary:
            return
        # Report "not applied" only if that is true of every message.
        rejected = [error for error in errors if error.applied is Applied.NO]
        if len(rejected) == len(results):
            raise temporary[0]
        raise OutcomeUnknown(temporary[0].message)

    async def _post(
        self,
        request: pb.PostRequest | pb.PostStreamRequest | PostFrame,
        send: Callable[[Connection, float], Awaitable[T]],
    ) -> T:
        """Call ``send(connection, wait_s)`` until it succeeds, tracking whether any attempt may have been applied."""
        maybe_applied = False

        async def attempt(connection: Connection, left_s: float) -> T:
            nonlocal maybe_applied
            if request.timeout_ms:
                request.timeout_ms = min(max(1, int(left_s * 1000)), MAX_UINT32)
            is_last = left_s <= self._attempt_s
            wait_s = left_s + GRACE_S if is_last else self._attempt_s
            try:
                return await send(connection, wait_s)
            except ServiceError as error:
                # After a gRPC or network error, the node may or may not have received the request.
                is_lost = isinstance(error, Unavailable | InternalError) and not error.from_node
                if is_lost or error.applied is not Applied.NO:
                    maybe_applied = True
                raise

        try:
            return await self.retry(attempt, _seconds_or_none(request.timeout_ms))
        except ServiceError as error:
            # Even if the last attempt was rejected, an earlier one may have been applied.
            says_maybe_applied = error.from_node and error.applied in (Applied.YES, Applied.UNKNOWN)
            if maybe_applied and not says_maybe_applied:
                text = (
                    "the post may have succeeded, but an attempt received no response"
                    f" (last error: {error.message}); retry with the same ID"
                )
                raise OutcomeUnknown(text) from error
            raise

    async def read(
        self, cursor: Cursor, *, token: str | None = None, on_outage: OnOutage = lambda _: None
    ) -> RecordBatches:
        """Yield the cursor's records in lists, using as many RPCs as needed. Raises ServiceError, PeerError.

        An empty list serves as a heartbeat.

        The read fails if no node responds within the timeout. The exception is ``tail``, which waits indefinitely once
        it has received its first response. However, even ``tail`` fails if a record is corrupt and no node supplies an
        intact copy within the timeout.
        """
        loop = asyncio.get_running_loop()
        outage = _Outage(on_outage, self._availability, self._timeout_s)
        state = _ReadState(outage, give_up_at=loop.time() + self._timeout_s)
        while not cursor.is_done:
            address = self.route.current
            candidates = self._candidates()
            state.heard = False
            try:
                connect_s = None if cursor.waits_forever else max(MIN_WAIT_S, state.give_up_at - loop.time())
                connection = await first_ready(candidates, connect_s)
                address = connection.address
                self.route.current = address
                with connection.stream(cursor.rpc.path, cursor.request(), token=token) as stream:
                    while (lists := await self._next_lists(stream, address, cursor, state)) is not None:
                        for records in lists:
                            yield records
                self.route.succeeded()
                state.give_up_at = loop.time() + self._timeout_s
            except OffsetExpired as exc:
                if not cursor.try_skip_deleted(exc):
                    raise
            except ServiceError as exc:
                if isinstance(exc.__cause__, TimeoutError):
                    state.timeouts += 1
                if state.heard:
                    state.give_up_at = loop.time() + self._timeout_s
                    state.unconfirmed = None
                state.unconfirmed = _unconfirmed(exc, state.unconfirmed)
                await self._pause_or_raise(cursor, exc, address, state)
                outage.record_failure(exc, loop.time())
                if cursor.waits_forever:
                    yield []

    async def _next_lists(
        self, stream: ResponseStream, address: str, cursor: Cursor, state: _ReadState
    ) -> list[list[Record]] | None:
        """Return the selected records from the next response as one or more lists, which may be empty.

        Returns None if the RPC should be closed because the cursor is done, the stream has ended or the node is stale.
        """
        if cursor.is_done:
            return None
        left_s = state.give_up_at - asyncio.get_running_loop().time()
        wait_s = self._wait_s(endless=cursor.waits_forever, heard=state.heard, timeouts=state.timeouts, left_s=left_s)
        data = await _response(stream, address, wait_s)
        if data is None:
            cursor.call_ended(address)
            return None

        # The staleness check parses the response a second time, so run it only on an RPC's first response and on an
        # idle tail's empty responses.
        is_idle = cursor.range.follow and cursor.is_empty(data)
        if (is_idle or not state.heard) and self._stale.leave_if_stale(address, cursor.stale_size(data)):
            return None

        lists = cursor.take(data)
        if lists or state.heard:  # an empty first response is not enough to consider the node healthy
            state.timeouts = 0
            self.route.succeeded()
        state.heard = True
        state.outage.record_response()
        return lists or [[]]

    async def _pause_or_raise(self, cursor: Cursor, error: ServiceError, tried: str, state: _ReadState) -> None:
        """Back off before retrying a failed read, or raise ServiceError if it cannot be retried."""
        now = asyncio.get_running_loop().time()
        if not self._should_retry(error):
            raise error
        delay_s = self._choose_node_and_delay(error, tried)
        waits_forever = cursor.waits_forever
        give_up_at = state.give_up_at
        cursor.failed(error, now)
        if cursor.corruption is not None:  # allow one timeout for another node to supply the record, even in a tail
            error = cursor.corruption
            waits_forever = False
            give_up_at = cursor.corruption_at + self._timeout_s
        # An attempt just before the deadline would only replace the node's explanation with a timeout.
        attempt_s = LAST_ATTEMPT_S if error.from_node and delay_s else 0.0
        if not waits_forever and now + delay_s + attempt_s >= give_up_at:
            self._availability.failed(error)
            raise cursor.corruption or state.unconfirmed or error
        await asyncio.sleep(delay_s)

    def _candidates(self) -> list[Connection]:
        """Return the connections to all nodes in order of preference."""
        return [self._connections.to(address) for address in self.route.candidates]

    def _choose_node_and_delay(self, error: ServiceError, tried: str) -> float:
        """Choose the next address after an error and return the retry delay in seconds."""
        if isinstance(error, RateLimited):  # the node is healthy, so keep using it
            return max(error.retry_after_s or 0.0, next_delay(0, self._rng))
        return self.route.failed(error.master_address, tried, fast_retry=expects_master(error))

    def _wait_s(self, *, endless: bool, heard: bool, timeouts: int, left_s: float) -> float:
        """Return how long to wait for a complete response.

        Args:
            endless: Whether the read is an established tail, which has no deadline.
            heard: Whether the current RPC has received a response.
            timeouts: The number of RPCs that have timed out. Each doubles the wait, so that a large response can get
                through a slow link.
            left_s: The time remaining until the read's deadline.
        """
        factor = 1 << min(timeouts, MAX_DOUBLINGS)
        if endless:
            return self._tail_silence_s * factor
        if heard:
            return self._timeout_s
        return max(MIN_WAIT_S, min(left_s, self._attempt_s * factor))


@dataclass
class _ReadState:
    """The retry state of one read."""

    outage: _Outage
    give_up_at: float  # event loop time; extended by every RPC that receives a response
    timeouts: int = 0  # RPC timeouts since the last success
    heard: bool = False  # the current RPC has received a response
    unconfirmed: ServiceError | None = None  # see _unconfirmed()


class _StaleNodes:
    """Steers reads away from out-of-sync nodes. If every node is stale, picks the one with the most records."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._left: dict[str, int] = {}  # sizes of the stale nodes skipped since the last in-sync response
        self._left_twice: set[str] = set()  # nodes skipped a second time in favor of one with more records
        self._used_until: dict[str, float] = {}  # event loop time until which each stale node is accepted

    def leave_if_stale(self, address: str, stale_size: int | None) -> bool:
        """Switch to another node if the node at ``address`` is stale and another may be more up to date.

        ``stale_size`` is the node's commit size if it is stale, or None if it is in sync. Return True after a switch,
        in which case the caller should discard the response and retry.
        """
        now = asyncio.get_running_loop().time()
        if stale_size is None:
            self._left.clear()
            self._left_twice.clear()
            self._used_until.clear()
            return False
        if len(self._route.candidates) == 1 or now < self._used_until.get(address, 0.0):
            return False
        # Coming back to a skipped node means that all nodes are stale. The exception is when the route points
        # elsewhere: then a concurrent read has only just skipped this node.
        if address in self._left and address == self._route.current:
            # Coming back a second time means that the node with more records has stopped responding.
            if stale_size >= max(self._left.values()) or address in self._left_twice:
                self._left.clear()
                self._left_twice.clear()
                self._used_until[address] = now + STALE_S
                return False
            self._left_twice.add(address)
        self._left[address] = stale_size
        self._route.failed(tried=address)
        return True


class _Outage:
    """Reports an outage once a read has been failing for ``timeout_s`` seconds, and later reports the recovery."""

    def __init__(self, on_outage: OnOutage, availability: Availability, timeout_s: float) -> None:
        self._on_outage = on_outage
        self._availability = availability
        self._timeout_s = timeout_s
        self._since: float | None = None  # event loop time of the first failure
        self._reported = False

    def record_failure(self, error: ServiceError, now: float) -> None:
        if self._since is None:
            self._since = now
        if not self._reported and now - self._since >= self._timeout_s:
            self._reported = True
            self._availability.failed(error)
            self._on_outage(error)

    def record_response(self) -> None:
        self._since = None
        self._availability.succeeded()
        if self._reported:
            self._reported = False
            self._on_outage(None)


def _unconfirmed(error: ServiceError, earlier: ServiceError | None) -> ServiceError | None:
    """Return the latest rejection that shows that a stale read would succeed. A node that is down must not hide it."""
    if error.variant == ErrorVariant.UNCONFIRMED:
        return error
    return None if error.from_node and not isinstance(error, OutcomeUnknown) else earlier


def _seconds_or_none(timeout_ms: int) -> float | None:
    """Convert a request's timeout to seconds, or to None if it is unset (0)."""
    return timeout_ms / 1000 if timeout_ms else None


async def _post_to_master(connection: Connection, frame: bytes, token: str | None, wait_s: float) -> FrameResult | None:
    """Post an encoded frame over its own gRPC stream and return the result. Raises ServiceError, PeerError.

    Return None if the node is not the master, in which case no message was appended to the log.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + wait_s
    is_accepted = False  # the node reads the frame only after sending its first response
    results: list[FrameResult] = []
    try:
        with connection.stream(rpcs.POST_FRAMES.path, frame, token=token) as stream:
            while (response := await _response(stream, connection.address, deadline - loop.time())) is not None:
                is_accepted = True
                results += decode_post_results(response)
    except ServiceError as error:
        if is_accepted and error.from_node:  # for example, the token was revoked while the frame was pending
            raise OutcomeUnknown(f"the node closed the stream: {error.message}") from error
        if isinstance(error, NotMaster):
            return None
        raise
    if len(results) != 1:
        raise Unavailable(f"{connection.address}: expected one result for the frame, but received {len(results)}")
    [result] = results
    return None if isinstance(result.error, NotMaster) else result


async def _response(stream: ResponseStream, address: str, wait_s: float) -> bytes | None:
    """Return the next response, or None at the end of the gRPC stream.

    On timeout, raises Unavailable with TimeoutError as its cause.
    """
    try:
        async with asyncio.timeout(wait_s):
            return await read_response(stream, address)
    except TimeoutError as exc:
        raise Unavailable(f"{address}: no response within {wait_s:.3g} s") from exc
