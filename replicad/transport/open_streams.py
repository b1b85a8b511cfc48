"""End open streams whose caller is no longer accepted, or does not read what is sent to it.

All streams are checked once a second, so that a stream costs nothing between its messages.

The *gate* authenticates a call only at its start, but a stream can stay open for days. It must not outlast a revoked
token, and a client that has stopped reading must not keep the node's memory.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from replicad.config.role import Role
from replicad.errors import ServiceError, Unavailable
from replicad.transport.access import Caller
from replicad.transport.call import Call

CHECK_INTERVAL_S = 1.0  # a stream ends at most this late after its token has expired


class OpenStream:
    """The stream of responses that the current task sends."""

    __slots__ = ("_task", "call", "fault", "is_stalled", "writing_since")

    def __init__(self, call: Call) -> None:
        self.call = call
        self.writing_since: float | None = None  # by the loop's clock, while a response waits for the client
        self.fault: ServiceError | None = None  # why the node ends the stream, if it does
        self.is_stalled = False
        self._task = asyncio.current_task()

    def end(self, fault: ServiceError) -> None:
        """Cancel the stream's task, in which the gate then sends this error."""
        if self.fault is None and self._task is not None:
            self.fault = fault
            self._task.cancel()


class OpenStreams:
    """The open streams of all authenticated callers."""

    def __init__(self, recheck: Callable[[Caller, tuple[Role, ...]], None], *, stalled_s: float) -> None:
        """Begin without any stream.

        Args:
            recheck: Raises ServiceError if the caller no longer has one of the roles.
            stalled_s: A client that reads nothing for so long is disconnected.
        """
        self._recheck = recheck
        self._stalled_s = stalled_s
        self._streams: set[OpenStream] = set()
        self._timer: asyncio.TimerHandle | None = None  # runs only while there are streams

    @contextmanager
    def watching(self, call: Call) -> Iterator[OpenStream]:
        """Check the call's stream regularly during the block, unless its method needs no token."""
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
        """End the streams on connections whose certificate is no longer trusted."""
        for stream in list(self._streams):
            certificate = stream.call.caller.certificate
            if certificate and not trusts(certificate):
                stream.end(Unavailable("the CA of this connection's certificate was removed; connect again"))

    def check(self) -> None:
        """End the streams whose caller is no longer accepted, and those that are stalled."""
        now = asyncio.get_running_loop().time()
        for stream in list(self._streams):
            call = stream.call
            try:
                self._recheck(call.caller, call.rpc.roles)
            except ServiceError as error:
                stream.end(error)
            if call.rpc.is_for_nodes:  # replication has timeouts of its own
                continue
            if stream.writing_since is not None and now - stream.writing_since > self._stalled_s:
                stream.is_stalled = True
                stream.end(Unavailable(f"the client has read nothing for {self._stalled_s:g} s"))
