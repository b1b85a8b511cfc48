"""Decide which entries of a changed file a scheduled import may post.

The log recognizes a duplicate only until retention deletes the record, so a file that has been growing for months must
not be posted again from its start. If it still begins with the entries that an earlier run has dealt with, those are
skipped, and all others are new, whatever their dates.

Otherwise, the file has been rewritten or the state is new. If its log is old enough to have lost records to retention,
an entry with an old date may have been deleted, or may be new with a false date. Likewise, editing or copying a file
gives its entries other IDs, under which an erased or numbered one would return if overlap.py cannot recognize it. Such
entries are withheld, and reported until the operator decides.
"""

from __future__ import annotations

import math
import os
import shlex
from collections.abc import Iterator, Sequence
from datetime import datetime
from hashlib import sha256
from itertools import islice

from replicad.errors import CommandRejected, ExitCode
from replicad.importer.hashes import hash_input
from replicad.importer.listener import Listener, number_of, some_names
from replicad.importer.locations import Listed, Location
from replicad.importer.plan import Fate, Plan
from replicad.importer.rotation import START_ENTRIES
from replicad.importer.state import PRESENT_AFTER_EMPTY_START, PRESENT_AT_START, Prefix, State
from replicad.importer.survey import Survey
from replicad.importer.time_fields import event_of
from replicad.importer.upload import Losses
from replicad.query.event import EVENT_TIME, UNDATED
from replicad.query.times import NS_PER_MS, time_ns
from replicad.text.json_text import time_text
from replicad.text.units import DAY_S

NAME_VARIABLE = "REPLICAD_IMPORT_NAME"  # set by replicad-import@.service
SAFE_SHARE = 0.9  # of the retention period; the rest allows for wrong time zones and clocks


class Schedule:
    """One run of a scheduled import.

    Args:
        state: The earlier runs.
        location: The files.
        listener: Receives notes.
        losses: What the log has removed.
        restored_at: When it last lost records, and with them any knowledge of their erasure.
        now_s: When the run started.
    """

    def __init__(
        self,
        state: State,
        location: Location,
        listener: Listener,
        losses: Losses,
        *,
        restored_at: datetime | None,
        now_s: float,
    ) -> None:
        self.state = state
        self._location = location
        self._listener = listener
        self._now_s = now_s
        self._retained_since_s = now_s - SAFE_SHARE * losses.keep_s if losses.keep_s else -math.inf
        self._has_erasures = losses.has_erasures
        self.imports_missed = False
        # A state from before the restore knows what has been imported. Any other has to assume that everything was.
        restored_s = restored_at.timestamp() if restored_at else 0.0
        self._restored_s = None if restored_at is None or state.existed_at(restored_s) else restored_s

    def select(self, *, since_ns: int, missed: str | None, stream: str) -> list[Listed]:
        """List the files, and return those to import. ``missed`` is the value of --missed."""
        state = self.state
        if state.stream not in (None, stream):
            self._listener.note("the stream has changed; entries that are in the previous one are not imported again")
        state.update(
            since_ns=since_ns, now_s=self._now_s, stream=stream, ignored_before_s=self._restored_s or -math.inf
        )
        if state.is_empty:
            self._listener.note(f"{self._names([self._location.prefix])} has no files yet; check the path if it should")
        if missed == "ignore":
            state.ignore_missed()
        self.imports_missed = missed == "import"
        requested = state.missed() + state.with_withheld_entries() if self.imports_missed else []
        return list(dict.fromkeys(requested + state.to_import()))

    def resume(self, plan: Plan) -> None:
        """Continue where earlier runs have left a file. Raises BadFile."""
        identity = plan.identity.log
        prefix = self.state.prefix(identity, if_withheld=True)
        if prefix is None:
            plan.original = self.state.original(plan.file, plan.survey.digest)
            return
        plan.log = self.state.log_of(identity)
        if _starts_with(plan.survey, prefix):
            if self.state.prefix(identity, if_withheld=not self.imports_missed):
                plan.start = prefix.entries
        elif not plan.is_dated:
            plan.rename()
            plan.is_rewritten = self.state.has_prefixes(plan.file)  # otherwise, the earlier file has been rotated

    def withhold(self, plan: Plan) -> None:
        """Withhold the entries that may have been imported before, and then deleted or erased. Raises BadFile."""
        if plan.survey.entries and not (plan.start or self.imports_missed):
            for number in self._doubtful_entries(plan):
                if plan.fate_of(number) == Fate.NEW:
                    plan.set_fate(number, Fate.WITHHELD)

    def _doubtful_entries(self, plan: Plan) -> Iterator[int]:
        survey = plan.survey
        has_own_ids = "id" in survey.query or survey.reader.default_ids  # which survive an erasure and an edit
        original = self.state.original(plan.file, survey.digest)
        is_dated = survey.times.undated < survey.entries
        may_go_unnoticed = self._has_erasures or plan.has_numbered_original
        if original and may_go_unnoticed and not has_own_ids and survey.options.overlap != "store":
            yield from _old_entries(plan, new_ms=(original.last_ms, math.inf), is_start_old=not is_dated)
            return

        known_since_s = self.state.known_since_s(plan.file)
        is_first_run = not is_dated and not self.state.has_prefixes(plan.file)
        if self._restored_s and self._location.is_local:  # the file may have grown since
            new_ms = (1000 * max(self._restored_s, self._retained_since_s), math.inf)
            is_start_old = is_first_run and known_since_s <= PRESENT_AFTER_EMPTY_START
            yield from _old_entries(plan, new_ms=new_ms, is_start_old=is_start_old)

        known_since_s = min(known_since_s, original.known_since_s if original else math.inf)
        # Records are deleted in order, so the others are retained if the first one is.
        if known_since_s < self._retained_since_s and (has_own_ids or not plan.is_first_stored):
            # A date in the future says nothing about an entry's age.
            new_ms = (1000 * self._retained_since_s, 1000 * (self._now_s + DAY_S))
            yield from _old_entries(
                plan, new_ms=new_ms, is_start_old=is_first_run and known_since_s == PRESENT_AT_START
            )

    def record(self, plan: Plan) -> None:
        """Note that the gateway has confirmed a file."""
        survey = plan.survey
        if survey.length:
            last_ns = time_ns(survey.last_time(), survey.query.get("timezone", ""))
            self.state.set_prefix(
                plan.file,
                plan.identity.log,
                Prefix(survey.length, survey.digest),
                log=plan.log,
                last_ms=math.inf if last_ns is None else last_ns // NS_PER_MS,
                withheld=plan.fates.count(Fate.WITHHELD),
                is_complete=self.imports_missed,
            )
        self.state.set_status([plan.file.key], "pending" if survey.reader.has_held_back else "done")

    def gap(self) -> CommandRejected | None:
        """Return the error that describes what has been missed, if anything has."""
        missed = self.state.missed()
        withheld = self.state.withheld()
        if withheld and self.imports_missed and not self._listener.skipped:
            self._listener.note(f"the withheld entries of {self._names(list(withheld))} no longer exist")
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
                " or may have been imported before"
            )
        if not problems:
            return None
        name = os.environ.get(NAME_VARIABLE)
        command = f"`replicad-import {shlex.quote(name)} --missed import`" if name else "this with --missed import"
        return CommandRejected(
            f"there is a gap: {'; '.join(problems)}",
            exit_code=ExitCode.STORAGE,
            remedy=f"to store these, run {command}; if the log has them or does not need them, use --missed ignore",
            facts={"missed": len(missed), "withheld": sum(withheld.values())},
        )

    def _names(self, keys: Sequence[str]) -> str:
        return some_names([self._location.name_of(key) for key in keys])


def _starts_with(survey: Survey, prefix: Prefix) -> bool:
    if prefix.entries >= survey.length:
        return prefix == (survey.length, survey.digest)
    content_hash = sha256()
    for entry in islice(survey.reader.entries(), prefix.entries):
        content_hash.update(hash_input(entry))
    return content_hash.digest() == prefix.digest


def _old_entries(plan: Plan, *, new_ms: tuple[float, float], is_start_old: bool) -> Iterator[int]:
    """Yield the numbers of the entries that are not dated between two times. An undated one follows its predecessor."""
    after_ms, before_ms = new_ms
    is_old: bool | None = True if is_start_old else None
    banner: list[int] = []  # which is as old as the first dated entry
    for entry in plan.entries():
        event = event_of(entry.entry.payload, {**entry.entry.headers, **entry.labels})
        if "true" not in event.values(UNDATED):
            is_old = not after_ms < event.time_ms(EVENT_TIME) < before_ms
        if is_old is not None or len(banner) < START_ENTRIES:
            banner.append(entry.number)
        if is_old is not None:
            if is_old:
                yield from banner
            banner.clear()
