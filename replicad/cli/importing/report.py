"""The output of ``replicad-cli import``."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

from replicad.cli.importing.files import BadFile, LogFile, OnBytes
from replicad.cli.importing.formats import event_of
from replicad.cli.importing.survey import Survey
from replicad.cli.importing.upload import Stored
from replicad.cli.importing.years import Origin
from replicad.cli.output import Output
from replicad.cli.tables import shortened
from replicad.ingest.options import log_import
from replicad.log.record import IMPORT_PREFIX
from replicad.progress import Progress
from replicad.query.event import EVENT_TIME, UNDATED, UNPARSED, is_builtin_field
from replicad.text.human import escape_payload, escape_text
from replicad.text.json_text import time_text

LISTED_PATHS = 3  # in a message
SAMPLE_ENTRIES = 3

_ORIGINS = {
    Origin.OPTION: "year from --year",
    Origin.NAME: "year from the file's name",
    Origin.MODIFIED: "year from the modification time",
    Origin.ASSUMED: "year assumed; for older logs, use --year",
}


def name_text(path: Path | str) -> str:
    """Return a path as printable text."""
    return escape_payload(os.fsencode(path))


def some_names(paths: Sequence[Path | str]) -> str:
    """Return the first few paths as printable text."""
    names = ", ".join(map(name_text, paths[:LISTED_PATHS]))
    return f"{names} and {len(paths) - LISTED_PATHS:,} more" if len(paths) > LISTED_PATHS else names


def number_of(count: int, singular: str, plural: str) -> str:
    """Return a count with its noun."""
    return f"{count:,} {singular if count == 1 else plural}"


class Report:
    """Prints the progress and the results of one run, and keeps its totals.

    Attributes:
        skipped: The key of each file that could not be imported, by its name.
        deleted: The keys of the objects that no longer exist.
    """

    def __init__(self, output: Output, *, is_scheduled: bool) -> None:
        self._output = output
        self._is_scheduled = is_scheduled  # then the output is a log, and omits what would be repeated in every run
        self._progress = output.progress_line()
        self._totals = Counter[str]()
        self.skipped: dict[str, str] = {}
        self.deleted: list[str] = []

    def close(self) -> None:
        self._progress.close()

    def progress(self, work: str, files: Sequence[LogFile]) -> Iterator[OnBytes]:
        """Yield a callback for the position in each file."""
        total_bytes = sum(file.size_bytes for file in files)
        done_bytes = 0

        def show(position: int) -> None:
            self._progress.show(Progress(work, done_bytes + position, total_bytes, unit=""))

        for file in files:
            yield show
            done_bytes += file.size_bytes

    def skip(self, path: Path | str, reason: str, *, key: str) -> None:
        self.skipped[str(path)] = key
        self._output.note(f"skipping {name_text(path)}: {escape_text(reason)}", path=name_text(path))

    def skip_file(self, file: LogFile, reason: str) -> None:
        self.skip(file.name, reason, key=file.key)

    def note_deleted(self, file: LogFile) -> None:
        self.deleted.append(file.key)
        name = name_text(file.name)
        self._output.note(f"{name} was deleted before it could be imported", path=name)

    def note(self, text: str) -> None:
        self._output.note(text)

    def show_access(self, name: str, *, has_files: bool) -> None:
        text = "can be imported" if has_files else "can be listed, but has no files yet; check the path if it should"
        self._output.show(f"{name_text(name)} {text}", {"path": name_text(name), "has_files": has_files})

    def left_out(self, paths: Sequence[Path | str], reason: str) -> None:
        """Mention paths that are not imported, although nothing is wrong with them."""
        if paths:
            self._output.note(f"leaving out {some_names(paths)}: {reason}")

    def note_retry(self, reason: str) -> None:
        self._output.warn(f"retrying: {reason}")

    def note_doubts(self, survey: Survey) -> None:
        """Mention the entries of a file that are not stored as the user may expect."""
        notes = [
            f"{number_of(count, 'entry is', 'entries are')} stored as unrecognized: {flaw.detail}"
            for flaw, count in survey.flaws.items()
        ]
        if survey.times.undated:
            entries = number_of(survey.times.undated, "entry has", "entries have")
            notes.append(f"{entries} no event time, so searches will use the time of the import")
        if survey.has_held_back:
            notes.append("holding back the last line, which may be unfinished; to store it, use --finished")
        name = name_text(survey.file.name)
        for note in notes:
            self._output.note(f"{name}: {note}", path=name)

    def note_lookalike(self, path: Path, older: Path) -> None:
        self._output.note(
            f"{name_text(path)} starts like {name_text(older)}, but may contain different events, so both are stored",
            path=name_text(path),
        )

    def note_rotated_names(self, paths: Sequence[Path | str]) -> None:
        if paths:
            self._output.note(
                f"cannot tell whether rotation has renamed {some_names(paths)}; lines that were imported under another"
                " name are stored again"
            )

    def show_plan(self, surveys: Sequence[Survey]) -> None:
        """Print each file's dates, while there is still time to interrupt the import."""
        if not self._output.json and not self._is_scheduled:
            self._progress.close()
            self._output.lines(f"{name_text(survey.file.name)}: {_contents_text(survey)}" for survey in surveys)
            self._output.flush()

    def preview(self, surveys: Sequence[Survey]) -> None:
        for survey in surveys:
            try:
                entries = survey.first_entries(SAMPLE_ENTRIES)
            except BadFile as exc:
                self.skip_file(survey.file, str(exc))
                continue
            defaults = log_import(survey.query, today=datetime.now(UTC).date()).defaults
            sample = [
                _parsed(entry.payload, {**entry.headers, **defaults.next_headers(entry.payload)}) for entry in entries
            ]
            unparsed = survey.times.unparsed
            contents = f"{_contents_text(survey)}, {unparsed:,} unparsed" if unparsed else _contents_text(survey)
            self._show(survey, "\n".join([contents, *map(_parsed_text, sample)]), unparsed=unparsed, sample=sample)

    def show_imported(self, survey: Survey, stored: Stored) -> None:
        records, duplicates, has_other_year = stored
        if has_other_year:
            name = name_text(survey.file.name)
            self._output.note(
                f"{name}: the entries from an earlier import keep their year, which may differ", path=name
            )
        self._totals.update(records=records, duplicates=duplicates)
        self._show(survey, _records_text(records, duplicates), records=records, duplicates=duplicates)

    def _show(self, survey: Survey, text: str, **results: object) -> None:
        self._totals.update(
            files=1, entries=survey.entries, undated=survey.times.undated, held_back=int(survey.has_held_back)
        )
        self._progress.close()
        name = name_text(survey.file.name)
        dates = _dates_of(survey)
        fields = {
            "path": name,
            "format": survey.format or None,
            "entries": survey.entries,
            "first_date": min(dates).isoformat() if dates else None,
            "last_date": max(dates).isoformat() if dates else None,
            "year_from": survey.years.origin.value if survey.years else None,
            "undated": survey.times.undated,
            "unrecognized": survey.flaws.total(),
            "held_back": survey.has_held_back,
        }
        self._output.show(f"{name}: {text}", fields | results)
        self._output.flush()

    def summarize(self, *, is_preview: bool) -> None:
        if self._output.json:
            return
        totals = self._totals
        files = number_of(totals["files"], "file", "files")
        if is_preview:
            text = f"would import {number_of(totals['entries'], 'entry', 'entries')} from {files}"
        else:
            text = f"imported {files}: {_records_text(totals['records'], totals['duplicates'])}"
        counts = {"undated": totals["undated"], "held back": totals["held_back"]}
        parts = [text, *(f"{count:,} {what}" for what, count in counts.items() if count)]
        if self.skipped:
            parts.append(f"{number_of(len(self.skipped), 'file', 'files')} skipped")
        self._output.lines(["; ".join(parts)])
        self._output.flush()


def _dates_of(survey: Survey) -> list[date]:
    return survey.times.dates() + (survey.years.dates() if survey.years else [])


def _contents_text(survey: Survey) -> str:
    text = number_of(survey.entries, "entry", "entries")
    if survey.format:
        text += f" ({survey.format})"
    if dates := _dates_of(survey):
        text += f", {min(dates)}" if min(dates) == max(dates) else f", {min(dates)} to {max(dates)}"
        origin = _ORIGINS[survey.years.origin] if survey.years else "from the entries"
        if survey.years and survey.years.is_from_copy:
            origin += ", which looks like that of a copy; for older logs, use --year"
        text += f" ({origin})"
    return f"{text}, {survey.times.undated:,} undated" if survey.times.undated else text


def _records_text(records: int, duplicates: int) -> str:
    text = number_of(records - duplicates, "new record", "new records")
    return f"{text}, {duplicates:,} already in the log" if duplicates else text


def _parsed(payload: bytes, headers: Mapping[str, str]) -> dict[str, Any]:
    event = event_of(payload, headers)
    return {
        "text": payload.decode(errors="replace"),
        "event_time": None if "true" in event.values(UNDATED) else time_text(event.time_ms(EVENT_TIME)),
        "unparsed": "true" in event.values(UNPARSED),
        "fields": {name: list(values) for name, values in event.fields.items() if not is_builtin_field(name)},
    }


def _parsed_text(parsed: dict[str, Any]) -> str:
    fields = {name: values for name, values in parsed["fields"].items() if not name.startswith(IMPORT_PREFIX)}
    pairs = [f"{name}={shortened(value)}" for name, values in fields.items() for value in values]
    lines = [
        f"  {shortened(parsed['text'])}",
        f"    event time: {parsed['event_time'] or 'not found, so the time of the import will be used'}",
        f"    fields{' (incomplete)' if parsed['unparsed'] else ''}: {'  '.join(pairs) or 'none'}",
    ]
    return "\n".join(map(escape_text, lines))
