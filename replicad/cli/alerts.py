"""The ``replicad-cli alerts`` commands."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import UTC, date, datetime, timedelta
from functools import partial
from typing import TypeVar

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, run_with_client
from replicad.cli.errors import Failure
from replicad.cli.options import (
    FORMATS,
    CommandGroup,
    Session,
    common_options,
    epilog,
    offset,
    timeout_option,
    timestamp,
)
from replicad.cli.output import Output
from replicad.client import AsyncClient
from replicad.client.alert_log import STREAM, AlertLog, Entry, Type, alert_log_of
from replicad.client.alerts import alert_json, sentence_of
from replicad.errors import NotFound
from replicad.rules import review
from replicad.rules.review import Day
from replicad.text.csv_text import csv_head, csv_line
from replicad.text.human import count_text, escape_text
from replicad.text.json_text import time_text

T = TypeVar("T")

_timeout_option = timeout_option(DEFAULT_TIMEOUT, "How long to wait for each response.")


def _with_log(session: Session, timeout_s: float, work: Callable[[AsyncClient, AlertLog], Awaitable[T]]) -> T:
    async def open_and_work(client: AsyncClient) -> T:
        return await work(client, await alert_log_of(client))

    return run_with_client(session, open_and_work, timeout_s=timeout_s)


def number(text: str) -> int:
    """Parse an alert's number."""
    return offset(text, "an alert's number")


def day(text: str) -> date:
    """Parse a day."""
    return timestamp(text).astimezone(UTC).date()


def _minute(time_ms: int) -> str:
    return f"{time_text(time_ms)[:16]}Z"


def _signature_fields(entry: Entry) -> dict[str, str]:
    return {"signed_by": entry.author, "signed_at": time_text(entry.time_ms), "note": entry.note}


@click.group(
    "alerts",
    cls=CommandGroup,
    invoke_without_command=True,
    epilog=epilog(
        """\
JSON fields: offset (the alert's number), time_ms, values, text,
  acknowledged_by, acknowledged_ms, note, and those of the alert's record
  (docs/reference/rules.md).""",
        """\
Examples:
  # List the alerts that nobody has acknowledged
  replicad-cli alerts""",
    ),
)
@click.option("--all", "includes_all", is_flag=True, help="Include the acknowledged alerts.")
@click.option("--rule", metavar="NAME", help="Only the alerts of this rule.")
@click.option("--since", type=timestamp, metavar="TIME", help="Only the alerts raised at or after this time.")
@_timeout_option
@common_options
@click.pass_obj
def command(
    session: Session, *, includes_all: bool, rule: str | None, since: datetime | None, timeout_s: float
) -> None:
    """List and acknowledge alerts, sign a day's review, and report on a period.

    Without a subcommand, this command lists the open alerts, with the values that your token can read.
    """
    if click.get_current_context().invoked_subcommand:
        return
    output = Output(session)

    async def show(_: AsyncClient, log: AlertLog) -> None:
        rows = []
        for alert in await log.listing(limit=None, includes_acknowledged=includes_all, rule=rule, since=since):
            cells = [str(alert.offset), _minute(alert.time_ms), alert.severity, alert.rule]
            if includes_all:
                cells.append(escape_text(alert.acknowledged_by or "-"))
            cells += ["-" if alert.record is None else str(alert.record), sentence_of(alert, escape_text)]
            rows.append((cells, alert_json(alert)))
        titles = [
            "ALERT",
            "RAISED",
            "SEVERITY",
            "RULE",
            *(["ACKNOWLEDGED BY"] if includes_all else []),
            "RECORD",
            "WHAT",
        ]
        output.table(titles, rows)
        if not rows and rule and rule not in await log.rules():
            output.note(f"no rule named {rule!r} is in force")
        elif not rows and await log.newest(Type.RULES):
            output.hint("there are no such alerts" if includes_all or rule or since else "there are no open alerts")
        elif not rows:
            output.note(
                f"no rules have been run by {' or '.join(sorted(log.runners))}; see `replicad-cli rules --help`"
            )

    _with_log(session, timeout_s, show)


@command.command(
    "ack",
    epilog=epilog(
        """\
Examples:
  # Close an alert
  replicad-cli alerts ack 4711 "INC-7, key rotated\""""
    ),
)
@click.argument("alerts", metavar="ALERT...", nargs=-1, required=True, type=number)
@click.argument("note")
@_timeout_option
@common_options
@click.pass_obj
def acknowledge(session: Session, *, alerts: tuple[int, ...], note: str, timeout_s: float) -> None:
    """Record under your name that alerts have been dealt with."""
    if note.isdecimal():
        raise click.UsageError("the last argument must be a note; add one that says what was found or done")
    try:
        run_with_client(session, lambda client: client.acknowledge(*alerts, note=note), timeout_s=timeout_s)
    except NotFound as exc:
        raise Failure(exc.message, exit_code=exc.exit_code, remedy="replicad-cli alerts --all") from exc
    Output(session).show_completed(f"acknowledged {count_text(len(alerts), 'alert')}", {"acknowledged": alerts})


@command.command(
    "sign",
    epilog=epilog(
        """\
Examples:
  # Record yesterday's review
  replicad-cli alerts sign yesterday reviewed"""
    ),
)
@click.argument("signed", metavar="DAY", type=day)
@click.argument("note")
@_timeout_option
@common_options
@click.pass_obj
def sign(session: Session, *, signed: date, note: str, timeout_s: float) -> None:
    """Record under your name that a day, in UTC, has been reviewed."""

    async def sign_and_report(client: AsyncClient, log: AlertLog) -> list[Day]:
        await review.sign(client, log, signed, note)
        return await review.report(client, log, signed, signed + timedelta(days=1))

    [row] = _with_log(session, timeout_s, sign_and_report)
    text = f"signed {signed}: {count_text(row.alerts, 'alert')}, {row.open} open; evaluated: {row.evaluated}"
    Output(session).show_completed(text, _day_fields(row))


def _day_fields(row: Day) -> dict[str, object]:
    counts = {"day": row.day.isoformat(), "evaluated": row.evaluated, "alerts": row.alerts, "open": row.open}
    return {**counts, "signatures": list(map(_signature_fields, row.signatures)), "reviewed": row.reviewed}


@command.command(
    "report",
    epilog=epilog(
        """\
JSON fields: day, evaluated, alerts, open, signatures (signed_by,
  signed_at, note), reviewed.
Evidence output has every record of the alert stream from --since on,
  because acknowledgments and signatures come after their day.""",
        """\
Examples:
  # Report on the last week
  replicad-cli alerts report --since 7d""",
    ),
)
@click.option("--since", "first", type=day, default="7d", metavar="DAY", show_default=True, help="The first day.")
@click.option("--until", "stop", type=day, metavar="DAY", help="The day after the last.  [default: tomorrow]")
@_timeout_option
@partial(common_options, formats=(*FORMATS, "csv", "evidence"))
@click.pass_obj
def report(session: Session, *, first: date, stop: date | None, timeout_s: float) -> None:
    """Show for each day, in UTC, whether it was evaluated and signed, and how many alerts are open."""
    output = Output(session)

    async def export(client: AsyncClient) -> None:
        async for line in client.evidence(stream=STREAM, since=review.start_of(first)):
            output.write(line)

    if session.evidence:
        run_with_client(session, export, timeout_s=timeout_s)
        return
    rows = _with_log(session, timeout_s, lambda client, log: review.report(client, log, first, stop or date.max))
    reviewed = sorted(set[str]().union(*(row.reviewed for row in rows)))
    if session.csv:
        output.as_utf8()
        output.write(csv_head(["day", "evaluated", "alerts", "open", "signed_by", "signed_at", "note", *reviewed]))
        for row in rows:
            columns = zip(*(_signature_fields(entry).values() for entry in row.signatures), strict=True)
            signature = ["; ".join(column) for column in columns] or [""] * 3
            counts = map(row.reviewed.get, reviewed)
            output.write(csv_line([row.day.isoformat(), row.evaluated, row.alerts, row.open, *signature, *counts]))
        return
    titles = ["DAY", "EVALUATED", "ALERTS", "OPEN", "SIGNED BY", "SIGNED AT", *reviewed]
    output.table(titles, [(_day_cells(row, reviewed), _day_fields(row)) for row in rows])


def _day_cells(row: Day, reviewed: list[str]) -> list[str]:
    authors = ", ".join(escape_text(entry.author) for entry in row.signatures)
    signed = [authors or "-", ", ".join(_minute(entry.time_ms) for entry in row.signatures) or "-"]
    counts = [str(row.reviewed.get(name, "-")) for name in reviewed]
    return [row.day.isoformat(), row.evaluated, str(row.alerts), str(row.open), *signed, *counts]
