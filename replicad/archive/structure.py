"""Validate the Parquet metadata that pyarrow ignores but other query engines use.

A crafted file could use these fields to show authentic rows to pyarrow and different rows to DuckDB. This matters only
for files whose SHA-256 is not recorded in the log.

A file consists of MAGIC, the row groups, the footer, the footer length and MAGIC again. Each row group contains one
column chunk per column, made up of an optional dictionary page followed by data pages. The footer duplicates this
layout information, and engines differ in which copy they trust. The pages must therefore be contiguous, leaving no room
for hidden rows, and every position, size and count in the footer must match them.

Field names follow parquet.thrift in parquet-format 2.12.
"""

from __future__ import annotations

import os
from collections import Counter
from dataclasses import dataclass, field
from typing import BinaryIO

from replicad.archive.thrift import ANY, BINARY, BOOL, FORBIDDEN, I16, I32, I64, Struct, StructSchema, ThriftDecoder
from replicad.errors import VerificationError

MAGIC = b"PAR1"
FOOTER_BYTES = 1 << 20  # maximum footer size
HEADER_BYTES = 16 << 10  # maximum page header size

_LENGTH_BYTES = 4  # size of the footer length field
_DATA_PAGE = 0
_DICTIONARY_PAGE = 2

# Schemas (see thrift.py) for the fields that our writer sets. Marking a struct's last known field as FORBIDDEN also
# rejects all unlisted fields before it.
_STATISTICS: StructSchema = {
    1: ("max", BINARY),
    2: ("min", BINARY),
    3: ("null_count", I64),
    5: ("max_value", BINARY),
    6: ("min_value", BINARY),
    7: ("is_max_value_exact", BOOL),
    8: ("is_min_value_exact", BOOL),
}
_ENCODING_STATS: StructSchema = {1: ("page_type", I32), 2: ("encoding", I32), 3: ("count", I32)}
_SIZE_STATISTICS: StructSchema = {
    1: ("unencoded_byte_array_data_bytes", I64),
    2: ("repetition_level_histogram", [I64]),
    3: ("definition_level_histogram", [I64]),
}
_COLUMN: StructSchema = {
    1: ("type", I32),
    2: ("encodings", [I32]),
    3: ("path_in_schema", [BINARY]),
    4: ("codec", I32),
    5: ("num_values", I64),
    6: ("total_uncompressed_size", I64),
    7: ("total_compressed_size", I64),
    9: ("data_page_offset", I64),
    11: ("dictionary_page_offset", I64),
    12: ("statistics", _STATISTICS),
    13: ("encoding_stats", [_ENCODING_STATS]),
    16: ("size_statistics", _SIZE_STATISTICS),
    17: ("geospatial_statistics", FORBIDDEN),
}
_COLUMN_CHUNK: StructSchema = {
    2: ("file_offset", I64),
    3: ("meta_data", _COLUMN),
    9: ("encrypted_column_metadata", FORBIDDEN),
}
_ROW_GROUP: StructSchema = {
    1: ("columns", [_COLUMN_CHUNK]),
    2: ("total_byte_size", I64),
    3: ("num_rows", I64),
    5: ("file_offset", I64),
    6: ("total_compressed_size", I64),
    7: ("ordinal", I16),
}
_KEY_VALUE: StructSchema = {1: ("key", BINARY), 2: ("value", BINARY)}
_FILE: StructSchema = {
    1: ("version", I32),
    2: ("schema", ANY),
    3: ("num_rows", I64),
    4: ("row_groups", [_ROW_GROUP]),
    5: ("key_value_metadata", [_KEY_VALUE]),
    6: ("created_by", BINARY),
    7: ("column_orders", ANY),
    9: ("footer_signing_key_metadata", FORBIDDEN),
}
_DATA_HEADER: StructSchema = {
    1: ("num_values", I32),
    2: ("encoding", I32),
    3: ("definition_level_encoding", I32),
    4: ("repetition_level_encoding", I32),
    5: ("statistics", _STATISTICS),
}
_DICTIONARY_HEADER: StructSchema = {1: ("num_values", I32), 2: ("encoding", I32), 3: ("is_sorted", BOOL)}
_PAGE: StructSchema = {
    1: ("type", I32),
    2: ("uncompressed_page_size", I32),
    3: ("compressed_page_size", I32),
    4: ("crc", I32),
    5: ("data_page_header", _DATA_HEADER),
    7: ("dictionary_page_header", _DICTIONARY_HEADER),
    8: ("data_page_header_v2", FORBIDDEN),
}


@dataclass
class _PageTotals:
    """Totals computed from the page headers of one column chunk."""

    end: int  # the position after the last page
    first_data_at: int = 0  # the position of the first data page, or 0 if there is none
    values: int = 0
    uncompressed_bytes: int = 0
    encodings: Counter[tuple[int, int]] = field(default_factory=Counter)  # page counts by (type, encoding)


def check_structure(file: BinaryIO, reference_file: BinaryIO) -> None:
    """Raise VerificationError unless the file's layout matches what our writer produces.

    ``reference_file`` must come from the same writer and contain at least one row.
    """
    try:
        footer, footer_at = _read_footer(file)
        reference, _ = _read_footer(reference_file)
        _require(footer["schema"] == reference["schema"], "schema")
        _require(footer["column_orders"] == reference["column_orders"], "schema")
        _require(len(footer["key_value_metadata"]) == 1, "schema")
        _require(footer["created_by"].startswith(b"parquet-cpp-arrow "), "writer")
        position = len(MAGIC)
        for group in footer["row_groups"]:
            position = _check_row_group(file, group, reference["row_groups"][0], start=position)
        _require(position == footer_at, "end of the pages")
    except (LookupError, ValueError, RecursionError) as exc:
        what = exc if isinstance(exc, ValueError) else "metadata"
        raise VerificationError(
            "structure", f"file structure was changed ({what}), so queries may return different rows"
        ) from exc


def _read_footer(file: BinaryIO) -> tuple[Struct, int]:
    """Return the decoded footer and its position in the file."""
    end = file.seek(-(_LENGTH_BYTES + len(MAGIC)), os.SEEK_END)
    length = int.from_bytes(file.read(_LENGTH_BYTES), "little")
    _require(file.read() == MAGIC and length <= min(end, FOOTER_BYTES), "footer")
    start = end - length
    file.seek(start)
    decoder = ThriftDecoder(file.read(length))
    footer = decoder.struct(_FILE)
    _require(decoder.read_bytes == length, "footer")
    return footer, start


def _check_row_group(file: BinaryIO, group: Struct, reference: Struct, *, start: int) -> int:
    """Check that a row group's column chunks are contiguous from ``start``, and return their end position."""
    _require(group.get("file_offset", start) == start, "row group position")
    position = start
    for chunk, reference_chunk in zip(group["columns"], reference["columns"], strict=True):
        column = chunk["meta_data"]
        for name in ("type", "path_in_schema", "codec"):
            _require(column[name] == reference_chunk["meta_data"][name], "column type")
        # This field is deprecated, and our writer always sets it to the same value.
        _require(chunk["file_offset"] == reference_chunk["file_offset"], "column position")
        position = _check_column(file, column, start=position, rows=group["num_rows"])
    size_bytes = position - start
    _require(group.get("total_compressed_size", size_bytes) == size_bytes, "row group size")
    return position


def _check_column(file: BinaryIO, column: Struct, *, start: int, rows: int) -> int:
    """Check that the column chunk at ``start`` matches its footer metadata, and return the chunk's end position."""
    pages = _read_pages(file, column, start)
    _require(column["total_uncompressed_size"] == pages.uncompressed_bytes, "column size")
    _require(column.get("dictionary_page_offset", start) == start, "column position")
    _require(column["data_page_offset"] == pages.first_data_at, "column position")
    _require(start + column["total_compressed_size"] == pages.end, "column position")

    is_nested = len(column["path_in_schema"]) > 1  # header keys or values, which can repeat within a row
    _require(pages.values == column["num_values"] and (pages.values == rows or is_nested), "number of values")

    claimed = [((stats["page_type"], stats["encoding"]), stats["count"]) for stats in column["encoding_stats"]]
    _require(sorted(claimed) == sorted(pages.encodings.items()), "encodings")
    _require({encoding for _, encoding in pages.encodings} <= set(column["encodings"]), "encodings")

    # parquet.py compares the current fields with the rows, but an engine may use the deprecated ones.
    statistics = column.get("statistics", {})
    for deprecated, current in (("max", "max_value"), ("min", "min_value")):
        if deprecated in statistics:
            _require(statistics[deprecated] == statistics[current], "statistics")
    return pages.end


def _read_pages(file: BinaryIO, column: Struct, start: int) -> _PageTotals:
    """Read a column chunk's page headers and return their totals. Only the first page may be a dictionary."""
    totals = _PageTotals(end=start)
    while totals.end < start + column["total_compressed_size"]:
        page_at = totals.end
        file.seek(page_at)
        decoder = ThriftDecoder(file.read(HEADER_BYTES))
        page = decoder.struct(_PAGE)
        is_dictionary = page_at == start and "dictionary_page_offset" in column
        expected_type = _DICTIONARY_PAGE if is_dictionary else _DATA_PAGE
        _require(page["type"] == expected_type and page["compressed_page_size"] >= 0, "page type")
        if is_dictionary:
            header = page["dictionary_page_header"]
            _require(not header.get("is_sorted"), "dictionary order")
        else:
            header = page["data_page_header"]
            totals.values += header["num_values"]
            if not totals.first_data_at:
                totals.first_data_at = page_at
        totals.encodings[page["type"], header["encoding"]] += 1
        totals.end += decoder.read_bytes + page["compressed_page_size"]
        totals.uncompressed_bytes += decoder.read_bytes + page["uncompressed_page_size"]
    return totals


def _require(condition: bool, what: str) -> None:
    if not condition:
        raise ValueError(what)
