"""Tamper with a log database as an attacker would, with or without a node's signing key."""

from __future__ import annotations

import json
import os
import shutil
import sqlite3
import time
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import tantivy

from benchmarks.scale import dataset
from replicad.dev import DevNode
from replicad.log.batch import Append
from replicad.log.body import decode_records
from replicad.log.record import Messages, parse_leaf
from replicad.log.seal import Part, Sealer
from replicad.log.tree import Tree, leaf_hashes
from replicad.search.index import splits
from replicad.security.signing_key import load_signer
from replicad.storage.sqlite import SqliteStore, times
from replicad.storage.sqlite.batches import batches_from
from replicad.storage.sqlite.database import database_path
from replicad.storage.sqlite.schema import CHECKPOINT_KEY, read_meta
from replicad.storage.sqlite.state import stored_state


def rewrite(file: Path, *, drop: int = 0, forger: DevNode | None = None, start: int = 0, without: str = "") -> None:
    """Replace the log with an internally consistent copy that omits the last ``drop`` batches.

    If ``forger`` is specified, its key is used to re-sign all batches from offset ``start`` onward. In those batches,
    "100" is changed to "900" in payloads, and the record with the ID ``without`` is omitted.
    """
    with closing(sqlite3.connect(file)) as database:
        state = stored_state(database)
        batches = list(batches_from(database, 0))
        meta = read_meta(database, file)
    tree = Tree()
    appends = []
    for batch in batches[: len(batches) - drop]:
        records = decode_records(batch.body)
        leaves = list(map(parse_leaf, records.leaves))
        ids = [leaf.id for leaf in leaves]
        if forger is None or batch.first_offset < start:
            tiles = tree.append(leaf_hashes(records.leaves))
            appends.append(Append(batch, ids, tiles, records))
        elif ids[0] != without:
            payloads = [payload.replace(b" 100 ", b" 900 ") for payload in records.payloads]
            parts = [Part(Messages(ids, payloads, [], 0), leaves[0].author)]
            sealer = _sealer_of(forger, meta["cluster"])
            appends.append(sealer.seal(parts, tree=tree, epoch=batch.epoch, time_ms=batch.time_ms))
    with TemporaryDirectory() as directory:
        with closing(SqliteStore(Path(directory), cluster=meta["cluster"], node=meta["node"])) as store:
            store.set_promise(state.promised_epoch, state.promised_to, state.membership)
            store.append(appends, commit_size=min(state.commit_size, tree.size))
        shutil.copyfile(database_path(Path(directory)), file)
    set_checkpoint(file, meta.get(CHECKPOINT_KEY))


def _sealer_of(node: DevNode, cluster: str) -> Sealer:
    signer = load_signer(node.config_file.with_name("key"), node.name)
    return Sealer(cluster, signer.name, signer.sign, os.urandom)


def set_checkpoint(file: Path, note: str | None) -> None:
    """Replace or remove the checkpoint of a backup."""
    with closing(sqlite3.connect(file)) as database, database:
        database.execute("DELETE FROM meta WHERE key = 'checkpoint'")
        if note is not None:
            database.execute("INSERT INTO meta VALUES ('checkpoint', ?)", (note,))


def hide_from_index(data_dir: Path, offset: int) -> None:
    """Delete a record from a stopped node's search index, and correct the checksums."""
    for manifest_file in list(data_dir.glob("search/0*/split.json")):
        split = manifest_file.parent
        manifest = json.loads(manifest_file.read_text())
        manifest_file.unlink()
        index = tantivy.Index.open(str(split))
        writer = index.writer()
        writer.delete_documents_by_query(tantivy.Query.term_query(index.schema, "offset", offset))
        writer.commit()
        writer.wait_merging_threads()
        for lock in split.glob("*.lock"):
            lock.unlink()
        manifest["checksums"] = {file.name: splits.checksum_of(file) for file in split.iterdir()}
        manifest["file_sizes"] = {file.name: file.stat().st_size for file in split.iterdir()}
        manifest["size_bytes"] = 128 << 20  # a full split is never merged
        splits.seal(split, splits.Manifest(**manifest))


def append_hidden_from_time_index(node: DevNode, payload: bytes, *, time_ms: int) -> int:
    """Append a backdated record to a stopped node, make the time index deny its time, and return its offset."""
    now_ms = time.time_ns() // 1_000_000
    width = times.WIDTHS[0]
    sealer = dataset.sealer_of(node.directory.parent)
    with closing(dataset.open_store(node.directory.parent)) as store:
        state = store.load()
        offset = state.tree.size
        for number in range(2 * width):  # enough to complete the index row
            content = b"filler" if number else payload
            part = Part(Messages([f"forged-{number}"], [content], [], len(content)), "root")
            append = sealer.seal([part], tree=state.tree, epoch=state.last_epoch, time_ms=now_ms if number else time_ms)
            store.append([append], commit_size=state.tree.size)
    start = offset - offset % width
    row = times._encode(0, times.Span(start, start + width, now_ms, now_ms))
    with closing(sqlite3.connect(database_path(node.data_dir))) as database, database:
        database.execute("UPDATE times SET data = ? WHERE rowid = ?", (row, start + width - 1))
    return offset
