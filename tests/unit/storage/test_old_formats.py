"""Test that files from release 0.4 are rejected unmodified, and accepted once 0.5 has converted them.

The test vectors were produced by those releases. Each contains ten records, the first with a version 1 leaf.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from replicad.errors import DataDirectoryError
from replicad.storage.backup import back_up
from replicad.storage.bootstrap import mark_new_cluster
from replicad.storage.data_dir import check_owner, open_log
from replicad.storage.restore import NewLog, restore
from replicad.storage.salvage import emptying, rebuilding
from replicad.storage.sqlite import SqliteStore
from replicad.storage.verify import verify_directory
from tests.support.storage_log import CLUSTER, NODE, KeyPair, LogMaker

VECTORS = Path(__file__).parents[2] / "vectors/release-0.4"
ROOT = "d4de8051b84b919cfb57a69fcd9cf484c0e4ec0f409455387d456ca90907a56e"
KEYRING = KeyPair().keyring
REMEDY = r"format of replicad 0\.4.*convert it with replicad 0\.5"

OPERATIONS: dict[str, Callable[[Path], object]] = {
    "start": lambda path: SqliteStore(path, cluster=CLUSTER, node=NODE),
    "init": lambda path: mark_new_cluster(path, cluster=CLUSTER, node=NODE),
    "doctor": lambda path: check_owner(path / "log.db", cluster=CLUSTER, node=NODE),
    "read": lambda path: open_log(path).__enter__(),
    "verify": lambda path: verify_directory(path, cluster=CLUSTER, keyring=KEYRING),
    "backup": lambda path: back_up(path, path.with_name("backup"), cluster=CLUSTER, keyring=KEYRING),
    "rebuild": lambda path: rebuilding(path, cluster=CLUSTER, node=NODE).__enter__(),
    "reset": lambda path: emptying(path, cluster=CLUSTER, node=NODE).__enter__(),
}


def data_directory(path: Path, vector: str) -> Path:
    path.mkdir(mode=0o700)
    shutil.copy(VECTORS / vector, path / "log.db")
    return path


def contents(data_dir: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in data_dir.iterdir() if file.name not in ("lock", "log.db-shm")}


@pytest.mark.parametrize("was_killed", [False, True])
@pytest.mark.parametrize("operation", OPERATIONS)
def test_old_data_directory_is_rejected_untouched(tmp_path: Path, operation: str, was_killed: bool) -> None:
    data_dir = data_directory(tmp_path / "data", "log.db")
    if was_killed:  # a copy of an open database still has its WAL
        with closing(sqlite3.connect(data_dir / "log.db", isolation_level=None)) as connection:
            connection.execute("PRAGMA user_version = 1")
            data_dir = shutil.copytree(data_dir, tmp_path / "killed")
    before = contents(data_dir)
    assert ("log.db-wal" in before) == was_killed

    with pytest.raises(DataDirectoryError, match=REMEDY):
        OPERATIONS[operation](data_dir)

    assert contents(data_dir) == before


def test_old_backup_is_rejected_untouched(tmp_path: Path) -> None:
    backup = Path(shutil.copy(VECTORS / "backup.db", tmp_path))
    before = contents(tmp_path)
    with pytest.raises(DataDirectoryError, match=REMEDY):
        verify_directory(backup, cluster=CLUSTER, keyring=KEYRING)
    with pytest.raises(DataDirectoryError, match=REMEDY):
        restore(backup, tmp_path / "data", cluster=CLUSTER, node=NODE, new_log=NewLog(1, leads=True), keyring=KEYRING)
    assert contents(tmp_path) == before


def test_converted_log_accepts_records_and_verifies(tmp_path: Path) -> None:
    data_dir = data_directory(tmp_path / "data", "converted-by-0.5.db")
    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:
        maker = LogMaker()
        maker.rewind(store.load().tree)
        assert maker.tree.root().hex() == ROOT
        assert store.find_ids(["old"]) == {"old": 0}
        store.append(maker.appends(5), commit_size=15)
    report = verify_directory(data_dir, cluster=CLUSTER, keyring=KEYRING)
    assert (report.fault, report.records) == (None, 15)
