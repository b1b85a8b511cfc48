"""The files of the search index: how they are built, checked and lent to searches (docs/understand/adr/0045, 0055).

The index only saves work. A search scans all records that no file covers.

A *block* is a short run of consecutive records, with their terms. A *group* is a run of blocks, with their fields.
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
import shutil
import sqlite3
import sys
import threading
import time
import unicodedata
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from replicad.config.model import SearchSettings
from replicad.errors import CorruptionError
from replicad.files import exists
from replicad.log.limits import MAX_INT64
from replicad.log.streams import ALL_STREAMS, Streams
from replicad.query.conditions import Condition
from replicad.query.event import time_fields_with
from replicad.services.search.blocks import IndexBlock, IndexLimits, blocks_of
from replicad.services.search.collectors import Grouping
from replicad.services.search.columns import GroupBuilder, StoredGroup
from replicad.services.search.lookup import Candidates, LookUp
from replicad.services.search.offsets import cut_at_multiples, part_within
from replicad.services.search.tables import SCHEMA, Tables, TooSlow, fetch_rows, insert_blocks, insert_group
from replicad.storage.store import Store, parsing_block
from replicad.wire.records import block_records

DIRECTORY_NAME = "search"
FORMAT = 4  # files of another format are built again
ROOM_TO_COMPACT = 4  # times the size of the file

_ABOUT = """SELECT *, (SELECT min(oldest_ms) FROM blocks), (SELECT max(newest_ms) FROM blocks),
(SELECT min(start) FROM blocks) FROM about"""
_CLOSED_NAME = re.compile(r"(?P<number>[0-9]{10})-(?P<sha256>[0-9a-f]{64})\.db")


@dataclass(slots=True)
class _OpenFile:
    number: int
    connection: sqlite3.Connection
    last_group: GroupBuilder | None = None  # is written when it is full, or the file is closed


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
    grouped_to: int = 0  # the records from here on are in no group


class SearchIndex:
    """The files in the directory ``search``.

    Any thread may search, and read ``records``. Only one thread may call the other methods, which block, and raise
    OSError, sqlite3.Error or StorageError. Call :meth:`discard_open_file` after an error.
    """

    def __init__(self, data_dir: Path, store: Store, limits: IndexLimits, settings: SearchSettings) -> None:
        """No file is used before :meth:`check`."""
        self._directory = data_dir / DIRECTORY_NAME
        self._store = store
        self._limits = limits
        self._file_records = limits.file_records
        self.settings = settings
        self.time_fields = time_fields_with(settings.event_time)
        # What counts as a word depends on the version of Unicode, so an upgrade of Python can outdate the files.
        words_format = unicodedata.unidata_version if settings.words else "without words"
        fields_format = f"{sys.byteorder} {self.time_fields!a}" if settings.fields else "without fields"
        self._format = f"{FORMAT} {limits.file_records} {words_format} {fields_format}"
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

    def look_up(self, condition: Condition, grouping: Grouping | None = None, streams: Streams = ALL_STREAMS) -> LookUp:
        """Return the questions of a search, or of a count with this grouping, for :meth:`find`."""
        return LookUp(condition, grouping, streams, self.settings, self._limits)

    def find(self, look_up: LookUp, offsets: range, *, max_s: float) -> tuple[list[Candidates], range]:
        """Return the candidates among the first of these offsets, in their order, and the offsets that are left.

        A candidate is a record that may match. ``offsets`` is not empty, and has the step 1 or -1. This looks into at
        most one file, for about ``max_s`` seconds. It never raises: without a usable file, all offsets are candidates.
        """
        number = offsets.start // self._file_records
        file_start = number * self._file_records
        file = self._files.get(number)
        if file is None or offsets.start >= file.stop:
            indexed_to = file_start if file is None else file.stop
            not_indexed, rest = part_within(offsets, indexed_to, file_start + self._file_records)
            return [Candidates(not_indexed)], rest
        if offsets.start < file.start:  # retention has dropped them, as the read will report
            dropped, rest = part_within(offsets, file_start, file.start)
            return [Candidates(dropped)], rest
        in_file, rest = part_within(offsets, file.start, file.stop)
        if file.newest_ms < look_up.times.start or file.oldest_ms >= look_up.times.stop:
            return [], rest
        try:
            with self._tables(file) as tables:
                candidates, next_offset = look_up.find(tables, in_file, max_s=max_s)
        except TooSlow:
            return [Candidates(in_file)], rest
        except (sqlite3.Error, ValueError):
            # Unless it was only replaced meanwhile, the file is deleted or damaged. Without its entry it is rebuilt.
            if self._files.get(number) is file:
                self._files.pop(number, None)
            return [Candidates(in_file)], rest
        return candidates, range(next_offset, offsets.stop, offsets.step)

    @contextmanager
    def _tables(self, file: _File) -> Iterator[Tables]:
        """Lend a closed file by a new connection, or the open one by its only connection. Raises sqlite3.Error."""
        if _CLOSED_NAME.fullmatch(file.path.name):
            with closing(_read_only(file.path)) as connection:
                yield Tables(partial(fetch_rows, connection, max_s=self._limits.statement_s), file.grouped_to)
            # A file that is not full is opened again for more blocks. This connection does not notice such writes.
            if self._files.get(file.number) is not file:
                raise sqlite3.OperationalError("the file was opened or discarded concurrently")
        else:
            yield Tables(partial(self._fetch_from_open_file, file), file.grouped_to)

    def _fetch_from_open_file(self, file: _File, statement: str, values: Mapping[str, object]) -> list[Any]:
        """Run one statement. The lock is free between two, so that a slow search does not hold up the others."""
        with self._lock:
            current = self._files.get(file.number)
            # A file that was begun again may lack blocks.
            is_same = current is not None and current.begun_s == file.begun_s and current.stop >= file.stop
            if self._open is None or self._open.number != file.number or self._is_torn or not is_same:
                raise sqlite3.OperationalError("the file was closed or discarded concurrently")
            return fetch_rows(self._open.connection, statement, values, max_s=self._limits.statement_s)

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
                    damage = "SHA-256 mismatch"
            except (OSError, sqlite3.Error, CorruptionError) as exc:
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
        grouped_to = size if self.settings.fields else 0
        return _File(number, path, size, begun_s, is_final, oldest_ms, newest_ms, start, grouped_to)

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
            raise CorruptionError(f"the record at offset {start} is missing", offset=start)
        all_records_exist = commit_size >= file_end
        # At the end of the log, a block that is not full waits for more records: blocks never change once written.
        may_grow = stored[-1].end >= commit_size and not all_records_exist
        blocks = list(blocks_of(stored, self._limits, with_words=self.settings.words, may_grow=may_grow))
        if not blocks:
            return False
        file = self._open_file(number, file, is_final=all_records_exist)
        self._add(file, blocks)
        if blocks[-1].stop == file_end:
            # The compact file is a copy, which must not fill the disk.
            has_room = shutil.disk_usage(self._directory).free > ROOM_TO_COMPACT * file.path.stat().st_size
            self.close_open_file(compact=has_room)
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
        self._open.connection.executescript(SCHEMA)
        if file is not None:
            return replace(file, path=path)
        return _File(number, path, stop=number * self._file_records, begun_s=time.time(), is_final=is_final)

    def _add(self, file: _File, blocks: Sequence[IndexBlock]) -> None:
        """Write blocks to the open file, and let searches use them."""
        oldest_ms = min(block.oldest_ms for block in blocks)
        newest_ms = max(block.newest_ms for block in blocks)
        assert self._open is not None
        groups = self._fill_groups(self._open, blocks) if self.settings.fields else []
        with self._lock:
            connection = self._open.connection
            self._is_torn = True  # it stays so if a statement fails
            insert_blocks(connection, blocks)
            for group in groups:
                insert_group(connection, group)
            connection.commit()
            self._is_torn = False
            self._files[file.number] = replace(
                file,
                start=min(file.start, blocks[0].start),
                stop=blocks[-1].stop,
                oldest_ms=min(file.oldest_ms, oldest_ms),
                newest_ms=max(file.newest_ms, newest_ms),
                grouped_to=groups[-1].offsets.stop if groups else file.grouped_to,
            )

    def _fill_groups(self, open_file: _OpenFile, blocks: Sequence[IndexBlock]) -> list[StoredGroup]:
        """Add the blocks to the file's last group, and return the groups that become full."""
        # All records are decoded first: after a CorruptionError, the same blocks are added again.
        decoded = []
        for block in blocks:
            with parsing_block(block.start):
                decoded.append(block_records(block.records, commit_size=block.stop))
        groups = []
        for block, records in zip(blocks, decoded, strict=True):
            if open_file.last_group is None:
                open_file.last_group = GroupBuilder(block.start, self._limits, self.time_fields)
            open_file.last_group.add(records, size_bytes=block.records.size_bytes)
            if open_file.last_group.is_full:
                groups.append(open_file.last_group.finish())
                open_file.last_group = None
        return groups

    def close_open_file(self, *, compact: bool = False) -> None:
        """Give the open file its SHA-256, so that it is used after a start. ``compact`` takes a few seconds."""
        with self._lock:
            open_file = self._open
            if open_file is None:
                return
            self._open = None
            file = self._files.pop(open_file.number, None)  # searches scan its records meanwhile
        with closing(open_file.connection) as connection:
            if file is None or self._is_torn:  # a search has found it damaged, or a failed write has damaged it
                return
            if open_file.last_group is not None:
                if open_file.last_group.offsets.stop != file.stop:  # a failure came between the group and its blocks
                    return
                insert_group(connection, open_file.last_group.finish())
                file = replace(file, grouped_to=file.stop)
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
                open_file = self._open
                self._open = None
                self._files.pop(open_file.number, None)
                open_file.connection.close()
        with suppress(OSError):
            for path in (*self._directory.glob("*.open"), *self._directory.glob("*.compact")):
                path.unlink()


def _read_only(path: Path) -> sqlite3.Connection:
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro&immutable=1", uri=True)


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
