"""The client does not believe a node that repeats an old checkpoint, or sends another policy than was asked for."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest

from replicad.client import proofs
from replicad.errors import Unavailable, VerificationError
from replicad.log.policy import parse_policy
from replicad.log.receipt import parse_receipt
from replicad.v1 import log_pb2 as pb

VECTORS = Path(__file__).parents[2] / "vectors"
POLICY = (VECTORS / "policy").read_text()


def answering(response: pb.CheckpointResponse | pb.PolicyResponse) -> Any:
    """Return nodes that give this answer to every call."""

    class Liar:
        async def call(self, *_: object, **__: object) -> object:
            return response

        call_for_cosignatures = call

    return Liar()


async def test_a_repeated_checkpoint_is_refused_after_ten_minutes(monkeypatch: pytest.MonkeyPatch) -> None:
    saved, policy = parse_receipt((VECTORS / "receipt.tlog-proof").read_bytes()).checkpoint, parse_policy(POLICY)
    nodes, times_s = answering(pb.CheckpointResponse(checkpoint=saved.note)), policy.verify(saved).cosigners.values()
    monkeypatch.setattr(time, "time", lambda: min(times_s) + 600)
    assert await proofs.checkpoint(nodes, cosigners=0, policy=policy, since=saved) == saved
    monkeypatch.setattr(time, "time", lambda: max(times_s) + 601)
    with pytest.raises(Unavailable, match="repeats an old answer"):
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
async def test_an_invalid_or_weaker_policy_is_refused(text: str, cosigners: int, check: str) -> None:
    assert await proofs.policy(answering(pb.PolicyResponse(policy=POLICY)), 2) == POLICY
    with pytest.raises(VerificationError) as raised:
        await proofs.policy(answering(pb.PolicyResponse(policy=text)), cosigners)
    assert raised.value.check == check
