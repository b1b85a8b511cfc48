"""Tests for upgrading, reinstalling, removing and purging the packages. Each test builds on the previous one."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.packaging.cluster import ADDRESSES, MASTER, NAMES, WORKERS, Instances, listed, post
from tests.packaging.conftest import BUILD
from tests.packaging.lab import properties
from tests.packaging.repository import Repository, repack

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(300)]

PACKAGES = "replicad replicad-cli"
NEXT = ".1"  # the suffix of the version that the tests upgrade to
APT = "DEBIAN_FRONTEND=noninteractive apt-get --yes"
MARK = "# changed by the operator\n"
GATEWAY = "replicad-gateway"


def pids(single: Instances) -> dict[str, int]:
    return {name: int(properties(single.host, single.unit(name))["MainPID"]) for name in NAMES}


def everything(single: Instances, name: str) -> list[str]:
    single.wait_for_master()
    return listed(single.host, name)


def test_nodes_keep_working_while_their_python_is_replaced(single: Instances) -> None:
    """An upgrade to another minor Python deletes the old library directory before it restarts the nodes."""
    units = " ".join(map(single.unit, NAMES))
    single.host.ssh(f"systemctl restart {units}")
    single.wait_for_master()
    before = pids(single)
    for pid in before.values():
        single.host.ssh(f"nsenter --target {pid} --mount mount -t tmpfs tmpfs /usr/lib/replicad")
    post(single.host, "without a library", w=3)
    address = ADDRESSES[single.wait_for_master()]
    assert "without a library" in single.host.output(f"replicad-cli list --address {address} 'libr* AND without'")
    assert pids(single) == before
    single.host.ssh(f"systemctl stop {units}")
    assert {properties(single.host, single.unit(name))["ExecMainStatus"] for name in NAMES} == {"0"}
    single.start()


def test_an_upgrade_restarts_only_running_services(single: Instances, repository: Repository, tmp_path: Path) -> None:
    single.host.ssh(f"systemctl stop {single.unit(WORKERS[1])} && printf %s '{MARK}' >>/etc/replicad.yaml")
    post(single.host, "before the upgrade", w=2)
    was, before = pids(single), everything(single, MASTER)
    single.host.ssh(f"echo REPLICAD_ADDRESS={ADDRESSES[MASTER]} >>/etc/default/{GATEWAY}; systemctl start {GATEWAY}")
    gateway_was = properties(single.host, GATEWAY)["MainPID"]
    unit_changed = f"/run/systemd/system/{single.unit(MASTER)}.d/changed.conf"
    single.host.write(unit_changed, "[Service]\nEnvironment=BY_THE_NEW_UNIT=1\n")  # and no daemon-reload of our own

    repository.publish(repack(BUILD / "deb", tmp_path / "next", suffix=NEXT))
    repository.add_to(single.host)
    single.host.ssh(f"{APT} upgrade")

    assert single.host.output("dpkg-query --show --showformat='${Version}' replicad").endswith(NEXT)
    now = pids(single)
    assert [name for name in NAMES if now[name] != was[name]] == [MASTER, WORKERS[0]]
    assert now[WORKERS[1]] == 0
    assert "BY_THE_NEW_UNIT=1" in single.host.output(f"tr '\\0' '\\n' </proc/{now[MASTER]}/environ").splitlines()
    assert properties(single.host, "replicad")["ActiveState"] == "inactive"
    assert properties(single.host, GATEWAY)["MainPID"] not in ("0", gateway_was)
    post(single.host, "after the upgrade", w=2)
    assert everything(single, MASTER) == [*before, "after the upgrade"]
    assert MARK in single.host.ssh("cat /etc/replicad.yaml").stdout


def test_a_reinstall_restarts_running_services_and_keeps_all_files(single: Instances) -> None:
    was, before = pids(single), everything(single, MASTER)
    single.host.ssh(f"{APT} install --reinstall {PACKAGES}")
    now = pids(single)
    assert now[MASTER] not in (0, was[MASTER])
    assert everything(single, MASTER) == before
    assert MARK in single.host.ssh("cat /etc/replicad.yaml").stdout


def test_an_upgrade_does_not_wait_for_a_majority(single: Instances) -> None:
    workers = " ".join(map(single.unit, WORKERS))
    single.host.ssh(f"systemctl stop {workers}")
    said = single.host.output(f"{APT} install --reinstall {PACKAGES}")
    assert "not ready yet" not in said
    assert properties(single.host, single.unit(MASTER))["ActiveState"] == "active"
    single.host.ssh(f"systemctl start {workers}")
    post(single.host, "after an upgrade without a majority", w=3)


def test_a_removal_stops_the_nodes_and_keeps_data_keys_and_configs(single: Instances) -> None:
    before = everything(single, MASTER)
    single.host.ssh(f"{APT} remove replicad")
    assert single.host.output("pgrep --uid replicad; true") == ""
    single.host.ssh(
        f"test -s /var/lib/replicad@{MASTER}/log.db -a -s /etc/replicad/{MASTER}.yaml -a -s /etc/replicad.yaml"
    )

    single.host.ssh(f"{APT} install {PACKAGES}")
    assert set(pids(single).values()) == {0}
    single.start()
    assert everything(single, MASTER) == before


def test_a_purge_removes_the_config_and_reports_the_irreplaceable_files_it_keeps(single: Instances) -> None:
    said = single.host.output(f"{APT} purge replicad")
    kept = [f"/var/lib/replicad@{name}" for name in NAMES]
    assert all(directory in said for directory in (*kept, "/etc/replicad"))
    assert "kept" in said
    single.host.ssh(" && ".join(f"test -s {directory}/log.db" for directory in kept))
    single.host.ssh("! test -e /etc/replicad.yaml && ! test -e /lib/systemd/system/replicad.service")
    assert single.host.output("systemctl list-units --plain --no-legend --state=running 'replicad@*'") == ""


def test_the_gateway_runs_without_the_daemons_package_until_it_is_removed(single: Instances) -> None:
    single.host.ssh(f"systemctl restart {GATEWAY} && curl --fail http://127.0.0.1:8080/livez")
    single.host.ssh(f"{APT} purge {GATEWAY}")
    assert single.host.output(f"pgrep --uid {GATEWAY}; ls /etc/default/{GATEWAY}; true") == ""


def test_a_purge_of_an_unused_installation_leaves_nothing_behind(single: Instances) -> None:
    single.host.ssh(f"{APT} purge replicad-archive")
    single.host.ssh("rm -r /etc/replicad /var/lib/replicad@*")
    single.host.ssh(f"{APT} install {PACKAGES}")
    assert "kept" not in single.host.output(f"{APT} purge replicad")
    left = "ls -d /etc/replicad* /var/lib/replicad* /lib/systemd/system/replicad* 2>/dev/null; true"
    cli_units = ("checkpoint", "heartbeat", "import", "rules")
    assert all(any(unit in path for unit in cli_units) for path in single.host.output(left).split())
    single.host.ssh(f"{APT} purge replicad-cli replicad-runtime && test ! -e /usr/lib/replicad")
    assert single.host.output(left) == ""
