"""Fetch a new master's missing records from the worker with the most recent log, called the *source*.

This is step 4 of :mod:`replicad.core.opening`:

1. Find the common prefix of the two logs (:mod:`replicad.core.common_prefix`).
2. Quarantine the local records beyond that prefix. They were never committed, or the source would have them.
3. Fetch, verify and store batches until the local log is as long as the source's.

Each step waits for the previous step's writes to complete. On any failure the source is abandoned, and Opening selects
a source again.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass

from replicad.core import election_rules
from replicad.core.common_prefix import RootSearch, fork_text
from replicad.core.effects import (
    DropTail,
    Effect,
    Event,
    FrameArrived,
    LogEvent,
    RootRead,
    Send,
    StoreBatch,
    TailDropped,
)
from replicad.core.messages import Fetch, Promise, RootAnswer, Supply
from replicad.core.progress import WorkerProgress
from replicad.core.replication import Replication
from replicad.errors import PeerError
from replicad.log.batch import Batch


@dataclass(slots=True)
class _Source:
    worker: WorkerProgress
    promise: Promise  # describes the log to fetch
    chosen_at: float
    search: RootSearch | None  # None once the common prefix is known
    awaits_batches: bool = False  # a Fetch is outstanding


class Fetcher:
    """Fetches the records that a new master is missing, from one worker at a time."""

    def __init__(self, replication: Replication, append_fetched: Callable[[Batch], StoreBatch]) -> None:
        """Create an idle fetcher. ``append_fetched`` must verify and append a batch, or raise PeerError."""
        self._replication = replication
        self._log = replication.log
        self._append_fetched = append_fetched
        self.source: _Source | None = None
        self.is_truncating = False  # a DropTail is in progress, possibly for a previous source
        self.failure = ""  # if set, why fetching is impossible and this node must abandon its epoch

    @property
    def is_writing(self) -> bool:
        """Whether the in-memory log has changes that are not yet on disk."""
        return self.is_truncating or self._log.stored_size < self._log.tip

    @property
    def search_steps(self) -> int:
        """How many roots the current search has compared."""
        if self.source is None or self.source.search is None:
            return 0
        return self.source.search.steps

    def begin(self, promise: Promise, now: float) -> list[Effect]:
        """Start fetching missing records from the sender of ``promise``, or set ``failure`` if it has deleted them."""
        log = self._log
        if log.tip < promise.begin:  # the worker has deleted records that this node is missing
            self.failure = election_rules.behind_start_offset_text(promise.node, promise.begin)
            return []
        worker = self._replication.workers[promise.node]
        low = max(log.commit_size, promise.begin)  # committed records must match; deleted ones have no roots
        high = min(promise.size, log.stored_size)
        search = RootSearch(worker.name, worker.session, promise, low=low, high=high)
        self.source = _Source(worker, promise, now, search)
        return search.request_roots(log)

    def forget_lost_source(self) -> None:
        """Stop fetching from the source worker if it has disconnected since it sent its promise."""
        if self.source is not None and self.source.worker.promise is not self.source.promise:
            self.source = None

    def handle(self, event: Event) -> list[Effect]:
        """Handle a response from the source or the disk. Stale responses and other events are ignored."""
        if isinstance(event, TailDropped):
            self._log.reset(event.tree, event.last_epoch, event.epoch_record)
            self.is_truncating = False
            return []
        source = self.source
        if source is None:
            return []
        worker = source.worker
        match event:
            case RootRead() if source.search and event.peer == worker.name and event.session == worker.session:
                return source.search.own_root(event.size, event.root, self._log)
            case FrameArrived(peer, RootAnswer(size, root)) if source.search and peer == worker.name:
                return source.search.peer_root(size, root, self._log)
            case FrameArrived(peer, Supply(batches)) if source.awaits_batches and peer == worker.name:
                source.awaits_batches = False
                return self._supplied(peer, batches)
        return []

    def advance(self) -> list[Effect]:
        """Perform the next step unless a request is outstanding. Sets ``source`` to None when finished.

        ``Opening._collect_promises`` calls this after every event, so :meth:`handle` does not have to.
        """
        log = self._log
        source = self.source
        if source is None or source.awaits_batches or self.is_writing:
            return []
        if source.search is not None:
            return self._end_search(source, source.search)
        if log.tip < source.promise.size:
            source.awaits_batches = True
            return [Send(source.worker.name, Fetch(log.tip, self._replication.settings.read_bytes))]
        if log.last_epoch < source.promise.last_epoch:
            return self.interrupt("the fetched log does not match the one that the worker reported")
        self.source = None
        return []

    def _end_search(self, source: _Source, search: RootSearch) -> list[Effect]:
        """If the search for the common prefix has finished, truncate the local log to that prefix.

        Truncation is asynchronous: :meth:`handle` receives its result, after which :meth:`advance` sends the first
        Fetch.
        """
        log = self._log
        agreed = search.agreed
        if agreed is None:
            return []
        if agreed < log.tip and log.pending_root_reads:  # do not truncate while a read is pending
            return []
        if agreed < search.low and log.commit_size < search.low:
            # The logs diverge below the source's start offset, so the source cannot supply the correct records.
            self.failure = election_rules.behind_start_offset_text(search.peer, search.low)
            return []
        if agreed < log.commit_size:
            text = fork_text(search.peer, log.commit_size)
            return [LogEvent("error", "fork", text, {"peer": search.peer}), *self.interrupt(text)]
        source.search = None
        if agreed == log.tip:
            return self.advance()
        self.is_truncating = True
        return [DropTail(agreed, f"{search.peer} has a more recent log that diverges at offset {agreed}")]

    def _supplied(self, peer: str, batches: Collection[Batch]) -> list[Effect]:
        """Store the fetched batches. If a batch is invalid, stop and disconnect from the worker that sent it."""
        effects: list[Effect] = []
        try:
            if not batches:
                raise PeerError(
                    "gap", f"{peer} did not send the batch at offset {self._log.tip}, although it reported a longer log"
                )
            for batch in batches:
                effects += [self._append_fetched(batch)]
        except PeerError as exc:
            effects.append(LogEvent("error", "refused", str(exc), {"peer": peer, "reason": exc.reason}))
            effects += self.interrupt(exc.reason)
        return effects

    def interrupt(self, reason: str) -> list[Effect]:
        """Stop fetching and disconnect from the source worker, which may be selected again once it reconnects."""
        if self.source is None:
            return []
        worker = self.source.worker
        self.source = None
        return [worker.hang_up(reason)]
