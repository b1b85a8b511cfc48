"""Test that floods and unfinished requests cause no failed post or election, and that honest bursts are not floods."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing
from pathlib import Path

import pytest
import yaml
from grpc import aio

from replicad.net.listening import raise_file_limit
from replicad.security.roles import hash_of, new_token
from replicad.wire import rpcs
from tests.support import rawhttp2
from tests.support.attacked_cluster import SOURCES, AttackedCluster, attacked_cluster, peak_mib, stock_post
from tests.support.hostile_clients import EMPTY_MESSAGE, LOG, Http2
from tests.support.nodes import PATIENT, reload

ATTACK_S = 6.0
MEMORY_MIB = 600  # the unit's limit is 1024 on a 2 GiB host
SLOW = pytest.mark.slow


@pytest.mark.parametrize(
    ("name", "node", "limit"),
    [
        ("unfinished-streams", "node-1", "memory"),
        ("anonymous-flood", "node-1", "flood"),
        pytest.param("unfinished-streams", "node-2", "memory", marks=SLOW),
        pytest.param("unfinished-posts", "node-1", "memory", marks=SLOW),
        pytest.param("unfinished-reads", "node-1", "memory", marks=SLOW),
        pytest.param("unfinished-health-checks", "node-1", "memory", marks=SLOW),
        pytest.param("unfinished-anonymous", "node-1", "", marks=SLOW),
        pytest.param("reader-flood", "node-1", "", marks=SLOW),
        pytest.param("abandoned-flood", "node-1", "", marks=SLOW),
        pytest.param("canceled-posts", "node-1", "", marks=SLOW),
        pytest.param("writer-flood", "node-2", "", marks=SLOW),
        pytest.param("unknown-method-flood", "node-1", "flood", marks=SLOW),
    ],
)
async def test_attack_causes_no_failed_post_or_election(name: str, node: str, limit: str, tmp_path: Path) -> None:
    with attacked_cluster(tmp_path) as site:
        # An attacker that is slow or stalls may stay below the limit. Try again, provided that the node was unharmed.
        for seconds in (ATTACK_S, 2 * ATTACK_S, 4 * ATTACK_S):
            outcome = await site.attack(name, seconds=seconds, node=node, sources=SOURCES[:1])
            assert (outcome.failures, outcome.elections) == ([], 0)
            assert outcome.peak_mib < MEMORY_MIB
            if not limit or f"event=limit_reached reason={limit}" in site.cluster.node(node).log_file.read_text():
                return
        pytest.fail(f"the attack has not reached the {limit} limit")


@SLOW
@pytest.mark.parametrize("name", ["idle-http", "http-flood", "gzip-bomb"])
async def test_attack_on_the_gateway_causes_no_failed_post(name: str, tmp_path: Path) -> None:
    with attacked_cluster(tmp_path) as site:
        outcome = await site.attack(name, seconds=ATTACK_S)
    assert (outcome.failures, outcome.elections) == ([], 0)


@SLOW
async def test_clients_at_a_flooding_address_can_still_connect(tmp_path: Path) -> None:
    with attacked_cluster(tmp_path) as site:
        outcome = await site.attack("anonymous-flood", seconds=ATTACK_S, sources=["127.0.0.1"])
    assert (outcome.failures, outcome.elections) == ([], 0)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AttackedCluster]:
    raise_file_limit()
    with attacked_cluster(tmp_path_factory.mktemp("site"), **PATIENT) as running:
        yield running


async def test_burst_of_health_checks_succeeds(site: AttackedCluster) -> None:
    async with site.stock_client("node-1", "honest") as log:
        check: aio.UnaryUnaryMultiCallable[bytes, bytes] = log.channel.unary_unary(rpcs.HEALTH_CHECK.path)
        assert set(await asyncio.gather(*(check(b"") for _ in range(320)))) == {b"\x08\x01"}


@SLOW
async def test_a_thousand_senders_behind_one_address_connect_at_once(site: AttackedCluster) -> None:
    senders = {f"web-{number}": new_token() for number in range(1000)}
    file = site.cluster.layout.directory.with_name("tokens.yaml")
    entries = yaml.safe_load(file.read_text())["principals"]
    entries += [{"name": name, "roles": ["writer"], "hash": hash_of(token)} for name, token in senders.items()]
    file.write_text(yaml.safe_dump({"principals": entries}))
    await reload(site.cluster, *site.cluster.running())
    site.tokens |= senders
    async with AsyncExitStack() as stack:
        logs = [await stack.enter_async_context(site.stock_client("node-1", name)) for name in senders]
        results = await asyncio.gather(*(stock_post(log, b"back") for log in logs), return_exceptions=True)
    assert set(results) == {None}
    await asyncio.gather(*map(site.post_to_gateway, senders))


@SLOW
async def test_hundreds_of_large_posts_wait_instead_of_failing(site: AttackedCluster) -> None:
    async with site.stock_client("node-2", "honest") as log:
        await asyncio.gather(*(stock_post(log, bytes(1 << 20)) for _ in range(400)))
    assert max(map(peak_mib, site.cluster.running().values())) < MEMORY_MIB


def test_proxy_loses_only_the_streams_of_the_principal_that_exhausts_memory(site: AttackedCluster) -> None:
    with closing(Http2(site.target("node-3", "", SOURCES[0]))) as proxy:
        tail = proxy.new_stream()
        proxy.send(rawhttp2.call_frames(tail, f"{LOG}/Tail", token=site.tokens["reader"], body=EMPTY_MESSAGE, end=True))
        for _ in range(60):
            proxy.start_message(f"{LOG}/PostStream", site.tokens["writer"], waits_for_handler=True)
        assert proxy.ended
        assert tail not in proxy.ended
