"""Read the log from the database: batches, ids, tiles and roots.

The functions take a connection. :class:`LogReader` has connections of its own, so that reads never block the writer. A
call sees one committed state of the log, which is on disk.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from replicad.errors import DamagedError, PromiseLostError, invariant
from replicad.log.base import RETAIN_PREFIX, Base, begin_of, check_kept, retain_id
from replicad.log.batch import Batch
from replicad.log.body import decode_body
from replicad.log.limits import MAX_INT64
from replicad.log.record import RESERVED_ID_PREFIX, Leaf, Records, StoredRecord, epoch_record_id, parse_leaf
from replicad.log.state import EpochRecord, Membership
from replicad.log.tree import HASH_BYTES, TILE_WIDTH, Hashes, Tree, edge_length, leaf_hashes, root_at
from replicad.storage.errors import translated
from replicad.storage.sqlite import schema
from replicad.storage.sqlite.schema import checksum_of, checksum_of_state
from replicad.storage.store import records_from_batches
from replicad.storage.tiles import dropped_hashes, restore_tree, stored_hashes

T = TypeVar("T")

_MAX_FIELD_BYTES = (1 << 16) - 1  # of a signer, signature or root: checksums and statements use 16-bit lengths

#: The columns of a batch in the order of Batch's fields, then its checksum.
_COLUMNS = "epoch, first_offset, count, time_ms, root, signer, signature, body, checksum"
COLUMN_TYPES = (int, int, int, int, bytes, str, bytes, bytes)
_STATE_TYPES = (int, str, int, int, int, int)

# The batch that contains an offset is the last one that begins at or below it.
_BATCHES_FROM = f"""SELECT {_COLUMNS} FROM batches
WHERE first_offset >= ifnull((SELECT max(first_offset) FROM batches WHERE first_offset <= :start), 0)
  AND first_offset < :until
ORDER BY first_offset"""  # noqa: S608 (constants only)

# Reads only the index by time. The clock may have been set back, so it searches the whole range.
_NEXT_IN_TIME = """SELECT min(first_offset) FROM batches INDEXED BY batches_by_time
WHERE time_ms >= :since AND time_ms < :before AND first_offset >= :start AND first_offset < :until"""

# One row for any number of ids: each row releases the GIL, and may have to wait for it again.
_FIND_IDS = """SELECT json_group_object(ids.id, ids."offset")
FROM json_each(?) AS wanted CROSS JOIN ids ON ids.id = wanted.value WHERE ids."offset" NOT BETWEEN 0 AND ? - 1"""

_IDS_BETWEEN = 'SELECT id, "offset" FROM ids WHERE id >= ? AND id < ? AND "offset" >= ? ORDER BY id LIMIT ?'

_LAST_ID = """SELECT id, "offset" FROM ids WHERE id >= ? AND id < ? AND "offset" >= ? AND "offset" < ?
ORDER BY id DESC LIMIT 1"""

_BASE = "SELECT CAST(value AS BLOB) FROM meta WHERE key = ?"

_TIME_RANGE = """SELECT (SELECT min(time_ms) FROM batches INDEXED BY batches_by_time WHERE first_offset >= :begin),
(SELECT max(time_ms) FROM batches INDEXED BY batches_by_time WHERE first_offset >= :begin)"""
_TIME_AFTER = """SELECT time_ms FROM batches INDEXED BY batches_by_time WHERE time_ms >= :start AND time_ms < :stop
ORDER BY time_ms LIMIT 1 OFFSET :batches"""
_COUNTS = """SELECT (time_ms - :origin) / :width, sum(min(count, :size - first_offset))
FROM batches INDEXED BY batches_by_time WHERE time_ms >= :start AND time_ms < :stop
AND first_offset >= :begin AND first_offset < :size GROUP BY 1"""

_TILE = 'SELECT hashes FROM tiles WHERE level = ? AND "index" = ?'

# Without the ids of replicad's own records. Reads the ends of two ranges of the index, not all of it.
_GREATEST_ID = """SELECT ifnull((SELECT max(id) FROM ids WHERE id >= :after_reserved),
  ifnull((SELECT max(id) FROM ids WHERE id < :reserved), ''))"""
_RESERVED = {
    "reserved": RESERVED_ID_PREFIX,
    "after_reserved": RESERVED_ID_PREFIX[:-1] + chr(ord(RESERVED_ID_PREFIX[-1]) + 1),  # the first string after them
}

_LAST = "SELECT max(first_offset) FROM batches"
_BATCH_CONTAINING = "SELECT first_offset, epoch FROM batches WHERE first_offset <= ? ORDER BY first_offset DESC LIMIT 1"

_END = """SELECT first_offset + count, epoch, root FROM batches WHERE first_offset < ?
ORDER BY first_offset DESC LIMIT 1"""


def check_types(row: tuple[Any, ...], types: tuple[type, ...], table: str) -> tuple[Any, ...]:
    """Check the types of a row's values, which SQLite checks only on writing. Raises DamagedError."""
    if tuple(map(type, row)) != types:
        names = ", ".join(type(value).__name__ for value in row)
        raise DamagedError(f"the table {table} has a row of ({names}): the file is damaged")
    return row


class StoredState(NamedTuple):
    """The row of the table ``state``."""

    promised_epoch: int
    promised_to: str
    commit_size: int
    membership: Membership
    intact: bool  # the checksum is valid


def stored_state(connection: sqlite3.Connection) -> StoredState:
    """Read the state. Raises DamagedError if there is none, or its types are wrong."""
    rows = connection.execute("SELECT * FROM state").fetchall()
    if len(rows) != 1:
        raise DamagedError(f"the table state has {len(rows)} rows, expected one: the file is damaged")
    values, checksum = rows[0][1:-1], rows[0][-1]
    epoch, master, commit_size, log_id, partial, bootstrap = check_types(values, _STATE_TYPES, "state")
    membership = Membership(log_id, partial=bool(partial), bootstrap=bool(bootstrap))
    return StoredState(epoch, master, commit_size, membership, checksum == checksum_of_state(*values))


def intact_state(connection: sqlite3.Connection) -> StoredState:
    """Read the state. Raises PromiseLostError if it is damaged."""
    try:
        state = stored_state(connection)
    except DamagedError as exc:
        raise PromiseLostError(str(exc)) from exc
    if not state.intact:
        raise PromiseLostError("the stored promise of this node is damaged: its checksum is wrong")
    return state


def stored_base(connection: sqlite3.Connection) -> Base | None:
    """Read the base, if there is one. Raises DamagedError."""
    row = connection.execute(_BASE, (schema.BASE_KEY,)).fetchone()
    return schema.parse_base(row[0] or b"") if row else None


def checked_base(connection: sqlite3.Connection, offset: int) -> Base | None:
    """Like :func:`stored_base`. Raises OffsetExpired if ``offset`` is below its begin."""
    check_kept(offset, begin_of(base := stored_base(connection)))
    return base


def id_bound(connection: sqlite3.Connection) -> int:
    """Return the offset from which on ids are unique and in the index: the greatest begin of the base and the log."""
    row = connection.execute(_LAST_ID, (RETAIN_PREFIX, retain_id(MAX_INT64), 0, MAX_INT64)).fetchone()
    digits = check_types(row, (str, int), "ids")[0].removeprefix(RETAIN_PREFIX) if row else ""
    is_valid = digits.isascii() and digits.isdigit() and int(digits) < row[1]
    return max(begin_of(stored_base(connection)), int(digits) if is_valid else 0)


class LogEnd(NamedTuple):
    """The end of the log, from its last batch. An empty log has epoch 0."""

    size: int
    last_epoch: int
    root: bytes


def stored_batches(
    connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64
) -> Generator[tuple[Batch, bool], None, None]:
    """Read the batches from the one that contains ``start`` up to ``until``, one at a time.

    Returns each with whether it is intact: its checksum is valid or missing. Raises DamagedError at an invalid row.
    """
    at = start
    with closing(connection.execute(_BATCHES_FROM, {"start": start, "until": until})) as rows:
        while True:
            try:
                row = next(rows, None)
                if row is None:
                    return
                *values, checksum = row
                batch = Batch(*check_types(tuple(values), COLUMN_TYPES, "batches"))
            except DamagedError as exc:
                raise DamagedError(str(exc), offset=at) from exc
            except sqlite3.OperationalError as exc:
                if getattr(exc, "sqlite_errorcode", None) is not None:
                    raise
                # An error without a code is from Python's module: a text is not UTF-8.
                raise DamagedError(f"the batch at offset {at} is damaged: {exc}", offset=at) from exc
            if batch.end > start:  # otherwise `start` is beyond the log's last batch
                yield batch, has_valid_ranges(batch) and checksum in (None, checksum_of(batch))
                at = batch.end


def has_valid_ranges(batch: Batch) -> bool:
    """Return whether the batch's numbers and lengths are in their valid ranges."""
    if max(len(batch.signer.encode()), len(batch.signature), len(batch.root)) > _MAX_FIELD_BYTES:
        return False
    return min(batch.first_offset, batch.epoch, batch.time_ms) >= 0 and 1 <= batch.count < 1 << 32


def batches_from(connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64) -> Generator[Batch, None, None]:
    """Like :func:`stored_batches`, but raise DamagedError at a damaged or missing batch."""
    expected = start
    with closing(stored_batches(connection, start, until=until)) as found:
        for batch, intact in found:
            at = max(start, batch.first_offset)
            if at != expected:
                raise DamagedError(f"the batch with offset {expected} is missing", offset=expected)
            if not intact:
                raise DamagedError(
                    f"the batch at offset {batch.first_offset} is damaged: its checksum is wrong", offset=at
                )
            yield batch
            expected = batch.end


def log_end(connection: sqlite3.Connection, size: int = MAX_INT64) -> LogEnd:
    """Return the end of the log, or of its first ``size`` records."""
    row = connection.execute(_END, (size,)).fetchone()
    return LogEnd(*check_types(row, (int, int, bytes), "batches")) if row else LogEnd(0, 0, Tree().root())


def greatest_id(connection: sqlite3.Connection) -> str:
    """Return the greatest id, in string order, that a client posted; "" for none."""
    found: str = check_types(connection.execute(_GREATEST_ID, _RESERVED).fetchone(), (str,), "ids")[0]
    return found


def epoch_record(connection: sqlite3.Connection, epoch: int) -> EpochRecord | None:
    """Return the first record of the log's last epoch; None if the log does not begin that epoch. Raises DamagedError.

    Uses a binary search, because epochs never decrease in the log. The index of ids would be simpler, but if it were
    damaged, the node would not notice a change of the voters.
    """
    last = connection.execute(_LAST).fetchone()[0]
    if last is None:
        return None
    _check_epoch(connection, last, below=epoch + 1)  # elections compare it
    base = stored_base(connection)
    if base and base.retain.epoch == epoch:
        return EpochRecord(base.retain.epoch_offset, base.retain.epoch_record)
    low, high = begin_of(base), int(last)  # the epoch's first batch begins in this range
    while low < high:
        middle = (low + high) // 2
        first_offset, its_epoch = check_types(
            connection.execute(_BATCH_CONTAINING, (middle,)).fetchone() or (), (int, int), "batches"
        )
        low, high = (middle + 1, high) if its_epoch < epoch else (low, first_offset)
    # If a damaged epoch misled the search, the search ended next to that batch.
    if high > begin_of(base):
        _check_epoch(connection, high - 1, below=epoch)
    with closing(batches_from(connection, high, until=high + 1)) as found:
        batch = next(found, None)
    if batch is None:
        raise DamagedError(f"the batch with offset {high} is missing", offset=high)
    records = decode_body(batch)
    if _leaf(records, batch).id != epoch_record_id(epoch):
        return None
    return EpochRecord(batch.first_offset, records.payloads[0])


def _check_epoch(connection: sqlite3.Connection, offset: int, *, below: int) -> None:
    """Check that the batch that contains the offset is of an epoch below ``below``; other parts of it may be damaged.

    Raises DamagedError.
    """
    with closing(stored_batches(connection, offset, until=offset + 1)) as found:
        for batch, intact in found:
            epoch_is_valid = intact or _leaf(decode_body(batch), batch).epoch == batch.epoch
            if epoch_is_valid and batch.epoch < below:
                return
            raise DamagedError(
                f"the batch at offset {batch.first_offset} is damaged: its records are of another epoch",
                offset=batch.first_offset,
            )
    raise DamagedError(f"the batch with offset {offset} is missing", offset=offset)


def _leaf(records: Records, batch: Batch) -> Leaf:
    """Return the leaf of the batch's first record."""
    try:
        return parse_leaf(records.leaves[0])
    except ValueError as exc:
        text = f"the batch at offset {batch.first_offset} has an invalid leaf: {exc}"
        raise DamagedError(text, offset=batch.first_offset) from exc


def stored_tile(connection: sqlite3.Connection, level: int, index: int) -> bytes | None:
    row = connection.execute(_TILE, (level, index)).fetchone()
    return check_types(row, (bytes,), "tiles")[0] if row else None


def tail_hashes(connection: sqlite3.Connection, start: int, stop: int, *, verify: bool = True) -> list[bytes]:
    """Return the leaf hashes of records ``start`` to ``stop - 1`` from their batches, or from the base.

    ``verify=False`` accepts damaged payloads, for a caller that compares the root.
    """
    hashes = dropped_hashes(checked_base(connection, start // TILE_WIDTH * TILE_WIDTH + TILE_WIDTH - 1), start, stop)
    kept = start + len(hashes)
    intact = batches_from(connection, kept, until=stop)
    for batch in intact if verify else (each for each, _ in stored_batches(connection, kept, until=stop)):
        leaves = decode_body(batch).leaves
        first = max(kept - batch.first_offset, 0)
        hashes += leaf_hashes(leaves[first : stop - batch.first_offset])
    if len(hashes) != stop - start:
        raise DamagedError(f"offsets {start} to {stop - 1} have only {len(hashes)} records")
    return hashes


def read_tree(connection: sqlite3.Connection, size: int = MAX_INT64) -> Tree:
    """Return the tree over the log, or over its first ``size`` records, from tiles and the last records.

    Raises DamagedError if a tile is missing, or the root is not the signed one. If the batch before ``size`` is
    missing, there is no signed root to compare with.
    """
    end = log_end(connection, size)
    size = end.size if size == MAX_INT64 else size
    if (base := checked_base(connection, size)) and size == base.begin:
        return base.tree()

    def tile(level: int, index: int) -> bytes:
        return (stored_tile(connection, level, index) or b"")[: edge_length(size, level) * HASH_BYTES]

    def hashes(start: int, stop: int) -> list[bytes]:
        stored = stored_tile(connection, 0, start // TILE_WIDTH)
        if stored is None:
            return tail_hashes(connection, start, stop, verify=False) if stop > start else []
        return [stored[at : at + HASH_BYTES] for at in range(0, (stop - start) * HASH_BYTES, HASH_BYTES)]

    tree = restore_tree(size, tile=tile, leaf_hashes=hashes)
    if end.size == size and tree.root() != end.root:
        raise _damage_near(connection, end) or DamagedError(
            f"the tiles do not match the root that was signed for {end.size} records"
        )
    return tree


def _damage_near(connection: sqlite3.Connection, end: LogEnd) -> DamagedError | None:
    """Return the error of the first damaged batch among the last ones, from which the tree was restored."""
    try:
        start = max(end.size - end.size % TILE_WIDTH, begin_of(stored_base(connection)))
        for _ in batches_from(connection, start, until=end.size):
            pass
    except DamagedError as exc:
        return exc
    return None


def tree_hashes(connection: sqlite3.Connection, log_size: int) -> Hashes:
    """Return the hashes of the stored tree."""
    return stored_hashes(log_size, tile=partial(stored_tile, connection), leaf_hashes=partial(tail_hashes, connection))


@contextmanager
def _up_to_damage(batches: list[Batch]) -> Iterator[None]:
    """Ignore damage after the first batch: the next read begins with it, and raises the error."""
    try:
        yield
    except (DamagedError, sqlite3.DatabaseError) as exc:
        if not batches or isinstance(exc, sqlite3.OperationalError):
            raise


class LogReader:
    """A thread-safe reader of the log, with a pool of connections. :class:`Store` documents the methods."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._idle: list[sqlite3.Connection] = []  # list.append and list.pop are atomic
        self._closed = False
        self._begin = 0  # for the indexes; only the writer knows it without a read

    def prepare(self, connections: int) -> None:
        """Open connections now, because later there may be no free file descriptor. Raises sqlite3.Error."""
        self._idle += [schema.open_reader(self._path) for _ in range(connections)]

    @contextmanager
    def _connection(self) -> Iterator[sqlite3.Connection]:
        invariant(not self._closed, "the store is closed")
        with translated(f"read {self._path}"):
            try:
                connection = self._idle.pop()
            except IndexError:
                connection = schema.open_reader(self._path)
            try:
                yield connection
            finally:
                if connection.in_transaction:
                    connection.execute("ROLLBACK")
                self._idle.append(connection)
                if self._closed:
                    self._close_idle()

    @contextmanager
    def snapshot(self) -> Iterator[sqlite3.Connection]:
        """Open a read transaction, so that several statements see the same state of the log."""
        with self._connection() as connection:
            connection.execute("BEGIN")
            yield connection
            connection.execute("COMMIT")

    @property
    def begin(self) -> int:
        return begin_of(self.base())

    def base(self) -> Base | None:
        with self._connection() as connection:
            return stored_base(connection)

    def commit_size(self) -> int:
        """Return the stored commit size. Raises PromiseLostError if it is damaged."""
        with self._connection() as connection:
            return intact_state(connection).commit_size

    def size(self) -> int:
        """Return the number of records, also if they are damaged."""
        with self._connection() as connection:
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
        batches: list[Batch] = []
        remaining_bytes, at = max_bytes, from_offset
        with self.snapshot() as connection:
            checked_base(connection, from_offset)
            while True:
                # Read batches in order while they match, then find the next match in the index.
                missed = None
                with closing(batches_from(connection, at, until=until_offset)) as found, _up_to_damage(batches):
                    for batch in found:
                        if not since_ms <= batch.time_ms < until_ms:
                            missed = batch.end
                            break
                        batches.append(batch)
                        remaining_bytes -= len(batch.body)
                        if remaining_bytes <= 0:
                            return batches
                if missed is None:
                    return batches
                place = {"since": since_ms, "before": until_ms, "start": missed, "until": until_offset}
                (at,) = connection.execute(_NEXT_IN_TIME, place).fetchone()
                if at is None:
                    return batches

    def records(self, offsets: Sequence[int]) -> Iterator[StoredRecord]:
        return records_from_batches(self, offsets)

    def find_ids(self, ids: Sequence[str]) -> dict[str, int]:
        with self._connection() as connection:
            (text,) = connection.execute(_FIND_IDS, (json.dumps(ids), self._begin)).fetchone()
            found: dict[str, int] = json.loads(text)
            check_types(tuple(found.values()), (int,) * len(found), "ids")
            return found

    def ids_between(self, start: str, stop: str, *, limit: int) -> dict[str, int]:
        with self._connection() as connection:
            rows = connection.execute(_IDS_BETWEEN, (start, stop, self._begin, limit)).fetchall()
            return dict(check_types(row, (str, int), "ids") for row in rows)

    def last_id(self, start: str, stop: str, *, size: int) -> tuple[str, int] | None:
        with self._connection() as connection:
            row = connection.execute(_LAST_ID, (start, stop, self._begin, size)).fetchone()
            return None if row is None else check_types(row, (str, int), "ids")

    def time_range(self) -> range:
        with self._connection() as connection:
            oldest, newest = connection.execute(_TIME_RANGE, {"begin": self._begin}).fetchone()
            return range(0) if oldest is None else range(oldest, newest + 1)

    def count_by_time(self, buckets: range, *, from_ms: int, size: int, max_batches: int) -> tuple[dict[int, int], int]:
        place = {"origin": buckets.start, "width": buckets.step, "start": from_ms, "stop": buckets.stop, "size": size}
        with self.snapshot() as connection:
            for (time_ms,) in connection.execute(_TIME_AFTER, place | {"batches": max_batches}).fetchall():
                place["stop"] = max(time_ms, from_ms + 1)
            return dict(connection.execute(_COUNTS, place | {"begin": self._begin})), place["stop"]

    def root_at(self, size: int) -> bytes:
        return self.with_tree(size, lambda hashes: root_at(hashes, size))

    def with_tree(self, size: int, use: Callable[[Hashes], T]) -> T:
        with self.snapshot() as connection:
            log_size = log_end(connection).size
            invariant(0 <= size <= log_size, f"no root at size {size}: the log has {log_size} records")
            checked_base(connection, size)
            return use(tree_hashes(connection, log_size))

    def close(self) -> None:
        """Close idle connections; a connection in use is closed at the end of its call."""
        self._closed = True
        self._close_idle()

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()
