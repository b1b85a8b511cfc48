"""Tests for cluster membership: the first epoch, log IDs, new disks, new voters and removed nodes."""

from __future__ import annotations

import pytest

from replicad.core.effects import Promote
from replicad.log.state import Membership
from tests.support.core_cluster import LOG_ID, STEP_S, TimedCluster, new_disk, running


def test_empty_nodes_without_init_wait_and_name_the_command() -> None:
    cluster = TimedCluster()
    cluster.start("n1", disk=new_disk())
    assert cluster.after(11) == {}
    assert all("replicad-cli init" in node.machine.detail for node in cluster.nodes.values())


def test_an_empty_node_does_not_advise_init_while_a_voter_may_have_a_log() -> None:
    cluster = TimedCluster()
    cluster.kill("n1")
    cluster.after(11)
    assert cluster["n2"].machine.detail.endswith(
        "no reachable node has a log: start n1 with this node listed under `nodes`"
    )


def test_a_new_cluster_waits_for_all_voters_also_after_a_failed_promotion() -> None:
    cluster = TimedCluster()
    cluster.kill("n3")
    cluster["n1"].feed(Promote(accept_data_loss=True))
    assert cluster.after(11) == {}
    assert "a new cluster requires all configured voters; no response from n3" in cluster["n1"].machine.detail
    cluster.start("n3")
    assert cluster.after(1) == {"n1": 1}


@pytest.mark.parametrize("crashing", [["n1"], ["n2", "n3"], ["n1", "n2", "n3"]], ids="+".join)
def test_a_new_cluster_opens_after_a_crash_at_any_step(crashing: list[str]) -> None:
    was_open = False
    for steps in range(4, 22):
        cluster = TimedCluster(automatic_failover=False)
        cluster.run(steps * STEP_S)
        was_open = bool(cluster.masters)
        cluster.start(*crashing)
        assert list(cluster.after(3)) == ["n1"], steps
        assert {node.store.load().membership for node in cluster.nodes.values()} == {Membership(LOG_ID)}, steps
    assert was_open


def test_new_cluster_takes_no_new_epoch_for_each_rejection_of_its_first_record() -> None:
    cluster = TimedCluster()
    cluster["n2"].full = cluster["n3"].full = True
    assert cluster.after(3) == {}
    assert cluster["n1"].machine.epoch == 1
    cluster["n2"].full = cluster["n3"].full = False
    assert cluster.after(2) == {"n1": 2}


def test_two_initialized_nodes_start_one_log() -> None:
    cluster = TimedCluster()
    cluster.start("n2", disk=new_disk(LOG_ID + 1))
    assert len(cluster.after(5)) == 1
    assert cluster.post("a", w=3)


def test_a_node_initialized_by_mistake_joins_the_existing_log() -> None:
    cluster = running(automatic_failover=False)
    cluster.start("n1", disk=new_disk(LOG_ID + 1))
    assert cluster.after(3) == {}
    assert "cannot create a new log" in cluster["n1"].machine.detail
    cluster["n2"].feed(Promote())
    assert cluster.after(2) == {"n2": 2}
    assert cluster.stores["n1"].load().membership == Membership(LOG_ID)


def test_a_node_of_another_log_neither_follows_nor_deposes_the_master() -> None:
    cluster = running()
    cluster.stores["n3"].set_promise(1_000_001, "n3", Membership(LOG_ID + 1))
    cluster.start("n3")
    assert cluster.after(3) == {"n1": 1}
    assert not cluster.post("a", w=3)
    assert "reset --follow" in cluster["n3"].machine.detail


def test_restored_nodes_open_with_manual_failover() -> None:
    cluster = running(automatic_failover=False)
    for name in ("n1", "n2", "n3"):
        cluster.stores[name].set_promise(1000, "n2" if name == "n2" else "", Membership(LOG_ID + 1))
        cluster.start(name)
    assert cluster.after(1) == {"n2": 1001}


@pytest.mark.parametrize("voters", [2, 3, 5])
def test_a_node_with_a_new_disk_counts_again_without_a_new_epoch(voters: int) -> None:
    cluster = running(voters)
    cluster.start("n2", disk=new_disk())
    assert cluster.after(1) == {"n1": 1}
    assert cluster["n2"].logged_event_names == ["partial", "following", "whole"]
    assert cluster.post("a", w=voters)


def test_a_master_whose_workers_lost_their_disks_commits_only_with_accept_data_loss() -> None:
    cluster = running(automatic_failover=False)
    cluster.start("n2", "n3", disk=new_disk())
    cluster.run(1)
    cluster.start("n2", "n3")  # they have the log now, and stay partial
    cluster.run(1)
    assert not cluster.post("a")
    cluster["n1"].feed(Promote(accept_data_loss=True))
    assert cluster.after(1.5) == {"n1": 2}
    assert cluster.post("b", w=3)


@pytest.mark.parametrize("voters", [2, 3, 5])
def test_single_node_keeps_voter_list_until_new_voters_are_recovered(voters: int) -> None:
    cluster = running(1)
    cluster.voters = voters
    new = list(cluster.stores)[1:voters]
    cluster.start("n1", *new)
    for name in new:
        cluster[name].disk_hangs = True
    assert cluster.after(2) == {"n1": 2}
    assert cluster.post("a", w=1)
    assert not cluster.post("b", w=2)
    for name in new:
        cluster[name].disk_hangs = False
    assert cluster.after(2) == {"n1": 3}
    assert cluster.post("c", w=voters)


def test_a_removed_node_stops_and_a_node_that_is_not_added_yet_waits() -> None:
    cluster = running(4, unhealthy_s=3.0)
    cluster.voters = 3
    cluster.start("n1", "n2", "n3")
    cluster.voters = 5
    cluster.start("n5")
    assert list(cluster.after(4).values()) == [2]
    assert cluster["n4"].lines[-1] == "stop: removed"
    assert cluster["n5"].role_change is None


def test_a_node_that_only_a_minority_does_not_know_keeps_running() -> None:
    cluster = running(unhealthy_s=3.0)
    cluster.kill("n1")
    cluster.voters = 2
    cluster.start("n2")
    cluster.run(5)
    assert "rejected by n2" in cluster["n3"].machine.detail
    assert cluster["n3"].role_change is None


@pytest.mark.parametrize("automatic", [False, True])
def test_voter_whose_own_epoch_never_started_costs_one_epoch(automatic: bool) -> None:
    cluster = running(automatic_failover=automatic)
    cluster.stores["n3"].set_promise(7, "n3")
    cluster.start("n3")
    assert cluster.after(3) == {"n1": 8}
    assert cluster.post("a", w=3)
