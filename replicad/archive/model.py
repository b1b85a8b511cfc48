"""The model of an archive: files, the histories that they form, and what proves each. Nothing here does I/O.

A *point* is a size of a log with its Merkle root, so it stands for all records below that size. A *file* leads from one
point to another, and passes a point at the end of each batch.

A *history* is a chain of files in which each begins at a point of the one before. Folders do not matter for that: a
restored cluster has a new folder, and continues a file of the old one, perhaps from its middle::

    log=A   [0 ---- 20)[20 ---+--- 50)             history A has 35 to 49 alone
    log=B                     [35 ------ 60)       history B has 35 to 59 alone

Three things are proved, each in its own way:

1. **Rows**, up to a point: a policy accepts the checkpoint of a file that ends there, or proved rows continue it.
2. **A folder**: a policy accepts the checkpoint of one of its files, or a proved position record has its origin.
   Anybody can copy true rows into a folder with a made-up origin.
3. **The bytes of a file**: a proved position record has a note with its path and its SHA-256.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from replicad.archive.layout import FileName, folder_of
from replicad.archive.notes import Ledger, note_of
from replicad.archive.target import Stored
from replicad.errors import UnreadableFileError, VerificationError
from replicad.log.base import Retain
from replicad.log.checkpoint import Checkpoint, Consistency
from replicad.log.policy import Cosigned, Policy
from replicad.log.position import Position

PolicyFor = Callable[[Checkpoint], Policy]  # may raise VerificationError


class Point(NamedTuple):
    size: int
    root: bytes


@dataclass(frozen=True, slots=True, eq=False)
class File:
    """A version of a file whose rows agree with its own footer. That alone proves nothing."""

    name: FileName
    version: str
    is_current: bool  # queries read this version
    sha256: str
    start: Point
    end: Point
    consistency: Consistency
    cosigned: Cosigned | None  # if a policy accepts its checkpoint
    refusal: str  # otherwise why none does
    points: Mapping[Point, int]  # its end, and those that another file or a checkpoint may have; with their times in ms
    leaves: Mapping[int, bytes]  # of its records at which any file begins, by offset
    positions: Sequence[tuple[int, Position]]  # of the archiver, with their offsets
    retains: Sequence[tuple[int, Retain]]
    flaw: VerificationError | None  # of its encoding, which matters only if its bytes are not proved


class Entry(NamedTuple):
    """A path of the archive, with the result of reading each of its versions."""

    name: FileName
    stored: Stored
    files: Sequence[File]  # the oldest version first
    errors: Mapping[str, VerificationError | UnreadableFileError]  # by version

    @property
    def error(self) -> VerificationError | UnreadableFileError:
        """Why an entry without files has none."""
        return self.errors.get(self.stored.current or "") or next(iter(self.errors.values()))


def judge_checkpoint(checkpoint: Checkpoint, policies: Iterable[PolicyFor]) -> tuple[Cosigned | None, str]:
    """Return the result of the first policy that accepts the checkpoint; or None, and the most telling refusal."""
    refusal = ""
    for policy_for in policies:
        try:
            return policy_for(checkpoint).verify(checkpoint), ""
        except VerificationError as error:
            if not refusal or error.check != "origin":
                refusal = str(error)
    return None, refusal


class Proofs:
    """What is proved of some files. Without policies, nothing is; notes are then believed, to find damage."""

    def __init__(self, files: Iterable[File], *, has_policies: bool) -> None:
        self.points: dict[Point, Cosigned] = {}
        self.folders = set[str]()
        self._hashes = set[tuple[FileName, str]]()
        self._has_policies = has_policies
        newest_first = sorted(files, key=lambda file: file.name, reverse=True)
        for file in newest_first:
            if file.cosigned:
                self.points[file.end] = file.cosigned
                self.folders.add(file.name.folder)
        for file in newest_first:
            if point := self.last_point(file):
                self.points.setdefault(file.start, self.points[point])
            for _, state in self.positions(file):
                self.folders.add(folder_of(state.origin))
                if note := note_of(state):
                    self._hashes.add((note.name, note.sha256))

    def last_point(self, file: File) -> Point | None:
        """Return the point up to which the rows of a file are proved."""
        return max((point for point in file.points if point in self.points), default=None)

    def size(self, file: File) -> int:
        """Return the offset of the file's first row that is not proved, or its end."""
        return (self.last_point(file) or file.start).size

    def positions(self, file: File) -> list[tuple[int, Position]]:
        """Return the position records of a file that count."""
        size = self.size(file) if self._has_policies else file.end.size
        return [(offset, state) for offset, state in file.positions if offset < size]

    def has_bytes(self, file: File) -> bool:
        return (file.name, file.sha256) in self._hashes

    def is_proved(self, file: File) -> bool:
        """Return whether all its rows and its folder are."""
        return file.end in self.points and file.name.folder in self.folders

    def rank(self, file: File) -> tuple[int, ...]:
        """Return the key by which the greatest of several files with the same records is the archiver's own."""
        has_bytes = self.has_bytes(file)
        in_proved_folder = file.name.folder in self.folders
        return in_proved_folder, has_bytes, has_bytes and file.is_current, self.size(file), file.flaw is None


class Link(NamedTuple):
    """A file in a chain, which has the file's records below ``stop``."""

    file: File
    stop: int
    is_continued: bool = True  # False: the next file does not begin at a point of this one


@dataclass(frozen=True, eq=False)
class History:
    """A chain of files, the oldest first. It has the name of the folder in which it ends."""

    links: Sequence[Link]

    @property
    def last(self) -> File:
        return self.links[-1].file

    @property
    def folder(self) -> str:
        return self.last.name.folder

    @property
    def size(self) -> int:
        return self.last.end.size

    @property
    def time_ms(self) -> int:
        """The time of its last record."""
        return self.last.points[self.last.end]

    @cached_property
    def points(self) -> set[Point]:
        passed = {point for link in self.links for point in link.file.points if point.size <= link.stop}
        return passed | {link.file.start for link in self.links}

    @cached_property
    def retain(self) -> Retain | None:
        """Its last retain record."""
        retains = (retain for link in self.links for offset, retain in link.file.retains if offset < link.stop)
        return max(retains, default=None)

    @property
    def begin(self) -> int:
        """The oldest offset that the nodes kept at its end."""
        return self.retain.begin if self.retain else 0

    @property
    def unbroken_from(self) -> int:
        """The offset from which on it has all records."""
        breaks = [index + 1 for index, link in enumerate(self.links) if not link.is_continued]
        return self.links[max(breaks, default=0)].file.name.first

    def shared_size(self, other: History) -> int:
        """Return the offset at which two histories part."""
        return max((point.size for point in self.points & other.points), default=0)


class Archive:
    """The files of one cluster name that were read.

    1. ``files`` has one version of each path, the best proved, sorted by first offset.
    2. No history is the beginning of another, unless only the shorter one is proved.
    """

    def __init__(self, entries: Iterable[Entry], *, has_policies: bool) -> None:
        self.entries = {entry.name: entry for entry in sorted(entries, key=lambda entry: entry.name)}
        self.has_policies = has_policies
        versions = (file for entry in self.entries.values() for file in entry.files)
        self.proofs = Proofs(versions, has_policies=has_policies)
        self.files = self._best_versions()
        self._passing = defaultdict[Point, list[File]](list)
        for file in self.files:
            for point in file.points:
                self._passing[point].append(file)
        self.histories = self._histories()

    def _best_versions(self) -> list[File]:
        best = [max(entry.files, key=self.proofs.rank) for entry in self.entries.values() if entry.files]
        in_place = {file.end: file for file in best if file.is_current and self.proofs.has_bytes(file)}

        def counts(file: File) -> bool:
            if self.entries[file.name].stored.current is not None:
                return True
            # A bucket keeps what was deleted. That is how a forged file leaves it, or one that was written again.
            if file.end in in_place and in_place[file.end].name.first <= file.name.first:
                return False
            is_true = file.name.folder in self.proofs.folders and self.proofs.last_point(file) is not None
            return is_true or not self.has_policies

        return list(filter(counts, best))

    def _histories(self) -> list[History]:
        histories = list[History]()
        reached = set[Point]()
        for file in sorted(self.files, key=self._rank_as_last, reverse=True):
            if file.end not in reached:
                histories.append(self.history_to(file))
                reached |= histories[-1].points
        return histories

    def _rank_as_last(self, file: File) -> tuple[int, ...]:
        return self.proofs.is_proved(file), file.end.size, *self.proofs.rank(file)

    def history_to(self, last: File) -> History:
        """Return the history that ends with a file. Across a break, it goes on in the folders that it has passed."""
        links = [Link(last, last.end.size)]
        folders = set[str]()
        while True:
            file = links[-1].file
            first = file.name.first
            folders.add(file.name.folder)
            if before := self.before(file):
                links.append(Link(before, first))
            elif earlier := [other for other in self.files if other.name.folder in folders and other.end.size <= first]:
                links.append(Link(earlier[-1], earlier[-1].end.size, is_continued=False))
            else:
                return History(links[::-1])

    def before(self, file: File) -> File | None:
        """Return the file that this one continues."""
        return max(self._passing.get(file.start, ()), key=self.proofs.rank, default=None)

    def ledger_of(self, history: History) -> Ledger:
        """Return what a history records of its files."""
        ledger = Ledger()
        for link in history.links:
            for offset, state in self.proofs.positions(link.file):
                if offset < link.stop:
                    ledger.add(offset, state)
        return ledger

    @cached_property
    def by_folder(self) -> dict[str, list[File]]:
        folders = defaultdict[str, list[File]](list)
        for file in self.files:
            folders[file.name.folder].append(file)
        return dict(sorted(folders.items()))

    @property
    def unusable(self) -> list[Entry]:
        """The paths that queries read, and of which no version is intact and readable."""
        return [entry for entry in self.entries.values() if not entry.files and entry.stored.current is not None]

    def overlaps(self) -> list[tuple[File, File]]:
        """Return the pairs of files that have the same record, or in one folder the same offset.

        Histories never meet again after they part. So files share a record only if they share the later one's first.
        """
        pairs = []
        unfinished = list[File]()
        for file in self.files:
            first = file.name.first
            unfinished = [other for other in unfinished if other.end.size > first]
            for other in unfinished:
                if other.name.folder == file.name.folder or other.leaves[first] == file.leaves[first]:
                    pairs.append((other, file))
            unfinished.append(file)
        return pairs
