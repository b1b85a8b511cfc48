"""The master state machine, which assigns offsets to posts, replicates them and acknowledges them.

A master first opens its epoch (:mod:`replicad.core.opening`). After that, each post goes through these steps:

1. Admission (:mod:`replicad.core.admission`) detects duplicates, assigns offsets to new messages and queues them.
2. Queued messages are sealed into a batch, which is written to disk and sent to all workers in parallel. Posts that
   arrive during the write form the next batch (group commit). A batch also waits briefly for posts that are still being
   received.
3. Workers acknowledge the log size that they have on disk (:mod:`replicad.core.replication`). The master responds to a
   post once its write concern is met.

Safety rests on two rules:

1. A post is acknowledged only after the requested number of voters, always including this node, have it on disk.
2. The commit size is the size that a majority, including this node, has on disk, but only once that size covers a
   record from the current epoch. Records from earlier epochs are committed along with it (Raft, section 5.4.2).

The epoch ends, and this state machine with it, when:

* another node claims a higher epoch, possibly at this master's request (:mod:`replicad.core.switchover`);
* the master stops making progress (:mod:`replicad.core.watchdog`) or has a fault (:mod:`replicad.core.step_down`); or
* the master itself needs a new epoch, for example to change the voters.

Times are in seconds on a monotonic clock, and NEVER marks an unset deadline. Sizes are record counts.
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
from replicad.core.progress import Lag, Phase, WorkerProgress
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

_REQUESTS = (Submit, Confirm, Switchover)  # events that require a response

# Retry delays suggested to rejected clients.
_RETRY_IN_SWITCHOVER_S = 0.02
_RETRY_FOR_NEW_MASTER_S = 0.2


class Master:
    """The master state machine for a single epoch."""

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
        # While most configured voters are recovering, this epoch keeps the former voters and defers the new list.
        self._next_voters = settings.voter_list if settings.voter_list != lead.voters else ()
        self.state = State.OPENING
        self.detail = "starting"  # shown in the node's status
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
        self._step_down_policy = StepDownPolicy(lead.stepped_down_at)
        self._switchover: OngoingSwitchover | None = None
        self._observed = Observed()
        self._is_disk_full = False  # from the runtime's latest check, which may detect it before a write fails
        self._is_quorum_full = False  # every majority includes a worker whose disk is full
        self._has_ended = False

        self._now = 0.0
        self._wall_ms = 0
        self._committed_at = 0.0  # when the commit size last advanced or was equal to the tip
        self._is_batch_deferred = False  # see Submit.has_more
        self._commit_unsent_since = NEVER  # since when a new commit size has been waiting to be sent
        self._hand_over_at = NEVER  # when to attempt a switchover if the disk is still full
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
            Expired: lambda _: [],  # only workers install a log base
            RootRead: lambda event: self._replication.root_read(event) + self._advance(),
            IdsFound: self._ids_found,
            ContentRead: self._content_read,
            ReadFailed: lambda event: self.posts.read_failed(event.ticket, event.text, in_record=event.in_record),
            StoreFailed: self._store_failed,
            Confirm: self._confirm,
            Reconfigured: self._reconfigured,
            Switchover: self._start_switchover,
            Promote: self._promote,
            PromiseStored: lambda _: [],  # Opening handles this event and the next
            TailDropped: lambda _: [],
            Unfit: self._set_unfit,
            Observed: self._observe,
            RolledBack: lambda event: self._resign(event.text, gave_up=False),
        }

    def start(self, *, now: float, wall_ms: int) -> list[Effect]:
        """Return the initial effects, which store this node's promise for its new epoch."""
        self._now = now
        self._wall_ms = wall_ms
        effects = self._opening.start(now) if self._opening else []
        self._watchdog.start(self._opening, now)
        return effects

    def step(self, event: Event, *, now: float, wall_ms: int) -> list[Effect]:
        """Handle an event and return its effects.

        ``now`` is the monotonic time in seconds. ``wall_ms`` is the wall clock time used to timestamp new records.
        """
        self._now = now
        self._wall_ms = wall_ms
        # Check deadlines first, because a process that was paused must not trust frames sent before the pause.
        if now >= self._watchdog.check_at:
            effects = self._check_deadlines(event)
            if effects:
                return effects
        effects = self._handlers[type(event)](event)
        if self._has_ended:
            return effects
        if self._opening is not None:
            return effects + self._open(self._opening, event)

        # Many kinds of event can unblock the following steps, so attempt them after every event.
        self._shrink_backlog()
        self._is_batch_deferred = self.posts.has_more and self.posts.queued and isinstance(event, Submit | IdsFound)
        if self.posts.queued and not self._is_batch_deferred:
            self._build_batches(effects)
        if self.posts.queued and self.state is State.READ_ONLY:  # admitted before the disk was full
            effects += self._reject_queued(self._full_error())
        if self._switchover is not None:
            effects += self._advance_switchover(self._switchover)
        elif self._next_voters:
            effects += self._take_next_voters()
        return effects

    def wake_at(self) -> float:
        """Return when the next :class:`Tick` is due."""
        return min(
            self.posts.next_deadline(),
            self._now if self._is_batch_deferred else NEVER,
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
        """Pass an event to ``opening`` and act on the result.

        The master may keep waiting, start accepting posts, retry with a new epoch, or step down.
        """
        effects = opening.step(event, self._now)
        if self._writes.no_space:
            self.detail = f"waiting for free space on this node's disk: {self._writes.no_space}"
        else:
            self.detail = opening.detail
        if opening.must_restart:
            return effects + self._step_down("a recovering voter has reconnected", opening.lead)
        if text := opening.cannot_fetch:
            log_event = LogEvent("error", "leadership_abandoned", text, {"epoch": self.epoch})
            return [*effects, log_event, *self._resign(text, gave_up=True)]
        if not opening.is_open:
            return effects
        self._opening = None
        self._watchdog.reschedule(self._opening)
        return effects + self._advance() + self._set_state(State.OPEN, f"epoch {self.epoch}")

    def _append_fetched(self, batch: Batch) -> StoreBatch:
        """Verify and append a batch fetched from a worker while opening the epoch. Raises PeerError."""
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
                "epoch", f"fetched a batch from epoch {batch.epoch}, but epoch {self.epoch} has not started yet"
            )
        log.received(append, tree)
        self.posts.ids.fetched(append.ids)
        return StoreBatch(append, log.commit_size)

    def _append_first(self, lists: EpochLists) -> list[Effect]:
        """Append the epoch's first record, which lists its voters and precedes all its posts.

        Opening calls this once it has the required promises and the most recent log.
        """
        payload = lists.encode()
        messages = Messages([epoch_record_id(self.epoch)], [payload], [], len(payload))
        effects = self._append([Part(messages, f"node:{self.settings.node}")], lists)
        self.posts.next_offset = self.log.tip
        return effects

    # --- posts -------------------------------------------------------------------------------------

    def _submit(self, event: Submit) -> list[Effect]:
        """Reject a client's post or pass it to admission."""
        error = self._rejection()
        if error is None and not event.uses_reserve:
            error = self._no_space_for(event)
        if error is None and event.nodes > self.settings.voters:
            error = Unavailable(
                f"cannot meet the write concern: only {self.settings.voters} nodes can vote "
                "until the new voters are in sync"
            )
        if error is not None:
            return [Respond(event.ticket, FrameResult(error=error))]
        return self.posts.submit(event, stored_size=self.log.stored_size)

    def _no_space_for(self, post: Submit) -> ServiceError | None:
        """Return an error if a post would use the disk reserve (:mod:`replicad.storage.reserve`)."""
        if self._is_disk_full:
            self._hand_over_at = min(self._hand_over_at, self._now + self.settings.failover_s)
            return self._full_error()
        if self._is_quorum_full and post.nodes >= self.settings.commit_quorum:
            return StorageFull("too many workers' disks are full; posts are rejected until space is freed")
        return None

    def _ids_found(self, event: IdsFound) -> list[Effect]:
        """Resume a post's duplicate check with the result of the ID lookup.

        The post may complete immediately, because the records that it duplicates may already meet its write concern.
        """
        effects = self.posts.ids_found(event.ticket, event.offsets, stored_size=self.log.stored_size)
        return effects + self._respond_to_posts()

    def _content_read(self, event: ContentRead) -> list[Effect]:
        """Resume a post's duplicate check with the stored records that match its IDs."""
        effects = self.posts.content_read(event.ticket, event.contents, stored_size=self.log.stored_size)
        return effects + self._respond_to_posts()

    def _rejection(self) -> ServiceError | None:
        """Return the error with which posts are currently rejected, or None if they are accepted."""
        if self.state is State.OPEN:
            if self.settings.min_nodes == 1 or self.reachable >= self.settings.min_nodes:
                return None
            return Unavailable(
                f"only {self.reachable} voters are reachable, but min_nodes is {self.settings.min_nodes}"
            )
        if self.state is State.READ_ONLY:
            return self._full_error()
        if self.state is State.HANDING_OVER:
            return Unavailable(self.detail, retry_after_s=_RETRY_IN_SWITCHOVER_S)
        if self.state is State.OPENING:
            return Unavailable(
                f"the master is opening epoch {self.epoch}: {self.detail}", retry_after_s=_RETRY_FOR_NEW_MASTER_S
            )
        return Unavailable(f"this master has stepped down: {self.detail}")

    def _full_error(self) -> ServiceError:
        """Return the error for a post while this node's disk is full."""
        if self.successor:  # clients retry the post, so they see only a pause
            return Unavailable(
                "the master's disk is full; another node is taking over", retry_after_s=_RETRY_FOR_NEW_MASTER_S
            )
        return StorageFull("the master's disk is full; posts are rejected until space is freed")

    # --- availability ------------------------------------------------------------------------------

    @property
    def reachable(self) -> int:
        """The number of reachable voters, including this node."""
        return 1 + sum(worker.is_reachable for worker in self._replication.voting)

    @property
    def majority_heard_at(self) -> float:
        """The latest time since which a majority of the voters has been in contact."""
        return self._replication.majority_heard_at()

    @property
    def obstacle(self) -> Obstacle | None:
        """Why a post with the default write concern cannot currently commit, or None if it can.

        This is the single source of truth for status, probes, metrics and heartbeats.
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
        """The number of voters, including this node, that can store a new record within the post timeout."""
        return 1 + sum(worker.is_storing for worker in self._replication.voting)

    @property
    def has_majority(self) -> bool:
        """Whether the epoch is open and a majority of voters can store new records within the post timeout."""
        return self.state not in (State.OPENING, State.DEPOSED) and self._storing_voters >= self.settings.commit_quorum

    @property
    def spare(self) -> int:
        """The number of additional voters that can fail before the cluster stops accepting posts.

        The value is negative if there are already too few voters for the default write concern.
        """
        settings = self.settings
        voting = self._replication.voting
        needed = settings.needed_voters
        if self._storing_voters < needed:
            return self._storing_voters - needed
        # A lagging worker still helps to commit, but adds no fault tolerance: after a failure, posts would have to wait
        # for it.
        ready = [worker for worker in voting if worker.is_ready]
        if not settings.elects:
            return max(0, 1 + len(ready) - needed)
        observed = self._observed
        if self._next_voters or any(observed.differs(worker.name) for worker in voting):
            return 0  # the next election will use different rules
        names = [worker.name for worker in ready]
        candidates = switchover.able_to_lead(settings, ready, observed)
        reaches = [1 + len(observed.reached_by(candidate.name, names)) for candidate in candidates]
        return survivable_failures(reaches, quorum=settings.commit_quorum, needed=needed)

    def lag_s(self, worker: WorkerProgress) -> float:
        """Return how long the worker's oldest unacknowledged record has been in this master's log."""
        return self._replication.lag_s(worker, self._now)

    # --- batches -----------------------------------------------------------------------------------

    def _shrink_backlog(self) -> None:
        """Release records from the backlog so that their authors can post more (:mod:`replicad.core.backlog`).

        Records are normally released when they commit. If commits have stalled, records are released as soon as they
        are stored locally, so that posts with a write concern below a majority can proceed. Lagging workers alone do
        not count as a stall; otherwise a writer could escape the backlog limit by making the workers lag.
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
        """Build batches from the queued messages and append the resulting effects to ``effects``.

        Stops when ``unstored_batches`` batches are waiting to be written to disk.
        """
        settings = self.settings
        while self.posts.queued and len(self._writes.batches) < settings.unstored_batches and self.state is State.OPEN:
            parts = self.posts.take(
                max_bytes=settings.batch_bytes, max_records=settings.batch_records, tip=self.log.tip
            )
            effects += self._append(parts)

    def _append(self, parts: list[Part], lists: EpochLists | None = None) -> list[Effect]:
        """Sign a batch, then write it to disk and send it to the workers in parallel."""
        log = self.log
        append = self._sealer.seal(parts, tree=log.tree, epoch=self.epoch, time_ms=self._wall_ms, lists=lists)
        log.appended(append, log.tree)
        self._replication.appended(self._now)
        self._writes.add(append, self._now)
        self._commit_unsent_since = NEVER  # this batch carries the commit size to the workers
        return [StoreBatch(append, log.commit_size), *self._replication.feed()]

    # --- disk and commit ---------------------------------------------------------------------------

    def _stored(self, event: Stored) -> list[Effect]:
        """Resume the work that was waiting for a local write: duplicate checks, responses and worker catch-up."""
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
        """Advance the commit size if the epoch is open, and respond to the posts and reads that are now satisfied."""
        if self._opening is not None:  # rule 2: no record from this epoch has reached a majority yet
            return []
        sizes = self._replication.sizes()
        size = sizes[self.settings.commit_quorum - 1]  # the size stored by a majority
        if size > self.log.commit_size:
            self.log.commit(size)
            self._committed_at = self._now
            self._commit_unsent_since = min(self._commit_unsent_since, self._now)
        effects = self.posts.reached(sizes) + self._replication.admit(self._now)
        if self._read_index:
            effects += self._read_index.confirm(self._replication.confirmed_probe())
        return effects

    def _respond_to_posts(self) -> list[Effect]:
        """Respond to the posts whose write concern is met."""
        return self.posts.reached(self._replication.sizes())

    def _reject_queued(self, error: ServiceError) -> list[Effect]:
        """Reject the queued messages, then respond to any posts whose remaining messages meet their write concern."""
        return self.posts.reject_queued(error, tip=self.log.tip) + self._respond_to_posts()

    def _dropped(self, event: Dropped) -> list[Effect]:
        """Forget the records that retention deleted, so that their IDs can be reused."""
        self.log.dropped(event.begin)
        self.posts.ids.dropped(event.begin)
        return []

    def _set_unfit(self, event: Unfit) -> list[Effect]:
        """Record whether an :class:`Unfit` event reports a full disk, and if so, reject the unbatched posts.

        The event can also report corruption, which the master ignores because it can still serve its intact records.
        """
        was_full = self._is_disk_full
        self._is_disk_full = event.no_space
        if not event.no_space and not self._writes.no_space:
            self._hand_over_at = NEVER
        if was_full or not event.no_space or self.state is not State.OPEN:
            return []
        error = self._full_error()
        self.posts.reject_undecided(error)
        return self._reject_queued(error)

    def _observe(self, event: Observed) -> list[Effect]:
        """Apply the nodes' latest health reports."""
        self._observed = event
        for worker in self.workers.values():
            worker.disk = event.disk_of(worker.name)
            worker.expired = event.has_expired(worker.name)
        full_workers = sum(worker.disk == DiskState.FULL for worker in self._replication.voting)
        self._is_quorum_full = self.settings.voters - full_workers < self.settings.commit_quorum
        return []

    def _store_failed(self, event: StoreFailed) -> list[Effect]:
        """Handle a write that failed because the disk is full.

        Queued posts are rejected. Existing batches are kept and retried, because workers may already have stored them.
        """
        if not self._writes.batches:
            return []  # these records were fetched by Opening, which handles the failure
        self._writes.retry_at = self._now + self.settings.retry_store_s
        if self._writes.no_space:
            return []  # a failed retry changes nothing
        self._writes.no_space = event.text
        self._hand_over_at = self._now + self.settings.failover_s
        if self.state is State.OPENING:
            text = f"epoch {self.epoch} is waiting for free space on this node's disk: {event.text}"
            return [LogEvent("error", "disk_full", text, {"epoch": self.epoch})]
        effects = self._reject_queued(self._full_error())
        if self.state is State.OPEN:
            effects += self._set_state(State.READ_ONLY, event.text)
        return effects

    # --- other nodes -------------------------------------------------------------------------------

    def _frame(self, event: FrameArrived) -> list[Effect]:
        """Handle a frame, which may be a response from a worker or a request on an incoming stream."""
        frame = event.frame
        worker = self.workers.get(event.peer)
        if worker is None:
            return self._incoming_frame(event.peer, frame) if isinstance(frame, PreVote | Prepare) else []
        if worker.phase is Phase.DOWN or isinstance(frame, PreVoteReply):
            return []  # a late frame from a closed session, or the reply to the stream's initial PreVote
        if isinstance(frame, Refused):
            return self._rejected(worker, frame)
        worker.heard(self._now)
        effects = self._replication.frame(worker, frame)  # type: ignore[arg-type]
        if worker.lag is not Lag.IN_TIME:  # detect that it has caught up without waiting for the next tick
            effects += self._replication.update_lag(worker, self._now)
        return effects + self._advance()

    def _rejected(self, worker: WorkerProgress, frame: Refused) -> list[Effect]:
        """Handle a worker's rejection: step down if this epoch is outdated; otherwise reconnect."""
        worker.fault = frame.text
        worker.unfit = frame.reason == "full"
        fields: dict[str, object] = {"peer": worker.name, "reason": frame.reason}
        effects: list[Effect] = [LogEvent("warning", "refused", f"rejected by {worker.name}: {frame.text}", fields)]
        if frame.reason == "epoch" and frame.promised_epoch >= self.epoch:
            return effects + self._superseded(frame.promised_epoch, frame.promised_to)
        if self._switchover is not None and self._switchover.to == worker.name:
            effects += self._end_switchover(self._switchover, f"rejected by {worker.name}: {frame.text}")
        return [*effects, Hangup(worker.name, frame.reason)]

    def _incoming_frame(self, peer: str, frame: PreVote | Prepare) -> list[Effect]:
        """Respond on an incoming stream to a node that is looking for a master (PreVote) or campaigning (Prepare)."""
        settings = self.settings
        node = settings.node
        if rejection := election_rules.caller_rejection(settings, self.log, frame):
            return [Send(peer, rejection), Hangup(peer, rejection.reason)]
        if isinstance(frame, PreVote):
            self.workers[frame.node].pre_vote_arrived(self._now)
            reply = election_rules.pre_vote_reply(settings, self.log, self._now, epoch=self.epoch, promised_to=node)
            # The switchover target campaigns once it sees that this node no longer claims leadership.
            is_target = (
                self._switchover is not None and self._switchover.is_requested and self._switchover.to == frame.node
            )
            leads = self._opening is None and not is_target
            return [Send(peer, replace(reply, leads=leads, asked_ms=frame.uptime_ms))]
        if fault := election_rules.epoch_rejection(frame, epoch=self.epoch, promised_to=node):
            return [Send(peer, Refused("epoch", fault, self.epoch, node)), Hangup(peer, "epoch")]
        # Only a worker can promise. Step down, so that this node is a worker when the new master reconnects.
        return [Hangup(peer, "busy"), *self._superseded(frame.epoch, frame.master)]

    # --- the end of an epoch -----------------------------------------------------------------------

    def _check_deadlines(self, event: Event) -> list[Effect]:
        """If a deadline has passed, reject ``event`` and step down so that another node can take over."""
        missed = self._watchdog.check(self._opening, self._now, detail=self.detail)
        if missed is None:
            return []
        log_event = LogEvent("warning", missed.event, missed.text, {"epoch": self.epoch})
        effects = self._resign(missed.text, gave_up=missed.gave_up)
        follow = effects.pop()  # must remain the last effect
        if isinstance(event, _REQUESTS):
            effects += self._handlers[type(event)](event)  # now DEPOSED, so the handler responds with an error
        elif isinstance(event, FrameArrived) and isinstance(event.frame, Prepare):
            effects.append(Hangup(event.peer, "busy"))  # the new master will reconnect and find a worker
        return [log_event, *effects, follow]

    def _superseded(self, epoch: int, master: str) -> list[Effect]:
        """Step down because a peer has promised ``epoch``, which is equal to or higher than this master's epoch.

        If ``epoch`` is higher and was promised to another node, follow that node (``master``). Otherwise this node
        promises the epoch to itself, so that it can campaign for a higher one later.
        """
        if epoch > self.epoch and master not in ("", self.settings.node):
            text = f"this master's epoch {self.epoch} is superseded: epoch {epoch} is promised to {master}"
            return self._step_down(text, Follow(epoch, master, text))
        text = f"a node has promised epoch {epoch} and cannot accept this master's epoch {self.epoch}"
        return self._step_down(text, Follow(epoch, self.settings.node, text))

    @property
    def has_whole_majority(self) -> bool:
        """Whether the epoch is open and, as far as this node knows, a majority of voters is recovered."""
        whole = 1 + sum(not worker.partial for worker in self._replication.voting)
        return self.state is not State.OPENING and whole >= self.settings.commit_quorum

    def _promote(self, event: Promote) -> list[Effect]:
        """Handle an operator's promotion of a node that is already the master.

        The request is ignored unless the operator accepts data loss and so many voters have lost their disks that the
        master cannot continue. In that case, the master opens a new epoch.
        """
        is_accepted_already = self._opening is not None and self._opening.lead.accept_data_loss
        if not event.accept_data_loss or self.has_whole_majority or is_accepted_already:
            return []
        voters = self._next_voters or self.settings.voter_list
        return self._step_down("an operator accepted data loss", Lead(self.epoch, voters, accept_data_loss=True))

    def _take_next_voters(self) -> list[Effect]:
        """Complete a membership change by opening a new epoch once a majority of the new voters is in sync."""
        ready = [self.settings.node, *(worker.name for worker in self.workers.values() if worker.is_ready)]
        if not has_majority(self._next_voters, ready) or self.state is not State.OPEN:
            return []
        return self._step_down("the new voters are in sync", Lead(self.epoch, self._next_voters))

    def _resign(self, text: str, *, gave_up: bool) -> list[Effect]:
        """Step down voluntarily. If ``gave_up`` is set, this node ranks last in the next election."""
        return self._step_down(text, Follow(self.epoch, self.settings.node, text, gave_up))

    def _step_down(self, text: str, role_change: Follow | Lead) -> list[Effect]:
        """Terminate this state machine and fail all pending posts. Posts already batched have an unknown outcome.

        ``role_change`` is the last effect. The runtime then starts a Worker for Follow, or a new Master for Lead.
        """
        state = State.DEPOSED if isinstance(role_change, Follow) else State.OPENING
        effects = self.posts.reject_queued(Unavailable(text), tip=self.log.tip)
        effects += self.posts.abandon(OutcomeUnknown(f"{text}; look up the post's outcome by ID"))
        effects += self._read_index.abandon(text)
        if self._switchover is not None:
            next_master = role_change.master if isinstance(role_change, Follow) else ""
            effects.append(self._switchover.ended(next_master, text))
        self._switchover = None
        self._has_ended = True
        effects += self._set_state(state, text, level="warning")
        effects += [Hangup(worker.name, state.value) for worker in self.workers.values()]
        return [*effects, replace(role_change, stepped_down_at=self._step_down_policy.stepped_down_at)]

    # --- switchover --------------------------------------------------------------------------------

    @property
    def successor(self) -> str:
        """The worker that would take over if this master stopped now, or "" if there is none."""
        is_open = self.state in (State.OPEN, State.READ_ONLY)
        return switchover.successor(self.settings, self._replication.voting, self._observed) if is_open else ""

    @property
    def switchover_target(self) -> str:
        """The current default target for a switchover, or "" if there is none."""
        return self.successor or switchover.best(self.settings, self._replication.voting)

    def _hand_over(self) -> list[Effect]:
        """Start a switchover because the disk remains full. Do nothing if no worker is able to take over."""
        self._hand_over_at = self._now + 2 * self.settings.failover_s  # the next attempt, if this one fails
        to = self.successor
        if not to:
            return []
        text = f"switching over to {to} because this node's disk is full"
        log_event = LogEvent("warning", "automatic_switchover", text, {"peer": to})
        return [log_event, *self._start_switchover(Switchover(NO_TICKET, to, self._now + self.settings.failover_s))]

    def _step_down_if_faulty(self) -> list[Effect]:
        """Hand over or step down if a change of master would resolve one of this node's faults."""
        decision = self._step_down_policy.decide(self.settings, self._replication.voting, self._observed, self._now)
        if decision is None:
            return []
        if decision.to:
            text = f"{self.settings.node} is handing over to {decision.to} because {decision.why}"
            request = Switchover(NO_TICKET, decision.to, self._now + self.settings.failover_s)
            effects = self._start_switchover(request, is_for_fault=True)
        else:
            text = f"{self.settings.node} is stepping down because {decision.why}"
            effects = self._resign(text, gave_up=True)
        return [LogEvent("warning", "giving_way", text, {"epoch": self.epoch}), *effects]

    def _start_switchover(self, event: Switchover, *, is_for_fault: bool = False) -> list[Effect]:
        """Start a switchover, rejecting posts until the target becomes master or the switchover fails.

        :meth:`_advance_switchover` drives the remaining steps. The switchover succeeds in :meth:`_superseded`, when
        this node learns of the target's higher epoch.
        """
        if self.state not in (State.OPEN, State.READ_ONLY):
            error = Unavailable(f"{self.settings.node} is not an active master ({self.state.value}): {self.detail}")
            return [SwitchoverEnded(event.ticket, "", error)]
        to = switchover.choose(event.to or self.successor, self.settings, self._replication.voting, tip=self.log.tip)
        if isinstance(to, ServiceError):
            return [SwitchoverEnded(event.ticket, "", to)]
        self._switchover = OngoingSwitchover(event.ticket, to, event.deadline, is_for_fault)
        return self._set_state(State.HANDING_OVER, f"switchover to {to} in progress")

    def _advance_switchover(self, ongoing: OngoingSwitchover) -> list[Effect]:
        """Take the next step of a switchover. Called after each event."""
        effects: list[Effect] = []
        if self.posts.queued:
            effects += self._reject_queued(Unavailable(self.detail, retry_after_s=_RETRY_IN_SWITCHOVER_S))
        worker = self.workers[ongoing.to]
        if why := ongoing.check(worker, self._now):
            return effects + self._end_switchover(ongoing, why)
        if ongoing.is_requested or worker.acked_size != self.log.tip or self._must_drain_posts():
            return effects
        effects.append(ongoing.request(worker, self.epoch))
        if ongoing.is_for_fault and not self._observed.reached_by(ongoing.to, [self.settings.node]):
            # The target cannot reach this node for confirmation, so it will campaign only once no node is in contact
            # with a master.
            effects += self._resign(f"{ongoing.to} is taking over but cannot reach this node", gave_up=True)
        return effects

    def _must_drain_posts(self) -> bool:
        """Return whether the switchover should wait for in-flight posts to commit and be acknowledged.

        The switchover does not wait for posts that are held up by a slow or full local disk, because the target node
        already has their records and the clients will retry.
        """
        if self._observed.disk_of(self.settings.node) in (DiskState.SLOW, DiskState.STALLED):
            return False
        attainable_size = self.log.stored_size if self._writes.no_space else self.log.tip
        return self.log.commit_size != attainable_size

    def _end_switchover(self, ongoing: OngoingSwitchover, why: str) -> list[Effect]:
        """Abort a failed switchover and resume as master."""
        state = State.READ_ONLY if self._writes.no_space else State.OPEN
        self._switchover = None
        error = Unavailable(f"{why}; {self.settings.node} is still the master")
        changed = self._set_state(state, f"epoch {self.epoch}; switchover failed: {why}", level="warning")
        return [SwitchoverEnded(ongoing.ticket, "", error), *changed]

    # --- time --------------------------------------------------------------------------------------

    def _tick(self, _: Tick) -> list[Effect]:
        """Run the timers listed in :meth:`wake_at` that are due."""
        now = self._now
        settings = self.settings
        effects = self.posts.expired(now, self._replication.sizes())
        effects += self._read_index.expired(now, settings.unhealthy_s)
        if now >= self._writes.retry_at:
            effects += self._writes.retry(self.log.commit_size)
        if now >= self._hand_over_at:
            effects += self._hand_over()
        # A new commit size normally travels with the next batch. If there is none, send it in a heartbeat so that
        # readers on the workers see the records.
        announce = now >= self._commit_unsent_since + settings.announce_s
        if announce:
            self._commit_unsent_since = NEVER
        effects += self._replication.tick(now, announce=announce)
        if self.state is State.OPEN:
            effects += self._step_down_if_faulty()
        return effects

    # --- linearizable reads ------------------------------------------------------------------------

    def _confirm(self, event: Confirm) -> list[Effect]:
        """Probe the workers to confirm that this node is still the master.

        :meth:`_advance` confirms the read once a majority has echoed the probe number in an Ack.
        """
        if self.state not in (State.OPEN, State.READ_ONLY):
            return [Confirmed(event.ticket, self._rejection())]
        if event.epoch == self.epoch and self._replication.is_majority_with(event.follower):
            return [Confirmed(event.ticket, None)]
        probes = self._replication.send_probe(self._now)
        self._read_index.add(event.ticket, probe=self._replication.probe, now=self._now)
        return probes + self._advance()

    # --- settings and state ------------------------------------------------------------------------

    def _reconfigured(self, event: Reconfigured) -> list[Effect]:
        """Apply a reloaded config without changing the current epoch's voters."""
        configured_voters = self._next_voters or self.settings.voter_list
        invariant(
            event.settings.workers == self.settings.workers and event.settings.voter_list == configured_voters,
            "the node list changed during a reload, but such a change requires a restart",
        )
        self.settings = event.settings.with_voters(self.settings.voter_list)
        self._keyring = event.keyring
        self._replication.reconfigure(self.settings)
        self._watchdog.reschedule(self._opening)
        if event.sealer is not None:
            self._sealer = event.sealer  # applies to new batches; existing ones keep their signatures
        self.posts.waiting_frames = event.settings.waiting_frames
        return []

    def _set_state(self, state: State, detail: str, *, level: str = "info") -> list[Effect]:
        """Change state and return the effects that report and log the change."""
        self.state = state
        self.detail = detail
        fields: dict[str, object] = {"epoch": self.epoch, "size": self.log.tip, "commit_size": self.log.commit_size}
        return [StateChanged(state, detail), LogEvent(level, state.value, detail, fields)]
