"""The Status RPCs, which report a node's own state and its view of the other nodes.

Each problem is identified by a stable reason, such as disk_full. The status fields are documented in
proto/replicad/wire/v1/log.proto.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence

from replicad import __version__
from replicad.config.principals import Principal
from replicad.core.health import Problem, Reason, rank_of
from replicad.core.master import Master
from replicad.core.progress import Lag
from replicad.core.worker import Worker
from replicad.log.block import BLOCK_RECORDS
from replicad.log.parsing import parse_request
from replicad.process.metric import Metric, Values
from replicad.process.resources import rss_bytes
from replicad.progress import Estimator, Progress
from replicad.security.keyring import keys_of
from replicad.server.node.runtime import origin_at, role_of
from replicad.server.services.consumers.service import consumers_for
from replicad.server.services.context import NodeContext
from replicad.server.services.health import why_no_posts
from replicad.server.services.service import Service
from replicad.server.transport.addresses import address_for_caller, address_of
from replicad.server.transport.call import Call, Methods
from replicad.wire import rpcs
from replicad.wire.problems import problem_message
from replicad.wire.public import encode_status
from replicad.wire.v1 import log_pb2 as pb

LOG_CHECK_S = 1.0  # interval between checks for new and resolved problems

#: These problems are logged where they are detected, with their own level and details. This service logs the rest.
_LOGGED_AT_SOURCE = {
    Reason.FORK,
    Reason.ROLLED_BACK,
    Reason.DISK_STALLED,
    Reason.DISK_FULL,
    Reason.DISK_SLOW,
    Reason.CERTIFICATE_EXPIRED,
    Reason.NO_FILE_DESCRIPTORS,
    Reason.NOT_CALLABLE,
    Reason.CLIENT_PORT_CLOSED,
    Reason.LINK_DOWN,
    Reason.RELOAD_REFUSED,
    Reason.KEY_REFUSED,
    Reason.CERTIFICATE_REFUSED,
    Reason.SETTINGS_DIFFER,
    Reason.CLOCK_DIFFERS,
    Reason.DAMAGED,
    Reason.MISSING_KEY,
    Reason.QUARANTINED,
    Reason.CHECKPOINT_BLOCKED,
    Reason.CERTIFICATE_EXPIRY,
    Reason.NEEDS_RESTART,
}


class StatusService(Service):
    """Aggregates the status and problems of all other services."""

    METRICS = (
        Metric("build_info", "Always 1. The label contains the replicad version.", label="version"),
        Metric("node_info", "Always 1. The label contains the node name.", label="name"),
        Metric("problem", "1 while this node detects the problem named by the label.", label="reason"),
    )

    def __init__(self, node: NodeContext, services: Sequence[Service]) -> None:
        self._runtime = node.runtime
        self._live = node.live
        self._log = node.logger
        self._services = services
        self._logged: dict[str, Problem] = {}  # active problems that this service has logged, keyed by reason
        self._estimators: dict[str, Estimator] = {}  # for each running operation
        self._started = time.monotonic()

    def methods(self) -> Methods:
        return {
            rpcs.STATUS: self._public_status,
            rpcs.FULL_STATUS: self._full_status,
            rpcs.PEER_STATUS: self._full_status,
        }

    async def run(self) -> None:
        while True:
            await asyncio.sleep(LOG_CHECK_S)
            self.log_changes()
            self.all_progress(now=time.monotonic())  # so that even the first request receives an estimate

    def all_progress(self, *, now: float) -> list[Progress]:
        """Sample the running long operations, and return them with their estimates."""
        running = {progress.work: progress for service in self._services for progress in service.progress()}
        self._estimators = {work: self._estimators.get(work) or Estimator() for work in running}
        return [self._estimators[work].estimate(progress, now=now) for work, progress in running.items()]

    def log_changes(self) -> None:
        """Log the problems that have appeared or been resolved since the last call."""
        current = {
            problem.reason: problem for problem in self.all_problems() if problem.reason not in _LOGGED_AT_SOURCE
        }
        for reason, problem in self._logged.items():
            if reason not in current:
                self._log.info("problem_ended", f"resolved: {problem.text}", reason=reason)
        for reason, problem in current.items():
            if reason not in self._logged:
                self._log.warning(reason, f"{problem.text}; {problem.remedy}")
        self._logged = current

    def metrics(self) -> Values:
        current = {problem.reason for problem in self.all_problems()}
        return {
            "build_info": {__version__: 1},
            "node_info": {self._live.config.node: 1},
            "problem": {reason.value: reason in current for reason in Reason},
        }

    def all_problems(self) -> list[Problem]:
        """Return the node's problems, root causes first."""
        problems = [problem for service in self._services for problem in service.problems()]
        return sorted(problems, key=lambda problem: rank_of(problem.reason))

    async def _public_status(self, call: Call) -> bytes:
        """Handle the public Status RPC, which returns a subset of the fields."""
        parse_request(rpcs.STATUS.request, call.request)
        status = await self.report()
        if call.principal.streams.is_limited:
            _hide_others(status, call.principal)
        return encode_status(status)

    async def _full_status(self, call: Call) -> bytes:
        """Handle Status for the client library, the gateway and other nodes."""
        parse_request(pb.StatusRequest, call.request)
        status = await self.report()
        if call.principal.streams.is_limited:
            _hide_others(status, call.principal)
        return status.SerializeToString()

    async def report(self) -> pb.StatusResponse:
        """Return this node's status without reading from disk, so that a hung disk can still be reported."""
        commit_size = await self._runtime.visible_size("committed")
        runtime = self._runtime
        config = self._live.config
        machine = runtime.machine
        log = machine.log
        master = config.node
        heard_ms = None
        if isinstance(machine, Worker):
            now = asyncio.get_running_loop().time()
            master = machine.known_master(now)
            heard_ms = max(0, int((now - machine.last_heard) * 1000)) if machine.last_heard else None
        response = pb.StatusResponse(
            cluster=config.cluster,
            node=config.node,
            version=__version__,
            role=role_of(machine),
            state=machine.state.value,
            epoch=machine.epoch,
            size=log.stored_size,
            commit_size=commit_size,
            root=log.stored_root,
            master=master,
            master_address=address_of(config, master),
            uptime_ms=int((time.monotonic() - self._started) * 1000),
            rss_bytes=rss_bytes(),
            nodes=self._nodes(machine, master),
            commit_quorum=machine.settings.commit_quorum,
            detail=machine.detail,
            failover="automatic" if machine.settings.elects else "manual",
            changes=runtime.master_changes,
            heard_ms=heard_ms,
            log_id=f"{log.membership.log_id:016x}",
            time_ms=int(time.time() * 1000),
            origin=origin_at(machine),
            problems=map(problem_message, self.all_problems()),
            progress=[progress._asdict() for progress in self.all_progress(now=time.monotonic())],
        )
        if isinstance(machine, Master):
            response.spare = machine.spare
            response.successor = machine.switchover_target
            response.obstacle = machine.obstacle or ""
            response.refusal = why_no_posts(runtime)
        for service in self._services:
            service.add_status(response)
        return response

    def _nodes(self, machine: Master | Worker, master: str) -> list[pb.NodeStatus]:
        """Return this node's view of each configured node. ``master`` is "" if no master is known."""
        config = self._live.config
        monitor = self._runtime.monitor
        linked = monitor.observed.reached_by(config.node, self._runtime.links)
        entries = []
        for node in config.nodes:
            entry = pb.NodeStatus(
                name=node.name,
                address=address_for_caller(node),
                role="worker",
                health="unknown",
                keys=[pb.NodeKey(key_id=key.key_id, until=key.until) for key in keys_of(node)],
                no_vote=not node.voter,
                priority=node.priority,
                link_down=node.name != config.node and node.name not in linked,
                calls=monitor.is_called_by(node.name),
            )
            if node.name == config.node:
                _describe_self(entry, machine)
            elif isinstance(machine, Master):
                _describe_worker(entry, machine)
            elif node.name == master:
                entry.role = "master"
            entries.append(entry)
        return entries


def _hide_others(status: pb.StatusResponse, principal: Principal) -> None:
    """Redact the status for a stream-limited principal, hiding details of other principals' records and consumers."""
    consumers = consumers_for(principal, status.consumers)
    del status.consumers[:]
    status.consumers.extend(consumers)
    status.wait_for[:] = [consumer.name for consumer in consumers if consumer.name in status.wait_for]

    # Retention progress reveals the positions of the consumers that retention waits for.
    # The others name principals or consumers.
    hidden = (
        Reason.RETENTION_WAITS,
        Reason.WRITER_RESTRAINED,
        Reason.SENDER_SILENT,
        Reason.ARCHIVER_DOWN,
        Reason.ISSUER_KEYS_STALE,
    )
    problems = [problem for problem in status.problems if problem.reason not in hidden]
    # The authors of an index backlog may write to other streams.
    problems = [problem for problem in problems if "authors" not in problem.values]
    del status.problems[:]
    status.problems.extend(problems)
    status.retention_waits = ""
    status.expired_size = 0
    status.overdue = 0

    status.id_filter_capacity = 0  # it reveals the node's memory limit

    # These reveal how much others post and erase.
    status.disk_free_bytes = 0
    status.disk_size_bytes = 0
    status.ClearField("erasure_free_bytes")
    status.ClearField("expected_senders")

    # A digest could confirm a guess of an order.
    status.erasures_digest = ""

    # The index ends at a block boundary, which would leak information about record sizes.
    status.indexed -= status.indexed % BLOCK_RECORDS
    del status.progress[:]  # so would the position and speed of a scrub or catch-up


def _describe_self(entry: pb.NodeStatus, machine: Master | Worker) -> None:
    """Fill in this node's own entry."""
    entry.role = role_of(machine)
    entry.health = "self"
    entry.size = machine.log.stored_size
    entry.partial = machine.log.membership.partial
    entry.ready = isinstance(machine, Master)  # only the master decides whether a worker is ready


def _describe_worker(entry: pb.NodeStatus, master: Master) -> None:
    """Fill in the worker details that are available only on the master."""
    worker = master.workers[entry.name]
    entry.health = worker.shown_health.value
    entry.size = worker.acked_size
    entry.lag = max(0, master.log.stored_size - worker.acked_size)
    entry.partial = worker.partial
    entry.ready = worker.is_ready
    entry.detail = worker.fault or worker.detail
    if not entry.detail and worker.lag is not Lag.IN_TIME:
        entry.detail = f"it is {master.lag_s(worker):.0f} s behind"
