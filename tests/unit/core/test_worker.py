"""Tests for the worker's state machine: following a master, rejecting frames and acknowledging records.

The tests script the masters and the disk. Each replication stream is named after its master and numbered, as in n1#1,
n1#2 and n3#1.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from replicad.core.effects import FrameArrived, Reconfigured, Send, State, StoreBatch
from replicad.core.messages import (
    AppendBatch,
    Fetch,
    Heartbeat,
    InstallBase,
    PreVote,
    Promise,
    Refused,
    RootAnswer,
    RootQuery,
    Supply,
    Truncate,
)
from replicad.log.base import Base, RetentionRecord
from tests.support.builders import CLUSTER, LogBuilder, keyring
from tests.support.script import WorkerScript, adjusted, following, master_log, send_batch, stored

# --- prepare and promise ----------------------------------------------------------------------------------------


def test_a_worker_waits_for_a_master_to_connect() -> None:
    script = WorkerScript()
    assert script.start() == []
    assert script.up("n1#1") == []
    assert script.machine.state is State.WAITING
    assert script.machine.wake_at() == script.now + 0.25, "to ask the other nodes"


def test_the_promise_is_on_disk_before_it_is_sent() -> None:
    script = WorkerScript()
    script.up("n1#1")
    assert script.prepare("n1#1", 3) == ["disk: promise 3 to n1"]
    assert script.disk() == ["n1#1 < promise e0 size=0 commit=0", "state following"]
    state = script.store.load()
    assert (state.promised_epoch, state.promised_to) == (3, "n1")


def test_the_promise_reports_the_end_of_the_log() -> None:
    log = master_log(2, 3)
    script = WorkerScript(store=stored(log, commit_size=4))
    script.prepare("n1#1", 1)
    assert script.last_sent == Promise("n2", 1, 6, log.tree.root(), 4, format=2)


def test_a_promise_that_is_on_disk_already_is_not_written_again() -> None:
    script = following(master_log())
    script.down("n1#1")
    assert script.prepare("n1#2", 1) == ["n1#2 < promise e1 size=1 commit=0", "state following"]


def test_after_a_restart_the_promise_still_holds() -> None:
    script = WorkerScript()
    script.prepare("n3#1", 7, master="n3")
    script.disk()
    again = WorkerScript(store=script.store)
    assert again.prepare("n1#1", 6) == ["n1#1 < refused epoch, promised 7", "hang up n1#1: epoch"]
    assert again.prepare("n1#1", 7) == ["n1#1 < refused epoch, promised 7", "hang up n1#1: epoch"]
    assert again.prepare("n3#1", 7, master="n3") == ["n3#1 < promise e0 size=0 commit=0", "state following"]


def test_new_timeouts_apply_immediately() -> None:
    script = following()
    script.feed(Reconfigured(replace(script.machine.settings, unhealthy_s=0.75), keyring()))
    assert script.machine.wake_at() == script.now + 0.75


# --- masters that are refused -----------------------------------------------------------------------------------


def refusal(script: WorkerScript) -> Refused:
    frame = script.last_sent
    assert isinstance(frame, Refused)
    return frame


def test_master_of_another_cluster_is_rejected() -> None:
    script = WorkerScript()
    assert script.prepare("n1#1", 1, cluster="other") == ["n1#1 < refused cluster, promised 0", "hang up n1#1: cluster"]
    assert refusal(script).text == "this node belongs to cluster 'test', not 'other'"
    assert script.store.load().promised_epoch == 0


@pytest.mark.parametrize("stranger", ["n9", "n2", ""])
def test_master_that_is_not_a_configured_peer_is_rejected(stranger: str) -> None:
    script = WorkerScript()
    assert script.prepare("x#1", 1, master=stranger) == ["x#1 < refused unknown, promised 0", "hang up x#1: unknown"]


def test_master_of_a_lower_epoch_is_rejected_with_the_promised_epoch() -> None:
    script = following(master_log(epoch=5))
    assert script.prepare("n3#1", 4, master="n3") == ["n3#1 < refused epoch, promised 5", "hang up n3#1: epoch"]
    assert script.machine.state is State.FOLLOWING


def test_another_master_in_the_same_epoch_is_rejected() -> None:
    """At most one master opens in an epoch."""
    script = following(master_log(epoch=5))
    assert script.prepare("n3#1", 5, master="n3") == ["n3#1 < refused epoch, promised 5", "hang up n3#1: epoch"]
    assert "already promised to n1" in refusal(script).text


def test_rejected_master_does_not_disturb_the_current_one() -> None:
    log = master_log()
    script = following(log)
    script.prepare("n3#1", 1, master="n3")
    assert send_batch(script, log.add(1).batch) == ["disk: store 1..2 e1 commit=0"]
    assert script.disk() == ["n1#1 < ack 2 probe=0"]


def test_frames_before_a_prepare_or_before_the_promise_are_dropped() -> None:
    log = master_log()
    script = WorkerScript()
    script.up("n1#1")
    first = AppendBatch(log.appends[0].batch, 0)
    for frame in (first, Heartbeat(0, 1), RootQuery(0), Truncate(0), Fetch(0, 1)):
        assert script.receive("n1#1", frame) == []
    script.prepare("n1#1", 1)
    assert script.receive("n1#1", first) == []
    assert script.disk() == ["n1#1 < promise e0 size=0 commit=0", "state following"]
    assert script.receive("n1#1", first) == ["disk: store 0..1 e1 commit=0"]


# --- streams ----------------------------------------------------------------------------------------------------


def test_a_new_stream_replaces_the_old_one_whose_frames_are_dropped() -> None:
    log = master_log()
    script = following(log)
    assert script.prepare("n1#2", 1) == [
        "hang up n1#1: replaced by a newer stream",
        "n1#2 < promise e1 size=1 commit=0",
        "state following",
    ]
    batch = log.add(1).batch
    assert send_batch(script, batch, peer="n1#1") == []
    assert script.down("n1#1") == []
    assert send_batch(script, batch, peer="n1#2") == ["disk: store 1..2 e1 commit=0"]
    assert script.disk() == ["n1#2 < ack 2 probe=0"]


def test_a_higher_epoch_takes_over_and_frames_of_the_old_master_are_dropped() -> None:
    log = master_log()
    script = following(log)
    assert script.prepare("n3#1", 2, master="n3") == [
        "hang up n1#1: replaced by a newer stream",
        "disk: promise 2 to n3",
    ]
    assert send_batch(script, log.add(1).batch) == []
    assert script.receive("n1#1", Heartbeat(1, 5)) == []
    assert script.disk() == ["n3#1 < promise e1 size=1 commit=0", "state following"]


def test_a_second_prepare_before_the_first_promise_is_on_disk_wins() -> None:
    script = WorkerScript()
    script.prepare("n1#1", 1)
    assert script.prepare("n3#1", 2, master="n3") == [
        "hang up n1#1: replaced by a newer stream",
        "disk: promise 2 to n3",
    ]
    assert script.disk(1) == []  # the promise to n1 is on disk; n1 is not welcome any more
    assert script.disk(1) == ["n3#1 < promise e0 size=0 commit=0", "state following"]


def test_the_promise_waits_until_earlier_batches_are_on_disk() -> None:
    log = master_log()
    script = following(log)
    send_batch(script, log.add(1).batch)
    assert script.prepare("n1#2", 1) == ["hang up n1#1: replaced by a newer stream"]
    assert script.disk() == ["n1#2 < promise e1 size=2 commit=0", "state following"]


def test_a_lost_stream_makes_the_worker_wait() -> None:
    script = following(master_log())
    assert script.down("n1#1") == ["state waiting"]
    assert script.machine.detail == "lost connection to n1: connection lost"
    assert script.down("n1#1") == []


def test_the_stream_of_a_silent_master_is_closed() -> None:
    script = following(master_log())
    assert script.tick(9.9) == []
    assert script.machine.wake_at() == script.machine.last_heard + 10.0
    script.receive("n1#1", Heartbeat(0, 0))
    assert script.tick(9.9) == []
    assert script.tick(0.2) == ["hang up n1#1: silent for 10.1 s", "state waiting"]
    assert script.tick(60.0) == []


# --- batches ----------------------------------------------------------------------------------------------------


def test_a_batch_is_acknowledged_only_when_it_is_on_disk() -> None:
    script = following()
    log = master_log(3)
    assert send_batch(script, log.appends[0].batch) == ["disk: store 0..1 e1 commit=0"]
    assert send_batch(script, log.appends[1].batch) == ["disk: store 1..4 e1 commit=0"]
    assert script.disk(1) == ["n1#1 < ack 1 probe=0"]
    assert script.disk(1) == ["n1#1 < ack 4 probe=0"]


def test_a_batch_is_stored_verbatim() -> None:
    script = following()
    log = master_log(3)
    for append in log.appends:
        send_batch(script, append.batch)
    script.disk()
    assert script.store.read(0, max_bytes=1 << 20) == [append.batch for append in log.appends]
    assert script.store.root_at(4) == log.tree.root()
    assert script.store.find_ids(["m-000002"]) == {"m-000002": 2}


def test_batches_of_earlier_masters_are_accepted_from_the_current_one() -> None:
    log = master_log(2, node="n3")
    log.add_epoch(4, node="n1")
    script = following()
    script.prepare("n1#1", 4)
    script.disk()
    for append in log.appends:
        send_batch(script, append.batch)
    assert script.disk()[-1] == "n1#1 < ack 4 probe=0"


def test_a_write_that_finishes_after_a_disconnect_is_not_acknowledged() -> None:
    log = master_log()
    script = following(log)
    send_batch(script, log.add(1).batch)
    script.down("n1#1")
    assert script.disk() == []
    assert script.store.load().size == 2


# --- batches that are refused -----------------------------------------------------------------------------------


def refused(script: WorkerScript, reason: str) -> list[str]:
    return [
        f"n1#1 < refused {reason}, promised {script.machine.epoch}",
        f"hang up n1#1: {reason}",
        "state waiting",
    ]


def assert_unchanged(script: WorkerScript, log: LogBuilder) -> None:
    """Assert that a rejected batch was logged and changed nothing, and that the next valid batch is accepted."""
    assert script.pending == script.pending.__class__()
    assert (script.machine.log.tip, script.machine.log.tree.root()) == (log.size, log.tree.root())
    assert script.store.load().size == log.size
    assert script.log_events[-1].event == "refused"
    script.prepare("n1#2", script.machine.epoch)
    script.settle()
    assert send_batch(script, log.add(1).batch, peer="n1#2")[0].startswith("disk: store")


def test_signature_that_does_not_verify_is_rejected() -> None:
    log = master_log()
    script = following(log)
    batch = log.fork().add(1).batch
    assert send_batch(script, replace(batch, signature=bytes(64))) == refused(script, "signature")
    assert_unchanged(script, log)


def test_batch_of_a_higher_epoch_than_the_session_is_rejected() -> None:
    log = master_log()
    script = following(log)
    assert send_batch(script, log.fork(epoch=2).add(1).batch) == refused(script, "epoch")
    assert_unchanged(script, log)


def test_batch_of_this_epoch_not_signed_by_its_master_is_rejected() -> None:
    log = master_log()
    script = following(log)
    assert send_batch(script, log.fork("n3", epoch=1).add(1).batch) == refused(script, "signer")
    assert_unchanged(script, log)


@pytest.mark.parametrize(("signer", "epoch", "reason"), [("n1", 2, "epoch"), ("n3", 1, "signer")])
def test_the_batch_of_a_base_needs_the_epoch_and_signer_of_any_other(signer: str, epoch: int, reason: str) -> None:
    log = master_log()
    script = following(log)
    other = log.fork(signer, epoch=epoch)
    other.add(2)
    base = Base(RetentionRecord(other.tree.size, epoch, 0, b""), other.tree.edge())
    assert script.receive("n1#1", InstallBase(base, other.add(1).batch)) == refused(script, reason)
    assert_unchanged(script, log)


def test_the_batches_after_one_that_was_not_stored_are_dropped() -> None:
    log = master_log(2)
    script = following(log)
    lost = log.fork()
    send_batch(script, lost.add(1).batch)
    send_batch(script, lost.add(1).batch)
    script.full = True
    assert script.disk() == refused(script, "full")
    script.full = False
    assert (script.machine.log.tip, script.machine.log.tree.root()) == (3, log.tree.root())
    assert script.store.load().size == 3
    script.prepare("n1#2", 1)
    assert send_batch(script, log.add(1).batch, peer="n1#2") == ["disk: store 3..4 e1 commit=0"]


def test_a_full_disk_ends_the_stream_and_the_next_resumes_at_the_stored_size() -> None:
    log = master_log()
    script = following(log)
    script.full = True
    batches = [log.add(1).batch, log.add(1).batch]
    for batch in batches:
        send_batch(script, batch)
    assert script.disk() == refused(script, "full")
    script.full = False
    assert script.prepare("n1#2", 1) == ["n1#2 < promise e1 size=1 commit=0", "state following"]
    for batch in batches:
        send_batch(script, batch, peer="n1#2")
    assert script.disk()[-1] == "n1#2 < ack 3 probe=0"


def test_a_failed_write_from_an_old_stream_does_not_end_the_new_one() -> None:
    log = master_log()
    script = following(log)
    script.full = True
    send_batch(script, log.add(1).batch)
    script.prepare("n1#2", 1)
    assert script.disk() == ["n1#2 < promise e1 size=1 commit=0", "state following"]


# --- requests from the master -----------------------------------------------------------------------------------


def test_root_is_served_from_disk() -> None:
    log = master_log(2)
    script = following(log)
    assert script.receive("n1#1", RootQuery(1)) == ["disk: root at 1 for n1#1"]
    assert script.disk() == ["n1#1 < root of 1"]
    assert script.last_sent == RootAnswer(1, log.appends[0].batch.root)


def test_root_beyond_the_log_is_rejected() -> None:
    script = following(master_log(2))
    assert script.receive("n1#1", RootQuery(4)) == refused(script, "size")


def test_a_tail_is_supplied_in_whole_batches() -> None:
    log = master_log(2, 1)
    script = following(log)
    assert script.receive("n1#1", Fetch(1, 1)) == ["disk: read 1..4 for n1#1"]
    assert script.disk() == ["n1#1 < supply 1..3 e1 of 4"]
    script.receive("n1#1", Fetch(1, 1 << 20))
    assert script.disk() == ["n1#1 < supply 1..3 e1 3..4 e1 of 4"]
    assert script.last_sent == Supply(tuple(append.batch for append in log.appends[1:]), 4)


def test_a_read_is_capped_by_the_local_limit() -> None:
    log = master_log(1, 1, 1)
    script = WorkerScript(store=stored(log), adjust=adjusted(read_bytes=1)).following()
    script.receive("n1#1", Fetch(0, 1 << 30))
    assert script.disk() == ["n1#1 < supply 0..1 e1 of 4"]


def test_a_tail_beyond_the_log_is_empty() -> None:
    script = following(master_log(2))
    script.receive("n1#1", Fetch(3, 100))
    assert script.disk() == ["n1#1 < supply nothing of 3"]


def test_responses_for_a_closed_stream_are_not_sent() -> None:
    log = master_log(2)
    script = following(log)
    script.receive("n1#1", RootQuery(1))
    script.receive("n1#1", Fetch(0, 100))
    script.prepare("n1#2", 1)
    assert script.disk() == []


def test_heartbeat_is_acknowledged_with_the_stored_size_and_the_latest_probe() -> None:
    log = master_log()
    script = following(log)
    send_batch(script, log.add(1).batch)
    assert script.receive("n1#1", Heartbeat(0, 4)) == ["n1#1 < ack 1 probe=4"]
    assert script.receive("n1#1", Heartbeat(0, 3)) == ["n1#1 < ack 1 probe=4"]
    assert script.disk() == ["n1#1 < ack 2 probe=4"]


def test_a_probe_of_one_session_is_not_echoed_in_the_next() -> None:
    """An echoed probe shows that this worker still followed the master that sent it."""
    log = master_log()
    script = following(log)
    script.receive("n1#1", Heartbeat(0, 4))
    script.prepare("n1#2", 1)
    send_batch(script, log.add(1).batch, peer="n1#2")
    assert script.disk() == ["n1#2 < ack 2 probe=0"]


def test_a_worker_reports_a_promise_to_itself_without_a_master_name() -> None:
    """It was the master, or about to be, and has stepped down. It accepts any higher epoch."""
    script = WorkerScript(store=stored(master_log(2), promised=(6, "n2")))
    script.start()
    script.up("n1#1")
    assert script.receive("n1#1", PreVote(CLUSTER, "n1")) == [
        "n1#1 < pre-vote reply of n2: 6 to nobody, e1 size=3, granted"
    ]
    assert script.prepare("n1#1", 6)[0] == "n1#1 < refused epoch, promised 6"
    assert isinstance(script.outbox[-2], Send)
    assert script.outbox[-2].frame == Refused("epoch", "epoch 6 is already promised to n2", 6, "")
    script.up("n1#2")
    assert script.prepare("n1#2", 7) == ["disk: promise 7 to n1"]


@pytest.mark.parametrize(("commit_size", "is_backlog"), [(1, False), (3, False), (6, True)])
def test_a_write_is_delayed_only_if_later_batches_are_committed(commit_size: int, is_backlog: bool) -> None:
    log = master_log()
    script = following(log)
    log.add(2)
    frame = FrameArrived("n1#1", AppendBatch(log.appends[-1].batch, commit_size))
    effects = script.machine.step(frame, now=script.now, wall_ms=0)
    assert [effect.is_backlog for effect in effects if isinstance(effect, StoreBatch)] == [is_backlog]
