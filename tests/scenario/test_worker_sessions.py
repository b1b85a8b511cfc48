"""Test that frames from an earlier session are ignored after a worker reconnects."""

from __future__ import annotations

from replicad.core.effects import State
from replicad.core.messages import Refused, RootAnswer, Truncated
from replicad.core.progress import Phase
from tests.support.script import opened, promise_up_to


def test_responses_for_an_earlier_session_are_dropped() -> None:
    script = opened(cache_bytes=0)
    script.down("n3")
    for name in "abc":
        script.post(name)
        script.settle()
        script.acks("n2", script.machine.log.tip)
    script.up("n3")
    assert script.receive("n3", promise_up_to(script, "n3", 1)) == ["disk: root at 1 for n3"]
    script.down("n3")
    script.up("n3")
    assert script.receive("n3", promise_up_to(script, "n3", 2)) == ["disk: root at 2 for n3"]
    assert script.disk(1) == []  # of the first stream
    assert script.machine.workers["n3"].phase is Phase.PROBING
    assert script.disk(1) == ["disk: read 2..4 for n3"]
    script.down("n3")
    script.up("n3")
    script.receive("n3", promise_up_to(script, "n3", 3))
    assert script.disk(1) == []  # batches read for the second stream
    assert script.disk(1) == ["disk: read 3..4 for n3"]


def test_frames_from_a_worker_that_is_down_are_dropped() -> None:
    script = opened()
    script.post("a", w=2)
    script.disk()
    script.down("n2")
    assert script.acks("n2", 2) == []
    assert script.receive("n2", promise_up_to(script, "n2")) == []
    assert script.machine.workers["n2"].acked_size == 1


def test_a_new_stream_of_a_worker_replaces_the_old_one() -> None:
    script = opened()
    script.post("a")
    assert script.up("n2") == ["n2 < prepare e1 from n1"]
    assert script.machine.workers["n2"].phase is Phase.PREPARING
    assert script.acks("n2", 2) == []  # not before the logs are known to agree
    assert script.receive("n2", promise_up_to(script, "n2", 1)) == ["n2 < append 1..2 e1 commit=1"]


def test_frames_of_a_finished_phase_change_nothing() -> None:
    script = opened()
    for frame in (promise_up_to(script, "n2"), RootAnswer(1, bytes(32)), Truncated(0), Truncated(1)):
        assert script.receive("n2", frame) == []
    assert script.machine.workers["n2"].phase is Phase.REPLICATING
    assert script.machine.workers["n2"].acked_size == 1


def test_worker_that_rejects_a_batch_is_disconnected_and_starts_over() -> None:
    script = opened()
    script.post("a")
    assert script.receive("n2", Refused("signature", "does not verify", 1)) == ["hang up n2: signature"]
    assert script.machine.state is State.OPEN
    assert script.machine.workers["n2"].fault == "does not verify"
    script.down("n2")
    assert script.up("n2") == ["n2 < prepare e1 from n1"]


def test_a_worker_that_lost_its_disk_counts_only_for_records_that_it_has() -> None:
    script = opened()
    script.down("n2")
    script.up("n2")
    assert script.receive("n2", promise_up_to(script, "n2", 0)) == ["n2 < append 0..1 e1 commit=1"]
    assert script.machine.workers["n2"].acked_size == 0
