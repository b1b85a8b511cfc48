"""Tests for AsyncClient.list and tail against a real gRPC server scripted to disconnect, lag, skip and repeat."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import UTC, datetime
from typing import Any, cast

import pytest

from replicad.client import AsyncClient, Record
from replicad.client.connection import Connections, read_response
from replicad.client.cursor import Range
from replicad.client.nodes import Nodes
from replicad.errors import BadRequest, NotMaster, OffsetExpired, PeerError, RateLimited, ServiceError, Unavailable
from replicad.log.limits import MAX_INT64
from replicad.v1 import log_pb2 as public
from replicad.wire.v1 import log_pb2
from tests.support.builders import LogBuilder, messages
from tests.support.ending_call import EndingCall, socket_closed_error
from tests.support.scripted_server import ScriptedServer, forever, list_response, soon


@pytest.fixture
async def a() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as server:
        yield server


@pytest.fixture
async def b() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as server:
        yield server


@pytest.fixture
async def client(a: ScriptedServer) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(a.address, token="") as made:
        yield made


def at_ms(time_ms: int) -> datetime:
    return datetime.fromtimestamp(time_ms / 1000, UTC)


def page(*records: tuple[int, str], next_offset: int, has_more: bool = False, size: int = 90) -> bytes:
    """Return a response of the public List with records of these offsets and authors."""
    found = [public.Record(offset=offset, author=author) for offset, author in records]
    return public.ListResponse(
        records=found,
        next_offset=next_offset,
        has_more=has_more,
        size=size,
        explanation=public.Explanation(query_version=3),
    ).SerializeToString()


def log(*counts: int) -> list[bytes]:
    """Return batch bodies with these record counts, from offset 0."""
    builder = LogBuilder()
    return [builder.add(count).batch.body for count in counts]


async def offsets(records: AsyncIterator[Record]) -> list[int]:
    async with asyncio.timeout(10):
        return [record.offset async for record in records]


async def first_offsets(records: AsyncIterator[Record], count: int) -> list[int]:
    """Return the first offsets of an endless tail."""
    async with asyncio.timeout(10):
        return [(await anext(records)).offset for _ in range(count)]


async def test_a_list_gives_every_record_of_every_response(a: ScriptedServer, client: AsyncClient) -> None:
    first, second, third = log(3, 1, 2)
    a.scripts.append([list_response(first, second), list_response(third)])
    records = [record async for record in client.list()]
    assert [record.offset for record in records] == list(range(6))
    assert records[4].id == "m-000004"
    assert records[4].payload == b"payload of m-000004"


async def test_a_list_request_carries_the_arguments_of_the_caller(a: ScriptedServer, client: AsyncClient) -> None:
    a.scripts += [[], []]
    await offsets(client.list(7, limit=3, level="local", min_offset=9, since=at_ms(1), until=at_ms(2)))
    await offsets(client.list())
    assert a.requests == [
        log_pb2.ListRequest(from_offset=7, limit=3, level="local", min_offset=9, since_ms=1, until_ms=2, blocks=True),
        log_pb2.ListRequest(blocks=True),
    ]


@pytest.mark.parametrize("level", ["committed", "linearizable"])
async def test_last_counts_back_from_the_end_of_the_requested_level(
    a: ScriptedServer, client: AsyncClient, level: str
) -> None:
    first, second = log(3, 2)
    a.scripts += [[list_response(commit_size=5)], [list_response(second, commit_size=5)]]
    assert await offsets(client.list(last=2, level=level, include_system=True)) == [3, 4]
    assert a.requests == [
        log_pb2.ListRequest(from_offset=MAX_INT64 - 1, level=level, blocks=True),
        log_pb2.ListRequest(from_offset=3, limit=2, level=level, min_offset=4, blocks=True),
    ]
    a.scripts += [[list_response(commit_size=3)], [list_response(first, commit_size=3)]]
    assert await offsets(client.list(last=9, limit=2, level=level, include_system=True)) == [0, 1]


async def test_last_at_level_local_counts_the_records_on_disk(a: ScriptedServer, client: AsyncClient) -> None:
    a.unary = lambda _: log_pb2.StatusResponse(size=5, commit_size=3)
    a.scripts.append([list_response(log(3, 2)[1])])
    assert await offsets(client.list(last=2, level="local", include_system=True)) == [3, 4]


async def test_tail_starts_with_the_last_records_or_with_none(a: ScriptedServer, client: AsyncClient) -> None:
    second = log(3, 2)[1]
    a.scripts += [[list_response(commit_size=5)], [list_response(), list_response(second)]]
    assert await first_offsets(client.tail(last=2, include_system=True), 2) == [3, 4]
    a.scripts += [[list_response(commit_size=3)], [list_response(), list_response(second)]]
    assert await first_offsets(client.tail(last=0), 1) == [3]
    with pytest.raises(BadRequest, match="specify only one"):
        client.tail(7, last=2)


async def test_each_response_is_one_batch(a: ScriptedServer, client: AsyncClient) -> None:
    first, second = log(3, 2)
    a.scripts.append([list_response(first), list_response(second)])
    assert [len(batch) async for batch in client.list_batches()] == [3, 2]


async def test_a_limit_holds_even_when_the_server_sends_more(a: ScriptedServer, client: AsyncClient) -> None:
    first, second = log(3, 3)
    a.scripts.append([list_response(first, second)])
    assert await offsets(client.list(limit=4)) == [0, 1, 2, 3]
    assert await offsets(client.list(limit=0)) == []
    assert len(a.requests) == 1


async def test_an_interrupted_list_resumes_on_another_node(a: ScriptedServer, b: ScriptedServer) -> None:
    first, second, third = log(3, 1, 2)
    a.scripts.append([list_response(first, commit_size=6), Unavailable("going down")])
    b.scripts.append([list_response(second, third, commit_size=6)])
    async with AsyncClient([a.address, b.address], token="") as client:
        assert await offsets(client.list()) == list(range(6))
    assert b.requests == [log_pb2.ListRequest(from_offset=3, min_offset=5, blocks=True)]


async def test_an_interrupted_list_with_a_limit_requests_only_the_rest(a: ScriptedServer, b: ScriptedServer) -> None:
    first, second = log(3, 2)
    a.scripts.append([list_response(first, commit_size=100), Unavailable("going down")])
    b.scripts.append([list_response(second)])
    async with AsyncClient([a.address, b.address], token="") as client:
        assert await offsets(client.list(limit=5)) == list(range(5))
    assert b.requests == [log_pb2.ListRequest(from_offset=3, limit=2, min_offset=4, blocks=True)]


async def test_a_read_moves_to_another_node_if_its_node_dies(a: ScriptedServer, b: ScriptedServer) -> None:
    first, second = log(3, 2)

    async def dies(request: object) -> AsyncIterator[bytes | ServiceError]:
        yield list_response(first)
        await forever()

    a.scripts.append(dies)
    b.scripts.append([list_response(second)])
    async with AsyncClient([a.address, b.address], token="") as client:
        records = client.list()
        assert await first_offsets(records, 3) == [0, 1, 2]
        await a.stop()
        assert await offsets(records) == [3, 4]


@pytest.mark.parametrize("kept", [[0, 2], [1], [0, 0], [1, 0]])
async def test_a_node_that_skips_or_repeats_a_record_is_an_error(
    a: ScriptedServer, client: AsyncClient, kept: list[int]
) -> None:
    bodies = log(2, 2, 2)
    for script in (
        [list_response(*(bodies[index] for index in kept))],
        [list_response(bodies[index]) for index in kept],
    ):
        a.scripts.append(script)
        with pytest.raises(PeerError, match="expected offset") as caught:
            await offsets(client.list())
        assert caught.value.reason == "gap"
        a.scripts.append(script)
        with pytest.raises(PeerError, match="expected offset"):
            await offsets(client.tail())


async def test_a_list_by_time_may_leave_out_records_but_not_repeat_them(a: ScriptedServer, client: AsyncClient) -> None:
    bodies = log(2, 2, 2)
    a.scripts.append([list_response(bodies[0], bodies[2])])
    assert await offsets(client.list(since=at_ms(1))) == [0, 1, 4, 5]
    a.scripts.append([list_response(bodies[2], bodies[0])])
    with pytest.raises(PeerError):
        await offsets(client.list(until=at_ms(1 << 45)))


async def test_a_linearizable_list_follows_a_redirect_to_the_master(a: ScriptedServer, b: ScriptedServer) -> None:
    [body] = log(2)
    a.scripts.append([NotMaster("ask b", master="b", master_address=b.address)])
    b.scripts.append([list_response(body)])
    async with AsyncClient(a.address, token="") as client:
        assert await offsets(client.list(level="linearizable")) == [0, 1]
    assert b.requests[0].level == "linearizable"


async def test_reads_stay_with_the_address_that_works(a: ScriptedServer, b: ScriptedServer) -> None:
    [body] = log(2)
    await a.stop()
    b.scripts += [[list_response(body)], [list_response(body)]]
    async with AsyncClient([a.address, b.address], token="") as client:
        await offsets(client.list())
        await a.start()
        await offsets(client.list())
    assert a.requests == []


@pytest.mark.parametrize("error", [OffsetExpired("gone", offset=9), BadRequest("no")])
async def test_permanent_error_is_raised_immediately(
    a: ScriptedServer, client: AsyncClient, error: ServiceError
) -> None:
    a.scripts += [[error], [error]]
    with pytest.raises(type(error), match=error.message) as caught:
        await offsets(client.list(0))
    assert caught.value.offset == error.offset
    with pytest.raises(type(error), match=error.message):
        await offsets(client.tail(0))


@pytest.mark.parametrize("tails", [True, False])
async def test_records_corrupt_on_every_node_end_a_read_with_the_resume_offset(
    a: ScriptedServer, b: ScriptedServer, tails: bool
) -> None:
    first, _, _ = log(3, 1, 2)

    async def damaged(request: log_pb2.TailRequest) -> AsyncIterator[bytes | ServiceError]:
        a.scripts.append(damaged)
        yield list_response(*[first][request.from_offset :])
        yield Unavailable("offsets 3 to 3 can't be read", offset=4)

    a.scripts.append(damaged)
    await b.stop()
    async with AsyncClient([a.address, b.address], token="", timeout_s=0.3) as client:
        records = client.tail() if tails else client.list()
        assert await first_offsets(records, 3) == [0, 1, 2]
        with pytest.raises(Unavailable, match="offsets 3 to 3") as caught:
            await offsets(records)
    assert caught.value.offset == 4


async def test_a_tail_continues_on_a_node_where_the_next_record_is_intact(a: ScriptedServer, b: ScriptedServer) -> None:
    first, second = log(3, 2)
    a.scripts.append([list_response(), list_response(first), Unavailable("offsets 3 to 4 can't be read", offset=5)])
    b.scripts.append([list_response(), list_response(second)])
    async with AsyncClient([a.address, b.address], token="") as client:
        assert await first_offsets(client.tail(), 5) == list(range(5))


async def test_a_list_gives_up_at_its_timeout(a: ScriptedServer) -> None:
    await a.stop()
    async with AsyncClient(a.address, token="", timeout_s=0.2) as client:
        with pytest.raises(Unavailable, match=a.address):
            await offsets(client.list())


async def test_a_read_does_not_wait_forever_for_a_stalled_node(a: ScriptedServer, b: ScriptedServer) -> None:
    first, second = log(2, 2)

    async def hangs(request: object) -> AsyncIterator[bytes | ServiceError]:
        yield list_response(first)
        await forever()

    a.scripts.append(hangs)
    b.scripts.append([list_response(second)])
    async with AsyncClient([a.address, b.address], token="", timeout_s=0.2) as client:
        assert await offsets(client.list()) == [0, 1, 2, 3]


async def test_a_rate_limited_reader_retries_after_the_requested_delay(a: ScriptedServer, client: AsyncClient) -> None:
    [body] = log(2)
    a.scripts += [[RateLimited("too many", retry_after_s=0.1)], [list_response(body)]]
    loop = asyncio.get_running_loop()
    begun = loop.time()
    assert await offsets(client.list()) == [0, 1]
    assert loop.time() - begun >= 0.1


@pytest.mark.extended
async def test_a_large_record_is_read_intact(a: ScriptedServer, client: AsyncClient) -> None:
    payload = bytes(32 << 20)
    a.scripts.append([list_response(LogBuilder().add_messages(messages("large", payloads=[payload])).batch.body)])
    [record] = [record async for record in client.list()]
    assert record.payload == payload


async def test_a_tail_yields_new_records_and_skips_keepalives(a: ScriptedServer, client: AsyncClient) -> None:
    first, second = log(2, 1)
    more = asyncio.Event()

    async def follow(request: Any) -> AsyncIterator[bytes | ServiceError]:
        assert (request.from_offset, request.level) == (0, "local")
        yield list_response(first, commit_size=1)
        yield list_response(commit_size=1)
        await more.wait()
        yield list_response(second, commit_size=3)
        await forever()

    a.scripts.append(follow)
    tail = client.tail(level="local")
    records = [await soon(anext(tail)) for _ in range(2)]
    assert [(record.offset, record.committed) for record in records] == [(0, True), (1, False)]
    more.set()
    assert (await soon(anext(tail))).offset == 2
    await tail.aclose()


async def test_a_tail_resumes_after_every_kind_of_interruption(a: ScriptedServer, b: ScriptedServer) -> None:
    bodies = log(2, 2, 2, 2)

    async def dies(request: object) -> AsyncIterator[bytes | ServiceError]:
        yield list_response(bodies[2])
        await forever()

    a.scripts += [[list_response(bodies[0])], dies]  # the first ends well, which a tail never should
    b.scripts += [
        [list_response(bodies[1]), Unavailable("going down")],
        [list_response(bodies[3])],
        [RateLimited("x")] * 99,
    ]
    async with AsyncClient([a.address, b.address], token="") as client:
        tail = client.tail()
        assert await first_offsets(tail, 6) == list(range(6))
        await a.stop()
        assert await first_offsets(tail, 2) == [6, 7]
        await tail.aclose()
    assert [request.from_offset for request in a.requests] == [0, 4]
    assert [request.from_offset for request in b.requests][:2] == [2, 6]


@pytest.mark.extended
async def test_an_established_tail_never_gives_up_and_reports_that_it_waits(a: ScriptedServer) -> None:
    first, second = log(2, 1)
    a.scripts.append([list_response(first)])
    async with AsyncClient(a.address, token="", timeout_s=0.5) as client:
        told: asyncio.Queue[ServiceError | None] = asyncio.Queue()
        tail = client.tail_batches(waits=told.put_nowait)
        assert len(await soon(anext(tail))) == 2
        following = asyncio.ensure_future(anext(tail))
        await a.stop()
        assert isinstance(await soon(told.get()), Unavailable)
        done, _ = await asyncio.wait([following], timeout=1.5)  # several times the client's timeout
        assert not done
        a.scripts[:] = [[list_response(second)]]
        await a.start()
        assert [record.offset for record in await soon(following)] == [2]
        assert [told.get_nowait(), told.empty()] == [None, True], "each is told once"
        await tail.aclose()


async def test_a_tail_that_cannot_connect_at_the_start_raises(a: ScriptedServer) -> None:
    await a.stop()
    async with AsyncClient(a.address, token="", timeout_s=0.2) as client:
        with pytest.raises(Unavailable, match=a.address):
            await first_offsets(client.tail(), 1)


async def test_leaving_a_tail_ends_the_call_on_the_server(a: ScriptedServer, client: AsyncClient) -> None:
    [body] = log(2)
    left = asyncio.Event()

    async def follow(request: object) -> AsyncIterator[bytes | ServiceError]:
        try:
            yield list_response(body)
            await forever()
        finally:
            left.set()

    a.scripts.append(follow)
    tail = client.tail()
    await anext(tail)
    await tail.aclose()
    await soon(left.wait())


async def test_invalid_arguments_are_rejected_immediately(a: ScriptedServer, client: AsyncClient) -> None:
    wrong: list[Callable[[], object]] = [
        lambda: client.list(-1),
        lambda: client.list(1 << 63),
        lambda: client.list(limit=-1),
        lambda: client.list(level="strict"),
        lambda: client.tail(level="linearizable"),
        lambda: client.tail(-1),
    ]
    for call in wrong:
        with pytest.raises(BadRequest):
            call()
    assert a.requests == []


async def test_an_interrupted_list_by_time_is_not_ended_by_a_lagging_node(a: ScriptedServer, b: ScriptedServer) -> None:
    first, _ = log(2, 2)
    a.scripts.append([list_response(first, commit_size=4), Unavailable("gone")])
    b.scripts.append([Unavailable("it is behind")])
    a.scripts.append([list_response(commit_size=4)])
    async with AsyncClient([a.address, b.address], token="") as client:
        assert await offsets(client.list(since=at_ms(1), limit=3)) == [0, 1]
    assert [(each.HasField("min_offset"), each.min_offset) for each in b.requests] == [(True, 3)]


async def test_closing_ends_reads_with_a_client_error_and_rejects_new_ones(a: ScriptedServer) -> None:
    [body] = log(1)

    async def waits(_: object) -> AsyncIterator[bytes | ServiceError]:
        yield list_response(body)
        await forever()

    a.scripts += [waits, waits]
    client = AsyncClient(a.address, token="")
    reads = [client.tail(), client.list()]
    for read in reads:
        await soon(anext(read))
    waiting = [asyncio.ensure_future(anext(read)) for read in reads]
    await asyncio.sleep(0)
    await client.close()
    later: list[Awaitable[object]] = [client.status(), anext(client.list()), client.outcome("x")]
    for each in [*waiting, *later]:
        with pytest.raises(Unavailable, match="the client was closed"):
            await soon(each)


@pytest.mark.extended
async def test_a_node_that_hangs_leaves_time_for_the_others(a: ScriptedServer, b: ScriptedServer) -> None:
    [body] = log(2)

    async def hangs(_: object) -> AsyncIterator[bytes | ServiceError]:
        await forever()
        yield b""

    a.scripts += [hangs] * 4
    b.scripts += [[list_response(body)]] * 4
    async with AsyncClient([a.address, b.address], token="", timeout_s=3.0) as client:
        async with asyncio.timeout(3.0):
            reads = await asyncio.gather(*(offsets(client.list()) for _ in range(4)))
    assert reads == [[0, 1]] * 4


def test_the_response_timeout_grows_with_each_attempt() -> None:
    reader = Nodes(("a", "b"), Connections(""), timeout_s=10.0)

    def waits(**known: bool) -> list[float]:
        return [reader._wait_s(timeouts=tries, left_s=9.0, **known) for tries in (0, 1, 3, 99)]

    assert waits(endless=True, heard=True) == [10.0, 20.0, 80.0, 640.0]
    assert waits(endless=False, heard=False) == [5.0, 9.0, 9.0, 9.0]
    assert waits(endless=False, heard=True) == [10.0] * 4


async def _hangs(_: object) -> AsyncIterator[bytes | ServiceError]:
    await forever()
    yield b""


@pytest.mark.extended
async def test_a_tail_whose_first_node_hangs_goes_to_another(a: ScriptedServer, b: ScriptedServer) -> None:
    [body] = log(1)
    a.scripts.append(_hangs)
    b.scripts.append([list_response(), list_response(body)])
    async with AsyncClient([a.address, b.address], token="", timeout_s=3.0) as client:
        assert (await soon(anext(client.tail()))).offset == 0


@pytest.mark.extended
async def test_immediate_errors_do_not_extend_the_timeout_for_a_silent_node(
    a: ScriptedServer, b: ScriptedServer
) -> None:
    first, second = log(1, 1)
    refused = [Unavailable("restarting")]
    a.scripts += [[list_response(first), *refused], refused, refused, refused, _hangs]
    b.scripts += [refused] * 4 + [[list_response(), list_response(second)]]
    async with AsyncClient([a.address, b.address], token="") as client:
        client._nodes = Nodes([a.address, b.address], client._connections, timeout_s=10.0, tail_silence_s=0.3)
        tail = client.tail()
        await soon(anext(tail))
        async with asyncio.timeout(4.0):  # the attempts take up to 2.5; seven doublings would take 20
            assert (await anext(tail)).offset == 1


@pytest.mark.extended
async def test_a_tail_backs_off_from_a_node_that_only_greets(a: ScriptedServer) -> None:
    a.scripts += [[list_response(), Unavailable("offset 0 is damaged")]] * 5000
    async with AsyncClient(a.address, token="") as client:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(client.tail()), 1.0)
    assert len(a.requests) < 50


async def test_a_reader_cancelled_while_its_call_ends_is_cancelled() -> None:
    """Otherwise the reader of a closed client would continue on the next node."""
    call = EndingCall(socket_closed_error)
    task = asyncio.create_task(read_response(cast("Any", call), "127.0.0.1:1"))
    await soon(call.waited_for.wait())
    task.cancel()
    await soon(asyncio.wait([task]))
    assert task.cancelled()


async def test_the_node_searches_and_a_search_continues_on_another_node(a: ScriptedServer, b: ScriptedServer) -> None:
    a.scripts += [[page((3, "anna"), next_offset=40, has_more=True)], [Unavailable("gone")]]
    b.scripts += [[page(next_offset=70, has_more=True)], [page((89, "anna"), (90, "anna"), next_offset=99, size=99)]]
    async with AsyncClient([a.address, b.address], token="") as client:
        assert await offsets(client.list(author="anna")) == [3, 89]
    searches = [(each.from_offset, each.min_offset, each.filter.author) for each in a.requests + b.requests]
    assert searches == [(0, 0, "anna"), (40, 89, "anna"), (40, 89, "anna"), (70, 89, "anna")]


async def test_a_limit_holds_even_if_the_node_ignores_it(a: ScriptedServer, client: AsyncClient) -> None:
    a.scripts += [[page((1, "anna"), next_offset=2, has_more=True)]]
    a.scripts += [[page((3, "anna"), (4, "anna"), next_offset=5, has_more=True)]]
    assert await offsets(client.list(author="anna", limit=2)) == [1, 3]


async def test_a_search_that_goes_backwards_is_an_error(a: ScriptedServer, client: AsyncClient) -> None:
    for wrong in page((4, "anna"), next_offset=9), page((6, "anna"), next_offset=6):
        a.scripts += [[wrong]]
        with pytest.raises(PeerError, match="expected offset"):
            await offsets(client.list(5, author="anna"))


async def test_a_list_ends_at_its_limit_although_the_node_sends_more(a: ScriptedServer, client: AsyncClient) -> None:
    async def endless(_: object) -> AsyncIterator[bytes | ServiceError]:
        yield list_response(*log(3))
        await forever()

    a.scripts.append(endless)
    async with asyncio.timeout(5):  # less than the client's timeout
        assert await offsets(client.list(limit=2)) == [0, 1]


def test_later_pages_of_a_search_wait_for_the_whole_log_of_the_first_page() -> None:
    first = Range(0, end=10, min_offset=50).within(100)
    assert (first.end, first.min_offset) == (10, 99)
    assert first.within(200) == first
