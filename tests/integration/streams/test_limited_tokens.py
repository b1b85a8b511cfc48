"""Tests for how nodes enforce stream-limited tokens: IDs in other streams, limit changes, consumers and retention."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Mapping
from pathlib import Path

import pytest
import yaml

from replicad.client import AsyncClient, Forbidden, NotFound
from replicad.dev import DevCluster
from replicad.security.roles import hash_of, new_token
from replicad.v1 import log_pb2 as pb
from tests.support.commandline import CommandLine
from tests.support.nodes import PATIENT, TOKEN, edit_config, reload
from tests.support.public_log import PublicLog, failure
from tests.support.rawlog import RawLog, new_id
from tests.support.waiting import PATIENCE_S, eventually

ANNA = new_token()


def limit_anna(directory: Path, *streams: str) -> Path:
    """Write the tokens file, and return its path."""
    entry = {"name": "anna", "roles": ["reader", "writer"], "hash": hash_of(ANNA), "streams": list(streams)}
    file = directory / "tokens.yaml"
    file.touch(mode=0o600)
    file.write_text(yaml.safe_dump({"principals": [entry]}))
    return file


@pytest.fixture
def settings(tmp_path: Path) -> Mapping[str, object]:
    return {**PATIENT, "tokens_file": str(limit_anna(tmp_path, "billing"))}


@pytest.fixture
async def admin(cluster: DevCluster) -> AsyncIterator[AsyncClient]:
    async with AsyncClient([cluster.master.address], token=TOKEN, timeout_s=PATIENCE_S) as client:
        yield client
        for consumer in await client.list_consumers():
            await client.remove_consumer(consumer.name)


@pytest.fixture
async def anna(cluster: DevCluster) -> AsyncIterator[AsyncClient]:
    async with AsyncClient([cluster.master.address], token=ANNA, timeout_s=PATIENCE_S) as client:
        yield client


async def test_only_the_foreign_messages_of_a_frame_fail(cluster: DevCluster, admin: AsyncClient) -> None:
    starts = ["hr:", "billing:", "", "hr:", "billing:", "billing:", "billing:", "billing2:", "billing:"]
    ids = [start + new_id() for start in starts]
    await admin.post("taken", id=ids[3])
    await admin.post("taken", id=ids[6])
    messages = [pb.Message(id=each, payload=each.encode(), headers={"id": each}) for each in ids]
    async with RawLog(cluster.nodes[1].address, token=ANNA) as worker:
        call = PublicLog(worker).call("PostStream")
        await call.write(pb.PostStreamRequest(messages=messages))
        results = (await call.read()).results

    refused = "FORBIDDEN"
    assert [result.error.name for result in results] == [
        refused,
        "",
        refused,
        refused,
        "",
        "",
        "ID_CONFLICT",
        refused,
        "",
    ]
    assert results[0] == results[3], "an id that exists gets the same answer as a new one"
    stored = admin.list(results[1].posted.offset, level="linearizable")
    assert [(record.offset, record.id, record.text, record.headers["id"]) async for record in stored] == [
        (results[index].posted.offset, ids[index], ids[index], ids[index]) for index in (1, 4, 5, 8)
    ]


async def test_open_calls_end_when_the_streams_change(cluster: DevCluster, anna: AsyncClient, tmp_path: Path) -> None:
    posted = await anna.post("before", id=f"billing:{new_id()}")
    async with RawLog(cluster.master.address, token=ANNA) as master:
        tail = PublicLog(master).call("Tail", from_offset=posted.offset)
        await tail.read()
        limit_anna(tmp_path, "hr")
        await reload(cluster, *cluster.running())

        async def read_to_the_end() -> None:
            while await tail.read():
                pass

        status, detail = await failure(read_to_the_end())
    assert (status, detail.message) == (
        "UNAVAILABLE",
        "the stream permissions of anna have changed since the request started; retry the request",
    )
    with pytest.raises(Forbidden, match="limited to the stream hr"):
        await anna.post("after", id=f"billing:{new_id()}")
    await anna.post("after", id=f"hr:{new_id()}")


async def test_a_limited_token_sees_only_its_consumers(admin: AsyncClient, anna: AsyncClient) -> None:
    own = await admin.add_consumer("invoices", "end", owner="anna")
    other = await admin.add_consumer("layoffs", "end")
    assert [consumer.name for consumer in await anna.list_consumers()] == [own.name]
    assert [consumer.name for consumer in (await anna.status()).consumers] == [own.name]
    with pytest.raises(NotFound, match="anna does not own a consumer named layoffs"):
        await anna.commit_consumer(other.name, other.position, version=other.version)
    assert len((await admin.status()).consumers) == 2


async def test_status_hides_the_memory_limit_from_a_limited_token(admin: AsyncClient, anna: AsyncClient) -> None:
    assert (await admin.status()).id_filter_capacity > 0
    assert (await anna.status()).id_filter_capacity == 0


async def test_retention_does_not_follow_a_limited_consumer(
    cluster: DevCluster, admin: AsyncClient, anna: AsyncClient, tmp_path: Path
) -> None:
    name = f"c-{secrets.token_hex(4)}"
    added = await admin.add_consumer(name, "end", owner="anna", plain=True)
    end = (await admin.post("salary", id=f"hr:{new_id()}")).offset + 1
    async with RawLog(cluster.master.address, token=ANNA) as master:
        report = pb.ArchiveReport(released=end)
        call = PublicLog(master).call("CommitConsumer", name=name, position=end, version=added.version, archive=report)
        _, detail = await failure(call)
    assert detail.variant == "LIMITED"
    committed = await anna.commit_consumer(name, end, version=added.version)
    assert committed.limited

    for node in cluster.nodes:
        edit_config(node, retention={"keep": "400d", "wait_for": [name]})
    await reload(cluster, *cluster.running())
    with pytest.raises(Forbidden, match="used for archiving or retention"):
        await anna.commit_consumer(name, end + 1, version=committed.version)
    cli = CommandLine(cluster.client_env(), cwd=tmp_path)

    async def warns() -> bool:
        status = await asyncio.to_thread(cli.succeeds, "status")
        return f"the consumer {name} has read only some streams" in status.out

    await eventually(warns, what="the status warns")
    assert (await admin.reset_consumer(name, owner="")).limited
    assert not (await admin.reset_consumer(name, "start")).limited
