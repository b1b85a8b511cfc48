"""Exact decimal sums, which nodes and clients exchange as text."""

from __future__ import annotations

import re
from decimal import Context, Decimal

#: The most digits on either side of the decimal point. Otherwise, the value 1e999999 would produce a huge sum.
MAX_DIGITS = 40
#: Precise enough never to round a sum of such numbers. Operators such as + would round to 28 digits.
EXACT = Context(prec=4 * MAX_DIGITS)
SUM_TEXT = re.compile(r"-?[0-9]{1,80}(?:\.[0-9]{1,40})?")


def can_sum(number: Decimal) -> bool:
    return number.adjusted() < MAX_DIGITS and int(number.as_tuple().exponent) >= -MAX_DIGITS


def sum_text(number: Decimal) -> str:
    """Format a sum without an exponent or trailing zeros."""
    return f"{EXACT.normalize(number):f}"
