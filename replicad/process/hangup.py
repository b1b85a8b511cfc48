"""Handle SIGHUP during early startup, before an event loop exists. This module avoids slow imports."""

from __future__ import annotations

import signal
from types import FrameType


class EarlySighup:
    """Records a SIGHUP received during startup, which would otherwise terminate the process.

    The node may have read its files before the signal arrived, so it reloads them once it is running.
    """

    def __init__(self) -> None:
        self.received = False
        self._before = signal.signal(signal.SIGHUP, self._on_signal)

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        self.received = True

    def restore(self) -> None:
        """Restore the previous signal handler."""
        signal.signal(signal.SIGHUP, self._before)
