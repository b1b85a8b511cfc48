"""Fuzz targets for on-disk data: corrupt databases, and modified quarantine manifests and batch files."""

from __future__ import annotations

import json
import shutil
import zlib
from base64 import b64encode
from collections.abc import Iterable
from dataclasses import asdict
from functools import cache
from hashlib import sha256
from pathlib import Path

from replicad.errors import CorruptionError, OperatorError, StorageError
from replicad.log.base import RetentionRecord
from replicad.log.batch import Batch
from replicad.log.block import block_of
from replicad.log.body import decode_body
from replicad.storage.quarantine import DIRECTORY_NAME, Manifest, read_manifest, read_quarantine, write_quarantine
from replicad.storage.sqlite import SqliteStore
from replicad.storage.sqlite.blocks import decode_row, encode_row
from replicad.storage.sqlite.database import database_path
from replicad.storage.sqlite.state import parse_base
from replicad.storage.verify import verify_directory
from replicad.wire.frames import decode_batch, encode_batch
from tests.fuzz.registry import Target
from tests.fuzz.scratch import scratch
from tests.support.storage_log import CLUSTER, NODE, KeyPair, LogMaker
from tests.support.stored_blocks import with_checksum

COUNTS = (1, 3, 250, 10, 300)  # batch sizes: two full tiles and a partial one, so every table spans several pages


@cache
def _quarantine() -> tuple[Path, bytes, Manifest]:
    """Quarantine two batches, and return the data directory, the batch file's contents and its manifest."""
    directory = scratch() / "quarantined"
    directory.mkdir()
    batches = [append.batch for append in LogMaker().appends(2, 1)]
    manifest = write_quarantine(
        directory,
        batches,
        cluster=CLUSTER,
        node=NODE,
        reason="deposed",
        encode=encode_batch,
        signer=KeyPair(),
        time_ms=1_700_000_000_000,
    )
    assert manifest is not None
    return directory, (directory / DIRECTORY_NAME / manifest.file).read_bytes(), manifest


def manifests(data: bytes) -> None:
    """Check that an accepted manifest names a file in its own directory and has valid offsets and field types."""
    directory, _, good = _quarantine()
    path = directory / DIRECTORY_NAME / "9-9-9-0.json"
    path.write_bytes(data)
    try:
        found = read_manifest(path)
    finally:
        path.unlink()
    assert Path(found.file).name == found.file
    assert 0 <= found.first_offset <= found.end
    assert [type(value) for value in asdict(found).values()] == [type(value) for value in asdict(good).values()]


def quarantined(data: bytes) -> None:
    """Fuzz a quarantined batch file, forging the manifest so that the hash matches."""
    directory, _, good = _quarantine()
    path = directory / DIRECTORY_NAME / "changed.batches"
    path.write_bytes(data)
    manifest = Manifest(**(asdict(good) | {"file": path.name, "sha256": sha256(data).hexdigest()}))
    for batch in read_quarantine(directory, manifest, decode=decode_batch):
        assert decode_batch(encode_batch(batch)) == batch


@cache
def _database() -> tuple[bytes, list[Batch]]:
    """Return the contents of an intact database file and the batches that it stores."""
    directory, log = scratch() / "good", LogMaker()
    store = SqliteStore(directory, cluster=CLUSTER, node=NODE)
    store.set_promise(1, NODE)
    appends = [log.append(count, with_headers=number == 1) for number, count in enumerate(COUNTS)]
    store.append(appends, commit_size=log.size - 5)
    store.close()
    return database_path(directory).read_bytes(), [append.batch for append in appends]


def _damaged(data: bytes) -> Path:
    """Create a data directory with a corrupt database.

    ``data`` is a sequence of 4-byte edits, each a 3-byte file position followed by a byte to XOR in.
    """
    good, _ = _database()
    directory = scratch() / "damaged"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(mode=0o700)
    damaged = bytearray(good)
    for at in range(0, len(data) - 3, 4):
        damaged[int.from_bytes(data[at : at + 3], "big") % len(good)] ^= data[at + 3]
    database_path(directory).write_bytes(damaged)
    return directory


def fsck(data: bytes) -> None:
    """Check that a log that passes verification is identical to the original."""
    directory = _damaged(data)
    _, batches = _database()
    report = verify_directory(directory, cluster=CLUSTER, keyring=KeyPair().keyring)
    assert report.records <= batches[-1].end
    if not report.ok:
        raise CorruptionError(str(report.fault))
    assert (report.records, report.root) == (batches[-1].end, batches[-1].root)
    assert report.node


def database(data: bytes) -> None:
    """Check that startup and reads either return the signed data or report corruption."""
    directory = _damaged(data)
    _, batches = _database()
    store = SqliteStore(directory, cluster=CLUSTER, node=NODE)
    try:
        state = store.load()
        assert state.size in {batch.end for batch in batches} | {0}
        roots = {batch.end: batch.root for batch in batches}
        assert not state.size or state.tree.root() == roots[state.size]
        for offset in (0, 2, 255, state.size - 1):
            for batch in store.read(max(offset, 0), max_bytes=1 << 20):
                assert batch in batches
                assert len(decode_body(batch)) == batch.count
        store.read(0, since_ms=0, until_ms=1 << 62, max_bytes=1 << 20, until_offset=state.size)
        offsets = store.find_ids(["id-000000000", "id-000000300", "nobody's"])
        assert offsets == {"id-000000000": 0, "id-000000300": 300}
        for size in (0, 1, 256, state.size):
            if size <= state.size:
                store.root_at(size)
        if state.size == batches[-1].end and state.commit_size <= batches[-1].first_offset:
            store.truncate(batches[-1].first_offset)
    finally:
        store.close()


def _damages() -> Iterable[bytes]:
    yield b""
    pages = len(_database()[0]) // 4096
    for page in range(pages):  # corrupt each page's type, cell count and contents
        for within in (0, 3, 8, 2048, 4000):
            yield (page * 4096 + within).to_bytes(3, "big") + b"\x01"


def block_row(data: bytes) -> None:
    """Fuzz a block row that has a valid checksum. An accepted block must decode to records and round-trip."""
    encoded = decode_row(0, with_checksum(0, data))
    block = encoded.decode()
    assert block.ids == encoded.ids()
    assert len(block.records()) == encoded.count
    assert decode_row(0, encode_row(block)).decode() == block


def _block_seeds() -> Iterable[bytes]:
    for count in (1, 3, 64):
        block = block_of(LogMaker().append(count, payload_bytes=5, with_headers=count == 3))
        for compress in (False, True):
            yield encode_row(block, compress=compress)[4:]  # without the checksum


def stored_base(data: bytes) -> None:
    """Fuzz a log base that has a valid checksum. If it is accepted, its tree must cover all deleted records."""
    base = parse_base(b"%08x %b" % (zlib.crc32(data), data))
    assert base.tree().size == base.begin


def _base_seeds() -> Iterable[bytes]:
    yield b" ".join(map(b64encode, [RetentionRecord(2, 1, 0, b"").encode(), bytes(2 * 32)]))


def _manifest_seeds() -> Iterable[bytes]:
    manifest = asdict(_quarantine()[2])
    yield json.dumps(manifest | {"file": "9-9-9-0.batches"}).encode()
    yield json.dumps(
        manifest | {"file": "9-9-9-0.batches", "epoch": 9, "first_offset": 9, "end": 19}, indent=1
    ).encode()


TARGETS = (
    Target("disk.base", stored_base, (CorruptionError,), ("storage.sqlite.state.parse_base",), _base_seeds),
    Target("disk.block_row", block_row, (ValueError,), ("storage.sqlite.blocks.decode_row",), _block_seeds),
    Target("disk.manifests", manifests, (CorruptionError,), ("storage.quarantine.read_manifest",), _manifest_seeds),
    Target(
        "disk.quarantined",
        quarantined,
        (CorruptionError,),
        ("storage.quarantine.read_quarantine",),
        lambda: [_quarantine()[1]],
    ),
    Target(
        "disk.fsck",
        fsck,
        (StorageError, OperatorError),
        ("storage.sqlite.schema.read_meta",),
        _damages,
        64,
    ),
    Target(
        "disk.database",
        database,
        (StorageError, OperatorError),
        ("storage.sqlite.tree.read_tree", "log.body.decode_body"),
        _damages,
        64,
    ),
)
