"""Test that a flipped bit anywhere in log.db yields either a correct result or an error followed by a repair.

The log is small, but so are its pages, buckets and spans, so most tables have interior pages. The in-memory store
provides the expected results. Repairs use the real node code; only the peer is faked.
"""

from __future__ import annotations

import itertools
import random
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

import pytest

from replicad.config.live import LiveConfig
from replicad.errors import CorruptionError, DataDirectoryError, OffsetExpired, PromiseLostError, StorageError
from replicad.log.base import RETENTION_PREFIX, Base, RetentionRecord, retention_record_id
from replicad.log.batch import Append, Batch
from replicad.log.body import decode_records
from replicad.log.limits import MAX_INT64
from replicad.log.record import epoch_record_id
from replicad.log.state import NO_STAMPS, Stamps
from replicad.log.tree import edge_of, inclusion_proof
from replicad.process.logger import get_logger
from replicad.server.node.corruption import KnownCorruption
from replicad.server.node.rebuild import rebuild
from replicad.server.node.repair import repair_and_load
from replicad.server.node.scrub import Scrubber
from replicad.storage.sqlite import SqliteStore, database, times
from replicad.storage.sqlite.ids import schedule
from replicad.storage.store import Store
from tests.support.memory_store import MemoryStore
from tests.support.storage_log import CLUSTER, NODE, KeyPair, LogMaker
from tests.unit.storage.sqlite_file import FileMap

BEGIN = 230
FIRST_MS = LogMaker().time_ms
CONSUMERS = [f"replicad:position:{name}:" for name in "abc"]
KEYRING = KeyPair().keyring
STAMPS = Stamps(own=5, heard={"node-2": 6}, excused={"node-2": 1})
LOGGER = get_logger("test")
ERRORS = (StorageError, DataDirectoryError)
#: Without these, nobody knows whose log it is and what the node has promised. It then needs an empty directory.
VITAL = {"file", "schema", "meta", "state"}


def mixed_appends(log: LogMaker, numbers: range) -> list[Append]:
    """Return batches that each have a consumer's position, a source's event and some records with random ids."""
    rng = random.Random(numbers.start)
    appends = []
    for number in numbers:
        ids = [f"{CONSUMERS[number % 3]}{number:020}", f"key-{number % 2}~{rng.randbytes(12).hex()}"]
        ids += [rng.randbytes(4).hex() for _ in range(rng.randrange(13))]
        appends.append(log.append(ids=ids, payload_bytes=2))
    return appends


def committed_appends(log: LogMaker) -> list[Append]:
    appends = [log.append(ids=[epoch_record_id(1)], payload_bytes=0), log.append(BEGIN - 1)]
    appends.append(log.append(ids=["the-greatest-id", retention_record_id(BEGIN)]))
    appends.append(log.append(23))
    appends.append(log.append(payload_bytes=4200))  # it fills a tile of level 0, which is stored for large records
    appends += mixed_appends(log, range(14))
    log.epoch = 2
    log.time_ms -= 10  # the clock is set back
    appends.append(log.append(ids=[epoch_record_id(2)], payload_bytes=0))
    return appends + mixed_appends(log, range(14, 24))


class Flip(NamedTuple):
    table: str
    part: str
    position: int
    bit: int
    while_open: bool
    then_write: bool  # before the repair


class Original:
    """The intact file. A truncation removes its ``uncommitted`` batches, and the ``later`` ones take their place.

    ``models`` and ``answers`` are by the log's size, which differs in each of these three stages.
    """

    def __init__(self, data_dir: Path) -> None:
        log = LogMaker()
        self.committed = committed_appends(log)
        committed_tree = log.tree.copy()
        self.uncommitted = mixed_appends(log, range(24, 34))
        log.rewind(committed_tree)
        self.later = [*mixed_appends(log, range(34, 38)), log.append(100, payload_bytes=2)]
        self.appends = [*self.committed, *self.uncommitted, *self.later]
        self.models = {}
        self.answers = {}
        for appends in (self.uncommitted, [], self.later):
            model = MemoryStore(decode_records)
            self._fill(model, appends)
            size = model.load().size
            self.models[size] = model
            self.answers[size] = {name: ask() for name, ask in self.questions(model, size)}
        with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:
            self._fill(store, self.uncommitted)
            store.sweep()  # frees some pages, and leaves other dropped rows
        self.data = (data_dir / "log.db").read_bytes()
        self.parts = FileMap(data_dir / "log.db").parts

    def _fill(self, store: Store, uncommitted: list[Append]) -> None:
        store.set_promise(2, NODE)
        store.set_stamps(STAMPS)
        for append in self.committed:
            store.append([append], commit_size=append.batch.end)
        for append in uncommitted:
            store.append([append], commit_size=0)
        edge = store.with_tree(BEGIN, lambda hashes: edge_of(hashes, BEGIN))
        store.drop(Base(RetentionRecord(BEGIN, 1, 0, b""), tuple(edge)))

    def questions(self, store: Store, size: int) -> Iterator[tuple[str, Callable[[], object]]]:
        """Yield calls of all reading methods. Most need only a part of the log, so that an error hides little."""
        yield "load", partial(loaded, store)
        yield "base", lambda: (store.begin, store.base())
        yield "stamps", lambda: store.stamps() in (STAMPS, NO_STAMPS)  # any others could cause a false alarm
        yield "a dropped record", partial(is_expired, store, BEGIN - 1)
        for start in range(BEGIN, size + 60, 60):
            offsets = range(start, min(start + 60, size))
            yield f"read {start}", partial(read_all, store, start, until_offset=start + 60)
            yield f"blocks {start}", partial(ids_in_blocks, store, range(start, start + 60))
            yield f"records {start}", partial(list, store.records(offsets[::25]))
        for append in self.appends[2:]:
            yield f"find_batch {append.batch.end}", partial(store.find_batch, append.batch.end - 1)
        for first in range(0, len(self.appends), 8):
            ids = [record_id for append in self.appends[first : first + 8] for record_id in append.ids]
            yield f"find_ids {first}", partial(store.find_ids, ids)
        for key in ("key-0", "key-1"):
            yield f"offsets_with_key {key}", partial(store.offsets_with_key, key, limit=100)
        for since_ms in range(FIRST_MS, FIRST_MS + 32, 8):
            yield f"read since {since_ms}", partial(read_all, store, BEGIN, since_ms=since_ms, until_ms=since_ms + 2)
        for below in (BEGIN + 10, 300, 400, size):
            yield f"root_at {below}", partial(store.root_at, below)
            for prefix in (*CONSUMERS, RETENTION_PREFIX):
                yield f"last_id {prefix} {below}", partial(store.last_id, prefix, prefix + "~", size=below)
        yield "with_tree", partial(store.with_tree, BEGIN, lambda hashes: inclusion_proof(hashes, BEGIN, size))

    def flips(self, seed: int, count: int) -> Iterator[Flip]:
        """Yield flips in all parts by turns: a random position of the file would nearly always be in a value."""
        rng = random.Random(seed)
        parts = rng.sample(sorted(self.parts), len(self.parts))
        for table, part in itertools.islice(itertools.cycle(parts), count):
            position = rng.choice(self.parts[table, part])
            yield Flip(table, part, position, rng.randrange(8), rng.random() < 0.5, rng.random() < 0.5)


def loaded(store: Store) -> object:
    state = store.load()
    erasure_offsets = state.erasure_offsets or ()  # they may be reported as unknown, but must not be wrong
    return replace(state, tree=cast(Any, state.tree.root()), erasure_offsets=erasure_offsets)


def is_expired(store: Store, offset: int) -> bool:
    try:
        store.find_batch(offset)
    except OffsetExpired:
        return True
    return False


def read_all(store: Store, offset: int, **bounds: int) -> list[Batch]:
    """Read until the answer is empty: a read may end before damage, and then the next one must fail."""
    batches = []
    while more := store.read(offset, max_bytes=MAX_INT64, **bounds):
        batches += more
        offset = more[-1].end
    return batches


def ids_in_blocks(store: Store, offsets: range) -> list[bytes]:
    ids: list[bytes] = []
    while blocks := store.blocks([offsets[len(ids) :]], max_bytes=MAX_INT64):
        ids += [record_id for block in blocks for record_id in block.ids()]
    return ids


async def at_once(call: Callable[[], Any]) -> Any:
    return call()


class Trial:
    """The life of a node with one flipped bit."""

    def __init__(self, original: Original, data_dir: Path, flip: Flip) -> None:
        self._original = original
        self._data_dir = data_dir
        self._flip = flip
        self._size = original.uncommitted[-1].batch.end
        self._damage = KnownCorruption(log=LOGGER, changed=lambda: None)
        self._config: Any = SimpleNamespace(
            cluster=CLUSTER,
            node=NODE,
            data_dir=data_dir,
            nodes=[SimpleNamespace(name="node-2")],
            limits=SimpleNamespace(scrub_rate=float("inf")),
        )

    @property
    def _model(self) -> MemoryStore:
        return self._original.models[self._size]

    async def run(self) -> str:
        """Check all results before and after the repair, and return the kind of repair needed."""
        shutil.rmtree(self._data_dir, ignore_errors=True)
        self._data_dir.mkdir(mode=0o700)
        (self._data_dir / "log.db").write_bytes(self._original.data)
        if not self._flip.while_open:
            self._flip_the_bit()
        with suppress(*ERRORS), closing(self._open()) as store:
            if repair := await self._serve(store):
                return repair
        try:
            await rebuild(self._config, keyring=KEYRING, fetch=self._fetch, base_of=self._base_of)
        except (PromiseLostError, DataDirectoryError):
            may_overwrite_any_page = self._flip.part in ("child pointer", "overflow pointer")
            assert self._flip.table in VITAL or may_overwrite_any_page
            return "empty directory"
        with closing(self._open()) as store:
            assert self._answers_all(store)
        return "rebuild"

    async def _serve(self, store: SqliteStore) -> str:
        """Return the repair that lets the running node serve all requests, or "" if there is none."""
        if self._flip.while_open:
            self._flip_the_bit()
            # Cached pages would hide the damage.
            store._writer.connection.execute("PRAGMA shrink_memory")
            store._close_idle()
        is_well = self._answers_all(store)
        if not self._flip.while_open:
            load = partial(at_once, store.load)
            await repair_and_load(store, load, config=self._config, keyring=KEYRING, fetch=self._fetch, journal=LOGGER)
        if self._flip.then_write:
            self._write(store)
            is_well = self._answers_all(store)
        if is_well and not self._flip.then_write:
            return "none"
        await self._scrub(store)
        return "scrub" if self._answers_all(store) else ""

    def _open(self) -> SqliteStore:
        return SqliteStore(self._data_dir, cluster=CLUSTER, node=NODE)

    def _flip_the_bit(self) -> None:
        with (self._data_dir / "log.db").open("r+b") as file:
            file.seek(self._flip.position)
            file.write(bytes([self._original.data[self._flip.position] ^ 1 << self._flip.bit]))

    def _answers_all(self, store: SqliteStore) -> bool:
        """Check that no answer is wrong, and return whether none is an error."""
        has_failed = False
        for name, ask in self._original.questions(store, self._size):
            try:
                answer = ask()
            except CorruptionError as exc:
                self._damage.found(exc)
                has_failed = True
            else:
                assert answer == self._original.answers[self._size][name], name
        return not has_failed

    def _write(self, store: SqliteStore) -> None:
        """Store the stamps, truncate, append so much that each bucket has a turn, and sweep."""
        store.set_stamps(STAMPS)
        self._size = store.truncate(self._original.committed[-1].batch.end).size
        self._answers_all(store)
        store.append(self._original.later, commit_size=0)
        self._size = self._original.later[-1].batch.end
        with suppress(CorruptionError):
            assert not all(store.sweep() for _ in range(20)), "the sweep does not end"
            store.sweep_ids("")

    async def _scrub(self, store: SqliteStore) -> None:
        runtime: Any = SimpleNamespace(
            disk=SimpleNamespace(read=at_once, repaired=at_once),
            visible_size=lambda _: at_once(lambda: self._size),
            machine=SimpleNamespace(log=SimpleNamespace(known_root=self._model.root_at)),
        )
        scrubber = Scrubber(LiveConfig(self._config), runtime, store, self._damage, fetch=self._fetch, log=LOGGER)
        await scrubber._repair_all()
        await scrubber._run_and_record_corruption(scrubber._scrub())
        await scrubber._repair_all()

    async def _fetch(self, _node: str, start: int, end: int, _log_id: int = 0) -> list[Batch]:
        return self._model.read(start, max_bytes=MAX_INT64, until_offset=end)

    async def _base_of(self, _node: str, _log_id: int) -> Any:
        return SimpleNamespace(base=self._model.base(), batch=self._model.read(BEGIN, max_bytes=1)[0])


def make_small(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(schedule, "SCHEDULE", schedule.Schedule(buckets=32, generation_rounds=2))
    patch.setattr(times, "WIDTHS", (8, 32, 128))
    patch.setattr(database, "PAGE_BYTES", 512)
    patch.setattr(database, "WAL_BYTES", 0)  # or each start would write 16 MiB
    patch.setattr("secrets.token_urlsafe", lambda _: "the same file in each run")
    patch.setattr("replicad.server.node.repairer.keyring_of", lambda *_: KEYRING)


@pytest.fixture
def original(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Original:
    make_small(monkeypatch)
    return Original(tmp_path / "original")


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 100))])
@pytest.mark.extended
async def test_bit_flip_yields_correct_result_or_error_and_repair(
    original: Original, tmp_path: Path, seed: int
) -> None:
    with_interior_pages = {table for table, part in original.parts if part == "child pointer"}
    assert with_interior_pages >= {"batches", "blocks", "id_buckets", "ids", "ids_copy", "times"}
    assert ("file", "freelist") in original.parts
    for flip in original.flips(seed, 50):
        print(flip)
        await Trial(original, tmp_path / "data", flip).run()


@pytest.mark.parametrize(
    ("table", "value"),
    [("state", b"the-greatest-id"), ("ids", b"00033"), ("ids_copy", b"00033"), ("batches", b"node-1"), ("tiles", b"")],
)
@pytest.mark.extended
async def test_a_running_node_repairs_a_flipped_value_without_a_rebuild(
    original: Original, tmp_path: Path, table: str, value: bytes
) -> None:
    position = next(at for at in reversed(original.parts[table, "value"]) if original.data.startswith(value, at))
    flip = Flip(table, "value", position, bit=0, while_open=True, then_write=False)
    assert await Trial(original, tmp_path / "data", flip).run() == "scrub"


@pytest.mark.parametrize(
    ("table", "part", "index", "bit"), [("id_buckets", "interior key", 7, 4), ("batches", "cell pointer", 101, 1)]
)
@pytest.mark.extended
async def test_rows_that_corruption_hides_from_a_truncation_do_not_come_back(
    original: Original, tmp_path: Path, *, table: str, part: str, index: int, bit: int
) -> None:
    flip = Flip(table, part, original.parts[table, part][index], bit, while_open=True, then_write=True)
    assert await Trial(original, tmp_path / "data", flip).run() == "rebuild"


async def test_no_repair_writes_through_a_pointer_between_the_tables_of_ids(original: Original, tmp_path: Path) -> None:
    position = original.parts["ids_copy", "child pointer"][3]
    flip = Flip("ids_copy", "child pointer", position, bit=5, while_open=True, then_write=False)
    assert await Trial(original, tmp_path / "data", flip).run() == "rebuild"
