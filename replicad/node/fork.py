"""Remember that a master has found a fork, so that this node refuses reads also after a restart.

A *fork* means that two nodes have different committed records at the same offset. The mark is an empty file in the
data directory.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from replicad.core.health import Problem, Reason
from replicad.files import sync_directory
from replicad.storage.lock import FORK_NAME


class ForkMark:
    """``problem`` is None unless the cluster has other committed records than this node."""

    def __init__(self, data_dir: Path | None) -> None:
        """Without ``data_dir``, the mark is only in memory."""
        self._path = data_dir / FORK_NAME if data_dir else None
        self.problem: Problem | None = None
        if self._path and os.path.exists(self._path):  # noqa: PTH110 - never raises
            self.set("")

    def set(self, master: str) -> Problem:
        """Mark the node, in memory. ``master`` has the other history; "" if it is not known."""
        other = f"the master {master}" if master else "the master"
        self.problem = Problem(
            Reason.FORK.value,
            f"fork: it has other committed records than {other}",
            "delete nothing; look at both logs with `replicad-cli list --level local`, and choose one: "
            "replicad-cli reset --help",
        )
        return self.problem

    def save(self) -> None:
        """Store the mark, or remove it. If that fails, the next master that connects decides again."""
        if self._path is None:
            return
        with suppress(OSError):
            if self.problem is None:
                self._path.unlink()
            else:
                self._path.touch(mode=0o600)
            sync_directory(self._path.parent)
