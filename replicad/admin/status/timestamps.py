"""Summarize the state of outside timestamps."""

from __future__ import annotations

from collections.abc import Sequence

from replicad.admin.status.rows import Condition, Row, open_master, statuses_of
from replicad.admin.status.verdict import Verdict
from replicad.client.types import Status
from replicad.core.health import Reason
from replicad.text.units import period_text


def timestamp_overdue(_: Status, rows: Sequence[Row]) -> Verdict | None:
    for problem in (problem for row in rows for problem in row.problems):
        if problem.reason == Reason.TIMESTAMP_OVERDUE:
            return Verdict(
                Condition.WARNING, problem.reason, f"The master needs attention: {problem.text}", problem.remedy
            )
    return None


def timestamp_text(rows: Sequence[Row]) -> str:
    """Describe the newest outside timestamp, for example "3m ago, by CN=Example TSA"."""
    if all(status.timestamp_ms is None for status in statuses_of(rows)):
        return "not configured"
    master = open_master(rows)
    if master is None or master.status is None:
        return "unknown, because there is no master"
    status = master.status
    if status.timestamp_ms is None:
        return "not configured on the master"
    text = "none yet"
    if status.timestamp_ms:
        age_s = max(0, status.time_ms - status.timestamp_ms) / 1000
        text = f"{period_text(age_s)} ago, by {status.timestamp_authority}"
    if status.timestamp_error:
        text += f"; the last attempt failed: {status.timestamp_error}"
    for worker in statuses_of(rows):
        if worker.timestamp_error and worker.node != status.node:
            text += f"; on {worker.node}: {worker.timestamp_error}"
    return text
