"""Tests for record expiry, and for logs with a nonzero start offset in both stores, in backups and under corruption."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest

from replicad.errors import CorruptionError, InvariantError, OffsetExpired, PeerError, Unavailable
from replicad.log.base import Base, RetentionRecord, check_base, parse_retention_record, retention_record_id
from replicad.log.body import decode_records
from replicad.log.limits import MAX_INT64
from replicad.log.state import EpochRecord, Membership
from replicad.log.tree import consistency_proof, inclusion_proof, is_consistent, is_included
from replicad.log.voters import EpochLists
from replicad.server.services.retention import expiry as retention
from replicad.server.services.retention.expiry import Mark
from replicad.storage.backup import back_up
from replicad.storage.signatures import epoch_boundary_batches, last_signed
from replicad.storage.sqlite import SqliteStore
from replicad.storage.sqlite.sweep import STEP_BYTES
from replicad.storage.store import Store
from replicad.storage.trust_anchors import TrustAnchors
from replicad.storage.verify import VerificationReport, verify_directory
from tests.support.builders import CLUSTER, WALL_MS, LogBuilder, keyring, messages, node_key
from tests.support.memory_store import MemoryStore
from tests.support.storage_log import duplicates_in, scrub_until
from tests.support.stored_blocks import execute, stored_bytes

LISTS = EpochLists(("n1", "n2", "n3"), (), (), "a" * 16)


def open_store(data_dir: Path) -> SqliteStore:
    store = SqliteStore(data_dir, cluster=CLUSTER, node="n1")
    store.set_promise(9, "n1", Membership(1))
    return store


@pytest.fixture(params=["sqlite", "memory"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Store]:
    with closing(open_store(tmp_path / "data") if request.param == "sqlite" else MemoryStore(decode_records)) as made:
        yield made


def log_of(*counts: int) -> LogBuilder:
    """Return a log with the record of its epoch, and batches of these sizes."""
    (log := LogBuilder()).add_epoch(1, lists=LISTS)
    for count in counts:
        log.add(count)
    return log


def catch_up(store: Store, log: LogBuilder) -> None:
    size = store.load().size
    store.append([each for each in log.appends if each.batch.first_offset >= size], commit_size=log.size)


def retain(store: Store, log: LogBuilder, allowed: int) -> Base:
    """Commit the retention record for ``allowed`` and return its log base."""
    catch_up(store, log)
    record = retention.next_retain(store, allowed, size=log.size)
    assert record
    log.add_messages(record.message())
    catch_up(store, log)
    assert retention.base_to_drop(store, record.begin - 1, size=log.size) is None
    assert retention.base_to_drop(store, allowed, size=log.size - 1) is None, "it is not committed"
    base = retention.base_to_drop(store, allowed, size=log.size)
    assert base
    return base


def sweep(store: Store) -> None:
    after: str | None = ""
    while store.sweep():
        pass
    while after is not None:
        after = store.sweep_ids(after)


def verified(path: Path) -> VerificationReport:
    return verify_directory(path, cluster=CLUSTER, keyring=keyring())


def change(data_dir: Path, statement: str, *values: object) -> None:
    with closing(sqlite3.connect(data_dir / "log.db")) as database, database:
        assert database.execute(statement, values).rowcount


def check_is_as_whole(store: Store, log: LogBuilder, begin: int) -> None:
    """Check that records, roots and proofs from the start offset onward match the full log."""
    state, kept = store.load(), [each.batch for each in log.appends if each.batch.first_offset >= begin]
    size, root = log.size, log.tree.root()
    assert (state.begin, state.tree.root(), state.epoch_record) == (begin, root, EpochRecord(0, LISTS.encode()))
    assert store.read(begin, max_bytes=MAX_INT64) == kept
    for before, batch in pairwise(each.batch for each in log.appends if each.batch.end >= begin):
        leaf, at = decode_records(batch.body).leaves[0], batch.first_offset
        proof = store.with_tree(at, lambda hashes, at=at: inclusion_proof(hashes, at, size))  # type: ignore[misc]
        assert is_included(leaf, proof, index=at, size=size, root=root)
        proof = store.with_tree(at, lambda hashes, at=at: consistency_proof(hashes, at, size))  # type: ignore[misc]
        assert is_consistent(proof, old_size=at, old_root=before.root, size=size, root=root)
    assert store.find_ids(["replicad:epoch:1", f"m-{begin - 1:06}", f"m-{begin:06}"]) == {f"m-{begin:06}": begin}
    for read in (lambda: store.read(begin - 1, max_bytes=1), lambda: store.root_at(begin - 1)):
        with pytest.raises(OffsetExpired, match=f"the log starts at offset {begin}"):
            read()


#: Dropped batches, and kept ones: the begin is in the last tile, at the start of one, and in a full one.
SHAPES = [((5,), (3,)), ((255,), (2, 300)), ((300, 300), (1, 200, 400)), ((4000,) * 16 + (1600,), (7, 600))]


@pytest.mark.parametrize(("dropped", "kept"), SHAPES[:3])
def test_reads_ignore_deleted_records_before_and_after_the_sweep(
    store: Store, dropped: tuple[int, ...], kept: tuple[int, ...]
) -> None:
    log, begin = log_of(*dropped, *kept), 1 + sum(dropped)
    store.drop(retain(store, log, begin + kept[0] - 1))
    check_is_as_whole(store, log, begin)
    sweep(store)
    log.add(256)
    catch_up(store, log)
    check_is_as_whole(store, log, begin)


@pytest.mark.parametrize(("dropped", "kept"), [*SHAPES[:3], pytest.param(*SHAPES[3], marks=pytest.mark.slow)])
@pytest.mark.extended
def test_outdated_node_installs_log_base_and_verifies_with_retention_record(
    tmp_path: Path, dropped: tuple[int, ...], kept: tuple[int, ...]
) -> None:
    log, begin = log_of(*dropped, *kept), 1 + sum(dropped)
    base, first = retain(MemoryStore(decode_records), log, begin), log.appends[1 + len(dropped)]
    with closing(open_store(data := tmp_path / "data")) as store:
        store.append(log.appends[: len(dropped)], commit_size=1)
        store.install(base, check_base(base, first.batch, cluster=CLUSTER, keyring=keyring())[0])
        assert store.load().commit_size == first.batch.end
        with pytest.raises(InvariantError):
            store.install(base, first)
    assert "without a matching retention record" in str(verified(data).fault)
    with pytest.raises(Unavailable, match="has not caught up"):
        back_up(data, tmp_path / "early.backup", cluster=CLUSTER, keyring=keyring())
    for work in (lambda store: catch_up(store, log), sweep):
        with closing(open_store(data)) as store:
            work(store)
            check_is_as_whole(store, log, begin)
            step = scrub_until(store, base.tree(), until=log.size)
            assert (step.fault, step.tree.size, store.gap_at(begin).start) == (None, log.size, begin)
        assert verified(data).fault is None
    made = back_up(data, backup := tmp_path / "log.backup", cluster=CLUSTER, keyring=keyring())
    report = verified(backup)
    assert (made.begin, report.fault, report.begin, report.root) == (begin, None, begin, log.tree.root())
    assert min(batch.first_offset for batch, _ in epoch_boundary_batches(backup, cluster=CLUSTER)) == begin
    assert last_signed(data, cluster=CLUSTER, node="n1", keys=[key := node_key("n1", 2)]) == {key.key_id: begin}


def test_wrong_edge_or_epoch_is_rejected() -> None:
    log = log_of(5, 3)
    base, first = retain(MemoryStore(decode_records), log, 6), log.appends[2].batch
    for wrong in (base._replace(edge=(bytes(6 * 32),)), base._replace(retain=base.retain._replace(epoch=2))):
        with pytest.raises(PeerError):
            check_base(wrong, first, cluster=CLUSTER, keyring=keyring())
    assert parse_retention_record(base.retain.encode()) == RetentionRecord(6, 1, 0, LISTS.encode())


@pytest.mark.parametrize(("begin", "duplicates"), [(1, [6, 7]), (3, [7]), (4, [])])
def test_id_can_be_used_again_only_after_a_retention_record_above_it(
    tmp_path: Path, begin: int, duplicates: list[int]
) -> None:
    log = log_of(2, 2)
    log.add_messages(RetentionRecord(begin, 1, 0, LISTS.encode()).message())
    log.add_messages(messages("m-000001", "m-000003"))
    with closing(open_store(tmp_path / "data")) as store:
        catch_up(store, log)
        assert sorted(duplicate.offset for duplicate in duplicates_in(store)) == duplicates


def test_the_newer_record_of_an_id_is_found(store: Store) -> None:
    log = log_of(2, 2)
    catch_up(store, log)
    record = log.add_messages(RetentionRecord(3, 1, 0, LISTS.encode()).message())
    again = log.add_messages(messages("m-000001"))
    store.append([record, again], commit_size=0)  # this node drops nothing
    assert store.find_ids(["m-000001", "m-000002"]) == {"m-000001": 6, "m-000002": 2}
    assert store.truncate(1 + 2 + 2).size == 5


def log_with_a_reserved_id_twice() -> LogBuilder:
    """Return a log with replicad:a at offsets 1 and 6, replicad:b at 2, and a retention record for offset 3."""
    log = log_of()
    log.add_messages(messages("replicad:a", "replicad:b"))
    log.add(2)
    log.add_messages(RetentionRecord(3, 1, 0, LISTS.encode()).message())
    log.add_messages(messages("replicad:a"))
    return log


@pytest.mark.parametrize("tables", [("ids",), ("ids_copy",), ("ids", "ids_copy")])
@pytest.mark.parametrize("record_id", ["replicad:a", "replicad:b"])
@pytest.mark.parametrize("statement", ["DELETE FROM {}", 'UPDATE {} SET "offset" = 0'])
@pytest.mark.extended
def test_lost_reserved_id_below_a_retention_record_is_found_and_repaired(
    tmp_path: Path, statement: str, record_id: str, tables: tuple[str, ...]
) -> None:
    log = log_with_a_reserved_id_twice()
    with closing(open_store(data := tmp_path / "data")) as store:
        catch_up(store, log)
    for table in tables:
        change(data, statement.format(table) + " WHERE id = ?", record_id)
    assert verified(data).fault is not None
    with closing(open_store(data)) as store:
        fault = scrub_until(store, store.tree_at(0), until=log.size).fault
        assert fault is not None
        assert fault.append is not None
        store.replace(store.gap_at(fault.offset), [fault.append])
    assert verified(data).fault is None


def test_a_truncation_gives_a_reserved_id_back_to_its_older_record(tmp_path: Path) -> None:
    with closing(open_store(data := tmp_path / "data")) as store:
        store.append(log_with_a_reserved_id_twice().appends, commit_size=6)
        store.truncate(6)
        assert store.last_id("replicad:a", "replicad:b", size=6) == ("replicad:a", 1)
    assert verified(data).fault is None


def test_a_node_that_keeps_both_records_of_an_id_verifies_and_is_repaired(tmp_path: Path) -> None:
    log = log_of(2, 2)
    with closing(open_store(data := tmp_path / "data")) as store:
        retain(store, log, 3)
        log.add_messages(messages("m-000001"))
        catch_up(store, log)
        store.replace(store.gap_at(1), [log.appends[1]])
        assert store.find_ids(["m-000001"]) == {"m-000001": 6}
        assert scrub_until(store, store.tree_at(0), until=log.size).fault is None
    assert verified(data).fault is None


def test_a_log_that_was_cut_off_does_not_verify(tmp_path: Path) -> None:
    log = log_of(5, 3, 3)
    with closing(open_store(data := tmp_path / "data")) as store:
        allowed = retain(store, log, 6).retain
        store.drop(retention.base_for(store, allowed._replace(epoch_record=replace(LISTS, history="b" * 16).encode())))
    assert "without a matching retention record" in str(verified(data).fault)
    with closing(open_store(data)) as store:
        store.drop(retention.base_for(store, allowed._replace(begin=9)))
    assert "without a matching retention record" in str(verified(data).fault)


def test_start_offset_requires_checkpointed_retention_record(tmp_path: Path) -> None:
    """Whoever has one key can append it. With a policy alone, no key is needed."""
    pytest.importorskip("pyarrow", reason="the helpers for checkpoints need it")
    from tests.support.archives import checkpoint_of, trusting  # noqa: PLC0415

    log = log_of(5, 3, 3)
    before = checkpoint_of(log)
    with closing(open_store(data := tmp_path / "data")) as store:
        store.drop(retain(store, log, 6))
    # Only a checkpointed truncation excuses that the oldest checkpoint can no longer be compared.
    oldest = checkpoint_of(log_of(2))
    after = checkpoint_of(log)
    for kept, check in (
        ([before], "begin"),
        ([after], None),
        ([oldest], "expired"),
        ([oldest, before], "begin"),
        ([oldest, after], "truncated"),
    ):
        trust_anchors = TrustAnchors(trusting(), kept={str(checkpoint.size): checkpoint for checkpoint in kept})
        fault = verify_directory(data, cluster=CLUSTER, keyring=keyring(), trust_anchors=trust_anchors).fault
        assert (fault and fault.check) == check


def test_deleted_payloads_and_ids_leave_the_file_and_their_space_is_free(tmp_path: Path) -> None:
    log = log_of(600, 600, 3)
    with closing(open_store(data := tmp_path / "data")) as store:
        store.drop(retain(store, log, 1201))
        dropped = [row for (row,) in execute(data / "log.db", "SELECT data FROM blocks WHERE first_offset < 1201")]
        sweep(store)
        assert store.reusable_bytes > sum(map(len, dropped))
    content = stored_bytes(data)
    assert [offset for offset in range(1, 1204) if b"m-%06d" % offset in content] == [1201, 1202, 1203]
    # A compressed block in a free page would show no id, but it would show its salts.
    salts = b"".join(append.records.salts for append in log.appends)
    assert [offset for offset in range(1204) if salts[16 * offset :][:16] in content] == [1201, 1202, 1203]


def test_a_step_of_the_sweep_deletes_few_large_records(tmp_path: Path) -> None:
    """Deleted pages are overwritten through the WAL, so a larger step may not fit on a nearly full disk."""
    log = log_of(1)
    for number in range(8):
        log.add_messages(messages(f"large-{number}", payloads=[os.urandom(STEP_BYTES // 2)]))
    with closing(open_store(tmp_path / "data")) as store:
        store.drop(retain(store, log, log.size - 1))
        assert store.sweep()
        assert 0 < store.reusable_bytes < 2 * STEP_BYTES


def test_corrupt_metadata_deletes_nothing(tmp_path: Path) -> None:
    """nats-io/nats-server#7556 and #4410."""
    log = log_of(5, 3, 3)
    with closing(open_store(data := tmp_path / "data")) as store:
        base = retain(store, log, 6)
    for wrong in ((retention_record_id(9), log.size - 1), (retention_record_id(6), 7)):
        change(data, 'UPDATE ids SET id = ?, "offset" = ? WHERE id LIKE ?', *wrong, "replicad:retain:%")
        change(data, 'UPDATE ids_copy SET id = ?, "offset" = ? WHERE id LIKE ?', *wrong, "replicad:retain:%")
        with closing(open_store(data)) as store:
            with pytest.raises(CorruptionError):
                retention.base_to_drop(store, 9, size=log.size)
            assert not store.sweep()
    with closing(open_store(data)) as store:
        store.drop(base)
    content = (data / "log.db").read_bytes()
    at = content.index(b" eyJiZWdpbiI6")  # {"begin": in base64
    for place in range(at - 8, at + 400, 23):
        (data / "log.db").write_bytes(content[:place] + bytes([content[place] ^ 2]) + content[place + 1 :])
        with pytest.raises(CorruptionError, match="the log base"):
            open_store(data)
        assert "the log base" in str(verified(data).fault)


YEARS_MS = 10**11


@pytest.mark.parametrize(
    ("times", "marks", "expired"),
    [
        pytest.param([10, 20, 950, 960], [], 2, id="before the first mark, the times of batches count"),
        pytest.param([10, 20, 30, 40], [(950, 1)], 1, id="above it they do not"),
        pytest.param([-YEARS_MS] * 4, [(10, 1), (20, 3), (950, 4)], 3, id="marks decide"),
        pytest.param([950, 10, 20, 30], [], 0, id="no batch is older than an earlier one"),
        pytest.param([10, YEARS_MS, 20, 950], [], 3, id="a batch from the future holds nothing back"),
        pytest.param([10, 1005, 1006, 1007], [], 1, id="new batches of a clock that is ahead are not old"),
        pytest.param([950] * 4, [(10, 1), (950, 2), (-YEARS_MS, 4)], 1, id="no mark is older than an earlier one"),
        pytest.param([950] * 4, [(10, 1), (YEARS_MS, 2), (20, 3)], 3, id="a mark from the future is ignored"),
    ],
)
def test_which_records_have_expired(store: Store, times: list[int], marks: list[tuple[int, int]], expired: int) -> None:
    """The time is 1000, and records are kept for 100."""
    log = LogBuilder()
    for time_ms in times:
        log.time_ms = WALL_MS + time_ms - 1
        log.add()
    catch_up(store, log)
    own = [Mark(WALL_MS + time_ms, size) for time_ms, size in marks]
    assert retention.expired_size(store, own, now=Mark(WALL_MS + 1000, log.size), keep_ms=100) == expired


@pytest.mark.parametrize(
    ("marks", "kept"),
    [
        pytest.param([(1, 2), (2, 2), (3, 2), (4, 2)], [(1, 2), (4, 2)], id="an idle log keeps two marks"),
        pytest.param([(1, 2), (8, 2), (-9, 2), (-8, 4)], [(1, 2), (8, 2), (-9, 2), (-8, 4)], id="a clock falls behind"),
        pytest.param([(99, 2), (1, 2), (2, 2), (3, 2)], [(99, 2), (1, 2), (3, 2)], id="a clock was ahead"),
    ],
)
def test_which_marks_are_kept(marks: list[tuple[int, int]], kept: list[tuple[int, int]]) -> None:
    found: list[Mark] = []
    for each in marks:
        found = retention.with_mark(found, Mark(*each), begin=0)
    assert found == kept


def test_marks_count_only_for_their_own_log(tmp_path: Path) -> None:
    store, other, marks = MemoryStore(decode_records), MemoryStore(decode_records), [Mark(1, 2), Mark(2, 4)]
    catch_up(store, log_of(1, 2))
    catch_up(other, log_of(2, 1))
    retention.save_marks(tmp_path, store, marks)
    assert retention.load_marks(tmp_path, store, size=4) == marks
    assert retention.load_marks(tmp_path, store, size=2) == retention.load_marks(tmp_path, other, size=4) == []
    (tmp_path / "marks").write_text('{"marks": [[1')
    assert retention.load_marks(tmp_path, store, size=4) == []


def test_only_a_majority_decides() -> None:
    assert retention.majority_size({"a": 9, "b": 5, "c": 1}, "abc") == 5
    assert retention.majority_size({"a": 9, "b": 5, "x": 9}, "abcd") == 0
