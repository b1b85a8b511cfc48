"""Test that no single caller can block other writers, lock out admins or cause a failover.

The fast tests use reduced limits, and the slow tests use the defaults.
"""

from __future__ import annotations

import asyncio
import json
import resource
import ssl
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from subprocess import PIPE

import pytest
from grpc import aio

from replicad.client import AsyncClient, IdConflict, NewMessage, Posted
from replicad.client.ids import PROCESS_IDS
from replicad.client.lines.ids import LineIds
from replicad.config.role import Role
from replicad.core.settings import BATCH_RECORDS, WAITING_FRAMES
from replicad.dev import DevCluster
from replicad.errors import RateLimited, TooLarge
from replicad.limits.shares import SHARE
from replicad.log.record import encode_headers
from replicad.logging import AuditHandler
from replicad.logging.spool import LogMessage, encode_entry
from replicad.net import dial
from replicad.net.calls import next_message
from replicad.net.listening import raise_file_limit
from replicad.v1 import log_pb2 as public
from replicad.wire.errors import error_of_call
from replicad.wire.posts import encode_post_frame
from replicad.wire.v1 import log_pb2 as internal
from tests.support import rawhttp2
from tests.support.certificates import TlsIdentity
from tests.support.commandline import PROGRAM
from tests.support.gateway import add_token, running_gateway
from tests.support.nodes import PATIENT, log_lines, running_cluster
from tests.support.ports import free_ports
from tests.support.programs import ROOT
from tests.support.rawlog import LOG, PUBLIC, TAIL_REQUEST, RawLog, new_id
from tests.support.results import all_posted_async
from tests.support.scraping import PATIENT_PORT, get, samples_in
from tests.support.waiting import PACE_S, PATIENCE_S, eventually

TIMEOUT_S = 10.0  # of an honest caller: the library's default
ROUNDS = 3  # of honest calls while an attack is at its height
FLOOD_S = 3.0
PATIENT_FAILOVER_S = 5.0  # timeouts.failover of the cluster
ACCOMPLICES = 6  # so many more tokens together can use all connections
ROLES = {"shop": Role.WRITER} | {role.value: role for role in Role}


@dataclass(frozen=True)
class Sizes:
    connections: int = 1024
    sockets: int = 4096
    waiting_posts: int = WAITING_FRAMES
    streams: int = 64


SMALL, DEFAULT = Sizes(connections=16, sockets=64, waiting_posts=400, streams=8), Sizes()


@dataclass
class Stage:
    cluster: DevCluster
    tokens: dict[str, str]
    sizes: Sizes

    def log(self, principal: str) -> RawLog:
        """Return a new connection to the master."""
        credentials = TlsIdentity(Path(str(self.cluster.layout.ca_file))).credentials()
        return RawLog(self.cluster.master.address, token=self.tokens.get(principal, ""), credentials=credentials)

    def client(self, principal: str, *addresses: str, timeout_s: float = TIMEOUT_S) -> AsyncClient:
        nodes = addresses or [node.address for node in self.cluster.nodes]
        return AsyncClient(nodes, token=self.tokens[principal], ca=self.cluster.layout.ca_file, timeout_s=timeout_s)

    async def metrics(self) -> Mapping[str, float]:
        _, text = await asyncio.to_thread(get, self.cluster.master.metrics_address, "/metrics")
        return samples_in(text)

    async def reported(self, limit: str, caller: str) -> None:
        """Wait until the master has logged that the caller reached this limit, and check that it is counted."""

        async def look() -> bool:
            return any(f" event=limit_reached reason={limit} {caller} " in x for x in log_lines(self.cluster.master))

        await eventually(look, what=f"the log names {caller}")
        assert (await self.metrics())[f'limits_reached_total{{limit="{limit}"}}']

    @asynccontextmanager
    async def honest_callers(self) -> AsyncIterator[Callable[[], Awaitable[None]]]:
        """Post and ask for the status, on new connections, during the block. Yields a wait for some more rounds."""
        epochs: list[int] = []
        durations_s: list[float] = []

        async def call() -> None:
            began = time.monotonic()
            async with self.client("shop") as shop, self.client("admin") as admin:
                await shop.post(b"honest", id=f"0-{new_id()}")  # such an id is looked up on disk
                epochs.append((await admin.status()).epoch)
            durations_s.append(time.monotonic() - began)

        async def call_again() -> None:
            while True:
                await call()
                await asyncio.sleep(PACE_S)

        async def some_rounds() -> None:
            wanted = len(epochs) + ROUNDS

            async def are_done() -> bool:
                return len(epochs) > wanted

            await eventually(are_done, what="the honest callers go on")

        await call()
        async with asyncio.TaskGroup() as tasks:
            calling = tasks.create_task(call_again())
            yield some_rounds
            calling.cancel()
        print(f"{len(epochs)} honest rounds, the slowest in {max(durations_s):.2f} s")
        assert len(set(epochs)) == 1


@pytest.fixture(scope="module", params=[SMALL, pytest.param(DEFAULT, marks=pytest.mark.slow)], ids=["small", "default"])
def stage(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with running_stage(tmp_path_factory.mktemp("stage"), request.param) as made:
        yield made


@contextmanager
def running_stage(directory: Path, sizes: Sizes, **more: object) -> Iterator[Stage]:
    raise_file_limit()
    file = directory / "tokens.yaml"
    tokens = {name: add_token(file, name, role) for name, role in ROLES.items()}
    tokens |= {f"reader-{n}": add_token(file, f"reader-{n}", Role.READER) for n in range(ACCOMPLICES)}
    tokens["slow"] = add_token(file, "slow", Role.WRITER, rate=1)
    settings = PATIENT | {
        "tokens_file": str(file),
        "limits": {"connections": sizes.connections, "sockets": sizes.sockets},
        "tuning": PATIENT_PORT | {"waiting_posts": sizes.waiting_posts},
    }
    with running_cluster(directory / "cluster", tls=True, metrics=True, settings=settings | more) as cluster:
        yield Stage(cluster, tokens, sizes)


def frame_of(ids: list[str], headers: list[bytes] | None = None, *, w: str = "", timeout_ms: int = 0) -> bytes:
    return encode_post_frame(7, ids, [b""] * len(ids), headers or [], write_concern=w, timeout_ms=timeout_ms)


def many_headers(messages: int) -> bytes:
    """Return a frame in which each message has 64 headers, and no two have the same."""
    common = encode_headers(dict.fromkeys(map(chr, range(33, 96)), ""))
    return frame_of(["a"] * messages, [common + encode_headers({f"z{n:x}": ""}) for n in range(messages)])


async def test_frame_that_would_take_seconds_to_decode_is_rejected_undecoded(stage: Stage) -> None:
    async with stage.honest_callers() as some_rounds, stage.log("slow") as log, log.post_stream() as stream:
        await stream.send_bytes(many_headers(40_000))
        result = await stream.result()
        assert (result.sequence, type(result.error)) == (7, TooLarge)
        await stream.send([new_id() for _ in range(1000)])  # the rate is now used up for a long time
        assert (await stream.result()).error is None
        await stream.send_bytes(frame_of([""]))
        assert isinstance((await stream.result()).error, RateLimited), "before the invalid id is seen"
        await some_rounds()
    await stage.reported("size", "principal=slow")
    await stage.reported("rate", "principal=slow")


async def hold_connections(stage: Stage, stack: AsyncExitStack, principal: str) -> int:
    """Open connections with one Tail each until one is rejected. Return the number accepted."""
    held = 0
    while True:
        log = await stack.enter_async_context(stage.log(principal))
        tail: aio.UnaryStreamMultiCallable[bytes, bytes] = log.channel.unary_stream(f"{LOG}/Tail")
        call = tail(internal.TailRequest(from_offset=1 << 40, blocks=True).SerializeToString(), metadata=log.metadata)
        stack.callback(call.cancel)
        try:
            await call.read()
        except aio.AioRpcError as exc:
            if isinstance(error_of_call(exc), RateLimited):
                return held
            raise
        held += 1


async def test_connections_are_limited_per_token_and_reserved_for_admins(stage: Stage) -> None:
    limit = stage.sizes.connections
    async with AsyncExitStack() as stack:
        async with stage.honest_callers() as some_rounds:
            held = await hold_connections(stage, stack, "reader")
            assert SHARE * limit - 2 <= held <= SHARE * limit
            await some_rounds()
        await stage.reported("connections", "principal=reader")
        for number in range(ACCOMPLICES):
            held += await hold_connections(stage, stack, f"reader-{number}")
        assert held == limit
        async with stage.log("monitor") as monitor, stage.log("admin") as admin:
            with pytest.raises(RateLimited):
                await monitor.status()
            await admin.status()

    async def all_are_free() -> bool:
        return not (await stage.metrics())["connections"]

    await eventually(all_are_free, what="no connection counts")


async def test_idle_connections_without_a_token_are_closed_if_they_crowd_the_port(stage: Stage) -> None:
    context = ssl.create_default_context(cafile=stage.cluster.layout.ca_file)
    context.set_alpn_protocols(["h2"])
    host, _, port = stage.cluster.master.address.rpartition(":")
    room = asyncio.Semaphore(64)

    async def stay_idle() -> None:
        with suppress(OSError):
            async with room:
                reader, writer = await asyncio.open_connection(
                    "127.0.0.1", port, ssl=context, server_hostname=host, local_addr=("127.0.0.9", 0)
                )
            try:
                writer.write(rawhttp2.PREFACE + rawhttp2.frame(rawhttp2.SETTINGS, 0, 0, b""))
                writer.write(rawhttp2.frame(rawhttp2.SETTINGS, 1, 0, b""))
                await reader.read()
            finally:
                writer.transport.abort()

    async def has_room() -> bool:
        metrics = await stage.metrics()
        return 0 < metrics["sockets"] <= SHARE * metrics["sockets_limit"]

    async with stage.honest_callers() as some_rounds, stage.log("writer") as log, log.post_stream() as busy:
        await busy.send([new_id()])
        await busy.result()
        idle = [asyncio.create_task(stay_idle()) for _ in range(stage.sizes.sockets)]
        await stage.reported("sockets", "peer=127.0.0.9")
        await eventually(has_room, what="the port has room again")
        await some_rounds()
        await busy.send([new_id()])
        assert (await busy.result()).error is None
        assert sum(each.done() for each in idle) >= (1 - SHARE) * len(idle)
        for each in idle:
            each.cancel()


async def test_client_posts_via_worker_when_master_accepts_no_connections(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    master, *workers = (node.address for node in stage.cluster.nodes)
    [closed_port], resolve = free_ports(1), dial.resolve
    monkeypatch.setattr(dial, "resolve", lambda at: resolve(f"127.0.0.1:{closed_port}" if at == master else at))
    async with stage.client("shop", timeout_s=PATIENCE_S) as shop, stage.client("reader", *workers) as reader:
        first = await shop.post(b"by a detour", headers={"via": "worker"}, write_concern="all")
        again = [NewMessage(b"by a detour", first.id, {"via": "worker"}), NewMessage(b"other", first.id)]
        duplicate, conflict = [result async for results in shop.post_many(again) for result in results]
        [record] = [each async for each in reader.list(first.offset, limit=1, min_offset=first.offset)]
    assert (first.nodes, record.author, record.headers) == (3, "shop", {"via": "worker"})
    assert isinstance(duplicate, Posted)
    assert (duplicate.offset, duplicate.duplicate, type(conflict)) == (first.offset, True, IdConflict)


async def test_pending_post_share_is_per_token_and_freed_on_disconnect(stage: Stage) -> None:
    await asyncio.to_thread(stage.cluster.stop, "node-3")
    try:
        async with stage.honest_callers() as some_rounds:
            async with stage.log("writer") as log, AsyncExitStack() as streams:
                count = stage.sizes.waiting_posts // 400
                opened = [await streams.enter_async_context(log.post_stream()) for _ in range(count)]
                for stream in opened:
                    for _ in range(400):
                        await stream.send([new_id()], w="all", timeout_s=3600)
                assert isinstance((await opened[-1].result()).error, RateLimited)
                await some_rounds()
            await stage.reported("waiting_posts", "principal=writer")
            async with stage.client("writer", timeout_s=PATIENCE_S) as writer:
                await writer.post(b"its share is free again")
    finally:
        await asyncio.to_thread(stage.cluster.start, "node-3")


async def test_a_writer_that_takes_the_next_id_of_a_pipe_or_a_handler_stops_neither(
    stage: Stage, tmp_path: Path
) -> None:
    env = stage.cluster.client_env() | {"AUTH_TOKEN": stage.tokens["shop"]}
    async with stage.honest_callers() as some_rounds, stage.client("writer") as thief, stage.client("reader") as reader:
        command = (*PROGRAM, "post", "--lines", "--output", "json")
        pipe = await asyncio.create_subprocess_exec(*command, env=env, stdin=PIPE, stdout=PIPE)
        assert pipe.stdin
        assert pipe.stdout
        pipe.stdin.write(b"first\n")
        first = json.loads(await pipe.stdout.readline())
        for taken in (*LineIds(first["id"]).of_lines(2, [b"a line"]), spooled := PROCESS_IDS.one()):
            await thief.post(b"thief", id=taken)
        (tmp_path / "left.spool").write_bytes(encode_entry(LogMessage("a log record", spooled, {})))
        await pipe.communicate(b"a line\n")
        handler = AuditHandler(env["REPLICAD_ADDRESS"], token=env["AUTH_TOKEN"], ca=env["REPLICAD_CA"], spool=tmp_path)

        async def both_are_posted() -> bool:
            return {b"a line", b"a log record"} <= {each.payload async for each in reader.list(first["offset"])}

        with closing(handler):
            await eventually(both_are_posted, what="both are posted under new ids")
        await some_rounds()
    assert (pipe.returncode, handler.dropped) == (0, 0)


def memory_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()


async def test_unread_gateway_streams_hold_no_encoded_records(stage: Stage, tmp_path: Path) -> None:
    async with stage.client("shop", timeout_s=PATIENCE_S) as shop:
        first, *_ = [await shop.post(bytes((1 << 20) - 1000), write_concern="all") for _ in range(6)]  # 7 MB as JSON
    head = f"GET /v1/stream?from={first.offset} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {stage.tokens['reader']}"
    with running_gateway(tmp_path, stage.cluster.client_env()) as gateway:
        async with stage.honest_callers() as some_rounds, gateway.client() as http, AsyncExitStack() as stack:
            record = (await http.get(f"/v1/records/{first.id}", token=stage.tokens["reader"])).json
            assert record["text"] == "\0" * ((1 << 20) - 1000)
            before = memory_bytes(gateway.process.pid)
            count = stage.sizes.streams
            streams = [await stack.enter_async_context(gateway.raw(f"{head}\r\n\r\n")) for _ in range(count)]
            firsts = [asyncio.create_task(reader.readuntil(b"data: ")) for reader, _ in streams]
            for each in firsts:
                stack.callback(each.cancel)

            async def some_have_begun() -> bool:  # the others may wait for their principal's quota on the node
                return sum(each.done() for each in firsts) >= SMALL.streams

            await eventually(some_have_begun, what="the gateway sends records")
            await some_rounds()
            assert (await http.post(b"honest", token=stage.tokens["shop"])).status == 201
            each_bytes = (memory_bytes(gateway.process.pid) - before) // count
            print(f"{each_bytes >> 10} KiB for each stream")
            assert each_bytes < 10 << 20


async def test_slow_counts_of_hostile_payloads_do_not_block_other_clients(stage: Stage) -> None:
    addresses = json.dumps({"a": [f"::{number:x}" for number in range(1 << 16)]}).encode()
    objects = b'{"a": [%b1]}' % filled(b'{"":1,"":1,"":1},', 1_000_000)
    escaped = rb"\n%252541 " + filled(b"a\xff", 100_000)
    networks = " OR ".join(f"1.{number}.0.0/16" for number in range(250))  # many seconds for the addresses
    slow = public.Filter(query=f"a:({networks}) OR *word*")
    master = stage.cluster.master.address
    async with stage.client("writer", timeout_s=PATIENCE_S) as writer:
        hostile = [await writer.post(payload) for payload in (escaped, objects, addresses)]
        wanted = await writer.post(b'{"a": "wanted"}')

    async def search(principal: str) -> None:
        async with stage.client(principal, master) as reader:
            records = reader.list(wanted.offset, query="a:wanted", min_offset=wanted.offset)
            assert [record.id async for record in records] == [wanted.id]

    await search("reader")
    # Two principals, because a node has two threads that read its disk.
    async with stage.honest_callers() as some_rounds, stage.log("reader-0") as first, stage.log("reader-1") as second:
        calls = []
        for number, log in enumerate([first, second] * 25):
            request = public.CountRequest(filter=slow, by=["a"], from_offset=hostile[number % len(hostile)].offset)
            count: aio.UnaryUnaryMultiCallable[bytes, bytes] = log.channel.unary_unary(f"{PUBLIC}/Count")
            calls.append(count(request.SerializeToString(), metadata=log.metadata))
        ends_at = time.monotonic() + PATIENT_FAILOVER_S + 1
        while time.monotonic() < ends_at:
            await asyncio.gather(search("reader"), some_rounds())
        unfinished = [call for call in calls if call.cancel()]
        assert len(unfinished) >= len(calls) // len(hostile)
        await search("reader-0")  # the work of its cancelled calls has ended


def filled(field: bytes, size_bytes: int = 10 << 20) -> bytes:
    return field * (size_bytes // len(field))


def header_entries(field: int, count: int) -> bytes:
    return b"".join(b"%c\x07\x0a\x05%05x" % (field << 3 | 2, n) for n in range(count))


def new_frames(w: str, timeout_ms: int = 0, messages: int = BATCH_RECORDS) -> Callable[[], bytes]:
    template = frame_of([f"PREFIX--{n}" for n in range(messages)], w=w, timeout_ms=timeout_ms)
    return lambda: template.replace(b"PREFIX--", new_id()[:8].encode())


def always(request: bytes) -> Callable[[], bytes]:
    return lambda: request


def conflicts() -> Callable[[], bytes]:
    payloads = [b"%d" % n for n in range(BATCH_RECORDS)]
    return always(encode_post_frame(1, ["same"] * BATCH_RECORDS, payloads, [], write_concern="", timeout_ms=0))


def large_posts() -> Callable[[], bytes]:
    return lambda: public.PostRequest(id=new_id(), payload=bytes(1 << 20), write_concern="1").SerializeToString()


#: By name: the principal, the method, the number of concurrent calls, and a function that prepares the requests.
FLOODS: dict[str, tuple[str, str, int, Callable[[], Callable[[], bytes]]]] = {
    "headers": ("writer", f"{LOG}/PostStream", 64, lambda: always(many_headers(BATCH_RECORDS))),
    "empty ids": ("writer", f"{LOG}/PostStream", 64, lambda: always(filled(b"\x12\x00", 1 << 20))),
    "empty messages": ("writer", f"{PUBLIC}/PostStream", 16, lambda: always(filled(b"\x12\x00"))),
    "a large map": ("writer", f"{PUBLIC}/Post", 16, lambda: always(header_entries(3, 1 << 20))),
    "small messages": ("writer", f"{LOG}/PostStream", 256, lambda: new_frames("1")),
    # Neither the number of calls nor the work for a frame reaches CooldownRules.flood_calls or long_work_s.
    "medium frames": ("writer", f"{LOG}/PostStream", 120, lambda: new_frames("1", messages=BATCH_RECORDS // 2)),
    "timeouts": ("writer", f"{LOG}/PostStream", 256, lambda: new_frames("all", 1)),
    "conflicts": ("writer", f"{LOG}/PostStream", 256, conflicts),
    "large posts": ("writer", f"{PUBLIC}/Post", 128, large_posts),
    "tails": ("reader", f"{PUBLIC}/Tail", 4000, lambda: always(b"")),
    "stored tails": ("reader", f"{LOG}/Tail", 4000, lambda: always(TAIL_REQUEST)),
    "searches": ("reader", f"{PUBLIC}/List", 1000, lambda: always(b"\x22\x03\x12\x01?")),
    "outcomes": ("reader", f"{PUBLIC}/Outcome", 1000, lambda: always(b"\x0a\x08first-id")),
    "status": ("monitor", f"{LOG}/Status", 1000, lambda: always(b"")),
    "unknown fields": ("", "/grpc.health.v1.Health/Check", 8, lambda: always(filled(b"\x78\x00"))),
}


async def flood(name: str, address: str, ca_file: str, token: str) -> None:
    """Repeat the calls of a flood without pause, for at most PATIENCE_S. Print a line when all have begun."""
    _, path, calls, prepare = FLOODS[name]
    next_request, credentials = prepare(), TlsIdentity(Path(ca_file)).credentials()

    async def repeat(log: RawLog) -> None:
        method: aio.UnaryStreamMultiCallable[bytes, bytes] = log.channel.unary_stream(path)
        while True:
            with suppress(aio.AioRpcError):
                call = method(next_request(), metadata=log.metadata)
                while await next_message(call) is not aio.EOF:
                    pass

    logs = [RawLog(address, token=token, credentials=credentials) for _ in range(4)]
    async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as tasks:
        for number in range(calls):
            tasks.create_task(repeat(logs[number % len(logs)]))
            await asyncio.sleep(0)
        print("begun", flush=True)


#: In a process of its own: gRPC would serve the honest callers of the same process only after the flood's calls.
FLOOD = (
    "import asyncio, sys; from tests.integration.limits.test_fairness import flood; asyncio.run(flood(*sys.argv[1:]))"
)


@pytest.mark.slow
@pytest.mark.parametrize("name", FLOODS)
async def test_a_flood_of_costly_calls_delays_no_other_caller_for_long(name: str, tmp_path: Path) -> None:
    with running_stage(tmp_path, DEFAULT) as stage:
        async with stage.client("shop", timeout_s=PATIENCE_S) as shop:
            messages = [NewMessage(bytes(100), "first-id"), *(NewMessage(bytes(100)) for _ in range(BATCH_RECORDS))]
            await all_posted_async(shop.post_many(messages))
        arguments = (stage.cluster.master.address, stage.cluster.layout.ca_file, stage.tokens.get(FLOODS[name][0], ""))
        async with stage.honest_callers() as some_rounds:
            command = (sys.executable, "-c", FLOOD, name, *map(str, arguments))
            process = await asyncio.create_subprocess_exec(*command, cwd=ROOT, stdout=PIPE)
            try:
                assert process.stdout
                assert await process.stdout.readline() == b"begun\n"
                await asyncio.sleep(FLOOD_S)
                await some_rounds()
                assert process.returncode is None
            finally:
                with suppress(ProcessLookupError):
                    process.kill()  # all calls end at once
                await process.wait()
            await some_rounds()


@pytest.mark.slow
@pytest.mark.parametrize("principal", ["reader", "monitor"], ids=["permitted", "forbidden"])
async def test_flood_of_short_lived_rpcs_does_not_cause_failover(principal: str, tmp_path: Path) -> None:
    request = public.TailRequest(filter=public.Filter(author="nobody")).SerializeToString()
    with running_stage(tmp_path, DEFAULT, timeouts={}) as stage:
        host, _, port = stage.cluster.master.address.rpartition(":")
        context = ssl.create_default_context(cafile=stage.cluster.layout.ca_file)
        context.set_alpn_protocols(["h2"])
        body = b"\0" + len(request).to_bytes(4, "big") + request
        calls = rawhttp2.call(f"{PUBLIC}/Tail", token=stage.tokens[principal], body=body, end=True, count=1000)
        async with stage.client("shop") as shop:
            for _ in range(300):  # each search reads so many batches
                await shop.post(b"one by one")
        async with stage.honest_callers() as some_rounds:
            for _ in range(ROUNDS):
                writers = [(await asyncio.open_connection(host, port, ssl=context))[1] for _ in range(4)]
                for writer in writers:
                    writer.write(calls)
                await some_rounds()
                for writer in writers:
                    writer.transport.abort()
                await some_rounds()
