"""Report when the firewall that the Ansible collection has set up no longer admits the other nodes.

Its rules contain the addresses that the nodes' names had during the last deployment. They deliberately do not follow
DNS, because a forged answer could then open the port. If the addresses change, the nodes cannot connect to each other,
and nothing else would point to the cause.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path

from replicad.config.model import Config
from replicad.core.health import Problem, Reason
from replicad.net.dial import resolve_with_timeout
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service
from replicad.server.transport.listeners import host_and_port

RULES_FILE = Path("/etc/replicad/firewall.nft")  # written from ansible/roles/replicad/templates/firewall.nft.j2
CHECK_S = 10.0
RECHECK_S = 1.0  # while there is a problem, so that it has ended by the time that a deployment reads the status


class FirewallService(Service):
    """Compares the rules with the current addresses of the other nodes."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._blocked: list[str] = []

    async def run(self) -> None:
        while True:
            try:
                rules = await asyncio.to_thread(RULES_FILE.read_text, encoding="utf-8")
                self._blocked = await blocked_peers(self._node.config, rules)
            except (OSError, ValueError):  # there is no such firewall, or somebody has edited the rules
                self._blocked = []
            await asyncio.sleep(RECHECK_S if self._blocked else CHECK_S)

    def problems(self) -> Iterator[Problem]:
        if self._blocked:
            text = f"replicad-firewall.service does not admit the current address of {', '.join(self._blocked)}"
            remedy = "if the new addresses are correct, update replicad-firewall.service with the deploy playbook"
            yield Problem(Reason.FIREWALL_OUTDATED.value, text, remedy)


async def blocked_peers(config: Config, rules: str) -> list[str]:
    """Return the names of the other nodes none of whose addresses the rules admit. Raises ValueError."""
    _, port = host_and_port(config.this_node.mutual_address)
    chain = re.search(rf"tcp dport {port} jump nodes\n.*chain nodes {{(.*?)}}", rules, re.DOTALL)
    if chain is None:  # the rules are for another node on this host
        return []
    networks = [ip_network(text, strict=False) for text in re.findall(r"saddr (\S+) return", chain[1])]
    blocked = []
    for peer in config.nodes:
        if peer.name != config.node:
            with suppress(ConnectionError):  # the dialer reports a name that does not resolve
                targets = await resolve_with_timeout(peer.mutual_address)
                addresses = [ip_address(host_and_port(target)[0]) for target in targets]
                if not any(address in network for address in addresses for network in networks):
                    blocked.append(peer.name)
    return blocked
