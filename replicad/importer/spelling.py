"""Read the timestamps that the nodes do not understand, and write them in ISO 8601.

dateutil knows the names of months, the halves of the day and the ways to write an offset. But it also completes a
partial time, swaps day and month where that makes a date valid, and ignores a zone that it does not know. This module
prevents each of those, so that a timestamp is read whole or not at all.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from functools import lru_cache

from dateutil import parser

from replicad.importer.files import BadFile
from replicad.importer.listener import quoted
from replicad.log.record import YEAR_HEADER
from replicad.query.formats.headers import HALF_SUFFIX, ZONE_NAME, ZONE_SUFFIX
from replicad.query.line_defaults import LineDefaults
from replicad.query.times import LATIN_HALF, MONTHS, OTHER_HALF, is_afternoon, time_ns
from replicad.text.zones import parse_zone

ORDERS = ("dmy", "mdy", "ymd")  # of the numbers in a date
UNIX_TIME = "%s"
MAX_CHARS = 80  # of a timestamp
SEARCHED_CHARS = 256  # of a line

_MONTH = r"(?i:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[A-Za-z]{0,6}"
_NUMERIC_DATE = re.compile(r"(?<![\d:.])(\d{4}|\d\d?)([-/.]) ?(\d\d?)\2 ?(\d{4}|\d\d?)(?!\d)\.?", re.ASCII)
_UNSEPARATED_DATE = re.compile(r"^(\d{4}|\d\d)()(\d\d)(\d\d)(?=[T _-]+\d)", re.ASCII)  # has the same groups
_NAMED_DATE = (
    rf"\d\d?(?:st|nd|rd|th)?[-/. ]+{_MONTH}(?:[-/., ]+\d{{4}}|[-/]\d\d)? | {_MONTH}\.?[ ]+\d\d?(?:,?[ ]\d{{4}})?"
)
#: Matches generously, so that no zone, year or half of the day is left behind. That includes every suffix for which the
#: nodes leave a line undated.
_IN_LINE = re.compile(
    rf"""
    (?<![\w.]) (?: (?:Mon|Tue|Wed|Thu|Fri|Sat|Sun)[a-z]{{0,6}},?[ ] )?
    (?: (?: \d{{1,4}}[-/.]\d\d?[-/.]\d{{1,4}} | {_NAMED_DATE} | (?:19|20)?\d\d[0-3]\d[0-3]\d(?![,:]) )
        (?:[T ,_:-]{{1,3}}|[ ]at[ ]) \d\d?: (?: \d\d?:\d\d? (?:[.,:]\d{{1,9}})? | \d\d )
      | \d{{8}}T\d{{6}} (?:[.,]\d{{1,9}})? )
    (?: {HALF_SUFFIX} | [ \xa0\u202f]?[AaPp]\.?[Mm]\b\.? )?
    (?: {ZONE_SUFFIX} | [ ]?(?:UTC|GMT)?[+-]\d\d?(?::?\d\d)?\b
      | [ ](?!POST|HOST|TEST|LIST|REST|GET|PUT|SET|START|AUDIT|ALERT|CRIT)(?:[A-Z]{{1,3}}T|UTC|MSK|WIB|WITA)\b )?
    (?: [ ](?:19|20)\d\d\b )?
    """,
    re.ASCII | re.VERBOSE,
)
_CLOCK = re.compile(r"(?<![\d+])(\d\d?):([0-5]\d)(?::([0-5]\d)(?:[.,:](\d{1,9}))?)?(?![\d:])", re.ASCII)
#: The shape of a date and a time of day at the start of a line, whatever the language and the order.
_ANY_START = re.compile(
    rb"""
    \[? (?: (?: \d{6,8} | \d{1,4} (?: (?:[-/]|\.[ ]?|[^\0-\x7f]{3}[ ]?) \d{1,4} ){1,2} | \d\d?\.?[ -]\S{3,12}[ -]\d{4} )
            \.? [T ,_\x80-\xff-]{1,16} (?: [0-2]?\d:[0-5]\d (?::\d\d?)? | [0-2]\d\.[0-5]\d\.[0-5]\d )
          | (?:19|20)?\d\d[01]\d[0-3]\d [T _-]? [0-2]\d[0-5]\d[0-5]\d )
    (?!\d)
    """,
    re.VERBOSE,
)
HALF = re.compile(rf"(?<![^\W\d])(?:{LATIN_HALF}|{OTHER_HALF})(?!\w)")
_ZONE_NAME = re.compile(rf"[ \[(]+ ( {ZONE_NAME} | [A-Z][a-z]+/[\w/+-]+ ) (?![\w+-]|[ ][+-]) [\])]?", re.VERBOSE)
_OFFSET = re.compile(r"(?:UTC?|GMT|Z)? ?(?:([+-])(\d\d?+)(?::?(\d\d))?)?", re.ASCII | re.IGNORECASE)
_BEFORE_OFFSET = re.compile(r"\(?\b(?:UTC|GMT) ?(?=[+-]\d)|(?<=\d)\)")  # dateutil takes GMT+1 for -01:00, as in POSIX
_COMPACT = re.compile(r"^(?:19|20)\d\d[01]\d[0-3]\d(?:[0-2]\d{5})?$", re.ASCII)
_HAS_DATE = re.compile(rf"{_NUMERIC_DATE.pattern}|\b{_MONTH}\b.*\d|\d-{_MONTH}|\d\d?:\d\d|{_COMPACT.pattern}", re.ASCII)
_DIRECTIVES = {
    **dict.fromkeys("dmHIMS", r"[ ]?\d\d?"),
    **dict.fromkeys("aAbB", r"[^\W\d]+"),
    **{"Y": r"\d{4}", "y": r"\d\d", "j": r"\d{3}", "f": r"\d{1,6}", "p": "[AaPp][Mm]", "%": "%"},
    **{"z": r"(?:Z|[+-]\d\d:?\d\d)", "s": r"[12]\d{9}(?:\d{3}){0,3}(?:\.\d+)?"},
}
#: Any part that dateutil takes from these differs.
_DEFAULTS = (datetime(2004, 1, 1), datetime(2008, 3, 3))


class Unreadable(BadFile):
    """A timestamp cannot be read whole."""


class UnknownOrder(Exception):
    """A numeric date can be read only once the order of its numbers is known."""


def looks_like_time(text: str) -> bool:
    """Return whether a value is meant as a date or a time, in whatever spelling."""
    return len(text) <= MAX_CHARS and (time_ns(text) is not None or bool(_HAS_DATE.search(text)))


def has_clock(text: str) -> bool:
    return bool(_CLOCK.search(text) or (_COMPACT.match(text) and len(text) > 8))


def pattern_regex(time_format: str) -> re.Pattern[str]:
    """Return a regular expression for the timestamps that a strptime format describes. Raises ValueError."""
    parts = re.split("%(.?)", time_format)
    directives = set(parts[1::2])
    if unknown := directives - _DIRECTIVES.keys():
        raise ValueError(f"%{min(unknown)} is not supported; use {' '.join(f'%{name}' for name in _DIRECTIVES)}")
    has_day = "j" in directives or ("d" in directives and not directives.isdisjoint("mbB"))
    is_whole = has_day and ("I" in directives) == ("p" in directives) and "s" not in directives
    if time_format != UNIX_TIME and not (is_whole and len(directives) == len(parts[1::2])):
        raise ValueError(f"expected {', '.join(ORDERS)}, %s, or a pattern with a month and day, and %p for any %I")
    regex = "".join(_DIRECTIVES[part] if index % 2 else re.escape(part) for index, part in enumerate(parts))
    suffix = rf"| (?<=\d) (?: {HALF_SUFFIX} | {ZONE_SUFFIX} )" if directives.isdisjoint("zs") else ""
    return re.compile(rf"(?<!\d){regex}(?x: (?! \d | [ ]?[AP]M\b | Z\b | [ ]?[+-]\d\d:?\d\d\b {suffix} ) )")


def find_in_line(line: bytes) -> re.Match[str] | None:
    """Return the first timestamp in any common spelling."""
    return _IN_LINE.search(line[:SEARCHED_CHARS].decode(errors="replace"))


def check_continuation(line: bytes) -> None:
    """Raise Unreadable if a line in which no timestamp was found nevertheless starts with one."""
    if match := _ANY_START.match(line):
        raise _cannot_read(match[0].decode(errors="replace").removeprefix("["))


def _cannot_read(text: str) -> Unreadable:
    remedy = "correct it, or describe it with an option such as --time-format='%d/%m/%Y %H:%M:%S'"
    return Unreadable(f"cannot read the time {quoted(text)}; {remedy}")


def order_options(text: str) -> str:
    """Return the values of --time-format that suit a result of :func:`find_in_line`, as advice."""
    if match := _numeric_date(text):
        orders = [order for order in ORDERS if _evident_order(match) in ("", order) and _date(match, order)]
    else:
        orders = ["dmy" if re.search(rf"\d.*{_MONTH}", text) else "mdy"]
    return _options(orders or ORDERS)


def _options(orders: Iterable[str]) -> str:
    return " or ".join(f"--time-format={order}" for order in sorted(orders))


def date_order(texts: Iterable[str]) -> str:
    """Return the only order in which all numeric dates are valid, or in which they are days that others state plainly.

    Raises:
        Unreadable: Several orders remain.
    """
    orders = set(ORDERS)
    doubtful = ""
    evident_days = set()
    days: dict[str, set[date]] = {order: set() for order in ORDERS}
    for text in texts:
        match = _numeric_date(text[:MAX_CHARS])
        if match and (evident := _evident_order(match)):
            evident_days.add(_date(match, evident))
        elif match and (dates := {order: day for order in orders if (day := _date(match, order))}):
            orders = set(dates)
            for order, day in dates.items():
                days[order].add(day)
            if len(orders) == 1:
                break
            if len(set(dates.values())) > 1:
                doubtful = doubtful or text
    orders = {order for order in orders if days[order] <= evident_days} or orders
    if len(orders) > 1 and doubtful:
        raise Unreadable(f"the order of day and month in {quoted(doubtful)} is ambiguous; specify {_options(orders)}")
    return min(orders)


def _numeric_date(text: str) -> re.Match[str] | None:
    return _UNSEPARATED_DATE.match(text) or _NUMERIC_DATE.search(text)


def _evident_order(match: re.Match[str]) -> str:
    if len(match[1]) == 4:
        return "ymd"
    return "dmy" if match[2] == "." and len(match[4]) == 4 else ""  # as in every country that writes dots


def _date(match: re.Match[str], order: str) -> date | None:
    parts = dict(zip(order, match.group(1, 3, 4), strict=True))
    year = int(parts["y"])
    if len(parts["y"]) == 2:
        year += 2000 if year < 69 else 1900  # as in POSIX
    try:
        return date(year, int(parts["m"]), int(parts["d"])) if year >= 1969 else None
    except ValueError:
        return None


class Spelling:
    """Reads the consecutive timestamps of one file.

    Args:
        time_format: The value of --time-format.
        order: That of the file's numeric dates, if it is known.
        zone: The value of --timezone, within which an abbreviation has one meaning.
        year: The value of --year.
    """

    def __init__(self, time_format: str, *, order: str, zone: str, year: str | None) -> None:
        self._format = time_format
        self._pattern = pattern_regex(time_format) if time_format not in ("", *ORDERS) else None
        self._order = time_format if time_format in ORDERS else order
        self._zone = zone
        self._years = LineDefaults(year=year)

    def in_line(self, line: bytes) -> str:
        """Return a line's timestamp, or "". Unless the user has given a format, it must start the line."""
        if self._pattern and (match := self._pattern.search(line[:SEARCHED_CHARS].decode(errors="replace"))):
            return match[0]
        match = find_in_line(line)
        is_own = match and (self._format in ORDERS or match.string[: match.start()] in ("", "["))
        return match[0] if match and is_own else ""

    def read(self, text: str, *, zone: str = "") -> str:
        """Return a timestamp in ISO 8601, with an offset if it or ``zone`` determines one.

        Raises:
            Unreadable: The timestamp is invalid or incomplete.
            UnknownOrder: It has a numeric date.
        """
        try:
            if self._pattern and self._pattern.fullmatch(text):
                time = self._by_pattern(text)
            else:
                time = self._by_library(" ".join(text[: 2 * MAX_CHARS].replace("\u2212", "-").split()))
            if time.tzinfo is None and zone:
                time = self._in_zone(time, zone, text)
            if time.year < 1970:
                raise ValueError("it is before 1970")
        except (ValueError, OverflowError) as exc:
            raise _cannot_read(text) from exc
        return time.isoformat()

    def _by_pattern(self, text: str) -> datetime:
        if self._format == UNIX_TIME:
            return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=(time_ns(text) or -1) // 1000)
        if "%y" in self._format.lower():
            return datetime.strptime(text, self._format)
        return self._with_year(datetime.strptime(f"{text} 2000", f"{self._format} %Y"), text)

    def _with_year(self, time: datetime, text: str) -> datetime:
        year = self._years.next_headers(f"{MONTHS[time.month - 1]} {time.day} 00:".encode()).get(YEAR_HEADER)
        if year is None:
            raise Unreadable(f"the time {quoted(text)} has no year; specify that of the first line with --year")
        return time.replace(year=int(year))

    def _by_library(self, text: str) -> datetime:
        if (exact_ns := time_ns(text, "+00:00")) is not None and exact_ns == time_ns(text, "+01:00"):
            return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=exact_ns // 1000)
        rest = text
        if match := _numeric_date(text):
            is_stated = self._format in ORDERS and len(match[1]) < 4
            order = self._order if is_stated else _evident_order(match) or self._order
            if not order:
                raise UnknownOrder
            day = _date(match, order)
            if day is None:
                raise ValueError("no such day")
            rest = f"{text[: match.start()]}{day:%d %b %Y} {text[match.end() :].lstrip('T,_:- ')}"
        within_hour = timedelta()
        if clock := _CLOCK.search(rest):  # the rest changes only once an hour, so its result can be cached
            hour, minute, second, fraction = clock.groups("0")
            within_hour = timedelta(minutes=int(minute), seconds=int(second) + float(f"0.{fraction}"))
            suffix = rest[clock.end() :]
            if int(hour) > 12 and (half := HALF.search(suffix)) and is_afternoon(half[0]):
                suffix = HALF.sub("", suffix)  # dateutil rejects "21:30 PM"
            rest = f"{rest[: clock.start()]}{hour}:00{suffix}"
        hour_start, has_year, zone = _parse(rest)
        time = (hour_start if has_year else self._with_year(hour_start, text)) + within_hour
        if zone.isalpha() and _zone_named(zone) is None:
            return self._in_abbreviated_zone(time, zone, text)
        return self._in_zone(time, zone, text) if zone else time

    def _in_zone(self, time: datetime, name: str, text: str) -> datetime:
        """Apply a zone, or leave the time to --timezone if the name is unknown or ambiguous. Raises Unreadable."""
        zone = _zone_named(name)
        if zone is None and not self._zone:
            remedy = "specify it with --timezone, in the form Europe/Berlin"
            raise Unreadable(f"the zone {quoted(name)} of {quoted(text)} is unknown or ambiguous; {remedy}")
        return time.replace(tzinfo=zone)

    def _in_abbreviated_zone(self, time: datetime, abbreviation: str, text: str) -> datetime:
        for fold in (0, 1):
            local = time.replace(tzinfo=parse_zone(self._zone or "UTC"), fold=fold)
            if local.tzname() == abbreviation:
                return local
        remedy = "add --timezone with the name of a zone that uses it, in the form Europe/Berlin"
        raise Unreadable(f"{abbreviation} in {quoted(text)} is ambiguous; {remedy}")


@lru_cache(maxsize=1024)
def _zone_named(name: str) -> tzinfo | None:
    """Return the zone with an IANA name or an offset such as UTC+9, or None."""
    if offset := _OFFSET.fullmatch(name):
        name = f"{offset[1] or '+'}{offset[2] or '':0>2}:{offset[3] or '00'}"
    with suppress(ValueError):
        return parse_zone(name)
    return None


@lru_cache(maxsize=1024)
def _parse(text: str) -> tuple[datetime, bool, str]:
    """Return a time, whether it states its year, and any zone name that remains to be applied. Raises ValueError."""
    text = HALF.sub(lambda half: "PM" if is_afternoon(half[0]) else "AM", text)
    named_zone = _ZONE_NAME.search(text)
    text = _BEFORE_OFFSET.sub("", _ZONE_NAME.sub("", text))
    if re.search(rf"\b\d\d[-/ ]{_MONTH}[-/ ]\d\d\b(?!:)", text) and not re.search(r"\b\d{4}\b", text):
        text = re.sub(r"(?<=[a-z][-/ ])(?=\d\d\b)", "20", text, count=1, flags=re.IGNORECASE)  # as in 14-Mar-25
    abbreviations = []

    def zone_of(name: str | None, offset_s: int | None) -> tzinfo | None:
        if offset_s is not None:
            return timezone(timedelta(seconds=offset_s))
        abbreviations.append(name or "")
        return None

    first, second = (parser.parse(text, default=default, tzinfos=zone_of) for default in _DEFAULTS)
    if (first.month, first.day) != (second.month, second.day) or (text.isdigit() and not _COMPACT.match(text)):
        raise ValueError("the date is incomplete")
    if named_zone and first.tzinfo is None:
        return first, first.year == second.year, named_zone[1]
    return first, first.year == second.year, "".join(abbreviations[:1])
