"""A simulated node, which feeds events to the real state machine and performs the resulting effects.

It stands in for replicad.server.node.runtime, replicad.server.node.disk and replicad.server.transport.peers, using
simulated time and randomness. A node can pause, crash and restart.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from replicad.core.effects import (
    BaseRead,
    BaseStored,
    BatchesRead,
    Confirm,
    Confirmed,
    ContentRead,
    DropTail,
    Effect,
    Event,
    FindIds,
    Follow,
    Forked,
    Hangup,
    IdsFound,
    Lead,
    LogEvent,
    PeerDown,
    PeerUp,
    ProbeDisk,
    Promote,
    ReadBase,
    ReadBatches,
    ReadContent,
    ReadFailed,
    ReadRoot,
    Reconfigured,
    Respond,
    RolledBack,
    RootRead,
    Send,
    StateChanged,
    Stop,
    StoreBase,
    StoreBatch,
    StoreFailed,
    StorePromise,
    StoreStamps,
    Submit,
    Switchover,
    SwitchoverEnded,
    TailDropped,
    Tick,
    Unfit,
)
from replicad.core.master import Master
from replicad.core.monitor import Monitor
from replicad.core.settings import CoreSettings
from replicad.core.worker import Worker
from replicad.errors import Unavailable
from replicad.log.keyring import Keyring
from replicad.log.results import FrameResult
from replicad.log.seal import Sealer
from replicad.log.voters import HISTORY_BYTES
from replicad.server.node.runtime import Machine, has_master, waits_for_next_machine
from tests.simulation.disk import CommitWrite, Disk, StableStorage, TurnWrite
from tests.simulation.election_checks import ElectionChecks
from tests.simulation.history import Attempt
from tests.simulation.network import Stream

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster


WALL_MS = 1_700_000_000_000
DIAL_S = (0.01, 0.06)  # range of reconnect delays
OVERDUE_S = 2.0  # longer than any ID lookup on disk
SWITCHOVER_S = 0.5
TICKS_AT_ONCE = 4  # more ticks than this at a single instant indicate a busy loop


class Node:
    """A simulated node. ``life`` identifies the current process, so that callbacks from earlier ones are ignored."""

    def __init__(self, cluster: Cluster, name: str, *, is_copy: bool = False) -> None:
        self.cluster, self.name, self.is_copy = cluster, name, is_copy
        self.world, self.checker, self.network = cluster.world, cluster.checker, cluster.network
        self.storage = StableStorage()
        self.life = 0
        self.was_removed = False  # the last process exited because its peers' configs did not list it
        self.was_asked_to_lead = False  # its last campaign came from a promotion or a switchover
        self.turns = 0  # incremented for each new state machine, so that stale disk results are ignored
        self.machine: Machine | None = None
        self.disk: Disk | None = None
        self.inbound: dict[str, Stream] = {}  # incoming streams, by ID
        self.outbound: dict[str, Stream] = {}  # outgoing streams, by peer name
        self._dialling: set[str] = set()  # peers with a connection attempt in progress
        self.skew_ms, self.keep_s = 0, float("inf")
        self.cutting = False  # the log was truncated, but the state machine has not been notified yet
        self.still = False  # the process is paused (SIGSTOP)
        self._waiting: deque[Event | TurnWrite] = deque()  # events queued during a pause
        self._held: list[Event] | None = None  # external events held back during a role change
        self._role_change: Lead | Follow | None = None  # the latest one, unless a rollback canceled it
        self.stopped_at = self.went_on_at = 0.0  # start and end of the last pause
        self.unfit = ""
        self.checks = ElectionChecks(self)
        self._monitor: Monitor | None = None
        self._attempts: dict[int, tuple[Submit, Attempt, Callable[..., None]]] = {}
        self._read_index: dict[int, Callable[[bool], None]] = {}
        self._tickets = 0
        self.commit_on_disk = self._commit_asked = 0  # as known to this process
        self._readers: list[tuple[int, Callable[[int], None]]] = []  # readers waiting for a commit size write
        self._wake_at = float("inf")
        self._ticked = (0.0, 0)  # time of the last tick, and the number of ticks at that time

    @property
    def running(self) -> Machine:
        if self.machine is None:
            self.world.fail(f"{self.name} is not running")
        return self.machine

    @property
    def monitor(self) -> Monitor:
        if self._monitor is None:
            self.world.fail(f"{self.name} has never run")
        return self._monitor

    @property
    def is_master(self) -> bool:
        return isinstance(self.machine, Master)

    @property
    def is_changing_role(self) -> bool:
        """Whether one state machine has finished and the next has not yet started."""
        return self._held is not None

    # --- lifecycle ---------------------------------------------------------------------------------

    def start(self) -> None:
        """Start a new process from the state on disk."""
        self.life += 1
        self.was_removed = False
        self.storage.had_wrong_clock |= bool(self.skew_ms)
        self._dialling.clear()
        state = self.cluster.loaded(self)
        settings, keyring = self.cluster.settings(self.name), self._keyring
        self._open_disk()
        settings = replace(settings, start_id=1 + self.world.rng.getrandbits(62), started_at=self.world.now)
        self._monitor = Monitor(settings, self.storage.store.stamps(), now=self.world.now, wall_ms=self.wall_ms)
        self._go(Worker(settings, state, keyring=keyring))

    def start_from_memory(self, machine: Machine, monitor: Monitor, streams: list[str]) -> None:
        """Resume a process from a memory snapshot. The streams that were open at the time are reported as broken."""
        self.life += 1
        self.turns += 1
        self.machine = machine
        self._monitor = monitor
        self.checks = ElectionChecks(self)
        self._open_disk()
        for stream in streams:
            self.happen(PeerDown(stream, "connection reset"))
        self._dialling.clear()
        self._dial_all()

    def _open_disk(self) -> None:
        self.disk = Disk(self, write_s=self.cluster.disk_s[self.name], read_s=self.cluster.profile.read_s)
        self.commit_on_disk = self._commit_asked = self.cluster.loaded(self).commit_size

    def _go(self, machine: Machine) -> None:
        """Install and start a new state machine."""
        self.machine, self._wake_at = machine, float("inf")
        self.turns += 1
        self.checks = ElectionChecks(self)
        self.world.log(self.name, "is a", type(machine).__name__)
        self.checker.started(self)
        self._dial_all()
        self._perform(machine.start(now=self.world.now, wall_ms=self.wall_ms))
        if self.unfit:
            self._step(Unfit(self.unfit, no_space=True))
        if self.monitor.observed.reports:
            self._step(self.monitor.observed)
        self._schedule_tick()

    def _end_machine(self, effect: RolledBack) -> None:
        """Let the state machine respond to pending requests, then suspend it until the monitor starts a new one."""
        self.checker.rolled_back(self, effect)
        self._step(effect)
        self._held = self._held or []
        self._role_change = None
        self._dial_all()  # the real transport reconnects without waiting for the next state machine

    def _turn(self, effect: Lead | Follow) -> None:
        """Start a role change, which replaces the state machine once its pending writes have completed."""
        if isinstance(effect, Lead) and isinstance(self.machine, Worker):
            self.checks.campaigns(effect)
            self.was_asked_to_lead = self.machine.election.request is not None
        self._held = [event for event in self._held or [] if isinstance(event, Promote | Switchover)]
        self._role_change = effect
        if self.is_master:
            for stream in self.outbound.values():
                stream.dropped_by(self, "is changing roles")
            self.outbound.clear()
        self._on_disk.write(TurnWrite(effect))

    def turn_written(self, write: TurnWrite) -> None:
        """Finish a role change, now that the previous state machine's writes have completed."""
        if self.still:
            self._waiting.append(write)
            return
        effect = write.effect
        if effect is not self._role_change:
            return
        state = self.cluster.loaded(self)
        state = replace(state, commit_size=max(state.commit_size, self._commit_asked))
        settings, keyring = self._settings, self._keyring
        held, self._held = self._held or [], None
        if isinstance(effect, Follow):
            self._go(Worker(settings, state, keyring=keyring, follow=effect))
        else:
            self._go(Master(settings, state, effect, sealer=self._sealer(), keyring=keyring))
        for event in (*map(PeerUp, self.outbound), *held):
            self._step(event)

    @property
    def _settings(self) -> CoreSettings:
        former = self.running.settings
        return replace(self.cluster.settings(self.name), start_id=former.start_id, started_at=former.started_at)

    @property
    def _keyring(self) -> Keyring:
        return self.cluster.keys.ring(self.name)

    def _sealer(self) -> Sealer:
        def random_bytes(count: int) -> bytes:
            if count == HISTORY_BYTES:
                return self.checker.histories.new_history(self)
            return self.world.rng.randbytes(count)

        return Sealer(self.cluster.name, self.name, self.cluster.keys.signer(self.name).sign, random_bytes)

    def reload(self) -> None:
        """Reload the config and key file, if the node is running."""
        if self.machine is not None:
            self.happen(Reconfigured(self._settings, self._keyring, self._sealer()))

    def fill_disk(self, duration_s: float, *, share: float = 0.9) -> None:
        """Simulate a full disk, which the node notices after a short delay.

        Writes fail with probability ``share``, because a small write may still fit.
        """
        self.storage.full_until, self.storage.full_share = self.world.now + duration_s, share
        self.world.after(self.world.around(0.05), self.watch_space)
        self.world.after(duration_s + self.world.around(0.05), self.watch_space)

    def watch_space(self) -> None:
        is_full = self.world.now < self.storage.full_until
        self.happen(Unfit("the disk is full" if is_full else "", no_space=is_full))

    def crash(self) -> None:
        """Kill the process, losing all unsynced data."""
        if self.machine is None or self.disk is None:
            return
        self.checker.knows_its_voters(self)
        self.world.log(self.name, "CRASHES")
        self.disk.crash()
        self.machine, self.disk, self._held = None, None, None
        self.life += 1
        for stream in [*self.inbound.values(), *self.outbound.values()]:
            stream.process_ended(self)
        self.inbound.clear()
        self.outbound.clear()
        lost, self._attempts = list(self._attempts.values()), {}
        for _, _, told in lost:
            self.world.after(self.world.around(0.01), told, None)
        for confirmed in self._read_index.values():
            confirmed(False)
        self._read_index.clear()
        self._waiting.clear()
        self._readers.clear()
        self.unfit = ""
        self.still, self.cutting, self._wake_at = False, False, float("inf")

    def pause(self, duration_s: float) -> None:
        """Pause the process for ``duration_s``, queuing incoming events."""
        if self.machine is not None and not self.still:
            self.world.log(self.name, "STANDS STILL for", duration_s)
            self.still, self.stopped_at = True, self.world.now
            self.world.after(duration_s, self._resume, self.life)

    def _resume(self, life: int) -> None:
        if life != self.life or not self.still:
            return
        self.world.log(self.name, "goes on")
        self.still, self.went_on_at = False, self.world.now
        self.checks.paused(self.went_on_at - self.stopped_at)
        self._catch_up(life)

    def _catch_up(self, life: int) -> None:
        turns = self.turns
        while self._waiting and not self.still and self.life == life:
            event = self._waiting.popleft()
            if self.turns != turns and isinstance(
                event, BatchesRead | RootRead | BaseRead | IdsFound | ContentRead | ReadFailed
            ):
                continue  # like the real runtime, discard read results meant for the previous state machine
            if isinstance(event, TurnWrite):
                self.turn_written(event)
            else:
                self.happen(event)

    # --- events and effects ------------------------------------------------------------------------

    def happen(self, event: Event) -> None:
        """Deliver an event to the state machine, or queue it if the process is paused."""
        machine = self.machine
        if machine is None:
            return
        if self.still:
            self._waiting.append(event)
            return
        if isinstance(event, StoreFailed):
            self._on_disk.failure_is_heard()
        elif isinstance(event, Unfit):
            self.unfit = event.reason
        now = self.world.now
        effects, events = self.monitor.step(
            event, machine.settings, machine.log, now=now, wall_ms=self.wall_ms, has_master=has_master(machine, now)
        )
        if effects or not events or self.is_changing_role:
            self.world.log(self.name, event, "-> first", effects)
            self._perform(effects)
            self._schedule_tick()
        for each in events:
            self._step(each)

    def _step(self, event: Event) -> None:
        machine = self.machine
        if machine is None:
            return
        if self._held is not None:
            if isinstance(event, Submit):
                self._answer(Respond(event.ticket, FrameResult(error=Unavailable("changing roles"))))
            elif isinstance(event, Confirm):
                self._read_index.pop(event.ticket)(False)
            elif waits_for_next_machine(event, machine):
                self._held.append(event)
            return
        self.cutting = self.cutting and not isinstance(event, TailDropped | BaseStored)
        before = self.checker.before_step(self, event)
        effects = machine.step(event, now=self.world.now, wall_ms=self.wall_ms)
        self.world.log(self.name, event, "->", effects)
        if before is not None:
            self.checker.after_bad_batch(self, before)
        self.checker.stepped(self)
        self.checks.stepped(event, effects)
        self._perform(effects)
        self.checker.performed(self, event)
        self._schedule_tick()

    def _perform(self, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Send():
                    self._send(effect)
                case StoreBatch():
                    if self.is_master:
                        self.checker.sealed_by(self, effect.append.batch)
                    self._on_disk.write(effect)
                case StorePromise() | StoreStamps() | DropTail() | StoreBase():
                    self._on_disk.write(effect)
                case ReadBatches() | ReadRoot() | ReadBase() | FindIds() | ReadContent():
                    self._on_disk.read(effect)
                case Respond():
                    self._answer(effect)
                case Hangup():
                    self._hang_up(effect)
                case StateChanged():
                    self.checker.changed_state(self, effect.state)
                case Stop():
                    self.checker.stops(self, effect)
                    self.was_removed = effect.event == "removed"
                    self.crash()
                case Lead() | Follow():
                    self._turn(effect)
                case RolledBack():
                    self._end_machine(effect)
                case SwitchoverEnded():
                    self.checker.switched_over(self, effect)
                case Confirmed():
                    self._read_index.pop(effect.ticket)(effect.error is None)
                case ProbeDisk():
                    self._on_disk.probe()
                case Forked():
                    self.checker.fail(2, f"{self.name} is told of a fork")
                case LogEvent():
                    self.checker.noted(self, effect)

    @property
    def _on_disk(self) -> Disk:
        if self.disk is None:
            self.world.fail(f"{self.name} writes without a disk")
        return self.disk

    @property
    def wall_ms(self) -> int:
        return WALL_MS + round(self.world.now * 1000) + self.skew_ms

    # --- time --------------------------------------------------------------------------------------

    def _schedule_tick(self) -> None:
        if self.machine is None:
            return
        due = self.monitor.wake_at()
        if not self.is_changing_role:
            due = min(due, self.machine.wake_at())
        if due < self._wake_at:
            self._wake_at = due
            self.world.at(due, self._tick, self.life, due)

    def _tick(self, life: int, due: float) -> None:
        if life != self.life or due != self._wake_at:
            return
        self._wake_at = float("inf")
        when, times = self._ticked
        self._ticked = (self.world.now, times + 1 if when == self.world.now else 1)
        if self._ticked[1] > TICKS_AT_ONCE:
            self.world.fail(f"{self.name} spins: a tick at {due} leaves wake_at() at {self.running.wake_at()}")
        self.happen(Tick())

    # --- streams -----------------------------------------------------------------------------------

    def _dial_all(self) -> None:
        for worker in self.running.settings.workers:
            if worker not in self.outbound and worker not in self._dialling:
                self._dialling.add(worker)
                self.world.after(self.world.between(0.0, self.network.dial_jitter_s), self._dial, self.life, worker)

    def _dial(self, life: int, worker: str) -> None:
        if life != self.life or self.machine is None:  # closing the previous stream may have stopped the process
            return
        target = self.cluster.nodes[worker]
        if not self.still and target.machine is not None and self.network.reachable(self.name, worker):
            self._dialling.remove(worker)
            stream = self.outbound[worker] = self.network.connect(self, target)
            target.expected(stream)
            self.happen(PeerUp(worker))
        else:
            self.happen(PeerDown(worker, "unreachable"))
            self.world.after(self.world.between(*DIAL_S), self._dial, life, worker)

    def expected(self, stream: Stream) -> None:
        """Register an incoming stream. The state machine learns of it only when the first frame arrives."""
        self.inbound[stream.id] = stream

    def stream_ended(self, stream: Stream, reason: str) -> None:
        """Handle the loss of an outgoing stream, and schedule a reconnect."""
        worker = stream.worker.name
        if self.outbound.get(worker) is not stream:
            return
        del self.outbound[worker]
        self._dialling.add(worker)
        self.happen(PeerDown(worker, reason))
        self.world.after(self.world.between(*DIAL_S), self._dial, self.life, worker)

    def _send(self, effect: Send) -> None:
        if effect.peer in self.outbound:
            stream = self.outbound[effect.peer]
            self.checker.master_sends(self, stream, effect.frame)  # type: ignore[arg-type]
            stream.to_worker.send(effect.frame)
        elif effect.peer in self.inbound:
            stream = self.inbound[effect.peer]
            self.checker.worker_sends(self, stream, effect.frame)  # type: ignore[arg-type]
            stream.to_master.send(effect.frame)

    def _hang_up(self, effect: Hangup) -> None:
        if effect.peer in self.outbound:
            self.outbound[effect.peer].master_hangs_up(effect.reason)
        elif effect.peer in self.inbound:
            self.inbound[effect.peer].worker_hangs_up(effect.reason)

    # --- clients -----------------------------------------------------------------------------------

    def submit(self, attempt: Attempt, told: Callable[..., None]) -> None:
        """Submit a client's frame to this master, and call ``told`` with the result."""
        self._tickets += 1
        is_unary = self.cluster.profile.unary and self.world.chance(0.7)
        is_group = is_unary and self.world.chance(0.5)
        submit = Submit(
            self._tickets,
            attempt.frame(),
            "anonymous",
            attempt.nodes,
            attempt.deadline,
            has_more=is_unary,
            only_new=is_group,
        )
        for message in attempt.messages:
            message.posted()
        self._attempts[submit.ticket] = (submit, attempt, told)
        self.happen(submit)

    def _answer(self, effect: Respond) -> None:
        if effect.ticket not in self._attempts:
            self.world.fail(f"{self.name} answers frame {effect.ticket}, which is answered already or never was")
        submit, attempt, told = self._attempts.pop(effect.ticket)
        self.checker.answered(self, submit, attempt, effect.result)
        self.world.after(self.world.around(self.cluster.profile.network_s), told, effect.result)

    def switchover(self, to: str) -> None:
        """Request a switchover to node ``to``, as an operator would."""
        self._tickets += 1
        self.happen(Switchover(self._tickets, to, self.world.now + SWITCHOVER_S))

    @property
    def unanswered(self) -> int:
        return len(self._attempts)

    @property
    def is_idle(self) -> bool:
        """Whether the process has no pending writes or client requests."""
        return self._on_disk.is_idle and not (self._attempts or self._read_index)

    @property
    def behind(self) -> bool:
        """Whether events are being held back by a pause or a role change."""
        return self.still or self.is_changing_role or bool(self._waiting)

    @property
    def overdue(self) -> bool:
        """Whether any frame is still awaiting a response long after its deadline."""
        latest = self.world.now - OVERDUE_S
        return self.went_on_at < latest and any(submit.deadline < latest for submit, _, _ in self._attempts.values())

    def confirm(self, confirmed: Callable[[bool], None]) -> None:
        """Ask the node to confirm its leadership, and call ``confirmed`` with the result."""
        self._tickets += 1
        self._read_index[self._tickets] = confirmed
        self.happen(Confirm(self._tickets))

    # --- readers -----------------------------------------------------------------------------------

    def show_commit(self, shown: Callable[[int], None]) -> None:
        """Make the commit size durable, then show it to a reader."""

        wanted = self.running.log.commit_size
        if self.commit_on_disk >= wanted:
            self.checker.shown(self, self.commit_on_disk)
            shown(self.commit_on_disk)
            return
        self._readers.append((wanted, shown))
        if len(self._readers) == 1:
            self._write_commit()

    def _write_commit(self) -> None:
        self._commit_asked = self.running.log.commit_size
        self._on_disk.write(CommitWrite(self._commit_asked, self._commit_written))

    def _commit_written(self, size: int | None) -> None:
        if size is None:
            self._readers.clear()
            return
        self.commit_on_disk = max(self.commit_on_disk, size)
        readers, self._readers = self._readers, []
        for wanted, shown in readers:
            if wanted <= self.commit_on_disk:
                self.checker.shown(self, self.commit_on_disk)
                shown(self.commit_on_disk)
            else:
                self._readers.append((wanted, shown))
        if self._readers:
            self._write_commit()

    def wake_up(self) -> None:
        """Resume the process immediately if it is paused."""
        self._resume(self.life)
