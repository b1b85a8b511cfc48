"""A minimal HTTP/2 encoder for malformed requests that no gRPC library would send.

It supports RFC 9113 frames and uncompressed RFC 7541 headers.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Sequence

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
# Frame types
DATA = 0
HEADERS = 1
RST_STREAM = 3
SETTINGS = 4
PING = 6
WINDOW_UPDATE = 8

# Frame flags
ACK = 1
END_STREAM = 1
END_HEADERS = 4


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    """Return a frame (RFC 9113, section 4.1)."""
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def headers(pairs: Sequence[tuple[str, str | bytes]]) -> bytes:
    """Return a header block of literals that are never indexed (RFC 7541, section 6.2.3)."""
    return b"".join(b"\x10" + _string_literal(name) + _string_literal(value) for name, value in pairs)


def _string_literal(text: str | bytes) -> bytes:
    raw = text if isinstance(text, bytes) else text.encode()
    assert len(raw) < 127, "multi-byte lengths are not supported"
    return bytes([len(raw)]) + raw


def call_frames(stream: int, path: str | bytes, *, token: str, body: bytes, end: bool) -> bytes:
    """Return the frames that start a gRPC call. Client-initiated streams have odd IDs."""
    pairs: list[tuple[str, str | bytes]] = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "localhost"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
        ("authorization", f"Bearer {token}"),
    ]
    return frame(HEADERS, END_HEADERS, stream, headers(pairs)) + frame(DATA, END_STREAM if end else 0, stream, body)


def call(path: str | bytes, *, token: str, body: bytes, end: bool, count: int = 1) -> bytes:
    """Return the first bytes of a connection: preface, settings, and ``count`` gRPC calls with ``body``."""
    calls = (call_frames(stream, path, token=token, body=body, end=end) for stream in range(1, 2 * count, 2))
    return PREFACE + frame(SETTINGS, 0, 0, b"") + b"".join(calls)


def exchange(address: str, request: bytes, *, wait_s: float) -> bytes:
    """Send raw bytes and return everything received until the server disconnects or is silent for ``wait_s``."""
    host, _, port = address.rpartition(":")
    received = b""
    with socket.create_connection((host, int(port)), timeout=wait_s) as connection:
        try:
            connection.sendall(request)
            connection.shutdown(socket.SHUT_WR)
            while chunk := connection.recv(65536):
                received += chunk
        except OSError:
            pass  # the server is free to abort an invalid connection
    return received
