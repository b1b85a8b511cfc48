"""Tests for queries and counts against old, stale or failing nodes, and for the resulting hints."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any
from unittest.mock import AsyncMock, Mock

import grpc
import pytest

from replicad.client import AsyncClient, Explanation, Unavailable
from replicad.client.cursor import Range
from replicad.client.explanation import explanation_of
from replicad.client.hints import PROBE_CALLS, further_hints
from replicad.client.read import reading
from replicad.client.read.cursors import Search
from replicad.query.event import LINE_TIME, MAYBE_PROGRAM
from replicad.query.filters import Filter
from replicad.v1 import log_pb2 as pb
from replicad.wire.v1 import log_pb2
from tests.support.scripted_server import ScriptedServer, soon

EXPLAINED = pb.Explanation(query_version=3, query="a query that makes even an empty response large" * 9)
UNFILTERED = [pb.Record(offset=0), pb.Record(offset=1)]
MATCHES = UNFILTERED[1:]
Servers = tuple[ScriptedServer, ScriptedServer, AsyncClient]


@pytest.fixture
async def two() -> AsyncIterator[Servers]:
    async with ScriptedServer() as one, ScriptedServer() as other, AsyncClient([one.address, other.address]) as client:
        yield one, other, client


def page(**fields: Any) -> bytes:
    return pb.ListResponse(size=2, **fields).SerializeToString()


def tailed(**fields: Any) -> bytes:
    return pb.TailResponse(**fields).SerializeToString()


@pytest.mark.parametrize("filters", [{"query": "a:b"}, {"text": "a"}, {"clock": "event", "since": "1h"}])
async def test_a_read_uses_nothing_of_a_node_that_ignores_its_filter(two: Servers, filters: dict[str, Any]) -> None:
    one, other, client = two
    one.scripts = [[page(records=UNFILTERED, next_offset=2)]]
    other.scripts = [[page(records=MATCHES, next_offset=2, explanation=EXPLAINED)]]
    assert [record.offset async for record in client.list(**filters)] == [1]

    other.scripts = [[tailed(records=UNFILTERED, next_offset=2)]]
    one.scripts = [[tailed(records=MATCHES, next_offset=2, explanation=EXPLAINED)]]
    async with aclosing(client.tail(level="local", **filters)) as records:
        assert (await soon(anext(records))).offset == 1


async def test_an_old_node_in_sync_does_not_keep_a_query_from_a_stale_one(two: Servers) -> None:
    one, other, client = two
    one.scripts = [[page(records=MATCHES, next_offset=2, explanation=EXPLAINED, stale=True)]] * 2
    other.scripts = [[page(records=UNFILTERED, next_offset=2)]]
    assert [record.offset async for record in client.list(query="a:b")] == [1]


async def test_an_idle_tail_with_a_query_leaves_a_node_that_becomes_stale(two: Servers) -> None:
    one, other, client = two
    stale = tailed(explanation=EXPLAINED, stale=True)
    one.scripts = [
        [tailed(explanation=EXPLAINED), stale, tailed(records=UNFILTERED, next_offset=2, explanation=EXPLAINED)]
    ]
    other.scripts = [[tailed(records=MATCHES, next_offset=2, explanation=EXPLAINED)]]
    async with aclosing(client.tail(query="a:b")) as records:
        assert (await soon(anext(records))).offset == 1


@pytest.mark.parametrize(
    "answer", [grpc.StatusCode.UNIMPLEMENTED, pb.CountResponse(stale=True, explanation=EXPLAINED)], ids=["old", "stale"]
)
async def test_a_count_goes_to_a_better_node(two: Servers, answer: object) -> None:
    one, other, client = two
    one.unary = lambda _: answer
    other.unary = lambda _: pb.CountResponse(total=2, size=2, next_offset=2, explanation=EXPLAINED)
    assert (await client.count("a:b")).total == 2


async def test_a_count_says_if_all_nodes_are_stale(two: Servers) -> None:
    one, other, client = two
    one.unary = other.unary = lambda _: pb.CountResponse(stale=True, explanation=EXPLAINED)
    counts = await client.count()
    assert counts.stale
    assert "not in sync" in counts.explanation.notes[0]


@pytest.mark.parametrize(("answers", "total"), [(2, 9), (1, 5)])
async def test_the_fullest_stale_node_counts_unless_it_fails(two: Servers, answers: int, total: int) -> None:
    one, other, client = two
    fuller = [pb.CountResponse(total=9, size=9, next_offset=9, stale=True, explanation=EXPLAINED)] * answers
    one.unary = lambda _: pb.CountResponse(total=5, size=5, next_offset=5, stale=True, explanation=EXPLAINED)
    other.unary = lambda _: fuller.pop() if fuller else grpc.StatusCode.UNAVAILABLE
    assert (await client.count()).total == total


async def test_after_a_failover_the_next_node_counts_the_rest_of_the_same_log(two: Servers) -> None:
    one, other, client = two
    answers = [
        pb.CountResponse(total=3, size=9, next_offset=4, has_more=True, explanation=EXPLAINED),
        grpc.StatusCode.UNAVAILABLE,
    ]
    one.unary = lambda _: answers.pop(0)
    undated = pb.Explanation(query_version=3, has_undated=True)
    other.unary = lambda _: pb.CountResponse(total=2, size=20, next_offset=9, explanation=undated)
    counts = await client.count()
    assert (counts.total, counts.explanation.has_undated) == (5, True)
    [request] = other.requests
    assert (request.from_offset, request.before_offset, request.min_offset) == (4, 9, 8)


async def test_later_page_can_add_a_hint(two: Servers) -> None:
    one, _, client = two
    first = page(records=UNFILTERED[:1], next_offset=1, has_more=True, explanation=EXPLAINED)
    one.scripts = [[first], [page(next_offset=2, explanation=pb.Explanation(query_version=3, has_undated=True))]]
    reported: list[Explanation] = []
    assert [len(reported) async for _ in client.list(query="*", explained=reported.append)] == [1]
    assert [len(explanation.notes) for explanation in reported] == [0, 1]


def test_a_similar_name_cannot_control_a_terminal() -> None:
    unknown = pb.UnknownField(name="usr", similar=["us\x1b[2J\n\u202er"])
    [note] = explanation_of(pb.Explanation(query_version=3, unknown_fields=[unknown])).notes
    assert note.isprintable()


@pytest.mark.parametrize("fails", [False, True])
async def test_a_probe_that_finds_no_end_says_so(fails: bool) -> None:
    requests = []

    async def read_page(request: pb.ListRequest) -> pb.ListResponse:
        requests.append(request)
        if fails:
            raise Unavailable("down")
        return pb.ListResponse(has_more=True, next_offset=request.before_offset - 1, explanation=EXPLAINED)

    explanation = Explanation("a:b", "arrival", fields=("a",))
    [hint] = await further_hints(Filter(query="a:b"), explanation, read_page, is_empty=False)
    assert hint.code == "maybe_unsearchable"
    assert len(requests) == (1 if fails else PROBE_CALLS)


async def test_an_empty_list_says_if_all_nodes_are_stale(two: Servers) -> None:
    one, other, client = two
    for node in one, other:
        node.scripts = [[page(next_offset=2, explanation=EXPLAINED, stale=True)]] * 2
    reported: list[Explanation] = []
    assert [record async for record in client.list(query="a:b", explained=reported.append)] == []
    assert "not in sync" in reported[-1].notes[0]


async def test_event_time_results_fail_if_event_time_settings_change(two: Servers) -> None:
    one, _, client = two
    before = pb.Explanation(query_version=3, uses_event_time=True, event_time_fields=["created"])
    after = pb.Explanation(query_version=3, uses_event_time=True)
    one.scripts = [[page(next_offset=1, has_more=True, explanation=before)], [page(next_offset=2, explanation=after)]]
    with pytest.raises(Unavailable, match="started with"):
        await soon(anext(client.list(clock="event")))

    size_of_log = log_pb2.ListResponse(commit_size=2).SerializeToString()
    one.scripts = [[size_of_log], [page(explanation=before)], [tailed(next_offset=2, explanation=after)]]
    with pytest.raises(Unavailable, match="started with"):
        await soon(anext(client.tail(last=1, clock="event")))

    answers = [
        pb.CountResponse(size=2, next_offset=1, has_more=True, explanation=before),
        pb.CountResponse(size=2, next_offset=2, explanation=after),
    ]
    one.unary = lambda _: answers.pop(0)
    with pytest.raises(Unavailable, match="started with"):
        await client.count(clock="event")


def test_other_results_continue_if_event_time_settings_change() -> None:
    earlier = Explanation("a:b", "arrival", query_version=3)
    assert explanation_of(pb.Explanation(query_version=3, event_time_fields=["created"]), earlier) == earlier


async def test_a_tail_says_now_and_then_that_it_passes_unseen_records(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Mock(return_value=0)
    monkeypatch.setattr(reading, "time", Mock(monotonic=clock))
    found = pb.ListResponse(records=MATCHES, explanation=EXPLAINED)
    read_page = AsyncMock(side_effect=[pb.ListResponse(explanation=EXPLAINED), found, found])
    cursor = Search(Range(0, filter=Filter(query="a:b"), follow=True))
    reported: list[Explanation] = []
    explainer = reading.Explainer(read_page, cursor, reported.append)
    for seconds, offset in (0, 1), (9, 2), (10, 3), (609, 4), (610, 5), (9999, 5):
        clock.return_value = seconds
        cursor.take(tailed(next_offset=offset, explanation=pb.Explanation(query_version=3, fields=["a"])))
        await explainer.after_response([])
    ranges = [[note.partition(": the range contains")[0] for note in explanation.notes] for explanation in reported]
    assert ranges == [[], ["offsets 1 to 2"], ["offsets 3 to 4"]]
    [hint] = reported[-1].hints
    assert (hint.code, hint.values["from_offset"], hint.values["before_offset"]) == ("unsearchable", "3", "5")


@pytest.mark.parametrize(
    ("match", "message", "codes"),
    [
        (Filter(query="a:>1"), pb.Explanation(query_version=3, fields=["a"]), []),
        (Filter(query="a:1"), pb.Explanation(query_version=3, has_exact_values=True), ["exact_values"]),
        (
            Filter(query="a:1", since_ms=5, until_ms=5),
            pb.Explanation(query_version=3, has_exact_values=True),
            ["empty_time_range"],
        ),
    ],
)
async def test_empty_result_gets_only_relevant_hints(match: Filter, message: pb.Explanation, codes: list[str]) -> None:
    finds_nothing = AsyncMock(return_value=pb.ListResponse(explanation=EXPLAINED))
    hints = await further_hints(match, explanation_of(message), finds_nothing, is_empty=True)
    assert [hint.code for hint in hints] == codes


@pytest.mark.parametrize(("first", "later", "variant"), [(3, 4, "QUERY_VERSION_DIFFERS"), (4, 3, "OLD_RELEASE")])
def test_search_never_combines_releases(first: int, later: int, variant: str) -> None:
    cursor = Search(Range(0, filter=Filter(query="a:b")))
    cursor.take(page(next_offset=1, has_more=True, explanation=pb.Explanation(fields=["a"], query_version=first)))
    with pytest.raises(Unavailable, match="match fields differently") as raised:
        cursor.take(page(next_offset=2, explanation=pb.Explanation(fields=["a"], query_version=later)))
    assert (raised.value.variant, cursor.next_offset, cursor.is_done) == (variant, 1, False)


def test_tail_continues_after_an_upgrade_and_a_downgrade() -> None:
    cursor = Search(Range(0, filter=Filter(query="a:b"), follow=True))
    for offset, version in ((1, 3), (2, 4), (3, 3)):
        cursor.take(tailed(next_offset=offset, explanation=pb.Explanation(fields=["a"], query_version=version)))
    assert cursor.next_offset == 3


@pytest.mark.parametrize("name", [MAYBE_PROGRAM, LINE_TIME])
def test_tail_does_not_advance_on_a_node_that_ignores_a_built_in_field(name: str) -> None:
    cursor = Search(Range(0, filter=Filter(query=f"a:b OR {name}:*"), follow=True))
    with pytest.raises(Unavailable, match="an older release"):
        cursor.take(tailed(next_offset=1, explanation=pb.Explanation(query_version=2)))
    assert cursor.next_offset == 0


def test_tail_accepts_version_2_unless_its_filter_depends_on_payloads() -> None:
    cursor = Search(Range(0, filter=Filter(author="shop"), follow=True))
    cursor.take(tailed(next_offset=1, explanation=pb.Explanation(query_version=2)))
    assert cursor.next_offset == 1
