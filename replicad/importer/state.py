"""What a scheduled import remembers between runs.

The log deduplicates, so this is a cache: it saves downloads, and tells which files have been missed. Each listed file
has a row, whose status is one of the following:

- ``pending``: It is new or has changed, or its last line was held back.
- ``failed``: The last attempt failed. It is retried after all pending files, so that it cannot block them.
- ``done``: It has been imported, or it was already older than the look-back when the first run listed it.
- ``missed``: It has left the look-back without being imported. Every run fails until the operator decides.

A row is marked as done only after the gateway has confirmed the file, so a crash can only cause a repetition.
"""

from __future__ import annotations

import math
import os
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, date, datetime
from pathlib import Path
from typing import NamedTuple

from replicad.errors import CommandRejected, ExitCode
from replicad.files import take_lock
from replicad.importer.files import LogFile
from replicad.importer.locations import Listed, Location
from replicad.importer.rotation import name_of
from replicad.text.units import DAY_S

FULL_LISTING_S = DAY_S - 3600  # so that any object is imported within a day
RECENT_S = 2 * DAY_S  # covers the time since the last full listing, and any time zone in a directory's date
FORGET_S = 30 * DAY_S  # after a file has disappeared, in case its file system is only unmounted
#: Values for the time since which a log is known. An empty directory may only have been unmounted.
PRESENT_AT_START = 0.0
PRESENT_AFTER_EMPTY_START = 1.0

_NAME = "imported-1.db"  # a release with another schema uses another name
#: Keys are blobs because a file's name need not be valid UTF-8. ``log`` is the path without a rotation suffix.
_SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS runs (
    location BLOB PRIMARY KEY, created_s REAL, fully_listed_s REAL, start_ns INTEGER, stream TEXT
);
CREATE TABLE IF NOT EXISTS files (
    key BLOB PRIMARY KEY, version TEXT, size_bytes INTEGER, modified_ns INTEGER, log BLOB,
    status TEXT, log_known_s REAL, gone_s REAL
);
CREATE INDEX IF NOT EXISTS files_of_log ON files (log, modified_ns);
CREATE INDEX IF NOT EXISTS unfinished_files ON files (status) WHERE status != 'done';
CREATE TABLE IF NOT EXISTS prefixes (
    identity TEXT PRIMARY KEY, entries INTEGER, digest BLOB, last_ms REAL, withheld INTEGER,
    key BLOB, log BLOB, modified_ns INTEGER, log_known_s REAL
);
CREATE INDEX IF NOT EXISTS prefixes_by_key ON prefixes (key);
CREATE INDEX IF NOT EXISTS prefixes_by_digest ON prefixes (digest);
CREATE INDEX IF NOT EXISTS withheld_prefixes ON prefixes (key) WHERE withheld > 0;
CREATE TABLE IF NOT EXISTS rewrites (identity TEXT PRIMARY KEY, log TEXT);
CREATE TEMP TABLE listing (key BLOB PRIMARY KEY, version TEXT, size_bytes INTEGER, modified_ns INTEGER, log BLOB);
"""
#: Rotation renames and compresses a local file, but keeps its modification time.
_ADD_CHANGES = """
INSERT OR REPLACE INTO files
SELECT new.*,
    CASE
        WHEN :is_local AND EXISTS (
            SELECT 1 FROM files AS renamed LEFT JOIN listing AS successor USING (key)
            WHERE renamed.log = new.log AND renamed.key != new.key AND renamed.status = 'done'
                AND successor.version IS NOT renamed.version
                AND renamed.modified_ns BETWEEN new.modified_ns AND new.modified_ns + (
                    -- Some compressors drop the fraction of the second. A recent file is read again instead.
                    CASE WHEN new.modified_ns < :since_ns THEN 999999999 ELSE 0 END
                )
        ) THEN 'done'
        WHEN :is_first AND new.modified_ns < :since_ns THEN 'done'
        ELSE 'pending'
    END,
    coalesce((SELECT log_known_s FROM files WHERE log = new.log LIMIT 1), :known_s),
    NULL
FROM listing AS new LEFT JOIN files AS old USING (key)
WHERE old.version IS NOT new.version
"""
_FOLLOW_RENAMES = """
UPDATE prefixes SET key = coalesce(
    (
        SELECT key FROM files JOIN listing USING (key)
        WHERE files.log = prefixes.log AND files.modified_ns = prefixes.modified_ns
    ),
    key
)
WHERE NOT EXISTS (SELECT 1 FROM listing WHERE key = prefixes.key AND modified_ns = prefixes.modified_ns)
"""


class Prefix(NamedTuple):
    """The first entries of a file: their number, and a hash of their content."""

    entries: int
    digest: bytes


class Original(NamedTuple):
    """An imported file of which another one is an edited version or a copy.

    Attributes:
        last_ms: The time of its last dated entry, or infinity if it has none.
        known_since_s: See :meth:`State.known_since_s`.
        log: The name of its log.
        entries: Its length.
    """

    last_ms: float
    known_since_s: float
    log: str
    entries: int


class _Run(NamedTuple):
    created_s: float
    fully_listed_s: float
    start_ns: int  # files that were modified before this time have never been within the look-back
    stream: str


class State:
    """The state of one scheduled import. Use :func:`locked_state` to open it."""

    def __init__(self, database: sqlite3.Connection, location: Location) -> None:
        self._database = database
        self._location = location
        self._name = os.fsencode(location.name_of(location.prefix))

    def _previous_run(self) -> _Run | None:
        query = "SELECT created_s, fully_listed_s, start_ns, stream FROM runs WHERE location = ?"
        row = self._database.execute(query, (self._name,)).fetchone()
        return _Run(*row) if row else None

    @property
    def stream(self) -> str | None:
        """The stream of the previous run, if there has been one."""
        run = self._previous_run()
        return run.stream if run else None

    @property
    def is_empty(self) -> bool:
        return self._database.execute("SELECT 1 FROM files").fetchone() is None

    def existed_at(self, time_s: float) -> bool:
        run = self._previous_run()
        return run is not None and run.created_s < time_s

    def update(self, *, since_ns: int, now_s: float, stream: str, ignored_before_s: float) -> None:
        """List the files, and note those that are new or have changed. Raises TargetError.

        Files that were last modified before ``ignored_before_s`` are neither imported nor reported.
        """
        location = self._location
        previous = self._previous_run()
        run = previous or _Run(now_s, -math.inf, since_ns, stream)
        is_full = location.is_local or not 0 <= now_s - run.fully_listed_s < FULL_LISTING_S
        recent: date | None = None if is_full else datetime.fromtimestamp(now_s - RECENT_S, UTC).date()
        with self._database as database:
            known_s = PRESENT_AFTER_EMPTY_START if self.is_empty else now_s
            if previous is None:  # the import is new, or has been pointed at another place
                known_s = PRESENT_AT_START
                for table in ("runs", "files", "prefixes", "rewrites"):
                    database.execute(f"DELETE FROM {table}")  # noqa: S608
            self._list(recent, since_ns=since_ns, previous_s=run.fully_listed_s)
            parameters = {"is_local": location.is_local, "is_first": previous is None, "since_ns": since_ns}
            database.execute(_ADD_CHANGES, parameters | {"known_s": known_s})
            if location.is_local:
                database.execute(_FOLLOW_RENAMES)
            if since_ns < run.start_ns:  # the look-back has been extended
                query = "UPDATE files SET status = 'pending' WHERE modified_ns >= ? AND modified_ns < ?"
                database.execute(query, (since_ns, run.start_ns))
            if is_full:
                self._forget_unlisted(now_s)
            database.execute("DELETE FROM listing")
            self._forget_excluded()
            query = "UPDATE files SET status = 'done' WHERE status != 'done' AND modified_ns < ?"
            database.execute(query, (1e9 * ignored_before_s,))
            query = "UPDATE files SET status = 'missed' WHERE status != 'done' AND modified_ns < ?"
            database.execute(query, (since_ns,))
            run = _Run(run.created_s, now_s if is_full else run.fully_listed_s, min(since_ns, run.start_ns), stream)
            database.execute("INSERT OR REPLACE INTO runs VALUES (?, ?, ?, ?, ?)", (self._name, *run))

    def _list(self, recent: date | None, *, since_ns: int, previous_s: float) -> None:
        """Fill the listing, and note the files that were written to although their version is the same."""
        touched = []

        def rows() -> Iterator[tuple[object, ...]]:
            for key, version, size_bytes, modified_ns, changed_ns in self._location.listing(recent=recent):
                if changed_ns and changed_ns >= 1e9 * previous_s and modified_ns >= since_ns:
                    touched.append((os.fsencode(key), version))
                yield os.fsencode(key), version, size_bytes, modified_ns, self._path_of_log(key)

        self._database.executemany("INSERT OR REPLACE INTO listing VALUES (?, ?, ?, ?, ?)", rows())
        query = "UPDATE files SET status = 'pending' WHERE key = ? AND version = ? AND status = 'done'"
        self._database.executemany(query, touched)

    def _path_of_log(self, key: str) -> bytes:
        return os.fsencode(name_of(self._location.path_of(key)).log)

    def _forget_unlisted(self, now_s: float) -> None:
        execute = self._database.execute
        execute("DELETE FROM files WHERE status != 'done' AND key NOT IN (SELECT key FROM listing)")
        execute("UPDATE files SET gone_s = NULL WHERE gone_s NOT NULL AND key IN (SELECT key FROM listing)")
        execute("UPDATE files SET gone_s = ? WHERE gone_s IS NULL AND key NOT IN (SELECT key FROM listing)", (now_s,))
        execute("DELETE FROM files WHERE gone_s < ?", (now_s - FORGET_S,))
        execute("DELETE FROM prefixes WHERE withheld = 0 AND log NOT IN (SELECT log FROM files)")
        execute("DELETE FROM rewrites WHERE identity NOT IN (SELECT identity FROM prefixes)")

    def _forget_excluded(self) -> None:
        keys = self._database.execute("SELECT key FROM files WHERE status != 'done'").fetchall()
        excluded = [(key,) for (key,) in keys if os.fsdecode(key) in self._location.excludes]
        self._database.executemany("DELETE FROM files WHERE key = ?", excluded)

    def to_import(self) -> list[Listed]:
        """Return the pending files from the oldest to the newest, followed by those that have failed."""
        return self._files("status != 'done' AND status != 'missed' ORDER BY status = 'failed', modified_ns, key")

    def missed(self) -> list[Listed]:
        """Return the files that have left the look-back without being imported, oldest first."""
        return self._files("status != 'done' AND status = 'missed' ORDER BY modified_ns, key")

    def with_withheld_entries(self) -> list[Listed]:
        """Return the files that :meth:`withheld` refers to, under their current names."""
        return self._files(
            "gone_s IS NULL AND (log, modified_ns) IN (SELECT log, modified_ns FROM prefixes WHERE withheld > 0)"
        )

    def _files(self, condition: str) -> list[Listed]:
        query = f"SELECT key, version, size_bytes, modified_ns FROM files WHERE {condition}"  # noqa: S608
        return [Listed(os.fsdecode(key), *rest) for key, *rest in self._database.execute(query)]

    def withheld(self) -> dict[str, int]:
        """Return the number of entries that were not imported because they may have been imported before, by file."""
        rows = self._database.execute("SELECT key, sum(withheld) FROM prefixes WHERE withheld > 0 GROUP BY key")
        return {os.fsdecode(key): entries for key, entries in rows}

    def ignore_missed(self) -> None:
        with self._database as database:
            database.execute("UPDATE files SET status = 'done' WHERE status != 'done' AND status = 'missed'")
        self.ignore_withheld()

    def ignore_withheld(self) -> None:
        with self._database as database:
            database.execute("UPDATE prefixes SET withheld = 0 WHERE withheld > 0")

    def known_since_s(self, file: LogFile) -> float:
        """Return when a file of this one's log was first listed, or PRESENT_AT_START."""
        query = "SELECT log_known_s FROM files WHERE key = ?"
        return float(self._database.execute(query, (os.fsencode(file.key),)).fetchone()[0])

    def prefix(self, identity: str, *, if_withheld: bool) -> Prefix | None:
        """Return the part of a file that earlier runs have dealt with, if any."""
        query = "SELECT entries, digest FROM prefixes WHERE identity = ? AND (? OR withheld = 0)"
        row = self._database.execute(query, (identity, if_withheld)).fetchone()
        return Prefix(*row) if row else None

    def log_of(self, identity: str) -> str:
        """Return the name from which a file's IDs were last derived; see Plan."""
        row = self._database.execute("SELECT log FROM rewrites WHERE identity = ?", (identity,)).fetchone()
        return str(row[0]) if row else identity

    def has_prefixes(self, file: LogFile) -> bool:
        """Return whether a file has been imported under this key."""
        query = "SELECT 1 FROM prefixes WHERE key = ?"
        return self._database.execute(query, (os.fsencode(file.key),)).fetchone() is not None

    def original(self, file: LogFile, digest: bytes) -> Original | None:
        """Return the file that this one has replaced, or that has the same content."""
        query = """
            WITH originals AS (SELECT * FROM prefixes WHERE digest = :digest OR key = :key)
            SELECT max(last_ms), (SELECT min(log_known_s) FROM originals), identity, entries FROM originals
        """
        row = self._database.execute(query, {"digest": digest, "key": os.fsencode(file.key)}).fetchone()
        return None if row[0] is None else Original(*row)

    def set_prefix(
        self,
        file: LogFile,
        identity: str,
        prefix: Prefix,
        *,
        log: str,
        last_ms: float,
        withheld: int,
        is_complete: bool,
    ) -> None:
        """Record an import. If ``is_complete``, it included the entries that earlier ones have withheld."""
        key = os.fsencode(file.key)
        with self._database as database:
            earlier = database.execute("SELECT withheld FROM prefixes WHERE identity = ?", (identity,)).fetchone()
            if earlier and not is_complete:
                withheld = max(withheld, earlier[0])
            if log != identity:
                database.execute("INSERT OR REPLACE INTO rewrites VALUES (?, ?)", (identity, log))
            # The key's earlier content has been rotated or replaced.
            database.execute("UPDATE prefixes SET key = NULL WHERE key = ? AND withheld = 0", (key,))
            database.execute(
                "INSERT OR REPLACE INTO prefixes"
                " SELECT ?, ?, ?, ?, ?, key, log, modified_ns, log_known_s FROM files WHERE key = ?",
                (identity, *prefix, last_ms, withheld, key),
            )

    def set_status(self, keys: Iterable[str], status: str) -> None:
        with self._database as database:
            rows = [(status, os.fsencode(key)) for key in keys]
            database.executemany("UPDATE files SET status = ? WHERE key = ?", rows)

    def set_failed(self, keys: Iterable[str]) -> None:
        with self._database as database:
            rows = [(os.fsencode(key),) for key in keys]
            database.executemany("UPDATE files SET status = 'failed' WHERE key = ? AND status = 'pending'", rows)

    def forget(self, keys: Iterable[str]) -> None:
        with self._database as database:
            database.executemany("DELETE FROM files WHERE key = ?", [(os.fsencode(key),) for key in keys])


@contextmanager
def locked_state(directory: Path, location: Location) -> Iterator[State]:
    """Open the state in a directory, once no other run is using it. Raises OSError or CommandRejected."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    path = directory / _NAME
    with ExitStack() as stack:
        stack.callback(os.close, take_lock(directory / "lock", protects=directory))
        try:
            with closing(sqlite3.connect(path)) as database:
                database.executescript(_SCHEMA)
                yield State(database, location)
        except sqlite3.OperationalError as exc:
            remedy = "check the directory's permissions and free space"
            raise CommandRejected(f"{path}: {exc}", exit_code=ExitCode.STORAGE, remedy=remedy) from exc
        except sqlite3.DatabaseError as exc:
            if type(exc) is not sqlite3.DatabaseError:  # the other subclasses indicate a bug
                raise
            for suffix in ("-wal", "-shm", ""):
                Path(f"{path}{suffix}").unlink(missing_ok=True)
            message = f"{path} was corrupt, and has been deleted"
            raise CommandRejected(message, exit_code=ExitCode.TRY_AGAIN, remedy="run the command again") from exc
