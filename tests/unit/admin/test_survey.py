"""Tests for the cluster status survey, and for deciding whether a node can safely be restarted or removed."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from itertools import cycle

import pytest

from replicad.admin.maintenance import Maintenance, maintenance_of
from replicad.admin.status import StatusFetcher, StatusResult, rows_of, survey, verdict_of
from replicad.client import NodeStatus, Status
from replicad.errors import ServiceError, Unauthorized, Unavailable

NAMES = ("n1", "n2", "n3")


def status(name: str, *, size: int = 10, health: str = "HEALTHY", partial: bool = False) -> Status:
    """Return the status of one of three nodes, whose addresses are their names. ``health`` applies to n3."""
    role, state = ("master", "open") if name == "n1" else ("worker", "following")
    healths = {"n3": health, name: "self"}
    nodes = tuple(NodeStatus(n, n, "", healths.get(n, "HEALTHY"), 0, 0, "", partial=partial) for n in NAMES)
    return Status("c", name, "1", role, state, 1, size, size, b"", "n1", "n1", 0, 0, nodes, 2, "")


def asking(answers: Mapping[str, StatusResult]) -> StatusFetcher:
    """Return a function that gives these answers, and none for other addresses."""

    async def ask(address: str) -> Status:
        if address not in answers:
            await asyncio.Event().wait()
        if isinstance(answer := answers[address], ServiceError):
            raise answer
        return answer

    return ask


ALL: dict[str, StatusResult] = {name: status(name) for name in NAMES}


async def test_one_address_is_enough_and_its_response_comes_first() -> None:
    assert list((await survey(asking(ALL), ["n2"])).items()) == [(name, ALL[name]) for name in ("n2", "n1", "n3")]


@pytest.mark.parametrize("addresses", [NAMES, ["n1"]])
async def test_a_straggler_counts_as_unreachable(addresses: list[str]) -> None:
    answers = await survey(asking({"n1": ALL["n1"], "n2": ALL["n2"]}), addresses, straggler_s=0.05)
    assert [row.error for row in rows_of(answers)] == ["", "", "n3: request timed out"]


def behind_proxy(*answers: Status) -> StatusFetcher:
    """Return a function for which only the address "proxy" answers, with these answers in turn."""
    turns = cycle(answers)

    async def ask(address: str) -> Status:
        if address != "proxy":
            raise Unavailable(f"{address}: no answer")
        return next(turns)

    return ask


@pytest.mark.parametrize(
    ("answers", "reason", "remedy"),
    [
        ([status("n2"), status("n3"), status("n1")], "", ""),
        ([status("n2"), status("n1", health="UNHEALTHY")], "node_unreachable", "start n3"),
        ([status("n1")], "partial_view", "check from a host that can reach the nodes directly"),
        ([status("n1", health="UNHEALTHY")], "node_unreachable", "start n3"),
    ],
)
async def test_the_verdict_behind_a_proxy_is_true(answers: list[Status], reason: str, remedy: str) -> None:
    verdict = verdict_of(rows_of(await survey(behind_proxy(*answers), ["proxy"])))
    assert (verdict.reason, verdict.remedy) == (reason, remedy)


async def test_no_verdict_if_proxy_reaches_only_a_worker_with_a_master() -> None:
    with pytest.raises(Unavailable, match=r"cluster status: master n1 is unreachable \(proxy routes only to n2\)"):
        await survey(behind_proxy(status("n2")), ["proxy"])


async def test_another_name_of_a_node_is_not_taken_for_a_proxy() -> None:
    answers = ALL | {"localhost": ALL["n2"], "n1": Unavailable("gone"), "n3": Unavailable("gone")}
    assert verdict_of(rows_of(await survey(asking(answers), ["localhost"]))).reason == "no_master"


async def test_rejection_is_reported_over_lost_connection_if_no_node_responds() -> None:
    with pytest.raises(Unauthorized):
        await survey(asking({"a": Unavailable("gone"), "b": Unauthorized("no token")}), "ab")


async def test_if_no_node_responds_every_reason_is_reported() -> None:
    with pytest.raises(Unavailable, match="no node is responding: a: gone; b: lost"):
        await survey(asking({"a": Unavailable("a: gone"), "b": Unavailable("b: lost")}), "ab")


@pytest.mark.parametrize(
    ("surveyed", "later", "in_sync"),
    [
        ({}, {}, True),
        ({"n3": status("n3", size=9)}, {}, True),
        ({"n3": status("n3", size=9)}, {"n3": status("n3", size=9)}, False),
        ({"n3": status("n3", partial=True)}, {}, False),
        ({"n1": status("n1", health="SUSPECTED")}, {}, False),
        ({"n3": Unavailable("gone")}, {}, False),
    ],
)
async def test_a_node_is_in_sync_if_it_counts_and_soon_reaches_the_master_log_size(
    surveyed: dict[str, StatusResult], later: dict[str, StatusResult], in_sync: bool
) -> None:
    found = await maintenance_of(asking(ALL | later), rows_of(ALL | surveyed))
    assert (found.master, found.voters) == ("n1", frozenset(NAMES))
    assert found.in_sync == {"n1", "n2", *(["n3"] if in_sync else [])}


def cluster(voters: int, *down: str) -> Maintenance:
    """Return a cluster of voters with the master n1, and the non-voter x."""
    names = frozenset(f"n{number}" for number in range(1, voters + 1))
    if "n1" in down:
        return Maintenance(names, "", frozenset(), frozenset(down))
    return Maintenance(names, "n1", (names | {"x"}).difference(down), frozenset(down))


@pytest.mark.parametrize(
    ("voters", "down", "node", "possible"),
    [
        (3, (), "n2", True),
        (3, ("n3",), "n2", False),
        (5, ("n3",), "n2", True),
        (5, ("n3", "n4"), "n2", False),
        (2, (), "n2", False),
        # The master needs a majority when it is back.
        (3, ("n3",), "n1", True),
        (2, (), "n1", True),
        (3, ("n2", "n3"), "n1", False),
        # A node that is down or has no vote is no loss.
        (3, ("n3",), "n3", True),
        (2, (), "x", True),
        # While the master is down, the workers stay.
        (3, ("n1",), "n2", False),
        (3, ("n1",), "n1", True),
    ],
)
def test_a_node_can_restart_if_a_majority_remains(voters: int, down: tuple[str], node: str, possible: bool) -> None:
    assert cluster(voters, *down).can_restart(node) is possible


@pytest.mark.parametrize(
    ("voters", "down", "node", "possible"),
    [
        (3, (), "n3", True),
        (3, ("n3",), "n3", True),
        (3, ("n2",), "n3", False),  # one of two voters is no majority
        (2, (), "n2", True),
        (2, ("n2",), "n2", False),  # the old list has no majority without it
        (4, ("n4",), "n4", True),
        (4, ("n3", "n4"), "n4", False),
        (3, ("n1",), "n3", False),
    ],
)
def test_a_node_can_be_removed_if_both_lists_of_voters_have_a_majority(
    voters: int, down: tuple[str], node: str, possible: bool
) -> None:
    assert cluster(voters, *down).can_remove(node) is possible
