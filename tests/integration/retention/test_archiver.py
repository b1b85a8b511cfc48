"""Tests for archiving from a real node to a directory.

See tests/third_party/archive for S3 buckets, crashes and query engines.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml

from replicad.client import archiving
from tests.support.nodes import edit_config, reload

pytest.importorskip("pyarrow", reason="only with the extra archive")

from replicad.archive.layout import directory_of
from replicad.archive.reading import verify
from replicad.archive.target import Directory
from replicad.archive.verify import ArchiveProblem, VerifyOptions
from replicad.client import Client, IdConflict
from replicad.dev import DevCluster
from replicad.dev.archive import running_archiver
from replicad.errors import CommandRejected
from replicad.log.policy import parse_policy
from replicad.security import signing_key
from tests.support.archives import (
    ArchiverRound,
    archive_program,
    client_of,
    copy_to_origin,
    offsets_in,
    restore_all_nodes,
    rewrite,
)
from tests.support.commandline import CommandLine
from tests.support.nodes import running_cluster
from tests.support.results import all_posted

MADE_UP = "replicad/dev/7fffffffffffffff-ffffffffffffffff"


class Site(NamedTuple):
    cluster: DevCluster
    client: Client
    root: Path

    def archive(self, *payloads: str, root: Path | None = None) -> ArchiverRound:
        """Post, and archive all."""
        all_posted(self.client.post_many(payloads))
        return ArchiverRound(self.client, Directory(root or self.root))

    def files(self) -> list[Path]:
        return sorted(self.root.glob("log=*/*/*.parquet"), key=lambda path: path.name)

    def problems(self) -> list[ArchiveProblem]:
        policy = parse_policy(self.client.policy())
        return verify(Directory(self.root), VerifyOptions([lambda _: policy])).problems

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


def test_archiver_resumes_at_archive_end_regardless_of_position(site: Site, tmp_path: Path) -> None:
    client = site.client
    site.archive("a", "b", "c")
    site.archive("d")
    assert site.archive().are_new == []  # only a position record is new
    (draft := site.files()[0].parents[1] / ".1234.draft").touch()
    client.reset_consumer("archive", 3)  # within a batch
    assert site.archive("e").are_new[:2] == [False, False]
    assert not draft.exists()

    def peek() -> None:
        ran = CommandLine.of(site.cluster).run("consume", "archive", "--once", "--exec", "wc -l")
        assert "archive belongs to an archiver" in ran.err

    def add_again() -> None:
        client.remove_consumer("archive")
        client.add_consumer("archive", "end")

    for move in (peek, lambda: client.reset_consumer("archive", "end"), add_again):
        skipped = client.post("skipped").offset
        move()
        assert not client.consumer("archive").released
        with pytest.raises(CommandRejected, match="does not contain"):
            site.archive(root=tmp_path / "another")
        assert "past unarchived records" in site.archive().warnings
        assert skipped in offsets_in(site.root)
    client.reset_consumer("archive", give_up_below=client.post("given up, but not expired").offset + 1)
    site.archive("f")
    assert site.has_each_record_once()
    assert site.problems() == []


def test_forged_manifest_entry_or_deletion_approval_skips_no_records(site: Site) -> None:
    for more_records in (-1, 2, 99_999):
        site.archive("archived")
        site.client.post("waiting")
        consumer = site.client.consumer("archive")
        note = consumer.note.replace(f"end:{consumer.position}", f"end:{consumer.position + more_records}")
        forged = archiving.commit_archive(
            site.client, consumer, consumer.commit_size, note=note, released=consumer.commit_size
        )
        assert forged.released == 0  # nothing has expired
        site.archive("later")
        assert site.has_each_record_once()
        assert site.problems() == []


def test_lost_or_corrupt_file_is_rewritten_and_bad_copy_preserved(site: Site) -> None:
    def empty(path: Path) -> None:
        path.unlink()
        path.touch()

    def move_to_made_up_directory(path: Path) -> None:
        copy_to_origin(site.root, path, MADE_UP)
        path.unlink()

    changes: list[tuple[int, Callable[[Path], None]]] = [
        (0, Path.unlink),  # the only one
        (1, Path.unlink),
        (-1, empty),
        (1, lambda path: rewrite(path, lambda rows: rows[-1].update(signature=bytes(64)))),
        (2, move_to_made_up_directory),
    ]
    for index, change in changes:
        site.archive("more")
        change(path := site.files()[index])
        assert f"{path} is missing; rebuilding it" in site.archive().warnings
        shutil.rmtree(site.root / directory_of(MADE_UP), ignore_errors=True)
        assert site.has_each_record_once()
        assert site.problems() == []
    assert len(list(site.root.glob("_damaged/*/*/*"))) == 2


@pytest.mark.parametrize("has_keys", [True, False], ids=["stored keys", "lost keys"])
def test_a_policy_is_enough_to_restore_new_hosts_after_a_rotation(site: Site, tmp_path: Path, has_keys: bool) -> None:
    node = site.cluster.master

    def replace_key(former_keys: list[dict[str, Any]]) -> None:
        (node.directory / "key").unlink()
        config = yaml.safe_load(node.config_file.read_text())
        public_key = signing_key.generate(node.name, node.directory / "key")
        config["nodes"][0] |= {"public_key": public_key, "former_keys": former_keys}
        node.config_file.write_text(yaml.safe_dump(config))

    posted = site.client.post("with the first key")
    status = site.client.status()
    site.cluster.kill()
    replace_key([{"public_key": status.public_keys[0], "until": status.size}])
    site.cluster.start()
    site.archive("with the second key")
    (policy := tmp_path / "kept.policy").write_text(site.client.policy())
    site.cluster.kill()
    if not has_keys:
        shutil.rmtree(site.root / "_keys")

    ran = archive_program(None, tmp_path).run("restore", "archive", f"--policy={policy}", "--out=b", "--output=json")
    assert (ran.code, "re-signed" in ran.err) == (0, not has_keys), ran
    replace_key([{"public_key": key["public_key"], "until": key["until"]} for key in ran.objects[0]["former_keys"]])
    restore_all_nodes(site.cluster, tmp_path / "b", f"--policy={policy}")
    assert site.client.post("with the first key", id=posted.id).duplicate
    site.archive("with the third key")
    assert site.has_each_record_once()
    assert site.problems() == []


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
    assert site.archive("c").are_new[:2] == [False, True]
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
    with pytest.raises(CommandRejected) as refusal:
        site.archive("e")
    assert refusal.value.remedy.endswith(f"consumers reset archive --to {backup['size']}`")
    client.reset_consumer("archive", backup["size"])
    site.archive()
    assert [each["proved"] for each in site.verified(f"--policy={former}")] == [True] * 3
    restore = ("restore", "archive", "--config", config, "--out=again.backup")
    assert archive_program(None, tmp_path).run(*restore).code == 2
    [again] = archive_program(None, tmp_path).objects(*restore, "--log", directory_of(client.status().origin))
    assert again["size"] == client.consumer("archive").position


def test_the_archiver_of_dev_fills_each_new_directory(site: Site, tmp_path: Path) -> None:
    site.archive("a")
    with running_archiver(site.cluster.layout, other := tmp_path / "other", say=print):
        assert other.is_dir()
    site.archive(root=other)
    assert offsets_in(other) == list(range(site.client.consumer("archive").position))


def test_key_rotation_on_an_idle_log_adds_one_file(site: Site, tmp_path: Path) -> None:
    site.archive("before the rotation")
    node = site.cluster.master
    status = site.client.status()
    (node.directory / "key").unlink()
    public_key = signing_key.generate(node.name, node.directory / "key")
    former_keys = [{"public_key": status.public_keys[0], "until": status.size}]
    [entry] = yaml.safe_load(node.config_file.read_text())["nodes"]
    edit_config(node, nodes=[entry | {"public_key": public_key, "former_keys": former_keys}])
    asyncio.run(reload(site.cluster, node.name))
    assert site.client.consumer("archive").lag == 0

    assert site.archive().are_new == [True]
    assert site.archive().are_new == []

    assert site.problems() == []
    archive_program(None, tmp_path).succeeds("verify", "archive", f"--config={node.config_file}")
    archive_program(None, tmp_path).succeeds("restore", "archive", f"--config={node.config_file}", "--out=backup")
