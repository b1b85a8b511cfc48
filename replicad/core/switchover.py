"""The old master's side of a planned switchover (leadership transfer in Raft).

The master stops accepting posts, waits until the target has the entire log, and sends it TimeoutNow. The target then
opens a higher epoch. The old master keeps its epoch until the new one is promised, so it can resume accepting posts if
the target fails first.

The functions in this module select the target from ``voting``, the workers that are voters. A worker is *ready* if it
is in sync and healthy. A worker with priority 0 takes over only if an operator names it explicitly.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from replicad.core.effects import Send, SwitchoverEnded
from replicad.core.health import Observed
from replicad.core.messages import TimeoutNow
from replicad.core.progress import Phase, WorkerProgress
from replicad.core.ranking import MAX_LAG_RECORDS
from replicad.core.settings import CoreSettings
from replicad.errors import BadRequest, ServiceError, Unavailable

NO_TICKET = 0  # marks an automatic switchover, for which no caller is waiting


@dataclass(slots=True)
class OngoingSwitchover:
    """A switchover in progress."""

    ticket: int  # identifies the operator's request
    to: str  # the name of the target
    deadline: float
    is_for_fault: bool = False  # started by the master because of a local fault
    is_requested: bool = False  # TimeoutNow was sent to the target
    session: int = 0  # the session in which it was sent; a different number means that the target reconnected

    def request(self, target: WorkerProgress, epoch: int) -> Send:
        """Ask the target to take over from the master of ``epoch``.

        The target handles this in ``Worker._timeout_now``. Once it claims a higher epoch, :meth:`ended` is called.
        """
        self.is_requested = True
        self.session = target.session
        return Send(self.to, TimeoutNow(epoch))

    def check(self, target: WorkerProgress, now: float) -> str:
        """Return why the switchover has failed, or "" if it can still succeed.

        If the target has reconnected, also clear ``is_requested`` so that TimeoutNow is resent.
        """
        if self.is_requested and target.phase is Phase.REPLICATING and target.session != self.session:
            self.is_requested = False  # it reconnected as a worker: TimeoutNow was lost or its campaign failed
        # A disconnect after the request is expected, because a node closes its session when it campaigns.
        if not self.is_requested and target.phase is not Phase.REPLICATING:
            return f"lost connection to {self.to}: {target.detail}"
        if now < self.deadline:
            return ""
        if self.is_requested:
            return f"{self.to} did not become the master in time"
        return f"{self.to} did not catch up in time"

    def ended(self, master: str, why: str) -> SwitchoverEnded:
        """Return the result of the switchover once the old master's epoch has ended.

        ``master`` is the node that claimed the next epoch. The switchover succeeded only if that node is the target.
        """
        if master == self.to and self.is_requested:
            return SwitchoverEnded(self.ticket, master)
        return SwitchoverEnded(self.ticket, "", Unavailable(f"the switchover was interrupted: {why}"))


def best(settings: CoreSettings, voting: Sequence[WorkerProgress]) -> str:
    """Return the worker best suited to become master, or "" if no ready worker has a nonzero priority.

    As in an election, the highest priority wins among the workers that are nearly up to date.
    """
    priority = {worker.name: settings.priority_of(worker.name) for worker in voting}
    willing = [worker for worker in voting if worker.is_ready and priority[worker.name]]
    if not willing:
        return ""
    enough = max(worker.acked_size for worker in willing) - MAX_LAG_RECORDS
    up_to_date = [worker for worker in willing if worker.acked_size >= enough]
    return max(up_to_date, key=lambda worker: (priority[worker.name], worker.acked_size)).name


def successor(settings: CoreSettings, voting: Sequence[WorkerProgress], observed: Observed) -> str:
    """Return the worker that should take over when the master stops or steps down, or "" if none can.

    The worker must be free of faults and able to reach a majority of ready voters without the old master.
    """
    ready = [worker for worker in voting if worker.is_ready]
    return best(settings, able_to_lead(settings, ready, observed)) if settings.elects else ""


def able_to_lead(settings: CoreSettings, workers: Sequence[WorkerProgress], observed: Observed) -> list[WorkerProgress]:
    """Return the workers that could become master.

    A worker qualifies if it has a nonzero priority, has no known fault, and can reach enough of the other ``workers``
    to form a majority.
    """
    names = [worker.name for worker in workers]
    able = []
    for worker in workers:
        has_majority = 1 + len(observed.reached_by(worker.name, names)) >= settings.commit_quorum
        is_willing = settings.priority_of(worker.name) != 0
        if has_majority and is_willing and not observed.fault_of(worker.name, settings):
            able.append(worker)
    return able


def choose(to: str, settings: CoreSettings, voting: Sequence[WorkerProgress], *, tip: int) -> str | ServiceError:
    """Return the target node for a switchover, or an error that tells the operator why there is none.

    ``to`` is the requested target, or "" to let :func:`best` choose. ``tip`` is the size of the master's log.
    """
    if not voting:
        return BadRequest("there are no voting workers")
    candidates = [worker for worker in voting if not to or worker.name == to]
    if not candidates:
        names = ", ".join(worker.name for worker in voting)
        return BadRequest(f"{to!r} is not a voting worker; use one of: {names}")
    ready = [worker.name for worker in candidates if worker.is_ready]
    if not ready:
        subject = f"{to} is not" if to else "no voting worker is"
        why = "; ".join(
            f"{worker.name} is {worker.shown_health}, {tip - worker.acked_size} records behind: {_fault(worker)}"
            for worker in candidates
        )
        return Unavailable(f"{subject} connected and healthy ({why})")
    target = to or best(settings, voting)
    if not target:
        return Unavailable(f"all healthy workers have priority 0; specify one of: {', '.join(ready)}")
    return target


def _fault(worker: WorkerProgress) -> str:
    """Return why a worker is not ready."""
    if worker.partial:
        return "its disk is new or restored, and it is not in sync yet"
    if worker.expired:
        return "its certificate has expired"
    if worker.unfit:
        return "its disk is full or corrupt, or it is stopping"
    if worker.disk:
        return f"its disk is {worker.disk}"
    return worker.fault or worker.detail or "it is lagging"
