"""Read a database of release 0.4, which has schema version 4. A running node never does: it converts the file first.

That version has no blocks and no buckets:

- A row of ``batches`` has the whole body, which its checksum covers, too. Rows that release 0.1 wrote have no checksum.
- ``ids`` has the id of every record, and no copy. ``tiles`` has all full tiles of level 0, and no checksums.
- ``state`` has neither the log's size nor its greatest id.

The subclasses here let ``backup``, ``verify`` and ``rebuild`` work on such a file. To end the support of 0.4, delete
this module, version4_space.py, storage/conversion.py and daemon/conversion.py, and the lines that use them.
"""

from __future__ import annotations

import json
import sqlite3
import struct
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple, Self, TypeVar

from replicad.errors import DamagedError, PeerError, PromiseLostError
from replicad.log.base import Base, begin_of
from replicad.log.batch import Append, Batch
from replicad.log.block import EncodedBlock, block_of, next_border
from replicad.log.body import decode_body
from replicad.log.check import check_records
from replicad.log.limits import MAX_INT64
from replicad.log.state import Membership
from replicad.log.tree import TILE_WIDTH, Hashes, leaf_hashes
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.batches import checksum_of, has_valid_ranges, last_batch_offset, log_end, stored_heads
from replicad.storage.sqlite.ids import reserved
from replicad.storage.sqlite.inspection import Inspection, InvalidLogError
from replicad.storage.sqlite.reader import LogReader
from replicad.storage.sqlite.salvage import Salvaged
from replicad.storage.sqlite.state import StoredState, base_unless_expired, stored_base
from replicad.storage.store import batch_at
from replicad.storage.tiles import dropped_hashes, stored_hashes

T = TypeVar("T")

_SCHEMA = (
    "CREATE TABLE meta ( key TEXT PRIMARY KEY, value TEXT NOT NULL) STRICT, WITHOUT ROWID",
    """CREATE TABLE state (
  one INTEGER PRIMARY KEY CHECK (one = 1), promised_epoch INTEGER NOT NULL, promised_to TEXT NOT NULL,
  commit_size INTEGER NOT NULL, log_id INTEGER NOT NULL, partial INTEGER NOT NULL, bootstrap INTEGER NOT NULL,
  checksum INTEGER NOT NULL) STRICT""",
    """CREATE TABLE batches (
  first_offset INTEGER PRIMARY KEY, count INTEGER NOT NULL, epoch INTEGER NOT NULL, time_ms INTEGER NOT NULL,
  root BLOB NOT NULL, signer TEXT NOT NULL, signature BLOB NOT NULL, body BLOB NOT NULL, checksum INTEGER) STRICT""",
    "CREATE INDEX batches_by_time ON batches (time_ms)",
    'CREATE TABLE ids ( id TEXT PRIMARY KEY, "offset" INTEGER NOT NULL) STRICT, WITHOUT ROWID',
    """CREATE TABLE tiles (
  level INTEGER NOT NULL, "index" INTEGER NOT NULL, hashes BLOB NOT NULL, PRIMARY KEY (level, "index")
) STRICT, WITHOUT ROWID""",
)

_BODY = "SELECT body, checksum FROM batches WHERE first_offset = ?"
_LATER_OFFSETS = "SELECT first_offset FROM batches WHERE first_offset > ? ORDER BY first_offset"
# The first batch within a range of times, from the one that contains :start on.
_FIRST_IN_TIME = """SELECT min(first_offset) FROM batches INDEXED BY batches_by_time
WHERE time_ms >= :since AND time_ms < :before
  AND first_offset >= (SELECT max(first_offset) FROM batches WHERE first_offset <= :start)"""
_COUNT_IDS = 'SELECT count(*) FROM ids WHERE "offset" NOT BETWEEN 0 AND ? - 1'
# The first id of a JSON list that is not indexed at the given offset plus its index in the list (`key`).
_WRONG_ID = """SELECT listed.key, listed.value FROM json_each(?) AS listed
LEFT JOIN ids ON ids.id = listed.value WHERE ids."offset" IS NOT listed.key + ? ORDER BY listed.key LIMIT 1"""


def _stored_state(connection: sqlite3.Connection, *, size: int) -> StoredState:
    """Read the state, even if its checksum is wrong, and add the log's size. Raises PromiseLostError."""
    rows = connection.execute("SELECT * FROM state").fetchall()
    if len(rows) != 1 or tuple(map(type, rows[0])) != (int, int, str, int, int, int, int, int):
        raise PromiseLostError("the stored promise of this node is damaged: the table state has no valid row")
    _one, epoch, master, commit_size, log_id, is_partial, bootstrap, checksum = rows[0]
    numbers = struct.pack(">5q", epoch, commit_size, log_id, is_partial, bootstrap)
    intact = checksum == zlib.crc32(numbers + master.encode())
    membership = Membership(log_id, partial=bool(is_partial), bootstrap=bool(bootstrap))
    return StoredState(epoch, master, commit_size, membership, size, greatest_id="", intact=intact)


def _intact_state(connection: sqlite3.Connection, *, size: int) -> StoredState:
    state = _stored_state(connection, size=size)
    if not state.intact:
        raise PromiseLostError("the stored promise of this node is damaged: its checksum is wrong")
    return state


def stored_batches(
    connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64
) -> Generator[tuple[Batch, bool], None, None]:
    """Yield the batches from the one that contains ``start`` up to ``until``, each with whether it is intact."""
    with closing(stored_heads(connection, start, until=until)) as heads:
        for head, _ in heads:
            body, checksum = connection.execute(_BODY, (head.first_offset,)).fetchone() or (None, None)
            if isinstance(body, bytes) and has_valid_ranges(head):
                yield replace(head, body=body), checksum in (None, zlib.crc32(body, checksum_of(head)))
            else:
                yield head, False


def _batches_from(
    connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64
) -> Generator[Batch, None, None]:
    """Like :func:`stored_batches`, but raise DamagedError at a damaged or missing batch."""
    expected = start
    with closing(stored_batches(connection, start, until=until)) as batches:
        for batch, intact in batches:
            if max(start, batch.first_offset) != expected:
                raise DamagedError(f"the batch with offset {expected} is missing", offset=expected)
            if not intact:
                text = f"the batch at offset {batch.first_offset} is damaged: its checksum is wrong"
                raise DamagedError(text, offset=expected)
            yield batch
            expected = batch.end


def _intact_batch(connection: sqlite3.Connection, offset: int) -> Batch | None:
    """Return the batch that begins at ``offset``, if it is intact."""
    with suppress(sqlite3.DatabaseError, DamagedError):
        for batch in _batches_from(connection, offset, until=min(offset + 1, MAX_INT64)):
            return batch if batch.first_offset == offset else None
    return None


def _stored_tile(connection: sqlite3.Connection, level: int, index: int) -> bytes | None:
    row = connection.execute('SELECT hashes FROM tiles WHERE level = ? AND "index" = ?', (level, index)).fetchone()
    return schema.check_types(row, (bytes,), "tiles")[0] if row else None


def _tree_hashes(connection: sqlite3.Connection, size: int) -> Hashes:
    """Return the function that looks up a hash in the stored tree of ``size`` records."""

    def last_leaf_hashes(start: int, stop: int) -> list[bytes]:
        hashes = dropped_hashes(stored_base(connection), start, stop)
        first_kept = start + len(hashes)
        for batch in _batches_from(connection, first_kept, until=stop):
            first_index = max(first_kept - batch.first_offset, 0)
            hashes += leaf_hashes(decode_body(batch).leaves[first_index : stop - batch.first_offset])
        return hashes

    return stored_hashes(size, tile=partial(_stored_tile, connection), leaf_hashes=last_leaf_hashes)


class Content(NamedTuple):
    """All that a conversion keeps. The indexes and tiles are computed again."""

    node: str
    note: str | None  # the signed checkpoint that a backup may have
    state: StoredState
    base: Base | None
    batches: Iterator[Batch]  # from the oldest kept one on; raises DamagedError


@contextmanager
def reading(path: Path, *, cluster: str, node: str | None = None) -> Iterator[Content]:
    """Open the file for a conversion. It must be of this cluster, and of ``node`` if that is given.

    Raises DataDirectoryError, StorageError. The caller must translate the errors of SQLite.
    """
    with database.open_read_only(path) as connection:
        if node is not None:
            schema.check_meta(connection, path, cluster=cluster, node=node)
        meta = schema.read_meta(connection, path, cluster=cluster)
        schema.check_schema(connection, _SCHEMA, version=4)
        state = _intact_state(connection, size=log_end(connection).size)
        base = stored_base(connection)
        with closing(_batches_from(connection, begin_of(base))) as batches:
            yield Content(meta.get("node", ""), meta.get(schema.CHECKPOINT_KEY), state, base, batches)


class Version4Reader(LogReader):
    """Reads for a backup, a reset and the preview of retention, also while 0.4 runs. It cannot look up posted ids."""

    def size_and_state(self) -> tuple[int, StoredState]:
        with self.snapshot() as connection:
            size = log_end(connection).size
            return size, _intact_state(connection, size=size)

    def commit_size(self) -> int:
        _size, state = self.size_and_state()
        return state.commit_size

    def size(self) -> int:
        with self.snapshot() as connection:
            return log_end(connection).size

    def read(
        self,
        from_offset: int,
        *,
        max_bytes: int,
        until_offset: int = MAX_INT64,
        since_ms: int = 0,
        until_ms: int = MAX_INT64,
    ) -> list[Batch]:
        batches = []
        remaining_bytes = max_bytes
        start = from_offset
        with self.snapshot() as connection:
            base_unless_expired(connection, needed_offset=from_offset)  # only to raise OffsetExpired
            if (since_ms, until_ms) != (0, MAX_INT64):
                bounds = {"since": since_ms, "before": until_ms, "start": from_offset}
                (first_match,) = connection.execute(_FIRST_IN_TIME, bounds).fetchone()
                if first_match is None:
                    return []
                start = max(start, first_match)
            with closing(_batches_from(connection, start, until=until_offset)) as stored:
                for batch in stored:
                    if since_ms <= batch.time_ms < until_ms:
                        batches.append(batch)
                    remaining_bytes -= len(batch.body)
                    if remaining_bytes <= 0:
                        break
        return batches

    def find_batch(
        self, from_offset: int, *, until_offset: int = MAX_INT64, since_ms: int = 0, until_ms: int = MAX_INT64
    ) -> Batch | None:
        batches = self.read(from_offset, max_bytes=1, until_offset=until_offset, since_ms=since_ms, until_ms=until_ms)
        return replace(batches[0], body=b"") if batches else None

    def blocks(self, ranges: Iterable[range], *, max_bytes: int) -> list[EncodedBlock]:
        """Return only the first block, which is enough for :meth:`records`."""
        offsets = next(iter(ranges))
        batch = batch_at(self, offsets.start)
        records = decode_body(batch)
        try:
            ids = check_records(batch, records)
        except PeerError as exc:
            raise DamagedError(str(exc), offset=batch.first_offset) from exc
        block = block_of(Append(batch=batch, records=records, ids=ids, tiles=[]))
        return [block.cut(offsets.start, min(offsets.stop, next_border(offsets.start))).encode()]

    def last_id(self, start: str, stop: str, *, size: int) -> tuple[str, int] | None:
        with self.snapshot() as connection:
            return reserved.last_in(connection, "ids", start, stop, range(begin_of(stored_base(connection)), size))

    def with_tree(self, size: int, use: Callable[[Hashes], T]) -> T:
        with self.snapshot() as connection:
            base_unless_expired(connection, needed_offset=size)  # only to raise OffsetExpired
            return use(_tree_hashes(connection, log_end(connection).size))


class Version4Inspection(Inspection):
    """The checks of ``verify``. The primary key of ``ids`` shows that no id is there twice."""

    _ID_TABLES = ("ids",)

    def _check_schema(self) -> None:
        schema.check_schema(self._connection, _SCHEMA, version=4)

    def _read_state(self) -> StoredState:
        return _stored_state(self._connection, size=log_end(self._connection).size)

    def batches(self) -> Iterator[Batch]:
        return _batches_from(self._connection, self.begin)

    def check_entries(self, append: Append) -> None:
        first = append.batch.first_offset
        if first >= self._ids_from:
            for index, record_id in self._connection.execute(_WRONG_ID, (json.dumps(append.ids), first)):
                raise InvalidLogError(first + index, f"id {record_id!r} is not indexed at its offset")
        for tile in append.tiles:
            stored = _stored_tile(self._connection, tile.level, tile.index) or b""
            if not stored.startswith(tile.hashes):  # later batches may have added hashes
                raise InvalidLogError(first, f"tile ({tile.level}, {tile.index}) does not match the log")
            self._last_tiles[tile.level] = tile

    def check_surplus_tiles(self, size: int) -> None:
        """Check the other tiles that :meth:`tree_hashes` can read. A conversion discards all."""
        for tile in self._last_tiles.values():
            if _stored_tile(self._connection, tile.level, tile.index) != tile.hashes:
                raise InvalidLogError(size, f"tile ({tile.level}, {tile.index}) does not match the log")
        if _stored_tile(self._connection, 0, size // TILE_WIDTH) is not None:
            raise InvalidLogError(size, "a tile of level 0 is stored although it is not full")

    def check_surplus_ids(self, *, last_offset: int = MAX_INT64) -> None:
        """Compare the numbers of ids and of records. That is possible only once the whole log is verified."""
        if last_offset == MAX_INT64 and _size_by_ids(self._connection) != self.state.size:
            raise InvalidLogError(None, "the index of ids has an id that no record has")

    def check_surplus_blocks(self, size: int) -> None:
        """This version has no blocks."""

    def check_buckets(self) -> None:
        """This version has no buckets."""

    def tree_hashes(self, size: int) -> Hashes:
        return _tree_hashes(self._connection, size)


def _size_by_ids(connection: sqlite3.Connection) -> int:
    """Return the size of the log according to the table ``ids``."""
    first = reserved.complete_from(connection, ["ids"])  # from this offset on, each record has exactly one row
    count: int = connection.execute(_COUNT_IDS, (first,)).fetchone()[0]
    return first + count


class Version4Salvaged(Salvaged):
    """The readable content of a damaged file, for ``rebuild``."""

    @classmethod
    def of(cls, connection: sqlite3.Connection, node: str) -> Self:
        state = _intact_state(connection, size=0)
        # Both the last batch and the number of ids show the size, and the larger result counts: a partly unreadable
        # table appears smaller than it was, and the missing records may have been acknowledged.
        sizes = []
        with suppress(sqlite3.DatabaseError):
            if last := _intact_batch(connection, last_batch_offset(connection) or 0):
                sizes.append(last.end)
        with suppress(sqlite3.DatabaseError, DamagedError):
            sizes.append(_size_by_ids(connection))
        size = max(state.commit_size, *sizes) if sizes else None
        why = "" if sizes else "its last batch and its index of ids are damaged"
        return cls(
            connection, node, state.promised_epoch, state.promised_to, state.commit_size, state.membership, size, why
        )

    def batch_at(self, offset: int) -> Batch | None:
        return _intact_batch(self.connection, offset)

    def next_after(self, offset: int) -> int:
        with suppress(sqlite3.DatabaseError), closing(self.connection.execute(_LATER_OFFSETS, (offset,))) as rows:
            for (later_offset,) in rows:
                if batch := self.batch_at(later_offset):
                    return batch.first_offset
        return MAX_INT64
