"""Test that the parts of a list response contain exactly the requested records."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from unittest.mock import patch

import pytest

from replicad.errors import CorruptionError
from replicad.server.services.reading.parts import ALL_TIMES, next_part
from replicad.wire.records import Record, decode_list_response, encode_list_response
from tests.support.searching import SearchedLog


@pytest.fixture(scope="module")
def log(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SearchedLog]:
    """300 records in batches of 15, with a clock that is set back again and again."""
    with closing(SearchedLog(tmp_path_factory.mktemp("parts"))) as log:
        for number in range(20):
            headers = {"n": "é", "replicad:encrypted": ""} if number % 7 == 0 else {}
            log.add([(b"x" * size, headers) for size in range(15)], author=f"é{number % 2}", time_ms=number % 3)
        yield log


@pytest.mark.parametrize("times", [ALL_TIMES, range(1, 2), range(2), range(5, 9), range(0)])
@pytest.mark.parametrize(("limit", "max_bytes"), [(1000, 1 << 20), (1000, 1), (7, 1 << 20)])
def test_parts_have_exactly_the_records_of_their_range(
    log: SearchedLog, times: range, limit: int, max_bytes: int
) -> None:
    received: list[Record] = []
    offsets = range(20, 290)
    while offsets:
        part = next_part(log.store, offsets, times=times, limit=limit, max_bytes=max_bytes)
        if part is None:
            break
        _, lists = decode_list_response(encode_list_response(100, part.blocks))
        assert sum(map(len, lists)) == part.record_count <= limit
        received += [record for records in lists for record in records]
        offsets = range(part.end, offsets.stop)
    expected = [record for record in log.records[20:290] if record.time_ms in times]
    assert received == [record._replace(committed=record.offset < 100) for record in expected]


def test_malformed_block_is_treated_as_corrupt_and_not_sent(log: SearchedLog) -> None:
    [block] = log.store.blocks([range(64, 128)], max_bytes=1)
    malformed = replace(block, content=block.content[:-1])
    with patch.object(log.store, "blocks", return_value=[malformed]), pytest.raises(CorruptionError) as caught:
        next_part(log.store, range(64, 128), times=ALL_TIMES, limit=64, max_bytes=1)
    assert caught.value.offset == 64
