"""Parse /v1/batch request bodies: batches and files containing JSON or lines of text.

framing.py splits the body into one frame per event, and each frame becomes the payload of an entry. JSON pointers in
the query string specify the event key (``id=``), the values to copy into headers (``header=``) and the location of each
document's event array (``each=``). If an entry does not have the expected structure, it is marked with a ``Flaw`` but
still stored.

The functions are cooperative generators; see stream.py.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from operator import getitem
from typing import Any

from replicad.ingest import FILE
from replicad.ingest.entry import Entry, Flaw, key_of, marked, short_text
from replicad.ingest.framing import Frame, FrameKind, Framer
from replicad.ingest.json_stream import Pointer, decoded, index_of, is_small, scalars_at, value_at
from replicad.ingest.lookahead import Lookahead
from replicad.ingest.stream import WINDOW_BYTES, Parser, Stream, Work

#: Matches a line within an entry that looks like the start of another event. Pretty-printed JSON does not match,
#: because it breaks the line after "{".
_INNER_EVENT = re.compile(rb'\n(?:[\[{]|[ \t\r\0\x1a\x1e\xef\xbb\xbf\[]*\{[ \t]*")')
_JSON_KINDS = (FrameKind.SELECTED, FrameKind.JSON)


class Selection:
    """JSON pointers that select an entry's key, headers and stream.

    Selected values must be strings, numbers or booleans. Empty strings, null, objects and arrays count as missing.
    """

    def __init__(self, key: Sequence[Pointer], headers: Mapping[str, Pointer], stream: Pointer = ()) -> None:
        self.key = key
        self.pointers = [*key, *headers.values()]
        if stream:
            self.pointers.append(stream)
        self._headers = list(headers.items())
        self.stream = stream

    def entry(self, payload: bytes) -> Work[Entry]:
        """Build an entry from a payload, which need not be JSON."""
        if not self.pointers:
            return Entry(None, payload, {})
        if is_small(payload):
            return self.entry_of(payload, decoded(payload), text_at)
        scalars = yield from scalars_at(payload, self.pointers)
        texts = {}
        for pointer in self.pointers:
            texts[pointer] = text_at(decoded(scalars.get(pointer, b"null")), ())
            yield
        return self.entry_of(payload, texts, getitem)

    def entry_of(self, payload: bytes, document: Any, look_up: Callable[[Any, Pointer], str]) -> Entry:
        """Build an entry from an already parsed payload, looking up values with ``look_up(document, pointer)``."""
        key_values = [look_up(document, pointer) for pointer in self.key]
        headers = {}
        for name, pointer in self._headers:
            if value := look_up(document, pointer):
                headers[name] = short_text(value)
        return Entry(key_of(key_values), payload, headers)


def parse_batch(
    stream: Stream,
    *,
    selection: Selection,
    array_pointer: Pointer = (),
    is_file: bool = False,
    is_streamed: bool = False,
    is_strict: bool = False,
    keeps_wrappers: bool = False,
    converted_from: str | None = None,
) -> Iterator[Entry | None]:
    """Yield the body's entries. A yielded None lets other requests run.

    Args:
        stream: The request body.
        selection: Selects each entry's key and headers.
        array_pointer: Location of the event array in each document (``each=``), or () if unspecified.
        is_file: Yield the entries as the body arrives, with their positions. Otherwise, the body is read in full first
            and is never rejected because of its content.
        is_streamed: The body has no size limit, so read only its first ``FILE.max_bytes`` before yielding entries.
        is_strict: Reject a malformed event array, whose remaining events would otherwise become one entry.
        keeps_wrappers: Set each entry's ``wrapper``.
        converted_from: The caller has converted the body to UTF-8, from this wide encoding unless it is "".

    Raises:
        ValueError: The file is truncated, or its first entry indicates that the wrong file was uploaded.
    """
    body = Lookahead(stream)
    yield from body.detect_encoding(converted_from)
    max_bytes = FILE.max_bytes if is_file or is_streamed else sys.maxsize
    if not is_file:
        yield from body.fill(max_bytes)  # store nothing if the body turns out to be oversized or corrupt
    # A pointer that starts with an index, such as id=/0, implies that each event is an array.
    pointers = selection.key or selection.pointers
    events_are_arrays = any(index_of(pointer[0]) is not None for pointer in pointers)
    framer = Framer(
        body,
        array_pointer=array_pointer,
        events_are_arrays=events_are_arrays,
        max_bytes=max_bytes,
        keeps_wrappers=keeps_wrappers,
    )
    is_first = True
    takes_any_line = not (selection.pointers or array_pointer)
    for frame in framer.frames():
        if frame is None:
            yield None
            continue
        if is_strict and framer.has_broken_array:
            raise ValueError(f"an array of events is truncated or malformed at byte {frame.position}")
        position = frame.position if is_file else 0
        is_json = is_file and frame.kind in _JSON_KINDS
        if takes_any_line and (frame.document is not None or frame.kind is FrameKind.LINE):  # the usual case
            yield Entry(None, frame.content, {}, "", None, "", position, is_json)
        else:
            entry = yield from _entry_of(frame, selection, array_pointer)
            key, payload, headers, _, flaw, stream_value = entry[:6]
            if flaw and is_file and is_first:
                _check_first_entry(flaw)
            yield Entry(key, payload, headers, "", flaw, stream_value, position, is_json, b"", framer.wrapper)
        is_first = False
    if is_file and framer.ends_in_array:
        raise ValueError("unexpected end of input inside an array; export the file again")


def _entry_of(frame: Frame, selection: Selection, array_pointer: Pointer) -> Work[Entry]:
    if frame.document is not None:
        entry = selection.entry_of(frame.content, frame.document, text_at)
    elif frame.kind is FrameKind.PIECE:
        entry = Entry(None, frame.content, {})
    else:
        entry = yield from selection.entry(frame.content)
    if selection.stream and frame.kind is not FrameKind.PIECE:
        stream_value = yield from _stream_value(frame.content, selection.stream)
        entry = entry._replace(stream_value=stream_value)
    # Fast path: an entry that has a key cannot have a flaw unless each= is used.
    is_as_announced = entry.key is not None and not array_pointer
    if not is_as_announced and (flaw := _flaw_of(frame, entry, selection, array_pointer)):
        return marked(entry, flaw)
    return entry


def by_position(entry: Entry, file: str) -> Entry:
    """Return an entry with the key that it has in an upload with ``file=``, unless it has an ID of its own."""
    return entry._replace(key=f"{file}/{entry.position:012}")


def parse_by_position(stream: Stream, *, parse: Parser, file: str) -> Iterator[Entry | None]:
    """Yield the entries from ``parse``, and identify those without an ID by their position in a file."""
    for entry in parse(stream):
        yield by_position(entry, file) if entry and entry.key is None else entry


def _stream_value(payload: bytes, pointer: Pointer) -> Work[str]:
    """Return the value at ``pointer`` that selects the payload's stream, or "" if it is ambiguous.

    The stream determines who can read the record, so the gateway must not guess. The value is ambiguous if its field is
    repeated or if the payload may contain several events. For example, a line with an unclosed bracket can absorb other
    tenants' events from the following lines. Splitting such a payload would also be unsafe: if it is really a single
    event, a nested object could select a stream.
    """
    for start in range(0, len(payload), WINDOW_BYTES):
        if start:
            yield
        if _INNER_EVENT.search(payload, start, start + 2 * WINDOW_BYTES):  # a match can cross the window's end
            return ""
    if is_small(payload):
        return text_at(decoded(payload, unique=True), pointer)
    return (yield from _unique_text_at(payload, pointer))


def _flaw_of(frame: Frame, entry: Entry, selection: Selection, array_pointer: Pointer) -> Flaw | None:
    """Return why the entry does not have the structure that the request specified, or None if it does."""
    if entry.key is None:
        if frame.kind is FrameKind.BINARY:
            return Flaw.BINARY
        if frame.kind is FrameKind.PIECE:
            return Flaw.TOO_LARGE
        must_be_json = bool(selection.pointers) or frame.kind is not FrameKind.LINE
        if must_be_json and not _is_json(frame):
            return Flaw.NOT_JSON
    if array_pointer and frame.kind is not FrameKind.SELECTED:
        return Flaw.NO_ARRAY
    if selection.key and entry.key is None:
        return Flaw.NO_ID
    return None


def _is_json(frame: Frame) -> bool:
    """Return whether the frame is JSON. A frame too large to decode is accepted if its brackets are balanced."""
    if frame.document is not None or frame.content == b"null":  # decoded() returns None for both null and errors
        return True
    if is_small(frame.content):
        return decoded(frame.content) is not None
    return frame.kind in _JSON_KINDS


def _check_first_entry(flaw: Flaw) -> None:
    """Raise ValueError if a file's first entry suggests that the user chose the wrong file or parameters.

    This avoids filling the log with useless records that cannot be deleted. The check applies only to file uploads,
    because a user can repeat an upload whereas a log shipper would discard a rejected batch.
    """
    if flaw is Flaw.BINARY:
        raise ValueError(
            "the file starts with binary data that is neither gzip nor zstd; unpack the file or remove the binary data"
        )
    if flaw is Flaw.TOO_LARGE:
        raise ValueError(
            f"the first entry exceeds {FILE.max_bytes} bytes; if it contains an array of events, select the array "
            "with the `each` parameter"
        )
    if flaw is Flaw.NO_ARRAY:
        raise ValueError(
            "the first document has no array at the JSON pointer specified by `each`; fix the pointer or skip this file"
        )


def text_at(value: Any, pointer: Pointer) -> str:
    """Return the value at the pointer as a string, or "" if it is missing."""
    for step in pointer:
        if isinstance(value, dict):
            value = value.get(step)
        elif isinstance(value, list) and (index := index_of(step)) is not None and index < len(value):
            value = value[index]
        else:
            return ""
    if isinstance(value, str):  # includes numbers, which decoded() keeps as strings
        return value
    if isinstance(value, bool):
        return json.dumps(value)
    return ""


def _unique_text_at(payload: bytes, pointer: Pointer) -> Work[str]:
    """Look up a value in a payload that is too large to decode. Return "" if it is missing or ambiguous."""
    try:
        value = yield from value_at(payload, pointer, unique=True)
    except ValueError:  # the payload is not JSON
        return ""
    if not value or value.startswith((b"{", b"[")):
        return ""
    return text_at(decoded(value), ())
