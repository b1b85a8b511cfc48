"""Inspect a data directory without changing it, and without a running node or a token."""

from __future__ import annotations

import re
import sqlite3
from contextlib import closing
from pathlib import Path, PurePath
from typing import Any

from .shapes import LogEnd

UNKNOWN_LOG = "unknown"  # a log exists or has existed, but its ID could not be read


def data_dir_of(config: str) -> str:
    """Return the data_dir setting from the contents of a configuration file, or ""."""
    match = re.search(r"^data_dir: *(.*?) *(?: #.*)?$", config, re.MULTILINE)
    return str(PurePath(match[1].strip("'\""))) if match else ""


def log_id_of(database: Path) -> str:
    """Return the log ID of a log.db or a backup in hex, "" if no log has started, or UNKNOWN_LOG."""
    try:
        rows = _query(database, "SELECT printf('%016x', log_id) FROM state WHERE size OR bootstrap")
    except sqlite3.Error:
        return UNKNOWN_LOG
    return rows[0][0] if rows else ""


def log_end_of(database: Path) -> LogEnd:
    """Return where a log.db or a backup ends, or {} if it is missing, empty or unreadable."""
    try:
        rows = _query(
            database,
            "SELECT printf('%016x', log_id), size, epoch, time_ms, partial"
            " FROM state, (SELECT epoch, time_ms FROM batches ORDER BY first_offset DESC LIMIT 1)",
        )
    except sqlite3.Error:
        return {}
    if not rows:
        return {}
    log_id, size, epoch, time_ms, partial = rows[0]
    return LogEnd(log_id=log_id, size=size, last_epoch=epoch, newest_ms=time_ms, partial=bool(partial))


def recovering_size(database: Path) -> int | None:
    """Return the size of a recovering node's log, 0 if there is no log, and None for any other or unreadable log."""
    try:
        rows = _query(database, "SELECT CASE WHEN partial AND NOT bootstrap THEN size END FROM state")
    except sqlite3.Error:
        return None
    return rows[0][0] if rows else 0


def checkpoint_of(backup: Path) -> str:
    """Return a backup's checkpoint without verifying it, or "" if it has none or is unreadable."""
    try:
        rows = _query(backup, "SELECT CAST(value AS TEXT) FROM meta WHERE key = 'checkpoint'")
    except sqlite3.Error:
        return ""
    return rows[0][0] if rows else ""


def _query(database: Path, statement: str) -> list[Any]:
    """Return the statement's rows, or none if the file is missing. Raises sqlite3.Error."""
    if not database.exists():
        return []
    database = database.resolve()
    wal = database.with_name(f"{database.name}-wal")
    # A plain read-only connection would create or rebuild the WAL index, which the node checks after a crash.
    option = "readonly_shm=1" if wal.exists() and wal.stat().st_size else "immutable=1"
    with closing(sqlite3.connect(f"{database.as_uri()}?mode=ro&{option}", uri=True)) as connection:
        connection.execute("PRAGMA writable_schema = ON")  # lets the SQLite of Debian 11 read STRICT tables
        return connection.execute(statement).fetchall()
