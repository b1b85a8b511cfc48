"""The words of a payload, for the filter ``text`` and for the search index.

A word is a run of letters and digits, with their combining marks, in Unicode's NFC. Everything else separates words,
also bytes that are not UTF-8. ASCII case does not matter. If this changes, raise FORMAT in services/search/index.py.
"""

from __future__ import annotations

import json
import re
import unicodedata
from functools import cache, lru_cache
from itertools import groupby

ESCAPE_LEVELS = 2  # a journal entry is JSON, and its message may be JSON too
PIECE_CHARS = 64 << 10  # that are handled at a time: a regular expression does not let other threads run
MAX_MARKS = 16  # in a row; more are a separator, because their normalization takes quadratic time

_ASCII = bytes(ord(chr(n).lower()) if chr(n).isalnum() else ord(" ") for n in range(128)) + bytes(range(128, 256))
_CONTROL_ESCAPE = re.compile(rb"\\[bfnrt]")
_UNICODE_ESCAPES = re.compile(rb"(?:\\u[0-9A-Fa-f]{4}){1,256}")
_COLOR = re.compile(rb"\x1b\[[0-9;]{0,64}[mK]")


def words_of(payload: bytes) -> bytes:
    r"""Return the words in lower case, with spaces before, between and after them.

    If the payload has escapes of JSON or of a terminal's colors, a line follows with the words after decoding them:
    ``a\nb`` has the word b.
    """
    lines = [_separated(payload)]
    while len(lines) <= ESCAPE_LEVELS and payload != (payload := _unescaped(payload)):
        lines.append(_separated(payload))
    return b" %b " % b" \n ".join(lines)


def words_in(text: str) -> list[bytes]:
    """Return the words of a text that somebody searches for."""
    return _separated(text.encode(errors="replace")).split()


def has_texts(payload: bytes, texts: tuple[str, ...]) -> bool:
    """Return whether the payload has the words of each text, one after the other."""
    words, (firsts, phrases) = words_of(payload), _wanted(texts)
    if not all(each in words for each in firsts):
        return False
    while phrases and len(words) != len(words := words.replace(b"  ", b" ")):  # a regular expression would backtrack
        pass
    return all(each in words for each in phrases)


@lru_cache(maxsize=256)
def _wanted(texts: tuple[str, ...]) -> tuple[list[bytes], list[bytes]]:
    """Return the first word of each text, and the texts that have more, all between spaces."""
    found = [words_in(text) for text in texts]
    return [b" %b " % each[0] for each in found], [b" %b " % b" ".join(each) for each in found if len(each) > 1]


@cache
def _separators() -> re.Pattern[str]:
    """Return the pattern of separators beyond ASCII. Marks count only after a letter; variation selectors never do."""
    codes = [n for n in range(0x300, 0x20000) if unicodedata.category(chr(n))[0] == "M" and not 0xFE00 <= n <= 0xFE0F]
    runs = ([chr(n) for _, n in run] for _, run in groupby(enumerate(codes), lambda pair: pair[1] - pair[0]))
    marks = "".join(f"{run[0]}-{run[-1]}" for run in runs)
    others, loose_marks = rf"[^\w{marks}]+[{marks}]*", rf"(?<![^\W_])(?<![{marks}])[{marks}]+"
    return re.compile(rf"(?=[^\w\x00-\x7f])(?:{others}|{loose_marks}|[{marks}]{{{MAX_MARKS},}})")


def _separated(content: bytes) -> bytes:
    if not content.isascii():
        text, separators = content.decode(errors="replace"), _separators()
        pieces = (separators.sub(" ", text[at : at + PIECE_CHARS]) for at in range(0, len(text), PIECE_CHARS))
        content = "".join(unicodedata.normalize("NFC", piece) for piece in pieces).encode()
    return content.translate(_ASCII)


def _unescaped(payload: bytes) -> bytes:
    """Decode those escapes that change words. The payload need not be JSON: it may be a part of a large entry."""
    if b"\\" in payload:
        marked = _CONTROL_ESCAPE.sub(b" ", payload.replace(b"\\\\", b"\0"))
        payload = _UNICODE_ESCAPES.sub(_characters, marked).replace(b"\0", b"\\")
    return _COLOR.sub(b" ", payload) if b"\x1b" in payload else payload


def _characters(escapes: re.Match[bytes]) -> bytes:
    text: str = json.loads(b'"%b"' % escapes[0])
    return text.encode(errors="replace")
