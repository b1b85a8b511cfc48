"""Tests for the unwrap= parameter."""

from __future__ import annotations

import json

import pytest
from yarl import URL

from replicad.ingest.entry import Entry, Flaw
from replicad.ingest.options import batch_parser, otlp_parser
from tests.packaging.user import readme_block
from tests.support.sources import JSON, entries_of


def unwrapped(body: bytes) -> list[Entry]:
    return entries_of(batch_parser(URL("/v1/batch?id=/id&header=h:/h&unwrap=/message").query), body)


@pytest.mark.parametrize("line", ['{"id": "inner"}', "", "é\n\0", "[" * 300_000], ids=["json", "empty", "text", "long"])
def test_key_and_headers_come_from_the_envelope(line: str) -> None:
    envelope = json.dumps({"message": line, "id": 7, "h": "web-1"})
    assert unwrapped(envelope.encode()) == [Entry("7", line.encode(), {"h": "web-1"})]


@pytest.mark.parametrize(
    "members", [b'"m":"a"', b'"message":1', b'"message":{}', b'"message":"\xff"', b'"message":"a","message":"b"']
)
def test_entry_without_one_valid_string_keeps_its_envelope(members: bytes) -> None:
    envelope = b'{"id":7,%b}' % members
    assert unwrapped(envelope) == [Entry("7", envelope, {}, flaw=Flaw.NO_STRING)]


def test_documented_collector_endpoint_stores_only_the_line() -> None:
    target = readme_block("logs_endpoint", page="docs/use/sources.md").partition(":8443")[2].split()[0]
    parse = otlp_parser(URL(target).query, content_type=JSON)
    uid = {"key": "log.record.uid", "value": {"stringValue": "audit.log/0"}}
    record = {"body": {"stringValue": '{"action": "refund"}'}, "attributes": [uid]}
    body = json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": [record]}]}]})
    assert entries_of(parse, body.encode()) == [Entry("audit.log/0", b'{"action": "refund"}', {})]
