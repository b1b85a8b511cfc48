"""Tests for offline verification: a valid log passes, and an invalid one is reported with its first bad offset."""

from __future__ import annotations

import os
import random
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import zstandard

from replicad.errors import CorruptionError, DataDirectoryError, ReplicadError
from replicad.log.block import join_blocks
from replicad.log.limits import MAX_PAYLOAD_BYTES
from replicad.log.record import payload_digest
from replicad.storage.sqlite import SqliteStore
from replicad.storage.sqlite.batches import checksum_of, heads_from
from replicad.storage.sqlite.inspection import SignerRun
from replicad.storage.sqlite.state import stored_state, write_state
from replicad.storage.trust_anchors import Proof
from replicad.storage.verify import VerificationReport, Violation, verify_directory
from tests.support.builders import LogBuilder, keyring, node_key
from tests.support.storage_log import CLUSTER, NODE, KeyPair, LogMaker
from tests.support.stored_blocks import (
    edit_record,
    execute,
    stored_block,
    stored_row,
    with_checksum,
    write_block,
)

ROOT = Path(__file__).parents[3]
COUNTS = (1, 3, 250, 10, 300, 1, 5)  # 570 records
BEGINS = (0, 1, 4, 254, 264, 564, 565)


def make_log(data_dir: Path) -> LogMaker:
    """Create a log over epochs 1 and 2 that has rows in all tables."""
    log = LogMaker()
    store = SqliteStore(data_dir, cluster=CLUSTER, node=NODE)
    appends = []
    for number, count in enumerate(COUNTS):
        log.epoch = 1 if number < 3 else 2
        log.prefix = "replicad:test" if number in (1, 4, 6) else "id"  # the table ids has only reserved ids
        payload_bytes = 4096 if number == 3 else 20  # tile (0, 0) is stored, because large records fill it
        appends.append(log.append(count, payload_bytes=payload_bytes, with_headers=number == 1))
    store.set_promise(2, NODE)
    store.append(appends, commit_size=log.size - 5)
    store.close()
    return log


@pytest.fixture(scope="module")
def good(tmp_path_factory: pytest.TempPathFactory) -> Path:
    data_dir = tmp_path_factory.mktemp("good") / "data"
    make_log(data_dir)
    return data_dir


@pytest.fixture
def directory(good: Path, tmp_path: Path) -> Path:
    return Path(shutil.copytree(good, tmp_path / "data"))


def verify(data_dir: Path, *, cluster: str = CLUSTER, key: KeyPair | None = None) -> VerificationReport:
    return verify_directory(data_dir, cluster=cluster, keyring=(key or KeyPair()).keyring)


def change(data_dir: Path, statement: str, *values: object) -> None:
    execute(data_dir / "log.db", statement, *values)


def test_a_valid_log_verifies_and_is_counted(directory: Path) -> None:
    report = verify(directory)
    assert report.ok
    assert report == VerificationReport(
        cluster=CLUSTER,
        node=NODE,
        records=570,
        batches=7,
        epochs=2,
        last_epoch=2,
        root=report.root,
        commit_size=565,
        fault=None,
        signers=(SignerRun(1, 0, "node-1"), SignerRun(2, 254, "node-1")),
        proof=Proof(remark="no checkpoint is embedded"),
    )
    store = SqliteStore(directory, cluster=CLUSTER, node=NODE)
    assert report.root == store.load().tree.root()
    store.close()


def test_an_empty_log_verifies(tmp_path: Path) -> None:
    SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE).close()
    report = verify(tmp_path / "data")
    assert (report.ok, report.records, report.epochs) == (True, 0, 0)


@pytest.mark.extended
def test_a_log_with_three_tile_levels_verifies(tmp_path: Path) -> None:
    log = LogMaker()
    store = SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE)
    store.set_promise(1, NODE)
    while log.size < 66_000:
        store.append([log.append(6000)], commit_size=0)
    store.close()
    assert verify(tmp_path / "data").ok
    change(tmp_path / "data", "UPDATE tiles SET hashes = zeroblob(32) WHERE level = 2")
    assert verify(tmp_path / "data").fault == Violation(0, "tile (2, 0) does not match the log")


# --- each column of each table ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("statement", "offset"),
    [
        ("UPDATE batches SET first_offset = 255 WHERE first_offset = 254", 254),
        ("UPDATE batches SET first_offset = -1 WHERE first_offset = 0", 0),
        ("UPDATE batches SET count = 11 WHERE first_offset = 254", 254),
        ("UPDATE batches SET count = 9 WHERE first_offset = 254", 254),
        ("UPDATE batches SET count = 0 WHERE first_offset = 254", 254),
        ("UPDATE batches SET count = -1 WHERE first_offset = 0", 0),
        ("UPDATE batches SET count = 4294967296 WHERE first_offset = 254", 254),
        ("UPDATE batches SET epoch = 1 WHERE first_offset = 254", 254),
        ("UPDATE batches SET epoch = 3 WHERE first_offset = 254", 254),
        ("UPDATE batches SET epoch = -1 WHERE first_offset = 0", 0),
        ("UPDATE batches SET time_ms = time_ms + 1 WHERE first_offset = 254", 254),
        ("UPDATE batches SET time_ms = -1 WHERE first_offset = 254", 254),
        ("UPDATE batches SET root = zeroblob(32) WHERE first_offset = 254", 254),
        ("UPDATE batches SET root = CAST(root || x'00' AS BLOB) WHERE first_offset = 254", 254),
        ("UPDATE batches SET signer = 'node-2' WHERE first_offset = 254", 254),
        ("UPDATE batches SET signature = zeroblob(64) WHERE first_offset = 254", 254),
        ("UPDATE batches SET signature = x'' WHERE first_offset = 254", 254),
        ("DELETE FROM batches WHERE first_offset = 254", 254),
        ("DELETE FROM batches WHERE first_offset = 0", 0),
        ("DELETE FROM batches WHERE first_offset = 565", 565),
        ("UPDATE blocks SET data = substr(data, 2) WHERE first_offset = 256", 256),
        ("UPDATE blocks SET first_offset = 257 WHERE first_offset = 256", 256),
        ("UPDATE blocks SET data = (SELECT data FROM blocks WHERE first_offset = 0) WHERE first_offset = 64", 64),
        ("DELETE FROM blocks WHERE first_offset = 0", 0),
        ("DELETE FROM blocks WHERE first_offset = 256", 256),
        ("DELETE FROM blocks WHERE first_offset = 512", 512),
        ("INSERT INTO blocks VALUES (-64, x'00')", None),
        ("INSERT INTO blocks VALUES (570, x'00')", None),
        ("DELETE FROM id_buckets WHERE number = 7", None),
        ("UPDATE ids SET id = id || 'x' WHERE \"offset\" = 300", 300),
        ('UPDATE ids SET "offset" = 301 WHERE "offset" = 300', 300),
        ('DELETE FROM ids WHERE "offset" = 569', 569),
        ("INSERT INTO ids VALUES ('nobody', 7)", 7),
        ("INSERT INTO ids VALUES ('nobody', -7)", -7),
        ("INSERT INTO ids VALUES ('nobody', 570)", 570),
        ('UPDATE tiles SET hashes = zeroblob(8192) WHERE level = 0 AND "index" = 0', 0),
        ('DELETE FROM tiles WHERE level = 0 AND "index" = 0', 0),
        ("UPDATE tiles SET hashes = CAST(substr(hashes, 1, 32) || zeroblob(32) AS BLOB) WHERE level = 1", 256),
        ("UPDATE tiles SET hashes = substr(hashes, 1, 32) WHERE level = 1", 0),
        ("DELETE FROM tiles WHERE level = 1", 0),
        ('UPDATE tiles SET "index" = 7 WHERE level = 1', 0),
        ("INSERT INTO tiles VALUES (0, 2, zeroblob(32), 0)", 570),
        ("INSERT INTO tiles VALUES (2, 0, zeroblob(32), 0)", 570),
        ("INSERT INTO tiles VALUES (-1, 0, zeroblob(32), 0)", 570),
        ("INSERT INTO tiles VALUES (0, -1, zeroblob(32), 0)", 570),
        ("UPDATE state SET commit_size = 571", 570),
        ("UPDATE state SET commit_size = -1", 570),
        ("UPDATE state SET promised_epoch = 1", None),
        ("DELETE FROM state", None),
    ],
)
@pytest.mark.extended
def test_a_changed_row_is_found_and_the_offset_named(directory: Path, statement: str, offset: int | None) -> None:
    change(directory, statement)
    report = verify(directory)
    assert report.fault is not None, statement
    assert report.fault.offset == offset, report.fault
    assert not report.ok
    assert report.records in BEGINS or report.records == 570


def test_an_extra_batch_before_the_log_is_found(directory: Path) -> None:
    change(
        directory,
        "INSERT INTO batches SELECT -5, 1, epoch, time_ms, root, signer, signature, checksum FROM batches LIMIT 1",
    )
    fault = verify(directory).fault
    assert fault is not None
    assert "8 batches" in fault.reason


def test_the_first_of_several_faults_is_named(directory: Path) -> None:
    change(directory, "UPDATE batches SET root = zeroblob(32) WHERE first_offset IN (4, 254, 565)")
    change(directory, 'DELETE FROM ids WHERE "offset" IN (3, 560)')
    fault = verify(directory).fault
    assert fault is not None
    assert fault.offset == 3
    change(directory, "INSERT INTO ids VALUES ('nobody', 0)")
    fault = verify(directory).fault
    assert fault is not None
    assert fault.offset == 0


def test_the_counts_cover_only_the_verified_part(directory: Path) -> None:
    change(directory, "UPDATE batches SET signature = zeroblob(64) WHERE first_offset = 564")
    report = verify(directory)
    assert (report.records, report.batches, report.epochs, report.last_epoch) == (564, 5, 2, 2)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 2))])
@pytest.mark.extended
def test_any_flipped_bit_in_any_value_is_found(directory: Path, seed: int) -> None:
    """For each column of each table, flip a random bit in one row."""
    rng = random.Random(seed)
    connection = sqlite3.connect(directory / "log.db", isolation_level=None)
    tables = [name for (name,) in connection.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")]
    tables.remove("id_journal")  # only a cache: startup falls back to the records if a row is corrupt
    flips = [
        (table, row[1])
        for table in tables
        for row in connection.execute(f"PRAGMA table_info({table})")
        for _ in range(60 if (table, row[1]) == ("blocks", "data") else 4)
    ]
    for table, column in flips:
        rows = connection.execute(f'SELECT * FROM "{table}"').fetchall()  # noqa: S608
        names = [row[1] for row in connection.execute(f"PRAGMA table_info({table})")]
        row = dict(zip(names, rng.choice(rows), strict=True))
        if (column, row.get("key")) == ("value", "node"):
            continue  # the node's name is not verifiable
        flipped = _flip(row[column], rng)
        where = " AND ".join(f'"{name}" IS ?' for name in names)
        try:
            connection.execute(
                f'UPDATE "{table}" SET "{column}" = ? WHERE {where}',  # noqa: S608
                (flipped, *row.values()),
            )
        except sqlite3.IntegrityError:
            continue  # a key that is taken: SQLite itself would not hold it
        assert not _verifies(directory), (table, column, row[column], flipped)
        row_now = {**row, column: flipped}
        connection.execute(
            f'UPDATE "{table}" SET "{column}" = ? WHERE {where}',  # noqa: S608
            (row[column], *row_now.values()),
        )
    connection.close()
    assert verify(directory).ok


def _flip(value: object, rng: random.Random) -> object:
    if isinstance(value, int):
        return value ^ (1 << rng.randrange(40))
    if isinstance(value, bytes):
        at = rng.randrange(len(value))
        return value[:at] + bytes([value[at] ^ (1 << rng.randrange(8))]) + value[at + 1 :]
    assert isinstance(value, str)
    at = rng.randrange(len(value))
    return value[:at] + chr(ord(value[at]) ^ (1 << rng.randrange(4))) + value[at + 1 :]


def _verifies(data_dir: Path) -> bool:
    try:
        return verify(data_dir).ok
    except ReplicadError:
        return False


def test_any_corrupt_page_of_the_file_is_found(directory: Path, tmp_path: Path) -> None:
    content = (directory / "log.db").read_bytes()
    for page in range(len(content) // 4096):
        damaged = bytearray(content)
        damaged[page * 4096 : (page + 1) * 4096] = random.Random(page).randbytes(4096)
        (directory / "log.db").write_bytes(damaged)
        assert not _verifies(directory), page


# --- a forger without a key: changed rows with valid checksums -------------------------------------------------


def fault_of(data_dir: Path) -> Violation:
    fault = verify(data_dir).fault
    assert fault is not None
    return fault


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({"payloads": b"another"}, "root"),
        ({"headers": b"\x01k\x00\x01v"}, "root"),
        ({"ids": b"another"}, "root"),
        ({"ids": b""}, "leaf"),
        ({"ids": b"\xff"}, "leaf"),
    ],
)
def test_the_batch_of_an_edited_record_is_named(directory: Path, values: dict[str, bytes], reason: str) -> None:
    edit_record(directory / "log.db", 261, **values)
    fault = fault_of(directory)
    assert (fault.offset, fault.reason.split(":")[0]) == (254, reason)


@pytest.mark.parametrize(
    ("values", "reason"),
    [({"author": b"Anonymous"}, "root"), ({"version": 1}, "leaf"), ({"epoch": 1}, "leaf"), ({"time_ms": 1}, "leaf")],
)
def test_the_batch_of_an_edited_arrival_is_named(directory: Path, values: dict[str, Any], reason: str) -> None:
    arrival = stored_block(directory / "log.db", 256).arrivals[0]
    edit_record(directory / "log.db", 261, arrivals=arrival._replace(**values))
    fault = fault_of(directory)
    assert (fault.offset, fault.reason.split(":")[0]) == (254, reason)


@pytest.mark.parametrize("values", [{"salts": bytes(64 * 16)}, {"first_offset": 128}], ids=["salts", "moved"])
def test_a_block_with_other_salts_or_from_another_place_is_found(directory: Path, values: dict[str, Any]) -> None:
    file = directory / "log.db"
    write_block(file, replace(stored_block(file, 64), **values))
    fault = fault_of(directory)
    assert (fault.offset, fault.reason.split(":")[0]) == (4, "root")


@pytest.mark.parametrize("offset", [1, 100, 127, 254, 513, 565, 569, 570, 576])
def test_an_overlapping_or_surplus_block_is_found(directory: Path, offset: int) -> None:
    """A read that begins at this offset would get the forged record, though a read of the whole log would not."""
    file = directory / "log.db"
    write_block(file, replace(stored_block(file, 0).cut(0, 1), first_offset=offset))
    assert "block" in fault_of(directory).reason


def test_a_surplus_record_in_the_last_block_is_found(directory: Path) -> None:
    file = directory / "log.db"
    last = stored_block(file, 569)
    write_block(file, join_blocks([last, last.cut(569, 570)]))
    assert fault_of(directory) == Violation(570, "the last block contains records that do not belong to any batch")


@pytest.mark.parametrize("states_size", [True, False])
def test_a_block_that_would_fill_the_memory_is_not_decompressed(directory: Path, states_size: bool) -> None:
    bomb = zstandard.ZstdCompressor(write_content_size=states_size).compress(bytes(2 * MAX_PAYLOAD_BYTES))
    _, data = stored_row(directory / "log.db", 64)
    before_content = data[4 : data.index(zstandard.FRAME_HEADER)]
    change(directory, "UPDATE blocks SET data = ? WHERE first_offset = 64", with_checksum(64, before_content + bomb))
    fault = fault_of(directory)
    assert fault == Violation(64, "the block containing offset 64 is corrupt: invalid content size")


@pytest.mark.parametrize(
    ("values", "reason"),
    [({"size": 565}, "the stored size is 565"), ({"size": 571}, "is missing"), ({"greatest_id": "a"}, "sorts after")],
)
def test_a_state_that_does_not_fit_the_log_is_found(directory: Path, values: dict[str, Any], reason: str) -> None:
    with closing(sqlite3.connect(directory / "log.db")) as database, database:
        write_state(database, stored_state(database)._replace(**values))
    assert reason in fault_of(directory).reason


# --- a malicious master: invalid data with valid signatures ----------------------------------------------------


@pytest.mark.parametrize("batches", [(["a", "b", "a"],), (["a"], ["b", "a"])])
def test_a_duplicate_id_is_found_even_if_signed(tmp_path: Path, batches: tuple[list[str], ...]) -> None:
    log = LogMaker()
    with closing(SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE)) as store:
        store.set_promise(1, NODE)
        store.append([log.append(ids=ids) for ids in batches], commit_size=0)
    assert fault_of(tmp_path / "data") == Violation(2, "duplicate ID at offsets 0 and 2")


def test_a_decreasing_epoch_is_found_even_if_signed(tmp_path: Path) -> None:
    log = LogMaker()
    store = SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE)
    store.set_promise(9, NODE)
    for epoch in (1, 3, 2):
        log.epoch = epoch
        store.append([log.append(4)], commit_size=0)
    store.close()
    fault = verify(tmp_path / "data").fault
    assert fault is not None
    assert (fault.offset, fault.reason.split(":")[0]) == (8, "epoch")


def test_a_fork_of_the_log_is_found_though_each_half_is_signed(tmp_path: Path) -> None:
    log, other = LogMaker(1), LogMaker(2, prefix="other")
    log.append(10), other.append(10)
    ours, theirs = log.append(5), other.append(5)
    log.rewind(log.tree)
    store = SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE)
    store.set_promise(1, NODE)
    first = LogMaker(1).append(10)
    store.append([first, theirs], commit_size=0)
    store.close()
    assert ours.batch.root != theirs.batch.root
    fault = verify(tmp_path / "data").fault
    assert fault is not None
    assert (fault.offset, fault.reason.split(":")[0]) == (10, "root")


def test_signatures_by_another_key_fail_verification(directory: Path) -> None:
    report = verify(directory, key=KeyPair(2))
    assert report.fault is not None
    assert (report.fault.offset, report.records) == (0, 0)
    assert report.fault.reason.startswith("signature")


# --- anchors and worker processes -------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def singly_posted(tmp_path_factory: pytest.TempPathFactory) -> Path:
    data_dir = tmp_path_factory.mktemp("single") / "data"
    log = LogBuilder()
    log.add_epoch(1)
    for _ in range(1500):
        log.add()
    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:
        store.set_promise(1, NODE)
        store.append(log.appends, commit_size=log.size)
    return data_dir


@pytest.mark.extended
def test_a_bad_signature_between_anchors_is_found_only_with_all_signatures(singly_posted: Path, tmp_path: Path) -> None:
    file = Path(shutil.copy(singly_posted / "log.db", tmp_path))
    with closing(sqlite3.connect(file)) as connection:
        [head] = heads_from(connection, 700, until=701)
    checksum = checksum_of(replace(head, signature=bytes(64)))
    execute(file, "UPDATE batches SET signature = zeroblob(64), checksum = ? WHERE first_offset = 700", checksum)
    assert verify_directory(file, cluster=CLUSTER, keyring=keyring()).ok
    fault = verify_directory(file, cluster=CLUSTER, keyring=keyring(), all_signatures=True).fault
    assert fault is not None
    assert (fault.offset, fault.unknown_key) == (700, True)


@pytest.mark.extended
def test_a_retired_key_is_rejected_at_its_first_invalid_batch(singly_posted: Path) -> None:
    fault = verify_directory(singly_posted, cluster=CLUSTER, keyring=keyring(n1=[node_key("n1", until=1300)])).fault
    assert fault is not None
    assert (fault.offset, fault.reason.split(":")[0]) == (1300, "revoked")


@pytest.mark.extended
def test_workers_do_the_work_and_report_what_one_process_does(
    singly_posted: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = Path(shutil.copy(singly_posted / "log.db", tmp_path))
    run = partial(verify_directory, file, cluster=CLUSTER, keyring=keyring())
    alone = run()
    monkeypatch.setattr("replicad.storage.sqlite.inspection.PART_RECORDS", 200)
    monkeypatch.setattr("replicad.storage.verify.worker_count", lambda: 2)
    with monkeypatch.context() as patch:
        patch.setattr("replicad.storage.sqlite.inspection.check_step", None)  # affects only this process
        patch.setattr("replicad.storage.sqlite.inspection.DuplicateCheck", None)
        assert run() == alone
    edit_record(file, 1250, payloads=b"forged")
    edit_record(file, 777, payloads=b"forged")
    report = run()
    assert report.fault is not None
    assert (report.fault.offset, report.records) == (777, 777)


# --- the data directory -----------------------------------------------------------------------------------------


def test_a_payload_digest_is_salted() -> None:
    """The tests above rely on this: the same payload with another salt does not match."""
    assert payload_digest(bytes(16), b"x") != payload_digest(b"\x01" * 16, b"x")


def test_wrong_cluster_missing_directory_or_running_daemon_is_not_corruption(directory: Path, tmp_path: Path) -> None:
    with pytest.raises(DataDirectoryError, match="cluster 'test', not 'other'"):
        verify(directory, cluster="other")
    with pytest.raises(DataDirectoryError, match="contains no log"):
        verify(tmp_path / "nowhere")
    store = SqliteStore(directory, cluster=CLUSTER, node=NODE)
    with pytest.raises(DataDirectoryError, match=f"in use by process {os.getpid()}"):
        verify(directory)
    store.close()


def test_file_that_is_not_a_database_is_reported_as_corrupt(directory: Path) -> None:
    (directory / "log.db").write_bytes(b"x" * 10_000)
    with pytest.raises(CorruptionError):
        verify(directory)


def test_another_schema_version_is_rejected_and_an_altered_schema_fails(directory: Path) -> None:
    change(directory, "UPDATE meta SET value = value || '.1' WHERE key = 'node'")
    assert verify(directory).node == f"{NODE}.1"
    connection = sqlite3.connect(directory / "log.db")
    connection.execute("DROP TABLE times")
    connection.close()
    fault = verify(directory).fault
    assert fault is not None
    assert "TABLE times" in fault.reason
    change(directory, "UPDATE meta SET value = '8' WHERE key = 'schema_version'")
    with pytest.raises(DataDirectoryError, match="schema version 8"):
        verify(directory)


@pytest.fixture
def killed(tmp_path: Path) -> tuple[Path, int]:
    """A data directory after kill -9, with its newest batches in the WAL, and the last acknowledged size."""
    data_dir = tmp_path / "killed"
    writer = subprocess.Popen(
        [sys.executable, "-m", "tests.support.storage_writer", str(data_dir), "1"],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert writer.stdout is not None
    try:
        size = [int(writer.stdout.readline()) for _ in range(15)][-1]
    finally:
        writer.kill()
        writer.communicate()
    return data_dir, size


def contents(data_dir: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in data_dir.iterdir() if not path.name.endswith("-shm")}


@pytest.mark.extended
def test_a_directory_after_kill_9_is_verified_with_its_wal_and_not_modified(killed: tuple[Path, int]) -> None:
    data_dir, size = killed
    before = contents(data_dir)
    assert len(before["log.db-wal"]) > 0
    report = verify(data_dir)
    assert report.ok
    assert report.records >= size
    assert contents(data_dir) == before
    (data_dir / "log.db-shm").unlink()  # a copy may come without it
    assert verify(data_dir) == report
    assert contents(data_dir) == before


@pytest.mark.extended
def test_a_link_target_is_verified_with_its_wal(killed: tuple[Path, int], tmp_path: Path) -> None:
    data_dir, size = killed
    link = tmp_path / "link"
    link.symlink_to(data_dir / "log.db")
    assert verify(link).records >= size


def test_a_cleanly_closed_directory_is_verified_without_changes(directory: Path) -> None:
    before = contents(directory)
    assert verify(directory).ok
    assert {path.name for path in directory.iterdir()} == set(before)
    assert contents(directory) == before


@pytest.fixture
def read_only() -> Callable[[Path], None]:
    if os.geteuid() == 0:

        def bind_read_only(path: Path) -> None:
            mounted = subprocess.run(["mount", "--bind", str(path), str(path)], check=False, capture_output=True)
            if mounted.returncode:
                pytest.skip("root may write anywhere, and a read-only mount is not to be had here")
            subprocess.run(["mount", "-o", "remount,bind,ro", str(path)], check=True)

        return bind_read_only
    return lambda path: path.chmod(0o500)


@pytest.mark.extended
def test_a_read_only_directory_is_verified_or_the_error_is_explained(
    directory: Path, killed: tuple[Path, int], read_only: Callable[[Path], None]
) -> None:
    data_dir, size = killed
    (data_dir / "log.db-shm").unlink()
    try:
        for path in (directory, data_dir):
            read_only(path)
        assert verify(directory).ok
        with pytest.raises(DataDirectoryError, match="verify the copy"):
            verify(data_dir)
    finally:
        for path in (directory, data_dir):
            if os.geteuid() == 0:
                subprocess.run(["umount", str(path)], check=False)
            else:
                path.chmod(0o700)
    assert verify(data_dir).records >= size
