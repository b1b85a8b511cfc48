"""Authorization: tokens, principals and their roles. :mod:`replicad.wire.rpcs` has the roles that each method needs.

docs/understand/adr/0019 has the reasons for tokens and roles.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from collections.abc import Iterable

from replicad.config.principals import ANONYMOUS_NAME, SHARED_NAME, TOKEN_PREFIX, Principal, Role
from replicad.errors import Forbidden, Unauthorized

TOKEN_BYTES = 32  # random: nobody can guess the token, or find it from its hash

ALL_ROLES = frozenset(Role)
NODES = (Role.NODE,)  # the roles of a method that only nodes may call

# --- tokens ------------------------------------------------------------------------------------------------------


def new_token() -> str:
    """Return a new token: the prefix and 256 random bits."""
    return TOKEN_PREFIX + secrets.token_urlsafe(TOKEN_BYTES)


def hash_of(token: str) -> str:
    """Return a token's hash for the tokens file. SHA-256 is enough for 256 random bits: docs/understand/adr/0019."""
    return f"sha256:{hashlib.sha256(token.encode()).hexdigest()}"


# --- principals ----------------------------------------------------------------------------------------------------

#: The same text for every invalid credential, so that a caller learns nothing from it.
REFUSAL = "invalid token or certificate: it is wrong, revoked or expired, or belongs to another cluster"
#: For a call without any, which its caller knows already.
NO_CREDENTIAL = "missing token: set AUTH_TOKEN, or send `authorization: Bearer TOKEN`"
#: The same text for every caller that is not a node, over TLS.
NODE_REFUSAL = "this call requires the certificate of a node; use tls.mutual_listen"
#: Why a call is refused. A revoked token is "wrong": the node no longer knows it.
REASONS = ("missing", "wrong", "unknown", "expired")


class Refused(Unauthorized):
    """401. ``reason`` (one of REASONS, or "revoked" for an open stream) and ``principal`` (for an unknown certificate:
    its names) are only for the node's own log and metrics."""

    def __init__(self, reason: str, principal: str = "", *, text: str = REFUSAL) -> None:
        super().__init__(text)
        self.reason, self.principal = reason, principal


class Principals:
    """The principals by token and certificate.

    1. The time of a lookup does not depend on the token: the index has keyed hashes with a random key, and the full
       hash is compared in constant time.
    2. ``is_open``: a caller without a token is ANONYMOUS, with all roles. Never over TLS or with a shared token.
    """

    def __init__(
        self, principals: Iterable[Principal], *, nodes: Iterable[str], shared_token: str = "", is_open: bool = False
    ) -> None:
        shared = [Principal(SHARED_NAME, ALL_ROLES, hash=hash_of(shared_token))] if shared_token else []
        principals = [*shared, *principals]  # an entry in the file for the same token overrides its roles
        self._key = secrets.token_bytes(32)
        self._by_token = {self._blind(each.hash): each for each in principals if each.hash}
        self._by_certificate = {each.certificate: each for each in principals if each.certificate}
        self._by_certificate |= {node: Principal(node, frozenset({Role.NODE}), certificate=node) for node in nodes}
        self.is_open = is_open and not shared_token
        self._entries = principals
        self.names = {each.name: each for each in principals}  # for rates only: entries of a name can differ in roles

    def names_with(self, role: Role) -> set[str]:
        """Return the names for which some token or certificate has the role."""
        return {principal.name for principal in self._entries if role in principal.roles}

    def _blind(self, token_hash: str) -> bytes:
        return hashlib.blake2s(token_hash.encode(), key=self._key).digest()  # a MAC (RFC 7693), faster than HMAC

    def by_token(self, token: str) -> Principal | None:
        return self._by_hash(hash_of(token))

    def _by_hash(self, token_hash: str) -> Principal | None:
        found = self._by_token.get(self._blind(token_hash))
        same = hmac.compare_digest(token_hash, found.hash if found else "sha256:")
        return found if same else None

    def by_certificate(self, names: Iterable[str]) -> Principal | None:
        """Return the principal of a certificate with these names; if there are several, a node first."""
        found = [self._by_certificate[name] for name in sorted(names) if name in self._by_certificate]
        return next((each for each in found if Role.NODE in each.roles), found[0] if found else None)

    def recheck(self, principal: Principal, roles: tuple[Role, ...], *, now_s: float, secure: bool) -> None:
        """Check again that an accepted call is still allowed. Raises Unauthorized or Forbidden."""
        current: Principal | None = ANONYMOUS
        if principal.hash:
            current = self._by_hash(principal.hash)
        elif principal.certificate:
            current = self._by_certificate.get(principal.certificate)
        elif not self.is_open:
            current = None
        if current is None or current.name != principal.name:
            raise Refused("revoked", principal.name)
        authorize(current, roles, now_s=now_s, secure=secure)


ANONYMOUS = Principal(ANONYMOUS_NAME, ALL_ROLES)


def authorize(principal: Principal, roles: tuple[Role, ...], *, now_s: float, secure: bool) -> None:
    """Raise Unauthorized if the principal has expired, and Forbidden if it has none of ``roles``.

    ``secure``: the call came over TLS, where only a certificate identifies a node.
    """
    if principal.expired(now_s):
        raise Refused("expired", principal.name)
    if principal.roles.isdisjoint(roles):
        raise Forbidden(f"{principal.name} lacks the role {' or '.join(roles)}, which this call requires")
    if roles == NODES and secure and not principal.certificate:
        raise Forbidden(f"over TLS the role {Role.NODE} requires a node's certificate, not a token")
