"""Tests for rebuilding a log from the intact parts of the old file and from fake peers."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from replicad.admin.reset import ResetResult, follow
from replicad.config.model import Config, parse
from replicad.core.messages import InstallBase
from replicad.errors import CorruptionError, DiskFailedError, Unavailable
from replicad.log.batch import Append, Batch
from replicad.log.keyring import Keyring, TrustedKey
from replicad.log.state import NEW_MEMBER, Membership
from replicad.progress import Progress
from replicad.server.node.rebuild import Rebuilt, rebuild
from replicad.storage.draft import INDEX_NAME
from replicad.storage.lock import ANOTHER_INSTANCE_NAME
from replicad.storage.quarantine import quarantined_records, read_manifest, read_quarantine
from replicad.storage.sqlite import SqliteStore
from replicad.wire.frames import decode_batch
from tests.support.builders import vkey
from tests.support.small_disk import fill_with_index, small_disk
from tests.support.storage_log import CLUSTER, NODE, LogMaker

pytestmark = pytest.mark.usefixtures("full_wal")

OTHER = "node-2"
COMMON, TAIL = 100, 60
MEMBERSHIP = Membership(7, partial=True)


class Old:
    """A log with COMMON committed records, followed by an uncommitted tail."""

    def __init__(self, data_dir: Path) -> None:
        self.log, self.data_dir = LogMaker(), data_dir
        self.common = self.log.appends(COMMON // 2, COMMON // 2)
        self.reports: list[Progress] = []
        self.fork_at = self.log.tree.copy()
        self.tail = self.log.appends(*[TAIL // 3] * 3)
        with closing(self.open()) as store:
            store.set_promise(1, NODE, MEMBERSHIP)
            store.append([*self.common, *self.tail], commit_size=COMMON)

    def open(self) -> SqliteStore:
        return SqliteStore(self.data_dir, cluster=CLUSTER, node=NODE)

    def damage(self, offset: int) -> None:
        with closing(sqlite3.connect(self.data_dir / "log.db")) as database, database:
            assert database.execute("UPDATE batches SET count = 7 WHERE first_offset = ?", (offset,)).rowcount == 1

    async def rebuilt(self, others: Others, *, node_count: int = 2) -> Rebuilt:
        keyring = Keyring({name: [TrustedKey(self.log.key.key_id, self.log.key)] for name in (NODE, OTHER)})
        return await rebuild(
            config(self.data_dir, node_count),
            keyring=keyring,
            fetch=others.batches,
            base_of=others.base,
            progress=self.reports.append,
        )


class Others:
    """The records that the other nodes have committed; None if they are unreachable."""

    def __init__(self, appends: Sequence[Append] | None) -> None:
        self._appends = appends

    async def batches(self, name: str, start: int, end: int, log_id: int | None = None) -> list[Batch]:
        assert name == OTHER
        if self._appends is None:
            raise Unavailable("not reached")
        assert log_id in (None, MEMBERSHIP.log_id)
        batches = [append.batch for append in self._appends]
        return [batch for batch in batches if batch.end > start and batch.end <= end]

    async def base(self, name: str, log_id: int) -> InstallBase:
        raise AssertionError("their logs begin at offset 0")


def config(data_dir: Path, node_count: int = 2) -> Config:
    nodes = [
        {"name": name, "address": f"127.0.0.1:{port}", "public_key": vkey(name)}
        for name, port in ((NODE, 5001), (OTHER, 5002))[:node_count]
    ]
    mapping = {"cluster": CLUSTER, "node": NODE, "role": "worker", "listen": "127.0.0.1:5001", "nodes": nodes}
    return parse({**mapping, "data_dir": str(data_dir), "key": "/dev/null"}, env={})


@pytest.fixture
def old(tmp_path: Path) -> Old:
    return Old(tmp_path / "data")


def diverged_log(old: Old, *counts: int, epoch: int = 2) -> list[Append]:
    """Return the log of a cluster that continued without this node's tail."""
    other = LogMaker(seed=9, signer=OTHER, prefix="other")
    other.rewind(old.fork_at)
    other.epoch = epoch
    return [*old.common, *other.appends(*counts)]


async def test_rebuild_keeps_the_search_index_if_there_is_room(old: Old) -> None:
    (old.data_dir / INDEX_NAME).mkdir()
    await old.rebuilt(Others(None))
    assert (old.data_dir / INDEX_NAME).exists()


async def test_rebuild_and_reset_reclaim_space_from_the_search_index(tmp_path: Path) -> None:
    with small_disk(tmp_path / "data"):
        old = Old(tmp_path / "data")
        fill_with_index(old.data_dir)
        assert (await old.rebuilt(Others(None))).size == COMMON + TAIL
        fill_with_index(old.data_dir)
        assert (await followed(old, Others(old.common))).quarantined == TAIL


async def test_a_divergent_tail_is_left_out(old: Old) -> None:
    """This holds even if the tail is intact. The other nodes may have different batch boundaries."""
    theirs = diverged_log(old, 7, 100, 3)
    made = await old.rebuilt(Others(theirs))
    assert (made.size, made.kept, made.fetched, made.root) == (COMMON + 110, COMMON, 110, theirs[-1].batch.root)
    with closing(old.open()) as store:
        state = store.load()
    assert (state.promised_epoch, state.promised_to) == (2, OTHER), "it follows whoever is the master of that epoch"


@pytest.mark.parametrize("others", [Others(None), Others([])], ids=["not reached", "have nothing"])
async def test_an_unreplicated_tail_is_kept(old: Old, others: Others) -> None:
    made = await old.rebuilt(others)
    assert (made.size, made.kept, made.fetched) == (COMMON + TAIL, COMMON + TAIL, 0)
    assert made.root == old.tail[-1].batch.root
    with closing(old.open()) as store:
        assert (store.load().promised_epoch, store.load().promised_to) == (1, NODE)


async def test_corrupt_unreplicated_tail_fails_the_rebuild(old: Old) -> None:
    old.damage(COMMON)
    before = (old.data_dir / "log.db").read_bytes()
    with pytest.raises(CorruptionError, match=r"offsets 100 to 119 are corrupt, .* not reached"):
        await old.rebuilt(Others(None))
    assert (old.data_dir / "log.db").read_bytes() == before


@pytest.mark.parametrize(("first", "last"), [(0, 49), (100, 119)])
async def test_single_node_is_told_the_corrupt_offsets_and_to_restore(old: Old, first: int, last: int) -> None:
    old.damage(first)
    with pytest.raises(CorruptionError, match=f"offsets {first} to {last} are .*; keep this log and restore [^;]*$"):
        await old.rebuilt(Others(None), node_count=1)


def damage_log_end(old: Old) -> None:
    """Simulate a truncated file: neither the batches nor their records can be read."""
    for table in ("batches", "blocks"):
        with closing(sqlite3.connect(old.data_dir / "log.db")) as database:
            (root_page,) = database.execute("SELECT rootpage FROM sqlite_schema WHERE name = ?", (table,)).fetchone()
        with (old.data_dir / "log.db").open("r+b") as file:
            file.seek((root_page - 1) * 4096)
            file.write(bytes(100))


async def test_a_lost_tail_is_given_up_only_for_the_log_of_a_later_master(old: Old) -> None:
    damage_log_end(old)
    with pytest.raises(CorruptionError, match=r"offsets 120 to 159 are corrupt, .* promote one of them"):
        await old.rebuilt(Others([*old.common, old.tail[0]]))
    theirs = diverged_log(old, 30)
    made = await old.rebuilt(Others(theirs))
    assert (made.size, made.kept, made.fetched) == (COMMON + 30, 0, COMMON + 30)


async def test_a_rebuild_fails_if_the_others_have_less_than_the_local_commit_size(old: Old) -> None:
    damage_log_end(old)
    with pytest.raises(CorruptionError, match=f"offsets {COMMON // 2} to {COMMON + TAIL - 1} are corrupt"):
        await old.rebuilt(Others(old.common[:1]))
    fork = LogMaker(signer=OTHER)
    fork.epoch = 2
    with pytest.raises(CorruptionError, match=f"offsets {COMMON - 1} to {COMMON + TAIL - 1} are corrupt"):
        await old.rebuilt(Others(fork.appends(COMMON - 1)))


async def test_a_rebuilt_log_keeps_its_membership(old: Old) -> None:
    await old.rebuilt(Others(None))
    with closing(old.open()) as store:
        assert store.load().membership == MEMBERSHIP


# --- reset --follow ---------------------------------------------------------------------------------------------


async def followed(old: Old, others: Others) -> ResetResult:
    return await follow(config(old.data_dir), OTHER, fetch=others.batches, signer=old.log.key)


@pytest.mark.parametrize("common", [0, COMMON, COMMON + TAIL])
@pytest.mark.extended
async def test_follow_quarantines_divergent_records_and_leaves_a_new_member(old: Old, common: int) -> None:
    own = [*old.common, *old.tail]
    theirs = {0: LogMaker(seed=9).appends(500), COMMON: diverged_log(old, 20, 7, 100), COMMON + TAIL: own}[common]
    (old.data_dir / ANOTHER_INSTANCE_NAME).touch()
    made = await followed(old, Others(theirs))
    assert (made.common, made.quarantined) == (common, COMMON + TAIL - common)
    assert quarantined_records(old.data_dir) == made.quarantined
    if made.quarantined:
        manifest = read_manifest(old.data_dir / "quarantine" / f"{made.entry}.json")
        kept = list(read_quarantine(old.data_dir, manifest, decode=decode_batch))
        assert kept == [append.batch for append in own if append.batch.end > common]
    assert not (old.data_dir / ANOTHER_INSTANCE_NAME).exists()
    with closing(old.open()) as store:
        state = store.load()
    assert (state.size, state.promised_epoch, state.membership) == (0, 0, NEW_MEMBER)


@pytest.mark.parametrize("fault", ["not reached", "no records", "damaged", "no quarantine"])
async def test_a_failed_follow_keeps_the_log_and_leaves_the_node_stopped(old: Old, fault: str) -> None:
    others = {"not reached": Others(None), "no records": Others([])}.get(fault, Others(old.common))
    if fault == "damaged":
        old.damage(old.tail[-1].batch.first_offset)
    if fault == "no quarantine":
        (old.data_dir / "quarantine").touch()
    (old.data_dir / ANOTHER_INSTANCE_NAME).touch()
    before = (old.data_dir / "log.db").read_bytes()
    with pytest.raises((Unavailable, CorruptionError, DiskFailedError)):
        await followed(old, others)
    assert (old.data_dir / "log.db").read_bytes() == before
    assert (old.data_dir / ANOTHER_INSTANCE_NAME).exists()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")
async def test_follow_as_root_gives_all_files_to_the_daemon_user() -> None:
    with TemporaryDirectory() as name:  # other users cannot enter pytest's directories
        old = Old(Path(name))
        for path in (old.data_dir, *old.data_dir.iterdir()):
            os.chown(path, 1234, 5678)
        assert (await followed(old, Others(old.common))).entry
        assert {(each.stat().st_uid, each.stat().st_gid) for each in old.data_dir.rglob("*")} == {(1234, 5678)}


async def test_rebuild_reports_progress(old: Old) -> None:
    await old.rebuilt(Others(old.common))
    assert old.reports[0] == Progress("rebuilding", COMMON // 2, COMMON + TAIL)
    assert old.reports[-1].done == COMMON + TAIL
