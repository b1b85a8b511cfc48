"""Connections whose gRPC calls run in a helper process, because gRPC can't run after a fork, or with gevent.

The helper (:mod:`replicad.client.fork.helper`) only passes bytes on. Ids, batches, retries, timeouts and encryption
stay in the client. For the client, a helper that dies is a lost connection: it starts another one, and sends the same
ids.

The classes here stand in for those of :mod:`replicad.client.connection`. Each of their methods sends a request over a
socket: a number, the name of a method of the helper, and its arguments. The answer has the same number. A gRPC method
is only a path here, so a new one needs no change in this package.

``never_free`` is no leak in this process: it only keeps a forked child from freeing objects that share sockets with its
parent.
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

from replicad.client.connection import Connection, Connections, DuplexStream, closed_error
from replicad.client.fork.link import ProcessLink
from replicad.client.tls import ClientTls
from replicad.errors import ServiceError, Unavailable
from replicad.net import grpc_tuning, os_fork

RESTART_S = 1.0  # between two starts, so that a helper that can't run does not take all processor time
GRACE_S = 0.5  # for the helper to report the timeout of a call itself

_PROGRAM = """
import os, sys
os.closerange(3, os.sysconf("SC_OPEN_MAX"))  # such as the listening socket of a server
sys.path[:] = sys.argv[2:]
from replicad.client.fork import helper
helper.main(int(sys.argv[1]))
"""
# The directory that contains the package replicad. The helper must find it even if the program has changed its working
# directory or sys.path since the import.
_PACKAGES = str(Path(__file__).absolute().parents[3])

_numbers = count()  # for requests, connections and streams alike


class Helper:
    """A helper process. It belongs to the event loop in which it is created.

    ``ended`` is why the process has ended, or "" while it runs. After its end, all requests raise Unavailable.
    """

    def __init__(self) -> None:
        """Start the process. Raises OSError."""
        with os_fork.NO_FORK:  # a fork in between would leave the sockets open in the child
            ours, theirs = socket.socketpair()
            with theirs:
                try:
                    self._pid = _spawn_helper(theirs)  # 0 once the process is collected
                except OSError:
                    ours.close()
                    raise
            os_fork.reset_in_child(ours, _close_in_child)
        self.ended = ""  # why the process has ended; "" while it runs
        self.has_answered = False  # its start is complete
        self._waiters: dict[int, asyncio.Future[Any]] = {}  # by the number of their request
        self._link = ProcessLink(self._deliver_answer, self._on_socket_closed)
        loop = asyncio.get_running_loop()
        self._opening = loop.create_task(loop.create_unix_connection(lambda: self._link, sock=ours))
        os_fork.never_free(self)

    def send(self, name: str, *arguments: object) -> int:
        """Send a request without waiting for its answer, and return its number."""
        number = next(_numbers)
        self._link.send(number, name, *arguments)
        return number

    def ask(self, name: str, *arguments: object) -> asyncio.Future[Any]:
        """Send a request and return the future of its answer. Cancel the future to cancel the request."""
        if self.ended:
            raise Unavailable(self.ended)
        number = self.send(name, *arguments)
        waiter = asyncio.get_running_loop().create_future()
        self._waiters[number] = waiter
        waiter.add_done_callback(lambda _: self._forget(number))
        return waiter

    def _forget(self, number: int) -> None:
        """Remove a finished request. If its caller has cancelled it, tell the helper."""
        if self._waiters.pop(number).cancelled():
            self.send("cancel", number)

    def _deliver_answer(self, number: int, answer: object) -> None:
        """Pass a result or an error to the caller of the request, if it still waits."""
        self.has_answered = True
        waiter = self._waiters.get(number)
        if waiter is None or waiter.done():
            return
        if isinstance(answer, Exception):
            waiter.set_exception(answer)
        else:
            waiter.set_result(answer)

    def _on_socket_closed(self) -> None:
        """End the process after its socket was closed, and fail all open requests."""
        pid = self._pid
        self._pid = 0  # no process: a second call must not kill one that has got the same pid
        if pid:
            _kill_and_collect(pid)
        self.ended = self.ended or f"the client's helper process ({sys.executable}) has ended; see standard error"
        for number in list(self._waiters):
            self._deliver_answer(number, Unavailable(self.ended))

    async def close(self) -> None:
        """End the process."""
        self.ended = "the client was closed"
        transport, _ = await self._opening
        transport.abort()
        self._on_socket_closed()


def _spawn_helper(link: socket.socket) -> int:
    """Start a new Python with the socket as its standard input, and return its process id. Raises OSError."""
    env = {**os.environ, grpc_tuning.FORK_SUPPORT: "0"}
    grpc_tuning.tune(env)
    # Not subprocess or os: gevent's versions of them work only in the main thread.
    return posix.posix_spawnp(
        sys.executable or os.devnull,  # if Python does not know its own program, this fails with OSError
        [sys.executable or "", "-c", _PROGRAM, str(os.getpid()), *map(str, sys.path), _PACKAGES],
        env,
        file_actions=[
            (os.POSIX_SPAWN_DUP2, link.fileno(), 0),
            (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
        ],
        # In its own process group, the helper survives Ctrl-C. The program may still want to post while it stops.
        setpgroup=0,
    )


def _kill_and_collect(pid: int) -> None:
    """End a child process if it still runs, and leave no zombie."""
    with suppress(ChildProcessError, ProcessLookupError):  # the program has collected it
        ended_pid, _ = posix.waitpid(pid, os.WNOHANG)
        if not ended_pid:
            os.kill(pid, signal.SIGKILL)
            posix.waitpid(pid, 0)


def _close_in_child(link: socket.socket) -> None:
    """Close the socket to the parent's helper: a child that drops its rights could run code there through it."""
    if link.fileno() >= 0:
        os.close(link.detach())  # close() would only mark a socket that uvloop uses


class RelayedStream:
    """A streaming call in the helper. It ends and fails as a call of grpc.aio does, but with ServiceError."""

    def __init__(self, helper: Helper, address: str) -> None:
        self.number = next(_numbers)
        self._helper = helper
        self._address = address
        self._waiters: set[asyncio.Future[Any]] = set()
        self._cancelled = False

    async def read(self) -> object:
        if self._cancelled:
            raise closed_error(self._address)
        response = await self._ask("read", self._address)
        return grpc.aio.EOF if response is None else response

    async def write(self, request: bytes) -> None:
        if self._cancelled or self._helper.ended:
            raise asyncio.InvalidStateError  # the request is not sent
        try:
            await self._ask("write", request)
        except ServiceError:
            raise asyncio.CancelledError from None  # it may have been sent; read() has the reason

    async def done_writing(self) -> None:
        if not self._cancelled:
            self._helper.send("done_writing", self.number)

    def cancel(self) -> bool:
        self._cancelled = True
        self._helper.send("cancel", self.number)
        for waiter in self._waiters:
            waiter.cancel()
        return True

    async def _ask(self, name: str, argument: object) -> object:
        """Make a request for this stream, in a way that :meth:`cancel` can interrupt."""
        waiter = self._helper.ask(name, self.number, argument)
        self._waiters.add(waiter)
        try:
            return await waiter
        finally:
            self._waiters.discard(waiter)


class RelayedConnection(Connection):
    """A connection in the helper."""

    _helper: Helper  # the helper in which it was last ready

    def __init__(self, address: str, token: str, tls: ClientTls | None, owner: RelayedConnections) -> None:
        super().__init__(address, token, tls)
        self._number = next(_numbers)
        self._owner = owner
        self._step_obstacle = ""  # what an unfinished step of connecting waits for; "" if there is none
        self._closed = False

    async def prepare(self) -> None:
        """Start the helper if necessary, and wait until it answers. Raises Unavailable."""
        with self._connecting_step("the client's helper process has not started yet"):
            helper = self._owner.running_helper()
            if not helper.has_answered:
                await helper.ask("greet")
                self._last_obstacle = ""

    async def ready(self) -> Self:
        """Have the helper connect, and return this connection. Raises Unavailable."""
        with self._connecting_step("no answer to a connection attempt"):
            helper = self._owner.running_helper()
            await helper.ask("ready", self._number, self.address, self._token, self._tls)
        self._helper = helper
        self._last_obstacle = ""
        return self

    @contextmanager
    def _connecting_step(self, obstacle: str) -> Iterator[None]:
        """Remember why there is no connection yet, for the error of a caller that stops waiting.

        While the step runs, the reason is ``obstacle``. If it fails, the reason is its error.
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
                return cast(bytes, await self._helper.ask("unary", self._number, path, request, timeout_s, token))
        except TimeoutError:
            raise Unavailable(f"{self.address}: the client's helper process does not answer") from None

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
    """The client's connections, all in one helper if this process needs one. The first call starts it."""

    helper: Helper | None = None  # the latest
    _relays = False  # until this process needs a helper, the connections are ordinary ones
    _restart_at = 0.0  # the earliest time to start another helper, by the monotonic clock

    def running_helper(self) -> Helper:
        """Return the helper, and start one if there is none. Raises Unavailable."""
        if self.helper is None or (self.helper.ended and time.monotonic() >= self._restart_at):
            self._restart_at = time.monotonic() + RESTART_S
            try:
                self.helper = Helper()
            except OSError as exc:
                raise Unavailable(
                    f"cannot start the client's helper process: {exc}; check sys.executable and the limit on processes"
                ) from exc
        return self.helper

    def _refresh_settings(self) -> bool:
        """Also change to a helper if the process now needs one. Return whether new calls need new connections."""
        if not self._relays and os_fork.needs_helper():  # gevent can patch a program after its first call
            self._relays = True
            return True
        return super()._refresh_settings()

    def _new(self, address: str) -> Connection:
        return RelayedConnection(address, self._token, self._tls, self) if self._relays else super()._new(address)

    async def close(self) -> None:
        await super().close()
        if self.helper is not None:
            await self.helper.close()
