"""Date the entries of a file.

The nodes date most entries themselves. This module finds the others, and gives each an ``event_time`` header: one whose
time is in a field or a spelling that the nodes do not know, and a line that continues an event.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from datetime import date, timedelta, tzinfo
from typing import NamedTuple

from multidict import MultiDict

from replicad.importer.exports import document_of
from replicad.importer.options import Options, defaults_of
from replicad.importer.spelling import Spelling, Unreadable, check_continuation
from replicad.importer.time_fields import TimeField, event_of
from replicad.importer.years import YearlessDays
from replicad.ingest.dating import EVENT_TIME_KEY, SEARCHED_BYTES, TIMESTAMP
from replicad.ingest.entry import Entry
from replicad.ingest.options import without
from replicad.log.record import YEAR_HEADER
from replicad.query.event import ASSUMED_YEAR, EVENT_TIME, UNDATED, UNPARSED, Event
from replicad.query.line_defaults import yearless_day
from replicad.query.times import EPOCH, NS_PER_MS, time_ns
from replicad.text.json_text import time_text
from replicad.text.zones import parse_zone

KEY_BYTES = 12  # before a timestamp in JSON, which tell its field from the others
LATEST_MS = 253_402_000_000_000  # the end of year 9999 in every zone

_UNIX_TIME = re.compile(rb"(?<![\w.])(?P<hour>[12]\d{6})(?P<second>\d{3})(?:\d{3}){0,3}(?P<zone>)(?!\d)")
_MAY_HAVE_TIME = re.compile(rb"\d(?::\d\d|\d{5}|[-/.]\d\d?[-/.]\d)")


class Clock(NamedTuple):
    """How a file states its times.

    Attributes:
        field: For JSON events and rows.
        order: That of the numbers in its dates, once it is known.
        doubt: Why the import reads no times, if the file is imported anyway.
    """

    field: TimeField | None = None
    order: str = ""
    doubt: str = ""


class Times:
    """Dates the consecutive entries of one file, and collects their dates.

    Extracting an entry's fields takes longer than importing it. An entry is therefore not parsed if its timestamp is in
    the same place, the same format and the same hour as the one that dated the previous entry.

    Attributes:
        last: The last entry that has a time of its own.
        stated: The number of entries to which :meth:`add` has given a time.
        doubt: The reason for the first entry whose time cannot be read.
    """

    def __init__(self, options: Options, clock: Clock) -> None:
        query = options.query
        # The year depends on the whole file, so the checking pass does without.
        self._defaults = defaults_of(MultiDict(without(query, "year")))
        self._options = options
        self._clock = clock
        self._is_own_field = bool(clock.field and not clock.field.is_known)
        self._zone_name = self._defaults.timezone
        self._zone: tzinfo = parse_zone(self._zone_name or "UTC")
        self._spelling = Spelling(options.time_format, order=clock.order, zone=self._zone_name, year=query.get("year"))
        self._previous: tuple[bytes, bytes] | None = None
        self._last_headers: Mapping[str, str] | None = None
        self._last_time = ""  # of ``last``, once it has been needed
        self._first_ms = math.inf
        self._last_ms = -math.inf
        self.last: Entry | None = None
        self.yearless = YearlessDays()
        self.needs_year = False
        self.stated = 0
        self.undated = 0
        self.unparsed = 0
        self.doubt = clock.doubt

    def dates(self) -> list[date]:
        """Return the first and last date of the timestamps that include their year, or [] if there are none."""
        times_ms = [time_ms for time_ms in (self._first_ms, self._last_ms) if math.isfinite(time_ms)]
        return [self._local_date(min(time_ms, LATEST_MS)) for time_ms in times_ms]

    def add(self, entry: Entry, headers: Mapping[str, str] | None = None) -> str:
        """Return the next entry's ``event_time``, or "" if it needs none or has no time.

        Args:
            entry: One that is stored.
            headers: Its zone and year, if those have been decided.

        Raises:
            Unreadable: Its time cannot be read, and the options do not allow that.
            UnknownOrder: The clock lacks the order.
        """
        is_own = self._is_own_field and entry.is_json and EVENT_TIME_KEY not in entry.headers
        text = self.timestamp_of(entry) if is_own else ""
        if not text and self._is_dated_by_nodes(entry, headers):
            self.last = entry
            self._last_headers = headers
            self._last_time = ""
            return ""
        text = text or self.timestamp_of(entry)
        try:
            stated = self._read(text, entry) if text else self._inherited(entry)
        except Unreadable as exc:
            if not self._options.keeps_undated:
                raise
            self.doubt = self.doubt or str(exc)
            stated = ""
        self.stated += bool(stated)
        self.undated += not stated
        return stated

    def last_time(self, headers: Mapping[str, str] | None) -> str:
        """Return the time of ``last``, given its zone and year, or "" if there is no such entry."""
        if self._last_time or self.last is None:
            return self._last_time
        return time_text(self._event(self.last, headers).time_ms(EVENT_TIME))

    def timestamp_of(self, entry: Entry) -> str:
        """Return the text that is meant as an entry's time, or ""."""
        if EVENT_TIME_KEY in entry.headers:
            return entry.headers[EVENT_TIME_KEY]
        if entry.payload.startswith(b"{"):
            return self._clock.field.text_in(document_of(entry.payload)) if self._clock.field else ""
        return self._spelling.in_line(entry.payload) if _MAY_HAVE_TIME.search(entry.payload, 0, SEARCHED_BYTES) else ""

    def _inherited(self, entry: Entry) -> str:
        """Return the time of the event that a line continues, or "". Raises Unreadable."""
        if not self.last or entry.is_json or entry.flaw:
            return ""
        check_continuation(entry.payload)
        self._last_time = self.last_time(self._last_headers)
        return self._last_time

    def _read(self, text: str, entry: Entry) -> str:
        if self._clock.doubt:
            return ""
        field = self._clock.field
        zone = field.zone_in(document_of(entry.payload) if field.zone else {}) if field else ""
        stated = self._spelling.read(text, zone=zone)
        self._count((time_ns(stated, self._zone_name) or 0) // NS_PER_MS)
        self.last = entry
        self._last_time = stated
        return stated

    def _is_dated_by_nodes(self, entry: Entry, headers: Mapping[str, str] | None) -> bool:
        text = entry.headers[EVENT_TIME_KEY].encode() if EVENT_TIME_KEY in entry.headers else entry.payload
        match = TIMESTAMP.search(text, 0, SEARCHED_BYTES) or _UNIX_TIME.search(text, 0, SEARCHED_BYTES)
        signature = None
        if match and not entry.flaw:
            start = max(0, match.start() - (KEY_BYTES if entry.is_json else 1))
            signature = text[start : match.end("hour")], match["zone"]
            if signature == self._previous:
                return True
        elif not (entry.is_json or self._options.counts_unparsed or _MAY_HAVE_TIME.search(text)):
            return False
        time_ms = self._parse(entry, headers)
        if time_ms is not None:
            is_reusable = match and _is_time_of(match, time_ms) and not self._options.counts_unparsed
            self._previous = signature if is_reusable else None
        return time_ms is not None

    def _event(self, entry: Entry, headers: Mapping[str, str] | None, **more: str) -> Event:
        defaults = self._defaults.next_headers(entry.payload) if headers is None else headers
        return event_of(entry.payload, {**entry.headers, **defaults, **more})

    def _parse(self, entry: Entry, headers: Mapping[str, str] | None) -> int | None:
        """Return the event time that the nodes will find, if any."""
        event = self._event(entry, headers)
        self.unparsed += _is(event, UNPARSED)
        day = yearless_day(entry.payload)
        has_year = not event.values(ASSUMED_YEAR)
        # A JSON field may omit the year only if it is stated.
        if day and headers is None and "year" in self._options.query and _is(event, UNDATED):
            event = self._event(entry, headers, **{YEAR_HEADER: "2000"})
            has_year = False
        if day:  # New Years are counted by these lines, even if a time inside them dates the record
            self.yearless.add(entry.payload, day)
        if _is(event, UNDATED):
            return None
        time_ms = event.time_ms(EVENT_TIME)
        if has_year:
            self._count(time_ms)
            return time_ms
        self.needs_year = True
        if not day:
            local = self._local_date(time_ms)
            self.yearless.add(entry.payload, (local.month, local.day))
        return time_ms

    def _count(self, time_ms: int) -> None:
        self._first_ms = min(self._first_ms, time_ms)
        self._last_ms = max(self._last_ms, time_ms)

    def _local_date(self, time_ms: float) -> date:
        return (EPOCH + timedelta(milliseconds=time_ms)).astimezone(self._zone).date()


def _is(event: Event, flag: str) -> bool:
    return "true" in event.values(flag)


def _is_time_of(match: re.Match[bytes], time_ms: int) -> bool:
    """Return whether a timestamp can be the one from which this event time was read, in any zone."""
    if match.re is _UNIX_TIME:
        return int(match["hour"] + match["second"]) == time_ms // 1000
    return (int(match["minute"]) * 60 + int(match["second"]) - time_ms // 1000) % (15 * 60) == 0
