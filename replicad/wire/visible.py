"""Decide which characters a person can see. Unless the others are escaped, one name can pass for another."""

from __future__ import annotations

import re

#: Python calls these printable, but fonts draw nothing for them: the letters and marks with Unicode's property
#: Default_Ignorable_Code_Point (https://www.unicode.org/reports/tr44/), and the blank of Braille.
_BLANK = re.compile("[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u2800\u3164\ufe00-\ufe0f\uffa0\U000e0100-\U000e01ef]")


def is_visible(text: str) -> bool:
    """Return whether each character is visible, or a plain space."""
    return text.isprintable() and (text.isascii() or not _BLANK.search(text))


def printable(text: str) -> str:
    """Return the text with Python's escapes for what is invisible or could control a terminal."""
    if is_visible(text):
        return text
    return "".join(char if is_visible(char) else ascii(char)[1:-1] for char in text)  # [1:-1]: no quotes
