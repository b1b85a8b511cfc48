"""Check the guarantees in docs/reference/semantics.md after every simulation step.

Numbers in parentheses refer to the invariants in docs/internals/guarantees.md. The checker mirrors every node's
on-disk log, the committed log and all responses to clients. Checks are incremental, so the cost of a step does not grow
with the log.

Below its own commit size, a node's log must match the committed log. Above it, a node that has been disconnected may
have records that were never committed.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from replicad.core.effects import (
    BaseStored,
    Event,
    FrameArrived,
    LogEvent,
    RolledBack,
    State,
    Stop,
    Submit,
    SwitchoverEnded,
    TailDropped,
    Tick,
)
from replicad.core.master import Master
from replicad.core.messages import (
    Ack,
    AppendBatch,
    MasterFrame,
    Ping,
    Prepare,
    PreVoteReply,
    Promise,
    Refused,
    TimeoutNow,
    Truncated,
    WorkerFrame,
)
from replicad.core.progress import Phase
from replicad.errors import Applied, IdConflict, ServiceError, WriteConcernTimeout
from replicad.log.base import RETENTION_PREFIX, RetentionRecord, parse_retention_record
from replicad.log.batch import Append, Batch
from replicad.log.body import decode_records
from replicad.log.record import RESERVED_ID_PREFIX, parse_leaf
from replicad.log.results import FrameResult
from replicad.log.state import Membership
from replicad.log.voters import VoterList, parse_lists
from tests.simulation.histories import Histories
from tests.simulation.history import Attempt, History, Message
from tests.simulation.world import World

if TYPE_CHECKING:
    from tests.simulation.network import Stream
    from tests.simulation.node import Node

Key = tuple[
    int, int, str, bytes
]  # (epoch, first offset, signer, root), which uniquely identifies a batch within a cluster
Content = tuple[str, bytes, bytes]  # ID, payload, encoded headers


@dataclass(slots=True)
class DurableLog:
    """The checker's copy of a node's on-disk log, along with every batch that the node has ever stored."""

    batches: list[Batch] = field(default_factory=list)
    starts: list[int] = field(default_factory=list)
    size: int = 0
    promise: tuple[int, str] = (0, "")
    commit_size: int = 0  # on disk
    shown_commit: int = 0  # the highest commit size shown to any reader of this node
    checked_commit: int = 0  # how much of the log has been compared with the committed log
    commit_in_memory: int = 0  # in the current process
    ever: set[Key] = field(default_factory=set)  # batches held while recovered, including on lost disks
    partial: bool = True
    is_unaware: bool = False  # rolled back to a snapshot, but not yet marked as recovering
    owed: tuple[int, int] = (0, 0)  # the fenced epoch and commit size when the previous disk was lost
    stored_at: dict[int, float] = field(default_factory=dict)  # write time of each batch, by first offset

    def copy(self) -> DurableLog:
        """Return a copy that shares only ``ever``."""
        return replace(self, batches=self.batches.copy(), starts=self.starts.copy(), stored_at=self.stored_at.copy())

    def add(self, batch: Batch, *, stored_at: float) -> None:
        self.batches.append(batch)
        self.starts.append(batch.first_offset)
        self.size, self.stored_at[batch.first_offset] = batch.end, stored_at
        if not self.partial:
            self.ever.add(_key(batch))

    def at(self, offset: int) -> Batch | None:
        """Return the batch that contains ``offset``, or None."""
        return self.batches[bisect_right(self.starts, offset) - 1] if 0 <= offset < self.size else None


class Checker:
    """Checks the invariants as simulated nodes report their actions.

    ``committed`` is an append-only log of every batch that any node has ever considered committed.
    """

    def __init__(self, world: World, history: History, histories: Histories, *, voters: int, same_lists: bool) -> None:
        """``same_lists`` means that all nodes share one voter list, of length ``voters``, for the entire run."""
        self.world, self.history, self.histories = world, history, histories
        self.same_lists, self._voters = same_lists, voters
        self.fenced = 0  # the highest epoch that a majority of recovered nodes has promised simultaneously
        self.copies: dict[Node, DurableLog] = {}  # logs of cloned nodes
        self.unknown_outcomes = 0  # counts only posts with a write concern of majority or less
        self.logs: dict[str, DurableLog] = {}
        self.committed = DurableLog()
        self.committed_in: list[int] = []  # the epoch in which each batch was committed
        self.committed_ids: dict[str, int] = {}
        self.retains: dict[int, RetentionRecord] = {}  # committed retention records, by start offset
        self.sealed: dict[Key, Batch] = {}
        self._sealed_at: dict[tuple[int, int, str], Batch] = {}  # by epoch, first offset and signer
        self.contents: dict[Key, list[Content]] = {}
        self.epoch_masters: dict[int, str] = {}  # the master that started each epoch
        self.epoch_opened: dict[int, tuple[str, int]] = {}
        self.epoch_voters: dict[int, VoterList] = {}  # for epochs whose master became active
        self.answered_offsets: dict[str, tuple[int, int]] = {}  # acknowledged offset and epoch, by ID
        self.told_first: set[tuple[int, int]] = set()  # (offset, epoch) pairs acknowledged with duplicate=false
        self.stepped_down_at: dict[tuple[str, int], float] = {}  # by node name and ``Node.life``
        self.moved = False  # whether a second node was ever made master
        self.may_open: set[str] = set()  # nodes that were promoted and have not been the master since

    def fail(self, invariant: int, text: str) -> None:
        if not self.histories.data_loss_accepted:  # accepting data loss waives every invariant except 29
            self.world.fail(f"invariant {invariant}: {text}")

    @property
    def begin(self) -> int:
        """The highest start offset in a committed retention record. IDs are deduplicated from this offset on."""
        return max(self.retains, default=0)

    def log_of(self, node: Node) -> DurableLog:
        if node.is_copy:
            return self.copies[node]
        return self.logs.get(node.name) or self.logs.setdefault(node.name, DurableLog())

    # --- the disks ---------------------------------------------------------------------------------

    def promised(self, node: Node, epoch: int, master: str, membership: Membership | None = None) -> None:
        log = self.log_of(node)
        if epoch < log.promise[0] or (epoch == log.promise[0] and master != log.promise[1]):
            self.fail(7, f"{node.name} promised {log.promise}, now {epoch} to {master}")
        log.promise = (epoch, master)
        if membership is not None and log.partial and not membership.partial:
            if (self.same_lists and epoch < log.owed[0]) or log.size < log.owed[1]:
                self.fail(23, f"{node.name} is whole with epoch and size {epoch, log.size}, and owes {log.owed}")
            log.partial = False
            log.ever.update(map(_key, log.batches))
        # Until a disk is lost, a node can be recovering only because the cluster is new, so its promise counts.
        promises = [each.promise[0] for each in self.logs.values() if not each.partial or not any(each.owed)]
        if len(promises) > self._voters // 2:
            self.fenced = max(self.fenced, sorted(promises, reverse=True)[self._voters // 2])

    def lost_disk(self, node: Node) -> None:
        self.moved = True
        self.logs[node.name] = DurableLog(ever=self.log_of(node).ever, owed=(self.fenced, self.committed.size))

    def seeded(self, node: Node) -> None:
        """Record that a node's new disk starts with a prefix of the committed log."""
        log = self.log_of(node)
        state = node.storage.store.load()
        for batch in self.committed.batches:
            if batch.end <= state.size:
                log.add(batch, stored_at=float("-inf"))
        log.promise = (state.promised_epoch, state.promised_to)
        self.commit_on_disk(node, state.commit_size)

    def restored(self, node: Node, log: DurableLog) -> None:
        """Record that a node's disk was replaced with a snapshot that contains ``log``."""
        self.moved = True
        self.logs[node.name] = replace(log.copy(), is_unaware=not log.partial, owed=(self.fenced, self.committed.size))

    def rolled_back(self, node: Node, effect: RolledBack) -> None:
        """Check that only a restored or cloned node reports a rollback, and only until that is persisted (33)."""
        if not (self.log_of(node).is_unaware or node.is_copy):
            self.world.fail(f"invariant 33: {node.name} was not restored, and reports: {effect.text}")

    def became_partial(self, node: Node) -> None:
        log = self.log_of(node)
        log.partial = True
        log.is_unaware = False

    def appended(self, node: Node, append: Append) -> None:
        """Check and record a batch that a node has written to disk."""
        log, batch = self.log_of(node), append.batch
        key = _key(batch)
        if batch.first_offset != log.size:
            self.fail(1, f"{node.name}: a batch at {batch.first_offset} after a log of {log.size}")
        if log.batches and batch.epoch < log.batches[-1].epoch:
            self.fail(1, f"{node.name}: epoch {batch.epoch} after {log.batches[-1].epoch}")
        sealed = self.sealed.get(key)
        if sealed != batch:
            self.fail(13, f"{node.name} took in a batch that no master made: {key}, {sealed}, {batch}")
        if [content[0] for content in self.contents[key]] != list(append.ids):
            self.fail(13, f"{node.name}: ids of the index are not those of the batch at {batch.first_offset}")
        log.add(batch, stored_at=self.world.now)

    def commit_on_disk(self, node: Node, size: int) -> None:
        log = self.log_of(node)
        log.commit_size = max(log.commit_size, size)
        if log.commit_size > log.size:
            self.fail(5, f"{node.name}: commit size {log.commit_size} on disk passes the log, {log.size}")

    def truncated(self, node: Node, size: int) -> None:
        log = self.log_of(node)
        # Before installing a log base, a node may truncate records that only an earlier process knew to be committed.
        if log.checked_commit <= self.begin:
            log.checked_commit = min(log.checked_commit, size)
        if size < max(log.commit_size, log.checked_commit):
            self.fail(11, f"{node.name} truncated to {size}, below its commit size {log.commit_size}")
        kept = [batch for batch in log.batches if batch.first_offset < size]
        dropped = log.batches[len(kept) :]
        quarantine = {_key(batch): batch for batch in node.storage.quarantine}
        for batch in dropped:
            if quarantine.get(_key(batch)) != batch:
                self.fail(11, f"{node.name} dropped records from {batch.first_offset} on that are in no quarantine")
        del log.batches[len(kept) :], log.starts[len(kept) :]
        log.size = size

    # --- state machines ----------------------------------------------------------------------------

    def started(self, node: Node) -> None:
        """Record that a process has started from its disk."""
        log, machine = self.log_of(node), node.running
        if machine.log.commit_size < log.shown_commit:
            self.fail(5, f"{node.name} showed commit size {log.shown_commit}, starts with {machine.log.commit_size}")
        log.commit_in_memory = machine.log.commit_size

    def knows_its_voters(self, node: Node) -> None:
        """Check that a process and its disk agree on the voters of its last epoch."""
        log, durable = node.running.log, self.log_of(node)
        if node.cutting or not log.stored_size == log.tip == durable.size:
            return  # a write or its completion event is still pending
        record = node.storage.store.load().epoch_record
        said = (record.offset, parse_lists(record.payload)) if record else (-1, None)
        if (log.epoch_offset, log.lists) != said:
            self.fail(4, f"{node.name} knows of voters {log.epoch_offset, log.lists}, its disk says {said}")
        if durable.batches:
            first = next(each for each in durable.batches if each.epoch == log.last_epoch)
            whole = first.first_offset, parse_lists(self.contents[_key(first)][0][1]), durable.batches[-1].root
            if (*said, node.storage.store.load().tree.root()) != whole:
                self.fail(32, f"{node.name} has the voters {said} and its root, and a whole log has {whole}")

    def stepped(self, node: Node) -> None:
        """Run the checks that apply after each state machine step, before its effects are performed."""
        log, machine = self.log_of(node), node.running
        commit_size = machine.log.commit_size
        if commit_size != log.commit_in_memory:
            if commit_size < log.commit_in_memory:
                self.fail(5, f"{node.name}: commit size fell from {log.commit_in_memory} to {commit_size}")
            if commit_size > log.size:
                self.fail(5, f"{node.name}: commit size {commit_size} passes what is on disk, {log.size}")
            log.commit_in_memory = commit_size
            self._compare_committed(node, log, commit_size)
            self.histories.committed(node, log.batches)
        if machine.log.stored_size > log.size and not node.cutting:
            self.fail(3, f"{node.name} believes {machine.log.stored_size} records on disk, {log.size} are")

    def performed(self, node: Node, event: Event) -> None:
        """Run the checks that apply after a step's effects have been performed."""
        if isinstance(event, TailDropped | BaseStored):
            self.knows_its_voters(node)
        if isinstance(node.machine, Master):
            self._bounded(node, node.machine)
            if isinstance(event, Tick) and not node.behind and node.overdue:
                self.fail(17, f"{node.name} has left a frame without an answer long after its deadline")

    def _compare_committed(self, node: Node, log: DurableLog, commit_size: int) -> None:
        """Compare the node's committed records with the committed log, and append any new ones to that log."""
        at = bisect_right(log.starts, log.checked_commit - 1) if log.checked_commit else 0
        for batch in log.batches[at:]:
            if batch.first_offset >= commit_size:
                break
            if batch.end > commit_size:
                self.fail(2, f"{node.name}: commit size {commit_size} is inside the batch at {batch.first_offset}")
            known = self.committed.at(batch.first_offset)
            if known is None:
                self._commit(node, batch)
            elif known != batch:
                self.fail(2, f"{node.name} calls {_name(batch)} committed, before it was {_name(known)}")
        log.checked_commit = max(log.checked_commit, commit_size)
        last, epoch = log.at(commit_size - 1), node.running.epoch
        if node.is_master and (last is None or last.epoch != epoch):
            self.fail(4, f"{node.name} moves its commit size to {commit_size} over no record of its epoch {epoch}")

    def _commit(self, node: Node, batch: Batch) -> None:
        committed, key = self.committed, _key(batch)
        if batch.first_offset != committed.size:
            self.fail(2, f"{node.name} calls {_name(batch)} committed, after a committed log of {committed.size}")
        have, voters = self._voters_with(node, key)
        if have < voters // 2 + 1:
            self.fail(4, f"{node.name} calls {_name(batch)} committed, only {have} voters ever had it on disk")
        self.committed_in.append(node.running.epoch)
        committed.batches.append(batch)
        committed.starts.append(batch.first_offset)
        committed.size = batch.end
        for offset, content in enumerate(self.contents[key], batch.first_offset):
            message_id = content[0]
            if message_id.startswith(RETENTION_PREFIX):
                retain = parse_retention_record(content[1])
                self.retains[retain.begin] = retain
            if self.committed_ids.get(message_id, -1) >= self.begin:
                earlier = self.committed_ids[message_id]
                self.fail(10, f"id {message_id} is committed at {earlier} and at {offset}")
            self.committed_ids[message_id] = offset
            if not message_id.startswith(RESERVED_ID_PREFIX):
                fault = self.history.fault_of_record(content)
                if fault:
                    self.fail(9, f"{message_id} is committed at {offset}: {fault}")

    def _voters_with(self, node: Node, key: Key) -> tuple[int, int]:
        """Return how many of the node's voters ever had the batch on disk, and the number of voters."""
        voters = node.running.settings.voter_list
        return sum(key in self.logs[name].ever for name in voters if name in self.logs), len(voters)

    def _bounded(self, node: Node, master: Master) -> None:
        """Check that the master's memory usage per worker is bounded, whether the worker is up or down (17)."""
        settings = master.settings
        for worker in master.workers.values():
            if worker.phase is Phase.DOWN and (worker.window or worker.in_flight_bytes):
                self.fail(17, f"{node.name} keeps a window for {worker.name}, which is down")
            if worker.in_flight_bytes > settings.window_bytes + self.largest_body:
                self.fail(17, f"{node.name} has {worker.in_flight_bytes} bytes under way to {worker.name}")
        unstored_bytes = (settings.unstored_batches + 2) * self.largest_body + settings.read_bytes
        if not node.behind and node.unanswered > settings.waiting_frames:
            self.fail(17, f"{node.name} has {node.unanswered} frames waiting")
        if master.log.recent.size_bytes > settings.cache_bytes + unstored_bytes:
            self.fail(17, f"{node.name} holds {master.log.recent.size_bytes} bytes of batches in memory")

    largest_body = 0

    # --- masters -----------------------------------------------------------------------------------

    def sealed_by(self, node: Node, batch: Batch) -> None:
        """Check and record a batch that a master is about to store. The same batch may be reported more than once."""
        key = _key(batch)
        if self.sealed.get(key) == batch:
            return
        place = (batch.epoch, batch.first_offset, batch.signer)
        # A master resumed from a memory snapshot cannot know which offsets it used after the snapshot.
        if self._sealed_at.setdefault(place, batch) != batch and not self.log_of(node).is_unaware:
            self.fail(8, f"{node.name} made a second batch at {place}")
        if batch.signer != node.name or batch.epoch != node.running.epoch:
            self.fail(13, f"{node.name} took in a batch that no master made: {batch}")
        if self.epoch_masters.setdefault(batch.epoch, node.name) != node.name and self.same_lists:
            self.fail(8, f"{node.name} makes batches in epoch {batch.epoch} of {self.epoch_masters[batch.epoch]}")
        records = decode_records(batch.body)
        headers = list(records.headers) or [b""] * batch.count
        ids = [parse_leaf(leaf).id for leaf in records.leaves]
        self.sealed[key] = batch
        self.contents[key] = list(zip(ids, records.payloads, headers, strict=True))
        self.largest_body = max(self.largest_body, len(batch.body))
        if ids[0] == f"{RESERVED_ID_PREFIX}epoch:{batch.epoch}":
            self._began(node, batch)

    def _began(self, node: Node, batch: Batch) -> None:
        """Check that a master starts its epoch with every record that was committed in earlier epochs."""
        log = self.log_of(node)
        self.histories.began(node, batch)
        if log.promise != (batch.epoch, node.name):
            self.fail(7, f"{node.name} begins epoch {batch.epoch}, has promised {log.promise}")
        self.moved = self.moved or any(name != node.name for name in self.epoch_masters.values())
        if self.same_lists and batch.epoch > self.fenced:
            self.fail(23, f"{node.name} begins epoch {batch.epoch}, which no majority had promised at one time")
        last_open = max((epoch for epoch in self.epoch_voters if epoch < batch.epoch), default=0)
        if last_open and self.epoch_voters[last_open] not in _lists(node):
            self.fail(4, f"{node.name} begins epoch {batch.epoch} without the voters of epoch {last_open}")
        for committed, in_epoch in zip(self.committed.batches, self.committed_in, strict=True):
            if in_epoch < batch.epoch and log.at(committed.first_offset) != committed:
                self.fail(4, f"{node.name} begins epoch {batch.epoch} without {_name(committed)}, which is committed")

    def called(self, name: str) -> None:
        """Record that the operator has chosen this node as master."""
        self.moved = True
        self.may_open.add(name)

    def noted(self, node: Node, note: LogEvent) -> None:
        """Check that a master steps down only with automatic failover (8), and not twice in quick succession (26)."""
        if note.event != "giving_way":
            return
        settings, now = node.running.settings, self.world.now
        if not settings.elects:
            self.fail(8, f"{node.name} gives way, and failover is manual")
        if now < self.stepped_down_at.get((node.name, node.life), float("-inf")) + settings.step_down_interval_s:
            self.fail(26, f"{node.name} gives way again after {now - self.stepped_down_at[node.name, node.life]:.2f} s")
        self.stepped_down_at[node.name, node.life] = now

    def stops(self, node: Node, stop: Stop) -> None:
        """Check that only clones and removed nodes shut themselves down."""
        if not node.is_copy and (stop.event != "removed" or self.same_lists):
            self.fail(27, f"{node.name} is no copy, and is stopped: {stop.text}")

    def switched_over(self, node: Node, ended: SwitchoverEnded) -> None:
        """Check that after a switchover, the successor has the old master's full log, and so all it acknowledged."""
        if ended.error is not None:
            return
        ours, theirs = self.log_of(node), self.logs[ended.to]
        for batch in ours.batches:
            if _key(batch) not in theirs.ever:
                self.fail(4, f"{node.name} hands over to {ended.to}, which lacks {_name(batch)}")
        if node.running.log.tip > max(ours.size, theirs.size) and not theirs.partial:
            self.fail(4, f"{node.name} hands over to {ended.to} with a batch that is on no disk")

    def changed_state(self, node: Node, state: State) -> None:
        if state is State.OPEN and isinstance(node.machine, Master):
            epoch, life = node.machine.epoch, (node.name, node.life)
            self.epoch_voters[epoch], first = node.machine.settings.voter_list, node.machine.log.epoch_offset
            key = _key(self._sealed_at[epoch, first, node.name])
            have = {name for name, log in self.logs.items() if key in log.ever}
            if any(2 * len(have.intersection(voters)) <= len(voters) for voters in _lists(node)):
                self.fail(4, f"{node.name} opens epoch {epoch} on {sorted(have)}, with the lists {_lists(node)}")
            newest = max(self.epoch_opened, default=0)
            if epoch > newest:
                last = self.epoch_opened[newest][0] if newest else node.name
                if not node.cluster.profile.automatic and node.name not in {last, *self.may_open}:
                    self.fail(8, f"{node.name} opens epoch {epoch}, after {last}, and nobody wanted it to")
                self.may_open.discard(node.name)
            if self.epoch_opened.setdefault(epoch, life) != life:
                self.fail(8, f"{node.name} opens epoch {epoch}, which {self.epoch_opened[epoch]} has opened")

    def master_sends(self, node: Node, stream: Stream, frame: MasterFrame) -> None:
        promise = self.log_of(node).promise
        if isinstance(frame, Prepare) and (promise[0] < frame.epoch or frame.master != node.name):
            self.fail(7, f"{node.name} greets {stream.worker.name} in epoch {frame.epoch}, has promised {promise}")
        if isinstance(frame, Prepare) and stream.prepare not in (None, frame):  # Promise and Ack carry no epoch
            self.fail(4, f"{node.name} cannot tell answers to {frame} from those to {stream.prepare} on one stream")
        if isinstance(frame, TimeoutNow) and _key(self.log_of(node).batches[-1]) not in self.log_of(stream.worker).ever:
            self.fail(25, f"{node.name} asks {stream.worker.name} to take over, which lacks its last records")

    # --- workers -----------------------------------------------------------------------------------

    def worker_sends(self, node: Node, stream: Stream, frame: WorkerFrame) -> None:
        """Check that a worker responds only under its persisted promise (7) and acknowledges only stored data (3)."""
        if isinstance(frame, PreVoteReply) and frame.granted:
            node.checks.grants()
        if isinstance(frame, (Refused, PreVoteReply, Ping)):
            return
        log, prepare = self.log_of(node), stream.prepare
        if prepare is None or log.promise != (prepare.epoch, prepare.master):
            self.fail(7, f"{node.name} answers {prepare} with {frame}, has promised {log.promise}")
        if isinstance(frame, Ack | Promise | Truncated) and frame.size > log.size:
            self.fail(3, f"{node.name} says that {frame.size} records are on disk, {log.size} are")
        if isinstance(frame, Promise) and frame.commit_size > log.size:
            self.fail(5, f"{node.name} claims commit size {frame.commit_size} of {log.size}")

    def before_step(self, node: Node, event: object) -> tuple[object, ...] | None:
        """If the event carries a forged batch, return the state that must remain unchanged (13)."""
        if not isinstance(event, FrameArrived) or not isinstance(event.frame, AppendBatch):
            return None
        batch = event.frame.batch
        if self.sealed.get(_key(batch)) == batch:
            return None
        return self._state(node)

    def after_bad_batch(self, node: Node, before: tuple[object, ...]) -> None:
        if self._state(node) != before:
            self.fail(13, f"a bad batch changed {node.name}: {before} to {self._state(node)}")

    @staticmethod
    def _state(node: Node) -> tuple[object, ...]:
        log = node.running.log
        return log.tip, log.tree.root(), log.stored_size, log.commit_size, log.last_epoch

    # --- responses to clients ----------------------------------------------------------------------

    def answered(self, node: Node, submit: Submit, attempt: Attempt, result: FrameResult) -> None:
        """Check that a master's response covers each message in the frame exactly once, and is accurate."""
        if result.runs:
            node.checks.acknowledges()
        count = len(submit.messages)
        whole = [(index, result.error) for index in range(count) if result.error is not None]
        errors = whole or list(result.errors)
        good = [run.first_index + step for run in result.runs for step in range(run.count)]
        told = sorted([*good, *(index for index, _ in errors)])
        if told != list(range(count)):
            self.fail(9, f"{node.name} answers messages {told} of a frame of {count}")
        for index, error in errors:
            self._refused(node, attempt.messages[index], error, wanted=submit.nodes)
        for run in result.runs:
            if result.nodes < submit.nodes:
                self.fail(3, f"{node.name} answers w={submit.nodes} with {result.nodes} nodes")
            for step in range(run.count):
                message = attempt.messages[run.first_index + step]
                self._stands(node, message, run.first_offset + step, nodes=submit.nodes)
                self._first_or_not(node, message, run.first_offset + step, duplicate=run.duplicate)
                attempt.concluded(run.first_index + step)

    def _refused(self, node: Node, message: Message, error: ServiceError, *, wanted: int) -> None:
        if isinstance(error, WriteConcernTimeout) and error.nodes >= wanted:
            self.fail(3, f"{node.name} answers 504 for {message.id}, which is on {error.nodes} nodes of {wanted}")
        if isinstance(error, IdConflict):
            self._in_conflict(node, message, error)
        if error.applied is Applied.YES and error.offset is not None:
            self._stands(node, message, error.offset, nodes=error.nodes)
        if error.applied is Applied.UNKNOWN and wanted <= node.running.settings.commit_quorum:
            self.unknown_outcomes += node.running.state is State.DEPOSED
        if error.applied is not Applied.NO:
            return
        message.refused()
        if not message.may_be_applied and message.content in self._committed_contents(message.id):
            self.fail(9, f"{node.name} answers {error.name} for {message.id}, which is committed")

    def _in_conflict(self, node: Node, message: Message, error: IdConflict) -> None:
        batch = self.log_of(node).at(error.offset if error.offset is not None else -1)
        content = self._content(batch, error.offset or 0) if batch else None
        if content is not None and (content[0] != message.id or content == message.content):
            self.fail(10, f"{node.name} says that {message.id} is in conflict with {content} at {error.offset}")

    def _stands(self, node: Node, message: Message, offset: int, *, nodes: int) -> None:
        """Check that the message is at ``offset`` on the master's disk and has reached at least ``nodes`` voters."""
        log = self.log_of(node)
        batch = log.at(offset)
        if batch is None:
            self.fail(3, f"{node.name} answers for offset {offset}, its disk has {log.size} records")
            return
        content, key = self._content(batch, offset), _key(batch)
        if content != message.content:
            self.fail(10, f"{node.name} answers that {message.content} stands at {offset}, where {content} does")
        have, voters = self._voters_with(node, key)
        if have < nodes:
            self.fail(3, f"{node.name} answers that offset {offset} is on {nodes} voters, {have} ever had it")
        if nodes >= voters // 2 + 1 and self.committed.at(offset) != batch:
            self.fail(4, f"{node.name} answers w={nodes} for offset {offset}, which is not committed")
        self._same_offset(node, message.id, offset, batch.epoch)

    def _first_or_not(self, node: Node, message: Message, offset: int, *, duplicate: bool) -> None:
        """Check that a record is reported as new at most once, and that only retries are reported as duplicates."""
        batch = self.log_of(node).at(offset)
        place = (offset, batch.epoch if batch else 0)
        if (place in self.told_first) if not duplicate else message.posts == 1:
            self.fail(10, f"{node.name} answers duplicate={duplicate} for {message.id}, posted {message.posts} times")
        if not duplicate:
            self.told_first.add(place)

    def _same_offset(self, node: Node, message_id: str, offset: int, epoch: int) -> None:
        """Check that every retry returns the same offset, unless a later master never received the record (10)."""
        earlier = self.answered_offsets.get(message_id)
        if earlier is not None and earlier[0] != offset and min(earlier[0], offset) >= self.begin:
            batch = self.committed.at(earlier[0])
            kept = batch is not None and self._content(batch, earlier[0])[0] == message_id
            if kept and batch is not None and epoch < batch.epoch and self.moved:
                return  # a stale master can still acknowledge w=1, which requires only its own disk
            if kept or not self.moved:
                self.fail(10, f"{node.name} answers offset {offset} for {message_id}, before it was {earlier[0]}")
        self.answered_offsets[message_id] = (offset, epoch)

    def _content(self, batch: Batch, offset: int) -> Content:
        return self.contents[_key(batch)][offset - batch.first_offset]

    def _committed_contents(self, message_id: str) -> list[Content]:
        offset = self.committed_ids.get(message_id)
        batch = self.committed.at(offset) if offset is not None else None
        return [self._content(batch, offset)] if batch is not None and offset is not None else []

    def check_answers(self) -> None:
        """Check, after the run, that acknowledged messages are at their offsets and rejected ones are absent."""
        for message_id, (offset, _) in self.answered_offsets.items():
            committed = self.committed_ids.get(message_id)
            if committed != offset >= self.begin and not self.moved:
                self.fail(10, f"{message_id} was answered with offset {offset}, and is at {committed}")
        for content, message in self.history.messages.items():
            if not message.may_be_applied and content in self._committed_contents(message.id):
                self.fail(9, f"every post of {message.id} was refused, and it is in the log")

    # --- readers -----------------------------------------------------------------------------------

    def shown(self, node: Node, size: int) -> None:
        """Check that a commit size shown to a reader has been persisted."""
        log = self.log_of(node)
        if log.commit_size < size:
            self.fail(5, f"{node.name} shows commit size {size}, on disk is {log.commit_size}")
        log.shown_commit = max(log.shown_commit, size)

    def read(self, node: Node, batches: list[Batch], *, from_offset: int, commit_size: int) -> int:
        """Check that a read returned contiguous, committed records (6, 18), and return the next offset."""
        offset = from_offset
        for batch in batches:
            if not batch.first_offset <= offset < batch.end or batch.end > commit_size:
                self.fail(18, f"{node.name}: {_name(batch)} read at offset {offset}, commit size {commit_size}")
            if self.committed.at(batch.first_offset) != batch:
                self.fail(6, f"{node.name}: {_name(batch)} is read as committed, and is not")
            offset = batch.end
        if offset < commit_size and not batches:
            self.fail(18, f"{node.name} has nothing at {offset}, its commit size is {commit_size}")
        return offset


def _lists(master: Node) -> tuple[VoterList, ...]:
    """Return the voter lists from the first record of the master's epoch."""
    lists = master.running.log.lists
    return (lists.voters, *lists.prior) if lists else ()


def _key(batch: Batch) -> Key:
    return batch.epoch, batch.first_offset, batch.signer, batch.root


def _name(batch: Batch) -> str:
    return f"batch {batch.first_offset}..{batch.end} of epoch {batch.epoch}"
