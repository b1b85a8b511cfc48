"""Parse the sizes, durations and times used in the config, the tokens file and command-line options.

On invalid input, each parser raises a ValueError whose message describes the accepted formats.
"""

from __future__ import annotations

import re
from calendar import monthrange
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta, tzinfo

DAY_S = 86_400
WEEK_S = 7 * DAY_S
YEAR_S = 366 * DAY_S  # a leap year, so that retention periods are never too short
MAX_PERIOD_S = 30 * YEAR_S
SIZE_UNITS = {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "B": 1}
DURATION_UNITS = {"y": YEAR_S, "w": WEEK_S, "d": DAY_S, "h": 3600, "m": 60, "s": 1, "ms": 0.001}

_NUMBER_AND_UNIT = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,9})?) ?([A-Za-z]*)")
MONTHS = re.compile(r"([1-9][0-9]{0,3}) ?mo")  # calendar months, which are not a fixed duration
_DAYS_AGO = {"today": 0, "yesterday": 1}
_1970 = datetime(1970, 1, 1, tzinfo=UTC)

#: datetime.fromisoformat accepts any separator in place of the T, so it would parse 1799010100000 as a date in 1799. A
#: space before the offset is treated as a plus sign that was not URL-encoded.
_ISO_TIME = re.compile(
    r"(?P<day>\d{4}-\d\d-\d\d|\d{8})"
    r"(?:[T ](?P<time>\d\d(?::?\d\d(?::?\d\d(?:[.,]\d+)?)?)?)"
    r"(?: ?(?P<utc>Z|UTC)|(?: ?(?P<sign>[+-])| )(?P<offset>\d\d(?::?\d\d)?))?)?",
    re.ASCII | re.IGNORECASE,
)
#: Seconds or milliseconds, from 2001 to 2286. Any other length indicates a mistake or a different unit.
_UNIX_TIME = re.compile(r"@?(?:(?P<seconds>[1-9]\d{9}(?:\.\d{1,9})?)|(?P<ms>[1-9]\d{12}))", re.ASCII)


def parse_size(value: object) -> int:
    """Convert a size such as ``512KiB``, ``1MiB`` or a plain number to bytes."""
    size = _in_base_unit(value, SIZE_UNITS)
    if size is None or size != int(size):
        raise ValueError("use a value such as 512KiB, 1MiB or a whole number of bytes")
    return int(size)


def parse_duration(value: object) -> float:
    """Convert a duration such as ``1.5h`` (see DURATION_UNITS) or a plain number to seconds."""
    seconds = _in_base_unit(value, DURATION_UNITS)
    if seconds is None:
        raise ValueError("use a value such as 500ms, 5s, 2m, 1h, 7d, 2w, 1y or a number of seconds")
    return round(float(seconds), 9)  # 300 * 0.001 is not 0.3


def parse_period(text: str, *, max_s: float = MAX_PERIOD_S) -> float:
    """Convert a positive duration to seconds.

    The unit is required, because a bare number such as ``400`` might be intended as days rather than seconds.
    """
    with suppress(ValueError):
        seconds = parse_duration(text)
        if _has_unit(text) and 0.001 <= seconds <= max_s:
            return seconds
    raise ValueError(f"use a number with a unit, such as 90m, 36h, 400d or 7y, up to {max_s // YEAR_S:.0f}y")


def period_text(seconds: float) -> str:
    """Format a duration as a whole number of days, hours, minutes or seconds, rounding down.

    The largest unit that yields a value of at least 2 is used, so 90 minutes is "90m" rather than "1h".
    """
    for unit in ("d", "h", "m"):
        if seconds >= 2 * DURATION_UNITS[unit]:
            return f"{seconds // DURATION_UNITS[unit]:.0f}{unit}"
    return f"{seconds // 1:.0f}s"


def parse_time(value: object, *, zone: tzinfo = UTC) -> datetime:
    """Convert an ISO 8601 string, or a YAML date or timestamp, to a datetime. The time zone defaults to ``zone``."""
    if isinstance(value, str) and (match := _ISO_TIME.fullmatch(value)):
        time_of_day = match["time"] or "00"
        sign = match["sign"] or "+"
        offset = f"{sign}{match['offset']}" if match["offset"] else "Z" if match["utc"] else ""
        with suppress(ValueError):  # an impossible date remains a string and is rejected below
            value = datetime.fromisoformat(f"{match['day']}T{time_of_day}{offset}")
    if isinstance(value, date) and not isinstance(value, datetime):
        value = datetime(value.year, value.month, value.day)
    if not isinstance(value, datetime):
        raise ValueError("use a value such as 2027-01-31T12:00:00Z or 2027-01-31")
    return value if value.tzinfo else value.replace(tzinfo=zone).astimezone(UTC)


def parse_filter_time(text: str, *, now: datetime, zone: tzinfo = UTC) -> datetime:
    """Parse the value of a ``since`` or ``until`` filter.

    Accepts ISO 8601, an age such as ``2h`` or ``1mo``, ``now``, ``today``, ``yesterday``, or a Unix time in seconds or
    milliseconds. Days and months follow the calendar in ``zone``, which also applies to a time that states none.
    """
    age = "0s" if text == "now" else text.removeprefix("-").removesuffix(" ago")  # journalctl style: -2h, 2h ago
    with suppress(ValueError, OverflowError):
        if match := _UNIX_TIME.fullmatch(text):
            time = _1970 + timedelta(seconds=float(match["seconds"] or 0), milliseconds=int(match["ms"] or 0))
        elif text in _DAYS_AGO:
            time = parse_time(now.astimezone(zone).date() - timedelta(days=_DAYS_AGO[text]), zone=zone)
        elif match := MONTHS.fullmatch(age):
            time = _months_before(now.astimezone(zone), int(match[1])).astimezone(UTC)
        elif _has_unit(age) and _NUMBER_AND_UNIT.fullmatch(age):
            time = now - timedelta(seconds=parse_duration(age))
        else:
            time = parse_time(text, zone=zone)
        if time >= _1970:
            return time
    raise ValueError(
        "use a value such as 2027-01-31T12:00:00Z or 2027-01-31 (1970 or later), an age such as 2h, 7d or 1mo, today,"
        " yesterday, or a Unix time in seconds (10 digits) or milliseconds (13 digits)"
    )


def _months_before(time: datetime, months: int) -> datetime:
    """Return the same day and time of an earlier month, or its last day if it is too short."""
    year, month_index = divmod(12 * time.year + time.month - 1 - months, 12)
    _, last_day = monthrange(year, month_index + 1)
    return time.replace(year=year, month=month_index + 1, day=min(time.day, last_day))


def _in_base_unit(value: object, units: Mapping[str, float]) -> float | None:
    """Convert a value to its base unit, bytes or seconds. Return None if the number or unit is invalid.

    A plain number is assumed to be in the base unit.
    """
    if isinstance(value, int | float) and not isinstance(value, bool):
        return value if abs(value) < 1 << 63 else None  # also rejects infinity and NaN
    match = _NUMBER_AND_UNIT.fullmatch(value) if isinstance(value, str) else None
    if match is None:
        return None
    digits, unit = match.groups()
    number = float(digits) if "." in digits else int(digits)
    if not unit:
        return number
    return number * units[unit] if unit in units else None


def _has_unit(text: str) -> bool:
    return text[-1:].isalpha()
