"""Find where the events of a body begin and end (docs/understand/formats.md).

Senders do not say how they frame their events, and one file can have several framings. So the body is not classified as
a whole. At each position, the first of these that applies gives the next frames:

1. an array of events: the one at the sender's pointer, or an array of objects. Each element is a frame;
2. a JSON object, on one line or many, after which the line ends or the next value begins;
3. the beginning of such an object that is damaged: its line, and the lines that are indented below it;
4. binary data, up to the next line of text;
5. a line.

An event therefore has the same bytes in every batch, and damage costs no event on a later line. Only the space between
the frames is dropped, and what surrounds an array of events.
"""

from __future__ import annotations

import io
import re
import sys
from collections.abc import Callable, Iterator
from enum import Enum, auto
from functools import partial
from typing import Any, NamedTuple

from replicad.gateway.sources import json_stream
from replicad.gateway.sources.json_stream import Pointer, decoded, is_small
from replicad.gateway.sources.lookahead import MATCH_BYTES, Lookahead
from replicad.gateway.sources.stream import WINDOW_BYTES, Stream, Work

#: Attempts that fail may read the body so many times. Without a limit, each of a million lines could open a bracket,
#: and be followed to the end of the body.
WASTED_PASSES = 8
FIRST_WINDOW_BYTES = 1024  # of an attempt; most events are shorter
MAX_INDENT = 32  # deeper indentation counts as this much, because each depth has its own pattern
SAMPLE_BYTES = 256  # that decide whether data is binary

#: White space; NULs, which copytruncate and crashes leave; the separator of RFC 7464; Ctrl-Z, which ends files of DOS;
#: and the byte order marks of joined files.
_GAP = re.compile(rb"(?:[\s\0\x1a\x1e]+|\xef\xbb\xbf)*")
_OBJECT = re.compile(rb'\{[ \t\r]*(?:["}\n]|\Z)')
_AFTER_VALUE = re.compile(rb'[ \t\r\f\v,]*(?:\n|\Z|(?=[\0\x1a\x1e]|\xef\xbb\xbf|\{\s*(?:["}]|\Z)|\[\s*[{\]]))')
_ARRAY_OF_OBJECTS = re.compile(rb'\[\s*\{\s*"')
_EMPTY_PAGE = re.compile(rb"\[\s*\]")
_EMPTY_FIRST_PAGE = re.compile(rb"\[\s*\]\s*\[\s*[{\]]")
_NESTED_ARRAY = re.compile(rb"\[\s*[\[\]{]")
_PLAIN_LINE = re.compile(rb"[!-Z\\-z][^\x00-\x08\x0e-\x1f]*")  # it begins with neither a gap nor a bracket
_LINE_END = re.compile(b"\n")
#: In JSON, only a comma, a colon or a bracket precedes an object. After anything else, it is the next event.
_NEXT_EVENT = re.compile(rb"\n(?<![,:\[ \t\n]\n)(?<![,:\[ \t\n\r]\r\n)\s*\{")
_NEXT_TEXT = re.compile(rb'(?<=\n)(?:[ \t]*\{[ \t]*"[ -~]{3}|[\t -~]{24})')
_CONTROL = re.compile(rb"[\x00-\x06\x0e-\x1a\x1c-\x1f]")  # without those that terminals use
#: On Windows, programs append to a file in their own encoding.
_UTF16_TEXT = re.compile(rb"(?:\xff\xfe)?(?:[^\0\n][\0\x03-\x06]){4}")
_ASCII_LINE = re.compile(rb"[ -~]\r\n|[ -~]{16}\n(?!\0)")
#: Files that can contain lines of text, or look like text: zip, bzip2, xz, lz4, Parquet, Avro, SQLite, the journal,
#: Windows event logs, PDF and tar.
_BINARY_FILE = re.compile(
    rb"PK\x03\x04|BZh[1-9]1AY&SY|\xfd7zXZ\0|\x04\x22\x4d\x18|PAR1\x15|Obj\x01|SQLite format 3\0|LPKSHHRH.\0|ElfFile\0"
    rb"|%PDF-[12]\.[0-9][\r\n]|[^\n{]{257}ustar(?:\x0000|  \0)"
)


class Kind(Enum):
    """What a frame is."""

    SELECTED = auto()  # an element of the array at the sender's pointer
    JSON = auto()  # as far as its brackets show
    DAMAGED = auto()
    BINARY = auto()
    LINE = auto()
    PIECE = auto()  # of a line that is too long


class Frame(NamedTuple):
    """The bytes of an event, and how many bytes of the body precede them. ``document`` is set if they were decoded."""

    content: bytes
    position: int
    kind: Kind
    document: Any = None


class _Attempt(Stream):
    """Reads ahead without removing anything. It ends after ``max_bytes``, and where the next event must begin."""

    def __init__(self, body: Lookahead, max_bytes: int) -> None:
        super().__init__()
        self._body = body
        self._max_bytes = max_bytes
        self.read_bytes = 0

    @property
    def parsed_bytes(self) -> int:
        return self.read_bytes - len(self.data) + self.at

    def more(self) -> Work[bool]:
        start = self.read_bytes
        if start >= WINDOW_BYTES:
            yield
        window_bytes = min(max(start, FIRST_WINDOW_BYTES), WINDOW_BYTES)
        self.read_bytes = yield from self._body.find(_NEXT_EVENT, start, min(start + window_bytes, self._max_bytes))
        self.data = self.data[self.at :] + self._body.data[start : self.read_bytes]
        self.at = 0
        return self.read_bytes > start


class Framer:
    """Divides one body into frames.

    Args:
        body: The body, of which nothing was removed yet.
        each: Where each document has its array of events; () if the sender names no place.
        events_are_arrays: The sender's events are arrays themselves, so a line that is one must stay whole.
        max_bytes: The size of the largest frame.
    """

    def __init__(self, body: Lookahead, *, each: Pointer, events_are_arrays: bool, max_bytes: int) -> None:
        self._body = body
        self._each = each
        self._events_are_arrays = events_are_arrays
        self._max_bytes = max_bytes
        self._wasted_bytes = 0
        self._gap = b""  # the end of the space before the next frame
        self._is_first = True
        self._has_arrays = False
        self._is_in_long_line = False
        self.ends_in_array = False

    def frames(self) -> Iterator[Frame | None]:
        """Yield the frames, and None for a pause."""
        if (yield from self._body.match(_BINARY_FILE)):
            yield from self._binary_file()
        while (yield from self._skip_gap()):
            yield from self._next_frames()
            while self._is_in_long_line:
                yield (yield from self._take_lines(Kind.PIECE, _LINE_END))
            self._is_first = False
            yield None
            if self._body.is_at_line_start and not self._each:
                yield from self._simple_lines()

    def _next_frames(self) -> Iterator[Frame | None]:
        body = self._body
        if not body.data.startswith((b"{", b"[")):
            yield (yield from self._line_or_binary())
        elif self._each and (
            head_bytes := (yield from self._try(partial(json_stream.enter_array, pointer=self._each)))
        ):
            yield from self._array(head_bytes, self._each)
        elif (yield from self._is_array_of_events()):
            yield from self._array(len(b"["), ())
        elif (yield from body.match(_OBJECT)):
            yield (yield from self._object())
        else:
            yield (yield from self._line_or_binary())

    def _simple_lines(self) -> Iterator[Frame]:
        """Yield the next lines of the window while each is one object, or plain text.

        :meth:`_next_frames` gives the same frames, but takes several times as long.
        """
        body = self._body
        position = body.position
        whole_lines = body.data[: body.data.rfind(b"\n", 0, WINDOW_BYTES) + 1]
        for line in io.BytesIO(whole_lines):
            if line.startswith(b"{"):
                content = line.rstrip()
                document = decoded(content) if is_small(content) else None
                if document is None:
                    break
                yield Frame(content, position, Kind.JSON, document)
            elif _PLAIN_LINE.fullmatch(line) and not body.converted_from:
                yield Frame(line[:-1].removesuffix(b"\r"), position, Kind.LINE)
            else:
                break
            position += len(line)
        body.skip(position - body.position)

    def _object(self) -> Work[Frame]:
        size_bytes = yield from self._try(json_stream.skip_value)
        if size_bytes and (end := (yield from self._body.match(_AFTER_VALUE, size_bytes))):
            return self._take(Kind.JSON, size_bytes, end)
        self._wasted_bytes += size_bytes
        indent = min(len(self._indentation()), MAX_INDENT)
        # It ends before a line that is neither indented more nor closes a bracket, and before one of JSON lines.
        not_indented = re.compile(rb'\n(?![ \t]{%d}|[ \t]*[}\]])|\n[ \t]*\{"' % (indent + 1))
        frame = yield from self._take_lines(Kind.DAMAGED, not_indented)
        return frame if frame.kind is Kind.PIECE else frame._replace(content=frame.content.rstrip())

    def _is_array_of_events(self) -> Work[bool]:
        body = self._body
        empty_page = _EMPTY_PAGE if self._has_arrays else _EMPTY_FIRST_PAGE
        looks_like_one = (yield from body.match(_ARRAY_OF_OBJECTS)) or (yield from body.match(empty_page))
        if looks_like_one and not self._events_are_arrays:
            # A short array that text follows is the beginning of a line.
            size_bytes = yield from self._try(json_stream.skip_value, max_bytes=MATCH_BYTES)
            return not size_bytes or bool((yield from body.match(_AFTER_VALUE, size_bytes)))
        if not self._is_first or (self._events_are_arrays and not (yield from body.match(_NESTED_ARRAY))):
            return False
        # Any other array must be the whole body: "[1] started" is a line.
        attempt = _Attempt(body, self._max_bytes)
        try:
            for _ in json_stream.elements_at(attempt, (), keep_bytes=0):
                yield
        except ValueError:
            return attempt.read_bytes == self._max_bytes  # too long for a line
        return attempt.read_bytes == len(body.data)

    def _array(self, head_bytes: int, pointer: Pointer) -> Iterator[Frame | None]:
        """Yield the elements of the array that begins after ``head_bytes``. Stop where it is damaged."""
        body = self._body
        body.skip(head_bytes)
        self._has_arrays = True
        while (yield from self._skip_gap()) and not body.data.startswith(b"]"):
            end = yield from self._try(json_stream.skip_element)
            if not end or bytes(body.data[end : end + 1]) not in (b",", b"]", b""):
                return
            has_comma = body.data.startswith(b",", end)
            frame = self._take(Kind.SELECTED if pointer else Kind.JSON, end, end + 1 if has_comma else end)
            yield frame._replace(content=frame.content.rstrip())
        self.ends_in_array = not body.data
        end = yield from self._try(partial(json_stream.leave_array, pointer=pointer))
        body.skip((yield from body.match(_AFTER_VALUE, end)) or end)

    def _line_or_binary(self) -> Work[Frame]:
        body = self._body
        yield from body.fill(SAMPLE_BYTES)
        if _begins_with_binary(bytes(body.data[:SAMPLE_BYTES])):
            before = self._gap  # it may be a part of the data
            end = yield from body.find(_NEXT_TEXT, 1, self._max_bytes)
            frame = self._take(Kind.BINARY, end, end)
            return frame._replace(content=before + frame.content)
        before = self._indentation()
        frame = yield from self._take_lines(Kind.LINE, _LINE_END)
        if body.converted_from and frame.kind is Kind.LINE:
            original = frame.content.decode(errors="replace").encode(body.converted_from)
            if _ASCII_LINE.search(original):
                return frame._replace(content=original, kind=Kind.BINARY)
        return frame._replace(content=before + frame.content.removesuffix(b"\r"))

    def _binary_file(self) -> Iterator[Frame | None]:
        body = self._body
        while body.data:
            yield from body.fill(self._max_bytes + 1)
            yield self._take(Kind.BINARY, self._max_bytes, self._max_bytes)

    def _try(self, read: Callable[[Stream], Work[None]], *, max_bytes: int = sys.maxsize) -> Work[int]:
        """Return how many of the next bytes ``read`` parses; 0 if it raises ValueError."""
        body = self._body
        if self._wasted_bytes > WASTED_PASSES * (body.position + len(body.data)):
            max_bytes = FIRST_WINDOW_BYTES
        attempt = _Attempt(body, min(max_bytes, self._max_bytes))
        try:
            yield from read(attempt)
        except ValueError:
            self._wasted_bytes += attempt.parsed_bytes
            return 0
        return attempt.parsed_bytes

    def _skip_gap(self) -> Work[bool]:
        """Skip the space before the next frame. Return False at the end of the body."""
        body = self._body
        while size_bytes := (yield from body.match(_GAP)):
            self._gap = self._gap[-MATCH_BYTES:] + body.data[:size_bytes]
            body.skip(size_bytes)
            yield
        return bool(body.data)

    def _indentation(self) -> bytes:
        return self._gap[len(self._gap.rstrip(b" \t")) :]

    def _take_lines(self, kind: Kind, line_end: re.Pattern[bytes]) -> Work[Frame]:
        """Return the bytes up to such an end of a line; a piece of them if they are too many."""
        end = yield from self._body.find(line_end, 0, self._max_bytes + 1)
        self._is_in_long_line = end > self._max_bytes
        if self._is_in_long_line:
            return self._take(Kind.PIECE, self._max_bytes, self._max_bytes)
        return self._take(kind, end, end + 1)

    def _take(self, kind: Kind, size_bytes: int, end: int) -> Frame:
        """Return the next ``size_bytes`` as a frame, and go on at ``end``."""
        frame = Frame(bytes(self._body.data[:size_bytes]), self._body.position, kind)
        self._body.skip(end)
        self._gap = b""
        return frame


def _begins_with_binary(sample: bytes) -> bool:
    """Return whether the first line is binary data. Text has few kinds of control characters, or is UTF-8."""
    if _UTF16_TEXT.match(sample):
        return True
    line = sample.partition(b"\n")[0]
    if not _CONTROL.search(line):
        return False
    different_controls = len(set(_CONTROL.findall(sample)))
    not_utf8 = sample.decode(errors="replace").count("\ufffd")
    return different_controls >= 3 and not_utf8 > len(sample) // 32
