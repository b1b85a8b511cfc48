"""Tests for write concerns with real workers: a w=3 post waits for a node that is down without delaying other posts."""

from __future__ import annotations

import pytest

from tests.support.core_cluster import ManualCluster
from tests.support.script import adjusted


def in_sync(voters: int = 3, **changes: object) -> ManualCluster:
    """An open cluster with all workers in sync."""
    cluster = ManualCluster(voters=voters, adjust=adjusted(**changes)).connect()
    cluster.settle()
    return cluster


def answers(lines: list[str]) -> list[str]:
    return [line.removeprefix("n1: answer ") for line in lines if "answer" in line]


def test_w3_waits_while_a_worker_is_down_and_w1_and_w2_do_not() -> None:
    cluster = in_sync().cut("n3")
    cluster.post("all", w=3)
    for n in range(3):
        cluster.post(f"one {n}", w=1)
        cluster.post(f"two {n}", w=2)
    assert sorted(answers(cluster.settle())) == [
        "#2: [0]@2 new, on 1",
        "#3: [0]@3 new, on 2",
        "#4: [0]@4 new, on 1",
        "#5: [0]@5 new, on 2",
        "#6: [0]@6 new, on 1",
        "#7: [0]@7 new, on 2",
    ]
    cluster.connect("n3")
    assert answers(cluster.settle()) == ["#1: [0]@1 new, on 3"]
    cluster.assert_in_sync()


def test_w3_waits_for_a_worker_whose_disk_is_slow() -> None:
    cluster = in_sync()
    cluster.post("all", w=3)
    cluster.post("two", w=2)
    assert answers(cluster.settle(but=["n3"])) == ["#2: [0]@2 new, on 2"]
    cluster.deliver("n3")
    cluster.collect("n3")
    assert answers(cluster.seen) == ["#2: [0]@2 new, on 2"]
    assert answers(cluster.settle()) == ["#1: [0]@1 new, on 3"]


def test_w1_is_acknowledged_without_the_workers_which_catch_up_later() -> None:
    cluster = in_sync().cut("n2", "n3")
    cluster.post("a", w=1)
    assert answers(cluster.settle()) == ["#1: [0]@1 new, on 1"]
    assert cluster.commit_sizes["n1"] == 1
    cluster.connect()
    cluster.settle()
    cluster.tick(0.01)
    cluster.assert_in_sync()
    assert cluster.commit_sizes == {"n1": 2, "n2": 2, "n3": 2}


def test_majority_posts_continue_with_a_minority_dead() -> None:
    cluster = in_sync(voters=5).cut("n4", "n5")
    cluster.post("a", w=3)
    assert answers(cluster.settle()) == ["#1: [0]@1 new, on 3"]
    cluster.cut("n3")
    cluster.post("b", w=3)
    cluster.post("c", w=2)
    assert sorted(answers(cluster.settle())) == ["#3: [0]@3 new, on 2"]
    assert cluster.commit_sizes["n1"] == 2


def test_a_timeout_reports_the_real_state_and_the_record_arrives_later() -> None:
    cluster = in_sync().cut("n3")
    cluster.post("a", w=3, timeout_s=2.0)
    cluster.settle()
    assert answers(cluster.tick(2.5)) == ["#1: [0] WRITE_CONCERN_TIMEOUT applied=yes @1 on 2"]
    cluster.connect("n3")
    cluster.settle()
    assert cluster.ids("n3") == ["replicad:epoch:1", "a"]
    cluster.post("a", w=3)
    assert answers(cluster.settle()) == ["#2: [0]@1 duplicate, on 3"]


def test_a_worker_catches_up_from_the_disk_after_a_long_outage() -> None:
    cluster = in_sync(cache_bytes=2000, window_bytes=3000, read_bytes=2000).cut("n3")
    for n in range(120):
        cluster.post(f"m{n:03}", w=2)
        cluster.settle()
    assert cluster.master.machine.log.recent.size_bytes <= 2000
    cluster.post("for all", w=3)
    cluster.connect("n3")
    assert answers(cluster.settle())[-1] == "#121: [0]@121 new, on 3"
    cluster.assert_in_sync()


def test_posts_continue_while_a_lagging_worker_catches_up() -> None:
    cluster = in_sync(cache_bytes=0, window_bytes=600, read_bytes=600).cut("n3")
    for n in range(20):
        cluster.post(f"m{n:02}", w=2)
        cluster.settle()
    cluster.connect("n3")
    for n in range(20, 30):
        cluster.post(f"m{n:02}", w=2)
        cluster.deliver("n3", 1)
        cluster.disk("n3")
        assert answers(cluster.settle(but=["n3"])) == [f"#{n + 1}: [0]@{n + 1} new, on 2"]
    cluster.settle()
    cluster.assert_in_sync()


@pytest.mark.parametrize("voters", [1, 2, 3, 4, 5])
def test_w_majority_and_w_all_are_acknowledged_at_any_cluster_size(voters: int) -> None:
    cluster = in_sync(voters=voters)
    cluster.post("majority", w=voters // 2 + 1)
    cluster.post("all", w=voters)
    lines = answers(cluster.settle())
    assert sorted(line.split(":")[0] for line in lines) == ["#1", "#2"]
    cluster.assert_in_sync()
