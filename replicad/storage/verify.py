"""Verify a log offline using only public keys, without trusting or modifying the data directory.

There are two levels of assurance:

1. The log is *intact* if every retained batch passes the same checks as during replication, and the indexes and stored
   tree match the batches exactly. If the start offset is above 0, the log must also contain the retention record that
   authorized deleting the older records. Likewise, every erased record requires an erasure record or a
   trusted order.
2. Anyone with a single node's key can forge an intact log, so records are *verified* only if they are covered by a
   checkpoint signed by a majority (:mod:`replicad.storage.evidence`).
"""

from __future__ import annotations

from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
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
from replicad.log.erasure import NO_CHAIN, Erasure, ErasureAudit
from replicad.log.keyring import Keyring
from replicad.log.order_book import OrderBook
from replicad.log.tree import Tree, root_at
from replicad.progress import Progress, ReportProgress, ignore_progress
from replicad.storage.errors import translated
from replicad.storage.evidence import NO_EVIDENCE, NO_PROOF, TRUNCATED, Evidence, Proof
from replicad.storage.lock import DirectoryLock
from replicad.storage.sqlite import database
from replicad.storage.sqlite.inspection import Inspection, InvalidLogError, inspecting


@dataclass(frozen=True, slots=True)
class Violation:
    """The reason that a log failed verification."""

    offset: int | None  # first invalid batch, block or entry; None if no particular record is affected
    reason: str
    unknown_key: bool = False  # no known key matches the signature, so it is forged or a key is missing
    check: str = ""  # name of the failed checkpoint check; "" if the log is corrupt


class SignerRun(NamedTuple):
    """Consecutive batches with the same epoch and signer."""

    epoch: int
    first_offset: int
    signer: str


@dataclass(frozen=True, slots=True)
class VerificationReport:
    """The result of verifying a log.

    ``records``, ``batches``, ``epochs``, ``last_epoch`` and ``root`` describe the portion of the log that passed
    verification, which is the entire log if ``fault`` is None. If the fault is in an index or tile rather than in the
    records, its offset may lie within that portion.
    """

    cluster: str
    node: str  # the node that the log belongs to
    records: int
    batches: int
    epochs: int  # number of distinct epochs
    last_epoch: int  # 0 for an empty log
    root: bytes
    commit_size: int  # as stored by the node
    fault: Violation | None
    signers: tuple[SignerRun, ...] = ()
    proof: Proof = NO_PROOF
    begin: int = 0  # start offset; ``records`` includes the deleted records below it
    erasures: tuple[Erasure, ...] = ()  # the retained erasure records
    erased_records: int = 0
    order_book: OrderBook = field(default_factory=OrderBook, compare=False)  # the log's committed or signed orders

    @property
    def ok(self) -> bool:
        return self.fault is None


def verify_directory(
    data_dir: Path,
    *,
    cluster: str,
    keyring: Keyring,
    evidence: Evidence = NO_EVIDENCE,
    progress: ReportProgress = ignore_progress,
) -> VerificationReport:
    """Verify a log's records, roots, signatures, indexes and tiles, then compare it against checkpoints.

    Only a few batches are held in memory at a time.

    Args:
        data_dir: A stopped node's data directory, a copy of one, or a backup file.
        cluster: The expected cluster name.
        keyring: The public keys of all nodes that may have signed batches, and the erasure keys, if known.
        evidence: The operator's policy and checkpoints.
        progress: Receives progress reports.

    Returns:
        A report, even if the log is invalid.

    Raises:
        DataDirectoryError: The log is missing, cannot be opened, is in use by a daemon, belongs to another cluster,
            or has an unsupported schema version.
        CorruptionError: The database is completely unreadable.
    """
    path = database.existing_database(data_dir)
    if path == data_dir:  # a backup, which no daemon can be using
        database.check_backup(path)
        return _verify_file(path, cluster, keyring, evidence, progress=progress)
    with closing(DirectoryLock(data_dir, shared=True)):
        return _verify_file(path, cluster, keyring, evidence, progress=progress)


def _verify_file(
    path: Path, cluster: str, keyring: Keyring, evidence: Evidence, *, progress: ReportProgress
) -> VerificationReport:
    """Verify a database file, recording the first error as the report's fault."""
    with inspecting(path, cluster=cluster) as stored:
        verification = _Verification(stored, cluster, keyring)
        try:
            with translated(f"read {path}"):
                verification.check_intact(progress)
                verification.prove(evidence)
                verification.check_erasures()
                verification.check_comparable()
        except VerificationError as exc:
            return verification.report(Violation(None, str(exc), check=exc.check))
        except InvalidLogError as exc:
            return verification.report(Violation(exc.offset, str(exc), exc.unknown_key))
        except StorageError as exc:
            return verification.report(Violation(verification.size, str(exc)))
    try:
        database.check_wal(path)  # a corrupt WAL would make the log look valid but shorter
    except PromiseLostError as exc:
        return verification.report(Violation(verification.size, str(exc)))
    return verification.report(None)


class _Verification:
    """One pass over the log. Its attributes describe the records that have been verified so far."""

    def __init__(self, stored: Inspection, cluster: str, keyring: Keyring) -> None:
        self._stored = stored
        self._cluster = cluster
        self._keyring = keyring.accepting_erased()
        self._erasure_audit = ErasureAudit()
        self._order_book = keyring.order_book()
        self._tree = Tree()
        self._batches = 0
        self._last_epoch = 0
        self._signers: list[SignerRun] = []
        self._retention_record_offset: int | None = (
            None  # offset of the retention record that authorizes the start offset
        )
        self._proof = NO_PROOF

    @property
    def size(self) -> int:
        """The offset of the first unverified record."""
        return self._tree.size

    def check_intact(self, progress: ReportProgress) -> None:
        """Verify the log. Raises InvalidLogError for the first fault."""
        stored = self._stored
        stored.start()
        self._tree = tree_of(stored.base)
        try:
            for batch in stored.batches():
                self._check_batch(batch)
                # The stored size has not been verified yet.
                end = stored.state.size if stored.state.intact else stored.begin
                progress(Progress("verifying", self.size - stored.begin, end - stored.begin))
            progress(Progress("checking the indexes"))
            stored.check_surplus_tiles(self.size)
        except InvalidLogError:
            # Report the lowest invalid offset, which could be an orphaned index entry within the valid prefix.
            stored.check_surplus_ids(last_offset=self.size - 1)
            raise
        stored.check_surplus_ids()
        if stored.base and self._retention_record_offset is None:
            why = "older records were removed, or the node has not caught up since receiving the log base"
            raise InvalidLogError(
                None, f"the log starts at offset {stored.begin} without a matching retention record: {why}"
            )
        stored.check_surplus_batches(self._batches)
        self._check_state()
        stored.check_surplus_blocks(self.size)
        stored.check_buckets(progress)
        progress(Progress("checking the file structure"))
        stored.check_structure()

    def prove(self, evidence: Evidence) -> None:
        """Compare the intact log against checkpoints. Raises VerificationError."""
        begin = self._stored.begin
        hashes = self._stored.tree_hashes(self.size)
        self._proof = evidence.prove(
            self._stored.note, sizes=range(begin, self.size + 1), root_at=partial(root_at, hashes)
        )
        # An attacker with one node's key could delete old records and append a retention record to cover it up.
        if (
            self._proof.cosigned
            and self._retention_record_offset is not None
            and self._retention_record_offset >= self._proof.size
        ):
            text = f"the log starts at offset {begin}, but no checkpoint covers the matching retention record"
            raise VerificationError(
                "begin",
                f"{text}: either older records were removed without authorization, or you need a newer checkpoint",
            )

    def check_erasures(self) -> None:
        """Collect the log's orders, and check that every erased record is authorized. Raises VerificationError."""
        audit = self._erasure_audit
        base = self._stored.base
        chain = base.retain.erasures if base else NO_CHAIN
        orders = self._stored.orders()
        for erasure in audit.erasures:
            if erasure.number == chain.length + 1:
                orders.append(replace(erasure.order, previous=chain.digest))
                chain = chain.extended(erasure.order.line)
        self._order_book = self._order_book.including(orders, logged=chain)
        # As with retention, one node's key is enough to append an erasure record that no checkpoint covers.
        audit.check(self._order_book.trusted, size=self._proof.size if self._proof.cosigned else self.size)

    def check_comparable(self) -> None:
        """Raise VerificationError if retention has overtaken a checkpoint. This is inconclusive, so it comes last."""
        begin = self._stored.begin
        if self._proof.expired:
            names = ", ".join(self._proof.expired)
            text = f"retention deleted the records below offset {begin}, so the log cannot be compared with {names}"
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
            erasures=tuple(self._erasure_audit.erasures),
            erased_records=self._erasure_audit.erased_records,
            order_book=self._order_book,
        )

    def _check_batch(self, batch: Batch) -> None:
        """Verify the next batch and its index entries. The batch counts as verified only if both checks pass."""
        try:
            append, tree = check_batch(
                batch, tree=self._tree, last_epoch=self._last_epoch, cluster=self._cluster, keyring=self._keyring
            )
        except PeerError as exc:
            unknown_key = exc.reason in ("signer", "signature")
            raise InvalidLogError(self.size, f"{exc.reason}: {exc}", unknown_key=unknown_key) from exc
        self._stored.check_entries(append)
        self._find_retention_record(append)
        self._erasure_audit.add(append)
        self._tree = tree
        self._batches += 1
        if batch.epoch != self._last_epoch or batch.signer != self._signers[-1].signer:
            self._signers.append(SignerRun(batch.epoch, batch.first_offset, batch.signer))
        self._last_epoch = batch.epoch

    def _find_retention_record(self, append: Append) -> None:
        """If this batch contains the retention record that authorizes the log base, remember that record's offset."""
        base = self._stored.base
        if base is None or retention_record_id(base.begin) not in append.ids:
            return
        index = append.ids.index(retention_record_id(base.begin))
        with suppress(ValueError):  # an invalid retention record authorizes nothing
            if parse_retention_record(append.records.payloads[index]) == base.retain:
                self._retention_record_offset = append.batch.first_offset + index

    def _check_state(self) -> None:
        """Check that the stored commit size and promise are consistent with the log."""
        state = self._stored.state
        if not 0 <= state.commit_size <= self.size:
            text = f"the commit size is {state.commit_size}, but the log has {self.size} records"
            raise InvalidLogError(self.size, text)
        if state.promised_epoch < self._last_epoch:
            text = f"the promised epoch is {state.promised_epoch}, but the last record has epoch {self._last_epoch}"
            raise InvalidLogError(None, text)
        if not state.intact:
            raise InvalidLogError(None, "the node's stored promise is corrupt: checksum mismatch")
        if state.size != self.size:
            raise InvalidLogError(None, f"the stored size is {state.size}, but the log has {self.size} records")
