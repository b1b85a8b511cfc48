"""The protocol between the node and a search process.

The child first sends a Reply with its version. After that, the node sends one task at a time, which is a pickled
callable, and may follow it with CANCEL. The child sends any number of TaskProgress messages, and then one Reply or
Crash.
"""

from __future__ import annotations

import pickle
import select
import socket
import struct
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

CANCEL = None

#: In a search process, tells the node which record is about to be evaluated.
REPORT_OFFSET = ContextVar[Callable[[int], None]]("report_offset", default=lambda _: None)

_LENGTH = struct.Struct(">Q")


class TaskProgress(NamedTuple):
    """A heartbeat, optionally with the offset of the record that is being evaluated."""

    offset: int | None = None


class Reply(NamedTuple):
    result: Any  # the task's return value, or an exception to raise in the node
    cpu_s: float  # used by the process since it started


class Crash(NamedTuple):
    """The task raised an unexpected exception, so the process is exiting."""

    reason: str


class Channel:
    """Exchanges pickled messages over a blocking socket. All methods raise OSError, including at end of file.

    Unpickling is safe because the socket is unnamed, so no other process can write to it.
    """

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._poll = select.poll()
        self._poll.register(connection, select.POLLIN)

    def send(self, message: object) -> None:
        data = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
        self._socket.sendall(_LENGTH.pack(len(data)) + data)

    def is_readable(self, *, within_s: float) -> bool:
        return bool(self._poll.poll(1000 * within_s))

    def receive(self) -> Any:
        [length] = _LENGTH.unpack(self._read(_LENGTH.size))
        return pickle.loads(self._read(length))  # noqa: S301 - from our own process

    def _read(self, length: int) -> bytearray:
        data = bytearray(length)
        unfilled = memoryview(data)
        while unfilled:
            received = self._socket.recv_into(unfilled)
            if not received:
                raise ConnectionResetError("the other process closed the connection")
            unfilled = unfilled[received:]
        return data

    def close(self) -> None:
        self._socket.close()
