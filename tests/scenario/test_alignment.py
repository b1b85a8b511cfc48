"""Tests for aligning a diverged worker: conflicting records are quarantined and truncated, but never committed ones."""

from __future__ import annotations

import pytest

from replicad.core.messages import Heartbeat, Truncate
from replicad.errors import InvariantError
from tests.support.builders import LogBuilder
from tests.support.script import WorkerScript, following, master_log, send_batch, stored


def diverged(*, commit_size: int = 1) -> tuple[WorkerScript, LogBuilder]:
    """A worker with records of epoch 1 that its new master n3 does not have; and that master's log."""
    old = master_log(1)
    new = old.fork("n3")
    for _ in range(3):
        old.add(1, prefix="lost")
    new.add_epoch(2)
    script = WorkerScript(store=stored(old, commit_size=commit_size))
    script.prepare("n3#1", 2, master="n3")
    script.disk()
    return script, new


def test_records_that_the_master_does_not_have_are_quarantined_and_then_truncated() -> None:
    script, new = diverged()
    assert script.receive("n3#1", Truncate(2)) == ["disk: truncate to 2"]
    assert script.disk() == ["n3#1 < truncated 2"]
    assert script.dropped == [(2, 5)]
    assert script.logged_event_names[-1] == "quarantined"
    assert send_batch(script, new.appends[-1].batch, peer="n3#1") == ["disk: store 2..3 e2 commit=1"]
    assert script.disk() == ["n3#1 < ack 3 probe=0"]


def test_a_log_that_needs_no_truncation_is_unchanged() -> None:
    script, _ = diverged()
    assert script.receive("n3#1", Truncate(5)) == ["n3#1 < truncated 5"]
    assert script.dropped == []


def test_aligning_below_the_commit_size_stops_the_node() -> None:
    """A committed record is never truncated: two masters have committed different records, or a key was stolen."""
    script, _ = diverged(commit_size=3)
    with pytest.raises(
        InvariantError,
        match="asked this node to truncate its log to 2 records, but 3 records are already committed on this node",
    ):
        script.receive("n3#1", Truncate(2))
    assert script.store.load().size == 5


def test_truncating_to_the_commit_size_itself_is_allowed() -> None:
    script, _ = diverged(commit_size=2)
    assert script.receive("n3#1", Truncate(2)) == ["disk: truncate to 2"]


def test_truncating_beyond_the_logs_end_is_rejected() -> None:
    script, _ = diverged()
    assert script.receive("n3#1", Truncate(6))[0] == "n3#1 < refused size, promised 2"
    assert script.dropped == []


def test_batch_during_a_truncation_is_rejected() -> None:
    script, new = diverged()
    script.receive("n3#1", Truncate(2))
    assert send_batch(script, new.appends[-1].batch, peer="n3#1")[0] == "n3#1 < refused align, promised 2"
    assert script.settle() == []
    assert script.store.load().size == 2


def test_concurrent_truncations_are_rejected() -> None:
    script, _ = diverged()
    script.receive("n3#1", Truncate(3))
    assert script.receive("n3#1", Truncate(2))[0] == "n3#1 < refused align, promised 2"
    script.settle()
    assert script.dropped == [(3, 5)]


def test_truncating_while_records_are_being_stored_is_rejected() -> None:
    log = master_log()
    script = following(log)
    send_batch(script, log.add(1).batch)
    assert script.receive("n1#1", Truncate(1))[0] == "n1#1 < refused align, promised 1"
    script.settle()
    assert script.store.load().size == 2


def test_a_new_stream_gets_a_promise_after_the_truncation_for_the_old_stream() -> None:
    script, _ = diverged()
    script.receive("n3#1", Truncate(2))
    assert script.prepare("n3#2", 2, master="n3") == ["hang up n3#1: replaced by a newer stream"]
    assert script.disk() == ["n3#2 < promise e1 size=2 commit=1", "state following"]


# --- the commit size --------------------------------------------------------------------------------------------


def test_the_commit_size_never_exceeds_the_size_on_disk() -> None:
    log = master_log()
    script = following(log)
    assert send_batch(script, log.add(1).batch, commit_size=1) == ["disk: store 1..2 e1 commit=1"]
    script.receive("n1#1", Heartbeat(9, 0))
    assert script.machine.log.commit_size == 1
    assert send_batch(script, log.add(1).batch, commit_size=9) == ["disk: store 2..3 e1 commit=1"]
    script.disk(1)
    assert script.machine.log.commit_size == 2
    script.disk(1)
    assert script.machine.log.commit_size == 3
    assert script.store.load().commit_size <= script.store.load().size


def test_the_commit_size_never_falls() -> None:
    log = master_log()
    script = following(log)
    send_batch(script, log.add(1).batch, commit_size=1)
    script.disk()
    script.receive("n1#1", Heartbeat(2, 0))
    assert script.machine.log.commit_size == 2
    for commit_size in (1, 0):
        script.receive("n1#1", Heartbeat(commit_size, 0))
    assert script.machine.log.commit_size == 2


def test_the_commit_size_does_not_move_before_the_logs_are_known_to_agree() -> None:
    """Some of this log may not be in the master's: a commit size above it says nothing about these records."""
    script, _ = diverged(commit_size=1)
    script.receive("n3#1", Heartbeat(5, 0))
    assert script.machine.log.commit_size == 1
    script.receive("n3#1", Truncate(2))
    script.disk()
    assert script.machine.log.commit_size == 2  # the master's commit size applies now


def test_a_commit_size_from_one_session_does_not_apply_to_the_next_masters_log() -> None:
    log = master_log(1)
    script = following(log)
    script.receive("n1#1", Truncate(2))
    script.receive("n1#1", Heartbeat(9, 0))
    assert script.machine.log.commit_size == 2
    script.prepare("n3#1", 2, master="n3")
    script.disk()
    log.add_epoch(2, node="n3")
    send_batch(script, log.appends[-1].batch, peer="n3#1", commit_size=2)
    script.disk()
    assert script.machine.log.commit_size == 2
