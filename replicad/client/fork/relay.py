"""Connections that relay RPCs through a helper process, because gRPC cannot run after a fork or under gevent.

The helper (:mod:`replicad.client.fork.helper`) only forwards bytes, while the client still handles IDs, batching,
retries, timeouts and encryption. If the helper dies, the client treats this like a lost connection: it starts a new
helper and resends the pending messages with the same IDs.

The classes in this module are drop-in replacements for those in :mod:`replicad.client.connection`. Each operation sends
a request number, a helper method name and arguments over a socket, and the response carries the same number. gRPC
methods are identified only by path, so adding a gRPC method requires no change to this package.
"""

from __future__ import annotations

import asyncio
import os
import posix
import signal
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, Self, cast

import grpc.aio

from replicad.client import os_fork
from replicad.client.connection import Connection, Connections, DuplexStream, closed_error
from replicad.client.fork.link import ProcessLink
from replicad.client.tls import ClientTls
from replicad.errors import ServiceError, Unavailable
from replicad.net import grpc_tuning

RESTART_S = 1.0  # minimum restart interval, so that a crash-looping helper does not hog the CPU
GRACE_S = 0.5  # extra time for the helper to report an RPC timeout itself

_PROGRAM = """
import os, sys
os.closerange(3, os.sysconf("SC_OPEN_MAX"))  # such as the listening socket of a server
sys.path[:] = sys.argv[2:]
from replicad.client.fork import helper
helper.main(int(sys.argv[1]))
"""
# The directory containing the replicad package. The helper must find it even if the application has changed its working
# directory or sys.path since the import.
_PACKAGES = str(Path(__file__).absolute().parents[3])

_numbers = count()  # shared by requests, connections and streams


class Helper:
    """A handle to a helper process, bound to the event loop that created it.

    Once the process has exited, all requests raise Unavailable.
    """

    def __init__(self) -> None:
        """Start the process. Raises OSError."""
        with os_fork.NO_FORK:  # a fork in between would leave the sockets open in the child
            ours, theirs = socket.socketpair()
            with theirs:
                try:
                    self._pid = _spawn_helper(theirs)  # 0 once the process has been reaped
                except OSError:
                    ours.close()
                    raise
            os_fork.reset_in_child(ours, _close_in_child)
        self.ended = ""  # why the process exited; "" while it is running
        self.has_responded = False  # true once startup is complete
        self._waiters: dict[int, asyncio.Future[Any]] = {}  # by request number
        self._link = ProcessLink(self._deliver_response, self._on_socket_closed)
        loop = asyncio.get_running_loop()
        self._opening = loop.create_task(loop.create_unix_connection(lambda: self._link, sock=ours))
        os_fork.never_free(self)

    def send(self, name: str, *arguments: object) -> int:
        """Send a request without waiting for a response, and return the request number."""
        number = next(_numbers)
        self._link.send(number, name, *arguments)
        return number

    def request(self, name: str, *arguments: object) -> asyncio.Future[Any]:
        """Send a request and return a future for the response. Canceling the future cancels the request."""
        if self.ended:
            raise Unavailable(self.ended)
        number = self.send(name, *arguments)
        waiter = asyncio.get_running_loop().create_future()
        self._waiters[number] = waiter
        waiter.add_done_callback(lambda _: self._forget(number))
        return waiter

    def _forget(self, number: int) -> None:
        """Stop tracking a finished request. If the request was canceled, tell the helper process to cancel it too."""
        if self._waiters.pop(number).cancelled():
            self.send("cancel", number)

    def _deliver_response(self, number: int, response: object) -> None:
        """Deliver a result or error to the request's caller, if it is still waiting."""
        self.has_responded = True
        waiter = self._waiters.get(number)
        if waiter is None or waiter.done():
            return
        if isinstance(response, Exception):
            waiter.set_exception(response)
        else:
            waiter.set_result(response)

    def _on_socket_closed(self) -> None:
        """Kill the process and fail all pending requests."""
        pid = self._pid
        self._pid = 0  # a second call must not kill a process that has reused the PID
        if pid:
            _kill_and_reap(pid)
        self.ended = self.ended or f"the client's helper process ({sys.executable}) exited; see standard error"
        for number in list(self._waiters):
            self._deliver_response(number, Unavailable(self.ended))

    async def close(self) -> None:
        """Terminate the process."""
        self.ended = "the client was closed"
        transport, _ = await self._opening
        transport.abort()
        self._on_socket_closed()


def _spawn_helper(link: socket.socket) -> int:
    """Start a Python interpreter with the socket as its standard input, and return its PID. Raises OSError."""
    env = {**os.environ, grpc_tuning.FORK_SUPPORT: "0"}
    grpc_tuning.tune(env)
    # Avoid subprocess and os, because gevent's patched versions work only in the main thread.
    return posix.posix_spawnp(
        sys.executable or os.devnull,  # fails with OSError if the interpreter's path is unknown
        [sys.executable or "", "-c", _PROGRAM, str(os.getpid()), *map(str, sys.path), _PACKAGES],
        env,
        file_actions=[
            (os.POSIX_SPAWN_DUP2, link.fileno(), 0),
            (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
        ],
        # A separate process group lets the helper survive Ctrl-C, so the application can still post during shutdown.
        setpgroup=0,
    )


def _kill_and_reap(pid: int) -> None:
    """Kill a child process if it is still running, and reap it."""
    with suppress(ChildProcessError, ProcessLookupError):  # the application already reaped it
        ended_pid, _ = posix.waitpid(pid, os.WNOHANG)
        if not ended_pid:
            os.kill(pid, signal.SIGKILL)
            posix.waitpid(pid, 0)


def _close_in_child(link: socket.socket) -> None:
    """After a fork, close the child's inherited copy of the socket to the helper process.

    Otherwise, a child that drops privileges could use the socket to run code in the still-privileged helper.
    """
    if link.fileno() >= 0:
        os.close(link.detach())  # if uvloop is using the socket, close() would only mark it as closed


class RelayedStream:
    """A streaming RPC in the helper. Behaves like a grpc.aio call, but raises ServiceError."""

    def __init__(self, helper: Helper, address: str) -> None:
        self.number = next(_numbers)
        self._helper = helper
        self._address = address
        self._waiters: set[asyncio.Future[Any]] = set()
        self._cancelled = False

    async def read(self) -> object:
        if self._cancelled:
            raise closed_error(self._address)
        response = await self._request("read", self._address)
        return grpc.aio.EOF if response is None else response

    async def write(self, request: bytes) -> None:
        if self._cancelled or self._helper.ended:
            raise asyncio.InvalidStateError  # the request was not sent
        try:
            await self._request("write", request)
        except ServiceError:
            raise asyncio.CancelledError from None  # it may have been sent; read() reports the reason

    async def done_writing(self) -> None:
        if not self._cancelled:
            self._helper.send("done_writing", self.number)

    def cancel(self) -> bool:
        self._cancelled = True
        self._helper.send("cancel", self.number)
        for waiter in self._waiters:
            waiter.cancel()
        return True

    async def _request(self, name: str, argument: object) -> object:
        """Send the helper a request for this gRPC stream and wait until it responds or :meth:`cancel` is called."""
        waiter = self._helper.request(name, self.number, argument)
        self._waiters.add(waiter)
        try:
            return await waiter
        finally:
            self._waiters.discard(waiter)


class RelayedConnection(Connection):
    """A proxy for a connection in the helper process."""

    _helper: Helper  # the helper that last connected successfully

    def __init__(self, address: str, token: str, tls: ClientTls | None, owner: RelayedConnections) -> None:
        super().__init__(address, token, tls)
        self._number = next(_numbers)
        self._owner = owner
        self._step_obstacle = ""  # what the current connection step is waiting for; "" if idle
        self._closed = False

    async def prepare(self) -> None:
        """Start the helper if necessary and wait for it to respond. Raises Unavailable."""
        with self._connecting_step("the client's helper process has not started yet"):
            helper = self._owner.running_helper()
            if not helper.has_responded:
                await helper.request("greet")
                self._last_obstacle = ""

    async def ready(self) -> Self:
        """Connect through the helper and return self. Raises Unavailable."""
        with self._connecting_step("no response to the connection attempt"):
            helper = self._owner.running_helper()
            await helper.request("ready", self._number, self.address, self._token, self._tls)
        self._helper = helper
        self._last_obstacle = ""
        return self

    @contextmanager
    def _connecting_step(self, obstacle: str) -> Iterator[None]:
        """Wrap one step of connection setup, recording the reason to report if a caller times out.

        While the step is running, the reported reason is ``obstacle``. If the step fails, its error is reported
        instead.
        """
        self._check_open()
        self._step_obstacle = f"{self.address}: {obstacle}"
        try:
            yield
        except ServiceError as error:
            self._last_obstacle = error.message
            raise Unavailable(error.message) from None
        self._step_obstacle = ""
        self._check_open()

    @property
    def obstacle(self) -> str:
        return self._last_obstacle or self._step_obstacle

    async def _unary(self, path: str, request: bytes, timeout_s: float, token: str | None) -> bytes:
        self._check_open()
        try:
            async with asyncio.timeout(timeout_s + GRACE_S):
                return cast(bytes, await self._helper.request("unary", self._number, path, request, timeout_s, token))
        except TimeoutError:
            raise Unavailable(f"{self.address}: the client's helper process is not responding") from None

    def start(self, path: str, request: bytes | None, token: str | None = None) -> DuplexStream:
        stream = RelayedStream(self._helper, self.address)
        self._calls.add(stream)
        if self._closed:
            stream.cancel()
        else:
            self._helper.send("start", self._number, stream.number, path, request, token)
        return stream

    async def close(self) -> None:
        self._closed = True
        await super().close()
        if self._owner.helper is not None:
            self._owner.helper.send("close", self._number)

    def _check_open(self) -> None:
        if self._closed:
            raise closed_error(self.address)


class RelayedConnections(Connections):
    """A connection pool that relays RPCs through a helper process if gRPC cannot run in this process.

    The helper is started on demand and shared by all connections.
    """

    helper: Helper | None = None  # the most recently started helper
    _relays = False  # connections are direct until this process needs a helper
    _restart_at = 0.0  # earliest monotonic time for restarting the helper

    def running_helper(self) -> Helper:
        """Return the helper, starting one if necessary. Raises Unavailable."""
        if self.helper is None or (self.helper.ended and time.monotonic() >= self._restart_at):
            self._restart_at = time.monotonic() + RESTART_S
            try:
                self.helper = Helper()
            except OSError as exc:
                raise Unavailable(
                    f"cannot start the client's helper process: {exc}; check sys.executable and the process limit"
                ) from exc
        return self.helper

    def _refresh_settings(self) -> bool:
        """Return whether connections must be replaced because the TLS files changed or a helper is now required."""
        if not self._relays and os_fork.needs_helper():  # gevent may patch the program after the first RPC
            self._relays = True
            return True
        return super()._refresh_settings()

    def _new(self, address: str) -> Connection:
        return RelayedConnection(address, self._token, self._tls, self) if self._relays else super()._new(address)

    async def close(self) -> None:
        await super().close()
        if self.helper is not None:
            await self.helper.close()
