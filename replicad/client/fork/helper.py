"""The helper process, which makes the gRPC calls of a forked client. See :mod:`replicad.client.fork.relay`.

gRPC cannot run in a process that was forked while it ran. So the client starts this fresh Python process, and sends it
requests over a socket.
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
    """Performs the requests of the client, which gives each request, connection and stream a number.

    A request names one of the public methods. If that is a coroutine, the client gets its result or its error.
    """

    def __init__(self) -> None:
        self.link = ProcessLink(self._perform, _exit)
        self._connections: dict[int, Connection] = {}
        self._calls: dict[int, Any] = {}  # streams, and the tasks of requests

    def _perform(self, number: int, name: str, *arguments: object) -> None:
        """Call the method with this name, for the request with this number."""
        work = getattr(self, name)(*arguments)
        if work is not None:
            task = asyncio.create_task(work)
            self._calls[number] = task
            task.add_done_callback(partial(self._answer, number))

    def _answer(self, number: int, task: asyncio.Task[object]) -> None:
        """Send the client the result or the error of a finished request."""
        self._calls.pop(number, None)
        try:
            self.link.send(number, task.result())
        except (ServiceError, asyncio.InvalidStateError) as error:
            self.link.send(number, error)
        except (Exception, asyncio.CancelledError) as error:  # a write to a call that has failed, or a bug
            self.link.send(number, InternalError(f"a call in the helper process failed: {error!r}"))

    async def greet(self) -> None:
        """Show that the helper runs."""

    async def ready(self, connection: int, address: str, token: str, tls: ClientTls | None) -> None:
        """Connect. The first request with this number of a connection creates it."""
        if connection not in self._connections:
            self._connections[connection] = Connection(address, token, tls)
        await self._connections[connection].ready()

    async def unary(self, connection: int, path: str, request: bytes, timeout_s: float, token: str | None) -> bytes:
        return await self._connections[connection].unary(path, request, timeout_s=timeout_s, token=token)

    async def close(self, connection: int) -> None:
        if connection in self._connections:
            await self._connections.pop(connection).close()

    def start(self, connection: int, stream: int, path: str, request: bytes | None, token: str | None) -> None:
        """Start a streaming call, and keep it under the number ``stream``."""
        self._calls[stream] = self._connections[connection].start(path, request, token)

    async def read(self, stream: int, address: str) -> bytes | None:
        return await read_response(self._calls[stream], address)

    async def write(self, stream: int, request: bytes) -> None:
        await self._calls[stream].write(request)

    async def done_writing(self, stream: int) -> None:
        await self._calls[stream].done_writing()

    def cancel(self, call: int) -> None:
        """Cancel the stream or the request with this number, if it still runs."""
        if call in self._calls:
            self._calls.pop(call).cancel()


def _exit() -> NoReturn:
    os._exit(0)  # there is nothing to save, and gRPC's shutdown can take seconds


async def _serve(parent_pid: int) -> None:
    """Perform requests, and exit when the client's process ends, so that no helper is left behind."""
    requests = Requests()
    await asyncio.get_running_loop().create_unix_connection(lambda: requests.link, sock=socket.socket(fileno=0))
    # The socket stays open after the end of the parent if that has forked without Python's fork handlers.
    while os.getppid() == parent_pid:  # noqa: ASYNC110 - there is no event for it
        await asyncio.sleep(PARENT_CHECK_S)
    _exit()


def main(parent_pid: int) -> None:
    """Serve the socket on standard input, until it is closed or the parent process has ended."""
    fill_standard_streams()
    asyncio.run(_serve(parent_pid))
