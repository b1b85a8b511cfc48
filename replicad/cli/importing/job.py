"""The steps of one import: find the files, check them, decide their identities and years, and post them."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from datetime import UTC, date, datetime, timedelta
from functools import partial
from pathlib import Path

import click

from replicad.cli.connect import run_until_signal
from replicad.cli.errors import Failure
from replicad.cli.importing.files import BadFile, LogFile, OnBytes, OtherSettings
from replicad.cli.importing.locations import Listed, Location
from replicad.cli.importing.report import Report, name_text
from replicad.cli.importing.rotation import Fingerprint, Identities, Identity, age_order, keeps_suffix, name_of
from replicad.cli.importing.schedule import Schedule
from replicad.cli.importing.survey import Choices, NoEvents, Survey, fingerprint_of, survey
from replicad.cli.importing.upload import Uploader, UploadFailed
from replicad.cli.importing.years import DoubtfulYear, derive_years, stated_years
from replicad.errors import ExitCode
from replicad.log.record import GUESSED_YEAR_HEADER, HISTORY_HEADER, IMPORT_PREFIX
from replicad.text.human import escape_text

LABEL_CHARS = 512  # of a path in a header, because proxies limit the length of a URL
#: Small objects are posted concurrently, so that they share the nodes' disk writes. Local files keep their order.
UPLOADS = 16
SMALL_BYTES = 256 << 10  # a larger upload can take all the memory that a gateway allows one token

RERUN = "run the same command again; it skips the entries that are already in the log"


class Job:
    """Imports batches of files from one location. ``schedule`` is None for a one-time import."""

    def __init__(self, location: Location, choices: Choices, report: Report, schedule: Schedule | None = None) -> None:
        self._location = location
        self._choices = choices
        self._report = report
        self._schedule = schedule
        self._conflicting_logs = set[Path]()

    def run_once(self, uploader: Uploader | None, *, since_ns: int) -> None:
        """Run on all files that were modified since this time. Raises click.UsageError or Failure."""
        listing = list(self._location.listing())
        if not listing and not self._report.skipped:
            raise click.UsageError("there are no files to import; check the path or URL, and --exclude")
        files = sorted((file for file in listing if file.modified_ns >= since_ns), key=lambda file: file.modified_ns)
        if "year" in self._choices.query and not self._location.is_one_batch(files):
            raise click.UsageError("there are too many objects for --year; download them, and import the directory")
        self.run(files, uploader)

    def run(self, files: Sequence[Listed], uploader: Uploader | None) -> None:
        """Import these files, or preview them if there is no uploader. Raises click.UsageError or Failure."""
        report = self._report
        try:
            with closing(self._location.batches(files)) as batches:
                for batch in batches:
                    surveys = self._plan(batch)
                    if uploader:
                        report.show_plan(surveys)
                        run_until_signal(self._upload(surveys, uploader))
                    else:
                        report.preview(surveys)
        finally:
            if self._schedule:
                self._schedule.state.set_failed(report.skipped.values())
                self._schedule.state.forget(report.deleted)
        report.summarize(is_preview=uploader is None)

    def _plan(self, files: Sequence[LogFile]) -> list[Survey]:
        """Return the files to import, with their final parameters, and report the others. Raises click.UsageError."""
        by_log = defaultdict[Path, list[Survey]](list)
        for result in self._survey(files):
            by_log[name_of(result.file.path).log].append(result)
        logs = [[log[index] for index in age_order([result.file for result in log])] for log in by_log.values()]
        selected = set(files)
        for log in logs:
            self._identify(log, selected)
        self._report.note_rotated_names([result.file.name for log in logs for result in log if _keeps_suffix(result)])
        self._date(logs, today=datetime.now(UTC).date())
        return [result for log in logs for result in log if self._has_valid_year(result)]

    def _progress(self, work: str, files: Sequence[LogFile]) -> Iterable[OnBytes]:
        if self._location.is_local:
            return self._report.progress(work, files)
        return [lambda _: None] * len(files)  # the percentage would start again with each batch

    def _survey(self, files: Sequence[LogFile]) -> list[Survey]:
        report = self._report
        surveys = []
        digests = []
        for file, on_bytes in zip(files, self._progress("checking", files), strict=True):
            try:
                surveys.append(survey(file, self._choices, on_bytes, now_s=time.time()))
            except BadFile as exc:
                report.skip_file(file, str(exc))
            except NoEvents:
                digests.append(file)
            else:
                report.note_doubts(surveys[-1])
        if self._schedule:
            self._schedule.state.set_status([file.key for file in digests], "done")
        else:
            report.left_out([file.name for file in digests], "CloudTrail digest files contain no events")
        return surveys

    def _identify(self, log: Sequence[Survey], selected: set[LogFile]) -> None:
        """Name the files of one log as if all of its files were being imported."""
        surveys = {result.file: result for result in log}
        fingerprints: dict[LogFile, Fingerprint] = {result.file: result.fingerprint for result in log}
        for file in self._location.siblings(log[0].file):
            if file not in selected:
                with suppress(BadFile, NoEvents):
                    fingerprints[file] = fingerprint_of(file, self._choices, now_s=time.time())
        identities = Identities(self._location.source, self._location.directory)
        files = sorted(fingerprints, key=lambda file: (file.modified_ns, file.path))
        for index in age_order(files):
            file = files[index]
            identity = identities.next(file, fingerprints[file])
            if file in surveys:
                self._set_identity(surveys[file], identity)

    def _set_identity(self, result: Survey, identity: Identity) -> None:
        """Set the parameters from which the gateway derives IDs and headers."""
        file = result.file
        if identity.lookalike and "id" not in result.query:
            self._report.note_lookalike(file.path, identity.lookalike)
        result.query["log"] = identity.log
        may_be_rotated = bool(result.fingerprint.first) and not identity.lookalike
        names = self._location.earlier_names(file, may_be_rotated=may_be_rotated)
        result.query.extend(("file", name) for name in names)
        labels = {
            f"{IMPORT_PREFIX}file": name_text(file.key)[-LABEL_CHARS:],
            f"{IMPORT_PREFIX}source": name_text(self._location.source)[:LABEL_CHARS],
        }
        if not self._choices.is_scheduled:
            labels[HISTORY_HEADER] = "true"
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
                        f"--year would date the last line of {name_text(result.file.name)} {last_date}, which is in the"
                        " future; specify the year in which the oldest file starts"
                    )
                result.years = plan
                result.query.update(plan.parameters())
                if plan.is_from_copy:
                    result.query.add("label", f"{GUESSED_YEAR_HEADER}=true")

    def _has_valid_year(self, result: Survey) -> bool:
        if result.years and result.years.has_impossible_day and not self._choices.allows_undated:
            remedy = "import this file with the right --year, or with --allow-undated"
            self._report.skip_file(result.file, f"it has lines of February 29, but would not get a leap year; {remedy}")
            return False
        return True

    async def _upload(self, surveys: Sequence[Survey], uploader: Uploader) -> None:
        """Post the files, and report each result. Raises Failure if the gateway stays unavailable."""
        files = [result.file for result in surveys]
        async with uploader.connected():
            small = [result for result in surveys if not self._location.is_local and result.size_bytes <= SMALL_BYTES]
            queue = iter(small)

            async def work() -> None:
                for result in queue:
                    await self._upload_file(result, uploader, lambda _: None)

            try:
                async with asyncio.TaskGroup() as workers:
                    for _ in range(min(UPLOADS, len(small))):
                        workers.create_task(work())
            except ExceptionGroup as group:
                raise group.exceptions[0] from None
            posted = {result.file for result in small}
            for result, on_bytes in zip(surveys, self._progress("importing", files), strict=True):
                if result.file not in posted:
                    await self._upload_file(result, uploader, on_bytes)

    async def _upload_file(self, result: Survey, uploader: Uploader, on_bytes: OnBytes) -> None:
        report = self._report
        log = name_of(result.file.path).log
        try:
            if log in self._conflicting_logs:
                raise BadFile("the options do not fit an older file of the same log")
            await self._check_earlier_imports(result, uploader)
            if self._schedule:
                await self._schedule.restrict(result, partial(uploader.look_up, on_retry=report.note_retry))
            stored = await uploader.upload(result, on_bytes=on_bytes, on_retry=report.note_retry)
        except BadFile as exc:
            report.skip_file(result.file, str(exc))
            if isinstance(exc, OtherSettings) and not self._schedule:  # which must continue with new files
                self._conflicting_logs.add(log)
        except UploadFailed as exc:
            message = f"{name_text(result.file.name)} may be incomplete: {escape_text(str(exc))}"
            raise Failure(message, exit_code=ExitCode.UNKNOWN_OUTCOME, remedy=RERUN) from exc
        else:
            if self._schedule:
                self._schedule.record(result)
            report.show_imported(result, stored)

    async def _check_earlier_imports(self, result: Survey, uploader: Uploader) -> None:
        """Raise BadFile if the file's entries are in the log, but under IDs that these options would not find."""
        look_up = partial(uploader.look_up, on_retry=self._report.note_retry)
        is_guessed_table = result.first_line and self._choices.format == "auto" and "file" in result.query
        if is_guessed_table and (await look_up(result.query, result.first_line)).is_by_position:
            raise BadFile(
                "an earlier release imported it as text; use --format lines to add only new lines, or"
                " --format csv to store all rows again as events"
            )
        for option, query, payload in result.plainer_imports():
            if (await look_up(query, payload)).is_stored:
                raise OtherSettings(f"it was already imported without {option}; omit that, or use another stream")


def _keeps_suffix(result: Survey) -> bool:
    return bool(result.entries) and "id" not in result.query and keeps_suffix(result.file.path, result.fingerprint)
