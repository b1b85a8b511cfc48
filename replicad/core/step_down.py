"""Decide when a master that still hears a majority gives way to another node (docs/understand/adr/0041).

| evidence                                 | lasts for                  | the master                 |
|------------------------------------------|----------------------------|----------------------------|
| its disk is slow or full                 | two failover timeouts      | hands over to a successor  |
| its certificate has expired              | two failover timeouts      | hands over to a successor  |
| the other voters cannot call it          | two failover timeouts      | hands over to a successor  |
| its pings reach no majority              | until a new stream has     | steps down                 |
|                                          | failed too                 |                            |

All evidence comes from the :class:`~replicad.core.monitor.Monitor`, so no client can cause it. During the whole time,
another node without a fault must be able to lead. A master gives way at most once in ``give_way_s``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from replicad.core import switchover
from replicad.core.health import Observed
from replicad.core.progress import Progress
from replicad.core.settings import CoreSettings


class Decision(NamedTuple):
    """Why the master gives way, and to which worker; "" if it can only step down."""

    why: str
    to: str


class _Evidence(NamedTuple):
    decision: Decision
    must_last_s: float


class StepDownPolicy:
    """Times the evidence against one master."""

    def __init__(self, gave_way_at: float) -> None:
        """``gave_way_at`` is when this process last gave way, in an earlier epoch."""
        self.gave_way_at = gave_way_at
        self._since: dict[str, float] = {}  # by kind of evidence: since when it has existed without a break

    def decide(
        self, settings: CoreSettings, voting: Sequence[Progress], observed: Observed, now: float
    ) -> Decision | None:
        """Return a decision if the master must give way now. Call this at least once in ``check_s``."""
        if not settings.elects:  # with manual failover, the master only reports its faults
            self._since = {}
            return None
        evidence_by_kind = _find_evidence(settings, voting, observed)
        self._since = {kind: self._since.get(kind, now) for kind in evidence_by_kind}
        if now < self.gave_way_at + settings.give_way_s:
            return None
        for kind, evidence in evidence_by_kind.items():
            if now >= self._since[kind] + evidence.must_last_s:
                self.gave_way_at = now
                return evidence.decision
        return None


def _find_evidence(settings: CoreSettings, voting: Sequence[Progress], observed: Observed) -> dict[str, _Evidence]:
    """Return, by kind, what speaks against this master now and would be better with another one."""
    evidence = {}
    if fault := observed.fault_of(settings.node, settings):
        successor = switchover.successor(settings, voting, observed)
        if successor:
            evidence["fault"] = _Evidence(Decision(fault, successor), must_last_s=2 * settings.failover_s)
    if unreachable := _cut_off_from(settings, voting, observed):
        # A ping can wait behind a client's large batch, but the first ping of a new stream cannot. So wait until the
        # monitor has replaced the silent stream, and has had two checks for the new one.
        decision = Decision(f"its pings do not reach {', '.join(unreachable)}", to="")
        evidence["links"] = _Evidence(decision, must_last_s=settings.unhealthy_s + 2 * settings.check_s)
    return evidence


def _cut_off_from(settings: CoreSettings, voting: Sequence[Progress], observed: Observed) -> list[str]:
    """Return the voters that the master cannot call, if it has no majority without them, and another node has one."""
    names = [worker.name for worker in voting]
    reached = observed.reached_by(settings.node, names)
    if 1 + len(reached) >= settings.commit_quorum:
        return []
    reporting = [worker for worker in voting if worker.name in observed.reports]
    working = [worker for worker in reporting if not (worker.disk or worker.partial or worker.unfit)]
    if not switchover.able_to_lead(settings, working, observed):
        return []
    return [name for name in names if name not in reached]
