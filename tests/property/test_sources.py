"""Property tests that the gateway's parsers agree with Python's JSON decoder and produce only valid messages."""

from __future__ import annotations

import json
from base64 import b64decode
from functools import partial
from random import Random
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from replicad.ingest import json_stream, stream
from replicad.ingest.batch import Selection, parse_batch
from replicad.ingest.entry import Entry
from replicad.ingest.journal import parse_journal
from replicad.ingest.kubernetes import parse_events
from tests.fuzz.targets.sources import check_accepted, check_nothing_lost
from tests.support.bodies import COMPRESSIONS, ENCODINGS, FRAMINGS, decompressed
from tests.support.sources import BATCH, entries_of, in_parts

texts = st.text(st.sampled_from('"\\[]{},: \nü\ud800a')) | st.text(max_size=5)
names = st.sampled_from(["id", "host", "0", '"', "ü"])
scalars = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | texts
values = st.recursive(scalars, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(names, inner, max_size=3))
sizes = st.integers(1, 40)


@given(st.lists(values), st.sampled_from([None, 1]), sizes)
def test_the_events_of_a_list_are_those_that_python_decodes(events: list[Any], indent: int | None, size: int) -> None:
    body = json.dumps({"before": events, "items": events, "after": events}, indent=indent).encode()
    found = entries_of(parse_events, in_parts(body, size))
    with patch.object(json_stream, "FEW_BRACKETS", 1), patch.object(json_stream, "PIECE_BYTES", size):
        assert entries_of(parse_events, in_parts(body, 50)) == found
    assert [json.loads(entry.payload) for entry in found] == json.loads(body)["items"]
    check_accepted(found)


@given(st.dictionaries(names, values), st.lists(st.lists(names, min_size=1, max_size=3).map(tuple), max_size=4), sizes)
def test_a_search_finds_what_decoding_finds(document: Any, pointers: list[tuple[str, ...]], size: int) -> None:
    selection = Selection(pointers[:1], {str(number): each for number, each in enumerate(pointers)})
    parser, body = partial(parse_batch, selection=selection), json.dumps(document).encode()
    decoded = entries_of(parser, body)
    with patch.object(json_stream, "DECODED_BRACKETS", 0), patch.object(stream, "WINDOW_BYTES", size):
        assert entries_of(parser, body) == decoded
    check_accepted(decoded)


@given(st.lists(st.binary() | values.map(lambda value: json.dumps(value).encode())))
def test_batch_content_is_never_rejected_or_lost(lines: list[bytes]) -> None:
    check_nothing_lost(b"\n".join([b"first", *lines]))


@given(st.lists(st.tuples(values, st.integers(1, 30)), min_size=1))
@example([(['":'], 3)])  # the brackets of both lines together match
def test_a_line_that_is_cut_off_costs_no_other_event(contents: list[tuple[Any, int]]) -> None:
    events = [json.dumps({"id": number, "content": value}).encode() for number, (value, _) in enumerate(contents)]
    lines = []
    for event, (_, missing_bytes) in zip(events, contents, strict=True):
        lines += [event[:-missing_bytes], event]
    assert [entry.payload for entry in entries_of(BATCH, b"\n".join(lines)) if not entry.flaw] == events


@pytest.mark.parametrize("framing", FRAMINGS)
@given(st.lists(values, min_size=1, max_size=4), st.sampled_from([None, 0, 2]), st.randoms(use_true_random=True))
def test_an_event_has_one_id_in_every_framing_encoding_and_compression(
    framing: str, contents: list[Any], indent: int | None, random: Random
) -> None:
    events = [json.dumps({"id": number, "content": value}, indent=indent) for number, value in enumerate(contents)]
    parser = partial(
        BATCH, array_pointer=("Records",) if "Records" in framing else (), is_file=random.choice([False, True])
    )
    compression = COMPRESSIONS[random.choice(list(COMPRESSIONS))]
    body = compression.compress(FRAMINGS[framing](events).encode(random.choice(ENCODINGS)))
    parts = in_parts(body, random.randint(1, 100))
    for declared in (compression.declared, ""):
        parts = list(decompressed(parts, declared))
    entries = [entry._replace(position=0, is_json=False) for entry in entries_of(parser, parts)]  # not part of the ID
    assert entries == [Entry(str(number), event.encode(), {}) for number, event in enumerate(events)]


@given(st.lists(st.dictionaries(st.sampled_from(["MESSAGE", "PRIORITY", "__CURSOR"]), st.binary(), min_size=1)), sizes)
def test_no_entry_of_a_journal_is_rejected_or_changed(entries: list[dict[str, bytes]], size: int) -> None:
    def field(name: str, value: bytes) -> bytes:
        return name.encode() + (b"\n" + len(value).to_bytes(8, "little") if b"\n" in value else b"=") + value + b"\n"

    body = b"".join(b"".join(map(field, fields, fields.values())) + b"\n" for fields in entries)
    found = entries_of(parse_journal, in_parts(body, size))
    for fields, entry in zip(entries, found, strict=True):
        stored = json.loads(entry.payload)
        exact = {n: b64decode(stored[f"{n}.base64"]) if f"{n}.base64" in stored else stored[n].encode() for n in fields}
        assert exact == fields
    check_accepted(found)
