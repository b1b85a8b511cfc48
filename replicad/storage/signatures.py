"""Determine which keys signed which batches. Safe to use while the daemon is running."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from replicad.log.batch import Batch, signed_bytes
from replicad.log.keyring import TrustedKey
from replicad.storage.sqlite import database
from replicad.storage.sqlite.signers import ends_of_epochs, signed_by


def last_signed(data_dir: Path, *, cluster: str, node: str, keys: Sequence[TrustedKey]) -> dict[str, int]:
    """Find the last batch that ``node`` signed with each of ``keys``, and return the end offsets by key ID.

    Key rotation uses these offsets to restrict an old key to the records that it has already signed. If a key did not
    sign any retained batch, its result is the start offset, because it may have signed records that have since been
    deleted.

    The log is searched backward from its end until a batch has been found for every key. Raises DataDirectoryError if
    the log is missing or cannot be opened, or StorageError if it cannot be read.
    """
    missing = {key.key_id: key for key in keys}
    with signed_by(database.existing_database(data_dir), node) as signed:
        ends = {}
        while missing and (batch := next(signed.newest_first, None)):
            statement = signed_bytes(batch, cluster=cluster)
            for key in list(missing.values()):
                if key.verifier.verify(batch.signature, statement):
                    ends[key.key_id] = batch.end
                    del missing[key.key_id]
        return {key.key_id: ends.get(key.key_id, signed.begin()) for key in keys}


def epoch_boundary_batches(data_dir: Path, *, cluster: str) -> Iterator[tuple[Batch, int]]:
    """Yield the first and last batch of each epoch, paired with the epoch's end offset. Corrupt batches are skipped.

    Checking only these batches is a fast way to find public keys that are missing from the config. A signing key is
    overlooked if it was both introduced and retired within a single epoch.

    ``data_dir`` may be a backup file. Raises DataDirectoryError if it contains no log for ``cluster``, or StorageError.
    """
    yield from ends_of_epochs(database.existing_database(data_dir), cluster=cluster)
