"""Test that a cluster cannot clear an alarm that the auditor has raised."""

from __future__ import annotations

from pathlib import Path
from typing import cast

import pytest

from replicad.auditor.auditor import AuditAlarm, Auditor, Removals
from replicad.errors import OffsetExpired, Unavailable
from replicad.log.checkpoint import Checkpoint, Signature
from replicad.log.parsing import malformed
from replicad.log.policy import Policy

CHECKPOINT = Checkpoint("log", 10, bytes(32), (Signature("log", key_id=bytes(4), value=bytes(64)),))
UNUSED_POLICY = cast(Policy, None)  # the auditor needs it only to judge a rewrite


class ScriptedCluster:
    """Returns scripted responses to checkpoint requests, in order."""

    def __init__(self, *answers: Checkpoint | Exception) -> None:
        self._answers = iter(answers)
        self.erasures = 0

    def checkpoint(self, *, since: Checkpoint | None) -> Checkpoint:
        answer = next(self._answers)
        if isinstance(answer, Exception):
            raise answer
        return answer

    def removals(self) -> Removals:
        return Removals(0, self.erasures)


@pytest.mark.parametrize("keep_s", [None, 86400])
def test_cluster_cannot_retract_an_erasure(tmp_path: Path, keep_s: int | None) -> None:
    cluster = ScriptedCluster(*[CHECKPOINT] * 4)
    auditor = Auditor(cluster, tmp_path / "state", UNUSED_POLICY, keep_s=keep_s)
    auditor.state_file.write_bytes(CHECKPOINT.note.encode())
    auditor.observations_file.write_text('{"begin":0,"sizes":[],"drops":[]}')  # as written by release 0.5

    for reported, remembered in [(0, 0), (2, 2), (0, 2), (3, 3)]:
        cluster.erasures = reported
        assert auditor.check().observations.erasures == remembered


@pytest.mark.parametrize(
    ("second_answer", "evidence"),
    [(CHECKPOINT, CHECKPOINT.note), (Unavailable("no answer"), ""), (malformed("nonsense"), "")],
    ids=["checkpoint", "silence", "malformed"],
)
def test_declined_proof_remains_an_alarm(tmp_path: Path, second_answer: Checkpoint | Exception, evidence: str) -> None:
    cluster = ScriptedCluster(OffsetExpired("dropped"), second_answer, CHECKPOINT)
    auditor = Auditor(cluster, tmp_path / "state", UNUSED_POLICY, keep_s=None)
    auditor.state_file.write_bytes(CHECKPOINT.note.encode())

    with pytest.raises(AuditAlarm, match="cannot be compared"):
        auditor.check()
    with pytest.raises(AuditAlarm, match="an earlier run"):
        auditor.check()
    assert auditor.evidence_file.read_bytes() == evidence.encode()
