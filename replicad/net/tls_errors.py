"""Diagnose failed TLS connections and suggest a remedy. This module performs no I/O.

gRPC reports every connection failure as UNAVAILABLE. The cause appears only in the error message, which comes from
gRPC's C core or OpenSSL and varies between releases, so string matching is the only option.
"""

from __future__ import annotations

from enum import Enum

from replicad.errors import HOW_TO_RENEW


class TlsFailure(Enum):
    """A cause of connection failure, with its description (``meaning``) and advice for the client (``remedy``)."""

    WRONG_NAME = (
        "its certificate is not valid for the requested name",
        "set --address to one of the names in the node's certificate",
    )
    EXPIRED = (
        "its certificate has expired",
        f"renew the node's certificate {HOW_TO_RENEW}",
    )
    GATEWAY = (
        "it presented a gateway's certificate; if this is the HTTP gateway, use a node's address instead",
        "correct --address or REPLICAD_ADDRESS; nodes usually listen on port 50052",
    )
    UNTRUSTED = (
        "its certificate is not from a CA in the bundle, or has expired",
        "pass the CA bundle for these nodes: --ca FILE or REPLICAD_CA",
    )
    PORT_WITHOUT_TLS = (
        "the port does not use TLS; if this is the HTTP gateway, use a node's address instead",
        "correct --address, or omit --ca and unset REPLICAD_CA",
    )
    PORT_WITHOUT_GRPC = (
        "the port does not serve gRPC; if this is the HTTP gateway, use a node's address instead",
        "correct --address or REPLICAD_ADDRESS; nodes usually listen on port 50052",
    )
    CERTIFICATE_REJECTED = (
        "the server aborted the TLS handshake: either it rejected our certificate (expired or from an unknown CA)"
        " or it is a proxy with no ready node",
        "renew the client's certificate, and check that the nodes' `tls.ca` contains its CA",
    )
    CERTIFICATE_REQUIRED = (
        "the server aborted the TLS handshake: either it requires a client certificate"
        " or it is a proxy with no ready node",
        "pass --certificate and --key, or use the node addresses that accept tokens; if you use a proxy,"
        " check that the nodes are running",
    )
    TLS_REQUIRED = (
        "the node may require TLS: pass a CA",
        "pass the nodes' CA bundle: --ca FILE or REPLICAD_CA; for a `replicad dev` cluster, run: . replicad-dev/env",
    )

    def __init__(self, meaning: str, remedy: str) -> None:
        self.meaning = meaning
        self.remedy = remedy

    @property
    def is_wrong_port(self) -> bool:
        """Whether the port serves another protocol."""
        return self in (TlsFailure.GATEWAY, TlsFailure.PORT_WITHOUT_TLS, TlsFailure.PORT_WITHOUT_GRPC)


#: The first match wins, because the message for an expired certificate also mentions failed verification.
_GRPC_TEXTS = {
    TlsFailure.WRONG_NAME: ("is not in peer certificate", "Hostname Verification"),
    TlsFailure.EXPIRED: ("certificate has expired",),
    TlsFailure.GATEWAY: ("excluded subtree violation",),
    TlsFailure.UNTRUSTED: ("CERTIFICATE_VERIFY_FAILED", "certificate verify failed"),
    TlsFailure.PORT_WITHOUT_TLS: ("WRONG_VERSION_NUMBER", "wrong version number"),
    TlsFailure.PORT_WITHOUT_GRPC: (
        "missing selected ALPN",
        "invalid ALPN",
        "NO_APPLICATION_PROTOCOL",
        "connect an http1.x server",
    ),
}
_GRPC_CLOSED = ("Socket closed", "Connection reset", "connection reset")
_GRPC_CONNECTING = "failed to connect to all addresses"


def explain(details: str, *, secure: bool, certificate: bool) -> TlsFailure | None:
    """Classify a connection failure. Return None if it matches no :class:`TlsFailure`.

    Args:
        details: gRPC's error message.
        secure: Whether the connection used TLS.
        certificate: Whether we presented a client certificate.
    """
    for failure, texts in _GRPC_TEXTS.items():
        if any(text in details for text in texts):
            return failure
    if _GRPC_CONNECTING in details and any(text in details for text in _GRPC_CLOSED):
        # The server closed the connection without explanation, probably because our credentials were insufficient.
        if certificate:
            return TlsFailure.CERTIFICATE_REJECTED
        if secure:
            return TlsFailure.CERTIFICATE_REQUIRED
        return TlsFailure.TLS_REQUIRED
    return None


def remedy(message: str) -> str:
    """Return advice for the :class:`TlsFailure` described in an error message, or "" if none is recognized.

    This searches the message text, because the client library propagates connection failures only as strings, often
    embedded in other errors. Use the result only for display. Code that must act on the cause of a failure should
    obtain the cause from :class:`replicad.net.dial.Dial`.
    """
    for failure in TlsFailure:
        if failure.meaning in message:
            return failure.remedy
    return ""
