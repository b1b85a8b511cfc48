"""Test that a worker with a new data directory counts toward no quorum until the master declares it recovered."""

from __future__ import annotations

from dataclasses import replace

import pytest

from replicad.core.effects import PeerDown
from replicad.core.instances import SECOND_INSTANCE
from replicad.core.messages import Ack, Heartbeat, TimeoutNow
from tests.support.core_cluster import new_disk
from tests.support.script import AUTOMATIC, HEARTBEAT_S, MasterScript, WorkerScript, opened, promise


def emptied(script: MasterScript) -> list[str]:
    """Have n2 rejoin with a new disk, store the entire log and respond to the first probe."""
    script.up("n2")
    script.receive("n2", replace(promise("n2"), partial=True))
    script.settle()
    return script.receive("n2", Ack(script.machine.log.tip, 1, partial=True))


def test_recovering_worker_does_not_count_toward_posts_reads_or_majorities() -> None:
    script = opened(**AUTOMATIC)
    script.post("a", w=2)
    script.confirm(9)
    assert emptied(script) == []
    assert script.machine.log.commit_size == 1
    for _ in range(4):
        script.tick(HEARTBEAT_S)
        script.receive("n2", Ack(2, 2, partial=True))
    assert script.tick(HEARTBEAT_S)[-1] == "become worker, 1 to n1"


def test_the_acknowledgements_of_a_lost_disk_are_forgotten() -> None:
    script = opened()
    script.post("a", w=3)
    script.acks("n2", 2)
    emptied(script)
    assert script.acks("n3", 2) == []
    assert "worker_lost_records" in script.logged_event_names


def test_acknowledgements_of_a_rejected_copy_are_forgotten() -> None:
    script = opened()
    script.post("a", w=3)
    script.acks("n2", 2)
    script.feed(PeerDown("n2", SECOND_INSTANCE))
    assert script.acks("n3", 2) == []


@pytest.mark.parametrize("too_little", [Ack(2, 0), Ack(1, 1)], ids=["no probe", "not committed"])
def test_worker_is_recovered_once_others_commit_its_log_and_acknowledge_probe(too_little: Ack) -> None:
    script = opened()
    script.post("a", w=3)
    assert emptied(script) + script.receive("n3", too_little) == []
    assert script.acks("n3", 2, probe=1) == ["n2 < heartbeat commit=2 probe=1, whole"]
    assert script.receive("n2", Ack(2, 1, partial=True)) == []
    assert script.acks("n2", 2, probe=1) == ["answer #1: [0]@1 new, on 3"]


def test_worker_with_missing_records_stays_recovering() -> None:
    script = opened()
    script.up("n2")
    script.receive("n2", replace(promise("n2"), partial=True))
    assert script.acks("n3", 1, probe=1) + script.receive("n2", Ack(0, 1, partial=True)) == []


def test_recovering_worker_does_not_open_an_epoch() -> None:
    script = MasterScript()
    script.start()
    script.disk()
    script.up("n3")
    script.receive("n3", promise("n3"))
    assert emptied(script) + script.acks("n3", 0, probe=1) == []
    assert script.acks("n3", 1, probe=1) == ["n2 < heartbeat commit=1 probe=1, whole", "state open"]


def test_worker_reports_recovered_only_once_persisted() -> None:
    script = WorkerScript(store=new_disk()).following()
    assert script.receive("n1#1", Heartbeat(0, 1)) == ["n1#1 < ack 0 probe=1, partial"]
    assert script.receive("n1#1", Heartbeat(0, 1, whole=True)) == [
        "disk: promise 1 to n1",
        "n1#1 < ack 0 probe=1, partial",
    ]
    assert script.disk() == ["n1#1 < ack 0 probe=1"]


def test_recovering_worker_rejects_a_switchover() -> None:
    script = WorkerScript(store=new_disk()).following()
    assert script.receive("n1#1", TimeoutNow(1))[0] == "n1#1 < refused unfit, promised 1"


def test_a_followers_request_confirms_a_read_only_if_it_completes_a_majority() -> None:
    def is_confirmed(script: MasterScript, follower: str, epoch: int) -> bool:
        return "confirmed #1" in script.confirm(1, follower, epoch)

    assert is_confirmed(opened(), "n2", 1)
    assert not is_confirmed(opened(), "n2", 2)
    assert not is_confirmed(opened(), "n9", 1)
    assert not is_confirmed(opened(voters=5), "n2", 1)
    recovering = opened(**AUTOMATIC)
    recovering.post("a", w=2)
    emptied(recovering)
    assert not is_confirmed(recovering, "n2", 1)
