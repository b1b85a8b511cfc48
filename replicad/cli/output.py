"""Text and JSON output for commands.

Piped text is designed for grep and cut: one record per line, with tab-separated fields. On a terminal, text is colored
and aligned instead, and the ID comes last. Records are never wrapped. They are abbreviated only on a terminal, and only
if the caller supplies a summary.
"""

from __future__ import annotations

import contextlib
import errno
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import tzinfo
from functools import partial
from io import TextIOWrapper
from typing import TYPE_CHECKING, TextIO

import click

from replicad.cli.errors import Failure, output_failure
from replicad.cli.options import Session, wants_color
from replicad.cli.progress_line import ProgressLine
from replicad.cli.tables import columns_text
from replicad.files import close_to_others
from replicad.process.streams import print_error
from replicad.query.hints import Hint, hint_json
from replicad.text.human import count_text, escape_payload, escape_text
from replicad.text.json_text import time_text, to_json
from replicad.wire.record_text import record_json

if TYPE_CHECKING:  # the client imports gRPC, which is slow and not needed by offline commands
    from replicad.client import Posted, Record

# Escape sequences for header separators. `printf %b` decodes them.
COMMA = r"\x2c"
EQUALS = r"\x3d"

ENCRYPTED = "(encrypted) "
PROGRESS_VARIABLE = "REPLICAD_PROGRESS"


class OutputClosed(Exception):
    """Standard output was closed by its reader, as in ``list | head``. This is not an error."""


class Output:
    """Writes results to standard output and notices to standard error.

    Methods raise OutputClosed if standard output is a closed pipe. Any other error on standard output raises Failure.
    """

    def __init__(self, session: Session, stream: TextIO | None = None) -> None:
        self.json = session.json
        self.csv = session.csv
        self._stream = sys.stdout if stream is None else stream
        self.terminal = not self.json and self._stream.isatty()
        self._color = self.terminal and wants_color()
        self._author_width = 0  # longest author so far; the column widens as records stream in
        self._progress = ProgressLine(None)
        if self.csv:
            self.as_utf8()
        self._is_private = False
        if session.evidence:
            self.make_private()

    def make_private(self) -> None:
        """If the output is redirected to a file, close it to other users. Call this before printing records."""
        if not self._is_private:
            self._is_private = True
            with contextlib.suppress(OSError, ValueError):  # the stream has no descriptor
                close_to_others(self._stream.fileno())

    @property
    def is_utf8(self) -> bool:
        """Whether the output is encoded as UTF-8 and can therefore represent any character."""
        return (self._stream.encoding or "utf-8").lower() == "utf-8"

    def show(self, text: str, fields: Mapping[str, object]) -> None:
        """Print a result as a line of text or as a JSON object, depending on the output format."""
        self.write(f"{to_json(fields) if self.json else text}\n")

    def document(self, text: str, fields: Mapping[str, object]) -> None:
        """Print a signed document verbatim, or its fields as a JSON object."""
        self.as_utf8()
        self.show(text.removesuffix("\n"), fields)

    def as_utf8(self) -> None:
        """Switch the output to UTF-8, regardless of the locale."""
        if isinstance(self._stream, TextIOWrapper):
            self._stream.reconfigure(encoding="utf-8", errors=self._stream.errors)

    def table(self, titles: Sequence[str], rows: Iterable[tuple[Sequence[str], Mapping[str, object]]]) -> None:
        """Print ``(cells, fields)`` rows as a text table or as one JSON object per row."""
        rows = list(rows)
        if self.json:
            self.write("".join([f"{to_json(fields)}\n" for _, fields in rows]))
        elif rows:
            self.write(columns_text([titles, *(cells for cells, _ in rows)]))

    def show_completed(self, text: str, fields: Mapping[str, object], *, completed: str = "") -> None:
        """Print and flush the result of a change that has already been applied.

        If printing fails, the error message tells the user that the change itself succeeded. Pass ``completed`` to
        customize that part of the message, which by default repeats ``text``.
        """
        try:
            self.show(text, fields)
            self.flush()
        except Failure as failure:
            completed = completed or f"the command has completed: {text}"
            failure.message += f"; {completed}"
            raise

    def note(self, text: str, **json_fields: object) -> None:
        """Print a notice to standard error."""
        self._progress.close()
        # Avoid click.echo, which would garble an active progress bar.
        print_error(to_json({"note": text, **json_fields}) if self.json else f"note: {text}")

    def warn(self, text: str) -> None:
        """Like :meth:`note`, for text that may quote a file or a node."""
        self.note(escape_text(text))

    def search_hint(self, hint: Hint) -> None:
        """Print a search hint to standard error. JSON output includes its code and values."""
        self.note(hint.text, hints=[hint_json(hint)])

    def hint(self, text: str) -> None:
        """Print a notice intended only for humans. It is omitted from JSON output."""
        if not self.json:
            self.note(text)

    def progress_line(self) -> ProgressLine:
        """Return a new progress display on standard error. The caller must close it.

        Raises:
            click.UsageError: REPLICAD_PROGRESS is invalid.
        """
        setting = os.environ.get(PROGRESS_VARIABLE, "")
        if setting not in ("", "always", "never"):
            raise click.UsageError(f"{PROGRESS_VARIABLE} must be `always`, `never` or unset, not {setting!r}")
        is_enabled = setting == "always" or (setting != "never" and not self.json)
        self._progress = ProgressLine(sys.stderr if is_enabled else None)
        return self._progress

    @contextlib.contextmanager
    def busy(self, work: str) -> Iterator[None]:
        """Show a progress line for work that cannot be measured."""
        with contextlib.closing(self.progress_line()) as line:
            line.announce(work)
            yield

    def records(
        self, records: Iterable[Record], *, summary: Callable[[Record], str] | None = None, zone: tzinfo | None = None
    ) -> None:
        """Print one record per line. On a terminal, a non-empty ``summary`` replaces the payload, headers and ID."""
        self.make_private()
        render: Callable[[Record], str]
        if self.json:
            render = record_json
        elif self.terminal:
            render = partial(self._record_pretty, summary=summary, zone=zone)
        else:
            render = partial(record_text, zone=zone)
        self.lines(map(render, records))

    def lines(self, lines: Iterable[str]) -> None:
        """Print lines verbatim, regardless of the output format."""
        self.write("".join([f"{line}\n" for line in lines]))

    def write(self, text: str, *, flush: bool = False) -> None:
        """Print text verbatim, regardless of the output format."""
        try:
            self._stream.write(text)
            if flush:
                self._stream.flush()
        except OSError as exc:
            raise _output_error(exc) from exc

    def flush(self) -> None:
        """Flush buffered output."""
        self.write("", flush=True)

    def style(self, text: str, *, fg: str | None = None, bold: bool | None = None, dim: bool | None = None) -> str:
        """Apply a terminal style to ``text`` if colors are enabled."""
        return click.style(text, fg=fg, bold=bold, dim=dim) if self._color else text

    def _record_pretty(self, record: Record, summary: Callable[[Record], str] | None, zone: tzinfo | None) -> str:
        """Format a record for a terminal, with the payload before the headers and ID."""
        author = escape_text(record.author)
        self._author_width = max(self._author_width, len(author))
        short_line = summary(record) if summary and not record.erased else ""
        payload = short_line or payload_text(record)
        if record.erased or (record.encrypted and not record.decrypted):
            payload = self.style(payload, fg="yellow")
        elif record.is_system and not payload:  # release 0.1 started each epoch with an empty record
            payload = self.style(f"(epoch {record.epoch} begins)", dim=True)
        parts = [
            self.style(f"{record.offset:>6}", fg="cyan"),
            self.style(time_text(record.time_ms, zone).replace("T", " ").removesuffix("Z"), dim=True),
            self.style(f"{author:<{self._author_width}}", fg="green"),
            payload,
        ]
        if record.headers and not short_line and not record.erased:
            parts.append(self.style(headers_text(record.headers), fg="blue"))
        if not record.committed:
            parts.append(self.style("(not committed yet)", fg="yellow"))
        if not short_line:
            parts.append(self.style(record.id, dim=True))
        return "  ".join(parts)


def record_text(record: Record, zone: tzinfo | None = None) -> str:
    """Format a record as a tab-separated line: offset, time, state, ID, author, headers and payload."""
    return "\t".join(
        (
            str(record.offset),
            time_text(record.time_ms, zone),
            "committed" if record.committed else "uncommitted",
            record.id,
            escape_text(record.author),
            headers_text(record.headers) if record.headers else "-",
            payload_text(record),
        )
    )


def payload_text(record: Record) -> str:
    """Format the payload on one line, with a marker if it is erased or still encrypted."""
    if record.erased:
        return "(erased)"
    text = escape_payload(record.payload)
    return f"{ENCRYPTED}{text}" if record.encrypted and not record.decrypted else text


def posted_fields(posted: Posted) -> dict[str, object]:
    """Return the JSON fields for a posted message."""
    return {
        "code": 409 if posted.duplicate else 200,
        "name": "DUPLICATE_RECEIVED" if posted.duplicate else "OK",
        **posted._asdict(),
    }


def posted_text(posted: Posted) -> str:
    """Return the text line for a posted message."""
    text = f"offset {posted.offset}  id {posted.id}  on {count_text(posted.nodes, 'node')}"
    return f"{text}  duplicate: the message was already in the log" if posted.duplicate else text


def posted_json(results: Iterable[Posted]) -> str:
    """Return a JSON line for each posted message."""
    return "".join([f"{to_json(posted_fields(posted))}\n" for posted in results])


def headers_text(headers: Mapping[str, str]) -> str:
    """Format headers as comma-separated key=value pairs, escaping all commas and any ``=`` in keys."""
    return ",".join(
        f"{_escape_comma(key).replace('=', EQUALS)}={_escape_comma(value)}" for key, value in headers.items()
    )


def _escape_comma(text: str) -> str:
    return escape_text(text).replace(",", COMMA)


def confirm(question: str, answer: str) -> None:
    """Prompt the operator to confirm an action by typing ``answer``.

    Raises click.UsageError if the input does not match or no terminal is available.
    """
    if sys.stdin is None or not sys.stdin.isatty():
        raise click.UsageError("confirmation required: pass --yes in non-interactive mode")
    typed = click.prompt(f"{question} Type {answer} to continue", default="", show_default=False, err=True)
    if typed != answer:
        raise click.UsageError(f"aborted: you did not type {answer}; nothing was changed")


def escape_unencodable() -> None:
    """Make the output streams escape characters that their encoding cannot represent."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def discard_output() -> None:
    """Discard buffered standard output, so that the interpreter does not report a flush error at exit."""
    try:
        descriptor = os.open(os.devnull, os.O_WRONLY)
        os.dup2(descriptor, sys.stdout.fileno())
        os.close(descriptor)
    except (OSError, ValueError):  # tests use streams without a file descriptor
        return


def _output_error(exc: OSError) -> Exception:
    """Map a write error to an exception, distinguishing a closed pipe from real failures such as a full disk."""
    if isinstance(exc, BrokenPipeError) or exc.errno == errno.EPIPE:
        return OutputClosed()
    return output_failure(exc)
