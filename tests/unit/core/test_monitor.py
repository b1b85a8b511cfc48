"""Tests for fault detection by the monitors of three nodes. The simulation drills cover how the master reacts."""

from __future__ import annotations

from dataclasses import replace

import pytest

from replicad.core.effects import (
    CertificateChecked,
    DiskProbed,
    Event,
    FrameArrived,
    Hangup,
    LogEvent,
    PeerUp,
    PortChecked,
    ProbeDisk,
    Send,
    Tick,
)
from replicad.core.local_log import LocalLog
from replicad.core.messages import Ping, PreVote
from replicad.core.monitor import Monitor
from replicad.wire.frames import decode_master_frame, encode_master_frame
from tests.support.builders import WALL_MS, settings
from tests.support.script import stored

STEP_S = 0.25


class Nodes:
    """Monitors that are connected without delay. The stream from n1 to n2 has the name ">n1" at n2."""

    def __init__(self, count: int = 3) -> None:
        self.now, self._log = 100.0, LocalLog.restore(stored().load(), 0)
        names = [f"n{number}" for number in range(1, count + 1)]
        self.settings = {name: replace(settings(name, voters=count), digests=("a=1", "b=1")) for name in names}
        self.ahead_s, self.sync_s = dict.fromkeys(names, 0.0), dict.fromkeys(names, 0.0)
        self.disk_error = ""
        self.cut: set[tuple[str, str]] = set()  # (caller, called)
        self.notes: list[tuple[str, str]] = []
        self.hangups: list[tuple[str, str]] = []
        self._probes: dict[str, float] = {}
        self.monitors = {
            name: Monitor(self.settings[name], now=self.now, wall_ms=self._wall_ms(name)) for name in names
        }
        for name in names:
            for other in self.settings[name].workers:
                self.feed(name, PeerUp(other))

    def _wall_ms(self, name: str) -> int:
        return WALL_MS + int((self.now + self.ahead_s[name]) * 1000)

    def feed(self, name: str, event: Event) -> None:
        monitor = self.monitors[name]
        effects, _ = monitor.step(event, self.settings[name], self._log, now=self.now, wall_ms=self._wall_ms(name))
        for effect in effects:
            match effect:
                case Send(peer, Ping() | PreVote() as frame):
                    self._send(name, peer, frame)
                case ProbeDisk():
                    self._probes[name] = self.now
                case LogEvent():
                    self.notes.append((name, effect.event))
                case Hangup():
                    self.hangups.append((name, effect.peer))

    def _send(self, name: str, peer: str, frame: Ping | PreVote) -> None:
        received = decode_master_frame(encode_master_frame(frame))
        if peer.startswith(">"):
            self.feed(peer[1:], FrameArrived(name, received))
        elif (name, peer) not in self.cut:
            self.feed(peer, FrameArrived(f">{name}", received))

    def run(self, seconds: float) -> dict[str, list[str]]:
        """Let time pass. Return the reasons of the problems, by node."""
        for _ in range(round(seconds / STEP_S)):
            self.now += STEP_S
            for name in self.monitors:
                self.feed(name, Tick())
                if name in self._probes and self.now >= self._probes[name] + self.sync_s[name]:
                    del self._probes[name]
                    self.feed(name, DiskProbed(self.disk_error))
        return {name: list(each.problems) for name, each in self.monitors.items() if each.problems}

    def text(self, name: str) -> str:
        [problem] = self.monitors[name].problems.values()
        return problem.text


@pytest.fixture
def nodes() -> Nodes:
    made = Nodes()
    assert made.run(10) == {}
    assert made.notes == []
    return made


@pytest.mark.parametrize(
    ("sync_s", "found"), [(0.75, []), (1.25, ["disk_slow"]), (4.0, ["disk_slow"]), (5.5, ["disk_stalled"])]
)
def test_a_disk_is_judged_by_the_time_of_its_syncs(nodes: Nodes, sync_s: float, found: list[str]) -> None:
    nodes.sync_s["n2"] = sync_s
    nodes.run(9)
    for _ in range(80):  # and the judgement does not change from probe to probe
        assert nodes.run(STEP_S).get("n2", []) == found
    assert nodes.monitors["n1"].observed.disk_of("n2") == "".join(found).removeprefix("disk_")
    nodes.sync_s["n2"] = 0.0
    assert nodes.run(4) == {}


def test_isolated_slow_syncs_are_not_a_problem(nodes: Nodes) -> None:
    for _ in range(5):
        nodes.sync_s["n1"] = 2.0
        nodes.run(2.5)
        nodes.sync_s["n1"] = 0.0
        nodes.run(5)
    assert nodes.notes == []


def test_a_disk_that_fails_is_stalled(nodes: Nodes) -> None:
    nodes.disk_error = "Read-only file system"
    nodes.run(3)
    assert nodes.text("n1") == "its disk is stalled: a synced write failed: Read-only file system"


def test_a_pause_of_the_process_is_not_blamed_on_the_disk_or_the_links(nodes: Nodes) -> None:
    nodes.sync_s["n1"], nodes.cut = 0.75, {("n1", "n2")}
    nodes.run(1)
    nodes.now, nodes.cut = nodes.now + 30, set()
    nodes.run(10)
    assert nodes.notes == []


def test_a_node_learns_that_the_others_cannot_call_it(nodes: Nodes) -> None:
    nodes.cut = {("n2", "n1"), ("n3", "n1")}
    assert nodes.run(7) == {"n1": ["not_callable"]}
    assert nodes.text("n1") == "it is unreachable from n2, n3"
    assert nodes.monitors["n2"].is_called_by("n1")
    nodes.cut.clear()
    assert nodes.run(2) == {}
    assert nodes.notes == [("n1", "not_callable"), ("n1", "problem_ended")]


def test_a_node_that_accepts_no_new_connections_is_not_callable(nodes: Nodes) -> None:
    for caller in ("n2", "n3"):
        nodes.feed(caller, PortChecked("n1", is_open=False))
    assert nodes.run(15) == {"n1": ["not_callable"]}
    assert nodes.hangups == []


def test_a_closed_port_for_clients_is_a_problem_but_no_evidence_against_a_master(nodes: Nodes) -> None:
    for caller in ("n2", "n3"):
        nodes.feed(caller, PortChecked("n1", is_open=False, for_clients=True))
    assert nodes.run(5) == {"n1": ["client_port_closed"]}
    assert nodes.monitors["n1"].observed.fault_of("n1", nodes.settings["n1"]) == ""
    for caller in ("n2", "n3"):
        nodes.feed(caller, PortChecked("n1", is_open=True, for_clients=True))
    assert nodes.run(2) == {}


def test_the_others_learn_of_an_expired_certificate(nodes: Nodes) -> None:
    nodes.feed("n3", CertificateChecked(has_expired=True))
    assert nodes.run(3) == {"n3": ["certificate_expired"]}
    assert nodes.monitors["n1"].observed.fault_of("n3", nodes.settings["n1"]) == "its certificate has expired"


def test_node_is_behind_after_missing_peer_records_for_two_seconds(nodes: Nodes) -> None:
    nodes.feed("n2", FrameArrived("n1", Ping(0, is_answer=True, time_ms=WALL_MS, size=50)))
    nodes.cut = {("n1", "n2"), ("n2", "n1")}
    nodes.run(1.5)
    assert not nodes.monitors["n2"].is_behind("n1", 49)
    nodes.run(1)
    assert [nodes.monitors["n2"].is_behind("n1", size) for size in (49, 50)] == [True, False]


def test_one_broken_link_is_the_problem_of_the_caller_who_connects_again(nodes: Nodes) -> None:
    nodes.cut = {("n2", "n3")}
    assert nodes.run(15) == {"n2": ["link_down"]}
    assert nodes.hangups == [("n2", "n3")]


def test_down_node_is_not_reported_as_a_problem_by_peers(nodes: Nodes) -> None:
    nodes.cut = {pair for other in ("n1", "n2") for pair in ((other, "n3"), ("n3", other))}
    nodes.run(15)
    assert nodes.notes == []
    assert nodes.monitors["n1"].observed.reached_by("n1", ["n2", "n3"]) == ["n2"]


def test_the_node_whose_settings_differ_from_the_others_reports_it(nodes: Nodes) -> None:
    nodes.settings["n3"] = replace(nodes.settings["n3"], digests=("a=1", "b=2", "of a later release=1"))
    assert nodes.run(4) == {"n3": ["settings_differ"]}
    assert nodes.text("n3") == "its settings differ from those on n1, n2: b"


def test_only_settings_that_decide_a_failover_are_observed_as_different(nodes: Nodes) -> None:
    for name, digests in {"n1": ("nodes=1", "b=1"), "n2": ("nodes=1", "b=2"), "n3": ("nodes=2", "b=1")}.items():
        nodes.settings[name] = replace(nodes.settings[name], digests=digests)
    nodes.run(2)
    assert [name for name in nodes.settings if nodes.monitors["n1"].observed.differs(name)] == ["n3"]


def test_a_node_remembers_the_other_settings_of_a_node_that_is_down(nodes: Nodes) -> None:
    nodes.settings["n2"] = replace(nodes.settings["n2"], digests=("a=1",))  # an older release
    nodes.settings["n3"] = replace(nodes.settings["n3"], digests=("a=1", "b=2"))
    nodes.run(4)
    nodes.cut = {pair for other in ("n1", "n2") for pair in ((other, "n3"), ("n3", other))}
    nodes.run(15)
    assert [nodes.monitors["n1"].nodes_that_differ(group) for group in "ab"] == [[], ["n3"]]
    nodes.feed("n1", FrameArrived("n3", Ping(0, is_answer=True, time_ms=WALL_MS, digests=("a=1", "b=1"))))
    assert nodes.monitors["n1"].nodes_that_differ("b") == []


def test_of_two_nodes_that_differ_both_report_it() -> None:
    nodes = Nodes(2)
    nodes.settings["n2"] = replace(nodes.settings["n2"], digests=("a=2", "b=1"))
    assert nodes.run(4) == {"n1": ["settings_differ"], "n2": ["settings_differ"]}


@pytest.mark.parametrize(("ahead_s", "text"), [(-10_800, "10800.0 s behind"), (2.5, "2.5 s ahead of")])
def test_the_node_whose_clock_differs_from_the_others_reports_it(nodes: Nodes, ahead_s: float, text: str) -> None:
    nodes.ahead_s["n1"] = ahead_s
    assert nodes.run(4) == {"n1": ["clock_differs"]}
    assert nodes.text("n1") == f"its clock is {text} n2, {text} n3"
    assert (("n1", "clock_jumped") in nodes.notes) == (abs(ahead_s) > 60)
    nodes.ahead_s["n1"] = 0.5
    assert nodes.run(2) == {}


def test_a_single_node_reports_a_jump_of_its_clock_for_ten_minutes() -> None:
    nodes = Nodes(1)
    nodes.ahead_s["n1"] = 86_400
    assert nodes.run(590) == {"n1": ["clock_differs"]}
    assert nodes.text("n1") == "its clock has jumped forward by 86400 s"
    assert nodes.run(20) == {}
