"""Tests for the auditor's check after retention, and for proofs under policies stricter or older than the cluster's."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from replicad.client import Client, OutdatedPolicyError, VerificationError, archiving, verify_receipt
from replicad.dev import DevCluster
from replicad.log.checkpoint import parse_checkpoint
from replicad.log.policy import parse_policy, policy_text
from replicad.log.public_key import parse_vkey
from tests.support.builders import signer
from tests.support.clocks import LIBRARY, running_with_clocks
from tests.support.commandline import CommandLine
from tests.support.nodes import TOKEN, edit_config, reload
from tests.support.waiting import PATIENCE_S


@pytest.mark.skipif(LIBRARY is None, reason="faketime is not installed")
def test_deletion_is_reported_and_early_deletion_raises_alarm(tmp_path: Path) -> None:
    with running_with_clocks(tmp_path / "cluster", {}, nodes=1) as clocks, clocks.client() as client:
        cli = CommandLine(clocks.cluster.client_env(), cwd=tmp_path)
        check = ("checkpoint", "--policy", "policy", "--state")
        (tmp_path / "policy").write_text(client.policy())
        (tmp_path / "overtaken").write_text(client.checkpoint().note)
        assert "start offset 0" in cli.succeeds(*check, "state").out
        evidence = client.post("evidence").offset
        begin = clocks.advance(0.1)
        clocks.advance(1.1)
        cli.succeeds(*check, "state")
        (tmp_path / "late").write_text(client.checkpoint().note)  # as an earlier version has left it
        edit_config(clocks.cluster.master, retention={"keep": "1d"})
        asyncio.run(reload(clocks.cluster, "node-1"))
        clocks.wait_for_start_offset(begin)

        assert f"offsets 0 to {begin - 1} were deleted" in cli.fails(15, *check, "state")["message"]
        early = cli.with_env(REPLICAD_KEEP="400d").fails(10, *check, "state")
        assert f"offsets {evidence} to {begin - 1} were deleted at an age of at most" in early["message"]
        assert (tmp_path / "state.refused").exists()

        assert f"deleted: offsets 0 to {begin - 1}" in cli.succeeds(*check, "late", "--keep=400d").out

        refusal = cli.fails(10, *check, "overtaken", "--keep=400d")
        assert "--checkpoint overtaken --checkpoint overtaken.refused" in refusal["remedy"]
        assert parse_checkpoint((tmp_path / "overtaken.refused").read_text()).size > begin


def test_the_proofs_of_archives_and_backups_have_all_cosignatures(cluster: DevCluster, tmp_path: Path) -> None:
    with Client(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        strict = parse_policy(client.policy(cosigners=3))
        for _ in range(5):
            size = client.post("for the next file", write_concern="all").offset + 1
            assert len(strict.verify(archiving.consistency(client, size).checkpoint).cosigners) == 3
        client.post("for the backup", write_concern="all")
    [made] = CommandLine.of(cluster).objects("backup", f"--config={cluster.master.config_file}", f"--out={tmp_path}")
    assert len(strict.verify(parse_checkpoint(made["checkpoint"])).cosigners) == 3


def test_a_policy_works_while_enough_of_its_keys_do_and_is_then_outdated(cluster: DevCluster) -> None:
    with Client(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        status = client.status()

        def policy_with_other_keys(*names: str, cosigners: int = 2) -> str:
            keys = {key.name: [key] for key in map(parse_vkey, status.public_keys)}
            keys |= {name: [signer(name).verifier] for name in names}
            return policy_text(status.origin, status.cluster, keys, cosigners=cosigners)

        saved = client.checkpoint().note
        for worker in ("node-2", "node-3") * 4:
            policy = policy_with_other_keys(worker)
            receipt = client.receipt(client.post("rotated", write_concern="all").id, policy=policy)
            assert verify_receipt(receipt.text, policy).cosigners.keys() == {"node-1", "node-2", "node-3"} - {worker}
        for policy in (
            policy_with_other_keys("node-1"),
            policy_with_other_keys("node-2", "node-3"),
            policy_with_other_keys("node-4", cosigners=4),
        ):
            with pytest.raises(OutdatedPolicyError):
                client.checkpoint(policy=policy, since=saved)
            with pytest.raises(VerificationError) as raised:
                client.checkpoint(policy=policy, since=replace(parse_checkpoint(saved), root=bytes(32)).note)
            assert (raised.value.check, raised.value.exit_code) == ("consistency", 10)


@pytest.mark.parametrize("keep", ["400d", "nonsense"])
def test_keep_variable_is_ignored_without_state(cluster: DevCluster, keep: str) -> None:
    assert CommandLine.of(cluster).with_env(REPLICAD_KEEP=keep).succeeds("checkpoint").out.startswith("replicad/dev/")
