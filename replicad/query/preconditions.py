"""What a record must have before a condition on a field can hold: the field, a value, and a value of the right kind.

If no record meets such a *need*, the question is probably wrong, and its answer gets a note.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from replicad.query.conditions import And, Condition, HasField, HasValue, Or
from replicad.query.times import time_ns
from replicad.query.tokens import excerpt
from replicad.query.values import InNetwork, NumberRange, TimeRange, ValueTest, addresses_of, number_of

Need = HasField | HasValue


@dataclass(frozen=True)
class _AnyValue(ValueTest):
    def accepts(self, value: str) -> bool:
        return True


class _Kind(ValueTest):
    """Accepts all values that a kind of test can compare."""

    NAME: ClassVar[str]
    REMEDY: ClassVar[str] = "count by the field to see its values"


@dataclass(frozen=True)
class _AnyNumber(_Kind):
    NAME = "a number"
    REMEDY = "for a time, write 2026-12-01 or 2026-12-01T09:30:00Z"

    def accepts(self, value: str) -> bool:
        return number_of(value) is not None


@dataclass(frozen=True)
class _AnyTime(_Kind):
    NAME = "a time"

    def accepts(self, value: str) -> bool:
        return time_ns(value) is not None


@dataclass(frozen=True)
class _AnyAddress(_Kind):
    NAME = "an address"

    network_text: str  # InNetwork accepts it, too

    def accepts(self, value: str) -> bool:
        return value == self.network_text or any(addresses_of(value))


def need_of_value(field: str) -> Need:
    """Return the need for a value of the field itself. An object has none: ``user:anna`` misses ``user.name``."""
    return HasValue(field, _AnyValue())


def needs_of(condition: Condition) -> list[Need]:
    """Return needs that each match of the condition meets. Those of a leaf begin with the weakest."""
    match condition:
        case HasField():
            return [condition]
        case HasValue(field, test):
            needs = [HasField(field), need_of_value(field)]
            if kind := _kind_of(test):
                needs.append(HasValue(field, kind))
            return needs
        case And(parts):
            return [need for part in parts for need in needs_of(part)]
        case Or(parts):
            return list(set.intersection(*(set(needs_of(part)) for part in parts)))
    return []


def note_on_kind(need: Need) -> str:
    """Return the note for an unmet need if it is for a kind of value, and otherwise ""."""
    if isinstance(need, HasValue) and isinstance(need.test, _Kind):
        return (
            f"the field {excerpt(need.field)!r} is compared as {need.test.NAME}, but is none in the newest records"
            f" that were checked; {need.test.REMEDY}"
        )
    return ""


def _kind_of(test: ValueTest) -> _Kind | None:
    match test:
        case NumberRange():
            return _AnyNumber()
        case TimeRange():
            return _AnyTime()
        case InNetwork(text):
            return _AnyAddress(text)
    return None
