"""Decide when a faulty master should step down despite hearing from a majority (docs/internals/adr/0029).

| evidence                          | must persist                       | action                   |
|-----------------------------------|------------------------------------|--------------------------|
| its disk is slow or full          | for two failover timeouts          | hand over to a successor |
| its certificate has expired       | for two failover timeouts          | hand over to a successor |
| the other voters cannot reach it  | for two failover timeouts          | hand over to a successor |
| its pings do not reach a majority | until a new stream has also failed | step down                |

All evidence comes from the :class:`~replicad.core.monitor.Monitor`, so clients cannot force a step-down. Another,
healthy node must be able to take over throughout the period. A master steps down for a fault at most once per
``step_down_interval_s``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from replicad.core import switchover
from replicad.core.health import Observed
from replicad.core.progress import WorkerProgress
from replicad.core.settings import CoreSettings


class Decision(NamedTuple):
    """A decision to step down. ``to`` is the successor, or "" if a switchover is not possible."""

    why: str
    to: str


class _Evidence(NamedTuple):
    decision: Decision
    must_last_s: float


class StepDownPolicy:
    """Tracks how long each of the master's faults has persisted."""

    def __init__(self, stepped_down_at: float) -> None:
        """Create the policy. ``stepped_down_at`` is when this process last stepped down because of a fault."""
        self.stepped_down_at = stepped_down_at
        self._since: dict[str, float] = {}  # by kind: since when the fault has been continuously present

    def decide(
        self, settings: CoreSettings, voting: Sequence[WorkerProgress], observed: Observed, now: float
    ) -> Decision | None:
        """Return a decision if the master must step down now. Call this at least every ``check_s``."""
        if not settings.elects:  # with manual failover, the master only reports its faults
            self._since = {}
            return None
        evidence_by_kind = _find_evidence(settings, voting, observed)
        self._since = {kind: self._since.get(kind, now) for kind in evidence_by_kind}
        if now < self.stepped_down_at + settings.step_down_interval_s:
            return None
        for kind, evidence in evidence_by_kind.items():
            if now >= self._since[kind] + evidence.must_last_s:
                self.stepped_down_at = now
                return evidence.decision
        return None


def _find_evidence(
    settings: CoreSettings, voting: Sequence[WorkerProgress], observed: Observed
) -> dict[str, _Evidence]:
    """Return the master's current faults that a change of master would resolve, keyed by kind."""
    evidence = {}
    if fault := observed.fault_of(settings.node, settings):
        successor = switchover.successor(settings, voting, observed)
        if successor:
            evidence["fault"] = _Evidence(Decision(fault, successor), must_last_s=2 * settings.failover_s)
    if unreachable := _cut_off_from(settings, voting, observed):
        # A ping can be queued behind a client's large batch, but the first ping on a new stream cannot. Wait until the
        # monitor has replaced the silent stream and checked the new one twice.
        decision = Decision(f"its pings do not reach {', '.join(unreachable)}", to="")
        evidence["links"] = _Evidence(decision, must_last_s=settings.unhealthy_s + 2 * settings.check_s)
    return evidence


def _cut_off_from(settings: CoreSettings, voting: Sequence[WorkerProgress], observed: Observed) -> list[str]:
    """Return the voters that the master cannot reach, if that is a reason to step down.

    The result is empty if the master can still reach a majority, or if no other node could take over.
    """
    names = [worker.name for worker in voting]
    reached = observed.reached_by(settings.node, names)
    if 1 + len(reached) >= settings.commit_quorum:
        return []
    reporting = [worker for worker in voting if worker.name in observed.reports]
    working = [worker for worker in reporting if not (worker.disk or worker.partial or worker.unfit)]
    if not switchover.able_to_lead(settings, working, observed):
        return []
    return [name for name in names if name not in reached]
