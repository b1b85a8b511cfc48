"""Redis Streams: XADD followed by a wait for one of two replicas, with `appendfsync always` on every node.

Redis 7.2 and later provide WAITAOF, which waits until a replica has synced the data. On older versions we fall back to
WAIT, which only waits until the replica has received it.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import shutil
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path

from benchmarks.events import in_batches, new_events, payload_of
from benchmarks.others.system import (
    CALLERS,
    PAYLOAD,
    BenchmarkError,
    Measures,
    Result,
    Size,
    closed_loop,
    servers,
    wait_until,
)
from replicad.dev import free_ports
from replicad.net import event_loop

_WAIT_MS = 5000


class Redis:
    name = "Redis Streams"

    def missing(self) -> str:
        return "" if shutil.which("redis-server") else "redis-server"

    @contextlib.contextmanager
    def running(self, directory: Path) -> Iterator[Measures]:
        ports = free_ports(3)
        commands = []
        for number, port in enumerate(ports, 1):
            data = directory / str(number)
            data.mkdir()
            command = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--dir", str(data), "--save", ""]
            command += ["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"]
            commands.append(command if number == 1 else [*command, "--replicaof", f"127.0.0.1 {ports[0]}"])
        wait = (b"WAITAOF", b"1", b"1") if _version() >= (7, 2) else (b"WAIT", b"1")
        waiting = _command(*wait, b"%d" % _WAIT_MS)

        def one_by_one(callers: int, size: Size) -> Result:
            request = _command(b"XADD", b"log", b"*", b"payload", PAYLOAD) + waiting
            return event_loop.run(_measure(ports[0], request, callers, size.seconds))

        with servers(commands, directory):
            wait_until(lambda: _replicas(ports[0]) == 2, "Redis replication to start")
            yield {
                **{(name, "asyncio"): partial(one_by_one, callers) for name, callers in CALLERS.items()},
                ("W9", "asyncio"): lambda size: event_loop.run(_in_bulk(ports[0], waiting, size.events)),
            }


def _version() -> tuple[int, ...]:
    output = subprocess.run(["redis-server", "--version"], text=True, capture_output=True, check=True).stdout
    found = re.search(r"v=(\d+)\.(\d+)", output)
    return (int(found[1]), int(found[2])) if found else (0,)


def _replicas(port: int) -> int:
    async def count_online() -> int:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(_command(b"INFO", b"replication"))
        length = int((await reader.readline())[1:])
        text = await reader.readexactly(length)
        writer.close()
        return text.count(b"state=online")

    try:
        return event_loop.run(count_online())
    except OSError:
        return 0


async def _measure(port: int, request: bytes, callers: int, seconds: float) -> Result:
    writers: list[asyncio.StreamWriter] = []

    async def caller() -> Callable[[], Awaitable[None]]:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writers.append(writer)

        async def post() -> None:
            writer.write(request)
            await _read_responses(reader, 1)

        return post

    try:
        return await closed_loop([await caller() for _ in range(callers)], seconds)
    finally:
        for writer in writers:
            writer.close()


async def _in_bulk(port: int, waiting: bytes, count: int) -> Result:
    """Send each batch of events as a pipeline. Redis does not deduplicate them by ID."""
    requests = []
    for batch in in_batches(new_events(count)):
        fields = [({"id": each.id, **(each.headers or {})}, payload_of(each)) for each in batch]
        commands = [
            _command(
                b"XADD",
                b"events",
                b"*",
                *(str(text).encode() for pair in named.items() for text in pair),
                b"payload",
                payload,
            )
            for named, payload in fields
        ]
        requests.append((b"".join(commands) + waiting, len(batch)))
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        started_at = time.perf_counter()
        for request, added in requests:
            writer.write(request)
            await _read_responses(reader, added)
        return Result(count / (time.perf_counter() - started_at))


async def _read_responses(reader: asyncio.StreamReader, added: int) -> None:
    """Read the responses to ``added`` XADD commands and the final WAIT or WAITAOF. Raises BenchmarkError."""
    for _ in range(2 * added):  # two lines per response: the ID's length and the ID
        await reader.readline()
    response = await reader.readline()
    has_two_counts = response.startswith(b"*")  # WAITAOF returns local and remote sync counts
    responses = [await reader.readline(), await reader.readline()] if has_two_counts else [response]
    if any(not each.startswith(b":") or int(each[1:]) < 1 for each in responses):
        raise BenchmarkError(f"Redis did not replicate a message: {responses}")


def _command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
