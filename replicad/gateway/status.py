"""The response of GET /v1/status: the judgement of ``replicad-cli status``, and a summary of it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from replicad.client.survey import NO_VOTER, Answer, Row, failover_text, open_master, rows_of, why_no_posts
from replicad.client.types import Status

OK, WARNING, CRITICAL = "ok", "warning", "critical"
_STILL = "the cluster still accepts posts"


def status_fields(answers: Mapping[str, Answer]) -> dict[str, object]:
    """Return the schema Status of openapi.yaml, from the answers by address. At least one must be a Status."""
    first = next(answer for answer in answers.values() if isinstance(answer, Status))
    rows = rows_of(answers)
    master = open_master(rows)
    condition, summary, remedy = _verdict(rows)
    names = ("cluster", "log_id", "node", "version", "role", "size", "commit_size", "master")
    return {
        "condition": condition,
        "summary": summary,
        "remedy": remedy,
        "accepts_posts": any(row.takes_posts for row in rows),
        "failover": failover_text(rows),
        "spare": master.own.spare if master and master.own else None,
        **{name: getattr(first, name) for name in names},
        "detail": f"{first.state}: {first.detail}",
        "nodes": [_node_fields(row) for row in rows],
    }


def _verdict(rows: Sequence[Row]) -> tuple[str, str, str]:
    """Return the condition of the cluster, one sentence about it, and what to do."""
    master = open_master(row for row in rows if row.takes_posts)
    if master is None or master.own is None:
        why, remedy = why_no_posts(rows)
        return CRITICAL, f"The cluster accepts no posts: {why}", remedy
    lost = [row.name for row in rows if row.voter and row.health == "UNHEALTHY"]
    if sum(row.voter for row in rows) - len(lost) < master.own.commit_quorum:
        summary = f"The master has no majority: {master.name} accepts posts, but cannot commit them"
        return CRITICAL, summary, f"start {', '.join(lost)}, or follow the notes of the nodes"
    silent = [_name(row) for row in rows if row.own is None]
    troubled = [row.name for row in rows if row.own and _condition(row) != OK]
    if silent:  # the notes of the others mostly follow from this
        verb = "is" if len(silent) == 1 else "are"
        return WARNING, f"{', '.join(silent)} {verb} unreachable: {_STILL}", f"start {', '.join(silent)}"
    if troubled:
        verb = "needs" if len(troubled) == 1 else "need"
        return WARNING, f"{', '.join(troubled)} {verb} attention: {_STILL}", "follow the notes of the nodes"
    if failover_text(rows).startswith("NONE"):
        return WARNING, f"There is no failover: {_STILL}", "see the reason under failover"
    others = "the only node" if len(rows) == 1 else f"all {len(rows)} nodes are healthy"
    return OK, f"All is well: {master.name} is the master, and {others}", ""


def _name(row: Row) -> str:
    return row.name if row.seen else row.address


def _condition(row: Row) -> str:
    if row.own is None or row.health == "UNHEALTHY":
        return CRITICAL
    return OK if row.health == "HEALTHY" and row.note in ("", NO_VOTER) else WARNING


def _node_fields(row: Row) -> dict[str, object]:
    own = row.own
    names = ("epoch", "size", "commit_size", "version", "uptime_ms")
    return {
        "name": row.name,
        "address": row.address,
        "role": own.role if own else row.seen.role if row.seen else None,
        "voter": row.voter,
        "condition": _condition(row),
        "state": own.state if own else "unreachable",
        "health": row.health,
        "lag": row.lag,
        **{name: getattr(own, name) if own else None for name in names},
        "note": row.note,
    }
