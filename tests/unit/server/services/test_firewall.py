"""Test how a node compares the playbooks' firewall rules with its peers' addresses."""

from __future__ import annotations

from dataclasses import replace

import pytest

from replicad.config.model import parse
from replicad.server.services.firewall import blocked_peers
from tests.support.programs import ROOT
from tests.unit.config.test_model import sample

TEMPLATE = (ROOT / "ansible/roles/replicad/templates/firewall.nft.j2").read_text()


def rules_for(port: int, *addresses: str) -> str:
    """Fill in the parts of the template that the node reads."""
    lines = "".join(f"    ip saddr {address} return\n" for address in addresses)
    before, _, rest = TEMPLATE.partition("{% for address in replicad_firewall_nodes %}\n")
    return before.replace("{{ replicad_mutual_port }}", str(port)) + lines + rest.partition("{% endfor %}\n")[2]


@pytest.mark.parametrize(
    ("rules", "is_blocked"),
    [
        (rules_for(50152, "127.0.0.1", "192.0.2.1"), False),
        (rules_for(50152, "127.0.0.0/8"), False),
        (rules_for(50152, "192.0.2.1"), True),
        (rules_for(50153, "192.0.2.1"), False),  # for another node on the same host
    ],
    ids=["address", "network", "moved", "other port"],
)
async def test_peer_is_blocked_unless_one_of_its_addresses_is_admitted(rules: str, is_blocked: bool) -> None:
    config = parse(sample(), env={})
    config = replace(config, nodes=tuple(replace(node, mutual_address="localhost:50152") for node in config.nodes))
    peers = [node.name for node in config.nodes if node.name != config.node]
    assert peers
    assert await blocked_peers(config, rules) == (peers if is_blocked else [])
