"""Tests for erasing archived records, with a real node and a directory. See tests/third_party/archive for buckets."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import pytest

pytest.importorskip("pyarrow", reason="requires the `archive` extra")

import pyarrow.parquet as pq

from replicad.archive.position import ArchivePosition
from replicad.archive.reading import verify
from replicad.archive.target import Directory
from replicad.archive.verify import VerifyOptions
from replicad.client import Client, verify_receipt
from replicad.dev import DevCluster
from replicad.errors import TargetError
from replicad.log.erasure import NO_ORDERS, Orders, make_order
from replicad.log.policy import parse_policy
from tests.support.archives import (
    ArchiverRound,
    WatchedDirectory,
    archive_program,
    blank,
    client_of,
    erase_on_nodes,
    offsets_in,
    restore_all_nodes,
    succeeds_with_note,
    unpacked,
)
from tests.support.commandline import CommandLine, read_lines
from tests.support.nodes import running_cluster
from tests.support.waiting import eventually_true


class Killed(BaseException):
    """Aborts an archiver, bypassing its error handling."""


class Secret(NamedTuple):
    offset: int
    salt: bytes
    file: Path


class Site:
    def __init__(self, cluster: DevCluster, client: Client, directory: Path) -> None:
        self.cluster = cluster
        self.client = client
        self.root = directory / "archive"
        self.target = WatchedDirectory(self.root)
        self.order_file = directory / "erasures"
        self.orders = NO_ORDERS
        self.program = archive_program(cluster, directory)

    def archive(self) -> ArchiverRound:
        return ArchiverRound(self.client, self.target, self.orders)

    def archive_secret(self) -> Secret:
        offset = self.client.post("canary", headers={"user": "canary"}).offset
        self.archive()
        file = max(self.root.glob("log=*/*/*.parquet"))
        [salt] = [row["salt"] for row in pq.ParquetFile(file).read().to_pylist() if row["log_offset"] == offset]
        return Secret(offset, salt, file)

    def erase_on_nodes(self, secret: Secret) -> None:
        self.orders = erase_on_nodes(self.cluster, self.client, self.order_file, secret.offset)

    def finished(self) -> int:
        return self.client.consumer("archive").erasures_finished

    def checks(self) -> list[str]:
        policy = parse_policy(self.client.policy())
        return [problem.check for problem in verify(Directory(self.root), VerifyOptions([lambda _: policy])).problems]

    def check_erased(self, secret: Secret) -> None:
        content = unpacked(self.root)
        assert secret.salt not in content
        assert b"canary" not in content
        assert self.checks() == []
        assert self.finished() == len(self.orders)
        assert offsets_in(self.root) == list(range(self.client.consumer("archive").position))


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with running_cluster(tmp_path / "cluster", nodes=1) as cluster, client_of(cluster) as client:
        client.add_consumer("archive", "start")
        (tmp_path / "policy").write_text(client.policy())
        yield Site(cluster, client, tmp_path)


def test_erasure_needs_both_orders_and_survives_old_copies_and_repair(site: Site) -> None:
    secret = site.archive_secret()
    original = secret.file.read_bytes()
    [record] = site.client.list()
    uncommitted = Orders([make_order([(record.offset, record.time_ms)], by="eve", reason="not in the log")])
    ArchiverRound(site.client, site.target, uncommitted)
    site.erase_on_nodes(secret)
    for orders in (NO_ORDERS, uncommitted):
        assert "erasure is pending" in ArchiverRound(site.client, site.target, orders).warnings
    assert secret.salt in unpacked(site.root)
    assert (site.checks(), site.finished()) == (["unerased"], 0)

    site.archive()
    site.check_erased(secret)
    version = site.client.consumer("archive").version
    site.archive()
    assert site.client.consumer("archive").version == version

    secret.file.unlink()
    secret.file.write_bytes(original)
    assert site.checks() == ["unerased"]
    site.archive()
    site.check_erased(secret)

    secret.file.unlink()
    site.archive()
    site.check_erased(secret)


@pytest.mark.slow
def test_blanked_file_is_rebuilt_and_its_copy_is_listed_after_an_erasure(site: Site) -> None:
    evidence = site.client.post("evidence")
    secret = site.archive_secret()
    blank(site.root, secret.file, evidence.offset)
    assert site.checks() == ["erasure"]
    assert "erased without an order" in site.archive().warnings
    assert b"evidence" in unpacked(secret.file.parent)

    site.erase_on_nodes(secret)
    site.archive()
    [aside] = site.root.glob("_damaged/*/*/*")
    ran = site.program.run("verify", "archive", "--policy=policy")
    assert ran.code == 0, ran
    assert f"erased content may remain in {aside.relative_to(site.root)}" in ran.err
    assert "request 17" in ran.out
    aside.unlink()
    site.check_erased(secret)


@pytest.mark.slow
def test_cold_file_leaves_the_order_pending(site: Site) -> None:
    secret = site.archive_secret()
    site.archive_secret()
    site.erase_on_nodes(secret)
    cold = {str(secret.file.relative_to(site.root))}
    site.target.cold = cold
    with pytest.raises(TargetError, match=r"erasure 1 is pending: .* cold storage"):
        site.archive()
    assert site.client.consumer("archive").lag == 0
    assert "consumer archive has finished 0 of 1" in CommandLine.of(site.cluster).succeeds("status").out
    for paths in (set(), cold):
        site.target.cold = paths
        site.archive()
        assert site.finished() == 1


@pytest.mark.slow
@pytest.mark.parametrize("interruption", ["kill", "race"])
def test_archiver_is_interrupted_at_each_write(site: Site, interruption: str) -> None:
    steps_left = 0

    def step() -> None:
        nonlocal steps_left
        steps_left -= 1
        if steps_left == 0:
            if interruption == "kill":
                raise Killed
            site.archive()

    def interruptible(method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            step()
            result = method(*arguments, **options)
            if method.__name__ == "replace":
                step()
            return result

        return call

    for steps in count(1):
        secret = site.archive_secret()
        site.erase_on_nodes(secret)
        steps_left = steps
        with pytest.MonkeyPatch.context() as patch, suppress(Killed):
            for owner, name in ((Directory, "create"), (Directory, "replace"), (ArchivePosition, "commit")):
                patch.setattr(owner, name, interruptible(getattr(owner, name)))
            site.archive()
        if interruption == "kill" and site.finished() < len(site.orders):
            assert site.checks() in ([], ["unerased"])  # never mistaken for tampering
            site.archive()
        site.check_erased(secret)
        if steps_left > 0:
            break
    assert steps > 7


@pytest.mark.slow
def test_running_archiver_rereads_its_file(site: Site, tmp_path: Path) -> None:
    secret = site.archive_secret()
    site.erase_on_nodes(secret)
    own = tmp_path / "own"
    site.program.fails(3, "run", "--erasures=own", "archive")
    own.touch(0o600)
    with site.program.started("run", "--erasures=own", "archive") as archiver:
        assert "erasure is pending" in read_lines(archiver.stderr, 1)[0]
        eventually_true(lambda: site.checks() == ["unerased"], what="the erasure record is archived ahead of schedule")
        own.write_text("malformed")
        assert "the previous orders remain in effect" in read_lines(archiver.stderr, 1)[0]
        own.write_bytes(site.order_file.read_bytes())
        eventually_true(lambda: site.finished() == 1, what="the archiver has finished")
    site.check_erased(secret)


@pytest.mark.slow
@pytest.mark.parametrize("is_rewritten", [False, True])
def test_receipt_and_restore_never_return_covered_content(site: Site, tmp_path: Path, is_rewritten: bool) -> None:
    secret = site.archive_secret()
    site.erase_on_nodes(secret)
    ArchiverRound(site.client, site.target, site.orders if is_rewritten else NO_ORDERS)
    assert site.program.run("verify", "archive", "--policy=policy").code == (0 if is_rewritten else 16)

    [receipt] = succeeds_with_note(
        site.program, "bare", "receipt", "archive", f"--offset={secret.offset}", "--policy=policy"
    ).objects
    assert (receipt["erased"], receipt["headers"]) == (True, None)
    assert verify_receipt(receipt["receipt"], site.client.policy()).offset == secret.offset

    site.program.succeeds("restore", "archive", "--policy=policy", "--out=whole")
    ran = CommandLine({}, cwd=tmp_path).run("verify", "whole", "--policy=policy")
    assert (ran.code, "request 17" in ran.out) == (0, True), ran
    succeeds_with_note(
        site.program,
        "needs the current erasures_file",
        "restore",
        "archive",
        "--policy=policy",
        "--out=part",
        f"--before={secret.offset + 1}",
    )
    for backup in ("whole", "part"):
        assert secret.salt not in (tmp_path / backup).read_bytes()
    site.cluster.kill()
    restore_all_nodes(site.cluster, tmp_path / "part")
    assert [record.erased for record in site.client.list() if record.offset == secret.offset] == [True]
