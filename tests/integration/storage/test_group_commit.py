"""Test that concurrent unary posts share batches and ID lookups, but keep their own results."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from pathlib import Path
from random import Random
from typing import Any

import pytest

from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.v1 import log_pb2 as pb
from replicad.wire.v1 import log_pb2 as internal
from tests.support.gateway import add_token, set_streams
from tests.support.nodes import PATIENT, TOKEN, running_cluster
from tests.support.public_log import PublicLog, error_summary
from tests.support.rawlog import RawLog
from tests.support.scraping import PATIENT_PORT, get, samples_in
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    return {**PATIENT, "tuning": {"waiting_posts": 400}}


@pytest.fixture
async def log(cluster: DevCluster, logs: dict[str, RawLog]) -> PublicLog:
    """The master of a log in which every ID requires a lookup, and old-0 to old-9 are only on disk."""
    log = PublicLog(logs["node-1"])
    ids = ["~~", *(f"old-{number}" for number in range(10))]
    results = [await log.post(id=message_id, payload=b"a") for message_id in ids]
    if not results[0].duplicate:
        await asyncio.to_thread(cluster.stop)
        await asyncio.to_thread(cluster.start)
    return log


async def test_concurrent_posts_share_batches(log: PublicLog, logs: dict[str, RawLog]) -> None:
    results = await asyncio.gather(*(log.post() for _ in range(200)))
    request = internal.StoredRequest(from_offset=min(result.offset for result in results)).SerializeToString()
    method: Any = logs["node-1"].channel.unary_unary("/replicad.wire.v1.Log/Batches")
    stored = internal.StoredResponse.FromString(await method(request, metadata=log.metadata))
    assert 0 < len(stored.batches) < 50


async def test_racing_duplicates_and_conflicts_store_each_id_once(log: PublicLog) -> None:
    ids = [f"{age}-{number}" for age in ("old", "new", "newer") for number in range(10)]
    posts = [(message_id, payload) for message_id in ids for payload in (b"a", b"a", b"b")]
    Random(1).shuffle(posts)
    calls = [log.post(id=message_id, payload=payload) for message_id, payload in posts]
    results = await asyncio.gather(*calls, return_exceptions=True)
    records = [record for page in await log.pages(0) for record in page.records if record.id in ids]
    assert sorted(record.id for record in records) == sorted(ids)

    stored = {(record.id, record.payload): record.offset for record in records}
    for post, call in zip(posts, calls, strict=True):
        if post in stored:
            assert (await call).offset == stored[post]
        else:
            assert (await call.code()).name == "ALREADY_EXISTS"
    assert sum(isinstance(result, pb.PostResponse) and not result.duplicate for result in results) == 20


async def test_bad_posts_do_not_affect_their_neighbors(log: PublicLog, cluster: DevCluster) -> None:
    faults: dict[str, dict[str, object]] = {
        "BAD_REQUEST": {"id": ""},
        "ID_CONFLICT": {"id": "old-0", "payload": b"b"},
        "SIZE_MISMATCH": {"expected_size": 1},
        "WRITE_CONCERN_TIMEOUT": {"write_concern": "all", "timeout_ms": 3000},
    }
    await asyncio.to_thread(cluster.stop, "node-3")
    good = [log.post() for _ in range(30)]
    bad = {name: log.post(**fields) for name, fields in faults.items()}
    abandoned = log.post(write_concern="all")
    good += [log.post() for _ in range(30)]
    await good[0]
    abandoned.cancel()

    results = await asyncio.gather(*good)
    assert len({result.offset for result in results}) == len(good)
    assert {(result.nodes, result.duplicate) for result in results} == {(2, False)}
    for name, call in bad.items():
        assert name in await error_summary(call)
    await asyncio.to_thread(cluster.start, "node-3")


async def test_canceled_posts_count_neither_as_pending_nor_as_a_flood(
    log: PublicLog, logs: dict[str, RawLog], cluster: DevCluster
) -> None:
    await asyncio.to_thread(cluster.stop, "node-3")
    size = (await log.post()).offset + 1

    async def are_stored() -> bool:
        return bool((await logs["node-1"].status()).size >= size)

    for _ in range(20):  # together, they exceed waiting_posts and the burst of a flood
        calls = [log.post(write_concern="all", timeout_ms=3_600_000) for _ in range(280)]
        size += len(calls)
        await eventually(are_stored, what="the posts are admitted")
        assert all(call.cancel() for call in calls)
    assert "reason=flood" not in cluster.master.log_file.read_text()
    await asyncio.to_thread(cluster.start, "node-3")


@pytest.mark.slow
async def test_a_waiting_post_does_not_keep_its_canceled_neighbors_in_memory(tmp_path: Path) -> None:
    with running_cluster(tmp_path, settings=PATIENT) as cluster:
        async with RawLog(cluster.master.address, token=TOKEN) as raw:
            log = PublicLog(raw)
            size = (await log.post(write_concern="all")).offset + 1
            await asyncio.to_thread(cluster.stop, "node-3")

            async def are_committed() -> bool:
                return bool((await raw.status()).commit_size >= size)

            before_bytes = (await raw.status()).rss_bytes
            survivors = []
            for _ in range(30):
                calls = [log.post(payload=bytes(15_000), write_concern="all", timeout_ms=600_000) for _ in range(200)]
                size += len(calls)
                await eventually(are_committed, what="the posts are committed")
                survivors += calls[10::20]
                for call in set(calls).difference(survivors):
                    call.cancel()
            assert (await raw.status()).rss_bytes - before_bytes < 120 << 20


async def test_each_post_keeps_its_author_headers_and_stream_rights_and_is_counted_once(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    authors = {"shop": "app", "hr": "app", "web": "other"}  # by stream
    tokens = {stream: add_token(file, author, Role.WRITER, Role.READER) for stream, author in authors.items()}
    for stream, token in tokens.items():
        set_streams(file, token, stream)
    settings = {"tokens_file": str(file), "tuning": PATIENT_PORT}
    with running_cluster(tmp_path / "cluster", nodes=1, metrics=True, settings=settings) as cluster:

        async def post_all(stream: str) -> None:
            headers = {f"{stream}:{number}": {"n": str(number)} if number % 2 else {} for number in range(40)}
            async with RawLog(cluster.master.address, token=tokens[stream]) as raw:
                log = PublicLog(raw)
                for is_retry in (False, True):
                    denied = [log.post(id=f"{other}:0") for other in tokens if other != stream]
                    results = await asyncio.gather(*(log.post(id=key, headers=value) for key, value in headers.items()))
                    assert {result.duplicate for result in results} == {is_retry}
                    for call in denied:
                        assert "FORBIDDEN" in await error_summary(call)
                records = [record for page in await log.pages(0) for record in page.records]
            assert {record.id: dict(record.headers) for record in records} == headers
            assert {record.author for record in records} == {authors[stream]}

        await asyncio.gather(*map(post_all, tokens))
        samples = samples_in(get(cluster.master.metrics_address, "/metrics")[1])
    assert sum(count for name, count in samples.items() if name.startswith("posts_total")) == 3 * 2 * 42
