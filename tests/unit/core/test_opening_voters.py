"""Tests for starting an epoch after a voter change: which voter lists need a quorum, and when old lists are retired."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pytest

from replicad.core.effects import Hangup, Promote, State
from replicad.core.messages import RootAnswer, Supply
from replicad.log.body import decode_records
from replicad.log.limits import EPOCHS_SKIPPED
from replicad.log.voters import MAX_PRIOR, EpochLists, VoterList, parse_lists
from tests.support.builders import HISTORY, LogBuilder, messages
from tests.support.memory_store import MemoryStore
from tests.support.script import MasterScript, adjusted, promise, promise_up_to, stored

OLD, NEW = ("n1", "n2", "n3"), ("n1", "n4", "n5")


def log_of(voters: VoterList = OLD, *, prior: tuple[VoterList, ...] = (), epoch: int = 1) -> LogBuilder:
    """A log whose last epoch began with these lists, and a record in it."""
    log = LogBuilder("n1")
    log.add_epoch(epoch, lists=EpochLists(voters, prior, history=HISTORY))
    log.add()
    return log


def opening(
    store: MemoryStore, *, nodes: Sequence[str], without_vote: Sequence[str] = (), accept_data_loss: bool = False
) -> MasterScript:
    """A master with this config, whose promise is on disk and whose workers are all connected."""
    workers = tuple(name for name in nodes if name != "n1")
    script = MasterScript(
        store=store,
        accept_data_loss=accept_data_loss,
        adjust=adjusted(workers=workers, non_voters=frozenset(without_vote)),
    )
    script.start()
    script.disk()
    for worker in workers:
        script.up(worker)
    return script


def all_promise(script: MasterScript, *names: str) -> list[str]:
    """These workers promise the epoch. They have the master's whole log."""
    lines = [line for name in names for line in script.receive(name, promise_up_to(script, name))]
    return lines + script.confirm_promises()


def first_record(script: MasterScript) -> EpochLists:
    """Write the epoch's first record to disk, and return its content."""
    script.settle()
    record = script.store.load().epoch_record
    assert record
    lists = parse_lists(record.payload)
    assert lists
    return lists


def began(script: MasterScript) -> EpochLists:
    """Return the lists of the epoch's first record, without the history, which may be random."""
    return replace(first_record(script), history="")


def test_the_first_record_of_an_epoch_names_its_voters() -> None:
    script = opening(stored(), nodes=("n1", "n2", "n3", "n4"), without_vote=["n3"])
    script.receive("n2", promise("n2"))
    assert began(script) == EpochLists(("n1", "n2", "n4"))


def test_a_release_0_1_log_names_no_voters_and_opens_with_the_configured_list() -> None:
    log = LogBuilder("n1")
    log.add_epoch(1, lists=None)
    script = opening(stored(log, commit_size=1), nodes=NEW)
    all_promise(script, "n4")
    assert began(script) == EpochLists(NEW)
    script.acks("n4", 2)
    assert script.machine.state is State.OPEN


def test_a_jump_to_other_voters_does_not_open_and_logs_the_reason_once() -> None:
    script = opening(stored(log_of(), commit_size=2), nodes=NEW)
    all_promise(script, "n4", "n5")
    (note,) = script.log_events
    assert (note.level, note.event, note.text) == ("error", "unknown_voters", script.machine.detail)
    assert script.machine.detail == (
        "the voter list n1, n2, n3 may still be in force, so 2 of them must promise the new epoch;"
        " missing from `nodes` in this config: n2, n3; add 1 of them"
        " back to `nodes` with `voter: false` and restart; remove them once a master is active"
    )
    assert script.machine.state is State.OPENING
    assert script.store.load().size == 2, "nothing is begun"
    script.down("n5")
    script.up("n5")
    all_promise(script, "n5")
    assert script.logged_event_names.count("unknown_voters") == 1


def test_the_same_list_opens_with_a_former_voter_as_a_non_voter() -> None:
    script = opening(stored(log_of(), commit_size=2), nodes=(*NEW, "n2"), without_vote=["n2"])
    all_promise(script, "n4")
    assert script.machine.detail.startswith("the voter list n1, n2, n3 may still be in force")
    assert script.machine.detail.endswith("waiting for n2; missing from `nodes` in this config: n3")
    assert script.logged_event_names == [], "it has only to answer"
    all_promise(script, "n2")
    assert began(script) == EpochLists(NEW, (OLD,))


def test_an_epoch_opens_only_with_a_quorum_of_both_the_old_and_the_new_list() -> None:
    for first, last in (("n4", "n2"), ("n2", "n4")):
        script = opening(stored(log_of(), commit_size=2), nodes=(*NEW, "n2"), without_vote=["n2"])
        all_promise(script, "n4", "n2")
        script.settle()
        script.acks(first, 3)
        assert script.machine.state is State.OPENING
        assert script.machine.log.commit_size == 2
        script.acks(last, 3)
        assert (script.machine.state, script.machine.log.commit_size) == (State.OPEN, 3)


def test_once_open_only_the_configured_voters_count() -> None:
    script = opening(stored(log_of(), commit_size=2), nodes=(*NEW, "n2"), without_vote=["n2"])
    all_promise(script, "n4", "n2")
    script.settle()
    for worker in ("n2", "n4"):
        script.acks(worker, 3)
    script.post("a", w=2)
    script.settle()
    assert script.acks("n2", 4) == []
    assert script.machine.nodes_with(4) == 1
    assert "answer #1: [0]@3 new, on 2" in script.acks("n4", 4)
    assert script.machine.log.commit_size == 4


def test_a_non_voter_replicates_and_counts_in_no_quorum() -> None:
    script = opening(stored(), nodes=("n1", "n2", "n3"), without_vote=["n3"])
    for worker in ("n2", "n3"):
        script.receive(worker, promise(worker))
    script.settle()
    assert script.acks("n3", 1) == []
    assert script.machine.state is State.OPENING, "two voters, and both must have the first record"
    script.acks("n2", 1)
    script.down("n2")
    assert script.machine.reachable == 1
    script.confirm(1)
    assert script.acks("n3", 1, probe=1) == []
    assert "n3 < append 1..2 e1 commit=1" in script.post("a", w=1)


def test_a_list_of_voters_that_was_replaced_needs_no_quorum() -> None:
    script = opening(stored(log_of(NEW, prior=(OLD,)), commit_size=1), nodes=NEW)
    all_promise(script, "n5")
    assert began(script) == EpochLists(NEW)


def test_a_list_of_voters_needs_a_quorum_until_its_successor_is_committed() -> None:
    script = opening(stored(log_of(NEW, prior=(OLD,))), nodes=(*NEW, "n2"), without_vote=["n2"])
    all_promise(script, "n5")
    assert script.machine.detail.startswith("the voter list n1, n2, n3 may still be in force")
    all_promise(script, "n2")
    assert began(script) == EpochLists(NEW, (OLD,))


def test_an_epoch_record_names_all_lists_since_the_last_one_that_took_effect() -> None:
    third = ("n1", "n2")
    script = opening(stored(log_of(NEW, prior=(OLD,))), nodes=("n1", "n2", "n4"), without_vote=["n4"])
    all_promise(script, "n2")
    assert script.machine.detail.startswith("the voter list n1, n4, n5 may still be in force")
    all_promise(script, "n4")
    assert began(script) == EpochLists(third, (OLD, NEW))


def test_fetched_records_may_replace_the_list_of_voters() -> None:
    """This node was away while the voters became n1, n4 and n5. Its own log still names nodes that were removed."""
    mine = log_of()
    theirs = mine.fork()
    theirs.add_epoch(2, node="n4", lists=EpochLists(NEW, (OLD,)))
    theirs.add_epoch(3, node="n4", lists=EpochLists(NEW))
    script = opening(stored(mine, commit_size=2, promised=(3, "n4")), nodes=NEW)
    assert script.receive("n4", promise("n4", theirs, commit_size=4)) == ["n4 < root? 2"]
    assert script.receive("n4", RootAnswer(2, mine.tree.root())) == ["n4 < fetch 2"]
    script.receive("n4", Supply(tuple(append.batch for append in theirs.appends[2:]), theirs.size))
    assert began(script) == EpochLists(NEW)
    assert script.logged_event_names == ["fetch", "worker_replicating"], "it never was blocked"


def test_fetched_records_may_add_a_list_of_voters() -> None:
    mine = log_of()
    theirs = mine.fork()
    theirs.add_epoch(2, node="n2", lists=EpochLists(("n2", "n4", "n5"), (OLD,)))
    script = opening(stored(mine, commit_size=2, promised=(2, "n2")), nodes=(*OLD, "n4"), without_vote=["n4"])
    script.receive("n2", promise("n2", theirs, commit_size=2))
    script.receive("n2", RootAnswer(2, mine.tree.root()))
    script.receive("n2", Supply((theirs.appends[2].batch,), 3))
    script.settle()
    assert script.store.load().size == 3, "fetched, and not begun"
    assert script.machine.detail.startswith("the voter list n2, n4, n5 may still be in force")
    all_promise(script, "n4")
    assert began(script) == EpochLists(OLD, (("n2", "n4", "n5"),))


def test_lists_of_voters_in_quarantined_records_do_not_count() -> None:
    """This node's last epoch had another list and was never committed. The more recent log has only the old list."""
    mine = log_of()
    theirs = mine.fork()
    mine.add_epoch(2, lists=EpochLists(NEW, (OLD,)))
    theirs.add_epoch(3, node="n2", lists=EpochLists(OLD))
    script = opening(stored(mine, commit_size=2, promised=(3, "n2")), nodes=OLD)
    script.receive("n2", promise("n2", theirs, commit_size=3))
    script.settle()
    script.receive("n2", RootAnswer(2, theirs.appends[1].batch.root))
    script.settle()
    assert script.dropped == [(2, 3)]
    script.receive("n2", Supply((theirs.appends[2].batch,), 3))
    assert began(script) == EpochLists(OLD)


def test_tail_with_an_invalid_list_of_voters_is_rejected() -> None:
    mine = log_of()
    bad = mine.fork("n2", epoch=2)
    bad.add_messages(messages("replicad:epoch:2", payloads=[b"{}"]), author="node:n2")
    script = opening(stored(mine, commit_size=2, promised=(2, "n2")), nodes=OLD)
    script.receive("n2", promise("n2", bad))
    script.receive("n2", RootAnswer(2, mine.tree.root()))
    lines = script.receive("n2", Supply((bad.appends[2].batch,), 3))
    assert lines[-1] == "hang up n2: malformed"
    assert script.store.load().size == 2


def test_with_too_many_lists_of_voters_the_epoch_does_not_start() -> None:
    members = [f"m{n:02}" for n in range(MAX_PRIOR)]
    log = log_of(("n1", "n2"), prior=tuple((name, "n1") for name in members))
    script = opening(stored(log), nodes=("n1", "n3", "n2", *members), without_vote=["n2", *members])
    all_promise(script, "n3", "n2", *members)
    assert script.machine.detail.startswith("18 voter lists may still be in force")
    assert script.store.load().size == 2
    assert "unknown_voters" in script.logged_event_names


# --- when an operator accepts that data is lost -----------------------------------------------------------------


def test_a_waiver_of_lost_voters_is_recorded_in_the_log() -> None:
    script = opening(stored(log_of(), commit_size=1), nodes=("n1", "n4"))
    all_promise(script, "n4")
    assert script.machine.detail.startswith("the voter list n1, n2, n3 may still be in force")
    assert script.feed(Promote(accept_data_loss=False)) == []
    assert script.machine.state is State.OPENING
    assert script.feed(Promote(accept_data_loss=True))[-1] == "become master above e2, accept_data_loss"
    script = opening(script.store, nodes=("n1", "n4"), accept_data_loss=True)
    all_promise(script, "n4")
    assert began(script) == EpochLists(("n1", "n4"), (), (OLD,))
    waived, follows = script.log_events
    assert [waived.event, follows.event] == ["data_loss_accepted", "worker_replicating"]
    assert waived.level == "error"
    assert waived.text == (
        "data loss accepted: starting this epoch without a majority of the voters n1, n2, n3: they may have"
        " different records at offsets 1 to 1; records that they acknowledged from offset 2 onward are lost;"
        " do not start removed voters with their old data"
    )
    assert script.machine.state is State.OPENING, "its own voters still have to have it on disk"
    script.acks("n4", 3)
    assert (script.machine.state, script.machine.log.commit_size) == (State.OPEN, 3)


def test_with_accept_data_loss_all_configured_voters_must_promise() -> None:
    mine = log_of()
    theirs = mine.fork()
    theirs.add()
    script = opening(stored(mine, commit_size=1), nodes=("n1", "n4", "n5"), accept_data_loss=True)
    all_promise(script, "n4")
    assert script.store.load().size == 2, "2 of 3 are not enough"
    assert script.machine.detail == "--accept-data-loss requires all configured voters; waiting for n5"
    script.receive("n5", promise("n5", theirs))
    script.settle()
    script.receive("n5", RootAnswer(2, mine.tree.root()))
    script.receive("n5", Supply((theirs.appends[-1].batch,), 3))
    script.settle()
    assert began(script) == EpochLists(("n1", "n4", "n5"), (), (OLD,))
    assert script.store.load().size == 4, "what the fifth alone had is in the log"


def test_a_forced_opening_with_all_quorums_waives_nothing() -> None:
    script = opening(stored(log_of(), commit_size=2), nodes=("n1", "n2"), accept_data_loss=True)
    all_promise(script, "n2")
    assert began(script) == EpochLists(("n1", "n2"), (OLD,))
    assert script.logged_event_names == ["worker_replicating"]


def test_accept_data_loss_needs_no_dead_voter_once_the_old_list_has_a_quorum() -> None:
    script = opening(stored(log_of(), commit_size=2), nodes=("n1", "n2", "n5"), accept_data_loss=True)
    all_promise(script, "n2")
    assert began(script) == EpochLists(("n1", "n2", "n5"), (OLD,)), "n5 is dead, and nothing is to be waived"


def test_waived_voters_are_not_required_at_the_next_start() -> None:
    log = log_of()
    log.add_epoch(2, lists=EpochLists(("n1", "n4"), (), (OLD,)))
    script = opening(stored(log, commit_size=1), nodes=("n1", "n4"))
    all_promise(script, "n4")
    assert began(script) == EpochLists(("n1", "n4"))


def test_a_master_that_can_commit_waives_nothing() -> None:
    assert MasterScript().opened().feed(Promote(accept_data_loss=True)) == []


# --- the history ------------------------------------------------------------------------------------------------


def with_history(promised_epoch: int = 1) -> MemoryStore:
    log = LogBuilder("n1")
    log.add_epoch(1, lists=EpochLists(OLD, history=HISTORY))
    store = stored(log)
    store.set_promise(promised_epoch + 1, "n1")
    return store


@pytest.mark.parametrize(("promised_epoch", "is_kept"), [(1, True), (1 + EPOCHS_SKIPPED, False)])
def test_the_history_is_kept_unless_the_log_was_restored(promised_epoch: int, is_kept: bool) -> None:
    script = opening(with_history(promised_epoch), nodes=OLD)
    all_promise(script, "n2")
    lists = first_record(script)
    assert (len(lists.history), lists.history == HISTORY) == (16, is_kept)


@pytest.mark.parametrize("lists", [None, EpochLists(OLD)], ids=["empty epoch record", "only voters"])
def test_an_old_log_gets_a_history_and_new_leaves_without_waiting_for_all_nodes(lists: EpochLists | None) -> None:
    log = LogBuilder("n1")
    log.version = 1
    log.add_epoch(1, lists=lists)
    script = opening(stored(log), nodes=OLD)
    all_promise(script, "n2")
    assert len(first_record(script).history) == 16
    batches = script.store.read(0, max_bytes=1 << 20)
    assert [decode_records(batch.body).leaves[0][0] for batch in batches] == [1, 2]


def test_worker_of_release_0_3_is_rejected_with_the_remedy_and_its_promise_does_not_count() -> None:
    script = opening(stored(), nodes=OLD)
    script.receive("n2", replace(promise("n2"), format=0))
    assert script.outbox[-1] == Hangup("n2", "format")
    assert script.machine.workers["n2"].fault == "n2 runs a release that is too old; upgrade it one release at a time"
    assert script.machine.log.tip == 0
