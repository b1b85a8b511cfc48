"""Ask all nodes for their status: a *survey*.

One address is enough, because each status lists all nodes with their configured addresses. A second round asks those
that have not answered in the first.

The first address may be that of a proxy, and this host may be unable to call any node directly. Silence at a configured
address then does not mean that the node is down. So the survey asks the proxy repeatedly, to meet each node through it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress

from replicad.client.types import Status
from replicad.errors import Forbidden, ServiceError, Unauthorized, Unavailable

PROXY_ROUNDS = 4  # questions to a proxy for each node: it may choose nodes at random
POLL_INTERVAL_S = 0.05  # a worker lags by milliseconds

Answer = Status | ServiceError
Ask = Callable[[str], Awaitable[Status]]  # returns the status of the node at an address; raises ServiceError


class OutOfReach(Unavailable):
    """Stands for the answer of a node that runs, as other nodes report, but that this host cannot call."""


async def survey(ask: Ask, addresses: Iterable[str], *, straggler_s: float = math.inf) -> dict[str, Answer]:
    """Ask these addresses, and then the other nodes that they name.

    Args:
        ask: How to ask one address.
        addresses: Where to begin.
        straggler_s: Limits the wait after the first status, and the wait for the other nodes.

    Returns:
        The answers by address, first those of ``addresses`` in their order. At least one is a Status.

    Raises:
        ServiceError: No node answers, or the master is behind a proxy that does not lead to it.
    """
    answers = await ask_all(ask, addresses, straggler_s=straggler_s)
    statuses = statuses_in(answers)
    if not statuses:
        raise _most_useful_error(answers)
    answered_names = {status.node for status in statuses}
    answered_at = [address for address, answer in answers.items() if isinstance(answer, Status)]
    configured = [node for status in statuses for node in status.nodes]
    remaining = [node.address for node in configured if node.name not in answered_names]

    # If no answer came from a configured address, this host may be behind a proxy. To find out, it also calls the
    # configured addresses of the nodes that have answered, and so are known to run.
    probes = []
    if remaining and not any(node.address in answered_at for node in configured):
        probes = [node.address for node in statuses[0].nodes if node.name in answered_names]

    unasked = [address for address in remaining + probes if address not in answers]
    second_round = await ask_all(ask, unasked, within_s=straggler_s)
    if probes and not statuses_in(second_round):
        return await _through_proxy(ask, answered_at[0], answers | second_round, within_s=straggler_s)
    return answers | {address: answer for address, answer in second_round.items() if address not in probes}


def statuses_in(answers: Mapping[str, Answer]) -> list[Status]:
    """Return the answers that are not errors."""
    return [answer for answer in answers.values() if isinstance(answer, Status)]


def _most_useful_error(answers: Mapping[str, Answer]) -> ServiceError:
    """Return the error of a survey without a status. Refused credentials explain more than a lost connection."""
    errors = [answer for answer in answers.values() if isinstance(answer, ServiceError)]
    for error in errors:
        if isinstance(error, Unauthorized | Forbidden):
            return error
    return Unavailable(f"no node answers: {'; '.join(error.message for error in errors)}", retry_after_s=1)


async def _through_proxy(ask: Ask, proxy: str, answers: Mapping[str, Answer], *, within_s: float) -> dict[str, Answer]:
    """Return ``answers``, with the errors at the nodes' addresses replaced by what can be learned through the proxy."""
    statuses = {status.node: status for status in statuses_in(answers)}
    addresses = {node.name: node.address for status in statuses.values() for node in status.nodes}
    with suppress(TimeoutError, ServiceError):
        async with asyncio.timeout(None if within_s == math.inf else within_s):
            for _ in range(PROXY_ROUNDS * len(addresses)):
                if all(name in statuses for name in addresses):
                    break
                status = await ask(proxy)
                statuses[status.node] = status

    masters = [status for status in statuses.values() if status.role == "master"]
    followed = [status.master for status in statuses.values() if status.state == "following" and status.master]
    if followed and not masters:
        raise Unavailable(
            f"cannot tell from here: {proxy} leads to {', '.join(sorted(statuses))}, and the master {followed[0]}"
            " cannot be called from this host; ask from a host that reaches the nodes' own addresses"
        )

    corrected = dict(answers)
    for master in masters:
        for node in master.nodes:
            if node.health in ("HEALTHY", "DEGRADED"):  # it answers the master
                corrected[node.address] = OutOfReach(f"{node.address} cannot be called from this host")
    for name, address in addresses.items():
        if name in statuses:
            corrected[address] = statuses[name]
    return corrected


async def ask_all(
    ask: Ask, addresses: Iterable[str], *, within_s: float = math.inf, straggler_s: float = math.inf
) -> dict[str, Answer]:
    """Ask all addresses at once. Wait at most ``within_s``, and at most ``straggler_s`` after the first status."""
    answers: dict[str, Answer] = {address: Unavailable(f"{address}: no answer in time") for address in addresses}

    def wait_at_most(seconds: float) -> None:
        """Move the deadline of ``limit`` closer, never further away."""
        deadline = asyncio.get_running_loop().time() + seconds
        if deadline < (limit.when() or math.inf) and not limit.expired():
            limit.reschedule(deadline)

    async def ask_one(address: str) -> None:
        try:
            answers[address] = await ask(address)
        except ServiceError as error:
            answers[address] = error
        else:
            wait_at_most(straggler_s)

    with suppress(TimeoutError):
        async with asyncio.timeout(None) as limit:
            wait_at_most(within_s)
            await asyncio.gather(*map(ask_one, answers))
    return answers


async def reaches_size(ask: Ask, address: str, size: int, *, within_s: float) -> bool:
    """Wait until a node has ``size`` records. Return whether it answers and has them in time."""
    with suppress(TimeoutError, ServiceError):
        async with asyncio.timeout(within_s):
            while (await ask(address)).size < size:  # noqa: ASYNC110 - another process changes it
                await asyncio.sleep(POLL_INTERVAL_S)
            return True
    return False
