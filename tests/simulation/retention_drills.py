"""Retention drills, modeled on failures reported in other systems."""

from __future__ import annotations

from collections.abc import Callable

from replicad.core.effects import Promote
from replicad.server.node.reads import read_base
from tests.simulation.drills import Drill
from tests.simulation.node import Node

DROPPED_S = 5.0  # time allowed for the other nodes to delete records that a stopped node is missing
YEARS_MS = 10 * 365 * 86_400_000


def _leave_behind(drill: Drill, node: Node, *, retains: int = 1) -> None:
    """Crash a node, and wait until all other nodes have deleted records that it is missing."""
    checker, size = drill.cluster.checker, node.running.log.tip
    node.crash()

    def is_behind() -> bool:
        is_dropped = all(each.storage.store.begin > size for each in drill.cluster.running)
        return is_dropped and sum(begin > size for begin in checker.retains) >= retains

    if not drill.wait(DROPPED_S, is_behind):
        drill.fail(30, f"the other nodes still have offset {size} after {DROPPED_S} s")


def _expect_in_sync(drill: Drill, node: Node) -> None:
    size = drill.cluster.checker.committed.size
    if not drill.wait(DROPPED_S, lambda: node.running.log.commit_size >= size):
        drill.fail(32, f"{node.name} has not caught up: {node.running.detail}")


def master_dies_with_a_worker_behind_the_begin(drill: Drill) -> None:
    """The master crashes while a worker is behind the start offset (camunda/camunda#4451).

    In half of the runs, that worker has the highest priority.
    """
    behind = drill.workers[0]
    drill.prefer([behind] if drill.world.chance(0.5) else [])
    _leave_behind(drill, behind)
    drill.master.crash()
    drill.cluster.start(behind.name)
    drill.wait(0.2)  # a starting node first waits for its master
    drill.expect_new_master(1.5)
    _expect_in_sync(drill, behind)


def a_worker_behind_the_begin_is_promoted(drill: Drill) -> None:
    """A worker behind the start offset must reject a promotion and name another node to promote."""
    behind = drill.workers[0]
    drill.set_manual(list(drill.cluster.nodes.values()))
    _leave_behind(drill, behind)
    drill.master.crash()
    drill.cluster.start(behind.name)
    drill.wait(0.5)
    behind.happen(Promote())
    drill.expect_same_master()
    if (
        "replicad-cli promote node-" not in behind.running.detail
        or behind.name in behind.running.detail.partition("promote")[2]
    ):
        drill.fail(32, f"{behind.name} does not name the node to promote: {behind.running.detail}")
    drill.set_manual([])


def a_worker_returns_after_two_retain_records(drill: Drill) -> None:
    """A worker's disk is so slow that more records are deleted while it catches up (hashicorp/raft#212)."""
    behind = drill.workers[0]
    _leave_behind(drill, behind, retains=2)
    behind.storage.slow_s = 0.1
    drill.cluster.start(behind.name)
    drill.wait(1.0)
    behind.storage.slow_s = 0.0
    _expect_in_sync(drill, behind)


def a_base_arrives_late(drill: Drill) -> None:
    """A delayed log base must have no effect (camunda/camunda#6092)."""
    worker = drill.workers[0]
    drill.wait(DROPPED_S, lambda: drill.master.storage.store.begin > 0)
    late = read_base(drill.master.storage.store)
    for _ in range(2):
        drill.wait(drill.world.around(0.1))
        drill.master.outbound[worker.name].to_worker.send(late)
        drill.wait(0.2)
    _expect_in_sync(drill, worker)


def a_worker_that_keeps_more_returns(drill: Drill) -> None:
    """A worker with a longer retention period must reject the log base until its own records have expired."""
    behind = drill.workers[0]
    behind.keep_s = DROPPED_S + 2
    drill.wait(0.5)
    _leave_behind(drill, behind)
    drill.cluster.start(behind.name)
    if not drill.wait(1.0, lambda: "reset --follow" in behind.running.detail):
        drill.fail(31, f"{behind.name} does not refuse the base: {behind.running.detail}")
    behind.keep_s = drill.cluster.profile.keep_s
    _expect_in_sync(drill, behind)


def the_clock_of_the_master_is_wrong(drill: Drill) -> None:
    """A wrong clock on the master must not make other nodes delete records early, or stop deleting them.

    See apache/kafka#19137 and redpanda-data/redpanda#9820.
    """
    master, keep_s = drill.master, drill.cluster.profile.keep_s
    drill.wait(0.3)  # let every node record its first mark
    master.skew_ms = drill.world.rng.choice((YEARS_MS, -YEARS_MS, round(keep_s * 500)))
    master.storage.had_wrong_clock = True
    drill.wait(0.3)
    size = drill.cluster.checker.committed.size
    master.skew_ms *= drill.world.chance(0.5)
    if not drill.wait(DROPPED_S, lambda: all(each.storage.store.begin >= size for each in drill.workers)):
        drill.fail(31, f"the workers still have offset {size} after {DROPPED_S} s")


RETENTION_DRILLS: dict[str, Callable[[Drill], None]] = {
    "master-dies-with-a-worker-behind-the-begin": master_dies_with_a_worker_behind_the_begin,
    "worker-behind-the-begin-is-promoted": a_worker_behind_the_begin_is_promoted,
    "worker-returns-after-two-retain-records": a_worker_returns_after_two_retain_records,
    "base-arrives-late": a_base_arrives_late,
    "worker-that-keeps-more-returns": a_worker_that_keeps_more_returns,
    "clock-of-the-master-is-wrong": the_clock_of_the_master_is_wrong,
}
