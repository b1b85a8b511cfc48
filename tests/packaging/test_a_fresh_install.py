"""Tests for freshly installed packages, before any configuration."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from replicad.client import Client
from tests.packaging.cluster import PYTHON
from tests.packaging.lab import Host, properties
from tests.packaging.user import native_debs
from tests.support.nodes import TOKEN, running_cluster
from tests.support.waiting import PATIENCE_S

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(300)]

ROOT = Path(__file__).parents[2]
IMPORT_ALL = (
    "import importlib, pkgutil, replicad;"
    "names = [found.name for found in pkgutil.walk_packages(replicad.__path__, 'replicad.')];"
    "names = [name for name in names if not name.endswith('__main__')];"
    # Spark, pySigma and pytest are not bundled.
    "optional = ('replicad.archive.spark', 'replicad.rules.conversion', 'replicad.testing');"
    "[importlib.import_module(name) for name in names if name not in optional];"
    "print(*names)"
)


def test_the_installation_starts_nothing_and_prints_the_next_step(fresh: Host) -> None:
    said = (fresh.directory / "install.log").read_text()
    for name in ("replicad", "replicad-gateway", "replicad-archive"):
        unit = properties(fresh, name)
        assert (unit["ActiveState"], unit["UnitFileState"], unit["Result"]) == ("inactive", "disabled", "success")
        assert f"{name} is not started" in said
    assert "replicad-cli bundle install" in said
    assert fresh.output("systemctl is-system-running; true") == "running"


def test_every_module_is_installed_and_imports_on_a_bare_host(fresh: Host) -> None:
    files = [file.relative_to(ROOT).with_suffix("") for file in (ROOT / "replicad").rglob("*.py")]
    modules = {".".join(file.parts).removesuffix(".__init__") for file in files if file.name != "__main__"}
    assert set(fresh.output(f'cd / && {PYTHON} -c "{IMPORT_ALL}"').split()) == modules - {"replicad"}


def test_node_packages_total_at_most_80_mb() -> None:
    assert sum(deb.stat().st_size for deb in native_debs() if "archive" not in deb.name) <= 80_000_000


def test_sbom_and_licenses_cover_the_bundled_components(fresh: Host) -> None:
    versions: dict[str, str] = {}
    for package in ("replicad-runtime", "replicad-archive"):
        directory = fresh.root / "usr/share" / package
        components = json.loads((directory / "sbom.cdx.json").read_text())["components"]
        versions |= {component["name"]: component["version"] for component in components}
        licensed = {path.name for path in (directory / "licenses").iterdir()}
        assert licensed == {component["name"] for component in components} - {"libsqlite"}
    locks = "".join((ROOT / f"requirements/runtime/{name}.txt").read_text() for name in ("main", "archive"))
    assert set(re.findall(r"(?m)^(\S+)==(\S+)", locks)) < set(versions.items())
    code = "import sqlite3, ssl, sys; print(sys.version, ssl.OPENSSL_VERSION, sqlite3.sqlite_version)"
    reported = fresh.output(f"{PYTHON} -c '{code}'").split()
    assert {versions["python"], versions["openssl"], versions["libsqlite"]} <= set(reported)


def test_each_commit_calls_fdatasync_once(fresh: Host, tmp_path: Path) -> None:
    """On a journaled file system, fsync would flush the disk a second time to store the file's timestamp."""
    posts = 100
    trace = tmp_path / "trace"
    strace = ("strace", "--daemonize", "--follow-forks", "--decode-fds", "--trace=fsync,fdatasync", f"--output={trace}")
    node = (*strace, f"{fresh.root}{PYTHON}", "-IB", "-m", "replicad")
    with (
        running_cluster(tmp_path / "cluster", nodes=1, command=node) as cluster,
        Client(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client,
    ):
        for _ in range(posts):
            client.post("durable")
    calls = re.findall(r"(\w+)\(\d+<\S+/log.db-wal>", trace.read_text())
    assert posts <= calls.count("fdatasync") < 1.5 * posts
    assert calls.count("fsync") < 5  # only while the log is being created


def test_sqlite_connections_are_thread_safe(fresh: Host) -> None:
    code = (
        "import ctypes, sqlite3; library = ctypes.CDLL('libsqlite3.so.0'); handle = ctypes.c_void_p();"
        "library.sqlite3_open(b':memory:', ctypes.byref(handle)); print(bool(library.sqlite3_db_mutex(handle)))"
    )
    assert fresh.output(f'{PYTHON} -c "{code}"') == "True"


def test_commands_ignore_user_installed_modules(fresh: Host) -> None:
    site = fresh.output(f"{PYTHON} -m site --user-site; true")
    fresh.ssh(f"mkdir -p {site} && echo 'raise ImportError' | tee {site}/click.py {site}/yaml.py")
    try:
        for program in ("replicad", "replicad-cli"):
            fresh.ssh(f"PYTHONPATH={site} {program} --version")
    finally:
        fresh.ssh(f"rm -r {site}")


def test_the_manual_examples_and_setup_page_are_installed(fresh: Host) -> None:
    fresh.ssh(
        "cd /usr/share/man && test -s man8/replicad.8.gz -a -s man5/replicad.yaml.5.gz -a -s man1/replicad-cli.1.gz"
    )
    fresh.ssh(
        "cd /usr/share && test -s man/man8/replicad-gateway.8.gz -a -s doc/replicad-gateway/docs/operate/gateway.md"
    )
    for example in (ROOT / "packaging/examples").iterdir():
        there = fresh.ssh(f"cat /usr/share/doc/replicad/examples/{example.name}").stdout
        assert there == example.read_text()
    for file in (ROOT / "packaging/monitoring").iterdir():
        assert fresh.ssh(f"cat /usr/share/replicad/{file.name}").stdout == file.read_text()
    for page in (
        "README.md",
        "docs/reference/semantics.md",
        "docs/operate/disk-space.md",
    ):  # under names by which they are linked
        fresh.ssh(f"test -s /usr/share/doc/replicad/{page}")
    named = re.search(r"/usr/share/doc/\S+\.gz", (fresh.directory / "install.log").read_text())
    assert named is not None
    assert fresh.ssh(f"zcat {named[0]}").stdout == (ROOT / "packaging/debian/replicad.README.Debian").read_text()


def test_example_config_fails_fast_with_one_line_error(fresh: Host) -> None:
    assert fresh.ssh("systemctl start replicad", check=False).returncode != 0
    unit = properties(fresh, "replicad")
    assert (unit["ActiveState"], unit["ExecMainStatus"], unit["NRestarts"]) == ("failed", "3", "0")
    lines = fresh.output("journalctl --boot --output=cat SYSLOG_IDENTIFIER=replicad").splitlines()
    assert len(lines) == 1, lines
    assert "/etc/replicad.yaml" in lines[0]
    assert "replicad-cli keys generate NODE" in lines[0]
    assert lines[0] in fresh.output("systemctl status --full --lines=20 replicad; true")


def test_a_start_adds_the_ports_of_the_node_to_the_reserved_ones(fresh: Host) -> None:
    reserved = "/proc/sys/net/ipv4/ip_local_reserved_ports"
    for before, after in (("", "50052,50152"), ("40000-40009,50052", "40000-40009,50052,50152")):
        assert fresh.output(f"echo {before} >{reserved}; systemctl start replicad; cat {reserved}") == after


def test_a_start_runs_the_unit_that_limits_read_ahead(fresh: Host) -> None:
    """A container has no disk of its own, so test_read_ahead.py checks the effect."""
    directory = "/run/systemd/system/replicad-read-ahead.service.d"
    settings = r"[Unit]\nConditionVirtualization=\n[Service]\nEnvironment=DATA_DIRS=/run/replicad*\n"
    fresh.ssh(f"mkdir {directory}; printf '{settings}' >{directory}/test.conf; systemctl daemon-reload")
    shown = fresh.output("systemctl start replicad; systemctl show replicad-read-ahead -p ConditionResult -p Result")
    fresh.ssh(f"rm -r {directory}; systemctl daemon-reload")
    assert set(shown.split()) == {"ConditionResult=yes", "Result=success"}


def test_the_units_are_valid_and_their_exposure_is_low(fresh: Host) -> None:
    units = ("replicad.service", "replicad@x.service", "replicad-gateway.service")
    verified = fresh.ssh(f"systemd-analyze verify {' '.join(units)} /lib/systemd/system/replicad-archive*", check=False)
    # There is no `man` on the host to show the pages that the units name.
    assert [line for line in verified.stderr.splitlines() if "Command 'man " not in line] == []
    for unit in units:
        # --threshold would need systemd 250.
        exposure = re.search(r"exposure level for \S+ ([0-9.]+)", fresh.output(f"systemd-analyze security {unit}"))
        assert exposure is not None
        assert float(exposure[1]) <= 1.5


def test_the_daemon_has_its_own_unprivileged_user(fresh: Host) -> None:
    name, _, uid, _, _, home, shell = fresh.output("getent passwd replicad").split(":")
    assert (name, home, shell) == ("replicad", "/var/lib/replicad", "/usr/sbin/nologin")
    assert int(uid) < 1000


@pytest.mark.parametrize(
    "path",
    [
        "/usr/share/bash-completion/completions/replicad-cli",
        "/usr/share/zsh/vendor-completions/_replicad-cli",
        "/usr/share/fish/vendor_completions.d/replicad-cli.fish",
    ],
)
def test_every_shell_has_completions(fresh: Host, path: str) -> None:
    assert "_REPLICAD_CLI_COMPLETE" in fresh.output(f"cat {path}")


def test_bash_completes_a_command(fresh: Host) -> None:
    words = "_REPLICAD_CLI_COMPLETE=bash_complete COMP_WORDS='replicad-cli sta' COMP_CWORD=1 replicad-cli"
    assert fresh.output(words) == "plain,status"
