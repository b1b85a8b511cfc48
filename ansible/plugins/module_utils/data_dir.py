"""Inspect a data directory without changing it, and without a running node or a token."""

from __future__ import annotations

import re
import sqlite3
from contextlib import closing
from pathlib import Path, PurePath

UNKNOWN_LOG = "unknown"  # a log exists or has existed, but its ID could not be read


def data_dir_of(config: str) -> str:
    """Return the data_dir setting from the contents of a configuration file, or ""."""
    match = re.search(r"^data_dir: *(.*?) *(?: #.*)?$", config, re.MULTILINE)
    return str(PurePath(match[1].strip("'\""))) if match else ""


def log_id_of(database: Path) -> str:
    """Return the log ID of a log.db or a backup in hex, "" if no log has started, or UNKNOWN_LOG."""
    if not database.exists():
        return ""
    database = database.resolve()
    wal = database.with_name(f"{database.name}-wal")
    # A plain read-only connection would create or rebuild the WAL index, which the node checks after a crash.
    option = "readonly_shm=1" if wal.exists() and wal.stat().st_size else "immutable=1"
    try:
        with closing(sqlite3.connect(f"{database.as_uri()}?mode=ro&{option}", uri=True)) as connection:
            rows = connection.execute("SELECT printf('%016x', log_id) FROM state WHERE size OR bootstrap").fetchall()
    except sqlite3.Error:
        return UNKNOWN_LOG
    return rows[0][0] if rows else ""
