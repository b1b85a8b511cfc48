"""Connect to another node, and call it with this node's credentials."""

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

PEER_TIMEOUT_S = 10.0  # for a connection to another node, and for each of its answers


async def connect(node: NodeEntry, tls: NodeTls | None, *, timeout_s: float) -> aio.Channel:
    """Connect to another node. Over TLS its certificate must have the node's name.

    Raises ConnectionError with the reason if there is no connection within ``timeout_s``.
    """
    dial = Dial(
        node.mutual_address if tls else node.address,
        name=node.name if tls else "",
        credentials=tls.channel_credentials() if tls else None,
        shows_certificate=True,
        options=[("grpc.http2.max_pings_without_data", 0)],  # 0: no limit for pings on an idle connection
    )
    try:
        async with asyncio.timeout(timeout_s):
            return await dial.connect()
    except TimeoutError:
        raise ConnectionError(dial.obstacle) from None


@asynccontextmanager
async def connected(node: NodeEntry, tls: NodeTls | None, *, timeout_s: float) -> AsyncIterator[aio.Channel]:
    """Keep a connection to another node during the block. Raises as :func:`connect` does."""
    async with await connect(node, tls, timeout_s=timeout_s) as channel:
        yield channel


def token_metadata(config: Config) -> tuple[tuple[str, str], ...]:
    """Return the metadata that sends the shared token to another node; empty without one."""
    return (("authorization", f"Bearer {config.auth_token}"),) if config.auth_token else ()


@asynccontextmanager
async def calling(
    config: Config, name: str, tls: NodeTls | None, *, timeout_s: float = PEER_TIMEOUT_S
) -> AsyncIterator[aio.Channel]:
    """Connect to the node ``name``. Failed calls and timeouts within the block are raised as ServiceError."""
    node = node_named(config, name)
    if node is None:
        raise Unavailable(f"{name} is not in the config of {config.node}")
    try:
        async with connected(node, tls, timeout_s=timeout_s) as channel:
            yield channel
    except aio.AioRpcError as exc:
        raise error_of_call(exc) or Unavailable(f"{exc.code().name}: {exc.details()}") from exc
    except ConnectionError as exc:
        raise Unavailable(str(exc)) from exc
    except TimeoutError as exc:
        raise Unavailable(f"no answer from {name} within {timeout_s:g} s") from exc


async def call_node(
    name: str,
    rpc: Rpc[Any, Any],
    request: bytes,
    *,
    config: Config,
    tls: NodeTls | None,
    timeout_s: float = PEER_TIMEOUT_S,
) -> bytes:
    """Return the response of node ``name`` to a unary call, over a new connection. Raises ServiceError."""
    async with calling(config, name, tls, timeout_s=timeout_s) as channel, asyncio.timeout(timeout_s):
        method: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(rpc.path)
        return await method(request, metadata=token_metadata(config))
