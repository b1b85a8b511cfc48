"""A streaming JSON (RFC 8259) scanner that locates values in documents of any size or depth using little memory.

Only the path to a value is validated. Within the value itself and any skipped values, the scanner just counts brackets:
a value ends when the nesting depth, ignoring brackets in strings, returns to 0.

Input arrives in windows. Functions that return ``Work`` pause between windows (see stream.py) and raise ValueError on
unexpected input. ``keep_bytes`` limits how much of a value is returned; the rest is read and discarded.
"""

from __future__ import annotations

import json
import re
import sys
from array import array
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import accumulate
from typing import Any, NamedTuple

from replicad.ingest.stream import Stream, Work

MAX_STEPS = 32  # maximum number of segments in a pointer
NAME_BYTES = 64 << 10  # longer member names cannot match any pointer
SCALAR_BYTES = 1024  # maximum length of a number
FEW_BRACKETS = 256  # after this many brackets, switch to counting in bulk, PIECE_BYTES at a time
PIECE_BYTES = 4096
#: Documents that exceed either limit are scanned rather than decoded. Both are far below the limits of Python's
#: decoder, which vary by version.
DECODED_BYTES = 128 << 10
DECODED_BRACKETS = 500

#: The path to a value, as member names and array indexes.
Pointer = tuple[str, ...]

_SPACE = re.compile(rb"[ \t\r\n]*").match
_TEXT = rb'[^"\\]*+(?:\\.[^"\\]*+)*'  # between a string's quotes
_OTHER = rb'[^"\[\]{}]*+'
_FLAT = rb'%b(?:"%b"%b)*' % (_OTHER, _TEXT, _OTHER)  # contains no brackets outside strings
#: Matches from inside a string up to its closing quote.
_TO_QUOTE = re.compile(_TEXT, re.DOTALL).match
#: Matches up to the next bracket, or up to a string that extends beyond the window.
_TO_BRACKET = re.compile(_FLAT, re.DOTALL).match
#: Matches the longest prefix that does not end inside a string.
_WHOLE_STRINGS = re.compile(rb'[^"]*+(?:"%b"[^"]*+)*' % _TEXT, re.DOTALL).match
STRING = re.compile(rb'"%b"' % _TEXT, re.DOTALL)
#: Matches a short member name without escapes, and its colon.
_PLAIN_NAME = re.compile(rb'[ \t\r\n]*+"([^"\\]{0,256}+)"[ \t\r\n]*+:').match
#: For bytes.translate: brackets become the signed bytes 1 and -1, and all other bytes are deleted.
_SIGNS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NOT_BRACKETS = bytes(set(range(256)) - set(b"[{]}"))
_WORD = re.compile(rb"[-+.0-9A-Za-z]*").match
_IS_SCALAR = re.compile(rb"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?|true|false|null").fullmatch
_CONSTANTS = (b"NaN", b"Infinity", b"-Infinity")  # not JSON, but decoded() accepts them
_IS_INDEX = re.compile("0|[1-9][0-9]{0,8}").fullmatch
#: Keep numbers as strings, because converting to float would round large IDs.
_DECODER = partial(json.JSONDecoder, parse_int=str, parse_float=str, parse_constant=str, strict=False)
_DECODE = _DECODER().raw_decode


class Value(NamedTuple):
    """A raw JSON value. If it was truncated, the length and SHA-256 hash of the discarded bytes are recorded too."""

    content: bytes
    cut_bytes: int = 0
    cut_hash: str = ""


def parse_pointer(text: str) -> Pointer:
    """Parse a JSON pointer (RFC 6901) to a value inside a document."""
    if not text.startswith("/") or re.search("~(?![01])", text) or text.count("/") > MAX_STEPS:
        raise ValueError(f"{text[:32]!r} is not a JSON pointer with 1 to {MAX_STEPS} segments, such as /user/name")
    return tuple(step.replace("~1", "/").replace("~0", "~") for step in text.split("/")[1:])


def index_of(step: str) -> int | None:
    """Parse a pointer segment as an array index. Return None if it is not one."""
    return int(step) if _IS_INDEX(step) else None


def is_small(text: bytes) -> bool:
    """Return whether the document is small and shallow enough for :func:`decoded` to handle cheaply."""
    if len(text) <= DECODED_BRACKETS:
        return True
    return len(text) <= DECODED_BYTES and text.count(b"{") + text.count(b"[") <= DECODED_BRACKETS


def _unique_members(members: list[tuple[str, Any]]) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for name, value in members:
        values[name] = None if name in values else value
    return values


_DECODE_UNIQUE = _DECODER(object_pairs_hook=_unique_members).raw_decode


def decoded(text: bytes, *, unique: bool = False) -> Any:
    """Decode JSON, keeping numbers as strings. Return None if the input is invalid.

    If an object contains a duplicate key, the last value wins. If ``unique`` is set, that key maps to None instead.
    """
    decode = _DECODE_UNIQUE if unique else _DECODE
    stripped = text.decode(errors="replace").strip(" \t\r\n")
    try:
        value, end = decode(stripped)  # faster than json.loads(), which skips whitespace with two regexes
    except ValueError:
        return None
    return value if end == len(stripped) else None


def value_at(content: bytes, pointer: Pointer, *, unique: bool = False) -> Work[bytes | None]:
    """Return the raw bytes of the value at the JSON pointer, or None if it does not exist.

    If a key on the pointer's path is duplicated, its first occurrence is used. If ``unique`` is set, such a duplicate
    raises ValueError instead, as does any data after the document.
    """
    stream = Stream(content)
    if not (yield from _go_to(stream, pointer)):
        return None
    value = yield from _value(stream)
    if unique:
        yield from _leave(stream, pointer)
        yield from _end(stream)
    return value.content


def scalars_at(content: bytes, pointers: Sequence[Pointer]) -> Work[dict[Pointer, bytes]]:
    """Return the scalars at the pointers. As in :func:`decoded`, the last value wins if a name is repeated.

    For malformed content, such as a truncated event, return the scalars found before the error.
    """
    scalars: dict[Pointer, bytes] = {}
    with suppress(ValueError):
        yield from _collect_scalars(Stream(content), pointers, scalars, depth=0)
    return scalars


def _collect_scalars(
    stream: Stream, pointers: Sequence[Pointer], scalars: dict[Pointer, bytes], *, depth: int
) -> Work[None]:
    """Read the next value and add the scalars that ``pointers`` select within it to ``scalars``.

    The first ``depth`` segments of every pointer have already been matched.
    """
    for pointer in pointers:
        scalars.pop(pointer, None)
    deeper = [pointer for pointer in pointers if len(pointer) > depth]
    is_container = (yield from _peek(stream)) in (b"{", b"[")
    if is_container and deeper:
        for step in _steps(stream):
            yield
            if step is not None:
                matching = [pointer for pointer in deeper if pointer[depth] == step]
                yield from _collect_scalars(stream, matching, scalars, depth=depth + 1)
        return
    targets = [] if is_container else [pointer for pointer in pointers if len(pointer) == depth]
    value = yield from _value(stream, keep_bytes=sys.maxsize if targets else 0, constants=_CONSTANTS)
    scalars.update(dict.fromkeys(targets, value.content))


def members_of(content: bytes, *, strict: bool = False) -> Iterator[tuple[str, bytes] | None]:
    """Yield a JSON object's (name, value) pairs. If the content is not an object, no pairs are produced.

    A yielded None lets other requests run. A member whose name exceeds NAME_BYTES is skipped. With ``strict``, it
    raises ValueError, as does content that is not exactly one JSON value.
    """
    stream = Stream(content)
    if (yield from _peek(stream)) == b"{":
        for name in _steps(stream, strict=strict):
            yield None
            if name is not None:
                value = yield from _value(stream, constants=_CONSTANTS)
                yield name, value.content
    elif strict:
        yield from skip_value(stream)
    if strict:
        yield from _end(stream)


def elements_named(content: bytes, name: str) -> Iterator[bytes | None]:
    """Yield the elements of each of a JSON object's arrays called ``name``. Null counts as an empty array.

    A yielded None lets other requests run.
    """
    stream = Stream(content)
    if (yield from _peek(stream)) != b"{":
        return
    for member_name in _steps(stream):
        yield None
        if member_name == name and (yield from _take(stream, b"[")):
            for element in _elements(stream):
                yield None if element is None else element.content
        elif member_name is not None:
            value = yield from _value(stream, keep_bytes=0, constants=_CONSTANTS)
            if member_name == name and value.content != b"null":
                raise ValueError(f"{name} is not a JSON array")


def _steps(stream: Stream, *, strict: bool = False) -> Iterator[str | None]:
    """Yield the member names of the next JSON object, or the indexes of the next array.

    After each name or index, the caller must consume the corresponding value. A yielded None lets other requests run.
    """
    is_object = (yield from _peek(stream)) == b"{"
    stream.at += 1
    closing = b"}" if is_object else b"]"
    has_more = not (yield from _take(stream, closing))
    index = 0
    while has_more:
        step = (yield from _name(stream)) if is_object else str(index)
        if step is None:
            if strict:
                raise ValueError("a JSON object member's name is too long")
            yield from skip_value(stream)
        yield step
        has_more = yield from _comma(stream, closing)
        index += 1


def _name(stream: Stream) -> Work[str | None]:
    """Read an object member's name and the colon after it. Return None if the name exceeds NAME_BYTES."""
    if plain := _PLAIN_NAME(stream.data, stream.at):
        stream.at = plain.end()
        return plain[1].decode(errors="replace")
    name = yield from _value(stream, keep_bytes=NAME_BYTES)
    if not (name.content.startswith(b'"') and (yield from _take(stream, b":"))):
        raise ValueError("a JSON object member has no name")
    return None if name.cut_bytes else str(_DECODE(name.content.decode(errors="replace"))[0])


def check_one_value(content: bytes) -> Work[None]:
    """Raise ValueError unless the content consists of exactly one JSON value."""
    stream = Stream(content)
    yield from skip_value(stream)
    yield from _end(stream)


def elements_at(stream: Stream, pointer: Pointer, *, keep_bytes: int = sys.maxsize) -> Iterator[Value | None]:
    """Yield the elements of the array at the JSON pointer, then consume the rest of the input.

    Each element is truncated to ``keep_bytes``. A yielded None lets other requests run.
    """
    yield from enter_array(stream, pointer)
    yield from _elements(stream, keep_bytes=keep_bytes)
    if pointer:  # each pointer segment opened one bracket
        yield from _read_enclosed(stream, depth=len(pointer), keep_bytes=0)
    yield from _end(stream)


def _elements(stream: Stream, *, keep_bytes: int = sys.maxsize) -> Iterator[Value | None]:
    """Yield the elements of an array whose opening bracket has been consumed."""
    has_more = not (yield from _take(stream, b"]"))
    while has_more:
        element = yield from _value(stream, keep_bytes=keep_bytes)
        yield element
        has_more = yield from _comma(stream, b"]")


def enter_array(stream: Stream, pointer: Pointer) -> Work[None]:
    """Advance to the first element of the array at the pointer."""
    if not ((yield from _go_to(stream, pointer)) and (yield from _take(stream, b"["))):
        raise ValueError(f"expected a JSON array at /{'/'.join(pointer)}")


def leave_array(stream: Stream, pointer: Pointer) -> Work[None]:
    """Consume the closing bracket of the array at the pointer, and the rest of the document."""
    if not (yield from _take(stream, b"]")):
        raise ValueError("expected ] at the end of the array")
    yield from _leave(stream, pointer)


def _leave(stream: Stream, pointer: Pointer) -> Work[None]:
    """Consume the rest of the document after the value at ``pointer``.

    Raises ValueError if a member name on the pointer's path appears a second time in the same object.
    """
    open_brackets = len(pointer)  # one per pointer segment
    while open_brackets:
        if (yield from _take(stream, b",")):
            name = yield from _value(stream, keep_bytes=NAME_BYTES)
            if name.content.startswith(b'"') and decoded(name.content) == pointer[open_brackets - 1]:
                raise ValueError("duplicate member name")
        elif (yield from _take(stream, b":")):
            yield from skip_value(stream)
        elif (yield from _take(stream, b"]")) or (yield from _take(stream, b"}")):
            open_brackets -= 1
        else:
            raise ValueError("expected a comma or a closing bracket")
        yield


def skip_value(stream: Stream) -> Work[None]:
    """Consume and discard the next value."""
    yield from _value(stream, keep_bytes=0)


def skip_element(stream: Stream) -> Work[None]:
    """Skip the next array element and any trailing whitespace."""
    yield from skip_value(stream)
    yield from _peek(stream)


def _go_to(stream: Stream, pointer: Pointer) -> Work[bool]:
    """Advance to the value at the pointer. Return whether it exists."""
    for step in pointer:
        if (yield from _take(stream, b"{")):
            exists = yield from _go_to_member(stream, step)
        elif (index := index_of(step)) is not None and (yield from _take(stream, b"[")):
            exists = yield from _go_to_index(stream, index)
        else:
            exists = False
        if not exists:
            return False
    return True


def _go_to_member(stream: Stream, member_name: str) -> Work[bool]:
    """Advance from an object's opening brace to the named member's value. Return whether it exists."""
    has_more = not (yield from _take(stream, b"}"))
    while has_more:
        if (yield from _name(stream)) == member_name:
            return True
        yield from _value(stream, keep_bytes=0)
        has_more = yield from _comma(stream, b"}")
        yield
    return False


def _go_to_index(stream: Stream, index: int) -> Work[bool]:
    """Advance from an array's opening bracket to the element at ``index``. Return whether it exists."""
    if (yield from _take(stream, b"]")):
        return False
    for _ in range(index):
        yield from _value(stream, keep_bytes=0)
        if not (yield from _comma(stream, b"]")):
            return False
        yield
    return True


def _peek(stream: Stream) -> Work[bytes]:
    """Skip whitespace and return the next byte without consuming it, or b"" at EOF."""
    if (byte := stream.data[stream.at : stream.at + 1]) > b" ":
        return byte
    while True:
        stream.at = _end_of(_SPACE(stream.data, stream.at))
        if stream.at < len(stream.data) or not (yield from stream.more()):
            return stream.data[stream.at : stream.at + 1]


def _take(stream: Stream, byte: bytes) -> Work[bool]:
    """Consume the next byte if it equals ``byte``. Return whether it matched."""
    next_byte = yield from _peek(stream)
    if next_byte != byte:
        return False
    stream.at += 1
    return True


def _comma(stream: Stream, closing: bytes) -> Work[bool]:
    """Read a comma or the closing bracket. Return whether it was a comma."""
    byte = yield from _peek(stream)
    if byte not in (b",", closing):
        raise ValueError(f"expected a comma or {closing.decode()}")
    stream.at += 1
    return byte == b","


def _end(stream: Stream) -> Work[None]:
    """Check that only whitespace remains."""
    if (yield from _peek(stream)):
        raise ValueError("unexpected data after the JSON value")


def _value(stream: Stream, *, keep_bytes: int = sys.maxsize, constants: Sequence[bytes] = ()) -> Work[Value]:
    """Read the next value. Numbers, booleans and null are returned in full regardless of ``keep_bytes``."""
    first_byte = yield from _peek(stream)
    if first_byte in (b"{", b"[", b'"'):
        return (yield from _read_enclosed(stream, depth=0, keep_bytes=keep_bytes))
    while True:
        word = stream.data[stream.at : _end_of(_WORD(stream.data, stream.at))]
        ends_in_window = stream.at + len(word) < len(stream.data)
        if ends_in_window or len(word) > SCALAR_BYTES or not (yield from stream.more()):
            break
    if len(word) > SCALAR_BYTES or not (_IS_SCALAR(word) or word in constants):
        raise ValueError("missing or invalid JSON value")
    stream.at += len(word)
    return Value(word)


def _read_enclosed(stream: Stream, *, depth: int, keep_bytes: int) -> Work[Value]:
    """Read until ``depth`` open brackets are closed. If ``depth`` is 0, read the next string, object or array."""
    kept = bytearray()
    cut_bytes = 0
    cut_hash = None  # created only if the value is truncated
    in_string = False
    while True:
        start = stream.at
        stream.at, depth, in_string, is_done = _scan(stream.data, start, depth, in_string)
        if is_done and not kept and stream.at - start <= keep_bytes:
            return Value(stream.data[start : stream.at])  # the usual case: the value is within one window
        if keep_bytes:
            cut_at = min(stream.at, start + keep_bytes - len(kept))
            kept += stream.data[start:cut_at]
            if cut_at < stream.at:
                cut_bytes += stream.at - cut_at
                if cut_hash is None:
                    cut_hash = sha256()
                cut_hash.update(stream.data[cut_at : stream.at])
        if is_done:
            return Value(bytes(kept), cut_bytes, cut_hash.hexdigest() if cut_hash else "")
        if not (yield from stream.more()):
            raise ValueError("unexpected end of input inside a JSON value")


def _scan(data: bytes, at: int, depth: int, in_string: bool) -> tuple[int, int, bool, bool]:
    """Track bracket depth from ``at`` to the end of the value or window, whichever comes first.

    Returns:
        The updated ``at``, ``depth`` and ``in_string``, and whether the value is complete. A plain tuple is used for
        speed, since this function runs for every name and value.
    """
    brackets = 0
    while True:
        if in_string:
            at = _end_of(_TO_QUOTE(data, at))
            if data[at : at + 1] != b'"':
                # The window ends inside the string. A trailing backslash is left for the next window.
                return at, depth, in_string, False
            at += 1
            in_string = False
        else:
            if depth:  # at depth 0, a string is the value itself and must not be skipped
                at = _end_of(_TO_BRACKET(data, at))
            if at == len(data):
                return at, depth, in_string, False
            byte = data[at : at + 1]
            at += 1
            if byte == b'"':
                in_string = True
                continue
            depth += 1 if byte in b"[{" else -1
            brackets += 1
            if depth and brackets % FEW_BRACKETS == 0:
                at, depth = _skip_pieces(data, at, depth)
        if not depth:
            return at, depth, in_string, True


def _skip_pieces(data: bytes, at: int, depth: int) -> tuple[int, int]:
    """Skip ahead in chunks, stopping before the chunk in which the JSON value ends.

    Return the updated ``at`` and ``depth``. The new position is never inside a string.

    This is twenty times faster than :func:`_scan`, which loops over every bracket in Python. Without it, an attacker
    could make a log shipper's request time out by filling an event with brackets.
    """
    piece_bytes = PIECE_BYTES
    while True:
        end = _end_of(_WHOLE_STRINGS(data, at, at + piece_bytes))
        if end <= at:
            return at, depth
        without_strings = STRING.sub(b"", data[at:end])
        depth_changes = array("b", without_strings.translate(_SIGNS, _NOT_BRACKETS))
        depths = list(accumulate(depth_changes, initial=depth))
        if 0 in depths:  # the value ends in this piece; try its first half
            piece_bytes //= 2
        else:
            at = end
            depth = depths[-1]


def _end_of(match: re.Match[bytes] | None) -> int:
    """Return the end position of a match. The pattern must accept empty input, so that it always matches."""
    return match.end() if match else 0
