"""Tests for a switchover on the old master: rejecting posts, sending TimeoutNow, and stepping down or aborting."""

from __future__ import annotations

import pytest

from replicad.core.effects import FrameArrived, State
from replicad.core.health import Observed, Report
from replicad.core.messages import Ack, Prepare, PreVote, Refused, Truncated
from tests.support.builders import CLUSTER
from tests.support.script import MasterScript, opened, promise_up_to


def with_work() -> MasterScript:
    """An open master with a batch that is being written and sent."""
    script = opened()
    script.post("a", w=3)
    return script


def test_timeout_now_is_sent_only_when_the_target_has_the_whole_log() -> None:
    script = with_work()
    assert script.switchover(7, "n2") == ["state handing-over"]
    assert script.acks("n2", 2) == []  # it is not on our own disk yet
    assert script.disk() == ["n2 < timeout now in e1"]
    assert script.acks("n2", 2) == []  # once is enough


def test_new_posts_are_rejected_and_pending_ones_are_acknowledged() -> None:
    script = with_work()
    script.switchover(7, "n2")
    assert script.post("b") == ["answer #2: all UNAVAILABLE applied=no"]
    script.disk()
    script.acks("n2", 2)
    assert script.acks("n3", 2) == ["answer #1: [0]@1 new, on 3"]


def test_queued_posts_outside_a_batch_are_rejected_not_lost() -> None:
    script = opened(unstored_batches=1)
    script.post("a")
    script.post("b")  # waits for the first batch
    assert script.switchover(7, "n2") == [
        "state handing-over",
        "answer #2: [0] UNAVAILABLE applied=no",
    ]
    assert script.machine.log.tip == 2


def test_a_higher_epoch_of_the_target_ends_the_switchover() -> None:
    script = opened()
    assert script.switchover(7, "n2") == ["state handing-over", "n2 < timeout now in e1"]
    assert script.receive_inbound("n2#1", Prepare(CLUSTER, "n2", 2)) == [
        "hang up n2#1: busy",
        "switchover #7 to n2",
        "state deposed",
        "hang up n2: deposed",
        "hang up n3: deposed",
        "become worker, 2 to n2",
    ]


def test_a_higher_epoch_reported_by_a_worker_ends_the_switchover() -> None:
    script = opened()
    script.switchover(7, "n2")
    lines = script.receive("n3", Refused("epoch", "epoch 2 is promised to n2", 2, "n2"))
    assert "switchover #7 to n2" in lines
    assert lines[-1] == "become worker, 2 to n2"


def test_a_target_that_ends_its_stream_to_campaign_is_not_lost() -> None:
    script = opened()
    script.switchover(7, "n2")
    assert script.down("n2", "is changing roles") == []
    assert script.machine.state is State.HANDING_OVER


def test_a_target_that_reconnects_gets_timeout_now_again() -> None:
    """The stream broke before TimeoutNow arrived. Without another one, no node would lead until the deadline."""
    script = opened()
    script.switchover(7, "n2")
    script.down("n2")
    script.up("n2")
    assert script.receive("n2", promise_up_to(script, "n2")) == ["n2 < truncate 1"]
    assert script.receive("n2", Truncated(1)) == ["n2 < timeout now in e1"]
    assert script.acks("n2", 1) == []


def test_target_that_rejects_ends_the_switchover_immediately() -> None:
    script = opened()
    script.switchover(7, "n2")
    assert script.receive("n2", Refused("unfit", "n2 is not to be the master: no room", 1, "n1")) == [
        "switchover #7 failed: rejected by n2: n2 is not to be the master: no room; n1 is still the master",
        "state open",
        "hang up n2: unfit",
    ]
    assert script.receive("n3", Refused("cluster", "of another", 1, "n1")) == ["hang up n3: cluster"]


def test_losing_the_target_before_it_catches_up_ends_the_switchover() -> None:
    script = with_work()
    script.switchover(7, "n2")
    lines = script.down("n2")
    assert lines == [
        "switchover #7 failed: lost connection to n2: connection lost; n1 is still the master",
        "state open",
    ]
    assert script.post("b")[0].startswith("disk: store")


def test_the_deadline_ends_the_switchover() -> None:
    script = opened()
    script.switchover(7, "n2", within_s=1.0)
    assert script.machine.wake_at() <= script.now + 1.0
    lines = script.tick(1.0)
    assert lines[-2:] == [
        "switchover #7 failed: n2 did not become the master in time; n1 is still the master",
        "state open",
    ]


def test_a_failed_switchover_on_a_full_disk_leaves_the_master_read_only() -> None:
    script = with_work()
    script.full = True
    script.switchover(7, "n2")
    assert script.disk() == []
    assert script.acks("n2", 2) == ["n2 < timeout now in e1"]
    assert "state read-only" in script.receive("n2", Refused("unfit", "it is stopping", 1, "n1"))
    assert script.post("b") == ["answer #2: all STORAGE_FULL applied=no"]
    script.full = False
    assert "disk: store 1..2 e1 commit=1" in script.tick(1.0)
    assert script.disk() == ["state open"]
    assert script.post("b")[0] == "disk: store 2..3 e1 commit=2"


def test_another_command_that_makes_the_target_the_master_is_reported() -> None:
    script = with_work()
    script.switchover(7, "n2")
    lines = script.receive_inbound("n2#1", Prepare(CLUSTER, "n2", 2))  # promoted, before it had all
    why = "this master's epoch 1 is superseded: epoch 2 is promised to n2"
    assert f"switchover #7 failed: the switchover was interrupted: {why}" in lines
    assert "answer #1: all OUTCOME_UNKNOWN applied=unknown" in lines


def test_without_a_name_the_target_is_the_worker_with_the_most_records() -> None:
    script = with_work()
    script.disk()
    script.acks("n3", 2)
    assert script.switchover(7) == ["state handing-over", "n3 < timeout now in e1"]


@pytest.mark.parametrize(
    ("priorities", "n3", "chosen"),
    [
        ({"n2": 100}, Ack(2, 0), "n2"),
        ({}, Ack(2, 0), "n3"),
        ({"n3": 0}, Ack(2, 0), "n2"),
        ({"n3": 100}, Ack(2, 0, unfit=True), "n2"),
    ],
)
def test_switchover_stop_and_status_choose_the_same_successor(priorities: dict[str, int], n3: Ack, chosen: str) -> None:
    """n2 is one record behind."""
    script = opened(priorities=priorities, automatic_failover=True)
    script.post("a")
    script.disk()
    script.receive("n3", n3)
    assert script.machine.switchover_target == chosen
    assert script.machine.successor == ("" if n3.unfit else chosen)  # without n3, n2 has no majority
    script.switchover(7)
    assert script.machine.detail == f"switchover to {chosen} in progress"


def test_a_worker_with_priority_0_takes_over_only_if_it_is_named() -> None:
    script = opened(priorities={"n2": 0})
    script.down("n3")
    assert script.switchover(7) == ["switchover #7 failed: all healthy workers have priority 0; specify one of: n2"]
    assert script.switchover(8, "n2") == ["state handing-over", "n2 < timeout now in e1"]


def test_invalid_switchover_targets_are_rejected() -> None:
    script = opened()
    script.down("n2")
    (line,) = script.switchover(7, "n2")
    assert (
        line
        == "switchover #7 failed: n2 is not connected and healthy (n2 is UNHEALTHY, 0 records behind: connection lost)"
    )
    (line,) = script.switchover(8, "n9")
    assert line == "switchover #8 failed: 'n9' is not a voting worker; use one of: n2, n3"
    script.down("n3")
    (line,) = script.switchover(9)
    assert line.startswith("switchover #9 failed: no voting worker is connected and healthy")
    assert script.machine.state is State.OPEN


def test_opening_master_rejects_a_switchover() -> None:
    script = MasterScript()
    script.start()
    (line,) = script.switchover(7, "n2")
    assert line.startswith("switchover #7 failed: n1 is not an active master (opening)")


# --- other nodes that connect to a master -----------------------------------------------------------------------


def test_master_responds_to_pre_vote() -> None:
    script = opened()
    assert script.receive_inbound("n2#1", PreVote(CLUSTER, "n2")) == [
        "n2#1 < pre-vote reply of n1: 1 to n1, e1 size=1, leads"
    ]
    script.switchover(7, "n2")
    assert script.receive_inbound("n2#1", PreVote(CLUSTER, "n2")) == ["n2#1 < pre-vote reply of n1: 1 to n1, e1 size=1"]


def test_master_rejects_another_master_of_the_same_or_a_lower_epoch() -> None:
    script = opened()
    for epoch in (0, 1):
        lines = script.receive_inbound("n2#1", Prepare(CLUSTER, "n2", epoch))
        assert lines == ["n2#1 < refused epoch, promised 1", "hang up n2#1: epoch"]
    assert script.machine.state is State.OPEN


def test_frames_of_an_unknown_stream_are_ignored() -> None:
    script = opened()
    assert script.feed(FrameArrived("n9", Refused("epoch", "text", 99, "n9"))) == []


def test_fault_tolerance_is_zero_if_no_worker_can_take_over() -> None:
    master = opened(automatic_failover=True).machine
    assert (master.spare, master.successor) == (1, "n2")
    master.step(Observed({"n2": Report(links_down=("n3",)), "n3": Report(links_down=("n2",))}), now=0.0, wall_ms=0)
    assert (master.spare, master.successor) == (0, "")
