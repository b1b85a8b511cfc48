"""The ``replicad-cli erase`` command, a front end to :mod:`replicad.admin.erasure`."""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import click

from replicad.admin.erasure import Pair, Selection, Terms, append_orders, current_orders, parse_pairs
from replicad.cli.connect import DEFAULT_TIMEOUT, find_encryption, make_client, run
from replicad.cli.filters import QUERY_HELP, QueryCommand, filter_options
from replicad.cli.listing import KEY_FILE_HELP
from replicad.cli.options import (
    FilePath,
    OutputPath,
    Session,
    common_options,
    epilog,
    key_file_option,
    offset,
    timeout_option,
)
from replicad.cli.output import Output, OutputClosed, confirm
from replicad.client import AsyncClient, Record, Status
from replicad.client.streams import filter_of
from replicad.errors import Forbidden, ServiceError
from replicad.log.erasure import make_order
from replicad.text.human import count_text, escape_text

_SELECTORS = ("query", "stream", "id", "author", "headers", "text", "since", "until")
_CAVEATS = {
    "encrypted": "could not be searched because of encryption; pass --key-file",
    "unparsed": "could not be searched by field; search for the value as a word instead",
    "compressed": "could not be searched because of compression; select any matches with --offset",
    "near_match": "matched only inside a longer word or as UTF-16 and will be kept; use *VALUE* or --offset to erase",
    "other_time": "will not be erased on the nodes, where the time differs; check the time zone and the milliseconds",
    "in_id": "will keep the search terms in the ID or author, which cannot be erased",
    "system": "of replicad's own matched but cannot be erased",
    "incomplete": "may have further parts that are not on the nodes; check the archive",
    "not_on_nodes": "could not be previewed, and will be erased only where both offset and time match exactly",
}
_WHAT_REMAINS = (
    "Erasure keeps each record's ID, author, time and length, and an ID derived from the content can confirm a guess. "
    "Backups, snapshots, exports, freed disk blocks and rare fragments in log.db are not erased, and a sender can post "
    "the content again; see docs/operate/erasure.md"
)


@click.command(
    "erase",
    cls=QueryCommand,
    epilog=epilog(
        QUERY_HELP,
        """\
Words also match in headers. Use --include-system to erase the read records
  of earlier searches for the same words as well.
JSON output: the records as in `list`, then a summary with records,
  read_records (matching but not selected), caveats and orders.""",
        """\
Examples:
  # Order the erasure of all records that contain an address
  replicad-cli erase anna@example.org --reason "request 17" --file erasures.jsonl

  # After distributing the file, confirm that nothing is left
  replicad-cli erase anna@example.org --dry-run""",
    ),
)
@filter_options
@click.option("--offset", "offsets", type=offset, multiple=True, metavar="N", help="Select a record; can be repeated.")
@click.option(
    "--records",
    "records_file",
    type=FilePath(),
    metavar="FILE",
    help="Select the records in a CSV file of OFFSET,TIME rows, such as the result of SQL on the archive.",
)
@click.option("--file", type=OutputPath(), metavar="FILE", help="The order file to append to; created if necessary.")
@click.option("--reason", metavar="TEXT", help="A reference, such as a ticket number. It stays in the log.")
@click.option("--dry-run", is_flag=True, help="Only show the matching records.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@key_file_option(KEY_FILE_HELP)
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for a response.")
@common_options
@click.pass_obj
def command(
    session: Session,
    /,
    *,
    offsets: tuple[int, ...],
    records_file: Path | None,
    file: Path | None,
    reason: str | None,
    dry_run: bool,
    yes: bool,
    key_file: Path | None,
    timeout_s: float,
    **filters: Any,
) -> None:
    """Write an order to erase the content of records.

    The command previews the matches and appends an order to a local file. Nothing is erased until every node has that
    file as its erasures_file. Receipts and checkpoints stay valid.

    Records are downloaded and matched locally, because nodes may record search terms in the log. Only --stream,
    --author and the time range are sent, so use them to speed up the search. Requires the `reader` role for all
    streams.
    """
    is_listed = bool(offsets or records_file)
    if is_listed == any(filters[name] for name in _SELECTORS):
        raise click.UsageError("select records either with a query and filters, or with --offset and --records")
    if filters.pop("extract"):
        raise click.UsageError("erase does not support --extract")
    filters["stream"] = filters["stream"] or False  # REPLICAD_STREAM must not hide matches in other streams
    terms = Terms(filter_of(filters, default_stream=""))  # type: ignore[arg-type]
    if not dry_run:
        _check_order_options(file, reason, terms)
    pairs = _pairs_in(records_file) if records_file else set()
    output = Output(session)
    progress = output.progress_line()

    def show(record: Record) -> None:
        progress.close()
        with suppress(OutputClosed):  # otherwise `| head` would exit with 0 before writing the order
            output.records([record])

    async def select() -> tuple[str, Status, Selection]:
        async with make_client(session, timeout_s=timeout_s, encryption=find_encryption(key_file)) as client:
            principal = await client.principal()
            if principal.streams:
                raise Forbidden(f"{principal.name} is limited to streams; erase needs a reader token for all streams")
            status = await _newest_status(client, output)
            if file:
                current_orders(file, status)  # fail before the long search
            selection = Selection(client, include_system=filters["include_system"], show=show)
            if is_listed:
                await selection.add_listed(offsets, pairs, begin=status.begin)
            else:
                await selection.add_matches(filters, terms, progress.fraction("searching"))
            return principal.name, status, selection

    with closing(progress):
        by, status, selection = run(select())
    with suppress(OutputClosed):
        output.flush()
    _show_caveats(output, selection, begin=0 if is_listed else status.begin)
    records = count_text(len(selection.pairs), "record")
    numbers = range(0)
    if not selection.pairs:
        text = "no records to erase"
    elif dry_run or file is None or reason is None:
        text = f"{records} to erase"
    else:
        output.hint(_WHAT_REMAINS)
        if not yes:
            confirm(f"Order the permanent erasure of {records} in cluster {escape_text(status.cluster)}?", "erase")
        numbers = append_orders(file, selection.pairs, status, by=by, reason=reason)
        added = f"added order {', '.join(map(str, numbers))} to" if numbers else "the order is already in"
        text = f"{added} {file}; to erase {records}, run the erase playbook, or reload all nodes with this file"
    output.show_completed(text, _summary(selection) | {"orders": list(numbers)})


def _summary(selection: Selection) -> dict[str, Any]:
    caveats = {name: caveat.count for name, caveat in selection.caveats.items()}
    return {"records": len(selection.pairs), "read_records": len(selection.skipped_reads), "caveats": caveats}


def _check_order_options(file: Path | None, reason: str | None, terms: Terms) -> None:
    if file is None or reason is None:
        raise click.UsageError("specify --file and --reason, or --dry-run")
    if terms.occur_in(reason):
        raise click.UsageError("--reason contains the search terms and can never be erased; use a ticket number")
    try:
        make_order([(0, 0)], by="unknown", reason=reason)
    except ValueError as exc:
        raise click.UsageError(str(exc)) from exc


def _pairs_in(file: Path) -> set[Pair]:
    try:
        return parse_pairs(file.read_bytes())
    except ValueError as exc:
        raise click.UsageError(f"{file}: {exc}") from exc


async def _newest_status(client: AsyncClient, output: Output) -> Status:
    """Return the master's status, and warn about nodes that may hold content that a search there cannot find."""
    first = await client.status()
    statuses = []
    for node in first.nodes:
        try:
            statuses.append(first if node.name == first.node else await client.status(node.address))
        except ServiceError:
            output.note(f"{escape_text(node.name)} is unreachable; an erasure requires all nodes")
    master = max(statuses, key=lambda status: (status.erasures, status.role == "master"), default=first)
    for status in statuses:
        name = escape_text(status.node)
        if status.erasures_finished < master.erasures:
            output.note(f"{name} has not finished erasure {master.erasures}; run `replicad-cli status`")
        if status.begin < master.begin:
            output.note(f"{name} retains older records than the master; select them with --records")
    return master


def _show_caveats(output: Output, selection: Selection, *, begin: int) -> None:
    for name, caveat in selection.caveats.items():
        offsets = ", ".join(map(str, caveat.examples))
        more = ", ..." if caveat.count > len(caveat.examples) else ""
        output.note(f"{count_text(caveat.count, 'record')} (at {offsets}{more}) {_CAVEATS[name]}")
    if selection.skipped_reads:
        reads = count_text(len(selection.skipped_reads), "read record")
        output.note(f"{reads} also matched; they show who searched for this, so pass --include-system to erase them")
    if len(selection.histories) > 1:
        output.note("records lost in a restore or forced promotion were not searched; query the archive for them")
    if begin:
        output.note(f"offsets below {begin} have expired and were not searched; query the archive and use --records")
