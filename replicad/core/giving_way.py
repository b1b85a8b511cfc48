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


class GivingWay:
    """Times the evidence against one master."""

    def __init__(self, gave_way_at: float) -> None:
        """``gave_way_at`` is when this process last gave way, in an earlier epoch."""
        self.gave_way_at = gave_way_at
        self._since: dict[str, float] = {}  # by cause

    def decide(
        self, settings: CoreSettings, voting: Sequence[Progress], observed: Observed, now: float
    ) -> Decision | None:
        """Return a decision if the master must give way now. Call this at least once in ``check_s``."""
        found: dict[str, tuple[Decision, float]] = {}
        if settings.elects:
            fault = observed.fault_of(settings.node, settings)
            if fault and (to := switchover.successor(settings, voting, observed)):
                found["fault"] = Decision(fault, to), 2 * settings.failover_s
            if cut := _cut_off_from(settings, voting, observed):
                # A ping can wait behind a client's large batch. The first ping of a new stream cannot.
                wait_s = settings.unhealthy_s + 2 * settings.check_s
                found["links"] = Decision(f"its pings do not reach {', '.join(cut)}", ""), wait_s
        self._since = {cause: self._since.get(cause, now) for cause in found}
        for cause, (decision, wait_s) in found.items():
            if now >= max(self._since[cause] + wait_s, self.gave_way_at + settings.give_way_s):
                self.gave_way_at = now
                return decision
        return None


def _cut_off_from(settings: CoreSettings, voting: Sequence[Progress], observed: Observed) -> list[str]:
    """Return the voters that the master cannot call, if it has no majority without them, and another node has one."""
    names = [worker.name for worker in voting]
    reached = observed.reached_by(settings.node, names)
    if 1 + len(reached) >= settings.commit_quorum:
        return []
    reporting = [worker for worker in voting if worker.name in observed.reports]
    working = [worker for worker in reporting if not (worker.disk or worker.partial or worker.unfit)]
    return (
        [name for name in names if name not in reached] if switchover.able_to_lead(settings, working, observed) else []
    )
