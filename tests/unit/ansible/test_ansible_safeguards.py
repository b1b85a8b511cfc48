"""Tests for the list that the deploy playbook ends with."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.ansible.collection import plugin

NODE = {"ansible_host": "192.0.2.1", "replicad_host": {"config": "nodes: [{name: n1}]", "network_mounts": ["/nfs"]}}


def missing(groups: dict[str, list[str]], hostvars: dict[str, Any], *, configured: bool) -> list[str]:
    features = dict.fromkeys(("timestamps", "retention", "heartbeat", "auditor"), configured)
    lines = plugin("filter.safeguards").missing_safeguards({"replicad": ["n1"]} | groups, hostvars, **features)
    return [line.partition(":")[0] for line in lines]


def bucket(endpoint: str) -> dict[str, Any]:
    return {"replicad_archive_target": "s3://a/b", "replicad_archive_environment": {"AWS_ENDPOINT_URL": endpoint}}


def test_minimal_inventory_lacks_all_safeguards() -> None:
    everything = ["A copy outside the nodes", "Outside timestamps", "Retention", "Alerting"]
    assert missing({}, {"n1": NODE}, configured=False) == everything
    assert missing({"replicad_scrapers": ["ops"]}, {"n1": NODE}, configured=False) == everything[:3]


@pytest.mark.parametrize(
    ("host", "variables", "is_outside"),
    [
        ("n1", {}, False),
        ("n1", {"replicad_archive_target": "/nfs/archive"}, True),
        ("n1", {"replicad_archive_target": "/nfs-not"}, False),
        ("n1", bucket(""), True),
        ("n1", bucket("http://localhost:9000"), False),
        ("ops", {}, True),
        ("ops", bucket("http://localhost:9000"), True),
        ("ops", bucket("https://192.0.2.1:9000"), False),
        ("alias", NODE, False),
    ],
)
def test_archive_on_a_node_is_not_an_outside_copy(host: str, variables: dict[str, Any], is_outside: bool) -> None:
    hostvars = {"n1": NODE}
    hostvars[host] = hostvars.get(host, {}) | variables
    assert (missing({"replicad_archivers": [host]}, hostvars, configured=True) == []) == is_outside
