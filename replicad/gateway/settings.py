"""The settings of the gateway.

The *id key* is a secret that all gateways share. They hash each event with it to make the event's id, so a retry gets
the same id, but an outsider cannot use that id to test guesses of the content.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


@dataclass(frozen=True, slots=True)
class Settings:
    """Validated options. ``tls_cert`` and ``tls_key`` are both set or both "". Without ``ca``, all nodes are local."""

    addresses: tuple[str, ...]  # HOST:PORT of the nodes
    ca: str  # the path of the CA bundle for the nodes
    listen: tuple[str, int]  # host and port
    tls_cert: str
    tls_key: str
    trusted_proxies: tuple[Network, ...]
    payload_bytes: int  # the largest payload of a message
    id_key: str = ""  # the path of the id key; "" for none
