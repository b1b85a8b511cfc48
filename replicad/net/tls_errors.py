"""Find out why a TLS connection has failed, and what the user can do about it. Nothing here does I/O.

gRPC reports every failed connection with the status UNAVAILABLE. The cause is only in a text, which comes from its C
core or from OpenSSL, and differs between their releases. So this module has no choice but to match those texts.
"""

from __future__ import annotations

from enum import Enum


class TlsFailure(Enum):
    """Why a connection to a server has failed: the ``meaning`` for an error message, and the ``remedy`` of a client."""

    WRONG_NAME = (
        "its certificate is not valid for the name that was dialled",
        "pass as --address one of the names in the node's certificate",
    )
    EXPIRED = (
        "its certificate has expired",
        "renew the node's certificate: replicad-cli pki renew, or with your own CA",
    )
    UNTRUSTED = (
        "its certificate is not from a CA in the bundle, or has expired",
        "pass the CA bundle of these nodes: --ca FILE or REPLICAD_CA",
    )
    PORT_WITHOUT_TLS = (
        "the port does not use TLS; if it is the HTTP gateway's, use the address of a node",
        "correct --address, or omit --ca and unset REPLICAD_CA",
    )
    PORT_WITHOUT_GRPC = (
        "the port does not serve gRPC; if it is the HTTP gateway's, use the address of a node",
        "correct --address or REPLICAD_ADDRESS; the usual port of a node is 50052",
    )
    CERTIFICATE_REFUSED = (
        "it ended the TLS handshake: it refuses our certificate (expired, or from an unknown CA),"
        " or it is a proxy without a ready node",
        "renew the client's certificate, and check that the nodes' `tls.ca` contains its CA",
    )
    CERTIFICATE_REQUIRED = (
        "it ended the TLS handshake: it requires a client certificate, or it is a proxy without a ready node",
        "pass --certificate and --key, or use the nodes' addresses for callers with a token; behind a proxy,"
        " check that the nodes run",
    )
    TLS_REQUIRED = (
        "the node may require TLS: pass a CA",
        "pass the nodes' CA bundle: --ca FILE or REPLICAD_CA; for a cluster of `replicad dev`: . replicad-dev/env",
    )

    def __init__(self, meaning: str, remedy: str) -> None:
        self.meaning = meaning
        self.remedy = remedy

    @property
    def is_wrong_port(self) -> bool:
        """Whether the port serves another protocol."""
        return self in (TlsFailure.PORT_WITHOUT_TLS, TlsFailure.PORT_WITHOUT_GRPC)


#: The first match counts: the text for an expired certificate also says that its verification has failed.
_GRPC_TEXTS = {
    TlsFailure.WRONG_NAME: ("is not in peer certificate", "Hostname Verification"),
    TlsFailure.EXPIRED: ("certificate has expired",),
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
    """Return the cause of a failed connection, or None if it is none of those in :class:`TlsFailure`.

    Args:
        details: The text of gRPC's error.
        secure: Whether we connected with TLS.
        certificate: Whether we showed a client certificate.
    """
    for failure, texts in _GRPC_TEXTS.items():
        if any(text in details for text in texts):
            return failure
    if _GRPC_CONNECTING in details and any(text in details for text in _GRPC_CLOSED):
        # The server has closed the connection without a reason. Probably it wants more than we have shown.
        if certificate:
            return TlsFailure.CERTIFICATE_REFUSED
        if secure:
            return TlsFailure.CERTIFICATE_REQUIRED
        return TlsFailure.TLS_REQUIRED
    return None


def remedy(message: str) -> str:
    """Return the advice to print below an error message that quotes the meaning of a failure; otherwise "".

    The client library passes on only the text of a failed connection, often as a part of another error. Use this for
    advice only. Code that decides what to do gets the value from :class:`replicad.net.dial.Dial`.
    """
    for failure in TlsFailure:
        if failure.meaning in message:
            return failure.remedy
    return ""
