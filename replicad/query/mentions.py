"""Find the text lines that a field query misses because no parser has extracted the field from them.

A line *mentions* a value if it contains the value's words, but lacks the field in which the query looks for it. This
needs no knowledge of the line's format. Lines are payloads that are not JSON, and the messages of JSON envelopes. There
is a caveat for each field and each of these places, so that its hint can give a short query for exactly those lines.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple, cast

from replicad.query.canonical import canonical_query
from replicad.query.caveats import MAX_FIELDS_CHECKED, Caveat, parts_without_payload_fields
from replicad.query.conditions import (
    And,
    Condition,
    HasField,
    HasText,
    HasValue,
    Leaf,
    Not,
    Or,
    all_of,
    any_of,
    signed_leaves_of,
)
from replicad.query.event import FORMAT, is_builtin_field
from replicad.query.formats.json_objects import JSON
from replicad.query.formats.layers import LINE_FIELDS, MESSAGE_FIELDS
from replicad.query.hints import Hint, HintCode
from replicad.query.preconditions import has_any_value, preconditions_of
from replicad.query.text import TextTest, quoted_test
from replicad.query.tokens import excerpt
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
from replicad.query.words import MAX_TEXT_CHARS

MAX_MENTION_HINTS = 4  # each one takes a search
_NOT_EMPTY = MatchesRegex("?*", "(?s).")


@dataclass(frozen=True)
class _NotJson(ValueTest):
    """Unlike a negation, this lets the index see that a split has no such records."""

    def accepts(self, value: str) -> bool:
        return value != JSON


class Mentions(NamedTuple):
    """The caveats of a query that looks for exact values.

    Attributes:
        caveats: Each condition is the conjunction of what all caveats of its field share, and of a place.
        has_all_fields: False if the query has too many fields to check them all.
        unchecked: The hint for a search that could not check all fields or all records.
    """

    caveats: tuple[Caveat, ...]
    has_all_fields: bool
    unchecked: Hint


def mentions_of(query: Condition, *, condition: Condition) -> Mentions | None:
    """Return the caveats for a query string, or None if it has none. ``condition`` includes the other filters too."""
    tests_by_field = defaultdict[str, list[TextTest]](list)
    for leaf, is_negated in signed_leaves_of(query):
        if not is_negated and (test := _words_of(leaf)):
            tests_by_field[cast(HasValue, leaf).field].append(test)
    if not tests_by_field:
        return None
    fields = list(tests_by_field)[:MAX_FIELDS_CHECKED]
    caveats = [caveat for field in fields for caveat in _caveats(field, tests_by_field[field], query, condition)]
    words = any_of(HasText(test) for tests in tests_by_field.values() for test in tests)
    superset = canonical_query(all_of([words, Not(query)]))
    text = f"the range was not fully checked for text lines that contain the value but lack the field; try {superset}"
    unchecked = HintCode.MAYBE_VALUE_IN_TEXT.hint(text, query=superset)
    return Mentions(tuple(caveats), len(fields) == len(tests_by_field), unchecked)


def _caveats(field: str, tests: Sequence[TextTest], query: Condition, condition: Condition) -> Iterator[Caveat]:
    lacks_field = shown_lack = Not(HasField(field))
    if "." not in field:  # a line with user.name lacks "user", although it matches user:*
        lacks_field = Not(has_any_value(field))
        shown_lack = Not(HasValue(field, _NOT_EMPTY))
    # Another operand of an OR can put a line into the result, even though it lacks this field.
    unmatched = [] if HasField(field) in preconditions_of(query) else [Not(query)]
    shared = all_of([any_of(map(HasText, tests)), lacks_field, *unmatched, *parts_without_payload_fields(condition)])
    for place, shown_place in _places(tests):
        listing = canonical_query(all_of([shown_place, shown_lack, *unmatched, *parts_without_payload_fields(query)]))
        text = f"some text lines contain the value but lack the field {excerpt(field)!r}; to find them, search for "
        yield Caveat(HintCode.VALUE_IN_TEXT.hint(text + listing, field=field, query=listing), And((shared, place)))


def any_mention(conditions: Iterable[Condition]) -> Condition:
    """Return the disjunction of the conditions of these caveats, in a form that tests their shared parts only once."""
    places = defaultdict[Condition, list[Condition]](list)
    for condition in conditions:
        shared, place = cast(And, condition).parts
        places[shared].append(place)
    return Or(tuple(And((shared, Or(tuple(remaining)))) for shared, remaining in places.items()))


def _words_of(leaf: Leaf) -> TextTest | None:
    """If the leaf looks for an exact value in a payload field, return the test that finds this value in text."""
    if not isinstance(leaf, HasValue) or is_builtin_field(leaf.field) or leaf.field in MESSAGE_FIELDS:
        return None
    match leaf.test:
        case Equals(value) | EqualsIgnoringCase(value) | EqualsAddress(value):
            text = value
        case InNetwork(value) if "/" not in value:  # a single IPv6 address
            text = value
        case _:
            return None
    with suppress(ValueError):  # the value has no words
        return quoted_test(text) if len(text) <= MAX_TEXT_CHARS else None
    return None


def _places(tests: Sequence[TextTest]) -> Iterator[tuple[Condition, Condition]]:
    """Yield a condition for each place of a line, and an equivalent one with the words that can be shown as a query."""
    words = any_of(map(HasText, tests))
    yield HasValue(FORMAT, _NotJson()), And((words, Not(HasValue(FORMAT, Equals(JSON)))))
    for name in LINE_FIELDS:
        in_message = any_of(HasValue(name, ContainsWords(test)) for test in tests)
        shown = in_message
        if name not in MESSAGE_FIELDS:  # a query cannot search these by their words
            parts = (Pattern(("", *test.pieces, ""), ignores_case=True) for test in tests)
            shown = And((words, any_of(HasValue(name, part) for part in parts)))
        # A syslog line has a message field too, but it belongs to the first place.
        yield And((in_message, HasValue(FORMAT, Equals(JSON)))), shown
