"""The result of a cluster health assessment."""

from __future__ import annotations

from dataclasses import dataclass

from replicad.admin.status.rows import Condition
from replicad.client.types import Problem
from replicad.core.health import Reason


@dataclass(frozen=True, slots=True)
class Verdict:
    """The overall health of a cluster. ``reason`` and ``remedy`` are always set unless the condition is OK."""

    condition: Condition
    reason: str  # stable and machine-readable, unlike ``summary`` and ``remedy``
    summary: str  # "Headline: details"
    remedy: str

    @property
    def accepts_posts(self) -> bool:
        """Whether posts can commit at the default write concern."""
        # A fork is reported only if the master can still commit. All other critical reasons mean that it cannot.
        return self.condition is not Condition.CRITICAL or self.reason == Reason.FORK

    @property
    def message(self) -> str:
        """The summary with its first letter lowercased, for embedding in another message."""
        return self.summary[0].lower() + self.summary[1:]


def warning_of(problem: Problem) -> Verdict:
    """Return a warning for a problem that concerns the whole cluster rather than the node that reports it."""
    summary = problem.text[:1].upper() + problem.text[1:]
    return Verdict(Condition.WARNING, problem.reason, summary, problem.remedy)
