"""Count the failures that a cluster survives if the master is among them. The master and ``status`` both use this.

The workers must then elect one of themselves. A *candidate* is a ready worker that would campaign. Its *reach* is the
number of ready voters that it can call, itself included and the master not. In the worst case, each further failure
removes the best candidate that is left, and lowers the reach of all others by one. The count assumes that, so with
several broken links it can be too low.

All this holds only if the voters have the same FAILOVER_GROUPS. Otherwise the winner may need other votes or more nodes
than this master, or the others may lack its key. No voter is spare then.
"""

from __future__ import annotations

from collections.abc import Iterable

#: The groups of settings (:mod:`replicad.config.digests`) that decide who is elected, and whether its posts commit.
FAILOVER_GROUPS = ("nodes", "public keys", "failover", "min_nodes", "write_concern")


def survivable_failures(reaches: Iterable[int], *, quorum: int, needed: int) -> int:
    """Return how many voters may fail, the master included.

    Args:
        reaches: The reach of each candidate.
        quorum: The number of voters that elect a master.
        needed: The number of voters that a default post needs; at least ``quorum``.
    """
    electable = sorted((reach for reach in reaches if reach >= quorum), reverse=True)
    failures = 0
    for failed_workers, best_reach in enumerate(electable):
        # If posts need more voters than an election, a candidate that reaches too few of them can win it.
        winner_reach = electable[-1] if needed > quorum else best_reach
        if winner_reach - failed_workers < needed:
            break
        failures += 1
    return failures
