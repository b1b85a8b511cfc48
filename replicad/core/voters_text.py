"""Status messages for a cluster with no active master: which voters are missing and what to do.

A new master needs a majority of its configured voters. After a membership change, it also needs a majority of every
earlier voter list that may still be in force (:mod:`replicad.log.voters`). Recovering voters do not count.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Literal

from replicad.core.settings import CoreSettings
from replicad.log.voters import MAX_PRIOR, VoterList, commit_quorum, has_majority

Need = Literal["respond", "promise", "store"]  # what the voters must do next
_VERBS = {"respond": "respond", "promise": "promise the new epoch", "store": "store the epoch's first record"}


def no_log(silent: Collection[str]) -> str:
    """Return the status message to show when no reachable node has a log.

    ``silent`` lists the voters that have not responded and therefore might still have a log.
    """
    if silent:
        return f"no reachable node has a log: start {', '.join(silent)} with this node listed under `nodes`"
    return (
        "no reachable node has a log: check that the disks are mounted; for a new cluster only, stop the node with "
        "`role: master`, run `replicad-cli init` there, and start it again"
    )


def not_listed(nodes: Collection[str]) -> str:
    """Return a status message saying that these peers do not list this node in their configs yet."""
    return f"{', '.join(sorted(nodes))} {'does' if len(nodes) == 1 else 'do'} not list this node yet"


def waived(lists: Collection[VoterList], *, size: int, commit_size: int) -> str:
    """Return the --accept-data-loss log message, which states the offsets at which records may be lost."""
    others = "; ".join(", ".join(voters) for voters in lists)
    unsure = f"they may have different records at offsets {commit_size} to {size - 1}; " if commit_size < size else ""
    return (
        f"data loss accepted: starting this epoch without a majority of the voters {others}: {unsure}records that they "
        f"acknowledged from offset {size} onward are lost; do not start removed voters with their old data"
    )


def shortfall(
    settings: CoreSettings, lists: Collection[VoterList], need: Need, *, have: Collection[str], partial: Collection[str]
) -> str:
    """Describe the missing voters, or return "" if the nodes in ``have`` form a majority of every voter list.

    If the configured voter list has no majority, the message normally omits earlier voter lists, because a missing
    voter's log may show that those lists are obsolete. However, if the configured list falls short only because some
    voters are recovering, the message describes the earlier lists instead, because the operator must bring their voters
    back.
    """
    configured = settings.voter_list
    without_majority = [voters for voters in lists if not has_majority(voters, have)]
    if configured in without_majority:
        others = [voters for voters in without_majority if voters != configured]
        partial_would_suffice = has_majority(configured, {*have, *partial})
        without_majority = others if others and partial_would_suffice else [configured]
    return "; ".join(_list_shortfall(settings, voters, need, have=have, partial=partial) for voters in without_majority)


def _list_shortfall(
    settings: CoreSettings, voters: VoterList, need: Need, *, have: Collection[str], partial: Collection[str]
) -> str:
    """Describe a voter list that has no majority, adding a remedy if waiting will not help."""
    quorum = commit_quorum(len(voters))
    nodes = {settings.node, *settings.workers}
    pending = [name for name in voters if name in nodes and name not in have and name not in partial]
    new = [name for name in voters if name in partial]
    removed = [name for name in voters if name not in nodes]

    if voters == settings.voter_list:
        parts = [f"{quorum} of {len(voters)} voters must {_VERBS[need]}"]
    else:
        parts = [f"the voter list {', '.join(voters)} may still be in force, so {quorum} of them must {_VERBS[need]}"]
    if pending:
        parts.append(f"waiting for {', '.join(pending)}")
    if new:
        parts.append(f"unable to vote because of a new or restored disk: {', '.join(new)}")
        if len(voters) - len(new) < quorum:
            parts.append("if the old data is lost, see --accept-data-loss in `replicad-cli promote --help`")
    if removed:
        parts.append(f"missing from `nodes` in this config: {', '.join(removed)}")
        still_listed = len(voters) - len(removed)
        missing = quorum - still_listed
        if missing > 0:
            names = f"{missing} of them" if missing < len(removed) else ", ".join(removed)
            parts.append(f"add {names} back to `nodes` with `voter: false` and restart")
            parts.append("remove them once a master is active")
    return "; ".join(parts)


def too_many(lists: Collection[VoterList]) -> str:
    """Return the error message to show when too many voter lists are in force to fit in an epoch record."""
    return (
        f"{len(lists)} voter lists may still be in force, but at most {MAX_PRIOR} are allowed besides the "
        "configured one: restore `nodes` from an earlier config and restart"
    )
