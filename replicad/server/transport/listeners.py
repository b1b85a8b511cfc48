"""Resolve configured addresses and detect ports that other hosts cannot reach.

A node that listens on loopback by mistake would start normally but be unreachable by its peers, so both startup and
``--check-config`` check for this.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from replicad.address import is_local, split_address
from replicad.config.model import Config
from replicad.net.dial import resolve_with_timeout

#: Maps each configured address to its resolved IP:PORT targets or to the resolution error.
Targets = Mapping[str, list[str] | ConnectionError]


class LoopbackPort(NamedTuple):
    """A port that is bound to loopback even though the cluster has nodes on other hosts."""

    key: str  # the config key
    problem: str
    remedy: str
    is_error: bool  # False if loopback is configured explicitly, since a proxy may forward the port

    def __str__(self) -> str:
        return f"{self.problem}; {self.remedy}"


def host_and_port(address: str) -> tuple[str, int]:
    """Split a valid HOST:PORT."""
    return split_address(address) or (address, 0)


def cluster_ports(config: Config) -> dict[str, str]:
    """Return the listen addresses for clients and other nodes, by config key."""
    addresses = {"listen": config.listen}
    if config.tls:
        addresses["tls.mutual_listen"] = config.tls.mutual_listen
    return addresses


def listen_addresses(config: Config) -> dict[str, str]:
    """Return all listen addresses, by config key."""
    addresses = cluster_ports(config)
    if config.metrics:
        addresses["metrics.listen"] = config.metrics.listen
    return addresses


async def resolve_each(addresses: Iterable[str]) -> dict[str, list[str] | ConnectionError]:
    """Resolve the addresses concurrently."""

    async def resolve_one(address: str) -> tuple[str, list[str] | ConnectionError]:
        try:
            return address, await resolve_with_timeout(address)
        except ConnectionError as exc:
            return address, exc

    return dict(await asyncio.gather(*map(resolve_one, addresses)))


async def find_loopback_ports(config: Config) -> list[LoopbackPort]:
    """Resolve the listen addresses and return the loopback ports that other nodes cannot reach.

    The nodes' hostnames are resolved only if there is at least one loopback port.
    """
    listening = await resolve_each(cluster_ports(config).values())
    if not any(map(_is_loopback, listening.values())):
        return []
    nodes = await resolve_each(node.address for node in config.nodes)
    return loopback_ports(config, listening | nodes)


def loopback_ports(config: Config, targets: Targets) -> list[LoopbackPort]:
    """Return the ports that other nodes cannot reach because they are bound to loopback.

    ``targets`` must contain the name resolution result for every listen address and node address.
    """
    nodes = [targets[node.address] for node in config.nodes]
    if all(isinstance(resolved, ConnectionError) or _is_loopback(resolved) for resolved in nodes):
        return []  # no node is known to be on another host
    ports = []
    for key, address in cluster_ports(config).items():
        resolved = targets[address]
        if not isinstance(resolved, ConnectionError) and _is_loopback(resolved):
            ports.append(_loopback_port(key, address=address, target=resolved[0]))
    return ports


def _loopback_port(key: str, *, address: str, target: str) -> LoopbackPort:
    """Describe a configured ``address`` that resolves to the loopback address ``target``."""
    _, port = host_and_port(address)
    change = f"set `{key}` to 0.0.0.0:{port}"
    if is_local(address):
        cause = "is a loopback address"
        remedy = f"{change}, unless a proxy forwards the port"
    else:  # Debian's installer maps the hostname to 127.0.1.1
        ip_address, _ = host_and_port(target)
        cause = f"resolves to the loopback address {ip_address} on this host"
        remedy = f"{change}, or correct /etc/hosts"
    problem = f"{address} ({key}) {cause}, so other hosts cannot reach it"
    return LoopbackPort(key, problem, remedy, is_error=not is_local(address))


def _is_loopback(resolved: list[str] | ConnectionError) -> bool:
    return not isinstance(resolved, ConnectionError) and all(map(is_local, resolved))
