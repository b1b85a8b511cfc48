"""Forward the HTTP client's address to the nodes.

The nodes include it in their audit records of reads and denied requests (docs/operate/audit.md).
"""

from __future__ import annotations

from contextvars import ContextVar

from replicad.client.connection import Connection, Connections
from replicad.wire.rpcs import CLIENT_METADATA

#: The current request's client in gRPC peer format, or "" if there is none. Child tasks inherit the value, so every RPC
#: carries it automatically. A task that serves several requests must set it explicitly.
CURRENT_PEER = ContextVar("current_peer", default="")


class ClaimingConnections(Connections):
    """Connections that add the CURRENT_PEER address to the metadata of every RPC."""

    def _new(self, address: str) -> Connection:
        return _ClaimingConnection(address, self._token, self._tls, self._options)


class _ClaimingConnection(Connection):
    def _auth(self, token: str | None) -> tuple[tuple[str, str], ...]:
        metadata = super()._auth(token)
        if peer := CURRENT_PEER.get():
            return (*metadata, (CLIENT_METADATA, _address_of(peer)))
        return metadata


def _address_of(peer: str) -> str:
    """Return a peer's IP address without its IPv6 scope ID (the ``%eth0`` suffix).

    The scope ID is removed because, if the address came from a proxy, it can be arbitrary text that gRPC would reject.
    """
    _kind, _, host_and_port = peer.partition(":")
    host, _, _port = host_and_port.rpartition(":")
    address, _, _scope = host.strip("[]").partition("%")
    return address
