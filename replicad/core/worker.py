"""The worker state machine, which follows a master, verifies its batches and acknowledges them once stored.

A session starts with the master's Prepare. The worker persists its promise for the master's epoch and responds with
Promise, which includes the size and root of its log. The master then aligns that log with its own and sends batches
(:mod:`replicad.core.replica`), which the worker acknowledges with its stored size.

1. A master whose epoch is below the promised one is rejected without any change of state.
2. Promise is sent only after both the promise and the entire log that it describes are on disk.
3. Ack(size) is sent only after all records below ``size`` are on disk.

A node with a new or restored disk may have forgotten records and promises, so it does not count toward a majority until
a master has sent it the log and declared it recovered.

After every event, the worker consults its :class:`Election` to decide whether to campaign. A node is *unfit* while it
is ineligible to become master, for example because its disk is full.

A session whose ``stream`` is "" is either closed or was never started.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from replicad.core import election_rules
from replicad.core.effects import (
    BaseStored,
    BatchesRead,
    Confirm,
    Confirmed,
    Dropped,
    Effect,
    Event,
    Expired,
    Follow,
    Forked,
    FrameArrived,
    Hangup,
    Lead,
    LogEvent,
    PeerDown,
    PeerUp,
    PromiseStored,
    Promote,
    Reconfigured,
    Respond,
    RolledBack,
    RootRead,
    Send,
    State,
    StateChanged,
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
from replicad.core.local_log import LocalLog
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
    RootQuery,
    TimeoutNow,
    Truncate,
)
from replicad.core.replica import MasterSession, Replica
from replicad.core.settings import NEVER, CoreSettings
from replicad.errors import BadRequest, PeerError, ServiceError, Unavailable
from replicad.log.keyring import Keyring
from replicad.log.limits import FORMAT
from replicad.log.results import FrameResult
from replicad.log.state import Membership, StoreState

_CACHE_BYTES = 0  # a worker does not replicate to other nodes


class Worker:
    """The worker state machine. It follows the master whose Prepare it accepted most recently."""

    def __init__(
        self,
        settings: CoreSettings,
        start: StoreState,
        *,
        keyring: Keyring,
        follow: Follow | None = None,
    ) -> None:
        """Initialize the worker from the stored state.

        ``follow`` is the effect that made this node a worker, or None at process startup.
        """
        self.settings = settings
        self.state = State.WAITING
        self._detail = follow.detail if follow else "no master has connected yet"
        self.log = LocalLog.restore(start, _CACHE_BYTES)
        self.election = Election(settings, self.log, follow=follow)
        self._now = 0.0

        # This node's promise. The first three are the latest values, which may not be on disk yet.
        self.epoch = start.promised_epoch
        self.master = start.promised_to
        self._membership = start.membership
        self._erasure_rejected_at: int | None = None  # the log size at the time
        self._epoch_on_disk = start.promised_epoch

        self._session = MasterSession(stream="", master=self.master, epoch=self.epoch)
        self._replica = Replica(settings, self.log, keyring, self._session)
        self.last_heard = 0.0  # when the master's last frame arrived
        self.master_can_commit = True  # from the latest heartbeat

        self._handlers: dict[type, Callable[..., list[Effect]]] = {
            FrameArrived: self._frame,
            Stored: self._stored,
            PeerUp: self._peer_up,
            PeerDown: self._peer_down,
            PromiseStored: self._promise_stored,
            StoreFailed: self._store_failed,
            TailDropped: self._tail_dropped,
            BaseStored: self._base_stored,
            Dropped: self._replica.dropped,
            Expired: self._replica.expired,
            BatchesRead: self._replica.batches_read,
            RootRead: self._replica.root_read,
            Tick: self._tick,
            Reconfigured: self._reconfigured,
            Promote: self._promote,
            Unfit: self._set_unfit,
            Observed: self._observe,
            Submit: lambda event: [Respond(event.ticket, FrameResult(error=self._no_master()))],
            Confirm: lambda event: [Confirmed(event.ticket, self._no_master())],
            Switchover: lambda event: [SwitchoverEnded(event.ticket, "", self._no_master())],
        }
        self._session_handlers: dict[type, Callable[..., list[Effect]]] = {
            AppendBatch: self._replica.append,
            Heartbeat: self._heartbeat,
            RootQuery: self._replica.root_query,
            Truncate: self._replica.truncate,
            InstallBase: self._replica.install_base,
            Fetch: self._replica.fetch,
            TimeoutNow: self._timeout_now,
        }

    @property
    def detail(self) -> str:
        """The status message. If there is no master, it explains why this node is not campaigning."""
        return "; ".join(text for text in (self._detail, self.election.obstacle) if text)

    def known_master(self, now: float) -> str:
        """Return the master's name, or "" if this node is not in contact with a master."""
        return self.election.master if self.election.hears_master(now) else ""

    def is_replicating(self, now: float) -> bool:
        """Return whether this node has an open replication session and has recently heard from the master."""
        has_session = self.state is State.FOLLOWING and bool(self._session.stream)
        return has_session and now < self.last_heard + self.settings.suspect_s

    def is_in_sync(self, now: float) -> bool:
        """Return whether this node has all committed records and is keeping up with new ones."""
        is_fit = not (self.log.membership.partial or self.election.unfit or self._observed.disk_of(self.settings.node))
        return self.is_replicating(now) and self._session.has_caught_up and self._session.keeps_up and is_fit

    @property
    def catch_up_size(self) -> int | None:
        """The master's commit size while this node is catching up with it, and None otherwise."""
        session = self._session
        if self.state is not State.FOLLOWING or (session.has_caught_up and session.keeps_up):
            return None
        return session.master_commit_size if session.master_commit_size > self.log.stored_size else None

    @property
    def can_reach_master(self) -> bool:
        """Whether this node's outgoing stream to the master is working.

        Replication can work even if this is false, because it uses a separate stream that the master opens.
        """
        return bool(self._observed.reached_by(self.settings.node, [self.master]))

    @property
    def _observed(self) -> Observed:
        return self.election.observed

    def _observe(self, event: Observed) -> list[Effect]:
        """Store the latest health reports, which the election uses to rank this node."""
        self.election.observed = event
        return []

    def start(self, *, now: float, wall_ms: int) -> list[Effect]:
        """Return the initial effects. If this node is the only voter, it campaigns immediately."""
        del wall_ms  # only a master timestamps records
        self._now = now
        self.election.start(now, expects_master=bool(self._promise_holder))
        return self._elect()

    def step(self, event: Event, *, now: float, wall_ms: int) -> list[Effect]:
        """Handle an event and return its effects. ``now`` is monotonic time in seconds."""
        del wall_ms
        self._now = now
        if isinstance(event, RolledBack):  # the final event, which must not trigger a campaign
            return self._rolled_back(event)
        return self._handlers[type(event)](event) + self._elect()

    def wake_at(self) -> float:
        """Return when the next :class:`Tick` is due."""
        silent_at = self.last_heard + self.settings.unhealthy_s if self._session.stream else NEVER
        return min(silent_at, self.election.wake_at())

    # --- the session -------------------------------------------------------------------------------

    def _frame(self, event: FrameArrived) -> list[Effect]:
        """Handle a frame. If it arrived on the replication stream, also record that the master is alive."""
        frame = event.frame
        handler = self._session_handlers.get(type(frame))
        if handler is None:
            return self._other_frame(event)
        if event.peer != self._session.stream or not self._session.promise_sent:
            return []  # belongs to an earlier session
        self.last_heard = self._now
        self.election.heard_master(self.master, self._now)
        try:
            return handler(frame)
        except PeerError as exc:
            return self._end_session(exc.reason, str(exc))

    def _other_frame(self, event: FrameArrived) -> list[Effect]:
        """Handle a frame that does not belong to the current replication session."""
        peer = event.peer
        match event.frame:
            case Prepare() as prepare:
                return self._prepare(peer, prepare)
            case PreVote() as pre_vote:
                reply = self.election.own_reply(self._now, epoch=self.epoch, promised_to=self.master)
                rejection = election_rules.caller_rejection(self.settings, self.log, pre_vote)
                return [Send(peer, rejection or replace(reply, asked_ms=pre_vote.uptime_ms))]
            case PreVoteReply() as reply if peer == reply.node:  # otherwise a different node is at that address
                self.election.replied(reply, self._now)
            case Refused("fork") if peer == self._session.stream:
                return [Forked(self.master)]
            case Refused() as rejection if peer in self.settings.workers:  # the response to this node's PreVote
                self.election.poll.rejected(peer, rejection)
                return [Hangup(peer, rejection.text)]
        return []

    def _prepare(self, peer: str, prepare: Prepare) -> list[Effect]:
        """Handle a Prepare, either by promising to follow its sender in the new epoch or by rejecting it."""
        if rejection := election_rules.caller_rejection(self.settings, self.log, prepare):
            return self._reject(peer, prepare.master, rejection.reason, rejection.text)
        if fault := election_rules.epoch_rejection(prepare, epoch=self.epoch, promised_to=self.master):
            return self._reject(peer, prepare.master, "epoch", fault)
        effects = self._begin_session(peer, prepare)
        if prepare.epoch != self.epoch:
            effects += self.election.drop_request(f"{prepare.master} became the master in the meantime")
        effects += self._store_promise(prepare)
        return effects + self._send_promise()

    def _begin_session(self, peer: str, prepare: Prepare) -> list[Effect]:
        """Start a replication session on this stream, closing the previous session's stream."""
        effects: list[Effect] = []
        if self._session.stream and self._session.stream != peer:
            effects.append(Hangup(self._session.stream, "replaced by a newer stream"))
        self._session = MasterSession(stream=peer, master=prepare.master, epoch=prepare.epoch)
        self._replica.session = self._session
        self.last_heard = self._now
        self.master_can_commit = True
        self.election.heard_master(prepare.master, self._now)
        return effects

    def _store_promise(self, prepare: Prepare) -> list[Effect]:
        """Persist the promise, unless the same master has merely reconnected.

        :meth:`_promise_stored` sends the Promise once the write completes.
        """
        # Only an empty node gets this far with a different log ID. It joins the master's log as a new member.
        partial = self._membership.partial or self._membership.log_id != prepare.log_id
        membership = Membership(prepare.log_id, partial)
        if prepare.epoch == self.epoch and prepare.master == self.master and membership == self._membership:
            return []
        self.epoch = prepare.epoch
        self.master = prepare.master
        self._membership = membership
        effects: list[Effect] = [StorePromise(self.epoch, self.master, membership)]
        if partial:
            text = "this node's disk is new or restored: it does not count toward a majority until it is in sync"
            effects.append(LogEvent("info", "partial", text, {"peer": self.master, "epoch": self.epoch}))
        return effects

    def _reject(self, peer: str, master: str, reason: str, text: str) -> list[Effect]:
        """Reject a Prepare, reporting the promised epoch so that an outdated master learns that it was replaced."""
        log_event = LogEvent("warning", "refused", f"rejected a master: {text}", {"peer": master, "reason": reason})
        return [log_event, Send(peer, Refused(reason, text, self.epoch, self._promise_holder)), Hangup(peer, reason)]

    def _promise_stored(self, event: PromiseStored) -> list[Effect]:
        """Notify the master that the promise, or this node's recovered state, is now on disk."""
        self._epoch_on_disk = max(self._epoch_on_disk, event.epoch)
        has_become_whole = self.log.membership.partial and not event.membership.partial
        self.log.membership = event.membership
        if not has_become_whole:
            return self._send_promise()
        log_event = LogEvent("info", "whole", "this node has recovered and is in sync", {"size": self.log.stored_size})
        if self._session.stream and self._session.promise_sent:
            return [log_event, self._ack()]
        return [log_event, *self._send_promise()]

    @property
    def rejects_erasure(self) -> bool:
        """Whether replication is stuck at an erasure for which this node has no trusted order."""
        return self._erasure_rejected_at == self.log.tip

    @property
    def _is_writing(self) -> bool:
        """Whether the log or the promise has changes that are not yet on disk."""
        log = self.log
        if log.stored_size < log.tip or self._replica.is_truncating:
            return True
        return self._epoch_on_disk < self.epoch or log.membership != self._membership

    def _send_promise(self) -> list[Effect]:
        """Send the Promise if the promised epoch and all earlier batches are on disk.

        This is called after every completed write, because any write may be the last one outstanding. The Promise is
        sent only once per replication session.
        """
        if self._is_writing or not self._session.stream or self._session.promise_sent:
            return []
        self._session.promise_sent = True
        log = self.log
        promise = Promise(
            node=self.settings.node,
            last_epoch=log.last_epoch,
            size=log.tip,
            root=log.tree.root(),
            commit_size=log.commit_size,
            partial=log.membership.partial,
            format=FORMAT,
            begin=log.begin,
        )
        self.state = State.FOLLOWING
        self._detail = f"connected to master {self.master}, epoch {self.epoch}"
        fields: dict[str, object] = {"peer": self.master, "epoch": self.epoch, "size": log.tip}
        return [
            Send(self._session.stream, promise),
            StateChanged(self.state, self._detail),
            LogEvent("info", "following", self._detail, fields),
        ]

    def _end_session(self, reason: str, text: str) -> list[Effect]:
        """Reject the master's last frame, close the replication session, and wait for a master to reconnect."""
        if reason == "erased":
            self._erasure_rejected_at = self.log.tip
        peer = self._session.stream
        if not peer:
            return []
        self._session.stream = ""
        self.state = State.WAITING
        self._detail = f"closed the stream from master {self.master}: {text}"
        return [
            LogEvent("error", "refused", self._detail, {"peer": self.master, "reason": reason, "size": self.log.tip}),
            Send(peer, Refused(reason, text, self.epoch, self._promise_holder)),
            Hangup(peer, reason),
            StateChanged(self.state, self._detail),
        ]

    def _peer_up(self, event: PeerUp) -> list[Effect]:
        """Register a new outgoing stream so that pre-votes can be sent on it. Incoming streams are ignored."""
        if event.peer in self.settings.workers:
            self.election.poll.up(event.peer)
        return []

    def _peer_down(self, event: PeerDown) -> list[Effect]:
        """Handle a closed stream. If the master was replicating over it, end the replication session."""
        self.election.poll.down(event.peer)
        if event.peer != self._session.stream:
            return []
        self._session.stream = ""
        self.election.lost_master(self._now)
        self.state = State.WAITING
        self._detail = f"lost connection to {self.master}: {event.reason}"
        log_event = LogEvent("warning", "peer_lost", self._detail, {"peer": self.master, "epoch": self.epoch})
        return [log_event, StateChanged(self.state, self._detail)]

    def _tick(self, _: Tick) -> list[Effect]:
        """Disconnect from the master if it has gone silent, because a broken connection may never report an error."""
        if not self._session.stream or self._now < self.last_heard + self.settings.unhealthy_s:
            return []
        reason = f"silent for {self._now - self.last_heard:.1f} s"
        return [Hangup(self._session.stream, reason), *self._peer_down(PeerDown(self._session.stream, reason))]

    def _rolled_back(self, event: RolledBack) -> list[Effect]:
        """Abandon the replication session and any requested campaign after a disk rollback is detected.

        No further cleanup is needed, because the monitor has already closed the streams and will start the next state
        machine.
        """
        self._session.stream = ""
        self.state = State.WAITING
        self._detail = event.text
        return [*self.election.drop_request(event.text), StateChanged(self.state, self._detail)]

    def _reconfigured(self, event: Reconfigured) -> list[Effect]:
        self.settings = event.settings
        self.election.settings = event.settings
        self._replica.settings = event.settings
        self._replica.keyring = event.keyring
        return []

    # --- the log -----------------------------------------------------------------------------------

    def _heartbeat(self, frame: Heartbeat) -> list[Effect]:
        """Apply a heartbeat and acknowledge it to show that this node is still following the master."""
        self._session.probe = max(self._session.probe, frame.probe)
        self._session.keeps_up = not frame.out_of_sync
        self.master_can_commit = not frame.cannot_commit
        self._replica.advance_commit(frame.commit_size)
        if frame.whole and self._membership.partial:
            self._membership = replace(self._membership, partial=False)
            return [StorePromise(self.epoch, self.master, self._membership), self._ack()]
        return [self._ack()]

    def _ack(self) -> Effect:
        """Return an Ack with the stored log size. The size is 0 until the log is known to match the master's."""
        size = self.log.stored_size if self._replica.agrees else 0
        ack = Ack(size, self._session.probe, self.log.membership.partial, bool(self.election.unfit))
        return Send(self._session.stream, ack)

    def _stored(self, event: Stored) -> list[Effect]:
        """Handle a completed write by acknowledging the records, or by sending a Promise that the write had delayed."""
        self.log.stored(event.size)
        if not self._session.stream or not self._session.promise_sent:
            return self._send_promise()
        self._replica.advance_commit()
        return [self._ack()]

    def _store_failed(self, event: StoreFailed) -> list[Effect]:
        """Reset the in-memory log to match the disk and disconnect, so that the master resends the lost batches."""
        self.log.reset(event.tree, event.last_epoch, event.epoch_record)
        if not self._session.promise_sent:  # the batch came from an earlier session
            return self._send_promise()
        return self._end_session("full", event.text)

    def _tail_dropped(self, event: TailDropped) -> list[Effect]:
        """Continue after a truncation: install the pending log base, if any, or send a delayed Promise."""
        effects = self._replica.tail_dropped(event)
        if not self._session.stream or self._session.base is None:
            return effects + self._send_promise()
        try:
            return effects + self._replica.replace_log(self._session.base)
        except PeerError as exc:
            return effects + self._end_session(exc.reason, str(exc))

    def _base_stored(self, event: BaseStored) -> list[Effect]:
        """Switch to the newly stored log base. If a master connected during the write, send it the Promise now."""
        return self._replica.base_stored(event) + self._send_promise()

    # --- becoming the master -----------------------------------------------------------------------

    def _elect(self) -> list[Effect]:
        """Run the election logic, closing the former master's stream if this node campaigns."""
        election = self.election
        now = self._now
        effects = election.send_pre_votes(now)
        if election.request or not election.hears_master(now):
            effects += election.decide(now, epoch=self.epoch, promised_to=self.master, is_writing=self._is_writing)
        if effects and isinstance(effects[-1], Lead) and self._session.stream:
            effects.insert(-1, Hangup(self._session.stream, "campaigning"))  # Lead must remain the last effect
        return effects

    def _timeout_now(self, frame: TimeoutNow) -> list[Effect]:
        """Start a campaign for a switchover. The master requests this only after this node has fully caught up."""
        if frame.epoch != self.epoch:
            return []
        if (error := self.promotion_error(accept_data_loss=False)) is not None:
            return self._end_session("unfit", error.message)
        self.election.requested(frame, self._now)
        fields: dict[str, object] = {"peer": self.master, "epoch": frame.epoch}
        return [LogEvent("info", "takeover_requested", f"switchover from {self.master} to this node", fields)]

    def promotion_error(self, *, accept_data_loss: bool) -> ServiceError | None:
        """Return why this node cannot be promoted to master; None if it can."""
        node = self.settings.node
        if node in self.settings.non_voters:
            return BadRequest(f"{node} is not a voter, so it cannot become the master: see `nodes` in its config")
        why = self.election.unfit
        if not why and self.log.membership.partial:
            why = "its disk is new or restored, and it is not in sync yet"
        if why and not accept_data_loss:
            return Unavailable(f"{node} cannot become the master: {why}; promote another node")
        return None

    def _promote(self, event: Promote) -> list[Effect]:
        """Handle an operator's request to promote this node. The other nodes are polled before it campaigns."""
        if (error := self.promotion_error(accept_data_loss=event.accept_data_loss)) is not None:
            return [LogEvent("warning", "cannot_become_master", error.message, {})]
        self.election.requested(event, self._now)
        return []

    def _set_unfit(self, event: Unfit) -> list[Effect]:
        """Record whether this node is eligible to become master.

        The current master is notified immediately, because eligibility affects its choice of successor.
        """
        self.election.unfit = event.reason
        return [self._ack()] if self._session.stream and self._session.promise_sent else []

    @property
    def _promise_holder(self) -> str:
        """The master that this node promised to follow in the current epoch, or "" if that is this node itself."""
        return "" if self.master == self.settings.node else self.master

    def _no_master(self) -> Unavailable:
        """Return the error for a request that was meant for the master but is handled after this node stepped down."""
        return Unavailable(f"{self.settings.node} is now a worker", retry_after_s=0.05)
