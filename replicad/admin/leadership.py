"""Plan a promotion or switchover based on the status of all nodes.

A plan tells the operator in advance which voters are reachable and which records could be lost. The final decision
rests with the candidate node: if it rejects the request, its error is shown to the operator.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from replicad.admin.status import UNKNOWN_NAME, Row, open_master, statuses_of
from replicad.errors import CommandRejected, ExitCode
from replicad.log.voters import commit_quorum


@dataclass(frozen=True, slots=True)
class Plan:
    """A planned change of master. The request must be sent to ``address``, which is None if no change is needed."""

    node: str  # the new master, or "" if not yet known
    address: str | None
    text: str


class _Voters:
    """The cluster's voters, grouped by whether they can currently vote."""

    def __init__(self, rows: Sequence[Row]) -> None:
        self.rows = [row for row in rows if row.voter]
        self.sizes: dict[str, int] = {}  # log size of each voter that can vote, by name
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
    """Plan the promotion of ``name``. Raises CommandRejected if it is not currently possible."""
    row = _row(rows, name)
    master = open_master(rows)
    if row.status is None:
        raise _rejection(f"{name} is unreachable at {row.address}: {row.error}", "start it, or promote another node")
    if master is not None and not master.is_open:
        remedy = "replicad-cli switchover" if row is master else f"replicad-cli switchover --to {name}"
        raise _rejection(
            f"{master.name} is still the master, although it is read-only; use `promote` only if the master has failed",
            remedy,
        )
    if master is not None and row is not master:
        remedy = f"replicad-cli switchover --to {name}"
        raise _rejection(f"{master.name} is still the master; use `promote` only if the master has failed", remedy)

    voters = _Voters(rows)
    # Promoting the current master is useful only when too many voters have lost their disks to form a majority.
    overrides_lost_disks = accept_data_loss and bool(voters.partial) and not voters.have_quorum
    if row is master and not overrides_lost_disks:
        return Plan(name, None, f"{name} is already the master; nothing to do")
    if accept_data_loss:
        return Plan(name, row.address, _data_loss_text(voters.rows, voters.unreachable))
    _require_electable(row, voters)
    return Plan(name, row.address, _promotion_text(name, row.status.size, voters))


def _require_electable(candidate: Row, voters: _Voters) -> None:
    """Raise CommandRejected if the candidate is recovering or too few voters are available."""
    needs = f"{candidate.name} needs the votes of {voters.quorum} of {len(voters.rows)} voters"
    can_vote = _names(voters.sizes)
    unreachable = _names(voters.unreachable)
    if voters.partial and not voters.have_quorum:
        remedy = "to continue with the remaining records, see --accept-data-loss in `replicad-cli promote --help`"
        if voters.unreachable:
            remedy = f"start one of the unreachable nodes; {remedy}"
        raise _rejection(
            f"{needs}; can vote: {can_vote}; unreachable: {unreachable}; recovering: {_names(voters.partial)}. "
            "A recovering node has a new or restored disk and may have lost acknowledged records",
            remedy,
        )
    if candidate.partial:
        raise _rejection(
            f"cannot promote {candidate.name}: it is still recovering after its disk was replaced or restored",
            f"promote one of {can_vote}",
        )
    if not voters.have_quorum:
        raise _rejection(
            f"{needs}; reachable: {can_vote}; unreachable: {unreachable}",
            "start one of the unreachable nodes, or restore connectivity to it; if they are lost permanently, see "
            "--accept-data-loss in `replicad-cli promote --help`",
        )


def _promotion_text(name: str, size: int, voters: _Voters) -> str:
    """Describe what will happen when node ``name`` is promoted by a majority. ``size`` is its log size."""
    sentences = [
        f"{name} will become the master.",
        f"Reachable voters: {_names(voters.sizes)}; required: {voters.quorum} of {len(voters.rows)}.",
    ]
    fullest = max(voters.sizes, key=lambda voter: voters.sizes[voter])
    missing = voters.sizes[fullest] - size
    if missing > 0:
        sentences.append(f"{name} has {size} records and will copy {missing} more from {fullest}.")
    else:
        sentences.append(f"{name} has {size} records; no reachable voter has more.")
    if voters.partial:
        sentences.append(f"Recovering voters, which cannot vote yet: {_names(voters.partial)}.")
    if voters.unreachable:
        sentences.append(f"Unreachable voters: {_names(voters.unreachable)}. Committed records are kept.")
        sentences.append("Records stored only on these voters will be quarantined when they rejoin.")
    return " ".join(sentences)


def _data_loss_text(voters: Sequence[Row], missing: Sequence[str]) -> str:
    """Describe which records may be lost in a promotion with ``--accept-data-loss``.

    Raises CommandRejected if any voter in the config is unreachable, because that voter might have the most records.
    """
    if missing:
        raise _rejection(
            "--accept-data-loss requires all configured voters to be reachable, "
            "because any of them may have the most records; "
            f"unreachable: {_names(missing)}",
            "start the unreachable voters; if they are lost permanently, remove them from `nodes` in the config of "
            "every remaining node, restart the remaining nodes, and run this command again",
        )
    statuses = statuses_of(voters)
    size = max(status.size for status in statuses)
    commit_size = max(status.commit_size for status in statuses)
    unsure = ""
    if commit_size < size:
        unsure = f"Offsets {commit_size} to {size - 1} are kept, but lost voters may have had other records there. "
    return (
        f"DATA CAN BE LOST. All voters in the config are reachable: {_names(voter.name for voter in voters)}. "
        f"They have {size} records. {unsure}Records from offset {size} onward that only lost voters acknowledged will "
        "be lost; their number is unknown. Never restart a lost voter with its old data, or the log will fork. "
        "Erasures can be lost too, so afterward submit any saved orders with `replicad-cli erase --orders`. "
        "If a majority of the voters recorded in the log turns out to be reachable, nothing is lost."
    )


def plan_switchover(rows: Sequence[Row], to: str) -> Plan:
    """Plan a switchover to the node named by ``to``.

    If ``to`` is empty, the choice of successor is left to the master, and the plan shows the master's current
    preference.
    """
    master = open_master(rows)
    chosen = _row(rows, to) if to else None
    if master is None or master.status is None:
        raise _rejection("cannot switch over: no master is accepting posts", f"replicad-cli promote {to or 'NODE'}")
    if chosen is master:
        return Plan(to, None, f"{to} is already the master; nothing to do")
    if chosen is None and not master.status.successor:  # try anyway; if no worker is ready, the master reports why
        return Plan("", master.address, f"switchover from {master.name} to a worker of its choice, if one is ready")
    chosen = chosen or _row(rows, master.status.successor)
    lag = f"{chosen.lag} records behind" if chosen.lag else "in sync"
    return Plan(chosen.name, master.address, f"switchover from {master.name} to {chosen.name}, which is {lag}")


def _row(rows: Sequence[Row], name: str) -> Row:
    """Return the row for the named node. Raises CommandRejected if there is no such node."""
    for row in rows:
        if row.name == name:
            return row
    names = _names([row.name for row in rows if row.name != UNKNOWN_NAME])
    raise CommandRejected(f"{name!r} is not a node of this cluster; nodes: {names}", exit_code=ExitCode.USAGE)


def _names(names: Iterable[str]) -> str:
    return ", ".join(names) or "none"


def _rejection(text: str, remedy: str) -> CommandRejected:
    return CommandRejected(text, remedy=remedy)
