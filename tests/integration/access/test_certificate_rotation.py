"""Tests for certificate and CA rotation under load. No post may fail, and only the new certificates remain valid."""

from __future__ import annotations

import asyncio
import re
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from replicad.client import AsyncClient
from replicad.dev import DevCluster, DevNode
from replicad.errors import ReplicadError
from replicad.security.pki import CA_DAYS, MAX_DAYS, Authority, StoredCertificate
from tests.support.certificates import TlsIdentity, certificate_at, identity_of, issue_client, new_ca, now, rpc_status
from tests.support.daemon import Daemon
from tests.support.nodes import TOKEN, log_lines, running_cluster
from tests.support.waiting import PACE_S, PATIENCE_S, eventually

POLL = {"tls": {"poll": "100ms"}}
PATIENT = {"timeouts": {"failover": "10s"}}  # renewed connections could cause an election, a slow machine cannot
CALLERS = 2


@dataclass
class Load:
    """Continuous posts. ``failed`` has their errors."""

    posted: int = 0
    failed: list[ReplicadError] = field(default_factory=list)

    async def go_on(self, client: AsyncClient) -> None:
        while True:
            try:
                await client.post(b"x" * 100, write_concern="majority", timeout_s=PATIENCE_S)
                self.posted += 1
            except ReplicadError as exc:
                self.failed.append(exc)
            await asyncio.sleep(PACE_S)

    async def goes_on(self) -> None:
        """Return when some more posts are confirmed: whatever was changed, they get through."""
        target = self.posted + 10 * CALLERS

        async def enough() -> bool:
            return self.posted >= target

        await eventually(enough, what=f"posts go on; {self.failed[-1:]}")


@asynccontextmanager
async def under_load(cluster: DevCluster, certificate: TlsIdentity) -> AsyncIterator[Load]:
    """Callers by token and callers by certificate, all the time."""
    load, bundle = Load(), str(certificate.ca)
    first = [node.address for node in cluster.nodes]
    second = [node.mutual_address for node in cluster.nodes]
    async with (
        AsyncClient(first, token=TOKEN, ca=bundle, certificate="", key="", timeout_s=PATIENCE_S) as by_token,
        AsyncClient(
            second, token=TOKEN, ca=bundle, certificate=str(certificate.certificate), key=str(certificate.key)
        ) as by_certificate,
    ):
        tasks = [asyncio.create_task(load.go_on(each)) for each in (by_token, by_certificate) for _ in range(CALLERS)]
        try:
            await load.goes_on()
            yield load
            await load.goes_on()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


def event_lines(node: DevNode, event: str, *, peer: str = "") -> list[str]:
    """Return the log lines of an event, optionally only those about ``peer``."""
    lines = [line for line in log_lines(node) if f" event={event} " in line]
    return [line for line in lines if not peer or f" peer={peer} " in line]


async def all_have(cluster: DevCluster, entries: list[StoredCertificate]) -> None:
    """Wait until each node presents its new certificate."""
    wanted = {entry.name: entry.certificate for entry in entries}

    async def shown() -> bool:
        return all([await certificate_at(node.address) == wanted[node.name] for node in cluster.nodes])

    await eventually(shown, what="every node shows its new certificate")


async def all_have_cas(cluster: DevCluster, cas: int) -> None:
    """Wait until each node's bundle has so many CAs."""

    async def taken() -> bool:
        last = [
            [line for line in log_lines(node) if " event=certificate_reloaded " in line][-1:] for node in cluster.nodes
        ]
        return all(lines and re.search(rf"{cas} CAs? in the bundle", lines[0]) for lines in last)

    await eventually(taken, what=f"every node has {cas} CAs")


def last_status(daemon: Daemon) -> str:
    return [value for name, value in daemon.notifications if name == "STATUS"][-1]


def renew_all(ca: Authority) -> list[StoredCertificate]:
    return [ca.renew(entry, days=MAX_DAYS, now=now()) for entry in ca.entries() if entry.kind != "ca"]


@pytest.mark.slow
async def test_certificates_and_then_the_ca_are_replaced_under_load_and_no_post_fails(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", tls=True, settings=POLL | PATIENT) as cluster:
        ca = Authority.open(cluster.layout.pki)
        client = issue_client(ca, "loader")
        async with under_load(cluster, client) as load:
            await all_have(cluster, renew_all(ca))
            await load.goes_on()
            for node in cluster.nodes[1:]:  # and links that are made anew use what is new, in both directions
                await asyncio.to_thread(cluster.restart, node.name)
            await load.goes_on()

            kept = tmp_path / "kept"
            shutil.copytree(ca.directory, kept)
            old = identity_of(Authority.open(kept), "loader")
            ca.add_ca(days=CA_DAYS, now=now(), force=False)
            await all_have_cas(cluster, 2)
            await load.goes_on()
            await all_have(cluster, renew_all(ca))
            await load.goes_on()
            mutual = cluster.master.mutual_address
            assert await rpc_status(mutual, TlsIdentity(client.ca, old.certificate, old.key), token=TOKEN) == "OK", (
                "an overlap"
            )

            links = {
                node.name: len(event_lines(cluster.master, "worker_replicating", peer=node.name))
                for node in cluster.nodes[1:]
            }
            ca.drop_old_cas(force=False)
            await all_have_cas(cluster, 1)
            await load.goes_on()

            async def redialled() -> bool:
                return all(
                    len(event_lines(cluster.master, "worker_replicating", peer=name)) > before
                    for name, before in links.items()
                )

            await eventually(redialled, what="both links were made anew")
            assert any("was removed; " in line for line in event_lines(cluster.master, "peer_lost"))
            await load.goes_on()
        assert not load.failed, load.failed[:3]
        said = await rpc_status(mutual, TlsIdentity(client.ca, old.certificate, old.key), token=TOKEN)
        assert said.startswith("UNAVAILABLE: "), "of the CA that has gone"
        assert "certificate verify failed" in (await rpc_status(mutual, old, token=TOKEN)).lower().replace("_", " ")
        assert await rpc_status(mutual, identity_of(ca, "loader"), token=TOKEN) == "OK"


async def test_the_old_certificate_stays_in_use_while_the_new_files_are_incomplete(
    tmp_path: Path,
) -> None:
    every_line = {"tuning": {"log_burst": 10_000}}  # each poll repeats the error
    with running_cluster(tmp_path / "cluster", tls=True, settings={**POLL, **PATIENT, **every_line}) as cluster:
        ca, node = Authority.open(cluster.layout.pki), cluster.master
        client, files = issue_client(ca, "loader"), identity_of(ca, node.name)
        assert files.certificate
        assert files.key
        before = await certificate_at(node.address)
        copy = tmp_path / "copy"
        shutil.copytree(ca.directory, copy)
        entry = renew_all(Authority.open(copy))
        renewed = next(each.certificate for each in entry if each.name == node.name)
        new = identity_of(Authority.open(copy), node.name)
        assert new.certificate
        assert new.key
        async with under_load(cluster, client) as load:
            assert not event_lines(node, "certificate_refused")
            steps: list[tuple[Path, bytes, str]] = [
                (files.key, new.key.read_bytes(), "tls.key: .* does not match the certificate"),
                (files.certificate, new.certificate.read_bytes()[:300], "tls.certificate: .* corrupt or incomplete"),
                (files.certificate, b"", "tls.certificate: .*: file contains no PEM certificate"),
            ]
            for path, content, fault in steps:
                path.write_bytes(content)

                async def refused(fault: str = fault) -> bool:
                    return any(re.search(fault, line) for line in event_lines(node, "certificate_refused"))

                await eventually(refused, what=fault)
                assert await certificate_at(node.address) == before
                await load.goes_on()
            files.certificate.write_bytes(new.certificate.read_bytes())

            async def taken() -> bool:
                return await certificate_at(node.address) == renewed

            await eventually(taken, what="the new certificate")
        assert not load.failed, load.failed[:3]


async def test_reload_reads_the_files_immediately_and_accepts_new_paths(tmp_path: Path) -> None:
    with running_cluster(
        tmp_path / "cluster", nodes=1, tls=True, start=(), settings={"tls": {"poll": "1h"}}
    ) as cluster:
        ca, node = Authority.open(cluster.layout.pki), cluster.master
        with Daemon(node.config_file, env={"AUTH_TOKEN": TOKEN}) as daemon:
            await asyncio.to_thread(daemon.wait_ready)
            renewed = ca.renew(ca.entries()[1], days=MAX_DAYS, now=now())
            await asyncio.to_thread(daemon.reload)
            assert await certificate_at(node.address) == renewed.certificate

            moved = tmp_path / "moved.crt"
            moved.write_bytes(b"not one")
            text = node.config_file.read_text().replace("../pki/node-1.crt", str(moved))
            node.config_file.write_text(text)
            await asyncio.to_thread(daemon.reload)
            assert "tls.certificate: " in daemon.log
            assert "keeping the previous certificate" in daemon.log
            assert "certificate rejected: tls.certificate: " in last_status(daemon)
            shutil.copy(ca.directory / "node-1.crt", moved)
            await asyncio.to_thread(daemon.reload)
            assert await certificate_at(node.address) == renewed.certificate
            assert "certificate" not in last_status(daemon)
            await asyncio.to_thread(daemon.terminate)


async def test_a_client_uses_a_renewed_certificate_on_its_next_connection(tmp_path: Path) -> None:
    """No node trusts the client's first certificate. After its files are replaced, the same client connects."""
    with running_cluster(tmp_path / "cluster", nodes=1, tls=True) as cluster:
        ca, mine = Authority.open(cluster.layout.pki), tmp_path / "mine"
        mine.mkdir()
        strange = issue_client(new_ca(tmp_path / "other"), "billing")
        good = issue_client(ca, "billing")

        def put(shown: TlsIdentity) -> None:
            for name, path in (("key", shown.key), ("crt", shown.certificate), ("ca", good.ca)):
                assert path
                draft = mine / ".draft"
                draft.write_bytes(path.read_bytes())
                draft.chmod(0o600)
                draft.replace(mine / name)

        put(strange)
        async with AsyncClient(
            cluster.master.mutual_address,
            token=TOKEN,
            timeout_s=PATIENCE_S,
            ca=str(mine / "ca"),
            certificate=str(mine / "crt"),
            key=str(mine / "key"),
        ) as client:
            post = asyncio.create_task(client.post("as soon as I may"))
            assert (await rpc_status(cluster.master.mutual_address, strange, token=TOKEN)).startswith("UNAVAILABLE: ")
            assert not post.done()
            put(good)
            assert (await post).offset == 1
