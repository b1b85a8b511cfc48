"""Tests for access control on real nodes: every RPC with every type of caller, lockouts and quotas."""

from __future__ import annotations

import asyncio
import pkgutil
import resource
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc import aio

from replicad.client import AsyncClient
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.errors import ExitCode, Forbidden, NotFound, RateLimited, Unauthorized
from replicad.security import tokens_file
from replicad.security.roles import hash_of, new_token
from replicad.v1.log_pb2 import PostRequest
from replicad.wire import rpcs
from replicad.wire.errors import error_of_call
from replicad.wire.v1 import log_pb2
from tests.support.commandline import CommandLine
from tests.support.daemon import NO_TOKEN, Daemon, run
from tests.support.forwarder import forwarding_from
from tests.support.nodes import edit_config, reload, running_cluster
from tests.support.rawlog import CALL_S, OPTIONS, TAIL_REQUEST, RawLog, RawPostStream, new_id
from tests.support.results import all_posted_async
from tests.support.shared_clusters import SharedClusters
from tests.support.waiting import PATIENCE_S, eventually

HEALTH_WATCH = "/grpc.health.v1.Health/Watch"
#: Every method that the generated code describes: one that is new is tried with the others.
METHODS = sorted(
    f"/{service.full_name}/{method.name}"
    for package in ("replicad.v1", "replicad.wire.v1", "grpc_health.v1")
    for module in pkgutil.iter_modules(import_module(package).__path__)
    if module.name.endswith("_pb2")
    for service in import_module(f"{package}.{module.name}").DESCRIPTOR.services_by_name.values()
    for method in service.methods
)
METHODS.append("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")  # its package describes only v1alpha
TOKENS = {role.value: new_token() for role in Role} | {"expired": new_token(), "revoked": new_token()}


def principal(name: str, *roles: Role, **more: Any) -> Principal:
    return Principal(name, frozenset(roles), hash=hash_of(TOKENS.get(name) or more.pop("token")), **more)


def entries() -> list[Principal]:
    """One for each role, and one with all roles that was valid once."""
    made = [principal(role.value, role) for role in Role]
    return [*made, principal("expired", *Role, expires_at=float(int(time.time()) - 60))]


class OneNode:
    """A single node with a tokens file, and its log lines since the test began."""

    def __init__(self, cluster: DevCluster, tokens: Path) -> None:
        self.tokens, self.address, self.config_file = tokens, cluster.master.address, cluster.master.config_file
        self._cluster, self._noted = cluster, len(cluster.master.log_file.read_text())

    @property
    def log(self) -> str:
        return self._cluster.master.log_file.read_text()[self._noted :]

    @property
    def pid(self) -> int:
        return self._cluster.running()["node-1"]

    async def reload(self) -> None:
        await reload(self._cluster, "node-1")


Make = Callable[..., OneNode]
RULES = {rpc.path: rpc.roles or None for rpc in rpcs.ALL}
PATIENT = {"auth_failures": 10_000}  # failed logins are not delayed


@pytest.fixture
def one_node(clusters: SharedClusters, tmp_path: Path) -> Iterator[Make]:
    """Makes such a node with more principals and settings. Its log has no token in the end."""
    nodes = []

    def make(*more: Principal, **settings: Any) -> OneNode:
        tokens = tmp_path / "tokens.yaml"
        for entry in [*entries(), *more]:
            tokens_file.add(tokens, entry)
        settings["tuning"] = PATIENT | settings.get("tuning", {})
        cluster = clusters.take(nodes=1, settings={"tokens_file": str(tokens), **settings})
        nodes.append(OneNode(cluster, tokens))
        return nodes[-1]

    yield make
    for node in nodes:
        assert not any(token in node.log for token in TOKENS.values())


@pytest.fixture
def fresh_node(tmp_path: Path) -> Iterator[Make]:
    """Like one_node, but the node has seen no failed login."""
    with ExitStack() as stack:

        def make(*more: Principal, **settings: Any) -> OneNode:
            tokens = tmp_path / "tokens.yaml"
            for entry in (*entries(), *more):
                tokens_file.add(tokens, entry)
            settings["tokens_file"] = str(tokens)
            cluster = stack.enter_context(running_cluster(tmp_path / "cluster", nodes=1, settings=settings))
            return OneNode(cluster, tokens)

        yield make


async def outcome(address: str, path: str, token: str) -> tuple[grpc.StatusCode, Any]:
    """Send one empty message; return the status and the error code. Any response counts as OK."""
    metadata = (("authorization", f"Bearer {token}"),) if token else ()
    async with aio.insecure_channel(address, options=OPTIONS) as channel:
        # On the wire a lone request is a stream of one; as a stream, grpc.aio may lose the status (grpc#36066).
        ask: aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(path)
        call = ask(b"", metadata=metadata, timeout=CALL_S)
        try:
            await call.read()
        except aio.AioRpcError as exc:
            return exc.code(), exc
        return grpc.StatusCode.OK, None


@pytest.fixture(scope="module")
def tokens(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """One for each role, one that has expired, and one that was revoked."""
    file = tmp_path_factory.mktemp("table") / "tokens.yaml"
    for entry in [*entries(), principal("revoked", *Role)]:
        tokens_file.add(file, entry)
    assert tokens_file.remove(file, "revoked") == 1
    return file


@pytest.fixture
def table(clusters: SharedClusters, tokens: Path) -> DevCluster:
    """A cluster with that tokens file, reflection on."""
    return clusters.take(settings={"failover": "manual", "tokens_file": str(tokens), "tuning": PATIENT})


def test_every_method_of_every_service_has_a_rule_and_every_rule_a_method() -> None:
    assert set(METHODS) == set(RULES)
    assert sum(path.startswith("/replicad.wire.v1.") for path in METHODS) >= 7


@pytest.mark.parametrize("path", METHODS)
async def test_each_method_admits_exactly_the_callers_of_its_rule(table: DevCluster, path: str) -> None:
    for who in ("", "never-was-one", *TOKENS):
        for node in table.nodes[:2]:
            await is_let_in_by_the_rule(node.address, path, who)


async def is_let_in_by_the_rule(address: str, path: str, who: str) -> None:
    rule = RULES[path]
    code, error = await outcome(address, path, TOKENS.get(who, who))
    if rule is None or who in rule:
        assert code not in (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED), who
        assert code is not grpc.StatusCode.UNIMPLEMENTED
    elif who in list(Role):
        fault = error_of_call(error)
        assert isinstance(fault, Forbidden), (who, code, error)
        assert (code, fault.code) == (grpc.StatusCode.PERMISSION_DENIED, 403)
        assert f"the {' or '.join(rule)} role" in fault.message
    else:
        assert code is grpc.StatusCode.UNAUTHENTICATED, who
        assert isinstance(error_of_call(error), Unauthorized)


async def test_response_does_not_reveal_why_token_is_invalid(table: DevCluster) -> None:
    for path in sorted(path for path, rule in RULES.items() if rule):
        answers = set()
        for token in ("wrong", TOKENS["expired"], TOKENS["revoked"], TOKENS["reader"][:-1]):
            code, error = await outcome(table.master.address, path, token)
            answers.add((code, error.details(), tuple(sorted(error.trailing_metadata()))))
        assert len(answers) == 1, path
        assert "wrong, revoked or expired" in answers.pop()[1]
        _, without_token = await outcome(table.master.address, path, "")
        assert "set AUTH_TOKEN" in without_token.details()


async def test_unauthenticated_request_is_rejected_unread(table: DevCluster) -> None:
    """The request is rejected based on its headers, before its body can fill memory."""
    for path, rule in RULES.items():
        if rule is None:
            continue
        async with aio.insecure_channel(table.master.address, options=OPTIONS) as channel:
            both: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(path)
            call = both(timeout=CALL_S)  # and nothing is written
            assert await call.code() is grpc.StatusCode.UNAUTHENTICATED, path


async def open_master(table: DevCluster) -> str:
    """The address of the node that is the master now: admins were let in to move it."""

    async def look() -> str | None:
        for node in table.nodes:
            async with RawLog(node.address, token=TOKENS["reader"]) as log:
                status = await log.status()
                if (status.role, status.state) == ("master", "open"):
                    return node.address
        return None

    return await eventually(look, what="a node is the master")


async def test_the_author_is_the_principal_whatever_a_client_says(table: DevCluster) -> None:
    address = await open_master(table)
    async with RawLog(address, token=TOKENS["writer"]) as log:
        log.metadata = (*log.metadata, ("author", "admin"), ("x-author", "admin"), ("user-agent", "admin"))
        posted = await log.post(b"who am I", headers={"author": "admin"})
    async with RawLog(address, token=TOKENS["reader"]) as log:
        [record] = (await log.list(posted.offset, limit=1)).records
    assert record.author == "writer"


async def test_a_reload_ends_streams_of_revoked_tokens_and_accepts_new_tokens(one_node: Make) -> None:
    node = one_node()
    address, tokens = node.address, node.tokens
    cli = CommandLine({})
    [made] = cli.objects(
        "tokens", "create", "shop", "--role", "writer", "--role", "reader", "--expires", "1h", "--file", str(tokens)
    )
    async with RawLog(address, token=made["token"]) as shop, RawLog(address, token=TOKENS["reader"]) as reader:
        with pytest.raises(Unauthorized):
            await shop.post(b"not yet")
        await node.reload()
        await shop.post(b"now")
        stream = shop.post_stream()
        await stream.send(["a"])
        assert (await stream.result()).error is None
        tails = []
        for log in (shop, reader):
            tail: aio.UnaryStreamMultiCallable[bytes, bytes] = log.channel.unary_stream("/replicad.wire.v1.Log/Tail")
            tails.append(tail(TAIL_REQUEST, metadata=log.metadata))
            await tails[-1].read()

        listed = cli.objects("tokens", "list", "--file", str(tokens))
        assert [each["name"] for each in listed] == [*Role, "expired", "shop"]
        assert made["token"] not in tokens.read_text()
        assert cli.objects("tokens", "revoke", "shop", "--all", "--file", str(tokens)) == [
            {"name": "shop", "revoked": 1}
        ]
        await shop.post(b"still, until the reload")
        await node.reload()
        with pytest.raises(Unauthorized):
            await to_its_end(stream)
        assert await code_at_end(tails[0]) is grpc.StatusCode.UNAUTHENTICATED
        with pytest.raises(Unauthorized):
            await shop.post(b"no more")
        assert not tails[1].done()
        tails[1].cancel()


async def test_request_that_arrives_after_its_token_was_revoked_is_rejected(one_node: Make) -> None:
    both = principal("both", Role.WRITER, Role.READER, token="a-token-of-both")
    node = one_node(both, limits={"principal_calls": 1})
    address, tokens = node.address, node.tokens
    async with RawLog(address, token="a-token-of-both") as log:
        post: aio.StreamStreamMultiCallable[bytes, bytes] = log.channel.stream_stream("/replicad.v1.Log/Post")
        call = post(metadata=log.metadata)
        await call.wait_for_connection()  # or a status takes the one place before it

        async def is_in() -> bool:
            try:
                await log.status()
            except RateLimited:
                return True
            return False

        await eventually(is_in, what="the post, which has sent no request yet, has its caller's one place")
        tokens_file.remove(tokens, "both")
        await node.reload()
        await call.write(PostRequest(id="late", payload=b"late").SerializeToString())
        assert await code_at_end(call) is grpc.StatusCode.UNAUTHENTICATED
        async with RawLog(address, token=TOKENS["reader"]) as reader:
            with pytest.raises(NotFound):
                await reader.outcome("late")


async def test_a_stream_ends_when_its_token_expires(one_node: Make) -> None:
    node = one_node()
    ends_at = float(int(time.time()) + 3)
    tokens_file.add(node.tokens, principal("short", Role.READER, token="short-lived-token", expires_at=ends_at))
    await node.reload()
    async with RawLog(node.address, token="short-lived-token") as log:
        tail: aio.UnaryStreamMultiCallable[bytes, bytes] = log.channel.unary_stream("/replicad.wire.v1.Log/Tail")
        call = tail(TAIL_REQUEST, metadata=log.metadata)
        await call.read()
        assert await code_at_end(call) is grpc.StatusCode.UNAUTHENTICATED
        assert time.time() >= ends_at


async def test_an_invalid_tokens_file_is_reported_in_full_and_the_old_one_stays_in_use(one_node: Make) -> None:
    node = one_node()
    address, tokens = node.address, node.tokens
    good = tokens.read_text()
    tokens.write_text(good + "  - name: x\n    roles: [boss]\n  - nam: y\n    roles: []\n    hash: sha256:12\n")
    await node.reload()
    faults = [line for line in node.log.splitlines() if " event=reload_refused " in line]
    assert len(faults) == 6, faults
    tokens.write_text("principals: []\n")
    tokens.chmod(0o666)
    await node.reload()
    assert "chmod 640" in node.log
    async with RawLog(address, token=TOKENS["writer"]) as log:
        await log.post(b"as before")


async def test_an_error_in_the_config_does_not_delay_a_revocation(one_node: Make) -> None:
    node = one_node()
    config = node.config_file
    good = config.read_text()
    config.write_text(f"{good}colour: red\n")
    tokens_file.remove(node.tokens, "writer")
    await node.reload()
    config.write_text(good)
    assert " event=reload_refused " in node.log
    async with RawLog(node.address, token=TOKENS["writer"]) as log:
        with pytest.raises(Unauthorized):
            await log.post(b"revoked")


async def test_an_invalid_tokens_file_fails_check_config_and_the_start(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", nodes=1, start=()) as cluster:
        config = cluster.master.config_file
        edit_config(cluster.master, tokens_file="tokens.yaml")
        for arguments in (["--check-config"], []):
            code, _, told = await asyncio.to_thread(run, "--config", str(config), *arguments)
            assert code == ExitCode.CONFIG
            assert f": tokens_file: {config.parent}/tokens.yaml: no such tokens file; create it with " in told
        tokens_file.add(config.parent / "tokens.yaml", entries()[0])
        assert (await asyncio.to_thread(run, "--config", str(config), "--check-config"))[0] == 0


async def test_guessing_is_slowed_and_logged_and_a_valid_token_is_not_delayed(fresh_node: Make) -> None:
    """unit/security/test_guard.py tests how the delay grows."""
    node = fresh_node(tuning={"auth_failures": 3})
    address = node.address
    for least_s in (0, 0, 0, 0.1, 0.2, 0.4, 0.8):
        at = time.monotonic()
        await outcome(address, "/replicad.wire.v1.Log/Status", "guess")
        assert time.monotonic() - at >= least_s

    many = [asyncio.create_task(outcome(address, "/replicad.wire.v1.Log/Status", "guess")) for _ in range(50)]
    async with RawLog(address, token=TOKENS["writer"]) as log:
        for _ in range(10):
            await log.post(b"mine is good")
        assert not all(task.done() for task in many)
    codes = {code for code, _ in await asyncio.gather(*many)}
    assert codes == {grpc.StatusCode.UNAUTHENTICATED}
    told = [line for line in node.log.splitlines() if " event=unauthorized " in line]
    assert 1 <= len(told) <= 12, "thinned"
    assert all("reason=wrong" in line and "peer=127.0.0.1" in line for line in told)
    assert "guess" not in node.log


async def test_parallel_guesses_are_limited_except_on_authenticated_connections(
    fresh_node: Make,
) -> None:
    waiting = 8
    tuning = {"auth_failures": 1, "auth_waiting": waiting, "auth_delay_s": 60.0}
    generated = new_token()
    address = fresh_node(principal("neighbor", Role.WRITER, token=generated), tuning=tuning).address
    async with RawLog(address, token=TOKENS["writer"]) as log:
        await log.post(b"known before")
        guesses = [asyncio.create_task(outcome(address, "/replicad.wire.v1.Log/Status", "guess")) for _ in range(40)]

        async def others_ended() -> bool:
            return sum(guess.done() for guess in guesses) >= len(guesses) - waiting

        await eventually(others_ended, what="only as many guesses wait as may")
        ended = [guess.result() for guess in guesses if guess.done()]
        refused = [error_of_call(error) for code, error in ended if code is grpc.StatusCode.RESOURCE_EXHAUSTED]
        assert 1 <= len(refused) < len(guesses) - waiting
        assert all(isinstance(each, RateLimited) and each.retry_after_s for each in refused)
        await log.post(b"known still")
        async with RawLog(address, token=generated) as neighbor:
            await neighbor.post(b"a generated token is never locked out")
        for guess in guesses:
            guess.cancel()


async def test_a_rate_limit_error_has_a_retry_time_and_the_library_waits_for_it(
    one_node: Make,
) -> None:
    slow = principal("slow", Role.WRITER, token="slow-token-0", rate=20)
    slowest = principal("slowest", Role.WRITER, token="slowest-token", rate=1)
    address = one_node(slow, slowest, tuning={"burst_s": 0.5}).address
    async with RawLog(address, token="slowest-token") as log, log.post_stream() as stream:
        await stream.send([new_id() for _ in range(100)])
        assert (await stream.result()).error is None  # one frame beyond the burst is let through, and owed
        await stream.send([new_id()])
        error = (await stream.result()).error
        assert isinstance(error, RateLimited)
        assert error.retry_after_s is not None
        assert 0 < error.retry_after_s <= 101

        async with RawLog(address, token=TOKENS["writer"]) as other:
            await other.post(b"another principal is not held up")
        async with AsyncClient(address, token="slowest-token") as client:
            with pytest.raises(RateLimited):
                await client.post(b"the wait is longer than this caller's patience", timeout_s=0.2)

    async with AsyncClient(address, token="slow-token-0", timeout_s=PATIENCE_S) as client:
        began = time.monotonic()
        for _ in range(4):
            await asyncio.gather(*(client.post(b"x") for _ in range(10)))
        assert time.monotonic() - began >= (40 - 10) / 20 - 0.3
        assert len(await all_posted_async(client.post_many([b"y"] * 30))) == 30


async def test_the_total_rate_and_the_byte_rate_are_limited(one_node: Make) -> None:
    node = one_node(limits={"total_bytes": 100}, tuning={"burst_s": 100.0})
    async with RawLog(node.address, token=TOKENS["writer"]) as log:
        await log.post(bytes(9 << 10))
        with pytest.raises(RateLimited, match="bytes per second for all"):
            await log.post(bytes(9 << 10))


async def test_ids_and_changes_of_consumers_count_for_the_byte_rate(one_node: Make) -> None:
    node = one_node(limits={"principal_bytes": 1}, tuning={"burst_s": 1000.0})
    async with RawLog(node.address, token=TOKENS["writer"]) as log:
        await log.post(b"", id="a" * 128)
        with pytest.raises(RateLimited, match="bytes per second for"):
            await log.post(b"", id="b" * 128)
    async with AsyncClient(node.address, token=TOKENS["admin"], timeout_s=PATIENCE_S) as admin:
        await admin.add_consumer("first", "start")
        with pytest.raises(RateLimited, match="bytes per second for"):
            await admin.add_consumer("second", "start")


async def test_calls_of_one_principal_are_counted_over_all_its_connections(one_node: Make) -> None:
    address = one_node(limits={"principal_calls": 2}).address
    logs = [RawLog(address, token=TOKENS["writer"]) for _ in range(3)]
    streams = []
    for log in logs[:2]:
        streams.append(log.post_stream())
        await streams[-1].send([new_id()])
        assert (await streams[-1].result()).error is None
    with pytest.raises(RateLimited, match=r"limits\.principal_calls"):
        await logs[2].post(b"a third")
    async with RawLog(address, token=TOKENS["reader"]) as reader:
        await reader.status()
    for log in logs:
        await log.channel.close()


async def test_idle_streams_incomplete_requests_and_stalled_readers_time_out(one_node: Make) -> None:
    tuning = {"request_s": 0.5, "stalled_client_s": 1.0}
    node = one_node(timeouts={"idle_stream": "500ms"}, tuning=tuning)
    address = node.address
    async with RawLog(address, token=TOKENS["writer"]) as log:
        idle = log.post_stream()
        await idle.send([new_id()])
        assert (await idle.result()).error is None
        async with asyncio.timeout(CALL_S):
            assert await idle.call.code() is grpc.StatusCode.UNAVAILABLE

        both: aio.StreamStreamMultiCallable[bytes, bytes] = log.channel.stream_stream("/replicad.v1.Log/Post")
        half = both(metadata=log.metadata)
        async with asyncio.timeout(CALL_S):
            assert await half.code() is grpc.StatusCode.INVALID_ARGUMENT
        for _ in range(20):
            await log.post(bytes(1 << 20))

    async with RawLog(address, token=TOKENS["reader"]) as reader:
        tail: aio.UnaryStreamMultiCallable[bytes, bytes] = reader.channel.unary_stream("/replicad.wire.v1.Log/Tail")
        call = tail(TAIL_REQUEST, metadata=reader.metadata)
        await call.read()
        await eventually(lambda: _has(node, " event=stalled "), what="it is cut off")
        with pytest.raises(aio.AioRpcError):
            await read_all(call)


async def test_stalled_readers_use_their_principals_memory_quota_and_delay_no_other(
    one_node: Make,
) -> None:
    bystander = principal("bystander", Role.READER, token="bystander-token")
    node = one_node(bystander)
    address = node.address
    async with RawLog(address, token=TOKENS["writer"]) as log:
        posted = [await log.post(bytes(1 << 20)) for _ in range(20)]
    before = memory_of(node)
    async with RawLog(address, token=TOKENS["reader"]) as reader:
        lists: aio.UnaryStreamMultiCallable[bytes, bytes]
        lists = reader.channel.unary_stream("/replicad.wire.v1.Log/List")
        calls = [
            lists(log_pb2.ListRequest(blocks=True).SerializeToString(), metadata=reader.metadata) for _ in range(250)
        ]
        async with RawLog(address, token="bystander-token") as other:
            seen, looks = 0, 0

            async def stands_still() -> bool:
                """It takes no more memory over many looks, in each of which it served another client."""
                nonlocal seen, looks
                await other.status()
                now = memory_of(node)
                assert now - before < 500 << 20, f"{(now - before) >> 20} MiB"
                seen, looks = max(seen, now), looks + 1 if now <= seen else 0
                return looks == 50

            await eventually(stands_still, what="the node waits for its readers")
            assert (await other.list(posted[-1].offset)).records[0].payload == bytes(1 << 20)
        for call in calls[:-1]:
            call.cancel()
        async with asyncio.timeout(CALL_S):
            await read_all(calls[-1])
        assert (await reader.list(0, limit=2)).records


def memory_of(node: OneNode) -> int:
    return int(Path(f"/proc/{node.pid}/statm").read_text().split()[1]) * resource.getpagesize()


async def code_at_end(call: Any) -> grpc.StatusCode:
    """Read the stream to its end and return its status."""
    with suppress(aio.AioRpcError):
        async with asyncio.timeout(CALL_S):
            await read_all(call)
    code: grpc.StatusCode = await call.code()
    return code


async def read_all(call: Any) -> None:
    while await call.read() is not aio.EOF:
        pass


async def to_its_end(stream: RawPostStream) -> None:
    while True:
        await stream.result()


async def _has(node: OneNode, text: str) -> bool:
    return text in node.log


async def test_a_node_without_tokens_is_open_and_logs_that(tmp_path: Path) -> None:
    with (
        running_cluster(tmp_path / "cluster", nodes=1, start=(), settings={"allow_anonymous": True}) as cluster,
        Daemon(cluster.master.config_file, env=NO_TOKEN) as daemon,
    ):
        await asyncio.to_thread(daemon.wait_ready)
        assert " event=authentication_disabled " in daemon.log
        assert " event=short_token " not in daemon.log
        async with RawLog(cluster.master.address) as log:
            posted = await log.post(b"anybody")
            [record] = (await log.list(posted.offset)).records
            assert record.author == "anonymous"

            open_to_all = cluster.master.config_file.read_text()
            tokens_file.add(tmp_path / "tokens.yaml", entries()[0])
            edit_config(cluster.master, tokens_file=str(tmp_path / "tokens.yaml"))
            await asyncio.to_thread(daemon.reload)
            with pytest.raises(Unauthorized):
                await log.status()
            cluster.master.config_file.write_text(open_to_all.replace("allow_anonymous: true", ""))
            await asyncio.to_thread(daemon.reload)
            assert " event=reload_refused " in daemon.log
            with pytest.raises(Unauthorized):
                await log.status()
            cluster.master.config_file.write_text(open_to_all)
            for _ in range(2):
                await asyncio.to_thread(daemon.reload)
                await log.status()
            assert daemon.log.count(" event=authentication_disabled ") == 2, "at the start, and when it is open again"
        await asyncio.to_thread(daemon.terminate)


async def test_tls_node_without_tokens_rejects_all_clients_and_logs_that(tmp_path: Path) -> None:
    with (
        running_cluster(tmp_path / "cluster", nodes=1, start=(), tls=True) as cluster,
        Daemon(cluster.master.config_file, env=NO_TOKEN) as daemon,
    ):
        await asyncio.to_thread(daemon.wait_ready)
        assert " event=no_client_credentials " in daemon.log
        assert " event=authentication_disabled " not in daemon.log
        await asyncio.to_thread(daemon.terminate)


async def test_unauthenticated_calls_are_limited_in_number_and_time(one_node: Make) -> None:
    address = one_node(tuning={"anonymous_calls": 3}).address
    async with (
        forwarding_from("127.0.0.2", address) as forwarder,
        aio.insecure_channel(address, options=OPTIONS) as channel,
        aio.insecure_channel(forwarder, options=OPTIONS) as elsewhere,
    ):
        watch: aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(HEALTH_WATCH)
        watching = [watch(b"") for _ in range(2)]
        for call in watching:
            await call.read()
        assert "this address is already using half of the 3" in await _refused(watch(b""))
        watch_elsewhere: aio.UnaryStreamMultiCallable[bytes, bytes] = elsewhere.unary_stream(HEALTH_WATCH)
        from_elsewhere = watch_elsewhere(b"")  # held: older releases of gRPC end a call that nobody has
        await from_elsewhere.read()
        assert "this RPC method has reached its limit of 3 active requests" in await _refused(watch_elsewhere(b""))
        check: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/grpc.health.v1.Health/Check")
        assert await check(b"", timeout=CALL_S)  # counted for itself

        both: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream("/grpc.health.v1.Health/Check")
        half = both()
        async with asyncio.timeout(CALL_S):  # request_s, for callers with a token, is longer
            assert await half.code() is grpc.StatusCode.INVALID_ARGUMENT
        watching[0].cancel()
        await eventually(lambda: _watches(watch), what="a place is free again")


async def _refused(call: Any) -> str:
    with pytest.raises(aio.AioRpcError) as caught:
        await call.read()
    assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    return str(caught.value.details())


async def _watches(watch: Any) -> bool:
    call = watch(b"")
    try:
        await call.read()
    except aio.AioRpcError:
        return False
    call.cancel()
    return True
