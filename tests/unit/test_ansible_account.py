"""The status table and the problems that status.yml shows."""

from __future__ import annotations

import runpy
from pathlib import Path
from typing import Any

import pytest

PLUGIN = Path(__file__).parents[2] / "ansible/plugins/filter/account.py"
ACCOUNT = runpy.run_path(str(PLUGIN))["FilterModule"]().filters()["account"]

NOW_MS = 1_764_000_000_000
DAY_MS = 86_400_000
NAMES = ("log-1", "log-2", "log-3")
PEERS = [
    {"name": name, "host": name, "role": "worker" if name != "log-1" else "master", "address": f"{name}:50052"}
    for name in NAMES
]


def row(name: str, **changed: Any) -> dict[str, Any]:
    master = name == "log-1"
    return {
        "node": name,
        "reachable": True,
        "role": "master" if master else "worker",
        "state": "open" if master else "following",
        "version": "0.2.0",
        "size": 7,
        "lag": 0,
        "health": "HEALTHY",
        "voter": True,
        "certificate_expires_ms": NOW_MS + 300 * DAY_MS,
    } | changed


def found(
    hosts: dict[str, dict[str, Any]] | None = None, rows: dict[str, dict[str, Any]] | None = None
) -> dict[str, list[str]]:
    """Return the account of a healthy cluster with changes to some hosts or rows."""
    all_hosts = {name: {"unit": "active", "told": "", "free": 60} | (hosts or {}).get(name, {}) for name in NAMES}
    all_rows = [row(name, **(rows or {}).get(name, {})) for name in NAMES]
    account: dict[str, list[str]] = ACCOUNT(PEERS, all_hosts, all_rows, NOW_MS, renew_days=30, disk_free_percent=10)
    return account


def test_a_healthy_cluster_has_a_line_for_each_node_and_no_problem() -> None:
    account = found()
    assert account["faults"] == []
    assert [line.split()[:5] for line in account["lines"][1:]] == [
        ["log-1", "master", "open", "0.2.0", "7"],
        ["log-2", "worker", "following", "0.2.0", "7"],
        ["log-3", "worker", "following", "0.2.0", "7"],
    ]
    assert "2026-09-20" in account["lines"][1]


@pytest.mark.parametrize(
    ("hosts", "rows", "fault"),
    [
        ({"log-2": {"unit": "failed", "told": "no key"}}, {}, "log-2: replicad.service is failed (no key)"),
        ({"log-3": {"free": 9}}, {}, "log-3: 9 % of its data disk is free"),
        ({}, {"log-2": {"reachable": False, "error": "refused"}}, "log-2: it does not answer at log-2:50052: refused"),
        ({}, {"log-3": {"health": "UNHEALTHY", "note": "silent"}}, "log-3: the master reports it as UNHEALTHY; silent"),
        (
            {},
            {"log-2": {"certificate_expires_ms": NOW_MS + 29 * DAY_MS}},
            "log-2: its certificate expires on 2025-12-23",
        ),
        (
            {},
            {"log-1": {"state": "read-only", "health": "UNHEALTHY", "detail": "1 MiB are free"}},
            "log-1: the master takes no posts: it is read-only; 1 MiB are free",
        ),
        (
            {},
            {"log-1": {"role": "worker", "detail": "failover is manual"}},
            "cluster: no master takes posts; failover is manual",
        ),
        ({}, {"log-3": {"partial": True}}, "log-3: it began with an empty data directory"),
        ({}, {"log-3": {"version": "0.1.0"}}, "cluster: the nodes run the versions 0.1.0, 0.2.0"),
    ],
)
def test_a_problem_is_reported(hosts: dict[str, Any], rows: dict[str, Any], fault: str) -> None:
    faults = found(hosts, rows)["faults"]
    assert len(faults) == 1
    assert faults[0].startswith(fault)


def test_an_unreachable_host_is_reported_while_its_node_is_healthy() -> None:
    rows = [row(name) for name in NAMES]
    hosts = {name: {"unit": "active"} for name in NAMES[:2]}
    account = ACCOUNT(PEERS, hosts, rows, NOW_MS, renew_days=30, disk_free_percent=10)
    assert account["faults"] == ["log-3: SSH does not reach its host"]
    assert "not reached" in account["lines"][3]


def test_a_failed_host_is_one_problem() -> None:
    rows = [row("log-1"), row("log-2", reachable=False, error="timed out", health="UNHEALTHY"), row("log-3")]
    hosts = {name: {"unit": "active"} for name in ("log-1", "log-3")}
    account = ACCOUNT(PEERS, hosts, rows, NOW_MS, renew_days=30, disk_free_percent=10)
    assert account["faults"] == ["log-2: SSH does not reach its host and the node does not answer; start the host"]


def test_a_cluster_that_does_not_answer_is_one_problem_with_the_reason() -> None:
    hosts = {name: {"unit": "active"} for name in NAMES}
    account = ACCOUNT(PEERS, hosts, [], NOW_MS, renew_days=30, disk_free_percent=10, silence="the token is unknown")
    assert account["faults"] == ["cluster: the token is unknown"]


def test_a_node_without_a_vote_is_marked_and_no_problem() -> None:
    account = found(rows={"log-3": {"voter": False}})
    assert account["faults"] == []
    assert account["lines"][3].endswith("has no vote")


def test_quarantined_records_are_shown_with_the_command_that_lists_them() -> None:
    account = found(rows={"log-3": {"quarantined": 50}})
    assert account["faults"] == []
    assert account["lines"][3].endswith("50 records in quarantine; on its host, run replicad-cli quarantine list")


def test_a_node_that_the_cluster_does_not_list_is_reported() -> None:
    hosts = {name: {"unit": "active"} for name in NAMES}
    account = ACCOUNT(PEERS, hosts, [row("log-1"), row("log-2")], NOW_MS, renew_days=30, disk_free_percent=10)
    assert account["faults"] == ["log-3: it is not in the cluster's configuration; run replicad.cluster.add_worker"]


def test_a_missing_master_is_one_problem_and_not_one_for_each_worker() -> None:
    gone = {"reachable": False, "role": "master", "health": "unknown"}
    rows = [row("log-1", **gone), *(row(name, state="waiting", health="unknown") for name in NAMES[1:])]
    hosts = {name: {"unit": "active"} for name in NAMES[1:]}
    account = ACCOUNT(PEERS, hosts, rows, NOW_MS, renew_days=30, disk_free_percent=10)
    assert account["faults"] == [
        "log-1: SSH does not reach its host and the node does not answer; start the host",
        "cluster: no master takes posts; run replicad-cli status for the reason",
    ]
