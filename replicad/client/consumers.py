"""Read the log as a named consumer and advance its position.

A consumer's position is the offset of the next record to process. Saving a new position appends a record to the log, so
the client saves it only every few seconds. Each write includes the last consumer version that the client saw, and fails
if the consumer has been modified in the meantime.

In this module, to "commit" means to mark records as processed. The exception is ``commit_size``, which has its usual
replication meaning.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Any, Self

from replicad.client.cursor import Range
from replicad.client.nodes import Nodes, OnOutage
from replicad.client.read.cursors import Search
from replicad.client.read.reading import Explainer, OnExplained
from replicad.client.types import Record, RecordBatches
from replicad.errors import BadRequest, NotMaster, RateLimited, ServiceError
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import malformed
from replicad.log.position import POSITION_PREFIX
from replicad.log.record import TIMESTAMP_PREFIX
from replicad.log.streams import STREAM_VARIABLE
from replicad.query.filters import Filter
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.consumers import Consumer, Request, consumer_of

COMMIT_S = 5.0  # minimum interval between position writes
CHECK_S = 60.0  # check interval for an idle consumer, which may be reading past the end of the log after a restore
MAX_RECORDS = 1000  # default maximum length of the lists that a subscription yields
_NEVER_DELIVERED = (POSITION_PREFIX, TIMESTAMP_PREFIX)  # these appear even if nothing happens

#: Maps each request type that modifies a consumer to its RPC.
_CHANGES: dict[type, rpcs.Rpc[Any, Any]] = {
    rpc.request: rpc for rpc in (rpcs.ADD_CONSUMER, rpcs.RESET_CONSUMER, rpcs.REMOVE_CONSUMER, rpcs.COMMIT_CONSUMER)
}


async def send_request(nodes: Nodes, request: Request, *, token: str | None = None) -> list[Consumer]:
    """Send a consumer request and return the consumers in the response. Raises ServiceError, PeerError.

    If the request specifies a consumer name, the result contains exactly one consumer.
    """
    if isinstance(request, pb.ListConsumersRequest):
        listing = await nodes.call(rpcs.LIST_CONSUMERS, request, token=token)
        consumers = list(map(consumer_of, listing.consumers))
    else:
        response = await nodes.call(_CHANGES[type(request)], request, token=token)
        consumers = [consumer_of(response.consumer)] if response.HasField("consumer") else []
    return [_only_one(consumers, request.name)] if request.name else consumers


def _only_one(consumers: list[Consumer], name: str) -> Consumer:
    if len(consumers) != 1:
        raise malformed(f"expected one consumer named {name}, got {len(consumers)}")
    return consumers[0]


def checked_ms(warn_after_s: float | None) -> int:
    """Validate ``warn_after_s`` and convert it to milliseconds; None becomes 0. Raises BadRequest."""
    if warn_after_s is None:
        return 0
    if not (isinstance(warn_after_s, int | float) and 0.001 <= warn_after_s < MAX_INT64 / 1000):
        raise BadRequest(f"warn_after_s must be a positive number of seconds, not {warn_after_s!r}")
    return round(warn_after_s * 1000)


class _Position:
    """Writes a consumer's position to the cluster."""

    def __init__(self, nodes: Nodes, name: str, *, commit_s: float = COMMIT_S) -> None:
        self._nodes = nodes
        self._name = name
        self._commit_s = commit_s
        self.token_streams: tuple[str, ...] = ()  # as reported by the master in fetch()
        self.processed = 0  # the offset after the last record that the application has processed
        self._written = 0  # the position that the cluster has confirmed; at most ``processed``
        self._version = ""  # the consumer version for the next write; "" before fetch()
        # A request with an unknown outcome. It must be retried first, because a newer request would conflict with it.
        self._unconfirmed: pb.CommitConsumerRequest | None = None
        self._write_at = -math.inf  # earliest event loop time for writing a new position
        self._check_at = -math.inf  # when to send the position even if it is unchanged

    @property
    def is_written(self) -> bool:
        return self._written == self.processed

    async def fetch(self) -> Consumer:
        """Load the stored position from the cluster and return the consumer."""
        listing = await self._nodes.call(rpcs.LIST_CONSUMERS, pb.ListConsumersRequest(name=self._name))
        consumer = _only_one(list(map(consumer_of, listing.consumers)), self._name)
        self.token_streams = tuple(listing.streams)
        self._version = consumer.version
        self._written = consumer.position
        self.processed = consumer.position
        return consumer

    async def write(self) -> None:
        """Send the position to the cluster. Raises ServiceError.

        If the position is unchanged, the cluster validates the request but does not append a record.
        """
        self._check_at = asyncio.get_running_loop().time() + CHECK_S
        # There is nothing to write until fetch() has set the version. A second iteration is needed if the first only
        # retried an unconfirmed request and the application has since processed more records.
        while self._version:
            if self._unconfirmed is None:
                self._unconfirmed = pb.CommitConsumerRequest(
                    name=self._name, position=self.processed, version=self._version
                )
            [consumer] = await send_request(self._nodes, self._unconfirmed)
            self._version = consumer.version
            self._written = self._unconfirmed.position
            self._unconfirmed = None
            if self.is_written:
                return

    async def write_if_due(self) -> None:
        """Save the consumer's position if a write is due. After a transient error, a later call retries the write."""
        loop = asyncio.get_running_loop()
        due_at = self._check_at if self.is_written else self._write_at
        if loop.time() < due_at:
            return
        try:
            await self.write()
        except ServiceError as error:
            # As in HTTP, a code of 500 or more means that the request itself is not at fault.
            is_temporary = error.code >= 500 or isinstance(error, NotMaster | RateLimited)
            if not is_temporary:
                raise
        self._write_at = loop.time() + self._commit_s


class AsyncSubscription:
    """An async iterator over lists of a consumer's records, returned by :meth:`AsyncClient.consume`.

    A subscription must not be shared between tasks.
    """

    def __init__(
        self,
        nodes: Nodes,
        name: str,
        match: Filter,
        *,
        has_default_stream: bool,
        follow: bool,
        max_records: int,
        on_outage: OnOutage,
        on_explained: OnExplained | None,
        decrypt: Callable[[RecordBatches], RecordBatches],
    ) -> None:
        """Internal. Use :meth:`AsyncClient.consume` instead."""
        self._nodes = nodes
        self._match = match
        self._has_default_stream = has_default_stream  # the stream filter came from the client's default
        self._follow = follow
        self._max_records = max_records
        self._on_outage = on_outage  # called with an error when an outage starts, and with None when it ends
        self._on_explained = on_explained
        self._decrypt = decrypt  # a no-op if the client has no encryption keys
        self._position = _Position(nodes, name)
        self._returned = 0  # the offset after the last delivered record; commits cannot go beyond it
        self._lists = self._read()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *error: object) -> None:
        try:
            await self.close()
        except ServiceError:
            if kind is None:  # don't mask an exception raised inside the block
                raise

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Record]:
        return await anext(self._lists)

    async def commit(self, record: Record | None = None) -> None:
        """Mark records as processed.

        The new position is saved to the cluster at most once every five seconds. If the cluster is unavailable, the
        position is saved later.

        Args:
            record: The last record processed. Default: the last record in the most recently returned list.

        Raises:
            IdConflict: Another process has committed a position for this consumer, or an admin has reset it.
        """
        end = min(record.offset + 1, self._returned) if record else self._returned
        self._position.processed = max(self._position.processed, end)
        await self._position.write_if_due()

    async def flush(self) -> None:
        """Save the committed position immediately and check that no one else has modified the consumer.

        Raises:
            IdConflict: Another process has committed a position for this consumer, or an admin has reset it.
            ServiceError: The position could not be saved.
        """
        await self._position.write()

    async def close(self) -> None:
        """Stop reading and write the committed position. Called automatically on leaving a ``with`` block.

        Raises:
            ServiceError: See :meth:`flush`.
        """
        await self._lists.aclose()
        if not self._position.is_written:
            await self.flush()

    async def _read(self) -> RecordBatches:
        """Yield matching records, starting at the consumer's position."""
        position = self._position
        consumer = await position.fetch()
        if consumer.plain and self._has_default_stream:  # a stray environment variable must not lose records
            raise BadRequest(
                f"consumer {consumer.name} would skip all records outside the default stream {self._match.streams}, "
                "and because the consumer is marked `plain`, retention could then delete them unread; specify the "
                f"stream explicitly or unset {STREAM_VARIABLE}"
            )
        self._returned = consumer.position
        # Write the unchanged position to check permissions. A caller that cannot commit must fail now, or it would
        # reprocess the same records on every start.
        await self.flush()

        if self._follow:
            cursor = Search(Range(consumer.position, filter=self._match, follow=True))
        else:
            # Stop at the master's commit size as of fetch(). The node serving the read may lag behind the master, so
            # min_offset makes it catch up instead of finishing early.
            size = consumer.commit_size
            cursor = Search(Range(consumer.position, filter=self._match, end=size, min_offset=size - 1))
        if not self._match.streams.is_limited:
            # A node with a different tokens file might omit streams, and the position would then skip their records.
            cursor.streams = position.token_streams
        explainer = Explainer(self._nodes.page, cursor, self._on_explained)
        pages = self._decrypt(self._nodes.read(cursor, on_outage=self._on_outage))
        try:
            async for page in pages:
                await explainer.after_response(page)
                records = [record for record in page if not record.id.startswith(_NEVER_DELIVERED)]
                for start in range(0, len(records), self._max_records):
                    part = records[start : start + self._max_records]
                    self._returned = part[-1].offset + 1
                    yield part
                if position.processed == self._returned:
                    # Everything delivered has been processed, so advance past the non-matching records up to the
                    # cursor. These include our own position record, which triggers one more write. That cannot loop
                    # forever, because the master appends nothing if only position records were skipped (see
                    # _is_progress in replicad.server.services.consumers.changes).
                    self._returned = cursor.next_offset
                    position.processed = cursor.next_offset
                await position.write_if_due()
            await explainer.after_end(may_be_empty=True)
        finally:
            await pages.aclose()
