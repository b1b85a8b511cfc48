"""Locate, create and connect to the database file.

The database uses WAL mode (https://www.sqlite.org/wal.html): a commit appends the modified pages to the write-ahead log
as frames, and a WAL checkpoint later copies them into the database. If a power loss interrupts a commit, SQLite ignores
the partially written (torn) commit. This is safe because it was never acknowledged.

If opening a database raises PromiseLostError, the node's promise is unreadable and the node must not vote using that
file.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from urllib.parse import quote

from replicad.errors import CorruptionError, DataDirectoryError, DiskFullError, PromiseLostError
from replicad.files import exists, is_file, sync_directory
from replicad.storage.errors import from_sqlite, is_corruption, opening, translated
from replicad.storage.sqlite.schema import (
    BASE_KEY,
    ID_SECRET_KEY,
    NO_BASE,
    SCHEMA,
    SCHEMA_VERSION,
    check_meta,
)
from replicad.storage.sqlite.state import NEW_STATE, write_state
from replicad.storage.sqlite.wal import WalIndex, ignored_commits

DATABASE_NAME = "log.db"
#: The database that a restore is verifying, and its auxiliary files.
RESTORING_NAMES = tuple(f"{DATABASE_NAME}.restoring{suffix}" for suffix in ("", "-wal", "-shm"))
APPLICATION_ID = 0x72706C64  # "rpld", for `file log.db`

# The SQLite file header; see https://www.sqlite.org/fileformat.html#the_database_header
_MAGIC = b"SQLite format 3\0"
_WRITE_VERSION_AT = 18
_APPLICATION_ID_AT = 68
_HEADER_BYTES = 100

_ID_SECRET_BYTES = 16

#: Connection mode for a file that will not change. SQLite takes no locks and ignores the WAL.
IMMUTABLE = "ro&immutable=1"

# With 8 or 16 KiB pages, small commits are 10 to 30% slower (each writes three full pages) and large ones take 15% less
# time. Measured with batches of 1 and 4000 250-byte records on a virtio disk with 0.15 ms fsync latency.
PAGE_BYTES = 4096
# 2, 4 and 8 MB perform equally well because an append touches only adjacent pages in each table.
WRITER_CACHE_KIB = 4000
# Every commit invalidates a reader's cache, so it only needs to hold the pages for one call.
READER_CACHE_KIB = 1000
# In batches of 4000, each record costs 1.6 us with a 16 MiB WAL, versus 2.2 us with SQLite's default of 1000 pages. 32
# MiB is no faster and doubles the longest pause.
CHECKPOINT_FRAMES = 4096
#: The normal WAL size.
WAL_BYTES = CHECKPOINT_FRAMES * PAGE_BYTES
_WAL_HEADROOM = 16  # preallocate the WAL only if free space is at least this multiple of its size
# Above the normal size so that commits overwrite existing WAL blocks, which syncs faster than growing the file. Any
# space that a very large transaction uses beyond this limit is released.
WAL_KEEP_BYTES = 2 * WAL_BYTES
# Only an external program can hold a lock for long, in which case failing is better than waiting.
BUSY_TIMEOUT_S = 5.0


def database_path(data_dir: Path) -> Path:
    return data_dir / DATABASE_NAME


def existing_database(data_dir: Path) -> Path:
    """Return the path of the existing database in ``data_dir``. Raises DataDirectoryError.

    If ``data_dir`` is a backup file instead of a directory, it is returned unchanged.
    """
    path = data_dir if is_file(data_dir) else database_path(data_dir)
    if not is_file(path):
        raise DataDirectoryError(
            f"{data_dir} contains no log ({DATABASE_NAME}); specify the data_dir of a node that has been started"
        )
    return path


def written_ms(database: Path) -> int:
    """Return the database's modification time as Unix time in milliseconds, or 0 if it does not exist.

    Retention compares this with the clock at startup to detect a clock jump while the node was stopped.
    """
    latest_ns = 0
    for path in (database, wal_path(database)):
        with contextlib.suppress(OSError):
            status = path.stat()
            if status.st_size:  # ignore an empty WAL, which even a reader creates
                latest_ns = max(latest_ns, status.st_mtime_ns)
    return (latest_ns + 999_999) // 1_000_000  # rounded up


def reusable_bytes(connection: sqlite3.Connection) -> int:
    """Return the total size of the free pages, which SQLite reuses before growing the file."""
    return int(connection.execute("PRAGMA freelist_count").fetchone()[0]) * PAGE_BYTES


def wal_path(database: Path) -> Path:
    """Return the WAL path, resolving any symlink to the database as SQLite does."""
    database = database.resolve()
    return database.with_name(database.name + "-wal")


def wal_bytes(database: Path) -> int:
    """Return the WAL size in bytes, or 0 if there is no WAL. A size of 0 means all commits are in the database file."""
    wal = wal_path(database)
    return wal.stat().st_size if exists(wal) else 0


def uri_of(path: Path, *, mode: str) -> str:
    """Return the URI with which SQLite opens the file in this mode."""
    # Since Python 3.14, Path.as_uri imports a module on first use, which can fail after a tool has dropped privileges.
    return f"file://{quote(bytes(path.resolve()))}?mode={mode}"


def connect(path: Path, *, mode: str) -> sqlite3.Connection:
    """Open a connection in autocommit mode.

    ``mode`` is "rw", "ro" or IMMUTABLE. Raises sqlite3.Error.
    """
    connection = sqlite3.connect(
        uri_of(path, mode=mode),
        uri=True,
        isolation_level=None,
        timeout=BUSY_TIMEOUT_S,
        check_same_thread=False,  # SQLite is thread-safe, and callers never use a connection concurrently
    )
    # Overwrite deleted data, or expired and erased records could remain readable on disk. The default depends on how
    # SQLite was built.
    connection.execute("PRAGMA secure_delete = ON")
    return connection


def open_writer(path: Path, *, cluster: str, node: str) -> tuple[sqlite3.Connection, WalIndex]:
    """Open the write connection and the WAL index, creating the database if necessary.

    Raises:
        PromiseLostError: The database file is empty or its WAL is corrupt.
        DataDirectoryError: The file is not a replicad log, belongs to another cluster or node, has an unsupported
            schema version, or is on a file system without WAL support.
    """
    if path.is_symlink():  # the WAL would be created next to the target, so a copy of the directory would miss it
        raise DataDirectoryError(
            f"{path} is a symbolic link, which is not supported; to relocate the log, move the whole data directory "
            "and update data_dir"
        )
    if path.name == DATABASE_NAME:
        # No erasure would ever reach the copy that an interrupted restore or seed has left.
        with contextlib.suppress(OSError):
            for name in RESTORING_NAMES:
                path.with_name(name).unlink(missing_ok=True)
    if not exists(path):
        _create_file(path, cluster=cluster, node=node)
    if not path.stat().st_size:
        raise PromiseLostError(f"{path} is empty, so its data is lost (if this node has never run, delete the file)")
    torn_commits = check_wal(path)
    with opening(path):
        connection = connect(path, mode="rw")
    try:
        with opening(path):
            _set_up_writer(connection, path)
        check_meta(connection, path, cluster=cluster, node=node)
        # A killed daemon may have left unsynced commits in the WAL. Sync them before treating them as durable.
        with translated(f"sync {path}"):
            with contextlib.suppress(FileNotFoundError):
                sync_file(wal_path(path))
            if torn_commits:
                _empty_wal(connection)
            sync_directory(path.parent)
            return connection, WalIndex(path)
    except BaseException:
        connection.close()
        raise


def _set_up_writer(connection: sqlite3.Connection, path: Path) -> None:
    """Configure the write connection, most importantly to sync each commit before it returns."""
    set_up(connection, cache_kib=WRITER_CACHE_KIB)
    if connection.execute("PRAGMA journal_mode = WAL").fetchone()[0] != "wal":
        raise DataDirectoryError(
            f"{path} is on a file system that does not support SQLite's WAL mode, probably a network mount; "
            "move the data directory to a local disk"
        )
    connection.execute("PRAGMA synchronous = FULL")
    # The store runs WAL checkpoints itself because automatic ones ignore fsync errors.
    connection.execute("PRAGMA wal_autocheckpoint = 0")
    connection.execute(f"PRAGMA journal_size_limit = {WAL_KEEP_BYTES}")


def grow_wal(connection: sqlite3.Connection, path: Path, *, headroom: int = _WAL_HEADROOM) -> int:
    """Preallocate the WAL to its normal size by writing filler data in a transaction and rolling it back.

    Later commits overwrite the preallocated disk blocks, which speeds up syncs and lets the node persist a promise even
    if another program fills the disk.

    Return the new WAL size. If the free disk space is less than ``headroom`` times the normal WAL size, do nothing and
    return 0.
    """
    wal = wal_path(path)
    size = wal_bytes(path)
    if size >= WAL_BYTES:
        return size
    if shutil.disk_usage(path.parent).free < headroom * WAL_BYTES:
        return 0
    # Until a commit, SQLite spills to the WAL only when its cache is full, so add two rows to fill the cache.
    half_cache = WRITER_CACHE_KIB * 1024 // 2
    rows = (WAL_BYTES - size) // half_cache + 2
    connection.execute("BEGIN IMMEDIATE")
    with contextlib.suppress(sqlite3.DatabaseError):  # a full disk or corrupt free pages must not prevent startup
        connection.execute("CREATE TABLE filler (zeros BLOB)")
        for _ in range(rows):
            connection.execute("INSERT INTO filler VALUES (zeroblob(?))", (half_cache,))
    if connection.in_transaction:  # SQLite may already have rolled back
        connection.execute("ROLLBACK")
    with contextlib.suppress(OSError):
        sync_file(wal)
    return wal_bytes(path)


def _empty_wal(connection: sqlite3.Connection) -> None:
    """Checkpoint and truncate the WAL to discard the torn commit at its end.

    Otherwise, a second torn commit would look like disk corruption. If the disk is full, the WAL is left unchanged.
    """
    try:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
    except sqlite3.Error as exc:
        if not isinstance(from_sqlite(exc, "checkpoint"), DiskFullError):
            raise


def open_reader(path: Path) -> sqlite3.Connection:
    """Open a read-only connection to a live log. It never blocks on the writer. Raises sqlite3.Error."""
    connection = connect(path, mode="ro")
    try:
        set_up(connection, cache_kib=READER_CACHE_KIB)
    except BaseException:
        connection.close()
        raise
    return connection


@contextmanager
def open_read_only(path: Path) -> Iterator[sqlite3.Connection]:
    """Open an untrusted database, which may be corrupt or forged, without modifying it.

    If the database has a WAL, its directory must be writable so that SQLite can write the WAL index. Otherwise, the
    directory may be read-only. Raises DataDirectoryError or StorageError.
    """
    wal = wal_path(path)
    no_wal = not wal_bytes(path)
    with opening(path):
        connection = connect(path, mode=IMMUTABLE if no_wal else "ro")
    with closing(connection):
        try:
            with opening(path):
                set_up(connection, cache_kib=WRITER_CACHE_KIB)
                connection.execute("PRAGMA cell_size_check = ON")
                connection.execute("SELECT count(*) FROM sqlite_schema").fetchone()  # forces SQLite to open the file
        except DataDirectoryError as exc:
            if no_wal:
                raise
            raise DataDirectoryError(
                f"{exc}. To read the newest batches from {wal.name}, SQLite must be able to write {path.name}-shm in "
                "the same directory; copy the directory to a writable location and verify the copy"
            ) from exc
        yield connection


def set_up(connection: sqlite3.Connection, *, cache_kib: int) -> None:
    """Apply the settings that readers and the writer share."""
    connection.execute(f"PRAGMA cache_size = -{cache_kib}")
    connection.execute("PRAGMA temp_store = MEMORY")  # sorts never exceed the rows of one append
    connection.execute("PRAGMA trusted_schema = OFF")  # the file may come from an untrusted source


def allow_missing_pages(connection: sqlite3.Connection) -> None:
    """Enable SQLite's repair mode, which allows opening a database file that is shorter than its header declares."""
    connection.execute("PRAGMA writable_schema = ON")


def check_wal(path: Path) -> int:
    """Check the WAL for commits that SQLite would ignore. Return 1 if the last commit is torn, otherwise 0.

    If more than one commit would be ignored, raise PromiseLostError, because corruption has then made synced commits
    unreadable. Call this before opening a write connection, since closing a write connection discards the ignored
    commits.
    """
    wal = wal_path(path)
    if not wal_bytes(path):
        return 0
    with opening(path):
        with contextlib.closing(connect(path, mode="ro")) as connection:
            allow_missing_pages(connection)
            try:
                connection.execute("SELECT count(*) FROM sqlite_schema").fetchone()  # forces WAL recovery
            except sqlite3.DatabaseError as exc:
                if not is_corruption(exc):  # corruption in the main file is detected later
                    raise
            try:
                index = WalIndex(path.resolve())
            except FileNotFoundError:  # SQLite keeps the index in memory if it cannot create the file
                return 0
            frames = index.frames()
        index.close()  # must be closed after the connection; see WalIndex
    ignored = ignored_commits(wal, frames, page_bytes=PAGE_BYTES)
    if ignored > 1:
        raise PromiseLostError(
            f"{wal} is corrupt and its last commits cannot be read, so this node cannot determine which epoch it "
            "promised or which records it acknowledged"
        )
    return ignored


def _create_file(path: Path, *, cluster: str, node: str) -> None:
    """Create the database under a temporary name and rename it, so that a crash cannot leave it incomplete.

    The file is created explicitly with mode 0600 because SQLite would rely on the umask. The WAL inherits this mode.
    """
    draft = path.with_name(f"{path.name}.unfinished")
    try:
        draft.unlink(missing_ok=True)
        os.close(os.open(draft, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))
    except OSError as exc:
        raise DataDirectoryError(f"{path} cannot be created: {exc.strerror}") from exc
    with translated(f"create {path}"):
        with contextlib.closing(connect(draft, mode="rw")) as connection:
            connection.execute(f"PRAGMA page_size = {PAGE_BYTES}")
            connection.execute("BEGIN")  # one transaction is much faster than many
            connection.execute(f"PRAGMA application_id = {APPLICATION_ID}")
            for statement in SCHEMA:
                connection.execute(statement)
            write_state(connection, NEW_STATE)
            connection.execute(
                "INSERT INTO meta VALUES ('schema_version', ?), ('cluster', ?), ('node', ?), (?, ?)",
                (str(SCHEMA_VERSION), cluster, node, ID_SECRET_KEY, secrets.token_urlsafe(_ID_SECRET_BYTES)),
            )
            connection.execute("INSERT INTO meta VALUES (?, ?)", (BASE_KEY, NO_BASE))
            connection.execute("COMMIT")
        sync_file(draft)
        draft.rename(path)
        sync_directory(path.parent)


def sync_file(path: Path) -> None:
    """Sync a file to disk.

    Do not call this while SQLite holds locks on the file. The function opens and closes the file, and closing any
    descriptor releases all of the process's POSIX locks on that file.
    """
    handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


def sync_closed(database: Path) -> None:
    """Check that a closed database has no commits left in its WAL, then sync it.

    Raises DiskFullError or DiskFailedError.
    """
    with translated(f"write {database}"):
        # On close, SQLite checkpoints and deletes the WAL, but does not report failures.
        if wal_bytes(database):
            raise DiskFullError(f"{database} could not be written completely; free some disk space")
        sync_file(database)


def check_backup(path: Path, *, may_have_wal: bool = False) -> None:
    """Check that a file is a complete replicad backup, without reading its records.

    Without this check, SQLite would report an unrelated file as a corrupt database. Raises DataDirectoryError with a
    suggested fix, or StorageError.
    """
    with translated(f"read {path}"):
        try:
            with path.open("rb") as file:
                header = file.read(_HEADER_BYTES)
        except PermissionError as exc:
            raise DataDirectoryError(f"{path} cannot be read ({exc.strerror}); check its owner and mode") from exc
    is_ours = header[_APPLICATION_ID_AT:].startswith(APPLICATION_ID.to_bytes(4, "big"))
    if not (header.startswith(_MAGIC) and is_ours):
        raise DataDirectoryError(
            f"{path} is not a replicad backup{'' if header else ' (it is empty)'}; "
            "use a file created by `replicad-cli backup`"
        )
    if path.absolute().parent.suffix == ".unfinished":
        raise DataDirectoryError(f"{path} was left by an interrupted command; delete its directory")
    if wal_bytes(path) and not may_have_wal:  # SQLite would read the WAL too, although a copy of the file would lack it
        raise DataDirectoryError(
            f"{path} is part of a data directory (found {wal_path(path).name} next to it); use a backup created by "
            "`replicad-cli backup`"
        )
    if path.stat().st_size % PAGE_BYTES:  # SQLite would pad it with zeros
        raise CorruptionError(f"{path} ends in the middle of a page")
    if header[_WRITE_VERSION_AT] > 2:  # SQLite could read the file, but not write it
        raise CorruptionError(f"{path} has an invalid header")
