"""The ``replicad-cli import`` command: its options, and the order of its steps."""

from __future__ import annotations

import codecs
import os
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from importlib.util import find_spec
from itertools import islice
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult

import click
from click.core import ParameterSource
from multidict import MultiDict

from replicad.address import is_loopback
from replicad.cli.errors import INTERRUPTED, Failure
from replicad.cli.import_report import Report
from replicad.cli.options import (
    Session,
    epilog,
    gateway_url,
    line_default_options,
    output_option,
    stream_option,
    timeout_option,
    timestamp,
)
from replicad.cli.output import Output
from replicad.client.settings import CA_VARIABLE, TOKEN_VARIABLE, checked_token
from replicad.errors import BadRequest, CommandRejected, ExitCode, TargetError
from replicad.importer.files import BadFile
from replicad.importer.job import LABEL_CHARS, Job
from replicad.importer.listener import name_text, some_names
from replicad.importer.locations import Excludes, LocalPaths, Location
from replicad.importer.options import Options, defaults_of
from replicad.importer.posting import RERUN
from replicad.importer.schedule import NAME_VARIABLE, Schedule
from replicad.importer.spelling import ORDERS, pattern_regex
from replicad.importer.state import locked_state
from replicad.importer.upload import Uploader
from replicad.ingest.json_stream import parse_pointer
from replicad.ingest.options import MAX_SELECTED, batch_parser, batch_routing
from replicad.log.record import IMPORT_PREFIX
from replicad.process.libraries import install_remedy
from replicad.process.termination import unwinding_on_termination
from replicad.text.human import escape_text

PROBED_FILES = 5
EARLIEST_NS = -(2**63)
#: The names under which rsync, rclone, gsutil and others write a file before they rename it.
UNFINISHED_FILES = (".*", "*.partial", "*.part", "*.tmp", "*.gstmp")

#: KEY:POINTER, as opposed to KEY=VALUE. The value may be a URL.
_SELECTS_HEADER = re.compile(r"[^:=]*(?::|$)|[^:]*:/(?!/)")


@click.command(
    "import",
    epilog=epilog(
        """\
Rerunning an import with the same token name adds only new lines, even if
  the files have been rotated or compressed.
A file is skipped, and the exit code is 11, if it is corrupt, if a value
  is ambiguous or cannot be read whole, or if it may be a copy of a file that
  has been imported. The message names the option that settles it.
JSON fields: one object per file, with path, format, entries, first_date,
  last_date, year_from, undated, unrecognized, held_back, records and
  duplicates. With --dry-run, the last two are replaced by unparsed and
  sample (text, event_time, unparsed, fields).""",
        """\
Examples:
  # Check how the lines will be parsed, because an import cannot be undone
  replicad-cli import --dry-run --timezone Europe/Berlin old-logs

  # Import them into a stream
  replicad-cli import --stream web-1 --timezone Europe/Berlin old-logs

  # Import a copy of another host's logs, wherever it is kept
  replicad-cli import --source web-2 --header host=web-2 backup/web-2

  # Import the last month of a bucket, with the credentials in AWS_*
  replicad-cli import --stream aws --modified-since 1mo s3://trail/AWSLogs""",
    ),
)
@click.argument("paths", nargs=-1, required=True, type=click.Path(readable=False))
@click.option("--dry-run", is_flag=True, help="Show each file's dates and first entries, without a gateway.")
@click.option("--check", is_flag=True, help="Post nothing, and only test access to the gateway and the files.")
@stream_option
@click.option("--exclude", multiple=True, metavar="GLOB", help="Leave out these files or directories; can be repeated.")
@click.option(
    "--modified-since", type=timestamp, metavar="TIME", help="Leave out files that were last modified before this time."
)
@click.option(
    "--state",
    type=click.Path(file_okay=False, readable=False, path_type=Path),
    metavar="DIR",
    help="Run as a scheduled import: remember the files in this directory, store undated ones, and let alerts fire.",
)
@click.option(
    "--missed",
    type=click.Choice(("import", "ignore")),
    help="What to do about the gap that a scheduled import reports.",
)
@click.option(
    "--source",
    metavar="NAME",
    help="Name the imported directory, so that it can be moved. Each directory needs a name of its own.  "
    "[default: the host name and its path]",
)
@click.option(
    "--restored-at",
    type=timestamp,
    envvar="REPLICAD_IMPORT_RESTORED_AT",
    metavar="TIME",
    help="When the log last lost records. A --state that is newer leaves out older files, whose events may have been "
    "erased.  [default: REPLICAD_IMPORT_RESTORED_AT]",
)
@line_default_options
@click.option(
    "--format",
    "file_format",
    type=click.Choice(("auto", "csv", "lines")),
    default="auto",
    show_default=True,
    help="auto recognizes CSV, TSV, W3C and cloud exports; lines stores each line or JSON document as it is.",
)
@click.option("--encoding", metavar="NAME", help="For files without a byte order mark, as in cp1252.  [default: UTF-8]")
@click.option(
    "--time-field",
    "time_fields",
    multiple=True,
    metavar="NAME",
    help="The column, field or JSON pointer with the event time. Repeat it for a time in several parts.",
)
@click.option(
    "--time-format",
    metavar="FORMAT",
    help="For times that are not recognized: dmy, mdy or ymd, a strptime pattern, or %s for Unix time.",
)
@click.option("--allow-undated", is_flag=True, help="Also store entries whose event time is missing or cannot be read.")
@click.option(
    "--overlap",
    type=click.Choice(("skip", "store")),
    help="What to do with entries that match those from another file: skip them as the same events, or store them as "
    "different ones.",
)
@click.option("--finished", is_flag=True, help="No file is still being written, so store unterminated last lines.")
@click.option("--each", metavar="POINTER", help="JSON pointer to each document's array of events, such as /data.")
@click.option(
    "--id",
    multiple=True,
    metavar="POINTER",
    help="JSON pointer to the event's ID. Events with the same ID and the same bytes are stored once, whichever file "
    "they are in. Repeat it for a composite ID.",
)
@click.option(
    "--header",
    multiple=True,
    metavar="KEY=VALUE|KEY:POINTER",
    help="Set a header to this value, or to the one at this JSON pointer; can be repeated.",
)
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
    paths: Sequence[str],
    dry_run: bool,
    check: bool,
    exclude: Sequence[str],
    modified_since: datetime | None,
    state: Path | None,
    missed: str | None,
    restored_at: datetime | None,
    source: str | None,
    file_format: str,
    encoding: str | None,
    time_fields: tuple[str, ...],
    time_format: str | None,
    allow_undated: bool,
    overlap: str | None,
    finished: bool,
    gateway: SplitResult | None,
    ca: str | None,
    timeout_s: float,
    **parameters: Any,
) -> None:
    """Import log files, directories or an S3 bucket through a gateway.

    Each line, JSON event or CSV row becomes a record. Files may be compressed with gzip, zstd, xz or bzip2, and are
    checked completely before the first one is posted. Search the records with `--clock event`.
    """
    if state and (modified_since is None or parameters["year"] or dry_run):
        raise click.UsageError("--state requires --modified-since, and cannot be combined with --year or --dry-run")
    if missed and not state:
        raise click.UsageError("--missed requires --state")
    if modified_since and modified_since > datetime.now(UTC):
        raise click.UsageError("--modified-since is in the future, so nothing would be imported")
    since_ns = int(modified_since.timestamp() * 1e9) if modified_since else EARLIEST_NS
    query = _query_of(session, parameters)
    options = Options(
        query,
        file_format,
        encoding=_encoding(encoding),
        time_fields=time_fields,
        time_format=time_format or "",
        overlap=overlap or "",
        allows_undated=allow_undated,
        is_finished=finished,
        counts_unparsed=dry_run,
        is_scheduled=bool(state),
    )
    _check_time_options(options)
    gap = None
    with closing(Report(Output(session), is_scheduled=bool(state))) as report, _as_failure():
        location = _location(paths, source, exclude, report, is_scheduled=bool(state))
        if dry_run and not check:
            Job(location, options, report, None).run_once(since_ns=since_ns)
        else:
            url, token = _credentials(gateway)
            uploader = Uploader(url, query, token=token, ca=ca, timeout_s=timeout_s, on_retry=report.note_retry)
            losses = uploader.check()
            if check:
                _check_access(location, report)
            elif state:
                with locked_state(state, location) as earlier_runs:
                    schedule = Schedule(
                        earlier_runs, location, report, losses, restored_at=restored_at, now_s=time.time()
                    )
                    files = schedule.select(since_ns=since_ns, missed=missed, stream=query.get("stream", ""))
                    Job(location, options, report, uploader, schedule).run(files)
                    gap = schedule.gap()
            else:
                Job(location, options, report, uploader).run_once(since_ns=since_ns)
        if not check:
            report.summarize(is_preview=dry_run)
    _raise_problems(report, gap)


@contextmanager
def _as_failure() -> Iterator[None]:
    try:
        with unwinding_on_termination():
            yield
    except (KeyboardInterrupt, SystemExit) as exc:
        exit_code = exc.code if isinstance(exc, SystemExit) and isinstance(exc.code, int) else INTERRUPTED
        raise Failure("interrupted", exit_code=exit_code, name="INTERRUPTED", remedy=RERUN) from None
    except BadRequest as exc:
        raise click.UsageError(exc.message) from exc
    except TargetError as exc:  # it can quote an object's name
        raise Failure(escape_text(str(exc)), exit_code=exc.exit_code) from exc


def _encoding(name: str | None) -> str:
    """Return the canonical name of an encoding, or "" for UTF-8. Raises click.UsageError."""
    try:
        b"\0\0\0\0".decode(name or "utf-8")  # unlike a lookup, this rejects codecs such as base64
        canonical = codecs.lookup(name or "utf-8").name
    except (LookupError, ValueError) as exc:
        raise click.UsageError(f"--encoding {name!r} is unknown; use a name such as cp1252 or shift_jis") from exc
    return "" if canonical.startswith("utf-8") else canonical


def _check_time_options(options: Options) -> None:
    """Raises click.UsageError."""
    if "" in options.time_fields:
        raise click.UsageError("--time-field needs a name")
    option = "--time-field"
    try:
        for name in options.time_fields:
            if name.startswith("/"):
                parse_pointer(name)
        option = "--time-format"
        if options.time_format not in ("", *ORDERS):
            pattern_regex(options.time_format)
    except ValueError as exc:
        raise click.UsageError(f"{option}: {exc}") from exc


def _query_of(session: Session, options: dict[str, Any]) -> MultiDict[str]:
    """Convert options to the parameters of /v1/batch, most of which have the same names. Raises click.UsageError."""
    query = MultiDict[str]()
    for header in options.pop("header"):
        if header.startswith(IMPORT_PREFIX):
            raise click.UsageError(f"headers that start with {IMPORT_PREFIX} are reserved; choose another key")
        query.add("header" if _SELECTS_HEADER.match(header) else "label", header)
    if len(query) > MAX_SELECTED:
        raise click.UsageError(f"specify --header at most {MAX_SELECTED} times")
    for name, value in options.items():
        if value is not None:
            query.extend((name, item) for item in ([value] if isinstance(value, str) else value))
    is_explicit = click.get_current_context().get_parameter_source("stream") is ParameterSource.COMMANDLINE
    if session.stream and (is_explicit or "stream_from" not in query):
        query["stream"] = session.stream
    try:
        upload = MultiDict(query, log="log")
        batch_parser(upload)
        batch_routing(upload)
        defaults_of(query)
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


def _location(
    paths: Sequence[str], source: str | None, excludes: Sequence[str], report: Report, *, is_scheduled: bool
) -> Location:
    """Raises click.UsageError or Failure."""
    if source is not None and not 0 < len(source.strip("/ ")) <= LABEL_CHARS:
        raise click.UsageError(f"--source must have 1 to {LABEL_CHARS} characters; check for an unset shell variable")
    if "" in paths or any(not pattern.strip("/") for pattern in excludes):
        raise click.UsageError("a path or --exclude is empty; check for an unset shell variable")
    urls = [path for path in paths if re.match(r"[a-z][a-z0-9]+://", path)]
    if urls:
        if len(paths) > 1 or not urls[0].startswith("s3://"):
            raise click.UsageError("specify either local paths, or one URL of the form s3://BUCKET/PREFIX")
        if find_spec("boto3") is None:
            remedy = f"install the Debian package replicad-archive, or run {install_remedy('archive')}"
            raise Failure("importing from a bucket requires boto3", exit_code=ExitCode.CONFIG, remedy=remedy)
        from replicad.importer.bucket import Bucket  # noqa: PLC0415 - boto3 is optional

        return Bucket(urls[0], source, Excludes(excludes), report)
    # Otherwise, a file's name within the source would depend on which other paths are given.
    is_one_directory = len(paths) == 1 and not os.path.isfile(paths[0])  # noqa: PTH113 - never raises
    if (source is not None or is_scheduled) and not is_one_directory:
        raise click.UsageError("--source and --state apply to a directory; specify exactly one, the same in every run")
    unfinished = UNFINISHED_FILES if is_scheduled or NAME_VARIABLE in os.environ else ()  # a backfill must agree
    return LocalPaths(list(map(Path, paths)), source, Excludes([*excludes, *unfinished]), report)


def _check_access(location: Location, report: Report) -> None:
    """List the location and read a file. A few are tried, because a single bad one does not prevent an import."""
    files = list(islice((file for file in location.listing() if file.size_bytes), PROBED_FILES))
    for file in files:
        try:
            location.probe(file)
        except BadFile as exc:
            if file is files[-1]:
                message = f"{name_text(location.name_of(file.key))}: {escape_text(str(exc))}"
                raise Failure(message, exit_code=ExitCode.DENIED, remedy="grant read access to the files") from exc
        else:
            break
    report.show_access(location.name_of(location.prefix), has_files=bool(files))


def _raise_problems(report: Report, gap: CommandRejected | None) -> None:
    if not report.skipped:
        if gap:
            raise gap
        return
    if gap:
        report.note(f"{gap}; {gap.remedy}")
    names = list(report.skipped)
    # Without quotes, the option can be pasted into a shell as well as into an inventory.
    pattern = re.sub(r"[^\w./=+@%-]", "?", report.skipped[names[0]])
    raise Failure(
        f"cannot import {some_names(names)}",
        exit_code=ExitCode.STORAGE,
        remedy=f"see the notes above; to leave out a file, add an option such as --exclude={pattern}",
        facts={"skipped": list(map(name_text, names))},
    )
