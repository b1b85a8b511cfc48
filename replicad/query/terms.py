"""Make the condition for one text or value of a query."""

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
    """Return the condition for a TEXT without wildcards. It holds for this value, and for those that it stands for."""
    if network := network_of(term):
        return HasValue(field, InNetwork(term.text, network))
    if is_date(term.source) and time_ns(term.source) is not None:
        return at_time(field, term)
    as_written = HasValue(field, Equals(term.text))
    if is_capitalized_boolean(term.source):
        return Or((as_written, HasValue(field, Equals(term.text.lower()))))
    return as_written


def note_on_value(term: Token, *, prefix: str) -> str:
    """Return a note if quotes turn off a pattern or a network, else "". ``prefix`` is the field with its colon."""
    if not term.is_quoted:
        return ""
    pieces = term.unquoted.pieces
    if len(pieces) > 1 and any(pieces):  # a star alone is a usual value in permissions
        meaning = "pattern"
        unquoted = quote_pattern(pieces)
        exact = in_quotes(term.text)
    elif network := parse_network(term.unquoted.source):
        meaning = "network"
        unquoted = str(network)
        exact = term.source.replace("/", r"\/")
    else:
        return ""
    return printable(
        f"a value in quotes is exact; write {prefix}{excerpt(unquoted)} for the {meaning},"
        f" or {prefix}{excerpt(exact)} for this text without a note"
    )


def field_condition(field: str, token: Token) -> Condition:
    """Return the condition that a field has any value. Raises BadRequest at the token if all records have one."""
    if field == EVENT_TIME:
        raise invalid_query(
            token.start, f"all records have {field}; write {UNDATED}:false for events with their own time"
        )
    if field == TIME:
        raise invalid_query(token.start, f"all records have {field}; write a range such as {field}:>=2026-12-01")
    if not field:
        raise invalid_query(token.start, "the field's name is empty; write field:*")
    check_no_flag(field, token)
    return HasField(field)


def check_no_flag(field: str, token: Token) -> None:
    """Raise BadRequest at the token if the field can only be true or false."""
    if field in FLAGS:
        raise invalid_query(token.start, f"{field} is always true or false; write {field}:true or {field}:false")


def network_of(term: Token) -> Network | None:
    """Return the network that a TEXT names, or that of only its IPv6 address. Raises BadRequest.

    An IPv4 address has one spelling. So it stays an exact value, which the index finds faster.
    Escapes change nothing here, because pySigma escapes the colons and the slash of a network.
    """
    text = term.text
    if "%" in text:  # the zone of an address can be any text
        return None
    if "/" in text:
        check_network(term)
        return parse_network(text)
    address = parse_address(text) if ":" in text else None
    return None if address is None else ip_network(address)
