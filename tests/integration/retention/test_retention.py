"""Tests for retention on real nodes, with their clocks shifted by days."""

from __future__ import annotations

import asyncio
import os
import shutil
import sqlite3
import subprocess
import sys
import time
import uuid
from collections.abc import Iterable, Iterator
from contextlib import closing
from itertools import chain
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import pytest

from replicad.client import (
    Client,
    NewMessage,
    NotFound,
    OffsetExpired,
    StorageFull,
    VerificationError,
    evidence,
    verify_evidence,
)
from replicad.dev.layout import CLUSTER
from replicad.dev.process import node_env
from replicad.storage.bootstrap import mark_new_cluster
from replicad.text.json_text import time_text
from tests.support.clocks import DAY_S, LIBRARY, QUICK, Clocks, running_with_clocks
from tests.support.commandline import CommandLine
from tests.support.gateway import TOKEN, running_gateway
from tests.support.nodes import PATIENT, edit_config, events, log_lines, raw_logs, reload, verify_node
from tests.support.public_log import PublicLog, failure
from tests.support.results import all_posted
from tests.support.small_disk import small_disk
from tests.support.waiting import PATIENCE_S, eventually_true

pytestmark = pytest.mark.skipif(LIBRARY is None, reason="faketime is not installed")

KEEP = {**PATIENT, "failover": "manual", "retention": {"keep": "1d"}}
TEN_YEARS = 3650.0


def post(client: Client, word: str, count: int = 300, *, w: str = "majority") -> list[int]:
    new = [NewMessage(f"{word} {n}", f"{word}-{n}") for n in range(count)]
    return [each.offset for each in all_posted(client.post_many(new, write_concern=w))]


def evidence_hints(lines: Iterable[bytes | str], policy: str) -> list[str]:
    evidence = verify_evidence(lines, policy)
    list(evidence)
    return [hint.code for hint in evidence.hints]


class Story(NamedTuple):
    """Two days of records. Retention has deleted the first day, during which node-3 was stopped."""

    clocks: Clocks
    client: Client
    cli: CommandLine
    begin: int
    idle_at: int
    policy: str
    receipt: str  # of a dropped record
    export: Iterator[str]  # started before its records were deleted


@pytest.fixture(scope="module")
def story(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Story]:
    directory = tmp_path_factory.mktemp("retention")
    with running_with_clocks(directory / "cluster", KEEP) as clocks, clocks.client("node-1") as client:
        cli = CommandLine(
            clocks.cluster.client_env() | {"REPLICAD_ADDRESS": clocks.cluster.master.address}, cwd=directory
        )
        client.add_consumer("slow", "start")
        client.add_consumer("gone", "start")
        client.remove_consumer("gone")
        post(client, "first", 10, w="all")
        (directory / "policy").write_text(policy := client.policy())
        (directory / "too-old").write_text(client.checkpoint().note)
        cli.succeeds("backup", "--config", str(clocks.cluster.master.config_file), "--out", "expired.backup")
        clocks.cluster.kill("node-3")
        post(client, "old")
        receipt, _ = client.receipt("old-7", policy=policy)
        lines = client.evidence(text="old")
        with patch.object(evidence, "MAX_RECEIPTS", 8):  # otherwise, one request would prove all of the records
            export = chain([next(lines), next(lines)], lines)
        idle_at = client.add_consumer("idle", "end").position  # only its own record follows, which an archive needs
        begin = clocks.advance(0.5)
        clocks.days += 0.7
        clocks.write()
        eventually_true(clocks.have_moved, what="the clocks have moved")
        post(client, "new")
        (directory / "state").write_text(client.checkpoint().note)
        clocks.advance(0.4)
        clocks.wait_for_start_offset(begin)
        yield Story(clocks, client, cli, begin, idle_at, policy, receipt, export)


def test_reads_default_to_start_offset_and_fail_below_it(story: Story) -> None:
    client, cli, begin = story.client, story.cli, story.begin
    assert (
        client.status().begin
        == next(client.list(include_system=True)).offset
        == next(client.tail(include_system=True)).offset
        == begin
    )
    assert (
        [each.offset for each in client.list(newest_first=True, include_system=True)][-1]
        == next(client.list(last=10**6, include_system=True)).offset
        == begin
    )
    assert [each.text for each in client.list(text="7")] == ["new 7"]
    oldest = next(client.list(include_system=True))
    hint = f"the oldest retained record is from {time_text(oldest.time_ms)}"
    hint += "; if you have an archive, search it with `replicad-archive list` or `count`"
    for read in (client.list(0), client.tail(begin - 1), client.list(0, text="7"), client.list(0, newest_first=True)):
        with pytest.raises(OffsetExpired, match=f"the log starts at offset {begin}; {hint}") as caught:
            next(read)
        assert caught.value.offset == begin
    with pytest.raises(NotFound, match=f"at or after offset {begin}; {hint}"):
        client.outcome("old-7")
    ran = cli.run("list", "--text", "old")
    assert (ran.code, ran.out) == (0, "")
    assert ran.err.splitlines() == [
        f"note: older records were deleted and are not included: the log starts at offset {begin}; {hint}",
        "note: no records match: old AND @system:false",
        "note: only whole words match, and leading or trailing punctuation is significant; remove the punctuation,"
        " or try *part*",
    ]
    cli.succeeds("list", "--text", "new", "-n", "3")
    assert f"are not included: the log starts at offset {begin}; {hint}" in cli.run("count").err
    assert cli.fails(5, "list", "--from", "0")["offset"] == begin


async def test_grpc_and_http_report_start_offset(story: Story, tmp_path: Path) -> None:
    cluster, begin = story.clocks.cluster, story.begin
    async with raw_logs(cluster) as logs:
        log = PublicLog(logs["node-2"])
        everything = {"include_system": True}  # the record at the start offset may be a system record
        listed = await log.call("List", limit=1, filter=everything)
        tailed = await log.call("Tail", filter=everything).read()
        for page in (listed, tailed):
            assert page.begin == page.records[0].offset == begin
        for call in (
            log.call("List", from_offset=0),
            log.call("Receipt", offset=1),
            log.call("Checkpoint", old_size=1),
        ):
            code, detail = await failure(call)
            assert (code, detail.code, detail.offset) == ("OUT_OF_RANGE", 410, begin)
    with running_gateway(tmp_path, story.cli.env) as gateway:
        async with gateway.client() as http:
            assert (await http.get("/v1/records?limit=1")).json["begin"] == begin
            for path in (
                "/v1/records?format=csv",
                "/v1/stream",
                "/v1/stream?text=old&since=30d",
                "/v1/evidence?text=7",
            ):
                async with http.session.get(path, headers={"Authorization": f"Bearer {TOKEN}"}) as response:
                    assert response.headers["Replicad-Begin"] == str(begin)
            for path in ("/v1/records?text=old", "/v1/count", "/v1/records/old-7", "/v1/records?from=0"):
                assert "the oldest retained record is from 20" in str((await http.get(path)).json)
            async with http.session.get("/v1/evidence?text=7", headers={"Authorization": f"Bearer {TOKEN}"}) as export:
                exported = await export.text()
            assert evidence_hints(exported.splitlines(), story.policy) == ["records_deleted"]
            for path in ("/v1/records?from=0", "/v1/stream?from=0"):
                answer = await http.get(path)
                assert (answer.status, answer.json["offset"]) == (410, begin)
            assert f"at or after offset {begin}" in (await http.get("/v1/records/old-7")).json["detail"]
            async with http.stream("include_system=true") as stream:
                assert (await stream.record())["offset"] == begin
            assert f"keep 24h; the log starts at offset {begin}" in (await http.get("/v1/status")).json["retention"]


def test_receipts_and_saved_checkpoints_survive_retention(story: Story, tmp_path: Path) -> None:
    (receipt := tmp_path / "receipt").write_text(story.receipt)
    story.cli.succeeds("verify-receipt", str(receipt), "--policy", "policy")
    check = ("checkpoint", "--policy", "policy", "--keep", "1d", "--state")
    assert story.cli.succeeds(*check, "state").out.startswith("consistent")
    assert story.cli.fails(10, *check, "too-old")["check"] == "dropped"


def test_export_overtaken_by_retention_fails_and_can_be_repeated(story: Story) -> None:
    lines: list[str] = []
    with pytest.raises(OffsetExpired):
        lines.extend(story.export)
    assert len(lines) > 1
    with pytest.raises(VerificationError, match="the export was interrupted"):
        list(verify_evidence(lines, story.policy))
    assert [record.text for record in verify_evidence(story.client.evidence(text="7"), story.policy)] == ["new 7"]


@pytest.mark.parametrize("newest_first", [False, True])
def test_export_reports_deleted_records(story: Story, newest_first: bool) -> None:
    assert evidence_hints(story.client.evidence(text="7", newest_first=newest_first), story.policy) == [
        "records_deleted"
    ]
    assert evidence_hints(story.client.evidence(story.begin, text="7", newest_first=newest_first), story.policy) == []


@pytest.mark.parametrize("newest_first", [False, True])
def test_later_pages_skip_deleted_records(story: Story, newest_first: bool) -> None:
    first = story.client.page(limit=2, newest_first=newest_first)
    second = story.client.page(first.next_cursor, limit=2, newest_first=newest_first)
    assert first.records + second.records == list(story.client.list(order="event", limit=4, newest_first=newest_first))


def test_a_consumer_outlasts_its_records_and_skips_none_silently(story: Story) -> None:
    client, cli = story.client, story.cli
    assert [(each.name, each.position) for each in client.list_consumers()] == [("idle", story.idle_at), ("slow", 0)]
    assert "consumers reset slow --to start" in cli.fails(5, "consume", "slow", "--once", "--exec", "cat")["remedy"]
    late = cli.fails(5, "consumers", "add", "late", "--from", "30d")
    assert (late["offset"], late["remedy"]) == (
        story.begin,
        "to skip the deleted records, specify `start` as the position",
    )
    assert client.reset_consumer("slow", "start").position == story.begin
    assert client.add_consumer("gone", "end").version.startswith("4-")


def test_nodes_missing_deleted_records_can_join_lead_and_be_backed_up(story: Story) -> None:
    clocks, cluster, begin = story.clocks, story.clocks.cluster, story.begin
    again = story.client.post("another message", id="first-1")
    assert not again.duplicate
    cluster.start("node-3", timeout_s=PATIENCE_S)
    story.client.post("node-3 is back", write_concern="all")
    cluster.kill("node-2")
    shutil.rmtree((replaced := cluster.node("node-2")).data_dir)
    story.cli.fails(15, "restore", "expired.backup", "--join", "--config", str(replaced.config_file))
    assert not replaced.data_dir.exists()
    cluster.start("node-2", timeout_s=PATIENCE_S)
    story.client.post("node-2 is new", write_concern="all")
    assert [events(cluster.node(name)).count("base_stored") for name in ("node-2", "node-3")] == [1, 1]
    eventually_true(lambda: all(node.ready for node in story.client.status().nodes), what="all are in sync")
    story.client.switchover("node-2")
    with clocks.client() as client:
        assert (kept := client.receipt("new-0", policy=story.policy)[1].offset) >= begin
        assert client.post("another message", id="first-1").offset == again.offset
    [made] = story.cli.objects("backup", "--config", str(replaced.config_file), "--out", "log.backup")
    [report] = story.cli.objects("verify", "log.backup", "--policy", "policy", "--checkpoint", "state")
    assert (made["begin"], report["begin"], report["proved"]) == (begin, begin, True)
    assert story.cli.run("verify", "log.backup", "--policy", "policy", "--checkpoint", "too-old").code == 15

    cluster.kill()
    log_id: list[str] = []
    for node in cluster.nodes:
        verify_node(cluster, node)
        shutil.rmtree(node.data_dir)
        ran = story.cli.run(
            "restore", "log.backup", "--config", str(node.config_file), "--yes", "--output=json", *log_id
        )
        assert (ran.code, "will delete any restored records that have expired" in ran.err) == (0, True), ran
        log_id = ["--log-id", ran.objects[0]["log_id"]]
    cluster.start(timeout_s=PATIENCE_S)
    with clocks.client() as client:
        assert (client.post("new 0", id="new-0").offset, client.status().begin) == (kept, begin)


@pytest.mark.slow
def test_retention_config_is_local_and_node_without_it_rejects_log_base(tmp_path: Path) -> None:
    with running_with_clocks(tmp_path, {**PATIENT, "failover": "manual"}) as clocks, clocks.client() as client:
        cluster, cli = clocks.cluster, CommandLine.of(clocks.cluster)
        post(client, "old", w="all")
        begin = clocks.advance(1)
        post(client, "new", w="all")
        clocks.advance(3)
        edit_config(cluster.master, retention={"keep": "1d"})
        check = ["faketime", "-f", "+4d", sys.executable, "-m", "replicad", "--check-config", "--config"]
        env = node_env(token=cluster.layout.token)
        said = subprocess.check_output(
            [*check, cluster.master.config_file], env=env, stderr=subprocess.STDOUT, text=True
        )
        assert f"retention: with keep 24h, this node can delete {begin} of its {begin + 300} records now" in said
        asyncio.run(reload(cluster, "node-1"))
        eventually_true(lambda: client.status().retention_waits == "the voters node-2, node-3", what="it says why")
        assert not list(client.list(headers={"replicad:type": "retain"}))

        edit_config(cluster.node("node-2"), retention={"keep": "1d"})
        asyncio.run(reload(cluster, "node-2"))
        clocks.wait_for_start_offset(begin, "node-1", "node-2")
        post(client, "old", 5, w="all")  # node-3 still has these ids
        with clocks.client("node-3") as whole:
            assert (whole.status().begin, len(list(whole.list(id="old-1", scan=True)))) == (0, 2)
        cluster.stop("node-3")
        verify_node(cluster, keeper := cluster.node("node-3"))
        post(client, "missed")
        begin = clocks.advance(1)
        client.post("later")
        clocks.advance(2)
        clocks.wait_for_start_offset(begin)
        cluster.start("node-3")
        eventually_true(lambda: "reset --follow node-1" in clocks.status("node-3").detail, what="node-3 refuses")
        size = clocks.status("node-3").size
        cluster.stop("node-3")
        [reset] = cli.objects("reset", "--follow", "node-1", "--config", str(keeper.config_file))
        assert (reset["quarantined"], reset["are_dropped"]) == (size, True)
        cluster.start("node-3")
        client.post("all are back", write_concern="all")


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["base", "first batches", "one batch that the others have dropped"])
def test_corrupt_log_is_rebuilt(tmp_path: Path, damage: str) -> None:
    with running_with_clocks(tmp_path, KEEP) as clocks, clocks.client() as client:
        cluster, node = clocks.cluster, clocks.cluster.node("node-3")
        post(client, "old", w="all")
        begin = first = clocks.advance(1)
        post(client, "new", w="all")
        client.post("in a batch of its own", write_concern="all")
        later = clocks.advance(1.1)
        clocks.wait_for_start_offset(begin)
        client.post("last", write_concern="all")
        eventually_true(lambda: f"below offset {first} is free" in "".join(log_lines(node)), what="the sweep")
        cluster.stop("node-3")
        if "others" in damage:
            clocks.advance(1.1)
            clocks.wait_for_start_offset(begin := later)
        with closing(sqlite3.connect(node.data_dir / "log.db")) as database, database:
            if damage == "base":
                database.execute("UPDATE meta SET value = value || 'x' WHERE key = 'base'")
            else:
                end = first + 1 if "others" in damage else later
                database.execute("UPDATE batches SET epoch = 0 WHERE first_offset < ?", (end,))
        cli, command = CommandLine.of(cluster), ["rebuild", "--config", str(node.config_file)]
        if "others" in damage:
            assert "pass --drop-older" in cli.run(*command).err
            command.append("--drop-older")
        [rebuilt] = cli.objects(*command)
        assert rebuilt["size"] - rebuilt["own"] - rebuilt["fetched"] == rebuilt["begin"] >= begin
        cluster.start("node-3")
        client.post("all are back", write_concern="all")
        assert clocks.status("node-3").begin >= begin
        cluster.stop("node-3")
        verify_node(cluster, node)


@pytest.mark.slow
@pytest.mark.parametrize("is_permanent", [False, True], ids=["for a moment", "permanently"])
@pytest.mark.parametrize("clock", [TEN_YEARS, -TEN_YEARS, 0.5, "2001-01-01 00:00:00"])
def test_wrong_master_clock_does_not_affect_retention_on_workers(
    tmp_path: Path, clock: float | str, is_permanent: bool
) -> None:
    """apache/kafka#19137, redpanda-data/redpanda#9820."""
    with running_with_clocks(tmp_path, KEEP) as clocks, clocks.client() as client:
        first, right_ms = clocks.advance(0.1), clocks.status("node-1").time_ms
        clocks.wrong["node-1"] = clock
        clocks.write()
        eventually_true(lambda: abs(clocks.status("node-1").time_ms - right_ms) > 10**7, what="the clock is wrong")
        post(client, "wrong time", w="all")
        clocks.wrong = clocks.wrong if is_permanent else {}
        size = clocks.advance(0.1)
        client.post("later", write_concern="all")
        clocks.advance(0.8)
        assert max(clocks.status(node.name).begin for node in clocks.cluster.nodes) <= first
        client.post("even later", write_concern="all")
        clocks.advance(0.3)
        clocks.wait_for_start_offset(size, "node-2", "node-3")
        assert {clocks.status(name).begin for name in ("node-2", "node-3")} == {size}


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_brief_error_of_all_clocks_deletes_nothing_even_after_restart(tmp_path: Path, nodes: int) -> None:
    with running_with_clocks(tmp_path, KEEP | {"tuning": QUICK}, nodes=nodes) as clocks, clocks.client() as client:
        post(client, "young")
        clocks.advance(0.1)
        clocks.advance(TEN_YEARS)
        eventually_true(lambda: "ten minutes" in client.status().retention_waits, what="it waits")
        assert client.status().expired_size == 0
        for node in clocks.cluster.nodes:
            clocks.cluster.stop(node.name)
            for file in node.data_dir.glob("log.db*"):
                os.utime(file, (time.time() + clocks.days * DAY_S,) * 2)  # as a real clock would have done
            clocks.cluster.start(node.name)
        names = clocks.cluster.running()
        eventually_true(
            lambda: all("ten minutes" in clocks.status(name).retention_waits for name in names), what="all still wait"
        )
        clocks.advance(-TEN_YEARS)
        eventually_true(lambda: not client.status().retention_waits, what="nothing has expired")
        assert client.status().begin == 0


@pytest.mark.slow
@pytest.mark.parametrize("ids", ["ascending", "random"])
def test_file_size_is_stable_for_a_week(tmp_path: Path, ids: str) -> None:
    with running_with_clocks(tmp_path, KEEP) as clocks, clocks.client() as client:
        nodes, sizes, pages = clocks.cluster.nodes, [0, 0], []
        for _ in range(16):
            new = [NewMessage(os.urandom(200), str(uuid.uuid4()) if ids == "random" else None) for _ in range(5000)]
            all_posted(client.post_many(new, write_concern="all"))
            # Nothing expires during the first step, so all nodes mark the same size. Their marks can differ in the
            # second, which appends a retention record, and a node with a smaller mark would delete one round later.
            sizes.append(clocks.advance(0.05))
            clocks.advance(0.4)
            clocks.wait_for_start_offset(begin := sizes[-3])
            swept = f"below offset {begin} is free" if begin else ""
            for node in nodes:
                eventually_true(lambda n=node, text=swept: text in "".join(log_lines(n)), what="the sweep")  # type: ignore[misc]
            uri = f"file:{nodes[1].data_dir / 'log.db'}?mode=ro"
            with closing(sqlite3.connect(uri, uri=True)) as database, closing(sqlite3.connect(":memory:")) as copy:
                database.backup(copy)
                (all_pages,) = copy.execute("PRAGMA page_count").fetchone()
                (free_pages,) = copy.execute("PRAGMA freelist_count").fetchone()
                # A bucket of ids forgets dropped records at its next turn, which is 262,144 records later.
                copy.execute("DROP TABLE id_buckets")
                bucket_pages = copy.execute("PRAGMA freelist_count").fetchone()[0] - free_pages
            pages.append(all_pages - bucket_pages)
        print(pages)
        assert pages[-1] < 1.05 * pages[6] < 5 * pages[0]
        assert not any("index_failed" in events(node) or "damaged" in events(node) for node in nodes)


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a small disk")
def test_a_full_disk_becomes_writable_with_a_shorter_time(tmp_path: Path) -> None:
    settings = {"retention": {"keep": "30d"}, "limits": {"disk_reserve": "16MiB"}}
    with running_with_clocks(tmp_path, settings, nodes=1, start=False) as clocks:
        cluster, node = clocks.cluster, clocks.cluster.master
        shutil.rmtree(node.data_dir)
        with (
            small_disk(node.data_dir, 96 << 20),
            Client(node.address, token=cluster.layout.token, timeout_s=3) as client,
        ):
            mark_new_cluster(node.data_dir, cluster=CLUSTER, node=node.name)
            cluster.start()
            with pytest.raises(StorageFull):  # noqa: PT012 - until it is full
                while True:
                    client.post(os.urandom(256 << 10))
            size = clocks.advance(1)
            clocks.days += 3
            clocks.write()
            edit_config(node, retention={"keep": "2d"})
            asyncio.run(reload(cluster, node.name))
            clocks.wait_for_start_offset(size - 1)
            eventually_true(lambda: "swept" in events(node), what="the sweep")
            with clocks.client() as patient:
                for _ in range(100):
                    patient.post(os.urandom(256 << 10))
            cluster.stop()


@pytest.mark.slow
def test_an_old_time_of_the_log_file_does_not_expire_new_records(tmp_path: Path) -> None:
    with running_with_clocks(tmp_path, KEEP, nodes=1) as clocks, clocks.client() as client:
        begin = clocks.advance(0.1)
        clocks.days += 3
        clocks.write()
        clocks.wait_for_start_offset(begin)
        new = client.post("new").offset
        clocks.cluster.stop("node-1")
        for file in clocks.cluster.node("node-1").data_dir.glob("log.db*"):
            os.utime(file, (1, 1))
        clocks.cluster.start("node-1")
        clocks.advance(0.1)
        assert clocks.status("node-1").expired_size <= new
