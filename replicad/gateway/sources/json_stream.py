"""Find values in a JSON text (RFC 8259) without building them, so that any size and any depth take little memory.

Only the way to a value is checked. Of the value itself, and of those that are skipped, only the brackets are counted.
All functions that pause raise ValueError.
"""

from __future__ import annotations

import json
import re
import sys
from array import array
from collections.abc import Iterator
from hashlib import sha256
from itertools import accumulate
from typing import Any, NamedTuple

from replicad.gateway.sources.stream import Stream, Work

MAX_STEPS = 32  # of a pointer
NAME_BYTES = 64 << 10  # a longer name is in no pointer
SCALAR_BYTES = 1024  # of a number
FEW_BRACKETS = 256  # are counted one by one; more of them, in pieces of PIECE_BYTES
PIECE_BYTES = 4096
#: A larger text, or one with more brackets, is searched and not decoded. The limits are far below those of Python's
#: decoder, which depend on its release.
DECODED_BYTES = 128 << 10
DECODED_BRACKETS = 500

#: The names and indexes on the way to a value.
Pointer = tuple[str, ...]

_SPACE = re.compile(rb"[ \t\r\n]*").match
_TO_QUOTE = re.compile(rb'[^"\\]*(?:\\.[^"\\]*)*', re.DOTALL).match
#: Ends at a bracket, or at a string that does not end in the window.
_TO_BRACKET = re.compile(rb'[^"\[\]{}]*(?:"[^"\\]*(?:\\.[^"\\]*)*"[^"\[\]{}]*)*', re.DOTALL).match
_WHOLE_STRINGS = re.compile(rb'[^"]*(?:"[^"\\]*(?:\\.[^"\\]*)*"[^"]*)*', re.DOTALL).match
_STRING = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"', re.DOTALL)
#: For bytes.translate: brackets become the signed bytes 1 and -1, and all other bytes are deleted.
_SIGNS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff"), bytes(set(range(256)) - set(b"[{]}"))
_WORD = re.compile(rb"[-+.0-9A-Za-z]*").match
_IS_SCALAR = re.compile(rb"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?|true|false|null").fullmatch
_IS_INDEX = re.compile("0|[1-9][0-9]{0,8}").fullmatch
#: Numbers stay as they were written: a float would round a large id.
_DECODE = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=str, strict=False).raw_decode


class Value(NamedTuple):
    """A value as it was sent. If it was cut: the number and the SHA-256 of the missing bytes."""

    content: bytes
    cut_bytes: int = 0
    cut_hash: str = ""


def parse_pointer(text: str) -> Pointer:
    """Parse a JSON pointer (RFC 6901) to a value inside a document."""
    if not text.startswith("/") or re.search("~(?![01])", text) or text.count("/") > MAX_STEPS:
        raise ValueError(f"{text[:32]!r} is not a JSON pointer of 1 to {MAX_STEPS} steps; write one like /user/name")
    return tuple(step.replace("~1", "/").replace("~0", "~") for step in text.split("/")[1:])


def index_of(step: str) -> int | None:
    """Return the index in an array that the step of a pointer means, if any."""
    return int(step) if _IS_INDEX(step) else None


def is_small(text: bytes) -> bool:
    """Return whether :func:`decoded` needs little time and memory for the text."""
    if len(text) <= DECODED_BRACKETS:
        return True
    return len(text) <= DECODED_BYTES and text.count(b"{") + text.count(b"[") <= DECODED_BRACKETS


def decoded(text: bytes) -> Any:
    """Return the value of a JSON text, with its numbers as strings; None if it is not JSON."""
    stripped = text.decode(errors="replace").strip(" \t\r\n")
    try:
        value, end = _DECODE(stripped)  # decode() would look for the white space with two slower patterns
    except ValueError:
        return None
    return value if end == len(stripped) else None


def value_at(content: bytes, pointer: Pointer) -> Work[bytes | None]:
    """Return the bytes of the value at the pointer; None if there is none."""
    stream = Stream(content)
    return (yield from _value(stream)).content if (yield from _go_to(stream, pointer)) else None


def check_one_value(content: bytes) -> Work[None]:
    """Check that the content is exactly one value."""
    yield from _value(stream := Stream(content), keep_bytes=0)
    yield from _end(stream)


def elements_at(stream: Stream, pointer: Pointer, *, keep_bytes: int = sys.maxsize) -> Iterator[Value | None]:
    """Yield the elements of the array at the pointer, cut at ``keep_bytes``, and pauses. Then read to the end."""
    yield from enter_array(stream, pointer)
    has_more = not (yield from _take(stream, b"]"))
    while has_more:
        yield (yield from _value(stream, keep_bytes=keep_bytes))
        has_more = yield from _comma(stream, b"]")
    if pointer:
        yield from _enclosed(stream, depth=len(pointer), keep_bytes=0)
    yield from _end(stream)


def enter_array(stream: Stream, pointer: Pointer) -> Work[None]:
    """Read up to the first element of the array at the pointer."""
    if not ((yield from _go_to(stream, pointer)) and (yield from _take(stream, b"["))):
        raise ValueError(f"it has no array at /{'/'.join(pointer)}")


def leave_array(stream: Stream, pointer: Pointer) -> Work[None]:
    """Read from the closing bracket of the array at the pointer to the end of its document."""
    if not (yield from _take(stream, b"]")):
        raise ValueError("] is missing")
    open_brackets = len(pointer)
    while open_brackets:
        if (yield from _take(stream, b",")):
            name = yield from _value(stream, keep_bytes=NAME_BYTES)
            if name.content.startswith(b'"') and decoded(name.content) == pointer[open_brackets - 1]:
                raise ValueError("a second member has the same name, and may have more elements")
        elif (yield from _take(stream, b":")):
            yield from skip_value(stream)
        elif (yield from _take(stream, b"]")) or (yield from _take(stream, b"}")):
            open_brackets -= 1
        else:
            raise ValueError("a comma or a bracket is missing")
        yield


def skip_value(stream: Stream) -> Work[None]:
    """Read the next value."""
    yield from _value(stream, keep_bytes=0)


def skip_element(stream: Stream) -> Work[None]:
    """Read the next element of an array, and the white space after it."""
    yield from skip_value(stream)
    yield from _peek(stream)


def _go_to(stream: Stream, pointer: Pointer) -> Work[bool]:
    """Read up to the value at the pointer. Return whether there is one."""
    for step in pointer:
        if (yield from _take(stream, b"{")):
            found = yield from _go_to_member(stream, step)
        else:
            index = index_of(step)
            found = index is not None and (yield from _take(stream, b"[")) and (yield from _go_to_index(stream, index))
        if not found:
            return False
    return True


def _go_to_member(stream: Stream, wanted: str) -> Work[bool]:
    has_more = not (yield from _take(stream, b"}"))
    while has_more:
        name = yield from _value(stream, keep_bytes=NAME_BYTES)
        if not (name.content.startswith(b'"') and (yield from _take(stream, b":"))):
            raise ValueError("a member of an object has no name")
        if not name.cut_bytes and json.loads(name.content.decode(errors="replace"), strict=False) == wanted:
            return True
        yield from _value(stream, keep_bytes=0)
        has_more = yield from _comma(stream, b"}")
        yield
    return False


def _go_to_index(stream: Stream, index: int) -> Work[bool]:
    if (yield from _take(stream, b"]")):
        return False
    for _ in range(index):
        yield from _value(stream, keep_bytes=0)
        if not (yield from _comma(stream, b"]")):
            return False
        yield
    return True


def _peek(stream: Stream) -> Work[bytes]:
    """Skip white space, and return the next byte; b"" at the end."""
    while True:
        stream.at = _end_of(_SPACE(stream.data, stream.at))
        if stream.at < len(stream.data) or not (yield from stream.more()):
            return stream.data[stream.at : stream.at + 1]


def _take(stream: Stream, byte: bytes) -> Work[bool]:
    """Read the next byte if it is this one."""
    is_next = (yield from _peek(stream)) == byte
    stream.at += is_next
    return is_next


def _comma(stream: Stream, closing: bytes) -> Work[bool]:
    """Read a comma or the closing bracket. Return whether it was a comma."""
    if (byte := (yield from _peek(stream))) not in (b",", closing):
        raise ValueError(f"a comma or {closing.decode()} is missing")
    stream.at += 1
    return byte == b","


def _end(stream: Stream) -> Work[None]:
    if (yield from _peek(stream)):
        raise ValueError("it continues after its JSON value")


def _value(stream: Stream, *, keep_bytes: int = sys.maxsize) -> Work[Value]:
    if (yield from _peek(stream)) in (b"{", b"[", b'"'):
        return (yield from _enclosed(stream, depth=0, keep_bytes=keep_bytes))
    while True:
        word = stream.data[stream.at : _end_of(_WORD(stream.data, stream.at))]
        if stream.at + len(word) < len(stream.data) or len(word) > SCALAR_BYTES or not (yield from stream.more()):
            break
    if len(word) > SCALAR_BYTES or not _IS_SCALAR(word):
        raise ValueError("a value is missing or is not JSON")
    stream.at += len(word)
    return Value(word)


def _enclosed(stream: Stream, *, depth: int, keep_bytes: int) -> Work[Value]:
    """Read until ``depth`` open brackets are closed; with 0, read the string, object or array that begins here."""
    kept, cut_bytes, cut_hash, in_string = bytearray(), 0, None, False
    while True:
        start = stream.at
        stream.at, depth, in_string, is_done = _scan(stream.data, start, depth, in_string)
        if is_done and not kept and stream.at - start <= keep_bytes:
            return Value(stream.data[start : stream.at])
        if keep_bytes:
            cut_at = min(stream.at, start + keep_bytes - len(kept))
            kept += stream.data[start:cut_at]
            if cut_at < stream.at:
                cut_bytes, cut_hash = cut_bytes + stream.at - cut_at, cut_hash or sha256()
                cut_hash.update(stream.data[cut_at : stream.at])
        if is_done:
            return Value(bytes(kept), cut_bytes, cut_hash.hexdigest() if cut_hash else "")
        if not (yield from stream.more()):
            raise ValueError("it ends inside a JSON value")


def _scan(data: bytes, at: int, depth: int, in_string: bool) -> tuple[int, int, bool, bool]:
    """Scan one window. Return the new ``at``, ``depth`` and ``in_string``, and whether the value has ended."""
    brackets = 0
    while True:
        if in_string:
            at = _end_of(_TO_QUOTE(data, at))
            if data[at : at + 1] != b'"':  # a last backslash stays for the next window
                return at, depth, True, False
            at, in_string = at + 1, False
        else:
            at = _end_of(_TO_BRACKET(data, at)) if depth else at
            if at == len(data):
                return at, depth, False, False
            byte, at = data[at : at + 1], at + 1
            if in_string := byte == b'"':
                continue
            depth += 1 if byte in b"[{" else -1
            if depth and (brackets := brackets + 1) % FEW_BRACKETS == 0:
                at, depth = _skip(data, at, depth)
        if not depth:
            return at, 0, False, True


def _skip(data: bytes, at: int, depth: int) -> tuple[int, int]:
    """Skip the pieces in which the value does not end. Return the new ``at``, which is in no string, and ``depth``.

    This is twenty times as fast for a text of brackets, with which a stranger could make the sender's request time out.
    """
    size_bytes = PIECE_BYTES
    while (end := _end_of(_WHOLE_STRINGS(data, at, at + size_bytes))) > at:
        depths = list(accumulate(array("b", _STRING.sub(b"", data[at:end]).translate(*_SIGNS)), initial=depth))
        if 0 in depths:
            size_bytes //= 2
        else:
            at, depth = end, depths[-1]
    return at, depth


def _end_of(match: re.Match[bytes] | None) -> int:
    """Return the end of the match of a pattern that also matches no bytes."""
    return match.end() if match else 0
