"""Format a condition tree as a query, and quote arbitrary strings for use in queries."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import timedelta

from replicad.log.limits import MAX_INT64
from replicad.query.addresses import parse_address
from replicad.query.case import has_case
from replicad.query.conditions import And, Condition, During, HasField, HasId, HasText, HasValue, Not, Or
from replicad.query.event import ID, is_builtin_field
from replicad.query.formats.layers import MESSAGE_FIELDS
from replicad.query.text import IpAddress, Regex
from replicad.query.times import EPOCH, YEAR_10000_MS, is_date
from replicad.query.tokens import EXISTS, FOREIGN_KEYWORDS, KEYWORDS
from replicad.query.values import (
    ContainsWords,
    Equals,
    EqualsAddress,
    EqualsIgnoringCase,
    InNetwork,
    MatchesRegex,
    NumberRange,
    Pattern,
    TimeRange,
    ValueTest,
)

_RESERVED_WORDS = {*KEYWORDS, *FOREIGN_KEYWORDS, "NULL"}
_PLAIN_VALUE = re.compile(r"\w++(?>(?:[.@-]\w++)*)")
_SPECIAL_IN_NAME = re.compile(r"^[0-9/.-]|[^\w@./-]")
_SPECIAL_IN_QUOTES = re.compile(r'["\\*]')
_SPECIAL_IN_PIECE = re.compile(r"[^\w@./:-]")
#: Characters that would make a pattern look like a negation, regular expression, range or URL.
_SPECIAL_IN_PATTERN = re.compile(r"^[.:-]|^/(?![^/]+/.)|^/(?=[^/]+/i\Z|(?s:.*)\\\\/)|(?<=\.)\.")
_SPECIAL_WITHOUT_FIELD = re.compile(r"(?<!^\\):|(?<=\w)\.(?=\*.)")
_IPV6_GROUP = re.compile(r"[0-9A-Fa-f]{1,4}")


def canonical_query(condition: Condition) -> str:
    """Return an equivalent, fully parenthesized query. The result may exceed the query size limits."""
    match condition:
        case And(parts):
            return " AND ".join(map(_operand, parts)) or "*"
        case Or(parts):
            return _alternatives(parts)
        case Not(part):
            return f"NOT {_operand(part)}"
        case HasText(test):
            if isinstance(test, Regex) or (isinstance(test, IpAddress) and test.is_network):
                return test.text
            return quote_text(test.pieces)
    return _field_condition(condition)


def quote_field(name: str) -> str:
    """Escape a field name for use in a query."""
    return f"\\{name}" if name == EXISTS else _escaped(_SPECIAL_IN_NAME, name)


def quote_value(value: str) -> str:
    """Return a term that matches this value literally, quoted if necessary."""
    means_more = value.upper() in _RESERVED_WORDS or is_date(value)
    if _PLAIN_VALUE.fullmatch(value) and not means_more:
        return value
    return in_quotes(value)


def in_quotes(text: str) -> str:
    """Quote and escape a string so that every character is literal."""
    return f'"{_escaped(_SPECIAL_IN_QUOTES, text)}"'


def _escaped(special: re.Pattern[str], text: str) -> str:
    return special.sub(r"\\\g<0>", text)


def _operand(condition: Condition) -> str:
    query = canonical_query(condition)
    return f"({query})" if isinstance(condition, And | Or | Not) and query != "*" else query


def _alternatives(parts: Sequence[Condition]) -> str:
    """Join conditions with OR.

    If full-text terms are mixed with other conditions, each full-text term is parenthesized. Otherwise, the parser
    would reject a result such as ``f:a OR b`` as ambiguous.
    """
    if all(isinstance(part, HasText) for part in parts):
        return " OR ".join(map(_operand, parts))
    return " OR ".join(f"({_operand(part)})" if isinstance(part, HasText) else _operand(part) for part in parts)


def quote_text(pieces: Sequence[str]) -> str:
    """Format a full-text term from the literal pieces between its wildcards."""
    if len(pieces) == 1:
        return quote_value(pieces[0])
    return _escaped(_SPECIAL_WITHOUT_FIELD, quote_pattern(pieces))


def quote_pattern(pieces: Sequence[str]) -> str:
    """Format a field pattern from the literal pieces between its wildcards."""
    pattern = "*".join(_escaped(_SPECIAL_IN_PIECE, piece) for piece in pieces)
    return _escaped(_SPECIAL_IN_PATTERN, pattern)


def _field_condition(leaf: HasValue | HasField | HasId | During) -> str:
    match leaf:
        case HasValue(field, InNetwork(text)) if _IPV6_GROUP.fullmatch(field):
            return f"{quote_field(field)}:({text})"  # otherwise the name could be parsed as part of the address
        case HasValue(field, MatchesRegex(text)) if text.startswith((":", "//")):
            return f"{quote_field(field)}:({text})"  # the parser rejects f::a? and f://a? as ambiguous
        case HasValue(field, test):
            return f"{quote_field(field)}:{_exact_operator(field, test)}{_value(test)}"
        case HasField(field):
            return f"{quote_field(field)}:*"
        case HasId(record_id):
            return f"{ID}:{quote_value(record_id)}"
        case During():
            return _period(leaf)


def _exact_operator(field: str, test: ValueTest) -> str:
    """Return "=" if the value would otherwise be compared without regard to case, or by its words."""
    match test:
        case Equals() if field in MESSAGE_FIELDS:
            return "="
        case Equals(value):
            text = value
        case Pattern(pieces, ignores_case=False):
            text = "".join(pieces)
        case _:
            return ""
    return "=" if not is_builtin_field(field) and has_case(text) else ""


def _value(test: ValueTest) -> str:
    match test:
        case Equals(value) | EqualsIgnoringCase(value):
            return in_quotes(value) if parse_address(value) else quote_value(value)
        case ContainsWords(words):
            return canonical_query(HasText(words))
        case Pattern(pieces):
            return quote_pattern(pieces)
        case NumberRange(text) | TimeRange(text) | InNetwork(text) | EqualsAddress(text) | MatchesRegex(text):
            return text
    raise TypeError(f"cannot express {test!r} as a query")


def _period(during: During) -> str:
    since = f">={_time(during.since_ms)}"
    if during.until_ms == MAX_INT64:
        return f"{during.field}:{since}"
    until = f"<{_time(during.until_ms)}"
    if during.since_ms == 0:
        return f"{during.field}:{until}"
    return f"{during.field}:({since} AND {until})"


def _time(time_ms: int) -> str:
    if time_ms >= YEAR_10000_MS:
        return f"{time_ms}ms"
    time = EPOCH + timedelta(milliseconds=time_ms)
    return time.isoformat(timespec="milliseconds" if time.microsecond else "seconds").replace("+00:00", "Z")
