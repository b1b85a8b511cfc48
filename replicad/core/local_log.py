"""A node's view of its own log: how much is appended, on disk and committed, and its newest batches.

    0 ...... begin ...... commit_size ...... stored_size ...... tip
      dropped      on a majority       on this disk      only in memory

A *root* is the hash of the Merkle tree over all records below some size. Each epoch, the term of one master, begins
with a record that names its voters. This module holds only what is in memory; the machines keep it in step with the
disk.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from replicad.errors import CorruptionError, invariant
from replicad.log.batch import Append, Batch
from replicad.log.state import EpochRecord, Membership, StoreState
from replicad.log.tree import EMPTY_ROOT, Tree
from replicad.log.voters import EpochLists, VoterList, lists_in_force, parse_lists

NO_EPOCH_OFFSET = -1  # the log has no epoch record; it compares as less than every size


class RecentBatches:
    """The newest batches in memory, so that workers that are in sync need no reads from disk.

    1. Batches are consecutive and end at the log's tip.
    2. A batch is dropped only when it is on disk and more than ``limit_bytes`` of bodies are held.
    """

    __slots__ = ("_batches", "_by_offset", "_limit_bytes", "size_bytes")

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self.size_bytes = 0  # of the bodies held
        self._batches: deque[Batch] = deque()
        self._by_offset: dict[int, Batch] = {}

    def add(self, batch: Batch) -> None:
        self._batches.append(batch)
        self._by_offset[batch.first_offset] = batch
        self.size_bytes += len(batch.body)

    def trim(self, *, stored_size: int) -> Batch | None:
        """Drop the oldest batches on disk until the rest is within the limit. Return the last one that was dropped."""
        oldest = None
        while self.size_bytes > self._limit_bytes and self._batches[0].end <= stored_size:
            oldest = self._batches.popleft()
            del self._by_offset[oldest.first_offset]
            self.size_bytes -= len(oldest.body)
        return oldest

    def beginning_at(self, offset: int) -> Batch | None:
        return self._by_offset.get(offset)

    def root_at(self, size: int) -> bytes | None:
        """Return the tree's root at ``size`` if one of these batches ends there."""
        for batch in reversed(self._batches):
            if batch.end == size:
                return batch.root
        return None

    def clear(self) -> None:
        self._batches.clear()
        self._by_offset.clear()
        self.size_bytes = 0


@dataclass(slots=True)
class LocalLog:
    """The local log: begin <= commit_size <= stored_size <= tip; the first two never decrease."""

    tree: Tree  # over all appended records, on disk or not
    stored_size: int
    commit_size: int
    last_epoch: int  # of the last appended record; 0 for an empty log
    recent: RecentBatches
    epoch_offset: int = NO_EPOCH_OFFSET  # of the last epoch's first record
    lists: EpochLists | None = None  # the lists of voters in that record
    membership: Membership = Membership()  # as it is on disk
    begin: int = 0  # the oldest offset that is kept
    pending_root_reads: int = 0  # outstanding ReadRoot effects: the log must not be truncated meanwhile
    _root_before_recent: bytes = field(init=False)  # the root at the size where ``recent`` begins

    def __post_init__(self) -> None:
        self._root_before_recent = self.tree.root()

    @classmethod
    def restore(cls, start: StoreState, cache_bytes: int) -> LocalLog:
        """Return the view of the log on disk. It will keep ``cache_bytes`` of its newest batches in memory."""
        epoch_offset, lists = _parse_epoch_record(start.epoch_record)
        return cls(
            tree=start.tree,
            stored_size=start.size,
            commit_size=start.commit_size,
            last_epoch=start.last_epoch,
            recent=RecentBatches(cache_bytes),
            epoch_offset=epoch_offset,
            lists=lists,
            membership=start.membership,
            begin=start.begin,
        )

    @property
    def tip(self) -> int:
        """The number of appended records, on disk or not."""
        return self.tree.size

    @property
    def stored_root(self) -> bytes:
        """The tree's root at ``stored_size``. It needs no disk, so a node whose disk hangs can still report it."""
        return self.known_root(self.stored_size) or self._root_before_recent

    @property
    def history(self) -> str:
        """The random name that changes whenever committed records may be lost; "" if the last epoch has none."""
        return self.lists.history if self.lists else ""

    def appended(self, append: Append, tree: Tree) -> None:
        """Add a batch in memory. ``tree`` already includes its records."""
        if append.batch.epoch > self.last_epoch:
            self.epoch_offset = append.batch.first_offset
            self.lists = append.lists
        self.tree = tree
        self.last_epoch = append.batch.epoch
        self.recent.add(append.batch)

    def stored(self, size: int) -> None:
        """Note that all records below ``size`` are on disk."""
        invariant(
            self.stored_size <= size <= self.tip, f"stored size {size} is not between {self.stored_size} and {self.tip}"
        )
        self.stored_size = size
        if dropped := self.recent.trim(stored_size=size):
            self._root_before_recent = dropped.root

    def commit(self, size: int) -> None:
        """Note that all records below ``size`` are committed."""
        invariant(size <= self.stored_size, f"commit size {size} exceeds the {self.stored_size} records on disk")
        self.commit_size = max(self.commit_size, size)

    def dropped(self, begin: int) -> None:
        """Note that retention has dropped the records below ``begin``."""
        invariant(begin <= self.commit_size, f"the log begins at {begin}, above its commit size {self.commit_size}")
        self.begin = max(self.begin, begin)

    def reset(self, tree: Tree, last_epoch: int, epoch_record: EpochRecord | None) -> None:
        """Set the log to what is on disk, after a truncation or a failed write."""
        invariant(
            tree.size >= self.commit_size, f"the log ends at {tree.size}, below its commit size {self.commit_size}"
        )
        self.tree = tree
        self.stored_size = tree.size
        self.last_epoch = last_epoch
        self.epoch_offset, self.lists = _parse_epoch_record(epoch_record)
        self.recent.clear()
        self._root_before_recent = tree.root()

    def lists_in_force(self, configured: VoterList) -> tuple[VoterList, ...]:
        """Return the lists of voters in which a new master with this log needs a quorum.

        After a change of the voters, the former ones may have committed records that the new ones lack. So they count
        until an epoch record with the new list is committed.
        """
        return lists_in_force(self.lists, committed=self.epoch_offset < self.commit_size, configured=configured)

    def known_root(self, size: int) -> bytes | None:
        """Return the tree's root at ``size`` if it is in memory."""
        if size == self.tree.size:
            return self.tree.root()
        return self.recent.root_at(size) if size else EMPTY_ROOT


def _parse_epoch_record(record: EpochRecord | None) -> tuple[int, EpochLists | None]:
    """Return the record's offset and lists. Raises CorruptionError: the record was checked before it was stored."""
    if record is None:
        return NO_EPOCH_OFFSET, None
    try:
        return record.offset, parse_lists(record.payload)
    except ValueError as exc:
        text = f"the epoch record at offset {record.offset} is damaged: its lists of voters are invalid: {exc}"
        raise CorruptionError(text) from exc
