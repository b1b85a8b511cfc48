"""The timer that wakes the state machine when no other event arrives.

Nearly every event postpones the state machine's next deadline. To avoid rescheduling the timer each time, we let it
fire at the original deadline. If nothing is due yet, it rearms itself.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

from replicad.core.effects import (
    Tick,
)
from replicad.net.event_loop import TICK_S
from replicad.process.logger import Logger
from replicad.server.node.host import Host


class TickTimer:
    """Delivers a Tick to the state machine at the event loop time returned by ``wake_at``."""

    def __init__(self, host: Host, wake_at: Callable[[], float], *, log: Logger) -> None:
        self._host = host
        self._wake_at = wake_at
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._handle: asyncio.TimerHandle | None = None
        self._due = math.inf  # the handle's deadline, which not every event loop exposes
        self._stopped = False

    def schedule(self) -> None:
        """Ensure that the timer fires by the time the next tick is due."""
        due = self._wake_at()
        if self._due <= due or self._stopped:
            return
        if self._handle is not None:
            self._handle.cancel()
        self._due = max(due, self._loop.time())
        # A timer shorter than TICK_S may fire immediately, before the clock has advanced.
        self._handle = self._loop.call_at(max(due, self._loop.time() + TICK_S), self.fire)

    def stop(self) -> None:
        """Cancel the timer permanently."""
        self._stopped = True
        if self._handle is not None:
            self._handle.cancel()

    def fire(self) -> None:
        """Deliver a Tick if one is due; otherwise rearm the timer."""
        late_s = self._loop.time() - self._due
        if late_s >= self._host.machine.settings.failover_s / 2:  # a pause twice this long can cause a failover
            text = f"this process was paused for {late_s:.1f} s; check the host for overload, swapping or a paused VM"
            self._log.warning("process_paused", text)
        self._handle = None
        self._due = math.inf
        try:
            if self._wake_at() > self._loop.time():
                self.schedule()
                return
        except Exception as exc:  # without its timer, the node would look alive but do nothing
            self._host.stop_with_error(exc)
        self._host.feed(Tick())
