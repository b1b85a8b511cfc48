"""The ``replicad-cli fields`` command."""

from __future__ import annotations

from functools import partial
from typing import Any

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, make_client, run
from replicad.cli.filters import QUERY_HELP, HintPrinter, QueryCommand, filter_options, level_option
from replicad.cli.options import FORMATS, Session, common_options, epilog, timeout_option
from replicad.cli.output import Output
from replicad.cli.tables import Columns, value_in_pipe, value_on_terminal
from replicad.client.read.counting import RecentFields, fields_json
from replicad.log.limits import COMMITTED_LEVELS
from replicad.text.csv_text import csv_head, csv_line
from replicad.text.human import count_text
from replicad.wire.public import PAGE_RECORDS


@click.command(
    "fields",
    cls=QueryCommand,
    epilog=epilog(
        QUERY_HELP,
        """\
Piped output has one tab-separated line per field: its name, the number of
  examined records that contain it, and the start of its most recent value.
JSON output is one object: total, fields (name, count, example), explanation.""",
        """\
Examples:
  # Show the fields that you can search
  replicad-cli fields

  # Show the fields of delete events
  replicad-cli fields verb:delete""",
    ),
)
@click.option(
    "--limit",
    type=click.IntRange(1),
    default=PAGE_RECORDS,
    show_default=True,
    metavar="N",
    help="Maximum number of records to examine.",
)
@level_option(COMMITTED_LEVELS)
@filter_options
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for a response.")
@partial(common_options, formats=(*FORMATS, "csv"))
@click.pass_obj
def command(session: Session, /, *, timeout_s: float, **options: Any) -> None:
    """List the fields in recent records, with an example value for each.

    A field is a header, a path in a JSON payload, or a value extracted from a known log format. Older records may
    contain different fields. To list those fields, use a filter that selects the older records.
    """
    output = Output(session)
    hints = HintPrinter(output, options)

    async def work() -> RecentFields:
        async with make_client(session, timeout_s=timeout_s) as client:
            return await client.fields(**options, all_notes=True)

    recent = run(work())
    with hints.around_results(recent.explanation, is_empty=not recent.total):
        print_fields(output, recent)


def print_fields(output: Output, recent: RecentFields) -> None:
    """Print the fields in the selected output format."""
    output.make_private()
    fields = recent.fields
    examined = f"the newest {count_text(recent.total, 'matching record')}"
    if output.json:
        output.show("", fields_json(recent))
    elif output.csv:
        output.write(csv_head(["name", "count", "example"]))
        output.write("".join(csv_line([field.name, field.count, field.example]) for field in fields))
    elif not output.terminal:
        output.lines(f"{value_in_pipe(field.name)}\t{field.count}\t{value_in_pipe(field.example)}" for field in fields)
    elif fields:
        table = [
            [value_on_terminal(field.name), str(field.count), value_on_terminal(field.example)] for field in fields
        ]
        head, *lines = Columns(number_column=1).lines([["FIELD", "RECORDS", "EXAMPLE"], *table])
        summary = f"{count_text(len(fields), 'field')} in {examined}"
        output.lines([output.style(head, bold=True), *lines, output.style(summary, dim=True)])
    if recent.total and not fields:
        output.note(f"no headers or readable JSON fields found in {examined}; search for words instead")
