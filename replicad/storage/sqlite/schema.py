"""The database schema, and checks that a file matches it and belongs to this node.

See :mod:`replicad.storage.sqlite` for a description of the tables and the write path.
"""

from __future__ import annotations

import re
import sqlite3
from pathlib import Path
from typing import Any

from replicad.errors import CorruptionError, DataDirectoryError
from replicad.storage.errors import opening

META_KEYS = frozenset({"schema_version", "cluster", "node"})  # present in every database
CHECKPOINT_KEY = "checkpoint"  # backups only: the embedded signed checkpoint
BASE_KEY = "base"  # the log base
NO_BASE = "none"  # explicit value for a log that starts at offset 0, so that a lost row is detectable
ID_SECRET_KEY = "id_secret"  # noqa: S105 - the random secret used to hash IDs
STAMPS_KEY = "stamps"  # rollback counters; absent until the node first hears from a peer
SCHEMA_VERSION = 5
#: The same tables, but with erased records.
ERASED_SCHEMA_VERSION = 6
#: Adds ORDERS_TABLE when the first signed erasure order is stored.
ORDERS_SCHEMA_VERSION = 7
ORDERS_TABLE = "CREATE TABLE orders (number INTEGER PRIMARY KEY, data BLOB NOT NULL) STRICT"


# STRICT makes SQLite reject writes of the wrong type.
SCHEMA = (
    """CREATE TABLE meta (
  key TEXT PRIMARY KEY,
  value TEXT NOT NULL
) STRICT, WITHOUT ROWID""",
    """CREATE TABLE state (
  one INTEGER PRIMARY KEY CHECK (one = 1),
  promised_epoch INTEGER NOT NULL,
  promised_to TEXT NOT NULL,
  commit_size INTEGER NOT NULL,
  log_id INTEGER NOT NULL,
  partial INTEGER NOT NULL,
  bootstrap INTEGER NOT NULL,
  size INTEGER NOT NULL,
  greatest_id TEXT NOT NULL,
  checksum INTEGER NOT NULL
) STRICT""",
    """CREATE TABLE batches (
  first_offset INTEGER PRIMARY KEY,
  count INTEGER NOT NULL,
  epoch INTEGER NOT NULL,
  time_ms INTEGER NOT NULL,
  root BLOB NOT NULL,
  signer TEXT NOT NULL,
  signature BLOB NOT NULL,
  checksum INTEGER NOT NULL
) STRICT""",
    "CREATE TABLE times (number INTEGER PRIMARY KEY, data BLOB NOT NULL) STRICT",
    "CREATE TABLE blocks (first_offset INTEGER PRIMARY KEY, data BLOB NOT NULL) STRICT",
    "CREATE TABLE id_buckets (number INTEGER PRIMARY KEY, data BLOB NOT NULL) STRICT",
    "CREATE TABLE id_journal (turn INTEGER PRIMARY KEY, data BLOB NOT NULL) STRICT",
    'CREATE TABLE ids (id TEXT PRIMARY KEY, "offset" INTEGER NOT NULL) STRICT, WITHOUT ROWID',
    'CREATE TABLE ids_copy (id TEXT PRIMARY KEY, "offset" INTEGER NOT NULL) STRICT, WITHOUT ROWID',
    """CREATE TABLE tiles (
  level INTEGER NOT NULL,
  "index" INTEGER NOT NULL,
  hashes BLOB NOT NULL,
  checksum INTEGER NOT NULL,
  PRIMARY KEY (level, "index")
) STRICT, WITHOUT ROWID""",
)


def check_types(row: tuple[Any, ...], types: tuple[type, ...], table: str) -> tuple[Any, ...]:
    """Raise CorruptionError if a row's values have the wrong types. SQLite checks types on write, but not on read."""
    if tuple(map(type, row)) != types:
        names = ", ".join(type(value).__name__ for value in row)
        raise CorruptionError(f"table {table} contains a row with unexpected types ({names}): the file is corrupt")
    return row


def read_meta(connection: sqlite3.Connection, path: Path, *, cluster: str | None = None) -> dict[str, str]:
    """Read the ``meta`` table, validating the schema version and, if specified, the cluster name.

    The log base, ID secret and rollback counters are omitted. Raises DataDirectoryError or CorruptionError.
    """
    with opening(path):
        try:
            rows = connection.execute(
                "SELECT key, value FROM meta WHERE key NOT IN (?, ?, ?)", (BASE_KEY, ID_SECRET_KEY, STAMPS_KEY)
            )
            meta = dict(rows.fetchall())
        except sqlite3.OperationalError as exc:  # SQLITE_ERROR: no such table; otherwise corruption or disk failure
            if getattr(exc, "sqlite_errorcode", None) != sqlite3.SQLITE_ERROR:
                raise
            raise DataDirectoryError(f"{path} is not a replicad log: {exc}; correct data_dir in the config") from exc
    if not all(isinstance(text, str) for row in meta.items() for text in row):
        raise CorruptionError(f"{path}: table `meta` contains values that are not text: the file is corrupt")
    version = meta.get("schema_version")
    if version not in (str(SCHEMA_VERSION), str(ERASED_SCHEMA_VERSION), str(ORDERS_SCHEMA_VERSION)):
        raise DataDirectoryError(
            f"{path} has schema version {version}, but this release supports only {SCHEMA_VERSION} to "
            f"{ORDERS_SCHEMA_VERSION}; run the release that wrote the file, and if that release is older, upgrade "
            "one release at a time"
        )
    if cluster is not None and meta.get("cluster") != cluster:
        raise DataDirectoryError(
            f"{path} belongs to cluster {meta.get('cluster')!r}, not {cluster!r}; "
            "use another file or correct the cluster name"
        )
    return meta


def raise_version(connection: sqlite3.Connection, version: int) -> None:
    """Raise the schema version to at least ``version``, before storing data that older releases cannot handle."""
    update = "UPDATE meta SET value = :text WHERE key = 'schema_version' AND CAST(value AS INTEGER) < :version"
    connection.execute(update, {"text": str(version), "version": version})


def check_meta(connection: sqlite3.Connection, path: Path, *, cluster: str, node: str) -> None:
    """Raise DataDirectoryError with a suggested fix if the database belongs to another cluster or node."""
    meta = read_meta(connection, path)
    for key, configured in (("cluster", cluster), ("node", node)):
        if meta.get(key) != configured:
            raise DataDirectoryError(
                f"{path} belongs to {key} {meta.get(key)!r}, but the config specifies {configured!r}; "
                f"use a separate data_dir for this node, or correct `{key}` in the config"
            )


def check_schema(connection: sqlite3.Connection) -> None:
    """Raise CorruptionError unless the tables match SCHEMA exactly, with or without ORDERS_TABLE."""
    expected = set(map(_without_spaces, SCHEMA))
    rows = connection.execute("SELECT sql FROM main.sqlite_schema WHERE sql IS NOT NULL")
    actual = {_without_spaces(str(sql)) for (sql,) in rows} - {ORDERS_TABLE}
    if actual != expected:
        differing = sorted({sql.split("(")[0].strip() for sql in actual ^ expected})
        raise CorruptionError(
            f"the schema does not match version {SCHEMA_VERSION}: these definitions differ: {', '.join(differing)}"
        )


def _without_spaces(sql: str) -> str:
    """Normalize whitespace, so that reformatting SCHEMA does not invalidate existing files."""
    return re.sub(r"\s+(?=[,)])", "", re.sub(r"\s+", " ", sql))
