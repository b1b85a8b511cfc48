"""Compare checked files with the log, and post what it lacks. Small files share their requests."""

from __future__ import annotations

from abc import abstractmethod
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain
from pathlib import Path

from replicad.errors import CommandRejected, ExitCode
from replicad.importer.files import BadFile, LogFile, OnBytes, OtherSettings
from replicad.importer.listener import Listener, name_text
from replicad.importer.numbered import NumberedRecords
from replicad.importer.overlap import Comparison, compare, path_in
from replicad.importer.plan import Fate, Plan
from replicad.importer.rotation import name_of
from replicad.importer.schedule import Schedule
from replicad.importer.survey import Survey
from replicad.importer.upload import Stored, Uploader, UploadFailed
from replicad.ingest.imports import Item
from replicad.text.human import escape_text

GROUP_BYTES = 2 << 20
ENTRY_BYTES = 200  # in memory, besides the payload

_BOTH_WAYS = (
    "if they are the same events, as in a moved, copied or edited file, use --overlap=skip to store only the others;"
    " if they are different ones, as from two servers, use --overlap=store"
)
RERUN = "run the same command again; it skips the entries that are already in the log"


class Observer(Listener):
    """Also receives the progress and the results."""

    @abstractmethod
    def progress(self, work: str, files: Sequence[LogFile]) -> Iterator[OnBytes]:
        """Yield a callback for the position in each file."""

    @abstractmethod
    def show_plan(self, surveys: Sequence[Survey]) -> None:
        """These files are about to be posted."""

    @abstractmethod
    def preview(self, surveys: Sequence[Survey]) -> None:
        """These files would be posted."""

    @abstractmethod
    def show_imported(self, survey: Survey, stored: Stored) -> None:
        """A file is in the log."""


@contextmanager
def as_unknown_outcome(name: str = "the import") -> Iterator[None]:
    """Convert UploadFailed to CommandRejected."""
    try:
        yield
    except UploadFailed as exc:
        message = f"{name} may be incomplete: {escape_text(str(exc))}"
        raise CommandRejected(message, exit_code=ExitCode.UNKNOWN_OUTCOME, remedy=RERUN) from exc


class Poster:
    """Posts files in order. ``schedule`` is None for a one-time import."""

    def __init__(self, uploader: Uploader, observer: Observer, schedule: Schedule | None) -> None:
        self._uploader = uploader
        self._observer = observer
        self._schedule = schedule
        self._numbered = NumberedRecords(uploader)
        self._conflicting_logs = set[Path]()
        self._group: list[Plan] = []
        self._group_bytes = 0
        self._group_logs = set[Path]()
        self._group_keys = set[str | bytes]()  # of all of its entries

    def post(self, plans: Sequence[Plan], progress: Iterable[OnBytes]) -> None:
        """Post the files, and report each result. Raises CommandRejected if the gateway stays unavailable."""
        for plan, on_bytes in zip(plans, progress, strict=True):
            size_bytes = plan.survey.size_bytes + ENTRY_BYTES * plan.survey.length
            log = name_of(plan.file.path).log
            # The state must know that a file has been rotated before it meets the successor.
            if self._group_bytes + size_bytes > GROUP_BYTES or (self._schedule and log in self._group_logs):
                self._flush(on_bytes)
            try:
                if self._schedule:
                    self._schedule.resume(plan)
                keys = {entry.entry.key or entry.content for entry in plan.load()} if size_bytes <= GROUP_BYTES else ()
            except BadFile as exc:
                self._skip(plan, exc)
                continue
            # An overlap is noticed only in the log, so the earlier file must get there first.
            items = chain.from_iterable(plan.survey.keys.batches() if self._group else ())
            if any((item.key or item.content) in self._group_keys for item in items):
                self._flush(on_bytes)
            self._group.append(plan)
            self._group_bytes += size_bytes
            self._group_logs.add(log)
            self._group_keys.update(keys)
            if size_bytes > GROUP_BYTES:
                self._flush(on_bytes)
        self._flush(lambda _: None)

    def _flush(self, on_bytes: OnBytes) -> None:
        plans = self._group
        if not plans:
            return
        self._group = []
        self._group_bytes = 0
        self._group_logs.clear()
        self._group_keys.clear()
        on_bytes(0)
        try:
            with as_unknown_outcome(name_text(plans[0].file.name)):
                self._post(self._decided(plans), on_bytes)
        except BadFile as exc:  # the gateway's
            for plan in plans:
                self._skip(plan, exc)
        for plan in plans:
            plan.unload()

    def _skip(self, plan: Plan, error: BadFile) -> None:
        self._observer.skip(plan.file.name, str(error), key=plan.file.key)
        if isinstance(error, OtherSettings) and not self._schedule:  # which must continue with new files
            self._conflicting_logs.add(name_of(plan.file.path).log)

    def _note(self, plan: Plan, text: str) -> None:
        self._observer.note(f"{name_text(plan.file.name)}: {text}", path=plan.file.name)

    def _overlap(self, plan: Plan) -> str:
        """Return what to do with matches: skip, store, or "" if the user has not said."""
        return "store" if self._schedule and self._schedule.imports_missed else plan.survey.options.overlap

    def _compared(self, plans: Sequence[Plan]) -> list[Comparison]:
        # What is appended to a file that a scheduled import follows is new, unless that file is known to be a copy.
        comparisons = [
            Comparison(plan, counts_matches=not plan.start or self._overlap(plan) == "skip") for plan in plans
        ]
        compare(comparisons, self._uploader)
        return comparisons

    def _decided(self, plans: Sequence[Plan]) -> list[Plan]:
        """Settle the fate of each entry, and return the files that can be posted."""
        decided = []
        for comparison in self._compared(plans):
            plan = comparison.plan
            try:
                if self._conflicting_logs and name_of(plan.file.path).log in self._conflicting_logs:
                    raise BadFile("the options do not fit an older file of the same log")
                self._decide(comparison)
                if self._schedule:
                    self._schedule.withhold(plan)
            except BadFile as exc:
                self._skip(plan, exc)
            else:
                decided.append(plan)
        return decided

    def _decide(self, comparison: Comparison) -> None:
        """Raises BadFile."""
        plan = comparison.plan
        overlap = self._overlap(plan)
        is_undecidable = comparison.is_edited_upload and overlap != "store"
        if is_undecidable and not self._schedule and not comparison.error:
            raise BadFile(
                "it has changed since an earlier release or another client imported it, so its new entries cannot be"
                " told from the others; move those to another file, or use --overlap=store to store everything from the"
                " change on"
            )
        if overlap != "store" and not self._schedule:
            self._check_not_numbered(comparison)
        if comparison.is_replacement and not is_undecidable:
            plan.rename()
            plan.is_rewritten = True
            [comparison] = self._compared([plan])
        if comparison.error:
            raise comparison.error
        if comparison.has_other_year:
            self._note(plan, "the entries from an earlier import keep their year, which may differ")
        if not is_undecidable:
            plan.change_fates(Fate.MATCHED, self._fate_of_matches(comparison))
            return
        for entry in plan.entries():
            if plan.fate_of(entry.number) != Fate.STORED:
                plan.set_fate(entry.number, Fate.WITHHELD)

    def _check_not_numbered(self, comparison: Comparison) -> None:
        """Raise BadFile if a file that seems new has been stored under IDs that tell nothing about content."""
        survey = comparison.plan.survey
        if comparison.is_new and survey.first_dated and not (survey.reader.default_ids or "id" in survey.query):
            for headers in self._numbered.headers_of_copies(comparison.plan):
                if not comparison.is_distinct(headers):
                    raise BadFile(
                        f"an earlier release has imported some of its entries from {path_in(headers)}, so its new ones"
                        " cannot be told from the others; if it has only been moved, pass the earlier directory as"
                        " --source, or else move the new entries to another file, or use --overlap=store to store all"
                    )

    def _fate_of_matches(self, comparison: Comparison) -> Fate:
        """Raises BadFile."""
        plan = comparison.plan
        overlap = self._overlap(plan)
        matches = comparison.matches_text()
        if overlap == "store" or not matches:
            return Fate.NEW
        if comparison.is_coincidence():
            self._note(plan, f"{matches}; they seem to be different events, so both are stored")
            return Fate.NEW
        if overlap == "skip":
            return Fate.STORED
        if self._schedule is None:
            raise BadFile(f"{matches}; {_BOTH_WAYS}")
        self._note(plan, f"{matches}; they are withheld, and --overlap=skip or --overlap=store settles future ones")
        return Fate.WITHHELD

    def _post(self, plans: Sequence[Plan], on_bytes: OnBytes) -> None:
        errors: dict[int, BadFile] = {}
        posted = Counter[int]()

        def items() -> Iterator[tuple[Item, Mapping[str, str], int]]:
            for origin, plan in enumerate(plans):
                fates = plan.fates
                if fates and plan.survey.entries == len(fates) - fates.count(Fate.NEW):
                    continue
                count = 0
                try:
                    for entry in plan.entries(on_bytes):
                        if not (fates and fates[entry.number]):
                            count += 1
                            yield entry.item(), entry.labels, origin
                except BadFile as exc:
                    errors[origin] = exc
                posted[origin] = count

        results = self._uploader.post(items())
        for origin, plan in enumerate(plans):
            records, duplicates = results.get(origin, Stored())
            expected = (
                posted[origin] if plan.start else plan.survey.entries - len(plan.fates) + plan.fates.count(Fate.NEW)
            )
            if origin in errors:
                self._skip(plan, errors[origin])
            elif records < expected:
                self._skip(
                    plan, BadFile(f"the gateway confirmed {records} of {expected} entries; did the file change?")
                )
            else:
                if self._schedule:
                    self._schedule.record(plan)
                known = plan.fates.count(Fate.STORED)
                self._observer.show_imported(plan.survey, Stored(records + known, duplicates + known))
