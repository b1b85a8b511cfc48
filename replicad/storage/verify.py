"""Verify a log offline, with only the public keys. Nothing in the data directory is trusted, and nothing is changed.

There are two levels:

1. The log is *undamaged* if every batch passes the checks of a worker, from the first kept one on, and if the indexes
   and the stored tree match it exactly. A log that begins after offset 0 must also have the *retain record* by which
   the cluster decided to drop the older records.
2. Whoever has the key of one node can write an undamaged log. Records are *proved* only by a checkpoint, which a
   majority of the nodes has signed (:mod:`replicad.storage.evidence`).

Retention drops old records. The *begin* is the oldest offset that is kept, and the *base* has the hashes that stand for
the records below it. A *tile* has up to 256 neighboring hashes of the log's Merkle tree. A node's *promise* is the
highest epoch (a master's term) that it has accepted, with the master of that epoch. A *surplus* row is one that no
verified record accounts for.
"""

from __future__ import annotations

from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from replicad.errors import (
    PeerError,
    PromiseLostError,
    StorageError,
    VerificationError,
)
from replicad.log.base import parse_retention_record, retention_record_id, tree_of
from replicad.log.batch import Append, Batch
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring
from replicad.log.tree import Tree, root_at
from replicad.storage.errors import translated
from replicad.storage.evidence import NO_EVIDENCE, NO_PROOF, TRUNCATED, Evidence, Proof
from replicad.storage.lock import DirectoryLock
from replicad.storage.sqlite import database
from replicad.storage.sqlite.inspection import Inspection, InvalidLogError, inspecting


@dataclass(frozen=True, slots=True)
class Violation:
    """Why a log is not valid."""

    offset: int | None  # of the first invalid batch, block or entry; None if the error concerns no record
    reason: str
    unknown_key: bool = False  # the signature matches none of the given keys: it is forged, or a key is missing
    check: str = ""  # the failed check of a checkpoint; "" if the log is damaged


class SignerRun(NamedTuple):
    """Consecutive batches of one epoch with one signer."""

    epoch: int
    first_offset: int
    signer: str


@dataclass(frozen=True, slots=True)
class VerificationReport:
    """The result of a verification.

    ``records``, ``batches``, ``epochs``, ``last_epoch`` and ``root`` describe the valid prefix of the log. That is
    the whole log if ``fault`` is None. (An invalid index or tile may concern a record below ``records``.)
    """

    cluster: str
    node: str  # whose log it is
    records: int
    batches: int
    epochs: int  # the number of different epochs
    last_epoch: int  # 0 for none
    root: bytes
    commit_size: int  # as the node has stored it
    fault: Violation | None
    signers: tuple[SignerRun, ...] = ()
    proof: Proof = NO_PROOF
    begin: int = 0  # the records below it were dropped; ``records`` includes them

    @property
    def ok(self) -> bool:
        return self.fault is None


def verify_directory(
    data_dir: Path,
    *,
    cluster: str,
    keyring: Keyring,
    evidence: Evidence = NO_EVIDENCE,
) -> VerificationReport:
    """Verify all records, roots and signatures of a log, and its indexes and tiles. Compare it with checkpoints.

    Keeps only a few batches in memory.

    Args:
        data_dir: The data directory of a stopped node, a copy of one, or a backup file.
        cluster: The name of the cluster to which the log must belong.
        keyring: The public keys of the nodes that may have signed batches.
        evidence: The operator's policy and checkpoints.

    Returns:
        A report, also if the log is not valid.

    Raises:
        DataDirectoryError: There is no log, a daemon uses it, it is of another cluster or schema version, or it cannot
            be opened.
        CorruptionError: Nothing can be read.
    """
    path = database.existing_database(data_dir)
    if path == data_dir:  # a backup, which no daemon can be using
        database.check_backup(path)
        return _verify_file(path, cluster, keyring, evidence)
    with closing(DirectoryLock(data_dir, shared=True)):
        return _verify_file(path, cluster, keyring, evidence)


def _verify_file(path: Path, cluster: str, keyring: Keyring, evidence: Evidence) -> VerificationReport:
    """Run a verification, and turn its first error into the report's fault."""
    with inspecting(path, cluster=cluster) as stored:
        verification = _Verification(stored, cluster, keyring)
        try:
            with translated(f"read {path}"):
                verification.check_intact()
                verification.prove(evidence)
        except VerificationError as exc:
            return verification.report(Violation(None, str(exc), check=exc.check))
        except InvalidLogError as exc:
            return verification.report(Violation(exc.offset, str(exc), exc.unknown_key))
        except StorageError as exc:
            return verification.report(Violation(verification.size, str(exc)))
    try:
        database.check_wal(path)  # damage in SQLite's write-ahead log makes a log look valid, but shorter
    except PromiseLostError as exc:
        return verification.report(Violation(verification.size, str(exc)))
    return verification.report(None)


class _Verification:
    """One pass over the log. Its attributes describe the records that have been verified so far."""

    def __init__(self, stored: Inspection, cluster: str, keyring: Keyring) -> None:
        self._stored = stored
        self._cluster = cluster
        self._keyring = keyring
        self._tree = Tree()
        self._batches = 0
        self._last_epoch = 0
        self._signers: list[SignerRun] = []
        self._retain_offset: int | None = None  # of the retain record that allows the log to begin where it does
        self._proof = NO_PROOF

    @property
    def size(self) -> int:
        """The offset of the first record that is not verified."""
        return self._tree.size

    def check_intact(self) -> None:
        """Verify the log. Raises InvalidLogError for the first fault."""
        stored = self._stored
        stored.start()
        self._tree = tree_of(stored.base)
        try:
            for batch in stored.batches():
                self._check_batch(batch)
            stored.check_surplus_tiles(self.size)
        except InvalidLogError:
            # The report names the lowest invalid offset. A surplus id among the verified records would be lower.
            stored.check_surplus_ids(last_offset=self.size - 1)
            raise
        stored.check_surplus_ids()
        if stored.base and self._retain_offset is None:
            why = "its older records were cut off, or the node has not caught up since it got its base"
            raise InvalidLogError(None, f"it begins at offset {stored.begin}, but has no retain record for that: {why}")
        stored.check_surplus_batches(self._batches)
        self._check_state()
        stored.check_surplus_blocks(self.size)
        stored.check_buckets()
        stored.check_structure()

    def prove(self, evidence: Evidence) -> None:
        """Compare the undamaged log with checkpoints. Raises VerificationError."""
        begin = self._stored.begin
        hashes = self._stored.tree_hashes(self.size)
        self._proof = evidence.prove(
            self._stored.note, sizes=range(begin, self.size + 1), root_at=partial(root_at, hashes)
        )
        # With one node's key, somebody could cut off old records and append a retain record that allows it.
        if self._proof.cosigned and self._retain_offset is not None and self._retain_offset >= self._proof.size:
            text = f"it begins at offset {begin}, and no checkpoint proves the retain record that allows this"
            raise VerificationError("begin", f"{text}: its older records were cut off, or you need a newer checkpoint")
        if self._proof.expired:
            names = ", ".join(self._proof.expired)
            text = f"retention has dropped the records below offset {begin}, so it cannot be compared with {names}"
            raise VerificationError(TRUNCATED, text)

    def report(self, violation: Violation | None) -> VerificationReport:
        return VerificationReport(
            cluster=self._cluster,
            node=self._stored.node,
            records=self.size,
            batches=self._batches,
            epochs=len({run.epoch for run in self._signers}),
            last_epoch=self._last_epoch,
            root=self._tree.root(),
            commit_size=self._stored.state.commit_size,
            fault=violation,
            signers=tuple(self._signers),
            proof=self._proof,
            begin=self._stored.begin,
        )

    def _check_batch(self, batch: Batch) -> None:
        """Check the next batch and its entries in the indexes. It counts as verified only if both are valid."""
        try:
            append, tree = check_batch(
                batch, tree=self._tree, last_epoch=self._last_epoch, cluster=self._cluster, keyring=self._keyring
            )
        except PeerError as exc:
            unknown_key = exc.reason in ("signer", "signature")
            raise InvalidLogError(self.size, f"{exc.reason}: {exc}", unknown_key=unknown_key) from exc
        self._stored.check_entries(append)
        self._look_for_retain_record(append)
        self._tree = tree
        self._batches += 1
        if batch.epoch != self._last_epoch or batch.signer != self._signers[-1].signer:
            self._signers.append(SignerRun(batch.epoch, batch.first_offset, batch.signer))
        self._last_epoch = batch.epoch

    def _look_for_retain_record(self, append: Append) -> None:
        """Note the offset if the batch has the retain record of which the base, which is not signed, has a copy."""
        base = self._stored.base
        if base is None or retention_record_id(base.begin) not in append.ids:
            return
        index = append.ids.index(retention_record_id(base.begin))
        with suppress(ValueError):  # an invalid retain record allows nothing
            if parse_retention_record(append.records.payloads[index]) == base.retain:
                self._retain_offset = append.batch.first_offset + index

    def _check_state(self) -> None:
        """Check that the node's commit size and promise fit the log."""
        state = self._stored.state
        if not 0 <= state.commit_size <= self.size:
            text = f"the commit size is {state.commit_size}, but the log has {self.size} records"
            raise InvalidLogError(self.size, text)
        if state.promised_epoch < self._last_epoch:
            text = f"the promised epoch is {state.promised_epoch}, but the last record is of epoch {self._last_epoch}"
            raise InvalidLogError(None, text)
        if not state.intact:
            raise InvalidLogError(None, "the stored promise of the node is damaged: its checksum is wrong")
        if state.size != self.size:
            raise InvalidLogError(None, f"the stored size is {state.size}, but the log has {self.size} records")
