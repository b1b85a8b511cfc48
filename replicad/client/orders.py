"""Send erasure orders to nodes and fetch theirs, for ``replicad-cli erase`` and the archiver. Not a public API."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from replicad.client.aio import AsyncClient
from replicad.client.nodes import Nodes
from replicad.log.erasure import Order, OrderChain
from replicad.log.parsing import malformed
from replicad.wire import rpcs
from replicad.wire.frames import orders_of
from replicad.wire.v1 import log_pb2 as pb

REQUEST_BYTES = 256 << 10  # a larger order is sent alone; nodes accept twice as much


class NodeOrders(NamedTuple):
    """A node's order book. Nothing in it has been verified."""

    digest: str
    orders: list[Order]  # empty if the caller already knew the digest
    logged: OrderChain


async def fetch_orders(nodes: Nodes, *, known_digest: str) -> NodeOrders:
    """Return the orders of the first node that responds. Raises ServiceError or PeerError."""
    response = await nodes.call(rpcs.ORDERS, pb.OrdersRequest(known_digests=[known_digest]))
    return NodeOrders(response.digest, orders_of(response), OrderChain(response.erasures, response.chain_digest))


async def orders_of_cluster(client: AsyncClient) -> NodeOrders:
    """Like :func:`fetch_orders`, for the node that a client is connected to."""
    return await fetch_orders(client._nodes, known_digest="")


async def submit_orders(client: AsyncClient, orders: Sequence[Order], *, address: str | None = None) -> list[int]:
    """Store orders on the node at ``address``, or on any node, and return their numbers there (0 while pending).

    Raises ServiceError or PeerError.
    """
    return await submit_to(client._nodes.at(address) if address else client._nodes, orders)


async def submit_to(nodes: Nodes, orders: Sequence[Order]) -> list[int]:
    """Like :func:`submit_orders`, for the first of these nodes that responds."""
    numbers: list[int] = []
    for request in _requests(orders):
        response = await nodes.call(rpcs.ERASE, request)
        numbers += response.numbers
    if len(numbers) != len(orders):
        raise malformed(f"the node returned {len(numbers)} numbers for {len(orders)} erasure orders")
    return numbers


def _requests(orders: Sequence[Order]) -> Iterator[pb.EraseRequest]:
    request = pb.EraseRequest()
    for encoded in map(Order.encode, orders):
        if request.orders and request.ByteSize() + len(encoded) > REQUEST_BYTES:
            yield request
            request = pb.EraseRequest()
        request.orders.append(encoded)
    if request.orders:
        yield request
