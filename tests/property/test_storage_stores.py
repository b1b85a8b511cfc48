"""Property tests that the SQLite and in-memory stores behave identically under random operations.

The SQLite store is also crashed, corrupted and repaired, and must pass verification. After every step it must find
exactly the same IDs as the in-memory store, so that a master would never store a duplicate.
"""

from __future__ import annotations

import shutil
import sqlite3
import tempfile
from contextlib import closing, suppress
from pathlib import Path

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from replicad.errors import CorruptionError, ReplicadError
from replicad.log.base import Base, RetentionRecord
from replicad.log.batch import Append
from replicad.log.body import decode_records
from replicad.log.limits import MAX_INT64
from replicad.log.state import Membership, Stamps
from replicad.log.tree import Tree
from replicad.storage.sqlite import SqliteStore
from replicad.storage.sqlite.ids import schedule
from replicad.storage.store import batch_at
from replicad.storage.verify import verify_directory
from tests.support import directories
from tests.support.memory_store import MemoryStore, tile_in
from tests.support.storage_log import CLUSTER, NODE, SMALL_SCHEDULE, LogMaker, duplicates_in, repair_ids, scrub_until

COUNTS = st.lists(st.sampled_from([1, 2, 3, 63, 64, 100, 255, 256, 257, 600]), min_size=1, max_size=4)
MANY = st.integers(33, 70).map(lambda batches: [1] * batches)  # more than one statement's worth
# "id-000000000" is also LogMaker's ID for offset 0. Its ID for a later offset could be posted first and then generated
# again, but a master never appends a duplicate.
CHOSEN_IDS = ["a", "zz", 'q"', "replicad:epoch:0", "id-000000000", "a~" + "0" * 24, "a~" + "1" * 24 + ".1"]


@pytest.fixture(autouse=True)
def _small_index(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use a small ID index."""
    monkeypatch.setattr(schedule, "SCHEDULE", SMALL_SCHEDULE)


class TwoStores(RuleBasedStateMachine):
    """Every rule calls both stores and compares the results, including errors."""

    @initialize()
    def start(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="stores-", dir=directories.memory()))
        self.sqlite = self.open_sqlite()
        self.memory = MemoryStore(decode_records)
        self.log = LogMaker()
        self.trees = {0: Tree()}  # by the sizes at which a batch begins or the log ends
        self.appends: list[Append] = []  # another node's copy
        self.used_ids = set(CHOSEN_IDS)  # includes IDs of truncated and deleted records
        self.both(lambda store: store.set_promise(1, NODE))

    def open_sqlite(self) -> SqliteStore:
        return SqliteStore(self.directory / "data", cluster=CLUSTER, node=NODE)

    def both(self, call: object) -> object:
        """Make the same call on both stores, and return the common value or error class."""
        answers = []
        for store in (self.sqlite, self.memory):
            try:
                answers.append(call(store))  # type: ignore[operator]
            except ReplicadError as exc:
                answers.append(type(exc))
        sqlite, memory = ((a.size, a.root()) if isinstance(a, Tree) else a for a in answers)
        assert sqlite == memory
        return answers[0]

    def noted(self, append: Append) -> Append:
        """Remember the batch that was just made."""
        self.trees[self.log.size] = self.log.tree.copy()
        self.appends.append(append)
        self.used_ids.update(append.ids)
        return append

    def forget_beyond(self, size: int) -> None:
        self.trees = {at: tree for at, tree in self.trees.items() if at <= size}
        self.appends = [append for append in self.appends if append.batch.end <= size]
        self.log.rewind(self.trees[size])
        self.log.prefix += "x"  # the next records at these offsets get other ids

    @rule(counts=COUNTS | MANY, commit=st.integers(0, 2000) | st.just(0), is_large=st.booleans())
    def append(self, counts: list[int], commit: int, is_large: bool) -> None:
        size = self.log.size
        sizes = [30_000 if is_large and count in (2, 3) else 20 for count in counts]
        appends = [
            self.noted(self.log.append(count, payload_bytes=size, with_headers=count % 2 == 1))
            for count, size in zip(counts, sizes, strict=True)
        ]
        if self.both(lambda store: store.append(appends, commit_size=commit)) is not None:
            self.forget_beyond(size)

    @rule(ids=st.lists(st.sampled_from(CHOSEN_IDS), min_size=1, unique=True))
    def post_as_a_master(self, ids: list[str]) -> None:
        """Append the IDs that the SQLite store reports as new. The in-memory store would reject a duplicate."""
        greatest = self.sqlite.load().greatest_id
        known = self.sqlite.find_ids([each for each in ids if each <= greatest or each.startswith("replicad:")])
        if new := [each for each in ids if each not in known]:
            append = self.noted(self.log.append(ids=new))
            assert self.both(lambda store: store.append([append], commit_size=0)) is None

    def retain(self, first: Append) -> tuple[Base, Append]:
        """Return the log base for starting at ``first``, and the next batch, containing the retention record."""
        begin = first.batch.first_offset
        retain = RetentionRecord(begin, first.batch.epoch, 0, b"")
        return Base(retain, self.trees[begin].edge()), self.noted(self.log.append_messages(retain.message()))

    @precondition(lambda self: self.appends and self.appends[-1].batch.first_offset > self.memory.begin)
    @rule(data=st.data())
    def drop(self, data: st.DataObject) -> None:
        later = [append for append in self.appends if append.batch.first_offset > self.memory.begin]
        base, record = self.retain(later[data.draw(st.integers(0, len(later) - 1))])
        self.both(lambda store: store.append([record], commit_size=record.batch.end))
        assert self.both(lambda store: store.drop(base)) is None

    @rule(skipped=st.sampled_from([0, 1, 70, 500]), count=st.sampled_from([1, 64, 300]))
    def install(self, skipped: int, count: int) -> None:
        if skipped or not self.log.size:
            self.noted(self.log.append(skipped or 1))
        first = self.noted(self.log.append(count))
        base, record = self.retain(first)
        assert self.both(lambda store: store.install(base, first)) is None
        self.both(lambda store: store.append([record], commit_size=record.batch.end))

    @precondition(lambda self: self.memory.begin)
    @rule(steps=st.integers(1, 6))
    def sweep(self, steps: int) -> None:
        for _ in range(steps):
            self.sqlite.sweep()

    @rule()
    def crash(self) -> None:
        """Go on with the files as they are, without closing the store."""
        copy = self.directory / "copy"
        shutil.copytree(self.directory / "data", copy, ignore=shutil.ignore_patterns("*-shm"))
        self.sqlite.close()
        shutil.rmtree(self.directory / "data")
        copy.rename(self.directory / "data")
        self.sqlite = self.open_sqlite()

    @precondition(lambda self: self.log.size)
    @rule(
        places=st.lists(
            st.tuples(st.sampled_from(["blocks", "id_buckets", "id_journal"]), st.integers(0, 99)),
            min_size=1,
            max_size=4,
        ),
        is_lost=st.booleans(),
        restarts=st.booleans(),
    )
    def damage_and_repair(self, places: list[tuple[str, int]], is_lost: bool, restarts: bool) -> None:
        with closing(sqlite3.connect(self.directory / "data/log.db")) as connection, connection:
            for table, age in places:
                rows = connection.execute(f"SELECT rowid FROM {table} ORDER BY 1 DESC").fetchall()  # noqa: S608
                change = f"DELETE FROM {table}" if is_lost else f"UPDATE {table} SET data = substr(data, 2)"  # noqa: S608
                if rows:
                    connection.execute(f"{change} WHERE rowid = ?", rows[age % len(rows)])
        if restarts:
            self.restart()
        for record_id in sorted(self.used_ids)[:: 1 + len(self.used_ids) // 50]:
            with suppress(CorruptionError):
                assert self.sqlite.find_ids([record_id]) == self.memory.find_ids([record_id])
        self.repair_records()
        repair_ids(self.sqlite)
        step = scrub_until(self.sqlite, self.trees[self.memory.begin], until=self.log.size)
        assert (step.fault, duplicates_in(self.sqlite), step.tree.root()) == (None, [], self.log.tree.root())

    def repair_records(self) -> None:
        """Read each batch, newest first, and repair the gap around any corrupt batch."""
        for append in reversed(self.appends):
            offset = append.batch.first_offset
            if offset < self.memory.begin:
                return
            try:
                batch_at(self.sqlite, offset)
            except CorruptionError:
                gap = self.sqlite.gap_at(offset)
                assert self.sqlite.tree_at(gap.start).root() == self.trees[gap.start].root()
                self.sqlite.replace(
                    gap, [each for each in self.appends if gap.start <= each.batch.first_offset < gap.end]
                )
            assert batch_at(self.sqlite, offset) == append.batch

    @rule(
        epoch=st.integers(1, 9),
        master=st.sampled_from(["node-1", "node-2"]),
        membership=st.none() | st.builds(Membership, st.integers(0, (1 << 63) - 1), st.booleans(), st.booleans()),
    )
    def promise(self, epoch: int, master: str, membership: Membership | None) -> None:
        if self.both(lambda store: store.set_promise(epoch, master, membership)) is None:
            self.log.epoch = epoch

    @rule(stamp=st.integers(0, 1 << 50), makes_partial=st.booleans())
    def stamp(self, stamp: int, makes_partial: bool) -> None:
        stamps = Stamps(stamp, log_id=7, heard={"node-2": stamp + 1}, excused={"node-3": 1}, rollback="restored")
        self.both(lambda store: store.set_stamps(stamps, makes_partial=makes_partial))

    @rule(size=st.integers(0, 3000))
    def commit(self, size: int) -> None:
        self.both(lambda store: store.set_commit_size(size))

    @rule(data=st.data())
    def truncate(self, data: st.DataObject) -> None:
        size = data.draw(st.sampled_from(sorted(self.trees)) | st.integers(0, 3000))
        tree = self.both(lambda store: store.truncate(size))
        if isinstance(tree, Tree):
            assert tree.root() == self.trees[size].root()
            self.forget_beyond(size)

    @rule()
    def restart(self) -> None:
        self.sqlite.close()
        self.sqlite = self.open_sqlite()
        self.memory = self.memory.copy()

    @rule(start=st.integers(0, 3000), room=st.integers(0, 200_000), until=st.just(MAX_INT64) | st.integers(0, 3000))
    def read(self, start: int, room: int, until: int) -> None:
        self.both(lambda store: store.read(start, max_bytes=room, until_offset=until))

    @rule(start=st.integers(0, 3000), since=st.integers(0, 40), length=st.integers(0, 40), room=st.integers(0, 90_000))
    def read_time(self, start: int, since: int, length: int, room: int) -> None:
        since += 1_700_000_000_000
        self.both(
            lambda store: store.read(
                start, since_ms=since, until_ms=since + length, max_bytes=room, until_offset=1 << 40
            )
        )

    @rule(start=st.integers(0, 600), length=st.integers(1, 300), step=st.integers(1, 70))
    def records(self, start: int, length: int, step: int) -> None:
        start += self.memory.begin
        self.both(lambda store: list(store.records(range(start, min(start + length, self.log.size), step))))
        self.both(lambda store: store.find_batch(start))

    @rule(level=st.integers(1, 2), index=st.integers(0, 1))
    def tile(self, level: int, index: int) -> None:
        self.both(lambda store: tile_in(store, level, index))

    @rule(size=st.integers(0, 3000))
    def root(self, size: int) -> None:
        root = self.both(lambda store: store.root_at(size))
        if size in self.trees and size >= self.memory.begin:
            assert root == self.trees[size].root()

    @precondition(lambda self: self.log.size)
    @rule()
    def what_is_held_proves(self) -> None:
        self.sqlite.close()
        report = verify_directory(self.directory / "data", cluster=CLUSTER, keyring=self.log.key.keyring)
        self.sqlite = self.open_sqlite()
        assert report.fault is None
        assert report.root == self.log.tree.root()

    @invariant()
    def states_are_alike(self) -> None:
        if not hasattr(self, "sqlite"):
            return
        self.sqlite.memory_limit_bytes = 1 << 30
        self.sqlite.build_filters()  # one step, so that lookups see both complete and missing filters
        sqlite, memory = self.sqlite.load(), self.memory.load()
        for name in ("size", "last_epoch", "promised_epoch", "promised_to", "greatest_id", "commit_size", "membership"):
            assert getattr(sqlite, name) == getattr(memory, name), name
        assert isinstance(self.both(lambda store: store.find_ids(list(self.used_ids))), dict)
        self.both(lambda store: store.offsets_with_key("a", limit=10))
        assert self.sqlite.stamps() == self.memory.stamps()
        assert sqlite.size == self.log.size
        assert sqlite.tree.root() == memory.tree.root() == self.log.tree.root()

    def teardown(self) -> None:
        if hasattr(self, "sqlite"):
            self.sqlite.close()
            shutil.rmtree(self.directory)


TestTwoStores = TwoStores.TestCase
