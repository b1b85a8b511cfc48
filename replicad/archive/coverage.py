"""Choose the files that a search has to read, and verify that they form one unbroken piece of a history.

The paths give a *window*: the files from the first one on or after the period's first day to the last one on or before
its last day. Anyone can rename or delete a file, so the search also reads one neighbor on each side. If the files link
up from a neighbor before the period to a cosigned one after it, no record in between is missing::

    day      1    2    3    4    5    6
    files   [  ] [  ] [  ] [  ] [  ] [  ]
    window            ^^^^^^^^^
    read         ^^^^^^^^^^^^^^^^^^^

A neighbor's date is only what the master's clock said, so it counts once the cosigners of a checkpoint confirm it. That
normally takes at most one more file, but files that were archived late, as a backlog, confirm nothing about each other.
No record that really arrived during the period can then be missing. A distant record that merely claims to, because the
clock was wrong, is found if its file exists; if that was deleted, only a search without a period notices.

Three other things make the search read further: a history that forks near the window, a policy that accepts only later
checkpoints, and erased records, whose erasure records come later.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from replicad.archive.layout import LAST_DAY_MS, FileName, day_of, directory_of
from replicad.archive.model import Archive, ArchiveFile, ChainLink, History, Point
from replicad.archive.reading import ArchiveReader
from replicad.archive.restore import no_choice_error
from replicad.archive.verify import (
    ArchiveProblem,
    ArchiveRejected,
    VerifyOptions,
    blanked_problems,
    gap_problems,
    hash_problems,
    overlap_problems,
    unusable_problems,
)
from replicad.errors import CommandRejected, ExitCode, invariant
from replicad.log.checkpoint import cluster_of
from replicad.log.erasure import Orders
from replicad.log.limits import MAX_INT64
from replicad.log.position import ADD, RESET

_USUAL_NEIGHBORS = 3  # on each side; a search that needs more tells the user why it is slow


class Coverage(NamedTuple):
    """The verified part of one cluster's archive."""

    history: History  # has no gaps, and a policy accepts the checkpoint of its last file
    ends_early: bool  # later records of the log could match, but are not in the archive
    orders: Orders  # of the erasure records that were read


class FileSelection:
    """Reads the files of one cluster that can contain records with these arrival times (Unix ms) and offsets.

    ``log`` is the directory in which the wanted history ends, or "" if there must be only one.
    """

    def __init__(
        self,
        reader: ArchiveReader,
        cluster: str,
        *,
        times: range,
        offsets: range,
        log: str,
        warn: Callable[[str], None],
    ) -> None:
        self._reader = reader
        self._cluster = cluster
        self._times = times
        self._offsets = offsets
        self._log = log
        self._warn = warn
        self._all_names = [name for name in reader.listing.names if name.cluster == cluster]
        if not self._all_names:
            raise ArchiveRejected([ArchiveProblem("size", "", f"no files found for {cluster}")])
        self._of_log = [name for name in self._all_names if name.directory == log]
        if log and not self._of_log:
            folders = ", ".join(sorted({name.directory for name in self._all_names}))
            raise CommandRejected(
                f"{log} has no files", remedy=f"choose --log from {folders}", exit_code=ExitCode.USAGE
            )
        last = (self._of_log or self._all_names)[-1]
        self._names = [name for name in self._all_names if name.first <= last.first]
        self._kept = {name: kept for name, kept in reader.options.kept.items() if cluster_of(kept.origin) == cluster}
        self._before = max([offsets.stop, *(kept.size for kept in self._kept.values())])
        self._period_window = self._window_by_name()
        self._window = self._period_window
        self._has_explained_backlog = False

    def _window_by_name(self) -> range:
        """Return the offsets at which the files in the window start."""
        names = self._names
        first_day = day_of(min(max(self._times.start, 0), LAST_DAY_MS))
        last_day = day_of(min(max(self._times.stop - 1, 0), LAST_DAY_MS))
        # Days need not increase with offsets, because a master's clock can be wrong. The window therefore spans all
        # files whose day could be in the period, along with any between them.
        start = min((name.first for name in names if name.day >= first_day), default=names[-1].first + 1)
        stop = max((name.first + 1 for name in names if name.day <= last_day), default=0)

        # Narrow it to the requested offsets. The file that contains the first of them becomes the neighbor.
        start = max(start, self._offsets.start + 1)
        stop = min(stop, self._offsets.stop)

        # A saved checkpoint can be compared only with files that link up to it, even if it is outside the period.
        sizes = [kept.size for kept in self._kept.values()]
        stop = max([stop, *sizes])
        return range(min(start, stop, *sizes), stop)

    def read(self) -> Coverage:
        """Read and verify the files. Raises ArchiveRejected, or CommandRejected if the user must choose a history."""
        later = [name for name in self._names if name.first >= self._window.stop]
        needs_neighbor = later and (later[0].first < self._before or later == self._names)
        following = _take(later, 1) if needs_neighbor else []
        has_explained = False
        while True:
            archive = self._reader.read(self._with_window(following), self._cluster)
            history = self._choose_history(archive)
            anchor = self._anchor(archive, history, is_at_end=not later) if history else None
            if history and anchor:
                floor = max(self._offsets.start, self._recorded_start(archive, history))
                if history.unbroken_from <= floor or self._starts_before_period(archive, history):
                    return self._finish(archive, history, anchor)
                self._widen_window(history.unbroken_from, floor=floor)
                continue
            last = history.last if history else None
            if last and not later:
                text = f"the records up to offset {last.end.size - 1} are not verified: {last.rejection}"
                remedy = "add the --policy that applied when they were archived"
                raise ArchiveRejected([ArchiveProblem("unproved", last.name.path, f"{text}; {remedy}")])
            if last and last.rejection and not has_explained:
                self._warn(f"reading later files, because no --policy verifies {last.name.path}: {last.rejection}")
                has_explained = True
            if last and not last.rejection and len(following) >= _USUAL_NEIGHBORS:
                self._explain_backlog()
            invariant(bool(later), "the last file of the chosen log was not read")
            following += _take(later, max(1, (len(following) + 1) // 2))

    def _recorded_start(self, archive: Archive, history: History) -> int:
        """Return the first file's offset if the log shows that archiving began there, or else 0."""
        first = self._names[0].first
        states = (state for link in history.links for _, state in archive.proofs.positions(link.file))
        return first if any(state.action in (ADD, RESET) and state.position == first for state in states) else 0

    def _starts_before_period(self, archive: Archive, history: History) -> bool:
        """Return whether the records before the unbroken end of this history were cosigned before the period."""
        first = history.unbroken_from
        files = (link.file for link in history.links if link.file.name.first >= first)
        return any(archive.proofs.predates(file, self._times.start) for file in files)

    def _widen_window(self, first: int, *, floor: int) -> None:
        """Extend the window to the file at offset ``first``, and further toward ``floor`` if that has not sufficed."""
        invariant(first < self._window.start, "a gap before the window was not reported")
        added = sum(self._window.start <= name.first < self._period_window.start for name in self._names)
        if added >= _USUAL_NEIGHBORS:
            self._explain_backlog()
        candidates = [name.first for name in self._names if floor < name.first <= first]
        self._window = range(min(candidates[-(1 + added // 2) :]), self._window.stop)

    def _explain_backlog(self) -> None:
        if self._has_explained_backlog:
            return
        self._has_explained_backlog = True
        text = (
            "reading more files to confirm the dates of those around the period, which were archived late or "
            "cosigned with a wrong clock"
        )
        if window := self._period_window:
            end = min((name.first for name in self._names if name.first >= window.stop), default=None)
            limits = f"--from {window.start}" + (f" --before {end}" if end else "")
            text += f"; to rely on the master's clock instead, pass {limits}"
        self._warn(text)

    def _size_after_period(self, archive: Archive, history: History) -> int:
        """Return a size that the log is known to have reached only after the period, or MAX_INT64."""
        cosignings = filter(None, (archive.proofs.cosigning(link.file) for link in history.links))
        return min((size for size, time_ms, _ in cosignings if time_ms >= self._times.stop), default=MAX_INT64)

    def _with_window(self, following: list[FileName]) -> list[FileName]:
        """Return the window's files, ``following``, and the file before the window in each history that reaches it."""
        inside = [name for name in self._names if name.first in self._window] + following
        previous = {name.directory: name for name in self._names if name.first < self._window.start}
        if not previous:
            return inside
        nearest = max(previous.values())
        # Older directories rarely reach this far, and may be in cold storage.
        directories = {self._log, *(name.directory for name in inside)}
        likely = [name for name in previous.values() if name.directory in directories or name.day >= nearest.day]
        archive = self._reader.read([*likely, *inside], self._cluster)
        if not archive.unusable and any(history.links[0].file.name not in likely for history in archive.histories):
            archive = self._reader.read([*previous.values(), *inside], self._cluster)
        # A file that ends too early does not matter, unless its history is the chosen one or has replaced the others.
        nearest_ms = max((file.time_ms for file in archive.entries[nearest].files), default=0)
        short = {
            file.name for file in archive.files if file.end.size < self._window.start and file.time_ms <= nearest_ms
        }
        short.difference_update(self._of_log[-1:])
        neighbors = [name for name in previous.values() if name in archive.entries and name not in short]
        return [*(neighbors or [nearest]), *inside]

    def _choose_history(self, archive: Archive) -> History | None:
        """Return the history to search, which has no problems so far, or None if that takes later files."""
        tip = max((name for name in archive.entries if name.directory == self._log), default=None)
        knows_log = tip is not None and (tip.first >= self._window.stop or tip == self._of_log[-1])
        if knows_log:
            histories = [archive.history_to(file) for file in archive.files if file.name == tip]
        elif self._log and not self._has_one_ancestor():
            return None
        else:  # the model also lists the verified beginning of a history whose end is not verified
            ends = {history: history.last.end for history in archive.histories}
            histories = [history for history, end in ends.items() if sum(end in other.points for other in ends) == 1]
        from_offset = max(self._offsets.start, self._window.start - 1)  # a neighbor needs no predecessor
        is_unbroken = bool(histories) and histories[0].unbroken_from <= from_offset
        if not (knows_log and is_unbroken):  # otherwise, the unusable files belong to other histories
            _reject(unusable_problems(archive, VerifyOptions()))
        _reject([*overlap_problems(archive), *gap_problems(archive, histories, VerifyOptions(from_offset=from_offset))])
        if len(set(map(self._links_in_window, histories))) > 1:
            raise no_choice_error(archive)
        return histories[0]

    def _has_one_ancestor(self) -> bool:
        """Return whether the chosen log starts after the window, and provably continues the only earlier directory."""
        fork = self._of_log[0]
        earlier = [name for name in self._names if name.first < fork.first]
        if fork.first < self._window.stop or len({name.directory for name in earlier}) != 1:
            return False
        # A renamed file could move the fork past the window. The files in between need not be read, because all
        # checkpoints of one origin belong to one history.
        files = self._reader.read([earlier[-1], fork], self._cluster).files
        return len(files) == 2 and all(file.cosigned for file in files) and files[1].start in files[0].points

    def _links_in_window(self, history: History) -> tuple[ChainLink, ...]:
        return tuple(link for link in history.links if link.file.name.first < self._window.stop)

    def _anchor(self, archive: Archive, history: History, *, is_at_end: bool) -> ArchiveFile | None:
        """Return the last file whose checkpoint verifies all wanted records, and shows that none follows."""
        unbroken_from = history.unbroken_from
        size_after_period = self._size_after_period(archive, history)
        for file, stop, _ in reversed(history.links):
            if file.name.first < unbroken_from:
                break
            is_last = is_at_end and file is history.last
            is_after_period = file.name.first >= self._window.stop and file.end.size >= size_after_period
            is_beyond = is_after_period or file.end.size >= self._before
            if file.cosigned and stop == file.end.size and (is_last or is_beyond):
                return file
        return None

    def _finish(self, archive: Archive, history: History, anchor: ArchiveFile) -> Coverage:
        starts = range(history.unbroken_from, anchor.name.first + 1)
        history = History([link for link in history.links if link.file.name.first in starts])
        paths = {link.file.name.path for link in history.links}
        is_after_period = anchor.time_ms >= self._times.stop and history.size >= self._size_after_period(
            archive, history
        )
        ends_early = not is_after_period and history.size < self._offsets.stop
        for name, kept in self._kept.items():
            if kept.size > history.size:
                text = f"the archive has {history.size} records, but {name} shows that the log had {kept.size}"
                _reject([ArchiveProblem("size", "", f"records are missing or not archived yet: {text}")])
            if Point(kept.size, kept.root) not in history.points:
                _reject([ArchiveProblem("root", history.directory, f"this history contradicts checkpoint {name}")])
        if ends_early and not self._log:
            known = {*archive.proofs.directories, *(name.directory for name in self._all_names)}
            origins = [origin for origin in self._reader.options.origins if cluster_of(origin) == self._cluster]
            text = "no files found for this log, although a policy lists it; omit that policy, or choose a --log"
            _reject(ArchiveProblem("missing", path, text) for path in map(directory_of, origins) if path not in known)
        for deleted in self._reader.deleted if ends_early else ():
            if (deleted.directory, deleted.first) == (history.directory, history.size):
                self._warn(f"the bucket has a deleted version of {deleted.path}, which was not searched; run `verify`")
        if not self._log and self._all_names[-1] in archive.entries:  # any later file can declare a new hash
            _reject(problem for problem in hash_problems(archive, self._reader.options) if problem.path in paths)
        return Coverage(history, ends_early, self._verify_erasures(archive, paths))

    def _verify_erasures(self, archive: Archive, paths: set[str]) -> Orders:
        """Read on until every erased record in these files has a verified order, and return the orders."""
        marked = set(self._reader.marked_names(self._cluster))
        start = min(archive.entries).first
        unread = [name for name in self._all_names if name.first >= start and name not in archive.entries]
        unread.sort(key=lambda name: name not in marked)
        extra: list[FileName] = []
        while problems := [problem for problem in blanked_problems(archive) if problem.path in paths]:
            if not unread:
                raise ArchiveRejected([*problems, *unusable_problems(archive, VerifyOptions())])
            if not extra:
                self._warn("reading later files to verify an erasure, because no --erasure-key verifies a stored order")
            extra += _take(unread, 1 + len(extra) // 2)
            archive = self._reader.read([*archive.entries, *extra], self._cluster)
        return archive.proofs.orders


def _take(names: list[FileName], count: int) -> list[FileName]:
    """Remove and return the first names, including any that start at the same offset as the last of them."""
    while count < len(names) and names[count].first == names[count - 1].first:
        count += 1
    taken = names[:count]
    del names[:count]
    return taken


def _reject(problems: Iterable[ArchiveProblem]) -> None:
    if found := list(problems):
        raise ArchiveRejected(found)
