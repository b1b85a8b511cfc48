"""Fetch batches from the cluster and write them to an archive file."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from io import BytesIO
from typing import BinaryIO

from replicad.archive import parquet
from replicad.archive.layout import FileName, Footer, day_of
from replicad.archive.manifest import ManifestEntry
from replicad.archive.orders import store_orders
from replicad.archive.target import Target, find, scratch_file, sha256_of
from replicad.client import Client, archiving
from replicad.errors import PeerError, TargetError, UnreadableFileError, VerificationError
from replicad.log.batch import Append, Batch, signed_bytes
from replicad.log.body import decode_records
from replicad.log.check import check_records
from replicad.log.erasure import ERASURE_PREFIX, Orders, apply_orders, erased_leaves
from replicad.log.order_book import OrderBook
from replicad.log.record import ERASED_SALT

FILE_GROUPS = 8  # maximum row groups per file
FILE_RECORDS = FILE_GROUPS * parquet.GROUP_RECORDS


def batches_of(client: Client, start: int, stop: int, prefetched: Sequence[Batch] = ()) -> Iterator[Batch]:
    """Yield the batches that overlap the offset range [start, stop).

    If the caller has already fetched the first batches, it can pass them as ``prefetched`` to avoid fetching them
    again.
    """
    while start < stop:
        batches = prefetched or archiving.stored_batches(client, start).batches
        for batch in batches:
            if start < stop:
                yield batch
                start = batch.end
        prefetched = ()


def write_file(
    client: Client, target: Target, directory: str, offsets: range, *, book: OrderBook, progress: Callable[[int], None]
) -> ManifestEntry | None:
    """Write the records in the range ``offsets`` to one archive file, then read the file back to verify it.

    Writing stops early at the file size limit or at the end of a day's records. Return the file's manifest entry, or
    None if the file already exists. Raises TargetError, ServiceError or PeerError.
    """
    prefetched, edge = archiving.stored_batches(client, offsets.start, with_edge=True)
    last = prefetched[0]
    name = FileName(last.first_offset, directory, day_of(last.time_ms))
    heads = hashlib.sha256()  # digest of the batches as received, for comparison with the draft
    with scratch_file() as draft:
        with closing(parquet.FileWriter(draft, name.cluster)) as writer:
            for batch in batches_of(client, offsets.start, offsets.stop, prefetched):
                if writer.groups >= FILE_GROUPS or day_of(batch.time_ms) != name.day:
                    break
                writer.add(_erased(batch, book))
                heads.update(_head_and_signature(batch))
                last = batch
                progress(batch.end)
            writer.finish(Footer(name.first, last.root, edge, archiving.consistency(client, last.end)))
        _check_draft(draft, name, heads.digest())  # check before storing, because a locked file cannot be removed
        sha256 = sha256_of(draft)
        reader = parquet.FileReader(draft, name)
        if reader.footer.has_erased:  # without their orders, the erased rows would prevent a restore
            store_orders(target, name.cluster, book)
        if reader.has_id_prefix(ERASURE_PREFIX):
            target.create(name.marker_path, BytesIO())
        if not target.create(name.path, draft):
            return None
    stored = find(target, name.path)  # list before reading, so that the fingerprint cannot reflect a later change
    try:
        with target.open(name.path) as content:
            if stored and sha256_of(content) == sha256:
                return ManifestEntry(name, sha256, last.end, stored.stamp)
    except UnreadableFileError as error:
        raise TargetError(f"{target}/{name.path}: {error}") from error
    raise TargetError(
        f"the data read back from {target}/{name.path} does not match what was written; check the storage backend"
    )


def _erased(batch: Batch, book: OrderBook) -> Batch:
    """Apply the orders to a batch, because the node that sent it may not have done so yet.

    Raises TargetError if a record arrives erased without a trusted order. Archiving it would let the nodes delete it.
    """
    is_listed = book.erasable.affecting(range(batch.first_offset, batch.end)).length > 0
    if not is_listed and ERASED_SALT not in batch.body:
        return batch
    records = decode_records(batch.body)
    ids = check_records(batch, records)
    for leaf in erased_leaves(records):
        if not book.trusted.covers(leaf.id, offset=leaf.offset, time_ms=leaf.time_ms):
            text = f"the record at offset {leaf.offset} is erased, but no order for it is signed by an --erasure-key"
            raise TargetError(f"{text}; pass the nodes' erasure_keys, and run `replicad-cli status`")
    return apply_orders(Append(batch, ids, (), records), book.erasable).batch


def write_erased(reader: parquet.FileReader, name: FileName, orders: Orders, draft: BinaryIO) -> None:
    """Copy a file to ``draft`` without the covered content, keeping its signatures and checkpoint.

    Raises VerificationError if the original is corrupt, or PeerError if the copy does not match it.
    """
    heads = hashlib.sha256()
    with closing(parquet.FileWriter(draft, name.cluster)) as writer:
        for batch in reader.batches():
            writer.add(apply_orders(batch.as_append(with_body=True), orders).batch)
            heads.update(_head_and_signature(batch.head))
        writer.finish(reader.footer)
    _check_draft(draft, name, heads.digest())


def _head_and_signature(batch: Batch) -> bytes:
    """Return a batch's signed header and signature, which identify it because the header includes the Merkle root."""
    return signed_bytes(batch, cluster="") + batch.signature


def _check_draft(draft: BinaryIO, name: FileName, heads_digest: bytes) -> None:
    """Check that the rows in the temporary file match the batches received from the cluster. Raises PeerError."""
    heads = hashlib.sha256()
    try:
        for batch in parquet.FileReader(draft, name).batches():
            heads.update(_head_and_signature(batch.head))
        if heads.digest() != heads_digest:
            raise VerificationError("root", "the file's rows do not match the signed batches")
    except VerificationError as error:
        raise PeerError(error.check, f"{name.path} was not stored: {error}") from error
