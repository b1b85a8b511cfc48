"""Summarize what the master reports about silent senders."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

from replicad.admin.status.rows import Condition, Row, open_master
from replicad.admin.status.verdict import Verdict, warning_of
from replicad.client.types import Status
from replicad.core.health import Reason


class Senders(StrEnum):
    """The part that silent senders play in a verdict. They can have a heartbeat of their own."""

    INCLUDE = "include"
    SKIP = "skip"
    ONLY = "only"


def sender_silent(rows: Sequence[Row]) -> Verdict | None:
    """Warn if nothing has arrived from an expected sender for too long."""
    return _reported(rows, Reason.SENDER_SILENT)


def senders_verdict(master: Status, rows: Sequence[Row]) -> Verdict:
    """Return a verdict that disregards everything but the senders."""
    if master.expected_senders is None:
        summary = f"The senders cannot be checked: {master.node} does not report them"
        remedy = "use a token that is not stream-limited"
        return Verdict(Condition.WARNING, "senders_unknown", summary, remedy)
    return sender_silent(rows) or Verdict(Condition.OK, "", "No sender is silent", "")


def senders_text(rows: Sequence[Row]) -> str:
    """Describe the senders, which a more serious verdict would otherwise hide. Return "" if none is expected."""
    master = open_master(rows)
    if master is None or master.status is None or not master.status.expected_senders:
        return ""
    silent = sender_silent(rows)
    return f"{master.status.expected_senders} expected; {silent.message if silent else 'none is silent'}"


def _reported(rows: Sequence[Row], reason: Reason) -> Verdict | None:
    return next((warning_of(problem) for row in rows for problem in row.problems if problem.reason == reason), None)
