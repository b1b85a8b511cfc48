"""Attack logs with the master's key under a simulated clock, and verify a period of each. Times are in minutes."""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from functools import cache
from pathlib import Path
from types import ModuleType

import grpc
import pytest

from replicad.admin.exported import ExportedProof
from replicad.admin.period import check
from replicad.cli.main import main
from replicad.errors import Erased, VerificationError
from replicad.log.base import Base, RetentionRecord
from replicad.log.batch import Append
from replicad.log.checkpoint import origin_of
from replicad.log.erasure import Orders, apply_orders, make_order
from replicad.log.record import TIMESTAMP_PREFIX, Messages
from replicad.log.state import Membership
from replicad.log.timestamp import TimestampRecord, digest_of
from replicad.log.tree import leaf_hashes
from replicad.storage.sqlite import SqliteStore
from replicad.wire import rpcs
from replicad.wire.errors import STATUS_TRAILER, failure
from tests.support.authority import Identity, issue, new_authority
from tests.support.builders import CLUSTER, LISTS, LogBuilder
from tests.support.erasure import KEY

pytestmark = pytest.mark.extended

ORIGIN = origin_of(CLUSTER, 1, "a" * 16)
RESTORED_ORIGIN = origin_of(CLUSTER, 2, "b" * 16)
SINCE = 20
VICTIM = 32  # when the incriminating record arrives
MIDDLE = 40
UNTIL = 90
END = 110
TSA = new_authority()


def at(minute: int) -> int:
    """Return the Unix time in milliseconds of a minute on 2024-03-01."""
    return 1_709_251_200_000 + 60_000 * minute


def event(record_id: str, payload: bytes = b"login") -> Messages:
    return Messages([record_id], [payload], [], len(payload))


class Log(LogBuilder):
    """A log under construction, which may start as a prefix of another."""

    def __init__(self, prefix: Sequence[Append] = ()) -> None:
        super().__init__()
        self.origin = ORIGIN
        self.base: Base | None = None
        self.appends += prefix
        self.tree.append(leaf_hashes(leaf for append in prefix for leaf in append.records.leaves))
        if not prefix:
            self.time_ms = at(0) - 1
            self.add_epoch(1)

    def post(self, *messages: Messages, time_ms: int) -> Log:
        self.time_ms = time_ms - 1
        self.add_messages(*messages)
        return self

    def token(self, time_ms: int, tsa: Identity = TSA) -> Messages:
        token = issue(tsa, digest_of(self.origin, self.size, self.tree.root()), time_ms)
        return TimestampRecord(self.origin, self.size, token).message(time_ms=0, authority="")

    def run(self, start: int, stop: int = END, *, posts: bool = True, tokens: bool = True, skew: int = 0) -> Log:
        """Operate honestly from ``start`` through ``stop``."""
        for minute in range(start, stop + 1):
            if tokens and minute % 5 == 0:
                self.post(self.token(at(minute)), time_ms=at(minute + skew))
            elif posts and minute == VICTIM:
                self.post(event("victim", b"pay 100"), time_ms=at(minute))
            elif posts and minute % 5 == 3:
                self.post(event(f"event-{minute}"), time_ms=at(minute + skew))
        return self

    def named(self, origin: str) -> Log:
        self.origin = origin
        return self

    def dropping(self, minute: int) -> Log:
        dropped = honest(before=minute).tree
        self.base = Base(RetentionRecord(dropped.size, 1, 0, LISTS.encode()), dropped.edge())
        return self.post(self.base.retain.message(), time_ms=at(END))


@cache
def _honest() -> Log:
    return Log().run(0)


def honest(before: int = END + 1) -> Log:
    return Log([append for append in _honest().appends if append.batch.time_ms < at(before)])


def rewritten(tokens: str, *, remove: bool = False, new_times: bool = False, now: int = UNTIL) -> Log:
    """Change or remove the victim at the time ``now``, and append the later records again."""
    log = honest(VICTIM)
    for old in honest(now).appends[len(log.appends) :]:
        time_ms = at(now) if new_times else old.batch.time_ms
        if old.ids[0].startswith(TIMESTAMP_PREFIX) and tokens != "kept":
            if tokens == "fresh":
                log.post(log.token(at(now)), time_ms=time_ms)
            elif tokens == "own":
                log.post(log.token(time_ms, new_authority()), time_ms=time_ms)
        elif not (remove and old.ids == ["victim"]):
            log.post(event(old.ids[0], old.records.payloads[0].replace(b"pay 100", b"pay 900")), time_ms=time_ms)
    return log.run(now)


def erased(record_id: str, *, with_order: bool = True) -> Log:
    log = honest()
    [append] = [append for append in log.appends if append.ids == [record_id]]
    order = make_order([(append.batch.first_offset, append.batch.time_ms)], by="admin", reason="request 17")
    log.appends[log.appends.index(append)] = apply_orders(append, Orders([order]))
    return log.post(order.message(1), time_ms=at(END)) if with_order else log


def replayed(*, renewed: bool = False) -> Log:
    """Remove the victim, and fill the period with copies of a token, or with timely tokens for one old size."""
    log = honest(VICTIM)
    frozen = honest(VICTIM)
    for minute in range(VICTIM + 3, UNTIL, 5):
        [payload] = frozen.token(at(minute)).payloads if renewed else frozen.appends[-1].records.payloads
        log.post(event(f"{TIMESTAMP_PREFIX}x{minute}", payload), time_ms=at(minute))
    return log.run(UNTIL)


def with_one_token(time_ms: int, *others: Messages) -> Log:
    log = honest(MIDDLE)
    return log.post(log.token(time_ms), *others, time_ms=at(MIDDLE)).run(MIDDLE)


def with_clock_error(minutes: int) -> Log:
    return honest(MIDDLE).run(MIDDLE, MIDDLE + 9, skew=minutes).run(MIDDLE + 10)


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


def period_arguments(tmp_path: Path) -> list[str]:
    return [f"--tsa-ca={TSA.write_root(tmp_path / 'tsa.pem')}", "--since=2024-03-01T00:20", "--until=2024-03-01T01:30"]


def verify_period(log: Log, tmp_path: Path, *options: str) -> int:
    directory = tmp_path / "data"
    if not directory.exists():
        directory.mkdir()
        with closing(SqliteStore(directory, cluster=CLUSTER, node="n1")) as store:
            store.set_promise(1, "n1", Membership())
            store.append(log.appends, commit_size=log.size)
            if log.base:
                store.drop(log.base)
    return main(["verify-period", str(directory), *period_arguments(tmp_path), *options])


def report_of(
    log: Log, *proofs: ExportedProof, module: ModuleType = check, commit_size: int = 1000
) -> check.PeriodReport:
    period = check.Period(at(SINCE), at(UNTIL), 900_000)
    checker: check.PeriodCheck = module.PeriodCheck(period, TSA.chain[-1:], proofs=proofs, now_ms=lambda: at(END))
    begin = log.base.begin if log.base else 0
    checker.start(CLUSTER, Log(log.appends[:begin]).tree if begin else LogBuilder().tree, commit_size=commit_size)
    for append in log.appends[begin:]:
        checker.add([append.batch], append.records, append.ids)
    return checker.finish()


def exit_code_of(log: Log, module: ModuleType) -> int:
    try:
        report = report_of(log, module=module)
    except VerificationError:
        return 10
    if not report.is_proved:
        return 17
    return 16 if report.erasures else 0


@pytest.mark.parametrize("case", CASES)
def test_honest_and_attacked_logs(case: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    expected, build = CASES[case]
    assert verify_period(build(), tmp_path) == expected
    out, err = capsys.readouterr()
    assert ("\nverified: " in out) == (expected in (0, 16))
    if "tokens kept" in case:
        assert "was issued for other records" in err


#: A case, and an edit of check.py that must change its result.
PLANTED_BUGS = [
    ("backdated", "        first = self.size\n", "        if self.size > 44: return\n        first = self.size\n"),
    ("rewrite, own authority", "verify_token(record.token, self._roots)", "trusting(record.token)"),
    ("tokens for another cluster", "cluster_of(record.origin) != self._cluster", "False"),
    ("renewed tokens for an old size", "record.size <= previous.offset", "False"),
    ("one token from the past", "token.time_ms < previous.time_ms:", "False:"),
    ("one token from the future", "token.time_ms > arrival_ms", "0 > arrival_ms"),
    ("rewrite, tokens kept", '(token.algorithm, token.digest) != ("sha256", digest)', "False"),
    ("authority down", "interval_ms > self.period.max_gap_ms", "False"),
    ("early deletion", 'self._add_window(Window("start", self.period', 'id(Window("start", self.period'),
    ("no tokens", 'self._add_window(Window("start", period', 'id(Window("start", period'),
    ("end removed", 'self._add_window(Window("end"', 'id(Window("end"'),
    ("slightly backdated after truncation", "timestamp.size < self._period_end", "False"),
    ("clock 1 hour slow", 'self._add_misdated(arrival, "after", previous.time_ms)', "pass"),
    ("clock 1 hour fast", 'self._add_misdated(arrival, "before", token.time_ms)', "pass"),
    ("erasure without an order", "self._erasures.check(orders)", "pass"),
    ("erasure", "report.erasures[order] =", "_ ="),
]
_TRUSTING = """
def trusting(token):
    from asn1crypto import cms
    from cryptography import x509
    [own] = cms.ContentInfo.load(token)["content"]["certificates"]
    return verify_token(token, [x509.load_der_x509_certificate(own.chosen.dump())])
"""


@pytest.mark.parametrize(("case", "correct", "wrong"), PLANTED_BUGS, ids=[case for case, _, _ in PLANTED_BUGS])
def test_planted_bug_is_caught(case: str, correct: str, wrong: str, monkeypatch: pytest.MonkeyPatch) -> None:
    source = Path(check.__file__).read_text()
    assert source.count(correct) == 1
    broken = ModuleType("broken")
    monkeypatch.setitem(sys.modules, "broken", broken)
    exec(source.replace(correct, wrong) + _TRUSTING, vars(broken))  # noqa: S102
    expected, build = CASES[case]
    log = build()
    assert exit_code_of(log, check) == expected
    assert exit_code_of(log, broken) != expected


def test_report_names_the_exact_window(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    log = rewritten("discarded").post(event("alibi"), time_ms=at(38))
    verify_period(log, tmp_path)
    assert capsys.readouterr().out.splitlines()[2:4] == [
        "unprotected: 2024-03-01T00:30:00Z to 2024-03-01T01:30:00Z (1h), offsets 13 to 26: no timestamp",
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
        }
    ]
    shutil.rmtree(tmp_path / "data")
    assert verify_period(rewritten("discarded"), tmp_path, "--max-gap=2h") == 0
    assert "timestamped at least every 1h " in capsys.readouterr().out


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
        return ExportedProof("file", {log.size: log.tree.root()}, {offset: leaf_hash})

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
    command = pytest.importorskip("replicad.archive.command")
    arguments = ["verify", str(tmp_path / "archive"), *period_arguments(tmp_path)]
    fork = honest(MIDDLE).post(event("invented"), time_ms=at(MIDDLE))
    archives.write_file(tmp_path / "archive", honest(), 0)
    assert command.main(arguments) == 0
    archives.write_file(tmp_path / "archive", fork, fork.size - 1, origin=RESTORED_ORIGIN)
    assert command.main(arguments) == 17


@pytest.mark.parametrize(("tokens", "expected"), [("kept", 10), ("discarded", 17)])
def test_recreated_archive_does_not_verify(tokens: str, expected: int, tmp_path: Path) -> None:
    archives = pytest.importorskip("tests.support.archives", reason="requires the `archive` extra")
    command = pytest.importorskip("replicad.archive.command")
    archives.write_file(tmp_path / "archive", rewritten(tokens), 0)
    (tmp_path / "policy").write_text(archives.policy_for())
    arguments = ["verify", str(tmp_path / "archive"), f"--policy={tmp_path / 'policy'}"]
    assert command.main(arguments) == 0
    assert command.main([*arguments, *period_arguments(tmp_path)]) == expected
