"""An in-memory model of an archive's files, their histories and their verification status. Performs no I/O.

A *point* is a log size together with the Merkle root at that size, so it uniquely identifies a prefix of the log. Each
file has a start point, an end point, and an intermediate point at every batch boundary.

A history is a chain of files in which each file starts at one of the previous file's points. A history can span
directories, because a restored cluster writes to a new directory but continues from a file in the old directory,
possibly from the middle of that file::

    log=A   [0 ---- 20)[20 ---+--- 50)             these records 35 to 49 are unique to history A
    log=B                     [35 ------ 60)       these records 35 to 59 are unique to history B

In a bucket, a file can have several versions.

Every file includes a checkpoint that covers its rows. Three things are verified separately:

1. **Rows** are verified up to a given point if a policy accepts the checkpoint of a file that ends there, or if
   verified rows continue from that point.
2. **A directory** is verified if a policy accepts the checkpoint of one of its files, or if a verified position record
   contains its origin. This is necessary because anyone can copy authentic rows into a directory with a made-up origin.
3. **A file's bytes** are verified if a verified position record contains a manifest entry with the file's path and
   SHA-256, or declares that an erasure derived them from verified bytes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple

from replicad.archive.layout import FileName, directory_of
from replicad.archive.manifest import Ledger, Rewrites, manifest_entry_of
from replicad.archive.target import StoredFile
from replicad.errors import OutdatedPolicyError, UnreadableFileError, VerificationError
from replicad.log.base import RetentionRecord
from replicad.log.checkpoint import Checkpoint, Consistency
from replicad.log.erasure import Erasure, ErasureAudit, Order, Orders
from replicad.log.policy import Cosigned, PolicyFor, verify_with_any
from replicad.log.position import Position


class Point(NamedTuple):
    """A log size and the Merkle root at that size."""

    size: int
    root: bytes


@dataclass(frozen=True, slots=True, eq=False)
class ArchiveFile:
    """One version of an archive file. Its rows are consistent with its footer, but it could still be forged."""

    name: FileName
    version: str
    is_current: bool  # queries read this version
    sha256: str
    start: Point
    end: Point
    last_epoch: int
    consistency: Consistency  # its checkpoint and the consistency proof from the file's end
    cosigned: Cosigned | None  # set if a policy accepts its checkpoint
    rejection: VerificationError | None  # otherwise, why the checkpoint was rejected
    #: Timestamps (ms) of its end point and of any points that other files or checkpoints may refer to.
    points: Mapping[Point, int]
    #: Its leaves at the offsets where any file starts, used to detect overlaps.
    leaves: Mapping[int, bytes]
    positions: Sequence[tuple[int, Position]]  # the archiver's position records, with their offsets
    retains: Sequence[tuple[int, RetentionRecord]]
    audit: ErasureAudit  # its erased records and erasure records
    flaw: VerificationError | None  # an encoding error; relevant only if the file's bytes are not verified

    @property
    def time_ms(self) -> int:
        """The timestamp of the last record."""
        return self.points[self.end]

    @property
    def has_retired_signers(self) -> bool:
        """Whether the file's checkpoint was rejected only because keys or voters changed after it was signed."""
        return isinstance(self.rejection, OutdatedPolicyError)


class Cosigning(NamedTuple):
    """The time at which the log had ``size`` records, according to a majority of a checkpoint's cosigners.

    A record's own time is a single reading of the master's clock, which is not enough to excuse a missing file.
    """

    size: int
    not_before_ms: int
    not_after_ms: int


class PathVersions(NamedTuple):
    """An archive path and the result of reading each of its versions."""

    name: FileName
    stored: StoredFile
    files: Sequence[ArchiveFile]  # oldest version first
    errors: Mapping[str, VerificationError | UnreadableFileError]  # by version

    @property
    def error(self) -> VerificationError | UnreadableFileError:
        """The error to report if no version of the file is usable.

        This is the current version's error if there is one, and otherwise the oldest version's.
        """
        oldest_error = next(iter(self.errors.values()))
        return self.errors.get(self.stored.current or "", oldest_error)


def try_verify_checkpoint(
    checkpoint: Checkpoint, policies: Iterable[PolicyFor]
) -> tuple[Cosigned | None, VerificationError | None]:
    """Verify a checkpoint. Return (result, None) if any policy accepts it, or else (None, most relevant error)."""
    try:
        return verify_with_any(checkpoint, policies), None
    except VerificationError as error:
        return None, type(error)(error.check, str(error))  # copy: a traceback would keep the file's rows in memory


class _Rank(NamedTuple):
    """A sort key that ranks archive files by trustworthiness. Fields are compared in order, and higher is better."""

    in_verified_directory: bool
    has_verified_bytes: bool
    erased_with_verified_bytes: int
    is_current_with_verified_bytes: bool
    proved_size: int
    has_our_encoding: bool
    erased: int  # the number of erased records, or -1 if any of them lacks an order


class Proofs:
    """Tracks which Merkle roots, directories and file hashes have been verified for a set of archive files.

    If no policy is supplied, nothing can be authenticated. Manifest entries are then assumed to be genuine, so that
    their hashes can still be used to detect corruption.
    """

    def __init__(self, files: Iterable[ArchiveFile], *, has_policies: bool, trusted: Iterable[Order] = ()) -> None:
        self.points: dict[Point, Cosigned] = {}  # maps each verified point to the checkpoint that covers it
        self.directories: set[str] = set()  # verified directories
        self._hashes: set[tuple[FileName, str]] = set()  # name and SHA-256 of files whose bytes are verified
        self._rewrites = Rewrites()
        self._has_policies = has_policies
        newest_first = sorted(files, key=lambda file: file.name, reverse=True)
        for file in newest_first:
            if file.cosigned:
                self.points[file.end] = file.cosigned
                self.directories.add(file.name.directory)
        # Verification propagates backward: verified rows authenticate their file's start, a point in the previous file.
        for file in newest_first:
            if point := self.last_point(file):
                self.points.setdefault(file.start, self.points[point])
            for _, state in self.positions(file):
                self.directories.add(directory_of(state.origin))
                if entry := manifest_entry_of(state):
                    self._hashes.add((entry.name, entry.sha256))
                self._rewrites.add(state)
        #: The verified orders of all histories. Their numbers are meaningless, because histories can reuse them.
        self.orders = Orders({*trusted, *(erasure.order for file in newest_first for erasure in self.erasures(file))})
        #: For each file that has one, the offset of an erased record that those orders do not cover.
        self.blanked = {
            file: offset for file in newest_first if (offset := file.audit.uncovered(self.orders)) is not None
        }

    def last_point(self, file: ArchiveFile) -> Point | None:
        """Return the file's last verified point, if any."""
        return max((point for point in file.points if point in self.points), default=None)

    def size(self, file: ArchiveFile) -> int:
        """Return the offset of the file's first unverified row, or the file's end offset if all rows are verified."""
        return (self.last_point(file) or file.start).size

    def positions(self, file: ArchiveFile) -> list[tuple[int, Position]]:
        """Return the file's verified position records with their offsets.

        If no policy was supplied, unverified position records are included too.
        """
        size = self.size(file) if self._has_policies else file.end.size
        return [(offset, state) for offset, state in file.positions if offset < size]

    def erasures(self, file: ArchiveFile) -> list[Erasure]:
        """Return the file's verified erasure records, or all of them if no policy was supplied."""
        return [
            erasure for erasure in file.audit.erasures if not self._has_policies or erasure.offset < self.size(file)
        ]

    def has_verified_bytes(self, file: ArchiveFile) -> bool:
        """Return whether a manifest entry matches the file's path and SHA-256."""
        return any((file.name, sha256) in self._hashes for sha256 in self._rewrites.lineage(file.name, file.sha256))

    def is_verified(self, file: ArchiveFile) -> bool:
        """Return whether the file's directory and all of its rows are verified."""
        return file.end in self.points and file.name.directory in self.directories

    def cosigning(self, file: ArchiveFile) -> Cosigning | None:
        """Return when the file's checkpoint was cosigned, if that is authenticated."""
        checkpoint = file.consistency.checkpoint
        if file.cosigned and file.cosigned.cosigners:
            times_s = sorted(file.cosigned.cosigners.values())
        elif self.has_verified_bytes(file):  # the keys have changed, but the log vouches for the whole file
            times_s = sorted(checkpoint.cosignature_times_s)
        else:
            times_s = []
        if not times_s:
            return None
        majority = len(times_s) // 2 + 1
        return Cosigning(checkpoint.size, 1000 * times_s[-majority], 1000 * (times_s[majority - 1] + 1))

    def predates(self, file: ArchiveFile, time_ms: int) -> bool:
        """Return whether the file's records, and all earlier ones, were cosigned before this time."""
        cosigning = self.cosigning(file)
        return cosigning is not None and cosigning.not_after_ms <= time_ms

    def rank(self, file: ArchiveFile) -> _Rank:
        """Return a sort key for choosing among files that contain the same records.

        The archiver's own files rank highest, and among those, the one with the most erasures applied.
        """
        has_verified_bytes = self.has_verified_bytes(file)
        erased = -1 if file in self.blanked else file.audit.erased_records
        return _Rank(
            in_verified_directory=file.name.directory in self.directories,
            has_verified_bytes=has_verified_bytes,
            erased_with_verified_bytes=erased if has_verified_bytes else 0,
            is_current_with_verified_bytes=has_verified_bytes and file.is_current,
            proved_size=self.size(file),
            has_our_encoding=file.flaw is None,
            erased=erased,
        )


class ChainLink(NamedTuple):
    """One archive file in a history. The file's records from offset ``stop`` onward are not part of that history."""

    file: ArchiveFile
    stop: int
    is_continued: bool = True  # False if the next file does not start at a point in this one


@dataclass(frozen=True, eq=False)
class History:
    """A chain of archive files, oldest first. A history is named after the directory that contains its last file."""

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
        """The timestamp of the last record."""
        return self.last.time_ms

    @cached_property
    def points(self) -> set[Point]:
        """The known (size, root) pairs in this history."""
        passed = {point for link in self.links for point in link.file.points if point.size <= link.stop}
        return passed | {link.file.start for link in self.links}

    @cached_property
    def retain(self) -> RetentionRecord | None:
        """The latest retention record, if any."""
        retains = (retain for link in self.links for offset, retain in link.file.retains if offset < link.stop)
        return max(retains, default=None)

    @property
    def begin(self) -> int:
        """The log's start offset as of the end of this history."""
        return self.retain.begin if self.retain else 0

    @property
    def unbroken_from(self) -> int:
        """The offset from which this history has no gaps."""
        first = self.links[0].file.name.first
        for link, following in pairwise(self.links):
            if not link.is_continued:
                first = following.file.name.first
        return first

    def shared_size(self, other: History) -> int:
        """Return the offset at which two histories diverge."""
        return max((point.size for point in self.points & other.points), default=0)


class Archive:
    """The archive files that have been read for one cluster.

    1. ``files`` contains the most trustworthy version of each file, sorted by first offset.
    2. If one history is a prefix of another, the shorter history is listed only if it is verified and the longer one is
       not.
    3. ``histories`` is sorted with verified histories first, then by decreasing size.
    """

    def __init__(self, entries: Iterable[PathVersions], *, has_policies: bool, trusted: Iterable[Order] = ()) -> None:
        """``trusted`` are erasure orders that are valid even without a verified erasure record."""
        self.entries = {entry.name: entry for entry in sorted(entries, key=lambda entry: entry.name)}
        self.has_policies = has_policies
        versions = (file for entry in self.entries.values() for file in entry.files)
        self.proofs = Proofs(versions, has_policies=has_policies, trusted=trusted)
        self.files = self._best_versions()
        # The files that pass through or end at each point.
        self._passing: defaultdict[Point, list[ArchiveFile]] = defaultdict(list)
        for file in self.files:
            for point in file.points:
                self._passing[point].append(file)
        self.histories = self._histories()

    def _best_versions(self) -> list[ArchiveFile]:
        """Return the most trustworthy version of each file. Deleted files are omitted if forged or superseded."""
        best = [max(entry.files, key=self.proofs.rank) for entry in self.entries.values() if entry.files]
        in_place = {file.end: file for file in best if file.is_current and self.proofs.has_verified_bytes(file)}

        def counts(file: ArchiveFile) -> bool:
            if self.entries[file.name].stored.current is not None:
                return True
            # The path was deleted, but the bucket retains its versions. Deletion is the proper way to remove a forged
            # or superseded file, so include this one only if it is authentic and no other file contains its records.
            if file.end in in_place and in_place[file.end].name.first <= file.name.first:
                return False
            is_true = file.name.directory in self.proofs.directories and self.proofs.last_point(file) is not None
            return is_true or not self.has_policies

        return list(filter(counts, best))

    def _histories(self) -> list[History]:
        """Return all histories, best first.

        Each file is treated as the end of a history, unless a higher-ranked history already includes its end point.
        """
        histories: list[History] = []
        reached: set[Point] = set()
        for file in sorted(self.files, key=self._rank_as_last, reverse=True):
            if file.end not in reached:
                histories.append(self.history_to(file))
                reached |= histories[-1].points
        return histories

    @property
    def newest_history(self) -> History:
        """The history that was archived last, preferring verified ones. There must be at least one."""

        def archived_ms(history: History) -> tuple[int, int]:
            cosigning = self.proofs.cosigning(history.last)
            return cosigning.not_before_ms if cosigning else history.time_ms, history.time_ms

        verified = [history for history in self.histories if self.proofs.is_verified(history.last)]
        return max(verified or self.histories, key=archived_ms)

    def _rank_as_last(self, file: ArchiveFile) -> tuple[bool, int, _Rank]:
        """Return a sort key for choosing a history's last file: prefer verified files, then higher end offsets."""
        return self.proofs.is_verified(file), file.end.size, self.proofs.rank(file)

    def history_to(self, last: ArchiveFile) -> History:
        """Build the history that ends with ``last`` by following each file's predecessor.

        If a predecessor is missing, continue with the nearest earlier file in any directory visited so far.
        """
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
        """Return the file's predecessor, if any."""
        return max(self._passing.get(file.start, ()), key=self.proofs.rank, default=None)

    def ledger_of(self, history: History) -> Ledger:
        """Collect the manifest entries recorded in a history."""
        ledger = Ledger()
        for link in history.links:
            for offset, state in self.proofs.positions(link.file):
                if offset < link.stop:
                    ledger.add(offset, state)
        return ledger

    @cached_property
    def by_directory(self) -> dict[str, list[ArchiveFile]]:
        """The files in each log directory, oldest first."""
        directories: defaultdict[str, list[ArchiveFile]] = defaultdict(list)
        for file in self.files:
            directories[file.name.directory].append(file)
        return dict(sorted(directories.items()))

    @property
    def unusable(self) -> list[PathVersions]:
        """The archive files that have no intact, readable version. Deleted files are excluded."""
        return [entry for entry in self.entries.values() if not entry.files and entry.stored.current is not None]

    def overlaps(self) -> list[tuple[ArchiveFile, ArchiveFile]]:
        """Return the pairs of files that share a record, or whose offset ranges overlap within one directory.

        To detect shared records, only the first overlapping offset needs to be compared, because histories never rejoin
        after diverging.
        """
        pairs = []
        unfinished: list[ArchiveFile] = []  # earlier files that extend past the current file's first offset
        for file in self.files:
            first = file.name.first
            unfinished = [other for other in unfinished if other.end.size > first]
            for other in unfinished:
                if other.name.directory == file.name.directory or other.leaves[first] == file.leaves[first]:
                    pairs.append((other, file))
            unfinished.append(file)
        return pairs
