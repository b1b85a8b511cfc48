"""Check the metadata of a Parquet file that pyarrow ignores, and other engines use.

With such fields, a file can show pyarrow the true rows, and DuckDB others. This matters only for a file whose SHA-256
is not in the log. Sources: parquet.thrift of parquet-format 2.12, and Thrift's compact protocol.
"""

from __future__ import annotations

import os
from collections import Counter
from typing import Any, BinaryIO

from replicad.errors import VerificationError
from replicad.log.parsing import varint_at

Struct = dict[int, Any]  # values by the ids of their fields

MAGIC = b"PAR1"
FOOTER_BYTES, HEADER_BYTES = 1 << 20, 16 << 10  # the most of a file's footer, and of a page's header

_BOOL, _FALSE, _I8, _I16, _I32, _I64, _, _BINARY, _LIST, _, _, _STRUCT = range(1, 13)
_BITS = {_I16: 16, _I32: 32, _I64: 64}
_DATA_PAGE, _DICTIONARY_PAGE = 0, 2
_NEVER = 0
_FOREIGN = "a field that replicad does not write"

# The types of the fields that our writer sets. A lower id is refused; a higher one is of a later format.
_STATISTICS: Struct = {1: _BINARY, 2: _BINARY, 3: _I64, 5: _BINARY, 6: _BINARY, 7: _BOOL, 8: _BOOL}
_COLUMN: Struct = {
    1: _I32,
    2: [_I32],
    3: [_BINARY],
    4: _I32,
    5: _I64,
    6: _I64,
    7: _I64,
    9: _I64,
    11: _I64,
    12: _STATISTICS,
}
_COLUMN |= {13: [{1: _I32, 2: _I32, 3: _I32}], 16: {1: _I64, 2: [_I64], 3: [_I64]}, 17: _NEVER}
_GROUP: Struct = {1: [{2: _I64, 3: _COLUMN, 9: _NEVER}], 2: _I64, 3: _I64, 5: _I64, 6: _I64, 7: _I16}
_FILE: Struct = {1: _I32, 2: None, 3: _I64, 4: [_GROUP], 5: [{1: _BINARY, 2: _BINARY}], 6: _BINARY, 7: None, 9: _NEVER}
_PAGE: Struct = {1: _I32, 2: _I32, 3: _I32, 4: _I32, 5: {1: _I32, 2: _I32, 3: _I32, 4: _I32, 5: _STATISTICS}, 8: _NEVER}
_PAGE |= {7: {1: _I32, 2: _I32, 3: _BOOL}}


def check_structure(file: BinaryIO, model: BinaryIO) -> None:
    """Raise VerificationError unless the file is laid out as our writer does it.

    ``model`` is another file of that writer, with at least one row.
    """
    try:
        (footer, footer_at), (ours, _), at = _footer(file), _footer(model), len(MAGIC)
        _require((footer[2], footer[7], len(footer[5])) == (ours[2], ours[7], 1), "schema")
        _require(footer[6].startswith(b"parquet-cpp-arrow "), "writer")
        for group in footer[4]:
            _require(group.get(5, at) == at, "position of a row group")
            start = at
            for chunk, own in zip(group[1], ours[4][0][1], strict=True):
                _require(all(chunk[3][key] == own[3][key] for key in (1, 3, 4)), "type of a column")
                _require(chunk[2] == own[2], "position of a column")
                at = _check_column(file, chunk[3], at, group[3])
            _require(group.get(6, at - start) == at - start, "size of a row group")
        _require(at == footer_at, "end of the pages")
    except (LookupError, ValueError, RecursionError) as exc:
        what = exc if isinstance(exc, ValueError) else "metadata"
        raise VerificationError("structure", f"it was changed ({what}), so an engine can read other rows") from exc


def _footer(file: BinaryIO) -> tuple[Struct, int]:
    """Return the file's metadata, and its position."""
    end = file.seek(-8, os.SEEK_END)
    length = int.from_bytes(file.read(4), "little")
    _require(file.read() == MAGIC and length <= min(end, FOOTER_BYTES), "footer")
    file.seek(end - length)
    footer, used = _value(file.read(length), 0, _STRUCT, _FILE)
    _require(used == length, "footer")
    return footer, end - length


def _check_column(file: BinaryIO, column: Struct, start: int, rows: int) -> int:
    """Check that the pages of a column chunk follow each other from ``start`` on. Return their end."""
    at, first_data, values, plain_bytes, encodings = start, 0, 0, 0, Counter[tuple[int, int]]()
    while at < start + column[7]:
        file.seek(at)
        page, header_bytes = _value(file.read(HEADER_BYTES), 0, _STRUCT, _PAGE)
        is_dictionary = at == start and 11 in column
        _require(page[1] == (_DICTIONARY_PAGE if is_dictionary else _DATA_PAGE) and page[3] >= 0, "kind of a page")
        header = page[7 if is_dictionary else 5]
        _require(not (is_dictionary and header.get(3)), "order of a dictionary")
        encodings[page[1], header[2]] += 1
        if not is_dictionary:
            first_data, values = first_data or at, values + header[1]
        at, plain_bytes = at + header_bytes + page[3], plain_bytes + header_bytes + page[2]
    _require(column[6] == plain_bytes, "size of a column")
    _require((column.get(11, start), column[9], at) == (start, first_data, start + column[7]), "position of a column")
    _require(values == column[5] and (values == rows or len(column[3]) > 1), "number of values")
    claimed = sorted(((each[1], each[2]), each[3]) for each in column[13])
    _require(claimed == sorted(encodings.items()), "encodings")
    _require({encoding for _, encoding in encodings} <= set(column[2]), "encodings")
    statistics = column.get(12, {})
    _require(
        all(statistics[old] == statistics[new] for old, new in ((1, 5), (2, 6)) if old in statistics), "statistics"
    )
    return at


def _value(data: bytes, at: int, kind: int, wanted: Any) -> tuple[Any, int]:
    """Return the value at ``at``, and its end. ``wanted`` is its type; with None, a field also returns its kind."""
    wanted_kind = _STRUCT if isinstance(wanted, dict) else _LIST if isinstance(wanted, list) else wanted
    _require(wanted_kind in (None, kind), _FOREIGN)
    if kind == _I8:
        return data[at], at + 1
    if kind in _BITS:
        number, at = varint_at(data, at)
        _require(number < 1 << _BITS[kind], "a number")
        return (number >> 1) ^ -(number & 1), at
    if kind == _BINARY:
        length, at = varint_at(data, at)
        return data[at : at + length], at + length
    if kind == _LIST:
        (count, kind), at, items = divmod(data[at], 16), at + 1, []
        count, at = varint_at(data, at) if count == 15 else (count, at)
        for _ in range(count):
            item, at = _value(data, at, kind, wanted and wanted[0])
            items.append(item)
        return items, at
    _require(kind == _STRUCT, _FOREIGN)
    return _struct(data, at, wanted)


def _struct(data: bytes, at: int, wanted: dict[int, Any] | None) -> tuple[Struct, int]:
    fields, number = dict[int, Any](), 0
    while head := data[at]:
        (step, kind), at = divmod(head, 16), at + 1
        _require(step > 0, "order of fields")
        number += step
        own = None if wanted is None or number > max(wanted) else wanted.get(number, _NEVER)
        if kind in (_BOOL, _FALSE):
            _require(own in (None, _BOOL), _FOREIGN)
            value = kind == _BOOL
        else:
            value, at = _value(data, at, kind, own)
        fields[number] = (kind, value) if own is None else value
    return fields, at + 1


def _require(condition: bool, what: str) -> None:
    if not condition:
        raise ValueError(what)
