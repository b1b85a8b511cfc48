"""Close a gRPC stream if its caller is no longer authorized or has stopped reading.

The gate authenticates an RPC only when it starts, but a stream can stay open for days. Without further checks, a stream
would keep working after its token was revoked, and a stalled client could tie up the node's memory. Likewise, a fleet's
idle post streams could use up its share of the connections, and lock out the rest of that fleet.

To avoid per-stream overhead, a single timer checks all streams once per second.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from replicad.config.role import Role
from replicad.errors import ServiceError, Unavailable
from replicad.server.transport.access import Caller
from replicad.server.transport.call import Call
from replicad.server.transport.connections import Connection

CHECK_INTERVAL_S = 1.0  # maximum time a stream stays open after its token expires


class OpenStream:
    """The response stream served by the current task."""

    __slots__ = ("_task", "call", "fault", "is_stalled", "writing_since")

    def __init__(self, call: Call) -> None:
        self.call = call
        self.writing_since: float | None = None  # loop time at which the pending write started, if any
        self.fault: ServiceError | None = None  # set when the node closes the stream
        self.is_stalled = False
        self._task = asyncio.current_task()

    def end(self, fault: ServiceError) -> None:
        """Cancel the stream's task. The gate then sends ``fault`` to the client."""
        if self.fault is None and self._task is not None:
            self.fault = fault
            self._task.cancel()


class OpenStreams:
    """The open streams of all authenticated callers."""

    def __init__(
        self, recheck: Callable[[Caller, tuple[Role, ...]], None], has_room: Callable[[str], bool], *, stalled_s: float
    ) -> None:
        """Create an empty set of streams.

        Args:
            recheck: Raises ServiceError if the caller no longer has any of the roles.
            has_room: Returns whether a principal may use another connection.
            stalled_s: How long a client may go without reading before it is disconnected.
        """
        self._recheck = recheck
        self._has_room = has_room
        self._stalled_s = stalled_s
        self._streams: set[OpenStream] = set()
        self._timer: asyncio.TimerHandle | None = None  # runs only while there are streams

    @contextmanager
    def watching(self, call: Call) -> Iterator[OpenStream]:
        """Periodically check the gRPC stream for stalls and revoked access while the ``with`` block runs.

        Streams for methods that do not require authentication are not checked.
        """
        stream = OpenStream(call)
        if not call.rpc.needs_no_token:
            self._streams.add(stream)
            self._set_timer()
        try:
            yield stream
        finally:
            self._streams.discard(stream)

    def _set_timer(self) -> None:
        if self._streams and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(CHECK_INTERVAL_S, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self.check()
        self._set_timer()

    def end_untrusted(self, trusts: Callable[[bytes], bool]) -> None:
        """Close streams on connections whose certificate is no longer trusted."""
        for stream in list(self._streams):
            certificate = stream.call.caller.certificate
            if certificate and not trusts(certificate):
                stream.end(Unavailable("the CA that issued this connection's certificate was removed; reconnect"))

    def end_on(self, connection: Connection, *, principal: str, fault: ServiceError) -> None:
        """Close one principal's streams on a connection."""
        for stream in list(self._streams):
            if stream.call.connection is connection and stream.call.principal.name == principal:
                stream.end(fault)

    def check(self) -> None:
        """Close streams that are stalled or whose caller is no longer authorized."""
        now = asyncio.get_running_loop().time()
        for stream in list(self._streams):
            call = stream.call
            try:
                self._recheck(call.caller, call.rpc.roles)
            except ServiceError as error:
                stream.end(error)
            if call.rpc.is_for_nodes:  # replication has separate timeouts
                continue
            if call.give_way and not self._has_room(call.principal.name):
                call.give_way()
            if stream.writing_since is not None and now - stream.writing_since > self._stalled_s:
                stream.is_stalled = True
                stream.end(Unavailable(f"the client has read nothing for {self._stalled_s:g} s"))
