"""Simulated backups, and the disks that ``restore --join`` creates from them."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

from replicad.log.base import retention_record_id
from replicad.log.state import seeded_promise
from tests.support.memory_store import MemoryStore

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.node import Node

BACKUP_EVERY_S = 0.1
SEEDED_SHARE = 0.5  # fraction of lost disks that are seeded


class Backups:
    """Backs up random nodes. No backup is ever discarded, so retention may overtake one before it is used."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._rng = Random(f"backups {cluster.world.seed}")
        self._backups: list[MemoryStore] = []

    def take_regularly(self) -> None:
        cluster = self._cluster
        if cluster.calm:
            return
        if backup := back_up(self._rng.choice(list(cluster.nodes.values()))):
            self._backups.append(backup)
        cluster.world.after(BACKUP_EVERY_S, self.take_regularly)

    def choose(self) -> MemoryStore | None:
        """Return a backup of any age for a node that has lost its disk, or None to leave the disk empty."""
        if self._backups and self._rng.random() < SEEDED_SHARE:
            return self._rng.choice(self._backups)
        return None


def back_up(node: Node) -> MemoryStore | None:
    """Copy a node's committed records, unless there are none or they lack the log base's retention record."""
    store = node.storage.store.copy()
    size = store.load().commit_size
    if not size:
        return None
    store.truncate(size)
    store.sweep()
    store.sweep_ids("")
    if store.begin and not store.find_ids([retention_record_id(store.begin)]):
        return None
    return store


def seeded_store(backup: MemoryStore, node: str) -> MemoryStore:
    """Return the store that ``restore --join`` installs on ``node``."""
    log = backup.load()
    [last] = backup.read(log.size - 1, max_bytes=1)
    promise = seeded_promise(node, log_id=log.membership.log_id, last_batch=last)
    store = backup.copy()
    store.forget_node()
    store.set_promise(promise.epoch, promise.master, promise.membership)
    return store
