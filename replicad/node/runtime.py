"""The runtime of a node: pass each event to the state machine, and perform its effects in their order.

The runtime owns the clocks, the timer and the sizes that readers may see; it decides nothing about the log. When the
node changes its role, the new machine starts from the state on disk. Peers are :class:`Link` objects, and posts come
with a callback, so this module does not depend on gRPC.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Protocol, TypeVar, cast

from replicad.core.admission import Posts
from replicad.core.effects import (
    Answer,
    BaseStored,
    BatchesRead,
    Confirm,
    Confirmed,
    DiskProbed,
    DropTail,
    Effect,
    Event,
    Expired,
    FindIds,
    Follow,
    Forked,
    FrameArrived,
    Hangup,
    Lead,
    Note,
    PeerDown,
    PeerRead,
    PeerUp,
    ProbeDisk,
    PromiseStored,
    Promote,
    Read,
    ReadBase,
    ReadBatches,
    ReadContent,
    ReadFailed,
    ReadRoot,
    RootRead,
    Send,
    State,
    StateChanged,
    Stop,
    StoreBase,
    StoreBatch,
    Stored,
    StoreFailed,
    StorePromise,
    Submit,
    Switchover,
    SwitchoverEnded,
    TailDropped,
    Tick,
    Unfit,
    Withdraw,
)
from replicad.core.health import Problem, Reason
from replicad.core.master import Master
from replicad.core.messages import MasterFrame, WorkerFrame
from replicad.core.monitor import Monitor
from replicad.core.ownlog import OwnLog
from replicad.core.worker import Worker
from replicad.errors import DamagedError, DiskFullError, ExcludedError, OutcomeUnknown, Unavailable
from replicad.log.checkpoint import origin_of
from replicad.log.record import Messages
from replicad.log.results import FrameResult
from replicad.log.state import StoreState
from replicad.net.event_loop import TICK_S
from replicad.node.disk import Disk
from replicad.node.fork import ForkMark
from replicad.node.rate_limit import Bucket
from replicad.node.reads import perform_read
from replicad.process.logger import Logger
from replicad.storage.store import Store

COMMIT_WAIT_S = 1.0  # longest wait of a reader for the newest commit size, if the disk hangs
CATCH_UP_BURST_S = 0.25  # a larger read is allowed, and the following ones wait longer
DAMAGE_WAIT_S = 5.0  # longest wait of a post that must be compared with a damaged record; a repair takes less
RETRY_S = 1.0  # until a promise or a truncation is tried again on a full disk, or a damaged record is read again
FREQUENT_CHANGES, FREQUENT_S = 3, 600.0  # this many new masters in this time suggest a wrong timeout or a bad link
HELD_EVENTS = 10_000  # kept while a role change waits for a hung disk; older ones belong to ended streams

T = TypeVar("T")

Machine = Master | Worker
RoleChange = Lead | Follow


def role_of(machine: Machine) -> str:
    """Return the current role, which may differ from the configured one."""
    return "worker" if isinstance(machine, Worker) else "master"


def origin_at(machine: Machine) -> str:
    """Return the origin of this node's log; "" while it has no history."""
    log = machine.log
    return log.history and origin_of(machine.settings.cluster, log.membership.log_id, log.history)


def waits_for_next_machine(event: Event, former: Machine) -> bool:
    """Return whether an event during a role change is for the next machine, not an answer to the former one."""
    if isinstance(event, PeerUp | PeerDown | FrameArrived):
        return event.peer not in former.settings.workers
    return isinstance(event, Promote | Switchover)


class Link(Protocol):
    """A stream to another node."""

    def send(self, frame: MasterFrame | WorkerFrame) -> None: ...

    def hang_up(self, reason: str) -> None:
        """End the stream once all frames are sent. The machine then gets PeerDown."""


class Runtime:
    """Runs the current state machine.

    1. :meth:`feed` is called on the loop only, and performs all effects of an event before the next event.
    2. ``commit_size`` as readers see it is on disk, so it never decreases after a restart.
    3. A new machine starts when all writes of the former one are done, and gets no answers that were meant for it.
    """

    def __init__(
        self,
        machine: Machine,
        store: Store,
        *,
        quarantine: Callable[[int, str], None],
        probe_disk: Callable[[], str],
        fork: ForkMark,
        damaged: Callable[[DamagedError], None],
        next_machine: Callable[[RoleChange, StoreState], Machine],
        role_changed: Callable[[], None],
        log: Logger,
        state_changed: Callable[[State, str], None],
        fatal: Callable[[BaseException], None],
    ) -> None:
        """``next_machine`` creates the next machine, and ``role_changed`` is called before that machine starts.
        ``damaged`` receives the damage that reads find. ``probe_disk`` returns the error of a small synced write, or
        "".
        """
        self.machine, self.store = machine, store
        self._next_machine, self._role_changed = next_machine, role_changed
        self._held: deque[Event] | None = None  # external events during a role change
        self._probe_disk, self._fork = probe_disk, fork
        self._promise: StorePromise | None = None  # the latest that was requested
        self.master_changes = 0  # epochs that began while this process ran
        self.campaigns = 0  # of this process
        self._last_epoch = machine.log.last_epoch
        self._changed_at: deque[float] = deque(maxlen=FREQUENT_CHANGES)
        self._quarantine, self._damaged, self._log = quarantine, damaged, log
        self._catch_up: Bucket | None = None
        self._damaged_since: dict[int, float] = {}  # by ticket: when its records were first found damaged
        self._unfit = Unfit("")
        self._expired: tuple[Expired, ...] = ()  # the latest, once it is known
        self.no_space = ""  # why the disk accepts no records, from the latest check
        self._no_files: Problem | None = None
        self._state_changed, self._fatal = state_changed, fatal
        self._loop = asyncio.get_running_loop()
        self.monitor = Monitor(machine.settings, now=self._loop.time(), wall_ms=time.time_ns() // 1_000_000)
        self.disk = Disk(
            store, loop=self._loop, stored=self._disk_stored, failed=self._disk_failed, fatal=self._stop_with_error
        )
        self.links: dict[str, Link] = {}
        self.sizes = SizeWatch()
        self.turns = self.disk.turns
        self._commit_on_disk = self._commit_asked = machine.log.commit_size
        self._commit_write: asyncio.Future[bool] | None = None
        self._tickets = itertools.count(1)
        self._answers: dict[int, Callable[[FrameResult], None]] = {}
        self._requests: dict[int, asyncio.Future[str]] = {}
        self._drained: asyncio.Event | None = None
        self._queue_changed = asyncio.Event()
        self._queue_changed.set()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = float("inf")
        self._stopped = False
        self._reads: set[asyncio.Task[None]] = set()  # kept, so that they are not garbage-collected
        self._perform_by_type: dict[type, Callable[..., None]] = {
            StoreBatch: lambda e: self.disk.append(e.append, commit_size=e.commit_size),
            Send: self._send,
            Answer: self._answer,
            Note: self._note,
            StorePromise: self._store_promise,
            DropTail: self._drop_tail,
            StoreBase: self._store_base,
            ProbeDisk: lambda _: self.disk.probe(self._probe_disk, lambda error: self.feed(DiskProbed(error))),
            Forked: self._forked,
            Hangup: self._hang_up,
            ReadBatches: self._read_batches,
            **dict.fromkeys((ReadRoot, ReadBase, FindIds, ReadContent), self._read),
            Confirmed: self._answer_request,
            SwitchoverEnded: self._answer_request,
            StateChanged: self._change_state,
            Stop: lambda e: self._stop_with_error(ExcludedError(e.event, e.text)),
            Lead: self._change_role,
            Follow: self._change_role,
        }

    @property
    def log(self) -> OwnLog:
        """The sizes and the state of this node's log, as the current machine knows them."""
        return self.machine.log

    def start(self) -> None:
        self._perform(self.machine.start(now=self._loop.time(), wall_ms=time.time_ns() // 1_000_000))

    def feed(self, event: Event) -> None:
        """Give the machine an event and perform its effects."""
        if self._stopped:
            return
        try:
            machine, wall_ms = self.machine, time.time_ns() // 1_000_000
            effects, events = self.monitor.step(
                event, machine.settings, machine.log, now=self._loop.time(), wall_ms=wall_ms
            )
            if effects or not events or self._held is not None:
                self._perform(effects)
            for each in events:
                self._step(each)
        except Exception as exc:  # a broken invariant, damage or another bug: never continue after it
            self._stop_with_error(exc)

    def _step(self, event: Event) -> None:
        if self._stopped:
            return
        if self._held is None:
            self._perform(self.machine.step(event, now=self._loop.time(), wall_ms=time.time_ns() // 1_000_000))
        elif isinstance(event, Submit | Confirm):  # the next machine may be waiting for a hung disk
            error = Unavailable(f"{self.machine.settings.node} is changing its role", retry_after_s=0.02)
            if isinstance(event, Submit):
                self._answer(Answer(event.ticket, FrameResult(error=error)))
            else:
                self._answer_request(Confirmed(event.ticket, error))
        elif waits_for_next_machine(event, self.machine):
            self._held.append(event)

    def _perform(self, effects: Sequence[Effect]) -> None:
        for effect in effects:
            self._perform_by_type[type(effect)](effect)
        self._publish()
        self._set_timer()

    def _stop_with_error(self, exc: BaseException) -> None:
        self._stopped = True
        self._fatal(exc)

    # --- role changes ---------------------------------------------------------------------------------------------

    @property
    def is_changing_role(self) -> bool:
        """Whether ``machine`` has ended, and the next one waits for the disk."""
        return self._held is not None

    def _change_role(self, effect: RoleChange) -> None:
        """Replace the machine, once the disk has finished the writes of the current one."""
        self._held = deque(maxlen=HELD_EVENTS)
        self.campaigns += isinstance(effect, Lead)
        if isinstance(self.machine, Master):  # a late Promise or Ack names no epoch, and would count for the next one
            for worker in self.machine.workers:
                if (link := self.links.pop(worker, None)) is not None:
                    link.hang_up("this node takes another role")

        def load() -> StoreState:
            state = self.store.load()
            if isinstance(effect, Follow) and effect.epoch > state.promised_epoch:
                with contextlib.suppress(DiskFullError):  # then it is promised when that master connects
                    self.store.set_promise(effect.epoch, effect.master)
                    state = self.store.load()
            return state

        self.disk.write(load, lambda state: self._start_next_machine(effect, cast(StoreState, state)))

    def _start_next_machine(self, effect: RoleChange, state: StoreState) -> None:
        if self._stopped:
            return
        try:
            # A reader may have had a larger commit size written after the state was loaded.
            state = replace(state, commit_size=max(state.commit_size, self._commit_asked))
            self.machine = self._next_machine(effect, state)
            held, self._held = self._held or (), None
            self._damaged_since.clear()
            self._role_changed()
            self.start()
            for event in (self._unfit, *self._expired, self.monitor.observed, *map(PeerUp, self.links), *held):
                self._step(event)
        except Exception as exc:  # as in feed(): without a machine the node would only seem to run
            self._stop_with_error(exc)

    def set_unfit(self, reason: str) -> None:
        """Set the reason why this node must not become the master; "" if it may."""
        if (event := Unfit(reason, no_space=bool(self.no_space))) != self._unfit:
            self._unfit = event
            self.feed(event)

    def set_expired(self, size: int) -> None:
        """Set the size below which all records have expired by this node's config and clock."""
        self._expired = (Expired(size),)
        self.feed(*self._expired)

    async def switchover(self, to: str, timeout_s: float) -> str:
        """Make the node ``to`` the master and return its name; "" lets the master choose.

        Raises ServiceError if this node stays the master.
        """
        return await self._ask(lambda ticket: Switchover(ticket, to, self._loop.time() + timeout_s))

    async def _ask(self, request: Callable[[int], Event]) -> str:
        """Feed the machine a request with a new ticket. Return its answer, or raise its error."""
        ticket = next(self._tickets)
        future: asyncio.Future[str] = self._loop.create_future()
        self._requests[ticket] = future
        self.feed(request(ticket))
        try:
            return await future
        finally:
            del self._requests[ticket]

    def _answer_request(self, effect: Confirmed | SwitchoverEnded) -> None:
        future = self._requests.get(effect.ticket)
        if future is None or future.done():
            return
        if effect.error is None:
            future.set_result(effect.to if isinstance(effect, SwitchoverEnded) else "")
        else:
            future.set_exception(effect.error)

    async def close(self) -> None:
        """Finish the writes under way, then stop."""
        self._stopped = True
        if self._timer:
            self._timer.cancel()
        await self._loop.run_in_executor(None, self.disk.close)

    # --- health ---------------------------------------------------------------------------------------------------

    @property
    def problems(self) -> list[Problem]:
        """The problems that this node has found, causes first."""
        remedy = f"free disk space on {self.machine.settings.node}; delete nothing in its data directory"
        full = Problem(Reason.DISK_FULL.value, self.no_space, remedy) if self.no_space else None
        return [
            *filter(None, [self._fork.problem, full, self._no_files]),
            *self.monitor.problems.values(),
        ]

    def set_no_files(self, error: str) -> None:
        """Set why the process has no free file descriptor; "" if it has. Clients can cause that, so a master stays."""
        remedy = "raise LimitNOFILE= in the unit, or limit connections in a firewall"
        found = Problem(Reason.NO_FILE_DESCRIPTORS.value, f"new connections have to wait: {error}", remedy)
        if error and self._no_files is None:
            self._log.warning(Reason.NO_FILE_DESCRIPTORS.value, f"{found.text}; {remedy}")
        elif self._no_files is not None and not error:
            self._log.info("problem_ended", f"no longer: {self._no_files.text}", reason=found.reason)
        self._no_files = found if error else None

    @property
    def is_in_sync(self) -> bool:
        """Whether this node has the committed log, and stores new records in time."""
        machine = self.machine
        if self.is_changing_role:
            return False
        if isinstance(machine, Master):
            return machine.has_majority
        return machine.is_in_sync(self._loop.time()) and not self.monitor.is_behind(
            machine.master, machine.log.stored_size
        )

    def check_readable(self, level: str) -> None:
        """Raise Unavailable if this node's records must not be read as committed: the cluster has another history."""
        if (fork := self._fork.problem) is not None and level != "local":
            raise Unavailable(f"{self.machine.settings.node} refuses reads: {fork.text}; {fork.remedy}")

    def _forked(self, effect: Forked) -> None:
        if self._fork.problem is None:
            fork = self._fork.set(effect.master)
            self._log.error(Reason.FORK.value, f"{fork.text}; {fork.remedy}", peer=effect.master)
            self.disk.write(self._fork.save, lambda _: None)

    def _end_fork(self) -> None:
        self._log.info("problem_ended", "this node has the log of the cluster again", reason=Reason.FORK.value)
        self._fork.problem = None
        self.disk.write(self._fork.save, lambda _: None)

    # --- posts ----------------------------------------------------------------------------------------------------

    def submit(
        self,
        messages: Messages,
        *,
        author: str,
        nodes: int,
        deadline: float,
        answered: Callable[[FrameResult], None],
        expected_size: int | None = None,
        more_until: float = 0.0,
    ) -> int:
        """Give a frame to the master and return its ticket; ``answered`` is called once with the result."""
        ticket = next(self._tickets)
        self._answers[ticket] = answered
        self.feed(Submit(ticket, messages, author, nodes, deadline, expected_size, more_until))
        return ticket

    def withdraw(self, tickets: Sequence[int]) -> None:
        """Forget these frames, whose caller has left. Their messages may still be stored."""
        for ticket in tickets:
            self._answers.pop(ticket, None)
        self._check_drained()
        if isinstance(self.machine, Master):
            self.feed(Withdraw(tickets))

    async def wait_for_posts(self, is_ready: Callable[[Posts], bool]) -> None:
        """Wait until the master's pending posts are as wanted, or until it refuses further frames at once."""
        while isinstance(master := self.machine, Master) and not self.is_changing_role:
            if master.state is State.READ_ONLY or is_ready(master.posts):
                return
            self._queue_changed.clear()
            await self._queue_changed.wait()

    def _answer(self, effect: Answer) -> None:
        answered = self._answers.pop(effect.ticket, None)
        if answered is not None:  # else it was answered when the node began to stop
            answered(effect.result)
        self._check_drained()

    def _check_drained(self) -> None:
        if not self._answers and self._drained is not None:
            self._drained.set()

    async def drain(self, timeout_s: float) -> None:
        """Return when every frame is answered. After ``timeout_s``, answer the others with OutcomeUnknown."""
        if not self._answers:
            return
        self._drained = asyncio.Event()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._drained.wait()
        error = OutcomeUnknown(
            "the node stopped before the answer was known; ask for the outcome of the id, or post it again"
        )
        for ticket in list(self._answers):
            self._answer(Answer(ticket, FrameResult(error=error)))

    async def confirm_master(self, timeout_s: float) -> None:
        """Return when a majority has confirmed that this node is still the master. Raises Unavailable."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._ask(Confirm)
        except TimeoutError:
            raise Unavailable(f"no majority confirmed within {timeout_s:g} s that this node is the master") from None

    # --- readers --------------------------------------------------------------------------------------------------

    async def read(self, function: Callable[[], T], principal: str = "") -> T:
        """Read from the store in a thread. Raises Unavailable if the records are damaged; other nodes may have them."""
        try:
            return await self.disk.read(function, principal)
        except DamagedError as exc:
            raise self.damaged(exc) from exc

    def damaged(self, fault: DamagedError) -> Unavailable:
        """Record damage that a reader found, and return an error that makes the client library try another node."""
        self._damaged(fault)
        return Unavailable(f"this node's copy is damaged: {fault}")

    async def visible_size(self, level: str) -> int:
        """Return how many records are readable at this level: all on disk for ``local``, else the committed ones."""
        if level == "local":
            return self.machine.log.stored_size
        await self.commit_to_disk()
        return self._commit_on_disk

    @property
    def commit_on_disk(self) -> int:
        """The commit size that readers see without a write; it may be a batch behind."""
        return self._commit_on_disk

    async def commit_to_disk(self) -> None:
        """Return when the current commit size is on disk; readers see it only then.

        If the disk is full or slow, return early: readers then see the former commit size.
        """
        wanted = self.machine.log.commit_size
        if self._commit_on_disk >= wanted or self.disk.stalled_s() >= COMMIT_WAIT_S:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(COMMIT_WAIT_S):
                while self._commit_on_disk < wanted:
                    if self._commit_write is None or self._commit_write.done():
                        self._commit_write = self._write_commit()
                    if not await asyncio.shield(self._commit_write):
                        return

    def _write_commit(self) -> asyncio.Future[bool]:
        """Start to write the current commit size. The result is False if the disk is full."""
        size = self._commit_asked = self.machine.log.commit_size
        written: asyncio.Future[bool] = self._loop.create_future()

        def done(result: object) -> None:
            full = isinstance(result, DiskFullError)
            if not full:
                self._commit_on_disk = max(self._commit_on_disk, size)
            written.set_result(not full)

        self.disk.write(lambda: self.store.set_commit_size(size), done)
        return written

    def _change_state(self, effect: StateChanged) -> None:
        self._state_changed(effect.state, effect.detail)
        if effect.state is State.OPEN and self._commit_on_disk < self.machine.log.commit_size:
            # Do not wait for a reader: until this is on disk, the next start needs votes of the former voters.
            self._write_commit()

    async def wait_for_size(self, level: str, size: int, timeout_s: float) -> bool:
        """Wait until a reader at this level can read ``size`` records. Return whether it was within ``timeout_s``."""

        def reached() -> bool:
            log = self.machine.log  # the machine may have been replaced since the wait began
            return (log.stored_size if level == "local" else log.commit_size) >= size

        return await self.sizes.wait_until(reached, timeout_s)

    def _publish(self) -> None:
        machine = self.machine
        self.sizes.publish(machine.log.stored_size, machine.log.commit_size, machine.state)
        if self._fork.problem is not None and self.is_in_sync:
            self._end_fork()
        if self._last_epoch < machine.log.last_epoch == machine.epoch:
            self._last_epoch = machine.epoch
            self.master_changes += 1
            self._changed_at.append(self._loop.time())
        if not self._queue_changed.is_set() and isinstance(machine, Master):
            self._queue_changed.set()

    # --- time -----------------------------------------------------------------------------------------------------

    def _wake_at(self) -> float:
        due = self.monitor.wake_at()
        return due if self.is_changing_role else min(due, self.machine.wake_at())

    def _set_timer(self) -> None:
        """Set the timer for the machine's next tick. An earlier timer can stay: it then finds nothing to do."""
        due = self._wake_at()
        if self._timer_due <= due or self._stopped:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due = max(due, self._loop.time())  # kept here because not every event loop's handle has it
        self._timer = self._loop.call_at(max(due, self._loop.time() + TICK_S), self._tick)

    def _tick(self) -> None:
        if (late_s := self._loop.time() - self._timer_due) >= self.machine.settings.failover_s / 2:
            text = f"this process did not run for {late_s:.1f} s; check the host for overload, swapping or a paused VM"
            self._log.warning("process_paused", text)
        self._timer, self._timer_due = None, float("inf")
        try:
            if self._wake_at() > self._loop.time():
                self._set_timer()
                return
        except Exception as exc:  # as in feed()
            self._stop_with_error(exc)
        self.feed(Tick())

    # --- peers ----------------------------------------------------------------------------------------------------

    def peer_up(self, peer: str, link: Link) -> None:
        self.links[peer] = link
        self.feed(PeerUp(peer))

    def peer_down(self, peer: str, link: Link, reason: str) -> None:
        if self.links.get(peer) is link:
            del self.links[peer]
            self.feed(PeerDown(peer, reason))

    def peer_unreachable(self, peer: str, reason: str) -> None:
        """Report that a connection attempt failed."""
        if peer not in self.links:
            self.feed(PeerDown(peer, reason))

    def frame_arrived(self, peer: str, link: Link, frame: MasterFrame | WorkerFrame) -> None:
        if self.links.get(peer) is link:  # else the stream was replaced
            self.feed(FrameArrived(peer, frame))

    def _send(self, effect: Send) -> None:
        link = self.links.get(effect.peer)
        if link is not None:
            link.send(effect.frame)

    def _hang_up(self, effect: Hangup) -> None:
        link = self.links.get(effect.peer)
        if link is not None:
            link.hang_up(effect.reason)

    def _note(self, effect: Note) -> None:
        text, recent = effect.text, sum(at > self._loop.time() - FREQUENT_S for at in self._changed_at)
        if effect.event == "campaign_started" and recent == FREQUENT_CHANGES:
            text += "; the master changes often: raise timeouts.failover, or check the network between the nodes"
        getattr(self._log, effect.level)(effect.event, text, **effect.fields)
        self.sizes.wake()  # a promotion can fail without a change of state

    # --- disk -----------------------------------------------------------------------------------------------------

    def _disk_stored(self, size: int, commit_size: int) -> None:
        self._commit_on_disk = max(self._commit_on_disk, commit_size)
        self.feed(Stored(size))

    def _disk_failed(self, reason: str, text: str, state: StoreState) -> None:
        self.feed(StoreFailed(reason, text, state.size, state.last_epoch, state.epoch_record, state.tree))

    def _store_promise(self, effect: StorePromise) -> None:
        machine, self._promise = self.machine, effect

        def done(result: object) -> None:
            if not isinstance(result, DiskFullError):
                self.feed(PromiseStored(effect.epoch, effect.membership))
            elif self._is_current(machine):  # the master gets no answer until then
                self._loop.call_later(RETRY_S, retry)

        def retry() -> None:
            if effect is self._promise:
                self._retry(machine, effect)

        self.disk.write(lambda: self.store.set_promise(effect.epoch, effect.master, effect.membership), done)

    def _drop_tail(self, effect: DropTail) -> None:
        machine = self.machine

        def truncate() -> StoreState:
            self._quarantine(effect.size, effect.reason)
            self.store.truncate(effect.size)
            return self.store.load()

        def done(result: StoreState | DiskFullError) -> None:
            if isinstance(result, DiskFullError):  # the master waits, or reconnects
                self._log.warning("disk_full", f"cannot move records to quarantine: {result}")
                self._loop.call_later(RETRY_S, self._retry, machine, effect)
            else:
                self.feed(TailDropped(result.tree, result.last_epoch, result.epoch_record))

        self.disk.write(truncate, done)

    def _store_base(self, effect: StoreBase) -> None:
        machine = self.machine

        def install() -> StoreState:
            self.store.install(effect.base, effect.append)
            return self.store.load()

        def done(result: StoreState | DiskFullError) -> None:
            if isinstance(result, DiskFullError):
                self._log.warning("disk_full", f"cannot store the base of the log: {result}")
                self._loop.call_later(RETRY_S, self._retry, machine, effect)
            else:
                self._commit_on_disk = result.commit_size
                self.feed(BaseStored(result))

        self.disk.write(install, done)

    def _retry(self, machine: Machine, effect: Effect) -> None:
        if self._is_current(machine):
            self._perform_by_type[type(effect)](effect)

    def _is_current(self, machine: Machine) -> bool:
        """Return whether this is the current machine, and is not being replaced."""
        return self.machine is machine and self._held is None

    def _read(self, effect: Read) -> None:
        """Read in a thread, and feed the result to the machine. An error other than damage is a bug: the node stops."""

        machine = self.machine

        async def run(reading: Awaitable[Event]) -> None:
            try:
                event = await reading
                if isinstance(effect, FindIds | ReadContent):
                    self._damaged_since.pop(effect.ticket, None)
                if self._catch_up is not None and isinstance(event, BatchesRead):
                    self._catch_up.take(sum(len(batch.body) for batch in event.batches))
                if author:  # the comparison of a frame with the log takes a step for each message
                    await self.turns.of(author).wait()
                if self._is_current(machine):
                    with self.turns.of(author) if author else contextlib.nullcontext():
                        self.feed(event)
            except DamagedError as exc:
                self._damaged(exc)
                self._read_again(machine, effect, exc)
            except Exception as exc:
                if self._is_current(machine):
                    self._stop_with_error(exc)

        author = ""
        if isinstance(effect, FindIds | ReadContent) and isinstance(machine, Master):
            author = machine.posts.author_of(effect.ticket)
        task = self._loop.create_task(run(self.disk.read(lambda: perform_read(self.store, effect), author)))
        self._reads.add(task)
        task.add_done_callback(self._reads.discard)

    def _read_again(self, machine: Machine, effect: Read, fault: DamagedError) -> None:
        """Retry a read of damaged records: for a stream while it exists, for a post up to DAMAGE_WAIT_S."""
        now = self._loop.time()
        if isinstance(effect, PeerRead):
            link = self.links.get(effect.peer)
            if link is not None and isinstance(machine, Worker):  # a new master can fetch from another node
                link.hang_up(str(fault))
            self._read_later(RETRY_S, effect)
            return
        since = self._damaged_since.setdefault(effect.ticket, now)
        if now < since + DAMAGE_WAIT_S:
            self._loop.call_later(RETRY_S, self._retry, machine, effect)
            return
        del self._damaged_since[effect.ticket]
        if self._is_current(machine):
            self.feed(ReadFailed(effect.ticket, f"{fault}; ask another node for the outcome of the id"))

    def set_catch_up_rate(self, rate: int) -> None:
        """Limit the bytes per second that are read for workers that catch up; 0 is no limit."""
        self._catch_up = Bucket(rate, CATCH_UP_BURST_S, self._loop.time()) if rate else None

    def _read_batches(self, effect: ReadBatches) -> None:
        bucket = self._catch_up if isinstance(self.machine, Master) else None
        if bucket is not None and (wait_s := bucket.wait_s(1, self._loop.time())):
            self._read_later(min(wait_s, RETRY_S), effect)  # a reload may raise the rate meanwhile
        else:
            self._read(effect)

    def _read_later(self, wait_s: float, effect: PeerRead) -> None:
        """Perform a read for a stream after ``wait_s``, if the stream still exists."""
        machine, link = self.machine, self.links.get(effect.peer)

        def retry() -> None:
            if link is not None and self.links.get(effect.peer) is link:
                self._retry(machine, effect)
            elif isinstance(effect, ReadRoot) and self._is_current(machine):  # the machine counts its pending reads
                self.feed(RootRead(effect.peer, effect.session, effect.size, b""))

        self._loop.call_later(wait_s, retry)


class SizeWatch:
    """Wakes callers that wait until the log grows or the state changes."""

    def __init__(self) -> None:
        self._sizes: tuple[int, int, State | None] = (-1, -1, None)
        self._changed = asyncio.Event()

    def publish(self, stored_size: int, commit_size: int, state: State) -> None:
        if (stored_size, commit_size, state) != self._sizes:
            self._sizes = (stored_size, commit_size, state)
            self.wake()

    def wake(self) -> None:
        self._changed.set()  # all current waiters continue, although the event is cleared again
        self._changed.clear()

    async def wait_until(self, reached: Callable[[], bool], timeout_s: float) -> bool:
        """Wait until ``reached()`` is true, and return whether it was within ``timeout_s``.

        It is called after each change of the machine, its state or its log.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not reached():
                    await self._changed.wait()
        return reached()
