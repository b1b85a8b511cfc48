"""The runtime of a node: pass each event to the state machine, and perform its effects in their order.

The state machine in core/, a Master or a Worker, does no I/O. It takes an *event*, such as a frame from a peer or a
finished write, and returns *effects*, such as "store this batch". The runtime performs them, and feeds their results
back as further events. It decides nothing about the log. Each event first passes the Monitor, which watches the health
of the node and outlives the machines.

A machine changes the node's role by ending with the effect Lead or Follow. The runtime then waits for the queued
writes, creates the next machine from the state on disk, and gives it the events that were held back meanwhile.

Peers are :class:`Link` objects, and posts come with a callback, so this package does not depend on gRPC.

An *epoch* is the number of a master's term. A node's *promise* is its vow, on disk, to accept no lower epoch. A
reader's *level* is "local" for all records on this disk; every other level sees only committed ones.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TypeVar, cast

from replicad.core.admission import Posts
from replicad.core.effects import (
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
    LogEvent,
    PeerDown,
    PeerUp,
    ProbeDisk,
    Promote,
    ReadBase,
    ReadBatches,
    ReadContent,
    ReadRoot,
    Respond,
    RolledBack,
    Send,
    State,
    StateChanged,
    Stop,
    StoreBase,
    StoreBatch,
    Stored,
    StoreFailed,
    StorePromise,
    StoreStamps,
    Submit,
    Switchover,
    SwitchoverEnded,
    Unfit,
    Withdraw,
)
from replicad.core.health import Problem, Reason
from replicad.core.local_log import LocalLog
from replicad.core.master import Master
from replicad.core.messages import MasterFrame, WorkerFrame
from replicad.core.monitor import Monitor
from replicad.core.worker import Worker
from replicad.errors import CorruptionError, DiskFullError, ExcludedError, Unavailable
from replicad.log.checkpoint import origin_of
from replicad.log.record import RESERVED_ID_PREFIX, Messages
from replicad.log.results import FrameResult
from replicad.log.state import StoreState
from replicad.node.disk import Disk
from replicad.node.elections import MasterChanges
from replicad.node.fork import ForkMark
from replicad.node.host import Link, Machine
from replicad.node.machine_reads import MachineReads
from replicad.node.machine_writes import MachineWrites
from replicad.node.pending import PendingResponses
from replicad.node.problems import LocalProblems
from replicad.node.sizes import DurableCommit, SizeWatch
from replicad.node.timer import TickTimer
from replicad.process.logger import Logger
from replicad.storage.store import Store

__all__ = ["Link", "Machine", "RoleChange", "Runtime", "has_master", "origin_at", "role_of", "waits_for_next_machine"]

RETRY_S = 1.0  # until a promise or a truncation is tried again on a full disk, or a damaged record is read again
ROLE_CHANGE_RETRY_S = 0.02  # a client that is refused during a role change is told to wait this long
HELD_EVENTS = 10_000  # kept while a role change waits for a hung disk; older ones belong to ended streams

T = TypeVar("T")

RoleChange = Lead | Follow


def role_of(machine: Machine) -> str:
    """Return the current role, which may differ from the configured one."""
    return "worker" if isinstance(machine, Worker) else "master"


def has_master(machine: Machine, now: float) -> bool:
    """Return whether this node may be acknowledging records: as an open master, or as a worker, however slow."""
    if isinstance(machine, Worker):
        return machine.gets_log(now)
    return machine.state not in (State.OPENING, State.DEPOSED)


def origin_at(machine: Machine) -> str:
    """Return the origin of this node's log, which is its name in checkpoints; "" while it has no history.

    The *history* is the random part of that name. It is new whenever committed records may have been lost.
    """
    log = machine.log
    if not log.history:
        return ""
    return origin_of(machine.settings.cluster, log.membership.log_id, log.history)


def waits_for_next_machine(event: Event, former: Machine) -> bool:
    """Return whether an event during a role change is for the next machine, not an answer to the former one."""
    if isinstance(event, PeerUp | PeerDown | FrameArrived):
        # A stream that this node opened has the plain name of a node. One that it accepted is named "stream #2".
        return event.peer not in former.settings.workers
    return isinstance(event, Promote | Switchover)


class _Handover:
    """What the next machine must be told, because it is not on disk."""

    def __init__(self) -> None:
        self.unfit = Unfit("")
        self.expired: Expired | None = None  # None until retention has reported
        self.held: deque[Event] = deque(maxlen=HELD_EVENTS)  # what arrived during the role change

    def standing_events(self) -> list[Event]:
        """Return the events that former machines got, and that still apply."""
        if self.expired is None:
            return [self.unfit]
        return [self.unfit, self.expired]

    def forget_streams(self) -> None:
        """Drop what a cancelled role change has held of streams that are closed now. Requests still need an answer."""
        requests = [event for event in self.take_held() if isinstance(event, Promote | Switchover)]
        self.held.extend(requests)

    def take_held(self) -> list[Event]:
        """Return the held events, and forget them."""
        events = list(self.held)
        self.held.clear()
        return events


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
        damaged: Callable[[CorruptionError], None],
        next_machine: Callable[[RoleChange, StoreState], Machine],
        role_changed: Callable[[], None],
        rolled_back: Callable[[], None],
        log: Logger,
        state_changed: Callable[[State, str], None],
        fatal: Callable[[BaseException], None],
        retry_s: float = RETRY_S,
    ) -> None:
        """Start the threads of the disk. The machine waits for :meth:`start`.

        Args:
            machine: The first state machine.
            store: The log on disk.
            quarantine: Saves the records from an offset on, with a reason, before they are truncated.
            probe_disk: Makes a small synced write, and returns its error or "".
            fork: Remembers whether this node has other committed records than the cluster.
            damaged: Receives the damage that reads find.
            next_machine: Creates the machine for a new role.
            role_changed: Is called before that machine starts.
            rolled_back: Is called when this node notices that its disk went back in time.
            log: The log of the process.
            state_changed: Receives each new state of the machine, and its description.
            fatal: Receives an error after which the node must stop.
            retry_s: The time until a failed read or write is tried again.
        """
        self._probe_disk = probe_disk
        self._damaged = damaged
        self._next_machine = next_machine
        self._role_changed = role_changed
        self._rolled_back = rolled_back
        self._log = log
        self._state_changed = state_changed
        self._fatal = fatal
        self._loop = asyncio.get_running_loop()
        self._stopped = False

        self.machine = machine
        self.store = store
        self.monitor = Monitor(
            machine.settings, store.stamps(), now=self._loop.time(), wall_ms=time.time_ns() // 1_000_000
        )
        self.disk = Disk(
            store, loop=self._loop, stored=self._disk_stored, failed=self._disk_failed, fatal=self.stop_with_error
        )
        self.links: dict[str, Link] = {}
        self.sizes = SizeWatch()
        self.turns = self.disk.turns
        self.no_space = ""  # why the disk accepts no records, from the latest check
        self.client_records_end = machine.log.stored_size  # only system records follow this offset
        self.campaigns = 0  # how often this process has tried to become the master
        self.is_changing_role = False  # ``machine`` has ended, and the next one waits for the disk

        self._role_change: RoleChange | None = None  # the latest one, unless a rollback has cancelled it
        self._handover = _Handover()
        self._master_changes = MasterChanges(machine.log.last_epoch)
        self._problems = LocalProblems(fork, self.disk, log=log)
        self._pending = PendingResponses()
        self._commit = DurableCommit(self)
        self._timer = TickTimer(self, self._wake_at, log=log)
        self._reads = MachineReads(self, damaged=damaged, retry_s=retry_s)
        self._writes = MachineWrites(self, self._commit, quarantine=quarantine, retry_s=retry_s, log=log)
        self._queue_changed = asyncio.Event()  # cleared only by a caller that waits in wait_for_posts()
        self._queue_changed.set()
        self._perform_by_type = self._performers()

    def _performers(self) -> dict[type, Callable[..., None]]:
        """Return the function that performs each type of effect."""
        return {
            StoreBatch: self._store_batch,
            StorePromise: self._writes.store_promise,
            DropTail: self._writes.drop_tail,
            StoreBase: self._writes.store_base,
            StoreStamps: self._writes.store_stamps,
            RolledBack: self._end_machine,
            ProbeDisk: self._start_probe,
            ReadBatches: self._reads.read_batches,
            ReadRoot: self._reads.read,
            ReadBase: self._reads.read,
            FindIds: self._reads.read,
            ReadContent: self._reads.read,
            Send: self._send,
            Hangup: self._hang_up,
            Respond: self._pending.answer_post,
            Confirmed: self._pending.answer_request,
            SwitchoverEnded: self._pending.answer_request,
            LogEvent: self._note,
            Forked: self._problems.begin_fork,
            StateChanged: self._change_state,
            Stop: lambda effect: self.stop_with_error(ExcludedError(effect.event, effect.text)),
            Lead: self._change_role,
            Follow: self._change_role,
        }

    @property
    def log(self) -> LocalLog:
        """The sizes and the state of this node's log, as the current machine knows them."""
        return self.machine.log

    def start(self) -> None:
        """Start the current machine, and perform its first effects."""
        self._perform(self.machine.start(now=self._loop.time(), wall_ms=time.time_ns() // 1_000_000))

    def feed(self, event: Event) -> None:
        """Give the machine an event and perform its effects."""
        if self._stopped:
            return
        try:
            machine = self.machine
            now = self._loop.time()
            wall_ms = time.time_ns() // 1_000_000
            effects, events = self.monitor.step(
                event, machine.settings, machine.log, now=now, wall_ms=wall_ms, has_master=has_master(machine, now)
            )
            # _perform() also sets the timer, so it is skipped only if the machine's step below will call it anyway.
            if effects or not events or self.is_changing_role:
                self._perform(effects)
            for machine_event in events:
                self._step(machine_event)
        except Exception as exc:  # a broken invariant, damage or another bug: never continue after it
            self.stop_with_error(exc)

    def _step(self, event: Event) -> None:
        """Give an event to the machine. During a role change, refuse it, hold it for the next machine, or drop it."""
        if self._stopped:
            return
        if not self.is_changing_role:
            self._perform(self.machine.step(event, now=self._loop.time(), wall_ms=time.time_ns() // 1_000_000))
        elif isinstance(event, Submit | Confirm):  # not held: the next machine may be waiting for a hung disk
            error = Unavailable(f"{self.machine.settings.node} is changing its role", retry_after_s=ROLE_CHANGE_RETRY_S)
            if isinstance(event, Submit):
                self._pending.answer_post(Respond(event.ticket, FrameResult(error=error)))
            else:
                self._pending.answer_request(Confirmed(event.ticket, error))
        elif waits_for_next_machine(event, self.machine):
            self._handover.held.append(event)

    def _perform(self, effects: Sequence[Effect]) -> None:
        for effect in effects:
            self._perform_by_type[type(effect)](effect)
        self._publish()
        self._timer.schedule()

    def _publish(self) -> None:
        """Update everything outside the machine that follows its state, and wake the callers that wait for it."""
        machine = self.machine
        log = machine.log
        self.sizes.publish(log.stored_size, log.commit_size, machine.state)
        if self._problems.fork.problem is not None and self.is_in_sync:
            self._problems.end_fork()
        # Only the current epoch counts, not the old ones that a worker passes while it catches up.
        if log.last_epoch > self._master_changes.last_epoch and log.last_epoch == machine.epoch:
            self._master_changes.add(machine.epoch, self._loop.time())
        if not self._queue_changed.is_set() and isinstance(machine, Master):
            self._queue_changed.set()

    def _wake_at(self) -> float:
        """Return when the monitor or the machine needs the next Tick."""
        due = self.monitor.wake_at()
        return due if self.is_changing_role else min(due, self.machine.wake_at())

    def retry(self, machine: Machine, effect: Effect) -> None:
        """Perform an effect again, if the machine that asked for it is still current."""
        if self.is_current(machine):
            self._perform_by_type[type(effect)](effect)

    def stop_with_error(self, exc: BaseException) -> None:
        """Ignore all further events, and report the error as fatal."""
        self._stopped = True
        self._timer.stop()
        self._fatal(exc)

    async def close(self) -> None:
        """Finish the writes under way, then stop."""
        self._stopped = True
        self._timer.stop()
        await self._loop.run_in_executor(None, self.disk.close)

    # --- role changes ---------------------------------------------------------------------------------------------

    @property
    def master_changes(self) -> int:
        """How many epochs began while this process ran."""
        return self._master_changes.count

    def is_current(self, machine: Machine) -> bool:
        """Return whether this is the current machine, and is not being replaced."""
        return self.machine is machine and not self.is_changing_role

    def _end_machine(self, effect: RolledBack) -> None:
        """Let the machine answer its callers, and run none until the monitor asks for the next one."""
        self._step(effect)
        self.is_changing_role = True
        self._role_change = None  # its machine would start from a state in which this node still has its vote
        self._rolled_back()

    def _change_role(self, effect: RoleChange) -> None:
        """Replace the machine, once the disk has finished the writes of the current one."""
        self.is_changing_role = True
        self._role_change = effect
        self._handover.forget_streams()
        if isinstance(effect, Lead):
            self.campaigns += 1
        if isinstance(self.machine, Master):
            # Close the streams, because a worker's answers (Promise, Ack) name no epoch. If this node led epoch 5 and
            # now campaigns for 6, a late answer for 5 would count for 6.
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

        # Queued as a write, so that it runs after all earlier writes. It never ends with DiskFullError.
        self.disk.write(load, lambda state: self._start_next_machine(effect, cast(StoreState, state)))

    def _start_next_machine(self, effect: RoleChange, state: StoreState) -> None:
        """End a role change: create the machine from the state on disk, and tell it what it has missed."""
        if self._stopped or effect is not self._role_change:
            return
        try:
            # A reader may have had a larger commit size written after the state was loaded.
            state = replace(state, commit_size=max(state.commit_size, self._commit.requested_size))
            self.machine = self._next_machine(effect, state)
            self.is_changing_role = False
            held_events = self._handover.take_held()
            self._reads.forget_posts()
            self._role_changed()
            self.start()
            events = self._handover.standing_events()
            events.append(self.monitor.observed)
            events.extend(PeerUp(peer) for peer in self.links)
            events.extend(held_events)
            for event in events:
                self._step(event)
        except Exception as exc:  # as in feed(): without a machine the node would only seem to run
            self.stop_with_error(exc)

    def set_unfit(self, reason: str) -> None:
        """Set the reason why this node must not become the master; "" if it may."""
        event = Unfit(reason, no_space=bool(self.no_space))
        if event != self._handover.unfit:
            self._handover.unfit = event
            self.feed(event)

    def set_expired(self, size: int) -> None:
        """Set the size below which all records have expired by this node's config and clock."""
        self._handover.expired = Expired(size)
        self.feed(self._handover.expired)

    async def switchover(self, to: str, timeout_s: float) -> str:
        """Make the node ``to`` the master and return its name; "" lets the master choose.

        Raises ServiceError if this node stays the master.
        """
        deadline = self._loop.time() + timeout_s
        return await self._pending.ask(lambda ticket: self.feed(Switchover(ticket, to, deadline)))

    # --- health ---------------------------------------------------------------------------------------------------

    @property
    def problems(self) -> list[Problem]:
        """The problems that this node has found, causes first."""
        problems = []
        if self._problems.fork.problem is not None:
            problems.append(self._problems.fork.problem)
        if self.no_space:
            remedy = f"free disk space on {self.machine.settings.node}; delete nothing in its data directory"
            problems.append(Problem(Reason.DISK_FULL.value, self.no_space, remedy))
        if self._problems.no_files is not None:
            problems.append(self._problems.no_files)
        problems.extend(self.monitor.problems.values())
        return problems

    def set_no_files(self, error: str) -> None:
        """Set why the process has no free file descriptor; "" if it has.

        A master keeps its role. Otherwise clients could force a failover by opening many connections.
        """
        self._problems.set_no_files(error)

    @property
    def batches_read(self) -> int:
        """How many batches this node has read from its disk for nodes that catch up."""
        return self._reads.batches_read

    @property
    def is_in_sync(self) -> bool:
        """Whether this node has the committed log, and stores new records in time."""
        machine = self.machine
        if self.is_changing_role:
            return False
        if isinstance(machine, Master):
            return machine.has_majority
        if not machine.is_in_sync(self._loop.time()):
            return False
        return not self.monitor.is_behind(machine.master, machine.log.stored_size)

    def check_readable(self, level: str) -> None:
        """Raise Unavailable if this node's records must not be read as committed: the cluster has another history."""
        fork = self._problems.fork.problem
        if fork is not None and level != "local":
            raise Unavailable(f"{self.machine.settings.node} refuses reads: {fork.text}; {fork.remedy}")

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
        """Give a frame of messages to the master, and return a ticket with which it can be withdrawn.

        ``answered`` is called once with the result. The other arguments are the fields of :class:`Submit`.
        """
        ticket = self._pending.add_post(answered)
        self.feed(Submit(ticket, messages, author, nodes, deadline, expected_size, more_until))
        return ticket

    def withdraw(self, tickets: Sequence[int]) -> None:
        """Forget these frames, whose caller has left. Their messages may still be stored."""
        self._pending.forget_posts(tickets)
        if isinstance(self.machine, Master):
            self.feed(Withdraw(tickets))

    async def wait_for_posts(self, is_ready: Callable[[Posts], bool]) -> None:
        """Wait until ``is_ready`` accepts the master's pending posts, or until it refuses further frames at once."""
        while isinstance(self.machine, Master) and not self.is_changing_role:
            if self.machine.state is State.READ_ONLY or is_ready(self.machine.posts):
                return
            self._queue_changed.clear()
            await self._queue_changed.wait()

    async def drain(self, timeout_s: float) -> None:
        """Return when every frame is answered. After ``timeout_s``, answer the others with OutcomeUnknown."""
        await self._pending.drain(timeout_s)

    async def confirm_master(self, timeout_s: float) -> None:
        """Return when a majority has confirmed that this node is still the master. Raises Unavailable."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._pending.ask(lambda ticket: self.feed(Confirm(ticket)))
        except TimeoutError:
            raise Unavailable(f"no majority confirmed within {timeout_s:g} s that this node is the master") from None

    # --- readers --------------------------------------------------------------------------------------------------

    async def read(self, function: Callable[[], T], principal: str = "") -> T:
        """Read from the store in a thread. Raises Unavailable if the records are damaged; other nodes may have them."""
        try:
            return await self.disk.read(function, principal)
        except CorruptionError as exc:
            raise self.damaged(exc) from exc

    def damaged(self, fault: CorruptionError) -> Unavailable:
        """Record damage that a reader found, and return an error that makes the client library try another node."""
        self._damaged(fault)
        return Unavailable(f"this node's copy is damaged: {fault}")

    async def visible_size(self, level: str) -> int:
        """Return how many records are readable at this level: all on disk for ``local``, else the committed ones."""
        if level == "local":
            return self.machine.log.stored_size
        await self._commit.flush()
        return self._commit.size

    @property
    def commit_on_disk(self) -> int:
        """The commit size that readers see without a write; it may be a batch behind."""
        return self._commit.size

    async def commit_to_disk(self) -> None:
        """Return when the current commit size is on disk; readers see it only then.

        If the disk is full or slow, return early: readers then see the former commit size.
        """
        await self._commit.flush()

    def _change_state(self, effect: StateChanged) -> None:
        self._state_changed(effect.state, effect.detail)
        if effect.state is State.OPEN and self._commit.size < self.machine.log.commit_size:
            # The first record of the new epoch is committed, and may have changed the voters. Store that now, without
            # waiting for a reader: until it is on disk, a restart needs the votes of the former voters.
            self._commit.start_write()

    async def wait_for_size(self, level: str, size: int, timeout_s: float) -> bool:
        """Wait until a reader at this level can read ``size`` records. Return whether it was within ``timeout_s``."""

        def reached() -> bool:
            log = self.machine.log  # the machine may have been replaced since the wait began
            return (log.stored_size if level == "local" else log.commit_size) >= size

        return await self.sizes.wait_until(reached, timeout_s)

    # --- peers ----------------------------------------------------------------------------------------------------

    def peer_up(self, peer: str, link: Link) -> None:
        """Report a new stream, which replaces any former one to this peer."""
        self.links[peer] = link
        self.feed(PeerUp(peer))

    def peer_down(self, peer: str, link: Link, reason: str) -> None:
        """Report the end of a stream, unless it has been replaced already."""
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

    def _note(self, effect: LogEvent) -> None:
        """Write a line of the machine to the log of the process."""
        text = effect.text
        if effect.event == "campaign_started" and self._master_changes.are_frequent(self._loop.time()):
            text += "; the master changes often: raise timeouts.failover, or check the network between the nodes"
        getattr(self._log, effect.level)(effect.event, text, **effect.fields)
        self.sizes.wake()  # a promotion can fail without a change of state

    # --- disk -----------------------------------------------------------------------------------------------------

    def _store_batch(self, effect: StoreBatch) -> None:
        if not all(record_id.startswith(RESERVED_ID_PREFIX) for record_id in effect.append.ids):
            self.client_records_end = effect.append.batch.end
        self.disk.append(effect.append, commit_size=effect.commit_size)

    def _disk_stored(self, size: int, commit_size: int) -> None:
        self._commit.size = max(self._commit.size, commit_size)
        self.feed(Stored(size))

    def _disk_failed(self, text: str, state: StoreState) -> None:
        self.feed(StoreFailed(text, state.size, state.last_epoch, state.epoch_record, state.tree))

    def _start_probe(self, _: ProbeDisk) -> None:
        self.disk.probe(self._probe_disk, lambda error: self.feed(DiskProbed(error)))

    def set_catch_up_rate(self, rate: int) -> None:
        """Limit the bytes per second that are read for workers that catch up; 0 is no limit."""
        self._reads.set_catch_up_rate(rate)
