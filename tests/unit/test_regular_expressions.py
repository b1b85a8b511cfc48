"""Check that regular expressions behave the same in every supported Python version."""

import re

from tests.support.programs import ROOT

POSSESSIVE_GROUP = re.compile(r"\)(?:[*+?]|\{+[0-9,]+\}+)\+")


def test_no_group_has_a_possessive_quantifier() -> None:
    """Python 3.11.2 of Debian 12 matches ``(?:...)*+`` wrongly. Write the atomic group ``(?>(?:...)*)`` instead."""
    files = (ROOT / "replicad").rglob("*.py")
    assert [file for file in files if POSSESSIVE_GROUP.search(file.read_text("utf-8"))] == []
