"""Tests for the table and the problems that the `status` playbook reports."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.ansible.collection import plugin

status_report = plugin("filter.status_report").FilterModule().filters()["status_report"]

NAMES = ("log-1", "log-2", "log-3")
PEERS = [{"name": name, "host": name} for name in NAMES]
HOSTS: dict[str, dict[str, Any]] = {name: {"unit": "active", "status_text": "", "free": 60} for name in NAMES}


def node(name: str, **changes: Any) -> dict[str, Any]:
    role, state = ("master", "open") if name == "log-1" else ("worker", "following")
    fields = {"version": "0.4.0", "size": 7, "lag": 0, "health": "HEALTHY", "certificate_expires_ms": 1_789_920_000_000}
    return (
        {"node": name, "reachable": True, "role": role, "state": state, "verdict": {"condition": "ok"}}
        | fields
        | changes
    )


def report(hosts: dict[str, dict[str, Any]], nodes: list[dict[str, Any]], error: str = "") -> dict[str, list[str]]:
    found: dict[str, list[str]] = status_report(PEERS, HOSTS | hosts, nodes, error=error)
    return found


def test_a_healthy_cluster_has_a_line_for_each_node_and_no_problem() -> None:
    assert report({}, [node("log-1"), node("log-2"), node("log-3", note="not a voter")]) == {
        "lines": [
            "node   role    state      version  size  lag  health   unit    disk free  cert expires  note",
            "log-1  master  open       0.4.0    7     0    HEALTHY  active  60 %       2026-09-20",
            "log-2  worker  following  0.4.0    7     0    HEALTHY  active  60 %       2026-09-20",
            "log-3  worker  following  0.4.0    7     0    HEALTHY  active  60 %       2026-09-20    not a voter",
        ],
        "problems": [],
    }


@pytest.mark.parametrize(
    ("host", "reachable", "problem"),
    [
        ({"unit": "failed", "status_text": "no key"}, True, "replicad.service is failed (no key); on its host, *"),
        ({}, True, "the host is unreachable over SSH"),
        ({}, False, "the host is unreachable over SSH and the node is not responding; start the host"),
    ],
)
def test_a_problem_of_a_host_is_reported(host: dict[str, Any], reachable: bool, problem: str) -> None:
    [found] = report({"log-3": host}, [node("log-1"), node("log-2"), node("log-3", reachable=reachable)])["problems"]
    pytest.LineMatcher([found]).fnmatch_lines([f"log-3: {problem}"])


@pytest.mark.parametrize("condition", ["warning", "critical"])
def test_the_verdict_of_the_cli_is_the_only_problem_of_the_cluster(condition: str) -> None:
    verdict = {"condition": condition, "summary": "Why", "remedy": "do this"}
    nodes = [node(name, verdict=verdict, health="UNHEALTHY") for name in NAMES]
    assert report({}, nodes)["problems"] == ["cluster: Why; do this"]


def test_cluster_that_does_not_respond_is_one_problem_with_the_reason() -> None:
    found = report({}, [], "the token is unknown")
    assert found["problems"] == ["cluster: the token is unknown"]
    assert "no response" in found["lines"][1]


def test_a_node_that_the_cluster_does_not_list_is_reported() -> None:
    problem = (
        "log-3: missing from the cluster configuration; set replicad_node to the old name if you renamed the host, or"
        " run replicad.cluster.deploy"
    )
    assert report({}, [node("log-1"), node("log-2")])["problems"] == [problem]


def test_overdue_timestamp_is_shown_without_failing() -> None:
    verdict = {"condition": "warning", "reason": "timestamp_overdue", "summary": "Why", "remedy": "do this"}
    nodes = [node(name, verdict=verdict, problems=["timestamp_overdue"]) for name in NAMES]
    assert "WARNING - Why; do this" in report({}, nodes)["lines"]
    assert report({}, nodes)["problems"] == []
