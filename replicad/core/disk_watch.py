"""Assess the health of the local disk by timing a *probe*: a small synced write outside the log.

Durations are measured in check intervals (``CoreSettings.check_s``, one second). A probe is slow if it takes at least
one interval.

* The disk becomes SLOW when consecutive slow probes add up to SLOW_CHECKS, so a single hiccup is tolerated.
* It becomes STALLED when a probe fails or takes as long as the default post timeout (``stalled_s``).
* To avoid flapping, it returns to OK only after QUICK_PROBES consecutive fast probes.
"""

from __future__ import annotations

from replicad.core.effects import DiskProbed, Effect, ProbeDisk
from replicad.core.health import DiskState
from replicad.core.settings import NEVER, CoreSettings

PROBE_CHECKS = 2  # probe interval for a healthy disk; an unhealthy disk is probed at every check
SLOW_CHECKS = 3
QUICK_PROBES = 3


class DiskWatch:
    """Tracks the disk's health in ``state`` by timing small synced writes (probes), one at a time."""

    def __init__(self) -> None:
        self.state = DiskState.OK
        self.detail = ""  # explains any state other than OK
        self._probe_started_at = NEVER  # NEVER while no probe is in progress
        self._next_probe_at = 0.0
        self._slow_s = 0.0  # total duration of the slow probes since the last fast one
        self._quick_probes = 0  # fast probes since the last slow or failed one

    def check(self, now: float, settings: CoreSettings) -> list[Effect]:
        """Start a disk probe if one is due. If a probe is already running, check how long it has been pending.

        Waiting for the probe's result is not enough, because it may never complete on a hung disk.
        """
        if self._probe_started_at != NEVER:
            waited_s = now - self._probe_started_at
            self._downgrade(waited_s, settings, f"a synced write has been pending for {waited_s:.0f} s")
        elif now >= self._next_probe_at:
            self._probe_started_at = now
            return [ProbeDisk()]
        return []

    def probed(self, event: DiskProbed, now: float, settings: CoreSettings) -> None:
        """Assess a completed probe and schedule the next one."""
        took_s = now - self._probe_started_at
        self._probe_started_at = NEVER
        self._next_probe_at = now
        if event.error:
            self.state = DiskState.STALLED
            self.detail = f"a synced write failed: {event.error}"
            self._quick_probes = 0
            return
        if self.state is DiskState.STALLED and took_s < settings.stalled_s:
            self.state = DiskState.SLOW
        self._downgrade(took_s, settings, f"a synced write took {took_s:.1f} s")
        if took_s >= settings.check_s:
            self._slow_s += took_s
            self._quick_probes = 0
            return
        self._slow_s = 0.0
        self._quick_probes += 1
        if self._quick_probes >= QUICK_PROBES:
            self.state = DiskState.OK
            # Probes start only during a check, and this one completed just after a check. Subtract half an interval so
            # that the next probe does not narrowly miss its check.
            self._next_probe_at = now + (PROBE_CHECKS - 0.5) * settings.check_s

    def skip_pause(self, paused_s: float, now: float) -> None:
        """Adjust the running probe's start time so that a process pause is not counted as disk latency."""
        if self._probe_started_at != NEVER:
            self._probe_started_at = min(now, self._probe_started_at + paused_s)

    def _downgrade(self, took_s: float, settings: CoreSettings, detail: str) -> None:
        """Mark the disk as slow or stalled if the probe's duration warrants it. This never improves ``state``."""
        is_slow = took_s >= settings.check_s and self._slow_s + took_s >= SLOW_CHECKS * settings.check_s
        if took_s >= settings.stalled_s:
            self.state = DiskState.STALLED
            self.detail = detail
        elif is_slow and self.state is not DiskState.STALLED:
            self.state = DiskState.SLOW
            self.detail = detail
