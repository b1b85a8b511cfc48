"""Test that floods and unfinished requests cause no failed post or election."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.support import rawhttp2
from tests.support.attacked_cluster import MEMORY_MIB, SOURCES, attacked_cluster
from tests.support.hostile_clients import EMPTY_MESSAGE, LOG, Http2
from tests.support.nodes import PATIENT

ATTACK_S = 6.0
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
        log_file = site.cluster.node(node).log_file

        def has_reached_limit() -> bool:
            return not limit or f"event=limit_reached reason={limit}" in log_file.read_text()

        outcome = await site.attack(name, seconds=ATTACK_S, until=has_reached_limit, node=node, sources=SOURCES[:1])
    assert (outcome.failures, outcome.elections) == ([], 0)
    assert outcome.peak_mib < MEMORY_MIB
    assert has_reached_limit()


@SLOW
@pytest.mark.parametrize("name", ["idle-http", "http-flood", "gzip-bomb"])
async def test_attack_on_the_gateway_causes_no_failed_post(name: str, tmp_path: Path) -> None:
    with attacked_cluster(tmp_path) as site:
        outcome = await site.attack(name, seconds=ATTACK_S)
    assert (outcome.failures, outcome.elections) == ([], 0)


@SLOW
async def test_burst_of_idle_connections_causes_no_failed_post(tmp_path: Path) -> None:
    with attacked_cluster(tmp_path) as site:
        outcome = await site.attack("idle-grpc", seconds=ATTACK_S)
        assert "event=limit_reached reason=sockets" in site.cluster.master.log_file.read_text()
    assert (outcome.failures, outcome.elections) == ([], 0)


@SLOW
async def test_clients_at_a_flooding_address_can_still_connect(tmp_path: Path) -> None:
    with attacked_cluster(tmp_path) as site:
        outcome = await site.attack("anonymous-flood", seconds=ATTACK_S, sources=["127.0.0.1"])
    assert (outcome.failures, outcome.elections) == ([], 0)


def test_proxy_loses_only_the_streams_of_the_principal_that_exhausts_memory(tmp_path: Path) -> None:
    with attacked_cluster(tmp_path, **PATIENT) as site, closing(Http2(site.target("node-3", "", SOURCES[0]))) as proxy:
        tail = proxy.new_stream()
        proxy.send(rawhttp2.call_frames(tail, f"{LOG}/Tail", token=site.tokens["reader"], body=EMPTY_MESSAGE, end=True))
        for _ in range(60):
            proxy.start_message(f"{LOG}/PostStream", site.tokens["writer"], waits_for_handler=True)
        assert proxy.ended
        assert tail not in proxy.ended
