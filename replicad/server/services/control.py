"""The Promote and Switchover RPCs, which let an operator choose the master (docs/internals/adr/0029).

Promote is sent to a worker after the master has failed, whereas Switchover is sent to the running master. In both
cases, the chosen node campaigns for a new epoch. Its state machine is a Master from the start of the campaign, but
accepts posts only once it is active (``State.OPEN``).
"""

from __future__ import annotations

from replicad.core.effects import Promote, State
from replicad.core.master import Master
from replicad.core.worker import Worker
from replicad.errors import (
    BadRequest,
    DiskFullError,
    Unavailable,
)
from replicad.log.parsing import parse_request
from replicad.server.node.runtime import Machine
from replicad.server.services.audit.recorder import AuditRecorder
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service
from replicad.server.transport.call import Call, Methods
from replicad.wire import rpcs
from replicad.wire.v1 import control_pb2 as pb

DEFAULT_TIMEOUT_S = 10.0
MAX_TIMEOUT_S = 600.0


class ControlService(Service):
    """Passes operator commands to the core and records them as audit events."""

    def __init__(self, node: NodeContext, recorder: AuditRecorder) -> None:
        self._node = node
        self._runtime = node.runtime
        self._recorder = recorder

    def methods(self) -> Methods:
        return {rpcs.PROMOTE: self._promote, rpcs.SWITCHOVER: self._switchover}

    async def _promote(self, call: Call) -> bytes:
        """Handle Promote: make this node the master and wait until it accepts posts.

        The RPC is idempotent. If a promotion is already in progress, it waits for the result. If this node is already
        the master, it returns immediately.
        """
        request = parse_request(pb.PromoteRequest, call.request)
        operator = call.principal.name
        name = self._node.config.node
        with self._recorder.command("promote", by=operator, accept_data_loss=request.accept_data_loss) as audited:
            self._check_can_campaign(accept_data_loss=request.accept_data_loss)
            if not _leads(self._runtime.machine):
                await self._campaign(request, operator)
            machine = self._runtime.machine
            if isinstance(machine, Worker):
                raise Unavailable(
                    f"promotion failed, so {name} is still a worker: "
                    f"{machine.election.request_failure or machine.detail}"
                )
            audited["epoch"] = machine.epoch
        return pb.PromoteResponse(node=name, epoch=machine.epoch, size=machine.log.stored_size).SerializeToString()

    def _check_can_campaign(self, *, accept_data_loss: bool) -> None:
        """Raise BadRequest or Unavailable if this node is a worker that must not become the master."""
        machine = self._runtime.machine
        if not isinstance(machine, Worker):
            return
        if (error := machine.promotion_error(accept_data_loss=accept_data_loss)) is not None:
            raise error
        try:
            self._runtime.store.check_disk_space()  # the state machine learns of a full disk up to a second later
        except DiskFullError as exc:
            name = self._node.config.node
            raise Unavailable(f"{name} cannot become the master: {exc}; promote another node") from exc

    async def _campaign(self, request: pb.PromoteRequest, operator: str) -> None:
        """Start a campaign and wait for it to succeed or fail. Raises Unavailable on timeout."""
        runtime = self._runtime
        name = self._node.config.node
        option = " with --accept-data-loss" if request.accept_data_loss else ""
        self._node.logger.warning("promote", f"{operator} is promoting {name} to master{option}", principal=operator)
        runtime.feed(Promote(request.accept_data_loss))
        timeout_s = _timeout_s(request.timeout_ms)
        if not await runtime.sizes.wait_until(self._has_campaign_ended, timeout_s):
            raise Unavailable(
                f"the promotion of {name} did not finish within {timeout_s:g} s, but the node may still become "
                f"master: {runtime.machine.detail}"
            )

    def _has_campaign_ended(self) -> bool:
        """Return whether this node has won or abandoned its campaign.

        The outcome is not known during a role change, because the previous state machine is still in place.
        """
        if self._runtime.is_changing_role:
            return False
        machine = self._runtime.machine
        has_given_up = isinstance(machine, Worker) and machine.election.request is None
        return has_given_up or _leads(machine)

    async def _switchover(self, call: Call) -> bytes:
        """Handle Switchover: transfer the master role to the requested node, or to one that the master chooses."""
        request = parse_request(pb.SwitchoverRequest, call.request)
        operator = call.principal.name
        config = self._node.config
        self._node.master()  # raises on a worker
        if request.to == config.node:
            return pb.SwitchoverResponse(master=config.node).SerializeToString()
        names = [node.name for node in config.nodes]
        if request.to and request.to not in names:
            raise BadRequest(f"{request.to!r} is not a cluster node; choose one of {', '.join(names)}")

        text = f"{operator} requested a switchover to {request.to or 'any worker'}"
        self._node.logger.warning("switchover", text, principal=operator)
        with self._recorder.command("switchover", by=operator, to=request.to or None) as audited:
            successor = await self._runtime.switchover(request.to, _timeout_s(request.timeout_ms))
            audited["master"] = successor
        return pb.SwitchoverResponse(master=successor).SerializeToString()


def _leads(machine: Machine) -> bool:
    """Return whether this node is already a functioning master and does not need to be promoted.

    If most of the other voters have lost their disks, return False even for an active master, because it cannot commit
    records until it is promoted with --accept-data-loss.
    """
    return isinstance(machine, Master) and machine.state is State.OPEN and machine.has_whole_majority


def _timeout_s(timeout_ms: int) -> float:
    if not timeout_ms:
        return DEFAULT_TIMEOUT_S
    return min(timeout_ms / 1000, MAX_TIMEOUT_S)
