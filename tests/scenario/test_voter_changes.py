"""Test that after a voter list change, each new master has every record that the old voters acknowledged."""

from __future__ import annotations

from itertools import permutations

import pytest

from replicad.core.effects import State
from tests.support.core_cluster import ManualCluster

ALL = ("n1", "n2", "n3", "n4", "n5")


def three_of_five() -> ManualCluster:
    """A cluster of n1, n2 and n3 with two records. n4 and n5 are new nodes that no master has connected to yet."""
    cluster = ManualCluster(voters=5)
    cluster.configure("n1", "n2", "n3")
    for name in ("n2", "n3", "n1"):
        cluster.restart(name)
    cluster.connect()
    cluster.settle()
    cluster.post("kept", w=2)
    cluster.settle()
    return cluster


def restarted(cluster: ManualCluster, *connected: str) -> list[str]:
    """Restart the master with this config, connect it to these workers, and return the observed effects."""
    cluster.restart("n1")
    cluster.connect(*connected)
    return cluster.settle()


def opens(cluster: ManualCluster, *connected: str) -> bool:
    restarted(cluster, *connected)
    return cluster.master.machine.state is State.OPEN


def test_a_worker_is_added_without_a_vote_first_and_then_with_one() -> None:
    cluster = three_of_five()
    cluster.configure("n1", "n2", "n3", "n4", without_vote=["n4"])
    assert opens(cluster)
    assert cluster.sizes["n4"] == cluster.sizes["n1"]
    cluster.post("by three voters", w=3)
    assert "n1: answer #1: [0]@3 new, on 3" in cluster.settle()

    cluster.configure("n1", "n2", "n3", "n4")
    assert not opens(cluster, "n4"), "of the old list n1 alone is there"
    assert opens(cluster, "n2", "n4")
    cluster.connect("n3")
    cluster.settle()
    cluster.post("by four", w=4)
    assert "n1: answer #1: [0]@5 new, on 4" in cluster.settle(), "the start that did not open has begun nothing"


def test_a_dead_worker_is_removed_while_a_majority_of_the_old_list_is_up() -> None:
    cluster = three_of_five()
    cluster.configure("n1", "n3")
    assert opens(cluster, "n3")
    cluster.post("by two", w=2)
    assert cluster.settle() == ["n1: answer #1: [0]@3 new, on 2"]
    assert "kept" in cluster.ids("n3")


@pytest.mark.parametrize("order", list(permutations(("n2", "n4", "n5"))))
def test_two_of_three_voters_are_replaced_together_in_any_response_order(order: tuple[str, ...]) -> None:
    cluster = three_of_five()
    cluster.configure(*ALL, without_vote=["n2", "n3"])
    cluster.restart("n1")
    for name in order:
        cluster.connect(name)
        cluster.settle()
    assert cluster.master.machine.state is State.OPEN
    cluster.post("by the new", w=3)
    assert any("on 3" in line for line in cluster.settle())
    cluster.configure("n1", "n4", "n5")
    assert opens(cluster, "n5")
    assert all("kept" in cluster.ids(name) for name in ("n1", "n4", "n5"))


def test_missing_records_are_fetched_from_old_voters_before_new_voters_count() -> None:
    """The master uses the old voter list to find records that n2 and n3 acknowledged under another master."""
    cluster = three_of_five()
    cluster = cluster.restart_with_master("n2").connect("n3")
    cluster.settle()
    cluster.post("in the epoch of n2", w=2)
    cluster.settle()
    assert "in the epoch of n2" not in cluster.ids("n1")
    cluster = cluster.restart_with_master("n1")
    cluster.configure("n1", "n4", "n5")
    assert not opens(cluster, "n4", "n5")
    assert cluster.sizes["n4"] == 0
    cluster.configure(*ALL, without_vote=["n2", "n3"])
    assert opens(cluster, "n4", "n5", "n3")
    assert all("in the epoch of n2" in cluster.ids(name) for name in ("n1", "n4", "n5"))


def test_an_unfinished_change_and_the_next_one_both_apply_until_one_takes_effect() -> None:
    """n1 begins an epoch with n4, which stores its first record. Then n1 is restarted with n2 alone."""
    cluster = three_of_five()
    cluster.configure(*ALL, without_vote=["n2", "n3", "n5"])
    cluster.restart("n1")
    cluster.connect("n3", "n4")
    cluster.settle(but=["n2", "n3", "n4"])
    for _ in range(3):
        for name in ("n3", "n4"):
            cluster.deliver(name)
            cluster.disk(name)
            cluster.collect(name)
        cluster.disk("n1")
    cluster.configure("n1", "n2")
    assert not opens(cluster, "n2"), "the list n1, n4 may be in force"
    assert "n1, n4 may still be in force" in cluster.master.machine.detail
    cluster.configure("n1", "n2", "n4", without_vote=["n4"])
    assert opens(cluster, "n2", "n4")
    for message_id in ("a", "b"):  # with which it comes on the master's disk that the epoch has opened
        cluster.post(message_id, w=2)
        cluster.settle()
    cluster.configure("n1", "n2")
    assert opens(cluster, "n2")
