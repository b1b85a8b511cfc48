"""How a new master gets the records that it lacks from the worker with the most recent log, its *source*.

This is step 4 of :mod:`replicad.core.opening`:

1. Search for the last size at which both logs agree (:mod:`replicad.core.common_prefix`).
2. Move this node's records beyond that size to quarantine. They were never committed, or the source would have them.
3. Ask for the next batches (Fetch), check them and store them, until this log is as long as the source's.

Each step waits until the one before it is on disk. If anything fails, the source is dropped, and the opening chooses
one again.

A worker's *promise* is its vote for this master, and describes its log. A log's *begin* is its oldest offset that
retention has kept, and its *tip* is its size with the records that are not on disk yet. Two logs with the same *root*
hash at a size have the same records below it.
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
from replicad.core.progress import Progress
from replicad.core.replication import Replication
from replicad.errors import PeerError
from replicad.log.batch import Batch


@dataclass(slots=True)
class _Source:
    worker: Progress
    promise: Promise  # describes the log to fetch
    chosen_at: float
    search: RootSearch | None  # None once the common prefix is known
    awaits_batches: bool = False  # a Fetch is outstanding


class Fetcher:
    """Copies the log of one source at a time."""

    def __init__(self, replication: Replication, append_fetched: Callable[[Batch], StoreBatch]) -> None:
        """``append_fetched`` checks and appends a batch, or raises PeerError."""
        self._replication = replication
        self._log = replication.log
        self._append_fetched = append_fetched
        self.source: _Source | None = None
        self.is_truncating = False  # a DropTail is in progress; it may outlast its source
        self.failure = ""  # why this node can never fetch what it lacks, and must give up its epoch; "" while it can

    @property
    def is_writing(self) -> bool:
        """Whether the log in memory still differs from that on disk."""
        return self.is_truncating or self._log.stored_size < self._log.tip

    @property
    def search_steps(self) -> int:
        """How many roots the current search has compared."""
        if self.source is None or self.source.search is None:
            return 0
        return self.source.search.steps

    def begin(self, promise: Promise, now: float) -> list[Effect]:
        """Make the worker that has sent this promise the source, or set ``failure``."""
        log = self._log
        if log.tip < promise.begin:  # its retention has dropped records that this node lacks
            self.failure = election_rules.behind_begin_text(promise.node, promise.begin)
            return []
        worker = self._replication.workers[promise.node]
        low = max(log.commit_size, promise.begin)  # committed records must agree, and dropped ones have no roots
        high = min(promise.size, log.stored_size)
        search = RootSearch(worker.name, worker.session, promise, low=low, high=high)
        self.source = _Source(worker, promise, now, search)
        return search.ask(log)

    def forget_lost_source(self) -> None:
        """Drop the source if the session in which it has promised has ended."""
        if self.source is not None and self.source.worker.promise is not self.source.promise:
            self.source = None

    def handle(self, event: Event) -> list[Effect]:
        """Take an answer of the source or of the disk. Ignore other events, and answers that nothing waits for."""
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
        """Take the next step with the source, if nothing is outstanding. At the end, ``source`` becomes None.

        ``Opening._collect_promises`` in opening.py calls this after each event, so :meth:`handle` need not.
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
            return self.interrupt("its log is not the one that it announced")
        self.source = None
        return []

    def _end_search(self, source: _Source, search: RootSearch) -> list[Effect]:
        """If the search has a result, cut this log back to the common prefix.

        The disk answers DropTail in :meth:`handle`. The next :meth:`advance` then sends the first Fetch.
        """
        log = self._log
        agreed = search.agreed
        if agreed is None:
            return []
        if agreed < log.tip and log.pending_root_reads:  # do not truncate under a pending read
            return []
        if agreed < search.low and log.commit_size < search.low:
            # The logs part somewhere among the records that the source has dropped, so it cannot replace them here.
            self.failure = election_rules.behind_begin_text(search.peer, search.low)
            return []
        if agreed < log.commit_size:
            text = fork_text(search.peer, log.commit_size)
            return [LogEvent("error", "fork", text, {"peer": search.peer}), *self.interrupt(text)]
        source.search = None
        if agreed == log.tip:
            return self.advance()
        self.is_truncating = True
        return [DropTail(agreed, f"{search.peer} has a more recent log, with other records from offset {agreed} on")]

    def _supplied(self, peer: str, batches: Collection[Batch]) -> list[Effect]:
        """Store fetched batches up to the first invalid one, which ends the source's stream."""
        effects: list[Effect] = []
        try:
            if not batches:
                raise PeerError("gap", f"{peer} sent no batch at offset {self._log.tip}, though its log is longer")
            for batch in batches:
                effects += [self._append_fetched(batch)]
        except PeerError as exc:
            effects.append(LogEvent("error", "refused", str(exc), {"peer": peer, "reason": exc.reason}))
            effects += self.interrupt(exc.reason)
        return effects

    def interrupt(self, reason: str) -> list[Effect]:
        """Stop fetching from the source and end its stream. It may be used again when it is back."""
        if self.source is None:
            return []
        worker = self.source.worker
        self.source = None
        return [worker.hang_up(reason)]
