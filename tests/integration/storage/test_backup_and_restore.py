"""Tests for backing up and restoring a running cluster, using real nodes and the CLI."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from replicad.cli.main import main
from replicad.client import Client
from replicad.dev import DevCluster, DevNode
from replicad.dev.status import status_of
from replicad.errors import ExitCode
from replicad.log.limits import EPOCHS_SKIPPED
from replicad.log.policy import policy_text
from replicad.log.seal import Part, Sealer
from replicad.log.state import Membership
from replicad.security.signing_key import load_signer
from replicad.storage.last_backup import LAST_BACKUP_NAME
from replicad.storage.sqlite import SqliteStore, offline
from tests.support.builders import messages, signer
from tests.support.commandline import CommandLine
from tests.support.erasure import KEY, order_for, reconfigure, submit
from tests.support.nodes import TOKEN, edit_config, running_cluster, verify_node
from tests.support.stored_blocks import edit_record, stored_bytes
from tests.support.waiting import eventually_true

POSTED_BEFORE = 5_000  # what it takes for a backup not to be over at once


class Load:
    """A client that posts at w=all without pause, and records the acknowledged posts with their offsets."""

    def __init__(self, cluster: DevCluster) -> None:
        self.acknowledged: dict[str, int] = {}
        self._over = threading.Event()
        self._env = cluster.client_env()
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        with Client(
            self._env["REPLICAD_ADDRESS"], token=self._env["AUTH_TOKEN"], ca=self._env.get("REPLICAD_CA")
        ) as client:
            while not self._over.is_set():
                posted = client.post(b"under load", write_concern="all")
                self.acknowledged[posted.id] = posted.offset

    @contextmanager
    def running(self) -> Iterator[Load]:
        self._thread.start()
        try:
            yield self
        finally:
            self._over.set()
            self._thread.join()


@pytest.fixture
def filled(cluster: DevCluster) -> DevCluster:
    """The shared cluster, with a log that takes a while to copy."""
    fill(cluster)
    return cluster


@pytest.fixture
def own(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """A cluster of the test's own, to lose and to restore. It must open without an election."""
    with running_cluster(tmp_path_factory.mktemp("cluster"), settings={"failover": "manual"}) as made:
        fill(made)
        yield made


def fill(cluster: DevCluster) -> None:
    lines = b"".join(b"%d\n" % number for number in range(POSTED_BEFORE))
    CommandLine.of(cluster).succeeds("post", "-w", "all", "--lines", stdin=lines)


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    """The command line with the nodes' credentials, with which a backup gets its checkpoint."""
    return CommandLine({"AUTH_TOKEN": TOKEN}, cwd=tmp_path)


def restore_on(nodes: Sequence[DevNode], file: str, cli: CommandLine) -> None:
    log_id: list[str] = []
    for node in nodes:
        shutil.rmtree(node.data_dir)
        [done] = cli.objects("restore", file, "--config", str(node.config_file), "--yes", *log_id)
        log_id = ["--log-id", done["log_id"]]


def ids_of(cluster: DevCluster, node: int) -> dict[str, int]:
    address = cluster.nodes[node].address
    found = CommandLine.of(cluster).objects("list", "--include-system", "--address", address, "--level", "local")
    return {record["id"]: record["offset"] for record in found}


def test_a_backup_under_load_restores_all_earlier_acknowledged_posts(
    own: DevCluster, cli: CommandLine, tmp_path: Path
) -> None:
    worker = str(own.nodes[2].config_file)
    with Load(own).running() as load:
        eventually_true(lambda: len(load.acknowledged) >= 50, what="posts")
        before = dict(load.acknowledged)
        [made] = cli.objects("backup", "--config", worker, "--out", str(tmp_path))
        during = len(load.acknowledged) - len(before)
        enough = len(before) + during + 50
        eventually_true(lambda: len(load.acknowledged) >= enough, what="posts after the backup")
    assert during > 0, "the backup was over before the load did anything"
    assert made["size"] > POSTED_BEFORE + len(before)
    assert Path(made["file"]).name.startswith("dev-node-3-")
    [proven] = cli.objects("verify", made["file"], "--config", worker)
    assert (proven["ok"], proven["root"]) == (True, made["root"])

    own.stop()
    restore_on(own.nodes, made["file"], cli)
    own.start()
    for number in range(3):
        there = ids_of(own, number)
        assert {each: there.get(each) for each in before} == before
        later = {each for each, offset in load.acknowledged.items() if offset >= made["size"]}
        assert later
        assert not later & there.keys(), "what came after the backup can't be in it"
    [posted] = CommandLine.of(own).objects("post", "-w", "all", "the cluster goes on")
    assert posted["offset"] == made["size"] + 1  # the new epoch's first record stands between
    own.stop()
    reports = [verify_node(own, node) for node in own.nodes]
    assert {report.last_epoch for report in reports} == {made["last_epoch"] + EPOCHS_SKIPPED + 1}


@pytest.mark.slow
def test_a_node_with_records_newer_than_the_backup_is_excluded_and_reported(
    own: DevCluster, cli: CommandLine, tmp_path: Path
) -> None:
    """The excluded node's log is not overwritten, and the others keep running."""
    file = str(tmp_path / "one")
    cli.succeeds("backup", "--config", str(own.nodes[0].config_file), "--out", file)
    tool = CommandLine.of(own)
    [lost] = tool.objects("post", "-w", "all", "lost with the rest")
    offset, address = str(lost["offset"]), own.nodes[2].address
    tool.succeeds(
        "list", "--address", address, "--from", offset, "--min-offset", offset
    )  # it is shown as committed there
    own.stop()
    restore_on(own.nodes[:2], file, cli)
    own.start("node-1", "node-2")
    own.start("node-3", wait=False)
    told = "reset --follow"
    eventually_true(lambda: told in own.nodes[0].log_file.read_text(), what="the master to tell")
    tool.succeeds("post", "-w", "majority", "the others go on")
    own.stop()
    assert verify_node(own, own.nodes[2]).records == lost["offset"] + 1


def test_a_killed_backup_leaves_no_file_and_the_next_one_cleans_up(
    filled: DevCluster, cli: CommandLine, tmp_path: Path
) -> None:
    config, out = str(filled.nodes[1].config_file), tmp_path / "out"
    out.mkdir()
    draft = out / ".replicad-backup-dev-node-2.unfinished" / "log.db"
    with cli.started("backup", "--config", config, "--out", str(out / "one")) as process:
        eventually_true(draft.exists, what="the draft")
        process.send_signal(signal.SIGKILL)
        process.wait()
    assert [each.name for each in out.iterdir()] == [draft.parent.name]
    cli.succeeds("backup", "--config", config, "--out", str(out / "one"))
    assert [each.name for each in out.iterdir()] == ["one"]


def test_checkpoint_never_overwrites_a_backup(cluster: DevCluster, cli: CommandLine) -> None:
    config = f"--config={cluster.master.config_file}"
    result = cli.run("backup", config, "--out=same", "--checkpoint-out=same")
    assert (result.code != 0, "was not overwritten" in result.err) == (True, True), result
    cli.succeeds("verify", "same", config)


def test_a_backup_of_a_node_that_is_behind_fails(own: DevCluster, cli: CommandLine, tmp_path: Path) -> None:
    node = own.nodes[2]
    own.stop(node.name)
    CommandLine.of(own).objects("post", "acknowledged without it")
    back_up = ("backup", f"--config={node.config_file}", "--out")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("replicad.storage.backup.CATCH_UP_S", 0)
        patch.setenv("AUTH_TOKEN", own.layout.token)
        assert main([*back_up, str(tmp_path / "behind")]) == 7
        assert not (node.data_dir / LAST_BACKUP_NAME).exists()
        assert main([*back_up, str(tmp_path / "accepted"), "--allow-behind"]) == 0
    assert cli.run("verify", str(tmp_path / "behind"), f"--config={node.config_file}").code == 0


def test_restore_needs_confirmation_and_rejects_while_the_cluster_runs(
    cluster: DevCluster, cli: CommandLine, tmp_path: Path
) -> None:
    config, file = str(cluster.nodes[1].config_file), str(tmp_path / "one")
    cli.succeeds("backup", "--config", config, "--out", file)
    assert "pass --yes" in cli.fails(2, "restore", file, "--config", config)["message"]
    assert "16 hex digits" in cli.fails(2, "restore", file, "--config", config, "--log-id", "f" * 16)["message"]
    old_id = f"--log-id={status_of(cluster.layout, cluster.master).log_id}"
    assert "the backup's own log" in cli.fails(2, "restore", file, "--config", config, old_id, "--yes")["message"]
    assert "node-1 is listening at" in cli.fails(3, "restore", file, "--config", config, "--yes")["message"]
    assert "already exists" in cli.fails(3, "backup", "--config", config, "--out", file)["message"]


def test_restore_distinguishes_a_foreign_file_from_a_truncated_backup(
    cluster: DevCluster, cli: CommandLine, tmp_path: Path
) -> None:
    config, file = str(cluster.nodes[1].config_file), tmp_path / "one"
    cli.succeeds("backup", "--config", config, "--out", str(file))
    file.write_bytes(file.read_bytes()[: file.stat().st_size // 2])
    error = cli.fails(10, "restore", str(file), "--config", config, "--yes")
    assert "is corrupt or incomplete" in error["message"]
    assert error["remedy"].startswith("use another copy of this backup")
    file.write_bytes(b"garbage")
    told = cli.fails(3, "restore", str(file), "--config", config, "--yes")["message"]
    assert "is not a replicad backup" in told


def test_backup_of_another_cluster_is_rejected(cluster: DevCluster, cli: CommandLine, tmp_path: Path) -> None:
    node = cluster.nodes[1]
    file = str(tmp_path / "one")
    cli.succeeds("backup", "--config", str(node.config_file), "--out", file)
    other = node.directory / "other.yaml"
    other.write_text(node.config_file.read_text().replace("cluster: dev", "cluster: other"))
    told = cli.fails(3, "restore", file, "--config", str(other), "--yes")["message"]
    assert "belongs to cluster 'dev', not 'other'" in told
    assert subprocess.run(["ls", str(node.data_dir)], check=True, capture_output=True).stdout


def test_a_seeded_node_catches_up_under_load_and_votes_only_afterward(
    own: DevCluster, cli: CommandLine, tmp_path: Path
) -> None:
    master, peer, seeded = own.nodes
    tool = CommandLine.of(own)
    [secret] = tool.objects("post", "-w", "all", "a canary")
    own.stop(seeded.name)
    shutil.rmtree(seeded.data_dir)
    seeded.data_dir.mkdir(0o700)
    file = str(tmp_path / "seed")
    [made] = cli.objects("backup", "--config", str(peer.config_file), "--out", file)
    edit_config(seeded, erasure_keys=[KEY.public])
    reconfigure(own, [master, peer], erasure_keys=[KEY.public])
    with Client(master.address, token=TOKEN) as client:
        submit(own, master, KEY.sign(order_for([client.get(secret["id"])]), "dev"))
    [later] = tool.objects("post", "acknowledged by the other two")

    [joined] = cli.objects("restore", file, "--join", "--config", str(seeded.config_file))
    assert (joined["size"], joined["root"], joined["proved"]) == (made["size"], made["root"], True)
    assert sorted(path.name for path in seeded.data_dir.iterdir()) == ["lock", "log.db"]
    assert b"a canary" not in stored_bytes(seeded.data_dir)

    # With only one other node, the seeded node must not complete a majority that could lack an acknowledged post.
    own.stop(master.name)
    own.start(seeded.name)
    ran = tool.run("promote", peer.name, "--address", peer.address, "--timeout", "2")
    assert (ran.code != 0, "recovering" in ran.err) == (True, True), ran
    own.start(master.name)
    with Load(own).running() as load:
        eventually_true(lambda: len(load.acknowledged) >= 20, what="posts on all three nodes")
    assert ids_of(own, 2).items() >= {**load.acknowledged, later["id"]: later["offset"]}.items()
    own.stop()
    assert len({verify_node(own, node).root for node in own.nodes}) == 1


def test_seeding_rejects_a_foreign_forked_or_forged_backup(own: DevCluster, cli: CommandLine, tmp_path: Path) -> None:
    node = own.nodes[2]
    good = tmp_path / "good"
    [made] = cli.objects("backup", "--config", str(node.config_file), "--out", str(good))
    own.stop(node.name)
    shutil.rmtree(node.data_dir)
    join = ("--join", "--config", str(node.config_file))

    def rejection(code: int, change: Callable[[Path], object]) -> str:
        file = Path(shutil.copy(good, tmp_path / "bad"))
        change(file)
        message: str = cli.fails(code, "restore", str(file), *join)["message"]
        assert not node.data_dir.exists()
        return message

    def change_log_id(file: Path) -> None:
        with offline.editing_copy(file) as log:
            log.set_state(log.state()._replace(membership=Membership(7)))

    def fork(file: Path) -> None:
        """Append a record that the master's own key has signed, but that the cluster never committed."""
        directory = tmp_path / "fork"
        directory.mkdir(0o700)
        file.rename(directory / "log.db")
        master_key = load_signer(own.master.directory / "key", own.master.name)
        sealer = Sealer("dev", own.master.name, master_key.sign, os.urandom)
        with closing(SqliteStore(directory, cluster="dev", node=node.name)) as store:
            tree = store.load().tree
            append = sealer.seal([Part(messages("forged"), "x")], tree=tree, epoch=made["last_epoch"], time_ms=1)
            store.append([append], commit_size=tree.size)
        (directory / "log.db").rename(file)
        CommandLine.of(own).succeeds("post", "the real record at that offset")

    outdated = tmp_path / "outdated.policy"
    former_keys = {member.name: [signer(member.name).verifier] for member in own.nodes}
    [checkpoint] = CommandLine.of(own).objects("checkpoint")
    outdated.write_text(policy_text(checkpoint["origin"], "dev", former_keys, cosigners=2))
    error = cli.fails(ExitCode.VERIFY_FAILED, "restore", str(good), *join, f"--policy={outdated}")
    assert "current policy" in error["remedy"]

    assert "is a backup of log 0000000000000007" in rejection(3, change_log_id)
    assert "records that the cluster's log does not have" in rejection(10, fork)
    assert "root" in rejection(10, lambda file: edit_record(file, 100, payloads=b"forged"))
    own.stop()
    assert "returned no checkpoint" in rejection(ExitCode.TRY_AGAIN, lambda _: None)
