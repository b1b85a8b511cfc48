"""Tests for separating reloadable config changes from changes that need a restart. The result must stay valid."""

from __future__ import annotations

import dataclasses
from hashlib import sha256
from itertools import pairwise
from typing import Any

import pytest

from replicad.config.diff import plan
from replicad.config.model import Config, Retention, parse
from replicad.config.sections import Section, Sections, walk_keys
from replicad.errors import ConfigError
from tests.support.builders import vkey
from tests.support.erasure import KEY
from tests.unit.config.test_model import former_node, other_key, sample, with_node, with_tls


def config(**changes: Any) -> Config:
    return parse(sample(**changes), env={})


#: for each key a value that it does not have in the sample, by path; of the keys of nodes, one config each
OTHER_VALUES: dict[str, Any] = {
    "cluster": "other",
    "role": "worker",
    "listen": "127.0.0.1:6000",
    "data_dir": "/srv/replicad",
    "key": "/srv/node.key",
    "min_nodes": "majority",
    "failover": "manual",
    "id_key_fingerprint": "sha256:0123456789abcdef",
    "reflection": True,
    "search.words": False,
    "search.fields": False,
    "search.event_time": ["created_at"],
    "revoked_tls_keys": ["sha256:" + "a" * 64],
    "erasure_keys": [KEY.public],
    "allow_anonymous": True,
    "tokens_file": "/srv/tokens.yaml",
    "write_concern.default": "all",
    "write_concern.timeout": "7s",
    "limits.payload": "2MiB",
    "limits.window": "16MiB",
    "limits.connections": 5,
    "limits.disk_reserve": "65MiB",
    "limits.disk_free_percent": 20,
    "limits.scrub_rate": "2MiB",
    "limits.catch_up_rate": "2MiB",
    "limits.sockets": 5,
    "limits.principal_calls": 5,
    "limits.principal_rate": 5,
    "limits.principal_bytes": 5,
    "limits.total_rate": 5,
    "limits.total_bytes": 5,
    "timeouts.heartbeat": "300ms",
    "timeouts.failover": "3s",
    "timeouts.suspect": "3s",
    "timeouts.unhealthy": "11s",
    "timeouts.scrub_interval": "25h",
    "timeouts.idle_stream": "7s",
    "timeouts.idle_connection": "7s",
    "log.level": "debug",
    "log.format": "json",
    "audit.events": ["master", "logins"],
}


def with_value(key: str, value: Any) -> Config:
    section, _, name = key.rpartition(".")
    return config(**({section: {name: value}} if section else {name: value}))


def values() -> dict[str, Any]:
    """Return every standalone key with its declaration."""
    return {
        ".".join(map(str, path)): key
        for path, key in walk_keys(Config)
        if not isinstance(key.kind, Section | Sections) and path[0] not in ("nodes", "former_nodes", "node", "tls")
        if path[0] not in ("metrics", "retention", "timestamps")
    }


def test_every_key_has_an_alternative_test_value() -> None:
    assert OTHER_VALUES.keys() == values().keys()


@pytest.mark.parametrize("key", OTHER_VALUES)
def test_a_key_is_reloaded_or_reported_as_declared(key: str) -> None:
    running, wanted = config(), with_value(key, OTHER_VALUES[key])
    assert wanted != running
    made = plan(running, wanted)
    if values()[key].kind.live:
        assert (made.config, [change.key for change in made.taken], made.need_restart) == (wanted, [key], ())
    else:
        assert (made.config, made.taken, [change.key for change in made.need_restart]) == (running, (), [key])


def test_the_metrics_port_changes_only_at_a_restart() -> None:
    one, other = (config(metrics={"listen": f"127.0.0.1:{port}"}) for port in (9469, 9470))
    for running, wanted, key in (
        (config(), one, "metrics"),
        (one, config(), "metrics"),
        (one, other, "metrics.listen"),
    ):
        made = plan(running, wanted)
        assert (made.config, made.taken, [change.key for change in made.need_restart]) == (running, (), [key])


def test_a_change_reports_both_values_in_config_syntax() -> None:
    (change,) = plan(config(), config(timeouts={"suspect": "1500ms"})).taken
    assert (change.key, change.runs_with, change.in_file) == ("timeouts.suspect", "2s", "1.5s")


def test_live_keys_are_applied_even_if_others_need_a_restart() -> None:
    made = plan(config(), config(listen="127.0.0.1:6000", log={"level": "debug"}, min_nodes="all"))
    assert made.config == config(log={"level": "debug"}, min_nodes="all")
    assert [change.key for change in made.taken] == ["min_nodes", "log.level"]
    assert [change.key for change in made.need_restart] == ["listen"]


def test_node_keys_are_reported_by_path_and_other_nodes_by_count() -> None:
    wanted = parse(with_node(1, address="127.0.0.1:6000"), env={})
    assert [change.key for change in plan(config(), wanted).need_restart] == ["nodes[1].address"]
    fewer = config(nodes=sample()["nodes"][:2])
    (change,) = plan(config(), fewer).need_restart
    assert (change.key, change.runs_with, change.in_file) == ("nodes", "3 entries", "2 entries")


@pytest.mark.parametrize(
    ("name", "value", "live"),
    [
        ("certificate", "other.crt", True),
        ("key", "other.key", True),
        ("ca", "other-ca.crt", True),
        ("mutual_listen", "0.0.0.0:6009", False),
        ("poll", "1s", True),
        ("notice_days", 90, True),
        ("warn_days", 1, True),
    ],
)
def test_all_tls_keys_but_the_port_are_reloaded(name: str, value: Any, live: bool) -> None:
    running, wanted = parse(with_tls(), env={}), parse(with_tls(**{name: value}), env={})
    made = plan(running, wanted)
    assert [change.key for change in made.taken] == ([f"tls.{name}"] if live else [])
    assert [change.key for change in made.need_restart] == ([] if live else [f"tls.{name}"])
    assert made.config == (wanted if live else running)


def test_turning_tls_on_or_off_needs_a_restart() -> None:
    without = config()
    mapping = with_tls()
    mapping["listen"] = "127.0.0.1:50052"
    with_it = parse(mapping, env={})
    for running, wanted, words in (
        (without, with_it, ("absent", "present")),
        (with_it, without, ("present", "absent")),
    ):
        made = plan(running, wanted)
        (change,) = [change for change in made.need_restart if change.key == "tls"]
        assert (change.runs_with, change.in_file) == words
        assert made.config == running


def test_public_keys_are_reloaded_regardless_of_node_order() -> None:
    mapping = sample()
    mapping["nodes"].reverse()  # node-3 first
    mapping["nodes"][0] |= {
        "public_key": other_key("node-3"),
        "former_keys": [{"public_key": vkey("node-3"), "until": 7}],
    }
    made = plan(config(), parse(mapping, env={}))
    assert [change.key for change in made.taken] == ["nodes[2].public_key", "nodes[2].former_keys"]
    assert made.need_restart == ()
    assert [node.name for node in made.config.nodes] == ["node-1", "node-2", "node-3"]
    assert made.config.nodes[2].public_key == other_key("node-3")
    assert [(former.public_key, former.until) for former in made.config.nodes[2].former_keys] == [(vkey("node-3"), 7)]

    mapping["nodes"][0]["former_keys"][0]["until"] = 9
    (change,) = plan(made.config, parse(mapping, env={})).taken
    assert (change.key, change.runs_with, change.in_file) == ("nodes[2].former_keys[0].until", "7", "9")


def test_no_public_key_is_reloaded_from_a_file_with_other_nodes() -> None:
    """The public key at the same position may belong to another node."""
    mapping = sample()
    mapping["nodes"][2] |= {"name": "node-4", "public_key": vkey("node-4")}
    made = plan(config(), parse(mapping, env={}))
    assert (made.config, made.taken) == (config(), ())
    assert [change.key for change in made.need_restart] == ["nodes[2].name", "nodes[2].public_key"]


def test_former_nodes_are_reloaded_if_the_nodes_are_unchanged() -> None:
    made = plan(config(), config(former_nodes=[former_node()]))
    assert made.config == config(former_nodes=[former_node()])
    assert [change.key for change in made.taken] == ["former_nodes"]
    (change,) = plan(made.config, config(former_nodes=[former_node(until=9)])).taken
    assert (change.key, change.runs_with, change.in_file) == ("former_nodes[0].keys[0].until", "7", "9")
    other = plan(made.config, config(former_nodes=[former_node("node-9")]))
    assert (other.config.former_nodes[0].name, other.need_restart) == ("node-9", ())


def test_a_removed_node_becomes_a_former_node_only_at_restart() -> None:
    """Until then it is dialled and trusted as before: applying half of the change would be invalid."""
    mapping = sample(former_nodes=[former_node("node-3")], log={"level": "debug"})
    del mapping["nodes"][2]
    made = plan(config(), parse(mapping, env={}))
    assert made.config == config(log={"level": "debug"})
    assert [change.key for change in made.taken] == ["log.level"]
    assert [change.key for change in made.need_restart] == ["nodes", "former_nodes"]


def test_changing_a_vote_needs_a_restart() -> None:
    made = plan(config(), parse(with_node(2, voter=False), env={}))
    (change,) = made.need_restart
    assert (change.key, change.runs_with, change.in_file) == ("nodes[2].voter", "true", "false")
    assert (made.config, made.taken) == (config(), ())


def test_the_same_config_changes_nothing() -> None:
    made = plan(config(), config())
    assert (made.config, made.taken, made.need_restart) == (config(), (), ())


def test_reload_that_conflicts_with_the_retained_values_is_rejected() -> None:
    """Five nodes are enough for the write concern in the file, but the node runs with three."""
    five = [{**sample()["nodes"][0], "name": f"n{n}", "address": f"127.0.0.1:{n}"} for n in range(1, 6)]
    for node in five:
        node["public_key"] = vkey(node["name"])
    wanted = config(node="n1", nodes=five, write_concern={"default": 5})
    with pytest.raises(ConfigError) as caught:
        plan(config(), wanted)
    (fault,) = caught.value.faults
    assert fault.startswith("write_concern.default: 5 exceeds the number of voters (3); ")
    assert fault.endswith("; alternatively, restart the node to apply the whole file")


def test_a_reloaded_config_can_be_compared_again() -> None:
    first = plan(config(), config(listen="127.0.0.1:6000", limits={"window": "128MiB"})).config
    again = plan(first, config(limits={"window": "256MiB"}))
    assert [change.runs_with for change in again.taken] == ["128MiB"]
    assert dataclasses.replace(again.config.limits, window_bytes=8 << 20) == config().limits


def test_a_reload_changes_timestamp_urls_without_showing_their_paths() -> None:
    old, new = (config(timestamps={"urls": [f"http://{host}/key"], "ca_file": "tsa.pem"}) for host in "ab")
    assert plan(config(), old).config == old
    assert [(change.runs_with, change.in_file) for change in plan(old, new).taken] == [("[a]", "[b]")]


@pytest.mark.parametrize(
    "urls", [[], "http://a", ["a"], ["file:///a"], ["http://u:p@a"], ["http://a:x"], ["http://[a"]]
)
def test_timestamp_urls_must_be_http(urls: object) -> None:
    with pytest.raises(ConfigError, match=r"timestamps\.urls"):
        config(timestamps={"urls": urls, "ca_file": "tsa.pem"})


def test_a_reload_turns_retention_on_changes_it_and_turns_it_off() -> None:
    steps = [
        config(),
        config(retention={"keep": "7y"}),
        config(retention={"keep": "1d", "wait_for": ["b", "a"]}),
        config(),
    ]
    for running, wanted in pairwise(steps):
        assert plan(running, wanted).config == wanted
    assert steps[2].retention == Retention(86_400, ("a", "b"))


@pytest.mark.parametrize("section", [{}, {"keep": 400}, {"keep": "23h"}, {"keep": "1d", "wait_for": "archive"}])
def test_retention_needs_a_period_of_a_day_with_its_unit(section: dict[str, object]) -> None:
    with pytest.raises(ConfigError, match=r"retention\.(keep|wait_for)"):
        config(retention=section)


@pytest.mark.parametrize("entry", ["a" * 64, "sha256:abc", f"sha256:{sha256(b'').hexdigest()}"])
def test_revocation_that_can_match_no_key_is_rejected(entry: str) -> None:
    with pytest.raises(ConfigError, match="revoked_tls_keys: entry 1"):
        config(revoked_tls_keys=[entry])
