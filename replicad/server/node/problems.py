"""Node problems that core/monitor.py does not track: forks and file descriptor exhaustion."""

from __future__ import annotations

from replicad.core.effects import (
    Forked,
)
from replicad.core.health import Problem, Reason
from replicad.process.logger import Logger
from replicad.server.node.disk import Disk
from replicad.server.node.fork import ForkMark


class LocalProblems:
    """Tracks forks and file descriptor exhaustion, and logs when each problem appears and is resolved."""

    def __init__(self, fork: ForkMark, disk: Disk, *, log: Logger) -> None:
        self.fork = fork
        self.no_files: Problem | None = None
        self._disk = disk
        self._log = log

    def set_no_files(self, error: str) -> None:
        """Report that the process is out of file descriptors, or pass "" to clear the problem.

        This problem never makes a master step down. If it did, clients could force a failover by opening many
        connections.
        """
        remedy = "raise LimitNOFILE= in the unit, or limit connections in a firewall"
        problem = Problem(Reason.NO_FILE_DESCRIPTORS.value, f"new connections are delayed: {error}", remedy)
        if error and self.no_files is None:
            self._log.warning(Reason.NO_FILE_DESCRIPTORS.value, f"{problem.text}; {remedy}")
        elif self.no_files is not None and not error:
            self._log.info("problem_ended", f"resolved: {self.no_files.text}", reason=problem.reason)
        self.no_files = problem if error else None

    def begin_fork(self, effect: Forked) -> None:
        """Record, in memory and on disk, that this node's log has forked from the master's."""
        if self.fork.problem is None:
            fork = self.fork.set(effect.master)
            self._log.error(Reason.FORK.value, f"{fork.text}; {fork.remedy}", peer=effect.master)
            self._disk.write(self.fork.save, lambda _: None)

    def end_fork(self) -> None:
        """Clear the fork marker in memory and on disk."""
        self._log.info("problem_ended", "this node's log matches the cluster's again", reason=Reason.FORK.value)
        self.fork.problem = None
        self._disk.write(self.fork.save, lambda _: None)
