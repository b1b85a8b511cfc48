"""Describe an alert for people, with the values that the caller's token can read."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from urllib.parse import urlencode

from replicad.rules.alert_log import Alert, AlertLog, Kind
from replicad.rules.evaluation import groups_of
from replicad.text.json_text import time_text

VALUE_CHARS = 200

_SENTENCES: Mapping[str, str] = {
    Kind.MATCH: "matched",
    Kind.THRESHOLD: "{total:,} records exceed the threshold",
    Kind.NEW: "first seen",
    Kind.SILENT: "no match since {since}",
    Kind.OLD: "{author} has sent matches that are dated over a day ago",
    Kind.BACKLOG: "{total:,} records from {author} exceed the threshold only by arrival time, so may be a backlog",
    Kind.FLOOD: "over {total:,} records are in the window, so the threshold was applied only to the newest",
    Kind.MORE: "{total:,} more alerts, from offset {record} to {last_record}",
    Kind.UNDECIDED: "{author} has sent records that may match a rule, but are too large to evaluate",
    Kind.FAILURE: "the rule has not been evaluated: {detail}",
}


async def values_of(alert: Alert, log: AlertLog) -> dict[str, str]:
    """Return the alert's ``by`` and ``show`` fields. Raises ReplicadError."""
    has_values = (alert.by or alert.show) and alert.kind not in (Kind.MORE, Kind.FLOOD)
    event = await log.event_at(alert.record) if has_values else None
    if event is None:
        return {}
    values = {name: ", ".join(cell) for name, cell in zip(alert.show, event.cells(alert.show), strict=True)}
    for group in groups_of(event, alert.by)[alert.group :][:1]:
        values = {name: value or "" for name, value in zip(alert.by, group, strict=True)} | {
            name: value for name, value in values.items() if name not in alert.by
        }
    return {name: _cut(value) for name, value in values.items() if value}


def _cut(value: str) -> str:
    return value if len(value) <= VALUE_CHARS else f"{value[:VALUE_CHARS]}..."


def sentence_of(alert: Alert, values: Mapping[str, str], escape: Callable[[str], str]) -> str:
    """Return one line. ``escape`` is applied to everything that a writer can choose."""
    fields = alert._asdict() | {"author": escape(alert.author), "detail": " ".join(alert.detail.split())}
    template = _SENTENCES.get(alert.kind, "{kind}")
    if alert.kind == Kind.SILENT and alert.record is None:
        template = "no record matches"
    sentence = template.format(**fields, since=time_text(alert.since_ms))
    shown = ", ".join(f"{name}={escape(value)}" for name, value in values.items())
    return f"{sentence}: {shown}" if shown else sentence


def link_to(alert: Alert, gateway: str) -> str:
    """Return the address of an alert's records in the web UI, or "" if it has none."""
    if not gateway or alert.record is None:
        return ""
    state = [("q", alert.query), *(("stream", stream) for stream in alert.stream), ("clock", "arrival")]
    state += [("since", time_text(alert.since_ms)), ("until", time_text(alert.until_ms + 1))]
    return f"{gateway.rstrip('/')}/#{urlencode([pair for pair in state if pair[1]] + [('record', alert.record)])}"
