"""Find the text lines that a field query misses because no parser has extracted the field from them.

A line *mentions* a value if it contains the value's words, but lacks the field in which the query looks for it. This
needs no knowledge of the line's format. Lines are payloads that are not JSON, and the messages of JSON envelopes. There
is a caveat for each field and each of these places, so that its hint can give a short query for exactly those lines.

The common fields promise an answer across all sources, so for those, the other fields of JSON are another place.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple, cast

from replicad.errors import BadRequest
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
from replicad.query.formats.common import ADDRESS, USER
from replicad.query.formats.json_objects import JSON
from replicad.query.formats.layers import COMPUTED_FIELDS, LINE_FIELDS, MESSAGE_FIELDS, parse_layers
from replicad.query.hints import Hint, HintCode
from replicad.query.parser import parse_query
from replicad.query.preconditions import has_any_value, preconditions_of
from replicad.query.text import Payload, Term, TextTest, quoted_test
from replicad.query.tokens import excerpt
from replicad.query.values import (
    ContainsWords,
    Equals,
    EqualsAddress,
    EqualsIgnoringCase,
    InNetwork,
    MatchesRegex,
    ValueTest,
)
from replicad.query.words import MAX_TEXT_CHARS

_SHORT_QUERY_CHARS = 128  # too few to exceed any limit of the parser
_NOT_EMPTY = MatchesRegex("?*", "(?s).")
_IS_NOT_JOURNAL = Not(HasField("MESSAGE"))  # a journal entry has its values in its message


@dataclass(frozen=True)
class _NotJson(ValueTest):
    """Unlike a negation, this lets the index see that a split has no such records."""

    def accepts(self, value: str) -> bool:
        return value != JSON


_IS_NOT_JSON = HasValue(FORMAT, _NotJson())


@dataclass(frozen=True)
class InLines(TextTest):
    """Applies a test to a payload's text, but not to the other fields of JSON, however deeply that is wrapped."""

    test: TextTest

    @property
    def pieces(self) -> tuple[str, ...]:
        return self.test.pieces

    def accepts(self, payload: Payload) -> bool:
        if not self.test.accepts(payload):
            return False
        layers = (layer.parsed for layer in parse_layers(payload.content))
        objects = [parsed for parsed in layers if parsed.format == JSON and parsed.keys]
        if not objects:
            return True
        messages = [[text for name in LINE_FIELDS for text in parsed.keys.get(name, ())] for parsed in objects]
        # A message of an outer object is either text or the next object.
        lines = [*(text for outer in messages[:-1] for text in outer if "{" not in text), *messages[-1]]
        return any(self.test.accepts(Payload(line.encode(errors="replace"))) for line in lines)

    def terms(self) -> list[Term]:
        return self.test.terms()

    def needles(self) -> list[bytes]:
        return self.test.needles()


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

    @property
    def outside_json(self) -> tuple[Caveat, ...]:
        """The caveats about payloads that are not JSON, for which the index rarely has false candidates."""
        return tuple(caveat for caveat in self.caveats if cast(And, caveat.condition).parts[1] == _IS_NOT_JSON)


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
    superset = _query_for(all_of([words, Not(query)]), supersets=[words])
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
    in_lines = any_of(HasText(InLines(test)) for test in tests)
    shared = all_of([in_lines, lacks_field, *unmatched, *parts_without_payload_fields(condition)])
    words = any_of(map(HasText, tests))
    for place, shown_place in _places(tests):
        exact = all_of([shown_place, shown_lack, *unmatched, *parts_without_payload_fields(query)])
        listing = _query_for(exact, supersets=[all_of([words, shown_lack]), words])
        text = f"some text lines contain the value but lack the field {excerpt(field)!r}; to find them, search for "
        yield Caveat(HintCode.VALUE_IN_TEXT.hint(text + listing, field=field, query=listing), And((shared, place)))
    if field in (USER, ADDRESS):
        place = all_of([HasValue(FORMAT, Equals(JSON)), _IS_NOT_JOURNAL])
        exact = all_of([words, shown_lack, place, *unmatched, *parts_without_payload_fields(query)])
        listing = _query_for(exact, supersets=[all_of([words, shown_lack]), words])
        text = f"some JSON records contain the value but lack the field {excerpt(field)!r}; to find them, search for "
        shared = all_of([words, Not(in_lines), lacks_field, *unmatched, *parts_without_payload_fields(condition)])
        yield Caveat(HintCode.VALUE_IN_TEXT.hint(text + listing, field=field, query=listing), And((shared, place)))


def _query_for(condition: Condition, *, supersets: Sequence[Condition]) -> str:
    """Format the condition or, if the result would exceed the limits on queries, the first superset that does not."""
    for query in map(canonical_query, [condition, *supersets]):
        with suppress(BadRequest):
            if len(query) > _SHORT_QUERY_CHARS:
                parse_query(query)
            return query
    return "*"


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
    # These values are not copied from text, so a word such as "failure" or "0" would be a coincidence.
    if leaf.field in COMPUTED_FIELDS or leaf.field.startswith("_"):  # journald adds the latter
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
    """Yield a condition for each place of a line, and one with the words that can be shown as a query."""
    words = any_of(map(HasText, tests))
    yield _IS_NOT_JSON, And((words, Not(HasValue(FORMAT, Equals(JSON)))))
    for name in LINE_FIELDS:
        in_message = any_of(HasValue(name, ContainsWords(test)) for test in tests)
        shown = in_message
        if name not in MESSAGE_FIELDS:  # a query cannot search these by their words
            shown = And((words, HasField(name)))
        # A syslog line has a message field too, but it belongs to the first place.
        yield And((in_message, HasValue(FORMAT, Equals(JSON)))), shown
