"""Tests for IPv6 on both the client port and the replication port."""

from __future__ import annotations

import re
import socket
from pathlib import Path

import pytest

from replicad.dev import DevNode
from tests.support.commandline import CommandLine
from tests.support.nodes import TOKEN, running_cluster


def _has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


def _move_to_ipv6(node: DevNode) -> str:
    """Have a node's config name all nodes, and where it listens, by IPv6's loopback address; its own client address."""
    config = node.config_file.read_text()
    node.config_file.write_text(re.sub(r"127\.0\.0\.1:(\d+)", r'"[::1]:\1"', config))
    return node.address.replace("127.0.0.1", "[::1]")


@pytest.mark.skipif(not _has_ipv6(), reason="this machine has no IPv6")
def test_an_ipv6_cluster_with_tls_accepts_posts_and_names_the_master(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", tls=True, start=(), settings={"failover": "manual"}) as cluster:
        addresses = [_move_to_ipv6(node) for node in cluster.nodes]
        cluster.start()
        env = {"AUTH_TOKEN": TOKEN, "REPLICAD_CA": str(cluster.layout.ca_file)}
        by_a_worker = CommandLine({**env, "REPLICAD_ADDRESS": addresses[1].replace("[::1]", "[0:0::01]")})
        by_a_worker.succeeds("post", "--write-concern", "all", "over IPv6")
        for address in addresses:
            [record] = CommandLine({**env, "REPLICAD_ADDRESS": address}).succeeds(
                "list", "--from", "1", "--level", "local", "--output", "json"
            ).objects  # fmt: skip
            assert record["text"] == "over IPv6"
        nodes = CommandLine({**env, "REPLICAD_ADDRESS": addresses[1]}).succeeds("status", "--output", "json").objects
        assert {each["address"] for each in nodes} == set(addresses)
        assert {each["health"] for each in nodes} == {"HEALTHY"}
