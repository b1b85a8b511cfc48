"""Terms that docs/glossary.md has replaced do not reappear in the documentation or the product."""

import re

import pytest

from tests.support.programs import ROOT

PATTERNS = ("*.md", "docs/**/*.md", "ansible/**/README.md", "proto/**/*.proto", "replicad/**/*.py", "replicad/**/*.js")
REPLACEMENTS = {
    "the begin": "the start offset",
    "a retain record": "a retention record",
    "index of ids": "ID index",
    "gives way": "steps down",
    "is damaged": "is corrupt",
    "processor time": "CPU time",
    "is no error": "is not an error",
}


@pytest.fixture(scope="module")
def contents() -> dict[str, str]:
    """The text of each checked file, keyed by its path in the repository."""
    paths = [str(file.relative_to(ROOT)) for pattern in PATTERNS for file in ROOT.glob(pattern)]
    return {path: (ROOT / path).read_text(encoding="utf-8") for path in paths}


@pytest.mark.parametrize(("retired", "replacement"), REPLACEMENTS.items())
def test_retired_term_is_not_used(contents: dict[str, str], retired: str, replacement: str) -> None:
    paths = [path for path, text in contents.items() if re.search(rf"{retired}\b", text)]
    assert paths == [], f"write {replacement!r} instead of {retired!r}"
