"""``replicad-cli status``.

A *row* is what is known about one node after all nodes were asked for their status. The *verdict* is the condition of
the whole cluster, with its most serious problem. A node's *mutual* port is the one at which callers show a certificate.
"""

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
    fault_tolerance_of,
    node_fields,
    open_master,
    retention_text,
    rows_of,
    statuses_of,
    survey,
    verdict_of,
)
from replicad.admin.text import count_text, escape_text
from replicad.cli.connect import make_client, node_addresses, run, status_by, use_local_config
from replicad.cli.errors import Failure
from replicad.cli.options import Session, common_options, epilog, timeout_option
from replicad.cli.output import Output, columns_text
from replicad.client.settings import CERTIFICATE_VARIABLE, TOKEN_VARIABLE
from replicad.config.units import period_text
from replicad.errors import ExitCode

MIB = 1 << 20
UNINDEXED_RECORDS = 200_000  # twice the number that a node's index lacks under a steady load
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
  concern cannot commit, or the log has forked; 7: no node answers.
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
    output = Output(session)
    as_node = _as_node(session, timeout_s)

    async def show() -> Verdict:
        async with make_client(session, timeout_s=timeout_s) as client:
            rows = rows_of(await survey(as_node or status_by(client), node_addresses(session)))
            if output.json:
                show_json(rows, await maintenance_of(as_node or client.status, rows), output)
            else:
                show_table(rows, output)
                _show_cluster(rows, output)
        return verdict_of(rows)

    verdict = run(show())
    output.flush()
    if verdict.condition is Condition.CRITICAL:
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

    # A caller with a certificate uses the mutual ports, and the nodes report those addresses to it.
    mutual = {node.address: node.mutual_address for node in config.nodes}
    session.addresses = [mutual.get(address, address) for address in node_addresses(session)]
    identity = tls.load(config, now_s=time.time())
    return partial(ask_as_node, config=config, identity=identity, timeout_s=timeout_s) if identity else None


#: The JSON field of each column.
_COLUMNS = {
    "NODE": "node",
    "ADDRESS": "address",
    "ROLE": "role",
    "STATE": "state",
    "EPOCH": "epoch",
    "SIZE": "size",
    "COMMITTED": "commit_size",
    "LAG": "lag",
    "ROOT": "root",
    "RSS": "rss_bytes",
    "HEALTH": "health",
    "NOTE": "note",
}

#: Columns that a narrow terminal omits, in this order.
_OPTIONAL = ("RSS", "ROOT", "ADDRESS", "COMMITTED", "EPOCH", "HEALTH", "ROLE")

#: The color of each state, health and condition.
_COLORS = {
    "open": "green",
    "following": "green",
    "HEALTHY": "green",
    Condition.OK: "green",
    "opening": "yellow",
    "waiting": "yellow",
    "read-only": "yellow",
    "stopping": "yellow",
    "DEGRADED": "yellow",
    "SUSPECTED": "yellow",
    Condition.WARNING: "yellow",
    "deposed": "red",
    "unreachable": "red",
    "UNHEALTHY": "red",
    Condition.CRITICAL: "red",
}


def show_json(rows: Sequence[Row], maintenance: Maintenance, output: Output) -> None:
    """Print an object for each node."""
    verdict = asdict(verdict_of(rows))
    for row in rows:
        judged: dict[str, object] = {
            "in_sync": row.name in maintenance.in_sync,
            "can_restart": maintenance.can_restart(row.name),
            "can_remove": maintenance.can_remove(row.name),
            "verdict": verdict,
        }
        if row is open_master(rows):
            judged["spare"] = fault_tolerance_of(rows)
        output.show("", node_fields(row) | judged)


def show_table(rows: Sequence[Row], output: Output) -> None:
    """Print the nodes as a table."""
    if output.terminal:
        output.write(_terminal_text(rows, output, width=shutil.get_terminal_size().columns))
    else:
        output.write(columns_text(_table(rows, list(_COLUMNS))))


def _show_cluster(rows: Sequence[Row], output: Output) -> None:
    """Print the lines below the table."""
    output.write(_index_text(rows))
    output.write(_consumers_text(rows))
    if retention := retention_text(rows):
        output.write(f"retention: {escape_text(retention)}\n")
    output.write(_verdict_text(verdict_of(rows), output))
    output.write(f"failover: {escape_text(failover_text(rows))}\n")


def _index_text(rows: Sequence[Row]) -> str:
    """Return a line about the search indexes that lack so many records that searches are slow; else ""."""
    behind = []
    for status in statuses_of(rows):
        if status.indexed is not None and status.commit_size - status.indexed > UNINDEXED_RECORDS:
            percent = 100 * status.indexed // status.commit_size
            behind.append(f"{escape_text(status.node)} {percent} %")
    return f"search index: {', '.join(behind)}; searches are complete, but slower\n" if behind else ""


def _consumers_text(rows: Sequence[Row]) -> str:
    """Return a line for each consumer. Only the master reports them."""
    master = open_master(rows)
    if master is None or master.status is None:
        return ""
    text = ""
    for consumer in master.status.consumers:
        text += f"consumer {escape_text(consumer.name)}: position {consumer.position}, lag {consumer.lag}"
        if consumer.lag:
            text += f", waiting for {period_text(consumer.lag_ms / 1000)}"
        if consumer.limited:
            text += ", has read only some streams"
        text += "\n"
        if consumer.fault:
            text += f"  its archive is broken: {escape_text(consumer.fault)}\n"
    return text


def _verdict_text(verdict: Verdict, output: Output) -> str:
    """Return the line of the verdict. The remedy of a critical one is in the error that follows."""
    condition = output.style(verdict.condition, fg=_COLORS[verdict.condition])
    remedy = f"; {verdict.remedy}" if verdict.condition is Condition.WARNING else ""
    return f"{condition}: {escape_text(verdict.message + remedy)}\n"


def _terminal_text(rows: Sequence[Row], output: Output, *, width: int) -> str:
    """Return a summary, a table that fits the terminal, and the notes, which may be longer than its lines."""
    titles = _fitting_columns(rows, width)
    text = _headline(rows)
    text += columns_text(_table(rows, titles), lambda cell, padded: output.style(padded, fg=_COLORS.get(cell)))
    for row in rows:
        if row.note:
            color = "yellow" if row.status else "red"
            text += output.style(f"{row.name}: {escape_text(row.note)}", fg=color) + "\n"
    omitted = [title for title in _OPTIONAL if title not in titles]
    if omitted:
        text += output.style(f"(a wider terminal also shows {', '.join(omitted)})", dim=True) + "\n"
    return text


def _headline(rows: Sequence[Row]) -> str:
    statuses = statuses_of(rows)
    first = statuses[0]
    master = open_master(rows) if verdict_of(rows).accepts_posts else None
    leadership = f"master {master.name}" if master else "no master accepts posts"
    reachable = f"{len(statuses)} of {count_text(len(rows), 'node')} reachable"
    return f"cluster {first.cluster}: {leadership}, {reachable}, commit quorum {first.commit_quorum}\n"


def _fitting_columns(rows: Sequence[Row], width: int) -> list[str]:
    """Return the titles of the columns that fit into ``width`` characters. The notes go below the table."""
    titles = [title for title in _COLUMNS if title != "NOTE"]
    for optional in _OPTIONAL:
        header = columns_text(_table(rows, titles)).splitlines()[0]
        if len(header) <= width:
            break
        titles.remove(optional)
    return titles


def _table(rows: Sequence[Row], titles: list[str]) -> list[list[str]]:
    """Return the cells of these columns, line by line, with the titles first."""
    return [titles] + [_cells(row, titles) for row in rows]


def _cells(row: Row, titles: Sequence[str]) -> list[str]:
    """Return a node's cells: its JSON fields, some in a form for people."""
    fields = node_fields(row)
    fields["note"] = escape_text(row.note)
    if row.status is None:
        fields["state"] = "unreachable"
    else:
        fields["root"] = row.status.root.hex()[:SHORT_ROOT]
        fields["rss_bytes"] = f"{row.status.rss_bytes / MIB:.0f}MiB"
    values = [fields[_COLUMNS[title]] for title in titles]
    return ["" if value is None else str(value) for value in values]
