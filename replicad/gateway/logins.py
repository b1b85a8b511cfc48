"""Verify tokens so that failed logins delay only the offending address (docs/understand/adr/0034).

To a node, all gateway clients appear to come from one address. A node delays its responses to invalid tokens, and
locks out an address that has too many delayed responses pending. A single client guessing tokens could therefore lock
out the entire gateway. To prevent this, the gateway verifies fewer new tokens than that at a time, and applies the
nodes' :class:`~replicad.security.guard.Guard` to its own clients.

Nothing is cached by principal name, because tokens that share a name can have different roles and streams.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from typing import NamedTuple
from weakref import WeakValueDictionary

from replicad.config.role import Role
from replicad.config.tuning import Tuning
from replicad.errors import ErrorVariant, Forbidden, RateLimited, Unauthorized, Unavailable
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.tuning import REQUESTS, TIMEOUT_S, GatewayTuning
from replicad.process.logger import get_logger
from replicad.security.guard import Guard, host_of, remember
from replicad.security.roles import LoginRejected, hash_of, is_generated
from replicad.wire.v1.log_pb2 import PrincipalResponse

ADDRESS_CHECKS = 4  # concurrent token checks per address
#: Generated tokens have their own, larger queue, because nodes reject them without delay and they need no lockout.
ADDRESS_GENERATED_CHECKS = 12
FAILED_CHECK_S = 0.4  # a failed check keeps its slot this long, so that the nodes see no flood of invalid tokens
MAX_CHECKS = Tuning().auth_waiting // 4  # concurrent checks per pool: addresses with recent failures, and all others
MAX_VERIFIED = 16_384  # cached (token, address) pairs, about 300 bytes each

WRONG_TOKEN = "invalid token: it is wrong, revoked or expired, or belongs to another cluster"  # noqa: S105
LOGIN_REQUIRED = (
    "missing or invalid token: send `Authorization: Bearer TOKEN`, or use the token as the Basic auth password"
)

_log = get_logger("replicad.gateway")


class _Queue:
    """Requests from one address that are waiting for token verification."""

    def __init__(self, slots: int) -> None:
        self.slots = asyncio.Semaphore(slots)
        self.length = 0


class _CachedPrincipal(NamedTuple):
    principal: PrincipalResponse
    read_at: float  # from time.monotonic()


class Logins:
    """Verifies tokens with a node and caches the results by token hash.

    The cache itself grants no access, since nodes check the token on every RPC. A token is verified separately for each
    client address. Otherwise, a locked-out attacker could guess cached tokens without being throttled.
    """

    def __init__(self, cluster: ClusterClient, tuning: GatewayTuning) -> None:
        self._cluster = cluster
        self._tuning = tuning
        self._guard = Guard(Tuning(), _log)
        # LRU set of (token hash, address) pairs.
        self._verified: OrderedDict[tuple[str, str], None] = OrderedDict()
        self._principals: OrderedDict[str, _CachedPrincipal] = OrderedDict()  # by the token's hash
        self._queues = WeakValueDictionary[tuple[str, bool], _Queue]()  # by address and kind of token
        # Addresses with recent failures use separate slots, so that their guesses do not delay other clients.
        self._suspect_slots = asyncio.Semaphore(MAX_CHECKS)
        self._other_slots = asyncio.Semaphore(MAX_CHECKS)

    @asynccontextmanager
    async def verified(self, token: str, peer: str, *, timeout_s: float) -> AsyncIterator[None]:
        """Verify the client's token with a node, then run the ``async with`` block. Raises ServiceError.

        If verification or the block raises Unauthorized, a failed login is recorded and the error is delayed.
        """
        token_hash = hash_of(token)
        key = (token_hash, host_of(peer))
        try:
            if key not in self._verified:
                is_guessable = not is_generated(token)
                if is_guessable:
                    self._guard.check(peer)
                async with self._slot_for_check(peer, timeout_s, is_guessable=is_guessable):
                    if key not in self._verified:  # another request may have verified it meanwhile
                        await self._cluster.verify_token(token, timeout_s=timeout_s)
            remember(self._verified, key, None, limit=MAX_VERIFIED)
            yield
        except Unauthorized as exc:
            self._verified.pop(key, None)
            self._principals.pop(token_hash, None)
            await self._guard.failed(peer, LoginRejected("wrong"))
            raise Unauthorized(WRONG_TOKEN) from exc
        except Forbidden as exc:
            if exc.variant == ErrorVariant.LIMITED:  # evict it: the token's streams may have changed
                self._principals.pop(token_hash, None)
            raise

    async def principal(self, token: str, *, refresh: bool = False, timeout_s: float = TIMEOUT_S) -> PrincipalResponse:
        """Return a token's principal. Must be called inside :meth:`verified`. Raises ServiceError.

        If ``refresh`` is set, query a node even if the cached principal has not expired. If no node responds, fall back
        to the cached principal.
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
        remember(self._principals, token_hash, _CachedPrincipal(principal, time.monotonic()), limit=MAX_VERIFIED)
        return principal

    @asynccontextmanager
    async def _slot_for_check(self, peer: str, timeout_s: float, *, is_guessable: bool) -> AsyncIterator[None]:
        """Acquire a token verification slot for this peer. Raises RateLimited."""
        slots = ADDRESS_CHECKS if is_guessable else ADDRESS_GENERATED_CHECKS
        queue = self._queues.setdefault((host_of(peer), is_guessable), _Queue(slots))
        if queue.length >= REQUESTS:
            raise _queue_is_full(peer)
        with ExitStack() as held_slots:
            queue.length += 1
            try:
                async with asyncio.timeout(timeout_s):
                    await queue.slots.acquire()
                    held_slots.callback(lambda: queue.slots.release())  # noqa: PLW0108 - keeps the queue alive
                    common_slots = self._suspect_slots if self._guard.has_failed(peer) else self._other_slots
                    await common_slots.acquire()
                    held_slots.callback(common_slots.release)
            except TimeoutError:
                raise _queue_is_full(peer) from None
            finally:
                queue.length -= 1
            try:
                yield
            except Unauthorized:
                asyncio.get_running_loop().call_later(FAILED_CHECK_S, held_slots.pop_all().close)
                raise


def _queue_is_full(peer: str) -> RateLimited:
    """Log that a token was not verified, and return the error to raise."""
    text = "too many new or invalid tokens are awaiting verification; try again"
    _log.warning("limit_reached", text, reason="logins", peer=host_of(peer))
    return RateLimited(text, retry_after_s=1)


def require_role(principal: PrincipalResponse, role: Role) -> None:
    """Raise Forbidden unless the principal has the role."""
    if role not in principal.roles:
        raise Forbidden(f"{principal.name} does not have the {role} role, which this request requires")
