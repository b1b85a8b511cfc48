"""Tests for the pacing of cosigning rounds."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from unittest.mock import Mock

import pytest

from replicad.config.tuning import Tuning
from replicad.errors import Unavailable
from replicad.log.checkpoint import Checkpoint, Signature
from replicad.log.tree import EMPTY_ROOT
from replicad.server.services.proofs.checkpoints import Checkpoints
from replicad.wire.v1.replication_pb2 import CosignRequest
from tests.support.waiting import PATIENCE_S

HOUR_S = 3600.0
SIGNATURE = Signature("n1", b"", b"")


class LoneMaster:
    """A single voter whose rounds are at most an hour apart and each take ``cost_s`` of CPU time."""

    def __init__(self) -> None:
        self.tuning = Tuning(cosign_every_s=HOUR_S)
        self.cost_s = 0.001
        self.used_s = 0.0
        self.fault = ""
        self.rounds = 0
        self._machine = Mock(epoch=1, settings=Mock(cluster="test", node="n1", commit_quorum=1))
        self._machine.log = Mock(commit_size=0, membership=Mock(log_id=1))
        runtime = Mock(machine=self._machine, is_changing_role=False)
        node = Mock(tuning=self.tuning, runtime=runtime, config=Mock(nodes=[]))
        self.checkpoints = Checkpoints(node, Mock(cosign=self._cosign))

    async def _cosign(self, request: CosignRequest, **_: object) -> Checkpoint:
        self.rounds += 1
        self.used_s += self.cost_s
        if self.fault == "fails":
            raise Unavailable("it fails")
        if self.fault == "is silent":
            await asyncio.Event().wait()
        return Checkpoint("test", request.size, EMPTY_ROOT, (SIGNATURE, SIGNATURE))

    async def prove_new_record(self, *, within_s: float = PATIENCE_S) -> Checkpoint:
        log = self._machine.log
        log.commit_size += 1
        deadline = asyncio.get_running_loop().time() + within_s
        return await self.checkpoints.get(
            self._machine, log.commit_size, cosigners=1, deadline=deadline, fresh=False, all_voters=False
        )


@pytest.fixture
async def master(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[LoneMaster]:
    master = LoneMaster()
    monkeypatch.setattr(time, "process_time", lambda: master.used_s)
    yield master
    await master.checkpoints.close()


async def test_cheap_rounds_follow_each_other_soon(master: LoneMaster) -> None:
    assert [(await master.prove_new_record()).size for _ in range(3)] == [1, 2, 3]


async def test_a_costly_round_delays_the_next_but_only_up_to_the_limit(master: LoneMaster) -> None:
    master.cost_s = HOUR_S
    await master.prove_new_record()
    with pytest.raises(Unavailable):
        await master.prove_new_record(within_s=0.02)
    master.tuning.cosign_every_s = 0.01
    assert (await master.prove_new_record()).size == 3


@pytest.mark.parametrize("fault", ["fails", "is silent"])
async def test_a_faulty_voter_is_not_asked_again_soon(master: LoneMaster, fault: str) -> None:
    master.fault = fault
    for _ in range(2):
        with pytest.raises(Unavailable):
            await master.prove_new_record(within_s=0.02)
    assert master.rounds <= 1
