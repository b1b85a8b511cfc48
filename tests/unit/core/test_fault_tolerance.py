"""Test that the reported fault tolerance never exceeds the number of failures that the cluster can survive."""

from __future__ import annotations

from itertools import combinations, permutations
from random import Random

import pytest

from replicad.core.fault_tolerance import survivable_failures
from replicad.core.health import Observed, Report
from tests.support.script import opened


@pytest.mark.parametrize(
    ("changes", "reports", "spare"),
    [
        ({}, {}, 2),
        ({}, {"n2": Report(differs=True)}, 0),
        ({"automatic_failover": False}, {"n2": Report(differs=True)}, 2),
        ({"priorities": {"n2": 0, "n3": 0}}, {}, 2),
        ({"priorities": {"n2": 0, "n3": 0, "n4": 0}}, {}, 1),
        ({}, {"n2": Report(links_down=("n3",)), "n3": Report(links_down=("n2",))}, 2),
        ({"priorities": {"n4": 0, "n5": 0}}, {"n2": Report(links_down=("n4",))}, 1),
        ({"min_nodes": 4}, {}, 1),
        ({"min_nodes": 4}, {"n2": Report(links_down=("n3",))}, 0),
    ],
)
def test_fault_tolerance_counts_only_voters_that_can_elect_a_master_together(
    changes: dict[str, object], reports: dict[str, Report], spare: int
) -> None:
    master = opened(voters=5, **{"automatic_failover": True, **changes}).machine
    master.step(Observed(reports), now=0.0, wall_ms=0)
    assert master.spare == spare


def test_after_any_failures_within_the_count_there_is_a_winner_and_each_winner_commits() -> None:
    rng = Random(1)
    workers = range(6)
    quorum = 4
    for _ in range(300):
        needed = rng.choice((quorum, quorum + 1))
        broken = rng.sample(list(permutations(workers, 2)), rng.randrange(12))
        candidates = rng.sample(workers, rng.randrange(7))
        called = {node: {other for other in workers if (node, other) not in broken} for node in candidates}
        for failed_workers in range(survivable_failures(map(len, called.values()), quorum=quorum, needed=needed)):
            for failed in combinations(workers, failed_workers):
                reaches = [len(called[node].difference(failed)) for node in candidates if node not in failed]
                assert min((reach for reach in reaches if reach >= quorum), default=0) >= needed
