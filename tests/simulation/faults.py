"""Inject faults at random times, at the rates set by the run's profile."""

from __future__ import annotations

from collections.abc import Callable

from tests.simulation.cluster import Cluster
from tests.simulation.profile import NEVER
from tests.simulation.snapshots import Snapshot

SNAPSHOT_EVERY_S = 0.1
RESTORE_EVERY_S = 0.2  # most attempts find no eligible snapshot


class Storm:
    """Injects random faults until :meth:`end` is called."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._world = cluster, cluster.world
        self._over = False
        profile = cluster.profile
        self._every(profile.crash_every_s, self._crash)
        self._every(profile.break_every_s, self._break_stream)
        self._every(profile.stall_every_s, self._stall)
        self._every(profile.full_every_s, self._fill_disk)
        self._every(profile.pause_every_s, self._pause)
        self._every(profile.degrade_every_s, self._degrade)
        self._every(profile.jump_every_s, self._jump)
        self._every(profile.lose_every_s, lambda: cluster.lose_disk(cluster.nodes[self._any_name()]))
        self._every(profile.rotate_every_s, cluster.keys.rotate)
        self._every(profile.change_every_s, cluster.members.change)
        self._every(profile.move_every_s if profile.nodes > 1 else NEVER, self._move)
        self._snapshots: list[Snapshot] = []
        if profile.has_rollbacks:
            self._every(SNAPSHOT_EVERY_S, self._take_snapshot)
            self._every(RESTORE_EVERY_S, self._restore)

    def end(self) -> None:
        self._over = True

    def _every(self, mean_s: float, fault: Callable[[], None]) -> None:
        def strike() -> None:
            if not self._over:
                fault()
                self._world.after(self._world.around(mean_s), strike)

        if mean_s != NEVER:
            self._world.after(self._world.around(mean_s), strike)

    def _any_name(self) -> str:
        return self._world.rng.choice(list(self._cluster.nodes))

    def _crash(self) -> None:
        """Crash one node, or all nodes as in a power failure. Each restarts after a random delay."""
        victims = list(self._cluster.nodes) if self._world.chance(0.1) else [self._any_name()]
        for name in victims:
            self._cluster.nodes[name].crash()
            self._world.after(self._world.around(0.15), self._restart, name)

    def _restart(self, name: str) -> None:
        if not self._over:
            self._cluster.start(name)

    def _take_snapshot(self) -> None:
        node = self._cluster.nodes[self._any_name()]
        membership = node.storage.store.load().membership
        if not (membership.partial or membership.bootstrap):
            self._snapshots.append(Snapshot(node))

    def _restore(self) -> None:
        """Roll back one node. All peers must be able to detect this, since any majority may hold the next election."""
        cluster = self._cluster
        witnessed = [
            snapshot
            for snapshot in self._snapshots
            if all(snapshot.has_witness(node) for node in cluster.nodes.values() if node is not snapshot.node)
        ]
        if witnessed and cluster.is_whole:
            snapshot = self._world.rng.choice(witnessed)
            cluster.restore(snapshot)
            self._world.after(self._world.around(0.05), self._restart, snapshot.node.name)

    def _break_stream(self) -> None:
        streams = list(self._cluster.network.streams.values())
        if streams:
            stream = self._world.rng.choice(streams)
            self._world.log("fault", "BREAKS", stream.id, "to", stream.worker.name)
            stream.lose("connection reset")

    def _stall(self) -> None:
        """Stall traffic between two nodes in one or both directions, or isolate a node completely."""
        world, network = self._world, self._cluster.network
        one, other = self._any_name(), self._any_name()
        duration_s = world.around(0.3)
        world.log("fault", "STALLS", one, "and", other, "for", duration_s)
        network.stall(one, other, duration_s)
        if world.chance(0.5):
            network.stall(other, one, duration_s)
        if world.chance(0.2):
            for name in self._cluster.nodes:
                network.stall(one, name, duration_s)
                network.stall(name, one, duration_s)

    def _fill_disk(self) -> None:
        name, duration_s = self._any_name(), self._world.around(0.2)
        self._world.log("fault", "FILLS the disk of", name, "for", duration_s)
        self._cluster.nodes[name].fill_disk(duration_s)

    def _degrade(self) -> None:
        """Slow down a node's disk, or degrade its links in one direction. The master is the most likely target."""
        world, cluster, duration_s = self._world, self._cluster, self._world.between(0.5, 2.5)
        name = cluster.master.name if cluster.master and world.chance(0.6) else self._any_name()
        kind = world.rng.choice(("slow disk", "firewall", "narrow links"))
        world.log("fault", "DEGRADES", name, "by a", kind, "for", duration_s)
        if kind == "slow disk":
            storage = cluster.nodes[name].storage
            storage.slow_s = world.between(0.1, 0.9)
            world.after(duration_s, setattr, storage, "slow_s", 0.0)
            return
        is_inbound = world.chance(0.6)
        others = [other for other in cluster.nodes if other != name and world.chance(0.85)]
        pairs = {(other, name) if is_inbound else (name, other) for other in others}
        links = cluster.network.firewalled if kind == "firewall" else cluster.network.narrow
        links |= pairs
        world.after(duration_s, links.difference_update, pairs)

    def _pause(self) -> None:
        self._cluster.nodes[self._any_name()].pause(self._world.around(0.3))

    def _jump(self) -> None:
        node = self._cluster.nodes[self._any_name()]
        node.skew_ms = self._world.rng.randint(-10_000, 10_000)
        node.storage.had_wrong_clock = True

    def _move(self) -> None:
        members = self._cluster.members
        others = [name for name in members.wanted if name != self._cluster.appointed]
        if self._cluster.profile.changes_nodes:
            others = [name for name in others if members.may_be_master(name)]
        if not others:
            return
        name, by_the_old = self._world.rng.choice(others), self._world.chance(0.4)
        old = self._cluster.master
        if not by_the_old and old is not None and self._world.chance(0.7):
            duration_s = self._world.around(0.3)  # the outage that prompts the promotion
            for one, other in ((old.name, name), (name, old.name)):
                self._cluster.network.stall(one, other, duration_s)
        self._cluster.move_master(name, by_the_old=by_the_old)
        left = [node.name for node in self._cluster.running if node.is_master and node.name != self._cluster.appointed]
        for name in left:
            self._world.after(self._world.around(0.3), self._remember, name)

    def _remember(self, name: str) -> None:
        """Restart a former master that has not noticed its replacement, as an operator eventually would."""
        if name != self._cluster.appointed and self._cluster.nodes[name].is_master and not self._over:
            self._cluster.restart(name)
