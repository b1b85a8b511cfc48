"""Read and write the records of the alert stream (docs/reference/rules.md).

Any writer that is not stream-limited can post to the stream. So a rule, an alert, a delivery or a summary counts only
if its author has owned the runner's consumer, which takes an admin. An acknowledgment or a signature counts under
whoever has posted it. The former must repeat the alert's nonce, so that a token that cannot read closes no alert.

This module loads the parsers, which is slow, so the client imports it on first use.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from datetime import date
from enum import StrEnum
from functools import partial
from itertools import islice
from typing import Any, NamedTuple, Self

from replicad.client.alerts import STORED_FIELDS, Alert, Kind
from replicad.client.cursor import Range
from replicad.client.explanation import Explanation
from replicad.client.ids import PROCESS_IDS
from replicad.client.nodes import Nodes
from replicad.client.payloads import json_bytes
from replicad.client.read.counting import Counts, count_all, count_request
from replicad.client.read.reading import cursor_for
from replicad.client.types import Record
from replicad.errors import BadRequest, Erased, IdConflict, NotFound, OffsetExpired
from replicad.log.limits import MAX_INT64
from replicad.log.position import CONSUMER_HEADER
from replicad.log.streams import SYSTEM_STREAM, id_in_stream
from replicad.query.canonical import in_quotes, quote_field
from replicad.query.event import Event, time_fields_with
from replicad.query.filters import Filter
from replicad.text.json_text import time_text
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.v1.log_pb2 import PrincipalRequest

STREAM = "replicad-alerts"
CONSUMER = "rules"
RUNNER = "rules-runner"  # whom a stream-limited token trusts, because it cannot see the consumer
MAX_GROUPS = 64  # per record
MAX_NOTE_CHARS = 2000
MAX_ACKNOWLEDGED = 1000  # at once
VALUE_CHARS = 200


class Type(StrEnum):
    """What a record in the stream is."""

    RULES = "rules"
    ALERT = "alert"
    DELIVERY = "delivery"
    SUMMARY = "summary"
    PROGRESS = "progress"
    ACKNOWLEDGMENT = "acknowledgment"
    SIGNATURE = "signature"


class Entry(NamedTuple):
    """A record of the stream, with its payload as a JSON object."""

    offset: int
    time_ms: int
    author: str
    body: Mapping[str, Any]

    @property
    def alert(self) -> Alert:
        stored = {name: self.body[name] for name in STORED_FIELDS if name in self.body}
        return Alert(**stored, offset=self.offset, time_ms=self.time_ms)

    @property
    def note(self) -> str:
        note = self.body.get("note")
        return note[:MAX_NOTE_CHARS].encode(errors="replace").decode() if isinstance(note, str) else ""


def one_of(field: str, values: Iterable[str]) -> str:
    """Return a query for exactly these values."""
    return f"{field}:({' OR '.join(f'={in_quotes(value)}' for value in sorted(values))})"


def groups_of(event: Event, by: Sequence[str]) -> list[tuple[str | None, ...]]:
    """Return the combinations of values, in an order that is the same in every process."""
    groups = islice(event.combinations(by), 64 * MAX_GROUPS)
    return sorted(groups, key=lambda group: [(value is None, value) for value in group])[:MAX_GROUPS]


def search_of(alert: Alert) -> list[tuple[str, str]]:
    """Return the web UI's parameters for an alert's records, or none if it has no records."""
    if alert.record is None:
        return []
    query = alert.query
    if alert.kind in (Kind.THRESHOLD, Kind.BACKLOG):
        values = {name: value for name, value in alert.values.items() if name in alert.by and len(value) <= VALUE_CHARS}
        group = [f"{quote_field(name)}:={in_quotes(value)}" for name, value in values.items()]
        query = " ".join([*group, f"({query})" if query and group else query]).strip()
    search = [("q", query), *(("stream", stream) for stream in alert.stream), ("clock", "arrival")]
    search += [("since", time_text(alert.since_ms)), ("until", time_text(alert.until_ms + 1))]
    return [*(pair for pair in search if pair[1]), ("record", str(alert.record))]


def check_note(note: object) -> None:
    """Raise BadRequest unless this is a note."""
    if not (isinstance(note, str) and note.strip() and len(note) <= MAX_NOTE_CHARS):
        raise BadRequest(f"the note must have 1 to {MAX_NOTE_CHARS:,} characters; say what was found or done")


class AlertLog:
    """The stream, as the client's token or another one sees it. All methods raise ReplicadError.

    Attributes:
        runners: The principals whose records count as the runner's.
        time_fields: Those from which the nodes take event times.
        query_version: Identifies their rules for matching.
    """

    def __init__(self, nodes: Nodes, token: str | None, runners: Iterable[str], explanation: Explanation) -> None:
        self.nodes = nodes
        self._token = token
        self.runners = frozenset(runners)
        self.time_fields = time_fields_with(explanation.event_time_fields)
        self.query_version = explanation.query_version

    @classmethod
    async def open(cls, nodes: Nodes, *, token: str | None = None) -> Self:
        principal = await nodes.call(rpcs.PRINCIPAL, PrincipalRequest(knows_signed_tokens=True), token=token)
        if principal.streams:
            request = count_request(Filter.of(stream=STREAM), before_offset=0)
        else:
            request = count_request(Filter.of(stream=SYSTEM_STREAM, headers={CONSUMER_HEADER: CONSUMER}), by="owner")
        request.skip_hints = True
        counts = await count_all(request, partial(nodes.search, rpcs.COUNT, token=token))
        runners = [owner for row in counts.rows for owner in row.values if owner] or [RUNNER]
        return cls(nodes, token, runners, counts.explanation)

    async def _pages(self, read_range: Range) -> AsyncGenerator[list[Record], None]:
        cursor = cursor_for(replace(read_range, skip_hints=True), may_bulk_read=False)
        async with aclosing(self.nodes.read(cursor, token=self._token)) as pages:
            async for records in pages:
                yield records

    async def newest_records(
        self, match: Filter, *, end: int = MAX_INT64, limit: int | None = None
    ) -> AsyncGenerator[Record, None]:
        """Yield the matches in any stream, newest first."""
        read_range = Range(0, "confirmed", match, limit, end=end, newest_first=True, from_begin=True)
        async with aclosing(self._pages(read_range)) as pages:
            async for records in pages:
                for record in records:
                    yield record

    async def count(self, match: Filter, **options: Any) -> Counts:
        """Count the matches in any stream. See ``count_request`` for the options."""
        request = count_request(match, **options)
        request.skip_hints = True
        return await count_all(request, partial(self.nodes.search, rpcs.COUNT, token=self._token))

    async def _entry_pages(
        self,
        type: Type,
        query: str = "",
        *,
        offsets: range = range(MAX_INT64),
        since: date | str | None = None,
        until: date | str | None = None,
        newest_first: bool = False,
        limit: int | None = None,
    ) -> AsyncGenerator[list[Entry], None]:
        query = f"type:={type} {query}"
        if type not in (Type.ACKNOWLEDGMENT, Type.SIGNATURE):
            query += f" {one_of('@author', self.runners)}"
        match = Filter.of(query=query, stream=STREAM, since=since, until=until)
        read_range = Range(
            offsets.start, "confirmed", match, limit, end=offsets.stop, newest_first=newest_first, from_begin=True
        )
        async with aclosing(self._pages(read_range)) as pages:
            async for records in pages:
                yield list(filter(None, map(_entry_of, records)))

    async def entries(self, type: Type, query: str = "", **options: Any) -> AsyncGenerator[Entry, None]:
        """Yield the retained records of a type that match a query. See ``_entry_pages`` for the options."""
        async with aclosing(self._entry_pages(type, query, **options)) as pages:
            async for entries in pages:
                for entry in entries:
                    yield entry

    async def newest(self, type: Type, query: str = "", **options: Any) -> Entry | None:
        entries = [entry async for entry in self.entries(type, query, newest_first=True, limit=1, **options)]
        return entries[0] if entries else None

    async def rules(self) -> Mapping[str, Mapping[str, Any]]:
        """Return the rules that are in force, as they were written."""
        entry = await self.newest(Type.RULES)
        return entry.body["rules"] if entry else {}

    async def alerts(
        self, *, includes_acknowledged: bool, rule: str | None = None, **period: date | str | None
    ) -> AsyncGenerator[Alert, None]:
        """Yield the alerts without their values, newest first. ``period`` may have ``since`` and ``until``."""
        options: dict[str, Any] = {**period, "newest_first": True}
        query = "" if rule is None else one_of("rule", [rule])
        async with aclosing(self._entry_pages(Type.ALERT, query, **options)) as pages:
            async for entries in pages:
                for alert in await self._with_acknowledgments(entries):
                    if includes_acknowledged or alert.acknowledged_by is None:
                        yield alert

    async def _with_acknowledgments(self, alerts: Sequence[Entry]) -> Iterable[Alert]:
        by_offset = {entry.offset: entry.alert for entry in alerts}
        nonces = {entry.offset: entry.body.get("nonce") for entry in alerts}
        if alerts:
            query = f"alert:[{min(by_offset)} TO {max(by_offset)}]"
            async for entry in self.entries(Type.ACKNOWLEDGMENT, query, offsets=range(min(by_offset), MAX_INT64)):
                offset = entry.body.get("alert")
                alert = by_offset.get(offset) if type(offset) is int else None
                if alert and alert.acknowledged_by is None and entry.body.get("nonce") == nonces[alert.offset]:
                    by_offset[alert.offset] = alert._replace(
                        acknowledged_by=entry.author, acknowledged_ms=entry.time_ms, note=entry.note
                    )
        return by_offset.values()

    async def listing(self, *, limit: int | None, **filters: Any) -> list[Alert]:
        """Return the newest alerts with their values, oldest first. See :meth:`alerts` for the filters."""
        listed: list[Alert] = []
        async with aclosing(self.alerts(**filters)) as alerts:
            async for alert in alerts:
                if len(listed) == limit:
                    break
                listed.append(await self.with_values(alert))
        return listed[::-1]

    async def with_values(self, alert: Alert) -> Alert:
        """Add the ``by`` and ``show`` fields, as far as the token can read them."""
        has_values = (alert.by or alert.show) and alert.kind not in (Kind.MORE, Kind.FLOOD)
        event = await self.event_at(alert.record) if has_values else None
        if event is None:
            return alert
        group = groups_of(event, alert.by)[alert.group :][:1]
        values = dict(zip(alert.by, group[0] if group else (), strict=False))
        for name, cell in zip(alert.show, event.cells(alert.show), strict=True):
            values.setdefault(name, ", ".join(cell))
        return alert._replace(values={name: _cut(value) for name, value in values.items() if value})

    async def event_at(self, offset: int | None) -> Event | None:
        """Return a record, unless it has been deleted or erased, or the token cannot read it."""
        records: list[Record] = []
        if offset is not None:
            with suppress(OffsetExpired):
                pages = self._pages(Range(offset, "confirmed", end=offset + 1))
                records = [record async for page in pages for record in page if not record.erased]
        return Event(records[0], self.time_fields) if records else None

    async def acknowledge(self, offsets: Sequence[int], note: str) -> None:
        """Acknowledge alerts, provided that all of them exist."""
        check_note(note)
        are_numbers = all(type(offset) is int and 0 <= offset < MAX_INT64 for offset in offsets)
        if not (are_numbers and 0 < len(offsets) <= MAX_ACKNOWLEDGED):
            raise BadRequest(f"specify the numbers of 1 to {MAX_ACKNOWLEDGED:,} alerts")
        bodies = []
        for offset in offsets:
            entry = await self.newest(Type.ALERT, offsets=range(offset, offset + 1))
            if entry is None:
                raise NotFound(f"there is no alert {offset}; use a number from the list of alerts")
            bodies.append({"alert": offset, "key": entry.alert.key, "nonce": entry.body.get("nonce"), "note": note})
        for body in bodies:
            await self.post(Type.ACKNOWLEDGMENT, body)

    async def post(self, type: Type, body: Mapping[str, object], *, id: str = "") -> bool:
        """Post a record, and return False if it was a duplicate."""
        request = pb.PostRequest(
            id=id_in_stream(id or PROCESS_IDS.one(), stream=STREAM),
            payload=json_bytes({"type": type.value, **body}, argument="note"),
            write_concern="majority",
        )
        return not (await self.nodes.post(request, token=self._token)).duplicate

    async def put(self, type: Type, key: str, body: Mapping[str, object]) -> Entry | None:
        """Record this once. If a runner has already recorded the key, return that record instead."""
        body = {"key": key, **body}
        with suppress(IdConflict, Erased):
            if await self.post(type, body, id=f"{type}/{key}"):
                return None
        earlier = await self.newest(type, one_of("key", [key]))
        if earlier is None:  # someone else has claimed the ID
            await self.post(type, body, id=f"{type}/{key}+{secrets.token_hex(5)}")
        return earlier


def _entry_of(record: Record) -> Entry | None:
    with suppress(ValueError):  # anyone can post anything
        if isinstance(body := record.json(), dict):
            return Entry(record.offset, record.time_ms, record.author, body)
    return None


def _cut(value: str) -> str:
    text = value[:VALUE_CHARS].encode(errors="replace").decode()
    return text if len(value) <= VALUE_CHARS else f"{text}..."


async def alert_log_of(client: Any) -> AlertLog:
    """Open the stream with the connections and the token of an AsyncClient."""
    return await AlertLog.open(client._nodes)
