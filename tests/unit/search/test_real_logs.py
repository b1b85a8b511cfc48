"""Queries on text logs and envelopes, with the same results and hints from the index and from a scan."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal
from pathlib import Path

import pytest

from replicad.admin.erasure import Terms
from replicad.client.cursor import Range
from replicad.client.explanation import explanation_of
from replicad.client.hints import result_hints
from replicad.client.read.timeline import Timeline
from replicad.errors import BadRequest
from replicad.ingest.entry import Entry
from replicad.query.canonical import canonical_query
from replicad.query.filters import Filter
from replicad.query.parser import parse_query
from replicad.search.index.splits import IndexLimits
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest
from tests.support.queries import NOON_MS
from tests.support.searching import SearchedLog
from tests.support.sources import HEC, HEC_RAW, OTLP_JSON, entries_of

T = "2025-03-14T09:30:00Z"
FAILED = "Failed password for root from 192.0.2.7 port 4000 ssh2"
EPOCH_S = 1741944600  # T
READ_AT_S = EPOCH_S + 3 * 86400  # when a shipper read the line
DAY = "@event_time:2025-03-14"
HOST = f"{T} web-1 "
SSH = f"{HOST}sshd[7]: {FAILED}"
KEYCLOAK = 'type="LOGIN_ERROR", realmId="shop", userId="null", ipAddress="192.0.2.7", username="mira"'
KEYCLOAK_LINE = f"2025-03-14 09:30:00,123 WARN  [org.keycloak.events] (executor-thread-1) {KEYCLOAK}"
SUDO_ALERT = "(event.action:sudo COMMAND:*shadow*) OR @maybe_program:sudo"
GRANTS = {"grants": [{"user": "mira", "role": "viewer"}, {"user": "bo", "role": "owner"}]}


@pytest.fixture(params=["indexed", "unindexed", "words only"])
def log(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[SearchedLog]:
    min_records = 1000 if request.param == "unindexed" else 1
    with closing(SearchedLog(tmp_path, IndexLimits(min_records=min_records))) as searched:
        searched.restart(fields=request.param != "words only")
        yield searched


def post(log: SearchedLog, *events: object, stream: str = "a") -> None:
    lines = [event if isinstance(event, str) else json.dumps(event, ensure_ascii=False) for event in events]
    ids = [f"{stream}:{len(log.records) + index}" for index in range(len(lines))]
    log.add([(line.encode(), {}) for line in lines], ids=ids, time_ms=NOON_MS)
    log.build()


def hec(*envelopes: object) -> list[Entry]:
    return entries_of(HEC, "".join(map(json.dumps, envelopes)).encode())


def otlp(record: object) -> list[Entry]:
    return entries_of(OTLP_JSON, json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": [record]}]}]}).encode())


def lines(*events: object) -> list[Entry]:
    return [Entry(None, (event if isinstance(event, str) else json.dumps(event)).encode(), {}) for event in events]


def ship(log: SearchedLog, entries: list[Entry]) -> None:
    log.add([(entry.payload, dict(entry.headers)) for entry in entries], time_ms=NOON_MS)
    log.build()


def check_matches(log: SearchedLog, expected: dict[str, list[int]]) -> None:
    assert {query: log.search(Filter(query=query)) for query in expected} == expected
    for query, offsets in expected.items():
        assert log.count(Filter(query=query))[0] == len(offsets), query


def rows(log: SearchedLog, *by: str, extract: str = "") -> dict[object, int]:
    _, counts = log.count(Filter(extract=extract), by=by)
    return {tuple(values): count for (_, *values), count in counts.items()}


def hint_codes(log: SearchedLog, query: str, *, stream: str | None = None, offsets: range | None = None) -> list[str]:
    request = ReadRequest(0, "committed", 1, 0, Filter.of(query=query, stream=stream))
    explanation = None
    for page in log.responses(pb.ListResponse, request, offsets):
        explanation = explanation_of(page.explanation, explanation)
    assert explanation
    return [hint.code for hint in explanation.hints]


def test_fields_that_are_not_spelled_out_in_the_payload(log: SearchedLog) -> None:
    journal = {"_UID": "0", "_COMM": "sshd", "MESSAGE": FAILED}
    audit = "type=EXECVE msg=audit(1741944600.100:7): a0=612062"
    post(log, f"{T} web-1 sshd[7]: {FAILED}", journal, audit, {"log": audit}, {"action": "view"})
    expected = {"event.action:ssh_login": [0, 1], 'a0:"a b"': [2, 3], "@event_time:2025-03-14": [0, 2, 3]}
    check_matches(log, expected | {"@unparsed:true": [], "@format:json": [1, 3, 4]})
    assert rows(log, "source.ip") == {("192.0.2.7",): 2, (None,): 3}


def test_azure_envelope(log: SearchedLog) -> None:
    audit = json.dumps({"verb": "delete", "user": {"username": "mira"}})
    post(log, {"properties": {"log": audit}}, {"properties.log": audit}, {"log": audit}, {"properties": {"log": SSH}})
    check_matches(log, {"properties.log.user.username:mira": [0, 1], "event.action:ssh_login": [3]})
    check_matches(log, {"properties.log:delete": [0, 1], "properties.log.user:*": [0, 1]})


def test_aws_access_logs(log: SearchedLog) -> None:
    alb = f'h2 {T} app/a/1 192.0.2.7:4000 - -1 -1 -1 403 - 1 2 "GET https://a:443/%61dmin HTTP/2.0" "till" - - -'
    s3 = f"{'5e' * 32} a [14/Mar/2025:09:30:00 +0000] 192.0.2.7 mira 7 REST.GET.OBJECT k - 403 - 1 1 1 1 - - -"
    post(log, alb, s3, {"message": s3})
    expected = {f"source.ip:192.0.2.7 http.response.status_code:403 {DAY}": [0, 1, 2], "@unparsed:true": []}
    check_matches(log, expected | {"@format:alb url.path:/admin": [0], "aws.s3.operation:REST.GET.OBJECT": [1, 2]})


@pytest.mark.extended
def test_case_and_regular_expressions(log: SearchedLog) -> None:
    names = ["Mike", "mike", "MI\N{KELVIN SIGN}E", "ΟΔΟΣ", "οδος", 'a/b "c"', "M" * 3000]
    post(log, *({"user": name} for name in names))
    expected = {
        "user:MIKE": [0, 1],
        'user:"MIKE"': [0, 1],
        'user:="Mike"': [0],
        "user:=Mi*": [0],
        "user:*IK*": [0, 1],
        "user:mi?e": [0, 1, 2],
        "user:οδοσ": [3, 4],
        "user:" + "m" * 3000: [6],
        "User:mike": [],
        "@author:SHOP": [],
        "user:/^M.k/": [0],
        "user:/(?i)^m+$/": [6],
        r'user:(/\/b "c/ OR =mike)': [1, 5],
        '/b "c"/': [5],
        "/M[a-z]ke/": [0],
        "m?ke": [0, 1, 2],
        "m?k": [],
    }
    check_matches(log, expected)
    assert rows(log, "user") == {(name,): 1 for name in names}


def test_spellings_of_addresses_and_dates(log: SearchedLog) -> None:
    values = ["192.0.2.7", "192.0.2.7:4000", "[::FFFF:192.0.2.7]:1", "192.0.2.70", T, "2025-03-14", "2025-03-141"]
    post(log, *({"v": value} for value in values))
    check_matches(log, {"v:192.0.2.7": [0, 1, 2], 'v:"192.0.2.7"': [0], "2025-03-14": [4, 5], "v:2025-03-14": [4, 5]})


def test_counts_pair_values_within_array_elements(log: SearchedLog) -> None:
    partial = {"grants": [{"user": "li"}, {"role": ["a", "b"]}, {"user": "li"}, {"other": 1}]}
    post(log, GRANTS, f"{T} stdout F {json.dumps(GRANTS)}", partial, {"grants": {"user": "bo", "role": "owner"}})
    expected = {("mira", "viewer"): 2, ("bo", "owner"): 3, ("li", None): 1, (None, "a"): 1, (None, "b"): 1}
    assert rows(log, "grants.user", "grants.role") == expected


def test_counts_pair_values_within_nested_arrays(log: SearchedLog) -> None:
    post(log, {"message": json.dumps({"x": [{"id": 1, **GRANTS}, {"id": 2, "grants": [{"user": "li", "role": "a"}]}]})})
    user = "message.x.grants.user"
    assert rows(log, user, "message.x.grants.role") == {("mira", "viewer"): 1, ("bo", "owner"): 1, ("li", "a"): 1}
    assert rows(log, user, "message.x.id") == {("mira", "1"): 1, ("bo", "1"): 1, ("li", "2"): 1}


def test_extract(log: SearchedLog) -> None:
    post(log, "from <jürgen>", {"host": "from <other>", "log": "from <bo>\n"}, "nothing")
    extract = "from <(?P<who>.*)>(?P<unused>x)?$"
    assert rows(log, "who", extract=extract) == {("jürgen",): 1, ("bo",): 1, (None,): 1}
    pages = log.responses(pb.ListResponse, ReadRequest(0, "committed", 10, 0, Filter(extract=extract)))
    assert [dict(record.extracted) for page in pages for record in page.records] == [
        {"who": "jürgen"},
        {"who": "bo"},
        {},
    ]
    errors = {"(a)": "no named group", "(?=a)": "RE2", "(?P<a>x)|(?P<a>y)": "twice", "(a)" * 40: "groups"}
    for invalid, message in errors.items():
        with pytest.raises(BadRequest, match=message):
            rows(log, "a", extract=invalid)


@pytest.mark.parametrize(
    ("query", "match", "cause", "code"),
    [
        ("action:del*", {"action": "delete"}, {"message": "action=delete"}, "field_in_envelope"),
        ("user:bo", "user=bo", "login of bo", "value_in_text"),
        ("user:bo", "user=bo", f"{T} h app: message repeated 2 times: [ user=bo]", "repeated_messages"),
        ("size:>1", {"size": [2, "-"]}, {"size": "2 MB"}, "unreadable_values"),
        ("ip:10.0.0.0/8", {"ip": "10.0.0.1"}, {"ip": "web-1"}, "unreadable_values"),
        (
            "grants.user:mira grants.role:owner",
            {"grants": [{"user": "mira", "role": "owner"}]},
            GRANTS,
            "array_elements",
        ),
        ("@event_time:2025-03-14", {"time": T}, {"time": "2025-03-17T09:30:00Z", "log": f"{T} hi"}, "shipper_time"),
        ("@event_time:2025-03-14", {"time": T}, "Mar 14 09:30:00 web-1 app: hi", "assumed_year"),
    ],
)
@pytest.mark.extended
def test_partial_results_have_a_hint(log: SearchedLog, query: str, match: object, cause: object, code: str) -> None:
    post(log, match)
    assert hint_codes(log, query) == []
    post(log, cause, stream="b")
    post(log, match, match)
    assert hint_codes(log, query) == [code]
    assert hint_codes(log, query, offsets=range(4)[::-1]) == [code]
    assert hint_codes(log, query, offsets=range(2, 4)) == []
    assert hint_codes(log, query, stream="a") == []
    assert hint_codes(log, f"{query} @author:other") == []


def test_a_query_with_a_new_value_skips_only_records_that_cause_no_hint(log: SearchedLog) -> None:
    post(log, {"user": "anna", "time": T}, {"user": "li", "time": T})
    assert hint_codes(log, "user:anna @event_time:2025-03-14") == []
    post(log, "Mar 14 09:30:00 web-1 app: hi")
    assert hint_codes(log, "anna @event_time:2025-03-14") == []
    assert hint_codes(log, "hi @event_time:2025-03-14") == ["assumed_year"]
    assert hint_codes(log, "li @event_time:2025-03-14") == []
    assert hint_codes(log, "app @event_time:2025-03-14", offsets=range(2)) == []
    assert hint_codes(log, "app @event_time:2025-03-14", offsets=range(3)[::-1]) == ["assumed_year"]


def test_message_fields_match_words(log: SearchedLog) -> None:
    colored = {"__CURSOR": "c", "MESSAGE": list(b"\x1b[1mFailed password")}
    elsewhere = {"message": "404 in İstanbul", "note": FAILED}
    post(log, f"{T} web-1 sshd[7]: {FAILED}", elsewhere, {"log": f"{FAILED}\n"}, colored, {"body": "-"})
    log.add([(b"other words", {"message": "failed password"})])
    log.build()
    expected = {
        'message:"Failed password"': [0, 5],
        'NOT message:"Failed password"': [1, 2, 3, 4],
        'log:"failed password" OR MESSAGE:failed': [2, 3],
        'message:"password Failed" OR message:fail OR note:failed OR message:password*': [],
        'message:="failed password"': [5],
        "message:192.0.2.0/24 message:192.0.2.7": [0],
        "message:istanbul message:404": [1],
        "message:=404": [],
        'body:"-"': [4],
    }
    check_matches(log, expected)
    check_matches(log, {canonical_query(parse_query(query)): offsets for query, offsets in expected.items()})


def test_erase_rejects_words_in_message_fields() -> None:
    for query in ("message:secret", 'a:b NOT log:"two words"'):
        with pytest.raises(BadRequest, match=":="):
            Terms(Filter(query=query))
    Terms(Filter(query='message:="secret" OR body:*secret*'))


def test_rotated_files_are_listed_as_they_happened(log: SearchedLog) -> None:
    days = [20, 21, 10, 11, 1, 2]
    post(log, *(f"2025-03-{day:02}T09:30:00Z web-1 cron[7]: tick" for day in days))
    assert [days[offset] for offset in log.timeline(Timeline(Range(0, newest_first=True, limit=2)))] == [21, 20]


def test_index_and_scan_agree_on_stated_zones_and_on_forged_counts(tmp_path: Path) -> None:
    line = "Mar 14 23:30:00 web-1 sshd[7]: Failed password for root from 192.0.2.7 port 4022 ssh2"
    zones = ("America/New_York", "+01:00", "Mars/Olympus")
    forged = [json.dumps({"message": line, "event.count": count}) for count in (-9, [1, -9], f"-{'0' * 999}9", "x")]
    with closing(SearchedLog(tmp_path, IndexLimits(min_records=1))) as log:
        log.add([(line.encode(), {"event_timezone": zone, "event_year": "2025"}) for zone in zones])
        log.add([(payload.encode(), {}) for payload in forged])
        log.build()
        for scan in (False, True):
            assert log.search(Filter.of(query="@event_time:2025-03-15"), scan=scan) == [0]
            assert log.search(Filter.of(query="@undated:true"), range(3), scan=scan) == [2]
            failures = Filter.of(query="event.outcome:failure NOT event.count:<0")
            assert log.counts(failures, by=["source.ip"], sum="event.count", scan=scan).total_sum == 3


@pytest.mark.parametrize(
    "entries",
    [
        hec({"time": READ_AT_S, "event": {"log": SSH}}),
        hec({"time": READ_AT_S, "event": {"time": T}}),
        otlp({"timeUnixNano": str(READ_AT_S * 10**9), "body": {"stringValue": SSH}}),
    ],
    ids=["hec line", "hec object", "otlp"],
)
def test_shipper_time_does_not_silently_replace_the_line_time(log: SearchedLog, entries: list[Entry]) -> None:
    ship(log, entries)
    check_matches(log, {DAY: [], "@line_time:2025-03-14": [0]})
    assert hint_codes(log, DAY) == ["shipper_time"]


def test_everyday_events_are_found(log: SearchedLog) -> None:
    postgresql = (
        "2025-03-14 09:30:00 UTC [7]: user=mira,db=shop,app=psql,client=192.0.2.7 LOG:  statement: drop table t"
    )
    joined = SSH + SSH.replace("192.0.2.7", "192.0.2.9")
    epochs = (EPOCH_S, f"{EPOCH_S}.5", EPOCH_S * 10**3, EPOCH_S * 10**6, EPOCH_S * 10**9)
    account = "user.target.name:mira @unparsed:false"
    cases = [  # the entries, a query, and its number of matches
        (hec({"event": "grant", "fields": {"role": ["admin", "dev"]}}), "role:admin OR @unparsed:true", 1),
        (hec({"event": "grant", "fields": {"a" * 300: "b"}}), "grant @unparsed:true", 1),
        (lines(postgresql), "user:mira OR @unparsed:true", 1),
        (entries_of(HEC_RAW, joined.encode()), "source.ip:192.0.2.7 OR @maybe_program:sshd", 1),
        (lines(f"{HOST}useradd[7]: new user: name=mira, UID=0, GID=0, home=/root, shell=/bin/bash"), account, 1),
        (lines(f"{HOST}usermod[7]: add 'mira' to group 'sudo'"), account, 1),
        (entries_of(HEC_RAW, json.dumps({"When": T, "ActionType": "login"}).encode()), DAY, 1),
        (lines({"atype": "dropCollection", "ts": {"$date": "2025-03-14T09:30:00.000+00:00"}}), DAY, 1),
        (hec(*({"time": time, "event": "x"} for time in epochs)), DAY, 5),
        (hec({"time": 0, "event": {"time": T}}), f"{DAY} NOT @line_time:*", 1),
        (hec([{"event": "a"}, {"event": "b"}]), "@unparsed:false", 2),
        (entries_of(HEC_RAW, b'{"a": 1}{"a": 2}'), "a:*", 2),
        (hec({"event": f"{T} ERROR boom\n\tat shop.Pay(Pay.java:7)"}), f"boom Pay {DAY}", 1),
        (
            lines(KEYCLOAK_LINE, KEYCLOAK_LINE.replace('"', ""), {"message": KEYCLOAK}),
            "(ipAddress:192.0.2.7 OR message.ipAddress:192.0.2.7) @unparsed:false",
            3,
        ),
    ]
    ship(log, [entry for entries, _, _ in cases for entry in entries])
    start = 0
    for entries, query, count in cases:
        offsets = range(start, start + len(entries))
        for scan in (False, True):
            assert log.count(Filter(query=query), offsets, scan=scan)[0] == count, (entries, query)
        start = offsets.stop


def test_equal_times_keep_their_order_and_odd_numbers_are_measured(log: SearchedLog) -> None:
    numbers = ["-", "", 0.1, "0.2", "NaN"]
    post(log, *({"time": T, "n": n, "v": "ab"[index % 2]} for index, n in enumerate(numbers)), '{"n":1e2}')
    assert log.timeline(Timeline(Range(0))) == list(range(6))
    for scan in (False, True):
        assert log.counts(Filter(), sum="n", scan=scan).total_sum == Decimal("100.3")
        assert [row.distinct for row in log.counts(Filter(query="v:=a"), distinct="v", scan=scan).rows] == [1]


def is_warned(log: SearchedLog, query: str) -> bool:
    async def probe(match: Filter) -> bool:
        return bool(await asyncio.to_thread(log.search, match))

    match = Filter(query=query)
    hints = asyncio.run(result_hints(match, log.counts(match).explanation, probe, is_empty=False))
    return "unsearchable" in [hint.code for hint in hints]


def test_other_programs_neither_fire_the_sudo_alert_nor_cause_its_warning(log: SearchedLog) -> None:
    scan = f"{HOST}sshd[7]: Bad protocol version identification 'GET / HTTP/1.1' from 192.0.2.7 port 4022"
    post(log, scan, f"{HOST}slapd[7]: conn=5 op=2 UNBIND", {"entry": FAILED})
    check_matches(log, {SUDO_ALERT: [], "@unparsed:true": [0, 1, 2], "@maybe_program:sshd": [0, 2]})
    for query in (SUDO_ALERT, "event.action:sudo COMMAND:*shadow*", "@program:(sudo OR su) user.name:bo"):
        assert not is_warned(log, query), query
    for query in ("event.action:ssh_login", "event.action:sudo OR conn:5", "NOT event.action:sudo", "conn:5"):
        assert is_warned(log, query), query
    post(log, f"{HOST}sudo: mira : (command continued) /etc/shadow")
    check_matches(log, {SUDO_ALERT: [3]})
    assert is_warned(log, "event.action:sudo")
