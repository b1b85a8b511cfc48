"""Test when the archiver reports success."""

from __future__ import annotations

from replicad.archive.liveness import LONG_STEP_S, Liveness
from replicad.log.position import NOTE_CHARS


def test_progress_counts_only_in_a_long_step_that_follows_no_failure() -> None:
    reports: list[str] = []
    now = 0.0
    liveness = Liveness(reports.append, every_s=60, clock=lambda: now)
    assert liveness.start_step()
    liveness.advanced()
    assert reports == []

    now += LONG_STEP_S
    liveness.advanced()
    liveness.advanced()
    assert reports == [""]
    assert not liveness.start_step()

    liveness.failed(OSError("no\nspace" + "é" * NOTE_CHARS))
    assert reports.pop() == ("no\\nspace" + "\\xe9" * NOTE_CHARS)[:NOTE_CHARS]
    assert liveness.start_step()
    now += LONG_STEP_S
    liveness.advanced()
    assert reports == [""]
