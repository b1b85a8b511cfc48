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

from replicad.archive.layout import directory_of
from replicad.archive.position import ArchivePosition
from replicad.archive.reading import verify
from replicad.archive.target import Directory
from replicad.archive.verify import VerifyOptions
from replicad.archive.writing import write_file
from replicad.client import Client, verify_receipt
from replicad.dev import DevCluster
from replicad.errors import CommandRejected, TargetError
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.log.policy import parse_policy
from tests.support.archives import (
    ArchiverRound,
    WatchedDirectory,
    archive_module,
    archive_program,
    blank,
    client_of,
    erase_on_nodes,
    offsets_in,
    restore_all_nodes,
    succeeds_with_note,
    unpacked,
)
from tests.support.commandline import CommandLine
from tests.support.erasure import KEY, OTHER_KEY, wait_finished
from tests.support.nodes import edit_config, running_cluster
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
        self.orders = 0
        self.program = archive_program(cluster, directory)

    def archive(self) -> ArchiverRound:
        return ArchiverRound(self.client, self.target)

    def archive_secret(self) -> Secret:
        offset = self.client.post("canary", headers={"user": "canary"}).offset
        self.archive()
        file = max(self.root.glob("log=*/*/*.parquet"))
        [salt] = [row["salt"] for row in pq.ParquetFile(file).read().to_pylist() if row["log_offset"] == offset]
        return Secret(offset, salt, file)

    def erase_on_nodes(self, secret: Secret) -> None:
        erase_on_nodes(self.cluster, self.client, secret.offset)
        self.orders += 1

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
        assert self.finished() == self.orders
        assert offsets_in(self.root) == list(range(self.client.consumer("archive").position))


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with running_cluster(tmp_path / "cluster", nodes=1) as cluster, client_of(cluster) as client:
        client.add_consumer("archive", "start")
        (tmp_path / "policy").write_text(client.policy())
        yield Site(cluster, client, tmp_path)


def test_erasure_needs_the_archivers_own_key_and_survives_old_copies_and_repair(site: Site) -> None:
    secret = site.archive_secret()
    original = secret.file.read_bytes()
    site.erase_on_nodes(secret)
    for keys in ([], [OTHER_KEY.public]):
        with pytest.raises(TargetError, match=r"erasure 1 is pending: .* not signed by any --erasure-key"):
            ArchiverRound(site.client, site.target, keys)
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

    [stored_order] = site.root.glob("_erasures/*/*.orders")
    content = stored_order.read_bytes()
    stored_order.unlink()
    stored_order.touch()
    secret.file.unlink()
    site.archive()
    site.check_erased(secret)
    assert stored_order.read_bytes() == content

    # After a theft, the operator puts the content back and no longer trusts the key.
    secret.file.unlink()
    secret.file.write_bytes(original)
    verify_archive = ("verify", "archive", "--policy=policy")
    assert site.program.run(*verify_archive, f"--erasure-key={KEY.public}").code == 16
    succeeds_with_note(
        site.program, "no --erasure-key has signed", *verify_archive, f"--erasure-key={OTHER_KEY.public}"
    )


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
        if interruption == "kill" and site.finished() < site.orders:
            assert site.checks() in ([], ["unerased"])  # never mistaken for tampering
            site.archive()
        site.check_erased(secret)
        if steps_left > 0:
            break
    assert steps > 7


@pytest.mark.slow
def test_running_archiver_erases_ahead_of_its_schedule(site: Site) -> None:
    secret = site.archive_secret()
    site.program.fails(2, "run", "--erasure-key=nonsense", "archive")
    program = site.program.with_env(REPLICAD_ERASURE_KEYS=f"{OTHER_KEY.public} {KEY.public}")
    with program.started("run", "--every=1h", "archive"):
        site.erase_on_nodes(secret)
        eventually_true(lambda: site.finished() == 1, what="the archiver has finished")
    site.check_erased(secret)


def test_record_that_arrives_erased_needs_a_trusted_order(site: Site) -> None:
    site.archive()
    position = site.client.consumer("archive").position
    erase_on_nodes(site.cluster, site.client, site.client.post("canary").offset)
    with pytest.raises(TargetError, match="no order for it is signed"):
        ArchiverRound(site.client, site.target, [OTHER_KEY.public])
    assert site.client.consumer("archive").position == position
    site.archive()
    assert (site.checks(), site.finished()) == ([], 1)


def test_erased_record_is_archived_with_its_pending_order(site: Site) -> None:
    """`restore --orders` erases records before their orders are committed."""
    offset = site.client.post("canary").offset
    order = erase_on_nodes(site.cluster, site.client, offset)
    status = site.client.status()
    book = OrderBook(ErasureKeys(status.cluster, [KEY.public]), [order])
    site.target.prepare()
    write_file(site.client, site.target, directory_of(status.origin), range(offset + 1), book=book, progress=print)
    policy = parse_policy(site.client.policy())
    assert not verify(Directory(site.root), VerifyOptions([lambda _: policy], erasure_keys=[KEY.public])).problems


@pytest.mark.slow
@pytest.mark.parametrize("is_rewritten", [False, True])
def test_receipt_and_restore_never_return_covered_content(site: Site, tmp_path: Path, is_rewritten: bool) -> None:
    secret = site.archive_secret()
    site.erase_on_nodes(secret)
    with suppress(TargetError):
        ArchiverRound(site.client, site.target, [KEY.public] if is_rewritten else [])
    assert site.program.run("verify", "archive", "--policy=policy").code == (0 if is_rewritten else 16)
    trust = ("--policy=policy", f"--erasure-key={KEY.public}")

    [receipt] = succeeds_with_note(
        site.program, "bare", "receipt", "archive", f"--offset={secret.offset}", *trust
    ).objects
    assert (receipt["erased"], receipt["headers"]) == (True, None)
    assert verify_receipt(receipt["receipt"], site.client.policy()).offset == secret.offset

    site.program.succeeds("restore", "archive", *trust, "--out=whole")
    ran = CommandLine({}, cwd=tmp_path).run("verify", "whole", "--policy=policy")
    assert (ran.code, "request 17" in ran.out) == (0, True), ran
    site.program.succeeds("restore", "archive", *trust, "--out=part", f"--before={secret.offset + 1}")
    for backup in ("whole", "part"):
        assert secret.salt not in (tmp_path / backup).read_bytes()

    source: dict[str, Any] = {
        "target": str(site.root),
        "cluster": "dev",
        "policies": [site.client.policy()],
        "erasure_keys": [KEY.public],
    }
    assert archive_module(tmp_path, "drill", before=secret.offset + 1, **source)["newer_orders"] == 1

    # Without a key, nothing is destroyed here, but the backup carries the order to the nodes.
    succeeds_with_note(
        site.program,
        "did not apply 1 erasure order ('request 17')",
        "restore",
        "archive",
        "--policy=policy",
        "--out=keyless",
    )
    assert (secret.salt in (tmp_path / "keyless").read_bytes()) is not is_rewritten
    # A new host's config may lack the keys, in which case the node would not apply the backup's order.
    node = site.cluster.master
    edit_config(node, erasure_keys=[])
    rejection = CommandLine({}, cwd=tmp_path).fails(2, "restore", "keyless", f"--config={node.config_file}", "--yes")
    assert "erasure_keys" in rejection["remedy"]
    edit_config(node, erasure_keys=[KEY.public])
    for backup in ("part", "keyless"):
        site.cluster.kill()
        restore_all_nodes(site.cluster, tmp_path / backup)
        assert [record.erased for record in site.client.list() if record.offset == secret.offset] == [True]
        wait_finished(site.cluster, 1)


@pytest.mark.slow
def test_archive_returns_the_orders_that_a_restore_has_lost(site: Site, tmp_path: Path) -> None:
    secret = site.archive_secret()
    cli = CommandLine.of(site.cluster)
    cli.succeeds("backup", f"--config={site.cluster.master.config_file}", f"--out={tmp_path}/backup")
    site.erase_on_nodes(secret)
    site.archive()

    stored = site.root / "_erasures" / site.client.status().cluster
    drill = ("restore", f"{tmp_path}/backup", "--drill", f"--orders={stored}")  # while the node is running
    for trust in (
        [f"--config={site.cluster.master.config_file}"],
        [f"--policy={tmp_path}/policy", f"--erasure-key={KEY.public}"],
    ):
        assert cli.objects(*drill, *trust)[0]["newer_orders"] == 1
    site.cluster.kill()
    restore_all_nodes(site.cluster, tmp_path / "backup", f"--orders={stored}")
    assert next(iter(site.client.list(secret.offset))).erased

    site.cluster.kill()
    restore_all_nodes(site.cluster, tmp_path / "backup")
    assert not next(iter(site.client.list(secret.offset))).erased
    assert "submitted 1 again" in site.program.run("run", "--once", f"--erasure-key={KEY.public}", "archive").err
    wait_finished(site.cluster, 1)
    assert next(iter(site.client.list(secret.offset))).erased


@pytest.mark.parametrize("damage", ["missing", "corrupt"])
def test_unconfirmed_restore_repairs_nothing(site: Site, tmp_path: Path, damage: str) -> None:
    shared = site.archive_secret()
    cli = CommandLine.of(site.cluster)
    cli.succeeds("backup", f"--config={site.cluster.master.config_file}", f"--out={tmp_path}/backup")
    lost = site.archive_secret()
    site.cluster.kill()
    restore_all_nodes(site.cluster, tmp_path / "backup")
    shared.file.unlink()
    if damage == "corrupt":
        shared.file.write_bytes(b"garbage")

    files = set(site.root.glob("**/*.parquet*"))
    for _ in range(2):
        with pytest.raises(CommandRejected, match=f"starting at offset {lost.offset},"):
            site.archive()
    assert set(site.root.glob("**/*.parquet*")) == files

    site.client.reset_consumer("archive", lost.offset)
    site.archive()
    assert shared.salt in unpacked(site.root)
    assert site.client.consumer("archive").position > lost.offset
