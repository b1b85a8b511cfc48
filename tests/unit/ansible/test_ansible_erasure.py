"""Tests for the collection's erasure settings, and for carrying over the orders of release 0.6."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from replicad.log.erasure import make_order
from replicad.log.order_book import sign_order
from replicad.security import signing_key
from replicad.security.order_files import read_orders, save_orders
from tests.unit.ansible.collection import plugin

erasures = plugin("module_utils.erasures")
filters = plugin("filter.erasures")
erasure_key = plugin("plugin_utils.erasure_key")

OLD_ORDERS = "".join(make_order([(n, 1000)], by="anna", reason=f'cas "é" {n}').line.decode() + "\n" for n in (7, 8))
DIGEST = erasures.order_digests(OLD_ORDERS)[-1]
FILES = {"n1": {erasures.OLD_NODE_FILE: DIGEST}, "web": {}}


@pytest.fixture
def key(tmp_path: Path) -> signing_key.Signer:
    """The key of a fleet directory that has unsigned orders."""
    (tmp_path / "erasures.jsonl").write_text(OLD_ORDERS)
    erasure_key.generate(tmp_path / "erasure.key")
    return signing_key.load_erasure_signer(tmp_path / "erasure.key")


def sign(directory: Path, public_keys: list[str], *, has_key: bool = True) -> Any:
    key_text = (directory / "erasure.key").read_text() if has_key else ""
    return erasure_key.sign_old_orders(directory, cluster="c", public_keys=public_keys, key_text=key_text)


def signed_by_the_cli(directory: Path, key: signing_key.Signer) -> list[Any]:
    orders = read_orders(directory / "erasures.jsonl", pytest.fail)
    return [sign_order(order, cluster="c", key_id=key.key_id, sign=key.sign) for order in orders]


def test_old_orders_are_signed_exactly_as_the_cli_signs_them(tmp_path: Path, key: signing_key.Signer) -> None:
    saved = tmp_path / "erasure.orders"
    saved.write_text('{"order":"interrupted')
    expected = "".join(order.encode().decode() + "\n" for order in signed_by_the_cli(tmp_path, key))
    assert sign(tmp_path, [key.verifier.line]) == {"changed": True, "orders": expected}
    assert sign(tmp_path, [key.verifier.line]) == {"changed": False, "orders": expected}
    assert saved.read_text() == '{"order":"interrupted\n' + expected


def test_without_a_trusted_key_the_operator_signs_the_old_orders(tmp_path: Path, key: signing_key.Signer) -> None:
    other = signing_key.generate("erasure", tmp_path / "other.key")
    assert "replicad_erasure: true" in sign(tmp_path, [])["remedy"]
    assert "--signing-key" in sign(tmp_path, [other])["remedy"]
    assert "--signing-key" in sign(tmp_path, [key.verifier.line], has_key=False)["remedy"]
    assert not (tmp_path / "erasure.orders").exists()

    save_orders(tmp_path / "erasure.orders", signed_by_the_cli(tmp_path, key))
    assert len(sign(tmp_path, [key.verifier.line], has_key=False)["orders"].splitlines()) == 2
    assert "remedy" in sign(tmp_path, [other], has_key=False)


def test_empty_order_file_needs_no_key(tmp_path: Path) -> None:
    assert sign(tmp_path, [], has_key=False) == {"changed": False, "orders": ""}


def row(version: str, **fields: Any) -> dict[str, Any]:
    finished = {"erasures": 2, "erasures_finished": 2, "consumers": []}
    return {"node": "n1", "reachable": True, "role": "master", "version": version} | finished | fields


@pytest.mark.parametrize(
    ("status", "files", "obstacle"),
    [
        (row("0.6.0"), FILES, None),
        ({"node": "n1", "reachable": False}, FILES, None),
        (row("0.6.0", erasures_finished=1), FILES, "finished 1 of 2"),
        (row("0.6.0", erasures=0, erasures_finished=0), {"n1": {}}, "finished 0 of 2"),
        (row("0.6.0", consumers=[{"name": "a", "released": 0, "erasures_finished": 1}]), FILES, "consumer a"),
        (row("0.7.0"), {"web": {erasures.OLD_ARCHIVER_FILE: ""}}, "on web differs"),
        (row("0.7.0", erasures=1), FILES, "committed 1 of 2"),
        (row("0.7.0", erasures=3), FILES, None),
        (row("0.7.0", erasures=0), {"n1": {}}, None),
    ],
)
def test_upgrade_stops_unless_the_old_orders_are_finished(status: Any, files: Any, obstacle: str | None) -> None:
    obstacles = filters.old_order_obstacles([status], OLD_ORDERS, files)
    assert [obstacle in text for text in obstacles] == ([True] if obstacle else [])


def test_erasure_settings_replace_the_previous_ones(tmp_path: Path) -> None:
    keys = [signing_key.generate("erasure", tmp_path / name) for name in "ab"]
    plain = "cluster: c\nnodes:\n- name: n1\n"
    config = filters.with_erasure_settings(f"erasure_keys: [{keys[0]}]\n{plain}", keys, FILES["n1"])
    assert yaml.safe_load(config) == yaml.safe_load(plain) | {
        "erasure_keys": keys,
        "erasures_file": "/etc/replicad/erasures.jsonl",
    }
    assert erasures.erasure_keys_in(config) == keys
    assert erasures.erasure_keys_in(f"#erasure_keys: [{keys[0]}]\nnodes:\n- public_key: {keys[1]}\n") == []
    assert filters.with_erasure_settings(config, [], {}) == plain
