"""Erase records on real nodes, and check that their content never returns unnoticed."""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from replicad.client import Client, Record, Unavailable, verify_receipt
from replicad.dev import DevCluster, DevNode
from replicad.dev.status import status_of
from replicad.log.receipt import parse_receipt
from tests.support.commandline import CommandLine
from tests.support.erasure import (
    blank_record,
    current_orders,
    distribute,
    erase_records,
    order_file,
    order_line,
    wait_finished,
)
from tests.support.nodes import PATIENT, TOKEN, events, running_cluster, verify_node
from tests.support.snapshots import roll_back, take_snapshots
from tests.support.stored_blocks import edit_record, stored_bytes
from tests.support.waiting import PATIENCE_S, eventually_true

SETTINGS = PATIENT | {"audit": {"events": ["reads"]}, "tuning": {"index_idle_s": 0.1}}


class Canary(NamedTuple):
    word: str
    record: Record
    receipt: str


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with running_cluster(tmp_path_factory.mktemp("cluster"), settings=SETTINGS, rolled_back=["node-3"]) as cluster:
        yield cluster
    for node in cluster.nodes:
        verify_node(cluster, node)


def client_of(*nodes: DevNode, timeout_s: float = PATIENCE_S) -> Client:
    return Client([node.address for node in nodes], token=TOKEN, timeout_s=timeout_s, write_concern="all")


def post_canary(cluster: DevCluster) -> Canary:
    word = f"z{secrets.token_hex(12)}"
    with client_of(*cluster.nodes) as client:
        text, record = client.receipt(client.post({"user": word, word: 1}, headers={"actor": word}).id)
    return Canary(word, record, text)


def index_files(node: DevNode) -> set[Path]:
    return set((node.data_dir / "search").glob("0*"))


def is_on_disk(node: DevNode, canary: Canary) -> bool:
    content = stored_bytes(node.data_dir)
    return canary.word.encode() in content or parse_receipt(canary.receipt).salt in content


def assert_erased(cluster: DevCluster, canary: Canary) -> None:
    for node in cluster.nodes:
        assert not is_on_disk(node, canary), node.name
        with client_of(node) as client:
            assert client.get(canary.record.id).erased
            assert canary.word not in repr([client.count(by="user"), client.count(by="actor"), client.fields()])


def wait_for_problem(cluster: DevCluster, node: DevNode, text: str) -> None:
    eventually_true(lambda: text in repr(status_of(cluster.layout, node).problems), what=f"{node.name} reports {text}")


def test_erase_removes_content_everywhere_and_keeps_proofs(shared: DevCluster, tmp_path: Path) -> None:
    canary = post_canary(shared)
    cli = CommandLine(shared.client_env(), cwd=tmp_path)
    (tmp_path / "orders").touch(0o600)
    (tmp_path / "orders").write_bytes(current_orders(shared))
    with client_of(*shared.nodes) as client:
        list(client.post_many([{"user": "bo"}] * 130))
        policy = client.policy()
        checkpoint = client.checkpoint()
        eventually_true(
            lambda: all((status_of(shared.layout, node).indexed or 0) > canary.record.offset for node in shared.nodes),
            what="the canary is indexed",
        )
        old_splits = {path for node in shared.nodes for path in index_files(node)}
        assert canary.word in repr(client.count(by="user"))

        preview, _ = cli.objects("erase", canary.word, "--reason", "case 17", "--file", "orders", "--yes")
        assert preview["id"] == canary.record.id
        assert all(is_on_disk(node, canary) for node in shared.nodes)
        distribute(shared, (tmp_path / "orders").read_bytes())
        wait_finished(shared)

        assert_erased(shared, canary)  # reads are audited, so this also shows that `erase` did not send the word
        assert not any(path.exists() for path in old_splits)
        assert client.count(query="user:bo").total == 130
        client.checkpoint(policy=policy, since=checkpoint.note)
    verify_receipt(canary.receipt, policy, payload=canary.record.payload)
    assert cli.succeeds("erase", canary.word, "--dry-run").out == "no records to erase\n"
    assert "finished on all nodes" in cli.run("status").out
    assert "missing orders" in cli.run("erase", "bo", "--reason", "case 18", "--file", "stale", "--yes").err


def test_erase_finds_headers_split_events_and_earlier_searches(shared: DevCluster) -> None:
    cli = CommandLine.of(shared)
    with client_of(*shared.nodes) as client:
        in_header = client.post("paid", headers={"card": "4111000011110000"}).offset
        parts = [
            client.post(text, id=f"big~{'a' * 24}.{number}", headers={"part": f"{number}/3"}).offset
            for number, text in enumerate(["card 41110000", "11110000 was ", "used"], start=1)
        ]
        client.count(query="card:4111000011110000")
        eventually_true(
            lambda: any(b"4111000011110000" in record.payload for record in client.list(stream="replicad")),
            what="the search is recorded",
        )

    def selected(*arguments: str) -> list[int]:
        *records, _ = cli.run("erase", *arguments, "--dry-run", "--output", "json").objects
        return [record["offset"] for record in records]

    assert selected("4111000011110000") == [in_header, *parts]
    assert len(selected("card:4111000011110000", "--include-system")) == 2
    assert sorted(selected("--offset", str(parts[1]), "--offset", "0")) == parts
    assert "never be erased" in cli.run("erase", "user:anna", "--reason", "Anna asked", "--file", "orders").err


def test_order_needs_all_nodes_and_can_be_canceled_until_then(shared: DevCluster) -> None:
    canary = post_canary(shared)
    before = current_orders(shared)
    first, second, _ = shared.nodes
    distribute(shared, before + order_line([canary.record]), [first, second])
    wait_for_problem(shared, first, "has not been confirmed by node-3")

    shared.restart(second.name)
    with client_of(second, timeout_s=1) as client, pytest.raises(Unavailable, match="rejecting reads"):
        list(client.list())

    distribute(shared, before)
    for node in shared.nodes:
        with client_of(node) as client:
            assert client.get(canary.record.id) == canary.record


def test_status_is_critical_while_no_node_serves_reads(shared: DevCluster, tmp_path: Path) -> None:
    cli = CommandLine(shared.client_env(), cwd=tmp_path)
    canary = post_canary(shared)
    *running, stopped = shared.nodes
    orders = current_orders(shared) + order_line([canary.record])
    shared.kill()
    distribute(shared, orders)
    shared.start(*(node.name for node in running))

    def verdict() -> dict[str, str]:
        return dict(cli.run("status", "--output=json").objects[0]["verdict"])

    eventually_true(lambda: verdict()["reason"] == "reads_rejected", what="status reports the outage")
    assert verdict()["remedy"] == f"start {stopped.name}"
    assert cli.run("status").code == 12

    shared.start(stopped.name)
    wait_finished(shared)
    assert_erased(shared, canary)


def test_malformed_or_changed_file_is_rejected(shared: DevCluster) -> None:
    erased = post_canary(shared)
    kept = post_canary(shared)
    erase_records(shared, [erased.record])
    committed = current_orders(shared)
    changed = committed.replace(order_line([erased.record]), order_line([kept.record]))
    for content, error in ((committed + order_line([kept.record]) + b"{", "not valid JSON"), (changed, "committed")):
        distribute(shared, content)
        for node in shared.nodes:
            assert error in node.log_file.read_text().rpartition("event=reload_refused")[2]

    node = shared.nodes[2]
    shared.restart(node.name)
    wait_for_problem(shared, node, "erasure_differs")
    assert all(is_on_disk(node, kept) for node in shared.nodes)
    distribute(shared, committed)
    wait_finished(shared)
    assert_erased(shared, erased)


def test_tampering_is_repaired_instead_of_being_made_permanent(shared: DevCluster) -> None:
    blanked = post_canary(shared)
    forged = post_canary(shared)
    node = shared.nodes[1]
    with client_of(*shared.nodes) as client:
        list(client.post_many(["closes the block"] * 64))
    blank_record(node.data_dir / "log.db", blanked.record.offset)
    with client_of(node) as client:
        eventually_true(lambda: _is_served(client, blanked.record), what="the record is repaired")
    assert "erased without an order" in node.log_file.read_text()

    edit_record(node.data_dir / "log.db", forged.record.offset, payloads=b"forged")
    erase_records(shared, [forged.record])
    assert events(node).count("repaired") == 2
    assert_erased(shared, forged)


def _is_served(client: Client, record: Record) -> bool:
    try:
        assert list(client.list(record.offset, limit=1, min_offset=record.offset)) == [record]
    except Unavailable:
        return False
    return True


def test_content_stays_erased_after_rollback_and_replacement(shared: DevCluster) -> None:
    canary = post_canary(shared)
    take_snapshots(shared)
    before = current_orders(shared)
    erase_records(shared, [canary.record])
    node = shared.nodes[2]

    shared.kill(node.name)
    roll_back(node)
    shared.start(node.name)
    with client_of(node) as client:
        assert client.get(canary.record.id).erased
    wait_finished(shared)

    shared.kill(node.name)
    roll_back(node)
    order_file(node).write_bytes(before)
    shared.start(node.name)
    wait_for_problem(shared, node, "erasure_differs")
    with client_of(node, timeout_s=1) as client, pytest.raises(Unavailable, match="does not match the log"):
        list(client.list())

    shared.kill(node.name)
    shutil.rmtree(node.data_dir)
    order_file(node).write_bytes(before)
    shared.start(node.name)
    eventually_true(lambda: "erased without an order" in node.log_file.read_text(), what="catch-up is refused")
    distribute(shared, current_orders(shared))
    wait_finished(shared)
    assert_erased(shared, canary)


def test_restore_applies_later_orders_and_spares_reused_offsets(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", nodes=1, settings=PATIENT) as cluster:
        [node] = cluster.nodes
        cli = CommandLine(cluster.client_env(), cwd=tmp_path)
        config = ("--config", str(node.config_file))
        canary = post_canary(cluster)
        cli.succeeds("backup", *config, "--out", "old.backup")
        with client_of(node) as client:
            list(client.post_many(["lost"] * 30))
            lost = list(client.list(text="lost"))
        erase_records(cluster, [canary.record, *lost])
        cli.succeeds("backup", *config, "--out", "new.backup")
        assert "31 records, requested by test: case 17" in cli.succeeds("verify", "new.backup", *config).out

        shutil.copy(tmp_path / "old.backup", tmp_path / "blanked.backup")
        blank_record(tmp_path / "blanked.backup", canary.record.offset)
        rejected = cli.run("verify", "blanked.backup", *config)
        assert (rejected.code, "tampered" in rejected.err) == (10, True)

        cluster.stop()
        shutil.rmtree(node.data_dir)
        orders = current_orders(cluster)
        distribute(cluster, b"")
        assert cli.run("restore", "blanked.backup", *config, "--yes").code == 10
        refused = cli.run("restore", "new.backup", *config, "--yes")
        assert (refused.code, refused.out.encode()) == (10, orders)

        distribute(cluster, orders)
        cli.succeeds("restore", "old.backup", *config, "--yes")
        cluster.start()
        with client_of(node) as client:
            assert client.get(canary.record.id).erased
            list(client.post_many(["new"] * 30))
            cluster.restart(node.name)  # applies the order again
            wait_finished(cluster)
            assert client.count(text="new").total == 30
        assert "lost in a restore" in cli.run("erase", "lost", "--dry-run").err
        assert_erased(cluster, canary)


@pytest.mark.slow
def test_erasure_resumes_after_kills(tmp_path: Path) -> None:
    with running_cluster(tmp_path, nodes=1, settings=PATIENT) as cluster:
        [node] = cluster.nodes
        with client_of(node) as client:
            for _ in range(2000):
                client.post("canary")
            distribute(cluster, order_line(client.list(include_system=False)))
            for step in ("records are erased", "records are erased", "deleting parts of the search index"):
                wait_for_problem(cluster, node, step)
                cluster.kill()
                cluster.start()
            assert client.count(text="canary").total == 0
        wait_finished(cluster)
        assert b"canary" not in stored_bytes(node.data_dir)
    assert verify_node(cluster, node).erased_records == 2000
