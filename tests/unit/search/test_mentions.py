"""The hint about text lines that contain a field's value, from the index, from a node's scan and from the archive's."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.errors import Unavailable
from replicad.log.streams import Streams
from replicad.query.filters import Filter
from replicad.query.hints import Hint, HintCode
from replicad.search.engine.collectors import MIN_CHARGED_BYTES
from replicad.search.engine.execution import SearchLimits
from replicad.search.index.splits import IndexLimits
from replicad.server.services.search.hints import MENTION_BYTES, CaveatSearch
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest
from tests.support.searching import SearchedLog, examined_offsets, mention_hints

HOST = "2025-03-14T09:30:00Z web-1"
FTP = '[mira] FAIL LOGIN: Client "192.0.2.7"'
EVENTS = {
    "parsed": f"{HOST} sshd[7]: Failed password for mira from 192.0.2.7 port 4022 ssh2",
    "other user": f"{HOST} sudo: bo : TTY=pts/0 ; PWD=/ ; USER=root ; COMMAND=/usr/bin/passwd mira",
    "ftp": f"{HOST} vsftpd[9]: {FTP}",
    "journal": {"MESSAGE": FTP},
    "logger": {"msg": "login of MIRA failed"},
    "ipv6": "refused 2001:0db8:0:0::7",
    "longer word": "admiral 192.0.2.70",
    "json field": {"owner": "mira", "peer": "192.0.2.7"},
    "envelope field": {"MESSAGE": "started", "_CMDLINE": "su mira"},
}
NEAR_MISS = EVENTS["envelope field"]
MENTION_BUDGET = MENTION_BYTES // MIN_CHARGED_BYTES  # in small records
ANNA = Principal("anna", frozenset({Role.READER}), streams=Streams.of(["a"]))


@pytest.fixture(params=[1, 1 << 20], ids=["indexed", "unindexed"])
def log(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[SearchedLog]:
    with closing(SearchedLog(tmp_path, IndexLimits(min_records=request.param))) as searched:
        yield searched


def post(log: SearchedLog, *events: object, stream: str = "a", time_ms: int = 1) -> None:
    lines = [event if isinstance(event, str) else json.dumps(event) for event in events]
    ids = [f"{stream}:{len(log.records) + index}" for index in range(len(lines))]
    log.add([(line.encode(), {}) for line in lines], ids=ids, time_ms=time_ms)
    log.build()


def request_for(match: Filter) -> ReadRequest:
    return ReadRequest(0, "committed", 1000, 0, match)


def hints_for(log: SearchedLog, match: Filter, offsets: range | None = None) -> set[Hint]:
    return mention_hints(page.explanation for page in log.responses(pb.CountResponse, request_for(match), offsets))


@pytest.mark.parametrize(
    ("query", "missed"),
    [
        ("user.name:mira", {"ftp", "journal", "logger", "json field"}),
        ("user.name:=mira", {"ftp", "journal", "logger", "json field"}),
        ("user.name:(ines OR mira)", {"ftp", "journal", "logger", "json field"}),
        ("source.ip:192.0.2.7", {"ftp", "journal", "json field"}),
        ("source.ip:2001:db8::7", {"ipv6"}),
        ("user:mira", {"parsed", "other user", "ftp", "journal", "logger"}),
        ("event.action:ssh_login user.name:mira", {"ftp", "journal", "logger", "json field"}),
        ("user.name:mira NOT vsftpd", {"journal", "logger", "json field"}),
        ("user.name:mira OR MESSAGE:mira", {"ftp", "logger", "json field"}),
        ("user.name:mira OR (mira)", set()),
        ("NOT user.name:mira", set()),
        ("user.name:mir*", set()),
        ("source.ip:192.0.2.0/24", set()),
        ("user.name:ines", set()),
        ('user.name:"-"', set()),
        ("@author:mira", set()),
        ("_COMM:mira event.outcome:failed", set()),
    ],
)
def test_hints_list_exactly_the_missed_lines(log: SearchedLog, query: str, missed: set[str]) -> None:
    post(log, *EVENTS.values())
    match = Filter(query=query)
    hints = hints_for(log, match)
    listed = [list(EVENTS)[offset] for hint in hints for offset in log.search(Filter(query=hint.values["query"]))]
    assert set(listed) == missed
    assert bool(hints) == bool(missed)
    assert hints_for(log, match, range(len(EVENTS))[::-1]) == hints
    assert mention_hints([log.scan_like_the_archive(request_for(match))[1]]) == hints
    log.principal = ANNA
    assert hints_for(log, match) == hints


def test_only_the_same_range_and_streams_count(log: SearchedLog) -> None:
    post(log, EVENTS["parsed"], time_ms=1000)
    post(log, FTP, stream="b", time_ms=2000)
    match = Filter(query="user.name:mira")
    assert hints_for(log, match)
    assert not hints_for(log, match, range(1))
    assert not hints_for(log, replace(match, until_ms=2000))
    assert not hints_for(log, replace(match, streams=Streams.of(["a"])))
    assert not mention_hints(page.explanation for page in log.responses(pb.CountResponse, without_hints(match)))


def without_hints(match: Filter) -> ReadRequest:
    return replace(request_for(match), skip_hints=True)


def test_pages_do_not_get_ahead_of_the_check(log: SearchedLog) -> None:
    """The count itself needs a single request, because the index answers it."""
    post(log, *[NEAR_MISS] * 200, FTP)
    log.limits = SearchLimits(call_work=1, lookup_records=8)
    assert [hint.code for hint in hints_for(log, Filter(query="user.name:mira"))] == [HintCode.VALUE_IN_TEXT]


@pytest.mark.parametrize("limits", [SearchLimits(pause_s=0), SearchLimits(limited_s=0)], ids=["pause", "deadline"])
@pytest.mark.parametrize("own", [8, 9])
def test_interrupted_search_charges_each_record_once(tmp_path: Path, limits: SearchLimits, own: int) -> None:
    with closing(SearchedLog(tmp_path, IndexLimits(min_records=1), limits)) as log:
        log.principal = ANNA
        post(log, *[NEAR_MISS] * own)
        post(log, *[FTP] * 64, stream="b")
        with patch("replicad.server.services.search.hints.MENTION_BYTES", 8 * MIN_CHARGED_BYTES):
            assert codes_for(log) == ({HintCode.MAYBE_VALUE_IN_TEXT} if own > 8 else set())


@pytest.mark.parametrize("split_records", [1 << 17, 64, 100])
@pytest.mark.parametrize("own", [MENTION_BUDGET, MENTION_BUDGET + 1])
def test_budget_counts_only_the_callers_streams(tmp_path: Path, split_records: int, own: int) -> None:
    with closing(SearchedLog(tmp_path, IndexLimits(min_records=1, split_records=split_records))) as log:
        log.principal = ANNA
        post(log, *[NEAR_MISS] * (MENTION_BUDGET + 64), stream="b")
        post(log, *[NEAR_MISS] * own)
        post(log, *[FTP] * 64, stream="b")
        codes = [hint.code for hint in hints_for(log, Filter(query="user.name:mira"))]
    assert codes == ([HintCode.MAYBE_VALUE_IN_TEXT] if own > MENTION_BUDGET else [])


def test_too_many_fields_or_a_failure_make_the_check_incomplete(log: SearchedLog) -> None:
    post(log, FTP)
    wide = Filter(query=" OR ".join([*(f"f{number}:ines" for number in range(8)), "user.name:mira"]))
    [hint] = hints_for(log, wide)
    assert hint.code == HintCode.MAYBE_VALUE_IN_TEXT
    assert log.search(Filter(query=hint.values["query"])) == [0]
    assert mention_hints([log.scan_like_the_archive(request_for(wide))[1]]) == {hint}
    with patch.object(CaveatSearch, "mention_hints", side_effect=Unavailable("a record is corrupt")):
        [hint] = hints_for(log, Filter(query="user.name:mira"))
    assert hint.code == HintCode.MAYBE_VALUE_IN_TEXT


def codes_for(log: SearchedLog, query: str = "user.name:mira") -> set[str]:
    return {hint.code for hint in hints_for(log, Filter(query=query))}


@pytest.mark.parametrize("foreign_bytes", [100, 1 << 16])
def test_budget_does_not_reveal_when_the_last_records_were_indexed(tmp_path: Path, foreign_bytes: int) -> None:
    with closing(SearchedLog(tmp_path)) as log:
        log.principal = ANNA
        post(log, *[NEAR_MISS] * MENTION_BUDGET)
        post(log, NEAR_MISS)
        post(log, "x" * foreign_bytes, stream="b")
        assert (log.index.records == len(log.records)) == (foreign_bytes > 100)
        assert codes_for(log) == set()


def test_large_records_use_up_the_budget_of_all_requests_but_hide_no_plain_line(tmp_path: Path) -> None:
    with closing(SearchedLog(tmp_path, limits=SearchLimits(call_work=1, pause_s=0))) as log:
        post(log, *[{"MESSAGE": "ok", "pad": "mira " * 10_000}] * 62, FTP, EVENTS["parsed"])
        with examined_offsets() as offsets:
            assert codes_for(log) == {HintCode.MAYBE_VALUE_IN_TEXT, HintCode.VALUE_IN_TEXT}
    assert len(set(offsets)) < 16


@pytest.mark.parametrize("wrapping", [f"{HOST} app[7]: %s", "2025-03-14T09:30:00Z stdout F %s", None])
def test_wrapped_json_has_text_only_in_its_message(log: SearchedLog, wrapping: str | None) -> None:
    for key, expected in (("target", set()), ("msg", {HintCode.VALUE_IN_TEXT})):
        line = json.dumps({key: "mira"})
        post(log, wrapping % line if wrapping else {"log": line})
        assert codes_for(log, "owner:mira") == expected


@pytest.mark.parametrize(
    "query",
    [
        "user.email:mira@example.org",
        "a:({0}) OR b:({0})".format(" OR ".join(f"192.168.100.{number}" for number in range(100, 200))),
        "user.name:mira " + " ".join(f"NOT /z{number}+/" for number in range(31)) + " NOT x:/y+/",
    ],
    ids=["escaped", "long", "regexes"],
)
def test_listing_is_valid_and_omits_no_line(log: SearchedLog, query: str) -> None:
    post(log, {"msg": "GET /?u=mira%40example.org from 192.168.100.107"})
    hints = hints_for(log, Filter(query=query))
    assert {offset for hint in hints for offset in log.search(Filter(query=hint.values["query"]))} == {0}
