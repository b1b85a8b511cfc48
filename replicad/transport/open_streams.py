"""End open streams whose caller is no longer accepted, or does not read what is sent to it.

All streams are checked once a second, so that a stream costs nothing between its messages.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from replicad.config.principals import Role
from replicad.errors import ServiceError, Unavailable
from replicad.security.roles import NODES
from replicad.transport.access import Caller

STALLED_CLIENT_S = 60.0  # a client that reads nothing for so long is disconnected; a stopped terminal may resume
CHECK_INTERVAL_S = 1.0  # a stream ends at most this late after its token has expired


class OpenStream:
    """An open stream.

    ``writing_since`` is when its last message was written, by the loop's clock; 0 if the client has read it. ``fault``
    is why the node ends the stream, if it does.
    """

    __slots__ = ("_task", "caller", "fault", "roles", "stalled", "writing_since")

    def __init__(self, caller: Caller, roles: tuple[Role, ...]) -> None:
        self.caller, self.roles = caller, roles
        self.writing_since = 0.0
        self.fault: ServiceError | None = None
        self.stalled = False
        self._task = asyncio.current_task()

    def end(self, fault: ServiceError) -> None:
        """Cancel the stream's task, which then ends the stream with this error."""
        if self.fault is None and self._task is not None:
            self.fault = fault
            self._task.cancel()


class OpenStreams:
    """All open streams. ``recheck`` raises ServiceError if a caller is no longer accepted."""

    def __init__(self, recheck: Callable[[Caller, tuple[Role, ...]], None]) -> None:
        self._recheck = recheck
        self._calls: set[OpenStream] = set()
        self._timer: asyncio.TimerHandle | None = None

    def add(self, call: OpenStream) -> None:
        self._calls.add(call)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(CHECK_INTERVAL_S, self._tick)

    def discard(self, call: OpenStream) -> None:
        self._calls.discard(call)

    def _tick(self) -> None:
        self._timer = None
        self.check()
        if self._calls:
            self._timer = asyncio.get_running_loop().call_later(CHECK_INTERVAL_S, self._tick)

    def end_untrusted(self, trusts: Callable[[bytes], bool]) -> None:
        """End the streams on connections whose certificate is no longer trusted."""
        for call in list(self._calls):
            if call.caller.certificate and not trusts(call.caller.certificate):
                call.end(Unavailable("the CA of this connection's certificate was removed; connect again"))

    def check(self) -> None:
        """End the streams whose caller is no longer accepted, and those that are stalled."""
        now = asyncio.get_running_loop().time()
        for call in list(self._calls):
            try:
                self._recheck(call.caller, call.roles)
            except ServiceError as exc:
                call.end(exc)
            if call.writing_since and now - call.writing_since > STALLED_CLIENT_S and call.roles != NODES:
                call.stalled = True
                call.end(Unavailable(f"the client has read nothing for {STALLED_CLIENT_S:g} s"))
