"""Test that the status reports silent senders and failing archivers, with real nodes and short thresholds."""

from __future__ import annotations

import resource
import shutil
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest

pytest.importorskip("pyarrow", reason="requires the `archive` extra")

from replicad.client import Client, archiving
from replicad.config.role import Role
from replicad.dev import DevCluster, DevNode
from replicad.errors import ExitCode, Forbidden, NotFound
from replicad.files import checksummed_json
from replicad.security import tokens_file
from replicad.server.services.silence.marks import SPAN_RECORDS
from replicad.server.services.silence.service import FILE_NAME
from tests.faults.release import ROOT, previous_release
from tests.support.archives import archive_program, client_of, offsets_in, restore_all_nodes
from tests.support.commandline import CommandLine
from tests.support.erasure import reconfigure
from tests.support.gateway import add_token, set_streams
from tests.support.nodes import events, running_cluster
from tests.support.scraping import get, samples_in
from tests.support.tuned_node import set_tuning
from tests.support.waiting import PATIENCE_S, eventually_true

LIMIT_S = 3.0
QUICK = {"sender_silent_s": LIMIT_S, "archiver_down_s": LIMIT_S, "sightings_share_s": 0.2}
MARK = {"identifier": "replicad-mark"}


def client_with(cluster: DevCluster, token: str) -> Client:
    return Client([node.address for node in cluster.nodes], token=token, timeout_s=PATIENCE_S)


def problems_of(client: Client) -> Mapping[str, str]:
    """Return the text of each of the master's problems."""
    address = eventually_true(lambda: client.status().master_address, what="there is a master")
    return {problem.reason: problem.text for problem in client.status(address).problems}


def silences_s(node: DevNode, kind: str) -> dict[str, float]:
    samples = samples_in(get(node.metrics_address, "/metrics")[1])
    return {name.split('"')[1]: value for name, value in samples.items() if name.startswith(f"{kind}_silence_seconds")}


def saved_senders(node: DevNode) -> dict[str, int]:
    file = node.data_dir / FILE_NAME
    return dict(checksummed_json(file)["senders"]) if file.exists() else {}


def exempt(cluster: DevCluster, file: Path, name: str) -> None:
    [entry] = [entry for entry in tokens_file.load(file) if entry.name == name]
    tokens_file.remove(file, name)
    tokens_file.add(file, replace(entry, intermittent=True))
    reconfigure(cluster)


def test_sender_is_expected_from_its_first_mark_until_exempted_or_revoked(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    tokens = {name: add_token(file, name, Role.WRITER) for name in ("web-1", "web-2", "shop")}
    tokens["admin"] = add_token(file, "admin", Role.WRITER, Role.ADMIN)
    team_token = add_token(file, "team", Role.READER)
    set_streams(file, team_token, "billing")
    settings = {"tokens_file": str(file), "tuning": QUICK}
    with (
        running_cluster(tmp_path / "cluster", metrics=True, settings=settings) as cluster,
        client_of(cluster) as client,
        client_with(cluster, tokens["web-1"]) as web_1,
        client_with(cluster, team_token) as team,
    ):
        cli = CommandLine.of(cluster)
        for name, headers in (("web-2", MARK | {"host": "web-1"}), ("admin", MARK), ("shop", {})):
            with client_with(cluster, tokens[name]) as writer:
                writer.post("first", headers=headers)
        master = cluster.node(client.status().master)
        assert silences_s(master, "sender").keys() == {"web-2"}
        web_1.post("mark", id="mark", headers=MARK)

        def is_silent_despite_duplicates() -> bool:
            web_1.post("mark", id="mark", headers=MARK)
            return "web-1 for" in problems_of(client).get("sender_silent", "")

        eventually_true(is_silent_despite_duplicates, what="both hosts are silent")
        for row in cli.objects("status"):
            assert (row["verdict"]["reason"], row["condition"], row["can_restart"]) == ("sender_silent", "ok", True)
        assert (
            "senders: 2 expected; nothing has arrived from" in cli.succeeds("status", "--strict", "--senders=skip").out
        )
        assert cli.run("status", "--strict", "--senders=only").code == ExitCode.CHECK_FAILED
        assert not problems_of(team)
        assert team.status(master.address).expected_senders is None

        eventually_true(lambda: all(len(saved_senders(node)) == 2 for node in cluster.nodes), what="all have a copy")
        cluster.kill(master.name)
        client.post("after the failover")
        master = cluster.node(client.status().master)
        assert silences_s(master, "sender")["web-2"] >= LIMIT_S

        web_1.post("not a mark")
        assert "web-1" not in problems_of(client)["sender_silent"]
        exempt(cluster, file, "web-2")
        assert silences_s(master, "sender").keys() == {"web-1"}
        tokens_file.remove(file, "web-1")
        reconfigure(cluster)
        assert not silences_s(master, "sender")
        cli.succeeds("status", "--strict", "--senders=only")  # although a node is down


def test_silence_survives_a_restart_but_excludes_downtime(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    token = add_token(file, "web-1", Role.WRITER)
    settings = {"tokens_file": str(file), "tuning": QUICK}
    with running_cluster(tmp_path / "cluster", nodes=2, metrics=True, settings=settings) as cluster:
        master, worker = cluster.nodes
        with client_with(cluster, token) as web_1:
            web_1.post("mark", headers=MARK)
        eventually_true(lambda: silences_s(master, "sender")["web-1"] > 1, what="time passes")
        cluster.stop()
        saved = checksummed_json(master.data_dir / FILE_NAME)
        saved_s = (saved["clock_ms"] - saved["senders"]["web-1"]) / 1000
        (worker.data_dir / FILE_NAME).write_text("corrupt")
        cluster.start(timeout_s=PATIENCE_S)
        assert silences_s(master, "sender")["web-1"] >= saved_s > 1
        assert "sightings_file_error" in events(worker)

        cluster.kill(worker.name)
        with client_of(cluster) as client:
            blocked = eventually_true(
                lambda: status if (status := client.status(master.address)).obstacle else None, what="posts are blocked"
            )
            before = silences_s(master, "sender")
            eventually_true(
                lambda: client.status(master.address).uptime_ms > blocked.uptime_ms + 1000, what="1 s passes"
            )
        assert silences_s(master, "sender") == before


def test_restored_cluster_expects_the_senders_in_its_log(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    tokens = {name: add_token(file, name, Role.WRITER) for name in ("web-1", "shop")}
    settings = {"tokens_file": str(file), "tuning": QUICK}
    backup = tmp_path / "backup.db"
    with running_cluster(tmp_path / "cluster", nodes=1, metrics=True, settings=settings) as cluster:
        with client_with(cluster, tokens["web-1"]) as web_1, client_with(cluster, tokens["shop"]) as shop:
            web_1.post("mark", headers=MARK)
            assert sum(map(len, shop.post_many(["replicad-mark"] * 2 * SPAN_RECORDS))) == 2 * SPAN_RECORDS
        assert (
            CommandLine.of(cluster).run("backup", f"--config={cluster.master.config_file}", f"--out={backup}").code == 0
        )
        cluster.stop()
        restore_all_nodes(cluster, backup)
        with client_of(cluster) as client:
            eventually_true(lambda: "sender_silent" in problems_of(client), what="the host is missed")
        assert silences_s(cluster.master, "sender").keys() == {"web-1"}


def test_only_an_admin_can_make_a_consumer_an_archiver(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    token = add_token(file, "reader", Role.READER)
    with (
        running_cluster(tmp_path / "cluster", nodes=1, settings={"tokens_file": str(file)}) as cluster,
        client_of(cluster) as admin,
        client_with(cluster, token) as reader,
    ):
        admin.add_consumer("offsite", "start", owner="reader")
        with pytest.raises(Forbidden):
            archiving.report_archiver(reader, "offsite", error="")
        with pytest.raises(Forbidden):
            reader.reset_consumer("offsite", archiver=True)
        program = archive_program(cluster, tmp_path, {"AUTH_TOKEN": token})
        run = ("run", "--once", "--consumer=offsite", "archive")
        assert "replicad-cli consumers reset offsite --archiver" in program.run(*run).err
        assert not admin.consumer("offsite").archiver

        CommandLine.of(cluster).succeeds("consumers", "reset", "offsite", "--archiver")
        program.succeeds(*run)


def test_archiver_is_reported_while_absent_or_failing(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    token = add_token(file, "archiver", Role.READER)
    other_token = add_token(file, "other", Role.READER)
    target = tmp_path / "archive"
    target.mkdir()
    settings = {"tokens_file": str(file), "tuning": QUICK}
    with (
        running_cluster(tmp_path / "cluster", nodes=1, metrics=True, settings=settings) as cluster,
        client_of(cluster) as client,
        client_with(cluster, other_token) as other,
    ):
        program = archive_program(cluster, tmp_path, {"AUTH_TOKEN": token})
        run = ("run", "--every=1s", str(target))
        client.add_consumer("archive", "start", owner="archiver")
        client.post("archived")
        assert program.run("run", "--once", str(target)).code == 0
        with pytest.raises(Forbidden):
            archiving.report_archiver(other, "archive", error="")
        with pytest.raises(NotFound):
            archiving.report_archiver(other, "invented", error="")
        assert not silences_s(cluster.master, "archiver")

        with program.started(*run):
            eventually_true(lambda: silences_s(cluster.master, "archiver"), what="the archiver reports")
        eventually_true(lambda: "archiver_down" in problems_of(client), what="its absence is reported")
        assert CommandLine.of(cluster).objects("status")[0]["verdict"]["reason"] == "archiver_down"

        size = client.status().size
        with program.started(*run) as archiver:
            eventually_true(lambda: not problems_of(client), what="it has recovered")
            assert client.status().size == size
            for directory in list(target.iterdir()):
                shutil.move(directory, tmp_path)
            assert archiver.wait(PATIENCE_S) == ExitCode.CONFIG

        def is_reported_despite_restarts() -> bool:
            assert program.run(*run).code == ExitCode.CONFIG
            return f"{target} does not contain" in problems_of(client).get("archiver_down", "")

        eventually_true(is_reported_despite_restarts, what="the crash loop is reported")
        client.remove_consumer("archive")
        eventually_true(lambda: not problems_of(client), what="the archiver is forgotten")


def test_unwritable_archive_is_reported_before_the_next_file_is_due(tmp_path: Path) -> None:
    target = tmp_path / "archive"
    target.mkdir()
    with (
        running_cluster(tmp_path / "cluster", nodes=1, settings={"tuning": QUICK}) as cluster,
        client_of(cluster) as client,
    ):
        program = archive_program(cluster, tmp_path)
        client.add_consumer("archive", "start")
        client.post("archived")
        assert program.run("run", "--once", str(target)).code == 0
        with program.started("run", "--every=2s", str(target)) as archiver:
            eventually_true(lambda: not client.consumer("archive").lag, what="no file is due")
            # Unlike permissions, this limit also applies to root.
            resource.prlimit(archiver.pid, resource.RLIMIT_FSIZE, (0, resource.RLIM_INFINITY))
            eventually_true(
                lambda: f"{target}/log=" in problems_of(client).get("archiver_down", ""), what="the write fails"
            )
            resource.prlimit(archiver.pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
            eventually_true(lambda: not problems_of(client), what="it has recovered")


def test_previous_release_runs_alongside(tmp_path: Path) -> None:
    if why := previous_release(tmp_path / "previous"):
        pytest.skip(why)
    command = ["env", "PYTHONPATH=release", sys.executable, "-P", "-m", "tests.support.tuned_node"]
    file = tmp_path / "tokens.yaml"
    token = add_token(file, "web-1", Role.WRITER)
    target = tmp_path / "archive"
    target.mkdir()
    settings = {"tokens_file": str(file)}
    with (
        running_cluster(tmp_path / "cluster", settings=settings, command=command, start=()) as cluster,
        client_of(cluster) as client,
        client_with(cluster, token) as web_1,
    ):
        for node in cluster.nodes:
            (node.directory / "release").symlink_to(ROOT if node == cluster.master else tmp_path / "previous")
        set_tuning(cluster.master.config_file, QUICK)
        cluster.start(timeout_s=PATIENCE_S)
        web_1.post("mark", headers=MARK)
        eventually_true(lambda: "sender_silent" in problems_of(client), what="the sender is reported")
        client.add_consumer("archive", "start")
        old_cli = CommandLine({**cluster.client_env(), "PYTHONPATH": str(tmp_path / "previous")}, cwd=tmp_path)
        assert all(row["can_restart"] for row in old_cli.objects("status"))

        cluster.kill(cluster.master.name)
        offset = client.post("after the failover").offset
        with archive_program(cluster, tmp_path).started("run", "--every=1s", str(target)):
            eventually_true(lambda: client.consumer("archive").position > offset, what="an old master serves it")
        assert offset in offsets_in(target)
