"""Test that rewriting a backup or the entire cluster's log is always detected."""

from __future__ import annotations

import re
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from replicad.client import Client
from replicad.dev import DevCluster
from replicad.log.policy import policy_text
from tests.integration.proofs.forging import rewrite, set_checkpoint
from tests.support.builders import signer
from tests.support.commandline import CommandLine
from tests.support.nodes import PATIENT, running_cluster
from tests.support.waiting import PATIENCE_S

OLD_SIZE, SIZE = 3, 11


def client_of(cluster: DevCluster) -> Client:
    return Client([node.address for node in cluster.nodes], token=cluster.layout.token, timeout_s=PATIENCE_S)


@dataclass
class Past:
    """A stopped cluster, a backup of it with the files policy and checkpoint, and an older checkpoint."""

    cluster: DevCluster
    directory: Path
    older: str

    def forged(self, directory: Path, forgery: str, stored: str) -> Path:
        file = Path(shutil.copy(self.directory / "backup", directory))
        if forgery == "cut":
            rewrite(file, drop=4)
        else:  # with the key of a node that never was the master, and only after the older checkpoint
            rewrite(file, forger=self.cluster.node("node-3"), start=OLD_SIZE, without="order-7")
        if stored != "kept":
            set_checkpoint(file, self.older if stored == "older" else None)
        return file

    def run(self, *arguments: object, code: int) -> dict[str, Any]:
        """Return the result of a command that has the config of node-1, or its error."""
        config = ("--config", str(self.cluster.node("node-1").config_file))
        ran = CommandLine({}, cwd=self.directory).run(*map(str, arguments), *config, "--output", "json")
        assert ran.code == code, ran
        return ran.error if code else ran.objects[0]


@pytest.fixture(scope="module")
def past(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Past]:
    directory = tmp_path_factory.mktemp("past")
    with running_cluster(directory / "cluster", settings=PATIENT) as cluster:
        older = ""
        with client_of(cluster) as client:
            for number in range(1, SIZE):
                client.post("pay 100 EUR", id=f"order-{number}", write_concern="all")
                if number + 1 == OLD_SIZE:
                    older = client.checkpoint().note
            (directory / "policy").write_text(client.policy())
        config = str(cluster.node("node-3").config_file)
        cli = CommandLine(cluster.client_env(), cwd=directory)
        out = cli.succeeds("backup", "--config", config, "--out", "backup", "--checkpoint-out", "checkpoint").out
        assert out.endswith((directory / "checkpoint").read_text())
        cluster.kill()
        for node in cluster.nodes:
            shutil.rmtree(node.data_dir)
        yield Past(cluster, directory, older)


def test_backup_verifies_against_its_checkpoint_with_only_a_policy(past: Past) -> None:
    assert past.run("verify", "backup", code=0).items() >= {"proved": True, "proved_size": SIZE}.items()
    cli = CommandLine({}, cwd=past.directory)
    first, _, last = cli.succeeds(
        "verify", "backup", "--policy", "policy", "--checkpoint", "checkpoint"
    ).out.splitlines()
    assert first.startswith(f"verified up to offset {SIZE - 1} as of 20")
    assert first.endswith(")")
    assert last.startswith("batch signatures: not checked")


@pytest.mark.parametrize("stored", ["kept", "removed", "older"])
@pytest.mark.parametrize("forgery", ["cut", "rewritten"])
def test_forged_backup_fails_verification_and_restore(past: Past, forgery: str, stored: str, tmp_path: Path) -> None:
    file = past.forged(tmp_path, forgery, stored)
    assert past.run("verify", file, "--checkpoint", "checkpoint", code=10)["check"] == "size"
    if stored == "kept":
        assert past.run("verify", file, code=10)["check"] == "size"
    else:
        config = str(past.cluster.node("node-1").config_file)
        out = CommandLine({}).succeeds("verify", str(file), "--config", config).out
        expected = (
            f"verified up to offset {OLD_SIZE - 1} as of"
            if stored == "older"
            else "intact but not verified: the copy may"
        )
        assert out.startswith(expected)
        assert ("later records are intact but not verified" in out, "valid" in out) == (stored == "older", False)
    assert past.run("restore", file, "--yes", code=10)["check"] == ("size" if stored == "kept" else "unproved")
    assert not past.cluster.node("node-1").data_dir.exists()


def test_same_size_rewrite_contradicts_checkpoint_despite_unproved_option(past: Past, tmp_path: Path) -> None:
    rewrite(file := Path(shutil.copy(past.directory / "backup", tmp_path)), forger=past.cluster.node("node-3"))
    assert past.run("restore", file, "--yes", "--unproved", code=10)["check"] == "root"
    set_checkpoint(file, "not a note")
    assert not past.run("verify", file, code=0)["proved"]
    assert past.run("verify", file, "--policy", "policy", code=10)["check"] == "checkpoint"
    assert past.run("verify", file, "--checkpoint", "checkpoint", code=10)["check"] == "root"


@pytest.mark.slow
def test_saved_checkpoint_detects_rewrite_using_all_keys_and_restore(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", settings=PATIENT) as cluster:
        cli = CommandLine(cluster.client_env(), cwd=tmp_path)
        check = ("checkpoint", "--policy", "policy", "--timeout", "1m", "--state")
        (tmp_path / "policy").write_text(cli.succeeds("policy").out)
        assert "nothing to compare yet" in cli.succeeds(*check, "state").out
        cli.succeeds("post", "-w", "all", "pay 100 EUR")
        verdict = cli.succeeds(*check, "state").out
        assert re.match(r"consistent: the log has 2 records .*; cosigned at 20.*\nas reported by the nodes", verdict)
        saved = (tmp_path / "state").read_text()
        (tmp_path / "other").write_text(saved)
        cli.succeeds("backup", "--config", str(cluster.master.config_file), "--out", "backup")

        cluster.kill()
        rewrite(cluster.master.data_dir / "log.db", forger=cluster.master)
        for node in cluster.nodes[1:]:
            shutil.rmtree(node.data_dir)
            shutil.copytree(cluster.master.data_dir, node.data_dir)
            with closing(sqlite3.connect(node.data_dir / "log.db")) as database, database:
                database.execute("UPDATE meta SET value = ? WHERE key = 'node'", (node.name,))
        cluster.start(timeout_s=PATIENCE_S)
        cli.succeeds("receipt", "--offset", "1", "--policy", "policy", "--payload-out", "payload")
        assert (tmp_path / "payload").read_text() == "pay 900 EUR", "all nodes cosign the forgery"
        assert cli.fails(10, *check, "state")["check"] == "consistency"
        assert (tmp_path / "state").read_text() == saved
        assert (tmp_path / "state.refused").read_text().partition("\n")[0] == saved.partition("\n")[0]

        cluster.kill()
        assert "an earlier run" in cli.fails(10, *check, "state")["message"]
        for node in cluster.nodes:
            shutil.rmtree(node.data_dir)
            cli.succeeds("restore", "backup", "--config", str(node.config_file), "--yes", "--log-id", "1" * 16)
        cluster.start(timeout_s=PATIENCE_S)
        (tmp_path / "policy").rename(tmp_path / "old policy")
        (tmp_path / "policy").write_text(cli.succeeds("policy").out)
        assert cli.fails(10, *check, "other")["check"] == "origin"
        assert (tmp_path / "other").read_text() == saved
        assert (tmp_path / "other.refused").exists()
        cli.succeeds("backup", "--config", str(cluster.master.config_file), "--out", "new backup")
        out = cli.succeeds("verify", "new backup", "--policy", "old policy", "--checkpoint", "other").out
        assert out.startswith("verified up to offset 1 "), "the restore has lost none of the saved records"

        stranger = policy_text(saved.partition("\n")[0], "dev", {"n1": [signer("n1").verifier]}, cosigners=1)
        (tmp_path / "policy").write_text(stranger)
        (tmp_path / "third").write_text(saved)
        assert cli.fails(10, *check, "third")["check"] == "origin"
        assert not (tmp_path / "third.refused").exists(), "no node of the policy has cosigned the new origin"
