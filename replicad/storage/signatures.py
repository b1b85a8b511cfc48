"""Determine which keys signed which batches. Safe to use while the daemon is running."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from replicad.log.batch import Batch, signed_bytes
from replicad.log.keyring import TrustedKey
from replicad.storage.sqlite import database
from replicad.storage.sqlite.signers import ends_of_epochs, signed_by


def last_signed(data_dir: Path, *, cluster: str, node: str, keys: Sequence[TrustedKey]) -> dict[str, int]:
    """Return the end offset of the last batch that ``node`` signed with each of ``keys``, indexed by key ID.

    Key rotation uses these offsets to keep an old key valid exactly as far as necessary. A key that signed no retained
    batch maps to the start offset, because it may have signed deleted records.

    The search runs backward from the end of the log, trying every remaining key on each batch until all are found.
    Raises DataDirectoryError if the log is missing or cannot be opened, or StorageError if it cannot be read.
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
    """Yield each epoch's first and last batch, if intact, paired with the epoch's end offset.

    This sample is used to report public keys that are missing from the config without reading the entire log. It
    includes every signing key except those introduced and retired within a single epoch.

    ``data_dir`` may be a backup file. Raises DataDirectoryError if it contains no log for ``cluster``, or StorageError.
    """
    yield from ends_of_epochs(database.existing_database(data_dir), cluster=cluster)
