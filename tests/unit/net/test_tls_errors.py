"""Tests for translating TLS handshake errors from gRPC's C core (1.51 and 1.85) into readable messages."""

from __future__ import annotations

import pytest

from replicad.net.tls_errors import _GRPC_TEXTS, explain, remedy

FAILED = "failed to connect to all addresses; last error: UNKNOWN: ipv4:127.0.0.1:1: "
CLOSED = "failed to connect to all addresses; last error: UNAVAILABLE: ipv4:127.0.0.1:1: Socket closed"


def meaning_of(details: str, *, secure: bool, certificate: bool) -> str:
    failure = explain(details, secure=secure, certificate=certificate)
    assert failure is not None
    return failure.meaning


@pytest.mark.parametrize(
    ("details", "meaning"),
    [
        (f"{FAILED}Peer name node-2 is not in peer certificate", "not valid for the requested name"),
        (f"{FAILED}Custom verification check failed with error: UNAUTHENTICATED: Hostname Verification Check failed.",
         "not valid for the requested name"),
        (f"{FAILED}Ssl handshake failed: SSL_ERROR_SSL: error:0A000086:SSL routines::certificate verify failed",
         "not from a CA in the bundle"),
        (f"{FAILED}Tls handshake failed (TSI_PROTOCOL_FAILURE): SSL_ERROR_SSL: error:1000007d:SSL routines:"
         "OPENSSL_internal:CERTIFICATE_VERIFY_FAILED: unable to get local issuer certificate: OK",
         "not from a CA in the bundle"),
        (f"{FAILED}Tls handshake failed: OPENSSL_internal:CERTIFICATE_VERIFY_FAILED: certificate has expired: OK",
         "its certificate has expired"),
        (f"{FAILED}Ssl handshake failed: SSL_ERROR_SSL: error:0A00010B:SSL routines::wrong version number",
         "does not use TLS"),
        (f"{FAILED}Tls handshake failed: OPENSSL_internal:WRONG_VERSION_NUMBER: Invalid certificate verification",
         "does not use TLS"),
    ],
)  # fmt: skip
def test_a_tls_error_of_the_peer_is_explained(details: str, meaning: str) -> None:
    assert meaning in meaning_of(details, secure=True, certificate=False)


def test_a_closed_connection_is_explained_by_the_client_credentials() -> None:
    assert "may require TLS" in meaning_of(CLOSED, secure=False, certificate=False)
    assert "requires a client certificate" in meaning_of(CLOSED, secure=True, certificate=False)
    assert "rejected our certificate" in meaning_of(CLOSED, secure=True, certificate=True)


@pytest.mark.parametrize("details", ["", "Socket closed", f"{FAILED}Failed to connect to remote host: refused"])
def test_non_tls_errors_are_unchanged(details: str) -> None:
    assert explain(details, secure=True, certificate=True) is None


@pytest.mark.parametrize("came_with", [(False, False), (True, False), (True, True)])
def test_each_tls_error_has_a_remedy(came_with: tuple[bool, bool]) -> None:
    secure, certificate = came_with
    said = [CLOSED, *(f"{FAILED}{sign}" for signs in _GRPC_TEXTS.values() for sign in signs)]
    for details in said:
        meaning = meaning_of(details, secure=secure, certificate=certificate)
        assert meaning
        assert remedy(f"127.0.0.1:1: {meaning} ({details})")
    assert remedy("127.0.0.1:1: Connection refused") == ""
