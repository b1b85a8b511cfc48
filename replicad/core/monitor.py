"""Watch this node's disk and clock, and its links to the other nodes (docs/understand/adr/0040).

Nothing here depends on posts, so an idle cluster finds its faults too, and no client can cause one:

* The disk gets a small synced write outside the log (:mod:`replicad.core.disk_watch`).
* Each other node gets a Ping on the stream that this node has opened. The first Ping of a stream, and every fourth,
  fills a packet of any size, because some links pass only small packets.
* The transport checks that each other node accepts new connections: most firewalls let established ones pass.
* Each Ping and each answer carries the sender's :class:`Report`, its time, and digests of its settings.
* They also carry the stamps by which a node notices that its disk went back in time (:mod:`replicad.core.rollback`).

One :class:`Monitor` lasts as long as the process. The runtime passes each event through it to the machine (the Master
or Worker), which also gets an :class:`Observed` when a report changes. The monitor does its periodic work in a *check*,
once in ``CoreSettings.check_s`` (one second), and counts most times in checks.

A stream that this node has opened has the name of the other node. A stream that another node has opened has a name of
its own, and :class:`Instances` knows which node is behind it.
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
from replicad.log.state import NO_STAMPS, Membership, Stamps

LINK_PING = 0  # the number of the monitor's pings; Instances numbers its own from 1 on
PADDING = bytes(9216)  # more than a jumbo frame
PADDED_EVERY = 4  # pings
SILENT_CHECKS = 1.5  # a link is not down before it has been silent for this long, however short suspect_s is
REPORT_CHECKS = 3  # a report is valid for this long
SETTLE_CHECKS = 2  # nodes notice a restart or a reload at different moments: shorter differences are no problem
KEPT_SIZES = 16  # of another node's log; it reports two at each check, so these cover more than behind_s
JUMP_CHECKS = 600  # a node without another clock to compare with reports a jump for this long

_ROLLED_BACK = "this node was rolled back"  # the reason of a hang-up


class _ClockWatch:
    """Notices jumps of the wall clock. Its *offset* from the monotonic clock changes only if someone sets it."""

    def __init__(self, *, now: float, wall_ms: int) -> None:
        self._offset_s = wall_ms / 1000 - now
        self._accepted_offset_s = self._offset_s  # keeps the value from before a jump for JUMP_CHECKS
        self._jumped_at = LONG_AGO

    def check(self, settings: CoreSettings, *, now: float, wall_ms: int) -> list[Effect]:
        """Return a line for the log if the clock has jumped since the last check."""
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
        """Describe a recent jump; "" if there was none, or if the clock was set back to where it was.

        A node needs this only if it has no other node's clock to compare with.
        """
        jump_s = self._offset_s - self._accepted_offset_s
        return _jump_text(jump_s) if abs(jump_s) >= settings.clock_jump_s else ""


class _ReportedSize(NamedTuple):
    at: float
    size: int


@dataclass(slots=True)
class _Peer:
    """The link to another node, and what that node has reported."""

    silent_since: float  # since when this node has waited for any frame, or for a stream; NEVER if it does not wait
    has_stream: bool = False
    pings: int = 0  # how many were sent on this stream
    is_down: bool = False  # it was silent for too long; only the answer to a ping ends that
    is_closed: bool = False  # it accepts no new connection
    is_closed_for_clients: bool = False  # never evidence against a master: clients may take other ways
    report: Ping | None = None  # its latest ping or answer, while that is valid
    reported_at: float = 0.0
    digests: tuple[str, ...] = ()  # of its latest report, however old that is
    sizes: deque[_ReportedSize] = field(default_factory=lambda: deque(maxlen=KEPT_SIZES))  # of its log
    ahead_s: float | None = None  # by how much its clock is certainly ahead of this node's; negative: behind


class Monitor:
    """Finds this node's ``problems``, and keeps ``observed`` up to date."""

    def __init__(self, settings: CoreSettings, stamps: Stamps = NO_STAMPS, *, now: float, wall_ms: int) -> None:
        self.observed = Observed()
        self.problems: dict[str, Problem] = {}  # by reason
        self._found_at: dict[str, float] = {}  # since when each problem exists, also one that has not settled yet
        self._check_at = now + settings.check_s

        self._instances = Instances()
        self._stamps = RollbackDetector(settings.node, stamps)
        self._disk = DiskWatch()
        self._clock = _ClockWatch(now=now, wall_ms=wall_ms)
        self._peers = {name: _Peer(silent_since=now) for name in settings.workers}
        self._is_disk_full = False
        self._has_expired = False  # this node's certificate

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
        """Return whether pings of that node arrive, which shows that it runs."""
        return node in self.observed.reports and self._instances.is_called_by(node)

    def nodes_that_differ(self, group: str) -> list[str]:
        """Return the nodes whose settings of this group were not this node's when they last reported."""
        own = _digest_of(self._settings.digests, group)
        return [name for name, peer in self._peers.items() if _digest_of(peer.digests, group) not in (own, None)]

    def is_behind(self, node: str, stored_size: int) -> bool:
        """Return whether that node had more records ``behind_s`` ago than this one has now.

        The master's heartbeats also report the lag, but they wait behind the batches that cause it.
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
        """Look at an event before the machine does.

        Args:
            event: Any event of the runtime.
            settings: The machine's current settings.
            log: The machine's log.
            now: The monotonic time, in seconds.
            wall_ms: The wall clock, in milliseconds since 1970.
            has_master: Whether this node is an open master, or gets the log from a master.

        Returns:
            The effects to perform first, and the events to pass to the machine then. These are usually just ``event``.
            Pings and the results of probes end here.
        """
        self._settings = settings
        self._now = now
        self._wall_ms = wall_ms
        self._log_size = log.tip
        self._membership = log.membership
        if now > self._check_at + settings.check_s / 2:  # a running process would have got its Tick by now
            self._skip_pause(now - self._check_at)

        if isinstance(event, FrameArrived):
            if isinstance(event.frame, Ping) and event.frame.number == LINK_PING:
                rollback = self._compare_stamps(event.peer, event.frame, has_master=has_master)
                return self._update(rollback or self._ping_arrived(event.peer, event.frame), [])
            peer = self._peers.get(event.peer)
            if peer is not None and peer.silent_since != NEVER:
                peer.silent_since = now  # the link works; the ping may just be waiting behind batches
        elif isinstance(event, DiskProbed | PortChecked | CertificateChecked):
            self._take_result(event)
            return self._update([], [])
        elif isinstance(event, StampsStored):
            return self._stamps_stored(event, log), []

        effects, events = self._instances.step(event, settings, log, now)
        if isinstance(event, PeerUp | PeerDown) and event.peer in self._peers:
            effects += self._stream_changed(event.peer, is_up=isinstance(event, PeerUp))
        elif isinstance(event, Unfit):
            self._is_disk_full = event.no_space
            effects, observations = self._update(effects, [])
            # Unfit comes first. Otherwise a worker could campaign on the new report before it knows that it must not.
            return effects, events + observations
        elif isinstance(event, Tick) and now >= self._check_at:
            return self._update(effects + self._check(), events)
        return effects, events

    def _take_result(self, event: DiskProbed | PortChecked | CertificateChecked) -> None:
        """Record the result of a test that the runtime or the transport has made."""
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
        """Do not count the time in which this process did not run against the disk or the links."""
        self._check_at = self._now
        self._disk.skip_pause(paused_s, self._now)
        for peer in self._peers.values():
            peer.reported_at += paused_s
            if peer.silent_since != NEVER:
                peer.silent_since = self._now

    def _check(self) -> list[Effect]:
        """Do the periodic work: look at the disk, the clock and each link, and send the next pings."""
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

    # --- stamps ------------------------------------------------------------------------------------

    def _compare_stamps(self, stream: str, ping: Ping, *, has_master: bool) -> list[Effect]:
        """Return the effects of a rollback if the ping shows one."""
        # An answer overtakes the PreVoteReply that introduces its sender if that node holds back the PreVote, as in
        # a role change. It must count all the same, because the Promise may be next.
        sender = self._instances.node_of(stream) or stream
        if sender not in self._peers:  # a refused caller
            return []
        effects = self._stamps.ping_arrived(
            sender, ping, self._membership, has_master=has_master, wall_ms=self._wall_ms
        )
        if not effects:
            return []
        # With a stream, the other node forgets this one's promise and its vote.
        return self._instances.close_all(_ROLLED_BACK) + effects

    def _stamps_stored(self, event: StampsStored, log: LocalLog) -> list[Effect]:
        effects = self._stamps.written(event, log)
        if effects and isinstance(effects[-1], Follow):
            # No machine has answered the streams that were opened meanwhile, so their callers must begin again.
            return self._instances.close_all(_ROLLED_BACK) + effects
        return effects

    # --- links -------------------------------------------------------------------------------------

    def _check_link(self, name: str, peer: _Peer) -> list[Effect]:
        """Forget an old report, and mark a silent link as down. If it stays silent, hang up to get a new stream."""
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
        """Note that this node's stream to another one has begun or ended. A new stream gets a ping at once."""
        peer = self._peers[name]
        peer.has_stream = is_up
        peer.pings = 0
        peer.is_closed = False
        peer.is_closed_for_clients = False
        if is_up and peer.is_down:
            peer.silent_since = self._now  # or the next check would end the new stream for the silence of the old one
        else:
            peer.silent_since = min(peer.silent_since, self._now)
        return [self._ping(name)] if is_up else []

    def _ping(self, name: str) -> Effect:
        """Send the next ping, and begin to wait for its answer unless this node waits already."""
        peer = self._peers[name]
        padding = PADDING if peer.pings % PADDED_EVERY == 0 else b""
        peer.pings += 1
        peer.silent_since = min(peer.silent_since, self._now)
        return Send(name, replace(self._own_ping(name), asked_ms=self._settings.uptime_ms(self._now), padding=padding))

    def _own_ping(self, to: str) -> Ping:
        """Return what this node says to the node ``to``, both in a ping and in an answer."""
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
        """Return the part of this node's health by which the nodes choose a master."""
        disk = DiskState.FULL if self._is_disk_full else self._disk.state
        return Report(disk.value, self._links_down(), self._has_expired)

    def _links_down(self) -> tuple[str, ...]:
        """Return the nodes that this one cannot call: they are silent, or accept no new connection."""
        return tuple(name for name, peer in self._peers.items() if peer.is_down or peer.is_closed)

    def _ping_arrived(self, stream: str, ping: Ping) -> list[Effect]:
        """Keep the sender's report. Answer a ping; learn from an answer that the link works."""
        sender = self._instances.node_of(stream) or stream
        peer = self._peers.get(sender)
        if peer is None:  # the stream of a node that was refused
            return []
        peer.report = ping
        peer.digests = ping.digests
        peer.reported_at = self._now
        peer.sizes.append(_ReportedSize(self._now, ping.size))
        if not ping.is_answer:
            # A caller with a wrong address in its config would take this node's stamps for those of another.
            receiver = sender if ping.receiver == self._settings.node else ""
            return [Send(stream, replace(self._own_ping(receiver), is_answer=True, asked_ms=ping.asked_ms))]
        is_outgoing = stream in self._peers
        if is_outgoing and peer.has_stream:
            peer.silent_since = NEVER
            peer.is_down = False
        peer.ahead_s = self._clock_ahead_s(ping)
        return []

    def _clock_ahead_s(self, answer: Ping) -> float:
        """Return the smallest difference of the clocks that explains an answer; negative if its sender is behind.

        The sender has read its clock at some time during the round trip. So a correct clock can seem to be behind by
        the length of that trip, but it cannot seem to be ahead.
        """
        ahead_ms = answer.time_ms - self._wall_ms
        if ahead_ms > 0:
            return ahead_ms / 1000
        round_trip_ms = self._settings.uptime_ms(self._now) - answer.asked_ms
        return min(0, ahead_ms + round_trip_ms) / 1000

    # --- problems ----------------------------------------------------------------------------------

    def _update(self, effects: list[Effect], events: list[Event]) -> tuple[list[Effect], list[Event]]:
        """Add what follows from the latest findings: an event if a report has changed, and lines for the log."""
        reports = {name: self._report_of(ping) for name, ping in self._last_pings().items()}
        reports[self._settings.node] = self._own_report()
        if reports != self.observed.reports:
            self.observed = Observed(reports)
            events.insert(0, self.observed)
        return effects + self._note_problems(), events

    def _report_of(self, ping: Ping) -> Report:
        """Return what another node's ping says about it."""
        other_digests = set(ping.digests).difference(self._settings.digests)
        differs = any(digest.partition("=")[0] in FAILOVER_GROUPS for digest in other_digests)
        return Report(ping.disk, ping.links_down, ping.expired, differs)

    def _last_pings(self) -> dict[str, Ping]:
        """Return the latest ping or answer of each other node that has sent one recently."""
        return {name: peer.report for name, peer in self._peers.items() if peer.report}

    def _note_problems(self) -> list[Effect]:
        """Update ``problems``, and return a line for the log for each one that has ended or begun."""
        current = list(self._find_problems())
        self._found_at = {problem.reason: self._found_at.get(problem.reason, self._now) for problem in current}
        former = self.problems
        self.problems = {problem.reason: problem for problem in current if self._has_settled(problem)}

        notes: list[Effect] = []
        for reason, problem in former.items():
            if reason not in self.problems:
                notes.append(LogEvent("info", "problem_ended", f"no longer: {problem.text}", {"reason": reason}))
        for reason, problem in self.problems.items():
            if reason not in former and reason != Reason.ROLLED_BACK:  # RollbackDetector logs that one, as an error
                notes.append(LogEvent("warning", reason, f"{problem.text}; {problem.remedy}"))
        return notes

    def _has_settled(self, problem: Problem) -> bool:
        """Return whether a problem has lasted long enough to be reported."""
        if problem.reason in (Reason.DISK_SLOW, Reason.DISK_STALLED):
            return True  # DiskWatch has waited already
        if problem.reason == Reason.ROLLED_BACK:
            return True
        return self._found_at[problem.reason] <= self._now - SETTLE_CHECKS * self._settings.check_s

    def _find_problems(self) -> Iterator[Problem]:
        """Yield the problems that this node has at this moment, settled or not."""
        settings = self._settings
        node = settings.node
        if text := self._stamps.rollback(self._membership):
            yield Problem(Reason.ROLLED_BACK.value, text, f"keep all other nodes running until {node} is in sync")
        disk = self._disk
        if disk.state is not DiskState.OK:
            reason = Reason.DISK_SLOW if disk.state is DiskState.SLOW else Reason.DISK_STALLED
            remedy = f"check the disk of the data directory on {node}: journalctl -k, iostat -x 1"
            yield Problem(reason.value, f"its disk is {disk.state}: {disk.detail}", remedy)
        if self._has_expired:
            remedy = "replicad-cli pki renew, and copy the new files to the nodes; check the clock, too"
            text = "new connections fail: its certificate, or that of its CA, has expired"
            yield Problem(Reason.CERTIFICATE_EXPIRED.value, text, remedy)
        if callers := self.observed.failed_callers(node, settings):
            remedy = f"open the ports of {node} in the firewalls; replicad-cli doctor on {callers[0]} checks them"
            yield Problem(Reason.NOT_CALLABLE.value, f"{', '.join(callers)} cannot call it", remedy)
        callers = [name for name, ping in self._last_pings().items() if node in ping.client_ports_closed]
        if callers:
            text = f"its port for clients no longer accepts connections from {', '.join(callers)}"
            remedy = f"check the firewalls of {node}; if only nodes are meant to be locked out, restart the other nodes"
            yield Problem(Reason.CLIENT_PORT_CLOSED.value, text, remedy)
        # A node that nobody can call is down or has a problem of its own. That is not this node's problem.
        unreachable = [name for name in self._links_down() if self._others_can_call(name)]
        if unreachable:
            remedy = (
                f"check the firewalls, the MTU and the bandwidth between these hosts; run replicad-cli doctor on {node}"
            )
            yield Problem(Reason.LINK_DOWN.value, f"no connection to {', '.join(unreachable)}", remedy)
        if text := self._settings_problem():
            remedy = (
                "copy the current config and tokens file to all nodes, then reload or restart them;"
                " with Ansible, run the playbook deploy"
            )
            yield Problem(Reason.SETTINGS_DIFFER.value, text, remedy)
        if text := self._clock_problem():
            yield Problem(Reason.CLOCK_DIFFERS.value, text, f"on the host with the wrong time: {SYNCHRONIZE}")

    def _others_can_call(self, name: str) -> bool:
        """Return whether a third node can call that node, or, without a third node, whether it reports."""
        third_nodes = [node for node in self.observed.reports if node not in (name, self._settings.node)]
        if not third_nodes:
            return name in self.observed.reports
        return any(self.observed.reached_by(node, [name]) for node in third_nodes)

    def _settings_problem(self) -> str:
        """Describe the groups of settings in which this node differs from most others; "" if there are none."""
        pings = self._last_pings()
        groups: list[str] = []
        nodes: set[str] = set()
        for digest in self._settings.digests:
            group, _, _ = digest.partition("=")
            # A node of another release may not know this group.
            comparable = [name for name, ping in pings.items() if _digest_of(ping.digests, group)]
            differing = [name for name in comparable if digest not in pings[name].digests]
            if _is_outvoted(differing, among=comparable):
                groups.append(group)
                nodes.update(differing)
        if not groups:
            return ""
        return f"its settings differ from those of {', '.join(sorted(nodes))}: {', '.join(groups)}"

    def _clock_problem(self) -> str:
        """Describe how this node's clock differs from most others; "" if it does not."""
        ahead_s = {name: peer.ahead_s for name, peer in self._peers.items() if peer.ahead_s is not None}
        if not ahead_s:  # without another clock, a jump is the only sign of a wrong time
            return self._clock.recent_jump(self._settings)
        differing = [name for name in ahead_s if abs(ahead_s[name]) > MAX_SKEW_S]
        if not _is_outvoted(differing, among=ahead_s):
            return ""
        differences = ", ".join(f"{skew_text(ahead_s[name])} {name}" for name in differing)
        return f"its clock is {differences}"


def _digest_of(digests: Collection[str], group: str) -> str | None:
    return next((digest for digest in digests if digest.startswith(f"{group}=")), None)


def _is_outvoted(differing: Collection[str], *, among: Collection[str]) -> bool:
    """Return whether this node differs from more than half of the other nodes, which are ``among``.

    Both sides see a difference. By this rule, a side that is the majority does not report it.
    """
    return 2 * len(differing) > len(among)


def skew_text(ahead_s: float) -> str:
    """Return how a clock relates to another one that is ``ahead_s`` ahead of it: "2.5 s behind"."""
    return f"{abs(ahead_s):.1f} s {'behind' if ahead_s > 0 else 'ahead of'}"


def _jump_text(jump_s: float) -> str:
    return f"its clock has jumped {'forward' if jump_s > 0 else 'back'} by {abs(jump_s):.0f} s"
