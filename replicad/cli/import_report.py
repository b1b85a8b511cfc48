"""The output of ``replicad-cli import``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import date
from itertools import islice
from pathlib import Path
from typing import Any

from replicad.cli.output import Output
from replicad.cli.tables import shortened
from replicad.importer.files import BadFile, LogFile, OnBytes
from replicad.importer.listener import name_text, number_of
from replicad.importer.posting import Observer
from replicad.importer.survey import Survey, is_stored
from replicad.importer.time_fields import event_of
from replicad.importer.upload import Stored
from replicad.importer.years import Origin
from replicad.log.record import IMPORT_PREFIX
from replicad.progress import Progress
from replicad.query.event import EVENT_TIME, UNDATED, UNPARSED, is_builtin_field
from replicad.text.human import escape_text
from replicad.text.json_text import time_text

SAMPLE_ENTRIES = 3

_ORIGINS = {
    Origin.OPTION: "year from --year",
    Origin.NAME: "year from the file's name",
    Origin.MODIFIED: "year from the modification time",
    Origin.ASSUMED: "year assumed; for older logs, use --year",
}


class Report(Observer):
    """Prints the progress and the results of one run, and keeps its totals."""

    def __init__(self, output: Output, *, is_scheduled: bool) -> None:
        super().__init__()
        self._output = output
        self._is_scheduled = is_scheduled  # then the output is a log, and omits what would be repeated in every run
        self._progress = output.progress_line()
        self._totals = Counter[str]()

    def close(self) -> None:
        self._progress.close()

    def progress(self, work: str, files: Sequence[LogFile]) -> Iterator[OnBytes]:
        total_bytes = sum(file.size_bytes for file in files)
        done_bytes = 0

        def show(position: int) -> None:
            self._progress.show(Progress(work, done_bytes + position, total_bytes, unit=""))

        for file in files:
            yield show
            done_bytes += file.size_bytes

    def note(self, text: str, *, path: Path | str = "") -> None:
        facts = {"path": name_text(path)} if path else {}
        self._output.note(escape_text(text), **facts)

    def show_access(self, name: str, *, has_files: bool) -> None:
        text = "can be imported" if has_files else "can be listed, but has no files yet; check the path if it should"
        self._output.show(f"{name_text(name)} {text}", {"path": name_text(name), "has_files": has_files})

    def note_retry(self, reason: str) -> None:
        self._output.warn(f"retrying: {reason}")

    def show_plan(self, surveys: Sequence[Survey]) -> None:
        """Print each file's dates, while there is still time to interrupt the import."""
        if not self._output.json and not self._is_scheduled:
            self._progress.close()
            self._output.lines(f"{name_text(survey.file.name)}: {_contents_text(survey)}" for survey in surveys)
            self._output.flush()

    def preview(self, surveys: Sequence[Survey]) -> None:
        for survey in surveys:
            try:
                entries = (pair for pair in survey.labeled_entries() if is_stored(pair[0]))
                sample = [
                    _parsed(entry.payload, {**entry.headers, **labels})
                    for entry, labels in islice(entries, SAMPLE_ENTRIES)
                ]
            except BadFile as exc:
                self.skip(survey.file.name, str(exc), key=survey.file.key)
                continue
            unparsed = survey.times.unparsed
            contents = f"{_contents_text(survey)}, {unparsed:,} unparsed" if unparsed else _contents_text(survey)
            self._show(survey, "\n".join([contents, *map(_parsed_text, sample)]), unparsed=unparsed, sample=sample)

    def show_imported(self, survey: Survey, stored: Stored) -> None:
        records, duplicates = stored
        self._totals.update(records=records, duplicates=duplicates)
        self._show(survey, _records_text(records, duplicates), records=records, duplicates=duplicates)

    def _show(self, survey: Survey, text: str, **results: object) -> None:
        self._totals.update(
            files=1, entries=survey.entries, undated=survey.times.undated, held_back=int(survey.reader.has_held_back)
        )
        self._progress.close()
        name = name_text(survey.file.name)
        dates = _dates_of(survey)
        fields = {
            "path": name,
            "format": survey.reader.format or None,
            "entries": survey.entries,
            "first_date": min(dates).isoformat() if dates else None,
            "last_date": max(dates).isoformat() if dates else None,
            "year_from": survey.years.origin.value if survey.years else None,
            "undated": survey.times.undated,
            "unrecognized": survey.flaws.total(),
            "held_back": survey.reader.has_held_back,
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
    if survey.reader.format:
        text += f" ({survey.reader.format})"
    if dates := _dates_of(survey):
        text += f", {min(dates)}" if min(dates) == max(dates) else f", {min(dates)} to {max(dates)}"
        field = escape_text(survey.clock.field.name) if survey.clock.field else "the entries"
        origin = _ORIGINS[survey.years.origin] if survey.years else f"from {field}"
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
