"""Read batches from the cluster, and make a file of them."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from typing import BinaryIO

from replicad.archive import parquet
from replicad.archive.layout import FileName, Footer, day_of
from replicad.archive.notes import Note
from replicad.archive.target import Target, find, scratch_file, sha256_of
from replicad.client import Client, archiving
from replicad.errors import PeerError, TargetError, UnreadableFileError, VerificationError
from replicad.log.batch import Batch, signed_bytes

FILE_GROUPS = 8  # the most row groups of a file
FILE_RECORDS = FILE_GROUPS * parquet.GROUP_RECORDS


def batches_of(client: Client, start: int, stop: int, known: Sequence[Batch] = ()) -> Iterator[Batch]:
    """Yield the batches from the one with ``start`` to the last that begins below ``stop``; ``known`` are the first."""
    while start < stop:
        for batch in known or archiving.stored_batches(client, start).batches:
            if start < stop:
                yield batch
                start = batch.end
        known = ()


def write_file(
    client: Client, target: Target, folder: str, offsets: range, progress: Callable[[int], None]
) -> Note | None:
    """Store a file with the first of these offsets, up to the end of their day or the size limit, and read it back.

    Return None if a file of that name exists. Raises TargetError, ServiceError and PeerError.
    """
    known, edge = archiving.stored_batches(client, offsets.start, with_edge=True)
    last = known[0]
    name = FileName(last.first_offset, folder, day_of(last.time_ms))
    heads = hashlib.sha256()
    with scratch_file() as draft:
        with closing(parquet.Writer(draft, name.cluster)) as writer:
            for batch in batches_of(client, offsets.start, offsets.stop, known):
                if writer.groups >= FILE_GROUPS or day_of(batch.time_ms) != name.day:
                    break
                writer.add(batch)
                heads.update(_signed(batch))
                last = batch
                progress(batch.end)
            writer.finish(Footer(name.first, last.root, edge, archiving.consistency(client, last.end)))
        _check_draft(draft, name, heads.digest())  # first, because a locked file cannot be taken back
        sha256 = sha256_of(draft)
        if not target.create(name.path, draft):
            return None
    stored = find(target, name.path)  # before it is read: the stamp must not be that of a later change
    try:
        with target.open(name.path) as content:
            if stored and sha256_of(content) == sha256:
                return Note(name, sha256, last.end, stored.stamp)
    except UnreadableFileError as error:
        raise TargetError(f"{target}/{name.path}: {error}") from error
    raise TargetError(f"{target}/{name.path} is not as it was written; check the storage")


def _signed(batch: Batch) -> bytes:
    return signed_bytes(batch, cluster="") + batch.signature


def _check_draft(draft: BinaryIO, name: FileName, heads_digest: bytes) -> None:
    """Check that the rows give the batches that the cluster has sent. Raises PeerError."""
    heads = hashlib.sha256()
    try:
        for batch in parquet.Reader(draft, name).batches():
            heads.update(_signed(batch.head))
        if heads.digest() != heads_digest:
            raise VerificationError("root", "its rows are not the signed ones")
    except VerificationError as error:
        raise PeerError(error.check, f"{name.path} was not stored, because {error}") from error
