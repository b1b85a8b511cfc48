"""Parse timestamps in event fields.

A timestamp without a time zone is taken as UTC. Ambiguous formats are not recognized: dates such as ``01/02/2026``, and
times with only a zone abbreviation such as ``CST``. Only :func:`yearless_time` accepts dates without a year.

The search index stores the results, so increment FORMAT in services/search/index/splits.py if you change them.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from functools import lru_cache

NS_PER_MS = 10**6
NS_PER_S = 10**9
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
YEAR_10000_MS = 253_402_300_800_000  # the upper limit of RFC 3339 and of Python's datetime

_MAX_CHARS = 80  # longer values are not timestamps
#: Numeric timestamps must fall between 2000 and 2100. The magnitude then determines the unit, and most durations and
#: counters are ruled out.
_NUMBER_SINCE_NS = 946_684_800 * NS_PER_S
_NUMBER_UNTIL_NS = 4_102_444_800 * NS_PER_S
_NS_DIGITS = (9, 6, 3, 0)  # the powers of ten that convert s, ms, µs and ns to ns

_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
MONTH = f"(?:{'|'.join(_MONTHS)})"  # a regex
_NUMBER = re.compile(r"(\d++)(?:\.(\d++))?(?:[eE]\+?(\d\d?))?", re.ASCII)
_YEAR_FIRST = re.compile(
    r"""
    (?P<date> \d{4}-\d\d-\d\d | \d{4}/\d\d/\d\d | \d{8}(?=T) )
    (?:
        [Tt ] (?P<hour> [01]\d | 2[0-3] ) :? (?P<minute> [0-5]\d )
        (?: :? (?P<second> [0-5]\d | 60 ) (?: [.,] (?P<fraction> \d++ ) )? )?
        (?:
            [ ]? (?: [Zz] | UTC | GMT | (?P<offset> [+-]\d\d (?: :?[0-5]\d )? ) )
            (?: \[ [\w/+-]+ \]  # Java appends the zone name
              | [ ] (?: [A-Z]{3,5} | (?<=\d[ ]) [+-]\d+ ) (?: [ ]m=\S+ )?  # Go also appends its monotonic clock
            )?
        )?
    )?
    """,
    re.ASCII | re.VERBOSE,
)
#: Access log dates ("01/Dec/2026:12:00:00 +0100") and HTTP dates ("Tue, 01 Dec 2026 11:00:00 GMT").
_DAY_FIRST = re.compile(rf"(?:\w{{3}}, )?(\d\d?)[/ -]({MONTH})[/ -](\d{{4}})[: ](.+)", re.ASCII)
#: Syslog ("Dec  1 11:00:00"), CEF ("Dec 01 2026 11:00:00") and ctime ("Tue Dec  1 11:00:00 2026").
_MONTH_FIRST = re.compile(
    rf"(?:\w{{3}} )?(?P<month>{MONTH})  ?(?P<day>\d\d?) (?:(?P<year>\d{{4}}) )?"
    r"(?P<time>\d\d:.+?)(?: (?P<final_year>\d{4}))?",
    re.ASCII,
)
_POWERSHELL = re.compile(r"/Date\((\d{1,15})(?:[+-]\d{4})?\)/", re.ASCII)
_DAY_MS = 86_400_000
_MAX_LEAP_GAP_YEARS = 8


def yearless_time(value: str, *, arrival_ms: int) -> tuple[int, int] | None:
    """Parse a timestamp such as "Dec  1 11:00:00", or return None if it is invalid or includes a year.

    Returns:
        The time in Unix milliseconds and its year, which is the latest one that puts it at most a day after
        ``arrival_ms``. The extra day allows for time zones and clock skew.
    """
    match = _MONTH_FIRST.fullmatch(value) if len(value) <= _MAX_CHARS else None
    if match is None or match["year"] or match["final_year"]:
        return None
    latest_ms = min(arrival_ms + _DAY_MS, YEAR_10000_MS - 1)
    latest_year = (EPOCH + timedelta(milliseconds=latest_ms)).year
    for year in range(latest_year, latest_year - _MAX_LEAP_GAP_YEARS - 1, -1):
        time_ms = event_time_ms(_iso_text(str(year), *match.group("month", "day", "time")))
        if time_ms is not None and time_ms <= latest_ms:
            return time_ms, year
    return None


def _iso_text(year: str, month: str, day: str, time_of_day: str) -> str:
    return f"{year}-{_MONTHS.index(month) + 1:02}-{day:0>2}T{time_of_day}"


def event_time_ms(value: str) -> int | None:
    """Parse a timestamp as non-negative Unix milliseconds, rounded down, or return None."""
    exact_ns = time_ns(value)
    if exact_ns is None:
        return None
    time_ms = exact_ns // NS_PER_MS
    return time_ms if 0 <= time_ms < YEAR_10000_MS else None  # Go writes year 1 for an unset time


def time_ns(value: str) -> int | None:
    """Parse a timestamp as Unix nanoseconds, or return None. A date yields the start of that day."""
    if len(value) > _MAX_CHARS:
        return None
    if match := _YEAR_FIRST.fullmatch(value):
        date, hour, minute, second, fraction, offset = match.groups("00")
        midnight_s = _midnight_s(date, offset)
        if midnight_s is None:
            return None
        time_s = midnight_s + int(hour) * 3600 + int(minute) * 60 + int(second)
        return time_s * NS_PER_S + int(fraction[:9].ljust(9, "0"))
    if match := _NUMBER.fullmatch(value):
        whole, fraction, exponent = match.groups("0")
        return _number_ns(int(whole + fraction), exponent=int(exponent) - len(fraction))
    return _uncommon_time_ns(value)


def _uncommon_time_ns(value: str) -> int | None:
    if match := _DAY_FIRST.fullmatch(value.removeprefix("[").removesuffix("]")):
        day, month, year, time_of_day = match.groups()
        return time_ns(_iso_text(year, month, day, time_of_day))
    if (match := _MONTH_FIRST.fullmatch(value)) and (year := match["year"] or match["final_year"]):
        return time_ns(_iso_text(year, *match.group("month", "day", "time")))
    if match := _POWERSHELL.fullmatch(value):
        return int(match[1]) * NS_PER_MS
    return None


def is_date(value: str) -> bool:
    """Return whether the value is a date without a time of day."""
    match = _YEAR_FIRST.fullmatch(value)
    return match is not None and match["hour"] is None


@lru_cache(maxsize=1024)  # adjacent records usually share a date
def _midnight_s(date: str, offset: str) -> int | None:
    """Return the start of the day at this UTC offset in Unix seconds, or None if the date is invalid."""
    zone = "Z" if offset == "00" else offset
    try:
        midnight = datetime.fromisoformat(f"{date.replace('/', '-')}T00:00{zone}")
    except ValueError:
        return None
    return (midnight - EPOCH) // timedelta(seconds=1)


def _number_ns(digits: int, *, exponent: int) -> int | None:
    """Interpret ``digits * 10**exponent`` as a timestamp, using integers to avoid floating-point rounding."""
    for unit_digits in _NS_DIGITS:
        shift = exponent + unit_digits
        number_ns: int = digits * 10**shift if shift >= 0 else digits // 10**-shift
        if number_ns < _NUMBER_UNTIL_NS:
            return number_ns if number_ns >= _NUMBER_SINCE_NS else None
    return None
