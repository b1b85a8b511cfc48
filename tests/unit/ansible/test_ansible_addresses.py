"""Tests for finding the source addresses of a host's peer connections, which the Ansible firewall rules need."""

from __future__ import annotations

import runpy
import socket
from pathlib import Path

MODULE = runpy.run_path(str(Path(__file__).parents[3] / "ansible/plugins/modules/addresses.py"))
addresses_of, source_of, plain_addresses = (MODULE[name] for name in ("addresses_of", "source_of", "plain_addresses"))


def test_the_source_is_what_the_kernel_takes_and_not_the_address_that_is_called() -> None:
    [(family, address)] = addresses_of("127.0.0.2:50152")
    assert source_of(family, address) == "127.0.0.1"


def test_a_node_without_a_route_has_no_source() -> None:
    assert source_of(socket.AF_INET, ("255.255.255.255", 50152)) is None  # not allowed on such a socket


def test_names_and_addresses_of_both_kinds_are_looked_up() -> None:
    assert [address[0] for _, address in addresses_of("[2001:db8::2]:50152")] == ["2001:db8::2"]
    assert "127.0.0.1" in {address[0] for _, address in addresses_of("localhost:50152")}


def test_a_link_local_address_has_no_link_in_the_firewall() -> None:
    assert plain_addresses(["fe80::1%eth0", None, "198.51.100.1", "198.51.100.1"]) == ["198.51.100.1", "fe80::1"]
