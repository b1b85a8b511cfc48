"""Decide which entries of a changed file a scheduled import may post.

The log recognizes a duplicate only until retention deletes the record, so a file that has been growing for months must
not be posted again from its start. If it still begins with the entries that an earlier run has dealt with, those are
skipped, and all others are new, whatever their dates.

Otherwise, the file has been rewritten or the state is new. If its log is old enough to have lost records to retention,
an entry with an old date may have been deleted, or may be new with a false date. Such entries are withheld, and
reported until the operator decides.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import UTC, datetime
from itertools import islice

from multidict import MultiMapping

from replicad.cli.errors import Failure
from replicad.cli.importing.formats import event_of
from replicad.cli.importing.locations import Listed, Location
from replicad.cli.importing.report import number_of, some_names
from replicad.cli.importing.state import PRESENT_AT_START, Prefix, State
from replicad.cli.importing.survey import ContentHash, Survey
from replicad.cli.importing.upload import Lookup
from replicad.errors import ExitCode
from replicad.ingest.options import MAX_SKIPPED, log_import
from replicad.query.event import EVENT_TIME, UNDATED
from replicad.text.json_text import time_text

NAME_VARIABLE = "REPLICAD_IMPORT_NAME"  # set by replicad-import@.service
SAFE_SHARE = 0.9  # of the retention period; the rest allows for wrong time zones and clocks

LookUp = Callable[[MultiMapping[str], bytes], Awaitable[Lookup]]


class Schedule:
    """One run of a scheduled import.

    Args:
        state: The earlier runs.
        location: The files.
        keep_s: The retention period, or 0 if no record has been deleted.
        now_s: When the run started.
    """

    def __init__(self, state: State, location: Location, *, keep_s: float, now_s: float) -> None:
        self.state = state
        self._location = location
        self._now_s = now_s
        self._retained_since_s = now_s - SAFE_SHARE * keep_s if keep_s else None
        self._requested = set[str]()  # the keys that --missed import applies to

    def select(self, *, since_ns: int, missed: str | None) -> list[Listed]:
        """List the files, and return those to import. ``missed`` is the value of --missed."""
        self.state.update(since_ns=since_ns, now_s=self._now_s)
        if missed == "ignore":
            self.state.ignore_missed()
        requested = self.state.missed() + self.state.with_withheld_entries() if missed == "import" else []
        self._requested = {file.key for file in requested}
        return list(dict.fromkeys(requested + self.state.to_import()))

    async def restrict(self, survey: Survey, look_up: LookUp) -> None:
        """Set the entries that the upload skips. Raises like ``look_up``."""
        is_requested = survey.file.key in self._requested
        prefix = self.state.prefix(survey.query["log"], if_withheld=not is_requested)
        if prefix and _starts_with(survey, prefix):
            survey.skipped = [range(1, prefix.entries + 1)]
            return
        known_since_s = self.state.known_since_s(survey.file)
        if is_requested or self._retained_since_s is None or known_since_s >= self._retained_since_s:
            return
        may_have_any_age = known_since_s == PRESENT_AT_START and prefix is None and not survey.fingerprint.first
        numbers = _old_entries(survey, before_ms=1000 * self._retained_since_s, is_start_old=may_have_any_age)
        ranges = _as_ranges(numbers)
        # Records are deleted in order, so the others are retained if the first one is.
        if ranges and "id" not in survey.query and (await look_up(*survey.first_entry_upload())).is_stored:
            return
        survey.skipped = ranges
        survey.withheld = sum(map(len, ranges))

    def record(self, survey: Survey) -> None:
        """Note that the gateway has confirmed a file."""
        file = survey.file
        if survey.entries:
            prefix = Prefix(survey.entries, survey.content_hash.digest())
            is_complete = file.key in self._requested
            self.state.set_prefix(file, survey.query["log"], prefix, withheld=survey.withheld, is_complete=is_complete)
        self.state.set_status([file.key], "pending" if survey.has_held_back else "done")

    def gap(self) -> Failure | None:
        """Return the error that describes what has been missed, if anything has."""
        missed = self.state.missed()
        withheld = self.state.withheld()
        problems = []
        if missed:
            first, last = (time_text(file.modified_ns // 10**6) for file in (missed[0], missed[-1]))
            problems.append(
                f"{self._names([file.key for file in missed])}, modified from {first} to {last}, fell outside"
                " --modified-since before being imported"
            )
        if withheld:
            problems.append(
                f"{number_of(sum(withheld.values()), 'entry', 'entries')} of {self._names(list(withheld))} may be new,"
                " or may have been imported before and deleted by retention"
            )
        if not problems:
            return None
        name = os.environ.get(NAME_VARIABLE)
        command = f"`replicad-import {shlex.quote(name)} --missed import`" if name else "this with --missed import"
        return Failure(
            f"there is a gap: {'; '.join(problems)}",
            exit_code=ExitCode.STORAGE,
            remedy=f"to fill it, run {command}; to accept it, use --missed ignore",
            facts={"missed": len(missed), "withheld": sum(withheld.values())},
        )

    def _names(self, keys: Sequence[str]) -> str:
        return some_names([self._location.name_of(key) for key in keys])


def _starts_with(survey: Survey, prefix: Prefix) -> bool:
    if prefix.entries >= survey.entries:
        return prefix == (survey.entries, survey.content_hash.digest())
    content_hash = ContentHash()
    for entry in islice(survey.reread(), prefix.entries):
        content_hash.add(entry.payload)
    return content_hash.digest() == prefix.digest


def _old_entries(survey: Survey, *, before_ms: float, is_start_old: bool) -> Iterator[int]:
    """Yield the numbers of the entries that are dated before a time. An undated one is as old as its predecessor."""
    defaults = log_import(survey.query, today=datetime.now(UTC).date()).defaults
    is_old = is_start_old
    first_undecided = 1  # a banner is as old as the first dated entry
    for number, entry in enumerate(survey.reread(), start=1):
        event = event_of(entry.payload, {**entry.headers, **defaults.next_headers(entry.payload)})
        if "true" not in event.values(UNDATED):
            is_old = event.time_ms(EVENT_TIME) < before_ms
        elif first_undecided == 1 and not is_start_old:
            continue
        if is_old:
            yield from range(first_undecided, number + 1)
        first_undecided = number + 1


def _as_ranges(numbers: Iterator[int]) -> list[range]:
    """Combine ascending numbers. If there would be too many ranges, the last one also covers the gaps."""
    ranges: list[range] = []
    for number in numbers:
        if ranges and (ranges[-1].stop == number or len(ranges) == MAX_SKIPPED):
            ranges[-1] = range(ranges[-1].start, number + 1)
        else:
            ranges.append(range(number, number + 1))
    return ranges
