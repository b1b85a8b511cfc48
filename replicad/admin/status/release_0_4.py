"""Derive the problems that a node of release 0.4 reports only in other fields of its status.

Only this module looks into the texts of a status. That is safe here, because the texts of 0.4 no longer change.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

from replicad.client.types import Problem, Status
from replicad.config.units import DAY_S
from replicad.wire import problems

NOTICE_DAYS = 30  # the default of tls.notice_days; the status does not have the node's value


def problems_of(status: Status) -> tuple[Problem, ...]:
    """Return all problems of a node of any supported release.

    During an upgrade, the cluster has nodes of both releases. With this, the checks need not tell them apart.
    """
    derived = list(_evident_problems(status))
    if status.version.startswith("0.4."):
        derived += _guessed_problems(status)
    reported = {problem.reason for problem in status.problems}
    return status.problems + tuple(problem for problem in derived if problem.reason not in reported)


def _evident_problems(status: Status) -> Iterator[Problem]:
    """Yield the problems that follow from a field in every release."""
    if status.damage:
        yield problems.damaged(status.damage)
    if status.missing_keys:
        yield problems.missing_key(status.missing_keys)
    if status.quarantined:
        yield problems.quarantined(status.quarantined, node=status.node)
    if status.overdue:
        yield problems.retention_late(status.overdue, node=status.node, waits_for=status.retention_waits)


def _guessed_problems(status: Status) -> Iterator[Problem]:
    """Yield the problems that need an assumption about the node's config or its wording."""
    if text := certificate_note(status.certificate_expires_ms, now_s=time.time()):
        yield problems.certificate_expiry(text, expires_ms=status.certificate_expires_ms)
    if "not list this node yet" in status.detail:
        yield problems.not_listed(status.node)
    if status.role == "master":
        for name in status.wait_for:
            if status.retention_waits == f"the consumer {name}, which does not exist":
                yield problems.retention_lacks_consumer(name)


def certificate_note(expires_ms: int, *, now_s: float) -> str:
    """Return a note for a certificate that expires soon; "" otherwise, and for 0, which means no TLS."""
    left_days = (expires_ms / 1000 - now_s) / DAY_S
    if not expires_ms or left_days > NOTICE_DAYS:
        return ""
    return f"certificate expires in {left_days:.1f} days" if left_days > 0 else "certificate has expired"
