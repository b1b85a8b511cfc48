"""Judge this node's disk by the time that a *probe* takes: a small synced write outside the log.

Times are counted in *checks*, which are periods of ``CoreSettings.check_s``, one second. A probe is slow if it takes at
least one check.

* The disk is SLOW when consecutive slow probes add up to SLOW_CHECKS. A single hiccup is therefore no problem.
* It is STALLED when one probe fails, or takes as long as a post waits (``stalled_s``).
* It is OK again after QUICK_PROBES quick probes in a row, so that the state does not change with each probe.
"""

from __future__ import annotations

from replicad.core.effects import DiskProbed, Effect, ProbeDisk
from replicad.core.health import DiskState
from replicad.core.settings import NEVER, CoreSettings

PROBE_CHECKS = 2  # between two probes of a disk that works; any other disk is probed at each check
SLOW_CHECKS = 3
QUICK_PROBES = 3


class DiskWatch:
    """Starts one probe at a time, and keeps ``state`` up to date."""

    def __init__(self) -> None:
        self.state = DiskState.OK
        self.detail = ""  # the evidence for a state other than OK
        self._probe_began_at = NEVER  # NEVER while no probe is in progress
        self._next_probe_at = 0.0
        self._slow_s = 0.0  # the total time of the slow probes since the last quick one
        self._quick_probes = 0  # since the last slow or failed one

    def check(self, now: float, settings: CoreSettings) -> list[Effect]:
        """Start a probe if one is due, or judge the one in progress: a disk that hangs never answers."""
        if self._probe_began_at != NEVER:
            waited_s = now - self._probe_began_at
            self._judge(waited_s, settings, f"a synced write has not finished for {waited_s:.0f} s")
        elif now >= self._next_probe_at:
            self._probe_began_at = now
            return [ProbeDisk()]
        return []

    def probed(self, event: DiskProbed, now: float, settings: CoreSettings) -> None:
        """Judge a probe that has ended, and schedule the next one."""
        took_s = now - self._probe_began_at
        self._probe_began_at = NEVER
        self._next_probe_at = now
        if event.error:
            self.state = DiskState.STALLED
            self.detail = f"a synced write has failed: {event.error}"
            self._quick_probes = 0
            return
        if self.state is DiskState.STALLED and took_s < settings.stalled_s:
            self.state = DiskState.SLOW
        self._judge(took_s, settings, f"a synced write has taken {took_s:.1f} s")
        if took_s >= settings.check_s:
            self._slow_s += took_s
            self._quick_probes = 0
            return
        self._slow_s = 0.0
        self._quick_probes += 1
        if self._quick_probes >= QUICK_PROBES:
            self.state = DiskState.OK
            # Probes start only at a check, and this one has ended just after a check. Without the half period less,
            # the next probe would just miss its check.
            self._next_probe_at = now + (PROBE_CHECKS - 0.5) * settings.check_s

    def skip_pause(self, paused_s: float, now: float) -> None:
        """Do not count a time in which this process did not run against the probe in progress."""
        if self._probe_began_at != NEVER:
            self._probe_began_at = min(now, self._probe_began_at + paused_s)

    def _judge(self, took_s: float, settings: CoreSettings, detail: str) -> None:
        """Make the state worse if a probe of this duration requires it. It never gets better here."""
        is_slow = took_s >= settings.check_s and self._slow_s + took_s >= SLOW_CHECKS * settings.check_s
        if took_s >= settings.stalled_s:
            self.state = DiskState.STALLED
            self.detail = detail
        elif is_slow and self.state is not DiskState.STALLED:
            self.state = DiskState.SLOW
            self.detail = detail
