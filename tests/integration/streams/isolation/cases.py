"""Test requests for every gRPC method and HTTP route. A test fails if a method or route is missing here.

The first request of each case must succeed whenever the token is allowed to use the method or route. Without this rule,
a faulty case would pass by comparing two identical errors. The remaining requests probe other tenants' records and
consumers.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from grpc_health.v1.health_pb2 import HealthCheckRequest
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest

from replicad.config.role import Role
from replicad.gateway.hec import HEALTH_PATH
from replicad.gateway.page import page_files
from replicad.ingest import IMPORT_PATH, imports
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.rpcs import Rpc
from replicad.wire.v1 import log_pb2 as internal
from tests.integration.streams.isolation.scenes import Scene, Search
from tests.integration.streams.isolation.world import HISTORY, Request
from tests.support.sources import RECORDED, VECTORS

OWN_CONSUMERS = ("by-grpc", "by-http")
OTHER_CONSUMERS = ("archive", "payroll")  # these names exist only in the first log
LAST_WORD = "finis"  # payload of the record that ends a scene in each of OWN_STREAMS

_BUCKET_DAYS = 3650  # wide enough that both logs' arrival times fall into the same bucket
_APRIL_2020_MS = 1_585_699_200_000  # between the event times in scenes.py
_READER = {Role.READER}
_WRITER = {Role.WRITER}
_EITHER = _READER | _WRITER
_NOBODY: set[Role] = set()


class Posted(NamedTuple):
    offset: int
    message: pb.Message


class Stage(NamedTuple):
    """A scene that has been posted to both logs."""

    scene: Scene
    start: int  # offset of the scene's first record
    own: Posted  # the last record in the scope's stream, posted by anna
    others: Sequence[Posted]  # a sample of other tenants' records, as stored in the first log
    versions: dict[str, str]  # current version of each of OWN_CONSUMERS

    @property
    def ids(self) -> list[str]:
        """IDs and keys to look up."""
        own = [self.own.message.id, "billing:order", "billing:missing"]
        return [*own, *(other.message.id for other in self.others), "hr:order", "order", "replicad:epoch:1"]

    @property
    def offsets(self) -> list[int]:
        """Offsets to look up, including the initial system records, which name other tenants' consumers."""
        return [self.own.offset, *(other.offset for other in self.others), 0, 1, 1 << 40]

    def messages(self, method: str) -> list[pb.Message]:
        """Return a new message, followed by a duplicate and an ID conflict for ``own`` and each of ``others``."""
        messages = [pb.Message(id=f"{self.scene.scope.stream}:{method}-{self.start}")]
        for posted in [self.own, *self.others]:
            messages += [posted.message, pb.Message(id=posted.message.id, payload=b"a guess")]
        return messages

    def commits(self, own_consumer: str) -> Iterator[dict[str, Any]]:
        """Yield commit arguments for ``own_consumer``, then for other consumers with right and wrong versions."""
        yield {"name": own_consumer, "position": self.own.offset, "version": self.versions[own_consumer]}
        for name in OTHER_CONSUMERS:
            for number in range(3):
                yield {"name": name, "position": 3, "version": f"{number}-{HISTORY}"}


class HttpCase(NamedTuple):
    roles: set[Role]  # a stream-limited token needs one of these to use the route
    requests: list[Request]


def search_requests(search: Search, start: int) -> dict[Rpc[Any, Any], Any]:
    """Express ``search`` as a request for each method that accepts a filter."""
    common: dict[str, Any] = {"filter": search.filter, "from_offset": start}
    level = pb.LEVEL_LINEARIZABLE if search.is_linearizable else pb.LEVEL_COMMITTED
    every_ms = _BUCKET_DAYS * 86_400_000 if "clock" in search.filter else 0
    return {
        rpcs.LIST: pb.ListRequest(
            **common, level=level, limit=search.limit, newest_first=search.newest_first, scan=search.scan
        ),
        rpcs.TAIL: pb.TailRequest(**common),
        rpcs.COUNT: pb.CountRequest(**common, level=level, by=search.by, every_ms=every_ms, scan=search.scan),
        rpcs.FIELDS: pb.FieldsRequest(**common, level=level, limit=search.limit),
    }


def _order_and_measure_requests(stage: Stage) -> dict[Rpc[Any, Any], list[Any]]:
    """Return requests for event order, records by offset, distinct counts and sums."""
    lists = [pb.ListRequest(offsets=sorted(set(stage.offsets[:-1])), filter=pb.Filter(include_system=True))]
    counts = []
    after = pb.EventOrder(after=pb.EventKey(time_ms=_APRIL_2020_MS))
    for scan in (False, True):
        common: dict[str, Any] = {"from_offset": stage.start, "scan": scan}
        lists.append(pb.ListRequest(**common, event_order=after, limit=2))
        lists.append(pb.ListRequest(**common, event_order=pb.EventOrder(), limit=9, newest_first=True))
        counts.append(pb.CountRequest(**common, by=["@author"], distinct="verb"))
        counts += [pb.CountRequest(**common, by=by, seen=True) for by in (["verb"], ["@author", "user.name", "verb"])]
        counts.append(pb.CountRequest(**common, by=["verb"], skip_costly=pb.SkipCostly(authors=["nobody"])))
        counts.append(pb.CountRequest(**common, by=["verb"], every_months=1, timezone="Asia/Shanghai"))
        counts += [pb.CountRequest(**common, by=["verb"], sum=field) for field in ("code", "salary")]
    return {rpcs.LIST: lists, rpcs.COUNT: counts}


def rpc_cases(stage: Stage) -> dict[Rpc[Any, Any], list[Any]]:
    """Return the requests for each method."""
    searches = [search_requests(search, stage.start) for search in [Search({}), *stage.scene.searches]]
    further = _order_and_measure_requests(stage)
    frame = stage.messages("frame")
    without_fields: list[Rpc[Any, Any]] = [
        *(rpcs.STATUS, rpcs.FULL_STATUS, rpcs.PRINCIPAL, rpcs.POLICY),
        *(rpcs.BATCHES, rpcs.PROMOTE, rpcs.SWITCHOVER),
        *(rpcs.ERASE, rpcs.ORDERS, rpcs.PEER_ORDERS, rpcs.REPORT_ARCHIVER, rpcs.PEER_SIGHTINGS),
        *(rpcs.REPLICATE, rpcs.AUDIT, rpcs.COSIGN, rpcs.PEER_COMMIT_SIZE),
        *(rpcs.PEER_STATUS, rpcs.PEER_BATCHES, rpcs.PEER_BASE, rpcs.PEER_CHECKPOINT),
    ]
    return {
        **{rpc: [rpc.request()] for rpc in without_fields},
        rpcs.LIST_STORED: [rpcs.LIST_STORED.request(blocks=True)],
        rpcs.TAIL_STORED: [rpcs.TAIL_STORED.request(blocks=True)],
        **{rpc: [requests[rpc] for requests in searches] + further.get(rpc, []) for rpc in searches[0]},
        rpcs.OUTCOME: [pb.OutcomeRequest(id=record_id) for record_id in stage.ids],
        rpcs.FIND_OWN: [internal.FindOwnRequest(ids=[record_id]) for record_id in stage.ids],
        rpcs.RECEIPT: [
            *(pb.ReceiptRequest(id=record_id) for record_id in stage.ids),
            *(pb.ReceiptRequest(offset=offset) for offset in stage.offsets),
            *(pb.ReceiptRequest(offset=offset, later_offsets=[offset + 1]) for offset in stage.offsets),
        ],
        rpcs.CHECKPOINT: [pb.CheckpointRequest(old_size=stage.start)],
        rpcs.LIST_CONSUMERS: [pb.ListConsumersRequest(name=name) for name in ("", *OWN_CONSUMERS, *OTHER_CONSUMERS)],
        rpcs.ADD_CONSUMER: [pb.AddConsumerRequest(name="payroll", place=pb.Place(start=True))],
        rpcs.RESET_CONSUMER: [pb.ResetConsumerRequest(name="payroll", owner="anna")],
        rpcs.REMOVE_CONSUMER: [pb.RemoveConsumerRequest(name="payroll")],
        rpcs.COMMIT_CONSUMER: [pb.CommitConsumerRequest(**fields) for fields in stage.commits("by-grpc")],
        rpcs.POST: [
            pb.PostRequest(id=message.id, payload=message.payload, headers=message.headers, expected_size=size)
            for message in stage.messages("post")
            for size in (None, 1)
        ],
        rpcs.POST_STREAM: [pb.PostStreamRequest(messages=stage.messages("stream"))],
        rpcs.POST_FRAMES: [
            internal.PostFrame(ids=[message.id for message in frame], payloads=[message.payload for message in frame])
        ],
        rpcs.HEALTH_CHECK: [HealthCheckRequest()],
        rpcs.HEALTH_WATCH: [HealthCheckRequest()],
        rpcs.REFLECTION: [ServerReflectionRequest(list_services="*")],
    }


def filter_query(search: Search) -> str:
    """Encode the search filter as a URL query string."""
    match = pb.Filter(**search.filter)
    options = {
        "q": match.query,
        "id": match.id,
        "author": match.author,
        "text": list(match.text),
        "stream": list(match.streams),
        "header": [f"{key}={value}" for key, value in match.headers.items()],
        "clock": "event" if match.clock == pb.CLOCK_EVENT else "",
        "until": match.until.ToJsonString() if match.HasField("until") else "",
        "include_system": str(match.include_system).lower(),
    }
    return urlencode({name: value for name, value in options.items() if value}, doseq=True)


def _search_cases(stage: Stage) -> dict[str, HttpCase]:
    start = f"from={stage.start}"
    lists = [f"{start}&format=csv", f"{start}&format=csv&fields=verb,salary,@stream", f"{start}&with_fields=true"]
    counts = [f"{start}&buckets=12&clock=event&since=2020-01-01&until=2021-01-01", f"{start}&by=verb&top=2"]
    counts.append(f"{start}&by=verb&rarest=2")
    counts.append(f"{start}&q=source.ip:*+OR+verb:*&by=verb&new_since=2020-01-01&clock=event")
    counts.append(f"{start}&q=@stream:*&by=@stream&top=100")  # the web UI's list of streams
    counts.append(f"{start}&by=verb&format=prometheus&skip_costly=true")
    counts += [f"{start}&by=@author&distinct=verb", f"{start}&by=verb&sum=salary"]
    lists += [f"{start}&order=event&limit=3", f"{start}&order=event&newest_first=true&format=csv&q=verb:*"]
    fields = ["limit=20"]
    for search in stage.scene.searches:
        query = filter_query(search)
        lists.append(f"{query}&{start}&limit={search.limit}&newest_first={str(search.newest_first).lower()}")
        counts.append("&".join([query, start, *(f"by={field}" for field in search.by)]))
        fields.append(f"{query}&limit=7")
    tails = [start, f"{start}&q=secret+OR+{LAST_WORD}", f"{start}&stream=hr"]
    return {
        "/v1/records": HttpCase(_READER, [Request(f"/v1/records?{query}") for query in lists]),
        "/v1/count": HttpCase(_READER, [Request(f"/v1/count?{query}") for query in counts]),
        "/v1/evidence": HttpCase(_READER, [Request(f"/v1/evidence?{query}&limit=5") for query in tails]),
        "/v1/fields": HttpCase(_READER, [Request(f"/v1/fields?{query}") for query in fields]),
        "/v1/stream": HttpCase(
            _READER, [Request(f"/v1/stream?{query}", last_event=stage.own.offset) for query in tails]
        ),
    }


def _post_cases(stage: Stage) -> dict[str, HttpCase]:
    streams = (f"stream={stage.scene.scope.stream}", "stream=hr", "")
    posts = [
        Request("/v1/messages", "POST", message.payload, {"Idempotency-Key": message.id})
        for message in stage.messages("http")
    ]
    webhooks = [Request(f"/v1/messages?id=header:Key&{stream}", "POST", b"", {"Key": "hr:order"}) for stream in streams]
    cases = {"/v1/messages": HttpCase(_WRITER, posts + webhooks)}
    for file, recorded in RECORDED.items():
        path, _, query = recorded.target.partition("?")
        body = (VECTORS / file).read_bytes()
        headers = {"Content-Type": recorded.content_type}
        cases[path] = HttpCase(
            _WRITER, [Request(f"{path}?{stream}&{query}", "POST", body, headers) for stream in streams]
        )
    raw = "/services/collector/raw"
    cases[raw] = HttpCase(_WRITER, [Request(f"{raw}?{stream}&id=/id", "POST", b'{"id":1}') for stream in streams])
    entries = imports.Request()
    entries.add(imports.Item(b"order", {}, "", key="hr:order"), {})
    targets = [f"{IMPORT_PATH}?{stream}&{lookup}" for stream in streams for lookup in ("lookup=true", "")]
    cases[IMPORT_PATH] = HttpCase(_WRITER, [Request(target, "POST", entries.encode()) for target in targets])
    return cases


def _consumer_cases(stage: Stage) -> dict[str, HttpCase]:
    commits = [f"/v1/consumers/{fields.pop('name')}/commit?{urlencode(fields)}" for fields in stage.commits("by-http")]
    names = (*OWN_CONSUMERS, *OTHER_CONSUMERS)
    return {
        "/v1/consumers": HttpCase(_READER, [Request("/v1/consumers")]),
        "/v1/consumers/": HttpCase(_READER, [Request(f"/v1/consumers/{name}") for name in names]),
        "/v1/consumers//add": HttpCase(_NOBODY, [Request("/v1/consumers/payroll/add?from=start", "POST")]),
        "/v1/consumers//reset": HttpCase(_NOBODY, [Request("/v1/consumers/payroll/reset?owner=anna", "POST")]),
        "/v1/consumers//remove": HttpCase(_NOBODY, [Request("/v1/consumers/payroll/remove", "POST")]),
        "/v1/consumers//commit": HttpCase(_READER, [Request(target, "POST") for target in commits]),
    }


def gateway_cases(stage: Stage) -> dict[str, HttpCase]:
    """Return the test case for each gateway route."""
    ids = [quote(record_id, safe="") for record_id in stage.ids]
    for_anyone = (*page_files(), "/livez", "/readyz", "/openapi.json", "/v1/policy", "/v1/principal", HEALTH_PATH)
    return {
        **{path: HttpCase(_EITHER, [Request(path)]) for path in for_anyone},
        **_search_cases(stage),
        **_post_cases(stage),
        **_consumer_cases(stage),
        "/v1/records/": HttpCase(_READER, [Request(f"/v1/records/{record_id}") for record_id in ids]),
        "/v1/receipts/": HttpCase(_EITHER, [Request(f"/v1/receipts/{record_id}") for record_id in ids]),
        "/v1/receipts": HttpCase(_EITHER, [Request(f"/v1/receipts?offset={offset}") for offset in stage.offsets]),
        "/v1/checkpoint": HttpCase(_READER, [Request(f"/v1/checkpoint?old_size={stage.start}")]),
        "/v1/status": HttpCase(_READER, [Request("/v1/status")]),
        "/v1/alerts": HttpCase(_NOBODY, [Request("/v1/alerts")]),
        "/v1/rules": HttpCase(_NOBODY, [Request("/v1/rules")]),
        "/v1/alerts/acknowledge": HttpCase(
            _NOBODY,
            [
                Request(
                    "/v1/alerts/acknowledge", "POST", b'{"alerts":[1],"note":"a"}', {"Content-Type": "application/json"}
                )
            ],
        ),
        "/metrics": HttpCase(_NOBODY, [Request("/metrics")]),
    }


def metrics_port_cases(node: str) -> dict[str, HttpCase]:
    """Return the test case for each path on a node's metrics port."""
    roles = {"/metrics": _NOBODY, "/livez": _EITHER, "/readyz": _EITHER, "/syncz": _EITHER}
    return {path: HttpCase(roles[path], [Request(path, server=node)]) for path in roles}
