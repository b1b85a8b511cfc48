"""Test erasure in combination with large batches, crashes, a compromised master, retention and the previous release."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import grpc
import pytest

from replicad.client import Client
from replicad.dev import DevCluster
from replicad.dev.status import status_of
from replicad.wire import rpcs
from tests.faults.release import on_previous_release, previous_release
from tests.support.clocks import LIBRARY, running_with_clocks
from tests.support.commandline import CommandLine
from tests.support.erasure import current_orders, distribute, erase_records, order_line, wait_finished
from tests.support.nodes import PATIENT, TOKEN, running_cluster, verify_node
from tests.support.stored_blocks import stored_bytes
from tests.support.waiting import PATIENCE_S, eventually_true

# A node that commits its orders without asking the others.
COMPROMISED_NODE = """
import runpy
from replicad.services.erasure.eraser import Eraser

async def confirm(self, name):
    return self.pending_digests

Eraser._pending_or_nothing = confirm
runpy.run_module("replicad", run_name="__main__")
"""


def client_of(cluster: DevCluster) -> Client:
    return Client([node.address for node in cluster.nodes], token=TOKEN, timeout_s=PATIENCE_S)


@pytest.mark.slow
def test_large_erasure_survives_master_crash_backup_rebuild_and_catch_up(tmp_path: Path) -> None:
    """The orders exceed limits.payload, and the batches grow because the digests are longer than the payloads."""
    settings = PATIENT | {"limits": {"payload": "1KiB"}}
    with running_cluster(tmp_path / "cluster", settings=settings, rolled_back=["node-3"]) as cluster:
        first, second, third = cluster.nodes
        cli = CommandLine(cluster.client_env(), cwd=tmp_path)
        with client_of(cluster) as client:
            list(client.post_many(["canary"] * 25_000))
            assert cli.run("erase", "canary", "--reason", "case 17", "--file", "orders", "--yes").code == 0
            distribute(cluster, (tmp_path / "orders").read_bytes())
            eventually_true(lambda: status_of(cluster.layout, first).erasures > 0, what="an order is committed")
            cluster.kill(first.name)
            cluster.start(first.name)
            cli.succeeds("backup", "--config", str(second.config_file), "--out", "backup")
            list(client.post_many(["kept"] * 1000))
            wait_finished(cluster)
            cli.succeeds("verify", "backup", "--config", str(second.config_file))

            cluster.stop(third.name)
            shutil.rmtree(third.data_dir)
            cluster.start(third.name)
            wait_finished(cluster)

            cluster.stop(second.name)
            assert cli.run("rebuild", "--config", str(second.config_file)).code == 0
            cluster.start(second.name)
            wait_finished(cluster)
            assert [record.payload for record in client.list()] == [b""] * 25_000 + [b"kept"] * 1000
    for node in cluster.nodes:
        assert b"canary" not in stored_bytes(node.data_dir)
        assert verify_node(cluster, node).erased_records == 25_000


@pytest.mark.slow
def test_erasure_spans_both_releases(tmp_path: Path) -> None:
    previous = tmp_path / "previous"
    if why := previous_release(previous):
        pytest.skip(why)
    with running_cluster(tmp_path / "cluster", nodes=2, settings=PATIENT, start=["node-2"]) as cluster:
        old, new = cluster.nodes
        on_previous_release(cluster, previous).start(old.name, timeout_s=PATIENCE_S)
        cluster.wait_open(whole=True, timeout_s=PATIENCE_S)
        old_cli = CommandLine(cluster.client_env() | {"PYTHONPATH": str(previous)}, cwd=previous)
        old_cli.succeeds("post", "-w", "all", "canary")
        CommandLine.of(cluster).succeeds("switchover", "--to", new.name)
        with client_of(cluster) as client:
            order = order_line(client.list(level="linearizable"))

        distribute(cluster, order, [new])
        eventually_true(
            lambda: "has not been confirmed by node-1" in repr(status_of(cluster.layout, new).problems),
            what="the order waits for the old node's file",
        )
        assert all(b"canary" in stored_bytes(node.data_dir) for node in cluster.nodes)

        distribute(cluster, order, [old])
        wait_finished(cluster)
        assert not any(b"canary" in stored_bytes(node.data_dir) for node in cluster.nodes)
        assert [row["erasures"] for row in old_cli.objects("status")] == [1, 1]

        # A client that does not know about erasure would overlook or undo it.
        with grpc.insecure_channel(new.address) as channel:
            status: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(rpcs.FULL_STATUS.path)
            with pytest.raises(grpc.RpcError, match="upgrade the client"):
                status(b"", metadata=(("authorization", f"Bearer {TOKEN}"),))


@pytest.mark.slow
@pytest.mark.skipif(LIBRARY is None, reason="faketime is not installed")
def test_orders_continue_after_retention_deletes_an_erasure_record(tmp_path: Path) -> None:
    settings = PATIENT | {"failover": "manual", "retention": {"keep": "1d"}}
    with running_with_clocks(tmp_path, settings) as clocks, clocks.client("node-1") as client:
        cluster = clocks.cluster
        erase_records(cluster, [client.get(client.post("canary").id)])
        cluster.kill("node-3")
        client.post("missed by node-3")
        begin = clocks.advance(0.5)
        clocks.advance(1.1)
        clocks.wait_for_start_offset(begin)
        assert list(client.list(headers={"replicad:type": "erasure"})) == []

        record = client.get(client.post("canary").id)
        distribute(cluster, current_orders(cluster) + order_line([record]))
        cluster.start("node-3")
        wait_finished(cluster)
        assert client.get("replicad:erasure:2").offset > record.offset
        assert next(client.tail(record.offset)).erased
    for node in cluster.nodes:
        assert verify_node(cluster, node).erased_records == 1


@pytest.mark.slow
def test_forged_order_is_never_committed(tmp_path: Path) -> None:
    with running_cluster(tmp_path, settings=PATIENT | {"failover": "manual"}) as cluster:
        master, *honest = cluster.nodes
        with client_of(cluster) as client:
            canary = client.get(client.post("canary").id)
            evidence = client.get(client.post("evidence").id)
        cluster.kill(master.name)
        distribute(cluster, order_line([evidence]), [master])
        compromised = DevCluster(cluster.layout, command=[sys.executable, "-c", COMPROMISED_NODE])
        compromised.start(master.name, wait=False)
        eventually_true(
            lambda: all("erasure_differs" in repr(status_of(cluster.layout, node).problems) for node in honest),
            what="the workers reject the order",
        )
        assert all(status_of(cluster.layout, node).erasures == 0 for node in cluster.nodes)

        compromised.kill(master.name)
        with client_of(cluster) as client:
            client.promote(honest[0].address)
            distribute(cluster, b"")
            cluster.start(master.name)
            erase_records(cluster, [canary])
            assert [record.payload for record in client.list()] == [b"", b"evidence"]
