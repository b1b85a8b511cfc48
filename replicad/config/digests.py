"""Digests of the settings that must be identical on all nodes.

Nodes exchange these digests in their pings. If a node's digest differs from that of most of its peers, the node reports
which group of settings differs. This catches mistakes such as revoking a token on only two of three nodes.
"""

from __future__ import annotations

import json
from hashlib import sha256

from replicad.config.model import Config

EVENT_TIME_GROUP = "search.event_time"
QUERY_VERSION_GROUP = "query_version"
QUERY_VERSION = 4  # see Explanation.query_version in log.proto


def digests_of(config: Config) -> tuple[str, ...]:
    """Return a NAME=DIGEST string for each group of settings.

    The digests must be sent only to other nodes, because the AUTH_TOKEN digest is derived from a secret. Node addresses
    are excluded because they may legitimately differ between hosts.

    If you change how a digest is computed, change its name too, so that it is not compared with an older release's.
    """
    timeouts = config.timeouts
    keys = [
        (node.name, node.public_key, [(key.public_key, key.until) for key in node.former_keys]) for node in config.nodes
    ]
    former_keys = [(node.name, [(key.public_key, key.until) for key in node.keys]) for node in config.former_nodes]
    principals = [
        (
            entry.source,
            entry.name,
            sorted(entry.roles),
            entry.expires_at,
            entry.rate,
            entry.rate_bytes,
            *entry.streams.patterns,
            # Omitted by default, as in earlier releases, whose digests must match.
            *([(entry.burst_s, entry.unrestrained)] if entry.burst_s or entry.unrestrained else []),
            *([("intermittent",)] if entry.intermittent else []),
            *([("former_names", *entry.former_names)] if entry.former_names else []),
            *([entry.jwt.fields] if entry.jwt else []),
        )
        for entry in config.principals
    ]
    # Sort lists so that the digests do not depend on the order of entries in the file.
    groups: dict[str, object] = {
        "nodes": sorted((node.name, node.voter, node.priority) for node in config.nodes),
        "public keys": [sorted(keys), sorted(former_keys)],
        "principals": sorted(principals),
        "AUTH_TOKEN": config.auth_token if config.tls else "",  # without TLS, nodes may use different tokens
        "write_concern": [config.write_concern.default, config.write_concern.timeout_s],
        "min_nodes": config.min_nodes,
        "failover": config.failover,
        "timeouts": [timeouts.heartbeat_s, timeouts.failover_s],
        "limits.payload": config.limits.payload_bytes,
        "revoked_tls_keys": config.revoked_tls_keys,
        "erasure_keys": config.erasure_keys,
        "timestamps": config.timestamps is not None,  # a failover must not end them; the authorities may differ
        "id_key_fingerprint": config.id_key_fingerprint,
        "audit.events": sorted(set(config.audit.events)),  # readers could otherwise pick an unaudited node
        EVENT_TIME_GROUP: config.search.event_time,
        QUERY_VERSION_GROUP: QUERY_VERSION,
    }
    if config.this_node.voter:  # a non-voter may retain the entire log
        retention = config.retention
        groups["retention"] = None if retention is None else [retention.keep_s, retention.consumers]
        if retention and not retention.wait_for:  # the digest above is the same for [] and for an omitted list
            groups["retention.wait_for"] = retention.wait_for
    return tuple(f"{name}={_digest(value)}" for name, value in groups.items())


def _digest(value: object) -> str:
    """Return the first 16 hex digits of the SHA-256 hash of the JSON-encoded value."""
    return sha256(json.dumps(value).encode()).hexdigest()[:16]
