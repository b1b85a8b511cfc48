"""Parse untrusted protobuf messages with any supported protobuf runtime."""

from __future__ import annotations

import warnings
from typing import TypeVar

from google.protobuf.internal import api_implementation
from google.protobuf.message import DecodeError, Message

from replicad.errors import BadRequest, PeerError

M = TypeVar("M", bound=Message)


# Debian's protobuf 3.21 stops at a zero byte or an end-group tag, warns, and returns what it has read so far. parse()
# refuses such a message with an error, so the warning adds nothing.
warnings.filterwarnings("ignore", "Unexpected end-group tag", RuntimeWarning, module=__name__.replace(".", r"\."))


_STOPS_EARLY = api_implementation.Type() == "cpp"
_END_GROUP = 4  # a wire type
_PROBE = b"\xc0\x3e\x00"  # field 1000, which no message has; appended to test whether the parser stops early


class ParseError(ValueError):
    """The bytes are not a valid encoding of the expected message."""


def parse(kind: type[M], data: bytes) -> M:
    """Parse ``data`` as a message of type ``kind``. Raises ParseError."""
    message = kind()
    try:
        read = message.MergeFromString(data)
    except (DecodeError, ValueError) as exc:  # ValueError: text that is not UTF-8, in the pure Python runtime
        raise ParseError(f"{len(data)} bytes are not a valid {kind.DESCRIPTOR.name} message") from exc
    if _STOPS_EARLY and data and (not data[-1] or data[-1] & 7 == _END_GROUP):
        read = kind().MergeFromString(data + _PROBE) - len(_PROBE)  # a single such byte at the end counts as read
    if read != len(data):
        raise ParseError(
            f"{len(data)} bytes are not a valid {kind.DESCRIPTOR.name} message: it ends after {read} bytes"
        )
    return message


def parse_peer(kind: type[M], data: bytes) -> M:
    """Parse a message from a peer. Raises PeerError("malformed")."""
    try:
        return parse(kind, data)
    except ParseError as exc:
        raise malformed(str(exc)) from exc


def parse_request(kind: type[M], data: bytes) -> M:
    """Parse a client's request. Raises BadRequest."""
    try:
        return parse(kind, data)
    except ParseError as exc:
        raise BadRequest(f"{exc}; see {kind.DESCRIPTOR.file.name}") from exc


def malformed(text: str) -> PeerError:
    """Return the error for a message that parses but has invalid content."""
    return PeerError("malformed", text)
