"""The ``replicad-cli status`` command, which polls all nodes and prints one row per node and a cluster verdict."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from functools import partial
from urllib.parse import SplitResult

import click

from replicad.admin.maintenance import Maintenance, maintenance_of
from replicad.admin.status import (
    Condition,
    Row,
    StatusFetcher,
    Verdict,
    failover_text,
    fault_tolerance_of,
    node_fields,
    open_master,
    retention_text,
    rows_of,
    statuses_of,
    survey,
    timestamp_text,
    verdict_of,
)
from replicad.admin.status.gateways import gateway_warning
from replicad.admin.status.silence import Senders, senders_text
from replicad.cli.connect import make_client, node_addresses, run, status_by, use_local_config
from replicad.cli.errors import Failure
from replicad.cli.options import Session, common_options, epilog, gateway_url, timeout_option
from replicad.cli.output import Output
from replicad.cli.tables import columns_text
from replicad.client.settings import CERTIFICATE_VARIABLE, TOKEN_VARIABLE
from replicad.errors import ExitCode
from replicad.progress import Progress, progress_text
from replicad.text.human import count_text, escape_text
from replicad.text.units import period_text

MIB = 1 << 20
UNINDEXED_RECORDS = 200_000  # twice the normal indexing backlog under steady load
SHORT_ROOT = 12  # hex digits; enough to tell roots apart


@click.command(
    "status",
    epilog=epilog(
        """\
STATE: "open" for a master that accepts posts, "following" for a worker that
  is connected to the master.
EPOCH: increases whenever a node becomes master.
SIZE, COMMITTED: the number of records on the node, and how many of them it
  knows to be on disk on a majority.
LAG: the number of records that the node is missing.
ROOT: the hash of the entire log. Nodes with equal SIZE must have equal ROOT.
HEALTH: as reported by the master. A DEGRADED node is responding but is too
  slow to store new records.
The verdict (ok, warning or critical) follows the table. The last line shows
  whether failover is possible and how many more failures can be tolerated.
Exit code 0: ok or warning; 12: critical (posts with the default write
  concern cannot commit, or the log has forked);
  7: no node responded; 13: a warning, with --strict.
JSON fields, one object per node: cluster, node, address, reachable, error,
  role, state, epoch, size, commit_size, lag, root (hex), rss_bytes, health,
  voter, version, uptime_ms, master, commit_quorum, certificate_expires_ms,
  quarantined (records), scrubbed_ms, detail, note,
  failover, spare, changes, heard_ms, log_id, origin, priority, partial,
  links_down, indexed (records in the search index), consumers (master only),
  begin, keep_ms, expired_size, overdue (records), retention_waits,
  timestamp_ms, timestamp_authority (both master only), timestamp_error,
  successor, problems (reasons), condition, in_sync, can_restart, can_remove,
  progress (work, done, total, unit, remaining_ms), restrained (principals);
  null if unknown.
  Each object also has verdict, with condition, reason, summary and remedy.""",
        """\
Examples:
  # Show all nodes
  replicad-cli status

  # Discover the cluster from a single address
  replicad-cli --address 127.0.0.1:50053 status

  # List the workers that are not in sync
  replicad-cli status --output json | jq -r 'select(.lag != 0) | .node'""",
    ),
)
@click.option(
    "--gateway",
    "gateways",
    type=gateway_url,
    multiple=True,
    metavar="URL",
    help="Also check this gateway's readiness and certificate expiry. Can be repeated.",
)
@click.option(
    "--archive",
    "archives",
    multiple=True,
    metavar="CONSUMER",
    help="Warn unless an archiver has used this consumer. Can be repeated.",
)
@click.option(
    "--senders",
    type=click.Choice([choice.value for choice in Senders]),
    default=Senders.INCLUDE.value,
    show_default=True,
    help="Whether the verdict includes silent senders, skips them, or covers only them.",
)
@click.option("--strict", is_flag=True, help="Exit with code 13 if the verdict is a warning.")
@timeout_option("2s", "How long to wait for each node and gateway.")
@common_options
@click.pass_obj
def command(
    session: Session,
    /,
    *,
    gateways: Sequence[SplitResult],
    archives: Sequence[str],
    senders: str,
    strict: bool,
    timeout_s: float,
) -> None:
    """Show the state of all nodes.

    You only need to specify one node's address; the other nodes are discovered automatically.

    When run as root on a node's host, the command can authenticate with the node's certificate, so no token is needed.
    """
    output = Output(session)
    as_node = _as_node(session, timeout_s)

    async def show() -> Verdict:
        gateway = await gateway_warning(gateways, timeout_s=timeout_s, now_s=time.time())
        async with make_client(session, timeout_s=timeout_s) as client:
            rows = rows_of(await survey(as_node or status_by(client), node_addresses(session)))
            verdict = verdict_of(rows, gateway=gateway, archives=archives, senders=Senders(senders))
            if output.json:
                show_json(rows, verdict, await maintenance_of(as_node or client.status, rows), output)
            else:
                show_table(rows, output)
                _show_cluster(rows, verdict, output)
        return verdict

    verdict = run(show())
    output.flush()
    is_critical = verdict.condition is Condition.CRITICAL
    if is_critical or (strict and verdict.condition is Condition.WARNING):
        exit_code = ExitCode.NO_POSTS if is_critical else ExitCode.CHECK_FAILED
        facts: dict[str, object] = {"reason": verdict.reason}
        raise Failure(verdict.message, exit_code=exit_code, remedy=verdict.remedy, facts=facts)


def _as_node(session: Session, timeout_s: float) -> StatusFetcher | None:
    """Return a function that fetches status using the local node's certificate.

    Return None if the user has their own credentials or cannot read the node's TLS key.
    """
    if session.certificate or os.environ.get(CERTIFICATE_VARIABLE) or os.environ.get(TOKEN_VARIABLE):
        return None
    config = use_local_config(session)
    if config is None or config.tls is None or not os.access(config.tls.key_file, os.R_OK):
        return None
    from replicad.admin.doctor.probe import fetch_status_as_node  # noqa: PLC0415 - slow to import
    from replicad.server.transport import tls  # noqa: PLC0415

    # Certificate authentication requires the mutual TLS addresses. Nodes also list these addresses in the status that
    # they return to a caller with a certificate.
    mutual = {node.address: node.mutual_address for node in config.nodes}
    session.addresses = [mutual.get(address, address) for address in node_addresses(session)]
    identity = tls.load(config, now_s=time.time())
    return partial(fetch_status_as_node, config=config, identity=identity, timeout_s=timeout_s) if identity else None


#: Maps each column title to its JSON field.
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

_WORK_TITLES = {
    "catch_up": "catch-up",
    "search_index": "search index",
    "id_filters": "ID filters",
    "erasure_cleanup": "erasure cleanup",
}

#: Columns to omit on a narrow terminal, least important first.
_OPTIONAL = ("RSS", "ROOT", "ADDRESS", "COMMITTED", "EPOCH", "HEALTH", "ROLE")

#: Colors for state, health and condition values.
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


def show_json(rows: Sequence[Row], verdict: Verdict, maintenance: Maintenance, output: Output) -> None:
    """Print one JSON object per node."""
    for row in rows:
        judged: dict[str, object] = {
            "in_sync": row.name in maintenance.in_sync,
            "can_restart": maintenance.can_restart(row.name),
            "can_remove": maintenance.can_remove(row.name),
            "verdict": asdict(verdict),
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


def _show_cluster(rows: Sequence[Row], verdict: Verdict, output: Output) -> None:
    """Print the cluster-wide summary below the table."""
    output.lines(progress_lines(rows))
    output.write(_consumers_text(rows))
    if senders := senders_text(rows):
        output.write(f"senders: {escape_text(senders)}\n")
    if retention := retention_text(rows):
        output.write(f"retention: {escape_text(retention)}\n")
    output.write(_erasures_text(rows))
    output.write(f"outside timestamp: {escape_text(timestamp_text(rows))}\n")
    output.write(_verdict_text(verdict, output))
    output.write(f"failover: {escape_text(failover_text(rows))}\n")


def progress_lines(rows: Sequence[Row]) -> Iterator[str]:
    """Yield a line for each long operation that is running on a node."""
    for status in statuses_of(rows):
        running = {progress.work: progress for progress in status.progress}
        if status.indexed is not None and status.commit_size - status.indexed > UNINDEXED_RECORDS:
            # Nodes report no progress to principals that are limited to streams.
            indexed = max(0, status.indexed - status.begin)
            running.setdefault("search_index", Progress("search_index", indexed, status.commit_size - status.begin))
        for work, progress in running.items():
            text = progress_text(progress._replace(work=f"{_WORK_TITLES.get(work, work)} on {status.node}"))
            if work == "search_index":
                text += "; searches are slower but still complete"
            yield escape_text(text)


def _erasures_text(rows: Sequence[Row]) -> str:
    """Return a line with the number of committed erasures, or "" if there are none."""
    count = max((status.erasures for status in statuses_of(rows)), default=0)
    if not count:
        return ""
    unfinished = [escape_text(row.name) for row in rows if row.status is None or row.status.erasures_finished < count]
    state = f"not confirmed on {', '.join(unfinished)}" if unfinished else "finished on all nodes"
    return f"erasures: {count}, {state}\n"


def _consumers_text(rows: Sequence[Row]) -> str:
    """Format one line per consumer, using the master's status because workers do not report consumers."""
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
    """Format the verdict line. If the verdict is critical, omit the remedy, because the error message includes it."""
    condition = output.style(verdict.condition, fg=_COLORS[verdict.condition])
    remedy = f"; {verdict.remedy}" if verdict.condition is Condition.WARNING else ""
    return f"{condition}: {escape_text(verdict.message + remedy)}\n"


def _terminal_text(rows: Sequence[Row], output: Output, *, width: int) -> str:
    """Format a summary and a table that fits the terminal. Per-node notes can be long, so they follow the table."""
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
    leadership = f"master {master.name}" if master else "no master is accepting posts"
    reachable = f"{len(statuses)} of {count_text(len(rows), 'node')} reachable"
    return f"cluster {first.cluster}: {leadership}, {reachable}, commit quorum {first.commit_quorum}\n"


def _fitting_columns(rows: Sequence[Row], width: int) -> list[str]:
    """Return the titles of the columns that fit in ``width`` characters, excluding NOTE."""
    titles = [title for title in _COLUMNS if title != "NOTE"]
    for optional in _OPTIONAL:
        header = columns_text(_table(rows, titles)).splitlines()[0]
        if len(header) <= width:
            break
        titles.remove(optional)
    return titles


def _table(rows: Sequence[Row], titles: list[str]) -> list[list[str]]:
    """Return the header row and one row per node for the given columns."""
    return [titles] + [_cells(row, titles) for row in rows]


def _cells(row: Row, titles: Sequence[str]) -> list[str]:
    """Return a node's table cells, which are its JSON fields in human-readable form."""
    fields = node_fields(row)
    fields["note"] = escape_text(row.note)
    if row.status is None:
        fields["state"] = "unreachable"
    else:
        fields["root"] = row.status.root.hex()[:SHORT_ROOT]
        fields["rss_bytes"] = f"{row.status.rss_bytes / MIB:.0f}MiB"
    values = [fields[_COLUMNS[title]] for title in titles]
    return ["" if value is None else str(value) for value in values]
