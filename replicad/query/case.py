"""Case-insensitive comparison of field values.

This is Unicode simple case folding, which maps each character to exactly one character, except that non-ASCII letters
never fold to ASCII. Otherwise, a name spelled with the Kelvin sign could pass for one that an alert excludes.
"""

from __future__ import annotations

from collections import defaultdict
from functools import cache

_CASED_CODES = range(0x1F000)  # no letter above this range has case


def fold_case(text: str) -> str:
    """Return a form that is equal for all strings that differ only in case."""
    return text.lower() if text.isascii() else text.translate(_folds())


def case_variants(character: str) -> list[str]:
    """Return all characters that equal this one when case is ignored, including itself."""
    if character.isascii():
        return sorted({character.lower(), character.upper()})
    folded = fold_case(character)
    return [folded, *_unfolds().get(folded, ())]


def has_case(text: str) -> bool:
    """Return whether ignoring case would make the text equal to any other string."""
    return any(len(case_variants(character)) > 1 for character in text)


@cache
def _folds() -> dict[int, str]:
    folds = {}
    for character in map(chr, _CASED_CODES):
        folded = character.casefold()
        if len(folded) > 1:
            folded = character.lower()
        if folded != character and len(folded) == 1 and folded.isascii() == character.isascii():
            folds[ord(character)] = folded
    return folds


@cache
def _unfolds() -> dict[str, list[str]]:
    unfolds = defaultdict(list)
    for code, folded in _folds().items():
        unfolds[folded].append(chr(code))
    return unfolds
