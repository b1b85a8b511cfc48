"""The Alert type, and how it is shown to people (docs/reference/rules.md)."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from types import MappingProxyType
from typing import NamedTuple

from replicad.text.json_text import time_text

SEVERITIES = ("critical", "warning", "info")


class Kind(StrEnum):
    """Why an alert was raised."""

    MATCH = "match"
    THRESHOLD = "threshold"
    NEW = "new"
    SILENT = "silent"
    OLD = "old"
    BACKLOG = "backlog"
    FLOOD = "flood"
    MORE = "more"
    UNDECIDED = "undecided"
    FAILURE = "failure"
    UNSENT = "unsent"


_SENTENCES: Mapping[str, str] = {
    Kind.MATCH: "matched",
    Kind.THRESHOLD: "threshold exceeded by {records}",
    Kind.NEW: "first seen",
    Kind.SILENT: "no match since {since}",
    Kind.OLD: "{author} has sent matches that are dated over a week ago",
    Kind.BACKLOG: "threshold exceeded by {records} from {author}, but only by arrival time, so this may be a backlog",
    Kind.FLOOD: "over {total:,} records are in the window, so the threshold was applied only to the newest",
    Kind.MORE: "{total:,} more alerts, from offset {record} to {last_record}",
    Kind.UNDECIDED: "{author} has sent records that may match a rule, but are too large to evaluate",
    Kind.FAILURE: "the rule has not been evaluated: {detail}",
    Kind.UNSENT: "alerts have not been sent: {detail}",
}


class Alert(NamedTuple):
    """An alert that a rule has raised.

    Attributes:
        key: A unique name, which is the same in whichever pass the alert is raised.
        rule: The rule's name.
        kind: "match", "threshold", "new", "silent", or another of the kinds in the rules reference.
        severity: "critical", "warning" or "info".
        record: The offset of the record that has raised it, if any.
        last_record: For the kind "more", the offset of the last such record.
        group: Which of the record's combinations of ``by`` values it is about.
        author: The record's author.
        total: The number of records in the window or, for the kind "more", of alerts.
        since_ms: The arrival time of its first record.
        until_ms: The arrival time of its last record.
        description: The rule's description.
        query: The rule's query.
        stream: The rule's streams, or none for all.
        by: The fields by which the rule groups.
        show: The rule's further fields.
        notify: The variables that contain its destinations.
        detail: For the kinds "failure" and "unsent", the reason. For a threshold, the field that it adds up.
        offset: The offset of the alert's own record, which is its number.
        time_ms: When it was recorded.
        values: The record's ``by`` and ``show`` fields, unless it is erased or deleted, or the token cannot read it.
        acknowledged_by: Who has acknowledged it first, or None.
        acknowledged_ms: When the log received that acknowledgment, or None.
        note: The acknowledgment's note, or None.
    """

    key: str
    rule: str
    kind: str
    severity: str
    record: int | None = None
    last_record: int | None = None
    group: int = 0
    author: str = ""
    total: int = 1
    since_ms: int = 0
    until_ms: int = 0
    description: str = ""
    query: str = ""
    stream: Sequence[str] = ()
    by: Sequence[str] = ()
    show: Sequence[str] = ()
    notify: Sequence[str] = ()
    detail: str = ""
    offset: int = 0
    time_ms: int = 0
    values: Mapping[str, str] = MappingProxyType({})
    acknowledged_by: str | None = None
    acknowledged_ms: int | None = None
    note: str | None = None


#: What the payload of an alert contains. Readers add the rest, so that no value is ever copied into the log.
STORED_FIELDS = Alert._fields[: Alert._fields.index("offset")]


def sentence_of(alert: Alert, escape: Callable[[str], str] = str) -> str:
    """Describe an alert in one line. ``escape`` is applied to everything that a writer can choose."""
    fields = alert._asdict() | {"author": escape(alert.author), "detail": " ".join(alert.detail.split())}
    template = _SENTENCES.get(alert.kind, "{kind}")
    if alert.kind == Kind.SILENT and alert.record is None:
        template = "no record matches"
    records = f"{alert.total:,} record{'s' if alert.total != 1 else ''}"
    fields["records"] = f"the sum of {alert.detail} in {records}" if alert.detail else records
    sentence = template.format(**fields, since=time_text(alert.since_ms))
    shown = ", ".join(f"{name}={escape(value)}" for name, value in alert.values.items())
    return f"{sentence}: {shown}" if shown else sentence


def alert_json(alert: Alert) -> dict[str, object]:
    """Return the object for the CLI and the gateway."""
    return {**alert._asdict(), "values": dict(alert.values), "text": sentence_of(alert)}
