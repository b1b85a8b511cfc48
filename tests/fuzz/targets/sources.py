"""Fuzz targets for the formats that log shippers send to the gateway."""

from __future__ import annotations

import tempfile
import time
from codecs import BOM_UTF8
from collections.abc import Iterable
from datetime import date
from functools import partial
from itertools import islice
from pathlib import Path
from unittest.mock import patch

from multidict import MultiDict

from replicad.errors import BadRequest
from replicad.importer.files import BadFile, LocalFile
from replicad.importer.hashes import hashed
from replicad.importer.options import Options
from replicad.importer.reader import NoEvents
from replicad.importer.survey import Survey
from replicad.importer.years import derive_years
from replicad.ingest.compression import STEP_BYTES
from replicad.ingest.entry import Entry, SenderIdentity, messages_of
from replicad.ingest.envelopes import parse_unwrapped
from replicad.ingest.framing import Framer
from replicad.ingest.imports import Request, runs_in
from replicad.ingest.journal import parse_journal
from replicad.ingest.json_stream import parse_pointer
from replicad.ingest.kubernetes import parse_events
from replicad.ingest.stream import Parser
from replicad.v1 import log_pb2 as pb
from replicad.wire.posts import checked_messages
from tests.fuzz.registry import Target
from tests.support.bodies import COMPRESSIONS, ENCODINGS, FRAMINGS, decompressed
from tests.support.sources import BATCH, HEC, HEC_RAW, OTLP_JSON, OTLP_PROTOBUF, VECTORS, entries_of, in_parts

PAYLOAD_BYTES = 200  # small enough that most entries are split into parts
MAX_PIECES = 20  # maximum number of chunks to read from a compressed body


def check_accepted(entries: Iterable[Entry]) -> None:
    """Check that a node would accept each entry's messages, and that together they contain the full payload."""
    for entry in entries:
        messages = [
            pb.Message(id=each.id, payload=each.payload, headers=each.headers)
            for each in messages_of(entry, SenderIdentity("sender", None), payload_bytes=PAYLOAD_BYTES)
        ]
        checked = checked_messages(messages, payload_bytes=PAYLOAD_BYTES, frame_bytes=4 << 20)
        assert b"".join(checked.payloads) == entry.payload
        assert len(set(checked.ids)) == len(messages)


def check_nothing_lost(body: bytes) -> None:
    """Check that splitting a UTF-8 batch into entries preserves every byte except event separators."""

    def without_separators(content: bytes) -> bytes:
        return content.translate(None, b" \t\r\n\f\v\0\x1a\x1e[]," + BOM_UTF8)

    entries = entries_of(BATCH, body)
    assert without_separators(b"".join(entry.payload for entry in entries)) == without_separators(body)
    with patch.object(Framer, "_simple_lines", lambda _: ()):  # disabling the fast path must not change the result
        assert entries_of(BATCH, body) == entries
    check_accepted(entries)


def _decompress(data: bytes) -> None:
    """Fuzz decompression. A body that is not recognized as another encoding is treated as deflate."""
    pieces = list(islice(decompressed([data], "deflate"), MAX_PIECES))
    assert all(len(piece) < 2 * STEP_BYTES for piece in pieces)
    if len(pieces) < MAX_PIECES:
        assert b"".join(decompressed(in_parts(data, 1 + len(data) % 61), "deflate")) == b"".join(pieces)


def _framed() -> list[bytes]:
    events = ['{"id": 1, "host": "ü"}', '{\n  "id": 2,\n  "list": [\n    {}\n  ]\n}']
    return [frame(events).encode() for frame in FRAMINGS.values()]


def _parse(parser: Parser, data: bytes) -> None:
    entries = entries_of(parser, data)
    assert entries_of(parser, in_parts(data, 1 + len(data) % 61)) == entries
    check_accepted(entries)


def _seeds(pattern: str) -> list[bytes]:
    return [file.read_bytes() for file in sorted(VECTORS.glob(pattern))]


def _target(name: str, parser: Parser, covers: str, seeds: str, *, refuses: bool = True) -> Target:
    allowed = (ValueError,) if refuses else ()
    return Target(f"sources.{name}", partial(_parse, parser), allowed, (f"ingest.{covers}",), partial(_seeds, seeds))


def _import(data: bytes) -> None:
    """Check that the upload of a file contains exactly the entries that were counted, and that they can be dated."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "export.csv" if len(data) % 2 else "auth.log-20250314")
        path.write_bytes(data)
        options = Options(MultiDict(timezone="Europe/Berlin"), allows_undated=True)
        survey = Survey(LocalFile(path, path.stat()), options, now_s=time.time())
        survey.check(lambda _: None)
        if survey.times.yearless.days:
            [years] = derive_years([(survey.file, survey.times.yearless)], today=date(2027, 1, 1))
            survey.query.update(years.parameters())
        request = Request()
        for entry in hashed(survey.labeled_entries(), "log"):
            request.add(entry.item(), entry.labels)
    assert request.entries == survey.entries
    _import_request(request.encode())


def _import_request(body: bytes) -> None:
    for run in runs_in(body):
        for entry in run.entries(SenderIdentity("importer", None), ""):
            assert entry.key
            check_accepted([entry._replace(headers={**entry.headers, **run.labels})])


def _imported_files() -> list[bytes]:
    return [
        b'time,AuditData\r\n2024-10-27 02:10:00 CET,"{""a"": 1}"\r\n2024-10-27 02:10:00,"b\nc"\n',
        b"Dec 31 23:59:00 web-1 sshd[7]: a\nOct 27 02:50:00 b\nOct 27 02:10:00 c\nFeb 29 00:00:00 d",
        b'{"Records": [{"eventID": "1", "eventTime": "2025-03-14T09:30:00Z"}]}',
        b'{"total": 1, "data": [{"ts": 1741944600}]}\n{\n  "created": "2025-03-14 09:30:00",\n',
        "time\tuser\n2025-03-14T09:30:00Z\tmira\n".encode("utf-16"),
        b"Report\nDate;Time;User\n14/03/2025;9:30 PM;\n",
        b"#Fields: date time c-ip\n2025-03-14 09:30:00 -\n",
        b"3/14/25 9:30:00 PM failed\n\tat main\n",
    ]


TARGETS = (
    Target("sources.import", _import, (BadFile, NoEvents), (), _imported_files),
    _target("batch", partial(BATCH, array_pointer=("items",)), "batch.parse_batch", "[ks]*.json*", refuses=False),
    _target(
        "unwrap",
        partial(parse_unwrapped, parse=BATCH, pointer=("message",)),
        "envelopes.parse_unwrapped",
        "syslog-ng.jsonl",
        refuses=False,
    ),
    Target(
        "sources.framing",
        lambda data: check_nothing_lost(b"first\n" + data),
        (),
        ("ingest.batch.parse_batch",),
        _framed,
    ),
    Target(
        "sources.file",
        partial(_parse, partial(BATCH, array_pointer=("Records",), is_file=True)),
        (ValueError,),
        ("ingest.batch.parse_batch",),
        lambda: [FRAMINGS["Records in each file"](["{}", '{"id": 1}']).encode(encoding) for encoding in ENCODINGS],
    ),
    Target(
        "sources.compression",
        _decompress,
        (BadRequest,),
        (),
        lambda: [form.compress(b"an event\n" * 50) for name, form in COMPRESSIONS.items() if "plain" not in name],
    ),
    Target(
        "sources.hec",
        partial(_parse, HEC),
        (),
        ("ingest.hec.parse_envelopes",),
        lambda: [
            *_seeds("hec-*"),
            rb'{"event":"a{"fields":{"part":[1],"replicad:":"\u00fc"},"event":{"_document_id":1}}',
        ],
    ),
    _target("hec_raw", HEC_RAW, "hec.parse_raw", "hec-*", refuses=False),
    _target("journal", partial(parse_journal, max_bytes=300), "journal.parse_journal", "*.export"),
    _target("kubernetes", partial(parse_events, max_bytes=500), "kubernetes.parse_events", "kube-*"),
    _target("otlp_json", OTLP_JSON, "otlp.parse_logs", "opentelemetry-*.json"),
    _target("otlp_protobuf", OTLP_PROTOBUF, "otlp.parse_logs", "*.protobuf"),
    Target(
        "sources.pointer",
        lambda data: parse_pointer(data.decode("latin-1")),
        (ValueError,),
        ("ingest.json_stream.parse_pointer",),
        lambda: [b"/user/a~1b~0/0"],
    ),
)
