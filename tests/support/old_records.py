"""Seed a cluster's log with records in the release 0.1 format, which remain in the Merkle tree across upgrades."""

from __future__ import annotations

import time
from contextlib import closing
from dataclasses import replace

from replicad.dev import DevCluster
from replicad.dev.layout import CLUSTER
from replicad.log.record import epoch_record_id
from replicad.log.seal import Part
from replicad.log.tree import Tree
from replicad.storage.sqlite import SqliteStore
from tests.support.builders import messages, sealer
from tests.support.fake_master import signer_of

OLD_ID = "old"
OLD_PAYLOAD = b"by 0.1"
OLD_HEADERS = {"a": "b"}


def write_old_records(cluster: DevCluster) -> None:
    """Write an empty epoch record and a message, both with version 1 leaves, to the first node before it starts."""
    node = cluster.master
    node_sealer = replace(sealer(node.name, cluster=CLUSTER), sign=signer_of(node).sign)
    parts = [
        Part(messages(epoch_record_id(1), payloads=[b""]), f"node:{node.name}"),
        Part(messages(OLD_ID, payloads=[OLD_PAYLOAD], headers=[OLD_HEADERS]), "token"),
    ]
    tree = Tree()
    now_ms = int(1000 * time.time())
    appends = [node_sealer.seal([part], tree=tree, epoch=1, time_ms=now_ms, version=1) for part in parts]
    with closing(SqliteStore(node.data_dir, cluster=CLUSTER, node=node.name)) as store:
        store.set_promise(1, node.name, store.load().membership)
        store.append(appends, commit_size=0)
