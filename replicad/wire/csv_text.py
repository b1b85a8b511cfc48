"""Records and tables as CSV (RFC 4180) that is safe to open in a spreadsheet, for ``replicad-cli`` and the gateway.

Anybody who can cause an event chooses a part of its text. A spreadsheet must not take that for a formula
(https://owasp.org/www-community/attacks/CSV_Injection). So CSV is not exact; JSON is.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from replicad.wire.json_text import time_text
from replicad.wire.visible import printable

if TYPE_CHECKING:  # it imports protobuf, which takes long; offline commands do not need it
    from replicad.wire.records import Record

_BYTE_ORDER_MARK = "\ufeff"  # without it, Excel does not read UTF-8
CSV_HEAD = f"{_BYTE_ORDER_MARK}offset,time,id,author,headers,payload\r\n"
CELL_CHARS = 32_000  # Excel continues a cell of more than 32,767 in the next row
CUT = " (cut)"

#: The start of a cell that begins like a formula.
#: In many locales a semicolon begins a cell. Some programs also accept the full-width signs.
_FORMULA = re.compile('(^|;)(?=[ "]*[-=+@\uff0d\uff1d\uff0b\uff20])')
_NUMBER = re.compile(r"[-+](?:[0-9]+(?:\.[0-9]+)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")


def record_csv(record: Record) -> str:
    """Return a record as one line with the columns of CSV_HEAD."""
    headers = ", ".join(f"{key}={value}" for key, value in record.headers.items())
    is_secret = record.encrypted and not record.decrypted
    # A character has up to 4 bytes. One more than fits is enough for _cell() to mark the cut.
    beginning = record.payload[: 4 * (CELL_CHARS + 1)]
    payload = "(encrypted)" if is_secret else beginning.decode(errors="backslashreplace")
    cells = ",".join(map(_cell, (record.id, record.author, headers, payload)))
    return f"{record.offset},{time_text(record.time_ms)},{cells}\r\n"


def csv_head(titles: Iterable[str]) -> str:
    """Return the first line of a table with other columns."""
    return _BYTE_ORDER_MARK + csv_line(titles)


def csv_line(values: Iterable[str | int | None]) -> str:
    """Return a line of such a table. As in PostgreSQL, None is an empty cell, and an empty text has its quotes."""
    cells = []
    for value in values:
        if isinstance(value, str):
            cells.append(_cell(value))
        else:
            cells.append("" if value is None else str(value))
    line = ",".join(cells) or '""'  # readers skip an empty line
    return f"{line}\r\n"


def fields_csv(cells: Iterable[Sequence[str]]) -> str:
    """Return a line with a cell for each field, which has all its values."""
    return csv_line(", ".join(values) if values else None for values in cells)


def _cell(text: str) -> str:
    """Return a quoted cell of limited length, with hidden characters escaped, and an apostrophe before a formula."""
    text = printable(text[: CELL_CHARS + 1])
    if len(text) > CELL_CHARS or not _NUMBER.fullmatch(text):
        text = _FORMULA.sub(r"\1'", text)
    encoded = text.encode("utf-16-le")  # Excel counts units of UTF-16, of 2 bytes each
    if len(encoded) > 2 * CELL_CHARS:
        text = encoded[: 2 * CELL_CHARS].decode("utf-16-le", errors="ignore") + CUT
    return '"' + text.replace('"', '""') + '"'
