"""Accept the replication streams of other nodes, and report the state of replication.

The protocol itself is in :mod:`replicad.core`. An *epoch* is the term of one master. A worker's *window* is the limit
for the bytes that it was sent and has not acknowledged.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from replicad.core.effects import State
from replicad.core.health import Problem
from replicad.core.master import Master
from replicad.core.progress import Health, Phase
from replicad.core.worker import Worker
from replicad.process.metric import Metric, Values
from replicad.services.context import NodeContext
from replicad.services.service import Service
from replicad.transport.call import Methods
from replicad.transport.peers.acceptor import Acceptor
from replicad.transport.peers.dialer import Peers
from replicad.wire import problems, rpcs


class ReplicationService(Service):
    """Passes the streams that other nodes open to this node's state machine, and reports its metrics and problems.

    The streams that this node opens belong to ``peers``. The daemon runs those, because they must outlast all services
    at a stop.
    """

    METRICS = (
        Metric("is_master", "1 if this node is the master, and has opened its epoch."),
        Metric("has_master", "1 if this node is the master, or hears one."),
        Metric("in_sync", "1 if this node has the log, and stores new records in time."),
        Metric("epoch", "The highest epoch that this node has promised."),
        Metric("elections_total", "Campaigns of this node, also for a switchover or a promotion.", "counter"),
        Metric("master_changes_total", "Epochs that began while this node ran.", "counter"),
        Metric("log_records", "Records on this node's disk."),
        Metric("committed_records", "Records that this node knows to be committed."),
        Metric("voters", "Nodes with a vote."),
        Metric(
            "spare_voters", "Voters that may still fail before posts stop; negative if they have. Only on the master."
        ),
        Metric("worker_up", "1 if the worker answers and gets the log. Only on the master.", label="worker"),
        Metric(
            "worker_lag_records",
            "Records that the worker has not acknowledged. Only on a master that has reached it.",
            label="worker",
        ),
        Metric(
            "worker_lag_seconds",
            "How long the master has had the oldest record that the worker has not acknowledged. Only on the master.",
            label="worker",
        ),
        Metric(
            "worker_window_bytes", "Bytes sent to the worker and not acknowledged. Only on the master.", label="worker"
        ),
        Metric("window_limit_bytes", "Size of each worker's window. If it is full, the master sends no more."),
    )

    def __init__(self, node: NodeContext, peers: Peers) -> None:
        self._node = node
        # A node that calls this one is running again. So connect back to it now, instead of waiting out a delay that
        # has grown to seconds while it was down.
        self._acceptor = Acceptor(
            node.runtime, has_tls=node.tls is not None, on_peer=peers.connect_back, logger=node.logger
        )

    def methods(self) -> Methods:
        return {rpcs.REPLICATE: self._acceptor.replicate}

    def problems(self) -> Iterator[Problem]:
        yield from self._node.runtime.problems
        if self._waits_to_be_listed():
            yield problems.not_listed(self._node.config.node)

    def _waits_to_be_listed(self) -> bool:
        """Return whether this node is new, and others do not know it. One with records may have been removed."""
        machine = self._node.runtime.machine
        if not isinstance(machine, Worker) or machine.state is not State.WAITING or machine.log.stored_size:
            return False
        return any(machine.election.poll.is_unknown_to(node.name) for node in self._node.config.nodes)

    def metrics(self) -> Values:
        runtime = self._node.runtime
        machine = runtime.machine
        master = self._node.acting_master
        hears_master = isinstance(machine, Worker) and bool(machine.known_master(asyncio.get_running_loop().time()))
        values: Values = {
            "is_master": master is not None,
            "has_master": master is not None or hears_master,
            "in_sync": runtime.is_in_sync,
            "epoch": machine.epoch,
            "elections_total": runtime.campaigns,
            "master_changes_total": runtime.master_changes,
            "log_records": machine.log.stored_size,
            "committed_records": machine.log.commit_size,
            "voters": machine.settings.voters,
            "window_limit_bytes": machine.settings.window_bytes,
        }
        if master is None:
            return values
        return {**values, **_worker_metrics(master)}


def _worker_metrics(master: Master) -> Values:
    """Return the metrics that only a master knows: how well each worker keeps up, and how many voters may fail."""
    is_up = {}
    lag_records = {}
    for name, worker in master.workers.items():
        is_up[name] = worker.phase is Phase.REPLICATING and worker.health is Health.HEALTHY
        if (lag := worker.lag_records(master.log.stored_size)) is not None:  # unknown until the master has reached it
            lag_records[name] = lag
    return {
        "spare_voters": master.spare,
        "worker_up": is_up,
        "worker_lag_records": lag_records,
        "worker_lag_seconds": {name: master.lag_s(worker) for name, worker in master.workers.items()},
        "worker_window_bytes": {name: worker.in_flight_bytes for name, worker in master.workers.items()},
    }
