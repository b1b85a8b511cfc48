"""``replicad-cli list``."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import aclosing, closing
from functools import partial
from pathlib import Path
from typing import Any

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, find_encryption, make_client, run
from replicad.cli.errors import service_failure
from replicad.cli.options import (
    FORMATS,
    Session,
    common_options,
    count,
    epilog,
    header_option,
    key_file_option,
    offset,
    timeout_option,
    timestamp,
)
from replicad.cli.output import Output, ProgressLine
from replicad.errors import OffsetExpired, Unavailable
from replicad.log.limits import LEVELS
from replicad.wire.csv_text import CSV_HEAD, record_csv

FIELDS_HELP = """\
Text output in a pipe has one record per line. The fields are separated by
  tabs: offset, time, committed or uncommitted, id, author, headers
  (key=value,key=value or -), payload. Characters that are not printable are
  escaped; `printf %b` in bash restores them.
The author is the name of the token or certificate that posted the message.
  Records whose ids begin with replicad: are replicad's own: of a new master,
  an audit event, a consumer's position, or retention.
JSON fields: offset, epoch, time, id, author, headers, committed, encrypted,
  decrypted, payload (base64), text (only if the payload is UTF-8).
Encrypted payloads are decrypted if a matching key is available. Otherwise
  text output shows "(encrypted)" and the ciphertext."""
FROM_AND_LAST_ERROR = "--from and --last both set the first record: omit one of them."
KEY_FILE_HELP = "File with keys to decrypt payloads.  [default: FERNET_KEY, else REPLICAD_FERNET_KEY_FILE]"


def dropped_notes(output: Output) -> Callable[[OffsetExpired], None]:
    """Return a function that reports that a read has reached the oldest record that retention keeps."""

    def report(error: OffsetExpired) -> None:
        # An error has the form "what happened: why". Only the reason is shown: the user has asked for no offset.
        _, _, reason = error.message.partition(": ")
        output.note(f"older records were dropped: {reason}")

    return report


def filter_options(command: Callable[..., None], *, include_system: bool = False) -> Callable[..., None]:
    """Add the filters of ``list`` and ``tail``, under the names of the library's arguments."""
    options = (
        click.option(
            "--id",
            metavar="ID",
            help="Print only the record with this id; if there is none, the records ID~... of a source.",
        ),
        click.option("--author", metavar="NAME", help="Print only records that this principal posted."),
        header_option("Print only records with this header; can be repeated."),
        click.option(
            "--text",
            multiple=True,
            metavar="TEXT",
            help="Print only records whose payload has this text as whole words, in any ASCII case; can be repeated.",
        ),
        click.option(
            "--since",
            type=timestamp,
            metavar="TIME",
            help="Print records from this time on: ISO 8601 (default: UTC), an age such as 2h or 7d, or Unix time.",
        ),
        click.option("--until", type=timestamp, metavar="TIME", help="Print records before this time."),
        click.option(
            "--include-system/--no-include-system",
            default=include_system,
            help="Whether to print replicad's own records. A filter on a replicad: id or header, or on a node: author, "
            f"always prints them.  [default: {'yes' if include_system else 'no'}]",
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


#: What other search tools take as an operator. gateway/static/query.js has the same pattern.
OPERATOR = re.compile(
    r"^(?:AND|OR|NOT|TO|&&)$"  # a keyword
    r"|^[-+!(=~]"  # a prefix, as in -word
    r"|[*?<>|]|!="  # a wildcard, a comparison or an alternative
    r"|[!)]$|~\d*$"  # a suffix, as in the fuzzy word~2
    r"|(?:\d\.\d+|:[\da-fA-F]*)\/\d{1,3}$"  # a range of IP addresses, as in 10.0.0.0/8
)


def note_operators(output: Output, filters: Mapping[str, Any]) -> None:
    """Print a note if a filter of :func:`filter_options` seems to use an operator, which the search does not have."""
    headers = filters["headers"] or {}
    values = [*filters["text"], *headers, *headers.values(), filters["author"] or "", filters["id"] or ""]
    for term in " ".join(values).split():
        if OPERATOR.search(term):
            output.note(
                f"{term!r} is not an operator here: the search has no AND, OR, NOT, wildcards, comparisons or address "
                "ranges; it finds whole words and exact values"
            )
            return


@click.command(
    "list",
    epilog=epilog(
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
@click.option("--scan", is_flag=True, help="Read all records instead of using the search index; much slower.")
@key_file_option(KEY_FILE_HELP)
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for an answer.")
@partial(common_options, formats=(*FORMATS, "csv"))
@click.pass_obj
def command(session: Session, /, *, timeout_s: float, key_file: Path | None, **read_options: Any) -> None:
    """Print records of the log.

    The first node that answers serves them, in the order of their offsets. It may be a worker that lags behind the
    master: see --level and --min-offset. With filters, --last and --limit count the records that match.
    """
    # --from 0 excludes no record, so it does not contradict --last.
    if read_options["last"] is not None and read_options["from_offset"]:
        raise click.UsageError(FROM_AND_LAST_ERROR)
    output = Output(session)
    note_operators(output, read_options)
    encryption = find_encryption(key_file)

    async def work() -> None:
        client = make_client(session, timeout_s=timeout_s, encryption=encryption)
        head = CSV_HEAD if session.csv else ""  # after the first answer, so that an error leaves no output
        with closing(ProgressLine("searching", output)) as progress:
            batches = client.list_batches(**read_options, progress=progress.show, dropped=dropped_notes(output))
            async with client, aclosing(batches):  # ends the read, also if the output is closed
                async for records in batches:
                    progress.close()  # the records must not be printed into its line
                    if session.csv:
                        output.write(head + "".join(map(record_csv, records)), flush=output.terminal)
                        head = ""
                    else:
                        output.records(records, flush=output.terminal)
        output.write(head)  # a CSV file without records still has its titles

    if session.csv:
        output.as_utf8()
    min_offset = read_options["min_offset"]
    try:
        run(work())
    except Unavailable as error:
        if min_offset is None or not isinstance(error.__cause__, TimeoutError):
            raise
        failure = service_failure(error)  # the node is healthy, but does not have the offset yet
        failure.remedy = f"offset {min_offset} may not exist yet: use a longer --timeout, or check replicad-cli status"
        raise failure from error
