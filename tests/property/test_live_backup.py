"""A backup is valid whatever happens to the log between the steps of the copy."""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path

import pytest

from replicad.errors import OffsetExpired
from replicad.log.checkpoint import Checkpoint, origin_of
from replicad.progress import Progress
from replicad.storage import backup
from replicad.storage.sqlite import row_copy
from replicad.storage.sqlite.ids import schedule
from replicad.storage.verify import verify_directory
from tests.support.builders import CLUSTER
from tests.support.growing_log import GrowingLog, canary, trusting_keyring
from tests.support.storage_log import SMALL_SCHEDULE
from tests.support.stored_blocks import execute, stored_bytes


@pytest.mark.parametrize("seed", [*range(8), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(8, 200))])
def test_backup_during_posts_retention_erasure_and_failover(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(schedule, "SCHEDULE", SMALL_SCHEDULE)
    monkeypatch.setattr(row_copy, "STEP_BYTES", 1)
    monkeypatch.setattr(row_copy, "_STEP_RECORDS", 64)
    monkeypatch.setattr(backup, "RETRY_S", 0)
    rng = random.Random(seed)
    life = GrowingLog(tmp_path / "data", rng)
    events = [life.post, life.post, life.fail_over, life.erase, life.order_erasure, life.expire]
    file = tmp_path / "out" / "log.db"
    file.parent.mkdir()
    checkpoints = []

    def between_steps(progress: Progress) -> None:
        if progress.work == "backing up":
            rng.choice(events)()
            assert life.store.empty_wal(), "the copy holds a snapshot between steps"

    def get_checkpoint() -> Checkpoint | None:
        checkpoints.append(Checkpoint(origin_of(CLUSTER, 0, "0" * 16), life.log.size, life.log.tree.root(), ()))
        rng.choice([*events, life.post_some])()
        return checkpoints[-1] if seed % 4 else None

    with closing(life.store):
        while life.log.size < 900:
            life.post_some()
            rng.choice(events)()
        try:
            made = backup.back_up(
                tmp_path / "data",
                file,
                cluster=CLUSTER,
                keyring=trusting_keyring(),
                get_checkpoint=get_checkpoint,
                progress=between_steps,
            )
        except OffsetExpired:
            assert len(checkpoints) == backup.ATTEMPTS
            assert list(file.parent.iterdir()) == []
            return

    report = verify_directory(file, cluster=CLUSTER, keyring=trusting_keyring(), all_signatures=True)
    assert (report.fault, report.records, report.root) == (None, made.size, made.root)
    assert made.checkpoint == (checkpoints[-1] if seed % 4 else None)
    assert execute(file, 'SELECT * FROM ids WHERE "offset" < ?', made.begin) == []
    erased = {offset for order in life.orders for offset in order.offsets}
    content = stored_bytes(file.parent)
    for append in life.log.appends:
        for offset, payload in enumerate(append.records.payloads, append.batch.first_offset):
            if payload.startswith(canary(offset)):
                assert (canary(offset) in content) == (made.begin <= offset < made.size and offset not in erased), (
                    offset
                )
