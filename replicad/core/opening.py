"""How a master opens an epoch (docs/understand/semantics.md, Epochs and failover).

1. The master promises the epoch to itself, on disk.
2. It sends Prepare to the workers. Each writes the promise to disk before it answers Promise.
3. With the promises of a majority of its voters, it looks for the node with the most recent log, by (last epoch, size).
   Any majority includes a node that has every committed record.
4. If that is another node, the master fetches the records that it lacks. If its own log differs from there on, it moves
   its own records to quarantine first: they were never committed. If the node sends nothing, and the others are a
   majority, the master continues without its promise. If the node has dropped records that the master lacks, the master
   gives up: only a worker takes a base.
5. The log may name other lists of voters that may still be in force. A majority of each must promise, too
   (docs/understand/adr/0023).
6. These nodes answer a probe, which shows that none of them has lost its disk since its promise.
7. The master appends the epoch's first record. The epoch is open when a majority of each list has it on disk.

Partial voters count in no step. There are two exceptions: a new cluster, and --accept-data-loss. If all configured
voters have promised in these cases, no other records can exist, so partial voters become whole with the first record.
--accept-data-loss also ignores ("waives") other lists without a majority.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace

from replicad.core import election_rules, voters_text
from replicad.core.common_prefix import RootSearch, fork_text
from replicad.core.effects import (
    DropTail,
    Effect,
    Event,
    FrameArrived,
    Lead,
    Note,
    PromiseStored,
    RootRead,
    Send,
    StoreBatch,
    StoreFailed,
    StorePromise,
    TailDropped,
)
from replicad.core.messages import Fetch, Promise, RootAnswer, Supply
from replicad.core.progress import Progress
from replicad.core.replication import Replication
from replicad.errors import PeerError
from replicad.log.batch import Batch
from replicad.log.limits import EPOCHS_SKIPPED
from replicad.log.voters import MAX_IN_FORCE, EpochLists, VoterList, has_majority


class Opening:
    """The steps of one opening. It sees each event after :class:`Replication`, which runs the workers' sessions."""

    def __init__(
        self,
        replication: Replication,
        lead: Lead,
        *,
        append_fetched: Callable[[Batch], StoreBatch],
        append_first: Callable[[EpochLists], list[Effect]],
        new_history: Callable[[], str],
    ) -> None:
        """``append_fetched`` checks and appends a batch, or raises PeerError. ``append_first`` begins the epoch."""
        self._replication, self._log, self.lead = replication, replication.log, lead
        self._append_fetched, self._append_first, self._new_history = append_fetched, append_first, new_history
        self._node, self._voters = replication.settings.node, replication.settings.voter_list
        self._membership = self._log.membership  # the latest value, which may not be on disk yet
        self._source: Progress | None = None  # the worker whose records are being fetched
        self._source_promise: Promise | None = None
        self._source_since = 0.0
        self._search: RootSearch | None = None
        self._fetching = False  # a Fetch is outstanding
        self._truncating = False
        self._skipped: set[str] = set()  # sources that sent nothing: their promises do not count
        self._probed: set[tuple[str, int]] = set()  # the workers and sessions that got the last probe
        self._founding_sessions: dict[str, int] = {}  # of partial workers that become whole with the first record
        self._best: dict[str, int] = {}  # the highest value of each measure of progress
        self._reported = ""
        self.lists: tuple[VoterList, ...] = ()  # set when the epoch begins
        self.progress_at = 0.0  # when the opening last made progress
        self.detail = "writing the promise to disk"
        self.is_open = False
        self.must_restart = False  # a partial voter that is needed has a new session, and perhaps another disk
        self.cannot_fetch = ""  # why this node must give up

    def start(self, now: float) -> list[Effect]:
        self.progress_at = now
        if self.lead.log_id is not None and not self._log.tip:
            self._membership = replace(self._membership, log_id=self.lead.log_id)
        return [StorePromise(self._replication.epoch, self._node, self._membership)]

    def step(self, event: Event, now: float) -> list[Effect]:
        """Handle an event, and take the steps that are possible now."""
        if self._source is not None and self._source.promise is not self._source_promise:  # its session has ended
            self._drop_source()
        effects = self._handle(event)
        if self._replication.is_promised and not self.lists:
            effects += self._skip_stuck_source(now) + self._collect_promises(now)
        if self.lists:
            effects += self._await_first_record(now)
        self._note_progress(now)
        return effects

    def _handle(self, event: Event) -> list[Effect]:
        log, source, search = self._log, self._source, self._search
        match event:
            case PromiseStored():
                log.membership = event.membership
                return self._replication.promised()
            case TailDropped():
                log.reset(event.tree, event.last_epoch, event.epoch_record)
                self._truncating = False
            case StoreFailed() if not self.lists:  # fetched records can be fetched again
                log.reset(event.tree, event.last_epoch, event.epoch_record)
                return self._interrupt("full")
            case RootRead() if search and source and (event.peer, event.session) == (source.name, source.session):
                return search.own_root(event.size, event.root, log)
            case FrameArrived(peer, RootAnswer(size, root)) if search and peer == search.peer:
                return search.peer_root(size, root, log)
            case FrameArrived(peer, Supply(batches)) if self._fetching and source and peer == source.name:
                return self._supplied(peer, batches)
        return []

    def _note_progress(self, now: float) -> None:
        """Update ``progress_at``. Only a new maximum counts, so a worker that keeps reconnecting is not progress."""
        workers = self._replication.workers.values()
        reached = {
            "promises": len(self._promises),
            "records here": self._log.stored_size,
            "records on workers": sum(worker.acked_size for worker in workers),
            "search with the source": self._search.steps if self._search else 0,
            **{f"search with {worker.name}": worker.search.steps for worker in workers if worker.search},
        }
        if self._truncating:
            self._best, self.progress_at = {}, now
        elif higher := {measure: value for measure, value in reached.items() if value > self._best.get(measure, 0)}:
            self._best, self.progress_at = self._best | higher, now

    # --- promises ----------------------------------------------------------------------------------

    @property
    def _promises(self) -> dict[str, Promise]:
        workers = self._replication.workers.items()
        return {name: worker.promise for name, worker in workers if worker.promise and name not in self._skipped}

    @property
    def _counts_partial(self) -> bool:
        """Whether the exception for a new cluster and for --accept-data-loss applies."""
        return self.lead.needs_all and set(self._voters) <= {self._node, *self._promises}

    def _counted(self) -> set[str]:
        """Return the nodes whose promises count, this node included."""
        if self._counts_partial:
            return {self._node, *self._promises}
        whole = {name for name, promise in self._promises.items() if not promise.partial}
        return set() if self._membership.partial else {self._node, *whole}

    def _collect_promises(self, now: float) -> list[Effect]:
        """Get the promises and the most recent log, then begin the epoch."""
        log = self._log
        effects = self._fetch()
        if self._source is not None or self._is_writing:
            return effects
        counted = self._counted()
        if not has_majority(self._voters, counted):
            return effects + self._wait_for([self._voters], "promise", counted)
        # A more recent log has all records that are committed here, and may show that an older list was replaced.
        ahead = max(self._promises.values(), key=_log_position, default=None)
        if ahead is not None and _log_position(ahead) > (log.last_epoch, log.tip):
            self._source_since = now
            return effects + self._choose_source(ahead) + self._fetch()
        return effects + self._try_begin(counted, now)

    def _try_begin(self, counted: set[str], now: float) -> list[Effect]:
        """Begin the epoch if each list of voters in force has enough promises. This log is the most recent one."""
        in_force = self._log.lists_in_force(self._voters)
        if len(in_force) > MAX_IN_FORCE:
            self.detail = voters_text.too_many(in_force)
            return self._report()
        lacking = tuple(each for each in in_force if not has_majority(each, counted))
        if lacking and not self.lead.accept_data_loss:
            return self._wait_for(lacking, "promise", counted)
        if lacking and not self._counts_partial:
            missing = ", ".join(name for name in self._voters if name not in (self._node, *self._promises))
            self.detail = f"--accept-data-loss needs all voters in the config; waiting for {missing}"
            return []
        lists = tuple(each for each in in_force if each not in lacking)
        return self._begin(lists, lacking) if self._is_confirmed(lists, counted) else self._probe(now)

    @property
    def _is_writing(self) -> bool:
        return self._truncating or self._log.stored_size < self._log.tip

    def _is_confirmed(self, lists: Collection[VoterList], counted: set[str]) -> bool:
        """Return whether enough promises were on disks at the same time.

        A single worker needs no probe: this node's promise was on disk when that worker promised.
        """
        replication = self._replication
        probed = [w for w in replication.workers.values() if (w.name, w.session) in self._probed]
        answered = {worker.name for worker in probed if worker.probe_acked >= replication.probe}
        groups = [answered & counted, *({name} for name in counted)]
        return any(all(has_majority(each, {self._node, *group}) for each in lists) for group in groups)

    def _probe(self, now: float) -> list[Effect]:
        sessions = {(name, self._replication.workers[name].session) for name in self._promises}
        if sessions <= self._probed:
            return []
        self._probed, self.detail = sessions, "waiting for the voters to confirm their promises"
        return self._replication.send_probe(now)

    def _wait_for(self, lists: Collection[VoterList], need: voters_text.Need, have: Collection[str]) -> list[Effect]:
        """Set ``detail`` to the voters that are missing. Log it if only a change of the config can end the wait."""
        settings = self._replication.settings
        partial = [name for name, promise in self._promises.items() if promise.partial and not self.lead.needs_all]
        self.detail = voters_text.shortfall(settings, lists, need, have=have, partial=partial)
        return [] if all(has_majority(each, (self._node, *settings.workers)) for each in lists) else self._report()

    def _report(self) -> list[Effect]:
        if self.detail == self._reported:
            return []
        self._reported = self.detail
        return [Note("error", "unknown_voters", self.detail, {"epoch": self._replication.epoch})]

    # --- the most recent log -----------------------------------------------------------------------

    def _choose_source(self, promise: Promise) -> list[Effect]:
        log, source = self._log, self._replication.workers[promise.node]
        if log.tip < promise.begin:
            self.cannot_fetch = election_rules.behind_begin_text(promise.node, promise.begin)
            return []
        self._source, self._source_promise = source, promise
        self.detail = (
            f"{source.name} has a more recent log: size {promise.size}, epoch {promise.last_epoch}; fetching it"
        )
        note = Note("info", "fetch", self.detail, {"peer": source.name, "size": log.tip, "peer_size": promise.size})
        high = min(promise.size, log.stored_size)
        self._search = RootSearch(
            source.name, source.session, promise, low=max(log.commit_size, promise.begin), high=high
        )
        return [note, *self._search.ask(log)]

    def _skip_stuck_source(self, now: float) -> list[Effect]:
        """Give up a source that promises and then sends nothing, like a former master with a broken link or disk."""
        source, waited_s = self._source, now - max(self.progress_at, self._source_since)
        if source is None or waited_s < self._replication.settings.unhealthy_s / 2 or self._is_writing:
            return []
        others = self._counted() - {source.name}
        if self.lead.needs_all or not all(
            has_majority(each, others) for each in self._log.lists_in_force(self._voters)
        ):
            return []
        self._skipped.add(source.name)
        self.progress_at = now
        text = f"{source.name} has sent no records for {waited_s:.1f} s; a majority continues without it"
        return [Note("warning", "fetch_abandoned", text, {"peer": source.name}), *self._interrupt(text)]

    def _fetch(self) -> list[Effect]:
        """Take the next step with the source: end the search for the common prefix, truncate, or fetch."""
        log, promise = self._log, self._source_promise
        if promise is None or self._fetching or self._is_writing:
            return []
        if self._search is not None:
            return self._end_search(self._search)
        if log.tip >= promise.size:
            if log.last_epoch < promise.last_epoch:
                return self._interrupt("its log is not the one that it announced")
            self._drop_source()
            return []
        self._fetching = True
        return [Send(promise.node, Fetch(log.tip, self._replication.settings.read_bytes))]

    def _end_search(self, search: RootSearch) -> list[Effect]:
        log, agreed = self._log, search.agreed
        if agreed is None or (agreed < log.tip and log.pending_root_reads):  # do not truncate under a pending read
            return []
        if agreed < search.low > log.commit_size:
            self.cannot_fetch = election_rules.behind_begin_text(search.peer, search.low)
            return []
        if agreed < log.commit_size:
            text = fork_text(search.peer, log.commit_size)
            return [Note("error", "fork", text, {"peer": search.peer}), *self._interrupt(text)]
        self._search = None
        if agreed == log.tip:
            return self._fetch()
        self._truncating = True
        return [DropTail(agreed, f"{search.peer} has a more recent log, with other records from offset {agreed} on")]

    def _supplied(self, peer: str, batches: Collection[Batch]) -> list[Effect]:
        self._fetching = False
        effects: list[Effect] = []
        try:
            if not batches:
                raise PeerError("gap", f"{peer} sent no batch at offset {self._log.tip}, though its log is longer")
            for batch in batches:
                effects += [self._append_fetched(batch)]
        except PeerError as exc:
            effects.append(Note("error", "refused", str(exc), {"peer": peer, "reason": exc.reason}))
            effects += self._interrupt(exc.reason)
        return effects

    def _interrupt(self, reason: str) -> list[Effect]:
        """Stop fetching from the source and end its stream. It may be used again when it is back."""
        source = self._source
        self._drop_source()
        return [source.hang_up(reason)] if source else []

    def _drop_source(self) -> None:
        self._source, self._source_promise, self._search, self._fetching = None, None, None, False

    # --- the first record --------------------------------------------------------------------------

    def _begin(self, lists: tuple[VoterList, ...], waived: tuple[VoterList, ...]) -> list[Effect]:
        log, replication, size = self._log, self._replication, self._log.tip
        self.lists = lists
        if self._counts_partial:
            self._founding_sessions = {name: replication.workers[name].session for name in self._promises}
        prior = tuple(each for each in lists if each != self._voters)
        whole = [name for name, promise in self._promises.items() if not promise.partial]
        whole += [] if self._membership.partial else [self._node]
        at_risk = [*waived, *(each for each in lists if not has_majority(each, whole))]
        history = self._history(may_lose_records=bool(at_risk))
        effects = self._append_first(EpochLists(self._voters, prior, waived, history)) + replication.began()
        if at_risk and self.lead.accept_data_loss:
            text = voters_text.waived(at_risk, size=size, commit_size=log.commit_size)
            effects.append(Note("error", "data_loss_accepted", text, {"epoch": replication.epoch, "size": size}))
        return effects

    def _history(self, *, may_lose_records: bool) -> str:
        """Return the epoch's history. All committed logs of one history are prefixes of one log."""
        log, replication = self._log, self._replication
        if not log.history:
            return self._new_history()
        is_restored = replication.epoch - log.last_epoch >= EPOCHS_SKIPPED
        return self._new_history() if may_lose_records or is_restored else log.history

    def _await_first_record(self, now: float) -> list[Effect]:
        log, workers = self._log, self._replication.workers.values()
        if log.stored_size <= log.epoch_offset or log.membership != self._membership:
            self.detail = "writing the first record to disk"
            return []
        if log.membership.partial:
            self._membership = replace(log.membership, partial=False)
            return [StorePromise(self._replication.epoch, self._node, self._membership)]
        effects: list[Effect] = []
        for worker in workers:
            # Only with the first record: a worker that refuses it reconnects often, and each restart takes an epoch.
            if (
                worker.partial
                and worker.promise
                and worker.name in self._founding_sessions
                and worker.acked_size > log.epoch_offset
            ):
                if worker.session != self._founding_sessions[worker.name]:
                    self.must_restart = True
                else:
                    effects += self._replication.declare_whole(worker, now)
        have = {self._node, *(worker.name for worker in workers if worker.counted_size > log.epoch_offset)}
        if lacking := [each for each in self.lists if not has_majority(each, have)]:
            return effects + self._wait_for(lacking, "store", have)
        self.must_restart = False
        if log.membership.bootstrap:
            self._membership = replace(log.membership, bootstrap=False)
            return [*effects, StorePromise(self._replication.epoch, self._node, self._membership)]
        self.is_open = True
        return effects


def _log_position(promise: Promise) -> tuple[int, int]:
    return promise.last_epoch, promise.size
