"""Inspect a node's log from a separate process, even while the daemon is running."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from replicad.errors import DataDirectoryError, StorageError
from replicad.storage.errors import opening
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.database import open_read_only
from replicad.storage.sqlite.reader import LogReader


@contextmanager
def open_log(data_dir: Path) -> Iterator[LogReader]:
    """Open the log for reading. Raises DataDirectoryError if it is missing or inaccessible, or StorageError."""
    path = database.existing_database(data_dir)
    with closing(LogReader(path)) as log:
        with opening(path):
            log.prepare(connections=1)  # fail early if the file cannot be opened
        yield log


def reusable_bytes(data_dir: Path) -> int:
    """Return the number of unused bytes inside the database file, or 0 if the file cannot be read.

    The file does not shrink when retention deletes records. Instead, SQLite reuses the freed space for new records
    before growing the file.
    """
    with suppress(StorageError, DataDirectoryError, OSError):
        path = database.existing_database(data_dir)
        with open_read_only(path) as connection, opening(path):
            return database.reusable_bytes(connection)
    return 0


def log_files(data_dir: Path) -> list[Path]:
    """Return the database path (even if the file does not exist), followed by the paths of SQLite's auxiliary files."""
    path = database.database_path(data_dir)
    return [path, *data_dir.glob(f"{path.name}-*")]


def check_owner(path: Path, *, cluster: str, node: str) -> None:
    """Raise DataDirectoryError if the file is not this node's log, or StorageError if it cannot be read."""
    with open_read_only(path) as connection:
        schema.check_meta(connection, path, cluster=cluster, node=node)
