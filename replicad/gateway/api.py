"""The endpoints of the gateway; openapi.yaml describes them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing
from functools import partial
from importlib.resources import files
from itertools import chain

import yaml
from aiohttp import web

from replicad import __version__
from replicad.client.cursors import Search
from replicad.client.reading import record_with_id
from replicad.config.principals import Role
from replicad.core.settings import READ_BYTES
from replicad.errors import (
    BadRequest,
    IdConflict,
    NotFound,
    Unavailable,
)
from replicad.gateway import requests
from replicad.gateway.body import Body
from replicad.gateway.cluster import TIMEOUT_S, Cluster
from replicad.gateway.ids import IdKeyFile
from replicad.gateway.ingest import Ingest
from replicad.gateway.limits import TokenLimits
from replicad.gateway.logins import Logins, require_role
from replicad.gateway.metrics import METRICS, Meter
from replicad.gateway.page import page_files
from replicad.gateway.problems import (
    HEADERS,
    MethodNotAllowed,
    json_response,
    problem,
    problem_json,
    service_error,
)
from replicad.gateway.settings import Settings
from replicad.gateway.sources import OTHER, SOURCES, WEBHOOK
from replicad.gateway.sources.entry import Entry, id_after_conflict, id_of
from replicad.gateway.status import status_fields
from replicad.log.checkpoint import Consistency, parse_checkpoint
from replicad.process import exposition
from replicad.v1 import log_pb2 as pb
from replicad.wire.csv_text import CSV_HEAD, record_csv
from replicad.wire.filters import ms_rounded_up
from replicad.wire.json_text import record_parts, time_text, to_json
from replicad.wire.public import record_of
from replicad.wire.records import Record

BODY_TIMEOUT_S = 20.0  # for a body to arrive: the largest payload of 64 MiB at 30 Mbit/s
SEND_TIMEOUT_S = 60.0  # for the client to read a response, or a part of a stream
STATUS_TIMEOUT_S = 3.0  # to verify a token for the status, which must report an outage quickly
WRITE_BYTES = 64 << 10  # of a response that are encoded and sent at a time

NEXT_OFFSET = "Replicad-Next-Offset"  # the header of a page of CSV after which there may be more records
BEGIN = "Replicad-Begin"  # the header of CSV and of a stream, if older records were dropped

_RECORD, _RECEIPT = "/v1/records/", "/v1/receipts/"  # an id follows
_CONSUMER = "/v1/consumers/"  # a name follows, and for a change its action
_GET = ("GET", "HEAD")
_PROBE = (*_GET, "OPTIONS")  # the default method of HAProxy's checks

Endpoint = Callable[[web.BaseRequest, str], Awaitable[web.StreamResponse]]


class Api:
    """The HTTP endpoints.

    No body is read before a node has accepted the token. A body or page counts for the memory limits until answered.
    """

    def __init__(self, cluster: Cluster, settings: Settings) -> None:
        self.stopping = False  # streams end
        self._cluster, self._logins, self._payload_bytes = cluster, Logins(cluster), settings.payload_bytes
        self._limits, self.meter = TokenLimits(self._logins, settings.payload_bytes), Meter()
        self.id_key = IdKeyFile(settings.id_key)
        self._ingest = Ingest(
            cluster, self._logins, self._limits, self.meter, self.id_key, payload_bytes=settings.payload_bytes
        )
        document = yaml.safe_load(files("replicad.gateway").joinpath("openapi.yaml").read_text())
        document["info"]["version"] = __version__
        self._document = to_json(document)
        self._files = page_files()
        self._routes: dict[str, tuple[tuple[str, ...], Endpoint]] = {
            **dict.fromkeys(self._files, (_GET, self._page)),
            "/v1/messages": (("POST",), self._post),
            **dict.fromkeys(SOURCES, (("POST",), self._receive)),
            "/v1/records": (_GET, self._list),
            _RECORD: (_GET, self._record),
            "/v1/histogram": (_GET, self._histogram),
            "/v1/stream": (_GET, self._stream),
            "/v1/receipts": (_GET, self._receipt),
            _RECEIPT: (_GET, self._receipt),
            "/v1/checkpoint": (_GET, self._checkpoint),
            "/v1/policy": (_GET, self._policy),
            "/v1/consumers": (_GET, self._consumers),
            _CONSUMER: (_GET, self._consumers),
            **{f"{_CONSUMER}/{action}": (("POST",), self._consumers) for action in requests.CONSUMER_ACTIONS},
            "/v1/status": (_GET, self._status),
            "/metrics": (_GET, self._metrics),
            "/livez": (_PROBE, self._live),
            "/readyz": (_PROBE, self._ready),
            "/openapi.json": (_GET, self._openapi),
        }

    async def handle(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Answer a request of this peer. The response is sent when this returns."""
        path = request.rel_url.raw_path
        try:
            if (route := self._routes.get(_route_of(path))) is None:
                raise NotFound("the gateway does not have this path; see /openapi.json")
            methods, endpoint = route
            if request.method not in methods:
                raise MethodNotAllowed(", ".join(methods))
            return await endpoint(request, peer)
        except Exception as exc:
            error = service_error(exc)
            if error.code in (404, 405) and request.method in ("POST", "PUT") and "Authorization" in request.headers:
                self.meter.refused(OTHER, error, request, peer)  # a sender with a wrong URL
            return await _send(request, problem(error, is_post=path == "/v1/messages"))

    async def _post(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        post, is_webhook, name = pb.PostRequest(), bool(request.rel_url.raw_query_string), ""
        try:
            if is_webhook:  # first: a stranger's mistakes must not look like a sender's
                async with self._limits.admitted(request, token := requests.token_of(request), peer):
                    name = (await self._logins.principal(token)).name
            post.id = requests.message_id(request)
            token, key = requests.token_of(request), requests.fill_post(request, post)
            body = Body(request, max_bytes=self._payload_bytes, remedy="post a smaller one, or raise --max-payload")
            size_bytes = self._payload_bytes if body.size_bytes is None else body.size_bytes
            timeout_s = post.timeout_ms / 1000 or TIMEOUT_S
            async with self._limits.admitted(request, token, peer, size_bytes, timeout_s=timeout_s):
                post.payload = await body.whole(timeout_s=BODY_TIMEOUT_S)
                if key is None:
                    posted = await self._cluster.post(token, post)
                else:
                    sender = self.id_key.sender(await self._logins.principal(token))
                    post.id = id_of(Entry(key, post.payload, post.headers), sender)
                    posted = await self._post_under_a_free_id(token, post)
        except Exception as exc:
            error = service_error(exc)
            error.id = post.id
            if is_webhook:
                self.meter.refused(WEBHOOK, error, request, peer, name)
            return await _send(request, problem(error, is_post=True))
        if is_webhook:
            self.meter.without_id[WEBHOOK] += key is None and "id" in request.query
            self.meter.stored(WEBHOOK, name, records=1, duplicates=posted.duplicate)
        fields = {"id": post.id, "offset": posted.offset, "duplicate": posted.duplicate, "nodes": posted.nodes}
        return await _send(request, json_response(to_json(fields), status=200 if posted.duplicate else 201))

    async def _post_under_a_free_id(self, token: str, post: pb.PostRequest) -> pb.PostResponse:
        while True:
            try:
                return await self._cluster.post(token, post)
            except IdConflict:
                post.id = id_after_conflict(post.id)

    async def _receive(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        return await _send(request, await self._ingest.receive(SOURCES[request.rel_url.raw_path], request, peer))

    async def _list(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        token, (query, is_csv) = requests.token_of(request), requests.list_request(request)

        async def send_page() -> web.StreamResponse:
            page = await self._cluster.list_records(token, query)
            if not is_csv:
                return await _send_json(request, _page_parts(page))
            headers = {**HEADERS, "Content-Type": "text/csv; charset=utf-8"}
            headers |= {BEGIN: str(page.begin)} if page.begin else {}
            response = web.StreamResponse(
                headers=headers | ({NEXT_OFFSET: str(page.next_offset)} if page.has_more else {})
            )
            if request.method != "HEAD":
                await _write_all(
                    request, response, _chunks(chain([CSV_HEAD], map(record_csv, map(record_of, page.records))))
                )
            return await _end_stream(request, response)

        async with self._limits.admitted(request, token, peer, max(READ_BYTES, self._payload_bytes)):
            return await self._limits.turn(token).run(send_page())

    async def _histogram(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        token, query = requests.token_of(request), requests.histogram_request(request)
        async with self._limits.admitted(request, token, peer):
            found = await self._cluster.histogram(token, query)
        times = {
            name: time_text(ms_rounded_up(getattr(found, name)))
            for name in ("since", "until", "next_time")
            if found.HasField(name)
        }
        return await _send(
            request, json_response(to_json(times | {"bucket_ms": found.bucket_ms, "counts": list(found.counts)}))
        )

    async def _record(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        token = requests.token_of(request)
        requests.no_query(request)
        if not (wanted := requests.percent_decoded(request.rel_url.raw_path.removeprefix(_RECORD))):
            raise BadRequest("the id is empty; use /v1/records/ID")
        async with self._limits.admitted(request, token, peer, max(READ_BYTES, self._payload_bytes)):
            record = await record_with_id(wanted, partial(self._cluster.list_records, token))
            return await self._limits.turn(token).run(_send_json(request, record_parts(record)))

    async def _stream(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        token, cursor = requests.token_of(request), Search(requests.tail_range(request))
        # X-Accel-Buffering: nginx would hold the events back.
        response = web.StreamResponse(
            headers={**HEADERS, "Content-Type": "text/event-stream", "X-Accel-Buffering": "no"}
        )

        async def send_events() -> None:
            async with aclosing(self._cluster.tail(token, cursor)) as pages:
                async for records in pages:
                    if cursor.skipped and not response.prepared:
                        response.headers[BEGIN] = str(cursor.skipped.offset)
                    if request.method == "HEAD" or not await _write_all(request, response, _chunks(_events(records))):
                        return
                    if self.stopping:
                        return

        try:
            async with self._limits.admitted(request, token, peer):
                with self._limits.stream(token, peer):
                    await self._limits.turn(token).run(send_events())
        except Exception as exc:
            if not response.prepared:
                raise
            await _write(request, response, f"event: problem\ndata: {problem_json(service_error(exc))}\n\n".encode())
        return await _end_stream(request, response)

    async def _receipt(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        token, path = requests.token_of(request), request.rel_url.raw_path
        wanted = requests.percent_decoded(path.removeprefix(_RECEIPT)) if path.startswith(_RECEIPT) else None
        query = requests.receipt_request(request, wanted)
        async with self._limits.admitted(request, token, peer, self._payload_bytes):  # the node also sends the record
            receipt = await self._cluster.receipt(token, query)
        return await _send(request, _text_response(receipt))

    async def _checkpoint(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        token, query = requests.token_of(request), requests.checkpoint_request(request)
        async with self._limits.admitted(request, token, peer):
            found = await self._cluster.checkpoint(token, query)
        with_proof = Consistency(query.old_size, found.consistency_proof, parse_checkpoint(found.checkpoint))
        return await _send(
            request, _text_response(with_proof.text if "old_size" in request.query else found.checkpoint)
        )

    async def _policy(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        token, cosigners = requests.token_of(request), requests.policy_cosigners(request)
        async with self._limits.admitted(request, token, peer):
            policy = await self._cluster.policy(token, cosigners)
        return await _send(request, _text_response(policy))

    async def _consumers(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        token, path = requests.token_of(request), request.rel_url.raw_path
        name, action = (*path.split("/")[3:], None, None)[:2]
        query = requests.consumer_request(request, name, action)
        async with self._limits.admitted(request, token, peer):
            found = [each._asdict() for each in await self._cluster.consumers(token, query)]
        return await _send(request, json_response(to_json(found[0] if query.name else {"consumers": found})))

    async def _status(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        token = requests.token_of(request)
        requests.no_query(request)
        async with self._limits.admitted(request, token, peer, timeout_s=STATUS_TIMEOUT_S):
            answers = await self._cluster.survey(token)
        return await _send(request, json_response(to_json(status_fields(answers, self.id_key))))

    async def _metrics(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        token = requests.token_of(request)
        async with self._limits.admitted(request, token, peer, timeout_s=STATUS_TIMEOUT_S):
            require_role(await self._logins.principal(token), Role.MONITOR)
            await (turn := self._limits.turn(token)).wait()
            with turn:
                text = exposition.text_of(METRICS, self.meter.values())
        return await _send(
            request, web.Response(body=text, headers={**HEADERS, "Content-Type": exposition.CONTENT_TYPE})
        )

    async def _page(self, request: web.BaseRequest, _: str) -> web.StreamResponse:
        return await _send(request, self._files[request.rel_url.raw_path].response())

    async def _live(self, request: web.BaseRequest, _: str) -> web.StreamResponse:
        return await _send(request, json_response('{"status":"ok"}'))

    async def _ready(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        if why := self._cluster.why_not_ready:
            raise Unavailable(why, retry_after_s=1)
        return await self._live(request, peer)

    async def _openapi(self, request: web.BaseRequest, _: str) -> web.StreamResponse:
        return await _send(request, json_response(self._document))


def _route_of(path: str) -> str:
    """Return the path without its id or name."""
    if path.startswith(_CONSUMER):
        return _CONSUMER + "".join(path.removeprefix(_CONSUMER).partition("/")[1:])
    return next(filter(path.startswith, (_RECORD, _RECEIPT)), path)


def _text_response(text: str) -> web.Response:
    return web.Response(text=text, headers=HEADERS)


async def _send_json(request: web.BaseRequest, parts: Iterable[str]) -> web.StreamResponse:
    """Send a JSON text. A large one is encoded only as fast as the client reads it."""
    chunks = _chunks(parts)
    if len(first := next(chunks)) < WRITE_BYTES:
        return await _send(request, json_response(first.decode()))
    response = web.StreamResponse(headers={**HEADERS, "Content-Type": "application/json"})
    if request.method != "HEAD":
        await _write_all(request, response, chain([first], chunks, [b"\n"]))
    return await _end_stream(request, response)


async def _end_stream(request: web.BaseRequest, response: web.StreamResponse) -> web.StreamResponse:
    # For HEAD, aiohttp 3.8 would send the last chunk of a StreamResponse.
    return await _send(request, web.Response(headers=response.headers) if request.method == "HEAD" else response)


async def _write_all(request: web.BaseRequest, response: web.StreamResponse, chunks: Iterable[bytes]) -> bool:
    """Send parts of a response. Return False if the client has left or does not read."""
    for chunk in chunks:
        if not await _write(request, response, chunk):
            return False
        await asyncio.sleep(0)  # a write to a fast client never waits
    return True


async def _send(request: web.BaseRequest, response: web.StreamResponse) -> web.StreamResponse:
    """Send a response, or the end of a stream."""
    if response.status == 401 and not request.headers.get("Authorization", "").lower().startswith("bearer"):
        # For the status page, which sends Bearer, this would make the browser show its own password dialog.
        response.headers.add("WWW-Authenticate", 'Basic realm="replicad"')
    if not request.content.is_eof():
        response.force_close()  # the client may or may not send the rest of its body
    await _write(request, response, None)
    return response


async def _write(request: web.BaseRequest, response: web.StreamResponse, data: bytes | None) -> bool:
    """Send a part of a response; None ends it. Return False, and drop the client, if it has left or does not read."""
    transport = request.transport
    if transport is None or transport.is_closing():
        return False
    try:
        async with asyncio.timeout(SEND_TIMEOUT_S):
            await response.prepare(request)
            if data is None:
                await response.write_eof()
            else:
                await response.write(data)
    except OSError:  # also TimeoutError
        transport.abort()
        return False
    return True


def _chunks(parts: Iterable[str]) -> Iterator[bytes]:
    """Yield the text in chunks of at least WRITE_BYTES; only the last one may be smaller."""
    pending: list[str] = []
    size_bytes = 0
    for part in parts:
        pending.append(part)
        if (size_bytes := size_bytes + len(part)) >= WRITE_BYTES:
            yield "".join(pending).encode()
            pending, size_bytes = [], 0
    if pending:
        yield "".join(pending).encode()


def _page_parts(page: pb.ListResponse) -> Iterator[str]:
    yield '{"records":['
    for index, record in enumerate(page.records):
        yield "," if index else ""
        yield from record_parts(record_of(record))
    yield f'],"next_offset":{page.next_offset},"has_more":{to_json(page.has_more)},"stale":{to_json(page.stale)},'
    yield f'"begin":{page.begin}}}'


def _events(records: Sequence[Record]) -> Iterator[str]:
    """Yield the records as server-sent events; without any, a comment."""
    if not records:
        yield ":\n\n"
    for record in records:
        yield f"id: {record.offset}\ndata: "
        yield from record_parts(record)
        yield "\n\n"
