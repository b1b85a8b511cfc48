"""Tests for planning a promotion or switchover from node statuses."""

from __future__ import annotations

from dataclasses import replace

import pytest

from replicad.admin.leadership import plan_promotion, plan_switchover
from replicad.admin.status import Row, open_master
from replicad.client import NodeStatus, Status
from replicad.errors import CommandRejected, ExitCode


def row(
    name: str,
    *,
    role: str = "worker",
    state: str = "following",
    epoch: int = 3,
    size: int = 10,
    commit_size: int | None = None,
    health: str = "HEALTHY",
    lag: int = 0,
    voter: bool = True,
    partial: bool = False,
    successor: str = "",
    reachable: bool = True,
    seen_by_master: bool = True,
) -> Row:
    seen = NodeStatus(name, f"{name}:1", role, "self" if role == "master" else health, size, lag, "", voter=voter)
    seen = seen._replace(partial=partial)
    own = Status(
        cluster="c",
        node=name,
        version="1",
        role=role,
        state=state,
        epoch=epoch,
        size=size,
        commit_size=size if commit_size is None else commit_size,
        root=b"",
        master="n1",
        master_address="n1:1",
        uptime_ms=0,
        rss_bytes=0,
        nodes=(),
        commit_quorum=2,
        detail="",
        successor=successor,
    )
    error = "" if reachable else "nobody takes connections"
    return Row(name, f"{name}:1", own if reachable else None, error, seen, seen_by_master, lag)


def cluster_of(**changes: Row) -> list[Row]:
    rows = {"n1": row("n1", role="master", state="open", successor="n2"), "n2": row("n2", lag=2), "n3": row("n3")}
    return list((rows | changes).values())


GONE = row("n1", role="master", reachable=False, seen_by_master=False)


def without_master(**changes: Row) -> list[Row]:
    """Return a cluster whose master has failed."""
    waiting = {name: row(name, state="waiting", health="unknown", seen_by_master=False) for name in ("n2", "n3")}
    return [GONE, *(waiting | changes).values()]


def refusal(plan: object) -> tuple[int, str, str]:
    assert callable(plan)
    with pytest.raises(CommandRejected) as caught:
        plan()
    return caught.value.exit_code, str(caught.value), caught.value.remedy


def test_the_newer_of_two_open_masters_is_the_master() -> None:
    old, new = row("n1", role="master", state="open", epoch=3), row("n2", role="master", state="open", epoch=4)
    assert open_master([old, new]) is new
    assert open_master([row("n1", role="master", state="opening"), row("n2")]) is None


def test_a_promotion_plan_lists_reachable_nodes_and_missing_records() -> None:
    plan = plan_promotion(without_master(n3=row("n3", state="waiting", size=13, seen_by_master=False)), "n2")
    assert plan.address == "n2:1"
    assert plan.text == (
        "n2 will become the master. Reachable voters: n2, n3; required: 2 of 3. n2 has 10 records and will copy 3 more "
        "from n3. Unreachable voters: n1. Committed records are kept. Records stored only on these voters will be "
        "quarantined when they rejoin."
    )
    assert "no reachable voter has more" in plan_promotion(without_master(), "n3").text


def test_promotion_never_counts_a_recovering_voter() -> None:
    rows = without_master(n3=row("n3", state="waiting", size=5, partial=True))
    _, message, remedy = refusal(lambda: plan_promotion(rows, "n2"))
    assert message.startswith("n2 needs the votes of 2 of 3 voters; can vote: n2; unreachable: n1; recovering: n3.")
    assert "--accept-data-loss" in remedy
    rows[0] = row("n1", state="waiting")
    assert "Recovering voters, which cannot vote yet: n3." in plan_promotion(rows, "n2").text
    assert refusal(lambda: plan_promotion(rows, "n3"))[2] == "promote one of n1, n2"


def test_active_master_with_recovering_voters_can_accept_data_loss() -> None:
    rows = cluster_of(n2=row("n2", partial=True), n3=row("n3", partial=True))
    assert plan_promotion(rows, "n1", accept_data_loss=True).address == "n1:1"
    assert plan_promotion(cluster_of(), "n1", accept_data_loss=True).address is None


def test_a_master_with_a_full_disk_is_moved_by_a_switchover() -> None:
    rows = cluster_of(n1=row("n1", role="master", state="read-only"))
    assert refusal(lambda: plan_promotion(rows, "n2"))[2] == "replicad-cli switchover --to n2"
    assert plan_switchover(rows, "n2").address == "n1:1"


def test_the_master_needs_no_promotion() -> None:
    plan = plan_promotion(cluster_of(), "n1")
    assert plan.address is None
    assert "nothing to do" in plan.text


def test_a_promotion_past_an_open_master_is_a_switchover() -> None:
    assert refusal(lambda: plan_promotion(cluster_of(), "n2")) == (
        ExitCode.TRY_AGAIN,
        "n1 is still the master; use `promote` only if the master has failed",
        "replicad-cli switchover --to n2",
    )


def test_a_promotion_needs_a_majority() -> None:
    rows = without_master(n3=row("n3", reachable=False, seen_by_master=False))
    code, message, _ = refusal(lambda: plan_promotion(rows, "n2"))
    assert code == ExitCode.TRY_AGAIN
    assert message == "n2 needs the votes of 2 of 3 voters; reachable: n2; unreachable: n1, n3"


def test_accept_data_loss_reports_the_offsets_at_risk() -> None:
    left = [
        row(name, state="waiting", health="unknown", seen_by_master=False, size=size, commit_size=10)
        for name, size in (("n2", 12), ("n3", 11))
    ]
    plan = plan_promotion(left, "n2", accept_data_loss=True)
    assert plan.address == "n2:1"
    assert plan.text == (
        "DATA CAN BE LOST. All voters in the config are reachable: n2, n3. They have 12 records. Offsets 10 to 11 are "
        "kept, but lost voters may have had other records there. Records from offset 12 onward that only lost voters "
        "acknowledged will be lost; their number is unknown. Never restart a lost voter with its old data, or the log "
        "will fork. Erasures can be lost too, so afterward submit any saved orders with "
        "`replicad-cli erase --orders`. "
        "If a majority of the voters recorded in the log turns out to be reachable, nothing is lost."
    )


def test_accept_data_loss_needs_every_configured_voter() -> None:
    code, message, remedy = refusal(lambda: plan_promotion(without_master(), "n2", accept_data_loss=True))
    assert code == ExitCode.TRY_AGAIN
    assert message.endswith("any of them may have the most records; unreachable: n1")
    assert remedy.startswith("start the unreachable voters; if they are lost permanently, remove them from `nodes`")


def test_an_unknown_node_name_is_a_usage_error() -> None:
    unknown = (ExitCode.USAGE, "'n9' is not a node of this cluster; nodes: n1, n2, n3")
    assert refusal(lambda: plan_promotion(without_master(), "n9"))[:2] == unknown
    assert refusal(lambda: plan_switchover(cluster_of(), "n9"))[:2] == unknown


def test_node_that_does_not_respond_is_not_promoted() -> None:
    rows = without_master(n2=row("n2", reachable=False, seen_by_master=False))
    code, message, remedy = refusal(lambda: plan_promotion(rows, "n2"))
    assert (code, message) == (ExitCode.TRY_AGAIN, "n2 is unreachable at n2:1: nobody takes connections")
    assert remedy == "start it, or promote another node"


def test_a_switchover_plan_shows_the_successor_or_the_named_worker() -> None:
    plan = plan_switchover(cluster_of(), "")
    assert (plan.node, plan.address, plan.text) == ("n2", "n1:1", "switchover from n1 to n2, which is 2 records behind")
    plan = plan_switchover(cluster_of(), "n3")
    assert (plan.node, plan.text) == ("n3", "switchover from n1 to n3, which is in sync")


def test_a_master_that_reports_no_successor_is_asked_anyway() -> None:
    plan = plan_switchover(cluster_of(n1=row("n1", role="master", state="open")), "")
    assert (plan.node, plan.address) == ("", "n1:1")


def test_a_switchover_to_the_current_master_does_nothing() -> None:
    assert plan_switchover(cluster_of(), "n1").address is None


def test_a_switchover_without_a_master_is_a_promotion() -> None:
    assert refusal(lambda: plan_switchover(without_master(), "n2"))[1:] == (
        "cannot switch over: no master is accepting posts",
        "replicad-cli promote n2",
    )
    assert refusal(lambda: plan_switchover(without_master(), ""))[2] == "replicad-cli promote NODE"


def test_the_master_decides_on_a_named_worker_even_if_it_is_unhealthy() -> None:
    assert plan_switchover(cluster_of(n3=row("n3", health="UNHEALTHY")), "n3").address == "n1:1"


def test_an_address_of_no_known_node_is_ignored() -> None:
    stray = replace(row("?", reachable=False), entry=None)
    assert plan_switchover([*cluster_of(), stray], "").node == "n2"
    assert plan_promotion([*without_master(), stray], "n2").address == "n2:1"
