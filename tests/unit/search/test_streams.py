"""Test that a stream-limited search stays within its streams, reports them, and does no work that depends on others."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest
from tantivy import Query

from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.config.tuning import Tuning
from replicad.errors import BadRequest, Forbidden
from replicad.log.source_ids import name_of
from replicad.log.streams import Streams
from replicad.query.filters import Filter
from replicad.search.engine import bounds as queries
from replicad.search.engine import collectors, execution, lookup, planner
from replicad.search.engine.execution import SearchLimits
from replicad.search.engine.planner import MAX_ISOLATED_WORDS
from replicad.search.engine.prefilter import BlockBytes
from replicad.search.engine.terms import SplitTerms
from replicad.search.index.documents import WORDS
from replicad.search.index.splits import IndexLimits
from replicad.search.process import pool as process
from replicad.search.request import ParsedRequest, parse_search
from replicad.security.roles import ANONYMOUS
from replicad.server.services.search import recent_fields
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest
from tests.support.searching import SearchedLog

ANNA = Principal("anna", frozenset({Role.READER}), streams=Streams.of(["billing", "tenant.*"]))
LIMITS = IndexLimits(min_records=1)


@pytest.fixture
def log(tmp_path: Path) -> Iterator[SearchedLog]:
    with closing(SearchedLog(tmp_path, LIMITS)) as made:
        yield made


def add(log: SearchedLog, events: Sequence[tuple[str, object]]) -> None:
    """Add and index events with their streams. All payloads have the same length."""
    ids = [f"{stream}:{offset}" for offset, (stream, _) in enumerate(events, start=len(log.records))]
    log.add([(json.dumps(event).ljust(200).encode(), {}) for _, event in events], ids=ids)
    log.build()


def request(query: str | None = None, **filters: Any) -> ReadRequest:
    return ReadRequest(0, "committed", 1000, 0, Filter.of(query=query, include_system=False, **filters))


def ask(query: str | None = None, **filters: Any) -> ParsedRequest:
    return parse_search(request(query, **filters), ANNA)


def test_the_canonical_query_has_the_streams_and_can_be_asked_again() -> None:
    assert ask("paid", stream="tenant.a").canonical == "@stream:tenant.a AND paid AND @system:false"
    assert ask().canonical == "(@stream:billing OR @stream:tenant.*) AND @system:false"
    assert ask(ask().canonical).hints == []


@pytest.mark.parametrize(
    "filters",
    [{"stream": "hr"}, {"id": "hr:1"}, {"query": "@id:7"}, {"query": "@stream:(billing OR replicad)"}],
)
def test_another_stream_or_its_id_is_rejected(filters: dict[str, Any]) -> None:
    with pytest.raises(Forbidden, match="anna is limited to the streams billing, tenant"):
        ask(**filters)


def test_query_that_may_exceed_allowed_streams_gets_hint() -> None:
    beyond = ["@stream:h*", "@id:inv*", "NOT @stream:*", "@system:true", "NOT @system:false", "@author:node:*"]
    within = ["@stream:tenant.a*", "@id:billing:*", "@id:billing:1", "NOT @id:hr:1", "NOT @system:true", "paid"]
    assert [query for query in beyond + within if ask(query).hints] == beyond
    assert "limited to stream billing" in ask("@stream:tenant.a", stream="billing").hints[0].text
    assert not any(parse_search(request(query)).hints for query in beyond)


def test_the_stream_replicad_implies_system_records(log: SearchedLog) -> None:
    add(log, [("billing", {}), ("replicad", {})])
    assert log.search(request(stream="replicad").filter) == [1]
    assert log.search(request("@stream:replicad").filter) == [1]
    assert log.search(request("@stream:*").filter) == [0]


def steps_beside(directory: Path, other: object) -> list[object]:
    """Return the responses for some streams, and all record bytes and index results that were used for them."""
    all_steps: list[object] = []
    steps: list[object] = []  # of one query

    class RecordingSearcher:
        def __init__(self, searcher: Any) -> None:
            self._searcher = searcher

        def __getattr__(self, name: str) -> Any:
            def call(*arguments: Any, **options: Any) -> Any:
                result = getattr(self._searcher, name)(*arguments, **options)
                steps.append(name if name == "fast_field_values" else repr((name, arguments, result)))
                return result

            return call

    def recording_terms(searcher: Any, streams: Any) -> SplitTerms:
        recording: Any = RecordingSearcher(searcher)
        return SplitTerms(recording, streams)

    def block_bytes(*arguments: Any) -> BlockBytes:
        block = BlockBytes(*arguments)
        steps.append(block.content)
        return block

    with (
        closing(SearchedLog(directory, LIMITS, SearchLimits(call_work=1, pause_s=60))) as log,
        patch.object(lookup, "SplitTerms", recording_terms),
        patch.object(execution, "BlockBytes", block_bytes),
    ):
        own = {"user": "mira", "time": 1_700_000_000}
        add(log, [("tenant.a", {"time": 900_000_000}), *[("hr", other), ("hr", other), ("billing", own)] * 12])
        for query in (
            "secret",
            "sec*",
            "user:*cret",
            "user:mira",
            "owner:secret",
            "NOT salary:>5",
            "salery:1",
            "@event_time:>=2001-01-01",
            "@event_time:<2021-01-01",
            "10.0.0.0/8",
        ):
            log.principal = ANONYMOUS
            log.responses(pb.CountResponse, request(query), range(1))  # what it finds must not be remembered for others
            log.responses(pb.CountResponse, request(query, stream="hr"), range(1))
            steps.clear()
            log.principal = ANNA
            limited = request(query, stream=ANNA.streams.patterns)
            steps += log.responses(pb.ListResponse, limited)
            steps += log.responses(pb.CountResponse, limited)
            steps += log.responses(pb.CountResponse, replace(limited, by=("user",)))
            steps += log.responses(pb.FieldsResponse, limited)
            all_steps.append(list(steps))
    return all_steps


@pytest.mark.extended
def test_no_step_depends_on_the_content_of_another_stream(tmp_path: Path) -> None:
    wide = {"salary": 9, **dict.fromkeys("abcdefgh", 0), "user": "secret", "ip": "10.1.2.3", "log": "secret"}
    assert steps_beside(tmp_path / "wide", wide) == steps_beside(tmp_path / "plain", {"time": 1_600_000_000})


def responses_beside(directory: Path, foreign_bytes: int, *, is_indexed: bool) -> list[object]:
    """Return all responses for a stream whose records alternate with foreign ones of this size."""
    index_limits = IndexLimits(split_bytes=500_000, value_chars=4000)
    with closing(SearchedLog(directory, index_limits, SearchLimits(limited_offsets=170, limited_s=60))) as log:
        for number in range(70):
            own = json.dumps({"user": f"{number:03000}", "verb": "paid" if number % 3 else "refund"}).encode()
            foreign: tuple[bytes, dict[str, str]] = (b" " * foreign_bytes, {})
            log.add([foreign, (own, {}), foreign], ids=[f"hr:{number}", f"billing:{number}", f"it:{number}"])
        if is_indexed:
            log.build()
        responses: list[object] = []
        offsets = range(len(log.records))
        for query in (None, "verb:refund", "paid refund", "@event_time:<2001-01-01 salery:1"):
            asked = replace(request(query, stream="billing"), limit=20)
            responses += log.pages(pb.ListResponse, asked, offsets)
            responses += log.pages(pb.ListResponse, replace(asked, scan=True), offsets[::-1])
            responses += log.pages(pb.CountResponse, replace(asked, by=("user",)), offsets)
            responses += log.pages(pb.FieldsResponse, asked, offsets[::-1])
        return responses


@pytest.mark.parametrize("is_indexed", [False, True])
@pytest.mark.extended
def test_page_boundaries_do_not_depend_on_foreign_lengths(tmp_path: Path, is_indexed: bool) -> None:
    expected = responses_beside(tmp_path / "empty", 0, is_indexed=False)
    for foreign_bytes in (900, 20_000):
        assert responses_beside(tmp_path / str(foreign_bytes), foreign_bytes, is_indexed=is_indexed) == expected


def test_slow_request_stops_at_visible_record_or_fixed_offset(log: SearchedLog) -> None:
    log.limits = SearchLimits(limited_s=0, pause_s=0)
    log.tuning = Tuning(read_bytes=1)
    ids = [f"{'billing' if offset == 70 else 'hr'}:{offset}" for offset in range(140)]
    log.add([(b" " * 5000, {})] * len(ids), ids=ids)
    pages = log.pages(pb.ListResponse, request(stream="billing"), range(len(ids)))
    assert [(len(page.records), next_offset) for page, next_offset in pages] == [(0, 64), (1, 71), (0, 128), (0, 140)]


def test_a_limited_search_looks_up_few_terms_and_no_prefix(log: SearchedLog) -> None:
    add(log, [("billing", {}), ("hr", {})])
    log.principal = ANNA
    query = 'pre* *fix* "two words" ' + " ".join(f"secret word{number}" for number in range(50))
    factory = Mock(wraps=Query)
    with patch.object(queries, "Query", factory), patch.object(planner, "Query", factory):
        assert log.search(Filter(query=query)) == []
    lookups = [(method, arguments[2]) for method, arguments, _ in factory.method_calls if WORDS in arguments]
    assert {method for method, _ in lookups} == {"term_query"}
    assert len(lookups) == len(set(lookups)) == MAX_ISOLATED_WORDS


def test_streams_are_counted_without_a_read(log: SearchedLog) -> None:
    add(log, [(stream, {}) for stream in ["tenant.a", "tenant.b", "hr", "billing"] * 4])
    with patch.object(log.store, "blocks", side_effect=AssertionError):
        counted = log.count(Filter.of(stream=["billing", "tenant.*", "tenant.a"]), by=["@author"])
    assert counted == (12, {(0, "shop"): 12})


def test_wrong_candidates_from_the_index_reveal_no_other_stream(log: SearchedLog) -> None:
    add(log, [("hr", {}), ("billing", {}), ("hr", {})])
    with patch.object(lookup.Lookup, "candidates", return_value=[0, 1, 2]):
        log.principal = ANNA
        assert log.search(Filter()) == [1]


def test_a_small_old_stream_has_its_own_fields_and_costs_only_its_blocks(log: SearchedLog) -> None:
    add(log, [("billing", {"total": 1}), *[("hr", {"totals": 1})] * 199])
    with (
        patch.object(recent_fields, "RECENT_RECORDS", 8),
        patch.object(execution, "BlockBytes", wraps=BlockBytes) as read,
    ):
        [response] = log.responses(pb.FieldsResponse, request("NOT total:2 NOT totals:1", stream="billing"))
    assert [field.name for field in response.fields] == ["total"]
    [unknown] = response.explanation.unknown_fields
    assert (unknown.name, list(unknown.similar)) == ("totals", ["total"])
    assert response.explanation.streams == ["billing"]
    assert {call.args[0].first_offset for call in read.call_args_list} == {0}


@pytest.mark.parametrize("principal", [ANONYMOUS, ANNA], ids=["all streams", "limited"])
@pytest.mark.extended
def test_index_agrees_with_scan_across_many_streams(log: SearchedLog, principal: Principal) -> None:
    streams = ["billing", "billing2", "tenant", "tenants.a", "Invalid", *(f"tenant.{n}.x" for n in range(20))]
    values = ["b", "a:b", "b\n", "é" * 600, "10.1.2.3"]
    add(log, [(stream, {"v": value}) for stream in streams for value in values])
    log.principal = principal
    for query in ("v:b", "v:b*", "v:*b", "v:*", f"v:{values[3]}", "10.1.2.3", "10.0.0.0/9", "v:10.0.0.0/8"):
        total, rows = log.count(Filter(query=query), by=["v"])
        assert total > 0
        assert (total, rows) == log.count(Filter(query=query), by=["v"], scan=True)
    assert not log.index.suspects


def test_a_long_key_is_compared_without_its_stream(log: SearchedLog) -> None:
    keys = ["k" * 90, "k" * 100]
    log.add([(b"", {}), (keys[1].encode(), {})], ids=[f"{name_of(key, stream='billing')}~{'0' * 24}" for key in keys])
    assert [log.search(Filter.of(id=key, stream="billing")) for key in keys] == [[0], [1]]
    with pytest.raises(BadRequest, match="may be another event"):
        log.search(Filter.of(id="k" * 101, stream="billing"))


def test_rounded_index_size_does_not_depend_on_foreign_lengths(tmp_path: Path) -> None:
    for foreign_bytes in (0, 70_000):
        with closing(SearchedLog(tmp_path / str(foreign_bytes))) as log:
            add(log, [("billing", {})] * 120)
            add(log, [("hr", " " * foreign_bytes), *[("billing", {})] * 10])
            assert log.index.records // 64 == 2


def test_abandoned_grouping_is_not_repeated_and_does_not_shorten_pages(log: SearchedLog) -> None:
    def slow_failure(*_: object, **__: object) -> None:
        clock.monotonic.return_value += 60
        raise queries.TooExpensive

    add(log, [("billing", {"a": f"{number:01000}", "b": number}) for number in range(300)])
    by_both = replace(request(stream="billing"), by=("a", "b"))
    clock = Mock(monotonic=Mock(return_value=0), thread_time=lambda: 0, process_time=lambda: 0)
    with patch.object(execution, "time", clock), patch.object(collectors, "LARGE_TALLY_BYTES", 128 << 10):
        expected = log.pages(pb.CountResponse, replace(by_both, scan=True), None)
        with patch.object(lookup.Lookup, "_rows", side_effect=slow_failure) as grouping:
            assert log.pages(pb.CountResponse, by_both, None) == expected
    assert (len(expected), grouping.call_count) == (3, 1)


def test_slow_process_startup_does_not_suppress_hints(log: SearchedLog) -> None:
    def start_slowly(task: Any) -> Any:
        if not clock.monotonic():
            clock.monotonic.return_value = 5
        return run(task)

    add(log, [("billing", {})] * 10)
    log.add([(b"not indexed", {})] * 200)
    run = log.query_pool.run
    clock = Mock(monotonic=Mock(return_value=0), thread_time=lambda: 0, process_time=lambda: 0)
    with (
        patch.object(execution, "time", clock),
        patch.object(process, "time", clock),
        patch.object(log.query_pool, "run", start_slowly),
    ):
        [page] = log.responses(pb.ListResponse, request(stream="typo"))
    assert [hint.code for hint in page.explanation.hints] == ["empty_stream"]
