"""The in-memory view of a node's log: its appended, stored and committed sizes, and its newest batches.

    0 ...... begin ...... commit_size ...... stored_size ...... tip
      deleted      on a majority       on this disk      only in memory

Every epoch starts with an *epoch record* that lists its voters. The state machines are responsible for keeping this
view consistent with the disk.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from replicad.errors import CorruptionError, PeerError, invariant
from replicad.log.batch import Append, Batch
from replicad.log.erasure import ERASURE_PREFIX, erasure_record_id
from replicad.log.state import EpochRecord, Membership, StoreState
from replicad.log.tree import EMPTY_ROOT, Tree
from replicad.log.voters import EpochLists, VoterList, lists_in_force, parse_lists

NO_EPOCH_OFFSET = -1  # the log contains no epoch record; less than any size


class RecentBatches:
    """A cache of the newest batches, so that in-sync workers can be served without disk reads.

    1. Batches are consecutive and end at the log's tip.
    2. A batch is evicted only if it is on disk.
    """

    __slots__ = ("_batches", "_by_offset", "_limit_bytes", "size_bytes")

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self.size_bytes = 0  # total size of the cached bodies
        self._batches: deque[Batch] = deque()
        self._by_offset: dict[int, Batch] = {}

    def add(self, batch: Batch) -> None:
        self._batches.append(batch)
        self._by_offset[batch.first_offset] = batch
        self.size_bytes += len(batch.body)

    def trim(self, *, stored_size: int, fully: bool = False) -> Batch | None:
        """Evict stored batches until the cache fits its limit, or all if ``fully``. Return the last one evicted."""
        limit_bytes = 0 if fully else self._limit_bytes
        oldest = None
        while self.size_bytes > limit_bytes and self._batches[0].end <= stored_size:
            oldest = self._batches.popleft()
            del self._by_offset[oldest.first_offset]
            self.size_bytes -= len(oldest.body)
        return oldest

    def beginning_at(self, offset: int) -> Batch | None:
        return self._by_offset.get(offset)

    def root_at(self, size: int) -> bytes | None:
        """Return the Merkle root at log size ``size``, or None if no cached batch ends at that size."""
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
    """The in-memory view of this node's log.

    ``begin <= commit_size <= stored_size <= tip`` is always true, and ``begin`` and ``commit_size`` never decrease.
    """

    tree: Tree  # covers all appended records, including any not yet on disk
    stored_size: int
    commit_size: int
    last_epoch: int  # epoch of the last appended record; 0 for an empty log
    recent: RecentBatches
    epoch_offset: int = NO_EPOCH_OFFSET  # offset of the last epoch record
    lists: EpochLists | None = None  # the voter lists in that record
    membership: Membership = Membership()  # as stored on disk
    begin: int = 0  # the start offset
    erasure_offsets: tuple[int, ...] | None = ()  # as in StoreState, but maintained only by :meth:`received`
    pending_root_reads: int = 0  # outstanding ReadRoot effects, which block truncation
    _root_before_recent: bytes = field(init=False)  # the root just before the first batch in ``recent``

    def __post_init__(self) -> None:
        self._root_before_recent = self.tree.root()

    @classmethod
    def restore(cls, start: StoreState, cache_bytes: int) -> LocalLog:
        """Build the view from the stored state, with a batch cache of ``cache_bytes``."""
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
            erasure_offsets=start.erasure_offsets,
        )

    @property
    def tip(self) -> int:
        """The number of appended records, including any not yet on disk."""
        return self.tree.size

    @property
    def stored_root(self) -> bytes:
        """The root at ``stored_size``. It comes from memory, so it is available even if the disk hangs."""
        return self.known_root(self.stored_size) or self._root_before_recent

    @property
    def history(self) -> str:
        """The name of the log's current history, or "" if the last epoch does not specify one."""
        return self.lists.history if self.lists else ""

    def appended(self, append: Append, tree: Tree) -> None:
        """Add a batch to the in-memory log. ``tree`` must already include the batch's records."""
        if append.batch.epoch > self.last_epoch:
            self.epoch_offset = append.batch.first_offset
            self.lists = append.lists
        self.tree = tree
        self.last_epoch = append.batch.epoch
        self.recent.add(append.batch)

    def received(self, append: Append, tree: Tree) -> None:
        """Like :meth:`appended`, for another node's batch. Raises PeerError if it misnumbers an erasure record.

        Nodes and auditors count erasures by these numbers, so they would overlook such a record.
        """
        if self.erasure_offsets is not None and ERASURE_PREFIX in "".join(append.ids):
            offsets = list(self.erasure_offsets)
            for offset, record_id in enumerate(append.ids, start=append.batch.first_offset):
                if record_id.startswith(ERASURE_PREFIX):
                    offsets.append(offset)
                    if record_id != erasure_record_id(len(offsets)):
                        raise PeerError("malformed", f"the erasure at offset {offset} is not number {len(offsets)}")
            self.erasure_offsets = tuple(offsets)
        self.appended(append, tree)

    def stored(self, size: int) -> None:
        """Mark all records below ``size`` as stored on disk."""
        invariant(
            self.stored_size <= size <= self.tip,
            f"stored size {size} is outside the expected range of {self.stored_size} to {self.tip}",
        )
        self.stored_size = size
        if dropped := self.recent.trim(stored_size=size):
            self._root_before_recent = dropped.root

    def evict_stored(self) -> None:
        """Evict all stored batches from the cache, which would otherwise keep sending erased content to workers."""
        if dropped := self.recent.trim(stored_size=self.stored_size, fully=True):
            self._root_before_recent = dropped.root

    def commit(self, size: int) -> None:
        """Mark all records below ``size`` as committed."""
        invariant(size <= self.stored_size, f"commit size {size} exceeds the {self.stored_size} records on disk")
        self.commit_size = max(self.commit_size, size)

    def dropped(self, begin: int) -> None:
        """Advance the start offset after retention has deleted the records below ``begin``."""
        invariant(begin <= self.commit_size, f"start offset {begin} exceeds commit size {self.commit_size}")
        self.begin = max(self.begin, begin)

    def reset(self, tree: Tree, last_epoch: int, epoch_record: EpochRecord | None) -> None:
        """Reset the view to match the disk after a truncation or a failed write."""
        invariant(
            tree.size >= self.commit_size, f"the log ends at {tree.size}, below its commit size {self.commit_size}"
        )
        self.tree = tree
        self.stored_size = tree.size
        self.last_epoch = last_epoch
        self.epoch_offset, self.lists = _parse_epoch_record(epoch_record)
        self.recent.clear()
        self._root_before_recent = tree.root()
        if self.erasure_offsets:
            self.erasure_offsets = tuple(offset for offset in self.erasure_offsets if offset < tree.size)

    def lists_in_force(self, configured: VoterList) -> tuple[VoterList, ...]:
        """Return the voter lists in which a new master with this log must win a majority.

        After a membership change, the former voters may have committed records that the new voters are missing, so the
        former list stays in force until an epoch record with the new list is committed.
        """
        return lists_in_force(self.lists, committed=self.epoch_offset < self.commit_size, configured=configured)

    def known_root(self, size: int) -> bytes | None:
        """Return the tree's root at ``size`` if it is in memory."""
        if size == self.tree.size:
            return self.tree.root()
        return self.recent.root_at(size) if size else EMPTY_ROOT


def _parse_epoch_record(record: EpochRecord | None) -> tuple[int, EpochLists | None]:
    """Return an epoch record's offset and voter lists.

    Raises CorruptionError if the record cannot be parsed, since it was valid when it was stored.
    """
    if record is None:
        return NO_EPOCH_OFFSET, None
    try:
        return record.offset, parse_lists(record.payload)
    except ValueError as exc:
        text = f"the epoch record at offset {record.offset} is corrupt: invalid voter lists: {exc}"
        raise CorruptionError(text) from exc
