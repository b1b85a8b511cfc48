"""Detect and escape invisible characters, which could otherwise be used to spoof a name."""

from __future__ import annotations

import re
import unicodedata

#: Characters that Python considers printable but that render as nothing: letters and marks with the Unicode property
#: Default_Ignorable_Code_Point (https://www.unicode.org/reports/tr44/), and the Braille blank.
_BLANK = re.compile("[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u2800\u3164\ufe00-\ufe0f\uffa0\U000e0100-\U000e01ef]")
_JOINERS = "\u200c\u200d"
_EMOJI_SELECTOR = "\ufe0f"
_FIRST_JOINING = "\u0600"  # start of the Arabic block; earlier scripts, such as Latin and Cyrillic, need no joiners


def is_visible(text: str) -> bool:
    """Return whether the text contains only visible characters and plain spaces."""
    return text.isprintable() and (text.isascii() or not _BLANK.search(text))


def printable(text: str) -> str:
    """Replace invisible and terminal control characters with Python escape sequences."""
    if is_visible(text):
        return text
    return "".join(char if is_visible(char) else ascii(char)[1:-1] for char in text)  # [1:-1] strips the quotes


def shapes_neighbours(text: str, index: int) -> bool:
    """Return whether the invisible character at ``index`` may be needed to render a script or emoji."""
    if index == 0 or text[index - 1] < _FIRST_JOINING:
        return False
    if text[index] == _EMOJI_SELECTOR:
        return unicodedata.category(text[index - 1]).startswith("S")  # a symbol
    following = text[index + 1 : index + 2]
    return text[index] in _JOINERS and following >= _FIRST_JOINING
