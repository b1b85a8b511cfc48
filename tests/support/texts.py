"""Check the assumptions that the search index and prefilter make about payloads."""

from __future__ import annotations

import re
from collections.abc import Mapping

from replicad.log.block import Arrival, Block
from replicad.log.record import encode_headers
from replicad.query.conditions import Condition, HasField, HasText, HasValue
from replicad.query.event import Event
from replicad.query.text import Contains, Payload, TextTest
from replicad.query.values import Equals
from replicad.query.words import spaced_words
from replicad.search.engine.prefilter import BlockBytes, prefilter_of

#: A term that tantivy's whitespace tokenizer leaves intact.
_TOKEN = re.compile(r"(?:[a-z0-9]|[^\x00-\x7f])+")


def words_of(payload: bytes) -> bytes:
    """Return the words that the index stores for a payload, separated by spaces."""
    lines = (b" %b " % b" ".join(spaced_words(reading).split()) for reading in Payload(payload).readings())
    return b"".join(dict.fromkeys(lines))


def checked_accepts(test: TextTest, content: bytes) -> bool:
    """Return whether ``test`` matches the payload. If so, assert that its terms and needles match as well."""
    assert all(_TOKEN.fullmatch(term.word.decode()) for term in test.terms())
    if not test.accepts(Payload(content)):
        return False
    words = words_of(content).split()
    for term in test.terms():
        if term.is_prefix:
            assert any(word.startswith(term.word) for word in words)
        else:
            assert term.word in words
    assert prefilter_of(HasText(test))(block_of(content), [0])
    return True


def block_of(payload: bytes, headers: Mapping[str, str] | None = None) -> BlockBytes:
    block = Block(0, [b"id"], [encode_headers(headers or {})], [payload], [Arrival(2, 1, 1, b"shop")], b"")
    return BlockBytes(block.encode())


def check_prefilter(payload: bytes, headers: Mapping[str, str]) -> None:
    """Assert that the prefilter passes a record for each of its fields, values and whitespace-separated words."""
    block = block_of(payload, headers)
    [event] = map(Event, block.records([0], commit_size=1))
    values = [HasValue(name, Equals(value)) for name, values in event.fields.items() for value in values]
    parts = {part for reading in event.payload.readings() for part in reading.decode(errors="ignore").split()}
    parents = {name.rsplit(".", depth)[0] for name in event.fields for depth in range(3)}
    conditions: list[Condition] = [
        *values,
        *map(HasField, parents),
        *(HasText(Contains(("", part, ""))) for part in parts),
    ]
    for condition in conditions:
        if condition.matches(event):
            assert prefilter_of(condition)(block, [0]), (payload, condition)
