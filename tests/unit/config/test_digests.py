"""Tests for the digests that nodes use to detect config differences."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from replicad.config.digests import digests_of
from replicad.config.file import load_config
from replicad.config.model import Audit, Config, Retention
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.core.fault_tolerance import FAILOVER_GROUPS
from replicad.dev import create
from replicad.log.streams import Streams


@pytest.fixture(scope="module")
def configs(tmp_path_factory: pytest.TempPathFactory) -> list[Config]:
    directory: Path = tmp_path_factory.mktemp("cluster")
    return [load_config(node.config_file, env={}) for node in create(directory, ports=[1, 2, 3], token="t").nodes]


def differing(one: Config, other: Config) -> list[str]:
    return [each.partition("=")[0] for each in set(digests_of(one)) - set(digests_of(other))]


def test_the_nodes_of_a_cluster_have_equal_digests_in_any_order_of_the_lists(configs: list[Config]) -> None:
    assert differing(configs[0], replace(configs[1], nodes=configs[1].nodes[::-1])) == []


def test_a_difference_is_named_by_its_group(configs: list[Config]) -> None:
    config, (first, *others) = configs[0], configs[0].nodes
    principal = Principal("shop", frozenset({Role.WRITER}), hash=f"sha256:{'0' * 64}")
    changed = {
        "nodes": replace(config, nodes=(replace(first, priority=7), *others)),
        "public keys": replace(config, nodes=(replace(first, public_key=others[0].public_key), *others)),
        "principals": replace(config, principals=(principal,)),
        "write_concern": replace(config, write_concern=replace(config.write_concern, default="1")),
        "retention": replace(config, retention=Retention(86_400)),
        "id_key_fingerprint": replace(config, id_key_fingerprint=""),
        "audit.events": replace(config, audit=Audit(("reads",))),
        "failover": replace(config, failover="manual"),
        "limits.payload": replace(config, limits=replace(config.limits, payload_bytes=100)),
    }
    assert {name: differing(config, other) for name, other in changed.items()} == {name: [name] for name in changed}


def test_a_token_that_is_limited_on_only_one_node_is_a_difference(configs: list[Config]) -> None:
    principal = Principal("shop", frozenset({Role.WRITER}), hash=f"sha256:{'0' * 64}")
    unlimited = replace(configs[0], principals=(principal,))
    limited = replace(configs[0], principals=(replace(principal, streams=Streams.of(["billing"])),))
    assert differing(unlimited, limited) == ["principals"]


def test_each_group_that_decides_a_failover_has_a_digest(configs: list[Config]) -> None:
    assert {digest.partition("=")[0] for digest in digests_of(configs[0])} >= set(FAILOVER_GROUPS)
