"""Track the search index's lag to decide when to speed up indexing and when to report a problem. Performs no I/O.

The lag is the number of committed records that are not indexed, and that searches therefore have to scan.

Indexing competes with posts for the CPU. A short burst of posts runs at full speed and is indexed afterward. Sustained
load leaves no time to catch up, so the indexer gets more CPU time if the lag stays above a target. The target is lower
if recent records were expensive to index.

A high lag is normal while the index is being rebuilt, for example after a restore. It is therefore reported as a
problem only if it is not decreasing.
"""

from __future__ import annotations

import math

from replicad.config.tuning import Tuning
from replicad.core.health import Problem, Reason

BURST_S = 30.0  # how long the lag may exceed its target before indexing speeds up
RECORD_S = 100e-6  # records that take longer than this to index lower the target proportionally
MEMORY_S = 0.5  # the half-life of the average indexing cost, in CPU time
PERIOD_S = 300.0  # the interval at which a high lag is compared with its previous value
BAD_PERIODS = 2  # consecutive periods without progress; one is not enough, because deleting a split raises the lag


class IndexLag:
    """The lag and its recent history. All times are monotonic."""

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self._records = 0
        self._recent_records = 0.0  # a decaying count of indexed records
        self._recent_s = 0.0  # the CPU time spent on them
        self.must_hurry = False
        self._burst_ends_at = math.inf
        self._period_began_at = -math.inf
        self._records_before_period = math.inf
        self._bad_periods = 0

    def note_indexed(self, records: int, *, used_s: float) -> None:
        """Record the CPU time spent indexing some records."""
        kept = 0.5 ** (used_s / MEMORY_S)
        self._recent_records = kept * self._recent_records + records
        self._recent_s = kept * self._recent_s + used_s

    def observe(self, records: int, *, now: float, is_in_sync: bool) -> None:
        """Record the current lag. ``is_in_sync`` is False while the node is catching up with the master."""
        self._records = records
        self._follow_burst(now)
        self._follow_trend(now, is_in_sync=is_in_sync)

    def problem(self, *, node: str, lacks_space: bool) -> Problem | None:
        """Return the current problem, if any. ``lacks_space`` means that indexing is paused for lack of disk space."""
        if lacks_space and self._is_high:
            cause = "has stopped because the disk is nearly full"
            remedy = f"free space on {node}; see docs/operate/disk-space.md"
        elif self._bad_periods >= BAD_PERIODS:
            cause = "is not catching up"
            remedy = f"check the log on {node} for index_failed; otherwise reduce the post rate or add CPUs"
        else:
            return None
        text = f"searches are slow: the search index is {self._records} records behind and {cause}"
        return Problem(Reason.INDEX_BEHIND.value, text, remedy).with_values(records=self._records)

    @property
    def _is_high(self) -> bool:
        """Whether the lag is well above the target, around which it fluctuates under sustained load."""
        return self._records > 2 * self._tuning.index_lag_records

    def _follow_burst(self, now: float) -> None:
        record_s = self._recent_s / max(1.0, self._recent_records)
        target = self._tuning.index_lag_records / max(1.0, record_s / RECORD_S)
        if self._records > target:
            self._burst_ends_at = min(self._burst_ends_at, now + BURST_S)
        elif self._records < target / 2:
            # Without this hysteresis, sustained load would count as a new burst whenever the lag reached the target.
            self._burst_ends_at = math.inf
        self.must_hurry = self._records > target and now >= self._burst_ends_at

    def _follow_trend(self, now: float, *, is_in_sync: bool) -> None:
        if self._is_high and now < self._period_began_at + PERIOD_S:
            return
        has_fallen = self._records < self._records_before_period
        # Catch-up replication outpaces indexing, but only temporarily.
        if self._is_high and not has_fallen and is_in_sync:
            self._bad_periods += 1
        else:
            self._bad_periods = 0
        self._period_began_at = now
        self._records_before_period = self._records
