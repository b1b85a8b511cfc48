"""Rewrite the database of a log, as an attacker with or without a node's key would."""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from pathlib import Path

from replicad.dev import DevNode
from replicad.dev.layout import CLUSTER
from replicad.log.body import decode_records
from replicad.log.record import Messages, parse_leaf
from replicad.log.seal import Part, Sealer
from replicad.log.tree import Tree, leaf_hashes
from replicad.security.signing_key import load_signer
from replicad.storage.sqlite.batches import batches_from, checksum_of
from replicad.storage.sqlite.state import stored_state, write_state


def rewrite(file: Path, *, drop: int = 0, forger: DevNode | None = None, start: int = 0, without: str = "") -> None:
    """Write a consistent log without its last ``drop`` batches.

    With the key of ``forger``, also sign all batches from offset ``start`` on again: with "900" for "100" in payloads,
    and without the record whose id is ``without``.
    """
    signer = load_signer(forger.config_file.with_name("key"), forger.name) if forger else None
    with closing(sqlite3.connect(file)) as database, database:
        state, batches, tree = stored_state(database), list(batches_from(database, 0)), Tree()
        database.executescript("DELETE FROM batches; DELETE FROM ids; DELETE FROM tiles")
        for original in batches[: len(batches) - drop]:
            batch, records = original, decode_records(original.body)
            leaves = list(map(parse_leaf, records.leaves))
            if signer is None or batch.first_offset < start:
                tiles = tree.append(leaf_hashes(records.leaves))
            elif leaves[0].id == without:
                continue
            else:
                payloads = [each.replace(b" 100 ", b" 900 ") for each in records.payloads]
                parts = [Part(Messages([leaf.id for leaf in leaves], payloads, [], 0), leaves[0].author)]
                sealer = Sealer(CLUSTER, signer.name, signer.sign, os.urandom)
                sealed = sealer.seal(parts, tree=tree, epoch=batch.epoch, time_ms=batch.time_ms)
                batch, tiles = sealed.batch, list(sealed.tiles)
            head = (batch.first_offset, batch.count, batch.epoch, batch.time_ms, batch.root, batch.signer)
            row = (*head, batch.signature, batch.body, checksum_of(batch))
            database.execute("INSERT INTO batches VALUES (?,?,?,?,?,?,?,?,?)", row)
            ids = [(leaf.id, offset) for offset, leaf in enumerate(leaves, batch.first_offset)]
            database.executemany("INSERT INTO ids VALUES (?,?)", ids)
            rows = [(tile.level, tile.index, tile.hashes) for tile in tiles]
            database.executemany("INSERT OR REPLACE INTO tiles VALUES (?,?,?)", rows)
        commit_size = min(state.commit_size, tree.size)
        write_state(database, state._replace(commit_size=commit_size))


def set_checkpoint(file: Path, note: str | None) -> None:
    """Replace or remove the checkpoint of a backup."""
    with closing(sqlite3.connect(file)) as database, database:
        database.execute("DELETE FROM meta WHERE key = 'checkpoint'")
        if note is not None:
            database.execute("INSERT INTO meta VALUES ('checkpoint', ?)", (note,))
