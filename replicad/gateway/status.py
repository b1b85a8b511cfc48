"""The response of GET /v1/status."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict

from replicad.admin.status import (
    Answer,
    Condition,
    Row,
    Verdict,
    failover_text,
    open_master,
    retention_text,
    rows_of,
    verdict_of,
)
from replicad.client.types import Status
from replicad.errors import Unavailable
from replicad.gateway.ids import IdKeyFile


def status_fields(answers: Mapping[str, Answer], id_key: IdKeyFile) -> dict[str, object]:
    """Return the schema Status of openapi.yaml, from the answers by address. At least one must be a Status."""
    first = next(answer for answer in answers.values() if isinstance(answer, Status))
    rows = rows_of(answers)
    master, verdict = open_master(rows), _verdict(rows, id_key)
    names = ("cluster", "log_id", "origin", "node", "version", "role", "begin", "size", "commit_size", "master")
    return {
        **asdict(verdict),
        "accepts_posts": verdict.accepts_posts,
        "failover": failover_text(rows),
        "retention": retention_text(rows),
        "spare": master.own.spare if master and master.own else None,
        **{name: getattr(first, name) for name in names},
        "detail": f"{first.state}: {first.detail}",
        "nodes": [_node_fields(row) for row in rows],
    }


def _verdict(rows: Sequence[Row], id_key: IdKeyFile) -> Verdict:
    """Return the cluster's verdict. If that is OK, add what only this gateway knows."""
    verdict = verdict_of(rows)
    master = open_master(rows)
    if verdict.condition is Condition.OK and master and master.own:
        try:
            id_key.check(master.own.id_key_fingerprint)
        except Unavailable as error:
            summary = "This gateway refuses events from sources: its id key is not that of the nodes"
            return Verdict(Condition.WARNING, "id_key_differs", summary, error.message)
    return verdict


def _node_fields(row: Row) -> dict[str, object]:
    own = row.own
    names = ("epoch", "begin", "size", "commit_size", "version", "uptime_ms")
    return {
        "name": row.name,
        "address": row.address,
        "role": own.role if own else row.seen.role if row.seen else None,
        "voter": row.voter,
        "condition": row.condition,
        "state": own.state if own else "unreachable",
        "health": row.health,
        "lag": row.lag,
        **{name: getattr(own, name) if own else None for name in names},
        "note": row.note,
    }
