"""Three-valued logic for events that are too large to evaluate.

Whoever can pad an event must not be able to hide it from a query. If a record is oversized, a field that it appears to
lack may be in the part that was not read, so that condition is unknown, and so is its negation. A record whose result
is unknown is *undecided*.

The third value exists only here. A condition is rewritten into ordinary ones, for the records that surely match and for
those that may match, so the index, the prefilter and the archive need no rules of their own.
"""

from __future__ import annotations

from typing import NamedTuple

from replicad.query.conditions import (
    And,
    Condition,
    During,
    HasField,
    HasText,
    HasValue,
    Leaf,
    Not,
    Or,
    all_of,
    flag,
)
from replicad.query.event import CUT, EVENT_TIME, OVERSIZED, PROGRAM, SPLIT, TIME, UNDATED, is_builtin_field
from replicad.query.values import Equals

_IS_SPLIT = HasValue(OVERSIZED, Equals(SPLIT))
IS_OVERSIZED = Or((_IS_SPLIT, HasValue(OVERSIZED, Equals(CUT))))


class Outcomes(NamedTuple):
    """The conditions for the records that surely match a query, and for the superset that may."""

    sure: Condition
    maybe: Condition

    @property
    def undecided(self) -> Condition | None:
        """The condition for the undecided records, or None if the query cannot have any."""
        return None if self.sure == self.maybe else all_of([IS_OVERSIZED, self.maybe, Not(self.sure)])


def outcomes_of(condition: Condition) -> Outcomes:
    match condition:
        case Not(part):
            inner = outcomes_of(part)
            return Outcomes(sure=Not(inner.maybe), maybe=Not(inner.sure))
        case And(parts) | Or(parts):
            operands = list(map(outcomes_of, parts))
            combine = type(condition)
            return Outcomes(
                sure=combine(tuple(operand.sure for operand in operands)),
                maybe=combine(tuple(operand.maybe for operand in operands)),
            )
    unknown = _unknown_for(condition)
    return Outcomes(sure=condition, maybe=Or((condition, unknown)) if unknown else condition)


def _unknown_for(leaf: Leaf) -> Condition | None:
    """Return the condition for the records whose event may satisfy the leaf although they do not."""
    match leaf:
        case HasText():
            return _IS_SPLIT
        case HasValue(field) | HasField(field) if field == PROGRAM or not is_builtin_field(field):
            return IS_OVERSIZED
        case During(field, since_ms) if field == EVENT_TIME:  # it has occurred by the time that it arrives
            return And((IS_OVERSIZED, flag(UNDATED, True), During(TIME, since_ms)))
    return None
