"""Tests for starting an epoch: collecting promises, fetching missing records and committing the first record.

The tests script the workers and the disk.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from replicad.core.effects import State
from replicad.core.messages import Refused, RootAnswer, Supply
from replicad.log.body import decode_records
from replicad.log.record import parse_leaf
from tests.support.builders import LogBuilder
from tests.support.memory_store import MemoryStore
from tests.support.script import MasterScript, promise, stored


def last_leaf(store: MemoryStore) -> tuple[str, str]:
    """Id and author of the log's last record."""
    state = store.load()
    (batch,) = store.read(state.size - 1, max_bytes=1)
    leaf = parse_leaf(decode_records(batch.body).leaves[-1])
    return leaf.id, leaf.author


def supply(log: LogBuilder, first: int, *, count: int = 100) -> Supply:
    """Batches of this log from its ``first``-th on."""
    return Supply(tuple(append.batch for append in log.appends[first : first + count]), log.size)


def histories(*, common: int = 2, ours: int = 0, theirs: int = 0) -> tuple[LogBuilder, LogBuilder]:
    """Two logs of epoch 1 that agree on ``common`` records; then n1 wrote ``ours``, and n3 ``theirs`` in epoch 2."""
    one = LogBuilder("n1", epoch=1)
    for _ in range(common):
        one.add()
    other = one.fork(seed=3)
    for _ in range(ours):
        one.add(prefix="ours")
    if theirs:
        other.add_epoch(2, node="n3")
        for _ in range(theirs - 1):
            other.add(prefix="theirs")
    return one, other


# --- the promise ------------------------------------------------------------------------------------------------


def test_single_node_master_becomes_active_automatically() -> None:
    script = MasterScript(voters=1)
    assert script.start() == ["disk: promise 1 to n1"]
    assert script.disk() == ["disk: store 0..1 e1 commit=0"]
    assert script.disk() == ["state open"]
    assert last_leaf(script.store) == ("replicad:epoch:1", "node:n1")


def test_the_epoch_record_is_appended_first_so_user_records_start_at_1() -> None:
    script = MasterScript(voters=1)
    script.start()
    script.settle()
    script.post("first")
    assert script.settle() == ["answer #1: [0]@1 new, on 1"]


def test_no_prepare_is_sent_before_the_local_promise_is_on_disk() -> None:
    script = MasterScript()
    script.start()
    assert script.up("n2") == []
    assert script.receive("n2", promise("n2")) == []  # unsolicited response
    assert script.disk() == ["n2 < prepare e1 from n1"]
    assert script.up("n3") == ["n3 < prepare e1 from n1"]


def test_every_start_takes_a_higher_epoch_than_was_ever_promised() -> None:
    log = LogBuilder(epoch=4)
    log.add()
    assert MasterScript(store=stored(log)).start() == ["disk: promise 5 to n1"]
    assert MasterScript(store=stored(log, promised=(9, "n3"))).start() == ["disk: promise 10 to n1"]


# --- the majority -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("voters", "promises_needed"), [(3, 1), (4, 2), (5, 2)])
def test_epoch_starts_when_a_majority_has_promised(voters: int, promises_needed: int) -> None:
    script = MasterScript(voters=voters)
    script.start()
    script.disk()
    workers = list(script.machine.workers)
    for worker in workers:
        script.up(worker)
    for worker in workers[: promises_needed - 1]:
        assert script.receive(worker, promise(worker)) == []
    lines = script.receive(workers[promises_needed - 1], promise(workers[promises_needed - 1]))
    if promises_needed > 1:
        assert lines == ["n2 < heartbeat commit=0 probe=1", "n3 < heartbeat commit=0 probe=1"]
        lines = script.confirm_promises()
    assert lines[0] == "disk: store 0..1 e1 commit=0"


@pytest.mark.parametrize(("voters", "acks_needed"), [(2, 1), (3, 1), (4, 2), (5, 2)])
def test_the_master_opens_when_its_first_record_is_on_the_commit_quorum(voters: int, acks_needed: int) -> None:
    script = MasterScript(voters=voters)
    script.start()
    script.disk()
    workers = list(script.machine.workers)
    for worker in workers:
        script.up(worker)
        script.receive(worker, promise(worker))
    script.confirm_promises()
    script.settle()
    for worker in workers[: acks_needed - 1]:
        assert script.acks(worker, 1) == []
        assert script.machine.state is State.OPENING
    assert script.acks(workers[acks_needed - 1], 1) == ["state open"]


def test_opening_also_waits_for_the_local_disk() -> None:
    """Two workers store the first record before this master does. It opens only after its own disk has it, too."""
    script = MasterScript()
    script.start()
    script.disk()
    for worker in ("n2", "n3"):
        script.up(worker)
        script.receive(worker, promise(worker))
    store_own, *roots = list(script.pending)
    script.pending.clear()
    script.pending.extend(roots)
    script.settle()
    assert script.acks("n2", 1) == []
    assert script.acks("n3", 1) == []
    script.pending.append(store_own)
    assert script.disk() == ["state open"]


def test_posts_are_rejected_before_append_until_master_is_active() -> None:
    script = MasterScript()
    script.start()
    assert script.post("early") == ["answer #1: all UNAVAILABLE applied=no"]
    script.disk()
    script.up("n2")
    script.receive("n2", promise("n2"))
    script.settle()
    assert script.post("early") == ["answer #2: all UNAVAILABLE applied=no"]
    assert script.acks("n2", 1) == ["state open"]
    assert script.store.load().size == 1


def test_a_worker_lost_before_the_quorum_is_complete_does_not_count() -> None:
    script = MasterScript(voters=5)
    script.start()
    script.disk()
    for worker in ("n2", "n3"):
        script.up(worker)
    script.receive("n2", promise("n2"))
    script.down("n2")
    assert script.receive("n3", promise("n3")) == []
    assert script.up("n2") == ["n2 < prepare e1 from n1"]
    script.receive("n2", promise("n2"))
    assert script.confirm_promises()[0] == "disk: store 0..1 e1 commit=0"


def test_a_stream_that_replaces_another_needs_a_promise_of_its_own() -> None:
    script = MasterScript(voters=5)
    script.start()
    script.disk()
    script.up("n2")
    script.receive("n2", promise("n2"))
    assert script.up("n2") == ["n2 < prepare e1 from n1"]  # no event reports that the old one is down
    script.up("n3")
    assert script.receive("n3", promise("n3")) == []
    script.receive("n2", promise("n2"))
    assert script.confirm_promises()[0] == "disk: store 0..1 e1 commit=0"


def test_promise_counts_only_after_response_to_later_probe() -> None:
    """n2 may have lost its disk, and with it its promise, before n3 promised."""
    script = MasterScript(voters=5)
    script.start()
    script.disk()
    for worker in ("n2", "n3"):
        script.up(worker)
        script.receive(worker, promise(worker))
    assert script.acks("n2", 0, probe=0) + script.acks("n3", 0, probe=1) == []
    script.up("n2")
    assert script.receive("n2", replace(promise("n2"), partial=True)) + script.acks("n2", 0, probe=1) == []
    script.up("n4")
    script.receive("n4", promise("n4"))
    assert script.acks("n4", 0, probe=2) + script.acks("n2", 0, probe=2) == []
    assert script.acks("n3", 0, probe=2)[0] == "disk: store 0..1 e1 commit=0"


def test_a_wrong_node_at_the_address_of_a_worker_is_rejected() -> None:
    script = MasterScript()
    script.start()
    script.disk()
    script.up("n2")
    assert script.receive("n2", promise("n3")) == ["hang up n2: misplaced"]
    assert script.logged_event_names[-1] == "wrong_peer_address"
    assert script.machine.state is State.OPENING


# --- a higher promise -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("epoch", "to", "follows"), [(7, "n3", "7 to n3"), (7, "", "7 to n1"), (1, "n3", "1 to n1")])
def test_an_opening_master_yields_to_an_equal_or_higher_promise(epoch: int, to: str, follows: str) -> None:
    script = MasterScript()
    script.start()
    script.disk()
    script.up("n2")
    assert script.receive("n2", Refused("epoch", "promised", epoch, to))[-1] == f"become worker, {follows}"


def test_rejection_without_a_higher_promise_ends_only_the_stream() -> None:
    script = MasterScript()
    script.start()
    script.disk()
    script.up("n2")
    assert script.receive("n2", Refused("cluster", "this node is of cluster x", 0)) == ["hang up n2: cluster"]
    assert script.machine.workers["n2"].fault == "this node is of cluster x"
    assert script.machine.epoch == 1


# --- the missing tail -------------------------------------------------------------------------------------------


def test_master_fetches_missing_tail_before_starting_epoch() -> None:
    own, ahead = histories(common=2, theirs=3)
    script = MasterScript(store=stored(own), above_epoch=2)
    assert script.start() == ["disk: promise 3 to n1"]
    script.disk()
    script.up("n2")
    assert script.receive("n2", promise("n2", ahead)) == ["n2 < root? 2"]
    assert script.receive("n2", RootAnswer(2, own.tree.root())) == ["n2 < fetch 2"]
    assert script.receive("n2", supply(ahead, 2)) == [
        "disk: store 2..3 e2 commit=0",
        "disk: store 3..4 e2 commit=0",
        "disk: store 4..5 e2 commit=0",
    ]
    assert script.disk(2) == []
    assert script.disk(1) == ["disk: store 5..6 e3 commit=0", "n2 < append 5..6 e3 commit=0"]
    assert script.disk() == []
    assert script.acks("n2", 6) == ["state open"]
    assert [name for name in script.logged_event_names if name == "fetch"] == ["fetch"]


def opening_behind(theirs: int = 3, *, voters: int = 3, own_records: int = 0) -> tuple[MasterScript, LogBuilder]:
    """A master that has promised epoch 3, with a worker n2 whose log is more recent."""
    own, ahead = histories(common=2, ours=own_records, theirs=theirs)
    script = MasterScript(voters=voters, store=stored(own, promised=(2, "n3")))
    script.start()
    script.disk()
    script.up("n2")
    return script, ahead


def test_a_tail_is_fetched_in_parts_of_the_requested_size() -> None:
    script, ahead = opening_behind(theirs=3)
    assert script.receive("n2", promise("n2", ahead)) == ["n2 < root? 2"]
    script.receive("n2", RootAnswer(2, ahead.appends[1].batch.root))
    script.receive("n2", supply(ahead, 2, count=1))
    assert script.disk() == ["n2 < fetch 3"]
    script.receive("n2", supply(ahead, 3, count=2))
    assert script.disk() == ["disk: store 5..6 e3 commit=0", "n2 < append 5..6 e3 commit=0"]


def test_the_most_recent_log_is_chosen_by_last_epoch_and_then_by_size() -> None:
    script, ahead = opening_behind(theirs=1, own_records=9)
    assert ahead.size < script.store.load().size
    assert script.receive("n2", promise("n2", ahead)) == ["disk: root at 3 for n2"]


def test_records_are_fetched_from_the_worker_with_the_most_recent_log() -> None:
    own, ahead = histories(common=2, theirs=2)
    further = ahead.fork()
    further.add()
    script = MasterScript(voters=5, store=stored(own, promised=(2, "n3")))
    script.start()
    script.disk()
    for worker in ("n2", "n3"):
        script.up(worker)
    assert script.receive("n2", promise("n2", ahead)) == []
    assert script.receive("n3", promise("n3", further)) == ["n3 < root? 2"]


def test_a_shorter_log_of_a_later_epoch_is_preferred_to_the_longest() -> None:
    own, later = histories(common=2, theirs=2)
    longer = own.fork()
    longer.add()
    longer.add()
    longer.add()
    script = MasterScript(voters=5, store=stored(own, promised=(2, "n3")))
    script.start()
    script.disk()
    for worker in ("n2", "n3"):
        script.up(worker)
    assert script.receive("n2", promise("n2", longer)) == []
    assert script.receive("n3", promise("n3", later)) == ["n3 < root? 2"]


def test_a_tail_is_not_fetched_from_a_worker_that_has_the_same_log_or_less() -> None:
    own, _ = histories(common=3)
    script = MasterScript(store=stored(own))
    script.start()
    script.disk()
    script.up("n2")
    assert script.receive("n2", promise("n2", own))[0] == "disk: store 3..4 e2 commit=0"


def test_a_divergent_local_tail_is_quarantined_before_the_fetch() -> None:
    script, ahead = opening_behind(theirs=3, own_records=2)
    assert script.receive("n2", promise("n2", ahead)) == ["n2 < root? 4"]
    assert agree_on(script, ahead, 4) == ["disk: root at 2 for n2", "n2 < root? 2"]
    script.disk()
    assert agree_on(script, ahead, 2) == ["disk: root at 3 for n2", "n2 < root? 3"]
    script.disk()
    assert agree_on(script, ahead, 3) == ["disk: truncate to 2"]
    assert script.disk() == ["n2 < fetch 2"]
    assert script.dropped == [(2, 4)]
    script.receive("n2", supply(ahead, 2))
    assert script.disk()[-2:] == ["disk: store 5..6 e3 commit=0", "n2 < append 5..6 e3 commit=0"]
    assert [batch.root for batch in script.store.read(0, max_bytes=1 << 20)] == [a.batch.root for a in ahead.appends]


def agree_on(script: MasterScript, ahead: LogBuilder, size: int) -> list[str]:
    """Have n2 respond with its root at ``size``."""
    return script.receive("n2", RootAnswer(size, stored(ahead).root_at(size)))


def test_a_log_that_diverges_below_the_local_commit_size_is_never_adopted() -> None:
    own, _ = histories(common=2)
    other = LogBuilder("n3", epoch=2, seed=7)
    for _ in range(4):
        other.add()
    script = MasterScript(store=stored(own, commit_size=2, promised=(2, "n3")))
    script.start()
    script.disk()
    script.up("n2")
    assert script.receive("n2", promise("n2", other)) == ["n2 < root? 2"]
    (hang_up,) = agree_on(script, other, 2)
    assert "different committed records below offset 2" in hang_up
    assert script.logged_event_names[-1] == "fork"
    assert (script.dropped, script.machine.state) == ([], State.OPENING)


def fetching() -> tuple[MasterScript, LogBuilder]:
    """A master that is fetching missing records from n2."""
    script, ahead = opening_behind()
    script.receive("n2", promise("n2", ahead))
    assert agree_on(script, ahead, 2) == ["n2 < fetch 2"]
    return script, ahead


BAD_TAILS: list[tuple[str, Callable[[LogBuilder], Supply]]] = [
    ("gap", lambda ahead: Supply((), ahead.size)),
    ("gap", lambda ahead: supply(ahead, 3)),
    ("signature", lambda ahead: forged(supply(ahead, 2), signature=bytes(64))),
    ("signature", lambda ahead: forged(supply(ahead, 2), epoch=9)),
    ("leaf", lambda ahead: forged(supply(ahead, 2), body=ahead.appends[3].batch.body)),
]


@pytest.mark.parametrize(("reason", "bad"), BAD_TAILS)
def test_a_fetched_tail_is_verified_and_an_invalid_one_changes_nothing(
    reason: str, bad: Callable[[LogBuilder], Supply]
) -> None:
    script, ahead = fetching()
    assert script.receive("n2", bad(ahead)) == [f"hang up n2: {reason}"]
    assert script.log_events[-1].fields["reason"] == reason
    assert script.store.load().size == 2


def forged(good: Supply, **changes: object) -> Supply:
    """The tail with its first batch changed."""
    return replace(good, batches=(replace(good.batches[0], **changes), *good.batches[1:]))  # type: ignore[arg-type]


def test_the_valid_prefix_of_an_invalid_tail_is_kept() -> None:
    script, ahead = fetching()
    good = supply(ahead, 2)
    bad = replace(good, batches=(good.batches[0], replace(good.batches[1], signature=bytes(64)), good.batches[2]))
    assert script.receive("n2", bad) == ["disk: store 2..3 e2 commit=0", "hang up n2: signature"]
    script.settle()
    assert script.store.load().size == 3


def test_the_fetch_restarts_when_its_source_reconnects() -> None:
    script, ahead = fetching()
    script.receive("n2", supply(ahead, 2, count=1))
    assert script.down("n2") == []
    assert script.disk() == []
    assert script.up("n2") == ["n2 < prepare e3 from n1"]
    assert script.receive("n2", supply(ahead, 3)) == []  # nothing was asked for on this stream
    assert script.receive("n2", promise("n2", ahead)) == ["n2 < root? 3"]
    assert agree_on(script, ahead, 3) == ["n2 < fetch 3"]


def test_the_fetch_moves_to_the_next_node_ahead_if_its_source_is_lost() -> None:
    own, ahead = histories(common=2, theirs=2)
    further = ahead.fork()
    further.add()
    script = MasterScript(voters=5, store=stored(own, promised=(2, "n3")))
    script.start()
    script.disk()
    for worker, log in (("n2", ahead), ("n3", further), ("n4", own)):
        script.up(worker)
        script.receive(worker, promise(worker, log))
    assert script.down("n3") == ["n2 < root? 2"]
    assert agree_on(script, ahead, 2) == ["n2 < fetch 2"]


def test_epoch_starts_without_a_lost_source_if_a_quorum_remains() -> None:
    """The source is not needed: records that only it has were never committed."""
    script, _ = fetching()
    script.up("n3")
    assert script.receive("n3", promise("n3")) == []
    assert script.down("n2")[0] == "disk: store 2..3 e3 commit=0"


def test_pending_tail_of_a_lost_source_is_stored_before_the_epoch_starts() -> None:
    script, ahead = fetching()
    script.receive("n2", supply(ahead, 2, count=2))
    script.up("n3")
    script.receive("n3", promise("n3"))
    assert script.down("n2") == []
    assert script.disk(1) == []
    assert script.disk(1)[0] == "disk: store 4..5 e3 commit=0"


def test_the_ids_of_a_fetched_tail_are_detected_as_duplicates() -> None:
    """They are not in memory, so the disk is asked, and a retry gets its original offset."""
    script, ahead = fetching()
    script.receive("n2", supply(ahead, 2))
    script.settle()
    assert script.acks("n2", 6) == ["state open"]
    retried = ahead.appends[4].ids[0]
    assert script.post(retried) == [f"disk: find {retried} for #1"]
    assert script.settle()[-1] == "answer #1: [0]@4 duplicate, on 2"
    assert script.post("zzz")[0] == "disk: store 6..7 e3 commit=6"  # and greater ones still need no disk


def test_a_full_disk_during_the_fetch_ends_the_stream_and_restarts_the_fetch() -> None:
    script, ahead = fetching()
    script.full = True
    script.receive("n2", supply(ahead, 2))
    assert script.disk() == ["hang up n2: full"]
    script.down("n2")
    script.full = False
    script.up("n2")
    assert script.receive("n2", promise("n2", ahead)) == ["n2 < root? 2"]
    assert agree_on(script, ahead, 2) == ["n2 < fetch 2"]
    script.receive("n2", supply(ahead, 2))
    script.settle()
    assert script.acks("n2", 6) == ["state open"]


def test_a_promoted_node_without_disk_space_for_the_tail_gives_up() -> None:
    script, ahead = fetching()
    script.full = True
    script.receive("n2", supply(ahead, 2))
    script.disk()
    epoch = script.machine.epoch
    script.up("n3")
    lines = script.receive("n3", Refused("epoch", "promised", epoch + 1, "n2"))
    assert lines[-1] == f"become worker, {epoch + 1} to n2"


def test_the_epoch_record_is_retried_after_a_full_disk() -> None:
    script = MasterScript()
    script.start()
    script.disk()
    script.up("n2")
    script.full = True
    assert script.receive("n2", promise("n2")) == ["disk: store 0..1 e1 commit=0", "n2 < append 0..1 e1 commit=0"]
    assert script.disk() == []
    assert script.machine.detail == "waiting for free space on this node's disk: disk says full"
    assert script.logged_event_names[-1] == "disk_full"
    assert script.acks("n2", 1) == []
    assert script.tick(0.5) == ["n2 < heartbeat commit=0 probe=0"]
    script.full = False
    assert "disk: store 0..1 e1 commit=0" in script.tick(0.6)
    assert script.disk() == ["state open"]


def test_worker_that_connects_after_the_epoch_started_replicates_normally() -> None:
    script = MasterScript()
    script.start()
    script.disk()
    script.up("n2")
    script.receive("n2", promise("n2"))
    script.settle()
    script.acks("n2", 1)
    script.up("n3")
    assert script.receive("n3", promise("n3")) == ["n3 < append 0..1 e1 commit=1"]


def test_a_late_worker_with_extra_records_is_truncated() -> None:
    """It was not needed for the majority, so its additional records were never committed."""
    own, ahead = histories(common=2, theirs=2)
    script = MasterScript(store=stored(own, promised=(2, "n3")))
    script.start()
    script.disk()
    script.up("n3")
    script.receive("n3", promise("n3", own))
    script.settle()
    script.acks("n3", 3)
    script.up("n2")
    # n2's log ends at 4, this one at 3: they are compared at 3 first
    assert script.receive("n2", promise("n2", ahead)) == ["n2 < root? 3"]
    assert agree_on(script, ahead, 3) == ["disk: root at 1 for n2", "n2 < root? 1"]
    script.disk()
    assert agree_on(script, ahead, 1) == ["disk: root at 2 for n2", "n2 < root? 2"]
    script.disk()
    assert agree_on(script, ahead, 2) == ["n2 < truncate 2"]
