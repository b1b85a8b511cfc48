"""Wait for operations whose duration grows with the log, and time out only if they stop advancing.

Ansible shows nothing while a module runs, and firewalls drop idle SSH sessions. A long wait therefore ends the module
every SLICE_S by raising StillWaiting. The action plugin (plugin_utils/resuming.py) prints the progress and runs the
module again, passing the saved state in the ``resume`` option.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import NamedTuple

from .host import StillWaiting
from .shapes import Json, Progress

SLICE_S = 30.0
POLL_S = 0.2
RESUMED_POLL_S = 3.0  # each poll spawns a process, which competes with the operation for the CPU
RESUME = {"resume": {"type": "dict"}}


class Pending(NamedTuple):
    """An unfinished operation. It advances when a counter exceeds its previous maximum, so retry loops do not count."""

    text: str
    counters: dict[str, int]


class Waiter:
    """Runs a module's waits. ``state`` survives when the module is resumed, and the module may add its own keys."""

    def __init__(
        self,
        resume: Json | None = None,
        *,
        slice_s: float | None = None,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self.state = resume or {}
        self._clock = clock  # the monotonic clock is system-wide, so its readings stay valid in the next run
        self._sleep = sleep
        self._poll_s = RESUMED_POLL_S if resume else POLL_S
        self._slice_ends_at = clock() + (SLICE_S if slice_s is None else slice_s)

    def wait(self, name: str, poll: Callable[[], Pending | None], timeout_s: float) -> Pending | None:
        """Call ``poll`` until it returns None instead of a Pending. ``name`` identifies the wait across runs.

        Returns None on success, or the last Pending after ``timeout_s`` without progress. Raises StillWaiting.
        """
        saved = self.state.setdefault(name, {"highest": {}, "advanced_at": self._clock()})
        saved["advanced_at"] = min(saved["advanced_at"], self._clock())  # a reboot resets the clock
        highest = saved["highest"]
        while pending := poll():
            now = self._clock()
            for counter, value in pending.counters.items():
                if counter not in highest or value > highest[counter]:
                    highest[counter] = value
                    saved["advanced_at"] = now
            if now - saved["advanced_at"] >= timeout_s:
                break
            if now >= self._slice_ends_at:
                raise StillWaiting(pending.text, self.state)
            self._sleep(self._poll_s)
        del self.state[name]
        return pending


def progress_text(progress: Progress) -> str:
    """Format an element of a node's ``progress`` field."""
    text = f"{progress['done']:,}"
    if progress["total"]:
        text += f" of {progress['total']:,}"
    text += f" {progress['unit']}"
    if progress["remaining_ms"] is not None:
        hours, minutes = divmod(max(1, round(progress["remaining_ms"] / 60_000)), 60)
        text += f", about {hours}h {minutes}m left" if hours else f", about {minutes}m left"
    return text
