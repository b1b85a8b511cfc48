"""Tests for consumer lag, and for how consumer positions limit what retention may delete."""

from __future__ import annotations

import pytest

from replicad.config.model import Retention
from replicad.log.body import decode_records
from replicad.log.position import ADD, COMMIT, REMOVE, RESET, Position
from replicad.server.services.audit.events import READ_EVENT, AuditEvent, audit_messages
from replicad.server.services.consumers.positions import Positions
from replicad.server.services.retention.expiry import RELEASE_VALID_MS, consent_of
from tests.support.builders import LogBuilder
from tests.support.memory_store import MemoryStore


def test_a_record_from_the_future_waits_from_when_it_was_first_seen() -> None:
    (log := LogBuilder()).add(2)
    (store := MemoryStore(decode_records)).append(log.appends, commit_size=log.size)
    positions, state = Positions(store), Position("late", 1, ADD, "", 0, "", 1)
    assert [positions.first_waiting(state, log.size, now_ms=now_ms) for now_ms in (5, 9)] == [(0, 5)] * 2


def test_a_read_record_waits_so_that_it_is_archived_although_nobody_posts() -> None:
    log = LogBuilder()
    log.add_messages(audit_messages("n1", [AuditEvent("0" * 32, READ_EVENT, "{}")]))
    store = MemoryStore(decode_records)
    store.append(log.appends, commit_size=log.size)
    state = Position("archive", 1, ADD, "", log.size - 1, "", 1)
    assert Positions(store).first_waiting(state, log.size, now_ms=5).offset == state.position


READER = Position("archive", 1, COMMIT, "ours", 50, "", 1)
ARCHIVER = READER._replace(released=30, released_ms=1000)


@pytest.mark.parametrize(
    ("state", "now_ms", "allowed"),
    [
        (READER, None, 0),
        (READER._replace(plain=True), 10**12, 50),
        (READER._replace(plain=True, limited=True), 10**12, 0),
        (READER._replace(given_up=40), 10**12, 40),
        (ARCHIVER, None, 30),
        (ARCHIVER, 1000 + RELEASE_VALID_MS, 30),
        (ARCHIVER, 1001 + RELEASE_VALID_MS, 0),
        (ARCHIVER.moved(COMMIT, 90, origin="ours"), None, 30),
        (ARCHIVER.moved(RESET, 10, origin="ours").moved(RESET, 90, origin="ours"), None, 10),
        (ARCHIVER._replace(origin="former"), None, 0),
        (ARCHIVER._replace(origin="former").moved(COMMIT, 90, origin="ours"), None, 0),
    ],
)
def test_retention_requires_deletion_approval_or_admin(state: Position, now_ms: int | None, allowed: int) -> None:
    log = LogBuilder()
    log.add_messages(state.message())
    store = MemoryStore(decode_records)
    store.append(log.appends, commit_size=log.size)
    assert consent_of(Positions(store), ["archive"], origin="ours", size=log.size, now_ms=now_ms).size == allowed


@pytest.mark.parametrize(("state", "allowed"), [(READER._replace(plain=True, given_up=60), 50), (ARCHIVER, 0)])
def test_legal_hold_keeps_its_position_after_a_restore(state: Position, allowed: int) -> None:
    log = LogBuilder()
    log.add_messages(state.message())
    store = MemoryStore(decode_records)
    store.append(log.appends, commit_size=log.size)
    names = [state.name]
    assert consent_of(Positions(store), names, origin="restored", size=log.size, holds=names).size == allowed


@pytest.mark.parametrize(
    ("state", "wait_for", "awaited"),
    [
        (READER, None, ("archive", "case")),  # the default name, before the first run
        (READER._replace(plain=True), None, ("case",)),
        (READER._replace(name="siem"), None, ("case",)),
        (READER._replace(name="offsite", archiver=True), None, ("case", "offsite")),
        (ARCHIVER._replace(name="offsite"), None, ("case", "offsite")),  # as release 0.9 stores it
        (ARCHIVER._replace(action=REMOVE), None, ("case",)),
        (ARCHIVER, (), ("case",)),
        (ARCHIVER, ("siem",), ("case", "siem")),
    ],
)
def test_retention_awaits_archivers_unless_it_has_a_list(
    state: Position, wait_for: tuple[str, ...] | None, awaited: tuple[str, ...]
) -> None:
    log = LogBuilder()
    log.add_messages(state.message())
    store = MemoryStore(decode_records)
    store.append(log.appends, commit_size=log.size)
    assert Positions(store).awaited(Retention(86400.0, wait_for, holds=("case",)), log.size) == awaited
