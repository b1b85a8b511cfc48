"""The client workload for fault injection: posts at every write concern, reads, searches and status requests."""

from __future__ import annotations

import asyncio
import random
import re
import string
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count

from replicad.client import AsyncClient, Posted, Status
from replicad.client.connection import Connections, read_response
from replicad.core.health import Reason
from replicad.errors import NotFound, OffsetExpired, OutcomeUnknown, ServiceError, VerificationError
from replicad.log.receipt import parse_receipt
from replicad.v1.log_pb2 import CountRequest, Filter, PostRequest, PostResponse
from replicad.wire import rpcs
from replicad.wire.records import decode_list_response
from replicad.wire.v1.log_pb2 import ListRequest
from tests.faults.cluster import FaultCluster
from tests.faults.history import History, Violation
from tests.faults.searches import EVENT_PREFIX, QUERIES, Search, event_payload

POSTERS: tuple[str | int, ...] = (
    ("majority",) * 8 + (1,) * 2 + ("all",) * 2
)  # a post with w=all blocks while any node is down
UNARY_POSTERS: tuple[str | int, ...] = (*["majority"] * 5, 1, "all")
UNARY_S = 3.0
POST_S = 20.0  # outlasts most faults, so that the client library's retries are tested too
PACE_S, BURST_PACE_S = 8.0, 0.02  # mean interval between posts, per poster
STEADY_S = 0.2  # interval of the steady poster, which sets the resolution of outage measurements
READ_S = 0.7  # interval between reads, per reader
LOOK_S = 1.5
PROVE_S = 0.3
SEARCH_S = 0.4
RECENT_RECORDS = 100  # few enough that retention has rarely deleted them


def reports_rollback(status: Status) -> bool:
    return any(problem.reason == Reason.ROLLED_BACK for problem in status.problems)


_TO_ALPHANUMERIC = (5 * (string.ascii_letters + string.digits)).encode()[:256]


class Workload:
    def __init__(self, cluster: FaultCluster, history: History, *, seed: int) -> None:
        self._cluster, self.history, self._rng = cluster, history, random.Random(seed)
        self._over, self._numbers = asyncio.Event(), count(1)
        self._burst = asyncio.Event()

    def burst(self, seconds: float) -> None:
        """Raise the post rate for ``seconds``, so that posts are in flight when a fault is injected."""
        self._burst.set()
        asyncio.get_running_loop().call_later(seconds, self._burst.clear)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the clients while the context is active, and wait for pending requests on exit."""
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(self._cluster.client(timeout_s=POST_S)) for _ in range(2)]
            own = {
                name: await stack.enter_async_context(self._cluster.client(name, timeout_s=LOOK_S))
                for name in self._cluster.names
            }
            connections = self._cluster.connections()
            stack.push_async_callback(connections.close)
            async with asyncio.TaskGroup() as group:
                group.create_task(self._post_steadily(clients[0]))
                for number, concern in enumerate(POSTERS):
                    group.create_task(self._post_in_bursts(partial(self.post, clients[number % 2], concern)))
                for concern in UNARY_POSTERS:
                    group.create_task(self._post_in_bursts(partial(self._post_unary, connections, concern)))
                for name in self._cluster.names:
                    group.create_task(self._read_linearizably(connections, name))
                    group.create_task(self._count_by_default(connections, name))
                tail = group.create_task(self._tail(clients[0]))
                group.create_task(self._prove(clients[1]))
                group.create_task(self._read(own))
                group.create_task(self._search_steadily(own))
                group.create_task(self._look(own))
                try:
                    yield
                finally:
                    self._over.set()
                    self._burst.set()
                    tail.cancel()

    async def post(self, client: AsyncClient, concern: str | int, *, size_bytes: int = 0) -> bool:
        """Post a message, record the outcome, and return whether it was acknowledged."""
        message_id, payload = self._new_message(size_bytes)
        return await self._record(message_id, concern, client.post(payload, id=message_id, write_concern=concern))

    async def _post_unary(self, connections: Connections, concern: str | int) -> None:
        """Post like a stock gRPC client: to any node, with one RPC and without retries."""
        message_id, payload = self._new_message()
        address = self._cluster.nodes[self._rng.choice(list(self._cluster.names))].address
        request = PostRequest(id=message_id, payload=payload, write_concern=str(concern))

        async def call() -> PostResponse:
            try:
                return await connections.to(address).call(rpcs.POST, request, timeout_s=UNARY_S)
            except ServiceError as error:
                if error.from_node:
                    raise
                raise OutcomeUnknown(error.message) from error

        await self._record(message_id, concern, call())

    def _new_message(self, size_bytes: int = 0) -> tuple[str, bytes]:
        """Return an ID and a payload."""
        rng = self._rng
        if size_bytes:
            # One long word, because random bytes take twenty times as long to index and search. It compresses to 75%.
            return f"post-{next(self._numbers)}", rng.randbytes(size_bytes).translate(_TO_ALPHANUMERIC)
        if rng.random() < 0.5:
            return f"post-{next(self._numbers)}", rng.randbytes(rng.choice((10, 100, 1000)))
        message_id = f"{EVENT_PREFIX}{next(self._numbers)}"
        return message_id, event_payload(message_id)

    async def _record(self, message_id: str, concern: str | int, post: Awaitable[Posted | PostResponse]) -> bool:
        self.history.began(message_id)
        try:
            posted = await post
        except ServiceError as error:
            self.history.failed(message_id, error)
            return False
        now = asyncio.get_running_loop().time()
        self.history.acknowledged(message_id, posted.offset, by_majority=concern != 1, now=now)
        return True

    async def search(self, name: str, client: AsyncClient) -> None:
        """Count or list the matches of a random query on one node, and record the result. Raises ServiceError."""
        stop = self.history.committed
        start = self._rng.choice((0, self._rng.randrange(stop), max(0, stop - RECENT_RECORDS)))
        query = self._rng.choice(list(QUERIES))
        result: int | list[int]
        with suppress(OffsetExpired):
            if self._rng.random() < 0.5:
                result = (await client.count(query, from_offset=start, before_offset=stop, min_offset=stop - 1)).total
            else:
                records = client.list(start, query=query, before_offset=stop, min_offset=stop - 1)
                result = [record.offset async for record in records]
            self.history.searches.append(Search(name, query, range(start, stop), result))

    async def _search_steadily(self, own: dict[str, AsyncClient]) -> None:
        while not self._over.is_set():
            name = self._rng.choice(list(own))
            if self.history.committed:
                with suppress(ServiceError):  # the node is unreachable or behind
                    await self.search(name, own[name])
            await asyncio.sleep(SEARCH_S)

    async def _post_steadily(self, client: AsyncClient) -> None:
        while not self._over.is_set():
            await self.post(client, "majority")
            await asyncio.sleep(STEADY_S)

    async def _post_in_bursts(self, post: Callable[[], Awaitable[object]]) -> None:
        while not self._over.is_set():
            await post()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._rng.uniform(0, 2 * PACE_S)):
                    await self._burst.wait()
            await asyncio.sleep(self._rng.uniform(0, 2 * BURST_PACE_S))

    async def _tail(self, client: AsyncClient) -> None:
        """Follow the log from the beginning and check that there are no gaps."""
        expected = 0
        async for record in client.tail(0, include_system=True):
            if record.offset != expected:
                raise Violation(f"a tail went on at {record.offset}, after {expected - 1}")
            self.history.read(record.offset, record.id)
            expected += 1

    async def _prove(self, client: AsyncClient) -> None:
        """Keep verifying receipts for old and new posts, and checkpoint consistency, against a single policy."""
        history, policy, since, message_id = self.history, "", None, ""
        while not self._over.is_set():
            await asyncio.sleep(PROVE_S)
            try:
                if not history.safe:
                    continue
                policy = policy or await client.policy()
                message_id = self._rng.choice([next(reversed(history.safe)), self._rng.choice(list(history.safe))])
                text, record = await client.receipt(message_id, policy=policy)
                history.read(record.offset, record.id)
                history.proved(parse_receipt(text).checkpoint, "receipts")
                history.proved(found := await client.checkpoint(policy=policy, since=since), "checkpoints")
                since = found.note
            except OffsetExpired:
                since = None
            except (VerificationError, NotFound) as error:
                begin = re.search(r"not in the log at or after offset (\d+)", str(error))
                if not (begin and history.safe[message_id] < int(begin[1])):
                    raise Violation(f"a receipt or a checkpoint was refused: {error}") from error
            except ServiceError:
                pass  # there is no master or no majority

    async def _read(self, own: dict[str, AsyncClient]) -> None:
        """Read the newest committed records of each node."""
        while not self._over.is_set():
            name = self._rng.choice(list(own))
            start = max(0, self.history.commit_sizes.get((name, self._cluster.disk_numbers[name]), 0) - 30)
            try:
                async for record in own[name].list(start, limit=100, level="committed", include_system=True):
                    self.history.read(record.offset, record.id)
            except ServiceError:
                pass  # the node is unreachable, or its copy of these records is corrupt
            await asyncio.sleep(READ_S)

    async def _read_linearizably(self, connections: Connections, name: str) -> None:
        """Keep reading from one node, so that a paused or isolated master receives reads after it is replaced.

        This bypasses the client library, which would switch to the new master.
        """
        loop, address = asyncio.get_running_loop(), self._cluster.nodes[name].address
        while not self._over.is_set():
            committed, next_at = self.history.committed, loop.time() + READ_S
            request = ListRequest(
                from_offset=max(0, committed - 1), level="linearizable", blocks=True
            ).SerializeToString()
            with suppress(ServiceError, TimeoutError):
                ids: dict[int, str] = {}
                async with asyncio.timeout_at(next_at):
                    connection = await connections.to(address).ready()
                    with connection.stream(rpcs.LIST_STORED.path, request) as stream:
                        while (response := await read_response(stream, address)) is not None:
                            _, bodies = decode_list_response(response)
                            ids |= {record.offset: record.id for records in bodies for record in records}
                self.history.read_linearizably(name, ids, committed=committed)
            await asyncio.sleep(next_at - loop.time())

    async def _count_by_default(self, connections: Connections, name: str) -> None:
        """Likewise keep counting on one node at the default level, starting at the newest acknowledged record."""
        loop, address = asyncio.get_running_loop(), self._cluster.nodes[name].address
        while not self._over.is_set():
            committed, next_at = self.history.committed, loop.time() + READ_S
            request = CountRequest(from_offset=max(0, committed - 1), filter=Filter(include_system=True))
            with suppress(ServiceError, TimeoutError):
                async with asyncio.timeout_at(next_at):
                    connection = await connections.to(address).ready()
                    response = await connection.call(rpcs.COUNT, request, timeout_s=READ_S)
                if response.explanation.query_version >= 4:  # the previous release does not confirm reads
                    self.history.counted(name, total=response.total, committed=committed)
            await asyncio.sleep(next_at - loop.time())

    async def _look(self, own: dict[str, AsyncClient]) -> None:
        while not self._over.is_set():
            await asyncio.gather(*(self._look_at(name, client) for name, client in own.items()))
            await asyncio.sleep(LOOK_S)

    async def _look_at(self, name: str, client: AsyncClient) -> None:
        disk = self._cluster.disk_numbers[name]
        is_recovering = name in self._cluster.recovering
        try:
            status = await client.status()
        except ServiceError:
            return
        if disk != self._cluster.disk_numbers[name]:
            return  # the response could describe either disk
        if reports_rollback(status) and not is_recovering:
            raise Violation(f"the status of {name} reports a rollback that did not happen, or that is over")
        is_open = (status.role, status.state) == ("master", "open")
        rss_mib = status.rss_bytes >> 20
        self.history.status(
            name, disk=disk, epoch=status.epoch, commit_size=status.commit_size, is_open=is_open, rss_mib=rss_mib
        )
