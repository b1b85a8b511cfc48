"""Tests for `replicad-cli doctor`: file and port checks on a stopped node, and evaluation of node statuses.

See tests/integration/monitoring/test_doctor.py for running nodes, and tests/faults/test_doctor_faults.py for firewalls,
name resolution and full disks.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml

from replicad import __version__
from replicad.admin.doctor import host
from replicad.admin.doctor.diagnose import check_probe_results, diagnose
from replicad.admin.doctor.files import Site, check_files
from replicad.admin.doctor.finding import Finding, Result
from replicad.admin.doctor.probe import Probe, Prober
from replicad.admin.doctor.probe_results import ProbeResults
from replicad.client import NodeKey, NodeStatus, Status
from replicad.config.file import load_config
from replicad.config.model import NodeEntry
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.core.health import Problem
from replicad.dev import DevNode, layout
from replicad.files import unit_of
from replicad.security import signing_key, tokens_file
from replicad.security.keyring import keys_of
from replicad.security.roles import hash_of
from replicad.server.node.missing_keys import record_and_check_keys
from replicad.storage.lock import ANOTHER_INSTANCE_NAME, as_owner_of
from replicad.storage.sqlite import SqliteStore
from replicad.wire.problems import corruption, quarantined
from tests.support.certificates import issue_node, new_ca, now
from tests.support.nodes import edit_config
from tests.support.ports import free_ports
from tests.support.silent_port import silent_port
from tests.support.waiting import PATIENCE_S

NOBODY = 65534
root_only = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> layout.Layout:
    ports = free_ports(6)
    return layout.create(tmp_path_factory.mktemp("doctor"), ports=ports[:3], mutual_ports=ports[3:])


@pytest.fixture
def node(original: layout.Layout) -> Iterator[DevNode]:
    """A copy of node-1, in a directory that other users can enter."""
    with tempfile.TemporaryDirectory() as directory:
        shutil.copytree(original.directory, directory, dirs_exist_ok=True)
        Path(directory).chmod(0o755)
        first = original.nodes[0]
        yield DevNode(first.name, first.role, first.address, Path(directory, first.name), first.mutual_address)


def lines(findings: Iterable[Finding], *checks: str) -> list[str]:
    """Return the findings that are not ok, as text. By default, skip the disk check, which depends on this machine."""
    found = [each for each in findings if each.result is not Result.OK]
    assert all(each.remedy for each in found if each.result is not Result.SKIPPED), found
    wanted = [each for each in found if (each.check in checks if checks else each.check != "disk")]
    return [f"{each.result} {each.check}: {each.message} -> {each.remedy}" for each in wanted]


def wrong_key(node: DevNode) -> None:
    (node.directory / "key").unlink()
    signing_key.generate(node.name, node.directory / "key")


def issue(node: DevNode, *, days: int, ago: int) -> None:
    pki = node.directory.with_name("pki")
    shutil.rmtree(pki)
    began = now() - timedelta(days=ago)
    issue_node(new_ca(pki, at=began), node.name, days=days, at=began)


def expired_token(node: DevNode) -> None:
    tokens_file.add(
        node.directory / "t", Principal("shop", frozenset({Role.WRITER}), hash=hash_of("t"), expires_at=1.7e9)
    )
    edit_config(node, tokens_file="t")


def log_of_another_node(node: DevNode) -> None:
    shutil.rmtree(node.data_dir)
    SqliteStore(node.data_dir, cluster="dev", node="node-2").close()


FAULTS: dict[str, Callable[[DevNode], object]] = {
    "failed config: *no such file -> specify the path with --config*": lambda node: node.config_file.unlink(),
    "failed config: *listen: * -> *": lambda node: edit_config(node, listen="nowhere"),
    "failed key: *but the config lists * -> *restore the correct key file": wrong_key,
    "failed key: *(mode 0644) -> run `chmod 600 *": lambda node: (node.directory / "key").chmod(0o644),
    "failed certificate: *expired on * -> renew it with *": lambda node: issue(node, days=1, ago=3),
    "warning certificate: *and expires soon -> renew it with *": lambda node: issue(node, days=50, ago=45),
    "failed tokens: *no such tokens file -> create it with *": lambda node: edit_config(node, tokens_file="none"),
    "warning tokens: *expired for shop -> *": expired_token,
    "failed data: *other users can write to it -> run `chmod go-w *`": lambda node: node.data_dir.chmod(0o777),
    "failed data: *another instance* -> *reset --follow*": lambda n: (n.data_dir / ANOTHER_INSTANCE_NAME).touch(),
    "failed log: *belongs to node 'node-2'* -> use a separate data_dir for this node*": log_of_another_node,
    "failed log: * -> *`replicad-cli rebuild`": lambda node: (node.data_dir / "log.db").write_bytes(b"garbage" * 999),
}


@pytest.mark.parametrize("expected", FAULTS)
def test_a_file_error_is_reported_with_its_remedy_and_fails_no_other_check(node: DevNode, expected: str) -> None:
    FAULTS[expected](node)
    findings = list(check_files(Site(node.config_file)))
    pytest.LineMatcher(lines(findings)[:1]).fnmatch_lines([expected])
    assert [line for line in lines(findings)[1:] if not line.startswith("skipped log")] == []
    assert findings[-1].check in ("log", "config"), "the checks go on"


def give_to_nobody(node: DevNode) -> None:
    subprocess.run(["chown", "-R", f"{NOBODY}:{NOBODY}", node.directory.parent], check=True)


@root_only
def test_root_sees_the_data_directory_as_its_owner_does(node: DevNode) -> None:
    give_to_nobody(node)
    assert lines(check_files(Site(node.config_file))) == []
    assert {path.stat().st_uid for path in node.data_dir.iterdir()} == {NOBODY}
    (node.data_dir / "log.db").unlink(missing_ok=True)
    (node.data_dir / "log.db").touch(0o600)
    [line] = lines(check_files(Site(node.config_file)), "data")
    assert "user nobody cannot write to " in line
    assert "-> chown -R nobody: " in line
    assert os.geteuid() == 0


REPORT_UNPRIVILEGED_IMPORTS = """
import os, runpy, sys

def report(event, arguments):
    if event == "import" and os.geteuid() != 0:
        print("unprivileged import of", arguments[0])

sys.addaudithook(report)
runpy.run_module(sys.argv.pop(1), run_name="__main__")
"""


@root_only
@pytest.mark.parametrize("command", ["replicad.cli doctor", "replicad --check-config"])
@pytest.mark.extended
def test_nothing_is_imported_as_the_owner_of_the_data_directory(node: DevNode, command: str) -> None:
    """That user cannot read a Python under /root. A new process is needed because this one has cached its imports."""
    SqliteStore(node.data_dir, cluster="dev", node=node.name).close()
    record_and_check_keys(load_config(node.config_file, env={}))
    expired_token(node)
    edit_config(node, retention={"keep": "30d"})
    give_to_nobody(node)
    os.chown(node.directory / "t", 0, NOBODY)
    (node.directory / "t").chmod(0o640)
    arguments = [sys.executable, "-c", REPORT_UNPRIVILEGED_IMPORTS, *command.split(), f"--config={node.config_file}"]
    result = subprocess.run(arguments, capture_output=True, text=True, check=False)
    assert "unprivileged import" not in result.stdout
    assert "this node can delete" in result.stdout + result.stderr  # the last check that runs as the owner


@root_only
def test_a_root_only_key_is_an_error_only_without_systemd(node: DevNode) -> None:
    give_to_nobody(node)
    os.chown(node.directory / "key", 0, 0)

    def as_daemon(unit: str = "") -> list[str]:
        with as_owner_of(node.data_dir):
            return lines(check_files(Site(node.config_file, unit), credential_stores=()))

    pytest.LineMatcher(as_daemon()).fnmatch_lines(["failed key: *cannot be read by user nobody -> chown nobody *"])
    assert as_daemon("replicad") == [
        f"skipped key: user nobody cannot read {node.directory}/key -> run this command as root"
    ]


def test_keys_that_are_credentials_are_found_where_systemd_finds_them(node: DevNode) -> None:
    store = node.directory.with_name("credstore")
    store.mkdir(mode=0o700)

    def in_unit() -> list[str]:
        return lines(check_files(Site(node.config_file, unit="replicad"), credential_stores=[str(store)]))

    config = yaml.safe_load(node.config_file.read_text())
    keys = {"replicad.key": config.pop("key"), "replicad.tls.key": config["tls"].pop("key")}
    node.config_file.write_text(yaml.safe_dump(config))
    why = "the key is not in the config; systemd must pass it as a credential -> "
    assert in_unit() == [f"skipped key: {why}", f"skipped certificate: {why}"]
    for name, path in keys.items():
        (node.directory / path).rename(store / name)
    assert in_unit() == []


def test_only_packaged_config_files_have_a_unit() -> None:
    paths = ("/etc/replicad.yaml", "/etc/replicad/a.yaml", "/etc/replicad/a/b.yaml", "/srv/replicad.yaml")
    assert [unit_of(Path(path)) for path in paths] == ["replicad", "replicad@a", "", ""]


async def test_a_busy_port_and_a_foreign_address_of_a_stopped_node_are_reported(node: DevNode) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        edit_config(node, listen=f"127.0.0.1:{port}", tls={"mutual_listen": "203.0.113.77:50152"})
        findings = await diagnose(node.config_file, timeout_s=PATIENCE_S)
    pytest.LineMatcher(lines(findings)).fnmatch_lines(
        [
            f"failed listen: another program is using 127.0.0.1:{port} (listen) -> identify * with `ss -atnp *",
            "failed listen: this host does not have the address 203.0.113.77:50152 * -> set `tls.mutual_listen` to *",
            "failed node: node-1 is not running* -> start it: replicad dev start node-1 --dir *",
            "failed outbound: this host cannot reach node-2 at *: connection refused -> start node-2; *",
            "skipped peers: *",
            "skipped cluster: no node reported its status*",
        ]
    )


def test_listening_on_loopback_is_a_problem_if_nodes_are_on_other_hosts(node: DevNode) -> None:
    config = load_config(node.config_file, env={})
    targets = {address: [address] for each in config.nodes for address in (each.address, each.mutual_address)}
    _, findings = host.check_ports(config, targets | {config.nodes[1].address: ["192.0.2.2:50052"]})
    pytest.LineMatcher(lines(findings)).fnmatch_lines(["warning listen: * (listen) is a loopback address* 0.0.0.0:*"])


async def test_a_file_that_hangs_and_a_silent_port_end_after_the_timeout(node: DevNode) -> None:
    config = load_config(node.config_file, env={})
    with silent_port() as silent:
        targets = dict.fromkeys((node.address, node.mutual_address), [silent])  # noqa: RUF024 - only read
        probe = await Prober(Site(node.config_file), config, targets, timeout_s=0.05).probe(config.this_node)
    assert probe.closed == {node.address: "no response", node.mutual_address: "no response"}

    os.mkfifo(fifo := node.directory / "fifo.yaml")
    writer = os.open(fifo, os.O_RDWR)  # until it is closed, a read waits
    try:
        [line] = lines(await diagnose(fifo, timeout_s=0.05), "disk")
    finally:
        os.close(writer)
    assert line.startswith("failed disk: reading the node's files took more than 0.05 s")


def test_clock_synchronization_is_read_from_the_kernel_maximum_error() -> None:
    results = [host.time_sync_finding(max_error_us=each).result for each in (25_000, 16_000_000)]
    assert results == [Result.OK, Result.WARNING]


def with_keys(entry: NodeStatus, node: NodeEntry) -> NodeStatus:
    return entry._replace(keys=tuple(NodeKey(key.key_id, key.until) for key in keys_of(node)))


def problems_with(node: DevNode, changes: dict[str, dict[str, Any]], *, runs: bool = True) -> list[str]:
    """Return node-1's problems if the nodes report a healthy status, except for these fields."""
    config = load_config(node.config_file, env={})
    probes = []
    for each in config.nodes:
        fields: dict[str, Any] = {"cluster": "dev", "version": __version__, "uptime_ms": 60_000}
        fields |= changes.get(each.name, {})
        down = fields.pop("down", ())
        role, state = ("master", "open") if each.name == "node-1" else ("worker", "following")
        entries = tuple(
            NodeStatus(other.name, other.address, "", "HEALTHY", 1, 0, "", link_down=other.name in down, ready=True)
            for other in config.nodes
        )
        status = Status("", each.name, "", role, state, 1, 1, 1, b"", "node-1", "", 0, 0, entries, 2, "")
        status = status._replace(nodes=tuple(map(with_keys, entries, config.nodes)))
        probes.append(Probe(each, status=status._replace(failover="automatic", spare=1, log_id="a")._replace(**fields)))
    if not runs:
        probes[0] = Probe(config.this_node)
    return lines(check_probe_results(Site(node.config_file, unit="replicad"), ProbeResults(config, probes, runs=runs)))


def test_the_host_of_a_stopped_node_is_compared_with_the_other_nodes(node: DevNode) -> None:
    pytest.LineMatcher(problems_with(node, {"node-3": {"version": "9.0", "nodes": ()}}, runs=False)).fnmatch_lines(
        [
            "failed node: node-1 is not running*",
            "warning node: * is installed here; node-3 runs 9.0 -> upgrade *",
            "warning node: node-3 is running with `nodes` entries that differ from this config: node-1, *",
        ]
    )


LINK = Problem("link_down", "no connection", "open it")
SETTINGS = Problem("settings_differ", "other settings", "copy them")
CLOCK = Problem("clock_differs", "wrong clock", "set it")
ANSWERS: dict[str, dict[str, dict[str, Any]]] = {
    "warning node: node-1 runs 0.3.9; * is installed -> systemctl restart replicad": {"node-1": {"version": "0.3.9"}},
    "warning node: node-1 retains 960 records; * slows down above 1,000 -> add memory *": {
        "node-1": {"size": 960, "id_filter_capacity": 1000}
    },
    "warning cluster: the nodes run different versions (*, 9.0): * -> upgrade *": {"node-3": {"version": "9.0"}},
    "failed cluster: *different logs, with IDs a on node-1, node-2; b on node-3 -> *": {"node-3": {"log_id": "b"}},
    "failed outbound: * is not node-3 but node-3 of cluster other -> *": {"node-3": {"cluster": "other"}},
    "failed outbound: *but the running node has no connection to it -> *journalctl*": {"node-1": {"down": ["node-2"]}},
    "warning outbound: * -> a node has just started*": {"node-1": {"down": ["node-2"], "uptime_ms": 900}},
    "failed peers: node-2: no connection -> open it": {"node-2": {"down": ["node-1"], "problems": (LINK,)}},
    "warning peers: * -> a node has just started*": {
        "node-2": {"down": ["node-1"], "problems": (LINK,), "uptime_ms": 900}
    },
    "failed peers: node-2 does not list this node in `nodes` -> add it*": {"node-2": {"nodes": ()}},
    "warning peers: node-2: no connection -> open it": {"node-2": {"down": ["node-3"], "problems": (LINK,)}},
    "warning cluster: *node-2: no connection to node-1 -> *": {"node-2": {"down": ["node-1"]}},
    "warning peers: node-3: wrong clock -> set it": {"node-3": {"problems": (SETTINGS, CLOCK)}},
    "warning node: *: wrong clock -> set it": {"node-1": {"problems": (SETTINGS, CLOCK)}},
    "failed node: *offset 7 is damaged -> *replicad-cli rebuild": {
        "node-1": {"problems": (corruption("offset 7 is damaged"),)}
    },
    "warning node: *2 records in quarantine -> *replicad-cli quarantine list": {
        "node-1": {"problems": (quarantined(2, node="node-1"),)}
    },
    "failed cluster: the master has no majority: * -> *": {"node-1": {"obstacle": "no_majority"}},
    "warning cluster: node-2 needs attention: *; node-2: 1 record in quarantine*": {
        "node-2": {"problems": (quarantined(1, node="node-2"),)}
    },
    "failed cluster: *the master node-1 is read-only* -> free disk space*": {
        "node-1": {"state": "read-only", "obstacle": "disk_full"}
    },
}


def test_problems_in_node_statuses_are_reported(node: DevNode) -> None:
    assert problems_with(node, {}) == []
    for expected, changes in ANSWERS.items():
        pytest.LineMatcher(problems_with(node, changes)).fnmatch_lines([expected])
