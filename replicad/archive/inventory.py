"""Find out what TARGET has of a running log. Nothing here changes a file or the consumer.

TARGET is the archive's directory or bucket. A *note* is what the log records of a file (notes.py), and a *stamp* is a
file's size with its ETag or time of modification. A restored cluster writes to a new directory, so its older records
can be in the directories of other logs of the same cluster.

A file has the records of one day, and its path names that day. So only the days of kept records are listed, however old
the archive is. A file is recognized in the cheapest way that is enough:

1. Its stamp is that of a note in the log: nobody has written to it. This needs only the listing.
2. Its SHA-256 is that of a note. A release needs this, unless the file is in cold storage.
3. Its batches are those of the log.

The *ledger* collects the notes that the log has on the archive's files. A note is *binding* if the archive must still
have its file. The *begin* is the oldest offset that retention has kept. With a *release*, the archiver states that it
has just found expired records intact in the archive, so the nodes may drop them. Records below ``given_up`` may be
dropped without a release. An *origin* is the name of a log in checkpoints; a restore changes it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from enum import Enum, auto
from typing import BinaryIO, NamedTuple

from replicad.archive import parquet
from replicad.archive.layout import FileName, cluster_in, day_of, day_prefix, directory_of, name_of
from replicad.archive.manifest import Ledger, ManifestEntry
from replicad.archive.target import StoredFile, Target, sha256_of
from replicad.archive.writing import batches_of
from replicad.client import Client, Consumer, archiving
from replicad.errors import ColdFileError, UnreadableFileError, VerificationError
from replicad.log.policy import parse_policy


class FileState(Enum):
    """What a file is to the running log."""

    INTACT = auto()  # it has records of the log
    PARTED = auto()  # it has those of the log up to some offset, and then those of another history
    DAMAGED = auto()  # it should have records of the log, and does not
    UNREADABLE = auto()  # it should have some, and nothing tells whether it does
    FOREIGN = auto()  # it is no concern of this log; `verify` judges it


class Examination(NamedTuple):
    """The result of examining one file."""

    kind: FileState
    note: ManifestEntry | None = None  # of an intact or parted file
    reason: str = ""  # for a damaged or unreadable one


def first_held_offset(consumer: Consumer) -> int:
    """Return the first offset that the nodes keep until the archiver releases it."""
    return max(consumer.begin, consumer.given_up)


def _note_with_stamp(notes: Sequence[ManifestEntry], stamp: str) -> ManifestEntry | None:
    for note in notes:
        if note.stamp == stamp:
            return note
    return None


class Inventory:
    """One look at TARGET, for the log with the directory ``directory``. Calls raise TargetError and ServiceError."""

    def __init__(self, client: Client, target: Target, consumer: Consumer, ledger: Ledger, directory: str) -> None:
        self._client = client
        self._target = target
        self._consumer = consumer
        self._ledger = ledger
        self._directory = directory
        self._directories = [other for other in target.directories() if cluster_in(other) == cluster_in(directory)]
        # Anybody can make up a directory. These belong to this log, or to one that its own records name.
        self._proved_directories = {directory, *map(directory_of, ledger.origins)}
        self._day_at = {note.name.first: note.name.day for note in ledger.binding}  # by offset; saves calls
        self._days: dict[str, dict[FileName, StoredFile]] = {}  # the listings so far, by day

    def _files_near(self, offset: int) -> dict[FileName, StoredFile]:
        """Return the files of the day of a record."""
        if offset not in self._day_at:
            batches, _ = archiving.stored_batches(self._client, offset)
            self._day_at[offset] = day_of(batches[0].time_ms)
        day = self._day_at[offset]
        if day not in self._days:
            files = {}
            for directory in self._directories:
                for stored in self._target.list(day_prefix(directory, day)):
                    if name := name_of(stored.path):
                        files[name] = stored
            self._days[day] = files
        return self._days[day]

    def candidates(self, offset: int) -> list[tuple[FileName, StoredFile]]:
        """Return the files that may have a record: those with a note first, then those of this log."""
        files = self._files_near(offset)
        names = sorted(name for name in files if name.first <= offset)
        noted = [name for name in names if any(note.end > offset for note in self._ledger.of(name))]
        # Without a note, the end of a file is unknown. Files of one directory do not overlap, so only the last one that
        # begins at or before the offset can have it.
        last_of_directory = {name.directory: name for name in names if files[name].current is not None}
        others = [name for name in last_of_directory.values() if not self._ledger.of(name)]
        others.sort(key=lambda name: name.directory != self._directory)
        return [(name, files[name]) for name in (*noted, *others)]

    def next_file_at(self, offset: int, *, default: int) -> int:
        """Return where a new file that begins at this offset must end, so that it overlaps no other."""
        files = self._files_near(offset)
        later_firsts = [name.first for name in files if offset < name.first < default]
        return min(later_firsts, default=default)

    def examine(self, name: FileName, stored: StoredFile, *, must_read: bool) -> Examination:
        """Return what the current version of a file is to this log. With ``must_read``, its stamp is not enough."""
        # A note without a stamp is from an early version of the archiver, which took files from any directory. So it
        # counts only in a proved one.
        notes = [note for note in self._ledger.of(name) if note.stamp or name.directory in self._proved_directories]
        is_ours = bool(notes) or (name.directory == self._directory and name.first >= self._consumer.begin)
        unchanged = _note_with_stamp(notes, stored.stamp)
        if unchanged in self._ledger.binding and not must_read:
            return Examination(FileState.INTACT, unchanged)
        try:
            with self._target.open(name.path) as content:
                return self._read(content, name, stored, notes)
        except VerificationError as error:
            finding = Examination(FileState.DAMAGED, reason=str(error))
        except ColdFileError as error:
            # If the newest note has no stamp to compare, the file counts as intact until its records are released.
            if notes and not notes[0].stamp and not must_read:
                unchanged = notes[0]
            finding = (
                Examination(FileState.INTACT, unchanged)
                if unchanged
                else Examination(FileState.UNREADABLE, reason=str(error))
            )
        except UnreadableFileError as error:
            # In a bucket, a writer can put a version over the file that only that writer can read.
            is_overwritten = not unchanged and len(stored.versions) > 1 and any(note.stamp for note in notes)
            finding = Examination(FileState.DAMAGED if is_overwritten else FileState.UNREADABLE, reason=str(error))
        return finding if is_ours else Examination(FileState.FOREIGN)

    def _read(
        self, content: BinaryIO, name: FileName, stored: StoredFile, notes: Sequence[ManifestEntry]
    ) -> Examination:
        """Recognize a file by its SHA-256, or else by its batches. Raises VerificationError if it is damaged."""
        reader = parquet.FileReader(content, name)
        sha256 = sha256_of(content)
        for note in notes:
            if note.sha256 == sha256:
                return Examination(
                    FileState.INTACT, ManifestEntry(name, sha256, min(note.end, reader.footer.end), stored.stamp)
                )
        if not (notes or name.directory in self._proved_directories or self._is_cosigned(reader)):
            return Examination(FileState.FOREIGN)
        end = self._shared_end(reader, name)
        reader.check_encoding()
        # A file that shares no record with the log gets a note that ends where it begins.
        note = ManifestEntry(name, sha256, end or name.first, stored.stamp)
        is_whole = end == reader.footer.end
        if notes and not is_whole:
            raise VerificationError("root", "it was replaced by a file with other records")
        # The file's checkpoint may be the only proof that a restore has. If the current keys have not signed it, it is
        # forged or from former keys. In both cases it is safe to write the file again, while the log has its records.
        is_replaceable = (notes or name.directory == self._directory) and name.first >= first_held_offset(
            self._consumer
        )
        if is_whole and is_replaceable and not self._is_cosigned(reader):
            raise VerificationError("signature", "the current keys of the nodes have not signed its checkpoint")
        if end is None and name.directory != self._directory:
            return Examination(FileState.FOREIGN)
        return Examination(FileState.INTACT if is_whole else FileState.PARTED, note)

    def _is_cosigned(self, reader: parquet.FileReader) -> bool:
        """Return whether nodes with the keys of this cluster have signed the file's checkpoint, and so its origin."""
        policy = parse_policy(self._client.policy())
        try:
            policy.verify_cosignatures(reader.footer.consistency.checkpoint)
        except VerificationError:
            return False
        return True

    def _shared_end(self, reader: parquet.FileReader, name: FileName) -> int | None:
        """Return the offset up to which a file has the log's records; None if not even its start is of this log.

        Raises VerificationError if the file is damaged.
        """
        start = max(name.first, self._consumer.begin)
        # The size is read again, because another archiver may have written the file after this round began.
        size = self._client.consumer(self._consumer.name).commit_size
        logged = batches_of(self._client, start, size)
        end = None  # where the first batch begins that the log does not have
        # The loop never ends early: only after the last batch does the reader know that the file is not damaged.
        for head, _, _ in reader.batches():
            if head.end <= start or end is not None:
                continue
            batch = next(logged, None)
            if batch is None or batch.root != head.root:
                end = head.first_offset
            elif name.directory == self._directory and replace(batch, body=b"") != head:
                # Signatures are compared only in the log's own directory: a restore can sign older batches again.
                raise VerificationError("signature", f"the signature at offset {head.end - 1} is not that of the log")
        if end is None:
            return reader.footer.end
        if end > start:
            return end
        # Already the first batch differs. The file is of this log only if the trees before that batch are equal.
        _, edge = archiving.stored_batches(self._client, start, with_edge=True)
        return end if end > 0 and list(edge) == list(reader.footer.edge) else None
