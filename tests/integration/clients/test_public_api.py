"""Tests for the public replicad.v1.Log service over TLS, on both the master and a worker."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from grpc import aio

from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.security import tokens_file
from replicad.security.pki import Authority
from replicad.security.roles import hash_of, new_token
from replicad.server.transport.forwarding import FORWARDED
from replicad.v1 import log_pb2 as pb
from tests.support.certificates import issue_client
from tests.support.nodes import reload, wait_in_sync
from tests.support.public_log import PublicLog, error_summary, failure
from tests.support.rawlog import RawLog, new_id

Logs = dict[str, RawLog]
WRITER = frozenset({Role.WRITER})
MIB = 1 << 20


@pytest.fixture(scope="module")
def tokens(tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("public") / "tokens.yaml"
    tokens_file.add(file, Principal("sensor", WRITER, certificate="sensor"))
    return file


@pytest.fixture(scope="module")
def settings(tokens: Path) -> Mapping[str, object]:
    return {
        "failover": "manual",
        "timeouts": {"failover": "5s", "suspect": "5s"},
        "tokens_file": str(tokens),
        "limits": {"payload": "5MiB"},
    }


@pytest.fixture(scope="module")
def tls() -> bool:
    return True


@pytest.fixture(params=["node-1", "node-2"])
def log(logs: Logs, request: pytest.FixtureRequest) -> PublicLog:
    """The master, then a worker."""
    return PublicLog(logs[request.param])


def offsets(*pages: pb.ListResponse | pb.TailResponse) -> list[int]:
    return [record.offset for page in pages for record in page.records]


def use_new_token(log: PublicLog, tokens: Path) -> str:
    """Add a writer to the tokens file, and return its name."""
    token, name = new_token(), f"shop-{new_id()[:8]}"
    tokens_file.add(tokens, Principal(name, WRITER, hash=hash_of(token)))
    log.metadata = (("authorization", f"Bearer {token}"),)
    return name


async def test_a_post_is_listed_with_its_fields_and_applied_once(log: PublicLog, logs: Logs) -> None:
    message = {"id": new_id(), "payload": b"\xffdata", "headers": {"kind": "größe"}}
    posted = await log.post(**message, write_concern="all")
    assert (posted.duplicate, posted.nodes) == (False, 3)
    assert await log.post(**message) == pb.PostResponse(offset=posted.offset, duplicate=True, nodes=3)
    assert await error_summary(log.post(id=message["id"])) == "ALREADY_EXISTS ID_CONFLICT APPLIED_NO"
    assert await error_summary(log.post(id="")) == "INVALID_ARGUMENT BAD_REQUEST APPLIED_NO"

    for fresh in ({"level": pb.LEVEL_LINEARIZABLE}, {"min_offset": posted.offset}):
        page = await log.call("List", from_offset=posted.offset, **fresh)
        [record] = page.records
        assert {"id": record.id, "payload": record.payload, "headers": dict(record.headers)} == message
        assert (record.committed, page.next_offset, page.has_more) == (True, posted.offset + 1, False)
        assert record.time == (await logs["node-1"].outcome(record.id)).time
        found = await log.call("Outcome", id=record.id)
        assert (found.offset, found.time, found.committed) == (posted.offset, record.time, True)
        assert (found.epoch, found.nodes) == (
            record.epoch,
            3 if (await log.call("Status")).role == pb.ROLE_MASTER else 1,
        )
    assert await error_summary(log.call("Outcome", id=new_id())) == "NOT_FOUND NOT_FOUND APPLIED_UNSPECIFIED"


async def test_status_names_the_nodes_and_the_master(cluster: DevCluster, logs: Logs) -> None:
    status = await PublicLog(logs["node-2"]).call("Status")
    assert (status.node, status.role, status.master) == ("node-2", pb.ROLE_WORKER, "node-1")
    assert status.nodes[0] == pb.Node(name="node-1", address=cluster.master.address, role=pb.ROLE_MASTER, voter=True)


async def test_a_stream_has_a_result_for_each_message(log: PublicLog) -> None:
    a, b, c = (pb.Message(id=new_id()) for _ in range(3))
    stream = log.call("PostStream")
    for sequence, messages in enumerate([[a], [b, a, pb.Message(id=a.id, payload=b"other")], [c, pb.Message()], [c]]):
        await stream.write(pb.PostStreamRequest(sequence=sequence, messages=messages))
    await stream.done_writing()
    first, mixed, invalid, last = sorted([each async for each in stream], key=lambda each: each.sequence)
    at = first.results[0].posted.offset
    posted = [each.posted for each in (*mixed.results[:2], *last.results)]
    assert [(each.offset, each.duplicate) for each in posted] == [(at + 1, False), (at, True), (at + 2, False)]
    assert (mixed.results[2].error.name, mixed.results[2].error.offset) == ("ID_CONFLICT", at)
    assert (invalid.error.applied, invalid.error.message[:10], len(invalid.results)) == (pb.APPLIED_NO, "message 1:", 0)


async def test_one_of_several_conditional_posts_wins_and_its_retry_succeeds(log: PublicLog, logs: Logs) -> None:
    size, ids = (await wait_in_sync(logs)).size, [new_id() for _ in range(8)]
    results = await asyncio.gather(*(log.post(id=each, expected_size=size) for each in ids), return_exceptions=True)
    [winner] = [each for each, result in zip(ids, results, strict=True) if not isinstance(result, aio.AioRpcError)]
    again = await log.post(id=winner, expected_size=size)
    assert (again.offset, again.duplicate) == (size, True)
    for wrong in (0, size, size + 2):
        assert await error_summary(log.post(expected_size=wrong)) == "OUT_OF_RANGE SIZE_MISMATCH APPLIED_NO"
    assert (await wait_in_sync(logs)).size == size + 1


async def test_master_without_a_majority_gives_no_final_response(cluster: DevCluster, logs: Logs) -> None:
    for name in ("node-2", "node-3"):
        cluster.send_signal(name, signal.SIGSTOP)
    log, message_id = PublicLog(logs["node-1"]), new_id()
    await log.post(id=message_id, write_concern="1")
    assert (
        await error_summary(log.post(id=message_id, timeout_ms=50))
        == "DEADLINE_EXCEEDED WRITE_CONCERN_TIMEOUT APPLIED_YES"
    )
    assert not (await log.call("List", filter={"id": message_id}, level=pb.LEVEL_COMMITTED)).records
    [record] = (await log.call("List", filter={"id": message_id}, level=pb.LEVEL_LOCAL)).records
    assert not record.committed
    assert await error_summary(log.post(expected_size=0)) == "ABORTED UNAVAILABLE APPLIED_NO"


async def test_filters_and_pages(logs: Logs) -> None:
    log = PublicLog(logs["node-1"])
    at = [(await log.post(headers={"n": str(n), "odd": str(n % 2)})).offset for n in range(5)]
    pages = await log.pages(at[0], limit=2, min_offset=at[-1])
    assert [offsets(page) for page in pages] == [at[:2], at[2:4], at[4:]]
    middle = pages[1].records[0]
    earlier = [each.offset for each in pages[0].records if each.time != middle.time]
    cases: list[tuple[dict[str, Any], list[int]]] = [
        ({"headers": {"odd": "1"}}, at[1::2]),
        ({"headers": {"odd": "1", "n": "2"}}, []),
        ({"headers": {"absent": ""}}, []),
        ({"author": middle.author}, at),
        ({"author": "nobody"}, []),
        ({"id": middle.id}, [at[2]]),
        ({"id": middle.id, "author": "nobody"}, []),
        ({"id": "absent"}, []),
        ({"since": middle.time}, at[len(earlier) :]),
        ({"until": middle.time}, earlier),
        ({"since": {"seconds": (1 << 63) - 1}}, []),
    ]
    for wanted, expected in cases:
        pages = await log.pages(at[0], filter=wanted)
        assert (offsets(*pages), pages[-1].next_offset) == (expected, at[-1] + 1), wanted
    assert offsets(*await log.pages(at[3], filter={"id": middle.id})) == []
    [beyond] = await log.pages((1 << 64) - 1)
    explanation = pb.Explanation(query="@system:false", clock=pb.CLOCK_ARRIVAL, query_version=4)
    assert beyond == pb.ListResponse(next_offset=(1 << 64) - 1, size=at[-1] + 1, explanation=explanation)
    assert offsets(await log.call("List", limit=1, filter={"include_system": True})) == [0]
    assert 0 not in offsets(await log.call("List"))


async def test_a_large_record_hides_no_other(logs: Logs) -> None:
    log = PublicLog(logs["node-1"])
    at = [(await log.post(payload=bytes(size))).offset for size in (1, 4 * MIB, 1)]
    pages = await log.pages(at[0], min_offset=at[-1])
    assert [offsets(page) for page in pages] == [[offset] for offset in at]


async def test_a_tail_follows_the_matching_records(log: PublicLog) -> None:
    wanted = [(await log.post(headers={"kind": "order"})).offset]
    tail = log.call("Tail", from_offset=wanted[0], filter={"headers": {"kind": "order"}})
    pages = [await tail.read()]
    wanted.append((await log.post(headers={"kind": "order"})).offset)
    end = (await log.post()).offset + 1
    while pages[-1].next_offset < end:
        pages.append(await tail.read())
    assert offsets(*pages) == wanted
    assert await tail.read() == pb.TailResponse(next_offset=end, explanation=pages[0].explanation)


async def test_the_master_checks_the_token_of_a_forwarded_post(cluster: DevCluster, logs: Logs, tokens: Path) -> None:
    log = PublicLog(logs["node-2"])
    name = use_new_token(log, tokens)
    await reload(cluster, "node-2")
    assert await error_summary(log.post()) == "UNAUTHENTICATED UNAUTHORIZED APPLIED_NO"
    assert await error_summary(log.call("PostStream").read()) == "UNAUTHENTICATED UNAUTHORIZED APPLIED_NO"
    await reload(cluster, "node-1")
    at = (await log.post()).offset
    assert (await PublicLog(logs["node-1"]).call("List", from_offset=at, min_offset=at)).records[0].author == name


async def test_a_caller_with_only_a_certificate_gets_the_masters_address(cluster: DevCluster) -> None:
    credentials = issue_client(Authority.open(cluster.layout.pki), "sensor").credentials()
    async with RawLog(cluster.node("node-2").mutual_address, credentials=credentials) as worker:
        status, detail = await failure(PublicLog(worker).post())
    assert (status, detail.code, detail.applied) == ("FAILED_PRECONDITION", 421, pb.APPLIED_NO)
    async with RawLog(detail.master_address, credentials=credentials) as master:
        assert (await PublicLog(master).post()).nodes >= 2


async def test_a_forwarded_post_is_not_forwarded_again(logs: Logs) -> None:
    log = PublicLog(logs["node-2"])
    log.metadata = (*log.metadata, (FORWARDED, "node-3"))
    assert await error_summary(log.post()) == "ABORTED UNAVAILABLE APPLIED_NO"


async def wait_until_applied(logs: Logs, offset: int) -> None:
    await PublicLog(logs["node-1"]).call("List", from_offset=offset, min_offset=offset)


async def test_a_stream_whose_token_is_revoked_does_not_deny_its_posts(
    log: PublicLog, cluster: DevCluster, logs: Logs, tokens: Path
) -> None:
    name, size = use_new_token(log, tokens), (await wait_in_sync(logs)).size
    await reload(cluster, "node-1", "node-2")
    cluster.send_signal("node-3", signal.SIGSTOP)
    stream = log.call("PostStream")
    await stream.write(pb.PostStreamRequest(messages=[{"id": new_id()}], write_concern="all", timeout_ms=600_000))
    await wait_until_applied(logs, size)
    tokens_file.remove(tokens, name)
    await reload(cluster, "node-2", "node-1")
    assert await error_summary(stream.read()) == "UNAVAILABLE OUTCOME_UNKNOWN APPLIED_UNKNOWN"


async def test_a_stream_that_has_appended_never_ends_as_not_applied(log: PublicLog) -> None:
    stream = log.call("PostStream")
    await stream.write(pb.PostStreamRequest(messages=[{"id": new_id()}]))
    assert (await stream.read()).results[0].HasField("posted")
    await stream.write(b"\xff")
    assert await error_summary(stream.read()) == "UNAVAILABLE OUTCOME_UNKNOWN APPLIED_UNKNOWN"


@pytest.mark.parametrize("number", [signal.SIGSTOP, signal.SIGKILL])
async def test_a_forwarded_post_whose_master_fails_is_unknown(
    cluster: DevCluster, logs: Logs, number: signal.Signals
) -> None:
    log, size = PublicLog(logs["node-2"]), (await wait_in_sync(logs)).size
    cluster.send_signal("node-3", signal.SIGSTOP)
    waiting = log.post(write_concern="all", timeout_ms=600_000)
    await wait_until_applied(logs, size)
    if number is signal.SIGKILL:
        await asyncio.to_thread(cluster.kill, "node-1")
    else:
        cluster.send_signal("node-1", number)
    assert await error_summary(waiting) == "UNAVAILABLE OUTCOME_UNKNOWN APPLIED_UNKNOWN"
    assert await error_summary(log.post()) == "ABORTED UNAVAILABLE APPLIED_NO"


async def test_a_node_limits_text_filters(log: PublicLog) -> None:
    for method in "List", "Count", "Fields":
        status, detail = await failure(log.call(method, filter={"text": ["a"] * 17}))
        assert status == "INVALID_ARGUMENT"
        assert "too many text filters" in detail.message


async def test_a_node_sends_coded_hints_alongside_notes(log: PublicLog) -> None:
    page = await log.call("List", filter={"streams": ["typo"]})
    [hint] = page.explanation.hints
    assert (hint.code, dict(hint.values)) == ("empty_stream", {"stream": "typo"})
    assert page.explanation.notes == ["stream typo contains no committed records; check the stream name"]
