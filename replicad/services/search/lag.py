"""Decide from the lag of the search index when the indexer must hurry, and when an operator must act. No I/O.

The *lag* is the number of committed records that the index lacks. Each search must read them all.

Indexing competes with posts for the processor. A *burst* of posts keeps its rate, and is indexed afterwards. A steady
load has no afterwards, so it must pay for its index: the indexer hurries whenever the lag is above its *target*.
For that, a record that takes long to index counts as several. The records just indexed show what to expect.

A high lag alone is no problem. The index is built again after a restore, and in part after a crash and with each
scrub. The lag then is high, but it falls. So the problem is a high lag that does not fall.
"""

from __future__ import annotations

import math

from replicad.config.tuning import Tuning
from replicad.core.health import Problem, Reason

BURST_S = 30.0  # the lag may be above its target for so long before the indexer hurries
RECORD_S = 100e-6  # a record that takes longer to index counts as more than one
MEMORY_S = 0.5  # after so much more indexing, the cost of earlier records counts half
PERIOD_S = 300.0  # between two comparisons of a high lag
BAD_PERIODS = 2  # in a row make a problem; the lag also rises in the one in which a check deletes files


class IndexLag:
    """The lag and its recent history. Times are by the monotonic clock."""

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self._records = 0
        self._recent_records = 0.0  # that were indexed
        self._recent_s = 0.0  # their processor time
        self.must_hurry = False
        self._burst_ends_at = math.inf
        self._period_began_at = -math.inf
        self._records_before_period = math.inf
        self._bad_periods = 0

    def note_indexed(self, records: int, *, used_s: float) -> None:
        """Note the processor time that it took to index some records."""
        kept = 0.5 ** (used_s / MEMORY_S)
        self._recent_records = kept * self._recent_records + records
        self._recent_s = kept * self._recent_s + used_s

    def observe(self, records: int, *, now: float, is_in_sync: bool) -> None:
        """Note the current lag. ``is_in_sync`` is False while the node still copies the log from the master."""
        self._records = records
        self._follow_burst(now)
        self._follow_trend(now, is_in_sync=is_in_sync)

    def problem(self, *, node: str, lacks_space: bool) -> Problem | None:
        """Return the problem, if there is one. ``lacks_space`` says that the indexer waits for space on the disk."""
        if lacks_space and self._is_high:
            cause = "has stopped because the disk is nearly full"
            remedy = f"free space on {node}; see docs/operate/disk-space.md"
        elif self._bad_periods >= BAD_PERIODS:
            cause = "is not catching up"
            remedy = f"check the log on {node} for index_failed; otherwise reduce the post rate or use a faster CPU"
        else:
            return None
        text = f"searches are slow: the search index is {self._records} records behind and {cause}"
        return Problem(Reason.INDEX_BEHIND.value, text, remedy).with_values(records=self._records)

    @property
    def _is_high(self) -> bool:
        """Whether the lag is well above the target, around which it moves under a steady load."""
        return self._records > 2 * self._tuning.index_lag_records

    def _follow_burst(self, now: float) -> None:
        record_s = self._recent_s / max(1.0, self._recent_records)
        target = self._tuning.index_lag_records / max(1.0, record_s / RECORD_S)
        if self._records > target:
            self._burst_ends_at = min(self._burst_ends_at, now + BURST_S)
        elif self._records < target / 2:
            # Not already at the target: a steady load would count as a new burst each time the indexer reaches it.
            self._burst_ends_at = math.inf
        self.must_hurry = self._records > target and now >= self._burst_ends_at

    def _follow_trend(self, now: float, *, is_in_sync: bool) -> None:
        if self._is_high and now < self._period_began_at + PERIOD_S:
            return
        has_fallen = self._records < self._records_before_period
        # A node copies a log faster than it indexes it, but that ends by itself.
        if self._is_high and not has_fallen and is_in_sync:
            self._bad_periods += 1
        else:
            self._bad_periods = 0
        self._period_began_at = now
        self._records_before_period = self._records
