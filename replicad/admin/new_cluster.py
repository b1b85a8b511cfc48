"""Generate a new cluster's keys, certificates and configs. Used by bundles, ``replicad dev`` and compose.yaml.

The generated keys include the ID key. Only gateways need this secret, so node configs contain just its fingerprint.
Likewise, they contain only the public half of the optional erasure key.
"""

from __future__ import annotations

import shlex
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

import yaml

from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.files import exists, replace_atomically
from replicad.log.order_book import KEY_NAME
from replicad.security import pki, signing_key, tokens_file
from replicad.security.certificates import not_after_s
from replicad.security.id_key import generate_id_key, load_id_key
from replicad.security.roles import hash_of, new_token
from replicad.text.units import DAY_S

LOOPBACK = ("localhost", "127.0.0.1", "::1")
ERASURE_KEY = "erasure.key"
OPERATOR = Principal("operator", frozenset({Role.READER, Role.WRITER, Role.ADMIN}))


@dataclass(frozen=True, slots=True)
class Member:
    """A node in a new cluster. ``settings`` holds all config keys except cluster, node, role and nodes."""

    name: str
    key_file: Path
    address: str
    mutual_address: str = ""  # only used with TLS
    settings: Mapping[str, object] = field(default_factory=dict)


def create_configs(cluster: str, members: Sequence[Member]) -> dict[str, str]:
    """Generate any missing signing keys and return each node's config as YAML, keyed by node name.

    The first member becomes the initial master. Raises KeyFileError.
    """
    nodes = []
    for member in members:
        if not exists(member.key_file):
            signing_key.generate(member.name, member.key_file)
        entry = {"name": member.name, "address": member.address}
        if member.mutual_address:
            entry["mutual_address"] = member.mutual_address
        entry["public_key"] = signing_key.load_signer(member.key_file, member.name).verifier.line
        nodes.append(entry)
    # Put the list last and indent it as in docs/operate/nodes.md, so that operators can append the example entry.
    nodes_text = "nodes:\n" + textwrap.indent(yaml.safe_dump(nodes, sort_keys=False), "  ")
    configs = {}
    for member in members:
        config = {"cluster": cluster, "node": member.name, "role": "master" if member is members[0] else "worker"}
        configs[member.name] = yaml.safe_dump({**config, **member.settings}, sort_keys=False) + nodes_text
    return configs


def id_key_settings(key_file: Path, *, is_new_cluster: bool) -> dict[str, object]:
    """Return the config settings that identify the ID key, or an empty dict if the cluster has no ID key.

    Args:
        key_file: The ID key file. An existing file is never replaced.
        is_new_cluster: If true, the key is generated if it is missing. This is unsafe for an existing cluster, because
            a new key would change the derived record IDs, so resent events would be stored twice.

    Raises:
        KeyFileError: The file cannot be read or written.
    """
    if exists(key_file):
        return {"id_key_fingerprint": load_id_key(key_file).fingerprint}
    if is_new_cluster:
        return {"id_key_fingerprint": generate_id_key(key_file).fingerprint}
    return {}


def erasure_settings(key_file: Path) -> dict[str, object]:
    """Generate the erasure key if it is missing, and return the config settings that trust it. Raises KeyFileError."""
    if not exists(key_file):
        signing_key.generate(KEY_NAME, key_file)
    return {"erasure_keys": [signing_key.load_erasure_signer(key_file).verifier.line]}


def issue_certificates(directory: Path, hosts: Mapping[str, Sequence[str]], *, kind: str = pki.NODE) -> None:
    """Create a CA in ``directory`` and issue a certificate for each entry in ``hosts``.

    ``hosts`` maps certificate names to host names. Certificates are of type ``kind``, except that an entry with no host
    names produces a client certificate. New certificates last as long as the CA. Existing ones are renewed in the
    second half of their life, or if they have the default lifetime of release 0.7. Raises OperatorError.
    """
    now = datetime.now(UTC)
    authority, _ = pki.Authority.create(directory, name="replicad CA", days=pki.CA_DAYS, now=now)
    for name, its_hosts in hosts.items():
        if (existing := authority.find(name)) is None:
            its_kind = kind if its_hosts else pki.CLIENT
            authority.issue(name, kind=its_kind, hosts=its_hosts, days=pki.MAX_DAYS, now=now, force=False)
        elif existing.expires_s >= not_after_s(authority.bundle[0]):
            continue  # a renewal would not last longer
        elif existing.lifetime_days == pki.OLD_DEFAULT_DAYS:
            authority.renew(existing, days=pki.MAX_DAYS, now=now, keep_key=True)  # leaves no key to revoke
        elif existing.expires_s - now.timestamp() < existing.lifetime_days * DAY_S / 2:
            authority.renew(existing, now=now, keep_key=True)


def create_operator_token(path: Path) -> str:
    """Create a token with the `reader`, `writer` and `admin` roles and add it to the tokens file.

    Return the token. Raises OperatorError.
    """
    token = new_token()
    tokens_file.add(path, Principal(OPERATOR.name, OPERATOR.roles, hash=hash_of(token)))
    return token


def write_env(path: Path, env: Mapping[str, str], *more_lines: str) -> None:
    """Write the client environment script, with mode 0600 because it contains the token. Raises OSError."""
    exports = [f"export {name}={shlex.quote(value)}" for name, value in env.items()]
    lines = ["# Source this file to use replicad-cli with this cluster.", *exports, *more_lines, ""]
    replace_atomically(path, "\n".join(lines).encode(), mode=0o600)
