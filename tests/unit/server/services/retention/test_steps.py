"""Tests for each retention step in isolation: marking, voting and deleting."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from replicad.config.model import Retention
from replicad.config.tuning import Tuning
from replicad.errors import (
    Unavailable,
)
from replicad.log.base import Base
from replicad.log.body import decode_records
from replicad.log.limits import MAX_INT64
from replicad.log.record import Messages
from replicad.server.services.consumers.positions import Positions
from replicad.server.services.retention import expiry
from replicad.server.services.retention.ages import Ages, MarkKeeper
from replicad.server.services.retention.blockers import Wait, WaitKind
from replicad.server.services.retention.clock_watch import ClockWatch
from replicad.server.services.retention.dropper import Dropper
from replicad.server.services.retention.expiry import Consent, Mark
from replicad.server.services.retention.proposer import Proposer
from replicad.text.units import DAY_S
from tests.support.builders import WALL_MS
from tests.support.memory_store import MemoryStore
from tests.unit.server.services.retention.test_retention import catch_up, log_of, retain

T = TypeVar("T")

ONE_DAY = Retention(keep_s=DAY_S)
DAY_MS = 86_400_000


async def read(work: Callable[[], T]) -> T:
    return work()


def store_of_31_records() -> MemoryStore:
    store = MemoryStore(decode_records)
    catch_up(store, log_of(10, 10, 10))
    return store


async def test_marks_start_in_sync_and_a_restart_marks_the_last_write(tmp_path: Path) -> None:
    store = store_of_31_records()
    keeper = MarkKeeper(tmp_path, store, Tuning(), read=read, last_write=Mark(0, 0))
    await keeper.update(Mark(WALL_MS, 1), None, is_in_sync=False)
    assert expiry.load_marks(tmp_path, store, size=31) == []
    await keeper.update(Mark(WALL_MS, 11), None, is_in_sync=True)

    restarted = MarkKeeper(tmp_path, store, Tuning(), read=read, last_write=Mark(WALL_MS + DAY_MS, 21))
    ages = await restarted.update(Mark(WALL_MS + 2 * DAY_MS, 31), ONE_DAY, is_in_sync=False)
    assert (ages.expired_size, ages.overdue_size) == (21, 11)


async def test_the_master_proposes_what_a_majority_and_the_consumers_allow() -> None:
    store = store_of_31_records()
    voters = ("n1", "n2", "n3")
    appended: list[Messages] = []

    async def vote_of(name: str) -> int:
        if name == "n3":
            raise Unavailable("it is down")
        return {"n1": 21, "n2": 11}[name]

    async def append(messages: Messages) -> None:
        appended.append(messages)

    proposer = Proposer(store, Positions(store), Tuning(), read=read, vote_of=vote_of, append=append)
    assert [now_s for now_s in range(10) if proposer.start_poll_if_due("same", now_s=now_s)] == [0, 1, 3, 7]
    assert proposer.start_poll_if_due("changed", now_s=10)

    missing = expiry.consent_of(Positions(store), ["siem"], origin=None, size=31)
    await proposer.propose(voters, missing, commit_size=31, overdue_size=21)
    assert proposer.wait == Wait(WaitKind.MISSING_CONSUMER, "consumer siem, which does not exist", "siem")
    assert not appended

    await proposer.propose(voters, Consent(MAX_INT64), commit_size=31, overdue_size=21)
    assert proposer.wait == Wait(WaitKind.VOTERS, "the voters n2, n3")
    expected = expiry.next_retain(store, 11, size=31)
    assert expected
    assert appended == [expected.message()]
    assert not proposer.start_poll_if_due("changed again", now_s=time.monotonic())
    proposer.end_pause()
    assert proposer.start_poll_if_due("changed again", now_s=time.monotonic())


async def test_node_deletes_only_what_its_current_settings_and_consumers_allow(tmp_path: Path) -> None:
    store = MemoryStore(decode_records)
    log = log_of(10, 10, 10)
    base = retain(store, log, 11)
    settings = ONE_DAY
    dropped: list[Base] = []

    async def drop(base: Base) -> None:
        dropped.append(base)

    clock = ClockWatch(tmp_path, Tuning(), written_ms=0, is_only_voter=False)
    dropper = Dropper(store, clock, settings=lambda: settings, read=read, drop=drop)
    dropper.set_ages(Ages(settings, expired_size=21))
    dropper.consent = Consent(10)
    await dropper.drop_allowed(settings, commit_size=log.size)
    assert not dropped

    settings = Retention(keep_s=2 * DAY_S)
    assert dropper.allowed_size == 0, "the ages are those of the former settings"
    dropper.set_ages(Ages(settings, expired_size=21))
    assert dropper.allowed_size == 0, "so is the consent"
    dropper.consent = Consent(11)
    await dropper.drop_allowed(ONE_DAY, commit_size=log.size)
    assert not dropped
    await dropper.drop_allowed(settings, commit_size=log.size)
    assert dropped == [base]
