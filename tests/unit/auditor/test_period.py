"""Attack logs with the master's key under a simulated clock, and verify a period of each. Times are in minutes."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import cast

import grpc
import pytest
from asn1crypto import cms
from cryptography import x509

from replicad.archive.orders import store_orders
from replicad.archive.target import Directory
from replicad.auditor.exported import ExportedProof
from replicad.auditor.period import check, erasures, options, result, sources, summary
from replicad.auditor.period.options import Period, PeriodOptions
from replicad.auditor.period.result import PeriodReport
from replicad.auditor.period.summary import summarize
from replicad.cli.main import main
from replicad.client import Client
from replicad.client.archiving import StoredBlocks
from replicad.errors import Erased, OffsetExpired, VerificationError
from replicad.log.block import block_of
from replicad.log.checkpoint import Checkpoint, origin_of
from replicad.log.erasure import make_order
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.log.record import TIMESTAMP_PREFIX
from replicad.log.tree import edge_of, leaf_hashes
from replicad.progress import ignore_progress
from replicad.security.rfc3161 import Token, verify_token
from replicad.storage.sqlite import SqliteStore, inspection
from replicad.storage.sqlite.state import stored_state
from replicad.wire import rpcs
from replicad.wire.errors import STATUS_TRAILER, failure
from tests.support.builders import CLUSTER, LogBuilder
from tests.support.erasure import KEY, OTHER_KEY, ErasureKey
from tests.unit.auditor.period_logs import (
    END,
    MIDDLE,
    ORIGIN,
    RESTORED_ORIGIN,
    SINCE,
    TSA,
    UNTIL,
    VICTIM,
    Log,
    at,
    erased,
    event,
    hashes_of,
    honest,
    period_arguments,
    plant,
    replayed,
    rewritten,
    stored,
    verify_period,
    with_clock_error,
    with_one_token,
    write_evidence,
)

pytestmark = pytest.mark.extended

#: The expected exit code, and a function that builds the log.
CASES: dict[str, tuple[int, Callable[[], Log]]] = {
    "honest": (0, honest),
    "idle": (0, lambda: Log().run(0, posts=False)),
    "retention before the period": (0, lambda: honest().dropping(10)),
    "clock 4 minutes slow": (0, lambda: honest(MIDDLE).run(MIDDLE, skew=-4)),
    "clock 1 hour slow": (17, lambda: with_clock_error(-60)),
    "clock 1 hour fast": (17, lambda: with_clock_error(60)),
    "authority down": (17, lambda: honest(MIDDLE).run(MIDDLE, 69, tokens=False).run(70)),
    "restore": (17, lambda: honest(MIDDLE).named(RESTORED_ORIGIN).run(70)),
    "rewrite, tokens kept": (10, lambda: rewritten("kept")),
    "removal, tokens kept": (10, lambda: rewritten("kept", remove=True)),
    "rewrite, tokens discarded": (17, lambda: rewritten("discarded")),
    "rewrite, fresh tokens": (17, lambda: rewritten("fresh")),
    "removal, fresh tokens, new times": (17, lambda: rewritten("fresh", remove=True, new_times=True)),
    "rewrite, own authority": (17, lambda: rewritten("own")),
    "removal, replayed tokens": (17, replayed),
    "end removed": (17, lambda: honest(VICTIM)),
    "log replaced": (17, lambda: Log().run(0, UNTIL - 1, tokens=False).run(UNTIL)),
    "early deletion": (17, lambda: honest().dropping(VICTIM + 1)),
    "backdated": (17, lambda: honest().post(event("alibi"), time_ms=at(VICTIM))),
    "erasure without an order": (10, lambda: erased("victim", with_order=False)),
    "erasure": (16, lambda: erased("victim")),
    "removal after 18 minutes": (17, lambda: rewritten("discarded", remove=True, now=VICTIM + 18)),
    # These two are the documented limits.
    "undetected: removal after 13 minutes": (0, lambda: rewritten("discarded", remove=True, now=VICTIM + 13)),
    "undetected: parallel history": (0, lambda: honest(VICTIM).run(VICTIM + 1)),
    "no tokens": (17, lambda: Log().run(0, tokens=False)),
    "slightly backdated after truncation": (17, lambda: honest(UNTIL + 1).post(event("alibi"), time_ms=at(UNTIL - 9))),
    "renewed tokens for an old size": (17, lambda: replayed(renewed=True)),
    "tokens for another cluster": (17, lambda: honest(MIDDLE).named(origin_of("other", 1, "a" * 16)).run(MIDDLE)),
    "erasure before the period": (0, lambda: erased("event-3")),
    "dead clock after the period": (0, lambda: honest().post(event("boot"), time_ms=1000)),
    "fast clock before the period": (0, lambda: honest(4).post(event("boot"), time_ms=at(10**6)).run(5)),
    "dead clock during the period": (17, lambda: honest(MIDDLE).post(event("boot"), time_ms=1000).run(MIDDLE)),
    "gap after the period": (0, lambda: honest(UNTIL + 1).run(END)),
    "one token from the past": (0, lambda: with_one_token(at(-1000))),
    "one token from the future": (0, lambda: with_one_token(at(UNTIL))),
    "malformed record": (0, lambda: with_one_token(at(MIDDLE), event(f"{TIMESTAMP_PREFIX}x", b'{"size":1e9}'))),
}


def wanted(*proofs: ExportedProof) -> PeriodOptions:
    period = Period(at(SINCE), at(UNTIL), 900_000)
    return PeriodOptions(period=period, roots=TSA.chain[-1:], proofs=proofs, now_ms=lambda: at(END))


def report_of(log: Log, *proofs: ExportedProof, commit_size: int = 1000) -> PeriodReport:
    begin = log.base.begin if log.base else 0
    tree = Log(log.appends[:begin]).tree if begin else LogBuilder().tree
    checker = check.PeriodCheck(wanted(*proofs), CLUSTER, tree, commit_size=commit_size)
    for append in log.appends[begin:]:
        checker.add(summarize(block_of(append), append.records))
    return checker.finish()


@pytest.fixture(autouse=True)
def _read_in_small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inspection, "PART_RECORDS", 7)


@pytest.mark.parametrize("case", CASES)
def test_honest_and_attacked_logs(case: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    expected, build = CASES[case]
    assert verify_period(build(), tmp_path) == expected
    out, err = capsys.readouterr()
    assert ("\nverified: " in out) == (expected in (0, 16))
    if "tokens kept" in case:
        assert "was issued for other records" in err


def gap(since: int, until: int) -> str:
    return f"--accept-gap={at(since)}/{at(until)}"


def outage() -> Log:
    """The last token before the outage is from minute 35, and the next one from minute 70."""
    return honest(MIDDLE).run(70)


def with_early_token_before_a_burst() -> Log:
    log = honest(16)
    log.post(log.token(at(-500)), time_ms=at(16))
    for number in range(3):
        log.post(event(f"burst-{number}"), time_ms=at(16))
    return log.run(SINCE + 1)


def rewritten_later(minute: int) -> Log:
    """Remove the records from this minute until after the outage, once the outage has been accepted."""
    return honest(min(minute, MIDDLE)).run(UNTIL - 5)


def erased_with(*keys: ErasureKey, record_id: str = "victim", cluster: str = CLUSTER) -> Log:
    """Erase a record, and commit its order once for each key."""
    log = honest().run(END + 1, END + 30)
    order = log.blank(record_id)
    for number, key in enumerate(keys, start=1):
        log.post(key.sign(order, cluster).message(number), time_ms=at(END + 30))
    return log


def erased_twice() -> Log:
    log = erased_with(OTHER_KEY)
    return log.post(KEY.sign(log.blank("victim", reason="again"), CLUSTER).message(2), time_ms=at(END + 30))


APPROVED = f"--erasure-key={KEY.public}"
BY_DIGEST = f"--accept-order={erasures.order_digest(honest().blank('victim'))}"
OUTAGE = gap(35, 70)

#: The expected exit code, a function that builds the log, and the auditor's options.
OPTION_CASES: dict[str, tuple[int, Callable[[], Log], list[str]]] = {
    "accepted outage": (0, outage, [OUTAGE]),
    "gap starts too late": (17, outage, [gap(36, 70)]),
    "gap ends too early": (17, outage, [gap(35, 69)]),
    "two gaps do not add up": (17, outage, [gap(35, 50), gap(50, 70)]),
    "later rewrite inside the gap": (17, lambda: rewritten_later(50), [OUTAGE]),
    "later rewrite before the gap": (17, lambda: rewritten_later(VICTIM), [OUTAGE]),
    "contradiction inside the gap": (10, lambda: rewritten("kept"), [gap(0, END)]),
    "backdated into the gap": (17, lambda: outage().post(event("alibi"), time_ms=at(50)).run(END + 1, 120), [OUTAGE]),
    "backdated and not covered": (17, lambda: outage().post(event("alibi"), time_ms=at(50)), [gap(35, 200)]),
    "backdated at the end of the gap": (
        17,
        lambda: honest(MIDDLE).run(70, 70).post(event("alibi"), time_ms=at(50)).run(71),
        [OUTAGE],
    ),
    "postdated into the gap": (
        17,
        lambda: honest(4).post(event("alibi"), time_ms=at(50)).run(5, 35).run(70),
        [OUTAGE],
    ),
    "accepted slow clock": (0, lambda: with_clock_error(-60), [gap(-20, 50)]),
    "accepted fast clock": (0, lambda: with_clock_error(60), [gap(35, END)]),
    "claims before the gap": (17, lambda: with_clock_error(-60), [gap(35, 50)]),
    "claims after the gap": (17, lambda: with_clock_error(60), [gap(35, 105)]),
    "accepted late start": (0, lambda: Log().run(0, 29, tokens=False).run(30), [gap(SINCE, 30)]),
    "deletion up to the end of the gap": (17, lambda: outage().dropping(MIDDLE), [gap(SINCE, 70)]),
    "last token before the period has a wrong date": (0, with_early_token_before_a_burst, []),
    "open end": (17, lambda: honest(VICTIM), [gap(0, END)]),
    "no token closes the start": (17, lambda: Log().run(0, tokens=False), [gap(0, END)]),
    "start between tokens": (0, lambda: honest(SINCE).run(SINCE + 1), []),
    "expected log": (0, honest, [f"--origin={ORIGIN}"]),
    "another log": (10, honest, [f"--origin={RESTORED_ORIGIN}"]),
    "another cluster": (10, lambda: Log().run(0, tokens=False), [f"--origin={origin_of('other', 1, 'a' * 16)}"]),
    "unexpected restore": (10, CASES["restore"][1], [OUTAGE, f"--origin={ORIGIN}"]),
    "expected restore": (0, CASES["restore"][1], [OUTAGE, f"--origin={ORIGIN}", f"--origin={RESTORED_ORIGIN}"]),
    "approved erasure": (0, lambda: erased_with(KEY), [APPROVED]),
    "erasure with root's key": (10, lambda: erased_with(OTHER_KEY), [APPROVED, gap(0, END)]),
    "signature for another cluster": (10, lambda: erased_with(KEY, cluster="other"), [APPROVED]),
    "signature added later": (0, lambda: erased_with(OTHER_KEY, KEY), [APPROVED]),
    "second order removed nothing": (0, erased_twice, [APPROVED]),
    "root's erasure before the period": (0, lambda: erased_with(OTHER_KEY, record_id="event-13"), [APPROVED]),
    "unsigned order": (10, lambda: erased("victim"), [APPROVED]),
    "accepted unsigned order": (0, lambda: erased("victim"), [BY_DIGEST]),
    "another unsigned order": (10, lambda: erased("event-33"), [BY_DIGEST]),
}


@pytest.mark.parametrize("case", OPTION_CASES)
def test_auditors_options(case: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    expected, build, arguments = OPTION_CASES[case]
    assert verify_period(build(), tmp_path, *arguments) == expected
    out = capsys.readouterr().out
    assert ("\nverified" in out) == (expected == 0)
    assert ("\nverified, except" in out) == (expected == 0 and "accept-gap" in "".join(arguments))


#: By module: a case, and an edit that must change its result.
PLANTED_BUGS = {
    check: [
        ("rewrite, own authority", "verify_token(record.token, self._options.roots)", "trusting(record.token)"),
        ("tokens for another cluster", "cluster_of(record.origin) != self._cluster", "False"),
        ("renewed tokens for an old size", "record.size <= previous.offset", "False"),
        ("one token from the past", "token.time_ms < previous.time_ms:", "False:"),
        ("one token from the future", "token.time_ms > arrival_ms", "0 > arrival_ms"),
        ("rewrite, tokens kept", '(token.algorithm, token.digest) != ("sha256", digest)', "False"),
        ("authority down", "interval_ms > self.period.max_gap_ms", "False"),
        ("early deletion", "self._add_start_window(timestamp.time_ms, timestamp.size, is_closed=True)", "pass"),
        ("no tokens", "self._add_start_window(period.until_ms, self.size, is_closed=False)", "pass"),
        ("end removed", 'self._add_window(Window("end"', 'id(Window("end"'),
        ("slightly backdated after truncation", "timestamp.size < self._period_end", "False"),
        ("backdated", 'self._add_misdated(arrival, "after", previous.time_ms)', "pass"),
        ("clock 1 hour fast", 'self._add_misdated(arrival, "before", token.time_ms)', "pass"),
        ("erasure without an order", "self._erasures.check(other_orders)", "pass"),
        ("erasure", "report.erasures =", "_ ="),
        ("no token closes the start", "is_closed and self", "self"),
        ("deletion up to the end of the gap", "self.begin == 0 and ", ""),
        ("another log", "timestamp.origin not in self._options.origins", "False"),
        ("another cluster", "cluster not in map(cluster_of, options.origins)", "False"),
    ],
    options: [
        ("gap starts too late", "gap.since_ms <= since_ms and ", ""),
        ("later rewrite inside the gap", " and until_ms <= gap.until_ms", ""),
    ],
    result: [
        ("backdated at the end of the gap", "max(self.last_claimed_ms, self.covering_ms)", "self.last_claimed_ms"),
        ("postdated into the gap", "min(self.claimed_ms, self.preceding_ms)", "self.claimed_ms"),
        ("claims before the gap", "min(self.claimed_ms, self.preceding_ms)", "self.preceding_ms"),
        ("claims after the gap", "max(self.last_claimed_ms, self.covering_ms)", "self.covering_ms"),
    ],
    erasures: [
        ("erasure with root's key", "if order in book.signed or", "if order.signatures or"),
        ("another unsigned order", "order_digest(order) in options.order_digests", "options.order_digests"),
        ("second order removed nothing", "erased if order in approved else unexplained", "erased"),
    ],
}


@pytest.mark.parametrize(
    ("module", "case", "correct", "wrong"),
    [pytest.param(module, *bug, id=bug[0]) for module, bugs in PLANTED_BUGS.items() for bug in bugs],
)
def test_planted_bug_is_caught(
    *, module: ModuleType, case: str, correct: str, wrong: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected, build, arguments = OPTION_CASES.get(case) or (*CASES[case], [])
    monkeypatch.setattr(check, "trusting", trusting, raising=False)
    plant(monkeypatch, module, correct, wrong)
    assert verify_period(build(), tmp_path, *arguments) in {0, 10, 16, 17} - {expected}


def trusting(token: bytes) -> Token:
    [own] = cms.ContentInfo.load(token)["content"]["certificates"]
    return verify_token(token, [x509.load_der_x509_certificate(own.chosen.dump())])


def test_report_names_the_exact_window(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    log = rewritten("discarded").post(event("alibi"), time_ms=at(38))
    verify_period(log, tmp_path)
    lines = capsys.readouterr().out.splitlines()
    assert lines[:2] + lines[4:6] == [
        "protected: 14.285% of the period, and 21.052% of its 19 records",
        "longest unprotected window: 2024-03-01T00:30:00Z/2024-03-01T01:30:00Z (1h)",
        "unprotected: 2024-03-01T00:30:00Z/2024-03-01T01:30:00Z (1h), offsets 13 to 26: no timestamp",
        "misdated: offsets 36 to 36 claim arrival from 2024-03-01T00:38:00Z, but were appended after "
        "2024-03-01T01:50:00Z",
    ]
    verify_period(log, tmp_path, "--output=json")
    assert json.loads(capsys.readouterr().out)["unprotected"] == [
        {
            "kind": "gap",
            "since": "2024-03-01T00:30:00.000Z",
            "until": "2024-03-01T01:30:00.000Z",
            "first": 13,
            "end": 27,
            "accepted": False,
        }
    ]
    shutil.rmtree(tmp_path / "data")
    assert verify_period(rewritten("discarded"), tmp_path, "--max-gap=2h") == 0
    assert "timestamped at least every 1h " in capsys.readouterr().out


def test_a_deleted_period_is_described_as_deleted(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    log = honest().dropping(UNTIL + 5)
    assert verify_period(log, tmp_path) == 17
    out = capsys.readouterr().out
    assert out.startswith("protected: 0% of the period, whose records were deleted\n")
    assert "no records" not in out


def test_an_export_with_a_forked_checkpoint_is_rejected(tmp_path: Path) -> None:
    log = Log().run(0, 300)
    victim = log.offset_of("victim")
    assert verify_period(log, tmp_path, write_evidence(log, [victim], tmp_path / "genuine")) == 0
    fork = Log(log.appends[:-9]).post(event("invented"), time_ms=at(300))
    assert verify_period(log, tmp_path, write_evidence(fork, [victim], tmp_path / "forked")) == 10


def test_the_verdict_says_where_the_copy_starts_and_ends(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def as_of(log: Log) -> tuple[str, dict[str, object]]:
        shutil.rmtree(tmp_path / "data", ignore_errors=True)
        assert verify_period(log, tmp_path) == verify_period(log, tmp_path, "--output=json") == 0
        *lines, fields = capsys.readouterr().out.splitlines()
        return "\n".join(lines), json.loads(fields)["as_of"]

    log = honest().dropping(10)
    text, fields = as_of(log)
    assert fields == {"first": 5, "end": 46, "timestamp": "2024-03-01T01:50:00.000Z", "longest_gap_ms": 0}
    assert "\nthis holds for offsets 5 to 45, up to the newest timestamp, 2024-03-01T01:50:00Z (" in text
    assert "missing" not in text

    # Root cuts the copy short, and obtains a new timestamp to make it look current.
    text, fields = as_of(honest(UNTIL + 1).run(600, 600))
    assert (fields["end"], fields["longest_gap_ms"]) == (39, (600 - UNTIL) * 60_000)
    assert "after the period, timestamps are missing for up to 8h30m" in text


def test_a_copy_must_reach_the_size_that_it_claims(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = honest().post(event("alibi"), time_ms=at(VICTIM))
    monkeypatch.setattr(inspection.Inspection, "parts", lambda _: [range(log.size - 1)])
    assert verify_period(log, tmp_path) == 10


def test_an_export_of_more_than_the_period_is_not_proved(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    log = honest()
    longer = Log(log.appends).run(END + 1, END + 9)
    offsets = [longer.offset_of(name) for name in ("event-3", "victim", "event-103", "event-118")]
    proof = write_evidence(longer, offsets, tmp_path / "export")
    assert verify_period(log, tmp_path, proof, "--all-matching=pay 100", "--stream=billing.*") == 17
    assert (
        "it contains 3 records from outside the period, the first at offset 2; export only the period with "
        "`replicad-cli list 'pay 100' --stream 'billing.*' --since 2024-03-01T00:20:00.000Z "
        "--until 2024-03-01T01:30:00.000Z --output evidence`"
    ) in capsys.readouterr().err


class Node:
    """Serves a log two records at a time. Retention moves the start offset once the reader has reached ``trigger``."""

    def __init__(self, log: Log, *, trigger: int, begin: int) -> None:
        self._log = log
        self._trigger = trigger
        self._next_begin = begin
        self._begin = 0

    def checkpoint(self) -> Checkpoint:
        return Checkpoint(ORIGIN, self._log.size, self._log.tree.root())

    def stored_blocks(self, from_offset: int, *, with_edge: bool = False) -> StoredBlocks:
        if from_offset >= self._trigger:
            self._begin = self._next_begin
        if from_offset < self._begin or self._next_begin < 0:
            raise OffsetExpired("deleted", offset=self._begin)
        appends = self._log.appends
        edge = edge_of(hashes_of(self._log), from_offset) if with_edge else ()
        return StoredBlocks([block_of(append).encode() for append in appends[from_offset : from_offset + 2]], edge)


@pytest.mark.parametrize(
    ("trigger", "begin", "is_proved", "offsets"),
    [
        pytest.param(0, 5, True, range(5, 46), id="before the read"),
        pytest.param(2, 5, True, range(5, 46), id="before the period"),
        pytest.param(20, 25, False, range(25, 46), id="within the period"),
        pytest.param(42, 45, True, range(40), id="after the period"),
    ],
)
def test_retention_overtakes_the_read(
    monkeypatch: pytest.MonkeyPatch, trigger: int, begin: int, is_proved: bool, offsets: range
) -> None:
    monkeypatch.setattr(sources, "stored_blocks", Node.stored_blocks)
    report = sources.check_cluster(
        cast("Client", Node(honest(), trigger=trigger, begin=begin)), wanted(), ignore_progress
    )
    assert report.as_of
    assert (report.is_proved, report.as_of.offsets, report.is_overtaken) == (is_proved, offsets, trigger == 42)


def test_a_node_cannot_skip_records_by_calling_them_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sources, "stored_blocks", Node.stored_blocks)
    log = honest(MIDDLE).post(event("alibi"), time_ms=at(SINCE)).run(MIDDLE)
    alibi = log.offset_of("alibi")
    skipping = Node(log, trigger=alibi - 1, begin=alibi + 1)
    assert not sources.check_cluster(cast("Client", skipping), wanted(), ignore_progress).is_proved
    with pytest.raises(VerificationError, match="no start offset above 0"):
        sources.check_cluster(cast("Client", Node(log, trigger=0, begin=-1)), wanted(), ignore_progress)


def test_a_record_at_the_edge_of_the_period_can_be_exported(tmp_path: Path) -> None:
    log = honest(SINCE).post(event("edge", b"anna"), time_ms=at(SINCE) + 200).run(SINCE)  # precedes a token for SINCE
    proof = write_evidence(log, [log.offset_of("edge")], tmp_path / "export")
    assert verify_period(log, tmp_path, proof, "--all-matching=anna") == 0


def test_a_backup_cannot_claim_more_records_than_it_can_hold(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = stored(honest(), tmp_path / "data")
    monkeypatch.setattr(inspection, "stored_state", lambda connection: stored_state(connection)._replace(size=1 << 62))
    assert main(["verify-period", str(directory), *period_arguments(tmp_path)]) == 10


def test_summaries_are_handed_over_before_they_exhaust_the_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(summary, "GROUP_BYTES", 1000)
    log = Log()
    for number in range(3):
        log.post(event(f"{TIMESTAMP_PREFIX}{number}", bytes(1000)), time_ms=at(0))
    parts = [(block_of(append), append.records) for append in log.appends]
    assert list(map(len, summary.read_summaries(lambda: parts, ()))) == [2, 1, 1]


def test_bounded_memory_does_not_hide_a_misdated_record(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(check, "MAX_PENDING_RECORDS", 2)
    log = honest(4).post(event("decoy"), time_ms=at(10**6)).post(event("postdated"), time_ms=at(MIDDLE))
    offset = log.size - 1
    for number in range(10):
        log.post(event(f"filler-{number}"), time_ms=at(4))
    report = report_of(log.run(5))
    assert (report.windows, [misdated.offsets.start for misdated in report.misdated]) == ([], [offset])


def test_exported_proofs_are_compared_with_the_history() -> None:
    def proof_from(log: Log, offset: int) -> ExportedProof:
        [leaf_hash] = leaf_hashes(log.appends[offset].records.leaves)
        return ExportedProof(
            "file", {log.size: log.tree.root()}, {offset: leaf_hash}, {offset: log.appends[offset].batch.time_ms}
        )

    victim = honest(VICTIM).size
    assert report_of(honest(), proof_from(honest(MIDDLE), victim)).proofs == ["file"]
    assert report_of(honest(UNTIL + 1), proof_from(honest(), victim)).proofs == ["file"]  # exported after the backup
    fork = rewritten("discarded")
    with pytest.raises(VerificationError, match="its checkpoint does not match"):
        report_of(honest(), proof_from(fork, victim - 1))
    with pytest.raises(VerificationError, match="another record at offset"):  # even if the fork is longer
        report_of(honest(), proof_from(fork.run(END + 1, END + 60), victim))
    assert report_of(honest(), proof_from(fork, victim), commit_size=victim).inconclusive
    withheld = replace(proof_from(honest(), victim), erased={victim})
    assert report_of(honest(), withheld).inconclusive
    assert report_of(erased("victim"), withheld).proofs == ["file"]
    for log in (honest(), honest().dropping(10)):
        report = report_of(log, proof_from(honest(4), 2))
        assert (report.is_proved, report.proofs, len(report.inconclusive)) == (False, [], 1)


def test_node_cannot_choose_the_exit_code_of_a_verified_period(tmp_path: Path) -> None:
    def respond(_request: bytes, context: grpc.ServicerContext) -> None:
        status = failure(Erased("verified"))
        context.set_trailing_metadata(((STATUS_TRAILER, status.trailer),))
        context.abort(status.code, status.text)

    _, service, method = rpcs.CHECKPOINT.path.split("/")
    handler = grpc.method_handlers_generic_handler(service, {method: grpc.unary_unary_rpc_method_handler(respond)})
    server = grpc.server(ThreadPoolExecutor(1), [handler])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        assert main(["verify-period", f"--address=127.0.0.1:{port}", *period_arguments(tmp_path)]) == 10
    finally:
        server.stop(None)


def test_backup_may_store_an_order_without_its_record(tmp_path: Path) -> None:
    log = erased("victim", with_order=False)
    assert verify_period(log, tmp_path) == 10
    with closing(SqliteStore(tmp_path / "data", cluster=CLUSTER, node="n1")) as store:
        store.store_orders([KEY.sign(make_order([(honest(VICTIM).size, at(VICTIM))], by="a", reason="b"), CLUSTER)])
    assert verify_period(log, tmp_path) == 16


def test_archive_with_a_second_history_for_the_period_is_not_proved(tmp_path: Path) -> None:
    archives = pytest.importorskip("tests.support.archives", reason="requires the `archive` extra")
    command = pytest.importorskip("replicad.cli.archive.command")
    arguments = ["verify", str(tmp_path / "archive"), *period_arguments(tmp_path)]
    fork = honest(MIDDLE).post(event("invented"), time_ms=at(MIDDLE))
    archives.write_file(tmp_path / "archive", honest(), 0)
    assert command.main(arguments) == 0
    archives.write_file(tmp_path / "archive", fork, fork.size - 1, origin=RESTORED_ORIGIN)
    assert command.main(arguments) == 17


@pytest.mark.parametrize(("tokens", "expected"), [("kept", 10), ("discarded", 17)])
def test_recreated_archive_does_not_verify(tokens: str, expected: int, tmp_path: Path) -> None:
    archives = pytest.importorskip("tests.support.archives", reason="requires the `archive` extra")
    command = pytest.importorskip("replicad.cli.archive.command")
    archives.write_file(tmp_path / "archive", rewritten(tokens), 0)
    (tmp_path / "policy").write_text(archives.policy_for())
    arguments = ["verify", str(tmp_path / "archive"), f"--policy={tmp_path / 'policy'}"]
    assert command.main(arguments) == 0
    assert command.main([*arguments, *period_arguments(tmp_path)]) == expected


def test_archive_judges_erasures_only_by_keys_on_the_command_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    archives = pytest.importorskip("tests.support.archives", reason="requires the `archive` extra")
    command = pytest.importorskip("replicad.cli.archive.command")
    log = erased_with(OTHER_KEY)
    archives.write_file(tmp_path / "archive", log, 0)
    weekly = ["verify", str(tmp_path / "archive")]
    arguments = [*weekly, *period_arguments(tmp_path)]
    monkeypatch.setenv("REPLICAD_ERASURE_KEYS", KEY.public)
    assert [command.main(run) for run in ([*weekly, APPROVED], arguments, [*arguments, APPROVED])] == [0, 16, 10]
    signed_later = OrderBook(ErasureKeys(CLUSTER, [KEY.public]), [KEY.sign(log.blank("victim"), CLUSTER)])
    store_orders(Directory(tmp_path / "archive"), CLUSTER, signed_later)
    assert command.main([*arguments, APPROVED]) == 0
