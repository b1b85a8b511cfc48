"""Test that records stored in compressed blocks are read back as the batches that the master signed."""

from __future__ import annotations

import json
import os
import random
import uuid
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from replicad.log.base import Base, RetentionRecord
from replicad.log.limits import MAX_INT64
from replicad.log.record import Messages, encode_headers
from replicad.log.seal import Part, Sealer
from replicad.log.tree import Tree
from replicad.storage.sqlite import SqliteStore, tree
from replicad.storage.sqlite.blocks import decoded_blocks
from replicad.storage.verify import verify_directory
from tests.support.memory_store import tile_in
from tests.support.storage_log import CLUSTER, NODE, KeyPair, LogMaker

SEALER = Sealer(CLUSTER, NODE, KeyPair().sign, os.urandom)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[SqliteStore]:
    with closing(SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE)) as store:
        yield store


def first_offsets(store: SqliteStore) -> list[int]:
    with store.snapshot() as connection:
        return [offset for (offset,) in connection.execute("SELECT first_offset FROM blocks ORDER BY 1")]


def test_batches_of_all_kinds_in_one_block_are_read_back_byte_for_byte(store: SqliteStore) -> None:
    tree = Tree()
    appends = []
    for number in range(40):
        headers = [b"", encode_headers({"schlüssel": ""})] if number % 3 else []
        parts = [
            Part(Messages([f"{number}", f"{number:~>128}"], [b"", bytes(range(256))], headers, 0), "zoë"),
            Part(Messages([f'"{number} \\'], [b"\0"], [], 0), "" if number % 2 else "a" * 255),
        ]
        version = 1 if number < 7 else 2
        appends.append(SEALER.seal(parts, tree=tree, epoch=1 + number // 5, time_ms=number % 4, version=version))
        store.append(appends[-1:], commit_size=0)
    assert store.read(0, max_bytes=MAX_INT64) == [append.batch for append in appends]


def test_the_append_that_fills_a_block_replaces_the_loose_rows(store: SqliteStore, tmp_path: Path) -> None:
    log = LogMaker()
    for count in (70, 1, 2):
        store.append([log.append(count)], commit_size=0)
    assert first_offsets(store) == [0, 64, 70, 71]
    store.close()
    with closing(SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE)) as restarted:
        restarted.append([log.append(60)], commit_size=0)
        assert first_offsets(restarted) == [0, 64, 128]


def test_large_records_have_short_blocks_and_stored_leaf_hashes(store: SqliteStore) -> None:
    log = LogMaker()
    store.append([log.append(500)], commit_size=0)
    store.append([log.append(13, payload_bytes=20_000)], commit_size=0)
    assert first_offsets(store)[-4:] == [448, 504, 508, 512]
    assert tile_in(store, 0, 0) is None
    assert tile_in(store, 0, 1) is not None


@pytest.mark.parametrize("kept", [5, 100])
def test_deleted_records_are_removed_from_block_at_start_offset(store: SqliteStore, tmp_path: Path, kept: int) -> None:
    log = LogMaker()
    dropped = log.appends(60, 7, 3)
    for append in dropped:
        store.append([append], commit_size=0)
    base = Base(RetentionRecord(70, 1, 0, b""), log.tree.edge())
    first_kept = log.append(kept)
    store.append([first_kept], commit_size=log.size)
    store.drop(base)
    while store.sweep():
        pass
    store.append([log.append(64)], commit_size=0)
    assert first_offsets(store)[:2] == [70, 128]
    store.close()
    content = (tmp_path / "data/log.db").read_bytes()
    # Salts are never compressed, so they show which records the file has.
    assert first_kept.records.salts[:16] in content
    assert not any(append.records.salts[:16] in content for append in dropped)


def test_the_cache_of_leaf_hashes_has_no_truncated_records(store: SqliteStore) -> None:
    log = LogMaker()
    store.append(log.appends(10, 10), commit_size=10)
    assert store.root_at(20) == log.tree.root()
    log.rewind(store.truncate(10))
    store.append([log.append(10)], commit_size=20)
    assert store.root_at(20) == log.tree.root()


def test_events_take_less_space_than_their_payloads(store: SqliteStore, tmp_path: Path) -> None:
    rng = random.Random(1)
    ids = [str(uuid.UUID(int=rng.getrandbits(128))) for _ in range(10_000)]
    fields = {"stage": "complete", "agent": "shopctl/1.34 (linux/amd64)", "decision": "allow", "status": 200}
    events = [{"id": event_id, "uri": f"/api/v1/orders/{rng.randrange(10**6)}", **fields} for event_id in ids]
    payloads = [json.dumps(event).encode() for event in events]
    part = Part(Messages(ids, payloads, [], 0), "shop")
    store.append([SEALER.seal([part], tree=Tree(), epoch=1, time_ms=1)], commit_size=0)
    store.close()
    assert (tmp_path / "data/log.db").stat().st_size < 100 * len(ids) < 0.6 * sum(map(len, payloads))


def test_small_records_do_not_pay_for_a_huge_neighbor(store: SqliteStore, tmp_path: Path) -> None:
    log = LogMaker()
    store.set_promise(1, NODE)
    for append in (log.append(3), log.append(payload_bytes=2 << 20), log.append(600)):
        store.append([append], commit_size=0)
    assert first_offsets(store)[:4] == [0, 3, 4, 64]
    assert tile_in(store, 0, 0) is not None
    assert tile_in(store, 0, 1) is None
    store.close()
    assert verify_directory(tmp_path / "data", cluster=CLUSTER, keyring=log.key.keyring).fault is None


def test_role_change_does_not_reread_large_records_and_survives_truncation(store: SqliteStore) -> None:
    log = LogMaker()
    first = log.append(3)
    large = log.append(4, payload_bytes=100_000)
    store.append([first, large], commit_size=0)
    with patch.object(tree, "decoded_blocks", wraps=decoded_blocks) as reads:
        assert store.load().tree.root() == large.batch.root
    assert {call.args[1:] for call in reads.call_args_list} == {(0, 3)}

    store.truncate(0)
    replacement = LogMaker().append(9)
    store.append([replacement], commit_size=0)
    assert store.load().tree.root() == replacement.batch.root
