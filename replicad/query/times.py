"""Parse timestamps in event fields.

A value is read whole or not at all. Ambiguous formats are not recognized: dates such as ``01/02/2026``, and times with
only a zone abbreviation such as ``CST``. Only :func:`record_time` accepts dates without a year, and applies the zone
and year in a record's headers, which can also resolve an abbreviation. Otherwise, a timestamp without a time zone is
taken as UTC, or as in the zone of the request.

The search index stores the results, so increment FORMAT in search/index/splits.py if you change them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache

from replicad.log.record import TIMEZONE_HEADER, YEAR_HEADER
from replicad.text.zones import parse_year, parse_zone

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

MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
MONTH = f"(?:{'|'.join(MONTHS)})"  # a regex
#: The halves of the day in English and Spanish, and then in Greek, Chinese, Japanese, Korean and Turkish.
LATIN_HALF = r"(?i:[ap]m|[ap]\.[ \xa0\u202f]?m\.)"
_OTHER_PM = ("μμ", "μ.μ.", "下午", "午後", "오후", "ÖS")
OTHER_HALF = f"(?:{'|'.join(map(re.escape, ('πμ', 'π.μ.', '上午', '午前', '오전', 'ÖÖ', *_OTHER_PM)))})"
_NUMBER = re.compile(r"(\d++)(?:\.(\d++))?(?:[eE]\+?(\d\d?))?", re.ASCII)
_YEAR_FIRST = re.compile(
    r"""
    (?P<date> \d{4}-\d\d-\d\d | \d{4}/\d\d/\d\d | \d{8}(?=T) )
    (?:
        [Tt ] (?P<hour> [01]\d | 2[0-3] ) :? (?P<minute> [0-5]\d )
        (?: :? (?P<second> [0-5]\d | 60 ) (?: [.,] (?P<fraction> \d++ ) )? )?
        (?:
            [ ]? (?P<zone> [Zz] | UTC | GMT | (?P<offset> [+-]\d\d (?: :?[0-5]\d )? ) )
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
#: Syslog ("Dec  1 11:00:00"), CEF ("Dec 01 2026 11:00:00"), Java ("Dec 1, 2026 9:00:00 PM"), and ctime with a zone on
#: either side of its year ("Tue Dec  1 11:00:00 UTC 2026").
_MONTH_FIRST = re.compile(
    rf"(?:\w{{3}} )?(?P<month>{MONTH})  ?(?P<day>\d\d?),? (?:(?P<year>\d{{4}}),? )?"
    r"(?P<time>\d\d?:[^ ]++.*?)(?(year)|(?: ++(?P<final_year>\d{4})(?P<zone> .+)?)?)",
    re.ASCII,
)
#: The spellings of a time of day that _YEAR_FIRST leaves out, so that it stays fast.
_UNCOMMON_CLOCK = re.compile(
    rf"""
    (?P<date> [\d/-]{{10}} ) [T ] (?P<hour> \d\d? ) (?P<minute> :\d\d )
    (?: (?P<second> :\d\d ) (?: [.,:] (?P<fraction> \d++ ) )? )?
    (?: [ \xa0\u202f]*+ (?P<half> {LATIN_HALF} | {OTHER_HALF} ) )?
    (?:
        [ ]*+ [(\[]? (?= Z | UT | GMT | [+\u2212-]\d ) (?P<utc> Z | UTC? | GMT )?
        (?: [ ]? (?P<sign> [+\u2212-] ) (?P<offset_hour> \d\d? ) (?: :? (?P<offset_minute> \d\d ) )? )?
        (?: [)\]] | [ ] \( [A-Za-z ]++ \) )?  # JavaScript appends the zone's description
    )?
    """,
    re.ASCII | re.VERBOSE,
)
#: A timestamp with an IANA zone name or an abbreviation.
_NAMED_ZONE = re.compile(
    r"(?P<local>[^:]++:.+?)[ (\[]++(?P<name>[A-Z][A-Za-z]++(?:/[\w/+-]++)?)[)\]]?(?P<year> \d{4})?", re.ASCII
)
_POWERSHELL = re.compile(r"/Date\((\d{1,15})(?:[+-]\d{4})?\)/", re.ASCII)
_DAY_MS = 86_400_000
_NOON = 12
_MAX_LEAP_GAP_YEARS = 8
_SHIPPING_DELAY_MS = 60_000  # a shipper that keeps up reads a line within this time
_ZONE_STEP_MS = 15 * 60_000  # every UTC offset is a multiple of this
_MAX_ZONE_MS = 14 * 3_600_000


@dataclass(slots=True)  # not frozen, to avoid per-record overhead
class RecordTime:
    """A candidate for a record's event time."""

    time_ms: int
    is_final: bool  # no inner layer can improve on it, normally because it includes its year and zone
    added_year: int | None = None  # set if the timestamp has no year

    def overrides(self, outer: RecordTime) -> bool:
        """Return whether this time should replace an outer layer's time that is not final."""
        # A missing zone explains less than a day. Text in a message must not move the event any further than that.
        return self.is_final and (outer.added_year is not None or abs(self.time_ms - outer.time_ms) < _DAY_MS)

    def contradicts(self, shipper_ms: int) -> bool:
        """Return whether this time differs from a shipper's by more than a short delay or a missing zone explains."""
        difference_ms = abs(shipper_ms - self.time_ms)
        if not self.is_final and difference_ms <= _MAX_ZONE_MS + _SHIPPING_DELAY_MS:
            difference_ms = min(difference_ms % _ZONE_STEP_MS, -difference_ms % _ZONE_STEP_MS)
        return difference_ms > _SHIPPING_DELAY_MS


def record_time(
    value: str, headers: Mapping[str, str], arrival_ms: int, zone_names: list[str] | None = None
) -> RecordTime | None:
    """Parse a record's timestamp, taking a missing zone or year from its headers.

    Returns None if the value is invalid, or if it depends on a header that is invalid. Any writer can set the headers.
    If the value names a zone, known or not, the name is appended to ``zone_names``.
    """
    if len(value) > _MAX_CHARS:
        return None
    try:
        if value[:1].isalpha():
            match = _MONTH_FIRST.fullmatch(value)
            if match and not (match["year"] or match["final_year"]):
                return _yearless_time(match, headers, arrival_ms, zone_names)
        parsed = _parse(value) or _parse_named_zone(value, headers.get(TIMEZONE_HEADER, ""), arrival_ms, zone_names)
        if parsed is None:
            return None
        exact_ns, has_zone = parsed
        time_ms = exact_ns // NS_PER_MS
        if not has_zone and TIMEZONE_HEADER in headers:
            time_ms = _in_zone(time_ms, headers[TIMEZONE_HEADER], arrival_ms=arrival_ms)
    except (ValueError, OverflowError):
        return None
    return RecordTime(time_ms, has_zone) if 0 <= time_ms < YEAR_10000_MS else None  # Go's unset time is in year 1


def _yearless_time(
    match: re.Match[str], headers: Mapping[str, str], arrival_ms: int, zone_names: list[str] | None
) -> RecordTime | None:
    """Complete a timestamp such as "Dec  1 11:00:00".

    Unless a header states the year, it is the latest one that puts the time at most a day after ``arrival_ms``. The
    extra day allows for time zones and clock skew.
    """
    if YEAR_HEADER in headers:
        latest_ms = YEAR_10000_MS
        latest_year = parse_year(headers[YEAR_HEADER])
        earliest_year = latest_year
    else:
        latest_ms = arrival_ms + _DAY_MS
        latest_year = _year_of(latest_ms // _DAY_MS)
        earliest_year = latest_year - _MAX_LEAP_GAP_YEARS
    month, day, time_of_day = match.group("month", "day", "time")
    for year in range(latest_year, earliest_year - 1, -1):
        time = record_time(_iso_text(str(year), month, day, time_of_day), headers, arrival_ms, zone_names)
        if time and time.time_ms <= latest_ms:
            time.is_final = False
            time.added_year = year
            return time
    return None


@lru_cache(maxsize=16)
def _year_of(unix_day: int) -> int:
    return (EPOCH + timedelta(days=unix_day)).year


def _in_zone(local_ms: int, zone: str, *, arrival_ms: int) -> int:
    """Convert a local time to Unix milliseconds. Raises ValueError or OverflowError.

    A time that a clock change skips or repeats uses the offset from before the change, unless the record arrived around
    its second occurrence.
    """
    millisecond = timedelta(milliseconds=1)
    local = (EPOCH + local_ms * millisecond).replace(tzinfo=parse_zone(zone))
    first_ms = (local - EPOCH) // millisecond
    second_ms = (local.replace(fold=1) - EPOCH) // millisecond
    return second_ms if abs(arrival_ms - second_ms) < (second_ms - first_ms) / 2 else first_ms


def _iso_text(year: str, month: str, day: str, time_of_day: str) -> str:
    return f"{year}-{MONTHS.index(month) + 1:02}-{day:0>2}T{time_of_day}"


def time_ns(value: str, timezone: str = "", *, days_later: int = 0) -> int | None:
    """Parse a timestamp as Unix nanoseconds, or return None. A date yields the start of that day.

    ``timezone`` applies if the value states none, and is the one in which ``days_later`` are counted.
    """
    parsed = (_parse(value) or _parse_named_zone(value)) if len(value) <= _MAX_CHARS else None
    if parsed is None:
        return None
    exact_ns, has_zone = parsed
    exact_ns += days_later * _DAY_MS * NS_PER_MS
    if timezone and not has_zone:
        local_ms, rest_ns = divmod(exact_ns, NS_PER_MS)
        with suppress(OverflowError):  # the day after the last one in the year 9999
            return _in_zone(local_ms, timezone, arrival_ms=0) * NS_PER_MS + rest_ns
    return exact_ns


def lacks_zone(value: str) -> bool:
    """Return whether the value is a timestamp that does not state its time zone."""
    parsed = _parse(value) if len(value) <= _MAX_CHARS else None
    return parsed is not None and not parsed[1]


def _parse(value: str) -> tuple[int, bool] | None:
    """Return a timestamp's Unix nanoseconds and whether it determines its zone. If it does not, UTC is used."""
    if match := _YEAR_FIRST.fullmatch(value):
        date, hour, minute, second, fraction, _, offset = match.groups("00")
        midnight_s = _midnight_s(date, offset)
        if midnight_s is None:
            return None
        time_s = midnight_s + int(hour) * 3600 + int(minute) * 60 + int(second)
        return time_s * NS_PER_S + int(fraction[:9].ljust(9, "0")), match["zone"] is not None
    if match := _NUMBER.fullmatch(value):
        whole, fraction, exponent = match.groups("0")
        number_ns = _number_ns(int(whole + fraction), exponent=int(exponent) - len(fraction))
        return None if number_ns is None else (number_ns, True)
    return _parse_uncommon(value)


def _parse_uncommon(value: str) -> tuple[int, bool] | None:
    if match := _DAY_FIRST.fullmatch(value.removeprefix("[").removesuffix("]")):
        day, month, year, time_of_day = match.groups()
        return _parse(_iso_text(year, month, day, time_of_day))
    if (match := _MONTH_FIRST.fullmatch(value)) and (year := match["year"] or match["final_year"]):
        return _parse(_iso_text(year, match["month"], match["day"], match["time"] + (match["zone"] or "")))
    if match := _UNCOMMON_CLOCK.fullmatch(value):
        text = _with_iso_clock(match)
        return _parse(text) if text and _YEAR_FIRST.fullmatch(text) else None
    if match := _POWERSHELL.fullmatch(value):
        return int(match[1]) * NS_PER_MS, True
    return None


def is_afternoon(half: str) -> bool:
    """Return whether a match of LATIN_HALF or OTHER_HALF means PM."""
    return half[0] in "Pp" or half in _OTHER_PM


def _with_iso_clock(match: re.Match[str]) -> str | None:
    """Rewrite a match of _UNCOMMON_CLOCK in ISO format, or return None if its hour contradicts its AM or PM."""
    hour = int(match["hour"])
    if match["half"]:
        is_pm = is_afternoon(match["half"])
        if 1 <= hour <= _NOON:
            hour = hour % _NOON + (_NOON if is_pm else 0)
        elif is_pm != (hour > _NOON):
            return None
    zone = "Z" if match["utc"] else ""
    if match["sign"]:
        sign = "+" if match["sign"] == "+" else "-"
        zone = f"{sign}{match['offset_hour']:0>2}:{match['offset_minute'] or '00'}"
    return f"{match['date']}T{hour:02}{match['minute']}{match['second'] or ':00'}.{match['fraction'] or 0}{zone}"


def _parse_named_zone(
    value: str, stated_zone: str = "", arrival_ms: int = 0, zone_names: list[str] | None = None
) -> tuple[int, bool] | None:
    """Like :func:`_parse`, for a timestamp with an IANA zone name, or with an abbreviation of ``stated_zone``."""
    match = _NAMED_ZONE.fullmatch(value)
    parsed = _parse(match["local"] + (match["year"] or "")) if match else None
    if match is None or parsed is None or parsed[1]:
        return None
    local_ms, rest_ns = divmod(parsed[0], NS_PER_MS)
    name = match["name"]
    with suppress(ValueError, OverflowError):
        if "/" in name:
            if zone_names is not None:
                zone_names.append(name)
            return _in_zone(local_ms, name, arrival_ms=arrival_ms) * NS_PER_MS + rest_ns, True
        for fold in (0, 1):  # the abbreviation also tells the two passes of a repeated hour apart
            local = (EPOCH + timedelta(milliseconds=local_ms)).replace(tzinfo=parse_zone(stated_zone), fold=fold)
            if local.tzname() == name:
                return (local - EPOCH) // timedelta(milliseconds=1) * NS_PER_MS + rest_ns, True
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
