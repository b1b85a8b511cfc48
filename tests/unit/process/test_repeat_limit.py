"""Tests for rate limiting remotely triggered log events: an initial burst, then one summary every ten minutes."""

from __future__ import annotations

import logging
from collections.abc import Mapping

import pytest

from replicad.process.logger import BURST, CAUSES, REFILL_S, RepeatLimit


class Log:
    """A log with a repeat limit and a fake clock."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.limit = RepeatLimit(lambda: self.now)
        self.left_out: list[int] = []  # of each line that was logged

    def event(self, event: str = "refused", *, level: int = logging.INFO, **fields: object) -> bool:
        record = logging.LogRecord("replicad", level, "", 0, event, None, None)
        record.replicad_event, record.replicad_fields = event, fields
        logged = self.limit.filter(record)
        if logged:
            shown: Mapping[str, object] = record.replicad_fields  # type: ignore[attr-defined]
            count = shown.get("left_out", 0)
            assert isinstance(count, int)
            self.left_out.append(count)
        return logged


@pytest.mark.extended
def test_a_burst_is_logged_and_then_one_line_with_a_count_every_ten_minutes() -> None:
    log = Log()
    hours, seconds = 24, 3600
    for _ in range(hours * seconds):
        log.event(peer="node-2")
        log.now += 1
    assert log.left_out[:BURST] == [0] * BURST
    assert len(log.left_out) <= BURST + hours * seconds / REFILL_S
    assert log.left_out[-1] == REFILL_S - 1


def test_another_peer_reason_or_event_is_logged_immediately() -> None:
    log = Log()
    assert [log.event(peer="node-2", reason="signature") for _ in range(BURST + 1)] == [True] * BURST + [False]
    assert log.event(peer="node-3", reason="signature")
    assert log.event(peer="node-2", reason="epoch")
    assert log.event("peer_lost", peer="node-2")


def test_a_principal_has_one_limit_for_all_its_connections() -> None:
    log = Log()
    logged = [log.event("stalled", peer=f"ipv4:127.0.0.1:{port}", principal="app") for port in range(BURST + 1)]
    assert logged == [True] * BURST + [False]


def test_other_events_and_level_debug_have_no_limit() -> None:
    log = Log()
    assert all(log.event("promote", principal="admin") for _ in range(100))
    assert all(log.event("not in the catalogue") for _ in range(100))
    assert all(log.event("peer_lost", level=logging.DEBUG, peer="node-2") for _ in range(100))


def test_the_burst_is_allowed_again_after_a_quiet_time() -> None:
    log = Log()
    while log.event(peer="node-2"):
        pass
    log.now += BURST * REFILL_S
    assert [log.event(peer="node-2") for _ in range(BURST + 1)] == [True] * BURST + [False]


def test_any_number_of_peers_takes_a_limited_amount_of_memory() -> None:
    log = Log()
    for number in range(2 * CAUSES):
        log.event(peer=str(number))
    assert len(log.limit._causes) == CAUSES
