"""The socket between a client and its helper process. See :mod:`replicad.client.fork.relay`."""

from __future__ import annotations

import asyncio
import pickle
import struct
from collections.abc import Callable
from typing import Any, cast

_LENGTH = struct.Struct(">I")


class ProcessLink(asyncio.Protocol):
    """Exchanges pickled tuples between a client and its helper process.

    Unpickling is safe here because the socket is unnamed, so no other process can write to it.
    """

    def __init__(self, on_tuple: Callable[..., None], on_close: Callable[[], None]) -> None:
        """Set the callbacks: ``on_tuple`` receives each incoming tuple's items, and ``on_close`` runs on disconnect."""
        self._on_tuple = on_tuple
        self._on_close = on_close
        self._transport: asyncio.Transport | None = None
        self._unsent: list[bytes] = []  # buffered until the transport is connected
        self._buffer = bytearray()

    def send(self, *items: Any) -> None:
        """Send the items as one length-prefixed tuple. Does nothing if the socket is closed."""
        data = pickle.dumps(items)
        data = _LENGTH.pack(len(data)) + data
        if self._transport is None:
            self._unsent.append(data)
        elif not self._transport.is_closing():
            self._transport.write(data)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.write(b"".join(self._unsent))
        self._unsent.clear()

    def data_received(self, data: bytes) -> None:
        buffer = self._buffer
        buffer += data
        while len(buffer) >= _LENGTH.size:
            [length] = _LENGTH.unpack_from(buffer)
            end = _LENGTH.size + length
            if len(buffer) < end:
                break  # the rest of this tuple has not arrived yet
            items = pickle.loads(buffer[_LENGTH.size : end])  # noqa: S301 - from our own process
            del buffer[:end]
            self._on_tuple(*items)

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_close()
