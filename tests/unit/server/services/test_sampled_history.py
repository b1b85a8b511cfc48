"""Test the estimate of the writers' history that a node makes after a restore."""

from __future__ import annotations

import random

import pytest

from replicad.limits.restraint import DAY_S
from replicad.log.body import decode_records
from replicad.server.services.restraint import sampled_history
from tests.support.builders import LogBuilder, messages
from tests.support.memory_store import MemoryStore

PAYLOAD = bytes(2000)


def test_the_estimate_covers_the_last_active_days_before_today() -> None:
    log = LogBuilder()
    for day in (*range(100, 110), 140, 150):
        log.time_ms = day * DAY_S * 1000 + 5000
        for author, count in (("shop", 600), ("host", 200)):
            ids = [f"{author}-{day}-{number}" for number in range(count)]
            log.add_messages(messages(*ids, payloads=[PAYLOAD] * count), author=author)
    store = MemoryStore(decode_records)
    store.append(log.appends, commit_size=log.size)

    history = sampled_history(store, size=log.size, today=150, rng=random.Random(1))

    days = (*range(103, 110), 140)
    assert dict(history["shop"]) == pytest.approx(dict.fromkeys(days, 600 * len(PAYLOAD)), rel=0.15)
    assert dict(history["host"]) == pytest.approx(dict.fromkeys(days, 200 * len(PAYLOAD)), rel=0.35)
