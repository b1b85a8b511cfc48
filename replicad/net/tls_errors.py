"""Explain gRPC's errors of a failed TLS connection. Pure."""

from __future__ import annotations

_WRONG_NAME = "its certificate is not valid for the name that was dialled"
_EXPIRED = "its certificate has expired"
_UNTRUSTED = "its certificate is not from a CA in the bundle, or has expired"
_NO_TLS = "the port does not use TLS; if it is the HTTP gateway's, use the address of a node"
_NO_GRPC = "the port does not serve gRPC; if it is the HTTP gateway's, use the address of a node"
_OR_PROXY = ", or it is a proxy without a ready node"
_REFUSED = f"it ended the TLS handshake: it refuses our certificate (expired, or from an unknown CA){_OR_PROXY}"
_ASKED = f"it ended the TLS handshake: it requires a client certificate{_OR_PROXY}"
_PLAIN = "the node may require TLS: pass a CA"

#: Texts of gRPC's C core, of all its releases, and their meaning.
_MEANINGS = (
    (("is not in peer certificate", "Hostname Verification"), _WRONG_NAME),
    (("certificate has expired",), _EXPIRED),
    (("CERTIFICATE_VERIFY_FAILED", "certificate verify failed"), _UNTRUSTED),
    (("WRONG_VERSION_NUMBER", "wrong version number"), _NO_TLS),
    (("missing selected ALPN", "invalid ALPN", "NO_APPLICATION_PROTOCOL", "connect an http1.x server"), _NO_GRPC),
)
#: The remedy on a client's side, by meaning.
_REMEDIES = {
    _WRONG_NAME: "pass as --address one of the names in the node's certificate",
    _EXPIRED: "renew the node's certificate: replicad-cli pki renew, or with your own CA",
    _UNTRUSTED: "pass the CA bundle of these nodes: --ca FILE or REPLICAD_CA",
    _NO_TLS: "correct --address, or omit --ca and unset REPLICAD_CA",
    _NO_GRPC: "correct --address or REPLICAD_ADDRESS; the usual port of a node is 50052",
    _REFUSED: "renew the client's certificate, and check that the nodes' `tls.ca` contains its CA",
    _ASKED: "pass --certificate and --key, or use the nodes' addresses for callers with a token; behind a proxy,"
    " check that the nodes run",
    _PLAIN: "pass the nodes' CA bundle: --ca FILE or REPLICAD_CA; for a cluster of `replicad dev`: . replicad-dev/env",
}
_CUT_OFF = ("Socket closed", "Connection reset", "connection reset")
_CONNECTING = "failed to connect to all addresses"


def explain(details: str, *, secure: bool, certificate: bool) -> str:
    """Return the meaning of gRPC's ``details``, or "".

    ``secure``: the connection used TLS; ``certificate``: it showed a client certificate.
    """
    for signs, meaning in _MEANINGS:
        if any(sign in details for sign in signs):
            return meaning
    if _CONNECTING in details and any(sign in details for sign in _CUT_OFF):
        if certificate:
            return _REFUSED
        return _ASKED if secure else _PLAIN
    return ""


def is_wrong_port(text: str) -> bool:
    """Return whether the text of an error says that the port serves another protocol."""
    return _NO_TLS in text or _NO_GRPC in text


def remedy(text: str) -> str:
    """Return what a client can do about an error whose text contains one of the meanings; else ""."""
    return next((remedy for meaning, remedy in _REMEDIES.items() if meaning in text), "")
