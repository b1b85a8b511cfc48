"""A simulated disk. As in the real runtime, writes are sequential and queued batches share one transaction.

A crash loses all unsynced data, and the transaction in flight may or may not survive. When an append fails because the
disk is full, later appends are discarded until the state machine has received StoreFailed. Reads take time and see the
store as of the moment they execute.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import dataclass
from typing import TYPE_CHECKING

from replicad.core.effects import (
    BaseStored,
    DiskProbed,
    Dropped,
    DropTail,
    Event,
    Follow,
    Lead,
    PromiseStored,
    Read,
    ReadRoot,
    StampsStored,
    StoreBase,
    StoreBatch,
    Stored,
    StoreFailed,
    StorePromise,
    StoreStamps,
    TailDropped,
)
from replicad.log.base import Base
from replicad.log.batch import Append, Batch
from replicad.log.body import decode_records
from replicad.server.node.reads import perform_read
from replicad.server.services.retention.expiry import Mark
from tests.simulation import bases
from tests.support.memory_store import MemoryStore

if TYPE_CHECKING:
    from tests.simulation.node import Node

RETRY_S = 0.05  # retry delay for a promise or truncation when the disk is full
_FULL = "no space left on device"


@dataclass(frozen=True, slots=True)
class CommitWrite:
    """Persists a commit size before readers see it. ``done`` receives the size, or None if the disk is full."""

    size: int
    done: Callable[[int | None], None]


@dataclass(frozen=True, slots=True)
class TurnWrite:
    """The write that accompanies a role change: either a promise to the new master or a no-op."""

    effect: Lead | Follow


@dataclass(frozen=True, slots=True)
class DropWrite:
    """Deletes the records that ``base`` replaces."""

    base: Base
    keep_s: float  # the retention period at decision time; a reload does not cancel a queued write


Write = StorePromise | StoreStamps | StoreBatch | DropTail | StoreBase | DropWrite | CommitWrite | TurnWrite


class StableStorage:
    """The data that survives a crash: the store and the batches in quarantine."""

    def __init__(self) -> None:
        self.store = MemoryStore(decode_records)
        self.quarantine: list[Batch] = []
        self.full_until = self.hangs_until = 0.0
        self.slow_s = 0.0  # extra latency per write
        self.slow_until = 0.0  # when the last slow write completes
        self.full_share = 1.0  # fraction of writes that fail while the disk is full
        self.marks: list[Mark] = []
        self.first_mark = float("inf")  # log size at the first mark since the disk was new or received a log base
        self.written_ms = 0  # time of the last write, on the node's clock
        self.had_wrong_clock = False

    def copy(self) -> StableStorage:
        """Return an independent copy without any extra write latency."""
        twin = copy(self)
        twin.store = self.store.copy()
        twin.quarantine = self.quarantine.copy()
        twin.marks = self.marks.copy()
        twin.slow_s = 0.0
        return twin


class Disk:
    """Performs reads and writes on a node's stable storage for the lifetime of one process."""

    def __init__(self, node: Node, *, write_s: float, read_s: float) -> None:
        """``write_s`` and ``read_s`` are mean latencies."""
        self._world, self._checker, self._node, self._storage = node.world, node.checker, node, node.storage
        self._store = node.storage.store
        self._write_s, self._read_s = write_s, read_s
        self._life = node.life
        self._promise: StorePromise | None = None  # the most recently requested promise
        self._queue: deque[Write] = deque()
        self._under_way: list[Write] = []  # the transaction in flight
        self._failed = False  # an append failed; discard appends until the state machine is notified
        self._busy = False  # set until the last transaction's result is delivered
        self._is_probing = False

    @property
    def is_idle(self) -> bool:
        return not (self._busy or self._is_probing)

    # --- writing -----------------------------------------------------------------------------------

    def write(self, write: Write) -> None:
        if self._failed and isinstance(write, StoreBatch):
            return
        if isinstance(write, StoreStamps) and not (write.makes_partial or self._node.cluster.profile.has_rollbacks):
            self._write_beside_queue(write)
            return
        if isinstance(write, StorePromise):
            self._promise = write
        self._queue.append(write)
        if not self._busy:
            self._begin()

    def _write_beside_queue(self, write: StoreStamps) -> None:
        """Store rollback counters without disturbing other writes or the random sequence that fixed seeds rely on."""
        world = self._world
        storage = self._storage

        def finish() -> None:
            if self._life != self._node.life:
                return
            no_space = world.now < storage.full_until and world.side_rng.random() < storage.full_share
            if not no_space:
                self._store.set_stamps(write.stamps)
            self._node.happen(StampsStored(no_space))

        begins = max(world.now, storage.hangs_until)
        world.at(begins + storage.slow_s + world.side_rng.expovariate(1 / self._write_s), finish)

    def _begin(self) -> None:
        """Start the next transaction: either consecutive queued batches or a single write of another type."""
        queue = self._queue
        self._busy = bool(queue)
        if not queue:
            return
        self._under_way = [queue.popleft()]
        if isinstance(self._under_way[0], StoreBatch):
            while queue and isinstance(queue[0], StoreBatch):
                self._under_way.append(queue.popleft())
        self._world.at(self._written_at(), self._finish, self._life)

    def _written_at(self) -> float:
        begins = max(self._world.now, self._storage.hangs_until)
        if self._storage.slow_s:
            self._storage.slow_until = max(self._storage.slow_until, begins + self._storage.slow_s)
        return begins + self._storage.slow_s + self._world.around(self._write_s)

    def probe(self) -> None:
        done_at, now, storage = self._written_at(), self._world.now, self._storage
        if self._node.cluster.calm and not storage.slow_s and storage.hangs_until <= now:
            # Cap the latency, because a random streak of slow probes would look like a disk fault.
            done_at = min(done_at, now + 0.9 * self._node.running.settings.check_s)
        self._is_probing = True
        self._world.at(done_at, self._probed, self._life)

    def _probed(self, life: int) -> None:
        if life == self._node.life:
            self._is_probing = False
            self._node.happen(DiskProbed())

    def _finish(self, life: int) -> None:
        """Complete or fail the write, and deliver the result to the state machine after a short delay."""
        if life != self._node.life:
            return
        appends = [write for write in self._under_way if isinstance(write, StoreBatch)]
        told: Callable[..., None] = self._tell
        result: object
        if self._full():
            told, result = (self._tell_failure, _FULL) if appends else (self._tell_full, self._under_way[0])
        else:
            result = self._apply()
        self._under_way = []
        self._world.after(self._world.around(0.0003), told, life, result)

    def _full(self) -> bool:
        return self._world.now < self._storage.full_until and self._world.chance(self._storage.full_share)

    def _apply(self) -> Event | CommitWrite | TurnWrite:
        first, self._storage.written_ms = self._under_way[0], self._node.wall_ms
        match first:
            case StorePromise():
                self._store.set_promise(first.epoch, first.master, first.membership)
                self._checker.promised(self._node, first.epoch, first.master, first.membership)
                return PromiseStored(first.epoch, first.membership)
            case StoreStamps():
                self._store.set_stamps(first.stamps, makes_partial=first.makes_partial)
                if first.makes_partial:
                    self._checker.became_partial(self._node)
                return StampsStored()
            case DropTail():
                return self._drop_tail(first.size)
            case StoreBase() | DropWrite():
                return self._set_base(first)
            case CommitWrite():
                self._store.set_commit_size(first.size)
                self._checker.commit_on_disk(self._node, first.size)
                return first
            case TurnWrite(Follow(epoch, master)):
                if epoch > self._store.load().promised_epoch:
                    self._store.set_promise(epoch, master)
                    self._checker.promised(self._node, epoch, master)
                return first
            case TurnWrite():
                return first
            case StoreBatch():
                return self._append([write for write in self._under_way if isinstance(write, StoreBatch)])

    def _append(self, writes: Sequence[StoreBatch]) -> Stored:
        commit_size = max(write.commit_size for write in writes)
        appends: list[Append] = [write.append for write in writes]
        self._store.append(appends, commit_size=commit_size)
        for append in appends:
            self._checker.appended(self._node, append)
        self._checker.commit_on_disk(self._node, commit_size)
        return Stored(appends[-1].batch.end)

    def _drop_tail(self, size: int) -> TailDropped:
        self._quarantine(size)
        self._store.truncate(size)
        self._node.cutting = True
        self._checker.truncated(self._node, size)
        state = self._store.load()
        return TailDropped(state.tree, state.last_epoch, state.epoch_record)

    def _set_base(self, write: StoreBase | DropWrite) -> BaseStored | Dropped:
        if write.base.begin > self._store.begin:
            keep_s = write.keep_s if isinstance(write, DropWrite) else self._node.keep_s
            bases.check_begin(self._node, write.base, keep_s)
        if isinstance(write, DropWrite):
            self._store.drop(write.base)
            return Dropped(write.base.begin)
        bases.check_replaced(self._node)
        self._store.install(write.base, write.append)
        self._node.cutting = True
        bases.installed(self._node, write.append)
        return BaseStored(self._store.load())

    def _quarantine(self, size: int) -> None:
        self._storage.quarantine += self._store.read(size, max_bytes=1 << 62)

    def _tell(self, life: int, result: Event | CommitWrite | TurnWrite) -> None:
        if life != self._node.life:
            return
        self._begin()
        if isinstance(result, CommitWrite):
            result.done(result.size)
            return
        if isinstance(result, TurnWrite):
            self._node.turn_written(result)
            return
        if isinstance(result, Stored | BaseStored):
            self._node.commit_on_disk = max(self._node.commit_on_disk, self._checker.log_of(self._node).commit_size)
        self._node.happen(result)

    def _tell_failure(self, life: int, why: str) -> None:
        """Report a failed append. Later appends are discarded until the state machine receives the report."""
        if life != self._node.life:
            return
        self._failed = True
        self._queue = deque(write for write in self._queue if not isinstance(write, StoreBatch))
        self._begin()
        state = self._store.load()
        self._node.happen(StoreFailed(why, state.size, state.last_epoch, state.epoch_record, state.tree))

    def failure_is_heard(self) -> None:
        self._failed = False

    def _tell_full(self, life: int, write: Write) -> None:
        """Handle a full disk for non-append writes: promises and truncations are retried, commit size writes fail."""
        if life != self._node.life:
            return
        self._begin()
        if isinstance(write, CommitWrite):
            write.done(None)
        elif isinstance(write, TurnWrite):
            self._node.turn_written(write)  # the promise is made later, when the new master connects
        elif isinstance(write, StoreStamps):
            self._node.happen(StampsStored(no_space=True))
        elif not isinstance(write, DropWrite):
            self._world.after(RETRY_S, self._try_again, life, self._node.turns, write)

    def _try_again(self, life: int, turns: int, write: Write) -> None:
        if life != self._node.life or turns != self._node.turns or self._node.is_changing_role:
            return
        if not isinstance(write, StorePromise) or write is self._promise:
            self.write(write)

    def crash(self) -> None:
        """Simulate a process crash, which the transaction in flight survives at random."""
        if self._under_way and self._world.chance(0.5) and not self._full():
            self._apply()
            self._world.log(self._node.name, "the transaction under way did happen:", self._under_way)

    # --- reading -----------------------------------------------------------------------------------

    def read(self, effect: Read) -> None:
        if isinstance(effect, ReadRoot) and effect.size > self._checker.log_of(self._node).size:
            self._world.fail(f"{self._node.name} reads the root at size {effect.size}, which is not on its disk")
        self._world.after(self._world.around(self._read_s), self._read, self._life, self._node.turns, effect)

    def _read(self, life: int, turns: int, effect: Read) -> None:
        if life == self._node.life and turns == self._node.turns:
            event = perform_read(self._store, effect)
            self._world.after(self._world.around(self._read_s / 2), self._tell_read, life, turns, event)

    def _tell_read(self, life: int, turns: int, event: Event) -> None:
        if life == self._node.life and turns == self._node.turns:
            self._node.happen(event)
