"""Have a node verify signed tokens, without letting invalid ones delay the others (docs/internals/adr/0080).

New signed tokens are routine, and must not wait behind forged ones from the same proxy. The gateway therefore remembers
the keys of those that nodes have accepted. A token that such a key has signed queues by subject, in its issuer's pool.
Any other token queues by address. This only chooses the queue: a node still decides.

If the nodes lack an issuer's keys, each check takes seconds, because it looks for a node that has them. That issuer's
tokens then get a queue of their own, and all that are waiting share the result of one check.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import OrderedDict
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakValueDictionary

from replicad.errors import ErrorVariant, Unauthorized, Unavailable
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.login_queue import LoginQueue
from replicad.limits.callers import SEPARATOR, is_subject
from replicad.security.guard import host_of, remember
from replicad.security.roles import INVALID_CREDENTIAL, LoginRejected, hash_of
from replicad.security.signed_tokens import EXPIRED, NO_KEYS, SKEW_S, ParsedToken, PublicKey
from replicad.wire.v1.log_pb2 import PrincipalResponse

#: Concurrent checks per pool. With the pools of logins.py, their failures stay below what a node treats as a flood.
POOL_CHECKS = 3
RETRY_S = 5.0  # long enough to find a node that has the issuer's keys; the check holds a slot meanwhile
MAX_TOKENS = 16_384  # accepted ones, and again rejected ones; about 400 bytes each
MAX_KEYS = 256
REJECTED_S = 1.0  # how long a rejection is repeated without asking again; the node may be about to learn a new key
EXPIRED_S = 60.0  # likewise; only a wrong clock makes an expired token valid again


class Subject(NamedTuple):
    """The name under which a token's usage is limited, and whether it is a stream-limited signed token."""

    name: str
    is_limited: bool


_UNKNOWN = Subject(f"unknown{SEPARATOR}", is_limited=True)


class _Rejection(NamedTuple):
    message: str
    valid_until: float  # monotonic time


class _KeyId(NamedTuple):
    issuer: tuple[str, str]  # with the audience
    pem: str


class SignedLogins:
    """Verifies tokens that have the form of a JWT. They cannot be guessed, so one check holds for every address."""

    def __init__(self, cluster: ClusterClient) -> None:
        self._cluster = cluster
        self._subjects: OrderedDict[str, Subject] = OrderedDict()  # by the token's hash
        self._rejections: OrderedDict[str, _Rejection] = OrderedDict()  # likewise
        self._keys: OrderedDict[_KeyId, PublicKey] = OrderedDict()  # the most recently accepted last
        self._queues = WeakValueDictionary[tuple[object, str], LoginQueue]()  # by issuer, and subject or address
        self._pools = WeakValueDictionary[object, asyncio.Semaphore]()  # by issuer
        # When a check last found no keys, in monotonic time. Nodes report that only for the issuers that they trust.
        self._keyless_at: dict[object, float] = {}  # by issuer

    def subject_of(self, token: str) -> Subject:
        """Return a token's subject. A token that is not known to be valid gets the tightest restrictions."""
        return self._subjects.get(hash_of(token), _UNKNOWN)

    async def verify(self, token: str, peer: str, *, timeout_s: float) -> None:
        """Check that a node has accepted the token. Raises ServiceError."""
        token_hash = hash_of(token)
        if not self._has_verdict(token_hash):
            queued_at = time.monotonic()
            issuer, name = self._queue_of(token, peer)
            queue = self._queues.setdefault((issuer, name), LoginQueue(1))
            pool = self._pools.setdefault(issuer, asyncio.Semaphore(POOL_CHECKS))
            async with queue.slot(lambda: pool, peer, timeout_s=timeout_s):
                if not self._has_verdict(token_hash):  # another request may have brought one meanwhile
                    await self._check(token, queued_at=queued_at, timeout_s=min(timeout_s, RETRY_S))
        if token_hash not in self._subjects:
            raise _Repeated(self._rejections[token_hash].message)
        self._subjects.move_to_end(token_hash)

    def rejected(self, token: str, error: Unauthorized) -> None:
        """Record that a node has rejected the token."""
        if isinstance(error, _Repeated):
            return
        token_hash = hash_of(token)
        self._subjects.pop(token_hash, None)
        valid_until = time.monotonic() + (EXPIRED_S if error.message == EXPIRED else REJECTED_S)
        remember(self._rejections, token_hash, _Rejection(error.message, valid_until), limit=MAX_TOKENS)
        if error.message == INVALID_CREDENTIAL:  # the nodes do not trust its key, or no longer do
            with suppress(LoginRejected):
                if key_id := self._key_of(ParsedToken.of(token)):
                    del self._keys[key_id]

    async def _check(self, token: str, *, queued_at: float, timeout_s: float) -> None:
        """Ask a node, unless the issuer's keys were found missing while the token waited. Raises ServiceError."""
        issuer = _claimed_issuer(token)
        if self._keyless_at.get(issuer, -math.inf) > queued_at:
            raise Unavailable(NO_KEYS, variant=ErrorVariant.NO_ISSUER_KEYS)
        try:
            principal = await self._cluster.verify_token(token, timeout_s=timeout_s)
        except Unauthorized:
            self._keyless_at.pop(issuer, None)
            raise
        except Unavailable as error:
            if error.variant == ErrorVariant.NO_ISSUER_KEYS:
                self._keyless_at[issuer] = time.monotonic()
            raise
        self._keyless_at.pop(issuer, None)
        self._accepted(token, principal)

    def _has_verdict(self, token_hash: str) -> bool:
        rejection = self._rejections.get(token_hash)
        return token_hash in self._subjects or (rejection is not None and time.monotonic() < rejection.valid_until)

    def _accepted(self, token: str, principal: PrincipalResponse) -> None:
        token_hash = hash_of(token)
        subject = Subject(token_hash, is_limited=False)  # the tokens file lists its hash
        if is_subject(principal.name):
            subject = Subject(principal.name, bool(principal.streams))
            key_id = _KeyId(ParsedToken.of(token).issuer_and_audience(), principal.issuer_key)
            remember(self._keys, key_id, self._keys.get(key_id) or PublicKey.of_pem(key_id.pem), limit=MAX_KEYS)
        remember(self._subjects, token_hash, subject, limit=MAX_TOKENS)

    def _queue_of(self, token: str, peer: str) -> tuple[object, str]:
        """Return the issuer whose pool the token uses, or None for the shared pool, and the name of its queue."""
        with suppress(LoginRejected):
            parsed = ParsedToken.of(token)
            if parsed.issuer_and_audience() in self._keyless_at:
                return parsed.issuer_and_audience(), ""
            if key_id := self._key_of(parsed):
                expires_at = parsed.claims.get("exp")
                # Anyone may have found a subject's old tokens, which must not delay its new one.
                is_current = isinstance(expires_at, int | float) and expires_at > time.time() - SKEW_S
                return key_id.issuer, str(parsed.claims.get("sub")) if is_current else ""
        return None, host_of(peer)

    def _key_of(self, token: ParsedToken) -> _KeyId | None:
        """Return the remembered key that signed the token, if any. Raises LoginRejected."""
        issuer = token.issuer_and_audience()
        candidates = [(key_id, key) for key_id, key in reversed(self._keys.items()) if key_id.issuer == issuer]
        signer = token.signer(key for _, key in candidates)
        return next((key_id for key_id, key in candidates if key is signer), None)


def _claimed_issuer(token: str) -> tuple[str, str] | None:
    """Return a token's unverified issuer and audience, or None if it is malformed."""
    try:
        return ParsedToken.of(token).issuer_and_audience()
    except LoginRejected:
        return None


class _Repeated(Unauthorized):
    """A rejection from the gateway's cache."""
