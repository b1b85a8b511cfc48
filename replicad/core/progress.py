"""The master's view of one worker: its session phase and the next batches to send.

This corresponds to Progress in etcd's raft library, with its probe and replicate states. Batches are pipelined up to a
window of unacknowledged bytes. They are served from memory, or from disk if the worker is far behind.

| phase       | waits for              | next phase                                                       |
|-------------|------------------------|------------------------------------------------------------------|
| DOWN        | a stream               | PREPARING                                                        |
| PREPARING   | Promise                | PROBING if the epoch has started, otherwise HELD                 |
| HELD        | the start of the epoch | PROBING                                                          |
| PROBING     | roots of both logs     | REPLICATING if the worker's log is a proper prefix of this one,  |
|             |                        | otherwise TRUNCATING (also used to install a log base)           |
| TRUNCATING  | Truncated              | REPLICATING                                                      |
| REPLICATING | Ack                    | -                                                                |

See :mod:`replicad.core.replication` for sessions, probes and recovering workers.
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

# A Hangup reason. The next session will use the new start offset.
DROPPED = "retention deleted records needed for replication"


class Phase(Enum):
    DOWN = "down"
    PREPARING = "preparing"
    HELD = "held"
    PROBING = "probing"
    TRUNCATING = "truncating"
    REPLICATING = "replicating"


class Health(StrEnum):
    HEALTHY = "HEALTHY"
    DEGRADED = "DEGRADED"  # responsive, but too slow to store new records
    SUSPECTED = "SUSPECTED"
    UNHEALTHY = "UNHEALTHY"


class Lag(Enum):
    """How far a worker is behind, based on the age of its oldest missing record. CoreSettings sets the thresholds."""

    IN_TIME = "in time"
    BEHIND = "behind"
    STALLED = "stalled"


@dataclass(slots=True)
class WorkerProgress:
    """The replication state of one worker.

    1. The worker has the first ``acked_size`` records of this master's log on disk.
    2. ``window`` holds (end, bytes) for each sent but unacknowledged batch, in order.
    3. ``fault`` persists across reconnects until the worker acknowledges a batch or becomes unreachable.
    """

    name: str
    window_bytes: int  # sending pauses while this many bytes are unacknowledged
    read_bytes: int  # maximum size of one disk read
    phase: Phase = Phase.DOWN
    session: int = 0  # increases monotonically; disk reads for earlier sessions are discarded
    health: Health = Health.UNHEALTHY  # based only on responsiveness, so never DEGRADED
    detail: str = "never reached"  # why there is no session
    fault: str = ""  # why the worker cannot replicate despite being reachable
    acked_size: int = 0
    probe_acked: int = 0  # the latest probe that the worker acknowledged
    next_offset: int = 0  # first offset of the next batch to send
    commit_sent: int = 0  # the latest commit size that was sent
    partial: bool = False
    whole_size: int = 0  # recovery requires the worker to reach this size
    whole_probe: int = 0  # recovery also requires a majority to acknowledge this probe
    declared_whole: bool = False  # declared recovered in this session
    unfit: bool = False  # currently ineligible to become master
    disk: str = DiskState.OK  # as reported by the worker
    expired: bool = False  # the worker reports an expired certificate
    lag: Lag = Lag.IN_TIME  # persists across reconnects
    connected_at: float = 0.0
    last_heard: float = 0.0  # time of the last frame on the outgoing stream
    pre_vote_at: float = 0.0  # time of the last PreVote on the incoming stream
    last_sent: float = 0.0  # the time of the last heartbeat
    promise: Promise | None = None  # received in this session
    window: deque[tuple[int, int]] = field(default_factory=deque)
    in_flight_bytes: int = 0  # total bytes in the window
    reading: bool = False  # a ReadBatches is outstanding
    search: RootSearch | None = None  # set in the PROBING phase

    @property
    def counted_size(self) -> int:
        """The worker's log size for the purpose of write concerns and commits; 0 while it is recovering."""
        return 0 if self.partial else self.acked_size

    @property
    def heard_at(self) -> float:
        """The time of the last contact with this worker, or 0.0 while it is recovering.

        PreVotes also count as contact, because Acks can be delayed by queued batches.
        """
        return 0.0 if self.partial else max(self.last_heard, self.pre_vote_at)

    @property
    def is_reachable(self) -> bool:
        """Whether this worker is replicating, responsive and not recovering."""
        return self.phase is Phase.REPLICATING and self.health is not Health.UNHEALTHY and not self.partial

    @property
    def is_storing(self) -> bool:
        """Whether this worker can be expected to store a new record before the post times out."""
        is_stalled = self.lag is Lag.STALLED or self.disk in (DiskState.STALLED, DiskState.FULL)
        # A worker that rejects batches keeps reconnecting, and its fault remains set throughout.
        return self.is_reachable and self.health is Health.HEALTHY and not (self.fault or is_stalled)

    @property
    def is_degraded(self) -> bool:
        """Whether this worker is lagging or reports a disk fault."""
        return self.lag is not Lag.IN_TIME or bool(self.disk)

    @property
    def is_ready(self) -> bool:
        """Whether this worker is in sync and could immediately replace any node, including the master."""
        return self.is_storing and not (self.is_degraded or self.unfit or self.expired)

    @property
    def shown_health(self) -> Health:
        """The health shown in status output."""
        return Health.DEGRADED if self.health is Health.HEALTHY and self.is_degraded else self.health

    def lag_records(self, size: int) -> int | None:
        """Return the worker's lag in records, given the master's log ``size``, or None if it is not known yet."""
        is_known = self.acked_size or self.phase is Phase.REPLICATING
        return max(0, size - self.acked_size) if is_known else None

    # --- the session -------------------------------------------------------------------------------

    def up(self, now: float) -> None:
        """Start a session on a new stream."""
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
        """Record that the worker has disconnected or that a connection attempt has failed.

        ``acked_size`` is not reset, because the acknowledged records are still on the worker's disk.
        """
        if self.phase is Phase.DOWN:  # now unreachable, so its earlier reports are stale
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
        """Close the replication stream to this worker. The transport reconnects automatically."""
        self.down(reason)
        return Hangup(self.name, reason)

    def pre_vote_arrived(self, now: float) -> None:
        """Count a PreVote as contact with the worker, but only if the worker is connected or its disk is full.

        Otherwise PreVotes from workers that the master cannot reach would keep it from stepping down when it loses its
        majority (:mod:`replicad.core.watchdog`).
        """
        if self.phase is not Phase.DOWN or self.unfit:
            self.pre_vote_at = now

    def heard(self, now: float) -> None:
        """Mark the worker as alive after receiving a frame."""
        self.last_heard = now
        self.health = Health.HEALTHY

    # --- the common prefix -------------------------------------------------------------------------

    def begin_search(self, log: LocalLog) -> list[Effect]:
        """Start searching for the common prefix, beginning at the size of the shorter log.

        Results arrive in :meth:`own_root_read` and :meth:`peer_root_arrived`, or in :meth:`base_read` for ReadBase.
        """
        promise = self.promise
        if promise is None:
            raise InvariantError("cannot compare logs before the worker has sent its Promise")
        self.phase = Phase.PROBING
        if promise.size < log.begin:  # this node has deleted the records that the worker needs next
            return [ReadBase(self.name, self.session)]
        if promise.begin > log.stored_size:  # it deleted, and thus committed, records that this master never had
            return self._fork()
        high = min(promise.size, log.tip)
        if high > log.stored_size:
            # Roots beyond the stored size cannot be read from disk yet, so the search may start there only if a cached
            # root shows that the first comparison will succeed.
            is_known_prefix = high == promise.size and log.known_root(high) == promise.root
            if not is_known_prefix:
                high = log.stored_size
        self.search = RootSearch(self.name, self.session, promise, low=max(promise.commit_size, log.begin), high=high)
        return self.search.request_roots(log) + self._end_search(log)

    def own_root_read(self, size: int, root: bytes, log: LocalLog) -> list[Effect]:
        """Continue the search for the common prefix with a Merkle root read from the local disk.

        If ``root`` is empty, retention has deleted the records in the meantime, so the replication stream is closed.
        """
        if not root:
            return [self.hang_up(DROPPED)]
        if self.search is None:
            return []
        return self.search.own_root(size, root, log) + self._end_search(log)

    def peer_root_arrived(self, size: int, root: bytes, log: LocalLog) -> list[Effect]:
        """Continue the search for the common prefix with a Merkle root received from the worker."""
        if self.search is None:
            return []
        return self.search.peer_root(size, root, log) + self._end_search(log)

    def _end_search(self, log: LocalLog) -> list[Effect]:
        """If the common prefix has been found, tell the worker how to align its log with the master's.

        The worker handles Truncate in replica.py, and its response is passed to :meth:`truncated`.
        """
        search = self.search
        if search is None or search.agreed is None or self.promise is None:
            return []
        agreed = search.agreed
        self.search = None
        if agreed < search.low and self.promise.commit_size < search.low:
            # The logs diverge below this node's start offset, so the worker needs the log base.
            return [ReadBase(self.name, self.session)]
        if agreed < self.promise.commit_size:
            return self._fork()
        surplus = self.promise.size - agreed
        if not surplus and agreed < log.tip:
            return self.truncated(agreed, log)  # the next batch proves to the worker that the logs match
        self.phase = Phase.TRUNCATING
        self.next_offset = agreed
        if not surplus:  # with no batch to send, a no-op Truncate confirms the match
            return [Send(self.name, Truncate(agreed))]
        text = f"asking {self.name} to quarantine {surplus} records that are not known to be committed"
        fields = {"peer": self.name, "size": agreed, "peer_size": self.promise.size}
        return [LogEvent("warning", "truncation_requested", text, fields), Send(self.name, Truncate(agreed))]

    def base_read(self, frame: InstallBase) -> list[Effect]:
        """Send the log base to a worker that needs records this node has deleted.

        The worker discards its entire log and starts over from the base.
        """
        self.phase = Phase.TRUNCATING
        self.acked_size = 0
        self.next_offset = frame.batch.end
        text = f"{self.name} is missing records that this node deleted; sending the log from offset {frame.base.begin}"
        return [LogEvent("info", "base_sent", text, {"peer": self.name}), Send(self.name, frame)]

    def _fork(self) -> list[Effect]:
        """Reject a worker whose committed records differ from the master's. Only an operator can resolve the fork."""
        committed = self.promise.commit_size if self.promise else 0
        self.fault = fork_text(self.name, committed)
        log_event = LogEvent("error", "fork", self.fault, {"peer": self.name})
        return [log_event, Send(self.name, Refused("fork", self.fault, promised_epoch=0)), Hangup(self.name, "fork")]

    def truncated(self, size: int, log: LocalLog) -> list[Effect]:
        """Start replicating from offset ``size``, now that the worker's log is a prefix of the master's."""
        self.phase = Phase.REPLICATING
        self.acked_size = size
        self.next_offset = size
        behind = log.tip - size
        text = f"{self.name} is replicating, {behind} records behind"
        log_event = LogEvent("info", "worker_replicating", text, {"peer": self.name, "size": size})
        return [log_event, *self.feed(log)]

    # --- batches -----------------------------------------------------------------------------------

    def feed(self, log: LocalLog) -> list[Effect]:
        """Send as many batches as the flow control window allows, reading them from disk if they are not cached."""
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
        """Send batches read from disk. ``batches`` is empty if retention deleted them first."""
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
        """Handle the worker's Ack. The acknowledged size is ignored if it includes records that were never sent."""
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
        """Send a heartbeat with the commit size and the master's view of this worker's state."""
        self.last_sent = now
        self.commit_sent = log.commit_size if self.phase is Phase.REPLICATING else 0  # the logs may differ until then
        whole = self.declared_whole and self.partial
        beat = Heartbeat(self.commit_sent, probe, whole, cannot_commit, out_of_sync=self.lag is not Lag.IN_TIME)
        return Send(self.name, beat)
