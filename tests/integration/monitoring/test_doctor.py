"""Tests for `replicad-cli doctor` with running nodes. See tests/unit/admin/test_doctor_checks.py for file checks."""

from __future__ import annotations

import asyncio
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
import yaml

from replicad.admin.doctor import host
from replicad.admin.doctor.diagnose import diagnose
from replicad.admin.doctor.files import Site
from replicad.admin.doctor.finding import Finding, Result
from replicad.dev import DevCluster, DevNode
from replicad.errors import ExitCode
from replicad.security import signing_key
from tests.support.certificates import issue_node, new_ca
from tests.support.commandline import PROGRAM, CommandLine
from tests.support.nodes import PATIENT, TOKEN, edit_config, events, running_cluster
from tests.support.programs import ROOT
from tests.support.shared_clusters import SharedClusters
from tests.support.tuned_node import READY_IMMEDIATELY
from tests.support.waiting import PATIENCE_S, eventually, eventually_true

OF_THIS_MACHINE = ("disk", "time-sync")  # may warn wherever the test runs
TIMEOUT = ("--timeout", f"{PATIENCE_S / 2:g}s")


@pytest.fixture(scope="module")
def tls() -> bool:
    return True


@pytest.fixture(autouse=True)
def _no_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("AUTH_TOKEN", raising=False)


def problems(findings: Iterable[Finding]) -> list[str]:
    return [
        f"{each.result} {each.check}: {each.message} -> {each.remedy}"
        for each in findings
        if each.result is not Result.OK and each.check not in OF_THIS_MACHINE
    ]


async def expect(config_file: Path, *patterns: str, timeout_s: float = PATIENCE_S / 2) -> None:
    """Wait until the problems of a node match the patterns in their order; without any, until there is none."""

    async def look() -> bool:
        found = problems(await diagnose(config_file, timeout_s=timeout_s))
        print(*found, sep="\n")
        try:
            pytest.LineMatcher(found).fnmatch_lines(patterns)
        except pytest.fail.Exception:
            return False
        return bool(patterns) or not found

    await eventually(look, what=f"doctor reports {patterns}")


def copy_of(node: DevNode, directory: Path, **changes: Any) -> Path:
    """Return a config like the node's with other keys. The node keeps its own."""
    config = yaml.safe_load(node.config_file.read_text())
    config["tls"] |= {key: str(node.directory / config["tls"][key]) for key in ("certificate", "key", "ca")}
    config |= {"key": str(node.directory / "key"), "data_dir": str(node.data_dir)}
    config["tls"] |= changes.pop("tls", {})
    (directory / "replicad.yaml").write_text(yaml.safe_dump(config | changes))
    return directory / "replicad.yaml"


def refusals(cluster: DevCluster) -> int:
    return sum(events(node).count("unauthorized") for node in cluster.nodes)


async def test_a_healthy_cluster_passes_without_a_token_and_nothing_changes(cluster: DevCluster) -> None:
    node = cluster.node("node-2")
    eventually_true((node.data_dir / "marks").exists, what="the last file that a new node writes")
    files, refused = set(node.data_dir.iterdir()), refusals(cluster)
    await expect(node.config_file)
    ran = await asyncio.to_thread(CommandLine({}).succeeds, "doctor", "--config", str(node.config_file), *TIMEOUT)
    pytest.LineMatcher(ran.out.splitlines()).fnmatch_lines(
        [
            "ok       certificate  *node-2.crt is valid until *",
            "ok       node         node-2 is running as a worker, following node-1",
            "ok       outbound     this host can reach node-3 at *",
            "ok       peers        node-3 reports no problems",
            "ok       cluster      all is well: node-1 is the master, *; failover: automatic, one more node may fail",
            "* 0 failed, *",
        ]
    )
    assert (set(node.data_dir.iterdir()), refusals(cluster)) == (files, refused)


def cli_on(config_file: Path, *arguments: str, **env: str) -> tuple[int, str]:
    """Run replicad-cli as on a host with this /etc/replicad.yaml. Return its exit code and all output."""
    code = "import sys, replicad.files as f; f.DEFAULT_CONFIG = sys.argv.pop(1); import replicad.cli.main as m;"
    command = [sys.executable, "-c", f"{code} sys.exit(m.main())", str(config_file), *arguments, *TIMEOUT]
    ran = subprocess.run(command, env=CommandLine(env).env, capture_output=True, text=True, check=False)
    return ran.returncode, ran.stdout + ran.stderr


def test_the_cli_on_a_node_uses_its_config_and_for_the_status_its_certificate(cluster: DevCluster) -> None:
    config_file = cluster.node("node-2").config_file
    code, said = cli_on(config_file, "status")
    assert (code, said.count("HEALTHY")) == (0, 3), said
    assert cli_on(config_file, "policy", "--address", cluster.master.address, AUTH_TOKEN=TOKEN)[0] == 0
    code, said = cli_on(config_file, "policy")
    assert (code, "set AUTH_TOKEN" in said) == (ExitCode.DENIED, True), said


def test_a_new_node_reports_that_the_others_do_not_list_it_yet(tmp_path: Path) -> None:
    with running_cluster(tmp_path, nodes=2, tls=True, start=(), settings={"tuning": READY_IMMEDIATELY}) as made:
        old, new = made.nodes
        edit_config(old, nodes=yaml.safe_load(old.config_file.read_text())["nodes"][:1])
        edit_config(new, timeouts={"failover": "30s", "unhealthy": "1m"})  # node-1 delays rejections after the tenth
        made.start(old.name)
        made.start(new.name)
        eventually_true(lambda: "is not listed under `nodes`" in new.log_file.read_text(), what="a refusal")
        _, said = cli_on(new.config_file, "status")
        assert "node-1 does not list this node yet\ntry: add node-2 to `nodes` on the other nodes" in said
        assert not re.search(r"\binit\b|certificate of|\?", said + new.log_file.read_text())


@pytest.mark.skipif(shutil.which("faketime") is None, reason="faketime is not installed")
def test_the_clock_of_a_host_whose_node_is_silent_is_measured(cluster: DevCluster, tmp_path: Path) -> None:
    first, *others = yaml.safe_load(cluster.master.config_file.read_text())["nodes"]
    silent = first | {key: first[key].replace(".1:", ".2:") for key in ("address", "mutual_address")}
    config_file = copy_of(cluster.master, tmp_path, nodes=[silent, *others])
    env = CommandLine({"FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_FORCE_MONOTONIC_FIX": "0"}).env
    command = ["faketime", "-f", "+1h", *PROGRAM, "doctor", "--config", str(config_file), *TIMEOUT]
    ran = subprocess.run(command, env=env, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    expected = [
        "warning  node * clock is 3[56]??.? s ahead of node-2, 3[56]??.? s ahead of node-3",
        "* try: *timedatectl*",
    ]
    pytest.LineMatcher(ran.stdout.splitlines()).fnmatch_lines(expected, consecutive=True)


async def test_a_config_that_differs_from_the_running_nodes_is_reported(cluster: DevCluster, tmp_path: Path) -> None:
    node = cluster.node("node-2")
    first, second, third = yaml.safe_load(node.config_file.read_text())["nodes"]
    other_key = first | {"public_key": signing_key.generate("node-1", tmp_path / "key")}
    await expect(
        copy_of(node, tmp_path, nodes=[other_key, second, third], listen=node.address.replace(".1:", ".2:")),
        "failed log: the config is missing a public key for node-1* -> add the following under `former_keys` *",
        "failed listen: the node is running but not listening on 127.0.0.2:* (listen) -> restart it *",
        "warning node: node-2 is running with `nodes` entries that differ from this config: node-1 -> *",
    )
    swapped = [first | {"mutual_address": third["mutual_address"]}, second]
    await expect(copy_of(node, tmp_path, nodes=swapped), "failed outbound: no usable connection to node-1 at *")


async def test_without_a_usable_certificate_a_token_is_needed(cluster: DevCluster, tmp_path: Path) -> None:
    foreign = issue_node(new_ca(tmp_path / "pki"), "node-2")
    config = copy_of(cluster.node("node-2"), tmp_path, tls={"certificate": str(foreign.certificate)})
    refused = refusals(cluster)
    await expect(
        config, "failed certificate: *", "skipped peers: node-1 requires a token to report its status -> set *"
    )
    assert refusals(cluster) == refused, "it does not call without credentials"

    arguments = ("doctor", "--config", str(config), "--output", "json", *TIMEOUT)
    ran = await asyncio.to_thread(CommandLine({"AUTH_TOKEN": TOKEN}).run, *arguments)
    assert (ran.code, ran.err) == (ExitCode.CHECK_FAILED, "")
    assert {"check": "peers", "result": "ok", "message": "node-1 reports no problems", "remedy": ""} in ran.objects
    assert TOKEN not in ran.out
    assert not any(line in ran.out for line in (cluster.layout.pki / "node-2.key").read_text().splitlines()[1:2])


async def test_without_tls_the_token_is_needed(clusters: SharedClusters, monkeypatch: pytest.MonkeyPatch) -> None:
    config_file = (await asyncio.to_thread(clusters.take, settings=PATIENT)).master.config_file
    await expect(config_file, "skipped node: node-1 requires a token to report its status -> set AUTH_TOKEN *")
    monkeypatch.setenv("AUTH_TOKEN", "not-the-right-token")
    await expect(config_file, "skipped peers: node-2 rejected AUTH_TOKEN -> *")
    monkeypatch.setenv("AUTH_TOKEN", TOKEN)
    await expect(config_file)


async def test_a_frozen_node_is_reported_and_does_not_delay_the_others(cluster: DevCluster) -> None:
    cluster.send_signal("node-3", signal.SIGSTOP)
    try:
        frozen = "failed outbound: node-3 accepts connections at * but does not respond -> *paused*"
        await expect(cluster.master.config_file, frozen, "skipped peers: node-3 cannot be queried*", timeout_s=2)
    finally:
        cluster.send_signal("node-3", signal.SIGCONT)


async def test_the_check_of_the_service_reports_what_check_config_finds(
    cluster: DevCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    good, bad = cluster.master.config_file, copy_of(cluster.master, tmp_path, key="missing")
    found = [await host.check_service(Site(each, unit="replicad"), timeout_s=PATIENCE_S) for each in (good, bad)]
    assert [[each.result for each in findings] for findings in found] == [[Result.OK], [Result.FAILED]]
    assert found[1][0].remedy.startswith("create one with `replicad-cli keys generate node-1")
