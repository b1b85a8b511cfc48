"""Tests for the Ansible filters that the `replicad` role uses to build the node list in each config."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest
import yaml

from replicad.config.model import NodeEntry
from replicad.config.sections import keys_of
from tests.support.programs import ROOT
from tests.unit.ansible.collection import plugin

ROLE = ROOT / "ansible/roles/replicad"
GROUPS = {"replicad_workers": ["log-2", "log-3"], "replicad_master": ["log-1"], "replicad": ["log-2", "log-3", "log-1"]}


filters, EVENTS = plugin("filter.nodes"), plugin("plugin_utils.fleet").EVENTS


def peers(fleet: Path, **variables: dict[str, Any]) -> list[dict[str, Any]]:
    hostvars = {host: variables.get(host.replace("-", "_"), {}) for host in GROUPS["replicad"]}
    found: list[dict[str, Any]] = filters.peers(GROUPS, hostvars, fleet)
    return found


def know(fleet: Path, name: str, **what: object) -> None:
    (fleet / "nodes").mkdir(exist_ok=True)
    (fleet / "nodes" / f"{name}.yml").write_text(yaml.safe_dump(what))


def test_the_master_is_first_and_name_and_address_default_to_the_host(
    tmp_path: Path,
) -> None:
    found = peers(
        tmp_path,
        log_2={"ansible_host": "198.51.100.2", "replicad_port": 6000},
        log_3={"ansible_host": "198.51.100.3", "replicad_address": "2001:db8::3", "replicad_node": "third"},
    )
    assert [(each["name"], each["role"], each["address"], each["mutual_address"]) for each in found] == [
        ("log-1", "master", "log-1:50052", "log-1:50152"),
        ("log-2", "worker", "198.51.100.2:6000", "198.51.100.2:50152"),
        ("third", "worker", "[2001:db8::3]:50052", "[2001:db8::3]:50152"),
    ]


def test_ports_match_role_defaults() -> None:
    defaults = yaml.safe_load((ROLE / "defaults/main.yml").read_text())
    assert (defaults["replicad_port"], defaults["replicad_mutual_port"]) == (filters.PORT, filters.MUTUAL_PORT)
    assert defaults["replicad_metrics_port"] == filters.METRICS_PORT


def test_only_metrics_that_listen_on_the_network_are_targets(tmp_path: Path) -> None:
    found = peers(
        tmp_path,
        log_2={"replicad_metrics_listen_address": "::1"},
        log_3={"replicad_metrics_listen_address": "::", "replicad_metrics_port": 9500},
    )
    assert [each["metrics_address"] for each in found] == ["", "", "log-3:9500"]


def test_public_keys_come_from_the_fleet_directory(tmp_path: Path) -> None:
    know(tmp_path, "log-3", public_key="log-3+1+A", former_keys=[{"public_key": "log-3+2+B", "until": 7}])
    found = filters.config_entries(peers(tmp_path))
    assert found[2]["public_key"] == "log-3+1+A"
    assert found[2]["former_keys"] == [{"public_key": "log-3+2+B", "until": 7}]
    assert found[0]["public_key"] == ""
    assert "former_keys" not in found[0]


def test_voter_is_in_the_config_only_if_it_is_false(tmp_path: Path) -> None:
    found = filters.config_entries(peers(tmp_path, log_2={"replicad_voter": "false"}, log_3={"replicad_voter": True}))
    assert [each.get("voter") for each in found] == [None, False, None]


def test_a_priority_is_in_the_config_unless_it_is_the_default(tmp_path: Path) -> None:
    found = filters.config_entries(peers(tmp_path, log_2={"replicad_priority": "0"}, log_3={"replicad_priority": 5}))
    assert [each.get("priority") for each in found] == [None, 0, 5]


def test_an_entry_has_the_keys_that_the_daemon_requires(tmp_path: Path) -> None:
    assert set(filters.config_entries(peers(tmp_path))[0]) <= {key.name for key in keys_of(NodeEntry)}


@pytest.mark.parametrize("example", ["master", "worker", "replicad"])
def test_the_packaged_example_lists_no_nodes(example: str) -> None:
    text = (ROOT / f"packaging/examples/{example}.yaml").read_text()
    assert filters.node_names(text) == []
    assert filters.node_names(text.replace("PUT-THE-LINE", "AcYA")) == ["node-1", "node-2", "node-3"]


def test_an_invalid_config_lists_no_nodes() -> None:
    assert filters.node_names("") == []
    assert filters.node_names("- nodes") == []


def test_a_certificate_has_addresses_as_addresses_and_each_name_once() -> None:
    assert filters.alternative_names(["log-1", "Log-1", "192.0.2.1", "[2001:db8::1]", "log-1.example.org"]) == [
        "DNS:log-1",
        "IP:192.0.2.1",
        "IP:2001:db8::1",
        "DNS:log-1.example.org",
    ]


def test_every_variable_of_the_role_has_a_default_and_is_documented() -> None:
    specification = yaml.safe_load((ROLE / "meta/argument_specs.yml").read_text())["argument_specs"]["main"]["options"]
    defaults = yaml.safe_load((ROLE / "defaults/main.yml").read_text())
    assert set(specification) == set(defaults) - {"ansible_pipelining"}
    for name, option in specification.items():
        assert option["description"]
        if "default" in option:
            assert option["default"] == defaults[name], name


def test_a_joining_or_leaving_node_has_no_vote(tmp_path: Path) -> None:
    know(tmp_path, "log-2", public_key="log-2+1+A", stage="joining")
    know(tmp_path, "log-3", public_key="log-3+1+A", stage="leaving", left_at=5)
    found = peers(tmp_path, log_2={"replicad_voter": True})
    assert [each.get("voter") for each in filters.config_entries(found)] == [None, False, False]
    assert [each["stage"] for each in found] == ["", "joining", "leaving"]


def test_removed_node_is_not_a_peer_and_its_keys_are_valid_until_its_removal(tmp_path: Path) -> None:
    know(tmp_path, "log-2", public_key="log-2+1+A", former_keys=[])
    former = [{"public_key": "log-3+1+A", "until": 7}]
    know(tmp_path, "log-3", public_key="log-3+2+B", former_keys=former, stage="left", left_at=90)
    assert [each["name"] for each in peers(tmp_path)] == ["log-1", "log-2"]
    keys = [{"public_key": "log-3+2+B", "until": 90}, *former]
    assert filters.removed_nodes(tmp_path) == [{"name": "log-3", "keys": keys}]


def test_a_node_that_returns_with_a_new_key_keeps_the_old_one_until_its_removal() -> None:
    left = {"public_key": "log-3+1+A", "former_keys": [], "stage": "left", "left_at": 90}
    back = EVENTS["joining"](left, "log-3+2+B")
    assert back["former_keys"] == [{"public_key": "log-3+1+A", "until": 90}]
    assert (back["public_key"], back["stage"]) == ("log-3+2+B", "joining")
    assert EVENTS["joining"](left, "log-3+1+A")["former_keys"] == []
    # One that broke off, was never a node, and lost its disk has signed nothing.
    begun = {"public_key": "log-3+1+A", "former_keys": [], "stage": "joining"}
    assert EVENTS["joining"](begun, "log-3+2+B")["former_keys"] == []


def test_a_node_is_marked_as_rotating_until_the_old_key_is_retired() -> None:
    known = {"public_key": "log-3+1+A", "former_keys": [], "rotating": True}
    begun = EVENTS["prepare"](
        known, {"public_key": "log-3+2+B", "former_keys": [{"public_key": "log-3+1+A", "until": None}]}
    )
    assert begun == {"public_key": "log-3+2+B", "former_keys": [{"public_key": "log-3+1+A"}], "rotating": True}
    ended = {"public_key": "log-3+2+B", "former_keys": [{"public_key": "log-3+1+A", "until": 0}]}
    assert EVENTS["retire"](begun, ended) == ended


@pytest.mark.parametrize(
    ("key", "next_key", "next_certificate", "possible"),
    [
        (None, None, None, []),
        ("old", None, None, ["trust"]),
        ("old", "new", None, ["trust"]),
        ("old", "new", "c", ["trust", "issue"]),
        ("new", "new", "c", ["issue", "drop"]),
    ],
)
def test_a_new_ca_is_trusted_before_it_issues_and_issues_before_the_old_one_is_dropped(
    key: str | None, next_key: str | None, next_certificate: str | None, possible: list[str]
) -> None:
    stage = plugin("filter.pki").stage
    files = {"ca.key": key, "ca-next.key": next_key, "ca-next.crt": next_certificate}
    assert stage({name: text for name, text in files.items() if text})["possible"] == possible


def test_a_lost_key_is_valid_up_to_the_end_of_the_backup() -> None:
    known = {"public_key": "log-3+2+B", "former_keys": [{"public_key": "log-3+1+A", "until": 7}]}
    lost = EVENTS["restored"](known, "log-3+3+C")
    assert lost["former_keys"] == [{"public_key": "log-3+2+B"}, {"public_key": "log-3+1+A", "until": 7}]
    assert [each["until"] for each in EVENTS["keys_end"](lost, 90)["former_keys"]] == [90, 7]
    assert lost["public_key"] == "log-3+3+C"


def test_the_addresses_from_which_a_node_calls_are_known_while_it_is_down(tmp_path: Path) -> None:
    know(tmp_path, "log-2", public_key="log-2+1+A", source_addresses=["198.51.100.7"])
    assert [each["source_addresses"] for each in peers(tmp_path)] == [[], ["198.51.100.7"], []]


def test_a_wait_that_failed_names_the_addresses_that_a_firewall_refused() -> None:
    # As nft 1.0.6 and 1.1.3 print such sets.
    tables = [
        {"replicad_wait_host": "log-1", "stdout": "set refused4 {\n size 100\n timeout 1h\n}"},
        {"replicad_wait_host": "log-2", "stdout": "elements = { 10.77.0.1 expires 59m57s240ms, 10.77.0.9 expires 3s }"},
        {"replicad_wait_host": "log-3", "stdout": "elements = { fd77::1 timeout 1h expires 59m59s324ms }"},
        {"replicad_wait_host": "log-4", "unreachable": True},
    ]
    assert filters.firewall_hint(tables, 50152) == (
        "replicad-firewall.service blocked traffic to port 50152: on log-2 from 10.77.0.1, 10.77.0.9; on log-3"
        " from fd77::1. If one of these addresses belongs to a node, add it to replicad_node_networks and run the same"
        " playbook again"
    )
    assert filters.firewall_hint(tables[:1], 50152).startswith(
        "Check that the nodes can reach each other on port 50152"
    )


def test_the_leading_host_is_the_first_other_one_that_may_be_elected() -> None:
    hostvars = {"log-1": {}, "log-2": {"replicad_priority": 0}, "log-3": {}}
    assert [filters.leading_host(GROUPS, hostvars, without) for without in ("log-3", "log-1")] == ["log-1", "log-3"]
    assert filters.leading_host(GROUPS, hostvars | {"log-3": {"replicad_voter": "no"}}, "log-1") == "log-2"


def test_a_rolling_change_ends_with_the_group_master() -> None:
    assert filters.rolling_order(GROUPS, "log-2") == ["log-3", "log-1"]
    assert filters.rolling_order({"replicad_master": ["log-1"]}, "log-1") == ["!all"]


def test_only_addresses_that_refuse_a_connection_are_unreachable() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        open_address, closed_address = (f"127.0.0.1:{each.getsockname()[1]}" for each in (server, closed))
        assert filters.unreachable([open_address, closed_address]) == [closed_address]
    assert filters.unreachable([]) == []
