"""The ``replicad-cli list`` command."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing, closing
from functools import partial
from pathlib import Path
from typing import Any

import click

from replicad.cli.around import DEFAULT_NEIGHBORS, check_around_options, surrounding_batches
from replicad.cli.connect import DEFAULT_TIMEOUT, find_encryption, make_client, run
from replicad.cli.errors import service_failure
from replicad.cli.filters import QUERY_HELP, HintPrinter, QueryCommand, filter_options, level_option, rule_option
from replicad.cli.options import (
    FORMATS,
    Session,
    common_options,
    count,
    epilog,
    key_file_option,
    offset,
    timeout_option,
)
from replicad.cli.output import Output
from replicad.cli.records import RecordPrinter, printing_options
from replicad.client.hints import deleted_hint
from replicad.errors import OffsetExpired, Unavailable
from replicad.log.limits import LEVELS
from replicad.wire.timeline import ORDERS

FIELDS_HELP = """\
Piped text output has one record per line, with these tab-separated fields:
  offset, time, committed or uncommitted, ID, author, headers
  (key=value,key=value or -), payload. Unprintable characters are escaped;
  use `printf %b` in bash to decode them.
The author is the name of the token or certificate that posted the message.
  IDs starting with replicad: mark internal records for master changes, audit
  events, consumer positions and retention.
JSON fields: offset, epoch, time, id, stream, author, headers, committed,
  encrypted, decrypted, erased, payload (base64), text (only for UTF-8).
With --clock event or --order event, text shows the event time, and JSON and
  CSV add event_time (empty if undated). Otherwise, --timezone adds
  local_time. Their time field is always the arrival time in UTC.
Encrypted payloads are decrypted if a matching key is available. Otherwise
  text output shows "(encrypted)" and the ciphertext.
With --fields, piped output contains only the values. A missing value is
  shown as -, and multiple values are comma-separated. JSON objects contain
  offset and fields, which maps each field name to a list of values."""
FROM_AND_LAST_ERROR = "--from and --last are mutually exclusive"
KEY_FILE_HELP = "Key file for decrypting payloads.  [default: FERNET_KEY, else REPLICAD_FERNET_KEY_FILE]"


def deletion_reporter(output: Output) -> Callable[[OffsetExpired], None]:
    """Return a callback that tells the user when retention has deleted part of the range being read."""

    def report(error: OffsetExpired) -> None:
        output.search_hint(deleted_hint(error.offset or 0, error.message))

    return report


def range_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that select and order the records to list."""
    options = (
        click.option(
            "--from",
            "from_offset",
            type=offset,
            metavar="N",
            help="Offset of the first record.  [default: the oldest one]",
        ),
        click.option(
            "--before", "before_offset", type=offset, metavar="N", help="Print only records below this offset."
        ),
        click.option(
            "--order",
            type=click.Choice(ORDERS),
            default="arrival",
            show_default=True,
            help="Sort by offset or by event time. --newest-first, --last and --limit refer to this order.",
        ),
        click.option("--newest-first", is_flag=True, help="Print the newest records first."),
        click.option("-n", "--last", type=count, metavar="N", help="Print only the last N records."),
        click.option("--limit", type=count, metavar="N", help="Print at most N records."),
    )
    for option in reversed(options):
        command = option(command)
    return command


def check_list_options(
    session: Session, read_options: dict[str, Any], *, fields: list[str], key_file: Path | None
) -> None:
    """Raise click.UsageError if the options contradict each other, and point out a likely mistake."""
    if session.evidence and (fields or key_file):
        raise click.UsageError("evidence contains whole records as stored; omit --fields and --fernet-key-file")
    if session.evidence and read_options["order"] == "event":
        raise click.UsageError("evidence files are always in offset order; omit --order")
    has_times = read_options["since"] or read_options["until"]
    if has_times and (read_options["order"], read_options["clock"]) == ("event", "arrival"):
        Output(session).note("--since and --until refer to arrival time; add --clock event to apply them to event time")


@click.command(
    "list",
    cls=QueryCommand,
    epilog=epilog(
        QUERY_HELP,
        FIELDS_HELP,
        """\
CSV output is intended for spreadsheets and is lossy: values that look like
  formulas are prefixed with an apostrophe, and cells are truncated to 32,000
  characters.
Evidence output includes a receipt for every record, so that anyone can check
  the file with verify-receipt. Encrypted payloads are exported as stored.""",
        """\
Examples:
  # Show the last 10 records
  replicad-cli list -n 10

  # Show 10 records starting at offset 100
  replicad-cli list --from 100 --limit 10

  # Show record 4711 with the 5 records before and after it
  replicad-cli list --around 4711 --limit 5

  # Show records from a specific hour
  replicad-cli list --since 2026-01-31T12:00:00Z --until 2026-01-31T13:00:00Z

  # Show the last 10 sudo commands by when they happened
  replicad-cli list event.action:sudo --order event -n 10

  # Show records from the last two hours
  replicad-cli list --since 2h

  # Read what a node has while the cluster has no master
  replicad-cli list --level committed -n 10

  # Show the last 20 audit records
  replicad-cli list --header replicad:type=audit -n 20

  # Show orders posted by the "billing" principal
  replicad-cli list --author billing --header kind=order

  # Show anna's last 20 actions on an order in the past 30 days
  replicad-cli list --text order/4711 --header actor=anna --since 30d -n 20

  # Show who deleted or changed something, excluding system users
  replicad-cli list 'verb:(delete OR patch) NOT user:system:*' --fields user,uri

  # Save all failed logins for a spreadsheet
  replicad-cli list --text "login failed" --output csv >logins.csv

  # Export anna's actions with proof, for an auditor
  replicad-cli list user:anna --output evidence >anna.evidence

  # Print only the payloads
  replicad-cli list --output json | jq -r .text""",
    ),
)
@range_options
@click.option(
    "--around",
    type=offset,
    metavar="OFFSET",
    help="Print this record and its neighbors in the selected streams and order. --limit then applies to each side, "
    f"and defaults to {DEFAULT_NEIGHBORS}.",
)
@level_option(LEVELS)
@click.option("--min-offset", type=offset, metavar="N", help="Wait until the node has the record at this offset.")
@filter_options
@rule_option
@printing_options
@click.option("--scan", is_flag=True, help="Bypass the search index; much slower, but authoritative.")
@key_file_option(KEY_FILE_HELP)
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for a response.")
@partial(common_options, formats=(*FORMATS, "csv", "evidence"))
@click.pass_obj
def command(
    session: Session, /, *, timeout_s: float, key_file: Path | None, fields: list[str], full: bool, **read_options: Any
) -> None:
    """Print records from the log.

    The result includes every record that a majority had acknowledged when the command began; see --level.
    With filters, --last and --limit apply to the matching records.
    """
    if read_options["around"] is not None:
        check_around_options(read_options)
    # --from 0 does not exclude anything, so it is compatible with --last.
    if read_options["last"] is not None and read_options["from_offset"]:
        raise click.UsageError(FROM_AND_LAST_ERROR)
    check_list_options(session, read_options, fields=fields, key_file=key_file)
    if session.evidence:
        work = _export_evidence(session, read_options, timeout_s=timeout_s)
    else:
        work = _print_records(session, read_options, timeout_s=timeout_s, key_file=key_file, fields=fields, full=full)
    min_offset = read_options["min_offset"]
    try:
        run(work)
    except Unavailable as error:
        if min_offset is None or not isinstance(error.__cause__, TimeoutError):
            raise
        failure = service_failure(error)  # the node is healthy, but does not have the offset yet
        failure.remedy = f"offset {min_offset} may not exist yet: increase --timeout, or check `replicad-cli status`"
        raise failure from error


async def _print_records(
    session: Session,
    read_options: dict[str, Any],
    *,
    timeout_s: float,
    key_file: Path | None,
    fields: list[str],
    full: bool,
) -> None:
    output = Output(session)
    hints = HintPrinter(output, read_options)
    printer = RecordPrinter(output, read_options, fields=fields, full=full)
    read_options["query"] = printer.query_for(read_options["query"])
    client = make_client(session, timeout_s=timeout_s, encryption=find_encryption(key_file))
    around = read_options.pop("around")
    read = client.list_batches if around is None else partial(surrounding_batches, client, around)
    with closing(output.progress_line()) as progress:
        batches = read(
            **read_options,
            progress=progress.fraction("searching"),
            dropped=deletion_reporter(output),
            explained=hints.keep,
        )
        async with client, aclosing(batches):  # cancel the read even if the output is closed
            async for records in batches:
                progress.close()  # clear the progress line before printing records
                hints.before_results()
                printer.print(records, hints.explanation)
                if output.terminal:
                    output.flush()
    printer.finish()
    hints.finish(is_empty=printer.is_empty)


async def _export_evidence(session: Session, read_options: dict[str, Any], *, timeout_s: float) -> None:
    output = Output(session)
    hints = HintPrinter(output, read_options)
    client = make_client(session, timeout_s=timeout_s)
    line_count = 0
    around = read_options.pop("around")
    async with client:
        if around is not None:
            batches = surrounding_batches(client, around, **read_options)
            offsets = [record.offset async for records in batches for record in records]
            read_options |= {"from_offset": min(offsets), "before_offset": max(offsets) + 1, "limit": None}
        del read_options["order"]
        with closing(output.progress_line()) as progress:
            lines = client.evidence(
                **read_options,
                progress=progress.fraction("exporting"),
                dropped=deletion_reporter(output),
                explained=hints.keep,
            )
            async with aclosing(lines):
                async for line in lines:
                    output.write(line)
                    line_count += 1
    hints.finish(is_empty=line_count == 2)  # only the header and the closing count
