"""The worker's machine: it follows one master, checks its batches, and acknowledges what is on disk.

A session begins with the master's Prepare. The worker writes the promise of that epoch to disk and answers Promise,
with the size and root of its log. The master finds the last size at which both logs agree (RootQuery) and, if the
worker has more than that, sends Truncate. Then it sends batches, and the worker answers Ack with the size that it has
on disk.

1. A master with an epoch below the promised one is refused, and changes nothing.
2. Ack(size) is sent only after all records below ``size`` are on disk.
3. The commit size never exceeds the size on disk.
4. Until the worker knows that its log is a prefix of the master's, it sends Ack(0) and does not advance the commit
   size. It knows after Truncate, or after a batch whose signed root matches its own tree.
5. From then on no record is truncated in that epoch, whatever the master asks for.
6. The exception is a worker that lacks records which the master has dropped. It gets InstallBase, and gives up its log:
   records that are not known to be committed go to quarantine, and the others must have expired by its own clock.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from replicad.core import election_rules
from replicad.core.effects import (
    Answer,
    BaseStored,
    BatchesRead,
    Confirm,
    Confirmed,
    Dropped,
    DropTail,
    Effect,
    Event,
    Expired,
    Follow,
    Forked,
    FrameArrived,
    Hangup,
    Lead,
    Note,
    PeerDown,
    PeerUp,
    PromiseStored,
    Promote,
    ReadBatches,
    ReadRoot,
    Reconfigured,
    RootRead,
    Send,
    State,
    StateChanged,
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
)
from replicad.core.election import Election
from replicad.core.health import Observed
from replicad.core.messages import (
    Ack,
    AppendBatch,
    Fetch,
    Heartbeat,
    InstallBase,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    Refused,
    RootAnswer,
    RootQuery,
    Supply,
    TimeoutNow,
    Truncate,
    Truncated,
)
from replicad.core.ownlog import OwnLog
from replicad.core.progress import DROPPED
from replicad.core.settings import CoreSettings
from replicad.errors import BadRequest, PeerError, ServiceError, Unavailable, invariant
from replicad.log.base import check_base
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring
from replicad.log.limits import FORMAT
from replicad.log.results import FrameResult
from replicad.log.state import Membership, StoreState

_CACHE_BYTES = 0  # a worker sends its log to no other node


class Worker:
    """The worker's state machine. Each incoming stream is a separate peer; the last accepted Prepare selects one."""

    def __init__(
        self,
        settings: CoreSettings,
        start: StoreState,
        *,
        keyring: Keyring,
        follow: Follow | None = None,
    ) -> None:
        """``follow`` is the effect with which this node stepped down as master; None at the start of the process."""
        self.settings = settings
        self.state = State.WAITING
        self._detail = follow.detail if follow else "no master has connected yet"
        self.epoch, self.master = start.promised_epoch, start.promised_to
        self.log = OwnLog.restore(start, _CACHE_BYTES)
        self._keyring = keyring
        self._session: str | None = None  # the master's stream
        self._promise_sent = False  # in this session
        self._promised = start.promised_epoch  # on disk
        self._master_commit_size = 0  # the latest that the master sent in this session
        self._probe = 0  # the latest that the master sent in this session
        self._truncate_to: int | None = None  # requested in this session
        self._agreed_epoch = 0  # the latest epoch in which this log was known to be a prefix of the master's
        self._truncating = False
        self._base: StoreBase | None = None  # requested in this session
        self._expired_size: int | None = None  # None until the runtime has computed it
        self._membership = start.membership  # the latest value, which may not be on disk yet
        self.last_heard = 0.0
        self.master_can_commit = True  # from the latest heartbeat
        self._keeps_up = False  # by the latest heartbeat of this session
        self._has_caught_up = False  # in this session
        self._now = 0.0
        self.election = Election(settings, self.log, follow=follow)
        self._handlers: dict[type, Callable[..., list[Effect]]] = {
            FrameArrived: self._frame,
            Stored: self._stored,
            PeerUp: self._peer_up,
            PeerDown: self._peer_down,
            PromiseStored: self._promise_stored,
            StoreFailed: self._store_failed,
            TailDropped: self._tail_dropped,
            BaseStored: self._base_stored,
            Dropped: self._dropped,
            Expired: self._expired,
            BatchesRead: self._batches_read,
            RootRead: self._root_read,
            Tick: self._tick,
            Reconfigured: self._reconfigured,
            Promote: self._promote,
            Unfit: self._set_unfit,
            Observed: self._observe,
            Submit: lambda event: [Answer(event.ticket, FrameResult(error=self._no_master()))],
            Confirm: lambda event: [Confirmed(event.ticket, self._no_master())],
            Switchover: lambda event: [SwitchoverEnded(event.ticket, "", self._no_master())],
        }
        self._frames: dict[type, Callable[..., list[Effect]]] = {
            AppendBatch: self._append,
            Heartbeat: self._heartbeat,
            RootQuery: self._root_query,
            Truncate: self._truncate,
            InstallBase: self._install_base,
            Fetch: self._fetch,
            TimeoutNow: self._timeout_now,
        }

    @property
    def detail(self) -> str:
        """The status text. Without a master, it says why this node does not campaign."""
        return "; ".join(filter(None, (self._detail, self.election.obstacle)))

    def known_master(self, now: float) -> str:
        """Return the name of the master while this node hears it, else ""."""
        return self.election.master if self.election.hears_master(now) else ""

    def gets_log(self, now: float) -> bool:
        """Return whether a master sends this node its log. A master that it only can call does not."""
        return self.state is State.FOLLOWING and bool(self._session) and now < self.last_heard + self.settings.suspect_s

    def is_in_sync(self, now: float) -> bool:
        """Return whether this node has the committed log, and stores new records in time."""
        is_fit = not (self.log.membership.partial or self.election.unfit or self._observed.disk_of(self.settings.node))
        return self.gets_log(now) and self._has_caught_up and self._keeps_up and is_fit

    @property
    def can_call_master(self) -> bool:
        return bool(self._observed.reached_by(self.settings.node, [self.master]))

    @property
    def _observed(self) -> Observed:
        return self.election.observed

    def _observe(self, event: Observed) -> list[Effect]:
        self.election.observed = event
        return []

    def start(self, *, now: float, wall_ms: int) -> list[Effect]:
        """Return the first effects. The only voter of a cluster campaigns at once."""
        del wall_ms  # only a master timestamps records
        self._now = now
        self.election.start(now, expects_master=bool(self._promise_holder))
        return self._elect()

    def step(self, event: Event, *, now: float, wall_ms: int) -> list[Effect]:
        """Return the effects of an event. ``now`` is monotonic, in seconds."""
        del wall_ms
        self._now = now
        return self._handlers[type(event)](event) + self._elect()

    def wake_at(self) -> float:
        """Return when the next :class:`Tick` is due."""
        silent_at = self.last_heard + self.settings.unhealthy_s if self._session else float("inf")
        return min(silent_at, self.election.wake_at())

    # --- the session -------------------------------------------------------------------------------

    def _frame(self, event: FrameArrived) -> list[Effect]:
        frame = event.frame
        handler = self._frames.get(type(frame))
        if handler is None:
            return self._other_frame(event)
        if event.peer != self._session or not self._promise_sent:
            return []  # belongs to an earlier session
        self.last_heard = self._now
        self.election.heard_master(self.master, self._now)
        try:
            return handler(frame)
        except PeerError as exc:
            return self._end_session(exc.reason, str(exc))

    def _other_frame(self, event: FrameArrived) -> list[Effect]:
        """Handle a frame that is not part of a session."""
        peer = event.peer
        match event.frame:
            case Prepare() as prepare:
                return self._prepare(peer, prepare)
            case PreVote() as pre_vote:
                reply = self.election.own_reply(self._now, epoch=self.epoch, promised_to=self.master)
                refusal = election_rules.caller_refusal(self.settings, self.log, pre_vote)
                return [Send(peer, refusal or replace(reply, asked_ms=pre_vote.uptime_ms))]
            case PreVoteReply() as reply if peer == reply.node:
                self.election.replied(reply, self._now)
            case Refused("fork") if peer == self._session:
                return [Forked(self.master)]
            case Refused() as refusal if peer in self.settings.workers:
                self.election.refused(peer, refusal)
                return [Hangup(peer, refusal.text)]
        return []

    def _prepare(self, peer: str, prepare: Prepare) -> list[Effect]:
        """Accept a master and promise its epoch, or refuse it."""
        if refusal := election_rules.caller_refusal(self.settings, self.log, prepare):
            return self._refuse(peer, prepare.master, refusal.reason, refusal.text)
        if fault := election_rules.epoch_refusal(prepare, epoch=self.epoch, promised_to=self.master):
            return self._refuse(peer, prepare.master, "epoch", fault)
        effects: list[Effect] = []
        if self._session not in (None, peer):
            effects.append(Hangup(self._session or "", "replaced by a newer stream"))
        self._session, self._promise_sent, self.last_heard = peer, False, self._now
        self.election.heard_master(prepare.master, self._now)
        self._master_commit_size, self._probe, self._truncate_to, self.master_can_commit = 0, 0, None, True
        self._keeps_up, self._has_caught_up, self._base = True, False, None
        if prepare.epoch != self.epoch:
            effects += self.election.drop_request(f"{prepare.master} has become the master meanwhile")
        partial = self._membership.partial or self._membership.log_id != prepare.log_id
        promise = (prepare.epoch, prepare.master, Membership(prepare.log_id, partial))
        if promise != (self.epoch, self.master, self._membership):
            self.epoch, self.master, self._membership = promise
            effects.append(StorePromise(*promise))
            if partial:
                text = "this node's data directory is new: it counts in no majority until it is in sync"
                effects.append(Note("info", "partial", text, {"peer": self.master, "epoch": self.epoch}))
        return effects + self._send_promise()

    def _refuse(self, peer: str, master: str, reason: str, text: str) -> list[Effect]:
        note = Note("warning", "refused", f"refused a master: {text}", {"peer": master, "reason": reason})
        return [note, Send(peer, Refused(reason, text, self.epoch, self._promise_holder)), Hangup(peer, reason)]

    def _promise_stored(self, event: PromiseStored) -> list[Effect]:
        self._promised = max(self._promised, event.epoch)
        was_partial, self.log.membership = self.log.membership.partial, event.membership
        if not was_partial or event.membership.partial:
            return self._send_promise()
        note = Note("info", "whole", "this node is in sync, and counts from now on", {"size": self.log.stored_size})
        return [note, *([self._ack()] if self._session and self._promise_sent else self._send_promise())]

    @property
    def _is_writing(self) -> bool:
        log = self.log
        if log.stored_size < log.tip or self._truncating:
            return True
        return self._promised < self.epoch or log.membership != self._membership

    def _send_promise(self) -> list[Effect]:
        """Send Promise once the promise and all earlier batches are on disk."""
        if self._is_writing or self._session is None or self._promise_sent:
            return []
        self._promise_sent = True
        log = self.log
        position = (log.last_epoch, log.tip, log.tree.root(), log.commit_size)
        promise = Promise(self.settings.node, *position, log.membership.partial, FORMAT, log.begin)
        self.state, self._detail = State.FOLLOWING, f"connected to master {self.master}, epoch {self.epoch}"
        fields: dict[str, object] = {"peer": self.master, "epoch": self.epoch, "size": log.tip}
        return [
            Send(self._session, promise),
            StateChanged(self.state, self._detail),
            Note("info", "following", self._detail, fields),
        ]

    def _end_session(self, reason: str, text: str) -> list[Effect]:
        """Refuse the master's last frame, which has changed nothing, and wait for a new stream."""
        peer, self._session = self._session, None
        if peer is None:
            return []
        self.state, self._detail = State.WAITING, f"ended the stream of master {self.master}: {text}"
        return [
            Note("error", "refused", self._detail, {"peer": self.master, "reason": reason, "size": self.log.tip}),
            Send(peer, Refused(reason, text, self.epoch, self._promise_holder)),
            Hangup(peer, reason),
            StateChanged(self.state, self._detail),
        ]

    def _peer_up(self, event: PeerUp) -> list[Effect]:
        if event.peer in self.settings.workers:
            self.election.up(event.peer)
        return []

    def _peer_down(self, event: PeerDown) -> list[Effect]:
        self.election.down(event.peer)
        if event.peer != self._session:
            return []
        self._session = None
        self.election.lost_master(self._now)
        self.state, self._detail = State.WAITING, f"lost {self.master}: {event.reason}"
        note = Note("warning", "peer_lost", self._detail, {"peer": self.master, "epoch": self.epoch})
        return [note, StateChanged(self.state, self._detail)]

    def _tick(self, _: Tick) -> list[Effect]:
        if self._session is None or self._now < self.last_heard + self.settings.unhealthy_s:
            return []
        reason = f"silent for {self._now - self.last_heard:.1f} s"
        return [Hangup(self._session, reason), *self._peer_down(PeerDown(self._session, reason))]

    def _reconfigured(self, event: Reconfigured) -> list[Effect]:
        self.settings, self._keyring = event.settings, event.keyring
        self.election.settings = event.settings
        return []

    # --- becoming the master -----------------------------------------------------------------------

    def _elect(self) -> list[Effect]:
        """Take part in the election. If this node campaigns, end the stream of the master that it followed."""
        election, now = self.election, self._now
        effects = election.ask(now)
        if election.request or not election.hears_master(now):
            effects += election.decide(now, epoch=self.epoch, promised_to=self.master, is_writing=self._is_writing)
        if effects and isinstance(effects[-1], Lead) and self._session:
            effects.insert(-1, Hangup(self._session, "campaigns"))
        return effects

    def _timeout_now(self, frame: TimeoutNow) -> list[Effect]:
        """Campaign, as the master asks: this node has the master's whole log."""
        if frame.epoch != self.epoch:
            return []
        if (error := self.promotion_error(accept_data_loss=False)) is not None:
            return self._end_session("unfit", error.message)
        self.election.requested(frame, self._now)
        fields: dict[str, object] = {"peer": self.master, "epoch": frame.epoch}
        return [Note("info", "takeover_requested", f"switchover from {self.master} to this node", fields)]

    def promotion_error(self, *, accept_data_loss: bool) -> ServiceError | None:
        """Return why this node cannot be promoted to master; None if it can."""
        node = self.settings.node
        if node in self.settings.non_voters:
            return BadRequest(f"{node} has no vote, and only a voter can be the master: see `nodes` in its config")
        is_new = "its data directory is new, and it is not in sync yet" if self.log.membership.partial else ""
        if (why := self.election.unfit or is_new) and not accept_data_loss:
            return Unavailable(f"{node} cannot become the master: {why}; promote another node")
        return None

    def _promote(self, event: Promote) -> list[Effect]:
        if (error := self.promotion_error(accept_data_loss=event.accept_data_loss)) is not None:
            return [Note("warning", "cannot_become_master", error.message, {})]
        self.election.requested(event, self._now)
        return []

    def _set_unfit(self, event: Unfit) -> list[Effect]:
        self.election.unfit = event.reason
        return [self._ack()] if self._session and self._promise_sent else []

    @property
    def _promise_holder(self) -> str:
        """The node to report as the holder of this node's promise; "" if it is this node, which has stepped down."""
        return "" if self.master == self.settings.node else self.master

    def _no_master(self) -> Unavailable:
        """Return the error for requests that this node received while it was still the master."""
        return Unavailable(f"{self.settings.node} is now a worker", retry_after_s=0.05)

    # --- the master's requests ---------------------------------------------------------------------

    def _root_query(self, query: RootQuery) -> list[Effect]:
        if self._truncating or query.size > self.log.stored_size:
            text = (
                f"the master asks for the root at size {query.size}, but the log on disk ends at {self.log.stored_size}"
            )
            raise PeerError("size", text)
        self.log.pending_root_reads += 1
        return [ReadRoot(self._session or "", 0, query.size)]

    def _root_read(self, event: RootRead) -> list[Effect]:
        self.log.pending_root_reads -= 1
        if event.peer != self._session:
            return []
        return [Send(event.peer, RootAnswer(event.size, event.root)) if event.root else Hangup(event.peer, DROPPED)]

    def _fetch(self, fetch: Fetch) -> list[Effect]:
        log = self.log
        max_bytes = min(fetch.max_bytes, self.settings.read_bytes)
        return [ReadBatches(self._session or "", 0, fetch.from_offset, log.stored_size, max_bytes)]

    def _batches_read(self, event: BatchesRead) -> list[Effect]:
        if event.peer != self._session:
            return []
        return [Send(event.peer, Supply(tuple(event.batches), self.log.stored_size))]

    @property
    def _is_busy(self) -> bool:
        return bool(self._truncating or self.log.pending_root_reads or self.log.stored_size < self.log.tip)

    def _truncate(self, truncate: Truncate) -> list[Effect]:
        """Move records that the master does not have to quarantine. Stop the node if one of them is committed here."""
        log = self.log
        if self._is_busy or (self._agreed and truncate.size < log.tip):
            raise PeerError(
                "align", "the master asks for a truncation twice, or while other requests or writes are in progress"
            )
        invariant(
            truncate.size >= log.commit_size,
            f"master {self.master} of epoch {self.epoch} asks this node to truncate its log to {truncate.size} records,"
            f" but {log.commit_size} are committed here",
        )
        if truncate.size > log.tip:
            raise PeerError(
                "size", f"the master asks for a truncation to {truncate.size} records, but the log has {log.tip}"
            )
        if truncate.size == log.tip:
            return self._truncated()
        self._truncate_to, self._truncating = truncate.size, True
        reason = f"not known to be committed, and not in the log of {self.master}, the master of epoch {self.epoch}"
        return [DropTail(truncate.size, reason)]

    def _tail_dropped(self, event: TailDropped) -> list[Effect]:
        dropped = self.log.tip - event.tree.size
        self.log.reset(event.tree, event.last_epoch, event.epoch_record)
        text = (
            f"moved {dropped} records that are not known to be committed to quarantine, from offset {self.log.tip} on"
        )
        effects: list[Effect] = [Note("warning", "quarantined", text, {"size": self.log.tip, "epoch": self.epoch})]
        if self._session is not None and self._truncate_to == self.log.tip:
            effects += self._truncated()
        self._truncate_to, self._truncating = None, False
        if self._session is not None and self._base is not None:
            return effects + self._replace_log(self._base)
        return effects + self._send_promise()

    def _truncated(self) -> list[Effect]:
        self._agreed_epoch = self.epoch
        self._advance_commit(0)
        return [Send(self._session or "", Truncated(self.log.tip))]

    # --- retention ---------------------------------------------------------------------------------

    def _dropped(self, event: Dropped) -> list[Effect]:
        self.log.dropped(event.begin)
        return []

    def _expired(self, event: Expired) -> list[Effect]:
        self._expired_size = event.size
        return []

    def _install_base(self, frame: InstallBase) -> list[Effect]:
        log, base = self.log, frame.base
        append, _ = check_base(base, frame.batch, cluster=self.settings.cluster, keyring=self._keyring)
        if self._is_busy or log.commit_size >= base.begin or (self._agreed and log.tip >= base.begin):
            raise PeerError("align", f"the master sent a base for offset {base.begin} twice, or at a wrong time")
        if log.commit_size and self._expired_size is None:
            return [Hangup(self._session or "", "this node does not know yet which of its records have expired")]
        return self._replace_log(StoreBase(base, append))

    def _replace_log(self, store: StoreBase) -> list[Effect]:
        """Take the next step towards the base. No roots can be compared, so only these checks protect the log."""
        log, base, self._base = self.log, store.base, None
        lacking = f"this node lacks records below offset {base.begin}, which {self.master} has dropped"
        reset = f"`replicad-cli reset --follow {self.master}`"
        if log.commit_size > (self._expired_size or 0):
            why = f"its own {log.commit_size} records have not all expired by its retention.keep and its clock"
            return self._end_session("retention", f"{lacking}, and {why}: correct these, or run {reset} here")
        if log.epoch_offset < log.commit_size and log.history not in ("", base.retain.history):
            why = "data loss was accepted since, so only this node may have some of its records"
            return self._end_session("retention", f"{lacking}, and {why}: run {reset} here")
        self._base, self._truncating, self._agreed_epoch = store, True, 0
        return [DropTail(log.commit_size, lacking) if log.commit_size < log.tip else store]

    def _base_stored(self, event: BaseStored) -> list[Effect]:
        log, state = self.log, event.state
        log.reset(state.tree, state.last_epoch, state.epoch_record)
        log.commit(state.commit_size)
        log.dropped(state.begin)
        text = f"this node's log now begins at offset {log.begin}, as that of {self.master} does"
        effects: list[Effect] = [Note("info", "base_stored", text, {"size": log.tip})]
        if self._session is not None and self._base is not None:
            effects += self._truncated()
        self._base, self._truncating = None, False
        return effects + self._send_promise()

    # --- batches -----------------------------------------------------------------------------------

    def _append(self, frame: AppendBatch) -> list[Effect]:
        batch = frame.batch
        if self._truncating:
            raise PeerError("align", "the master sent records before the truncation that it asked for was done")
        if batch.epoch > self.epoch:
            raise PeerError("epoch", f"the batch has epoch {batch.epoch}, but the master has epoch {self.epoch}")
        if batch.epoch == self.epoch and batch.signer != self.master:
            raise PeerError(
                "signer",
                f"the batch of epoch {batch.epoch} is signed by {batch.signer}, not by the master {self.master}",
            )
        append, tree = check_batch(
            batch,
            tree=self.log.tree,
            last_epoch=self.log.last_epoch,
            cluster=self.settings.cluster,
            keyring=self._keyring,
        )
        self._agreed_epoch = self.epoch
        self._advance_commit(frame.commit_size)
        self.log.appended(append, tree)
        return [StoreBatch(append, self.log.commit_size)]

    def _heartbeat(self, frame: Heartbeat) -> list[Effect]:
        self._probe, self.master_can_commit = max(self._probe, frame.probe), not frame.cannot_commit
        self._keeps_up = not frame.out_of_sync
        self._advance_commit(frame.commit_size)
        if frame.whole and self._membership.partial:
            self._membership = replace(self._membership, partial=False)
            return [StorePromise(self.epoch, self.master, self._membership), self._ack()]
        return [self._ack()]

    def _ack(self) -> Effect:
        size = self.log.stored_size if self._agreed else 0
        return Send(self._session or "", Ack(size, self._probe, self.log.membership.partial, bool(self.election.unfit)))

    @property
    def _agreed(self) -> bool:
        return self._agreed_epoch == self.epoch

    def _advance_commit(self, commit_size: int) -> None:
        """Record the master's commit size, and apply it up to the size on disk."""
        self._master_commit_size = max(self._master_commit_size, commit_size)
        if self._agreed:
            self.log.commit(min(self._master_commit_size, self.log.stored_size))
            self._has_caught_up |= 0 < self._master_commit_size <= self.log.stored_size

    def _stored(self, event: Stored) -> list[Effect]:
        self.log.stored(event.size)
        if self._session is None or not self._promise_sent:
            return self._send_promise()
        self._advance_commit(0)
        return [self._ack()]

    def _store_failed(self, event: StoreFailed) -> list[Effect]:
        """Reset the log to what is on disk, and end the session: the master sends the rest again in the next one."""
        self.log.reset(event.tree, event.last_epoch, event.epoch_record)
        if not self._promise_sent:  # the batch came from an earlier session
            return self._send_promise()
        return self._end_session(event.reason, event.text)
