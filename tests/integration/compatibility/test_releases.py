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
from pathlib import Path
from typing import Any

import pytest
import yaml

from replicad.dev import DevCluster
from replicad.dev.layout import load
from replicad.errors import ExitCode
from replicad.security.order_files import read_orders
from replicad.security.signing_key import load_signer
from replicad.storage.data_dir import open_log
from replicad.storage.quarantine import write_quarantine
from replicad.wire.evidence import verify_evidence
from replicad.wire.frames import encode_batch
from tests.integration.compatibility.record import SECRET, VECTORS
from tests.support.commandline import CommandLine
from tests.support.erasure import KEY, wait_finished
from tests.support.nodes import check_logs, verify_node
from tests.support.ports import free_ports
from tests.support.stored_blocks import stored_bytes
from tests.support.tuned_node import NODE_PROGRAM
from tests.support.waiting import PATIENCE_S, eventually_true

RELEASES = sorted(file.parent.name.removeprefix("release-") for file in VECTORS.glob("release-*/cluster.tar.gz"))
every_release = pytest.mark.parametrize("release", RELEASES, indirect=True)
only_06 = pytest.mark.parametrize("release", ["0.6"], indirect=True)
since_07 = pytest.mark.parametrize("release", [name for name in RELEASES if name != "0.6"], indirect=True)
CONFIG = "--config=cluster/node-1/replicad.yaml"


def extract(release: str, directory: Path, fixture: str = "cluster") -> None:
    file = VECTORS / f"release-{release}" / f"{fixture}.tar.gz"
    subprocess.run(["tar", "--extract", "--file", file], cwd=directory, check=True)


def migrate(directory: Path) -> None:
    """Follow the upgrade step for the unsigned erasure orders of 0.6."""
    (directory / "erasure.orders").rename(directory / "erasures.jsonl")
    for file in directory.glob("cluster/*/replicad.yaml"):
        config = yaml.safe_load(file.read_text())
        del config["erasures_file"]
        file.write_text(yaml.safe_dump(config | {"erasure_keys": [KEY.public]}))
    key = KEY.write(directory / "erasure.key")
    options = (f"--cluster={config['cluster']}", f"--signing-key={key}", "--out=erasure.orders", "--yes")
    succeeds(CommandLine({}, cwd=directory), "migrate", "erasures.jsonl", *options)


class Release:
    """A copy of a release's files, with the current programs to read them."""

    def __init__(self, name: str, directory: Path, fixture: str = "cluster") -> None:
        self.directory = directory
        extract(name, directory, fixture)
        if name == "0.6":
            migrate(directory)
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
def test_node_joins_only_once_the_migrated_orders_are_submitted(release: Release) -> None:
    with release.running():
        eventually_true(lambda: "erasure_untrusted" in release.cli.run("status", "--output=json").out, what="a warning")
        release.cluster.kill("node-3")
        shutil.rmtree(release.cluster.node("node-3").data_dir)
        join = ("restore", "early.backup", "--config=cluster/node-3/replicad.yaml", "--join")
        assert "content would return" in release.cli.fails(ExitCode.CONFIG, *join)["message"]

        release.cli.run("erase", "--orders=erasure.orders", "--yes")
        succeeds(release.cli, *join)
        assert SECRET.encode() not in stored_bytes(release.cluster.node("node-3").data_dir)
        release.cluster.start("node-3")
        wait_finished(release.cluster, 1)
        assert "erasure_untrusted" not in release.cli.run("status", "--output=json").out


@only_06
def test_quarantine_hides_erased_content_before_the_migrated_orders_are_submitted(release):
    node = release.cluster.master
    with open_log(release.directory / "early.backup") as log:
        batches = log.verified_batches(log.begin, max_bytes=1 << 24)
    signer = load_signer(node.directory / "key", node.name)
    names = {"cluster": "dev", "node": node.name, "reason": "left behind"}
    write_quarantine(node.data_dir, batches, **names, encode=encode_batch, signer=signer, time_ms=0)
    [entry] = succeeds(release.cli, "quarantine", "list", CONFIG)
    shown = succeeds(release.cli, "quarantine", "show", entry["entry"], CONFIG)
    assert [record["id"] for record in shown if record["erased"]] == ["secret"]
    assert SECRET not in json.dumps(shown)


@only_06
def test_unsigned_orders_stop_a_restore(release: Release) -> None:
    shutil.rmtree(release.cluster.master.data_dir)
    restore = ("restore", "early.backup", CONFIG, "--policy=early.policy", "--orders=erasures.jsonl", "--yes")
    assert "replicad-cli migrate" in release.cli.fails(ExitCode.CONFIG, *restore)["remedy"]


def test_removing_the_former_setting_does_not_let_a_restore_undo_an_erasure(tmp_path):
    extract("0.6", tmp_path)
    node = tmp_path / "cluster/node-1"
    config = yaml.safe_load((node / "replicad.yaml").read_text())
    del config["erasures_file"]
    (node / "replicad.yaml").write_text(yaml.safe_dump(config))
    (node / "replicad").mkdir()
    (tmp_path / "erasure.orders").rename(node / "replicad/erasures.jsonl")
    shutil.rmtree(node / config["data_dir"])
    restore = ("restore", "early.backup", CONFIG, "--policy=early.policy", "--yes")
    assert "replicad-cli migrate" in CommandLine({}, cwd=tmp_path).fails(ExitCode.USAGE, *restore)["remedy"]
    assert not (node / config["data_dir"] / "log.db").exists()


def test_former_setting_names_the_migration(tmp_path: Path) -> None:
    extract("0.6", tmp_path)
    result = CommandLine({}, cwd=tmp_path).run("verify", "final.backup", CONFIG)
    assert result.code == ExitCode.CONFIG
    assert "replicad-cli migrate" in result.err


@pytest.mark.parametrize(
    ("edit", "options", "reason"),
    [
        (bytes, (), "confirmation required"),
        (lambda content: content + b"{}\n", ("--yes",), "line 2 is not a valid"),
        (lambda content: content.decode().encode("utf-16"), ("--yes",), "line 1 is not a valid"),
        (bytes, ("--yes", "--cluster="), "--cluster is empty"),
        (bytes, ("--yes", "--out=erasure.orders"), "is the input file"),
        (bytes, ("--yes", "--out=erasure.key"), "not a file of erasure orders"),
        (bytes, ("--yes", "--signing-key=cluster/node-2/key"), "is the key of node node-2"),
    ],
)
def test_migration_changes_nothing_if_its_input_is_doubtful(tmp_path, edit, options, reason):
    extract("0.6", tmp_path)
    file = tmp_path / "erasure.orders"
    file.write_bytes(edit(file.read_bytes()))
    key = KEY.write(tmp_path / "erasure.key")
    before = file.read_bytes(), key.read_bytes()
    defaults = ("--cluster=dev", "--signing-key=erasure.key", "--out=new")
    by_name = {option.partition("=")[0]: option for option in (*defaults, *options)}
    result = CommandLine({}, cwd=tmp_path).run("migrate", "erasure.orders", *by_name.values())
    assert result.code
    assert reason in result.err
    assert (file.read_bytes(), key.read_bytes()) == before
    assert not (tmp_path / "new").exists()


def test_migration_ignores_a_byte_order_mark(tmp_path):
    extract("0.6", tmp_path)
    file = tmp_path / "erasure.orders"
    content = file.read_text()
    file.write_text(content, encoding="utf-8-sig", newline="\r\n")
    migrate(tmp_path)
    assert [order.line.decode() for order in read_orders(file, pytest.fail)] == content.splitlines()
