"""The master's machine: it gives posts their offsets, replicates them and answers them.

A master first opens its epoch (:mod:`replicad.core.opening`). Then a post passes these steps:

1. Admission (:mod:`replicad.core.admission`) detects duplicates, gives new messages their offsets and queues them.
2. Queued messages become a batch, which goes to disk and to all workers at the same time. Posts that arrive while
   batches are being written form the next batch (group commit). A batch also waits briefly for posts that have
   begun to arrive.
3. Workers acknowledge the size that they have on disk (:mod:`replicad.core.replication`). A post is answered when as
   many voters as its write concern asks for have it.

Two rules keep this safe:

1. A post is answered only when it is on the disks of as many voters as asked for. This node is always one of them.
2. The commit size is the size that W voters (a majority, this node included) have on disk, but only once it covers a
   record of this epoch. Records of earlier epochs are committed along with that one (Raft, section 5.4.2).

The epoch ends, and this machine with it, in one of these ways:

* Another node has taken a higher epoch, perhaps because this master asked it to (:mod:`replicad.core.switchover`).
* The master makes no progress (:mod:`replicad.core.watchdog`), or has a fault (:mod:`replicad.core.step_down`).
* The master needs a new epoch itself, for example to change the voters.

A worker is *partial* from the creation or rollback of its disk until it is in sync, and counts in no majority. Then it
is *whole*. The log's *tip* is its size with the records that are not on disk yet.

Times are seconds on a monotonic clock; NEVER is a deadline that is not set. An *epoch* is the term of one master, and a
node that has *promised* one refuses all lower ones. A *size* is a number of records.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from replicad.core import election_rules, switchover
from replicad.core.admission import Posts
from replicad.core.effects import (
    BaseRead,
    BatchesRead,
    Confirm,
    Confirmed,
    ContentRead,
    Dropped,
    Effect,
    Event,
    Expired,
    Follow,
    FrameArrived,
    Hangup,
    IdsFound,
    Lead,
    LogEvent,
    Obstacle,
    PeerDown,
    PeerUp,
    PromiseStored,
    Promote,
    ReadFailed,
    Reconfigured,
    Respond,
    RolledBack,
    RootRead,
    Send,
    State,
    StateChanged,
    StoreBatch,
    Stored,
    StoreFailed,
    Submit,
    Switchover,
    SwitchoverEnded,
    TailDropped,
    Tick,
    Unfit,
    Withdraw,
)
from replicad.core.fault_tolerance import survivable_failures
from replicad.core.health import DiskState, Observed
from replicad.core.local_log import LocalLog
from replicad.core.messages import (
    Prepare,
    PreVote,
    PreVoteReply,
    Refused,
)
from replicad.core.opening import Opening
from replicad.core.pending_writes import PendingWrites
from replicad.core.progress import Lag, Phase, Progress
from replicad.core.read_index import ReadIndex
from replicad.core.replication import Replication
from replicad.core.settings import NEVER, CoreSettings
from replicad.core.step_down import StepDownPolicy
from replicad.core.switchover import NO_TICKET, OngoingSwitchover
from replicad.core.watchdog import Watchdog
from replicad.errors import OutcomeUnknown, PeerError, ServiceError, StorageFull, Unavailable, invariant
from replicad.log.batch import Batch
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring
from replicad.log.record import Messages, epoch_record_id
from replicad.log.results import FrameResult
from replicad.log.seal import Part, Sealer
from replicad.log.state import StoreState
from replicad.log.voters import HISTORY_BYTES, EpochLists, has_majority

_REQUESTS = (Submit, Confirm, Switchover)  # each needs an answer

# How long a refused client waits before it tries again.
_RETRY_IN_SWITCHOVER_S = 0.02
_RETRY_FOR_NEW_MASTER_S = 0.2


class Master:
    """The master's state machine, for one epoch."""

    def __init__(
        self,
        settings: CoreSettings,
        start: StoreState,
        lead: Lead,
        *,
        sealer: Sealer,
        keyring: Keyring,
    ) -> None:
        self.settings = settings.with_voters(lead.voters)
        # While most configured voters are partial, the epoch has the former voters, and these wait for the next one.
        self._next_voters = settings.voter_list if settings.voter_list != lead.voters else ()
        self.state = State.OPENING
        self.detail = "starting"  # the status text
        self.epoch = max(start.promised_epoch, start.last_epoch, lead.above_epoch) + 1
        self.log = LocalLog.restore(start, settings.cache_bytes)
        self.posts = Posts(
            next_offset=start.tree.size,
            recent_ids=settings.recent_ids,
            greatest_id=start.greatest_id,
            waiting_frames=settings.waiting_frames,
        )
        self._replication = Replication(self.settings, self.log, self.epoch, can_commit=lambda: not self.obstacle)
        self.workers = self._replication.workers
        self._sealer = sealer
        self._keyring = keyring
        self._opening: Opening | None = Opening(  # None once the epoch is open
            self._replication,
            lead,
            append_fetched=self._append_fetched,
            append_first=self._append_first,
            new_history=lambda: self._sealer.random_bytes(HISTORY_BYTES).hex(),
        )
        self._writes = PendingWrites()
        self._watchdog = Watchdog(self._replication, self._writes)
        self._read_index = ReadIndex()
        self._step_down_policy = StepDownPolicy(lead.gave_way_at)
        self._switchover: OngoingSwitchover | None = None
        self._observed = Observed()
        self._is_disk_full = False  # by the runtime's latest check, which may come before a write fails
        self._has_ended = False

        self._now = 0.0
        self._wall_ms = 0
        self._gather_until = NEVER  # the next batch waits for an expected post until then; NEVER if it does not wait
        self._committed_at = 0.0  # when the commit size last rose, or all records were committed
        self._commit_unsent_since = NEVER  # since when the workers have not been sent the current commit size
        self._hand_over_at = NEVER  # when to try a switchover because the disk stays full
        self._handlers = self._handlers_by_event()

    def _handlers_by_event(self) -> dict[type, Callable[..., list[Effect]]]:
        return {
            Submit: self._submit,
            Withdraw: lambda event: self.posts.withdraw(event.tickets),
            Stored: self._stored,
            FrameArrived: self._frame,
            Tick: self._tick,
            PeerUp: lambda event: self._replication.peer_up(event, self._now),
            PeerDown: self._replication.peer_down,
            BatchesRead: self._replication.batches_read,
            BaseRead: self._replication.base_read,
            Dropped: self._dropped,
            Expired: lambda _: [],  # only a worker takes a base
            RootRead: lambda event: self._replication.root_read(event) + self._advance(),
            IdsFound: self._ids_found,
            ContentRead: self._content_read,
            ReadFailed: lambda event: self.posts.read_failed(event.ticket, event.text, in_record=event.in_record),
            StoreFailed: self._store_failed,
            Confirm: self._confirm,
            Reconfigured: self._reconfigured,
            Switchover: self._start_switchover,
            Promote: self._promote,
            PromiseStored: lambda _: [],  # the opening handles this event and the next
            TailDropped: lambda _: [],
            Unfit: self._set_unfit,
            Observed: self._observe,
            RolledBack: lambda event: self._resign(event.text, gave_up=False),
        }

    def start(self, *, now: float, wall_ms: int) -> list[Effect]:
        """Return the first effects: promise a new epoch to this node."""
        self._now = now
        self._wall_ms = wall_ms
        effects = self._opening.start(now) if self._opening else []
        self._watchdog.start(self._opening, now)
        return effects

    def step(self, event: Event, *, now: float, wall_ms: int) -> list[Effect]:
        """Return the effects of an event. ``now`` is monotonic, in seconds; ``wall_ms`` is the time for new records."""
        self._now = now
        self._wall_ms = wall_ms
        # Deadlines come before the event: a process that was paused must not trust frames from before the pause.
        if now >= self._watchdog.check_at:
            effects = self._check_deadlines(event)
            if effects:
                return effects
        effects = self._handlers[type(event)](event)
        if self._has_ended:
            return effects
        if self._opening is not None:
            return effects + self._open(self._opening, event)

        # Many kinds of events can make the following steps possible, so they are tried after each.
        self._shrink_backlog()
        if self._gather_until <= now:
            self._gather_until = NEVER
        if self.posts.queued and self._gather_until == NEVER:
            self._build_batches(effects)
        if self.posts.queued and self.state is State.READ_ONLY:  # admitted before the disk was full
            effects += self._refuse_queued(self._full_error())
        if self._switchover is not None:
            effects += self._advance_switchover(self._switchover)
        elif self._next_voters:
            effects += self._take_next_voters()
        return effects

    def wake_at(self) -> float:
        """Return when the next :class:`Tick` is due."""
        return min(
            self.posts.next_deadline(),
            self._gather_until,
            self._writes.retry_at,
            self._hand_over_at,
            self._commit_unsent_since + self.settings.announce_s,
            self._read_index.next_deadline(self.settings.unhealthy_s),
            self._watchdog.check_at,
            self._replication.wake_at(),
            self._switchover.deadline if self._switchover else NEVER,
        )

    # --- opening -----------------------------------------------------------------------------------

    def _open(self, opening: Opening, event: Event) -> list[Effect]:
        """Pass an event to the opening, and act on its result: start over, give up, wait, or accept posts."""
        effects = opening.step(event, self._now)
        if self._writes.no_space:
            self.detail = f"waiting for free space on this node's disk: {self._writes.no_space}"
        else:
            self.detail = opening.detail
        if opening.must_restart:
            return effects + self._step_down("a voter with a new or restored disk has reconnected", opening.lead)
        if text := opening.cannot_fetch:
            note = LogEvent("error", "leadership_abandoned", text, {"epoch": self.epoch})
            return [*effects, note, *self._resign(text, gave_up=True)]
        if not opening.is_open:
            return effects
        self._opening = None
        self._watchdog.reschedule(self._opening)
        return effects + self._advance() + self._set_state(State.OPEN, f"epoch {self.epoch}")

    def _append_fetched(self, batch: Batch) -> StoreBatch:
        """Check and append a batch that the opening has fetched from a worker. Raises PeerError."""
        log = self.log
        append, tree = check_batch(
            batch,
            tree=log.tree,
            last_epoch=log.last_epoch,
            cluster=self.settings.cluster,
            keyring=self._keyring,
        )
        if batch.epoch >= self.epoch:
            raise PeerError(
                "epoch", f"fetched a batch of epoch {batch.epoch}, but epoch {self.epoch} has not begun yet"
            )
        log.appended(append, tree)
        self.posts.ids.fetched(append.ids)
        return StoreBatch(append, log.commit_size)

    def _append_first(self, lists: EpochLists) -> list[Effect]:
        """Append the epoch's first record, which names its voters. Posts get the offsets after it.

        The opening calls this when it has all promises and the most recent log.
        """
        payload = lists.encode()
        messages = Messages([epoch_record_id(self.epoch)], [payload], [], len(payload))
        effects = self._append([Part(messages, f"node:{self.settings.node}")], lists)
        self.posts.next_offset = self.log.tip
        return effects

    # --- posts -------------------------------------------------------------------------------------

    def _submit(self, event: Submit) -> list[Effect]:
        """Refuse a client's post, or pass it to admission."""
        error = self._refusal()
        if error is None and event.nodes > self.settings.voters:
            error = Unavailable(f"only {self.settings.voters} nodes have a vote until the new voters are in sync")
        if error is not None:
            return [Respond(event.ticket, FrameResult(error=error))]
        self._gather_until = min(self._gather_until, event.more_until)
        return self.posts.submit(event, stored_size=self.log.stored_size, now=self._now)

    def _ids_found(self, event: IdsFound) -> list[Effect]:
        """Continue a post's duplicate check. A duplicate of an old record may meet its write concern at once."""
        effects = self.posts.ids_found(event.ticket, event.offsets, stored_size=self.log.stored_size)
        return effects + self._answer_posts()

    def _content_read(self, event: ContentRead) -> list[Effect]:
        """Continue a post's duplicate check with the stored records that have its ids."""
        effects = self.posts.content_read(event.ticket, event.contents, stored_size=self.log.stored_size)
        return effects + self._answer_posts()

    def _refusal(self) -> ServiceError | None:
        """Return why posts are refused now, or None."""
        if self.state is State.OPEN:
            if self.settings.min_nodes == 1 or self.reachable >= self.settings.min_nodes:
                return None
            return Unavailable(
                f"only {self.reachable} voters are reachable, and min_nodes is {self.settings.min_nodes}"
            )
        if self.state is State.READ_ONLY:
            return self._full_error()
        if self.state is State.HANDING_OVER:
            return Unavailable(self.detail, retry_after_s=_RETRY_IN_SWITCHOVER_S)
        if self.state is State.OPENING:
            return Unavailable(
                f"the master is opening epoch {self.epoch}: {self.detail}", retry_after_s=_RETRY_FOR_NEW_MASTER_S
            )
        return Unavailable(f"this master is deposed: {self.detail}")

    def _full_error(self) -> ServiceError:
        """Return the error for a post while this node's disk is full."""
        if self.successor:  # clients retry the post, so they see only a pause
            return Unavailable(
                "the master's disk is full; another node takes over", retry_after_s=_RETRY_FOR_NEW_MASTER_S
            )
        return StorageFull("the master's disk is full; it accepts posts again when there is free space")

    # --- what the master can do now ----------------------------------------------------------------

    @property
    def reachable(self) -> int:
        """The number of reachable voters, this node included."""
        return 1 + sum(worker.is_reachable for worker in self._replication.voting)

    @property
    def obstacle(self) -> Obstacle | None:
        """Why a post with the default write concern cannot commit now; None if it can.

        This is the only place that decides it. Status, probes and metrics report it, and heartbeats include it.
        """
        settings = self.settings
        if self._is_disk_full or self.state is State.READ_ONLY:
            return Obstacle.DISK_FULL
        if self.state is not State.OPEN:
            return Obstacle.NOT_OPEN
        write_s = self._writes.waited_s(self._now)
        if self._observed.disk_of(settings.node) == DiskState.STALLED or write_s >= settings.stalled_s:
            return Obstacle.DISK_STALLED
        if self.reachable < settings.min_nodes:
            return Obstacle.MIN_NODES
        if not self.has_majority:
            return Obstacle.NO_MAJORITY
        return Obstacle.WRITE_CONCERN if self._storing_voters < settings.default_nodes else None

    @property
    def _storing_voters(self) -> int:
        """The number of voters that store a new record before a post times out, this node included."""
        return 1 + sum(worker.is_storing for worker in self._replication.voting)

    @property
    def has_majority(self) -> bool:
        """Whether the epoch is open, and a majority stores its records in time."""
        return self.state not in (State.OPENING, State.DEPOSED) and self._storing_voters >= self.settings.commit_quorum

    @property
    def spare(self) -> int:
        """How many more voters may fail before a default post cannot commit; negative if it cannot now."""
        settings = self.settings
        voting = self._replication.voting
        needed = max(settings.commit_quorum, settings.min_nodes, min(settings.default_nodes, settings.voters))
        if self._storing_voters < needed:
            return self._storing_voters - needed
        # A worker that lags still helps to commit, but it is no spare: after a failure, posts would wait for it.
        ready = [worker for worker in voting if worker.is_ready]
        if not settings.elects:
            return max(0, 1 + len(ready) - needed)
        observed = self._observed
        if self._next_voters or any(observed.differs(worker.name) for worker in voting):
            return 0  # the next election has other rules than this epoch
        names = [worker.name for worker in ready]
        candidates = switchover.able_to_lead(settings, ready, observed)
        reaches = [1 + len(observed.reached_by(candidate.name, names)) for candidate in candidates]
        return survivable_failures(reaches, quorum=settings.commit_quorum, needed=needed)

    def lag_s(self, worker: Progress) -> float:
        """Return for how long this master has had the oldest record that the worker has not acknowledged."""
        return self._replication.lag_s(worker, self._now)

    # --- batches -----------------------------------------------------------------------------------

    def _shrink_backlog(self) -> None:
        """Let authors post more, as their earlier records leave the backlog (:mod:`replicad.core.backlog`).

        A record leaves it when it is committed. If no commit is in sight, it leaves when it is stored here, so that
        posts below a majority can go on. The workers' lag alone must not be enough for that: a writer could then cause
        the lag, and run ahead without a limit.
        """
        log = self.log
        settings = self.settings
        if log.commit_size == log.tip:
            self._committed_at = self._now
        if not self.posts.backlog.cost.total:
            return
        is_stuck = self._now >= self._committed_at + settings.unhealthy_s or self.reachable < settings.commit_quorum
        self.posts.backlog.committed(log.stored_size if is_stuck else log.commit_size, self._now)

    def _build_batches(self, effects: list[Effect]) -> None:
        """Turn queued messages into batches while few enough wait for the disk. Add their effects to ``effects``."""
        settings = self.settings
        while self.posts.queued and len(self._writes.batches) < settings.unstored_batches and self.state is State.OPEN:
            parts = self.posts.take(
                max_bytes=settings.batch_bytes, max_records=settings.batch_records, tip=self.log.tip
            )
            effects += self._append(parts)

    def _append(self, parts: list[Part], lists: EpochLists | None = None) -> list[Effect]:
        """Sign one batch, and send it to the disk and to the workers at the same time."""
        log = self.log
        append = self._sealer.seal(parts, tree=log.tree, epoch=self.epoch, time_ms=self._wall_ms, lists=lists)
        log.appended(append, log.tree)
        self._replication.appended(self._now)
        self._writes.add(append, self._now)
        self._commit_unsent_since = NEVER  # this batch sends the commit size to the workers
        return [StoreBatch(append, log.commit_size), *self._replication.feed()]

    # --- disk and commit ---------------------------------------------------------------------------

    def _stored(self, event: Stored) -> list[Effect]:
        """Continue with all that has waited for this node's disk: duplicate checks, answers, and workers that lag."""
        self.log.stored(event.size)
        effects: list[Effect] = []
        has_space_again = self._writes.stored(event.size, self._now)
        if has_space_again:
            self._hand_over_at = NEVER
            if self.state is State.READ_ONLY:
                effects += self._set_state(State.OPEN, f"epoch {self.epoch}; the disk has free space again")
        return effects + self.posts.stored(event.size) + self._advance() + self._replication.feed()

    def nodes_with(self, size: int) -> int:
        """Return how many voters are known to have the log up to ``size`` on disk."""
        return sum(stored_size >= size for stored_size in self._replication.sizes())

    def _advance(self) -> list[Effect]:
        """Update the commit size of an open epoch, and answer the posts and reads that have waited for the workers."""
        if self._opening is not None:  # rule 2: no majority has a record of this epoch yet
            return []
        sizes = self._replication.sizes()
        size = sizes[self.settings.commit_quorum - 1]  # what a majority has on disk
        if size > self.log.commit_size:
            self.log.commit(size)
            self._committed_at = self._now
            self._commit_unsent_since = min(self._commit_unsent_since, self._now)
        effects = self.posts.reached(sizes) + self._replication.admit(self._now)
        if self._read_index:
            effects += self._read_index.answered(self._replication.confirmed_probe())
        return effects

    def _answer_posts(self) -> list[Effect]:
        """Answer the posts whose write concern is met."""
        return self.posts.reached(self._replication.sizes())

    def _refuse_queued(self, error: ServiceError) -> list[Effect]:
        """Refuse the queued messages. A post that has only duplicates left may then meet its write concern."""
        return self.posts.refuse_queued(error, tip=self.log.tip) + self._answer_posts()

    def _dropped(self, event: Dropped) -> list[Effect]:
        """Forget the records that retention has dropped. Their ids may be used again."""
        self.log.dropped(event.begin)
        self.posts.ids.dropped(event.begin)
        return []

    def _set_unfit(self, event: Unfit) -> list[Effect]:
        """Record whether the disk is full. A damaged record is no reason to step down: the others are still served."""
        self._is_disk_full = event.no_space
        return []

    def _observe(self, event: Observed) -> list[Effect]:
        """Take the nodes' latest reports about their own health."""
        self._observed = event
        for worker in self.workers.values():
            worker.disk = event.disk_of(worker.name)
            worker.expired = event.has_expired(worker.name)
        return []

    def _store_failed(self, event: StoreFailed) -> list[Effect]:
        """Handle a full disk: keep the batches, which workers may already have; refuse queued posts; retry later."""
        if not self._writes.batches:
            return []  # the opening has fetched these records
        self._writes.retry_at = self._now + self.settings.retry_store_s
        if self._writes.no_space:
            return []  # a retry has failed, which changes nothing
        self._writes.no_space = event.text
        self._hand_over_at = self._now + self.settings.failover_s
        if self.state is State.OPENING:
            text = f"epoch {self.epoch} waits for free space on this node's disk: {event.text}"
            return [LogEvent("error", "disk_full", text, {"epoch": self.epoch})]
        effects = self._refuse_queued(self._full_error())
        if self.state is State.OPEN:
            effects += self._set_state(State.READ_ONLY, event.text)
        return effects

    # --- other nodes -------------------------------------------------------------------------------

    def _frame(self, event: FrameArrived) -> list[Effect]:
        """Handle a frame. The streams that this master has opened have the names of its workers."""
        frame = event.frame
        worker = self.workers.get(event.peer)
        if worker is None:
            return self._incoming_frame(event.peer, frame) if isinstance(frame, PreVote | Prepare) else []
        if worker.phase is Phase.DOWN or isinstance(frame, PreVoteReply):
            return []  # a late frame of an ended session, or the reply to the PreVote that begins each stream
        if isinstance(frame, Refused):
            return self._refused(worker, frame)
        worker.heard(self._now)
        effects = self._replication.frame(worker, frame)  # type: ignore[arg-type]
        if worker.lag is not Lag.IN_TIME:  # notice at once that it has caught up, not at the next tick
            effects += self._replication.judge_lag(worker, self._now)
        return effects + self._advance()

    def _refused(self, worker: Progress, frame: Refused) -> list[Effect]:
        """Handle a worker's refusal: step down if the epoch is outdated, else start over with a new stream."""
        worker.fault = frame.text
        worker.unfit = frame.reason == "full"
        fields: dict[str, object] = {"peer": worker.name, "reason": frame.reason}
        effects: list[Effect] = [LogEvent("warning", "refused", f"{worker.name} refuses: {frame.text}", fields)]
        if frame.reason == "epoch" and frame.promised_epoch >= self.epoch:
            return effects + self._superseded(frame.promised_epoch, frame.promised_to)
        if self._switchover is not None and self._switchover.to == worker.name:
            effects += self._end_switchover(self._switchover, f"{worker.name} refuses: {frame.text}")
        return [*effects, Hangup(worker.name, frame.reason)]

    def _incoming_frame(self, peer: str, frame: PreVote | Prepare) -> list[Effect]:
        """Answer a node that looks for a master (PreVote) or wants to be one (Prepare), on a stream of its own."""
        settings = self.settings
        node = settings.node
        if refusal := election_rules.caller_refusal(settings, self.log, frame):
            return [Send(peer, refusal), Hangup(peer, refusal.reason)]
        if isinstance(frame, PreVote):
            self.workers[frame.node].asked(self._now)
            reply = election_rules.pre_vote_reply(settings, self.log, self._now, epoch=self.epoch, promised_to=node)
            # The target of a switchover campaigns when it hears that this node no longer claims to lead.
            is_target = (
                self._switchover is not None and self._switchover.is_requested and self._switchover.to == frame.node
            )
            leads = self._opening is None and not is_target
            return [Send(peer, replace(reply, leads=leads, asked_ms=frame.uptime_ms))]
        if fault := election_rules.epoch_refusal(frame, epoch=self.epoch, promised_to=node):
            return [Send(peer, Refused("epoch", fault, self.epoch, node)), Hangup(peer, "epoch")]
        # Only a worker can promise. The new master connects again, and then finds one here.
        return [Hangup(peer, "busy"), *self._superseded(frame.epoch, frame.master)]

    # --- the end of an epoch -----------------------------------------------------------------------

    def _check_deadlines(self, event: Event) -> list[Effect]:
        """Step down if a deadline has passed, so that another node can lead. ``event`` is then refused."""
        missed = self._watchdog.check(self._opening, self._now, detail=self.detail)
        if missed is None:
            return []
        note = LogEvent("warning", missed.event, missed.text, {"epoch": self.epoch})
        effects = self._resign(missed.text, gave_up=missed.gave_up)
        follow = effects.pop()  # it must stay the last effect
        if isinstance(event, _REQUESTS):
            effects += self._handlers[type(event)](event)  # in the state DEPOSED, the handler answers with an error
        elif isinstance(event, FrameArrived) and isinstance(event.frame, Prepare):
            effects.append(Hangup(event.peer, "busy"))  # the new master connects again, and then finds a worker
        return [note, *effects, follow]

    def _superseded(self, epoch: int, master: str) -> list[Effect]:
        """Step down: a node has promised ``epoch``, which is not below this master's, to ``master``.

        If no other node can be leading that epoch, this node promises it to itself, and may campaign above it.
        """
        if epoch > self.epoch and master not in ("", self.settings.node):
            text = f"epoch {epoch}, above this master's epoch {self.epoch}, is promised to {master}"
            return self._step_down(text, Follow(epoch, master, text))
        text = f"a node has promised epoch {epoch} and cannot accept this master's epoch {self.epoch}"
        return self._step_down(text, Follow(epoch, self.settings.node, text))

    @property
    def has_whole_majority(self) -> bool:
        """Whether the epoch is open, and a majority of the voters is not known to be partial."""
        whole = 1 + sum(not worker.partial for worker in self._replication.voting)
        return self.state is not State.OPENING and whole >= self.settings.commit_quorum

    def _promote(self, event: Promote) -> list[Effect]:
        """Handle an operator's promotion of a node that is the master already.

        It matters only if so many voters have lost their disks that this master cannot go on, and the operator accepts
        data loss. That needs a new epoch.
        """
        is_accepted_already = self._opening is not None and self._opening.lead.accept_data_loss
        if not event.accept_data_loss or self.has_whole_majority or is_accepted_already:
            return []
        voters = self._next_voters or self.settings.voter_list
        return self._step_down("an operator accepts data loss", Lead(self.epoch, voters, accept_data_loss=True))

    def _take_next_voters(self) -> list[Effect]:
        """Open a new epoch with the configured voters, once a majority of them is whole."""
        ready = [self.settings.node, *(worker.name for worker in self.workers.values() if worker.is_ready)]
        if not has_majority(self._next_voters, ready) or self.state is not State.OPEN:
            return []
        return self._step_down("the new voters are in sync", Lead(self.epoch, self._next_voters))

    def _resign(self, text: str, *, gave_up: bool) -> list[Effect]:
        """Become a worker, though no other node has a higher epoch yet. With ``gave_up``, rank last in the election."""
        return self._step_down(text, Follow(self.epoch, self.settings.node, text, gave_up))

    def _step_down(self, text: str, role_change: Follow | Lead) -> list[Effect]:
        """End this machine and answer all posts. The outcome of those that are in a batch is unknown.

        ``role_change`` is the last effect. The runtime then starts a Worker for Follow, or a new Master for Lead.
        """
        state = State.DEPOSED if isinstance(role_change, Follow) else State.OPENING
        effects = self.posts.refuse_queued(Unavailable(text), tip=self.log.tip)
        effects += self.posts.abandon(OutcomeUnknown(f"{text}; ask for the outcome of the id"))
        effects += self._read_index.abandon(text)
        if self._switchover is not None:
            next_master = role_change.master if isinstance(role_change, Follow) else ""
            effects.append(self._switchover.ended(next_master, text))
        self._switchover = None
        self._has_ended = True
        effects += self._set_state(state, text, level="warning")
        effects += [Hangup(worker.name, state.value) for worker in self.workers.values()]
        return [*effects, replace(role_change, gave_way_at=self._step_down_policy.gave_way_at)]

    # --- switchover --------------------------------------------------------------------------------

    @property
    def successor(self) -> str:
        """The worker that would take over if this master stopped now; "" for none."""
        is_open = self.state in (State.OPEN, State.READ_ONLY)
        return switchover.successor(self.settings, self._replication.voting, self._observed) if is_open else ""

    @property
    def switchover_target(self) -> str:
        """The worker that a switchover without a target would choose now; "" for none."""
        return self.successor or switchover.best(self.settings, self._replication.voting)

    def _hand_over(self) -> list[Effect]:
        """Start a switchover because the disk stays full, if the other voters can continue without this one."""
        self._hand_over_at = self._now + 2 * self.settings.failover_s  # the next attempt, if this one fails
        to = self.successor
        if not to:
            return []
        text = f"switchover to {to}, because this node's disk is full"
        note = LogEvent("warning", "automatic_switchover", text, {"peer": to})
        return [note, *self._start_switchover(Switchover(NO_TICKET, to, self._now + self.settings.failover_s))]

    def _give_way(self) -> list[Effect]:
        """Hand over or step down, if this master has a fault that another node does not have."""
        decision = self._step_down_policy.decide(self.settings, self._replication.voting, self._observed, self._now)
        if decision is None:
            return []
        if decision.to:
            text = f"{self.settings.node} gives way to {decision.to}, because {decision.why}"
            request = Switchover(NO_TICKET, decision.to, self._now + self.settings.failover_s)
            effects = self._start_switchover(request, gives_way=True)
        else:
            text = f"{self.settings.node} gives way, because {decision.why}"
            effects = self._resign(text, gave_up=True)
        return [LogEvent("warning", "giving_way", text, {"epoch": self.epoch}), *effects]

    def _start_switchover(self, event: Switchover, *, gives_way: bool = False) -> list[Effect]:
        """Refuse posts from now on, until the target is the master or the switchover fails.

        :meth:`_advance_switchover` continues it. It succeeds in :meth:`_superseded`, when the target's higher epoch
        arrives here.
        """
        if self.state not in (State.OPEN, State.READ_ONLY):
            error = Unavailable(f"{self.settings.node} is {self.state.value}, not open: {self.detail}")
            return [SwitchoverEnded(event.ticket, "", error)]
        to = switchover.choose(event.to or self.successor, self.settings, self._replication.voting, tip=self.log.tip)
        if isinstance(to, ServiceError):
            return [SwitchoverEnded(event.ticket, "", to)]
        self._switchover = OngoingSwitchover(event.ticket, to, event.deadline, gives_way)
        return self._set_state(State.HANDING_OVER, f"switchover to {to} in progress")

    def _advance_switchover(self, ongoing: OngoingSwitchover) -> list[Effect]:
        """Take the next step of a switchover. Called after each event."""
        effects: list[Effect] = []
        if self.posts.queued:
            effects += self._refuse_queued(Unavailable(self.detail, retry_after_s=_RETRY_IN_SWITCHOVER_S))
        worker = self.workers[ongoing.to]
        if why := ongoing.check(worker, self._now):
            return effects + self._end_switchover(ongoing, why)
        if ongoing.is_requested or worker.acked_size != self.log.tip or self._must_answer_posts_first():
            return effects
        effects.append(ongoing.request(worker, self.epoch))
        if ongoing.gives_way and not self._observed.reached_by(ongoing.to, [self.settings.node]):
            # The target cannot ask this node whether it still waits, and campaigns when nobody hears a master.
            effects += self._resign(f"{ongoing.to} takes over, and cannot call this node", gave_up=True)
        return effects

    def _must_answer_posts_first(self) -> bool:
        """Return whether a switchover waits for a commit, so that the posts in flight get their answers.

        It does not wait for a disk that is slow or full. The target has these records, and clients repeat the posts.
        """
        if self._observed.disk_of(self.settings.node) in (DiskState.SLOW, DiskState.STALLED):
            return False
        attainable_size = self.log.stored_size if self._writes.no_space else self.log.tip
        return self.log.commit_size != attainable_size

    def _end_switchover(self, ongoing: OngoingSwitchover, why: str) -> list[Effect]:
        """End a failed switchover."""
        state = State.READ_ONLY if self._writes.no_space else State.OPEN
        self._switchover = None
        error = Unavailable(f"{why}; {self.settings.node} is still the master")
        changed = self._set_state(state, f"epoch {self.epoch}; switchover failed: {why}", level="warning")
        return [SwitchoverEnded(ongoing.ticket, "", error), *changed]

    # --- time --------------------------------------------------------------------------------------

    def _tick(self, _: Tick) -> list[Effect]:
        """Do whatever is due of the things that :meth:`wake_at` lists."""
        now = self._now
        settings = self.settings
        effects = self.posts.expired(now, self._replication.sizes())
        effects += self._read_index.expired(now, settings.unhealthy_s)
        if now >= self._writes.retry_at:
            effects += self._writes.retry(self.log.commit_size)
        if now >= self._hand_over_at:
            effects += self._hand_over()
        # Usually the next batch carries a new commit size. If none has come, heartbeats must, for the workers' readers.
        announce = now >= self._commit_unsent_since + settings.announce_s
        if announce:
            self._commit_unsent_since = NEVER
        effects += self._replication.tick(now, announce=announce)
        if self.state is State.OPEN:
            effects += self._give_way()
        return effects

    # --- linearizable reads ------------------------------------------------------------------------

    def _confirm(self, event: Confirm) -> list[Effect]:
        """Send a probe to the workers, to confirm that this node is still the master.

        When a majority has repeated the probe's number in its Acks, :meth:`_advance` answers the read.
        """
        if self.state not in (State.OPEN, State.READ_ONLY):
            return [Confirmed(event.ticket, self._refusal())]
        probes = self._replication.send_probe(self._now)
        self._read_index.ask(event.ticket, probe=self._replication.probe, now=self._now)
        return probes + self._advance()

    # --- settings and state ------------------------------------------------------------------------

    def _reconfigured(self, event: Reconfigured) -> list[Effect]:
        """Apply a reloaded config. The epoch keeps its voters."""
        configured_voters = self._next_voters or self.settings.voter_list
        invariant(
            event.settings.workers == self.settings.workers and event.settings.voter_list == configured_voters,
            "the nodes changed without a restart",
        )
        self.settings = event.settings.with_voters(self.settings.voter_list)
        self._keyring = event.keyring
        self._replication.reconfigure(self.settings)
        self._watchdog.reschedule(self._opening)
        if event.sealer is not None:
            self._sealer = event.sealer  # for the next batches; the others keep their signatures
        self.posts.waiting_frames = event.settings.waiting_frames
        return []

    def _set_state(self, state: State, detail: str, *, level: str = "info") -> list[Effect]:
        """Change the state, and return the effects that tell the runtime and the log."""
        self.state = state
        self.detail = detail
        fields: dict[str, object] = {"epoch": self.epoch, "size": self.log.tip, "commit_size": self.log.commit_size}
        return [StateChanged(state, detail), LogEvent(level, state.value, detail, fields)]
