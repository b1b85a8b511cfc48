"""Status: what a node reports about itself and the other nodes."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Sequence
from pathlib import Path

from replicad import __version__
from replicad.core.health import Problem, Reason
from replicad.core.master import Master
from replicad.core.progress import Lag
from replicad.core.worker import Worker
from replicad.log.parsing import parse_request
from replicad.node.runtime import origin_at, role_of
from replicad.process.metric import Metric, Values
from replicad.security.keyring import keys_of
from replicad.services.context import NodeContext
from replicad.services.health import why_no_posts
from replicad.services.service import Service
from replicad.transport.addresses import address_for_caller, address_of
from replicad.transport.call import Call, Methods
from replicad.wire import rpcs
from replicad.wire.public import encode_status
from replicad.wire.v1 import log_pb2 as pb

_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class StatusService(Service):
    """Collects the status and the problems of all other services."""

    METRICS = (
        Metric("build_info", "Always 1. The label has the release of replicad.", label="version"),
        Metric("node_info", "Always 1. The label has the name of this node.", label="name"),
        Metric("problem", "1 while this node has the problem, which it has found by itself.", label="reason"),
    )

    def __init__(self, node: NodeContext, services: Sequence[Service]) -> None:
        self._runtime = node.runtime
        self._live = node.live
        self._services = services
        self._started = time.monotonic()

    def methods(self) -> Methods:
        return {
            rpcs.STATUS: self._public_status,
            rpcs.FULL_STATUS: self._full_status,
            rpcs.PEER_STATUS: self._full_status,
        }

    def metrics(self) -> Values:
        current = {problem.reason for problem in self.all_problems()}
        return {
            "build_info": {__version__: 1},
            "node_info": {self._live.config.node: 1},
            "problem": {reason.value: reason in current for reason in Reason},
        }

    def all_problems(self) -> list[Problem]:
        """Return the problems of the node, causes first."""
        problems = [problem for service in self._services for problem in service.problems()]
        order = [reason.value for reason in Reason]
        return sorted(problems, key=lambda problem: order.index(problem.reason))

    async def _public_status(self, call: Call) -> bytes:
        parse_request(rpcs.STATUS.request, call.request)
        return encode_status(await self.report())

    async def _full_status(self, call: Call) -> bytes:
        parse_request(pb.StatusRequest, call.request)
        return (await self.report()).SerializeToString()

    async def report(self) -> pb.StatusResponse:
        """Return the state of this node. Nothing is read from the disk: a node must be able to report that it hangs."""
        commit_size = await self._runtime.visible_size("committed")
        runtime, config, machine = self._runtime, self._live.config, self._runtime.machine
        log = machine.log
        master, heard_ms = config.node, None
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
            problems=[pb.Problem(**problem._asdict()) for problem in self.all_problems()],
            origin=origin_at(machine),
        )
        if isinstance(machine, Master):
            response.spare, response.successor = machine.spare, machine.switchover_target
            response.obstacle, response.refusal = machine.obstacle or "", why_no_posts(runtime)
            response.not_upgraded.extend(machine.not_upgraded)
        for service in self._services:
            service.add_status(response)
        return response

    def _nodes(self, machine: Master | Worker, master: str) -> list[pb.NodeStatus]:
        config, monitor = self._live.config, self._runtime.monitor
        linked = monitor.observed.reached_by(config.node, self._runtime.links)
        nodes = []
        for node in config.nodes:
            keys = [pb.NodeKey(key_id=key.key_id, until=key.until) for key in keys_of(node)]
            address = address_for_caller(node)
            seen = pb.NodeStatus(name=node.name, address=address, role="worker", health="unknown", keys=keys)
            seen.no_vote, seen.priority = not node.voter, node.priority
            seen.link_down = node.name != config.node and node.name not in linked
            seen.calls = monitor.is_called_by(node.name)
            if node.name == config.node:
                seen.role, seen.health, seen.size = role_of(machine), "self", machine.log.stored_size
                seen.partial, seen.ready = machine.log.membership.partial, isinstance(machine, Master)
            elif isinstance(machine, Master):
                worker = machine.workers[node.name]
                seen.health, seen.size = worker.shown_health.value, worker.acked_size
                seen.detail = worker.fault or worker.detail
                if not seen.detail and worker.lag is not Lag.IN_TIME:
                    seen.detail = f"it is {machine.lag_s(worker):.0f} s behind"
                seen.lag = max(0, machine.log.stored_size - worker.acked_size)
                seen.partial, seen.ready = worker.partial, worker.is_ready
            elif node.name == master:
                seen.role = "master"
            nodes.append(seen)
        return nodes


def rss_bytes() -> int:
    """Return this process's resident memory: proc_pid_statm(5). 0 if no file descriptor is free to read it."""
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * _PAGE_BYTES
    except OSError:
        return 0
