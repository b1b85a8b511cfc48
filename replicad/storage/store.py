"""The interface of a node's log on disk, and the checks that the SQLite store and the tests' memory store share.

All calls block. The runtime makes the writing calls from one thread; reading calls may come from other threads at the
same time, and see only what is on disk.

The terms:

- An *offset* is the position of a record, from 0. A *size* is a number of records, counted from offset 0.
- The *commit size* is the number of records that a majority of the nodes is known to have. These never change.
- The *promise* is the highest epoch (a master's term) that this node has accepted, with the master of that epoch.
- Retention *drops* old records, after a *retain record* in the log has allowed it. The *begin* is the oldest offset
  that is kept, and the *base* stands for all records below it. A *sweep* deletes them later, in small steps.
- A *scrub* reads the whole log to find damage. *Tiles* are the stored hashes of the Merkle tree.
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
from replicad.log.limits import MAX_INT64
from replicad.log.record import StoredRecord
from replicad.log.state import Membership, Stamps, StoreState
from replicad.log.streams import ALL_STREAMS, Streams
from replicad.log.tree import Hashes, Tree

T = TypeVar("T")

READ_THREADS = 2  # so that one slow read, such as a long List, does not block the others
MAX_KEY_OFFSETS = 4096  # the index of ids need not know more records with one key
_READ_AHEAD_BYTES = 64 << 10  # so that small blocks do not cost one read each


class Readable(Protocol):
    """A log that can be read, also by another process than its node.

    Reads ignore all records below ``begin``, which never decreases. They raise OffsetExpired for such an offset.
    """

    @property
    def begin(self) -> int:
        """The oldest offset that is kept."""

    def base(self) -> Base | None:
        """Return the base; None if the log begins at offset 0."""

    def read(
        self,
        from_offset: int,
        *,
        max_bytes: int,
        until_offset: int = MAX_INT64,
        since_ms: int = 0,
        until_ms: int = MAX_INT64,
    ) -> list[Batch]:
        """Read whole batches in order, beginning with the one that contains ``from_offset``.

        Args:
            from_offset: The first offset of interest.
            max_bytes: The read ends once the bodies have so many bytes. So 1 reads one batch.
            until_offset: The read ends before a batch that begins at or above this offset.
            since_ms: Batches from before this time are skipped. Times are in ms since 1970.
            until_ms: Batches from this time on are skipped.

        Returns:
            At least one batch if any matches; [] at the end of the log.
        """

    def find_batch(
        self, from_offset: int, *, until_offset: int = MAX_INT64, since_ms: int = 0, until_ms: int = MAX_INT64
    ) -> Batch | None:
        """Return the first batch that :meth:`read` would return, but with an empty body. This reads no record."""

    def blocks(self, ranges: Iterable[range], *, max_bytes: int) -> list[EncodedBlock]:
        """Read records without their leaves, which is several times as fast as :meth:`read`.

        Args:
            ranges: Ranges of offsets, each with the step 1. They are read in the given order.
            max_bytes: The read ends once the contents have so many bytes. So 1 reads one block.

        Returns:
            Blocks with exactly the records of the ranges, none across a multiple of BLOCK_RECORDS. The list ends early
            at the end of the log, and before damaged or dropped records if it has a block by then.

        Raises:
            CorruptionError: The first record is damaged.
            OffsetExpired: The first record was dropped.
        """

    def records(self, offsets: Sequence[int]) -> Iterator[StoredRecord]:
        """Yield the records at these offsets, which must ascend.

        It reads while the caller iterates, and keeps little in memory. So a caller may ask for a long range and stop
        early, and must iterate in a thread that may block.

        Raises:
            CorruptionError: A record is damaged, or the log ends before its offset.
            OffsetExpired: A record was dropped.
        """

    def find_ids(self, ids: Sequence[str]) -> dict[str, int]:
        """Return the offsets of those ids that are in the log. Raises CorruptionError if it cannot tell for one."""

    def offsets_with_key(self, key: str, *, limit: int, streams: Streams = ALL_STREAMS) -> list[int]:
        """Return offsets of records that may be a source's events with this key (:mod:`replicad.log.source_ids`).

        They ascend. If they are fewer than ``limit``, which is at most MAX_KEY_OFFSETS, no other record of ``streams``
        has the key. Rarely one has another key or stream, so the caller must look at the records. Raises CorruptionError.
        """

    def last_id(self, start: str, stop: str, *, size: int) -> tuple[str, int] | None:
        """Return the greatest reserved id from ``start`` up to ``stop`` below offset ``size``, and its offset."""

    def root_at(self, size: int) -> bytes:
        """Return the root of the tree over the first ``size`` records, which must be on disk."""

    def with_tree(self, size: int, use: Callable[[Hashes], T]) -> T:
        """Call ``use`` with the hashes of the stored Merkle tree, which are valid only during that call.

        ``size`` is the lowest size or offset for which it needs a root or a proof. Returns the result of ``use``.
        """


class Store(Readable, Protocol):
    """A node's log on its disk.

    1. Every writing call is one transaction. It is on disk when the call returns; if the call raises, nothing changed.
    2. Offsets have no gaps. The store does not refuse an id that it has already: the master looks each one up first.
    3. ``commit_size`` and ``promised_epoch`` never decrease, and ``commit_size <= size``.
    """

    def load(self) -> StoreState:
        """Return the state from which the node starts. Raises CorruptionError if the end of the log is damaged."""

    def drop(self, base: Base) -> None:
        """Make the log begin at this base, unless it begins there or later. :meth:`sweep` then frees the space.

        Raises InvariantError if the batch at that begin is not committed.
        """

    def install(self, base: Base, first: Append) -> None:
        """Replace the log by a base and its first batch, which is committed.

        This is for a node that lacks records which the master has dropped. Raises InvariantError unless the log ends at
        or below that begin.
        """

    def sweep(self) -> bool:
        """Delete some dropped records, in about 10 ms. Return whether more are left."""

    def sweep_ids(self, after: str) -> str | None:
        """Look at some of the reserved ids that sort after ``after``, and delete those of dropped records.

        Begin with "". Returns the ``after`` of the next call; None at the end.
        """

    def append(self, appends: Sequence[Append], *, commit_size: int) -> None:
        """Append batches in order, and raise the commit size to ``commit_size`` if that is higher.

        Raises DiskFullError; DiskFailedError; InvariantError if the first batch does not begin at the end of the log.
        """

    @property
    def reusable_bytes(self) -> int:
        """The free space within the store's file, which appends use first."""

    def check_disk_space(self) -> None:
        """Raise DiskFullError if the disk has too little free space to append records."""

    def shrink_wal(self) -> str:
        """Shrink the write-ahead log to its usual size. Return "", or what prevents it and the remedy.

        This is a writing call. Call it regularly, also while nothing else is written.
        """

    def set_promise(self, epoch: int, master: str, membership: Membership | None = None) -> None:
        """Store the promise to follow ``master`` in ``epoch``, and no lower epoch; with it ``membership``, if given.

        Raises InvariantError if the epoch is lower than the promised one, or is promised to another node.
        """

    def stamps(self) -> Stamps:
        """Return the stored stamps; those of a new disk if they are missing or damaged."""

    def set_stamps(self, stamps: Stamps, *, makes_partial: bool = False) -> None:
        """Replace the stamps. With ``makes_partial``, the same transaction makes this node a partial member."""

    def set_commit_size(self, commit_size: int) -> None:
        """Raise the commit size; a lower one changes nothing. Raises InvariantError if it is above ``size``."""

    def truncate(self, size: int) -> Tree:
        """Delete all records at ``size`` and beyond, and return the tree over the others.

        The caller must copy the records to quarantine first. Raises InvariantError if no batch begins at ``size``, or
        if it is below the commit size.
        """

    def verified_batches(self, from_offset: int, *, max_bytes: int, until_offset: int = MAX_INT64) -> list[Batch]:
        """Like :meth:`read`, but a batch also counts as damaged if its records do not give its signed root.

        This is for batches whose receiver verifies them. It would refuse an edited one again and again, and this node
        would not learn that it needs a repair.
        """

    def check_unedited(self, offsets: range) -> None:
        """Raise RootMismatchError if a batch with these offsets, or the tree before it, lacks its signed root.

        Checksums do not show such an edit. Once it is found in a committed batch, :meth:`blocks` and :meth:`records`
        refuse that batch until it is repaired.
        """

    def next_intact(self, offset: int) -> int:
        """Return the offset of the first undamaged batch after ``offset``; the log's size if there is none."""

    def close(self) -> None: ...


class Corruption(NamedTuple):
    """Damage in the log, or in data that is derived from it."""

    offset: int  # of the first affected record
    reason: str  # it quotes no record, not even an id: callers who may not read it see this in the status
    append: Append | None = None  # the batch, if it is intact and only its indexes or tiles are damaged


@dataclass(frozen=True, slots=True)
class ScrubStep:
    """The result of one step: all records below ``tree.size`` are intact."""

    tree: Tree  # over the intact records
    bodies: int  # bytes checked
    fault: Corruption | None  # found at ``tree.size``
    duplicates: tuple[Corruption, ...] = ()  # records with the id of an earlier one; nothing can repair that


@dataclass(frozen=True, slots=True)
class Gap:
    """The damaged offsets ``start`` to ``end - 1``, between intact batches or the log's ends."""

    start: int
    end: int
    last_epoch: int  # of the batch before; 0 for none
    after: Batch | None  # the intact batch that begins at ``end``
    root: bytes | None = None  # that was signed for ``end`` records, if the damage has spared it


class IdRepair(Protocol):
    """A search for damaged buckets of the index of ids, and their repair. It may leave some for the next one."""

    @property
    def rows(self) -> list[int]:
        """The damaged buckets that were found so far."""

    def step(self) -> bool:
        """Read for a few milliseconds. Return whether more steps are needed. Raises CorruptionError for a record."""

    def write(self) -> None:
        """Write the rebuilt buckets, after the last step. This is a writing call."""


class RepairableStore(Store, Protocol):
    """A store that can find and replace records that the disk has damaged."""

    @property
    def log_id(self) -> int:
        """The id of the log, which is known even if :meth:`load` finds damage."""

    def scrub_step(self, tree: Tree, *, until: int, max_bytes: int) -> ScrubStep:
        """Check the batches that follow ``tree``. Stop at offset ``until``, after ``max_bytes``, or at damage.

        Raises IdIndexCorruptionError if a bucket must be repaired first.
        """

    def repair_state(self) -> None:
        """Write the promise and the sizes again from memory, after a read has raised PromiseLostError.

        This is a writing call. Raises CorruptionError if the structure of the file is damaged.
        """

    def id_repair(self) -> IdRepair:
        """Begin a check and repair of the index of ids."""

    def gap_at(self, offset: int) -> Gap:
        """Return the damaged range around the batch with ``offset``, which counts as damaged."""

    def tree_at(self, size: int) -> Tree:
        """Return the tree over the first ``size`` records. Raises CorruptionError if it lacks the signed root."""

    def replace(self, gap: Gap, appends: Sequence[Append]) -> None:
        """Replace a damaged range by verified batches, with their entries in the indexes and tiles.

        Raises InvariantError if the batches do not fill the gap exactly. Raises CorruptionError if the structure of the
        file is damaged, or if the damaged records may not have been committed, because then they may differ from other
        nodes'. Raises DiskFullError, DiskFailedError.
        """


def head_at(log: Readable, offset: int) -> Batch:
    """Like :func:`batch_at`, but with an empty body. This reads no record."""
    batch = log.find_batch(offset)
    if batch is None:
        raise _missing_batch(offset)
    return batch


def batch_at(log: Readable, offset: int) -> Batch:
    """Return the batch that contains this offset. Raises CorruptionError if there is none; OffsetExpired."""
    batches = log.read(offset, max_bytes=1)
    if not batches:
        raise _missing_batch(offset)
    return batches[0]


def records_from_blocks(log: Readable, offsets: Sequence[int]) -> Iterator[StoredRecord]:
    """Implement :meth:`Readable.records`. Each block is read once, and only these records get their leaves."""
    start = 0  # the index of the first offset that was not yielded yet
    while start < len(offsets):
        # Read up to the last offset that the same block can have.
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
    """Return the error for the block with this offset."""
    return CorruptionError(f"the block with offset {offset} is damaged: {why}", offset=offset)


@contextmanager
def parsing_block(offset: int) -> Iterator[None]:
    """Raise CorruptionError if the code inside finds that the stored block with this offset is malformed."""
    try:
        yield
    except ValueError as exc:
        raise corrupt_block(offset, exc) from exc


def _missing_batch(offset: int) -> CorruptionError:
    return CorruptionError(f"no batch holds offset {offset}", offset=offset)


def check_appends(appends: Sequence[Append], *, size: int, commit_size: int) -> int:
    """Check that the batches continue a log of ``size`` records, and return its new size. Raises InvariantError."""
    end = size
    for append in appends:
        batch = append.batch
        invariant(batch.first_offset == end, f"a batch begins at offset {batch.first_offset}, the log ends at {end}")
        ids = len(append.ids)
        invariant(ids == batch.count >= 1, f"the batch at offset {end} has {batch.count} records and {ids} ids")
        end = batch.end
    invariant(commit_size <= end, f"commit size {commit_size} exceeds the log's size {end}")
    return end


def check_promise(epoch: int, master: str, *, promised_epoch: int, promised_to: str) -> None:
    """Check that no lower epoch is promised, and each epoch to only one node. Raises InvariantError."""
    invariant(
        epoch > promised_epoch or (epoch, master) == (promised_epoch, promised_to),
        f"epoch {epoch} is promised to {master!r}, after epoch {promised_epoch} to {promised_to!r}",
    )


def check_drop(base: Base, *, commit_size: int) -> None:
    """Check that only committed records are dropped, and never all. Raises InvariantError."""
    invariant(base.begin < commit_size, f"drop below {base.begin}: only {commit_size} records are committed")


def check_install(base: Base, first: Append, *, size: int) -> int:
    """Check that a base replaces no record from its begin on, and return the new size. Raises InvariantError."""
    invariant(size <= base.begin, f"a base for offset {base.begin} cannot replace a log of {size} records")
    return check_appends([first], size=base.begin, commit_size=0)


def check_truncate(size: int, *, log_size: int, commit_size: int) -> None:
    """Check that no committed record is deleted. Raises InvariantError."""
    invariant(
        commit_size <= size <= log_size,
        f"truncate to {size}: the log has {log_size} records, of which {commit_size} are committed",
    )
