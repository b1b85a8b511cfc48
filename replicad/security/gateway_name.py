"""Keep a gateway's certificate from passing as that of a node.

A gateway and a node on one host have certificates from the same CA for the same host name, and gRPC lets a client check
nothing else. Gateway certificates therefore share one subject, which clients exclude by adding a name constraint to
their own copy of the CA (RFC 5937). That invalidates the CA's signature on itself, which TLS libraries do not verify,
because they trust the certificate as it is. HTTP clients use the unchanged CA, and so still accept the gateway.
"""

from __future__ import annotations

from contextlib import suppress

from asn1crypto import pem, x509

GATEWAY_NAME = "replicad-gateway"  # the common name, also in the Ansible role replicad_gateway


def excluding_gateways(bundle: bytes) -> bytes:
    """Return a PEM bundle whose CAs no longer vouch for gateways."""
    with suppress(ValueError, TypeError):  # our parser is stricter than OpenSSL's, but reads every CA that we create
        blocks = pem.unarmor(bundle, multiple=True)
        return b"".join(pem.armor(kind, _constrained(der) if kind == "CERTIFICATE" else der) for kind, _, der in blocks)
    return bundle


def _constrained(der: bytes) -> bytes:
    """Add the constraint to a CA like those that replicad creates: a root that issues certificates directly."""
    ca = x509.Certificate.load(der)
    if ca.max_path_length != 0 or not ca.self_issued or ca.name_constraints_value is not None:
        return der
    subject = x509.GeneralName(name="directory_name", value=x509.Name.build({"common_name": GATEWAY_NAME}))
    constraint = {"excluded_subtrees": [{"base": subject}]}
    ca["tbs_certificate"]["extensions"].append(
        {"extn_id": "name_constraints", "critical": True, "extn_value": constraint}
    )
    return bytes(ca.dump())
