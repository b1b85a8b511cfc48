"""Test that both stores implement the contract in replicad.storage.store."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from replicad.core.admission import Posts
from replicad.core.effects import Effect, FindIds, ReadContent, Submit
from replicad.errors import CorruptionError, InvariantError, OffsetExpired
from replicad.log.base import Base, RetentionRecord
from replicad.log.batch import Append, Batch
from replicad.log.body import decode_records
from replicad.log.record import Messages, encode_headers, parse_leaf, payload_digest
from replicad.log.seal import Part, Sealer
from replicad.log.state import NEW_MEMBER, EpochRecord, Membership
from replicad.log.tree import EMPTY_ROOT, Tree, leaf_hashes
from replicad.log.voters import EpochLists
from replicad.server.node.reads import read_contents
from replicad.storage.sqlite import SqliteStore
from replicad.storage.store import Store
from tests.support.builders import LogBuilder, messages
from tests.support.memory_store import MemoryStore, tile_in
from tests.support.storage_log import CLUSTER, NODE, LogMaker
from tests.support.transcript import show_all

EVERYTHING = 1 << 62


class Opened:
    """A store, and a way to reopen it."""

    def __init__(self, start: Callable[[Store | None], Store]) -> None:
        self._start = start
        self.store = start(None)

    def restart(self) -> Store:
        self.store = self._start(self.store)
        return self.store


@pytest.fixture(params=["sqlite", "memory"])
def opened(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Opened]:
    def start_sqlite(old: Store | None) -> Store:
        if old is not None:
            old.close()
        return SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE)

    def start_memory(old: Store | None) -> Store:
        return old.copy() if isinstance(old, MemoryStore) else MemoryStore(decode_records)

    box = Opened(start_sqlite if request.param == "sqlite" else start_memory)
    yield box
    box.store.close()


@pytest.fixture
def store(opened: Opened) -> Store:
    return opened.store


@pytest.fixture
def log() -> LogMaker:
    return LogMaker()


def everything(store: Store) -> list[Batch]:
    return store.read(0, max_bytes=EVERYTHING)


def batches_of(appends: list[Append]) -> list[Batch]:
    return [append.batch for append in appends]


@pytest.mark.parametrize("offsets", [[], [0], [11], [1, 2, 7, 11], [3, 3, 5], [0, 7, 8, 9], range(2, 12)])
def test_records_are_read_by_their_offsets(store: Store, offsets: Sequence[int]) -> None:
    sealer = Sealer(CLUSTER, NODE, lambda _: bytes(64), os.urandom)
    tree = Tree()
    headers = [encode_headers({"of": "seven"}) if offset == 7 else b"" for offset in range(12)]
    for first in (0, 4, 8):
        ids = [f"id-{offset}" for offset in range(first, first + 4)]
        part = Part(Messages(ids, [name.upper().encode() for name in ids], headers[first : first + 4], 0), "alice")
        store.append([sealer.seal([part], tree=tree, epoch=3, time_ms=first)], commit_size=0)
    for offset, record in zip(offsets, store.records(offsets), strict=True):
        assert (record.offset, record.id, record.author) == (offset, f"id-{offset}", "alice")
        assert (record.epoch, record.time_ms) == (3, offset - offset % 4)
        assert (record.payload, record.headers) == (b"ID-%d" % offset, headers[offset])
        assert parse_leaf(record.leaf).payload_digest == payload_digest(record.salt, record.payload)


def test_records_outside_the_log_are_an_error_once_they_are_reached(store: Store, log: LogMaker) -> None:
    store.append([log.append(3)], commit_size=3)
    base = Base(RetentionRecord(3, 1, 0, b""), log.tree.edge())
    store.append([log.append(2)], commit_size=5)
    store.drop(base)
    with pytest.raises(OffsetExpired):
        list(store.records([2, 3]))
    records = store.records(range(4, EVERYTHING))
    assert next(records).offset == 4
    with pytest.raises(CorruptionError, match="no batch contains offset 5"):
        next(records)


def test_a_new_store_is_empty(store: Store) -> None:
    state = store.load()
    assert state.epoch_record is None
    assert (state.size, state.last_epoch, state.commit_size) == (0, 0, 0)
    assert (state.promised_epoch, state.promised_to, state.greatest_id) == (0, "", "")
    assert state.tree.root() == EMPTY_ROOT == store.root_at(0)
    assert everything(store) == []
    assert store.find_ids(["a"]) == {}
    assert tile_in(store, 0, 0) is None


def test_appended_data_is_read_back_exactly_also_after_a_restart(opened: Opened, log: LogMaker) -> None:
    appends = [log.append(1), log.append(3, with_headers=True), log.append(2, payload_bytes=0)]
    opened.store.append(appends[:1], commit_size=0)
    opened.store.append(appends[1:], commit_size=0)
    assert everything(opened.store) == batches_of(appends)
    assert everything(opened.restart()) == batches_of(appends)


@pytest.mark.parametrize(
    "size",
    [1, 255, 256, 257, 511, 512, 600, 65536, *(pytest.param(size, marks=pytest.mark.slow) for size in (65535, 65793))],
)
@pytest.mark.extended
def test_a_restart_has_the_tree_at_every_kind_of_edge(opened: Opened, log: LogMaker, size: int) -> None:
    first = min(size, 200)
    opened.store.append(log.appends(first), commit_size=0)
    while log.size < size:
        opened.store.append([log.append(min(7000, size - log.size))], commit_size=0)
    state = opened.restart().load()
    assert state.size == state.tree.size == size
    assert state.tree.root() == log.tree.root()
    more = log.append(300)  # the maker's tree and the restored one go on alike, tiles included
    assert state.tree.append(_leaf_hashes(more)) == more.tiles
    assert state.tree.root() == more.batch.root


def test_a_restart_restores_the_tree_from_many_small_batches(opened: Opened, log: LogMaker) -> None:
    for _ in range(300):
        opened.store.append([log.append()], commit_size=0)
    assert opened.restart().load().tree.root() == log.tree.root()


def test_the_returned_tree_is_a_copy(store: Store, log: LogMaker) -> None:
    store.append([log.append(3)], commit_size=0)
    store.load().tree.append([b"x" * 32])
    assert store.load().tree.root() == log.tree.root()


def test_the_state_after_a_restart_is_what_was_stored_last(opened: Opened, log: LogMaker) -> None:
    opened.store.set_promise(2, "node-2")
    log.epoch = 2
    opened.store.append(log.appends(2, 3), commit_size=2)
    opened.store.set_promise(4, "node-3")
    opened.store.set_commit_size(4)
    state = opened.restart().load()
    assert (state.size, state.last_epoch, state.commit_size) == (5, 2, 4)
    assert (state.promised_epoch, state.promised_to) == (4, "node-3")


def test_batches_beyond_the_statement_limit_form_one_append(opened: Opened, log: LogMaker) -> None:
    appends = [log.append(1 + number % 3) for number in range(250)]
    opened.store.append(appends, commit_size=7)
    store = opened.restart()
    assert everything(store) == batches_of(appends)
    assert store.load().tree.root() == log.tree.root()
    assert store.find_ids([appends[-1].ids[-1]]) == {appends[-1].ids[-1]: log.size - 1}
    assert tile_in(store, 1, 0) is not None


def test_an_empty_append_stores_the_commit_size(opened: Opened, log: LogMaker) -> None:
    opened.store.append([log.append(2)], commit_size=0)
    opened.store.append([], commit_size=2)
    assert opened.restart().load().commit_size == 2


# --- invalid calls ----------------------------------------------------------------------------------------------


def unchanged(store: Store, log: LogMaker, appends: list[Append]) -> bool:
    state = store.load()
    ids = [message_id for append in appends for message_id in append.ids]
    return (
        everything(store) == batches_of(appends)
        and state.size == log.size
        and state.tree.root() == log.tree.root()
        and store.find_ids(ids) == {message_id: offset for offset, message_id in enumerate(ids)}
    )


@pytest.mark.parametrize("gap", [-1, 1])
def test_non_contiguous_batch_is_rejected_and_changes_nothing(store: Store, log: LogMaker, gap: int) -> None:
    appends = log.appends(3)
    store.append(appends, commit_size=0)
    kept = log.tree.copy()
    wrong = log.append(2)
    log.rewind(kept)
    batch = replace(wrong.batch, first_offset=wrong.batch.first_offset + gap)
    with pytest.raises(InvariantError):
        store.append([replace(wrong, batch=batch)], commit_size=0)
    assert unchanged(store, log, appends)


def test_ids_and_count_must_match(store: Store, log: LogMaker) -> None:
    append = log.append(2)
    with pytest.raises(InvariantError):
        store.append([replace(append, ids=["only one"])], commit_size=0)
    assert store.load().size == 0


def test_commit_size_beyond_the_log_is_rejected(store: Store, log: LogMaker) -> None:
    store.append([log.append(2)], commit_size=0)
    with pytest.raises(InvariantError):
        store.set_commit_size(3)
    with pytest.raises(InvariantError):
        store.append([log.append(2)], commit_size=5)
    assert store.load().size == 2
    assert store.load().commit_size == 0


def test_the_commit_size_never_decreases(opened: Opened, log: LogMaker) -> None:
    opened.store.append([log.append(5)], commit_size=4)
    opened.store.set_commit_size(2)
    opened.store.append([log.append(5)], commit_size=3)
    assert opened.store.load().commit_size == 4
    assert opened.restart().load().commit_size == 4


def test_a_promise_never_decreases_and_an_epoch_has_one_master(opened: Opened) -> None:
    opened.store.set_promise(3, "node-1")
    opened.store.set_promise(3, "node-1")
    with pytest.raises(InvariantError):
        opened.store.set_promise(2, "node-1")
    with pytest.raises(InvariantError):
        opened.store.set_promise(3, "node-2")
    for state in (opened.store.load(), opened.restart().load()):
        assert (state.promised_epoch, state.promised_to) == (3, "node-1")


def test_the_membership_changes_only_with_a_promise_that_names_one(opened: Opened, log: LogMaker) -> None:
    assert opened.store.load().membership == NEW_MEMBER
    whole = Membership((1 << 63) - 1)
    opened.store.set_promise(1, "node-1", Membership(5, partial=True, bootstrap=True))
    opened.store.set_promise(1, "node-1", whole)
    opened.store.set_promise(2, "node-1")
    opened.store.append([log.append(5)], commit_size=3)
    assert opened.store.load().membership == opened.restart().load().membership == whole


def test_closed_store_rejects_calls(store: Store, log: LogMaker) -> None:
    store.close()
    store.close()
    with pytest.raises(InvariantError):
        store.append([log.append()], commit_size=0)
    with pytest.raises(InvariantError):
        store.read(0, max_bytes=1)


# --- reading ----------------------------------------------------------------------------------------------------


def test_read_starts_with_the_batch_that_holds_the_offset(store: Store, log: LogMaker) -> None:
    batches = batches_of(appends := log.appends(3, 3, 3))
    store.append(appends, commit_size=0)
    assert store.read(2, max_bytes=EVERYTHING) == batches
    assert store.read(3, max_bytes=EVERYTHING) == batches[1:]
    assert store.read(5, max_bytes=EVERYTHING) == batches[1:]
    assert store.read(8, max_bytes=EVERYTHING) == batches[2:]
    assert store.read(9, max_bytes=EVERYTHING) == []
    assert store.read(10, max_bytes=EVERYTHING) == []


def test_read_returns_the_batches_that_start_before_its_end(store: Store, log: LogMaker) -> None:
    batches = batches_of(appends := log.appends(3, 3, 3))
    store.append(appends, commit_size=0)
    assert store.read(0, max_bytes=EVERYTHING, until_offset=0) == []
    assert store.read(0, max_bytes=EVERYTHING, until_offset=3) == batches[:1]
    assert store.read(0, max_bytes=EVERYTHING, until_offset=4) == batches[:2]
    assert store.read(4, max_bytes=EVERYTHING, until_offset=9) == batches[1:]


def test_a_read_stops_at_its_byte_limit_but_returns_at_least_one_batch(store: Store, log: LogMaker) -> None:
    batches = batches_of(appends := log.appends(2, 2, 2, 2))
    store.append(appends, commit_size=0)
    first, second = (len(batch.body) for batch in batches[:2])
    assert store.read(0, max_bytes=0) == batches[:1]
    assert store.read(0, max_bytes=first) == batches[:1]
    assert store.read(0, max_bytes=first + 1) == batches[:2]
    assert store.read(0, max_bytes=first + second + 1) == batches[:3]


def test_a_read_by_time_gives_exactly_the_batches_of_that_time(store: Store, log: LogMaker) -> None:
    batches = batches_of(appends := log.appends(*[2] * 10))
    store.append(appends, commit_size=0)
    start = batches[0].time_ms

    def between(since: int, until: int, from_offset: int = 0, until_offset: int = 100) -> list[Batch]:
        return store.read(
            from_offset,
            since_ms=start + since,
            until_ms=start + until,
            max_bytes=EVERYTHING,
            until_offset=until_offset,
        )

    assert between(0, 10) == batches
    assert between(3, 5) == batches[3:5]
    assert between(3, 5, from_offset=9) == batches[4:5]
    assert between(3, 9, until_offset=9) == batches[3:5]
    assert between(5, 5) == []
    assert between(10, 99) == []
    assert between(-9, 0) == []


def test_a_read_by_time_finds_all_when_the_clock_has_stepped_back(store: Store, log: LogMaker) -> None:
    appends = []
    for time_ms in (100, 200, 50, 150, 300, 150, 10, 160):
        log.time_ms = time_ms - 1
        appends.append(log.append(2))
    store.append(appends, commit_size=0)
    batches = batches_of(appends)
    found = store.read(0, since_ms=150, until_ms=201, max_bytes=EVERYTHING, until_offset=100)
    assert found == [batches[1], batches[3], batches[5], batches[7]]


def test_a_read_by_time_stops_at_its_byte_limit(store: Store, log: LogMaker) -> None:
    batches = batches_of(appends := log.appends(*[2] * 10))
    store.append(appends, commit_size=0)
    found = store.read(0, since_ms=batches[4].time_ms, until_ms=EVERYTHING, max_bytes=1, until_offset=100)
    assert found == batches[4:5]


def test_ids_are_found_with_their_offsets_and_others_are_left_out(opened: Opened, log: LogMaker) -> None:
    odd = ['quote"s', "back\\slash", "per%cent", "{}", "ü".encode("ascii", "backslashreplace").decode(), " ", "'", "~"]
    opened.store.append([log.append(ids=odd), log.append(5000)], commit_size=0)
    wanted = [*odd, "nobody", "id-000000100", "id-000005007", "id-000005008"]
    expected = {message_id: offset for offset, message_id in enumerate(odd)}
    expected |= {"id-000000100": 100, "id-000005007": 5007}
    assert opened.store.find_ids(wanted) == expected
    assert opened.restart().find_ids(wanted) == expected
    assert opened.store.find_ids([]) == {}


def test_the_greatest_id_uses_string_order_and_ignores_reserved_ids(opened: Opened, log: LogMaker) -> None:
    opened.store.append([log.append(ids=["replicad:epoch:1"])], commit_size=0)
    assert opened.store.load().greatest_id == ""
    opened.store.append([log.append(ids=["a", "Z", "9"])], commit_size=0)
    assert opened.store.load().greatest_id == "a"
    opened.store.append([log.append(ids=["replicad9", "replicad:epoch:2"])], commit_size=0)
    assert opened.restart().load().greatest_id == "replicad9"
    opened.store.append([log.append(ids=["replicad;", "b"])], commit_size=0)
    assert opened.restart().load().greatest_id == "replicad;"


def test_tiles_are_stored_unchanged(store: Store, log: LogMaker) -> None:
    appends = [log.append(count, payload_bytes=4096) for count in (255, 2, 600, 1, 300)]  # large, for level 0
    store.append(appends[:2], commit_size=0)
    for append in appends[2:]:
        store.append([append], commit_size=0)
    newest = {(tile.level, tile.index): tile.hashes for append in appends for tile in append.tiles}
    assert set(newest) == {(0, 0), (0, 1), (0, 2), (0, 3), (1, 0)}
    for (level, index), hashes in newest.items():
        assert tile_in(store, level, index) == hashes
    assert tile_in(store, 0, 4) is None
    assert tile_in(store, 1, 1) is None
    assert tile_in(store, 2, 0) is None


@pytest.mark.extended
def test_the_root_at_every_size_matches_the_historical_root(store: Store, log: LogMaker) -> None:
    roots = {0: EMPTY_ROOT}
    for count in (1, 1, 253, 1, 1, 255, 100, 300, 1):
        append = log.append(count)
        store.append([append], commit_size=0)
        roots[append.batch.end] = append.batch.root
    for size, root in roots.items():
        assert store.root_at(size) == root
    naive = Tree()
    for batch in everything(store):
        for leaf in _leaf_hashes(batch):
            naive.append([leaf])
            assert store.root_at(naive.size) == naive.root()
    with pytest.raises(InvariantError):
        store.root_at(log.size + 1)


@pytest.mark.extended
def test_threads_read_while_one_writes_and_see_whole_batches_only(store: Store, log: LogMaker) -> None:
    store.append([log.append(3)], commit_size=0)

    def read_on(_: int) -> int:
        seen = 0
        for _ in range(40):
            batches = store.read(0, max_bytes=EVERYTHING)
            assert [batch.first_offset for batch in batches] == [0, *(batch.end for batch in batches[:-1])]
            size = batches[-1].end
            assert size >= seen
            assert store.root_at(size) == batches[-1].root
            seen = size
        return seen

    with ThreadPoolExecutor(4) as pool:
        reads = [pool.submit(read_on, number) for number in range(4)]
        for _ in range(60):
            store.append([log.append(5)], commit_size=0)
        assert all(read.result() >= 3 for read in reads)
    assert store.load().tree.root() == log.tree.root()


def test_the_last_epoch_record_is_known_also_after_a_truncation(opened: Opened) -> None:
    log = LogBuilder("n1")
    log.add_epoch(1, lists=None)
    log.add(300)
    log.add_epoch(2, lists=EpochLists(("n1", "n2")))
    log.add(2)
    opened.store.append(log.appends, commit_size=0)
    payload = b'{"voters":["n1","n2"]}'
    assert opened.store.load().epoch_record == EpochRecord(301, payload)
    opened.store.truncate(302)
    assert opened.store.load().epoch_record == opened.restart().load().epoch_record == EpochRecord(301, payload)
    opened.store.truncate(301)
    assert opened.store.load().epoch_record == opened.restart().load().epoch_record == EpochRecord(0, b"")
    opened.store.truncate(0)
    assert opened.store.load().epoch_record is None


def test_a_last_epoch_without_an_epoch_record_is_reported(store: Store) -> None:
    log = LogBuilder("n1")
    log.add_epoch(1)
    log.epoch = 2
    log.add(1)
    store.append(log.appends, commit_size=0)
    assert store.load().epoch_record is None


# --- truncating -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("counts", "dropped"),
    [
        pytest.param(counts, dropped, marks=[pytest.mark.slow] if sum(counts + dropped) > 65557 else [])
        for counts in [(1,), (3, 2), (256,), (255, 1), (300, 300), (65530, 6, 20), (65536, 70000)]
        for dropped in [(1,), (255, 1, 1), (300, 66000)]
    ],
)
@pytest.mark.extended
def test_truncation_leaves_no_trace_of_the_removed_records(
    opened: Opened, counts: tuple[int, ...], dropped: tuple[int, ...]
) -> None:
    log, twin = LogMaker(), LogMaker()
    kept = log.appends(*counts)
    twin.appends(*counts)
    opened.store.append(kept, commit_size=log.size)
    size, tree = log.size, log.tree.copy()
    # Tiles of level 0 are stored only for large records.
    after = [log.append(count, payload_bytes=4096 if count <= 300 else 20) for count in dropped]
    opened.store.append(after, commit_size=0)

    left = opened.store.truncate(size)

    assert left.root() == tree.root()
    assert left.size == size
    assert everything(opened.store) == batches_of(kept)
    gone = [message_id for append in after for message_id in (append.ids[0], append.ids[-1])]
    assert opened.store.find_ids(gone) == {}
    assert tile_in(opened.store, 0, size // 256) is None
    state = opened.restart().load()
    assert (state.size, state.commit_size, state.tree.root()) == (size, size, tree.root())
    assert state.greatest_id == after[-1].ids[-1], "an upper bound, which never falls"
    _same_from_here(opened, twin)


def _same_from_here(opened: Opened, twin: LogMaker) -> None:
    """Check that the dropped ids can be reused, the tiles are correct, and the store restarts."""
    first = twin.size
    twin.epoch = 2
    again = [twin.append(count, payload_bytes=4096) for count in (1, 300, 5)]
    opened.store.append(again, commit_size=0)
    assert opened.store.read(first, max_bytes=EVERYTHING) == batches_of(again)
    for tile in {(t.level, t.index): t for append in again for t in append.tiles}.values():
        assert tile_in(opened.store, tile.level, tile.index) == tile.hashes
    state = opened.restart().load()
    assert (state.last_epoch, state.tree.root()) == (2, twin.tree.root())
    assert opened.store.root_at(first + 1) == again[0].batch.root


def test_a_log_can_be_truncated_to_nothing(opened: Opened, log: LogMaker) -> None:
    opened.store.append([log.append(300, payload_bytes=4096), log.append()], commit_size=0)
    assert opened.store.truncate(0).root() == EMPTY_ROOT
    state = opened.restart().load()
    assert (state.size, state.last_epoch, state.greatest_id) == (0, 0, "id-000000300")
    assert everything(opened.store) == []
    assert tile_in(opened.store, 0, 0) is None
    assert tile_in(opened.store, 1, 0) is None


def test_a_truncation_at_the_end_changes_nothing(store: Store, log: LogMaker) -> None:
    appends = log.appends(3, 300)
    store.append(appends, commit_size=0)
    assert store.truncate(303).root() == log.tree.root()
    assert unchanged(store, log, appends)


@pytest.mark.parametrize("size", [2, 4, 6, 10, -1])
def test_truncation_below_the_commit_size_within_a_batch_or_beyond_is_rejected(
    store: Store, log: LogMaker, size: int
) -> None:
    appends = log.appends(3, 2, 4)
    store.append(appends, commit_size=5)
    with pytest.raises(InvariantError):
        store.truncate(size)
    assert unchanged(store, log, appends)


def _leaf_hashes(source: Append | Batch) -> list[bytes]:
    batch = source.batch if isinstance(source, Append) else source
    return leaf_hashes(decode_records(batch.body).leaves)


def test_stored_records_distinguish_an_encrypted_retry_from_a_conflict(opened: Opened) -> None:
    log = LogBuilder(NODE, cluster=CLUSTER)
    ids = ("a", "b", "c")
    tags = [{"replicad:encrypted": "fernet:" + letter * 43} for letter in ids]
    first = messages(*ids, payloads=[b"cipher 1"] * 3, headers=tags)
    opened.store.append([log.add_messages(first, author="alice")], commit_size=0)
    store = opened.restart()
    state = store.load()

    def answer(author: str) -> list[Effect]:
        posts = Posts(next_offset=3, recent_ids=10, greatest_id=state.greatest_id, waiting_frames=10)
        retry = messages(*ids, payloads=[b"cipher 2"] * 3, headers=[tags[0], tags[0], tags[2]])
        [asked] = posts.submit(Submit(1, retry, author, 1, 1e9), stored_size=3)
        assert isinstance(asked, FindIds)
        [wanted] = posts.ids_found(1, store.find_ids(asked.ids), stored_size=3)
        assert isinstance(wanted, ReadContent)
        contents = read_contents(store, wanted.offsets)
        return posts.content_read(1, contents, stored_size=3) + posts.reached([3])

    assert show_all(answer("alice")) == [
        "answer #1: [0]@0 duplicate, [2]@2 duplicate, [1] ID_CONFLICT applied=no @1, on 1"
    ]
    assert show_all(answer("bob")) == [
        "answer #1: [0] ID_CONFLICT applied=no @0, [1] ID_CONFLICT applied=no @1, [2] ID_CONFLICT applied=no @2"
    ]
