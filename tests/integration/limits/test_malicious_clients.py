"""Test that clients cannot exceed the permissions of their own or a stolen token, using real nodes over TLS.

The threat model cites these tests. See test_wire_abuse.py for malformed requests and test_access_control.py for roles.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc import aio

from replicad.client import Encryption
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.errors import BadRequest, IdConflict, RateLimited, TooLarge, Unauthorized
from replicad.log.record import decode_headers
from replicad.security import fernet_keys, tokens_file
from replicad.security.roles import hash_of, new_token
from tests.support.certificates import TlsIdentity, rpc_status
from tests.support.commandline import CommandLine
from tests.support.fake_master import REPLICATE
from tests.support.nodes import raw_logs, reload, wait_in_sync
from tests.support.rawlog import LOG, TAIL_REQUEST, RawLog, new_id
from tests.support.waiting import PATIENCE_S, eventually

RATE, BURST_S, FRAME = 20, 2, 10
CLIENT = (Role.READER, Role.WRITER)
TOKENS = {name: new_token() for name in ("alice", "mallory", "flooder", "stolen", "guesser")}
ENCRYPTION = Encryption.from_keys([fernet_keys.generate()])
SECRET = b"pay 100 to bob"


@pytest.fixture(scope="module")
def tokens(tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("people") / "tokens.yaml"
    for name, token in TOKENS.items():
        rate = RATE if name == "flooder" else 0
        roles = [Role.WRITER] if name == "guesser" else CLIENT
        tokens_file.add(file, Principal(name, frozenset(roles), hash=hash_of(token), rate=rate))
    return file


@pytest.fixture(scope="module")
def tls() -> bool:
    return True


@pytest.fixture(scope="module")
def settings(tokens: Path) -> Mapping[str, object]:
    return {"failover": "manual", "tokens_file": str(tokens), "tuning": {"burst_s": BURST_S}}


def log_of(cluster: DevCluster, name: str, *, node: str = "node-1") -> RawLog:
    credentials = TlsIdentity(Path(str(cluster.layout.ca_file))).credentials()
    return RawLog(cluster.node(node).address, token=TOKENS[name], credentials=credentials)


@pytest.fixture
async def alice(cluster: DevCluster) -> AsyncIterator[RawLog]:
    async with log_of(cluster, "alice") as log:
        yield log


@pytest.fixture
async def mallory(cluster: DevCluster) -> AsyncIterator[RawLog]:
    async with log_of(cluster, "mallory") as log:
        yield log


async def test_a_client_cannot_forge_the_author_or_write_reserved_records(cluster: DevCluster, mallory: RawLog) -> None:
    async with raw_logs(cluster) as logs:
        before = await wait_in_sync(logs)
        refused: list[tuple[type[Exception], dict[str, Any]]] = [
            (BadRequest, {"id": f"replicad:epoch:{before.epoch + 1}"}),
            (BadRequest, {"headers": {"replicad:author": "alice"}}),
            (BadRequest, {"headers": {"replicad:encrypted": "fernet:not-a-tag"}}),
            (TooLarge, {"payload": bytes((1 << 20) + 1)}),
        ]
        for error, post in refused:
            with pytest.raises(error):
                await mallory.post(**post)
        shown = TlsIdentity(Path(str(cluster.layout.ca_file)))
        said = await rpc_status(cluster.node("node-2").address, shown, REPLICATE, token=TOKENS["mallory"])
        assert said.startswith("UNAUTHENTICATED: this call requires the certificate of a node")
        after = await wait_in_sync(logs)
        assert (after.size, after.root) == (before.size, before.root)

        mallory.metadata = (*mallory.metadata, ("author", "alice"), ("x-author", "alice"))
        posted = await mallory.post(b"from alice, really", headers={"author": "alice"}, w="all")
        for log in logs.values():
            [record] = (await log.list(posted.offset, limit=1, min_offset=posted.offset)).records
            assert record.author == "mallory"


async def test_writer_cannot_confirm_guessed_content_of_known_id(cluster: DevCluster, alice: RawLog) -> None:
    await alice.post(SECRET, id=(known := new_id()))
    async with log_of(cluster, "guesser") as guesser:
        with pytest.raises(IdConflict):
            await guesser.post(b"pay 99 to bob", id=known)
        with pytest.raises(IdConflict):
            await guesser.post(SECRET, id=known)


async def test_a_flood_on_many_connections_is_limited_per_principal_and_delays_no_other(
    cluster: DevCluster, alice: RawLog
) -> None:
    over = asyncio.Event()
    taken = refused = 0

    async def flood() -> None:
        nonlocal taken, refused
        async with log_of(cluster, "flooder") as log, log.post_stream() as stream:
            while not over.is_set():
                await stream.send([new_id() for _ in range(FRAME)])
                error = (await stream.result()).error
                assert error is None or isinstance(error, RateLimited)
                taken, refused = taken + (error is None), refused + (error is not None)

    async def is_refused() -> bool:
        return refused > taken

    began = time.monotonic()
    floods = [asyncio.create_task(flood()) for _ in range(8)]
    offsets = [(await alice.post(b"in between", w="majority")).offset for _ in range(50)]
    await eventually(is_refused, what="most of the flood is refused")
    over.set()
    await asyncio.gather(*floods)
    assert len(set(offsets)) == 50
    assert FRAME * taken <= RATE * (BURST_S + time.monotonic() - began) + FRAME


async def test_an_id_used_by_another_author_is_a_conflict_and_never_a_duplicate(alice: RawLog, mallory: RawLog) -> None:
    """All writers share one id space: a client that guesses an id can take it, and the owner gets a conflict."""
    taken = await mallory.post(b"mine now", id="invoice-4711")
    with pytest.raises(IdConflict) as caught:
        await alice.post(b"the invoice", id="invoice-4711")
    assert caught.value.offset == taken.offset
    assert (await alice.list(taken.offset, limit=1)).records[0].author == "mallory"


async def test_a_content_tag_copied_by_another_author_is_a_conflict_in_either_order(
    alice: RawLog, mallory: RawLog
) -> None:
    async def post(log: RawLog, message_id: str, payload: bytes, headers: bytes) -> tuple[int, bool]:
        posted = await log.post(payload, id=message_id, headers=decode_headers(headers))
        return posted.offset, posted.duplicate

    mine = ENCRYPTION.seal("after", SECRET)
    garbage = bytes(len(mine.payload))
    offset, _ = await post(alice, "after", *mine)
    with pytest.raises(IdConflict):
        await post(mallory, "after", garbage, mine.headers)
    retry = ENCRYPTION.seal("after", SECRET)
    assert retry.payload != mine.payload
    assert await post(alice, "after", *retry) == (offset, True)
    with pytest.raises(IdConflict):
        await post(mallory, "after", *retry)  # fresh ciphertext of the same, but not the author's
    assert await post(mallory, "after", *mine) == (offset, True)  # to the byte what is there

    mine = ENCRYPTION.seal("before", SECRET)
    await post(mallory, "before", garbage, mine.headers)
    with pytest.raises(IdConflict):  # and not "duplicate", of a message that nobody has
        await post(alice, "before", *mine)


async def test_a_revoked_token_is_valid_on_each_node_until_that_node_reloads(
    cluster: DevCluster, tokens: Path, alice: RawLog
) -> None:
    names = [node.name for node in cluster.nodes]
    async with AsyncExitStack() as stack:
        logs = {name: await stack.enter_async_context(log_of(cluster, "stolen", node=name)) for name in names}
        tails = {}
        for name, log in logs.items():
            tail: aio.UnaryStreamMultiCallable[bytes, bytes] = log.channel.unary_stream(f"{LOG}/Tail")
            tails[name] = asyncio.create_task(_end_of(tail(TAIL_REQUEST, metadata=log.metadata)))
            await log.status()
        stream = await stack.enter_async_context(logs["node-1"].post_stream())
        await stream.send([new_id()])
        assert (await stream.result()).error is None

        CommandLine({}).succeeds("tokens", "revoke", "stolen", "--all", "--file", str(tokens), "--output", "json")
        await logs["node-1"].post(b"still")
        for name in reversed(names):  # the master last: until then posts go on
            assert not tails[name].done()
            await logs["node-1"].post(b"still")
            await reload(cluster, name)
            async with asyncio.timeout(PATIENCE_S):
                assert await tails[name] is grpc.StatusCode.UNAUTHENTICATED
            with pytest.raises(Unauthorized):
                await logs[name].status()
        assert await _end_of(stream.call) is grpc.StatusCode.UNAUTHENTICATED
        with pytest.raises(Unauthorized):
            await logs["node-1"].post(b"no more")
    assert (await alice.post(b"mine is good", w="all")).nodes == 3


async def _end_of(call: Any) -> grpc.StatusCode:
    with suppress(aio.AioRpcError):
        while await call.read() is not aio.EOF:
            pass
    code: grpc.StatusCode = await call.code()
    return code
