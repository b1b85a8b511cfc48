"""Table layout and cell formatting.

Field names and values are untrusted. They are escaped so that they cannot inject terminal control sequences or be
mistaken for other values.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Callable, Sequence
from itertools import zip_longest

from replicad.text.human import escape_text

NONE_IN_PIPE = "-"
NONE_ON_TERMINAL = "(none)"
MAX_COLUMN_WIDTH = 64  # wider cells overflow instead of widening the whole column
SHORT_CHARS = 240  # same as previews in the web UI


def value_in_pipe(value: str | None) -> str:
    """Escape a value for tab-separated output so that ``printf %b`` can decode it. None means a missing field."""
    if value is None:
        return NONE_IN_PIPE
    return r"\x2d" if value == NONE_IN_PIPE else escape_text(value)


def value_on_terminal(value: str | None) -> str:
    """Format a value for display on a terminal.

    The value is quoted if it could be misread, for example because it has leading spaces or looks like the placeholder
    for a missing field.
    """
    if value is None:
        return NONE_ON_TERMINAL
    text = escape_text(value)
    visible = "".join(filter(width_of, text))
    is_clear = all(visible.split(" ")) and not visible.startswith(('"', NONE_ON_TERMINAL))
    return text if is_clear else '"' + text.replace('"', r"\"") + '"'


def shortened(text: str) -> str:
    """Truncate a long string and append its original length."""
    return text if len(text) <= SHORT_CHARS else f"{text[:SHORT_CHARS]}... ({len(text):,} characters)"


def width_of(text: str) -> int:
    """Return the display width of printable text in terminal columns (https://www.unicode.org/reports/tr11/)."""
    if text.isascii():
        return len(text)
    spacing = [character for character in text if unicodedata.category(character) not in ("Mn", "Me", "Cf")]
    return sum(2 if unicodedata.east_asian_width(character) in ("W", "F") else 1 for character in spacing)


def _unstyled(_cell: str, padded: str) -> str:
    return padded


class Columns:
    """Aligns table rows, which may arrive in batches. Columns widen as needed but never shrink.

    Args:
        number_column: Index of the column to right-align, if any.
        max_width: Cells wider than this overflow instead of widening their column. None disables the limit.
        style: Called with each cell and its padded form; returns the text to print.
    """

    def __init__(
        self,
        *,
        number_column: int | None = None,
        max_width: int | None = MAX_COLUMN_WIDTH,
        style: Callable[[str, str], str] = _unstyled,
    ) -> None:
        self._number_column = number_column
        self._max_width = max_width
        self._style = style
        self._widths: dict[int, int] = {}

    def lines(self, rows: Sequence[Sequence[str]]) -> list[str]:
        """Return one aligned line per row. Rows may omit trailing cells."""
        for column, cells in enumerate(zip_longest(*rows, fillvalue="")):
            widths = [width for width in map(width_of, cells) if self._max_width is None or width <= self._max_width]
            self._widths[column] = max([self._widths.get(column, 0), *widths])
        return ["  ".join(self._render(cell, column) for column, cell in enumerate(row)).rstrip() for row in rows]

    def _render(self, cell: str, column: int) -> str:
        padding = " " * (self._widths[column] - width_of(cell))
        return self._style(cell, padding + cell if column == self._number_column else cell + padding)


def columns_text(rows: Sequence[Sequence[str]], style: Callable[[str, str], str] = _unstyled) -> str:
    """Format a complete, left-aligned table. Empty cells are shown as dashes so that scripts can count fields."""
    cells = [[cell or NONE_IN_PIPE for cell in row] for row in rows]
    return "".join(f"{line}\n" for line in Columns(max_width=None, style=style).lines(cells))
