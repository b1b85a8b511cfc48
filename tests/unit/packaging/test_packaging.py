"""Values that the packaging repeats agree with the code."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import yaml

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
    others = re.findall(r"^\t\$\(PY\) \$\(PYTEST\) .*?(tests/\w+) ", (root / "Makefile").read_text(), re.MULTILINE)
    directories = {"/".join(file.relative_to(root).parts[:2]) for file in root.glob("tests/**/test_*.py")}
    assert directories == {*quick, *others}


def test_the_gateway_has_the_sandbox_of_the_nodes() -> None:
    gateway = (PACKAGING / "systemd/replicad-gateway.service").read_text()
    assert gateway.split("# Sandbox")[1] == UNIT.split("# Sandbox")[1]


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
    newest = re.match(r"replicad \((.+?)\) ", (PACKAGING / "debian/changelog").read_text())
    assert newest is not None
    assert newest[1] == __version__


def test_the_ansible_collection_has_the_project_version() -> None:
    galaxy = yaml.safe_load((PACKAGING.parent / "ansible/galaxy.yml").read_text())
    assert galaxy["version"] == __version__


@pytest.mark.parametrize("module", ["replicad", "replicad.cli"])
def test_packaged_commands_import_no_modules_from_the_user_environment(module: str, tmp_path: Path) -> None:
    (tmp_path / "click.py").write_text("raise ImportError('an old click')")
    (tmp_path / "yaml.py").write_text("raise ImportError('an old yaml')")
    shebang = re.search(r"--shebang='/usr/bin/python3 (.+)'", (PACKAGING / "debian/rules").read_text())
    options = shebang[1].split() if shebang else []
    code = (
        f"import sys, runpy; sys.path.append({str(PACKAGING.parent)!r}); runpy.run_module({module!r}, None, '__main__')"
    )
    ran = subprocess.run(
        [sys.executable, *options, "-c", code, "--version"],
        env=os.environ | {"PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (ran.returncode, ran.stderr) == (0, "")
    assert __version__ in ran.stdout


def test_tests_in_the_package_build_need_only_build_dependencies() -> None:
    """A failed import fails the build, and hypothesis is not a build dependency."""
    rules = (PACKAGING / "debian/rules").read_text()
    places = [PACKAGING.parent / place for place in re.findall(r"\{dir\}/(\S+)", rules)]
    modules = [module for place in places for module in ([place] if place.is_file() else place.rglob("*.py"))]
    assert len(modules) > 20
    assert [
        module.name for module in modules if re.search(r"^(from|import) hypothesis", module.read_text(), re.M)
    ] == []


@pytest.mark.parametrize("unit", ["replicad", "replicad@", "replicad-gateway"])
def test_each_daemon_has_a_memory_limit_and_restarts(unit: str) -> None:
    lines = (PACKAGING / f"systemd/{unit}.service").read_text().splitlines()
    assert {"MemoryMax=50%", "MemorySwapMax=0", "Restart=on-failure"} <= set(lines)
