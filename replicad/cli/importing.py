"""The ``replicad-cli import`` command."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult

import click
from click.core import ParameterSource
from multidict import MultiDict

from replicad.address import is_loopback
from replicad.cli.connect import run_until_signal
from replicad.cli.errors import Failure, Interrupted
from replicad.cli.import_files import BadFile, LogFile, OnBytes, find_files, rotating_logs
from replicad.cli.import_upload import Uploader, UploadFailed
from replicad.cli.options import (
    Session,
    epilog,
    gateway_url,
    line_default_options,
    output_option,
    stream_option,
    timeout_option,
)
from replicad.cli.output import Output
from replicad.cli.tables import shortened
from replicad.client.lines.defaults import HALF_YEAR_MONTHS
from replicad.client.settings import CA_VARIABLE, TOKEN_VARIABLE, checked_token
from replicad.errors import BadRequest, ExitCode
from replicad.ingest.options import batch_parser, batch_routing, line_defaults
from replicad.progress import Progress
from replicad.query.event import EVENT_TIME, UNDATED, UNPARSED, Event, is_builtin_field
from replicad.text.human import escape_payload, escape_text
from replicad.text.json_text import time_text
from replicad.wire.records import Record

LISTED_PATHS = 3  # in a message
_RERUN = "run the same command again; it skips the entries that are already in the log"


@click.command(
    "import",
    epilog=epilog(
        """\
An entry is identified by the host name, its file's path and its position,
  unless it has the fields that --id selects. A rerun with the same paths,
  options and token name therefore adds nothing.
A corrupt, binary or unreadable file is skipped, and the exit code is 11.
JSON fields: one object per file, with path, entries, unrecognized, records
  and duplicates. With --dry-run, the last two are replaced by sample (text,
  event_time, unparsed, fields).""",
        """\
Examples:
  # Check how the lines will be parsed, because an import cannot be undone
  replicad-cli import --dry-run --timezone Europe/Berlin old-logs

  # Import them into a stream
  replicad-cli import --stream web-1 --timezone Europe/Berlin old-logs

  # Import CloudTrail events, storing each one only once
  replicad-cli import --each /Records --id /eventID cloudtrail""",
    ),
)
@click.argument("paths", nargs=-1, required=True, type=click.Path(readable=False, path_type=Path))
@click.option("--dry-run", is_flag=True, help="Post nothing, and show each file's first entries with their fields.")
@stream_option
@line_default_options
@click.option("--each", metavar="POINTER", help="JSON pointer to each document's array of events, such as /Records.")
@click.option("--id", multiple=True, metavar="POINTER", help="JSON pointer to the event's ID; can be repeated.")
@click.option("--header", multiple=True, metavar="KEY:POINTER", help="Copy this value to a header; can be repeated.")
@click.option("--unwrap", metavar="POINTER", help="Store only the string at this JSON pointer.")
@click.option("--stream-from", metavar="POINTER", help="Append this value to --stream-prefix to select the stream.")
@click.option("--stream-prefix", metavar="PREFIX", help="A stream name followed by a dot, for --stream-from.")
@click.option(
    "--gateway", type=gateway_url, envvar="REPLICAD_HTTP", metavar="URL", help="Gateway.  [default: REPLICAD_HTTP]"
)
@click.option("--ca", envvar=CA_VARIABLE, metavar="FILE", help="Also trust this CA bundle.  [default: REPLICAD_CA]")
@timeout_option("15m", "How long to wait for a stalled upload, and to keep retrying a failed one.")
@output_option
@click.pass_obj
def command(
    session: Session,
    /,
    *,
    paths: Sequence[Path],
    dry_run: bool,
    gateway: SplitResult | None,
    ca: str | None,
    timeout_s: float,
    **options: Any,
) -> None:
    """Import log files and directories through a gateway.

    Each line or JSON event becomes a record. Files may be compressed with gzip, zstd, xz or bzip2, and are checked
    completely before the first one is posted. Search the records with `--clock event`.
    """
    job = _Import(Output(session), _query_of(session, options))
    with closing(job):
        if dry_run:
            job.preview(job.checked_files(paths))
        else:
            url, token = _credentials(gateway)
            uploader = Uploader(url, token=token, ca=ca, timeout_s=timeout_s)
            try:
                run_until_signal(uploader.check(job.query))
                run_until_signal(job.upload(job.checked_files(paths), uploader))
            except Interrupted as exc:
                raise Failure("interrupted", exit_code=exc.exit_code, name="INTERRUPTED", remedy=_RERUN) from None
    if job.skipped:
        raise Failure(
            f"cannot import {_some_names(job.skipped)}",
            exit_code=ExitCode.STORAGE,
            remedy="fix or omit these files; the others are not affected",
            facts={"skipped": list(map(_name_of, job.skipped))},
        )


def _query_of(session: Session, options: dict[str, Any]) -> MultiDict[str]:
    """Convert the options to the gateway's parameters of the same names. Raises click.UsageError."""
    query = MultiDict[str]()
    for name, value in options.items():
        if value is not None:
            query.extend((name, item) for item in ([value] if isinstance(value, str) else value))
    is_explicit = click.get_current_context().get_parameter_source("stream") is ParameterSource.COMMANDLINE
    if session.stream and (is_explicit or "stream_from" not in query):
        query["stream"] = session.stream
    try:
        for parse in (batch_parser, batch_routing, line_defaults):
            parse(query)
    except BadRequest as exc:
        raise click.UsageError(exc.message) from exc
    except UnicodeError as exc:
        raise click.UsageError("an option is not valid UTF-8") from exc
    return query


def _credentials(gateway: SplitResult | None) -> tuple[SplitResult, str]:
    """Return the gateway and the token. Raises click.UsageError."""
    if gateway is None:
        raise click.UsageError("importing requires replicad-gateway; specify its URL with --gateway or REPLICAD_HTTP")
    if gateway.scheme == "http" and not is_loopback(gateway.hostname or ""):
        raise click.UsageError(f"the token would be sent to {gateway.hostname} unencrypted; use an https URL")
    try:
        return gateway, checked_token(os.environ.get(TOKEN_VARIABLE, ""))
    except ValueError as exc:
        raise click.UsageError(str(exc)) from exc


def _name_of(path: Path) -> str:
    return escape_payload(os.fsencode(path))


def _some_names(paths: Sequence[Path]) -> str:
    names = ", ".join(map(_name_of, paths[:LISTED_PATHS]))
    return f"{names} and others" if len(paths) > LISTED_PATHS else names


def _number_of(count: int, singular: str, plural: str) -> str:
    return f"{count:,} {singular if count == 1 else plural}"


class _Import:
    """The steps of one run, and their output."""

    def __init__(self, output: Output, query: MultiDict[str]) -> None:
        self._output = output
        self.query = query
        self._progress = output.progress_line()
        self.skipped: list[Path] = []

    def close(self) -> None:
        self._progress.close()

    def checked_files(self, paths: Sequence[Path]) -> list[LogFile]:
        """Return the files that can be imported, and report the others. Raises click.UsageError."""
        if missing := [path for path in paths if not os.path.lexists(path)]:
            raise click.UsageError(f"cannot access {_some_names(missing)}; check the path and its permissions")
        files = find_files(paths, self._skip)
        if not files and not self.skipped:
            raise click.UsageError("the directory contains no files")
        if logs := rotating_logs(files, now_s=time.time()):
            self._output.note(
                f"{_some_names(logs)} may still be rotated, after which a rerun would import the renamed files again;"
                " unless this is a copy, import one instead"
            )
        checked = []
        for file, on_bytes in self._with_progress("checking", files):
            try:
                file.check(self.query, on_bytes)
            except BadFile as exc:
                self._skip(file.path, str(exc))
                continue
            checked.append(file)
            for flaw, count in file.flaws.items():
                entries = _number_of(count, "entry is", "entries are")
                self._output.note(f"{_name_of(file.path)}: {entries} stored as unrecognized: {flaw.detail}")
        self._check_same_year(checked)
        return checked

    def _check_same_year(self, files: Sequence[LogFile]) -> None:
        """--year applies to the start of every file, so it would permanently misdate logs that span New Year."""
        by_month = {}
        for file in files:
            defaults = line_defaults(self.query)
            for entry in file.sample:
                defaults.next_headers(entry.payload)
                if defaults.month:
                    by_month[defaults.month] = _name_of(file.path)
                    break
        if by_month and max(by_month) - min(by_month) > HALF_YEAR_MONTHS:
            raise click.UsageError(
                f"--year applies to the first line of every file, but {by_month[max(by_month)]} and"
                f" {by_month[min(by_month)]} may start in different years; import them separately"
            )

    def preview(self, files: Sequence[LogFile]) -> None:
        for file in files:
            defaults = line_defaults(self.query)
            sample = [
                _parsed(entry.payload, {**entry.headers, **defaults.next_headers(entry.payload)})
                for entry in file.sample
            ]
            lines = [_number_of(file.entries, "entry", "entries"), *map(_parsed_text, sample)]
            self._show(file, "\n".join(lines), sample=sample)
        entries = _number_of(sum(file.entries for file in files), "entry", "entries")
        self._summarize(f"would import {entries} from {_number_of(len(files), 'file', 'files')}")

    async def upload(self, files: Sequence[LogFile], uploader: Uploader) -> None:
        total_records = 0
        total_duplicates = 0
        imported = 0
        for file, on_bytes in self._with_progress("importing", files):
            try:
                records, duplicates = await uploader.upload(
                    file, self.query, on_bytes=on_bytes, on_retry=self._note_retry
                )
            except BadFile as exc:
                self._skip(file.path, str(exc))
                continue
            except UploadFailed as exc:
                message = f"{_name_of(file.path)} may be incomplete: {escape_text(str(exc))}"
                raise Failure(message, exit_code=ExitCode.UNKNOWN_OUTCOME, remedy=_RERUN) from exc
            self._show(file, _records_text(records, duplicates), records=records, duplicates=duplicates)
            total_records += records
            total_duplicates += duplicates
            imported += 1
        self._summarize(
            f"imported {_number_of(imported, 'file', 'files')}: {_records_text(total_records, total_duplicates)}"
        )

    def _with_progress(self, work: str, files: Sequence[LogFile]) -> Iterator[tuple[LogFile, OnBytes]]:
        """Yield each file with a callback for the position in it."""
        total_bytes = sum(file.status.st_size for file in files)
        done_bytes = 0

        def show(position: int) -> None:
            self._progress.show(Progress(work, done_bytes + position, total_bytes, unit=""))

        for file in files:
            yield file, show
            done_bytes += file.status.st_size

    def _show(self, file: LogFile, text: str, **fields: object) -> None:
        self._progress.close()
        name = _name_of(file.path)
        self._output.show(
            f"{name}: {text}", {"path": name, "entries": file.entries, "unrecognized": file.flaws.total(), **fields}
        )
        self._output.flush()

    def _summarize(self, text: str) -> None:
        if not self._output.json:
            self._output.lines([f"{text}; {len(self.skipped):,} skipped" if self.skipped else text])
            self._output.flush()

    def _skip(self, path: Path, reason: str) -> None:
        self.skipped.append(path)
        self._output.note(f"skipping {_name_of(path)}: {escape_text(reason)}", path=_name_of(path))

    def _note_retry(self, reason: str) -> None:
        self._output.warn(f"retrying: {reason}")


def _records_text(records: int, duplicates: int) -> str:
    text = _number_of(records - duplicates, "new record", "new records")
    return f"{text}, {duplicates:,} already in the log" if duplicates else text


def _parsed(payload: bytes, headers: dict[str, str]) -> dict[str, Any]:
    """Return what a node with the default search settings would extract from this record."""
    event = Event(Record(0, 0, time.time_ns() // 1_000_000, "", "", headers, payload, True, False))
    return {
        "text": payload.decode(errors="replace"),
        "event_time": None if "true" in event.values(UNDATED) else time_text(event.time_ms(EVENT_TIME)),
        "unparsed": "true" in event.values(UNPARSED),
        "fields": {name: list(values) for name, values in event.fields.items() if not is_builtin_field(name)},
    }


def _parsed_text(parsed: dict[str, Any]) -> str:
    pairs = [f"{name}={shortened(value)}" for name, values in parsed["fields"].items() for value in values]
    lines = [
        f"  {shortened(parsed['text'])}",
        f"    event time: {parsed['event_time'] or 'not found, so the time of the import will be used'}",
        f"    fields{' (incomplete)' if parsed['unparsed'] else ''}: {'  '.join(pairs) or 'none'}",
    ]
    return "\n".join(map(escape_text, lines))
