"""Tests for election bugs reported in other systems. Each test cites the GitHub report and describes the failure."""

from __future__ import annotations

from dataclasses import replace

from replicad.core.effects import FrameArrived, Promote, Switchover, Unfit
from replicad.core.messages import Heartbeat, PreVoteReply, TimeoutNow
from tests.support.builders import NODES
from tests.support.core_cluster import STEP_S, TimedCluster, new_disk, running
from tests.support.script import AUTOMATIC, FAILOVER_S, WorkerScript, adjusted, master_log, stored


def with_n3_behind(**changes: object) -> TimedCluster:
    """Return a cluster in which n3 is down and is missing the committed record "kept"."""
    cluster = running(3, **changes)
    cluster.kill("n3")
    assert cluster.post("kept")
    return cluster


def test_nodes_with_different_epochs_respond_to_each_other() -> None:
    """etcd-io/etcd#8243: a node with an old term and the others ignored each other's pre-votes."""
    cluster = with_n3_behind()
    cluster.start("n1")
    assert list(cluster.after(2).values()) == [2]
    cluster.kill(*cluster.masters)
    cluster.start("n3")
    assert list(cluster.after(3).values()) == [3]


def test_a_node_with_a_high_epoch_and_a_short_log_does_not_block_the_last_master() -> None:
    """etcd-io/etcd#8501: during an upgrade to pre-votes, a high term and a long log blocked each other."""
    script = WorkerScript(node="n1", store=stored(master_log(5)), adjust=adjusted(**AUTOMATIC))
    script.start()
    asked_ms = script.machine.settings.uptime_ms(script.now)
    script.feed(FrameArrived("n2", PreVoteReply("n2", 9, "", 1, 1, granted=True, asked_ms=asked_ms)))
    assert script.tick(0.25) == ["become master above e9"]


def test_a_high_epoch_with_a_short_log_does_not_block_a_change_of_voters() -> None:
    """databendlabs/openraft#1796: a high term and a long log blocked each other while the voters changed."""
    cluster = TimedCluster(4, non_voters=frozenset({"n4"}))
    assert cluster.after(1.5) == {"n1": 1}
    cluster.kill("n3")
    assert cluster.post("kept")
    cluster.kill("n1")
    cluster.stores["n3"].set_promise(9, "n3")
    cluster.changes["non_voters"] = frozenset({"n1"})
    cluster.start("n2", "n4")
    assert cluster.after(3) == {}
    assert cluster["n2"].machine.epoch == cluster["n4"].machine.epoch == 1, "the former voters have granted no pre-vote"
    cluster.start("n3")
    assert list(cluster.after(2).values()) == [10]
    assert "n3" in cluster.holders("kept")


def test_a_bare_majority_elects_a_master_while_all_its_nodes_request_pre_votes() -> None:
    """rabbitmq/ra#439: a node that asked for pre-votes ignored the questions of the others."""
    cluster = running(5)
    cluster.kill("n1", "n2")
    assert cluster.after(1.25) == {"n3": 2}


def test_voters_grant_their_pre_votes_to_the_master_that_has_stepped_down() -> None:
    """hashicorp/raft#606: voters rejected the node that they still considered the leader."""
    cluster = running(priorities={"n2": 0, "n3": 0})
    cluster.partition("n1", "n2", "n3")
    assert cluster.after(1.3) == {}
    cluster.heal()
    assert cluster.after(1) == {"n1": 2}


def test_a_node_that_was_partitioned_does_not_depose_the_master() -> None:
    """etcd-io/etcd#9333: a node came back with a high term."""
    cluster = running()
    cluster.partition("n3", "n1")
    cluster.run(4)
    cluster.partition("n3", "n2")
    cluster.run(4)
    cluster.heal()
    assert cluster.after(1) == {"n1": 1}
    assert cluster.post("a", w=3)


def test_a_heartbeat_does_not_undo_a_switchover() -> None:
    """canonical/raft#203: the target asked for pre-votes, and a heartbeat made it a follower again."""
    script = WorkerScript(adjust=adjusted(**AUTOMATIC)).following()
    script.receive("n1#1", TimeoutNow(1))
    script.receive("n1#1", Heartbeat(0, 0))
    reply = PreVoteReply("n1", 1, "n1", 0, 0, granted=False)
    reply = replace(reply, asked_ms=script.machine.settings.uptime_ms(script.now))
    assert script.feed(FrameArrived("n1", reply)) == ["hang up n1#1: campaigning", "become master above e1"]


def test_a_master_whose_disk_hangs_is_replaced() -> None:
    """etcd-io/etcd#13527: the leader's ticks hung with its disk, and there were two leaders."""
    cluster = running()
    cluster["n1"].disk_hangs = True
    assert not cluster.post("a")
    assert cluster.after(3 * FAILOVER_S) == {"n1": 1}
    assert cluster.after(FAILOVER_S + 1) == {"n2": 2}


def test_two_emptied_nodes_do_not_start_a_new_log() -> None:
    """etcd-io/etcd#12227: two of three nodes lost their disks and began an empty cluster, and the third followed."""
    cluster = running()
    assert cluster.post("kept", w=3)
    cluster.start("n1", "n2", disk=new_disk())
    cluster["n3"].feed(Promote())
    assert cluster.after(11) == {}
    assert "--accept-data-loss" in cluster["n3"].machine.detail
    cluster["n1"].feed(Promote(accept_data_loss=True))
    assert cluster.after(2) == {"n1": 2}
    assert "data_loss_accepted" in cluster["n1"].logged_event_names
    assert cluster.holders("kept") == ["n1", "n2", "n3"]
    assert cluster.post("a", w=3)


def test_wiped_node_does_not_elect_node_missing_committed_records() -> None:
    """nats-io/nats-server#7038: acknowledged data was lost in this way."""
    cluster = with_n3_behind()
    cluster.kill("n1")
    cluster.start("n2", disk=new_disk())
    cluster.start("n3")
    assert cluster.after(5) == {}
    cluster.start("n1")
    assert cluster.after(2) == {"n1": 2}
    assert cluster.holders("kept") == ["n1", "n2", "n3"]


def test_late_heartbeats_cause_no_election() -> None:
    """nats-io/nats-streaming-server#629: heartbeats waited behind replicated data."""
    cluster = running()
    cluster.drops = lambda frame: isinstance(frame, Heartbeat)
    assert cluster.after(4 * FAILOVER_S) == {"n1": 1}


def test_two_candidates_that_do_not_see_each_other_do_not_compete_for_ever() -> None:
    """nats-io/nats-server#3943: all nodes were up, terms rose, and no node won."""
    cluster = running(5, priorities={"n4": 0, "n5": 0})
    cluster.kill("n1")
    cluster.partition("n2", "n3")
    for candidate, voter in (("n2", "n4"), ("n3", "n5")):  # the first vote was split
        cluster.stores[candidate].set_promise(2, candidate)
        cluster.stores[voter].set_promise(2, candidate)
        cluster.start(candidate, voter)
    elected = cluster.after(5)
    assert list(elected.values()) in ([3], [4])
    assert cluster.after(5) == elected


def test_the_majority_side_of_a_partition_elects_a_master_after_the_old_steps_down() -> None:
    """redis/redis#3306: the master and one sentinel were cut off, and the other side did not fail over."""
    cluster = running(5)
    for name in ("n1", "n2"):
        cluster.partition(name, "n3", "n4", "n5")
    assert cluster.after(FAILOVER_S) == {}
    assert cluster.after(1) == {"n3": 2}


def test_all_nodes_agree_on_one_master_after_all_have_restarted() -> None:
    """valkey-io/valkey#1322: the nodes disagreed about the master. Here, two of them ended as the master."""
    cluster = running()
    cluster.kill("n1")
    assert cluster.after(1.25) == {"n2": 2}
    cluster.start(*NODES[:3])
    assert cluster.after(3) == {"n2": 3}
    assert cluster.post("a", w=3)


def test_a_better_node_that_reaches_no_majority_does_not_block_the_others() -> None:
    """patroni/patroni#1054: a node that could not lead blocked the others, because it had more of the log."""
    cluster = running(5)
    cluster.partition("n1", "n4", "n5")
    assert cluster.post("kept", w=3)
    cluster.kill("n1", "n3")
    cluster.partition("n2", "n5")
    assert cluster.after(2) == {"n4": 2}
    assert cluster.holders("kept") == list(NODES)


def test_nodes_with_priority_0_report_the_command_that_makes_one_the_master() -> None:
    """patroni/patroni#2222: only a nofailover node was left, and the cluster never recovered."""
    cluster = running(priorities={"n2": 0, "n3": 0})
    cluster.kill("n1")
    assert cluster.after(6) == {}
    (note,) = (note for note in cluster["n3"].log_events if note.event == "failover_blocked")
    assert "`replicad-cli promote n3`" in note.text
    cluster["n3"].feed(Promote())
    assert cluster.after(0.5) == {"n3": 2}


def test_voters_that_have_just_heard_a_stopping_master_accept_its_successor() -> None:
    """apache/kafka#23168: after a clean stop, voters denied votes because they had just heard from the leader."""
    cluster = running()
    cluster["n1"].feed(Switchover(1, "n3", cluster.now + 2))
    assert cluster.after(0.5) == {"n3": 2}
    cluster.kill("n3")  # without a switchover, the end of its streams frees the voters
    assert list(cluster.after(FAILOVER_S - 0.25).values()) == [3]


def test_stopping_node_rejects_a_switchover_immediately() -> None:
    """etcd-io/etcd#15702: members were stopped in turn, and the second needed 7 s to hand over."""
    cluster = running()
    cluster["n1"].feed(Switchover(1, "n2", cluster.now + 2))
    cluster["n2"].feed(Unfit("it is stopping"))
    assert cluster.after(3 * STEP_S) == {"n1": 1}
    assert any(line.startswith("switchover #1 failed: rejected by n2") for line in cluster["n1"].lines)
