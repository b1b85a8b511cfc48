"""Test that nodes and clients interoperate with the previous release, as required for a rolling upgrade."""

from __future__ import annotations

import asyncio
import sys
from functools import partial
from pathlib import Path

import grpc
import pytest

from replicad import __version__
from replicad.dev import DevCluster
from replicad.search.index.splits import SPLIT_NAME
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from tests.faults.release import ROOT, on_previous_release, previous_release
from tests.support.commandline import CommandLine, read_lines
from tests.support.nodes import PATIENT, TOKEN, edit_config, reload, running_cluster, verify_node
from tests.support.waiting import PATIENCE_S, eventually_true

WITH_OTHER_RULES = """\
from replicad.__main__ import main
from replicad.config import digests
digests.QUERY_VERSION += 1
raise SystemExit(main())
"""


def count_in_parts(address: str, match: pb.Filter) -> int:
    """Count like a stock gRPC client that continues a result, and return the total after the first record."""
    with grpc.insecure_channel(address) as channel:
        method = channel.unary_unary(rpcs.COUNT.path, pb.CountRequest.SerializeToString, pb.CountResponse.FromString)
        count = partial(method, metadata=(("authorization", f"Bearer {TOKEN}"),), timeout=PATIENCE_S)
        size = count(pb.CountRequest(filter=match, level=pb.LEVEL_LINEARIZABLE)).size
        return int(count(pb.CountRequest(filter=match, from_offset=1, before_offset=size, min_offset=size - 1)).total)


def check_mixed_queries(cluster: DevCluster, *clis: CommandLine) -> None:
    """Check that the nodes of both releases give the same results to the clients of both, and to stock gRPC clients."""
    for node in cluster.nodes:
        for cli in clis:
            options = ("--address", node.address, "--level", "linearizable")
            [record] = cli.objects("list", "user:anna", "--extract", "=(?P<a>.*)", *options)
            assert record["extracted"] == {"a": "Anna"}
            [counts] = cli.objects("count", "user:anna", "--every", "1y", *options)
            assert [(row["time"][4:10], row["count"]) for row in counts["rows"]] == [("-01-01", 1)]
            assert "stream typo contains no" in cli.run("count", "--stream", "typo", *options).err

        assert count_in_parts(node.address, pb.Filter(query="user:anna", checks_query_version=True)) == 1


def splits_of(cluster: DevCluster) -> set[str]:
    return {path.name for path in cluster.master.data_dir.glob("*/*") if SPLIT_NAME.fullmatch(path.name)}


def test_rolling_upgrade(tmp_path: Path) -> None:
    previous = tmp_path / "previous"
    if why := previous_release(previous):
        pytest.skip(why)
    with running_cluster(tmp_path / "cluster", nodes=2, settings=PATIENT, start=["node-2"]) as cluster:
        on_previous_release(cluster, previous).start("node-1", timeout_s=PATIENCE_S)
        cluster.wait_open(whole=True, timeout_s=PATIENCE_S)
        new_cli = CommandLine.of(cluster)
        old_cli = CommandLine(cluster.client_env() | {"PYTHONPATH": str(previous)}, cwd=previous)

        new_cli.succeeds("post", "-w", "all", "--id", "old-master", "x")
        new_cli.succeeds("switchover", "--to", "node-2")
        old_cli.succeeds("post", "-w", "all", "--id", "new-master", "x")
        for cli, node in ((new_cli, "node-1"), (old_cli, "node-2")):
            records = cli.objects("list", "--level", "local", "--address", cluster.node(node).address)
            assert [record["id"] for record in records] == ["old-master", "new-master"]

        new_cli.succeeds("post", "-w", "all", "user=Anna")
        check_mixed_queries(cluster, new_cli, old_cli)

        for member in cluster.nodes:
            edit_config(member, limits={"payload": "2MiB"})
        asyncio.run(reload(cluster, "node-1", "node-2"))
        for cli in (new_cli, old_cli):
            rows = cli.objects("status")
            assert [row["version"] == __version__ for row in rows] == [False, True]
            assert [row["problems"].count("needs_restart") for row in rows] == [1, 1]

        with old_cli.started("tail", "--stream=tenant", "--address", cluster.node("node-1").address) as tail:
            new_cli.succeeds("post", "--stream=tenant", "before the upgrade")
            assert "before the upgrade" in read_lines(tail.stdout, 1)[0]
            cluster.stop("node-1")
            cluster.start("node-1", timeout_s=PATIENCE_S)
            new_cli.succeeds("post", "--stream=tenant", "-w", "all", "upgraded")
            assert "upgraded" in read_lines(tail.stdout, 1)[0]
        assert len(old_cli.objects("list", "user:anna", "--last", "1")) == 1
    assert verify_node(cluster, cluster.node("node-1")).ok


def test_running_node_keeps_its_index_when_its_code_is_replaced(tmp_path: Path) -> None:
    """A package upgrade replaces the modules that a running node starts by name, and may have moved them."""
    installed = tmp_path / "installed"
    if why := previous_release(installed):
        pytest.skip(why)
    with running_cluster(tmp_path / "cluster", nodes=1, settings=PATIENT, start=[]) as cluster:
        old_cluster = on_previous_release(cluster, installed)
        old_cluster.start("node-1", timeout_s=PATIENCE_S)
        cluster.wait_open(whole=True, timeout_s=PATIENCE_S)
        cli = CommandLine.of(cluster)
        cli.succeeds("post", "--lines", stdin=b"user=Anna\n" * 5000)
        eventually_true(lambda: splits_of(cluster), what="the records are indexed")
        cluster.stop("node-1")
        old_cluster.start("node-1", timeout_s=PATIENCE_S)  # without search processes, which start on demand
        cluster.wait_open(whole=True, timeout_s=PATIENCE_S)
        splits = splits_of(cluster)

        (installed / "replicad").rename(installed / "replaced")
        (installed / "replicad").symlink_to(ROOT / "replicad")

        # The old node now starts a process in vain for every step, which is slow on a busy machine.
        count = ("count", "user:anna", "--timeout", f"{PATIENCE_S:g}s")
        assert cli.objects(*count)[0]["total"] == 5000
        assert "if replicad was upgraded, restart the node" in cluster.master.log_file.read_text()
        cli.succeeds("post", "user=Anna")
        assert cli.objects(*count)[0]["total"] == 5001
        assert splits_of(cluster) == splits


def test_client_that_could_mix_matching_rules_is_rejected(tmp_path: Path) -> None:
    def is_rejected() -> bool:
        try:
            count_in_parts(cluster.master.address, pb.Filter())
        except grpc.RpcError as error:
            return "could mix the results" in str(error)
        return False

    with running_cluster(tmp_path, nodes=2, settings=PATIENT, start=["node-1"]) as cluster:
        DevCluster(cluster.layout, command=[sys.executable, "-c", WITH_OTHER_RULES]).start(
            "node-2", timeout_s=PATIENCE_S
        )
        CommandLine.of(cluster).succeeds("post", "-w", "all", "x")
        eventually_true(is_rejected, what="node-1 has learned of the difference")
        assert count_in_parts(cluster.master.address, pb.Filter(checks_query_version=True)) == 1
