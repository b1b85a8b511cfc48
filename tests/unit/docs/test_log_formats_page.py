"""Check the examples in docs/reference/log-formats.md."""

from __future__ import annotations

import re
from pathlib import Path

from replicad.query.event import Event
from replicad.query.parser import parse_query
from replicad.wire.records import Record


def test_example_payloads_match_their_queries() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/log-formats.md").read_text()
    rows = re.findall(r"^\| `(.+)` \| `(.+)` \|$", page.partition("\n## ")[0], re.MULTILINE)
    assert rows
    for payload, query in rows:
        record = Record(0, 1, 1, "id", "shop", {}, payload.encode(), True, False)
        assert parse_query(query).matches(Event(record)), query
