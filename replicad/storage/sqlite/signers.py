"""Query batches by signer or epoch for :mod:`replicad.storage.signatures`."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from replicad.errors import CorruptionError
from replicad.log.batch import Batch
from replicad.log.limits import MAX_INT64
from replicad.log.record import EPOCH_PREFIX
from replicad.storage.errors import opening, translated
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.batches import COLUMN_TYPES, checksum_of, has_valid_ranges, stored_heads
from replicad.storage.sqlite.ids import reserved
from replicad.storage.sqlite.schema import check_types
from replicad.storage.sqlite.state import intact_state, stored_start_offset

# X'' stands in for the body, which is not needed to verify a signature.
_NEWEST_FIRST = """SELECT epoch, first_offset, count, time_ms, root, signer, signature, X'', checksum FROM batches
WHERE first_offset >= ? AND first_offset < ? ORDER BY first_offset DESC LIMIT ?"""
# Batches per read transaction. A single long one would make a running node's write-ahead log grow without bound.
STEP_BATCHES = 20_000

_OFFSETS_OF_IDS = 'SELECT CAST(ifnull("offset", 0) AS INTEGER) FROM {table} WHERE id >= ? AND id < ?'
_AFTER_EPOCH_IDS = EPOCH_PREFIX.removesuffix(":") + ";"  # ";" follows ":" in ASCII


class SignedBatches(NamedTuple):
    """The retained batches signed by one node."""

    begin: Callable[[], int]  # reads the log's start offset, which can advance during the search
    newest_first: Iterator[Batch]  # bodies are omitted


@contextmanager
def signed_by(path: Path, node: str) -> Iterator[SignedBatches]:
    """Open the database and yield the batches signed by ``node``. Raises DataDirectoryError or StorageError."""
    with opening(path), closing(database.connect(path, mode="ro")) as connection:
        # Filter in Python, because a WHERE clause would silently skip a batch with a corrupt signer.
        heads = (head for head in _newest_first(connection) if head.signer == node)
        yield SignedBatches(partial(stored_start_offset, connection), heads)


def _newest_first(connection: sqlite3.Connection) -> Iterator[Batch]:
    """Yield the metadata of all retained batches, newest first. Raises CorruptionError if any is corrupt or missing."""
    end = MAX_INT64
    while True:
        connection.execute("BEGIN")
        begin = stored_start_offset(connection)
        end = min(end, intact_state(connection).size)
        rows = connection.execute(_NEWEST_FIRST, (begin, end, STEP_BATCHES)).fetchall()
        connection.execute("COMMIT")
        if end <= begin:
            return
        step_end = end
        for *values, checksum in rows:
            head = _batch_of(tuple(values))
            if checksum != checksum_of(head):
                raise CorruptionError(f"the batch at offset {head.first_offset} is corrupt: checksum mismatch")
            if head.end != end:
                break
            yield head
            end = head.first_offset
        if end == step_end:
            raise CorruptionError(f"the batch containing offset {end - 1} is missing")


def _batch_of(row: tuple[Any, ...]) -> Batch:
    batch = Batch(*check_types(row, COLUMN_TYPES, "batches"))
    if not has_valid_ranges(batch):
        raise CorruptionError(f"the batch at offset {batch.first_offset} has out-of-range fields")
    return batch


def ends_of_epochs(path: Path, *, cluster: str) -> Iterator[tuple[Batch, int]]:
    """Yield (batch metadata, epoch end offset) for the first and last retained batch of each epoch.

    Corrupt batches are skipped.
    """
    with database.open_read_only(path) as connection, translated(f"read {path}"):
        connection.execute("BEGIN")  # read from a consistent snapshot
        schema.read_meta(connection, path, cluster=cluster)  # checks the cluster
        begin = stored_start_offset(connection)
        borders = {begin, intact_state(connection).size}
        # Epoch records have IDs that start with EPOCH_PREFIX, so the reserved ID index locates the epoch boundaries.
        # Read both tables in case one is corrupt; a spurious boundary merely splits an epoch in two.
        for table in reserved.TABLES:
            for (offset,) in connection.execute(_OFFSETS_OF_IDS.format(table=table), (EPOCH_PREFIX, _AFTER_EPOCH_IDS)):
                borders.add(max(begin, offset))
        for first, stop in pairwise(sorted(borders)):
            for offset in sorted({first, stop - 1}):
                for batch, intact in stored_heads(connection, offset, until=offset + 1):
                    if intact:
                        yield batch, stop
