"""Test that a record acknowledged by a commit quorum appears exactly once in the log after any change of master."""

from __future__ import annotations

import pytest

from replicad.core.effects import State
from replicad.core.messages import Truncate
from replicad.errors import InvariantError
from replicad.wire.frames import decode_master_frame, encode_master_frame
from tests.support.core_cluster import ManualCluster


def in_sync(voters: int = 3, master: str = "n1") -> ManualCluster:
    cluster = ManualCluster(voters=voters, master=master).connect()
    cluster.settle()
    return cluster


# --- the same master again --------------------------------------------------------------------------------------


def test_a_restarted_master_takes_a_new_epoch_and_knows_every_id() -> None:
    cluster = in_sync()
    cluster.post("a", "b", w=2)
    cluster.settle()
    cluster.restart("n1")
    cluster.connect()
    assert "n1: state open" in cluster.settle()
    cluster.post("b", w=3)
    cluster.post("c", w=3)
    assert sorted(line for line in cluster.settle() if "answer" in line) == [
        "n1: answer #1: [0]@2 duplicate, on 3",
        "n1: answer #2: [0]@4 new, on 3",
    ]
    assert cluster.ids("n2") == ["replicad:epoch:1", "a", "b", "replicad:epoch:2", "c"]
    cluster.assert_in_sync()


def test_a_master_fetches_its_lost_unsynced_records_from_a_worker() -> None:
    """The worker stored the record before the master did. The post was not answered, and the record is kept."""
    cluster = in_sync()
    cluster.post("a", w=1)
    cluster.deliver("n2")
    cluster.disk("n2")
    assert cluster.sizes == {"n1": 1, "n2": 2, "n3": 1}
    cluster.restart("n1")
    cluster.connect("n2")
    assert "n1: state open" in cluster.settle()
    assert cluster.ids("n1") == ["replicad:epoch:1", "a", "replicad:epoch:2"]
    cluster.post("a", w=2)
    assert cluster.settle() == ["n1: answer #1: [0]@1 duplicate, on 2"]


def test_a_worker_quarantines_a_record_that_no_other_node_has() -> None:
    cluster = in_sync()
    cluster.post("a", w=1)
    cluster.deliver("n2")
    cluster.disk("n2")
    cluster.restart("n1")
    cluster.connect("n3")
    cluster.settle()
    cluster.post("b", w=2)
    cluster.settle()
    cluster.connect("n2")
    cluster.settle()
    assert cluster["n2"].dropped == [(1, 2)]
    assert cluster.ids("n2") == ["replicad:epoch:1", "replicad:epoch:2", "b"]
    cluster.assert_in_sync()


def test_a_worker_that_restarts_during_replication_resumes_from_its_disk() -> None:
    cluster = in_sync()
    for n in range(5):
        cluster.post(f"m{n}", w=2)
        cluster.deliver("n3", 1)  # taken in, and lost with the restart
    cluster.restart("n3")
    cluster.settle()
    cluster.connect("n3")
    cluster.settle()
    cluster.assert_in_sync()


def test_a_master_with_no_quorum_stays_closed_and_opens_when_there_is_one() -> None:
    cluster = in_sync(voters=5)
    cluster.restart("n1")
    cluster.connect("n2")
    assert cluster.settle() == ["n2: state following"]
    cluster.post("early", w=1)
    assert cluster.settle() == []
    assert cluster.seen[-1] == "n1: answer #1: all UNAVAILABLE applied=no"
    cluster.connect("n3")
    assert "n1: state open" in cluster.settle()
    assert "early" not in cluster.ids("n1")


# --- another master ---------------------------------------------------------------------------------------------


def test_an_old_master_quarantines_its_unreplicated_records_when_it_follows() -> None:
    old = in_sync()
    old.post("kept", w=2)
    old.settle()
    old.cut("n2", "n3")
    old.post("only here", w=1)
    assert old.settle() == ["n1: answer #2: [0]@2 new, on 1"]

    new = old.restart_with_master("n2").connect("n3")
    assert "n2: state open" in new.settle()
    new.post("new", w=2)
    new.settle()
    new.connect("n1")
    new.settle()
    assert new["n1"].dropped == [(2, 3)]
    assert new["n1"].logged_event_names.count("quarantined") == 1
    assert new.ids("n1") == ["replicad:epoch:1", "kept", "replicad:epoch:2", "new"]
    new.assert_in_sync()


def test_records_acknowledged_by_a_majority_are_in_every_later_masters_log() -> None:
    for voters, acknowledging in ((3, ["n2"]), (3, ["n3"]), (5, ["n2", "n4"]), (5, ["n3", "n5"])):
        old = in_sync(voters)
        old.cut(*[name for name in old.workers if name not in acknowledging])
        old.post("kept", w=voters // 2 + 1)
        assert old.settle()[-1].startswith("n1: answer #1: [0]@1 new")
        for master in old.workers:
            new = old.restart_with_master(master)
            fence = [name for name in new.workers if name != "n1"][: voters // 2]
            new.connect(*fence)  # the old master is gone; any majority of the others
            assert f"{master}: state open" in new.settle(), (voters, acknowledging, master)
            assert "kept" in new.ids(master)


def test_a_new_master_fetches_the_missing_tail_and_a_retry_keeps_its_offset() -> None:
    old = in_sync()
    old.cut("n3")
    old.post("a", w=2)
    old.post("b", w=2)
    old.settle()
    new = old.restart_with_master("n3").connect("n2")
    assert "n3: state open" in new.settle()
    new.post("a", w=2)
    new.post("c", w=2)
    lines = [line for line in new.settle() if "answer" in line]
    assert sorted(lines) == ["n3: answer #1: [0]@1 duplicate, on 2", "n3: answer #2: [0]@4 new, on 2"]
    new.connect("n1")
    new.settle()
    new.assert_in_sync()


def test_a_new_master_whose_epoch_is_taken_steps_down_and_opens_the_next_one() -> None:
    """n2 was the master of epoch 2. n1 does not know that, and would take epoch 2, too."""
    second = in_sync().restart_with_master("n2").connect("n3")
    second.settle()
    first_again = second.restart_with_master("n1").connect("n3")
    assert "n1: state deposed" in first_again.settle()
    first_again.restart("n1")
    first_again.connect("n3")
    assert "n1: state open" in first_again.settle()
    assert first_again.ids("n1") == ["replicad:epoch:1", "replicad:epoch:2", "replicad:epoch:3"]


def test_a_newer_promise_deposes_the_old_master_and_its_posts_end_as_unknown() -> None:
    """Two clusters share the disk of n3: it follows n2 in epoch 2, while n1 still believes that it is the master."""
    old = in_sync()
    old.cut("n2", "n3")
    old.post("waits", w=2)
    old.settle()
    new = old.restart_with_master("n2").connect("n3")
    new.settle()
    new.post("new", w=2)
    new.settle()

    old.stores["n3"] = new.stores["n3"]
    old.restart("n3")
    old.connect("n3")
    assert old.settle()[-4:] == [
        "n1: answer #1: all OUTCOME_UNKNOWN applied=unknown",
        "n1: state deposed",
        "n1: hang up n2: deposed",
        "n1: hang up n3: deposed",
    ]
    assert old.master.machine.state is State.DEPOSED
    old.post("late", w=1)
    assert old.seen[-1] == "n1: answer #2: all UNAVAILABLE applied=no"
    assert new.ids("n3") == ["replicad:epoch:1", "replicad:epoch:2", "new"]


def test_an_old_master_cannot_confirm_a_read_once_the_others_follow_another() -> None:
    old = in_sync()
    old.confirm(1)
    assert old.settle() == ["n1: confirmed #1"]
    old.cut("n2", "n3")
    new = old.restart_with_master("n2").connect("n3")
    new.settle()
    old.confirm(2)
    old.stores["n3"] = new.stores["n3"]
    old.restart("n3")
    old.connect("n3")
    assert "n1: not confirmed #2: UNAVAILABLE applied=no" in old.settle()


def test_successive_masters_leave_one_log() -> None:
    cluster = in_sync()
    offsets: dict[str, int] = {}
    for turn, master in enumerate(["n2", "n3", "n1", "n3", "n2", "n1"]):
        cluster.post(f"turn {turn}", w=2)
        offsets[f"turn {turn}"] = cluster.master.machine.log.tip - 1
        cluster.settle()
        cluster = cluster.restart_with_master(master)
        for _ in range(4):  # an epoch that is taken already costs a round
            cluster.connect(*[name for name in cluster.workers if not cluster.stream_to(name)])
            cluster.settle()
        assert cluster.master.machine.state is State.OPEN
    cluster.assert_in_sync()
    assert [i for i in cluster.ids("n1") if i.startswith("turn")] == list(offsets)
    for message_id, offset in offsets.items():
        cluster.post(message_id, w=3)
        assert cluster.settle()[-1].split(": ", 2)[2] == f"[0]@{offset} duplicate, on 3"


# --- what must not be -------------------------------------------------------------------------------------------


def test_batch_changed_in_transit_is_rejected_and_resent_on_a_new_stream() -> None:
    cluster = in_sync()
    cluster.post("a", w=3)
    frames = cluster.streams["n1", "n2"].to_callee
    changed = encode_master_frame(decode_master_frame(frames.popleft())).replace(b"payload of a", b"payload of b")
    frames.appendleft(changed)
    lines = cluster.settle()
    assert "n2: hang up n1#1: payload" in lines
    assert cluster.sizes == {"n1": 2, "n2": 1, "n3": 2}
    cluster.connect("n2")
    assert cluster.settle()[-1] == "n1: answer #1: [0]@1 new, on 3"
    cluster.assert_in_sync()


def test_a_worker_with_a_full_disk_delays_no_post_and_catches_up_when_there_is_space() -> None:
    cluster = in_sync()
    cluster["n3"].full = True
    cluster.post("a", w=2)
    cluster.post("b", w=3)
    lines = cluster.settle()
    assert "n1: answer #1: [0]@1 new, on 2" in lines
    assert "n3: hang up n1#2: full" in lines
    cluster["n3"].full = False
    cluster.connect("n3")
    assert cluster.settle()[-1] == "n1: answer #2: [0]@2 new, on 3"
    cluster.assert_in_sync()


def test_a_data_directory_of_another_log_is_neither_followed_nor_truncated() -> None:
    cluster = in_sync()
    cluster.post("a", w=3)
    cluster.settle()
    cluster.tick(0.01)
    other = ManualCluster(generation=50).connect()
    other.settle()
    other.post("x", w=3)
    other.settle()
    other.tick(0.01)
    other.publish()
    cluster.cut("n3")
    cluster.stores["n3"] = other.stores["n3"]
    cluster.restart("n3")
    cluster.connect("n3")
    assert "n1: hang up n3: fork" in cluster.settle()
    assert cluster["n3"].dropped == []
    assert cluster.ids("n3") == ["replicad:epoch:1", "x"]


def test_a_node_never_truncates_committed_records() -> None:
    """The request shows a serious error, so the node stops."""
    cluster = in_sync()
    cluster.post("a", w=3)
    cluster.settle()
    cluster.tick(0.01)
    cluster.publish()
    new = cluster.restart_with_master("n2").connect("n3")
    new.disk("n2")
    new.deliver("n3")
    new.disk("n3")
    new.streams[new.master_name, "n3"].to_callee.append(encode_master_frame(Truncate(1)))
    with pytest.raises(InvariantError, match="2 records are already committed on this node"):
        new.deliver("n3")
    assert new.ids("n3") == ["replicad:epoch:1", "a"]
