"""Test that a corrupt log tail is repaired at startup, or else reported with a remedy."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from replicad.config.model import Config
from replicad.errors import CorruptionError
from replicad.log.batch import Batch
from replicad.log.state import StoreState
from replicad.process.logger import get_logger
from replicad.server.node.repair import repair_and_load
from replicad.storage.sqlite import SqliteStore
from tests.support.storage_log import CLUSTER, NODE, LogMaker
from tests.support.stored_blocks import execute

CONFIG = cast(Config, SimpleNamespace(cluster=CLUSTER, node=NODE, nodes=[SimpleNamespace(name=n) for n in (NODE, "b")]))


async def repaired(data_dir: Path, statement: str, *, other_size: int = 15) -> StoreState:
    """Return the start state of a node with three batches after this change. The other node has ``other_size``."""
    log = LogMaker()
    appends = log.appends(3, 3, 3)
    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:
        store.set_promise(1, "b")
        store.append(appends, commit_size=9)
    batches = [append.batch for append in [*appends, *log.appends(3, 3)]]
    execute(data_dir / "log.db", statement)

    async def fetch(_: str, start: int, end: int) -> Sequence[Batch]:
        return [batch for batch in batches if start <= batch.first_offset and batch.end <= min(end, other_size)]

    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:

        async def load() -> StoreState:
            return store.load()

        return await repair_and_load(
            store, load, config=CONFIG, keyring=log.key.keyring, fetch=fetch, journal=get_logger("test")
        )


DAMAGES = [
    "UPDATE batches SET epoch = 7 WHERE first_offset = 6",
    "UPDATE batches SET count = 9 WHERE first_offset = 6",
    "UPDATE batches SET count = 10 WHERE first_offset = 6",
    "DELETE FROM batches WHERE first_offset = 6",
    "UPDATE blocks SET data = substr(data, 2)",
    "DELETE FROM blocks",
]


@pytest.mark.parametrize("statement", DAMAGES)
async def test_corrupt_end_is_repaired_from_another_node(tmp_path: Path, statement: str) -> None:
    state = await repaired(tmp_path / "data", statement)
    assert (state.size, state.last_epoch) == (9, 1)


@pytest.mark.parametrize("statement", DAMAGES)
async def test_a_rebuild_is_the_remedy_if_no_copy_fits(tmp_path: Path, statement: str) -> None:
    with pytest.raises(
        CorruptionError,
        match=r"can currently supply a copy: .*; start the other nodes first.* run `replicad-cli rebuild`",
    ):
        await repaired(tmp_path / "data", statement, other_size=6)
