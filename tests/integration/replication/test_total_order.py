"""Test that concurrent posts from many clients appear in the same order on every node."""

from __future__ import annotations

import asyncio
from collections import defaultdict

from replicad.client import AsyncClient, NewMessage, Posted
from replicad.client.post.messages import FIRST_READ
from replicad.dev import DevCluster
from replicad.wire.records import Record
from tests.support.nodes import same_records, wait_in_sync
from tests.support.rawlog import RawLog
from tests.support.results import all_posted_async
from tests.support.waiting import PATIENCE_S

Logs = dict[str, RawLog]

CLIENTS = 8
POSTS = 100  # of each client, one after the other


async def post_one_by_one(cluster: DevCluster, name: str) -> list[Posted]:
    async with AsyncClient(
        cluster.client_env()["REPLICAD_ADDRESS"], token=cluster.layout.token, timeout_s=PATIENCE_S
    ) as client:
        return [await client.post(f"{name} {number}", headers={"client": name}) for number in range(POSTS)]


async def post_in_bulk(cluster: DevCluster, name: str) -> list[Posted]:
    async with AsyncClient(
        cluster.client_env()["REPLICAD_ADDRESS"], token=cluster.layout.token, timeout_s=PATIENCE_S
    ) as client:
        messages = (f"{name} {number}" for number in range(5 * POSTS))
        return await all_posted_async(client.post_many(messages))


def by_client(records: list[Record]) -> dict[str, list[tuple[int, int]]]:
    """(number, offset) of each client's records, in the log's order."""
    found: dict[str, list[tuple[int, int]]] = defaultdict(list)
    for record in records:
        name, _, number = (record.text or "").rpartition(" ")
        found[name].append((int(number), record.offset))
    return found


async def test_all_nodes_have_one_gapless_order_that_keeps_each_clients_order(cluster: DevCluster, logs: Logs) -> None:
    names = [f"client {number}" for number in range(CLIENTS)]
    one_by_one = [post_one_by_one(cluster, name) for name in names]
    in_bulk = [post_in_bulk(cluster, f"bulk {number}") for number in range(2)]
    start = (await wait_in_sync(logs)).size
    results = await asyncio.gather(*one_by_one, *in_bulk)

    await wait_in_sync(logs, size=start + CLIENTS * POSTS + 2 * 5 * POSTS)
    records = by_client((await same_records(logs))[start:])
    for name, posted in zip([*names, "bulk 0", "bulk 1"], results, strict=True):
        assert records[name] == list(enumerate(each.offset for each in posted))
        assert not any(each.duplicate for each in posted)
    offsets = {name: [offset for _, offset in numbered] for name, numbered in records.items()}
    assert all(each == sorted(each) for each in offsets.values())


async def test_new_messages_do_not_overtake_pending_duplicate_checks(cluster: DevCluster) -> None:
    async with AsyncClient(cluster.master.address, token=cluster.layout.token, timeout_s=PATIENCE_S) as client:
        # The second frame repeats an id of the first one, so it waits until that record is on disk.
        repeated = NewMessage("repeated", "total-order")
        messages: list[NewMessage | str] = [repeated, *["early"] * FIRST_READ, repeated, *["late"] * 10 * FIRST_READ]
        offsets = [each.offset for each in await all_posted_async(client.post_many(messages)) if not each.duplicate]
    assert offsets == list(range(offsets[0], offsets[0] + len(messages) - 1))
