"""Connect to a node's ports and ask for its status, with the credentials of this host's node.

A node gets at most one failed login for each kind of credential, far fewer than trigger its delay of logins.
"""

from __future__ import annotations

import asyncio
import os
import time
from contextlib import AsyncExitStack
from dataclasses import dataclass, field

import grpc
from grpc import aio

from replicad.admin.doctor.files import Site
from replicad.client import Status
from replicad.client.connection import service_error
from replicad.client.status import status_of
from replicad.config.model import Config, NodeEntry
from replicad.core.voters_text import not_listed
from replicad.errors import Forbidden, PeerError, ServiceError, Unauthorized, Unavailable
from replicad.net.dial import Dial, resolve_patiently, try_connect
from replicad.security.certificates import Identity
from replicad.transport.listeners import Targets
from replicad.transport.peers.calls import token_metadata
from replicad.wire import rpcs

NODE_STATUS = "/replicad.wire.v1.Replication/Status"


@dataclass(slots=True)
class Probe:
    """What this host has found out about a node.

    1. An address is in at most one of ``unresolved``, ``closed`` and ``rejected``.
    2. Without ``status`` and ``error``, there was no connection or no credential to ask with.
    """

    node: NodeEntry
    unresolved: list[str] = field(default_factory=list)
    closed: dict[str, str] = field(default_factory=dict)  # by address: why there is no TCP connection
    rejected: dict[str, str] = field(default_factory=dict)  # by address: why TLS or gRPC then failed; "": no answer
    status: Status | None = None
    error: ServiceError | None = None
    refuses_certificate: bool = False  # the node does not accept this host's certificate as a node certificate
    ahead_s: float = 0.0  # how far the node's clock is ahead of this host's
    margin_s: float = 0.0  # the largest error of ``ahead_s``: half the round trip

    @property
    def node_address(self) -> str:
        """The address that other nodes connect to."""
        return self.node.mutual_address or self.node.address

    @property
    def addresses(self) -> list[str]:
        """All addresses of the node, the one for other nodes first."""
        return list(dict.fromkeys((self.node_address, self.node.address)))


def _node_dial(node: NodeEntry, identity: Identity) -> Dial:
    credentials = grpc.ssl_channel_credentials(identity.ca_pem, identity.key_pem, identity.certificate_pem)
    return Dial(node.mutual_address, name=node.name, credentials=credentials, shows_certificate=True)


async def ask_as_node(address: str, *, config: Config, identity: Identity, timeout_s: float) -> Status:
    """Return the status of the node at a mutual address, asked with this host's certificate. Raises ServiceError."""
    node = next((each for each in config.nodes if address == each.mutual_address), None)
    if node is None:
        raise Unavailable(f"{address} is not in the config of this host")
    dial = _node_dial(node, identity)
    try:
        await resolve_patiently(node.mutual_address)
        async with asyncio.timeout(timeout_s), await dial.connect() as channel:
            call: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(NODE_STATUS)
            return status_of(await call(b""))
    except (ConnectionError, TimeoutError) as exc:
        raise Unavailable(str(exc) or dial.obstacle or f"{node.mutual_address}: no answer") from exc
    except aio.AioRpcError as exc:
        error = service_error(exc, node.mutual_address)
        if isinstance(error, Unauthorized):
            error = Unavailable(not_listed([node.name]))
        raise error from exc


class Prober:
    """Probes nodes. Each connection attempt and each call takes at most ``timeout_s``."""

    def __init__(self, site: Site, config: Config, targets: Targets, *, timeout_s: float) -> None:
        self._site, self._config, self._targets, self._timeout_s = site, config, targets, timeout_s

    async def probe(self, node: NodeEntry) -> Probe:
        """Connect to all ports of the node, and ask for its status."""
        probe, config = Probe(node), self._config
        async with AsyncExitStack() as stack:
            channels = await asyncio.gather(*(self._connect(probe, each, stack) for each in probe.addresses))
            # Without TLS and without a tokens file, a node may accept all callers.
            may_call = bool(config.auth_token) or not (config.tls or config.tokens_file)
            for_nodes, for_clients = channels[0], channels[-1]
            if for_nodes is not None and (config.tls or may_call):
                await self._ask(probe, for_nodes, NODE_STATUS, with_token=not config.tls)
                probe.refuses_certificate = bool(config.tls) and isinstance(probe.error, Unauthorized)
            # Forbidden: the token is not a node's.
            may_fall_back = probe.error is None or probe.refuses_certificate or isinstance(probe.error, Forbidden)
            if probe.status is None and for_clients is not None and may_call and may_fall_back:
                await self._ask(probe, for_clients, rpcs.FULL_STATUS.path, with_token=True)
        return probe

    async def _connect(self, probe: Probe, address: str, stack: AsyncExitStack) -> aio.Channel | None:
        """Return a channel; None if that fails, or if this host lacks the files for TLS."""
        targets = self._targets[address]
        if isinstance(targets, ConnectionError):
            probe.unresolved.append(address)
            return None
        try:
            await try_connect(targets, self._timeout_s)
        except OSError as exc:
            probe.closed[address] = os.strerror(exc.errno).lower() if exc.errno else "no answer"
            return None
        if (dial := self._dial(probe.node, address)) is None:
            return None
        try:
            async with asyncio.timeout(self._timeout_s):
                return await stack.enter_async_context(await dial.connect())
        except (ConnectionError, TimeoutError) as exc:
            probe.rejected[address] = str(exc)
            return None

    def _dial(self, node: NodeEntry, address: str) -> Dial | None:
        """Return the connection attempt of a node for a mutual address, and that of a client for another."""
        identity, ca_pem = self._site.identity, self._site.ca_pem
        if self._config.tls is None:
            return Dial(address)
        if address == node.address:
            return Dial(address, credentials=grpc.ssl_channel_credentials(ca_pem)) if ca_pem else None
        return _node_dial(node, identity) if identity else None

    async def _ask(self, probe: Probe, channel: aio.Channel, method: str, *, with_token: bool) -> None:
        call: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(method)
        metadata, sent_s = token_metadata(self._config) if with_token else (), time.time()
        try:
            probe.status, probe.error = status_of(await call(b"", timeout=self._timeout_s, metadata=metadata)), None
        except aio.AioRpcError as exc:
            probe.error = service_error(exc, probe.node.name)
        except PeerError as exc:
            probe.error = Unavailable(f"{probe.node.name}: {exc}")
        else:
            probe.margin_s = (time.time() - sent_s) / 2
            probe.ahead_s = probe.status.time_ms / 1000 - (sent_s + probe.margin_s)
