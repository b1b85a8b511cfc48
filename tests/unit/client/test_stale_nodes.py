"""Test that readers switch away from an out-of-sync node unless all nodes are out of sync."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing

import pytest

from replicad.client import AsyncClient
from replicad.wire.records import encode_list_response
from tests.support.script import master_log
from tests.support.scripted_server import ScriptedServer, list_response, soon

BODY = master_log(3).appends[0].batch.body  # begins at offset 0
FRESH, STALE, STALE_AND_EMPTY = (
    list_response(*bodies, commit_size=9, stale=stale)
    for bodies, stale in (([BODY], False), ([BODY], True), ([], True))
)
Servers = tuple[ScriptedServer, ScriptedServer, AsyncClient]


@pytest.fixture
async def two() -> AsyncIterator[Servers]:
    async with ScriptedServer() as one, ScriptedServer() as other, AsyncClient([one.address, other.address]) as client:
        yield one, other, client


async def first_offset(client: AsyncClient, **options: str) -> int:
    records = [record async for record in client.list(0, limit=1, include_system=True, **options)]  # type: ignore[arg-type]
    return records[0].offset


async def test_a_list_does_not_end_early_on_a_stale_node(two: Servers) -> None:
    one, other, client = two
    one.scripts, other.scripts = [[STALE_AND_EMPTY]], [[FRESH]]
    assert await first_offset(client) == 0


async def test_without_a_master_lists_use_the_first_node_after_one_round(two: Servers) -> None:
    one, other, client = two
    one.scripts, other.scripts = [[STALE]] * 3, [[STALE_AND_EMPTY]]
    assert [await first_offset(client), await first_offset(client)] == [0, 0]
    assert (len(one.requests), len(other.requests)) == (3, 1)


async def test_a_stale_node_serves_reads_while_the_other_is_down(two: Servers) -> None:
    one, other, client = two
    await other.stop()
    one.scripts = [[STALE]] * 2
    assert await first_offset(client) == 0


async def test_a_local_read_stays_on_its_node(two: Servers) -> None:
    one, other, client = two
    one.scripts = [[STALE]]
    assert (await first_offset(client, level="local"), other.requests) == (0, [])


async def test_a_tail_leaves_a_node_that_becomes_stale(two: Servers) -> None:
    one, other, client = two
    one.scripts, other.scripts = [[encode_list_response(0, []), STALE_AND_EMPTY, STALE_AND_EMPTY]], [[FRESH]]
    async with aclosing(client.tail(0, include_system=True)) as records:
        assert (await soon(anext(records))).offset == 0


async def test_without_a_master_lists_use_the_node_with_the_most_records(two: Servers) -> None:
    one, other, client = two
    one.scripts = [[encode_list_response(0, [], stale=True)]] * 2
    other.scripts = [[STALE]] * 2
    assert await first_offset(client) == 0
