"""Tests for the checks that playbooks run before changing a host, and for the records in the fleet directory."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from replicad.config.model import AUDIT_KINDS
from replicad.config.values import BadValue, StreamList
from tests.support.programs import ROOT
from tests.unit.ansible.collection import plugin
from tests.unit.ansible.test_ansible_modules import row

checks, fleet = plugin("filter.checks"), plugin("plugin_utils.fleet")

NAMES = ["n1", "n2", "n3"]
GROUPS = {"replicad_master": ["n1"], "replicad_workers": ["n2", "n3"], "replicad": NAMES}
PEERS = [{"host": name, "name": name, "role": "master" if name == "n1" else "worker", "stage": ""} for name in NAMES]
WORKERS = [peer | {"role": "worker"} for peer in PEERS]
SHOP = {"name": "shop", "roles": ["writer"]}
LIMITED = SHOP | {"certificate": "shop", "streams": ["billing"]}
STREAM = "replicad_journal_stream"
VARIABLES = {
    "seed": "auto",
    **{"node": "n1", "failover": "automatic", "fleet_dir": "/srv/fleet", "port": 50052, "mutual_port": 50152},
    **{"tls_certificate": "", "tls_key": "", "tls_days": 0, "tokens": []},
    "tokens_by_host": [[], [], []],
    **{"firewall_has_metrics": False, "metrics_networks": [], "sources": ["/srv/hosts.yml"], "ignored": []},
}


def inventory_problems(groups: dict[str, Any], variables: dict[str, Any]) -> list[str]:
    return [
        *checks.group_problems(groups),
        *checks.variable_problems(PEERS if groups["replicad_master"] else WORKERS, variables),
        *checks.principal_problems(variables["tokens"], variables["tokens_by_host"]),
    ]


def only(problems: list[str]) -> str:
    assert len(problems) <= 1, problems
    return "".join(problems)


def assert_problem(problems: list[str], expected: str) -> None:
    assert expected in only(problems)
    assert bool(problems) == bool(expected), problems


@pytest.mark.parametrize(
    ("groups", "variables", "expected"),
    [
        ({}, {}, ""),
        ({"replicad_master": [], "replicad_workers": NAMES}, {}, ""),
        ({}, {"seed": False}, "replicad_seed"),
        ({"replicad_master": [], "replicad_workers": NAMES}, {"failover": "manual"}, "one host, but it is empty"),
        ({"replicad_master": ["n1", "n2"], "replicad_workers": ["n3"]}, {}, "must contain one host, not n1, n2"),
        ({"replicad": [], "replicad_master": [], "replicad_workers": []}, {}, "Create hosts.yml"),
        ({"replicad_workers": NAMES}, {}, "n1 is in both replicad_master and replicad_workers"),
        ({"replicad": [*NAMES, "n9"]}, {}, "n9 is in the replicad group but not"),
        ({"replicad_workers": ["n2", "n3", "n4"]}, {}, "needs a replicad group whose children"),
        ({"replicad_workers": [], "workers": ["n2", "n3"]}, {}, "n2, n3 is in the replicad group but not"),
        ({}, {"fleet_dir": "fleet"}, "Set an absolute path"),
        ({}, {"sources": ["/srv"]}, "would read /srv/fleet as an inventory"),
        ({}, {"sources": ["/srv"], "ignored": ["^fleet$"]}, ""),
        ({}, {"node": "Node 1"}, "Use 1 to 64 characters"),
        ({}, {"tls_key": "a.key"}, "Set both"),
        ({}, {"tls_days": "1y"}, "replicad_tls_days (1y) is invalid"),
        ({}, {"port": "50152"}, "are both 50152"),
        ({}, {"firewall_has_metrics": True}, "Set replicad_metrics_networks"),
        ({}, {"tokens": [SHOP | {"token": 32 * "a"}, SHOP | {"hash": f"sha256:{64 * '0'}"}]}, ""),
        ({}, {"tokens_by_host": [[], [SHOP], [SHOP]]}, "differs between the nodes"),
        ({}, {"tokens": None}, "write replicad_tokens: []"),
        ({}, {"tokens": ["shop"]}, "must be a list of entries"),
        ({}, {"tokens": [SHOP | {"name": "operator"}]}, "is reserved"),
        ({}, {"tokens": [SHOP | {"token": "short"}]}, "shop in replicad_tokens has a token with fewer"),
        ({}, {"tokens": [SHOP | {"hash": "sha256:abc"}]}, "expected sha256: followed by 64 hex digits"),
        ({}, {"tokens": [SHOP | {"certificate": "shop", "expire": "2020-01-01"}]}, "has an unknown key expire"),
        ({}, {"tokens": [SHOP | {"roles": "writer"}]}, "a list of roles"),
        ({}, {"tokens": [{"roles": ["writer"]}]}, "The entry 1 in replicad_tokens needs a name"),
        ({}, {"tokens": [SHOP]}, "exactly one of token, hash, certificate and jwt"),
        ({}, {"tokens": [LIMITED | {"streams": ["billing", "tenant.*"]}]}, ""),
        ({}, {"tokens": [SHOP | {"certificate": "shop", "stream": ["billing"]}]}, "has an unknown key stream"),
        ({}, {"tokens": [LIMITED | {"roles": ["reader", "admin"]}]}, "apply only to the reader and writer roles"),
    ],
)
def test_each_error_in_the_inventory_is_named(groups: dict[str, Any], variables: dict[str, Any], expected: str) -> None:
    assert_problem(inventory_problems(GROUPS | groups, VARIABLES | variables), expected)


@pytest.mark.parametrize(
    "streams",
    [None, "", [], "billing", [""], [None], [7], ["*"], ["Hr"], ["a,b"], ["replicad"], ["a" * 65], ["a"] * 33],
)
def test_inventory_rejects_the_streams_that_a_node_rejects(streams: object) -> None:
    with pytest.raises(BadValue):
        StreamList("").read(streams)
    variables = VARIABLES | {"tokens": [LIMITED | {"streams": streams}]}
    assert_problem(inventory_problems(GROUPS, variables), "stream")


@pytest.mark.parametrize(
    ("node", "sender", "expected"),
    [
        ({}, {"replicad_journal_url": "", "replicad_journal_trust": {}}, ""),
        ({}, {STREAM: "journal.web"}, ""),
        ({}, {STREAM: False}, ""),
        ({}, {STREAM: ""}, "Use one name"),
        ({}, {STREAM: None}, "Use one name"),
        ({}, {STREAM: "journal.*"}, "Use one name"),
        ({}, {"replicad_journal_streams": ["web"]}, "has an unknown variable replicad_journal_streams"),
        ({STREAM: "journal"}, {}, "Set it for the replicad_journals group"),
    ],
)
def test_a_mistake_in_the_stream_of_a_journal_is_named(node: object, sender: object, expected: str) -> None:
    groups = {"replicad": ["n1"], "replicad_journals": ["web"]}
    assert_problem(checks.journal_problems(groups, {"n1": node, "web": sender}), expected)


@pytest.mark.parametrize(
    "example", ["README.md", "docs/tutorial.md", "ansible/README.md", "ansible/inventories/example/hosts.yml"]
)
def test_each_example_inventory_has_all_audit_events(example: str) -> None:
    assert f"replicad_audit_events: [{', '.join(AUDIT_KINDS)}]" in (ROOT / example).read_text()


@pytest.mark.parametrize(
    ("worker", "failover", "expected"),
    [
        ("n1", "automatic", ""),
        ("n1", "manual", "First swap its group"),
        ("n2", "automatic", "Cannot reach n1 over SSH"),
        ("n9", "automatic", "n9 is not a node in the inventory"),
    ],
)
def test_only_the_removed_host_may_be_down(worker: str, failover: str, expected: str) -> None:
    assert_problem(checks.worker_problems(GROUPS, worker, reachable=["n2", "n3"], failover=failover), expected)


@pytest.mark.parametrize(
    ("configured", "nodes", "expected"),
    [
        ([], [], "Run replicad.cluster.deploy first"),
        (NAMES[:1], [row(1)], "also differ in n2"),
        (NAMES, [row(2)], "There is no active master"),
        (NAMES, [row(1), row(2), row(3, can_remove=True)], ""),
        (NAMES, [row(1), row(2), row(3, can_remove=False)], "both with and without n3"),
        (NAMES[:2], [row(1), row(2)], ""),
    ],
)
def test_one_node_is_removed_at_a_time(configured: list[str], nodes: list[Any], expected: str) -> None:
    info = {"nodes": nodes, "error": ""}
    assert_problem(checks.removal_problems(PEERS, "n3", configured=configured, info=info), expected)


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ([row(1), row(2)], ""),
        ([row(2)], "There is no active master"),
        ([row(1), row(2, in_sync=False)], "all voters must be in sync"),
        ([row(1), row(2), row(3, in_sync=False)], ""),  # an interrupted run has already made it a voter
    ],
)
def test_node_is_added_only_to_healthy_voters(nodes: list[Any], expected: str) -> None:
    assert_problem(checks.growth_problems({"nodes": nodes, "error": ""}, "n3", anyway=False), expected)


def test_next_node_is_left_alone_until_the_previous_one_has_been_added() -> None:
    steps = plugin("filter.nodes").growth_steps(GROUPS, ["n2", "n3"], NAMES)
    restarts = [(step["new_host"], *step["hosts"]) for step in steps if step["tasks"] in ("roll", "grow_start")]
    assert [host for new_host, host in restarts if new_host == "n2"] == ["n1", "n2", "n2", "n1"]
    assert [host for new_host, host in restarts if new_host == "n3"] == ["n2", "n1", "n3", "n2", "n3", "n1"]
    assert [new_host for new_host, _ in restarts] == sorted(new_host for new_host, _ in restarts)


def test_each_node_that_has_missed_the_tokens_is_named() -> None:
    assert checks.token_problems(PEERS, {name: {"changed": False} for name in NAMES}) == []
    assert checks.token_problems(PEERS, {"n1": {"unreachable": True}, "n3": {"failed": True, "msg": "no space"}}) == [
        "n1: unreachable over SSH",
        "n2: not included in this run",
        "n3: no space",
    ]


def test_a_record_is_written_once_and_not_in_check_mode(tmp_path: Path) -> None:
    assert fleet.record_event(tmp_path, "n1", "key", "A", check_mode=True)
    assert not list(tmp_path.iterdir())
    assert [fleet.record_event(tmp_path, "n1", "key", "A") for _ in range(2)] == [True, False]
    with pytest.raises(ValueError, match="does not match the recorded public key"):
        fleet.record_event(tmp_path, "n1", "key", "B")
    assert fleet.fleet_node(tmp_path, "n1") == {"public_key": "A", "former_keys": []}


def test_a_repeated_removal_keeps_the_last_offset_of_the_keys(tmp_path: Path) -> None:
    for event, value in (("key", "A"), ("leaving", 5), ("left", 7), ("leaving", 8), ("left", 9), ("voting", None)):
        fleet.record_event(tmp_path, "n1", event, value)
    assert fleet.fleet_node(tmp_path, "n1") == {"public_key": "A", "former_keys": [], "stage": "left", "left_at": 7}


def test_a_token_is_private_and_never_replaced(tmp_path: Path) -> None:
    path = tmp_path / "fleet/journals/n1.token"
    assert fleet.create_token(path)
    assert re.fullmatch("rpcd_[A-Za-z0-9]{43}\n", token := path.read_text())
    assert (fleet.create_token(path), path.read_text(), path.stat().st_mode & 0o777) == (False, token, 0o600)
    assert list(path.parent.iterdir()) == [path]
