"""Test signed tokens against real nodes and a gateway. tests/unit/security covers the rules for their claims."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

import grpc
import pytest
import yaml

from replicad.client import AsyncClient, BadRequest, Forbidden, Unauthorized, Unavailable
from replicad.dev import DevCluster
from replicad.files import checksummed_json, replace_with_checksummed_json
from replicad.security.roles import TOKEN_TOO_LONG
from replicad.security.signed_tokens import NO_KEYS, SKEW_S
from replicad.server.services.issuer_keys import FILE_NAME, KEY_LIFETIME_S, WARN_AFTER_S
from replicad.wire import rpcs
from tests.support.commandline import CommandLine
from tests.support.gateway import Gateway, running_gateway
from tests.support.nodes import PATIENT, TOKEN, log_lines, reload, running_cluster
from tests.support.signed_tokens import AUDIENCE, KeyServer, SigningIssuer, running_key_server
from tests.support.waiting import PATIENCE_S, eventually

PORTAL = SigningIssuer("portal")
STAFF = SigningIssuer("staff", kid="first")


def tenant(name: str, *, by: SigningIssuer = PORTAL, **claims: Any) -> str:
    return by.token(name, streams=[f"tenant.{name}"], **claims)


@dataclass
class Site:
    cluster: DevCluster
    tokens_file: Path

    def write(self, *entries: object) -> None:
        self.tokens_file.write_text(yaml.safe_dump({"principals": list(entries)}))

    async def trust(self, *entries: object) -> None:
        self.write(*entries)
        await reload(self.cluster, *self.cluster.running())

    def client(self, token: str = TOKEN, *, timeout_s: float = PATIENCE_S) -> AsyncClient:
        addresses = [node.address for node in self.cluster.nodes]
        return AsyncClient(addresses, token=token, ca=self.cluster.layout.ca_file, timeout_s=timeout_s)

    async def accepts(self, token: str) -> bool:
        async with self.client(token) as client:
            try:
                return bool(await client.principal())
            except Unauthorized:
                return False

    async def assert_has_no_keys(self) -> None:
        """Check that the node responds with an error that makes clients try another node."""
        async with self.client(tenant("a", by=STAFF), timeout_s=3) as client:
            with pytest.raises(Unavailable, match=NO_KEYS):
                await client.principal()

    async def problem(self) -> str:
        async with self.client() as client:
            return "".join(each.text for each in (await client.status()).problems if each.reason == "issuer_keys_stale")


def running_site(directory: Path, *, nodes: int) -> Iterator[Site]:
    file = directory / "tokens.yaml"
    file.touch(mode=0o600)
    file.write_text("principals: []")
    tuning = {"audit_reads_s": 0.2}
    settings = {**PATIENT, "tokens_file": str(file), "audit": {"events": ["reads", "tokens"]}, "tuning": tuning}
    with running_cluster(directory / "cluster", nodes=nodes, tls=True, settings=settings) as cluster:
        yield Site(cluster, file)
    assert not any("eyJ" in line for node in cluster.nodes for line in log_lines(node)), "a token was logged"


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    yield from running_site(tmp_path_factory.mktemp("signed"), nodes=2)


@pytest.fixture
async def site(shared_site: Site) -> Site:
    await shared_site.trust(PORTAL.fields("tenant.*"), STAFF.fields(unrestricted_groups=["security"]))
    return shared_site


@pytest.fixture(scope="module")
def gateway(shared_site: Site) -> Iterator[Gateway]:
    env = shared_site.cluster.client_env() | {"REPLICAD_ADDRESS": shared_site.cluster.nodes[1].address}  # forwards
    with running_gateway(shared_site.tokens_file.parent, env) as running:
        yield running
    assert "eyJ" not in running.log_file.read_text()


@pytest.fixture
def own_site(tmp_path: Path) -> Iterator[Site]:
    yield from running_site(tmp_path, nodes=1)


@asynccontextmanager
async def provider_of(site: Site) -> AsyncIterator[KeyServer]:
    """Publish the key of STAFF, and make the node fetch it."""
    pki = site.cluster.layout.pki
    with running_key_server(pki / "node-1.crt", pki / "node-1.key") as server:
        server.publish(STAFF)
        await site.trust(STAFF.fields("tenant.*", jwks_url=server.url, ca_file=str(pki / "ca.crt")))
        saved = site.cluster.master.data_dir / FILE_NAME
        await eventually(lambda: asyncio.to_thread(saved.exists), what="the node has saved the keys")
        yield server


async def test_every_interface_reads_only_the_tenants_records(site: Site, gateway: Gateway) -> None:
    token = tenant("acme", email="anna@acme.example", groups=[str(uuid4()) for _ in range(250)])
    assert len(token) > 13_000
    async with site.client() as admin, site.client(token) as client, gateway.client() as http:
        own = await admin.post("paid", stream="tenant.acme")
        await admin.post("paid", stream="tenant.other")
        assert [record.id async for record in client.list(query="paid", level="linearizable")] == [own.id]
        assert await client.receipt(own.id)
        cli = CommandLine.of(site.cluster).with_env(AUTH_TOKEN=token)
        assert [record["id"] for record in cli.run("list", "--output", "json").objects] == [own.id]

        page = await http.get("/v1/records?level=linearizable", token=token)
        assert [record["id"] for record in page.json["records"]] == [own.id]
        assert (await http.get("/v1/count?stream=tenant.other", token=token)).status == 403
        assert (await http.get("/v1/count", token=token, headers={"Sec-Fetch-Site": "same-site"})).status == 403
        principal = (await http.get("/v1/principal", token=token)).json
        assert (principal["name"], principal["signed"], principal["display"]) == (
            "portal#acme",
            True,
            "anna@acme.example",
        )

        async def recorded(event: str) -> list[Any]:
            return [record.json() async for record in admin.list(headers={"replicad:event": event})]

        async def displays() -> set[str]:
            return {fields["display"] for fields in await recorded("read") if fields["by"] == "portal#acme"}

        assert await eventually(displays, what="the reads are recorded") == {"anna@acme.example"}
        added = [entry for fields in await recorded("tokens") for entry in fields.get("added", [])]
        assert {"name": "staff", "unrestricted_group": "security"} in added
        assert any(entry.get("jwt", {}).get("issuer") == PORTAL.url for entry in added)


async def test_a_signed_token_changes_nothing(site: Site) -> None:
    token = STAFF.token("anna", groups=["security"])
    credentials = grpc.ssl_channel_credentials((site.cluster.layout.pki / "ca.crt").read_bytes())
    async with grpc.aio.secure_channel(site.cluster.master.address, credentials) as channel:

        async def code_of(rpc: rpcs.Rpc[Any, Any]) -> grpc.StatusCode:
            method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(rpc.path)
            return await method(b"", metadata=(("authorization", f"Bearer {token}"),)).code()

        for rpc in (rpcs.POST, rpcs.COMMIT_CONSUMER, rpcs.ERASE, rpcs.REPORT_ARCHIVER, rpcs.SWITCHOVER):
            assert await code_of(rpc) == grpc.StatusCode.PERMISSION_DENIED, rpc.path
    async with site.client() as admin:
        for owner in ("staff", "staff#anna"):
            with pytest.raises((BadRequest, ValueError), match="owner"):
                await admin.add_consumer("siem", "end", owner=owner)


@pytest.mark.parametrize("cause", ["expiry", "denial", "key", "entry"])
async def test_running_reads_end(site: Site, cause: str) -> None:
    token = tenant("tail", exp=time.time() - SKEW_S + (3 if cause == "expiry" else 600))
    entries = {
        "denial": [PORTAL.fields("tenant.*", denied_subjects=["tail"])],
        "key": [SigningIssuer().fields("tenant.*")],
        "entry": [],
    }
    async with site.client() as admin, site.client(token) as client:
        posted = await admin.post("first", stream="tenant.tail")
        records = aiter(client.tail(posted.offset))
        assert (await anext(records)).id == posted.id
        if cause in entries:
            await site.trust(*entries[cause])
        with pytest.raises(Unauthorized):
            await asyncio.wait_for(anext(records), PATIENCE_S)


async def test_http_hides_the_nodes_from_a_tenant(own_site: Site, tmp_path: Path) -> None:
    await own_site.trust(PORTAL.fields("tenant.*"), STAFF.fields(unrestricted_groups=["security"]))
    address = own_site.cluster.master.address
    token = tenant("acme")
    with running_gateway(tmp_path, own_site.cluster.client_env()) as gateway:
        async with gateway.client() as http:
            assert address in str((await http.get("/v1/status", token=STAFF.token("anna", groups=["security"]))).json)
            responses = [await http.get("/v1/status", token=token)]
            own_site.cluster.stop(timeout_s=PATIENCE_S)
            responses += await asyncio.gather(
                *(http.get("/v1/status", token=each) for each in (token, tenant("new"), "junk"))
            )
    with running_gateway(tmp_path, own_site.cluster.client_env()) as restarted:
        async with restarted.client() as http:
            responses.append(await http.get("/v1/status", token="junk"))
    assert [response.status for response in responses] == [200, 503, 503, 503, 503]
    assert address.rpartition(":")[2] not in str([response.json for response in responses])


async def test_forged_and_expired_tokens_lock_out_nobody(site: Site, gateway: Gateway) -> None:
    forger = SigningIssuer()
    async with gateway.client() as http:
        assert (await http.get("/v1/principal", token=tenant("first"))).status == 200
        expired = await http.get("/v1/principal", token=tenant("late", exp=1000))
        assert (expired.status, expired.json["detail"]) == (401, "the token has expired")
        assert (await http.get("/v1/principal", token=tenant("lost", aud="wiki"))).status == 401
        tokens = [
            token
            for number in range(100)
            for token in (tenant("acme", by=forger), tenant("acme", exp=1000), tenant(f"{number}", aud="wiki"))
        ]
        flood = [asyncio.create_task(http.get("/v1/count", token=token)) for token in tokens]
        assert (await flood[4]).status == 401
        for token in (tenant("acme"), TOKEN):
            assert (await http.get("/v1/principal", token=token)).status == 200
        assert sum(request.done() for request in flood) < 50, "the valid tokens have waited behind the others"
        for request in flood:
            request.cancel()
    assert any("has the audience 'wiki'" in line for line in log_lines(site.cluster.nodes[1]))


async def test_an_issuer_without_keys_locks_out_no_other_issuer(site: Site, tmp_path: Path) -> None:
    await site.trust(PORTAL.fields("tenant.*"), STAFF.fields("tenant.*", jwks_url="https://127.0.0.1:9/keys"))
    tokens = [*(tenant(f"{number}", by=STAFF) for number in range(10)), tenant("acme")]
    # A new gateway knows no key, so all of these tokens start in one queue.
    with running_gateway(tmp_path, site.cluster.client_env()) as gateway:
        async with gateway.client() as http:
            *failed, accepted = await asyncio.gather(*(http.get("/v1/principal", token=token) for token in tokens))
            assert accepted.status == 200
            assert {(response.status, response.json["detail"]) for response in failed} == {(503, NO_KEYS)}

            await site.trust(STAFF.fields("tenant.*"))
            assert (await http.get("/v1/principal", token=tokens[0])).status == 200


async def test_an_oversized_token_is_rejected_with_the_reason(site: Site, gateway: Gateway) -> None:
    token = tenant("acme", groups=[str(uuid4()) for _ in range(320)])
    async with site.client(token) as client, gateway.client() as http:
        with pytest.raises(Unauthorized, match=TOKEN_TOO_LONG):
            await client.principal()
        response = await http.get("/v1/principal", token=token)
        assert (response.status, response.json["detail"]) == (401, TOKEN_TOO_LONG)
    async with site.client(tenant("acme", groups=["g" * 100_000])) as client:  # more than gRPC's metadata can hold
        for call in (client.count, partial(client.post, "event")):
            with pytest.raises(Unauthorized, match=TOKEN_TOO_LONG):
                await call()


async def test_a_post_is_rejected_before_its_body_can_hold_memory(site: Site, gateway: Gateway) -> None:
    head = f"POST /v1/messages HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {tenant('acme')}\r\nContent-Length: 999999"
    async with gateway.raw(f"{head}\r\n\r\n") as (reader, _):
        assert b" 403 " in await reader.readline()


async def test_the_gateway_limits_subjects_rather_than_tokens(site: Site, gateway: Gateway) -> None:
    async with gateway.client() as http, AsyncExitStack() as streams:
        for number in range(32):
            await streams.enter_async_context(http.stream(token=tenant("greedy", jti=number)))
        assert (await http.get("/v1/stream", token=tenant("greedy"))).status == 429
        for number in range(96):
            await streams.enter_async_context(http.stream(token=tenant(f"{number}")))
        assert (await http.get("/v1/stream", token=tenant("late"))).status == 429
        await streams.enter_async_context(http.stream())


async def test_key_rotation_needs_no_action(own_site: Site) -> None:
    async with provider_of(own_site) as provider:
        assert await own_site.accepts(tenant("a", by=STAFF))
        rotated = SigningIssuer("staff", kid="second")
        provider.publish(rotated)
        await eventually(lambda: own_site.accepts(tenant("a", by=rotated)), what="the new key is accepted")
        assert not await own_site.accepts(tenant("a", by=STAFF))
        for number in range(20):
            assert not await own_site.accepts(tenant("a", by=SigningIssuer("staff", kid=f"{number}")))
        assert provider.requests == 2

        config = str(own_site.cluster.master.config_file)
        assert (
            "the issuer staff publishes 1 key" in CommandLine.of(own_site.cluster).run("doctor", "--config", config).out
        )


async def test_saved_keys_outlast_an_outage_for_seven_days(own_site: Site) -> None:
    cluster = own_site.cluster
    saved = cluster.master.data_dir / FILE_NAME

    async def restart_with_keys_aged(age_s: float) -> str:
        cluster.stop(timeout_s=PATIENCE_S)
        [(url, (_, text))] = checksummed_json(saved).items()
        replace_with_checksummed_json(saved, {url: [time.time() - age_s, text]})
        cluster.start(timeout_s=PATIENCE_S)
        return await eventually(own_site.problem, what="the node warns")

    async with provider_of(own_site) as provider:
        provider.status = 302
        assert "old: HTTP status 302" in await restart_with_keys_aged(WARN_AFTER_S)
        assert await own_site.accepts(tenant("a", by=STAFF))
    assert "no keys of the issuer staff" in await restart_with_keys_aged(KEY_LIFETIME_S)
    await own_site.assert_has_no_keys()
    async with own_site.client() as admin:
        await admin.post("unaffected")


async def test_an_untrusted_server_provides_no_keys(own_site: Site) -> None:
    pki = own_site.cluster.layout.pki
    with running_key_server(pki / "node-1.crt", pki / "node-1.key") as server:
        server.publish(STAFF)
        await own_site.trust(STAFF.fields("tenant.*", jwks_url=server.url))
        assert "CERTIFICATE_VERIFY_FAILED" in await eventually(own_site.problem, what="the node warns")
        await own_site.assert_has_no_keys()


JOSE_PROGRAM = """
import { SignJWT, exportSPKI, generateKeyPair } from "jose";
for (const alg of ["RS256", "PS256", "ES256", "EdDSA", "Ed25519"]) {
  const { publicKey, privateKey } = await generateKeyPair(alg);
  const token = await new SignJWT({ streams: ["tenant.acme"] }).setProtectedHeader({ alg })
    .setIssuer(alg).setAudience(process.argv[1]).setSubject("acme").setExpirationTime("10m").sign(privateKey);
  console.log(JSON.stringify([alg, await exportSPKI(publicKey), token]));
}
"""


@pytest.mark.skipif(not shutil.which("npm"), reason="npm is not installed")
async def test_tokens_from_jose_work(site: Site, tmp_path: Path) -> None:
    install = ["npm", "install", "--prefix", str(tmp_path), "--no-audit", "--ignore-scripts", "jose@6"]
    await asyncio.to_thread(subprocess.run, install, check=True)
    command = ["node", "--experimental-global-webcrypto", "--input-type=module", "--eval", JOSE_PROGRAM, AUDIENCE]
    output = await asyncio.to_thread(subprocess.check_output, command, cwd=tmp_path)
    results = list(map(json.loads, output.splitlines()))
    await site.trust(
        *(SigningIssuer(alg.lower()).fields("tenant.*", issuer=alg, public_keys=[pem]) for alg, pem, _ in results)
    )
    assert [await site.accepts(token) for _, _, token in results] == [True] * 5
    async with site.client(results[0][2]) as client:
        with pytest.raises(Forbidden):
            await client.post("read only", stream="tenant.acme")
