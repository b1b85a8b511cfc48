"""Tests for the gateway's log shipper and webhook routes. See tests/third_party/sources for real senders."""

from __future__ import annotations

import asyncio
import gzip
import json
import re
import signal
import time
from base64 import b64encode
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping
from functools import partial
from itertools import cycle, product
from pathlib import Path
from typing import Any

import pytest
import zstandard
from yarl import URL

from replicad.client import Client, NotFound, Record
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.errors import BadRequest
from replicad.gateway.tuning import GatewayTuning
from replicad.ingest.entry import Entry, Flaw, SenderIdentity, id_of
from replicad.security import tokens_file
from replicad.security.id_key import generate_id_key
from tests.packaging.user import readme_block
from tests.support.bodies import COMPRESSIONS, ENCODINGS, FRAMINGS
from tests.support.commandline import CommandLine
from tests.support.gateway import TOKEN, Gateway, HttpClient, add_token, running_gateway, set_streams
from tests.support.nodes import PATIENT, edit_config, reload, running_cluster
from tests.support.scraping import get, samples_in
from tests.support.sources import RECORDED, VECTORS, journal_entry
from tests.support.waiting import PATIENCE_S, eventually

BATCH = URL("/v1/batch?id=/id")
SLOW_RATE = 1000


class Stage:
    """A dedicated cluster, because these tests write too much for a shared one."""

    def __init__(self, cluster: DevCluster, tokens: Path) -> None:
        self.cluster, self.tokens = cluster, tokens
        self.client = Client([node.address for node in cluster.nodes], token=TOKEN, timeout_s=PATIENCE_S)

    async def token(self, name: str, role: Role = Role.WRITER, *, rate: int = 0) -> str:
        token = add_token(self.tokens, name, role, rate=rate)
        await reload(self.cluster, *self.cluster.running())
        return token

    async def limited_token(self, name: str, *streams: str) -> str:
        token = add_token(self.tokens, name, Role.READER, Role.WRITER)
        await self.limit(token, *streams)
        return token

    async def limit(self, token: str, *streams: str) -> None:
        set_streams(self.tokens, token, *streams)
        await reload(self.cluster, *self.cluster.running())

    def records(self, author: str) -> list[Record]:
        return list(self.client.list(author=author, level="linearizable"))


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    add_token(tokens := tmp_path_factory.mktemp("sources") / "tokens.yaml", "nobody", Role.READER)
    settings = {**PATIENT, "tokens_file": str(tokens)}
    with running_cluster(tokens.parent / "dev", settings=settings) as cluster, (made := Stage(cluster, tokens)).client:
        yield made


@pytest.fixture(scope="module")
def gateway(stage: Stage) -> Iterator[Gateway]:
    with running_gateway(stage.tokens.parent, stage.cluster.client_env(), tuning=GatewayTuning(stop_s=0.1)) as running:
        yield running


@pytest.fixture
async def http(gateway: Gateway) -> AsyncIterator[HttpClient]:
    async with gateway.client() as client:
        yield client


def metrics(gateway: Gateway) -> Mapping[str, float]:
    status, text = get(f"127.0.0.1:{gateway.port}", "/metrics", token=TOKEN)
    assert status == 200, text
    return samples_in(text)


def refusals(gateway: Gateway) -> Counter[str]:
    """Return rejection counts, keyed by "source reason"."""
    found = {name: int(value) for name, value in metrics(gateway).items() if name.startswith("gateway_refusals_total")}
    return Counter({" ".join(name.split('"')[3:0:-2]): count for name, count in found.items()})


async def parts(*bodies: bytes) -> AsyncIterator[bytes]:
    for body in bodies:
        yield body


async def test_recorded_requests_are_stored_once_for_each_sender(
    stage: Stage, gateway: Gateway, http: HttpClient
) -> None:
    first, replaced, other = [await stage.token(name) for name in ("sender", "sender", "other")]
    fixed, wanted = json.loads((VECTORS / "records.json").read_text()), list[Any]()
    for name, (target, content_type, _) in RECORDED.items():
        body = (VECTORS / name).read_bytes()
        for token, data, encoding in (
            (first, body, ""),
            (replaced, parts(gzip.compress(body)), "gzip"),
            (other, body, ""),
        ):
            headers = {"Authorization": f"Bearer {token}", "Content-Type": content_type, "Content-Encoding": encoding}
            async with http.session.post(URL(target), data=data, headers=headers) as response:
                assert response.status == 200, await response.text()
                assert target != "/v1/logs" or response.content_type == content_type
        wanted += fixed[name] + [each for each in fixed[name] if each["id"] is None]
    stored = stage.records("sender")
    assert [(each.headers, each.text) for each in stored] == [(each["headers"], each["payload"]) for each in wanted]
    assert all(each["id"] in (None, record.id) for each, record in zip(wanted, stored, strict=True))
    assert len(stage.records("other")) == sum(map(len, fixed.values()))
    found = metrics(gateway)
    assert found['gateway_records_total{result="duplicate",source="kubernetes"}'] == 3
    assert found['gateway_entries_without_id_total{source="otlp"}'] == 9
    assert found['gateway_last_entry_timestamp_seconds{principal="other"}'] > 0


async def test_fluent_bit_recipe_stores_lines_once_although_offsets_repeat(stage: Stage, http: HttpClient) -> None:
    """The requests imitate Fluent Bit's `http` output, with the URI in the guide."""
    [uri] = re.findall(r"^ +uri +(/v1/batch\S+)$", readme_block("json_lines", page="docs/use/sources.md"), re.MULTILINE)
    credentials = b64encode(f"fluent-bit:{await stage.token('fluent-bit')}".encode()).decode()
    headers = {"Authorization": f"Basic {credentials}", "Content-Type": "application/x-ndjson"}

    async def send(
        lines: list[str], *, host: str = "web-1", file: str = "auth.log", read_at: float = 0.0, uri: str = uri
    ) -> int:
        body = ""
        offset = 0
        for line in lines:
            record = {"date": read_at or time.time(), "offset": offset, "log": line, "host": host, "file": file}
            body += json.dumps(record, separators=(",", ":")) + "\n"
            offset += len(line) + 1
        async with http.session.post(URL(uri), data=body.encode(), headers=headers) as response:
            result = await response.json()
        assert (response.status, result.get("unrecognized")) == (200, None), result
        return int(result["records"] - result["duplicates"])

    monday, tuesday = ([f"2025-03-{day}T09:30:00Z sshd[7]: hi"] * 2 + ["x" * 40_000 + day] for day in ("10", "11"))
    assert await send(monday, read_at=1.5) == 3
    assert await send(monday, read_at=1.5) == 0  # a retry
    assert await send(tuesday) == 3  # after a rotation
    assert await send(monday, host="web-2") == 3
    assert await send(monday, file="other.log") == 3
    assert [record.text for record in stage.records("fluent-bit")] == monday + tuesday + monday + monday
    assert [await send(["no timestamp"]) for _ in range(2)] == [1, 1]
    assert [await send(tuesday, uri=uri.replace("&id=/date", "")) for _ in range(2)] == [3, 0]  # read again


async def test_changed_settings_stop_an_import_but_not_a_shipper(stage: Stage, http: HttpClient) -> None:
    headers = {"Authorization": f"Bearer {await stage.token('zoned')}"}

    async def send(query: str, body: str, status: int = 200) -> Any:
        async with http.session.post(URL(f"/v1/batch?{query}", encoded=True), data=body, headers=headers) as response:
            assert response.status == status, await response.text()
            return json.loads(await response.text())

    lines = "Dec 31 23:30:00 h app: old\nJan  1 00:30:00 h app: new\n"
    grown = f"{lines}Jan  1 00:31:00 h app: later\n"
    stated = "file=a&timezone=+01:00&year=2020&program=app"
    await send(stated, lines)
    for query in ("file=a", "file=a&timezone=UTC&year=2020&program=app"):
        assert (await send(query, grown, 409))["name"] == "ID_CONFLICT"
    assert await send(stated, grown) == {"records": 3, "duplicates": 2}
    first, *_ = stage.records("zoned")
    assert first.headers == {"event_timezone": "+01:00", "event_year": "2020", "event_program": "app"}
    assert stage.client.count("@event_time:2020-12-31", author="zoned", level="linearizable").total == 3

    await send("file=b", lines)
    await send("file=b&program=app", lines, 409)
    for invalid in ("timezone=EST", "year=20", "program=", "year=2020&year=2021"):
        await send(invalid, lines, 400)

    await send("id=/id", '{"id":1}')
    assert await send("id=/id&timezone=UTC", '{"id":1}{"id":2}') == {"records": 2, "duplicates": 1, "other_settings": 1}
    assert [record.headers for record in stage.records("zoned")[5:]] == [{}, {"event_timezone": "UTC"}]

    # Another writer's record neither stops an import nor reveals that its payload matches.
    taken_id = id_of(Entry("3", b'{"id":3}', {}), SenderIdentity("zoned", None))
    stage.client.post('{"id":3}', id=taken_id, headers={"event_year": "1999"})
    assert await send("file=c&id=/id", '{"id":3}') == {"records": 1, "duplicates": 0}
    assert stage.records("zoned")[-1].id == f"{taken_id}~2"


async def test_a_sender_finds_its_event_by_its_own_id(stage: Stage, http: HttpClient) -> None:
    client = stage.client
    own_token = await stage.token("finder")
    keys = ["ev-1", "urn:x " * 30]
    for token, sent in ((own_token, keys), (TOKEN, [*keys, "ev-10"])):
        headers = {"Authorization": f"Bearer {token}"}
        async with http.session.post(BATCH, json=[{"id": key} for key in sent], headers=headers) as response:
            assert response.status == 200

    with Client(stage.cluster.node("node-2").address, token=own_token, timeout_s=PATIENCE_S) as writer:
        for key in keys:
            own, foreign = client.list(id=key, level="linearizable")
            for call in (client.get, client.receipt):
                with pytest.raises(NotFound, match=f"stored as {own.id}, {foreign.id}$"):
                    call(key)
            with pytest.raises(NotFound, match=f"stored as {own.id}$"):
                writer.receipt(key)
            assert writer.receipt(own.id).record == client.get(own.id)
        with pytest.raises(NotFound, match=r"is not in the log; IDs in a stream have the form STREAM:ID$"):
            writer.receipt("ev-10")
        with pytest.raises(NotFound, match=r"stored as ev-10~\w+$"):
            client.outcome("ev-10")
        client.post("hides the event", id="ev-1")
        assert len(list(client.list(id="ev-1", author="finder", level="linearizable"))) == 1
        await http.call("POST", BATCH, data=json.dumps([{"id": "ev-2", "n": number} for number in range(40)]))
        with pytest.raises(NotFound, match="too many IDs"):
            writer.receipt("ev-2")

    with pytest.raises(BadRequest, match="may be another event"):
        list(client.list(id=keys[1] + "never-sent", level="linearizable"))
    assert list(client.list(id=keys[1] + "never-sent", text="never-sent")) == []

    [record] = client.list(id="ev-10", level="linearizable")
    for path in ("/v1/records?id=ev-10&level=linearizable", "/v1/records/ev-10", "/v1/receipts/ev-10"):
        assert record.id in json.dumps((await http.get(path)).json)
    assert "use the full record ID" in CommandLine.of(stage.cluster).fails(5, "receipt", "ev-10")["remedy"]
    client.post({"exact": True}, id="ev-10")
    assert list(client.list(id="ev-10", level="linearizable")) == [client.get("ev-10")]


async def test_without_an_id_key_an_event_that_an_older_gateway_stored_is_a_duplicate(
    stage: Stage, gateway: Gateway, http: HttpClient
) -> None:
    token = await stage.token("upgraded")
    event = b'{"id": "ev-1", "host": "web-1"}'
    with Client(stage.cluster.master.address, token=token, timeout_s=PATIENCE_S) as sender:
        sender.post(event, id="ev-1~4112731e648c367041506b2a", headers={"host": "web-1"})
    answer = await http.call("POST", URL("/v1/batch?id=/id&header=host:/host"), token=token, data=event)
    assert answer.json == {"records": 1, "duplicates": 1}
    assert "event=no_id_key" in gateway.log_file.read_text()


async def test_events_that_an_older_gateway_stored_are_not_stored_again(stage: Stage, http: HttpClient) -> None:
    """The events have fields that suggest more headers. If this fails, correct the code, not the file."""
    token = await stage.token("earlier")
    requests = json.loads((VECTORS / "stored-earlier.json").read_text())
    for request in requests:
        record = request["record"]
        with Client(stage.cluster.master.address, token=token, timeout_s=PATIENCE_S) as sender:
            sender.post(record["payload"], id=record["id"], headers=record["headers"])
        answer = await http.call("POST", URL(request["target"]), token=token, data=request["body"].encode())
        assert answer.json == {"records": 1, "duplicates": 1}, request
    assert len(stage.records("earlier")) == len(requests)


async def test_gateway_needs_cluster_id_key_to_derive_ids(tmp_path: Path) -> None:
    first_key = generate_id_key(tmp_path / "id.key")
    second_key = generate_id_key(tmp_path / "second.key")
    event = b'{"id": "pin", "pin": 123456}'
    webhook = URL("/v1/messages?id=body")

    async def assert_refuses(http: HttpClient, reason: str) -> None:
        for target in (BATCH, webhook, "/upload", "/v1/logs", "/v1/kubernetes"):
            answer = await http.call("POST", target, data=event)
            assert answer.status == 503
            assert reason in answer.json["detail"]
        assert (await http.post(b"needs no key")).status == 201

    async def accepts(http: HttpClient) -> bool:
        return (await http.call("POST", BATCH, data=event)).status == 200

    with (
        running_cluster(tmp_path / "dev", nodes=1) as cluster,
        running_gateway(
            tmp_path, cluster.client_env(), "--id-key=id.key", tuning=GatewayTuning(principal_fresh_s=0)
        ) as gateway,
        running_gateway(
            tmp_path / "dev", cluster.client_env(), tuning=GatewayTuning(principal_fresh_s=0)
        ) as gateway_without_key,
    ):
        async with gateway.client() as http, gateway_without_key.client() as http_without_key:
            await assert_refuses(http, "node is not configured to expect an ID key")

            edit_config(cluster.nodes[0], id_key_fingerprint=second_key.fingerprint)
            await reload(cluster, "node-1")
            await assert_refuses(http, f"but this gateway has {first_key.fingerprint}")
            await assert_refuses(http_without_key, "but this gateway has none")

            (tmp_path / "second.key").replace(tmp_path / "id.key")
            gateway.process.send_signal(signal.SIGHUP)
            await eventually(lambda: accepts(http), what="the gateway has read the new key")
            assert await accepts(http)
            assert [(await http.call("POST", webhook, data=event)).status for _ in range(2)] == [201, 200]
            stored = (await http.get(URL("/v1/records?text=123456"))).json["records"]
    sender = SenderIdentity(stored[0]["author"], second_key.secret)
    assert [record["id"] for record in stored] == [id_of(Entry(key, event, {}), sender) for key in ("pin", "body")]
    assert "event=no_id_key" not in gateway.log_file.read_text()


async def test_events_in_each_form_are_stored_once(stage: Stage, http: HttpClient) -> None:
    token = await stage.token("forms")
    sent: list[str] = []
    for (framing, compression), encoding in zip(product(FRAMINGS, COMPRESSIONS.values()), cycle(ENCODINGS)):
        events = [f'{{"id": {len(sent)}, "user": "Jürgen", "sum": 1.50}}', f'{{\r\n  "id": {len(sent) + 1}\r\n}}']
        sent += events
        url = BATCH.update_query(each="/Records" if "Records" in framing else "")
        body = compression.compress(FRAMINGS[framing](events).encode(encoding))
        headers = {"Content-Encoding": compression.declared}
        for duplicates in (0, 2):
            answer = await http.call("POST", url, token=token, data=body, headers=headers)
            assert answer.json == {"records": 2, "duplicates": duplicates}, (framing, compression, encoding)
    assert [record.text for record in stage.records("forms")] == sent


async def test_response_and_the_records_show_unrecognized_entries(
    stage: Stage, gateway: Gateway, http: HttpClient
) -> None:
    token = await stage.token("nginx")
    answer = await http.call("POST", BATCH, token=token, data=b'{"id": 1}\n{"id": 2, "a": "\\x22"}\n{"ID": 3}')
    records = stage.records("nginx")
    assert [record.headers for record in records] == [{}, {"unrecognized": "not_json"}, {"unrecognized": "no_id"}]
    first = {"entry": 2, "id": records[1].id, "reason": "not_json", "detail": Flaw.NOT_JSON.detail}
    assert answer.json == {"records": 3, "duplicates": 0, "unrecognized": 2, "first_unrecognized": first}
    assert "event=source_unrecognized source=batch principal=nginx" in gateway.log_file.read_text()

    logs = b'{"resourceLogs": [{"scopeLogs": [{"logRecords": [{}, 7]}]}]}'
    answer = await http.call("POST", "/v1/logs", token=token, data=logs, headers={"Content-Type": "application/json"})
    assert answer.json["partialSuccess"]["errorMessage"].startswith("1 of 2 entries were stored but not recognized")


async def test_interrupted_import_of_large_file_is_deduplicated(stage: Stage, http: HttpClient) -> None:
    token = await stage.token("import")
    event = b'{"action": "login failed"}'
    file = gzip.compress(b'{"Records": [%b]}' % b",".join([event + b" " * 100_000] * 200), 1)
    url = URL("/v1/batch?file=trail.json&each=/Records")
    assert (await http.call("POST", url, token=token, data=file[: len(file) // 4])).status == 400
    stored = len(stage.records("import"))
    assert 0 < stored < 200
    assert (await http.call("POST", url, token=token, data=file)).json == {"records": 200, "duplicates": stored}
    assert [record.payload for record in stage.records("import")] == [event] * 200


async def test_a_large_entry_is_stored_once_in_parts(stage: Stage, http: HttpClient) -> None:
    token, large = await stage.token("large"), json.dumps({"id": 1, "text": "word " * 500_000}).encode()
    for duplicates in (0, 4):
        answer = await http.call("POST", BATCH, token=token, data=parts(large, b'\n{"id": 2}'))
        assert answer[:2] == (200, {"records": 4, "duplicates": duplicates})
    assert b"".join(each.payload for each in stage.records("large")[:3]) == large


async def test_an_event_whose_id_another_writer_took_is_stored_once(stage: Stage, http: HttpClient) -> None:
    token, event, ping = await stage.token("victim"), b'{"id": "predictable"}', b"ping"
    ids = [
        id_of(Entry(key, payload, {}), SenderIdentity("victim", None))
        for key, payload in (("predictable", event), ("body", ping))
    ]
    for taken in (*ids, f"{ids[0]}~2"):
        stage.client.post("forged", id=taken)
    for _ in range(2):
        assert (await http.call("POST", BATCH, token=token, data=event)).status == 200
        assert (await http.call("POST", URL("/v1/messages?id=body"), token=token, data=ping)).status in (200, 201)
    assert [(each.id, each.payload) for each in stage.records("victim")] == [
        (f"{ids[0]}~3", event),
        (f"{ids[1]}~2", ping),
    ]


async def test_a_webhook_names_its_id_and_its_headers(stage: Stage, http: HttpClient) -> None:
    token, url = await stage.token("hook"), URL("/v1/messages?id=header:ce-source&id=header:ce-id&header=type:ce-type")

    async def deliver(body: bytes, **headers: str) -> int:
        named = {f"ce-{name}": value for name, value in headers.items()} | {"Idempotency-Key": "replicad:theirs"}
        return (await http.call("POST", url, token=token, data=body, headers=named)).status

    assert [await deliver(body, source="/shop", id="7", type="paid") for body in (b"a", b"a", b"b")] == [201, 200, 201]
    assert [await deliver(b"a", source="/shop") for _ in range(2)] == [201, 201]
    assert await deliver(b"a", source=token, id="8", type=f"is {token}") == 201
    first, *_, last = stage.records("hook")
    assert (token in last.id, last.headers) == (False, {"type": "is [token]"})
    assert (first.id.partition("~")[0], first.headers) == ("/shop/7", {"type": "paid"})
    for query in ("header=x:authorization", "id=header:Cookie", "id=header:", "id=/id", "header=part:X", "ids=body"):
        assert (await http.call("POST", URL(f"/v1/messages?{query}"), token=token)).verdict == "400 BAD_REQUEST no"


async def test_hec_paths_store_identical_events_separately(stage: Stage, http: HttpClient) -> None:
    token = await stage.limited_token("hec", "saas")
    headers = {"Authorization": f"Splunk {token}", "Content-Encoding": "gzip", "Content-Type": "multipart/form-data"}
    event = b'{"action": "export"}'
    envelope = b'{"host":"web-1","event":%b}' % event
    bodies = dict.fromkeys(("", "/", "/event", "/event/1.0"), envelope) | {"/raw": event, "/raw/1.0": event}
    for path, body in bodies.items():
        url = URL(f"/services/collector{path}?channel=1&channel=1&host=default&time=1767225600.123456")
        async with http.session.options(url) as response:
            assert response.status == 200
        for data in (b"", body * 2):
            async with http.session.post(url, data=gzip.compress(data), headers=headers) as response:
                assert (response.status, await response.text()) == (200, '{"text":"Success","code":0}')
    stored = stage.records("hec")
    assert [record.headers["host"] for record in stored] == ["web-1"] * 8 + ["default"] * 4
    assert {(record.stream, record.payload) for record in stored} == {("saas", event)}
    query = "action:export @event_time:2026-01-01"
    assert list(stage.client.list(author="hec", query=query, level="linearizable")) == stored


async def test_hec_applies_line_defaults(stage: Stage, http: HttpClient) -> None:
    token = await stage.token("hec-zone")
    line = "Dec 31 23:00:00 web-1 shop: export"
    for path, body in (("raw", line), ("event", json.dumps({"event": line}))):
        url = URL(f"/services/collector/{path}?timezone=-05:00&year=2020&program=shop")
        await http.call("POST", url, token=token, data=body)
    query = "@event_time:2021-01-01 event_program:shop"
    assert len(list(stage.client.list(author="hec-zone", query=query, level="linearizable"))) == 2


async def test_hec_responses(http: HttpClient) -> None:
    for method, path, token, expected in (
        ("GET", "/health/1.0", "", (200, 17)),
        ("POST", "", "", (401, 2)),
        ("POST", "", "wrong", (503, 9)),
        ("POST", "?id=id", TOKEN, (503, 9)),
        ("POST", "?timezone=EST", TOKEN, (503, 9)),
    ):
        answer = await http.call(method, URL(f"/services/collector{path}"), token=token)
        assert (answer.status, answer.json["code"]) == expected
        assert answer.headers["Content-Type"] == "application/json"
    answer = await http.call("POST", "/services/collector", data=b'{"event":1}{}')
    assert (answer.status, answer.json["code"], answer.json["first_unrecognized"]["reason"]) == (200, 0, "no_event")
    answer = await http.call(
        "POST", "/services/collector/raw", data=b"\x1f\x8b\x08\nthis body is not compressed at all\n"
    )
    assert (answer.status, answer.json["code"]) == (200, 0)


async def test_hec_selects_ids_and_streams(stage: Stage, http: HttpClient) -> None:
    token = await stage.token("hec-ids")
    url = URL("/services/collector?id=/event/id&stream_from=/index&stream_prefix=hec.")
    for _ in range(2):
        await http.call("POST", url, token=token, data=b'{"index":"crm","event":{"id":7}}')
    assert [record.id.partition("~")[0] for record in stage.records("hec-ids")] == ["hec.crm:7"]


async def test_hec_metadata_stays_within_frame_limits(http: HttpClient) -> None:
    url = URL("/services/collector?host=a&source=a&sourcetype=a&index=a&time=1&timezone=UTC&year=2025&program=a")
    many = json.dumps({"event": 1, **dict.fromkeys(range(50), 1)}, separators=(",", ":")) * 1300
    many += json.dumps({"event": "a" * (1 << 20)}) + json.dumps({"event": "a" * (950 << 10)})  # almost fills a batch
    large = json.dumps({"event": "a" * (2 << 20), **dict.fromkeys(range(50), "a" * 4096)})
    answer = await http.call("POST", url, data=gzip.compress((many + large).encode()))
    assert answer.json == {"text": "Success", "code": 0}


async def test_each_rejection_has_its_status_and_is_logged_and_counted(
    stage: Stage, gateway: Gateway, http: HttpClient
) -> None:
    reader, limited = await stage.token("reader", Role.READER), await stage.token("limited", rate=1)
    assert (await http.call("POST", BATCH, token=limited, data=b"a\n" * 100)).status == 200
    bomb = {"data": gzip.compress(bytes(17 << 20), 1), "headers": {"Content-Encoding": "gzip"}}
    cases: list[tuple[str, dict[str, Any], int, str]] = [
        ("/v1/batch", {"token": ""}, 401, "batch token"),
        ("/v1/kubernetes", {"token": "wrong"}, 503, "kubernetes token"),
        ("/upload", {"token": reader, "data": b""}, 503, "journal role"),
        ("/v1/batch", {"token": limited}, 429, "batch rate"),
        ("/v1/batch?id=id", {}, 400, "batch malformed"),
        ("/v1/batch", {"headers": {"Replicad-Write-Concern": "all"}}, 400, "batch malformed"),
        (f"/v1/batch?{reader}", {}, 400, "batch malformed"),
        ("/v1/batch?id=id", {"token": "wrong"}, 503, "batch token"),
        ("/v1/messages?id=id", {"token": "wrong"}, 401, "webhook token"),
        ("/v1/kubernetes", {}, 400, "kubernetes malformed"),
        ("/services/collector", {"token": limited}, 503, "hec rate"),
        ("/services/collector/ack", {}, 404, "other path"),
        ("/v1/logs", {}, 415, "otlp malformed"),
        ("/v1/batch", bomb, 413, "batch too_large"),
        ("/v1/batch", {"data": zstandard.compress(bytes(17 << 20))}, 413, "batch too_large"),
        ("/v1/batch", {"data": gzip.compress(b"a\nb\n")[:-1]}, 400, "batch malformed"),
        ("/v1/batch", {"headers": {"Content-Type": "multipart/form-data"}}, 415, "batch malformed"),
        ("/v1/batch?file=%FC.log", {}, 400, "batch malformed"),
        ("/v1/batch", {"data": zstandard.compress(gzip.compress(b"a"))}, 415, "batch malformed"),
        ("/v1/batch?file=", {}, 400, "batch malformed"),
        (f"/upload/{reader}", {}, 404, "other path"),
        ("/", {}, 405, "other path"),
        ("/v1/messages?id=body", {"token": reader}, 403, "webhook role"),
    ]
    for target, options, status, counted in cases:
        before = refusals(gateway)
        answer = await http.call("POST", URL(target), **{"data": b"text", **options})
        assert (answer.status, "Retry-After" in answer.headers) == (status, status in (429, 503)), answer
        assert refusals(gateway) - before == {counted: 1}
        assert "event=source_refused source={} reason={} ".format(*counted.split()) in gateway.log_file.read_text()
    # A short Retry-After would use up the six attempts of an OpenTelemetry SDK within seconds.
    otlp = {"data": b"{}", "headers": {"Content-Type": "application/json"}}
    answer = await http.call("POST", "/v1/logs", token=reader, **otlp)
    assert (answer.status, answer.headers.get("Retry-After"), list(answer.json)) == (503, None, ["message"])
    assert reader[:16] not in gateway.log_file.read_text()
    assert (await http.get("/metrics", token=reader)).verdict == "403 FORBIDDEN -"


@pytest.mark.parametrize("count", [5000, pytest.param(50_000, marks=pytest.mark.slow)])
async def test_a_backlog_arrives_in_one_request_through_a_rate_limit(
    stage: Stage, http: HttpClient, count: int
) -> None:
    token = await stage.token(f"slow-{count}", rate=SLOW_RATE)
    answer = await http.call("POST", "/upload", token=token, data=parts(*map(journal_entry, range(count))))
    assert answer[:2] == (200, {"records": count, "duplicates": 0})
    assert (ids := [each.id for each in stage.records(f"slow-{count}")]) == sorted(ids)


async def test_a_token_that_is_revoked_ends_its_upload(stage: Stage, http: HttpClient) -> None:
    token = await stage.token("revoked")

    async def body() -> AsyncIterator[bytes]:
        yield journal_entry(1)
        await eventually(lambda: asyncio.to_thread(stage.records, "revoked"), what="the first entry is stored")
        tokens_file.remove(stage.tokens, "revoked")
        await reload(stage.cluster, *stage.cluster.running())
        yield journal_entry(2)

    assert (await http.call("POST", "/upload", token=token, data=body())).verdict == "503 UNAVAILABLE -"
    assert len(stage.records("revoked")) == 1


async def test_an_entry_that_a_lost_connection_cuts_off_is_not_stored(stage: Stage, gateway: Gateway) -> None:
    token, before = await stage.token("cut"), refusals(gateway)
    body = journal_entry(1) + journal_entry(2).removesuffix(b"_HOSTNAME=web-1\n\n")
    head = f"POST /upload HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\nTransfer-Encoding: chunked\r\n\r\n"
    async with gateway.raw(f"{head}{len(body):x}\r\n{body.decode()}\r\n"):
        await eventually(lambda: asyncio.to_thread(stage.records, "cut"), what="the first entry is stored")
    await eventually(lambda: asyncio.to_thread(lambda: refusals(gateway) - before), what="the request has ended")
    assert (refusals(gateway) - before, len(stage.records("cut"))) == ({"journal interrupted": 1}, 1)


async def test_gateway_memory_is_bounded(stage: Stage, tmp_path: Path) -> None:
    """An endless entry, and a sender that is faster than the cluster."""
    token, mebibyte = await stage.token("flood", rate=1), bytes(1 << 20)
    with running_gateway(tmp_path, stage.cluster.client_env(), tuning=GatewayTuning(stop_s=0.1)) as gateway:
        head = f"POST /upload HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\nContent-Length: {1 << 40}\r\n\r\n"
        before = metrics(gateway)["process_resident_memory_bytes"]
        async with gateway.raw(f"{head}MESSAGE=") as (_, endless), gateway.raw(head) as (_, fast):
            fast.write(b"".join(journal_entry(number, bytes(1000)) for number in range(100_000)))
            for _ in range(200):
                endless.write(mebibyte)
                await endless.drain()
            assert fast.transport.get_write_buffer_size() > 80 << 20
            assert metrics(gateway)["process_resident_memory_bytes"] - before < 40 << 20


async def test_rejected_body_leaves_no_memory_in_use(gateway: Gateway, http: HttpClient) -> None:
    cut_off = zstandard.compress(b"a" * (15 << 20))[:-4]
    before = metrics(gateway)["process_resident_memory_bytes"]
    for _ in range(15):
        assert (await http.call("POST", BATCH, data=cut_off)).status == 400
    assert metrics(gateway)["process_resident_memory_bytes"] - before < 100 << 20


async def test_an_upload_waits_for_the_cluster_and_other_senders_get_503(stage: Stage, tmp_path: Path) -> None:
    token, env = await stage.token("patient"), stage.cluster.client_env()
    with running_gateway(tmp_path, env, "--max-payload=2MiB", tuning=GatewayTuning(call_s=1.0)) as gateway:
        async with gateway.client() as http:

            async def fails(body: bytes, words: str) -> bool:
                answer = await http.call("POST", BATCH, token=token, data=body)
                return (answer.status, answer.headers["Retry-After"]) == (503, "1") and words in answer.json["detail"]

            await eventually(lambda: fails(b"x" * (3 << 19), "--max-payload"), what="the nodes refuse the payload")
            metrics(gateway)
            for name in stage.cluster.running():
                stage.cluster.send_signal(name, signal.SIGSTOP)
            try:
                upload = asyncio.create_task(http.call("POST", "/upload", token=token, data=journal_entry(1)))
                assert [await fails(b'{"id": 1}', "") for _ in range(2)] == [True, True]
                assert (refusals(gateway)["batch cluster"] >= 3, upload.done()) == (True, False)
            finally:
                for name in stage.cluster.running():
                    stage.cluster.send_signal(name, signal.SIGCONT)
            assert (await upload).status == 200
    assert sum(b"login failed" in each.payload for each in stage.records("patient")) == 1


async def test_each_source_posts_to_its_stream_or_gets_503(stage: Stage, http: HttpClient) -> None:
    # With one name, so that nothing may be remembered by name.
    with_one = await stage.limited_token("team", "one")
    with_two = await stage.limited_token("team", "two", "three")
    bodies = [(URL(each.target), each.content_type, (VECTORS / name).read_bytes()) for name, each in RECORDED.items()]
    bodies += [(URL(f"/v1/messages?{query}"), "text/plain", b"hook") for query in ("id=body", "header=a:X-A")]
    cases = [(with_one, "", True), (with_two, "two", True), (with_one, "two", False), (with_two, "", False)]
    for (url, content_type, body), (token, stream, is_allowed) in product(bodies, cases):
        headers = {"Authorization": f"Bearer {token}", "Content-Type": content_type}
        async with http.session.post(
            url % {"stream": stream} if stream else url, data=body, headers=headers
        ) as response:
            assert response.status in ((200, 201) if is_allowed else (503,)), await response.text()
    streams = Counter(record.stream for record in stage.records("team"))
    assert streams.keys() == {"one", "two"}
    assert streams["one"] == streams["two"]


async def test_a_batch_has_a_stream_for_each_customer(stage: Stage, http: HttpClient) -> None:
    token = await stage.limited_token("vendor", "tenant.acme", "tenant._unassigned")
    post = partial(http.call, "POST", "/v1/batch?id=/id&stream_from=/to&stream_prefix=tenant.", token=token)
    answer = await post(data=b'{"id": 1, "to": "acme"} {"id": 2, "to": "bolt"}\nno JSON')
    assert (answer.json["unrecognized"], answer.json["first_unrecognized"]["reason"]) == (2, "no_stream")
    await stage.limit(token, "tenant.*")
    await post(data=b'{"id": 3, "to": "bolt"}')
    streams = [record.stream for record in stage.records("vendor")]
    assert streams == ["tenant.acme", "tenant._unassigned", "tenant._unassigned", "tenant.bolt"]


async def test_no_event_is_lost_if_the_stream_of_a_token_changes(stage: Stage, http: HttpClient) -> None:
    token = await stage.limited_token("moved", "first")

    async def has_begun() -> bool:
        return bool(stage.records("moved"))

    async def upload() -> AsyncIterator[bytes]:
        yield journal_entry(1)
        await eventually(has_begun, what="the first entry is stored")
        await stage.limit(token, "second")
        yield journal_entry(2)

    assert (await http.call("POST", "/upload", token=token, data=upload())).status == 503
    assert (await http.call("POST", "/upload", token=token, data=journal_entry(2))).status == 200
    await stage.limit(token, "third")
    assert (await http.post(b"sent only once", token=token)).status == 201
    assert [record.stream for record in stage.records("moved")] == ["first", "second", "third"]


async def test_posts_and_reads_take_a_stream(stage: Stage, http: HttpClient) -> None:
    token = await stage.limited_token("clerk", "billing")
    key = {"Idempotency-Key": "k" * 128}
    record_id = f"billing:{'k' * 128}"
    assert (await http.post(b"{}", key, params={"stream": "staff"})).status == 201
    assert (await http.post(b"{}", key, token=token)).verdict == "403 FORBIDDEN no"
    assert (await http.post(b"{}", key, token=token, params={"stream": "staff"})).verdict == "403 FORBIDDEN no"
    assert (await http.post(b"{}", {"Idempotency-Key": ""}, params={"stream": "billing"})).status == 400
    posted = await http.post(b"{}", key, token=token, params={"stream": "billing"})
    assert posted.json["id"] == record_id

    for path in "/v1/records/{}?", "/v1/receipts/{}?", "/v1/receipts?id={}&", "/v1/records?id={}&", "/v1/count?":
        for stream, status in ("billing", 200), ("staff", 403):
            url = f"{path.format('k' * 128)}stream={stream}"
            async with http.session.get(url, headers={"Authorization": f"Bearer {token}"}) as response:
                assert response.status == status, url
    assert (await http.get("/v1/receipts?offset=0&stream=billing")).status == 400
    for path in "/v1/count", "/v1/fields":
        answer = await http.get(f"{path}?stream=staff&stream=billing&min_offset={posted.json['offset']}")
        assert (answer.json["total"], answer.json["explanation"]["streams"]) == (2, ["billing", "staff"])

    async with http.stream(token=token) as events:
        assert (await events.record())["id"] == record_id
        await stage.limit(token, "billing", "staff")
        assert "have changed" in (await events.next())["data"]


async def test_rejection_is_recorded_with_its_client_and_a_login_causes_none(stage: Stage, gateway: Gateway) -> None:
    async def record_events(*events: str) -> None:
        for node in stage.cluster.nodes:
            edit_config(node, audit={"events": list(events)})
        await reload(stage.cluster, *stage.cluster.running())

    async def recorded() -> list[Record]:
        return list(stage.client.list(query="by:watched", headers={"replicad:event": "read"}))

    token = add_token(stage.tokens, "watched", Role.WRITER)
    set_streams(stage.tokens, token, "own")
    await record_events("reads")
    async with gateway.client("127.0.0.7") as http:
        assert (await http.post(token=token)).status == 201
        assert (await http.get("/v1/count", token=token)).status == 403
    await record_events()  # a reload records what was counted
    entries = [
        entry for record in await eventually(recorded, what="it is recorded") for entry in record.json()["entries"]
    ]
    assert [(entry["method"], entry["for"], entry["refused"]) for entry in entries] == [("Count", "127.0.0.7", 1)]
