"""Select batches by their signer or epoch, for :mod:`replicad.storage.signatures`.

An *epoch* is the number of a master's term. The *signer* of a batch is the node that was master then. A batch is *kept*
until retention drops it, and *intact* if it matches its checksum.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from replicad.errors import CorruptionError
from replicad.log.batch import Batch
from replicad.log.record import EPOCH_PREFIX
from replicad.storage.errors import opening, translated
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.batches import COLUMN_TYPES, checksum_of, has_valid_ranges, stored_heads
from replicad.storage.sqlite.ids import reserved
from replicad.storage.sqlite.schema import check_types
from replicad.storage.sqlite.state import intact_state, stored_start_offset

# X'' is an empty body: a signature can be checked without it.
_NEWEST_FIRST = """SELECT epoch, first_offset, count, time_ms, root, signer, signature, X'', checksum FROM batches
WHERE first_offset >= ? ORDER BY first_offset DESC"""

_OFFSETS_OF_IDS = 'SELECT CAST(ifnull("offset", 0) AS INTEGER) FROM {table} WHERE id >= ? AND id < ?'
_AFTER_EPOCH_IDS = EPOCH_PREFIX.removesuffix(":") + ";"  # ";" follows ":" in ASCII


class SignedBatches(NamedTuple):
    """The kept batches that one node has signed."""

    begin: int  # the oldest kept offset of the log
    newest_first: Iterator[Batch]  # without their bodies


@contextmanager
def signed_by(path: Path, node: str) -> Iterator[SignedBatches]:
    """Open the database, for a block that reads this node's batches. Raises DataDirectoryError, StorageError."""
    with opening(path), closing(database.connect(path, mode="ro")) as connection:
        connection.execute("BEGIN")  # all statements see the same state of the log
        begin = stored_start_offset(connection)
        # SQLite must not select by the signer: it would skip a batch whose signer is damaged.
        yield SignedBatches(begin, (head for head in _newest_first(connection, begin) if head.signer == node))


def _newest_first(connection: sqlite3.Connection, begin: int) -> Iterator[Batch]:
    """Yield the heads of all kept batches. Raises CorruptionError at one that is damaged or missing."""
    end = intact_state(connection).size
    for *values, checksum in connection.execute(_NEWEST_FIRST, (begin,)):
        head = _batch_of(tuple(values))
        if checksum != checksum_of(head):
            raise CorruptionError(f"the batch at offset {head.first_offset} is damaged: its checksum is wrong")
        if head.end != end:
            break
        yield head
        end = head.first_offset
    if end != begin:
        raise CorruptionError(f"the batch with offset {end - 1} is missing")


def _batch_of(row: tuple[Any, ...]) -> Batch:
    batch = Batch(*check_types(row, COLUMN_TYPES, "batches"))
    if not has_valid_ranges(batch):
        raise CorruptionError(f"the batch at offset {batch.first_offset} has invalid numbers")
    return batch


def ends_of_epochs(path: Path, *, cluster: str) -> Iterator[tuple[Batch, int]]:
    """Yield the heads of the first and last kept batch of each epoch if intact, with the offset at which it ends."""
    with database.open_read_only(path) as connection, translated(f"read {path}"):
        connection.execute("BEGIN")  # all statements see the same state of the log
        schema.read_meta(connection, path, cluster=cluster)  # checks the cluster
        begin = stored_start_offset(connection)
        borders = {begin, intact_state(connection).size}
        # The first record of each epoch has an id with EPOCH_PREFIX, so the index of ids shows where epochs begin.
        # If one of its tables is damaged, the other has the border. A false one only divides an epoch into two parts.
        for table in reserved.TABLES:
            for (offset,) in connection.execute(_OFFSETS_OF_IDS.format(table=table), (EPOCH_PREFIX, _AFTER_EPOCH_IDS)):
                borders.add(max(begin, offset))
        for first, stop in pairwise(sorted(borders)):
            for offset in sorted({first, stop - 1}):
                for batch, intact in stored_heads(connection, offset, until=offset + 1):
                    if intact:
                        yield batch, stop
