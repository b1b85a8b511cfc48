"""Open a new epoch on the master (docs/reference/semantics.md, "Who is the master").

Before it accepts posts, a master must fence off earlier masters and obtain every record that they committed:

1. The master persists its own promise for the epoch.
2. It sends Prepare to the workers, each of which persists its promise before responding with Promise.
3. Once a majority of its voters has promised, it finds the most recent log by comparing (last epoch, size). Any
   majority includes a node that has every committed record.
4. If that log is on another node, the master fetches the missing records, after quarantining any divergent local
   records, which cannot have been committed. If the node sends nothing and the others form a majority, the master
   proceeds without its promise. If retention has already deleted the missing records, the master gives up, because only
   a worker can install a log base.
5. If the log names other voter lists that may still be in force, a majority of each must also promise
   (docs/internals/adr/0023).
6. These nodes respond to a probe (a numbered heartbeat) to show that none has lost its disk since promising.
7. The master appends the epoch's first record. The epoch is open once a majority of every list has stored it.

Recovering voters may have forgotten records and promises, so they do not count in any step, except in a new cluster or
with --accept-data-loss. In those two cases, promises from all configured voters show that no other records can exist,
so recovering voters become recovered by storing the first record. --accept-data-loss also ignores ("waives") any other
list that cannot form a majority.

A node's *membership* is stored with its promise. It records which log the node belongs to, whether the node is
recovering, and whether it may create a new log.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace

from replicad.core import voters_text
from replicad.core.effects import (
    Effect,
    Event,
    Lead,
    LogEvent,
    PromiseStored,
    StoreBatch,
    StoreFailed,
    StorePromise,
)
from replicad.core.fetching import Fetcher
from replicad.core.messages import Promise
from replicad.core.replication import Replication
from replicad.log.batch import Batch
from replicad.log.limits import EPOCHS_SKIPPED
from replicad.log.voters import MAX_IN_FORCE, EpochLists, VoterList, has_majority


class Opening:
    """One attempt to open an epoch. Receives each event after :class:`Replication` has handled it."""

    def __init__(
        self,
        replication: Replication,
        lead: Lead,
        *,
        append_fetched: Callable[[Batch], StoreBatch],
        append_first: Callable[[EpochLists], list[Effect]],
        new_history: Callable[[], str],
    ) -> None:
        """Set up the attempt. Nothing happens until :meth:`start` is called.

        Args:
            replication: The master's worker sessions, log and epoch.
            lead: The effect that made this node the master.
            append_fetched: Verifies and appends a batch from another node, or raises PeerError.
            append_first: Signs and appends the epoch's first record.
            new_history: Returns a random history name.
        """
        self.lead = lead
        self._replication = replication
        self._log = replication.log
        self._node = replication.settings.node
        self._voters = replication.settings.voter_list
        self._append_first = append_first
        self._new_history = new_history
        self._fetcher = Fetcher(replication, append_fetched)

        self._membership = self._log.membership  # the latest value, which may not be on disk yet
        self._skipped: set[str] = set()  # unresponsive sources, whose promises are ignored
        self._probed_sessions: dict[str, int] = {}  # by worker: the session in which the last probe was sent
        self._founding_sessions: dict[str, int] = {}  # sessions of the workers that recover with the first record
        self._high_marks: dict[str, int] = {}  # high-water mark of each progress measure
        self._logged_detail = ""
        self.lists: tuple[VoterList, ...] = ()  # each needs a majority; empty until the first record is appended

        # The master reads these after each step.
        self.progress_at = 0.0  # when the opening last made progress
        self.detail = "writing the promise to disk"
        self.is_open = False
        self.must_restart = False  # a required recovering voter reconnected, possibly with a different disk

    @property
    def cannot_fetch(self) -> str:
        """The reason why this node cannot obtain the most recent log and must abandon the epoch, or "" if none."""
        return self._fetcher.failure

    def start(self, now: float) -> list[Effect]:
        """Store this node's own promise for the epoch."""
        self.progress_at = now
        if self.lead.log_id is not None and not self._log.tip:
            self._membership = replace(self._membership, log_id=self.lead.log_id)
        return [self._store_promise()]

    def _store_promise(self) -> Effect:
        """Persist this node's own promise together with its current membership."""
        return StorePromise(self._replication.epoch, self._node, self._membership)

    def step(self, event: Event, now: float) -> list[Effect]:
        """Handle an event and advance as far as possible."""
        self._fetcher.forget_lost_source()
        effects = self._handle(event)
        if self._replication.is_promised and not self.lists:
            effects += self._skip_stuck_source(now) + self._collect_promises(now)
        if self.lists:
            effects += self._await_first_record(now)
        self._update_progress(now)
        return effects

    def _handle(self, event: Event) -> list[Effect]:
        """Handle the result of an earlier effect."""
        if isinstance(event, PromiseStored):
            self._log.membership = event.membership
            return self._replication.promised()
        if isinstance(event, StoreFailed) and not self.lists:  # fetched records can be fetched again
            self._log.reset(event.tree, event.last_epoch, event.epoch_record)
            return self._fetcher.interrupt("full")
        return self._fetcher.handle(event)

    def _update_progress(self, now: float) -> None:
        """Update ``progress_at`` if a progress counter, such as the number of promises, has reached a new maximum.

        A mere increase is not enough, because a worker that keeps reconnecting would then be mistaken for progress.
        """
        if self._fetcher.is_truncating:  # the log is shrinking, so the old marks would be out of reach for a long time
            self._high_marks = {}
            self.progress_at = now
            return
        workers = self._replication.workers.values()
        measures = {
            "promises": len(self._promises),
            "records here": self._log.stored_size,
            "records on workers": sum(worker.acked_size for worker in workers),
            "search with the source": self._fetcher.search_steps,
        }
        for worker in workers:
            if worker.search:
                measures[f"search with {worker.name}"] = worker.search.steps
        for measure, value in measures.items():
            if value > self._high_marks.get(measure, 0):
                self._high_marks[measure] = value
                self.progress_at = now

    # --- promises ----------------------------------------------------------------------------------

    @property
    def _promises(self) -> dict[str, Promise]:
        """The promises of connected workers, keyed by name."""
        workers = self._replication.workers.items()
        return {name: worker.promise for name, worker in workers if worker.promise and name not in self._skipped}

    @property
    def _counts_partial(self) -> bool:
        """Whether recovering voters count toward a majority.

        They do only in a new cluster or with --accept-data-loss, and only after all voters have promised.
        """
        return self.lead.needs_all and set(self._voters) <= {self._node, *self._promises}

    def _counted(self) -> set[str]:
        """Return the nodes whose promises count toward a majority, including this node."""
        if self._counts_partial:
            return {self._node, *self._promises}
        if self._membership.partial:  # outside the exception, a recovering node cannot become master
            return set()
        whole = {name for name, promise in self._promises.items() if not promise.partial}
        return {self._node, *whole}

    def _collect_promises(self, now: float) -> list[Effect]:
        """Collect promises and fetch the most recent log, then start the epoch."""
        log = self._log
        effects = self._fetcher.advance()
        if self._fetcher.source is not None or self._fetcher.is_writing:
            return effects
        counted = self._counted()
        if not has_majority(self._voters, counted):
            return effects + self._wait_for([self._voters], "promise", counted)
        # A more recent log contains all locally committed records and may show that an older voter list is obsolete.
        ahead = max(self._sources(counted), key=_log_position, default=None)
        if ahead is not None and _log_position(ahead) > (log.last_epoch, log.tip):
            return effects + self._fetch_from(ahead, now)
        return effects + self._try_begin(counted, now)

    def _try_begin(self, counted: set[str], now: float) -> list[Effect]:
        """Start the epoch if a majority of every voter list in force has promised.

        Call this only after fetching any missing records, so that the local log is the most recent one.
        """
        in_force = self._log.lists_in_force(self._voters)
        if len(in_force) > MAX_IN_FORCE:
            self.detail = voters_text.too_many(in_force)
            return self._log_detail()
        without_majority = tuple(voters for voters in in_force if not has_majority(voters, counted))
        if without_majority and not self.lead.accept_data_loss:
            return self._wait_for(without_majority, "promise", counted)
        if without_majority and not self._counts_partial:
            missing = ", ".join(name for name in self._voters if name not in (self._node, *self._promises))
            self.detail = f"--accept-data-loss requires all configured voters; waiting for {missing}"
            return []
        lists = tuple(voters for voters in in_force if voters not in without_majority)
        if not self._is_confirmed(lists, counted):
            return self._probe(now)
        return self._begin(lists, waived=without_majority)

    def _is_confirmed(self, lists: Collection[VoterList], counted: set[str]) -> bool:
        """Return whether the promises that form a majority are known to have been on disk at the same time.

        If this node and one worker form a majority, this is always true, because this node stored its promise first.

        If several workers are needed, one worker could lose its disk before the next has promised, and go back to
        following an earlier master. To rule this out, the workers must respond to a probe sent after the last promise.
        """
        if any(_has_all_majorities(lists, {self._node, name}) for name in counted):
            return True
        confirmed = {self._node}
        for name, worker in self._replication.workers.items():
            was_probed = self._probed_sessions.get(name) == worker.session
            if name in counted and was_probed and worker.probe_acked >= self._replication.probe:
                confirmed.add(name)
        return _has_all_majorities(lists, confirmed)

    def _probe(self, now: float) -> list[Effect]:
        """Send a new probe if a promise has arrived since the last probe, which cannot confirm that promise."""
        sessions = {name: self._replication.workers[name].session for name in self._promises}
        if all(self._probed_sessions.get(name) == session for name, session in sessions.items()):
            return []
        self._probed_sessions = sessions
        self.detail = "waiting for the voters to confirm their promises"
        return self._replication.send_probe(now)

    def _wait_for(self, lists: Collection[VoterList], need: voters_text.Need, have: Collection[str]) -> list[Effect]:
        """Set ``detail`` to a description of the missing voters, and log it if a config change is required."""
        settings = self._replication.settings
        partial = [name for name, promise in self._promises.items() if promise.partial and not self.lead.needs_all]
        self.detail = voters_text.shortfall(settings, lists, need, have=have, partial=partial)
        if _has_all_majorities(lists, {self._node, *settings.workers}):
            return []
        return self._log_detail()

    def _log_detail(self) -> list[Effect]:
        """Log ``detail`` as an error that requires operator action, suppressing repeats."""
        if self.detail == self._logged_detail:
            return []
        self._logged_detail = self.detail
        return [LogEvent("error", "unknown_voters", self.detail, {"epoch": self._replication.epoch})]

    # --- the most recent log -----------------------------------------------------------------------

    def _sources(self, counted: set[str]) -> list[Promise]:
        """Return the promises of the nodes whose logs this master may adopt.

        A recovering node is excluded if its log ends in the same epoch as this node's log or that of a voter that
        counts toward the majority. Its log cannot be trusted even if it is longer: a master that is resumed from a VM
        memory snapshot writes different records at offsets already used in its epoch, until it detects the rollback and
        starts recovering.
        """
        promises = self._promises.values()
        counted_epochs = {promise.last_epoch for promise in promises if promise.node in counted}
        counted_epochs.add(self._log.last_epoch)
        return [promise for promise in promises if promise.node in counted or promise.last_epoch not in counted_epochs]

    def _fetch_from(self, promise: Promise, now: float) -> list[Effect]:
        """Start fetching the log of the worker that sent this promise.

        When the Fetcher has finished, :meth:`_collect_promises` compares the logs again.
        """
        effects = self._fetcher.begin(promise, now)
        if self._fetcher.source is None:  # the reason is in cannot_fetch
            return effects
        name = promise.node
        self.detail = f"{name} has a more recent log: size {promise.size}, epoch {promise.last_epoch}; fetching it"
        log_event = LogEvent(
            "info", "fetch", self.detail, {"peer": name, "size": self._log.tip, "peer_size": promise.size}
        )
        return [log_event, *effects, *self._fetcher.advance()]

    def _skip_stuck_source(self, now: float) -> list[Effect]:
        """Stop fetching from a worker that sends no records, provided that the other nodes form a majority.

        Such a worker may be a former master with a broken link or disk, for example.
        """
        source = self._fetcher.source
        if source is None or self._fetcher.is_writing or self.lead.needs_all:
            return []
        waited_s = now - max(self.progress_at, source.chosen_at)
        if waited_s < self._replication.settings.unhealthy_s / 2:  # the master steps down after the full timeout
            return []
        # Any majority has every committed record, so it is safe to proceed if the other nodes form one.
        name = source.worker.name
        if not _has_all_majorities(self._log.lists_in_force(self._voters), self._counted() - {name}):
            return []
        self._skipped.add(name)
        self.progress_at = now
        text = f"{name} has sent no records for {waited_s:.1f} s; continuing with the remaining majority"
        return [LogEvent("warning", "fetch_abandoned", text, {"peer": name}), *self._fetcher.interrupt(text)]

    # --- the first record --------------------------------------------------------------------------

    def _begin(self, lists: tuple[VoterList, ...], waived: tuple[VoterList, ...]) -> list[Effect]:
        """Append the epoch's first record.

        ``lists`` are the voter lists in which a majority has promised. ``waived`` are the lists without a majority,
        which are ignored because the operator accepted data loss.
        """
        log = self._log
        replication = self._replication
        size = log.tip  # excluding the epoch's first record
        self.lists = lists
        if self._counts_partial:
            self._founding_sessions = {name: replication.workers[name].session for name in self._promises}
        prior = tuple(voters for voters in lists if voters != self._voters)
        whole = [name for name, promise in self._promises.items() if not promise.partial]
        if not self._membership.partial:
            whole.append(self._node)
        # A list without a majority of recovered nodes may have committed records that none of these nodes has.
        at_risk = list(waived)
        at_risk += [voters for voters in lists if not has_majority(voters, whole)]
        history = self._history(may_lose_records=bool(at_risk))
        effects = self._append_first(EpochLists(self._voters, prior, waived, history)) + replication.epoch_started()
        if at_risk and self.lead.accept_data_loss:
            text = voters_text.waived(at_risk, size=size, commit_size=log.commit_size)
            effects.append(LogEvent("error", "data_loss_accepted", text, {"epoch": replication.epoch, "size": size}))
        return effects

    def _history(self, *, may_lose_records: bool) -> str:
        """Return the history name for this epoch.

        All committed logs within a history must be prefixes of a single log, so a new history starts whenever records
        may have been lost.
        """
        log = self._log
        if not log.history:  # a new log, or one that predates histories
            return self._new_history()
        is_restored = self._replication.epoch - log.last_epoch >= EPOCHS_SKIPPED  # only a restore skips this many
        if may_lose_records or is_restored:
            return self._new_history()
        return log.history

    def _await_first_record(self, now: float) -> list[Effect]:
        """Open the epoch once a majority of each voter list has stored the epoch's first record."""
        log = self._log
        if log.stored_size <= log.epoch_offset or log.membership != self._membership:
            self.detail = "writing the first record to disk"
            return []
        if log.membership.partial:  # under the exception, storing the first record completes recovery
            self._membership = replace(log.membership, partial=False)
            return [self._store_promise()]
        effects = self._declare_founders_whole(now)
        have = {name for name, worker in self._replication.workers.items() if worker.counted_size > log.epoch_offset}
        have.add(self._node)
        without_majority = [voters for voters in self.lists if not has_majority(voters, have)]
        if without_majority:
            return effects + self._wait_for(without_majority, "store", have)
        self.must_restart = False  # the majorities do not depend on the worker that reconnected
        if log.membership.bootstrap:  # `init` grants permission to create a log only once
            self._membership = replace(log.membership, bootstrap=False)
            return [*effects, self._store_promise()]
        self.is_open = True
        return effects

    def _declare_founders_whole(self, now: float) -> list[Effect]:
        """Mark recovering workers as recovered once they have stored the epoch's first record.

        This applies only to the workers whose promises were counted to start the epoch.
        """
        effects: list[Effect] = []
        for name, founding_session in self._founding_sessions.items():
            worker = self._replication.workers[name]
            if not (worker.partial and worker.promise):
                continue
            # Wait for the record even before restarting. A worker that rejects it keeps reconnecting, and every restart
            # would consume another epoch.
            if worker.acked_size <= self._log.epoch_offset:
                continue
            if worker.session == founding_session:
                effects += self._replication.declare_whole(worker, now)
            else:
                self.must_restart = True
        return effects


def _has_all_majorities(lists: Collection[VoterList], nodes: Collection[str]) -> bool:
    return all(has_majority(voters, nodes) for voters in lists)


def _log_position(promise: Promise) -> tuple[int, int]:
    """Return a sort key that orders logs from least to most recent."""
    return promise.last_epoch, promise.size
