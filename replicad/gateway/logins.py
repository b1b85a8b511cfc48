"""Verify the callers' tokens, so that wrong ones delay only the address that sends them (docs/understand/adr/0034).

A node sees all callers of the gateway as one address. It delays its answers to wrong tokens, and while AUTH_WAITING
answers to an address are delayed, it refuses new connections of that address. One caller who guesses tokens
could thus lock out the whole gateway. So the gateway has fewer than AUTH_WAITING new tokens checked at a time, and
itself delays and locks out the callers that send wrong ones.

A *principal* is the name, the roles and the streams that a token stands for. Tokens with one name can differ in the
rest, so nothing is kept by name. ``peer`` is the caller's address.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import NamedTuple, TypeVar
from weakref import WeakValueDictionary

from replicad.config.role import Role
from replicad.errors import ErrorVariant, Forbidden, RateLimited, Unauthorized, Unavailable
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.tuning import ADDRESS_CONNECTIONS, TIMEOUT_S, GatewayTuning
from replicad.net.guard import AUTH_DELAY_S, AUTH_FAILURES, AUTH_WAITING, Guard, host_of
from replicad.process.logger import get_logger
from replicad.security.roles import LoginRejected, hash_of
from replicad.wire.v1.log_pb2 import PrincipalResponse

ADDRESS_CHECKS = 4  # concurrent token checks for one address
MAX_CHECKS = AUTH_WAITING // 4  # concurrent checks for addresses with recent failures, and as many for all others
MAX_VERIFIED = 16_384  # pairs of token and address that are remembered: about 300 bytes each

WRONG_TOKEN = "invalid token: it is wrong, revoked or expired, or belongs to another cluster"  # noqa: S105
REFUSAL = "missing or invalid token: send `Authorization: Bearer TOKEN`, or the token as the password of Basic"

K = TypeVar("K")
V = TypeVar("V")


class _Queue:
    """The requests of one address that wait for a token check."""

    def __init__(self) -> None:
        self.slots = asyncio.Semaphore(ADDRESS_CHECKS)
        self.length = 0


class _CachedPrincipal(NamedTuple):
    principal: PrincipalResponse
    read_at: float  # by time.monotonic()


class Logins:
    """Remembers the hashes of verified tokens. This grants nothing: the nodes check the token again with each call.

    A token is verified for one address. Otherwise a locked-out attacker could guess verified tokens at full speed.
    """

    def __init__(self, cluster: ClusterClient, tuning: GatewayTuning) -> None:
        self._cluster = cluster
        self._tuning = tuning
        log = get_logger("replicad.gateway")
        self._guard = Guard(free=AUTH_FAILURES, waiting=AUTH_WAITING, longest_s=AUTH_DELAY_S, log=log)
        # Pairs of a token's hash and an address, as a set in the order of their last use.
        self._verified: OrderedDict[tuple[str, str], None] = OrderedDict()
        self._principals: OrderedDict[str, _CachedPrincipal] = OrderedDict()  # by the token's hash
        self._queues = WeakValueDictionary[str, _Queue]()  # by address; a queue vanishes with its last request
        # Addresses with recent failures have their own slots, so that the others do not wait behind their guesses.
        self._suspect_slots = asyncio.Semaphore(MAX_CHECKS)
        self._other_slots = asyncio.Semaphore(MAX_CHECKS)

    @asynccontextmanager
    async def verified(self, token: str, peer: str, *, timeout_s: float) -> AsyncIterator[None]:
        """Enter when a node has accepted the token from this peer. Raises ServiceError.

        Unauthorized, also from the block, counts as a failed login and is delayed.
        """
        token_hash = hash_of(token)
        key = (token_hash, host_of(peer))
        try:
            if key not in self._verified:
                self._guard.check(peer)
                async with self._slot_for_check(peer, timeout_s):
                    if key not in self._verified:  # another request may have verified it meanwhile
                        await self._cluster.verify_token(token, timeout_s=timeout_s)
            _remember(self._verified, key, None)
            yield
        except Unauthorized as exc:
            self._verified.pop(key, None)
            self._principals.pop(token_hash, None)
            await self._guard.failed(peer, LoginRejected("wrong"))
            raise Unauthorized(WRONG_TOKEN) from exc
        except Forbidden as exc:
            if exc.variant == ErrorVariant.LIMITED:  # the streams may have changed, and a retry needs the new ones
                self._principals.pop(token_hash, None)
            raise

    async def principal(self, token: str, *, refresh: bool = False, timeout_s: float = TIMEOUT_S) -> PrincipalResponse:
        """Return the principal of a token, inside :meth:`verified`. Raises ServiceError.

        ``refresh`` asks a node even if the last answer is recent. While no node answers, the last answer counts.
        """
        token_hash = hash_of(token)
        cached = self._principals.get(token_hash)
        if cached is None:
            principal = await self._cluster.principal(token, timeout_s=timeout_s)
        elif not refresh and time.monotonic() - cached.read_at < self._tuning.principal_fresh_s:
            return cached.principal
        else:
            try:
                principal = await self._cluster.principal(token, timeout_s=min(timeout_s, self._tuning.health_check_s))
            except Unavailable:
                principal = cached.principal
        _remember(self._principals, token_hash, _CachedPrincipal(principal, read_at=time.monotonic()))
        return principal

    @asynccontextmanager
    async def _slot_for_check(self, peer: str, timeout_s: float) -> AsyncIterator[None]:
        """Enter when this peer may have a token checked. Raises RateLimited."""
        queue = self._queues.setdefault(host_of(peer), _Queue())
        refusal = RateLimited("too many new or wrong tokens wait to be checked; try again", retry_after_s=1)
        if queue.length >= ADDRESS_CONNECTIONS:  # a client behind a proxy has no limit of connections
            raise refusal
        async with AsyncExitStack() as held_slots:
            queue.length += 1
            try:
                async with asyncio.timeout(timeout_s):
                    await held_slots.enter_async_context(queue.slots)
                    common_slots = self._suspect_slots if self._guard.has_failed(peer) else self._other_slots
                    await held_slots.enter_async_context(common_slots)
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
    """Store the value as the newest one. Beyond MAX_VERIFIED, forget the oldest."""
    known[key] = value
    known.move_to_end(key)
    if len(known) > MAX_VERIFIED:
        known.popitem(last=False)
