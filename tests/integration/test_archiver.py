"""The archiver with a real node and a directory. tests/archive has buckets, kills and the query engines."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

pytest.importorskip("pyarrow", reason="only with the extra archive")

from replicad.archive.archiver import Archiver
from replicad.archive.target import Directory
from replicad.client import Client, IdConflict
from replicad.dev import DevCluster
from replicad.dev.archive import running_archiver
from replicad.errors import CommandRefused, VerificationError
from tests.support.archives import archive_program, client_of, offsets_in, restore_all_nodes, rewrite
from tests.support.commandline import CommandLine
from tests.support.nodes import running_cluster
from tests.support.results import all_posted


class Site(NamedTuple):
    cluster: DevCluster
    client: Client
    root: Path

    def archive(self, *payloads: str, root: Path | None = None) -> list[bool]:
        """Post, and archive all. Return for each file whether it was new."""
        all_posted(self.client.post_many(payloads))
        archiver, are_new = Archiver(self.client, target := Directory(root or self.root)), []
        target.prepare()
        while (consumer := self.client.consumer("archive")).lag:
            done = archiver.archive_next(consumer)
            assert done
            are_new.append(done.is_new)
        return are_new

    def verified(self, *options: str) -> list[dict[str, Any]]:
        (self.root.parent / "policy").write_text(self.client.policy())
        return archive_program(None, self.root.parent).objects("verify", "archive", "--policy=policy", *options)

    def has_each_record_once(self) -> bool:
        return offsets_in(self.root) == list(range(self.client.consumer("archive").position))


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with running_cluster(tmp_path / "cluster", nodes=1) as cluster, client_of(cluster) as client:
        client.add_consumer("archive", "start")
        yield Site(cluster, client, tmp_path / "archive")


def test_existing_files_are_verified_and_foreign_ones_stop_the_archiver(site: Site, tmp_path: Path) -> None:
    site.archive("a", "b", "c")
    site.archive("d")
    assert site.archive() == []  # only a position record is new
    first, *_, last = sorted(site.root.glob("*/*/*.parquet"))
    (draft := first.parents[1] / ".1234.draft").touch()
    site.client.reset_consumer("archive", 3)  # within a batch
    assert site.archive("e")[:2] == [False, False]
    assert site.has_each_record_once()
    assert not draft.exists()

    with pytest.raises(CommandRefused, match="does not have"):
        site.archive("f", root=tmp_path / "another")
    site.client.reset_consumer("archive", position := int(last.stem))
    kept = last.read_bytes()
    for change in (list.clear, lambda rows: rows[-1].update(signature=bytes(64))):
        rewrite(last, change)
        with pytest.raises(VerificationError, match=last.name):
            site.archive()
        assert site.client.consumer("archive").position == position
        last.write_bytes(kept)
    site.archive()
    assert site.verified()[0]["proved"]

    skipped = site.client.post("skipped").offset
    site.client.reset_consumer("archive", "end")
    site.client.post("g")
    ran = archive_program(site.cluster, tmp_path).run("run", "--once", "archive")
    assert (ran.code, f"to {skipped} are not archived" in ran.err) == (0, True)


def test_after_restores_no_record_is_archived_twice(site: Site, tmp_path: Path) -> None:
    cluster, client, config = site.cluster, site.client, str(site.cluster.master.config_file)
    site.archive("a")
    posted = client.post("b")
    site.archive()
    [before], version = site.verified(), client.consumer("archive").version
    cluster.kill()
    [made] = archive_program(None, tmp_path).objects("restore", "archive", "--config", config, "--out=log.backup")
    assert (made["size"], made["root"], made["proved"]) == (before["size"], before["root"], True)
    restore_all_nodes(cluster, tmp_path / "log.backup")
    assert client.post("b", id=posted.id).duplicate
    with pytest.raises(IdConflict):
        client.commit_consumer("archive", before["size"], version=version)
    assert site.archive("c")[:2] == [False, True]
    assert site.has_each_record_once()
    assert {each["continues"] for each in site.verified()} == {None, before["log"]}
    for position in (0, 1):
        client.reset_consumer("archive", position)
        site.archive()
        assert site.has_each_record_once()

    client.post("d")
    [backup] = CommandLine(cluster.client_env(), cwd=tmp_path).objects(
        "backup", "--config", config, "--out=older.backup"
    )
    site.archive("lost")
    (former := tmp_path / "former.policy").write_text(client.policy())
    cluster.kill()
    restore_all_nodes(cluster, tmp_path / "older.backup")
    with pytest.raises(CommandRefused) as refusal:
        site.archive("e")
    assert refusal.value.remedy.endswith(f"consumers reset archive --to {backup['size']}")
    client.reset_consumer("archive", backup["size"])
    site.archive()
    assert [each["proved"] for each in site.verified(f"--policy={former}")] == [True] * 3
    [again] = archive_program(None, tmp_path).objects("restore", "archive", "--config", config, "--out=again.backup")
    assert again["size"] == client.consumer("archive").position


def test_the_archiver_of_dev_fills_each_new_directory(site: Site, tmp_path: Path) -> None:
    site.archive("a")
    with running_archiver(site.cluster.layout, other := tmp_path / "other", say=print):
        assert other.is_dir()
    site.archive(root=other)
    assert offsets_in(other) == list(range(site.client.consumer("archive").position))
