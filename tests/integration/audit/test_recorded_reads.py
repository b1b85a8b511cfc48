"""Test that read auditing records each read once and does not itself trigger further audit records."""

from __future__ import annotations

import asyncio
import random
import signal
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import pytest

from replicad.client import AsyncClient, Forbidden, IdConflict, NewMessage, Posted
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.log.streams import Streams
from replicad.security import tokens_file
from replicad.security.roles import hash_of, new_token
from replicad.server.transport.forwarding import FORWARDED
from replicad.server.transport.trace import FROM_METADATA
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.frames import decode_batch
from replicad.wire.v1 import log_pb2 as internal
from tests.support.certificates import TlsIdentity
from tests.support.commandline import CommandLine, read_lines
from tests.support.gateway import running_gateway
from tests.support.nodes import PATIENT, TOKEN, raw_logs, running_cluster, wait_in_sync
from tests.support.public_log import PublicLog, failure
from tests.support.rawlog import RawLog
from tests.support.tuned_node import READY_IMMEDIATELY
from tests.support.waiting import PATIENCE_S, eventually

TOKENS = {name: new_token() for name in ("anna", "remote", "limited", "guesser", "quiet", "till", "shipper", "analyst")}
TUNING = READY_IMMEDIATELY | {
    "audit_reads_s": 0.1,
    "audit_known_reads_s": 0.3,
    "audit_flush_s": 0.2,
    "audit_queue_events": 8,
}
REST_S = 3.0  # several times the periods of the nodes and of the archiver
READS = [rpc for rpc in rpcs.ALL if rpc.is_read]
REMOTE_HOST = "127.0.0.7"


@pytest.fixture(scope="module")
def audited(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """A cluster with TLS that records reads."""
    directory = tmp_path_factory.mktemp("reads")
    file = directory / "tokens.yaml"
    for name, token in TOKENS.items():
        streams = Streams.of(["billing"] if name == "limited" else [])
        roles = frozenset({Role.READER, Role.WRITER})
        tokens_file.add(file, Principal(name, roles, hash=hash_of(token), streams=streams))
    settings = {**PATIENT, "audit": {"events": ["reads"]}, "tokens_file": str(file), "tuning": TUNING}
    with running_cluster(directory / "cluster", tls=True, settings=settings) as cluster:
        yield cluster


@pytest.fixture
async def admin(audited: DevCluster) -> AsyncIterator[AsyncClient]:
    addresses = [node.address for node in audited.nodes]
    async with AsyncClient(addresses, token=TOKEN, ca=audited.layout.ca_file, timeout_s=PATIENCE_S) as client:
        yield client


def connect(cluster: DevCluster, address: str, name: str) -> RawLog:
    return RawLog(address, token=TOKENS[name], credentials=TlsIdentity(cluster.layout.pki / "ca.crt").credentials())


async def entries_of(admin: AsyncClient, name: str) -> list[dict[str, Any]]:
    records = admin.list(query=f"@id:replicad:read:* by:{name}", level="linearizable")
    return [entry async for record in records for entry in record.json()["entries"]]


def sums_of(entries: Iterable[dict[str, Any]]) -> Counter[str]:
    sums = Counter[str]()
    for entry in entries:
        sums.update(
            {
                f"{entry['method']} {key}": entry.get(key, 0)
                for key in ("calls", "records", "failed", "refused", "conflicts", "duplicates")
            }
        )
    return +sums


async def expect(admin: AsyncClient, name: str, sums: dict[str, int]) -> list[dict[str, Any]]:
    """Wait until the log has exactly these sums for the principal, and return its entries."""

    async def complete_entries() -> list[dict[str, Any]] | None:
        entries = await entries_of(admin, name)
        return entries if sums_of(entries) >= Counter(sums) else None

    entries = await eventually(complete_entries, what=f"the log has {sums}")
    assert sums_of(entries) == Counter(sums)
    return entries


@asynccontextmanager
async def from_remote_host(address: str) -> AsyncIterator[str]:
    """Yield an address whose connections reach the given one from REMOTE_HOST."""
    host, _, port = address.rpartition(":")

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        node_reader, node_writer = await asyncio.open_connection(host, int(port), local_addr=(REMOTE_HOST, 0))
        await asyncio.gather(copy(reader, node_writer), copy(node_reader, writer))

    relays = []
    server = await asyncio.start_server(lambda *ends: relays.append(asyncio.create_task(relay(*ends))), "127.0.0.1", 0)
    try:
        yield f"{host}:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        for task in relays:  # gRPC can keep a connection after its channel is closed
            task.cancel()
        await asyncio.gather(*relays, return_exceptions=True)


async def test_timelines_and_sums_are_recorded(audited: DevCluster, admin: AsyncClient) -> None:
    posted = await admin.post({"payroll": "may", "salary": 7}, write_concern="all")
    async with AsyncClient(audited.master.address, token=TOKENS["analyst"], ca=audited.layout.ca_file) as analyst:
        assert [record.id async for record in analyst.list(query="payroll:may", order="event")] == [posted.id]
        await analyst.count("payroll:may", sum="salary")
        await analyst.count("payroll:may", distinct="payroll")
    # A record's key reveals its event time, so it counts as a read too.
    sums = {"List calls": 2, "List records": 2, "Count calls": 2, "Count records": 2}
    entries = await expect(admin, "analyst", sums)
    assert {tuple(entry["filter"].get("count_by", ())) for entry in entries} == {(), ("salary",), ("payroll",)}


async def test_a_caller_can_neither_forge_its_address_nor_hide_a_read(audited: DevCluster, admin: AsyncClient) -> None:
    posted = await admin.post("secret", write_concern="all")
    match = pb.Filter(id=posted.id)
    worker = audited.node("node-3")
    async with from_remote_host(worker.address) as address, connect(audited, address, "remote") as raw:
        log = PublicLog(raw)
        log.metadata = (*log.metadata, (FROM_METADATA, "192.0.2.1"), (rpcs.CLIENT_METADATA, "192.0.2.2"))
        await log.call("List", filter=match, level=pb.LEVEL_LINEARIZABLE)
        log.metadata = (*log.metadata, (FORWARDED, "node-2"))
        await failure(log.call("Outcome", id="probe"))
        tail = log.call("Tail", filter=pb.Filter(id="none"))
        await tail.read()
        sums = {"List calls": 1, "List records": 1, "Outcome calls": 1, "Outcome failed": 1, "Tail calls": 1}
        entries = await expect(admin, "remote", sums)
        tail.cancel()
    assert {(entry["from"], entry["for"]) for entry in entries} == {(REMOTE_HOST, "192.0.2.2")}
    assert {entry["method"]: (entry.get("via"), *entry["ids"]) for entry in entries} == {
        "List": (worker.name, posted.id),
        "Outcome": (None, "probe"),
        "Tail": (None, "none"),
    }


async def test_a_guess_leaves_the_offset_of_its_record(audited: DevCluster, admin: AsyncClient) -> None:
    offset = (await admin.post({"pin": 4711}, id="event~" + "0" * 24)).offset
    guess = {"filter": pb.Filter(query="pin:<4711"), "from_offset": offset}
    async with connect(audited, audited.node("node-1").address, "guesser") as raw:
        log = PublicLog(raw)
        for method in "List", "Count", "Fields":
            await log.call(method, min_offset=offset, **guess)
        tail = log.call("Tail", **guess)
        await tail.read()
        tail.cancel()
        await failure(log.call("Outcome", id="event"))  # the error names the record
    searches = {"List", "Count", "Fields", "Tail"}
    sums = {f"{method} calls": 1 for method in searches}
    entries = await expect(admin, "guesser", sums | {"Outcome calls": 1, "Outcome failed": 1, "Outcome records": 1})
    assert {entry["method"] for entry in entries if offset in entry.get("searched", ())} == searches
    assert [entry["offsets"] for entry in entries if "offsets" in entry] == [[[offset, offset]]]


async def test_repeated_searches_of_a_new_record_are_recorded(audited: DevCluster, admin: AsyncClient) -> None:
    match = pb.Filter(query="salary:<9000")

    async def is_recorded() -> bool:
        entries = await entries_of(admin, "quiet")
        methods = {entry["method"] for entry in entries if max(entry.get("searched", [0])) >= offset}
        return methods == {"List", "Count", "Fields", "Tail"}

    async with connect(audited, audited.node("node-3").address, "quiet") as raw:
        log = PublicLog(raw)
        tail = log.call("Tail", filter=match)
        for _ in range(2):
            offset = (await admin.post({"salary": 9000})).offset
            for method in "List", "Count", "Fields":
                await log.call(method, filter=match, from_offset=offset, min_offset=offset)
            await eventually(is_recorded, what="each search is recorded")
        tail.cancel()


async def test_id_conflicts_are_recorded(audited: DevCluster, admin: AsyncClient) -> None:
    secret = await admin.post("4711")
    guesses = [pb.Message(id=secret.id, payload=b"%d" % code) for code in range(55)]
    async with connect(audited, audited.node("node-3").address, "till") as raw:
        log = PublicLog(raw)
        posts = log.call("PostStream")
        await posts.write(pb.PostStreamRequest(messages=[*guesses, pb.Message(id="genuine")]))
        *conflicts, genuine = (await posts.read()).results
        posts.cancel()
        assert {result.error.name for result in conflicts} == {"ID_CONFLICT"}
        assert genuine.HasField("posted")
        right = await asyncio.gather(*(log.post(id=secret.id, payload=b"4711") for _ in range(5)))
        assert all(response.duplicate for response in right)
    sums = {"PostStream calls": 1, "PostStream conflicts": 55, "Post calls": 5, "Post duplicates": 5}
    for entry in await expect(admin, "till", sums):
        assert (entry["ids"], entry["offsets"]) == ([secret.id], [[secret.offset, secret.offset]])


async def test_reusing_a_foreign_id_does_not_stall_a_bulk_post(audited: DevCluster, admin: AsyncClient) -> None:
    async with connect(audited, audited.node("node-1").address, "shipper") as raw:
        await PublicLog(raw).post(id="taken", payload=b"first")
    events = [*(NewMessage(str(n), id="taken") for n in range(1000)), NewMessage("last")]
    *conflicts, last = [result async for results in admin.post_many(events) for result in results]
    assert [type(result) for result in conflicts] == [IdConflict] * 1000
    assert isinstance(last, Posted)


async def test_each_rejection_is_counted_once(audited: DevCluster, admin: AsyncClient) -> None:
    async with connect(audited, audited.node("node-3").address, "limited") as raw:
        log = PublicLog(raw)
        await failure(log.call("AddConsumer"))
        await failure(log.call("Receipt", id="hr:0"))
        await failure(log.post(id="hr:1"))
        with pytest.raises(Forbidden):
            await raw.call("Batches", b"")
        posts = log.call("PostStream")
        for ids in (["hr:2", "billing:1"], ["hr:3", "hr:4"]):
            await posts.write(pb.PostStreamRequest(messages=[pb.Message(id=message_id) for message_id in ids]))
            await posts.read()
        posts.cancel()
    methods = ("AddConsumer", "Receipt", "Post", "Batches", "PostStream")
    sums = {f"{method} {key}": 1 for method in methods for key in ("calls", "refused")}
    entries = await expect(admin, "limited", sums | {"PostStream refused": 3})
    refused_ids = [message_id for entry in entries for message_id in entry.get("ids", ())]
    assert sorted(refused_ids) == [f"hr:{number}" for number in range(5)]


async def test_idle_cluster_quiesces(audited: DevCluster, admin: AsyncClient, tmp_path: Path) -> None:
    await admin.add_consumer("archive", "start")
    await admin.post("the last event")
    env = audited.client_env()
    cli = CommandLine(env)
    with (
        running_gateway(tmp_path, env) as gateway,
        cli.started("tail", "--include-system", "--from", "0", "--fields", "@offset") as tail,
        CommandLine(env, module="replicad.cli.archive").started(
            "run", "--every", "1s", str(tmp_path / "files")
        ) as archiver,
    ):
        read_lines(tail.stdout, 1)
        async with gateway.client() as page, page.stream("from=0&include_system=true"):
            first_seen: dict[int, float] = {}  # by the size of the log

            async def is_at_rest() -> bool:
                assert (await page.get("/v1/status")).status == 200
                assert (await page.get("/v1/records?text=absent")).status == 200
                assert (await page.get("/v1/count?q=absent:1&since=1h&until=now")).status == 200
                archive = await admin.consumer("archive")
                unchanged_s = time.monotonic() - first_seen.setdefault(archive.commit_size, time.monotonic())
                return not archive.lag and unchanged_s > REST_S

            await eventually(is_at_rest, what="the log no longer grows")
            assert (tail.poll(), archiver.poll()) == (None, None)
            tails = [entry for entry in await entries_of(admin, "token") if entry["method"] == "Tail"]
            assert any("offsets" in entry and "for" not in entry for entry in tails), "the open tail is recorded"


async def test_a_consumer_gets_a_read_record_once_and_it_is_lag_until_then(admin: AsyncClient) -> None:
    added = await admin.add_consumer("siem", "end")

    async def consume() -> list[int]:
        offsets = []
        async with admin.consume(added.name, follow=False, text="siem") as subscription:
            async for records in subscription:
                assert (await admin.consumer(added.name)).lag
                offsets += [record.offset for record in records]
                await subscription.commit()
        return offsets

    offsets = await eventually(consume, what="the consumer gets the record of its own search")
    assert (await admin.consumer(added.name)).position > max(offsets)


class Reader:
    """Reads single events with each method, and notes what the log must say about that."""

    def __init__(self, cluster: DevCluster, ids: dict[int, str]) -> None:
        self._cluster = cluster
        self._ids = ids  # by offset; each event is a batch
        self._random = random.Random(1)
        self.sums = Counter[str]()
        self.offsets: defaultdict[str, set[int]] = defaultdict(set)  # by method

    async def read_on(self, *nodes: str, methods: Sequence[rpcs.Rpc[Any, Any]] = READS) -> None:
        for node in nodes:
            async with connect(self._cluster, self._cluster.node(node).address, "anna") as log:
                for rpc in [*methods, *self._random.choices(methods, k=10)]:
                    offsets = await self._read(log, rpc, self._random.choice(list(self._ids)))
                    self.sums.update({f"{rpc.name} calls": 1, f"{rpc.name} records": len(offsets)})
                    if rpc is not rpcs.FIND_OWN:
                        self.offsets[rpc.name].update(offsets)

    async def _read(self, log: RawLog, rpc: rpcs.Rpc[Any, Any], offset: int) -> Sequence[int]:
        """Make one call, hang up after its first response, and return the offsets that the node has sent."""
        only = {"from_offset": offset, "before_offset": offset + 1}
        requests: dict[rpcs.Rpc[Any, Any], dict[str, Any]] = {
            rpcs.LIST: only,
            rpcs.COUNT: only,
            rpcs.FIELDS: only,
            rpcs.TAIL: {"filter": pb.Filter(id=self._ids[offset])},
            rpcs.OUTCOME: {"id": self._ids[offset]},
            rpcs.RECEIPT: {"offset": offset, "timeout_ms": 60_000},
            rpcs.LIST_STORED: {"blocks": True, "from_offset": offset, "limit": 1},
            # Beyond the end, because otherwise more could be sent than this test receives.
            rpcs.TAIL_STORED: {"blocks": True, "from_offset": 10**9},
            rpcs.BATCHES: {"from_offset": offset},
            rpcs.FIND_OWN: {"ids": [self._ids[offset]]},  # another author's, so it finds nothing
        }
        request = rpc.request(**requests[rpc]).SerializeToString()
        call: Any = log.channel.unary_stream(rpc.path)(request, metadata=log.metadata, wait_for_ready=True)
        response = await call.read()
        call.cancel()
        if rpc is rpcs.BATCHES:
            return range(offset, decode_batch(internal.StoredResponse.FromString(response).batches[-1]).end)
        return [] if rpc in (rpcs.TAIL_STORED, rpcs.FIND_OWN) else [offset]


async def test_after_a_clean_stop_the_counts_equal_the_reads(audited: DevCluster, admin: AsyncClient) -> None:
    posts = [await admin.post({"number": number}) for number in range(40)]
    reader = Reader(audited, {posted.offset: posted.id for posted in posts})
    names = [node.name for node in audited.nodes]
    for master in ("node-2", "node-1"):
        await admin.switchover(master)
        last = await admin.post("all follow the new master", write_concern="all")
        async with raw_logs(audited) as logs:
            await wait_in_sync(logs, size=last.offset + 1)
        await reader.read_on(*names)

    # Stop all nodes together, then let one serve requests without a majority.
    for name in names:
        audited.send_signal(name, signal.SIGTERM)
    audited.stop(timeout_s=PATIENCE_S)
    for _ in range(2):
        audited.start("node-3")
        await reader.read_on("node-3", methods=[rpc for rpc in READS if rpc not in (rpcs.RECEIPT, rpcs.FIND_OWN)])
        audited.stop(timeout_s=PATIENCE_S)
    audited.start()

    recorded: defaultdict[str, set[int]] = defaultdict(set)
    for entry in await expect(admin, "anna", reader.sums):
        for first, last_offset in entry.get("offsets", ()):
            recorded[entry["method"]].update(range(first, last_offset + 1))
    assert recorded == reader.offsets
