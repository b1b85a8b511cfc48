"""Detect forward jumps of the wall clock, which would expire records prematurely."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

from replicad.config.tuning import Tuning
from replicad.files import exists, sync_directory


class ClockWatch:
    """Distrusts the wall clock for a while after a forward jump, allowing time for the clock to be corrected.

    Jumps are detected by comparing the wall clock with the monotonic clock, since their difference changes only when
    the wall clock is set. A long downtime is indistinguishable from a jump and is treated as one. A marker file ensures
    that a restart does not cut the waiting period short.
    """

    def __init__(self, data_dir: Path, tuning: Tuning, *, written_ms: int, is_only_voter: bool) -> None:
        """``written_ms`` is the time of the last log write before this process started, or 0 if there was none."""
        self._file = data_dir / "clock-jumped"
        self._tuning = tuning
        last_known_s = written_ms / 1000 if written_ms else time.time()
        self._difference_s = last_known_s - time.monotonic()
        self._trusted_at = 0.0  # monotonic time
        # A sole voter waits after every startup, because no other node's clock protects its log.
        if is_only_voter or exists(self._file):
            self._distrust()

    @property
    def is_trusted(self) -> bool:
        """Whether the clock can be relied on for deleting records."""
        return time.monotonic() >= self._trusted_at

    def check(self) -> None:
        """Check whether the clock has jumped forward since the last call.

        Creates or removes the marker file as needed, and therefore blocks on disk I/O.
        """
        before_s = self._difference_s
        self._difference_s = time.time() - time.monotonic()
        with suppress(OSError):  # this process waits even if the file cannot be written
            if self._difference_s - before_s > self._tuning.retention_mark_s:
                self._distrust()
                self._file.touch(mode=0o600)
                sync_directory(self._file.parent)
            elif self.is_trusted:
                self._file.unlink(missing_ok=True)

    def _distrust(self) -> None:
        self._trusted_at = time.monotonic() + self._tuning.retention_settle_s
