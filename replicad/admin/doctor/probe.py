"""Connect to a node's ports and request its status, using the local node's credentials.

With TLS, peers present a certificate at the node's ``mutual_address``, and clients present a token at its ``address``.
Without TLS, one port serves both.

Nodes throttle logins after repeated failures. A probe tries each kind of credential only once, so it stays well below
the threshold.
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
from replicad.errors import Forbidden, PeerError, RateLimited, ServiceError, Unauthorized, Unavailable
from replicad.net.dial import Dial, resolve_with_timeout, try_connect
from replicad.security.certificates import Identity
from replicad.security.gateway_name import excluding_gateways
from replicad.server.transport.listeners import Targets
from replicad.server.transport.peers.calls import token_metadata
from replicad.wire import rpcs


@dataclass(slots=True)
class Probe:
    """The result of probing one node from this host.

    1. An address appears in at most one of ``unresolved``, ``closed`` and ``rejected``.
    2. If both ``status`` and ``error`` are None, the status was never requested, because no connection or credentials
       were available.
    """

    node: NodeEntry
    unresolved: list[str] = field(default_factory=list)  # addresses whose host name does not resolve
    closed: dict[str, str] = field(default_factory=dict)  # TCP connection errors, by address
    rejected: dict[str, str] = field(default_factory=dict)  # TLS or gRPC errors, by address; "" for a timeout
    status: Status | None = None
    error: ServiceError | None = None
    rejects_certificate: bool = False  # the node does not accept this host's certificate as a node certificate
    ahead_s: float = 0.0  # how far the node's clock is ahead of this host's
    margin_s: float = 0.0  # maximum error in ``ahead_s``: half the round-trip time

    @property
    def node_address(self) -> str:
        """The address that other nodes connect to."""
        return self.node.mutual_address or self.node.address

    @property
    def addresses(self) -> list[str]:
        """The node's addresses, with the peer address first."""
        if self.node_address == self.node.address:
            return [self.node_address]
        return [self.node_address, self.node.address]

    @property
    def failed_addresses(self) -> list[str]:
        """The addresses for which any stage of connecting failed."""
        return [*self.unresolved, *self.closed, *self.rejected]


def _node_dial(node: NodeEntry, identity: Identity) -> Dial:
    """Return the settings for connecting to a node's mutual TLS address with the local node's certificate."""
    credentials = grpc.ssl_channel_credentials(identity.ca_pem, identity.key_pem, identity.certificate_pem)
    return Dial(node.mutual_address, name=node.name, credentials=credentials, shows_certificate=True)


async def fetch_status_as_node(address: str, *, config: Config, identity: Identity, timeout_s: float) -> Status:
    """Fetch the status from a mutual TLS address using this host's certificate. Raises ServiceError."""
    nodes_by_address = {node.mutual_address: node for node in config.nodes}
    node = nodes_by_address.get(address)
    if node is None:
        raise Unavailable(f"cannot probe {address}: the address is not in this host's config")
    dial = _node_dial(node, identity)
    try:
        await resolve_with_timeout(node.mutual_address)
        async with asyncio.timeout(timeout_s), await dial.connect() as channel:
            call: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(rpcs.PEER_STATUS.path)
            return status_of(await call(b""))
    except (ConnectionError, TimeoutError) as exc:
        raise Unavailable(str(exc) or dial.obstacle or f"{node.mutual_address}: no response") from exc
    except aio.AioRpcError as exc:
        error = service_error(exc, node.mutual_address)
        if isinstance(error, Unauthorized):
            error = Unavailable(not_listed([node.name]))
        raise error from exc


class Prober:
    """Probes nodes, applying ``timeout_s`` to each connection attempt and RPC."""

    def __init__(self, site: Site, config: Config, targets: Targets, *, timeout_s: float) -> None:
        self._site = site
        self._config = config
        self._targets = targets
        self._timeout_s = timeout_s

    async def probe(self, node: NodeEntry) -> Probe:
        """Connect to each of the node's ports and request its status."""
        probe = Probe(node)
        has_tls = self._config.tls is not None
        may_accept_anyone = not has_tls and not self._config.tokens_file
        can_log_in = bool(self._config.auth_token) or may_accept_anyone  # without a certificate
        async with AsyncExitStack() as stack:
            channels = await asyncio.gather(*(self._connect(probe, address, stack) for address in probe.addresses))
            node_channel = channels[0]
            client_channel = channels[-1]  # same as node_channel if the node has a single port
            if node_channel is not None and has_tls:
                await self._fetch_status(probe, node_channel, rpcs.PEER_STATUS.path, with_token=False)
                probe.rejects_certificate = isinstance(probe.error, Unauthorized)
            # Fall back to the client API if the peer RPC was not attempted or our credential is not valid for a node.
            may_fall_back = probe.error is None or probe.rejects_certificate or isinstance(probe.error, Forbidden)
            if probe.status is None and client_channel is not None and can_log_in and may_fall_back:
                await self._fetch_status(probe, client_channel, rpcs.FULL_STATUS.path, with_token=True)
            # Without TLS, the token may have the `node` role. Try this last, because most tokens do not, and denials
            # are recorded.
            if node_channel is not None and not has_tls and isinstance(probe.error, Forbidden | RateLimited):
                await self._fetch_status(probe, node_channel, rpcs.PEER_STATUS.path, with_token=True)
        return probe

    async def _connect(self, probe: Probe, address: str, stack: AsyncExitStack) -> aio.Channel | None:
        """Open a channel to ``address`` and register it with ``stack`` for cleanup.

        Return None if the required TLS files are missing or the connection fails. Connection errors are stored in
        ``probe``.
        """
        targets = self._targets[address]
        if isinstance(targets, ConnectionError):
            probe.unresolved.append(address)
            return None
        try:
            await try_connect(targets, self._timeout_s)
        except OSError as exc:
            probe.closed[address] = os.strerror(exc.errno).lower() if exc.errno else "no response"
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
        """Return the settings for connecting to ``address``, or None if the required TLS files are unavailable."""
        identity = self._site.identity
        ca_pem = self._site.ca_pem
        if self._config.tls is None:
            return Dial(address)
        if address == node.address:
            return (
                Dial(address, credentials=grpc.ssl_channel_credentials(excluding_gateways(ca_pem))) if ca_pem else None
            )
        return _node_dial(node, identity) if identity else None

    async def _fetch_status(self, probe: Probe, channel: aio.Channel, method: str, *, with_token: bool) -> None:
        """Call a status RPC and store the result or error in ``probe``."""
        call: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(method)
        metadata = token_metadata(self._config) if with_token else ()
        sent_s = time.time()
        try:
            probe.status = status_of(
                await call(rpcs.FULL_STATUS_REQUEST.SerializeToString(), timeout=self._timeout_s, metadata=metadata)
            )
        except aio.AioRpcError as exc:
            probe.error = service_error(exc, probe.node.name)
        except PeerError as exc:
            probe.error = Unavailable(f"{probe.node.name}: {exc}")
        else:
            probe.error = None
            # Assume that the node read its clock halfway through the round trip.
            probe.margin_s = (time.time() - sent_s) / 2
            probe.ahead_s = probe.status.time_ms / 1000 - (sent_s + probe.margin_s)
