"""Check that the tests cited in the threat model exist, and that every row cites a test or explains why not."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.citations import functions_in

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/understand/threat-model.md").read_text()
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
def test_every_row_has_a_test_or_says_that_it_is_not_defended(row: str) -> None:
    attempt, outcome, shown = (cell.strip() for cell in row.strip("|").split(" | "))
    assert attempt
    assert re.search(r"`[\w/]+\.py::test_\w+`", shown) or (shown == "-" and "**not defended**" in outcome.lower())
    if "**not defended**" in outcome.lower():
        assert re.search(r"\*\*not defended\*\*[^:]*: \S", outcome, re.IGNORECASE), "why, and what to do"


def test_the_events_to_watch_exist() -> None:
    from replicad.process.events import EVENTS  # noqa: PLC0415 - the other tests need no catalogue

    [line] = re.findall(r"Monitor the log events (.+?)\.", (ROOT / "SECURITY.md").read_text(), re.DOTALL)
    assert [name for name in re.findall(r"`([\w-]+)`", line) if name not in EVENTS] == []
