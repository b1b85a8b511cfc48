"""The model of an archive: files, the histories that they form, and what proves each. Nothing here does I/O.

A *point* is a size of a log with its Merkle root, so it stands for all records below that size. A *file* leads from one
point to another, and passes a point at the end of each batch.

A *history* is a chain of files in which each begins at a point of the one before. Directories do not matter for that: a
restored cluster has a new directory, and continues a file of the old one, perhaps from its middle::

    log=A   [0 ---- 20)[20 ---+--- 50)             history A has 35 to 49 alone
    log=B                     [35 ------ 60)       history B has 35 to 59 alone

A *policy* has the public keys that the user trusts. An *origin* is the name of a log, and of its directory. The log
also has records about itself: in a *position record*, the archiver notes the path and the SHA-256 of a file, and a
*retain record* says from which offset on the nodes keep records. In a bucket, one path can have several *versions*.

Three things are proved, each in its own way:

1. **Rows**, up to a point: a policy accepts the checkpoint of a file that ends there, or proved rows continue it.
2. **A directory**: a policy accepts the checkpoint of one of its files, or a proved position record has its origin.
   Anybody can copy true rows into a directory with a made-up origin.
3. **The bytes of a file**: a proved position record has a note with its path and its SHA-256.

A *checkpoint* is a size and Merkle root of the log that the nodes have signed. Each file has one that covers its rows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple

from replicad.archive.layout import FileName, directory_of
from replicad.archive.manifest import Ledger, note_of
from replicad.archive.target import StoredFile
from replicad.errors import OutdatedPolicyError, UnreadableFileError, VerificationError
from replicad.log.base import RetentionRecord
from replicad.log.checkpoint import Checkpoint, Consistency
from replicad.log.policy import Cosigned, PolicyFor, verify_with_any
from replicad.log.position import Position


class Point(NamedTuple):
    """A size of a log, and the Merkle root over the records below it."""

    size: int
    root: bytes


@dataclass(frozen=True, slots=True, eq=False)
class ArchiveFile:
    """A version of a file whose rows agree with its own footer. That alone proves nothing."""

    name: FileName
    version: str
    is_current: bool  # queries read this version
    sha256: str
    start: Point
    end: Point
    consistency: Consistency  # its checkpoint, with the proof that leads there from its end
    cosigned: Cosigned | None  # if a policy accepts its checkpoint
    refusal: VerificationError | None  # otherwise why none does
    #: Its end, and the points that another file or a checkpoint may have. The values are their times in ms.
    points: Mapping[Point, int]
    #: By offset, the Merkle leaves of those of its records at which any file begins. They show overlaps.
    leaves: Mapping[int, bytes]
    positions: Sequence[tuple[int, Position]]  # of the archiver, with their offsets
    retains: Sequence[tuple[int, RetentionRecord]]
    flaw: VerificationError | None  # of its encoding, which matters only if its bytes are not proved

    @property
    def has_retired_signers(self) -> bool:
        """Whether its checkpoint was rejected only because keys or voters have changed since."""
        return isinstance(self.refusal, OutdatedPolicyError)


class PathVersions(NamedTuple):
    """A path of the archive, with the result of reading each of its versions."""

    name: FileName
    stored: StoredFile
    files: Sequence[ArchiveFile]  # the oldest version first
    errors: Mapping[str, VerificationError | UnreadableFileError]  # by version

    @property
    def error(self) -> VerificationError | UnreadableFileError:
        """Why no version is usable: the error of the current version, or else that of the oldest."""
        oldest_error = next(iter(self.errors.values()))
        return self.errors.get(self.stored.current or "", oldest_error)


def judge_checkpoint(
    checkpoint: Checkpoint, policies: Iterable[PolicyFor]
) -> tuple[Cosigned | None, VerificationError | None]:
    """Return the result of the first policy that accepts the checkpoint; or None, and the most telling refusal."""
    try:
        return verify_with_any(checkpoint, policies), None
    except VerificationError as error:
        return None, type(error)(error.check, str(error))  # a copy, because a traceback keeps the file's rows in memory


class _Rank(NamedTuple):
    """How credible a file is. The fields are compared in this order, and greater is better."""

    in_proved_directory: bool
    has_proved_bytes: bool
    is_current_with_proved_bytes: bool
    proved_size: int
    has_our_encoding: bool


class Proofs:
    """What is proved of some files. Without policies, nothing is; notes are then believed, to find damage."""

    def __init__(self, files: Iterable[ArchiveFile], *, has_policies: bool) -> None:
        self.points: dict[Point, Cosigned] = {}  # the proved points, each with the checkpoint that proves it
        self.directories: set[str] = set()  # the proved ones
        self._hashes: set[tuple[FileName, str]] = set()  # the files whose bytes are proved, with their SHA-256
        self._has_policies = has_policies
        newest_first = sorted(files, key=lambda file: file.name, reverse=True)
        for file in newest_first:
            if file.cosigned:
                self.points[file.end] = file.cosigned
                self.directories.add(file.name.directory)
        # A proof extends backwards: proved rows prove the start of their file, which is a point of the file before.
        for file in newest_first:
            if point := self.last_point(file):
                self.points.setdefault(file.start, self.points[point])
            for _, state in self.positions(file):
                self.directories.add(directory_of(state.origin))
                if note := note_of(state):
                    self._hashes.add((note.name, note.sha256))

    def last_point(self, file: ArchiveFile) -> Point | None:
        """Return the point up to which the rows of a file are proved."""
        return max((point for point in file.points if point in self.points), default=None)

    def size(self, file: ArchiveFile) -> int:
        """Return the offset of the file's first row that is not proved, or its end."""
        return (self.last_point(file) or file.start).size

    def positions(self, file: ArchiveFile) -> list[tuple[int, Position]]:
        """Return the proved position records of a file, with their offsets; without policies, all of them."""
        size = self.size(file) if self._has_policies else file.end.size
        return [(offset, state) for offset, state in file.positions if offset < size]

    def has_proved_bytes(self, file: ArchiveFile) -> bool:
        """Return whether the log has recorded this path with this SHA-256."""
        return (file.name, file.sha256) in self._hashes

    def is_proved(self, file: ArchiveFile) -> bool:
        """Return whether all rows of the file and its directory are proved."""
        return file.end in self.points and file.name.directory in self.directories

    def rank(self, file: ArchiveFile) -> _Rank:
        """Return the key by which the greatest of several files with the same records is the archiver's own."""
        has_proved_bytes = self.has_proved_bytes(file)
        return _Rank(
            in_proved_directory=file.name.directory in self.directories,
            has_proved_bytes=has_proved_bytes,
            is_current_with_proved_bytes=has_proved_bytes and file.is_current,
            proved_size=self.size(file),
            has_our_encoding=file.flaw is None,
        )


class ChainLink(NamedTuple):
    """A file in a chain. The chain has only the file's records below ``stop``."""

    file: ArchiveFile
    stop: int
    is_continued: bool = True  # False: the next file does not begin at a point of this one


@dataclass(frozen=True, eq=False)
class History:
    """A chain of files, the oldest first. It has the name of the directory in which it ends."""

    links: Sequence[ChainLink]

    @property
    def last(self) -> ArchiveFile:
        return self.links[-1].file

    @property
    def directory(self) -> str:
        return self.last.name.directory

    @property
    def size(self) -> int:
        return self.last.end.size

    @property
    def time_ms(self) -> int:
        """The time of its last record."""
        return self.last.points[self.last.end]

    @cached_property
    def points(self) -> set[Point]:
        """The known points that it passes."""
        passed = {point for link in self.links for point in link.file.points if point.size <= link.stop}
        return passed | {link.file.start for link in self.links}

    @cached_property
    def retain(self) -> RetentionRecord | None:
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
        first = self.links[0].file.name.first
        for link, following in pairwise(self.links):
            if not link.is_continued:
                first = following.file.name.first
        return first

    def shared_size(self, other: History) -> int:
        """Return the offset at which two histories part."""
        return max((point.size for point in self.points & other.points), default=0)


class Archive:
    """The files of one cluster name that were read.

    1. ``files`` has one version of each path, the best proved, sorted by first offset.
    2. No history is the beginning of another, unless only the shorter one is proved.
    3. ``histories`` has the proved ones first, and among equals the longest.
    """

    def __init__(self, entries: Iterable[PathVersions], *, has_policies: bool) -> None:
        self.entries = {entry.name: entry for entry in sorted(entries, key=lambda entry: entry.name)}
        self.has_policies = has_policies
        versions = (file for entry in self.entries.values() for file in entry.files)
        self.proofs = Proofs(versions, has_policies=has_policies)
        self.files = self._best_versions()
        # The files that pass or end at each point.
        self._passing: defaultdict[Point, list[ArchiveFile]] = defaultdict(list)
        for file in self.files:
            for point in file.points:
                self._passing[point].append(file)
        self.histories = self._histories()

    def _best_versions(self) -> list[ArchiveFile]:
        """Return the most credible version of each path, without the files that were rightly deleted."""
        best = [max(entry.files, key=self.proofs.rank) for entry in self.entries.values() if entry.files]
        in_place = {file.end: file for file in best if file.is_current and self.proofs.has_proved_bytes(file)}

        def counts(file: ArchiveFile) -> bool:
            if self.entries[file.name].stored.current is not None:
                return True
            # The path is deleted, but the bucket keeps its versions. Deleting is also the right way to remove a forged
            # file, or one that was written again. So it counts only if it is true, and no other file has its records.
            if file.end in in_place and in_place[file.end].name.first <= file.name.first:
                return False
            is_true = file.name.directory in self.proofs.directories and self.proofs.last_point(file) is not None
            return is_true or not self.has_policies

        return list(filter(counts, best))

    def _histories(self) -> list[History]:
        """Return all histories, the best first. Each file whose end no better history passes ends one."""
        histories: list[History] = []
        reached: set[Point] = set()
        for file in sorted(self.files, key=self._rank_as_last, reverse=True):
            if file.end not in reached:
                histories.append(self.history_to(file))
                reached |= histories[-1].points
        return histories

    def _rank_as_last(self, file: ArchiveFile) -> tuple[bool, int, _Rank]:
        """Return how good a file is as the end of a history: proved ones are best, and then the longest."""
        return self.proofs.is_proved(file), file.end.size, self.proofs.rank(file)

    def history_to(self, last: ArchiveFile) -> History:
        """Return the history that ends with a file. Across a break, it goes on in the directories passed so far."""
        links = [ChainLink(last, last.end.size)]
        directories: set[str] = set()
        while True:
            file = links[-1].file
            first = file.name.first
            directories.add(file.name.directory)
            if before := self.before(file):
                links.append(ChainLink(before, first))
                continue
            earlier = [other for other in self.files if other.name.directory in directories and other.end.size <= first]
            if not earlier:
                return History(links[::-1])
            before_break = earlier[-1]
            links.append(ChainLink(before_break, before_break.end.size, is_continued=False))

    def before(self, file: ArchiveFile) -> ArchiveFile | None:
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
    def by_directory(self) -> dict[str, list[ArchiveFile]]:
        """The files of each log's directory, the oldest first."""
        directories: defaultdict[str, list[ArchiveFile]] = defaultdict(list)
        for file in self.files:
            directories[file.name.directory].append(file)
        return dict(sorted(directories.items()))

    @property
    def unusable(self) -> list[PathVersions]:
        """The paths that queries read, and of which no version is intact and readable."""
        return [entry for entry in self.entries.values() if not entry.files and entry.stored.current is not None]

    def overlaps(self) -> list[tuple[ArchiveFile, ArchiveFile]]:
        """Return the pairs of files that have the same record, or in one directory the same offset.

        Histories never meet again after they part. So files share a record only if they share the later one's first.
        """
        pairs = []
        unfinished: list[ArchiveFile] = []  # the earlier files that reach beyond the first offset of this one
        for file in self.files:
            first = file.name.first
            unfinished = [other for other in unfinished if other.end.size > first]
            for other in unfinished:
                if other.name.directory == file.name.directory or other.leaves[first] == file.leaves[first]:
                    pairs.append((other, file))
            unfinished.append(file)
        return pairs
