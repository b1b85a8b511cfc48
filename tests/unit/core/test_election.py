"""Tests for the conditions under which a worker campaigns or a master steps down, using nodes n1, n2 and n3."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from replicad.core.effects import Confirm, Follow, FrameArrived, Promote, Submit, Switchover, Tick, Unfit
from replicad.core.messages import Ack, Heartbeat, PreVote, PreVoteReply, TimeoutNow
from replicad.core.worker import Worker
from tests.support.builders import CLUSTER, keyring, messages
from tests.support.core_cluster import new_disk
from tests.support.memory_store import MemoryStore
from tests.support.script import (
    AUTOMATIC,
    FAILOVER_S,
    HEARTBEAT_S,
    MasterScript,
    WorkerScript,
    adjusted,
    master_log,
    promise,
    send_batch,
    stored,
)

UNHEALTHY_S = 10.0
LEADS = "become master above e1"


def started(store: MemoryStore, **changes: Any) -> WorkerScript:
    """The worker n2, with streams to n1 and n3."""
    script = WorkerScript(store=store, adjust=adjusted(**AUTOMATIC | changes))
    script.start()
    script.up("n1")
    script.up("n3")
    return script


def follower(*, partial: bool = False, **changes: Any) -> WorkerScript:
    """n2, which follows n1 in epoch 1."""
    return started(new_disk() if partial else stored(master_log(3), commit_size=4), **changes).following(epoch=1)


def last_master(*, promised: int = 4, automatic: bool = False) -> WorkerScript:
    """n2, restarted after it was the master of epoch 4."""
    return started(stored(master_log(3, epoch=4, node="n2"), promised=(promised, "n2")), automatic_failover=automatic)


def turn(lines: list[str]) -> str | None:
    return next((line for line in lines if line.startswith("become")), None)


def reply(script: WorkerScript, peer: str = "n3", **fields: Any) -> str | None:
    """Reply to a PreVote as ``peer``, granting it by default. Return the Lead line if the worker campaigns."""
    frame = PreVoteReply(peer, 1, "n1", 1, 4, granted=True, priority=1, start_id=3, asked_ms=int(script.now * 1000))
    return turn(script.feed(FrameArrived(peer, replace(frame, **fields))))


def campaigns(script: WorkerScript, *, within_s: float = 3.0, **answer: Any) -> str | None:
    """Reply to every PreVote as n3 for ``within_s``. Return the Lead line if the worker campaigns."""
    ends = script.now + within_s
    while script.now < ends:
        script.now = min(max(script.now + 0.001, script.machine.wake_at()), ends)
        lines = script.tick()
        if (lead := turn(lines)) or ("n3 < pre-vote of n2" in lines and (lead := reply(script, **answer))):
            return lead
    return None


def grants(script: WorkerScript) -> bool:
    """Return whether the worker grants a pre-vote to n3."""
    lines = script.receive("n3#1", PreVote(CLUSTER, "n3"))
    return next("granted" in line for line in lines if line.startswith("n3#1 < pre-vote reply"))


def test_a_worker_campaigns_when_a_majority_hears_no_master() -> None:
    script = follower()
    lost_at = script.now
    script.down("n1#1")
    assert campaigns(script) == LEADS
    assert HEARTBEAT_S <= script.now - lost_at < 1.0


def test_a_master_that_falls_silent_is_replaced_after_the_election_timeout() -> None:
    script = follower()
    silent_at = script.now
    assert campaigns(script) == LEADS
    assert FAILOVER_S <= script.now - silent_at < FAILOVER_S + 1.0


@pytest.mark.parametrize("answer", [{"granted": False}, {"leads": True}], ids=str)
def test_a_worker_does_not_campaign_while_another_voter_hears_a_master(answer: dict[str, Any]) -> None:
    script = follower()
    script.down("n1#1")
    assert campaigns(script, **answer) is None


@pytest.mark.parametrize(
    ("rival", "is_better"),
    [
        ({}, False),
        ({"size": 5}, True),
        ({"size": 3, "last_epoch": 2}, True),
        ({"size": 3, "priority": 6}, True),
        ({"size": 5, "priority": 1}, False),
        ({"size": 20_000, "priority": 1}, True),
        ({"size": 20_000, "priority": 0}, False),
        ({"size": 20_000, "gave_up": True}, False),
    ],
    ids=str,
)
def test_a_worker_waits_longer_for_a_higher_ranked_node(rival: dict[str, Any], is_better: bool) -> None:
    script = follower(priorities={"n2": 5})
    lost_at = script.now
    script.down("n1#1")
    assert campaigns(script, **{"priority": 5} | rival)
    assert (script.now - lost_at >= 3 * HEARTBEAT_S) == is_better


def test_a_worker_waits_longer_for_a_node_that_already_campaigns() -> None:
    script = follower()
    script.down("n1#1")
    script.tick(HEARTBEAT_S)
    reply(script, "n1", granted=False, promised_epoch=2)
    assert campaigns(script, within_s=1.9 * HEARTBEAT_S) is None
    assert campaigns(script)


@pytest.mark.parametrize(
    ("promised_epoch", "promised_to", "waits"),
    [(5, "n1", True), (5, "n4", False), (5, "n2", False), (5, "", False), (4, "n1", False)],
)
def test_after_a_tie_with_an_unreachable_node_the_first_name_campaigns_first(
    promised_epoch: int, promised_to: str, waits: bool
) -> None:
    script = last_master(promised=5, automatic=True)
    tied_at = script.now
    assert campaigns(script, promised_epoch=promised_epoch, promised_to=promised_to)
    assert (script.now - tied_at >= 2 * HEARTBEAT_S) == waits


def test_each_attempt_waits_a_different_fraction_of_a_heartbeat() -> None:
    delays_s = set()
    for epoch in range(5, 10):
        script = last_master(promised=epoch, automatic=True)
        began = script.now
        assert campaigns(script, within_s=HEARTBEAT_S)
        delays_s.add(round(script.now - began, 3))
    assert len(delays_s) == 5


def test_after_a_tie_with_a_node_that_responds_the_rank_decides() -> None:
    script = last_master(promised=5, automatic=True)
    script.tick()
    reply(script, "n1", promised_epoch=5, promised_to="")
    assert campaigns(script, within_s=HEARTBEAT_S, promised_epoch=5, promised_to="n1")


def test_a_worker_pre_votes_after_two_silent_heartbeats_and_later_drops_its_master() -> None:
    script = follower()
    assert script.tick(HEARTBEAT_S) == []
    assert script.tick(HEARTBEAT_S) == ["n1 < pre-vote of n2", "n3 < pre-vote of n2"]
    assert script.machine.known_master(script.now) == "n1"
    assert script.machine.known_master(script.now + FAILOVER_S) == ""


@pytest.mark.parametrize("answer", [{"node": "n1"}, {"asked_ms": 90_000}, {"partial": True}], ids=str)
def test_misplaced_delayed_or_recovering_node_response_does_not_count(answer: dict[str, Any]) -> None:
    assert campaigns(follower(), **answer) is None


def test_response_of_a_non_voter_does_not_count() -> None:
    assert campaigns(follower(workers=("n1", "n3", "n4"), non_voters=frozenset({"n3"}))) is None


def test_a_starting_node_expects_a_master_unless_it_was_the_master() -> None:
    assert not grants(started(stored(master_log())))
    assert grants(last_master())
    assert not grants(started(new_disk())), "a partial node never grants"


def test_old_response_does_not_count() -> None:
    script = follower()
    script.down("n1#1")
    script.now += HEARTBEAT_S
    reply(script)
    script.now += 3 * HEARTBEAT_S
    assert turn(script.tick()) is None


def test_stream_without_responses_is_renewed() -> None:
    script = follower()
    script.down("n1#1")
    lines = []
    while script.now < 100 + FAILOVER_S + 2 * HEARTBEAT_S:
        lines += script.tick(HEARTBEAT_S)
        reply(script, granted=False)
    assert [line for line in lines if line.startswith("hang up")] == ["hang up n1: silent"]


def test_response_counts_only_while_its_stream_is_up() -> None:
    script = follower()
    script.down("n1#1")
    script.now += HEARTBEAT_S
    reply(script)
    script.down("n3")
    script.now += HEARTBEAT_S
    assert turn(script.tick()) is None


@pytest.mark.parametrize(
    "changes",
    [
        {"automatic_failover": False},
        {"non_voters": frozenset({"n2"})},
        {"non_voters": frozenset({"n1"})},
        {"priorities": {"n2": 0}},
        {"partial": True},
    ],
    ids=["manual", "no vote", "two voters", "priority 0", "new disk"],
)
def test_an_ineligible_worker_never_campaigns(changes: dict[str, Any]) -> None:
    script = follower(**changes)
    for _ in range(12):
        script.now += HEARTBEAT_S
        assert (reply(script, "n1"), reply(script, "n3")) == (None, None)


def test_an_unfit_node_grants_its_pre_vote_and_does_not_campaign() -> None:
    script = follower()
    script.feed(Unfit("the disk is full"))
    script.down("n1#1")
    assert campaigns(script) is None
    assert grants(script)


@pytest.mark.parametrize(("silent_s", "granted"), [(0.0, False), (FAILOVER_S - 0.01, False), (FAILOVER_S, True)])
def test_a_voter_grants_its_pre_vote_when_it_hears_no_master(silent_s: float, granted: bool) -> None:
    script = follower()
    script.receive("n1#1", Heartbeat(0, 0))
    script.now += silent_s
    assert grants(script) == granted


# --- a restarted master -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("own", "epoch", "to", "last_epoch", "above"),
    [
        (4, 4, "n2", 4, 4),
        (4, 3, "n1", 3, 4),
        (4, 6, "", 4, 6),  # the epoch that n3 took never began
        (4, 6, "", 6, None),
        (4, 5, "n1", 4, None),
        (9, 5, "n1", 4, None),  # the epochs that n2 took never began
    ],
)
def test_the_last_master_returns_unless_a_voter_knows_a_later_one(
    *, own: int, epoch: int, to: str, last_epoch: int, above: int | None
) -> None:
    script = last_master(promised=own)
    lead = campaigns(script, promised_epoch=epoch, promised_to=to, last_epoch=last_epoch)
    assert lead == (above and f"become master above e{above}")


def test_a_restarted_master_waits_indefinitely_and_names_the_missing_voters() -> None:
    script = last_master()
    assert turn(script.tick(1000)) is None
    assert script.machine.detail.endswith("2 of 3 voters must respond; waiting for n1, n3")


def test_an_outdated_master_does_not_stop_a_master_of_a_later_epoch() -> None:
    """n1 cannot connect to any node, so it does not learn of epoch 4."""
    script = last_master()
    reply(script, "n1", leads=True, granted=False)
    assert script.machine.known_master(script.now) == ""
    assert campaigns(script, within_s=1.0) == "become master above e4"


def test_clients_are_told_to_try_again() -> None:
    script = last_master()
    assert script.feed(Submit(1, messages("a"), "anonymous", 1, script.now + 1)) == [
        "answer #1: all UNAVAILABLE applied=no"
    ]
    assert script.feed(Confirm(2)) == ["not confirmed #2: UNAVAILABLE applied=no"]
    assert script.feed(Switchover(3, "n1", script.now + 1)) == ["switchover #3 failed: n2 is now a worker"]


# --- promotion and switchover -------------------------------------------------------------------------------------

TIMEOUT_NOW = FrameArrived("n1#1", TimeoutNow(1))


def asked(event: Promote | FrameArrived) -> WorkerScript:
    script = follower(automatic_failover=False)
    script.feed(event)
    return script


def test_a_promoted_node_waits_for_a_silent_master_and_exceeds_every_promise() -> None:
    script = asked(Promote())
    assert campaigns(script, within_s=FAILOVER_S - 0.1, granted=False) is None
    assert reply(script, granted=False, promised_epoch=6) is None
    assert turn(script.tick(0.2)) == "become master above e6"


@pytest.mark.parametrize("writes", [False, True])
@pytest.mark.parametrize("event", [Promote(), Promote(accept_data_loss=True), TIMEOUT_NOW])
def test_no_request_replaces_an_open_master(event: Promote | FrameArrived, writes: bool) -> None:
    script = asked(event)
    if writes:
        send_batch(script, master_log(3).add().batch)
    assert (reply(script, granted=False), reply(script, "n1", leads=True, granted=False)) == (None, None)
    assert "n1 is still the master" in script.machine.election.request_failure


def test_promoted_node_gives_up_if_too_few_voters_respond() -> None:
    script = asked(Promote())
    script.tick(UNHEALTHY_S - 0.1)
    assert not script.machine.election.request_failure
    script.tick(0.2)
    assert "waiting for n1, n3" in script.machine.election.request_failure
    assert reply(script) is None


def test_a_promoted_node_yields_to_a_new_master() -> None:
    script = asked(Promote())
    script.prepare("n3#1", 2, master="n3")
    assert script.machine.election.request_failure == "n3 became the master in the meantime"


@pytest.mark.parametrize("accept_data_loss", [False, True])
def test_a_failed_promotion_does_not_keep_the_last_master_from_returning(accept_data_loss: bool) -> None:
    script = last_master()
    script.feed(Promote(accept_data_loss))
    script.tick(UNHEALTHY_S)
    script.up("n3")
    assert campaigns(script) == "become master above e4"


def test_with_accept_data_loss_every_voter_must_respond() -> None:
    script = asked(Promote(accept_data_loss=True))
    assert campaigns(script) is None
    assert "no response from n1" in script.machine.detail
    assert reply(script, "n1", partial=True) == f"{LEADS}, accept_data_loss"


def test_target_of_a_switchover_waits_only_for_a_new_response_of_the_old_master() -> None:
    script = asked(TIMEOUT_NOW)
    assert reply(script, "n1", granted=False, leads=True, asked_ms=99_990) is None
    assert reply(script, "n1", granted=False) == LEADS


def test_the_target_of_a_switchover_leads_if_the_old_master_has_stopped() -> None:
    script = asked(TIMEOUT_NOW)
    script.down("n1#1")
    assert campaigns(script, within_s=2 * HEARTBEAT_S) == LEADS


def test_a_switchover_that_the_old_master_never_confirms_is_forgotten() -> None:
    script = asked(TIMEOUT_NOW)
    assert campaigns(script, within_s=UNHEALTHY_S + 1, granted=False) is None
    assert campaigns(script) is None, "failover is manual"


# --- the master -------------------------------------------------------------------------------------------------


def master(**changes: object) -> MasterScript:
    return MasterScript(adjust=adjusted(**AUTOMATIC | changes)).opened()


def test_a_master_without_a_majority_steps_down_before_another_is_elected() -> None:
    script = master()
    script.post("a", w=2)
    assert script.machine.wake_at() <= script.now + HEARTBEAT_S
    script.now += FAILOVER_S - HEARTBEAT_S
    lines = script.post("b")
    answers = [line for line in lines if line.startswith("answer")]
    assert answers == ["answer #1: all OUTCOME_UNKNOWN applied=unknown", "answer #2: all UNAVAILABLE applied=no"]
    assert lines[-1] == "become worker, 1 to n1"


def test_one_of_two_workers_is_enough() -> None:
    script = master()
    for _ in range(10):
        script.tick(HEARTBEAT_S)
        script.receive("n3", Ack(script.machine.log.tip, 0))
    assert script.machine.state.value == "open"


def test_pre_votes_count_as_contact_although_acknowledgements_are_late() -> None:
    script = master()
    for _ in range(10):
        script.tick(HEARTBEAT_S)
        script.receive_inbound("n3#1", PreVote(CLUSTER, "n3"))
    assert script.machine.state.value == "open"


def test_a_master_keeps_its_role_with_manual_failover() -> None:
    script = master(automatic_failover=False)
    script.tick(FAILOVER_S)
    assert script.machine.state.value == "open"


def test_a_paused_master_does_not_trust_frames_from_before_the_pause() -> None:
    script = master()
    script.now += FAILOVER_S
    assert script.acks("n2", 1)[-1] == "become worker, 1 to n1"


def test_pre_votes_of_a_worker_that_cannot_replicate_are_not_contact() -> None:
    script = master()
    script.down("n3")
    script.tick(1.0)
    script.receive_inbound("n3#1", PreVote(CLUSTER, "n3"))
    assert script.tick(HEARTBEAT_S)[-1] == "become worker, 1 to n1"


def test_an_opening_without_progress_is_abandoned() -> None:
    script = MasterScript(voters=5)
    script.start()
    script.settle()
    for _ in range(2):  # only the first promise of a node is progress
        assert turn(script.tick(UNHEALTHY_S - 1)) is None
        script.up("n2")
        script.receive("n2", promise("n2"))
    follow = script.machine.step(Tick(), now=script.now + 1, wall_ms=0)[-1]
    assert isinstance(follow, Follow)
    worker = Worker(script.machine.settings, script.store.load(), keyring=keyring(), follow=follow)
    worker.start(now=0, wall_ms=0)
    assert [worker.election.own_reply(now, epoch=1, promised_to="n1").gave_up for now in (59, 60)] == [True, False]


@pytest.mark.parametrize(
    ("changes", "n3_is_unfit", "successor"),
    [
        ({}, False, "n2"),
        ({"priorities": {"n3": 2}}, False, "n3"),
        ({"priorities": {"n2": 0, "n3": 0}}, False, ""),
        ({"automatic_failover": False}, False, ""),
        ({}, True, ""),
    ],
    ids=str,
)
def test_a_master_with_a_full_disk_hands_over_if_the_others_can_continue(
    changes: dict[str, Any], n3_is_unfit: bool, successor: str
) -> None:
    script = master(**changes)
    script.full = True
    script.post("a")
    script.disk()
    lines = []
    for _ in range(6):
        script.acks("n2", 2)
        script.receive("n3", Ack(2, 0, unfit=n3_is_unfit))
        assert (script.machine.state.value, script.machine.successor) == ("read-only", successor)
        lines += (answer := script.post("b"))
        assert ("UNAVAILABLE" if successor else "STORAGE_FULL") in answer[0]
        lines += script.tick(HEARTBEAT_S)
    assert [line for line in lines if "timeout now" in line] == [f"{successor} < timeout now in e1"] * bool(successor)
