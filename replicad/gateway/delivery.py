"""Post the entries of one request from a log shipper (the *sender*), and count the results for its response.

ingest.py adds each *entry*, one event of the body, as soon as it is parsed. An entry with a *flaw* is not recognized as
an event; it is posted like the others, and the response reports it.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import replace
from typing import NamedTuple

from replicad.client.post.messages import record_headers_bytes
from replicad.errors import (
    BadRequest,
    Forbidden,
    IdConflict,
    RateLimited,
    ServiceError,
    TooLarge,
    Unauthorized,
    Unavailable,
)
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.metrics import GatewayMeter
from replicad.gateway.sources import FILE, JOURNAL, Source
from replicad.gateway.sources.entry import Entry, EntryMessage, Flaw, SenderIdentity, id_after_conflict, messages_of
from replicad.gateway.sources.routing import Routing
from replicad.log.record import encode_each_once
from replicad.wire.v1.log_pb2 import PostFrame

#: How long a request waits without progress: for memory, for its rate limit, and in an upload for the cluster.
PATIENCE_S = 60.0
RETRY_S = 0.5  # the delay before a batch is posted again, unless the node names one
BATCH_MESSAGES = 3000  # even if each has the most headers, this many stay below a node's limit for one call
BATCH_BYTES = 960 << 10  # a batch is full at this size; a node needs more time to check a larger one


class _Unrecognized(NamedTuple):
    """An entry that is not recognized as an event, as the response names it."""

    entry: int  # its number in the body, from 1
    id: str  # of its first record
    reason: Flaw
    detail: str


class Delivery:
    """Posts the entries of one request in order, in batches. One batch fills while the one before is posted."""

    def __init__(
        self,
        cluster: ClusterClient,
        meter: GatewayMeter,
        source: Source,
        token: str,
        *,
        sender: SenderIdentity,
        routing: Routing,
        payload_bytes: int,
    ) -> None:
        self._cluster = cluster
        self._meter = meter
        self._source = source
        self._token = token
        self._sender = sender
        self._routing = routing
        self._payload_bytes = payload_bytes
        self._batch: list[EntryMessage] = []
        self._batch_bytes = 0
        self._posting: asyncio.Task[None] | None = None  # posts the previous batch
        self._entries = 0
        self.records = 0  # committed so far, including the duplicates
        self.duplicates = 0
        self.unrecognized = 0  # entries with a flaw
        self.first_unrecognized: _Unrecognized | None = None

    @property
    def warning(self) -> str:
        """A sentence about the entries that are not recognized; "" if there are none."""
        first = self.first_unrecognized
        if first is None:
            return ""
        counts = f"{self.unrecognized} of {self._entries} entries are stored, but not recognized as events"
        return f"{counts}; the first is entry {first.entry}: {first.detail}"

    async def add(self, entry: Entry) -> None:
        """Add an entry. Raises the ServiceError of an earlier batch."""
        self._entries += 1
        stream = self._routing.stream_for(entry.stream_value)
        if self._routing.prefix and stream == self._routing.default:
            entry = entry._replace(flaw=entry.flaw or Flaw.NO_STREAM)
        if entry.flaw:
            self.unrecognized += 1
        if entry.key is None:
            self._meter.without_id[self._source.name] += 1
        headers_bytes = 0
        for name, value in entry.headers.items():
            headers_bytes += len(name) + len(value)
        for message in messages_of(entry, self._sender, payload_bytes=self._payload_bytes, stream=stream):
            if entry.flaw and not self.first_unrecognized:
                self.first_unrecognized = _Unrecognized(self._entries, message.id, entry.flaw, entry.flaw.detail)
            self._batch.append(message)
            self._batch_bytes += len(message.id) + len(message.payload) + headers_bytes
            if len(self._batch) >= BATCH_MESSAGES or self._batch_bytes >= BATCH_BYTES:
                await self._send()

    async def flush(self) -> None:
        """Return when all entries are committed. Raises ServiceError."""
        while self._batch or self._posting:
            await self._send()

    def close(self) -> None:
        """Stop posting."""
        if self._posting is None:
            return
        was_running = self._posting.cancel()
        if not was_running and not self._posting.cancelled():
            self._posting.exception()  # asyncio logs an exception that nobody has retrieved

    async def _send(self) -> None:
        """Wait until the previous batch is committed, which keeps the order. Then begin to post the current one."""
        if self._posting is not None:
            await self._posting
        self._posting = asyncio.create_task(self._post(self._batch)) if self._batch else None
        self._batch = []
        self._batch_bytes = 0

    async def _post(self, batch: list[EntryMessage]) -> None:
        """Post until each message of the batch is committed. Raises ServiceError."""
        give_up_at = time.monotonic() + PATIENCE_S
        while batch:
            try:
                batch = await self._attempt(batch)
            except (BadRequest, TooLarge) as exc:  # the gateway's fault, not the sender's
                remedy = "check that --max-payload is the nodes' limits.payload"
                raise Unavailable(f"a node refused the entries: {exc.message}; {remedy}") from exc
            except ServiceError as error:
                if not self._waits_after(error) or time.monotonic() >= give_up_at:
                    raise
                await asyncio.sleep(error.retry_after_s or RETRY_S)

    def _waits_after(self, error: ServiceError) -> bool:
        """Return whether to post a batch again, instead of passing the error to the sender.

        After an error, a sender begins again at its first entry. With a long body, it might never reach the last one.
        """
        if self._source in (JOURNAL, FILE):  # these uploads can have any length
            return not isinstance(error, Unauthorized | Forbidden)
        return isinstance(error, RateLimited) and self.records > 0

    async def _attempt(self, batch: list[EntryMessage]) -> list[EntryMessage]:
        """Post a batch. Return, with their next ids, the messages whose ids another writer has taken."""
        frame = PostFrame(
            ids=[message.id for message in batch],
            payloads=[message.payload for message in batch],
            headers=encode_each_once([message.headers for message in batch], record_headers_bytes),
            write_concern="majority",
        )
        results = await self._cluster.post_frame(self._token, frame)

        conflicting = []
        duplicates = 0
        for message, result in zip(batch, results, strict=True):
            if isinstance(result, IdConflict):
                conflicting.append(replace(message, id=id_after_conflict(message.id)))
            elif isinstance(result, ServiceError):
                raise result
            elif result.duplicate:
                duplicates += 1
        committed = len(batch) - len(conflicting)
        self.records += committed
        self.duplicates += duplicates
        self._meter.count_stored(self._source.name, self._sender.name, records=committed, duplicates=duplicates)
        return conflicting
