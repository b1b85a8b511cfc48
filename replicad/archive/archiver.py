"""Copy the log to an archive, one file at a time, as a named consumer.

1. A file is named by its first offset, and is created only if it is missing. So files of several archivers cannot
   overlap, and a crash at any point loses nothing.
2. The position moves only after the file was read back, and found equal to the log. Its record has the file's SHA-256.
3. No file begins before the one before it has its position record.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from typing import BinaryIO, NamedTuple

from replicad.archive import parquet
from replicad.archive.layout import FileName, Footer, Note, day_of, folder_of, name_of, note_of
from replicad.archive.target import Target, scratch_file, sha256_of
from replicad.client import Client, Consumer
from replicad.errors import (
    CommandRefused,
    ExitCode,
    IdConflict,
    OffsetExpired,
    PeerError,
    TargetError,
    VerificationError,
)
from replicad.log.batch import Batch, signed_bytes
from replicad.log.checkpoint import cluster_of
from replicad.log.position import RESET

FILE_GROUPS = 8  # the most row groups of a file
FILE_RECORDS = FILE_GROUPS * parquet.GROUP_RECORDS


class Done(NamedTuple):
    """A file that is verified."""

    note: Note
    end: int
    is_new: bool  # False: it was there, from an interrupted run or another archiver


class Archiver:
    """Archives the log of one cluster. ``progress`` is called with the offset that is reached."""

    def __init__(
        self,
        client: Client,
        target: Target,
        progress: Callable[[int], None] = lambda _: None,
        warn: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._client, self._target, self._progress, self._warn = client, target, progress, warn

    def archive_next(self, consumer: Consumer) -> Done | None:
        """Archive one file from the position of a consumer with a lag. Return None if another archiver was faster.

        Raises TargetError and ServiceError, after which it is safe to try again; VerificationError and CommandRefused,
        which need an operator.
        """
        origin = self._client.checkpoint().origin
        cluster, folder, position = cluster_of(origin), folder_of(origin), consumer.position
        names = [each for each in self._names(f"log={cluster}-") if each.cluster == cluster]
        own = [each for each in names if each.folder == folder and each.first <= position]
        former = {each.folder: each for each in names if each.folder != folder and each.first <= position}
        self.check_last_file(consumer)
        self._client.stored_batches(position)  # fails if the record was dropped, before any file is compared
        if own:
            done = self._existing(consumer, own[-1]) or self._identical(consumer, former.values())
        else:
            done = self._of_former_log(consumer, former.values(), origin)
        stop = min([consumer.commit_size, *(each.first for each in names if each.first > position)])
        if done := done or self._write(origin, position, stop):
            self._target.protect(done.note.name.path)
            with suppress(IdConflict):
                self._client.commit_consumer(consumer.name, done.end, version=consumer.version, note=done.note.encode())
                return done
        return None

    def _names(self, prefix: str) -> list[FileName]:
        names = (name_of(each.path) for each in self._target.list(prefix) if each.current is not None)
        return sorted(filter(None, names))

    def check_last_file(self, consumer: Consumer) -> None:
        """Raise CommandRefused if the consumer has archived to another target."""
        if (last := note_of(consumer.note)) and not self._names(last.name.path):
            raise CommandRefused(
                f"{self._target} does not have {last.name.path}, which the consumer {consumer.name} has archived last",
                remedy="check TARGET, and give each one a consumer of its own with --consumer; "
                "`replicad-archive verify` shows whether the file can be recovered; to write all missing files again: "
                f"replicad-cli consumers reset {consumer.name} --to start",
                exit_code=ExitCode.CONFIG,
            )

    def _existing(self, consumer: Consumer, name: FileName) -> Done | None:
        """Return this file if it has the record at the position. After a reset, it can begin earlier."""
        if name.first < consumer.position and note_of(consumer.note):
            return None
        try:
            done, end = self._compare(name, consumer.name)
            if done is None:
                raise VerificationError("root", f"its records differ from those of the log from offset {end} on")
        except VerificationError as error:
            remedy = "find out who has written it, and move it out of the archive"
            raise VerificationError(error.check, f"{self._target}/{name.path}: {error}; {remedy}") from error
        if done.end < consumer.position:
            self._warn(
                f"offsets {done.end} to {consumer.position - 1} are not archived: the consumer was reset past them"
            )
        return done if done.end > consumer.position else None

    def _identical(self, consumer: Consumer, names: Iterable[FileName]) -> Done | None:
        """Return the file of a former log that begins at the position, and has only our records."""
        for name in names:
            with suppress(VerificationError):  # `verify` reports it
                if name.first == consumer.position and (done := self._compare(name, consumer.name)[0]):
                    return done
        return None

    def _of_former_log(self, consumer: Consumer, names: Iterable[FileName], origin: str) -> Done | None:
        """Return the file at the position from before a restore, so that no record is archived twice."""
        differences, is_reset = [], (consumer.action, consumer.origin) == (RESET, origin)
        for name in names:
            with suppress(VerificationError):
                done, end = self._compare(name, consumer.name)
                if done and end > consumer.position:
                    return done
                if not done and end >= consumer.position + is_reset and self._has_our_start(name, end):
                    differences.append((end, name))
        if differences:
            end, name = max(differences)
            raise CommandRefused(
                f"the log was restored or has lost data: from offset {end} on, its records are not those of "
                f"{self._target}/{name.path}",
                remedy="the archive keeps the former records; to continue with the new ones: "
                f"replicad-cli consumers reset {consumer.name} --to {end}",
                exit_code=ExitCode.CONFIG,
            )
        return None

    def _has_our_start(self, name: FileName, end: int) -> bool:
        """Return whether the file, which has our records up to ``end``, is of a log that began like ours."""
        if (begin := self._kept_from(name.first)) > name.first:
            return end > begin
        edge = self._client.stored_batches(name.first, with_edge=True)[1]
        with self._target.open(name.path) as file:
            return end > 0 and list(parquet.Reader(file, name).footer.edge) == list(edge)

    def _kept_from(self, offset: int) -> int:
        """Return the first offset from this one on that the log has not dropped."""
        try:
            self._client.stored_batches(offset)
        except OffsetExpired as error:
            return error.offset or 0
        return offset

    def _compare(self, name: FileName, consumer: str) -> tuple[Done | None, int]:
        """Verify a file. Return it if the log has all its kept batches, and the offset up to which it has them."""
        size = self._client.consumer(consumer).commit_size  # its writer has known of no more records
        with self._target.open(name.path) as file:
            reader, logged = parquet.Reader(file, name), self._batches(begin := self._kept_from(name.first), size)
            for head in (each.head for each in reader.batches() if each.head.end > begin):
                if (batch := next(logged, None)) is None or replace(batch, body=b"") != head:
                    return None, head.first_offset
            reader.check_encoding()
            return Done(Note(name, sha256_of(file)), reader.footer.end, is_new=False), reader.footer.end

    def _batches(self, start: int, stop: int, known: Sequence[Batch] = ()) -> Iterator[Batch]:
        """Yield the batches from the one with ``start`` to the last that begins below ``stop``."""
        while start < stop:
            for batch in known or self._client.stored_batches(start)[0]:
                if start < stop:
                    yield batch
                    start = batch.end
            known = ()
            self._progress(start)

    def _write(self, origin: str, start: int, stop: int) -> Done | None:
        known, edge = self._client.stored_batches(start, with_edge=True)
        name = FileName(known[0].first_offset, folder_of(origin), day_of(known[0].time_ms))
        with scratch_file() as draft:
            heads, last = hashlib.sha256(), known[0]
            with closing(parquet.Writer(draft, name.cluster)) as writer:
                for batch in self._batches(start, stop, known):
                    if writer.groups >= FILE_GROUPS or day_of(batch.time_ms) != name.day:
                        break
                    writer.add(last := batch)
                    heads.update(_signed(batch))
                writer.finish(Footer(name.first, last.root, edge, self._client.consistency(last.end)))
            _check_draft(draft, name, heads.digest())  # first, because a locked file cannot be taken back
            note = Note(name, sha256_of(draft))
            if not self._target.create(name.path, draft):
                return None
        with self._target.open(name.path) as stored:
            if sha256_of(stored) != note.sha256:
                raise TargetError(f"{self._target}/{name.path} is not as it was written; check the storage")
        return Done(note, last.end, is_new=True)


def _signed(batch: Batch) -> bytes:
    return signed_bytes(batch, cluster="") + batch.signature


def _digest(heads: Iterable[Batch]) -> bytes:
    digest = hashlib.sha256()
    for head in heads:
        digest.update(_signed(head))
    return digest.digest()


def _check_draft(draft: BinaryIO, name: FileName, heads: bytes) -> None:
    try:
        if _digest(each.head for each in parquet.Reader(draft, name).batches()) != heads:
            raise VerificationError("root", "its rows are not the signed ones")
    except VerificationError as error:
        raise PeerError(error.check, f"{name.path} was not stored, because {error}") from error
