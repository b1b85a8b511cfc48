"""Check that the files of every release since 0.6 remain usable (docs/reference/compatibility.md).

record.py describes the files. If one of these tests fails, fix the code; never record a published release again.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from replicad.dev import DevCluster
from replicad.dev.layout import load
from replicad.errors import ExitCode
from replicad.log.erasure import make_order
from replicad.wire.evidence import verify_evidence
from tests.integration.compatibility.record import SECRET, VECTORS
from tests.support.commandline import CommandLine
from tests.support.erasure import KEY, reconfigure, wait_finished
from tests.support.nodes import check_logs, events, verify_node
from tests.support.ports import free_ports
from tests.support.stored_blocks import stored_bytes
from tests.support.tuned_node import NODE_PROGRAM
from tests.support.waiting import PATIENCE_S, eventually_true

RELEASES = sorted(file.parent.name.removeprefix("release-") for file in VECTORS.glob("release-*/cluster.tar.gz"))
every_release = pytest.mark.parametrize("release", RELEASES, indirect=True)
only_06 = pytest.mark.parametrize("release", ["0.6"], indirect=True)
since_07 = pytest.mark.parametrize("release", [name for name in RELEASES if name != "0.6"], indirect=True)
CONFIG = "--config=cluster/node-1/replicad.yaml"


class Release:
    """A copy of a release's files, with the current programs to read them."""

    def __init__(self, name: str, directory: Path) -> None:
        self.directory = directory
        fixture = VECTORS / f"release-{name}" / "cluster.tar.gz"
        subprocess.run(["tar", "--extract", "--file", fixture], cwd=directory, check=True)
        nodes = load(directory / "cluster").nodes
        addresses = {node.address: f"127.0.0.1:{port}" for node, port in zip(nodes, free_ports(3), strict=True)}
        for node in nodes:
            config = re.sub(r"127\.0\.0\.1:\d+", lambda match: addresses[match[0]], node.config_file.read_text())
            node.config_file.write_text(config)
        self.cluster = DevCluster(load(directory / "cluster"), command=NODE_PROGRAM)
        self.cli = CommandLine(self.cluster.client_env(), cwd=directory)
        self.archiver = CommandLine(self.cluster.client_env(), cwd=directory, module="replicad.cli.archive")
        self.records = self.saved("final.records")

    def saved(self, name: str) -> list[dict[str, Any]]:
        """Parse the JSON output that the release printed."""
        return [json.loads(line) for line in (self.directory / name).read_text().splitlines()]

    @contextmanager
    def running(self) -> Iterator[None]:
        with self.cluster:
            self.cluster.start(timeout_s=PATIENCE_S)
            yield
        check_logs(self.cluster)

    def restore(self, *arguments: str) -> int:
        """Replace every node's log with a backup, and return its size."""
        results = []
        has_orders = any(argument.startswith("--orders") for argument in arguments)
        orders = () if has_orders else ("--no-orders",)
        for node in self.cluster.nodes:
            shutil.rmtree(node.data_dir)
            options = (f"--config={node.config_file}", "--log-id=5f3a9c0e71d2b846", "--all-signatures", "--yes")
            results += succeeds(self.cli, "restore", *arguments, *options, *orders)
        return int(results[0]["size"])

    def assert_serves_its_records(self, *, before: int, begin: int = 0) -> None:
        listed = succeeds(self.cli, "list", "--include-system", "--level=linearizable", f"--before={before}")
        expected = [record for record in self.records if begin <= record["offset"] < before]
        assert len(listed) > 300
        for record, saved in zip(listed, expected, strict=True):
            assert record.items() >= saved.items()  # later releases may add fields
        assert [record["id"] for record in listed if record["erased"]] == ["secret"]
        for node in self.cluster.nodes:
            assert SECRET.encode() not in stored_bytes(node.data_dir)


def succeeds(program: CommandLine, *arguments: str) -> list[dict[str, Any]]:
    """Like ``CommandLine.objects``, but allow notes on standard error."""
    result = program.run(*arguments, "--output=json")
    assert result.code == 0, result
    return result.objects


@pytest.fixture
def release(request: pytest.FixtureRequest, tmp_path: Path) -> Release:
    return Release(request.param, tmp_path)


@every_release
@pytest.mark.parametrize("stage", ["early", "final"])
def test_receipt_evidence_and_backup_verify(release: Release, stage: str) -> None:
    policy = f"--policy={stage}.policy"
    receipt = ("verify-receipt", f"{stage}.tlog-proof", policy, "--header=actor=anna")
    assert succeeds(release.cli, *receipt, f"--payload={stage}.payload")[0]["id"] == "order-17"
    assert release.cli.run(*receipt, "--payload=team.key").code == ExitCode.VERIFY_FAILED

    entries = succeeds(release.cli, "verify-receipt", f"{stage}.evidence", policy)
    assert [entry["id"] for entry in entries if "id" in entry] == ["order-17", "billing:invoice"]

    [report] = succeeds(release.cli, "verify", f"{stage}.backup", policy, f"--checkpoint={stage}.checkpoint")
    assert report["proved"]


@every_release
def test_stopped_cluster_starts_and_continues_its_log(release: Release) -> None:
    cli = release.cli
    with release.running():
        release.assert_serves_its_records(before=release.records[-1]["offset"] + 1)
        assert [record["id"] for record in succeeds(cli, "list", "action:refund")] == ["order-17", "billing:invoice"]
        assert succeeds(cli, "list", "--id=encrypted", "--fernet-key-file=team.key")[0]["text"] == "between us"
        positions = [consumer["position"] for consumer in release.saved("final.consumers")]
        assert [consumer["position"] for consumer in succeeds(cli, "consumers")] == positions

        assert succeeds(cli, "post", "--id=invoice", "--stream=billing", '{"action": "refund"}')[0]["duplicate"]
        assert cli.fails(ExitCode.ERASED, "post", "--id=secret", "again")["name"] == "ERASED"
        [posted] = succeeds(cli, "post", "--write-concern=all", "after the upgrade")

        succeeds(cli, "checkpoint", "--policy=final.policy", "--state=auditor.state", "--keep=1d", "--erased=1")
        succeeds(release.archiver, "run", "--once", "archive")
    [history] = succeeds(release.archiver, "verify", "archive", "--policy=final.policy")
    assert history["proved_size"] > posted["offset"]
    for node in release.cluster.nodes:
        assert verify_node(release.cluster, node).erased_records == 1


@every_release
def test_backup_from_before_the_rotation_and_the_erasure_restores(release: Release) -> None:
    size = release.restore("early.backup", "--policy=early.policy", "--orders=erasure.orders")
    with release.running():
        release.assert_serves_its_records(before=size)


@every_release
def test_archive_proves_an_expired_record_and_restores(release: Release) -> None:
    archive = ("archive", "--policy=final.policy")
    succeeds(release.archiver, "verify", *archive)
    assert "expired" not in [record["id"] for record in release.records]
    receipt = release.archiver.run("receipt", *archive, "expired", "--payload-out=payload").out
    (release.directory / "receipt").write_text(receipt)
    succeeds(release.cli, "verify-receipt", "receipt", "--policy=final.policy", "--payload=payload")
    assert (release.directory / "payload").read_text() == "only in the archive"
    query = '"only in the archive" OR @erased:true'
    evidence = release.archiver.run("list", *archive, query, "--output=evidence").out.splitlines(keepends=True)
    policy = (release.directory / "final.policy").read_text()
    assert [record.id for record in verify_evidence(evidence, policy)] == ["expired", "secret"]

    succeeds(release.archiver, "restore", *archive, "--out=archive.backup")
    (release.directory / "erasure.orders").unlink()
    size = release.restore("archive.backup")
    # The restored log starts where the last retention record says, even if the nodes had not applied that record yet.
    retention = [record for record in release.records if record["headers"].get("replicad:type") == "retain"]
    with release.running():
        release.assert_serves_its_records(before=size, begin=json.loads(retention[-1]["text"])["begin"])


@since_07
def test_period_verifies(release: Release) -> None:
    times = {record["id"]: record["time"] for record in release.records}
    period = ("--tsa-ca=tsa.pem", f"--since={times['order-17']}", f"--until={times['encrypted']}")
    backup = release.cli.run("verify-period", "final.backup", *period, "--proof=early.evidence", "--output=json")
    archive = release.archiver.run("verify", "archive", *period, "--proof=early.tlog-proof", "--output=json")
    for result in (backup, archive):
        assert result.code == ExitCode.ERASED, result
        assert result.objects[-1]["period_proved"]


@only_06
def test_unsigned_orders_can_be_signed(release: Release) -> None:
    key = KEY.write(release.directory / "erasure.key")
    reconfigure(release.cluster, erasure_keys=[KEY.public])
    with release.running():
        eventually_true(lambda: "erasure_untrusted" in release.cli.run("status", "--output=json").out, what="a warning")
        results = succeeds(release.cli, "erase", "--orders=erasure.orders", f"--signing-key={key}", "--yes")
        assert results[-1]["orders"] == [1]
        reconfigure(release.cluster, erasures_file=None)
        assert "erasure_untrusted" not in release.cli.run("status", "--output=json").out
        release.cluster.kill("node-3")
        shutil.rmtree(release.cluster.node("node-3").data_dir)
        release.cluster.start("node-3")
        wait_finished(release.cluster, 1)


@only_06
def test_unsigned_orders_can_be_applied_to_an_older_backup(release: Release) -> None:
    key = KEY.write(release.directory / "erasure.key")
    reconfigure(release.cluster, erasure_keys=[KEY.public], erasures_file=None)
    size = release.restore("early.backup", "--policy=early.policy")
    with release.running():
        succeeds(release.cli, "erase", "--orders=erasure.orders", f"--signing-key={key}", "--sign-new", "--yes")
        wait_finished(release.cluster, 1)
        release.assert_serves_its_records(before=size)


@only_06
def test_backup_ignores_an_unsigned_order_that_was_never_committed(release: Release) -> None:
    [record] = [record for record in release.records if record["id"] == "order-17"]
    time_ms = round(datetime.fromisoformat(record["time"]).timestamp() * 1000)
    order_file = release.directory / "erasure.orders"
    with order_file.open("ab") as file:
        file.write(make_order([(record["offset"], time_ms)], by="anna", reason="a mistake").line + b"\n")
    with release.running():
        succeeds(release.cli, "backup", CONFIG, "--out=new.backup")
    order_file.unlink()
    [report] = succeeds(release.cli, "verify", "new.backup", CONFIG)
    assert report["erased_records"] == 1


@only_06
def test_deprecated_settings_warn(release: Release) -> None:
    with release.running():
        archived = release.archiver.run("run", "--once", "archive", "--erasures=erasure.orders")
    assert archived.code == 0
    assert "--erasures is deprecated" in archived.err
    assert "erasures_file" in events(release.cluster.master)
