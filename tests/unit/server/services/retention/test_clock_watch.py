"""Tests for pausing retention when the clock cannot be trusted."""

from __future__ import annotations

import time
from pathlib import Path

from replicad.config.tuning import Tuning
from replicad.server.services.retention.clock_watch import ClockWatch


def test_the_wait_after_a_jump_outlasts_a_restart_until_it_has_ended(tmp_path: Path) -> None:
    def is_trusted_at_start(*, stopped_s: float, settle_s: float = 600.0) -> bool:
        tuning = Tuning(retention_settle_s=settle_s)
        watch = ClockWatch(tmp_path, tuning, written_ms=int((time.time() - stopped_s) * 1000), is_only_voter=False)
        watch.check()
        return watch.is_trusted

    assert is_trusted_at_start(stopped_s=5)
    assert not is_trusted_at_start(stopped_s=365 * 86_400)
    assert not is_trusted_at_start(stopped_s=5)
    assert is_trusted_at_start(stopped_s=5, settle_s=0.0)
    assert is_trusted_at_start(stopped_s=5)
