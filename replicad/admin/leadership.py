"""Plan a promotion or a switchover from a survey of the cluster.

A *promotion* replaces a failed master, and needs the votes of a majority. In a *switchover*, a running master hands its
role over. A *partial* node has a new or restored disk, and cannot vote until it is in sync.

Whether a node may become the master is that node's decision, and its refusal is shown. The plan adds what no single
node knows and the operator must see before anything changes: which voters answer, and what can be lost.

A *row* is what is known about one node after all nodes were asked for their status. The *quarantine* keeps the records
that a node must remove from its log because the new master lacks them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from replicad.admin.status import UNKNOWN_NAME, Row, open_master, statuses_of
from replicad.errors import CommandRejected, ExitCode
from replicad.log.voters import commit_quorum


@dataclass(frozen=True, slots=True)
class Plan:
    """What will happen. ``address`` is that of the node to ask; None if there is nothing to do."""

    node: str  # the next master; "" if it is not known yet
    address: str | None
    text: str


class _Voters:
    """The voters of a survey, grouped by whether they can vote now."""

    def __init__(self, rows: Sequence[Row]) -> None:
        self.rows = [row for row in rows if row.voter]
        self.sizes: dict[str, int] = {}  # by name: the number of records of each voter that can vote
        self.partial: list[str] = []
        self.unreachable: list[str] = []
        for row in self.rows:
            if row.status is None:
                self.unreachable.append(row.name)
            elif row.partial:
                self.partial.append(row.name)
            else:
                self.sizes[row.name] = row.status.size
        self.quorum = commit_quorum(len(self.rows))
        self.have_quorum = len(self.sizes) >= self.quorum


def plan_promotion(rows: Sequence[Row], name: str, *, accept_data_loss: bool = False) -> Plan:
    """Return the plan to make ``name`` the master. Raises CommandRejected if that is not possible now."""
    row = _row(rows, name)
    master = open_master(rows)
    if row.status is None:
        raise _refused(f"{name} does not answer at {row.address}: {row.error}", "start it, or promote another node")
    if master is not None and not master.is_open:
        remedy = "replicad-cli switchover" if row is master else f"replicad-cli switchover --to {name}"
        raise _refused(f"{master.name} is the master and read-only; promote is for a failed master", remedy)
    if master is not None and row is not master:
        remedy = f"replicad-cli switchover --to {name}"
        raise _refused(f"{master.name} is still the master; promote is for a failed master", remedy)

    voters = _Voters(rows)
    # The master itself is promoted only to continue after so many voters have lost their disks that it has no quorum.
    overrides_lost_disks = accept_data_loss and bool(voters.partial) and not voters.have_quorum
    if row is master and not overrides_lost_disks:
        return Plan(name, None, f"{name} is already the master; nothing to do")
    if accept_data_loss:
        return Plan(name, row.address, _data_loss_text(voters.rows, voters.unreachable))
    _require_electable(row, voters)
    return Plan(name, row.address, _promotion_text(name, row.status.size, voters))


def _require_electable(candidate: Row, voters: _Voters) -> None:
    """Raise CommandRejected if the candidate is partial, or too few voters can vote."""
    needs = f"{candidate.name} needs the votes of {voters.quorum} of {len(voters.rows)} voters"
    can_vote = _names(voters.sizes)
    unreachable = _names(voters.unreachable)
    if voters.partial and not voters.have_quorum:
        remedy = "to continue with the records that are left, see --accept-data-loss in replicad-cli promote --help"
        if voters.unreachable:
            remedy = f"start one of the unreachable nodes; {remedy}"
        raise _refused(
            f"{needs}; can vote: {can_vote}; unreachable: {unreachable}; partial: {_names(voters.partial)}. "
            "A partial node has a new or restored disk, and may have lost acknowledged records",
            remedy,
        )
    if candidate.partial:
        raise _refused(f"{candidate.name} is partial: it has a new or restored disk", f"promote one of {can_vote}")
    if not voters.have_quorum:
        raise _refused(
            f"{needs}; reachable: {can_vote}; unreachable: {unreachable}",
            "start one of the unreachable nodes, or repair its network; if they are lost permanently, see "
            "--accept-data-loss in replicad-cli promote --help",
        )


def _promotion_text(name: str, size: int, voters: _Voters) -> str:
    """Return what happens if a quorum promotes the node ``name``, which has ``size`` records."""
    sentences = [
        f"{name} becomes the master.",
        f"Reachable voters: {_names(voters.sizes)}; required: {voters.quorum} of {len(voters.rows)}.",
    ]
    fullest = max(voters.sizes, key=lambda voter: voters.sizes[voter])
    lacking = voters.sizes[fullest] - size
    if lacking > 0:
        sentences.append(f"{name} has {size} records and copies {lacking} more from {fullest}.")
    else:
        sentences.append(f"{name} has {size} records; no reachable voter has more.")
    if voters.partial:
        sentences.append(f"Partial voters, which do not count: {_names(voters.partial)}.")
    if voters.unreachable:
        sentences.append(f"Unreachable voters: {_names(voters.unreachable)}. Committed records are kept.")
        sentences.append("Records that only these voters have go to their quarantine when they return.")
    return " ".join(sentences)


def _data_loss_text(voters: Sequence[Row], missing: Sequence[str]) -> str:
    """Return what can be lost without a quorum. Raises CommandRejected if a voter does not answer."""
    if missing:
        raise _refused(
            "--accept-data-loss requires all voters in the config, because any of them may have the most records; "
            f"unreachable: {_names(missing)}",
            "start them; if they are lost permanently, remove them from `nodes` in the config of every remaining node, "
            "restart the remaining nodes, and run this command again",
        )
    statuses = statuses_of(voters)
    size = max(status.size for status in statuses)
    commit_size = max(status.commit_size for status in statuses)
    unsure = ""
    if commit_size < size:
        unsure = f"Offsets {commit_size} to {size - 1} are kept, but lost voters may have had other records there. "
    return (
        f"DATA CAN BE LOST. All voters in the config are reachable: {_names(voter.name for voter in voters)}. "
        f"They have {size} records. {unsure}Records from offset {size} on that only lost voters acknowledged are lost; "
        "their number is unknown. Never start a lost voter with its old data again: there would be two different logs. "
        "If a quorum of the voters recorded in the log is reachable after all, nothing is lost."
    )


def plan_switchover(rows: Sequence[Row], to: str) -> Plan:
    """Return the plan to make ``to`` the master. With "", the master chooses; the plan shows its current choice."""
    master = open_master(rows)
    chosen = _row(rows, to) if to else None
    if master is None or master.status is None:
        raise _refused("no master accepts posts", f"replicad-cli promote {to or 'NODE'}")
    if chosen is master:
        return Plan(to, None, f"{to} is already the master; nothing to do")
    if chosen is None and not master.status.successor:  # ask anyway: if still no worker is ready, it says why
        return Plan("", master.address, f"switchover from {master.name} to the worker that it chooses, if one is ready")
    chosen = chosen or _row(rows, master.status.successor)
    lag = f"{chosen.lag} records behind" if chosen.lag else "in sync"
    return Plan(chosen.name, master.address, f"switchover from {master.name} to {chosen.name}, which is {lag}")


def _row(rows: Sequence[Row], name: str) -> Row:
    """Return the row of the node that the operator has named. Raises CommandRejected."""
    for row in rows:
        if row.name == name:
            return row
    names = _names([row.name for row in rows if row.name != UNKNOWN_NAME])
    raise CommandRejected(f"{name!r} is not a node of this cluster; nodes: {names}", exit_code=ExitCode.USAGE)


def _names(names: Iterable[str]) -> str:
    return ", ".join(names) or "none"


def _refused(text: str, remedy: str) -> CommandRejected:
    return CommandRejected(text, remedy=remedy)
