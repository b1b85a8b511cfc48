"""Tests for `replicad-cli doctor` against real host faults and a node on the previous release. Requires root."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.faults.cluster import MUTUAL_PORT, FaultCluster
from tests.faults.network import run
from tests.faults.release import previous_release
from tests.faults.test_faults import root_only
from tests.support.commandline import PROGRAM, CommandLine
from tests.support.waiting import PATIENCE_S, eventually_true

FAULTS, PREVIOUS = 248, 249  # the numbers of the networks

pytestmark = root_only


def expect(cluster: FaultCluster, name: str, *patterns: str, token: str = "", timeout_s: float = 30) -> None:
    """Wait until the report on the node's host has lines with these patterns, in their order."""
    arguments = ("doctor", "--config", str(cluster.nodes[name].config_file), "--timeout", f"{timeout_s}s")
    command = cluster.network.command(name, *PROGRAM, *arguments)
    env = CommandLine({"AUTH_TOKEN": token} if token else {}).env

    def look() -> bool:
        ran = subprocess.run(command, env=env, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        print(ran.stdout, ran.stderr)
        try:
            pytest.LineMatcher(ran.stdout.splitlines()).fnmatch_lines(patterns)
        except pytest.fail.Exception:
            return False
        return True

    eventually_true(look, what=f"doctor on {name} reports {patterns}")


def test_doctor_finds_a_one_way_firewall_a_full_disk_and_an_unknown_name(tmp_path: Path) -> None:
    with FaultCluster(tmp_path / "cluster", nodes=2, number=FAULTS) as cluster:
        ip = cluster.network.ip
        rule = ("-s", ip["node-2"], "-p", "tcp", "--dport", str(MUTUAL_PORT), "-j", "DROP")
        run(*cluster.network.command("node-1", "iptables", "-A", "INPUT", *rule))
        for name in cluster.names:
            cluster.start(name)
        allow = f"* allow TCP port {MUTUAL_PORT} from "
        inbound = "failed * peers * node-2: no connection to node-1"
        expect(cluster, "node-1", "ok * disk *", "ok * names *", inbound, "* check the firewalls, * doctor` on node-2")
        outbound = f"failed * one-way connection: node-1 can reach this node, but * at *:{MUTUAL_PORT}: no response"
        expect(cluster, "node-2", outbound, f"{allow}this host to node-1 *", timeout_s=3)

        cluster.kill_all()
        node = cluster.nodes["node-1"]
        with (node.data_dir / "filler").open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(node.data_dir).free - (8 << 20))
        node.config_file.write_text(node.config_file.read_text().replace(ip["node-2"], "log-2.invalid"))
        full = "failed * disk * MiB free, 100% used: * limits.disk_reserve (16 MiB)"
        expect(cluster, "node-1", full, "failed * names * cannot resolve log-2.invalid: *", timeout_s=3)


def test_a_node_that_still_runs_the_previous_release_is_checked_without_a_token(tmp_path: Path) -> None:
    if why := previous_release(tmp_path / "previous"):
        pytest.skip(why)
    with FaultCluster(tmp_path / "cluster", nodes=1, number=PREVIOUS, previous=tmp_path / "previous") as cluster:
        cluster.start("node-1")
        old = "warning * node * node-1 runs *; * is installed"
        expect(cluster, "node-1", "ok * log *", old, "ok * cluster *", "* 0 failed, *")
