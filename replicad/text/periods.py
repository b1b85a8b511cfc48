"""Time periods for grouping counts.

Periods are numbered consecutively, and all times are Unix milliseconds.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date, timedelta

from replicad.text.units import DAY_S, WEEK_S, YEAR_S

DAY_MS = 1000 * DAY_S
WEEK_MS = 1000 * WEEK_S
YEAR_MS = 1000 * YEAR_S

_EPOCH = date(1970, 1, 1)
_MONDAY_MS = -3 * DAY_MS
# The calendar repeats every 400 years, which lets us handle times from a faulty clock beyond datetime's year 9999.
_CYCLE_YEARS = 400
_CYCLE_DAYS = 146_097


@dataclass(frozen=True, slots=True)
class Periods:
    """Divides time into consecutive periods of ``every_ms`` milliseconds. ``every_ms`` must be positive.

    If ``every_ms`` is a multiple of YEAR_MS, the periods are aligned to calendar years. If it is a multiple of WEEK_MS,
    they are aligned to ISO weeks.
    """

    every_ms: int

    @property
    def bucket_ms(self) -> int:
        """The width of the time buckets in which the search index counts records.

        For calendar weeks and years, this is one day, because the index supports only buckets that are aligned to the
        Unix epoch. The node adds up the daily counts.
        """
        return DAY_MS if self._years or self._origin_ms else self.every_ms

    @property
    def _years(self) -> int:
        return 0 if self.every_ms % YEAR_MS else self.every_ms // YEAR_MS

    @property
    def _origin_ms(self) -> int:
        return 0 if self.every_ms % WEEK_MS else _MONDAY_MS

    def number_at(self, time_ms: int) -> int:
        """Return the number of the period that contains this time."""
        if not self._years:
            return (time_ms - self._origin_ms) // self.every_ms
        cycles, days = divmod(time_ms // DAY_MS, _CYCLE_DAYS)
        return (cycles * _CYCLE_YEARS + (_EPOCH + timedelta(days)).year) // self._years

    def start_ms(self, number: int) -> int:
        """Return a period's start time. Negative times are clamped to 0, because times are unsigned on the wire."""
        if not self._years:
            return max(0, self._origin_ms + number * self.every_ms)
        cycles, years = divmod(number * self._years - _EPOCH.year, _CYCLE_YEARS)
        return max(0, cycles * _CYCLE_DAYS + (date(_EPOCH.year + years, 1, 1) - _EPOCH).days) * DAY_MS


def period_start_ms(time_ms: int, *, every_ms: int) -> int:
    """Return the start of the period that contains this time, or 0 if ``every_ms`` is 0."""
    if not every_ms:
        return 0
    if every_ms % DAY_MS or every_ms == DAY_MS:  # fast path, since this runs per record
        return time_ms - time_ms % every_ms
    periods = Periods(every_ms)
    return periods.start_ms(periods.number_at(time_ms))
