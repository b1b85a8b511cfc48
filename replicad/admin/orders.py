"""Submit signed erasure orders, and follow them until the nodes have finished.

Every node is asked separately whether it has committed and finished the orders, so the master cannot claim that for the
others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import NamedTuple

from replicad.admin.erasure import Pair
from replicad.client import AsyncClient, Status
from replicad.client.orders import submit_orders
from replicad.core.health import Reason
from replicad.errors import CommandRejected, ExitCode, ServiceError
from replicad.log.erasure import MAX_ORDER_RECORDS, Order, make_order
from replicad.log.order_book import ErasureKeys
from replicad.progress import Progress

POLL_S = 0.2
STATUS_S = 3.0  # a node that takes longer to respond is treated as down


class Survey(NamedTuple):
    """The statuses of a cluster's nodes."""

    first: Status  # from whichever node the client is connected to, possibly through a proxy
    statuses: list[Status]  # of all nodes that respond, including the first
    unreachable: list[str]

    @property
    def master(self) -> Status:
        """The master's status, or else that of the most advanced node."""
        return max(self.statuses, key=lambda status: (status.role == "master", status.epoch, status.commit_size))

    def address_of(self, status: Status) -> str | None:
        """Return the address of a responding node, or None for the client's own connection."""
        if status is self.first:
            return None
        return next(node.address for node in self.first.nodes if node.name == status.node)


async def survey(client: AsyncClient) -> Survey:
    """Fetch the status of every node. Raises ServiceError if none responds."""
    first = await client.status()

    async def status_of(name: str, address: str) -> Status | None:
        if name == first.node:
            return first
        with suppress(ServiceError, TimeoutError):
            status = await asyncio.wait_for(client.status(address), STATUS_S)
            if (status.cluster, status.node) == (first.cluster, name):
                return status
        return None

    responses = await asyncio.gather(*(status_of(node.name, node.address) for node in first.nodes))
    unreachable = [node.name for node, status in zip(first.nodes, responses, strict=True) if status is None]
    return Survey(first, [status for status in responses if status is not None], unreachable)


def orders_for(pairs: Collection[Pair], *, by: str, reason: str) -> list[Order]:
    """Return unsigned orders for these records. The same arguments give the same orders, so a retry adds none."""
    ordered = sorted(pairs)
    starts = range(0, len(ordered), MAX_ORDER_RECORDS)
    return [make_order(ordered[start : start + MAX_ORDER_RECORDS], by=by, reason=reason) for start in starts]


def check_trusted(nodes: Survey, orders: Sequence[Order]) -> None:
    """Raise CommandRejected unless every responding node trusts the orders, without which none is committed."""
    for status in nodes.statuses:
        keys = ErasureKeys(status.cluster, status.erasure_keys)
        untrusted = [order for order in orders if not keys.valid_signatures(order)]
        if not untrusted:
            continue
        key_ids = " or ".join(signature.partition(":")[0] for signature in untrusted[0].signatures)
        if not status.erasure_keys:
            text = f"erasure is not enabled on {status.node}"
            remedy = "add the public key to erasure_keys on every node, and reload the nodes"
        elif not key_ids:
            text = "the orders are not signed"
            remedy = "if they are your own, pass --signing-key"
        else:
            text = f"{status.node} does not accept the signature by key {key_ids} for cluster {status.cluster}"
            remedy = "check that this is the right cluster, and that the public key is in erasure_keys on every node"
        raise CommandRejected(f"Nothing was erased: {text}", remedy=remedy, exit_code=ExitCode.CONFIG)


class Outcome(NamedTuple):
    """How far an erasure has come."""

    numbers: list[int]  # the orders' numbers in the log; empty unless all are committed
    unfinished: dict[str, str]  # the responding nodes that have not finished, with their explanations
    unreachable: list[str]
    archives: list[str]  # the archivers' consumers that have not finished
    copies: dict[str, str]  # by node: the files outside the log that may contain the content


async def carry_out(
    client: AsyncClient, orders: Sequence[Order], *, wait_s: float, progress: Callable[[Progress], None]
) -> Outcome:
    """Submit orders and wait up to ``wait_s`` until all responding nodes have finished them.

    Without orders, this waits for the erasures that are already committed. Raises ServiceError if the orders are
    rejected, or CommandRejected if some may have been stored; after that, failures only delay the result.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + wait_s
    try:
        await submit_orders(client, orders)
    except ServiceError as exc:
        # A response may have been lost, and several orders may need several requests.
        if exc.exit_code != ExitCode.TRY_AGAIN and len(orders) == 1:
            raise
        raise CommandRejected(
            f"The erasure was not confirmed, but may still be carried out: {exc}",
            remedy="check `replicad-cli status`, and run this command again",
            exit_code=ExitCode.UNKNOWN_OUTCOME,
        ) from exc
    numbers_by_node: dict[str, list[int]] = {}  # for the nodes that have committed all orders
    outcome = Outcome([], {"the cluster": "no node responds"}, [], [], {})
    while True:
        with suppress(ServiceError):
            nodes = await survey(client)
            for status in nodes.statuses:
                if status.node not in numbers_by_node:
                    with suppress(ServiceError):
                        numbers = await submit_orders(client, orders, address=nodes.address_of(status))
                        if all(numbers):
                            numbers_by_node[status.node] = numbers
            outcome = _outcome_of(nodes, numbers_by_node)
            progress(Progress("erasing", len(nodes.statuses) - len(outcome.unfinished), len(nodes.statuses), "nodes"))
        if not outcome.unfinished or loop.time() >= deadline:
            return outcome
        await asyncio.sleep(POLL_S)


def _outcome_of(nodes: Survey, numbers_by_node: dict[str, list[int]]) -> Outcome:
    numbers = max(numbers_by_node.values(), default=[])
    count = max(numbers or [status.erasures for status in nodes.statuses])
    unfinished = {}
    copies = {}
    for status in nodes.statuses:
        texts = {problem.reason: problem.text for problem in status.problems}
        if status.node not in numbers_by_node or status.erasures_finished < count:
            why = texts.get(Reason.ERASURE_UNTRUSTED) or texts.get(Reason.ERASURE_PENDING)
            unfinished[status.node] = why or "it is behind"
        if Reason.ERASURE_COPIES in texts:
            copies[status.node] = texts[Reason.ERASURE_COPIES]
    archivers = [consumer for consumer in nodes.master.consumers if consumer.released is not None]
    archives = [consumer.name for consumer in archivers if consumer.erasures_finished < count]
    return Outcome(numbers, unfinished, nodes.unreachable, archives, copies)
