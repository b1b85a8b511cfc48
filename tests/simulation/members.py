"""Simulated membership changes, tracking both the operator's config and the version that each node has loaded.

The operator adds, removes and swaps voters and non-voters, several at a time and sometimes before the previous change
has taken effect.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster

MOST_CHANGES = 12  # stays below the limit on prior voter lists per epoch, which is tested separately
AT_ONCE = 3
READ_S = 0.1  # mean delay until a node is restarted with the new config

Votes = dict[str, bool]  # whether each node in a config is a voter


class Members:
    """The configured nodes and voters.

    A process uses the config that it loaded at startup. The appointed master is always a voter.
    """

    def __init__(self, cluster: Cluster, names: list[str], voters: int) -> None:
        self._cluster, self._world = cluster, cluster.world
        self._names = names  # all hosts, whether configured or not
        self.wanted: Votes = dict.fromkeys(names[:voters], True)
        self._read: dict[str, Votes] = {}
        self._changes = 0

    @property
    def voters(self) -> list[str]:
        """Return the voters in the operator's current config."""
        return [name for name, votes in self.wanted.items() if votes]

    def read(self, name: str) -> None:
        """Load the current config for a starting node. A node that has been removed keeps its old config."""
        if name in self.wanted:
            self._read[name] = dict(self.wanted)

    def knows(self, name: str) -> Votes:
        """Return the node's config, which is empty if the node has never been a member."""
        return self._read.get(name) or (self.wanted if name in self.wanted else {})

    def is_stale(self, name: str) -> bool:
        """Return whether a restart would change the node's config."""
        return name in self.wanted and self.knows(name) != self.wanted

    def change(self) -> None:
        """Make random config changes and restart some of the nodes, usually including the master."""
        world, cluster = self._world, self._cluster
        others = [name for name in self._names if name != cluster.appointed]
        if self._changes >= MOST_CHANGES or not others or not cluster.checker.committed.size:
            return  # the initial voter list must take effect before it can be changed
        self._changes += 1
        for name in world.rng.sample(others, min(len(others), world.rng.randint(1, AT_ONCE))):
            self._put(name, world.rng.choice((True, True, False, None)))
        world.log("operator", "WANTS", dict(self.wanted))
        for name in self._names:
            if world.chance(0.8 if name == cluster.appointed else 0.5):
                world.after(world.around(READ_S), self._restart, name)

    def include_all(self) -> None:
        """Add all nodes to the config, as an operator does after an error about missing nodes."""
        for name in self._names:
            self._put(name, self.wanted.get(name, False))
        self._world.log("operator", "WANTS", dict(self.wanted))

    def appoint(self, name: str) -> None:
        """Make the node a voter so that it can become master."""
        self._put(name, True)

    def may_be_master(self, name: str) -> bool:
        """Return whether the node may be promoted. A node with an empty log may not, since it has no voter list."""
        first = self._cluster.checker.committed.at(0)
        log = self._cluster.checker.logs.get(name)
        return first is not None and log is not None and not log.partial and log.at(0) == first

    def _put(self, name: str, vote: bool | None) -> None:
        """Add or update a node, keeping the config in name order. If ``vote`` is None, remove the node."""
        votes = self.wanted | {name: vote}
        self.wanted = {each: votes[each] or False for each in self._names if votes.get(each) is not None}

    def _restart(self, name: str) -> None:
        if not self._cluster.calm:
            self._cluster.restart(name)
