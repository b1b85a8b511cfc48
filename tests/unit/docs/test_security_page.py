"""Check that the tests cited in the threat model exist, and that every row cites a test."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.citations import functions_in

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/internals/threat-model.md").read_text()
NAMED = sorted(set(re.findall(r"`([\w/]+\.py::\w+)`", PAGE)))
ROWS = [line for line in PAGE.splitlines() if line.startswith("| ") and not line.startswith("| Attack |")]


@pytest.mark.parametrize("name", NAMED)
def test_every_cited_test_exists(name: str) -> None:
    file, _, function = name.partition("::")
    assert function in functions_in(file)


def test_all_test_citations_use_the_same_form() -> None:
    """A citation in another form would not be checked."""
    assert len(re.findall(r"\btest_\w+\.py", PAGE)) == len(re.findall(r"`[\w/]+\.py::test_\w+`", PAGE))
    assert len(NAMED) > 50


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row[2:40])
def test_every_row_cites_a_test(row: str) -> None:
    _attack, _outcome, tests = row.strip("|").split(" | ")
    assert re.search(r"`[\w/]+\.py::test_\w+`", tests)


def test_the_events_to_watch_exist() -> None:
    from replicad.process.events import EVENTS  # noqa: PLC0415 - the other tests need no catalogue

    [line] = re.findall(r"Monitor the log events (.+?)\.", (ROOT / "SECURITY.md").read_text(), re.DOTALL)
    assert [name for name in re.findall(r"`([\w-]+)`", line) if name not in EVENTS] == []
