"""The records in the alert stream (docs/reference/rules.md).

Any writer that is not stream-limited can post to the stream. So a rule, an alert, a delivery or a summary counts only
if its author has owned the runner's consumer, which takes an admin. An acknowledgment or a signature counts under
whoever has posted it.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Any, NamedTuple, Self

from replicad.client import AsyncClient, Record
from replicad.errors import Erased, IdConflict, OffsetExpired
from replicad.log.position import CONSUMER_HEADER
from replicad.query.canonical import in_quotes
from replicad.query.event import Event, time_fields_with

STREAM = "replicad-alerts"
CONSUMER = "rules"
RUNNER = "rules"  # the principal that is trusted by a stream-limited token, which cannot see the consumer
SEVERITIES = ("critical", "warning", "info")


class Type(StrEnum):
    """What a record in the stream is."""

    RULES = "rules"
    ALERT = "alert"
    DELIVERY = "delivery"
    SUMMARY = "summary"
    PROGRESS = "progress"
    ACKNOWLEDGMENT = "acknowledgment"
    SIGNATURE = "signature"


class Kind(StrEnum):
    """Why an alert was raised."""

    MATCH = "match"
    THRESHOLD = "threshold"
    NEW = "new"
    SILENT = "silent"
    OLD = "old"  # a match whose event time is long before its arrival
    BACKLOG = "backlog"  # a threshold that is exceeded only by arrival time
    FLOOD = "flood"  # too many matches to evaluate a threshold
    MORE = "more"  # the alerts beyond the limit of one pass
    UNDECIDED = "undecided"
    FAILURE = "failure"


class Alert(NamedTuple):
    """The payload of an alert.

    Attributes:
        key: Unique, and the same in whichever pass the alert is raised.
        record: The offset of the record that has raised it, if any.
        last_record: For MORE, that of the last such record.
        group: Which of the record's combinations of ``by`` values it is about.
        author: The record's.
        total: The number of records in the window, or for MORE, of alerts.
        since_ms: The arrival time of its first record.
        until_ms: That of its last one.
        notify: The variables that contain its destinations.
        detail: For FAILURE, the reason.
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


class Entry(NamedTuple):
    """A record of the stream, with its payload as a JSON object."""

    offset: int
    time_ms: int
    author: str
    body: Mapping[str, Any]

    @property
    def alert(self) -> Alert:
        return Alert(**{name: self.body[name] for name in Alert._fields if name in self.body})


def one_of(field: str, values: Iterable[str]) -> str:
    """Return a query for exactly these values."""
    return f"{field}:({' OR '.join(f'={in_quotes(value)}' for value in sorted(values))})"


class AlertLog:
    """Reads and writes the stream. All methods raise ReplicadError.

    Attributes:
        runners: The principals whose records count as the runner's.
        time_fields: Those from which the nodes take event times.
    """

    def __init__(self, client: AsyncClient, runners: Iterable[str], time_fields: Sequence[str]) -> None:
        self.client = client
        self.runners = frozenset(runners)
        self.time_fields = time_fields

    @classmethod
    async def open(cls, client: AsyncClient) -> Self:
        if (await client.principal()).streams:
            counts = await client.count(before_offset=1, stream=False)
            runners = [RUNNER]
        else:
            counts = await client.count(by="owner", headers={CONSUMER_HEADER: CONSUMER}, stream=False)
            runners = [row.values[0] for row in counts.rows if row.values[0]] or [RUNNER]
        return cls(client, runners, time_fields_with(counts.explanation.event_time_fields))

    async def entries(self, type: Type, query: str = "", **options: Any) -> AsyncIterator[Entry]:
        """Yield the records of a type that match a query. The options are those of ``AsyncClient.list``."""
        query = f"type:={type} {query}"
        if type not in (Type.ACKNOWLEDGMENT, Type.SIGNATURE):
            query += f" {one_of('@author', self.runners)}"
        async for record in self.client.list(query=query, stream=STREAM, **options):
            with suppress(ValueError):  # anyone can post anything
                if isinstance(body := record.json(), dict):
                    yield Entry(record.offset, record.time_ms, record.author, body)

    async def newest(self, type: Type, query: str = "") -> Entry | None:
        entries = [entry async for entry in self.entries(type, query, newest_first=True, limit=1)]
        return entries[0] if entries else None

    async def put(self, type: Type, key: str, body: Mapping[str, object]) -> Entry | None:
        """Record this once. If a runner has already recorded the key, return that record instead."""
        payload = {"type": type.value, "key": key, **body}
        record_id = f"{type}/{key}"
        with suppress(IdConflict, Erased):
            if not (await self.client.post(payload, id=record_id, stream=STREAM, write_concern="majority")).duplicate:
                return None
        earlier = await self.newest(type, one_of("key", [key]))
        if earlier is None:  # someone else has claimed the ID
            record_id = f"{record_id}+{secrets.token_hex(5)}"
            await self.client.post(payload, id=record_id, stream=STREAM, write_concern="majority")
        return earlier

    async def event_at(self, offset: int | None) -> Event | None:
        """Return a record, unless it has been deleted or erased, or the token cannot read it."""
        records: list[Record] = []
        if offset is not None:
            with suppress(OffsetExpired):
                listing = self.client.list(offset, before_offset=offset + 1, stream=False, include_system=True)
                records = [record async for record in listing if not record.erased]
        return Event(records[0], self.time_fields) if records else None
