"""Detect two running instances of the same node, such as a cloned VM, and stop the younger one.

Each process sends its random start ID and its uptime in the first frame of every stream. When a node sees two start IDs
for the same node name, it pings the older process and holds back the younger one's frames. A response proves that both
are running, while no response means that the node simply restarted.

:class:`Instances` is part of the :class:`~replicad.core.monitor.Monitor` and lives as long as the process.

``peer`` identifies a stream. An outgoing stream is named after the remote node and starts with this node's PreVote and
its reply. An incoming stream has a generated name.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.core import election_rules
from replicad.core.effects import Effect, Event, FrameArrived, Hangup, LogEvent, PeerDown, PeerUp, Send, Stop
from replicad.core.local_log import LocalLog
from replicad.core.messages import Ping, PreVote, PreVoteReply, Refused
from replicad.core.settings import NEVER, CoreSettings

PING_HEARTBEATS = 2  # time allowed for the older process to respond
ANOTHER_INSTANCE = "another_instance"  # both the rejection reason and the log event name
SECOND_INSTANCE = "another instance is running"  # the hang-up reason for the younger process's streams


@dataclass(frozen=True, slots=True)
class _Process:
    node: str
    start_id: int
    started_at: float = field(compare=False)  # on this node's clock
    log_id: int | None = field(compare=False)  # None if its log was empty

    def conflicts_with(self, other: _Process) -> bool:
        """Return whether the two processes are different instances of the same node.

        Processes with different log IDs do not conflict, even if they have the same node name.
        """
        same_log = self.log_id == other.log_id or None in (self.log_id, other.log_id)
        return same_log and self.node == other.node and self.start_id != other.start_id


class _Conflict(NamedTuple):
    """Two processes that claim to be the same node. The older one must respond to a ping by ``deadline``."""

    older: _Process
    younger: _Process
    deadline: float


class Instances:
    """Tracks peer processes in order to detect duplicate instances of a node.

    A process is rejected as a duplicate only if an older process with the same node name still responds to a ping.
    """

    def __init__(self) -> None:
        self._processes: dict[str, _Process] = {}  # by stream
        self._conflicts: dict[int, _Conflict] = {}  # by ping number
        self._held: dict[str, list[Event]] = {}  # by stream: a younger process's frames, held during a conflict
        self._closing: set[str] = set()  # closed streams whose remaining frames are discarded
        self._pings = 0  # the number of the latest ping

    def wake_at(self) -> float:
        """Return when the next Tick is due."""
        return min(conflict.deadline for conflict in self._conflicts.values()) if self._conflicts else NEVER

    def node_of(self, peer: str) -> str:
        """Return the name of a stream's remote node, or "" until its first frame is accepted."""
        return self._processes[peer].node if peer in self._processes else ""

    def is_called_by(self, node: str) -> bool:
        """Return whether there is an incoming stream from ``node``."""
        return any(process.node == node and peer != node for peer, process in self._processes.items())

    def close_all(self, reason: str) -> list[Effect]:
        """Close all streams whose remote node has identified itself, and discard their remaining frames."""
        return self._close(list(self._processes), reason)

    def step(self, event: Event, settings: CoreSettings, log: LocalLog, now: float) -> tuple[list[Effect], list[Event]]:
        """Check an event for signs of a duplicate node instance.

        Returns the effects to perform first and the events to pass on to the state machine.
        """
        effects: list[Effect] = []
        events = [event]
        if isinstance(event, FrameArrived):
            if not self._conflicts and event.peer in self._processes and not isinstance(event.frame, (Ping, Refused)):
                return effects, events  # the common case
            if event.peer not in self._closing:
                effects = self._frame(event, settings, log, now)
            if event.peer in self._closing or isinstance(event.frame, Ping):
                events = []
            elif self._conflicts and self._may_be_copy(event.peer):
                self._held.setdefault(event.peer, []).append(event)
                events = []
        elif isinstance(event, (PeerUp, PeerDown)):
            self._forget(event.peer)
            if isinstance(event, PeerUp) and event.peer in settings.workers:  # identify this process
                effects = [Send(event.peer, election_rules.pre_vote(settings, log, now))]
        if self._conflicts or self._held:
            effects += self._expire(now)
            cleared = [peer for peer in self._held if not self._may_be_copy(peer)]
            for peer in cleared:
                events += self._held.pop(peer)
        return effects, events

    def _frame(self, event: FrameArrived, settings: CoreSettings, log: LocalLog, now: float) -> list[Effect]:
        """Handle the frames used for instance detection: introductions, pings, ping responses and stop requests."""
        peer = event.peer
        frame = event.frame
        if peer not in self._processes:
            if process := _identify(event, settings, log, now):
                return self._register(peer, process, deadline=now + PING_HEARTBEATS * settings.heartbeat_s)
            if peer not in settings.workers:  # a rejected caller must not be able to stop this node
                return []
        if isinstance(frame, Refused) and frame.reason == ANOTHER_INSTANCE:
            return [Stop(ANOTHER_INSTANCE, frame.text)]
        if not isinstance(frame, Ping):
            return []
        if not frame.is_answer:
            return [Send(peer, Ping(frame.number, is_answer=True))]
        conflict = self._conflicts.pop(frame.number, None)
        return self._reject(conflict, settings.node, now) if conflict else []

    def _register(self, peer: str, process: _Process, *, deadline: float) -> list[Effect]:
        """Record which remote process a stream belongs to.

        If another process has the same node name, ping the older of the two to find out whether it is still running.
        """
        # A process can have two streams. Deduplicate with a dict, which unlike a set preserves order.
        others = dict.fromkeys(other for other in self._processes.values() if other.conflicts_with(process))
        self._processes[peer] = process
        effects: list[Effect] = []
        for other in others:
            older, younger = _by_age(other, process)
            self._pings += 1
            self._conflicts[self._pings] = _Conflict(older, younger, deadline)
            effects += [Send(stream, Ping(self._pings)) for stream in self._streams(older)]
        return effects

    def _reject(self, conflict: _Conflict, node: str, now: float) -> list[Effect]:
        """Tell the younger of two duplicate instances to stop. ``node`` is the local node's name."""
        older = conflict.older
        streams = self._streams(conflict.younger)
        if not streams:
            return []
        text = (
            f"{node} is connected to another instance of {older.node}, which started {now - older.started_at:.0f} s ago"
        )
        log_text = f"two instances of {older.node} are running; stopping the newer one"
        return [
            LogEvent("error", ANOTHER_INSTANCE, log_text, {"peer": older.node}),
            *(Send(stream, Refused(ANOTHER_INSTANCE, text, promised_epoch=0)) for stream in streams),
            *self._close(streams, SECOND_INSTANCE),
        ]

    def _expire(self, now: float) -> list[Effect]:
        """Treat a suspected duplicate instance as a restart if the older process has disconnected or timed out."""
        effects: list[Effect] = []
        for number, conflict in list(self._conflicts.items()):
            streams = self._streams(conflict.older)
            if now >= conflict.deadline or not streams:
                del self._conflicts[number]
                effects += self._close(streams, "the node has restarted")
        return effects

    def _may_be_copy(self, peer: str) -> bool:
        """Return whether the stream belongs to a process that is suspected of duplicating a running node."""
        return any(conflict.younger == self._processes.get(peer) for conflict in self._conflicts.values())

    def _streams(self, process: _Process) -> list[str]:
        return [peer for peer, owner in self._processes.items() if owner == process]

    def _close(self, streams: list[str], reason: str) -> list[Effect]:
        """Close these streams and discard their frames, including frames that are buffered or have yet to arrive."""
        for peer in streams:
            self._forget(peer)
        self._closing.update(streams)
        return [Hangup(peer, reason) for peer in streams]

    def _forget(self, peer: str) -> None:
        self._processes.pop(peer, None)
        self._held.pop(peer, None)
        self._closing.discard(peer)


def _identify(event: FrameArrived, settings: CoreSettings, log: LocalLog, now: float) -> _Process | None:
    """Identify the sending process from a PreVote or PreVoteReply. Return None for other frames or unknown nodes."""
    frame = event.frame
    if not isinstance(frame, PreVote | PreVoteReply):
        return None
    is_accepted_caller = isinstance(frame, PreVote) and election_rules.caller_rejection(settings, log, frame) is None
    is_called_node = frame.node == event.peer
    if not (is_accepted_caller or is_called_node):
        return None
    log_id = frame.log_id if frame.size else None
    return _Process(frame.node, frame.start_id, started_at=now - frame.uptime_ms / 1000, log_id=log_id)


def _by_age(one: _Process, other: _Process) -> tuple[_Process, _Process]:
    """Return the two processes as (older, younger)."""
    return (one, other) if one.started_at <= other.started_at else (other, one)
