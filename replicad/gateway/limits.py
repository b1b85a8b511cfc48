"""Each token's share of the gateway: of its requests, streams, counts, memory and processor time.

Without shares, one busy client could starve all others. ``peer`` is the client's address.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, closing, contextmanager

from aiohttp import web

from replicad.core.shares import Shares
from replicad.errors import RateLimited
from replicad.gateway.connections import while_connected
from replicad.gateway.logins import Logins
from replicad.gateway.tuning import TIMEOUT_S, GatewayTuning
from replicad.net.fair_scheduling import FairScheduler, TimeSlice
from replicad.net.guard import host_of
from replicad.net.quota import Quota, Share
from replicad.process.logger import get_logger
from replicad.security.roles import hash_of

FULL_TOKENS = 4  # the common memory suffices for this many tokens at their limit
HASH_CHARS = len("sha256:") + 8  # in the log: enough to find the principal in the tokens file

_log = get_logger("replicad.gateway")


class Reservation:
    """The memory that one request holds, of its token's quota and of the common one."""

    def __init__(
        self, token_quota: Quota, common_quota: Quota, token_hash: str, peer: str, uncounted_bytes: int
    ) -> None:
        self._token_quota = token_quota
        self._common_quota = common_quota
        self._token_hash = token_hash
        self._peer = peer
        self._uncounted_bytes = uncounted_bytes  # a request up to this size holds nothing
        self._shares: tuple[Share, ...] = ()  # what the request holds of each quota; empty if nothing

    async def hold(self, size_bytes: int, *, timeout_s: float) -> None:
        """Wait until the request holds exactly ``size_bytes``. Raises RateLimited.

        To get more, it first returns what it holds, so that two requests never wait for each other.
        """
        if self._shares and size_bytes <= self._shares[-1].held_bytes:
            for share in self._shares:
                share.give(share.held_bytes - size_bytes)
            return
        self.close()
        if size_bytes <= self._uncounted_bytes:
            return
        # A quota has a limit for each name. In the common one, all requests use the same name.
        self._shares = (self._token_quota.share(self._token_hash), self._common_quota.share(""))
        try:
            async with asyncio.timeout(timeout_s):
                for share in self._shares:
                    await share.take(size_bytes)
        except TimeoutError as exc:
            text = "too many large requests are in flight; try again"
            raise _logged_refusal("memory", text, self._token_hash, self._peer) from exc

    def close(self) -> None:
        """Return all memory."""
        for share in self._shares:
            share.close()
        self._shares = ()


class TokenLimits:
    """Admits requests. It counts by the hash of the token, which needs no call to a node."""

    def __init__(self, logins: Logins, payload_bytes: int, tuning: GatewayTuning) -> None:
        token_bytes = max(tuning.token_bodies_bytes, payload_bytes)
        self._logins = logins
        self._tuning = tuning
        self._memory = Quota(FULL_TOKENS * token_bytes)
        self._token_memory = Quota(token_bytes)
        # These two are numbers of counts, not bytes. In the quota for memory, long counts would delay posts and pages.
        self._counts = Quota(FULL_TOKENS * tuning.token_counts)
        self._token_counts = Quota(tuning.token_counts)
        self._requests = Shares()
        self._streams = Shares()
        self._turns = FairScheduler(_log_slowed)

    def turn(self, token: str) -> TimeSlice:
        """Return the turn of a verified token. Work in it is slowed down beyond a share of the processor."""
        return self._turns.of(hash_of(token))

    @asynccontextmanager
    async def admitted(
        self, request: web.BaseRequest, token: str, peer: str, size_bytes: int = 0, *, timeout_s: float = TIMEOUT_S
    ) -> AsyncIterator[Reservation]:
        """Enter when the token is verified, and ``size_bytes`` of memory are reserved. Raises ServiceError."""
        token_hash = hash_of(token)
        async with self._logins.verified(token, peer, timeout_s=timeout_s), while_connected(request):
            if not self._requests.has_room(token_hash, self._tuning.requests):
                raise _logged_refusal(
                    "calls", "this token has its share of the open requests; try again", token_hash, peer
                )
            memory = Reservation(self._token_memory, self._memory, token_hash, peer, self._tuning.uncounted_bytes)
            with _held(self._requests, token_hash), closing(memory):
                await memory.hold(size_bytes, timeout_s=timeout_s)
                yield memory

    @asynccontextmanager
    async def count(self, token: str, peer: str, *, deadline: float) -> AsyncIterator[None]:
        """Enter when the token may keep the rows of one more count. Raises RateLimited at the loop's ``deadline``."""
        token_hash = hash_of(token)
        with closing(self._token_counts.share(token_hash)) as of_token, closing(self._counts.share("")) as of_all:
            try:
                async with asyncio.timeout_at(deadline):
                    await of_token.take(1)
                    await of_all.take(1)
            except TimeoutError as exc:
                raise _logged_refusal("memory", "too many counts are running; try again", token_hash, peer) from exc
            yield

    def stream(self, token: str, peer: str) -> AbstractContextManager[None]:
        """Count a stream while the context lasts. Raises RateLimited."""
        token_hash = hash_of(token)
        total_limit = self._tuning.streams
        token_limit = self._tuning.token_streams
        if self._streams.total >= total_limit or self._streams.of(token_hash) >= token_limit:
            text = f"too many streams: the limits are {token_limit} for a token and {total_limit} in all; close one"
            raise _logged_refusal("streams", text, token_hash, peer)
        return _held(self._streams, token_hash)


@contextmanager
def _held(shares: Shares, token_hash: str) -> Iterator[None]:
    """Count one request or stream of the token while the context lasts."""
    shares.take(token_hash)
    try:
        yield
    finally:
        shares.give(token_hash)


def _logged_refusal(limit: str, text: str, token_hash: str, peer: str) -> RateLimited:
    """Log that the token has reached a limit, and return the error for its request."""
    _log.warning("limit_reached", text, reason=limit, principal=token_hash[:HASH_CHARS], peer=host_of(peer))
    return RateLimited(text, retry_after_s=1)


def _log_slowed(token_hash: str) -> None:
    text = "requests of this token wait: they use more than a share of the processor"
    _log.warning("limit_reached", text, reason="processor", principal=token_hash[:HASH_CHARS])
