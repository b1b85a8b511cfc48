"""Persist the fact that this node's log has forked from the master's.

An empty marker file in the data directory ensures that the node continues to reject reads after a restart.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from replicad.core.health import Problem, Reason
from replicad.files import sync_directory
from replicad.storage.lock import FORK_NAME


class ForkMark:
    """The fork marker. ``problem`` is set while this node's committed records differ from the cluster's."""

    def __init__(self, data_dir: Path | None) -> None:
        """Load the marker from ``data_dir``. If ``data_dir`` is None, the marker is kept only in memory."""
        self._path = data_dir / FORK_NAME if data_dir else None
        self.problem: Problem | None = None
        if self._path and os.path.exists(self._path):  # noqa: PTH110 - never raises
            self.set("")

    def set(self, master: str) -> Problem:
        """Set the marker in memory. ``master`` is the node with the conflicting log, or "" if unknown."""
        other = f"the master {master}" if master else "the master"
        self.problem = Problem(
            Reason.FORK.value,
            f"fork: its committed records conflict with {other}",
            "do not delete anything; inspect both logs with `replicad-cli list --level local` and choose one to keep: "
            "see `replicad-cli reset --help`",
        )
        return self.problem

    def save(self) -> None:
        """Create or remove the fork marker file.

        I/O errors are ignored, because the next master to connect checks for a fork again.
        """
        if self._path is None:
            return
        with suppress(OSError):
            if self.problem is None:
                self._path.unlink()
            else:
                self._path.touch(mode=0o600)
            sync_directory(self._path.parent)
