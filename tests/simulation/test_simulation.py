"""Test that simulated clusters uphold every guarantee across many seeds, and that runs are deterministic."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from replicad.errors import InvariantError
from tests.simulation.broken import stamps_are_ignored
from tests.simulation.campaign import run_here
from tests.simulation.drills import DRILLS
from tests.simulation.node import Node
from tests.simulation.profile import FAULT_MIXES
from tests.simulation.retention_drills import RETENTION_DRILLS
from tests.simulation.rollback_drills import BEYOND_THE_RULE, ROLLBACK_DRILLS
from tests.simulation.run import Scenario, simulate
from tests.simulation.seeding_drills import SEEDING_DRILLS
from tests.simulation.world import World

SEEDS_A_TEST = 50
QUICK_TESTS = 1  # `make check` runs this many of them: 50 seeds
slow = pytest.mark.slow


def assert_guarantees_hold(scenarios: list[Scenario]) -> None:
    tally = run_here(scenarios)
    print(tally)
    assert tally.failure is None, f"\n{tally.failure.report}"
    assert tally.seeds == len(scenarios)


@pytest.mark.parametrize(
    "lot", [*range(QUICK_TESTS), *(pytest.param(lot, marks=slow) for lot in range(QUICK_TESTS, 20))]
)
def test_clusters_of_any_size_keep_all_guarantees_under_any_faults(lot: int) -> None:
    first = 1 + lot * SEEDS_A_TEST
    assert_guarantees_hold([Scenario(seed) for seed in range(first, first + SEEDS_A_TEST)])


@slow
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("fault_mix", FAULT_MIXES)
def test_three_and_five_nodes_keep_all_guarantees_in_each_fault_mix(nodes: int, fault_mix: str) -> None:
    first = 100_000 * nodes
    assert_guarantees_hold([Scenario(first + n, nodes, fault_mix) for n in range(SEEDS_A_TEST)])


@slow
@pytest.mark.parametrize("lot", range(3))
def test_a_single_node_keeps_all_guarantees(lot: int) -> None:
    first = 200_000 + lot * SEEDS_A_TEST
    assert_guarantees_hold([Scenario(first + n, nodes=1) for n in range(SEEDS_A_TEST)])


@pytest.mark.parametrize("drill", DRILLS | RETENTION_DRILLS | ROLLBACK_DRILLS | SEEDING_DRILLS)
def test_three_and_five_nodes_pass_each_drill(drill: str) -> None:
    assert_guarantees_hold([Scenario(1, nodes, drill) for nodes in (3, 5)])


def assert_records_are_lost(scenario: Scenario) -> None:
    loss = r"invariant 4: .* without batch .* committed|invariant 11: .* below its commit size"
    assert re.search(loss, simulate(scenario).report)


#: In these, each majority that can elect has all committed records.
HARMLESS_DRILLS = ("restored-in-a-healthy-cluster", "emptied-while-a-witness-is-down")


@slow
@pytest.mark.parametrize("drill", [name for name in ROLLBACK_DRILLS if name not in HARMLESS_DRILLS])
def test_rollback_loses_records_without_rollback_counters(drill: str) -> None:
    with stamps_are_ignored.applied():
        assert_records_are_lost(Scenario(2, 5, drill))


@pytest.mark.parametrize("drill", BEYOND_THE_RULE)
def test_a_rollback_loses_records_if_no_witness_reaches_the_node(drill: str) -> None:
    """These are the documented limits of the stamps."""
    assert_records_are_lost(Scenario(1, 5, drill))


@pytest.mark.parametrize("lot", [0, *(pytest.param(lot, marks=slow) for lot in range(1, 10))])
def test_clusters_with_retention_keep_all_guarantees(lot: int) -> None:
    first = 300_000 + lot * SEEDS_A_TEST
    assert_guarantees_hold([Scenario(first + n, retention=True) for n in range(SEEDS_A_TEST if lot else 25)])


def test_an_epoch_opens_although_comparing_the_logs_takes_longer_than_the_timeout() -> None:
    """This seed has diverged logs and slow reads. Each step of the search must count as progress."""
    assert_guarantees_hold([Scenario(502554665, rollbacks=False)])


RARE_SEEDS = {
    "two ties in a row": 2001659,
    "added again just before it stops": 2006472,
    "a read ends while a paused node changes its role": 2011399,
    "a switchover refuses the new part of a retry": 2063006,
    "two candidates that cannot reach each other tie": 4089388,
    "a promotion begins just as the other nodes are in sync": 4096504,
    "a slow write outlasts the repair of its disk": 7006164,
    "a new master refuses the records of one source after another": 7010902,
}


@pytest.mark.parametrize("seed", RARE_SEEDS.values(), ids=list(RARE_SEEDS))
def test_the_cluster_recovers_from_a_rare_order_of_events(seed: int) -> None:
    assert_guarantees_hold([Scenario(seed, rollbacks=False)])


def test_a_base_truncates_no_record_that_was_committed_during_a_role_change() -> None:
    assert_guarantees_hold([Scenario(10001191, retention=True, rollbacks=False)])


def test_a_drop_is_judged_by_the_settings_with_which_it_was_decided() -> None:
    assert_guarantees_hold([Scenario(100007793, retention=True, rollbacks=False)])


def test_no_disk_is_slow_by_chance_after_the_faults_have_ended() -> None:
    assert_guarantees_hold([Scenario(70006172, retention=True, rollbacks=False)])


def test_a_worker_does_not_campaign_at_the_moment_when_its_disk_fills() -> None:
    assert_guarantees_hold([Scenario(50000664, retention=True, rollbacks=False)])


def test_a_seed_gives_the_same_run_in_every_process() -> None:
    scenario = Scenario(7)
    here = simulate(scenario)
    program = (
        "from tests.simulation.run import Scenario, simulate\n"
        "o = simulate(Scenario(7)); print(o.steps, o.records, o.root.hex())"
    )
    for hash_seed in ("1", "2"):
        done = subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": os.pathsep.join(sys.path)},
            capture_output=True,
            text=True,
            check=True,
        )
        assert done.stdout.split() == [str(here.steps), str(here.records), here.root.hex()]


def test_different_seeds_give_different_runs() -> None:
    roots = {simulate(Scenario(seed)).root for seed in range(1, 6)}
    assert len(roots) == 5


def test_a_failure_prints_its_transcript_and_the_replay_command(monkeypatch: pytest.MonkeyPatch) -> None:
    def crash(self: Node) -> None:
        raise InvariantError("for this test")

    monkeypatch.setattr(Node, "crash", crash)
    failure = next(o for seed in range(1, 50) if not (o := simulate(Scenario(seed, nodes=3))).ok)
    lines = failure.report.splitlines()
    assert lines[0].startswith(f"seed {failure.scenario.seed} fails after ")
    assert any(("Prepare(" in line or "PreVote(" in line) and "node-1" in line for line in lines)
    assert lines[-2] == f"seed {failure.scenario.seed}: InvariantError: for this test"
    assert lines[-1] == f"replay: python -m tests.simulation --seed {failure.scenario.seed} --nodes 3"


def test_actions_run_in_order_of_time_and_then_of_scheduling() -> None:
    world, order = World(1), list[str]()
    world.after(0.2, order.append, "late")
    world.after(0.1, order.append, "first of two")
    world.after(0.1, order.append, "second of two")
    world.run(1.0)
    assert (order, world.now) == (["first of two", "second of two", "late"], 1.0)
