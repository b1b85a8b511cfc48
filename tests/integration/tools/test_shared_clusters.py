"""Test that faults injected into a shared test cluster do not affect later tests."""

from __future__ import annotations

from replicad.client import Client
from tests.support.nodes import events
from tests.support.shared_clusters import SharedClusters, reset_cluster, statuses
from tests.support.waiting import PATIENCE_S, eventually_true


def test_the_next_test_finds_an_empty_quarantine(clusters: SharedClusters) -> None:
    cluster = clusters.take(settings={"failover": "manual"})
    before = events(cluster.master).count("quarantined")
    with Client(cluster.master.address, token=cluster.layout.token, timeout_s=PATIENCE_S) as client:
        cluster.kill("node-2", "node-3")
        client.post("only on node-1", write_concern=1)
    cluster.kill("node-1")
    cluster.start("node-2", "node-3", timeout_s=PATIENCE_S)
    with Client(cluster.node("node-2").address, token=cluster.layout.token, timeout_s=PATIENCE_S) as client:
        client.promote(cluster.node("node-2").address)

    reset_cluster(cluster, {node.name: node.config_file.read_text() for node in cluster.nodes}, {})
    assert events(cluster.master).count("quarantined") == before + 1
    assert list(cluster.master.data_dir.glob("quarantine/*")) == []
    eventually_true(
        lambda: not any(each.quarantined for each in statuses(cluster)), what="the nodes have counted again"
    )
