"""Choose a node, call it, and retry on the next one. The library, the command line and the gateway all call this way.

* :meth:`Nodes.call` is for any method of :mod:`replicad.wire.rpcs` with one request and one response.
* A post also remembers whether any attempt may have been "applied", which means that the message is in the log.
* A read continues where its last call has ended. It avoids "stale" nodes, which are not in sync with a master.

Only the stream of posts has a loop of its own (:mod:`replicad.client.post.poster`), with the same connections and
rules.

A tail is a read that waits for new records without end. A cursor keeps the position of a read. A cosignature is a
node's signature on the size and hash of the log; the master collects them for proofs.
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
from replicad.client.cursors import Cursor
from replicad.client.hints import check_explained, old_release_error
from replicad.client.principal import KnownPrincipal
from replicad.client.results import outcomes_of
from replicad.client.retry import MIN_WAIT_S, Route, expects_master, may_retry, next_delay
from replicad.client.types import PostResult, Record, RecordBatches
from replicad.errors import (
    Applied,
    BadRequest,
    ErrorVariant,
    Forbidden,
    InternalError,
    NotMaster,
    OffsetExpired,
    OutcomeUnknown,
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

#: Called with an error if no node has served a tail for the client's timeout, and with None when one does again.
OnOutage = Callable[[ServiceError | None], None]

TAIL_SILENCE_S = 10.0  # a tail leaves a node that is silent for this long; even an idle one answers each second
MIN_ATTEMPT_S = 1.0  # the shortest wait for an answer
GRACE_S = 1.0  # extra time for the last attempt of a post, so that the master's own timeout is reported
COSIGN_PART = 0.8  # the master may wait for cosignatures for this part of an attempt's time
STALE_S = 5.0  # if all nodes are stale, one of them is used for this long before the others are asked again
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
        should_retry: Callable[[ServiceError], bool] = may_retry,
        availability: Availability | None = None,
        tail_silence_s: float = TAIL_SILENCE_S,
    ) -> None:
        """Begin with the first address.

        Args:
            addresses: HOST:PORT of the nodes.
            connections: The connections to use, which several instances can share.
            timeout_s: The time for all attempts of a call.
            attempt_s: The time for one attempt. Default: an equal part for each node, so that a node that hangs leaves
                time for the others.
            should_retry: Returns whether an error is worth a retry.
            availability: Where to report outages.
            tail_silence_s: How long a tail waits for a response before it leaves the node.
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
        """Return an instance for each address but the current one, with the time of one attempt for each call."""
        addresses = [address for address in self.route.addresses if address != self.route.current]
        return [Nodes([address], self._connections, timeout_s=self._attempt_s) for address in addresses]

    async def retry(self, attempt: Callable[[Connection, float], Awaitable[T]], timeout_s: float | None = None) -> T:
        """Return the first result of ``attempt(connection, seconds left)``. Raises the last ServiceError."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + (self._timeout_s if timeout_s is None else timeout_s)
        last_answer = ""  # of a node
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
                delay_s = self._choose_node_and_delay(error, address)
                if loop.time() + delay_s >= deadline:
                    self._availability.failed(error)
                    # The last attempt may have had only a moment. Its timeout must not hide the cause.
                    if last_answer and type(error) is Unavailable and not (error.from_node or error.variant):
                        raise Unavailable(f"{error.message} (last answer: {last_answer})") from error
                    raise
                if error.from_node:
                    last_answer = error.message
                await asyncio.sleep(delay_s)
            else:
                self.route.succeeded()
                self._availability.answered()
                return result

    async def call(
        self,
        rpc: Rpc[RequestT, ResponseT],
        request: RequestT,
        *,
        token: str | None = None,
        timeout_s: float | None = None,
    ) -> ResponseT:
        """Return the response of the first node that serves the request.

        Args:
            rpc: The method, from :mod:`replicad.wire.rpcs`.
            request: Its request. It must be safe to repeat, because an attempt without an answer is retried.
            token: The token to send instead of the client's own.
            timeout_s: The time for all attempts, instead of the default.

        Raises:
            ServiceError: The error of the last attempt.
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
        """Make one attempt of a request that is safe to repeat."""
        try:
            return await connection.call(rpc, request, token=token, timeout_s=min(left_s, self._attempt_s))
        except OutcomeUnknown as exc:  # a worker has forwarded the request, and has lost the master's answer
            raise Unavailable(exc.message) from exc

    async def call_for_cosignatures(
        self, rpc: Rpc[CosignRequestT, ResponseT], request: CosignRequestT, *, token: str | None = None
    ) -> ResponseT:
        """Return the response to a request for cosignatures, within ``request.timeout_ms`` if it has one.

        The master gives up before each attempt ends, so that the error names the nodes that are missing.
        """

        def attempt(connection: Connection, left_s: float) -> Awaitable[ResponseT]:
            master_wait_s = min(left_s, self._attempt_s * COSIGN_PART, MAX_UINT32 // 1000)
            request.timeout_ms = max(1, int(master_wait_s * 1000))
            return self._call_once(rpc, request, connection, left_s + GRACE_S, token=token)

        return await self.retry(attempt, _seconds_or_none(request.timeout_ms))

    async def page(self, request: pb.ListRequest, *, token: str | None = None) -> pb.ListResponse:
        """Return a page of records, as :meth:`search` does."""
        return await self.search(rpcs.LIST, request, token=token)

    async def search(
        self, rpc: Rpc[SearchRequestT, SearchResponseT], request: SearchRequestT, *, token: str | None = None
    ) -> SearchResponseT:
        """Return one response of List, Count or Fields. Raises ServiceError, PeerError.

        It is from a node that understands the whole request, and that is in sync if there is such a node.
        """
        address = ""  # of the node that has answered

        async def attempt(connection: Connection, left_s: float) -> SearchResponseT:
            nonlocal address
            address = connection.address
            try:
                response = await self._call_once(rpc, request, connection, left_s, token=token)
            except BadRequest as error:
                if error.variant == ErrorVariant.OLD_RELEASE and not isinstance(request, pb.ListRequest):
                    raise old_release_error() from error
                raise
            check_explained(request.filter, response)
            return response

        while True:
            response = await self.retry(attempt)
            stale_size = response.size if response.stale else None
            if request.level == pb.LEVEL_LOCAL or not self._stale.leave_if_stale(address, stale_size):
                return response

    async def post(self, request: pb.PostRequest, *, token: str | None = None) -> pb.PostResponse:
        """Post one message with a call of its own, within ``request.timeout_ms`` if it has one.

        Raises ServiceError, whose ``applied`` covers all attempts.
        """

        async def send(connection: Connection, wait_s: float) -> pb.PostResponse:
            data = await connection.unary(rpcs.POST.path, request.SerializeToString(), token=token, timeout_s=wait_s)
            return parse_peer(pb.PostResponse, data)

        return await self._post(request, send)

    async def post_batch(
        self, request: pb.PostStreamRequest, *, token: str | None = None
    ) -> list[pb.PostResponse | ServiceError]:
        """Post several messages with one call, and return a result for each. Otherwise as :meth:`post`.

        All messages are sent again if the error of one is worth a retry.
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
                raise malformed(f"{len(response.results)} results for {len(request.messages)} messages")
            results: list[pb.PostResponse | ServiceError] = [
                result.posted if result.HasField("posted") else error_from_detail(result.error)
                for result in response.results
            ]
            self._raise_if_temporary(results)
            for index, result in enumerate(results):
                if attempts > 1 and isinstance(result, Forbidden):  # the token may have had the stream until now
                    results[index] = OutcomeUnknown(f"an earlier attempt may be stored (last error: {result.message})")
            return results

        return await self._post(request, send)

    async def post_frame(self, frame: PostFrame, *, master: str, token: str | None = None) -> list[PostResult]:
        """Post as :meth:`post_batch` does, in the library's own encoding, which costs much less for each message.

        Only the master accepts that encoding, and ``master`` is its last known address. Any other node gets the public
        one, which it forwards. So the caller need not be able to reach the master.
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
        """Raise an error for a whole call if the result of one of its messages is an error that is worth a retry."""
        errors = [result for result in results if isinstance(result, ServiceError)]
        temporary = [error for error in errors if self._should_retry(error)]
        if not temporary:
            return
        # The error may say "not applied" only if that holds for all messages.
        refused = [error for error in errors if error.applied is Applied.NO]
        if len(refused) == len(results):
            raise temporary[0]
        raise OutcomeUnknown(temporary[0].message)

    async def _post(
        self,
        request: pb.PostRequest | pb.PostStreamRequest | PostFrame,
        send: Callable[[Connection, float], Awaitable[T]],
    ) -> T:
        """Return the first result of ``send(connection, seconds to wait)``, which sends the request once."""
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
                # An error of gRPC or of the network leaves open whether the node got the request.
                is_lost = isinstance(error, Unavailable | InternalError) and not error.from_node
                if is_lost or error.applied is not Applied.NO:
                    maybe_applied = True
                raise

        try:
            return await self.retry(attempt, _seconds_or_none(request.timeout_ms))
        except ServiceError as error:
            # A refusal of the last attempt says nothing about the earlier ones.
            says_maybe_applied = error.from_node and error.applied in (Applied.YES, Applied.UNKNOWN)
            if maybe_applied and not says_maybe_applied:
                text = f"an attempt got no answer (last error: {error.message}); post the same id again"
                raise OutcomeUnknown(text) from error
            raise

    async def read(
        self, cursor: Cursor, *, token: str | None = None, on_outage: OnOutage = lambda _: None
    ) -> RecordBatches:
        """Yield the cursor's records, from one call after another. Raises ServiceError, PeerError.

        An empty list shows that the read still runs. It fails if no node has answered for the timeout, but a tail does
        so only before its first answer. It also fails if the next record is damaged on all nodes for that long.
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
                if not cursor.try_skip_dropped(exc):
                    raise
            except ServiceError as exc:
                if isinstance(exc.__cause__, TimeoutError):
                    state.timeouts += 1
                if state.heard:
                    state.give_up_at = loop.time() + self._timeout_s
                await self._pause_or_raise(cursor, exc, address, state.give_up_at)
                outage.note_failure(exc, loop.time())
                if cursor.waits_forever:
                    yield []

    async def _next_lists(
        self, stream: ResponseStream, address: str, cursor: Cursor, state: _ReadState
    ) -> list[list[Record]] | None:
        """Return the wanted records of the call's next response, as at least one list, which may be empty.

        Return None to end the call: the cursor is done, the node has sent all, or the node is stale.
        """
        if cursor.is_done:
            return None
        left_s = state.give_up_at - asyncio.get_running_loop().time()
        wait_s = self._wait_s(endless=cursor.waits_forever, heard=state.heard, timeouts=state.timeouts, left_s=left_s)
        data = await _response(stream, address, wait_s)
        if data is None:
            cursor.call_ended(address)
            return None

        # The check for a stale node parses the response once more. So it is made only for the first response of a
        # call, and for the empty ones of an idle tail.
        is_idle = cursor.range.follow and cursor.is_empty(data)
        if (is_idle or not state.heard) and self._stale.leave_if_stale(address, cursor.stale_size(data)):
            return None

        lists = cursor.take(data)
        if lists or state.heard:  # an empty first response alone does not show that the node works
            state.timeouts = 0
            self.route.succeeded()
        state.heard = True
        state.outage.note_answer()
        return lists or [[]]

    async def _pause_or_raise(self, cursor: Cursor, error: ServiceError, tried: str, give_up_at: float) -> None:
        """Wait for the next attempt of a read that has failed. Raises ServiceError if there is none."""
        now = asyncio.get_running_loop().time()
        if not self._should_retry(error):
            raise error
        delay_s = self._choose_node_and_delay(error, tried)
        waits_forever = cursor.waits_forever
        cursor.failed(error, now)
        if cursor.damage is not None:  # other nodes get one timeout to supply the record; even a tail ends then
            error = cursor.damage
            waits_forever = False
            give_up_at = cursor.damaged_at + self._timeout_s
        if not waits_forever and now + delay_s >= give_up_at:
            self._availability.failed(error)
            raise error
        await asyncio.sleep(delay_s)

    def _candidates(self) -> list[Connection]:
        """Return the connections to all nodes, in the order in which to try them."""
        return [self._connections.to(address) for address in self.route.candidates]

    def _choose_node_and_delay(self, error: ServiceError, tried: str) -> float:
        """Choose the next address after an error. Return the seconds to wait first."""
        if isinstance(error, RateLimited):  # the node works, so stay with it
            return max(error.retry_after_s or 0.0, next_delay(0, self._rng))
        return self.route.failed(error.master_address, tried, fast_retry=expects_master(error))

    def _wait_s(self, *, endless: bool, heard: bool, timeouts: int, left_s: float) -> float:
        """Return how long to wait for a complete response.

        Args:
            endless: The read is a tail that has begun, and has no deadline.
            heard: The current call has had a response.
            timeouts: How many calls have timed out. Each doubles the wait, so that a large response can get through a
                slow line.
            left_s: The time until the read gives up.
        """
        factor = 1 << min(timeouts, MAX_DOUBLINGS)
        if endless:
            return self._tail_silence_s * factor
        if heard:
            return self._timeout_s
        return max(MIN_WAIT_S, min(left_s, self._attempt_s * factor))


@dataclass
class _ReadState:
    """How well the nodes have answered one read."""

    outage: _Outage
    give_up_at: float  # by the loop's clock; each call that gets a response moves it
    timeouts: int = 0  # the calls that have timed out since a node last worked
    heard: bool = False  # the current call has had a response


class _StaleNodes:
    """Moves readers away from a node that is not in sync. If none is, they use the one with the most records."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._left: dict[str, int] = {}  # the sizes of the stale nodes that were left since one in sync has answered
        self._left_twice: set[str] = set()  # those of them that were left again, for a node with more records
        self._used_until: dict[str, float] = {}  # until when a stale node is accepted, by the loop's clock

    def leave_if_stale(self, address: str, stale_size: int | None) -> bool:
        """Return whether to drop an answer of this node, and ask the route's current node.

        ``stale_size`` is the node's commit size; None if the node is in sync.
        """
        now = asyncio.get_running_loop().time()
        if stale_size is None:
            self._left.clear()
            self._left_twice.clear()
            self._used_until.clear()
            return False
        if len(self._route.candidates) == 1 or now < self._used_until.get(address, 0.0):
            return False
        # Back at a node that was left: all nodes are stale. But if the route is elsewhere, a concurrent read has only
        # just left this node.
        if address in self._left and address == self._route.current:
            # After another round, the node with more records has stopped answering.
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
    """Reports that no node has served a read for ``timeout_s``, and that one does again, once each."""

    def __init__(self, on_outage: OnOutage, availability: Availability, timeout_s: float) -> None:
        self._on_outage = on_outage
        self._availability = availability
        self._timeout_s = timeout_s
        self._since: float | None = None  # when a node first failed, by the loop's clock
        self._reported = False

    def note_failure(self, error: ServiceError, now: float) -> None:
        if self._since is None:
            self._since = now
        if not self._reported and now - self._since >= self._timeout_s:
            self._reported = True
            self._availability.failed(error)
            self._on_outage(error)

    def note_answer(self) -> None:
        self._since = None
        self._availability.answered()
        if self._reported:
            self._reported = False
            self._on_outage(None)


def _seconds_or_none(timeout_ms: int) -> float | None:
    """Return the timeout of a request, in which 0 means that it has none."""
    return timeout_ms / 1000 if timeout_ms else None


async def _post_to_master(connection: Connection, frame: bytes, token: str | None, wait_s: float) -> FrameResult | None:
    """Send an encoded frame on a stream of its own, and return its result. Raises ServiceError, PeerError.

    Return None if the node is not the master. It has then applied nothing.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + wait_s
    is_accepted = False  # the node has sent its first response; only then does it read the frame
    results: list[FrameResult] = []
    try:
        with connection.stream(rpcs.POST_FRAMES.path, frame, token=token) as stream:
            while (response := await _response(stream, connection.address, deadline - loop.time())) is not None:
                is_accepted = True
                results += decode_post_results(response)
    except ServiceError as error:
        if is_accepted and error.from_node:  # for example, the token was revoked while the frame waited
            raise OutcomeUnknown(f"the node ended the stream: {error.message}") from error
        if isinstance(error, NotMaster):
            return None
        raise
    if len(results) != 1:
        raise Unavailable(f"{connection.address}: the stream ended with {len(results)} results for one frame")
    [result] = results
    return None if isinstance(result.error, NotMaster) else result


async def _response(stream: ResponseStream, address: str, wait_s: float) -> bytes | None:
    """Return the next response, or None at the end. A timeout raises Unavailable, with TimeoutError as its cause."""
    try:
        async with asyncio.timeout(wait_s):
            return await read_response(stream, address)
    except TimeoutError as exc:
        raise Unavailable(f"{address}: no answer within {wait_s:.3g} s") from exc
