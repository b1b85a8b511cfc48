"""Test `--all-matching` on a backup and an archive, and all of the auditor's options together on a simulated year."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

pytest.importorskip("pyarrow", reason="requires the `archive` extra")

from replicad.auditor.period import matching, reading
from replicad.cli.archive import command
from replicad.cli.main import main
from replicad.log.base import Base, RetentionRecord
from replicad.log.record import ENCRYPTION_HEADER, Messages, encode_headers
from replicad.query import event as events
from replicad.query.formats.layers import parse_layers
from replicad.storage.sqlite import inspection
from tests.support import query_model
from tests.support.archives import write_file
from tests.support.authority import new_authority
from tests.support.builders import CLUSTER, LISTS
from tests.support.erasure import KEY, OTHER_KEY
from tests.unit.auditor.period_logs import (
    END,
    MIDDLE,
    ORIGIN,
    TSA,
    Log,
    at,
    event,
    honest,
    period_arguments,
    plant,
    stored,
    write_evidence,
)

pytestmark = pytest.mark.extended

PAYLOADS = {
    "shop:small": b'{"user":"anna","amount":5}',
    "shop:large": b'{"user":"anna","amount":90000}',
    "shop:other": b'{"user":"bo","amount":7}',
    "hr:wrapped": json.dumps({"message": '{"user":"anna"}'}).encode(),
    "hr:cut": b'{"user":"an',
    "hr:leave": b'{"user":"anna"}',
    "hr:erased": b'{"user":"anna"}',
}
ANNAS = ["shop:small", "shop:large", "hr:leave"]


class Audit:
    """Runs the check on one kind of copy."""

    def __init__(self, source: str, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.log = honest(4).post(event("shop:early", b'{"user":"anna","early":1}'), time_ms=at(4)).run(5, MIDDLE)
        self._source = source
        self._directory = directory
        self._capsys = capsys

    def offsets(self, ids: Sequence[str]) -> list[int]:
        return list(map(self.log.offset_of, ids))

    def run(self, query: str, exported: Sequence[str], *options: str) -> tuple[int, dict[str, Any]]:
        code, out, _ = self.verify(
            self.export("export", exported), f"--all-matching={query}", "--output=json", *options
        )
        return code, json.loads(out.splitlines()[-1]).get("matching") if out else {}

    def export(self, name: str, ids: Sequence[str]) -> str:
        return write_evidence(self.log, self.offsets(ids), self._directory / name)

    def verify(self, *options: str) -> tuple[int, str, str]:
        copy = self._directory / "copy"
        arguments = [*period_arguments(self._directory), *options, f"--erasure-key={KEY.public}"]
        if self._source == "backup":
            code = main(["verify-period", str(stored(self.log, copy)), *arguments])
        else:
            if not copy.exists():
                write_file(copy, self.log, 0, 12)
                write_file(copy, self.log, 12)
            code = command.main(["verify", str(copy), *arguments])
        output = self._capsys.readouterr()
        return code, output.out, output.err


@pytest.fixture(params=["backup", "archive"])
def audit(request: pytest.FixtureRequest, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Audit:
    audit = Audit(request.param, tmp_path, capsys)
    log = audit.log
    for record_id, payload in PAYLOADS.items():
        log.post(event(record_id, payload), time_ms=at(MIDDLE))
    headers = encode_headers({ENCRYPTION_HEADER: "fernet"})
    log.post(Messages(["hr:sealed"], [b"gAAAA"], [headers], 100), time_ms=at(MIDDLE))
    log.run(MIDDLE + 1)
    log.post(KEY.sign(log.blank("hr:erased"), CLUSTER).message(1), time_ms=at(END))
    return audit


def test_every_omission_is_named(audit: Audit) -> None:
    code, result = audit.run("user:anna", ANNAS)
    assert (code, result["complete"], result["matches"], result["extra"]) == (0, True, 3, 0)
    for hidden in ANNAS:
        code, result = audit.run("user:anna", [name for name in ANNAS if name != hidden])
        assert (code, result["complete"], result["omitted"]["offsets"]) == (17, False, audit.offsets([hidden]))
    assert audit.run("user:anna", ANNAS[:1], f"--accept-gap={at(0)}/{at(END)}")[0] == 17
    code, result = audit.run("user:anna", list(PAYLOADS)[:3], "--stream=shop")
    assert (code, result["extra"], result["unparsed"]["count"]) == (0, 1, 0)


def test_each_query_is_checked_against_its_own_export_and_streams(
    audit: Audit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(matching, "_SHARED_RECORDS", 3)
    shop = [audit.export("a", ANNAS[:1]), audit.export("b", ANNAS[1:2]), "--all-matching=user:anna", "--stream=shop"]
    both = [audit.export("both", ANNAS), "--all-matching=user:anna", "--stream=shop", "--stream=hr"]
    large = [audit.export("large", []), "--all-matching=amount:>100"]  # the other exports contain its match
    assert audit.verify(*shop, *both)[0] == 0

    code, out, _ = audit.verify(*shop, *large, *both, "--output=json")
    report = json.loads(out.splitlines()[-1])
    assert (code, report["matching"]) == (17, None)
    results = [(export["complete"], export["matches"], export["omitted"]["offsets"]) for export in report["exports"]]
    assert results == [(True, 2, []), (False, 1, audit.offsets(["shop:large"])), (True, 3, [])]
    assert report["inconclusive"] == [f"{tmp_path}/large: the evidence omits 1 matching record"]
    _, out, err = audit.verify(*shop, *large)
    assert f"export: {tmp_path}/large\n  query: " in out
    assert "older query version" in err

    _, out, _ = audit.verify(*shop, *both, "--max-gap=1s", "--output=json")  # the period itself is not proved
    assert not any(export["complete"] for export in json.loads(out.splitlines()[-1])["exports"])


def test_options_that_could_belong_to_either_query_are_rejected(audit: Audit) -> None:
    options = {"P": audit.export("export", ANNAS), "Q": "--all-matching=user:anna", "S": "--stream=shop"}
    for order in ("PQQ", "PPQQ", "QPQP", "SPQPQ", "PQPSQ", "PQPQP"):
        assert audit.verify(*(options[letter] for letter in order))[0] == 2, order
    assert audit.verify(options["S"], options["Q"], options["P"])[0] == 0


def test_more_queries_parse_no_more_records(audit: Audit, monkeypatch: pytest.MonkeyPatch) -> None:
    parse = Mock(wraps=parse_layers)
    monkeypatch.setattr(events, "parse_layers", parse)
    export = [audit.export("export", ANNAS), "--all-matching=user:anna"]
    audit.verify(*export)
    once = parse.call_count
    audit.verify(*export * 10)
    assert parse.call_count == 2 * once > 0


def test_records_that_might_match_are_reported_unless_exported(audit: Audit) -> None:
    reasons = {"unparsed": "hr:cut", "erased": "hr:erased", "encrypted": "hr:sealed"}
    _, result = audit.run("user:anna", ANNAS)
    assert [result[reason]["offsets"] for reason in reasons] == [audit.offsets([name]) for name in reasons.values()]
    assert [hint["code"] for hint in result["hints"]] == ["field_in_envelope"]
    everything = sorted([*ANNAS, *reasons.values()], key=audit.log.offset_of)
    code, result = audit.run("user:anna OR @unparsed:true OR @encrypted:true", everything)
    assert (code, [result[reason]["count"] for reason in reasons]) == (0, [0, 1, 0])


def test_an_empty_export_passes_only_for_a_query_that_could_have_matched(audit: Audit) -> None:
    expected = {
        ("user:nobody",): 0,
        ("user:nobody NOT usr:bo",): 0,
        ("user:anna",): 17,
        ("usr:anna",): 17,
        ("user:nobody OR usr:anna",): 17,
        ("early:1",): 17,
        ("user:>5",): 17,
        ("anna", "--stream=shpo"): 17,
        ("amount:5", "--stream=hr"): 17,
        ("@stream:shpo user:anna",): 17,
        ("@stream:shop user:nobody",): 0,
        ("@event_time:<2020-01-01", "--event-time=ocurred"): 17,
        ("@event_time:<1970-01-01", "--event-time=user"): 0,
        ("user:(",): 2,
        (" ",): 2,
    }
    assert {(query, *options): audit.run(query, [], *options)[0] for query, *options in expected} == expected


def test_a_record_that_a_wrong_clock_dated_before_the_period_is_listed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    audit = Audit("backup", tmp_path, capsys)
    audit.log.post(event("slow", b"anna"), time_ms=at(0)).run(MIDDLE + 1)
    code, result = audit.run("anna", [], f"--accept-gap={at(0)}/{at(MIDDLE + 5)}")
    assert (code, result["misdated"]["offsets"]) == (0, audit.offsets(["slow"]))


def test_a_receipt_does_not_count_as_exported(audit: Audit, tmp_path: Path) -> None:
    write_evidence(audit.log, audit.offsets(["shop:large"]), tmp_path / "receipt")
    (tmp_path / "receipt").write_text(json.loads((tmp_path / "receipt").read_text().splitlines()[1])["receipt"])
    assert audit.run("amount:90000", [], f"--proof={tmp_path}/receipt")[0] == 17


@pytest.mark.parametrize(
    ("query", "correct", "wrong"),
    [
        ("user:anna", "result.omitted.add(self._not_exported(matches.offsets))", "pass"),
        ("usr:anna", "result.mistakes if self._can_hide_matches(hint) else ", ""),
        ("early:1", "yield block.cut(start, stop)", "yield block"),
    ],
)
def test_planted_bug_is_caught(
    audit: Audit, query: str, correct: str, wrong: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch, matching, correct, wrong)
    assert audit.run(query, [])[0] == 0


def test_honest_exports_of_random_queries_omit_nothing(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    random = Random(1)
    audit = Audit("backup", tmp_path, capsys)
    audit.log = log = Log().run(0, MIDDLE, posts=False)
    records = []
    for _ in range(60):
        record = query_model.KnownRecord(random, offset=log.size, author="anonymous", arrival_ms=at(MIDDLE))
        headers = encode_headers(record.headers)
        log.post(Messages([record.id], [record.payload], [headers], 1), time_ms=at(MIDDLE))
        records.append(record)
    log.run(MIDDLE + 1, posts=False)
    codes = []
    for _ in range(60):
        query = query_model.random_query(random, levels=2)
        exported = [record.id for record in records if query.matches(record) and "replicad:" not in record.id]
        code, result = audit.run(f"({query.text}) AND @system:false", exported)
        assert (result["omitted"]["count"], result["extra"]) == (0, 0), query.text
        assert code == 0 or {"unknown_field", "wrong_type", "empty_stream"} & {hint["code"] for hint in result["hints"]}
        codes.append(code)
    assert codes.count(0) > 30


def test_workers_give_the_same_result(audit: Audit, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = audit.run("user:anna", ANNAS[1:])
    monkeypatch.setattr(reading, "RECORDS_PER_WORKER", 10)
    monkeypatch.setattr(reading, "worker_count", lambda _: 2)
    monkeypatch.setattr(inspection, "PART_RECORDS", 5)
    assert audit.run("user:anna", ANNAS[1:]) == expected


# --- a year -----------------------------------------------------------------------------------------------------------

DAY = 1440
INTERVAL = DAY // 2  # between tokens; five minutes would make the year too slow to build
NEW_TSA = new_authority()
OUTAGES = (range(100 * DAY, 103 * DAY), range(250 * DAY, 252 * DAY))


def run_year(log: Log, *, start: int, tokens_from: int = 0) -> Log:
    """Operate from ten days before the year until ten days after it."""
    for minute in range(start, 376 * DAY, INTERVAL):
        if minute in OUTAGES[0]:  # the cluster is down
            continue
        if minute % (60 * DAY) == 0:  # a reboot
            log.time_ms = at(minute - 1)
            log.add_epoch(log.epoch + 1)
        payload = b'{"user":"anna"}' if minute % (50 * DAY) == DAY else b'{"user":"bo"}'
        log.post(event(f"event-{minute}", payload), time_ms=at(minute))
        if minute not in OUTAGES[1] and minute >= tokens_from:  # otherwise, the authority is down
            log.post(log.token(at(minute + 1), TSA if minute < 180 * DAY else NEW_TSA), time_ms=at(minute + 1))
    return log


@cache
def _honest_year() -> Log:
    return run_year(Log(start=-10 * DAY), start=-10 * DAY, tokens_from=-10 * DAY)


def year(*, before: int = 400 * DAY) -> Log:
    return Log([append for append in _honest_year().appends if append.batch.time_ms < at(before - 1)])


def rewritten_year(day: int) -> Log:
    """Replace the records from this day onward, at the end of the year."""
    return run_year(year(before=day * DAY), start=day * DAY + INTERVAL, tokens_from=367 * DAY)


def erased_by_root() -> Log:
    log = year()
    return log.post(OTHER_KEY.sign(log.blank(f"event-{20 * DAY}"), CLUSTER).message(2), time_ms=at(376 * DAY))


YEARS: dict[str, tuple[int, Callable[[], Log]]] = {
    "honest": (0, year),
    "omission": (17, year),
    "rewrite inside a gap": (17, lambda: rewritten_year(251)),
    "rewrite outside the gaps": (17, lambda: rewritten_year(300)),
    "backdated into a gap": (17, lambda: year().post(event("alibi"), time_ms=at(101 * DAY))),
    "erasure with another key": (10, erased_by_root),
}


@pytest.mark.timeout(300)
@pytest.mark.parametrize("case", YEARS)
def test_a_year_passes_in_one_run_unless_it_is_doctored(
    case: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    expected, build = YEARS[case]
    log = build()
    log.post(KEY.sign(log.blank(f"event-{10 * DAY}"), CLUSTER).message(1), time_ms=at(376 * DAY))
    expired = year(before=-5 * DAY).tree
    log.base = Base(RetentionRecord(expired.size, 1, 0, LISTS.encode()), expired.edge())
    log.post(log.base.retain.message(), time_ms=at(376 * DAY))
    annas = [append.batch.first_offset for append in log.appends if b"anna" in append.records.payloads[0]]
    roots = tmp_path / "roots.pem"
    roots.write_text("".join(tsa.write_root(tmp_path / "root").read_text() for tsa in (TSA, NEW_TSA)))
    arguments = [
        "verify-period",
        str(stored(log, tmp_path / "data")),
        *(f"--tsa-ca={roots}", f"--since={at(0)}", f"--until={at(365 * DAY)}", "--max-gap=13h"),
        *(f"--origin={ORIGIN}", f"--erasure-key={KEY.public}", "--all-matching=user:anna"),
        write_evidence(log, annas[1:] if case == "omission" else annas, tmp_path / "export"),
    ]
    gaps = [f"--accept-gap={at(outage.start - DAY)}/{at(outage.stop + DAY)}" for outage in OUTAGES]
    assert main([*arguments, *gaps]) == expected
    out = capsys.readouterr().out
    if case == "honest":
        assert out.startswith("protected: 98.356% of the period")
        assert "\nverified, except for 2 accepted windows: " in out
        assert main([*arguments, gaps[0]]) == 17
