"""Select batches by their signer or epoch, for :mod:`replicad.storage.signatures`.

An *epoch* is the number of a master's term. The *signer* of a batch is the node that was master then. A batch is *kept*
until retention drops it, and *intact* if it matches its checksum.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from replicad.errors import DamagedError
from replicad.log.batch import Batch
from replicad.log.record import EPOCH_PREFIX
from replicad.storage.errors import opening, translated
from replicad.storage.sqlite import database, schema, version4
from replicad.storage.sqlite.batches import COLUMN_TYPES, has_valid_ranges, log_end, stored_heads
from replicad.storage.sqlite.schema import check_types
from replicad.storage.sqlite.state import stored_begin
from replicad.storage.sqlite.version4_space import has_version_4

# X'' is an empty body: a signature can be checked without it.
_SIGNED_BY = """SELECT epoch, first_offset, count, time_ms, root, signer, signature, X'' FROM batches
WHERE signer = ? AND first_offset >= ? ORDER BY first_offset DESC"""

_OFFSETS_OF_IDS = 'SELECT "offset" FROM ids WHERE id >= ? AND id < ?'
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
        begin = stored_begin(connection)
        rows = connection.execute(_SIGNED_BY, (node, begin))
        yield SignedBatches(begin, map(_batch_of, rows))


def _batch_of(row: tuple[Any, ...]) -> Batch:
    batch = Batch(*check_types(row, COLUMN_TYPES, "batches"))
    if not has_valid_ranges(batch):
        raise DamagedError(f"the batch at offset {batch.first_offset} has invalid numbers")
    return batch


def ends_of_epochs(path: Path, *, cluster: str) -> Iterator[tuple[Batch, int]]:
    """Yield the heads of the first and last kept batch of each epoch if intact, with the offset at which it ends."""
    with database.open_read_only(path) as connection, translated(f"read {path}"):
        connection.execute("BEGIN")  # all statements see the same state of the log
        schema.read_meta(connection, path, cluster=cluster)  # checks the cluster
        begin = stored_begin(connection)
        borders = {begin, log_end(connection).size}
        # The first record of each epoch has an id with EPOCH_PREFIX, so the index of ids shows where epochs begin.
        for (offset,) in connection.execute(_OFFSETS_OF_IDS, (EPOCH_PREFIX, _AFTER_EPOCH_IDS)):
            borders.add(max(begin, offset))
        stored = version4.stored_batches if has_version_4(connection) else stored_heads
        for first, stop in pairwise(sorted(borders)):
            for offset in sorted({first, stop - 1}):
                for batch, intact in stored(connection, offset, until=offset + 1):
                    if intact:
                        yield batch, stop
