"""Test erasure in combination with large batches, crashes, a compromised master and retention."""

from __future__ import annotations

import shutil
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from replicad.client import Client
from replicad.dev import DevCluster
from replicad.dev.status import status_of
from replicad.log.erasure import Orders
from replicad.storage.sqlite import SqliteStore
from tests.support.archives import restore_all_nodes
from tests.support.clocks import LIBRARY, running_with_clocks
from tests.support.commandline import CommandLine, read_lines
from tests.support.erasure import KEY, OTHER_KEY, erase_records, order_for, reconfigure, submit, wait_finished
from tests.support.nodes import PATIENT, TOKEN, running_cluster, verify_node
from tests.support.stored_blocks import stored_bytes
from tests.support.waiting import PATIENCE_S, eventually_true

ENABLED = PATIENT | {"erasure_keys": [KEY.public]}

# A node that takes every order for valid, and commits it without asking the others.
COMPROMISED_NODE = """
import runpy
from replicad.log.order_book import ErasureKeys
from replicad.server.services.erasure.orders import OrderKeeper

OrderKeeper._is_majority = lambda self, names: True
ErasureKeys.valid_signatures = lambda self, order: order.signatures or ("00000000:",)
runpy.run_module("replicad", run_name="__main__")
"""

# A node that holds back an erasure record, after all of its checks, until the test deletes a file.
PAUSING_NODE = """
import asyncio, pathlib, runpy
from replicad.server.services.context import NodeContext

async def append_later(self, messages, author, append=NodeContext.append_committed, **options):
    if messages.ids[0].startswith("replicad:erasure:"):
        paused = pathlib.Path(self.config.data_dir, "paused")
        paused.touch()
        while paused.exists():
            await asyncio.sleep(0.02)
    await append(self, messages, author, **options)

NodeContext.append_committed = append_later
runpy.run_module("replicad", run_name="__main__")
"""


def client_of(cluster: DevCluster) -> Client:
    return Client([node.address for node in cluster.nodes], token=TOKEN, timeout_s=PATIENCE_S)


@pytest.mark.slow
def test_large_erasure_survives_master_crash_backup_rebuild_and_catch_up(tmp_path: Path) -> None:
    """The orders exceed limits.payload, and the batches grow because the digests are longer than the payloads."""
    settings = ENABLED | {"limits": {"payload": "1KiB"}}
    with running_cluster(tmp_path / "cluster", settings=settings, rolled_back=["node-3"]) as cluster:
        first, second, third = cluster.nodes
        cli = CommandLine(cluster.client_env(), cwd=tmp_path)
        with client_of(cluster) as client:
            list(client.post_many(["canary"] * 25_000))
            key = KEY.write(tmp_path / "erasure.key")
            with cli.started("erase", "canary", "--reason=case 17", f"--signing-key={key}", "--yes") as erasing:
                read_lines(erasing.stdout, 25_000)
                eventually_true(lambda: status_of(cluster.layout, first).erasures > 0, what="an order is committed")
                cluster.kill(first.name)
                cluster.start(first.name)
                assert erasing.wait(PATIENCE_S) == 0
            cli.succeeds("backup", "--config", str(second.config_file), "--out", "backup")
            list(client.post_many(["kept"] * 1000))
            wait_finished(cluster, 3)
            cli.succeeds("verify", "backup", "--config", str(second.config_file))

            cluster.stop(third.name)
            shutil.rmtree(third.data_dir)
            cluster.start(third.name)
            wait_finished(cluster, 3)

            cluster.stop(second.name)
            assert cli.run("rebuild", "--config", str(second.config_file)).code == 0
            cluster.start(second.name)
            wait_finished(cluster, 3)
            assert [record.payload for record in client.list()] == [b""] * 25_000 + [b"kept"] * 1000
    for node in cluster.nodes:
        assert b"canary" not in stored_bytes(node.data_dir)
        assert verify_node(cluster, node).erased_records == 25_000


@pytest.mark.skipif(LIBRARY is None, reason="faketime is not installed")
def test_orders_outlive_their_erasure_records(tmp_path: Path) -> None:
    settings = ENABLED | {"failover": "manual", "retention": {"keep": "1d"}}
    with running_with_clocks(tmp_path / "cluster", settings) as clocks, clocks.client("node-1") as client:
        cluster = clocks.cluster
        first, _, third = cluster.nodes
        canary = client.get(client.post("canary", write_concern="all").id)
        cluster.kill(third.name)
        expired = erase_records(cluster, [canary])

        begin = clocks.advance(0.5)
        clocks.advance(1.1)
        clocks.wait_for_start_offset(begin)
        assert list(client.list(headers={"replicad:type": "erasure"})) == []
        CommandLine.of(cluster).succeeds("backup", f"--config={first.config_file}", f"--out={tmp_path}/backup")

        record = client.get(client.post("canary").id)
        erase_records(cluster, [record])
        cluster.start(third.name)
        wait_finished(cluster, 2)
        assert b"canary" not in stored_bytes(third.data_dir)
        assert client.get("replicad:erasure:2").offset > record.offset
        assert next(client.tail(record.offset)).erased
        eventually_true(lambda: submit(cluster, third, expired) == 1, what="node-3 knows the order that it never saw")
        cluster.stop()
        for node in cluster.nodes:
            assert verify_node(cluster, node).erased_records == 1

        # The backup and the public keys suffice, and the expired order is not committed again.
        restore_all_nodes(cluster, tmp_path / "backup")
        assert submit(cluster, first, expired) == 1
        wait_finished(cluster, 1)


@pytest.mark.slow
@pytest.mark.parametrize("forgery", ["unsigned", "altered", "foreign"])
def test_forged_order_is_never_committed(tmp_path: Path, forgery: str) -> None:
    with running_cluster(tmp_path, settings=ENABLED | {"failover": "manual"}) as cluster:
        master, *honest = cluster.nodes
        with client_of(cluster) as client:
            canary = client.get(client.post("canary").id)
            evidence = client.get(client.post("evidence").id)
            name = client.status().cluster
        order = order_for([evidence])
        forged = {
            "unsigned": order,
            "altered": replace(order, signatures=KEY.sign(order_for([canary]), name).signatures),
            "foreign": KEY.sign(order, "staging"),
        }[forgery]
        cluster.kill(master.name)
        compromised = DevCluster(cluster.layout, command=[sys.executable, "-c", COMPROMISED_NODE])
        compromised.start(master.name)
        submit(cluster, master, forged)
        eventually_true(
            lambda: all("erasure_untrusted" in repr(status_of(cluster.layout, node).problems) for node in honest),
            what="the workers reject the order",
        )
        assert all(status_of(cluster.layout, node).erasures == 0 for node in cluster.nodes)

        compromised.kill(master.name)
        with client_of(cluster) as client:
            client.promote(honest[0].address)
            cluster.start(master.name)
            erase_records(cluster, [canary])
            assert [record.payload for record in client.list()] == [b"", b"evidence"]
        assert all(b"evidence" in stored_bytes(node.data_dir) for node in cluster.nodes)


def test_key_removed_during_an_order_stops_no_node_and_erases_nothing(tmp_path: Path) -> None:
    with running_cluster(tmp_path, settings=ENABLED | {"failover": "manual"}) as cluster, client_of(cluster) as client:
        master, worker, absent = cluster.nodes
        canary = client.get(client.post("canary", write_concern="all").id)
        order = KEY.sign(order_for([canary]), client.status().cluster)
        cluster.kill(master.name, absent.name)
        DevCluster(cluster.layout, command=[sys.executable, "-c", PAUSING_NODE]).start(master.name)
        submit(cluster, master, order)
        paused = master.data_dir / "paused"
        eventually_true(paused.exists, what="the master is about to append the erasure record")
        reconfigure(cluster, erasure_keys=[])
        eventually_true(
            lambda: "erasure_pending" not in repr(status_of(cluster.layout, worker)),
            what="the worker no longer trusts the order",
        )
        paused.unlink()
        eventually_true(lambda: status_of(cluster.layout, worker).erasures == 1, what="the worker has the record")

        cluster.start(absent.name)  # it has never seen the order
        client.post("every node replicates", write_concern="all")
        eventually_true(
            lambda: all("order 1 is not signed" in repr(status_of(cluster.layout, node)) for node in cluster.nodes),
            what="every node declines to apply the order",
        )
        assert client.get(canary.id).payload == b"canary"

        reconfigure(cluster, erasure_keys=[KEY.public])
        wait_finished(cluster, 1)
        assert client.get(canary.id).erased


def test_record_blanked_by_the_master_is_never_acknowledged(tmp_path: Path) -> None:
    """The master has erased a record under a key that only it trusts. No node, archiver or restore goes along."""
    pytest.importorskip("pyarrow", reason="requires the `archive` extra")
    with running_cluster(tmp_path / "cluster", settings=ENABLED | {"failover": "manual"}) as cluster:
        master, honest, absent = cluster.nodes
        cli = CommandLine(cluster.client_env() | {"REPLICAD_ADDRESS": master.address}, cwd=tmp_path)
        cluster.kill(absent.name)
        with client_of(cluster) as client:
            client.add_consumer("archive", "start")
            evidence = client.get(client.post("evidence").id)
            forged = OTHER_KEY.sign(order_for([evidence]), client.status().cluster)
        cluster.stop(master.name)
        with closing(
            SqliteStore(master.data_dir, cluster=status_of(cluster.layout, honest).cluster, node=master.name)
        ) as store:
            store.store_orders([forged])
            store.erase(store.verified_append(evidence.offset), Orders([forged]))
        reconfigure(cluster, [master], erasure_keys=[KEY.public, OTHER_KEY.public])
        cluster.start(master.name)
        cluster.start(absent.name)

        eventually_true(
            lambda: "replication has stopped" in repr(status_of(cluster.layout, absent).problems),
            what="the node rejects the blanked record",
        )
        assert status_of(cluster.layout, absent).size <= evidence.offset
        assert b"evidence" in stored_bytes(honest.data_dir)

        archiver = CommandLine(
            cluster.client_env() | {"REPLICAD_ADDRESS": master.address}, cwd=tmp_path, module="replicad.cli.archive"
        )
        assert (
            "no order for it is signed" in archiver.run("run", "--once", f"--erasure-key={KEY.public}", "archive").err
        )
        assert not list(tmp_path.glob("archive/log=*/*/*.parquet"))

        cli.succeeds("backup", f"--config={master.config_file}", "--out=backup")
        cluster.stop()
        shutil.rmtree(honest.data_dir)
        assert (
            cli.fails(10, "restore", "backup", f"--config={honest.config_file}", "--no-orders", "--yes")["check"]
            == "erasure"
        )
