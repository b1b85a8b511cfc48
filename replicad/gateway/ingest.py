"""The endpoints for log shippers: parse a body while it arrives, and post its entries (docs/understand/adr/0044).

1. A request succeeds only when all its entries are committed.
2. A failure that time or an operator can mend is answered with 503 or 429. After other statuses, senders drop their
   data.
3. The next part of a body is read when the entries before it are committed. So a fast sender needs no more memory.
"""

from __future__ import annotations

import asyncio
import math
import time
from contextlib import closing
from functools import partial
from typing import NamedTuple

from aiohttp import web

from replicad.config.principals import Role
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
from replicad.gateway import requests
from replicad.gateway.body import Body
from replicad.gateway.cluster import Cluster
from replicad.gateway.compression import ZSTD_WINDOW_BYTES
from replicad.gateway.ids import IdKeyFile
from replicad.gateway.limits import Reservation, TokenLimits
from replicad.gateway.logins import Logins, require_role
from replicad.gateway.metrics import Meter
from replicad.gateway.problems import (
    HEADERS,
    IncompleteBody,
    RequestTimeout,
    UnsupportedEncoding,
    json_response,
    problem,
    service_error,
)
from replicad.gateway.sources import BATCH, FILE, JOURNAL, KUBERNETES, OTLP, Source
from replicad.gateway.sources.entry import Entry, Flaw, Message, Sender, id_after_conflict, messages_of
from replicad.gateway.sources.journal import parse_journal
from replicad.gateway.sources.kubernetes import parse_events
from replicad.gateway.sources.otlp import FORMATS, parse_logs
from replicad.gateway.sources.stream import Parser, Stream
from replicad.v1 import log_pb2 as pb
from replicad.wire.json_text import to_json

SILENCE_S = 60.0  # of a sender within a body
PATIENCE_S = 60.0  # of a request without progress: for memory, for its rate limit, and in an upload for the cluster
RETRY_S = 0.5  # before a batch is posted again, unless the node names a time
BATCH_MESSAGES = 3000  # in one call; with their most headers, they stay below the node's limit for these
BATCH_BYTES = 960 << 10  # a call is full with so many; a node needs more time to check a larger one
LARGE_BYTES = 256 << 10  # with more bytes that are no entry yet, a request reserves memory for its largest entry
LEAST_BYTES = 256 << 10  # that a request reserves while it posts: a small body can become large messages
WORK_S = 0.005  # of parsing without a break for other requests


class Ingest:
    """Receives the requests of all sources."""

    def __init__(
        self,
        cluster: Cluster,
        logins: Logins,
        limits: TokenLimits,
        meter: Meter,
        id_key: IdKeyFile,
        *,
        payload_bytes: int,
    ) -> None:
        self._cluster, self._logins, self._limits, self._meter = cluster, logins, limits, meter
        self._id_key = id_key
        self._payload_bytes = payload_bytes

    async def receive(self, source: Source, request: web.BaseRequest, peer: str) -> web.Response:
        """Store the entries of a request, and return the response."""
        token = principal = ""
        if source is BATCH and "file" in request.query:
            source = FILE
        try:
            token = requests.token_of(request)  # first: a stranger's mistakes must not look like a sender's
            async with self._limits.admitted(request, token, peer) as memory:
                found = await self._logins.principal(token)
                principal = found.name
                require_role(found, Role.WRITER)  # also for a request without entries, which checks a sender's settings
                sender = self._id_key.sender(found)
                parse, max_bytes = _parser(source, request), math.inf if source.is_streamed else source.max_bytes
                remedy = "send smaller batches" + (", or import a file with file=NAME" if source is BATCH else "")
                body = Body(request, max_bytes=max_bytes, remedy=remedy, has_events=True)
                delivery = _Delivery(
                    self._cluster, self._meter, source, token, sender=sender, payload_bytes=self._payload_bytes
                )
                with closing(delivery):
                    await self._limits.turn(token).run(_transfer(source, body, parse, delivery, memory))
        except Exception as exc:
            error = service_error(exc)
            if isinstance(error, IncompleteBody):
                error = RequestTimeout(error.message)
            self._meter.refused(source.name, error, request, peer, principal)
            response = problem(error_for_sender(error) if token else error)
            if source is OTLP and response.status == Unavailable.code:
                # The SDKs would obey it, and use up their six attempts in seconds. Their own pauses grow.
                del response.headers["Retry-After"]
            return response
        if delivery.warning:
            self._meter.unrecognized(source.name, delivery.warning, peer, principal)
        return _response(source, request, delivery)


def _response(source: Source, request: web.BaseRequest, delivery: _Delivery) -> web.Response:
    if source is OTLP:
        body = FORMATS[request.content_type].response(delivery.warning)
        return web.Response(body=body, content_type=request.content_type, headers=HEADERS)
    fields: dict[str, object] = {"records": delivery.records, "duplicates": delivery.duplicates}
    if delivery.first_unrecognized:
        fields["unrecognized"] = delivery.unrecognized
        fields["first_unrecognized"] = delivery.first_unrecognized._asdict()
    return json_response(to_json(fields))


def _parser(source: Source, request: web.BaseRequest) -> Parser:
    """Return the parser of a request. Raises BadRequest."""
    requests.no_post_headers(request)
    if source is KUBERNETES:  # the API server replaces the query with its own
        return parse_events
    if source in (BATCH, FILE):
        if request.content_type == "multipart/form-data":
            raise UnsupportedEncoding("the body is a form; send the file itself, with curl --data-binary @FILE")
        return requests.batch_parser(request)
    requests.no_query(request)
    if source is JOURNAL:
        return parse_journal
    if request.content_type not in FORMATS:
        raise UnsupportedEncoding(f"Content-Type is {request.content_type[:32]!r}; send {' or '.join(FORMATS)}")
    return partial(parse_logs, encoding=FORMATS[request.content_type])


def error_for_sender(error: ServiceError) -> ServiceError:
    """Return the error with a status after which a sender keeps its data, unless it can never be stored."""
    if isinstance(error, BadRequest | TooLarge | RateLimited) and not isinstance(error, RequestTimeout):
        return error
    return Unavailable(error.message, retry_after_s=error.retry_after_s)


async def _transfer(source: Source, body: Body, parse: Parser, delivery: _Delivery, memory: Reservation) -> None:
    """Read the body, and post its entries. Raises ServiceError."""
    stream = Stream(is_complete=False)
    entries = parse(stream)
    open_bytes = 0  # read since the last entry, at most
    while not stream.is_complete:
        part = await body.part(timeout_s=SILENCE_S)
        stream.add(part)
        open_bytes += len(part)
        needed_bytes = _bytes_to_reserve(source, body, open_bytes) if part else min(open_bytes, source.max_bytes)
        await memory.hold(max(needed_bytes, LEAST_BYTES), timeout_s=PATIENCE_S)
        pause_at = time.monotonic() + WORK_S
        try:
            for entry in entries:
                if entry is not None:
                    open_bytes = len(part)
                    await delivery.add(entry)
                elif stream.is_waiting:
                    break
                if time.monotonic() >= pause_at:
                    await asyncio.sleep(0)
                    pause_at = time.monotonic() + WORK_S
        except ValueError as exc:
            await delivery.flush()
            stored = f"; {delivery.records} records before that are stored" if delivery.records else ""
            raise BadRequest(f"the body is not {source.format}: {exc}{stored}") from exc
        await delivery.flush()
        if not _bytes_to_reserve(source, body, open_bytes):  # the sender may take long for the next part
            memory.close()


def _bytes_to_reserve(source: Source, body: Body, open_bytes: int) -> int:
    """Return the memory that a request keeps while it waits for its sender; 0 if that is too little to count.

    It is the most that the request can come to need: it must not wait for more while it has much.
    """
    largest_bytes = min(source.max_bytes, body.size_bytes or source.max_bytes)
    if body.window_bytes > LARGE_BYTES:
        return max(largest_bytes, ZSTD_WINDOW_BYTES)
    return largest_bytes if open_bytes > LARGE_BYTES else 0


class _Unrecognized(NamedTuple):
    """An entry that is not recognized as an event, as the response names it."""

    entry: int  # its number in the body, from 1
    id: str  # of its first record
    reason: Flaw
    detail: str


class _Delivery:
    """Posts the entries of one request in order, in batches. One batch fills while the one before is posted."""

    def __init__(
        self, cluster: Cluster, meter: Meter, source: Source, token: str, *, sender: Sender, payload_bytes: int
    ) -> None:
        self._cluster, self._meter, self._source = cluster, meter, source
        self._token = token
        self._sender = sender
        self._payload_bytes = payload_bytes
        self._batch: list[Message] = []
        self._batch_bytes = 0
        self._posting: asyncio.Task[None] | None = None
        self._entries = 0
        self.records = 0
        self.duplicates = 0
        self.unrecognized = 0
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
        if entry.flaw:
            self.unrecognized += 1
        if entry.key is None:
            self._meter.without_id[self._source.name] += 1
        headers_bytes = sum(map(len, entry.headers)) + sum(map(len, entry.headers.values()))
        for message in messages_of(entry, self._sender, payload_bytes=self._payload_bytes):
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
        if self._posting is not None and not self._posting.cancel() and not self._posting.cancelled():
            self._posting.exception()  # or asyncio logs it

    async def _send(self) -> None:
        if self._posting is not None:
            await self._posting
        self._posting = asyncio.create_task(self._post(self._batch)) if self._batch else None
        self._batch, self._batch_bytes = [], 0

    async def _post(self, batch: list[Message]) -> None:
        give_up_at = time.monotonic() + PATIENCE_S
        while batch:
            try:
                batch = await self._attempt(batch)
            except (BadRequest, TooLarge) as exc:  # the gateway's fault, not the sender's
                text = (
                    f"a node refused the entries: {exc.message}; check that --max-payload is the nodes' limits.payload"
                )
                raise Unavailable(text) from exc
            except ServiceError as error:
                if not self._waits_after(error) or time.monotonic() >= give_up_at:
                    raise
                await asyncio.sleep(error.retry_after_s or RETRY_S)

    def _waits_after(self, error: ServiceError) -> bool:
        """Return whether to post a batch again. A sender would begin at its first entry, and never get further."""
        if self._source in (JOURNAL, FILE):
            return not isinstance(error, Unauthorized | Forbidden)
        return isinstance(error, RateLimited) and self.records > 0

    async def _attempt(self, batch: list[Message]) -> list[Message]:
        """Post a batch. Return, with their next ids, the messages whose ids another writer has taken."""
        request, taken, duplicates = pb.PostStreamRequest(write_concern="majority"), [], 0
        for message in batch:
            request.messages.add(id=message.id, payload=message.payload, headers=message.headers)
        for message, result in zip(batch, await self._cluster.post_batch(self._token, request), strict=True):
            if isinstance(result, IdConflict):
                taken.append(message._replace(id=id_after_conflict(message.id)))
            elif isinstance(result, ServiceError):
                raise result
            else:
                duplicates += result.duplicate
        self.records += len(batch) - len(taken)
        self.duplicates += duplicates
        self._meter.stored(self._source.name, self._sender.name, records=len(batch) - len(taken), duplicates=duplicates)
        return taken
