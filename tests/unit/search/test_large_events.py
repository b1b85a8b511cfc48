"""Test that padding cannot hide an event: it either matches or is reported as undecided, however it is searched."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from replicad.auditor.period.matching import Evaluation
from replicad.auditor.period.options import Selection
from replicad.client.cursor import Range
from replicad.client.read.timeline import Timeline
from replicad.query.event import Event
from replicad.query.filters import Filter
from replicad.query.formats.json_objects import MAX_CONTAINERS, MAX_DEPTH
from replicad.query.formats.parsed import MAX_FIELDS
from replicad.query.record import RecordData
from replicad.search.engine.execution import SearchLimits
from replicad.search.index.splits import IndexLimits
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest
from tests.support.searching import SearchedLog

ARRIVAL_MS = 1_800_000_000_000  # in 2027
LONG_NAME = "n" * 300
ATTACK = {"eventName": "StopLogging", "user": "mara"}


def padding(prefix: str) -> dict[str, int]:
    return {f"{prefix}{number}": 1 for number in range(MAX_FIELDS + 50)}


def encoded(event: object) -> bytes:
    return json.dumps(event).encode()


#: By offset: the ID, payload and headers.
RECORDS = [
    ("plain", encoded({"eventName": "GetObject", "user": "anna"}), {}),
    ("wide", encoded({**padding("a"), **ATTACK, "request": {"name": "main", LONG_NAME: 7}, **padding("z")}), {}),
    ("wrapped", encoded({"log": encoded({**padding("a"), "inner": "x"}).decode()}), {}),
    ("logfmt", " ".join(f"{key}=1" for key in [*padding("a"), "last"]).encode(), {}),
    ("e.1", encoded({**ATTACK, "padding": "x" * 100})[:90], {"part": "1/2"}),
    ("e.2", b'xxxx"}', {"part": "2/2"}),
    ("deep", encoded(ATTACK)[:-1] + b',"a":' + b"[" * MAX_DEPTH * 2 + b"]" * MAX_DEPTH * 2 + b"}", {}),
    ("many", encoded({**ATTACK, "a": [[]] * MAX_CONTAINERS}), {}),
    ("docker", encoded({"log": "x" * 16384, "partial_message": "true"}), {}),
    ("names", encoded({"k" * 9000: padding("a")}), {}),
    # Ordinary records, some of which are @unparsed.
    ("useradd", b"Oct  1 10:00:00 h useradd[9]: new user: name=bo, UID=1001, home=/home/bo", {}),
    ("embedded", b'INFO body={"user": "li"} ' + b"x " * 5000, {}),
    ("malformed", b'{"user": "li", ', {}),
    ("spare-part", b"wheel", {"part": "1/2"}),
]
SPLIT = ["e.1", "e.2"]
OVERSIZED = [*SPLIT, "deep", "many", "docker", "names"]
ORDINARY = ["useradd", "embedded", "malformed", "spare-part"]
OLD_YEAR = "@event_time:[2020-01-01 TO 2020-12-31]"

#: Each query, with its matches and its undecided records.
RESULTS = {
    "eventName:StopLogging request.name:main": (["wide"], OVERSIZED),
    f"request.{LONG_NAME}:7 z2090:1 request:*": (["wide"], OVERSIZED),
    "log.inner:x OR last:1": (["wrapped", "logfmt"], OVERSIZED),
    "NOT user:mara": (["plain", "wrapped", "logfmt", *ORDINARY], OVERSIZED),
    "NOT NOT user:mara": (["wide"], OVERSIZED),
    "StopLogging": (["wide", "e.1", "deep", "many"], ["e.2"]),
    "user:mara AND GetObject": ([], SPLIT),
    "user:mara @author:other": ([], []),
    "user:mara @time:<2020-01-01": ([], []),
    "user:mara NOT @oversized:*": (["wide"], []),
    "@oversized:*": (OVERSIZED, []),
    OLD_YEAR: ([], OVERSIZED),
    "@event_time:>2030-01-01": ([], []),
}


@pytest.fixture(scope="module", params=["scanned", "indexed", "indexed without fields"])
def log(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[SearchedLog]:
    with closing(SearchedLog(tmp_path_factory.mktemp("log"), IndexLimits(min_records=1, split_records=6))) as log:
        ids = [record_id for record_id, _, _ in RECORDS]
        log.add([(payload, headers) for _, payload, headers in RECORDS], ids=ids, time_ms=ARRIVAL_MS)
        if request.param != "scanned":
            log.restart(fields=request.param == "indexed")
            log.build()
            assert log.index.records == len(RECORDS)
        yield log


def request_for(match: Filter, *, limit: int = 2) -> ReadRequest:
    return ReadRequest(0, "committed", limit, 0, match)


@pytest.mark.parametrize("query", RESULTS, ids=lambda query: query[:30])
def test_a_node_counts_the_undecided_records_or_marks_them(log: SearchedLog, query: str) -> None:
    matches, undecided = RESULTS[query]
    match = Filter(query=query)
    counts = log.counts(match)
    assert (counts.total, counts.undecided) == (len(matches), len(undecided))
    assert any(hint.code == "undecided" for hint in counts.explanation.hints) == bool(undecided)

    pages = log.responses(pb.ListResponse, request_for(match))
    assert [record.id for page in pages for record in page.records] == matches
    assert sum(page.explanation.undecided for page in pages) == len(undecided)

    pages = log.responses(pb.ListResponse, request_for(replace(match, include_undecided=True)))
    marks = {record.id: record.undecided for page in pages for record in page.records}
    assert marks == dict.fromkeys(matches, False) | dict.fromkeys(undecided, True)
    assert not any(page.explanation.undecided for page in pages)


@pytest.mark.parametrize("log", ["scanned"], indirect=True)
@pytest.mark.parametrize("query", RESULTS, ids=lambda query: query[:30])
def test_the_archive_and_the_auditor_agree(log: SearchedLog, query: str) -> None:
    def ids(offsets: list[int]) -> list[str]:
        return [log.records[offset].id for offset in offsets]

    offsets, explanation = log.scan_like_the_archive(request_for(Filter(query=query)))
    matches, undecided = RESULTS[query]
    assert (ids(offsets), explanation.undecided) == (matches, len(undecided))

    evaluation = Evaluation(Selection(Filter(query=query), ()), {})
    blocks = log.store.blocks([range(len(RECORDS))], max_bytes=1 << 30)
    results = [evaluation.matches(block.decode()) for block in blocks]
    assert ids([offset for result in results for offset in result.offsets]) == matches
    assert ids([offset for result in results for offset in result.unsearchable["undecided"]]) == undecided


def test_a_wide_record_is_grouped_but_not_listed_in_full(log: SearchedLog) -> None:
    counts = log.counts(Filter(query="@id:wide OR @id:plain"), by="user")
    assert [row.values for row in counts.rows] == [("anna",), ("mara",)]
    [summary] = log.responses(pb.FieldsResponse, request_for(Filter(id="wide")))
    assert len(summary.fields) == MAX_FIELDS


def test_event_order_counts_each_undecided_record_once(log: SearchedLog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicad.client.read.timeline.MAX_KEYS", 2)
    cursor = Timeline(Range(0, filter=Filter(query="NOT user:mara"), order="event"))
    assert len(log.timeline(cursor)) == 7
    assert cursor.explanation is not None
    assert cursor.explanation.undecided == len(OVERSIZED)


def test_a_request_ends_early_rather_than_read_all_oversized_records(tmp_path: Path) -> None:
    limits = SearchLimits(call_work=1 << 20, pause_s=0)
    with closing(SearchedLog(tmp_path, IndexLimits(min_records=1), limits)) as log:
        log.add([(b'{"a":"needle ' + b"x" * 60_000, {})] * 40)
        log.build()
        responses = log.responses(pb.CountResponse, request_for(Filter(query="user:mara AND /(needle)/")))
    assert len(responses) > 5
    assert sum(response.explanation.undecided for response in responses) == 40


@pytest.mark.parametrize("item", ["1", '{"":1}', "[1]"])
def test_a_long_name_cannot_multiply_the_work_of_parsing(item: str) -> None:
    name = "k" * 200_000
    payload = f'{{"{name}":1,"{name}":[{",".join([item] * 60_000)}],"user":"mara"}}'.encode()
    event = Event(RecordData(0, 1, 1, "id", "author", {}, payload, committed=True))
    assert (event.values("user"), event.values("@oversized")) == (("mara",), ("cut",))
    assert sum(map(len, event.fields)) < 10 << 20


@pytest.mark.parametrize("grouping", [{"by": "user"}, {"sum": "amount"}, {"distinct": "user"}], ids=str)
def test_padding_cannot_hide_an_event_from_its_group(log: SearchedLog, grouping: dict[str, str]) -> None:
    counts = log.counts(Filter(), **grouping)
    assert (counts.total, counts.undecided) == (len(RECORDS), len(OVERSIZED))
    assert log.counts(Filter(), by="@author").undecided == 0
