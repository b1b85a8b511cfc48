"""Authorization: tokens, principals and their roles. :mod:`replicad.wire.rpcs` has the roles that each method needs.

docs/understand/adr/0019 has the reasons for tokens and roles.

A *principal* is a caller with a name and roles. It proves who it is by a token or a client certificate.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from collections.abc import Iterable

from replicad.config.principals import ANONYMOUS_NAME, SHARED_NAME, TOKEN_PREFIX, Principal
from replicad.config.role import Role
from replicad.errors import ErrorVariant, Forbidden, Unauthorized, Unavailable
from replicad.log.streams import Streams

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
#: A call without any credential gets a precise text, which tells its caller nothing new.
NO_CREDENTIAL = "missing token: set AUTH_TOKEN, or send `authorization: Bearer TOKEN`"
#: The same text for every caller that is not a node, over TLS.
NODE_REFUSAL = "this call requires the certificate of a node; use tls.mutual_listen"
#: Why a call is refused. A revoked token is "wrong": the node no longer knows it.
REASONS = ("missing", "wrong", "unknown", "expired")


class LoginRejected(Unauthorized):
    """A caller's token or certificate is not accepted (401). The caller gets only ``text``.

    Attributes:
        reason: For the node's log and metrics: one of REASONS, or "revoked" for an open stream.
        principal: For the node's log: the caller's name if it is known, or the names in an unknown certificate.
    """

    def __init__(self, reason: str, principal: str = "", *, text: str = REFUSAL) -> None:
        super().__init__(text)
        self.reason = reason
        self.principal = principal


class Principals:
    """The principals by token and certificate.

    1. The time of a lookup does not depend on the token: the index has keyed hashes with a random key, and the full
       hash is compared in constant time.
    2. ``is_open``: a caller without a token is ANONYMOUS, with all roles. Never over TLS or with a shared token.
    """

    def __init__(
        self, principals: Iterable[Principal], *, nodes: Iterable[str], shared_token: str = "", is_open: bool = False
    ) -> None:
        """Build the indexes.

        Args:
            principals: The entries of the tokens file.
            nodes: The names of the cluster's nodes. A certificate with such a name has the role node, without an entry.
            shared_token: AUTH_TOKEN, which has all roles; "" for none.
            is_open: Whether to accept callers without a token.
        """
        shared = [Principal(SHARED_NAME, ALL_ROLES, hash=hash_of(shared_token))] if shared_token else []
        principals = [*shared, *principals]  # an entry in the file for the same token overrides its roles
        self._key = secrets.token_bytes(32)
        self._by_token = {self._blind(entry.hash): entry for entry in principals if entry.hash}
        self._by_certificate = {entry.certificate: entry for entry in principals if entry.certificate}
        self._by_certificate |= {node: Principal(node, frozenset({Role.NODE}), certificate=node) for node in nodes}
        self.is_open = is_open and not shared_token
        self._entries = principals
        # One entry for each name. Use it only for rates: the entries of a name can differ in their roles.
        self.names = {entry.name: entry for entry in principals}

    def names_with(self, role: Role) -> set[str]:
        """Return the names for which some token or certificate has the role."""
        return {principal.name for principal in self._entries if role in principal.roles}

    def _blind(self, token_hash: str) -> bytes:
        """Return a token's key in the index. No caller can predict it, so the time of a lookup tells nothing."""
        return hashlib.blake2s(token_hash.encode(), key=self._key).digest()  # a MAC (RFC 7693), faster than HMAC

    def by_token(self, token: str) -> Principal | None:
        """Return the principal with this token, even if it has expired; None for an unknown token."""
        return self._by_hash(hash_of(token))

    def _by_hash(self, token_hash: str) -> Principal | None:
        principal = self._by_token.get(self._blind(token_hash))
        # Compare even if there is no entry, so that both cases take the same steps.
        is_same = hmac.compare_digest(token_hash, principal.hash if principal else "sha256:")
        return principal if is_same else None

    def by_certificate(self, names: Iterable[str]) -> Principal | None:
        """Return the principal of a certificate with these names; if there are several, a node first."""
        candidates = [self._by_certificate[name] for name in sorted(names) if name in self._by_certificate]
        for principal in candidates:
            if Role.NODE in principal.roles:
                return principal
        return candidates[0] if candidates else None

    def recheck(self, principal: Principal, roles: tuple[Role, ...], *, now_s: float, secure: bool) -> None:
        """Check again that an accepted call is still allowed. Raises Unauthorized, Forbidden or Unavailable.

        A call can stay open while its token expires, or while a reload revokes it or changes its roles or streams.
        """
        current: Principal | None = ANONYMOUS
        if principal.hash:
            current = self._by_hash(principal.hash)
        elif principal.certificate:
            current = self._by_certificate.get(principal.certificate)
        elif not self.is_open:
            current = None
        if current is None or current.name != principal.name:
            raise LoginRejected("revoked", principal.name)
        authorize(current, roles, now_s=now_s, secure=secure)
        if current.streams != principal.streams:  # the call's handler works with the former ones
            raise Unavailable(f"the streams of {principal.name} have changed; call again")


ANONYMOUS = Principal(ANONYMOUS_NAME, ALL_ROLES)


def authorize(principal: Principal, roles: tuple[Role, ...], *, now_s: float, secure: bool) -> None:
    """Raise Unauthorized if the principal has expired, and Forbidden if it has none of ``roles``.

    ``secure``: the call came over TLS, where only a certificate identifies a node.
    """
    if principal.expired(now_s):
        raise LoginRejected("expired", principal.name)
    if principal.roles.isdisjoint(roles):
        raise Forbidden(f"{principal.name} lacks the role {' or '.join(roles)}, which this call requires")
    if roles == NODES and secure and not principal.certificate:
        raise Forbidden(f"over TLS the role {Role.NODE} requires a node's certificate, not a token")


# --- streams -----------------------------------------------------------------------------------------------------

_SHOWN_PATTERNS = 4  # in an error, of which a frame of posts can have thousands


def outside_of_streams(principal: Principal, what: str) -> Forbidden:
    """Return the error for a limited principal that asks for more. ``what`` must come only from its own request."""
    patterns = principal.streams.patterns
    noun = "stream" if principal.streams.only_name else "streams"
    names = ", ".join(patterns[:_SHOWN_PATTERNS])
    if len(patterns) > _SHOWN_PATTERNS:
        names += f" and {len(patterns) - _SHOWN_PATTERNS} more"
    return Forbidden(f"{principal.name} is limited to the {noun} {names}: {what}", variant=ErrorVariant.LIMITED)


def id_refusal(principal: Principal) -> Forbidden:
    """Return the error for an id that is in none of a limited principal's streams."""
    example = principal.streams.patterns[0].replace("*", "NAME")
    why = f"the id has another stream or none; give the stream, or an id such as {example}:ID"
    return outside_of_streams(principal, why)


def authorize_id(principal: Principal, record_id: str) -> None:
    """Raise Forbidden if the id is in none of the principal's streams. Call it before the id is looked up."""
    if not principal.streams.includes_id(record_id):
        raise id_refusal(principal)


def authorized_streams(principal: Principal, requested: Streams) -> Streams:
    """Return the streams that a read covers: the requested ones, or else all of the principal's.

    Raises Forbidden if it asks for more. A part of the answer would look like the whole.
    """
    for pattern in requested.patterns:
        if not principal.streams.includes(pattern):
            raise outside_of_streams(principal, f"{pattern} is not included; ask for your own, or use another token")
    return requested if requested.is_limited else principal.streams
