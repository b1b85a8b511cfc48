"""The search index: which blocks of records may have an author, headers, words and a time (docs/understand/adr/0045).

The index is a hint. A search applies its filter to the records of these blocks, and scans all that no file covers.

A *block* is a short run of consecutive records, whatever their batches are. It is the unit that the index finds.
The *begin* is the oldest offset that retention has kept. A *root* is the hash of the log at one size.

A *file* is an SQLite database with a full-text table (FTS5) for a fixed range of offsets. At most one file is *open*,
and takes new blocks. SQLite does not notice most damage to such a table. So a *closed* file has its SHA-256 in its
name, and is used only after that was checked. The open file has no journal and is never synced: after a crash it has
no such name, and is built again.

Nothing finds damage of the open file, which may be open for months. So a file is *final* only if it was built in one
pass over records that all existed. Any other file is built again when it is old.
"""

from __future__ import annotations

import hashlib
import re
import sqlite3
import threading
import time
import unicodedata
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from replicad.errors import DamagedError
from replicad.files import exists
from replicad.log.limits import MAX_INT64
from replicad.services.search.blocks import IndexBlock, IndexLimits, IndexQuery, blocks_of, cut_at_multiples
from replicad.storage.store import Store

DIRECTORY_NAME = "search"
FORMAT = 2  # files of another format are built again
CACHE_KIB = 1000

_SCHEMA = f"""
PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -{CACHE_KIB}; PRAGMA temp_store = MEMORY;
CREATE TABLE IF NOT EXISTS about (format TEXT, size INTEGER, root BLOB, begun_s REAL, is_final INTEGER);
CREATE TABLE IF NOT EXISTS blocks (number INTEGER PRIMARY KEY, start INT, stop INT, oldest_ms INT, newest_ms INT);
CREATE VIRTUAL TABLE IF NOT EXISTS terms USING fts5(x, content='', detail=none, columnsize=0, tokenize='ascii');
-- Each commit adds a part to the table. Merging 16 at a time, not 4, saves a fifth of FTS5's work.
INSERT INTO terms (terms, rank) VALUES ('automerge', 16), ('crisismerge', 32);
"""  # noqa: S608 - constants
_ABOUT = """SELECT *, (SELECT min(oldest_ms) FROM blocks), (SELECT max(newest_ms) FROM blocks),
(SELECT min(start) FROM blocks) FROM about"""
_OVERLAPS = "stop > :start AND start < :stop AND newest_ms >= :since AND oldest_ms < :until"
# In both queries, ASC or DESC replaces the empty braces.
_BY_TIME = f"SELECT start, stop FROM blocks WHERE {_OVERLAPS} ORDER BY number {{}} LIMIT :limit"  # noqa: S608 - constants
# CROSS JOIN makes SQLite begin with the terms, instead of trying them for each block.
_BY_TERMS = f"""SELECT start, stop FROM terms CROSS JOIN blocks ON number = terms.rowid
WHERE terms MATCH :terms AND {_OVERLAPS} ORDER BY terms.rowid {{}} LIMIT :limit"""  # noqa: S608 - constants

_CLOSED_NAME = re.compile(r"(?P<number>[0-9]{10})-(?P<sha256>[0-9a-f]{64})\.db")


class _OpenFile(NamedTuple):
    number: int
    connection: sqlite3.Connection


@dataclass(frozen=True, slots=True)
class _File:
    """A usable file. It covers the offsets from ``number * file_records`` up to ``stop`` that were kept."""

    number: int
    path: Path
    stop: int
    begun_s: float  # when it was created, since 1970
    is_final: bool
    # The defaults are those of a file without blocks.
    oldest_ms: int = MAX_INT64
    newest_ms: int = 0
    start: int = MAX_INT64  # of its first block


class SearchIndex:
    """The files in the directory ``search``.

    Any thread may call :meth:`find` and ``records``. Only one thread may call the other methods, which block, and raise
    OSError, sqlite3.Error or StorageError. Call :meth:`discard_open_file` after an error.
    """

    def __init__(self, data_dir: Path, store: Store, limits: IndexLimits, *, words: bool = True) -> None:
        """Without ``words``, only authors, headers and times are indexed. No file is used before :meth:`check`."""
        self._directory = data_dir / DIRECTORY_NAME
        self._store = store
        self._limits = limits
        self._file_records = limits.file_records
        self._has_words = words
        # What counts as a word depends on the version of Unicode, so an upgrade of Python can outdate the files.
        words_format = unicodedata.unidata_version if words else "without words"
        self._format = f"{FORMAT} {limits.file_records} {words_format}"
        # The usable files by number. A search may remove one at any time, so loops go over a copy.
        self._files: dict[int, _File] = {}
        self._lock = threading.Lock()  # searches share the connection of the open file
        self._open: _OpenFile | None = None
        self._is_torn = False  # a write to the open file has failed; without a journal, that damages it

    @property
    def records(self) -> int:
        """The number of records that the usable files cover, or that are dropped.

        Dropped ones count, so that the difference from the commit size is what a search must scan.
        """
        begin = self._store.begin
        count = begin
        for file in list(self._files.values()):
            first_kept = max(begin, file.number * self._file_records)
            count += max(0, file.stop - first_kept)
        return count

    def _is_open(self, number: int) -> bool:
        return self._open is not None and self._open.number == number

    # --- searching ----------------------------------------------------------------------------------------------------

    def find(self, query: IndexQuery, offsets: range) -> tuple[list[range], range]:
        """Return the candidates among the first of these offsets, in their order, and the offsets that are left.

        A candidate is a record that may match. ``offsets`` is not empty, and has the step 1 or -1. This looks into at
        most one file, and never raises: without a usable file, all offsets are candidates.
        """
        number = offsets.start // self._file_records
        file_start = number * self._file_records
        file = self._files.get(number)
        if file is None or offsets.start >= file.stop:
            indexed_to = file_start if file is None else file.stop
            not_indexed, rest = part_within(offsets, indexed_to, file_start + self._file_records)
            return [not_indexed], rest
        in_file, rest = part_within(offsets, file_start, file.stop)
        if file.newest_ms < query.since_ms or file.oldest_ms >= query.until_ms:
            return [], rest
        try:
            candidates = self._look_up(file, query, in_file)
        except sqlite3.Error:
            # Unless it was only replaced meanwhile, the file is deleted or damaged. Without its entry it is rebuilt.
            if self._files.get(number) is file:
                self._files.pop(number, None)
            return [in_file], rest
        if len(candidates) == self._limits.look_up_blocks:  # the file may have more
            rest = range(candidates[-1].stop, offsets.stop, offsets.step)
        return _joined(candidates), rest

    def _look_up(self, file: _File, query: IndexQuery, offsets: range) -> list[range]:
        """Return the part of ``offsets`` in each of the first blocks that may match. Raises sqlite3.Error."""
        ascending = offsets[:: offsets.step]  # the step is 1 or -1, so this reverses only a descending range
        terms = query.expression(with_words=self._has_words)
        statement = _BY_TERMS if terms else _BY_TIME
        order = "ASC" if offsets.step > 0 else "DESC"
        values = {
            "start": ascending.start,
            "stop": ascending.stop,
            "since": query.since_ms,
            "until": query.until_ms,
            "terms": terms,
            "limit": self._limits.look_up_blocks,
        }
        with self._connection(file) as connection:
            blocks = connection.execute(statement.format(order), values).fetchall()
        parts = [range(max(start, ascending.start), min(stop, ascending.stop)) for start, stop in blocks]
        return [part[:: offsets.step] for part in parts]

    @contextmanager
    def _connection(self, file: _File) -> Iterator[sqlite3.Connection]:
        """Lend a new connection to a closed file, or the only connection to the open one. Raises sqlite3.Error."""
        if _CLOSED_NAME.fullmatch(file.path.name):
            with closing(_read_only(file.path)) as connection:
                yield connection
            return
        with self._lock:
            current = self._files.get(file.number)
            has_all_blocks = current is not None and current.stop >= file.stop  # not if it was begun again
            if self._open is None or self._open.number != file.number or self._is_torn or not has_all_blocks:
                raise sqlite3.OperationalError("the file was closed or discarded meanwhile")
            yield self._open.connection

    # --- checking -----------------------------------------------------------------------------------------------------

    def begin_check(self) -> list[Path]:
        """Discard the open file, which cannot be checked. Return all files for :meth:`check`, the newest first."""
        self.discard_open_file()
        paths = sorted(self._directory.iterdir(), reverse=True) if exists(self._directory) else []
        for file in list(self._files.values()):
            if file.path not in paths:  # somebody has deleted it
                self._files.pop(file.number, None)
        return paths

    def check(self, path: Path, *, commit_size: int, max_age_s: float) -> str:
        """Use a file if it is intact, belongs to this log, and is final or not too old. Otherwise delete it.

        Return the damage that was found; "" also for a file that only is outdated, or was not closed.
        """
        damage = ""
        file = None
        if name := _CLOSED_NAME.fullmatch(path.name):
            try:
                if _sha256(path) == name["sha256"]:
                    file = self._read_description(int(name["number"]), path, commit_size)
                else:
                    damage = "its SHA-256 is wrong"
            except (OSError, sqlite3.Error, DamagedError) as exc:
                damage = str(exc)
        if file is not None and (file.is_final or abs(time.time() - file.begun_s) < max_age_s):
            in_use = self._files.setdefault(file.number, file)
            if in_use.path == path:  # otherwise this is a second file with the same number
                return ""
        for in_use in list(self._files.values()):
            if in_use.path == path:
                self._files.pop(in_use.number, None)
        path.unlink(missing_ok=True)
        return damage

    def _read_description(self, number: int, path: Path, commit_size: int) -> _File | None:
        """Return what a closed file says about itself; None if it is of no use for this log."""
        with closing(_read_only(path)) as connection:
            row = connection.execute(_ABOUT).fetchone()
        file_format, size, root, begun_s, is_final, oldest_ms, newest_ms, start = row
        if file_format != self._format or not self._store.begin < size <= commit_size:
            return None
        if (size - 1) // self._file_records != number:  # its name has a wrong number
            return None
        if root != self._store.root_at(size):  # it was built from other records, for example before a restore
            return None
        return _File(number, path, size, begun_s, is_final, oldest_ms, newest_ms, start)

    def forget(self, *, partly: bool) -> None:
        """Delete the files whose records are all dropped; with ``partly``, those with any dropped record."""
        for file in list(self._files.values()):
            deciding_offset = file.start if partly else file.stop - 1
            if deciding_offset < self._store.begin:
                if self._is_open(file.number):
                    self.discard_open_file()
                self._files.pop(file.number, None)
                file.path.unlink(missing_ok=True)

    # --- building -----------------------------------------------------------------------------------------------------

    def extend(self, commit_size: int) -> bool:
        """Index some of the oldest records that no file covers. Return False if there is no whole block."""
        self.forget(partly=False)
        begin = self._store.begin
        number, file = self._first_incomplete_file(begin)
        file_start = number * self._file_records
        file_end = file_start + self._file_records
        start = file.stop if file else max(begin, file_start)
        stop = min(commit_size, file_end)
        if start >= stop:
            return False
        pieces = cut_at_multiples(range(start, stop), self._limits.block_records)
        stored = self._store.blocks(pieces, max_bytes=self._limits.step_bytes)
        if not stored:
            raise DamagedError(f"the record at offset {start} is missing", offset=start)
        all_records_exist = commit_size >= file_end
        # At the end of the log, a block that is not full waits for more records: blocks never change once written.
        may_grow = stored[-1].end >= commit_size and not all_records_exist
        blocks = list(blocks_of(stored, self._limits, with_words=self._has_words, may_grow=may_grow))
        if not blocks:
            return False
        file = self._open_file(number, file, is_final=all_records_exist)
        self._add(file, blocks)
        if blocks[-1].stop == file_end:
            self.close_open_file(compact=True)
        return True

    def _first_incomplete_file(self, begin: int) -> tuple[int, _File | None]:
        """Return the number of the first file from the offset ``begin`` that is not full, and the file if it exists."""
        number = begin // self._file_records
        while True:
            file = self._files.get(number)
            if file is None or file.stop != (number + 1) * self._file_records:
                return number, file
            number += 1

    def _open_file(self, number: int, file: _File | None, *, is_final: bool) -> _File:
        """Make ``file`` the open file, or a new one if it is None. ``is_final`` applies only to a new one."""
        if self._is_open(number):
            if file is not None:
                return file
            self.discard_open_file()  # a search has found it damaged, and has removed its entry
        self.close_open_file()
        self._directory.mkdir(mode=0o700, exist_ok=True)
        path = self._directory / f"{number:010}.open"
        path.unlink(missing_ok=True)
        self._files.pop(number, None)
        if file is not None:
            file.path.rename(path)
        for outdated in self._directory.glob(f"{number:010}-*"):
            outdated.unlink()
        self._open = _OpenFile(number, sqlite3.connect(path, check_same_thread=False))
        self._open.connection.executescript(_SCHEMA)
        if file is not None:
            return replace(file, path=path)
        return _File(number, path, stop=number * self._file_records, begun_s=time.time(), is_final=is_final)

    def _add(self, file: _File, blocks: Sequence[IndexBlock]) -> None:
        """Write blocks to the open file, and let searches use them."""
        oldest_ms = min(block.oldest_ms for block in blocks)
        newest_ms = max(block.newest_ms for block in blocks)
        with self._lock:
            assert self._open is not None
            connection = self._open.connection
            self._is_torn = True  # it stays so if a statement fails
            for block in blocks:
                row = (block.start, block.stop, block.oldest_ms, block.newest_ms)
                row_id = connection.execute("INSERT INTO blocks VALUES (NULL, ?, ?, ?, ?)", row).lastrowid
                connection.execute("INSERT INTO terms (rowid, x) VALUES (?, ?)", (row_id, block.terms))
            connection.commit()
            self._is_torn = False
            self._files[file.number] = replace(
                file,
                start=min(file.start, blocks[0].start),
                stop=blocks[-1].stop,
                oldest_ms=min(file.oldest_ms, oldest_ms),
                newest_ms=max(file.newest_ms, newest_ms),
            )

    def close_open_file(self, *, compact: bool = False) -> None:
        """Give the open file its SHA-256, so that it is used after a start. ``compact`` takes about a second."""
        with self._lock:
            if self._open is None:
                return
            number, connection = self._open
            self._open = None
            file = self._files.pop(number, None)  # searches scan its records meanwhile
        with closing(connection):
            if file is None or self._is_torn:  # a search has found it damaged, or a failed write has damaged it
                return
            is_full = file.stop % self._file_records == 0
            file = replace(file, is_final=file.is_final and is_full)
            about = (self._format, file.stop, self._store.root_at(file.stop), file.begun_s, file.is_final)
            connection.execute("DELETE FROM about")
            connection.execute("INSERT INTO about VALUES (?, ?, ?, ?, ?)", about)
            if compact:
                connection.execute("INSERT INTO terms (terms) VALUES ('optimize')")  # FTS5's command to merge its parts
            connection.commit()
            if compact:
                smaller = file.path.with_suffix(".compact")
                smaller.unlink(missing_ok=True)
                connection.execute("VACUUM INTO ?", (str(smaller),))
                smaller.replace(file.path)
        path = file.path.rename(self._directory / f"{file.number:010}-{_sha256(file.path)}.db")
        self._files[file.number] = replace(file, path=path)

    def discard_open_file(self) -> None:
        """Delete the open file, if there is one, and what a failure has left. Never raises."""
        with self._lock, suppress(sqlite3.Error):
            if self._open is not None:
                number, connection = self._open
                self._open = None
                self._files.pop(number, None)
                connection.close()
        with suppress(OSError):
            for path in (*self._directory.glob("*.open"), *self._directory.glob("*.compact")):
                path.unlink()


def part_within(offsets: range, start: int, stop: int) -> tuple[range, range]:
    """Split ascending or descending offsets at the first one that is not in ``range(start, stop)``.

    For example, 7 6 5 4 3 with the bounds 5 and 10 gives 7 6 5, and 4 3.
    """
    if not start <= offsets.start < stop:
        return offsets[:0], offsets
    count = stop - offsets.start if offsets.step > 0 else offsets.start - start + 1
    return offsets[:count], offsets[count:]


def _joined(ranges: Iterable[range]) -> list[range]:
    """Merge adjacent ranges, so that their records are read together."""
    joined: list[range] = []
    for part in ranges:
        if joined and joined[-1].stop == part.start:
            joined[-1] = range(joined[-1].start, part.stop, part.step)
        else:
            joined.append(part)
    return joined


def _read_only(path: Path) -> sqlite3.Connection:
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro&immutable=1", uri=True)


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
