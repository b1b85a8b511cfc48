"""Tests for the gateway's source parsers and the record IDs that they derive."""

from __future__ import annotations

import base64
import hmac
import json
import os
import re
import time
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import pairwise
from typing import Any

import pytest

from replicad.ingest import stream
from replicad.ingest.batch import Selection, parse_batch
from replicad.ingest.entry import Entry, SenderIdentity, id_after_conflict, id_of, messages_of
from replicad.ingest.framing import Framer
from replicad.ingest.journal import MAX_FIELDS, SHORT_BYTES, parse_journal
from replicad.ingest.json_stream import parse_pointer
from replicad.ingest.kubernetes import parse_events
from replicad.ingest.lookahead import Lookahead
from replicad.log.record import id_fault
from replicad.security.roles import new_token
from replicad.wire.v1 import otlp_pb2 as otlp
from tests.support.programs import ROOT
from tests.support.sources import (
    BATCH,
    OTLP_JSON,
    OTLP_PROTOBUF,
    RECORDED,
    VECTORS,
    entries_of,
    in_parts,
    journal_entry,
)

ID_KEY = bytes(range(32))
DEEP = b"[" * 100_000 + b"]" * 100_000


def fixed_form(entry: Entry) -> dict[str, object]:
    return {
        "id": entry.key and id_of(entry, SenderIdentity("sender", None)),
        "headers": entry.headers,
        "payload": entry.payload.decode(),
    }


@pytest.mark.parametrize("name", RECORDED)
def test_recorded_requests_produce_stable_records(name: str) -> None:
    """If this fails, a sender's retry after an upgrade would be stored twice. Correct the code, not the file."""
    body, wanted = (VECTORS / name).read_bytes(), json.loads((VECTORS / "records.json").read_text())[name]
    assert list(map(fixed_form, entries_of(RECORDED[name].parser, body))) == wanted


@pytest.mark.parametrize("name", RECORDED)
def test_a_request_gives_the_same_entries_wherever_it_is_divided(name: str) -> None:
    body, parser = (VECTORS / name).read_bytes(), RECORDED[name].parser
    whole = entries_of(parser, body)
    assert entries_of(parser, in_parts(body, 1)) == whole
    assert all(entries_of(parser, [body[:at], body[at:]]) == whole for at in range(0, len(body), 7))


def test_an_id_with_an_id_key_is_made_as_the_formats_page_says() -> None:
    hidden = hmac.digest(ID_KEY, b"shop\xfdc0ffee", "sha256").hex()[:24]
    digest = hmac.digest(ID_KEY, b"shop\xff%b/1\xffa\xff1\xfehello" % hidden.encode(), "sha256").hex()[:24]
    entry = Entry("c0ffee/1", b"hello", {"a": "1"}, hash_in_key="c0ffee")
    assert id_of(entry, SenderIdentity("shop", ID_KEY)) == f"{hidden}/1~{digest}"


@pytest.mark.parametrize(
    ("parser", "body", "hashes_in_id"),
    [
        (BATCH, b'{"id": 1, "pin": 123456}', 1),
        (parse_journal, journal_entry(1, b"PIN 123456"), 1),
        (partial(parse_events, max_bytes=5), b'{"items": [{"pin": 123456}]}', 2),
        (OTLP_JSON, b'{"resourceLogs": [{"scopeLogs": [{"logRecords": [{"timeUnixNano": 123456}]}]}]}', 2),
    ],
    ids=["batch", "journal", "kubernetes", "otlp"],
)
def test_id_hashes_cannot_confirm_guesses_without_id_key(parser: stream.Parser, body: bytes, hashes_in_id: int) -> None:
    [entry] = entries_of(parser, body)

    def hashes(sender: SenderIdentity) -> set[str]:
        return set(re.findall(r"\b[0-9a-f]{24}\b", id_of(entry, sender)))

    stored = hashes(SenderIdentity("shop", ID_KEY))
    assert len(stored) == hashes_in_id
    for guesser in (
        SenderIdentity("shop", None),
        SenderIdentity("shop", bytes(32)),
        SenderIdentity("another-writer", ID_KEY),
    ):
        assert stored.isdisjoint(hashes(guesser))


def test_an_id_is_made_as_the_formats_page_says() -> None:
    digest = sha256(b"shop\xffreplicad:7 \xc3\xbc\xffa\xff1\xffb\xff2\xfehello").hexdigest()
    assert (
        id_of(Entry("replicad:7 ü", b"hello", {"b": "2", "a": "1"}), SenderIdentity("shop", None))
        == f"replicad%3A7%20%C3%BC~{digest[:24]}"
    )


def test_ids_after_conflicts_are_predictable_three_times() -> None:
    ids = [id_of(Entry("k" * 500, b"", {}), SenderIdentity("shop", None))]
    while len(ids) < 5:
        ids.append(id_after_conflict(ids[-1]))
    assert ids[1:4] == [f"{ids[0]}~{number}" for number in (2, 3, 4)]
    assert ids[4] != id_after_conflict(ids[3])
    assert not any(map(id_fault, ids))


@pytest.mark.parametrize("text", ["one two three four five", "ü" * 20, "€" * 13 + "x"])
def test_a_large_entry_is_cut_between_words_or_characters(text: str) -> None:
    entry = Entry("7", text.encode(), {"host": "a"})
    parts = list(messages_of(entry, SenderIdentity("shop", None), payload_bytes=11))
    assert "".join(part.payload.decode() for part in parts) == text
    assert " " not in text or all(part.payload.endswith(b" ") for part in parts[:-1])
    assert (parts[1].id, parts[1].headers) == (
        f"{id_of(entry, SenderIdentity('shop', None))}.2",
        {"host": "a", "part": f"2/{len(parts)}"},
    )


@pytest.mark.parametrize(
    ("body", "wanted"),
    [
        (
            b'{"id": 1}\r\n\n  {"id":"b"} \n not JSON \n{"id":',
            [("1", b'{"id": 1}'), ("b", b'{"id":"b"}'), b" not JSON ", b'{"id":'],
        ),
        (b' [ {"id" : 1.50} , "]", null,[1]]\n', [("1.50", b'{"id" : 1.50}'), b'"]"', b"null", b"[1]"]),
        (b'\xef\xbb\xbf{\n "id": 123456789012345678901234567890\n}\n', [("123456789012345678901234567890", None)]),
        (b'{"all": [{"id": true}], "more": 1}', [("true", b'{"id": true}')]),
        (b'{"all": 7, "id": "no array"}', [("no array", None)]),
        (b'{"id": ""}\n{"id": null}\n{"id": {"a": 1}}', [b'{"id": ""}', b'{"id": null}', b'{"id": {"a": 1}}']),
        (b"[INFO]\n", [b"[INFO]"]),
        (b"[1] started\n[2] stopped", [b"[1] started", b"[2] stopped"]),
        (b'{"id": "caf\xe9"}', [("caf\ufffd", None)]),
        (b'{"deep": ' + DEEP + b', "\\u0069d": 7}', [("7", None)]),
        (b"", []),
        (b"[]", []),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_the_entries_of_a_batch_keep_their_bytes(body: bytes, wanted: list[Any]) -> None:
    """An entry is written as its payload, or as its key and its payload; None is the whole body."""
    pairs = [each if isinstance(each, tuple) else (None, each) for each in wanted]
    found = entries_of(partial(BATCH, array_pointer=("all",)), body)
    assert [entry[:2] for entry in found] == [
        (key, text or body.removeprefix(b"\xef\xbb\xbf").strip()) for key, text in pairs
    ]


def test_a_line_has_the_same_entry_alone_and_in_a_batch() -> None:
    line = b' {"id": 1} \r\n'
    assert entries_of(BATCH, line * 2) == entries_of(BATCH, line) * 2


def test_lines_keep_their_bytes_and_positions_over_many_windows() -> None:
    lines = [b'{"n": "%0200d"}' % number for number in range(700)]
    lines[400] = b'{"damaged'
    body = Lookahead(stream.Stream(b"\n".join(lines)))
    list(body.fill())
    framer = Framer(body, array_pointer=(), events_are_arrays=False, max_bytes=1 << 20)
    frames = [frame for frame in framer.frames() if frame]
    assert [frame.content for frame in frames] == lines
    assert all(after.position == before.position + len(before.content) + 1 for before, after in pairwise(frames))
    # All other lines take the shortcut, which decodes them.
    assert [index for index, frame in enumerate(frames) if frame.document is None] == [0, 400, 699]


def test_pointers_select_the_key_and_the_headers() -> None:
    selection = Selection([parse_pointer("/a~1b"), parse_pointer("/c/1")], {"long": ("~",), "absent": ("c", "01")})
    body = json.dumps({"a/b": "x", "c": [0, 9], "~": "\ud800" + "ü" * 5000}).encode()
    [entry] = entries_of(partial(parse_batch, selection=selection), body)
    assert (entry.key, entry.headers) == ("x/9", {"long": "?" + "ü" * 2047})


@pytest.mark.extended
def test_brackets_take_little_more_time_than_strings() -> None:
    def seconds(unit: bytes) -> float:
        body, start = b'{"items": [[%b0]]}' % (unit * 30_000), time.process_time()
        assert len(entries_of(parse_events, body)) == 1
        return time.process_time() - start

    assert seconds(b"[[[[[[]]]]]],") < 8 * seconds(b'"","","","a",')  # 25 times, if each is counted in Python


def test_kubernetes_caller_cannot_hide_event() -> None:
    def event(content: bytes) -> bytes:
        return (
            b'{"auditID":"a","verb":"get","user":{"username":"eve"},"requestObject":%b,"stageTimestamp":"1"}' % content
        )

    events = [event(each) for each in (b"1", b"2", DEEP, b'"%b1"' % (b"x" * 300_000), b'"%b2"' % (b"x" * 300_000))]
    body = b'{"kind": "EventList", "items": [%b]}' % b",".join(events)
    found = entries_of(partial(parse_events, max_bytes=250_000), body)
    assert [entry.payload for entry in found] == [each[:250_000] for each in events]
    assert len({id_of(entry, SenderIdentity("api", None)) for entry in found}) == len(events)
    assert [entry.key for entry in found[:3]] == ["1/a"] * 3
    assert found[-1].headers == {"user": "eve", "verb": "get", "truncated": str(len(events[-1]) - 250_000)}


@pytest.mark.parametrize("body", [b"", b"{}", b"[]", b'{"items": [{}', b'{"items": []} {}', b'{"items": [1 2]}'])
def test_body_other_than_event_list_is_rejected(body: bytes) -> None:
    with pytest.raises(ValueError, match=r"unexpected (end|data)|a JSON array|a comma"):
        entries_of(parse_events, body)


def test_a_journal_entry_keeps_its_bytes_but_no_token() -> None:
    message = b"caf\xe9 https://journal:%b@gateway\n\n" % new_token().encode()
    [entry] = entries_of(parse_journal, b"__SEQNUM=26\nB=2\nB=1\n" + journal_entry(26, message))
    fields = json.loads(entry.payload)
    assert (entry.key, entry.headers) == (f"journal/{'5' * 32}/000000000000001a", {"host": "web-1"})
    assert fields["MESSAGE"] == "caf\ufffd https://journal:[token]@gateway\n\n"
    assert base64.b64decode(fields["MESSAGE.base64"]) == b"caf\xe9 https://journal:[token]@gateway\n\n"
    assert (fields["B"], "__SEQNUM" in fields) == (["1", "2"], False)


@pytest.mark.parametrize("part_bytes", [1000, 1 << 20])
def test_a_journal_entry_that_is_too_large_keeps_its_last_fields(part_bytes: int) -> None:
    body = b"TEXT=%b\n" % (b"x" * 100_000) + journal_entry(1, b"y" * 100_000) + journal_entry(2)
    large, following = entries_of(partial(parse_journal, max_bytes=50_000), in_parts(body, part_bytes))
    fields = json.loads(large.payload)
    assert (len(fields["TEXT"]), len(fields["MESSAGE"])) == (50_000 - len("TEXT="), SHORT_BYTES)
    assert large.headers == {"host": "web-1", "truncated": str(200_000 - len(fields["TEXT"]) - SHORT_BYTES)}
    assert "truncated" not in following.headers
    [many] = entries_of(parse_journal, b"A=b\n" * (MAX_FIELDS + 5))
    assert (len(json.loads(many.payload)["A"]), many.headers) == (MAX_FIELDS, {"truncated": "10"})


@pytest.mark.parametrize("body", [b"A=b", b"A\n\x05\0\0\0\0\0\0\0abc", b"A\n" + b"\xff" * 99, b"not a field\n\n"])
def test_journal_that_ends_inside_a_field_is_rejected(body: bytes) -> None:
    with pytest.raises(ValueError, match="field"):
        entries_of(parse_journal, body)


def test_the_role_has_the_documented_settings_of_journal_upload() -> None:
    page, role = (ROOT / "docs/use/sources.md").read_text(), ROOT / "ansible/roles/replicad_journal"
    assert f"```ini\n{(role / 'files/replicad.conf').read_text()}```" in page
    keys = re.findall(r"^\w+=-?", (role / "templates/journal-upload.conf.j2").read_text(), re.MULTILINE)
    assert re.search(r"\[Upload\]\n" + ".*\n".join(keys) + "\n```", page)


def otlp_json(*records: object) -> bytes:
    return json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}).encode()


def field(number: int, content: bytes) -> bytes:
    """Encode a field of protobuf with the number 1 or 2."""
    encoded = otlp.OtlpScope(name=content).SerializeToString() or b"\x0a\x00"
    return bytes([number << 3 | 2]) + encoded[1:]


def otlp_protobuf(*records: bytes) -> bytes:
    return field(1, field(2, b"".join(field(2, each) for each in records)))


def test_both_encodings_of_otlp_give_the_same_entry() -> None:
    value = otlp.OtlpValue
    values = [value(int_value=-1 << 63), value(double_value=float("inf")), value(bytes_value=b"\xff"), value()]
    pairs = [otlp.OtlpKeyValue(key=b"all", value=value(array_value=otlp.OtlpArray(values=values)))]
    record = otlp.OtlpLogRecord(
        time_unix_nano=1_800_000_000_000_000_001,
        observed_time_unix_nano=5,
        severity_number=9,
        body=value(kvlist_value=otlp.OtlpMap(values=pairs)),
        attributes=[otlp.OtlpKeyValue(key=b"log.record.uid", value=value(string_value=b"u"))],
        trace_id=b"\xab" * 16,
    )
    as_json = [{"intValue": str(-1 << 63)}, {"doubleValue": "Infinity"}, {"bytesValue": "/w=="}, {}]
    same = {
        "timeUnixNano": "1800000000000000001",
        "observedTimeUnixNano": 6,
        "severityNumber": 9,
        "severityText": None,
        "body": {"kvlistValue": {"values": [{"key": "all", "value": {"arrayValue": {"values": as_json}}}]}},
        "attributes": [{"key": "log.record.uid", "value": {"stringValue": "u"}}],
        "traceId": "AB" * 16,
    }
    [entry] = entries_of(OTLP_PROTOBUF, otlp_protobuf(record.SerializeToString()))
    assert entries_of(OTLP_JSON, otlp_json(same)) == [entry]
    assert entries_of(OTLP_JSON, otlp_json(same | {"severityNumber": "SEVERITY_NUMBER_INFO", "newer": 1})) == [entry]
    assert entry.key == "u"
    assert json.loads(entry.payload) == {
        "time": "2027-01-15T08:00:00.000000001Z",
        "severity_number": 9,
        "body": {"all": [-1 << 63, "Infinity", "/w==", None]},
        "attributes": {"log.record.uid": "u"},
        "trace_id": "ab" * 16,
    }


def test_an_otlp_record_has_a_key_only_if_its_time_makes_the_request_unique() -> None:
    exact, rounded = {"timeUnixNano": 1_000_001}, {"timeUnixNano": 1_000_000, "body": {"boolValue": False}}
    first, second, third, fourth = entries_of(OTLP_JSON, otlp_json(exact, exact, rounded, {}))
    assert None not in (first.key, second.key)
    assert (first.key != second.key, third.key, fourth.key) == (True, None, None)
    assert json.loads(third.payload)["body"] is False


@pytest.mark.skipif("COVERAGE_RUN" in os.environ, reason="the callbacks of coverage fail at the recursion limit")
def test_an_otlp_record_that_cannot_be_decoded_is_kept_and_costs_no_other() -> None:
    nested = b""
    for _ in range(2000):
        nested = b"\x2a" + field(1, field(1, nested))[1:]  # field 5: an array in a value, or the body of a record
    odd = [b"\xff", b"\x2a" + field(1, nested)[1:], b"\x32\x00" * 60_000]
    *kept, last = (json.loads(each.payload) for each in entries_of(OTLP_PROTOBUF, otlp_protobuf(*odd, b"\x10\x09")))
    assert ([base64.b64decode(each["undecoded"]) for each in kept], last) == (odd, {"severity_number": 9})
    body = otlp_json({"body": {"stringValue": 7}}, "DEEP", {"flags": 1}).replace(b'"DEEP"', DEEP)
    assert [json.loads(each.payload) for each in entries_of(OTLP_JSON, body)] == [
        {"undecoded": '{"body": {"stringValue": 7}}'},
        {"undecoded": DEEP.decode()},
        {"flags": 1},
    ]


@pytest.mark.parametrize(
    "body",
    [
        b'{"resource_logs": [{}]}',
        b'{"resourceLogs": [{"instrumentationLibraryLogs": [{"logRecords": [{}]}]}]}',
        b'{"resourceLogs": 1}',
        otlp_json({}) * 2,
        b"\0\0",
    ],
)
def test_a_request_that_is_not_otlp_is_never_a_success(body: bytes) -> None:
    for parser in (OTLP_JSON, OTLP_PROTOBUF):
        with pytest.raises(
            ValueError, match=r"unexpected (end|data)|a JSON array|unknown fields|not a valid|invalid JSON"
        ):
            entries_of(parser, body)


def test_otlp_without_records_is_a_success() -> None:
    resource = b'{"resource": {"attributes": [{"key": "body"}]}, "schemaUrl": "x", "scopeLogs": [{"scope": {}}]}'
    for body in (otlp_json(), b'{"resourceLogs": null}', b'{"resourceLogs": [{}, %b], "new": 1}' % resource):
        assert entries_of(OTLP_JSON, body) == []
    for body in (b"\x0a\x00", b"\x0a\x02\x12\x00", b"\x0a\x07\x0a\x00\x12\x03\x1a\x01x"):
        assert entries_of(OTLP_PROTOBUF, body) == []


def test_otlp_loses_no_record_under_a_repeated_name() -> None:
    body = b'{"resourceLogs": [{"scopeLogs": [{"logRecords": [], "logRecords": [{}], "logRecords": [{}]}]}]}'
    assert len(entries_of(OTLP_JSON, body)) == 2


@pytest.mark.parametrize("padding", [b"0", b'"%b"' % (b"x" * 140_000), b"[%b0]" % (b"[]," * 600)], ids=len)
@pytest.mark.parametrize(
    ("members", "value"),
    [
        (b'"a": [{"b": 1, "\\u0062": 2}]', "2"),
        (b'"a": [{"b": 1}], "c": NaN, "a": {"0": {"b": true}}', "true"),
        (b'"a": [{"b": 1}], "a": []', None),
        (b'"a": [{"b": 1, "b": {}}]', None),
    ],
)
def test_the_last_of_repeated_keys_wins_at_any_size(padding: bytes, members: bytes, value: str | None) -> None:
    pointer = parse_pointer("/a/0/b")
    parser = partial(parse_batch, selection=Selection([pointer], {"b": pointer}))
    [entry] = entries_of(parser, b'{"padding": %b, %b}' % (padding, members))
    assert entry.key == entry.headers.get("b") == value


#: Bodies of 1 MiB whose decoding as a whole would take long, as a beginning, a unit that is repeated, and an end.
COSTLY = [
    (b'{"items":[', b"[", b""),
    (b'{"items":[{', b'"":0,', b'"":0}]}'),
    (b'{"resourceLogs":[{"scopeLogs":[{"logRecords":[{"a":[', b"[],", b"0]}]}]}]}"),
    (b"", b"\n", b""),
    (b"", b"{}" + b" " * 30, b""),
    (b"", b"[]" + b" " * 30, b""),
    (b"{", b"\n", b""),
    (b'"', b"\\", b""),
    (b"", b"A=\n", b""),
    (b"", b"\x0a\x00", b""),
]


@pytest.mark.slow
@pytest.mark.parametrize(("head", "unit", "tail"), COSTLY, ids=repr)
def test_no_parser_works_long_without_a_pause(head: bytes, unit: bytes, tail: bytes) -> None:
    body = head + unit * ((1 << 20) // len(unit)) + tail
    for parser in {each.parser for each in RECORDED.values()}:
        times = [time.thread_time()]
        with suppress(ValueError):
            times += (time.thread_time() for _ in parser(stream.Stream(body)))
        assert max(after - before for before, after in pairwise([*times, time.thread_time()])) < 0.25, parser
