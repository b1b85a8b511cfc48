"""Handle SIGHUP from the first line of the program, before an event loop exists. Imports nothing slow."""

from __future__ import annotations

import signal
from types import FrameType


class EarlySighup:
    """Remember a SIGHUP that arrives during the start; by default it would end the process.

    The node may have read its files before the signal, so it reloads once it runs.
    """

    def __init__(self) -> None:
        self.received = False
        self._before = signal.signal(signal.SIGHUP, self._note)

    def _note(self, number: int, frame: FrameType | None) -> None:
        self.received = True

    def restore(self) -> None:
        """Restore the former signal handler."""
        signal.signal(signal.SIGHUP, self._before)
