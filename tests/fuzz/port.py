"""Fuzz a daemon's port with mutated RPC requests and invalid HTTP/2.

Each attack is reproducible from the seed and its sequence number. Attacks are bounded in time and size, and use only
loopback addresses. They do not use a node's own credentials; a caller with the shared token is allowed to act as the
master.
"""

from __future__ import annotations

import asyncio
import gzip
import random
import tempfile
import time
import zlib
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
from grpc import aio

from replicad.core.messages import Prepare
from replicad.errors import InternalError, PeerError
from replicad.wire.errors import error_of_call
from replicad.wire.frames import decode_master_frame
from tests.fuzz.mutate import mutate
from tests.fuzz.registry import FindingError, shown
from tests.fuzz.targets import TARGETS
from tests.support import rawhttp2
from tests.support.rawlog import OPTIONS

LOG, CONTROL, REPLICATION = (f"/replicad.wire.v1.{each}" for each in ("Log", "Control", "Replication"))
REPLICATE = f"{REPLICATION}/Replicate"
CALL_S = 1.0  # Tail never finishes, and other streams may wait for more input
RAW_S = 0.3
AT_ONCE = 4
FRAMES = 200  # frames per flood

#: For each method: whether it accepts a request stream, and the fuzz target that supplies its requests.
_METHODS: dict[str, tuple[bool, str]] = {
    "/replicad.v1.Log/Post": (False, "wire.public_requests"),
    "/replicad.v1.Log/PostStream": (True, "wire.public_requests"),
    "/replicad.v1.Log/List": (False, "wire.public_requests"),
    "/replicad.v1.Log/Tail": (False, "wire.public_requests"),
    "/replicad.v1.Log/Outcome": (False, "wire.public_requests"),
    "/replicad.v1.Log/Status": (False, "wire.public_requests"),
    f"{LOG}/PostStream": (True, "wire.post_frame"),
    f"{LOG}/List": (False, "wire.requests"),
    f"{LOG}/Tail": (False, "wire.requests"),
    f"{LOG}/Status": (False, "wire.requests"),
    f"{CONTROL}/Promote": (False, "wire.requests"),
    f"{CONTROL}/Switchover": (False, "wire.requests"),
    REPLICATE: (True, "wire.master_frame"),
    f"{REPLICATION}/Status": (False, "wire.requests"),
    f"{REPLICATION}/Batches": (False, "wire.requests"),
    f"{REPLICATION}/Base": (False, "wire.requests"),
    f"{REPLICATION}/Audit": (False, "wire.audit_request"),
    "/grpc.health.v1.Health/Check": (False, "wire.health"),
    "/grpc.health.v1.Health/Watch": (False, "wire.health"),
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo": (True, "wire.reflection"),
}
METHODS = tuple(_METHODS)


class PortFuzz:
    """Attack the nodes at ``addresses``. ``token`` is a valid client token."""

    def __init__(self, addresses: Sequence[str], *, token: str, seed: int) -> None:
        self._addresses, self._token, self._seed = addresses, token, seed
        self._inputs = {name: _without_kind(name) for _, name in _METHODS.values()}
        self.answers: Counter[str] = Counter()  # counts by attack type and outcome
        self._attacks: tuple[Callable[[str, random.Random], Awaitable[str]], ...] = (
            self._call,
            self._call,
            self._call,
            self._cancelled_call,
            self._metadata,
            self._raw_bytes,
            self._raw_frames,
            self._compressed,
            self._odd_headers,
            self._left_open,
        )

    async def run(self, *, attacks: int = 1 << 62, seconds: float = 1e9) -> int:
        """Run attacks until either limit is reached, and return how many ran. Raises FindingError."""
        deadline, numbers, done = time.monotonic() + seconds, iter(range(attacks)), 0

        async def work() -> None:
            nonlocal done
            for number in numbers:
                if time.monotonic() >= deadline:
                    return
                await self.attack(number)
                done += 1

        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(AT_ONCE):
                    group.create_task(work())
        except* FindingError as found:
            raise FindingError(str(found.exceptions[0])) from found.exceptions[0]
        return done

    async def attack(self, number: int) -> None:
        """Run the attack with the given sequence number."""
        rng = random.Random(f"{self._seed} {number}")
        attack, address = rng.choice(self._attacks), rng.choice(self._addresses)
        try:
            answer = await attack(address, rng)
        except FindingError as exc:
            raise FindingError(f"seed {self._seed}, attack {number} on {address}: {exc}") from exc
        self.answers[f"{attack.__name__.strip('_')}: {answer}"] += 1

    # --- requests sent through the gRPC library -------------------------------------------------------------------

    def _requests(self, method: str, rng: random.Random) -> list[bytes]:
        many, name = _METHODS[method]
        inputs = self._inputs[name]
        count = rng.randint(1, 5) if many else 1
        made = [
            rng.choice(inputs) if rng.random() < 0.3 else mutate(rng.choice(inputs), rng, inputs) for _ in range(count)
        ]
        return [data for data in made if not _is_believed(data)] if method == REPLICATE else made

    def _good_metadata(self, rng: random.Random) -> tuple[tuple[str, str | bytes], ...]:
        token = self._token if rng.random() < 0.9 else rng.choice(("", "x", self._token[:-1]))
        return (("authorization", f"Bearer {token}"),)

    async def _call(self, address: str, rng: random.Random) -> str:
        method = rng.choice(METHODS)
        return await self._ask(address, method, self._requests(method, rng), self._good_metadata(rng))

    async def _metadata(self, address: str, rng: random.Random) -> str:
        method = rng.choice(METHODS)
        pairs: list[tuple[str, str | bytes]] = [("authorization", f"Bearer {self._token}")] * rng.randint(0, 3)
        for number in range(rng.choice((1, 10, 200))):
            pairs.append((f"x-{number}-bin", rng.randbytes(rng.choice((0, 10, 500)))))
        pairs.append(("grpc-timeout-x", "9" * rng.choice((1, 100, 20_000))))
        rng.shuffle(pairs)
        return await self._ask(address, method, self._requests(method, rng), tuple(pairs))

    async def _ask(self, address: str, method: str, requests: list[bytes], metadata: Any) -> str:
        async with aio.insecure_channel(address, options=OPTIONS) as channel:
            call: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(method)
            try:
                async for _ in call(iter(requests), metadata=metadata, timeout=CALL_S):
                    pass
            except aio.AioRpcError as exc:
                if exc.code() is grpc.StatusCode.UNKNOWN or isinstance(error_of_call(exc), InternalError):
                    sent = ", ".join(map(shown, requests))
                    raise FindingError(f"{method} answers {exc.code().name} ({exc.details()}) to {sent}") from exc
                return exc.code().name
            return "OK"

    async def _cancelled_call(self, address: str, rng: random.Random) -> str:
        method = rng.choice(METHODS)
        async with aio.insecure_channel(address, options=OPTIONS) as channel:
            stream: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(method)
            call = stream(metadata=self._good_metadata(rng), timeout=CALL_S)
            with suppress(aio.AioRpcError, asyncio.InvalidStateError, asyncio.CancelledError):
                for data in self._requests(method, rng):
                    await call.write(data)
                if rng.random() < 0.5:
                    await call.read()
            call.cancel()
        return "cancelled"

    # --- raw bytes that no gRPC library would send ----------------------------------------------------------------

    def _opening(self, rng: random.Random, body: bytes, *, end: bool, path: str | None = None) -> bytes:
        return rawhttp2.call(path or rng.choice(METHODS), token=self._token, body=body, end=end)

    def _body(self, rng: random.Random) -> bytes:
        inputs = self._inputs["wire.post_frame"]
        data = mutate(rng.choice(inputs), rng, inputs)
        return b"\0" + len(data).to_bytes(4, "big") + data

    async def _raw_bytes(self, address: str, rng: random.Random) -> str:
        """Send a request that is mutated anywhere after the connection preface."""
        sent = self._opening(rng, self._body(rng), end=True)
        start = len(rawhttp2.PREFACE)
        return await _send(address, sent[:start] + mutate(sent[start:], rng))

    async def _raw_frames(self, address: str, rng: random.Random) -> str:
        """Send HTTP/2 frames of random types, including unknown ones, on open and closed streams."""
        parts = [self._opening(rng, self._body(rng), end=False)]
        flood = rng.random() < 0.3
        kind, flags = rng.randrange(12), rng.randrange(256)
        for _ in range(FRAMES if flood else rng.randint(1, 20)):
            if not flood:
                kind, flags = rng.randrange(12), rng.randrange(256)
            payload = rng.randbytes(rng.choice((0, 4, 5, 6, 8, 8, 40)))
            parts.append(rawhttp2.frame(kind, flags, rng.choice((0, 1, 1, 3, 2, (1 << 31) - 1)), payload))
        return await _send(address, b"".join(parts))

    async def _compressed(self, address: str, rng: random.Random) -> str:
        """Send a message flagged as compressed. It may be truncated, a gzip bomb, or missing its encoding header."""
        plain = rng.choice((b"", self._body(rng)[5:], bytes(1 << 20), bytes(32 << 20)))
        data = rng.choice((gzip.compress(plain), zlib.compress(plain), plain[:1000]))
        if rng.random() < 0.5:
            data = mutate(data, rng)
        body = bytes((rng.choice((1, 1, 1, 2, 255)),)) + len(data).to_bytes(4, "big") + data
        encoding = rng.choice(("gzip", "deflate", "identity", "snappy", ""))
        return await _send(address, self._headers_and(rng, body, [("grpc-encoding", encoding)] if encoding else []))

    async def _odd_headers(self, address: str, rng: random.Random) -> str:
        pairs = [
            (":method", rng.choice(("POST", "GET", "PUT", "", "PRI"))),
            (":scheme", rng.choice(("http", "https", "ftp"))),
            (":path", rng.choice(("/", "", "*", "/replicad.wire.v1.Log/", f"{LOG}/List/x", "//", "/\x00", *METHODS))),
            (":authority", rng.choice(("localhost", "", "a" * 100))),
            ("content-type", rng.choice(("application/grpc", "application/grpc+json", "text/html", ""))),
            ("te", rng.choice(("trailers", "gzip", ""))),
            ("grpc-timeout", rng.choice(("1n", "99999999H", "0S", "-1S", "x", "1" * 100))),
            ("authorization", rng.choice((f"Bearer {self._token}", "Bearer \u00e9", "\x7f", ""))),
        ]
        if rng.random() < 0.3:
            rng.shuffle(pairs)
        pairs = pairs[: rng.randint(1, len(pairs))] + rng.choices(pairs, k=rng.randint(0, 2))
        return await _send(address, self._with(pairs, self._body(rng)))

    def _headers_and(self, rng: random.Random, body: bytes, more: list[tuple[str, str]]) -> bytes:
        pairs = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", rng.choice(METHODS)),
            (":authority", "localhost"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            ("authorization", f"Bearer {self._token}"),
            *more,
        ]
        return self._with(pairs, body)

    def _with(self, pairs: Sequence[tuple[str, str]], body: bytes) -> bytes:
        opening = rawhttp2.PREFACE + rawhttp2.frame(rawhttp2.SETTINGS, 0, 0, b"")
        opening += rawhttp2.frame(rawhttp2.HEADERS, rawhttp2.END_HEADERS, 1, rawhttp2.headers(pairs))
        parts = [body[at : at + 16_384] for at in range(0, max(1, min(len(body), 60_000)), 16_384)]
        for number, part in enumerate(parts, 1):
            opening += rawhttp2.frame(rawhttp2.DATA, rawhttp2.END_STREAM * (number == len(parts)), 1, part)
        return opening

    async def _left_open(self, address: str, rng: random.Random) -> str:
        """Send part of a request, stall, and then abort the connection."""
        host, _, port = address.rpartition(":")
        body = self._body(rng)
        with suppress(OSError):
            _, writer = await asyncio.open_connection(host, int(port))
            writer.write(self._opening(rng, body[: rng.randrange(len(body))], end=False))
            await writer.drain()
            await asyncio.sleep(rng.choice((0, 0.05)))
            writer.transport.abort()
        return "gone"


async def _send(address: str, sent: bytes) -> str:
    try:
        answer = await asyncio.to_thread(rawhttp2.exchange, address, sent, wait_s=RAW_S)
    except OSError as exc:
        raise FindingError(f"nobody takes connections: {exc}") from exc
    return "answered" if answer else "no answer"


def _without_kind(name: str) -> list[bytes]:
    inputs = TARGETS[name].inputs()
    return [data[1:] for data in inputs] if name == "wire.requests" else inputs


def _is_believed(data: bytes) -> bool:
    try:
        frame = decode_master_frame(data)
    except PeerError:
        return False
    return isinstance(frame, Prepare) and frame.epoch > 0


def main(*, seconds: float, seed: int) -> int:
    """Run ``make fuzz TARGET=port``: attack a three-node cluster while a well-behaved client posts."""
    from tests.fuzz.honest import attacked_cluster  # noqa: PLC0415 - circular import

    print(f"port, seed {seed}", flush=True)
    with tempfile.TemporaryDirectory(prefix="replicad-fuzz-") as directory:
        try:
            told = attacked_cluster(Path(directory), seed=seed, seconds=seconds)
        except AssertionError as exc:
            print(f"  FOUND {exc}")
            return 1
        print(told)
    return 0
