"""Summarize the state of outside timestamps."""

from __future__ import annotations

from collections.abc import Sequence

from replicad.admin.status.rows import TIMESTAMP_PROBLEMS, Condition, Row, open_master, statuses_of
from replicad.admin.status.verdict import Verdict
from replicad.core.health import MAX_SKEW_S
from replicad.text.units import period_text


def timestamp_problem(rows: Sequence[Row]) -> Verdict | None:
    for problem in (problem for row in rows for problem in row.problems):
        if problem.reason in TIMESTAMP_PROBLEMS:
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
        age_s = (status.time_ms - status.timestamp_ms) / 1000
        when = f"{period_text(-age_s)} in the future" if age_s < -MAX_SKEW_S else f"{period_text(max(0, age_s))} ago"
        text = f"{when}, by {status.timestamp_authority}"
    if status.timestamp_error:
        text += f"; the last attempt failed: {status.timestamp_error}"
    for worker in statuses_of(rows):
        if worker.timestamp_error and worker.node != status.node:
            text += f"; on {worker.node}: {worker.timestamp_error}"
    return text
