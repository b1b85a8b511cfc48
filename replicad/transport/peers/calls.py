"""Connect to another node and send it RPCs with this node's credentials."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from grpc import aio

from replicad.config.model import Config, NodeEntry
from replicad.errors import Unavailable
from replicad.net.dial import Dial
from replicad.transport.addresses import node_named
from replicad.transport.tls import NodeTls
from replicad.wire.errors import error_of_call
from replicad.wire.rpcs import Rpc

PEER_TIMEOUT_S = 10.0  # timeout for connecting to another node and for each response


async def connect(node: NodeEntry, tls: NodeTls | None, *, timeout_s: float) -> aio.Channel:
    """Connect to another node. With TLS, its certificate must be valid for its node name.

    Raises ConnectionError with the reason if no connection is established within ``timeout_s``.
    """
    dial = Dial(
        node.mutual_address if tls else node.address,
        name=node.name if tls else "",
        credentials=tls.channel_credentials() if tls else None,
        shows_certificate=True,
        options=[("grpc.http2.max_pings_without_data", 0)],  # allow unlimited pings on an idle connection
    )
    try:
        async with asyncio.timeout(timeout_s):
            return await dial.connect()
    except TimeoutError:
        raise ConnectionError(dial.obstacle) from None


@asynccontextmanager
async def connected(node: NodeEntry, tls: NodeTls | None, *, timeout_s: float) -> AsyncIterator[aio.Channel]:
    """Like :func:`connect`, but as a context manager that closes the connection on exit."""
    async with await connect(node, tls, timeout_s=timeout_s) as channel:
        yield channel


def token_metadata(config: Config) -> tuple[tuple[str, str], ...]:
    """Return the metadata that carries the shared token, or an empty tuple if none is configured."""
    return (("authorization", f"Bearer {config.auth_token}"),) if config.auth_token else ()


@asynccontextmanager
async def calling(
    config: Config, name: str, tls: NodeTls | None, *, timeout_s: float = PEER_TIMEOUT_S
) -> AsyncIterator[aio.Channel]:
    """Connect to node ``name``, converting RPC failures and timeouts within the block to ServiceError."""
    node = node_named(config, name)
    if node is None:
        raise Unavailable(f"cannot contact {name}: it is not in the config of {config.node}")
    try:
        async with connected(node, tls, timeout_s=timeout_s) as channel:
            yield channel
    except aio.AioRpcError as exc:
        raise error_of_call(exc) or Unavailable(f"{exc.code().name}: {exc.details()}") from exc
    except ConnectionError as exc:
        raise Unavailable(str(exc)) from exc
    except TimeoutError as exc:
        raise Unavailable(f"no response from {name} within {timeout_s:g} s") from exc


async def call_node(
    name: str,
    rpc: Rpc[Any, Any],
    request: bytes,
    *,
    config: Config,
    tls: NodeTls | None,
    timeout_s: float = PEER_TIMEOUT_S,
) -> bytes:
    """Send a unary RPC to node ``name`` over a new connection and return the response. Raises ServiceError."""
    async with calling(config, name, tls, timeout_s=timeout_s) as channel, asyncio.timeout(timeout_s):
        method: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(rpc.path)
        return await method(request, metadata=token_metadata(config))
