"""Files that the code of release 0.4 has written: their conversion, and the commands that read them as they are."""

from __future__ import annotations

import errno
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from replicad.errors import DamagedError, DataDirectoryError, DirectoryInUseError, ExitCode, PromiseLostError
from replicad.log.batch import Batch
from replicad.log.keyring import Keyring, TrustedKey
from replicad.log.state import Membership
from replicad.storage import openers
from replicad.storage.backup import back_up
from replicad.storage.bootstrap import mark_new_cluster
from replicad.storage.conversion import convert_log, is_converting, needs_conversion
from replicad.storage.data_dir import check_owner, open_log
from replicad.storage.lock import DirectoryLock
from replicad.storage.restore import restore
from replicad.storage.salvage import emptying, rebuilding
from replicad.storage.signatures import epoch_boundary_batches, last_signed
from replicad.storage.sqlite import SqliteStore, database
from replicad.storage.sqlite.version4_space import estimated_bytes
from replicad.storage.verify import VerificationReport, verify_directory
from tests.faults.release import ROOT, on_previous_release, previous_release
from tests.storage_log import CLUSTER, NODE, KeyPair
from tests.support import write_version4
from tests.support.commandline import CommandLine
from tests.support.daemon import Daemon, run
from tests.support.nodes import TOKEN, running_cluster, verified
from tests.support.waiting import PATIENCE_S
from tests.support.write_version4 import BEGIN, COMMIT_SIZE, LOG_ID, PROMISE, REUSED_ID, SIZE
from tests.unit.ansible.collection import plugin

KEYRING = KeyPair().keyring
HEALTH_CHECK = ROOT / "packaging/container/healthcheck.py"
WRITTEN_S = 1_700_000_000
CHANGE_LAST_BYTE = "UPDATE batches SET body = CAST(substr(body, 1, length(body) - 1) || '!' AS BLOB)"
DAMAGE = {
    "payload": f"{CHANGE_LAST_BYTE} WHERE first_offset = 401",
    "payload without a checksum": f"{CHANGE_LAST_BYTE}, checksum = NULL WHERE first_offset = 401",
    "root without a checksum": "UPDATE batches SET root = zeroblob(32), checksum = NULL WHERE first_offset = 603",
    "signature": "UPDATE batches SET signature = zeroblob(64) WHERE first_offset = 401",
    "missing batch": "DELETE FROM batches WHERE first_offset = 401",
    "missing first batch": "DELETE FROM batches WHERE first_offset = 301",
    "missing end": "DELETE FROM batches WHERE first_offset > 601",
    "count": "UPDATE batches SET count = -1 WHERE first_offset = 603",
    "base": "INSERT OR REPLACE INTO meta VALUES ('base', 'x')",
    "schema": "ALTER TABLE batches RENAME COLUMN body TO bodx",
}
FORGERIES = DAMAGE | {"forged signature": "UPDATE batches SET signature = zeroblob(64), checksum = NULL"}


@pytest.fixture(scope="module")
def previous(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the code of release 0.4, and with the files of write_version4.py."""
    directory = tmp_path_factory.mktemp("conversion") / "previous"
    if why := previous_release(directory):
        pytest.skip(why)
    command = [sys.executable, "-P", write_version4.__file__, str(directory)]
    subprocess.run(command, env={"PYTHONPATH": str(directory)}, check=True, timeout=PATIENCE_S)
    return directory


@pytest.fixture(params=["whole", "dropped"])
def data_dir(request: pytest.FixtureRequest, previous: Path, tmp_path: Path) -> Path:
    """The data directory of a killed node, whose records are all in the write-ahead log."""
    directory = tmp_path / str(request.param)
    shutil.copytree(previous / request.param, directory)
    for file in directory.iterdir():
        os.utime(file, (WRITTEN_S, WRITTEN_S))
    return directory


@pytest.fixture
def backup(previous: Path, data_dir: Path) -> Path:
    return Path(shutil.copy(previous / f"{data_dir.name}.backup", data_dir.parent))


def edit(file: Path, statement: str) -> None:
    with closing(sqlite3.connect(file, isolation_level=None)) as connection:
        connection.execute(statement)


def verify(path: Path) -> VerificationReport:
    return verify_directory(path, cluster=CLUSTER, keyring=KEYRING)


def restore_to(target: Path, backup: Path, keyring: Keyring = KEYRING) -> VerificationReport:
    return restore(backup, target, cluster=CLUSTER, node=NODE, log_id=1, leads=True, keyring=keyring, unproved=True)


def convert(data_dir: Path, **options: Any) -> None:
    convert_log(data_dir, cluster=CLUSTER, node=NODE, **options)


def batches_of(data_dir: Path) -> list[Batch]:
    with open_log(data_dir) as log:
        return log.read(log.begin, max_bytes=1 << 30)


def names_in(directory: Path) -> set[str]:
    return {file.name for file in directory.iterdir()}


def test_a_conversion_keeps_the_records_and_the_state_and_leaves_no_copy(data_dir: Path) -> None:
    file = data_dir / "log.db"
    file.chmod(0o640)
    batches = batches_of(data_dir)
    report = verify(data_dir)
    assert (report.ok, report.records, needs_conversion(data_dir)) == (True, SIZE, True)

    convert(data_dir)

    assert not needs_conversion(data_dir)
    assert names_in(data_dir) == {"log.db", "lock"}
    assert file.stat().st_mode & 0o777 == 0o640
    assert verify(data_dir) == report
    assert batches_of(data_dir) == batches
    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:
        state = store.load()
        assert store.written_ms == WRITTEN_S * 1000
        assert store.find_ids([REUSED_ID, "id-000000400"]) == {REUSED_ID: COMMIT_SIZE - 1, "id-000000400": 400}
    assert (state.promised_epoch, state.promised_to) == PROMISE
    assert state.membership == Membership(LOG_ID, partial=True)
    assert (state.size, state.commit_size, state.greatest_id) == (SIZE, COMMIT_SIZE, "id-000000609")
    assert state.begin == (BEGIN if data_dir.name == "dropped" else 0)


def test_rows_without_checksums_and_damaged_indexes_are_converted(data_dir: Path) -> None:
    report = verify(data_dir)
    for statement in ("UPDATE batches SET checksum = NULL", "DELETE FROM ids", "DELETE FROM tiles"):
        edit(data_dir / "log.db", statement)
    convert(data_dir)
    assert verify(data_dir) == report


@pytest.mark.parametrize("damage", DAMAGE)
def test_damage_stops_the_conversion_and_leaves_the_old_file(data_dir: Path, damage: str) -> None:
    file = data_dir / "log.db"
    edit(file, DAMAGE[damage])
    content = file.read_bytes()
    with pytest.raises(DataDirectoryError, match=r"was not converted.*install 0.4 again.*run `replicad-cli rebuild`"):
        convert(data_dir)
    assert file.read_bytes() == content
    assert names_in(data_dir) == {"log.db", "lock"}


def test_a_log_that_is_in_use_or_of_another_node_or_without_its_promise_is_not_converted(data_dir: Path) -> None:
    with closing(DirectoryLock(data_dir)), pytest.raises(DirectoryInUseError):
        convert(data_dir)
    with pytest.raises(DataDirectoryError, match="belongs to node 'node-1'"):
        convert_log(data_dir, cluster=CLUSTER, node="node-2")
    edit(data_dir / "log.db", "UPDATE state SET promised_epoch = 6")
    with pytest.raises(PromiseLostError, match=r"keep the files.*if other nodes have.*otherwise restore a backup"):
        convert(data_dir)
    assert needs_conversion(data_dir)


def test_a_log_that_a_shell_opens_meanwhile_is_not_replaced(data_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(openers, "CLOSE_WAIT_S", 0)
    with ExitStack() as shell, pytest.raises(DirectoryInUseError, match="another program has it open"):
        convert(data_dir, on_progress=lambda *_: shell.enter_context(closing(sqlite3.connect(data_dir / "log.db"))))
    assert needs_conversion(data_dir)
    assert names_in(data_dir) == {"log.db", "lock"}


def test_the_node_and_the_playbook_refuse_a_small_disk_alike(data_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    hosts = plugin("module_utils.host")
    check = plugin("modules.check_conversion").check_conversion
    assert check(hosts.Host(), data_dir=str(data_dir)) == {"converts": True}
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=5 << 20))
        with pytest.raises(hosts.ModuleError, match="has 5 MiB free, but the conversion may need"):
            check(hosts.Host(), data_dir=str(data_dir))
        with pytest.raises(DataDirectoryError, match="has 5 MiB free, but the conversion may need"):
            convert(data_dir)
    convert(data_dir)
    assert check(hosts.Host(), data_dir=str(data_dir)) == {"converts": False}


def test_the_estimate_counts_only_what_does_not_compress(tmp_path: Path) -> None:
    file = tmp_path / "log.db"
    file.write_bytes(bytes(9_000_000) + os.urandom(1_000_000))
    assert 1_100_000 < estimated_bytes(file) < 1_400_000


def test_a_disk_that_fills_meanwhile_leaves_the_old_log_and_its_time(data_dir: Path) -> None:
    def fill_disk(converted: int, _total: int) -> None:
        assert is_converting(data_dir)
        if converted:
            raise OSError(errno.ENOSPC, "No space left on device")

    report = verify(data_dir)
    with pytest.raises(DataDirectoryError, match="No space left on device; free some space"):
        convert(data_dir, on_progress=fill_disk)
    assert not is_converting(data_dir)
    assert names_in(data_dir) == {"log.db", "lock"}
    assert database.written_ms(data_dir / "log.db") == WRITTEN_S * 1000
    assert verify(data_dir) == report


def test_a_crash_at_any_step_leaves_a_whole_log(data_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A copy of the directory is what kill -9 leaves. One is made before each batch, sync, rename and deletion."""
    crashes: list[Path] = []

    def crash(*_: object) -> None:
        crashes.append(data_dir.with_name(f"crash-{len(crashes)}"))
        # By another process: closing a file in this one would release SQLite's locks.
        subprocess.run(["cp", "--archive", "--sparse=always", data_dir, crashes[-1]], check=True)

    def after_a_crash(function: Any) -> Any:
        def call(*arguments: Any, **options: Any) -> Any:
            crash()
            return function(*arguments, **options)

        return call

    report = verify(data_dir)
    monkeypatch.setattr(database, "WAL_BYTES", 0)  # or each copy has 16 MiB more
    with monkeypatch.context() as patch:
        for name in ("fsync", "replace", "unlink"):
            patch.setattr(os, name, after_a_crash(getattr(os, name)))
        convert(data_dir, on_progress=crash)
    assert {needs_conversion(directory) for directory in crashes} == {True, False}
    for directory in crashes:
        convert(directory)
        assert verify(directory) == report
        assert len(list(directory.rglob("log.db*"))) == 1


def test_a_backup_verifies_and_restores(backup: Path, tmp_path: Path) -> None:
    target = tmp_path / "restored"
    (target / "conversion.unfinished").mkdir(parents=True)  # from an interrupted restore
    report = verify(backup)
    assert (report.ok, report.records) == (True, SIZE)
    assert restore_to(target, backup) == report
    assert names_in(target) == {"log.db", "lock"}
    with closing(SqliteStore(target, cluster=CLUSTER, node=NODE)) as store:
        assert store.load().tree.root() == report.root


@pytest.mark.parametrize("forgery", FORGERIES)
def test_a_forged_backup_neither_verifies_nor_restores(backup: Path, tmp_path: Path, forgery: str) -> None:
    edit(backup, FORGERIES[forgery])
    assert not verify(backup).ok
    assert not restore_to(tmp_path / "restored", backup).ok
    assert not (tmp_path / "restored").exists()


@pytest.mark.parametrize(
    "forgery",
    [
        "UPDATE tiles SET hashes = zeroblob(length(hashes)) WHERE level = 0",
        "UPDATE tiles SET hashes = zeroblob(length(hashes)) WHERE level = 1",
        "INSERT INTO tiles VALUES (0, 2, zeroblob(8192))",
        "DELETE FROM ids WHERE id = 'id-000000400'",
        "INSERT INTO ids VALUES ('surplus', 400)",
    ],
)
def test_a_backup_with_forged_tiles_or_ids_does_not_verify(backup: Path, forgery: str) -> None:
    """Checkpoints are compared with the tiles, and the index of ids shows that no id is there twice."""
    edit(backup, forgery)
    assert not verify(backup).ok


def test_commands_read_a_log_that_is_not_converted(data_dir: Path, tmp_path: Path) -> None:
    back_up(data_dir, tmp_path / "new.backup", cluster=CLUSTER, keyring=KEYRING, read_bytes=1)
    assert verify(tmp_path / "new.backup") == verify(data_dir)
    check_owner(data_dir / "log.db", cluster=CLUSTER, node=NODE)
    assert last_signed(data_dir, cluster=CLUSTER, node=NODE, keys=[TrustedKey("a", KeyPair())]) == {"a": SIZE}
    assert [end for _, end in epoch_boundary_batches(data_dir, cluster=CLUSTER)] == [SIZE, SIZE]
    with pytest.raises(DataDirectoryError, match="start the node, which converts it"):
        mark_new_cluster(data_dir, cluster=CLUSTER, node=NODE)
    with emptying(data_dir, cluster=CLUSTER, node=NODE) as old:
        assert old.read(SIZE - 1, max_bytes=1)[0].end == old.size() == SIZE
        assert [record.offset for record in old.records([400, 401, 609])] == [400, 401, 609]
    assert batches_of(data_dir) == []


def test_a_rebuild_knows_the_size_of_a_log_whose_last_batch_is_lost(data_dir: Path) -> None:
    edit(data_dir / "log.db", "DELETE FROM batches WHERE first_offset = 603")
    with pytest.raises(DamagedError, match=f"0 of {SIZE} records"), rebuilding(data_dir, cluster=CLUSTER, node=NODE):
        pass


# A node whose conversion never ends: it reports its progress again and again.
ENDLESS_NODE = """
import sys, time
from replicad.__main__ import main
from replicad.storage import conversion

def write_for_ever(old, draft, *, cluster, on_progress):
    (draft / "log.db").write_text("unfinished")
    while True:
        (draft / "log.db").touch()
        on_progress(1, 4)
        time.sleep(0.01)

conversion._write_new_log = write_for_ever
sys.exit(main())
"""


def test_real_nodes_convert_stop_rebuild_and_go_back(previous: Path, tmp_path: Path) -> None:
    env = {"AUTH_TOKEN": TOKEN}
    settings = {"failover": "manual", "retention": {"keep": "1d"}}
    with running_cluster(tmp_path / "cluster", start=(), settings=settings) as cluster:
        old = on_previous_release(cluster, previous)
        old.start(timeout_s=PATIENCE_S)
        cli = CommandLine.of(cluster)
        cli.good("post", "--lines", "-w", "3", stdin=b"one\ntwo\n")
        first, second, third = cluster.nodes

        # The commands of both releases back up a running node of 0.4, with a checkpoint.
        config = ("--config", str(first.config_file))
        old_cli = CommandLine(cluster.client_env() | {"PYTHONPATH": str(previous)}, cwd=previous)
        old_cli.good("backup", *config, "--out", str(tmp_path / "old.backup"))
        cli.good("backup", *config, "--out", str(tmp_path / "new.backup"))
        assert "lets this node drop 0" in run(*config, "--check-config", env=env)[2]
        assert "the next start converts it" in str(cli.run("doctor", *config, "--output", "json"))

        cluster.kill(second.name)
        with Daemon(second.config_file, env=env, command=[sys.executable, "-c", ENDLESS_NODE]) as daemon:
            daemon.wait_status("converting the log of release 0.4: 25 %, 1 of 4 records")
            daemon.wait_for(lambda name, _: name == "EXTEND_TIMEOUT_USEC", what="a request for more time")
            health = subprocess.check_output([sys.executable, HEALTH_CHECK, second.config_file], env=os.environ | env)
            assert health == b"CONVERTING\n"
            daemon.terminate(signal.SIGTERM)
            assert daemon.wait_end() == (0, "stopped during the conversion of the log")
        assert "conversion.unfinished" not in names_in(second.data_dir)
        cluster.start(second.name, timeout_s=PATIENCE_S)

        cluster.kill(third.name)
        edit(third.data_dir / "log.db", f"{CHANGE_LAST_BYTE} WHERE first_offset = 0")
        exit_code, _, error = run("--config", str(third.config_file), env=env)
        assert (exit_code, "run `replicad-cli rebuild`" in error) == (ExitCode.CONFIG, True)
        cli.good("rebuild", "--config", str(third.config_file))
        cluster.start(third.name, timeout_s=PATIENCE_S)

        # The way back: an empty node of 0.4 gets the converted records from a master of this release.
        cli.good("post", "-w", "3", "three")
        cli.good("switchover", "--to", second.name)
        cli.good("post", "-w", "3", "four")
        cluster.kill(first.name)
        shutil.rmtree(first.data_dir)
        old.start(first.name, wait=False)
        cli.good("post", "-w", "3", "--timeout", f"{PATIENCE_S:.0f}s", "five")
    for node in cluster.nodes:
        assert verified(cluster, node).ok
    assert [needs_conversion(node.data_dir) for node in cluster.nodes] == [True, False, False]

    shutil.rmtree(first.data_dir)
    cli.good("verify", *config, str(tmp_path / "old.backup"))
    restored = cli.run("restore", *config, "--yes", str(tmp_path / "old.backup"))
    assert restored.code == 0, restored  # without --unproved, so the conversion has kept the checkpoint
