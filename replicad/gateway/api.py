"""The gateway's HTTP endpoints, as documented in openapi.yaml.

Most endpoints follow the same steps: requests.py parses the request, ``TokenLimits.admitted`` verifies the token and
reserves memory, cluster.py calls a node, and responses.py sends the response. CPU-intensive work runs in the token's
time slice (limits/fair_scheduling.py), which throttles tokens that exceed their share.

Throughout the package, ``peer`` is the client address in gRPC peer format.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import aclosing
from functools import partial
from importlib.resources import files
from typing import Any, NamedTuple

import yaml
from aiohttp import web

from replicad import __version__
from replicad.client.explanation import Explanation, explanation_json
from replicad.client.read.cursors import Search
from replicad.client.read.reading import Explainer, record_with_id
from replicad.client.read.timeline import GROUP_BYTES
from replicad.config.role import Role
from replicad.core.settings import READ_BYTES
from replicad.errors import (
    BadRequest,
    Erased,
    ErrorVariant,
    Forbidden,
    IdConflict,
    NotFound,
    Unavailable,
    VerificationError,
    without_stale_remedy,
)
from replicad.gateway import alerts, hec, requests
from replicad.gateway.body import Body
from replicad.gateway.client_address import CURRENT_PEER
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.count_metrics import count_metrics
from replicad.gateway.csv_results import send_csv_download, send_csv_page
from replicad.gateway.ids import IdKeyFile
from replicad.gateway.ingest import Ingest
from replicad.gateway.limits import Reservation, TokenLimits
from replicad.gateway.logins import Logins, require_role
from replicad.gateway.metrics import METRICS, GatewayMeter
from replicad.gateway.page import page_files
from replicad.gateway.problems import (
    HEADERS,
    MethodNotAllowed,
    json_response,
    problem,
    problem_json,
    service_error,
)
from replicad.gateway.progress import ProgressReporter
from replicad.gateway.responses import in_chunks, send, send_json, send_metrics, text_response, write, write_all
from replicad.gateway.search_results import (
    BEGIN,
    RecordFormat,
    RecordPage,
    count_parts,
    explanation_headers,
    fields_parts,
    page_explanation,
    record_format,
)
from replicad.gateway.settings import Settings
from replicad.gateway.status import log_fields, status_fields
from replicad.gateway.timeline import timeline_page
from replicad.gateway.tuning import TIMEOUT_S, GatewayTuning
from replicad.ingest import HEC_EVENT_PATH, HEC_RAW_PATH, OTHER, SOURCES, WEBHOOK
from replicad.ingest.entry import Entry, id_after_conflict, id_of
from replicad.ingest.options import stream_to_post
from replicad.limits.callers import is_subject
from replicad.log.checkpoint import Consistency, parse_checkpoint
from replicad.log.streams import Streams, id_in_stream
from replicad.process import exposition
from replicad.text.json_text import to_json
from replicad.v1 import log_pb2 as pb
from replicad.wire.record_text import record_parts
from replicad.wire.records import Record
from replicad.wire.v1.log_pb2 import PrincipalResponse

STATUS_TIMEOUT_S = 3.0  # short token verification timeout, so that status requests report outages quickly

_RECORD = "/v1/records/"  # followed by a record ID
_RECEIPT = "/v1/receipts/"  # followed by a record ID
_CONSUMER = "/v1/consumers/"  # followed by a consumer name and an optional action
_POST = ("POST",)
_GET = ("GET", "HEAD")
_PROBE = (*_GET, "OPTIONS")  # HAProxy health checks use OPTIONS by default

Endpoint = Callable[[web.BaseRequest, str], Awaitable[web.StreamResponse]]
_LongQuery = Callable[[ProgressReporter, Reservation], Coroutine[Any, Any, web.StreamResponse]]


class _Route(NamedTuple):
    methods: tuple[str, ...]
    endpoint: Endpoint


class Api:
    """Routes and serves HTTP requests.

    A request body is not read until a node has accepted the token. Bodies and result pages count toward the memory
    limits until the response has been sent.
    """

    def __init__(self, cluster: ClusterClient, settings: Settings, tuning: GatewayTuning) -> None:
        self.stopping = False  # once set, each event stream closes after its next write
        self.meter = GatewayMeter()
        self._cluster = cluster
        self._tuning = tuning
        self._logins = Logins(cluster, tuning)
        self._limits = TokenLimits(self._logins, settings.payload_bytes, tuning)
        self._payload_bytes = settings.payload_bytes
        self._page_bytes = max(READ_BYTES, settings.payload_bytes)  # a page may be a single maximum-size record
        self.id_key = IdKeyFile(settings.id_key)
        self._ingest = Ingest(
            cluster, self._logins, self._limits, self.meter, self.id_key, payload_bytes=settings.payload_bytes
        )
        document = yaml.safe_load(files("replicad.gateway").joinpath("openapi.yaml").read_text())
        document["info"]["version"] = __version__
        self._document = to_json(document)
        self._files = page_files(settings.frame_origins)
        self._routes: dict[str, _Route] = {
            **dict.fromkeys(self._files, _Route(_GET, self._page)),
            "/v1/messages": _Route(_POST, self._post),
            **dict.fromkeys(SOURCES, _Route(_POST, self._receive)),
            **dict.fromkeys((HEC_EVENT_PATH, HEC_RAW_PATH), _Route((*_POST, "OPTIONS"), self._receive_hec)),
            hec.HEALTH_PATH: _Route(_PROBE, self._hec_health),
            "/v1/records": _Route(_GET, self._list),
            _RECORD: _Route(_GET, self._record),
            "/v1/count": _Route(_GET, self._count),
            "/v1/fields": _Route(_GET, self._fields),
            "/v1/stream": _Route(_GET, self._stream),
            "/v1/receipts": _Route(_GET, self._receipt),
            _RECEIPT: _Route(_GET, self._receipt),
            "/v1/evidence": _Route(_GET, self._evidence),
            "/v1/checkpoint": _Route(_GET, self._checkpoint),
            "/v1/policy": _Route(_GET, self._policy),
            "/v1/consumers": _Route(_GET, self._serve_consumers),
            _CONSUMER: _Route(_GET, self._serve_consumers),
            **{f"{_CONSUMER}/{action}": _Route(_POST, self._serve_consumers) for action in requests.CONSUMER_ACTIONS},
            "/v1/alerts": _Route(_GET, self._alerts),
            "/v1/alerts/acknowledge": _Route(_POST, self._acknowledge),
            "/v1/rules": _Route(_GET, self._rules),
            "/v1/status": _Route(_GET, self._status),
            "/v1/principal": _Route(_GET, self._principal),
            "/metrics": _Route(_GET, self._serve_metrics),
            "/livez": _Route(_PROBE, self._live),
            "/readyz": _Route(_PROBE, self._ready),
            "/openapi.json": _Route(_GET, self._openapi),
        }

    async def handle(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Handle a request. The response has already been sent when this method returns."""
        CURRENT_PEER.set(peer)
        path = request.rel_url.raw_path
        try:
            if (route := self._routes.get(_route_of(path))) is None:
                raise NotFound("unknown path; see /openapi.json")
            if request.method not in route.methods:
                raise MethodNotAllowed(", ".join(route.methods))
            return await route.endpoint(request, peer)
        except Exception as exc:
            error = service_error(exc)
            if error.code in (404, 405) and request.method in ("POST", "PUT") and "Authorization" in request.headers:
                self.meter.count_rejected(OTHER, error, request, peer)  # a sender with a misconfigured URL
            return await send(request, problem(error, is_post=path == "/v1/messages"))

    async def _post(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Post the request body as a single message.

        If the request has query parameters other than ``stream``, it is treated as a webhook. Webhook senders cannot
        set custom HTTP headers, so the query string specifies how to derive the record's ID and headers. Webhooks are
        counted in the same metrics as log shipper requests.
        """
        post = pb.PostRequest()
        is_webhook = requests.is_webhook(request)
        principal_name = ""
        try:
            if is_webhook:
                # Authenticate first, so that the metrics do not attribute unauthenticated requests to a real sender.
                token = requests.token_of(request)
                async with self._limits.admitted(request, token, peer):
                    principal = await self._logins.principal(token)
                    principal_name = principal.name
            stream = stream_to_post(request.query)
            post.id = requests.message_id(request, stream=stream)
            token = requests.token_of(request)
            key = requests.fill_post(request, post)
            body = Body(
                request, max_bytes=self._payload_bytes, remedy="send a smaller payload or increase --max-payload"
            )
            size_bytes = self._payload_bytes if body.size_bytes is None else body.size_bytes
            timeout_s = post.timeout_ms / 1000 or TIMEOUT_S
            async with self._limits.admitted(request, token, peer, size_bytes, timeout_s=timeout_s):
                post.payload = await body.read_all(timeout_s=self._tuning.body_s)
                # The client will look the record up by the ID it chose, so do not prefix it with the token's stream.
                is_id_complete = not is_webhook and (stream or "Idempotency-Key" in request.headers)
                if is_id_complete:
                    posted = await self._cluster.post(token, post)
                else:
                    posted = await self._post_for_sender(token, post, key=key, stream=stream)
        except Exception as exc:
            error = service_error(exc)
            if is_webhook:
                self.meter.count_rejected(WEBHOOK, error, request, peer, principal_name)
                if error.variant == ErrorVariant.LIMITED:  # like other sources, return 503 so the sender retries
                    error = Unavailable(error.message)
            error.id = post.id
            return await send(request, problem(error, is_post=True))
        if is_webhook:
            if key is None and "id" in request.query:  # the header selected by id= is missing
                self.meter.without_id[WEBHOOK] += 1
            self.meter.count_stored(WEBHOOK, principal_name, records=1, duplicates=int(posted.duplicate))
        fields = {"id": post.id, "offset": posted.offset, "duplicate": posted.duplicate, "nodes": posted.nodes}
        return await send(request, json_response(to_json(fields), status=200 if posted.duplicate else 201))

    async def _post_for_sender(
        self, token: str, post: pb.PostRequest, *, key: str | None, stream: str
    ) -> pb.PostResponse:
        """Post a message to ``stream``, defaulting to the token's stream if it is limited to exactly one.

        ``post.id`` is updated to the final record ID. If ``key`` (the sender's identifier for the event) is specified,
        the record ID is derived from it.
        """
        given_id = post.id

        async def post_as(principal: PrincipalResponse) -> pb.PostResponse:
            chosen_stream = stream or Streams.of(principal.streams).only_name
            if key is None:
                post.id = id_in_stream(given_id, stream=chosen_stream)
                return await self._cluster.post(token, post)
            post.id = id_of(Entry(key, post.payload, post.headers), self.id_key.sender(principal), stream=chosen_stream)
            return await self._post_under_a_free_id(token, post)

        remembered = await self._logins.principal(token, timeout_s=post.timeout_ms / 1000 or TIMEOUT_S)
        try:
            return await post_as(remembered)
        except Forbidden:
            # The token's stream may have just changed. Retry here, because some senders never retry.
            current = await self._logins.principal(token, refresh=True)
            if stream or current.streams == remembered.streams:
                raise
            return await post_as(current)

    async def _post_under_a_free_id(self, token: str, post: pb.PostRequest) -> pb.PostResponse:
        """Post a message, retrying with a new ``post.id`` after each ID conflict.

        The gateway resolves conflicts because a webhook sender cannot choose a different ID.
        """
        while True:
            try:
                return await self._cluster.post(token, post)
            except Erased as erased:
                if erased.is_own:  # the ID is derived from the content, so this is a retry
                    return pb.PostResponse(offset=erased.offset, duplicate=True, nodes=erased.nodes)
                post.id = id_after_conflict(post.id)
            except IdConflict:
                post.id = id_after_conflict(post.id)

    async def _receive(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Ingest events from a log shipper."""
        source = SOURCES[_route_of(request.rel_url.raw_path)]
        response = await self._ingest.receive(source, request, peer)
        return await send(request, response)

    async def _receive_hec(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        if request.method == "POST":
            return await self._receive(request, peer)
        # Docker sends OPTIONS without a token, and does not start the container unless the status is 200.
        return await send(request, web.Response(headers={**HEADERS, "Allow": "POST, OPTIONS"}))

    async def _hec_health(self, request: web.BaseRequest, _: str) -> web.StreamResponse:
        why = self._cluster.why_not_ready
        return await send(request, hec.failure(Unavailable(why)) if why else hec.healthy())

    async def _list(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Send one page of records as JSON or CSV, or all of them as CSV."""
        token = requests.token_of(request)
        query, is_csv, columns, with_fields, timeline, view, download = requests.list_options(request)
        if download:
            async with self._limits.admitted(request, token, peer):
                with self._limits.export(token, peer):
                    sending = send_csv_download(request, self._cluster, token, download, columns=columns, view=view)
                    return await self._limits.time_slice(token).run(sending)

        async def send_page() -> web.StreamResponse:
            response = await self._cluster.list_records(token, query)
            explanation = await page_explanation(query, response, partial(self._cluster.list_records, token))
            page = RecordPage.of(response, explanation)
            if is_csv:
                return await send_csv_page(request, page, columns, view)
            return await send_json(request, _page_parts(page, with_fields=with_fields))

        if timeline is None:
            async with self._limits.admitted(request, token, peer, self._page_bytes):
                return await self._limits.time_slice(token).run(send_page())

        async def send_timeline(progress: ProgressReporter, memory: Reservation) -> web.StreamResponse:
            reserve = partial(memory.hold, max(self._page_bytes, GROUP_BYTES), timeout_s=TIMEOUT_S)
            page = await progress.run(
                timeline_page(self._cluster, token, timeline, report=progress.report, reserve_memory=reserve)
            )
            if is_csv:
                return await send_csv_page(request, page, columns, view)
            return await progress.send_result(_page_parts(page, with_fields=with_fields))

        return await self._run_long_query(request, token, peer, send_timeline)

    async def _count(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Serve the number of matching records, optionally grouped by field values or time."""
        token = requests.token_of(request)
        options = requests.count_options(request)

        async def send_counts(progress: ProgressReporter, _: Reservation) -> web.StreamResponse:
            if options.is_prometheus:
                call = partial(self._cluster.count, token)
                with without_stale_remedy():
                    metrics = await progress.run(count_metrics(call, options, deadline=progress.start_by))
                return await send_metrics(request, metrics)
            parts = await progress.run(count_parts(self._cluster, token, options, progress.report))
            return await progress.send_result(parts)

        return await self._run_long_query(request, token, peer, send_counts)

    async def _fields(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Serve the fields found in the most recent matching records."""
        token = requests.token_of(request)
        query = requests.fields_request(request)

        async def send_fields(progress: ProgressReporter, _: Reservation) -> web.StreamResponse:
            return await progress.send_result(await progress.run(fields_parts(self._cluster, token, query)))

        return await self._run_long_query(request, token, peer, send_fields)

    async def _run_long_query(
        self, request: web.BaseRequest, token: str, peer: str, respond: _LongQuery
    ) -> web.StreamResponse:
        """Run a query that may search the whole log, once one of the token's count slots is free."""
        progress = ProgressReporter(
            request, is_reported=requests.wants_progress(request), timeout_s=self._tuning.count_s
        )
        try:
            async with (
                self._limits.admitted(request, token, peer) as memory,
                self._limits.count(token, peer, deadline=progress.start_by),
            ):
                return await self._limits.time_slice(token).run(respond(progress, memory))
        except Exception as exc:
            if not progress.has_sent_status:
                raise
            return await progress.send_error(service_error(exc))

    async def _record(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Serve the record identified by the URL path."""
        token = requests.token_of(request)
        requests.only_stream(request)
        record_id = requests.percent_decoded(request.rel_url.raw_path.removeprefix(_RECORD))
        if not record_id:
            raise BadRequest("missing record ID; use a path of the form /v1/records/ID")
        record_id = requests.id_to_read(request, record_id)
        async with self._limits.admitted(request, token, peer, self._page_bytes):
            record = await record_with_id(record_id, partial(self._cluster.list_records, token))
            return await self._limits.time_slice(token).run(send_json(request, record_parts(record)))

    async def _stream(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Stream records as server-sent events until the client disconnects, its time is up or the gateway stops."""
        token = requests.token_of(request)
        cursor = Search(requests.tail_range(request))
        with_fields = requests.wants_fields(request)
        deadline = time.monotonic() + requests.tail_duration_s(request)
        # X-Accel-Buffering prevents nginx from buffering the events.
        response = web.StreamResponse(
            headers={**HEADERS, "Content-Type": "text/event-stream", "X-Accel-Buffering": "no"}
        )
        # Simple consumers treat every event as a record, so only searches receive explanation events.
        sends_explanation = any(name in request.query for name in ("q", "clock", "stream"))

        async def send_events() -> None:
            unsent: list[Explanation] = []
            read_page = partial(self._cluster.list_records, token)
            explainer = Explainer(read_page, cursor, unsent.append if sends_explanation else None)
            async with aclosing(self._cluster.tail(token, cursor)) as pages:
                async for records in pages:
                    await explainer.after_response(records)
                    if not response.prepared:
                        response.headers.update(_stream_headers(cursor))
                    if request.method == "HEAD":
                        return
                    parts_of = record_format(cursor.explanation, with_fields=with_fields)
                    keep_alive = ":no-posts" if self._cluster.why_not_ready else ":"
                    events = _events(records, unsent.pop() if unsent else None, parts_of, keep_alive)
                    is_connected = await write_all(request, response, in_chunks(events))
                    if not is_connected or self.stopping or time.monotonic() >= deadline:
                        return

        try:
            async with self._limits.admitted(request, token, peer):
                with self._limits.stream(token, peer):
                    await self._limits.time_slice(token).run(send_events())
        except Exception as exc:
            if not response.prepared:
                raise
            # The status line has already been sent, so report the error as a final event.
            await write(request, response, f"event: problem\ndata: {problem_json(service_error(exc))}\n\n".encode())
        return await send(request, response)

    async def _receipt(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Serve a receipt for the record identified by the path or query string."""
        token = requests.token_of(request)
        path = request.rel_url.raw_path
        record_id = requests.percent_decoded(path.removeprefix(_RECEIPT)) if path.startswith(_RECEIPT) else None
        query = requests.receipt_request(request, record_id)
        async with self._limits.admitted(request, token, peer, self._payload_bytes):  # the RPC returns the record too
            receipt = await self._cluster.receipt(token, query)
        return await send(request, text_response(receipt))

    async def _evidence(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Stream an evidence file that contains all matching records."""
        token = requests.token_of(request)
        cursor = Search(requests.evidence_range(request))
        response = web.StreamResponse(headers={**HEADERS, "Content-Type": "application/jsonl"})

        async def send_lines() -> None:
            try:
                async with aclosing(self._cluster.evidence(token, cursor)) as lines:
                    async for line in lines:
                        if not response.prepared:
                            response.headers.update(_stream_headers(cursor))
                        if request.method == "HEAD" or not await write(request, response, line.encode()):
                            return
            except VerificationError as error:
                raise Unavailable(f"a node's response failed verification: {error}") from error

        try:
            async with self._limits.admitted(request, token, peer):
                with self._limits.export(token, peer):
                    await self._limits.time_slice(token).run(send_lines())
        except Exception as exc:
            if not response.prepared:
                raise
            # The status line has already been sent. Leave the response unfinished, so that clients report a failure.
            await write(request, response, f"{to_json({'error': service_error(exc).message})}\n".encode())
            if request.transport:
                request.transport.close()
        return await send(request, response)

    async def _checkpoint(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Serve a signed checkpoint, including a consistency proof if ``old_size`` is specified."""
        token = requests.token_of(request)
        query = requests.checkpoint_request(request)
        async with self._limits.admitted(request, token, peer):
            response = await self._cluster.checkpoint(token, query)
        with_proof = Consistency(query.old_size, response.consistency_proof, parse_checkpoint(response.checkpoint))
        text = with_proof.text if "old_size" in request.query else response.checkpoint
        return await send(request, text_response(text))

    async def _policy(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Serve the policy used to verify receipts and checkpoints."""
        token = requests.token_of(request)
        cosigners = requests.policy_cosigners(request)
        async with self._limits.admitted(request, token, peer):
            policy = await self._cluster.policy(token, cosigners)
        return await send(request, text_response(policy))

    async def _serve_consumers(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Serve /v1/consumers[/NAME[/ACTION]], which lists, shows or modifies consumers."""
        token = requests.token_of(request)
        path = request.rel_url.raw_path
        name = None
        action = ""
        if path.startswith(_CONSUMER):
            name, _, action = path.removeprefix(_CONSUMER).partition("/")
        query = requests.consumer_request(request, name, action)
        async with self._limits.admitted(request, token, peer):
            consumers = await self._cluster.consumers(token, query)
        documents = [consumer._asdict() for consumer in consumers]
        document = documents[0] if query.name else {"consumers": documents}
        return await send(request, json_response(to_json(document)))

    async def _alerts(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Serve the newest alerts, with the values that the token can read."""
        token = requests.token_of(request)
        limit, filters = requests.alert_options(request)

        async def send_alerts(progress: ProgressReporter, memory: Reservation) -> web.StreamResponse:
            await memory.hold(self._page_bytes, timeout_s=TIMEOUT_S)
            log = await self._cluster.alert_log(token)
            listed = await progress.run(log.listing(limit=limit + 1, **filters))
            return await send(request, json_response(alerts.alerts_document(listed, limit=limit)))

        return await self._run_long_query(request, token, peer, send_alerts)

    async def _acknowledge(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Record that alerts have been dealt with."""
        token = requests.token_of(request)
        requests.no_query(request)
        async with self._limits.admitted(request, token, peer, alerts.MAX_BODY_BYTES):
            offsets, note = await alerts.acknowledgment_in(request, timeout_s=self._tuning.body_s)
            log = await self._cluster.alert_log(token)
            await self._limits.time_slice(token).run(log.acknowledge(offsets, note))
        return await send(request, json_response(to_json({"acknowledged": offsets})))

    async def _rules(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Serve the rules that are in force."""
        token = requests.token_of(request)
        requests.no_query(request)
        async with self._limits.admitted(request, token, peer, self._page_bytes):
            rules = await (await self._cluster.alert_log(token)).rules()
            return await send(request, json_response(alerts.rules_document(rules)))

    async def _status(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Send the status of all nodes."""
        token = requests.token_of(request)
        requests.no_query(request)
        async with self._limits.admitted(request, token, peer, timeout_s=STATUS_TIMEOUT_S):
            if is_subject(self._logins.caller_of(token)) and (await self._logins.principal(token)).streams:
                fields = log_fields(await self._cluster.status(token))
            else:
                fields = status_fields(await self._cluster.survey(token), self.id_key)
        return await send(request, json_response(to_json(fields)))

    async def _principal(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Send the name, roles and streams of the token's principal."""
        token = requests.token_of(request)
        requests.no_query(request)
        async with self._limits.admitted(request, token, peer):
            principal = await self._cluster.principal(token, timeout_s=TIMEOUT_S)
        fields = {
            "name": principal.name,
            "roles": list(principal.roles),
            "streams": list(principal.streams),
            "signed": is_subject(principal.name),
            "display": principal.display,
        }
        return await send(request, json_response(to_json(fields)))

    async def _serve_metrics(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Serve the gateway's metrics.

        The gateway checks for the ``monitor`` role itself, because this request is not forwarded to a node.
        """
        token = requests.token_of(request)
        async with self._limits.admitted(request, token, peer, timeout_s=STATUS_TIMEOUT_S):
            require_role(await self._logins.principal(token), Role.MONITOR)
            time_slice = self._limits.time_slice(token)
            await time_slice.wait()
            with time_slice:
                text = exposition.text_of(METRICS, self.meter.values())
        return await send_metrics(request, text)

    async def _page(self, request: web.BaseRequest, _: str) -> web.StreamResponse:
        """Serve a static file for the web UI."""
        return await send(request, self._files[request.rel_url.raw_path].response())

    async def _live(self, request: web.BaseRequest, _: str) -> web.StreamResponse:
        return await send(request, json_response('{"status":"ok"}'))

    async def _ready(self, request: web.BaseRequest, peer: str) -> web.StreamResponse:
        """Serve the readiness probe, which succeeds only if the cluster accepts posts."""
        if why := self._cluster.why_not_ready:
            raise Unavailable(why, retry_after_s=1)
        return await self._live(request, peer)

    async def _openapi(self, request: web.BaseRequest, _: str) -> web.StreamResponse:
        return await send(request, json_response(self._document))


def _route_of(path: str) -> str:
    """Return the routing table key for a path by resolving aliases and removing the record ID or consumer name.

    For example, the key for /v1/consumers/NAME/reset is /v1/consumers//reset.
    """
    if path.startswith(_CONSUMER):
        _name, slash, action = path.removeprefix(_CONSUMER).partition("/")
        return _CONSUMER + slash + action
    for prefix in (_RECORD, _RECEIPT):
        if path.startswith(prefix):
            return prefix
    return hec.PATHS.get(path, path)


def _page_parts(page: RecordPage, *, with_fields: bool) -> Iterator[str]:
    """Yield a page of results as JSON fragments, to avoid holding the whole document in memory."""
    parts_of = record_format(page.explanation, with_fields=with_fields)
    yield '{"records":['
    for index, record in enumerate(page.records):
        if index:
            yield ","
        yield from parts_of(record)
    yield f'],"next_offset":{page.next_offset},"has_more":{to_json(page.has_more)},"stale":{to_json(page.stale)},'
    if page.next_cursor:
        yield f'"next_cursor":{to_json(page.next_cursor)},'
    yield f'"explanation":{to_json(explanation_json(page.explanation))},'
    yield f'"size":{page.size},"begin":{page.begin}}}'


def _stream_headers(cursor: Search) -> dict[str, str]:
    """Return the HTTP headers that describe an event stream, based on the node's first response."""
    headers = explanation_headers(cursor.explanation)
    if cursor.skipped:
        headers[BEGIN] = str(cursor.skipped.offset)
    return headers


def _events(
    records: Sequence[Record], explanation: Explanation | None, parts_of: RecordFormat, keep_alive: str
) -> Iterator[str]:
    """Yield server-sent events, or a keep-alive comment if there are no records."""
    if explanation:
        yield f"event: explanation\ndata: {to_json(explanation_json(explanation))}\n\n"
    if not records:
        yield f"{keep_alive}\n\n"
    for record in records:
        yield f"id: {record.offset}\ndata: "
        yield from parts_of(record)
        yield "\n\n"
