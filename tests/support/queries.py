"""Helpers for query tests: build single events, and check the invariants that every query must satisfy."""

from __future__ import annotations

import json
import re
from typing import Any

from replicad.errors import BadRequest, ErrorVariant
from replicad.log.limits import MAX_INT64
from replicad.query.canonical import canonical_query
from replicad.query.conditions import And, Condition, During, Not, Or, all_of
from replicad.query.event import Event
from replicad.query.parser import parse_query, query_regexes
from replicad.query.regexes import check_regexes
from replicad.wire.records import Record

NOON_MS = 1_796_126_400_000  # 2026-12-01T12:00:00Z


def event_with(payload: object, **attributes: Any) -> Event:
    """Return an event that arrived at NOON_MS. Payloads other than bytes are encoded as JSON."""
    content = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
    return Event(Record(0, 1, NOON_MS, "id-0", "shop", {}, content, True)._replace(**attributes))


def event_time_ms(value: str) -> int | None:
    """Return the event time of a JSON event with this timestamp, or None if it is undated."""
    event = event_with({"time": value})
    return event.time_ms("@event_time") if event.values("@undated") == ("false",) else None


def checked_parse(query: str) -> Condition:
    """Parse a query and check its canonical form. If the query is invalid, check and re-raise the BadRequest."""
    try:
        condition = parse_query(query)
        check_regexes(query_regexes(query))
    except BadRequest as error:
        _check_error(error, query)
        raise
    check_canonical_form(condition)
    return condition


def check_canonical_form(condition: Condition) -> None:
    """Assert that the canonical form parses to the same tree, unless it exceeds the query size limits."""
    canonical = canonical_query(condition)
    try:
        reparsed = parse_query(canonical)
    except BadRequest as error:
        if re.search(r"more than \d+ (characters|conditions|levels)", error.message):
            return
        raise AssertionError(f"{canonical!r}: {error}") from error
    assert _with_open_periods(reparsed) == _with_open_periods(condition), canonical


def _with_open_periods(condition: Condition) -> Condition:
    """Split each bounded time range into two open-ended ranges, as the canonical form does."""
    match condition:
        case And(parts):
            return all_of(map(_with_open_periods, parts))
        case Or(parts):
            return Or(tuple(map(_with_open_periods, parts)))
        case Not(part):
            return Not(_with_open_periods(part))
        case During(field, since_ms, until_ms) if since_ms > 0 and until_ms < MAX_INT64:
            return And((During(field, since_ms=since_ms), During(field, until_ms=until_ms)))
    return condition


def _check_error(error: BadRequest, query: str) -> None:
    assert error.variant == ErrorVariant.INVALID_QUERY
    assert error.offset is not None
    assert 0 <= error.offset <= len(query)
    assert error.message.startswith(f"invalid query at position {error.offset + 1}: ")
    assert error.message.isprintable()
    assert len(error.message) <= 400
