"""The helper process that performs RPCs for a forked client. See :mod:`replicad.client.fork.relay`.

gRPC is unusable in a process that was forked while gRPC was running, so the client starts this fresh Python process and
sends it requests over a socket.
"""

from __future__ import annotations

import asyncio
import os
import socket
from functools import partial
from typing import Any, NoReturn

from replicad.client.connection import Connection, read_response
from replicad.client.fork.link import ProcessLink
from replicad.client.tls import ClientTls
from replicad.errors import InternalError, ServiceError
from replicad.files import fill_standard_streams

PARENT_CHECK_S = 1.0


class Requests:
    """Executes the requests that the client sends to the helper process.

    Each request invokes a public method of this class. If the method is a coroutine, its result or error is sent back
    to the client. Requests, connections and gRPC streams are identified by numbers that the client assigns.
    """

    def __init__(self) -> None:
        self.link = ProcessLink(self._perform, _exit)
        self._connections: dict[int, Connection] = {}
        self._calls: dict[int, Any] = {}  # streams and request tasks, by number

    def _perform(self, number: int, name: str, *arguments: object) -> None:
        """Dispatch a request to the named method."""
        work = getattr(self, name)(*arguments)
        if work is not None:
            task = asyncio.create_task(work)
            self._calls[number] = task
            task.add_done_callback(partial(self._respond, number))

    def _respond(self, number: int, task: asyncio.Task[object]) -> None:
        """Send a finished request's result or error to the client."""
        self._calls.pop(number, None)
        try:
            self.link.send(number, task.result())
        except (ServiceError, asyncio.InvalidStateError) as error:
            self.link.send(number, error)
        except (Exception, asyncio.CancelledError) as error:  # a write to a failed RPC, or a bug
            self.link.send(number, InternalError(f"a call in the helper process failed: {error!r}"))

    async def greet(self) -> None:
        """Handle a no-op request, which the client sends to check that the helper process is running."""

    async def ready(self, connection: int, address: str, token: str, tls: ClientTls | None) -> None:
        """Wait until the connection with this number is ready, creating it on first use."""
        if connection not in self._connections:
            self._connections[connection] = Connection(address, token, tls)
        await self._connections[connection].ready()

    async def unary(self, connection: int, path: str, request: bytes, timeout_s: float, token: str | None) -> bytes:
        return await self._connections[connection].unary(path, request, timeout_s=timeout_s, token=token)

    async def close(self, connection: int) -> None:
        if connection in self._connections:
            await self._connections.pop(connection).close()

    def start(self, connection: int, stream: int, path: str, request: bytes | None, token: str | None) -> None:
        """Start a streaming RPC and register it under the number ``stream``."""
        self._calls[stream] = self._connections[connection].start(path, request, token)

    async def read(self, stream: int, address: str) -> bytes | None:
        return await read_response(self._calls[stream], address)

    async def write(self, stream: int, request: bytes) -> None:
        await self._calls[stream].write(request)

    async def done_writing(self, stream: int) -> None:
        await self._calls[stream].done_writing()

    def cancel(self, call: int) -> None:
        """Cancel the stream or request with this number if it is still running."""
        if call in self._calls:
            self._calls.pop(call).cancel()


def _exit() -> NoReturn:
    os._exit(0)  # there is nothing to save, and gRPC's shutdown can take seconds


async def _serve(parent_pid: int) -> None:
    """Serve requests until the client process exits, so that the helper is never left orphaned."""
    requests = Requests()
    await asyncio.get_running_loop().create_unix_connection(lambda: requests.link, sock=socket.socket(fileno=0))
    # Poll, because the socket can outlive a parent that forked without running Python's fork handlers.
    while os.getppid() == parent_pid:  # noqa: ASYNC110 - there is no event to wait on
        await asyncio.sleep(PARENT_CHECK_S)
    _exit()


def main(parent_pid: int) -> None:
    """Serve the socket on standard input until it is closed or the parent process exits."""
    fill_standard_streams()
    asyncio.run(_serve(parent_pid))
