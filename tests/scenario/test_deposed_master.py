"""Test that a master that learns of a higher epoch responds once to each pending post and becomes a worker."""

from __future__ import annotations

import pytest

from replicad.core.effects import State
from replicad.core.messages import Refused
from tests.support.script import MasterScript, opened


def deposed() -> tuple[MasterScript, list[str]]:
    """A master that learns of a higher epoch while one post waits, one is queued and a read waits for confirmation."""
    script = opened(unstored_batches=1)
    script.post("a", w=3)
    script.post("b")
    script.confirm(9)
    return script, script.receive("n2", Refused("epoch", "epoch 5 is promised to n3", 5, "n3"))


def test_a_higher_promise_deposes_a_master_that_has_begun() -> None:
    script, lines = deposed()
    assert lines == [
        "answer #2: [0] UNAVAILABLE applied=no",  # never written, never sent
        "answer #1: all OUTCOME_UNKNOWN applied=unknown",  # workers may have it
        "not confirmed #9: UNAVAILABLE applied=no",
        "state deposed",
        "hang up n2: deposed",
        "hang up n3: deposed",
        "become worker, 5 to n3",
    ]
    assert script.machine.state is State.DEPOSED


def test_deposed_master_rejects_posts_and_confirms_nothing() -> None:
    script, _ = deposed()
    assert script.post("c") == ["answer #3: all UNAVAILABLE applied=no"]
    assert script.confirm(10) == ["not confirmed #10: UNAVAILABLE applied=no"]
    assert script.acks("n3", 2) == []


def test_a_deposed_master_finishes_pending_writes_without_acknowledging_them() -> None:
    script, _ = deposed()
    script.down("n2")
    script.down("n3")
    assert script.settle() == []
    assert script.store.load().size == 2
    assert script.machine.log.commit_size == 1


def test_a_deposed_master_with_a_full_disk_stays_deposed_when_space_is_freed() -> None:
    script, _ = deposed()
    script.full = True
    assert script.disk() == []
    script.full = False
    script.tick(1.0)
    assert script.settle() == []
    assert script.machine.state is State.DEPOSED


@pytest.mark.parametrize("reason", ["cluster", "unknown", "log", "signature", "gap"])
def test_rejection_for_another_reason_does_not_depose_the_master(reason: str) -> None:
    """A node of another cluster at a worker's address may have promised any epoch."""
    script = opened()
    assert script.receive("n2", Refused(reason, "text", 99)) == [f"hang up n2: {reason}"]
    assert script.machine.state is State.OPEN


@pytest.mark.parametrize(("epoch", "to"), [(1, "n3"), (1, ""), (7, ""), (7, "n1")])
def test_a_voter_that_cannot_follow_makes_the_only_master_campaign_again(epoch: int, to: str) -> None:
    """The master has its quorum in this epoch, so no other node can. A voter that promised itself reports "" and has
    given way."""
    script = opened()
    lines = script.receive("n2", Refused("epoch", f"epoch {epoch} is promised", epoch, to))
    assert lines == ["state deposed", "hang up n2: deposed", "hang up n3: deposed", f"become worker, {epoch} to n1"]
