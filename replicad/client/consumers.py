"""Read the log as a named consumer, and move its position."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from typing import Self

from replicad.client.cursors import Range, Search
from replicad.client.nodes import Nodes, OnOutage
from replicad.client.types import Record, RecordBatches
from replicad.errors import BadRequest, ServiceError
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import malformed, parse_peer
from replicad.log.position import POSITION_PREFIX
from replicad.v1 import log_pb2 as pb
from replicad.wire.consumers import Consumer, Request, consumer_of, method_of
from replicad.wire.filters import Filter

COMMIT_S = 5.0  # between two position records
CHECK_S = 60.0  # between two checks of an idle consumer: after a restore, its cursor can be beyond the log
MAX_RECORDS = 1000  # of a list, by default


async def ask(nodes: Nodes, request: Request, *, token: str | None = None) -> list[Consumer]:
    """Return the consumers in the answer: one if the request has a name. Raises ServiceError, PeerError."""
    data = await nodes.query(method_of(type(request)), request.SerializeToString(), token=token)
    consumers = list(map(consumer_of, parse_peer(pb.ListConsumersResponse, data).consumers))
    if request.name and len(consumers) != 1:
        raise malformed(f"{len(consumers)} consumers have the name {request.name}")
    return consumers


def checked_ms(warn_after_s: float | None) -> int:
    """Return the milliseconds for a request; 0 for None. Raises BadRequest."""
    if warn_after_s is None:
        return 0
    if not (isinstance(warn_after_s, int | float) and 0.001 <= warn_after_s < MAX_INT64 / 1000):
        raise BadRequest(f"warn_after_s is {warn_after_s!r}; give a positive number of seconds")
    return round(warn_after_s * 1000)


class AsyncSubscription:
    """The records of a consumer, as lists. :meth:`AsyncClient.consume` returns it. Use it in one task.

    1. The position in the log <= ``_done`` <= ``_returned``: the offsets after the records that the caller has
       committed, and after those that it has got.
    2. A request whose outcome is unknown is repeated before any other, which would conflict with it.
    """

    def __init__(
        self,
        nodes: Nodes,
        name: str,
        match: Filter,
        *,
        follow: bool,
        max_records: int,
        waits: OnOutage,
        decrypted: Callable[[RecordBatches], RecordBatches],
    ) -> None:
        self._nodes, self._name, self._match, self._follow = nodes, name, match, follow
        self._max_records, self._waits, self._decrypted = max_records, waits, decrypted
        self._lists = self._read()
        self._version, self._sent, self._done, self._returned = "", 0, 0, 0
        self._request: pb.CommitConsumerRequest | None = None
        self._due_at = self._check_at = -math.inf  # by the loop's clock

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *error: object) -> None:
        with suppress(*([ServiceError] if kind else [])):
            await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Record]:
        return await anext(self._lists)

    async def commit(self, record: Record | None = None) -> None:
        """Declare all records up to this one as processed; without one, all lists that were returned, to their ends.

        The position is written at most every five seconds, and later if the cluster is unavailable. Raises IdConflict
        if the consumer has changed.
        """
        self._done = max(self._done, min(record.offset + 1, self._returned) if record else self._returned)
        await self._write_if_due()

    async def flush(self) -> None:
        """Write the committed position now, and check that the consumer has not changed. Raises ServiceError."""
        self._check_at = asyncio.get_running_loop().time() + CHECK_S
        while self._version:
            self._request = self._request or pb.CommitConsumerRequest(
                name=self._name, position=self._done, version=self._version
            )
            [consumer] = await ask(self._nodes, self._request)
            self._version, self._sent, self._request = consumer.version, self._request.position, None
            if self._sent == self._done:
                return

    async def close(self) -> None:
        """Stop reading, and write the committed position. Raises ServiceError."""
        await self._lists.aclose()
        if self._done != self._sent:
            await self.flush()

    async def _write_if_due(self) -> None:
        if asyncio.get_running_loop().time() >= (self._check_at if self._done == self._sent else self._due_at):
            try:
                await self.flush()
            except ServiceError as error:
                if error.code < 500 and error.code not in (421, 429):
                    raise
            self._due_at = asyncio.get_running_loop().time() + COMMIT_S

    async def _read(self) -> RecordBatches:
        [consumer] = await ask(self._nodes, pb.ListConsumersRequest(name=self._name))
        self._version, self._sent = consumer.version, consumer.position
        self._done = self._returned = start = consumer.position
        await self.flush()  # a caller that may not commit must not process anything
        size = consumer.commit_size
        whole = Range(start, filter=self._match, end=size, min_offset=size - 1)
        cursor = Search(Range(start, filter=self._match, follow=True) if self._follow else whole)
        pages = self._decrypted(self._nodes.read(cursor, waits=self._waits))
        try:
            async for page in pages:
                records = [each for each in page if not each.id.startswith(POSITION_PREFIX)]
                for at in range(0, len(records), self._max_records):
                    part = records[at : at + self._max_records]
                    self._returned = part[-1].offset + 1
                    yield part
                if self._done == self._returned:  # the records up to the cursor do not match
                    self._done = self._returned = cursor.next_offset
                await self._write_if_due()
        finally:
            await pages.aclose()
