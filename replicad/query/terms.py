"""Compile individual search terms and field values into conditions."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from ipaddress import ip_network

from replicad.query.addresses import Network, parse_address, parse_network
from replicad.query.ambiguity import check_network, check_quoted_text, check_text, check_value
from replicad.query.canonical import in_quotes, quote_field, quote_pattern
from replicad.query.case import has_case
from replicad.query.conditions import EVERYTHING, Condition, HasField, HasId, HasText, HasValue
from replicad.query.event import AUTHOR, EVENT_TIME, FLAGS, ID, STREAM, TIME, TIME_FIELDS, UNDATED, is_builtin_field
from replicad.query.formats.layers import MESSAGE_FIELDS
from replicad.query.hints import Hint, HintCode
from replicad.query.ranges import at_time
from replicad.query.regexes import escape
from replicad.query.text import Regex, TextTest, pattern_test, quoted_test
from replicad.query.times import is_date, time_ns
from replicad.query.tokens import ESCAPE, Token, excerpt, invalid_query
from replicad.query.values import (
    ContainsWords,
    Equals,
    EqualsAddress,
    EqualsIgnoringCase,
    InNetwork,
    MatchesRegex,
    Pattern,
    ValueTest,
)
from replicad.query.words import fold_text, words_in
from replicad.text.visible import printable

_ONLY_A_WILDCARD = ("", "")
_WILDCARDS = {"*": ".*", "?": "."}
_PATTERN_PART = re.compile(r"[*?]|(?:\\.|[^\\*?])+", re.DOTALL)
_WORD_START = r"(?:\A|[^\pL\pN])"
_WORD_END = r"(?:\z|[^\pL\pN])"


def text_condition(term: Token) -> Condition:
    """Return the condition for a term without a field. Raises BadRequest."""
    pieces = term.pieces
    if pieces == _ONLY_A_WILDCARD:
        return EVERYTHING
    if term.is_quoted:
        check_quoted_text(term)
    elif network_of(term) is None:
        check_text(term)
    if term.has_single_wildcard:
        return _text_with_single_wildcard(term)
    return HasText(_text_test(term))


def _text_test(term: Token) -> TextTest:
    try:
        return quoted_test(term.text) if term.is_quoted else pattern_test(term.pieces)
    except ValueError as exc:
        raise invalid_query(term.start, f"{excerpt(term.source)}: {exc}") from exc


def _text_with_single_wildcard(term: Token) -> Condition:
    if not term.masked.strip("*?"):
        raise invalid_query(term.start, r"the pattern contains only wildcards; add some text, or write *\?* for a ?")
    regex = _pattern_regex(term, lambda text: escape(fold_text(text).decode()))
    if len(term.pieces) == 1:  # without *, the pattern stands for whole words
        regex = (_WORD_START if term.text[0].isalnum() or term.masked[0] == "?" else "") + regex + _WORD_END
    return HasText(Regex(term.source, f"(?s){regex}", is_folded=True))


def _pattern_regex(term: Token, escape_text: Callable[[str], str]) -> str:
    parts = _PATTERN_PART.findall(term.source)
    return "".join(_WILDCARDS.get(part) or escape_text(ESCAPE.sub(r"\1", part)) for part in parts)


def regex_condition(field: str | None, token: Token) -> Condition:
    """Return the condition for a REGEX token, which applies to the payload if there is no field. Raises BadRequest."""
    if field in TIME_FIELDS:
        raise invalid_query(token.start, f"{field} is not text; use a range such as {field}:>=2026-12-01")
    regex = token.source[1:-1]
    return HasText(Regex(token.source, regex)) if field is None else HasValue(field, MatchesRegex(token.source, regex))


def value_condition(field: str, term: Token, *, is_exact: bool, timezone: str) -> Condition:
    """Return the condition for ``field:term`` or ``field:=term``. Raises BadRequest."""
    pieces = term.pieces
    if pieces == _ONLY_A_WILDCARD:
        return field_condition(field, term)
    if term.text not in ("true", "false"):
        check_no_flag(field, term)
    if not term.is_quoted:
        check_value(term, prefix=f"{excerpt(quote_field(field))}:")
    if field in TIME_FIELDS:
        return at_time(field, term, timezone)
    is_pattern = len(pieces) > 1 or term.has_single_wildcard
    if field == ID and not is_pattern:
        return HasId(term.text)
    if field in MESSAGE_FIELDS and not (is_pattern or is_exact) and words_in(term.text):
        return HasValue(field, ContainsWords(_text_test(term)))
    if not (is_pattern or is_exact or term.is_quoted) and (condition := _typed_condition(field, term, timezone)):
        return condition
    ignores_case = not is_exact and not is_builtin_field(field) and has_case(term.text)
    return HasValue(field, _string_test(term, is_exact=is_exact, ignores_case=ignores_case))


def _typed_condition(field: str, term: Token, timezone: str) -> Condition | None:
    """Compile an unquoted value that denotes an IP address, network or date, or return None if it does not."""
    if network := network_of(term):
        return HasValue(field, InNetwork(term.text, network))
    if ":" not in term.text and parse_address(term.text) and field not in (AUTHOR, STREAM):
        return HasValue(field, EqualsAddress(term.text))
    if is_date(term.source) and time_ns(term.source) is not None:
        return at_time(field, term, timezone)
    return None


def _string_test(term: Token, *, is_exact: bool, ignores_case: bool) -> ValueTest:
    if term.has_single_wildcard:
        regex = _pattern_regex(term, partial(escape, ignores_case=ignores_case))
        text = f"={term.source}" if is_exact else term.source
        return MatchesRegex(text, rf"(?s)\A{regex}\z")
    if len(term.pieces) > 1:
        return Pattern(term.pieces, ignores_case)
    return EqualsIgnoringCase(term.text) if ignores_case else Equals(term.text)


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

    An IPv6 address can be written in several ways, so it is returned as a single-host network. An IPv4 address is left
    to EqualsAddress, which is faster to look up in the index.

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
