"""Determine which of a running cluster's records are already archived in TARGET. All operations are read-only.

The search includes the directories of the cluster's earlier logs, because a restored cluster archives to a new
directory while its older records remain in the previous one.

Each file contains records from a single day, and the date is part of its path. However old the archive is, only the
days for which the log still has records need to be listed, except once after a restore. A file is recognized by one of
these tests, cheapest first:

1. Its fingerprint (size plus ETag or modification time) matches a manifest entry, so it has not been modified. This
   test does not read the file.
2. Its SHA-256 matches a manifest entry. This test is required before deletion is approved, unless the file is in cold
   storage.
3. Its batches match the log.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from enum import Enum, auto
from functools import cached_property
from typing import BinaryIO, NamedTuple

from replicad.archive import parquet
from replicad.archive.layout import FileName, cluster_in, day_of, day_prefix, directory_of, name_of
from replicad.archive.manifest import Ledger, ManifestEntry
from replicad.archive.target import StoredFile, Target, sha256_of
from replicad.archive.writing import batches_of
from replicad.client import Client, Consumer, archiving
from replicad.errors import ColdFileError, UnreadableFileError, VerificationError
from replicad.log.erasure import ErasureAudit
from replicad.log.order_book import OrderBook
from replicad.log.policy import parse_policy


class FileState(Enum):
    """How a file relates to the live log."""

    INTACT = auto()  # its records match the log
    DIVERGED = auto()  # matches the log up to some offset, then follows another history
    CORRUPT = auto()  # should match the log but does not
    UNREADABLE = auto()  # should match the log but cannot be checked
    FOREIGN = auto()  # unrelated to this log; left for `verify` to check


class Examination(NamedTuple):
    """The result of examining one file."""

    kind: FileState
    entry: ManifestEntry | None = None  # set for an intact or diverged file
    reason: str = ""  # set for a corrupt or unreadable file


def first_held_offset(consumer: Consumer) -> int:
    """Return the first offset that nodes cannot delete without the archiver's approval."""
    return max(consumer.begin, consumer.given_up)


def _entry_with_fingerprint(entries: Sequence[ManifestEntry], stamp: str) -> ManifestEntry | None:
    for entry in entries:
        if entry.stamp == stamp:
            return entry
    return None


class Inventory:
    """A cached view of TARGET for the log in ``directory``. Methods may raise TargetError or ServiceError."""

    def __init__(
        self, client: Client, target: Target, consumer: Consumer, ledger: Ledger, directory: str, *, book: OrderBook
    ) -> None:
        self._book = book
        self._client = client
        self._target = target
        self._consumer = consumer
        self._ledger = ledger
        self._directory = directory
        self._directories = [other for other in target.directories() if cluster_in(other) == cluster_in(directory)]
        # Directory names can be forged, so trust only this log's directory and those referenced by its records.
        self._verified_directories = {directory, *map(directory_of, ledger.origins)}
        self._day_at = {entry.name.first: entry.name.day for entry in ledger.binding}  # by offset; avoids RPCs
        self._days: dict[str, dict[FileName, StoredFile]] = {}  # cached listings, by day

    def _files_near(self, offset: int) -> dict[FileName, StoredFile]:
        """Return the files dated the same day as the record at ``offset``."""
        if offset not in self._day_at:
            batches, _ = archiving.stored_batches(self._client, offset)
            self._day_at[offset] = day_of(batches[0].time_ms)
        day = self._day_at[offset]
        if day not in self._days:
            self._days[day] = self._list(day_prefix(directory, day) for directory in self._directories)
        return self._days[day]

    @cached_property
    def _all_files(self) -> dict[FileName, StoredFile]:
        return self._list(f"{directory}/" for directory in self._directories)

    def _list(self, prefixes: Iterable[str]) -> dict[FileName, StoredFile]:
        listed = (stored for prefix in prefixes for stored in self._target.list(prefix))
        return {name: stored for stored in listed if (name := name_of(stored.path))}

    def candidates(self, offset: int) -> list[tuple[FileName, StoredFile]]:
        """Return the files that may contain ``offset``, in order of preference.

        Files with a manifest entry come first, followed by files in the current log's directory.
        """
        files = self._files_near(offset)
        if self._directory not in self._directories and not self._ledger.binding_for(offset, offset + 1):
            # This log has no files yet, so a restore may have abandoned a file that starts exactly here. That file is
            # dated by its own records, which can be from any day.
            files = files | {name: stored for name, stored in self._all_files.items() if name.first == offset}
        names = sorted(name for name in files if name.first <= offset)
        recorded = [name for name in names if any(entry.end > offset for entry in self._ledger.of(name))]
        # Without a manifest entry, a file's end is unknown. Files in one directory never overlap, so the only candidate
        # is the last one that starts at or before the offset.
        last_of_directory = {name.directory: name for name in names if files[name].current is not None}
        others = [name for name in last_of_directory.values() if not self._ledger.of(name)]
        others.sort(key=lambda name: name.directory != self._directory)
        return [(name, files[name]) for name in (*recorded, *others)]

    def next_file_at(self, offset: int, *, default: int) -> int:
        """Return the offset by which a new file starting at ``offset`` must end to avoid overlapping another file."""
        files = self._files_near(offset)
        later_firsts = [name.first for name in files if offset < name.first < default]
        return min(later_firsts, default=default)

    def examine(self, name: FileName, stored: StoredFile, *, must_read: bool) -> Examination:
        """Classify the current version of a file. If ``must_read`` is set, read it even if it appears unchanged."""
        # Entries without a fingerprint come from an early archiver version that accepted files from any directory, so
        # trust them only in verified directories.
        entries = [
            entry for entry in self._ledger.of(name) if entry.stamp or name.directory in self._verified_directories
        ]
        is_ours = bool(entries) or (name.directory == self._directory and name.first >= self._consumer.begin)
        unchanged = _entry_with_fingerprint(entries, stored.stamp)
        if unchanged in self._ledger.binding and not must_read:
            return Examination(FileState.INTACT, unchanged)
        try:
            with self._target.open(name.path) as content:
                return self._read(content, name, stored, entries)
        except VerificationError as error:
            finding = Examination(FileState.CORRUPT, reason=str(error))
        except ColdFileError as error:
            # With no fingerprint to compare, assume that the file is intact until a deletion approval is needed.
            if entries and not entries[0].stamp and not must_read:
                unchanged = entries[0]
            finding = (
                Examination(FileState.INTACT, unchanged)
                if unchanged
                else Examination(FileState.UNREADABLE, reason=str(error))
            )
        except UnreadableFileError as error:
            # Anyone with write access to a bucket can overwrite the file with a version that only they can read.
            is_overwritten = not unchanged and len(stored.versions) > 1 and any(entry.stamp for entry in entries)
            finding = Examination(FileState.CORRUPT if is_overwritten else FileState.UNREADABLE, reason=str(error))
        return finding if is_ours else Examination(FileState.FOREIGN)

    def _read(
        self, content: BinaryIO, name: FileName, stored: StoredFile, entries: Sequence[ManifestEntry]
    ) -> Examination:
        """Classify a file by its SHA-256 or, if the hash is unknown, by comparing its batches with the log.

        Raises VerificationError if the file is corrupt.
        """
        reader = parquet.FileReader(content, name)
        sha256 = sha256_of(content)
        lineage = self._ledger.rewrites.lineage(name, sha256)
        for entry in entries:
            if entry.sha256 in lineage:
                return Examination(
                    FileState.INTACT, ManifestEntry(name, sha256, min(entry.end, reader.footer.end), stored.stamp)
                )
        if not (entries or name.directory in self._verified_directories or self._is_cosigned(reader)):
            return Examination(FileState.FOREIGN)
        end = self._shared_end(reader, name)
        reader.check_encoding()
        # If the file shares no records with the log, its entry covers an empty range.
        entry = ManifestEntry(name, sha256, end or name.first, stored.stamp)
        is_whole = end == reader.footer.end
        # A restored log may not know that a file has since been rewritten.
        is_rewritten = reader.footer.has_erased and any(earlier.end == end for earlier in entries)
        if entries and not (is_whole or is_rewritten):
            raise VerificationError("root", "file was replaced by one with different records")
        # A restore may have to rely on this file's checkpoint alone. If the current keys did not sign it, it is either
        # forged or signed with former keys. Either way, rebuilding the file is safe while the log retains its records.
        is_replaceable = (entries or name.directory == self._directory) and name.first >= first_held_offset(
            self._consumer
        )
        # The exception is a file that an earlier history has erased: it keeps that history's checkpoint, and rebuilding
        # it could bring the content back. Its new manifest entry is archived at once, with a current checkpoint.
        was_erased_earlier = is_rewritten and name.directory != self._directory
        if is_whole and is_replaceable and not was_erased_earlier and not self._is_cosigned(reader):
            raise VerificationError("signature", "the file's checkpoint is not signed with the nodes' current keys")
        if end is None and name.directory != self._directory:
            return Examination(FileState.FOREIGN)
        audit = self._erased_records(reader, end=entry.end)
        if (offset := audit.uncovered(self._book.trusted)) is not None:
            reason = f"the record at offset {offset} was erased without an order that an --erasure-key has signed"
            is_forged = audit.uncovered(self._book.known) is not None  # otherwise, a key may merely be missing
            if is_forged and is_replaceable and name.directory == self._directory:
                raise VerificationError("erasure", reason)
            # The file may have intact records that the log cannot replace, so leave it in place and block retention.
            remedy = "supply the key unless it was stolen, put back an intact copy, or move the file out of the archive"
            return Examination(FileState.UNREADABLE, reason=f"{reason}; {remedy}")
        return Examination(FileState.INTACT if is_whole else FileState.DIVERGED, entry)

    def _erased_records(self, reader: parquet.FileReader, *, end: int) -> ErasureAudit:
        """Collect the erased records below ``end``, which Merkle roots do not reveal."""
        audit = ErasureAudit()
        if reader.footer.has_erased:
            for part in reader.ranges([end]):
                if part.block.end <= end:
                    audit.add_records(part.records, part.ids, first_offset=part.block.first_offset)
        return audit

    def _is_cosigned(self, reader: parquet.FileReader) -> bool:
        """Return whether this cluster's nodes cosigned the file's checkpoint.

        If they did, the log origin stated in the checkpoint is authentic.
        """
        policy = parse_policy(self._client.policy())
        try:
            policy.verify_cosignatures(reader.footer.consistency.checkpoint)
        except VerificationError:
            return False
        return True

    def _shared_end(self, reader: parquet.FileReader, name: FileName) -> int | None:
        """Return the offset up to which a file matches the log, or None if the file is unrelated to this log.

        Raises VerificationError if the file is corrupt.
        """
        start = max(name.first, self._consumer.begin)
        # Refresh the commit size, because another archiver may have written the file since this round started.
        size = self._client.consumer(self._consumer.name).commit_size
        logged = batches_of(self._client, start, size)
        end = None  # start of the first batch that is not in the log
        # Never break out early: the reader cannot rule out corruption until it has read the last batch.
        for head, _, _ in reader.batches():
            if head.end <= start or end is not None:
                continue
            batch = next(logged, None)
            if batch is None or batch.root != head.root:
                end = head.first_offset
            elif name.directory == self._directory and replace(batch, body=b"") != head:
                # Compare signatures only in the log's own directory, because a restore may re-sign older batches.
                raise VerificationError("signature", f"the signature at offset {head.end - 1} does not match the log")
        if end is None:
            return reader.footer.end
        if end > start:
            return end
        # The very first batch differs, so the file branches off this log only if the preceding trees are equal.
        _, edge = archiving.stored_batches(self._client, start, with_edge=True)
        return end if end > 0 and list(edge) == list(reader.footer.edge) else None
