"""The real daemon, with a disk or an event loop that hangs on request.

Writes hang while the file ``hang`` exists beside the configuration, and so do reads of a root: on a frozen file system,
SQLite's readers can wait too. SIGUSR1 blocks the event loop; other threads continue.
"""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from replicad.daemon import command, node, run
from replicad.log.batch import Append
from replicad.storage.probe import DiskProbe
from replicad.storage.sqlite import SqliteStore

LOOK_AGAIN_S = 0.01


def wait_for_the_disk() -> None:
    hang = Path(sys.argv[-1]).with_name("hang")
    while hang.exists():
        time.sleep(LOOK_AGAIN_S)


class HangingStore(SqliteStore):
    """The real store on a disk that hangs."""

    def append(self, appends: Sequence[Append], *, commit_size: int) -> None:
        wait_for_the_disk()
        super().append(appends, commit_size=commit_size)

    def root_at(self, size: int) -> bytes:
        wait_for_the_disk()
        return super().root_at(size)


class HangingProbe(DiskProbe):
    def __call__(self) -> str:
        wait_for_the_disk()
        return super().__call__()


def hang_for_ever(number: int, frame: object) -> None:
    """Block the event loop: signal handlers run in its thread."""
    del number, frame
    while True:
        time.sleep(60)


if __name__ == "__main__":
    signal.signal(signal.SIGUSR1, hang_for_ever)
    run.SqliteStore = HangingStore  # type: ignore[attr-defined]
    node.DiskProbe = HangingProbe  # type: ignore[attr-defined]
    sys.exit(command.main())
