"""Read the log from any thread or process, while the node writes to it.

Each call takes a connection from a pool, so reads never block the writer or each other. A call sees one committed state
of the log, which is on disk.

Retention drops old records. The *begin* is the oldest offset that is kept, and the *base* has the hashes that stand for
the records below it. The *commit size* is the number of records that a majority is known to have. A *root* is the hash
of the Merkle tree over all records up to some offset.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TypeVar

from replicad.errors import DamagedError, invariant
from replicad.log.base import Base, begin_of
from replicad.log.batch import Batch
from replicad.log.limits import MAX_INT64
from replicad.log.record import StoredRecord
from replicad.log.tree import Hashes, root_at
from replicad.storage.errors import translated
from replicad.storage.sqlite import database, id_index, schema
from replicad.storage.sqlite.batches import batches_from, log_end
from replicad.storage.sqlite.state import StoredState, base_unless_expired, intact_state, stored_base
from replicad.storage.sqlite.tree import tree_hashes
from replicad.storage.store import records_from_batches

T = TypeVar("T")


# The next batch within a range of times. The clock may have been set back, so that is not always the one with the
# lowest time: the query searches the whole range. It reads only the index.
_NEXT_IN_TIME = """SELECT min(first_offset) FROM batches INDEXED BY batches_by_time
WHERE time_ms >= :since AND time_ms < :before AND first_offset >= :start AND first_offset < :until"""


_TIME_RANGE = """SELECT (SELECT min(time_ms) FROM batches INDEXED BY batches_by_time WHERE first_offset >= :begin),
(SELECT max(time_ms) FROM batches INDEXED BY batches_by_time WHERE first_offset >= :begin)"""

# The time that is so many batches after :start.
_TIME_AFTER = """SELECT time_ms FROM batches INDEXED BY batches_by_time WHERE time_ms >= :start AND time_ms < :stop
ORDER BY time_ms LIMIT 1 OFFSET :batches"""

# The index of each bucket and its number of records. Of a batch across :size, only the records below it count.
_COUNTS = """SELECT (time_ms - :origin) / :width, sum(min(count, :size - first_offset))
FROM batches INDEXED BY batches_by_time WHERE time_ms >= :start AND time_ms < :stop
AND first_offset >= :begin AND first_offset < :size GROUP BY 1"""


@contextmanager
def _up_to_damage(batches: list[Batch]) -> Iterator[None]:
    """End the block without an error at damage, if it has added something to ``batches``.

    The caller gets the intact batches. Its next read begins with the damaged one, and raises the error.
    """
    try:
        yield
    except (DamagedError, sqlite3.DatabaseError) as exc:
        if not batches or isinstance(exc, sqlite3.OperationalError):  # the latter is no damage, but e.g. an I/O error
            raise


class LogReader:
    """A thread-safe reader of the log. :class:`replicad.storage.store.Readable` documents the methods."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._idle: list[sqlite3.Connection] = []  # list.append and list.pop are atomic
        self._closed = False
        # Queries of the indexes ignore the rows below this offset. Only the writing subclass raises it: another process
        # cannot know it without a read, and so may find ids and times of dropped records until they are swept.
        self._begin = 0

    def prepare(self, connections: int) -> None:
        """Open connections now, because later there may be no free file descriptor. Raises sqlite3.Error."""
        self._idle += [database.open_reader(self._path) for _ in range(connections)]

    @contextmanager
    def _connection(self) -> Iterator[sqlite3.Connection]:
        """Lend a connection to the block, and raise the block's errors as replicad's own."""
        invariant(not self._closed, "the store is closed")
        with translated(f"read {self._path}"):
            try:
                connection = self._idle.pop()
            except IndexError:
                connection = database.open_reader(self._path)
            try:
                yield connection
            finally:
                if connection.in_transaction:
                    connection.execute("ROLLBACK")
                self._idle.append(connection)
                if self._closed:  # by another thread, meanwhile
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

    def node_name(self, cluster: str) -> str:
        """Return the name of the node whose log this is. Raises DataDirectoryError if it is of another cluster."""
        with self._connection() as connection:
            return schema.read_meta(connection, self._path, cluster=cluster).get("node", "")

    def check_owner(self, *, cluster: str, node: str) -> None:
        """Raise DataDirectoryError unless this is the log of that node."""
        with self._connection() as connection:
            schema.check_meta(connection, self._path, cluster=cluster, node=node)

    def size_and_state(self) -> tuple[int, StoredState]:
        """Return the log's size and the node's state at one moment. Raises PromiseLostError if that is damaged."""
        with self.snapshot() as connection:
            return log_end(connection).size, intact_state(connection)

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
        remaining_bytes = max_bytes
        offset = from_offset
        with self.snapshot() as connection:
            base_unless_expired(connection, needed_offset=from_offset)  # only to raise OffsetExpired
            while True:
                # Read batches in order while they match, then find the next match in the index.
                search_from = None  # set at a batch whose time does not match
                with closing(batches_from(connection, offset, until=until_offset)) as stored, _up_to_damage(batches):
                    for batch in stored:
                        if not since_ms <= batch.time_ms < until_ms:
                            search_from = batch.end
                            break
                        batches.append(batch)
                        remaining_bytes -= len(batch.body)
                        if remaining_bytes <= 0:
                            return batches
                if search_from is None:
                    return batches
                bounds = {"since": since_ms, "before": until_ms, "start": search_from, "until": until_offset}
                (offset,) = connection.execute(_NEXT_IN_TIME, bounds).fetchone()
                if offset is None:
                    return batches

    def records(self, offsets: Sequence[int]) -> Iterator[StoredRecord]:
        return records_from_batches(self, offsets)

    def find_ids(self, ids: Sequence[str]) -> dict[str, int]:
        with self._connection() as connection:
            return id_index.find(connection, ids, begin=self._begin)

    def ids_between(self, start: str, stop: str, *, limit: int) -> dict[str, int]:
        with self._connection() as connection:
            return id_index.between(connection, start, stop, begin=self._begin, limit=limit)

    def last_id(self, start: str, stop: str, *, size: int) -> tuple[str, int] | None:
        with self._connection() as connection:
            return id_index.last(connection, start, stop, begin=self._begin, size=size)

    def time_range(self) -> range:
        with self._connection() as connection:
            oldest, newest = connection.execute(_TIME_RANGE, {"begin": self._begin}).fetchone()
            return range(0) if oldest is None else range(oldest, newest + 1)

    def count_by_time(self, buckets: range, *, from_ms: int, size: int, max_batches: int) -> tuple[dict[int, int], int]:
        stop_ms = buckets.stop
        with self.snapshot() as connection:
            row = connection.execute(
                _TIME_AFTER, {"start": from_ms, "stop": stop_ms, "batches": max_batches}
            ).fetchone()
            if row is not None:  # too many batches: stop at this time, but count at least one millisecond
                stop_ms = max(row[0], from_ms + 1)
            parameters = {
                "origin": buckets.start,
                "width": buckets.step,
                "start": from_ms,
                "stop": stop_ms,
                "begin": self._begin,
                "size": size,
            }
            return dict(connection.execute(_COUNTS, parameters)), stop_ms

    def root_at(self, size: int) -> bytes:
        return self.with_tree(size, lambda hashes: root_at(hashes, size))

    def with_tree(self, size: int, use: Callable[[Hashes], T]) -> T:
        with self.snapshot() as connection:
            log_size = log_end(connection).size
            invariant(0 <= size <= log_size, f"no root at size {size}: the log has {log_size} records")
            base_unless_expired(connection, needed_offset=size)  # only to raise OffsetExpired
            return use(tree_hashes(connection, log_size))

    def close(self) -> None:
        """Close idle connections; a connection in use is closed at the end of its call."""
        self._closed = True
        self._close_idle()

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()
