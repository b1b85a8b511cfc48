"""Tests for formatting records as JSON."""

from __future__ import annotations

import pytest

from replicad.wire.record_text import PART_BYTES, record_json, record_parts
from replicad.wire.records import Record


@pytest.mark.parametrize("piece", [b"\0", b"\xff", 'a€😀"payload":"'.encode()], ids=["zeros", "binary", "text"])
@pytest.mark.parametrize("encrypted", [False, True])
def test_a_large_record_in_parts_is_the_same_text(piece: bytes, encrypted: bool) -> None:
    payload = piece * (3 * PART_BYTES + 1)
    record = Record(1, 2, 3, "id", "shop", {"payload": ""}, payload, committed=True, encrypted=encrypted)
    parts = list(record_parts(record))
    assert "".join(parts) == record_json(record)
    assert max(map(len, parts)) <= 6 * PART_BYTES
