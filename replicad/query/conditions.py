"""The condition tree that a filter compiles to. ``matches`` evaluates a condition against one record.

Conditions are immutable and compare by value.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from replicad.log.limits import MAX_INT64
from replicad.log.source_ids import has_key
from replicad.query.event import Event, is_builtin_field
from replicad.query.scanning import end_step
from replicad.query.text import TextTest
from replicad.query.values import Equals, ValueTest


@dataclass(frozen=True, slots=True)
class HasText:
    """Matches if the payload text passes the test."""

    test: TextTest

    def matches(self, event: Event) -> bool:
        return self.test.accepts(event.payload)


@dataclass(frozen=True, slots=True)
class HasValue:
    """Matches if any value of the field passes the test. The field must not be one of TIME_FIELDS."""

    field: str
    test: ValueTest

    def matches(self, event: Event) -> bool:
        return self.accepts(event.values(self.field))

    def accepts(self, values: Iterable[str]) -> bool:
        """Return whether a record with these field values matches."""
        if isinstance(self.test, Equals):  # fast path that avoids a call per value
            return self.test.value in values
        end_step()  # a field can have 100,000 values
        return any(map(self.test.accepts, values))


@dataclass(frozen=True, slots=True)
class HasField:
    """Matches if the field, or any field nested under it, has a value. The field must not be one of TIME_FIELDS."""

    field: str

    def matches(self, event: Event) -> bool:
        if event.values(self.field):
            return True
        end_step()  # a record can have 100,000 fields
        may_be_nested = f"{self.field}." in "".join(event.fields)  # much faster than testing each name
        return may_be_nested and any(map(self.covers, event.fields))

    def covers(self, name: str) -> bool:
        """Return whether ``name`` is this condition's field or a field nested under it."""
        if name == self.field:
            return True
        # Built-in fields have no nested fields. Otherwise, the payload {"@stream": {"a": 1}} would match @stream:*.
        return name.startswith(f"{self.field}.") and not is_builtin_field(self.field) and not is_builtin_field(name)


@dataclass(frozen=True, slots=True)
class HasId:
    """Matches a record by its ID.

    It also matches log shipper events whose record ID has the form ``ID~...``; see :mod:`replicad.log.source_ids`.
    """

    id: str

    def matches(self, event: Event) -> bool:
        return event.record.id == self.id or has_key(event.record.id, key=self.id)


@dataclass(frozen=True, slots=True)
class During:
    """Matches if ``field``, one of TIME_FIELDS, is within this range of Unix milliseconds."""

    field: str
    since_ms: int = 0
    until_ms: int = MAX_INT64  # exclusive

    def matches(self, event: Event) -> bool:
        return self.since_ms <= event.time_ms(self.field) < self.until_ms


@dataclass(frozen=True, slots=True)
class Not:
    part: Condition

    def matches(self, event: Event) -> bool:
        return not self.part.matches(event)


@dataclass(frozen=True, slots=True)
class And:
    parts: tuple[Condition, ...]

    def matches(self, event: Event) -> bool:
        return all(part.matches(event) for part in self.parts)


@dataclass(frozen=True, slots=True)
class Or:
    parts: tuple[Condition, ...]  # at least one

    def matches(self, event: Event) -> bool:
        return any(part.matches(event) for part in self.parts)


Leaf = HasText | HasValue | HasField | HasId | During
Condition = Leaf | Not | And | Or

EVERYTHING = And(())


def flag(field: str, value: bool) -> HasValue:
    """Return a condition that tests whether a boolean field equals ``value``. ``field`` must be one of FLAGS."""
    return HasValue(field, Equals("true" if value else "false"))


def all_of(conditions: Iterable[Condition]) -> Condition:
    """Return the flattened conjunction of the conditions."""
    parts = tuple(part for condition in conditions for part in required_parts(condition))
    return parts[0] if len(parts) == 1 else And(parts)


def any_of(conditions: Iterable[Condition]) -> Condition:
    """Return the disjunction of one or more conditions, without duplicates."""
    parts = tuple(dict.fromkeys(conditions))
    return parts[0] if len(parts) == 1 else Or(parts)


def required_parts(condition: Condition) -> Iterator[Condition]:
    """Yield the top-level AND operands, all of which a matching record must satisfy."""
    if isinstance(condition, And):
        for part in condition.parts:
            yield from required_parts(part)
    else:
        yield condition


def signed_leaves_of(condition: Condition, *, is_negated: bool = False) -> Iterator[tuple[Leaf, bool]]:
    """Yield (condition, is_negated) for each leaf of the tree, from left to right. Double negations cancel out."""
    match condition:
        case And(parts) | Or(parts):
            for part in parts:
                yield from signed_leaves_of(part, is_negated=is_negated)
        case Not(part):
            yield from signed_leaves_of(part, is_negated=not is_negated)
        case _:
            yield condition, is_negated


def leaves_of(condition: Condition) -> Iterator[Leaf]:
    """Return all leaves of the tree, from left to right."""
    return (leaf for leaf, _ in signed_leaves_of(condition))
