"""Survey the cluster by requesting every node's status.

One initial address is enough, because each status response lists the addresses of all configured nodes. The remaining
nodes are then queried in a second round.

If the initial address belongs to a proxy, this host may have no direct route to any node, so a failed connection does
not imply that a node is down. In that case, the survey sends repeated requests to the proxy in an attempt to reach
every node.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress

from replicad.client.types import Status
from replicad.errors import Forbidden, ServiceError, Unauthorized, Unavailable

PROXY_ROUNDS = 4  # proxy requests per node, since the proxy may pick nodes at random
POLL_INTERVAL_S = 0.05  # workers typically lag by milliseconds

StatusResult = Status | ServiceError
StatusFetcher = Callable[[str], Awaitable[Status]]  # returns the status of the node at an address; raises ServiceError


class OutOfReach(Unavailable):
    """Placeholder response for a node that its peers report as running but that this host cannot reach."""


async def survey(
    fetch_status: StatusFetcher, addresses: Iterable[str], *, straggler_s: float = math.inf
) -> dict[str, StatusResult]:
    """Query ``addresses``, then any other nodes listed in their responses.

    Args:
        fetch_status: Fetches the status from one address.
        addresses: The initial addresses.
        straggler_s: How long to keep waiting after the first status arrives. Also the timeout for the second round.

    Returns:
        The responses keyed by address, starting with ``addresses`` in order. At least one is a Status.

    Raises:
        ServiceError: No node responded, or the master cannot be reached through the proxy.
    """
    responses = await fetch_statuses(fetch_status, addresses, straggler_s=straggler_s)
    statuses = statuses_in(responses)
    if not statuses:
        raise _most_useful_error(responses)
    responded_names = {status.node for status in statuses}
    responded_at = [address for address, response in responses.items() if isinstance(response, Status)]
    configured = [node for status in statuses for node in status.nodes]
    remaining = [node.address for node in configured if node.name not in responded_names]

    # If no response came from a configured address, this host may be behind a proxy. To find out, also try the
    # configured addresses of the nodes that responded, which are known to be running.
    probes = []
    if remaining and not any(node.address in responded_at for node in configured):
        probes = [node.address for node in statuses[0].nodes if node.name in responded_names]

    unqueried = [address for address in remaining + probes if address not in responses]
    second_round = await fetch_statuses(fetch_status, unqueried, within_s=straggler_s)
    if probes and not statuses_in(second_round):
        return await _through_proxy(fetch_status, responded_at[0], responses | second_round, within_s=straggler_s)
    return responses | {address: response for address, response in second_round.items() if address not in probes}


def statuses_in(responses: Mapping[str, StatusResult]) -> list[Status]:
    """Return the successful responses."""
    return [response for response in responses.values() if isinstance(response, Status)]


def _most_useful_error(responses: Mapping[str, StatusResult]) -> ServiceError:
    """Choose the error to raise when all requests failed, preferring access errors to connection errors."""
    errors = [response for response in responses.values() if isinstance(response, ServiceError)]
    for error in errors:
        if isinstance(error, Unauthorized | Forbidden):
            return error
    return Unavailable(f"no node is responding: {'; '.join(error.message for error in errors)}", retry_after_s=1)


async def _through_proxy(
    fetch_status: StatusFetcher, proxy: str, responses: Mapping[str, StatusResult], *, within_s: float
) -> dict[str, StatusResult]:
    """Return a copy of ``responses`` in which errors are replaced by information obtained through the proxy."""
    statuses = {status.node: status for status in statuses_in(responses)}
    addresses = {node.name: node.address for status in statuses.values() for node in status.nodes}
    with suppress(TimeoutError, ServiceError):
        async with asyncio.timeout(None if within_s == math.inf else within_s):
            for _ in range(PROXY_ROUNDS * len(addresses)):
                if all(name in statuses for name in addresses):
                    break
                status = await fetch_status(proxy)
                statuses[status.node] = status

    masters = [status for status in statuses.values() if status.role == "master"]
    followed = [status.master for status in statuses.values() if status.state == "following" and status.master]
    if followed and not masters:
        raise Unavailable(
            f"cannot determine cluster status: master {followed[0]} is unreachable ({proxy} routes only to "
            f"{', '.join(sorted(statuses))}); run the command on a host that can reach the nodes directly"
        )

    corrected = dict(responses)
    for master in masters:
        for node in master.nodes:
            if node.health in ("HEALTHY", "DEGRADED"):  # the master can reach it
                corrected[node.address] = OutOfReach(f"{node.address} cannot be reached from this host")
    for name, address in addresses.items():
        if name in statuses:
            corrected[address] = statuses[name]
    return corrected


async def fetch_statuses(
    fetch_status: StatusFetcher, addresses: Iterable[str], *, within_s: float = math.inf, straggler_s: float = math.inf
) -> dict[str, StatusResult]:
    """Query all addresses concurrently and return each status or error, keyed by address.

    The overall timeout is ``within_s`` seconds. Once the first status arrives, the remaining requests are allowed at
    most another ``straggler_s`` seconds.
    """
    responses: dict[str, StatusResult] = {
        address: Unavailable(f"{address}: request timed out") for address in addresses
    }

    def wait_at_most(seconds: float) -> None:
        """Move the deadline to ``seconds`` from now, unless it is already earlier."""
        deadline = asyncio.get_running_loop().time() + seconds
        if deadline < (limit.when() or math.inf) and not limit.expired():
            limit.reschedule(deadline)

    async def fetch_one(address: str) -> None:
        try:
            responses[address] = await fetch_status(address)
        except ServiceError as error:
            responses[address] = error
        else:
            wait_at_most(straggler_s)

    with suppress(TimeoutError):
        async with asyncio.timeout(None) as limit:
            wait_at_most(within_s)
            await asyncio.gather(*map(fetch_one, responses))
    return responses


async def reaches_size(fetch_status: StatusFetcher, address: str, size: int, *, within_s: float) -> bool:
    """Poll a node until its log size reaches ``size``. Return False on timeout or error."""
    with suppress(TimeoutError, ServiceError):
        async with asyncio.timeout(within_s):
            while (await fetch_status(address)).size < size:  # noqa: ASYNC110 - polls another process
                await asyncio.sleep(POLL_INTERVAL_S)
            return True
    return False
