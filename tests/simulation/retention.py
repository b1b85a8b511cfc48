"""A simulated counterpart of replicad.server.services.retention.retainer that applies the same retention rules."""

from __future__ import annotations

from typing import TYPE_CHECKING

from replicad.core.effects import Expired, State
from replicad.core.master import Master
from replicad.core.worker import Worker
from replicad.server.services.retention import expiry as retention
from replicad.server.services.retention.expiry import Mark
from tests.simulation.disk import DropWrite
from tests.simulation.history import Attempt

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.node import Node

LONGER = 5  # some nodes multiply the retention period by this factor
STEP_S = 0.06  # mean interval between a node's retention passes


class Retention:
    """Runs each node's retention steps (mark, propose, delete and sweep) at random times."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._world, self._checker = cluster, cluster.world, cluster.checker
        self._expired: dict[str, tuple[int, int]] = {}  # ``Node.life`` and the latest expired size, by node
        for node in cluster.nodes.values():
            is_longer = not cluster.profile.drill and self._world.chance(0.2)
            node.keep_s = cluster.profile.keep_s * (LONGER if is_longer else 1)
            self._look(node)

    def _look(self, node: Node) -> None:
        self._world.after(self._world.around(STEP_S), self._look, node)
        if node.machine is None or node.disk is None or node.still:
            return
        node.show_commit(lambda _: None)
        store, expired = node.storage.store, self._expire(node)
        if base := retention.base_to_drop(store, expired, size=node.commit_on_disk):
            node.disk.write(DropWrite(base, node.keep_s))
        if self._world.chance(0.3):
            store.sweep()
        if self._world.chance(0.1):
            store.sweep_ids("")
        if isinstance(master := node.machine, Master) and master.state is State.OPEN and not self._cluster.calm:
            self._propose(node, master)

    def _expire(self, node: Node) -> int:
        storage, machine, now = node.storage, node.running, Mark(node.wall_ms, node.commit_on_disk)
        is_first = self._expired.get(node.name, (0, 0))[0] != node.life
        marks = [each for each in storage.marks if each.size >= storage.store.begin]
        if marks and is_first:
            marks = retention.with_mark(marks, Mark(storage.written_ms, now.size), begin=storage.store.begin)
        is_in_sync = machine.is_in_sync(self._world.now) if isinstance(machine, Worker) else machine.has_majority
        if marks or is_in_sync:
            storage.marks = marks = retention.with_mark(marks, now, begin=storage.store.begin)
            storage.first_mark = min(storage.first_mark, now.size or storage.first_mark)
        expired = retention.expired_size(storage.store, marks, now=now, keep_ms=round(node.keep_s * 1000))
        self._expired[node.name] = node.life, expired
        node.happen(Expired(expired))
        return expired

    def _propose(self, node: Node, master: Master) -> None:
        nodes, network = self._cluster.nodes, self._cluster.network
        sizes = {
            name: size
            for name, (life, size) in self._expired.items()
            if life == nodes[name].life and network.reachable(node.name, name)
        }
        allowed = retention.majority_size(sizes, master.settings.voter_list)
        if master.log.history and (
            retain := retention.next_retain(node.storage.store, allowed, size=node.commit_on_disk)
        ):
            if (
                2 * sum(sizes.get(name, 0) >= retain.begin for name in master.settings.voter_list)
                <= master.settings.voters
            ):
                self._checker.fail(
                    31, f"{node.name} proposes to drop {retain.begin} records, and the voters allow {sizes}"
                )
            messages = retain.message()
            message = self._cluster.history.message((messages.ids[0], messages.payloads[0], messages.headers[0]))
            node.submit(Attempt([message], master.settings.commit_quorum, self._world.now + 0.5), lambda _: None)
