"""The daily review: summaries, signatures, and the report on them. Days are in UTC."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, date, datetime, timedelta
from typing import Any, NamedTuple

from replicad.client import AsyncClient
from replicad.client.alert_log import AlertLog, Entry, Type, check_note
from replicad.errors import BadRequest
from replicad.rules.evaluation import moment, rule_filter
from replicad.rules.file import RulesFile
from replicad.text.units import period_text

LATE_MS = 3_600_000  # after the end of its day, a summary waits this long for lagging rules, and then counts as late
MAX_REPORT_DAYS = 4000
DAY = timedelta(days=1)


class Day(NamedTuple):
    """A row of the report.

    Attributes:
        evaluated: yes, no, partly, pending, deleted, or how late, as in "3h late".
        alerts: The number of those that were raised on this day.
        open: How many of them nobody has acknowledged.
        signatures: The first one of each author.
        reviewed: The number of matches of each rule with ``review``.
    """

    day: date
    evaluated: str
    alerts: int
    open: int
    signatures: Sequence[Entry]
    reviewed: Mapping[str, int]


def start_of(day: date) -> datetime:
    return datetime(day.year, day.month, day.day, tzinfo=UTC)


def _end_ms(day: date) -> int:
    return round(1000 * start_of(day + DAY).timestamp())


def _days(first: date, stop: date) -> Iterator[date]:
    return (first + number * DAY for number in range((stop - first).days))


async def summarize_days(log: AlertLog, file: RulesFile, *, now_ms: int, lagging: Sequence[str]) -> None:
    """Record that each day has been evaluated, once it has ended. Raises ReplicadError."""
    if last := await log.newest(Type.SUMMARY):
        first = date.fromisoformat(last.body["day"]) + DAY
    else:
        first = min([moment(entry.time_ms).date() async for entry in log.entries(Type.RULES, limit=1)] or [date.max])
    for day in _days(first, moment(now_ms).date()):
        if lagging and now_ms < _end_ms(day) + LATE_MS:
            return
        reviewed = {}
        for rule in file.rules:
            if rule.review:
                period: dict[str, Any] = {"since": start_of(day), "until": start_of(day + DAY)}
                reviewed[rule.name] = (await log.count(rule_filter(rule, **period))).total
        body = {"day": day.isoformat(), "lagging": lagging, "reviewed": reviewed, "rules": file.definitions}
        await log.put(Type.SUMMARY, day.isoformat(), body)


async def sign(client: AsyncClient, log: AlertLog, day: date, note: str) -> None:
    """State that a day has been reviewed. Raises ReplicadError."""
    check_note(note)
    today = moment((await client.status()).time_ms).date()
    if day >= today:
        raise BadRequest(f"{day} has not ended in UTC yet; the last day that can be signed is {today - DAY}")
    await log.post(Type.SIGNATURE, {"day": day.isoformat(), "note": note})


async def report(client: AsyncClient, log: AlertLog, first: date, stop: date) -> list[Day]:
    """Return the days from ``first`` up to ``stop`` or today. Raises ReplicadError."""
    status = await client.status()
    stop = min(stop, moment(status.time_ms).date() + DAY)
    if not 0 < (stop - first).days <= MAX_REPORT_DAYS:
        raise BadRequest(
            f"the period must include 1 to {MAX_REPORT_DAYS:,} days up to today; check --since and --until"
        )
    since = start_of(first)
    summaries = {entry.body["day"]: entry async for entry in log.entries(Type.SUMMARY, since=since, newest_first=True)}
    ends_ms = {day.isoformat(): _end_ms(day) for day in _days(first, stop)}
    signatures = defaultdict[str, dict[str, Entry]](dict)
    async for entry in log.entries(Type.SIGNATURE, since=since):
        signed = entry.body.get("day")
        if isinstance(signed, str) and entry.time_ms >= ends_ms.get(signed, entry.time_ms + 1):
            signatures[signed].setdefault(entry.author, entry)
    raised = Counter[date]()
    unacknowledged = Counter[date]()
    async for alert in log.alerts(includes_acknowledged=True, since=since, until=start_of(stop)):
        raised[moment(alert.time_ms).date()] += 1
        unacknowledged[moment(alert.time_ms).date()] += alert.acknowledged_by is None
    oldest = client.list(limit=1, stream=False, include_system=True)
    complete_from = min([moment(record.time_ms).date() + DAY async for record in oldest] or [stop])

    rows = []
    for day in _days(first, stop):
        summary = summaries.get(day.isoformat())
        is_deleted = status.begin > 0 and day < complete_from
        evaluated = "deleted" if is_deleted else _evaluated(day, summary, now_ms=status.time_ms)
        reviewed = summary.body["reviewed"] if summary else {}
        signers = list(signatures[day.isoformat()].values())
        rows.append(Day(day, evaluated, raised[day], unacknowledged[day], signers, reviewed))
    return rows


def _evaluated(day: date, summary: Entry | None, *, now_ms: int) -> str:
    if summary is None:
        return "pending" if now_ms < _end_ms(day) + LATE_MS else "no"
    if summary.body["lagging"]:
        return "partly"
    late_ms = summary.time_ms - _end_ms(day)
    return f"{period_text(late_ms / 1000)} late" if late_ms > LATE_MS else "yes"
