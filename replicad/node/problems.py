"""Problems of a node that core/monitor.py does not track: a fork, and a lack of file descriptors.

A *fork* means that this node and the master have different committed records at the same offset.
"""

from __future__ import annotations

from replicad.core.effects import (
    Forked,
)
from replicad.core.health import Problem, Reason
from replicad.node.disk import Disk
from replicad.node.fork import ForkMark
from replicad.process.logger import Logger


class LocalProblems:
    """Keeps these problems, and logs when each begins and ends."""

    def __init__(self, fork: ForkMark, disk: Disk, *, log: Logger) -> None:
        self.fork = fork
        self.no_files: Problem | None = None
        self._disk = disk
        self._log = log

    def set_no_files(self, error: str) -> None:
        """Set why the process has no free file descriptor; "" if it has.

        A master keeps its role. Otherwise clients could force a failover by opening many connections.
        """
        remedy = "raise LimitNOFILE= in the unit, or limit connections in a firewall"
        problem = Problem(Reason.NO_FILE_DESCRIPTORS.value, f"new connections have to wait: {error}", remedy)
        if error and self.no_files is None:
            self._log.warning(Reason.NO_FILE_DESCRIPTORS.value, f"{problem.text}; {remedy}")
        elif self.no_files is not None and not error:
            self._log.info("problem_ended", f"no longer: {self.no_files.text}", reason=problem.reason)
        self.no_files = problem if error else None

    def begin_fork(self, effect: Forked) -> None:
        """Record, also on disk, that this node has other committed records than the master."""
        if self.fork.problem is None:
            fork = self.fork.set(effect.master)
            self._log.error(Reason.FORK.value, f"{fork.text}; {fork.remedy}", peer=effect.master)
            self._disk.write(self.fork.save, lambda _: None)

    def end_fork(self) -> None:
        """Remove the mark of a fork, also from disk."""
        self._log.info("problem_ended", "this node has the log of the cluster again", reason=Reason.FORK.value)
        self.fork.problem = None
        self._disk.write(self.fork.save, lambda _: None)
