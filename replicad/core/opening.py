"""How a master opens an epoch (docs/understand/semantics.md, Epochs and failover).

An *epoch* is one term of one master. A node that *promises* an epoch refuses the masters of all lower ones. Before a
master accepts posts, it must shut out earlier masters in this way, and have all records that they have committed:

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
6. These nodes answer a probe (a numbered heartbeat), which shows that none of them has lost its disk since its
   promise.
7. The master appends the epoch's first record. The epoch is open when a majority of each list has it on disk.

A voter with a new or restored disk is *partial*, because it may have forgotten records and promises; the others are
*whole*.

Partial voters count in no step. There are two exceptions: a new cluster, and --accept-data-loss. If all configured
voters have promised in these cases, no other records can exist, so partial voters become whole with the first record.
--accept-data-loss also ignores ("waives") other lists without a majority.

A *base* stands for records that retention has dropped. A node's *membership* is what it stores beside its promise:
which log it belongs to, whether it is partial, and whether it may begin a new log.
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
        """Prepare the opening; :meth:`start` begins it.

        Args:
            replication: The master's sessions, with its log and its epoch.
            lead: The decision that has made this node the master.
            append_fetched: Checks and appends a batch of another node, or raises PeerError.
            append_first: Signs and appends the epoch's first record.
            new_history: Returns a random name for a history.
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
        self._skipped: set[str] = set()  # sources that sent nothing: their promises do not count
        self._probed_sessions: dict[str, int] = {}  # by worker: the session that got the last probe
        self._founding_sessions: dict[str, int] = {}  # of partial workers that become whole with the first record
        self._high_marks: dict[str, int] = {}  # the highest value of each measure of progress
        self._logged_detail = ""
        self.lists: tuple[VoterList, ...] = ()  # each needs a majority; empty until the first record is appended

        # The master reads these after each step.
        self.progress_at = 0.0  # when the opening last made progress
        self.detail = "writing the promise to disk"
        self.is_open = False
        self.must_restart = False  # a partial voter that is needed has a new session, and perhaps another disk

    @property
    def cannot_fetch(self) -> str:
        """Why this node cannot get the most recent log, and must give up; "" if nothing stands against it."""
        return self._fetcher.failure

    def start(self, now: float) -> list[Effect]:
        """Promise the epoch to this node itself."""
        self.progress_at = now
        if self.lead.log_id is not None and not self._log.tip:
            self._membership = replace(self._membership, log_id=self.lead.log_id)
        return [self._store_promise()]

    def _store_promise(self) -> Effect:
        """Write this node's promise to itself. The same write stores a change of its membership."""
        return StorePromise(self._replication.epoch, self._node, self._membership)

    def step(self, event: Event, now: float) -> list[Effect]:
        """Handle an event, and take the steps that are possible now."""
        self._fetcher.forget_lost_source()
        effects = self._handle(event)
        if self._replication.is_promised and not self.lists:
            effects += self._skip_stuck_source(now) + self._collect_promises(now)
        if self.lists:
            effects += self._await_first_record(now)
        self._note_progress(now)
        return effects

    def _handle(self, event: Event) -> list[Effect]:
        """Take the answer to an earlier effect of the opening."""
        if isinstance(event, PromiseStored):
            self._log.membership = event.membership
            return self._replication.promised()
        if isinstance(event, StoreFailed) and not self.lists:  # fetched records can be fetched again
            self._log.reset(event.tree, event.last_epoch, event.epoch_record)
            return self._fetcher.interrupt("full")
        return self._fetcher.handle(event)

    def _note_progress(self, now: float) -> None:
        """Update ``progress_at``. Only a new maximum counts, so a worker that keeps reconnecting is not progress."""
        if self._fetcher.is_truncating:  # the log shrinks, so the marks from before could not be reached for long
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
        """The promises of the workers that are connected, by name."""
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
        if self._membership.partial:  # without the exception, a partial node cannot lead at all
            return set()
        whole = {name for name, promise in self._promises.items() if not promise.partial}
        return {self._node, *whole}

    def _collect_promises(self, now: float) -> list[Effect]:
        """Get the promises and the most recent log, then begin the epoch."""
        log = self._log
        effects = self._fetcher.advance()
        if self._fetcher.source is not None or self._fetcher.is_writing:
            return effects
        counted = self._counted()
        if not has_majority(self._voters, counted):
            return effects + self._wait_for([self._voters], "promise", counted)
        # A more recent log has all records that are committed here, and may show that an older list was replaced.
        ahead = max(self._sources(counted), key=_log_position, default=None)
        if ahead is not None and _log_position(ahead) > (log.last_epoch, log.tip):
            return effects + self._fetch_from(ahead, now)
        return effects + self._try_begin(counted, now)

    def _try_begin(self, counted: set[str], now: float) -> list[Effect]:
        """Begin the epoch if each list of voters in force has enough promises. This log is the most recent one."""
        in_force = self._log.lists_in_force(self._voters)
        if len(in_force) > MAX_IN_FORCE:
            self.detail = voters_text.too_many(in_force)
            return self._log_detail()
        lacking = tuple(voters for voters in in_force if not has_majority(voters, counted))
        if lacking and not self.lead.accept_data_loss:
            return self._wait_for(lacking, "promise", counted)
        if lacking and not self._counts_partial:
            missing = ", ".join(name for name in self._voters if name not in (self._node, *self._promises))
            self.detail = f"--accept-data-loss needs all voters in the config; waiting for {missing}"
            return []
        lists = tuple(voters for voters in in_force if voters not in lacking)
        if not self._is_confirmed(lists, counted):
            return self._probe(now)
        return self._begin(lists, waived=lacking)

    def _is_confirmed(self, lists: Collection[VoterList], counted: set[str]) -> bool:
        """Return whether enough promises were on disks at the same time.

        A single worker needs no probe: this node's promise was on disk when that worker promised.

        With several, one may promise and lose its disk before the next one promises. It could then follow an earlier
        master again. An answer to a probe that is later than all promises rules that out.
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
        """Send a new probe if a promise has arrived since the last one: a probe must be later than all promises."""
        sessions = {name: self._replication.workers[name].session for name in self._promises}
        if all(self._probed_sessions.get(name) == session for name, session in sessions.items()):
            return []
        self._probed_sessions = sessions
        self.detail = "waiting for the voters to confirm their promises"
        return self._replication.send_probe(now)

    def _wait_for(self, lists: Collection[VoterList], need: voters_text.Need, have: Collection[str]) -> list[Effect]:
        """Set ``detail`` to the voters that are missing. Log it if only a change of the config can end the wait."""
        settings = self._replication.settings
        partial = [name for name, promise in self._promises.items() if promise.partial and not self.lead.needs_all]
        self.detail = voters_text.shortfall(settings, lists, need, have=have, partial=partial)
        if _has_all_majorities(lists, {self._node, *settings.workers}):
            return []
        return self._log_detail()

    def _log_detail(self) -> list[Effect]:
        """Log ``detail`` as an error that needs an operator, unless it was just logged."""
        if self.detail == self._logged_detail:
            return []
        self._logged_detail = self.detail
        return [LogEvent("error", "unknown_voters", self.detail, {"epoch": self._replication.epoch})]

    # --- the most recent log -----------------------------------------------------------------------

    def _sources(self, counted: set[str]) -> list[Promise]:
        """Return the promises of the nodes whose logs this one may take.

        A master that resumes from a snapshot of its memory writes other records at offsets that its epoch has used,
        until it notices that and becomes partial. So within one epoch, the longer log of a partial node must not win.
        """
        promises = self._promises.values()
        counted_epochs = {promise.last_epoch for promise in promises if promise.node in counted}
        counted_epochs.add(self._log.last_epoch)
        return [promise for promise in promises if promise.node in counted or promise.last_epoch not in counted_epochs]

    def _fetch_from(self, promise: Promise, now: float) -> list[Effect]:
        """Begin to fetch the log of the worker that has sent this promise.

        fetching.py does the work. Afterwards :meth:`_collect_promises` compares the logs again.
        """
        effects = self._fetcher.begin(promise, now)
        if self._fetcher.source is None:  # cannot_fetch says why
            return effects
        name = promise.node
        self.detail = f"{name} has a more recent log: size {promise.size}, epoch {promise.last_epoch}; fetching it"
        note = LogEvent("info", "fetch", self.detail, {"peer": name, "size": self._log.tip, "peer_size": promise.size})
        return [note, *effects, *self._fetcher.advance()]

    def _skip_stuck_source(self, now: float) -> list[Effect]:
        """Give up a source that promises and then sends nothing, like a former master with a broken link or disk."""
        source = self._fetcher.source
        if source is None or self._fetcher.is_writing or self.lead.needs_all:
            return []
        waited_s = now - max(self.progress_at, source.chosen_at)
        if waited_s < self._replication.settings.unhealthy_s / 2:  # after the whole time, the master steps down
            return []
        # Any majority has every committed record, so it is safe to go on if the others are one.
        name = source.worker.name
        if not _has_all_majorities(self._log.lists_in_force(self._voters), self._counted() - {name}):
            return []
        self._skipped.add(name)
        self.progress_at = now
        text = f"{name} has sent no records for {waited_s:.1f} s; a majority continues without it"
        return [LogEvent("warning", "fetch_abandoned", text, {"peer": name}), *self._fetcher.interrupt(text)]

    # --- the first record --------------------------------------------------------------------------

    def _begin(self, lists: tuple[VoterList, ...], waived: tuple[VoterList, ...]) -> list[Effect]:
        """Append the epoch's first record. ``lists`` have promised with a majority, and ``waived`` have not."""
        log = self._log
        replication = self._replication
        size = log.tip  # without the first record
        self.lists = lists
        if self._counts_partial:
            self._founding_sessions = {name: replication.workers[name].session for name in self._promises}
        prior = tuple(voters for voters in lists if voters != self._voters)
        whole = [name for name, promise in self._promises.items() if not promise.partial]
        if not self._membership.partial:
            whole.append(self._node)
        # A list without a majority of whole nodes may have committed records that none of these nodes has.
        at_risk = list(waived)
        at_risk += [voters for voters in lists if not has_majority(voters, whole)]
        history = self._history(may_lose_records=bool(at_risk))
        effects = self._append_first(EpochLists(self._voters, prior, waived, history)) + replication.began()
        if at_risk and self.lead.accept_data_loss:
            text = voters_text.waived(at_risk, size=size, commit_size=log.commit_size)
            effects.append(LogEvent("error", "data_loss_accepted", text, {"epoch": replication.epoch, "size": size}))
        return effects

    def _history(self, *, may_lose_records: bool) -> str:
        """Return the epoch's history, the random part of the log's name in signed checkpoints.

        All committed logs of one history must be prefixes of one log. So it changes if records may have been lost.
        """
        log = self._log
        if not log.history:  # a new log, or one from before there were histories
            return self._new_history()
        is_restored = self._replication.epoch - log.last_epoch >= EPOCHS_SKIPPED  # only a restore skips so many
        if may_lose_records or is_restored:
            return self._new_history()
        return log.history

    def _await_first_record(self, now: float) -> list[Effect]:
        """Open the epoch when a majority of each list has its first record on disk."""
        log = self._log
        if log.stored_size <= log.epoch_offset or log.membership != self._membership:
            self.detail = "writing the first record to disk"
            return []
        if log.membership.partial:  # by the exception, this node becomes whole with the first record
            self._membership = replace(log.membership, partial=False)
            return [self._store_promise()]
        effects = self._declare_founders_whole(now)
        have = {name for name, worker in self._replication.workers.items() if worker.counted_size > log.epoch_offset}
        have.add(self._node)
        lacking = [voters for voters in self.lists if not has_majority(voters, have)]
        if lacking:
            return effects + self._wait_for(lacking, "store", have)
        self.must_restart = False  # the majorities are complete without the worker that has reconnected
        if log.membership.bootstrap:  # the permission from `init` to begin a log is used up
            self._membership = replace(log.membership, bootstrap=False)
            return [*effects, self._store_promise()]
        self.is_open = True
        return effects

    def _declare_founders_whole(self, now: float) -> list[Effect]:
        """Declare the partial workers whole whose promises have counted, as soon as they have the first record."""
        effects: list[Effect] = []
        for name, founding_session in self._founding_sessions.items():
            worker = self._replication.workers[name]
            if not (worker.partial and worker.promise):
                continue
            # A restart waits for the record too. A worker that refuses it reconnects again and again, and each restart
            # would take another epoch.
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
    """Return a key by which a more recent log sorts later."""
    return promise.last_epoch, promise.size
