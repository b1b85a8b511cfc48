"""Read batches from the cluster, and make a file of them.

The *edge* of a Merkle tree is its rightmost hashes, which are enough to append to it. The *head* of a batch is the
batch without its records. The *draft* is the file in a temporary place, before it is stored. The resulting *note* has
its path and SHA-256, for the log, and its *stamp*: its size with its ETag or time.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from typing import BinaryIO

from replicad.archive import parquet
from replicad.archive.layout import FileName, Footer, day_of
from replicad.archive.manifest import ManifestEntry
from replicad.archive.target import Target, find, scratch_file, sha256_of
from replicad.client import Client, archiving
from replicad.errors import PeerError, TargetError, UnreadableFileError, VerificationError
from replicad.log.batch import Batch, signed_bytes

FILE_GROUPS = 8  # the most row groups of a file
FILE_RECORDS = FILE_GROUPS * parquet.GROUP_RECORDS


def batches_of(client: Client, start: int, stop: int, prefetched: Sequence[Batch] = ()) -> Iterator[Batch]:
    """Yield the batches from the one with ``start`` to the last that begins below ``stop``.

    ``prefetched`` are the first of them, if the caller has already read some.
    """
    while start < stop:
        batches = prefetched or archiving.stored_batches(client, start).batches
        for batch in batches:
            if start < stop:
                yield batch
                start = batch.end
        prefetched = ()


def write_file(
    client: Client, target: Target, directory: str, offsets: range, progress: Callable[[int], None]
) -> ManifestEntry | None:
    """Store a file with the first of these offsets, up to the end of their day or the size limit, and read it back.

    Return None if a file of that name exists. Raises TargetError, ServiceError and PeerError.
    """
    prefetched, edge = archiving.stored_batches(client, offsets.start, with_edge=True)
    last = prefetched[0]
    name = FileName(last.first_offset, directory, day_of(last.time_ms))
    heads = hashlib.sha256()  # over all batches as the cluster has sent them, to compare with the draft
    with scratch_file() as draft:
        with closing(parquet.FileWriter(draft, name.cluster)) as writer:
            for batch in batches_of(client, offsets.start, offsets.stop, prefetched):
                if writer.groups >= FILE_GROUPS or day_of(batch.time_ms) != name.day:
                    break
                writer.add(batch)
                heads.update(_head_and_signature(batch))
                last = batch
                progress(batch.end)
            writer.finish(Footer(name.first, last.root, edge, archiving.consistency(client, last.end)))
        _check_draft(draft, name, heads.digest())  # first, because a locked file cannot be taken back
        sha256 = sha256_of(draft)
        if not target.create(name.path, draft):
            return None
    stored = find(target, name.path)  # listed before it is read, so that its stamp cannot be that of a later change
    try:
        with target.open(name.path) as content:
            if stored and sha256_of(content) == sha256:
                return ManifestEntry(name, sha256, last.end, stored.stamp)
    except UnreadableFileError as error:
        raise TargetError(f"{target}/{name.path}: {error}") from error
    raise TargetError(f"{target}/{name.path} is not as it was written; check the storage")


def _head_and_signature(batch: Batch) -> bytes:
    """Return what identifies a batch: its head, which has the root over its records, and its signature."""
    return signed_bytes(batch, cluster="") + batch.signature


def _check_draft(draft: BinaryIO, name: FileName, heads_digest: bytes) -> None:
    """Check that the rows give the batches that the cluster has sent. Raises PeerError."""
    heads = hashlib.sha256()
    try:
        for batch in parquet.FileReader(draft, name).batches():
            heads.update(_head_and_signature(batch.head))
        if heads.digest() != heads_digest:
            raise VerificationError("root", "its rows are not the signed ones")
    except VerificationError as error:
        raise PeerError(error.check, f"{name.path} was not stored, because {error}") from error
