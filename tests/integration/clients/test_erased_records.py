"""Test how senders, readers and auditors handle erased records. Each test uses its own stream of one shared cluster."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from cryptography.fernet import Fernet

from replicad.admin.resubmit import Repost, repost_records
from replicad.client import (
    Applied,
    AsyncClient,
    BadRequest,
    Client,
    Encryption,
    Erased,
    NewMessage,
    PayloadErased,
    Posted,
    Record,
    verify_evidence,
    verify_receipt,
)
from replicad.client.cursor import Range
from replicad.client.evidence import READ_AHEAD_BYTES, HintCollector, export
from replicad.client.types import RecordBatches
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.ingest.entry import Entry, SenderIdentity, id_of
from replicad.log.erasure import Orders
from replicad.log.receipt import parse_receipt
from replicad.log.record import ERASED_HEADER, encode_headers
from replicad.logging import AuditHandler
from replicad.logging.spool import LogMessage, encode_entry
from replicad.server.services.audit.events import ID_BYTES
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.v1.replication_pb2 import AuditEvent, AuditRequest
from tests.faults.release import previous_release
from tests.support.commandline import CommandLine
from tests.support.erasure import erase_records, order_for
from tests.support.gateway import Gateway, add_token, running_gateway, set_streams
from tests.support.nodes import PATIENT, TOKEN, running_cluster
from tests.support.waiting import PATIENCE_S, eventually_true

MARKER = {ERASED_HEADER: "0" * 136}


class Site(NamedTuple):
    cluster: DevCluster
    gateway: Gateway
    client: Client
    other: Client  # another principal, limited to the streams other.*
    other_token: str

    def records(self, stream: str) -> list[Record]:
        return list(self.client.list(query=f"@stream:{stream}", level="linearizable"))

    def payloads(self, stream: str) -> list[bytes]:
        return [record.payload for record in self.records(stream)]

    def erase(self, stream: str) -> None:
        erase_records(self.cluster, self.records(stream))

    def async_client(self) -> AsyncClient:
        return AsyncClient(self.cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Provide a site in which the record "first:1" has been erased, and "first:2" has not."""
    directory = tmp_path_factory.mktemp("erased")
    tokens = directory / "tokens.yaml"
    other_token = add_token(tokens, "other", Role.READER, Role.WRITER)
    set_streams(tokens, other_token, "other.*")
    with (
        running_cluster(directory / "cluster", nodes=1, settings={**PATIENT, "tokens_file": str(tokens)}) as cluster,
        running_gateway(directory, cluster.client_env(), "--max-payload=1KiB") as gateway,
        Client(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client,
        Client(cluster.master.address, token=other_token, timeout_s=PATIENCE_S) as other,
    ):
        running = Site(cluster, gateway, client, other, other_token)
        client.post("secret", id="first:1", headers={"user": "anna"})
        running.erase("first")
        client.post("public", id="first:2")
        yield running


@pytest.fixture
def cli(site: Site, tmp_path: Path) -> CommandLine:
    (tmp_path / "policy").write_text(site.client.policy())
    return CommandLine(site.cluster.client_env(), cwd=tmp_path)


def test_auditor_fails_until_the_erasures_are_accepted(site: Site, cli: CommandLine) -> None:
    check = ("checkpoint", "--policy=policy", "--state=state")
    count = site.client.status().erasures
    assert cli.fails(16, *check)["erasures"] == count
    cli.fails(2, *check, f"--erased={count + 1}")
    assert cli.with_env(REPLICAD_ERASED=str(count)).objects(*check)[0]["erasures"] == count

    site.client.post("secret", stream="audited")
    site.erase("audited")
    assert cli.fails(16, *check, f"--erased={count}")["erasures"] == count + 1


async def test_post_with_a_chosen_id_fails(site: Site, cli: CommandLine) -> None:
    with pytest.raises(Erased) as raised:
        site.client.post("secret", id="first:1", headers={"user": "anna"})
    assert (raised.value.offset, raised.value.applied) == (site.client.get("first:1").offset, Applied.NO)

    encryption = Encryption([Fernet.generate_key()])
    with Client(site.cluster.master.address, token=TOKEN, encryption=encryption) as encrypting:
        for client in (site.client, encrypting):
            batches = client.post_many([NewMessage("", id="first:1"), NewMessage("next")])
            assert [type(result) for results in batches for result in results] == [Erased, Posted]

    assert cli.fails(16, "post", "corrected", "--id=first:1")["name"] == "ERASED"
    async with site.gateway.client() as http:
        assert (await http.post(b"corrected", {"Idempotency-Key": "first:1"})).verdict == "409 ERASED no"


def test_reading_an_erased_payload_says_so(site: Site) -> None:
    with pytest.raises(PayloadErased):
        site.client.get("first:1").json()
    assert [record.id for record in site.client.list(stream="first", query="@erased:false")] == ["first:2"]


async def test_writers_cannot_set_the_erased_header(site: Site) -> None:
    async with site.async_client() as client:
        with pytest.raises(BadRequest, match="reserved"):
            await client.post("", headers=MARKER)
        with pytest.raises(BadRequest, match="erased"):
            await client.repost(site.client.get("first:1")._replace(id="forged:1"))
        # Bypass the library's validation, on the public and the internal API.
        with pytest.raises(BadRequest, match="reserved"):
            await client._nodes.call(rpcs.POST, pb.PostRequest(id="forged:1", headers=MARKER))
        poster = client._poster or client._start_poster()
        with pytest.raises(BadRequest, match="reserved"):
            await poster.add(client._lane_key(None, None), "forged:1", b"", encode_headers(MARKER))
    assert site.records("forged") == []


async def test_gateway_acknowledges_retries_without_storing_them(site: Site) -> None:
    stream = "other.sources"
    sender = SenderIdentity(site.client.principal().name, None)
    for key, payload in (("1", b'{"id":"1"}'), ("hook", b"secret")):
        site.other.post("squatter", id=id_of(Entry(key, payload, {}), sender, stream=stream))
    site.erase(stream)
    batch = '{"id":"1"}\n' + json.dumps({"id": "split", "text": "x" * 1500})

    async def send() -> tuple[object, int]:
        async with site.gateway.client() as http:
            shipped = await http.call("POST", f"/v1/batch?id=/id&stream={stream}", data=batch)
            hook = await http.post(b"secret", {"X-Id": "hook"}, params={"id": "header:X-Id", "stream": stream})
        return shipped.json, hook.status

    # Another author's erased record must not suppress an event.
    assert await send() == ({"records": 3, "duplicates": 0}, 201)
    assert [record.id[-2:] for record in site.records(stream)[2:]] == [".1", ".2", "~2", "~2"]
    site.erase(stream)
    assert await send() == ({"records": 3, "duplicates": 3}, 200)
    assert site.payloads(stream) == [b""] * 6


def test_lines_are_skipped_only_if_their_ids_identify_the_text(site: Site, cli: CommandLine) -> None:
    unique = ("post", "--lines", "--stream=lines", "--unique")
    numbered = ("post", "--lines", "--stream=lines", "--id=00000000-0000-7000-8000-000000000001")
    cli.succeeds(*unique, stdin=b"secret\n")
    cli.succeeds(*numbered, stdin=b"secret\n")
    site.erase("lines")

    assert [posted["duplicate"] for posted in cli.objects(*unique, stdin=b"secret\nnext\n")] == [True, False]
    assert cli.fails(16, *numbered, stdin=b"corrected\n")["lines_confirmed"] == 0
    assert site.payloads("lines") == [b"", b"", b"next"]


def test_spool_skips_only_its_own_erased_entries(site: Site, tmp_path: Path) -> None:
    site.client.post("own", id="other.spool:own")
    site.other.post("squatter", id="other.spool:taken")
    site.erase("other.spool")
    orphan = tmp_path / "1.spool"
    orphan.touch(0o600)
    orphan.write_bytes(b"".join(encode_entry(LogMessage(name, f"other.spool:{name}", {})) for name in ("own", "taken")))

    handler = AuditHandler(site.cluster.master.address, token=TOKEN, spool=tmp_path)
    try:
        eventually_true(lambda: not orphan.exists(), what="the spool file is delivered")
    finally:
        handler.close()
    assert site.payloads("other.spool") == [b"", b"", b"taken"]


async def test_erased_read_record_does_not_block_the_audit_queue(site: Site) -> None:
    events = [AuditEvent(id=digit * 2 * ID_BYTES, name="read", payload="{}") for digit in "12"]
    ids = [f"replicad:read:node-1:{event.id}" for event in events]
    async with site.async_client() as client:
        await client._nodes.call(rpcs.AUDIT, AuditRequest(cluster="dev", node="node-1", events=events[:1]))
        erase_records(site.cluster, [site.client.get(ids[0])])
        await client._nodes.call(rpcs.AUDIT, AuditRequest(cluster="dev", node="node-1", events=events))
    assert [site.client.get(record_id).erased for record_id in ids] == [True, False]


async def test_resubmit_skips_erased_and_covered_records(site: Site) -> None:
    erased, intact = site.records("first")
    covered = intact._replace(id="resubmitted:covered")
    records = [
        erased._replace(id="resubmitted:erased"),
        erased._replace(payload=b"secret", headers={}),
        covered,
        covered._replace(id="resubmitted:new", time_ms=1),
    ]
    orders = Orders([order_for([covered])])
    reposts: list[Repost] = []
    async with site.async_client() as client:
        await repost_records(
            client, records, orders=orders, write_concern="all", report=reposts.append, confirm_dropped=None
        )
    assert [repost.result for repost in reposts] == ["erased", "erased", "erased", "posted"]
    assert [record.id for record in site.records("resubmitted")] == ["resubmitted:new"]


async def test_receipt_is_bare(site: Site, cli: CommandLine, tmp_path: Path) -> None:
    receipt = site.client.receipt("first:1", policy=site.client.policy())
    assert receipt.record.erased
    assert not verify_receipt(receipt.text, site.client.policy()).headers_checked
    async with site.async_client() as client:
        response = await client._nodes.call(rpcs.RECEIPT, pb.ReceiptRequest(id="first:1"))
    assert parse_receipt(response.receipt).salt == parse_receipt(receipt.text).salt == b""

    [printed] = cli.run("receipt", "first:1", "--output=json").objects
    assert (printed["erased"], printed["headers"]) == (True, None)
    cli.fails(16, "receipt", "first:1", "--payload-out=payload")
    assert not (tmp_path / "payload").exists()


async def test_export_is_overtaken_by_an_erasure(site: Site, cli: CommandLine, tmp_path: Path) -> None:
    site.client.post("secret", id="exported:1")
    site.client.post("public", id="exported:2")
    async with site.async_client() as client:
        lines = client.evidence(query="@stream:exported")
        header = await anext(lines)  # the records have been read, but not their receipts
        await asyncio.to_thread(erase_records, site.cluster, [site.client.get("exported:1")])
        text = header + "".join([line async for line in lines])
    assert "secret" not in text
    (tmp_path / "evidence").write_text(text)
    result = cli.run("verify-receipt", "evidence", "--policy=policy")
    assert result.code == 16
    assert "verified: 1 record of" in result.out
    assert "NOT VERIFIED for 1 record" in result.err


async def test_export_omits_content_that_only_the_master_still_has(site: Site) -> None:
    async def batches() -> RecordBatches:
        yield [site.client.get("first:2")._replace(payload=b"", headers=MARKER)]

    async with site.async_client() as client:
        lines = [line async for line in export(client._nodes, batches(), query="*", hints=HintCollector(Range(0)))]
    assert [record.erased for record in verify_evidence(lines, site.client.policy())] == [True]
    assert parse_receipt(json.loads(lines[1])["receipt"]).salt == b""


async def download(site: Site, parameters: str, *, token: str = TOKEN) -> str:
    """Export an evidence file through the gateway."""
    headers = {"Authorization": f"Bearer {token}"}
    async with (
        site.gateway.client() as http,
        http.session.get(f"/v1/evidence?{parameters}", headers=headers) as response,
    ):
        return await response.text()


def hint_codes(site: Site, file: str) -> list[str]:
    """Verify an evidence file and return the codes of its hints."""
    evidence = verify_evidence(file.splitlines(), site.client.policy())
    list(evidence)
    return [hint.code for hint in evidence.hints]


async def test_every_export_reports_an_erased_match(site: Site, cli: CommandLine, tmp_path: Path) -> None:
    posts = [site.client.post({"user": "mara", "refund": amount}, stream="refunds") for amount in (5, 90000, 7)]
    erase_records(site.cluster, [site.client.get(posts[1].id)])
    exported = cli.run("list", "user:mara", "--stream=refunds", "--output=evidence")
    assert "erased records" in exported.err
    files = [exported.out]
    files.append("".join(site.client.evidence(query="user:mara", stream="refunds")))
    files.append("".join(site.client.evidence(query="user:mara", stream="refunds", last=2)))
    files.append("".join(site.client.evidence(query="user:mara", stream="refunds", newest_first=True)))
    files.append(await download(site, "q=user:mara&stream=refunds"))

    for file in files:
        (tmp_path / "evidence").write_text(file)
        *_, summary = cli.objects("verify-receipt", "evidence", "--policy=policy")
        assert (summary["count"], [hint["code"] for hint in summary["hints"]]) == (2, ["erased"])


def test_previous_release_accepts_and_shows_hints(site: Site, cli: CommandLine, tmp_path: Path) -> None:
    if why := previous_release(tmp_path / "previous"):
        pytest.skip(why)
    (tmp_path / "evidence").write_text("".join(site.client.evidence(query="public", stream="first")))
    previous = cli.with_env(PYTHONPATH=str(tmp_path / "previous"))
    assert "erased" in previous.succeeds("verify-receipt", "evidence", "--policy=policy").out


def test_large_export_reports_late_hints_in_its_closing_line(site: Site) -> None:
    erased = site.client.post("secret", stream="large")
    erase_records(site.cluster, [site.client.get(erased.id)])
    payload = "bulky".ljust(READ_AHEAD_BYTES // 16)
    for _ in range(17):
        site.client.post(payload, stream="large")
    lines = list(site.client.evidence(query="bulky", stream="large"))
    assert json.loads(lines[-1]) == {"count": 17, "hints": ["erased"]}
    assert hint_codes(site, "".join(lines)) == ["erased"]


def test_export_reports_unsearchable_records_without_quoting_other_records(site: Site) -> None:
    site.client.post({"user": "mara"}, stream="mixed")
    site.client.post({"diagnosis": "flu"}, stream="mixed")
    encryption = Encryption([Fernet.generate_key()])
    with Client(site.cluster.master.address, token=TOKEN, encryption=encryption) as encrypting:
        encrypting.post({"user": "mara"}, stream="mixed")
    notes: list[str] = []
    lines = site.client.evidence(
        query="user:mara OR diagnosys:*", stream="mixed", explained=lambda explanation: notes.extend(explanation.notes)
    )
    file = "".join(lines)
    assert hint_codes(site, file) == ["unknown_field", "unsearchable"]
    assert "diagnosis" in str(notes)
    assert "diagnosis" not in file


async def test_export_hints_cover_only_readable_streams(site: Site) -> None:
    start = site.client.post("visible", stream="other.exported").offset
    site.client.post("visible", stream="unreadable")
    site.erase("unreadable")
    downloaded = await download(site, f"q=visible&from={start}", token=site.other_token)
    for file in (downloaded, "".join(site.other.evidence(start, query="visible"))):
        assert hint_codes(site, file) == ["stream_limit"]
        assert "other.*" not in file


async def test_output_marks_erased_records(site: Site, cli: CommandLine) -> None:
    assert cli.succeeds("list", "--id=first:1").out.endswith("\t(erased)\n")
    assert '"(erased)"' in cli.succeeds("list", "--id=first:1", "--output=csv").out
    assert "some records were erased" in cli.run("list", "--id=first:1", "--fields=user").err
    async with site.gateway.client() as http:
        page = await http.get("/v1/records?stream=first")
    assert [record["erased"] for record in page.json["records"]] == [True, False]


@pytest.mark.parametrize(
    ("options", "total", "has_hint"),
    [
        ({"q": "secret"}, 0, True),
        ({"q": "user:anna"}, 0, True),
        ({"q": "@header.user:anna"}, 0, True),
        ({"q": "@event_time:<2000-01-01"}, 0, True),
        ({"header": "user=anna"}, 0, True),
        ({"q": "@erased:true"}, 1, False),
        ({"q": "@erased:false"}, 1, False),
        ({"q": "public", "id": "first:2"}, 1, False),
    ],
)
async def test_query_on_content_gets_a_hint(site: Site, options: dict[str, str], total: int, has_hint: bool) -> None:
    async with site.gateway.client() as http:
        page = (await http.get("/v1/records", params={"stream": "first", **options})).json
    assert len(page["records"]) == total
    assert ("erased" in [hint["code"] for hint in page["explanation"]["hints"]]) == has_hint


def test_hint_covers_only_readable_streams(site: Site) -> None:
    start = site.client.post("secret", stream="hidden").offset
    site.erase("hidden")
    for client, has_hint in ((site.client, True), (site.other, False)):
        hints = client.count(query="secret", from_offset=start, all_notes=True).explanation.hints
        assert any("erased" in hint.code for hint in hints) == has_hint
