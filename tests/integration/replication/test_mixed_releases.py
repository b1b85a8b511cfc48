"""Test that nodes and clients interoperate with the previous release, as required for a rolling upgrade."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import grpc
import pytest

from replicad import __version__
from replicad.client import Client
from replicad.dev import DevCluster
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from tests.faults.release import on_previous_release, previous_release
from tests.support.commandline import CommandLine
from tests.support.nodes import PATIENT, TOKEN, edit_config, reload, running_cluster, verify_node
from tests.support.waiting import PATIENCE_S


def check_mixed_queries(cluster: DevCluster) -> None:
    """Check that no client combines the field matching of the old node-1 with that of the new node-2."""
    addresses = [node.address for node in cluster.nodes]
    with Client(addresses, token=TOKEN, timeout_s=PATIENCE_S) as client:
        counts = client.count("user:anna", level="linearizable")
        assert (counts.total, counts.explanation.query_version) == (1, 1)
    with Client(addresses, token=TOKEN, timeout_s=PATIENCE_S) as client:
        assert [record.extracted for record in client.list(text="anna", extract="=(?P<a>.*)")] == [{"a": "Anna"}]

    with grpc.insecure_channel(addresses[1]) as channel:
        method = channel.unary_unary(rpcs.COUNT.path, pb.CountRequest.SerializeToString, pb.CountResponse.FromString)
        count = partial(method, metadata=(("authorization", f"Bearer {TOKEN}"),), timeout=PATIENCE_S)
        match = pb.Filter(query="user:anna")
        whole = count(pb.CountRequest(filter=match))
        assert whole.total == 1
        with pytest.raises(grpc.RpcError, match="could mix the results"):
            count(pb.CountRequest(filter=match, from_offset=1, before_offset=whole.size, min_offset=whole.size - 1))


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
        check_mixed_queries(cluster)

        # The releases report this problem in different fields of the status.
        for member in cluster.nodes:
            edit_config(member, limits={"payload": "2MiB"})
        asyncio.run(reload(cluster, "node-1", "node-2"))
        for cli in (new_cli, old_cli):
            rows = cli.objects("status")
            assert [row["version"] == __version__ for row in rows] == [False, True]
            assert [row["problems"].count("needs_restart") for row in rows] == [1, 1]

        cluster.stop("node-1")
        cluster.start("node-1", timeout_s=PATIENCE_S)
        new_cli.succeeds("post", "-w", "all", "upgraded")
        assert len(old_cli.objects("list", "user:anna", "--last", "1")) == 1
    assert verify_node(cluster, cluster.node("node-1")).ok
