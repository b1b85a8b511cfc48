"""Test that filters, conditional posts and errors behave the same in the library, the CLI and the gateway.

The tests also run against nodes on the previous release, as during a rolling upgrade.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from replicad import __version__
from replicad.client import (
    Applied,
    AsyncClient,
    BadRequest,
    Client,
    Encryption,
    IdConflict,
    NewMessage,
    Posted,
    Record,
    SizeMismatch,
)
from replicad.dev import DevCluster
from replicad.errors import NotFound, TooLarge
from replicad.text.json_text import time_text
from tests.faults.release import on_previous_release, previous_release
from tests.support.commandline import CommandLine
from tests.support.gateway import running_gateway
from tests.support.nodes import PATIENT, TOKEN, running_cluster
from tests.support.rawlog import new_id
from tests.support.results import all_posted
from tests.support.waiting import PATIENCE_S

COUNT = 3072
KEY = "bOYbM4qT3ZX7mUSrSLQJQmXyyOAaXtGWbJh1Ynm0YfE="


@pytest.fixture(scope="module", params=["this release", "previous release"])
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """Two nodes with COUNT records, of which every thousandth is rare."""
    directory = tmp_path_factory.mktemp("features")
    is_previous = request.param == "previous release"
    if is_previous and (why := previous_release(directory / "previous")):
        pytest.skip(why)
    with running_cluster(directory / "cluster", nodes=2, settings=PATIENT, start=()) as new:
        made = on_previous_release(new, directory / "previous") if is_previous else new
        made.start(timeout_s=PATIENCE_S)
        with Client(made.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
            assert (client.status().version == __version__) == (request.param == "this release")
            kinds = ("common" if n % 1000 else "rare" for n in range(COUNT))
            messages = (NewMessage(b"x" * 500, f"m-{n}", {"kind": kind}) for n, kind in enumerate(kinds))
            assert len(all_posted(client.post_many(messages))) == COUNT
        yield made


@pytest.fixture
async def client(cluster: DevCluster) -> AsyncIterator[AsyncClient]:
    """A client that knows only the worker."""
    async with AsyncClient(cluster.node("node-2").address, token=TOKEN, timeout_s=PATIENCE_S) as made:
        yield made


async def listed(client: AsyncClient, **options: Any) -> list[Record]:
    return [record async for record in client.list(level="linearizable", **options)]


async def test_each_filter_returns_the_matching_records(client: AsyncClient) -> None:
    with_system = await listed(client, include_system=True)
    everything = [each for each in with_system if not each.is_system]
    first = with_system[0]
    middle = everything[COUNT // 2]
    time = datetime.fromisoformat(time_text(middle.time_ms))
    cases: list[tuple[dict[str, Any], list[Record]]] = [
        ({"id": middle.id}, [middle]),
        ({"author": "nobody"}, []),
        ({"author": middle.author}, [each for each in everything if each.author == middle.author]),
        ({"headers": {"kind": "rare"}}, [each for each in everything if each.headers.get("kind") == "rare"]),
        ({"since": time}, [each for each in everything if each.time_ms >= middle.time_ms]),
        ({"until": time}, [each for each in everything if each.time_ms < middle.time_ms]),
        ({"until": datetime(1960, 1, 1, tzinfo=UTC)}, []),
        ({"since": "1h"}, everything),
        ({"until": "1h"}, []),
        ({}, everything),
        ({"include_system": True}, with_system),
        ({"id": first.id}, [first]),
        ({"author": first.author}, [each for each in with_system if each.author == first.author]),
    ]
    for filters, wanted in cases:
        assert await listed(client, **filters) == wanted, filters
        assert await listed(client, limit=2, **filters) == wanted[:2], filters
        assert await listed(client, last=3, **filters) == wanted[-3:], filters


async def test_tail_starts_with_the_last_matches_and_adds_only_matches(client: AsyncClient) -> None:
    label = {"run": new_id()}
    posted = [await client.post("old", headers=label) for _ in range(3)]
    await listed(client, last=1)  # reads now go to the master, which has them all
    async with aclosing(client.tail(last=2, headers=label)) as tail:
        assert [(await anext(tail)).id for _ in range(2)] == [each.id for each in posted[1:]]
        await client.post("other")
        new = await client.post("new", headers=label)
        assert (await anext(tail)).id == new.id


async def test_the_library_the_command_line_and_the_gateway_agree(
    cluster: DevCluster, client: AsyncClient, tmp_path: Path
) -> None:
    rare = await listed(client, headers={"kind": "rare"})
    assert [record.id for record in rare] == ["m-0", "m-1000", "m-2000", "m-3000"]
    author, since = rare[0].author, time_text(rare[0].time_ms)
    printed = CommandLine.of(cluster).objects("list", "--header", "kind=rare", "--author", author, "--since", since)
    assert [each["id"] for each in printed] == [record.id for record in rare]
    with running_gateway(tmp_path, cluster.client_env()) as gateway:
        async with gateway.client() as http, http.stream("header=kind=rare") as events:
            assert [await events.record() for _ in rare] == printed
            assert (await http.get(f"/v1/records?id=m-0&author={author}&since={since}")).json["records"] == printed[:1]
            assert (await http.post(headers={"Replicad-Expected-Size": "1"})).verdict == "412 SIZE_MISMATCH no"
            assert (await http.post()).status == 201


async def test_a_post_with_an_expected_size_is_applied_only_at_that_size(
    cluster: DevCluster, client: AsyncClient
) -> None:
    size = (await client.post("before")).offset + 1
    with pytest.raises(SizeMismatch) as refused:
        await client.post("late", expected_size=size - 1)
    assert refused.value.applied is Applied.NO
    with pytest.raises(NotFound):
        await client.outcome(refused.value.id)
    posted = await client.post("on time", expected_size=size)
    assert await client.post("on time", id=posted.id, expected_size=size) == posted._replace(duplicate=True)
    assert (await client.outcome(posted.id)).offset == posted.offset == size

    cli = CommandLine.of(cluster)
    assert cli.fails(6, "post", "--expected-size", str(size), "late")["name"] == "SIZE_MISMATCH"
    assert cli.objects("post", "--expected-size", str(size + 1), "on time")[0]["offset"] == size + 1
    assert cli.succeeds("outcome", posted.id).out.startswith(f"offset {size} ")


async def test_an_encrypted_post_with_an_expected_size_can_be_repeated(cluster: DevCluster) -> None:
    async with AsyncClient(cluster.master.address, token=TOKEN, encryption=Encryption([KEY])) as client:
        size, label = (await client.post("before")).offset + 1, {"run": new_id()}
        posted = await client.post("secret", headers=label, expected_size=size)
        again = await client.post("secret", id=posted.id, headers=label, expected_size=size)
        assert (again.offset, again.duplicate) == (size, True)
        assert [(each.text, each.encrypted) for each in await listed(client, headers=label)] == [("secret", True)]


async def test_errors_of_a_message_and_of_a_frame_keep_their_class(client: AsyncClient) -> None:
    with pytest.raises(IdConflict) as conflict:
        await client.post("other", id="m-0")
    assert (conflict.value.offset, conflict.value.applied) == (1, Applied.NO)
    with pytest.raises(TooLarge, match=r"limits\.payload"):
        await client.post(bytes(2 << 20))


async def test_dicts_are_stored_as_json_and_found_by_id(client: AsyncClient) -> None:
    posted = await client.post({"b": "ü", "a": [1]})
    assert (await client.post({"a": [1], "b": "ü"}, id=posted.id)).duplicate
    assert (await client.get(posted.id)).text == '{"a":[1],"b":"ü"}'

    def reused_dict() -> Iterator[dict[str, object]]:
        event: dict[str, object] = {}
        for value in (1, object(), 3):
            event["n"] = value
            yield event

    results = [result async for results in client.post_many(reused_dict()) for result in results]
    assert list(map(type, results)) == [Posted, BadRequest, Posted]
    assert [(await client.get(str(result.id))).json() for result in results[::2]] == [{"n": 1}, {"n": 3}]
    with pytest.raises(NotFound, match="no committed record"):
        await client.get(new_id())
    with pytest.raises(ValueError, match="is not JSON"):
        (await client.get((await client.post("text")).id)).json()


async def test_a_query_applies_to_every_kind_of_read(client: AsyncClient) -> None:
    query = "kind:rare NOT @id:m-0"
    await client.add_consumer("alarms", "start")

    async def tailed() -> str:
        async with aclosing(client.tail(query=query)) as records:
            return (await anext(records)).id

    async def consumed() -> list[str]:
        async with client.consume("alarms", query=query, follow=False) as subscription:
            records = await anext(subscription)
            await subscription.commit()
        return [record.id for record in records]

    assert [record.id for record in await listed(client, query=query)] == ["m-1000", "m-2000", "m-3000"]
    assert await listed(client, clock="event", until="1h") == []
    assert await tailed() == "m-1000"
    assert (await consumed())[0] == "m-1000"
    assert (await client.count(query)).total == 3
    assert (await client.fields(query)).total == 3
    assert (await client.remove_consumer("alarms")).position > 0


async def test_cli_explains_its_results(cluster: DevCluster, client: AsyncClient) -> None:
    event = {"verb": "delete", "user": {"name": "mira"}, "time": "2023-07-10T12:05:00Z"}
    start = ("--from", str((await client.post(event)).offset))
    cli = CommandLine.of(cluster).with_env(REPLICAD_ADDRESS=cluster.master.address)
    table = cli.run("list", "-verb:get", "AND", "mira", "--fields", "user.name,@event_time", *start)
    assert table.err == ""
    assert table.out == "mira\t2023-07-10T12:05:00.000Z\n"
    assert "user.name\t1\tmira\n" in cli.run("fields", "verb:delete").out

    wrong_clock = cli.run("list", "--since", "2023-07-10", "--until", "2023-07-11", *start)
    assert wrong_clock.err.startswith("note: no records match: ")
    assert "use the 'event' clock" in wrong_clock.err
    partial_value = cli.run("count", "verb:del", "--text", "user:mira", *start)
    assert (partial_value.code, partial_value.out) == (0, "0\n")
    assert all(text in partial_value.err for text in ("verb:del", "match in full", "as the QUERY"))
    invalid = cli.run("tail", "mira or li")
    assert (invalid.code, invalid.err.splitlines()[1:3]) == (2, ["  mira or li", "       ^"])

    await client.post('{"verb": "delete", cut')
    doubtful = cli.run("list", "NOT user.nam:mira", "--clock", "event", "--since", "2023-01-01", *start)
    assert len(doubtful.out.splitlines()) == 2
    assert all(
        text in doubtful.err
        for text in ("similar fields: 'user.name'", "@undated:true", "the range contains encrypted or")
    )


async def test_a_count_is_exact_although_its_node_is_killed(cluster: DevCluster, client: AsyncClient) -> None:
    # Exceed MAX_TALLY_BYTES, so that the count takes several responses even if the records are already indexed.
    tickets = [str(number).zfill(1000) for number in range(2000)]
    events = [{"ticket": ticket} for ticket in tickets * 2]
    posted = all_posted([results async for results in client.post_many(events)])
    parts_done: list[float] = []

    def kill_once(part: float) -> None:
        if not parts_done:
            cluster.kill("node-2")
        parts_done.append(part)

    addresses = [cluster.node("node-2").address, cluster.master.address]
    async with AsyncClient(addresses, token=TOKEN, timeout_s=PATIENCE_S) as reader:
        last_offset = max(each.offset for each in posted)
        counts = await reader.count("ticket:*", by="ticket", min_offset=last_offset, progress=kill_once)
    assert parts_done
    cluster.start("node-2", timeout_s=PATIENCE_S)
    assert [(*row.values, row.count) for row in counts.rows] == [(ticket, 2) for ticket in tickets]


async def test_where_matches_exactly_in_every_read(client: AsyncClient) -> None:
    actors = ["anna", "anna.berg", "Anna", "", "*", "a\0b", "10.0.0.0/8", "x" * 3000, "x" * 3001, True, Decimal("9.90")]
    await client.add_consumer("where", "end", owner=(await client.principal()).name)
    await client.post({"target": "anna", "user": {"actor": "anna"}}, stream="where")
    offsets = [(await client.post({"actor": actor}, stream="where")).offset for actor in actors]
    for actor, offset in zip(actors, offsets, strict=True):
        assert [record.offset for record in await listed(client, where={"actor": actor})] == [offset]

    filters: dict[str, Any] = {"where": {"actor": "Anna"}, "query": "nobody OR *"}
    assert (await client.count(**filters)).total == 1
    assert [(field.name, field.example) for field in (await client.fields(**filters)).fields] == [("actor", "Anna")]
    assert len([line async for line in client.evidence(**filters)]) == 3  # with the header and the closing line
    async with aclosing(client.tail(**filters)) as tail:
        assert (await anext(tail)).offset == offsets[2]
    async with client.consume("where", follow=False, **filters) as subscription:
        assert [record.offset async for records in subscription for record in records] == [offsets[2]]


async def test_values_of_a_model_identify_and_select_records(client: AsyncClient) -> None:
    ids = [UUID(int=7), UUID(int=8)]
    await client.post({"price": Decimal("9.90")}, id=ids[0], stream="model")
    async for _ in client.post_many([NewMessage({"price": Decimal("9.91")}, id=ids[1])], stream="model"):
        pass
    counts = await client.count(where={"price": Decimal("9.9")}, by="@id", stream="model", level="linearizable")
    assert [row.values for row in counts.rows] == [(f"model:{ids[0]}",)]
    assert (await client.get(ids[1], stream="model")).json() == {"price": "9.91"}


async def test_a_page_selects_by_the_clock_that_it_sorts_by(client: AsyncClient) -> None:
    posted = await client.post({"time": "2025-03-14T09:30:00Z"})
    day: dict[str, Any] = {"id": posted.id, "since": "2025-03-14", "until": "2025-03-15", "min_offset": posted.offset}
    assert len((await client.page(**day)).records) == 1
    assert not (await client.page(**day, clock="arrival")).records
    assert [record.id async for record in client.list(**day, order="event")] == [posted.id]


@pytest.mark.parametrize("newest_first", [False, True])
async def test_pages_follow_event_time_while_records_arrive(client: AsyncClient, newest_first: bool) -> None:
    stream = f"pages.{newest_first:d}"
    times = [datetime(2025, 3, day, tzinfo=UTC) for day in (3, 1, 2, 2, 2, 4)]
    keys = [(time, (await client.post({"time": time}, stream=stream)).offset) for time in times]
    passed = datetime(2026 if newest_first else 2024, 1, 1, tzinfo=UTC)
    pages = []
    cursor = None
    for _ in range(3):
        page = await client.page(cursor, stream=stream, limit=2, newest_first=newest_first, level="linearizable")
        pages += [(record.event_time(), record.offset) for record in page.records]
        cursor = page.next_cursor
        await client.post({"time": passed}, stream=stream)
    assert (pages, cursor) == (sorted(keys, reverse=newest_first), None)
