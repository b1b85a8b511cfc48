"""Promote and Switchover: an operator chooses the master (docs/understand/adr/0029)."""

from __future__ import annotations

from replicad.config.live import LiveConfig
from replicad.core.effects import Promote, State
from replicad.core.master import Master
from replicad.core.worker import Worker
from replicad.errors import BadRequest, DiskFullError, Unavailable
from replicad.log.parsing import parse_request
from replicad.node.runtime import Machine, Runtime
from replicad.process.logger import Logger
from replicad.services.audit.auditor import Auditor
from replicad.transport.addresses import redirect
from replicad.wire.v1 import control_pb2 as pb

DEFAULT_TIMEOUT_S = 10.0
MAX_TIMEOUT_S = 600.0


class ControlMethods:
    def __init__(self, runtime: Runtime, live: LiveConfig, *, audit: Auditor, log: Logger) -> None:
        self._runtime, self._live, self._audit, self._log = runtime, live, audit, log

    async def promote(self, request: bytes, author: str) -> bytes:
        """Handle Promote: make this node the master and return when it accepts posts.

        Safe to repeat: it waits for a promotion under way, and returns at once if this node is the master. Raises
        BadRequest and Unavailable.
        """
        asked = parse_request(pb.PromoteRequest, request)
        with self._audit.command("promote", by=author, accept_data_loss=asked.accept_data_loss) as result:
            response = await self._promote(asked, author)
            result["epoch"] = response.epoch
        return response.SerializeToString()

    async def _promote(self, asked: pb.PromoteRequest, author: str) -> pb.PromoteResponse:
        timeout_s, accept_data_loss = _timeout_s(asked.timeout_ms), asked.accept_data_loss
        runtime, config = self._runtime, self._live.config
        if isinstance(runtime.machine, Worker):
            if (error := runtime.machine.promotion_error(accept_data_loss=accept_data_loss)) is not None:
                raise error
            try:
                runtime.store.check_disk_space()  # the machine hears of a full disk only a second later
            except DiskFullError as exc:
                raise Unavailable(f"{config.node} cannot become the master: {exc}; promote another node") from exc
        if not _leads(runtime.machine):
            how = " with --accept-data-loss" if accept_data_loss else ""
            self._log.warning("promote", f"{author} promotes {config.node} to master{how}", principal=author)
            runtime.feed(Promote(accept_data_loss))

            def ended() -> bool:
                machine = runtime.machine
                has_failed = isinstance(machine, Worker) and machine.election.request is None
                return not runtime.is_changing_role and (has_failed or _leads(machine))

            if not await runtime.sizes.wait_until(ended, timeout_s):
                raise Unavailable(
                    f"{config.node} is not open after {timeout_s:g} s, but may still succeed: {runtime.machine.detail}"
                )
        machine = runtime.machine
        if isinstance(machine, Worker):
            raise Unavailable(f"{config.node} is still a worker: {machine.election.request_failure or machine.detail}")
        return pb.PromoteResponse(node=config.node, epoch=machine.epoch, size=machine.log.stored_size)

    async def switchover(self, request: bytes, author: str) -> bytes:
        """Handle Switchover: make another node the master. Raises NotMaster on any node but the master."""
        asked = parse_request(pb.SwitchoverRequest, request)
        runtime, config = self._runtime, self._live.config
        machine = runtime.machine
        if isinstance(machine, Worker):
            raise redirect(machine, config, f"{config.node} is a worker")
        if asked.to == config.node:
            return pb.SwitchoverResponse(master=config.node).SerializeToString()
        if asked.to and all(asked.to != node.name for node in config.nodes):
            names = ", ".join(node.name for node in config.nodes)
            raise BadRequest(f"{asked.to!r} is not a node of the cluster; its nodes are {names}")
        self._log.warning(
            "switchover", f"{author} asks for a switchover to {asked.to or 'any worker'}", principal=author
        )
        with self._audit.command("switchover", by=author, to=asked.to or None) as result:
            result["master"] = master = await runtime.switchover(asked.to, _timeout_s(asked.timeout_ms))
        return pb.SwitchoverResponse(master=master).SerializeToString()


def _leads(machine: Machine) -> bool:
    return isinstance(machine, Master) and machine.state is State.OPEN and machine.has_whole_majority


def _timeout_s(timeout_ms: int) -> float:
    return min(timeout_ms / 1000, MAX_TIMEOUT_S) or DEFAULT_TIMEOUT_S
