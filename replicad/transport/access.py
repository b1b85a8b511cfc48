"""Authenticate callers by their bearer token or client certificate, as gRPC presents them.

A *principal* is a caller with a name and roles. The principals are *open* on a node without any tokens, which accepts
every caller unless it has TLS. ``roles == NODES`` marks a method that only other nodes may call.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from replicad.config.live import LiveConfig
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.security.certificates import names_in
from replicad.security.roles import ANONYMOUS, NO_CREDENTIAL, NODE_REFUSAL, NODES, LoginRejected, Principals

Context = Any  # grpc.aio.ServicerContext; its type arguments add nothing here

NAMES_CHARS = 256  # of an unknown certificate, in the log

_BEARER = "Bearer "


class Caller(NamedTuple):
    """A caller: its principal, whether it uses TLS, and its certificate (PEM); empty without one."""

    principal: Principal
    secure: bool
    certificate: bytes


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
        self.principals = Principals(
            config.principals,
            nodes=[node.name for node in config.nodes],
            shared_token=config.auth_token,
            is_open=not config.tokens_file,
        )
        #: The number of principals that share the total rate of posts.
        self.writers = max(1, len(self.principals.names_with(Role.WRITER)))

    def identify(self, context: Context, roles: tuple[Role, ...]) -> Caller:
        """Return who calls a method that needs one of ``roles``. It is not authorized yet. Raises LoginRejected."""
        auth = context.auth_context()
        secure = is_secure(auth)
        certificate = peer_pem(auth)
        principal: Principal | None
        if secure and roles == NODES:
            principal = self._node_by_certificate(certificate)
        else:
            principal = self._by_token(context) or self._by_certificate(certificate)
        if principal is None:
            if secure or not self.principals.is_open:
                raise LoginRejected("missing", text=NO_CREDENTIAL)
            principal = ANONYMOUS
        return Caller(principal, secure, certificate)

    def _by_token(self, context: Context) -> Principal | None:
        """Return the principal of the call's token; None if the call or this node has none. Raises LoginRejected."""
        metadata = context.invocation_metadata() or ()
        headers = [value for key, value in metadata if key == "authorization"]
        if not headers or self.principals.is_open:
            return None
        principal = self.principals.by_token(headers[0].removeprefix(_BEARER))
        if principal is None or len(headers) > 1 or not headers[0].startswith(_BEARER):
            raise LoginRejected("wrong")
        return principal

    def _by_certificate(self, certificate: bytes) -> Principal | None:
        """Return the principal of the certificate; None if there is no name in it. Raises LoginRejected."""
        names = names_in(certificate)  # gRPC's own list mixes all kinds of names
        if not names:
            return None
        principal = self.principals.by_certificate(names)
        if principal is None:
            raise LoginRejected("unknown", _names_text(names))
        return principal

    def _node_by_certificate(self, certificate: bytes) -> Principal:
        """Return the node of the certificate. Raises LoginRejected, also for one that is only valid for clients."""
        principal = self.principals.by_certificate(names_in(certificate, of_server=True))
        if principal is None:
            reason = "unknown" if certificate else "missing"
            raise LoginRejected(reason, _names_text(names_in(certificate)), text=NODE_REFUSAL)
        return principal

    def recheck(self, caller: Caller, roles: tuple[Role, ...]) -> None:
        """Check that the caller would still be accepted. Raises Unauthorized or Forbidden.

        A call can stay open while its token expires, or while a reload revokes it.
        """
        self.principals.recheck(caller.principal, roles, now_s=time.time(), secure=caller.secure)

    def can_read(self, name: str) -> bool:
        """Return whether some credential of that name has the role reader. This grants nothing to a call.

        It lets an admin's request fail early if it gives a consumer an owner who could never read.
        """
        return self.principals.is_open or name in self.principals.names_with(Role.READER)


def _names_text(names: frozenset[str]) -> str:
    """Return a certificate's names for the log: an operator needs them to add an entry."""
    return ",".join(sorted(names))[:NAMES_CHARS]


def is_secure(auth: Mapping[str, Sequence[bytes]]) -> bool:
    """Return whether a call's auth_context is that of a TLS connection."""
    return any(kind in (b"ssl", b"tls") for kind in auth.get("transport_security_type", ()))


def peer_pem(auth: Mapping[str, Sequence[bytes]]) -> bytes:
    """Return the certificate in a call's auth_context, with its chain; empty without one."""
    return b"".join(part for key in ("x509_pem_cert", "x509_pem_cert_chain") for part in auth.get(key, ()))
