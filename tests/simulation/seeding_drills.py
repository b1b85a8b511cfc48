"""Drills for nodes that were seeded with ``restore --join``."""

from __future__ import annotations

from collections.abc import Callable

from replicad.core.effects import Promote
from tests.simulation.backups import back_up
from tests.simulation.cluster import FAILOVER_S
from tests.simulation.drills import Drill
from tests.simulation.retention_drills import DROPPED_S
from tests.support.memory_store import MemoryStore


def _backup(drill: Drill) -> MemoryStore:
    drill.wait(FAILOVER_S)
    backup = back_up(drill.master)
    assert backup is not None
    return backup


def seeded_in_the_current_epoch(drill: Drill) -> None:
    """A node whose backup ends in the current epoch must follow the master without forcing an election."""
    drill.cluster.lose_disk(drill.workers[0], _backup(drill))
    drill.expect_same_master()


def seeded_majority(drill: Drill) -> None:
    """Every node that had the latest records is seeded from an older backup. Nobody may become master."""
    backup = _backup(drill)
    stale = drill.workers[: drill.spare]
    seeded = [drill.master, *drill.workers[drill.spare :]]
    for node in stale:
        node.crash()
    drill.wait(FAILOVER_S)
    for node in seeded:
        drill.cluster.lose_disk(node, backup)
    for node in stale:
        drill.cluster.start(node.name)
    drill.expect_no_master()
    for node in (stale[0], drill.master):
        node.happen(Promote())
        drill.expect_no_master()


def seeded_below_the_begin(drill: Drill) -> None:
    """Retention overtakes a backup that has its own log base. The run's final checks require the node to recover."""
    drill.wait(DROPPED_S, lambda: drill.master.storage.store.begin > 0)
    backup = _backup(drill)
    size = backup.load().size
    if not drill.wait(DROPPED_S, lambda: all(node.storage.store.begin > size for node in drill.cluster.running)):
        drill.fail(30, f"a node still has offset {size} after {DROPPED_S} s")
    drill.cluster.lose_disk(drill.workers[0], backup)
    drill.expect_same_master()


SEEDING_DRILLS: dict[str, Callable[[Drill], None]] = {
    "seeded-in-the-current-epoch": seeded_in_the_current_epoch,
    "seeded-majority": seeded_majority,
    "seeded-below-the-begin": seeded_below_the_begin,
}
