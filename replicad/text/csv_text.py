"""Format tables as spreadsheet-safe CSV (RFC 4180) for ``replicad-cli`` and the gateway.

Events can contain attacker-controlled text, so cells are escaped to prevent a spreadsheet from interpreting them as
formulas (https://owasp.org/www-community/attacks/CSV_Injection). This makes CSV output lossy; use JSON for exact
values.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Sequence
from decimal import Decimal

from replicad.text.visible import is_visible, printable, shapes_neighbours

_BYTE_ORDER_MARK = "\ufeff"  # Excel needs this to detect UTF-8
CELL_CHARS = 32_000  # Excel spills cells longer than 32,767 characters into the next row
CUT = " (cut)"

#: An ideograph and the selector of its glyph, as in many Japanese names.
_IDEOGRAPH_VARIANT = re.compile("[\u3400-\u9fff\uf900-\ufaff\U00020000-\U0003ffff][\U000e0100-\U000e01ef]")
#: Matches the start of a cell that looks like a formula. Many locales use a semicolon as the cell separator, and some
#: programs trim spaces or accept full-width operators.
_FORMULA = re.compile(r'(^|;)(?=[\s"]*[-=+@\uff0d\uff1d\uff0b\uff20])')
_NUMBER = re.compile(r"[-+](?:[0-9]+(?:\.[0-9]+)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")


def csv_head(titles: Iterable[str]) -> str:
    """Format the header line of a table with custom columns."""
    return _BYTE_ORDER_MARK + csv_line(titles)


def csv_line(values: Iterable[str | int | Decimal | None]) -> str:
    """Format a table row. As in PostgreSQL, None becomes an empty cell and an empty string is quoted."""
    cells = []
    for value in values:
        if isinstance(value, str):
            cells.append(csv_cell(value))
        elif isinstance(value, Decimal):
            cells.append(f"{value:f}")
        else:
            cells.append("" if value is None else str(value))
    line = ",".join(cells) or '""'  # CSV parsers skip empty lines
    return f"{line}\r\n"


def fields_csv(cells: Iterable[Sequence[str]]) -> str:
    """Format a row with one cell per field, joining multiple values with commas."""
    return csv_line(", ".join(values) if values else None for values in cells)


def _is_writing(text: str, index: int) -> bool:
    """Return whether the character at ``index`` is part of ordinary writing, even if it has no glyph."""
    is_space = unicodedata.category(text[index]) == "Zs"
    return is_space or shapes_neighbours(text, index) or bool(index and _IDEOGRAPH_VARIANT.match(text, index - 1))


def csv_cell(text: str) -> str:
    """Quote and truncate a cell, escape invisible characters, and prefix formulas with an apostrophe."""
    text = text[: CELL_CHARS + 1]
    if not is_visible(text):
        text = "".join(char if _is_writing(text, index) else printable(char) for index, char in enumerate(text))
    if len(text) > CELL_CHARS or not _NUMBER.fullmatch(text):
        text = _FORMULA.sub(r"\1'", text)
    encoded = text.encode("utf-16-le")  # Excel counts UTF-16 code units, which are 2 bytes each
    if len(encoded) > 2 * CELL_CHARS:
        text = encoded[: 2 * CELL_CHARS].decode("utf-16-le", errors="ignore") + CUT
    return '"' + text.replace('"', '""') + '"'
