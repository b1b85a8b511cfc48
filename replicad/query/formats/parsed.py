"""The result type and limits that all format parsers share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Self

from replicad.query.addresses import is_address

MAX_PARSED_BYTES = 1 << 20  # the parsers hold the GIL
# A record beyond either limit is *wide*. Its fields are not indexed, and not all of them are listed, but all can match.
MAX_NAME_CHARS = 256
MAX_FIELDS = 2048

TEXT = "text"  # the format of anything that no parser recognizes
IN_QUOTES = r'(?>(?:[^"\\]++|\\.)*)'  # a regex for the content of a double-quoted string

Values = tuple[str, ...]  # distinct
Fields = dict[str, Values]


class RepeatedValues(Values):
    """Distinct values, some of which occur more than once in the record. Only sums depend on that."""

    occurrences: Sequence[str]


def values_from(occurrences: Sequence[str]) -> Values:
    """Deduplicate a field's values, in a way that :func:`occurrences_in` can undo."""
    distinct = tuple(dict.fromkeys(occurrences))
    if len(distinct) == len(occurrences):
        return distinct
    values = RepeatedValues(distinct)
    values.occurrences = occurrences
    return values


def occurrences_in(values: Values) -> Sequence[str]:
    return values.occurrences if isinstance(values, RepeatedValues) else values


class ObjectArray(NamedTuple):
    """A JSON array with several elements, not all of which are scalars."""

    path: str
    items: list[Any]


@dataclass(slots=True)
class Parsed:
    """The content of one layer of a payload.

    Attributes:
        format: The value of ``@format``.
        keys: Fields named by the application. Inside a shipper's envelope, they get the prefix of its message field.
        standard: Fields named by the format or by the Elastic Common Schema. They get no prefix.
        timestamp: The time in the line's header, as written. Times in ``keys`` are not repeated here.
        body: For a line with a header, the rest of the line.
        program: For an authentication message, the value of ``@program``.
        follows_prose: Whether ``keys`` are at the end of a sentence, where a client may have supplied them.
        is_complete: False if the text is ambiguous, malformed or exceeds a limit, so that fields may be missing.
        is_cut: True if they are missing because the event has been split or truncated, or is too large to parse.
    """

    format: str
    keys: Fields = field(default_factory=dict)
    standard: Fields = field(default_factory=dict)
    timestamp: str = ""
    body: str = ""
    arrays: list[ObjectArray] = field(default_factory=list)
    program: str = ""
    follows_prose: bool = False
    is_complete: bool = True
    is_cut: bool = False

    def mark_cut(self) -> Self:
        self.is_complete = False
        self.is_cut = True
        return self


def fields_from(values: Mapping[str, str | None], *, absent: str | None = None) -> Fields:
    """Convert single values to fields, omitting None and the format's placeholder for an absent value."""
    return {name: (value,) for name, value in values.items() if value is not None and value != absent}


def unique_fields(pairs: Iterable[tuple[str, str]]) -> tuple[Fields, bool]:
    """Convert key-value pairs to fields, and return whether all of them were included.

    A key with conflicting values is omitted, because either one may have been injected through an unescaped value.
    """
    all_pairs = list(pairs)
    values = dict(all_pairs)
    conflicts = {key for key, value in all_pairs if values[key] != value}
    return {key: (value,) for key, value in values.items() if key not in conflicts}, not conflicts


def source_fields(host: str | None) -> Fields:
    """Return the field for a client that is logged by either its address or its host name."""
    if not host or host == "-":
        return {}
    return {"source.ip" if is_address(host) else "source.domain": (host,)}


def endpoint_fields(endpoint: str, *, has_port: bool = False) -> Fields:
    """Return the fields for ``HOST`` or ``ADDRESS:PORT``. ``has_port`` decides whether ``::1:80`` is the latter."""
    address, _, port = endpoint.rpartition(":")
    address = address.strip("[]")
    if address and port.isdigit() and is_address(address) and (has_port or not is_address(endpoint)):
        return {"source.ip": (address,), "source.port": (port,)}
    return source_fields(endpoint)
