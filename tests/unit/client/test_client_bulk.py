"""Tests for AsyncClient.post_many against a real gRPC server with scripted responses."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from replicad.client import AsyncClient, Client, NewMessage, Posted
from replicad.client.post.bulk import MAX_FRAMES_IN_FLIGHT
from replicad.client.post.messages import FRAME_BYTES, FRAME_MESSAGES
from replicad.errors import BadRequest, IdConflict, OutcomeUnknown, StorageFull, TooLarge, Unavailable
from replicad.log.record import decode_headers
from replicad.log.results import FrameResult, Run
from replicad.wire.posts import PostFrame
from tests.support.results import all_posted_async
from tests.support.scripted_server import PostCall, ScriptedServer, soon


@pytest.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as made:
        yield made


@pytest.fixture
async def client(server: ScriptedServer) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(server.address, token="") as made:
        yield made


class Log:
    """Accepts every frame at the next offsets."""

    def __init__(self) -> None:
        self.frames: list[PostFrame] = []
        self.size = 0

    def accept(self, call: PostCall, frame: PostFrame) -> None:
        self.frames.append(frame)
        call.accept(frame, first_offset=self.size)
        self.size += len(frame.messages)

    @property
    def payloads(self) -> list[bytes]:
        return [payload for frame in self.frames for payload in frame.messages.payloads]


@pytest.fixture
def log(server: ScriptedServer) -> Log:
    made = Log()
    server.on_frame = made.accept
    return made


async def slowly(*messages: bytes) -> AsyncIterator[bytes]:
    for message in messages:
        await asyncio.sleep(0)
        yield message


async def test_all_messages_arrive_in_order_and_so_do_the_results(log: Log, client: AsyncClient) -> None:
    messages = [b"%d" % index for index in range(20_000)]
    results = [posted async for batch in client.post_many(messages) for posted in batch]
    assert log.payloads == messages
    assert [each.offset for each in results] == list(range(20_000))
    assert [each.id for each in results] == [each for frame in log.frames for each in frame.messages.ids]
    assert max(len(frame.messages) for frame in log.frames) == FRAME_MESSAGES


async def test_an_async_iterable_is_posted_too(log: Log, client: AsyncClient) -> None:
    messages = [b"%d" % index for index in range(1000)]
    results = [posted async for batch in client.post_many(slowly(*messages)) for posted in batch]
    assert log.payloads == messages
    assert [each.offset for each in results] == list(range(1000))


async def test_a_fast_async_iterable_fills_whole_frames(log: Log, client: AsyncClient) -> None:
    async def fast() -> AsyncIterator[bytes]:
        for index in range(10_000):
            yield b"%d" % index

    results = [posted async for batch in client.post_many(fast()) for posted in batch]
    assert [each.offset for each in results] == list(range(10_000))
    assert [len(frame.messages) for frame in log.frames][:2] == [FRAME_MESSAGES, FRAME_MESSAGES]


async def test_slow_input_is_acknowledged_as_it_comes(log: Log, client: AsyncClient) -> None:
    """The next message is read only when the one before it is in the log."""
    confirmed = asyncio.Event()

    async def one_by_one() -> AsyncIterator[bytes]:
        yield b"first"
        await soon(confirmed.wait())
        yield b"second"

    offsets = []
    async for batch in client.post_many(one_by_one()):
        offsets.append(batch[0].offset)
        confirmed.set()
    assert offsets == [0, 1]


async def test_caller_ids_and_headers_are_kept(log: Log, client: AsyncClient) -> None:
    batches = client.post_many([NewMessage("a", id="mine", headers={"k": "v"}), "b"], write_concern="all")
    [[first, second]] = [batch async for batch in batches]
    assert first.id == "mine"
    [frame] = log.frames
    assert (frame.write_concern, list(frame.messages.headers)) == ("all", [b"\x01k\x00\x01v", b""])
    assert second.id == frame.messages.ids[1]


async def test_results_keep_input_order_despite_reordered_responses(
    server: ScriptedServer, client: AsyncClient
) -> None:
    large = [b"%d" % index * FRAME_BYTES for index in range(3)]
    batches = asyncio.ensure_future(all_posted_async(client.post_many(large)))
    call = await server.call()
    frames = [await call.frame() for _ in range(3)]
    for offset in (2, 0, 1):
        call.accept(frames[offset], first_offset=offset)
    assert [each.offset for each in await soon(batches)] == [0, 1, 2]


async def test_the_input_is_read_only_a_few_frames_ahead(server: ScriptedServer, client: AsyncClient) -> None:
    read = 0

    def messages() -> Iterator[bytes]:
        nonlocal read
        for read in range(1, 1001):  # noqa: B007 - counted for the test
            yield b"x" * FRAME_BYTES

    batches = client.post_many(messages())
    first = asyncio.ensure_future(anext(batches))
    call = await server.call()
    frames = [await call.frame() for _ in range(MAX_FRAMES_IN_FLIGHT)]
    probe = asyncio.ensure_future(client.post("probe", write_concern=1))
    assert (await call.frame()).messages.payloads == [b"probe"]  # and no further frame of the bulk before it
    ahead = read
    call.accept(frames[0])
    await soon(first)
    assert read == ahead
    probe.cancel()
    await batches.aclose()


async def test_each_message_has_a_result_and_an_invalid_one_stops_no_other(
    server: ScriptedServer, client: AsyncClient
) -> None:
    def answer(call: PostCall, frame: PostFrame) -> None:
        ids = frame.messages.ids
        if "large" in ids:
            call.reject(frame, TooLarge())
        else:
            runs = tuple(Run(n, 1, int(each), duplicate=False) for n, each in enumerate(ids) if each != "taken")
            errors = tuple((n, IdConflict(offset=99)) for n, each in enumerate(ids) if each == "taken")
            call.respond(FrameResult(frame.sequence, runs, errors))

    async def as_stream() -> AsyncIterator[NewMessage]:
        for message in messages:
            yield message

    server.on_frame = answer
    ids = ["1", "taken", "2", "invalid\n", "3", "large", "4"]
    messages = [NewMessage(b"", each) for each in ids]
    for source in messages, as_stream():
        results = [each async for some in client.post_many(source) for each in some]
        assert [each.id for each in results] == ids
        assert [type(each) for each in results] == [Posted, IdConflict, Posted, BadRequest, Posted, TooLarge, Posted]
        assert [each.offset for each in results] == [1, 99, 2, None, 3, None, 4]


async def test_lost_frame_is_resent_in_full(server: ScriptedServer, client: AsyncClient) -> None:
    results = asyncio.ensure_future(all_posted_async(client.post_many(["a", "b", "c"])))
    call = await server.call()
    lost = await call.frame()
    call.end(Unavailable("going down"))
    call = await server.call()
    again = await call.frame()
    assert again.messages == lost.messages
    call.respond(FrameResult(again.sequence, (Run(0, 2, 0, True), Run(2, 1, 2, False)), nodes=2))
    posted = await soon(results)
    assert [(each.offset, each.duplicate) for each in posted] == [(0, True), (1, True), (2, False)]


async def test_only_the_rest_of_a_partly_accepted_frame_is_resent(server: ScriptedServer, client: AsyncClient) -> None:
    results = asyncio.ensure_future(all_posted_async(client.post_many(["a", "b"])))
    call = await server.call()
    frame = await call.frame()
    call.respond(FrameResult(frame.sequence, (Run(0, 1, 0, False),), ((1, Unavailable("stopping")),), nodes=2))
    again = await call.frame()
    assert again.messages.ids == frame.messages.ids[1:]
    call.respond(FrameResult(again.sequence, (Run(0, 1, 1, False),), nodes=2))
    posted = await soon(results)
    assert [each.offset for each in posted] == [0, 1]


async def test_a_server_that_wants_smaller_frames_gets_them(server: ScriptedServer, client: AsyncClient) -> None:
    log = Log()

    def small_only(call: PostCall, frame: PostFrame) -> None:
        if len(frame.messages) > 10:
            call.reject(frame, TooLarge("at most 10 messages are taken"))
        else:
            log.accept(call, frame)

    server.on_frame = small_only
    messages = [b"%d" % index for index in range(100)]
    posted = await soon(all_posted_async(client.post_many(messages)))
    assert sorted(log.payloads) == sorted(messages)
    assert sorted(each.offset for each in posted) == list(range(100))
    by_id = {i: p for frame in log.frames for i, p in zip(frame.messages.ids, frame.messages.payloads, strict=True)}
    assert [by_id[each.id] for each in posted] == messages


async def test_an_input_error_is_raised_after_the_earlier_results(log: Log, client: AsyncClient) -> None:
    async def breaks() -> AsyncIterator[bytes]:
        yield b"a"
        raise OSError("disk gone")

    batches = client.post_many(breaks())
    assert [each.offset for each in await soon(anext(batches))] == [0]
    with pytest.raises(OSError, match="disk gone"):
        await soon(anext(batches))
    assert log.payloads == [b"a"]


async def test_an_empty_input_sends_no_frames(log: Log, client: AsyncClient) -> None:
    assert await all_posted_async(client.post_many([])) == []
    assert await all_posted_async(client.post_many(slowly())) == []
    assert log.frames == []


async def test_bulk_and_single_posts_share_the_stream(server: ScriptedServer, client: AsyncClient) -> None:
    bulk = asyncio.ensure_future(all_posted_async(client.post_many([b"a"])))
    single = asyncio.ensure_future(client.post(b"b"))
    call = await server.call()
    for frame in (await call.frame(), await call.frame()):
        call.accept(frame, first_offset=5 if frame.messages.payloads == [b"b"] else 4)
    assert (await soon(single)).offset == 5
    [posted] = await soon(bulk)
    assert posted.offset == 4


async def test_full_disk_ends_a_bulk_post_immediately(server: ScriptedServer, client: AsyncClient) -> None:
    server.on_frame = lambda call, frame: call.reject(frame, StorageFull("disk full"))
    posting = client.post_many([bytes(FRAME_BYTES)] * 100)
    assert [type(each) for each in await soon(anext(posting))] == [StorageFull]
    with pytest.raises(StorageFull):
        await anext(posting)


async def test_an_error_of_a_plain_iterable_is_raised_after_the_results(log: Log, client: AsyncClient) -> None:
    def breaks() -> Iterator[bytes]:
        yield from [bytes(100)] * FRAME_MESSAGES
        raise OSError("disk gone")

    sizes: list[int] = []

    async def post() -> None:
        async for results in client.post_many(breaks()):
            sizes.append(len(results))

    with pytest.raises(OSError, match="disk gone"):
        await post()
    assert sum(sizes) == log.size == FRAME_MESSAGES


async def test_closing_makes_the_outcome_of_in_flight_posts_unknown(server: ScriptedServer) -> None:
    client = AsyncClient(server.address, token="")
    posting = client.post_many([bytes(FRAME_BYTES)] * 20)
    first = asyncio.ensure_future(anext(posting))
    call = await server.call()
    call.accept(await call.frame())
    await soon(first)
    await soon(client.close())
    assert [type(each) for each in await anext(posting)] == [OutcomeUnknown]
    with pytest.raises(OutcomeUnknown):
        await anext(posting)


@pytest.mark.parametrize("is_async", [False, True])
async def test_the_input_may_reuse_its_buffer_and_its_dict(log: Log, client: AsyncClient, is_async: bool) -> None:
    def reusing() -> Iterator[Any]:
        buffer, headers = bytearray(1), {}
        for number in range(3):
            buffer[0], headers["n"] = number, str(number)
            yield buffer
            yield NewMessage(buffer, headers=headers)  # type: ignore[arg-type]

    async def as_stream() -> AsyncIterator[Any]:
        for message in reusing():
            yield message

    await all_posted_async(client.post_many(as_stream() if is_async else reusing()))
    assert log.payloads == [bytes([number]) for number in (0, 0, 1, 1, 2, 2)]
    sent = [decode_headers(each) for frame in log.frames for each in frame.messages.headers if each]
    assert sent == [{"n": "0"}, {"n": "1"}, {"n": "2"}]


async def test_an_id_of_another_type_fails_only_its_message(log: Log, client: AsyncClient) -> None:
    messages = [b"before", NewMessage(b"", id=7.5), b"after"]  # type: ignore[arg-type]
    results = [each async for some in client.post_many(messages) for each in some]  # type: ignore[arg-type]
    assert ([type(each) for each in results], log.payloads) == ([Posted, BadRequest, Posted], [b"before", b"after"])


async def test_results_that_are_dropped_unread_warn_at_the_line_of_the_call(
    client: AsyncClient, recwarn: pytest.WarningsRecorder
) -> None:
    async def stream() -> AsyncIterator[str]:
        yield "one"

    with Client("127.0.0.1:1", token="") as blocking:
        assert list(blocking.post_many([])) == []
        assert await all_posted_async(client.post_many([])) == []
        blocking.post_many(["one"])
        client.post_many(["one"])
        client.post_many(stream())
    assert [each.filename for each in recwarn if "posted NOTHING" in str(each.message)] == [__file__] * 3
