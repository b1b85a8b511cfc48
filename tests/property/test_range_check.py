"""Differential test of verification with anchors, in one part and in many, against the check of every batch.

Each seed builds a log and applies one mutation at a time to a copy: either random corruption, or a deliberate edit by
someone who corrects the checksums but has no key.
"""

from __future__ import annotations

import random
import shutil
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from replicad.errors import ReplicadError
from replicad.log.base import tree_of
from replicad.log.batch import Batch, Tile
from replicad.log.block import Block, join_blocks
from replicad.log.record import SALT_BYTES
from replicad.log.tree import leaf_hashes
from replicad.storage import verify
from replicad.storage.sqlite import inspection, steps, times
from replicad.storage.sqlite.batches import checksum_of, heads_from, records_by_batch
from replicad.storage.sqlite.blocks import decoded_blocks, splice
from replicad.storage.sqlite.ids import schedule
from replicad.storage.sqlite.ids.buckets import Buckets
from replicad.storage.sqlite.ids.entries import ENTRY_BYTES
from replicad.storage.sqlite.state import intact_state, stored_base, write_state
from replicad.storage.sqlite.tree import tile_row
from tests.support.builders import CLUSTER
from tests.support.erasure import blank_record
from tests.support.growing_log import GrowingLog, trusting_keyring
from tests.support.storage_log import SMALL_SCHEDULE
from tests.support.stored_blocks import edit_record, stored_block, write_block

MUTATIONS_PER_SEED = 60
TABLES = ("batches", "blocks", "times", "tiles", "id_buckets", "id_journal", "ids", "ids_copy", "state")


class Mutations:
    """Each public method changes the file in one way."""

    #: These leave every record, index and tile as it was, so anchors may miss them.
    OF_HEADS_ONLY = ("edit_seal", "merge_batches")

    def __init__(self, file: Path, connection: sqlite3.Connection, rng: random.Random) -> None:
        self._file = file
        self._db = connection
        self._rng = rng
        self._base = stored_base(connection)
        self._kept = range(tree_of(self._base).size, intact_state(connection).size)
        self._offset = rng.choice(self._kept[:-1])
        self._heads = list(heads_from(connection, self._kept.start))
        self._head = next(head for head in self._heads if self._offset < head.end)

    def flip_file_bit(self) -> None:
        content = bytearray(self._file.read_bytes())
        content[self._rng.randrange(len(content))] ^= 1 << self._rng.randrange(8)
        self._file.write_bytes(content)

    def flip_value_bit(self) -> None:
        table, row = self._any_row()
        column = self._rng.choice(list(row))
        self._execute(f'UPDATE {table} SET "{column}" = ?', row, self._flipped(row[column]))  # noqa: S608

    def delete_row(self) -> None:
        table, row = self._any_row()
        self._execute(f"DELETE FROM {table}", row)  # noqa: S608

    def copy_row(self) -> None:
        table, row = self._any_row()
        key = "index" if table == "tiles" else next(iter(row))
        row[key] = self._flipped(row[key]) if self._rng.random() < 0.5 or table.startswith("ids") else row[key] + 1
        self._db.execute(f"REPLACE INTO {table} VALUES ({', '.join('?' * len(row))})", list(row.values()))  # noqa: S608

    def edit_value(self) -> None:
        column = self._rng.choice(["ids", "headers", "payloads"])
        edit_record(self._file, self._offset, **{column: self._rng.choice([b"forged", b"\xff", b"m-1"])})

    def edit_arrival(self) -> None:
        [record] = decoded_blocks(self._db, self._offset, self._offset + 1)
        [arrival] = record.arrivals
        field = self._rng.choice(arrival._fields)
        value: Any = 3 - arrival.version if field == "version" else self._flipped(getattr(arrival, field))
        edit_record(self._file, self._offset, arrivals=arrival._replace(**{field: value}))

    def edit_salt(self) -> None:
        block = stored_block(self._file, self._offset)
        write_block(self._file, replace(block, salts=block.salts[:-SALT_BYTES] + bytes(SALT_BYTES)))

    def blank(self) -> None:
        blank_record(self._file, self._offset)

    def swap_records(self) -> None:
        first, second = (self._records(offset, offset + 1) for offset in (self._offset, self._offset + 1))
        self._write_from(self._offset, [second, first])

    def remove_record(self) -> None:
        """Close the gap with the later records, and repeat the last one."""
        later = self._records(self._offset + 1, self._kept.stop)
        self._write_from(self._offset, [later, later.cut(later.end - 1, later.end)])

    def add_record(self) -> None:
        self._write_from(self._kept.stop, [self._records(self._offset, self._offset + 1)])

    def add_overlapping_block(self) -> None:
        """The new block repeats the original records, so that only the check for overlaps can find it."""
        block = stored_block(self._file, self._offset)
        write_block(self._file, block.cut(self._offset, block.end))

    def forge_with_roots(self) -> None:
        """Edit a record, and recompute every root and tile, so that only signatures reveal it."""
        edit_record(self._file, self._offset, payloads=b"forged")
        tree = tree_of(self._base)
        for head, block in list(records_by_batch(self._db, tree.size)):
            for tile in tree.append(leaf_hashes(block.records().leaves)):
                self._write_tile(tile)
            self._write_head(replace(head, root=tree.root()))

    def edit_head(self) -> None:
        field = self._rng.choice(["epoch", "time_ms", "count"])
        self._write_head(replace(self._head, **{field: getattr(self._head, field) + self._rng.choice([-1, 1])}))

    def edit_seal(self) -> None:
        field = self._rng.choice(["root", "signature", "signer"])
        self._write_head(replace(self._head, **{field: self._flipped(getattr(self._head, field))}))

    def merge_batches(self) -> None:
        following = next((head for head in self._heads if head.first_offset == self._head.end), self._head)
        self._db.execute("DELETE FROM batches WHERE first_offset = ?", (following.first_offset,))
        self._write_head(
            replace(following, first_offset=self._head.first_offset, count=self._head.count + following.count)
        )

    def edit_tile(self) -> None:
        level, index, hashes = self._rng.choice(self._db.execute('SELECT level, "index", hashes FROM tiles').fetchall())
        self._write_tile(
            Tile(level, index, self._rng.choice([self._flipped(hashes), hashes[:-32], hashes + bytes(32)]))
        )

    def edit_time_span(self) -> None:
        level = self._rng.randrange(len(times.WIDTHS))
        stop = max(1, self._offset // times.WIDTHS[level]) * times.WIDTHS[level]
        data = times._encode(level, times.Span(stop - times.WIDTHS[level], stop, 1, 2))
        self._db.execute("UPDATE times SET data = ? WHERE number = ?", (data, times._row_number(level, stop)))

    def edit_bucket(self) -> None:
        buckets = Buckets(self._db)
        flushes = SMALL_SCHEDULE.required_rows(
            range(SMALL_SCHEDULE.buckets), begin=self._kept.start, size=self._kept.stop
        )
        row = self._rng.choice(list(flushes))
        entries = buckets.fetch(self._db, {row: flushes[row]})[row] or bytes(ENTRY_BYTES)
        rotated = entries[ENTRY_BYTES:] + entries[:ENTRY_BYTES]
        entries = self._rng.choice([self._flipped(entries), entries[:-ENTRY_BYTES], rotated])
        data = buckets.encode(row, flushes[row], entries)
        self._db.execute("UPDATE id_buckets SET data = ? WHERE number = ?", (data, row))

    def edit_state(self) -> None:
        changes: list[dict[str, Any]] = [{"size": self._head.end}, {"greatest_id": "l"}, {"promised_epoch": 0}]
        write_state(self._db, intact_state(self._db)._replace(**self._rng.choice(changes)))

    def _any_row(self) -> tuple[str, dict[str, Any]]:
        table = self._rng.choice(TABLES)
        cursor = self._db.execute(f"SELECT * FROM {table}")  # noqa: S608
        return table, dict(
            zip((column[0] for column in cursor.description), self._rng.choice(cursor.fetchall()), strict=True)
        )

    def _execute(self, statement: str, row: dict[str, Any], *values: object) -> None:
        where = " AND ".join(f'"{column}" IS ?' for column in row)
        self._db.execute(f"{statement} WHERE {where}", (*values, *row.values()))

    def _flipped(self, value: Any) -> Any:
        if isinstance(value, int):
            return value ^ 1 << self._rng.randrange(12)
        if isinstance(value, str):
            return self._flipped(value.encode()).decode()
        flipped = bytearray(value or b"\0")
        flipped[self._rng.randrange(len(flipped))] ^= 1 << self._rng.randrange(5)
        return bytes(flipped)

    def _records(self, start: int, stop: int) -> Block:
        return join_blocks(list(decoded_blocks(self._db, start, stop)))

    def _write_from(self, offset: int, parts: list[Block]) -> None:
        block = replace(join_blocks(parts), first_offset=offset)
        splice(self._db, offset, block.end, [block])

    def _write_head(self, head: Batch) -> None:
        values = (head.first_offset, head.count, head.epoch, head.time_ms, head.root, head.signer, head.signature)
        self._db.execute("REPLACE INTO batches VALUES (?, ?, ?, ?, ?, ?, ?, ?)", (*values, checksum_of(head)))

    def _write_tile(self, tile: Tile) -> None:
        row = tile_row(tile)
        update = 'UPDATE tiles SET hashes = ?, checksum = ? WHERE level = ? AND "index" = ?'
        self._db.execute(update, (row.hashes, row.checksum, row.level, row.index))


KINDS = [name for name, method in vars(Mutations).items() if callable(method) and not name.startswith("_")]
#: These change a record or the number of records whenever they change the file's content.
OF_RECORDS = ("edit_value", "edit_arrival", "swap_records", "remove_record", "add_record", "forge_with_roots")


@pytest.fixture(autouse=True)
def small_structures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schedule, "SCHEDULE", SMALL_SCHEDULE)
    monkeypatch.setattr(times, "WIDTHS", (8, 32, 128))
    monkeypatch.setattr(steps, "RANGE_RECORDS", 50)
    monkeypatch.setattr(inspection, "PART_RECORDS", 120)


@contextmanager
def inline_pool(_count: int) -> Iterator[Callable[[Callable[[], object]], Callable[[], object]]]:
    """Run the workers' tasks in this process, where the small structures are in effect."""

    def result_of(task: Callable[[], object]) -> object:
        with suppress(ReplicadError, sqlite3.Error, UnicodeDecodeError):
            return task()
        return None

    try:
        yield lambda task: lambda: result_of(task)
    finally:
        verify._opened.cache_clear()


def outcome(file: Path, *, all_signatures: bool = False, in_parts: bool = False) -> object:
    """Return the report if the log is valid, and otherwise the offset of its fault."""
    with pytest.MonkeyPatch.context() as patch:
        if in_parts:
            patch.setattr(verify, "worker_pool", inline_pool)
        else:
            patch.setattr(verify, "worker_count", lambda: 1)
        try:
            report = verify.verify_directory(
                file, cluster=CLUSTER, keyring=trusting_keyring(), all_signatures=all_signatures
            )
        except ReplicadError:
            return None
    return report.fault.offset if report.fault else report


def make_log(data_dir: Path, rng: random.Random) -> Path:
    life = GrowingLog(data_dir, rng)
    with closing(life.store):
        life.log.version = 1
        life.post_some()
        life.log.version = 2
        for event in rng.sample([life.elect, life.fail_over, life.erase, life.expire], 4):
            life.post_some()
            event()
        while life.log.size < 520:
            life.post_some()
    return data_dir / "log.db"


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 80))])
def test_anchors_find_what_the_full_check_finds(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    original = make_log(tmp_path / "data", rng)
    valid = outcome(original, all_signatures=True)
    assert isinstance(valid, verify.VerificationReport)
    assert outcome(original) == outcome(original, in_parts=True) == valid
    file = tmp_path / "copy.db"
    rejected = Counter[str]()
    for number in range(MUTATIONS_PER_SEED):
        kind = KINDS[number % len(KINDS)]
        shutil.copy(original, file)
        with closing(sqlite3.connect(file, isolation_level=None)) as connection, suppress(sqlite3.IntegrityError):
            getattr(Mutations(file, connection, rng), kind)()
        full = outcome(file, all_signatures=True)
        rejected[kind] += full != valid
        assert full != valid or kind not in OF_RECORDS, (number, kind)
        undetected = replace(valid, batches=valid.batches - 1) if kind == "merge_batches" else valid
        for sampled in (outcome(file), outcome(file, in_parts=True)):
            assert sampled == full or (sampled == undetected and kind in Mutations.OF_HEADS_ONLY), (number, kind)
    assert rejected.total() > MUTATIONS_PER_SEED * 0.7
