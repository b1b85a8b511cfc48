"""Compile comparisons and ranges over numbers and times.

A date represents an entire day, so ``<=2026-12-01`` includes that day and ``>2026-12-01`` starts after it. Any
other time represents an instant. ``timezone`` applies to those that state none, and is empty for UTC.
"""

from __future__ import annotations

import re
from decimal import Decimal

from replicad.log.limits import MAX_INT64
from replicad.query.conditions import Condition, During, HasValue
from replicad.query.event import EVENT_TIME, TIME_FIELDS
from replicad.query.times import NS_PER_MS, is_date, lacks_zone, time_ns
from replicad.query.tokens import Token, excerpt, invalid_query
from replicad.query.values import MAX_BOUND_EXPONENT, NumberRange, TimeRange, number_of

_END_NS = MAX_INT64 * NS_PER_MS  # later than any valid time
_INFINITY = Decimal("Infinity")
_FAR_TIME = re.compile(r"([0-9]{15,19})ms")  # the canonical form of a time after the year 9999
_RELATIVE_TIME = re.compile(r"now.*|today|yesterday", re.IGNORECASE)


def range_condition(
    field: str, *, low: Token | None, high: Token | None, is_inclusive: bool, timezone: str
) -> Condition:
    """Return a condition that matches values between the bounds. Raises BadRequest.

    At least one bound is required. If both are present, ``is_inclusive`` must be true.
    """
    bounds = [bound for bound in (low, high) if bound]
    if low and high:
        text = f"[{low.source} TO {high.source}]"
    else:
        text = (">" if low else "<") + ("=" if is_inclusive else "") + bounds[0].source

    condition: Condition
    if field not in TIME_FIELDS and number_of(bounds[0].text) is not None:
        least = _number(low) if low else -_INFINITY
        greatest = _number(high) if high else _INFINITY
        is_reversed = least > greatest
        condition = HasValue(field, NumberRange(text, least, greatest, is_inclusive))
    else:
        since_ns = _border_ns(field, low, timezone, is_after=not is_inclusive) if low else -_END_NS
        until_ns = _border_ns(field, high, timezone, is_after=is_inclusive) if high else _END_NS
        is_reversed = since_ns >= until_ns
        if field in TIME_FIELDS:
            condition = During(field, _ms_rounded_up(since_ns), _ms_rounded_up(until_ns))
        else:
            # A value without a zone must compare with a bound without one as it is written.
            of_values = timezone if any(lacks_zone(bound.text) for bound in bounds) else ""
            condition = HasValue(field, TimeRange(text, since_ns, until_ns, of_values))

    if low and high and is_reversed:
        raise invalid_query(
            low.start,
            f"the range is empty because its bounds are reversed; write [{excerpt(high.source)} TO "
            f"{excerpt(low.source)}]",
        )
    return condition


def at_time(field: str, time: Token, timezone: str) -> Condition:
    """Return a condition that matches times within the given day or millisecond. Raises BadRequest."""
    condition = range_condition(field, low=time, high=time, is_inclusive=True, timezone=timezone)
    if not is_date(time.text) and not re.search(r"\.\d{3}", time.text):
        remedy = f"write {field}:>={excerpt(time.source)}, {field}:[FROM TO UNTIL], or a date for a whole day"
        raise invalid_query(time.start, f"an exact time would match only one millisecond; {remedy}")
    return condition


def _number(bound: Token) -> Decimal:
    number = number_of(bound.text)
    if number is None:
        raise invalid_query(
            bound.start, f"{excerpt(bound.source)} is not a number; the range bounds must be both numbers or both times"
        )
    if abs(number.adjusted()) > MAX_BOUND_EXPONENT:
        raise invalid_query(bound.start, f"the exponent is too large; the maximum is {MAX_BOUND_EXPONENT}")
    return number


def _border_ns(field: str, bound: Token, timezone: str, *, is_after: bool) -> int:
    """Convert a date or time bound to Unix nanoseconds.

    By default, return the given instant or the start of the given day. If ``is_after`` is set, return the first
    nanosecond after that instant or day.
    """
    far_time = _FAR_TIME.fullmatch(bound.text)
    days_later = 1 if is_after and is_date(bound.text) else 0
    start_ns = int(far_time[1]) * NS_PER_MS if far_time else time_ns(bound.text, timezone, days_later=days_later)
    if start_ns is None:
        raise invalid_query(bound.start, _invalid_bound_message(field, bound))
    if field == EVENT_TIME:  # event times are rounded down, and a time copied from an event must match it
        start_ns -= start_ns % NS_PER_MS
    return start_ns + 1 if is_after and not days_later else start_ns


def _invalid_bound_message(field: str, bound: Token) -> str:
    shown = excerpt(bound.source)
    times = "2026-12-01 or 2026-12-01T09:30:00Z"
    if field in TIME_FIELDS or _RELATIVE_TIME.fullmatch(bound.text):
        return f"{shown} is not an absolute time; write {times}, or use since or until, as in --since 1h"
    return (
        f"{shown} cannot be compared; specify numbers without a unit, or times such as {times}."
        " For text, use a pattern such as abc*; for addresses, use a network such as 10.0.0.0/8"
    )


def _ms_rounded_up(border_ns: int) -> int:
    """Round up to whole milliseconds, clamped to the range 0 to MAX_INT64."""
    return min(max(0, (border_ns + NS_PER_MS - 1) // NS_PER_MS), MAX_INT64)
