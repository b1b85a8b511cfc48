"""Test that the time index matches the in-memory store, regardless of clock behavior or lost index rows."""

from __future__ import annotations

import random
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from replicad.log.body import decode_records
from replicad.log.limits import MAX_INT64
from replicad.log.tree import Tree
from replicad.storage.sqlite import SqliteStore, times
from replicad.storage.store import Gap
from tests.support.memory_store import MemoryStore
from tests.support.storage_log import CLUSTER, NODE, LogMaker, scrub_until


def compare(store: SqliteStore, model: MemoryStore, rng: random.Random) -> None:
    times_ms = [batch.time_ms for batch in model.read(0, max_bytes=MAX_INT64)]
    for _ in range(30):
        since_ms, until_ms = sorted(rng.sample(range(min(times_ms), max(times_ms) + 1), 2))
        start, stop = sorted(rng.sample(range(store.size() + 5), 2))
        bounds = {"until_offset": stop, "since_ms": since_ms, "until_ms": until_ms}
        assert store.find_batch(start, **bounds) == model.find_batch(start, **bounds)
        offsets = range(start, stop)
        period = range(since_ms, until_ms)
        assert store.offsets_during(offsets, times=period) == model.offsets_during(offsets, times=period)


@pytest.mark.parametrize("damage", ["DELETE FROM times", "UPDATE times SET data = zeroblob(20)"])
@pytest.mark.extended
def test_corrupt_rows_are_rewritten_without_affecting_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, damage: str
) -> None:
    monkeypatch.setattr(times, "WIDTHS", (4, 16, 64))
    rng = random.Random(damage)
    log = LogMaker()
    model = MemoryStore(decode_records)
    with closing(SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE)) as store:
        for _ in range(40):
            log.time_ms += rng.choice([-30, 0, 5, 40])
            appends = log.appends(*rng.choices([1, 1, 2, 3, 4, 20], k=2))
            store.append(appends, commit_size=0)
            model.append(appends, commit_size=0)
            if rng.random() < 0.3:
                store.truncate(appends[0].batch.end)
                log.rewind(model.truncate(appends[0].batch.end))
        compare(store, model, rng)
        assert scrub_until(store, Tree(), until=log.size).fault is None

        with closing(sqlite3.connect(tmp_path / "data" / "log.db", isolation_level=None)) as database:
            rows = database.execute("SELECT * FROM times").fetchall()
            database.execute(f"{damage} WHERE number % 5 = 1")
            compare(store, model, rng)
            tree = Tree()
            for _ in rows:
                step = store.scrub_step(tree, until=log.size, max_bytes=MAX_INT64)
                tree = step.tree
                if step.fault and (append := step.fault.append):
                    store.replace(Gap(tree.size, append.batch.end, log.epoch, None), [append])
            assert database.execute("SELECT * FROM times").fetchall() == rows
