"""Tests that an auditor host's policy and settings change only on request."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.programs import ROOT
from tests.unit.ansible.collection import plugin

module = plugin("modules.auditor")


def apply(host: Any, **changes: Any) -> Any:
    options = {"addresses": ["n1:1"], "policy": "old\n", "keep": "400d", "erased": "", "accept": []}
    return module.auditor(host, **options | changes)


@pytest.fixture
def host(tmp_path: Path) -> Any:
    host = plugin("module_utils.host").Host(root=tmp_path)
    for name in (module.SETTINGS, module.POLICY, module.STATE):
        host.path(name).parent.mkdir(parents=True)
    host.path(module.SETTINGS).write_text((ROOT / "packaging/systemd/replicad-checkpoint.default").read_text())
    assert apply(host) == {"changed": True, "notes": []}
    host.path(module.STATE).write_text("saved")
    return host


def test_second_run_changes_nothing(host: Any) -> None:
    assert "\nREPLICAD_KEEP=400d\n" in host.text(module.SETTINGS)
    assert apply(host) == {"changed": False, "notes": []}


@pytest.mark.parametrize(("name", "value"), [("policy", "new\n"), ("keep", "1d"), ("erased", "1")])
def test_each_change_requires_its_own_acceptance(host: Any, name: str, value: str) -> None:
    change = {name: value}
    refused = apply(host, **change, accept=list({"policy", "keep", "erased"} - {name}))
    assert not refused["changed"]
    assert f"replicad_auditor_accept={name}" in refused["notes"][0]
    assert apply(host, **change, accept=[name])["changed"]
    assert apply(host, **change) == {"changed": False, "notes": []}
    assert host.text(module.STATE) == "saved"


def test_replaced_policy_is_kept(host: Any) -> None:
    apply(host, policy="new\n", accept=["policy"])
    assert sorted(file.read_text() for file in host.path(module.POLICY).parent.iterdir()) == ["new\n", "old\n"]


def test_missing_policy_does_not_make_the_host_new(host: Any) -> None:
    host.path(module.POLICY).unlink()
    assert not apply(host, keep="1d")["changed"]


def test_manual_edits_survive_new_addresses(host: Any) -> None:
    edited = host.text(module.SETTINGS) + 'REPLICAD_KEEP="7y"\nREPLICAD_ERASED=2\n'
    host.path(module.SETTINGS).write_text(edited)
    assert len(apply(host, addresses=["n2:1"])["notes"]) == 1
    assert host.text(module.SETTINGS) == edited.replace("n1:1", "n2:1")
