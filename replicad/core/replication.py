"""A master's sessions with its workers: promises, acknowledgments, heartbeats and probes.

A worker with a new or restored disk may have forgotten records that it acknowledged and epochs that it promised. It
receives the log, but does not count toward a majority until the master declares it recovered
(docs/internals/adr/0030).

A *session* spans one stream to a worker; :mod:`replicad.core.progress` describes its phases. A *probe* is an increasing
number that is sent in heartbeats and echoed in every Ack. The echo proves that the worker was still following this
master after the probe was sent.
"""

from __future__ import annotations

from collections.abc import Callable

from replicad.core.effects import BaseRead, BatchesRead, Effect, Hangup, LogEvent, PeerDown, PeerUp, RootRead, Send
from replicad.core.instances import SECOND_INSTANCE
from replicad.core.local_log import LocalLog
from replicad.core.messages import Ack, Prepare, Promise, RootAnswer, Truncated, WorkerFrame
from replicad.core.progress import Health, Lag, Phase, WorkerProgress
from replicad.core.settings import NEVER, CoreSettings
from replicad.core.size_history import SizeHistory
from replicad.log.limits import FORMAT


class Replication:
    """Manages the master's replication sessions with all workers.

    Prepare is sent to the workers only after the master's own promise is on disk.
    """

    def __init__(self, settings: CoreSettings, log: LocalLog, epoch: int, *, can_commit: Callable[[], bool]) -> None:
        """Set up the replication state for each worker.

        ``can_commit`` returns whether the master can currently commit posts. Heartbeats pass this on to the workers.
        """
        self.settings = settings
        self.log = log
        self.epoch = epoch
        self._can_commit = can_commit
        self.workers = {
            name: WorkerProgress(name, settings.window_bytes, settings.read_bytes) for name in settings.workers
        }
        self.voting = [worker for worker in self.workers.values() if worker.name not in settings.non_voters]
        self.is_promised = False  # whether the master's own promise is on disk
        self.probe = 0  # the number of the latest probe; each heartbeat includes it
        self._size_history = SizeHistory()

    def reconfigure(self, settings: CoreSettings) -> None:
        self.settings = settings
        for worker in self.workers.values():
            worker.window_bytes = settings.window_bytes
            worker.read_bytes = settings.read_bytes

    # --- quorum state ------------------------------------------------------------------------------

    def sizes(self) -> list[int]:
        """Return a list in which item ``n - 1`` is the size that at least n voters have on disk.

        Those voters must include this node, so every size is capped at the local one. For example, with 10 records
        locally and 12 and 7 on the workers, the result is [10, 10, 7].
        """
        stored_size = self.log.stored_size
        worker_sizes = [min(stored_size, worker.counted_size) for worker in self.voting]
        worker_sizes.sort(reverse=True)
        return [stored_size, *worker_sizes]

    def confirmed_probe(self) -> int:
        """Return the latest probe acknowledged by a majority.

        No later epoch can have started before that probe was sent, because an epoch requires promises from a majority,
        and a node that has made such a promise no longer responds to this master.
        """
        worker_probes = [0 if worker.partial else worker.probe_acked for worker in self.voting]
        latest_first = [self.probe, *sorted(worker_probes, reverse=True)]
        return latest_first[self.settings.commit_quorum - 1]

    def is_majority_with(self, name: str) -> bool:
        """Return whether this node and that worker suffice to confirm a probe."""
        is_voter = any(worker.name == name and not worker.partial for worker in self.voting)
        return is_voter and self.settings.commit_quorum <= 2

    def majority_heard_at(self) -> float:
        """Return the time of the last contact with a majority of voters, or infinity if this node is one."""
        latest_first = sorted((worker.heard_at for worker in self.voting), reverse=True)
        needed_workers = self.settings.commit_quorum - 1  # this node completes the majority
        return latest_first[needed_workers - 1] if needed_workers else NEVER

    # --- progress ----------------------------------------------------------------------------------

    def appended(self, now: float) -> None:
        """Record the new log size for lag calculations."""
        self._size_history.record(self.log.tip, now)

    def lag_s(self, worker: WorkerProgress, now: float) -> float:
        """Return how long the worker's oldest unacknowledged record has been in this master's log."""
        return self._size_history.age_s(worker.acked_size, now)

    def update_lag(self, worker: WorkerProgress, now: float) -> list[Effect]:
        """Update ``worker.lag``, and log when a replicating worker stalls or catches up."""
        was_stalled = worker.lag is Lag.STALLED
        lag_s = self.lag_s(worker, now)
        if lag_s < self.settings.behind_s:
            worker.lag = Lag.IN_TIME
        elif lag_s < self.settings.stalled_s:
            worker.lag = Lag.BEHIND
        else:
            worker.lag = Lag.STALLED
        is_stalled = worker.lag is Lag.STALLED
        if worker.phase is not Phase.REPLICATING or is_stalled == was_stalled:
            return []
        if was_stalled:
            return [LogEvent("info", "worker_caught_up", f"{worker.name} has caught up", {"peer": worker.name})]
        text = f"{worker.name} is {lag_s:.0f} s behind and does not count toward a majority; check its disk and network"
        return [LogEvent("warning", "worker_behind", text, {"peer": worker.name, "size": worker.acked_size})]

    # --- sessions ----------------------------------------------------------------------------------

    def promised(self) -> list[Effect]:
        """Send Prepare to the workers, now that this node's own promise is on disk."""
        if self.is_promised:
            return []
        self.is_promised = True
        return [self._prepare(worker) for worker in self.workers.values() if worker.phase is not Phase.DOWN]

    def _prepare(self, worker: WorkerProgress) -> Effect:
        settings = self.settings
        return Send(worker.name, Prepare(settings.cluster, settings.node, self.epoch, self.log.membership.log_id))

    def epoch_started(self) -> list[Effect]:
        """Start comparing logs with the workers that have promised, once the epoch's first record is appended."""
        held = [worker for worker in self.workers.values() if worker.phase is Phase.HELD]
        return [effect for worker in held for effect in self._compare_logs(worker)]

    def _compare_logs(self, worker: WorkerProgress) -> list[Effect]:
        """Start comparing a worker's log with the master's.

        If the worker is recovering, it must catch up to the current end of the log before it counts as recovered,
        because it may have acknowledged any of those records before it lost its disk.
        """
        if worker.partial:
            self.probe += 1
            worker.whole_size = self.log.tip
            worker.whole_probe = self.probe
        return worker.begin_search(self.log)

    def peer_up(self, event: PeerUp, now: float) -> list[Effect]:
        """Start a replication session with a worker that has just connected."""
        worker = self.workers.get(event.peer)
        if worker is None:
            return []  # an incoming stream, whose first frame will show its purpose
        worker.up(now)
        return [self._prepare(worker)] if self.is_promised else []

    def peer_down(self, event: PeerDown) -> list[Effect]:
        """End the replication session with a worker, logging a warning only if the worker was connected."""
        worker = self.workers.get(event.peer)
        if worker is None:
            return []
        was_up = worker.phase is not Phase.DOWN
        worker.down(event.reason)
        if event.reason == SECOND_INSTANCE:  # this was a clone, and the original may be missing these records
            worker.acked_size = 0
            worker.probe_acked = 0
        text = f"lost connection to {event.peer}: {event.reason}"
        return [LogEvent("warning", "peer_lost", text, {"peer": event.peer})] if was_up else []

    def frame(self, worker: WorkerProgress, frame: WorkerFrame) -> list[Effect]:
        """Handle a worker's response, unless it belongs to an earlier phase of the replication session."""
        match frame:
            case Ack():
                worker.acknowledged(frame)
                return worker.feed(self.log)
            case Promise() if worker.phase is Phase.PREPARING and self.is_promised:
                return self._promise(worker, frame)
            case RootAnswer():
                return worker.peer_root_arrived(frame.size, frame.root, self.log)
            case Truncated() if worker.phase is Phase.TRUNCATING and frame.size == worker.next_offset:
                return worker.truncated(frame.size, self.log)
        return []

    def _promise(self, worker: WorkerProgress, promise: Promise) -> list[Effect]:
        """Check and record a worker's promise to follow this master."""
        if promise.node != worker.name:
            worker.fault = f"node {promise.node} responded at the address of {worker.name}; fix `nodes` in the config"
            log_event = LogEvent("error", "wrong_peer_address", worker.fault, {"peer": worker.name})
            return [log_event, Hangup(worker.name, "misplaced")]
        if promise.format < FORMAT:  # it would reject this epoch's records as malformed
            worker.fault = f"{worker.name} runs a release that is too old; upgrade it one release at a time"
            log_event = LogEvent("error", "refused", worker.fault, {"peer": worker.name, "reason": "format"})
            return [log_event, Hangup(worker.name, "format")]
        effects: list[Effect] = []
        has_lost_records = promise.size < worker.acked_size
        if has_lost_records:
            text = (
                f"{worker.name} has {promise.size} records, but it had acknowledged {worker.acked_size}: its data "
                "directory was emptied or replaced by an older copy"
            )
            level = "warning" if promise.partial else "error"  # only a recovering node knows not to vote
            effects.append(LogEvent(level, "worker_lost_records", text, {"peer": worker.name}))
        if has_lost_records or worker.partial or promise.partial:
            worker.acked_size = 0  # the acknowledgments may refer to a different disk
        worker.promise = promise
        worker.phase = Phase.HELD
        worker.partial = promise.partial
        if self.log.last_epoch == self.epoch:  # until then, Opening may still change the local log
            effects += self._compare_logs(worker)
        return effects

    def feed(self) -> list[Effect]:
        """Send each worker as many batches as its flow control window allows."""
        return [effect for worker in self.workers.values() for effect in worker.feed(self.log)]

    def batches_read(self, event: BatchesRead) -> list[Effect]:
        """Send batches read from disk to a worker, unless its replication session ended during the read."""
        worker = self.workers[event.peer]
        return worker.batches_read(event.batches, self.log) if event.session == worker.session else []

    def base_read(self, event: BaseRead) -> list[Effect]:
        worker = self.workers[event.peer]
        return worker.base_read(event.frame) if event.session == worker.session else []

    def root_read(self, event: RootRead) -> list[Effect]:
        worker = self.workers[event.peer]
        self.log.pending_root_reads -= 1
        return worker.own_root_read(event.size, event.root, self.log) if event.session == worker.session else []

    # --- recovering workers ------------------------------------------------------------------------

    def admit(self, now: float) -> list[Effect]:
        """Mark recovering workers as recovered once they have caught up. Only an active master calls this."""
        effects: list[Effect] = []
        for worker in self.workers.values():
            if worker.partial and worker.phase is Phase.REPLICATING and self._may_be_whole(worker):
                effects += self.declare_whole(worker, now)
        return effects

    def _may_be_whole(self, worker: WorkerProgress) -> bool:
        """Return whether a recovering worker has regained every record and promise that it may have lost."""
        if worker.acked_size < worker.whole_size:
            return False
        if len(self.voting) == 1 and self.voting[0] is worker:  # with two voters, neither can lead without the other
            return True
        # The probe rules out that this master is stale and is itself missing committed records.
        return self.log.commit_size >= worker.whole_size and self.confirmed_probe() >= worker.whole_probe

    def declare_whole(self, worker: WorkerProgress, now: float) -> list[Effect]:
        """Notify a worker that it has recovered.

        The worker counts toward majorities only after it confirms in an Ack that it has persisted the new state.
        """
        if worker.declared_whole:
            return []
        worker.declared_whole = True
        return [self._heartbeat(worker, now)]

    # --- heartbeats --------------------------------------------------------------------------------

    def _heartbeat(self, worker: WorkerProgress, now: float) -> Effect:
        return worker.heartbeat(self.log, probe=self.probe, now=now, cannot_commit=not self._can_commit())

    def send_probe(self, now: float) -> list[Effect]:
        """Send a heartbeat with a new probe number to every worker that has promised this epoch."""
        self.probe += 1
        return [self._heartbeat(worker, now) for worker in self.workers.values() if worker.promise]

    def wake_at(self) -> float:
        """Return when the next heartbeat is due."""
        sent = [worker.last_sent for worker in self.workers.values() if worker.phase is not Phase.DOWN]
        return min(sent) + self.settings.heartbeat_s if sent else NEVER

    def tick(self, now: float, *, announce: bool) -> list[Effect]:
        """Send any heartbeats that are due and disconnect unresponsive workers.

        If ``announce`` is set, also notify the workers of the new commit size.
        """
        settings = self.settings
        effects: list[Effect] = []
        for worker in self.workers.values():
            effects += self.update_lag(worker, now)
            if worker.phase is Phase.DOWN:
                continue
            silent_s = now - max(worker.last_heard, worker.connected_at)
            if silent_s >= settings.unhealthy_s:
                reason = f"silent for {silent_s:.1f} s"
                effects += [*self.peer_down(PeerDown(worker.name, reason)), Hangup(worker.name, reason)]
                continue
            if silent_s >= settings.suspect_s and worker.health is Health.HEALTHY:
                worker.health = Health.SUSPECTED
                effects.append(
                    LogEvent("warning", "suspected", f"{worker.name} is not responding", {"peer": worker.name})
                )
            outdated = announce and worker.phase is Phase.REPLICATING and worker.commit_sent < self.log.commit_size
            # Use the same sum as wake_at(). A subtraction could round differently and turn the tick into a no-op.
            if outdated or now >= worker.last_sent + settings.heartbeat_s:
                effects.append(self._heartbeat(worker, now))
        return effects
