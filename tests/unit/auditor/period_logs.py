"""Honest and attacked logs with outside timestamps, under a simulated clock. Times are in minutes."""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Iterable, Sequence
from contextlib import closing
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from replicad.cli.main import main
from replicad.log.base import Base, RetentionRecord
from replicad.log.batch import Append
from replicad.log.checkpoint import Checkpoint, origin_of
from replicad.log.erasure import Order, Orders, apply_orders, make_order
from replicad.log.receipt import RecordProof
from replicad.log.record import TIMESTAMP_PREFIX, Messages
from replicad.log.state import Membership
from replicad.log.timestamp import TimestampRecord, digest_of
from replicad.log.tree import Hashes, inclusion_proof, leaf_hashes, subtree_root
from replicad.storage.sqlite import SqliteStore
from replicad.wire.evidence import closing_line, entry_line, header_line
from replicad.wire.records import body_records
from tests.support.authority import Identity, issue, new_authority
from tests.support.builders import CLUSTER, LISTS, LogBuilder, signer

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

    def __init__(self, prefix: Sequence[Append] = (), *, start: int = 0) -> None:
        super().__init__()
        self.origin = ORIGIN
        self.base: Base | None = None
        self.appends += prefix
        self.tree.append(leaf_hashes(leaf for append in prefix for leaf in append.records.leaves))
        if prefix:
            self.epoch = self.last_epoch
        else:
            self.time_ms = at(start) - 1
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

    def offset_of(self, record_id: str) -> int:
        return next(append.batch.first_offset for append in self.appends if append.ids == [record_id])

    def blank(self, record_id: str, *, reason: str = "request 17") -> Order:
        """Remove a record's content, and return the unsigned order that covers it."""
        offset = self.offset_of(record_id)
        order = make_order([(offset, self.appends[offset].batch.time_ms)], by="admin", reason=reason)
        self.appends[offset] = apply_orders(self.appends[offset], Orders([order]))
        return order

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
    order = log.blank(record_id)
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


def stored(log: Log, directory: Path) -> Path:
    """Write the log as a node's data directory, unless that exists."""
    if not directory.exists():
        directory.mkdir()
        with closing(SqliteStore(directory, cluster=CLUSTER, node="n1")) as store:
            store.set_promise(log.epoch, "n1", Membership())
            store.append(log.appends, commit_size=log.size)
            if log.base:
                store.drop(log.base)
    return directory


def period_arguments(tmp_path: Path) -> list[str]:
    return [f"--tsa-ca={TSA.write_root(tmp_path / 'tsa.pem')}", "--since=2024-03-01T00:20", "--until=2024-03-01T01:30"]


def verify_period(log: Log, tmp_path: Path, *options: str) -> int:
    return main(["verify-period", str(stored(log, tmp_path / "data")), *period_arguments(tmp_path), *options])


def hashes_of(log: Log) -> Hashes:
    leaves = leaf_hashes(leaf for append in log.appends for leaf in append.records.leaves)
    return cache(lambda level, index: subtree_root(leaves[index << level : (index + 1) << level]))


def write_evidence(log: Log, offsets: Iterable[int], file: Path) -> str:
    """Export any records from a log whose batches have one record each, and return the option that checks them."""
    hashes = hashes_of(log)
    checkpoint = Checkpoint(log.origin, log.size, log.tree.root())
    key = signer("n1")
    checkpoint = checkpoint.with_signatures([checkpoint.sign(key.verifier.public_key, key.sign)])
    lines = []
    for offset in offsets:
        append = log.appends[offset]
        [record] = body_records(append.batch.body, log.size)
        path = tuple(inclusion_proof(hashes, offset, log.size))
        proof = RecordProof(append.records.leaves[0], append.records.salts, offset, path, checkpoint)
        lines.append(entry_line(record, proof.encode(bare=record.erased)))
    file.write_text(header_line("the exporter's claim") + "".join(lines) + closing_line(len(lines)))
    return f"--proof={file}"


def plant(monkeypatch: pytest.MonkeyPatch, module: ModuleType, correct: str, wrong: str) -> None:
    """Edit one of a module's functions, methods or properties in place, so that all of its users see the bug."""
    classes = [value for value in vars(module).values() if inspect.isclass(value)]
    members = [getattr(value, "fget", value) for owner in (module, *classes) for value in vars(owner).values()]
    functions = [
        value for value in members if inspect.isfunction(value) and value.__code__.co_filename == module.__file__
    ]
    [function] = [function for function in functions if correct in inspect.getsource(function)]
    source = textwrap.dedent(inspect.getsource(function)).removeprefix("@property\n")
    assert source.count(correct) == 1
    edited: dict[str, Any] = {}
    exec(source.replace(correct, wrong), vars(module), edited)  # noqa: S102
    monkeypatch.setattr(function, "__code__", edited[function.__name__].__code__)
