"""An in-memory store for simulations and tests, which raises the same errors as the SQLite store."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from dataclasses import replace
from typing import TypeVar

from replicad.errors import InvariantError, invariant
from replicad.log.base import RETENTION_PREFIX, Base, check_kept, start_offset_of
from replicad.log.batch import Append, Batch, Tile
from replicad.log.block import EncodedBlock, block_of, next_border
from replicad.log.limits import MAX_INT64
from replicad.log.record import RESERVED_ID_PREFIX, Records, StoredRecord, epoch_record_id, parse_leaf
from replicad.log.source_ids import has_key
from replicad.log.state import NEW_MEMBER, EpochRecord, Membership, Stamps, StoreState
from replicad.log.streams import ALL_STREAMS, Streams
from replicad.log.tree import HASH_BYTES, Hashes, Tree, leaf_hashes, root_at
from replicad.storage.sqlite import SqliteStore
from replicad.storage.sqlite.tree import stored_tile
from replicad.storage.store import (
    Store,
    check_appends,
    check_drop,
    check_install,
    check_promise,
    check_truncate,
    records_from_blocks,
)
from replicad.storage.tiles import deleted_hashes, partial_tiles, restore_tree, stored_hashes

T = TypeVar("T")


def tile_in(store: Store, level: int, index: int) -> bytes | None:
    """Return a stored tile from either a MemoryStore or a SqliteStore."""
    if isinstance(store, MemoryStore):
        return store.tile(level, index)
    assert isinstance(store, SqliteStore)
    with store.snapshot() as connection:
        return stored_tile(connection, level, index)


class MemoryStore:
    """A store in which every change counts as durable as soon as the method returns.

    To simulate a crash during a change, use a :meth:`copy` taken beforehand.

    1. ``_starts[i]`` is the first offset of ``_batches[i]``.
    2. ``_ids`` maps each ID to its latest offset. Like the other attributes, it includes records deleted by retention
       until they are swept.
    3. Unlike the real store, this one rejects duplicate IDs, so a test fails immediately if a master admits one.
    """

    def __init__(self, decode_records: Callable[[bytes], Records]) -> None:
        self._decode = decode_records
        self._starts: list[int] = []
        self._batches: list[Batch] = []
        self._ids: dict[str, int] = {}
        self._tiles: dict[tuple[int, int], bytes] = {}
        self._promised_epoch = 0
        self._promised_to = ""
        self._membership = NEW_MEMBER
        self._stamps = Stamps()
        self._commit_size = 0
        self._greatest_id = ""
        self._base: Base | None = None
        self._closed = False

    def copy(self) -> MemoryStore:
        """Return an independent, open store with the same content."""
        clone = copy(self)
        clone._starts = self._starts.copy()
        clone._batches = self._batches.copy()
        clone._ids = self._ids.copy()
        clone._tiles = self._tiles.copy()
        clone._closed = False
        return clone

    @property
    def _size(self) -> int:
        return self._batches[-1].end if self._batches else 0

    def load(self) -> StoreState:
        self._check_open()
        return StoreState(
            size=self._size,
            last_epoch=self._batches[-1].epoch if self._batches else 0,
            promised_epoch=self._promised_epoch,
            promised_to=self._promised_to,
            greatest_id=self._greatest_id,
            commit_size=self._commit_size,
            epoch_record=self._epoch_record(),
            tree=self._tree(),
            membership=self._membership,
            begin=self.begin,
        )

    @property
    def begin(self) -> int:
        return start_offset_of(self._base)

    def base(self) -> Base | None:
        return self._base

    def drop(self, base: Base) -> None:
        check_drop(base, commit_size=self._commit_size)
        if base.begin > self.begin:
            self._base = base

    def install(self, base: Base, first: Append) -> None:
        self._commit_size = check_install(base, first, size=self._size)
        self._base = base
        self._tiles |= {(tile.level, tile.index): tile.hashes for tile in base.tiles()}
        self._ids |= {message_id: offset for offset, message_id in enumerate(first.ids, base.begin)}
        self._add([first])

    def sweep(self) -> bool:
        self._delete_below(self.begin)
        return False

    def _delete_below(self, begin: int) -> None:
        deleted_count = bisect_left(self._starts, begin)
        del self._batches[:deleted_count]
        del self._starts[:deleted_count]
        first_kept = {level: index for level, index, _ in partial_tiles(begin)}
        self._tiles = {
            (level, index): hashes
            for (level, index), hashes in self._tiles.items()
            if index >= first_kept.get(level, 0)
        }

    def sweep_ids(self, after: str) -> str | None:
        self._ids = {
            message_id: offset
            for message_id, offset in self._ids.items()
            if offset >= self.begin or message_id <= after
        }
        return None

    def _epoch_record(self) -> EpochRecord | None:
        if self._base and self._base.retain.epoch == self._batches[-1].epoch:
            return EpochRecord(self._base.retain.epoch_offset, self._base.retain.epoch_record)
        offset = self._ids.get(epoch_record_id(self._batches[-1].epoch)) if self._batches else None
        if offset is None:
            return None
        batch = self._batches[self._index_of(offset)]
        return EpochRecord(offset, self._decode(batch.body).payloads[offset - batch.first_offset])

    def append(self, appends: Sequence[Append], *, commit_size: int) -> None:
        self._check_open()
        check_appends(appends, size=self._size, commit_size=commit_size)
        added: dict[str, int] = {}
        for append in appends:
            for offset, message_id in enumerate(append.ids, append.batch.first_offset):
                previous = added.get(message_id, self._ids.get(message_id))
                if previous is not None and previous >= self._deduplication_start(added, append.batch.first_offset):
                    raise InvariantError(f"append: ID {message_id!r} is already in the log")
                added[message_id] = offset
        self._ids |= added
        self._add(appends)
        self._commit_size = max(self._commit_size, commit_size)

    def _deduplication_start(self, added: dict[str, int], size: int) -> int:
        """Return the offset below which IDs may be reused, given the retention records before offset ``size``."""
        start = self.begin
        for message_id, offset in (self._ids | added).items():
            if message_id.startswith(RETENTION_PREFIX) and offset < size:
                start = max(start, int(message_id.removeprefix(RETENTION_PREFIX)))
        return start

    def _add(self, appends: Sequence[Append]) -> None:
        self._batches += [append.batch for append in appends]
        self._starts += [append.batch.first_offset for append in appends]
        for append in appends:
            posted = [message_id for message_id in append.ids if not message_id.startswith(RESERVED_ID_PREFIX)]
            self._greatest_id = max([self._greatest_id, *posted])
            self._tiles |= {(tile.level, tile.index): tile.hashes for tile in append.tiles}

    reusable_bytes = 0

    spare_bytes = 1 << 40
    no_space = ""

    def check_disk_space(self) -> None:
        pass

    def shrink_wal(self) -> str:
        return ""

    def set_promise(self, epoch: int, master: str, membership: Membership | None = None) -> None:
        self._check_open()
        check_promise(epoch, master, promised_epoch=self._promised_epoch, promised_to=self._promised_to)
        self._promised_epoch = epoch
        self._promised_to = master
        self._membership = membership or self._membership

    def forget_node(self) -> None:
        """Discard the promise and the rollback counters, so that another node can use this copy."""
        self._promised_epoch = 0
        self._promised_to = ""
        self._stamps = Stamps()

    def stamps(self) -> Stamps:
        return self._stamps

    def set_stamps(self, stamps: Stamps, *, makes_partial: bool = False) -> None:
        self._check_open()
        self._stamps = stamps
        if makes_partial:
            self._membership = Membership(self._membership.log_id, partial=True)

    def set_commit_size(self, commit_size: int) -> None:
        self._check_open()
        invariant(commit_size <= self._size, f"commit size {commit_size} exceeds the log's size {self._size}")
        self._commit_size = max(self._commit_size, commit_size)

    def truncate(self, size: int) -> Tree:
        self._check_open()
        check_truncate(size, log_size=self._size, commit_size=self._commit_size)
        index = bisect_left(self._starts, size)
        is_batch_start = index < len(self._starts) and self._starts[index] == size
        invariant(is_batch_start or size == self._size, f"cannot truncate to {size}: no batch starts there")
        for batch in self._batches[index:]:
            for leaf in self._decode(batch.body).leaves:
                self._ids.pop(parse_leaf(leaf).id, None)
        del self._batches[index:]
        del self._starts[index:]
        self._tiles = {(tile.level, tile.index): tile.hashes for tile in self._tiles_after_truncation(size)}
        return self._tree()

    def _tiles_after_truncation(self, size: int) -> list[Tile]:
        edge = {level: (index, length) for level, index, length in partial_tiles(size)}
        tiles = []
        for (level, index), hashes in self._tiles.items():
            end, length = edge.get(level, (0, 0))
            if index < end:
                tiles.append(Tile(level, index, hashes))
            elif index == end and level and length:
                tiles.append(Tile(level, index, hashes[: length * HASH_BYTES]))
        return tiles

    def _tree(self) -> Tree:
        return restore_tree(self._size, tile=self.tile, leaf_hashes=self._leaf_hashes)

    def _leaf_hashes(self, start: int, stop: int) -> list[bytes]:
        hashes = deleted_hashes(self._base, start, stop)
        start += len(hashes)
        if start >= stop:
            return hashes
        for batch in self._batches[self._index_of(start) : bisect_left(self._starts, stop)]:
            leaves = self._decode(batch.body).leaves
            hashes += leaf_hashes(leaves[max(start - batch.first_offset, 0) : stop - batch.first_offset])
        return hashes

    def _index_of(self, offset: int) -> int:
        """Return the index of the batch that contains ``offset``, or the batch count if it is past the end."""
        if offset >= self._size:
            return len(self._batches)
        return max(bisect_right(self._starts, offset) - 1, 0)

    def next_intact(self, offset: int) -> int:
        return next((start for start in self._starts if start > offset), self._size)

    def verified_batches(self, from_offset: int, *, max_bytes: int, until_offset: int = MAX_INT64) -> list[Batch]:
        return self.read(from_offset, max_bytes=max_bytes, until_offset=until_offset)

    def check_unedited(self, offsets: range) -> None:
        """Do nothing, because an in-memory store cannot be edited externally."""

    def read(
        self,
        from_offset: int,
        *,
        max_bytes: int,
        until_offset: int = MAX_INT64,
        since_ms: int = 0,
        until_ms: int = MAX_INT64,
    ) -> list[Batch]:
        self._check_open()
        check_kept(from_offset, self.begin)
        batches: list[Batch] = []
        remaining_bytes = max_bytes
        for index in range(self._index_of(from_offset), len(self._batches)):
            batch = self._batches[index]
            if batch.first_offset >= until_offset:
                break
            if since_ms <= batch.time_ms < until_ms:
                batches.append(batch)
                remaining_bytes -= len(batch.body)
                if remaining_bytes <= 0:
                    break
        return batches

    def records(self, offsets: Sequence[int]) -> Iterator[StoredRecord]:
        return records_from_blocks(self, offsets)

    def find_batch(
        self, from_offset: int, *, until_offset: int = MAX_INT64, since_ms: int = 0, until_ms: int = MAX_INT64
    ) -> Batch | None:
        batches = self.read(from_offset, max_bytes=1, until_offset=until_offset, since_ms=since_ms, until_ms=until_ms)
        return replace(batches[0], body=b"") if batches else None

    def offsets_during(self, offsets: range, *, times: range) -> range:
        batches = self.read(
            offsets.start, max_bytes=MAX_INT64, until_offset=offsets.stop, since_ms=times.start, until_ms=times.stop
        )
        if offsets.stop > self._size:
            return offsets
        if not batches:
            return offsets[:0]
        return range(max(offsets.start, batches[0].first_offset), min(offsets.stop, batches[-1].end))

    def blocks(self, ranges: Iterable[range], *, max_bytes: int) -> list[EncodedBlock]:
        """Return the blocks for ``ranges``. In this store, a block never spans batches."""
        blocks: list[EncodedBlock] = []
        remaining_bytes = max_bytes
        for offsets in ranges:
            if blocks and offsets.start < self.begin:
                break
            check_kept(offsets.start, self.begin)
            start = offsets.start
            while start < min(offsets.stop, self._size):
                [batch] = self.read(start, max_bytes=1)
                records = self._decode(batch.body)
                ids = [parse_leaf(leaf).id for leaf in records.leaves]
                batch_block = block_of(Append(batch, ids, [], records))
                while start < min(offsets.stop, batch.end):
                    stop = min(offsets.stop, next_border(start))
                    block = batch_block.cut(start, stop).encode()
                    blocks.append(block)
                    start = block.end
                    remaining_bytes -= len(block.content)
                    if remaining_bytes <= 0:
                        return blocks
            if offsets.stop > self._size:
                break
        return blocks

    def find_ids(self, ids: Sequence[str]) -> dict[str, int]:
        self._check_open()
        return {message_id: self._ids[message_id] for message_id in ids if self._ids.get(message_id, -1) >= self.begin}

    def offsets_with_key(self, key: str, *, limit: int, streams: Streams = ALL_STREAMS) -> list[int]:
        ids = [
            message_id for message_id in self._ids if has_key(message_id, key=key) and streams.includes_id(message_id)
        ]
        return sorted(self.find_ids(ids).values())[:limit]

    def offsets_with_names(self, names: Sequence[str]) -> list[list[int]]:
        ids = [[message_id for message_id in self._ids if message_id.startswith(f"{name}~")] for name in names]
        return [sorted(self.find_ids(namesakes).values()) for namesakes in ids]

    def last_id(self, start: str, stop: str, *, size: int) -> tuple[str, int] | None:
        self._check_open()
        candidates = [
            (message_id, offset)
            for message_id, offset in self._ids.items()
            if start <= message_id < stop and self.begin <= offset < size and message_id.startswith(RESERVED_ID_PREFIX)
        ]
        return max(candidates, default=None)

    def tile(self, level: int, index: int) -> bytes | None:
        self._check_open()
        return self._tiles.get((level, index))

    def root_at(self, size: int) -> bytes:
        return self.with_tree(size, lambda hashes: root_at(hashes, size))

    def with_tree(self, size: int, use: Callable[[Hashes], T]) -> T:
        self._check_open()
        invariant(0 <= size <= self._size, f"no root at size {size}: the log has {self._size} records")
        check_kept(size, self.begin)
        return use(stored_hashes(self._size, tile=self.tile, leaf_hashes=self._leaf_hashes))

    def close(self) -> None:
        self._closed = True

    def _check_open(self) -> None:
        invariant(not self._closed, "the store is closed")
