"""Batches of JSON: lines, an array, or one document. Each entry keeps its own bytes."""

from __future__ import annotations

import io
import json
from codecs import BOM_UTF8
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from replicad.gateway.sources.entry import Entry, key_of, short_text
from replicad.gateway.sources.json_stream import Pointer, check_one_value, elements_at, index_of, value_at
from replicad.gateway.sources.stream import Stream, Work

#: A larger entry, or one with more brackets, is searched and not decoded. The limits are far below those of Python's
#: decoder, which depend on its release.
DECODED_BYTES, DECODED_BRACKETS = 128 << 10, 500

#: Numbers stay as they were written: a float would round a large id.
_DECODE = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=str, strict=False).decode


class Selection:
    """The values of an entry that are its key and its headers.

    A value must be a string, a number or a boolean. An empty string, null, an object or an array counts as missing.
    """

    def __init__(self, key: Sequence[Pointer], headers: Mapping[str, Pointer]) -> None:
        self._pointers, self._key_length, self._names = [*key, *headers.values()], len(key), list(headers)

    def entry(self, payload: bytes) -> Work[Entry]:
        """Return the entry with this payload, which need not be JSON."""
        if not self._pointers:
            return Entry(None, payload, {})
        if len(payload) <= DECODED_BYTES and payload.count(b"{") + payload.count(b"[") <= DECODED_BRACKETS:
            document = _decoded(payload)
            values = [_text_at(document, pointer) for pointer in self._pointers]
        else:
            values = []
            for pointer in self._pointers:
                values.append((yield from _searched(payload, pointer)))
        named = zip(self._names, values[self._key_length :], strict=True)
        return Entry(key_of(values[: self._key_length]), payload, {name: short_text(v) for name, v in named if v})


def parse_batch(stream: Stream, *, selection: Selection, each: Pointer = ()) -> Iterator[Entry | None]:
    """Yield the entries of a body. It accepts any body, and takes the first of these that it has:

    the elements of the array at ``each``; those of the array that it is; the one document that it is; its lines.
    """
    content = (yield from stream.rest()).removeprefix(BOM_UTF8)
    for pointer in dict.fromkeys((each, ())):
        if (yield from _has_array(content, pointer)):
            for element in elements_at(Stream(content), pointer):
                yield element and (yield from selection.entry(element.content))
            return
    try:
        yield from check_one_value(content)
    except ValueError:
        for line in io.BytesIO(content):
            # An object must have the same bytes here as in a body of its own: a retry may have other batches.
            text = line.strip()
            payload = text if text.startswith(b"{") else line.removesuffix(b"\n").removesuffix(b"\r")
            yield (yield from selection.entry(payload)) if text else None
    else:
        yield (yield from selection.entry(content.strip()))


def _has_array(content: bytes, pointer: Pointer) -> Work[bool]:
    try:
        for _ in elements_at(Stream(content), pointer, keep_bytes=0):
            yield
    except ValueError:
        return False
    return True


def _decoded(text: bytes) -> Any:
    try:
        return _DECODE(text.decode(errors="replace"))
    except ValueError:
        return None


def _text_at(value: Any, pointer: Pointer) -> str:
    """Return the value at the pointer as text; "" if it is missing."""
    for step in pointer:
        if isinstance(value, dict):
            value = value.get(step)
        elif isinstance(value, list) and (index := index_of(step)) is not None and index < len(value):
            value = value[index]
        else:
            return ""
    return value if isinstance(value, str) else json.dumps(value) if isinstance(value, bool) else ""


def _searched(payload: bytes, pointer: Pointer) -> Work[str]:
    with suppress(ValueError):
        if (found := (yield from value_at(payload, pointer))) and not found.startswith((b"{", b"[")):
            return _text_at(_decoded(found), ())
    return ""
