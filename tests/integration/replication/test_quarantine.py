"""Tests for quarantining a former master's unreplicated records and resubmitting them through the CLI."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from replicad.dev import DevCluster
from tests.support.commandline import CommandLine
from tests.support.nodes import running_cluster, verify_node
from tests.support.waiting import eventually_true

KEPT = 20  # what a majority has
LOST = 300  # what the old master alone has: more than one batch
KEY = "bOYbM4qT3ZX7mUSrSLQJQmXyyOAaXtGWbJh1Ynm0YfE="


@pytest.fixture(scope="module")
def left(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """A cluster in which node-1 was left behind."""
    with running_cluster(tmp_path_factory.mktemp("cluster"), settings={"failover": "manual"}) as made:
        left_behind(made, CommandLine.of(made))
        yield made
        made.stop()
        for node in made.nodes:
            verify_node(made, node)


def left_behind(cluster: DevCluster, cli: CommandLine) -> None:
    """node-1 accepts posts that it does not replicate. Then node-2 becomes the master, and node-1 follows."""
    cli.succeeds("post", "-w", "all", "--lines", stdin=b"kept\n" * KEPT)
    cluster.kill("node-2", "node-3")
    cli.succeeds("post", "-w", "1", "--lines", stdin=b"".join(b"lost %d\n" % n for n in range(LOST)))
    cli.succeeds("post", "-w", "1", "--id", "order-7", "--header", "kind=order", "seven")
    cli.succeeds("post", "-w", "1", "--id", "order-8", "eight")
    cli.with_env(FERNET_KEY=KEY).succeeds("post", "-w", "1", "--id", "secret", "--encrypt", "--header", "a=b", "for us")
    cluster.kill("node-1")
    cluster.start("node-2", "node-3")
    cli.succeeds("promote", "node-2")
    cli.succeeds("post", "--id", "order-7", "--header", "kind=order", "seven")  # its client did not give up
    cli.succeeds("post", "--id", "order-8", "nine")  # another took the id
    cluster.start("node-1")
    eventually_true(lambda: is_level(cluster, cli), what="node-1 level with node-2")


def is_level(cluster: DevCluster, cli: CommandLine) -> bool:
    roots = {(row["size"], row["root"]) for row in cli.objects("status")}
    return len(roots) == 1 and None not in next(iter(roots))


def ids(cli: CommandLine) -> Counter[str]:
    return Counter(record["id"] for record in cli.objects("list", "--include-system"))


@pytest.mark.slow
def test_corrupt_entry_is_reported_and_not_resubmitted(left: DevCluster) -> None:
    cli = CommandLine.of(left)
    node = left.node("node-1")
    config = str(node.config_file)
    (entry,) = cli.objects("quarantine", "list", "--config", config)
    file = node.data_dir / "quarantine" / f"{entry['entry']}.batches"
    whole = file.read_bytes()
    content = bytearray(whole)
    content[len(content) // 2] ^= 1
    file.write_bytes(content)
    before = ids(cli)
    listed = cli.run("quarantine", "list", "--config", config, "--output", "json")
    assert (listed.code, listed.objects[0]["state"]) == (10, "damaged")
    for command in ("show", "resubmit"):
        ran = cli.run("quarantine", command, entry["entry"], "--config", config, "--output", "json")
        assert (ran.code, ran.out) == (10, "")
    assert ids(cli) == before
    file.write_bytes(whole)


def test_unreplicated_records_are_listed_shown_and_resubmitted(left: DevCluster) -> None:
    cli = CommandLine.of(left)
    config = str(left.node("node-1").config_file)
    (entry,) = cli.objects("quarantine", "list", "--config", config)
    assert (entry["state"], entry["node"], entry["records"]) == ("proven", "node-1", LOST + 3)
    assert entry["first_offset"] == KEPT + 1  # behind the epoch's first record
    eventually_true(
        lambda: [row["quarantined"] for row in cli.objects("status")] == [LOST + 3, 0, 0], what="status counts them"
    )
    name = entry["entry"]
    table = cli.succeeds("quarantine", "list", "--config", config).out
    assert name in table
    assert "proven" in table

    shown = cli.objects("quarantine", "show", name, "--config", config)
    assert [record["offset"] for record in shown] == list(range(entry["first_offset"], entry["end"]))
    assert [record.get("text") for record in shown[:LOST]] == [f"lost {n}" for n in range(LOST)]
    opened = cli.with_env(FERNET_KEY=KEY).objects("quarantine", "show", name, "--config", config)
    assert (opened[-1]["text"], opened[-1]["headers"]) == ("for us", {"a": "b"})

    stranger = cli.with_env(AUTH_TOKEN="wrong-token").run("quarantine", "resubmit", name, "--config", config)
    assert stranger.code == 4
    assert "0 posted" in stranger.err
    alone = CommandLine({"AUTH_TOKEN": cli.env["AUTH_TOKEN"]})  # the config says where the nodes are
    for posted, present in ((LOST + 1, 1), (0, LOST + 2)):
        ran = alone.run("quarantine", "resubmit", name, "--config", config, "-w", "all", "--output", "json")
        assert (ran.code, ran.error["name"]) == (6, "CONFLICT")
        results = Counter(each["result"] for each in ran.objects)
        assert results == Counter({"posted": posted, "present": present, "conflict": 1})
        (conflict,) = (each for each in ran.objects if each["result"] == "conflict")
        assert conflict["id"] == "order-8"

    ran = cli.run("quarantine", "resubmit", name, "--config", config)
    assert ran.code == 6
    assert f"0 posted, {LOST + 2} already in the log, 1 conflicts" in ran.out

    counted = ids(cli)
    assert set(counted.values()) == {1}
    assert {record["id"] for record in shown} <= set(counted)
    secret = next(each for each in cli.with_env(FERNET_KEY=KEY).objects("list") if each["id"] == "secret")
    assert (secret["text"], secret["headers"], secret["decrypted"]) == ("for us", {"a": "b"}, True)


def test_a_request_for_a_missing_entry_fails_with_a_remedy(left: DevCluster, tmp_path: Path) -> None:
    cli = CommandLine.of(left)
    config = str(left.node("node-3").config_file)
    assert cli.succeeds("quarantine", "list", "--config", config).out == "the quarantine is empty\n"
    assert cli.objects("quarantine", "list", "--config", config) == []
    ran = cli.run("quarantine", "show", "1-2-3-0", "--config", config, "--output", "json")
    assert (ran.code, ran.out) == (5, "")
    assert "1-2-3-0" in ran.error["message"]
    missing = cli.run("quarantine", "list", "--config", str(tmp_path / "none.yaml"), "--output", "json")
    assert missing.code == 3
