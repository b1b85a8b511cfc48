"""The JSON representation of a node. `replicad-cli status` prints all fields; the gateway returns a subset."""

from __future__ import annotations

from replicad.admin.status.rows import Row

#: Status fields that are copied unchanged.
_COPIED = (
    "cluster",
    "state",
    "epoch",
    "size",
    "commit_size",
    "rss_bytes",
    "version",
    "uptime_ms",
    "master",
    "commit_quorum",
    "quarantined",
    "detail",
    "spare",
    "changes",
    "heard_ms",
    "failover",
    "successor",
    "indexed",
    "begin",
    "keep_ms",
    "expired_size",
    "overdue",
    "retention_waits",
    "erasures",
    "erasures_digest",
    "erasures_finished",
    "timestamp_ms",
    "timestamp_authority",
    "timestamp_error",
)

#: Status fields for which 0 or "" means unset.
_NULL_IF_EMPTY = ("certificate_expires_ms", "scrubbed_ms", "log_id", "origin")


def node_fields(row: Row) -> dict[str, object]:
    """Return a node's JSON fields. All keys are always present, with None for unknown values."""
    status = row.status
    reported = status._asdict() if status else {}
    consumers = None
    if status is not None and status.role == "master":
        consumers = [consumer._asdict() for consumer in status.consumers]
    return {
        "node": row.name,
        "address": row.address,
        "reachable": status is not None,
        "error": row.error,
        "role": row.role,
        **{name: reported.get(name) for name in _COPIED},
        "root": status.root.hex() if status else None,
        **{name: reported.get(name) or None for name in _NULL_IF_EMPTY},
        "lag": row.lag,
        "health": row.health,
        "voter": row.entry.voter if row.entry else None,
        "priority": row.priority,
        "partial": row.partial,
        "links_down": row.links_down if status else None,
        "restrained": row.restrained if status else None,
        "problems": [problem.reason for problem in row.problems] if status else None,
        "progress": [progress._asdict() for progress in status.progress] if status else None,
        "consumers": consumers,
        "note": row.note,
        "condition": row.condition,
    }
