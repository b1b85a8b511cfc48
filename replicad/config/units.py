"""Parsers of sizes, durations and times in the config, in the tokens file and on the command line."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta

DAY_S = 86_400
SIZE_UNITS = {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "B": 1}
DURATION_UNITS = {"h": 3600, "m": 60, "s": 1, "ms": 0.001}

_NUMBER_AND_UNIT = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,9})?) ?([A-Za-z]*)")
_AGE_UNITS = {"w": 7 * DAY_S, "d": DAY_S, **DURATION_UNITS}
_1970 = datetime(1970, 1, 1, tzinfo=UTC)

#: datetime.fromisoformat alone takes any character for the T, and so reads 1799010100000 as a day of the year 1799.
#: A space before an offset is a plus sign that was not encoded in a URL.
_ISO_TIME = re.compile(
    r"(?P<day>\d{4}-\d\d-\d\d|\d{8})"
    r"(?:[T ](?P<time>\d\d(?::?\d\d(?::?\d\d(?:[.,]\d+)?)?)?)"
    r"(?: ?(?:Z|UTC)|(?: ?(?P<sign>[+-])| )(?P<offset>\d\d(?::?\d\d)?))?)?",
    re.ASCII | re.IGNORECASE,
)
#: Seconds or milliseconds, from 2001 to 2286. A number of another length is a mistake, or has another unit.
_UNIX_TIME = re.compile(r"@?(?:(?P<seconds>[1-9]\d{9}(?:\.\d{1,9})?)|(?P<ms>[1-9]\d{12}))", re.ASCII)


def parse_size(value: object) -> int:
    """Return the bytes of ``512KiB``, ``1MiB`` or a number of bytes. The text of a ValueError is the remedy."""
    size = _in_base_unit(value, SIZE_UNITS)
    if size is None or size != int(size):
        raise ValueError("write 512KiB, 1MiB or a whole number of bytes")
    return int(size)


def parse_duration(value: object) -> float:
    """Return the seconds of ``500ms``, ``5s``, ``2m``, ``1h`` or a number of seconds. The text of a ValueError is the
    remedy."""
    seconds = _in_base_unit(value, DURATION_UNITS)
    if seconds is None:
        raise ValueError("write 500ms, 5s, 2m, 1h or a number of seconds")
    return round(float(seconds), 9)  # 300 * 0.001 is not 0.3


def parse_period(text: str) -> float:
    """Return the seconds of ``90m``, ``36h``, ``400d`` or ``7y``; a year has 366 days, so that it is never too short.
    The text of a ValueError is the remedy."""
    seconds = _in_base_unit(text, {"y": 366 * DAY_S, **_AGE_UNITS}) if text[-1:].isalpha() else None
    if seconds is None or not 0.001 <= seconds <= 30 * 366 * DAY_S:
        raise ValueError("write a number with a unit, such as 90m, 36h, 400d or 7y, up to 30y")
    return seconds


def period_text(seconds: float) -> str:
    """Return seconds for people, rounded down, in a unit of :func:`parse_period`."""
    unit = next((unit for unit in "dhm" if seconds >= 2 * _AGE_UNITS[unit]), "s")
    return f"{seconds // _AGE_UNITS[unit]:.0f}{unit}"


def parse_time(value: object) -> datetime:
    """Return the time, in UTC unless it has another offset, of an ISO 8601 text, or of a date or time from YAML. The
    text of a ValueError is the remedy."""
    if isinstance(value, str) and (found := _ISO_TIME.fullmatch(value)):
        offset = f"{found['sign'] or '+'}{found['offset'] or '00'}"
        with suppress(ValueError):
            value = datetime.fromisoformat(f"{found['day']}T{found['time'] or '00'}{offset}")
    if isinstance(value, date) and not isinstance(value, datetime):
        value = datetime(value.year, value.month, value.day)
    if not isinstance(value, datetime):
        raise ValueError("write 2027-01-31T12:00:00Z or 2027-01-31")
    return value if value.tzinfo else value.replace(tzinfo=UTC)


def parse_filter_time(text: str, *, now: datetime) -> datetime:
    """Return the time of ``since`` or ``until``: ISO 8601, an age such as ``2h`` or ``7d``, ``now``, or a Unix time in
    seconds or milliseconds. The text of a ValueError is the remedy."""
    age = "0s" if text == "now" else text.removeprefix("-").removesuffix(" ago")  # both as for journalctl
    with suppress(ValueError, OverflowError):
        if found := _UNIX_TIME.fullmatch(text):
            time = _1970 + timedelta(seconds=float(found["seconds"] or 0), milliseconds=int(found["ms"] or 0))
        elif age[-1:].isalpha() and (age_s := _in_base_unit(age, _AGE_UNITS)) is not None:
            time = now - timedelta(seconds=age_s)
        else:
            time = parse_time(text)
        if time >= _1970:
            return time
    raise ValueError(
        "write 2027-01-31T12:00:00Z or 2027-01-31 (from 1970 on), an age such as 2h or 7d, or a Unix time of 10 digits"
        " (seconds) or 13 (milliseconds)"
    )


def _in_base_unit(value: object, units: Mapping[str, float]) -> float | None:
    """Return the value times the factor of its unit, or None if it is not a number with one of the units."""
    if isinstance(value, int | float) and not isinstance(value, bool):
        return value if abs(value) < 1 << 63 else None  # also false for NaN
    match = _NUMBER_AND_UNIT.fullmatch(value) if isinstance(value, str) else None
    if match is None or match[2] not in (*units, ""):
        return None
    number = float(match[1]) if "." in match[1] else int(match[1])
    return number * units.get(match[2], 1)
