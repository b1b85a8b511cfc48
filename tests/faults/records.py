"""Inspect a node's database directly: its records while it is stopped, or its state while it runs."""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path

from replicad.dev.layout import CLUSTER
from replicad.log.body import decode_records
from replicad.log.record import parse_leaf
from replicad.log.state import Stamps
from replicad.storage.sqlite import SqliteStore
from replicad.storage.sqlite.reader import LogReader
from replicad.storage.sqlite.state import intact_state, stored_stamps

READ_BYTES = 4 << 20
TRIES = 20


def stamps_of(data_dir: Path) -> Stamps:
    with closing(LogReader(data_dir / "log.db")) as reader, reader.snapshot() as connection:
        return stored_stamps(connection)


def is_partial(data_dir: Path) -> bool:
    with closing(LogReader(data_dir / "log.db")) as reader, reader.snapshot() as connection:
        return intact_state(connection).membership.partial


def ids_of(data_dir: Path, node: str) -> list[str]:
    """Return the IDs of all retained records, in offset order."""
    ids: list[str] = []
    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=node)) as store:
        while batches := store.read(store.begin + len(ids), max_bytes=READ_BYTES):
            ids += [parse_leaf(leaf).id for batch in batches for leaf in decode_records(batch.body).leaves]
    return ids


def place_of_a_record(data_dir: Path, rng: random.Random) -> tuple[int, int] | None:
    """Pick a committed record and return its offset and a file position inside it, or None if none is found.

    The position lies within the salt, which is the only part of a record that is stored uncompressed.
    """
    node = data_dir.parent.name
    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=node)) as store:
        committed = store.load().commit_size
        oldest = max(store.begin, committed - 50) if store.begin else 0  # avoid records that are about to expire
        salts = {}
        for _ in range(TRIES if committed else 0):
            offset = rng.randrange(oldest, committed)
            [block] = store.blocks([range(offset, offset + 1)], max_bytes=1)
            salts[offset] = block.salts
    content = (data_dir / "log.db").read_bytes()
    for offset, salt in salts.items():
        if content.count(salt) == 1:
            return offset, content.index(salt) + rng.randrange(len(salt))
    return None
