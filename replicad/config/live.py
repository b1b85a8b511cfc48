"""The config that a node runs with, shared by all parts that read it."""

from __future__ import annotations

from collections.abc import Callable

from replicad.config.model import Config
from replicad.config.tuning import Tuning


class LiveConfig:
    """Holds the current config. A reload replaces it as a whole, so read ``config`` at each use and never keep it."""

    def __init__(self, config: Config, tuning: Tuning | None = None) -> None:
        self.config = config
        self.tuning = tuning or Tuning()
        self._listeners: list[Callable[[], object]] = []

    def on_replaced(self, listener: Callable[[], object]) -> None:
        """Call ``listener`` after each reload. Listeners are called in the order of their registration."""
        self._listeners.append(listener)

    def replace(self, config: Config) -> None:
        """Make ``config`` the current one."""
        self.config = config
        for listener in self._listeners:
            listener()
