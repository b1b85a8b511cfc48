"""Check what the search index and the prefilter assume of a test of a payload's text."""

from __future__ import annotations

import re

from replicad.query.text import Payload, TextTest
from replicad.query.words import is_plain, words_of

_TOKEN = re.compile(r"(?:[a-z0-9]|[^\x00-\x7f§])+")  # of FTS5's tokenizer "ascii"; the index's own terms have "§"


def checked_accepts(test: TextTest, content: bytes) -> bool:
    """Return whether the test accepts the payload. If so, its terms and needles must not rule the payload out."""
    assert all(_TOKEN.fullmatch(term.word.decode()) for term in test.terms())
    if not test.accepts(Payload(content)):
        return False
    words = words_of(content).split()
    for term in test.terms():
        assert any(word.startswith(term.word) for word in words) if term.is_prefix else term.word in words
    if is_plain(content):
        assert all(needle in content.lower() for needle in test.needles())
    return True
