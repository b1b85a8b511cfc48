"""Run the real daemon with a disk or event loop that hangs on demand.

Writes block while a file named ``hang`` exists next to the configuration file. Root lookups block too, because a frozen
file system can also stall SQLite's readers. SIGUSR1 blocks the event loop but leaves other threads running.
"""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from replicad.log.batch import Append
from replicad.server.daemon import command, node, run
from replicad.storage.probe import DiskProbe
from replicad.storage.sqlite import SqliteStore

POLL_INTERVAL_S = 0.01


def wait_for_disk() -> None:
    hang_file = Path(sys.argv[-1]).with_name("hang")
    while hang_file.exists():
        time.sleep(POLL_INTERVAL_S)


class HangingStore(SqliteStore):
    """The real store on a disk that hangs."""

    def append(self, appends: Sequence[Append], *, commit_size: int) -> None:
        wait_for_disk()
        super().append(appends, commit_size=commit_size)

    def root_at(self, size: int) -> bytes:
        wait_for_disk()
        return super().root_at(size)


class HangingProbe(DiskProbe):
    def __call__(self) -> str:
        wait_for_disk()
        return super().__call__()


def hang_forever(number: int, frame: object) -> None:
    """Block the event loop. This works because signal handlers run in the loop's thread."""
    del number, frame
    while True:
        time.sleep(60)


if __name__ == "__main__":
    signal.signal(signal.SIGUSR1, hang_forever)
    run.SqliteStore = HangingStore  # type: ignore[attr-defined]
    node.DiskProbe = HangingProbe  # type: ignore[attr-defined]
    sys.exit(command.main())
