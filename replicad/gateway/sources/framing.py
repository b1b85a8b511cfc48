"""Find where the events of a body begin and end (docs/understand/formats.md).

A *frame* is the bytes of one event, and a *gap* is the space between two frames.

Senders do not say how they frame their events, and one file can have several framings. So the body is not classified as
a whole. At each position, the first of these that applies gives the next frames:

1. an array of events: the one at the sender's pointer, or an array of objects. Each element is a frame;
2. a JSON object, on one line or many, after which the line ends or the next value begins;
3. the beginning of such an object that is damaged: its line, and the lines that are indented below it;
4. binary data, up to the next line of text;
5. a line.

An event therefore has the same bytes in every batch, and damage costs no event on a later line. Only the space between
the frames is dropped, and what surrounds an array of events.

To learn whether rule 1 or 2 applies, the framer makes an *attempt*: it lets json_stream.py read ahead, and removes the
bytes from the body only if that succeeds. The methods are generators that pause, as stream.py explains.
"""

from __future__ import annotations

import io
import re
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any

from replicad.gateway.sources import json_stream
from replicad.gateway.sources.json_stream import Pointer, decoded, is_small
from replicad.gateway.sources.lookahead import MATCH_BYTES, Lookahead
from replicad.gateway.sources.stream import WINDOW_BYTES, Stream, Work

#: Attempts that fail may read the body so many times. Without a limit, each of a million lines could open a bracket,
#: and be followed to the end of the body.
WASTED_PASSES = 8
FIRST_WINDOW_BYTES = 1024  # an attempt reads this much first; most events are shorter
MAX_INDENT = 32  # deeper indentation counts as this much, because each depth has its own pattern
SAMPLE_BYTES = 256  # this many bytes decide whether data is binary
BINARY_CONTROLS = 3  # a binary sample has at least this many different control characters
BINARY_INVALID_SHARE = 1 / 32  # and more than this share of it is not UTF-8

#: White space; NULs, which copytruncate and crashes leave; the separator of RFC 7464; Ctrl-Z, which ends files of DOS;
#: and the byte order marks of joined files.
_GAP = re.compile(rb"(?:[\s\0\x1a\x1e]+|\xef\xbb\xbf)*")
#: The beginning of a JSON object, unlike that of a line such as "{main} started".
_OBJECT = re.compile(rb'\{[ \t\r]*(?:["}\n]|\Z)')
#: What may follow a JSON event: the end of the line or of the body, a gap, or the next object or array of objects.
_AFTER_VALUE = re.compile(rb'[ \t\r\f\v,]*(?:\n|\Z|(?=[\0\x1a\x1e]|\xef\xbb\xbf|\{\s*(?:["}]|\Z)|\[\s*[{\]]))')
_ARRAY_OF_OBJECTS = re.compile(rb'\[\s*\{\s*"')
#: An export can consist of several arrays, one for each page of an API. "[]" is such a page, and not a line of text,
#: if an array of events came before it or another array follows it.
_EMPTY_PAGE = re.compile(rb"\[\s*\]")
_EMPTY_FIRST_PAGE = re.compile(rb"\[\s*\]\s*\[\s*[{\]]")
_NESTED_ARRAY = re.compile(rb"\[\s*[\[\]{]")
_PLAIN_LINE = re.compile(rb"[!-Z\\-z][^\x00-\x08\x0e-\x1f]*")  # it begins with neither a gap nor a bracket
_LINE_END = re.compile(b"\n")
_EVENT_START = b'\n{"'  # in JSON lines
#: In JSON, only a comma, a colon or a bracket precedes an object. After anything else, it is the next event.
_NEXT_EVENT = re.compile(rb"\n(?<![,:\[ \t\n]\n)(?<![,:\[ \t\n\r]\r\n)\s*\{")
#: Where binary data ends: at a line that begins like a JSON object, or with 24 printable characters.
_NEXT_TEXT = re.compile(rb'(?<=\n)(?:[ \t]*\{[ \t]*"[ -~]{3}|[\t -~]{24})')
_CONTROL = re.compile(rb"[\x00-\x06\x0e-\x1a\x1c-\x1f]")  # without those that terminals use
#: On Windows, programs append to a file in their own encoding. These find UTF-16 in a body of UTF-8, and the reverse.
_UTF16_TEXT = re.compile(rb"(?:\xff\xfe)?(?:[^\0\n][\0\x03-\x06]){4}")
_ASCII_LINE = re.compile(rb"[ -~]\r\n|[ -~]{16}\n(?!\0)")
#: Files that can contain lines of text, or look like text: zip, bzip2, xz, lz4, Parquet, Avro, SQLite, the journal,
#: Windows event logs, PDF and tar.
_BINARY_FILE = re.compile(
    rb"PK\x03\x04|BZh[1-9]1AY&SY|\xfd7zXZ\0|\x04\x22\x4d\x18|PAR1\x15|Obj\x01|SQLite format 3\0|LPKSHHRH.\0|ElfFile\0"
    rb"|%PDF-[12]\.[0-9][\r\n]|[^\n{]{257}ustar(?:\x0000|  \0)"
)


class FrameKind(Enum):
    """What a frame is."""

    SELECTED = auto()  # an element of the array at the sender's pointer
    JSON = auto()  # any other JSON value, as far as its brackets show
    DAMAGED = auto()  # begins like a JSON object, but is none
    BINARY = auto()
    LINE = auto()
    PIECE = auto()  # a piece of a line that is too long


@dataclass(slots=True)  # not frozen: that would slow down each event
class Frame:
    """The bytes of an event, and how many bytes of the body precede them. ``document`` is set if they were decoded."""

    content: bytes
    position: int
    kind: FrameKind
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
        """How far the parser has come since the attempt began."""
        unparsed_bytes = len(self.data) - self.at
        return self.read_bytes - unparsed_bytes

    def more(self) -> Work[bool]:
        """Copy the next window from the body. The windows double in size, so that a short event costs little."""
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
        array_pointer: Where each document has its array of events; () if the sender names no place.
        events_are_arrays: The sender's events are arrays themselves, so a line that is one must stay whole.
        max_bytes: The size of the largest frame.
    """

    def __init__(self, body: Lookahead, *, array_pointer: Pointer, events_are_arrays: bool, max_bytes: int) -> None:
        self._body = body
        self._array_pointer = array_pointer
        self._events_are_arrays = events_are_arrays
        self._max_bytes = max_bytes
        self._wasted_bytes = 0  # read by attempts that failed; see WASTED_PASSES
        self._gap = b""  # the end of the space before the next frame
        self._is_first = True  # only a gap was removed from the body so far
        self._has_arrays = False  # an array of events was found
        self._is_in_long_line = False  # the last frame was a piece of a line that goes on
        self.ends_in_array = False  # the body was cut off before the closing bracket of an array of events

    def frames(self) -> Iterator[Frame | None]:
        """Yield the frames, and None for a pause."""
        if (yield from self._body.match(_BINARY_FILE)):
            yield from self._binary_file()
        while (yield from self._skip_gap()):
            yield from self._next_frames()
            while self._is_in_long_line:
                piece = yield from self._take_lines(FrameKind.PIECE, _LINE_END)
                yield piece
            self._is_first = False
            yield None
            if self._body.is_at_line_start and not self._array_pointer:
                yield from self._simple_lines()

    def _next_frames(self) -> Iterator[Frame | None]:
        """Yield the frames of the first rule of this module that applies at the current position."""
        body = self._body
        if body.data.startswith((b"{", b"[")):
            if self._array_pointer:
                head_bytes = yield from self._measure(partial(json_stream.enter_array, pointer=self._array_pointer))
                if head_bytes:
                    yield from self._array(head_bytes, self._array_pointer)
                    return
            if (yield from self._is_array_of_events()):
                yield from self._array(head_bytes=len(b"["), pointer=())
                return
            if (yield from body.match(_OBJECT)):
                frame = yield from self._object()
                yield frame
                return
        frame = yield from self._line_or_binary()
        yield frame

    def _simple_lines(self) -> Iterator[Frame | None]:
        """Yield the next lines that have arrived, while each is one object, or plain text. Pause after each window.

        :meth:`_next_frames` gives the same frames, but takes several times as long.
        """
        body = self._body
        while whole_lines := body.data[: body.data.rfind(b"\n", 0, WINDOW_BYTES) + 1]:
            position = body.position
            window_end = position + len(whole_lines)
            for line in io.BytesIO(whole_lines):
                if line.startswith(b"{"):
                    content = line.rstrip()
                    document = decoded(content) if is_small(content) else None
                    if document is None:
                        break
                    yield Frame(content, position, FrameKind.JSON, document)
                elif _PLAIN_LINE.fullmatch(line) and not body.converted_from:
                    yield Frame(line[:-1].removesuffix(b"\r"), position, FrameKind.LINE)
                else:
                    break
                position += len(line)
            body.skip(position - body.position)
            if position < window_end:
                return
            yield None

    def _object(self) -> Work[Frame]:
        """Take the JSON object that begins here (rule 2); if it is damaged, the lines that belong to it (rule 3)."""
        size_bytes = yield from self._measure(json_stream.skip_value)
        if size_bytes:
            end = yield from self._body.match(_AFTER_VALUE, size_bytes)
            if end and not self._has_cut_string(size_bytes):
                return self._take(FrameKind.JSON, size_bytes, end)
        self._wasted_bytes += size_bytes
        indent = min(len(self._indentation()), MAX_INDENT)
        # The damaged object ends before the first line that is not indented more and does not close a bracket. It also
        # ends before a line that begins with {", which is the next event of JSON lines.
        not_indented = re.compile(rb'\n(?![ \t]{%d}|[ \t]*[}\]])|\n[ \t]*\{"' % (indent + 1))
        frame = yield from self._take_lines(FrameKind.DAMAGED, not_indented)
        if frame.kind is not FrameKind.PIECE:
            frame.content = frame.content.rstrip()
        return frame

    def _has_cut_string(self, size_bytes: int) -> bool:
        """Return whether a line of the next value was cut off in a string, so that its brackets match by chance.

        The first quote of the next event then seems to end that string. A value that is too large to decode passes.
        """
        data = self._body.data
        if size_bytes > json_stream.DECODED_BYTES or data.find(_EVENT_START, 0, size_bytes) < 0:
            return False
        content = bytes(data[:size_bytes])
        if not any(string.endswith(_EVENT_START) for string in json_stream.STRING.findall(content)):
            return False
        return is_small(content) and decoded(content) is None

    def _is_array_of_events(self) -> Work[bool]:
        """Return whether an array begins here whose elements are events, although no pointer names it."""
        body = self._body
        empty_page = _EMPTY_PAGE if self._has_arrays else _EMPTY_FIRST_PAGE
        looks_like_one = (yield from body.match(_ARRAY_OF_OBJECTS)) or (yield from body.match(empty_page))
        if looks_like_one and not self._events_are_arrays:
            # A short array that text follows is the beginning of a line.
            size_bytes = yield from self._measure(json_stream.skip_value, max_bytes=MATCH_BYTES)
            if not size_bytes:  # the array is long or damaged
                return True
            end = yield from body.match(_AFTER_VALUE, size_bytes)
            return end is not None
        # Any other array must be the whole body: "[1] started" is a line.
        if not self._is_first:
            return False
        if self._events_are_arrays and not (yield from body.match(_NESTED_ARRAY)):
            return False  # this array is one event
        return (yield from self._is_rest_one_array())

    def _is_rest_one_array(self) -> Work[bool]:
        """Return whether the rest of the body is one JSON array, as far as an attempt can see."""
        body = self._body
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
        kind = FrameKind.SELECTED if pointer else FrameKind.JSON
        while (yield from self._skip_gap()) and not body.data.startswith(b"]"):
            end = yield from self._measure(json_stream.skip_element)
            if not end or bytes(body.data[end : end + 1]) not in (b",", b"]", b""):
                return
            has_comma = body.data.startswith(b",", end)
            frame = self._take(kind, end, end + 1 if has_comma else end)
            frame.content = frame.content.rstrip()
            yield frame
        self.ends_in_array = not body.data
        end = yield from self._measure(partial(json_stream.leave_array, pointer=pointer))
        end_with_space = yield from body.match(_AFTER_VALUE, end)
        body.skip(end_with_space or end)

    def _line_or_binary(self) -> Work[Frame]:
        """Take binary data up to the next text (rule 4), or else one line with its indentation (rule 5)."""
        body = self._body
        yield from body.fill(SAMPLE_BYTES)
        if _begins_with_binary(bytes(body.data[:SAMPLE_BYTES])):
            before = self._gap  # what looked like a gap, such as NULs, may be a part of the data
            end = yield from body.find(_NEXT_TEXT, 1, self._max_bytes)
            frame = self._take(FrameKind.BINARY, end, end)
            frame.content = before + frame.content
            return frame
        before = self._indentation()
        frame = yield from self._take_lines(FrameKind.LINE, _LINE_END)
        if body.converted_from and frame.kind is FrameKind.LINE:
            # If a program has appended ASCII to a file of UTF-16, the conversion has garbled it. Undo the conversion.
            original = frame.content.decode(errors="replace").encode(body.converted_from)
            if _ASCII_LINE.search(original):
                return Frame(original, frame.position, FrameKind.BINARY)
        frame.content = before + frame.content.removesuffix(b"\r")
        return frame

    def _binary_file(self) -> Iterator[Frame | None]:
        """Yield the whole body as binary frames of the largest size."""
        body = self._body
        while body.data:
            yield from body.fill(self._max_bytes + 1)
            yield self._take(FrameKind.BINARY, self._max_bytes, self._max_bytes)

    def _measure(self, read: Callable[[Stream], Work[None]], *, max_bytes: int = sys.maxsize) -> Work[int]:
        """Make an attempt. Return how many of the next bytes ``read`` parses; 0 if it raises ValueError."""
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
        """Return the spaces and tabs directly before the next frame."""
        return self._gap[len(self._gap.rstrip(b" \t")) :]

    def _take_lines(self, kind: FrameKind, line_end: re.Pattern[bytes]) -> Work[Frame]:
        """Take the bytes up to the next match of ``line_end``; only a piece of them if they are too many."""
        end = yield from self._body.find(line_end, 0, self._max_bytes + 1)
        self._is_in_long_line = end > self._max_bytes
        if self._is_in_long_line:
            return self._take(FrameKind.PIECE, self._max_bytes, self._max_bytes)
        return self._take(kind, end, end + 1)

    def _take(self, kind: FrameKind, size_bytes: int, end: int) -> Frame:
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
    return different_controls >= BINARY_CONTROLS and not_utf8 > len(sample) * BINARY_INVALID_SHARE
