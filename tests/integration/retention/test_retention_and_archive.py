"""Test that retention waits for the archiver, and that an archive containing retention records can be restored."""

from __future__ import annotations

import asyncio
import os
import shutil
from pathlib import Path

import pytest

pytest.importorskip("pyarrow", reason="only with the extra archive")

from replicad.archive.target import Directory
from replicad.client import BadRequest, OffsetExpired, verify_receipt
from replicad.errors import CommandRejected, TargetError
from tests.support.archives import (
    ArchiverRound,
    WatchedDirectory,
    archive_module,
    archive_program,
    offsets_in,
    restore_all_nodes,
)
from tests.support.clocks import LIBRARY, running_with_clocks
from tests.support.commandline import CommandLine
from tests.support.nodes import edit_config, reload
from tests.support.results import all_posted
from tests.support.waiting import eventually_true

pytestmark = pytest.mark.skipif(LIBRARY is None, reason="faketime is not installed")


def test_by_default_retention_waits_for_every_archiver_that_an_admin_added(tmp_path: Path) -> None:
    settings = {"retention": {"keep": "1d"}}
    with running_with_clocks(tmp_path / "cluster", settings, nodes=1) as clocks, clocks.client() as client:
        client.add_consumer("archive", "start")
        client.add_consumer("offsite", "start", archiver=True)
        client.add_consumer("siem", "start")
        all_posted(client.post_many(["old"] * 300))
        begin = clocks.advance(1)
        client.post("new")
        clocks.advance(2.1)
        eventually_true(lambda: client.status().overdue == begin, what="the records are overdue")
        assert client.status().wait_for == ("archive", "offsite")

        archive_program(clocks.cluster, tmp_path).succeeds("run", "--once", "archive")
        eventually_true(lambda: "offsite" in client.status().retention_waits, what="it waits for the other archiver")
        assert client.status().begin == 0
        cli = CommandLine(clocks.cluster.client_env(), cwd=tmp_path)
        eventually_true(
            lambda: "replicad-cli consumers remove offsite" in cli.succeeds("status").out, what="the remedy"
        )

        cli.succeeds("consumers", "remove", "offsite")
        archive_program(clocks.cluster, tmp_path).succeeds("run", "--once", "archive")
        clocks.wait_for_start_offset(begin)


def test_records_are_not_deleted_until_archived(tmp_path: Path) -> None:
    """apache/pulsar#13219."""
    settings = {"retention": {"keep": "1d", "wait_for": ["archive"]}}
    with running_with_clocks(tmp_path / "cluster", settings, nodes=1) as clocks, clocks.client() as client:
        cli, archiver = (
            CommandLine(clocks.cluster.client_env(), cwd=tmp_path),
            archive_program(clocks.cluster, tmp_path),
        )
        config = str(clocks.cluster.master.config_file)
        eventually_true(lambda: bool(client.status().retention_waits), what="it says why")
        assert "waiting for the consumer archive, which does not exist" in cli.succeeds("status").out
        client.add_consumer("archive", "start", warn_after_s=10**7)
        policy = client.policy()
        old = all_posted(client.post_many(["old"] * 300))
        begin = clocks.advance(1)
        kept = client.post("new")
        clocks.advance(2.1)
        eventually_true(lambda: client.status().overdue == begin, what="the records are overdue")
        assert "warning: retention is blocked: no archiver has approved deletion" in (
            said := cli.succeeds("status").out
        )
        assert "the log starts at offset 0; waiting for consumer archive, which has no archiver" in said

        archiver.succeeds("run", "--once", "archive")
        clocks.wait_for_start_offset(begin)
        with pytest.raises(OffsetExpired, match="older records may have been delivered to consumer archive"):
            next(client.list(0))
        archiver.succeeds("run", "--once", "archive")
        client.reset_consumer("archive", "start")
        archiver.succeeds("run", "--once", "archive")
        assert offsets_in(tmp_path / "archive") == list(range(client.consumer("archive").position))

        clocks.cluster.kill()
        [whole] = archiver.objects("verify", "archive", "--config", config)
        [made] = archiver.objects("receipt", "archive", old[7].id)
        assert verify_receipt(made["receipt"], policy, payload="old").offset == old[7].offset
        shutil.rmtree(min(tmp_path.glob("archive/*/day=*")))  # only dropped records
        ran = archiver.run("restore", "archive", "--config", config, "--out=log.backup", "--output=json")
        assert ran.code == 0, ran
        assert (ran.objects[0]["begin"], ran.objects[0]["root"]) == (begin, whole["root"])
        drill = archive_module(tmp_path, "drill", target=str(tmp_path / "archive"), cluster="dev", policies=[policy])
        assert (drill["begin"], drill["root"]) == (begin, whole["root"])
        shutil.rmtree(clocks.cluster.master.data_dir)
        assert cli.run("restore", "log.backup", "--config", config, "--yes").code == 0
        clocks.cluster.start()
        assert client.post("new", id=kept.id).duplicate
        eventually_true(lambda: "restored" in client.status().retention_waits, what="the old position does not count")


def test_deletion_rechecks_archive_and_blocks_until_break_is_accepted(tmp_path: Path) -> None:
    settings = {"retention": {"keep": "1d", "wait_for": ["archive"]}}
    target = WatchedDirectory(tmp_path / "archive")
    with running_with_clocks(tmp_path / "cluster", settings, nodes=1) as clocks, clocks.client() as client:

        def archive_and_expire() -> tuple[str, int]:
            """Return the path and the end of a new file whose records have expired."""
            client.post("evidence")
            ArchiverRound(client, target)
            consumer = client.consumer("archive")
            clocks.advance(0.1)
            clocks.advance(1.1)
            eventually_true(lambda: client.consumer("archive").expired >= consumer.position, what="it has expired")
            return consumer.note.split()[0], consumer.position

        client.add_consumer("archive", "start", warn_after_s=10**7)
        rotten, end = archive_and_expire()
        file = tmp_path / "archive" / rotten
        before = file.stat()
        file.unlink()
        file.write_bytes(bytes(before.st_size))
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
        assert client.status().expired_size == 0
        assert "preserved as" in ArchiverRound(client, target).warnings
        clocks.wait_for_start_offset(end)
        assert offsets_in(tmp_path / "archive") == list(range(client.consumer("archive").position))

        cold, end = archive_and_expire()
        target.cold.add(cold)
        ArchiverRound(client, target)
        clocks.wait_for_start_offset(end)

        changed, end = archive_and_expire()
        target.cold.add(changed)
        os.utime(tmp_path / "archive" / changed, (0, 0))
        target.listed.clear()
        newer = client.post("is archived in spite of the break").offset
        with pytest.raises(TargetError, match=f"to {end - 1} are not safe"):
            ArchiverRound(client, target)
        assert rotten not in target.listed, "the work grows with the dropped files"
        assert newer in offsets_in(tmp_path / "archive")
        assert (client.consumer("archive").released or 0) < end
        eventually_true(lambda: bool(client.status().consumers[0].fault), what="the master reports it")
        cli = CommandLine.of(clocks.cluster)
        assert "warning: the archive of consumer archive is broken" in cli.succeeds("status").out
        with pytest.raises(BadRequest, match="--give-up-below"):
            client.reset_consumer("archive", plain=True)
        assert (
            f"to {end - 1} may be deleted without being archived"
            in cli.succeeds("consumers", "reset", "archive", f"--give-up-below={end}").out
        )
        clocks.wait_for_start_offset(end)
        ArchiverRound(client, target)
        assert not client.consumer("archive").fault


def test_new_owner_or_empty_target_voids_deletion_approval_and_gap_is_reported(tmp_path: Path) -> None:
    settings = {"retention": {"keep": "1d", "wait_for": ["archive", "brake"]}}
    target = WatchedDirectory(tmp_path / "archive")
    with running_with_clocks(tmp_path / "cluster", settings, nodes=1) as clocks, clocks.client() as client:
        client.add_consumer("archive", "start")
        ArchiverRound(client, target)
        shutil.copytree(tmp_path / "archive", tmp_path / "copy")
        client.post("only in the original")
        ArchiverRound(client, target)
        end = client.consumer("archive").position
        client.add_consumer("brake", end)  # it holds retention until it is plain
        clocks.advance(0.1)
        clocks.advance(1.1)
        eventually_true(lambda: client.consumer("archive").expired >= end, what="it has expired")

        ArchiverRound(client, target)
        assert client.consumer("archive").released == end
        assert client.reset_consumer("archive", owner="").released == 0

        ArchiverRound(client, target)
        with pytest.raises(CommandRejected, match="does not contain"):
            ArchiverRound(client, WatchedDirectory(tmp_path / "empty"))
        assert client.consumer("archive").released == 0
        assert "empty" in client.consumer("archive").fault

        ArchiverRound(client, target)
        assert not client.consumer("archive").fault
        client.reset_consumer("brake", plain=True)
        clocks.wait_for_start_offset(end)
        client.post("new")
        assert "wrote to another TARGET" in ArchiverRound(client, WatchedDirectory(tmp_path / "copy")).warnings


@pytest.mark.slow
def test_an_archiver_that_retention_has_overtaken_reports_the_gap(tmp_path: Path) -> None:
    """redpanda-data/redpanda#26052."""
    with running_with_clocks(tmp_path / "cluster", {}, nodes=1) as clocks, clocks.client() as client:
        archiver, node = archive_program(clocks.cluster, tmp_path), clocks.cluster.master
        client.add_consumer("archive", "start")
        archiver.succeeds("run", "--once", "archive")
        all_posted(client.post_many(["missed"] * 3))
        begin = clocks.advance(1)
        client.post("new")
        clocks.advance(1.1)
        edit_config(node, retention={"keep": "1d"})
        asyncio.run(reload(clocks.cluster, node.name))
        clocks.wait_for_start_offset(begin)
        assert archiver.fails(5, "run", "--once", "archive")["remedy"].endswith("consumers reset archive --to start`")
        assert "the consumer archive has missed records" in CommandLine.of(clocks.cluster).succeeds("status").out
        client.reset_consumer("archive", "start")
        assert f"to offset {begin - 1} have already been deleted" in archiver.run("run", "--once", "archive").err
        verify = ("verify", "archive", "--config", str(node.config_file))
        assert (archiver.run(*verify).code, archiver.run(*verify, f"--from={begin}").code) == (10, 0)

        client.add_consumer("late", "end")
        client.post("only in this archive")
        assert archiver.run("run", "--once", "--consumer=late", "late").code == 0
        ran = archiver.run("restore", "late", "--consumer=late", "--config", str(node.config_file), "--out=log.backup")
        assert (ran.code, f"from offset {begin}" in ran.out) == (0, True)


@pytest.mark.parametrize("days", [0, 2])
def test_a_history_that_diverges_between_two_files_needs_confirmation(tmp_path: Path, days: int) -> None:
    target = Directory(tmp_path / "archive")
    with running_with_clocks(tmp_path / "cluster", {}, nodes=1) as clocks, clocks.client() as client:
        cluster = clocks.cluster
        client.add_consumer("archive", "start")
        client.post("kept")
        ArchiverRound(client, target)
        boundary = client.consumer("archive").position
        client.post("abandoned")
        ArchiverRound(client, target)
        cluster.kill()
        options = (f"--config={cluster.master.config_file}", f"--before={boundary}", "--out=backup")
        archive_program(None, tmp_path).succeeds("restore", "archive", *options)
        clocks.days = days
        clocks.write()
        restore_all_nodes(cluster, tmp_path / "backup")
        client.post("new")

        with pytest.raises(CommandRejected) as refusal:
            ArchiverRound(client, target)

        assert refusal.value.remedy.endswith(f"consumers reset archive --to {boundary}`")
        assert len(target.directories()) == 1
        client.reset_consumer("archive", boundary)
        ArchiverRound(client, target)
        assert len(target.directories()) == 2
