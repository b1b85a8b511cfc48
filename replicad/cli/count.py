"""The ``replicad-cli count`` command."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from contextlib import closing
from decimal import Decimal
from functools import partial
from typing import Any

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, make_client, run
from replicad.cli.filters import QUERY_HELP, HintPrinter, QueryCommand, filter_options, level_option, rule_option
from replicad.cli.options import FORMATS, Session, common_options, epilog, offset, timeout_option, timestamp
from replicad.cli.output import Output
from replicad.cli.records import field_names
from replicad.cli.tables import Columns, shortened, value_in_pipe, value_on_terminal
from replicad.client.read.counting import CountRow, Counts, counts_json, parse_every, result_periods
from replicad.errors import BadRequest
from replicad.log.limits import COMMITTED_LEVELS
from replicad.text.csv_text import csv_head, csv_line
from replicad.text.human import escape_text
from replicad.text.json_text import time_text
from replicad.text.periods import Periods
from replicad.text.units import DAY_S
from replicad.text.zones import parse_zone
from replicad.wire.sums import EXACT, sum_text

MAX_EMPTY_ROWS = 6  # longer runs of empty periods are collapsed into one row
MAX_BAR_WIDTH = 40
_SEEN_TITLES = ("first_seen", "last_seen")
_FRACTION = re.compile(r"\.\d+")
_EIGHTHS = "▏▎▍▌▋▊▉█"
#: Maps a time unit, in milliseconds, to the length of the ISO 8601 timestamp prefix that has that precision.
_TIME_CHARS = {DAY_S * 1000: 10, 60_000: 16, 1000: 19, 1: 23}


def _checked_period(text: str) -> str:
    """Validate a time period and return it unparsed, because the client library needs to know which unit was used."""
    try:
        parse_every(text)
    except BadRequest as exc:
        raise click.BadParameter(exc.message) from exc
    return text


def count_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that select, group and rank the records to count."""
    options = (
        click.option(
            "--by",
            multiple=True,
            metavar="FIELD",
            callback=field_names,
            help="Group by this field; can be specified three times.",
        ),
        click.option(
            "--distinct", metavar="FIELD", help="Also count this field's distinct values, and rank by that number."
        ),
        click.option("--sum", metavar="FIELD", help="Also add up this field's numbers, and rank by the sum."),
        click.option(
            "--top", type=click.IntRange(1), metavar="N", help="Print only the N most frequent values overall."
        ),
        click.option(
            "--rarest", type=click.IntRange(1), metavar="N", help="Print only the N least frequent values instead."
        ),
        click.option("--seen", is_flag=True, help="Also print each row's first and last time on the chosen clock."),
        click.option(
            "--new-since",
            type=timestamp,
            metavar="TIME",
            help="Print only the values that were first seen since this time, such as 7d; implies --seen.",
        ),
        click.option(
            "--every",
            type=_checked_period,
            metavar="PERIOD",
            help="Group by time period, such as 10m, 1d, 1w (ISO weeks), 1mo (calendar months) or 1y.",
        ),
        filter_options,
        click.option("--from", "from_offset", type=offset, metavar="N", help="Only records at or after this offset."),
        click.option("--before", "before_offset", type=offset, metavar="N", help="Only records below this offset."),
    )
    for option in reversed(options):
        command = option(command)
    return command


def checked_cut(options: dict[str, Any]) -> str:
    """Return the ``cut`` argument of :func:`print_counts`. Raises click.UsageError."""
    if options["top"] and options["rarest"]:
        raise click.UsageError("--top and --rarest are mutually exclusive")
    cut = "rarest" if options["rarest"] else "top"
    if options[cut] and not options["by"]:
        raise click.UsageError(f"--{cut} requires --by FIELD")
    if options["new_since"] and not options["by"]:
        raise click.UsageError("--new-since requires --by FIELD")
    return cut


@click.command(
    "count",
    cls=QueryCommand,
    epilog=epilog(
        QUERY_HELP,
        """\
Without --by or --every, text output is just the total. Otherwise, piped
  output has one tab-separated line per row: the start of the period, the
  values (- if the field is missing), and the count. --distinct and --sum
  add a column, or replace the total. --seen adds the first and last time.
JSON output is one object: total, undecided, by, every_ms, rows (time,
  values, count), groups (also as distinct), missing, from_offset,
  before_offset, stale, explanation, and every_months and timezone if they
  apply.
  --distinct adds distinct_field, total_distinct and rows[].distinct; --sum
  adds sum_field, not_numbers and rows[].sum, a string that stays exact;
  --seen adds earliest, new_since, rows[].first_seen and rows[].last_seen.""",
        """\
Examples:
  # Count deletions in the last 24 hours
  replicad-cli count verb:delete --since 24h

  # Show the ten users who were denied access most often
  replicad-cli count 'code:(401 OR 403)' --by user.name --top 10

  # Show the addresses that tried the most accounts
  replicad-cli count 'event.outcome:failure OR event.action:ssh_invalid_user' --by source.ip --distinct user.name

  # Show the addresses that downloaded the most
  replicad-cli count --by source.ip --sum http.response.body.bytes --top 10

  # Show the addresses that first appeared this week
  replicad-cli count --by source.ip --new-since 7d --clock event

  # Count failed logins per hour
  replicad-cli count '"login failed"' --every 1h --clock event""",
    ),
)
@count_options
@rule_option
@level_option(COMMITTED_LEVELS)
@click.option("--min-offset", type=offset, metavar="N", help="Wait until the node has the record at this offset.")
@click.option("--scan", is_flag=True, help="Bypass the search index; much slower, but authoritative.")
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for a response.")
@partial(common_options, formats=(*FORMATS, "csv"))
@click.pass_obj
def command(session: Session, /, *, timeout_s: float, **options: Any) -> None:
    """Count records, optionally grouped by field value or time.

    Counts are always exact: the command fails rather than return an estimate. If a field has multiple values, the
    record is counted once per value.
    """
    cut = checked_cut(options)
    output = Output(session)
    hints = HintPrinter(output, options)

    async def work() -> Counts:
        async with make_client(session, timeout_s=timeout_s) as client:
            with closing(output.progress_line()) as progress:
                return await client.count(**options, all_notes=True, progress=progress.fraction("counting"))

    counts = run(work())
    with hints.around_results(counts.explanation, is_empty=not counts.total):
        print_counts(output, counts, cut=cut, timezone=options["timezone"])


def print_counts(output: Output, counts: Counts, *, cut: str = "top", timezone: str | None = None) -> None:
    """Print record counts in the selected output format.

    ``cut`` is "top" or "rarest", depending on whether the most or least frequent values were requested.
    """
    output.make_private()
    has_rows = counts.by or counts.every_ms or (counts.seen and counts.total)
    rows = counts.rows if has_rows or counts.rows else [CountRow(None, (), counts.total)]
    measure = _measure_title(counts)
    periods = result_periods(counts)
    zone = parse_zone(timezone) if timezone else None

    def time_cell(row: CountRow) -> list[str]:
        return [periods.start_text(row.time_ms or 0)] if periods else []

    def numbers(row: CountRow) -> list[Decimal]:
        return [Decimal(row.count), _ranked_number(row)] if measure else [Decimal(row.count)]

    def seen_cells(row: CountRow) -> list[str | None]:
        times_ms = (row.first_seen_ms, row.last_seen_ms) if counts.seen else ()
        return [None if time_ms is None else time_text(time_ms, zone) for time_ms in times_ms]

    if output.csv:
        time_title = ["time"] if counts.every_ms else []
        output.write(csv_head([*time_title, *counts.by, "count", *measure, *(_SEEN_TITLES if counts.seen else ())]))
        for row in rows:
            output.write(csv_line([*time_cell(row), *row.values, *numbers(row), *seen_cells(row)]))
    elif output.json or not has_rows:
        output.show("" if has_rows else f"{numbers(rows[0])[-1]:f}", counts_json(counts))
    elif not output.terminal:
        for row in rows:
            cells = [*time_cell(row), *map(value_in_pipe, row.values), *map(sum_text, numbers(row))]
            output.lines(["\t".join([*cells, *map(value_in_pipe, seen_cells(row))])])
    elif counts.rows:
        head, *lines = _chart(counts, seen_cells, bar_ends=_EIGHTHS if output.is_utf8 else "#")
        output.lines([output.style(head, bold=True), *lines, output.style(_summary(counts, cut), dim=True)])


def _measure_title(counts: Counts) -> list[str]:
    """Return the title of the additional column, if there is one."""
    if counts.distinct_field:
        return ["distinct"]
    return ["sum"] if counts.sum_field else []


def _ranked_number(row: CountRow) -> Decimal:
    if row.sum is not None:
        return EXACT.normalize(row.sum)
    return Decimal(row.count if row.distinct is None else row.distinct)


def _chart(counts: Counts, seen_cells: Callable[[CountRow], list[str | None]], *, bar_ends: str) -> list[str]:
    """Render the counts as a bar chart with a header line. Field values go in the last column, as they can be long."""
    periods = result_periods(counts)
    greatest = max(map(_ranked_number, counts.rows))
    measure = _measure_title(counts)
    bar_width = min(MAX_BAR_WIDTH, shutil.get_terminal_size().columns // (10 if counts.seen else 5 if counts.by else 2))
    time_title = [f"{counts.explanation.clock.upper()} ({periods.timezone or 'UTC'})"] if periods else []
    titles = [measure[0].upper(), "", "COUNT"] if measure else ["COUNT", ""]
    seen_titles = [title.replace("_", " ").upper() for title in _SEEN_TITLES] if counts.seen else []
    table = [[*time_title, *titles, *seen_titles, *map(escape_text, counts.by)]]
    numbers = [periods.number_at(row.time_ms or 0) if periods else 0 for row in counts.rows]
    previous = numbers[0] - 1  # the last period that has been shown
    for period, row in zip(numbers, counts.rows, strict=True):
        if not row.count:
            continue
        time_cell = []
        if periods:
            table += _empty_rows(periods, range(previous + 1, period))
            time_cell = ["" if period == previous else _period_text(row.time_ms or 0, periods)]
            previous = period
        number = _ranked_number(row)
        bar = _bar(bar_width * float(number / greatest), bar_ends) if number > 0 else ""
        count_cell = [f"{row.count:,}"] if measure else []
        values = [value_on_terminal(value and shortened(value)) for value in row.values]
        seen = [_FRACTION.sub("", text or "") for text in seen_cells(row)]
        table.append([*time_cell, f"{number:,f}", bar, *count_cell, *seen, *values])
    if periods:
        table += _empty_rows(periods, range(previous + 1, numbers[-1] + 1))
    return Columns(number_column=len(time_title)).lines(table)


def _empty_rows(periods: Periods, numbers: range) -> list[list[str]]:
    if len(numbers) > MAX_EMPTY_ROWS:
        return [[f"({len(numbers):,} periods)", "0"]]
    return [[_period_text(periods.start_ms(number), periods), "0"] for number in numbers]


def _period_text(start_ms: int, periods: Periods) -> str:
    length = next(length for unit_ms, length in _TIME_CHARS.items() if periods.every_ms % unit_ms == 0)
    return periods.start_text(start_ms)[: len("2027-01") if periods.every_months else length].replace("T", " ")


def _bar(width: float, ends: str) -> str:
    """Render one bar of the chart, using at least one character.

    ``ends`` contains the characters that can end the bar, from the thinnest block to the full-width one.
    """
    steps = max(1, round(width * len(ends)))
    whole, end = divmod(steps - 1, len(ends))
    return ends[-1] * whole + ends[end]


def _summary(counts: Counts, cut: str) -> str:
    text = "1 record" if counts.total == 1 else f"{counts.total:,} records"
    shown = len({row.values for row in counts.rows})
    if shown < counts.groups:
        text += f"; the {cut} {shown:,} of {counts.groups:,} values"
        if counts.missing:
            text += ", counting (none) as one"
    if counts.new_since_ms is not None:
        text += f"; {counts.groups:,} new"
    if sum(row.count for row in counts.rows) > counts.total:
        text += "; records with multiple values are counted once per value"
    return text
