"""The calls ``promote`` and ``switchover``, which change the master."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from replicad.client.connection import PROMOTE, SWITCHOVER, Connections
from replicad.client.types import NewMaster, Status
from replicad.errors import NotMaster, ServiceError, Unavailable
from replicad.log.limits import MAX_UINT32
from replicad.log.parsing import parse_peer
from replicad.wire.v1 import control_pb2 as pb

GRACE_S = 2.0  # extra time for the answer, after the node's own timeout
POLL_INTERVAL_S = 0.02  # a new master opens its epoch in about this time


AskStatus = Callable[[str], Awaitable[Status]]


async def promote(
    connections: Connections, address: str, timeout_s: float, *, accept_data_loss: bool = False
) -> NewMaster:
    """Make the node at ``address`` the master and return it once it accepts posts."""
    request = pb.PromoteRequest(timeout_ms=_ms(timeout_s), accept_data_loss=accept_data_loss).SerializeToString()
    data = await connections.to(address).unary(PROMOTE, request, timeout_s=timeout_s + GRACE_S)
    response = parse_peer(pb.PromoteResponse, data)
    return NewMaster(response.node, address, response.epoch, response.size)


async def switchover(
    connections: Connections, address: str, to: str, timeout_s: float, *, ask_status: AskStatus
) -> NewMaster:
    """Replace the master at ``address`` and return the new one once it accepts posts."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    request = pb.SwitchoverRequest(to=to, timeout_ms=_ms(timeout_s)).SerializeToString()
    try:
        data = await connections.to(address).unary(SWITCHOVER, request, timeout_s=timeout_s + GRACE_S)
    except NotMaster as exc:  # the caller has chosen this master: do not switch another one over
        raise Unavailable(f"another node has become the master meanwhile: {exc.message}") from exc
    master = parse_peer(pb.SwitchoverResponse, data).master
    new_address = next(node.address for node in (await ask_status(address)).nodes if node.name == master)
    why = f"{master} is the new master, but does not accept posts yet"
    while loop.time() < deadline + GRACE_S:
        try:
            status = await ask_status(new_address)
        except ServiceError as exc:
            why = f"{master} is the new master, but does not answer: {exc.message}"
        else:
            if (status.role, status.state) == ("master", "open"):
                return NewMaster(master, new_address, status.epoch, status.size)
            why = f"{master} is the new master, but is {status.state}: {status.detail}"
        await asyncio.sleep(POLL_INTERVAL_S)
    raise Unavailable(why)


def _ms(timeout_s: float) -> int:
    return int(min(timeout_s * 1000, MAX_UINT32))
