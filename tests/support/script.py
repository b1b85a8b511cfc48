"""Drive a single core state machine step by step, with the test acting as its peers, clients, clock and disk.

A script feeds events to the machine and returns the effects as transcript lines (:mod:`tests.support.transcript`). Disk
effects stay pending until the test calls :meth:`Script.disk`, which applies them to an in-memory store. Every frame
passes through the real wire codec.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from replicad.core.effects import (
    BatchesRead,
    Confirm,
    ContentRead,
    DropTail,
    Effect,
    Event,
    FindIds,
    FrameArrived,
    Hangup,
    IdsFound,
    Lead,
    LogEvent,
    PeerDown,
    PeerUp,
    PromiseStored,
    ReadBatches,
    ReadContent,
    ReadRoot,
    RootRead,
    SaltedLeaf,
    Send,
    StoreBatch,
    Stored,
    StoreFailed,
    StorePromise,
    Submit,
    Switchover,
    TailDropped,
    Tick,
)
from replicad.core.master import Master
from replicad.core.messages import Ack, AppendBatch, Heartbeat, MasterFrame, Prepare, Promise, WorkerFrame
from replicad.core.settings import CoreSettings
from replicad.core.worker import Worker
from replicad.log.batch import Batch
from replicad.log.body import decode_records
from replicad.log.record import Messages
from replicad.log.state import Membership
from replicad.wire.frames import decode_master_frame, decode_worker_frame, encode_master_frame, encode_worker_frame
from tests.support.builders import CLUSTER, WALL_MS, LogBuilder, keyring, messages, salted_leaf, sealer, settings
from tests.support.memory_store import MemoryStore
from tests.support.transcript import show_all

HEARTBEAT_S = 0.25
FAILOVER_S = 1.5
AUTOMATIC: dict[str, Any] = {"automatic_failover": True, "heartbeat_s": HEARTBEAT_S, "failover_s": FAILOVER_S}
DISK_EFFECTS = (StorePromise, StoreBatch, DropTail, ReadBatches, ReadRoot, FindIds, ReadContent)


def stored(
    log: LogBuilder | None = None, *, commit_size: int = 0, promised: tuple[int, str] | None = None
) -> MemoryStore:
    """Return a recovered node's store containing ``log``.

    ``promised`` defaults to the last batch's epoch and signer."""
    store = MemoryStore(decode_records)
    if log and log.appends:
        store.append(log.appends, commit_size=commit_size)
        promised = promised or (log.last_epoch, log.appends[-1].batch.signer)
    epoch, master = promised or (0, "")
    store.set_promise(epoch, master, Membership())
    return store


def promise(node: str, log: LogBuilder | None = None, *, commit_size: int = 0) -> Promise:
    """Return the Promise that a worker with this log would send."""
    log = log or LogBuilder()
    return Promise(node, log.last_epoch, log.size, log.tree.root(), commit_size)


class Script:
    """Drives one state machine. ``pending`` queues its disk effects, and ``log_events`` collects what it logs."""

    def __init__(self, machine: Master | Worker, store: MemoryStore) -> None:
        self.machine = machine
        self.store = store
        self.now = 100.0
        self.pending: deque[Effect] = deque()
        self.log_events: list[LogEvent] = []
        self.outbox: list[Send | Hangup] = []
        self.full = False  # set to simulate a full disk
        self.dropped: list[tuple[int, int]] = []  # truncated offset ranges, as (start, stop)

    # --- events ------------------------------------------------------------------------------------

    def start(self) -> list[str]:
        return self._record_effects(self.machine.start(now=self.now, wall_ms=self.wall_ms))

    def feed(self, event: Event) -> list[str]:
        return self._record_effects(self.machine.step(event, now=self.now, wall_ms=self.wall_ms))

    def up(self, peer: str) -> list[str]:
        return self.feed(PeerUp(peer))

    def down(self, peer: str, reason: str = "connection lost") -> list[str]:
        return self.feed(PeerDown(peer, reason))

    def tick(self, seconds: float = 0.0) -> list[str]:
        """Advance the clock and deliver a Tick."""
        self.now += seconds
        return self.feed(Tick())

    @property
    def wall_ms(self) -> int:
        return WALL_MS + round(1000 * self.now)

    # --- the disk ----------------------------------------------------------------------------------

    def disk(self, count: int | None = None) -> list[str]:
        """Perform the pending disk effects, or the first ``count``. Return the machine's effects."""
        lines: list[str] = []
        for _ in range(len(self.pending) if count is None else count):
            if self.pending:  # a failed write discards the queued batches
                lines += self.feed(self._perform(self.pending.popleft()))
        return lines

    def settle(self) -> list[str]:
        """Perform disk effects, including any that they trigger, until none is pending."""
        lines: list[str] = []
        while self.pending:
            lines += self.disk()
        return lines

    def _perform(self, effect: Effect) -> Event:
        if isinstance(effect, StoreBatch):
            return self._append(effect)
        if isinstance(effect, StorePromise):
            self.store.set_promise(effect.epoch, effect.master, effect.membership)
            return PromiseStored(effect.epoch, effect.membership)
        if isinstance(effect, DropTail):
            self.dropped.append((effect.size, self.store.load().size))
            tree = self.store.truncate(effect.size)
            state = self.store.load()
            return TailDropped(tree, state.last_epoch, state.epoch_record)
        return self._read(effect)

    def _read(self, effect: Effect) -> Event:
        match effect:
            case ReadBatches(peer, session, from_offset, until_offset, max_bytes):
                batches = self.store.read(from_offset, max_bytes=max_bytes, until_offset=until_offset)
                return BatchesRead(peer, session, batches)
            case ReadRoot(peer, session, size):
                return RootRead(peer, session, size, self.store.root_at(size))
            case FindIds(ticket, ids):
                return IdsFound(ticket, self.store.find_ids(ids))
            case ReadContent(ticket, offsets):
                return ContentRead(ticket, {offset: self._content(offset) for offset in offsets})
        raise AssertionError(f"not a disk effect: {effect}")

    def _append(self, effect: StoreBatch) -> Event:
        if not self.full:
            self.store.append([effect.append], commit_size=effect.commit_size)
            return Stored(effect.append.batch.end)
        state = self.store.load()
        self.pending = deque(queued for queued in self.pending if not isinstance(queued, StoreBatch))
        return StoreFailed("disk says full", state.size, state.last_epoch, state.epoch_record, state.tree)

    def _content(self, offset: int) -> SaltedLeaf:
        (batch,) = self.store.read(offset, max_bytes=1)
        return salted_leaf(batch, offset)

    # --- effects -----------------------------------------------------------------------------------

    def _record_effects(self, effects: Sequence[Effect]) -> list[str]:
        self.pending += [effect for effect in effects if isinstance(effect, DISK_EFFECTS)]
        self.log_events += [effect for effect in effects if isinstance(effect, LogEvent)]
        self.outbox += [effect for effect in effects if isinstance(effect, Send | Hangup)]
        return show_all(effects)

    @property
    def last_sent(self) -> MasterFrame | WorkerFrame:
        return next(effect.frame for effect in reversed(self.outbox) if isinstance(effect, Send))

    @property
    def logged_event_names(self) -> list[str]:
        return [entry.event for entry in self.log_events]


class MasterScript(Script):
    """Drives the master of a cluster of ``voters`` nodes. The test acts as the workers (by default n2, n3, ...)."""

    machine: Master

    def __init__(
        self,
        *,
        node: str = "n1",
        voters: int = 3,
        store: MemoryStore | None = None,
        adjust: Callable[[CoreSettings], CoreSettings] = lambda settings: settings,
        seed: int = 100,
        accept_data_loss: bool = False,
        above_epoch: int = 0,
    ) -> None:
        store = store or stored()
        node_settings = adjust(settings(node, voters=voters))
        lead = Lead(above_epoch, node_settings.voter_list, accept_data_loss=accept_data_loss)
        machine = Master(node_settings, store.load(), lead, sealer=sealer(node, seed=seed), keyring=keyring())
        super().__init__(machine, store)
        self._tickets = 0

    def receive(self, peer: str, frame: WorkerFrame) -> list[str]:
        """Deliver a worker's frame through the wire codec."""
        return self.feed(FrameArrived(peer, decode_worker_frame(encode_worker_frame(frame))))

    def post(self, *ids: str, w: int = 1, timeout_s: float = 5.0, payloads: Sequence[bytes] | None = None) -> list[str]:
        """Submit a client frame with these message IDs. Frames are numbered from #1."""
        return self.submit(messages(*ids, payloads=payloads), w=w, timeout_s=timeout_s)

    def submit(
        self, batch: Messages, *, w: int = 1, timeout_s: float = 5.0, has_more: bool = False, only_new: bool = False
    ) -> list[str]:
        self._tickets += 1
        return self.feed(
            Submit(self._tickets, batch, "anonymous", w, self.now + timeout_s, has_more=has_more, only_new=only_new)
        )

    def confirm(self, ticket: int, follower: str = "", epoch: int = 0) -> list[str]:
        return self.feed(Confirm(ticket, follower, epoch))

    def switchover(self, ticket: int, to: str = "", *, within_s: float = 5.0) -> list[str]:
        return self.feed(Switchover(ticket, to, self.now + within_s))

    def receive_inbound(self, peer: str, frame: MasterFrame) -> list[str]:
        """Deliver a frame on a stream that another node opened to this master."""
        return self.feed(FrameArrived(peer, decode_master_frame(encode_master_frame(frame))))

    def opened(self) -> MasterScript:
        """Activate the master with empty workers, leaving all nodes in sync with only the epoch record in the log."""
        self.start()
        self.disk()
        for peer in self.machine.workers:
            self.up(peer)
            self.receive(peer, promise(peer))
        self.confirm_promises()
        self.settle()
        for peer in self.machine.workers:
            self.acks(peer, self.machine.log.tip)
        assert self.machine.state.value == "open"
        return self

    def confirm_promises(self) -> list[str]:
        """Acknowledge the probes that a new master sends when it needs promises from several workers."""
        latest_probes = {}
        for effect in self.outbox:
            if isinstance(effect, Send) and isinstance(effect.frame, Heartbeat):
                latest_probes[effect.peer] = effect.frame.probe
        lines = []
        for peer, probe in latest_probes.items():
            lines += self.acks(peer, 0, probe=probe)
        return lines

    def acks(self, peer: str, size: int, *, probe: int = 0) -> list[str]:
        return self.receive(peer, Ack(size, probe))


class WorkerScript(Script):
    """Drives a worker in a cluster of ``voters`` nodes. The test acts as its masters, on streams n1#1, n1#2, ..."""

    machine: Worker

    def __init__(
        self,
        *,
        node: str = "n2",
        voters: int = 3,
        store: MemoryStore | None = None,
        adjust: Callable[[CoreSettings], CoreSettings] = lambda settings: settings,
    ) -> None:
        store = store or stored()
        machine = Worker(adjust(settings(node, voters=voters)), store.load(), keyring=keyring())
        super().__init__(machine, store)

    def receive(self, peer: str, frame: MasterFrame) -> list[str]:
        """Deliver a master's frame through the wire codec, on the stream named ``peer``."""
        return self.feed(FrameArrived(peer, decode_master_frame(encode_master_frame(frame))))

    def prepare(self, peer: str, epoch: int, *, master: str = "n1", cluster: str = CLUSTER) -> list[str]:
        return self.receive(peer, Prepare(cluster, master, epoch))

    def following(self, epoch: int = 1) -> WorkerScript:
        """Make the worker follow n1 on stream n1#1."""
        self.up("n1#1")
        self.prepare("n1#1", epoch)
        self.settle()
        assert self.machine.state.value == "following"
        return self


def adjusted(**changes: object) -> Callable[[CoreSettings], CoreSettings]:
    """Return an ``adjust`` function that overrides these CoreSettings fields."""
    return lambda settings: replace(settings, **changes)  # type: ignore[arg-type]


def opened(*, voters: int = 3, **changes: object) -> MasterScript:
    """Return an active master with all workers in sync and only the epoch record in its log."""
    return MasterScript(voters=voters, adjust=adjusted(**changes)).opened()


def promise_up_to(script: MasterScript, node: str, size: int | None = None, *, commit_size: int = 0) -> Promise:
    """Return the Promise of a worker that holds the master's first ``size`` records (default: all stored records)."""
    state = script.store.load()
    size = state.size if size is None else size
    return Promise(node, state.last_epoch if size else 0, size, script.store.root_at(size), commit_size)


def master_log(*counts: int, epoch: int = 1, node: str = "n1") -> LogBuilder:
    """Return a log that contains an epoch record followed by batches of the specified sizes."""
    log = LogBuilder(node)
    log.add_epoch(epoch)
    for count in counts:
        log.add(count)
    return log


def send_batch(script: WorkerScript, batch: Batch, *, commit_size: int = 0, peer: str = "n1#1") -> list[str]:
    return script.receive(peer, AppendBatch(batch, commit_size))


def following(log: LogBuilder | None = None, *, commit_size: int = 0) -> WorkerScript:
    """Return a worker that stores ``log`` and follows n1 in the log's last epoch, or in epoch 1 without a log."""
    script = WorkerScript(store=stored(log, commit_size=commit_size) if log else None)
    return script.following(epoch=log.last_epoch if log else 1)
