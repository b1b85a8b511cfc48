"""Tests for package selection and supported-platform checks in the Ansible roles."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.unit.ansible.collection import plugin

NODE = dict.fromkeys(("replicad-runtime", "replicad", "replicad-cli"), "0.9.0-1")
DEB = b"!<arch>\n" + b"%-48s%-10d`\nodd\n" % (b"member", 3) * 3
WITH_ARCHIVER = ["replicad", "replicad_archivers"]


@pytest.fixture
def debs(tmp_path: Path) -> Path:
    for name in ("replicad", "replicad-cli", "replicad-gateway"):
        (tmp_path / f"{name}_0.9.0-2_all.deb").write_bytes(DEB)
    for name in ("replicad-runtime", "replicad-archive"):
        (tmp_path / f"{name}_0.9.0-2_amd64.deb").write_bytes(DEB)
    return tmp_path


def plan(deb_dir: Path | str, versions: dict[str, str], **changes: Any) -> dict[str, Any]:
    """Return the plan for a node. ``changes`` override the filter's arguments and the host's properties."""
    defaults = {"groups": ["replicad"], "version": "", "state": "present", "any_system": False}
    arguments = {name: changes.pop(name, default) for name, default in defaults.items()}
    host = {
        "versions": versions,
        "unpacked": list(versions),
        "held": [],
        "architecture": "amd64",
        "system_problem": "",
    }
    return dict(plugin("filter.packages").package_plan(host | changes, deb_dir=str(deb_dir), **arguments))


def copied(result: dict[str, Any]) -> set[str]:
    assert result["problem"] == ""
    return {Path(file).name.split("_")[0] for file in result["files"]}


def test_each_host_gets_its_own_architecture(debs: Path) -> None:
    assert "make deb ARCHS=arm64" in plan(debs, {}, architecture="arm64")["problem"]
    (debs / "replicad-runtime_0.9.0-2_arm64.deb").write_bytes(DEB)
    for architecture in ("amd64", "arm64"):
        result = plan(debs, {}, architecture=architecture)
        assert copied(result) == set(NODE)
        assert result["files"][0].endswith(f"_{architecture}.deb")


def test_truncated_files_are_rejected(debs: Path) -> None:
    for size in range(len(DEB) - 1):
        (debs / "replicad_0.9.0-2_all.deb").write_bytes(DEB[:size])
        assert "is incomplete" in plan(debs, {})["problem"]


def test_held_packages_block_only_an_upgrade(debs: Path) -> None:
    assert copied(plan(debs, NODE, held=["replicad"])) == set()
    assert "apt-mark unhold replicad`" in plan(debs, NODE, held=["replicad"], state="latest")["problem"]


def test_mixed_versions_in_the_directory_are_rejected(debs: Path) -> None:
    (debs / "replicad_0.6.0_all.deb").write_bytes(DEB)
    assert "contains versions 0.6.0, 0.9.0-2" in plan(debs, {})["problem"]


def test_deploy_never_upgrades_a_node(debs: Path) -> None:
    assert copied(plan(debs, NODE)) == set()
    assert "Run replicad.cluster.upgrade" in plan(debs, NODE, groups=WITH_ARCHIVER)["problem"]


def test_an_added_package_gets_the_installed_version(debs: Path) -> None:
    assert "replicad-archive=0.9.0-1" in plan("", NODE, groups=WITH_ARCHIVER, version="0.9.0-2")["names"]
    assert copied(plan(debs, dict.fromkeys(NODE, "0.9.0-2"), groups=WITH_ARCHIVER)) == {"replicad-archive"}


def test_upgrade_includes_packages_that_were_installed_by_hand(debs: Path) -> None:
    versions = NODE | {"replicad-gateway": "0.9.0-1"}
    assert copied(plan(debs, versions, state="latest")) == set(versions)


@pytest.mark.parametrize(("version", "problem"), [("0.6.0", "only 0.9 or later"), ("0.9.0", "as in 0.9.0-1")])
def test_unusable_versions_are_rejected(version: str, problem: str) -> None:
    assert problem in plan("", NODE, state="latest", version=version)["problem"]


def test_only_an_installation_needs_packages_and_a_supported_system(debs: Path) -> None:
    assert "replicad_any_system" in plan(debs, {}, system_problem="unsupported")["problem"]
    assert copied(plan(debs, {}, system_problem="unsupported", any_system=True)) == set(NODE)
    assert copied(plan("/nonexistent", NODE, system_problem="unsupported")) == set()
    assert copied(plan(debs, {}, system_problem="unsupported", groups=["replicad_scrapers"], state="latest")) == set()


@pytest.mark.parametrize(
    ("os_release", "architecture", "is_supported"),
    [
        ('ID=ubuntu\nID_LIKE=debian\nVERSION_ID="22.04"', "arm64", True),
        ('ID=ubuntu\nVERSION_ID="26.04"', "amd64", True),
        ('ID=ubuntu\nVERSION_ID="20.04"', "amd64", False),
        ('ID=debian\nVERSION_ID="11"', "amd64", True),
        ('ID=debian\nVERSION_ID="9"', "amd64", False),
        ('ID=debian\nVERSION_ID="12"', "armhf", False),
        ("ID=debian", "amd64", True),
        ('ID="rhel"\nVERSION_ID="9.4"', "", False),
        ("", "", False),
    ],
)
def test_supported_systems(tmp_path: Path, os_release: str, architecture: str, is_supported: bool) -> None:
    (tmp_path / "run/systemd/system").mkdir(parents=True)
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/os-release").write_text(os_release)
    host = plugin("module_utils.host").Host(root=tmp_path)
    assert (plugin("module_utils.system").system_problem(host, architecture) == "") == is_supported
