"""Tests for formatting records as spreadsheet-safe CSV."""

from __future__ import annotations

import csv

import pytest

from replicad.text.csv_text import CELL_CHARS, CUT
from replicad.wire.record_text import CSV_HEAD, record_csv
from replicad.wire.records import Record


@pytest.mark.parametrize(
    ("payload", "cell"),
    [
        ('{"a": "ü,"}', '{"a": "ü,"}'),
        *((number, number) for number in ("-25", "-0.5", "+1.5E-3")),
        *((formula, f"'{formula}") for formula in ("-1+1", "-E1", "-")),
        *(
            (text, text)
            for text in ("山田\u3000太郎", "12\u00a0€", "می\u200cروم", "👩\u200d💻 ❤\ufe0f", "葛\U000e0100")
        ),
        *((f"{blank}=1", f"'{blank}=1") for blank in "\u3000\u00a0"),
        ("\u200b=1", "\\u200b=1"),
        ("\x1b\x85\u2028\u200f\u2066", "\\x1b\\x85\\u2028\\u200f\\u2066"),
        ("=1+1", "'=1+1"),
        (' "@SUM(1)', "' \"@SUM(1)"),
        ("a;-1", "a;'-1"),
        ("\uff1d1", "'\uff1d1"),
        ("\t=1\r\n\u202e\udcff", "\\t=1\\r\\n\\u202e\\xff"),
        ("😀" * CELL_CHARS, "😀" * (CELL_CHARS // 2) + CUT),
    ],
    ids=lambda text: ascii(text[:12]),
)
def test_no_cell_is_a_formula_or_a_second_line(payload: str, cell: str) -> None:
    record = Record(7, 1, 0, "=id", "shop", {"+a": "1", "b": "2"}, payload.encode(errors="surrogateescape"), True)
    [row] = csv.DictReader((CSV_HEAD + record_csv(record)).removeprefix("\ufeff").splitlines())
    assert list(row.values()) == ["7", "1970-01-01T00:00:00.000Z", "'=id", "shop", "'+a=1, b=2", cell]
