"""The database file: its paths, its creation, and the connections to it.

The database is in WAL mode (https://www.sqlite.org/wal.html). A commit appends the changed pages, as *frames*, to the
write-ahead log (WAL), a second file. A *checkpoint* later copies them into the database. A *torn* commit is one that a
power loss interrupted; it was never acknowledged, and SQLite rightly ignores it.

A node's *promise* is the highest epoch (a master's term) that it has accepted, with the master of that epoch.
PromiseLostError means that it cannot be read, so the node must not vote with this file.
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

from replicad.errors import DataDirectoryError, DiskFullError, PromiseLostError
from replicad.files import exists, is_file, sync_directory
from replicad.storage.errors import from_sqlite, is_corruption, opening, translated
from replicad.storage.sqlite.schema import (
    BASE_KEY,
    ID_SECRET_KEY,
    NO_BASE,
    SCHEMA,
    SCHEMA_VERSION,
    check_meta,
    reject_old_format,
)
from replicad.storage.sqlite.state import NEW_STATE, write_state
from replicad.storage.sqlite.wal import WalIndex, ignored_commits

DATABASE_NAME = "log.db"
APPLICATION_ID = 0x72706C64  # "rpld", for `file log.db`

# The beginning of every database: SQLite's header, https://www.sqlite.org/fileformat.html#the_database_header
_MAGIC = b"SQLite format 3\0"
_APPLICATION_ID_AT = 68
_HEADER_BYTES = 100

_ID_SECRET_BYTES = 16

#: The mode of a connection to a file that nobody changes. SQLite then takes no locks, and ignores the WAL.
IMMUTABLE = "ro&immutable=1"

# Measured on a virtio disk with an fsync of 0.15 ms, with batches of 1 and 4000 records of 250 bytes: with pages of 8
# and 16 KiB, small commits take 10 to 30 % longer (each writes three whole pages), and large ones 15 % less.
PAGE_BYTES = 4096
# 2, 4 and 8 MB are equally fast: an append changes only neighboring pages of each table.
WRITER_CACHE_KIB = 4000
# A reader's cache is invalid after each commit, so it need only hold what one call reads.
READER_CACHE_KIB = 1000
# With 16 MiB, a record in a batch of 4000 takes 1.6 us; with SQLite's default of 1000 pages, 2.2 us. 32 MiB is no
# faster, and doubles the longest pause.
CHECKPOINT_FRAMES = 4096
#: The usual size of the write-ahead log (WAL).
WAL_BYTES = CHECKPOINT_FRAMES * PAGE_BYTES
_WAL_HEADROOM = 16  # the WAL is enlarged only if this many times its size is free
# More than the usual size, so that commits overwrite the blocks of the WAL, which syncs faster than growing the file.
# Space that a very large transaction adds beyond this is freed.
WAL_KEEP_BYTES = 2 * WAL_BYTES
# Only another program can hold a lock for long; then an error is better than waiting.
BUSY_TIMEOUT_S = 5.0


def database_path(data_dir: Path) -> Path:
    return data_dir / DATABASE_NAME


def existing_database(data_dir: Path) -> Path:
    """Return the database in ``data_dir``, or ``data_dir`` itself if it is a backup. Raises DataDirectoryError."""
    path = data_dir if is_file(data_dir) else database_path(data_dir)
    if not is_file(path):
        raise DataDirectoryError(f"{data_dir} has no log ({DATABASE_NAME}): give the data_dir of a node that has run")
    _check_format(path)
    return path


def _check_format(path: Path) -> None:
    """Reject a 0.4 database before a write connection can checkpoint its WAL. Raises DataDirectoryError."""
    with contextlib.suppress(sqlite3.Error, OSError):  # reported with a remedy when the caller opens the file
        mode = "ro" if wal_bytes(path) else IMMUTABLE
        with closing(connect(path, mode=mode)) as connection:
            allow_missing_pages(connection)
            connection.execute("PRAGMA trusted_schema = OFF")
            reject_old_format(connection, path)


def written_ms(database: Path) -> int:
    """Return when the database was last written, in ms since 1970; 0 if it is missing.

    Retention compares it with the clock at the start, to notice a jump of the clock while the node was stopped.
    """
    latest_ns = 0
    for path in (database, wal_path(database)):
        with contextlib.suppress(OSError):
            status = path.stat()
            if status.st_size:  # an empty WAL says nothing: a mere reader creates one
                latest_ns = max(latest_ns, status.st_mtime_ns)
    return (latest_ns + 999_999) // 1_000_000  # rounded up


def reusable_bytes(connection: sqlite3.Connection) -> int:
    """Return the size of the free pages, which SQLite uses before the file grows."""
    return int(connection.execute("PRAGMA freelist_count").fetchone()[0]) * PAGE_BYTES


def wal_path(database: Path) -> Path:
    """Return the path of SQLite's write-ahead log: beside the database itself, not beside a symbolic link to it."""
    database = database.resolve()
    return database.with_name(database.name + "-wal")


def wal_bytes(database: Path) -> int:
    """Return the size of the database's WAL; 0 if there is none. Then the database file alone has all commits."""
    wal = wal_path(database)
    return wal.stat().st_size if exists(wal) else 0


def connect(path: Path, *, mode: str) -> sqlite3.Connection:
    """Open a connection without settings, and without automatic transactions.

    ``mode`` is "rw", "ro" or IMMUTABLE. Raises sqlite3.Error.
    """
    return sqlite3.connect(
        f"{path.resolve().as_uri()}?mode={mode}",
        uri=True,
        isolation_level=None,
        timeout=BUSY_TIMEOUT_S,
        check_same_thread=False,  # SQLite is thread-safe; the callers never share a connection at the same time
    )


def open_writer(path: Path, *, cluster: str, node: str) -> tuple[sqlite3.Connection, WalIndex]:
    """Open the connection that writes, and its WAL's index; create the database if it is missing.

    Raises PromiseLostError. Raises DataDirectoryError if the file is no log of replicad, is of another cluster, node or
    schema version, or is on a file system that does not support WAL.
    """
    if path.is_symlink():  # SQLite would put its WAL beside the target, and a copy of the directory would miss it
        raise DataDirectoryError(f"{path} is a symbolic link: move the whole directory instead, and set data_dir to it")
    if not exists(path):
        _create_file(path, cluster=cluster, node=node)
    if not path.stat().st_size:
        raise PromiseLostError(f"{path} is empty, so its content is lost (if this node never ran, delete the file)")
    _check_format(path)
    torn_commits = check_wal(path)
    with opening(path):
        connection = connect(path, mode="rw")
    try:
        with opening(path):
            _set_up_writer(connection, path)
        check_meta(connection, path, cluster=cluster, node=node)
        # A killed daemon may have written commits to the WAL without syncing them. From now on they count as stored.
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
    """Apply the settings of the writer: above all, that each commit is synced before it returns."""
    set_up(connection, cache_kib=WRITER_CACHE_KIB)
    if connection.execute("PRAGMA journal_mode = WAL").fetchone()[0] != "wal":
        raise DataDirectoryError(
            f"{path} is on a file system that does not support SQLite's WAL mode, probably a network one: "
            "move the data directory to a local disk"
        )
    connection.execute("PRAGMA synchronous = FULL")
    # The store makes the checkpoints: SQLite's automatic ones ignore errors of fsync.
    connection.execute("PRAGMA wal_autocheckpoint = 0")
    connection.execute(f"PRAGMA journal_size_limit = {WAL_KEEP_BYTES}")
    # Overwrite what is deleted. Otherwise the copies that a full block replaces would outlast the retention period.
    connection.execute("PRAGMA secure_delete = ON")


def grow_wal(connection: sqlite3.Connection, path: Path, *, headroom: int = _WAL_HEADROOM) -> int:
    """Enlarge the WAL to its usual size, by writing that much in a transaction and rolling it back.

    Later commits overwrite these blocks. So a node can store a promise even if another program has filled the disk, and
    syncs are faster. Return the new size; 0 if it did nothing: less than ``headroom`` times the usual size is free.
    """
    wal = wal_path(path)
    size = wal_bytes(path)
    if size >= WAL_BYTES:
        return size
    if shutil.disk_usage(path.parent).free < headroom * WAL_BYTES:
        return 0
    # Before a commit, SQLite writes to the WAL only what its cache cannot hold. So two more rows fill the cache.
    half_cache = WRITER_CACHE_KIB * 1024 // 2
    rows = (WAL_BYTES - size) // half_cache + 2
    connection.execute("BEGIN IMMEDIATE")
    with contextlib.suppress(sqlite3.DatabaseError):  # a full disk, or damaged free pages: the node starts nevertheless
        connection.execute("CREATE TABLE filler (zeros BLOB)")
        for _ in range(rows):
            connection.execute("INSERT INTO filler VALUES (zeroblob(?))", (half_cache,))
    if connection.in_transaction:  # SQLite itself may have rolled it back
        connection.execute("ROLLBACK")
    with contextlib.suppress(OSError):
        sync_file(wal)
    return wal_bytes(path)


def _empty_wal(connection: sqlite3.Connection) -> None:
    """Move the WAL into the database, and so drop the torn commit at its end.

    Otherwise a second torn commit would look like damage by the disk. If the disk is full, the WAL stays as it is.
    """
    try:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
    except sqlite3.Error as exc:
        if not isinstance(from_sqlite(exc, "checkpoint"), DiskFullError):
            raise


def open_reader(path: Path) -> sqlite3.Connection:
    """Open a read-only connection to a log in use. It never waits for the writer. Raises sqlite3.Error."""
    connection = connect(path, mode="ro")
    try:
        set_up(connection, cache_kib=READER_CACHE_KIB)
    except BaseException:
        connection.close()
        raise
    return connection


@contextmanager
def open_read_only(path: Path) -> Iterator[sqlite3.Connection]:
    """Open a database that may be a copy, damaged or forged, without changing it.

    Without a WAL, this also works in a read-only directory. With one, SQLite must be able to write the WAL's index
    beside it. Raises DataDirectoryError, StorageError.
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
                connection.execute("SELECT count(*) FROM sqlite_schema").fetchone()  # SQLite opens the file only now
        except DataDirectoryError as exc:
            if no_wal:
                raise
            raise DataDirectoryError(
                f"{exc}. The newest batches are in {wal.name}, which SQLite can read only if it may write "
                f"{path.name}-shm in the same directory: copy the directory to where you may write, and verify the copy"
            ) from exc
        yield connection


def set_up(connection: sqlite3.Connection, *, cache_kib: int) -> None:
    """Apply the settings that readers and the writer share."""
    connection.execute(f"PRAGMA cache_size = -{cache_kib}")
    connection.execute("PRAGMA temp_store = MEMORY")  # only the rows of one append are sorted
    connection.execute("PRAGMA trusted_schema = OFF")  # a data directory may come from elsewhere


def allow_missing_pages(connection: sqlite3.Connection) -> None:
    """Make SQLite open a file that is shorter than its header says, which it does only for repairs."""
    connection.execute("PRAGMA writable_schema = ON")


def check_wal(path: Path) -> int:
    """Return the number of commits in the WAL that SQLite ignores: 0, or 1 for a torn one.

    Raises PromiseLostError if there are more: they were synced, and an earlier damaged commit hides them. Call this
    before opening a write connection, because closing that connection deletes the ignored commits.
    """
    wal = wal_path(path)
    if not wal_bytes(path):
        return 0
    with opening(path):
        with contextlib.closing(connect(path, mode="ro")) as connection:
            allow_missing_pages(connection)
            try:
                connection.execute("SELECT count(*) FROM sqlite_schema").fetchone()  # makes SQLite check the WAL
            except sqlite3.DatabaseError as exc:
                if not is_corruption(exc):  # damage of the database itself is found later
                    raise
            try:
                index = WalIndex(path.resolve())
            except FileNotFoundError:  # SQLite keeps the index in memory if it may not write one
                return 0
            frames = index.frames()
        index.close()  # only after the connection, as WalIndex requires
    ignored = ignored_commits(wal, frames, page_bytes=PAGE_BYTES)
    if ignored > 1:
        raise PromiseLostError(
            f"{wal} is damaged and its last commits cannot be read, so it is not known what this node promised and "
            "acknowledged last"
        )
    return ignored


def _create_file(path: Path, *, cluster: str, node: str) -> None:
    """Create the database under another name first, so that an interrupted start leaves no incomplete one.

    Only its owner can read it; SQLite would apply the umask, and gives the WAL the mode of this file.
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
    """Sync a file on which SQLite holds no locks: closing any handle of a file releases its POSIX locks."""
    handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


def sync_closed(database: Path) -> None:
    """Check that a database is complete after it was closed, and sync it. Raises DiskFullError, DiskFailedError."""
    with translated(f"write {database}"):
        # Closing copies the WAL into the database and deletes it. SQLite does not report if that fails.
        if wal_bytes(database):
            raise DiskFullError(f"{database} could not be completed: free some disk space")
        sync_file(database)


def check_backup(path: Path) -> None:
    """Check the header of a backup file. SQLite would report a foreign file and a damaged one alike, as malformed.

    Raises DataDirectoryError, with the remedy; DiskFailedError.
    """
    with translated(f"read {path}"):
        try:
            with path.open("rb") as file:
                header = file.read(_HEADER_BYTES)
        except PermissionError as exc:
            raise DataDirectoryError(f"{path} cannot be read ({exc.strerror}): check its owner and mode") from exc
    is_ours = header[_APPLICATION_ID_AT:].startswith(APPLICATION_ID.to_bytes(4, "big"))
    if not (header.startswith(_MAGIC) and is_ours):
        raise DataDirectoryError(
            f"{path} is not a backup of replicad{'' if header else ' (it is empty)'}: "
            "use a file that `replicad-cli backup` created"
        )
