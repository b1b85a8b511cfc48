"""Tests for AsyncClient.post against a real gRPC server whose scripted responses are valid, invalid or missing."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable

import pytest

from replicad.client import AsyncClient, Posted
from replicad.client.post.poster import PostTiming
from replicad.errors import (
    Applied,
    BadRequest,
    IdConflict,
    InternalError,
    NotMaster,
    OutcomeUnknown,
    RateLimited,
    ServiceError,
    StorageFull,
    TooLarge,
    Unauthorized,
    Unavailable,
    WriteConcernTimeout,
)
from replicad.log.results import FrameResult, Run
from replicad.wire.posts import PostFrame
from tests.support.ending_call import EndingCall, socket_closed_error
from tests.support.scripted_server import PostCall, ScriptedServer, soon

SHORT_S = 0.5  # for posts that must time out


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


def client_without_probes(*servers: ScriptedServer) -> AsyncClient:
    """Return a client that never probes for a newer master. After a stall, a test would take the probe for a retry."""
    client = AsyncClient([server.address for server in servers], token="")
    client._start_poster(PostTiming(silence_s=60))
    return client


def posting(
    client: AsyncClient, *ids: str, concern: int | None = None, timeout_s: float | None = None
) -> list[asyncio.Task[Posted]]:
    """Start concurrent posts with these ids. Each payload is its id."""
    return [
        asyncio.ensure_future(client.post(each, id=each, write_concern=concern, timeout_s=timeout_s)) for each in ids
    ]


async def error_of(post: asyncio.Task[Posted]) -> ServiceError:
    with pytest.raises(ServiceError) as caught:
        await soon(post)
    return caught.value


async def test_concurrent_posts_share_a_frame_and_get_separate_responses(
    a: ScriptedServer, client: AsyncClient
) -> None:
    posts = posting(client, "x", "y", "z")
    call = await a.call()
    frame = await call.frame()
    assert frame.messages.ids == ["x", "y", "z"]
    assert frame.messages.payloads == [b"x", b"y", b"z"]
    call.accept(frame, first_offset=7, nodes=2)
    assert await soon(asyncio.gather(*posts)) == [
        Posted("x", 7, False, 2),
        Posted("y", 8, False, 2),
        Posted("z", 9, False, 2),
    ]


async def test_all_frames_go_on_one_stream_and_may_be_acknowledged_in_any_order(
    a: ScriptedServer, client: AsyncClient
) -> None:
    [first] = posting(client, "x")
    call = await a.call()
    first_frame = await call.frame()
    [second] = posting(client, "y")
    second_frame = await call.frame()
    call.accept(second_frame, first_offset=2)
    assert (await soon(second)).offset == 2
    assert not first.done()
    call.accept(first_frame, first_offset=1)
    assert (await soon(first)).offset == 1
    assert a.calls.empty()


async def test_a_frame_carries_its_write_concern_and_a_shortened_timeout(
    a: ScriptedServer, client: AsyncClient
) -> None:
    posts = posting(client, "x", concern=3, timeout_s=2.0)
    call = await a.call()
    frame = await call.frame()
    assert frame.write_concern == "3"
    assert 1000 < frame.timeout_ms <= 1800
    call.accept(frame)
    await soon(posts[0])


async def test_the_token_is_sent_with_the_call(a: ScriptedServer) -> None:
    async with AsyncClient(a.address, token="secret") as client:
        [post] = posting(client, "x")
        call = await a.call()
        assert call.metadata["authorization"] == "Bearer secret"
        call.accept(await call.frame())
        await soon(post)


async def test_w3_waits_while_w1_continues(a: ScriptedServer, client: AsyncClient) -> None:
    [three] = posting(client, "slow", concern=3)
    call = await a.call()
    slow = await call.frame()
    for index in range(20):
        [one] = posting(client, f"fast-{index}", concern=1)
        call.accept(await call.frame(), first_offset=index)
        await soon(one)
    assert not three.done()
    call.accept(slow, first_offset=99, nodes=3)
    assert (await soon(three)).nodes == 3


async def test_posts_follow_a_redirect_from_a_worker_to_the_master(
    a: ScriptedServer, b: ScriptedServer, client: AsyncClient
) -> None:
    posts = posting(client, "x", "y")
    worker = await a.call()
    frame = await worker.frame()
    worker.reject(frame, NotMaster("ask b", master="b", master_address=b.address))
    master = await b.call()
    again = await master.frame()
    assert again.messages == frame.messages
    master.accept(again)
    assert [each.offset for each in await soon(asyncio.gather(*posts))] == [0, 1]
    await soon(worker.half_closed.wait())


async def test_frames_still_waiting_on_the_old_master_get_their_responses_from_it(
    a: ScriptedServer, b: ScriptedServer, client: AsyncClient
) -> None:
    [old] = posting(client, "old", concern=3)
    first = await a.call()
    waiting = await first.frame()
    [new] = posting(client, "new")
    first.reject(await first.frame(), NotMaster(master_address=b.address))
    second = await b.call()
    second.accept(await second.frame())
    await soon(new)
    first.accept(waiting, first_offset=5, nodes=3)
    assert (await soon(old)).offset == 5


async def test_a_node_that_knows_no_master_is_left_for_the_next_address(a: ScriptedServer, b: ScriptedServer) -> None:
    async with client_without_probes(a, b) as client:
        [post] = posting(client, "x")
        worker = await a.call()
        worker.reject(await worker.frame(), NotMaster("nobody knows"))
        master = await b.call()
        master.accept(await master.frame(), first_offset=3)
        assert (await soon(post)).offset == 3


@pytest.mark.parametrize("error", [None, Unavailable("going down"), InternalError("oops")])
async def test_posts_on_a_broken_stream_are_resent_with_the_same_ids(
    a: ScriptedServer, b: ScriptedServer, error: ServiceError | None
) -> None:
    async with client_without_probes(a, b) as client:
        posts = posting(client, "x", "y")
        broken = await a.call()
        sent = await broken.frame()
        broken.end(error)
        call = await b.call()
        again = await call.frame()
        assert again.messages == sent.messages
        call.accept(again, duplicate=True)
        assert [each.duplicate for each in await soon(asyncio.gather(*posts))] == [True, True]


async def test_a_server_that_dies_and_comes_back_is_found_again(a: ScriptedServer, client: AsyncClient) -> None:
    [post] = posting(client, "x")
    await (await a.call()).frame()
    await a.stop()
    await a.start()
    call = await a.call()
    call.accept(await call.frame(), first_offset=4)
    assert (await soon(post)).offset == 4


async def test_no_listener_means_unavailable_and_not_applied(a: ScriptedServer) -> None:
    await a.stop()
    async with AsyncClient(a.address, token="", timeout_s=SHORT_S) as client:
        error = await error_of(posting(client, "x")[0])
    assert (type(error), error.applied) == (Unavailable, Applied.NO)
    assert a.address in error.message


async def test_rejections_until_the_timeout_mean_not_applied(a: ScriptedServer) -> None:
    refused: list[PostFrame] = []

    def refuse(call: PostCall, frame: PostFrame) -> None:
        refused.append(frame)
        call.reject(frame, Unavailable("only 1 of 3 nodes is there"))

    a.on_frame = refuse
    async with AsyncClient(a.address, token="", timeout_s=SHORT_S) as client:
        error = await error_of(posting(client, "x")[0])
    assert (type(error), error.applied, error.message) == (Unavailable, Applied.NO, "only 1 of 3 nodes is there")
    assert len(refused) >= 2


async def test_rejected_message_is_not_resent_just_before_its_deadline(a: ScriptedServer, client: AsyncClient) -> None:
    """The outcome is known now. With another attempt in flight at the deadline, it would be unknown."""
    client._start_poster(PostTiming(min_retry_left_s=60.0))
    [post] = posting(client, "x")
    call = await a.call()
    call.reject(await call.frame(), Unavailable("only 1 of 3 nodes is there"))
    error = await error_of(post)
    assert (type(error), error.applied) == (Unavailable, Applied.NO)


async def test_no_response_in_time_is_an_unknown_outcome(a: ScriptedServer, client: AsyncClient) -> None:
    [post] = posting(client, "x", timeout_s=SHORT_S)
    await (await a.call()).frame()
    error = await error_of(post)
    assert (type(error), error.applied) == (OutcomeUnknown, Applied.UNKNOWN)


async def test_an_unknown_outcome_carries_the_message_id(a: ScriptedServer, client: AsyncClient) -> None:
    post = asyncio.ensure_future(client.post("the library names this one", timeout_s=SHORT_S))
    frame = await (await a.call()).frame()
    error = await error_of(post)
    assert type(error) is OutcomeUnknown
    assert [error.id] == frame.messages.ids


async def test_lost_attempt_stays_unknown_after_rejections_by_other_nodes(a: ScriptedServer, b: ScriptedServer) -> None:
    async with AsyncClient([a.address, b.address], token="", timeout_s=SHORT_S) as client:
        [post] = posting(client, "x")
        await (await a.call()).frame()
        b.on_frame = lambda call, frame: call.reject(frame, NotMaster("not me"))
        await a.stop()
        error = await error_of(post)
    assert (type(error), error.applied) == (OutcomeUnknown, Applied.UNKNOWN)


async def test_final_rejection_after_a_lost_attempt_is_an_unknown_outcome(a: ScriptedServer, b: ScriptedServer) -> None:
    async with client_without_probes(a, b) as client:
        [post] = posting(client, "x")
        await (await a.call()).frame()
        await a.stop()
        call = await b.call()
        call.reject(await call.frame(), StorageFull("disk full"))
        error = await error_of(post)
    assert (type(error), error.applied) == (StorageFull, Applied.UNKNOWN)


@pytest.mark.parametrize("kind", [StorageFull, Unauthorized, IdConflict, BadRequest, TooLarge])
async def test_permanent_rejection_is_raised_immediately(
    a: ScriptedServer, client: AsyncClient, kind: type[ServiceError]
) -> None:
    [post] = posting(client, "x")
    call = await a.call()
    call.reject(await call.frame(), kind("no"))
    error = await error_of(post)
    assert (type(error), error.message, error.applied) == (kind, "no", Applied.NO)
    assert call.frames.empty()


@pytest.mark.parametrize("error", [StorageFull("disk full"), WriteConcernTimeout("on 1 of 2 nodes", offset=0)])
async def test_a_post_without_a_timeout_waits_out_a_full_disk_and_a_missing_node(
    a: ScriptedServer, client: AsyncClient, error: ServiceError
) -> None:
    [post] = posting(client, "x", timeout_s=math.inf)
    call = await a.call()
    first = await call.frame()
    assert await client.delay_reason() is None
    call.reject(first, error)
    second = await call.frame()
    call.respond(FrameResult(second.sequence, errors=((0, error),)))
    third = await call.frame()
    assert first.messages == second.messages == third.messages
    reason = await client.delay_reason()
    assert reason is not None
    assert reason.message == error.message
    call.accept(third, first_offset=3)
    assert (await soon(post)).offset == 3
    assert await client.delay_reason() is None


async def test_rejected_frames_are_resent_in_order(a: ScriptedServer, client: AsyncClient) -> None:
    posts = posting(client, "x")
    call = await a.call()
    frames = [await call.frame()]
    for each in ("y", "z"):
        posts += posting(client, each)
        frames.append(await call.frame())
    for frame in frames:
        call.reject(frame, RateLimited("slower", retry_after_s=0.05))
    again = [await call.frame() for _ in frames]
    assert [frame.messages.ids for frame in again] == [["x"], ["y"], ["z"]]
    call.accept(*again)
    await soon(asyncio.gather(*posts))


async def test_a_write_concern_timeout_reports_offset_and_nodes(a: ScriptedServer, client: AsyncClient) -> None:
    posts = posting(client, "x", "y", concern=3)
    call = await a.call()
    frame = await call.frame()
    errors = tuple((index, WriteConcernTimeout("late", offset=5 + index, nodes=2)) for index in range(2))
    call.respond(FrameResult(frame.sequence, errors=errors))
    received = [await error_of(post) for post in posts]
    assert [(type(each), each.offset, each.nodes, each.applied) for each in received] == [
        (WriteConcernTimeout, 5, 2, Applied.YES),
        (WriteConcernTimeout, 6, 2, Applied.YES),
    ]


async def test_a_conflict_affects_only_its_own_caller(a: ScriptedServer, client: AsyncClient) -> None:
    x, y, z = posting(client, "x", "y", "z")
    call = await a.call()
    frame = await call.frame()
    runs = (Run(0, 1, 8, False), Run(2, 1, 9, False))
    call.respond(FrameResult(frame.sequence, runs, ((1, IdConflict("y is taken", offset=3)),), nodes=2))
    error = await error_of(y)
    assert (type(error), error.offset) == (IdConflict, 3)
    assert [(await soon(x)).offset, (await soon(z)).offset] == [8, 9]


async def test_a_message_that_invalidates_its_frame_fails_no_other_message(
    a: ScriptedServer, client: AsyncClient
) -> None:
    ids = [f"m{index}" for index in range(9)]
    posts = posting(client, *ids)
    call = await a.call()
    offset, answered = 0, 0
    while answered < len(ids):
        frame = await call.frame()
        if "m4" not in frame.messages.ids:
            call.accept(frame, first_offset=offset)
            offset += len(frame.messages)
            answered += len(frame.messages)
        else:
            call.reject(frame, TooLarge("too large"))
            answered += len(frame.messages) == 1
    error = await error_of(posts.pop(4))
    assert (type(error), error.applied) == (TooLarge, Applied.NO)
    results = await soon(asyncio.gather(*posts))
    assert sorted(each.offset for each in results) == list(range(8))
    assert [each.id for each in results] == [each for each in ids if each != "m4"]


async def test_only_retryable_messages_are_resent(a: ScriptedServer, client: AsyncClient) -> None:
    x, y, z = posting(client, "x", "y", "z")
    call = await a.call()
    frame = await call.frame()
    errors = ((0, OutcomeUnknown("stopped")), (2, Unavailable("stopped")))
    call.respond(FrameResult(frame.sequence, (Run(1, 1, 4, False),), errors, nodes=2))
    assert (await soon(y)).offset == 4
    again = await call.frame()
    assert again.messages.ids == ["x", "z"]
    call.accept(again, first_offset=6)
    assert [(await soon(x)).offset, (await soon(z)).offset] == [6, 7]


async def test_unknown_outcome_stays_unknown_after_later_rejections(a: ScriptedServer) -> None:
    def fail_first(call: PostCall, frame: PostFrame) -> None:
        if frame.sequence == 1:
            call.respond(FrameResult(frame.sequence, errors=((0, OutcomeUnknown("stopped")),)))
        else:
            call.reject(frame, Unavailable("stopping"))

    a.on_frame = fail_first
    async with AsyncClient(a.address, token="", timeout_s=SHORT_S) as client:
        error = await error_of(posting(client, "x")[0])
    assert (type(error), error.applied) == (OutcomeUnknown, Applied.UNKNOWN)


async def test_a_rate_limited_client_pauses_for_the_requested_time(a: ScriptedServer, client: AsyncClient) -> None:
    [post] = posting(client, "x")
    call = await a.call()
    loop = asyncio.get_running_loop()
    call.reject(await call.frame(), RateLimited("slow down", retry_after_s=0.15))
    refused_at = loop.time()
    [later] = posting(client, "y")
    for frame in (await call.frame(), await call.frame()):
        assert loop.time() - refused_at >= 0.14
        call.accept(frame)
    await soon(asyncio.gather(post, later))


async def test_pause_longer_than_the_timeout_fails_immediately(a: ScriptedServer, client: AsyncClient) -> None:
    [post] = posting(client, "x", timeout_s=5.0)
    call = await a.call()
    call.reject(await call.frame(), RateLimited("come back later", retry_after_s=60))
    error = await error_of(post)
    assert (type(error), error.retry_after_s, error.applied) == (RateLimited, 60.0, Applied.NO)


async def test_a_persistent_internal_error_leaves_the_outcome_unknown(a: ScriptedServer) -> None:
    def fail_first(call: PostCall, frame: PostFrame) -> None:
        call.reject(frame, InternalError("a bug") if frame.sequence == 1 else Unavailable("stopping"))

    a.on_frame = fail_first
    async with AsyncClient(a.address, token="", timeout_s=SHORT_S) as client:
        error = await error_of(posting(client, "x")[0])
    assert (type(error), error.applied) == (OutcomeUnknown, Applied.UNKNOWN)


async def test_an_internal_error_is_retried(a: ScriptedServer, client: AsyncClient) -> None:
    [post] = posting(client, "x")
    call = await a.call()
    call.reject(await call.frame(), InternalError("a bug"))
    call.accept(await call.frame(), first_offset=2)
    assert (await soon(post)).offset == 2


async def test_a_message_awaiting_retry_survives_many_distinct_timeouts(a: ScriptedServer, client: AsyncClient) -> None:
    """Each timeout has its own frames, and the state kept for unused timeouts is limited."""
    client._start_poster(PostTiming(retry_delay=lambda attempt, rng: 0.2))
    [post] = posting(client, "x")
    call = await a.call()
    refused = await call.frame()
    a.on_frame = lambda call, frame: call.accept(frame)
    call.reject(refused, InternalError("a bug"))
    [probe] = posting(client, "probe", concern=1)
    await soon(probe)  # the rejection has arrived by now
    await soon(asyncio.gather(*(client.post("y", timeout_s=20.0 + index) for index in range(100))))
    assert (await soon(post)).id == "x"


async def test_wrong_token_fails_all_waiting_posts_immediately(a: ScriptedServer) -> None:
    a.reject_streams = Unauthorized("who are you?")
    async with AsyncClient(a.address, token="wrong") as client:
        posts = [*posting(client, "x", concern=1), *posting(client, "y", concern=2)]
        errors = [await error_of(post) for post in posts]
    assert [(type(each), each.message, each.applied) for each in errors] == [
        (Unauthorized, "who are you?", Applied.NO)
    ] * 2


async def test_frames_are_sent_even_if_the_server_sends_no_greeting(a: ScriptedServer, client: AsyncClient) -> None:
    a.greets = False
    [post] = posting(client, "x")
    call = await a.call()
    call.accept(await call.frame(), first_offset=3)
    assert (await soon(post)).offset == 3


async def test_response_that_comes_too_late_is_ignored(a: ScriptedServer, client: AsyncClient) -> None:
    call, late = await _time_out(a, client)
    [post] = posting(client, "y")
    fresh = await call.frame()
    call.accept(late, fresh, first_offset=5)
    assert (await soon(post)).offset == 6


async def _time_out(a: ScriptedServer, client: AsyncClient) -> tuple[PostCall, PostFrame]:
    """Leave a frame whose caller has timed out on a live stream."""
    [first] = posting(client, "w")
    call = await a.call()
    early = await call.frame()
    [post] = posting(client, "x", timeout_s=SHORT_S)
    late = await call.frame()
    call.accept(early)  # something was heard since `x` went out: the stream is not taken for dead
    await soon(first)
    assert isinstance(await error_of(post), OutcomeUnknown)
    return call, late


@pytest.mark.parametrize("clock_step_s", [1e-9, 0.25], ids=["fine-clock", "coarse-clock"])
@pytest.mark.extended
async def test_client_moves_on_from_a_node_that_never_responds(
    clock_step_s: float, a: ScriptedServer, b: ScriptedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This also holds if the greeting and the first frame have the same loop time."""
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: time.monotonic() // clock_step_s * clock_step_s)
    async with AsyncClient([a.address, b.address], token="") as client:
        # Opening the stream uses up part of the post's timeout. The remainder must still count as sustained silence.
        client._start_poster(PostTiming(silence_s=0.05))
        await client.status(a.address)  # connect first: otherwise b may be connected sooner
        [post] = posting(client, "x", timeout_s=SHORT_S)
        await (await a.call()).frame()
        assert isinstance(await error_of(post), OutcomeUnknown)
        await client.status(b.address)  # likewise: on a busy machine, b's head start may end before it is connected
        b.on_frame = lambda call, frame: call.accept(frame, first_offset=1)
        [next_post] = posting(client, "y")
        assert (await soon(next_post)).offset == 1


async def test_the_client_moves_on_from_a_server_that_only_accepts_connections(b: ScriptedServer) -> None:
    connections: list[asyncio.StreamWriter] = []
    silent = await asyncio.start_server(lambda reader, writer: connections.append(writer), "127.0.0.1", 0)
    host, port = silent.sockets[0].getsockname()
    async with AsyncClient([f"{host}:{port}", b.address], token="") as client:
        [post] = posting(client, "x")
        call = await b.call()
        call.accept(await call.frame(), first_offset=1)
        assert (await soon(post)).offset == 1
    silent.close()  # from Python 3.12 on, `async with` would wait for the connections to close
    for writer in connections:
        writer.close()
    assert connections


async def test_a_result_that_does_not_match_its_frame_is_rejected(a: ScriptedServer, b: ScriptedServer) -> None:
    async with client_without_probes(a, b) as client:
        posts = posting(client, "x", "y")
        liar = await a.call()
        frame = await liar.frame()
        liar.respond(FrameResult(frame.sequence, (Run(0, 1, 3, False),)))
        call = await b.call()
        call.accept(await call.frame(), first_offset=8)
        assert [each.offset for each in await soon(asyncio.gather(*posts))] == [8, 9]


async def test_a_cancelled_caller_does_not_affect_the_others(a: ScriptedServer, client: AsyncClient) -> None:
    x, y = posting(client, "x", "y")
    call = await a.call()
    frame = await call.frame()
    x.cancel()
    call.accept(frame, first_offset=1)
    assert (await soon(y)).offset == 2
    assert x.cancelled()


@pytest.mark.parametrize("end", [None, socket_closed_error])
async def test_closing_does_not_hang_while_the_stream_is_ending(
    a: ScriptedServer, monkeypatch: pytest.MonkeyPatch, end: Callable[[], Exception] | None
) -> None:
    ending = EndingCall(end)
    async with AsyncClient(a.address, token="") as client:
        (first,) = posting(client, "first")
        call = await a.call()
        call.accept(await call.frame())
        await soon(first)
        monkeypatch.setattr(client._poster._stream, "call", ending)  # type: ignore[union-attr]
        (second,) = posting(client, "second")
        await soon(ending.waited_for.wait())
        await soon(client.close())
    assert isinstance(await error_of(second), OutcomeUnknown)


async def test_closing_gives_every_caller_the_known_outcome(a: ScriptedServer) -> None:
    client = AsyncClient(a.address, token="")
    [sent] = posting(client, "x")
    await (await a.call()).frame()
    [unsent] = posting(client, "y")
    await asyncio.sleep(0)  # it is in a frame that the pump has not seen yet
    await client.close()
    assert (await error_of(sent)).applied is Applied.UNKNOWN
    assert (await error_of(unsent)).applied is Applied.NO
    with pytest.raises(Unavailable, match="closed"):
        await client.post("z")


async def test_text_headers_and_a_generated_id_reach_the_server(a: ScriptedServer, client: AsyncClient) -> None:
    post = asyncio.ensure_future(client.post("é", headers={"kind": "order"}))
    call = await a.call()
    frame = await call.frame()
    assert frame.messages.payloads == ["é".encode()]
    assert frame.messages.headers == [b"\x04kind\x00\x05order"]
    call.accept(frame)
    posted = await soon(post)
    assert [posted.id] == frame.messages.ids
    assert len(posted.id) == 36


async def test_invalid_message_is_rejected_before_sending(a: ScriptedServer, client: AsyncClient) -> None:
    for wrong in (
        client.post("x", id=""),
        client.post("x", id="replicad:x"),
        client.post("x", headers={"": "v"}),
        client.post("x", write_concern=0),
        client.post(None),  # type: ignore[arg-type]
        client.post("\ud800"),
    ):
        with pytest.raises(BadRequest):
            await wrong
    with pytest.raises(TooLarge):
        await client.post(bytes((64 << 20) + 1))
    with pytest.raises(ValueError, match="timeout"):
        await client.post("x", timeout_s=0)
    assert a.calls.empty()


async def test_credentials_that_expire_during_a_post_leave_its_outcome_unknown(a: ScriptedServer) -> None:
    async with AsyncClient(a.address, token="withdrawn") as client:
        [post] = posting(client, "x")
        call = await a.call()
        await call.frame()
        a.reject_streams = Unauthorized("who are you?")
        call.end(Unauthorized("who are you?"))
        error = await error_of(post)
    assert (type(error), error.applied) == (Unauthorized, Applied.UNKNOWN)


async def test_connections_closed_for_renewed_tls_files_are_reopened(a: ScriptedServer, client: AsyncClient) -> None:
    """A call on a closed channel raises CancelledError although nobody cancelled it."""
    [post] = posting(client, "x")
    first = await (await a.call()).frame()
    for _ in range(2):  # calls under way go on until the files change once more
        client._connections._retire()
    call = await a.call()
    frame = await call.frame()
    assert (frame.messages.ids, first.messages.ids) == (["x"], ["x"])
    call.accept(frame, first_offset=3)
    assert (await soon(post)).offset == 3
    [post] = posting(client, "y")
    call.accept(await call.frame(), first_offset=4)
    assert (await soon(post)).offset == 4


async def test_the_error_says_why_a_redirect_target_is_unreachable(a: ScriptedServer, b: ScriptedServer) -> None:
    await a.stop()
    b.on_frame = lambda call, frame: call.reject(
        frame, NotMaster("n2 is a worker; the master is n1", master="n1", master_address=a.address)
    )
    async with AsyncClient([a.address, b.address], token="", timeout_s=SHORT_S) as client:
        [post] = posting(client, "x")
        error = await error_of(post)
    assert (type(error), error.applied, error.master) == (Unavailable, Applied.NO, "n1")
    assert "n2 is a worker; the master is n1, which is not responding: " in error.message


async def test_message_too_large_for_grpc_is_rejected_and_blocks_no_other(a: ScriptedServer) -> None:
    """gRPC would end the whole stream, including the other frames on it."""
    a.receive_bytes = 1 << 20
    await a.stop()
    await a.start()
    a.on_frame = lambda call, frame: call.accept(frame)
    async with AsyncClient(a.address, token="") as client:
        large = asyncio.create_task(client.post(bytes(2 << 20)))
        small = posting(client, "x", "y", concern=1)
        # ``applied`` varies here. If the rejection interrupts the write, grpc.aio replaces the status with INTERNAL
        # (grpc/grpc#36066), so the client cannot know what became of that attempt. The next test covers both cases.
        assert type(await error_of(large)) is TooLarge
        await soon(asyncio.gather(*small))


@pytest.mark.parametrize(("is_status_lost", "applied"), [(False, Applied.NO), (True, Applied.UNKNOWN)])
async def test_oversized_message_is_known_not_to_be_applied_unless_a_status_was_lost(
    a: ScriptedServer, client: AsyncClient, is_status_lost: bool, applied: Applied
) -> None:
    [post] = posting(client, "x")
    errors: list[ServiceError] = [Unavailable("Internal error from Core")] if is_status_lost else []
    errors.append(TooLarge("Received message larger than max"))
    for error in errors:
        call = await a.call()
        await call.frame()
        call.end(error)
    error = await error_of(post)
    assert (type(error), error.applied) == (TooLarge, applied)


async def test_a_client_belongs_to_one_event_loop(a: ScriptedServer) -> None:
    a.on_frame = lambda call, frame: call.accept(frame)
    client = AsyncClient(a.address, token="")

    def elsewhere() -> None:
        asyncio.run(client.post("x"))

    def again() -> None:
        for call in (client.post("y"), client.status()):
            with pytest.raises(RuntimeError, match="another event loop"):
                asyncio.run(call)

    await asyncio.to_thread(elsewhere)
    await asyncio.to_thread(again)


async def test_a_timed_out_oversized_message_does_not_fail_another_post(a: ScriptedServer) -> None:
    async with AsyncClient(a.address, token="") as client:
        [small] = posting(client, "small", concern=3)
        call = await a.call()
        await call.frame()  # it is in the log by now
        large = asyncio.create_task(client.post(bytes(1 << 20), timeout_s=SHORT_S))
        await call.frame()
        [other] = posting(client, "other", concern=1)
        call.accept(await call.frame())
        await soon(other)
        assert (await error_of(large)).applied is Applied.UNKNOWN
        call.end(TooLarge("Received message larger than max"))
        call = await a.call()
        call.accept(await call.frame(), first_offset=7, duplicate=True)
        assert (await soon(small)).offset == 7


@pytest.mark.parametrize("crashes", [True, False])
async def test_a_crashed_or_cancelled_poster_says_why_and_leaves_nothing_running(
    a: ScriptedServer, client: AsyncClient, crashes: bool
) -> None:
    async def crash() -> None:
        raise ValueError("planted")

    poster = client._start_poster()
    [post] = posting(client, "x")
    await (await a.call()).frame()
    tasks = list(poster._tasks)
    if crashes:
        poster._start_task(crash())
    else:
        poster._send_task.cancel()
    error = await error_of(post)
    assert error.applied is Applied.UNKNOWN
    assert ("planted" if crashes else "was canceled") in error.message
    await soon(asyncio.wait(tasks))


async def test_one_very_short_timeout_does_not_end_the_shared_stream(a: ScriptedServer, client: AsyncClient) -> None:
    client._start_poster(PostTiming(silence_s=60))
    [patient] = posting(client, "patient")
    call = await a.call()
    frame = await call.frame()
    [hasty] = posting(client, "hasty", timeout_s=0.05)
    await error_of(hasty)
    call.accept(frame, first_offset=7)
    assert (await soon(patient)).offset == 7


async def test_many_very_short_timeouts_leave_a_silent_node(a: ScriptedServer, b: ScriptedServer) -> None:
    b.on_frame = lambda call, frame: call.accept(frame)
    async with AsyncClient([a.address, b.address], token="", timeout_s=0.1) as client, asyncio.timeout(10):
        result: object = None
        while not isinstance(result, Posted):
            [result] = await asyncio.gather(client.post("x"), return_exceptions=True)
