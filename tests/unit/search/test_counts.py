"""Tests for counts computed from the index, their limits, and result explanations."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from replicad.client.explanation import explanation_of
from replicad.errors import BadRequest, OffsetExpired, Unavailable
from replicad.log.base import RetentionRecord
from replicad.query.filters import Filter
from replicad.search.engine.execution import SearchLimits
from replicad.search.index.splits import IndexLimits
from replicad.server.services.retention.expiry import base_for
from replicad.server.services.search import recent_fields
from replicad.text.periods import periods_of
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest
from tests.support.searching import SearchedLog, examined_offsets

SIZE = 640
FIRST_S = 1_700_000_000
FAILED = Filter(query="code:>=400 NOT user.name:u0 n:>9", include_system=False)
FAILED_OFFSETS = [number for number in range(10, SIZE) if number % 5 == 0 and number % 3]
FAILED_BY_USER = (len(FAILED_OFFSETS), Counter((0, f"u{number % 3}") for number in FAILED_OFFSETS))


def add(log: SearchedLog, *events: object) -> None:
    log.add([(json.dumps(event).encode(), {}) for event in events])


@pytest.fixture
def log(tmp_path: Path) -> Iterator[SearchedLog]:
    """One full split with two segments."""
    with closing(SearchedLog(tmp_path, IndexLimits(split_records=SIZE, batch_records=SIZE // 2))) as log:
        for numbers in (range(100), range(100, SIZE)):
            add(
                log,
                *(
                    {"n": n, "user": {"name": f"u{n % 3}"}, "code": 200 if n % 5 else 403, "ts": FIRST_S + n}
                    for n in numbers
                ),
            )
        log.build()
        yield log


def explanations(
    log: SearchedLog, match: Filter, *, by: tuple[str, ...] = (), every_ms: int = 0
) -> list[pb.Explanation]:
    request = ReadRequest(0, "committed", 0, 0, match, by=by, periods=periods_of(every_ms))
    return [response.explanation for response in log.responses(pb.CountResponse, request)]


def test_a_count_reads_no_record_that_the_index_decides(log: SearchedLog) -> None:
    assert log.count(FAILED, by=["user.name"], scan=True) == FAILED_BY_USER
    with patch.object(log.store, "blocks", side_effect=AssertionError):
        assert log.count(FAILED, by=["user.name"]) == FAILED_BY_USER
        total, counts = log.count(Filter(clock="event", since_ms=(FIRST_S + 450) * 1000), every_ms=100_000)
    assert total == 190
    assert counts == {((FIRST_S + start_s) * 1000,): count for start_s, count in [(400, 50), (500, 100), (600, 40)]}


def test_count_reads_only_the_undecided_records(log: SearchedLog) -> None:
    long_value = "x" * 3000
    add(log, *[{"code": 200}] * 40, {"code": long_value}, *[{"code": 200}] * 40)
    log.build()
    expected = log.count(Filter(), by=["code"], scan=True)
    with examined_offsets() as offsets:
        assert log.count(Filter(), by=["code"]) == expected
    assert offsets == [SIZE + 40]


def test_count_is_exact_if_its_split_is_replaced_midway(log: SearchedLog) -> None:
    add(log, {"code": "4" * 3000}, *[{"code": 403}] * 63)
    log.build()
    log.count(Filter(query="code:4*"))
    read = log.store.blocks

    def extend_and_read(*arguments: Any, **options: Any) -> object:
        blocks.side_effect = read
        add(log, *[{"code": 403}] * 64)
        log.build()
        log.query_pool.stop_idle()
        return read(*arguments, **options)

    with patch.object(log.store, "blocks", side_effect=extend_and_read) as blocks:
        total, _ = log.count(Filter(query="code:4*"))
    assert (total, log.index.records, log.index.suspects) == (SIZE // 5 + 64, SIZE + 128, set())


def test_a_count_over_dropped_records_fails_although_the_index_covers_them(log: SearchedLog) -> None:
    log.store.drop(base_for(log.store, RetentionRecord(100, 1, 0, b"")))
    with pytest.raises(OffsetExpired):
        log.count(Filter())
    assert log.count(Filter(), range(100, SIZE)) == (SIZE - 100, {(0,): SIZE - 100})


def test_another_field_for_the_time_builds_the_index_again(log: SearchedLog) -> None:
    add(log, {"ts": FIRST_S, "created": "2020-01-01T00:00:00Z"})
    old = Filter(query="@event_time:<2021-01-01")
    assert log.search(old) == []
    log.restart(event_time=("created",))
    assert log.index.records == 0
    log.build()
    assert log.search(old) == [SIZE]


def test_a_message_that_journalctl_has_written_as_bytes_is_its_text(log: SearchedLog) -> None:
    entry = {"__CURSOR": "s=1", "MESSAGE": list(b"Failed \x1b[1mlogin")}
    log.add([(json.dumps(entry, separators=(",", ":")).encode(), {})])
    assert log.count(Filter(query="MESSAGE:Failed*"), by=["MESSAGE"]) == (1, {(0, "Failed \x1b[1mlogin"): 1})
    add(log, {"__CURSOR": "s=2", "_CMDLINE": list(b"rm\a"), "CODE": ["1", "2"]})
    assert log.search(Filter(query="_CMDLINE:rm* CODE:2")) == [SIZE + 1]


def test_only_event_time_queries_are_rejected_while_nodes_differ(log: SearchedLog) -> None:
    with patch.object(log, "nodes_that_differ", {"search.event_time": ["n3"]}.get):
        for match in (
            Filter(clock="event"),
            Filter(query="a OR NOT @event_time:2020-01-01"),
            Filter(query="@undated:true"),
        ):
            with pytest.raises(Unavailable, match="n3 disagree"):
                log.search(match)
        with pytest.raises(Unavailable, match="n3 disagree"):
            log.count(Filter(), by=["@undated"])
        assert log.search(FAILED) == FAILED_OFFSETS


def test_the_explanation_names_the_kinds_of_conditions(log: SearchedLog) -> None:
    def kinds(query: str) -> tuple[bool, bool]:
        request = ReadRequest(0, "committed", 1, 0, Filter(query=query, author="a", since_ms=1))
        explanation = log.responses(pb.ListResponse, request, range(1))[0].explanation
        return explanation.uses_event_time, explanation.has_exact_values

    assert kinds("@undated:true code:>1") == (True, False)
    assert kinds("code:1") == kinds("code:1*") == (False, True)
    assert kinds("message:word") == (False, False)


def test_many_rows_come_in_several_responses(tmp_path: Path) -> None:
    def values(number: int) -> list[str]:
        return [f"{number}-{item}".ljust(250, "x") for item in range(12)]

    with closing(SearchedLog(tmp_path, IndexLimits(split_records=64))) as log:
        add(log, *({"a": values(number), "b": values(number)} for number in range(64)))
        log.build()
        responses = log.responses(pb.CountResponse, ReadRequest(0, "committed", 0, 0, Filter(), by=("a", "b")))
        assert max(response.ByteSize() for response in responses) < 4 << 20
        assert [row.count for response in responses for row in response.rows] == [1] * 64 * 12 * 12


def test_a_record_with_too_many_pairs_of_values_is_named(log: SearchedLog) -> None:
    add(log, {"a": list(range(20_000)), "b": list(range(20_000))})
    with pytest.raises(BadRequest, match=f"record id-{SIZE} at offset {SIZE} .* NOT @id:"):
        log.count(Filter(), by=["a", "b"])
    assert log.count(Filter(query=f"NOT @id:id-{SIZE}"), by=["a", "b"]) == (SIZE, {(0, None, None): SIZE})


def test_long_list_of_values_is_counted_without_reading_records(log: SearchedLog) -> None:
    match = Filter(query=f"user.name:({' OR '.join(f'U{number}' for number in range(250))})")
    log.count(match)  # the first request reads a record to confirm that the field exists
    with examined_offsets() as offsets:
        assert log.count(match)[0] == SIZE
    assert offsets == []


def test_count_by_field_without_values_is_rejected(log: SearchedLog) -> None:
    for by in (["a", "b", "c", "d"], [""], ["@time"], ["x" * 300]):
        with pytest.raises(BadRequest, match="by "):
            log.count(Filter(), by=by)


def test_deepest_query_does_not_count_as_corruption(log: SearchedLog) -> None:
    query = "n:5"
    for _ in range(15):
        query = f"n:7 OR (ts) AND ({query})"
    assert log.search(Filter(query=query, author="shop")) == [5, 7]
    assert not log.index.suspects


def test_response_lists_fields_absent_from_recent_records(log: SearchedLog) -> None:
    def unknown() -> dict[str, list[str]]:
        match = Filter(query="n:1 NOT Code:200 user:* NOT user:u1 @author:shop")
        last = explanations(log, match, by=("user.nmae",))[-1]
        assert last.fields == ["user.nmae", "n", "Code", "user"]
        return {field.name: list(field.similar) for field in last.unknown_fields}

    assert unknown() == {"Code": ["code"], "user": ["user.name"], "user.nmae": ["user.name"]}
    add(log, {"Code": 1}, {"user": "u1"})
    assert unknown() == {"user.nmae": ["user.name"]}


def notes_of(log: SearchedLog, query: str, by: tuple[str, ...] = ()) -> tuple[str, ...]:
    """Return the notes that a client makes of all responses to a count."""
    first, *others = explanations(log, Filter(query=query), by=by)
    explanation = explanation_of(first)
    for message in others:
        explanation = explanation_of(message, explanation)
    return explanation.notes


def test_hints_say_why_a_condition_cannot_hold(log: SearchedLog) -> None:
    add(log, {"at": "2023-07-10T12:00:00Z", "net": "0.0.0.0/0", "ip": "10.1.2.3:22", "rare": {"a": 1, "b": 2}})
    for query, part in {
        "NOT at:<2024": "'at' contains no number",
        "code:>2023-07-10": "no time",
        "code:10.0.0.0/8": "no address",
        'NOT user.name:"u*"': "write user.name:u* for the pattern",
        "rare:x": "it is an object; specify a nested field, such as 'rare.a', 'rare.b'",
        "author:x": "similar fields: '@author'",
        "u:>1": "'u' has no value in the newest 641 records; check the spelling",
    }.items():
        [note] = notes_of(log, query)
        assert part in note
    assert not notes_of(log, "at:>2030-01-01 code:>999 net:0.0.0.0/0 ip:11.0.0.0/8")
    assert len(notes_of(log, " ".join(f'n:"{number}*"' for number in range(20)))) == 4


@pytest.mark.extended
def test_hints_do_not_contradict_results(log: SearchedLog) -> None:
    add(log, {"old": 1, "size": 5}, *[{"size": "large"}] * 130)
    log.limits = SearchLimits(call_work=1, pause_s=0)
    with patch.object(recent_fields, "RECENT_RECORDS", 5):
        assert not notes_of(log, "old:(1 OR 2) size:>1")
        assert not notes_of(log, "*", by=("code", "old"))
        notes_of(log, "NOT old:1 NOT size:>1")  # with so little work per request, the check takes several
        field_note, kind_note = notes_of(log, "NOT old:1 NOT size:>1")
    assert "in the newest 5 records" in field_note
    assert "no number" in kind_note


def test_filter_that_looks_like_a_query_gets_a_hint(log: SearchedLog) -> None:
    def has_note(match: Filter) -> bool:
        return any("is not an operator here" in note for note in explanations(log, match)[0].notes)

    for text in ("203.0.113.66 -Failed", "a OR b", "a|b", "Delete*", "user!=anna"):
        assert has_note(Filter.of(text=text))
    for text in ("order/47", "e-mail or 10.0.0.1", "user=li@example.org"):
        assert not has_note(Filter.of(text=text))
    assert has_note(Filter(headers={"ip": "10.0.0.0/8"}))


def test_event_time_response_reports_records_without_event_time(log: SearchedLog) -> None:
    def has_undated(match: Filter, every_ms: int = 0) -> bool:
        return any(explanation.has_undated for explanation in explanations(log, match, every_ms=every_ms))

    log.limits = SearchLimits(call_work=1, pause_s=0)
    add(log, {"code": 403})
    assert has_undated(Filter(query="code:403", clock="event", since_ms=FIRST_S * 1000))  # it is not in the range
    assert has_undated(Filter(query="@event_time:>=2023-01-01"))
    assert has_undated(Filter(clock="event"), every_ms=1000)
    assert not has_undated(Filter(query="code:200", clock="event", since_ms=FIRST_S * 1000))
    assert not has_undated(Filter(query="code:403", since_ms=1), every_ms=1000)


def test_the_fields_of_the_newest_matches_have_counts_and_examples(log: SearchedLog) -> None:
    log.add([(b'{"code": 403, "@author": "x"}', {"host": "h" * 100})])
    request = ReadRequest(0, "committed", 1000, 0, Filter(query="code:403"))
    [response] = log.responses(pb.FieldsResponse, request, range(SIZE, SIZE - 11, -1))
    assert response.total == 3
    assert [(field.name, field.count, field.example) for field in response.fields] == [
        ("code", 3, "403"),
        ("host", 1, "h" * 64),
        ("n", 2, "635"),
        ("ts", 2, str(FIRST_S + 635)),
        ("user.name", 2, "u2"),
    ]


@pytest.mark.parametrize(
    ("query", "offsets"),
    [
        ("*", [1]),
        ("NOT @author:node:n2", [1]),
        ("@author:node:*", [0]),
        ("@id:replicad:*", [0]),
        ("@author:node*", [0]),
        ("@author:no*1", [0]),
        ("@id:*replicad*", [0]),
        ("@author:node-exporter* OR *", [1]),
        ("@system:true", [0]),
        ("NOT @system:false", [0]),
        (r"replicad\:type:audit", [0]),
    ],
)
def test_a_query_for_system_records_includes_them(tmp_path: Path, query: str, offsets: list[int]) -> None:
    with closing(SearchedLog(tmp_path)) as log:
        log.add([(b"", {"replicad:type": "audit"})], author="node:n1", ids=["replicad:audit:1"])
        add(log, {"@system": True, "@author": "node:n1"})
        assert log.search(Filter(query=query, include_system=False)) == offsets


@pytest.mark.parametrize(("days", "first_day"), [(7, 368), (366, 365)], ids=["Monday 4 January", "1 January"])
def test_weeks_and_years_follow_the_calendar(tmp_path: Path, days: int, first_day: int) -> None:
    day_ms = 86_400_000
    with closing(SearchedLog(tmp_path)) as log:
        for day in (0, 372):  # 8 January 1971
            log.add([(b"", {})], time_ms=day * day_ms)
        assert log.count(Filter(), every_ms=days * day_ms) == (2, {(0,): 1, (first_day * day_ms,): 1})
