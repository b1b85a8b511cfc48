"""Requests that any node can answer: ``list``, ``tail`` and single requests such as ``status``.

A read continues on another node if its stream breaks. No record is skipped or repeated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import dataclass, replace
from random import Random

from replicad.client.connection import LIST, STATUS, TAIL, Connections, ResponseStream, first_ready, read_response
from replicad.client.presence import Presence
from replicad.client.retry import Route, expects_master, may_retry, next_delay
from replicad.client.types import Record, RecordBatches
from replicad.config.values import MAX_OFFSET
from replicad.errors import PeerError, RateLimited, ServiceError, Unavailable
from replicad.wire.parsing import parse_peer
from replicad.wire.records import decode_list_response
from replicad.wire.v1 import log_pb2

#: Called with an error if no node has served a tail for the client's timeout, and with None when one does again.
Waits = Callable[[ServiceError | None], None]

TAIL_SILENCE_S = 10.0  # a node sends something on an idle tail each second
LEAST_TRY_S = 1.0  # the shortest wait for an answer
PATIENCE = 6  # a wait is doubled at most this often: enough for the largest record, 64 MiB, at 1 Mbit/s


@dataclass(frozen=True, slots=True)
class Range:
    """The records that a list reads."""

    from_offset: int
    limit: int | None
    level: str
    min_offset: int | None = None
    since_ms: int | None = None
    until_ms: int | None = None
    last: int | None = None  # start this many records before the end, not at from_offset


class Cursor:
    """The position of a list or tail.

    1. ``next_offset`` is the offset after the last record that was returned.
    2. Records are returned in order and, unless ``by_time``, without a gap.
    """

    def __init__(self, from_offset: int, *, limit: int | None = None, by_time: bool = False) -> None:
        self.next_offset = from_offset
        self.left = limit
        self.by_time = by_time
        self.seen_commit_size = 0  # the largest that a node has reported
        self.damage: ServiceError | None = None  # from the first node whose copy of the next record is damaged
        self.damaged_at = 0.0  # by the loop's clock

    def take(self, data: bytes) -> list[list[Record]]:
        """Return the records of a response. Raises PeerError if it is malformed, or skips or repeats a record."""
        commit_size, bodies = decode_list_response(data)
        self.seen_commit_size = max(self.seen_commit_size, commit_size)
        taken = []
        for records in bodies:
            if not records:
                continue
            first = records[0].offset
            if first < self.next_offset or (first > self.next_offset and not self.by_time):
                raise PeerError("gap", f"the next record is {self.next_offset}, but the node sent {first}")
            self.next_offset = records[-1].offset + 1
            if self.left is not None:
                del records[self.left :]
                self.left -= len(records)
            if records:
                taken.append(records)
                self.damage = None
        return taken

    def failed(self, error: ServiceError, now: float) -> None:
        """Remember the error if it reports that the next record is damaged."""
        if self.damage is None and isinstance(error, Unavailable) and error.offset is not None:
            self.damage, self.damaged_at = error, now


class _Outage:
    """Reports that no node has served a read for ``timeout_s``, and that one does again, once each."""

    def __init__(self, waits: Waits, presence: Presence, timeout_s: float) -> None:
        self._waits, self._presence, self._timeout_s = waits, presence, timeout_s
        self._since: float | None = None  # when a node first failed, by the loop's clock
        self._reported = False

    def failed(self, error: ServiceError, now: float) -> None:
        self._since = now if self._since is None else self._since
        if not self._reported and now - self._since >= self._timeout_s:
            self._reported = True
            self._presence.failed(error)
            self._waits(error)

    def over(self) -> None:
        self._since = None
        self._presence.answered()
        if self._reported:
            self._reported = False
            self._waits(None)


class LogReader:
    """Sends requests to the first node that works, and to the next one if it fails."""

    def __init__(
        self, addresses: tuple[str, ...], connections: Connections, presence: Presence, *, timeout_s: float, rng: Random
    ) -> None:
        self._connections = connections
        self._presence = presence
        self._timeout_s = timeout_s
        self._rng = rng
        self.route = Route(addresses, rng)

    async def ask(
        self,
        method: str,
        request: bytes,
        *,
        address: str | None = None,
        deadline: float | None = None,
        goes_on: Callable[[ServiceError], bool] = may_retry,
    ) -> bytes:
        """Send a request and return the response.

        Without ``address``, try the nodes in turn as long as ``goes_on`` returns true for their errors. ``deadline``
        replaces the client's timeout if several requests share it; then each takes only a part of the time.

        Raises ServiceError.
        """
        loop = asyncio.get_running_loop()
        takes_all = address is not None and deadline is None
        deadline = loop.time() + self._timeout_s if deadline is None else deadline
        while True:
            target = address or self.route.current
            left_s = max(0.001, deadline - loop.time())
            share_s = left_s if takes_all else min(left_s, self._share_s)  # leave time for other nodes
            connections = [self._connections.to(each) for each in ([address] if address else self.route.candidates)]
            try:
                connection = await first_ready(connections, share_s if address else left_s)
                if not address:
                    target = self.route.current = connection.address
                response = await connection.unary(method, request, timeout_s=share_s)
                self._presence.answered()
                return response
            except ServiceError as error:
                if address is not None or not goes_on(error):
                    raise
                delay = self._next_address(error, target)
                if loop.time() + delay >= deadline:
                    self._presence.failed(error)
                    raise
            await asyncio.sleep(delay)

    async def list(self, wanted: Range) -> RecordBatches:
        """Yield records up to the end of the node's log. Raises ServiceError, PeerError."""
        if wanted.last is not None:
            size = await self._size(wanted.level, wanted.min_offset)
            wanted = replace(
                wanted,
                from_offset=max(0, size - wanted.last),
                limit=wanted.last if wanted.limit is None else min(wanted.last, wanted.limit),
                min_offset=size - 1 if size else wanted.min_offset,  # so that a node that is behind waits for them
            )
        by_time = wanted.since_ms is not None or wanted.until_ms is not None
        cursor = Cursor(wanted.from_offset, limit=wanted.limit, by_time=by_time)
        async with aclosing(self._follow(LIST, cursor, lambda: _list_request(wanted, cursor))) as batches:
            async for records in batches:
                yield records

    async def record_at(self, offset: int | None) -> Record | None:
        """Return the record, or None if the node that answers does not have it."""
        if offset is not None:
            async with aclosing(self.list(Range(offset, 1, "local", offset))) as batches:
                async for records in batches:
                    return records[0]
        return None

    async def tail(self, from_offset: int, level: str, last: int | None, waits: Waits) -> RecordBatches:
        """Yield records for ever, from ``from_offset`` or from ``last`` records before the end.

        Raises PeerError, and ServiceError if a retry does not help or no node can be reached at first.
        """
        if last is not None:
            from_offset = max(0, await self._size(level, None) - last)
        cursor = Cursor(from_offset)

        def request() -> bytes:
            return log_pb2.TailRequest(from_offset=cursor.next_offset, level=level).SerializeToString()

        async with aclosing(self._follow(TAIL, cursor, request, endless=True, waits=waits)) as batches:
            async for records in batches:
                yield records

    async def _size(self, level: str, min_offset: int | None) -> int:
        """Return the number of records that a read at this level sees."""
        if level == "local":
            return parse_peer(log_pb2.StatusResponse, await self.ask(STATUS, b"")).size
        cursor, wanted = Cursor(MAX_OFFSET), Range(MAX_OFFSET, None, level, min_offset)
        async for _ in self._follow(LIST, cursor, lambda: _list_request(wanted, cursor)):
            pass  # there are no records at this offset, but the answer has the commit size
        return cursor.seen_commit_size

    async def _follow(
        self,
        method: str,
        cursor: Cursor,
        request: Callable[[], bytes],
        *,
        endless: bool = False,
        waits: Waits = lambda _: None,
    ) -> RecordBatches:
        """Yield the records of one stream after another, until one ends without an error.

        Raise the last error if no stream has answered for the client's timeout. An ``endless`` read does so only until
        the first answer. Raise the error of a damaged record if no other node has sent the record within the timeout.
        """
        loop = asyncio.get_running_loop()
        ever_answered, tries = False, 0  # that got neither a record nor an error
        outage = _Outage(waits, self._presence, self._timeout_s)
        give_up_at = loop.time() + self._timeout_s
        while cursor.left != 0:
            address, heard = self.route.current, False
            connections = [self._connections.to(each) for each in self.route.candidates]
            try:
                connect_s = None if endless and ever_answered else max(0.001, give_up_at - loop.time())
                connection = await first_ready(connections, connect_s)
                address = self.route.current = connection.address
                with connection.stream(method, request()) as stream:
                    while True:
                        patient, left_s = endless and ever_answered, give_up_at - loop.time()
                        wait_s = self._wait_s(endless=patient, heard=heard, tries=tries, left_s=left_s)
                        data = await self._response(stream, address, wait_s)
                        if data is None:
                            break
                        taken = cursor.take(data)
                        if taken or heard:  # the first response can be empty; later ones show that the node works
                            tries = 0
                            self.route.succeeded()  # an empty first response alone does not reset the delay
                        ever_answered = heard = True
                        outage.over()
                        for records in taken:
                            yield records
                if not endless:
                    self.route.succeeded()
                    return
                error: ServiceError = Unavailable(f"{address} ended the tail")
            except ServiceError as exc:
                error = exc
                if isinstance(exc.__cause__, TimeoutError):  # only a timeout makes the next wait longer
                    tries += 1
            delay = self._next_address(error, address)
            if heard:
                give_up_at = loop.time() + self._timeout_s
            patient = endless and ever_answered
            cursor.failed(error, loop.time())
            if cursor.damage is not None and may_retry(error):
                error, patient, give_up_at = cursor.damage, False, cursor.damaged_at + self._timeout_s
            if not may_retry(error) or (not patient and loop.time() + delay >= give_up_at):
                self._presence.failed(error)
                raise error
            outage.failed(error, loop.time())
            await asyncio.sleep(delay)

    def _wait_s(self, *, endless: bool, heard: bool, tries: int, left_s: float) -> float:
        """Return how long to wait for a complete response.

        A node that hangs must leave time for the others. The wait grows with each attempt, so that a large response can
        get through a slow line.
        """
        longer = 1 << min(tries, PATIENCE)
        if endless:
            return TAIL_SILENCE_S * longer
        return self._timeout_s if heard else max(0.001, min(left_s, self._share_s * longer))

    @property
    def _share_s(self) -> float:
        """The part of the client's timeout that each node gets."""
        return max(LEAST_TRY_S, self._timeout_s / len(self.route.addresses))

    async def _response(self, stream: ResponseStream, address: str, wait_s: float) -> bytes | None:
        try:
            async with asyncio.timeout(wait_s):
                return await read_response(stream, address)
        except TimeoutError as exc:
            raise Unavailable(f"{address}: no answer within {wait_s:.3g} s") from exc

    def _next_address(self, error: ServiceError, tried: str) -> float:
        """Choose the next address after an error. Return the seconds to wait first."""
        if isinstance(error, RateLimited):
            return max(error.retry_after_s or 0.0, next_delay(0, self._rng))
        return self.route.failed(error.master_address, tried, hurry=expects_master(error))


def _list_request(wanted: Range, cursor: Cursor) -> bytes:
    request = log_pb2.ListRequest(from_offset=cursor.next_offset, limit=cursor.left or 0, level=wanted.level)
    min_offset = wanted.min_offset
    if cursor.seen_commit_size > cursor.next_offset and wanted.level == "committed":
        # A list that continues on a node that is behind must not end earlier.
        end = cursor.seen_commit_size
        if cursor.left is not None and not cursor.by_time:
            end = min(end, cursor.next_offset + cursor.left)
        min_offset = max(end - 1, min_offset or 0)
    if min_offset is not None:
        request.min_offset = min_offset
    if wanted.since_ms is not None:
        request.since_ms = wanted.since_ms
    if wanted.until_ms is not None:
        request.until_ms = wanted.until_ms
    return request.SerializeToString()
