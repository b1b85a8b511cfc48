"""Authentication and authorization: tokens, principals and roles.

Principals authenticate with a token or a client certificate. :mod:`replicad.wire.rpcs` lists the roles that each method
requires, and docs/internals/adr/0019 explains the design.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from collections.abc import Iterable

from replicad.config.principals import ANONYMOUS_NAME, MAX_TOKEN_CHARS, SHARED_NAME, TOKEN_PREFIX, Principal
from replicad.config.role import Role
from replicad.errors import ErrorVariant, Forbidden, Unauthorized, Unavailable
from replicad.log.streams import Streams

TOKEN_BYTES = 32  # enough randomness that a token cannot be guessed or recovered from its hash

ALL_ROLES = frozenset(Role)
NODES = (Role.NODE,)  # the required roles for node-only methods

# A JWT's first two parts are JSON objects in base64. The minimum lengths keep passwords with two dots from matching.
_JWT = re.compile(r"e[wy][\w-]{14,}\.e[wy][\w-]{14,}\.[\w-]*", re.ASCII)

# --- tokens ------------------------------------------------------------------------------------------------------


def new_token() -> str:
    """Return a new token: the prefix and 256 random bits."""
    return TOKEN_PREFIX + secrets.token_urlsafe(TOKEN_BYTES)


def is_generated(token: str) -> bool:
    """Return whether a token has the form of :func:`new_token`. Guessing those is hopeless, and needs no lockout."""
    return token.startswith(TOKEN_PREFIX) and len(token) >= len(TOKEN_PREFIX) + TOKEN_BYTES * 4 / 3


def is_jwt(token: str) -> bool:
    """Return whether a token has the form of a signed token. Those cannot be guessed either."""
    return len(token) <= MAX_TOKEN_CHARS and _JWT.fullmatch(token) is not None


def hash_of(token: str) -> str:
    """Hash a token for the tokens file.

    Plain SHA-256 is sufficient because a token contains 256 random bits (docs/internals/adr/0019).
    """
    return f"sha256:{hashlib.sha256(token.encode()).hexdigest()}"


# --- principals ----------------------------------------------------------------------------------------------------

#: All invalid credentials produce the same message, so that it reveals nothing to the caller.
INVALID_CREDENTIAL = "invalid token or certificate: it is wrong, revoked or expired, or belongs to another cluster"
#: A missing credential can be reported precisely, because the caller already knows that it sent none.
NO_CREDENTIAL = "missing token: set AUTH_TOKEN, or send `authorization: Bearer TOKEN`"
#: Likewise, the caller knows its token's length.
TOKEN_TOO_LONG = f"the token is longer than {MAX_TOKEN_CHARS:,} characters; have its issuer include fewer groups"
#: Returned over TLS to every caller that is not a node. Peers match on this text, so it must not change.
NODE_CERTIFICATE_REQUIRED = "this call requires the certificate of a node; use tls.mutual_listen"
#: Reasons for rejecting a login. A revoked token counts as "wrong" because the node no longer recognizes it.
REASONS = ("missing", "wrong", "unknown", "expired", "revoked")


class LoginRejected(Unauthorized):
    """The caller's token or certificate was rejected (401). Only ``text`` is sent to the caller.

    Attributes:
        reason: One of REASONS. Used in logs and metrics.
        principal: The caller's name if known, or the names in an unrecognized certificate. Used in logs.
        detail: What is wrong with a signed token. Used in logs.
    """

    def __init__(self, reason: str, principal: str = "", *, text: str = INVALID_CREDENTIAL, detail: str = "") -> None:
        super().__init__(text)
        self.reason = reason
        self.principal = principal
        self.detail = detail


class Principals:
    """An index of principals by token and certificate.

    1. Lookup time does not depend on the token: the index uses a randomly keyed hash, and the full token hash is
       compared in constant time.
    2. If ``is_open`` is set, callers without a token are ANONYMOUS and have all roles. This never applies over TLS or
       when a shared token is configured.
    """

    def __init__(
        self, principals: Iterable[Principal], *, nodes: Iterable[str], shared_token: str = "", is_open: bool = False
    ) -> None:
        """Build the indexes.

        Args:
            principals: The tokens file entries.
            nodes: The cluster's node names. Certificates with these names implicitly have the node role.
            shared_token: The value of AUTH_TOKEN, which grants all roles, or "" if unset.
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
        # One entry per name. Use this only for rate limits, because entries that share a name can have different roles.
        self.names = {entry.name: entry for entry in principals}

    def names_with(self, role: Role) -> set[str]:
        """Return the names of principals that hold the role through at least one token or certificate."""
        return {principal.name for principal in self._entries if role in principal.roles and not principal.jwt}

    def _blind(self, token_hash: str) -> bytes:
        """Return the key under which a token is indexed.

        Clients cannot predict this key, so they cannot learn anything about valid tokens by timing lookups.
        """
        return hashlib.blake2s(token_hash.encode(), key=self._key).digest()  # a MAC (RFC 7693), faster than HMAC

    def by_token(self, token: str) -> Principal | None:
        """Return the principal with this token, even if it has expired; None for an unknown token."""
        return self._by_hash(hash_of(token))

    def _by_hash(self, token_hash: str) -> Principal | None:
        principal = self._by_token.get(self._blind(token_hash))
        # Compare even if there is no entry, so that both cases do the same work.
        is_same = hmac.compare_digest(token_hash, principal.hash if principal else "sha256:")
        return principal if is_same else None

    def by_certificate(self, names: Iterable[str]) -> Principal | None:
        """Return the principal that matches one of a certificate's names, or None.

        If several principals match, prefer one with the ``node`` role.
        """
        candidates = [self._by_certificate[name] for name in sorted(names) if name in self._by_certificate]
        for principal in candidates:
            if Role.NODE in principal.roles:
                return principal
        return candidates[0] if candidates else None

    def recheck(self, principal: Principal, roles: tuple[Role, ...], *, now_s: float, secure: bool) -> None:
        """Check that a running request is still authorized. Raises Unauthorized, Forbidden or Unavailable.

        During a request, the token may expire, or a reload may revoke it or change its roles or streams.
        """
        current: Principal | None = ANONYMOUS
        if principal.hash:
            current = self._by_hash(principal.hash)
        elif principal.certificate:
            current = self._by_certificate.get(principal.certificate)
        elif not self.is_open:
            current = None
        check_unchanged(principal, current, roles, now_s=now_s, secure=secure)


def check_unchanged(
    principal: Principal, current: Principal | None, roles: tuple[Role, ...], *, now_s: float, secure: bool
) -> None:
    """Check that a request's ``principal`` can continue, given the one that its credential has now, if any."""
    if current is None or current.name != principal.name:
        raise LoginRejected("revoked", principal.name)
    authorize(current, roles, now_s=now_s, secure=secure)
    if current.streams != principal.streams:  # the handler is still using the old streams
        raise Unavailable(
            f"the stream permissions of {principal.name} have changed since the request started; retry the request"
        )


ANONYMOUS = Principal(ANONYMOUS_NAME, ALL_ROLES)


def authorize(principal: Principal, roles: tuple[Role, ...], *, now_s: float, secure: bool) -> None:
    """Raise Unauthorized if the principal has expired, or Forbidden if it has none of ``roles``.

    ``secure`` indicates that the request arrived over TLS, where nodes must authenticate with a certificate.
    """
    if principal.expired(now_s):
        raise LoginRejected("expired", principal.name)
    if principal.roles.isdisjoint(roles):
        raise Forbidden(f"{principal.name} does not have the {' or '.join(roles)} role, which this request requires")
    if roles == NODES and secure and not principal.certificate:
        raise Forbidden(f"over TLS, the {Role.NODE} role requires a node's certificate, not a token")


# --- streams -----------------------------------------------------------------------------------------------------

_SHOWN_PATTERNS = 4  # keeps errors short, since one frame of posts can produce thousands of them


def outside_of_streams(principal: Principal, what: str) -> Forbidden:
    """Return the error for a request that accesses a stream the principal is not allowed to use.

    ``what`` appears in the error message. To avoid leaking the log's content, derive it only from the request.
    """
    patterns = principal.streams.patterns
    noun = "stream" if principal.streams.only_name else "streams"
    names = ", ".join(patterns[:_SHOWN_PATTERNS])
    if len(patterns) > _SHOWN_PATTERNS:
        names += f" and {len(patterns) - _SHOWN_PATTERNS} more"
    return Forbidden(f"{principal.name} is limited to the {noun} {names}: {what}", variant=ErrorVariant.LIMITED)


def forbidden_id_error(principal: Principal) -> Forbidden:
    """Return the error for an ID that does not belong to any of the principal's allowed streams."""
    example = principal.streams.patterns[0].replace("*", "NAME")
    why = f"the ID is not in an allowed stream; specify the stream, or use an ID such as {example}:ID"
    return outside_of_streams(principal, why)


def authorize_id(principal: Principal, record_id: str) -> None:
    """Raise Forbidden if the ID is outside the principal's streams. Call this before looking up the ID."""
    if not principal.streams.includes_id(record_id):
        raise forbidden_id_error(principal)


def authorized_streams(principal: Principal, requested: Streams) -> Streams:
    """Return the streams to read. If the request specifies none, return all streams that the principal can access.

    Raises Forbidden if any requested stream is not allowed. Silently skipping that stream would make a partial result
    look complete.
    """
    for pattern in requested.patterns:
        if not principal.streams.includes(pattern):
            raise outside_of_streams(
                principal, f"access to {pattern} is denied; request an allowed stream, or use another token"
            )
    return requested if requested.is_limited else principal.streams
