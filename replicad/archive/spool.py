"""Keep a search's results on disk until its files are verified, and sort them there."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from functools import lru_cache

from replicad.archive.findings import ArchivedMatch, Findings, pack, unpack
from replicad.archive.model import History
from replicad.archive.tasks import Segment
from replicad.errors import TargetError
from replicad.files import scratch_root
from replicad.log.batch import Tile
from replicad.log.limits import MAX_INT64
from replicad.log.tree import Hashes, tile_node, tile_of

_SCHEMA = """
PRAGMA journal_mode = OFF;
CREATE TABLE segments (path TEXT, stop INTEGER, content BLOB, PRIMARY KEY (path, stop));
CREATE TABLE tiles (level INTEGER, number INTEGER, hashes BLOB, PRIMARY KEY (level, number));
"""
_DIRECTIONS = {False: "ASC", True: "DESC"}


@contextmanager
def open_spool() -> Iterator[ResultSpool]:
    """Yield an empty spool. Its file has no name, so it disappears even after a kill. Raises TargetError."""
    try:
        with closing(sqlite3.connect("")) as connection:
            connection.executescript(_SCHEMA)
            yield ResultSpool(connection)
    except sqlite3.OperationalError as exc:
        remedy = "free some space, set TMPDIR to another directory, or narrow the query"
        raise TargetError(f"cannot keep the results in {scratch_root()}: {exc}; {remedy}") from exc


class ResultSpool:
    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._sorts = 0

    def add(self, segment: Segment) -> None:
        # The content is not verified yet, so even its offset may be too large for SQLite.
        row = (segment.name.path, min(segment.end, MAX_INT64), segment.content)
        self._connection.execute("INSERT OR REPLACE INTO segments VALUES (?, ?, ?)", row)

    def clear(self) -> None:
        self._connection.execute("DELETE FROM segments")

    def findings(self, history: History, *, newest_first: bool = False) -> Iterator[Findings]:
        """Yield the results for the records that belong to a history."""
        query = f"SELECT content FROM segments WHERE path = ? AND stop <= ? ORDER BY stop {_DIRECTIONS[newest_first]}"  # noqa: S608
        for file, stop, _ in reversed(history.links) if newest_first else history.links:
            for (content,) in self._connection.execute(query, (file.name.path, stop)):
                yield unpack(content)

    def sort(self, matches: Iterable[ArchivedMatch], *, newest_first: bool) -> Iterator[ArchivedMatch]:
        """Sort any number of matches."""
        self._sorts += 1
        table = f"matches_{self._sorts}"  # the input may come from an earlier sort
        direction = _DIRECTIONS[newest_first]
        self._connection.execute(f"CREATE TABLE {table} (time, number, content, PRIMARY KEY (time, number))")
        rows = ((match.event_ms, match.offset, pack(match)) for match in matches)
        self._connection.executemany(f"INSERT INTO {table} VALUES (?, ?, ?)", rows)  # noqa: S608
        query = f"SELECT content FROM {table} ORDER BY time {direction}, number {direction}"  # noqa: S608
        return (unpack(content) for (content,) in self._connection.execute(query))

    def hashes(self, tiles: Iterable[Tile]) -> Hashes:
        """Store the last version of each tile, and return a function that looks up their nodes."""
        rows = ((tile.level, tile.index, tile.hashes) for tile in tiles)
        self._connection.executemany("INSERT OR REPLACE INTO tiles VALUES (?, ?, ?)", rows)

        @lru_cache(maxsize=1024)  # consecutive matches share most of their proofs
        def node(level: int, index: int) -> bytes:
            query = "SELECT hashes FROM tiles WHERE level = ? AND number = ?"
            [(hashes,)] = self._connection.execute(query, tile_of(level, index))
            return tile_node(hashes, level, index)

        return node
