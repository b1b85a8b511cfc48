"""Describe a config for audit records and detect changes to it.

An *entry* is a JSON object that describes one node, key, token or group of settings. Entries are compared by hash, so a
modified entry appears as a removal and an addition.

In the entry for a retired signing key, ``until`` is the offset at which the key stops being valid. The gateways' ID key
is represented by its fingerprint, because nodes never see the key itself.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from hashlib import sha256
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from cryptography.hazmat.primitives.hashes import SHA256

from replicad.config.issuer import Issuer
from replicad.config.model import Config
from replicad.config.principals import SHARED_NAME, Principal, time_text
from replicad.config.values import duration_text
from replicad.security.certificates import Identity, parse_certificates
from replicad.security.roles import ALL_ROLES, ANONYMOUS, hash_of
from replicad.security.signing_key import Signer
from replicad.server.services.audit.events import PAYLOAD_BYTES
from replicad.server.services.audit.queue import Entries
from replicad.text.json_text import to_json

RECORD_ENTRIES = 32  # maximum entries per record
ENTRIES_BYTES = PAYLOAD_BYTES - 1024  # total entry size per record; a token with many streams exceeds 2 KiB
#: Recorded whenever auditing is enabled, because they determine how long audit records are kept, and what proves them.
IMPLIED_KINDS = ("retention", "timestamps")


class KeysInUse(NamedTuple):
    """This node's signing key, and its certificate if it uses TLS."""

    signer: Signer
    identity: Identity | None


def changes_between(before: Entries | None, now: Entries) -> Iterator[dict[str, list[Any]]]:
    """Yield the fields of the audit records that describe the changes from ``before`` to ``now``.

    If ``before`` is None, the records list all current entries instead.
    """
    if before is None:
        changes = [("present", entry) for entry in now.values()]
    else:
        changes = [("removed", entry) for key, entry in before.items() if key not in now]
        changes += [("added", entry) for key, entry in now.items() if key not in before]
    largest_bytes = max((len(to_json(entry)) for _, entry in changes), default=1)
    per_record = max(1, min(RECORD_ENTRIES, ENTRIES_BYTES // largest_bytes))
    for start in range(0, len(changes), per_record):
        fields: dict[str, list[Any]] = {}
        for change, entry in changes[start : start + per_record]:
            fields.setdefault(change, []).append(entry)
        yield fields


def entries_of(kind: str, config: Config, keys: KeysInUse) -> Entries:
    """Return the config entries that are audited for one of the event types in ``audit.events``.

    The result is empty for "master", "logins" and "reads", because those event types are unrelated to the config.
    """
    if kind == "nodes":
        return {_fingerprint(entry): entry for entry in _nodes(config)}
    if kind == "keys":
        return {_fingerprint(entry): entry for entry in _keys(config, keys.signer, keys.identity)}
    entries: Entries = {}
    if kind == "tokens":
        for principal in _principals(config):
            entry = _principal(principal)
            entries[_fingerprint(entry, secret=principal.hash)] = entry
            if principal.jwt:
                entries |= {_fingerprint(part): part for part in _issuer_parts(principal.name, principal.jwt)}
    elif kind == "retention" and config.retention:
        entry = {"keep_s": round(config.retention.keep_s), "wait_for": config.retention.consumers}
        if config.retention.wait_for is None:
            entry["wait_for_archivers"] = True
        entries[_fingerprint(entry)] = entry
    elif kind == "timestamps" and config.timestamps:
        for url in config.timestamps.urls:
            entry = {"authority": urlsplit(url).netloc}  # the path may contain an account key
            entries[_fingerprint(entry)] = entry
    return entries


def _fingerprint(entry: Mapping[str, Any], *, secret: str = "") -> str:
    """Hash a config entry together with ``secret``.

    For a token, pass the token's hash as ``secret``. The result then changes if the token is replaced, even though the
    token's hash never appears in an audit record.
    """
    return sha256(to_json([entry, secret]).encode()).hexdigest()


def _nodes(config: Config) -> Iterator[dict[str, Any]]:
    for node in config.nodes:
        mutual = {"mutual_address": node.mutual_address} if node.mutual_address else {}
        yield {"name": node.name, "address": node.address, **mutual, "voter": node.voter, "priority": node.priority}


def _keys(config: Config, signer: Signer, identity: Identity | None) -> Iterator[dict[str, Any]]:
    """Yield an entry for each key that this node trusts or uses. Entries never contain secrets."""
    for node in config.nodes:
        yield {"public_key": node.public_key}
        yield from ({"former_key": key.public_key, "until": key.until} for key in node.former_keys)
    for former_node in config.former_nodes:
        yield from ({"former_key": key.public_key, "until": key.until} for key in former_node.keys)
    if config.id_key_fingerprint:
        yield {"id_key": config.id_key_fingerprint}
    yield from ({"erasure_key": key} for key in config.erasure_keys)
    yield {"signs_with": signer.verifier.line}
    if identity is not None:
        yield {"certificate": parse_certificates(identity.certificate_pem)[0].fingerprint(SHA256()).hex()}
        yield from ({"ca": ca.fingerprint(SHA256()).hex()} for ca in identity.cas)


def _principals(config: Config) -> Iterator[Principal]:
    """Yield every principal that can access this node.

    This includes the anonymous principal if neither tokens nor TLS are configured.
    """
    if config.auth_token:
        yield Principal(SHARED_NAME, ALL_ROLES, hash=hash_of(config.auth_token))
    elif not config.tokens_file and config.tls is None:
        yield ANONYMOUS
    yield from config.principals


def _principal(principal: Principal) -> dict[str, Any]:
    """Return the entry for a principal, with only the fields that are set."""
    entry: dict[str, Any] = {"name": principal.name, "roles": sorted(role.value for role in principal.roles)}
    if principal.certificate:
        entry["certificate"] = principal.certificate
    if principal.expires_at:
        entry["expires"] = time_text(principal.expires_at)
    if principal.rate:
        entry["rate"] = principal.rate
    if principal.rate_bytes:
        entry["rate_bytes"] = principal.rate_bytes
    if principal.burst_s:
        entry["burst"] = duration_text(principal.burst_s)
    if principal.unrestrained:
        entry["unrestrained"] = True
    if principal.intermittent:
        entry["intermittent"] = True
    if principal.former_names:
        entry["former_names"] = list(principal.former_names)
    if principal.streams.is_limited:
        entry["streams"] = list(principal.streams.patterns)
    if principal.jwt:
        entry["jwt"] = {key: value for key, value in principal.jwt.fields.items() if not isinstance(value, list | dict)}
    return entry


def _issuer_parts(name: str, issuer: Issuer) -> Iterator[dict[str, Any]]:
    """Yield an entry for each key, group and denied subject, because together they could exceed a record's size."""
    for pem in issuer.public_keys:
        yield {"name": name, "public_key": f"sha256:{sha256(pem.encode()).hexdigest()}"}
    for group, streams in issuer.groups:
        yield {"name": name, "group": group, "streams": list(streams.patterns)}
    for group in issuer.unrestricted_groups:
        yield {"name": name, "unrestricted_group": group}
    for subject in issuer.denied_subjects:
        yield {"name": name, "denied_subject": subject}
