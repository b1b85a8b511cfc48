"""Tests for clusters that address nodes by host name, using a private resolver configuration. Requires root."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest

from replicad.dev import layout
from replicad.security import pki
from tests.faults.network import run
from tests.faults.release import ROOT
from tests.support.waiting import PATIENCE_S

HOST = "rfault-names"
FILES = Path("/etc/netns") / HOST  # `ip netns exec` shows a program these instead of the files of the same name in /etc
NODES = ["node-1", "node-2", "node-3"]  # on the hosts log-1, log-2, log-3
PORTS, MUTUAL_PORTS = [50051, 50052, 50053], [50061, 50062, 50063]

pytestmark = pytest.mark.skipif(
    os.geteuid() != 0 or shutil.which("ip") is None, reason="network namespaces need root and iproute2"
)


@pytest.fixture
def _host() -> Iterator[None]:
    """Simulate a host whose nameserver never responds."""
    _remove()
    try:
        run("ip", "netns", "add", HOST)
        run("ip", "-n", HOST, "link", "set", "lo", "up")
        run("ip", "-n", HOST, "link", "add", "eth0", "type", "veth", "peer", "name", "eth1")
        run("ip", "-n", HOST, "addr", "add", "192.0.2.1/24", "dev", "eth0")
        for end in ("eth0", "eth1"):
            run("ip", "-n", HOST, "link", "set", end, "arp", "off", "up")
        for number in range(1, 5):
            run("ip", "-n", HOST, "addr", "add", f"fd00::{number}/128", "dev", "lo", "nodad")
        FILES.mkdir(parents=True)
        (FILES / "nsswitch.conf").write_text("hosts: files dns\n")
        (FILES / "resolv.conf").write_text("nameserver 192.0.2.53\n")
        (FILES / "hosts").write_text("")
        yield
    finally:
        _remove()


def _remove() -> None:
    with suppress(subprocess.CalledProcessError):
        run("ip", "netns", "del", HOST)
    shutil.rmtree(FILES, ignore_errors=True)


def _start(module: str, *arguments: str, env: Mapping[str, str]) -> subprocess.Popen[bytes]:
    """Run one of our programs on that host."""
    command = ["ip", "netns", "exec", HOST, sys.executable, "-m", module, *arguments]
    return subprocess.Popen(command, env=os.environ | {"PYTHONPATH": str(ROOT), **env})


def _make_cluster(directory: Path) -> layout.Layout:
    """A cluster with host names in configurations and certificates."""
    layout.create(directory, ports=PORTS, mutual_ports=MUTUAL_PORTS)
    now = datetime.now(UTC)
    authority, _ = pki.Authority.create(directory / layout.PKI, name="", days=1, now=now)
    for number, name in enumerate(NODES, start=1):
        authority.issue(name, kind=pki.NODE, hosts=[f"log-{number}"], days=1, now=now, force=True)
        file = directory / name / "replicad.yaml"
        file.write_text(re.sub(r"127\.0\.0\.1:(500[56]([123]))", r"log-\2:\1", file.read_text()))
    return layout.load(directory)


@pytest.mark.usefixtures("_host")
@pytest.mark.parametrize("addresses", ["127.0.0.{}", "fd00::{}"], ids=["IPv4 only", "IPv6 only"])
def test_a_cluster_resolves_names_by_etc_hosts_while_the_nameserver_is_down(tmp_path: Path, addresses: str) -> None:
    def set_hosts(*numbers: int) -> None:
        lines = [f"{addresses.format(number)} log-{index}\n" for index, number in enumerate(numbers, start=1)]
        (FILES / "hosts").write_text("".join(lines))

    cluster = _make_cluster(tmp_path / "cluster")
    with ExitStack() as stack:

        def start(name: str) -> subprocess.Popen[bytes]:
            config = cluster.directory / name / "replicad.yaml"
            node = stack.enter_context(_start("replicad", "--config", str(config), env={"AUTH_TOKEN": cluster.token}))
            stack.callback(node.kill)
            return node

        def post_to_all(text: str) -> int:
            options = ["--write-concern", "3", "--timeout", f"{PATIENCE_S:g}"]
            return _start("replicad.cli", "post", *options, text, env=cluster.client_env()).wait()

        set_hosts(1, 2, 3)
        nodes = [start(name) for name in NODES]
        assert post_to_all("by name") == 0
        nodes[2].kill()
        set_hosts(1, 2, 4)
        start("node-3")
        assert post_to_all("node-3 has another address, and the others still run") == 0
