"""Check the assumptions that the search index and prefilter make about full-text conditions."""

from __future__ import annotations

import re

from replicad.query.text import Payload, TextTest
from replicad.query.words import is_plain, spaced_words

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
    if is_plain(content):
        assert all(needle in content.lower() for needle in test.needles())
    return True
