"""Check the election invariants that must hold after every step: 19, 22 and 24.

The timing invariants (20, 21 and 25 to 27) require known faults, so :mod:`tests.simulation.drills` checks them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from replicad.core.effects import Effect, Event, FrameArrived, Lead, PeerDown, Promote, Send, State
from replicad.core.messages import Heartbeat, PreVote, PreVoteReply, TimeoutNow

if TYPE_CHECKING:
    from tests.simulation.node import Node


class ElectionChecks:
    """Observes the events and effects of one state machine."""

    def __init__(self, node: Node) -> None:
        self._node, self._world, self._fail = node, node.world, node.checker.fail
        self._heard_at: dict[str, float] = {}  # arrival time of each node's latest frame
        self._granted_at: dict[str, float] = {}
        self._promised: dict[str, int] = {}  # the promised epoch in each granted pre-vote
        self._heartbeat_at = float("-inf")
        self._is_requested = False
        self._longest_pause_s = 0.0  # counts only pauses while this node is the active master

    def paused(self, duration_s: float) -> None:
        if self._node.running.state is State.OPEN:
            self._longest_pause_s = max(self._longest_pause_s, duration_s)

    def stepped(self, event: Event, effects: Sequence[Effect]) -> None:
        now = self._world.now
        if isinstance(event, FrameArrived):
            frame = event.frame
            self._heard_at[frame.node if isinstance(frame, PreVote) else event.peer] = now
            if isinstance(frame, Heartbeat) and any(isinstance(e, Send) and e.peer == event.peer for e in effects):
                self._heartbeat_at = now
            elif isinstance(frame, PreVoteReply) and frame.granted:
                self._granted_at[event.peer], self._promised[event.peer] = now, frame.promised_epoch
            elif isinstance(frame, TimeoutNow):
                self._is_requested = True
        elif isinstance(event, PeerDown):
            self._granted_at.pop(event.peer, None)
        elif isinstance(event, Promote):
            self._is_requested = True

    def grants(self) -> None:
        """Check that this node is allowed to grant a pre-vote."""
        node = self._node
        if self._world.now < self._heartbeat_at + node.running.settings.heartbeat_s:
            self._fail(19, f"{node.name} grants a pre-vote, and hears a master")
        if node.checker.log_of(node).partial:
            self._fail(19, f"{node.name} grants a pre-vote, and is partial")

    def campaigns(self, lead: Lead) -> None:
        """Check that this worker is allowed to campaign."""
        node, settings = self._node, self._node.running.settings
        if self._is_requested or (lead.bootstrap and node.storage.store.load().membership.bootstrap):
            return
        since = self._world.now - 2 * settings.heartbeat_s - 1e-9
        granted = {node.name, *(name for name, at in self._granted_at.items() if at >= since)}
        granted -= {name for name, epoch in self._promised.items() if epoch > lead.above_epoch}  # they would reject it
        for voters in node.running.log.lists_in_force(lead.voters):
            if 2 * len(granted.intersection(voters)) <= len(voters):
                self._fail(19, f"{node.name} campaigns with the pre-votes of {sorted(granted)}, of {voters}")
        is_unfit = node.unfit and settings.voters > 1  # a sole voter leads even when unfit, to serve reads
        if is_unfit or not settings.priority or node.name in settings.non_voters or node.checker.log_of(node).partial:
            self._fail(24, f"{node.name} campaigns by itself, and must not lead")

    def acknowledges(self) -> None:
        """Check that this master is allowed to acknowledge a post."""
        node, settings = self._node, self._node.running.settings
        if not settings.elects:
            return
        since = self._world.now - settings.failover_s
        heard = [name for name in settings.voter_list if self._heard_at.get(name, -1.0) >= since]
        if len(heard) + 1 < settings.commit_quorum:
            self._fail(22, f"{node.name} accepts posts, and has heard only from {heard} for {settings.failover_s} s")
        if self._longest_pause_s >= settings.failover_s:
            self._fail(22, f"{node.name} accepts posts after a pause of {self._longest_pause_s:.3f} s")
