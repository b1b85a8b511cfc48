"""A planned switchover to another node, as the old master sees it (leadership transfer in Raft).

The master refuses posts, waits until the target has its whole log, and sends it TimeoutNow. The target then opens a
higher epoch. Until that epoch is promised, the old master keeps its own: if the target fails first, the old master
accepts posts again.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from replicad.core.effects import SwitchoverEnded
from replicad.core.health import Observed
from replicad.core.progress import Progress
from replicad.core.ranking import MAX_LAG_RECORDS
from replicad.core.settings import CoreSettings
from replicad.errors import BadRequest, ServiceError, Unavailable


@dataclass(slots=True)
class OngoingSwitchover:
    """A switchover in progress. ``asked`` means that TimeoutNow was sent to the target, in ``session``."""

    ticket: int  # 0 if the master has started it by itself
    to: str
    deadline: float
    gives_way: bool = False  # the master has started it because of its own fault
    asked: bool = False
    session: int = 0

    @property
    def missing(self) -> str:
        """What the target did not do before the deadline."""
        return "did not become the master in time" if self.asked else "did not catch up in time"

    def ended(self, master: str, why: str) -> SwitchoverEnded:
        """Return the outcome when the old master's epoch ends. The next epoch is promised to ``master``."""
        if master == self.to and self.asked:
            return SwitchoverEnded(self.ticket, master)
        return SwitchoverEnded(self.ticket, "", Unavailable(f"the switchover was interrupted: {why}"))


def best(settings: CoreSettings, voting: Sequence[Progress]) -> str:
    """Return the worker that is best suited as the next master; "" if none is ready, or all have priority 0.

    As in an election, priority decides among the workers that have almost all records.
    """
    priority = {worker.name: settings.priorities.get(worker.name, 1) for worker in voting}
    willing = [worker for worker in voting if worker.is_ready and priority[worker.name]]
    if not willing:
        return ""
    enough = max(worker.acked_size for worker in willing) - MAX_LAG_RECORDS
    return max(willing, key=lambda w: (w.acked_size >= enough, priority[w.name], w.acked_size)).name


def successor(settings: CoreSettings, voting: Sequence[Progress], observed: Observed) -> str:
    """Return the worker that takes over from a master that stops or gives way; "" if none can.

    It must have no fault itself, and reach a majority of ready voters without that master.
    """
    ready = [worker for worker in voting if worker.is_ready]
    return best(settings, able_to_lead(settings, ready, observed)) if settings.elects else ""


def able_to_lead(settings: CoreSettings, workers: Sequence[Progress], observed: Observed) -> list[Progress]:
    """Return those of the workers that have no known fault, and make a majority with those that they can call."""
    names = [worker.name for worker in workers]
    return [
        worker
        for worker in workers
        if 1 + len(observed.reached_by(worker.name, names)) >= settings.commit_quorum
        and settings.priorities.get(worker.name, 1)
        and not observed.fault_of(worker.name, settings)
    ]


def choose(to: str, settings: CoreSettings, voting: Sequence[Progress], *, tip: int) -> str | ServiceError:
    """Return the target of a switchover: ``to``, or for "" the :func:`best` worker; or an error."""
    wanted = [worker for worker in voting if to in ("", worker.name)]
    if not wanted:
        names = ", ".join(worker.name for worker in voting)
        return BadRequest(
            f"{to!r} is not a worker with a vote; use one of: {names}" if names else "no worker has a vote"
        )
    ready = ", ".join(worker.name for worker in wanted if worker.is_ready)
    if not ready:
        subject = f"{to} is not" if to else "no worker with a vote is"
        why = "; ".join(
            f"{w.name} is {w.shown_health}, {tip - w.acked_size} records behind: {_fault(w)}" for w in wanted
        )
        return Unavailable(f"{subject} connected and healthy ({why})")
    return to or best(settings, voting) or Unavailable(f"all healthy workers have priority 0; name one of: {ready}")


def _fault(worker: Progress) -> str:
    if worker.partial:
        return "its data directory is new, and it is not in sync yet"
    if worker.expired:
        return "its certificate has expired"
    if worker.unfit:
        return "its disk is full or damaged, or it is stopping"
    return f"its disk is {worker.disk}" if worker.disk else worker.fault or worker.detail or "it does not keep up"
