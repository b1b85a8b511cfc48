"""Monitor this node's disk, clock and links to its peers (docs/internals/adr/0040).

The checks are independent of posts, so an idle cluster still detects faults and clients cannot trigger them:

* The disk is probed with a small synced write outside the log (:mod:`replicad.core.disk_watch`).
* Each peer is pinged on the outgoing stream. Because some links pass only small packets, the first Ping on a stream and
  every fourth one after it are padded to fill a packet at any MTU.
* The transport checks that each peer accepts new connections, since most firewalls let established ones through.
* Pings and their responses carry the sender's :class:`Report`, wall clock time and settings digests.
* They also carry the rollback counters (:mod:`replicad.core.rollback`).

A single :class:`Monitor` lives as long as the process. The runtime passes every event through it to the state machine
(Master or Worker), which also receives :class:`Observed` whenever a report changes. Periodic work runs in a *check*
every ``CoreSettings.check_s`` (one second), and most durations are measured in checks.

An outgoing stream is named after the remote node. An incoming stream has a generated name, which :class:`Instances`
maps to a node.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from replicad.core.disk_watch import DiskWatch
from replicad.core.effects import (
    CertificateChecked,
    DiskProbed,
    Effect,
    Event,
    Follow,
    FrameArrived,
    Hangup,
    LogEvent,
    PeerDown,
    PeerUp,
    PortChecked,
    Send,
    StampsStored,
    Tick,
    Unfit,
)
from replicad.core.fault_tolerance import FAILOVER_GROUPS
from replicad.core.health import MAX_SKEW_S, SYNCHRONIZE, DiskState, Observed, Problem, Reason, Report
from replicad.core.instances import Instances
from replicad.core.local_log import LocalLog
from replicad.core.messages import Ping
from replicad.core.rollback import RollbackDetector
from replicad.core.settings import LONG_AGO, NEVER, CoreSettings
from replicad.errors import HOW_TO_RENEW
from replicad.log.state import NO_STAMPS, Membership, Stamps

LINK_PING = 0  # the ping number used by the monitor; Instances numbers its pings from 1
PADDING = bytes(9216)  # more than a jumbo frame
PADDED_EVERY = 4  # pings
SILENT_CHECKS = 1.5  # minimum silence before a link is considered down, even if suspect_s is shorter
REPORT_CHECKS = 3  # a report is valid for this long
SETTLE_CHECKS = 2  # ignore briefer problems, because nodes notice a restart or reload at different times
KEPT_SIZES = 16  # log size samples per peer; at two per check, they cover more than behind_s
JUMP_CHECKS = 600  # how long a clock jump is reported if there is no peer clock to compare with

_ROLLED_BACK = "this node was rolled back"  # the Hangup reason


class _ClockWatch:
    """Detects wall clock jumps by watching the difference between the wall clock and the monotonic clock."""

    def __init__(self, *, now: float, wall_ms: int) -> None:
        self._offset_s = wall_ms / 1000 - now
        self._accepted_offset_s = self._offset_s  # retains the pre-jump value for JUMP_CHECKS
        self._jumped_at = LONG_AGO

    def check(self, settings: CoreSettings, *, now: float, wall_ms: int) -> list[Effect]:
        """Return a log event if the clock has jumped since the last check."""
        offset_s = wall_ms / 1000 - now
        jump_s = offset_s - self._offset_s
        self._offset_s = offset_s
        if abs(jump_s) >= settings.clock_jump_s:
            self._jumped_at = now
            return [LogEvent("warning", "clock_jumped", _jump_text(jump_s))]
        if now >= self._jumped_at + JUMP_CHECKS * settings.check_s:
            self._accepted_offset_s = offset_s
        return []

    def recent_jump(self, settings: CoreSettings) -> str:
        """Describe a recent wall clock jump, or return "" if there was none or it has been reverted.

        This is a fallback for detecting clock problems when no peer clock is available for comparison.
        """
        jump_s = self._offset_s - self._accepted_offset_s
        return _jump_text(jump_s) if abs(jump_s) >= settings.clock_jump_s else ""


class _ReportedSize(NamedTuple):
    at: float
    size: int


@dataclass(slots=True)
class _Peer:
    """The state of the link to a peer, and the peer's latest report."""

    silent_since: float  # when this node started waiting for a frame or a stream; NEVER if not waiting
    has_stream: bool = False
    pings: int = 0  # pings sent on the current stream
    is_down: bool = False  # silent for too long; cleared only by a ping response
    is_closed: bool = False  # the peer does not accept new connections
    is_closed_for_clients: bool = False  # never causes a step-down, because clients may use other routes
    report: Ping | None = None  # the latest ping or response, until it expires
    reported_at: float = 0.0
    digests: tuple[str, ...] = ()  # from the latest report, even if it has expired
    sizes: deque[_ReportedSize] = field(default_factory=lambda: deque(maxlen=KEPT_SIZES))  # recent log sizes
    ahead_s: float | None = None  # a lower bound on the peer's clock skew; negative if its clock is behind


class Monitor:
    """Detects this node's ``problems`` and keeps ``observed`` up to date."""

    def __init__(self, settings: CoreSettings, stamps: Stamps = NO_STAMPS, *, now: float, wall_ms: int) -> None:
        self.observed = Observed()
        self.problems: dict[str, Problem] = {}  # by reason
        self._found_at: dict[str, float] = {}  # when each problem first appeared, even if not yet reported
        self._check_at = now + settings.check_s

        self._instances = Instances()
        self._stamps = RollbackDetector(settings.node, stamps)
        self._disk = DiskWatch()
        self._clock = _ClockWatch(now=now, wall_ms=wall_ms)
        self._peers = {name: _Peer(silent_since=now) for name in settings.workers}
        self._is_disk_full = False
        self._has_expired = False  # whether this node's certificate has expired

        # From the arguments of the latest step().
        self._settings = settings
        self._now = now
        self._wall_ms = wall_ms
        self._log_size = 0
        self._membership = Membership()

    def wake_at(self) -> float:
        """Return when the next :class:`Tick` is due."""
        return min(self._check_at, self._instances.wake_at())

    def is_called_by(self, node: str) -> bool:
        """Return whether pings are arriving from ``node``, which shows that it is running."""
        return node in self.observed.reports and self._instances.is_called_by(node)

    def nodes_that_differ(self, group: str) -> list[str]:
        """Return the peers whose last reported settings for ``group`` differ from this node's."""
        own = _digest_of(self._settings.digests, group)
        return [name for name, peer in self._peers.items() if _digest_of(peer.digests, group) not in (own, None)]

    def is_behind(self, node: str, stored_size: int) -> bool:
        """Return whether this node lags ``node`` by more than ``behind_s``, based on the log sizes in recent pings.

        The master's heartbeats also report lag, but they arrive late because they are queued behind batches.
        """
        if node not in self._peers:
            return False
        then = self._now - self._settings.behind_s
        for reported in reversed(self._peers[node].sizes):
            if reported.at <= then:
                return stored_size < reported.size
        return False

    def step(
        self, event: Event, settings: CoreSettings, log: LocalLog, *, now: float, wall_ms: int, has_master: bool = False
    ) -> tuple[list[Effect], list[Event]]:
        """Inspect an event before it reaches the state machine.

        Args:
            event: Any runtime event.
            settings: The state machine's current settings.
            log: The state machine's log.
            now: The monotonic time, in seconds.
            wall_ms: The wall clock time, in milliseconds since 1970.
            has_master: Whether this node is an active master or is replicating from a master.

        Returns:
            The effects to perform first, and the events to pass on to the state machine (usually just ``event``). Pings
            and probe results are consumed here.
        """
        self._settings = settings
        self._now = now
        self._wall_ms = wall_ms
        self._log_size = log.tip
        self._membership = log.membership
        if now > self._check_at + settings.check_s / 2:  # the Tick is overdue, so the process was paused
            self._skip_pause(now - self._check_at)

        if isinstance(event, FrameArrived):
            if isinstance(event.frame, Ping) and event.frame.number == LINK_PING:
                rollback = self._compare_stamps(event.peer, event.frame, has_master=has_master)
                return self._update(rollback or self._ping_arrived(event.peer, event.frame), [])
            peer = self._peers.get(event.peer)
            if peer is not None and peer.silent_since != NEVER:
                peer.silent_since = now  # the link works; the ping may just be queued behind batches
        elif isinstance(event, DiskProbed | PortChecked | CertificateChecked):
            self._take_result(event)
            return self._update([], [])
        elif isinstance(event, StampsStored):
            return self._stamps_stored(event, log), []

        effects, events = self._instances.step(event, settings, log, now)
        if isinstance(event, PeerUp | PeerDown) and event.peer in self._peers:
            effects += self._stream_changed(event.peer, is_up=isinstance(event, PeerUp))
        elif isinstance(event, Unfit):
            has_filled = event.no_space and not self._is_disk_full
            self._is_disk_full = event.no_space
            if has_filled:  # by the next check, the master's posts could have used up this node's reserve
                effects += [self._ping(name) for name, peer in self._peers.items() if peer.has_stream]
            effects, observations = self._update(effects, [])
            # Deliver Unfit first, or the new report could make a worker campaign before it learns that it is
            # ineligible.
            return effects, events + observations
        elif isinstance(event, Tick) and now >= self._check_at:
            return self._update(effects + self._check(), events)
        return effects, events

    def _take_result(self, event: DiskProbed | PortChecked | CertificateChecked) -> None:
        """Record the result of a disk, port or certificate check."""
        match event:
            case DiskProbed():
                self._disk.probed(event, self._now, self._settings)
            case PortChecked(for_clients=True):
                self._peers[event.peer].is_closed_for_clients = not event.is_open
            case PortChecked():
                self._peers[event.peer].is_closed = not event.is_open
            case CertificateChecked():
                self._has_expired = event.has_expired

    def _skip_pause(self, paused_s: float) -> None:
        """Adjust the timers after a process pause, so that it is not mistaken for a disk or network fault."""
        self._check_at = self._now
        self._disk.skip_pause(paused_s, self._now)
        for peer in self._peers.values():
            peer.reported_at += paused_s
            if peer.silent_since != NEVER:
                peer.silent_since = self._now

    def _check(self) -> list[Effect]:
        """Run the periodic check of the disk, clock and links, and send the next pings."""
        self._check_at = self._now + self._settings.check_s
        effects = self._disk.check(self._now, self._settings)
        effects += self._stamps.check(self._membership, is_disk_full=self._is_disk_full)
        effects += self._clock.check(self._settings, now=self._now, wall_ms=self._wall_ms)
        for name, peer in self._peers.items():
            effects += self._check_link(name, peer)
        for name, peer in self._peers.items():
            if peer.has_stream:
                effects.append(self._ping(name))
        return effects

    # --- rollback detection ------------------------------------------------------------------------

    def _compare_stamps(self, stream: str, ping: Ping, *, has_master: bool) -> list[Effect]:
        """Check a ping for evidence of a rollback and return the resulting effects."""
        # If the peer holds back the PreVote, as it does during a role change, its ping response overtakes the
        # PreVoteReply that identifies it. The response must still be checked, because the Promise may come next.
        sender = self._instances.node_of(stream) or stream
        if sender not in self._peers:  # a rejected caller
            return []
        effects = self._stamps.ping_arrived(
            sender, ping, self._membership, has_master=has_master, wall_ms=self._wall_ms
        )
        if not effects:
            return []
        # Closing a stream makes the peer forget this node's promise and vote.
        return self._instances.close_all(_ROLLED_BACK) + effects

    def _stamps_stored(self, event: StampsStored, log: LocalLog) -> list[Effect]:
        effects = self._stamps.written(event, log)
        if effects and isinstance(effects[-1], Follow):
            # No state machine has served the streams opened in the meantime, so their callers must reconnect.
            return self._instances.close_all(_ROLLED_BACK) + effects
        return effects

    # --- links -------------------------------------------------------------------------------------

    def _check_link(self, name: str, peer: _Peer) -> list[Effect]:
        """Check the link to one peer, and discard the peer's health report if it is stale.

        If the peer has stopped responding, mark the link as down. If it stays unresponsive, force a reconnect.
        """
        settings = self._settings
        if self._now >= peer.reported_at + REPORT_CHECKS * settings.check_s:
            peer.report = None
            peer.ahead_s = None
        silent_s = self._now - peer.silent_since
        if silent_s >= max(settings.suspect_s, SILENT_CHECKS * settings.check_s):
            peer.is_down = True
        if peer.has_stream and peer.is_down and silent_s >= settings.unhealthy_s:
            peer.has_stream = False
            return [Hangup(name, f"silent for {silent_s:.1f} s")]
        return []

    def _stream_changed(self, name: str, *, is_up: bool) -> list[Effect]:
        """Record that an outgoing stream opened or closed. A new stream is pinged immediately."""
        peer = self._peers[name]
        peer.has_stream = is_up
        peer.pings = 0
        peer.is_closed = False
        peer.is_closed_for_clients = False
        if is_up and peer.is_down:
            peer.silent_since = self._now  # otherwise the next check would close it for the old stream's silence
        else:
            peer.silent_since = min(peer.silent_since, self._now)
        return [self._ping(name)] if is_up else []

    def _ping(self, name: str) -> Effect:
        """Send the next ping. Start the response timer unless it is still running for an earlier ping."""
        peer = self._peers[name]
        padding = PADDING if peer.pings % PADDED_EVERY == 0 else b""
        peer.pings += 1
        peer.silent_since = min(peer.silent_since, self._now)
        return Send(name, replace(self._own_ping(name), asked_ms=self._settings.uptime_ms(self._now), padding=padding))

    def _own_ping(self, to: str) -> Ping:
        """Build a Ping for node ``to``, with only the fields that requests and responses have in common."""
        report = self._own_report()
        closed_only_for_clients = tuple(
            name for name, peer in self._peers.items() if peer.is_closed_for_clients and not peer.is_closed
        )
        ping = Ping(
            LINK_PING,
            disk=report.disk,
            links_down=report.links_down,
            expired=report.expired,
            digests=self._settings.digests,
            time_ms=self._wall_ms,
            size=self._log_size,
            client_ports_closed=closed_only_for_clients,
        )
        return self._stamps.stamped(ping, self._membership, to=to)

    def _own_report(self) -> Report:
        """Return the health information that peers use when choosing a master."""
        disk = DiskState.FULL if self._is_disk_full else self._disk.state
        return Report(disk.value, self._links_down(), self._has_expired)

    def _links_down(self) -> tuple[str, ...]:
        """Return the peers that are unresponsive or do not accept new connections."""
        return tuple(name for name, peer in self._peers.items() if peer.is_down or peer.is_closed)

    def _ping_arrived(self, stream: str, ping: Ping) -> list[Effect]:
        """Store the health report in a ping. Respond if the ping is a request; otherwise mark the link as up."""
        sender = self._instances.node_of(stream) or stream
        peer = self._peers.get(sender)
        if peer is None:  # the stream belongs to a rejected node
            return []
        peer.report = ping
        peer.digests = ping.digests
        peer.reported_at = self._now
        peer.sizes.append(_ReportedSize(self._now, ping.size))
        if not ping.is_answer:
            # A caller with a wrong address in its config would attribute these rollback counters to another node.
            receiver = sender if ping.receiver == self._settings.node else ""
            return [Send(stream, replace(self._own_ping(receiver), is_answer=True, asked_ms=ping.asked_ms))]
        is_outgoing = stream in self._peers
        if is_outgoing and peer.has_stream:
            peer.silent_since = NEVER
            peer.is_down = False
        peer.ahead_s = self._clock_ahead_s(ping)
        return []

    def _clock_ahead_s(self, response: Ping) -> float:
        """Estimate how many seconds the peer's clock is ahead of the local clock (negative if it is behind).

        The peer read its clock at some point during the ping's round trip, so even a correct clock can appear to be
        behind by up to the round-trip time. The estimate is the smallest skew consistent with the response.
        """
        ahead_ms = response.time_ms - self._wall_ms
        if ahead_ms > 0:
            return ahead_ms / 1000
        round_trip_ms = self._settings.uptime_ms(self._now) - response.asked_ms
        return min(0, ahead_ms + round_trip_ms) / 1000

    # --- problems ----------------------------------------------------------------------------------

    def _update(self, effects: list[Effect], events: list[Event]) -> tuple[list[Effect], list[Event]]:
        """Refresh the health reports and the list of problems.

        Adds an Observed event to ``events`` if any report changed, and a log event to ``effects`` for each new or
        resolved problem.
        """
        reports = {name: self._report_of(ping) for name, ping in self._last_pings().items()}
        reports[self._settings.node] = self._own_report()
        if reports != self.observed.reports:
            self.observed = Observed(reports)
            events.insert(0, self.observed)
        return effects + self._update_problems(), events

    def _report_of(self, ping: Ping) -> Report:
        """Extract a peer's health report from its ping."""
        other_digests = set(ping.digests).difference(self._settings.digests)
        differs = any(digest.partition("=")[0] in FAILOVER_GROUPS for digest in other_digests)
        return Report(ping.disk, ping.links_down, ping.expired, differs)

    def _last_pings(self) -> dict[str, Ping]:
        """Return each peer's latest unexpired ping or ping response."""
        return {name: peer.report for name, peer in self._peers.items() if peer.report}

    def _update_problems(self) -> list[Effect]:
        """Update ``problems`` and return a log event for each problem that appeared or was resolved."""
        current = list(self._find_problems())
        self._found_at = {problem.reason: self._found_at.get(problem.reason, self._now) for problem in current}
        former = self.problems
        self.problems = {problem.reason: problem for problem in current if self._has_settled(problem)}

        log_events: list[Effect] = []
        for reason, problem in former.items():
            if reason not in self.problems:
                log_events.append(LogEvent("info", "problem_ended", f"resolved: {problem.text}", {"reason": reason}))
        for reason, problem in self.problems.items():
            if reason not in former and reason != Reason.ROLLED_BACK:  # RollbackDetector logs that as an error
                log_events.append(LogEvent("warning", reason, f"{problem.text}; {problem.remedy}"))
        return log_events

    def _has_settled(self, problem: Problem) -> bool:
        """Return whether a problem has lasted long enough to be reported."""
        if problem.reason in (Reason.DISK_SLOW, Reason.DISK_STALLED):
            return True  # DiskWatch has already applied a delay
        if problem.reason == Reason.ROLLED_BACK:
            return True
        return self._found_at[problem.reason] <= self._now - SETTLE_CHECKS * self._settings.check_s

    def _find_problems(self) -> Iterator[Problem]:
        """Yield all current problems, including any that are too recent to report."""
        settings = self._settings
        node = settings.node
        if text := self._stamps.rollback(self._membership):
            yield Problem(Reason.ROLLED_BACK.value, text, f"keep all other nodes running until {node} is in sync")
        disk = self._disk
        if disk.state is not DiskState.OK:
            reason = Reason.DISK_SLOW if disk.state is DiskState.SLOW else Reason.DISK_STALLED
            remedy = f"check the data disk on {node} with `journalctl -k` and `iostat -x 1`"
            yield Problem(reason.value, f"its disk is {disk.state}: {disk.detail}", remedy)
        if self._has_expired:
            remedy = f"check the clock, and renew the certificate {HOW_TO_RENEW}"
            text = "new connections fail: its node or CA certificate has expired"
            yield Problem(Reason.CERTIFICATE_EXPIRED.value, text, remedy)
        if callers := self.observed.failed_callers(node, settings):
            remedy = f"open the firewall ports for {node}; to test them, run `replicad-cli doctor` on {callers[0]}"
            yield Problem(Reason.NOT_CALLABLE.value, f"it is unreachable from {', '.join(callers)}", remedy)
        callers = [name for name, ping in self._last_pings().items() if node in ping.client_ports_closed]
        if callers:
            text = f"its client port no longer accepts connections from {', '.join(callers)}"
            remedy = (
                f"check the firewall rules for {node}; if the port is blocked intentionally, restart the other nodes"
            )
            yield Problem(Reason.CLIENT_PORT_CLOSED.value, text, remedy)
        # If no node can reach a peer, the fault lies with that peer, so do not report it here.
        unreachable = [name for name in self._links_down() if self._others_can_call(name)]
        if unreachable:
            remedy = (
                f"check the firewalls, the MTU and the bandwidth between these hosts; "
                f"run `replicad-cli doctor` on {node}"
            )
            yield Problem(Reason.LINK_DOWN.value, f"no connection to {', '.join(unreachable)}", remedy)
        if text := self._settings_problem():
            remedy = (
                "finish any upgrade in progress;"
                " otherwise copy the current config and tokens file to all nodes, then reload or restart them;"
                " with Ansible, run the deploy playbook"
            )
            yield Problem(Reason.SETTINGS_DIFFER.value, text, remedy)
        if text := self._clock_problem():
            yield Problem(Reason.CLOCK_DIFFERS.value, text, f"on the host with the wrong time: {SYNCHRONIZE}")

    def _others_can_call(self, name: str) -> bool:
        """Return whether any other peer reports that it can reach node ``name``.

        If no other peer has sent a recent health report, ``name`` is considered reachable if it has sent one itself.
        """
        third_nodes = [node for node in self.observed.reports if node not in (name, self._settings.node)]
        if not third_nodes:
            return name in self.observed.reports
        return any(self.observed.reached_by(node, [name]) for node in third_nodes)

    def _settings_problem(self) -> str:
        """Describe the setting groups in which this node differs from most peers, or return ""."""
        pings = self._last_pings()
        if all(ping.digests == self._settings.digests for ping in pings.values()):
            return ""
        groups: list[str] = []
        nodes: set[str] = set()
        for digest in self._settings.digests:
            group, _, _ = digest.partition("=")
            # A peer running a different release may not report this group.
            comparable = [name for name, ping in pings.items() if _digest_of(ping.digests, group)]
            differing = [name for name in comparable if digest not in pings[name].digests]
            if _is_outvoted(differing, among=comparable):
                groups.append(group)
                nodes.update(differing)
        if not groups:
            return ""
        return f"its settings differ from those on {', '.join(sorted(nodes))}: {', '.join(groups)}"

    def _clock_problem(self) -> str:
        """Describe the skew if this node's clock disagrees with most peers, or return ""."""
        ahead_s = {name: peer.ahead_s for name, peer in self._peers.items() if peer.ahead_s is not None}
        if not ahead_s:  # with no peer clock, a jump is the only sign that the time is wrong
            return self._clock.recent_jump(self._settings)
        differing = [name for name in ahead_s if abs(ahead_s[name]) > MAX_SKEW_S]
        if not _is_outvoted(differing, among=ahead_s):
            return ""
        differences = ", ".join(f"{skew_text(ahead_s[name])} {name}" for name in differing)
        return f"its clock is {differences}"


def _digest_of(digests: Collection[str], group: str) -> str | None:
    return next((digest for digest in digests if digest.startswith(f"{group}=")), None)


def _is_outvoted(differing: Collection[str], *, among: Collection[str]) -> bool:
    """Return whether this node differs from more than half of the peers in ``among``.

    A clock or settings mismatch is visible from both sides. This test prevents the nodes in the majority from reporting
    it as their own problem.
    """
    return 2 * len(differing) > len(among)


def skew_text(ahead_s: float) -> str:
    """Describe the local clock's skew, for example "2.5 s behind".

    ``ahead_s`` is the number of seconds by which the other clock is ahead of the local one.
    """
    return f"{abs(ahead_s):.1f} s {'behind' if ahead_s > 0 else 'ahead of'}"


def _jump_text(jump_s: float) -> str:
    return f"its clock has jumped {'forward' if jump_s > 0 else 'back'} by {abs(jump_s):.0f} s"
