"""The settings of the gateway."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


@dataclass(frozen=True, slots=True)
class Settings:
    """1. ``tls_cert`` and ``tls_key`` are both set or both "". 2. Without ``ca``, all nodes are on this machine."""

    addresses: tuple[str, ...]
    ca: str
    listen: tuple[str, int]
    tls_cert: str
    tls_key: str
    trusted_proxies: tuple[Network, ...]
    payload_bytes: int
