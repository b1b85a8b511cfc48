#!/usr/bin/python
"""Look up the nodes' addresses and the source addresses used to reach them."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from typing import Any

DOCUMENTATION = r"""
module: addresses
short_description: Look up the nodes' addresses and the source addresses used to reach them
description:
  - Resolves each node's name on this host and asks the kernel for the source address of a connection to it.
  - Sends no packets. Addresses changed by NAT are not detected.
options:
  nodes:
    description: The nodes as HOST:PORT. Unknown names are ignored.
    type: list
    elements: str
    required: true
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Look up the nodes' addresses
  replicad.cluster.addresses:
    nodes: ["node-1.example.org:50152", "[2001:db8::2]:50152"]
"""
RETURN = r"""
addresses:
  description: All IPv4 and IPv6 addresses of the nodes.
  type: list
sources:
  description: The source addresses that this host uses to reach the nodes.
  type: list
"""


def addresses_of(node: str) -> list[tuple[socket.AddressFamily, tuple[Any, ...]]]:
    """Resolve HOST:PORT to (socket family, address) pairs. An unknown name yields an empty list."""
    host, port = node.rsplit(":", 1)
    try:
        found = socket.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_DGRAM)
    except socket.gaierror as error:
        if error.errno == socket.EAI_AGAIN:  # temporary DNS failure, so the name may exist
            raise
        return []
    return [(family, address) for family, _, _, _, address in found]


def source_of(family: socket.AddressFamily, address: tuple[Any, ...]) -> str | None:
    """Return the source address for a connection to ``address``, or None if there is no route."""
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(address)  # on a datagram socket, this selects a route without sending anything
        except OSError:
            return None
        return str(probe.getsockname()[0])


def plain_addresses(addresses: Iterable[str | None]) -> list[str]:
    """Sort and deduplicate addresses, stripping the interface name from link-local ones."""
    return sorted({address.split("%")[0] for address in addresses if address})


def main() -> None:
    from ansible.module_utils.basic import AnsibleModule  # noqa: PLC0415 - the unit tests run without Ansible

    module = AnsibleModule({"nodes": {"type": "list", "elements": "str", "required": True}}, supports_check_mode=True)
    found = []
    for node in module.params["nodes"]:
        try:
            found += addresses_of(node)
        except socket.gaierror as error:
            module.fail_json(
                msg=f"cannot resolve {node} on this host: {error.strerror}; check /etc/resolv.conf and /etc/hosts there"
            )
    module.exit_json(
        changed=False,
        addresses=plain_addresses(address[0] for _, address in found),
        sources=plain_addresses(source_of(family, address) for family, address in found),
    )


if __name__ == "__main__":
    main()
