"""Tests for erased records in archive files, without a cluster."""

from __future__ import annotations

import shutil
from io import BytesIO
from pathlib import Path

import pytest

pytest.importorskip("pyarrow", reason="requires the `archive` extra")

from replicad.archive.erasing import FileEraser
from replicad.archive.layout import name_of
from replicad.archive.manifest import ManifestEntry
from replicad.archive.parquet import FileReader
from replicad.archive.reading import verify
from replicad.archive.target import Directory
from replicad.archive.verify import VerifyOptions
from replicad.errors import VerificationError
from replicad.log.erasure import Orders, make_order
from replicad.log.order_book import OrderBook
from replicad.log.position import COMMIT, Position
from replicad.log.record import Messages
from tests.support.archives import ORIGIN, add_position, blank, restore, rewrite, trusting, unpacked, write_file
from tests.support.builders import CLUSTER, LogBuilder
from tests.support.programs import ROOT

OPTIONS = VerifyOptions(trusting())


def checks(root: Path) -> list[str]:
    return [problem.check for problem in verify(Directory(root), OPTIONS).problems]


def eraser_for(root: Path, orders: Orders) -> FileEraser:
    eraser = FileEraser(Directory(root))
    eraser.book = OrderBook(orders=orders, obeyed=list(orders), logged=orders.chain)
    return eraser


def archive_one_record(root: Path, record_id: str = "secret") -> tuple[LogBuilder, ManifestEntry, Orders]:
    """Return a log, its only archive file, and an uncommitted order for its last record."""
    log = LogBuilder()
    log.add_messages(Messages([record_id], [b"canary"], [b""], 6))
    order = make_order([(log.size - 1, log.appends[-1].batch.time_ms)], by="anna", reason="request 17")
    return log, write_file(root, log, 0), Orders([order])


def test_erased_record_requires_a_verified_erasure_record(tmp_path: Path) -> None:
    log, entry, orders = archive_one_record(tmp_path)
    blank(tmp_path, tmp_path / entry.name.path, entry.end - 1)
    assert checks(tmp_path) == ["erasure"]
    with pytest.raises(VerificationError, match="no verified erasure record"):
        restore(tmp_path, tmp_path / "_backup", OPTIONS)

    log.add_messages(next(iter(orders)).message(1))
    write_file(tmp_path, log, entry.end, cosigners=["node-1"])
    assert checks(tmp_path) == ["unproved", "erasure"]
    write_file(tmp_path, log, entry.end)
    assert checks(tmp_path) == []


def test_no_order_covers_a_system_record(tmp_path: Path) -> None:
    log, entry, orders = archive_one_record(tmp_path, "replicad:epoch:9")
    log.add_messages(next(iter(orders)).message(1))
    write_file(tmp_path, log, entry.end)
    assert not eraser_for(tmp_path, orders).plan(CLUSTER, reported=0).rewrites
    assert checks(tmp_path) == []
    blank(tmp_path, tmp_path / entry.name.path, entry.end - 1)
    assert checks(tmp_path) == ["erasure"]


@pytest.mark.parametrize("is_modified", [False, True])
def test_rewritten_file_is_trusted_only_if_the_original_was(tmp_path: Path, is_modified: bool) -> None:
    log, entry, orders = archive_one_record(tmp_path)
    add_position(log, entry)
    log.add_messages(next(iter(orders)).message(1))
    if is_modified:
        rewrite(tmp_path / entry.name.path, lambda rows: rows[-1].update(signature=bytes(64)))
    eraser = eraser_for(tmp_path, orders)
    [(planned, stored)] = eraser.plan(CLUSTER, reported=0).rewrites.items()
    log.add_messages(Position("archive", 99, COMMIT, ORIGIN, entry.end, "", 1, planned.encode()).message())
    write_file(tmp_path, log, entry.end)
    assert eraser.replace(planned, stored)
    assert not Directory(tmp_path).replace(stored, BytesIO(b"from a slower archiver"))
    assert checks(tmp_path) == (["hash"] if is_modified else [])


def test_corrupt_file_is_not_rewritten(tmp_path: Path) -> None:
    _, entry, orders = archive_one_record(tmp_path)
    rewrite(tmp_path / entry.name.path, lambda rows: rows[-1].update(text="rotten"))
    plan = eraser_for(tmp_path, orders).plan(CLUSTER, reported=0)
    assert (plan.rewrites, len(plan.obstacles), plan.finished_after) == ({}, 1, 0)


def test_files_of_format_1_keep_their_signatures_and_checkpoints(tmp_path: Path) -> None:
    root = shutil.copytree(ROOT / "tests/vectors/archive", tmp_path / "archive")
    for file in root.glob("*/*/*.parquet"):
        name = name_of(str(file.relative_to(root)))
        assert name
        before = FileReader(BytesIO(file.read_bytes()), name)
        *_, last = before.batches()
        salt = last.records.salts[-16:]
        assert salt in unpacked(root)
        eraser = eraser_for(root, Orders([make_order([(last.head.end - 1, last.head.time_ms)], by="a", reason="b")]))
        [(planned, stored)] = eraser.plan(CLUSTER, reported=0).rewrites.items()
        assert eraser.replace(planned, stored)
        after = FileReader(BytesIO(file.read_bytes()), name)
        after.check_encoding()
        assert after.footer.encode() == before.footer.encode().replace('"format": 1', '"format": 2')
        assert [batch.head for batch in after.batches()] == [batch.head for batch in before.batches()]
        assert salt not in unpacked(root)
