"""The basic post and read workloads.

Each starts with an untimed warm-up that brings connections, interpreters and the disk's write cache to a steady state.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import cycle, repeat
from math import ceil
from time import perf_counter
from uuid import uuid4

from grpc import aio

from replicad.client import AsyncClient, Posted
from replicad.v1.log_pb2 import PostRequest, PostResponse

CALLERS = 64  # concurrency in W2 and W6
CONCERN = "majority"
WARM_UP_SHARE = 0.2  # of the measured time, for every system in the comparison
WARM_UP_PART = 20  # W3 and W4 warm up with 1/20 of the messages
PER_FRAME_S = 30.0  # generous, so that slow clusters can be measured

Post = Callable[[], Awaitable[object]]  # posts one message


@dataclass(frozen=True, slots=True)
class Measured:
    """The result of a workload. ``latencies_s`` is sorted, and is empty unless posts are awaited individually."""

    messages: int
    seconds: float
    latencies_s: Sequence[float] = ()

    @property
    def per_s(self) -> float:
        return self.messages / self.seconds if self.seconds > 0 else 0.0

    def percentile_ms(self, percent: float) -> float | None:
        """Return the nearest-rank percentile of the latencies."""
        if not self.latencies_s:
            return None
        rank = max(1, ceil(percent / 100 * len(self.latencies_s)))
        return self.latencies_s[rank - 1] * 1000


def library_post(client: AsyncClient, payload: bytes) -> Post:
    """Return a function that posts with the client library."""
    return partial(client.post, payload, write_concern=CONCERN)


def unary_post(channel: aio.Channel, tokens: Sequence[str], payload: bytes, *, new_id: Callable[[], str]) -> Post:
    """Return a function that posts like a stock gRPC client, with one Post RPC per message and each token in turn."""
    method = channel.unary_unary("/replicad.v1.Log/Post", PostRequest.SerializeToString, PostResponse.FromString)
    metadata = cycle((("authorization", f"Bearer {token}"),) if token else () for token in tokens)
    return lambda: method(PostRequest(id=new_id(), payload=payload, write_concern=CONCERN), metadata=next(metadata))


def random_id() -> str:
    return str(uuid4())


async def one_at_a_time(post: Post, *, seconds: float) -> Measured:
    """W1 and W7: one client, one message in flight."""
    return await many_callers(post, seconds=seconds, callers=1)


async def many_callers(post: Post, *, seconds: float, callers: int = CALLERS) -> Measured:
    """W2 and W6: concurrent callers in one process, each posting sequentially."""
    latencies: list[float] = []
    started_at = perf_counter() + WARM_UP_SHARE * seconds
    ended = started_at + seconds

    async def caller() -> None:
        then = 0.0
        while then < ended:  # include the final post, so that even a slow cluster produces a result
            now = perf_counter()
            await post()
            then = perf_counter()
            if then >= started_at:
                latencies.append(then - now)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(callers):
            tasks.create_task(caller())
    return Measured(len(latencies), perf_counter() - started_at, sorted(latencies))


async def bulk(client: AsyncClient, payload: bytes, *, messages: int, warm_up: bool = True) -> Measured:
    """W3: post messages in bulk, letting the client choose the batch size."""
    if warm_up:
        await bulk(client, payload, messages=messages // WARM_UP_PART, warm_up=False)
    posted = 0
    started_at = perf_counter()
    async for results in client.post_many(repeat(payload, messages), write_concern=CONCERN, timeout_s=PER_FRAME_S):
        posted += sum(map(isinstance, results, repeat(Posted)))
    return Measured(posted, perf_counter() - started_at)


async def read_all(client: AsyncClient) -> Measured:
    """W4: read the whole log from one node."""
    size = (await client.status()).commit_size
    await _read(client, limit=max(1, size // WARM_UP_PART))
    started_at = perf_counter()
    read = await _read(client, limit=None)
    return Measured(read, perf_counter() - started_at)


async def wait_for_size(client: AsyncClient, size: int) -> None:
    """Wait until the client's node has ``size`` records on disk. The node must already be listening."""
    async for _ in client.list(size - 1, limit=1, level="local", min_offset=size - 1, include_system=True):
        pass


async def _read(client: AsyncClient, *, limit: int | None) -> int:
    read = 0
    async for records in client.list_batches(limit=limit, include_system=True):
        read += len(records)
    return read
