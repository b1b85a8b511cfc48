"""Run the gateway's source parsers in isolation, and list the requests recorded from real log shippers."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

from replicad.ingest.batch import Selection, parse_batch
from replicad.ingest.entry import Entry
from replicad.ingest.hec import parse_envelopes, parse_raw
from replicad.ingest.journal import parse_journal
from replicad.ingest.kubernetes import parse_events
from replicad.ingest.otlp import FORMATS, parse_logs
from replicad.ingest.stream import Parser, Stream
from tests.support.programs import ROOT

VECTORS = ROOT / "tests/vectors/sources"
PROTOBUF = "application/x-protobuf"
JSON = "application/json"

BATCH = partial(parse_batch, selection=Selection([("id",)], {"host": ("host",)}))
_HEC_BATCH = partial(parse_batch, selection=Selection([], {}), is_streamed=True)
HEC = partial(parse_envelopes, parse=_HEC_BATCH, defaults={})
HEC_RAW = partial(parse_raw, parse=_HEC_BATCH, defaults={"host": "web-1"})
OTLP_PROTOBUF = partial(parse_logs, encoding=FORMATS[PROTOBUF])
OTLP_JSON = partial(parse_logs, encoding=FORMATS[JSON])


class RecordedRequest(NamedTuple):
    """A request captured from a real log shipper. Its key in RECORDED names the file in VECTORS that holds the body."""

    target: str
    content_type: str
    parser: Parser


RECORDED = {
    "hec-docker.json": RecordedRequest("/services/collector/event", JSON, HEC),
    "journal-upload.export": RecordedRequest("/upload", "application/vnd.fdo.journal", parse_journal),
    "kube-apiserver.json": RecordedRequest("/v1/kubernetes?timeout=30s", JSON, parse_events),
    "opentelemetry-collector.protobuf": RecordedRequest("/v1/logs", PROTOBUF, OTLP_PROTOBUF),
    "opentelemetry-node.json": RecordedRequest("/v1/logs", JSON, OTLP_JSON),
    "opentelemetry-python.protobuf": RecordedRequest("/v1/logs", PROTOBUF, OTLP_PROTOBUF),
    "syslog-ng.jsonl": RecordedRequest(
        "/v1/batch?id=/id&header=host:/host", "application/x-www-form-urlencoded", BATCH
    ),
}


def entries_of(parser: Parser, parts: bytes | Iterable[bytes]) -> list[Entry]:
    """Parse a body that arrives in these chunks and return its entries. Raises ValueError if it is malformed."""
    stream = Stream(is_complete=False)
    entries = []
    remaining = filter(None, [parts] if isinstance(parts, bytes) else parts)
    for entry in parser(stream):
        if entry is not None:
            entries.append(entry)
        elif stream.is_waiting:
            stream.add(next(remaining, b""))
    return entries


def in_parts(body: bytes, size_bytes: int) -> list[bytes]:
    return [body[start : start + size_bytes] for start in range(0, len(body), size_bytes)]


def journal_entry(number: int, message: bytes = b"login failed") -> bytes:
    """Return an entry in the Journal Export Format."""
    cursor = b"__CURSOR=s=%b;i=%x;b=1" % (b"5" * 32, number)
    return b"%b\nMESSAGE\n%b%b\n_HOSTNAME=web-1\n\n" % (cursor, len(message).to_bytes(8, "little"), message)
