"""The words of a payload, for the filter ``text`` and for the search index.

The words are kept as one string with spaces around each, so that a search for a word is one for a substring.

A word is a run of letters and digits, with their combining marks, in Unicode's NFC. Everything else separates words,
also bytes that are not UTF-8. ASCII case does not matter. If this changes, raise FORMAT in services/search/index.py.
"""

from __future__ import annotations

import json
import re
import unicodedata
from functools import cache, lru_cache
from itertools import groupby
from typing import NamedTuple

ESCAPE_LEVELS = 2  # a journal entry is JSON, and its message may be JSON too
PIECE_CHARS = 64 << 10  # that are handled at a time: a regular expression does not let other threads run
MAX_MARKS = 16  # in a row; more are a separator, because their normalization takes quadratic time

# A table for bytes.translate: ASCII letters become lower case, and ASCII separators spaces. Other bytes stay.
_ASCII = bytes(ord(chr(n).lower()) if chr(n).isalnum() else ord(" ") for n in range(128)) + bytes(range(128, 256))
_CONTROL_ESCAPE = re.compile(rb"\\[bfnrt]")
_UNICODE_ESCAPES = re.compile(rb"(?:\\u[0-9A-Fa-f]{4}){1,256}")
_COLOR = re.compile(rb"\x1b\[[0-9;]{0,64}[mK]")
_MARK_CODES = range(0x300, 0x20000)  # the code points among which combining marks are looked for
_VARIATION_SELECTORS = range(0xFE00, 0xFE10)


def words_of(payload: bytes) -> bytes:
    r"""Return the words in lower case, with spaces before, between and after them.

    If the payload has escapes of JSON or of a terminal's colors, a line follows with the words after decoding them:
    ``a\nb`` has the word b.
    """
    lines = [_separate_words(payload)]
    while len(lines) <= ESCAPE_LEVELS:
        decoded = _decode_escapes(payload)
        if decoded == payload:
            break
        payload = decoded
        lines.append(_separate_words(payload))
    return b" %b " % b" \n ".join(lines)


def is_plain(payload: bytes) -> bool:
    """Return whether :func:`words_of` has nothing to decode or normalize, so that each word is in ``payload.lower()``.

    Joined payloads are plain exactly if each of them is.
    """
    return payload.isascii() and b"\\" not in payload and b"\x1b" not in payload


def words_in(text: str) -> list[bytes]:
    """Return the words of a text that somebody searches for."""
    return _separate_words(text.encode(errors="replace")).split()


def has_texts(payload: bytes, texts: tuple[str, ...]) -> bool:
    """Return whether the payload has the words of each text, one after the other."""
    words = words_of(payload)
    first_words, phrases = _substrings_for(texts)
    if not all(word in words for word in first_words):
        return False
    if phrases:
        # Reduce each run of spaces to one. A regular expression that allows such runs would backtrack.
        while b"  " in words:
            words = words.replace(b"  ", b" ")
    return all(phrase in words for phrase in phrases)


class _Sought(NamedTuple):
    """The substrings to look for in the result of :func:`words_of`. Each begins and ends with a space."""

    first_words: list[bytes]  # of all texts; they rule out most payloads cheaply
    phrases: list[bytes]  # the texts that have more than one word


@lru_cache(maxsize=256)  # a search asks again for each record
def _substrings_for(texts: tuple[str, ...]) -> _Sought:
    sought = _Sought(first_words=[], phrases=[])
    for text in texts:
        words = words_in(text)
        sought.first_words.append(b" %b " % words[0])
        if len(words) > 1:
            sought.phrases.append(b" %b " % b" ".join(words))
    return sought


def _combining_marks() -> str:
    """Return all combining marks as ranges for a character class. Python's ``re`` has no class for them."""

    def is_mark(code: int) -> bool:
        return unicodedata.category(chr(code))[0] == "M" and code not in _VARIATION_SELECTORS

    ranges = []
    for are_marks, run in groupby(_MARK_CODES, is_mark):
        if are_marks:
            codes = list(run)
            ranges.append(f"{chr(codes[0])}-{chr(codes[-1])}")
    return "".join(ranges)


@cache
def _separators() -> re.Pattern[str]:
    """Return the pattern of separators beyond ASCII. Marks count only after a letter; variation selectors never do."""
    marks = _combining_marks()
    at_non_ascii_non_letter = r"(?=[^\w\x00-\x7f])"
    symbols_with_marks = rf"[^\w{marks}]+[{marks}]*"
    marks_without_letter = rf"(?<![^\W_])(?<![{marks}])[{marks}]+"
    too_many_marks = rf"[{marks}]{{{MAX_MARKS},}}"
    return re.compile(f"{at_non_ascii_non_letter}(?:{symbols_with_marks}|{marks_without_letter}|{too_many_marks})")


def _separate_words(content: bytes) -> bytes:
    """Return the content with spaces in place of all separators, normalized, and with ASCII in lower case."""
    if not content.isascii():
        text = content.decode(errors="replace")
        separators = _separators()
        pieces = (separators.sub(" ", text[at : at + PIECE_CHARS]) for at in range(0, len(text), PIECE_CHARS))
        content = "".join(unicodedata.normalize("NFC", piece) for piece in pieces).encode()
    return content.translate(_ASCII)


def _decode_escapes(payload: bytes) -> bytes:
    """Decode those escapes that change words. The payload need not be JSON: it may be a part of a large entry.

    :func:`is_plain` must know each byte that begins an escape.
    """
    if b"\\" in payload:
        # A zero byte stands for an escaped backslash meanwhile, so that it does not begin another escape.
        marked = _CONTROL_ESCAPE.sub(b" ", payload.replace(b"\\\\", b"\0"))
        payload = _UNICODE_ESCAPES.sub(_decode_unicode_escapes, marked).replace(b"\0", b"\\")
    return _COLOR.sub(b" ", payload) if b"\x1b" in payload else payload


def _decode_unicode_escapes(escapes: re.Match[bytes]) -> bytes:
    """Decode a run of JSON's Unicode escapes to UTF-8. Two in a row may be one character."""
    text: str = json.loads(b'"%b"' % escapes[0])
    return text.encode(errors="replace")
