"""Derive the reasons why a result may be incomplete even though it has matches.

A *caveat* pairs a hint with a condition. The hint applies if any record in the searched range satisfies the condition.
Each condition starts with its *cause*, such as a timestamp without a year. The unaffected parts of the query follow, so
that unrelated records do not cause hints.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import NamedTuple

from replicad.query.compiler import NOT_SYSTEM
from replicad.query.conditions import (
    And,
    Condition,
    During,
    HasField,
    HasValue,
    Leaf,
    Not,
    Or,
    all_of,
    any_of,
    leaves_of,
    required_parts,
)
from replicad.query.event import ARRAYS, ASSUMED_YEAR, EVENT_TIME, LINE_TIME, is_builtin_field, shared_parents
from replicad.query.formats.headers import REPEATED
from replicad.query.formats.layers import MESSAGE_PREFIXES
from replicad.query.formats.sshd import EVENT_COUNT
from replicad.query.hints import Hint, HintCode
from replicad.query.preconditions import AnyAddress, has_any_value, kind_of
from replicad.query.tokens import excerpt
from replicad.query.values import Equals, ValueTest

MAX_FIELDS_CHECKED = 8  # per kind of caveat; each one may repeat the work of the query
_PLACEHOLDERS = ("", "-", "?")  # these mean that there is no value

_YEAR_HINT = HintCode.ASSUMED_YEAR.hint(
    "some timestamps have no year, so the latest possible year was assumed, and UTC unless a zone was stated; to find"
    f" them, search for {ASSUMED_YEAR}:*; senders can state both with the `year` and `timezone` options"
)
_SHIPPER_HINT = HintCode.SHIPPER_TIME.hint(
    "some records are dated by their shipper, although their own timestamp differs; to find them, search for"
    f" {LINE_TIME}:*; senders can omit HEC's `time`, or use the `unwrap` option"
)
_REPEATED_HINT = HintCode.REPEATED_MESSAGES.hint(
    f"some matches stand for several repeated messages but count only once; their number is in {REPEATED}"
)


class Caveat(NamedTuple):
    hint: Hint
    condition: Condition


@dataclass(frozen=True)
class _Unreadable(ValueTest):
    kind: ValueTest

    def accepts(self, value: str) -> bool:
        return value not in _PLACEHOLDERS and not self.kind.accepts(value)


def caveats_of(
    condition: Condition, *, by: Sequence[str], uses_event_time: bool, measured: str = ""
) -> tuple[Caveat, ...]:
    """Return the caveats for a search with this condition, grouped by the fields in ``by``."""
    caveats = [
        *_in_envelopes(condition, by),
        *islice(_unreadable_values(condition), MAX_FIELDS_CHECKED),
        *islice(_array_elements(condition), MAX_FIELDS_CHECKED),
    ]
    if measured:
        caveats += islice(_measured_elements(condition, measured), MAX_FIELDS_CHECKED)
    if len(by) > bool(measured):
        caveats += islice(_grouped_elements(condition, [name for name in by if name != measured]), MAX_FIELDS_CHECKED)
    if uses_event_time:
        others = _parts_without(condition, partial(_is_under, EVENT_TIME))
        caveats.append(Caveat(_YEAR_HINT, all_of([has_any_value(ASSUMED_YEAR), *others])))
        caveats.append(Caveat(_SHIPPER_HINT, all_of([has_any_value(LINE_TIME), *others])))
    names = {*by, *map(_field_of, leaves_of(condition))}
    if any(map(_is_payload_field, names)) and REPEATED not in names and measured != EVENT_COUNT:
        caveats.append(Caveat(_REPEATED_HINT, all_of([has_any_value(REPEATED), condition])))
    return tuple(caveats)


def causes_of(caveats: Sequence[Caveat]) -> Condition:
    """Return a condition that each caveat's condition implies, and that stays the same if the query's values change."""
    causes = []
    for caveat in caveats:
        cause, *others = required_parts(caveat.condition)
        causes.append(all_of([cause, NOT_SYSTEM]) if NOT_SYSTEM in others else cause)
    return any_of(causes)


def _in_envelopes(condition: Condition, by: Sequence[str]) -> Iterator[Caveat]:
    names = dict.fromkeys([*by, *map(_field_of, leaves_of(condition))])
    # The other payload fields would be inside the envelope too.
    others = parts_without_payload_fields(condition)
    for name in islice(filter(_is_payload_field, names), MAX_FIELDS_CHECKED):
        for prefix in MESSAGE_PREFIXES:
            nested = prefix + name
            if nested not in names:
                text = f"some records have {excerpt(nested)!r}, which {excerpt(name)!r} does not include; query both"
                hint = HintCode.FIELD_IN_ENVELOPE.hint(text, field=name, nested_field=nested)
                yield Caveat(hint, all_of([HasField(nested), *others]))


def _unreadable_values(condition: Condition) -> Iterator[Caveat]:
    comparisons = ((leaf.field, kind_of(leaf.test)) for leaf in leaves_of(condition) if isinstance(leaf, HasValue))
    kinds = {(name, kind.NAME): kind for name, kind in comparisons if kind}
    for (name, type_name), kind in kinds.items():
        text = (
            f"some values of {excerpt(name)!r} are not a valid {type_name}, so they never satisfy the comparison; count"
            " by the field to see them"
        )
        hint = HintCode.UNREADABLE_VALUES.hint(text, field=name, type=type_name)
        others = _parts_without(condition, partial(_is_under, name))
        if isinstance(kind, AnyAddress):  # a cause must not depend on the network; see causes_of()
            others.append(Not(HasValue(name, Equals(kind.network_text))))
        cause = _Unreadable(AnyAddress("") if isinstance(kind, AnyAddress) else kind)
        yield Caveat(hint, all_of([HasValue(name, cause), *others]))


def _array_elements(condition: Condition) -> Iterator[Caveat]:
    for path in dict.fromkeys(_parents_of_several_conditions(condition)):
        text = (
            f"{excerpt(path)!r} is an array in some records, so the conditions on it may match different elements;"
            " count by both fields to see which values belong together"
        )
        others = _parts_without(condition, partial(_is_under, path))
        in_array = [has_any_value(ARRAYS), HasValue(ARRAYS, Equals(path))]  # the first lets the index stop early
        yield Caveat(HintCode.ARRAY_ELEMENTS.hint(text, field=path), all_of([*in_array, *others]))


def _measured_elements(condition: Condition, measured: str) -> Iterator[Caveat]:
    """A query selects whole records, so a sum or a distinct count also includes the elements that do not match."""
    paths = {path for leaf in leaves_of(condition) for path in shared_parents([measured, _field_of(leaf)])}
    for path in sorted(paths):
        text = (
            f"{excerpt(path)!r} is an array in some matches, and all of its elements are included, even those that do"
            " not satisfy the query; group by the queried field to separate them"
        )
        in_array = [has_any_value(ARRAYS), HasValue(ARRAYS, Equals(path))]
        yield Caveat(HintCode.ARRAY_ELEMENTS.hint(text, field=path), all_of([*in_array, condition]))


def _grouped_elements(condition: Condition, by: Sequence[str]) -> Iterator[Caveat]:
    """Likewise for the groups, unless the queried field is one of them, which pairs it with the others."""
    queried = [name for name in map(_field_of, leaves_of(condition)) if name not in by]
    for path in sorted({path for name in queried for grouped in by for path in shared_parents([grouped, name])}):
        text = (
            f"{excerpt(path)!r} is an array in some matches, and its elements are not paired with the query, so all of"
            " them are counted; group by the queried field too"
        )
        in_array = [has_any_value(ARRAYS), HasValue(ARRAYS, Equals(path))]
        yield Caveat(HintCode.ARRAY_ELEMENTS.hint(text, field=path), all_of([*in_array, condition]))


def _parents_of_several_conditions(condition: Condition) -> Iterator[str]:
    """Yield the paths under which two operands of the same AND test a field."""
    if isinstance(condition, Not):
        yield from _parents_of_several_conditions(condition.part)
    if isinstance(condition, And):
        operands = Counter[str]()
        for part in condition.parts:
            names = map(_field_of, leaves_of(part))
            operands.update({parent for name in names for parent in shared_parents([name, name])})
        yield from sorted(path for path, count in operands.items() if count > 1)
    if isinstance(condition, And | Or):
        for part in condition.parts:
            yield from _parents_of_several_conditions(part)


def parts_without_payload_fields(condition: Condition) -> list[Condition]:
    """Return the required parts that a record can satisfy without any field of its own."""
    return _parts_without(condition, lambda leaf: _is_payload_field(_field_of(leaf)))


def _parts_without(condition: Condition, is_affected: Callable[[Leaf], bool]) -> list[Condition]:
    return [part for part in required_parts(condition) if not any(map(is_affected, leaves_of(part)))]


def _field_of(leaf: Leaf) -> str:
    return leaf.field if isinstance(leaf, HasValue | HasField | During) else ""


def _is_payload_field(name: str) -> bool:
    return bool(name) and not is_builtin_field(name)


def _is_under(path: str, leaf: Leaf) -> bool:
    return HasField(path).covers(_field_of(leaf))
