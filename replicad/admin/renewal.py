"""Select and renew certificates issued by the private CA (:mod:`replicad.security.pki`)."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from replicad.errors import OperatorError
from replicad.security.pki import CA, Authority, StoredCertificate
from replicad.text.units import DAY_S


def renew_certificates(
    authority: Authority,
    names: Sequence[str],
    *,
    within_days: int | None,
    days: int | None,
    keep_key: bool,
    now: datetime,
) -> list[StoredCertificate]:
    """Renew certificates and return the new ones.

    Args:
        authority: The CA, opened for writing.
        names: The certificates to renew. If empty, all except the CA's own are renewed.
        within_days: If set, renew only certificates that expire within this many days.
        days: The lifetime of the new certificates, or None for the default.
        keep_key: Whether to reuse the existing private keys.
        now: The current time.

    Raises:
        OperatorError: A name is unknown, in which case nothing is renewed.
    """
    if names:
        entries = [_entry(authority, name) for name in names]
    else:
        entries = [entry for entry in authority.entries() if entry.kind != CA]
    if within_days is not None:
        end_s = now.timestamp() + within_days * DAY_S
        entries = [entry for entry in entries if entry.expires_s <= end_s]
    return [authority.renew(entry, days=days, now=now, keep_key=keep_key) for entry in entries]


def _entry(authority: Authority, name: str) -> StoredCertificate:
    entry = authority.find(name)
    if entry is None:
        raise OperatorError(
            f"{authority.directory}/{name}.crt does not exist; run `replicad-cli pki show` to list the certificates"
        )
    return entry
