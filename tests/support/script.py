"""Drive one machine step by step: the test plays its peers, clients, clock and disk.

A script feeds events to the machine and returns the effects as lines (:mod:`tests.support.transcript`). Disk effects
are kept until the test calls :meth:`Script.disk`. The store is the real one in memory, and every frame passes through
the real wire codec.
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
from tests.support.builders import CLUSTER, WALL_MS, LogBuilder, keyring, messages, sealer, settings
from tests.support.memory_store import MemoryStore
from tests.support.transcript import show_all

HEARTBEAT_S, FAILOVER_S = 0.25, 1.5
AUTOMATIC: dict[str, Any] = {"automatic_failover": True, "heartbeat_s": HEARTBEAT_S, "failover_s": FAILOVER_S}
DISK_EFFECTS = (StorePromise, StoreBatch, DropTail, ReadBatches, ReadRoot, FindIds, ReadContent)


def stored(
    log: LogBuilder | None = None, *, commit_size: int = 0, promised: tuple[int, str] | None = None
) -> MemoryStore:
    """A whole node's store with this log. Without ``promised``, the last record's epoch is promised to its signer."""
    store = MemoryStore(decode_records)
    if log and log.appends:
        store.append(log.appends, commit_size=commit_size)
        promised = promised or (log.last_epoch, log.appends[-1].batch.signer)
    store.set_promise(*(promised or (0, "")), Membership())
    return store


def promise(node: str, log: LogBuilder | None = None, *, commit_size: int = 0) -> Promise:
    """The Promise of a worker with this log."""
    log = log or LogBuilder()
    return Promise(node, log.last_epoch, log.size, log.tree.root(), commit_size)


class Script:
    """Drives one machine. ``pending`` has its unfinished disk effects and ``notes`` its log lines, both in order."""

    def __init__(self, machine: Master | Worker, store: MemoryStore) -> None:
        self.machine, self.store = machine, store
        self.now = 100.0
        self.pending: deque[Effect] = deque()
        self.notes: list[LogEvent] = []
        self.outbox: list[Send | Hangup] = []
        self.full = False  # the disk has no room
        self.dropped: list[tuple[int, int]] = []  # truncated: from, until

    # --- in ----------------------------------------------------------------------------------------

    def start(self) -> list[str]:
        return self._out(self.machine.start(now=self.now, wall_ms=self.wall_ms))

    def feed(self, event: Event) -> list[str]:
        return self._out(self.machine.step(event, now=self.now, wall_ms=self.wall_ms))

    def up(self, peer: str) -> list[str]:
        return self.feed(PeerUp(peer))

    def down(self, peer: str, reason: str = "connection lost") -> list[str]:
        return self.feed(PeerDown(peer, reason))

    def tick(self, seconds: float = 0.0) -> list[str]:
        """Let time pass, then say so."""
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
            if self.pending:  # a full disk forgets what was queued
                lines += self.feed(self._perform(self.pending.popleft()))
        return lines

    def settle(self) -> list[str]:
        """Perform all disk effects, also new ones, until none is pending."""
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
        raise AssertionError(f"no work for a disk: {effect}")

    def _append(self, effect: StoreBatch) -> Event:
        if not self.full:
            self.store.append([effect.append], commit_size=effect.commit_size)
            return Stored(effect.append.batch.end)
        state = self.store.load()
        self.pending = deque(each for each in self.pending if not isinstance(each, StoreBatch))
        return StoreFailed("disk says full", state.size, state.last_epoch, state.epoch_record, state.tree)

    def _content(self, offset: int) -> SaltedLeaf:
        (batch,) = self.store.read(offset, max_bytes=1)
        records, at = decode_records(batch.body), offset - batch.first_offset
        return SaltedLeaf(records.leaves[at], records.salts[16 * at : 16 * at + 16])

    # --- out ---------------------------------------------------------------------------------------

    def _out(self, effects: Sequence[Effect]) -> list[str]:
        self.pending += [effect for effect in effects if isinstance(effect, DISK_EFFECTS)]
        self.notes += [effect for effect in effects if isinstance(effect, LogEvent)]
        self.outbox += [effect for effect in effects if isinstance(effect, Send | Hangup)]
        return show_all(effects)

    @property
    def last_sent(self) -> MasterFrame | WorkerFrame:
        return next(effect.frame for effect in reversed(self.outbox) if isinstance(effect, Send))

    @property
    def events_noted(self) -> list[str]:
        return [note.event for note in self.notes]


class MasterScript(Script):
    """The master of a cluster of ``voters`` nodes; the test plays the workers (n2, n3, ... when it is n1)."""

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
        own = adjust(settings(node, voters=voters))
        lead = Lead(above_epoch, own.voter_list, accept_data_loss=accept_data_loss)
        machine = Master(own, store.load(), lead, sealer=sealer(node, seed=seed), keyring=keyring())
        super().__init__(machine, store)
        self._tickets = 0

    def says(self, peer: str, frame: WorkerFrame) -> list[str]:
        """A worker's frame arrives, off the wire."""
        return self.feed(FrameArrived(peer, decode_worker_frame(encode_worker_frame(frame))))

    def post(self, *ids: str, w: int = 1, timeout_s: float = 5.0, payloads: Sequence[bytes] | None = None) -> list[str]:
        """A client posts a frame; frames are numbered from #1 on."""
        return self.submit(messages(*ids, payloads=payloads), w=w, timeout_s=timeout_s)

    def submit(self, batch: Messages, *, w: int = 1, timeout_s: float = 5.0, more_until: float = 0.0) -> list[str]:
        self._tickets += 1
        return self.feed(Submit(self._tickets, batch, "anonymous", w, self.now + timeout_s, more_until=more_until))

    def confirm(self, ticket: int) -> list[str]:
        return self.feed(Confirm(ticket))

    def switchover(self, ticket: int, to: str = "", *, within_s: float = 5.0) -> list[str]:
        return self.feed(Switchover(ticket, to, self.now + within_s))

    def is_called(self, peer: str, frame: MasterFrame) -> list[str]:
        """A frame arrives on a stream that another node has opened."""
        return self.feed(FrameArrived(peer, decode_master_frame(encode_master_frame(frame))))

    def opened(self) -> MasterScript:
        """Open the epoch with empty workers. Then all are in sync, and the log has only the epoch's first record."""
        self.start()
        self.disk()
        for peer in self.machine.workers:
            self.up(peer)
            self.says(peer, promise(peer))
        self.confirm_promises()
        self.settle()
        for peer in self.machine.workers:
            self.acks(peer, self.machine.log.tip)
        assert self.machine.state.value == "open"
        return self

    def confirm_promises(self) -> list[str]:
        """Answer the probes of an opening that needs the promises of several workers."""
        sent = [each for each in self.outbox if isinstance(each, Send)]
        probes = {each.peer: each.frame.probe for each in sent if isinstance(each.frame, Heartbeat)}
        return [line for peer, probe in probes.items() for line in self.acks(peer, 0, probe=probe)]

    def acks(self, peer: str, size: int, *, probe: int = 0) -> list[str]:
        return self.says(peer, Ack(size, probe))


class WorkerScript(Script):
    """A worker in a cluster of ``voters`` nodes; the test plays its masters, a stream each (n1#1, n1#2, ...)."""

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

    def says(self, peer: str, frame: MasterFrame) -> list[str]:
        """A master's frame arrives on the stream ``peer``, off the wire."""
        return self.feed(FrameArrived(peer, decode_master_frame(encode_master_frame(frame))))

    def prepare(self, peer: str, epoch: int, *, master: str = "n1", cluster: str = CLUSTER) -> list[str]:
        return self.says(peer, Prepare(cluster, master, epoch))

    def following(self, epoch: int = 1) -> WorkerScript:
        """Let the worker follow n1 on the stream n1#1."""
        self.up("n1#1")
        self.prepare("n1#1", epoch)
        self.settle()
        assert self.machine.state.value == "following"
        return self


def adjusted(**changes: object) -> Callable[[CoreSettings], CoreSettings]:
    """CoreSettings with these fields changed, for ``adjust``."""
    return lambda settings: replace(settings, **changes)  # type: ignore[arg-type]


def opened(*, voters: int = 3, **changes: object) -> MasterScript:
    """An open master with all workers in sync. The log has only the epoch's first record."""
    return MasterScript(voters=voters, adjust=adjusted(**changes)).opened()


def promise_up_to(script: MasterScript, node: str, size: int | None = None, *, commit_size: int = 0) -> Promise:
    """The Promise of a worker that has the first ``size`` records of the master's log, or all that are on its disk."""
    state = script.store.load()
    size = state.size if size is None else size
    return Promise(node, state.last_epoch if size else 0, size, script.store.root_at(size), commit_size)


def master_log(*counts: int, epoch: int = 1, node: str = "n1") -> LogBuilder:
    """A master's log: the epoch's first record, then batches with these numbers of records."""
    log = LogBuilder(node)
    log.add_epoch(epoch)
    for count in counts:
        log.add(count)
    return log


def sends(script: WorkerScript, batch: Batch, *, commit_size: int = 0, peer: str = "n1#1") -> list[str]:
    return script.says(peer, AppendBatch(batch, commit_size))


def following(log: LogBuilder | None = None, *, commit_size: int = 0) -> WorkerScript:
    """A worker with this log that follows n1 in the log's last epoch, or in epoch 1."""
    script = WorkerScript(store=stored(log, commit_size=commit_size) if log else None)
    return script.following(epoch=log.last_epoch if log else 1)
