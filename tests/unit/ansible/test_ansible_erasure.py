"""Tests for the collection's erasure settings."""

from __future__ import annotations

from pathlib import Path

import yaml

from replicad.security import signing_key
from tests.unit.ansible.collection import plugin

erasures = plugin("module_utils.erasures")
erasure_key = plugin("plugin_utils.erasure_key")


def test_the_cli_can_sign_with_a_generated_key(tmp_path: Path) -> None:
    erasure_key.generate(tmp_path / "erasure.key")
    assert erasure_key.is_public_key(signing_key.load_erasure_signer(tmp_path / "erasure.key").verifier.line)


def test_erasure_keys_are_found_in_a_config(tmp_path: Path) -> None:
    keys = [signing_key.generate("erasure", tmp_path / name) for name in "ab"]
    config = yaml.safe_dump({"cluster": "c", "erasure_keys": keys, "nodes": [{"name": "n1"}]})
    assert erasures.erasure_keys_in(config) == keys
    assert erasures.erasure_keys_in(f"#erasure_keys: [{keys[0]}]\nnodes:\n- public_key: {keys[1]}\n") == []
