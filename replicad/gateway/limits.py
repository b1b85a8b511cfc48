"""Each token's share of the gateway: of its requests, streams, memory and processor time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, closing, contextmanager

from replicad.core.shares import Shares
from replicad.errors import RateLimited
from replicad.gateway.connections import CONNECTIONS
from replicad.net.guard import host_of
from replicad.net.quota import Quota
from replicad.net.turns import Turn, Turns
from replicad.process.logger import get_logger
from replicad.security.roles import hash_of

TOKEN_BODIES_BYTES = 16 << 20  # of a token's posts and pages in flight; in memory they take several times as much
MAX_STREAMS = 256  # a stream whose client does not read holds about 5 MiB
TOKEN_STREAMS = MAX_STREAMS // 4
HASH_CHARS = len("sha256:") + 8  # in the log: enough to find the principal in the tokens file

_log = get_logger("replicad.gateway")


class TokenLimits:
    """The gateway does not know the names of principals, so it counts by the hash of the token."""

    def __init__(self, payload_bytes: int) -> None:
        token_bytes = max(TOKEN_BODIES_BYTES, payload_bytes)
        self._memory, self._token_memory = Quota(4 * token_bytes), Quota(token_bytes)
        self._requests, self._streams = Shares(), Shares()
        self._turns = Turns(_slowed)

    def turn(self, token: str) -> Turn:
        """Return the turn of a verified token."""
        return self._turns.of(hash_of(token))

    @asynccontextmanager
    async def request(self, token: str, peer: str, size_bytes: int, *, timeout_s: float) -> AsyncIterator[None]:
        """Count a request, and enter when ``size_bytes`` of memory are reserved for it. Raises RateLimited."""
        name = hash_of(token)
        if not self._requests.has_room(name, CONNECTIONS):
            raise _refusal("calls", "this token has its share of the open requests; try again", name, peer)
        with (
            _held(self._requests, name),
            closing(self._token_memory.share(name)) as own,
            closing(self._memory.share("")) as common,
        ):
            try:
                async with asyncio.timeout(timeout_s):
                    for share in (own, common) if size_bytes else ():
                        await share.take(size_bytes)
            except TimeoutError as exc:
                raise _refusal("memory", "too many large requests are in flight; try again", name, peer) from exc
            yield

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
    text = "reads of this token wait: they use more than a share of the processor"
    _log.warning("limit_reached", text, reason="processor", principal=name[:HASH_CHARS])
