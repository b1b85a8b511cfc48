"""Each token's share of the gateway: of its requests, streams, memory and processor time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, closing, contextmanager

from aiohttp import web

from replicad.core.shares import Shares
from replicad.errors import RateLimited
from replicad.gateway.cluster import TIMEOUT_S
from replicad.gateway.connections import BUFFER_BYTES, CONNECTIONS, while_connected
from replicad.gateway.logins import Logins
from replicad.net.guard import host_of
from replicad.net.quota import Quota, Share
from replicad.net.turns import Turn, Turns
from replicad.process.logger import get_logger
from replicad.security.roles import hash_of

TOKEN_BODIES_BYTES = 16 << 20  # of a token's posts and pages in flight; in memory they take several times as much
MAX_STREAMS = 256  # a stream whose client does not read holds about 5 MiB
TOKEN_STREAMS = MAX_STREAMS // 4
HASH_CHARS = len("sha256:") + 8  # in the log: enough to find the principal in the tokens file

_log = get_logger("replicad.gateway")


class Reservation:
    """The memory that one request holds, of its token's quota and of the common one."""

    def __init__(self, own: Quota, common: Quota, name: str, peer: str) -> None:
        self._own, self._common, self._name, self._peer = own, common, name, peer
        self._shares: tuple[Share, ...] = ()

    async def hold(self, size_bytes: int, *, timeout_s: float) -> None:
        """Wait until the request holds exactly ``size_bytes``. Raises RateLimited.

        It first returns what it holds, so that two requests never wait for each other.
        """
        if self._shares and size_bytes <= self._shares[-1].held_bytes:
            for share in self._shares:
                share.give(share.held_bytes - size_bytes)
            return
        self.close()
        if size_bytes <= BUFFER_BYTES:  # each connection may buffer as much anyway
            return
        self._shares = self._own.share(self._name), self._common.share("")
        try:
            async with asyncio.timeout(timeout_s):
                for share in self._shares:
                    await share.take(size_bytes)
        except TimeoutError as exc:
            text = "too many large requests are in flight; try again"
            raise _refusal("memory", text, self._name, self._peer) from exc

    def close(self) -> None:
        """Return all memory."""
        for share in self._shares:
            share.close()
        self._shares = ()


class TokenLimits:
    """Admits requests. It counts by the hash of the token, which needs no call to a node."""

    def __init__(self, logins: Logins, payload_bytes: int) -> None:
        token_bytes = max(TOKEN_BODIES_BYTES, payload_bytes)
        self._logins, self._memory, self._token_memory = logins, Quota(4 * token_bytes), Quota(token_bytes)
        self._requests, self._streams = Shares(), Shares()
        self._turns = Turns(_slowed)

    def turn(self, token: str) -> Turn:
        """Return the turn of a verified token."""
        return self._turns.of(hash_of(token))

    @asynccontextmanager
    async def admitted(
        self, request: web.BaseRequest, token: str, peer: str, size_bytes: int = 0, *, timeout_s: float = TIMEOUT_S
    ) -> AsyncIterator[Reservation]:
        """Enter when the token is verified, and ``size_bytes`` of memory are reserved. Raises ServiceError."""
        name = hash_of(token)
        async with self._logins.verified(token, peer, timeout_s=timeout_s), while_connected(request):
            if not self._requests.has_room(name, CONNECTIONS):
                raise _refusal("calls", "this token has its share of the open requests; try again", name, peer)
            memory = Reservation(self._token_memory, self._memory, name, peer)
            with _held(self._requests, name), closing(memory):
                await memory.hold(size_bytes, timeout_s=timeout_s)
                yield memory

    def stream(self, token: str, peer: str) -> AbstractContextManager[None]:
        """Count a stream while the context lasts. Raises RateLimited."""
        name = hash_of(token)
        if self._streams.total >= MAX_STREAMS or self._streams.of(name) >= TOKEN_STREAMS:
            text = f"too many streams: the limits are {TOKEN_STREAMS} for a token and {MAX_STREAMS} in all; close one"
            raise _refusal("streams", text, name, peer)
        return _held(self._streams, name)


@contextmanager
def _held(shares: Shares, name: str) -> Iterator[None]:
    shares.take(name)
    try:
        yield
    finally:
        shares.give(name)


def _refusal(limit: str, text: str, name: str, peer: str) -> RateLimited:
    _log.warning("limit_reached", text, reason=limit, principal=name[:HASH_CHARS], peer=host_of(peer))
    return RateLimited(text, retry_after_s=1)


def _slowed(name: str) -> None:
    text = "requests of this token wait: they use more than a share of the processor"
    _log.warning("limit_reached", text, reason="processor", principal=name[:HASH_CHARS])
