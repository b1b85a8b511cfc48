"""Parsing and formatting of HOST:PORT addresses."""

from __future__ import annotations

import ipaddress
import re
from typing import NamedTuple

DEFAULT_ADDRESS = "127.0.0.1:50052"


class HostPort(NamedTuple):
    """A parsed HOST:PORT address."""

    host: str  # hostname or IP address (IPv6 without brackets)
    port: int


def split_address(text: str) -> HostPort | None:
    """Parse HOST:PORT, stripping the brackets from an IPv6 host. Return None if ``text`` is malformed."""
    host, colon, port = text.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        if not _is_ip(host, version=6):
            return None
    elif re.fullmatch(r"[A-Za-z0-9._-]{1,253}", host) is None:
        return None
    if not colon or not is_port(port):
        return None
    return HostPort(host, int(port))


def is_port(text: str) -> bool:
    """Return whether ``text`` is a valid TCP port number."""
    return re.fullmatch(r"[0-9]{1,5}", text) is not None and 1 <= int(text) <= 65535


def join_address(host: str, port: int) -> str:
    """Return HOST:PORT, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def canonical_host(host: str) -> str:
    """Normalize an IPv6 address to its RFC 5952 form. Other hosts are returned unchanged.

    gRPC compares IP addresses in certificates as strings, so 0:0:0:0:0:0:0:1 must become ::1.
    """
    return str(ipaddress.ip_address(host)) if _is_ip(host, version=6) else host


def is_loopback(host: str) -> bool:
    """Return whether ``host`` is a loopback host: 127.0.0.0/8, ::1 or localhost."""
    if host.lower() == "localhost":
        return True
    return (_is_ip(host, version=4) or _is_ip(host, version=6)) and ipaddress.ip_address(host).is_loopback


def is_local(address: str) -> bool:
    """Return whether ``address`` is a valid HOST:PORT on the loopback interface.

    Clients check this because they may send a token without TLS only to a loopback address.
    """
    split = split_address(address)
    return split is not None and is_loopback(split.host)


def _is_ip(text: str, *, version: int) -> bool:
    """Return whether ``text`` is an IP address of the given version, without a scope such as ``%eth0``."""
    try:
        return ipaddress.ip_address(text).version == version and "%" not in text
    except ValueError:
        return False
