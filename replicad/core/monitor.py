"""Watch this node's disk and clock, and its links to the other nodes (docs/understand/adr/0040).

Nothing here depends on posts, so an idle cluster finds its faults too, and no client can cause one:

* The disk gets a small synced write outside the log (:class:`ProbeDisk`).
* Each other node gets a Ping on the stream that this node has opened. The first Ping of a stream, and every fourth,
  fills a packet of any size, because some links pass only small packets.
* The transport checks that each other node accepts new connections: most firewalls let established ones pass.
* Each Ping and each answer carries the sender's :class:`Report`, its time, and digests of its settings.

One :class:`Monitor` lasts as long as the process. The runtime passes each event through it to the machine, which also
gets an :class:`Observed` when a report changes. All times are multiples of ``CoreSettings.check_s``, one second.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, replace

from replicad.core.effects import (
    CertificateChecked,
    DiskProbed,
    Effect,
    Event,
    FrameArrived,
    Hangup,
    Note,
    PeerDown,
    PeerUp,
    PortChecked,
    ProbeDisk,
    Send,
    Tick,
    Unfit,
)
from replicad.core.health import MAX_SKEW_S, SYNCHRONIZE, DiskState, Observed, Problem, Reason, Report
from replicad.core.instances import Instances
from replicad.core.messages import Ping
from replicad.core.ownlog import OwnLog
from replicad.core.settings import CoreSettings

NEVER = float("inf")
PADDING = bytes(9216)  # more than a jumbo frame
PADDED_EVERY = 4  # pings
PROBE_CHECKS = 2  # between two probes of a disk that works; a slow one is probed at each check
SLOW_CHECKS = 3  # a disk is slow when consecutive writes of more than one check have taken this long together
QUICK_PROBES = 3  # in a row, until a slow disk counts as working again
REPORT_CHECKS = 3  # a report is valid for this long
SETTLE_CHECKS = 2  # nodes notice a restart or a reload at different moments: shorter differences are no problem
KEPT_SIZES = 16  # of another node's log; it reports two at each check, so these cover more than behind_s
JUMP_S = 60.0  # NTP does not step the clock of a running host this far
JUMP_CHECKS = 600  # a node without another clock to compare with reports a jump for this long


class DiskWatch:
    """Judges a disk by the time that its probes take."""

    def __init__(self) -> None:
        self.state, self.detail = DiskState.OK, ""
        self.began = NEVER  # the probe in progress
        self._due = 0.0
        self._slow_s = 0.0  # the sum of consecutive slow probes
        self._quick = 0  # consecutive quick probes

    def check(self, now: float, settings: CoreSettings) -> list[Effect]:
        """Start a probe if one is due, or judge the one in progress."""
        if self.began != NEVER:
            self._judge(now - self.began, settings, "a synced write has not finished for {:.0f} s")
        elif now >= self._due:
            self.began = now
            return [ProbeDisk()]
        return []

    def probed(self, event: DiskProbed, now: float, settings: CoreSettings) -> None:
        took_s, self.began, self._due = now - self.began, NEVER, now
        if event.error:
            self.state, self.detail, self._quick = DiskState.STALLED, f"a synced write has failed: {event.error}", 0
            return
        if self.state is DiskState.STALLED and took_s < settings.stalled_s:
            self.state = DiskState.SLOW
        self._judge(took_s, settings, "a synced write has taken {:.1f} s")
        if took_s >= settings.check_s:
            self._slow_s, self._quick = self._slow_s + took_s, 0
            return
        self._slow_s, self._quick = 0.0, self._quick + 1
        if self._quick >= QUICK_PROBES:
            self.state, self._due = DiskState.OK, now + (PROBE_CHECKS - 0.5) * settings.check_s

    def _judge(self, took_s: float, settings: CoreSettings, text: str) -> None:
        is_slow = took_s >= settings.check_s and self._slow_s + took_s >= SLOW_CHECKS * settings.check_s
        if took_s >= settings.stalled_s:
            self.state, self.detail = DiskState.STALLED, text.format(took_s)
        elif is_slow and self.state is not DiskState.STALLED:
            self.state, self.detail = DiskState.SLOW, text.format(took_s)


@dataclass(slots=True)
class _Peer:
    """The link to another node, and what that node has reported."""

    silent_since: float  # since when this node has waited for any frame, or for a stream; NEVER if it does not wait
    has_stream: bool = False
    pings: int = 0  # on this stream
    is_down: bool = False  # until a ping is answered
    is_closed: bool = False  # it accepts no new connection
    is_closed_for_clients: bool = False  # never evidence against a master: clients may take other ways
    report: Ping | None = None
    sizes: deque[tuple[float, int]] = field(default_factory=lambda: deque(maxlen=KEPT_SIZES))  # (time, size)
    reported_at: float = 0.0
    ahead_s: float | None = None  # the least by which its clock is ahead of this node's


class Monitor:
    """Finds this node's ``problems``, and keeps ``observed`` up to date."""

    def __init__(self, settings: CoreSettings, *, now: float, wall_ms: int) -> None:
        self.observed = Observed()
        self.problems: dict[str, Problem] = {}  # by reason
        self._settings, self._now, self._wall_ms = settings, now, wall_ms
        self._instances, self._disk = Instances(), DiskWatch()
        self._peers = {name: _Peer(silent_since=now) for name in settings.workers}
        self._is_disk_full = self._has_expired = False
        self._size = 0  # of this node's log
        self._check_at = now + settings.check_s
        self._found_at: dict[str, float] = {}  # by reason
        self._clock_s = self._clock_before_s = wall_ms / 1000 - now  # the wall clock less the monotonic one
        self._jumped_at = -NEVER

    def wake_at(self) -> float:
        """Return when the next :class:`Tick` is due."""
        return min(self._check_at, self._instances.wake_at())

    def is_called_by(self, node: str) -> bool:
        """Return whether pings of that node arrive, which shows that it runs."""
        return node in self.observed.reports and self._instances.is_called_by(node)

    def is_behind(self, node: str, stored_size: int) -> bool:
        """Return whether that node had more records ``behind_s`` ago than this one has now.

        The master's heartbeats also report the lag, but they wait behind the batches that cause it.
        """
        since, sizes = self._now - self._settings.behind_s, self._peers[node].sizes if node in self._peers else ()
        return stored_size < next((size for at, size in reversed(sizes) if at <= since), 0)

    def step(
        self, event: Event, settings: CoreSettings, log: OwnLog, *, now: float, wall_ms: int
    ) -> tuple[list[Effect], list[Event]]:
        """Return the effects to perform first, and the events for the machine."""
        self._settings, self._now, self._wall_ms, self._size = settings, now, wall_ms, log.tip
        if now > self._check_at + settings.check_s / 2:
            self._skip_pause(now - self._check_at)
        if isinstance(event, FrameArrived):
            if isinstance(event.frame, Ping) and not event.frame.number:
                return self._update(self._ping_arrived(event.peer, event.frame), [])
            if (peer := self._peers.get(event.peer)) is not None and peer.silent_since != NEVER:
                peer.silent_since = now
        elif isinstance(event, DiskProbed | PortChecked | CertificateChecked):
            self._take_result(event)
            return self._update([], [])
        effects, events = self._instances.step(event, settings, log, now)
        if isinstance(event, PeerUp | PeerDown) and event.peer in self._peers:
            effects += self._stream_changed(event.peer, is_up=isinstance(event, PeerUp))
        elif isinstance(event, Unfit):
            self._is_disk_full = event.no_space
            effects, observed = self._update(effects, [])
            return effects, events + observed  # a worker could campaign on the report, before it knows that it is unfit
        elif isinstance(event, Tick) and now >= self._check_at:
            return self._update(effects + self._check(), events)
        return effects, events

    def _take_result(self, event: DiskProbed | PortChecked | CertificateChecked) -> None:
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
        if self._disk.began != NEVER:
            self._disk.began = min(self._now, self._disk.began + paused_s)
        for peer in self._peers.values():
            peer.reported_at += paused_s
            if peer.silent_since != NEVER:
                peer.silent_since = self._now

    def _check(self) -> list[Effect]:
        settings, now = self._settings, self._now
        self._check_at = now + settings.check_s
        effects = self._disk.check(now, settings) + self._check_clock()
        for name, peer in self._peers.items():
            if now >= peer.reported_at + REPORT_CHECKS * settings.check_s:
                peer.report = peer.ahead_s = None
            silent_s = now - peer.silent_since
            peer.is_down |= silent_s >= max(settings.suspect_s, 1.5 * settings.check_s)
            if peer.has_stream and peer.is_down and silent_s >= settings.unhealthy_s:
                peer.has_stream = False
                effects.append(Hangup(name, f"silent for {silent_s:.1f} s"))
        return effects + [self._ping(name) for name, peer in self._peers.items() if peer.has_stream]

    # --- links -------------------------------------------------------------------------------------

    def _stream_changed(self, name: str, *, is_up: bool) -> list[Effect]:
        peer = self._peers[name]
        peer.has_stream, peer.pings, peer.is_closed, peer.is_closed_for_clients = is_up, 0, False, False
        peer.silent_since = self._now if is_up and peer.is_down else min(peer.silent_since, self._now)
        return [self._ping(name)] if is_up else []

    def _ping(self, name: str) -> Effect:
        peer = self._peers[name]
        padding = b"" if peer.pings % PADDED_EVERY else PADDING
        peer.pings, peer.silent_since = peer.pings + 1, min(peer.silent_since, self._now)
        return Send(name, replace(self._own_ping(), asked_ms=self._settings.uptime_ms(self._now), padding=padding))

    def _own_ping(self) -> Ping:
        report, digests = self._own_report()._asdict(), self._settings.digests
        closed = tuple(name for name, peer in self._peers.items() if peer.is_closed_for_clients and not peer.is_closed)
        return Ping(0, **report, digests=digests, time_ms=self._wall_ms, size=self._size, client_ports_closed=closed)

    def _own_report(self) -> Report:
        disk = DiskState.FULL if self._is_disk_full else self._disk.state
        return Report(disk.value, self._links_down(), self._has_expired)

    def _links_down(self) -> tuple[str, ...]:
        return tuple(name for name, peer in self._peers.items() if peer.is_down or peer.is_closed)

    def _ping_arrived(self, stream: str, ping: Ping) -> list[Effect]:
        peer = self._peers.get(self._instances.node_of(stream) or stream)
        if peer is None:  # the stream of a node that was refused
            return []
        if ping.time_ms:  # a node of release 0.3 answers without a report
            peer.report, peer.reported_at = ping, self._now
            peer.sizes.append((self._now, ping.size))
        if not ping.is_answer:
            return [Send(stream, replace(self._own_ping(), is_answer=True, asked_ms=ping.asked_ms))]
        if stream in self._peers and peer.has_stream:
            peer.silent_since, peer.is_down = NEVER, False
        if ping.time_ms:  # it has read its clock at some time during the round trip
            ahead_ms, trip_ms = ping.time_ms - self._wall_ms, self._settings.uptime_ms(self._now) - ping.asked_ms
            peer.ahead_s = (ahead_ms if ahead_ms > 0 else min(0, ahead_ms + trip_ms)) / 1000
        return []

    # --- the clock ---------------------------------------------------------------------------------

    def _check_clock(self) -> list[Effect]:
        clock_s = self._wall_ms / 1000 - self._now
        jump_s, self._clock_s = clock_s - self._clock_s, clock_s
        if abs(jump_s) >= JUMP_S:
            self._jumped_at = self._now
            return [Note("warning", "clock_jumped", _jump_text(jump_s))]
        if self._now >= self._jumped_at + JUMP_CHECKS * self._settings.check_s:
            self._clock_before_s = clock_s
        return []

    def _clock_problem(self) -> str:
        ahead_s = {name: peer.ahead_s for name, peer in self._peers.items() if peer.ahead_s is not None}
        if not ahead_s:
            return _jump_text(jump_s) if abs(jump_s := self._clock_s - self._clock_before_s) >= JUMP_S else ""
        skewed = {name: each for name, each in ahead_s.items() if abs(each) > MAX_SKEW_S}
        if not _is_outvoted(skewed, among=ahead_s):
            return ""
        return f"its clock is {', '.join(f'{skew_text(each)} {name}' for name, each in skewed.items())}"

    # --- problems ----------------------------------------------------------------------------------

    def _update(self, effects: list[Effect], events: list[Event]) -> tuple[list[Effect], list[Event]]:
        """Add what follows from the latest findings: an event if a report has changed, and lines for the log."""
        pings = {name: peer.report for name, peer in self._peers.items() if peer.report}
        reports = {name: Report(ping.disk, ping.links_down, ping.expired) for name, ping in pings.items()}
        reports[self._settings.node] = self._own_report()
        if reports != self.observed.reports:
            self.observed = Observed(reports)
            events.insert(0, self.observed)
        return effects + self._note_problems(), events

    def _note_problems(self) -> list[Effect]:
        found, former = list(self._find_problems()), self.problems
        self._found_at = {each.reason: self._found_at.get(each.reason, self._now) for each in found}
        settled_at = self._now - SETTLE_CHECKS * self._settings.check_s
        self.problems = {
            each.reason: each
            for each in found
            if self._found_at[each.reason] <= settled_at or each.reason in (Reason.DISK_SLOW, Reason.DISK_STALLED)
        }
        begun = (each for each in self.problems.values() if each.reason not in former)
        ended = (each for each in former.values() if each.reason not in self.problems)
        return [
            *(Note("info", "problem_ended", f"no longer: {each.text}", {"reason": each.reason}) for each in ended),
            *(Note("warning", each.reason, f"{each.text}; {each.remedy}") for each in begun),
        ]

    def _find_problems(self) -> Iterator[Problem]:
        settings, node, disk = self._settings, self._settings.node, self._disk
        if disk.state:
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
        reports = {name: peer.report for name, peer in self._peers.items() if peer.report}
        if callers := [name for name, report in reports.items() if node in report.client_ports_closed]:
            text = f"its port for clients no longer accepts connections from {', '.join(callers)}"
            remedy = f"check the firewalls of {node}; if only nodes are meant to be locked out, restart the other nodes"
            yield Problem(Reason.CLIENT_PORT_CLOSED.value, text, remedy)
        if cut := list(filter(self._others_can_call, self._links_down())):
            remedy = (
                f"check the firewalls, the MTU and the bandwidth between these hosts; run replicad-cli doctor on {node}"
            )
            yield Problem(Reason.LINK_DOWN.value, f"no connection to {', '.join(cut)}", remedy)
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
        others = [each for each in self.observed.reports if each not in (name, self._settings.node)]
        is_reached = any(self.observed.reached_by(each, [name]) for each in others)
        return is_reached or (not others and name in self.observed.reports)

    def _settings_problem(self) -> str:
        theirs = {name: peer.report.digests for name, peer in self._peers.items() if peer.report}
        keys, nodes = [], set[str]()
        for own in self._settings.digests:
            key = own.partition("=")[0]
            known = [name for name, digests in theirs.items() if any(each.startswith(f"{key}=") for each in digests)]
            if _is_outvoted(differing := [name for name in known if own not in theirs[name]], among=known):
                keys.append(key)
                nodes.update(differing)
        return f"its settings differ from those of {', '.join(sorted(nodes))}: {', '.join(keys)}" if keys else ""


def _is_outvoted(differing: Collection[str], *, among: Collection[str]) -> bool:
    """Return whether this node and those of the others that agree with it are at most half of all."""
    return bool(differing) and 2 * len(differing) > len(among)


def skew_text(ahead_s: float) -> str:
    """Return how a clock relates to another one that is ``ahead_s`` ahead of it: "2.5 s behind"."""
    return f"{abs(ahead_s):.1f} s {'behind' if ahead_s > 0 else 'ahead of'}"


def _jump_text(jump_s: float) -> str:
    return f"its clock has jumped {'forward' if jump_s > 0 else 'back'} by {abs(jump_s):.0f} s"
