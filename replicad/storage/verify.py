"""Verify a log offline using only public keys, without trusting or modifying the data directory.

There are two levels of assurance:

1. The log is *intact* if the retained batches pass :mod:`replicad.log.range_check`, and the indexes and stored tree
   match them exactly. If the start offset is above 0, the log must also contain the retention record that authorized
   deleting the older records. Likewise, every erased record requires an erasure record or a trusted order.
2. Anyone with a single node's key can forge an intact log, so records are *verified* only if they are covered by a
   checkpoint signed by a majority (:mod:`replicad.storage.trust_anchors`).

Worker processes check parts of the log in parallel. Each part starts from the stored tree, which is not verified yet,
so its result counts only if it starts at the root with which the previous part ended. If a part does not count, or its
worker fails for any reason, this process checks it again. Faults are therefore found and reported in offset order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from typing import TypeVar, cast

from replicad.errors import PromiseLostError, StorageError, VerificationError
from replicad.log.base import tree_of
from replicad.log.erasure import NO_CHAIN, Erasure
from replicad.log.keyring import Keyring
from replicad.log.order_book import OrderBook
from replicad.log.tree import Tree, root_at
from replicad.process.workers import worker_count, worker_pool
from replicad.progress import Progress, ReportProgress, ignore_progress
from replicad.storage.errors import translated
from replicad.storage.lock import DirectoryLock
from replicad.storage.sqlite import database
from replicad.storage.sqlite.ids.repair import bucket_ranges
from replicad.storage.sqlite.inspection import Inspection, InvalidLogError, Part, SignerRun, Verified, inspecting
from replicad.storage.sqlite.steps import Signatures
from replicad.storage.store import Corruption
from replicad.storage.trust_anchors import NO_PROOF, NO_TRUST_ANCHORS, TRUNCATED, Proof, TrustAnchors

T = TypeVar("T")

_MIN_PARTS_PER_WORKER = 2  # starting a worker takes about as long as checking one part


@dataclass(frozen=True, slots=True)
class Violation:
    """The reason that a log failed verification."""

    offset: int | None  # first invalid batch, block or entry; None if no particular record is affected
    reason: str
    unknown_key: bool = False  # no known key matches the signature, so it is forged or a key is missing
    check: str = ""  # name of the failed checkpoint check; "" if the log is corrupt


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
    trust_anchors: TrustAnchors = NO_TRUST_ANCHORS,
    all_signatures: bool = False,
    progress: ReportProgress = ignore_progress,
) -> VerificationReport:
    """Verify a log's records, roots, signatures, indexes and tiles, then compare it against checkpoints.

    Memory use does not depend on the number of records.

    Args:
        data_dir: A stopped node's data directory, a copy of one, or a backup file.
        cluster: The expected cluster name.
        keyring: The public keys of all nodes that may have signed batches, and the erasure keys, if known.
        trust_anchors: The operator's policy and checkpoints.
        all_signatures: Check the root and signature of every batch instead of a sample, which is much slower.
        progress: Receives progress reports.

    Returns:
        A report, even if the log is invalid.

    Raises:
        DataDirectoryError: The log is missing, cannot be opened, is in use by a daemon, belongs to another cluster,
            or has an unsupported schema version.
        CorruptionError: The database is completely unreadable.
    """
    signatures = Signatures(cluster, keyring.accepting_erased(), all_signatures)
    with locked_database(data_dir) as path:
        return _verify_file(path, signatures, keyring.order_book(), trust_anchors, progress=progress)


@contextmanager
def locked_database(data_dir: Path) -> Iterator[Path]:
    """Yield the database file of a backup or a stopped node, and keep that node from starting meanwhile."""
    path = database.existing_database(data_dir)
    if path == data_dir:  # a backup, which no daemon can be using
        database.check_backup(path, may_have_wal=path.resolve().name == database.DATABASE_NAME)
        yield path
    else:
        with closing(DirectoryLock(data_dir, shared=True)):
            yield path


def _verify_file(
    path: Path,
    signatures: Signatures,
    order_book: OrderBook,
    trust_anchors: TrustAnchors,
    *,
    progress: ReportProgress,
) -> VerificationReport:
    """Verify a database file, recording the first error as the report's fault."""
    with inspecting(path, cluster=signatures.cluster) as stored:
        verification = _Verification(path, stored, signatures, order_book)
        try:
            with translated(f"read {path}"):
                verification.check_intact(progress)
                verification.prove(trust_anchors)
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


@cache
def _opened(path: Path, cluster: str) -> tuple[Inspection, AbstractContextManager[Inspection]]:
    """Open the database once per worker process. It stays open for as long as the context manager exists."""
    manager = inspecting(path, cluster=cluster)
    stored = manager.__enter__()
    stored.start()
    return stored, manager


def _run_in_worker(path: Path, cluster: str, check: Callable[[Inspection], T]) -> T | None:
    try:
        stored, _ = _opened(path, cluster)
        return check(stored)
    except InvalidLogError:  # cannot be unpickled, which would break the pool
        return None


class _Verification:
    """One pass over the log. Its attributes describe the records that have been verified so far."""

    def __init__(self, path: Path, stored: Inspection, signatures: Signatures, order_book: OrderBook) -> None:
        self._path = path
        self._stored = stored
        self._signatures = signatures
        self._order_book = order_book
        self._verified = Verified(Tree())
        self._proof = NO_PROOF

    @property
    def size(self) -> int:
        """The offset of the first unverified record."""
        return self._verified.tree.size

    def check_intact(self, progress: ReportProgress) -> None:
        """Verify the log. Raises InvalidLogError for the first fault."""
        stored = self._stored
        stored.start()
        self._verified.tree = tree_of(stored.base)
        parts = stored.parts()
        with worker_pool(min(worker_count(), len(parts) // _MIN_PARTS_PER_WORKER)) as submit:

            def start(check: Callable[[Inspection], T]) -> Callable[[], T | None]:
                task = partial(_run_in_worker, self._path, self._signatures.cluster, check)
                return cast("Callable[[], T | None]", submit(task))

            structure = start(Inspection.check_structure)  # first, because it cannot be divided
            check_part = partial(Inspection.check_part, signatures=self._signatures)
            part_results = {offsets: start(partial(check_part, offsets=offsets)) for offsets in parts}
            bucket_results = {
                numbers: start(partial(Inspection.check_buckets, numbers=numbers)) for numbers in bucket_ranges()
            }
            self._check_batches(part_results, progress)
            self._check_surplus_rows()
            self._check_buckets(bucket_results, progress)
            progress(Progress("checking the file structure"))
            if (complaint := structure() or stored.check_structure()) != "ok":
                raise InvalidLogError(None, f"the database file is corrupt: {complaint}")

    def _check_batches(self, results: dict[range, Callable[[], Part | None]], progress: ReportProgress) -> None:
        stored = self._stored
        verified = self._verified
        end = stored.state.size if stored.state.intact else stored.begin  # not verified yet
        try:
            for offsets in list(results):
                part = results.pop(offsets)()
                if part and (part.root_before, part.epoch_before) == (verified.tree.root(), verified.last_epoch):
                    verified.extend(part.verified)
                else:
                    stored.check_batches(verified, until=offsets.stop, signatures=self._signatures)
                progress(Progress("verifying", self.size - stored.begin, end - stored.begin))
            stored.check_surplus_tiles(verified)
        except InvalidLogError:
            # Report the lowest invalid offset, which could be an orphaned index entry within the valid prefix.
            stored.check_surplus_ids(verified, last_offset=self.size - 1)
            raise

    def _check_surplus_rows(self) -> None:
        stored = self._stored
        stored.check_surplus_ids(self._verified)
        if stored.base and self._verified.retention_record_offset is None:
            why = "older records were removed, or the node has not caught up since receiving the log base"
            raise InvalidLogError(
                None, f"the log starts at offset {stored.begin} without a matching retention record: {why}"
            )
        stored.check_surplus_batches(self._verified.batches)
        self._check_state()
        stored.check_surplus_blocks(self.size)

    def _check_buckets(
        self, results: dict[range, Callable[[], list[Corruption] | None]], progress: ReportProgress
    ) -> None:
        duplicates = []
        for count, (numbers, result) in enumerate(results.items(), start=1):
            found = result()
            duplicates += self._stored.check_buckets(numbers) if found is None else found
            progress(Progress("checking the indexes", count, len(results), unit=""))
        if first := min(duplicates, default=None):
            raise InvalidLogError(first.offset, first.reason)

    def prove(self, trust_anchors: TrustAnchors) -> None:
        """Compare the intact log against checkpoints. Raises VerificationError."""
        begin = self._stored.begin
        hashes = self._stored.tree_hashes(self.size)
        self._proof = trust_anchors.prove(
            self._stored.note, sizes=range(begin, self.size + 1), root_at=partial(root_at, hashes)
        )
        # An attacker with one node's key could delete old records and append a retention record to cover it up.
        retention_offset = self._verified.retention_record_offset
        if self._proof.cosigned and retention_offset is not None and retention_offset >= self._proof.size:
            text = f"the log starts at offset {begin}, but no checkpoint covers the matching retention record"
            raise VerificationError(
                "begin",
                f"{text}: either older records were removed without authorization, or you need a newer checkpoint",
            )

    def check_erasures(self) -> None:
        """Collect the log's orders, and check that every erased record is authorized. Raises VerificationError."""
        audit = self._verified.erasure_audit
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
        verified = self._verified
        return VerificationReport(
            cluster=self._signatures.cluster,
            node=self._stored.node,
            records=self.size,
            batches=verified.batches,
            epochs=len({run.epoch for run in verified.signers}),
            last_epoch=verified.last_epoch,
            root=verified.tree.root(),
            commit_size=self._stored.state.commit_size,
            fault=violation,
            signers=tuple(verified.signers),
            proof=self._proof,
            begin=self._stored.begin,
            erasures=tuple(verified.erasure_audit.erasures),
            erased_records=verified.erasure_audit.erased_records,
            order_book=self._order_book,
        )

    def _check_state(self) -> None:
        """Check that the stored commit size and promise are consistent with the log."""
        state = self._stored.state
        last_epoch = self._verified.last_epoch
        if not 0 <= state.commit_size <= self.size:
            text = f"the commit size is {state.commit_size}, but the log has {self.size} records"
            raise InvalidLogError(self.size, text)
        if state.promised_epoch < last_epoch:
            text = f"the promised epoch is {state.promised_epoch}, but the last record has epoch {last_epoch}"
            raise InvalidLogError(None, text)
        if not state.intact:
            raise InvalidLogError(None, "the node's stored promise is corrupt: checksum mismatch")
        if state.size != self.size:
            raise InvalidLogError(None, f"the stored size is {state.size}, but the log has {self.size} records")
