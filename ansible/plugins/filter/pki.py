"""Filters for certificate lifetimes and the stages of a CA rotation."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from cryptography import x509

from ..module_utils.shapes import Groups, HostVars, Json


def _expiry(pem: str) -> datetime:
    return x509.load_pem_x509_certificate(pem.encode()).not_valid_after_utc


def certificate_end(ca: str, days: int | str) -> str:
    """Return the ASN.1 time at which a new certificate expires: after ``days`` unless 0, and not after the CA."""
    now = datetime.now(UTC)
    end = _expiry(ca)
    if end <= now:
        raise ValueError(
            f"the CA expired on {end:%Y-%m-%d}. Move the ca* files out of the fleet directory, run deploy with"
            " -e replicad_new_fleet=true, and give the new ca.crt to all clients"
        )
    if not str(days).isdigit():
        raise ValueError(f"replicad_tls_days and replicad_gateway_tls_days must be 0 or a number of days, not {days}")
    if 0 < int(days) <= (end - now).days:
        end = now + timedelta(days=int(days))
    return f"{end:%Y%m%d%H%M%S}Z"


def expiry_note(groups: Groups, hostvars: HostVars, ca: str) -> str:
    """Say which certificate expires first, among those of the inspected hosts and their issuers."""
    expiries = []
    for group, service in (("replicad", "node"), ("replicad_gateways", "gateway")):
        for host in groups.get(group, []):
            chain = hostvars[host].get("replicad_host", {}).get("certificates", {}).get(service)
            if chain and not (service == "gateway" and hostvars[host].get("replicad_gateway_plain_http")):
                with suppress(ValueError):  # a corrupt file, which check mode does not repair
                    expiries += [(end, "the CA") for end in _issuer_expiries(chain, ca)]
                    expiries.append((_expiry(chain), f"the {service} on {host}"))
    if not expiries:
        return ""
    end, owner = min(expiries)  # "the CA" sorts first
    return f"The first certificate expires on {end:%Y-%m-%d} ({owner}). See docs/operate/tls.md."


def _issuer_expiries(chain: str, ca: str) -> Iterator[datetime]:
    """Yield the expiry of each CA above the first certificate. Of a renewed CA, only the latest counts."""
    current, *unused = x509.load_pem_x509_certificates(f"{chain}\n{ca}".encode())
    while issuers := [candidate for candidate in unused if candidate.subject == current.issuer]:
        unused = [candidate for candidate in unused if candidate not in issuers]
        current = max(issuers, key=lambda issuer: issuer.not_valid_after_utc)
        yield current.not_valid_after_utc


def stage(files: Mapping[str, str]) -> Json:
    """Return a ``description`` of the current state and the ``possible`` stages to run next.

    Args:
        files: The decrypted contents of ca.key, ca-next.key and ca-next.crt, keyed by file name. Missing files are
            omitted.
    """
    if "ca.key" not in files:
        return {
            "description": "there is no ca.key: your own PKI issues the certificates, so replace the CA there",
            "possible": [],
        }
    if "ca-next.key" not in files or "ca-next.crt" not in files:
        return {"description": "no new CA exists yet", "possible": ["trust"]}
    if files["ca.key"] != files["ca-next.key"]:
        return {
            "description": "both CAs are trusted and the old one issues certificates",
            "possible": ["trust", "issue"],
        }
    return {"description": "the new CA issues certificates", "possible": ["issue", "drop"]}


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"ca_stage": stage, "certificate_end": certificate_end, "expiry_note": expiry_note}
