"""Addresses of the form HOST:PORT."""

from __future__ import annotations

import ipaddress
import re

DEFAULT_ADDRESS = "127.0.0.1:50052"


def split_address(text: str) -> tuple[str, int] | None:
    """Return the host (IPv6 without brackets) and the port of HOST:PORT, or None if ``text`` has another form."""
    host, colon, port = text.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        if not _is_ip(host, version=6):
            return None
    elif re.fullmatch(r"[A-Za-z0-9._-]{1,253}", host) is None:
        return None
    good_port = colon and re.fullmatch(r"[0-9]{1,5}", port) and 1 <= int(port) <= 65535
    return (host, int(port)) if good_port else None


def join_address(host: str, port: int) -> str:
    """Return HOST:PORT, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def canonical_host(host: str) -> str:
    """Return an IPv6 address as RFC 5952 writes it, and any other host unchanged."""
    return str(ipaddress.ip_address(host)) if _is_ip(host, version=6) else host


def is_loopback(host: str) -> bool:
    """Return whether only this machine can reach ``host``: 127.0.0.0/8, ::1 or localhost."""
    if host.lower() == "localhost":
        return True
    return (_is_ip(host, version=4) or _is_ip(host, version=6)) and ipaddress.ip_address(host).is_loopback


def is_local(address: str) -> bool:
    """Return whether the address is on this machine."""
    split = split_address(address)
    return split is not None and is_loopback(split[0])


def _is_ip(text: str, *, version: int) -> bool:
    try:
        return ipaddress.ip_address(text).version == version and "%" not in text
    except ValueError:
        return False
