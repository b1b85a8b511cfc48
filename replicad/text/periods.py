"""Time periods for grouping counts.

Periods are numbered consecutively, and all times are Unix milliseconds.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from math import gcd

from replicad.text.json_text import time_text
from replicad.text.units import DAY_S, WEEK_S, YEAR_S
from replicad.text.zones import parse_zone

DAY_MS = 1000 * DAY_S
WEEK_MS = 1000 * WEEK_S
MONTH_MS = 31 * DAY_MS  # the width that is reported for a calendar month
YEAR_MS = 1000 * YEAR_S
MAX_MONTHS = 360

_EPOCH = date(1970, 1, 1)
_EPOCH_TIME = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)
_HOUR_MS = 3_600_000
_MONDAY_MS = -3 * DAY_MS
_ZONE_STEP_MS = 15 * 60_000  # all UTC offsets in use today are multiples of this
# The calendar repeats every 400 years, which lets us handle times from a faulty clock beyond datetime's year 9999.
_CYCLE_MONTHS = 400 * 12
_CYCLE_DAYS = 146_097
_LAST_ZONE_MS = 8000 * 365 * DAY_MS  # later times use the UTC offset of this one


@dataclass(frozen=True, slots=True)
class Periods:
    """Divides time into consecutive periods. Raises ValueError.

    Attributes:
        every_ms: The positive width of a period. Multiples of YEAR_MS are calendar years, and other multiples of
            WEEK_MS are ISO weeks.
        every_months: If not 0, periods consist of this many calendar months instead.
        timezone: The zone to whose clocks the periods are aligned, or "" for UTC. See :func:`parse_zone`.
    """

    every_ms: int
    every_months: int = 0
    timezone: str = ""

    def __post_init__(self) -> None:
        if self.every_months > MAX_MONTHS:
            raise ValueError(f"a period cannot exceed {MAX_MONTHS} months")
        if self.timezone:
            parse_zone(self.timezone)
            if not self.every_ms:
                raise ValueError("timezone applies to periods; set every to a value such as 1h, 1d or 1mo")

    @property
    def bucket_ms(self) -> int:
        """The width of the time buckets in which the search index counts records.

        The index supports only buckets that are aligned to the Unix epoch, so for calendar periods and time zones, the
        node adds up smaller ones.
        """
        if self.timezone:
            return gcd(self.every_ms, _ZONE_STEP_MS)
        return DAY_MS if self._months or self._origin_ms else self.every_ms

    @property
    def _months(self) -> int:
        return self.every_months or (0 if self.every_ms % YEAR_MS else 12 * self.every_ms // YEAR_MS)

    @property
    def _origin_ms(self) -> int:
        return 0 if self.every_ms % WEEK_MS else _MONDAY_MS

    def start_at(self, time_ms: int) -> int:
        """Return the start of the period that contains this time."""
        if not self.timezone and (self.every_ms % DAY_MS or self.every_ms == DAY_MS):  # fast path; this runs per record
            return time_ms - time_ms % self.every_ms
        return _start_ms(self, self.number_at(time_ms))

    def number_at(self, time_ms: int) -> int:
        """Return the number of the period that contains this time."""
        if self.timezone:
            time_ms += self._shift_ms(self._local(time_ms))
        if not self._months:
            return (time_ms - self._origin_ms) // self.every_ms
        cycles, days = divmod(time_ms // DAY_MS, _CYCLE_DAYS)
        day = _EPOCH + timedelta(days)
        return (cycles * _CYCLE_MONTHS + 12 * day.year + day.month - 1) // self._months

    def start_ms(self, number: int) -> int:
        """Return a period's start time. Negative times are clamped to 0, because times are unsigned on the wire."""
        if self._months:
            cycles, months = divmod(number * self._months - 12 * _EPOCH.year, _CYCLE_MONTHS)
            first_day = date(_EPOCH.year + months // 12, 1 + months % 12, 1)
            start_ms = (cycles * _CYCLE_DAYS + (first_day - _EPOCH).days) * DAY_MS
        else:
            start_ms = self._origin_ms + number * self.every_ms
        if self.timezone and _HOUR_MS % self.every_ms == 0:  # then ``start_ms`` is within an hour of UTC
            start_ms -= self._shift_ms(self._local(max(0, start_ms)))
        elif self.timezone:
            start_ms -= self._shift_ms(_datetime_of(max(-DAY_MS, start_ms)).replace(tzinfo=parse_zone(self.timezone)))
        return max(0, start_ms)

    def start_text(self, start_ms: int) -> str:
        """Format a period's start in ISO 8601, with the zone's UTC offset if there is a zone."""
        is_local = self.timezone and start_ms <= _LAST_ZONE_MS
        return time_text(start_ms, parse_zone(self.timezone) if is_local else None)

    def _shift_ms(self, local: datetime) -> int:
        """Return the UTC offset. Short periods ignore its whole hours, so that a repeated hour has its own."""
        offset_ms = (local.utcoffset() or timedelta()) // _MILLISECOND
        return offset_ms if _HOUR_MS % self.every_ms else offset_ms % self.every_ms

    def _local(self, time_ms: int) -> datetime:
        return _datetime_of(time_ms).astimezone(parse_zone(self.timezone))


_start_ms = lru_cache(1024)(Periods.start_ms)


def _datetime_of(time_ms: int) -> datetime:
    return _EPOCH_TIME + min(time_ms, _LAST_ZONE_MS) * _MILLISECOND


def periods_of(every_ms: int, *, every_months: int = 0, timezone: str = "") -> Periods | None:
    """Return the periods of a count request, or None if it is not grouped by time. Raises ValueError."""
    if not (every_ms or every_months or timezone):
        return None
    return Periods(every_months * MONTH_MS or every_ms, every_months, timezone)
