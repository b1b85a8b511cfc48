"""Derive the preconditions that a record must satisfy in order to match a field condition.

There are three kinds of precondition: the field exists, it has a value, and the value is of the right type.
If no record satisfies a precondition, the query probably contains a mistake, so the search result includes a hint.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from replicad.query.addresses import packed_ipv4
from replicad.query.conditions import And, Condition, HasField, HasValue, Or
from replicad.query.hints import Hint, HintCode
from replicad.query.times import time_ns
from replicad.query.tokens import excerpt
from replicad.query.values import InNetwork, NumberRange, TimeRange, ValueTest, addresses_of, number_of

Precondition = HasField | HasValue


@dataclass(frozen=True)
class _AnyValue(ValueTest):
    def accepts(self, value: str) -> bool:
        return True


class _Kind(ValueTest):
    """A predicate that checks only whether a value has the right type for a comparison."""

    NAME: ClassVar[str]
    REMEDY: ClassVar[str] = "count by the field to see its values"


@dataclass(frozen=True)
class _AnyNumber(_Kind):
    NAME = "number"
    REMEDY = "to compare times, write 2026-12-01 or 2026-12-01T09:30:00Z"

    def accepts(self, value: str) -> bool:
        return number_of(value) is not None


@dataclass(frozen=True)
class _AnyTime(_Kind):
    NAME = "time"

    def accepts(self, value: str) -> bool:
        return time_ns(value) is not None


@dataclass(frozen=True)
class AnyAddress(_Kind):
    NAME = "address"

    network_text: str  # InNetwork also accepts this literal string

    def accepts(self, value: str) -> bool:
        return value == self.network_text or packed_ipv4(value) is not None or any(addresses_of(value))


def has_any_value(field: str) -> Precondition:
    """Return the precondition that the field itself has a value.

    A value in a nested field does not satisfy it, because ``user:anna`` does not match ``user.name``.
    """
    return HasValue(field, _AnyValue())


def preconditions_of(condition: Condition) -> list[Precondition]:
    """Return the preconditions that every matching record satisfies.

    The preconditions of each field condition are ordered from weakest to strongest.
    """
    match condition:
        case HasField():
            return [condition]
        case HasValue(field, test):
            needs = [HasField(field), has_any_value(field)]
            if kind := kind_of(test):
                needs.append(HasValue(field, kind))
            return needs
        case And(parts):
            return [need for part in parts for need in preconditions_of(part)]
        case Or(parts):
            return list(set.intersection(*(set(preconditions_of(part)) for part in parts)))
    return []


def wrong_type_hint(need: Precondition) -> Hint | None:
    """Return a hint explaining that a field's values have the wrong type.

    Return None if the unmet precondition is not a type check.
    """
    if isinstance(need, HasValue) and isinstance(need.test, _Kind):
        text = (
            f"field {excerpt(need.field)!r} contains no {need.test.NAME} to compare in the records checked;"
            f" {need.test.REMEDY}"
        )
        return HintCode.WRONG_TYPE.hint(text, field=need.field, type=need.test.NAME)
    return None


def kind_of(test: ValueTest) -> _Kind | None:
    match test:
        case NumberRange():
            return _AnyNumber()
        case TimeRange():
            return _AnyTime()
        case InNetwork(text):
            return AnyAddress(text)
    return None
