"""Verify the callers' tokens, so that wrong ones delay only the address that sends them (docs/understand/adr/0034).

A node sees all callers of the gateway as one address. It delays its answers to wrong tokens, and while AUTH_WAITING
answers to an address are delayed, it refuses new connections of that address. So the gateway lets it delay fewer.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from weakref import WeakValueDictionary

from replicad.errors import RateLimited, Unauthorized
from replicad.gateway.cluster import Cluster
from replicad.gateway.connections import ADDRESS_CONNECTIONS
from replicad.net.guard import AUTH_DELAY_S, AUTH_FAILURES, AUTH_WAITING, Guard, host_of
from replicad.process.logger import get_logger
from replicad.security.roles import Refused, hash_of

ADDRESS_CHECKS = 4  # at a time for one address
MAX_CHECKS = AUTH_WAITING // 4  # at a time for addresses with recent failures, and as many for all others
MAX_VERIFIED = 16_384  # pairs of token and address that are remembered: about 300 bytes each

REFUSAL = "missing or invalid token: send `Authorization: Bearer TOKEN`, or the token as the password of Basic"


class _Queue:
    """The requests of one address that wait for a token check."""

    def __init__(self) -> None:
        self.turns = asyncio.Semaphore(ADDRESS_CHECKS)
        self.length = 0


class Logins:
    """Remembers the hashes of verified tokens. This grants nothing: the nodes check the token again with each call.

    A token is verified for one address. Otherwise a locked-out attacker could guess verified tokens at full speed.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        log = get_logger("replicad.gateway")
        self._guard = Guard(free=AUTH_FAILURES, waiting=AUTH_WAITING, longest_s=AUTH_DELAY_S, log=log)
        self._verified: OrderedDict[tuple[str, str], None] = OrderedDict()
        self._queues = WeakValueDictionary[str, _Queue]()
        self._turns = {has_failed: asyncio.Semaphore(MAX_CHECKS) for has_failed in (False, True)}

    @asynccontextmanager
    async def verified(self, token: str, peer: str, *, timeout_s: float) -> AsyncIterator[None]:
        """Enter when a node has accepted the token from this peer. Raises ServiceError.

        Unauthorized, also from the block, counts as a failed login and is delayed.
        """
        key = (hash_of(token), host_of(peer))
        try:
            if key not in self._verified:
                self._guard.check(peer)
                async with self._turn(peer, timeout_s):
                    if key not in self._verified:
                        await self._cluster.verify_token(token, timeout_s=timeout_s)
            self._verified[key] = None
            self._verified.move_to_end(key)
            if len(self._verified) > MAX_VERIFIED:
                self._verified.popitem(last=False)
            yield
        except Unauthorized as exc:
            self._verified.pop(key, None)
            await self._guard.failed(peer, Refused("wrong"))
            raise Unauthorized(REFUSAL) from exc

    @asynccontextmanager
    async def _turn(self, peer: str, timeout_s: float) -> AsyncIterator[None]:
        """Enter when this peer may have a token checked. Raises RateLimited."""
        queue = self._queues.setdefault(host_of(peer), _Queue())
        refusal = RateLimited("too many new or wrong tokens wait to be checked; try again", retry_after_s=1)
        if queue.length >= ADDRESS_CONNECTIONS:  # a client behind a proxy has no limit of connections
            raise refusal
        async with AsyncExitStack() as turns:
            queue.length += 1
            try:
                async with asyncio.timeout(timeout_s):
                    await turns.enter_async_context(queue.turns)
                    await turns.enter_async_context(self._turns[self._guard.has_failed(peer)])
            except TimeoutError:
                raise refusal from None
            finally:
                queue.length -= 1
            yield
