"""Tests for the gateway's choice of target stream, and the client information that it forwards to nodes."""

from __future__ import annotations

from contextvars import copy_context

import pytest
from yarl import URL

from replicad.client.explanation import Explanation
from replicad.errors import BadRequest, Forbidden
from replicad.gateway.client_address import CURRENT_PEER, ClaimingConnections
from replicad.gateway.search_results import HEADER_BYTES, explanation_headers
from replicad.ingest.entry import Entry, SenderIdentity, id_after_conflict, messages_of
from replicad.ingest.options import Query, batch_parser, batch_routing
from replicad.log.record import id_fault
from replicad.log.streams import MAX_PATTERNS, Streams, stream_of
from replicad.query.hints import Hint
from replicad.wire.rpcs import CLIENT_METADATA
from tests.support.sources import entries_of

BY_CUSTOMER = "stream_from=/customer&stream_prefix=tenant."
UNASSIGNED = "tenant._unassigned"


def options_of(query: str) -> Query:
    return URL(f"/?{query}").query


def stream_for(query: str, token_streams: str, value: str = "acme") -> str:
    return batch_routing(options_of(query)).for_token(Streams.of(token_streams.split())).stream_for(value)


def test_stream_comes_from_entry_query_or_token() -> None:
    assert stream_for("", "") == ""
    assert stream_for("", "a") == "a"
    assert stream_for("stream=b", "a b") == "b"
    assert stream_for(BY_CUSTOMER, "tenant.*") == "tenant.acme"
    assert stream_for(BY_CUSTOMER, f"tenant.bolt {UNASSIGNED}") == UNASSIGNED


def test_no_value_reaches_the_streams_of_another() -> None:
    for value in "", "Acme", "acme.eu", "acme:1", "acme ", "acme\n", "*", "_other", "é", "a" * 58:
        assert stream_for(BY_CUSTOMER, "", value) == UNASSIGNED
    assert stream_for(BY_CUSTOMER, "", "a" * 57) != UNASSIGNED


def test_a_token_needs_the_default_stream() -> None:
    for query, token_streams in ("", "a b"), ("", "a.*"), ("stream=b", "a"), (BY_CUSTOMER, "tenant.acme"):
        with pytest.raises(Forbidden):
            stream_for(query, token_streams)


def test_invalid_options_are_rejected() -> None:
    streams = [f"stream={name}" for name in ("", "replicad", "a.*", "A", "a&stream=b", f"a&{BY_CUSTOMER}")]
    prefixes = [f"stream_from=/a&stream_prefix={prefix}" for prefix in ("", ".", "replica", "a:.", "a" * 53 + ".")]
    for query in *streams, *prefixes, "stream_from=/a", "stream_prefix=a.":
        with pytest.raises(BadRequest):
            stream_for(query, "")


def test_an_entry_of_any_size_selects_its_stream() -> None:
    body = b'{"customer": 7}\n{"pad": "%b", "customer": "acme"}\n{"customer": ["acme"]}\ntext' % (b"x" * 300_000)
    entries = entries_of(batch_parser(options_of(BY_CUSTOMER)), body)
    assert [entry.stream_value for entry in entries] == ["7", "acme", "", ""]


@pytest.mark.parametrize("padding", [0, 140_000], ids=["decoded", "searched"])
def test_an_entry_that_could_be_of_two_customers_selects_no_stream(padding: int) -> None:
    def values_of(rest: bytes) -> list[str]:
        body = b'{"customer": "evil", "pad": "%b", %b' % (b"x" * padding, rest)
        return [entry.stream_value for entry in entries_of(batch_parser(options_of(BY_CUSTOMER)), body)]

    other = b'{"customer": "acme"}'
    for rest in b'"a":\n%b\n}', b'"a": [\r\n %b\r\n]}', b'"a":\n[%b]\n}', b'"a": "cut%b', b'"a": 1} and %b':
        assert values_of(rest % other) == [""]
    assert values_of(b'"customer": "acme"}') == values_of(rb'"\u0063ustomer": "acme"}') == [""]
    assert values_of(b'"a": 1, "a": [\n  {\n    "customer": "acme"\n  }\n]}\n' + other) == ["evil", "acme"]


@pytest.mark.parametrize(
    ("key", "parts"), [(None, 2), ("other:1", 1), ("k" * 200, 10_000)], ids=["none", "colon", "cut"]
)
def test_parts_and_substitutes_keep_the_stream(key: str | None, parts: int) -> None:
    stream = "s" * 64
    *_, last = messages_of(Entry(key, bytes(parts), {}), SenderIdentity("shop", None), payload_bytes=1, stream=stream)
    record_id = last.id
    for _attempt in range(6):
        assert stream_of(record_id) == stream
        assert id_fault(record_id) is None
        record_id = id_after_conflict(record_id)


def test_the_header_has_all_streams_and_leaves_the_head_small() -> None:
    streams = tuple(f"{number:064}.*" for number in range(MAX_PATTERNS))
    headers = explanation_headers(Explanation("q" * 2000, "arrival", hints=(Hint("", "n" * 2000),), streams=streams))
    assert tuple(headers["Replicad-Streams"].split(",")) == streams
    assert sum(map(len, headers.values())) < 2 * HEADER_BYTES + 50


async def test_a_call_names_the_whole_address_of_its_client() -> None:
    connection = ClaimingConnections("").to("127.0.0.1:1")
    context = copy_context()
    for peer, address in ("ipv4:192.0.2.7:0", "192.0.2.7"), ("ipv6:[fe80::7%é]:0", "fe80::7"), ("", None):
        context.run(CURRENT_PEER.set, peer)
        assert dict(context.run(connection._auth, "token")).get(CLIENT_METADATA) == address
