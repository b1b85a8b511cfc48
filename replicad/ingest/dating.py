"""Complete the timestamps of an imported file by setting headers.

A node dates each record on its own, and assumes that it is recent. An import knows more: when the file was written, and
which lines precede each one. It passes that knowledge on in headers, so that the nodes' rules need not change.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, datetime, timedelta, tzinfo

from replicad.ingest.entry import OWN_HEADERS
from replicad.log.record import IMPORT_PREFIX, TIMEZONE_HEADER, YEAR_HEADER
from replicad.query.line_defaults import Day, LineDefaults, yearless_day
from replicad.query.times import EPOCH, MONTH, record_time
from replicad.text.zones import parse_zone

EVENT_TIME_KEY = "event_time"
SEARCHED_BYTES = 1024  # how far into an entry to look for its timestamp

#: A timestamp in a common format, up to its zone. ``hour`` is the part that stays the same for up to an hour.
TIMESTAMP = re.compile(
    rf"""
    (?P<hour> \d{{4}}[-/]\d\d[-/]\d\d[T ]\d\d | \d\d[-/]{MONTH}[-/]\d{{4}}[ :]\d\d
            | {MONTH}[ ][ ]?\d\d?[ ](?:\d{{4}}[ ])?\d\d )
    :(?P<minute>[0-5]\d):(?P<second>[0-5]\d) (?:[.,]\d{{1,9}})?
    (?P<zone> Z | [ ]?[+-]\d\d(?::?\d\d)?\b | [ ](?:19|20)\d\d\b | [ ](?:[A-Z][A-Za-z]{{1,3}}T|UTC|MSK|WIB|WITA)\b | )
    """.encode(),
    re.VERBOSE,
)

_DAY = timedelta(days=1)
_MAX_LEAP_GAP_YEARS = 8
#: A node assumes the right year for dates that are up to a year old. The margin allows for time zones.
_ASSUMED_AGE = timedelta(days=362)
_DISORDER = timedelta(minutes=5)  # by which lines can be out of order without a clock change


def latest_date(day: Day, last_date: date) -> date | None:
    """Return the latest date with this month and day that a file written on ``last_date`` can contain.

    Like the nodes, this allows one more day for time zones. Returns None if there is no such day, as for February 30.
    """
    limit = last_date + _DAY
    for year in range(limit.year, limit.year - _MAX_LEAP_GAP_YEARS - 1, -1):
        with suppress(ValueError):
            if (candidate := date(year, *day)) <= limit:
                return candidate
    return None


def is_assumed(line_date: date, *, today: date) -> bool:
    """Return whether a node would assume this date's year for a timestamp that has none."""
    return today - line_date < _ASSUMED_AGE


class FileDefaults:
    """Provides the headers for the consecutive entries of one file.

    Args:
        stated: The request's time zone, year and program.
        labels: Headers for every entry.
        last_date: When the file was written, if known. It determines missing years, unless ``stated`` has a year, which
            then counts as derived from this date.
        is_certain: False if ``last_date`` may be when the file was copied. The year is then left to the nodes wherever
            they would assume the same one, so that those records are still marked as a guess.
        today: The date on which the records arrive.
    """

    def __init__(
        self, stated: LineDefaults, *, labels: Mapping[str, str], last_date: date | None, is_certain: bool, today: date
    ) -> None:
        self._stated = stated
        self._last_date = last_date
        self._is_certain = is_certain
        self._today = today
        self._has_first_year = YEAR_HEADER in stated.headers
        self.is_year_stated = self._has_first_year and last_date is None
        self.timezone = stated.headers.get(TIMEZONE_HEADER, "")
        self._local_times = _LocalTimes(parse_zone(self.timezone), today) if "/" in self.timezone else None
        self._day: Day | None = None  # of the previous timestamp without a year
        self._headers = {**labels, **stated.headers}  # for that day

    def next_headers(self, line: bytes) -> Mapping[str, str]:
        """Return the headers for the file's next entry."""
        if (self._has_first_year or self._last_date) and (day := yearless_day(line)) and day != self._day:
            self._day = day
            self._headers = {key: value for key, value in self._headers.items() if key != YEAR_HEADER}
            if year := self._year_of(line, day):
                self._headers[YEAR_HEADER] = str(year)
        if self._local_times and (derived := self._local_times.next_headers(line, self._headers)):
            return self._headers | derived
        return self._headers

    def changed_setting(self, *, stored: Mapping[str, str], posted: Mapping[str, str]) -> str:
        """Return a header of an entry that differs because of what the user has stated, or "" if there is none."""
        derived = set(OWN_HEADERS)
        if not self.is_year_stated:
            derived.add(YEAR_HEADER)
        if self.timezone and stored.get(TIMEZONE_HEADER) == self.timezone:
            derived.add(TIMEZONE_HEADER)
            if EVENT_TIME_KEY not in posted:  # release 0.9 derived it from a zone's abbreviation
                derived.add(EVENT_TIME_KEY)
        keys = sorted(key for key in (stored.keys() | posted.keys()) - derived if not key.startswith(IMPORT_PREFIX))
        return next((key for key in keys if stored.get(key) != posted.get(key)), "")

    def _year_of(self, line: bytes, day: Day) -> int | None:
        """Return the year for the first line of a day, or None to leave it to the nodes."""
        if self._has_first_year:
            year = int(self._stated.next_headers(line)[YEAR_HEADER])
            line_date = latest_date(day, date(min(year, date.max.year - 1), 12, 30))
        else:
            line_date = latest_date(day, self._last_date or self._today)
            year = line_date.year if line_date else 0
        is_guess = self._last_date and not self._is_certain
        if is_guess and line_date and is_assumed(line_date, today=self._today):
            return None
        return year


class _LocalTimes:
    """Tells the two passes of an hour apart when the clocks go back, which only the order of the lines can do."""

    def __init__(self, zone: tzinfo, today: date) -> None:
        self._zone = zone
        self._arrival_ms = (today - EPOCH.date()) // timedelta(milliseconds=1)
        self._plain_hour = (b"", b"")  # the previous timestamp's hour and zone, if they never need a header
        self._previous: datetime | None = None
        self._is_in_repeated_time = False
        self._is_newest_first = False
        self._has_changed = False  # the lines have passed the clock change

    def next_headers(self, line: bytes, headers: Mapping[str, str]) -> dict[str, str]:
        match = TIMESTAMP.search(line, 0, SEARCHED_BYTES)
        if match is None or match.group("hour", "zone") == self._plain_hour:
            return {}
        text = line[match.start() : match.start("zone")].decode()
        suffix = match["zone"].decode().strip()
        if suffix.isdigit():  # a year, as in Apache's error log
            text = f"{text} {suffix}"
        elif suffix and not suffix.isalpha():
            return {}
        time = record_time(
            text, {YEAR_HEADER: headers[YEAR_HEADER]} if YEAR_HEADER in headers else {}, self._arrival_ms
        )
        if time is None or suffix in ("Z", "UTC"):
            return {}
        local = (EPOCH + timedelta(milliseconds=time.time_ms)).replace(tzinfo=self._zone)
        # Nodes resolve an abbreviation themselves. In a syslog line, which has no year, the next word is the host.
        if time.added_year is None and suffix.isalpha():
            return {}
        is_plain = not (_is_repeated(local.replace(minute=0)) or _is_repeated(local.replace(minute=59)))
        self._plain_hour = (match["hour"], match["zone"]) if is_plain else (b"", b"")
        if self._is_second_pass(local):
            offset = local.replace(fold=1).strftime("%z")
            return {TIMEZONE_HEADER: f"{offset[:3]}:{offset[3:5]}"}  # unlike event_time, this keeps @assumed_year
        return {}

    def _is_second_pass(self, local: datetime) -> bool:
        step = local - self._previous if self._previous else timedelta()  # on the wall clock
        self._previous = local
        was_in_repeated_time = self._is_in_repeated_time and abs(step) < _DAY
        self._is_in_repeated_time = _is_repeated(local)
        if not self._is_in_repeated_time:
            return False
        if not was_in_repeated_time:
            self._is_newest_first = step < timedelta()
            self._has_changed = False
        elif (step > _DISORDER) if self._is_newest_first else (step < -_DISORDER):
            self._has_changed = True
        return self._has_changed != self._is_newest_first


def _is_repeated(local: datetime) -> bool:
    return local.replace(fold=1).timestamp() > local.timestamp()
