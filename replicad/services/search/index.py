"""The search index: which blocks of records may have an author, headers, words and a time (docs/understand/adr/0045).

The index is a hint. A search applies its filter to the records of these blocks, and scans all that no file covers.

A file is an SQLite database with an FTS5 table, for up to FILE_RECORDS offsets. SQLite does not notice most damage to
such a table. So a closed file has its SHA-256 in its name, and is used only after that was checked. The open file has
no journal and is never synced: after a crash it has no such name, and is built again.

Nothing finds damage of the open file, which may be open for months. So a file is final only if it was built in one pass
over records that all existed. Any other file is built again when it is old.
"""

from __future__ import annotations

import hashlib
import re
import sqlite3
import threading
import time
import unicodedata
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

from replicad.errors import DamagedError
from replicad.files import exists
from replicad.log.batch import Batch
from replicad.log.body import decode_body
from replicad.log.limits import MAX_INT64
from replicad.log.record import NO_HEADERS, decode_headers, is_marked_encrypted
from replicad.log.words import words_of
from replicad.storage.store import Store

DIRECTORY_NAME = "search"
FORMAT = 2
FILE_RECORDS = 1 << 20
BLOCK_RECORDS, BLOCK_BYTES = 64, 64 << 10  # of payloads; a block ends at either, so that a hit is cheap to check
WORDS_BYTES = 2 << 20  # a larger payload is a candidate for every text: FTS5 would hold all its words in memory
STEP_BYTES = 512 << 10  # of batches that are indexed at a time, but at least one
FOUND_BLOCKS = 128  # of one look-up
CACHE_KIB = 1000

_SCHEMA = f"""
PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -{CACHE_KIB}; PRAGMA temp_store = MEMORY;
CREATE TABLE IF NOT EXISTS about (format TEXT, size INTEGER, root BLOB, begun_s REAL, is_final INTEGER);
CREATE TABLE IF NOT EXISTS blocks (number INTEGER PRIMARY KEY, start INT, stop INT, oldest_ms INT, newest_ms INT);
CREATE VIRTUAL TABLE IF NOT EXISTS terms USING fts5(x, content='', detail=none, columnsize=0, tokenize='ascii');
"""
_ABOUT = """SELECT *, (SELECT min(oldest_ms) FROM blocks), (SELECT max(newest_ms) FROM blocks),
(SELECT min(start) FROM blocks) FROM about"""
_WANTED = "stop > :start AND start < :stop AND newest_ms >= :since AND oldest_ms < :until"
_BY_TIME = f"SELECT start, stop FROM blocks WHERE {_WANTED} ORDER BY number {{}} LIMIT :limit"  # noqa: S608 - constants
_BY_TERMS = f"""SELECT start, stop FROM terms CROSS JOIN blocks ON number = terms.rowid
WHERE terms MATCH :terms AND {_WANTED} ORDER BY terms.rowid {{}} LIMIT :limit"""  # noqa: S608 - constants

_CLOSED_NAME = re.compile(r"([0-9]{10})-([0-9a-f]{64})\.db")
_MARK = "§".encode()  # begins our own terms: the tokenizer keeps it, and no word has it
_ANY_WORD = _MARK + b"any"


class Wanted(NamedTuple):
    """What a record must have. Times are ms since 1970."""

    author: str = ""
    headers: Mapping[str, str] = MappingProxyType({})
    words: Sequence[bytes] = ()
    since_ms: int = 0
    until_ms: int = MAX_INT64


class _Block(NamedTuple):
    start: int
    stop: int
    oldest_ms: int
    newest_ms: int
    terms: bytes


@dataclass(frozen=True, slots=True)
class _File:
    """A usable file. It covers the offsets from ``number * FILE_RECORDS`` up to ``size`` that were kept."""

    number: int
    path: Path
    size: int
    begun_s: float  # since 1970
    is_final: bool
    oldest_ms: int = MAX_INT64
    newest_ms: int = 0
    start: int = MAX_INT64  # of its first block


class SearchIndex:
    """The files in the directory ``search``.

    Any thread may call :meth:`find` and ``records``. Only one thread may call the other methods, which block, and raise
    OSError, sqlite3.Error or StorageError. Call :meth:`discard_open_file` after an error.
    """

    def __init__(self, data_dir: Path, store: Store, *, words: bool = True) -> None:
        self._directory, self._store, self._has_words = data_dir / DIRECTORY_NAME, store, words
        self._format = f"{FORMAT} {FILE_RECORDS} {unicodedata.unidata_version if words else 'without words'}"
        self._files: dict[int, _File] = {}  # by number
        self._lock = threading.Lock()  # for the open file
        self._open: tuple[int, sqlite3.Connection] | None = None  # its number, and its connection
        self._is_torn = False  # a write to it has failed; without a journal, that damages it

    @property
    def records(self) -> int:
        """The number of records that the usable files cover, or that are dropped."""
        begin, files = self._store.begin, list(self._files.values())
        return begin + sum(max(0, file.size - max(begin, file.number * FILE_RECORDS)) for file in files)

    # --- searching ----------------------------------------------------------------------------------------------------

    def find(self, wanted: Wanted, offsets: range) -> tuple[list[range], range]:
        """Return the candidates among the first of these offsets, in their order, and the offsets that are left.

        ``offsets`` is not empty, and has the step 1 or -1. It looks into at most one file, and never raises.
        """
        number = offsets.start // FILE_RECORDS
        first, file = number * FILE_RECORDS, self._files.get(number)
        if file is None or offsets.start >= file.size:
            scanned, rest = part_within(offsets, first if file is None else file.size, first + FILE_RECORDS)
            return [scanned], rest
        own, rest = part_within(offsets, first, file.size)
        if file.newest_ms < wanted.since_ms or file.oldest_ms >= wanted.until_ms:
            return [], rest
        low, high = min(own[0], own[-1]), max(own[0], own[-1]) + 1
        try:
            blocks = self._look_up(file, wanted, low, high, "ASC" if offsets.step > 0 else "DESC")
        except sqlite3.Error:
            if self._files.get(number) is file:  # it was deleted or damaged, and is built again
                self._files.pop(number, None)
            return [own], rest
        found = [range(max(start, low), min(stop, high))[:: offsets.step] for start, stop in blocks]
        if len(blocks) == FOUND_BLOCKS:
            rest = range(found[-1].stop, offsets.stop, offsets.step)
        return _joined(found), rest

    def _look_up(self, file: _File, wanted: Wanted, start: int, stop: int, order: str) -> list[tuple[int, int]]:
        required = [_term(b"", wanted.author.encode())] if wanted.author else []
        required += [_term(key.encode(), value.encode()) for key, value in wanted.headers.items()]
        terms = [b'"%b"' % each for each in required]
        if wanted.words and self._has_words:  # a word has no quotes, so no text becomes syntax of FTS5
            terms.append(b'((%b) OR "%b")' % (b" AND ".join(b'"%b"' % each for each in set(wanted.words)), _ANY_WORD))
        values = {"start": start, "stop": stop, "since": wanted.since_ms, "until": wanted.until_ms}
        with self._connection(file) as connection:
            query = (_BY_TERMS if terms else _BY_TIME).format(order)
            return connection.execute(
                query, values | {"terms": b" AND ".join(terms).decode(), "limit": FOUND_BLOCKS}
            ).fetchall()

    @contextmanager
    def _connection(self, file: _File) -> Iterator[sqlite3.Connection]:
        if _CLOSED_NAME.fullmatch(file.path.name):
            with closing(_read_only(file.path)) as connection:
                yield connection
            return
        with self._lock:
            current = None if self._is_torn else self._files.get(file.number)
            if self._open is None or self._open[0] != file.number or current is None or current.size < file.size:
                raise sqlite3.OperationalError("the file was closed or discarded meanwhile")
            yield self._open[1]

    # --- checking -----------------------------------------------------------------------------------------------------

    def unchecked(self) -> list[Path]:
        """Discard the open file, and return all files for :meth:`check`, the newest first."""
        self.discard_open_file()
        found = sorted(self._directory.iterdir(), reverse=True) if exists(self._directory) else []
        for file in list(self._files.values()):
            if file.path not in found:
                self._files.pop(file.number, None)
        return found

    def check(self, path: Path, *, commit_size: int, max_age_s: float) -> str:
        """Use a file if it is intact, belongs to this log, and is final or not too old. Otherwise delete it.

        Return the damage that was found; "" also for a file that only is outdated, or was not closed.
        """
        damage, file = "", None
        if name := _CLOSED_NAME.fullmatch(path.name):
            try:
                damage = "" if _sha256(path) == name[2] else "its SHA-256 is wrong"
                file = None if damage else self._described(int(name[1]), path, commit_size)
            except (OSError, sqlite3.Error, DamagedError) as exc:
                damage = str(exc)
        is_current = file is not None and (file.is_final or abs(time.time() - file.begun_s) < max_age_s)
        if file is not None and is_current and self._files.setdefault(file.number, file).path == path:
            return ""
        for each in list(self._files.values()):
            if each.path == path:
                self._files.pop(each.number, None)
        path.unlink(missing_ok=True)
        return damage

    def _described(self, number: int, path: Path, commit_size: int) -> _File | None:
        with closing(_read_only(path)) as connection:
            file_format, size, root, *rest = connection.execute(_ABOUT).fetchone()
        fits = (
            file_format == self._format
            and self._store.begin < size <= commit_size
            and (size - 1) // FILE_RECORDS == number
        )
        return _File(number, path, size, *rest) if fits and root == self._store.root_at(size) else None

    def forget(self, *, partly: bool) -> None:
        """Delete the files of dropped records; with ``partly``, also one that has kept records, too."""
        for file in list(self._files.values()):
            if (file.start if partly else file.size - 1) < self._store.begin:
                if self._open is not None and self._open[0] == file.number:
                    self.discard_open_file()
                self._files.pop(file.number, None)
                file.path.unlink(missing_ok=True)

    # --- building -----------------------------------------------------------------------------------------------------

    def extend(self, commit_size: int) -> bool:
        """Index about STEP_BYTES of the oldest records that no file covers. Return False if there is no whole block."""
        self.forget(partly=False)
        number = (begin := self._store.begin) // FILE_RECORDS
        while (file := self._files.get(number)) is not None and file.size == (number + 1) * FILE_RECORDS:
            number += 1
        start = file.size if file else max(begin, number * FILE_RECORDS)
        if start >= (stop := min(commit_size, end := (number + 1) * FILE_RECORDS)):
            return False
        if not (batches := self._store.read(start, max_bytes=STEP_BYTES, until_offset=stop)):
            raise DamagedError(f"no batch holds offset {start}", offset=start)
        may_grow = batches[-1].end >= commit_size and commit_size < end
        if not (blocks := list(self._blocks(batches, start, min(stop, batches[-1].end), may_grow=may_grow))):
            return False
        self._add(self._opened(number, file, is_final=commit_size >= end), blocks)
        if blocks[-1].stop == end:
            self.close_open_file(compact=True)
        return True

    def _blocks(self, batches: Sequence[Batch], start: int, stop: int, *, may_grow: bool) -> Iterator[_Block]:
        """Yield the blocks of the records from ``start`` up to ``stop``. If the last ``may_grow``, leave it out."""
        authors, headers, times, words, size_bytes = set[bytes](), set[bytes](), set[int](), list[bytes](), 0
        for batch in batches:
            records = decode_body(batch)
            batch_authors = records.authors()
            for offset in range(max(start, batch.first_offset), min(stop, batch.end)):
                index = offset - batch.first_offset
                payload = records.payloads[index]
                authors.add(batch_authors[index])
                headers.add(own := records.headers[index] if records.headers else NO_HEADERS)
                times.add(batch.time_ms)
                if self._has_words and not is_marked_encrypted(own):
                    words.append(words_of(payload) if len(payload) <= WORDS_BYTES else _ANY_WORD)
                size_bytes += len(payload) + len(own)
                is_full = offset + 1 - start == BLOCK_RECORDS or size_bytes >= BLOCK_BYTES
                if is_full or (offset + 1 == stop and not may_grow):
                    yield _Block(
                        start, offset + 1, min(times), max(times), b" ".join([*_terms(authors, headers), *words])
                    )
                    start, size_bytes = offset + 1, 0
                    for each in (authors, headers, times, words):
                        each.clear()

    def _opened(self, number: int, file: _File | None, *, is_final: bool) -> _File:
        """Make this the open file: the one that exists, or a new one, which may be final."""
        if file is not None and self._open is not None and self._open[0] == number:
            return file
        if self._open is not None and self._open[0] == number:  # a search has found it damaged
            self.discard_open_file()
        self.close_open_file()
        self._directory.mkdir(mode=0o700, exist_ok=True)
        (path := self._directory / f"{number:010}.open").unlink(missing_ok=True)
        self._files.pop(number, None)
        if file is not None:
            file.path.rename(path)
        for left in self._directory.glob(f"{number:010}-*"):
            left.unlink()
        self._open = number, sqlite3.connect(path, check_same_thread=False)
        self._open[1].executescript(_SCHEMA)
        return replace(file, path=path) if file else _File(number, path, number * FILE_RECORDS, time.time(), is_final)

    def _add(self, file: _File, blocks: Sequence[_Block]) -> None:
        oldest_ms = min(file.oldest_ms, *(each.oldest_ms for each in blocks))
        newest_ms = max(file.newest_ms, *(each.newest_ms for each in blocks))
        with self._lock:
            assert self._open is not None
            self._is_torn, connection = True, self._open[1]
            for *place, terms in blocks:
                number = connection.execute("INSERT INTO blocks VALUES (NULL, ?, ?, ?, ?)", place).lastrowid
                connection.execute("INSERT INTO terms (rowid, x) VALUES (?, ?)", (number, terms))
            connection.commit()
            self._is_torn = False
            file = replace(file, start=min(file.start, blocks[0].start), size=blocks[-1].stop)
            self._files[file.number] = replace(file, oldest_ms=oldest_ms, newest_ms=newest_ms)

    def close_open_file(self, *, compact: bool = False) -> None:
        """Give the open file its SHA-256, so that it is used after a start. ``compact`` takes about a second."""
        with self._lock:
            opened, self._open = self._open, None
            file = self._files.pop(opened[0], None) if opened else None  # searches scan its records meanwhile
        if opened is None:
            return
        with closing(opened[1]) as connection:
            if file is None:
                return
            file = replace(file, is_final=file.is_final and file.size % FILE_RECORDS == 0)
            about = self._format, file.size, self._store.root_at(file.size), file.begun_s, file.is_final
            connection.execute("DELETE FROM about")
            connection.execute("INSERT INTO about VALUES (?, ?, ?, ?, ?)", about)
            if compact:
                connection.execute("INSERT INTO terms (terms) VALUES ('optimize')")
            connection.commit()
            if compact:
                (smaller := file.path.with_suffix(".compact")).unlink(missing_ok=True)
                connection.execute("VACUUM INTO ?", (str(smaller),))
                smaller.replace(file.path)
        path = file.path.rename(self._directory / f"{file.number:010}-{_sha256(file.path)}.db")
        self._files[file.number] = replace(file, path=path)

    def discard_open_file(self) -> None:
        """Delete the open file, if there is one, and what a failure has left. Never raises."""
        with self._lock, suppress(sqlite3.Error):
            opened, self._open = self._open, None
            if opened is not None:
                self._files.pop(opened[0], None)
                opened[1].close()
        with suppress(OSError):
            for path in (*self._directory.glob("*.open"), *self._directory.glob("*.compact")):
                path.unlink()


def part_within(offsets: range, start: int, stop: int) -> tuple[range, range]:
    """Return the first of these offsets, as long as they are from ``start`` up to ``stop``, and the others."""
    if not start <= offsets.start < stop:
        return offsets[:0], offsets
    count = stop - offsets.start if offsets.step > 0 else offsets.start - start + 1
    return offsets[:count], offsets[count:]


def _joined(ranges: Iterable[range]) -> list[range]:
    joined: list[range] = []
    for each in ranges:
        follows = joined and joined[-1].stop == each.start
        joined.append(range(joined.pop().start if follows else each.start, each.stop, each.step))
    return joined


def _term(key: bytes, value: bytes) -> bytes:
    """Return one term for a header; with the key b"", for an author. A collision only costs a look at a block."""
    return b"%b%08x" % (_MARK, zlib.crc32(b"%b\xff%b" % (key, value)))


def _terms(authors: Iterable[bytes], headers: Iterable[bytes]) -> list[bytes]:
    pairs = {pair for encoded in headers for pair in decode_headers(encoded).items()}
    return [*(_term(b"", each) for each in authors), *(_term(key.encode(), value.encode()) for key, value in pairs)]


def _read_only(path: Path) -> sqlite3.Connection:
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro&immutable=1", uri=True)


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
