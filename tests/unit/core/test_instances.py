"""Tests for duplicate instance detection, in which node n1 sees two processes named n2."""

from __future__ import annotations

from dataclasses import replace

import pytest

from replicad.core.effects import Event, FrameArrived, PeerDown, PeerUp, Tick
from replicad.core.instances import ANOTHER_INSTANCE, Instances
from replicad.core.local_log import LocalLog
from replicad.core.messages import MasterFrame, Ping, Prepare, PreVote, Refused
from tests.support.builders import CLUSTER, settings
from tests.support.script import master_log, stored
from tests.support.transcript import show_all

FIRST = {
    "old": PreVote(CLUSTER, "n2", start_id=5, uptime_ms=60_000, size=1),
    "young": PreVote(CLUSTER, "n2", start_id=6, uptime_ms=1_000, size=1),
}
PREPARE = Prepare(CLUSTER, "n2", 2)


class Observer:
    """``passed`` has the frames that reached the machine."""

    def __init__(self, *streams: str) -> None:
        self.instances, self.log = Instances(), LocalLog.restore(stored(master_log()).load(), 0)
        self.passed: list[object] = []
        self.lines = [line for stream in streams for line in self.receive(stream, FIRST[stream])]

    def feed(self, event: Event, now: float = 100.0) -> list[str]:
        effects, events = self.instances.step(event, settings("n1"), self.log, now)
        self.passed += [each.frame for each in events if isinstance(each, FrameArrived)]
        return show_all(effects)

    def receive(self, stream: str, frame: MasterFrame) -> list[str]:
        return self.feed(FrameArrived(stream, frame))


def test_node_introduces_itself_on_own_streams_and_responds_to_pings() -> None:
    node = Observer("old")
    assert node.feed(PeerUp("n3")) + node.feed(PeerUp("n3#1")) == ["n3 < pre-vote of n1"]
    assert node.receive("n3", Ping(4)) + node.receive("old", Ping(5)) == [
        "n3 < ping 4, is_answer",
        "old < ping 5, is_answer",
    ]


@pytest.mark.parametrize("order", [("old", "young"), ("young", "old")])
def test_younger_instance_is_rejected_if_the_older_one_responds(order: tuple[str, str]) -> None:
    node = Observer(*order)
    assert node.lines == ["old < ping 1"]
    node.receive("young", PREPARE)
    assert node.receive("old", Ping(0, is_answer=True)) == [], "the answer to an earlier ping proves nothing"
    assert node.receive("old", Ping(1, is_answer=True)) == [
        "young < refused another_instance, promised 0",
        "hang up young: another instance is running",
    ]
    node.receive("young", PREPARE)
    assert PREPARE not in node.passed


@pytest.mark.parametrize("silent", [False, True])
def test_a_restarted_node_is_accepted_with_all_its_frames(silent: bool) -> None:
    node = Observer("old", "young")
    node.receive("young", PREPARE)
    if silent:
        assert node.feed(Tick(), node.instances.wake_at()) == ["hang up old: the node has restarted"]
    else:
        assert node.feed(PeerDown("old", "ended")) == []
    assert node.passed == [*FIRST.values(), PREPARE]
    assert node.instances.wake_at() == float("inf")


@pytest.mark.parametrize(
    "frame",
    [FIRST["old"], replace(FIRST["young"], log_id=7), replace(FIRST["young"], cluster="other")],
    ids=["same process", "other log", "other cluster"],
)
def test_a_harmless_pre_vote_is_not_taken_for_a_second_instance(frame: PreVote) -> None:
    node = Observer("old")
    assert node.receive("second", frame) == []
    assert node.passed == [FIRST["old"], frame]


def test_only_a_known_node_can_stop_this_one() -> None:
    node, refusal = Observer("old"), Refused(ANOTHER_INSTANCE, "text", 0)
    assert node.receive("stranger", refusal) == []
    assert node.receive("old", refusal) == node.receive("n3", refusal) == ["stop: another_instance"]
