"""Parse the bodies of /v1/batch: batches and files of JSON or lines.

framing.py divides the body into frames, and each frame becomes an entry with exactly its bytes. In its query, the
sender announces with JSON pointers what identifies an event (``id=``, the entry's *key*), which values become headers
(``header=``), and where each document has its array of events (``each=``). An entry that does not fit this announcement
is stored all the same, and is marked with a *flaw*.

The functions are generators that pause, as stream.py explains.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from operator import getitem
from typing import Any

from replicad.gateway.sources import FILE
from replicad.gateway.sources.entry import Entry, Flaw, key_of, marked, short_text
from replicad.gateway.sources.framing import Frame, FrameKind, Framer
from replicad.gateway.sources.json_stream import Pointer, decoded, index_of, is_small, scalars_at, value_at
from replicad.gateway.sources.lookahead import Lookahead
from replicad.gateway.sources.stream import WINDOW_BYTES, Stream, Work

#: A line inside an entry that begins like an event. Indented JSON has none: there, a line ends after its "{".
_INNER_EVENT = re.compile(rb'\n(?:[\[{]|[ \t\r\0\x1a\x1e\xef\xbb\xbf\[]*\{[ \t]*")')


class Selection:
    """The values of an entry that are its key and its headers, and the one that selects its stream.

    A value must be a string, a number or a boolean. An empty string, null, an object or an array counts as missing.
    """

    def __init__(self, key: Sequence[Pointer], headers: Mapping[str, Pointer], stream: Pointer = ()) -> None:
        self.key = key
        self.pointers = [*key, *headers.values()]
        if stream:
            self.pointers.append(stream)
        self._headers = list(headers.items())
        self.stream = stream

    def entry(self, payload: bytes) -> Work[Entry]:
        """Return the entry with this payload, which need not be JSON."""
        if not self.pointers:
            return Entry(None, payload, {})
        if is_small(payload):
            return self.entry_of(payload, decoded(payload), _text_at)
        scalars = yield from scalars_at(payload, self.pointers)
        texts = {}
        for pointer in self.pointers:
            texts[pointer] = _text_at(decoded(scalars.get(pointer, b"null")), ())
            yield
        return self.entry_of(payload, texts, getitem)

    def entry_of(self, payload: bytes, document: Any, text_at: Callable[[Any, Pointer], str]) -> Entry:
        """Return the entry of a payload that is parsed already. ``text_at(document, pointer)`` returns a value."""
        key_values = [text_at(document, pointer) for pointer in self.key]
        headers = {}
        for name, pointer in self._headers:
            if value := text_at(document, pointer):
                headers[name] = short_text(value)
        return Entry(key_of(key_values), payload, headers)


def parse_batch(
    stream: Stream, *, selection: Selection, array_pointer: Pointer = (), file: str = ""
) -> Iterator[Entry | None]:
    """Yield the entries of a body, and None for a pause.

    Args:
        stream: The body.
        selection: The values that are each entry's key and headers.
        array_pointer: Where each document has its array of entries (``each=``); () if the sender names no place.
        file: The name of the file that the body is. Its entries are yielded while it arrives, and those without a key
            get the name and their position as one. Without a name, any body is accepted, and it is read first.

    Raises:
        ValueError: A file is cut off, or its first entry shows that it is the wrong file.
    """
    body = Lookahead(stream)
    yield from body.detect_encoding()
    if not file:
        yield from body.fill()  # a body that turns out too large or damaged must leave no records
    # A pointer that begins with an index, such as id=/0, shows that each event is an array.
    pointers = selection.key or selection.pointers
    events_are_arrays = any(index_of(pointer[0]) is not None for pointer in pointers)
    framer = Framer(
        body,
        array_pointer=array_pointer,
        events_are_arrays=events_are_arrays,
        max_bytes=FILE.max_bytes if file else sys.maxsize,
    )
    is_first = True
    for frame in framer.frames():
        if frame is None:
            yield None
            continue
        if frame.document is not None:
            entry = selection.entry_of(frame.content, frame.document, _text_at)
        elif frame.kind is FrameKind.PIECE:
            entry = Entry(None, frame.content, {})
        else:
            entry = yield from selection.entry(frame.content)
        if selection.stream and frame.kind is not FrameKind.PIECE:
            stream_value = yield from _stream_value(frame.content, selection.stream)
            entry = entry._replace(stream_value=stream_value)
        # The usual entry cannot have a flaw, and skips the search for one.
        is_as_announced = entry.key is not None and not array_pointer
        if not is_as_announced and (flaw := _flaw_of(frame, entry, selection, array_pointer)):
            if file and is_first:
                _check_first_entry(flaw)
            entry = marked(entry, flaw)
        if file and entry.key is None:
            entry = entry._replace(key=f"{file}/{frame.position:012}")
        is_first = False
        yield entry
    if file and framer.ends_in_array:
        raise ValueError("it ends inside an array; export it again")


def _stream_value(payload: bytes, pointer: Pointer) -> Work[str]:
    """Return the value that decides who may read the payload; "" if the payload could also be that of another.

    It could if it has a second value, or more than one document. And a line that leaves a bracket open encloses the
    events of others, up to a line that closes it. To divide such a payload is not safe either: if it is one event, an
    object inside of it would select a stream.
    """
    for start in range(0, len(payload), WINDOW_BYTES):
        if start:
            yield
        if _INNER_EVENT.search(payload, start, start + 2 * WINDOW_BYTES):  # a match can cross the window's end
            return ""
    if is_small(payload):
        return _text_at(decoded(payload, unique=True), pointer)
    return (yield from _unique_text_at(payload, pointer))


def _flaw_of(frame: Frame, entry: Entry, selection: Selection, array_pointer: Pointer) -> Flaw | None:
    """Return how the entry differs from what the sender has announced, if it does."""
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
    """Return whether the frame is JSON. If it is too large to decode, matching brackets are enough."""
    if frame.document is not None or frame.content == b"null":  # decoded() returns None for null, as for an error
        return True
    if is_small(frame.content):
        return decoded(frame.content) is not None
    return frame.kind in (FrameKind.SELECTED, FrameKind.JSON)


def _check_first_entry(flaw: Flaw) -> None:
    """Raise ValueError if this flaw of a file's first entry shows that the file or the query is wrong.

    Otherwise the file would leave useless records that nobody can delete. Only files are refused: a person can send a
    file again, but a log shipper would drop its batch.
    """
    if flaw is Flaw.BINARY:
        raise ValueError(
            "it begins with binary data that is neither gzip nor zstd; unpack it first, or remove that data"
        )
    if flaw is Flaw.TOO_LARGE:
        raise ValueError(f"its first entry has more than {FILE.max_bytes} bytes; name its array of events with each=")
    if flaw is Flaw.NO_ARRAY:
        raise ValueError("its first document has no array at each=; correct that parameter, or leave out this file")


def _text_at(value: Any, pointer: Pointer) -> str:
    """Return the value at the pointer as text; "" if it is missing."""
    for step in pointer:
        if isinstance(value, dict):
            value = value.get(step)
        elif isinstance(value, list) and (index := index_of(step)) is not None and index < len(value):
            value = value[index]
        else:
            return ""
    if isinstance(value, str):  # also a number, which decoded() leaves as text
        return value
    if isinstance(value, bool):
        return json.dumps(value)
    return ""


def _unique_text_at(payload: bytes, pointer: Pointer) -> Work[str]:
    """Return the value in a payload that is too large to decode; "" if it is missing or ambiguous."""
    try:
        value = yield from value_at(payload, pointer, unique=True)
    except ValueError:  # the payload is not JSON
        return ""
    if not value or value.startswith((b"{", b"[")):
        return ""
    return _text_at(decoded(value), ())
