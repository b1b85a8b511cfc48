"""Verify the callers' tokens, so that wrong ones delay only the address that sends them (docs/understand/adr/0034).

A node sees all callers of the gateway as one address. It delays its answers to wrong tokens, and while AUTH_WAITING
answers to an address are delayed, it refuses new connections of that address. So the gateway lets it delay fewer.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import OrderedDict
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TypeVar
from weakref import WeakValueDictionary

from replicad.config.principals import Role
from replicad.errors import Forbidden, RateLimited, Unauthorized, Unavailable
from replicad.gateway.cluster import CHECK_TIMEOUT_S, TIMEOUT_S, Cluster
from replicad.gateway.connections import ADDRESS_CONNECTIONS
from replicad.net.guard import AUTH_DELAY_S, AUTH_FAILURES, AUTH_WAITING, Guard, host_of
from replicad.process.logger import get_logger
from replicad.security.roles import Refused, hash_of
from replicad.wire.v1.log_pb2 import PrincipalResponse

ADDRESS_CHECKS = 4  # at a time for one address
MAX_CHECKS = AUTH_WAITING // 4  # at a time for addresses with recent failures, and as many for all others
MAX_VERIFIED = 16_384  # pairs of token and address that are remembered: about 300 bytes each
PRINCIPAL_S = 10.0  # after this time, the name and the roles of a token are read again

WRONG_TOKEN = "invalid token: it is wrong, revoked or expired, or belongs to another cluster"  # noqa: S105
REFUSAL = "missing or invalid token: send `Authorization: Bearer TOKEN`, or the token as the password of Basic"

K = TypeVar("K")
V = TypeVar("V")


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
        self._principals: OrderedDict[str, tuple[float, PrincipalResponse]] = OrderedDict()  # by the token's hash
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
            _remember(self._verified, key, None)
            yield
        except Unauthorized as exc:
            self._verified.pop(key, None)
            self._principals.pop(key[0], None)
            await self._guard.failed(peer, Refused("wrong"))
            raise Unauthorized(WRONG_TOKEN) from exc

    async def principal(self, token: str) -> PrincipalResponse:
        """Return the name and the roles of a token, inside :meth:`verified`. Raises ServiceError.

        While no node answers, the last answer counts.
        """
        read_at, found = self._principals.get(key := hash_of(token), (-math.inf, None))
        if found is None or time.monotonic() - read_at >= PRINCIPAL_S:
            try:
                found = await self._cluster.principal(token, timeout_s=CHECK_TIMEOUT_S if found else TIMEOUT_S)
            except Unavailable:
                if found is None:
                    raise
            _remember(self._principals, key, (time.monotonic(), found))
        return found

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


def require_role(principal: PrincipalResponse, role: Role) -> None:
    """Raise Forbidden unless the principal has the role."""
    if role not in principal.roles:
        raise Forbidden(f"{principal.name} lacks the role {role}, which this call requires")


def _remember(known: OrderedDict[K, V], key: K, value: V) -> None:
    known[key] = value
    known.move_to_end(key)
    if len(known) > MAX_VERIFIED:
        known.popitem(last=False)
