"""Write data directories and backups with the code of release 0.4: ``write_version4.py DIRECTORY``.

PYTHONPATH must have that release (tests/faults/release.py). It ends without closing the logs, as after kill -9.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from replicad.log.base import Base, Retain
from replicad.log.seal import Part
from replicad.log.state import Membership
from replicad.log.tree import edge_of
from replicad.storage.backup import back_up
from replicad.storage.sqlite import SqliteStore
from tests.storage_log import CLUSTER, NODE, LogMaker

BEGIN = 301
COMMIT_SIZE = 603
SIZE = 610
PROMISE = (7, "node-2")
LOG_ID = 4711
REUSED_ID = "id-000000005"  # of the records 5 and COMMIT_SIZE - 1


def write_log(data_dir: Path, *, drops: bool) -> SqliteStore:
    """Write a log with a retain record, an id that this allows twice, and an uncommitted tail. Back it up."""
    maker = LogMaker()
    store = SqliteStore(data_dir, cluster=CLUSTER, node=NODE)
    store.set_promise(*PROMISE, Membership(LOG_ID, partial=True))
    store.append(maker.appends(1, BEGIN - 1), commit_size=0)
    retain = Retain(BEGIN, epoch=1, epoch_offset=0, epoch_record=b"")
    base = Base(retain, tuple(store.with_tree(BEGIN, lambda hashes: edge_of(hashes, BEGIN))))
    appends = [maker.append(100, with_headers=True), maker.append(200)]
    part = Part(retain.message(), NODE)
    appends.append(maker._sealer.seal([part], tree=maker.tree, epoch=1, time_ms=maker.time_ms))
    appends.append(maker.append(ids=[REUSED_ID]))
    appends.append(maker.append(SIZE - COMMIT_SIZE))
    store.append(appends, commit_size=COMMIT_SIZE)
    if drops:
        store.drop(base)
    back_up(data_dir, data_dir.with_suffix(".backup"), cluster=CLUSTER, keyring=maker.key.keyring)
    return store


if __name__ == "__main__":
    directory = Path(sys.argv[1])
    open_stores = [write_log(directory / "whole", drops=False), write_log(directory / "dropped", drops=True)]
    os._exit(0)
