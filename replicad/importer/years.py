"""Find the year of lines that have none, such as traditional syslog.

The best evidence is --year, then a date in the file's name, then its modification time. The last two tell when the file
ended, so each line gets the latest year that does not put it after that. This works for lines in any order. If they are
in order, the years are instead counted back from the last line, which also works for a file that spans several years.

Copying a file changes its modification time. If the last line was not written shortly before it, that time is only an
upper bound, so the year is marked as a guess.
"""

from __future__ import annotations

from calendar import isleap
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, timedelta
from enum import StrEnum
from itertools import pairwise
from typing import NamedTuple

from replicad.importer.files import LogFile
from replicad.importer.rotation import COPY_S, name_of
from replicad.ingest.dating import is_assumed, latest_date
from replicad.log.record import YEAR_HEADER
from replicad.query.line_defaults import HALF_YEAR_MONTHS, Day, LineDefaults

MAX_YEARS = 30  # that one file can span
YEAR_DAYS = 366
HALF_YEAR = timedelta(days=YEAR_DAYS // 2)
DISORDER_DAYS = 2  # by which consecutive lines can be out of order
QUIET = timedelta(days=45)  # between a log's last line and its rotation
LONGEST_PERIOD = timedelta(days=35)  # of a file that is named after its first day
EARLIEST_MODIFIED = date(1995, 1, 1)  # archives and image builders replace the time with one in 1970, 1980 or 1985

_LEAP_YEAR = 2000


class Origin(StrEnum):
    """Where a file's year comes from. The values appear in JSON output."""

    OPTION = "option"
    NAME = "name"
    MODIFIED = "modified"
    ASSUMED = "assumed"


class _Dated(NamedTuple):
    years_passed: int  # since the first line
    day: Day

    @property
    def ordinal(self) -> int:
        return self.years_passed * YEAR_DAYS + date(_LEAP_YEAR, *self.day).timetuple().tm_yday


class YearlessDays:
    """Collects the dates of a file's lines that have no year."""

    def __init__(self) -> None:
        self._defaults = LineDefaults(year=str(_LEAP_YEAR))
        self.days: dict[_Dated, None] = {}
        self.last = _Dated(0, (1, 1))
        self._has_step_back = False
        self._has_long_gap = False

    @property
    def first(self) -> _Dated:
        return next(iter(self.days))

    @property
    def is_in_order(self) -> bool:
        """Whether New Year can be inferred from the order of the lines."""
        spans_a_year = self.last.ordinal - self.first.ordinal >= YEAR_DAYS
        return not self._has_long_gap and (spans_a_year or not self._has_step_back)

    def add(self, line: bytes, day: Day) -> None:
        years_passed = int(self._defaults.next_headers(line)[YEAR_HEADER]) - _LEAP_YEAR
        dated = _Dated(min(years_passed, MAX_YEARS), day)
        if latest_date(day, date(_LEAP_YEAR, 12, 30)) is None:  # such as February 30
            return
        step_days = dated.ordinal - self.last.ordinal if self.days else 0
        self._has_step_back |= step_days < -DISORDER_DAYS
        self._has_long_gap |= step_days > HALF_YEAR.days or years_passed > MAX_YEARS
        self.days[dated] = None
        self.last = dated


@dataclass(frozen=True, slots=True)
class Years:
    """How to date one file.

    Attributes:
        origin: The evidence.
        days: The file's dates.
        last_date: When the file ended. Irrelevant for Origin.OPTION.
        first_year: The year of the first line, if the others are to be counted from there.
        follows_a_guess: ``last_date`` comes from another file, whose year is a guess.
    """

    origin: Origin
    days: YearlessDays
    last_date: date
    first_year: int | None = None
    follows_a_guess: bool = False

    @property
    def is_from_copy(self) -> bool:
        """Whether the year comes from a modification time that is too late to be that of the last line."""
        is_late = self.last_date - self.date_of(self.days.last) > QUIET
        return self.origin is Origin.MODIFIED and (is_late or self.follows_a_guess)

    @property
    def has_impossible_day(self) -> bool:
        """Whether a line of February 29 would get a year that has no such day."""
        leap_days = [dated for dated in self.days.days if dated.day == (2, 29)]
        return any(self.first_year and not isleap(self.first_year + dated.years_passed) for dated in leap_days)

    def parameters(self) -> dict[str, str]:
        """Return the options for FileDefaults, under the names of the HTTP parameters."""
        if self.origin is Origin.ASSUMED:
            return {}
        parameters = {"year": str(self.first_year)} if self.first_year else {}
        if self.origin is not Origin.OPTION:
            parameters["file_date" if self.origin is Origin.NAME else "modified"] = self.last_date.isoformat()
        return parameters

    def date_of(self, dated: _Dated) -> date:
        last_date = date(self.first_year + dated.years_passed, 12, 30) if self.first_year else self.last_date
        return latest_date(dated.day, last_date) or last_date

    def dates(self) -> list[date]:
        return [self.date_of(dated) for dated in self.days.days]


#: The files of one log that have lines without a year, from the oldest to the newest.
Log = Sequence[tuple[LogFile, YearlessDays]]


def derive_years(log: Log, *, today: date) -> list[Years]:
    """Date the files of a log by their names and modification times."""
    plans = [_from_name(file, days, today) or _from_modified(file, days, today) for file, days in log]
    # Files that were copied together have lost their own times, but each one ends before the next one begins.
    for older, newer in reversed(list(pairwise(range(len(log))))):
        were_copied = abs(log[older][0].modified_s - log[newer][0].modified_s) < COPY_S
        if were_copied and plans[older].origin is not Origin.NAME and plans[newer].first_year:
            next_date = min(plans[newer].dates())
            plan = _ending(plans[older].origin, plans[older].days, next_date)
            if next_date - max(plan.dates()) <= HALF_YEAR:
                plans[older] = replace(plan, origin=Origin.MODIFIED, follows_a_guess=plans[newer].is_from_copy)
    return [_as_guess(plan, today) for plan in plans]


def _ending(origin: Origin, days: YearlessDays, last_date: date) -> Years:
    """Date a file that is known to have ended around ``last_date``."""
    plan = Years(origin, days, last_date)
    first_year = plan.date_of(days.last).year - days.last.years_passed
    return replace(plan, first_year=first_year) if days.is_in_order and first_year >= 1970 else plan


def _from_name(file: LogFile, days: YearlessDays, today: date) -> Years | None:
    named = name_of(file.path).date
    if named is None or named > today + timedelta(days=1):
        return None
    # logrotate names a file after its last day, whereas applications use its first day.
    period_end = min(named + LONGEST_PERIOD, max(named, _modified(file, today)))
    is_short = min(Years(Origin.NAME, days, period_end).dates()) >= named - HALF_YEAR
    ending = _ending(Origin.NAME, days, period_end if is_short else named)
    starting = _starting(days, named)
    modified = _modified(file, today)
    if is_short or starting is None or starting.last_date > modified + timedelta(days=1):
        return ending
    # A file that covers a whole year fits both.
    is_by_logrotate = name_of(file.path).uncompressed.name.endswith(f"-{named:%Y%m%d}")
    may_end_there = named - max(ending.dates()) <= QUIET and modified - starting.last_date > QUIET
    return ending if is_by_logrotate and may_end_there else starting


def _starting(days: YearlessDays, first_date: date) -> Years | None:
    """Date a file that starts around ``first_date``, or return None if its lines contradict that."""
    start = latest_date(days.first.day, first_date + QUIET)
    if start is None or not days.is_in_order or start < first_date - timedelta(days=DISORDER_DAYS):
        return None
    plan = Years(Origin.NAME, days, first_date, start.year)
    return replace(plan, last_date=max(plan.dates()))


def _from_modified(file: LogFile, days: YearlessDays, today: date) -> Years:
    plan = _ending(Origin.MODIFIED, days, _modified(file, today))
    if plan.is_from_copy and plan.first_year:  # any earlier year is possible, so February 29 decides
        earlier = (replace(plan, first_year=plan.first_year - years) for years in range(4))
        return next((candidate for candidate in earlier if not candidate.has_impossible_day), plan)
    return plan


def _modified(file: LogFile, today: date) -> date:
    try:
        modified = datetime.fromtimestamp(file.modified_s, UTC).date()
    except (OverflowError, ValueError):
        return today
    return modified if EARLIEST_MODIFIED <= modified <= today else today


def _as_guess(plan: Years, today: date) -> Years:
    """Leave the year to the nodes if the modification time adds nothing to their assumption."""
    assumed = Years(Origin.ASSUMED, plan.days, today)
    is_same = plan.dates() == assumed.dates() or all(is_assumed(day, today=today) for day in plan.dates())
    return assumed if plan.origin is Origin.MODIFIED and is_same else plan


class DoubtfulYear(Exception):
    """One --year cannot be right for two files, whose paths are the arguments."""


def stated_years(logs: Sequence[Log], year: int, *, today: date) -> list[list[Years]]:
    """Date all files, given the year in which the oldest one starts. Raises DoubtfulYear."""
    named = {file.path: _from_name(file, days, today) for log in logs for file, days in log}
    named_years = {path: plan.date_of(plan.days.first).year for path, plan in named.items() if plan}
    shift = year - min(named_years.values(), default=year)

    # Nothing relates separate logs to each other, so each one starts in that year.
    starts = sorted((log[0][1].first.day, log[0][0].path) for log in logs)
    has_unnamed_start = any(path not in named_years for _, path in starts)
    if has_unnamed_start and starts[-1][0][0] - starts[0][0][0] > HALF_YEAR_MONTHS:
        raise DoubtfulYear(starts[-1][1], starts[0][1])

    all_plans = []
    for log in logs:
        plans: list[Years] = []
        for file, days in log:
            if file.path in named_years:
                first_year = named_years[file.path] + shift
            else:
                first_year = _year_after(plans[-1], days) if plans else year
            plans.append(Years(Origin.OPTION, days, today, first_year))
        all_plans.append(plans)
    return all_plans


def _year_after(previous: Years, days: YearlessDays) -> int:
    """Return the year in which a file starts, which is the one that puts it closest to the previous file's end."""
    end = previous.date_of(previous.days.last)
    return (latest_date(days.first.day, end + HALF_YEAR) or end).year
