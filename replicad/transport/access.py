"""Authenticate callers by their bearer token or client certificate, as gRPC presents them."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from typing import Any, NamedTuple

from replicad.config.live import LiveConfig
from replicad.config.principals import Principal, Role
from replicad.errors import Forbidden
from replicad.log.parsing import parse_request
from replicad.node.rate_limit import Rate
from replicad.security.certificates import names_in
from replicad.security.roles import ANONYMOUS, NO_CREDENTIAL, NODE_REFUSAL, NODES, Principals, Refused, authorize
from replicad.wire.v1 import log_pb2 as pb

Context = Any  # grpc.aio.ServicerContext; its type arguments add nothing here

NAMES_CHARS = 256  # of an unknown certificate, in the log

_BEARER = "Bearer "


class Caller(NamedTuple):
    """A caller: its principal, whether it uses TLS, and its certificate (PEM); empty without one."""

    principal: Principal
    secure: bool
    certificate: bytes


#: The caller of the call that this task handles.
current_caller: ContextVar[Caller] = ContextVar("current_caller")


class Access:
    """Identifies callers and checks their roles.

    1. A token takes precedence over a certificate, and a certificate does not make up for a wrong token.
    2. Over TLS a node is identified by its certificate alone, and no caller is anonymous.
    3. Roles belong to a token or certificate, never to a name: several entries can have the same name.
    """

    def __init__(self, live: LiveConfig) -> None:
        self._live = live
        self._read_principals()
        live.on_replaced(self._read_principals)

    def _read_principals(self) -> None:
        config = self._live.config
        nodes, is_open = [node.name for node in config.nodes], not config.tokens_file
        self.principals = Principals(config.principals, nodes=nodes, shared_token=config.auth_token, is_open=is_open)
        self.writers = max(1, len(self.principals.names_with(Role.WRITER)))

    def caller(self, context: Context, roles: tuple[Role, ...]) -> Caller:
        """Return the caller if it has one of ``roles``. Raises Refused (401) or Forbidden (403)."""
        auth = context.auth_context()
        secure = is_secure(auth)
        principal = self._node(auth) if secure and roles == NODES else self._client(context, auth)
        if principal is None:
            if secure or not self.principals.is_open:
                raise Refused("missing", text=NO_CREDENTIAL)
            principal = ANONYMOUS
        authorize(principal, roles, now_s=time.time(), secure=secure)
        return Caller(principal, secure, peer_pem(auth))

    def _client(self, context: Context, auth: Mapping[str, Sequence[bytes]]) -> Principal | None:
        tokens = [value for key, value in context.invocation_metadata() or () if key == "authorization"]
        if tokens and not self.principals.is_open:
            [token, *more] = tokens
            found = self.principals.by_token(token.removeprefix(_BEARER))
            if found is None or more or not token.startswith(_BEARER):
                raise Refused("wrong")
            return found
        names = names_in(peer_pem(auth))  # gRPC's own list mixes all kinds of names
        if not names:
            return None
        found = self.principals.by_certificate(names)
        if found is None:
            raise Refused("unknown", _names_text(names))
        return found

    def _node(self, auth: Mapping[str, Sequence[bytes]]) -> Principal:
        """Return the node that the certificate identifies. A certificate that is only valid for clients is refused."""
        found = self.principals.by_certificate(names_in(peer_pem(auth), of_server=True))
        if found is None:
            reason = "unknown" if auth.get("x509_pem_cert") else "missing"
            raise Refused(reason, _names_text(names_in(peer_pem(auth))), text=NODE_REFUSAL)
        return found

    def recheck(self, caller: Caller, roles: tuple[Role, ...]) -> None:
        """Check that the caller would still be accepted. Raises Unauthorized or Forbidden."""
        self.principals.recheck(caller.principal, roles, now_s=time.time(), secure=caller.secure)

    def caller_has(self, role: Role) -> bool:
        """Return whether the credential of the current call has the role. Raises Unauthorized if it was revoked."""
        try:
            self.recheck(current_caller.get(), (role,))
        except Forbidden:
            return False
        return True

    def can_read(self, name: str) -> bool:
        """Return whether some credential of that name has the role reader. This grants nothing to a call."""
        return self.principals.is_open or name in self.principals.names_with(Role.READER)

    async def describe(self, request: bytes, author: str) -> bytes:
        """Handle Principal."""
        parse_request(pb.PrincipalRequest, request)
        roles = [role.value for role in Role if self.caller_has(role)]
        fingerprint = self._live.config.id_key_fingerprint
        return pb.PrincipalResponse(name=author, roles=roles, id_key_fingerprint=fingerprint).SerializeToString()

    def rate_of(self, name: str) -> Rate:
        """Return how much the principal of that name may post per second."""
        own, limits = self.principals.names.get(name, ANONYMOUS), self._live.config.limits
        return Rate(own.rate or limits.principal_rate, own.rate_bytes or limits.principal_bytes)


def _names_text(names: frozenset[str]) -> str:
    """Return a certificate's names for the log: an operator needs them to add an entry."""
    return ",".join(sorted(names))[:NAMES_CHARS]


def is_secure(auth: Mapping[str, Sequence[bytes]]) -> bool:
    """Return whether a call's auth_context is that of a TLS connection."""
    return any(kind in (b"ssl", b"tls") for kind in auth.get("transport_security_type", ()))


def peer_pem(auth: Mapping[str, Sequence[bytes]]) -> bytes:
    """Return the certificate in a call's auth_context, with its chain; empty without one."""
    return b"".join(part for key in ("x509_pem_cert", "x509_pem_cert_chain") for part in auth.get(key, ()))
