"""Find event boundaries in a request body (docs/internals/formats.md).

In this module, a *frame* holds the bytes of one event, and a *gap* is the padding between frames.

Senders do not declare their framing, and a single file can mix several styles. Rather than classify the whole body, the
framer applies the first matching rule at each position:

1. An event array, meaning the array at the sender's pointer or an array of objects. Each element is a frame.
2. A JSON object on one or more lines, followed by a line ending or another value.
3. A malformed JSON object. The frame consists of its first line and the indented lines that follow.
4. Binary data, up to the next line of text.
5. A single line.

As a result, an event's bytes do not depend on how it is batched, and malformed input does not affect events on later
lines. Only gaps and the wrappers around event arrays are discarded.

Rules 1 and 2 are tested with a speculative parse, or *attempt*: json_stream.py reads ahead, and the bytes are consumed
only on success. The methods are cooperative generators; see stream.py.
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

from replicad.ingest import json_stream
from replicad.ingest.json_stream import Pointer, decoded, is_small
from replicad.ingest.lookahead import MATCH_BYTES, Lookahead
from replicad.ingest.stream import WINDOW_BYTES, Stream, Work

#: Budget for failed attempts, in passes over the body. Without it, a million lines with unclosed brackets would each
#: trigger a scan to the end of the body.
WASTED_PASSES = 8
FIRST_WINDOW_BYTES = 1024  # initial read size for an attempt; most events are shorter
MAX_INDENT = 32  # indentation is capped because each depth requires a separate regex
WRAPPER_BYTES = 2 << 20  # of a larger document, only the part before its array is kept
SAMPLE_BYTES = 256  # sample size for binary detection
BINARY_CONTROLS = 3  # a sample is binary if it contains at least this many distinct control characters
BINARY_INVALID_SHARE = 1 / 32  # and more than this fraction of it is invalid UTF-8

#: Whitespace, NULs left by copytruncate or crashes, the RFC 7464 record separator, the DOS end-of-file marker (Ctrl-Z),
#: and byte order marks from concatenated files.
_GAP = re.compile(rb"(?:[\s\0\x1a\x1e]+|\xef\xbb\xbf)*")
#: Matches the start of a JSON object, but not a text line such as "{main} started".
_OBJECT = re.compile(rb'\{[ \t\r]*(?:["}\n]|\Z)')
#: A JSON event must be followed by a line ending, EOF, a gap, or the next object or array of objects.
_AFTER_VALUE = re.compile(rb'[ \t\r\f\v,]*(?:\n|\Z|(?=[\0\x1a\x1e]|\xef\xbb\xbf|\{\s*(?:["}]|\Z)|\[\s*[{\]]))')
_ARRAY_OF_OBJECTS = re.compile(rb'\[\s*\{\s*"')
#: An export from a paginated API can contain one array per page. "[]" is treated as an empty page rather than a text
#: line if it follows an event array or precedes another array.
_EMPTY_PAGE = re.compile(rb"\[\s*\]")
_EMPTY_FIRST_PAGE = re.compile(rb"\[\s*\]\s*\[\s*[{\]]")
_NESTED_ARRAY = re.compile(rb"\[\s*[\[\]{]")
_PLAIN_STARTS = frozenset(range(ord("!"), ord("z") + 1)) - {ord("[")}  # neither a gap nor an opening bracket
_NOT_CONTROLS = bytes([*range(0x09, 0x0E), *range(0x20, 0x100)])
_LINE_END = re.compile(b"\n")
_EVENT_START = b'\n{"'  # in JSON Lines
#: A nested object can only follow a comma, colon or bracket. An object after anything else starts the next event.
_NEXT_EVENT = re.compile(rb"\n(?<![,:\[ \t\n]\n)(?<![,:\[ \t\n\r]\r\n)\s*\{")
#: Binary data ends at the first line that starts with a JSON object or with 24 printable characters.
_NEXT_TEXT = re.compile(rb'(?<=\n)(?:[ \t]*\{[ \t]*"[ -~]{3}|[\t -~]{24})')
_CONTROL = re.compile(rb"[\x00-\x06\x0e-\x1a\x1c-\x1f]")  # excludes common terminal control characters
#: Windows programs append to files in their own encoding. These detect UTF-16 within a UTF-8 body, and vice versa.
_UTF16_TEXT = re.compile(rb"(?:\xff\xfe)?(?:[^\0\n][\0\x03-\x06]){4}")
_ASCII_LINE = re.compile(rb"[ -~]\r\n|[ -~]{16}\n(?!\0)")
#: Binary formats that can contain or resemble text: zip, bzip2, xz, lz4, Parquet, Avro, SQLite, systemd journal files,
#: Windows event logs, PDF and tar.
_BINARY_FILE = re.compile(
    rb"PK\x03\x04|BZh[1-9]1AY&SY|\xfd7zXZ\0|\x04\x22\x4d\x18|PAR1\x15|Obj\x01|SQLite format 3\0|LPKSHHRH.\0|ElfFile\0"
    rb"|%PDF-[12]\.[0-9][\r\n]|[^\n{]{257}ustar(?:\x0000|  \0)"
)


class FrameKind(Enum):
    """The type of content in a frame."""

    SELECTED = auto()  # an element of the array at the sender's pointer
    JSON = auto()  # any other JSON value, judging only by its brackets
    MALFORMED = auto()  # starts like a JSON object but is invalid
    BINARY = auto()
    LINE = auto()
    PIECE = auto()  # a fragment of an oversized line


@dataclass(slots=True)  # not frozen, to avoid per-event overhead
class Frame:
    """An event's bytes and its position in the body. ``document`` is the parsed JSON, if already available."""

    content: bytes
    position: int
    kind: FrameKind
    document: Any = None


class _Attempt(Stream):
    """A stream that reads ahead in the body without consuming it.

    It ends after ``max_bytes`` or at the start of the next event, whichever comes first.
    """

    def __init__(self, body: Lookahead, max_bytes: int) -> None:
        super().__init__()
        self._body = body
        self._max_bytes = max_bytes
        self.read_bytes = 0

    @property
    def parsed_bytes(self) -> int:
        """The number of bytes parsed in this attempt."""
        unparsed_bytes = len(self.data) - self.at
        return self.read_bytes - unparsed_bytes

    def more(self) -> Work[bool]:
        """Copy the next chunk of the body. Chunks start small and grow, so short events need little copying."""
        start = self.read_bytes
        if start >= WINDOW_BYTES:
            yield
        window_bytes = min(max(start, FIRST_WINDOW_BYTES), WINDOW_BYTES)
        self.read_bytes = yield from self._body.find(_NEXT_EVENT, start, min(start + window_bytes, self._max_bytes))
        self.data = self.data[self.at :] + self._body.data[start : self.read_bytes]
        self.at = 0
        return self.read_bytes > start


class Framer:
    """Splits a request body into frames, one per event.

    Args:
        body: The unconsumed request body.
        array_pointer: Location of the event array in each document, or () if unspecified.
        events_are_arrays: Whether each event is itself a JSON array. If so, such arrays are not split into elements.
        max_bytes: Maximum frame size.
        keeps_wrappers: Set ``wrapper`` to the document that contains the array at ``array_pointer``.
    """

    def __init__(
        self,
        body: Lookahead,
        *,
        array_pointer: Pointer,
        events_are_arrays: bool,
        max_bytes: int,
        keeps_wrappers: bool = False,
    ) -> None:
        self._keeps_wrappers = keeps_wrappers
        self.wrapper = b""
        self._body = body
        self._array_pointer = array_pointer
        self._events_are_arrays = events_are_arrays
        self._max_bytes = max_bytes
        self._wasted_bytes = 0  # read by attempts that failed; see WASTED_PASSES
        self._gap = b""  # tail of the gap before the next frame
        self._is_first = True  # nothing but a gap has been consumed so far
        self._has_arrays = False  # an event array has been seen
        self._is_in_long_line = False  # the last frame was a fragment of an unfinished line
        self.has_broken_array = False  # an event array was abandoned at a malformed element
        self.ends_in_array = False  # the body was truncated inside an event array

    def frames(self) -> Iterator[Frame | None]:
        """Yield frames, or None to pause."""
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
        """Yield frames using the first rule in the module docstring that matches at the current position."""
        body = self._body
        if body.data.startswith((b"{", b"[")):
            if self._array_pointer:
                head_bytes = yield from self._measure(partial(json_stream.enter_array, pointer=self._array_pointer))
                if head_bytes:
                    if self._keeps_wrappers:
                        size_bytes = yield from self._measure(json_stream.skip_value, max_bytes=WRAPPER_BYTES)
                        self.wrapper = bytes(body.data[: size_bytes or head_bytes])
                    yield from self._array(head_bytes, self._array_pointer)
                    self.wrapper = b""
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
        """Yield frames for buffered lines that each contain a single JSON object or plain text.

        This fast path produces the same frames as :meth:`_next_frames`, but is several times faster. It lets other
        requests run after each window of input.
        """
        body = self._body
        while whole_lines := body.data[: body.data.rfind(b"\n", 0, WINDOW_BYTES) + 1]:
            position = body.position
            window_end = position + len(whole_lines)
            has_controls = bool(whole_lines.translate(None, _NOT_CONTROLS))
            for line in io.BytesIO(whole_lines):
                if line.startswith(b"{"):
                    content = line.rstrip()
                    document = decoded(content) if is_small(content) else None
                    if document is None:
                        break
                    yield Frame(content, position, FrameKind.JSON, document)
                elif line[0] in _PLAIN_STARTS and not body.converted_from:
                    if has_controls and line.translate(None, _NOT_CONTROLS):
                        break
                    yield Frame(line[:-1].removesuffix(b"\r"), position, FrameKind.LINE)
                else:
                    break
                position += len(line)
            body.skip(position - body.position)
            if position < window_end:
                return
            yield None

    def _object(self) -> Work[Frame]:
        """Consume the next JSON object. If it is malformed, consume its first line and any indented lines after it.

        These are rules 2 and 3 in the module docstring.
        """
        size_bytes = yield from self._measure(json_stream.skip_value)
        if size_bytes:
            end = yield from self._body.match(_AFTER_VALUE, size_bytes)
            if end and not self._has_cut_string(size_bytes):
                return self._take(FrameKind.JSON, size_bytes, end)
        self._wasted_bytes += size_bytes
        indent = min(len(self._indentation()), MAX_INDENT)
        # A malformed object ends before the first line that is neither indented further nor a closing bracket. It also
        # ends before a line starting with {", which marks the next event in JSON Lines.
        not_indented = re.compile(rb'\n(?![ \t]{%d}|[ \t]*[}\]])|\n[ \t]*\{"' % (indent + 1))
        frame = yield from self._take_lines(FrameKind.MALFORMED, not_indented)
        if frame.kind is not FrameKind.PIECE:
            frame.content = frame.content.rstrip()
        return frame

    def _has_cut_string(self, size_bytes: int) -> bool:
        """Return whether the next value is a truncated event that merely appears to be complete.

        If a line is cut off inside a string, the first quote of the next event seems to close that string, and the
        brackets may then balance. Values that are too large to decode are assumed to be intact.
        """
        data = self._body.data
        if size_bytes > json_stream.DECODED_BYTES or data.find(_EVENT_START, 0, size_bytes) < 0:
            return False
        content = bytes(data[:size_bytes])
        if not any(string.endswith(_EVENT_START) for string in json_stream.STRING.findall(content)):
            return False
        return is_small(content) and decoded(content) is None

    def _is_array_of_events(self) -> Work[bool]:
        """Return whether the next value looks like an array of events, judging by its content alone."""
        body = self._body
        empty_page = _EMPTY_PAGE if self._has_arrays else _EMPTY_FIRST_PAGE
        looks_like_one = (yield from body.match(_ARRAY_OF_OBJECTS)) or (yield from body.match(empty_page))
        if looks_like_one and not self._events_are_arrays:
            # A short array followed by text is just the start of a text line.
            size_bytes = yield from self._measure(json_stream.skip_value, max_bytes=MATCH_BYTES)
            if not size_bytes:  # the array is long or malformed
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
        """Return whether the rest of the body is a single JSON array, within the lookahead limit."""
        body = self._body
        attempt = _Attempt(body, self._max_bytes)
        try:
            for _ in json_stream.elements_at(attempt, (), keep_bytes=0):
                yield
        except ValueError:
            return attempt.read_bytes == self._max_bytes  # too long for a line
        return attempt.read_bytes == len(body.data)

    def _array(self, head_bytes: int, pointer: Pointer) -> Iterator[Frame | None]:
        """Yield the elements of the array that starts after ``head_bytes``, stopping at malformed input."""
        body = self._body
        body.skip(head_bytes)
        self._has_arrays = True
        kind = FrameKind.SELECTED if pointer else FrameKind.JSON
        while (yield from self._skip_gap()) and not body.data.startswith(b"]"):
            end = yield from self._measure(json_stream.skip_element)
            if not end or bytes(body.data[end : end + 1]) not in (b",", b"]", b""):
                self.has_broken_array = True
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
        """Consume binary data up to the next line of text, or else a single line including its indentation.

        These are rules 4 and 5 in the module docstring.
        """
        body = self._body
        yield from body.fill(SAMPLE_BYTES)
        if _begins_with_binary(bytes(body.data[:SAMPLE_BYTES])):
            before = self._gap  # an apparent gap, such as NULs, may be part of the binary data
            end = yield from body.find(_NEXT_TEXT, 1, self._max_bytes)
            frame = self._take(FrameKind.BINARY, end, end)
            frame.content = before + frame.content
            return frame
        before = self._indentation()
        frame = yield from self._take_lines(FrameKind.LINE, _LINE_END)
        if body.converted_from and frame.kind is FrameKind.LINE:
            # ASCII appended to a UTF-16 file is garbled by the conversion to UTF-8, so restore the original bytes.
            original = frame.content.decode(errors="replace").encode(body.converted_from)
            if _ASCII_LINE.search(original):
                return Frame(original, frame.position, FrameKind.BINARY)
        frame.content = before + frame.content.removesuffix(b"\r")
        return frame

    def _binary_file(self) -> Iterator[Frame | None]:
        """Yield the whole body as maximum-size binary frames."""
        body = self._body
        while body.data:
            yield from body.fill(self._max_bytes + 1)
            yield self._take(FrameKind.BINARY, self._max_bytes, self._max_bytes)

    def _measure(self, read: Callable[[Stream], Work[None]], *, max_bytes: int = sys.maxsize) -> Work[int]:
        """Run ``read`` speculatively and return the number of bytes it parsed, or 0 if it raised ValueError."""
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
        """Skip the gap before the next frame. Return False at EOF."""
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
        """Consume input up to the next ``line_end`` match and return it as a frame.

        If the frame would exceed the size limit, consume and return only the part that fits.
        """
        end = yield from self._body.find(line_end, 0, self._max_bytes + 1)
        self._is_in_long_line = end > self._max_bytes
        if self._is_in_long_line:
            return self._take(FrameKind.PIECE, self._max_bytes, self._max_bytes)
        return self._take(kind, end, end + 1)

    def _take(self, kind: FrameKind, size_bytes: int, end: int) -> Frame:
        """Return the next ``size_bytes`` as a frame and advance to ``end``."""
        frame = Frame(bytes(self._body.data[:size_bytes]), self._body.position, kind)
        self._body.skip(end)
        self._gap = b""
        return frame


def _begins_with_binary(sample: bytes) -> bool:
    """Return whether the sample's first line is binary data.

    The sample is treated as text if it is valid UTF-8 or contains only a few distinct control characters.
    """
    if _UTF16_TEXT.match(sample):
        return True
    line = sample.partition(b"\n")[0]
    if not _CONTROL.search(line):
        return False
    different_controls = len(set(_CONTROL.findall(sample)))
    not_utf8 = sample.decode(errors="replace").count("\ufffd")
    return different_controls >= BINARY_CONTROLS and not_utf8 > len(sample) * BINARY_INVALID_SHARE
