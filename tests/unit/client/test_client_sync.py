"""Tests for the blocking client, called from threads against a real gRPC server in the test's event loop."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from itertools import islice

import pytest

from replicad.client import Client, NewMessage, Record, threads
from replicad.errors import Applied, BadRequest, IdConflict, OutcomeUnknown, Unavailable
from replicad.log.results import FrameResult
from replicad.v1 import log_pb2 as public
from replicad.wire.posts import PostFrame
from replicad.wire.v1 import log_pb2
from tests.support.builders import LogBuilder
from tests.support.programs import ROOT
from tests.support.scripted_server import PostCall, ScriptedServer, forever, list_response, soon
from tests.support.silent_port import silent_port
from tests.support.waiting import eventually_true

THREADS = 8


@pytest.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as made:
        yield made


@pytest.fixture
async def client(server: ScriptedServer) -> AsyncIterator[Client]:
    made = Client(server.address, token="")
    yield made
    await asyncio.to_thread(made.close)


class Log:
    """Accepts every frame at the next offsets."""

    def __init__(self, server: ScriptedServer) -> None:
        self.frames: list[PostFrame] = []
        self.size = 0
        server.on_frame = self.accept

    def accept(self, call: PostCall, frame: PostFrame) -> None:
        self.frames.append(frame)
        call.accept(frame, first_offset=self.size)
        self.size += len(frame.messages)


async def test_post_blocks_until_it_is_acknowledged(server: ScriptedServer, client: Client) -> None:
    Log(server)
    first = await asyncio.to_thread(client.post, "x", id="a", headers={"k": "v"}, write_concern=2, timeout_s=5)
    second = await asyncio.to_thread(client.post, b"y")
    assert (first.id, first.offset, second.offset) == ("a", 0, 1)


async def test_a_record_is_posted_again_under_its_id(server: ScriptedServer, client: Client) -> None:
    log = Log(server)
    record = Record(7, 1, 1, "a", "someone", {"k": "v"}, b"x", committed=False)
    again = await asyncio.to_thread(client.repost, record, write_concern=2, timeout_s=5)
    assert (again.id, again.offset) == ("a", 0)
    assert [frame.write_concern for frame in log.frames] == ["2"]


async def test_posts_of_many_threads_each_get_their_own_response(server: ScriptedServer, client: Client) -> None:
    Log(server)
    results: dict[str, int] = {}

    def work(thread: int) -> None:
        for index in range(20):
            message_id = f"{thread}-{index}"
            results[message_id] = client.post("x", id=message_id).offset

    await asyncio.gather(*(asyncio.to_thread(work, thread) for thread in range(THREADS)))
    assert len(results) == THREADS * 20
    assert sorted(results.values()) == list(range(THREADS * 20))


async def test_an_error_is_raised_in_the_calling_thread(server: ScriptedServer, client: Client) -> None:
    server.on_frame = lambda call, frame: call.respond(
        FrameResult(frame.sequence, errors=((0, IdConflict("taken", offset=3)),))
    )
    with pytest.raises(IdConflict, match="taken"):
        await asyncio.to_thread(client.post, "x")


async def test_bulk_results_come_in_order(server: ScriptedServer, client: Client) -> None:
    log = Log(server)
    messages = [b"%d" % index for index in range(10_000)]
    batches = await asyncio.to_thread(lambda: list(client.post_many(messages)))
    assert [posted.offset for batch in batches for posted in batch] == list(range(10_000))
    assert [payload for frame in log.frames for payload in frame.messages.payloads] == messages


async def test_post_many_has_a_result_for_each_message(server: ScriptedServer, client: Client) -> None:
    def answer(call: PostCall, frame: PostFrame) -> None:
        if "bad" in frame.messages.ids:
            call.reject(frame, IdConflict("taken"))
        else:
            call.accept(frame)

    server.on_frame = answer
    messages = [NewMessage(bytes(1 << 19), id=name) for name in ("a", "b", "bad", "c")]
    results = await asyncio.to_thread(lambda: [each for some in client.post_many(messages) for each in some])
    assert [each.id for each in results] == ["a", "b", "bad", "c"]
    assert [isinstance(each, IdConflict) for each in results] == [False, False, True, False]


async def test_a_list_and_the_head_of_a_tail_are_plain_iterators(server: ScriptedServer, client: Client) -> None:
    builder = LogBuilder()
    bodies = [builder.add(3).batch.body, builder.add(2).batch.body]
    left = asyncio.Event()

    async def follow(request: object) -> AsyncIterator[bytes]:
        try:
            yield list_response(*bodies)
            await forever()
        finally:
            left.set()

    server.scripts += [[list_response(bodies[0]), list_response(bodies[1])], [list_response(*bodies)], follow]
    assert await asyncio.to_thread(lambda: [each.offset for each in client.list()]) == [0, 1, 2, 3, 4]
    assert await asyncio.to_thread(lambda: [len(each) for each in client.list_batches()]) == [5]
    assert await asyncio.to_thread(lambda: [each.offset for each in islice(client.tail(), 4)]) == [0, 1, 2, 3]
    await soon(left.wait())


async def test_status_and_outcome_work(server: ScriptedServer, client: Client) -> None:
    def unary(request: object) -> object:
        if isinstance(request, log_pb2.StatusRequest):
            return log_pb2.StatusResponse(node="n1", master_address=server.address)
        return public.OutcomeResponse(offset=4)

    server.unary = unary
    assert (await asyncio.to_thread(client.status)).node == "n1"
    assert (await asyncio.to_thread(client.outcome, "x")).offset == 4


async def test_closed_client_stops_its_thread_and_rejects_calls(server: ScriptedServer) -> None:
    client = Client(server.address, token="")
    posting = asyncio.create_task(asyncio.to_thread(client.post, "x"))
    await (await server.call()).frame()
    thread_id = client._thread._id
    assert threads.is_own(thread_id)
    await asyncio.to_thread(client.close)
    with pytest.raises(OutcomeUnknown):
        await posting
    with pytest.raises(Unavailable, match="closed") as caught:
        client.post("y")
    assert caught.value.applied is Applied.NO
    client.close()
    await asyncio.to_thread(eventually_true, lambda: not threads.is_own(thread_id), what="the thread has ended")


async def test_the_client_is_a_context_manager(server: ScriptedServer) -> None:
    Log(server)

    def work() -> int:
        with Client(server.address, token="") as client:
            return client.post("x").offset

    assert await asyncio.to_thread(work) == 0


async def test_an_invalid_message_yields_an_error_result_at_its_position(
    server: ScriptedServer, client: Client
) -> None:
    log, messages = Log(server), [*[bytes(100)] * 5000, 7, b"last"]
    results = await asyncio.to_thread(lambda: [each for some in client.post_many(messages) for each in some])  # type: ignore[arg-type]
    assert [n for n, each in enumerate(results) if isinstance(each, BadRequest)] == [5000]
    assert (len(results), log.size) == (5002, 5001)


async def test_readers_get_an_error_when_another_thread_closes_the_client(server: ScriptedServer) -> None:
    server.scripts.append(lambda _: _one_and_no_more())
    client = Client(server.address, token="")

    def follow() -> list[int]:
        offsets = []
        try:
            for record in client.tail():
                offsets.append(record.offset)
                read.set()
        except Unavailable as error:
            told.append(error.message)
        return offsets

    read, told = threading.Event(), list[str]()
    following = asyncio.create_task(asyncio.to_thread(follow))
    await asyncio.to_thread(read.wait, 10)
    await asyncio.to_thread(client.close)
    assert await soon(following) == [0]
    assert told == ["the client was closed"]


async def _one_and_no_more() -> AsyncIterator[bytes]:
    yield list_response(LogBuilder().add(1).batch.body)
    await forever()


async def test_an_abandoned_iterator_blocks_nothing(server: ScriptedServer) -> None:
    """The garbage collector may finalize it in any thread, or at interpreter exit."""
    server.scripts += [lambda _: _one_and_no_more()] * 2
    program = (
        "import gc, sys, threading\n"
        "from replicad.client import Client\n"
        "client = Client(sys.argv[1], token='')\n"
        "cycle = [client.tail()]\n"
        "next(cycle[0]); cycle.append(cycle); del cycle\n"
        "client._thread.call_soon(gc.collect)\n"
        "client.status()\n"
        "left = client.tail()\n"
        "print(next(left).offset)\n"
    )
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", program, server.address, stdout=asyncio.subprocess.PIPE, cwd=ROOT
    )
    out, _ = await soon(process.communicate())
    assert (process.returncode, out) == (0, b"0\n")


def test_calls_at_interpreter_shutdown_do_not_wait_for_the_stopped_thread() -> None:
    program = (
        "from replicad.client import Client, Unavailable\n"
        "class Reporter:\n"
        "    def __init__(self):\n"
        "        self.client = Client('127.0.0.1:1', token='')\n"
        "    def __del__(self):\n"
        "        try:\n"
        "            self.client.post('bye')\n"
        "        except Unavailable as error:\n"
        "            print(error.applied, error)\n"
        "        self.client.close()\n"
        "        print('closed')\n"
        "reporter = Reporter()\n"
    )
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, timeout=20, check=False)
    assert (done.returncode, done.stdout) == (
        0,
        b"no the Python interpreter is shutting down\nclosed\n",
    ), done.stderr


async def test_closing_during_post_many_reports_an_unknown_outcome(server: ScriptedServer) -> None:
    frames: list[PostFrame] = []

    def answer_the_first(call: PostCall, frame: PostFrame) -> None:
        frames.append(frame)
        if len(frames) == 1:
            call.accept(frame)

    server.on_frame = answer_the_first

    def work() -> None:
        client = Client(server.address, token="")
        posting = client.post_many([bytes(1 << 20)] * 20)
        next(posting)
        client.close()
        assert [type(each) for each in next(posting)] == [OutcomeUnknown]
        with pytest.raises(OutcomeUnknown):
            next(posting)

    await soon(asyncio.to_thread(work))


async def test_a_connection_attempt_that_outlives_its_client_causes_no_traceback(
    server: ScriptedServer, caplog: pytest.LogCaptureFixture
) -> None:
    server.on_frame = PostCall.accept

    def work() -> None:
        with silent_port() as silent, Client(server.address, token="") as other:
            other.post(b"keeps gRPC running")
            for _ in range(20):
                with Client(silent, token="", timeout_s=0.02) as client, pytest.raises(Unavailable):
                    client.status()
                other.post(b"its loop gets the events of gRPC")

    await soon(asyncio.to_thread(work))
    assert [each.message for each in caplog.records if each.name == "asyncio"] == []


CANCELLING_PROGRAM = """
import asyncio
from concurrent.futures import ThreadPoolExecutor
from replicad.client import AsyncClient
import grpc

server = grpc.server(ThreadPoolExecutor(1))  # one of grpc.aio would keep the poller running
port = server.add_insecure_port("127.0.0.1:0")
server.start()

async def cancel_many_calls():
    async with AsyncClient(f"127.0.0.1:{port}", token="") as client:
        await asyncio.gather(client.policy(), return_exceptions=True)  # connects
        calls = [asyncio.create_task(client.policy()) for _ in range(500)]
        for _ in range(3):  # until gRPC has the calls
            await asyncio.sleep(0)
        for call in calls:
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)

for _ in range(2):
    asyncio.run(cancel_many_calls())
server.stop(0).wait()
"""


@pytest.mark.extended
def test_a_program_ends_cleanly_after_many_cancelled_calls() -> None:
    command = [sys.executable, "-c", CANCELLING_PROGRAM]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, timeout=30, check=False)
    assert ran.returncode == 0
    assert b"Traceback" not in ran.stderr  # gRPC itself may log that the server stops
