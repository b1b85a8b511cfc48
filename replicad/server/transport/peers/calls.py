"""Connect to another node and send it RPCs with this node's credentials."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import lru_cache, partial
from typing import Any, cast

from grpc import aio

from replicad.address import HostPort, split_address
from replicad.config.model import Config, NodeEntry
from replicad.errors import Unavailable
from replicad.net.dial import Dial, first_success, resolve, unresolved
from replicad.security.certificates import Identity
from replicad.security.ssl_context import client_context, peer_certificate
from replicad.server.transport.addresses import node_named
from replicad.server.transport.tls import NodeTls, check_peer
from replicad.wire.errors import error_of_call
from replicad.wire.rpcs import Rpc

PEER_TIMEOUT_S = 10.0  # timeout for connecting to another node and for each response


async def connect(node: NodeEntry, tls: NodeTls | None, *, timeout_s: float) -> aio.Channel:
    """Connect to another node. With TLS, its certificate must be valid for its node name and not be revoked.

    Raises ConnectionError with the reason if no connection is established within ``timeout_s``.
    """
    deadline = asyncio.get_running_loop().time() + timeout_s
    pinned = b""
    if tls and tls.revoked_keys:
        # gRPC does not show a client the server's certificate. We therefore check it on a separate connection, and make
        # gRPC trust only that certificate, so that a revoked host at the node's address never receives the log.
        pinned = await _checked_certificate(node, tls, timeout_s=timeout_s)
    dial = Dial(
        node.mutual_address if tls else node.address,
        name=node.name if tls else "",
        credentials=tls.channel_credentials(pinned=pinned) if tls else None,
        shows_certificate=True,
        options=[("grpc.http2.max_pings_without_data", 0)],  # allow unlimited pings on an idle connection
    )
    try:
        async with asyncio.timeout_at(deadline):
            return await dial.connect()
    except TimeoutError:
        raise ConnectionError(dial.obstacle) from None


async def _checked_certificate(node: NodeEntry, tls: NodeTls, *, timeout_s: float) -> bytes:
    """Return the node's PEM certificate. Raises ConnectionError if it is unavailable, untrusted or revoked."""
    address = node.mutual_address

    async def fetch(target: str) -> bytes:
        host, port = cast(HostPort, split_address(target))
        _, writer = await asyncio.open_connection(host, port, ssl=_context(tls.identity), server_hostname="")
        with closing(writer):
            pem = peer_certificate(writer.get_extra_info("ssl_object"))
        check_peer(pem, node.name, tls.revoked_keys)
        return pem

    obstacle = unresolved(address, "no response")
    try:
        async with asyncio.timeout(timeout_s):
            targets = await resolve(address)
            obstacle = f"{address}: no response to the connection attempt"
            return await first_success([partial(fetch, target) for target in targets])
    except TimeoutError:
        raise ConnectionError(obstacle) from None
    except ssl.SSLError as exc:
        raise ConnectionError(f"{address}: the TLS handshake failed ({exc}); run `replicad-cli doctor`") from exc
    except OSError as exc:
        reason = f"cannot be reached: {os.strerror(exc.errno)}" if exc.errno else str(exc)
        raise ConnectionError(f"{address}: {reason or 'the connection was closed'}") from exc


@lru_cache(maxsize=1)
def _context(identity: Identity) -> ssl.SSLContext:
    context = client_context(identity)
    context.set_alpn_protocols(["h2"])
    return context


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
