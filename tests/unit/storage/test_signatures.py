"""Tests for finding the last batch signed by each key, in a real data directory that is open for writing."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from replicad.errors import CorruptionError, DataDirectoryError
from replicad.log.keyring import Keyring
from replicad.storage.signatures import epoch_boundary_batches, last_signed
from replicad.storage.sqlite import SqliteStore
from replicad.storage.sqlite.database import database_path
from replicad.storage.verify import verify_directory
from tests.support.builders import CLUSTER, LogBuilder, node_key
from tests.support.stored_blocks import execute

FIRST, SECOND, THIRD = (node_key("n1", generation).key_id for generation in (1, 2, 3))


def write(directory: Path) -> SqliteStore:
    """Records 0-2 are by the first key of n1, 3-4 by n2, 5 and 6 by n1's first again, 7-9 by its second, 10 by its
    first, 11 by its second."""
    log = LogBuilder("n1")
    log.add(3)
    log.add_epoch(2, node="n2")
    log.add()
    log.add_epoch(3, node="n1")
    log.add()
    for generation, count in ((2, 3), (1, 1), (2, 1)):
        log.generation = generation
        log.add(count)
    store = SqliteStore(directory, cluster=CLUSTER, node="n1")
    store.set_promise(3, "n1")
    store.append(log.appends, commit_size=log.size)
    return store


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.setattr(
        "replicad.storage.sqlite.signers.STEP_BATCHES", 3
    )  # so that a search spans several transactions
    store = write(tmp_path)
    yield tmp_path
    store.close()


def test_each_key_ends_at_its_last_batch_even_if_keys_alternate(directory: Path) -> None:
    keys = [node_key("n1", generation) for generation in (1, 2, 3)]
    assert last_signed(directory, cluster=CLUSTER, node="n1", keys=keys) == {FIRST: 11, SECOND: 12, THIRD: 0}
    assert last_signed(directory, cluster=CLUSTER, node="n1", keys=keys[:1]) == {FIRST: 11}
    n2 = node_key("n2")
    assert last_signed(directory, cluster=CLUSTER, node="n2", keys=[n2]) == {n2.key_id: 5}
    assert last_signed(directory, cluster="other", node="n1", keys=keys) == {FIRST: 0, SECOND: 0, THIRD: 0}


@pytest.mark.parametrize("offset", [0, 10, 11])
@pytest.mark.parametrize(
    "change", ["UPDATE batches SET signer = 'n3'", "UPDATE batches SET signature = zeroblob(64)", "DELETE FROM batches"]
)
def test_corruption_does_not_make_a_key_end_earlier(directory: Path, change: str, offset: int) -> None:
    execute(database_path(directory), f"{change} WHERE first_offset = ?", offset)
    with pytest.raises(CorruptionError):
        last_signed(directory, cluster=CLUSTER, node="n1", keys=[node_key("n1", 3)])


@pytest.mark.parametrize("statement", ["DELETE FROM ids", "UPDATE batches SET count = 9 WHERE first_offset = 11"])
def test_corruption_does_not_move_the_end_of_an_epoch(directory: Path, statement: str) -> None:
    execute(database_path(directory), statement)
    ends = {batch.epoch: end for batch, end in epoch_boundary_batches(directory, cluster=CLUSTER)}
    assert ends == {1: 3, 2: 5, 3: 12}


def test_a_directory_without_a_log_is_reported(tmp_path: Path) -> None:
    with pytest.raises(DataDirectoryError, match="contains no log"):
        last_signed(tmp_path, cluster=CLUSTER, node="n1", keys=[])


@pytest.mark.parametrize(
    ("until", "offset", "reason"),
    [
        (None, None, ""),
        (11, None, ""),
        (
            10,
            10,
            f"revoked: the batch at offsets 10 to 10 is signed with key {FIRST} of n1, which is valid only below offset"
            " 10",
        ),
        (7, 10, "revoked"),
        (6, 6, "revoked"),
        (2, 0, "revoked: the batch at offsets 0 to 2 is signed"),
        (0, 0, "revoked"),
    ],
)
def test_an_audit_names_the_first_batch_signed_by_an_invalid_key(
    tmp_path: Path, until: int | None, offset: int | None, reason: str
) -> None:
    write(tmp_path).close()
    ring = Keyring({"n1": [node_key("n1", 2), node_key("n1", until=until)], "n2": [node_key("n2")]})
    report = verify_directory(tmp_path, cluster=CLUSTER, keyring=ring)
    if offset is None:
        assert report.ok, report.fault
    else:
        assert report.fault is not None
        assert (report.fault.offset, report.records) == (offset, offset)
        assert report.fault.reason.startswith(reason)


def test_row_with_wrong_types_is_reported_as_corruption(directory: Path) -> None:
    for statement in (
        "UPDATE sqlite_schema SET sql = replace(sql, ') STRICT', ') ') WHERE name = 'batches'",
        "UPDATE batches SET root = 7 WHERE first_offset = 11",
    ):
        with closing(sqlite3.connect(database_path(directory))) as connection, connection:
            connection.execute("PRAGMA writable_schema = ON")
            connection.execute(statement)
    with pytest.raises(CorruptionError, match="table batches contains a row with unexpected types"):
        last_signed(directory, cluster=CLUSTER, node="n1", keys=[node_key("n1")])


@pytest.mark.parametrize("column", ["epoch", "count", "time_ms"])
def test_row_with_impossible_numbers_is_reported_as_corruption(directory: Path, column: str) -> None:
    with closing(sqlite3.connect(database_path(directory))) as connection, connection:
        connection.execute(f"UPDATE batches SET {column} = -1 WHERE first_offset = 11")  # noqa: S608
    with pytest.raises(CorruptionError, match="the batch at offset 11 has out-of-range fields"):
        last_signed(directory, cluster=CLUSTER, node="n1", keys=[node_key("n1")])
