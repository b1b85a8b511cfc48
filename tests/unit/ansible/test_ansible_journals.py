"""Tests for assigning principals and gateways to hosts that ship their journals."""

from __future__ import annotations

from pathlib import Path

from replicad.config.values import is_name
from tests.support.programs import ROOT
from tests.unit.ansible.collection import plugin

FILTERS = plugin("filter.journals").FilterModule().filters() | plugin("filter.nodes").FilterModule().filters()


def test_each_host_gets_a_valid_name_of_its_own() -> None:
    hosts = ["web-1", "Web-1", "2001:db8::1", "a/../b", "x" * 99, "x" * 100]
    names = list(map(plugin("filter.journals").journal_name, hosts))
    assert (names[0], len(set(names)), all(map(is_name, names))) == ("journal-web-1", len(hosts), True)


def test_only_hosts_of_the_group_that_have_a_token_may_write(tmp_path: Path) -> None:
    (tmp_path / "journals").mkdir()
    for host in ("web-1", "removed"):
        Path(FILTERS["journal_token_file"](host, tmp_path)).write_text(f"rpcd_{'a' * 43}\n")
    found = FILTERS["journal_principals"](["new", "web-1"], {"web-1": {}}, tmp_path)
    unrestricted = {"name": "journal-web-1", "roles": ["writer"], "file": f"{tmp_path}/journals/journal-web-1.token"}
    assert found == [unrestricted | {"streams": ["journal"]}]
    for off in (False, "false"):
        assert FILTERS["journal_principals"](["web-1"], {"web-1": {"replicad_journal_stream": off}}, tmp_path) == [
            unrestricted
        ]
    limited = FILTERS["journal_principals"](["web-1"], {"web-1": {"replicad_journal_stream": "web"}}, tmp_path)
    assert limited == [found[0] | {"streams": ["web"]}]
    for value, exemption in (("yes", {"unrestrained": True}), ("false", {})):  # as in an INI inventory
        hostvars = {"web-1": {"replicad_journal_unrestrained": value}}
        assert FILTERS["journal_principals"](["web-1"], hostvars, tmp_path) == [found[0] | exemption]
    hostvars = {"web-1": {"replicad_journal_intermittent": "yes"}}
    assert FILTERS["journal_principals"](["web-1"], hostvars, tmp_path) == [found[0] | {"intermittent": True}]


def test_manual_recipe_uses_the_drop_in_that_molecule_tests() -> None:
    drop_in = (ROOT / "ansible/roles/replicad_journal/files/replicad.conf").read_text()
    assert drop_in in (ROOT / "docs/use/sources.md").read_text()


def test_only_gateways_on_the_network_with_a_certificate_of_the_cluster_are_used() -> None:
    hostvars = {
        "a": {"ansible_host": "2001:db8::1", "replicad_gateway_port": 9443},
        "b": {},
        "own": {"replicad_gateway_tls_certificate": "public.crt"},
        "plain": {"replicad_gateway_plain_http": "yes"},
        "local": {"replicad_gateway_listen_address": "127.0.0.1"},
    }
    assert FILTERS["gateways"]({"replicad_gateways": list(hostvars)}, hostvars) == ["[2001:db8::1]:9443", "b:8443"]
