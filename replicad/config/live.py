"""A node's running config, shared by all of its components."""

from __future__ import annotations

from collections.abc import Callable

from replicad.config.model import Config
from replicad.config.tuning import Tuning


class LiveConfig:
    """Holds the current config. A reload replaces the object, so read ``config`` on every use instead of caching it."""

    def __init__(self, config: Config, tuning: Tuning | None = None) -> None:
        self.config = config
        self.tuning = tuning or Tuning()
        self._listeners: list[Callable[[], object]] = []

    def on_replaced(self, listener: Callable[[], object]) -> None:
        """Register ``listener`` to be called after each reload. Listeners run in registration order."""
        self._listeners.append(listener)

    def replace(self, config: Config) -> None:
        """Install a new config and notify the listeners."""
        self.config = config
        for listener in self._listeners:
            listener()
