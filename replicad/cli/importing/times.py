"""Find the event times in a file's entries, as the nodes will."""

from __future__ import annotations

import math
import re
from datetime import UTC, date, datetime, timedelta, tzinfo

from multidict import MultiDict

from replicad.cli.importing.formats import event_of
from replicad.cli.importing.years import YearlessDays
from replicad.client.lines.defaults import yearless_day
from replicad.ingest.dating import EVENT_TIME_KEY, SEARCHED_BYTES, TIMESTAMP
from replicad.ingest.entry import Entry
from replicad.ingest.options import log_import
from replicad.log.record import YEAR_HEADER
from replicad.query.event import ASSUMED_YEAR, EVENT_TIME, UNDATED, UNPARSED, Event
from replicad.query.times import EPOCH
from replicad.text.zones import parse_zone

KEY_BYTES = 12  # before a timestamp in JSON, which tell its field from the others
LATEST_MS = 253_402_000_000_000  # the end of year 9999 in every zone

_UNIX_TIME = re.compile(rb"(?<![\w.])(?P<hour>[12]\d{6})(?P<second>\d{3})(?:\d{3}){0,3}(?P<zone>)(?!\d)")


class Times:
    """Counts the undated entries of a file, and collects the dates of the others.

    Extracting an entry's fields takes longer than importing it. An entry is therefore not parsed if its timestamp is in
    the same place, the same format and the same hour as the one that dated the previous entry.

    Args:
        query: The options of the import.
        counts_unparsed: Parse every entry anyway.
    """

    def __init__(self, query: MultiDict[str], *, counts_unparsed: bool) -> None:
        # The year depends on the whole file, so the entries are parsed without one.
        without_year = MultiDict((name, value) for name, value in query.items() if name != "year")
        self._defaults = log_import(MultiDict(without_year, log="log"), today=datetime.now(UTC).date()).defaults
        self._is_year_stated = "year" in query
        self._counts_unparsed = counts_unparsed
        self._zone: tzinfo = parse_zone(self._defaults.timezone or "UTC")
        self._previous: tuple[bytes, bytes] | None = None
        self._first_ms = math.inf
        self._last_ms = -math.inf
        self.yearless = YearlessDays()
        self.needs_year = False
        self.undated = 0
        self.unparsed = 0

    def dates(self) -> list[date]:
        """Return the first and last date of the timestamps that include their year, or [] if there are none."""
        times_ms = [time_ms for time_ms in (self._first_ms, self._last_ms) if math.isfinite(time_ms)]
        return [self._local(min(time_ms, LATEST_MS)).date() for time_ms in times_ms]

    def add(self, entry: Entry) -> None:
        text = entry.headers[EVENT_TIME_KEY].encode() if EVENT_TIME_KEY in entry.headers else entry.payload
        match = TIMESTAMP.search(text, 0, SEARCHED_BYTES) or _UNIX_TIME.search(text, 0, SEARCHED_BYTES)
        signature = None
        if match and not entry.flaw:
            start = max(0, match.start() - (KEY_BYTES if entry.is_json else 1))
            signature = text[start : match.end("hour")], match["zone"]
            if signature == self._previous:
                return
        time_ms = self._parse(entry)
        is_reusable = match and time_ms is not None and _is_time_of(match, time_ms) and not self._counts_unparsed
        self._previous = signature if is_reusable else None

    def _parse(self, entry: Entry) -> int | None:
        """Count an entry, and return its event time, if any."""
        headers = {**entry.headers, **self._defaults.next_headers(entry.payload)}
        event = event_of(entry.payload, headers)
        self.unparsed += _is(event, UNPARSED)
        day = yearless_day(entry.payload)
        has_year = not event.values(ASSUMED_YEAR)
        if day and self._is_year_stated and _is(event, UNDATED):  # a JSON field may omit the year only if it is stated
            event = event_of(entry.payload, {**headers, YEAR_HEADER: "2000"})
            has_year = False
        if day:  # the gateway counts New Years by these lines, even if a time inside them dates the record
            self.yearless.add(entry.payload, day)
        if _is(event, UNDATED):
            self.undated += 1
            return None
        time_ms = event.time_ms(EVENT_TIME)
        if has_year:
            self._first_ms = min(self._first_ms, time_ms)
            self._last_ms = max(self._last_ms, time_ms)
            return time_ms
        self.needs_year = True
        if not day:
            local = self._local(time_ms)
            self.yearless.add(entry.payload, (local.month, local.day))
        return time_ms

    def _local(self, time_ms: float) -> datetime:
        return (EPOCH + timedelta(milliseconds=time_ms)).astimezone(self._zone)


def _is(event: Event, flag: str) -> bool:
    return "true" in event.values(flag)


def _is_time_of(match: re.Match[bytes], time_ms: int) -> bool:
    """Return whether a timestamp can be the one from which this event time was read, in any zone."""
    if match.re is _UNIX_TIME:
        return int(match["hour"] + match["second"]) == time_ms // 1000
    return (int(match["minute"]) * 60 + int(match["second"]) - time_ms // 1000) % (15 * 60) == 0
