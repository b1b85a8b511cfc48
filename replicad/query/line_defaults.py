"""The time zone, year and program that a sender states for lines that omit them.

They are stored as headers but left out of derived IDs, so that changing them cannot duplicate a line.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from replicad.log.record import PROGRAM_HEADER, TIMEZONE_HEADER, YEAR_HEADER
from replicad.query.times import MONTH, MONTHS
from replicad.text.zones import parse_year, parse_zone

DEFAULT_OPTIONS = ("timezone", "year", "program")

_PROGRAM = re.compile(r"[\w./@+-]{1,128}", re.ASCII)
#: A timestamp without a year, at the start of a line or of a JSON string. Dates within a message do not count.
_YEARLESS = re.compile(
    rf'(?:\{{.{{0,4096}}?": ?"|\xef\xbb\xbf)?(?:<\d{{1,3}}>|\[)?(?:\w{{3}} )?({MONTH})  ?(\d\d?) \d\d:'.encode(),
    re.DOTALL,
)
_MONTH_NUMBERS = {name.encode(): number for number, name in enumerate(MONTHS, start=1)}
HALF_YEAR_MONTHS = 6

#: A month and a day, both from 1.
Day = tuple[int, int]


def yearless_day(line: bytes) -> Day | None:
    """Return the date of a line whose timestamp has no year, or None for any other line."""
    match = _YEARLESS.match(line)
    return (_MONTH_NUMBERS[match[1]], int(match[2])) if match else None


class LineDefaults:
    """Provides the headers for the consecutive lines of one input.

    Args:
        timezone: An IANA name or a UTC offset.
        year: The year of the first line. It advances when the lines cross New Year.
        program: The program that wrote the lines, as it would appear in a syslog tag.

    Raises:
        ValueError: An argument is invalid. The message starts with its name.
    """

    def __init__(self, *, timezone: str | None = None, year: str | None = None, program: str | None = None) -> None:
        self.headers: dict[str, str] = {}  # for the first line
        if timezone is not None:
            parse_zone(timezone)
            self.headers[TIMEZONE_HEADER] = timezone
        if year is not None:
            parse_year(year)
            self.headers[YEAR_HEADER] = year
        if program is not None:
            if not _PROGRAM.fullmatch(program):
                raise ValueError(f"program {program[:32]!r} is invalid; use a name without a PID, such as sshd")
            self.headers[PROGRAM_HEADER] = program
        self.month = 0  # of the previous timestamp without a year, from 1; tracked only if a year is stated
        self._month_before_new_year = 0
        self.years_passed = 0

    def next_headers(self, line: bytes) -> Mapping[str, str]:
        """Return the headers for the input's next line."""
        if YEAR_HEADER in self.headers and (years_passed := self._advance(line)):
            return {**self.headers, YEAR_HEADER: str(int(self.headers[YEAR_HEADER]) + years_passed)}
        return self.headers

    def _advance(self, line: bytes) -> int:
        """Return the difference between this line's year and the first line's."""
        if day := yearless_day(line):
            month, _ = day
            if (self.month, month) == (1, 12):  # lines can be slightly out of order around midnight
                return max(0, self.years_passed - 1)
            if self.month == 1 and month == self._month_before_new_year:
                self.years_passed -= 1  # it was not New Year, but a host that booted with an unset clock
                self._month_before_new_year = 0
            elif self.month - month > HALF_YEAR_MONTHS:
                self._month_before_new_year = self.month
                self.years_passed += 1
            self.month = month
        return self.years_passed
