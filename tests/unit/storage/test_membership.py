"""The membership on disk: the mark of a new cluster, and logs of release 0.2, which have no membership."""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from replicad.errors import DataFolderError, InvariantError
from replicad.log.state import NEW_MEMBER, Membership, StoreState
from replicad.storage import schema
from replicad.storage.backup import back_up
from replicad.storage.bootstrap import mark_new_cluster
from replicad.storage.restore import restore
from replicad.storage.sqlite import SqliteStore
from replicad.storage.verify import verify_folder
from replicad.wire.records import decode_records
from tests.storage_log import CLUSTER, NODE, KeyPair, LogMaker, to_schema_2


def opened(data_dir: Path) -> closing[SqliteStore]:
    return closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE, decode_records=decode_records))


def loaded(data_dir: Path) -> StoreState:
    with opened(data_dir) as store:
        return store.load()


def of_release_0_2(data_dir: Path, *, epoch: int, records: int, master: str = NODE) -> Path:
    with opened(data_dir) as store:
        if epoch:
            store.set_promise(epoch, master)
        if records:
            store.append([LogMaker().append(records)], commit_size=records)
    to_schema_2(data_dir / "log.db")
    return data_dir / "log.db"


def version(database: Path) -> int:
    with closing(sqlite3.connect(database)) as connection:
        return schema.check_schema(connection)


@pytest.mark.parametrize(("epoch", "records"), [(0, 0), (1, 0), (1, 5)])
def test_a_node_of_release_0_2_is_partial_only_without_promise_and_records(
    tmp_path: Path, epoch: int, records: int
) -> None:
    database = of_release_0_2(tmp_path, epoch=epoch, records=records)
    for state in (loaded(tmp_path), loaded(tmp_path)):
        assert state.membership == (Membership() if epoch else NEW_MEMBER)
        assert (state.promised_epoch, state.size, state.commit_size) == (epoch, records, records)
    assert version(database) == 3


def test_an_interrupted_conversion_changes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    database = of_release_0_2(tmp_path, epoch=4, records=5)
    monkeypatch.setattr(schema, "WRITE_STATE", "fails after the old table was dropped")
    with pytest.raises(InvariantError):
        loaded(tmp_path)
    monkeypatch.undo()
    assert version(database) == 2
    assert loaded(tmp_path).promised_epoch == 4


def test_a_log_of_release_0_2_is_verified_backed_up_and_restored_without_a_change(tmp_path: Path) -> None:
    file, keyring = of_release_0_2(tmp_path / "old", epoch=1, records=5), KeyPair().keyring
    before, new = file.read_bytes(), tmp_path / "new"
    assert verify_folder(file, cluster=CLUSTER, keyring=keyring, decode_records=decode_records).ok
    made = back_up(file.parent, tmp_path / "backup", cluster=CLUSTER, keyring=keyring, decode_records=decode_records)
    restore(file, new, cluster=CLUSTER, node=NODE, log_id=7, leads=True, keyring=keyring, decode_records=decode_records)
    state = loaded(new)
    assert (made.size, state.size, state.promised_to, state.membership) == (5, 5, NODE, Membership(7))
    assert file.read_bytes() == before


def test_a_second_mark_keeps_the_log_id(tmp_path: Path) -> None:
    log_id, changed = mark_new_cluster(tmp_path / "data", cluster=CLUSTER, node=NODE)
    assert changed
    assert mark_new_cluster(tmp_path / "data", cluster=CLUSTER, node=NODE) == (log_id, False)
    assert loaded(tmp_path / "data").membership == Membership(log_id, partial=True, bootstrap=True)
    assert mark_new_cluster(tmp_path / "other", cluster=CLUSTER, node=NODE)[0] != log_id


@pytest.mark.parametrize(("master", "records"), [(NODE, 5), ("node-2", 0)])
def test_a_node_of_a_cluster_that_has_begun_is_not_marked(tmp_path: Path, master: str, records: int) -> None:
    database = of_release_0_2(tmp_path, epoch=1, records=records, master=master)
    with pytest.raises(DataFolderError, match="init is only for a new cluster"):
        mark_new_cluster(tmp_path, cluster=CLUSTER, node=NODE)
    assert version(database) == 2


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")
def test_the_files_of_a_mark_by_root_belong_to_the_owner_of_the_directory(tmp_path: Path) -> None:
    os.chown(tmp_path, 1234, 5678)
    mark_new_cluster(tmp_path / "data", cluster=CLUSTER, node=NODE)
    assert {(each.stat().st_uid, each.stat().st_gid) for each in tmp_path.rglob("*")} == {(1234, 5678)}
