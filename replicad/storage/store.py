"""The log storage interface, and the checks shared by the SQLite store and the in-memory test store.

All methods block. The runtime performs all writes from a single thread. Other threads may read concurrently and see
only durable data.

Retention works in two phases: :meth:`Store.drop` advances the start offset, which hides the deleted records, and
:meth:`Store.sweep` later reclaims their space in small steps.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import NamedTuple, Protocol, TypeVar

from replicad.errors import CorruptionError, invariant
from replicad.log.base import Base
from replicad.log.batch import Append, Batch
from replicad.log.block import EncodedBlock, next_border
from replicad.log.erasure import Order, Orders
from replicad.log.limits import MAX_INT64
from replicad.log.order_book import OrderBook
from replicad.log.record import StoredRecord
from replicad.log.state import Membership, Stamps, StoreState
from replicad.log.streams import ALL_STREAMS, Streams
from replicad.log.tree import Hashes, Tree
from replicad.progress import Progress

T = TypeVar("T")

READ_THREADS = 2  # so that one slow read, such as a long List, does not block the others
MAX_KEY_OFFSETS = 4096  # the ID index only has to track this many records per source key
_READ_AHEAD_BYTES = 64 << 10  # avoids a separate read for each small block


class Readable(Protocol):
    """Read access to a log, from the daemon or from another process.

    Requesting a record below the start offset, ``begin``, raises OffsetExpired. The start offset never decreases.
    """

    @property
    def begin(self) -> int:
        """The start offset."""

    def base(self) -> Base | None:
        """Return the log base, or None if the log starts at offset 0."""

    def read(
        self,
        from_offset: int,
        *,
        max_bytes: int,
        until_offset: int = MAX_INT64,
        since_ms: int = 0,
        until_ms: int = MAX_INT64,
    ) -> list[Batch]:
        """Read complete batches in order, starting with the one that contains ``from_offset``.

        Args:
            from_offset: The first offset of interest.
            max_bytes: Stop once the bodies total at least this size. Pass 1 to read a single batch.
            until_offset: Stop before the first batch that starts at or after this offset.
            since_ms: Skip batches created before this Unix time.
            until_ms: Skip batches created at or after this Unix time.

        Returns:
            At least one batch if any match, or an empty list at the end of the log.
        """

    def find_batch(
        self, from_offset: int, *, until_offset: int = MAX_INT64, since_ms: int = 0, until_ms: int = MAX_INT64
    ) -> Batch | None:
        """Return the first batch that :meth:`read` would return, without reading its body."""

    def offsets_during(self, offsets: range, *, times: range) -> range:
        """Trim ascending offsets to the first and last record that arrived within ``times``, in Unix milliseconds.

        A range that extends beyond the log is returned unchanged, because the missing records' times are unknown.
        """

    def blocks(self, ranges: Iterable[range], *, max_bytes: int) -> list[EncodedBlock]:
        """Read records without their leaves, which is several times faster than :meth:`read`.

        Args:
            ranges: Contiguous offset ranges, read in the order given.
            max_bytes: Stop once the block contents total at least this size. Pass 1 to read a single block.

        Returns:
            Blocks containing exactly the requested records. No block spans a multiple of BLOCK_RECORDS. The result
            stops short at the end of the log, or at a corrupt or deleted record after the first block.

        Raises:
            CorruptionError: The first record is corrupt.
            OffsetExpired: Retention has deleted the first record.
        """

    def records(self, offsets: Sequence[int]) -> Iterator[StoredRecord]:
        """Yield the records at ``offsets``, which must be in ascending order.

        Records are read lazily with little memory, so it is fine to request a long range and stop early. Iterate only
        in a thread that is allowed to block.

        Raises:
            CorruptionError: A record is corrupt, or an offset is beyond the end of the log.
            OffsetExpired: Retention has deleted a record.
        """

    def find_ids(self, ids: Sequence[str]) -> dict[str, int]:
        """Return the offset of each ID that exists in the log. Raises CorruptionError if corruption blocks a lookup."""

    def offsets_with_key(self, key: str, *, limit: int, streams: Streams = ALL_STREAMS) -> list[int]:
        """Return the sorted offsets of records that may have this source key (:mod:`replicad.log.source_ids`).

        The result occasionally includes false positives, so the caller must check each record's key and stream. If
        fewer than ``limit`` offsets are returned, they include every matching record in ``streams``.

        ``limit`` must not exceed MAX_KEY_OFFSETS. Raises CorruptionError.
        """

    def offsets_with_names(self, names: Sequence[str]) -> list[list[int]]:
        """Like :meth:`offsets_with_key`, but for the NAME of each of several IDs, and with MAX_KEY_OFFSETS as limit."""

    def last_id(self, start: str, stop: str, *, size: int) -> tuple[str, int] | None:
        """Return the greatest reserved ID in ``[start, stop)`` among the first ``size`` records, and its offset."""

    def check_unedited(self, offsets: range) -> None:
        """Check the batches in ``offsets`` for tampering that checksums cannot detect.

        Raises RootMismatchError if a batch, or the Merkle tree of the records before it, does not match the
        corresponding signed root. If a committed batch fails this check, :meth:`blocks` and :meth:`records` refuse to
        read the batch until it is repaired.
        """

    def root_at(self, size: int) -> bytes:
        """Return the Merkle root of the first ``size`` records, which must be on disk."""

    def with_tree(self, size: int, use: Callable[[Hashes], T]) -> T:
        """Call ``use``, passing it a function that looks up hashes in the stored Merkle tree, and return the result.

        The lookup function is valid only until ``use`` returns. ``size`` is the lowest tree size or record offset for
        which ``use`` will compute a root or proof.
        """


class Store(Readable, Protocol):
    """A node's on-disk log.

    1. Each write is a single transaction that is durable when the method returns and has no effect if it raises.
    2. Offsets have no gaps. The store does not reject duplicate IDs, because the master deduplicates them first.
    3. ``commit_size`` and ``promised_epoch`` never decrease, and ``commit_size <= size``.
    """

    def load(self) -> StoreState:
        """Return the node's startup state. Raises CorruptionError if the end of the log is corrupt."""

    def drop(self, base: Base) -> None:
        """Advance the start offset to ``base.begin``, unless it is already at or past that offset.

        The deleted records' disk space is reclaimed later by :meth:`sweep`. Raises InvariantError if the batch at the
        new start offset is not committed.
        """

    def install(self, base: Base, first: Append) -> None:
        """Replace the log with a log base and its first batch, which must be committed.

        Used when a node is missing records that the master has already deleted. Raises InvariantError if the log
        extends beyond the new start offset.
        """

    def sweep(self) -> bool:
        """Spend about 10 ms reclaiming space from deleted records. Return whether more work remains."""

    def sweep_ids(self, after: str) -> str | None:
        """Scan the next chunk of the reserved ID index and remove the IDs of deleted records.

        ``after`` is the ID at which the previous call stopped, or "" for the first call. Returns the ``after`` value
        for the next call, or None when the scan is complete.
        """

    def append(self, appends: Sequence[Append], *, commit_size: int) -> None:
        """Append batches in order, and advance the commit size to ``commit_size`` if that is higher.

        Raises DiskFullError or DiskFailedError if the write fails, and InvariantError if the first batch does not start
        at the end of the log.
        """

    @property
    def reusable_bytes(self) -> int:
        """The number of unused bytes inside the database file. Appends use this space before growing the file."""

    @property
    def spare_bytes(self) -> int:
        """The space that was left for posts when an append or :meth:`check_disk_space` last measured it."""

    @property
    def no_space(self) -> str:
        """The disk-full message if only the reserve was left at that time; otherwise ""."""

    def check_disk_space(self) -> None:
        """Raise DiskFullError if the disk has too little free space for posts."""

    def shrink_wal(self) -> str:
        """Shrink the write-ahead log to its normal size.

        Returns a warning message if another process prevents this, and "" otherwise. Call this periodically from the
        writer thread, even when the log is idle.
        """

    def set_promise(self, epoch: int, master: str, membership: Membership | None = None) -> None:
        """Persist a promise to follow ``master`` in ``epoch``, together with ``membership`` if specified.

        Raises InvariantError if the epoch is lower than the current promise or already promised to another node.
        """

    def stamps(self) -> Stamps:
        """Return the stored rollback counters, or the defaults for a new disk if they are missing or corrupt."""

    def set_stamps(self, stamps: Stamps, *, makes_partial: bool = False) -> None:
        """Replace the rollback counters.

        If ``makes_partial`` is set, also mark the node as recovering in the same transaction.
        """

    def set_commit_size(self, commit_size: int) -> None:
        """Advance the commit size, ignoring lower values. Raises InvariantError if it exceeds the log size."""

    def truncate(self, size: int) -> Tree:
        """Truncate the log to ``size`` records and return the resulting tree.

        The caller must quarantine the records first. Raises InvariantError if ``size`` is not a batch boundary or is
        below the commit size.
        """

    def verified_batches(self, from_offset: int, *, max_bytes: int, until_offset: int = MAX_INT64) -> list[Batch]:
        """Like :meth:`read`, but also treat a batch as corrupt if its records do not match its signed root.

        Use this when sending batches to a recipient that verifies them. With :meth:`read`, the recipient would keep
        rejecting a modified batch, and this node would never discover that the batch needs repair.
        """

    def next_intact(self, offset: int) -> int:
        """Return the offset of the first intact batch after ``offset``, or the log size if there is none."""

    def close(self) -> None: ...


class Corruption(NamedTuple):
    """Corruption found in the log or in data derived from it."""

    offset: int  # first affected record
    reason: str  # must not quote record data, even IDs, because callers without read access see it in the status
    append: Append | None = None  # the batch, if only its index entries or tiles are corrupt


@dataclass(frozen=True, slots=True)
class ScrubStep:
    """The result of one scrub step. All records below ``tree.size`` are intact."""

    tree: Tree  # covers the intact records
    bodies: int  # bytes checked
    fault: Corruption | None  # found at ``tree.size``


class DuplicateStep(NamedTuple):
    """The result of checking part of the ID index for duplicates."""

    read_bytes: int
    duplicates: tuple[Corruption, ...]  # records that repeat an earlier ID, which cannot be repaired


@dataclass(frozen=True, slots=True)
class Gap:
    """A corrupt offset range ``[start, end)``, bounded by intact batches or the ends of the log."""

    start: int
    end: int
    last_epoch: int  # epoch of the preceding batch, or 0 if there is none
    after: Batch | None  # the intact batch that starts at ``end``
    root: bytes | None = None  # the signed root at size ``end``, if it is still readable


class FilteringStore(Protocol):
    """A store that speeds up ``find_ids`` with in-memory Bloom filters. Results never depend on the filters."""

    memory_limit_bytes: int  # of the process; the filters use a fixed share of it

    @property
    def filter_capacity(self) -> int:
        """The number of retained records up to which all filters fit in memory."""

    def filter_progress(self) -> Progress | None:
        """Return how many filters have been built, or None if no work remains. Does not access the disk."""

    def build_filters(self) -> None:
        """Build filters for a few milliseconds. Call this from one thread at a time. Raises StorageError."""


class IdRepair(Protocol):
    """One pass that finds and rebuilds corrupt ID index buckets. Repairing all of them may take several passes."""

    @property
    def rows(self) -> list[int]:
        """The corrupt bucket rows found so far."""

    def step(self) -> bool:
        """Perform a few milliseconds of read-only repair work and return whether more remains.

        Raises CorruptionError if a record is corrupt.
        """

    def write(self) -> None:
        """Write the rebuilt buckets. Call this from the writer thread after the last step."""


class RepairableStore(Store, Protocol):
    """A store that can detect and repair on-disk corruption."""

    order_book: OrderBook  # authorizes the erased records in a peer's copy; see ErasableStore

    @property
    def log_id(self) -> int:
        """The log ID, which is available even if :meth:`load` detects corruption."""

    def scrub_step(self, tree: Tree, *, until: int, max_bytes: int) -> ScrubStep:
        """Check the batches starting at offset ``tree.size``.

        Stops at offset ``until``, after ``max_bytes`` bytes or RANGE_RECORDS records, or at the first corrupt batch.
        Raises IdIndexCorruptionError if an ID index bucket must be repaired first.
        """

    def duplicate_ids(self) -> Iterator[DuplicateStep]:
        """Search the ID index for IDs that are stored twice, in steps of a few milliseconds.

        No transaction stays open between steps. Iteration raises CorruptionError if the index must be repaired first.
        """

    def repair_state(self) -> None:
        """Repair the stored promise, log size and commit size by rewriting them from their in-memory copies.

        Call this from the writer thread after a read has raised PromiseLostError. Raises CorruptionError if the
        database file's structure is corrupt.
        """

    def id_repair(self) -> IdRepair:
        """Start a pass that checks and repairs the ID index."""

    def gap_at(self, offset: int) -> Gap:
        """Return the corrupt range around the batch containing ``offset``, which is assumed to be corrupt."""

    def tree_at(self, size: int) -> Tree:
        """Return the Merkle tree of the first ``size`` records.

        Raises CorruptionError if the tree's root does not match the signed root.
        """

    def replace(self, gap: Gap, appends: Sequence[Append]) -> None:
        """Replace a corrupt range with verified batches, including their index entries and tiles.

        Raises:
            InvariantError: The batches do not fill the gap exactly.
            CorruptionError: The file structure is corrupt, or the corrupt records may be uncommitted and could
                therefore differ from those on other nodes.
            DiskFullError: The disk is full.
            DiskFailedError: The disk has failed.
        """


class ErasableStore(RepairableStore, Protocol):
    """A store that enforces erasure orders.

    Attributes:
        order_book: The node's orders. Only :meth:`use_orders` replaces it.
        applied_orders: The scrub reports content that these orders cover.
    """

    applied_orders: Orders

    def stored_orders(self) -> list[Order]:
        """Return the orders on disk, skipping corrupt ones."""

    def store_orders(self, orders: Sequence[Order], *, unchanged: int = 0) -> None:
        """Replace the orders on disk, unless ``orders`` is empty. This raises the schema version.

        The first ``unchanged`` orders are already stored. Skipping them keeps a large book from delaying appends.
        """

    def use_orders(self, book: OrderBook) -> None:
        """Treat erased records that the book does not know as corrupt, and erase its records in :meth:`replace`."""

    def verified_append(self, offset: int) -> Append:
        """Return the batch containing ``offset``, checked against its root. Raises CorruptionError, OffsetExpired."""

    def erase(self, append: Append, orders: Orders) -> None:
        """Rewrite a committed batch from :meth:`verified_append` without the covered content. Raises StorageError."""

    def empty_wal(self) -> bool:
        """Remove overwritten content from the database file and its WAL. Return False if that must be retried."""


def head_at(log: Readable, offset: int) -> Batch:
    """Like :func:`batch_at`, but without reading the body."""
    batch = log.find_batch(offset)
    if batch is None:
        raise _missing_batch(offset)
    return batch


def batch_at(log: Readable, offset: int) -> Batch:
    """Return the batch containing ``offset``. Raises CorruptionError if it is missing, or OffsetExpired."""
    batches = log.read(offset, max_bytes=1)
    if not batches:
        raise _missing_batch(offset)
    return batches[0]


def records_from_blocks(log: Readable, offsets: Sequence[int]) -> Iterator[StoredRecord]:
    """Implement :meth:`Readable.records`, reading each block once and computing only the requested leaves."""
    start = 0  # index of the next offset to yield
    while start < len(offsets):
        # Read through the last requested offset that could be in the same block.
        last_offset = offsets[bisect_left(offsets, next_border(offsets[start]), start) - 1]
        blocks = log.blocks([range(offsets[start], last_offset + 1)], max_bytes=_READ_AHEAD_BYTES)
        if not blocks:
            raise _missing_batch(offsets[start])
        for encoded in blocks:
            with parsing_block(encoded.first_offset):
                block = encoded.decode()
            stop = bisect_left(offsets, block.end, start)
            for offset in offsets[start:stop]:
                yield block.cut(offset, offset + 1).records().at(0, offset=offset)
            start = stop


def corrupt_block(offset: int, why: ValueError) -> CorruptionError:
    """Build the error for a corrupt block containing ``offset``."""
    return CorruptionError(f"the block containing offset {offset} is corrupt: {why}", offset=offset)


@contextmanager
def parsing_block(offset: int) -> Iterator[None]:
    """Convert a ValueError from parsing the stored block containing ``offset`` into CorruptionError."""
    try:
        yield
    except ValueError as exc:
        raise corrupt_block(offset, exc) from exc


def _missing_batch(offset: int) -> CorruptionError:
    return CorruptionError(f"no batch contains offset {offset}", offset=offset)


def check_appends(appends: Sequence[Append], *, size: int, commit_size: int) -> int:
    """Check that the batches extend a log of ``size`` records and return the new size. Raises InvariantError."""
    end = size
    for append in appends:
        batch = append.batch
        invariant(
            batch.first_offset == end, f"the batch starts at offset {batch.first_offset}, but the log ends at {end}"
        )
        ids = len(append.ids)
        invariant(ids == batch.count >= 1, f"the batch at offset {end} has {batch.count} records but {ids} IDs")
        end = batch.end
    invariant(commit_size <= end, f"commit size {commit_size} exceeds the log's size {end}")
    return end


def check_promise(epoch: int, master: str, *, promised_epoch: int, promised_to: str) -> None:
    """Raise InvariantError if the promised epoch would decrease or one epoch would be promised to two nodes."""
    invariant(
        epoch > promised_epoch or (epoch, master) == (promised_epoch, promised_to),
        f"cannot promise epoch {epoch} to {master!r} after promising epoch {promised_epoch} to {promised_to!r}",
    )


def check_drop(base: Base, *, commit_size: int) -> None:
    """Raise InvariantError if retention would delete uncommitted records or leave no committed record in the log."""
    invariant(
        base.begin < commit_size, f"cannot delete below offset {base.begin}: only {commit_size} records are committed"
    )


def check_install(base: Base, first: Append, *, size: int) -> int:
    """Check that a log base can be installed, and return the resulting log size.

    Raises InvariantError if the existing log extends beyond the new start offset.
    """
    invariant(size <= base.begin, f"a log base at offset {base.begin} cannot replace a log of {size} records")
    return check_appends([first], size=base.begin, commit_size=0)


def check_truncate(size: int, *, log_size: int, commit_size: int) -> None:
    """Check that no committed record is deleted. Raises InvariantError."""
    invariant(
        commit_size <= size <= log_size,
        f"cannot truncate to {size}: the log has {log_size} records, of which {commit_size} are committed",
    )
