"""The master's view of one worker: the phase of its session, and which batches it gets next.

This is the "progress" of etcd's raft library, with its probe and replicate states. New batches are sent without waiting
for the acknowledgement of earlier ones, up to a window of unacknowledged bytes. They come from memory, or from disk for
a worker that is far behind.

| phase       | waits for              | next phase                                                       |
|-------------|------------------------|------------------------------------------------------------------|
| DOWN        | a stream               | PREPARING                                                        |
| PREPARING   | Promise                | PROBING if the epoch has begun, else HELD                        |
| HELD        | the start of the epoch | PROBING                                                          |
| PROBING     | roots of both logs     | REPLICATING if the worker's log is a shorter prefix of this one, |
|             |                        | else TRUNCATING, also for a worker that gets a base              |
| TRUNCATING  | Truncated              | REPLICATING                                                      |
| REPLICATING | Ack                    | -                                                                |

A *session* lasts as long as one stream. The *root* of the Merkle tree at a size identifies all records below it. The
log's *tip* is its size with the records that are not on disk yet. Retention drops the records below its *begin*, and
keeps a *base* in their place. :mod:`replicad.core.replication` explains *partial*, *whole* and *probe*.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, StrEnum

from replicad.core.common_prefix import RootSearch, fork_text
from replicad.core.effects import Effect, Hangup, LogEvent, ReadBase, ReadBatches, Send
from replicad.core.health import DiskState
from replicad.core.local_log import LocalLog
from replicad.core.messages import Ack, AppendBatch, Heartbeat, InstallBase, Promise, Refused, Truncate
from replicad.errors import InvariantError
from replicad.log.batch import Batch

# A reason to hang up. The next session starts from the new begin.
DROPPED = "retention has dropped records that the stream needs"


class Phase(Enum):
    DOWN = "down"
    PREPARING = "preparing"
    HELD = "held"
    PROBING = "probing"
    TRUNCATING = "truncating"
    REPLICATING = "replicating"


class Health(StrEnum):
    HEALTHY = "HEALTHY"
    DEGRADED = "DEGRADED"  # it answers, but does not store new records in time
    SUSPECTED = "SUSPECTED"
    UNHEALTHY = "UNHEALTHY"


class Lag(Enum):
    """How long a worker has lacked its oldest missing record, against the limits in CoreSettings."""

    IN_TIME = "in time"
    BEHIND = "behind"
    STALLED = "stalled"


@dataclass(slots=True)
class Progress:
    """The replication state of one worker.

    1. The worker has the first ``acked_size`` records of this master's log on disk.
    2. ``window`` holds (end, bytes) of each batch that was sent and not acknowledged, in order.
    3. ``fault`` is kept while the worker reconnects, until it acknowledges a batch or cannot be reached any more.
    """

    name: str
    window_bytes: int  # no further batch is sent while this much is unacknowledged
    read_bytes: int  # the most to read from disk at a time
    phase: Phase = Phase.DOWN
    session: int = 0  # a rising number; answers from the disk for an earlier session are dropped
    health: Health = Health.UNHEALTHY  # by its answers alone, so never DEGRADED
    detail: str = "never reached"  # why there is no session
    fault: str = ""  # why the worker cannot replicate, though it is reachable
    acked_size: int = 0
    probe_acked: int = 0  # the latest probe that it has answered
    next_offset: int = 0  # of the next batch to send
    commit_sent: int = 0  # the latest commit size that was sent
    partial: bool = False
    whole_size: int = 0  # to become whole, a partial worker must have this many records
    whole_probe: int = 0  # and a majority must have answered this probe
    declared_whole: bool = False  # in this session
    unfit: bool = False  # it cannot become the master now
    disk: str = DiskState.OK  # as the worker reports it
    expired: bool = False  # its certificate, as it reports
    lag: Lag = Lag.IN_TIME  # kept while the worker reconnects
    connected_at: float = 0.0
    last_heard: float = 0.0  # on a stream that this master opened
    asked_at: float = 0.0  # when it last sent a PreVote, on a stream that it opened
    last_sent: float = 0.0  # the time of the last heartbeat
    promise: Promise | None = None  # of this session
    window: deque[tuple[int, int]] = field(default_factory=deque)
    in_flight_bytes: int = 0  # the sum over the window
    reading: bool = False  # a ReadBatches is outstanding
    search: RootSearch | None = None  # in the phase PROBING

    @property
    def counted_size(self) -> int:
        """The size that counts for write concerns and commits."""
        return 0 if self.partial else self.acked_size

    @property
    def heard_at(self) -> float:
        """When a voting worker was last heard. PreVotes count too, because an Ack can be delayed behind batches."""
        return 0.0 if self.partial else max(self.last_heard, self.asked_at)

    @property
    def is_reachable(self) -> bool:
        """Whether this worker gets the log, and its acknowledgements count."""
        return self.phase is Phase.REPLICATING and self.health is not Health.UNHEALTHY and not self.partial

    @property
    def is_storing(self) -> bool:
        """Whether this worker acknowledges a new record before a post times out."""
        is_stalled = self.lag is Lag.STALLED or self.disk in (DiskState.STALLED, DiskState.FULL)
        # A worker that refuses batches reconnects repeatedly; its fault stays set meanwhile.
        return self.is_reachable and self.health is Health.HEALTHY and not (self.fault or is_stalled)

    @property
    def is_degraded(self) -> bool:
        """Whether this worker lags, or reports a fault of its disk."""
        return self.lag is not Lag.IN_TIME or bool(self.disk)

    @property
    def is_ready(self) -> bool:
        """Whether this worker is in sync: it can replace another node at once, also the master."""
        return self.is_storing and not (self.is_degraded or self.unfit or self.expired)

    @property
    def shown_health(self) -> Health:
        """The health in a status."""
        return Health.DEGRADED if self.health is Health.HEALTHY and self.is_degraded else self.health

    def lag_records(self, size: int) -> int | None:
        """Return how many of ``size`` records the worker lacks; None until this master has compared their logs."""
        is_known = self.acked_size or self.phase is Phase.REPLICATING
        return max(0, size - self.acked_size) if is_known else None

    # --- the session -------------------------------------------------------------------------------

    def up(self, now: float) -> None:
        """Start a session: a stream is up."""
        self.phase = Phase.PREPARING
        self.session += 1
        self.health = Health.HEALTHY
        self.detail = ""
        self.connected_at = now
        self.last_sent = now
        self.promise = None
        self.search = None
        self.reading = False
        self.commit_sent = 0
        self.probe_acked = 0
        self.declared_whole = False
        self.window.clear()
        self.in_flight_bytes = 0

    def down(self, reason: str) -> None:
        """End the session, or record a failed connection attempt. ``acked_size`` stays: the worker keeps its disk."""
        if self.phase is Phase.DOWN:  # it cannot even be reached now, so what it has said before is outdated
            self.fault = ""
            self.unfit = False
        self.promise = None
        self.phase = Phase.DOWN
        self.health = Health.UNHEALTHY
        self.detail = reason
        self.session += 1
        self.window.clear()
        self.in_flight_bytes = 0

    def hang_up(self, reason: str) -> Effect:
        """End the session from this side. The transport then connects again."""
        self.down(reason)
        return Hangup(self.name, reason)

    def asked(self, now: float) -> None:
        """Record a PreVote. It counts only if the worker gets the log, or refuses it because its disk is full.

        A master steps down if it hears no majority (watchdog.py). The PreVotes of a worker that it cannot reach must
        not prevent that.
        """
        if self.phase is not Phase.DOWN or self.unfit:
            self.asked_at = now

    def heard(self, now: float) -> None:
        """Note a frame from the worker, which shows that it lives."""
        self.last_heard = now
        self.health = Health.HEALTHY

    # --- the common prefix -------------------------------------------------------------------------

    def begin_search(self, log: LocalLog) -> list[Effect]:
        """Find the last size at which both logs agree, starting from the largest size that both have.

        The answers arrive in :meth:`own_root_read` and :meth:`peer_root_arrived`; for ReadBase, in :meth:`base_read`.
        """
        promise = self.promise
        if promise is None:
            raise InvariantError("no Promise before the search")
        self.phase = Phase.PROBING
        if promise.size < log.begin:  # the records that it needs next are dropped here
            return [ReadBase(self.name, self.session)]
        if promise.begin > log.stored_size:  # it has dropped, and so committed, records that this master never had
            return self._fork()
        high = min(promise.size, log.tip)
        if high > log.stored_size:
            # Roots beyond the stored size cannot be read from disk yet. So the search may start there only if memory
            # shows that its first comparison ends it.
            is_known_prefix = high == promise.size and log.known_root(high) == promise.root
            if not is_known_prefix:
                high = log.stored_size
        self.search = RootSearch(self.name, self.session, promise, low=max(promise.commit_size, log.begin), high=high)
        return self.search.ask(log) + self._end_search(log)

    def own_root_read(self, size: int, root: bytes, log: LocalLog) -> list[Effect]:
        """Continue the search with a root from this node's disk. It is empty if retention was faster."""
        if not root:
            return [self.hang_up(DROPPED)]
        if self.search is None:
            return []
        return self.search.own_root(size, root, log) + self._end_search(log)

    def peer_root_arrived(self, size: int, root: bytes, log: LocalLog) -> list[Effect]:
        """Continue the search with a root of the worker's log."""
        if self.search is None:
            return []
        return self.search.peer_root(size, root, log) + self._end_search(log)

    def _end_search(self, log: LocalLog) -> list[Effect]:
        """If the search has a result, tell the worker how to make its log a prefix of this one.

        The worker handles Truncate in replica.py, and its answer leads to :meth:`truncated`.
        """
        search = self.search
        if search is None or search.agreed is None or self.promise is None:
            return []
        agreed = search.agreed
        self.search = None
        if agreed < search.low and self.promise.commit_size < search.low:
            # The logs part somewhere among the records that are dropped here, so only the base can replace them.
            return [ReadBase(self.name, self.session)]
        if agreed < self.promise.commit_size:
            return self._fork()
        surplus = self.promise.size - agreed
        if not surplus and agreed < log.tip:
            return self.truncated(agreed, log)  # the next batch shows the worker that the logs agree
        self.phase = Phase.TRUNCATING
        self.next_offset = agreed
        if not surplus:  # there is no batch to show it, so a Truncate that removes nothing does
            return [Send(self.name, Truncate(agreed))]
        text = f"{self.name} has {surplus} records that are not known to be committed; it moves them to quarantine"
        fields = {"peer": self.name, "size": agreed, "peer_size": self.promise.size}
        return [LogEvent("warning", "truncation_requested", text, fields), Send(self.name, Truncate(agreed))]

    def base_read(self, frame: InstallBase) -> list[Effect]:
        """Send the base to a worker that lacks records below it. It gives up all that it has."""
        self.phase = Phase.TRUNCATING
        self.acked_size = 0
        self.next_offset = frame.batch.end
        text = f"{self.name} lacks records that are dropped here; it gets the log from offset {frame.base.begin} on"
        return [LogEvent("info", "base_sent", text, {"peer": self.name}), Send(self.name, frame)]

    def _fork(self) -> list[Effect]:
        """Refuse a worker that has other committed records. Only an operator can choose between the two logs."""
        committed = self.promise.commit_size if self.promise else 0
        self.fault = fork_text(self.name, committed)
        note = LogEvent("error", "fork", self.fault, {"peer": self.name})
        return [note, Send(self.name, Refused("fork", self.fault, promised_epoch=0)), Hangup(self.name, "fork")]

    def truncated(self, size: int, log: LocalLog) -> list[Effect]:
        """Start to replicate: the worker's log ends at ``size``, and both logs agree up to there."""
        self.phase = Phase.REPLICATING
        self.acked_size = size
        self.next_offset = size
        behind = log.tip - size
        text = f"{self.name} replicates, {behind} records behind"
        note = LogEvent("info", "worker_replicating", text, {"peer": self.name, "size": size})
        return [note, *self.feed(log)]

    # --- batches -----------------------------------------------------------------------------------

    def feed(self, log: LocalLog) -> list[Effect]:
        """Send the next batches that fit in the window. Read them from disk if they are not in memory."""
        effects: list[Effect] = []
        while (
            self.phase is Phase.REPLICATING and self.next_offset < log.tip and self.in_flight_bytes < self.window_bytes
        ):
            batch = log.recent.beginning_at(self.next_offset)
            if batch is None:
                if not self.reading:
                    self.reading = True
                    max_bytes = min(self.read_bytes, self.window_bytes - self.in_flight_bytes)
                    effects.append(ReadBatches(self.name, self.session, self.next_offset, log.stored_size, max_bytes))
                break
            effects.append(self._send(batch, log))
        return effects

    def batches_read(self, batches: Sequence[Batch], log: LocalLog) -> list[Effect]:
        """Send batches that were read from disk. There are none if retention was faster."""
        if not batches:
            return [self.hang_up(DROPPED)]
        self.reading = False
        effects: list[Effect] = []
        for batch in batches:
            if self.phase is not Phase.REPLICATING or batch.first_offset != self.next_offset:
                break
            effects.append(self._send(batch, log))
        return effects + self.feed(log)

    def _send(self, batch: Batch, log: LocalLog) -> Effect:
        self.next_offset = batch.end
        self.window.append((batch.end, len(batch.body)))
        self.in_flight_bytes += len(batch.body)
        self.commit_sent = log.commit_size
        return Send(self.name, AppendBatch(batch, log.commit_size))

    def acknowledged(self, ack: Ack) -> None:
        """Handle an Ack. A size beyond what was sent is ignored."""
        self.probe_acked = max(self.probe_acked, ack.probe)
        self.unfit = ack.unfit
        if self.declared_whole and not ack.partial:
            self.partial = False
        if self.phase is not Phase.REPLICATING:
            return
        if ack.size == self.next_offset:  # in sync, perhaps without a new batch
            self.fault = ""
        if not self.acked_size < ack.size <= self.next_offset:
            return
        self.acked_size = ack.size
        self.fault = ""
        while self.window:
            end, size_bytes = self.window[0]
            if end > ack.size:
                break
            self.window.popleft()
            self.in_flight_bytes -= size_bytes

    def heartbeat(self, log: LocalLog, *, probe: int, now: float, cannot_commit: bool = False) -> Effect:
        """Send a sign of life, with the commit size and what the master thinks of this worker."""
        self.last_sent = now
        self.commit_sent = log.commit_size if self.phase is Phase.REPLICATING else 0  # else the logs may still differ
        whole = self.declared_whole and self.partial
        beat = Heartbeat(self.commit_sent, probe, whole, cannot_commit, out_of_sync=self.lag is not Lag.IN_TIME)
        return Send(self.name, beat)
