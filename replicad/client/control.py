"""Change the master: ``promote`` replaces a failed master, and ``switchover`` hands over from a running one."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from replicad.client.connection import Connections
from replicad.client.types import NewMaster, Status
from replicad.errors import NotMaster, ServiceError, Unavailable
from replicad.log.limits import MAX_UINT32
from replicad.wire import rpcs
from replicad.wire.v1 import control_pb2 as pb

GRACE_S = 2.0  # extra time for the response to arrive after the node's own timeout
POLL_INTERVAL_S = 0.02  # roughly how long a new master takes to start accepting posts


FetchStatus = Callable[[str], Awaitable[Status]]


async def promote(
    connections: Connections, address: str, timeout_s: float, *, accept_data_loss: bool = False
) -> NewMaster:
    """Make the node at ``address`` the master and return it once it accepts posts."""
    request = pb.PromoteRequest(timeout_ms=_ms(timeout_s), accept_data_loss=accept_data_loss)
    response = await connections.to(address).call(rpcs.PROMOTE, request, timeout_s=timeout_s + GRACE_S)
    return NewMaster(response.node, address, response.epoch, response.size)


async def switchover(
    connections: Connections, address: str, to: str, timeout_s: float, *, fetch_status: FetchStatus
) -> NewMaster:
    """Replace the master at ``address`` and return the new one once it accepts posts."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    request = pb.SwitchoverRequest(to=to, timeout_ms=_ms(timeout_s))
    try:
        response = await connections.to(address).call(rpcs.SWITCHOVER, request, timeout_s=timeout_s + GRACE_S)
    except NotMaster as exc:  # the caller chose this master, so don't follow the redirect
        raise Unavailable(f"another node has already become the master: {exc.message}") from exc
    master = response.master
    old_status = await fetch_status(address)
    addresses = {node.name: node.address for node in old_status.nodes}
    new_address = addresses[master]

    # The new master accepts posts only once it is active ("open"), after committing the first record of its epoch.
    why = f"{master} is the new master, but is not accepting posts yet"
    while loop.time() < deadline + GRACE_S:
        try:
            status = await fetch_status(new_address)
        except ServiceError as exc:
            why = f"{master} is the new master, but is not responding: {exc.message}"
        else:
            if (status.role, status.state) == ("master", "open"):
                return NewMaster(master, new_address, status.epoch, status.size)
            why = f"{master} is the new master, but its state is {status.state}: {status.detail}"
        await asyncio.sleep(POLL_INTERVAL_S)
    raise Unavailable(why)


def _ms(timeout_s: float) -> int:
    """Convert a timeout to milliseconds, clamped to fit a 32-bit field."""
    return int(min(timeout_s * 1000, MAX_UINT32))
