"""Log shipper endpoints, which parse and post a request body as it arrives (docs/internals/adr/0044).

The parsers in :mod:`replicad.ingest` split the body into entries, and delivery.py posts them. Three rules apply:

1. A request succeeds only once all of its entries are committed.
2. Failures that are transient or that an operator can fix return 503 or 429, because senders discard their data on any
   other status.
3. The next part of a body is not read until the preceding entries are committed, so a fast sender cannot increase
   memory use.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from datetime import UTC, datetime
from functools import partial

from aiohttp import web

from replicad.config.role import Role
from replicad.errors import (
    BadRequest,
    ErrorVariant,
    RateLimited,
    ServiceError,
    TooLarge,
    Unavailable,
)
from replicad.gateway import hec, requests
from replicad.gateway.body import Body
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.delivery import STALL_TIMEOUT_S, Delivery
from replicad.gateway.ids import IdKeyFile
from replicad.gateway.import_delivery import ImportDelivery
from replicad.gateway.limits import Reservation, TokenLimits
from replicad.gateway.log_delivery import LogDelivery
from replicad.gateway.logins import Logins, require_role
from replicad.gateway.metrics import GatewayMeter
from replicad.gateway.problems import (
    HEADERS,
    IncompleteBody,
    RequestTimeout,
    UnsupportedEncoding,
    json_response,
    problem,
    service_error,
)
from replicad.ingest import BATCH, FILE, HEC, HEC_RAW_PATH, IMPORT, KUBERNETES, OTLP, Source, options
from replicad.ingest.compression import ZSTD_WINDOW_BYTES
from replicad.ingest.entry import SenderIdentity
from replicad.ingest.journal import parse_journal
from replicad.ingest.kubernetes import parse_events
from replicad.ingest.otlp import FORMATS
from replicad.ingest.routing import Routing
from replicad.ingest.stream import Parser, Stream
from replicad.log.streams import Streams
from replicad.text.json_text import to_json
from replicad.wire.v1.log_pb2 import PrincipalResponse

READ_TIMEOUT_S = 60.0  # maximum wait for the next part of a body
LARGE_BYTES = 256 << 10  # a request that buffers more than this reserves memory for its largest possible entry
MIN_RESERVED_BYTES = 256 << 10  # minimum reservation while posting, since a small body can expand into large messages
OTLP_MIN_RETRY_S = 7  # five such waits outlast the Python SDK's own backoff of 31 s
WORK_S = 0.005  # parsing time after which a request yields to the event loop


class Ingest:
    """Handles requests for all sources."""

    def __init__(
        self,
        cluster: ClusterClient,
        logins: Logins,
        limits: TokenLimits,
        meter: GatewayMeter,
        id_key: IdKeyFile,
        *,
        payload_bytes: int,
    ) -> None:
        self._cluster = cluster
        self._logins = logins
        self._limits = limits
        self._meter = meter
        self._id_key = id_key
        self._payload_bytes = payload_bytes

    async def receive(self, source: Source, request: web.BaseRequest, peer: str) -> web.Response:
        """Store a request's entries and return the response."""
        token = ""
        principal_name = ""  # for logging; unknown until a node has accepted the token
        delivery = None
        if source is BATCH and ("file" in request.query or "log" in request.query):
            source = FILE
        try:
            # Authenticate first, so that the metrics do not attribute unauthenticated requests to a real sender.
            token = requests.token_of(request)
            async with self._limits.admitted(request, token, peer) as memory:
                # An import begins with an empty request, whose response must reflect the latest deletions.
                is_import_check = source in (FILE, IMPORT) and not request.body_exists
                principal = await self._logins.principal(token, refresh=is_import_check)
                principal_name = principal.name
                # The nodes check the role on every post, but an empty request posts nothing. Senders use empty requests
                # to test their configuration, so these must also fail if the token cannot write.
                require_role(principal, Role.WRITER)
                sender = self._id_key.sender(principal)
                if source is IMPORT:
                    return await self._import(request, token, principal, memory)
                parse = _parser(source, request)
                routing = await self._routing(source, request, token, principal)
                body = _body(source, request, throttle=partial(self._limits.wait_to_expand, token))
                delivery = self._delivery(source, request, token, sender=sender, routing=routing)
                with closing(delivery):
                    await self._limits.time_slice(token).run(_transfer(source, body, parse, delivery, memory))
        except Exception as exc:
            error = service_error(exc)
            if isinstance(error, IncompleteBody):
                error = RequestTimeout(error.message)  # the data is not at fault, so the sender must keep it
            self._meter.count_rejected(source.name, error, request, peer, principal_name)
            if source is HEC and delivery is None and isinstance(error, BadRequest):
                error = Unavailable(error.message)  # a mistake in the URL, which the operator can still correct
            # Without a token, return the usual 401, which lists the supported authentication schemes.
            respond = hec.failure if source is HEC else problem
            response = respond(error_for_sender(error) if token else error)
            if source is OTLP:
                _adapt_to_otlp(response, error, request.content_type)
            return response
        if delivery.warning:
            self._meter.log_unrecognized(source.name, delivery.warning, peer, principal_name)
        return _response(source, request, delivery, principal)

    async def _import(
        self, request: web.BaseRequest, token: str, principal: PrincipalResponse, memory: Reservation
    ) -> web.Response:
        """Serve a request of ``replicad-cli import``. Raises ServiceError."""
        options.checked_options(request.query.items(), ("stream", "stream_from", "stream_prefix", "lookup"))
        routing = await self._routing(IMPORT, request, token, principal)
        body = Body(request, max_bytes=IMPORT.max_bytes, remedy="send smaller requests")
        await memory.hold(
            min(FILE.max_bytes if body.size_bytes is None else body.size_bytes, FILE.max_bytes),
            timeout_s=STALL_TIMEOUT_S,
        )
        content = bytearray()
        while part := await body.part(timeout_s=READ_TIMEOUT_S):
            content += part
        delivery = ImportDelivery(
            self._cluster,
            self._meter,
            IMPORT,
            token,
            sender=self._id_key.sender(principal),
            routing=routing,
            payload_bytes=self._payload_bytes,
        )
        with closing(delivery):
            work = delivery.look_up if "lookup" in request.query else delivery.post
            fields = await self._limits.time_slice(token).run(work(bytes(content)))
        return json_response(to_json(fields | _losses(principal)))

    def _delivery(
        self, source: Source, request: web.BaseRequest, token: str, *, sender: SenderIdentity, routing: Routing
    ) -> Delivery:
        """Raises BadRequest."""
        new_delivery: Callable[..., Delivery]
        if source is FILE and "log" in request.query:
            new_delivery = partial(LogDelivery, options.log_import(request.query, today=datetime.now(UTC).date()))
        else:
            new_delivery = partial(Delivery, defaults=options.line_defaults(request.query))
        return new_delivery(
            self._cluster, self._meter, source, token, sender=sender, routing=routing, payload_bytes=self._payload_bytes
        )

    async def _routing(
        self, source: Source, request: web.BaseRequest, token: str, principal: PrincipalResponse
    ) -> Routing:
        """Determine how to route a request's entries to streams. Raises ServiceError."""
        routing = (
            options.batch_routing(request.query)
            if source in (BATCH, FILE, HEC, IMPORT)
            else Routing(options.stream_to_post(request.query))
        )
        if routing.prefix and not Streams.of(principal.streams).includes(f"{routing.prefix}*"):
            # Bypass the cache, or entries for a newly granted stream would be permanently stored as unassigned.
            principal = await self._logins.principal(token, refresh=True)
        return routing.for_token(Streams.of(principal.streams))


def _response(
    source: Source, request: web.BaseRequest, delivery: Delivery, principal: PrincipalResponse
) -> web.Response:
    """Build the response after all entries have been committed."""
    if source is OTLP:
        body = FORMATS[request.content_type].response(delivery.warning)
        return web.Response(body=body, content_type=request.content_type, headers=HEADERS)
    fields: dict[str, object] = {"records": delivery.records, "duplicates": delivery.duplicates}
    if isinstance(delivery, LogDelivery):
        fields["identity"] = "position" if delivery.earlier_name else "content"
        fields |= _losses(principal)
    if delivery.other_settings:
        fields["other_settings"] = delivery.other_settings
    if delivery.first_unrecognized:
        fields["unrecognized"] = delivery.unrecognized
        fields["first_unrecognized"] = delivery.first_unrecognized._asdict()
    if source is HEC:
        return hec.success(**fields) if delivery.unrecognized else hec.success()
    return json_response(to_json(fields))


def _losses(principal: PrincipalResponse) -> dict[str, object]:
    """Return the fields that tell an import how the log has removed records."""
    fields = {"keep_s": principal.keep_ms / 1000, "has_erasures": principal.has_erasures}
    return {name: value for name, value in fields.items() if value}


def _adapt_to_otlp(response: web.Response, error: ServiceError, content_type: str) -> None:
    """Give an error response the form that OpenTelemetry SDKs expect."""
    # The SDKs discard their data after six attempts. With Retry-After: 1 they would give up within seconds, whereas
    # without the header they back off.
    if (error.retry_after_s or 0) < OTLP_MIN_RETRY_S:
        response.headers.pop("Retry-After", None)
    if content_type in FORMATS:
        response.body = FORMATS[content_type].status(error.message)
        response.content_type = content_type


def _body(source: Source, request: web.BaseRequest, *, throttle: Callable[[], Awaitable[None]]) -> Body:
    """Return a body reader that enforces the source's size limit. Raises BadRequest or TooLarge."""
    remedy = "send smaller batches"
    if source is BATCH:
        remedy += ", or import a file with file=NAME"
    max_bytes = math.inf if source.is_streamed else source.max_bytes
    # Whoever writes the first of a sender's raw lines must not be able to make the entire batch look corrupt.
    is_raw = request.path.startswith(HEC_RAW_PATH) and "Content-Encoding" not in request.headers
    return Body(request, max_bytes=max_bytes, remedy=remedy, detect_compression=not is_raw, throttle=throttle)


def _parser(source: Source, request: web.BaseRequest) -> Parser:
    """Select the parser for a request. Raises BadRequest."""
    requests.no_post_headers(request)
    if source is KUBERNETES:  # the API server overwrites the query string, so ignore unknown parameters
        return parse_events
    if source in (BATCH, FILE):
        if request.content_type == "multipart/form-data":
            raise UnsupportedEncoding("form uploads are not supported; send the raw file with curl --data-binary @FILE")
        return options.batch_parser(request.query)
    if source is HEC:
        return options.hec_parser(request.query, is_raw=request.path.startswith(HEC_RAW_PATH))
    if source is OTLP:
        if request.content_type not in FORMATS:
            raise UnsupportedEncoding(f"Content-Type is {request.content_type[:32]!r}; send {' or '.join(FORMATS)}")
        return options.otlp_parser(request.query, content_type=request.content_type)
    requests.only_stream(request)
    return parse_journal


def error_for_sender(error: ServiceError) -> ServiceError:
    """Convert an error to Unavailable so that the sender retries.

    Rate limit errors are returned unchanged, as are errors that a retry cannot fix, such as an oversized request.
    """
    if error.variant == ErrorVariant.OTHER_HEADERS:  # raised only for file imports
        return error
    if isinstance(error, BadRequest | TooLarge | RateLimited) and not isinstance(error, RequestTimeout):
        return error
    return Unavailable(error.message, retry_after_s=error.retry_after_s)


async def _transfer(source: Source, body: Body, parse: Parser, delivery: Delivery, memory: Reservation) -> None:
    """Read the body and post its entries. Raises ServiceError."""
    stream = Stream(is_complete=False)
    entries = parse(stream)
    pending_bytes = 0  # upper bound on bytes read but not yet emitted as an entry
    while not stream.is_complete:
        part = await body.part(timeout_s=READ_TIMEOUT_S)
        stream.add(part)
        pending_bytes += len(part)
        if part:  # noqa: SIM108
            needed_bytes = _bytes_to_reserve(source, body, pending_bytes)
        else:  # at EOF, memory use cannot grow any further
            needed_bytes = min(pending_bytes, source.max_bytes)
        await memory.hold(max(needed_bytes, MIN_RESERVED_BYTES), timeout_s=STALL_TIMEOUT_S)
        pause_at = time.monotonic() + WORK_S
        try:
            for entry in entries:
                if entry is not None:
                    # The entry ended in this part, so at most this part is still pending.
                    pending_bytes = len(part)
                    body.event_bytes += len(entry.payload)
                    await delivery.add(entry)
                elif stream.is_waiting:  # the parser needs the next part and is resumed once it arrives
                    break
                if time.monotonic() >= pause_at:
                    await asyncio.sleep(0)
                    pause_at = time.monotonic() + WORK_S
        except ValueError as exc:
            await delivery.flush()
            stored = f"; the preceding {delivery.records} records were stored" if delivery.records else ""
            raise BadRequest(f"the body is not {source.format}: {exc}{stored}") from exc
        await delivery.flush()
        if not _bytes_to_reserve(source, body, pending_bytes):  # the next part may be slow to arrive
            memory.close()


def _bytes_to_reserve(source: Source, body: Body, pending_bytes: int) -> int:
    """Return the number of bytes to reserve while waiting for more of the body, or 0 if memory use is negligible.

    Once a request has buffered a significant amount of data, it reserves enough memory for the worst case in one step.
    If it reserved memory incrementally, it would have to wait for more while still holding what it already had.
    """
    largest_bytes = min(source.max_bytes, body.size_bytes or source.max_bytes)
    if body.window_bytes > LARGE_BYTES:
        return max(largest_bytes, ZSTD_WINDOW_BYTES)
    return largest_bytes if pending_bytes > LARGE_BYTES else 0
