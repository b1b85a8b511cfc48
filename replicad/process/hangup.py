"""Handle SIGHUP during early startup, before an event loop exists. This module avoids slow imports."""

from __future__ import annotations

import signal
from types import FrameType


class EarlySighup:
    """Catches and records SIGHUP during startup, when the signal would otherwise terminate the process.

    If a SIGHUP was recorded, the node reloads its configuration once it is running, because the files may have changed
    after it first read them.
    """

    def __init__(self) -> None:
        self.received = False
        self._before = signal.signal(signal.SIGHUP, self._on_signal)

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        self.received = True

    def restore(self) -> None:
        """Restore the previous signal handler."""
        signal.signal(signal.SIGHUP, self._before)
