"""Tests for parsing HTTP Event Collector requests."""

from __future__ import annotations

import json
from functools import partial

import pytest
from multidict import MultiDict

from replicad.errors import BadRequest
from replicad.ingest.batch import Selection, parse_batch
from replicad.ingest.entry import Entry, Flaw
from replicad.ingest.options import hec_parser
from replicad.ingest.stream import Stream
from tests.fuzz.targets.sources import check_accepted
from tests.support.sources import HEC, entries_of


@pytest.mark.parametrize("framing", [b"%b%b", b"%b\r\n%b\n", b"%b %b", b"%b,%b", b"[%b, %b]"])
def test_identical_events_have_no_key_in_any_framing(framing: bytes) -> None:
    envelope = b'{"time":1767225600.123456,"event":"a"}'
    expected = Entry(None, b"a", {"event_time": "1767225600.123456"})
    assert entries_of(HEC, framing % (envelope, envelope)) == [expected] * 2


@pytest.mark.parametrize(
    "event", [b'{ "b":1.10,\n "b":"\\u00fc\xff"}', b"[{}, 1e999]", b"0", b"false", b"[" * 999 + b"]" * 999], ids=len
)
def test_json_events_are_stored_byte_for_byte(event: bytes) -> None:
    assert entries_of(HEC, b'{"event": %b }' % event) == [Entry(None, event, {})]


@pytest.mark.parametrize(
    ("string", "payload"),
    [
        (b"", b""),
        (rb" a\n\u00fc\u0000 ", " a\nü\0 ".encode()),
        (b"\xff\\t", b"\xff\t"),
        (rb"\ud800", rb"\ud800"),
        (rb"\"}{\"event\":1}", b'"}{"event":1}'),
    ],
)
def test_string_events_are_unquoted(string: bytes, payload: bytes) -> None:
    assert entries_of(HEC, b'{"event":"%b"}' % string) == [Entry(None, payload, {})]


def test_metadata_overrides_defaults_for_one_event() -> None:
    defaults = {"host": "default", "index": "main"}
    body = b'{"event":1,"host":"a","index":"","time":null,"fields":{"b":[1, 2],"c":null},"d":true}{"event":2}'
    first, second = entries_of(partial(HEC, defaults=defaults), body)
    assert first.headers == {"host": "a", "index": "main", "b": "[1, 2]", "d": "true"}
    assert second.headers == defaults


@pytest.mark.parametrize(
    "name", ["", "host", "part", "unrecognized", "event_time", "event_program", "replicad:encrypted"]
)
def test_fields_cannot_set_reserved_headers(name: str) -> None:
    [entry] = entries_of(HEC, json.dumps({"event": 1, "fields": {name: "a"}}).encode())
    assert entry.headers == {f"fields.{name}": "a"}


@pytest.mark.parametrize(
    "fields",
    [
        json.dumps(dict.fromkeys(range(100), 1)).encode(),
        b'{"a":"%b"}' % ("€" * 2000).encode(),
        b'{"%b":1}' % (b"a" * 256),
        b'{"a":1,"a":2}',
        b'{"\\ud800":"\xff"}',
    ],
    ids=["many", "long value", "long name", "repeated", "not UTF-8"],
)
def test_metadata_that_does_not_fit_follows_the_event(fields: bytes) -> None:
    event, metadata = entries_of(HEC, b'{"fields":%b,"event":"a","host":"b"}' % fields)
    assert (event.payload, event.headers["host"], event.flaw) == (b"a", "b", None)
    assert int(event.headers["truncated"]) > 0
    assert (metadata.payload, metadata.flaw) == (b'{"fields":%b,"host":"b"}' % fields, Flaw.METADATA)
    check_accepted([event, metadata])


@pytest.mark.parametrize("separator", [b"", b" ", b"\n"])
@pytest.mark.parametrize(
    ("content", "flaw"),
    [
        (b'{"host":"a"}', Flaw.NO_EVENT),
        (b'{"event":null}', Flaw.NO_EVENT),
        (b'{"event":1,"event":2}', Flaw.NO_EVENT),
        (b'{"event":"cut', Flaw.NOT_JSON),
        (b'{"event":{"a": {"event":"nested"}', Flaw.NOT_JSON),
        (b'{"event":}', Flaw.NOT_JSON),
        (rb'{"event":"\x01"}', Flaw.NOT_JSON),
        (b"{event}", Flaw.NOT_JSON),
        (b"text", Flaw.NOT_JSON),
    ],
)
def test_malformed_objects_do_not_affect_their_neighbors(content: bytes, flaw: Flaw, separator: bytes) -> None:
    entries = entries_of(HEC, separator.join([b'{"event":"a"}', content, b'{"event":"b"}', b'{"event":"c"}']))
    expected = [(b"a", None), (content, flaw), (b"b", None), (b"c", None)]
    assert [(entry.payload.lstrip(), entry.flaw) for entry in entries] == expected


def test_recovered_events_have_keys_but_cannot_select_streams() -> None:
    parser = partial(HEC, parse=partial(parse_batch, selection=Selection([("event",)], {}, ("index",))))
    _, recovered = entries_of(parser, b'{"event":"cut{"index":"acme","event":"a"}')
    assert recovered == Entry("a", b"a", {"index": "acme"}, stream_value="")


def test_github_document_id_is_the_key() -> None:
    body = b'{"event":{"_document_id":"a"}}{"event":{"data":{"_document_id":"a"}}}'
    assert [entry.key for entry in entries_of(HEC, body)] == ["a", None]


@pytest.mark.parametrize(("count", "is_streamed"), [(100_000, False), (2_000_000, True)])
def test_only_huge_bodies_are_stored_before_they_end(count: int, is_streamed: bool) -> None:
    stream = Stream(b'{"event":1}' * count, is_complete=False)
    first = next(entry for entry in HEC(stream) if entry or stream.is_waiting)
    assert (first is not None) == is_streamed


def test_envelope_with_an_oversized_name_is_stored_whole() -> None:
    envelope = b'{"event":"a","fields":{"%b":"b"}}' % (b"k" * 70_000)
    assert [(entry.payload, entry.flaw) for entry in entries_of(HEC, envelope)] == [(envelope, Flaw.NOT_JSON)]


@pytest.mark.parametrize("typo", ["strem", "streams", "Stream", "stream_form", "stream-from"])
def test_only_a_misspelled_stream_parameter_is_rejected(typo: str) -> None:
    query = MultiDict({"channel": "1", "auto_extract_timestamp": "true", "sourceType": "shop"})
    hec_parser(query, is_raw=False)
    query[typo] = "billing"
    with pytest.raises(BadRequest, match=typo):
        hec_parser(query, is_raw=False)
