"""Tests for the timestamp variables, and for what the deploy playbook reports about them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.programs import ROOT
from tests.unit.ansible.collection import plugin
from tests.unit.ansible.test_ansible_checks import assert_problem

timestamps = plugin("filter.timestamps")

URLS = ["https://tsa.test/rfc3161"]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, ""),
        ({"urls": [], "ca_file": "", "urls_by_host": [[], []]}, ""),
        ({"proxy": "http://anna:secret@proxy:3128"}, ""),
        ({"proxy": "proxy:3128"}, "replicad_timestamp_proxy"),
        ({"urls": URLS[0]}, "must be a list"),
        ({"urls": ["http://tsa.example.org"], "ca_file": "missing"}, "is a placeholder"),
        ({"urls": []}, "Set both"),
        ({"ca_file": ""}, "Set both"),
        ({"ca_file": "missing"}, "No such file"),
        ({"ca_file": "tsa.der"}, "does not contain a PEM certificate"),
        ({"urls_by_host": [URLS, []]}, "only some nodes"),
    ],
)
def test_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, changes: dict[str, Any], expected: str) -> None:
    monkeypatch.chdir(tmp_path)
    Path("tsa.pem").write_text("-----BEGIN CERTIFICATE-----")
    Path("tsa.der").write_bytes(b"\x30\x82")
    variables = {"urls": URLS, "ca_file": "tsa.pem", "proxy": "", "urls_by_host": [URLS, URLS]}
    assert_problem(timestamps.timestamp_problems(**variables | changes), expected)


@pytest.mark.parametrize(
    "example", ["README.md", "docs/tutorial.md", "ansible/README.md", "ansible/inventories/example/hosts.yml"]
)
def test_example_inventory_enables_timestamps(example: str) -> None:
    assert "    replicad_timestamp_urls: [http://tsa.example.org]" in (ROOT / example).read_text()


def test_earlier_timestamp_does_not_hide_an_error() -> None:
    assert "HTTP status 503" in timestamps.timestamp_note({"timestamp_ms": 1, "timestamp_error": "HTTP status 503"})
