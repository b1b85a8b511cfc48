"""Tests for corrupt, binary and malicious request bodies, and file uploads. See also tests/property/test_sources.py."""

from __future__ import annotations

import gzip
import io
import json
import tarfile
import zipfile
from functools import partial
from random import Random

import pytest
import zstandard

from replicad.errors import BadRequest
from replicad.ingest.batch import Selection, parse_batch, parse_by_position
from replicad.ingest.compression import STEP_BYTES
from replicad.ingest.entry import Entry, Flaw
from replicad.ingest.stream import Parser, Stream
from tests.support.bodies import COMPRESSIONS, decompressed
from tests.support.sources import BATCH, OTLP_JSON, entries_of, in_parts

LINES = partial(parse_batch, selection=Selection([], {}))
EVENTS = b"".join(b'{"id": %d, "noise": "%x"}\n' % (number, Random(number).getrandbits(128)) for number in range(2000))
COMPRESSED = [name for name in COMPRESSIONS if "plain" not in name and "twice" not in name]


def upload(parse: Parser, name: str) -> Parser:
    return partial(parse_by_position, parse=partial(parse, is_file=True), file=name)  # type: ignore[call-arg]


def keys_or_payloads(entries: list[Entry]) -> list[str | bytes]:
    """Return the key of each event, and the payload of each other entry, which must be marked."""
    assert all(bool(entry.key) != ("unrecognized" in entry.headers) for entry in entries)
    return [entry.key or entry.payload for entry in entries]


@pytest.mark.parametrize(
    ("body", "wanted"),
    [
        (b'{"id": 1, "a": "cu\n{"id": 2}\n{"id": 3}\nt"}', [b'{"id": 1, "a": "cu', "2", "3", b't"}']),
        (b'{\n  "id": 1,\n  "a": [\n{\n  "id": 2\n}\n', [b'{\n  "id": 1,\n  "a": [', "2"]),
        (b'[{"id": 1}, {"id": 2}, {"i', ["1", "2", b'{"i']),
        (b'[\n  {"id": 1, "a": "b},\n  {"id": 2},\n  {"id": 3}\n', [b'{"id": 1, "a": "b},', "2", "3"]),
        (b'[{"id": 1},]', ["1"]),
        (b'{"id": 1} and text\n[{}] started\n{main} too', [b'{"id": 1} and text', b"[{}] started", b"{main} too"]),
        (b'{"id": 1, "a": "two\nlines"}', ["1"]),
        (b'[{"id": 1}] was sent\n{"id": 2} {main}\n[]', [b'[{"id": 1}] was sent', b'{"id": 2} {main}', b"[]"]),
        (b'{"id": 1, "a": "cu\n  {"id": 2}', [b'{"id": 1, "a": "cu', "2"]),
        (b'[][{"id": 1}][]', ["1"]),
        (b'[1, 2]\n{"id": 1}', [b"[1, 2]", "1"]),
        (bytes(3_000_000) + b'{"id": 1}\n' + bytes(5000) + b"a\0b\nJ\xfcrgen", ["1", b"a\0b", b"J\xfcrgen"]),
        ('{"id": 1}\n'.encode("utf-16") + b"{", ["1", rb"\x7b"]),
    ],
    ids=lambda value: repr(value[:30])[:30],
)
def test_corrupt_data_is_kept_without_losing_other_events(body: bytes, wanted: list[str | bytes]) -> None:
    assert keys_or_payloads(entries_of(BATCH, body)) == wanted


def test_an_export_that_is_cut_off_does_not_hide_the_next_one() -> None:
    body = b'{"Records": [{"id": 1}], "next": "ab\n{"Records": [{"id": 2, "a": "}"}]}'
    assert keys_or_payloads(entries_of(partial(BATCH, array_pointer=("Records",)), body)) == [
        "1",
        b'], "next": "ab',
        "2",
    ]


def test_a_second_array_with_the_same_name_is_kept() -> None:
    entries = entries_of(partial(BATCH, array_pointer=("all",)), b'{"all": [{"id": 1}], "all": [{"id": 2}]}')
    assert keys_or_payloads(entries) == ["1", b'], "all": [{"id": 2}]}']


@pytest.mark.parametrize(("first", "second"), [("utf-16", "ascii"), ("ascii", "utf-16-le"), ("ascii", "utf-16")])
def test_lines_that_were_appended_in_another_encoding_are_marked(first: str, second: str) -> None:
    appended = "anna deleted it\r\nbo logged in!\r\n".encode(second)
    entries = entries_of(LINES, "one\r\n".encode(first) + appended)
    assert [(entry.payload, entry.flaw) for entry in entries] == [(b"one", None), (appended, Flaw.BINARY)]


@pytest.mark.parametrize("body", [b'[{"id": 1}, {"id": 2}', b'[{"id": 1}, {"id": 2},\n'])
def test_a_file_that_ends_between_two_elements_is_an_error(body: bytes) -> None:
    assert keys_or_payloads(entries_of(BATCH, body)) == ["1", "2"]
    with pytest.raises(ValueError, match="end of input inside an array"):
        entries_of(upload(BATCH, "name"), body)


def test_an_import_continues_after_a_line_that_is_too_long() -> None:
    line = b"x" * (17 << 20)
    entries = entries_of(upload(LINES, "name"), b"first\n%b\nlast" % line)
    assert [entry.flaw for entry in entries] == [None, Flaw.TOO_LARGE, Flaw.TOO_LARGE, None]
    assert entries[1].payload + entries[2].payload == line


@pytest.mark.parametrize(
    "resource",
    [
        b'{"scopeLogs": [{"logRecords": [{"message": "paid"}]}]}',
        b'{"scope_logs": [{"log_records": [{"body": "paid"}]}]}',
    ],
)
def test_otlp_with_unknown_names_is_kept_and_marked(resource: bytes) -> None:
    [entry] = entries_of(OTLP_JSON, b'{"resourceLogs": [%b]}' % resource)
    assert b"paid" in entry.payload
    assert entry.headers == {"unrecognized": "undecoded"}


def test_a_misspelt_each_is_reported_and_changes_no_id() -> None:
    parser = partial(BATCH, array_pointer=("records",))
    without_id, with_id = entries_of(parser, b'{"Records": [{"id": 1}]}\n{"id": 7, "Records": []}')
    assert (without_id.flaw, without_id.headers) == (Flaw.NO_ARRAY, {"unrecognized": "no_array"})
    assert (with_id.flaw, with_id.key, with_id.headers) == (Flaw.NO_ARRAY, "7", {})


def test_lines_of_text_are_events_unless_the_sender_has_announced_json() -> None:
    lines = [b"[INFO] started", b"\tat Main.java", b"8=FIX\x019=5\x01", b"\x1b[31mgr\xfc\xdfe\x1b[0m", b"{'a': 1}"]
    assert entries_of(LINES, b"\r\n".join(lines)) == [Entry(None, line, {}) for line in lines]
    assert {entry.flaw for entry in entries_of(BATCH, b"\n".join(lines))} == {Flaw.NOT_JSON}


@pytest.mark.parametrize(
    ("body", "wanted"),
    [
        (b'["a", 7]', [b'["a", 7]']),
        (b'[["a", 7]]', [b'["a", 7]']),
        (b'[{"a": 1}, 7]\n' * 2, [b'[{"a": 1}, 7]'] * 2),
        (b'[{"1": 7}]', [b'{"1": 7}']),
    ],
)
def test_an_array_is_one_event_if_the_pointers_lead_into_it(body: bytes, wanted: list[bytes]) -> None:
    entries = entries_of(partial(parse_batch, selection=Selection([("1",)], {})), body)
    assert entries == [Entry("7", payload, {}) for payload in wanted]


def as_tar(content: bytes) -> bytes:
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as archive:
        member = tarfile.TarInfo("events.json")
        member.size = len(content)
        archive.addfile(member, io.BytesIO(content))
    return file.getvalue()


def as_zip(content: bytes) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("events.json", content)
    return file.getvalue()


@pytest.mark.parametrize(
    "body", [as_tar(EVENTS), as_zip(EVENTS), b"\0\n" + Random(1).randbytes(200_000)], ids=["tar", "zip", "noise"]
)
def test_binary_data_is_one_exact_entry_of_a_batch_and_is_rejected_as_a_file(body: bytes) -> None:
    assert entries_of(LINES, body) == [Entry(None, body, {"unrecognized": "binary"}, flaw=Flaw.BINARY)]
    with pytest.raises(ValueError, match="unpack the file"):
        entries_of(upload(LINES, "name"), body)


def test_a_compressed_file_between_lines_stays_whole() -> None:
    rotated = gzip.compress(EVENTS, mtime=0) + b"\n"
    assert keys_or_payloads(entries_of(BATCH, b'{"id": 1}\n' + rotated + b'{"id": 2}')) == ["1", rotated, "2"]


def test_entries_of_a_file_without_an_id_are_keyed_by_their_position() -> None:
    entries = entries_of(upload(BATCH, "web-1/a.log"), b'same\r\nsame\n{"id": 7}\n{"a":1}\n{"a":1}')
    positions = [f"web-1/a.log/{position:012}" for position in (0, 6, 21, 29)]
    assert [entry.key for entry in entries] == [*positions[:2], "7", *positions[2:]]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_file_has_the_same_entries_however_it_arrives_and_after_it_has_grown(encoding: str) -> None:
    pieces = ['{"a": "😀"}', json.dumps({"a": ["x" * 5000] * 9}, indent=1), "  text", '{"cut', '[{"a": 1}, 2]', ""]
    text = "".join(f"{piece}\n" for piece in Random(1).choices(pieces, k=60))
    parser = upload(LINES, "name")
    entries = entries_of(parser, text.encode(encoding))
    assert entries_of(parser, in_parts((text + "more").encode(encoding), 777))[:-1] == entries


def test_file_is_rejected_if_it_needs_another_each() -> None:
    with pytest.raises(ValueError, match="no array at the JSON pointer specified by `each`"):
        entries_of(partial(BATCH, is_file=True, array_pointer=("records",)), b'{"Records": [{"id": 1}]}')
    with pytest.raises(ValueError, match=r"the first entry exceeds .* `each` parameter"):
        entries_of(upload(BATCH, "name"), b'{"Records": ["%b"]}' % (b"x" * (16 << 20)))


def test_lines_that_only_open_brackets_are_not_each_followed_to_the_end() -> None:
    line = b'{"%b":\n' % (b"a" * 1000)
    steps = list(BATCH(Stream(line * 1000 + b'\n{"id": 1}')))
    assert steps.count(None) < 3000  # a pause for each line, and for each window that is read
    assert keys_or_payloads(list(filter(None, steps))) == [line.strip()] * 1000 + ["1"]


@pytest.mark.parametrize("name", COMPRESSED)
def test_a_bomb_is_decompressed_in_small_steps(name: str) -> None:
    declared, compress = COMPRESSIONS[name]
    content = bytes(4 << 20) + EVENTS * 3
    pieces = list(decompressed([compress(content)], declared))
    assert max(map(len, pieces)) < 2 * STEP_BYTES
    assert b"".join(pieces) == content


@pytest.mark.parametrize("name", ["gzip", "deflate", "deflate without a header", "zstd"])
def test_compressed_body_that_is_cut_off_or_continued_is_rejected(name: str) -> None:
    declared, compress = COMPRESSIONS[name]
    body = compress(EVENTS[:200])
    for damaged in [body + b"x", body + b"and more text", *(body[:end] for end in range(4, len(body)))]:
        with pytest.raises(BadRequest, match=declared):
            list(decompressed([damaged], declared))


def test_zstd_that_claims_a_large_window_is_rejected() -> None:
    with pytest.raises(BadRequest, match="window of more than 8 MiB"):
        list(decompressed([b"\x28\xb5\x2f\xfd\x00\x88\x01\0\0"]))


def test_each_event_can_be_compressed_alone() -> None:
    for compress in (gzip.compress, zstandard.compress):
        assert b"".join(decompressed(map(compress, EVENTS.splitlines(keepends=True)))) == EVENTS
