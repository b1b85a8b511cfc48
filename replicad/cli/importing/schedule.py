"""Decide which entries of a changed file a scheduled import may post.

The log recognizes a duplicate only until retention deletes the record, so a file that has been growing for months must
not be posted again from its start. If it still begins with the entries that an earlier run has dealt with, those are
skipped, and all others are new, whatever their dates.

Otherwise, the file has been rewritten or the state is new. If its log is old enough to have lost records to retention,
an entry with an old date may have been deleted, or may be new with a false date. Likewise, editing or copying a file
gives its entries other IDs, under which an erased one would return. Such entries are withheld, and reported until the
operator decides.
"""

from __future__ import annotations

import math
import os
import shlex
from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import UTC, datetime
from itertools import islice

from multidict import MultiMapping

from replicad.cli.errors import Failure
from replicad.cli.importing.formats import event_of
from replicad.cli.importing.locations import Listed, Location
from replicad.cli.importing.report import Report, number_of, some_names
from replicad.cli.importing.state import PRESENT_AFTER_EMPTY_START, PRESENT_AT_START, Prefix, State
from replicad.cli.importing.survey import ContentHash, Survey
from replicad.cli.importing.upload import Lookup, Losses
from replicad.errors import ExitCode
from replicad.ingest.options import MAX_SKIPPED, log_import
from replicad.query.event import EVENT_TIME, UNDATED
from replicad.text.json_text import time_text
from replicad.text.units import DAY_S

NAME_VARIABLE = "REPLICAD_IMPORT_NAME"  # set by replicad-import@.service
SAFE_SHARE = 0.9  # of the retention period; the rest allows for wrong time zones and clocks

LookUp = Callable[[MultiMapping[str], bytes], Awaitable[Lookup]]


class Schedule:
    """One run of a scheduled import.

    Args:
        state: The earlier runs.
        location: The files.
        report: Receives notes.
        losses: What the log has removed.
        restored_at: When it last lost records, and with them any knowledge of their erasure.
        now_s: When the run started.
    """

    def __init__(
        self,
        state: State,
        location: Location,
        report: Report,
        losses: Losses,
        *,
        restored_at: datetime | None,
        now_s: float,
    ) -> None:
        self.state = state
        self._location = location
        self._report = report
        self._now_s = now_s
        self._retained_since_s = now_s - SAFE_SHARE * losses.keep_s if losses.keep_s else -math.inf
        self._has_erasures = losses.has_erasures
        self._imports_missed = False
        # A state from before the restore knows what has been imported. Any other has to assume that everything was.
        restored_s = restored_at.timestamp() if restored_at else 0.0
        self._restored_s = None if restored_at is None or state.existed_at(restored_s) else restored_s

    def select(self, *, since_ns: int, missed: str | None, stream: str) -> list[Listed]:
        """List the files, and return those to import. ``missed`` is the value of --missed."""
        state = self.state
        if state.stream not in (None, stream):
            self._report.note("the stream has changed; entries that are in the previous one are not imported again")
        state.update(
            since_ns=since_ns, now_s=self._now_s, stream=stream, ignored_before_s=self._restored_s or -math.inf
        )
        if state.is_empty:
            self._report.note(f"{self._names([self._location.prefix])} has no files yet; check the path if it should")
        if missed == "ignore":
            state.ignore_missed()
        self._imports_missed = missed == "import"
        requested = state.missed() + state.with_withheld_entries() if self._imports_missed else []
        return list(dict.fromkeys(requested + state.to_import()))

    async def restrict(self, survey: Survey, look_up: LookUp) -> None:
        """Set the entries that the upload skips. Raises like ``look_up``."""
        prefix = self.state.prefix(survey.query["log"], if_withheld=not self._imports_missed)
        if prefix and _starts_with(survey, prefix):
            survey.skipped = [range(1, prefix.entries + 1)]
        elif survey.entries and not self._imports_missed:
            survey.skipped = await self._doubtful_entries(survey, look_up)
            survey.withheld = sum(map(len, survey.skipped))

    async def _doubtful_entries(self, survey: Survey, look_up: LookUp) -> list[range]:
        """Return the entries that may have been imported before, and then deleted or erased."""
        has_own_ids = "id" in survey.query  # which survive both an erasure and a change of the file
        original = self.state.original(survey.file, survey.content_hash.digest())
        is_dated = survey.times.undated < survey.entries
        if original and self._has_erasures and not has_own_ids:
            return _as_ranges(_old_entries(survey, new_ms=(original.last_ms, math.inf), is_start_old=not is_dated))

        if self._restored_s and self._location.is_local:  # the file may have grown since
            is_start_old = not is_dated and self.state.known_since_s(survey.file) <= PRESENT_AFTER_EMPTY_START
            is_start_old &= not self.state.has_prefixes(survey.file)
            new_ms = (1000 * max(self._restored_s, self._retained_since_s), math.inf)
            if ranges := _as_ranges(_old_entries(survey, new_ms=new_ms, is_start_old=is_start_old)):
                return ranges

        known_since_s = min(self.state.known_since_s(survey.file), original.known_since_s if original else math.inf)
        if known_since_s >= self._retained_since_s:
            return []
        has_any_age = not is_dated and known_since_s == PRESENT_AT_START and not self.state.has_prefixes(survey.file)
        # A date in the future says nothing about an entry's age.
        new_ms = (1000 * self._retained_since_s, 1000 * (self._now_s + DAY_S))
        ranges = _as_ranges(_old_entries(survey, new_ms=new_ms, is_start_old=has_any_age))
        # Records are deleted in order, so the others are retained if the first one is.
        if ranges and not has_own_ids and (await look_up(*survey.first_entry_upload())).is_stored:
            return []
        return ranges

    def record(self, survey: Survey) -> None:
        """Note that the gateway has confirmed a file."""
        file = survey.file
        if survey.entries:
            self.state.set_prefix(
                file,
                survey.query["log"],
                Prefix(survey.entries, survey.content_hash.digest()),
                last_ms=survey.last_ms(),
                withheld=survey.withheld,
                is_complete=self._imports_missed,
            )
        self.state.set_status([file.key], "pending" if survey.has_held_back else "done")

    def gap(self) -> Failure | None:
        """Return the error that describes what has been missed, if anything has."""
        missed = self.state.missed()
        withheld = self.state.withheld()
        if withheld and self._imports_missed and not self._report.skipped:
            self._report.note(f"the withheld entries of {self._names(list(withheld))} no longer exist")
            self.state.ignore_withheld()
            withheld = {}
        problems = []
        if missed:
            problems.append(
                f"{self._names([file.key for file in missed])} fell outside --modified-since before being imported,"
                f" starting at {time_text(missed[0].modified_ns // 10**6)}"
            )
        if withheld:
            problems.append(
                f"{number_of(sum(withheld.values()), 'entry', 'entries')} of {self._names(list(withheld))} may be new,"
                " or may have been imported before and then deleted or erased"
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


def _old_entries(survey: Survey, *, new_ms: tuple[float, float], is_start_old: bool) -> Iterator[int]:
    """Yield the numbers of the entries that are not dated between two times. An undated one follows its predecessor."""
    after_ms, before_ms = new_ms
    defaults = log_import(survey.query, today=datetime.now(UTC).date()).defaults
    is_old = is_start_old
    first_undecided = 1  # a banner is as old as the first dated entry
    for number, entry in enumerate(survey.reread(), start=1):
        event = event_of(entry.payload, {**entry.headers, **defaults.next_headers(entry.payload)})
        if "true" not in event.values(UNDATED):
            is_old = not after_ms < event.time_ms(EVENT_TIME) < before_ms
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
