"""The ``replicad-cli import`` command: its options, and the order of its steps."""

from __future__ import annotations

import os
import re
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult

import click
from click.core import ParameterSource
from multidict import MultiDict

from replicad.address import is_loopback
from replicad.cli.connect import run_until_signal
from replicad.cli.errors import Failure, Interrupted
from replicad.cli.importing.files import BadFile, OtherSettings, find_files, imported_directory
from replicad.cli.importing.report import Report, name_text, some_names
from replicad.cli.importing.rotation import Identities, age_order, earlier_names, keeps_suffix, name_of
from replicad.cli.importing.survey import Choices, NoEvents, Survey, survey
from replicad.cli.importing.upload import Uploader, UploadFailed
from replicad.cli.importing.years import DoubtfulYear, derive_years, stated_years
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
from replicad.client.settings import CA_VARIABLE, TOKEN_VARIABLE, checked_token
from replicad.errors import BadRequest, ExitCode
from replicad.ingest.options import MAX_SELECTED, batch_parser, batch_routing, log_import
from replicad.log.record import GUESSED_YEAR_HEADER, HISTORY_HEADER, IMPORT_PREFIX
from replicad.text.human import escape_text

LABEL_CHARS = 512  # of a path in a header, because proxies limit the length of a URL

_RERUN = "run the same command again; it skips the entries that are already in the log"
#: KEY:POINTER, as opposed to KEY=VALUE. The value may be a URL.
_SELECTS_HEADER = re.compile(r"[^:=]*(?::|$)|[^:]*:/(?!/)")


@click.command(
    "import",
    epilog=epilog(
        """\
Rerunning an import with the same token name adds only new lines, even if
  the files have been rotated or compressed. When in doubt, it says so.
A file is skipped, and the exit code is 11, if it is corrupt, binary or
  unreadable, has no event times, or wraps its events in an unknown way.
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
  replicad-cli import --source web-2 --header host=web-2 backup/web-2""",
    ),
)
@click.argument("paths", nargs=-1, required=True, type=click.Path(readable=False, path_type=Path))
@click.option("--dry-run", is_flag=True, help="Show each file's dates and first entries, without a gateway.")
@stream_option
@click.option(
    "--source",
    metavar="NAME",
    help="Name the imported directory, so that it can be moved. Each directory needs a name of its own.  "
    "[default: the host name and its path]",
)
@line_default_options
@click.option(
    "--format",
    "file_format",
    type=click.Choice(("auto", "csv", "lines")),
    default="auto",
    show_default=True,
    help="auto recognizes CSV, TSV and cloud exports; lines stores each line or JSON document as it is.",
)
@click.option("--allow-undated", is_flag=True, help="Also store files in which no event time is found.")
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
    paths: Sequence[Path],
    dry_run: bool,
    source: str | None,
    file_format: str,
    allow_undated: bool,
    finished: bool,
    gateway: SplitResult | None,
    ca: str | None,
    timeout_s: float,
    **options: Any,
) -> None:
    """Import log files and directories through a gateway.

    Each line, JSON event or CSV row becomes a record. Files may be compressed with gzip, zstd, xz or bzip2, and are
    checked completely before the first one is posted. Search the records with `--clock event`.
    """
    if source is not None and not 0 < len(source.strip("/ ")) <= LABEL_CHARS:
        raise click.UsageError(f"--source must have 1 to {LABEL_CHARS} characters; check for an unset shell variable")
    if source is not None and (len(paths) > 1 or os.path.isfile(paths[0])):  # noqa: PTH113 - never raises
        # Otherwise, a file's name within the source would depend on which other paths are given.
        raise click.UsageError("--source names a directory; specify exactly one, and the same one in every run")
    query = _query_of(session, options)
    choices = Choices(query, file_format, allows_undated=allow_undated, is_finished=finished, counts_unparsed=dry_run)
    with closing(Report(Output(session))) as report:
        job = _Import(paths, choices, source, report)
        if dry_run:
            report.preview(job.plan())
        else:
            url, token = _credentials(gateway)
            uploader = Uploader(url, token=token, ca=ca, timeout_s=timeout_s)
            try:
                run_until_signal(
                    uploader.check(MultiDict((name, value) for name, value in query.items() if name != "label"))
                )
                run_until_signal(job.upload(job.plan(), uploader))
            except Interrupted as exc:
                raise Failure("interrupted", exit_code=exc.exit_code, name="INTERRUPTED", remedy=_RERUN) from None
    if report.skipped:
        raise Failure(
            f"cannot import {some_names(report.skipped)}",
            exit_code=ExitCode.STORAGE,
            remedy="see the notes above; the other files are not affected",
            facts={"skipped": list(map(name_text, report.skipped))},
        )


def _query_of(session: Session, options: dict[str, Any]) -> MultiDict[str]:
    """Convert the options to the gateway's parameters, most of which have the same names. Raises click.UsageError."""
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
        log_import(upload, today=datetime.now(UTC).date())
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


def _keeps_suffix(result: Survey) -> bool:
    return bool(result.entries) and "id" not in result.query and keeps_suffix(result.file.path, result.fingerprint)


class _Import:
    """The steps of one run."""

    def __init__(self, paths: Sequence[Path], choices: Choices, source: str | None, report: Report) -> None:
        self._paths = paths
        self._choices = choices
        self._report = report
        self._directory = imported_directory(paths)
        self._source = source or f"{os.uname().nodename}{self._directory}"

    def plan(self) -> list[Survey]:
        """Return the files to import, with their final parameters, and report the others. Raises click.UsageError."""
        surveys = self._survey()
        by_log = defaultdict[Path, list[Survey]](list)
        for result in surveys:
            by_log[name_of(result.file.path).log].append(result)
        logs = [[log[index] for index in age_order([result.file for result in log])] for log in by_log.values()]
        for log in logs:
            self._identify(log)
        self._report.note_rotated_names([result.file.path for log in logs for result in log if _keeps_suffix(result)])
        self._date(logs, today=datetime.now(UTC).date())
        return [result for log in logs for result in log if self._has_valid_year(result)]

    def _has_valid_year(self, result: Survey) -> bool:
        if result.years and result.years.has_impossible_day and not self._choices.allows_undated:
            remedy = "import this file with the right --year, or with --allow-undated"
            self._report.skip(result.file.path, f"it has lines of February 29, but would not get a leap year; {remedy}")
            return False
        return True

    def _survey(self) -> list[Survey]:
        if missing := [path for path in self._paths if not os.path.lexists(path)]:
            raise click.UsageError(f"cannot access {some_names(missing)}; check the path and its permissions")
        report = self._report
        hidden: list[Path] = []
        files = find_files(self._paths, on_error=report.skip, on_hidden=hidden.append)
        report.left_out(hidden, "hidden directories are imported only if you specify them")
        if not files and not report.skipped:
            raise click.UsageError("the directory contains no files")
        surveys = []
        digests = []
        for file, on_bytes in zip(files, report.progress("checking", files), strict=True):
            try:
                surveys.append(survey(file, self._choices, on_bytes, now_s=time.time()))
            except BadFile as exc:
                report.skip(file.path, str(exc))
            except NoEvents:
                digests.append(file.path)
            else:
                report.note_doubts(surveys[-1])
        report.left_out(digests, "CloudTrail digest files contain no events")
        return surveys

    def _identify(self, log: Sequence[Survey]) -> None:
        """Set the parameters from which the gateway derives IDs and headers."""
        identities = Identities(self._source, self._directory)
        for result in log:
            path = result.file.path
            identity = identities.next(result.file, result.fingerprint)
            if identity.lookalike and "id" not in result.query:
                self._report.note_lookalike(path, identity.lookalike)
            result.query["log"] = identity.log
            may_be_rotated = bool(result.fingerprint.first) and not identity.lookalike
            result.query.extend(("file", name) for name in earlier_names(path, may_be_rotated=may_be_rotated))
            labels = {
                f"{IMPORT_PREFIX}file": name_text(path.relative_to(self._directory))[-LABEL_CHARS:],
                f"{IMPORT_PREFIX}source": name_text(self._source)[:LABEL_CHARS],
                HISTORY_HEADER: "true",
            }
            result.query.extend(("label", f"{key}={value}") for key, value in labels.items())

    def _date(self, logs: Sequence[Sequence[Survey]], *, today: date) -> None:
        """Set the parameters from which the gateway derives missing years. Raises click.UsageError."""
        yearless = [
            [result for result in log if result.times.needs_year and result.times.yearless.days] for log in logs
        ]
        yearless = list(filter(None, yearless))
        days = [[(result.file, result.times.yearless) for result in log] for log in yearless]
        year = self._choices.query.get("year")
        try:
            plans = (
                stated_years(days, int(year), today=today) if year else [derive_years(log, today=today) for log in days]
            )
        except DoubtfulYear as exc:
            first, second = map(name_text, exc.args)
            raise click.UsageError(
                f"--year applies to the first line of every log, but {first} and {second} may start in different years;"
                " import them separately, or omit --year"
            ) from exc
        for log, log_plans in zip(yearless, plans, strict=True):
            for result, plan in zip(log, log_plans, strict=True):
                last_date = plan.date_of(plan.days.last)
                if year and last_date > today + timedelta(days=1):
                    raise click.UsageError(
                        f"--year would date the last line of {name_text(result.file.path)} {last_date}, which is in the"
                        " future; specify the year in which the oldest file starts"
                    )
                result.years = plan
                result.query.update(plan.parameters())
                if plan.is_from_copy:
                    result.query.add("label", f"{GUESSED_YEAR_HEADER}=true")

    async def upload(self, surveys: Sequence[Survey], uploader: Uploader) -> None:
        report = self._report
        report.show_plan(surveys)
        files = [result.file for result in surveys]
        conflicting_logs = set[Path]()
        for result, on_bytes in zip(surveys, report.progress("importing", files), strict=True):
            log = name_of(result.file.path).log
            try:
                if log in conflicting_logs:
                    raise BadFile("the options do not fit an older file of the same log")
                await self._check_earlier_imports(result, uploader)
                stored = await uploader.upload(result, on_bytes=on_bytes, on_retry=report.note_retry)
            except BadFile as exc:
                report.skip(result.file.path, str(exc))
                if isinstance(exc, OtherSettings):
                    conflicting_logs.add(log)
            except UploadFailed as exc:
                message = f"{name_text(result.file.path)} may be incomplete: {escape_text(str(exc))}"
                raise Failure(message, exit_code=ExitCode.UNKNOWN_OUTCOME, remedy=_RERUN) from exc
            else:
                report.show_imported(result, stored)
        report.summarize_import()

    async def _check_earlier_imports(self, result: Survey, uploader: Uploader) -> None:
        """Raise BadFile if the file's entries are in the log, but under IDs that these options would not find."""
        look_up = partial(uploader.look_up, on_retry=self._report.note_retry)
        is_guessed_table = result.first_line and self._choices.format == "auto"
        if is_guessed_table and (await look_up(result.query, result.first_line)).is_by_position:
            raise BadFile(
                "an earlier release imported it as text; use --format lines to add only new lines, or"
                " --format csv to store all rows again as events"
            )
        for option, query, payload in result.plainer_imports():
            if (await look_up(query, payload)).is_stored:
                raise OtherSettings(f"it was already imported without {option}; omit that, or use another stream")
