"""Test that an ID index lookup either finds a stored ID or fails, but never reports it as new."""

from __future__ import annotations

import random
import sqlite3
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from replicad.errors import CorruptionError, DiskFullError, IdIndexCorruptionError, PromiseLostError
from replicad.log.base import Base, RetentionRecord
from replicad.log.limits import MAX_INT64
from replicad.log.tree import Tree, edge_length, tile_levels
from replicad.storage.sqlite import SqliteStore
from replicad.storage.sqlite.ids import entries, filters, schedule
from replicad.storage.sqlite.ids.buckets import Buckets
from replicad.storage.store import MAX_KEY_OFFSETS, Gap, ScrubStep
from replicad.storage.verify import verify_directory
from tests.support.storage_log import CLUSTER, NODE, SMALL_SCHEDULE, LogMaker, duplicates_in, repair_ids, scrub_until

ROUND = SMALL_SCHEDULE.round_records
GENERATION = SMALL_SCHEDULE.generation_records


class Log:
    """A store, and the offset of each id that it must find."""

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self.store = SqliteStore(data_dir, cluster=CLUSTER, node=NODE)
        self.store.set_promise(1, NODE)
        self.maker = LogMaker()
        self.memory_limit_bytes = 1 << 30
        self.offsets: dict[str, int] = {}

    def add(self, count: int = 1, *, ids: Sequence[str] | None = None, commit: bool = True) -> None:
        append = self.maker.append(count, ids=ids)
        self.store.append([append], commit_size=append.batch.end if commit else 0)
        self.offsets |= {record_id: offset for offset, record_id in enumerate(append.ids, append.batch.first_offset)}

    def truncate(self, size: int) -> None:
        self.maker.rewind(self.store.truncate(size))
        self.maker.prefix += "x"
        self.offsets = {record_id: offset for record_id, offset in self.offsets.items() if offset < size}

    def base_here(self) -> Base:
        return Base(RetentionRecord(self.maker.size, 1, 0, b""), self.maker.tree.edge())

    def restart(self) -> None:
        self.store.close()
        self.store = SqliteStore(self.data_dir, cluster=CLUSTER, node=NODE)

    def sql(self, statement: str, *values: object) -> list[Any]:
        with closing(sqlite3.connect(self.data_dir / "log.db")) as connection, connection:
            return connection.execute(statement, values).fetchall()

    def scrub(self) -> ScrubStep:
        return scrub_until(self.store, Tree(), until=self.maker.size)

    def fault(self) -> str:
        """Return the reason that verification fails, or "" if it passes."""
        self.store.close()
        fault = verify_directory(self.data_dir, cluster=CLUSTER, keyring=self.maker.key.keyring).fault
        self.restart()
        return fault.reason if fault else ""

    def build_filters(self) -> None:
        self.store.memory_limit_bytes = self.memory_limit_bytes
        while self.store.filter_progress():
            with suppress(IdIndexCorruptionError):
                self.store.build_filters()

    def finds_all(self) -> bool:
        self.build_filters()
        kept = {record_id: offset for record_id, offset in self.offsets.items() if offset >= self.store.begin}
        return self.store.find_ids([*self.offsets, "unknown"]) == kept

    def failing_lookups(self) -> int:
        """Look up each id alone. Assert that each answer is right, and count the errors."""
        self.build_filters()
        errors = 0
        for record_id, offset in self.offsets.items():
            try:
                assert self.store.find_ids([record_id]) == {record_id: offset}
            except CorruptionError:
                errors += 1
        return errors


@pytest.fixture
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Log]:
    monkeypatch.setattr(schedule, "SCHEDULE", SMALL_SCHEDULE)
    log = Log(tmp_path / "data")
    yield log
    log.store.close()


@pytest.mark.parametrize(
    "damage",
    [
        "DELETE FROM id_buckets WHERE number % 32 = 3",
        "DELETE FROM id_buckets",
        "UPDATE id_buckets SET data = substr(data, 1, length(data) - 7) WHERE number % 32 = 20",
        "UPDATE id_buckets SET data = X'' WHERE number % 32 = 20",
        "UPDATE id_buckets SET data = (SELECT data FROM id_buckets WHERE number = 33) WHERE number = 34",
        "UPDATE meta SET value = 'another' WHERE key = 'id_secret'",
    ],
)
@pytest.mark.extended
def test_corrupt_bucket_fails_its_lookups_until_it_is_rebuilt(log: Log, damage: str) -> None:
    log.add(GENERATION + ROUND + 10)
    log.sql(damage)
    assert "of the ID index is corrupt" in log.fault()
    log.add(ROUND)  # the bucket's next turn must not make it look intact
    assert log.failing_lookups() > 0
    with pytest.raises(IdIndexCorruptionError):
        log.scrub()
    assert repair_ids(log.store) > 0
    assert log.finds_all()
    assert log.fault() == ""


def test_a_bucket_whose_last_write_was_lost_is_rebuilt_byte_for_byte(log: Log) -> None:
    log.add(GENERATION + ROUND)
    [(outdated,)] = log.sql("SELECT data FROM id_buckets WHERE number = 40")
    log.add(ROUND)
    intact = log.sql("SELECT * FROM id_buckets")
    log.sql("UPDATE id_buckets SET data = ? WHERE number = 40", outdated)
    assert log.failing_lookups() > 0
    assert repair_ids(log.store) == 1
    assert log.sql("SELECT * FROM id_buckets") == intact


def test_a_repair_includes_what_was_truncated_and_appended_meanwhile(log: Log) -> None:
    log.add(100)
    log.add(200, commit=False)
    log.sql("DELETE FROM id_buckets")
    repair = log.store.id_repair()
    while repair.step():
        pass
    log.truncate(100)
    log.add(GENERATION)
    repair.write()
    assert log.finds_all()


@pytest.mark.parametrize("damage", ["DELETE FROM id_journal", "UPDATE id_journal SET data = substr(data, 1, 94)"])
def test_start_reads_the_records_if_the_journal_is_corrupt(log: Log, damage: str) -> None:
    log.add(3 * ROUND + 70)
    assert log.sql("SELECT count(*) FROM id_journal") == [(ROUND // 64,)]
    log.sql(damage)
    log.restart()
    assert log.finds_all()


def test_corrupt_block_fails_its_ids_or_all_ids_if_missing_from_journal(log: Log) -> None:
    log.add(260)
    log.sql("UPDATE blocks SET data = X'00' WHERE first_offset = 192")
    log.restart()
    assert log.store.load().size == 260
    assert log.failing_lookups() >= 64
    log.sql("DELETE FROM id_journal")
    log.restart()
    assert log.failing_lookups() == 260
    with pytest.raises(CorruptionError) as raised:
        log.store.load()
    assert raised.value.offset == 192


def test_an_entry_is_only_a_hint(log: Log, monkeypatch: pytest.MonkeyPatch) -> None:
    same_for_all = entries.blake2s()  # type: ignore[attr-defined]
    monkeypatch.setattr(entries, "blake2s", lambda _: same_for_all)
    log.add(100)
    assert log.finds_all()
    assert log.fault() == ""


def test_a_failed_append_leaves_no_entries(log: Log) -> None:
    log.add(100)
    connection = log.store._writer.connection
    before = log.maker.tree.copy()
    connection.execute("PRAGMA max_page_count = 1")  # SQLite raises it to the file's size
    with pytest.raises(DiskFullError):
        log.add(ids=[f"refused-{number}" for number in range(1000)])
    assert log.finds_all()
    connection.execute("PRAGMA max_page_count = 100000")
    log.maker.rewind(before)
    log.add(2 * ROUND)
    assert log.finds_all()
    rows = log.sql("SELECT * FROM id_buckets")
    log.sql("DELETE FROM id_buckets")
    repair_ids(log.store)
    assert log.sql("SELECT * FROM id_buckets") == rows


@pytest.mark.extended
def test_lookups_miss_no_id_while_the_writer_appends_and_truncates(log: Log) -> None:
    log.add(10)
    committed = dict(log.offsets)
    is_done = threading.Event()

    def look_up() -> None:
        while not is_done.is_set():
            expected = committed
            log.build_filters()
            assert log.store.find_ids(list(expected)) == expected

    with ThreadPoolExecutor(1) as threads:
        reading = threads.submit(look_up)
        try:
            for _ in range(25):
                log.add(40)
                committed = dict(list(log.offsets.items())[-ROUND:])
                size = log.maker.size
                log.add(ROUND, commit=False)
                log.truncate(size)
        finally:
            is_done.set()
        reading.result()


def test_retention_frees_the_entries_of_deleted_records(log: Log) -> None:
    log.add(2 * GENERATION + ROUND)
    base = log.base_here()
    log.add(ROUND)
    log.store.drop(base)
    while log.store.sweep():
        pass
    log.add(ROUND)
    assert log.finds_all()
    [(rows, entry_bytes)] = log.sql("SELECT count(*), sum(length(data) - 8) FROM id_buckets")
    assert rows == SMALL_SCHEDULE.buckets
    assert entry_bytes <= 2 * ROUND * entries.ENTRY_BYTES


@pytest.mark.parametrize("begin", [(1 << 31) - 100, (1 << 32) - 100, (1 << 38) + 7])
def test_offsets_can_have_more_bits_than_an_entry(log: Log, begin: int) -> None:
    edge = [[bytes(32)] * edge_length(begin, level) for level in range(tile_levels(begin))]
    log.maker.rewind(Tree.restore(begin, edge))
    log.store.install(log.base_here(), log.maker.append(3))
    for _ in range(5):
        log.add(90)
        log.restart()
        assert log.finds_all()


def test_the_scrub_and_verify_find_an_edited_bucket(log: Log) -> None:
    log.add(GENERATION)
    log.add(ROUND)
    with log.store.snapshot() as connection:
        buckets = Buckets(connection)
    for row in range(16):
        log.sql("UPDATE id_buckets SET data = ? WHERE number = ?", buckets.encode(row, GENERATION, b""), row)
    assert "is missing from the ID index" in log.fault()
    assert not log.finds_all()  # this builds filters from the edited rows
    fault = log.scrub().fault
    assert fault is not None
    assert fault.append is not None
    log.store.replace(Gap(0, GENERATION, 0, None), [fault.append])
    assert log.failing_lookups() > 0
    repair_ids(log.store)
    assert log.finds_all()


@pytest.mark.parametrize("first", [5, 3 * GENERATION - 1])
@pytest.mark.parametrize("later_records", [1, 2 * GENERATION])
def test_the_scrub_and_verify_report_an_id_that_is_stored_twice(log: Log, first: int, later_records: int) -> None:
    log.add(3 * GENERATION)
    log.add(ids=[f"id-{first:09}"])
    log.add(later_records)
    expected = f"duplicate ID at offsets {first} and {3 * GENERATION}"
    assert [duplicate.reason for duplicate in duplicates_in(log.store)] == [expected]
    assert log.scrub().fault is None
    assert log.fault() == expected


def test_a_key_finds_its_records_and_no_others(log: Log) -> None:
    digest = "0123456789abcdef01234567"
    log.add(ids=["order%3A7", f"order%3A7~{digest}", f"order%3A70~{digest}", f"order%3A7~{digest}.1~2", "order%3A7~0"])
    log.add(GENERATION)
    log.add(ids=[f"order%3A7~{digest}~2"])
    assert log.store.offsets_with_key("order:7", limit=10) == [1, 3, 389]
    assert log.store.offsets_with_key("order:7", limit=2) == [1, 3]
    assert log.finds_all()


@pytest.mark.extended
def test_a_frequent_key_keeps_its_newest_entries(log: Log, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schedule, "SCHEDULE", schedule.Schedule(buckets=2048))  # a round of 8,192 records
    log.restart()
    log.add(ids=[f"same~{number:024x}" for number in range(10_000)])
    base = log.base_here()
    log.add(ids=[f"same~{number:024x}" for number in range(10_000, 10_100)])
    log.add(8192)
    [(entry_bytes,)] = log.sql("SELECT max(length(data)) FROM id_buckets")
    assert entry_bytes < 10_100 * entries.ENTRY_BYTES
    assert len(log.store.offsets_with_key("same", limit=MAX_KEY_OFFSETS)) == MAX_KEY_OFFSETS
    assert log.fault() == ""
    log.store.drop(base)
    assert log.store.offsets_with_key("same", limit=MAX_KEY_OFFSETS) == list(range(10_000, 10_100))


def test_verify_rejects_a_bucket_whose_entries_are_out_of_order(log: Log) -> None:
    log.add(GENERATION)
    with log.store.snapshot() as connection:
        buckets = Buckets(connection)
    [(data,)] = log.sql("SELECT data FROM id_buckets WHERE number = 20")
    surplus = (2 * 300).to_bytes(entries.ENTRY_BYTES) + bytes(entries.ENTRY_BYTES)  # of offsets 300 and 0
    log.sql("UPDATE id_buckets SET data = ? WHERE number = 20", buckets.encode(20, GENERATION, data[8:] + surplus))
    assert log.finds_all()
    assert log.fault() == "bucket 20 of the ID index is corrupt"


def test_verify_rejects_an_invented_reserved_id_among_records_that_may_be_deleted(log: Log) -> None:
    log.add(ids=["a", "replicad:consumer:real"])
    log.store.append(
        [log.maker.append(), log.maker.append_messages(RetentionRecord(2, 1, 0, b"").message())], commit_size=0
    )
    assert log.fault() == ""
    log.sql("INSERT INTO ids VALUES ('replicad:consumer:invented', 0)")
    log.sql("INSERT INTO ids_copy VALUES ('replicad:consumer:invented', 0)")
    assert log.fault() == "the ID index entry for offset 0 does not match any record"


def test_a_truncation_reads_no_records_of_a_round_ago(log: Log) -> None:
    log.add(260)
    log.add(100, commit=False)
    log.sql("UPDATE blocks SET data = X'00' WHERE first_offset = 128")
    log.truncate(260)
    assert log.store.find_ids(["id-000000200", "id-000000300"]) == {"id-000000200": 200}


def test_greatest_id_that_is_not_text_counts_as_a_corrupt_state(log: Log) -> None:
    log.add(3)
    log.sql("UPDATE state SET greatest_id = CAST(X'ff' AS TEXT)")
    with pytest.raises(PromiseLostError):  # only this error makes the node write its state again
        log.store.commit_size()
    log.store.repair_state()
    assert log.fault() == ""


@pytest.fixture
def rows_read(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The numbers of the bucket rows that have been read from the database."""
    rows: list[int] = []
    fetch = Buckets.fetch

    def recording(self: Buckets, connection: sqlite3.Connection, flushes: dict[int, int]) -> dict[int, bytes | None]:
        rows.extend(flushes)
        return fetch(self, connection, flushes)

    monkeypatch.setattr(Buckets, "fetch", recording)
    return rows


def generations_of(rows: list[int]) -> set[int]:
    return {row // SMALL_SCHEDULE.buckets for row in rows}


def test_scrub_step_reads_only_the_generations_of_its_records(log: Log, rows_read: list[int]) -> None:
    for _ in range(6):
        log.add(GENERATION)
    rows_read.clear()
    step = log.store.scrub_step(log.store.tree_at(2 * GENERATION), until=3 * GENERATION, max_bytes=MAX_INT64)
    assert step.fault is None
    assert generations_of(rows_read) == {2, 3}


@pytest.mark.parametrize(("limit_bytes", "unfiltered"), [(1 << 30, set()), (40_000, {0, 1}), (0, {0, 1, 2, 3})])
@pytest.mark.extended
def test_new_ids_skip_the_generations_whose_filters_fit_in_memory(
    log: Log, rows_read: list[int], limit_bytes: int, unfiltered: set[int]
) -> None:
    log.memory_limit_bytes = limit_bytes
    log.add(4 * GENERATION + ROUND)
    assert log.finds_all()
    assert log.failing_lookups() == 0
    reads = []
    for number in range(3):  # a false positive is rare, and will not recur in all three
        rows_read.clear()
        assert log.store.find_ids([f"new-{number}"]) == {}
        reads.append(generations_of(rows_read))
    assert set.intersection(*reads) == unfiltered


def test_filters_do_not_outlive_a_truncated_generation(log: Log) -> None:
    log.add(10)
    log.add(2 * GENERATION, commit=False)
    assert log.finds_all()
    log.truncate(10)
    log.add(2 * GENERATION)
    assert log.failing_lookups() == 0


def test_truncation_keeps_older_filters_unless_the_secret_has_changed(log: Log) -> None:
    log.add(GENERATION)
    log.add(10, commit=False)
    log.build_filters()
    log.truncate(GENERATION)
    assert log.store.filter_progress() is None
    log.add(10, commit=False)
    log.sql("UPDATE meta SET value = 'another' WHERE key = 'id_secret'")
    log.truncate(GENERATION)
    with pytest.raises(IdIndexCorruptionError):
        log.store.build_filters()
    assert log.failing_lookups() > 0


def test_filters_are_not_built_from_a_growing_generation(log: Log) -> None:
    while log.maker.size < 2 * GENERATION:
        log.add(32)
        assert log.finds_all()
    assert log.failing_lookups() == 0


def test_filters_do_not_outlive_a_rebuilt_row(log: Log) -> None:
    log.add(GENERATION + ROUND)
    with log.store.snapshot() as connection:
        log.sql("UPDATE id_buckets SET data = ? WHERE number = 20", Buckets(connection).encode(20, GENERATION, b""))
    assert not log.finds_all()
    log.sql("DELETE FROM id_buckets WHERE number = 20")
    repair_ids(log.store)
    assert log.failing_lookups() == 0


def test_full_filter_rules_out_most_tags_but_no_stored_one_after_any_bit_flip() -> None:
    rng = random.Random(1)
    tags = [rng.randbytes(3) for _ in range(256)]
    generation = filters.GenerationFilters(0)
    probes = filters.probes_of(tags)
    keys = b"".join(rng.randbytes(3) + entries.OF_KEY.to_bytes(4) for _ in tags)  # these must not fill the filter
    generation.add(0, b"".join(tag + entries.OF_ID.to_bytes(4) for tag in tags) + keys)
    assert all(generation.candidates([0], [probe]) for probe in probes)
    others = filters.probes_of(rng.randbytes(3) for _ in range(10_000))
    assert sum(len(generation.candidates([0], [probe])) for probe in others) < 400
    for at in range(260):
        generation._memory[at] ^= 1 << at % 8
        assert all(generation.candidates([0], [probe]) for probe in probes)
        generation._memory[at] ^= 1 << at % 8
