"""Test how the indexer recovers: it adopts existing or copied splits, and rebuilds missing ones, newest first."""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from replicad.config.model import SearchSettings
from replicad.config.tuning import Tuning
from replicad.log.erasure import NO_ORDERS, Orders, make_order
from replicad.query.filters import Filter
from replicad.search.index import catalog as index
from replicad.search.index.splits import MANIFEST_NAME, IndexLimits, verify_and_seal
from replicad.server.services.search.indexer import Indexer
from tests.support.searching import InlinePool, SearchedLog, flip_bit

pytestmark = pytest.mark.extended

SPLIT = 64
LIMITS = IndexLimits(split_records=SPLIT, min_records=1)
RARE = Filter.of(text="rare")
ORDERS = Orders([make_order([(70, 1)], by="test", reason="test")])


def post(log: SearchedLog, count: int, *, word: bytes = b"rare") -> None:
    size = len(log.records)
    log.add([(word if offset % 50 == 20 else b"event", {}) for offset in range(size, size + count)])


def assert_exact(log: SearchedLog) -> None:
    expected = list(range(20, len(log.records), 50))
    assert (log.search(RARE), log.count(RARE)[0]) == (expected, len(expected))


def layout(log: SearchedLog) -> list[range]:
    return [split.offsets for split in log.index.splits]


def entries(log: SearchedLog) -> list[Path]:
    return sorted((log.data_dir / "search").iterdir())


class StartedIndexer:
    """The indexer of a node that has just started, with the scrub disabled. It runs only when told to."""

    def __init__(self, log: SearchedLog, *, orders: Orders = NO_ORDERS) -> None:
        log.index = index.SearchIndex(log.data_dir, log.store, log.index_limits, log.index.settings)
        log.index.set_orders(orders)
        self.logger = Mock()
        self.runtime = Mock(store=log.store, commit_on_disk=len(log.records), batches_read=0)
        self.runtime.machine.log.stored_size = 0
        config = SimpleNamespace(data_dir=log.data_dir, limits=SimpleNamespace(disk_reserve=0, scrub_rate=0))
        live = Mock(config=config, tuning=Tuning(index_idle_s=0))
        self.indexer = Indexer(live, self.runtime, log.index, InlinePool, log=self.logger)

    def check(self) -> list[str]:
        """Adopt and verify the splits, and return the warnings."""
        asyncio.run(self.indexer._check_if_due())
        return [call.args[1] for call in self.logger.warning.call_args_list]

    def step(self) -> None:
        asyncio.run(self.indexer._attempt())


@pytest.fixture
def logs() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def peer(tmp_path: Path, logs: ExitStack) -> SearchedLog:
    """Three full splits, and a fourth that can still grow."""
    log = logs.enter_context(closing(SearchedLog(tmp_path / "peer", LIMITS)))
    post(log, 200)
    log.build()
    return log


@pytest.fixture
def node(peer: SearchedLog, tmp_path: Path, logs: ExitStack) -> SearchedLog:
    """A node without records that has a copy of the peer's splits."""
    log = logs.enter_context(closing(SearchedLog(tmp_path / "node", LIMITS)))
    shutil.copytree(peer.data_dir / "search", log.data_dir / "search")
    return log


def adopt(log: SearchedLog) -> None:
    log.index = index.SearchIndex(log.data_dir, log.store, log.index_limits, log.index.settings)
    for path in log.index.paths():
        log.index.check(path, commit_size=len(log.records), only_manifest=True)


# --- adoption ---


def test_splits_are_used_first_and_then_verified_newest_first(peer: SearchedLog) -> None:
    splits = entries(peer)
    flip_bit(next(splits[1].glob("*.idx")), Random(1))
    started = StartedIndexer(peer)
    indexed_when_hashed: dict[Path, int] = {}

    def observe(file: Path, checksum: str) -> None:
        indexed_when_hashed.setdefault(file.parent, peer.index.records)
        verify_and_seal(file, checksum)

    with patch.object(index, "verify_and_seal", observe):
        [warning] = started.check()
    assert list(indexed_when_hashed.items()) == list(zip(splits[::-1], [200, 200, 200, 200 - SPLIT], strict=True))
    assert str(splits[1]) in warning
    assert not splits[1].exists()
    started.step()
    assert peer.index.records == 200
    assert_exact(peer)


def test_extension_of_an_unverified_split_is_verified(peer: SearchedLog) -> None:
    with next(entries(peer)[-1].glob("*.fieldnorm")).open("r+b") as file:  # tantivy accepts any value here
        file.write(b"\x7f")
    post(peer, 10)
    started = StartedIndexer(peer)
    with patch("replicad.server.services.search.indexer.RECHECK_SLICE_S", 0):
        started.step()
        started.step()  # the log is now quiet, so even a few records are indexed
    assert layout(peer)[-1] == range(192, 210)
    [warning] = started.check()
    assert "SHA-256 mismatch" in warning
    assert peer.index.records == 192


@pytest.mark.parametrize("kept", [None, 0, 0.5], ids=["missing", "empty", "half"])
def test_partly_copied_split_gives_exact_results_until_it_is_deleted(
    peer: SearchedLog, node: SearchedLog, kept: float | None
) -> None:
    post(node, 200)
    original = entries(peer)[1]
    copied = entries(node)[1]
    for name in [file.name for file in original.iterdir() if file.suffix != ".lock"]:
        shutil.copytree(original, copied, dirs_exist_ok=True)
        if kept is None:
            (copied / name).unlink()
        else:
            os.truncate(copied / name, int((copied / name).stat().st_size * kept))
        adopt(node)
        node.query_pool.stop_idle()
        assert_exact(node)
        StartedIndexer(node).check()
        assert not copied.exists(), name


def test_splits_beyond_the_log_are_deleted(peer: SearchedLog, node: SearchedLog) -> None:
    post(node, 150)
    assert StartedIndexer(node).check() == []
    assert [path.name for path in entries(node)] == [path.name for path in entries(peer)[:2]]
    assert node.index.records == 2 * SPLIT


def test_splits_of_another_history_are_deleted(node: SearchedLog) -> None:
    post(node, 100)
    post(node, 100, word=b"other")
    assert StartedIndexer(node).check() == []
    assert (layout(node), len(entries(node)), node.search(RARE)) == ([range(SPLIT)], 1, [20, 70])


def test_splits_are_deleted_if_the_node_indexes_neither_words_nor_fields(node: SearchedLog) -> None:
    post(node, 200)
    node.index.settings = SearchSettings(words=False, fields=False)
    assert (StartedIndexer(node).check(), entries(node)) == ([], [])


def test_split_that_the_peer_extended_during_the_copy_is_deleted(peer: SearchedLog, node: SearchedLog) -> None:
    post(peer, 10)
    peer.build()
    post(node, 210)
    shutil.copytree(peer.data_dir / "search", node.data_dir / "search", dirs_exist_ok=True)
    assert len(entries(node)) == 5
    assert StartedIndexer(node).check() == []
    assert (layout(node), len(entries(node))) == (layout(peer), 4)


def test_leftovers_of_an_interrupted_copy_are_deleted(node: SearchedLog) -> None:
    post(node, 200)
    first, *complete = entries(node)
    first.rename(first.with_suffix(".deleted"))
    shutil.copytree(complete[0], complete[0].with_suffix(".deleted"))
    shutil.copytree(complete[0], node.index.draft)
    assert (StartedIndexer(node).check(), entries(node)) == ([], complete)


@pytest.mark.parametrize("content", [b"{", b"[]", b"{}"])
def test_malformed_manifest_with_a_valid_checksum_is_deleted(node: SearchedLog, content: bytes) -> None:
    post(node, 200)
    forged = node.data_dir / "search" / f"{0:020}-{1:020}-{hashlib.sha256(content).hexdigest()}"
    forged.mkdir()
    (forged / MANIFEST_NAME).write_bytes(content)
    [warning] = StartedIndexer(node).check()
    assert ("malformed" in warning, forged.exists(), node.index.records) == (True, False, 200)


def test_split_that_predates_a_known_order_is_deleted(node: SearchedLog) -> None:
    post(node, 200)
    first, _, *others = entries(node)
    assert (StartedIndexer(node, orders=ORDERS).check(), entries(node)) == ([], [first, *others])


def test_unverified_split_is_deleted_when_an_order_arrives(node: SearchedLog) -> None:
    post(node, 200)
    outdated = entries(node)[1]
    started = StartedIndexer(node)
    with patch("replicad.server.services.search.indexer.RECHECK_SLICE_S", 0):
        started.step()
        assert outdated in node.index.unverified
        node.index.set_orders(ORDERS)
        started.step()
    assert (started.indexer.purged_orders, outdated.exists(), started.check()) == (ORDERS, False, [])


# --- rebuilding ---


def test_rebuild_starts_with_the_newest_records_and_keeps_up_with_posts(tmp_path: Path) -> None:
    with closing(SearchedLog(tmp_path, LIMITS)) as log:
        post(log, 20 * SPLIT + 10)
        built = []
        while True:
            before = set(layout(log))
            if not log.builder.extend(len(log.records)):
                break
            [offsets] = set(layout(log)) - before
            built.append(offsets.start // SPLIT)
            assert log.index.records == sum(map(len, layout(log)))
            assert_exact(log)
            if len(built) == 3:
                post(log, 10)
        assert built == [20, 19, 18, 20, 16, 17, 12, 13, 14, 15, 4, 5, 6, 7, 8, 9, 10, 11, 0, 1, 2, 3]
        assert layout(log) == [range(1300)[start : start + SPLIT] for start in range(0, 1300, SPLIT)]


def test_rebuild_leaves_few_extra_splits_if_they_reach_the_byte_limit_first(tmp_path: Path) -> None:
    limits = replace(LIMITS, split_records=4 * SPLIT, step_bytes=1)
    with closing(SearchedLog(tmp_path, limits)) as log:
        log.add([(b"event", {})] * 3 * SPLIT)
        log.build()
        log.index_limits = replace(limits, split_bytes=log.index.splits[0].size_bytes - 1)
        log.add([(b"event", {})] * 93 * SPLIT)
        log.index.evict(1 << 30)
        log.restart()
        log.build()
        assert log.index.records == 96 * SPLIT
        assert 32 < len(layout(log)) <= 37  # instead of 48, if every section were as long as one split
