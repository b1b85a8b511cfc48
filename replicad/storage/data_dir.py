"""Look at the log in a data directory from another process than its node, which may be running."""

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
    """Open the log for reading. Raises DataDirectoryError if there is none, or it cannot be opened; StorageError."""
    path = database.existing_database(data_dir)
    with closing(LogReader(path)) as log:
        with opening(path):
            log.prepare(connections=1)  # so that a file that cannot be opened fails here
        yield log


def reusable_bytes(data_dir: Path) -> int:
    """Return the free space within the log's file; 0 if it cannot be read.

    The file does not shrink when retention drops records. New records use that space before they need any of the disk.
    """
    with suppress(StorageError, DataDirectoryError, OSError):
        path = database.existing_database(data_dir)
        with open_read_only(path) as connection, opening(path):
            return database.reusable_bytes(connection)
    return 0


def log_files(data_dir: Path) -> list[Path]:
    """Return the file of the log, which may be missing, and then the other files that SQLite has for it."""
    path = database.database_path(data_dir)
    return [path, *data_dir.glob(f"{path.name}-*")]


def check_owner(path: Path, *, cluster: str, node: str) -> None:
    """Raise DataDirectoryError unless the file is a log of this node; StorageError if it cannot be read."""
    with open_read_only(path) as connection:
        schema.check_meta(connection, path, cluster=cluster, node=node)
