"""A log with a damaged end is repaired before the start, or the error gives the remedy."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from replicad.config.model import Config
from replicad.errors import DamagedError
from replicad.log.batch import Batch
from replicad.log.state import StoreState
from replicad.node.repair import repair_and_load
from replicad.process.logger import get_logger
from replicad.storage.sqlite import SqliteStore
from tests.storage_log import CLUSTER, NODE, LogMaker

CONFIG = cast(Config, SimpleNamespace(cluster=CLUSTER, node=NODE, nodes=[SimpleNamespace(name=n) for n in (NODE, "b")]))


async def repaired(data_dir: Path, statement: str) -> StoreState:
    """Return the start state of a node after this change to the last of its three batches, at offset 6."""
    log = LogMaker()
    appends = log.appends(3, 3, 3)
    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:
        store.set_promise(1, "b")
        store.append(appends, commit_size=9)
    batches = [append.batch for append in [*appends, *log.appends(3, 3)]]
    with closing(sqlite3.connect(data_dir / "log.db")) as database, database:
        assert database.execute(f"UPDATE batches SET {statement} WHERE first_offset = 6").rowcount == 1  # noqa: S608

    async def fetch(_: str, start: int, end: int) -> Sequence[Batch]:
        return [batch for batch in batches if start <= batch.first_offset and batch.end <= end]

    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:

        async def load() -> StoreState:
            return store.load()

        return await repair_and_load(
            store, load, config=CONFIG, keyring=log.key.keyring, fetch=fetch, journal=get_logger("test")
        )


async def test_a_last_batch_with_a_wrong_epoch_is_repaired_from_another_node(tmp_path: Path) -> None:
    state = await repaired(tmp_path / "data", "epoch = 7")
    assert (state.size, state.last_epoch) == (9, 1)


@pytest.mark.parametrize("count", [9, 10])
async def test_a_rebuild_is_the_remedy_if_no_copy_fits(tmp_path: Path, count: int) -> None:
    with pytest.raises(DamagedError, match=r"can supply a copy now: .*; run `replicad-cli rebuild`"):
        await repaired(tmp_path / "data", f"count = {count}")
