"""Notice when the wall clock jumps ahead, which would let records expire too early."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

from replicad.config.tuning import Tuning
from replicad.files import exists, sync_directory


class ClockWatch:
    """Distrusts the wall clock for a while after it has jumped ahead, so that a wrong time can be corrected.

    The difference between the wall clock and the monotonic clock changes only if the wall clock is set. A long stop
    of the node cannot be told from a jump, so it counts as one. A file carries the wait over a restart.
    """

    def __init__(self, data_dir: Path, tuning: Tuning, *, written_ms: int, is_only_voter: bool) -> None:
        """``written_ms`` is the time of the last write to the log before this process; 0 if there was none."""
        self._file = data_dir / "clock-jumped"
        self._tuning = tuning
        last_known_s = written_ms / 1000 if written_ms else time.time()
        self._difference_s = last_known_s - time.monotonic()
        self._trusted_at = 0.0  # by the monotonic clock
        # The only voter waits after every start, because no other node's clock protects its log.
        if is_only_voter or exists(self._file):
            self._distrust()

    @property
    def is_trusted(self) -> bool:
        """Whether records may be dropped by this clock."""
        return time.monotonic() >= self._trusted_at

    def look(self) -> None:
        """Check for a jump since the last call, and create or delete the file. This blocks."""
        before_s = self._difference_s
        self._difference_s = time.time() - time.monotonic()
        with suppress(OSError):  # this process waits without the file, too
            if self._difference_s - before_s > self._tuning.retention_mark_s:
                self._distrust()
                self._file.touch(mode=0o600)
                sync_directory(self._file.parent)
            elif self.is_trusted:
                self._file.unlink(missing_ok=True)

    def _distrust(self) -> None:
        self._trusted_at = time.monotonic() + self._tuning.retention_settle_s
