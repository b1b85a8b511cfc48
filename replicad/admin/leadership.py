"""Plan a promotion or a switchover from a survey of the cluster.

Whether a node may become the master is that node's decision, and its refusal is shown. The plan adds what no single
node knows and the operator must see before anything changes: which voters answer, and what can be lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from replicad.admin.status import Row, open_master
from replicad.errors import CommandRefused, ExitCode
from replicad.log.voters import commit_quorum


@dataclass(frozen=True, slots=True)
class Plan:
    """What will happen. ``address`` is that of the node to ask; None if there is nothing to do."""

    node: str  # the next master; "" if it is not known yet
    address: str | None
    text: str


def plan_promotion(rows: Sequence[Row], name: str, *, accept_data_loss: bool = False) -> Plan:
    """Return the plan to make ``name`` the master. Raises CommandRefused if that is not possible now."""
    row, master = _row(rows, name), open_master(rows)
    if row.own is None:
        raise _refused(f"{name} does not answer at {row.address}: {row.error}", "start it, or promote another node")
    voters = [each for each in rows if each.voter]
    sizes = {each.name: each.own.size for each in voters if each.own is not None and not each.partial}
    partial = [each.name for each in voters if each.own is not None and each.partial]
    missing = [each.name for each in voters if each.own is None]
    needed = commit_quorum(len(voters))
    if master is not None and not master.is_open:
        remedy = "replicad-cli switchover" + ("" if row is master else f" --to {name}")
        raise _refused(f"{master.name} is the master and read-only; promote is for a failed master", remedy)
    if master is not None and row is not master:
        remedy = f"replicad-cli switchover --to {name}"
        raise _refused(f"{master.name} is still the master; promote is for a failed master", remedy)
    if row is master and not (accept_data_loss and partial and len(sizes) < needed):
        return Plan(name, None, f"{name} is already the master; nothing to do")
    if accept_data_loss:
        return Plan(name, row.address, _data_loss_text(voters, missing))
    if partial and len(sizes) < needed:
        raise _refused(
            f"{name} needs the votes of {needed} of {len(voters)} voters; can vote: {_names(sizes)}; unreachable: "
            f"{_names(missing)}; partial: {_names(partial)}. A partial node started with an empty disk, and may have "
            "lost acknowledged records",
            ("start one of the unreachable nodes; " if missing else "")
            + "to continue with the records that are left, see --accept-data-loss in replicad-cli promote --help",
        )
    if row.partial:
        raise _refused(f"{name} is partial: it started with an empty disk", f"promote one of {_names(sizes)}")
    if len(sizes) < needed:
        raise _refused(
            f"{name} needs the votes of {needed} of {len(voters)} voters; reachable: {_names(sizes)}; "
            f"unreachable: {_names(missing)}",
            "start one of the unreachable nodes, or repair its network; if they are lost permanently, see "
            "--accept-data-loss in replicad-cli promote --help",
        )
    size, most = row.own.size, max(sizes.values())
    text = f"{name} becomes the master. Reachable voters: {_names(sizes)}; required: {needed} of {len(voters)}. "
    if most > size:
        text += f"{name} has {size} records and copies {most - size} more from {max(sizes, key=sizes.__getitem__)}. "
    else:
        text += f"{name} has {size} records; no reachable voter has more. "
    if partial:
        text += f"Partial voters, which do not count: {_names(partial)}. "
    if missing:
        text += (
            f"Unreachable voters: {_names(missing)}. Committed records are kept. Records that only these voters have "
            "go to their quarantine when they return. "
        )
    return Plan(name, row.address, text.strip())


def _data_loss_text(voters: Sequence[Row], missing: Sequence[str]) -> str:
    """Return what can be lost without a quorum. Raises CommandRefused if a voter does not answer."""
    if missing:
        raise _refused(
            "--accept-data-loss requires all voters in the config, because any of them may have the most records; "
            f"unreachable: {_names(missing)}",
            "start them; if they are lost permanently, remove them from `nodes` in the config of every remaining node, "
            "restart the remaining nodes, and run this command again",
        )
    statuses = [each.own for each in voters if each.own is not None]
    size, commit_size = max(each.size for each in statuses), max(each.commit_size for each in statuses)
    unsure = (
        f"Offsets {commit_size} to {size - 1} are kept, but lost voters may have had other records there. "
        if commit_size < size
        else ""
    )
    return (
        f"DATA CAN BE LOST. All voters in the config are reachable: {_names([each.name for each in voters])}. "
        f"They have {size} records. {unsure}Records from offset {size} on that only lost voters acknowledged are lost; "
        "their number is unknown. Never start a lost voter with its old data again: there would be two different logs. "
        "If a quorum of the voters recorded in the log is reachable after all, nothing is lost."
    )


def plan_switchover(rows: Sequence[Row], to: str) -> Plan:
    """Return the plan to make ``to`` the master. With "", the master chooses; the plan shows its current choice."""
    master = open_master(rows)
    chosen = _row(rows, to) if to else None
    if master is None or master.own is None:
        raise _refused("no master accepts posts", f"replicad-cli promote {to or 'NODE'}")
    if chosen is master:
        return Plan(to, None, f"{to} is already the master; nothing to do")
    if chosen is None and not master.own.successor:  # release 0.3 does not report it, or the master will say why
        return Plan("", master.address, f"switchover from {master.name} to the worker that it chooses, if one is ready")
    chosen = chosen or _row(rows, master.own.successor)
    lag = f"{chosen.lag} records behind" if chosen.lag else "in sync"
    return Plan(chosen.name, master.address, f"switchover from {master.name} to {chosen.name}, which is {lag}")


def _row(rows: Sequence[Row], name: str) -> Row:
    for row in rows:
        if row.name == name:
            return row
    names = _names([row.name for row in rows if row.name != "?"])
    raise CommandRefused(f"{name!r} is not a node of this cluster; nodes: {names}", exit_code=ExitCode.USAGE)


def _names(names: Iterable[str]) -> str:
    return ", ".join(names) or "none"


def _refused(text: str, remedy: str) -> CommandRefused:
    return CommandRefused(text, remedy=remedy)
