"""Determine which nodes are in sync and which are safe to restart or remove, for ``replicad-cli status``."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from replicad.admin.status import Row, StatusFetcher, open_master, reaches_size
from replicad.log.voters import commit_quorum

CATCH_UP_S = 0.5  # workers always lag slightly under load, but catch up within this time


@dataclass(frozen=True, slots=True)
class Maintenance:
    """A cluster's voters, active master ("" if none), in-sync nodes and unreachable nodes."""

    voters: frozenset[str]
    master: str
    in_sync: frozenset[str]
    unreachable: frozenset[str]

    def can_restart(self, node: str) -> bool:
        """Return whether it is safe to restart ``node``.

        An in-sync voting worker can be restarted only if a majority of voters remains in sync without it. For the
        master, it is enough that a majority will be in sync after the restart. If there is no in-sync master, no
        running worker is safe to restart.
        """
        if self.master not in self.in_sync:
            return node == self.master or node in self.unreachable
        if node not in self.voters & self.in_sync:
            return True  # it does not currently count toward the majority
        remaining = len(self.voters & self.in_sync)
        if node != self.master:
            remaining -= 1
        return remaining >= commit_quorum(len(self.voters))

    def can_remove(self, node: str) -> bool:
        """Return whether a majority of voters is in sync both with and without ``node``.

        A membership change requires both majorities; see docs/internals/adr/0023.
        """
        lists = (self.voters, self.voters - {node})
        has_majorities = all(len(voters & self.in_sync) >= commit_quorum(len(voters)) for voters in lists)
        return self.master in self.in_sync and has_majorities


async def maintenance_of(fetch_status: StatusFetcher, rows: Sequence[Row]) -> Maintenance:
    """Determine which nodes are in sync.

    A node is in sync if it is healthy, is not recovering, and has reached the log size that the master reported.

    Args:
        fetch_status: Fetches a node's status. Lagging nodes are polled for up to CATCH_UP_S.
        rows: The status rows of all nodes.
    """
    master = open_master(rows)
    size = master.status.size if master and master.status else 0

    async def is_in_sync(row: Row) -> bool:
        if row.status is None or row.health != "HEALTHY" or row.partial:
            return False
        return row.status.size >= size or await reaches_size(fetch_status, row.address, size, within_s=CATCH_UP_S)

    are_in_sync = await asyncio.gather(*map(is_in_sync, rows))
    return Maintenance(
        voters=frozenset(row.name for row in rows if row.voter),
        master=master.name if master else "",
        in_sync=frozenset(row.name for row, in_sync in zip(rows, are_in_sync, strict=True) if in_sync),
        unreachable=frozenset(row.name for row in rows if row.status is None),
    )
