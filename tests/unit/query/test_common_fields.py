"""A sample of each known service, with the user, address, action and outcome that are derived from it."""

from __future__ import annotations

import json
from typing import Any

import pytest

from replicad.query.event import Event
from replicad.query.formats.common import COMMON_FIELDS, SOURCES
from replicad.wire.records import Record
from tests.support.known_sources import IP, SAMPLES, TRAIL


def event_of(payload: Any, **headers: str) -> Event:
    text = payload if isinstance(payload, str) else json.dumps(payload)
    return Event(Record(0, 0, 1_800_000_000_000, "id", "author", headers, text.encode(), True, False))


def common(event: Event) -> str:
    return " ".join(",".join(event.values(name)) or "-" for name in COMMON_FIELDS)


@pytest.mark.parametrize(("payload", "expected"), SAMPLES, ids=[expected for _, expected in SAMPLES])
def test_fields_are_derived(payload: Any, expected: str) -> None:
    assert common(event_of(payload)) == expected


@pytest.mark.parametrize("required", [source.required for source in SOURCES], ids=" ".join)
def test_every_source_has_a_sample(required: tuple[str, ...]) -> None:
    assert any(event_of(payload).fields.keys() >= set(required) for payload, _ in SAMPLES)


def test_own_field_wins() -> None:
    event = event_of({**TRAIL, "source": {"ip": "own"}}, **{"event.action": "header"})
    assert (common(event), list(event.derived)) == ("- own header success", ["event.outcome"])


def test_event_in_an_envelope_counts_unless_a_local_user_can_forge_it() -> None:
    message = json.dumps(TRAIL)
    assert common(event_of({"message": message})) == f"- {IP} ListBuckets success"
    assert common(event_of({"MESSAGE": message, "__CURSOR": "s=1", "_UID": "1000"})) == "- - - -"


def test_cell_shows_an_object_and_an_array_as_they_are() -> None:
    targets = [{"type": "User"}, {"type": "User"}, {"type": "Group"}]
    event = event_of({"auditID": "1", "verb": "get", "user": {"username": "mira"}, "target": targets})
    assert list(event.cells(["user", "target.type"])) == [('{"username":"mira"}',), ("User", "User", "Group")]
