"""Write the explanation of a result, given what the searches for hints have found. Performs no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from typing import NamedTuple

from replicad.config.digests import QUERY_VERSION
from replicad.query.conditions import (
    HasField,
    HasText,
    HasValue,
    Leaf,
    leaves_of,
)
from replicad.query.event import BUILTIN_FIELDS, FLAGS, HEADER_PREFIX
from replicad.query.filters import CLOCK_NUMBERS
from replicad.query.preconditions import Precondition, wrong_type_hint
from replicad.query.values import ContainsWords, Equals, EqualsIgnoringCase, Pattern
from replicad.search.request import MAX_HINTS, ParsedRequest
from replicad.v1 import log_pb2 as pb

MAX_SIMILAR = 3
MIN_SIMILAR_CHARS = 3  # a shorter name is a substring of too many others
# These limits are needed because comparing names takes quadratic time, and writers control the names.
COMPARED_FIELDS = 4  # per query
COMPARED_NAMES = 500
COMPARED_CHARS = 64


class UnmetPreconditions(NamedTuple):
    """The preconditions that no recent record satisfies."""

    preconditions: Sequence[Precondition] = ()
    searched_records: int = 0
    similar: Mapping[str, Sequence[str]] = {}  # suggestions by field; for an object, its nested fields


def describe(
    explanation: pb.Explanation, parsed: ParsedRequest, *, event_time: Sequence[str], has_erasures: bool
) -> None:
    """Set the fields that say how the request was interpreted."""
    explanation.query = parsed.canonical
    explanation.query_version = QUERY_VERSION
    explanation.has_erasures = has_erasures
    explanation.streams.extend(parsed.streams.patterns)
    explanation.clock = CLOCK_NUMBERS[parsed.request.filter.clock]
    explanation.has_words = any(map(_matches_words, leaves_of(parsed.condition)))
    explanation.event_time_fields.extend(event_time)
    explanation.uses_event_time = parsed.uses_event_time
    explanation.has_exact_values = any(map(_is_exact_value, parsed.query_leaves))
    explanation.fields.extend(dict.fromkeys(need.field for need in parsed.preconditions))


def _matches_words(leaf: Leaf) -> bool:
    return isinstance(leaf, HasText) or (isinstance(leaf, HasValue) and isinstance(leaf.test, ContainsWords))


def _is_exact_value(leaf: Leaf) -> bool:
    return (
        isinstance(leaf, HasValue)
        and isinstance(leaf.test, Equals | EqualsIgnoringCase | Pattern)
        and leaf.field not in FLAGS
    )


def write_hints(
    explanation: pb.Explanation, parsed: ParsedRequest, unmet: UnmetPreconditions, *, shown: set[Precondition]
) -> None:
    """Set the explanation's hints and unknown fields, omitting the preconditions in ``shown``."""
    unmet_needs = set(unmet.preconditions)
    type_hints = []
    unknown = {}
    for need in unmet.preconditions:
        field = need.field
        if need in shown or field in unknown:
            continue
        if hint := wrong_type_hint(need):
            type_hints.append(hint)
        else:
            unknown[field] = pb.UnknownField(
                name=field,
                similar=unmet.similar[field],
                searched_records=unmet.searched_records,
                is_object=HasField(field) not in unmet_needs,
            )
    # If no value of a field is readable, the wrong_type hint says so, with the same values as unreadable_values.
    hints = [hint for hint in parsed.hints if all(hint.values != other.values for other in type_hints)]
    hints += list(dict.fromkeys(type_hints))[:MAX_HINTS]
    explanation.notes[:] = [hint.text for hint in hints]
    del explanation.hints[:]
    for hint in hints:
        explanation.hints.add(code=hint.code, text=hint.text, values=hint.values)
    del explanation.unknown_fields[:]
    explanation.unknown_fields.extend(unknown.values())


def similar_names(field: str, names: Sequence[str]) -> list[str]:
    """Return the names that differ from the field in case, by an "@", in their parent or child keys, or by a typo."""
    wanted = field.removeprefix(HEADER_PREFIX)[:COMPARED_CHARS].casefold()
    by_folded = {name.casefold(): name for name in names if name != field}
    with_key = sorted((name for name in by_folded if f".{wanted}." in f".{name}."), key=len)
    own = [name for name in BUILTIN_FIELDS if name.removeprefix("@") == wanted.removeprefix("@")]
    close = get_close_matches(wanted, by_folded, n=MAX_SIMILAR, cutoff=0.7)
    with_text = [name for name in by_folded if wanted in name]
    similar = with_key if len(wanted) < MIN_SIMILAR_CHARS else [*with_key, *close, *with_text]
    return [*own, *(by_folded[name] for name in dict.fromkeys(similar))][:MAX_SIMILAR]
