"""Compile a filter's query and other options into a single condition tree."""

from __future__ import annotations

import re

from replicad.errors import BadRequest
from replicad.log.record import ENCRYPTION_HEADER, RESERVED_HEADER_PREFIX, RESERVED_ID_PREFIX
from replicad.log.streams import SYSTEM_STREAM, Streams
from replicad.query.conditions import (
    And,
    Condition,
    During,
    HasField,
    HasId,
    HasText,
    HasValue,
    Leaf,
    Not,
    Or,
    all_of,
    flag,
    leaves_of,
    signed_leaves_of,
)
from replicad.query.event import AUTHOR, EVENT_TIME, HEADER_PREFIX, ID, STREAM, SYSTEM, TIME
from replicad.query.filters import Filter
from replicad.query.hints import Hint, HintCode
from replicad.query.parser import MAX_QUERY_CHARS, parse_query, query_hints
from replicad.query.text import IpAddress, literal_test
from replicad.query.values import Equals, MatchesRegex, Pattern, ValueTest

CLOCK_FIELDS = {"arrival": TIME, "event": EVENT_TIME}
NOT_SYSTEM = flag(SYSTEM, False)

_NODE_PREFIX = "node:"  # the author prefix of system records
#: Syntax that is an operator in our query language or in other search tools.
_OPERATOR = re.compile(
    r"^(?:AND|OR|NOT|TO|&&)$"  # a keyword
    r"|^[-+!(=~]"  # a prefix, as in -word
    r"|[*?<>|]|!="  # a wildcard, a comparison or an alternative
    r"|[!)]$|~\d*$"  # a suffix, as in the fuzzy word~2
)
_NETWORK = re.compile(r"(?:\d\.\d+|:[\da-fA-F]*)/\d{1,3}$")


def condition_of(match: Filter) -> Condition:
    """Compile the filter into a condition tree. Raises BadRequest.

    The stream filter is not included, because a search applies it separately beforehand.
    """
    parts: list[Condition] = []
    if match.id:
        parts.append(HasId(match.id))
    if match.author:
        parts.append(HasValue(AUTHOR, Equals(match.author)))
    for key, value in sorted(match.headers.items()):
        parts.append(HasValue(HEADER_PREFIX + key, Equals(value)))
    parts.extend(map(_text_condition, match.texts))
    if match.query:
        parts.append(parse_query(match.query, match.timezone))
    if match.has_times:
        parts.append(During(CLOCK_FIELDS[match.clock], match.since_ms, match.until_ms))
    includes_system = match.include_system or SYSTEM_STREAM in match.streams.patterns
    if not includes_system and not any(map(_targets_system_records, parts)):
        parts.append(NOT_SYSTEM)
    return all_of(parts)


def streams_condition(streams: Streams) -> Condition:
    """Return a condition that matches the records in these streams."""
    parts = []
    for pattern in streams.patterns:
        pieces = tuple(pattern.split("*"))
        parts.append(HasValue(STREAM, Pattern(pieces) if len(pieces) > 1 else Equals(pattern)))
    return Or(tuple(parts)) if len(parts) > 1 else all_of(parts)


def stream_hints(condition: Condition, streams: Streams) -> list[Hint]:
    """Return a hint if the condition appears to target records outside the searched streams."""
    if not streams.is_limited:
        return []
    for leaf, is_negated in signed_leaves_of(condition):
        if _targets_other_streams(streams, leaf, is_negated=is_negated):
            noun = "stream" if streams.only_name else "streams"
            text = f"the result is limited to {noun} {streams}, although the filter may refer to other records"
            return [HintCode.OUTSIDE_STREAMS.hint(text, streams=",".join(streams.patterns))]
    return []


def _targets_other_streams(streams: Streams, leaf: Leaf, *, is_negated: bool) -> bool:
    """Return whether a leaf condition may refer to records outside ``streams``, including system records."""
    excludes_system = not streams.includes(SYSTEM_STREAM)
    if leaf == NOT_SYSTEM:
        return is_negated and excludes_system
    if is_negated:
        return isinstance(leaf, HasValue | HasField) and leaf.field == STREAM
    match leaf:
        case HasId(record_id):
            return not streams.includes_id(record_id)
        case HasValue(field, Equals(stream)) if field == STREAM:
            return not streams.includes(stream)
        case HasValue(field, test) if field in (ID, STREAM):
            start = test.pieces[0] if isinstance(test, Pattern) else ""
            return not start.startswith(streams.id_prefixes)
    return excludes_system and _is_about_system_records(leaf)


def filter_hints(match: Filter) -> list[Hint]:
    """Return hints about parts of a valid filter that may not do what the user intended."""
    hints = []
    words = " ".join(match.texts).split()
    exact = " ".join([*match.headers, *match.headers.values(), match.author, match.id])
    values = exact[:MAX_QUERY_CHARS].split()  # otherwise bounded only by the request size
    operators = [*filter(_OPERATOR.search, words + values), *filter(_NETWORK.search, values)]
    if operators:
        operator = operators[0][:32]
        text = (
            f"{operator!r} is not an operator here: the text, header, author and id filters match literally;"
            " use a query for OR, NOT, wildcards and ranges"
        )
        hints.append(HintCode.LITERAL_OPERATOR.hint(text, operator=operator))
    if match.query:
        hints.extend(query_hints(match.query, match.timezone))
    return hints


def _text_condition(text: str) -> HasText:
    """Compile one text filter. Raises BadRequest."""
    try:
        test = literal_test(text)
    except ValueError as exc:
        raise BadRequest(f"text {text[:32]!r}: {exc}") from exc
    if isinstance(test, IpAddress) and test.is_network:
        raise BadRequest(
            f"text {text[:32]!r} is ambiguous; use the query {test.text} to match IP addresses in this subnet, or the "
            f'quoted query "{test.text}" to match the literal text'
        )
    return HasText(test)


def _targets_prefix(test: ValueTest, prefix: str) -> bool:
    """Return whether the predicate explicitly looks for values that start with ``prefix``.

    For example, both the value ``node:a`` and the pattern ``node*`` target the prefix "node:".
    """
    if isinstance(test, MatchesRegex):
        return prefix.removesuffix(":") in test.text
    if isinstance(test, Pattern):
        start = test.pieces[0]
        if (start and prefix.startswith(start)) or test.accepts(prefix):
            return True
    return any(needle.startswith(prefix) for needle in test.needles())


def _targets_system_records(condition: Condition) -> bool:
    """Return whether the condition targets a stream, ID, author or field that is specific to system records."""
    match condition:
        case And(parts) | Or(parts):
            return any(map(_targets_system_records, parts))
        case Not(part):
            return NOT_SYSTEM in leaves_of(part)
    return _is_about_system_records(condition)


def _is_about_system_records(leaf: Leaf) -> bool:
    match leaf:
        case HasId(record_id):
            return record_id.startswith(RESERVED_ID_PREFIX)
        case HasValue(field, test) if field == STREAM:
            # A node must not compile a regex; see replicad.query.regexes.
            return SYSTEM_STREAM in test.text if isinstance(test, MatchesRegex) else test.accepts(SYSTEM_STREAM)
        case HasValue(field, test) if field in (ID, AUTHOR):
            prefix = RESERVED_ID_PREFIX if field == ID else _NODE_PREFIX
            return _targets_prefix(test, prefix)
        case HasValue(field) | HasField(field):
            key = field.removeprefix(HEADER_PREFIX)
            return field == SYSTEM or (key.startswith(RESERVED_HEADER_PREFIX) and key != ENCRYPTION_HEADER)
    return False
