"""Digests of the settings that must be equal on all nodes. Nodes compare them with each other."""

from __future__ import annotations

import json
from hashlib import sha256

from replicad.config.model import Config


def digests_of(config: Config) -> tuple[str, ...]:
    """Return NAME=DIGEST for each group of such settings. Only nodes may see them: one covers the shared token.

    Later releases must compute the same digest for a name, or use another name. Addresses may differ by host.
    """
    timeouts = config.timeouts
    keys = [(n.name, n.public_key, [(k.public_key, k.until) for k in n.former_keys]) for n in config.nodes]
    former_keys = [(n.name, [(k.public_key, k.until) for k in n.keys]) for n in config.former_nodes]
    principals = [(p.source, p.name, sorted(p.roles), p.expires_at, p.rate, p.rate_bytes) for p in config.principals]
    groups: dict[str, object] = {
        "nodes": sorted((node.name, node.voter, node.priority) for node in config.nodes),
        "public keys": [sorted(keys), sorted(former_keys)],
        "principals": sorted(principals),
        "AUTH_TOKEN": config.auth_token if config.tls else "",  # without TLS, each node may have a token of its own
        "write_concern": [config.write_concern.default, config.write_concern.timeout_s],
        "min_nodes": config.min_nodes,
        "failover": config.failover,
        "timeouts": [timeouts.heartbeat_s, timeouts.failover_s],
        "limits.payload": config.limits.payload_bytes,
        "id_key_fingerprint": config.id_key_fingerprint,
    }
    if config.this_node.voter:  # a node without a vote may keep the whole log
        groups["retention"] = config.retention and [config.retention.keep_s, config.retention.consumers]
    return tuple(f"{name}={sha256(json.dumps(value).encode()).hexdigest()[:16]}" for name, value in groups.items())
