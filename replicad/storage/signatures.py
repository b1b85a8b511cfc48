"""Find out which keys signed which batches. This also works while the daemon runs.

The *begin* is the oldest offset that retention has kept. An *epoch* is the number of a master's term. The *end* of a
batch is the offset after its last record.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from replicad.log.batch import Batch, signed_bytes
from replicad.log.keyring import TrustedKey
from replicad.storage.sqlite import database
from replicad.storage.sqlite.signers import ends_of_epochs, signed_by


def last_signed(data_dir: Path, *, cluster: str, node: str, keys: Sequence[TrustedKey]) -> dict[str, int]:
    """Return, by key id, the end of the last batch that ``node`` signed with each of its ``keys``.

    For a key without a kept batch, return the begin of the log: it may have signed dropped records.

    Searches backwards from the end of the log until all keys are found, and verifies each batch with each missing key.
    Raises DataDirectoryError if there is no log, or it cannot be opened; StorageError if it cannot be read.

    A key rotation needs these offsets: an old key must stay valid up to there, and no further.
    """
    missing = {key.key_id: key for key in keys}
    with signed_by(database.existing_database(data_dir), node) as signed:
        ends = dict.fromkeys(missing, signed.begin)
        while missing and (batch := next(signed.newest_first, None)):
            statement = signed_bytes(batch, cluster=cluster)
            for key in list(missing.values()):
                if key.verifier.verify(batch.signature, statement):
                    ends[key.key_id] = batch.end
                    del missing[key.key_id]
    return ends


def epoch_boundary_batches(data_dir: Path, *, cluster: str) -> Iterator[tuple[Batch, int]]:
    """Return the first and the last intact batch of each epoch, with the offset at which the epoch ends.

    These show every key that signed the log without reading all of it, except a key that was both introduced and
    replaced within one epoch. ``data_dir`` may be a backup. Raises DataDirectoryError if there is no log of
    ``cluster``; StorageError.

    They are used to tell the operator which public keys the config lacks.
    """
    yield from ends_of_epochs(database.existing_database(data_dir), cluster=cluster)
