"""Accept replication streams from other nodes and report the replication state.

The protocol itself is implemented in :mod:`replicad.core`.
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
from replicad.progress import Progress
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service
from replicad.server.transport.call import Methods
from replicad.server.transport.peers.acceptor import Acceptor
from replicad.server.transport.peers.dialer import Peers
from replicad.wire import problems, rpcs


class ReplicationService(Service):
    """Connects incoming replication streams to the state machine and reports replication metrics and problems.

    Outgoing streams are managed by ``peers``. They are run by the daemon instead of this service, because they must
    stay open until all services have shut down.
    """

    METRICS = (
        Metric("is_master", "1 if this node is the master and has opened its epoch."),
        Metric("has_master", "1 if this node is the master or is in contact with one."),
        Metric("in_sync", "1 if this node has caught up and is keeping up with new records."),
        Metric("epoch", "The highest epoch that this node has promised."),
        Metric("elections_total", "Campaigns started by this node, including switchovers and promotions.", "counter"),
        Metric("master_changes_total", "New epochs since this node started.", "counter"),
        Metric("log_records", "This node's log size, including records that retention has deleted."),
        Metric("committed_records", "Records that this node knows to be committed."),
        Metric("voters", "Number of voting nodes."),
        Metric(
            "spare_voters",
            "Additional voters that can fail before posts stop; negative if too many have failed. Only on the master.",
        ),
        Metric("worker_up", "1 if the worker is responsive and replicating. Only on the master.", label="worker"),
        Metric(
            "worker_lag_records",
            "Records that the worker has not acknowledged. Only on the master, once it has reached the worker.",
            label="worker",
        ),
        Metric(
            "worker_lag_seconds",
            "Time since the master received the worker's oldest unacknowledged record. Only on the master.",
            label="worker",
        ),
        Metric("worker_window_bytes", "Unacknowledged bytes sent to the worker. Only on the master.", label="worker"),
        Metric(
            "window_limit_bytes", "Maximum unacknowledged bytes per worker. At this limit, the master pauses sending."
        ),
    )

    def __init__(self, node: NodeContext, peers: Peers) -> None:
        self._node = node
        # An incoming connection shows that the peer is back up, so reconnect to it immediately instead of waiting out a
        # backoff that grew to several seconds while it was down.
        self._acceptor = Acceptor(
            node.runtime, has_tls=node.tls is not None, on_peer=peers.connect_back, logger=node.logger
        )

    def methods(self) -> Methods:
        return {rpcs.REPLICATE: self._acceptor.replicate}

    def problems(self) -> Iterator[Problem]:
        yield from self._node.runtime.problems
        if self._waits_to_be_listed():
            yield problems.not_listed(self._node.config.node)

    def progress(self) -> Iterator[Progress]:
        runtime = self._node.runtime
        machine = runtime.machine
        if isinstance(machine, Worker) and (target := machine.catch_up_size):
            size = machine.log.stored_size
            begin = min(runtime.store.begin, size)  # the store installs a log base before the machine learns of it
            yield Progress("catch_up", size - begin, target - begin)

    def _waits_to_be_listed(self) -> bool:
        """Return whether this is a new node that has not yet been added to every peer's config.

        If the node already has records, return False, because it may be missing from a peer's config as a result of
        being removed from the cluster.
        """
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
    """Return the master-only metrics: each worker's replication progress and the cluster's fault tolerance."""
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
