"""Tests for the verdict on unhealthy clusters in which every node still responds."""

from __future__ import annotations

from typing import Any

import pytest

from replicad.admin.status import StatusResult, failover_text, fault_tolerance_of, rows_of, verdict_of
from replicad.admin.status.retention import retention_text
from replicad.client import Consumer, Problem, Status
from replicad.client.types import NodeKey
from replicad.errors import Unavailable
from replicad.wire.problems import quarantined
from tests.unit.cli.test_cli_status import node_status, whole


def master(**changes: Any) -> Status:
    return node_status("n1", role="master")._replace(obstacle="")._replace(**changes)


def seeing(status: Status, name: str, **changes: Any) -> Status:
    """Return the status with changes to its entry for that node."""
    return status._replace(
        nodes=tuple(each._replace(**changes) if each.name == name else each for each in status.nodes)
    )


def judged(answers: dict[str, StatusResult]) -> str:
    verdict = verdict_of(rows_of(answers))
    return f"{verdict.condition} {verdict.reason}: {verdict.summary}; {verdict.remedy}"


def test_a_master_that_lists_only_itself_is_shown_beside_the_other_master() -> None:
    alone = node_status("n3", role="master", epoch=7)
    answers = whole(n1=master(), n3=alone._replace(nodes=alone.nodes[2:], obstacle=""))
    assert [row.name for row in rows_of(answers)] == ["n3", "n1", "n2"]
    assert judged(answers).startswith("critical two_masters: There are two masters: n1 and n3")


def test_a_replaced_master_that_still_accepts_posts_is_critical() -> None:
    answers = whole(n1=master(obstacle="no_majority"), n2=node_status("n2", role="master", epoch=2))
    assert "critical two_masters" in judged(answers)
    assert "stop n1, or restore its connectivity" in judged(answers)


def test_a_survey_that_spans_a_switchover_finds_one_master() -> None:
    assert "two_masters" not in judged(whole(n1=master(), n2=node_status("n2", role="master", epoch=2)))


def test_a_worker_that_lists_other_voters_is_named() -> None:
    answers = whole(n2=seeing(node_status("n2"), "n3", voter=False))
    assert judged(answers).startswith("warning settings_differ: The nodes or voters configured on n2 differ")


def test_the_gravest_problem_of_any_node_is_the_verdict() -> None:
    clock, disk = Problem("clock_differs", "wrong time", "set it"), Problem("disk_slow", "slow disk", "replace it")
    unknown = Problem("of_a_later_release", "something", "do something")
    answers = whole(n1=master(problems=(unknown, clock)), n3=node_status("n3")._replace(problems=(disk,)))
    assert judged(answers) == "warning disk_slow: n3 needs attention: slow disk; replace it"
    assert [row.note for row in rows_of(answers)] == ["something; wrong time", "", "slow disk"]


def test_stalled_master_disk_leaves_no_fault_tolerance() -> None:
    answers = whole(n1=master(obstacle="disk_stalled"))
    assert judged(answers).startswith(
        "critical disk_stalled: The cluster is not accepting posts: the disk of the master n1"
    )
    assert failover_text(rows_of(answers)).startswith("NONE")


def test_lagging_worker_adds_no_fault_tolerance() -> None:
    answers = whole(n1=seeing(master(spare=0), "n3", health="DEGRADED", ready=False, detail="it is 9 s behind"))
    assert judged(answers).startswith("warning node_behind: n3 is behind")
    assert failover_text(rows_of(answers)) == "NONE, n3 is behind: posts stop if one more node fails"


def test_default_write_concern_all_leaves_no_fault_tolerance() -> None:
    answers = whole(n1=master(spare=0))
    assert judged(answers).startswith("ok")
    assert "write_concern.default or min_nodes needs more than a majority" in failover_text(rows_of(answers))


@pytest.mark.parametrize("change", [{"voter": False}, {"keys": (NodeKey("0badc0de", None),)}])
def test_mismatched_voter_lists_override_masters_fault_tolerance(change: dict[str, Any]) -> None:
    rows = rows_of(whole(n2=seeing(node_status("n2"), "n3", **change)))
    assert fault_tolerance_of(rows) == 0
    assert failover_text(rows).startswith("NONE, the voters or keys in the config of n2 differ from the master's")


def test_mismatched_settings_are_reported_as_cause_of_zero_fault_tolerance() -> None:
    n3 = node_status("n3")._replace(problems=(Problem("settings_differ", "min_nodes", "copy the config"),))
    assert failover_text(rows_of(whole(n1=master(spare=0), n3=n3))).startswith("NONE, the settings differ between n3")


def test_only_a_node_that_nobody_hears_must_be_started() -> None:
    gone = Unavailable("no answer")
    assert judged(whole(n3=gone)).endswith("; start n3")
    calling = whole(n2=seeing(node_status("n2"), "n3", calls=True), n3=gone)
    assert judged(calling).endswith(
        "other nodes can see n3: check the address in `nodes`, firewalls and the certificate"
    )


def test_the_lag_of_a_node_that_the_master_has_never_reached_is_unknown() -> None:
    def lag(seen_size: int, own: StatusResult) -> int | None:
        return rows_of(whole(n1=seeing(master(), "n3", size=seen_size, lag=90 - seen_size), n3=own))[2].lag

    assert lag(0, Unavailable("stopped")) is None
    assert lag(0, node_status("n3")._replace(size=89)) is None
    assert lag(0, node_status("n3")._replace(size=0)) == 90
    assert lag(80, Unavailable("stopped")) == 10


def test_the_status_says_how_to_release_retention_from_an_archiver_that_is_gone() -> None:
    archiver = Consumer("archive", 0, 0, 0, 1, "", "", "", "commit", "", 0, released=0, archiver=True)
    waiting = master(consumers=(archiver,), keep_ms=86_400_000, wait_for=("archive",), wait_for_unset=True)
    assert judged(whole(n1=waiting)).startswith("ok")
    down = Problem("archiver_down", "absent", "check it").with_values(consumer="archive")
    late = waiting._replace(consumers=(archiver._replace(lag_ms=2),))
    unused = waiting._replace(consumers=(archiver._replace(released=None),))
    for status in (waiting._replace(problems=(down,)), late, unused):
        assert "gone for good, run: replicad-cli consumers remove archive" in judged(whole(n1=status))
        assert "delete it from retention.wait_for" in judged(whole(n1=status._replace(wait_for_unset=False)))
        assert "gone for good" not in judged(whole(n1=status._replace(wait_for=())))
    assert "consumers remove archive" in retention_text(rows_of(whole(n1=late)))


def test_a_node_decides_itself_when_its_certificate_is_a_problem() -> None:
    assert judged(whole(n1=master(certificate_expires_ms=1))).startswith("ok")


def test_warning_does_not_mask_lagging_node_or_outage_remedy() -> None:
    assert judged(whole(n1=seeing(master(problems=(quarantined(1, node="n1"),)), "n3", health="DEGRADED"))).startswith(
        "warning node_behind"
    )
    assert judged(whole(n1=master(problems=(quarantined(1, node="n1"),), obstacle="min_nodes"))).endswith(
        "see the note for each node"
    )


def test_a_fork_is_critical_although_posts_commit_and_another_node_is_down() -> None:
    forked = node_status("n3")._replace(problems=(Problem("fork", "other records", "choose one"),))
    answers = whole(n1=master(), n2=Unavailable("gone"), n3=forked)
    assert judged(answers).startswith("critical fork: The log has forked: n3 has")
    assert verdict_of(rows_of(answers)).accepts_posts
    assert not verdict_of(rows_of(whole(n1=master(obstacle="no_majority"), n3=forked))).accepts_posts


def waiting(name: str, size: int, failover: str = "automatic") -> Status:
    return node_status(name)._replace(state="waiting", master="", size=size, commit_size=size, failover=failover)


def rolled_back(name: str, size: int) -> Status:
    problem = Problem("rolled_back", "restored", "wait")
    return seeing(waiting(name, size), name, partial=True)._replace(problems=(problem,))


@pytest.mark.parametrize(
    ("n1", "n2", "remedy"),
    [
        (waiting("n1", 9), waiting("n2", 9), "wait"),
        (waiting("n1", 8, "manual"), waiting("n2", 9, "manual"), "replicad-cli promote n2"),
        (waiting("n1", 9, "manual"), Unavailable("gone"), "start n2"),
        (rolled_back("n1", 5), Unavailable("gone"), "start n2"),
        (rolled_back("n1", 5), waiting("n2", 9), "replicad-cli promote n2 --accept-data-loss"),
        (rolled_back("n1", 9), waiting("n2", 9), "replicad-cli promote n2 --accept-data-loss"),
        (rolled_back("n1", 5), waiting("n2", 6), "replicad-cli promote n3 --accept-data-loss"),
        (rolled_back("n1", 5), rolled_back("n2", 6), "replicad-cli promote n3 --accept-data-loss"),
        (master(obstacle="no_majority"), rolled_back("n2", 6), "replicad-cli promote n1 --accept-data-loss"),
    ],
)
def test_after_a_rollback_the_remedy_risks_no_more_than_it_must(n1: Status, n2: StatusResult, remedy: str) -> None:
    assert verdict_of(rows_of(whole(n1=n1, n2=n2, n3=rolled_back("n3", 7)))).remedy == remedy


def test_the_restored_worker_of_two_voters_needs_no_promotion() -> None:
    answers = whole(n1=seeing(master(obstacle="no_majority"), "n3", voter=False), n2=rolled_back("n2", 6))
    assert verdict_of(rows_of(answers)).remedy == "wait"


def forked(name: str) -> Status:
    status = waiting(name, 8)
    return status._replace(root=status.root * 2, problems=(Problem("fork", "other records", "choose one"),))


@pytest.mark.parametrize("n1", [master(state="opening", obstacle="not_open"), waiting("n1", 9), rolled_back("n1", 9)])
def test_a_fork_that_stops_posts_is_not_left_to_a_wait_or_a_promotion(n1: Status) -> None:
    assert judged(whole(n1=n1, n2=rolled_back("n2", 9), n3=forked("n3"))).endswith("the log has forked: choose one")


@pytest.mark.parametrize("n3", [waiting("n3", 9), waiting("n3", 9, "manual"), forked("n3")])
def test_after_a_majority_was_emptied_the_remedy_is_the_promotion_that_works(n3: Status) -> None:
    n1, n2 = (seeing(waiting(name, 0, n3.failover), name, partial=True) for name in ("n1", "n2"))
    assert judged(whole(n1=n1, n2=n2, n3=n3)).endswith("is lost: replicad-cli promote n3 --accept-data-loss")
    assert "--accept-data-loss" not in judged(whole(n1=n1, n2=Unavailable("gone"), n3=n3))
    assert "--accept-data-loss" not in judged(whole(n1=n1, n2=waiting("n2", 9), n3=n3))


def test_a_rollback_does_not_hide_why_the_node_cannot_catch_up() -> None:
    n3 = rolled_back("n3", 7)
    n3 = n3._replace(problems=(*n3.problems, Problem("settings_differ", "public keys", "copy the config")))
    assert judged(whole(n1=master(), n3=n3)).endswith("copy the config")


def test_address_of_a_removed_node_is_not_a_dead_end_after_a_rollback() -> None:
    answers = whole(n1=rolled_back("n1", 5), n2=rolled_back("n2", 5), n3=waiting("n3", 9))
    assert "omit the addresses" in judged(answers | {"removed:1": Unavailable("gone")})
