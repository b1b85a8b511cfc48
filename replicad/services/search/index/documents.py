"""Convert records to tantivy documents.

tantivy's own tokenizers and JSON support disagree with :mod:`replicad.query` in many details, so it receives only
finished terms. A document contains the record's offset and times, and three kinds of terms:

- *Words*, with their positions. All streams share them.
- *Values*, of the form ``KEY STREAM:VALUE`` (without the space). The key is a fixed-length hash of the field name.
- *Marks*, of the form ``KEY STREAM:``, which state a fact about the record or one of its fields; see :class:`Kind`.

Because the stream precedes the value, a stream-limited search never visits the values of other streams, while an
unrestricted search still finds all values of a field under one prefix.

If you change any of this, increment FORMAT in splits.py.
"""

from __future__ import annotations

from base64 import b64encode
from enum import StrEnum
from functools import lru_cache
from hashlib import blake2b
from itertools import accumulate
from typing import NamedTuple

import tantivy

from replicad.config.model import SearchSettings
from replicad.query.addresses import ipv4_in
from replicad.query.event import (
    AUTHOR,
    EVENT_TIME,
    HEADER_PREFIX,
    ID,
    STREAM,
    SYSTEM,
    TIME,
    Event,
    is_builtin_field,
    time_fields_with,
)
from replicad.query.formats.layers import MESSAGE_FIELDS
from replicad.query.formats.parsed import Fields, RepeatedValues
from replicad.query.text import Payload
from replicad.query.words import spaced_words
from replicad.services.search.index.splits import IndexLimits
from replicad.wire.records import Record

OFFSET = "offset"
TIME_COLUMNS = {TIME: "arrival_time", EVENT_TIME: "event_time"}
WORDS = "words"
VALUES = "values"
MARKS = "marks"

MAX_WORD_BYTES = 16 << 10  # tantivy silently drops terms of about 64 KiB
MAX_TIME_MS = 1 << 48  # tantivy aggregates in floating point, which is exact below this (the year 10889)
#: Each term beyond a field's first value and mark counts as this many bytes toward the size of its split. This bounds
#: the size of the files, and the memory for a lookup, which may load all values of a field.
EXTRA_TERM_BYTES = 64
MAX_PARENT_DEPTH = 4  # for HAS_CHILD marks; otherwise every dot in a field name would cost a term

_METADATA_FIELDS = (AUTHOR, STREAM, SYSTEM)
_CACHED_NAMES = 4096


def _schema() -> tantivy.Schema:
    builder = tantivy.SchemaBuilder()
    builder.add_integer_field(OFFSET, fast=True, indexed=True)
    for column in TIME_COLUMNS.values():
        builder.add_integer_field(column, fast=True)
    builder.add_text_field(WORDS, tokenizer_name="whitespace")
    builder.add_text_field(VALUES, tokenizer_name="raw", index_option="basic")
    builder.add_text_field(MARKS, tokenizer_name="whitespace", index_option="basic")
    return builder.build()


SCHEMA = _schema()


class Kind(StrEnum):
    """What a term says about its record."""

    # Values
    VALUE = "value"  # a value of the field
    ADDRESS = "address"  # an IPv4 address in the text, in hexadecimal
    POSSIBLE_ADDRESS = "possible address"  # the same in non-ASCII text, where it may be part of a longer word
    # Marks
    RECORD = "record"  # present in every record, and therefore identifies the stream
    OPAQUE = "opaque"  # the record could not be indexed, so every search must read it
    NO_WORDS = "no words"  # the record's words and addresses are not indexed
    HAS_VALUE = "has value"  # the field has a value
    HAS_CHILD = "has child"  # a field nested under it has a value
    LONG_VALUE = "long value"  # one of the field's values is too long to be indexed
    OTHER_WORDS = "other words"  # a message field has words that the payload lacks, for example from a header
    REPEATED_VALUE = "repeated value"  # one of them occurs several times, which a sum must not overlook


@lru_cache(_CACHED_NAMES)
def key_of(kind: Kind, field: str = "") -> str:
    """Return the common prefix of all terms of this kind for this field."""
    return b64encode(blake2b(f"{kind}:{field}".encode(), digest_size=12).digest()).decode()


def is_metadata_field(field: str) -> bool:
    """Return whether the field is available without parsing the payload. These fields are always indexed."""
    return field in _METADATA_FIELDS or field.startswith(HEADER_PREFIX)


@lru_cache(_CACHED_NAMES)
def _keys_of_field(field: str) -> tuple[str, tuple[str, ...]]:
    """Return the key of a field's values, and the keys of the marks that show that it exists."""
    marks = [key_of(Kind.HAS_VALUE, field)]
    if not is_builtin_field(field):
        parents = accumulate(field.split(".")[:-1][:MAX_PARENT_DEPTH], lambda parent, name: f"{parent}.{name}")
        marks += [key_of(Kind.HAS_CHILD, parent) for parent in parents]
    return key_of(Kind.VALUE, field), tuple(marks)


class IndexedRecord(NamedTuple):
    document: tantivy.Document
    event_ms: int | None  # None if unknown
    size_bytes: int  # see IndexLimits.split_bytes


class DocumentFactory:
    """Builds documents according to the node's search settings."""

    def __init__(self, settings: SearchSettings, limits: IndexLimits) -> None:
        self._settings = settings
        self._limits = limits
        self._time_fields = time_fields_with(settings.event_time)

    def build(self, record: Record, *, is_opaque: bool) -> IndexedRecord:
        """Return the record's document. If ``is_opaque``, the payload is not examined."""
        terms = _Terms(record.stream)
        event_ms = None
        fields: Fields = {}
        if is_opaque or record.time_ms >= MAX_TIME_MS:
            terms.mark(Kind.OPAQUE)
        else:
            event = Event(record, self._time_fields)
            if self._settings.fields:
                fields = event.fields
                event_ms = event.time_ms(EVENT_TIME)
            else:
                fields = _metadata_of(event)
            terms.add_fields(fields, max_chars=self._limits.value_chars)
            if self._settings.words and len(event.payload.content) <= self._limits.words_bytes:
                terms.add_text(event.payload.readings())
                terms.check_messages(fields)
            else:
                terms.mark(Kind.NO_WORDS)

        document = terms.document()
        document.add_integer(OFFSET, record.offset)
        document.add_integer(TIME_COLUMNS[TIME], min(record.time_ms, MAX_TIME_MS))
        document.add_integer(TIME_COLUMNS[EVENT_TIME], event_ms or 0)
        content_bytes = len(record.payload) + sum(map(len, record.headers.values()))
        extra_terms = len(terms.values) + len(terms.mark_keys) - 2 * len(fields)
        return IndexedRecord(document, event_ms, max(content_bytes, EXTRA_TERM_BYTES * extra_terms))


def _metadata_of(event: Event) -> Fields:
    names = [*_METADATA_FIELDS, *(HEADER_PREFIX + key for key in event.record.headers)]
    return {name: values for name in names if (values := event.values(name))}


class _Terms:
    """Collects the terms of one record."""

    def __init__(self, stream: str) -> None:
        self._scope = f"{stream}:"
        self.mark_keys = {key_of(Kind.RECORD)}
        self._lines: list[bytes] = []
        self.values: list[str] = []

    def mark(self, kind: Kind, field: str = "") -> None:
        self.mark_keys.add(key_of(kind, field))

    def add_fields(self, fields: Fields, *, max_chars: int) -> None:
        scope = self._scope
        for field, values in fields.items():
            if field == ID:  # the store has its own ID index
                continue
            key, mark_keys = _keys_of_field(field)
            self.mark_keys.update(mark_keys)
            if type(values) is RepeatedValues:
                self.mark(Kind.REPEATED_VALUE, field)
            for value in values:
                if len(value) <= max_chars:
                    self.values.append(f"{key}{scope}{value}")
                else:
                    self.mark(Kind.LONG_VALUE, field)

    def add_text(self, readings: list[bytes]) -> None:
        for reading in readings:
            line = spaced_words(reading)
            if len(line) > MAX_WORD_BYTES and max(map(len, line.split()), default=0) > MAX_WORD_BYTES:
                self.mark(Kind.NO_WORDS)
                return
            if not self._lines or line.split() != self._lines[-1].split():  # unescaping often changes no word
                self._lines.append(line)
            key = key_of(Kind.ADDRESS if reading.isascii() else Kind.POSSIBLE_ADDRESS)
            self.values += [f"{key}{self._scope}{address.hex()}" for address in ipv4_in(reading)]

    def check_messages(self, fields: Fields) -> None:
        """Mark the record unless the words of its payload suffice to find those of its message fields."""
        messages = [message for name in MESSAGE_FIELDS for message in fields.get(name, ())]
        if not messages:
            return
        indexed = set(b" ".join(self._lines).split())
        readings = (reading for message in messages for reading in Payload(message.encode(errors="replace")).readings())
        if not all(indexed.issuperset(spaced_words(reading).split()) for reading in readings):
            self.mark(Kind.OTHER_WORDS)

    def document(self) -> tantivy.Document:
        marks = f"{self._scope} ".join(self.mark_keys) + self._scope
        # Each line is a separate value, so a phrase cannot span two of them.
        lines = [line.decode() for line in self._lines]
        return tantivy.Document(**{WORDS: lines, VALUES: self.values, MARKS: marks})
