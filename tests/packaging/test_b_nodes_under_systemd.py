"""Tests for three instances of the systemd template unit on one host."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from replicad.process.events import EVENTS
from tests.packaging.cluster import (
    ADDRESSES,
    MASTER,
    NAMES,
    WORKERS,
    Instances,
    listed,
    node_status,
    post,
    wait_for_index,
)
from tests.packaging.lab import properties
from tests.support.waiting import eventually_true

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(300)]

STOP_S = 10.0  # what the daemon promises
RESTART_S = 30.0  # RestartSec, a start, and a machine that boots other hosts meanwhile
WATCHDOG_S = 3


def state(single: Instances, name: str) -> str:
    return properties(single.host, single.unit(name))["ActiveState"]


def main_pid(single: Instances, name: str) -> int:
    return int(properties(single.host, single.unit(name))["MainPID"])


def restarted(single: Instances, name: str, *, was: int) -> int:
    """Wait until systemd has restarted the node with a pid other than ``was``."""

    def look() -> int:
        unit = properties(single.host, single.unit(name))
        pid = int(unit["MainPID"])
        return pid if unit["ActiveState"] == "active" and pid not in (0, was) else 0

    return eventually_true(look, within_s=RESTART_S, what=f"restart of {name}")


def moment(single: Instances) -> str:
    """Return the current second for journalctl --since. (With a cursor, systemd 252 omits the first match.)"""
    return single.host.output("date +@%s")


@contextmanager
def file_changed(single: Instances, path: str, text: str) -> Iterator[None]:
    """Replace the content of a file on the host temporarily."""
    was = single.host.ssh(f"cat {path}").stdout
    single.host.write(path, text)
    try:
        yield
    finally:
        single.host.write(path, was)


def test_a_post_at_w2_is_listed_from_a_worker(single: Instances) -> None:
    post(single.host, "on two disks", w=2)
    post(single.host, "on three disks", w=3)
    for name in NAMES:
        assert listed(single.host, name, at_least=3) == ["on two disks", "on three disks"]


def test_a_start_returns_without_a_majority_and_the_status_says_so(single: Instances) -> None:
    single.host.ssh(f"systemctl stop {' '.join(map(single.unit, NAMES))}")
    single.host.ssh(f"systemctl start {single.unit(MASTER)}")
    unit = properties(single.host, single.unit(MASTER))
    assert unit["ActiveState"] == "active"
    assert unit["StatusText"].startswith("worker waiting")

    single.host.ssh(f"systemctl start {single.unit(WORKERS[0])}")
    post(single.host, "with a majority", w=2)
    single.start()


def test_a_stopped_master_switches_over(single: Instances) -> None:
    master, since = single.wait_for_master(), moment(single)
    single.host.ssh(f"systemctl stop {single.unit(master)} && journalctl --sync")
    assert single.host.output(
        f"journalctl --quiet --unit {single.unit(master)} --since='{since}' EVENT=automatic_switchover"
    )
    post(single.host, "without the former master", w=2)
    single.start()


def test_the_journal_has_fields_to_search_by(single: Instances) -> None:
    (master, name), since = single.roles(), moment(single)
    single.host.ssh(f"systemctl restart {single.unit(name)}")
    post(single.host, "the worker follows again", w=3)

    def found(unit: str, *matches: str) -> list[dict[str, str]]:
        search = f"journalctl --unit {unit} --since='{since}' --output=json {' '.join(matches)}"
        return [json.loads(line) for line in single.host.output(search).splitlines()]

    def on_the_master() -> list[dict[str, str]]:
        lost = found(single.unit(master), f"MESSAGE_ID={EVENTS['peer_lost'].message_id}")
        follows = found(single.unit(master), f"PEER={name}", "EVENT=worker_replicating")
        return [*lost, follows[-1]] if lost and follows else []

    # what was within the same second as the restart may stand before
    *_, lost, follows = eventually_true(on_the_master, within_s=RESTART_S, what="the master's lines about its worker")
    assert (lost["EVENT"], lost["PEER"], lost["PRIORITY"]) == ("peer_lost", name, "4")
    assert (follows["PEER"], follows["PRIORITY"]) == (name, "6")
    assert follows["MESSAGE_ID"] == EVENTS["worker_replicating"].message_id
    *_, following = found(single.unit(name), "EVENT=following")
    assert (following["PEER"], int(following["EPOCH"]) > 0) == (master, True)
    assert found(single.unit(master), "--priority=err") == []


@pytest.mark.parametrize(("role", "line"), [(0, "master open, epoch "), (1, "worker following, epoch ")])
def test_systemctl_status_shows_the_daemons_status_line(single: Instances, role: int, line: str) -> None:
    status = f"systemctl status {single.unit(single.roles()[role])}"
    eventually_true(lambda: f'Status: "{line}' in single.host.output(status), within_s=RESTART_S, what=line)


@pytest.mark.parametrize("role", [0, 1], ids=["master", "worker"])
def test_a_node_restarts_after_kill_9_without_loss(single: Instances, role: int) -> None:
    name = single.roles()[role]
    post(single.host, f"before {name} dies", w=3)
    before = listed(single.host, name)
    pid = main_pid(single, name)
    single.host.ssh(f"kill -9 {pid}")
    restarted(single, name, was=pid)
    single.wait_for_master()
    assert listed(single.host, name)[: len(before)] == before
    post(single.host, f"after {name} died", w=3)


def test_search_works_in_the_sandbox_and_survives_killed_processes(single: Instances) -> None:
    host = single.host
    name = single.wait_for_master()
    pid = main_pid(single, name)
    address = f"--address {ADDRESSES[name]}"

    def index_and_count() -> int:
        host.ssh(f"seq --format 'needle %g' 200 | replicad-cli post {address} --lines")
        wait_for_index(host, name)
        return int(host.output(f"replicad-cli count {address} needle"))

    assert index_and_count() == 200
    assert node_status(host, name)["problems"] == []
    children = host.output(f"pgrep --parent {pid} --exact replicad-search").split()
    assert len(children) >= 2  # for indexing and for queries
    assert {host.output(f"cat /proc/{child}/oom_score_adj") for child in children} == {"1000"}

    # systemd detects OOM kills only with cgroup v2, which test hosts may lack, so check the policy and send the signal.
    for unit in ("replicad", single.unit(name)):
        assert properties(host, unit)["OOMPolicy"] == "continue"
    host.ssh(f"kill -KILL {' '.join(children)}")
    assert index_and_count() == 400
    assert (state(single, name), main_pid(single, name)) == ("active", pid)
    status = node_status(host, name)
    assert status["problems"] == ["search_failed"]
    assert (status["in_sync"], status["health"]) == (True, "HEALTHY")  # the playbooks wait for in_sync

    host.ssh(f"systemctl restart {single.unit(name)}")  # clears the problem for the following tests
    single.wait_for_master()


def test_a_hanging_daemon_is_killed_by_the_watchdog_and_restarted(single: Instances) -> None:
    name = WORKERS[0]
    unit = single.unit(name)
    drop_in = f"/run/systemd/system/{unit}.d/watchdog.conf"
    single.host.write(drop_in, f"[Service]\nWatchdogSec={WATCHDOG_S}\n")
    single.host.ssh(f"systemctl daemon-reload && systemctl restart {unit}")
    pid = main_pid(single, name)
    single.host.ssh(f"kill -STOP {pid}")
    restarted(single, name, was=pid)
    assert "Watchdog timeout" in single.host.output(f"journalctl --output=cat --unit {unit}")
    post(single.host, "after the hang", w=3)
    single.host.ssh(f"rm {drop_in} && systemctl daemon-reload && systemctl restart {unit}")


def test_a_stop_is_clean_and_takes_less_than_10_s(single: Instances) -> None:
    post(single.host, "before the stop", w=3)
    began = time.monotonic()
    single.host.ssh(f"systemctl stop {' '.join(map(single.unit, NAMES))}")
    assert time.monotonic() - began < STOP_S
    for name in NAMES:
        unit = properties(single.host, single.unit(name))
        assert (unit["ActiveState"], unit["Result"], unit["ExecMainStatus"]) == ("inactive", "success", "0")
    single.start()
    assert "before the stop" in listed(single.host, MASTER)


def test_an_invalid_config_gives_one_clear_line_and_no_restart(single: Instances) -> None:
    name = WORKERS[1]
    path = f"/etc/replicad/{name}.yaml"
    good = single.host.ssh(f"cat {path}").stdout
    single.host.ssh(f"systemctl stop {single.unit(name)}")
    since = moment(single)
    with file_changed(single, path, good.replace("role: worker", "role: wroker")):
        assert single.host.ssh(f"systemctl start {single.unit(name)}", check=False).returncode != 0
        unit = properties(single.host, single.unit(name))
    said = f"journalctl --output=cat --since='{since}' SYSLOG_IDENTIFIER=replicad | grep {path}; true"
    eventually_true(lambda: single.host.output(said), within_s=RESTART_S, what="the config's fault")
    lines, status = (
        single.host.output(said).splitlines(),
        single.host.output(f"systemctl status {single.unit(name)}; true"),
    )
    single.host.ssh(f"systemctl start {single.unit(name)}")
    assert (unit["ActiveState"], unit["ExecMainStatus"], unit["NRestarts"]) == ("failed", "3", "0")
    assert len(lines) == 1, lines
    assert f"{path}:3: role: " in lines[0]
    assert f"{path}:3: role: " in status


def test_a_check_by_root_finds_files_that_the_nodes_user_cannot_read(single: Instances) -> None:
    path = f"/etc/replicad/{WORKERS[1]}.yaml"
    check = f"replicad --config {path} --check-config"
    single.host.ssh(f"chmod 600 {path}")
    refused = single.host.ssh(check, check=False)
    single.host.ssh(f"chmod 644 {path}")
    assert refused.returncode == 3
    assert f"chmod a+r {path}" in refused.stderr
    single.host.ssh(check)


def test_a_reload_applies_live_settings_and_rejects_an_invalid_config(single: Instances) -> None:
    name = WORKERS[0]
    path, unit, pid = f"/etc/replicad/{name}.yaml", single.unit(name), main_pid(single, name)
    good = single.host.ssh(f"cat {path}").stdout
    with file_changed(single, path, f"{good}log: {{level: debug}}\n"):
        single.host.ssh(f"systemctl reload {unit}")
        post(single.host, "after a reload", w=3)
    with file_changed(single, path, good.replace("role: worker", "role: wroker")):
        since = moment(single)
        single.host.ssh(f"systemctl reload {unit}", check=False)
        said = f"journalctl --output=cat --since='{since}' --unit {unit}"
        eventually_true(lambda: "role: " in single.host.output(said), within_s=RESTART_S, what="the config's fault")
        post(single.host, "after a reload of a broken config", w=3)
    assert (state(single, name), main_pid(single, name)) == ("active", pid)
    single.host.ssh(f"systemctl reload {unit}")


def test_a_missing_key_gives_one_clear_line_and_no_restart(single: Instances) -> None:
    name = WORKERS[1]
    key = f"/etc/credstore/replicad@{name}.key"
    single.host.ssh(f"systemctl stop {single.unit(name)} && mv {key} {key}.away")
    try:
        assert single.host.ssh(f"systemctl start {single.unit(name)}", check=False).returncode != 0
        unit = properties(single.host, single.unit(name))
        assert (unit["ActiveState"], unit["ExecMainStatus"], unit["NRestarts"]) == ("failed", "3", "0")
        assert f"{key}: " in single.host.output(f"systemctl status {single.unit(name)}; true")
    finally:
        single.host.ssh(f"mv {key}.away {key}")
    single.host.ssh(f"systemctl start {single.unit(name)}")


def test_other_users_cannot_read_the_key(single: Instances) -> None:
    """The key file belongs to root. The daemon's copy is in memory and readable only for its user and root."""
    key = f"/etc/credstore/replicad@{MASTER}.key"
    assert single.host.output(f"stat -c '%U %a' {key}") == "root 600"
    copy = f"/run/credentials/{single.unit(MASTER)}/node.key"
    assert single.host.output(f"cat {copy}") == single.host.output(f"cat {key}")
    assert single.host.ssh(f"setpriv --reuid=nobody --clear-groups cat {copy}", check=False).returncode != 0


@pytest.mark.parametrize(
    "path", ["/usr/x", "/etc/x", "/etc/replicad/x", "/var/lib/x", f"/var/lib/replicad@{WORKERS[0]}/x"]
)
def test_a_write_outside_the_sandbox_fails(single: Instances, path: str) -> None:
    inside = f"nsenter --target {main_pid(single, MASTER)} --mount --"
    refused = single.host.ssh(f"{inside} touch {path}", check=False)
    assert refused.returncode != 0
    assert "Read-only file system" in refused.stderr
    single.host.ssh(f"{inside} touch /var/lib/replicad@{MASTER}/written && rm /var/lib/replicad@{MASTER}/written")


def test_the_sandbox_hides_home_and_tmp_and_drops_capabilities(single: Instances) -> None:
    pid = main_pid(single, MASTER)
    inside = f"nsenter --target {pid} --mount --"
    assert single.host.output(f"ls -A /root {'; '}{inside} ls -A /root; true").count(".ssh") == 1
    assert single.host.output(f"{inside} ls -A /tmp") == ""
    assert single.host.output(f"grep ^CapBnd /proc/{pid}/status").split()[1] == "0" * 16
    assert single.host.output(f"grep ^Seccomp: /proc/{pid}/status").split()[1] == "2"
