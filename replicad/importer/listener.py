"""How an import tells its user what happens."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path

from replicad.text.human import escape_payload

LISTED_PATHS = 3  # in a message
QUOTED_CHARS = 60


def name_text(path: Path | str) -> str:
    """Return a path as printable text."""
    return escape_payload(os.fsencode(path))


def some_names(paths: Sequence[Path | str]) -> str:
    """Return the first few paths as printable text."""
    names = ", ".join(map(name_text, paths[:LISTED_PATHS]))
    return f"{names} and {len(paths) - LISTED_PATHS:,} more" if len(paths) > LISTED_PATHS else names


def number_of(count: int, singular: str, plural: str) -> str:
    """Return a count with its noun."""
    return f"{count:,} {singular if count == 1 else plural}"


def quoted(value: str | bytes) -> str:
    """Return the start of a value from a file, for a message."""
    text = value if isinstance(value, str) else value[: 4 * QUOTED_CHARS].decode(errors="backslashreplace")
    return f"'{text[:QUOTED_CHARS]}...'" if len(text) > QUOTED_CHARS else f"'{text}'"


class Listener(ABC):
    """Receives the notes of one run.

    Attributes:
        skipped: The key of each file that could not be imported, by its name.
        deleted: The keys of the objects that no longer exist.
    """

    def __init__(self) -> None:
        self.skipped: dict[str, str] = {}
        self.deleted: list[str] = []

    @abstractmethod
    def note(self, text: str, *, path: Path | str = "") -> None:
        """Show a remark, which may contain any characters. ``path`` is the file that it is about."""

    def skip(self, path: Path | str, reason: str, *, key: str) -> None:
        self.skipped[str(path)] = key
        self.note(f"skipping {name_text(path)}: {reason}", path=path)

    def left_out(self, paths: Sequence[Path | str], reason: str) -> None:
        """Mention paths that are not imported, although nothing is wrong with them."""
        if paths:
            self.note(f"leaving out {some_names(paths)}: {reason}")
