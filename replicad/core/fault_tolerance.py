"""Compute how many failures a cluster tolerates if one of them is the master. Used by the master and ``status``.

Once the master fails, the workers must elect a new one. A *candidate* is a ready worker that would campaign, and its
*reach* is the number of ready voters it can connect to, including itself but excluding the master. The calculation
assumes the worst case, in which each further failure removes the best remaining candidate and reduces the reach of all
others by one. With several broken links, the result can therefore be an underestimate.

This holds only if all voters agree on the settings in FAILOVER_GROUPS. Otherwise the winner may require different votes
or more nodes than the current master, or its peers may be missing its key, so the fault tolerance is zero.
"""

from __future__ import annotations

from collections.abc import Iterable

#: The setting groups (:mod:`replicad.config.digests`) that determine who is elected and whether posts commit.
FAILOVER_GROUPS = ("nodes", "public keys", "failover", "min_nodes", "write_concern")


def survivable_failures(reaches: Iterable[int], *, quorum: int, needed: int) -> int:
    """Return how many voters may fail, including the master.

    Args:
        reaches: The reach of each candidate.
        quorum: The number of voters required to elect a master.
        needed: The number of voters required by a default post; at least ``quorum``.
    """
    electable = sorted((reach for reach in reaches if reach >= quorum), reverse=True)
    failures = 0
    for failed_workers, best_reach in enumerate(electable):
        # If posts require more voters than an election does, the winner may reach too few voters to accept posts.
        winner_reach = electable[-1] if needed > quorum else best_reach
        if winner_reach - failed_workers < needed:
            break
        failures += 1
    return failures
