"""``replicad-cli status``."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial

import click

from replicad.admin.maintenance import Maintenance, maintenance_of
from replicad.admin.status import (
    Ask,
    Condition,
    Row,
    Verdict,
    failover_text,
    open_master,
    retention_text,
    rows_of,
    survey,
    verdict_of,
)
from replicad.admin.text import count_text, escape_text
from replicad.cli.connect import make_client, node_addresses, run, status_by, use_local_config
from replicad.cli.errors import Failure
from replicad.cli.options import Session, common_options, epilog, timeout_option
from replicad.cli.output import Output, columns_text
from replicad.client import Status
from replicad.client.settings import CERTIFICATE_VARIABLE, TOKEN_VARIABLE
from replicad.config.units import period_text
from replicad.errors import ExitCode

MIB = 1 << 20
UNINDEXED_RECORDS = 100_000  # take a search about a second
SHORT_ROOT = 12  # hex digits: enough to see that two roots differ


@click.command(
    "status",
    epilog=epilog(
        """\
STATE: the master is open if it accepts posts; a worker is following if it is
  connected to the master.
EPOCH: increases each time that a node becomes the master.
SIZE, COMMITTED: number of records on the node, and how many of them a
  majority has on disk, as far as the node knows.
LAG: number of records that the node lacks.
ROOT: hash of the whole log; nodes of equal SIZE must have the same ROOT.
HEALTH: as the master reports it. A DEGRADED node answers, but does not store
  new records in time.
Below the table is the verdict: ok, warning or critical. The last line shows
  whether another node can take over, and how many more nodes may fail.
Exit code 0: ok or warning; 12: critical, a post with the default write
  concern cannot commit; 7: no node answers.
JSON fields, one object per node: cluster, node, address, reachable, error,
  role, state, epoch, size, commit_size, lag, root (hex), rss_bytes, health,
  voter, version, uptime_ms, master, commit_quorum, certificate_expires_ms,
  damage, missing_keys, quarantined (records), scrubbed_ms, detail, note,
  failover, spare, changes, heard_ms, log_id, origin, priority, partial,
  links_down, indexed (records in the search index), consumers (master only),
  begin, keep_ms, expired_size, overdue (records), retention_waits,
  successor, problems (reasons), condition, in_sync, can_restart, can_remove;
  null if unknown.
  Each object also has verdict, with condition, reason, summary and remedy.""",
        """\
Examples:
  # Show all nodes
  replicad-cli status

  # Ask one node for the state of the cluster
  replicad-cli --address 127.0.0.1:50053 status

  # List the workers that are not in sync
  replicad-cli status --output json | jq -r 'select(.lag != 0) | .node'""",
    ),
)
@timeout_option("2s", "How long to wait for each node.")
@common_options
@click.pass_obj
def command(session: Session, timeout_s: float) -> None:
    """Show the state of all nodes.

    The address of one node is enough: it reports the addresses of the others.

    On the host of a node, root needs no token: the command asks with the node's certificate.
    """
    output, as_node = Output(session), _as_node(session, timeout_s)

    async def show() -> Verdict:
        async with make_client(session, timeout_s=timeout_s) as client:
            rows = rows_of(await survey(as_node or status_by(client), node_addresses(session)))
            if output.json:
                show_json(rows, await maintenance_of(as_node or client.status, rows), output)
            else:
                show_table(rows, output)
                output.write(_index_text(rows) + _consumers_text(rows))
                output.write(f"retention: {escape_text(text)}\n" if (text := retention_text(rows)) else "")
                output.write(_verdict_text(verdict_of(rows), output))
                output.write(f"failover: {escape_text(failover_text(rows))}\n")
        return verdict_of(rows)

    verdict = run(show())
    output.flush()
    if not verdict.accepts_posts:
        facts: dict[str, object] = {"reason": verdict.reason}
        raise Failure(verdict.message, exit_code=ExitCode.NO_POSTS, remedy=verdict.remedy, facts=facts)


def _as_node(session: Session, timeout_s: float) -> Ask | None:
    """Return how to ask with the certificate of this host's node, if the caller may read it and has no credential."""
    if session.certificate or os.environ.get(CERTIFICATE_VARIABLE) or os.environ.get(TOKEN_VARIABLE):
        return None
    config = use_local_config(session)
    if config is None or config.tls is None or not os.access(config.tls.key_file, os.R_OK):
        return None
    from replicad.admin.doctor.probe import ask_as_node  # noqa: PLC0415 - slow to import
    from replicad.transport import tls  # noqa: PLC0415

    mutual = {node.address: node.mutual_address for node in config.nodes}  # the nodes name these to a certificate
    session.addresses = [mutual.get(address, address) for address in node_addresses(session)]
    identity = tls.load(config, now_s=time.time())
    return partial(ask_as_node, config=config, identity=identity, timeout_s=timeout_s) if identity else None


#: The JSON field of each column.
_COLUMNS = {
    **{"NODE": "node", "ADDRESS": "address", "ROLE": "role", "STATE": "state", "EPOCH": "epoch", "SIZE": "size"},
    **{"COMMITTED": "commit_size", "LAG": "lag", "ROOT": "root", "RSS": "rss_bytes", "HEALTH": "health"},
    "NOTE": "note",
}

#: Columns that a narrow terminal omits, in this order.
_OPTIONAL = ("RSS", "ROOT", "ADDRESS", "COMMITTED", "EPOCH", "HEALTH", "ROLE")

_COLORS = {
    **dict.fromkeys(("open", "following", "HEALTHY", Condition.OK), "green"),
    **dict.fromkeys(
        ("opening", "waiting", "read-only", "stopping", "DEGRADED", "SUSPECTED", Condition.WARNING), "yellow"
    ),
    **dict.fromkeys(("deposed", "unreachable", "UNHEALTHY", Condition.CRITICAL), "red"),
}


def show_json(rows: Sequence[Row], maintenance: Maintenance, output: Output) -> None:
    """Print an object for each node."""
    verdict = asdict(verdict_of(rows))
    for row in rows:
        judged = {
            "in_sync": row.name in maintenance.in_sync,
            "can_restart": maintenance.can_restart(row.name),
            "can_remove": maintenance.can_remove(row.name),
            "verdict": verdict,
        }
        output.show("", _fields(row) | judged)


def show_table(rows: Sequence[Row], output: Output) -> None:
    """Print the nodes as a table."""
    if output.terminal:
        output.write(_terminal_text(rows, output, width=shutil.get_terminal_size().columns))
    else:
        output.write(columns_text([tuple(_COLUMNS), *map(_cells, rows)]))


def _index_text(rows: Sequence[Row]) -> str:
    """Return a line about the search indexes that lack so many records that searches are slow; else ""."""
    behind = [
        f"{escape_text(own.node)} {100 * own.indexed // own.commit_size} %"
        for own in (row.own for row in rows)
        if own and own.indexed is not None and own.commit_size - own.indexed > UNINDEXED_RECORDS
    ]
    return f"search index: {', '.join(behind)}; searches are complete, but slower\n" if behind else ""


def _consumers_text(rows: Sequence[Row]) -> str:
    """Return a line for each consumer."""
    master = open_master(rows)
    return "".join(
        f"consumer {escape_text(each.name)}: position {each.position}, lag {each.lag}"
        + (f", waiting for {period_text(each.lag_ms / 1000)}\n" if each.lag else "\n")
        + (f"  its archive is broken: {escape_text(each.fault)}\n" if each.fault else "")
        for each in (master.own.consumers if master and master.own else ())
    )


def _verdict_text(verdict: Verdict, output: Output) -> str:
    """Return the line of the verdict. The remedy of a critical one is in the error that follows."""
    condition = output.style(verdict.condition, fg=_COLORS[verdict.condition])
    remedy = f"; {verdict.remedy}" if verdict.condition is Condition.WARNING else ""
    return f"{condition}: {escape_text(verdict.message + remedy)}\n"


def _terminal_text(rows: Sequence[Row], output: Output, *, width: int) -> str:
    """Return a summary, a table that fits the terminal, and the notes, which may be longer than its lines."""
    own = [row.own for row in rows if row.own is not None]
    leader = open_master(rows) if verdict_of(rows).accepts_posts else None
    master = f"master {leader.name}" if leader else "no master accepts posts"
    lines = [
        f"cluster {own[0].cluster}: {master}, {len(own)} of {count_text(len(rows), 'node')} reachable, "
        f"commit quorum {own[0].commit_quorum}\n"
    ]
    table = [dict(zip(_COLUMNS, cells, strict=True)) for cells in (tuple(_COLUMNS), *map(_cells, rows))]
    shown, omitted = list(_COLUMNS)[:-1], list[str]()
    for title in _OPTIONAL:
        if len(columns_text([[cells[each] for each in shown] for cells in table]).partition("\n")[0]) <= width:
            break
        shown.remove(title)
        omitted.append(title)
    lines.append(
        columns_text(
            [[cells[title] for title in shown] for cells in table],
            lambda cell, padded: output.style(padded, fg=_COLORS.get(cell)),
        )
    )
    for row in rows:
        if row.note:
            lines.append(output.style(f"{row.name}: {escape_text(row.note)}", fg="yellow" if row.own else "red") + "\n")
    if omitted:
        lines.append(output.style(f"(a wider terminal also shows {', '.join(omitted)})", dim=True) + "\n")
    return "".join(lines)


def _cells(row: Row) -> tuple[str, ...]:
    fields = _fields(row) | {"note": escape_text(row.note)}
    if row.own is None:
        fields["state"] = "unreachable"
    else:
        fields |= {"root": row.own.root.hex()[:SHORT_ROOT], "rss_bytes": f"{row.own.rss_bytes / MIB:.0f}MiB"}
    return tuple("" if fields[name] is None else str(fields[name]) for name in _COLUMNS.values())


#: JSON fields that a node reports itself, null if it does not answer.
_OWN_FIELDS = (
    *("cluster", "state", "epoch", "size", "commit_size", "rss_bytes", "version", "uptime_ms", "master"),
    *("commit_quorum", "damage", "missing_keys", "quarantined", "detail", "spare", "changes", "heard_ms"),
    *("failover", "successor", "indexed", "begin", "keep_ms", "expired_size", "overdue", "retention_waits"),
)


def _fields(row: Row) -> dict[str, object]:
    own, seen = row.own, row.seen
    own_fields = own._asdict() if own else dict.fromkeys(Status._fields)
    return {
        "node": row.name,
        "address": row.address,
        "reachable": own is not None,
        "error": row.error,
        "role": own.role if own else seen.role if seen else None,
        **{name: own_fields[name] for name in _OWN_FIELDS},
        "root": own.root.hex() if own else None,
        "certificate_expires_ms": own_fields["certificate_expires_ms"] or None,
        "scrubbed_ms": own_fields["scrubbed_ms"] or None,
        "log_id": own_fields["log_id"] or None,
        "origin": own_fields["origin"] or None,
        "lag": row.lag,
        "health": row.health,
        "voter": seen.voter if seen else None,
        "priority": row.priority,
        "partial": row.partial,
        "links_down": row.links_down if own else None,
        "problems": [problem.reason for problem in own.problems] if own else None,
        "consumers": [each._asdict() for each in own.consumers] if own and own.role == "master" else None,
        "note": row.note,
        "condition": row.condition,
    }
