"""Detect two running instances of one node, such as a cloned virtual machine, and stop the younger one.

Each process has a random start id, and sends it with its uptime in the first frame of each stream. If a node sees two
start ids for one node name, it pings the older process, and holds back the frames of the younger one. An answer
proves that both run. Without an answer, the node has restarted.

One :class:`Instances` lasts as long as the process, as a part of its :class:`~replicad.core.monitor.Monitor`.

``peer`` is the name of a stream. A stream that this node has opened has the name of the other node, and begins with
this node's PreVote and the reply to it. A stream that the other node has opened has another name.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.core import election_rules
from replicad.core.effects import Effect, Event, FrameArrived, Hangup, LogEvent, PeerDown, PeerUp, Send, Stop
from replicad.core.local_log import LocalLog
from replicad.core.messages import Ping, PreVote, PreVoteReply, Refused
from replicad.core.settings import NEVER, CoreSettings

PING_HEARTBEATS = 2  # how long the older process has to answer
ANOTHER_INSTANCE = "another_instance"  # the reason of the refusal, and the log event
SECOND_INSTANCE = "another instance is running"  # the hang-up reason for the younger process's streams


@dataclass(frozen=True, slots=True)
class _Process:
    node: str
    start_id: int
    started_at: float = field(compare=False)  # on this node's clock
    log_id: int | None = field(compare=False)  # None if it had no records

    def conflicts_with(self, other: _Process) -> bool:
        """Return whether both claim to be the same node. With different logs, they only share a name."""
        same_log = self.log_id == other.log_id or None in (self.log_id, other.log_id)
        return same_log and self.node == other.node and self.start_id != other.start_id


class _Conflict(NamedTuple):
    """Two processes of one node. The older one has until ``deadline`` to show that it still runs."""

    older: _Process
    younger: _Process
    deadline: float


class Instances:
    """Tracks the processes of peers. It refuses one only if an older one of the same node then answers a ping."""

    def __init__(self) -> None:
        self._processes: dict[str, _Process] = {}  # by stream
        self._conflicts: dict[int, _Conflict] = {}  # by the number of the ping
        self._held: dict[str, list[Event]] = {}  # by stream: the frames of a younger process, during a conflict
        self._closing: set[str] = set()  # streams that were hung up, whose last frames are dropped
        self._pings = 0  # the number of the latest ping

    def wake_at(self) -> float:
        """Return when the next Tick is due."""
        return min(conflict.deadline for conflict in self._conflicts.values()) if self._conflicts else NEVER

    def node_of(self, peer: str) -> str:
        """Return the name of the node behind a stream; "" until its first frame is accepted."""
        return self._processes[peer].node if peer in self._processes else ""

    def is_called_by(self, node: str) -> bool:
        """Return whether that node has opened a stream to this one."""
        return any(process.node == node and peer != node for peer, process in self._processes.items())

    def close_all(self, reason: str) -> list[Effect]:
        """Hang up all streams on which a node has introduced itself, and drop their further frames."""
        return self._close(list(self._processes), reason)

    def step(self, event: Event, settings: CoreSettings, log: LocalLog, now: float) -> tuple[list[Effect], list[Event]]:
        """Return the effects to perform first, and the events for the machine."""
        effects: list[Effect] = []
        events = [event]
        if isinstance(event, FrameArrived):
            if not self._conflicts and event.peer in self._processes and not isinstance(event.frame, (Ping, Refused)):
                return effects, events  # almost all frames
            if event.peer not in self._closing:
                effects = self._frame(event, settings, log, now)
            if event.peer in self._closing or isinstance(event.frame, Ping):
                events = []
            elif self._conflicts and self._may_be_copy(event.peer):
                self._held.setdefault(event.peer, []).append(event)
                events = []
        elif isinstance(event, (PeerUp, PeerDown)):
            self._forget(event.peer)
            if isinstance(event, PeerUp) and event.peer in settings.workers:  # introduce this process
                effects = [Send(event.peer, election_rules.pre_vote(settings, log, now))]
        if self._conflicts or self._held:
            effects += self._expire(now)
            cleared = [peer for peer in self._held if not self._may_be_copy(peer)]
            for peer in cleared:
                events += self._held.pop(peer)
        return effects, events

    def _frame(self, event: FrameArrived, settings: CoreSettings, log: LocalLog, now: float) -> list[Effect]:
        """Handle the frames that concern instances: an introduction, a ping, its answer, and the order to stop."""
        peer = event.peer
        frame = event.frame
        if peer not in self._processes:
            if process := _identify(event, settings, log, now):
                return self._register(peer, process, deadline=now + PING_HEARTBEATS * settings.heartbeat_s)
            if peer not in settings.workers:  # a caller that was not accepted must not be able to stop this node
                return []
        if isinstance(frame, Refused) and frame.reason == ANOTHER_INSTANCE:
            return [Stop(ANOTHER_INSTANCE, frame.text)]
        if not isinstance(frame, Ping):
            return []
        if not frame.is_answer:
            return [Send(peer, Ping(frame.number, is_answer=True))]
        conflict = self._conflicts.pop(frame.number, None)
        return self._refuse(conflict, settings.node, now) if conflict else []

    def _register(self, peer: str, process: _Process, *, deadline: float) -> list[Effect]:
        """Record the process behind a stream. If another process has the same node name, ping the older one."""
        # A process can have two streams. The dict removes the repetition and, unlike a set, keeps the order.
        others = dict.fromkeys(other for other in self._processes.values() if other.conflicts_with(process))
        self._processes[peer] = process
        effects: list[Effect] = []
        for other in others:
            older, younger = _by_age(other, process)
            self._pings += 1
            self._conflicts[self._pings] = _Conflict(older, younger, deadline)
            effects += [Send(stream, Ping(self._pings)) for stream in self._streams(older)]
        return effects

    def _refuse(self, conflict: _Conflict, node: str, now: float) -> list[Effect]:
        """Tell the younger process to stop, now that the older one has answered. ``node`` is this node's name."""
        older = conflict.older
        streams = self._streams(conflict.younger)
        if not streams:
            return []
        text = (
            f"{node} is connected to another instance of {older.node}, which started {now - older.started_at:.0f} s ago"
        )
        note = f"two instances of {older.node} are running; the younger one is told to stop"
        return [
            LogEvent("error", ANOTHER_INSTANCE, note, {"peer": older.node}),
            *(Send(stream, Refused(ANOTHER_INSTANCE, text, promised_epoch=0)) for stream in streams),
            *self._close(streams, SECOND_INSTANCE),
        ]

    def _expire(self, now: float) -> list[Effect]:
        """End the conflicts whose older process is gone or silent."""
        effects: list[Effect] = []
        for number, conflict in list(self._conflicts.items()):
            streams = self._streams(conflict.older)
            if now >= conflict.deadline or not streams:
                del self._conflicts[number]
                effects += self._close(streams, "the node has restarted")
        return effects

    def _may_be_copy(self, peer: str) -> bool:
        """Return whether the stream belongs to the younger process of an undecided conflict."""
        return any(conflict.younger == self._processes.get(peer) for conflict in self._conflicts.values())

    def _streams(self, process: _Process) -> list[str]:
        return [peer for peer, owner in self._processes.items() if owner == process]

    def _close(self, streams: list[str], reason: str) -> list[Effect]:
        """Hang up these streams, and drop their frames that are held or still arrive."""
        for peer in streams:
            self._forget(peer)
        self._closing.update(streams)
        return [Hangup(peer, reason) for peer in streams]

    def _forget(self, peer: str) -> None:
        self._processes.pop(peer, None)
        self._held.pop(peer, None)
        self._closing.discard(peer)


def _identify(event: FrameArrived, settings: CoreSettings, log: LocalLog, now: float) -> _Process | None:
    """Return the process that introduces itself with this frame; None if it is no introduction of a known node."""
    frame = event.frame
    if not isinstance(frame, PreVote | PreVoteReply):
        return None
    is_accepted_caller = isinstance(frame, PreVote) and election_rules.caller_refusal(settings, log, frame) is None
    is_called_node = frame.node == event.peer
    if not (is_accepted_caller or is_called_node):
        return None
    log_id = frame.log_id if frame.size else None
    return _Process(frame.node, frame.start_id, started_at=now - frame.uptime_ms / 1000, log_id=log_id)


def _by_age(one: _Process, other: _Process) -> tuple[_Process, _Process]:
    """Return the older process first."""
    return (one, other) if one.started_at <= other.started_at else (other, one)
