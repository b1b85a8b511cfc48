"""The timer that lets the state machine act when no event arrives.

Nearly every event postpones the time at which the machine next has work. The timer is not rescheduled for that. It
fires too early instead, finds that nothing is due, and sets itself again.

The *machine* is the node's Master or Worker. It does no I/O: it is fed *events*, and returns *effects* to perform. A
*Tick* is the event that only says that time has passed.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

from replicad.core.effects import (
    Tick,
)
from replicad.net.event_loop import TICK_S
from replicad.node.host import Host
from replicad.process.logger import Logger


class TickTimer:
    """Feeds the machine a Tick at the time that ``wake_at`` returns, on the clock of the event loop."""

    def __init__(self, host: Host, wake_at: Callable[[], float], *, log: Logger) -> None:
        self._host = host
        self._wake_at = wake_at
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._handle: asyncio.TimerHandle | None = None
        self._due = math.inf  # of the handle; kept here because not every event loop's handle has it
        self._stopped = False

    def schedule(self) -> None:
        """Make sure that the timer fires no later than the next tick is due."""
        due = self._wake_at()
        if self._due <= due or self._stopped:
            return
        if self._handle is not None:
            self._handle.cancel()
        self._due = max(due, self._loop.time())
        # A timer for less than TICK_S may fire at once, before the clock has advanced.
        self._handle = self._loop.call_at(max(due, self._loop.time() + TICK_S), self.fire)

    def stop(self) -> None:
        """Cancel the timer, and never set it again."""
        self._stopped = True
        if self._handle is not None:
            self._handle.cancel()

    def fire(self) -> None:
        """Feed a Tick if one is due, else set the timer again."""
        late_s = self._loop.time() - self._due
        if late_s >= self._host.machine.settings.failover_s / 2:  # twice this pause can cause a failover
            text = f"this process did not run for {late_s:.1f} s; check the host for overload, swapping or a paused VM"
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
