"""Test that disk corruption is detected on read and that intact data stays readable."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from replicad.core.effects import ReadBatches, ReadRoot
from replicad.errors import CorruptionError, DataDirectoryError, InvariantError, PromiseLostError, RootMismatchError
from replicad.log.batch import Append, Batch, Tile
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring, TrustedKey
from replicad.log.limits import MAX_INT64
from replicad.log.tree import Tree
from replicad.server.node.reads import perform_read
from replicad.storage.bootstrap import mark_new_cluster
from replicad.storage.salvage import emptying, rebuilding
from replicad.storage.sqlite import SqliteStore
from replicad.storage.sqlite.batches import checksum_of
from replicad.storage.sqlite.tree import tile_row
from replicad.storage.store import Gap, ScrubStep
from replicad.storage.verify import verify_directory
from tests.support.storage_log import CLUSTER, NODE, LogMaker, scrub_until
from tests.support.stored_blocks import edit_record, execute, stored_block, stored_row, write_block

BATCHES, RECORDS = 6, 50
BAD = 2 * RECORDS  # where the third batch begins
EVERYTHING = 1 << 30


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    return tmp_path / "data"


def opened(data_dir: Path) -> SqliteStore:
    return SqliteStore(data_dir, cluster=CLUSTER, node=NODE)


def filled(data_dir: Path, *, commit_size: int = BATCHES * RECORDS) -> LogMaker:
    log = LogMaker()
    with closing(opened(data_dir)) as store:
        store.set_promise(1, NODE)
        store.append([log.append(RECORDS) for _ in range(BATCHES)], commit_size=commit_size)
    return log


def damage(data_dir: Path, statement: str, *values: object) -> None:
    execute(data_dir / "log.db", statement, *values)


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE state SET promised_epoch = promised_epoch + 4",
        "UPDATE state SET promised_to = 'node-3'",
        "UPDATE state SET commit_size = commit_size - 1",
        "UPDATE state SET log_id = 1",
        "UPDATE state SET partial = 0",
        "UPDATE state SET bootstrap = 1",
        "UPDATE state SET size = size - 1",
        "UPDATE state SET greatest_id = ''",
        "UPDATE state SET checksum = checksum + 1",
    ],
)
def test_a_corrupt_promise_is_not_used(data_dir: Path, statement: str) -> None:
    log = filled(data_dir, commit_size=BAD)
    with closing(opened(data_dir)) as store:
        store.set_commit_size(BAD + RECORDS)
        store.set_promise(7, "node-2")
        store.append([log.append(1)], commit_size=BAD + RECORDS + 1)
    with closing(opened(data_dir)) as store:
        state = store.load()
        assert (state.promised_epoch, state.promised_to, state.commit_size) == (7, "node-2", BAD + RECORDS + 1)
    damage(data_dir, statement)
    with pytest.raises(CorruptionError, match="this node's stored promise is corrupt"):
        opened(data_dir)
    with (
        pytest.raises(CorruptionError, match="with an empty data directory so that it replicates"),
        rebuilding(data_dir, cluster=CLUSTER, node=NODE),
    ):
        pass
    report = verify_directory(data_dir, cluster=CLUSTER, keyring=log.key.keyring)
    assert report.fault is not None
    assert (report.fault.offset, "checksum mismatch" in report.fault.reason) == (None, True)


@pytest.fixture(
    params=[
        "UPDATE batches SET time_ms = time_ms + 256 WHERE first_offset = ?",
        "UPDATE batches SET epoch = epoch + 1 WHERE first_offset = ?",
        "UPDATE batches SET count = count + 1 WHERE first_offset = ?",
        "UPDATE batches SET signer = 'n0de-1' WHERE first_offset = ?",
        "UPDATE batches SET signer = CAST(x'ee6f64652d31' AS TEXT) WHERE first_offset = ?",  # no UTF-8
        "UPDATE batches SET signature = zeroblob(64) WHERE first_offset = ?",
        "UPDATE batches SET signature = zeroblob(70000) WHERE first_offset = ?",  # a length beyond the data
        "UPDATE batches SET root = zeroblob(32) WHERE first_offset = ?",
        "UPDATE batches SET checksum = checksum + 1 WHERE first_offset = ?",
        "UPDATE batches SET first_offset = first_offset + 1 WHERE first_offset = ?",
        "DELETE FROM batches WHERE first_offset = ?",
    ],
    ids=[
        "time",
        "epoch",
        "count",
        "signer",
        "utf8",
        "signature",
        "length",
        "root",
        "checksum",
        "place",
        "gone",
    ],
)
def damaged(request: pytest.FixtureRequest, data_dir: Path) -> Iterator[SqliteStore]:
    """A store in which one of six batches is corrupt."""
    filled(data_dir)
    damage(data_dir, request.param, BAD)
    with closing(opened(data_dir)) as store:
        yield store


def test_a_corrupt_batch_is_never_returned(damaged: SqliteStore) -> None:
    with pytest.raises(CorruptionError) as caught:
        damaged.read(BAD, max_bytes=EVERYTHING)
    assert caught.value.offset == BAD
    with pytest.raises(CorruptionError) as caught:
        damaged.read(BAD + 7, max_bytes=1)
    assert caught.value.offset in (BAD, BAD + 7)


def test_intact_batches_around_the_corruption_are_readable(damaged: SqliteStore, data_dir: Path) -> None:
    before = damaged.read(0, max_bytes=EVERYTHING)
    assert [batch.first_offset for batch in before] == [0, RECORDS]
    after = damaged.read(BAD + RECORDS, max_bytes=EVERYTHING)
    assert [batch.first_offset for batch in after] == [RECORDS * number for number in range(3, BATCHES)]
    assert damaged.next_intact(BAD) == damaged.next_intact(BAD + 7) == BAD + RECORDS
    assert damaged.next_intact(BATCHES * RECORDS - 1) == BATCHES * RECORDS, "the end of the log"
    early = damaged.read(0, since_ms=0, until_ms=MAX_INT64, max_bytes=EVERYTHING, until_offset=BATCHES * RECORDS)
    assert [batch.first_offset for batch in early] == [0, RECORDS]


def test_verify_names_the_corrupt_batch(damaged: SqliteStore, data_dir: Path) -> None:
    damaged.close()
    report = verify_directory(data_dir, cluster=CLUSTER, keyring=LogMaker().key.keyring)
    assert report.fault is not None
    assert report.fault.offset is not None
    assert BAD <= report.fault.offset < BAD + RECORDS


@pytest.mark.parametrize("at", range(0, 4096, 256))
def test_any_flipped_payload_bit_is_detected(data_dir: Path, at: int) -> None:
    """The bit is flipped directly in the file, not through SQLite."""
    log = filled(data_dir)
    path = data_dir / "log.db"
    _, data = stored_row(path, BAD)
    content = bytearray(path.read_bytes())
    place = content.index(data[at % (len(data) - 64) :][:64])
    content[place] ^= 1 << (at // 256 % 8)
    path.write_bytes(content)
    with closing(opened(data_dir)) as store:
        with pytest.raises(CorruptionError):
            store.read(BAD, max_bytes=1)
        assert store.load().size == log.tree.size


def log_batches(data_dir: Path) -> list[Batch]:
    with closing(opened(data_dir)) as store:
        return store.read(0, max_bytes=EVERYTHING)


@pytest.mark.parametrize("version", ["1", "2", "3", "8"])
def test_another_schema_version_is_rejected_with_the_remedy(data_dir: Path, version: str) -> None:
    log = filled(data_dir)
    damage(data_dir, "UPDATE meta SET value = ? WHERE key = 'schema_version'", version)
    before = (data_dir / "log.db").read_bytes()
    with pytest.raises(DataDirectoryError, match=r"run the release that wrote the file.*one release at a time"):
        opened(data_dir)
    with pytest.raises(DataDirectoryError, match=r"run the release that wrote the file.*one release at a time"):
        verify_directory(data_dir, cluster=CLUSTER, keyring=log.key.keyring)
    assert (data_dir / "log.db").read_bytes() == before


# --- scrub and repair ---------------------------------------------------------------------------------------------


def scrub_all(store: SqliteStore, *, step: int = 2000) -> ScrubStep:
    """Run a full scrub in steps, up to the first fault."""
    return scrub_until(store, Tree(), until=BATCHES * RECORDS, max_bytes=step)


def verified_batches(log: LogMaker, store: SqliteStore, gap: Gap) -> list[Append]:
    """Return the verified batches that another node would send for the gap."""
    tree, epoch, appends = store.tree_at(gap.start), gap.last_epoch, []
    for append in LogMaker().appends(*[RECORDS] * BATCHES):
        if gap.start <= append.batch.first_offset < gap.end:
            checked, tree = check_batch(
                append.batch,
                tree=tree,
                last_epoch=epoch,
                cluster=CLUSTER,
                keyring=log.key.keyring,
            )
            appends.append(checked)
            epoch = append.batch.epoch
    return appends


def test_a_scrub_of_an_intact_log_finds_nothing(data_dir: Path) -> None:
    log = filled(data_dir)
    with closing(opened(data_dir)) as store:
        look = scrub_all(store)
    assert (look.fault, look.tree.root()) == (None, log.tree.root())


@pytest.mark.extended
def test_scrub_finds_corruption_and_a_copy_from_another_node_repairs_it(damaged: SqliteStore, data_dir: Path) -> None:
    look = scrub_all(damaged)
    assert look.fault is not None
    assert (look.fault.offset, look.fault.append, look.tree.size) == (BAD, None, BAD)
    gap = damaged.gap_at(look.fault.offset)
    assert (gap.start, gap.end) == (BAD, BAD + RECORDS)
    log = LogMaker()
    damaged.replace(gap, verified_batches(log, damaged, gap))
    assert scrub_all(damaged).fault is None
    damaged.close()
    report = verify_directory(data_dir, cluster=CLUSTER, keyring=log.key.keyring)
    assert (report.fault, report.records) == (None, BATCHES * RECORDS)


@pytest.mark.parametrize(
    "statement",
    [
        'UPDATE ids SET "offset" = "offset" + 1 WHERE "offset" = ?',
        'DELETE FROM ids WHERE "offset" = ?',
        "UPDATE ids SET id = 'odd-' || id WHERE \"offset\" = ?",
        "UPDATE tiles SET hashes = zeroblob(8192) WHERE level = 0 AND ? > 0",
        "UPDATE tiles SET hashes = zeroblob(32) WHERE level = 1 AND ? > 0",
        "DELETE FROM times WHERE ? > 0",
    ],
    ids=["place", "gone", "name", "tile", "upper tile", "times"],
)
@pytest.mark.extended
def test_derived_data_is_rebuilt_from_the_log(data_dir: Path, statement: str) -> None:
    log = LogMaker(prefix="replicad:test")  # the table ids has only reserved ids
    with closing(opened(data_dir)) as store:
        store.set_promise(1, NODE)
        appends = [log.append(RECORDS, payload_bytes=4096) for _ in range(BATCHES)]  # large, for a tile of level 0
        store.append(appends, commit_size=log.size)
    damage(data_dir, statement, BAD + 5)
    with closing(opened(data_dir)) as store:
        fault = scrub_all(store).fault
        assert fault is not None
        assert fault.append is not None
        batch = fault.append.batch
        store.replace(Gap(batch.first_offset, batch.end, 1, None), [fault.append])
        assert scrub_all(store).fault is None
    report = verify_directory(data_dir, cluster=CLUSTER, keyring=log.key.keyring)
    assert report.fault is None


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE blocks SET data = CAST(hex(data) AS BLOB) WHERE first_offset = 64",
        "UPDATE blocks SET data = x'' WHERE first_offset = 64",
        "UPDATE blocks SET data = (SELECT data FROM blocks WHERE first_offset = 0) WHERE first_offset = 64",
        "UPDATE blocks SET first_offset = 65 WHERE first_offset = 64",
        "DELETE FROM blocks WHERE first_offset = 64",
    ],
    ids=["data", "empty", "another", "place", "gone"],
)
def test_corrupt_block_costs_only_its_batches_and_is_repaired(data_dir: Path, statement: str) -> None:
    """The block has the offsets 64 to 127, which belong to the batches at 50 and 100."""
    log = filled(data_dir)
    batches = log_batches(data_dir)
    damage(data_dir, statement)
    with closing(opened(data_dir)) as store:
        for offset in (64, 127):
            with pytest.raises(CorruptionError):
                store.read(offset, max_bytes=1)
        assert store.read(0, max_bytes=EVERYTHING) == batches[:1]
        assert store.read(store.next_intact(64), max_bytes=EVERYTHING) == batches[3:]
        fault = scrub_all(store).fault
        assert fault is not None
        gap = store.gap_at(fault.offset)
        assert (gap.start, gap.end, fault.append) == (50, 150, None)
        store.replace(gap, verified_batches(log, store, gap))
        assert store.read(0, max_bytes=EVERYTHING) == batches
    assert verify_directory(data_dir, cluster=CLUSTER, keyring=log.key.keyring).fault is None


def test_a_scrub_finds_an_edit_with_a_valid_checksum_and_a_copy_repairs_it(data_dir: Path) -> None:
    log = filled(data_dir)
    edit_record(data_dir / "log.db", BAD + 7, payloads=b"forged")
    with closing(opened(data_dir)) as store:
        fault = scrub_all(store).fault
        assert fault is not None
        assert (fault.offset, fault.append) == (BAD, None)
        with pytest.raises(RootMismatchError):
            list(store.records([BAD + 7]))
        gap = store.gap_at(BAD)
        store.replace(gap, verified_batches(log, store, gap))
    assert verify_directory(data_dir, cluster=CLUSTER, keyring=log.key.keyring).fault is None


@pytest.mark.parametrize(
    "effect",
    [
        ReadBatches("n2", 1, BAD, BATCHES * RECORDS, EVERYTHING),
        ReadBatches("n2", 1, BAD + 2 * RECORDS, BATCHES * RECORDS, EVERYTHING),
        ReadRoot("n2", 1, BAD + 9),
        ReadRoot("n2", 1, BAD + 2 * RECORDS),
    ],
)
def test_read_for_another_node_names_an_edited_batch_which_is_rejected_until_its_repair(
    data_dir: Path, effect: ReadBatches | ReadRoot
) -> None:
    log = filled(data_dir)
    with closing(opened(data_dir)) as store:
        answer = perform_read(store, effect)
    edit_record(data_dir / "log.db", BAD + 7, payloads=b"forged")
    with closing(opened(data_dir)) as store:
        with pytest.raises(RootMismatchError) as raised:
            perform_read(store, effect)
        assert raised.value.offset == BAD
        with pytest.raises(RootMismatchError):
            list(store.records([BAD + 7]))
        assert store.verified_batches(0, max_bytes=EVERYTHING)[-1].end == BAD
        gap = store.gap_at(BAD)
        store.replace(gap, verified_batches(log, store, gap))
        assert perform_read(store, effect) == answer
        assert next(store.records([BAD + 7])).payload != b"forged"


def test_a_start_names_an_edited_batch_among_the_last_records(data_dir: Path) -> None:
    filled(data_dir)
    edit_record(data_dir / "log.db", BATCHES * RECORDS - 1, payloads=b"forged")
    with closing(opened(data_dir)) as store, pytest.raises(RootMismatchError) as raised:
        store.load()
    assert raised.value.offset == (BATCHES - 1) * RECORDS


def test_batches_after_a_corrupt_block_can_be_sent(data_dir: Path) -> None:
    filled(data_dir)
    damage(data_dir, "UPDATE blocks SET data = x'00' WHERE first_offset = 0")
    with closing(opened(data_dir)) as store:
        assert store.verified_batches(BAD, max_bytes=EVERYTHING) == store.read(BAD, max_bytes=EVERYTHING)


@pytest.mark.parametrize("column", ["time_ms", "epoch"])
def test_impossible_numbers_with_a_valid_checksum_count_as_corruption(data_dir: Path, column: str) -> None:
    filled(data_dir)
    batch = log_batches(data_dir)[BAD // RECORDS]
    batch = replace(batch, epoch=-1) if column == "epoch" else replace(batch, time_ms=-1)
    statement = "UPDATE batches SET epoch = ?, time_ms = ?, checksum = ? WHERE first_offset = ?"
    damage(data_dir, statement, batch.epoch, batch.time_ms, checksum_of(batch), BAD)
    with closing(opened(data_dir)) as store:
        fault = scrub_all(store).fault
        assert fault is not None
        assert (fault.offset, fault.append) == (BAD, None)
    with rebuilding(data_dir, cluster=CLUSTER, node=NODE) as (old, store):
        assert old.batch_at(BAD) is None
        store.append(LogMaker().appends(*[RECORDS] * BATCHES), commit_size=0)


def test_an_epoch_record_is_found_without_the_id_index(data_dir: Path) -> None:
    """A node that lost the voters named in its log would open without their quorum."""
    log = LogMaker()
    appends = log.appends(RECORDS, 1)
    log.epoch = 3
    appends += [log.append(ids=["replicad:epoch:3", "another"]), *log.appends(*[1] * 9)]
    with closing(opened(data_dir)) as store:
        store.set_promise(3, NODE)
        store.append(appends, commit_size=0)
    damage(data_dir, "DELETE FROM ids WHERE id = ?", "replicad:epoch:3")
    with closing(opened(data_dir)) as store:
        record = store.load().epoch_record
    assert record is not None
    assert record.offset == RECORDS + 1
    damage(data_dir, "UPDATE batches SET epoch = 1 WHERE first_offset = ?", RECORDS + 1)
    with closing(opened(data_dir)) as store, pytest.raises(CorruptionError, match="have a different epoch") as caught:
        store.load()
    assert caught.value.offset == RECORDS + 1


@pytest.mark.parametrize("count", [-(1 << 40), -1, 0, 1 << 40])
def test_corrupt_count_does_not_mislead_the_search_for_an_epoch_start(data_dir: Path, count: int) -> None:
    log = LogMaker()
    appends = log.appends(*[10] * 8)
    log.epoch = 3
    appends += [log.append(ids=["replicad:epoch:3"]), *log.appends(*[1] * 300)]
    with closing(opened(data_dir)) as store:
        store.set_promise(3, NODE)
        store.append(appends, commit_size=0)
    damage(data_dir, "UPDATE batches SET count = ? WHERE first_offset < 70", count)
    with closing(opened(data_dir)) as store:
        record = store.load().epoch_record
    assert record is not None
    assert record.offset == 80
    damage(data_dir, "UPDATE batches SET count = ? WHERE first_offset = 70", count)  # beside it
    with closing(opened(data_dir)) as store:
        if count > 0:  # the head still covers offset 79, whose record confirms its epoch
            assert store.load().epoch_record == record
        else:
            with pytest.raises(CorruptionError):
                store.load()


@pytest.mark.parametrize("epoch", [1, 7])
def test_a_corrupt_epoch_is_never_reported_as_the_last_epoch(data_dir: Path, epoch: int) -> None:
    """A later last epoch makes a log count as more recent, so the epoch must be the signed one."""
    log = LogMaker()
    appends = log.appends(RECORDS)
    log.epoch = 3
    appends += [log.append(ids=["replicad:epoch:3"]), *log.appends(*[RECORDS] * 4)]
    with closing(opened(data_dir)) as store:
        store.set_promise(3, NODE)
        store.append(appends, commit_size=log.size)
    last = appends[-1].batch.first_offset
    damage(data_dir, "UPDATE batches SET epoch = ? WHERE first_offset = ?", epoch, last)
    with closing(opened(data_dir)) as store:
        with pytest.raises(CorruptionError) as caught:
            store.load()
        assert caught.value.offset == last
        store.replace(store.gap_at(last), appends[-1:])
        state = store.load()
    assert (state.last_epoch, state.size) == (3, log.size)
    assert state.epoch_record is not None
    assert state.epoch_record.offset == RECORDS


def test_adjacent_corrupt_batches_form_one_gap(data_dir: Path) -> None:
    filled(data_dir)
    damage(data_dir, "UPDATE batches SET count = count + 9 WHERE first_offset IN (?, 150, 200)", BAD)
    with closing(opened(data_dir)) as store:
        for offset in (BAD, BAD + 60, 249):
            gap = store.gap_at(offset)
            assert (gap.start, gap.end, gap.last_epoch) == (BAD, 250, 1)
            assert gap.after is not None
            assert gap.after.first_offset == 250


def test_gaps_are_found_at_both_ends_of_the_log(data_dir: Path) -> None:
    filled(data_dir)
    damage(data_dir, "UPDATE batches SET time_ms = 1 WHERE first_offset IN (0, ?)", (BATCHES - 1) * RECORDS)
    with closing(opened(data_dir)) as store:
        assert (store.gap_at(3).start, store.gap_at(3).end) == (0, RECORDS)
        gap = store.gap_at(BATCHES * RECORDS - 1)
        assert (gap.start, gap.end, gap.after) == ((BATCHES - 1) * RECORDS, BATCHES * RECORDS, None)


@pytest.mark.slow
def test_the_tree_at_any_batch_is_restored_from_tiles(data_dir: Path) -> None:
    log = LogMaker()
    with closing(opened(data_dir)) as store:
        roots = {0: log.tree.root()}
        for count in (1, 255, 1, 300, 700, 66_000, 5):
            store.append([log.append(count)], commit_size=0)
            roots[log.tree.size] = log.tree.root()
        assert {size: store.tree_at(size).root() for size in roots} == roots
        for size in roots:  # and it can be grown
            step = scrub_until(store, store.tree_at(size), until=log.tree.size)
            assert (step.fault, step.tree.root()) == (None, log.tree.root())


def test_the_tree_after_a_missing_batch_is_restored_from_tiles(data_dir: Path) -> None:
    """A scrub continues after a gap that no node can fill."""
    filled(data_dir)
    with closing(opened(data_dir)) as store:
        root = store.tree_at(BAD + RECORDS).root()
    damage(data_dir, "DELETE FROM batches WHERE first_offset = ?", BAD)
    with closing(opened(data_dir)) as store:
        assert store.tree_at(BAD + RECORDS).root() == root


def test_corrupt_tiles_yield_no_tree(data_dir: Path) -> None:
    filled(data_dir)
    wrong = tile_row(Tile(1, 0, bytes(32)))
    damage(data_dir, "UPDATE tiles SET hashes = ?, checksum = ?", wrong.hashes, wrong.checksum)
    with closing(opened(data_dir)) as store, pytest.raises(CorruptionError, match="do not match the signed root"):
        store.tree_at(BATCHES * RECORDS)


def test_the_signed_root_decides_about_a_last_tile_with_a_wrong_checksum(data_dir: Path) -> None:
    log = filled(data_dir)
    damage(data_dir, "UPDATE tiles SET checksum = checksum + 1")
    with closing(opened(data_dir)) as store:
        assert store.load().tree.root() == log.tree.root()
        with pytest.raises(CorruptionError, match="is corrupt or missing"):
            store.tree_at(log.size - 1)  # no root was signed for this size
        fault = scrub_all(store).fault
        assert fault is not None
        assert fault.append is not None
        store.replace(Gap(log.size - RECORDS, log.size, 1, None), [fault.append])
        assert scrub_all(store).fault is None
        damage(data_dir, "UPDATE tiles SET hashes = zeroblob(32)")
        with pytest.raises(CorruptionError, match="is corrupt or missing"):
            store.load()


@pytest.mark.parametrize("step", [1, EVERYTHING])
@pytest.mark.parametrize("length", [1, 64])
@pytest.mark.parametrize("offset", [70, 100, 110, 299])
@pytest.mark.extended
def test_a_scrub_finds_a_forged_block_inside_another_and_a_copy_removes_it(
    data_dir: Path, offset: int, length: int, step: int
) -> None:
    log = filled(data_dir)
    file = data_dir / "log.db"
    write_block(file, stored_block(file, offset).cut(offset, offset + length))
    edit_record(file, offset, payloads=b"forged")
    with closing(opened(data_dir)) as store:
        fault = scrub_all(store, step=step).fault
        assert fault is not None
        gap = store.gap_at(fault.offset)
        store.replace(gap, verified_batches(log, store, gap))
    assert verify_directory(data_dir, cluster=CLUSTER, keyring=log.key.keyring).fault is None


def test_log_that_has_lost_its_batches_cannot_start_a_new_cluster(data_dir: Path) -> None:
    filled(data_dir)
    damage(data_dir, "DELETE FROM batches")
    with pytest.raises(DataDirectoryError, match="already belongs to cluster"):
        mark_new_cluster(data_dir, cluster=CLUSTER, node=NODE)


def test_a_repair_accepts_only_matching_batches(data_dir: Path) -> None:
    filled(data_dir)
    with closing(opened(data_dir)) as store:
        appends = verified_batches(LogMaker(), store, Gap(BAD, BAD + RECORDS, 1, None))
        with pytest.raises(InvariantError, match="do not fill"):
            store.replace(Gap(BAD, BAD + 2 * RECORDS, 1, None), appends)


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE batches SET time_ms = 1, root = zeroblob(32) WHERE first_offset = ?",
        "UPDATE batches SET time_ms = 1, signature = zeroblob(64) WHERE first_offset = ?",
    ],
    ids=["root", "signature"],
)
def test_an_uncommitted_batch_is_replaced_only_by_an_identical_one(data_dir: Path, statement: str) -> None:
    """Another node may legitimately have other records at these offsets."""
    filled(data_dir, commit_size=BAD)
    damage(data_dir, statement, BAD)
    with closing(opened(data_dir)) as store:
        gap = store.gap_at(BAD)
        store.replace(gap, verified_batches(LogMaker(), store, gap))
        assert scrub_all(store).fault is None
    damage(data_dir, "UPDATE batches SET root = zeroblob(32), signature = zeroblob(64) WHERE first_offset = ?", BAD)
    with closing(opened(data_dir)) as store:
        gap = store.gap_at(BAD)
        with pytest.raises(CorruptionError, match="may not have been committed"):
            store.replace(gap, verified_batches(LogMaker(), store, gap))


def test_undecodable_name_counts_as_corruption_not_as_a_foreign_file(data_dir: Path) -> None:
    log = filled(data_dir)
    damage(data_dir, "UPDATE meta SET value = CAST(x'f4657374' AS TEXT) WHERE key = 'cluster'")
    with pytest.raises(CorruptionError, match="UTF-8"):
        opened(data_dir)
    with pytest.raises(CorruptionError, match="UTF-8"):
        verify_directory(data_dir, cluster=CLUSTER, keyring=log.key.keyring)
    with (
        pytest.raises(PromiseLostError, match="UTF-8"),
        rebuilding(data_dir, cluster=CLUSTER, node=NODE),
    ):
        pass


# --- the WAL ------------------------------------------------------------------------------------------------------

COMMITS = 40
WAL_HEADER, FRAME = 32, 24 + 4096


@pytest.fixture
def killed(data_dir: Path, tmp_path: Path, full_wal: None) -> tuple[Path, LogMaker, int]:
    """Return the directory of a killed daemon whose whole log is in the WAL, and the number of WAL frames."""
    log, copy = LogMaker(), tmp_path / "killed"
    with closing(opened(data_dir)) as store:
        store.set_promise(7, "node-2")
        for _ in range(COMMITS):
            store.append([log.append(10)], commit_size=0)
        frames = store._writer._wal.frames()
        shutil.copytree(data_dir, copy)
    return copy, log, frames


def flip_in_wal(data_dir: Path, place: int) -> None:
    with (data_dir / "log.db-wal").open("r+b") as file:
        file.seek(place)
        byte = file.read(1)[0]
        file.seek(place)
        file.write(bytes([byte ^ 4]))


def test_an_intact_wal_is_used(killed: tuple[Path, LogMaker, int]) -> None:
    data_dir, log, _ = killed
    with closing(opened(data_dir)) as store:
        assert (store.load().size, store.load().promised_epoch) == (log.tree.size, 7)


@pytest.mark.parametrize("share", [0.0, 0.3, 0.7, 0.95])
@pytest.mark.parametrize("within", [4, 9, 20, 1000])
@pytest.mark.extended
def test_a_flipped_bit_in_the_wal_never_drops_commits_silently(
    killed: tuple[Path, LogMaker, int], share: float, within: int
) -> None:
    """SQLite stops reading at a corrupt frame header or page and ignores the later frames."""
    data_dir, log, frames = killed
    flip_in_wal(data_dir, WAL_HEADER + int(frames * share) * FRAME + within)
    before = (data_dir / "log.db-wal").read_bytes()
    with pytest.raises(PromiseLostError, match="start the node with an empty data directory"):
        opened(data_dir)
    report = verify_directory(data_dir, cluster=CLUSTER, keyring=log.key.keyring)
    assert not report.ok
    with (
        pytest.raises(PromiseLostError),
        rebuilding(data_dir, cluster=CLUSTER, node=NODE),
    ):
        pass
    assert (data_dir / "log.db-wal").read_bytes() == before


@pytest.mark.parametrize("place", [1, 9, 17, 25])
def test_a_flipped_bit_in_the_wal_header_never_drops_commits_silently(
    killed: tuple[Path, LogMaker, int], place: int
) -> None:
    data_dir, _, _ = killed
    flip_in_wal(data_dir, place)
    with pytest.raises(CorruptionError):
        opened(data_dir)


def test_a_torn_last_commit_is_dropped_and_the_log_continues(
    killed: tuple[Path, LogMaker, int],
) -> None:
    """As after a power loss: the commit's last frame is on disk, but an earlier one is not."""
    data_dir, log, frames = killed
    flip_in_wal(data_dir, WAL_HEADER + (frames - 1) * FRAME - 100)
    for _ in range(3):  # and again, before anything was written over it
        with closing(opened(data_dir)) as store:
            assert store.load().size == log.tree.size - 10


@pytest.mark.parametrize("whole", [0, 1, 20, 39.5])
@pytest.mark.extended
def test_a_truncated_wal_is_read_up_to_its_end(killed: tuple[Path, LogMaker, int], whole: float) -> None:
    data_dir, log, frames = killed
    os.truncate(data_dir / "log.db-wal", WAL_HEADER + int(frames * whole / COMMITS * FRAME) + 7)
    with closing(opened(data_dir)) as store:
        assert store.load().size <= log.tree.size - 10


def test_an_empty_database_is_not_treated_as_a_new_one(killed: tuple[Path, LogMaker, int]) -> None:
    data_dir, _, _ = killed
    os.truncate(data_dir / "log.db", 0)
    with pytest.raises(PromiseLostError, match=r"log\.db is empty"):
        opened(data_dir)
    with (
        pytest.raises(PromiseLostError, match=r"log\.db is empty"),
        rebuilding(data_dir, cluster=CLUSTER, node=NODE),
    ):
        pass


# --- the start of a rebuild ---------------------------------------------------------------------------------------


def salvaged_size(data_dir: Path) -> int | None:
    """Return the size that a rebuild assumes for the old log. The new log stays empty and does not replace it."""
    sizes: list[int | None] = []
    with (
        pytest.raises(CorruptionError, match=r"^only 0 of [0-9]+ records could be recovered"),
        rebuilding(data_dir, cluster=CLUSTER, node=NODE) as (old, _),
    ):
        sizes.append(old.size)
    return sizes[0]


@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM batches WHERE first_offset >= ?",  # as when a part of the tree can't be reached
        "UPDATE batches SET count = 7 WHERE first_offset > ?",
        "DELETE FROM blocks WHERE first_offset > ?",
    ],
    ids=["batches", "count", "blocks"],
)
def test_a_rebuild_requires_the_size_of_the_old_log(data_dir: Path, statement: str) -> None:
    filled(data_dir)
    damage(data_dir, statement, BAD)
    before = (data_dir / "log.db").read_bytes()
    assert salvaged_size(data_dir) == BATCHES * RECORDS
    assert (data_dir / "log.db").read_bytes() == before
    assert sorted(path.name for path in data_dir.iterdir()) == ["lock", "log.db"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_a_rebuild_by_root_keeps_the_owner_of_all_files_and_the_lock(data_dir: Path) -> None:
    filled(data_dir)
    (data_dir / "lock").unlink()  # it is a copy
    for path in (data_dir, data_dir / "log.db"):
        os.chown(path, 65534, 65534)
    with rebuilding(data_dir, cluster=CLUSTER, node=NODE) as (_, store):
        store.append(LogMaker().appends(*[RECORDS] * BATCHES), commit_size=0)
    assert {path.stat().st_uid for path in (data_dir / "lock", data_dir / "log.db")} == {65534}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
@pytest.mark.parametrize("command", ["rebuild", "reset"])
def test_a_failure_as_root_leaves_a_lock_that_the_daemon_can_open(data_dir: Path, command: str) -> None:
    filled(data_dir)
    (data_dir / "lock").unlink()  # it is a copy
    for path in (data_dir, data_dir / "log.db"):
        os.chown(path, 65534, 65534)
    replacing = rebuilding if command == "rebuild" else emptying
    with pytest.raises(CorruptionError, match="no node answers"), replacing(data_dir, cluster=CLUSTER, node=NODE):
        raise CorruptionError("no node answers")
    assert {path.stat().st_uid for path in data_dir.iterdir()} == {65534}


def test_records_of_a_later_epoch_raise_the_promise(data_dir: Path) -> None:
    """The node's uncommitted records are damaged, and the others committed records of a later epoch there."""
    filled(data_dir, commit_size=BAD)
    other = LogMaker(signer="node-2")
    appends = other.appends(*[RECORDS] * 2)
    other.epoch = 4
    appends += other.appends(*[RECORDS] * 5)
    with rebuilding(data_dir, cluster=CLUSTER, node=NODE) as (old, store):
        assert (old.promised_epoch, old.commit_size) == (1, BAD)
        store.append(appends, commit_size=0)
    with closing(opened(data_dir)) as store:
        state = store.load()
        assert (state.promised_epoch, state.promised_to, state.commit_size) == (4, "node-2", BAD)
        assert state.size == BATCHES * RECORDS + RECORDS
    keyring = Keyring({"node-2": [TrustedKey(other.key.key_id, other.key)]})
    report = verify_directory(data_dir, cluster=CLUSTER, keyring=keyring)
    assert report.fault is None
