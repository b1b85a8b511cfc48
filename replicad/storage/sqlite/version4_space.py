"""Recognize a log of release 0.4, and estimate the disk space that its conversion needs.

The playbook ``upgrade`` runs this file on hosts that still have release 0.4, through a link in
ansible/plugins/module_utils. So it imports only the standard library.

The estimate compresses samples of the old file's bytes. Samples of records would miss a few large payloads among many
small ones. It errs on the high side: the samples include ids and hashes that the new file does not have.
"""

from __future__ import annotations

import shutil
import sqlite3
import zlib
from contextlib import closing, suppress
from pathlib import Path

#: The subdirectory of the data directory in which the new log is written.
CONVERSION_DRAFT = "conversion.unfinished"

_SAMPLES = 512
_SAMPLE_BYTES = 16 << 10  # about the size of a block of the new file
# Each record loses at least two hashes of 32 bytes. Only one counts: a block of 64 records may leave half a page empty.
_DROPPED_BYTES = 32
_MARGIN = 1.2  # for the error of the samples, and for the differences between zlib and zstd
_WAL_BYTES = 32 << 20  # the write-ahead log of the new file

# The number alone does not show the version: one flipped bit makes a 5 a 4.
_IS_VERSION_4 = """SELECT 1 FROM meta WHERE key = 'schema_version' AND value = '4'
AND NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'blocks')"""
# Without the records of the last batch, whose count may be damaged.
_RECORDS = "SELECT (SELECT max(first_offset) FROM batches) - (SELECT min(first_offset) FROM batches)"


def is_version_4(path: Path) -> bool:
    """Return whether the file has the schema of release 0.4; False if it is missing or cannot be read."""
    return _query(path, _IS_VERSION_4) is not None


def has_version_4(connection: sqlite3.Connection) -> bool:
    """Like :func:`is_version_4`, for an open database."""
    with suppress(sqlite3.Error):
        return connection.execute(_IS_VERSION_4).fetchone() is not None
    return False


def lack_of_space(path: Path, directory: Path) -> str:
    """Return a message if ``directory`` has too little space to convert the file; otherwise "". Raises OSError."""
    needed = estimated_bytes(path) + _wal_bytes(path) + _WAL_BYTES
    free = shutil.disk_usage(directory).free
    for file in directory.glob(f"{CONVERSION_DRAFT}/*"):  # a conversion first deletes the files of an interrupted one
        with suppress(FileNotFoundError):
            free += file.stat().st_size
    if free >= needed:
        return ""
    return f"{directory} has {free >> 20} MiB free, but the conversion may need {needed >> 20} MiB"


def estimated_bytes(path: Path) -> int:
    """Return the size that the converted file is not expected to exceed. Raises OSError.

    This process must have no connection to the file: closing any handle of a file releases SQLite's locks on it.
    """
    file_bytes = path.stat().st_size
    sampled_bytes = 0
    compressed_bytes = 0
    with path.open("rb") as file:
        for position in range(0, file_bytes, max(_SAMPLE_BYTES, file_bytes // _SAMPLES)):
            file.seek(position)
            sample = file.read(_SAMPLE_BYTES)
            sampled_bytes += len(sample)
            compressed_bytes += len(zlib.compress(sample, level=1))
    estimate = file_bytes * compressed_bytes // max(sampled_bytes, 1)
    records = _query(path, _RECORDS)
    if isinstance(records, int) and 0 < records * _DROPPED_BYTES < estimate:
        estimate -= records * _DROPPED_BYTES
    return int(estimate * _MARGIN)


def _wal_bytes(path: Path) -> int:
    """Return the size of SQLite's write-ahead log, which has the newest commits; 0 if there is none."""
    try:
        return Path(f"{path.resolve()}-wal").stat().st_size
    except FileNotFoundError:
        return 0


def _query(path: Path, query: str) -> object:
    """Return the one value that a query selects; None if it fails. The file is not changed, and may be in use."""
    with suppress(sqlite3.Error, OSError, UnicodeDecodeError):
        # An immutable connection creates no files, but would ignore the write-ahead log.
        mode = "ro" if _wal_bytes(path) else "ro&immutable=1"
        with closing(sqlite3.connect(f"{path.resolve().as_uri()}?mode={mode}", uri=True)) as connection:
            connection.execute("PRAGMA writable_schema = ON")  # otherwise SQLite refuses a file whose end is missing
            connection.execute("PRAGMA trusted_schema = OFF")
            row = connection.execute(query).fetchone()
            return row[0] if row else None
    return None
