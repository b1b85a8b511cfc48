"""Find out which keys signed which batches. This also works while the daemon runs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import pairwise
from pathlib import Path

from replicad.errors import DamagedError
from replicad.log.base import begin_of
from replicad.log.batch import Batch, signed_bytes
from replicad.log.keyring import NodeKey
from replicad.log.record import epoch_record_id
from replicad.storage.errors import opening, translated
from replicad.storage.sqlite import schema
from replicad.storage.sqlite.reader import (
    COLUMN_TYPES,
    check_types,
    has_valid_ranges,
    log_end,
    stored_base,
    stored_batches,
)
from replicad.storage.verify import open_read_only

_SIGNED_BY = """SELECT epoch, first_offset, count, time_ms, root, signer, signature, X'' FROM batches
WHERE signer = ? AND first_offset >= ? ORDER BY first_offset DESC"""

_EPOCHS = 'SELECT "offset" FROM ids WHERE id >= ? AND id < ?'
_EPOCH_IDS = epoch_record_id(0)[:-1], epoch_record_id(0)[:-2] + ";"  # ";" follows ":" in ASCII


def last_signed(data_dir: Path, *, cluster: str, node: str, keys: Sequence[NodeKey]) -> dict[str, int]:
    """Return, by key id, the end of the last batch that ``node`` signed with each of its ``keys``.

    For a key without a kept batch, return the begin of the log: it may have signed dropped records.

    Searches backwards from the end of the log until all keys are found, and verifies each batch with each missing key.
    Raises DataDirectoryError if there is no log, or it cannot be opened; StorageError if it cannot be read.
    """
    path = schema.existing_database(data_dir)
    with opening(path):
        connection = schema.connect(path, mode="ro")
    wanted = {key.key_id: key for key in keys}
    with closing(connection), opening(path):
        connection.execute("BEGIN")  # all statements see the same state of the log
        ends = dict.fromkeys(wanted, begin := begin_of(stored_base(connection)))
        rows = connection.execute(_SIGNED_BY, (node, begin))
        while wanted and (row := rows.fetchone()) is not None:
            batch = Batch(*check_types(row, COLUMN_TYPES, "batches"))
            if not has_valid_ranges(batch):
                raise DamagedError(f"the batch at offset {batch.first_offset} has invalid numbers")
            statement = signed_bytes(batch, cluster=cluster)
            found = [key for key in wanted.values() if key.verifier.verify(batch.signature, statement)]
            for key in found:
                ends[key.key_id] = batch.end
                del wanted[key.key_id]
    return ends


def epoch_boundary_batches(data_dir: Path, *, cluster: str) -> Iterator[tuple[Batch, int]]:
    """Return the first and the last intact batch of each epoch, with the offset at which the epoch ends.

    These show every key that signed the log without reading all of it, except a key that was both introduced and
    replaced within one epoch. ``data_dir`` may be a backup. Raises DataDirectoryError if there is no log of
    ``cluster``; StorageError.
    """
    path = schema.existing_database(data_dir)
    with open_read_only(path) as connection, translated(f"read {path}"):
        connection.execute("BEGIN")  # all statements see the same state of the log
        schema.read_meta(connection, path, cluster=cluster)
        begin, size = begin_of(stored_base(connection)), log_end(connection).size
        starts = {begin, *(max(begin, offset) for (offset,) in connection.execute(_EPOCHS, _EPOCH_IDS)), size}
        for first, stop in pairwise(sorted(starts)):
            for offset in sorted({first, stop - 1}):
                for batch, intact in stored_batches(connection, offset, until=offset + 1):
                    if intact:
                        yield batch, stop
