"""Verify tokens so that failed logins delay only the offending address (docs/internals/adr/0034).

To a node, all gateway clients appear to come from one address. A node delays its responses to invalid tokens, and
locks out an address that has too many delayed responses pending. A single client guessing tokens could therefore lock
out the entire gateway. To prevent this, the gateway verifies fewer new tokens than that at a time, and applies the
nodes' :class:`~replicad.security.guard.Guard` to its own clients.

Nothing is cached by principal name, because tokens that share a name can have different roles and streams.
Signed tokens cannot be guessed, and have their own queues (signed_logins.py).
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple
from weakref import WeakValueDictionary

from replicad.config.role import Role
from replicad.config.tuning import Tuning
from replicad.errors import ErrorVariant, Forbidden, NotMaster, ServiceError, Unauthorized, Unavailable
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.login_queue import LoginQueue
from replicad.gateway.signed_logins import SignedLogins
from replicad.gateway.tuning import TIMEOUT_S, GatewayTuning
from replicad.process.logger import get_logger
from replicad.security.guard import Guard, host_of, remember
from replicad.security.roles import LoginRejected, hash_of, is_generated, is_jwt
from replicad.wire.v1.log_pb2 import PrincipalResponse

ADDRESS_CHECKS = 4  # concurrent token checks per address
#: Generated tokens have their own, larger queue, because nodes reject them without delay and they need no lockout.
ADDRESS_GENERATED_CHECKS = 12
MAX_CHECKS = Tuning().auth_waiting // 4  # concurrent checks per pool: addresses with recent failures, and all others
MAX_VERIFIED = 16_384  # cached (token, address) pairs, about 300 bytes each

WRONG_TOKEN = "invalid token: it is wrong, revoked or expired, or belongs to another cluster"  # noqa: S105
HIDDEN_ERROR = "the log is unavailable; try again, or ask its operator to check the gateway's log"
LOGIN_REQUIRED = (
    "missing or invalid token: send `Authorization: Bearer TOKEN`, or use the token as the Basic auth password"
)

_log = get_logger("replicad.gateway")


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
        self._signed = SignedLogins(cluster)
        # LRU set of (token hash, address) pairs.
        self._verified: OrderedDict[tuple[str, str], None] = OrderedDict()
        self._principals: OrderedDict[str, _CachedPrincipal] = OrderedDict()  # by the token's hash
        self._queues = WeakValueDictionary[tuple[str, bool], LoginQueue]()  # by address and kind of token
        # Addresses with recent failures use separate slots, so that their guesses do not delay other clients.
        self._suspect_slots = asyncio.Semaphore(MAX_CHECKS)
        self._other_slots = asyncio.Semaphore(MAX_CHECKS)

    async def verify(self, token: str, peer: str, *, timeout_s: float) -> str:
        """Verify the client's token with a node, and return :meth:`caller_of`. Raises ServiceError.

        Pass that error, and any later one of the same request, to :meth:`failed`.
        """
        if is_jwt(token):
            await self._signed.verify(token, peer, timeout_s=timeout_s)
            return self._signed.subject_of(token).name
        token_hash = hash_of(token)
        key = (token_hash, host_of(peer))
        if key not in self._verified:
            is_guessable = not is_generated(token)
            if is_guessable:
                self._guard.check(peer)
            async with self._slot_for_check(peer, timeout_s, is_guessable=is_guessable):
                if key not in self._verified:  # another request may have verified it meanwhile
                    await self._cluster.verify_token(token, timeout_s=timeout_s)
        remember(self._verified, key, None, limit=MAX_VERIFIED)
        return token_hash

    async def failed(self, token: str, peer: str, exc: ServiceError) -> None:
        """Handle a request's error, and raise another one if the client must not see it.

        For Unauthorized, a failed login is recorded. With an ordinary token, the error is also delayed.
        """
        token_hash = hash_of(token)
        if isinstance(exc, Unauthorized):
            self._principals.pop(token_hash, None)
            if is_jwt(token):  # the node's message gives a reason only if the signature is valid
                self._signed.rejected(token, exc)
                await self._guard.failed(peer, LoginRejected("wrong", detail=exc.message), is_guess=False)
                return
            self._verified.pop((token_hash, host_of(peer)), None)
            await self._guard.failed(peer, LoginRejected("wrong"))
            raise Unauthorized(WRONG_TOKEN) from exc
        if isinstance(exc, Forbidden) and exc.variant == ErrorVariant.LIMITED and not is_jwt(token):
            self._principals.pop(token_hash, None)  # the token's streams may have changed
        may_name_nodes = exc.code >= 500 or isinstance(exc, NotMaster)
        if may_name_nodes and exc.variant in ("", ErrorVariant.OLD_RELEASE) and self._is_outsider(token, peer):
            _log.warning("gateway_read_failed", f"an outsider's request failed: {exc.message}", peer=host_of(peer))
            hidden = Unavailable(HIDDEN_ERROR, offset=exc.offset, retry_after_s=exc.retry_after_s)
            hidden.applied = exc.applied  # a writer's token may have been revoked during its post
            raise hidden from exc

    def _is_outsider(self, token: str, peer: str) -> bool:
        """Return whether errors must not reveal the nodes, because the token may be a customer's."""
        if is_jwt(token):
            return self._signed.subject_of(token).is_limited
        return (hash_of(token), host_of(peer)) not in self._verified

    def caller_of(self, token: str) -> str:
        """Return the name under which a verified token's usage is limited: its hash, or a signed token's principal."""
        return self._signed.subject_of(token).name if is_jwt(token) else hash_of(token)

    async def principal(self, token: str, *, refresh: bool = False, timeout_s: float = TIMEOUT_S) -> PrincipalResponse:
        """Return a token's principal. Call :meth:`verify` first. Raises ServiceError.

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

    def _slot_for_check(self, peer: str, timeout_s: float, *, is_guessable: bool) -> AbstractAsyncContextManager[None]:
        """Acquire a token verification slot for this peer. Raises RateLimited."""
        slots = ADDRESS_CHECKS if is_guessable else ADDRESS_GENERATED_CHECKS
        queue = self._queues.setdefault((host_of(peer), is_guessable), LoginQueue(slots))
        return queue.slot(
            lambda: self._suspect_slots if self._guard.has_failed(peer) else self._other_slots,
            peer,
            timeout_s=timeout_s,
        )


def require_role(principal: PrincipalResponse, role: Role) -> None:
    """Raise Forbidden unless the principal has the role."""
    if role not in principal.roles:
        raise Forbidden(f"{principal.name} does not have the {role} role, which this request requires")
