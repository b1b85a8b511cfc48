"""The database file: its tables, checksums and version, and the settings of connections.

:mod:`replicad.storage.sqlite` describes what the tables contain and how they are written.
"""

from __future__ import annotations

import base64
import contextlib
import os
import re
import shutil
import sqlite3
import struct
import zlib
from functools import lru_cache
from pathlib import Path

from replicad.errors import DamagedError, DataDirectoryError, DiskFullError, PromiseLostError
from replicad.files import exists, is_file, sync_directory
from replicad.log.base import Base, parse_retain
from replicad.log.batch import Batch
from replicad.log.state import NEW_MEMBER, Membership
from replicad.storage.errors import from_sqlite, is_damage, opening, translated
from replicad.storage.sqlite.wal import WalIndex, ignored_commits

DATABASE_NAME = "log.db"
META_KEYS = frozenset({"schema_version", "cluster", "node"})
CHECKPOINT_KEY = "checkpoint"  # one more row of meta, only in a backup
BASE_KEY = "base"  # another one, in a log that begins after offset 0
SCHEMA_VERSION = 4
APPLICATION_ID = 0x72706C64  # "rpld", for `file log.db`
# The beginning of every database: SQLite's header, https://www.sqlite.org/fileformat.html#the_database_header
_MAGIC, _APPLICATION_ID_AT, _HEADER_BYTES = b"SQLite format 3\0", 68, 100

_STATE = """CREATE TABLE state (
  one INTEGER PRIMARY KEY CHECK (one = 1),
  promised_epoch INTEGER NOT NULL,
  promised_to TEXT NOT NULL,
  commit_size INTEGER NOT NULL,
  log_id INTEGER NOT NULL,
  partial INTEGER NOT NULL,
  bootstrap INTEGER NOT NULL,
  checksum INTEGER NOT NULL
) STRICT"""
#: The values of the row of ``state`` after ``one``.
StateRow = tuple[int, str, int, int, int, int, int]
WRITE_STATE = "INSERT OR REPLACE INTO state VALUES (1, ?, ?, ?, ?, ?, ?, ?)"

# STRICT makes SQLite refuse values of a wrong type when they are written. `body` comes after the columns that are read
# without it, so that SQLite need not read its pages for them. `checksum` is NULL in rows that release 0.1 wrote.
SCHEMA = (
    """CREATE TABLE meta (
  key TEXT PRIMARY KEY,
  value TEXT NOT NULL
) STRICT, WITHOUT ROWID""",
    _STATE,
    """CREATE TABLE batches (
  first_offset INTEGER PRIMARY KEY,
  count INTEGER NOT NULL,
  epoch INTEGER NOT NULL,
  time_ms INTEGER NOT NULL,
  root BLOB NOT NULL,
  signer TEXT NOT NULL,
  signature BLOB NOT NULL,
  body BLOB NOT NULL,
  checksum INTEGER
) STRICT""",
    "CREATE INDEX batches_by_time ON batches (time_ms)",
    """CREATE TABLE ids (
  id TEXT PRIMARY KEY,
  "offset" INTEGER NOT NULL
) STRICT, WITHOUT ROWID""",
    """CREATE TABLE tiles (
  level INTEGER NOT NULL,
  "index" INTEGER NOT NULL,
  hashes BLOB NOT NULL,
  PRIMARY KEY (level, "index")
) STRICT, WITHOUT ROWID""",
)

# Measured on a virtio disk with an fsync of 0.15 ms, with batches of 1 and 4000 records of 250 bytes: with pages of 8
# and 16 KiB, small commits take 10 to 30 % longer (each writes three whole pages), and large ones 15 % less.
PAGE_BYTES = 4096
# 2, 4 and 8 MB are equally fast if ids are ordered by time. 4 MB hold the inner pages of an index of 10 million ids.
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

_BATCH_NUMBERS = struct.Struct(">qqqqHHI")


def checksum_of(batch: Batch) -> int:
    """Return the CRC-32 of a row of ``batches``. It detects damage by the disk; signatures detect forged records."""
    signer = batch.signer.encode()
    head = _BATCH_NUMBERS.pack(
        batch.first_offset,
        batch.count,
        batch.epoch,
        batch.time_ms,
        len(signer),
        len(batch.signature),
        len(batch.root),
    )
    return zlib.crc32(batch.body, zlib.crc32(b"".join((head, signer, batch.signature, batch.root))))


def checksum_of_state(promised_epoch: int, promised_to: str, *numbers: int) -> int:
    """Return the CRC-32 of the row of ``state``. ``numbers`` are the columns between promised_to and checksum."""
    return zlib.crc32(struct.pack(f">q{len(numbers)}q", promised_epoch, *numbers) + promised_to.encode())


def state_row(promised_epoch: int, promised_to: str, commit_size: int, membership: Membership) -> StateRow:
    """Return the row of ``state``; its last value is the checksum."""
    values = (promised_epoch, promised_to, commit_size, membership.log_id, membership.partial, membership.bootstrap)
    return (*values, checksum_of_state(*values))


def base_text(base: Base) -> str:
    """Return the value of the row of ``meta``: a CRC-32, then the retain record's payload and the edge in base64."""
    text = b" ".join(map(base64.b64encode, (base.retain.encode(), *base.edge)))
    return f"{zlib.crc32(text):08x} {text.decode()}"


@lru_cache(2)
def parse_base(stored: bytes) -> Base:
    """Parse the result of :func:`base_text`. Raises DamagedError."""
    checksum, _, text = stored.partition(b" ")
    try:
        if checksum != b"%08x" % zlib.crc32(text):
            raise ValueError("its checksum is wrong")
        retain, *edge = map(base64.b64decode, text.split(b" "))
        (base := Base(parse_retain(retain), tuple(edge))).tree()
    except ValueError as exc:
        raise DamagedError(f"the base, which says where the log begins, is damaged: {exc}") from exc
    return base


def database_path(data_dir: Path) -> Path:
    return data_dir / DATABASE_NAME


def existing_database(data_dir: Path) -> Path:
    """Return the database in ``data_dir``, or ``data_dir`` itself if it is a backup. Raises DataDirectoryError."""
    path = data_dir if is_file(data_dir) else database_path(data_dir)
    if not is_file(path):
        raise DataDirectoryError(f"{data_dir} has no log ({DATABASE_NAME}): give the data_dir of a node that has run")
    return path


def written_ms(database: Path) -> int:
    """Return when the database was last written, in ms since 1970; 0 if it is missing."""
    times = [0]
    for path in (database, wal_path(database)):
        with contextlib.suppress(OSError):
            if (found := path.stat()).st_size:  # a reader creates an empty WAL
                times.append(-(-found.st_mtime_ns // 1_000_000))
    return max(times)


def reusable_bytes(connection: sqlite3.Connection) -> int:
    """Return the size of the free pages, which SQLite uses before the file grows."""
    return int(connection.execute("PRAGMA freelist_count").fetchone()[0]) * PAGE_BYTES


def wal_path(database: Path) -> Path:
    """Return the path of SQLite's write-ahead log: beside the database itself, not beside a symbolic link to it."""
    database = database.resolve()
    return database.with_name(database.name + "-wal")


def connect(path: Path, *, mode: str) -> sqlite3.Connection:
    """Open a connection without settings, and without automatic transactions. ``mode`` is SQLite's: rw or ro.

    Raises sqlite3.Error.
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
    torn = check_wal(path)
    with opening(path):
        connection = connect(path, mode="rw")
    try:
        with opening(path):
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
            # Debian's build overwrites deleted data with zeros, so that a truncation would write each page twice.
            connection.execute("PRAGMA secure_delete = OFF")
        check_meta(connection, path, cluster=cluster, node=node)
        # A killed daemon may have written commits to the WAL without syncing them. From now on they count as stored.
        with translated(f"sync {path}"):
            with contextlib.suppress(FileNotFoundError):
                sync_file(wal_path(path))
            if torn:
                _empty_wal(connection)
            sync_directory(path.parent)
            return connection, WalIndex(path)
    except BaseException:
        connection.close()
        raise


def grow_wal(connection: sqlite3.Connection, path: Path, *, headroom: int = _WAL_HEADROOM) -> int:
    """Enlarge the WAL to its usual size, by writing that much in a transaction and rolling it back.

    Later commits overwrite these blocks. So a node can store a promise even if another program has filled the disk, and
    syncs are faster. Return the new size; 0 if it did nothing: less than ``headroom`` times the usual size is free.
    """
    wal = wal_path(path)
    size = wal.stat().st_size if exists(wal) else 0
    if size >= WAL_BYTES:
        return size
    if shutil.disk_usage(path.parent).free < headroom * WAL_BYTES:
        return 0
    half_cache = WRITER_CACHE_KIB * 1024 // 2  # SQLite writes what its cache cannot hold to the WAL
    connection.execute("BEGIN IMMEDIATE")
    with contextlib.suppress(sqlite3.DatabaseError):  # a full disk, or damaged free pages: the node starts nevertheless
        connection.execute("CREATE TABLE filler (zeros BLOB)")
        for _ in range((WAL_BYTES - size) // half_cache + 2):
            connection.execute("INSERT INTO filler VALUES (zeroblob(?))", (half_cache,))
    if connection.in_transaction:  # SQLite itself may have rolled it back
        connection.execute("ROLLBACK")
    with contextlib.suppress(OSError):
        sync_file(wal)
    return wal.stat().st_size if exists(wal) else 0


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
    """Open a read-only connection, which never waits for the writer. Raises sqlite3.Error."""
    connection = connect(path, mode="ro")
    try:
        set_up(connection, cache_kib=READER_CACHE_KIB)
    except BaseException:
        connection.close()
        raise
    return connection


def set_up(connection: sqlite3.Connection, *, cache_kib: int) -> None:
    """Apply the settings that readers and the writer share."""
    connection.execute(f"PRAGMA cache_size = -{cache_kib}")
    connection.execute("PRAGMA temp_store = MEMORY")  # only the ids of one batch are sorted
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
    if not exists(wal) or not wal.stat().st_size:
        return 0
    with opening(path):
        with contextlib.closing(connect(path, mode="ro")) as connection:
            allow_missing_pages(connection)
            try:
                connection.execute("SELECT count(*) FROM sqlite_schema").fetchone()  # makes SQLite check the WAL
            except sqlite3.DatabaseError as exc:
                if not is_damage(exc):  # damage of the database itself is found later
                    raise
            try:
                index = WalIndex(path.resolve())
            except FileNotFoundError:  # SQLite keeps the index in memory if it may not write one
                return 0
            frames = index.frames()
        index.close()
    unreached = ignored_commits(wal, frames, page_bytes=PAGE_BYTES)
    if unreached > 1:
        raise PromiseLostError(
            f"{wal} is damaged and its last commits cannot be read, so it is not known what this node promised and "
            "acknowledged last"
        )
    return unreached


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
            connection.execute(WRITE_STATE, state_row(0, "", 0, NEW_MEMBER))
            connection.execute(
                "INSERT INTO meta VALUES ('schema_version', ?), ('cluster', ?), ('node', ?)",
                (str(SCHEMA_VERSION), cluster, node),
            )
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


def read_meta(connection: sqlite3.Connection, path: Path, *, cluster: str | None = None) -> dict[str, str]:
    """Return the rows of ``meta`` but the base, after a check of the schema version and of a given cluster.

    Raises DataDirectoryError, DamagedError.
    """
    with opening(path):
        try:
            meta = dict(connection.execute("SELECT key, value FROM meta WHERE key != ?", (BASE_KEY,)).fetchall())
        except sqlite3.OperationalError as exc:  # SQLITE_ERROR: no such table; others: damage, or the disk failed
            if getattr(exc, "sqlite_errorcode", None) != sqlite3.SQLITE_ERROR:
                raise
            raise DataDirectoryError(f"{path} is not a log of replicad: {exc}; correct data_dir") from exc
    if not all(isinstance(text, str) for row in meta.items() for text in row):
        raise DamagedError(f"{path}: the table meta has values that are not text: the file is damaged")
    version = meta.get("schema_version")
    if version != str(SCHEMA_VERSION):
        raise DataDirectoryError(
            f"{path} has schema version {version}, but this release supports only {SCHEMA_VERSION}: "
            "run the release that wrote it; with data of release 0.3 or older, upgrade to 0.4 first"
        )
    if cluster is not None and meta.get("cluster") != cluster:
        raise DataDirectoryError(
            f"{path} belongs to cluster {meta.get('cluster')!r}, not {cluster!r}: use another file, or correct the name"
        )
    return meta


def check_meta(connection: sqlite3.Connection, path: Path, *, cluster: str, node: str) -> None:
    """Raise DataDirectoryError, with the remedy, if the database is of another cluster or node."""
    meta = read_meta(connection, path)
    for what, ours in (("cluster", cluster), ("node", node)):
        if meta.get(what) != ours:
            raise DataDirectoryError(
                f"{path} belongs to {what} {meta.get(what)!r}, but the config has {ours!r}: "
                f"give this node its own data_dir, or correct {what} in the config"
            )


def check_schema(connection: sqlite3.Connection) -> None:
    """Raise DamagedError if the tables are not exactly those of this version."""
    wanted = set(map(_without_spaces, SCHEMA))
    rows = connection.execute("SELECT sql FROM main.sqlite_schema WHERE sql IS NOT NULL")
    found = {_without_spaces(str(sql)) for (sql,) in rows}
    if found != wanted:
        differing = sorted(sql.split("(")[0].strip() for sql in found ^ wanted)
        raise DamagedError(f"the schema is not that of version {SCHEMA_VERSION}: {', '.join(differing)}")


def _without_spaces(sql: str) -> str:
    """Normalize spaces: they differ in databases of release 0.1, to which release 0.2 added the column checksum."""
    return re.sub(r"\s+(?=[,)])", "", re.sub(r"\s+", " ", sql))
