"""Tests for behavior specific to the SQLite store: files, processes, the schema and the WAL."""

from __future__ import annotations

import os
import re
import resource
import shutil
import sqlite3
import stat
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from replicad.errors import CorruptionError, DataDirectoryError, DiskFullError
from replicad.files import our_user
from replicad.log.block import EncodedBlock
from replicad.storage.lock import DirectoryLock
from replicad.storage.sqlite import SqliteStore, database
from replicad.storage.sqlite.blocks import decode_row
from replicad.storage.store import READ_THREADS
from replicad.storage.verify import verify_directory
from tests.support.directories import share_with_group
from tests.support.storage_log import CLUSTER, NODE, LogMaker, external_reader

pytestmark = pytest.mark.usefixtures("full_wal")

ROOT = Path(__file__).parents[3]


def open_store(data_dir: Path, *, cluster: str = CLUSTER, node: str = NODE) -> SqliteStore:
    return SqliteStore(data_dir, cluster=cluster, node=node)


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def store(data_dir: Path) -> Iterator[SqliteStore]:
    opened = open_store(data_dir)
    yield opened
    opened.close()


def start_writer(data_dir: Path, seed: int) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "tests.support.storage_writer", str(data_dir), str(seed)],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        pipesize=4096,  # so that the writer cannot run far ahead of a slow test
    )


# --- the directory -------------------------------------------------------------------------------------------------


def test_the_directory_is_created_private_to_the_daemon(store: SqliteStore, data_dir: Path) -> None:
    store.append([LogMaker().append()], commit_size=0)
    assert stat.S_IMODE(data_dir.stat().st_mode) == 0o700
    for path in data_dir.iterdir():
        assert stat.S_IMODE(path.stat().st_mode) == 0o600, path.name


@pytest.mark.parametrize("mode", [0o770, 0o707, 0o722])
def test_directory_that_others_may_write_to_is_rejected_with_the_remedy(data_dir: Path, mode: int) -> None:
    data_dir.mkdir()
    share_with_group(data_dir, mode)
    with pytest.raises(DataDirectoryError, match=f"chmod go-w {data_dir}"):
        open_store(data_dir)
    assert list(data_dir.iterdir()) == []


def test_directory_whose_parent_is_missing_is_rejected_by_name(tmp_path: Path) -> None:
    with pytest.raises(DataDirectoryError, match=r"nowhere does not exist"):
        open_store(tmp_path / "nowhere" / "data")


@pytest.mark.parametrize("exists", [True, False])
def test_directory_of_another_user_is_rejected_with_the_command(
    exists: bool, data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Root can write to any directory, so the test simulates another user."""
    if exists:
        data_dir.mkdir(mode=0o700)
    monkeypatch.setattr("os.access", lambda *_, **__: False)
    command = f"chown -R {our_user()}: {data_dir}" if exists else f"install -d -m 0700 -o {our_user()} {data_dir}"
    with pytest.raises(DataDirectoryError, match=re.escape(command)):
        open_store(data_dir)


def test_file_in_place_of_the_directory_is_rejected(data_dir: Path) -> None:
    data_dir.write_text("not a directory")
    with pytest.raises(DataDirectoryError, match="not a directory"):
        open_store(data_dir)


def test_second_daemon_is_rejected_with_the_name_of_the_lock_holder(store: SqliteStore, data_dir: Path) -> None:
    with pytest.raises(DataDirectoryError, match=f"{data_dir} is in use by process {os.getpid()}"):
        open_store(data_dir)
    store.append([LogMaker().append()], commit_size=0)
    assert store.load().size == 1


def test_the_lock_names_the_daemon_pid_and_is_released_when_it_is_killed(data_dir: Path) -> None:
    writer = start_writer(data_dir, seed=1)
    try:
        assert writer.stdout is not None
        writer.stdout.readline()
        with pytest.raises(DataDirectoryError, match=f"process {writer.pid}"):
            open_store(data_dir)
    finally:
        writer.kill()
        writer.communicate()
    open_store(data_dir).close()


def test_verify_locks_out_a_daemon_and_is_not_reported_as_the_last_daemon(data_dir: Path) -> None:
    open_store(data_dir).close()
    (data_dir / "lock").write_text("4194305\n")  # beyond the largest pid of Linux: of a daemon that is gone
    reader = DirectoryLock(data_dir, shared=True)
    DirectoryLock(data_dir, shared=True).close()
    with pytest.raises(DataDirectoryError, match="`verify` may be running"):
        open_store(data_dir)
    reader.close()
    open_store(data_dir).close()


def test_rejected_open_releases_the_lock(data_dir: Path) -> None:
    open_store(data_dir).close()
    with pytest.raises(DataDirectoryError):
        open_store(data_dir, node="node-9")
    open_store(data_dir).close()


# --- the schema -------------------------------------------------------------------------------------------------


def change(data_dir: Path, statement: str, *values: object) -> None:
    connection = sqlite3.connect(data_dir / "log.db")
    with connection:
        connection.execute(statement, values)
    connection.close()


@pytest.mark.parametrize("version", ["3", "8", "0", "x"])
def test_schema_of_another_version_is_rejected_naming_both(data_dir: Path, version: str) -> None:
    open_store(data_dir).close()
    change(data_dir, "UPDATE meta SET value = ? WHERE key = 'schema_version'", version)
    with pytest.raises(DataDirectoryError, match=f"schema version {version}, but this release supports only 5"):
        open_store(data_dir)


@pytest.mark.parametrize(
    ("cluster", "node", "text"), [("other", NODE, "cluster 'test'"), (CLUSTER, "node-2", "node 'node-1'")]
)
def test_directory_of_another_cluster_or_node_is_rejected_with_the_remedy(
    data_dir: Path, cluster: str, node: str, text: str
) -> None:
    open_store(data_dir).close()
    with pytest.raises(DataDirectoryError, match=f"belongs to {text}.*separate data_dir"):
        open_store(data_dir, cluster=cluster, node=node)


def test_database_of_another_program_is_rejected(data_dir: Path) -> None:
    data_dir.mkdir(mode=0o700)
    change(data_dir, "CREATE TABLE theirs (a)")
    with pytest.raises(DataDirectoryError, match="not a replicad log"):
        open_store(data_dir)


@pytest.mark.parametrize("there", [True, False])
def test_link_in_place_of_the_log_is_rejected_with_a_remedy_and_kept(
    data_dir: Path, tmp_path: Path, there: bool
) -> None:
    """If the link's target disk is not mounted, an empty log must not replace it."""
    open_store(data_dir).close()
    (data_dir / "log.db").rename(tmp_path / "elsewhere")
    (data_dir / "log.db").symlink_to(tmp_path / ("elsewhere" if there else "missing"))
    with pytest.raises(DataDirectoryError, match=r"is a symbolic link, .* move the whole data directory"):
        open_store(data_dir)
    assert (data_dir / "log.db").is_symlink()


def test_file_that_is_not_a_database_is_reported_as_corrupt(data_dir: Path) -> None:
    data_dir.mkdir(mode=0o700)
    (data_dir / "log.db").write_bytes(b"no database" * 1000)
    with pytest.raises(CorruptionError):
        open_store(data_dir)


def test_an_interrupted_creation_is_completed(data_dir: Path) -> None:
    data_dir.mkdir(mode=0o700)
    (data_dir / "log.db.unfinished").write_bytes(b"SQLite")
    store = open_store(data_dir)
    assert store.load().size == 0
    store.close()
    assert not (data_dir / "log.db.unfinished").exists()


# --- the start --------------------------------------------------------------------------------------------------


def test_a_start_reads_the_last_blocks_only(data_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = LogMaker()
    store = open_store(data_dir)
    for _ in range(40):
        store.append(log.appends(100), commit_size=0)
    store.close()
    decoded: list[int] = []

    def counted(first_offset: int, data: bytes) -> EncodedBlock:
        decoded.append(first_offset)
        return decode_row(first_offset, data)

    monkeypatch.setattr("replicad.storage.sqlite.blocks.decode_row", counted)
    store = SqliteStore(data_dir, cluster=CLUSTER, node=NODE)
    assert store.load().tree.root() == log.tree.root()
    store.close()
    assert set(decoded) == {0, 3840, 3904, 3968}  # the start of the epoch, and the tile that is not full


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE batches SET root = zeroblob(32) WHERE first_offset = 900",
        "UPDATE blocks SET data = substr(data, 1, length(data) - 1) WHERE first_offset = 960",
        "DELETE FROM blocks WHERE first_offset = 768",
        "UPDATE tiles SET hashes = zeroblob(96) WHERE level = 1",
        "UPDATE tiles SET hashes = substr(hashes, 1, 64) WHERE level = 1",
        "DELETE FROM tiles WHERE level = 1",
        "DELETE FROM batches WHERE first_offset = 900",
        "UPDATE state SET commit_size = 2000",
        "DELETE FROM state",
    ],
)
@pytest.mark.extended
def test_corrupt_end_of_the_log_is_found_at_the_start(data_dir: Path, statement: str) -> None:
    log = LogMaker()
    store = open_store(data_dir)
    store.append(log.appends(*[100] * 10), commit_size=0)
    store.close()
    change(data_dir, statement)
    with pytest.raises(CorruptionError):
        open_store(data_dir).load()


@pytest.mark.parametrize("before", [0, 1, 40])
def test_a_failed_append_changes_nothing_and_the_next_one_succeeds(store: SqliteStore, before: int) -> None:
    """With more than 32 batches, the append has several statements, and only the last one fails."""
    log = LogMaker()
    first = log.append(300)
    store.append([first], commit_size=0)
    kept = log.tree.copy()
    failing = [*log.appends(*[10] * before), log.append(ids=["new"])]
    store._writer.connection.execute(
        "CREATE TEMP TRIGGER fail BEFORE INSERT ON batches WHEN NEW.count = 1 BEGIN SELECT RAISE(ABORT, 'no'); END"
    )
    with pytest.raises(CorruptionError):
        store.append(failing, commit_size=301)
    assert store.find_ids(["new", "id-000000300"]) == {}
    log.rewind(kept)
    second = log.append(100)
    store.append([second], commit_size=0)
    assert store.read(0, max_bytes=1 << 30) == [first.batch, second.batch]
    assert store.find_ids(["new", *second.ids]) == dict(zip(second.ids, range(300, 400), strict=True))
    assert (store.load().commit_size, store.load().tree.root()) == (0, log.tree.root())


# --- kill -9 ----------------------------------------------------------------------------------------------------


@pytest.mark.timeout(240)
@pytest.mark.extended
def test_acknowledged_writes_survive_a_kill_and_the_log_continues(data_dir: Path) -> None:
    answered = 0
    for seed in range(5):
        writer = start_writer(data_dir, seed)
        assert writer.stdout is not None
        try:
            for _ in range(10 + 7 * seed):
                answered = int(writer.stdout.readline())
        finally:
            writer.kill()
            rest, _ = writer.communicate()
        answered = max([answered, *(int(line) for line in rest.splitlines(keepends=True) if line.endswith("\n"))])

        store = open_store(data_dir)
        state = store.load()
        assert state.size >= answered
        assert state.promised_epoch == seed + 1
        assert store.root_at(state.size) == state.tree.root()
        store.close()
    report = verify_directory(data_dir, cluster=CLUSTER, keyring=LogMaker().key.keyring)
    assert report.fault is None
    assert report.epochs == 5
    assert report.records >= answered


def test_every_commit_is_synced_before_it_is_acknowledged(store: SqliteStore) -> None:
    """Only a power loss could show this, so the test checks the settings that SQLite documents for it."""
    assert store._writer.connection.execute("PRAGMA journal_mode").fetchone() == ("wal",)
    assert store._writer.connection.execute("PRAGMA synchronous").fetchone() == (2,)  # FULL


# --- the WAL ----------------------------------------------------------------------------------------------------


def wal_frames(store: SqliteStore) -> int:
    return store._writer._wal.frames()


def wal_bytes(data_dir: Path) -> int:
    return (data_dir / "log.db-wal").stat().st_size


@pytest.mark.extended
def test_the_wal_is_checkpointed_before_it_grows_large(data_dir: Path) -> None:
    log = LogMaker()
    store = open_store(data_dir)
    written = 0
    while written < 3 * database.CHECKPOINT_FRAMES * database.PAGE_BYTES:
        append = log.append(100, payload_bytes=10_000)
        store.append([append], commit_size=0)
        written += len(append.batch.body)
    largest = wal_bytes(data_dir)
    assert largest < (database.CHECKPOINT_FRAMES + 2 * 100 * 10_000 // database.PAGE_BYTES) * database.PAGE_BYTES * 1.1
    assert (data_dir / "log.db").stat().st_size > written // 2
    store.close()


def test_wal_frame_count_matches_sqlite(store: SqliteStore) -> None:
    log = LogMaker()
    for count in (1, 300, 5):
        store.append([log.append(count)], commit_size=0)
        frames = wal_frames(store)
        assert frames > 0
        assert store._writer.connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone() == (0, frames, frames)


@pytest.mark.extended
def test_a_reader_that_delays_checkpoints_does_no_harm(data_dir: Path) -> None:
    log = LogMaker()
    store = open_store(data_dir)
    store.append([log.append()], commit_size=0)
    reader = sqlite3.connect(f"file:{data_dir}/log.db?mode=ro", uri=True, isolation_level=None)
    reader.execute("BEGIN")
    reader.execute("SELECT count(*) FROM batches").fetchone()
    held_until = 2 * database.CHECKPOINT_FRAMES * (24 + database.PAGE_BYTES)  # a frame has a header
    while wal_bytes(data_dir) < held_until:
        store.append([log.append(100, payload_bytes=10_000)], commit_size=0)
    assert reader.execute("SELECT count(*) FROM batches").fetchone() == (1,)
    reader.execute("COMMIT")
    reader.close()
    frames = wal_frames(store)
    assert frames >= 2 * database.CHECKPOINT_FRAMES
    for _ in range(20):  # of 250 frames and more: enough for the next checkpoint, and for the WAL to start over
        store.append([log.append(100, payload_bytes=10_000)], commit_size=0)
    assert wal_frames(store) < database.CHECKPOINT_FRAMES
    assert store.load().tree.root() == log.tree.root()
    store.close()


@pytest.mark.extended
def test_a_wal_held_by_another_program_shrinks_on_release_without_writes(store: SqliteStore, data_dir: Path) -> None:
    log = LogMaker()
    store.append([log.append()], commit_size=0)
    with external_reader(data_dir) as pid:
        while wal_bytes(data_dir) < 2 * database.WAL_KEEP_BYTES:
            store.append([log.append(100, payload_bytes=10_000)], commit_size=0)
        assert f"cannot shrink while process {pid} is reading the database" in store.shrink_wal()
        assert wal_bytes(data_dir) >= 2 * database.WAL_KEEP_BYTES
        store.append([log.append()], commit_size=log.size)
    assert store.shrink_wal() == ""
    assert wal_bytes(data_dir) < database.WAL_KEEP_BYTES
    assert store.load().tree.root() == log.tree.root()


def test_reads_and_writes_work_without_free_file_descriptors(store: SqliteStore) -> None:
    log = LogMaker()
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest_free = os.open(os.devnull, os.O_RDONLY)
    os.close(lowest_free)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free, hard))
    try:
        store.append([log.append(100)], commit_size=0)
        with ThreadPoolExecutor(READ_THREADS) as threads:
            assert [read[0].end for read in threads.map(lambda _: store.read(0, max_bytes=1), range(10))] == [100] * 10
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_an_append_is_one_statement_and_releases_the_gil_once(store: SqliteStore) -> None:
    log = LogMaker()
    store.append([log.append()], commit_size=0)  # the first one after a start also reads the loose records
    statements: set[str] = set()  # a set: SQLite traces each trigger as the statement that fires it
    store._writer.connection.set_trace_callback(statements.add)
    store.append([log.append(300)], commit_size=0)
    store.append(log.appends(1, 2, 3), commit_size=0)
    assert len(statements) == 2
    assert all(text.startswith("INSERT INTO append VALUES") for text in statements)


def test_reads_continue_during_a_write(store: SqliteStore, data_dir: Path) -> None:
    log = LogMaker()
    store.append([log.append(3)], commit_size=0)
    store._writer.connection.execute("BEGIN IMMEDIATE")
    store._writer.connection.execute("UPDATE state SET commit_size = 3")
    try:
        done = threading.Event()
        results: list[int] = []

        def read() -> None:
            results.append(len(store.read(0, max_bytes=1)))
            done.set()

        began = time.monotonic()
        threading.Thread(target=read).start()
        assert done.wait(database.BUSY_TIMEOUT_S)
        assert results == [1]
        assert time.monotonic() - began < database.BUSY_TIMEOUT_S
    finally:
        store._writer.connection.execute("ROLLBACK")


def test_a_log_copied_while_stopped_opens_under_another_path(data_dir: Path, tmp_path: Path) -> None:
    log = LogMaker()
    store = open_store(data_dir)
    store.append(log.appends(3, 300), commit_size=0)
    store.close()
    moved = tmp_path / "a directory? with #odd %20 name"
    shutil.copytree(data_dir, moved)
    store = open_store(moved)
    assert store.load().tree.root() == log.tree.root()
    assert len(store.read(0, max_bytes=1 << 30)) == 2
    store.close()


# --- the WAL's size -----------------------------------------------------------------------------------------------


def test_commits_overwrite_a_preallocated_wal(store: SqliteStore, data_dir: Path) -> None:
    wal = data_dir / f"{database.DATABASE_NAME}-wal"
    at_start = wal.stat().st_size
    assert at_start >= database.WAL_BYTES * 9 // 10
    store.append(LogMaker().appends(*[1] * 100), commit_size=0)
    assert wal.stat().st_size == at_start
    tables = store._writer.connection.execute("SELECT name FROM sqlite_schema WHERE name = 'filler'").fetchall()
    assert tables == []


def test_growing_the_wal_after_a_kill_keeps_its_content(store: SqliteStore, data_dir: Path) -> None:
    log = LogMaker()
    store.append(log.appends(*[3] * 50), commit_size=10)
    copy = data_dir.parent / "copy"  # what a killed daemon leaves: a WAL with commits in it, here cut to those
    shutil.copytree(data_dir, copy)
    frames = store._writer._wal.frames()
    os.truncate(copy / f"{database.DATABASE_NAME}-wal", 32 + frames * (24 + database.PAGE_BYTES))
    again = open_store(copy)
    assert (again.load().size, again.load().tree.root()) == (150, log.tree.root())
    again.close()


def test_a_nearly_full_disk_keeps_the_space_reserved_for_promises(data_dir: Path) -> None:
    everything = shutil.disk_usage(data_dir.parent).total
    store = SqliteStore(data_dir, cluster=CLUSTER, node=NODE, reserve_bytes=everything)
    with pytest.raises(DiskFullError):
        store.check_disk_space()
    store.shrink_wal()
    assert wal_bytes(data_dir) >= database.WAL_BYTES * 9 // 10
    store.close()


def test_the_wal_is_not_shrunk_repeatedly_on_a_nearly_full_disk(
    data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    everything = shutil.disk_usage(data_dir.parent).total
    store = SqliteStore(data_dir, cluster=CLUSTER, node=NODE, reserve_bytes=everything)
    with pytest.raises(DiskFullError):
        store.check_disk_space()
    store._writer._kept_wal_bytes = database.WAL_BYTES - 1  # as after a start with a WAL of an odd size
    store.shrink_wal()
    moves: list[str] = []
    monkeypatch.setattr(store._writer, "_run_checkpoint", moves.append)
    store.shrink_wal()
    assert moves == []
    assert wal_bytes(data_dir) >= database.WAL_BYTES * 9 // 10
    store.close()


def test_corrupt_free_page_does_not_keep_a_node_from_starting(data_dir: Path) -> None:
    log, store = LogMaker(), open_store(data_dir)
    store.append([log.append(100, payload_bytes=2000) for _ in range(40)], commit_size=0)
    store.truncate(1000)
    store.close()
    file = data_dir / database.DATABASE_NAME
    content = bytearray(file.read_bytes())
    first_free, free = struct.unpack(
        ">II", content[32:40]
    )  # https://www.sqlite.org/fileformat.html#the_database_header
    assert free
    content[(first_free - 1) * database.PAGE_BYTES : first_free * database.PAGE_BYTES] = b"\xff" * database.PAGE_BYTES
    file.write_bytes(content)
    store = open_store(data_dir)
    assert store.load().size == 1000
    store.set_promise(5, "n2")
    store.close()
