"""The filters that check whether a majority remains."""

from __future__ import annotations

import runpy
from pathlib import Path
from typing import Any

import pytest

PLUGIN = Path(__file__).parents[2] / "ansible/plugins/filter/votes.py"
FILTERS = runpy.run_path(str(PLUGIN))["FilterModule"]().filters()
votes, can_spare, can_begin, can_leave, why = (
    FILTERS[name] for name in ("votes", "can_spare", "can_begin", "can_leave", "why")
)

MASTER = "log-1"


def row(node: str, **more: Any) -> dict[str, Any]:
    role = "master" if node == MASTER else "worker"
    healthy = {"reachable": True, "health": "HEALTHY", "epoch": 1, "size": 100, "voter": True}
    return {"node": node, "role": role} | healthy | more


def cluster(count: int, *down: str, **changed: dict[str, Any]) -> Any:
    """The account of so many nodes, some of which are down."""
    rows = [row(f"log-{number}", **changed.get(f"log_{number}", {})) for number in range(1, count + 1)]
    gone = {"reachable": False, "health": "UNHEALTHY", "size": None, "role": "worker"}
    return votes([each | gone if each["node"] in down else each for each in rows], 100)


@pytest.mark.parametrize(
    ("count", "down", "spared"),
    [(3, (), True), (3, ("log-3",), False), (5, ("log-3",), True), (5, ("log-3", "log-4"), False), (2, (), False)],
)
def test_a_worker_is_spared_where_a_majority_is_left(count: int, down: tuple[str, ...], spared: bool) -> None:
    assert can_spare(cluster(count, *down), "log-2") is spared


def test_a_master_is_spared_where_a_majority_is_there_when_it_comes_back() -> None:
    assert can_spare(cluster(3, "log-3"), MASTER)
    assert can_spare(cluster(2), MASTER)
    assert not can_spare(cluster(3, "log-2", "log-3"), MASTER)


def test_a_node_that_is_down_or_has_no_vote_is_no_loss() -> None:
    assert can_spare(cluster(3, "log-3"), "log-3")
    assert can_spare(cluster(3, log_3={"voter": False}), "log-3")
    assert not can_spare(cluster(3, log_3={"voter": False}), "log-2")


def test_while_the_master_is_away_its_workers_stay() -> None:
    assert not can_spare(cluster(3, MASTER), "log-2")
    assert can_spare(cluster(3, MASTER), MASTER)


def test_a_node_that_has_not_what_the_master_had_does_not_count() -> None:
    behind = cluster(3, log_3={"size": 99})
    assert not can_spare(behind, "log-2")
    assert behind["bad"] == "log-3 has 99 records, but the master had 100"
    assert not can_spare(cluster(3, log_3={"health": "SUSPECTED"}), "log-2")


def test_an_older_release_does_not_tell_who_votes_and_all_do() -> None:
    rows = [row(f"log-{number}") for number in (1, 2, 3)]
    for each in rows:
        del each["voter"]
    assert votes(rows)["quorum"] == 2


def test_a_run_begins_where_every_turn_leaves_a_majority() -> None:
    all_three = ["log-1", "log-2", "log-3"]
    assert can_begin(cluster(3), all_three)
    assert not can_begin(cluster(3, "log-3"), ["log-1", "log-2"])
    assert can_begin(cluster(3, "log-3"), [MASTER])
    assert not can_begin(cluster(3, "log-2", "log-3"), [MASTER])


def test_a_run_with_nothing_to_do_is_not_refused() -> None:
    assert can_begin(cluster(3, "log-2", "log-3"), [])


def test_what_is_down_and_has_its_turn_is_expected_back() -> None:
    assert can_begin(cluster(3, "log-2"), ["log-1", "log-2", "log-3"])
    assert can_begin(cluster(3, MASTER), [MASTER])
    assert not can_begin(cluster(3, MASTER), ["log-2", MASTER])


@pytest.mark.parametrize(
    ("count", "down", "leaves", "possible"),
    [
        (3, (), "log-3", True),
        (3, ("log-3",), "log-3", True),
        (3, ("log-2",), "log-3", False),  # one of two voters is no majority
        (2, (), "log-2", True),
        (2, ("log-2",), "log-2", False),  # the old list has no majority without it
        (4, ("log-4",), "log-4", True),
        (4, ("log-3", "log-4"), "log-4", False),
        (3, (MASTER,), "log-3", False),
    ],
)
def test_a_node_leaves_where_both_lists_have_their_majority(
    count: int, down: tuple[str, ...], leaves: str, possible: bool
) -> None:
    assert can_leave(cluster(count, *down), leaves) is possible


def test_where_posts_may_wait_a_node_is_spared_while_all_are_well() -> None:
    assert can_spare(cluster(2), "log-2", True)
    assert not can_spare(cluster(2, log_1={"health": "SUSPECTED"}), "log-2", True)
    assert not can_spare(cluster(3, "log-3"), "log-2", True)


def test_an_address_that_no_node_knows_is_no_voter() -> None:
    counted = votes([row("log-1"), row("log-2"), row("?", reachable=False)])
    assert (counted["voters"], counted["bad"]) == (["log-1", "log-2"], "all nodes are healthy")


def test_a_wait_that_failed_says_what_is_wrong_with_the_node() -> None:
    cut_off = row("log-2", health="UNHEALTHY", note="the master says: timed out")
    assert why([row(MASTER), cut_off], "log-2") == "the master reports log-2 as UNHEALTHY (the master says: timed out)"
    assert why([row(MASTER), row("log-2", size=7)], "log-2", 9) == "log-2 has 7 records, but the master had 9"
    assert why([row(MASTER)], "log-2") == "log-2 is unknown to the nodes that answer"
    assert why([], "log-2") == "no node answers"


def test_the_master_is_the_node_that_leads_the_highest_epoch() -> None:
    counted = cluster(3, log_2={"role": "master", "epoch": 2, "size": 101})
    assert (counted["master"], counted["size"]) == ("log-2", 101)


def test_a_partial_node_does_not_count() -> None:
    assert not can_spare(cluster(3, log_3={"partial": True}), "log-2")
    assert not FILTERS["is_level"]([row("log-3", partial=True)], "log-3", 100)
    assert FILTERS["is_level"]([row("log-3", voter=False)], "log-3", 100)


def test_a_cluster_is_new_only_if_every_node_reports_that_it_is_empty() -> None:
    is_new, peers = FILTERS["is_new"], [{"name": f"log-{number}"} for number in (1, 2, 3)]
    *others, last = (row(peer["name"], size=0, epoch=0) for peer in peers)
    assert is_new([*others, last], peers)
    assert not is_new([*others, last | {"size": 1}], peers)
    assert not is_new([*others, last | {"epoch": 1}], peers)
    assert not is_new([*others, last | {"reachable": False, "size": None, "epoch": None}], peers)
    assert not is_new(others, peers)
    assert not is_new([*others, row("log-3")], peers[:2])


@pytest.mark.parametrize(
    ("down", "third", "chosen"),
    [
        ((), {}, "log-2"),
        ((), {"priority": 2}, "log-3"),
        (("log-2",), {}, "log-3"),
        (("log-2",), {"priority": 0}, ""),
        (("log-2",), {"voter": False}, ""),  # it is being removed
    ],
)
def test_the_successor_is_a_good_voter_with_the_highest_priority(
    down: tuple[str, ...], third: dict[str, Any], chosen: str
) -> None:
    *others, last = ({"name": f"log-{number}", "voter": True, "priority": 1} for number in (1, 2, 3))
    assert FILTERS["successor"](cluster(3, *down), [*others, last | third]) == chosen
