"""Compile individual search terms and field values into conditions."""

from __future__ import annotations

from ipaddress import ip_network

from replicad.query.addresses import Network, parse_address, parse_network
from replicad.query.ambiguity import check_network, check_quoted_text, check_text, check_value
from replicad.query.canonical import in_quotes, quote_field, quote_pattern
from replicad.query.conditions import EVERYTHING, Condition, HasField, HasId, HasText, HasValue, Or
from replicad.query.event import EVENT_TIME, FLAGS, ID, TIME, TIME_FIELDS, UNDATED
from replicad.query.ranges import at_time
from replicad.query.text import pattern_test, quoted_test
from replicad.query.times import is_date, time_ns
from replicad.query.tokens import Token, excerpt, invalid_query, is_capitalized_boolean
from replicad.query.values import Equals, InNetwork, Pattern
from replicad.wire.hints import Hint, HintCode
from replicad.wire.visible import printable

_ONLY_A_WILDCARD = ("", "")


def text_condition(term: Token) -> Condition:
    """Return the condition for a term without a field. Raises BadRequest."""
    pieces = term.pieces
    if pieces == _ONLY_A_WILDCARD:
        return EVERYTHING
    if term.is_quoted:
        check_quoted_text(term)
    elif network_of(term) is None:
        check_text(term)
    try:
        return HasText(quoted_test(term.text) if term.is_quoted else pattern_test(pieces))
    except ValueError as exc:
        raise invalid_query(term.start, f"{excerpt(term.source)}: {exc}") from exc


def value_condition(field: str, term: Token) -> Condition:
    """Return the condition for ``field:term``. Raises BadRequest."""
    pieces = term.pieces
    if pieces == _ONLY_A_WILDCARD:
        return field_condition(field, term)
    if term.text not in ("true", "false"):
        check_no_flag(field, term)
    if not term.is_quoted:
        check_value(term, prefix=f"{excerpt(quote_field(field))}:")
    if field in TIME_FIELDS:
        return at_time(field, term)
    if len(pieces) > 1:
        return HasValue(field, Pattern(pieces))
    if field == ID:
        return HasId(term.text)
    return HasValue(field, Equals(term.text)) if term.is_quoted else _unquoted_value_condition(field, term)


def _unquoted_value_condition(field: str, term: Token) -> Condition:
    """Compile an unquoted value that contains no wildcards. The value may denote an IP network, date or boolean."""
    if network := network_of(term):
        return HasValue(field, InNetwork(term.text, network))
    if is_date(term.source) and time_ns(term.source) is not None:
        return at_time(field, term)
    as_written = HasValue(field, Equals(term.text))
    if is_capitalized_boolean(term.source):
        return Or((as_written, HasValue(field, Equals(term.text.lower()))))
    return as_written


def quoted_value_hint(term: Token, *, prefix: str) -> Hint | None:
    """Return a hint if a quoted value looks like a wildcard pattern or CIDR range, since quotes make it literal.

    ``prefix`` is the field name, including its colon.
    """
    if not term.is_quoted:
        return None
    pieces = term.unquoted.pieces
    if len(pieces) > 1 and any(pieces):  # a lone asterisk is a common literal value in permissions
        meaning = "pattern"
        unquoted = quote_pattern(pieces)
        exact = in_quotes(term.text)
    elif network := parse_network(term.unquoted.source):
        meaning = "network"
        unquoted = str(network)
        exact = term.source.replace("/", r"\/")
    else:
        return None
    shown_unquoted = term_excerpt(prefix, unquoted)
    shown_escaped = term_excerpt(prefix, exact)
    text = (
        f"quoted values match literally; write {shown_unquoted} for the {meaning},"
        f" or {shown_escaped} to suppress this hint"
    )
    return HintCode.QUOTED_VALUE.hint(text, kind=meaning, prefix=prefix, unquoted=unquoted, escaped=exact)


def term_excerpt(prefix: str, value: str) -> str:
    """Shorten and escape a query term for display. The result may no longer be an equivalent query."""
    return printable(excerpt(prefix) + excerpt(value))


def field_condition(field: str, token: Token) -> Condition:
    """Return a condition that tests whether the field exists. Raises BadRequest for a field that always exists."""
    if field == EVENT_TIME:
        raise invalid_query(
            token.start,
            f"cannot test whether {field} exists, because it is always set; write {UNDATED}:false to find events with "
            "their own timestamp",
        )
    if field == TIME:
        raise invalid_query(
            token.start,
            f"cannot test whether {field} exists, because it is always set; use a range such as {field}:>=2026-12-01",
        )
    if not field:
        raise invalid_query(token.start, "the field name is empty; to test whether a field exists, write field:*")
    check_no_flag(field, token)
    return HasField(field)


def check_no_flag(field: str, token: Token) -> None:
    """Raise BadRequest, pointing at the token, if the field is a boolean flag."""
    if field in FLAGS:
        raise invalid_query(
            token.start, f"{field} can be compared only with true or false; write {field}:true or {field}:false"
        )


def network_of(term: Token) -> Network | None:
    """Parse a TEXT token as a CIDR range or IPv6 address, or return None if it is neither. Raises BadRequest.

    An IPv6 address can be written in several ways, so it is returned as a single-host network. An IPv4 address has only
    one form, so it is left to be matched as an exact value, which is faster to look up in the index.

    Escaping does not prevent a token from being parsed this way, because pySigma escapes the colons and slash in CIDR
    ranges.
    """
    text = term.text
    if "%" in text:  # a zone ID can be arbitrary text
        return None
    if "/" in text:
        check_network(term)
        return parse_network(text)
    address = parse_address(text) if ":" in text else None
    return None if address is None else ip_network(address)
