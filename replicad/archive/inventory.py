"""Find out what TARGET has of a running log. Nothing here changes a file or the consumer.

A file has the records of one day, and its path names that day. So only the days of kept records are listed, however old
the archive is. A file is recognized in the cheapest way that is enough:

1. Its stamp is that of a note in the log: nobody has written to it. This needs only the listing.
2. Its SHA-256 is that of a note. A release needs this, unless the file is in cold storage.
3. Its batches are those of the log.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from enum import Enum, auto
from typing import BinaryIO, NamedTuple

from replicad.archive import parquet
from replicad.archive.layout import FileName, cluster_in, day_of, day_prefix, folder_of, name_of
from replicad.archive.notes import Ledger, Note
from replicad.archive.target import Stored, Target, sha256_of
from replicad.archive.writing import batches_of
from replicad.client import Client, Consumer, archiving
from replicad.errors import ColdFileError, UnreadableFileError, VerificationError
from replicad.log.policy import parse_policy


class Kind(Enum):
    INTACT = auto()  # it has records of the log
    PARTED = auto()  # it has those of the log up to some offset, and then those of another history
    DAMAGED = auto()  # it should have records of the log, and does not
    UNREADABLE = auto()  # it should have some, and nothing tells whether it does
    FOREIGN = auto()  # it is no concern of this log; `verify` judges it


class Finding(NamedTuple):
    kind: Kind
    note: Note | None = None  # of an intact or parted file
    reason: str = ""  # for a damaged or unreadable one


def start_of(consumer: Consumer) -> int:
    """Return the first offset that the nodes keep until the archiver releases it."""
    return max(consumer.begin, consumer.given_up)


class Inventory:
    """One look at TARGET, for the log with the folder ``folder``. Calls raise TargetError and ServiceError."""

    def __init__(self, client: Client, target: Target, consumer: Consumer, ledger: Ledger, folder: str) -> None:
        self._client = client
        self._target = target
        self._consumer = consumer
        self._ledger = ledger
        self._folder = folder
        self._folders = [other for other in target.folders() if cluster_in(other) == cluster_in(folder)]
        self._proved_folders = {folder, *map(folder_of, ledger.origins)}
        self._day_at = {note.name.first: note.name.day for note in ledger.binding}
        self._days: dict[str, dict[FileName, Stored]] = {}

    def _files_near(self, offset: int) -> dict[FileName, Stored]:
        """Return the files of the day of a record."""
        if offset not in self._day_at:
            batches, _ = archiving.stored_batches(self._client, offset)
            self._day_at[offset] = day_of(batches[0].time_ms)
        day = self._day_at[offset]
        if day not in self._days:
            listed = (stored for folder in self._folders for stored in self._target.list(day_prefix(folder, day)))
            self._days[day] = {name: stored for stored in listed if (name := name_of(stored.path))}
        return self._days[day]

    def candidates(self, offset: int) -> list[tuple[FileName, Stored]]:
        """Return the files that may have a record: those with a note first, then those of this log."""
        files = self._files_near(offset)
        names = sorted(name for name in files if name.first <= offset)
        noted = [name for name in names if any(note.end > offset for note in self._ledger.of(name))]
        last_of_folder = {name.folder: name for name in names if files[name].current is not None}
        others = [name for name in last_of_folder.values() if not self._ledger.of(name)]
        others.sort(key=lambda name: name.folder != self._folder)
        return [(name, files[name]) for name in (*noted, *others)]

    def next_file_at(self, offset: int, *, default: int) -> int:
        """Return where a new file that begins at this offset must end, so that it overlaps no other."""
        files = self._files_near(offset)
        return min([default, *(name.first for name in files if name.first > offset)])

    def examine(self, name: FileName, stored: Stored, *, must_read: bool) -> Finding:
        """Return what the current version of a file is to this log."""
        # The first archivers, whose notes have no stamp, took files from any folder.
        notes = [note for note in self._ledger.of(name) if note.stamp or name.folder in self._proved_folders]
        is_ours = bool(notes) or (name.folder == self._folder and name.first >= self._consumer.begin)
        unchanged = next((note for note in notes if note.stamp == stored.stamp), None)
        if unchanged in self._ledger.binding and not must_read:
            return Finding(Kind.INTACT, unchanged)
        try:
            with self._target.open(name.path) as content:
                return self._read(content, name, stored, notes)
        except VerificationError as error:
            finding = Finding(Kind.DAMAGED, reason=str(error))
        except ColdFileError as error:
            if notes and not notes[0].stamp and not must_read:  # nothing speaks against it until its release
                unchanged = notes[0]
            finding = Finding(Kind.INTACT, unchanged) if unchanged else Finding(Kind.UNREADABLE, reason=str(error))
        except UnreadableFileError as error:
            # In a bucket, a writer can put a version over the file that only that writer can read.
            is_overwritten = not unchanged and len(stored.versions) > 1 and any(note.stamp for note in notes)
            finding = Finding(Kind.DAMAGED if is_overwritten else Kind.UNREADABLE, reason=str(error))
        return finding if is_ours else Finding(Kind.FOREIGN)

    def _read(self, content: BinaryIO, name: FileName, stored: Stored, notes: Sequence[Note]) -> Finding:
        reader = parquet.Reader(content, name)
        sha256 = sha256_of(content)
        for note in notes:
            if note.sha256 == sha256:
                return Finding(Kind.INTACT, Note(name, sha256, min(note.end, reader.footer.end), stored.stamp))
        if not (notes or name.folder in self._proved_folders or self._is_cosigned(reader)):
            return Finding(Kind.FOREIGN)
        end = self._shared_end(reader, name)
        reader.check_encoding()
        note = Note(name, sha256, end or name.first, stored.stamp)
        is_whole = end == reader.footer.end
        if notes and not is_whole:
            raise VerificationError("root", "it was replaced by a file with other records")
        # Its checkpoint may be the only one that a restore has. Former keys may have signed it, but a new file is safe.
        is_replaceable = (notes or name.folder == self._folder) and name.first >= start_of(self._consumer)
        if is_whole and is_replaceable and not self._is_cosigned(reader):
            raise VerificationError("signature", "the current keys of the nodes have not signed its checkpoint")
        if end is None and name.folder != self._folder:
            return Finding(Kind.FOREIGN)
        return Finding(Kind.INTACT if is_whole else Kind.PARTED, note)

    def _is_cosigned(self, reader: parquet.Reader) -> bool:
        """Return whether nodes with the keys of this cluster have signed the file's checkpoint, and so its origin."""
        policy = parse_policy(self._client.policy())
        try:
            policy.verify_cosignatures(reader.footer.consistency.checkpoint)
        except VerificationError:
            return False
        return True

    def _shared_end(self, reader: parquet.Reader, name: FileName) -> int | None:
        """Return the offset up to which a file has the log's records; None if not even its start is of this log.

        Raises VerificationError if the file is damaged.
        """
        start = max(name.first, self._consumer.begin)
        size = self._client.consumer(self._consumer.name).commit_size  # its writer has known of no more records
        logged = batches_of(self._client, start, size)
        end = None
        for head, _, _ in reader.batches():  # to the last one, which alone shows that the file is not damaged
            if head.end <= start or end is not None:
                continue
            batch = next(logged, None)
            if batch is None or batch.root != head.root:
                end = head.first_offset
            elif name.folder == self._folder and replace(batch, body=b"") != head:  # a restore can sign again
                raise VerificationError("signature", f"the signature at offset {head.end - 1} is not that of the log")
        if end is None:
            return reader.footer.end
        if end > start:
            return end
        _, edge = archiving.stored_batches(self._client, start, with_edge=True)
        return end if end > 0 and list(edge) == list(reader.footer.edge) else None
