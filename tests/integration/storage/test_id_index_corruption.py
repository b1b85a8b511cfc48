"""Test that a real master never stores a duplicate ID, even if its ID index is corrupt."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Mapping
from contextlib import closing

import pytest

from replicad.client import AsyncClient, NewMessage, Posted
from replicad.dev import DevCluster
from tests.support.nodes import TOKEN, events
from tests.support.rawlog import new_id
from tests.support.results import problem_text
from tests.support.waiting import PATIENCE_S, eventually_true

RECORDS = 6000  # then 1,488 buckets have had their turn, and about 130 of these ids belong to them


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    """Disable scrubbing so that posts detect the corruption, and keep node-1 as master across restarts."""
    return {"failover": "manual", "limits": {"scrub_rate": 0}}


async def post(cluster: DevCluster, messages: list[NewMessage]) -> list[Posted]:
    answers = []
    async with AsyncClient(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        async for results in client.post_many(messages, write_concern="all"):
            answers += [result for result in results if isinstance(result, Posted)]
    assert len(answers) == len(messages)
    return answers


async def test_retry_is_a_duplicate_after_a_crash_and_with_a_corrupt_index(cluster: DevCluster) -> None:
    master = cluster.master
    messages = [NewMessage(b"event", new_id()) for _ in range(RECORDS)]
    first = await post(cluster, messages)

    await asyncio.to_thread(cluster.kill, master.name)
    with closing(sqlite3.connect(master.data_dir / "log.db")) as database, database:
        database.execute("DELETE FROM id_buckets WHERE number % 2 = 0")
        database.execute("UPDATE id_buckets SET data = substr(data, 1, 8)")
        database.execute("DELETE FROM id_journal WHERE turn % 128 = 0")
    await asyncio.to_thread(cluster.start, master.name)

    again = await post(cluster, messages)
    assert [(answer.offset, answer.duplicate) for answer in again] == [(answer.offset, True) for answer in first]
    eventually_true(lambda: "repaired" in events(master), what="the repair is logged")
    async with AsyncClient(master.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        assert not problem_text(await client.status(), "damaged")
