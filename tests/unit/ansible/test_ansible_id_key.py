"""The playbooks create an id key only for a new cluster, and change it only on request."""

from __future__ import annotations

from pathlib import Path

import pytest

from replicad.security.id_key import load_id_key
from tests.unit.ansible.collection import ROOT, plugin

FILTERS = plugin("filter.checks").FilterModule().filters() | plugin("filter.nodes").FilterModule().filters()
KEY = "ab" * 32
OTHER_KEY = "cd" * 32
FINGERPRINT = FILTERS["id_key_fingerprint"](KEY)

NEW_HOST = {"config": (ROOT / "packaging/examples/replicad.yaml").read_text()}
NODE_WITHOUT_KEY = {"config": "nodes: [{name: a}]"}
NODE = {"config": f"nodes: [{{name: a}}]\nid_key_fingerprint: {FINGERPRINT}"}
GATEWAY = {"config": "", "gateway_id_key": FINGERPRINT}


def test_the_key_is_created_once_and_has_the_fingerprint_that_the_gateway_computes(tmp_path: Path) -> None:
    create_id_key = plugin("plugin_utils.fleet").create_id_key
    path = tmp_path / "id.key"
    assert [create_id_key(path, check_mode=True), create_id_key(path), create_id_key(path)] == [True, True, False]
    assert FILTERS["id_key_fingerprint"](path.read_text()) == load_id_key(path).fingerprint


def test_a_cluster_is_new_only_without_any_trace_of_a_node() -> None:
    is_new_cluster = FILTERS["is_new_cluster"]
    assert is_new_cluster([NEW_HOST, {}], [])
    assert not is_new_cluster([NEW_HOST], ["a"])
    assert not is_new_cluster([NEW_HOST, NODE_WITHOUT_KEY], [])
    assert not is_new_cluster([{"has_log": True}], [])


@pytest.mark.parametrize(
    ("host", "key", "may_change", "complaint"),
    [
        (NEW_HOST, KEY, False, ""),
        (NODE, KEY, False, ""),
        (GATEWAY, KEY, False, ""),
        (NODE_WITHOUT_KEY, "", False, ""),
        (NODE_WITHOUT_KEY, KEY, False, "replicad_new_id_key=true"),
        (NODE_WITHOUT_KEY, KEY, True, ""),
        (NODE, OTHER_KEY, False, "replicad_new_id_key=true"),
        (GATEWAY, OTHER_KEY, False, "replicad_new_id_key=true"),
        (NODE, "", True, "id.key is missing"),
        (GATEWAY, "", False, "id.key is missing"),
        (NEW_HOST, "damaged", True, "is not an id key"),
    ],
)
def test_the_key_changes_only_on_request(host: dict[str, str], key: str, may_change: bool, complaint: str) -> None:
    problems = FILTERS["id_key_problems"]([host, {}], key, file="id.key", may_change=may_change)
    assert bool(problems) == bool(complaint)
    assert complaint in "".join(problems)
