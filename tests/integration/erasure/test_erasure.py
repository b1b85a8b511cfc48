"""Erase records on real nodes, and check that their content never returns unnoticed."""

from __future__ import annotations

import json
import os
import re
import secrets
import shutil
import socket
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest

from replicad.admin.orders import carry_out
from replicad.client import AsyncClient, BadRequest, Client, Record, Unavailable, verify_receipt
from replicad.dev import DevCluster, DevNode
from replicad.dev.status import status_of
from replicad.errors import CommandRejected, ExitCode
from replicad.log.erasure import make_order
from replicad.log.receipt import parse_receipt
from tests.support.commandline import CommandLine, CommandResult
from tests.support.erasure import (
    KEY,
    OTHER_KEY,
    blank_record,
    erase_records,
    order_for,
    reconfigure,
    submit,
    wait_finished,
)
from tests.support.nodes import PATIENT, TOKEN, edit_config, events, running_cluster, verify_node
from tests.support.snapshots import roll_back, take_snapshots
from tests.support.stored_blocks import edit_record, execute, stored_bytes
from tests.support.waiting import PATIENCE_S, eventually_true

ENABLED = PATIENT | {"erasure_keys": [KEY.public]}
SETTINGS = ENABLED | {"audit": {"events": ["reads"]}, "tuning": {"index_idle_s": 0.1}}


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


@pytest.fixture
def cli(shared: DevCluster, tmp_path: Path) -> CommandLine:
    KEY.write(tmp_path / "erasure.key")
    return CommandLine(shared.client_env(), cwd=tmp_path)


def erase(cli: CommandLine, *arguments: str, key: str = "erasure.key") -> CommandResult:
    return cli.run("erase", *arguments, "--reason=case 17", f"--signing-key={key}", "--yes")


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


def test_erase_removes_content_everywhere_and_keeps_proofs(
    shared: DevCluster, cli: CommandLine, tmp_path: Path
) -> None:
    canary = post_canary(shared)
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

        preview, summary = erase(cli, canary.word, "--output=json").objects
        assert preview["id"] == canary.record.id
        assert (summary["records"], summary["complete"], summary["pending_nodes"]) == (1, True, [])
        assert summary["orders"] == [client.status().erasures]
        assert canary.word not in (tmp_path / "erasure.orders").read_text()

        assert_erased(shared, canary)  # reads are audited, so this also shows that `erase` did not send the word
        assert not any(path.exists() for path in old_splits)
        assert client.count(query="user:bo").total == 130
        client.checkpoint(policy=policy, since=checkpoint.note)
    verify_receipt(canary.receipt, policy, payload=canary.record.payload)
    assert cli.succeeds("erase", canary.word, "--dry-run").out == "no records to erase\n"
    assert "finished on all nodes" in cli.run("status").out
    assert cli.objects("erase", "--orders=erasure.orders", "--yes")[-1]["orders"] == summary["orders"]


def test_erase_finds_headers_split_events_and_earlier_searches(shared: DevCluster, cli: CommandLine) -> None:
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
    assert "never be erased" in cli.run("erase", "user:anna", "--reason=Anna asked", "--signing-key=erasure.key").err

    # The last line must not report a clean result while a read record still quotes the value.
    assert "matches remain in 1 read record" in erase(cli, "4111000011110000").out.splitlines()[-1]
    assert (
        cli.run("erase", "4111000011110000", "--dry-run").out
        == "nothing is selected; matches remain in 1 read record\n"
    )
    erase(cli, "4111000011110000", "--include-system")
    assert cli.run("erase", "4111000011110000", "--dry-run").out == "no records to erase\n"


def test_erase_selects_no_undecided_record(shared: DevCluster, cli: CommandLine) -> None:
    with client_of(*shared.nodes) as client:
        plain = client.post({"patient": "p-77"}).offset
        client.post({"patient": "p-78", "padding": json.loads("[" * 200 + "]" * 200)})
        assert client.count(query="patient:p-77").undecided
    *records, _ = cli.run("erase", "patient:p-77", "--dry-run", "--output", "json").objects
    assert [record["offset"] for record in records] == [plain]


def test_key_can_come_from_a_pipe(shared: DevCluster, cli: CommandLine, tmp_path: Path) -> None:
    canary = post_canary(shared)
    os.mkfifo(tmp_path / "pipe")
    writer = threading.Thread(target=(tmp_path / "pipe").write_bytes, args=[(tmp_path / "erasure.key").read_bytes()])
    writer.start()
    assert erase(cli, canary.word, "--file=saved.orders", key="pipe").code == 0
    writer.join()
    assert_erased(shared, canary)

    (tmp_path / "erasure.key").write_text("$ANSIBLE_VAULT;1.1;AES256\n3132")
    assert "<(ansible-vault view erasure.key)" in erase(cli, "anna").err


def test_order_is_applied_on_the_running_nodes_while_one_is_down(shared: DevCluster, cli: CommandLine) -> None:
    canary = post_canary(shared)
    *running, stopped = shared.nodes
    shared.kill(stopped.name)
    assert erase(cli, canary.word).out.endswith(f"; not confirmed on {stopped.name}\n")
    for node in running:
        shared.restart(node.name)
        with client_of(node) as client:
            assert client.get(canary.record.id).erased
    wait_finished(shared)
    assert f"not confirmed on {stopped.name}" in cli.run("status").out
    assert is_on_disk(stopped, canary)

    shared.start(stopped.name)
    wait_finished(shared)
    assert_erased(shared, canary)


def test_unfinished_erasure_is_never_reported_as_not_applied(shared: DevCluster, cli: CommandLine) -> None:
    canary = post_canary(shared)
    resubmit = ("erase", "--orders=erasure.orders", "--yes", "--wait=1ms")
    count = status_of(shared.layout, shared.master).erasures
    with closing(sqlite3.connect(shared.master.data_dir / "log.db")) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM state").fetchall()  # keeps the node from emptying its write-ahead log
        assert erase(cli, canary.word, "--wait=1ms").code in (ExitCode.UNKNOWN_OUTCOME, ExitCode.CONCERN_TIMEOUT)
        eventually_true(lambda: status_of(shared.layout, shared.master).erasures > count, what="it is committed")
        assert cli.run(*resubmit).code == ExitCode.CONCERN_TIMEOUT
    wait_finished(shared)
    assert cli.run(*resubmit).code == 0


async def test_outcome_is_unknown_if_the_submission_gets_no_response() -> None:
    order = KEY.sign(make_order([(1, 1)], by="test", reason="case 17"), "dev")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with AsyncClient(f"127.0.0.1:{silent.getsockname()[1]}", token=TOKEN, timeout_s=0.1) as client:
            with pytest.raises(CommandRejected) as raised:
                await carry_out(client, [order], wait_s=0, progress=lambda _: None)
    assert raised.value.exit_code == ExitCode.UNKNOWN_OUTCOME


def test_interrupted_erase_can_be_repeated_and_never_disturbs_clients(
    shared: DevCluster, cli: CommandLine, tmp_path: Path
) -> None:
    saved = tmp_path / "erasure.orders"
    saved.touch()
    for delay_s in (0, 0.02, 0.1, 0.3):  # varies the stage at which the command dies
        canary = post_canary(shared)
        before = status_of(shared.layout, shared.nodes[0]).erasures
        size = saved.stat().st_size
        with cli.started("erase", canary.word, "--reason=case 17", "--signing-key=erasure.key", "--yes") as process:
            eventually_true(lambda size=size: saved.stat().st_size > size, what="the order is saved")  # type: ignore[misc]
            time.sleep(delay_s)
            process.kill()
        with client_of(*shared.nodes, timeout_s=5) as client:
            assert client.get(client.post("still served").id).payload == b"still served"
        assert erase(cli, canary.word).code == 0
        assert_erased(shared, canary)
        assert status_of(shared.layout, shared.nodes[0]).erasures == before + 1


def test_order_for_another_cluster_is_rejected_or_matches_nothing(
    shared: DevCluster, cli: CommandLine, tmp_path: Path
) -> None:
    canary = post_canary(shared)
    name = status_of(shared.layout, shared.master).cluster
    foreign = KEY.sign(order_for([canary.record]), "staging")
    (tmp_path / "foreign").write_bytes(foreign.encode())
    assert "does not accept the signature" in cli.fails(3, "erase", "--orders=foreign", "--yes")["message"]
    for order in (foreign, OTHER_KEY.sign(foreign, name), order_for([canary.record])):
        with pytest.raises(BadRequest, match="not signed for this cluster"):
            submit(shared, shared.master, order)

    # This staging cluster has the same name and key, but its record arrived at another time.
    namesake = KEY.sign(order_for([canary.record._replace(time_ms=canary.record.time_ms - 1)]), name)
    (tmp_path / "namesake").write_bytes(namesake.encode())
    assert cli.run("erase", "--orders=namesake", "--yes").out.endswith("but no record on the nodes matches\n")
    assert all(is_on_disk(node, canary) for node in shared.nodes)


def test_planted_order_is_neither_signed_nor_an_obstacle(shared: DevCluster, cli: CommandLine, tmp_path: Path) -> None:
    assert erase(cli, post_canary(shared).word).code == 0
    evidence = post_canary(shared)
    with (tmp_path / "erasure.orders").open("ab") as file:
        file.write(order_for([evidence.record], reason="planted").encode() + b"\n")
    resubmit = ("erase", "--orders=erasure.orders", "--yes")
    for options in ([], ["--signing-key=erasure.key"]):
        ran = cli.run(*resubmit, *options)
        assert (ran.code, "'planted'" in ran.err) == (0, True)
        assert ran.out.endswith("skipped 1 saved order (see the notes)\n")
    assert all(is_on_disk(node, evidence) for node in shared.nodes)

    assert evidence.word in cli.run(*resubmit, "--signing-key=erasure.key", "--sign-new").out
    assert_erased(shared, evidence)
    assert "contains no erasure orders" in cli.fails(3, "erase", "--orders=erasure.key", "--yes")["message"]


def test_outdated_config_stops_neither_reads_nor_posts(shared: DevCluster, cli: CommandLine) -> None:
    erased = post_canary(shared)
    erase_records(shared, [erased.record])
    logged = {node.name: events(node).count("damaged") for node in shared.nodes}
    for node in shared.nodes:
        edit_config(node, erasure_keys=[])
        shared.restart(node.name)
        wait_for_problem(shared, node, "erasure_untrusted")
        wait_finished(shared)
        assert_erased(shared, erased)
        post_canary(shared)
    assert {node.name: events(node).count("damaged") for node in shared.nodes} == logged

    # The master holds an order back, because one node would not apply it.
    kept = post_canary(shared)
    *updated, outdated = shared.nodes
    reconfigure(shared, updated, erasure_keys=[KEY.public])
    assert f"erasure is not enabled on {outdated.name}" in erase(cli, kept.word).err
    cli.run("switchover", "--to", updated[0].name)
    order = KEY.sign(order_for([kept.record]), status_of(shared.layout, outdated).cluster)
    assert submit(shared, updated[1], order) == 0
    wait_for_problem(shared, updated[0], f"not in the erasure_keys of {outdated.name}")
    post_canary(shared)  # on all nodes

    reconfigure(shared, [outdated], erasure_keys=[KEY.public])
    eventually_true(lambda: submit(shared, outdated, order), what="the order is committed")
    wait_finished(shared)
    assert_erased(shared, kept)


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
    # The number of repairs varies: a read that began before a repair reports the fault again, which repeats the repair.
    repairs = re.findall(r"offsets (\d+) to (\d+) were repaired", node.log_file.read_text())
    assert any(int(first) <= forged.record.offset <= int(last) for first, last in repairs)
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
    erase_records(shared, [canary.record])
    node = shared.nodes[2]

    shared.kill(node.name)
    roll_back(node)
    assert is_on_disk(node, canary)
    shared.start(node.name)
    wait_finished(shared)
    assert_erased(shared, canary)

    shared.kill(node.name)
    shutil.rmtree(node.data_dir)
    edit_config(node, erasure_keys=[OTHER_KEY.public])
    shared.start(node.name)
    wait_for_problem(shared, node, "replication has stopped at an erasure")
    reconfigure(shared, [node], erasure_keys=[KEY.public])
    wait_finished(shared)
    assert_erased(shared, canary)


def test_copied_split_is_deleted_when_the_node_learns_of_an_order(shared: DevCluster) -> None:
    peer, _, node = shared.nodes
    canary = post_canary(shared)
    with client_of(peer) as client:
        list(client.post_many([{"user": "bo"}] * 130))
        size = client.status().commit_size
        eventually_true(lambda: (client.status().indexed or 0) > size - 64, what="the canary is indexed")
    with client_of(node) as client:
        client.count(min_offset=size - 1)
    shared.stop(peer.name, node.name)
    shutil.rmtree(node.data_dir / "search", ignore_errors=True)
    shutil.copytree(peer.data_dir / "search", node.data_dir / "search")
    [copied] = index_files(node)
    staged = shutil.copytree(copied, copied.with_suffix(".deleted"))
    # The link count reveals whether any split still has this file, including an extension of the copied one.
    terms = node.directory / "copied-terms"
    terms.hardlink_to(max(copied.glob("*.term"), key=lambda file: file.stat().st_size))
    shared.start(peer.name)
    erase_records(shared, [canary.record])

    shared.start(node.name)
    wait_finished(shared)
    assert (copied.exists(), staged.exists(), terms.stat().st_nlink) == (False, False, 1)
    assert_erased(shared, canary)


@pytest.mark.slow
def test_stolen_key_is_replaced(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", settings=ENABLED) as cluster:
        cli = CommandLine(cluster.client_env(), cwd=tmp_path)
        KEY.write(tmp_path / "erasure.key")
        canary = post_canary(cluster)
        assert erase(cli, canary.word).code == 0

        [new_key] = cli.objects("keys", "generate-erasure", "--out=new.key")
        reconfigure(cluster, erasure_keys=[new_key["public_key"]])
        assert "does not accept the signature" in erase(cli, "anna").err
        wait_for_problem(cluster, cluster.master, "a new node cannot catch up")
        down = cluster.nodes[1]
        cluster.kill(down.name)
        signed = cli.run("erase", "--orders=erasure.orders", "--signing-key=new.key", "--yes")
        assert signed.out.endswith(f"with order 1; not confirmed on {down.name}\n")
        cluster.start(down.name)
        eventually_true(
            lambda: cli.run("status").code == 0 and "erasure_untrusted" not in cli.run("status", "--output=json").out,
            what="all nodes have the new signature",
        )

        replaced = cluster.nodes[2]
        cluster.kill(replaced.name)
        shutil.rmtree(replaced.data_dir)
        cluster.start(replaced.name)
        wait_finished(cluster, 1)
        assert_erased(cluster, canary)


def test_restore_applies_later_orders_and_spares_reused_offsets(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", nodes=1, settings=ENABLED) as cluster:
        [node] = cluster.nodes
        cli = CommandLine(cluster.client_env(), cwd=tmp_path)
        config = ("--config", str(node.config_file))
        canary = post_canary(cluster)
        cli.succeeds("backup", *config, "--out", "old.backup")
        with client_of(node) as client:
            list(client.post_many(["lost"] * 30))
            lost = list(client.list(text="lost"))
        order = erase_records(cluster, [canary.record, *lost])
        cli.succeeds("backup", *config, "--out", "new.backup")
        assert "31 records, requested by test: case 17" in cli.succeeds("verify", "new.backup", *config).out

        shutil.copy(tmp_path / "old.backup", tmp_path / "blanked.backup")
        blank_record(tmp_path / "blanked.backup", canary.record.offset)
        rejected = cli.run("verify", "blanked.backup", *config)
        assert (rejected.code, "tampered" in rejected.err) == (10, True)

        status = status_of(cluster.layout, node)
        cluster.stop()
        shutil.rmtree(node.data_dir)
        assert cli.run("restore", "blanked.backup", *config, "--no-orders", "--yes").code == 10
        (tmp_path / "empty").touch()
        assert cli.run("restore", "old.backup", *config, "--orders=empty", "--yes").code == 3
        assert "--no-orders" in cli.fails(2, "restore", "old.backup", *config, "--yes")["remedy"]
        assert not node.data_dir.exists()
        cli.succeeds("restore", "old.backup", *config, "--drill")
        cli.succeeds("restore", "old.backup", *config, "--no-orders", "--yes")
        assert is_on_disk(node, canary)

        shutil.rmtree(node.data_dir)
        forged = OTHER_KEY.sign(order_for(lost), status.cluster)
        (tmp_path / "saved").write_bytes(b"\n".join([b'{"order":"torn', order.encode(), forged.encode()]))
        restore = ("restore", "old.backup", *config, "--orders=saved", "--yes")
        stopped = cli.run(*restore)
        assert (stopped.code, "--skip-untrusted-orders" in stopped.err) == (3, True)
        assert not node.data_dir.exists()
        [restored] = cli.run(*restore, "--skip-untrusted-orders", "--output=json").objects
        assert (restored["newer_orders"], restored["skipped_orders"]) == (1, 2)
        assert not is_on_disk(node, canary)  # even before the node starts
        cluster.start()
        wait_finished(cluster, 1)
        with client_of(node) as client:
            list(client.post_many(["new"] * 30))
            cluster.restart(node.name)  # applies the order again
            wait_finished(cluster, 1)
            assert client.count(text="new").total == 30
        assert "lost in a restore" in cli.run("erase", "lost", "--dry-run").err
        assert_erased(cluster, canary)


def test_order_that_is_missing_from_the_store_is_saved_again(shared: DevCluster) -> None:
    """Otherwise, it would be lost once retention deletes its erasure record."""
    erase_records(shared, [post_canary(shared).record])
    node = shared.nodes[1]
    shared.stop(node.name)
    query = "SELECT data FROM orders ORDER BY number"
    stored = execute(node.data_dir / "log.db", query)
    execute(node.data_dir / "log.db", "UPDATE orders SET data = X'00' WHERE number = 1")
    shared.start(node.name)
    eventually_true(lambda: execute(node.data_dir / "log.db", query) == stored, what="the row is rewritten")


@pytest.mark.slow
def test_erasure_resumes_after_kills(tmp_path: Path) -> None:
    with running_cluster(tmp_path, nodes=1, settings=ENABLED) as cluster:
        [node] = cluster.nodes
        with client_of(node) as client:
            for _ in range(2000):
                client.post("canary")
            submit(cluster, node, KEY.sign(order_for(client.list(include_system=False)), client.status().cluster))
            for step in ("records are erased", "records are erased", "deleting parts of the search index"):
                wait_for_problem(cluster, node, step)
                cluster.kill()
                cluster.start()
            wait_finished(cluster, 1)
            assert client.count(text="canary").total == 0
        assert b"canary" not in stored_bytes(node.data_dir)
    assert verify_node(cluster, node).erased_records == 2000
