"""Test that the client rejects replayed checkpoints and policies that differ from the one requested."""

from __future__ import annotations

import time
from itertools import combinations_with_replacement
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from replicad.client import proofs
from replicad.client.connection import Connections
from replicad.client.nodes import Nodes
from replicad.errors import OffsetExpired, Unavailable, VerificationError
from replicad.log.checkpoint import Checkpoint, Signature
from replicad.log.policy import parse_policy
from replicad.log.receipt import parse_receipt
from replicad.log.tree import Hashes, consistency_proof, hashes_after, leaf_hashes, root_at
from replicad.v1 import log_pb2 as pb

VECTORS = Path(__file__).parents[2] / "vectors"
POLICY = (VECTORS / "policy").read_text()


def answering(response: pb.CheckpointResponse | pb.PolicyResponse) -> Any:
    """Return fake nodes that send ``response`` to every request."""

    class Liar:
        async def call(self, *_: object, **__: object) -> object:
            return response

        call_for_cosignatures = call

    return Liar()


async def test_repeated_checkpoint_is_rejected_after_ten_minutes(monkeypatch: pytest.MonkeyPatch) -> None:
    saved, policy = parse_receipt((VECTORS / "receipt.tlog-proof").read_bytes()).checkpoint, parse_policy(POLICY)
    nodes, times_s = answering(pb.CheckpointResponse(checkpoint=saved.note)), policy.verify(saved).cosigners.values()
    monkeypatch.setattr(time, "time", lambda: min(times_s) + 600)
    assert await proofs.checkpoint(nodes, cosigners=0, policy=policy, since=saved) == saved
    monkeypatch.setattr(time, "time", lambda: max(times_s) + 601)
    with pytest.raises(Unavailable, match="replaying an old response"):
        await proofs.checkpoint(nodes, cosigners=0, policy=policy, since=saved)


@pytest.mark.parametrize(
    ("text", "cosigners", "check"),
    [
        ("evil\n", 0, "format"),
        (f"# \x1b[2J\n{POLICY}", 0, "format"),
        (POLICY.partition("quorum ")[0] + "quorum none\n", 0, "quorum"),
        (POLICY, 3, "quorum"),
    ],
    ids=["invalid", "control characters", "no quorum", "too few"],
)
async def test_invalid_or_weaker_policy_is_rejected(text: str, cosigners: int, check: str) -> None:
    assert await proofs.policy(answering(pb.PolicyResponse(policy=POLICY)), 2) == POLICY
    with pytest.raises(VerificationError) as raised:
        await proofs.policy(answering(pb.PolicyResponse(policy=text)), cosigners)
    assert raised.value.check == check


LOG = hashes_after([], 0, leaf_hashes(b"%d" % number for number in range(40)))
FORK = hashes_after([], 0, leaf_hashes(b"%d" % min(number, 3) for number in range(40)))


def checkpoint_of(log: Hashes, size: int) -> Checkpoint:
    return Checkpoint("log", size, root_at(log, size), (Signature("log", key_id=bytes(4), value=bytes(64)),))


def node(*logs: Hashes, size: int, growth: int = 0, lies: bool = False, others: tuple[Any, ...] = ()) -> Any:
    """Return a node that responds from each of ``logs`` successively. Its log grows after each response."""
    answers = 0

    async def answer(_: object, request: pb.CheckpointRequest) -> pb.CheckpointResponse:
        nonlocal answers
        log = logs[answers % len(logs)]
        size_now = size + answers * growth
        answers += 1
        proof = [bytes(32)] if lies else consistency_proof(log, min(request.old_size, size_now), size_now)
        return pb.CheckpointResponse(checkpoint=checkpoint_of(log, size_now).note, consistency_proof=proof)

    return SimpleNamespace(call_for_cosignatures=answer, others=lambda: others)


@pytest.mark.parametrize("growth", [0, 1, 5])
async def test_another_node_makes_up_for_a_wrong_proof_also_while_the_log_grows(growth: int) -> None:
    for old_size, size in combinations_with_replacement(range(1, 18), 2):
        liar = node(LOG, size=size, lies=True, others=(node(LOG, size=size + growth, growth=growth),))
        newest = await proofs.checkpoint(liar, cosigners=0, policy=None, since=checkpoint_of(LOG, old_size))
        assert newest == checkpoint_of(LOG, max(size, newest.size))


@pytest.mark.parametrize("size", [7, 8, 11])
@pytest.mark.parametrize("logs", [(LOG,), (FORK,), (LOG, FORK)], ids=["saved side", "other side", "two-faced"])
async def test_response_from_another_node_cannot_hide_fork(logs: tuple[Hashes, ...], size: int) -> None:
    forked = node(FORK, size=size, others=(node(*logs, size=20),))
    with pytest.raises(VerificationError, match="is not an extension of") as raised:
        await proofs.checkpoint(forked, cosigners=0, policy=None, since=checkpoint_of(LOG, 7))
    assert raised.value.checkpoint == checkpoint_of(FORK, size).note


async def test_a_smaller_checkpoint_is_excused_only_if_it_is_older_and_of_the_same_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(proofs, "RETRY_DELAY_S", 0.0)

    async def check(log: Hashes, *, later_s: int) -> Checkpoint:
        def verify(checkpoint: Checkpoint) -> object:
            return SimpleNamespace(cosigners={"n1": later_s if checkpoint.size == 5 else 0})

        policy: Any = SimpleNamespace(verify=verify, verify_cosignatures=verify, cosigners=0)
        nodes = node(log, size=5, others=(node(LOG, size=20),))
        return await proofs.checkpoint(nodes, cosigners=0, policy=policy, since=checkpoint_of(LOG, 7), all_voters=True)

    assert (await check(LOG, later_s=-1)).size == 20
    for log, later_s in ((LOG, 0), (LOG, 1), (FORK, -1)):
        with pytest.raises(VerificationError, match="has shrunk from 7"):
            await check(log, later_s=later_s)


async def test_declined_proof_stands_unless_another_node_supplies_it() -> None:
    saved = checkpoint_of(LOG, 7)
    refusing = node(LOG, size=9, others=(node(LOG, size=9),))
    refusing.call_for_cosignatures = AsyncMock(side_effect=OffsetExpired("dropped"))
    assert (await proofs.checkpoint(refusing, cosigners=0, policy=None, since=saved)).size == 9
    refusing.others = lambda: [node(FORK, size=9), node(LOG, size=9)]
    with pytest.raises(OffsetExpired):
        await proofs.checkpoint(refusing, cosigners=0, policy=None, since=saved)


async def test_each_other_node_is_asked_after_a_wrong_receipt(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []

    async def answer(nodes: Nodes, *_: object, **_options: object) -> pb.ReceiptResponse:
        asked.append(nodes.route.current)
        return pb.ReceiptResponse(receipt="nonsense")

    monkeypatch.setattr(Nodes, "call_for_cosignatures", answer)
    nodes = Nodes(["a:1", "b:1", "c:1"], Connections(""), timeout_s=1)
    with pytest.raises(VerificationError):
        await proofs.receipts(nodes, pb.ReceiptRequest(offset=1), None, bare=False)
    assert asked == ["a:1", "b:1", "c:1"]
