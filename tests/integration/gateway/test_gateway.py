"""Tests for the replicad-gateway endpoints, backed by a TLS cluster."""

from __future__ import annotations

import asyncio
import base64
import gzip
import json
import shutil
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from pathlib import Path
from urllib.parse import quote, unquote
from urllib.request import Request, urlopen

import pytest
from yarl import URL

from replicad.client import AsyncClient, Encryption
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.gateway.tuning import GatewayTuning
from replicad.security import tokens_file
from tests.support.certificates import issue_node, new_ca
from tests.support.commandline import CommandLine
from tests.support.gateway import TOKEN, Gateway, HttpClient, add_token, running_gateway
from tests.support.nodes import PATIENT, reload
from tests.support.rawlog import new_id
from tests.support.scraping import samples_in
from tests.support.shared_clusters import SharedClusters
from tests.support.waiting import eventually, eventually_true


@pytest.fixture(scope="module")
def tokens(tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("gateway") / "tokens.yaml"
    add_token(file, "nobody", Role.READER)
    return file


@pytest.fixture(scope="module")
def cluster(clusters: SharedClusters, tokens: Path) -> DevCluster:
    return clusters.take(tls=True, settings={**PATIENT, "tokens_file": str(tokens)})


@pytest.fixture(scope="module")
def gateway(cluster: DevCluster, tokens: Path) -> Iterator[Gateway]:
    """A gateway that calls only a worker, which forwards."""
    env = cluster.client_env() | {"REPLICAD_ADDRESS": cluster.node("node-2").address}
    with running_gateway(tokens.parent, env) as running:
        yield running


@pytest.fixture
async def http(gateway: Gateway) -> AsyncIterator[HttpClient]:
    async with gateway.client() as client:
        yield client


def basic(password: str) -> Mapping[str, str]:
    return {"Authorization": f"Basic {base64.b64encode(f'anyone:{password}'.encode()).decode()}"}


async def test_a_post_is_applied_once_and_found_by_any_id(http: HttpClient) -> None:
    key = f'{new_id()}/a//b ?#%2F+"\\'
    headers = {"Idempotency-Key": key, "Replicad-Headers": "a=b=c, gr%C3%B6%C3%9Fe=1%2C2"}
    posted = await http.post(b'{"a": 1}', headers | {"Replicad-Write-Concern": "all"})
    offset = posted.json["offset"]
    assert posted[:2] == (201, {"id": key, "offset": offset, "duplicate": False, "nodes": 3})
    assert (await http.post(b'{"a": 1}', headers))[:2] == (200, posted.json | {"duplicate": True})
    conflict = await http.post(b"other", headers)
    assert (conflict.verdict, conflict.json["id"], conflict.json["offset"]) == ("409 ID_CONFLICT no", key, offset)

    for safe in ("", "/+"):
        record = (await http.get(URL(f"/v1/records/{quote(key, safe=safe)}", encoded=True))).json
        assert (record["id"], record["text"], record["headers"]) == (key, '{"a": 1}', {"a": "b=c", "größe": "1,2"})
    assert (await http.get(f"/v1/records/{new_id()}")).verdict == "404 NOT_FOUND -"


async def test_an_id_is_generated_and_returned_also_in_errors(http: HttpClient) -> None:
    size = (await http.post()).json["offset"] + 1
    late = await http.post(headers={"Replicad-Expected-Size": str(size - 1)})
    assert late.verdict == "412 SIZE_MISMATCH no"
    posted = await http.post(headers={"Replicad-Expected-Size": str(size), "Idempotency-Key": late.json["id"]})
    assert (posted.status, posted.json["offset"]) == (201, size)


async def test_records_match_cli_output(http: HttpClient, cluster: DevCluster) -> None:
    await http.post(b"\xff\n", {"Replicad-Headers": "z=1,a=2"})
    env, key = cluster.client_env(), base64.urlsafe_b64encode(bytes(32)).decode()
    async with AsyncClient(
        env["REPLICAD_ADDRESS"], token=TOKEN, ca=env["REPLICAD_CA"], encryption=Encryption([key])
    ) as client:
        last = (await client.post("secret")).offset
    for start, limit in ((0, 1), (last - 1, 2)):
        options = ("--from", str(start), "--limit", str(limit), "--min-offset", str(last))
        printed = await asyncio.to_thread(CommandLine.of(cluster).objects, "list", "--include-system", *options)
        page = await http.get(f"/v1/records?from={start}&limit={limit}&min_offset={last}&include_system=true")
        assert json.dumps(page.json["records"]) == json.dumps(printed)
        assert page.json["records"][-1]["encrypted"] is (start > 0)


async def test_pages_and_streams_have_filters(http: HttpClient) -> None:
    run = new_id()
    posted = [(await http.post(str(n), {"Replicad-Headers": f"run={run},odd={n % 2}"})).json for n in range(5)]
    first = posted[0]["offset"]

    async def listed(query: str) -> str:
        texts, page = "", {"next_offset": first, "has_more": True}
        while page["has_more"]:
            page = (await http.get(f"/v1/records?from={page['next_offset']}&limit=2&level=linearizable&{query}")).json
            assert len(page["records"]) <= 2
            texts += "".join(record["text"] for record in page["records"])
        return texts

    assert await listed("author=token&since=2001-01-01&until=9000-01-01T00:00:00%2B01:00") == "01234"
    assert await listed(f"since=1h&until={int(time.time()) + 60}") == "01234"
    assert await listed(f"header=run={run}&header=odd=1") == "13"
    assert await listed(f"q=run:{run} NOT odd:1") == "024"
    assert await listed(f"id={posted[2]['id']}") == "2"
    for query in ("author=nobody", "since=9000-01-01", "until=2001-01-01", "since=1999010100000", "until=1d"):
        assert await listed(query) == ""

    async with http.stream(f"from={first}&header=odd=0") as events:
        assert [(await events.record())["text"] for _ in range(3)] == ["0", "2", "4"]
    async with http.stream("from=0", Last_Event_ID=str(first + 3)) as events:
        assert (await events.record())["text"] == "4"
        await http.post("two\n\nlines")
        assert (await events.record())["text"] == "two\n\nlines"


async def test_every_response_format_includes_explanation(http: HttpClient) -> None:
    run = new_id()
    posted = []
    for day, user in enumerate(["anna", "=bo", "anna"], start=1):
        event = {"time": f"2023-05-0{day}T10:00:00Z", "user": {"name": user}}
        posted.append(await http.post(json.dumps(event), {"Replicad-Headers": f"run={run}"}))
    filters = f"header=run={run}&q=NOT usér.name:x&until=2024-01-01&clock=event"
    options = f"{filters}&min_offset={posted[-1].json['offset']}"

    page = (await http.get(f"/v1/records?{options}")).json
    explanation = page["explanation"]
    assert len(page["records"]) == 3
    assert "(NOT usér.name:x) AND @event_time:<2024-01-01" in explanation["query"]
    assert (explanation["clock"], explanation["unknown_fields"]) == ("event", ["usér.name"])

    top = (await http.get(f"/v1/count?{options}&by=user.name&by=run&top=1")).json
    assert (top["total"], top["rows"]) == (3, [{"time": None, "values": ["anna", run], "count": 2}])
    rarest = (await http.get(f"/v1/count?{options}&by=user.name&rarest=1")).json
    assert rarest["rows"] == [{"time": None, "values": ["=bo"], "count": 1}]
    distinct = (await http.get(f"/v1/count?{options}&distinct=user.name")).json
    assert distinct["rows"] == [{"time": None, "values": [], "count": 3, "distinct": 2}]
    summed = (await http.get(f"/v1/count?{options}&sum=user.name")).json
    assert (summed["rows"][0]["sum"], summed["not_numbers"]) == ("0", 3)
    assert (await http.get("/v1/count?distinct=n&format=prometheus")).status == 400
    days = (await http.get(f"/v1/count?{options}&every=1d")).json
    assert [row["time"] for row in days["rows"] if row["count"]] == [
        f"2023-05-0{day}T00:00:00.000Z" for day in (1, 2, 3)
    ]
    buckets = (await http.get(f"/v1/count?{options}&buckets=3")).json
    assert [row for row in buckets["rows"] if row["count"]] == days["rows"][:3]
    fields = (await http.get(f"/v1/fields?{options}&limit=2")).json
    assert fields["fields"][-1] == {"name": "user.name", "count": 2, "example": "anna"}
    assert top["explanation"] == fields["explanation"] == explanation

    url = f"/v1/records?{options}&format=csv&fields=user.name,none,@event_time"
    async with http.session.get(url, headers={"Authorization": f"Bearer {TOKEN}"}) as table:
        assert (await table.text()).splitlines()[2] == '''"'=bo",,"2023-05-02T10:00:00.000Z"'''
        assert unquote(table.headers["Replicad-Query"]) == explanation["query"]
        assert unquote(table.headers["Replicad-Notes"]).splitlines() == explanation["notes"]
        assert table.headers["Replicad-Clock"] == "event"
    in_tokyo = options.replace("until=2024-01-01", "until=2023-05-03T12:00&timezone=Asia/Tokyo")
    url = f"/v1/records?{in_tokyo}&format=csv&newest_first=true"
    async with http.session.get(url, headers={"Authorization": f"Bearer {TOKEN}"}) as table:
        head, newest, *_ = (await table.text()).splitlines()
        assert head.endswith(",payload,event_time")
        assert newest.endswith(",2023-05-02T19:00:00.000+09:00")
    async with http.stream(filters) as events:
        first = await events.next()
        assert (first["event"], json.loads(first["data"])["query"]) == ("explanation", explanation["query"])
        assert [await events.record() for _ in range(3)] == page["records"]

    for path in "records", "count", "fields":
        by_arrival = (await http.get(f"/v1/{path}?header=run={run}&until=2024-01-01")).json
        assert "use the 'event' clock" in by_arrival["explanation"]["notes"][0]
        hint = by_arrival["explanation"]["hints"][0]
        assert (hint["code"], hint["values"]) == ("other_clock", {"clock": "event"})


@pytest.mark.parametrize("newest_first", [False, True])
async def test_event_order_is_stable_across_pages(http: HttpClient, newest_first: bool) -> None:
    run = new_id()

    async def post(day: int) -> tuple[int, int]:
        posted = await http.post(json.dumps({"time": f"2023-05-0{day}T10:00:00Z"}), {"Replicad-Headers": f"run={run}"})
        return day, posted.json["offset"]

    keys = [await post(day) for day in (5, 9, 5, 1, 5, 5)]
    url = f"/v1/records?header=run={run}&since=1h&order=event&newest_first={str(newest_first).lower()}"
    url += "&level=linearizable&limit=2"
    pages = [(await http.get(url)).json]
    await post(2 if newest_first else 8)  # would belong on the last page
    while pages[-1]["has_more"]:
        pages.append((await http.get(f"{url}&cursor={pages[-1]['next_cursor']}")).json)
    expected = [offset for _, offset in sorted(keys, reverse=newest_first)]
    assert [record["offset"] for page in pages for record in page["records"]] == expected

    second = f"{url}&cursor={pages[0]['next_cursor']}"
    async with http.session.get(f"{second}&format=csv", headers=basic(TOKEN)) as table:
        assert [int(line.split(",")[0]) for line in (await table.text()).splitlines()[1:]] == expected[2:4]
        assert table.headers["Replicad-Next-Cursor"] == pages[1]["next_cursor"]
        by_offset = f"{url}&from={table.headers['Replicad-Next-Offset']}"
    for invalid in (by_offset, f"{second}&q=a", second[:-1], "/v1/evidence?order=event", "/v1/stream?order=event"):
        assert (await http.get(invalid)).status == 400, invalid
    assert (await http.get(f"{url}&from={1 << 40}")).json["records"] == []


@pytest.mark.parametrize("path", ["/v1/records", "/v1/stream", "/v1/count", "/v1/fields"])
async def test_an_invalid_query_gets_its_position(http: HttpClient, path: str) -> None:
    refused = await http.get(path, params={"q": "é (b"})
    assert (refused.verdict, refused.json["position"], "offset" in refused.json) == ("400 BAD_REQUEST -", 3, False)
    assert "position 3" in refused.json["detail"]


async def test_the_longest_query_fits_in_any_script(http: HttpClient) -> None:
    query = "f:" + "\U00020000" * 4094  # each takes 12 bytes of the URL
    assert query in (await http.get("/v1/count", params={"q": query})).json["explanation"]["query"]
    async with http.stream(f"q={query}") as events:  # clients reject headers of this size
        assert query in json.loads((await events.next())["data"])["query"]
    assert (await http.get("/v1/count", params={"q": query + "x"})).json["position"] == 4097
    assert "keep the URL below" in (await http.get("/v1/count", params={"q": query + "x" * 5000})).json["detail"]


async def test_a_gzip_body_is_decoded_within_the_size_limit(http: HttpClient) -> None:
    zipped, key = {"Content-Encoding": "gzip"}, {"Idempotency-Key": new_id()}
    assert (await http.post(gzip.compress(b"two ") + gzip.compress(b"members"), zipped | key)).status == 201
    assert (await http.post(b"two members", key)).json["duplicate"]
    assert (await http.post(gzip.compress(bytes(1 << 20)), zipped)).status == 201
    for size in (1 << 20) + 1, 16 << 20:
        assert (await http.post(gzip.compress(bytes(size)), zipped)).verdict == "413 TOO_LARGE no"
    whole = gzip.compress(b"text")
    for body in b"", b"plain text", whole[:-1], whole + b"more text", whole * 2000:
        assert (await http.post(body, zipped)).verdict == "400 BAD_REQUEST no"
    for encoding in "br", "gzip, gzip":
        refused = await http.post(whole, {"Content-Encoding": encoding})
        assert (refused.verdict, refused.headers["Accept-Encoding"]) == (
            "415 UNSUPPORTED_ENCODING no",
            "gzip, deflate, zstd",
        )


async def test_head_gets_the_status_of_get_and_no_body(gateway: Gateway) -> None:
    paths = ("/", "/livez", "/readyz", "/openapi.json", "/v1/status", "/v1/records", "/v1/stream", "/v1/records/none")
    await gateway.connected(1)
    async with gateway.raw() as (reader, writer):  # on one connection, a body would be taken for the next response
        for line in (*(f"HEAD {path}" for path in paths), "OPTIONS /readyz"):
            writer.write(f"{line} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {TOKEN}\r\n\r\n".encode())
            head = await reader.readuntil(b"\r\n\r\n")
            assert head.startswith(b"HTTP/1.1 404 " if line.endswith("none") else b"HTTP/1.1 200 "), line


async def test_invalid_requests_get_problem_details(http: HttpClient) -> None:
    queries = "from=-1 from=1&from=2 form=1 limit=0 limit=1001 level=x since=0 header=a id= include_system=1"
    for path in [*(f"/v1/records?{each}" for each in queries.split()), "/v1/stream?limit=1", "/v1/records/%FF"]:
        assert (await http.get(path)).verdict == "400 BAD_REQUEST -", path
    for name, value in {
        "Idempotency-Key": "replicad:mine",
        "Replicad-Headers": "a=%FF",
        "Replicad-Write-Concern": "4",
        "Replicad-Timeout-Ms": "0",
        "Replicad-Expected-Sise": "1",
    }.items():
        assert (await http.post(headers={name: value})).verdict == "400 BAD_REQUEST no", name
    assert (await http.get("/v2")).verdict == "404 NOT_FOUND -"
    wrong = await http.get("/v1/messages")
    assert (wrong.verdict, wrong.headers["Allow"]) == ("405 METHOD_NOT_ALLOWED no", "POST")


async def test_malformed_http_gets_problem_details_that_do_not_echo_it(gateway: Gateway) -> None:
    for line in (f"Authorization Bearer {TOKEN}", f"Authorization: Bearer {TOKEN * 1500}"):
        async with gateway.raw(f"GET /livez HTTP/1.1\r\nHost: a\r\n{line}\r\n\r\n") as (reader, _):
            head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
        assert "application/problem+json" in head
        assert json.loads(body)["status"] == 400
        assert TOKEN not in body + gateway.log_file.read_text()


async def test_event_stream_ends_after_max_seconds(http: HttpClient) -> None:
    async with http.stream("id=none", Replicad_Max_Seconds="1") as events:
        assert await events.next() == {}
    assert (await http.get("/v1/stream", headers={"Replicad-Max-Seconds": "0"})).verdict == "400 BAD_REQUEST -"


async def test_endpoints_check_the_callers_token_and_role(http: HttpClient, cluster: DevCluster, tokens: Path) -> None:
    writer, reader = add_token(tokens, "hook", Role.WRITER, rate=1), add_token(tokens, "auditor", Role.READER)
    await reload(cluster, "node-1", "node-2")
    assert (await http.post(headers={**basic(writer), "Origin": "null"})).verdict == "403 FORBIDDEN no"
    posted = await http.post(headers=basic(writer))
    assert (await http.get(f"/v1/records/{posted.json['id']}", headers=basic(reader))).json["author"] == "hook"
    assert (await http.post(token=reader)).verdict == "403 FORBIDDEN no"
    for path in ("/v1/records", "/v1/records/a", "/v1/stream", "/v1/status"):
        assert (await http.get(path, token=writer)).verdict == "403 FORBIDDEN -"
        assert (await http.get(path, token="")).verdict == "401 UNAUTHORIZED -"
    for headers in (basic("wrong"), {"Authorization": "Basic !"}, {"Authorization": f"Digest {TOKEN}"}):
        refused = await http.post(headers=headers)
        assert (refused.verdict, "WWW-Authenticate" in refused.headers) == ("401 UNAUTHORIZED no", True)
    for token, schemes in (("", ["Bearer", "Basic"]), ("wrong", ["Bearer"])):  # Basic makes a browser show a dialog
        challenges = (await http.get("/v1/status", token=token)).headers.items()
        assert [value.split()[0] for name, value in challenges if name.lower() == "www-authenticate"] == schemes
    for path in ("/livez", "/readyz", "/openapi.json"):
        assert (await http.get(path, token="")).status == 200
    principal = {"name": "auditor", "roles": ["reader"], "streams": [], "signed": False, "display": ""}
    assert (await http.get("/v1/principal", token=reader)).json == principal
    assert (await http.get("/v1/principal", token="")).status == 401
    status = (await http.get("/v1/status", token=reader)).json
    assert (status["node"], status["role"], status["master"]) == ("node-2", "worker", "node-1")

    while (limited := await http.post(token=writer)).status == 201:
        pass
    assert (limited.verdict, "Retry-After" in limited.headers) == ("429 RATE_LIMITED no", True)

    async with http.stream("id=none", token=reader) as events:
        tokens_file.remove(tokens, "auditor")
        await reload(cluster, "node-2")
        event = await events.next()
        assert (event["event"], json.loads(event["data"])["status"]) == ("problem", 401)
        assert await events.next() == {}


async def test_the_status_lists_all_nodes_and_does_not_wait_for_a_hanging_one(
    cluster: DevCluster, tmp_path: Path
) -> None:
    env = cluster.client_env() | {"REPLICAD_ADDRESS": cluster.node("node-2").address}
    with running_gateway(tmp_path, env, tuning=GatewayTuning(health_check_s=3600, node_auth_delay_s=3600)) as gateway:
        async with gateway.client() as http:

            async def has(*states: str) -> bool:
                return [node["state"] for node in (await http.get("/v1/status")).json["nodes"]] == list(states)

            await eventually(lambda: has("open", "following", "following"), what="the gateway has found all nodes")
            cluster.send_signal("node-3", signal.SIGSTOP)
            try:
                await eventually(lambda: has("open", "following", "unreachable"), what="an answer without node-3")
            finally:
                cluster.send_signal("node-3", signal.SIGCONT)
            await eventually(lambda: has("open", "following", "following"), what="node-3 is back")


async def test_sighup_reloads_the_certificate_and_the_ca(cluster: DevCluster, tmp_path: Path) -> None:
    files = {name: tmp_path / name for name in ("tls-cert", "tls-key", "ca")}

    def install(ca_name: str, *, days: int = 30) -> ssl.SSLContext:
        shown = issue_node(new_ca(tmp_path / ca_name), "gateway", days=days)
        for source, name in ((shown.certificate, "tls-cert"), (shown.key, "tls-key"), (shown.ca, "ca")):
            shutil.copy(str(source), files[name])
        return ssl.create_default_context(cafile=shown.ca)

    async def status_line(path: str, trust: ssl.SSLContext) -> bytes:
        reader, writer = await asyncio.open_connection("127.0.0.1", gateway.port, ssl=trust)
        writer.write(f"GET {path} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
        line = await reader.readline()
        writer.transport.abort()
        return line

    def hang_up(event: str) -> None:
        gateway.process.send_signal(signal.SIGHUP)
        eventually_true(lambda: f"event={event}" in gateway.log_file.read_text(), what=event)

    async def is_ready() -> bool:
        return b" 200 " in await status_line("/readyz", second)

    first = install("first")
    with running_gateway(tmp_path, cluster.client_env(), *(f"--{k}={v}" for k, v in files.items())) as gateway:
        assert b" 503 " in await status_line("/readyz", first)  # the nodes use a different CA
        files["tls-key"].write_text("half written")
        hang_up("reload_refused")
        assert b" 200 " in await status_line("/livez", first)

        assert "event=certificate_expiry" not in gateway.log_file.read_text()

        second = install("second", days=3)
        shutil.copy(str(cluster.layout.ca_file), files["ca"])
        hang_up("reloaded")
        await eventually(is_ready, what="the gateway trusts the nodes")
        with pytest.raises(ssl.SSLCertVerificationError):
            await status_line("/livez", first)
        assert "event=certificate_expiry" in gateway.log_file.read_text()
        request = Request(f"https://127.0.0.1:{gateway.port}/metrics", headers={"Authorization": f"Bearer {TOKEN}"})
        with await asyncio.to_thread(urlopen, request, context=second) as answer:
            expires_s = samples_in(answer.read().decode())["gateway_certificate_expiry_timestamp_seconds"]
        assert expires_s - time.time() == pytest.approx(3 * 86400, abs=600)


@pytest.mark.parametrize(("options", "exit_code"), [((), 7), (("--tls-cert=none", "--tls-key=none"), 3)])
def test_exit_codes_of_a_failed_start(gateway: Gateway, options: tuple[str, ...], exit_code: int) -> None:
    command = [sys.executable, "-m", "replicad.gateway", f"--listen=127.0.0.1:{gateway.port}", *options]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stderr.count("\n")) == (exit_code, 1), ran.stderr


@pytest.mark.parametrize("has_invalid", [False, True])
async def test_concurrent_posts_get_their_own_results(http: HttpClient, has_invalid: bool) -> None:
    key, last = new_id(), {"Replicad-Headers": "replicad:own=1" if has_invalid else "own=1"}
    assert (await http.post(b"a", {"Idempotency-Key": key})).status == 201
    calls = [http.post(b"%d" % number, {"Idempotency-Key": f"{key}-{number}"}) for number in range(40)]
    calls += [*(http.post(body, {"Idempotency-Key": key}) for body in (b"a", b"other")), http.post(b"a", last)]
    answers = await asyncio.gather(*calls)
    assert [answer.status for answer in answers] == [*[201] * 40, 200, 409, 400 if has_invalid else 201]
    offsets = [answer.json["offset"] for answer in answers[:40]]
    page = await http.get(f"/v1/records?from={min(offsets)}&level=linearizable")
    texts = {record["offset"]: record["text"] for record in page.json["records"]}
    assert [texts[offset] for offset in offsets] == list(map(str, range(40)))


@pytest.mark.parametrize("order", ["", "&newest_first=true", "&order=event"])
async def test_csv_without_a_limit_is_complete(http: HttpClient, order: str) -> None:
    stream = f"csv-{new_id()}".lower()
    lines = "".join(f'{{"n":{number}}}\n' for number in range(1200))
    assert (await http.call("POST", f"/v1/batch?stream={stream}", data=lines)).status == 200
    url = f"/v1/records?stream={stream}&format=csv&fields=n{order}"
    headers = {"Authorization": f"Bearer {TOKEN}"}

    async with http.session.get(url, headers=headers) as table:
        numbers = [int(row.strip('"')) for row in (await table.text()).splitlines()[1:]]
        assert numbers == sorted(range(1200), reverse="newest" in order)
        assert "Replicad-Next-Offset" not in table.headers
    async with http.session.get(f"{url}&limit=1000", headers=headers) as page:
        assert len((await page.text()).splitlines()) <= 1001
        assert "Replicad-Next-Offset" in page.headers
    async with http.session.get(f"{url}&q=n:none&before=0", headers=headers) as empty:
        assert len((await empty.text()).splitlines()) == 1

    padded = '{"n":' + "[" * 200 + "]" * 200 + "}"
    assert (await http.call("POST", f"/v1/messages?stream={stream}", data=padded)).status in (200, 201)
    async with http.session.get(f"{url}&q=n:*", headers=headers) as table:
        assert len((await table.text()).splitlines()) == 1201
        assert "1 undecided record" in " ".join(table.headers.values())
