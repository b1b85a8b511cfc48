"""Snapshot and roll back the data directories of real nodes, for testing rollback detection."""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing
from itertools import permutations

from replicad.dev import DevCluster, DevNode
from replicad.log.state import Stamps
from replicad.storage.sqlite.state import stored_stamps
from tests.support.waiting import PATIENCE_S, eventually_true


def stamps_of(node: DevNode) -> Stamps:
    """Return the rollback counters stored on the node's disk. The node may be running."""
    uri = f"{(node.data_dir / 'log.db').as_uri()}?mode=ro"
    with closing(sqlite3.connect(uri, uri=True, timeout=PATIENCE_S)) as database:
        return stored_stamps(database)


def wait_for_peer_counters(cluster: DevCluster, *, above: int) -> None:
    """Wait until every node has stored a rollback counter greater than ``above`` for each of its peers."""

    def lowest_peer_counter() -> int:
        return min(stamps_of(node).heard.get(other.name, 0) for node, other in permutations(cluster.nodes, 2))

    eventually_true(lambda: lowest_peer_counter() > above, what="all nodes have stored their peers' rollback counters")


def take_snapshots(cluster: DevCluster) -> int:
    """Kill all nodes, copy their data directories and restart them. Return the highest rollback counter copied."""
    peer_count = len(cluster.nodes) - 1
    eventually_true(
        lambda: all(len(stamps_of(node).excused) == peer_count for node in cluster.nodes),
        what="all nodes have contacted each other",
    )
    cluster.kill()  # leaves the WAL in place, as a snapshot of a running machine would
    highest = 0
    for node in cluster.nodes:
        shutil.copytree(node.data_dir, node.directory / "snapshot")
        stamps = stamps_of(node)
        highest = max(highest, stamps.own, *stamps.excused.values())
    cluster.start(timeout_s=PATIENCE_S)
    return highest


def roll_back(node: DevNode) -> None:
    """Replace a stopped node's data directory with its snapshot."""
    shutil.rmtree(node.data_dir, ignore_errors=True)  # the directory itself may be a mount point
    shutil.copytree(node.directory / "snapshot", node.data_dir, dirs_exist_ok=True)
