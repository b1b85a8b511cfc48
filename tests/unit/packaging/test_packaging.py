"""Check that values duplicated in the packaging files match the code."""

import ast
import importlib
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from replicad import __version__
from replicad.errors import ExitCode

PACKAGING = Path(__file__).parents[3] / "packaging"
UNIT = (PACKAGING / "systemd/replicad.service").read_text()
TEMPLATE = (PACKAGING / "systemd/replicad@.service").read_text()

#: A line of the unit that the template has otherwise, and how.
START = "ExecStart=/usr/bin/replicad --config /etc/replicad"
OTHERWISE = {
    f"{START}.yaml": f"{START}/%i.yaml",
    "Description=replicad, a replicated message log": "Description=replicad, a replicated message log: %i",
    "StateDirectory=replicad": "StateDirectory=replicad@%i",
    "LoadCredential=node.key:replicad.key": "LoadCredential=node.key:replicad@%i.key",
    "LoadCredential=tls.key:replicad.tls.key": "LoadCredential=tls.key:replicad@%i.tls.key",
    "EnvironmentFile=-/etc/replicad/node.env": "EnvironmentFile=-/etc/replicad/%i.env",
}


def directives(unit: str) -> list[str]:
    return [line for line in unit.splitlines() if line and not line.startswith("#")]


def test_the_template_unit_differs_from_the_plain_unit_only_in_names() -> None:
    assert set(OTHERWISE) <= set(directives(UNIT))
    assert directives(TEMPLATE) == [OTHERWISE.get(line, line) for line in directives(UNIT)]


def test_a_make_target_runs_each_directory_of_tests() -> None:
    root = PACKAGING.parent
    quick = tomllib.loads((root / "pyproject.toml").read_text())["tool"]["pytest"]["ini_options"]["testpaths"]
    others = re.findall(r"^\t\$\(PY\) \$\(PYTEST\) .*?(tests/[\w/]+) ", (root / "Makefile").read_text(), re.MULTILINE)
    files_by_suite = {suite: set(root.glob(f"{suite}/**/test_*.py")) for suite in (*quick, *others)}
    assert all(files_by_suite.values())
    assert set().union(*files_by_suite.values()) == set(root.glob("tests/**/test_*.py"))


def test_the_gateway_has_the_sandbox_of_the_nodes() -> None:
    gateway = (PACKAGING / "systemd/replicad-gateway.service").read_text()
    assert gateway.split("# Sandbox")[1] == UNIT.split("# Sandbox")[1]


def test_systemd_never_gives_up_restarting_a_service() -> None:
    units = {file.name: file.read_text() for file in PACKAGING.glob("systemd/*.service")}
    restarted = [name for name, text in units.items() if "\nRestart=" in text]
    assert "replicad.service" in restarted
    assert [name for name in restarted if "\nStartLimitIntervalSec=0\n" not in units[name]] == []


def test_exits_that_need_an_operator_are_not_restarted() -> None:
    assert f"RestartPreventExitStatus={ExitCode.USAGE} {ExitCode.CONFIG}" in directives(UNIT)


def test_the_no_mounts_drop_in_resets_every_setting_that_needs_mounts() -> None:
    """Each of these settings makes systemd mount something before it runs the daemon."""
    needs_mounts = r"(PrivateDevices|PrivateTmp|PrivateMounts|PrivateIPC|ProcSubset|Protect(?!Clock|Hostname)\w+)="
    readme = (PACKAGING / "debian/replicad.README.Debian").read_text()
    drop_in = readme.partition("status=226/NAMESPACE")[2]
    assert {match[1] for match in re.finditer(rf"^{needs_mounts}", UNIT, re.M)} == {
        match[1] for match in re.finditer(rf"^ +{needs_mounts}", drop_in, re.M)
    }


def test_the_package_has_the_project_version() -> None:
    newest = re.match(r"replicad \((.+?)-[0-9]+\) ", (PACKAGING / "debian/changelog").read_text())
    assert newest is not None
    assert newest[1] == __version__


def test_the_ansible_collection_has_the_project_version() -> None:
    galaxy = yaml.safe_load((PACKAGING.parent / "ansible/galaxy.yml").read_text())
    assert galaxy["version"] == __version__


def pins(name: str) -> set[tuple[str, str]]:
    lines = re.findall(r"(?m)^(\S+)==([^\s;]+)", (PACKAGING.parent / f"requirements/{name}.txt").read_text())
    return {(canonicalize_name(package), version) for package, version in lines}


def test_packages_bundle_every_dependency_in_the_tested_version() -> None:
    project = tomllib.loads((PACKAGING.parent / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    main = project["dependencies"] + extras["server"] + extras["gateway"]
    for lock, lines in (("main", main), ("archive", extras["archive"])):
        bundled = pins(f"runtime/{lock}")
        assert bundled <= pins("dev"), "run packaging/runtime/lock.sh"
        assert {canonicalize_name(Requirement(line).name) for line in lines} - {"replicad"} <= set(dict(bundled))


def test_container_build_sees_the_same_sources() -> None:
    [sources] = re.findall(r"sources=\((.*)\)", (PACKAGING / "build-deb.sh").read_text())
    assert re.findall("!/(.*)", (PACKAGING.parent / ".dockerignore").read_text()) == sources.split()


def test_new_revision_prepends_a_changelog_entry(tmp_path: Path) -> None:
    shutil.copytree(PACKAGING / "debian", tmp_path / "debian")
    changelog = tmp_path / "debian/changelog"
    previous = "replicad (1.2.0-9) unstable; urgency=medium\n"
    changelog.write_text(previous)
    subprocess.run([shutil.copy(PACKAGING / "new-revision.sh", tmp_path), "Update OpenSSL."], check=True)
    assert changelog.read_text().startswith("replicad (1.2.0-10) unstable; urgency=medium\n\n  * Update OpenSSL.\n")
    assert changelog.read_text().endswith(f" +0000\n\n{previous}")


@pytest.mark.parametrize("unit", ["replicad", "replicad@", "replicad-gateway"])
def test_each_daemon_has_a_memory_limit_and_restarts(unit: str) -> None:
    lines = (PACKAGING / f"systemd/{unit}.service").read_text().splitlines()
    assert {"MemoryMax=50%", "MemorySwapMax=0", "Restart=on-failure"} <= set(lines)


def test_this_python_provides_every_system_call_that_the_product_uses() -> None:
    """conda-forge's builds, which the packages and `make test-portability` use, omit calls such as os.memfd_create."""
    modules = ["errno", "fcntl", "mmap", "os", "resource", "select", "signal", "socket", "time"]
    missing = set()
    for file in PACKAGING.parent.glob("replicad/**/*.py"):
        source = file.read_text()
        imported = {name: importlib.import_module(name) for name in modules if f"\nimport {name}\n" in source}
        for node in ast.walk(ast.parse(source if imported else "")):
            match node:
                case ast.Attribute(ast.Name(name), attr) if name in imported and not hasattr(imported[name], attr):
                    missing.add(f"{file.name}: {name}.{attr}")
    assert missing == set()
