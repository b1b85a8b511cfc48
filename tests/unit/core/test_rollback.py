"""Tests for the rollback counter rules on a single node. The simulation drills check that they prevent data loss."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from replicad.core.effects import Effect, Follow, FrameArrived, LogEvent, RolledBack, Send, StampsStored, StoreStamps
from replicad.core.election_rules import pre_vote
from replicad.core.local_log import LocalLog
from replicad.core.messages import Ping, PreVote
from replicad.core.monitor import LINK_PING, Monitor
from replicad.core.rollback import RollbackDetector
from replicad.log.limits import MAX_INT64
from replicad.log.state import NO_STAMPS, Membership, Stamps
from tests.support.builders import settings
from tests.support.script import stored

LOG_ID = 7
NOW_MS = 9000
WHOLE = Membership(LOG_ID)
PARTIAL = Membership(LOG_ID, partial=True)
STORED = Stamps(own=2000, log_id=LOG_ID, heard={"n2": 1500}, excused={"n2": 1000, "n3": 1000})
PING = Ping(LINK_PING, time_ms=NOW_MS, log_id=LOG_ID, receiver="n1")


def log_of(membership: Membership) -> LocalLog:
    return LocalLog.restore(replace(stored().load(), membership=membership), 0)


def types(effects: list[Effect]) -> list[type]:
    return [type(effect) for effect in effects]


class Node:
    def __init__(self, stamps: Stamps = STORED, membership: Membership = WHOLE) -> None:
        self.keeper = RollbackDetector("n1", stamps)
        self.log = log_of(membership)

    def hears(
        self, sender: str = "n2", *, has_master: bool = True, wall_ms: int = NOW_MS, **fields: Any
    ) -> list[Effect]:
        ping = replace(PING, **fields)
        return self.keeper.ping_arrived(sender, ping, self.log.membership, has_master=has_master, wall_ms=wall_ms)

    def receive(self) -> Ping:
        return self.keeper.stamped(Ping(LINK_PING), self.log.membership, to="n2")

    def check(self, *, is_disk_full: bool = False) -> list[Effect]:
        return self.keeper.check(self.log.membership, is_disk_full=is_disk_full)

    def written(self, *, no_space: bool = False) -> list[Effect]:
        return self.keeper.written(StampsStored(no_space), self.log)

    def next_stamp(self) -> int:
        """Complete the write that is due, if any, and return the stamp that the node sends then."""
        if self.check():
            self.written()
        return self.receive().stamp


def test_rollback_counter_is_sent_only_when_it_is_on_disk() -> None:
    node = Node()
    node.hears()
    assert node.check() == [StoreStamps(replace(STORED, own=NOW_MS))]
    assert node.receive().stamp == STORED.own
    node.written(no_space=True)
    assert [node.next_stamp(), node.next_stamp()] == [STORED.own, NOW_MS]  # every second check writes


@pytest.mark.parametrize(("wall_ms", "time_ms"), [(5, NOW_MS), (NOW_MS, 5)], ids=["clock is behind", "ping is old"])
def test_rollback_counter_rises_by_one_unless_both_clocks_are_later(wall_ms: int, time_ms: int) -> None:
    node = Node()
    node.hears(wall_ms=wall_ms, time_ms=time_ms)
    assert node.next_stamp() == STORED.own + 1


@pytest.mark.parametrize(("membership", "has_master"), [(WHOLE, False), (PARTIAL, True)])
def test_rollback_counter_is_unchanged_while_node_counts_toward_no_record(
    membership: Membership, has_master: bool
) -> None:
    node = Node(STORED, membership)
    node.hears(has_master=has_master)
    assert node.check() == []


def test_only_highest_rollback_counter_from_same_log_is_remembered() -> None:
    node = Node()
    node.hears(stamp=3000, is_answer=True)
    node.hears(stamp=2500, is_answer=True)
    node.hears(stamp=4000)
    node.hears(stamp=4000, is_answer=True, log_id=8)
    assert node.receive().receiver_stamp == 3000
    node.log.membership = Membership(8)
    assert node.receive().receiver_stamp == 0


@pytest.mark.parametrize("fields", [{"receiver": ""}, {"receiver": "n3"}, {"log_id": 8}])
def test_rollback_counter_of_another_node_or_log_is_ignored(fields: dict[str, Any]) -> None:
    assert Node().hears(receiver_stamp=5000, **fields) == []


def test_a_new_disk_is_excused_from_what_a_node_remembers_at_its_first_call() -> None:
    node = Node(NO_STAMPS)
    assert node.hears(receiver_stamp=40_000, is_answer=True) == []
    assert node.hears(receiver_stamp=50_000) == []  # meanwhile, n2 received a last response from the old disk
    assert node.hears(receiver_stamp=50_000) == []
    assert node.next_stamp() == 50_001
    assert node.hears(receiver_stamp=50_001) == []
    assert RolledBack in types(node.hears(receiver_stamp=50_002))


def test_rollback_is_reported_once_and_lasts_until_recovered() -> None:
    node = Node()
    assert types(node.hears(receiver_stamp=5000)) == [LogEvent, RolledBack, StoreStamps]
    assert node.hears(receiver_stamp=5000) == []
    assert types(node.written()) == [Follow]
    assert node.log.membership == PARTIAL
    assert "1970-01-01T00:00:02Z" in node.keeper.rollback(PARTIAL)
    assert "1970-01-01T00:00:05Z" in node.keeper.rollback(PARTIAL)
    node.log.membership = WHOLE
    assert node.hears("n3", receiver_stamp=50_000) == []
    node.check()
    assert node.keeper.rollback(PARTIAL) == ""


def test_rollback_counter_beyond_the_calendar_is_shown_as_a_number() -> None:
    node = Node()
    node.hears(receiver_stamp=2**62)
    assert str(2**62) in node.keeper.rollback(WHOLE)


def test_restored_recovering_node_reports_nothing_later() -> None:
    node = Node(STORED, PARTIAL)
    assert node.hears(receiver_stamp=5000) == []
    node.log.membership = WHOLE
    assert node.hears(receiver_stamp=5000) + node.hears("n3", receiver_stamp=50_000) == []


def test_the_write_of_a_rollback_follows_the_one_under_way() -> None:
    node = Node()
    node.hears()
    node.check()
    assert types(node.hears("n3", receiver_stamp=5000)) == [LogEvent, RolledBack]
    assert types(node.written()) == [StoreStamps]
    assert types(node.written()) == [Follow]


def test_a_full_disk_gets_only_the_write_of_a_rollback() -> None:
    node = Node()
    node.hears()
    assert node.check(is_disk_full=True) == []
    node.hears(receiver_stamp=5000)
    assert node.written(no_space=True) == []
    assert types(node.check(is_disk_full=True)) == [StoreStamps]
    assert types(node.written()) == [Follow]


def monitor_effects(stream: str, *frames: Ping | PreVote) -> list[Effect]:
    """Return what a new monitor does when these frames arrive."""
    monitor = Monitor(settings("n1"), STORED, now=0.0, wall_ms=NOW_MS)
    effects: list[Effect] = []
    for frame in frames:
        added, _ = monitor.step(FrameArrived(stream, frame), settings("n1"), log_of(WHOLE), now=0.0, wall_ms=NOW_MS)
        effects += added
    return effects


def test_response_counts_before_the_called_node_has_introduced_itself() -> None:
    assert RolledBack in types(monitor_effects("n2", replace(PING, is_answer=True, receiver_stamp=5000)))


def test_a_caller_that_was_not_accepted_cannot_take_the_vote() -> None:
    assert monitor_effects("stream #1", replace(PING, receiver_stamp=5000)) == []


@pytest.mark.parametrize(("called", "receiver"), [("n1", "n2"), ("n3", "")])
def test_rollback_counters_are_sent_only_to_callers_addressing_this_node(called: str, receiver: str) -> None:
    introduction = pre_vote(settings("n2"), log_of(WHOLE), 0.0)
    [answer] = monitor_effects("stream #1", introduction, replace(PING, receiver=called))
    assert isinstance(answer, Send)
    assert isinstance(answer.frame, Ping)
    assert answer.frame.receiver == receiver


def test_rollback_counter_fits_into_a_ping_whatever_another_node_claims() -> None:
    node = Node(NO_STAMPS)
    node.hears(receiver_stamp=MAX_INT64)
    assert node.next_stamp() == MAX_INT64
