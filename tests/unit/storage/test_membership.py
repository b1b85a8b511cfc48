"""Tests for the membership state on disk: the bootstrap flag and the rollback counters."""

from __future__ import annotations

import os
import zlib
from contextlib import closing
from pathlib import Path

import pytest

from replicad.errors import DataDirectoryError
from replicad.log.state import NO_STAMPS, Membership, Stamps, StoreState
from replicad.storage.bootstrap import mark_new_cluster
from replicad.storage.salvage import emptying, rebuilding
from replicad.storage.sqlite import SqliteStore
from tests.support.storage_log import CLUSTER, NODE, LogMaker
from tests.support.stored_blocks import execute

STAMPS = Stamps(own=5, log_id=7, heard={"node-2": 6}, excused={"node-2": 1})


def opened(data_dir: Path) -> closing[SqliteStore]:
    return closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE))


def loaded(data_dir: Path) -> StoreState:
    with opened(data_dir) as store:
        return store.load()


def test_a_second_mark_keeps_the_log_id(tmp_path: Path) -> None:
    log_id, changed = mark_new_cluster(tmp_path / "data", cluster=CLUSTER, node=NODE)
    assert changed
    assert mark_new_cluster(tmp_path / "data", cluster=CLUSTER, node=NODE) == (log_id, False)
    assert loaded(tmp_path / "data").membership == Membership(log_id, partial=True, bootstrap=True)
    assert mark_new_cluster(tmp_path / "other", cluster=CLUSTER, node=NODE)[0] != log_id


@pytest.mark.parametrize(("master", "records"), [(NODE, 5), ("node-2", 0)])
def test_a_node_of_a_started_cluster_is_not_marked(tmp_path: Path, master: str, records: int) -> None:
    with opened(tmp_path) as store:
        store.set_promise(1, master)
        if records:
            store.append([LogMaker().append(records)], commit_size=records)
    with pytest.raises(DataDirectoryError, match="init is only for a new cluster"):
        mark_new_cluster(tmp_path, cluster=CLUSTER, node=NODE)
    assert not loaded(tmp_path).membership.bootstrap


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")
def test_a_mark_by_root_gives_its_files_to_the_directory_owner(tmp_path: Path) -> None:
    os.chown(tmp_path, 1234, 5678)
    mark_new_cluster(tmp_path / "data", cluster=CLUSTER, node=NODE)
    assert {(each.stat().st_uid, each.stat().st_gid) for each in tmp_path.rglob("*")} == {(1234, 5678)}


def test_rebuild_keeps_the_rollback_counters_and_a_reset_drops_them(tmp_path: Path) -> None:
    with opened(tmp_path) as store:
        store.set_stamps(STAMPS)
    with rebuilding(tmp_path, cluster=CLUSTER, node=NODE):
        pass
    with opened(tmp_path) as store:
        assert store.stamps() == STAMPS
    with emptying(tmp_path, cluster=CLUSTER, node=NODE):
        pass
    with opened(tmp_path) as store:
        assert store.stamps() == NO_STAMPS


def test_rollback_counters_with_a_wrong_checksum_or_content_count_as_missing(tmp_path: Path) -> None:
    texts = ["", "[]", "[" * 100_000, '{"other":1}', '{"own":"1"}', '{"own":-1}', f'{{"own":{1 << 64}}}']
    texts += ['{"heard":[]}', '{"excused":{"node-2":1.5}}', '{"rollback":1}', r'{"rollback":"\ud800"}']
    lines = [f"{zlib.crc32(text.encode()):08x} {text}" for text in texts]
    with opened(tmp_path) as store:
        for line in ['00000000 {"own":1}', *lines]:
            store.set_stamps(STAMPS)
            execute(tmp_path / "log.db", "UPDATE meta SET value = ? WHERE key = 'stamps'", line)
            assert store.stamps() == NO_STAMPS, line
