"""Format tables as spreadsheet-safe CSV (RFC 4180) for ``replicad-cli`` and the gateway.

Events can contain attacker-controlled text, so cells are escaped to prevent a spreadsheet from interpreting them as
formulas (https://owasp.org/www-community/attacks/CSV_Injection). This makes CSV output lossy; use JSON for exact
values.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from decimal import Decimal

_BYTE_ORDER_MARK = "\ufeff"  # Excel needs this to detect UTF-8
CELL_CHARS = 32_000  # Excel spills cells longer than 32,767 characters into the next row
CUT = " (cut)"

#: Control characters, line separators, surrogates and Unicode's Bidi_Control characters. Other spaces and joiners are
#: part of ordinary writing.
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
#: Matches the start of a cell that looks like a formula. Many locales use a semicolon as the cell separator, and some
#: programs trim spaces and zero-width characters, or accept full-width operators.
_FORMULA = re.compile(r'(^|;)(?=[\s"\u200b-\u200d\u2060\ufeff]*[-=+@\uff0d\uff1d\uff0b\uff20])')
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


def csv_cell(text: str) -> str:
    """Quote and truncate a cell, escape control characters, and prefix formulas with an apostrophe."""
    text = _CONTROL.sub(lambda match: ascii(match[0])[1:-1], text[: CELL_CHARS + 1])  # [1:-1] strips the quotes
    if len(text) > CELL_CHARS or not _NUMBER.fullmatch(text):
        text = _FORMULA.sub(r"\1'", text)
    encoded = text.encode("utf-16-le")  # Excel counts UTF-16 code units, which are 2 bytes each
    if len(encoded) > 2 * CELL_CHARS:
        text = encoded[: 2 * CELL_CHARS].decode("utf-16-le", errors="ignore") + CUT
    return '"' + text.replace('"', '""') + '"'
