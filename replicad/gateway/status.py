"""The response of GET /v1/status.

A *row* is what is known about one node after all nodes were asked for their status. The *verdict* is the condition of
the whole cluster. *Sources*, such as webhooks, send events whose ids the gateway derives with the secret *id key*. With
another key than the other gateways, it would store a repeated event twice.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict

from replicad.admin.status import (
    Answer,
    Condition,
    Row,
    Verdict,
    failover_text,
    fault_tolerance_of,
    node_fields,
    open_master,
    retention_text,
    rows_of,
    verdict_of,
)
from replicad.client.types import Status
from replicad.errors import Unavailable
from replicad.gateway.ids import IdKeyFile

#: The top-level fields that come from the status of the first node that answers.
_FIRST_NODE_FIELDS = (
    "cluster",
    "log_id",
    "origin",
    "node",
    "version",
    "role",
    "begin",
    "size",
    "commit_size",
    "master",
)

#: The fields of each node that are the same as in `replicad-cli status`.
_NODE_FIELDS = (
    "address",
    "role",
    "condition",
    "health",
    "lag",
    "epoch",
    "begin",
    "size",
    "commit_size",
    "version",
    "uptime_ms",
    "problems",
    "note",
)


def status_fields(answers: Mapping[str, Answer], id_key: IdKeyFile) -> dict[str, object]:
    """Return the schema Status of openapi.yaml, from the answers by address. At least one must be a Status."""
    first = next(answer for answer in answers.values() if isinstance(answer, Status))
    rows = rows_of(answers)
    verdict = _verdict(rows, id_key)
    return {
        **asdict(verdict),
        "accepts_posts": verdict.accepts_posts,
        "failover": failover_text(rows),
        "retention": retention_text(rows),
        "spare": fault_tolerance_of(rows),
        **{name: getattr(first, name) for name in _FIRST_NODE_FIELDS},
        "detail": f"{first.state}: {first.detail}",
        "nodes": [_node_object(row) for row in rows],
    }


def _verdict(rows: Sequence[Row], id_key: IdKeyFile) -> Verdict:
    """Return the cluster's verdict. If that is OK, add what only this gateway knows."""
    verdict = verdict_of(rows)
    master = open_master(rows)
    if verdict.condition is Condition.OK and master and master.status:
        try:
            id_key.check(master.status.id_key_fingerprint)
        except Unavailable as error:
            summary = "This gateway refuses events from sources: its id key is not that of the nodes"
            return Verdict(Condition.WARNING, "id_key_differs", summary, error.message)
    return verdict


def _node_object(row: Row) -> dict[str, object]:
    """Return the schema Node of openapi.yaml, in which ``voter`` and ``state`` are never null."""
    fields = node_fields(row)
    return {
        "name": row.name,
        "voter": row.voter,
        "state": fields["state"] or "unreachable",
        **{name: fields[name] for name in _NODE_FIELDS},
    }
