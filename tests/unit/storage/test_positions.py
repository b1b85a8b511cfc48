"""The lag of a consumer."""

from __future__ import annotations

from replicad.log.body import decode_records
from replicad.log.position import ADD, Position
from replicad.storage.positions import Positions
from tests.support.builders import LogBuilder
from tests.support.memory_store import MemoryStore


def test_a_record_from_the_future_waits_from_when_it_was_first_seen() -> None:
    (log := LogBuilder()).add(2)
    (store := MemoryStore(decode_records)).append(log.appends, commit_size=log.size)
    positions, state = Positions(store), Position("late", 1, ADD, "", 0, "", 1)
    assert [positions.first_waiting(state, log.size, now_ms=now_ms) for now_ms in (5, 9)] == [(0, 5)] * 2
