"""Retention waits for the archiver, and a cluster is restored from an archive with retain records."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest

pytest.importorskip("pyarrow", reason="only with the extra archive")

from replicad.client import OffsetExpired
from tests.support.archives import archive_program, offsets_in
from tests.support.clocks import LIBRARY, running_with_clocks
from tests.support.commandline import CommandLine
from tests.support.nodes import edit, reload
from tests.support.results import all_posted
from tests.support.waiting import eventually_true

pytestmark = pytest.mark.skipif(LIBRARY is None, reason="faketime is not installed")


def test_nothing_is_dropped_before_the_archive_has_it(tmp_path: Path) -> None:
    """apache/pulsar#13219."""
    settings = {"retention": {"keep": "1d", "wait_for": ["archive"]}}
    with running_with_clocks(tmp_path / "cluster", settings, nodes=1) as clocks, clocks.client() as client:
        cli, archiver = (
            CommandLine(clocks.cluster.client_env(), cwd=tmp_path),
            archive_program(clocks.cluster, tmp_path),
        )
        config = str(clocks.cluster.master.config_file)
        eventually_true(lambda: bool(client.status().retention_waits), what="it says why")
        assert "waits for the consumer archive, which does not exist" in cli.good("status").out
        client.add_consumer("archive", "start", warn_after_s=10**7)
        all_posted(client.post_many(["old"] * 300))
        begin = clocks.advance(1)
        kept = client.post("new")
        clocks.advance(2.1)
        eventually_true(lambda: client.status().overdue == begin, what="the records are overdue")
        assert "warning: retention is late" in (said := cli.good("status").out)
        assert "the log begins at offset 0; waits for the consumer archive, at position 0" in said

        archiver.good("run", "--once", "archive")
        clocks.wait_for_begin(begin)
        with pytest.raises(OffsetExpired, match="older records may have gone to the consumer archive"):
            next(client.list(0))
        archiver.good("run", "--once", "archive")
        client.reset_consumer("archive", "start")
        archiver.good("run", "--once", "archive")
        assert offsets_in(tmp_path / "archive") == list(range(client.consumer("archive").position))

        clocks.cluster.kill()
        [whole] = archiver.objects("verify", "archive", "--config", config)
        shutil.rmtree(min(tmp_path.glob("archive/*/day=*")))  # only dropped records
        ran = archiver.run("restore", "archive", "--config", config, "--out=log.backup", "--output=json")
        assert ran.code == 0, ran
        assert (ran.objects[0]["begin"], ran.objects[0]["root"]) == (begin, whole["root"])
        shutil.rmtree(clocks.cluster.master.data_dir)
        assert cli.run("restore", "log.backup", "--config", config, "--yes").code == 0
        clocks.cluster.start()
        assert client.post("new", id=kept.id).duplicate
        eventually_true(lambda: "restored" in client.status().retention_waits, what="the old position does not count")


@pytest.mark.slow
def test_an_archiver_that_retention_has_overtaken_reports_the_gap(tmp_path: Path) -> None:
    """redpanda-data/redpanda#26052."""
    with running_with_clocks(tmp_path / "cluster", {}, nodes=1) as clocks, clocks.client() as client:
        archiver, node = archive_program(clocks.cluster, tmp_path), clocks.cluster.master
        client.add_consumer("archive", "start")
        archiver.good("run", "--once", "archive")
        all_posted(client.post_many(["missed"] * 3))
        begin = clocks.advance(1)
        client.post("new")
        clocks.advance(1.1)
        edit(node, retention={"keep": "1d"})
        asyncio.run(reload(clocks.cluster, node.name))
        clocks.wait_for_begin(begin)
        assert archiver.fails(5, "run", "--once", "archive")["remedy"].endswith("consumers reset archive --to start")
        assert "the consumer archive has missed records" in CommandLine.of(clocks.cluster).good("status").out
        client.reset_consumer("archive", "start")
        assert f"to {begin - 1} are not archived" in archiver.run("run", "--once", "archive").err
        verify = ("verify", "archive", "--config", str(node.config_file))
        assert (archiver.run(*verify).code, archiver.run(*verify, f"--from={begin}").code) == (10, 0)

        client.add_consumer("late", "end")
        client.post("only in this archive")
        archiver.good("run", "--once", "--consumer=late", "late")
        ran = archiver.run("restore", "late", "--consumer=late", "--config", str(node.config_file), "--out=log.backup")
        assert (ran.code, "no retain record drops them" in ran.err) == (10, True)
