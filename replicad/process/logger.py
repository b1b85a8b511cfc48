"""The daemon's log: one line for each event, as key=value pairs (logfmt) or JSON, on standard error or in the journal.

It uses the standard ``logging``, so messages of grpc and asyncio and Python's warnings have the same form. A field is a
plain value. Any other object appears as the name of its type only, so that no key, token or payload gets into the log.

:class:`Logger` attaches the event's name and fields to a log record, as ``replicad_event`` and ``replicad_fields``;
records of libraries lack both. :class:`RepeatLimit` may then drop the record, :class:`_Formatter` makes a line of it,
and :class:`_LineHandler` writes that.

"Log" and "record" here are those of ``logging``, not of the replicated log. A peer is another node or the address of a
client, and a principal is an authenticated caller.
"""

from __future__ import annotations

import json
import logging
import math
import re
import select
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum
from typing import TextIO

from replicad.process.events import EVENTS
from replicad.process.journal import is_journal, journal_fields, send_entry

Value = str | int | float | bool | bytes | None

VALUE_CHARS = 4096  # longer values are cut
TRACE_CHARS = 16_384  # of a traceback; journald splits lines at 48 KiB, and escapes make the text longer
BYTES_SHOWN = 64  # as hex: enough for a hash or a key id

READER_WAIT_MS = 100  # for the reader of a full pipe; much less than a heartbeat interval

BURST = 10  # lines with the same event, peer and reason that are logged before the limit applies
REFILL_S = 600.0  # one more line is allowed after this time
CAUSES = 1024  # combinations of event, peer and reason that are remembered; clients can cause any number

_BARE = re.compile(r"[!#-&(-<>-\[\]-~]+")  # printable ASCII without space, quotes, equals sign and backslash


class Logger:
    """Logs events of one part of the daemon.

    ``event`` is a name from :mod:`replicad.process.events`, ``text`` is for people, and ``fields`` are plain values,
    named with their units. bytes are shown in hex if they are short, otherwise as their length.
    """

    __slots__ = ("_logger",)

    def __init__(self, name: str) -> None:
        self._logger = logging.getLogger(name)

    def debug(self, event: str, text: str = "", /, **fields: Value) -> None:
        self._log(logging.DEBUG, event, text, fields)

    def info(self, event: str, text: str = "", /, **fields: Value) -> None:
        self._log(logging.INFO, event, text, fields)

    def warning(self, event: str, text: str = "", /, **fields: Value) -> None:
        self._log(logging.WARNING, event, text, fields)

    def error(self, event: str, text: str = "", /, *, exc: BaseException | None = None, **fields: Value) -> None:
        """Log an error. ``exc`` adds the exception's traceback, for a bug in replicad."""
        self._log(logging.ERROR, event, text, fields, exc)

    def _log(
        self, level: int, event: str, text: str, fields: Mapping[str, Value], exc: BaseException | None = None
    ) -> None:
        self._logger.log(level, text, exc_info=exc, extra={"replicad_event": event, "replicad_fields": fields})


def get_logger(name: str) -> Logger:
    """Return the logger with this name, which is ``replicad`` or begins with ``replicad.``."""
    return Logger(name)


def set_up_logging(
    level: str = "info",
    format: str = "text",
    *,
    stream: TextIO | None = None,
    program: str = "replicad",
    burst: int = BURST,
) -> None:
    """Send all log messages of this process to ``stream``, or to standard error. ``program`` is for the journal.

    A second call replaces the settings of the first. Libraries log warnings and errors only; at level debug also info.
    ``burst`` is the number of lines with one cause that are logged before :class:`RepeatLimit` drops any.
    """
    stream = stream if stream is not None else sys.stderr
    handler = _LineHandler(stream, format=format, program=program)
    _REPEATS.burst = burst
    handler.addFilter(_REPEATS)
    root = logging.getLogger()
    root.handlers = [old for old in root.handlers if not isinstance(old, _LineHandler)]
    root.addHandler(handler)
    our_logger = logging.getLogger("replicad")
    our_logger.setLevel(level.upper())
    root.setLevel(logging.INFO if level == "debug" else max(our_logger.level, logging.WARNING))
    logging.captureWarnings(True)


@dataclass(slots=True)
class _Bucket:
    """How many lines one cause may still log. It gains one every REFILL_S, up to the burst."""

    lines: float  # that may be logged now
    refilled_at: float
    left_out: int = 0  # since the last line that was logged


class RepeatLimit(logging.Filter):
    """Limits events that peers and clients can repeat at will, so that they do not fill the disk.

    It is a token bucket for each event, peer and reason. The next line that is logged has the number of events before
    it that were not, in the field ``left_out``.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self.burst = BURST
        self._clock = clock
        self._buckets: dict[tuple[object, ...], _Bucket] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether the record is logged."""
        event: str = getattr(record, "replicad_event", "")
        if record.levelno <= logging.DEBUG or event not in EVENTS or not EVENTS[event].repeats:
            return True
        fields: Mapping[str, object] = getattr(record, "replicad_fields", {})
        # A principal has one bucket, however many connections it uses.
        key = (event, fields.get("principal") or fields.get("peer"), fields.get("reason"))
        now = self._clock()
        if key not in self._buckets and len(self._buckets) >= CAUSES:
            oldest = next(iter(self._buckets))
            del self._buckets[oldest]
        bucket = self._buckets.setdefault(key, _Bucket(self.burst, now))
        bucket.lines = min(self.burst, bucket.lines + (now - bucket.refilled_at) / REFILL_S)
        bucket.refilled_at = now
        if bucket.lines < 1:
            bucket.left_out += 1
            return False
        bucket.lines -= 1
        if bucket.left_out:
            record.replicad_fields = {**fields, "left_out": bucket.left_out}
            bucket.left_out = 0
        return True


_REPEATS = RepeatLimit()  # one for the process: a reload sets up the log again


class _LineHandler(logging.StreamHandler[TextIO]):
    """Writes lines to the stream. If the stream is the journal, it sends entries with fields whenever possible.

    If the reader of a pipe or socket stops, lines are dropped and counted: a write would stop the event loop.
    """

    def __init__(self, stream: TextIO, *, format: str, program: str) -> None:
        super().__init__(stream)
        self.setFormatter(_Formatter(_FORMATS[format], for_journal=False))
        self._journal_formatter = _Formatter(_FORMATS[format], for_journal=True)
        self._is_journal = is_journal(stream)
        self._program = program
        self._dropped = 0  # lines since the last one that was written completely
        self._is_mid_line = False  # only the beginning of a line was written

    def emit(self, record: logging.LogRecord) -> None:
        """Write one line. The first line after dropped ones reports their number, and ends a half-written line."""
        try:
            if self._is_journal:
                message = self._journal_formatter.format(record)
                if send_entry(journal_fields(record, message, _plain_fields(record), self._program)):
                    return
            if self._dropped:
                record.replicad_fields = {**getattr(record, "replicad_fields", {}), "lines_dropped": self._dropped}
            line = self.format(record) + "\n"
            if self._is_mid_line:
                line = "\n" + line
            if self._write(line):
                self._dropped = 0
            else:
                self._dropped += 1
        except Exception:
            self.handleError(record)

    def _write(self, line: str) -> bool:
        """Write ASCII text in parts that cannot block. Return whether all of it was written."""
        # A reader that has already missed a line is not waited for, or each further line would delay the node.
        wait_ms = 0 if self._dropped else READER_WAIT_MS
        for start in range(0, len(line), select.PIPE_BUF):
            if not _is_writable(self.stream, wait_ms):
                return False
            part = line[start : start + select.PIPE_BUF]
            self.stream.write(part)
            self.stream.flush()
            self._is_mid_line = not part.endswith("\n")
        return True

    def handleError(self, record: logging.LogRecord) -> None:
        """Ignore the error: the node goes on if its log can't be written."""


def _is_writable(stream: TextIO, wait_ms: int) -> bool:
    """Return whether a write of PIPE_BUF bytes would end at once, within ``wait_ms``."""
    poll = select.poll()
    try:
        poll.register(stream.fileno(), select.POLLOUT)
    except OSError:  # the stream is in memory, and has no file descriptor
        return True
    return bool(poll.poll(wait_ms))


class _Formatter(logging.Formatter):
    """Collects the fields of a record, and has ``render`` make one line of them."""

    def __init__(self, render: Callable[[Mapping[str, Value]], str], *, for_journal: bool) -> None:
        """``for_journal`` leaves out time and level, which the journal records itself."""
        super().__init__()
        self._render = render
        self._for_journal = for_journal

    def format(self, record: logging.LogRecord) -> str:
        pairs: dict[str, Value] = {}
        if not self._for_journal:
            pairs |= {"time": _utc(record.created), "level": record.levelname.lower()}
        event: str | None = getattr(record, "replicad_event", None)
        if event is None:
            pairs |= {"event": "library", "logger": record.name}
        else:
            pairs["event"] = event
        pairs |= _plain_fields(record)
        if text := record.getMessage():
            pairs["msg"] = _cut(text, VALUE_CHARS)
        if record.exc_info and record.exc_info[1] is not None:
            pairs["exception"] = _cut(self.formatException(record.exc_info), TRACE_CHARS)
        return self._render(pairs)


def _plain_fields(record: logging.LogRecord) -> dict[str, str | int | float | bool | None]:
    """Return the fields of the record's event in a form that is safe to log."""
    fields: Mapping[str, object] = getattr(record, "replicad_fields", {})
    return {name: _plain(value) for name, value in fields.items()}


def _plain(value: object) -> str | int | float | bool | None:
    """Return a field's value as both formats can show it."""
    if isinstance(value, Enum):
        value = value.value
    if isinstance(value, bool | int | None):
        return value
    if isinstance(value, float):
        short = float(f"{value:.12g}")  # hides rounding errors, as in 0.30000000000000004
        return short if math.isfinite(short) else str(value)  # JSON has neither nan nor infinity
    if isinstance(value, str):
        return _cut(value, VALUE_CHARS)
    if isinstance(value, bytes):
        return value.hex() if len(value) <= BYTES_SHOWN else f"<{len(value)} bytes>"
    return f"<{type(value).__name__}>"


def _render_text(pairs: Mapping[str, Value]) -> str:
    return " ".join(f"{name}={_quoted(value)}" for name, value in pairs.items())


def _quoted(value: Value) -> str:
    """Return a value for key=value, in quotes only if it needs them."""
    if value is None:
        return ""
    if isinstance(value, str) and _BARE.fullmatch(value):
        return value
    return json.dumps(value)  # in ASCII: a value can't begin a new line or change the terminal


def _render_json(pairs: Mapping[str, Value]) -> str:
    return json.dumps(pairs, separators=(",", ":"))  # in ASCII: some readers end a line at U+2028, too


_FORMATS: Mapping[str, Callable[[Mapping[str, Value]], str]] = {"text": _render_text, "json": _render_json}


def _utc(seconds: float) -> str:
    """Return seconds since 1970 as 2027-01-31T12:00:00.000Z."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f")[:-3] + "Z"


def _cut(text: str, max_chars: int) -> str:
    return text if len(text) <= max_chars else f"{text[:max_chars]}...({len(text)} characters)"
