"""The steps of one import: find the files, check them, and decide their identities and years."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import IO

from replicad.errors import BadRequest
from replicad.importer.files import BadFile, LogFile, OnBytes
from replicad.importer.hashes import hashed
from replicad.importer.keys import new_spool
from replicad.importer.listener import name_text
from replicad.importer.locations import Listed, Location
from replicad.importer.options import Options
from replicad.importer.overlap import FILE_HEADER, SOURCE_HEADER, VERSION_HEADER, numbered, positioned
from replicad.importer.plan import Plan
from replicad.importer.posting import Observer, Poster, as_unknown_outcome
from replicad.importer.reader import NoEvents, Reader
from replicad.importer.rotation import Identities, age_order, name_of
from replicad.importer.schedule import Schedule
from replicad.importer.survey import Survey, fingerprint_of
from replicad.importer.upload import Uploader
from replicad.importer.years import DoubtfulYear, derive_years, stated_years
from replicad.ingest.imports import Item
from replicad.log.record import GUESSED_YEAR_HEADER, HISTORY_HEADER

LABEL_CHARS = 512  # of a path in a header
OLDER_FILES = 3  # of its log that can affect a file's name; a scheduled run must not reopen the whole history


class Job:
    """Imports batches of files from one location.

    Args:
        location: The files.
        options: How to read them.
        observer: Receives the results.
        uploader: None for a preview.
        schedule: None for a one-time import.
    """

    def __init__(
        self,
        location: Location,
        options: Options,
        observer: Observer,
        uploader: Uploader | None,
        schedule: Schedule | None = None,
    ) -> None:
        self._location = location
        self._options = options
        self._observer = observer
        self._uploader = uploader
        self._schedule = schedule

    def run_once(self, *, since_ns: int) -> None:
        """Run on all files that were modified since this time. Raises BadRequest or CommandRejected."""
        listing = list(self._location.listing())
        if not listing and not self._observer.skipped:
            raise BadRequest("there are no files to import; check the path or URL, and --exclude")
        files = sorted((file for file in listing if file.modified_ns >= since_ns), key=lambda file: file.modified_ns)
        if "year" in self._options.query and not self._location.is_one_batch(files):
            raise BadRequest("there are too many objects for --year; download them, and import the directory")
        self.run(files)

    def run(self, files: Sequence[Listed]) -> None:
        """Import or preview these files. Raises BadRequest or CommandRejected."""
        observer = self._observer
        poster = Poster(self._uploader, observer, self._schedule) if self._uploader else None
        try:
            with closing(self._location.batches(files)) as batches:
                for batch in batches:
                    if poster is None:
                        observer.preview([plan.survey for plan in self._plan(batch, None)])
                        continue
                    with new_spool() as spool:
                        plans = self._plan(batch, spool)
                        observer.show_plan([plan.survey for plan in plans])
                        poster.post(plans, self._progress("importing", [plan.file for plan in plans]))
        finally:
            if self._schedule:
                self._schedule.state.set_failed(observer.skipped.values())
                self._schedule.state.forget(observer.deleted)

    def _plan(self, files: Sequence[LogFile], spool: IO[bytes] | None) -> list[Plan]:
        """Return the files to import, with their final options, and report the others. Raises BadRequest."""
        by_log = defaultdict[Path, list[Survey]](list)
        for survey in self._with_earlier_formats(self._check(files, self._options, spool), spool):
            by_log[name_of(survey.file.path).log].append(survey)
            for doubt in survey.doubts():
                self._observer.note(f"{name_text(survey.file.name)}: {doubt}", path=survey.file.name)
        selected = set(files)
        logs = [self._identify(log, selected) for log in by_log.values()]
        self._date([[plan.survey for plan in log] for log in logs], today=datetime.now(UTC).date())
        return [plan for log in logs for plan in log if self._has_valid_year(plan.survey)]

    def _progress(self, work: str, files: Sequence[LogFile]) -> Iterable[OnBytes]:
        if self._location.is_local:
            return self._observer.progress(work, files)
        return [lambda _: None] * len(files)  # the percentage would start again with each batch

    def _check(self, files: Sequence[LogFile], options: Options, spool: IO[bytes] | None) -> list[Survey]:
        surveys = []
        digests = []
        for file, on_bytes in zip(files, self._progress("checking", files), strict=True):
            survey = Survey(file, options, now_s=time.time(), spool=spool)
            try:
                survey.check(on_bytes)
            except BadFile as exc:
                self._observer.skip(file.name, str(exc), key=file.key)
            except NoEvents:
                digests.append(file)
            else:
                surveys.append(survey)
        if self._schedule:
            self._schedule.state.set_status([file.key for file in digests], "done")
        else:
            self._observer.left_out([file.name for file in digests], "CloudTrail digest files contain no events")
        return surveys

    def _with_earlier_formats(self, surveys: list[Survey], spool: IO[bytes] | None) -> list[Survey]:
        """Do not switch between text and events within a file, because that would change its IDs."""
        options = self._options
        if self._uploader and options.format == "auto":
            as_text = options._replace(format="lines")
            begun = self._begun([survey.file for survey in surveys if not survey.reader.is_plain], as_text)
            for file in begun:
                remedy = "to store all of it again as events, use another stream"
                self._observer.note(f"{name_text(file.name)} continues as text, as it began; {remedy}", path=file.name)
            return [survey for survey in surveys if survey.file not in begun] + self._check(list(begun), as_text, spool)
        if self._uploader and options.format == "lines" and options.overlap != "store":
            begun = self._begun([survey.file for survey in surveys], options._replace(format="auto"))
            for file in begun:
                reason = "its first events are already stored, so omit --format lines, or add --overlap=store"
                self._observer.skip(file.name, f"{reason} to store them again as text", key=file.key)
            return [survey for survey in surveys if survey.file not in begun]
        return surveys

    def _begun(self, files: Sequence[LogFile], options: Options) -> dict[LogFile, None]:
        """Return the files whose import began with these options, in order."""
        assert self._uploader is not None
        begun: dict[LogFile, None] = {}

        def questions() -> Iterator[tuple[LogFile, list[Item]]]:
            for file in files:
                with suppress(BadFile, NoEvents):
                    fingerprint = fingerprint_of(file, options, now_s=time.time())
                    log = Identities(self._location.source, self._location.directory).next(file, fingerprint).log
                    reader = Reader(file, options, now_s=time.time())
                    first = next(hashed(((entry, {}) for entry in reader.entries()), log), None)
                    if first is None or (options.format == "auto" and reader.is_plain):
                        continue  # both formats give the same IDs
                    if self._schedule and fingerprint.first and self._schedule.state.prefix(log, if_withheld=True):
                        begun[file] = None
                    names = self._location.earlier_names(file, may_be_rotated=False)
                    yield file, [first.item(), numbered(first, log), *(positioned(first, name, 0) for name in names)]

        with as_unknown_outcome():
            for file, matches in self._uploader.look_up(questions()):
                if any(match and match.is_exact for match in matches):
                    begun[file] = None
        return begun

    def _identify(self, log: Sequence[Survey], selected: set[LogFile]) -> list[Plan]:
        """Name the files of one log as if all of its files were being imported, and return them oldest first."""
        surveys = {survey.file: survey for survey in log}
        siblings = [file for file in self._location.siblings(log[0].file) if file in surveys or file not in selected]
        siblings.sort(key=lambda file: (file.modified_ns, file.path))
        files = [siblings[index] for index in age_order(siblings)]
        identities = Identities(self._location.source, self._location.directory)
        plans = []
        previous = None
        for index, file in enumerate(files):
            if survey := surveys.get(file):
                identity = identities.next(file, survey.fingerprint)
                may_be_rotated = bool(survey.fingerprint.first) and not identity.lookalike
                names = self._location.earlier_names(file, may_be_rotated=may_be_rotated)
                plans.append(Plan(survey, identity, earlier_names=names, previous=previous))
                self._add_labels(plans[-1])
                previous = file if survey.entries else previous
            elif not surveys.keys().isdisjoint(files[index + 1 : index + 1 + OLDER_FILES]):
                with suppress(BadFile, NoEvents):
                    identities.next(file, fingerprint_of(file, self._options, now_s=time.time()))
                    previous = file
        return plans

    def _add_labels(self, plan: Plan) -> None:
        labels = {
            FILE_HEADER: name_text(plan.file.key)[-LABEL_CHARS:],
            SOURCE_HEADER: name_text(self._location.source)[:LABEL_CHARS],
        }
        if not plan.is_dated:
            labels[VERSION_HEADER] = plan.version
        if not self._options.is_scheduled:
            labels[HISTORY_HEADER] = "true"
        plan.survey.query.extend(("label", f"{key}={value}") for key, value in labels.items())

    def _date(self, logs: Sequence[Sequence[Survey]], *, today: date) -> None:
        """Set the options from which missing years are derived. Raises BadRequest."""
        yearless = [
            [survey for survey in log if survey.times.needs_year and survey.times.yearless.days] for log in logs
        ]
        yearless = list(filter(None, yearless))
        days = [[(survey.file, survey.times.yearless) for survey in log] for log in yearless]
        year = self._options.query.get("year")
        try:
            all_years = (
                stated_years(days, int(year), today=today) if year else [derive_years(log, today=today) for log in days]
            )
        except DoubtfulYear as exc:
            first, second = map(name_text, exc.args)
            raise BadRequest(
                f"--year applies to the first line of every log, but {first} and {second} may start in different years;"
                " import them separately, or omit --year"
            ) from exc
        for log, log_years in zip(yearless, all_years, strict=True):
            for survey, years in zip(log, log_years, strict=True):
                last_date = years.date_of(years.days.last)
                if year and last_date > today + timedelta(days=1):
                    raise BadRequest(
                        f"--year would date the last line of {name_text(survey.file.name)} {last_date}, which is in the"
                        " future; specify the year in which the oldest file starts"
                    )
                survey.years = years
                survey.query.update(years.parameters())
                if years.is_from_copy:
                    survey.query.add("label", f"{GUESSED_YEAR_HEADER}=true")

    def _has_valid_year(self, survey: Survey) -> bool:
        if survey.years and survey.years.has_impossible_day and not self._options.keeps_undated:
            remedy = "import this file with the right --year, or with --allow-undated"
            reason = f"it has lines of February 29, but would not get a leap year; {remedy}"
            self._observer.skip(survey.file.name, reason, key=survey.file.key)
            return False
        return True
