"""Post the entries of a log shipper request and tally the results for the response.

ingest.py adds each entry as soon as it is parsed. Entries that are not recognized as events (see ``Flaw``) are still
posted, and are reported in the response.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple, Protocol

from replicad.client.post.messages import record_headers_bytes
from replicad.client.retry import copy_error
from replicad.errors import (
    BadRequest,
    Erased,
    ErrorVariant,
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
from replicad.ingest import FILE, IMPORT, JOURNAL, Source
from replicad.ingest.entry import Entry, EntryMessage, Flaw, SenderIdentity, id_after_conflict, messages_of
from replicad.ingest.routing import Routing
from replicad.log.record import HISTORY_HEADER, MAX_HEADERS, encode_each_once
from replicad.wire.posts import FRAME_HEADERS
from replicad.wire.v1.log_pb2 import PostFrame

#: How long a request may stall while waiting for memory, for its rate limit or (uploads only) for the cluster.
STALL_TIMEOUT_S = 60.0
RETRY_S = 0.5  # delay before retrying a batch, unless the node specifies one
BATCH_MESSAGES = 3000  # stays within a node's per-request limit
BATCH_HEADERS = FRAME_HEADERS - MAX_HEADERS  # likewise, with room for the message that reaches this threshold
BATCH_BYTES = 960 << 10  # flush threshold; larger batches take a node longer to validate


class Defaults(Protocol):
    """Provides the headers that are not part of the IDs."""

    def next_headers(self, line: bytes, /) -> Mapping[str, str]: ...


class _Unrecognized(NamedTuple):
    """An unrecognized entry, as reported in the response."""

    entry: int  # 1-based position in the body
    id: str  # ID of the entry's first record
    reason: Flaw
    detail: str


class Delivery:
    """Posts the log entries in a log shipper's request, in order.

    Entries are posted in batches, and the next batch is filled while the previous one is in flight.
    """

    def __init__(
        self,
        cluster: ClusterClient,
        meter: GatewayMeter,
        source: Source,
        token: str,
        *,
        sender: SenderIdentity,
        routing: Routing,
        defaults: Defaults,
        payload_bytes: int,
    ) -> None:
        self._cluster = cluster
        self._meter = meter
        self._source = source
        self._token = token
        self._sender = sender
        self._routing = routing
        self._defaults = defaults
        self._last_defaults: Mapping[str, str] = {}
        self._defaults_bytes = 0
        self._payload_bytes = payload_bytes
        self._batch: list[EntryMessage] = []
        self._batch_bytes = 0
        self._batch_headers = 0
        self._posting: asyncio.Task[None] | None = None  # posts the previous batch
        self._entries = 0
        self.records = 0  # committed so far, including the duplicates
        self.duplicates = 0
        self._origin = 0  # of the entries that are being added
        self._queued = 0  # messages
        self._duplicates_by_origin = Counter[int]()
        self.other_settings = 0  # duplicates that keep an earlier time zone, year or program
        self.unrecognized = 0  # entries with a flaw
        self.first_unrecognized: _Unrecognized | None = None

    @property
    def warning(self) -> str:
        """A warning about log entries that were not recognized as events, or "" if there are none."""
        first = self.first_unrecognized
        if first is None:
            return ""
        counts = f"{self.unrecognized} of {self._entries} entries were stored but not recognized as events"
        return f"{counts}; the first is entry {first.entry}: {first.detail}"

    async def add(self, entry: Entry) -> None:
        """Queue a log entry for posting. Raises ServiceError if an earlier batch failed."""
        self._entries += 1
        stream = self._routing.stream_for(entry.stream_value)
        if self._routing.prefix and stream == self._routing.default:
            entry = entry._replace(flaw=entry.flaw or Flaw.NO_STREAM)
        if entry.flaw:
            self.unrecognized += 1
        if entry.key is None:
            self._meter.without_id[self._source.name] += 1
        defaults = self._defaults.next_headers(entry.payload)
        if defaults is not self._last_defaults:  # consecutive entries usually share one mapping
            self._last_defaults = defaults
            self._defaults_bytes = _size_of(defaults)
        headers_bytes = self._defaults_bytes + _size_of(entry.headers) if entry.headers else self._defaults_bytes
        for message in messages_of(entry, self._sender, payload_bytes=self._payload_bytes, stream=stream):
            if HISTORY_HEADER in message.headers:  # whoever writes an event must not be able to hide it from alerts
                message.headers = {key: value for key, value in message.headers.items() if key != HISTORY_HEADER}
            if defaults:  # added only now, so that the ID does not depend on them
                message.headers = {**message.headers, **defaults} if message.headers else defaults
            if entry.flaw and not self.first_unrecognized:
                self.first_unrecognized = _Unrecognized(self._entries, message.id, entry.flaw, entry.flaw.detail)
            if self._batch_bytes + headers_bytes > BATCH_BYTES:  # nodes allow an excess of only one payload
                await self._send()
            message.origin = self._origin
            self._queued += 1
            self._batch.append(message)
            self._batch_bytes += len(message.id) + len(message.payload) + headers_bytes
            self._batch_headers += len(message.headers)
            if (
                len(self._batch) >= BATCH_MESSAGES
                or self._batch_bytes >= BATCH_BYTES
                or self._batch_headers >= BATCH_HEADERS
            ):
                await self._send()
        if self._source is FILE and self._entries == 1:
            await self._send()  # on its own, so that a rerun with different settings fails before it stores anything

    async def flush(self) -> None:
        """Wait until all entries are committed. Raises ServiceError."""
        while self._batch or self._posting:
            await self._send()

    def close(self) -> None:
        """Stop posting."""
        if self._posting is None:
            return
        was_running = self._posting.cancel()
        if not was_running and not self._posting.cancelled():
            self._posting.exception()  # avoids asyncio's "never retrieved" warning

    async def _send(self) -> None:
        """Wait for the previous batch to commit, so that order is preserved, then start posting the current batch."""
        if self._posting is not None:
            await self._posting
        self._posting = asyncio.create_task(self._post(self._batch)) if self._batch else None
        self._batch = []
        self._batch_bytes = 0
        self._batch_headers = 0

    async def _post(self, batch: list[EntryMessage]) -> None:
        """Post a batch, retrying until every message is committed. Raises ServiceError."""
        give_up_at = time.monotonic() + STALL_TIMEOUT_S
        while batch:
            try:
                batch = await self._attempt(batch)
            except (BadRequest, TooLarge) as exc:  # the gateway's fault, not the sender's
                remedy = "check that --max-payload matches the nodes' limits.payload"
                raise Unavailable(f"a node rejected the entries: {exc.message}; {remedy}") from exc
            except ServiceError as error:
                if not self._should_retry(error) or time.monotonic() >= give_up_at:
                    raise
                await asyncio.sleep(error.retry_after_s or RETRY_S)

    def _should_retry(self, error: ServiceError) -> bool:
        """Return whether to retry a failed batch rather than report the error to the log shipper.

        After an error, a shipper restarts its upload from the beginning, so without retries a long upload might never
        complete.
        """
        if self._source in (JOURNAL, FILE, IMPORT):  # these can be too large for a rate limit's burst
            return not isinstance(error, Unauthorized | Forbidden | IdConflict)
        return isinstance(error, RateLimited) and self.records > 0

    async def _attempt(self, batch: list[EntryMessage]) -> list[EntryMessage]:
        """Post a batch once. Return the messages that failed with an ID conflict, each with a new ID to try."""
        frame = PostFrame(
            ids=[message.id for message in batch],
            payloads=[message.payload for message in batch],
            headers=encode_each_once([message.headers for message in batch], record_headers_bytes),
            write_concern="majority",
        )
        results = await self._cluster.post_frame(self._token, frame)

        conflicting = []
        origins = []  # of the duplicates
        for message, result in zip(batch, results, strict=True):
            if isinstance(result, Erased) and result.is_own:  # the ID is derived from the content, so this is a retry
                origins.append(message.origin)
            elif isinstance(result, IdConflict) and result.variant == ErrorVariant.OTHER_HEADERS:
                await self._accept_other_headers(message, result)
                origins.append(message.origin)
            elif isinstance(result, IdConflict | Erased):
                conflicting.append(replace(message, id=id_after_conflict(message.id)))
            elif isinstance(result, ServiceError):
                raise result
            elif result.duplicate:
                origins.append(message.origin)
        duplicates = len(origins)
        self._duplicates_by_origin.update(origins)
        committed = len(batch) - len(conflicting)
        self.records += committed
        self.duplicates += duplicates
        self._meter.count_stored(self._source.name, self._sender.name, records=committed, duplicates=duplicates)
        return conflicting

    async def _accept_other_headers(self, message: EntryMessage, conflict: IdConflict) -> None:
        """Accept an entry that is stored with other defaults as a duplicate, or raise ServiceError."""
        del message
        if self._source is FILE:
            raise other_settings_error(conflict, "`timezone`, `year` or `program`")
        # After an error, a log shipper would either discard the rest of the batch or retry it forever.
        self.other_settings += 1


def _size_of(headers: Mapping[str, str]) -> int:
    return sum(len(name) + len(value.encode()) for name, value in headers.items())


def other_settings_error(conflict: IdConflict, settings: str) -> ServiceError:
    """Return the error for a file that has already been imported with different ``settings``."""
    return copy_error(
        conflict,
        f"the entry at offset {conflict.offset} was already imported with a different {settings}, and records cannot be"
        " changed; use the settings in that record's headers, or import a corrected copy into another stream",
    )
