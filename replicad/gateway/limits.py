"""Per-token limits on requests, event streams, exports, count queries, memory and CPU time.

These limits prevent one busy client from starving the others. Signed tokens can be minted freely, so they count by
issuer and subject instead (:mod:`replicad.limits.callers`).
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, closing, contextmanager

from aiohttp import web

from replicad.errors import Forbidden, RateLimited, ServiceError
from replicad.gateway.connections import authenticated, while_connected
from replicad.gateway.logins import Logins
from replicad.gateway.tuning import TIMEOUT_S, GatewayTuning
from replicad.limits.callers import is_subject, limits_of
from replicad.limits.fair_scheduling import FairScheduler, Pacer, TimeSlice
from replicad.limits.quota import Quota, Share
from replicad.limits.shares import SHARE, Shares
from replicad.process.logger import get_logger
from replicad.security.guard import host_of

FULL_TOKENS = 4  # the global quota accommodates this many tokens at their limit
EXCESS_STEPS_PER_S = 4  # 512 KiB per second, which takes about 1% of a CPU
HASH_CHARS = len("sha256:") + 8  # logged hash prefix, long enough to find the principal in the tokens file

_log = get_logger("replicad.gateway")


class Reservation:
    """Memory reserved for a request. It is charged to both the token's quota and the global quota."""

    def __init__(self, token_quota: Quota, common_quota: Quota, caller: str, peer: str, uncounted_bytes: int) -> None:
        self._token_quota = token_quota
        self._common_quota = common_quota
        self._caller = caller
        self._peer = peer
        self._uncounted_bytes = uncounted_bytes  # requests up to this size need no reservation
        self._shares: tuple[Share, ...] = ()  # one share per quota; empty if nothing is reserved

    async def hold(self, size_bytes: int, *, timeout_s: float) -> None:
        """Resize the reservation to ``size_bytes``, waiting if necessary. Raises RateLimited.

        The current reservation is released before a larger one is acquired, so that requests cannot deadlock.
        """
        if self._shares and size_bytes <= self._shares[-1].held_bytes:
            for share in self._shares:
                share.release(share.held_bytes - size_bytes)
            return
        self.close()
        if size_bytes <= self._uncounted_bytes:
            return
        self._shares = (self._token_quota.share(self._caller), self._common_quota.share(_pool_of(self._caller)))
        try:
            async with asyncio.timeout(timeout_s):
                for share in self._shares:
                    await share.acquire(size_bytes)
        except TimeoutError as exc:
            text = "too many large requests are in flight; try again"
            raise _limit_exceeded("memory", text, self._caller, self._peer) from exc

    def close(self) -> None:
        """Release the reserved memory."""
        for share in self._shares:
            share.close()
        self._shares = ()


class TokenLimits:
    """Enforces the per-token limits."""

    def __init__(self, logins: Logins, payload_bytes: int, tuning: GatewayTuning) -> None:
        token_bytes = max(tuning.token_bodies_bytes, payload_bytes)
        self._logins = logins
        self._tuning = tuning
        self._memory = Quota(FULL_TOKENS * token_bytes)
        self._token_memory = Quota(token_bytes)
        # These quotas are in queries, not bytes. If count queries used the memory quota, slow ones would delay posts
        # and reads.
        self._counts = Quota(FULL_TOKENS * tuning.token_counts)
        self._token_counts = Quota(tuning.token_counts)
        self._requests = Shares()
        self._streams = Shares()
        self._exports = Shares()
        self._scheduler = FairScheduler(_log_slowed)
        self._expansion = Pacer(per_s=EXCESS_STEPS_PER_S, burst=1, on_long_wait=_log_slowed)

    async def wait_to_expand(self, token: str) -> None:
        """Wait until the token may take another decompression step that its body's size and events do not justify."""
        await self._expansion.wait(self._logins.caller_of(token))

    def time_slice(self, token: str) -> TimeSlice:
        """Return the time slice that throttles a token when it exceeds its CPU share.

        The token must already have been verified.
        """
        return self._scheduler.of(self._logins.caller_of(token))

    @asynccontextmanager
    async def admitted(
        self, request: web.BaseRequest, token: str, peer: str, size_bytes: int = 0, *, timeout_s: float = TIMEOUT_S
    ) -> AsyncIterator[Reservation]:
        """Verify the token and reserve ``size_bytes`` of memory for the duration of the block. Raises ServiceError."""
        # Every request passes through here, and each nested context manager would cost as much as the checks.
        try:
            caller = await self._logins.verify(token, peer, timeout_s=timeout_s)
            authenticated(request, caller)
            if is_subject(caller) and request.method == "POST":  # its body could hold memory without reaching a node
                raise Forbidden(f"{caller} has a signed token, which can only read; use another token")
            if not self._requests.has_room(caller, self._tuning.requests):
                raise _limit_exceeded("calls", "too many concurrent requests for this token; try again", caller, peer)
            memory = Reservation(self._token_memory, self._memory, caller, peer, self._tuning.uncounted_bytes)
            self._requests.acquire(caller)
            try:
                with while_connected(request):
                    if size_bytes > self._tuning.uncounted_bytes:
                        await memory.hold(size_bytes, timeout_s=timeout_s)
                    yield memory
            finally:
                memory.close()
                self._requests.release(caller)
        except ServiceError as exc:
            await self._logins.failed(token, peer, exc)
            raise

    @asynccontextmanager
    async def count(self, token: str, peer: str, *, deadline: float) -> AsyncIterator[None]:
        """Wait for a free slot in which to run a count query.

        Raises RateLimited if no slot is free by ``deadline``, which is measured on the event loop's clock.
        """
        caller = self._logins.caller_of(token)
        with (
            closing(self._token_counts.share(caller)) as of_token,
            closing(self._counts.share(_pool_of(caller))) as of_all,
        ):
            try:
                async with asyncio.timeout_at(deadline):
                    await of_token.acquire(1)
                    await of_all.acquire(1)
            except TimeoutError as exc:
                raise _limit_exceeded("memory", "too many count queries are running; try again", caller, peer) from exc
            yield

    def stream(self, token: str, peer: str) -> AbstractContextManager[None]:
        """Return a context manager that holds an event stream slot. Raises RateLimited."""
        caller = self._logins.caller_of(token)
        total_limit = _total_for(caller, self._tuning.streams)
        token_limit = self._tuning.token_streams
        if self._streams.total >= total_limit or _is_at_limit(self._streams, caller, token_limit):
            limits = _limits_text(caller, token_limit, total_limit)
            text = f"too many streams: {limits}; close an event stream and try again"
            raise _limit_exceeded("streams", text, caller, peer)
        return _held(self._streams, caller)

    def export(self, token: str, peer: str) -> AbstractContextManager[None]:
        """Return a context manager that holds a slot for an evidence or CSV export. Raises RateLimited.

        An export can last for hours, so it would block posts and reads if it used the memory quota instead.
        """
        caller = self._logins.caller_of(token)
        token_limit = self._tuning.token_exports
        total_limit = _total_for(caller, FULL_TOKENS * token_limit)
        if self._exports.total >= total_limit or _is_at_limit(self._exports, caller, token_limit):
            text = f"too many exports: {_limits_text(caller, token_limit, total_limit)}; try again"
            raise _limit_exceeded("memory", text, caller, peer)
        return _held(self._exports, caller)


def _pool_of(caller: str) -> str:
    """Return the caller's name in a global quota. Signed tokens have a pool of their own, so they cannot stop posts."""
    return "signed" if is_subject(caller) else ""


def _total_for(caller: str, total_limit: int) -> int:
    """Return the limit for all callers together. Several issuers must still leave room for ordinary tokens."""
    return math.ceil(SHARE * total_limit) if is_subject(caller) else total_limit


def _is_at_limit(shares: Shares, caller: str, token_limit: int) -> bool:
    return any(shares.of(name) >= limit for name, limit in limits_of(caller, token_limit).items())


def _limits_text(caller: str, token_limit: int, total_limit: int) -> str:
    if not is_subject(caller):
        return f"the limits are {token_limit} per token and {total_limit} in total"
    subject_limit, entry_limit = limits_of(caller, token_limit).values()
    return f"the limits are {subject_limit} per subject, {entry_limit} per issuer and {total_limit} in total"


def _shown(caller: str) -> str:
    return caller if is_subject(caller) else caller[:HASH_CHARS]


@contextmanager
def _held(shares: Shares, caller: str) -> Iterator[None]:
    """Hold one of the token's request, stream or export slots for the duration of the block."""
    shares.acquire(caller)
    try:
        yield
    finally:
        shares.release(caller)


def _limit_exceeded(limit: str, text: str, caller: str, peer: str) -> RateLimited:
    """Log that a token has reached a limit, and return the error to raise."""
    _log.warning("limit_reached", text, reason=limit, principal=_shown(caller), peer=host_of(peer))
    return RateLimited(text, retry_after_s=1)


def _log_slowed(caller: str) -> None:
    text = "throttling requests for this token because it exceeds its CPU share"
    _log.warning("limit_reached", text, reason="processor", principal=_shown(caller))
