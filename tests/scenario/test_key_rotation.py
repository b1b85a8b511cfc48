"""Tests for live key rotation. A worker that does not have the new key must not delay posts, and must recover."""

from __future__ import annotations

import pytest

from replicad.core.effects import Reconfigured, State
from replicad.core.messages import AppendBatch, Refused
from replicad.errors import PeerError
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring
from replicad.log.tree import Tree
from tests.support.builders import CLUSTER, LogBuilder, keyring, messages, node_key, sealer
from tests.support.core_cluster import ManualCluster
from tests.support.script import following, master_log, stored

BOTH = keyring(n1=[node_key("n1", 2), node_key("n1")])
SECOND = sealer("n1", generation=2, seed=9)


def in_sync() -> ManualCluster:
    cluster = ManualCluster().connect()
    cluster.settle()
    cluster.post("before")
    cluster.settle()
    return cluster


def answers(lines: list[str]) -> list[str]:
    return [line.removeprefix("n1: answer ") for line in lines if "answer" in line]


def signed_by_the_second(cluster: ManualCluster) -> list[bool]:
    """For each batch of the master's, whether its second key has signed it."""
    found = []
    second = Keyring({"n1": [node_key("n1", 2)]})
    tree, last_epoch = Tree(), 0
    for batch in cluster.stores["n1"].read(0, max_bytes=1 << 40):
        _, after = check_batch(batch, tree=tree, last_epoch=last_epoch, cluster=CLUSTER, keyring=BOTH)
        try:
            check_batch(batch, tree=tree, last_epoch=last_epoch, cluster=CLUSTER, keyring=second)
            found.append(True)
        except PeerError:
            found.append(False)
        tree, last_epoch = after, batch.epoch
    return found


def test_a_master_signs_with_its_new_key_from_the_next_batch_on_in_the_same_epoch() -> None:
    cluster = in_sync()
    epoch = cluster.master.machine.epoch
    cluster.post("sealed, and on its way", w=3)
    for node in ("n2", "n3"):
        cluster.reconfigure(node, BOTH)
    cluster.reconfigure("n1", BOTH, SECOND)
    cluster.post("after", w=3)
    assert answers(cluster.settle()) == ["#2: [0]@2 new, on 3", "#3: [0]@3 new, on 3"]
    cluster.assert_in_sync()
    assert signed_by_the_second(cluster) == [False, False, False, True]
    assert (cluster.master.machine.epoch, cluster.master.machine.state) == (epoch, State.OPEN)


def test_a_master_reconfigured_without_a_key_keeps_its_key() -> None:
    cluster = in_sync()
    cluster.reconfigure("n1", BOTH, SECOND)
    for node in ("n2", "n3"):
        cluster.reconfigure(node, BOTH)
    cluster.reconfigure("n1", BOTH)
    cluster.post("after", w=3)
    cluster.settle()
    assert signed_by_the_second(cluster) == [False, False, True]


def test_worker_rejects_an_unknown_key_delays_no_majority_and_recovers_on_reload() -> None:
    cluster = in_sync()
    cluster.reconfigure("n2", BOTH)
    cluster.reconfigure("n1", BOTH, SECOND)
    cluster.post("w2", w=2)
    cluster.post("w3", w=3)
    assert answers(cluster.settle()) == ["#2: [0]@2 new, on 2"]
    assert cluster.sizes == {"n1": 4, "n2": 4, "n3": 2}
    refused = next(note for note in cluster.master.log_events if note.event == "refused")
    assert refused.fields == {"peer": "n3", "reason": "signature"}
    assert "if n1 has a new key, add its public key to this node's config and reload this node" in refused.text
    own = next(note for note in cluster["n3"].log_events if note.event == "refused")
    assert own.level == "error"

    cluster.connect("n3")  # the master dials again: nothing is taken from there before the reload
    cluster.settle()
    assert cluster.sizes["n3"] == 2

    cluster.reconfigure("n3", BOTH)
    cluster.connect("n3")
    assert answers(cluster.settle()) == ["#3: [0]@3 new, on 3"]
    cluster.assert_in_sync()


def test_a_worker_that_missed_the_rotation_catches_up_on_batches_of_both_keys() -> None:
    cluster = in_sync().cut("n3")
    cluster.post("old", w=2)
    cluster.settle()
    cluster.reconfigure("n2", BOTH)
    cluster.reconfigure("n1", BOTH, SECOND)
    cluster.post("new", w=2)
    cluster.settle()
    settled = keyring(n1=[node_key("n1", 2), node_key("n1", until=3)])
    for node in cluster.names:
        cluster.reconfigure(node, settled)
    cluster.connect("n3")
    cluster.settle()
    cluster.assert_in_sync()
    assert cluster.sizes["n3"] == 4


@pytest.mark.parametrize("until_short_by", [0, 1])
def test_an_opening_master_fetches_batches_of_a_former_key_only_up_to_its_limit(
    until_short_by: int,
) -> None:
    log = master_log(2)
    empty = stored(LogBuilder(), promised=(1, "n1"))
    cluster = ManualCluster(stores={"n1": empty.copy(), "n2": stored(log), "n3": empty.copy()})
    ring = keyring(n1=[node_key("n1", 2), node_key("n1", until=log.size - until_short_by)])
    for node, its_sealer in (("n1", SECOND), ("n2", None)):
        cluster.reconfigure(node, ring, its_sealer)
    cluster.connect("n2")
    cluster.settle()
    if not until_short_by:
        assert cluster.master.machine.state is State.OPEN
        assert cluster.sizes == {"n1": 4, "n2": 4, "n3": 0}
    else:
        assert cluster.master.machine.state is State.OPENING
        assert cluster.sizes == {"n1": 1, "n2": 3, "n3": 0}  # up to the batch that reaches beyond
        assert [note.fields["reason"] for note in cluster.master.log_events if note.event == "refused"] == ["revoked"]


@pytest.mark.parametrize("until", [0, 1, 3])
def test_forged_batch_of_a_stolen_key_beyond_until_is_rejected_and_changes_nothing(until: int) -> None:
    log = master_log(2)
    script = following(log)
    before = (script.machine.log.tip, script.machine.log.tree.root())
    stolen = keyring(n1=[node_key("n1", 2), node_key("n1", until=until)])
    script.feed(Reconfigured(script.machine.settings, stolen))
    forged = log.fork().add_messages(messages("forged")).batch
    script.receive("n1#1", AppendBatch(forged, 0))
    refused = script.last_sent
    assert isinstance(refused, Refused)
    assert refused.reason == "revoked"
    assert (script.machine.log.tip, script.machine.log.tree.root()) == before
    assert script.pending == type(script.pending)()
