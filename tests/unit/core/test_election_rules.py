"""Tests for the rules by which a node accepts or rejects a peer."""

from __future__ import annotations

import pytest

from replicad.core.election_rules import caller_rejection, epoch_rejection
from replicad.core.local_log import LocalLog
from replicad.core.messages import Prepare, PreVote
from tests.support.builders import CLUSTER, settings
from tests.support.script import master_log, stored


@pytest.mark.parametrize(
    ("frame", "reason"),
    [
        (Prepare(CLUSTER, "n2", 6), None),
        (Prepare("other", "n9", 6, log_id=7), "cluster"),
        (Prepare(CLUSTER, "n9", 6, log_id=7), "log"),
        (Prepare(CLUSTER, "n9", 6), "unknown"),
        (Prepare(CLUSTER, "n1", 6), "unknown"),
        (PreVote("other", "n2"), "cluster"),
        (PreVote(CLUSTER, "n2", log_id=7, size=1), "log"),
        (PreVote(CLUSTER, "n2", log_id=7, size=0), None),
        (PreVote(CLUSTER, "n9"), "unknown"),
    ],
)
def test_a_caller_is_checked_by_cluster_log_id_and_name(frame: PreVote | Prepare, reason: str | None) -> None:
    refusal = caller_rejection(settings("n1"), LocalLog.restore(stored(master_log()).load(), 0), frame)
    assert (refusal.reason if refusal else None) == reason


@pytest.mark.parametrize(
    ("master", "epoch", "refused"), [("n2", 6, False), ("n3", 5, False), ("n2", 5, True), ("n3", 4, True)]
)
def test_a_master_is_followed_if_its_epoch_is_higher_or_was_promised_to_it(
    master: str, epoch: int, refused: bool
) -> None:
    assert bool(epoch_rejection(Prepare(CLUSTER, master, epoch), epoch=5, promised_to="n3")) == refused
