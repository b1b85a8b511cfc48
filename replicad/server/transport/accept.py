"""Accept RPCs from gRPC's C core in batches, and start their handlers in a fair order.

grpc.aio requests one RPC at a time, in arrival order, and each request takes a round trip through the poller thread.
Concurrent posts therefore trickle in and end up in separate batches, and a flood delays every RPC behind it.

Accepting an RPC costs much less than even rejecting it. We therefore keep many accepts outstanding, which moves any
backlog from gRPC's queue into ours, where addresses and their connections take turns.

This uses grpcio's private API, so a node runs only on releases that we have tested. See docs/internals/grpcio.md.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from operator import attrgetter
from typing import Any

import grpc
from grpc import aio
from grpc._cython import cygrpc  # type: ignore[attr-defined]

from replicad.limits.shares import Shares
from replicad.process.logger import get_logger
from replicad.security.guard import host_of

ACCEPTS = 256  # outstanding requests for an RPC
STARTS = 16  # handlers started per event loop iteration; few enough that accepting outpaces them
QUEUED_CALLS = 8192  # about 20 KiB each; RPCs beyond an address's share of this are canceled

#: What we use in cygrpc, besides the signatures that _is_supported() checks.
_PRIVATE_NAMES = (
    "AioServer.is_running",
    "_BoundEventLoop.loop",
    "_BoundEventLoop.read_socket",
    "_RequestCallError",
    "_ServicerContext.peer",
)

_log = get_logger("replicad.transport")


class FairQueue:
    """A queue of RPCs that serves addresses round-robin, and likewise the connections of each address."""

    def __init__(self) -> None:
        self._by_host: OrderedDict[str, OrderedDict[str, deque[object]]] = OrderedDict()
        self._shares = Shares()

    def __len__(self) -> int:
        return self._shares.total

    def put(self, peer: str, rpc: object) -> bool:
        """Add an RPC, or return False if its address has used up its share and its connection has one waiting."""
        host = host_of(peer)
        queue = self._by_host.setdefault(host, OrderedDict()).setdefault(peer, deque())
        if queue and not self._shares.has_room(host, QUEUED_CALLS):
            return False
        queue.append(rpc)
        self._shares.acquire(host)
        return True

    def pop(self) -> tuple[str, object]:
        """Remove the next RPC, and return it with its peer."""
        host, by_peer = self._by_host.popitem(last=False)
        peer, queue = by_peer.popitem(last=False)
        rpc = queue.popleft()
        self._shares.release(host)
        if queue:
            by_peer[peer] = queue
        if by_peer:
            self._by_host[host] = by_peer
        return peer, rpc


class _Acceptor:
    """Moves RPCs from gRPC into a FairQueue. gRPC cancels an RPC when its last reference is dropped."""

    def __init__(
        self,
        request_call: Callable[[], Awaitable[object]],
        *,
        is_running: Callable[[], bool],
        should_serve: Callable[[str], bool],
        on_overflow: Callable[[str], None],
    ) -> None:
        self._request_call = request_call
        self._is_running = is_running
        self._should_serve = should_serve
        self._on_overflow = on_overflow
        self._queue = FairQueue()
        self._changed = asyncio.Event()
        self._error: Exception | None = None  # why accepting has stopped
        self._popped = 0  # since the event loop last ran
        self._tasks = [asyncio.create_task(self._accept()) for _ in range(ACCEPTS)]

    async def _accept(self) -> None:
        try:
            while self._is_running():
                self._enqueue(await self._request_call())
            self._error = cygrpc._RequestCallError("the server is stopping")
        except Exception as error:  # outstanding accepts fail at shutdown
            self._error = error
        self._queue = FairQueue()  # shutdown waits until every RPC has been released
        self._changed.set()

    def _enqueue(self, rpc: object) -> None:
        peer = cygrpc._ServicerContext(rpc, None, None, None).peer()
        if not self._queue.put(peer, rpc):
            self._should_serve(peer)  # only to count it as rejected
            self._on_overflow(peer)
        self._changed.set()

    async def next_call(self) -> object:
        """Return the next RPC to handle. At shutdown, raise the error that grpc.aio expects."""
        while self._error is None:
            if not self._queue:
                self._popped = 0
                self._changed.clear()
                await self._changed.wait()
            elif self._popped >= STARTS:
                self._popped = 0
                await asyncio.sleep(0)
            else:
                self._popped += 1
                peer, rpc = self._queue.pop()
                if self._should_serve(peer):
                    return rpc
                del rpc
        raise self._error


def new_server(
    options: list[tuple[str, Any]], *, should_serve: Callable[[str], bool], on_overflow: Callable[[str], None]
) -> aio.Server:
    """Return a gRPC server, or a stock server with a warning if grpcio's internals have changed.

    Args:
        options: The channel arguments.
        should_serve: Called with the peer of every new RPC, even if its method is unknown. If it returns False, the RPC
            is canceled. A stock server never calls it.
        on_overflow: Called with the peer of every RPC that is canceled because the queue is full.
    """
    if not _is_supported():
        _log.warning(
            "untested_grpcio",
            f"grpcio {grpc.__version__} is not supported, so concurrent posts are slower and floods of requests are "
            "not stopped; reinstall replicad with its `server` extra",
        )
        return aio.server(options=options)

    stock_class = cygrpc.AioServer

    class BatchingServer(stock_class):  # type: ignore[misc,valid-type]
        _acceptor: _Acceptor | None = None

        def _request_call(self) -> Awaitable[object]:
            if self._acceptor is None:
                self._acceptor = _Acceptor(
                    super()._request_call,
                    is_running=self.is_running,
                    should_serve=should_serve,
                    on_overflow=on_overflow,
                )
            return self._acceptor.next_call()

    cygrpc.AioServer = BatchingServer  # aio.server() has no parameter for the class
    try:
        server = aio.server(options=options)
    finally:
        cygrpc.AioServer = stock_class
    _coalesce_wakeups()
    return server


def _coalesce_wakeups() -> None:
    """Make the running event loop consume all of the poller thread's wakeups at once.

    The poller writes one byte to a socket per event, but grpc.aio reads only one per loop iteration. After a burst of
    about 300 events, the socket is full, and the poller, which also performs all network I/O, advances by one event per
    iteration. Heartbeats then wait for seconds.
    """
    loop = asyncio.get_running_loop()
    objects = gc.get_objects()  # Cython hides the variables that refer to these two
    pollers = [item for item in objects if type(item) is cygrpc.PollerCompletionQueue]
    bindings = [item for item in objects if type(item) is cygrpc._BoundEventLoop and item.loop is loop]
    if len(pollers) != 1 or len(bindings) != 1:  # a process that runs only a node has one of each
        return
    handle_events = pollers[0]._handle_events
    wakeups = bindings[0].read_socket

    def on_wakeup() -> None:
        with suppress(BlockingIOError):
            wakeups.recv(4096)
        handle_events(loop)

    loop.add_reader(wakeups, on_wakeup)


def _is_supported() -> bool:
    """Return whether the private API still has the signatures that we rely on."""
    try:
        attrgetter(*_PRIVATE_NAMES)(cygrpc)
        cygrpc._ServicerContext(None, None, None, None)
        inspect.signature(cygrpc.AioServer._request_call).bind("self")
        inspect.signature(cygrpc.PollerCompletionQueue._handle_events).bind("self", "loop")
    except (AttributeError, TypeError, ValueError):
        return False
    return True
