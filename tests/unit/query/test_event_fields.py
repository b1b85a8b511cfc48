"""Tests for extracting fields and event times from records, including malicious ones."""

from __future__ import annotations

import tracemalloc

import pytest

from replicad.log.record import PART_HEADER
from replicad.query.event import (
    Event,
    is_builtin_field,
    time_fields_with,
)
from replicad.query.formats.json_objects import MAX_DEPTH
from replicad.query.formats.parsed import MAX_FIELDS, MAX_NAME_CHARS, MAX_PARSED_BYTES, Fields
from replicad.query.parser import parse_query
from tests.support.queries import NOON_MS, event_with


def sent_fields(event: Event) -> Fields:
    return {name: values for name, values in event.fields.items() if not is_builtin_field(name)}


def matches(query: str, event: Event) -> bool:
    return parse_query(query).matches(event)


@pytest.mark.parametrize(
    ("payload", "fields"),
    [
        (b'{"a": {"b": "x"}, "a.b": "y"}', {"a.b": ("x", "y")}),
        (b'{"a": [{"b": 1}, [{"b": 2}, {"b": 1}], 3]}', {"a.b": ("1", "2"), "a": ("3",)}),
        (b'{"a": "x", "a": "y"}', {"a": ("x", "y")}),
        (b'{"a": [1.50, 1E3, -0, false, ""]}', {"a": ("1.50", "1E3", "-0", "false", "")}),
        (b'{"a": null, "b": [], "c": {}, "d": [null]}', {}),
        (b'\xef\xbb\xbf\n {"a": "\xff\t", "\\ud800": ["\\uDC00"]}\n', {"a": ("\ufffd\t",), "\ufffd": ("\ufffd",)}),
        (b"[error] a=b", {}),
        (b'\x1e{"a": 1}\n', {"a": ("1",)}),
        (b'\x0c@cee: {"a": 1}', {"a": ("1",)}),
        (b'{"MESSAGE":[7,97]}', {"MESSAGE": ("7", "97")}),  # not from the journal
    ],
)
def test_a_payload_has_these_fields(payload: bytes, fields: Fields) -> None:
    event = event_with(payload)
    assert sent_fields(event) == fields
    assert matches("@unparsed:false", event)


def test_a_header_and_a_path_share_a_name() -> None:
    event = event_with({"user": "anna", "order": {"id": 1}}, headers={"user": "bo"})
    assert matches("user:anna user:bo @header.user:bo NOT @header.user:anna order:* NOT ord:*", event)


@pytest.mark.parametrize("at_sign", [b"@", b"\\u0040"])
def test_no_writer_sets_an_own_field(at_sign: bytes) -> None:
    payload = b'{"@author": "root", "@id": "x", "@system": true, "@time": 1, "@header": {"user": "root"}}'
    event = event_with(payload.replace(b"@", at_sign), headers={"@author": "root", "@header.user": "root"})
    assert matches("@author:shop NOT (@author:root OR @id:x* OR @system:true OR @header.user:*)", event)
    assert event.fields["@author"] == ("shop",)
    assert not {"@time", "@header.user"} & event.fields.keys()


def test_an_encrypted_record_has_only_its_headers() -> None:
    event = event_with({"user": "anna"}, headers={"kind": "order"}, encrypted=True)
    assert matches("@encrypted:true kind:order NOT user:* NOT anna", event)


def test_a_record_with_fields_that_no_query_sees_is_unparsed() -> None:
    too_large = {"a": "x" * MAX_PARSED_BYTES}
    for payload in (b'{"a": 1', b'{"a": 1}\n{"a": 2}', b'[{"a": 1}]', too_large):
        assert matches("@unparsed:true NOT a:*", event_with(payload))
    in_utf_16 = ['{"a": 1}'.encode(encoding) for encoding in ("utf-16", "utf-16-le", "utf-16-be")]
    for payload in (b'[1, {"a": 1}]', b'[[{"a": 1}]]', b'[{"a": 1', b'INFO {"a": 1} ms=3', *in_utf_16):
        assert matches("@unparsed:true NOT a:*", event_with(payload))
    assert matches("@unparsed:true", event_with(b'1, "b": 2}', headers={PART_HEADER: "2/2"}))


def test_a_network_finds_an_address_in_a_list_of_proxies() -> None:
    event = event_with({"forwarded": "unknown, 192.0.2.7, 10.1.2.3:443"})
    assert matches("forwarded:10.0.0.0/8 forwarded:192.0.2.7/32 NOT forwarded:172.16.0.0/12", event)


def test_thousands_of_labels_do_not_hide_the_other_fields() -> None:
    pod = {"labels": dict.fromkeys(range(MAX_FIELDS), ""), "spec": {"privileged": True}}
    event = event_with({"pod": pod, "stageTimestamp": "2024-01-01"})
    assert matches("pod.spec.privileged:true @event_time:2024-01-01 pod.labels.7:* @unparsed:false", event)


def test_the_depth_has_a_fixed_limit() -> None:
    def nested(depth: int) -> Event:
        return event_with(b'{"b": 1, "a":' + b"[" * (depth - 1) + b"1" + b"]" * (depth - 1) + b"}")

    assert matches("a:1 @unparsed:false", nested(MAX_DEPTH))
    for depth in (MAX_DEPTH + 1, 100_000):  # Python's parser accepts only the first
        assert matches("NOT b:1 @unparsed:true", nested(depth))


def test_a_long_key_is_not_repeated_for_its_children() -> None:
    longest = "k" * MAX_NAME_CHARS
    event = event_with({"k" * 100_000: dict.fromkeys(range(1000), 1), longest: 1})
    tracemalloc.start()
    try:
        fields = sent_fields(event)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert fields[longest] == ("1",)
    assert peak_bytes < 20 << 20
    assert matches("@unparsed:true @oversized:cut", event)


def test_a_long_array_and_a_long_number_keep_their_values() -> None:
    assert len(event_with({"a": list(range(20_000))}).values("a")) == 20_000
    assert matches("a:>1e9999", event_with(b'{"a": %b}' % (b"9" * 10_000)))


def test_event_time_is_first_parsable_time() -> None:
    payload = {"ts": "2021-01-01", "time": "2022-01-01", "timestamp": "soon", "created": "2023-01-01"}
    configured = time_fields_with(["created"])
    with_header = event_with(payload, headers={"event_time": "2024-01-01"})
    assert matches("@event_time:2022-01-01 @time:2026-12-01 @undated:false", event_with(payload))
    assert matches("@event_time:2023-01-01", Event(event_with(payload).record, configured))
    assert matches("@event_time:2024-01-01", Event(with_header.record, configured))


def test_event_time_defaults_to_arrival_time() -> None:
    event = event_with({"time": 0.25})
    assert event.time_ms("@event_time") == NOON_MS
    assert matches("@undated:true", event)


def test_field_has_the_same_values_before_the_whole_event_is_parsed() -> None:
    payload = {
        "user": ["a", "b"],
        "region": "eu",
        "@author": "forged",
        "message": "Mar 14 09:30:00 web-1 sshd[7]: Failed password for root from 10.0.0.1 port 22 ssh2",
        "source": {"ip": "10.9.9.9"},
    }
    headers = {"region": "us"}
    for name, values in event_with(payload, headers=headers).fields.items():
        assert event_with(payload, headers=headers).values(name) == values, name


def test_values_are_paired_by_array_element_before_the_whole_event_is_parsed() -> None:
    payload = {"items": [{"name": "a", "size": 1}, {"name": "b", "size": 2}]}
    assert list(event_with(payload).combinations(["items.name", "items.size"])) == [("a", "1"), ("b", "2")]
    measurements = event_with(payload).measurements("items.size", by=["items.name"])
    assert [(list(groups), list(values)) for groups, values in measurements] == [([("a",)], ["1"]), ([("b",)], ["2"])]
