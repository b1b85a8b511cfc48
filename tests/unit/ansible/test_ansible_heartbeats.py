"""Tests for the filters that set up heartbeats."""

import pytest

from tests.unit.ansible.collection import plugin

URL = "https://kuma.example.org/api/push/secret?status=up&msg=OK&ping="


@pytest.mark.parametrize(
    ("first", "second", "archive", "problem"),
    [
        ("", "", "", ""),
        (URL, URL, f"{URL}2", ""),
        (URL, "", "", "differs between the nodes"),
        (URL, URL, URL, "Use two URLs"),
        ("", "", f"{URL}\n", "replicad_archive_heartbeat_url is invalid"),
        ("", "", "https://secret\n", "is invalid"),
        ("", "", "https://me:secret@example.org/", "is invalid"),
    ],
)
def test_urls_are_checked_but_not_quoted(first: str, second: str, archive: str, problem: str) -> None:
    hostvars = {
        "a": {"replicad_heartbeat_url": first, "replicad_archive_heartbeat_url": archive},
        "b": {"replicad_heartbeat_url": second},
    }
    groups = {"replicad": ["a", "b"], "replicad_archivers": ["a"]}
    text = "".join(plugin("filter.heartbeats").heartbeat_problems(groups, hostvars))
    assert problem in text if problem else not text
    assert "secret" not in text


@pytest.mark.parametrize(("cluster", "problem"), [(f"{URL}2", ""), (URL, "Use two URLs"), ("", "Set both")])
def test_senders_url_needs_a_different_cluster_url(cluster: str, problem: str) -> None:
    hostvars = {"a": {"replicad_heartbeat_url": cluster, "replicad_senders_heartbeat_url": URL}}
    text = "".join(plugin("filter.heartbeats").heartbeat_problems({"replicad": ["a"]}, hostvars))
    assert problem in text if problem else not text


def test_url_that_does_not_reach_its_host_is_rejected() -> None:
    hostvars = {"node": {"replicad_auditor_heartbeat_url": URL}, "audit": {}}
    groups = {"all": list(hostvars), "replicad": ["node"], "replicad_auditors": ["audit"]}
    [problem] = plugin("filter.heartbeats").heartbeat_problems(groups, hostvars)
    assert "the all group" in problem


def test_loopback_gateway_is_reachable_only_from_its_host() -> None:
    loopback = {"replicad_gateway_listen_address": "::1", "replicad_gateway_plain_http": True}
    hostvars = {"a": loopback, "b": loopback, "c": {"replicad_gateway_port": 443}}
    urls = plugin("filter.nodes").gateway_urls({"replicad_gateways": list(hostvars)}, hostvars, "a")
    assert urls == {"a": "http://[::1]:8443", "b": "", "c": "https://c:443"}
