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
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import replace

from replicad.core import election_rules, switchover
from replicad.core.admission import Posts
from replicad.core.effects import (
    Answer,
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
    Note,
    Obstacle,
    PeerDown,
    PeerUp,
    PromiseStored,
    Promote,
    ReadFailed,
    Reconfigured,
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
from replicad.core.giving_way import GivingWay
from replicad.core.health import DiskState, Observed
from replicad.core.messages import (
    Prepare,
    PreVote,
    PreVoteReply,
    Refused,
    TimeoutNow,
)
from replicad.core.opening import Opening
from replicad.core.ownlog import OwnLog
from replicad.core.progress import Lag, Phase, Progress
from replicad.core.read_index import ReadIndex
from replicad.core.replication import Replication
from replicad.core.settings import CoreSettings
from replicad.core.switchover import OngoingSwitchover
from replicad.errors import OutcomeUnknown, PeerError, ServiceError, StorageFull, Unavailable, invariant
from replicad.log.batch import Append, Batch
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring
from replicad.log.record import Messages, epoch_record_id
from replicad.log.results import FrameResult
from replicad.log.seal import Part, Sealer
from replicad.log.state import StoreState
from replicad.log.voters import HISTORY_BYTES, EpochLists, has_majority

_REQUESTS = (Submit, Confirm, Switchover)  # each needs an answer
HUNG_DISK_TIMEOUTS = 4  # the disk counts as hung if a write takes this many times `failover_s`


class Master:
    """The master's state machine. ``_unstored`` holds the appended batches that are not on disk yet, in order."""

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
        self._next_voters = settings.voter_list if settings.voter_list != lead.voters else ()
        self.state = State.OPENING
        self.detail = "starting"
        self.epoch = max(start.promised_epoch, start.last_epoch, lead.above_epoch) + 1
        self.log = OwnLog.restore(start, settings.cache_bytes)
        self.posts = Posts(
            next_offset=start.tree.size,
            recent_ids=settings.recent_ids,
            greatest_id=start.greatest_id,
            waiting_frames=settings.waiting_frames,
        )
        self._replication = Replication(self.settings, self.log, self.epoch, can_commit=lambda: not self.obstacle)
        self.workers = self._replication.workers
        self._sealer, self._keyring = sealer, keyring
        self._opening: Opening | None = Opening(
            self._replication,
            lead,
            append_fetched=self._append_fetched,
            append_first=self._append_first,
            new_history=lambda: self._sealer.random_bytes(HISTORY_BYTES).hex(),
        )
        self._unstored: deque[Append] = deque()
        self._disk_progress_at = 0.0  # when the current write began
        self._no_space = ""  # the disk's error, while batches wait for free space
        self._is_disk_full = False  # from the runtime's latest check
        self._retry_store_at = self._hand_over_at = float("inf")
        self._commit_unsent_since = float("inf")  # since when the workers have not been sent the current commit size
        self._gather_until = float("inf")  # the next batch waits for an expected post until then; inf: it does not wait
        self._read_index = ReadIndex()
        self._switchover: OngoingSwitchover | None = None
        self._observed, self._giving_way = Observed(), GivingWay(lead.gave_way_at)
        self._now, self._wall_ms = 0.0, 0
        self._began = self._check_at = 0.0
        self._committed_at = 0.0  # when the commit size last rose, or all records were committed
        self._has_ended = False
        self._handlers: dict[type, Callable[..., list[Effect]]] = {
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
            ReadFailed: lambda event: self.posts.read_failed(event.ticket, event.text),
            StoreFailed: self._store_failed,
            Confirm: self._confirm,
            Reconfigured: self._reconfigured,
            Switchover: self._start_switchover,
            Promote: self._promote,
            PromiseStored: lambda _: [],  # for the opening
            TailDropped: lambda _: [],  # for the opening
            Unfit: self._set_unfit,
            Observed: self._observe,
        }

    def start(self, *, now: float, wall_ms: int) -> list[Effect]:
        """Return the first effects: promise a new epoch to this node."""
        self._now, self._wall_ms, self._began = now, wall_ms, now
        effects = self._opening.start(now) if self._opening else []
        self._check_at = min(self._deadlines().values())
        return effects

    def step(self, event: Event, *, now: float, wall_ms: int) -> list[Effect]:
        """Return the effects of an event. ``now`` is monotonic, in seconds; ``wall_ms`` is the time for new records."""
        self._now, self._wall_ms = now, wall_ms
        # Before the event: a process that was paused must not trust frames from before the pause.
        if now >= self._check_at and (effects := self._check_deadlines(event)):
            return effects
        effects = self._handlers[type(event)](event)
        if self._has_ended:
            return effects
        if self._opening is not None:
            return effects + self._open(self._opening, event)
        self._shrink_backlog()
        if self._gather_until <= now:
            self._gather_until = float("inf")
        if self.posts.queued and self._gather_until == float("inf"):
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
            self._retry_store_at,
            self._hand_over_at,
            self._commit_unsent_since + self.settings.announce_s,
            self._read_index.next_deadline(self.settings.unhealthy_s),
            self._check_at,
            self._replication.wake_at(),
            self._switchover.deadline if self._switchover else float("inf"),
        )

    # --- opening -----------------------------------------------------------------------------------

    def _open(self, opening: Opening, event: Event) -> list[Effect]:
        effects = opening.step(event, self._now)
        self.detail = (
            f"waiting for free space on this node's disk: {self._no_space}" if self._no_space else opening.detail
        )
        if opening.must_restart:
            return effects + self._step_down("a voter with a new data directory has reconnected", opening.lead)
        if text := opening.cannot_fetch:
            note = Note("error", "leadership_abandoned", text, {"epoch": self.epoch})
            return [*effects, note, *self._step_down(text, Follow(self.epoch, self.settings.node, text, gave_up=True))]
        if not opening.is_open:
            return effects
        self._opening = None
        self._check_at = min(self._deadlines().values())
        return effects + self._advance() + self._set_state(State.OPEN, f"epoch {self.epoch}")

    def _append_fetched(self, batch: Batch) -> StoreBatch:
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
        payload = lists.encode()
        messages = Messages([epoch_record_id(self.epoch)], [payload], [], len(payload))
        effects = self._append([Part(messages, f"node:{self.settings.node}")], lists)
        self.posts.next_offset = self.log.tip
        return effects

    # --- posts -------------------------------------------------------------------------------------

    def _submit(self, event: Submit) -> list[Effect]:
        error = self._refusal()
        if error is None and event.nodes > self.settings.voters:
            error = Unavailable(f"only {self.settings.voters} nodes have a vote until the new voters are in sync")
        if error is not None:
            return [Answer(event.ticket, FrameResult(error=error))]
        self._gather_until = min(self._gather_until, event.more_until)
        return self.posts.submit(event, stored_size=self.log.stored_size)

    def _ids_found(self, event: IdsFound) -> list[Effect]:
        found = self.posts.ids_found(event.ticket, event.offsets, stored_size=self.log.stored_size)
        return found + self._reached()

    def _content_read(self, event: ContentRead) -> list[Effect]:
        read = self.posts.content_read(event.ticket, event.contents, stored_size=self.log.stored_size)
        return read + self._reached()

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
            return Unavailable(self.detail, retry_after_s=0.02)
        if self.state is State.OPENING:
            return Unavailable(f"the master is opening epoch {self.epoch}: {self.detail}", retry_after_s=0.2)
        return Unavailable(f"this master is deposed: {self.detail}")

    def _full_error(self) -> ServiceError:
        if self.successor:  # clients retry the post, so they see only a pause
            return Unavailable("the master's disk is full; another node takes over", retry_after_s=0.2)
        return StorageFull("the master's disk is full; it accepts posts again when there is free space")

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
        write_s = self._now - self._disk_progress_at if self._unstored else 0.0
        if self._observed.disk_of(settings.node) == DiskState.STALLED or write_s >= settings.stalled_s:
            return Obstacle.DISK_STALLED
        if self.reachable < settings.min_nodes:
            return Obstacle.MIN_NODES
        if not self.has_majority:
            return Obstacle.NO_MAJORITY
        return Obstacle.WRITE_CONCERN if self._storing < settings.default_nodes else None

    @property
    def _storing(self) -> int:
        return 1 + sum(worker.is_storing for worker in self._replication.voting)

    @property
    def has_majority(self) -> bool:
        """Whether the epoch is open, and a majority stores its records in time."""
        return self.state not in (State.OPENING, State.DEPOSED) and self._storing >= self.settings.commit_quorum

    @property
    def spare(self) -> int:
        """How many more voters may fail before a default post cannot commit; negative if it cannot now."""
        settings, voting = self.settings, self._replication.voting
        needed = max(settings.commit_quorum, settings.min_nodes, min(settings.default_nodes, settings.voters))
        if self._storing < needed:
            return self._storing - needed
        if settings.elects and not switchover.successor(settings, voting, self._observed):
            return 0  # this node may not fail
        return max(0, 1 + sum(worker.is_ready for worker in voting) - needed)

    def lag_s(self, worker: Progress) -> float:
        """Return for how long this master has had the oldest record that the worker has not acknowledged."""
        return self._replication.lag_s(worker, self._now)

    def _shrink_backlog(self) -> None:
        """Count records for their authors until they are committed or, if no commit is in sight, stored here.

        The workers' lag alone must not end the count: a writer could then cause it, and run ahead without a limit.
        """
        log, settings = self.log, self.settings
        if log.commit_size == log.tip:
            self._committed_at = self._now
        if not self.posts.backlog.cost.total:
            return
        is_stuck = self._now >= self._committed_at + settings.unhealthy_s or self.reachable < settings.commit_quorum
        self.posts.backlog.committed(log.stored_size if is_stuck else log.commit_size, self._now)

    def _build_batches(self, effects: list[Effect]) -> None:
        """Build batches from queued messages, until the limit of unstored batches is reached."""
        settings = self.settings
        while self.posts.queued and len(self._unstored) < settings.unstored_batches and self.state is State.OPEN:
            parts = self.posts.take(
                max_bytes=settings.batch_bytes, max_records=settings.batch_records, tip=self.log.tip
            )
            effects += self._append(parts)

    def _append(self, parts: list[Part], lists: EpochLists | None = None) -> list[Effect]:
        log = self.log
        append = self._sealer.seal(parts, tree=log.tree, epoch=self.epoch, time_ms=self._wall_ms, lists=lists)
        log.appended(append, log.tree)
        self._replication.appended(self._now)
        if not self._unstored:
            self._disk_progress_at = self._now
        self._unstored.append(append)
        self._commit_unsent_since = float("inf")  # this batch sends the commit size to the workers
        return [StoreBatch(append, log.commit_size), *self._replication.feed()]

    # --- disk and commit ---------------------------------------------------------------------------

    def _stored(self, event: Stored) -> list[Effect]:
        self.log.stored(event.size)
        self._disk_progress_at = self._now
        while self._unstored and self._unstored[0].batch.end <= event.size:
            self._unstored.popleft()
        effects: list[Effect] = []
        if self._no_space and not self._unstored:
            self._no_space, self._retry_store_at, self._hand_over_at = "", float("inf"), float("inf")
            if self.state is State.READ_ONLY:
                effects += self._set_state(State.OPEN, f"epoch {self.epoch}; the disk has free space again")
        return effects + self.posts.stored(event.size) + self._advance() + self._replication.feed()

    def nodes_with(self, size: int) -> int:
        """Return how many voters are known to have the log up to ``size`` on disk."""
        return sum(each >= size for each in self._replication.sizes())

    def _advance(self) -> list[Effect]:
        """Update the commit size of an open epoch, and answer the posts and reads that have waited for the workers."""
        if self._opening is not None:
            return []
        sizes = self._replication.sizes()
        size = sizes[self.settings.commit_quorum - 1]
        if size > self.log.commit_size:
            self.log.commit(size)
            self._committed_at = self._now
            self._commit_unsent_since = min(self._commit_unsent_since, self._now)
        effects = self.posts.reached(sizes) + self._replication.admit(self._now)
        if self._read_index:
            effects += self._read_index.answered(self._replication.confirmed_probe())
        return effects

    def _reached(self) -> list[Effect]:
        return self.posts.reached(self._replication.sizes())

    def _refuse_queued(self, error: ServiceError) -> list[Effect]:
        """Refuse the queued messages. A post that has only duplicates left may then meet its write concern."""
        return self.posts.refuse_queued(error, tip=self.log.tip) + self._reached()

    def _dropped(self, event: Dropped) -> list[Effect]:
        self.log.dropped(event.begin)
        self.posts.ids.dropped(event.begin)
        return []

    def _set_unfit(self, event: Unfit) -> list[Effect]:
        """Record whether the disk is full. A damaged record is no reason to step down: the others are still served."""
        self._is_disk_full = event.no_space
        return []

    def _observe(self, event: Observed) -> list[Effect]:
        self._observed = event
        for worker in self.workers.values():
            worker.disk, worker.expired = event.disk_of(worker.name), event.has_expired(worker.name)
        return []

    def _store_failed(self, event: StoreFailed) -> list[Effect]:
        """Handle a full disk: keep the batches, which workers may already have; refuse queued posts; retry later."""
        invariant(event.reason == "full", f"this master's own batch was not stored: {event.text}")
        if not self._unstored:
            return []  # the opening has fetched these records
        self._retry_store_at = self._now + self.settings.retry_store_s
        if self._no_space:
            return []
        self._no_space, self._hand_over_at = event.text, self._now + self.settings.failover_s
        if self.state is State.OPENING:
            text = f"epoch {self.epoch} waits for free space on this node's disk: {event.text}"
            return [Note("error", "disk_full", text, {"epoch": self.epoch})]
        effects = self._refuse_queued(self._full_error())
        if self.state is State.OPEN:
            effects += self._set_state(State.READ_ONLY, event.text)
        return effects

    # --- other nodes -------------------------------------------------------------------------------

    def _frame(self, event: FrameArrived) -> list[Effect]:
        worker, frame = self.workers.get(event.peer), event.frame
        if worker is None:
            return self._incoming_frame(event.peer, frame) if isinstance(frame, PreVote | Prepare) else []
        if worker.phase is Phase.DOWN or isinstance(frame, PreVoteReply):
            return []
        if isinstance(frame, Refused):
            return self._refused(worker, frame)
        worker.heard(self._now)
        effects = self._replication.frame(worker, frame)  # type: ignore[arg-type]
        if worker.lag is not Lag.IN_TIME:
            effects += self._replication.judge_lag(worker, self._now)
        return effects + self._advance()

    def _refused(self, worker: Progress, frame: Refused) -> list[Effect]:
        worker.fault, worker.unfit = frame.text, frame.reason == "full"
        fields: dict[str, object] = {"peer": worker.name, "reason": frame.reason}
        effects: list[Effect] = [Note("warning", "refused", f"{worker.name} refuses: {frame.text}", fields)]
        if frame.reason == "epoch" and frame.promised_epoch >= self.epoch:
            return effects + self._superseded(frame.promised_epoch, frame.promised_to)
        if self._switchover is not None and self._switchover.to == worker.name:
            effects += self._end_switchover(self._switchover, f"{worker.name} refuses: {frame.text}")
        return [*effects, Hangup(worker.name, frame.reason)]

    def _incoming_frame(self, peer: str, frame: PreVote | Prepare) -> list[Effect]:
        """Handle a frame on a stream that another node opened."""
        settings, node = self.settings, self.settings.node
        if refusal := election_rules.caller_refusal(settings, self.log, frame):
            return [Send(peer, refusal), Hangup(peer, refusal.reason)]
        if isinstance(frame, PreVote):
            self.workers[frame.node].asked(self._now)
            reply = election_rules.pre_vote_reply(settings, self.log, self._now, epoch=self.epoch, promised_to=node)
            is_target = self._switchover is not None and self._switchover.asked and self._switchover.to == frame.node
            leads = self._opening is None and not is_target
            return [Send(peer, replace(reply, leads=leads, asked_ms=frame.uptime_ms))]
        if fault := election_rules.epoch_refusal(frame, epoch=self.epoch, promised_to=node):
            return [Send(peer, Refused("epoch", fault, self.epoch, node)), Hangup(peer, "epoch")]
        return [Hangup(peer, "busy"), *self._superseded(frame.epoch, frame.master)]

    # --- the end of an epoch -----------------------------------------------------------------------

    def _deadlines(self) -> dict[str, float]:
        """Return, by cause, when this master must step down unless there is progress.

        Without a majority, it steps down before the other voters can have elected another master.
        """
        settings, opening = self.settings, self._opening
        deadlines = {"opening": opening.progress_at + settings.unhealthy_s if opening else float("inf")}
        if settings.elects and not (opening and opening.lead.needs_all):
            heard_at = max(self._replication.majority_heard_at(), self._began)
            deadlines["majority"] = heard_at + settings.failover_s - settings.heartbeat_s
            if self._unstored and not self._no_space:
                deadlines["disk"] = self._disk_progress_at + HUNG_DISK_TIMEOUTS * settings.failover_s
        return deadlines

    def _check_deadlines(self, event: Event) -> list[Effect]:
        """Step down if a deadline has passed, so that another node can lead. ``event`` is then refused."""
        cause, self._check_at = min(self._deadlines().items(), key=lambda each: each[1])
        if self._now < self._check_at:
            return []
        if cause == "majority":
            heard_at = max(self._replication.majority_heard_at(), self._began)
            silent = ", ".join(worker.name for worker in self._replication.voting if worker.heard_at <= heard_at)
            text = f"no majority of the voters for {self._now - heard_at:.1f} s; missing: {silent}"
        elif cause == "disk":
            text = f"a write to this node's disk has not finished for {self._now - self._disk_progress_at:.1f} s"
        else:
            text = f"epoch {self.epoch} did not open: {self.detail}"
        note = Note(
            "warning", "no_majority" if cause == "majority" else "leadership_abandoned", text, {"epoch": self.epoch}
        )
        gave_up = cause == "disk" or self._opening is not None
        *effects, follow = self._step_down(text, Follow(self.epoch, self.settings.node, text, gave_up))
        if isinstance(event, _REQUESTS):
            effects += self._handlers[type(event)](event)
        elif isinstance(event, FrameArrived) and isinstance(event.frame, Prepare):
            effects.append(Hangup(event.peer, "busy"))  # so that it asks again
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
        """Open a new epoch if only accepted data loss lets this master continue."""
        accepted = self._opening is not None and self._opening.lead.accept_data_loss
        if not event.accept_data_loss or self.has_whole_majority or accepted:
            return []
        voters = self._next_voters or self.settings.voter_list
        return self._step_down("an operator accepts data loss", Lead(self.epoch, voters, accept_data_loss=True))

    def _take_next_voters(self) -> list[Effect]:
        """Open a new epoch with the configured voters, once a majority of them is whole."""
        ready = [self.settings.node, *(worker.name for worker in self.workers.values() if worker.is_ready)]
        if not has_majority(self._next_voters, ready) or self.state is not State.OPEN:
            return []
        return self._step_down("the new voters are in sync", Lead(self.epoch, self._next_voters))

    @property
    def not_upgraded(self) -> list[str]:
        return []

    def _step_down(self, text: str, role_change: Follow | Lead) -> list[Effect]:
        """End this machine and answer all posts. The outcome of those that are in a batch is unknown."""
        state = State.DEPOSED if isinstance(role_change, Follow) else State.OPENING
        effects = self.posts.refuse_queued(Unavailable(text), tip=self.log.tip)
        effects += self.posts.abandon(OutcomeUnknown(f"{text}; ask for the outcome of the id"))
        effects += self._read_index.abandon(text)
        if self._switchover is not None:
            effects.append(self._switchover.ended(role_change.master if isinstance(role_change, Follow) else "", text))
        self._switchover, self._has_ended = None, True
        effects += self._set_state(state, text, level="warning")
        effects += [Hangup(worker.name, state.value) for worker in self.workers.values()]
        return [*effects, replace(role_change, gave_way_at=self._giving_way.gave_way_at)]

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
        self._hand_over_at = self._now + 2 * self.settings.failover_s
        if not (to := self.successor):
            return []
        text = f"switchover to {to}, because this node's disk is full"
        note = Note("warning", "automatic_switchover", text, {"peer": to})
        return [note, *self._start_switchover(Switchover(0, to, self._now + self.settings.failover_s))]

    def _give_way(self) -> list[Effect]:
        """Hand over or step down, if this master has a fault that another node does not have."""
        decision = self._giving_way.decide(self.settings, self._replication.voting, self._observed, self._now)
        if decision is None:
            return []
        text = f"{self.settings.node} gives way{decision.to and f' to {decision.to}'}, because {decision.why}"
        note = Note("warning", "giving_way", text, {"epoch": self.epoch})
        if not decision.to:
            return [note, *self._step_down(text, Follow(self.epoch, self.settings.node, text, gave_up=True))]
        request = Switchover(0, decision.to, self._now + self.settings.failover_s)
        return [note, *self._start_switchover(request, gives_way=True)]

    def _start_switchover(self, event: Switchover, *, gives_way: bool = False) -> list[Effect]:
        """Refuse posts from now on, until the target is the master or the switchover fails."""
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
            effects += self._refuse_queued(Unavailable(self.detail, retry_after_s=0.02))
        worker = self.workers[ongoing.to]
        if ongoing.asked and worker.phase is Phase.REPLICATING and worker.session != ongoing.session:
            ongoing.asked = False  # it is back as a worker: TimeoutNow was lost, or its campaign failed
        lost = not ongoing.asked and worker.phase is not Phase.REPLICATING
        if lost or self._now >= ongoing.deadline:
            why = f"lost {ongoing.to}: {worker.detail}" if lost else f"{ongoing.to} {ongoing.missing}"
            return effects + self._end_switchover(ongoing, why)
        log = self.log
        is_settled = log.commit_size == (log.stored_size if self._no_space else log.tip)  # so posts get their answers
        # Clients repeat the posts that wait for a slow disk.
        is_settled |= self._observed.disk_of(self.settings.node) in (DiskState.SLOW, DiskState.STALLED)
        if not ongoing.asked and worker.acked_size == log.tip and is_settled:
            ongoing.asked, ongoing.session = True, worker.session
            effects.append(Send(ongoing.to, TimeoutNow(self.epoch)))
            if ongoing.gives_way and not self._observed.reached_by(ongoing.to, [self.settings.node]):
                # The target cannot ask this node whether it still waits, and campaigns when nobody hears a master.
                text = f"{ongoing.to} takes over, and cannot call this node"
                effects += self._step_down(text, Follow(self.epoch, self.settings.node, text, gave_up=True))
        return effects

    def _end_switchover(self, ongoing: OngoingSwitchover, why: str) -> list[Effect]:
        """End a failed switchover."""
        state = State.READ_ONLY if self._no_space else State.OPEN
        self._switchover = None
        error = Unavailable(f"{why}; {self.settings.node} is still the master")
        changed = self._set_state(state, f"epoch {self.epoch}; switchover failed: {why}", level="warning")
        return [SwitchoverEnded(ongoing.ticket, "", error), *changed]

    # --- time --------------------------------------------------------------------------------------

    def _tick(self, _: Tick) -> list[Effect]:
        now, settings = self._now, self.settings
        effects = self.posts.expired(now, self._replication.sizes())
        effects += self._read_index.expired(now, settings.unhealthy_s)
        if now >= self._retry_store_at:
            self._retry_store_at = float("inf")
            effects += [StoreBatch(append, self.log.commit_size) for append in self._unstored]
        if now >= self._hand_over_at:
            effects += self._hand_over()
        announce = now >= self._commit_unsent_since + settings.announce_s
        if announce:
            self._commit_unsent_since = float("inf")
        effects += self._replication.tick(now, announce=announce)
        return effects + self._give_way() if self.state is State.OPEN else effects

    # --- linearizable reads ------------------------------------------------------------------------

    def _confirm(self, event: Confirm) -> list[Effect]:
        """Send a probe to the workers, to confirm that this node is still the master."""
        if self.state not in (State.OPEN, State.READ_ONLY):
            return [Confirmed(event.ticket, self._refusal())]
        probes = self._replication.send_probe(self._now)
        self._read_index.ask(event.ticket, probe=self._replication.probe, now=self._now)
        return probes + self._advance()

    def _reconfigured(self, event: Reconfigured) -> list[Effect]:
        nodes = (self.settings.workers, self._next_voters or self.settings.voter_list)
        invariant((event.settings.workers, event.settings.voter_list) == nodes, "the nodes changed without a restart")
        self.settings, self._keyring = event.settings.with_voters(self.settings.voter_list), event.keyring
        self._replication.reconfigure(self.settings)
        self._check_at = min(self._deadlines().values())
        if event.sealer is not None:
            self._sealer = event.sealer  # for the next batches; the others keep their signatures
        self.posts.waiting_frames = event.settings.waiting_frames
        return []

    def _set_state(self, state: State, detail: str, *, level: str = "info") -> list[Effect]:
        self.state, self.detail = state, detail
        fields: dict[str, object] = {"epoch": self.epoch, "size": self.log.tip, "commit_size": self.log.commit_size}
        return [StateChanged(state, detail), Note(level, state.value, detail, fields)]
