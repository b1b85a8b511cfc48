"""``replicad-cli list``."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing, closing
from functools import partial
from pathlib import Path
from typing import Any

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, find_encryption, make_client, run
from replicad.cli.errors import service_failure
from replicad.cli.filters import QUERY_HELP, Notes, QueryCommand, filter_options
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
from replicad.cli.output import Output, ProgressLine
from replicad.cli.records import RecordPrinter, printing_options
from replicad.client.hints import expiry_reason
from replicad.errors import OffsetExpired, Unavailable
from replicad.log.limits import LEVELS

FIELDS_HELP = """\
Text output in a pipe has one record per line. The fields are separated by
  tabs: offset, time, committed or uncommitted, id, author, headers
  (key=value,key=value or -), payload. Characters that are not printable are
  escaped; `printf %b` in bash restores them.
The author is the name of the token or certificate that posted the message.
  Records whose ids begin with replicad: are replicad's own: of a new master,
  an audit event, a consumer's position, or retention.
JSON fields: offset, epoch, time, id, stream, author, headers, committed,
  encrypted, decrypted, payload (base64), text (only for a UTF-8 payload).
Encrypted payloads are decrypted if a matching key is available. Otherwise
  text output shows "(encrypted)" and the ciphertext.
With --fields, a pipe gets only their values: - for none, and commas between
  several. JSON then has offset, and fields with a list of values for each."""
FROM_AND_LAST_ERROR = "--from and --last both set the first record: omit one of them."
KEY_FILE_HELP = "File with keys to decrypt payloads.  [default: FERNET_KEY, else REPLICAD_FERNET_KEY_FILE]"


def dropped_notes(output: Output) -> Callable[[OffsetExpired], None]:
    """Return a function that reports that a read has reached the oldest record that retention keeps."""

    def report(error: OffsetExpired) -> None:
        output.note(f"older records were dropped: {expiry_reason(error)}")

    return report


@click.command(
    "list",
    cls=QueryCommand,
    epilog=epilog(
        QUERY_HELP,
        FIELDS_HELP,
        """\
CSV is for spreadsheets, and is not exact: text that could be a formula gets
  an apostrophe, and a cell is cut at 32,000 characters.""",
        """\
Examples:
  # Show the last 10 records
  replicad-cli list -n 10

  # Show 10 records from offset 100 on
  replicad-cli list --from 100 --limit 10

  # Show the records of one hour
  replicad-cli list --since 2026-01-31T12:00:00Z --until 2026-01-31T13:00:00Z

  # Show the records of the last two hours
  replicad-cli list --since 2h

  # After a post at offset 12: include it, whichever node answers
  replicad-cli list --min-offset 12 -n 1

  # Show the last 20 audit records
  replicad-cli list --header replicad:type=audit -n 20

  # Show the orders that the principal "billing" posted
  replicad-cli list --author billing --header kind=order

  # Show the last 20 times that anna touched an order in 30 days
  replicad-cli list --text order/4711 --header actor=anna --since 30d -n 20

  # Show who deleted or changed something, except the system's own users
  replicad-cli list 'verb:(delete OR patch) NOT user:system:*' --fields user,uri

  # Save all failed logins for a spreadsheet
  replicad-cli list --text "login failed" --output csv >logins.csv

  # Print only the payloads
  replicad-cli list --output json | jq -r .text""",
    ),
)
@click.option(
    "--from",
    "from_offset",
    type=offset,
    metavar="N",
    help="Offset of the first record.  [default: the oldest one]",
)
@click.option("--before", "before_offset", type=offset, metavar="N", help="Print only records below this offset.")
@click.option("--newest-first", is_flag=True, help="Begin with the newest record.")
@click.option("-n", "--last", type=count, metavar="N", help="Print only the last N records.")
@click.option("--limit", type=count, metavar="N", help="Print at most N records.")
@click.option(
    "--level",
    type=click.Choice(LEVELS),
    default="committed",
    show_default=True,
    help="Which records to read; committed: those that cannot be lost; local: all that the node has; linearizable: "
    "the newest committed ones, confirmed by the master.",
)
@click.option("--min-offset", type=offset, metavar="N", help="Wait until the node has the record at this offset.")
@filter_options
@printing_options
@click.option("--scan", is_flag=True, help="Read all records instead of using the search index; much slower.")
@key_file_option(KEY_FILE_HELP)
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for an answer.")
@partial(common_options, formats=(*FORMATS, "csv"))
@click.pass_obj
def command(
    session: Session, /, *, timeout_s: float, key_file: Path | None, fields: list[str], full: bool, **read_options: Any
) -> None:
    """Print records of the log.

    The first node that answers serves them, in the order of their offsets. It may be a worker that lags behind the
    master: see --level and --min-offset. With filters, --last and --limit count the records that match.
    """
    # --from 0 excludes no record, so it does not contradict --last.
    if read_options["last"] is not None and read_options["from_offset"]:
        raise click.UsageError(FROM_AND_LAST_ERROR)
    output = Output(session)
    notes = Notes(output, read_options)
    printer = RecordPrinter(output, fields=fields, full=full)
    read_options["query"] = printer.query_for(read_options["query"])
    encryption = find_encryption(key_file)

    async def work() -> None:
        client = make_client(session, timeout_s=timeout_s, encryption=encryption)
        with closing(ProgressLine("searching", output)) as progress:
            batches = client.list_batches(
                **read_options, progress=progress.show, dropped=dropped_notes(output), explained=notes.keep
            )
            async with client, aclosing(batches):  # ends the read, also if the output is closed
                async for records in batches:
                    progress.close()  # the records must not be printed into its line
                    notes.before_answer()
                    printer.print(records, notes.explanation)
                    if output.terminal:
                        output.flush()
        printer.finish()
        notes.finish(is_empty=printer.is_empty)

    min_offset = read_options["min_offset"]
    try:
        run(work())
    except Unavailable as error:
        if min_offset is None or not isinstance(error.__cause__, TimeoutError):
            raise
        failure = service_failure(error)  # the node is healthy, but does not have the offset yet
        failure.remedy = f"offset {min_offset} may not exist yet: use a longer --timeout, or check replicad-cli status"
        raise failure from error
