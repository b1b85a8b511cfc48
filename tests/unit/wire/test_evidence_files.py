"""Test the verification of evidence files."""

from __future__ import annotations

import pytest

from tests.support.odd_evidence import CASES, verdict_of


@pytest.mark.parametrize("name", CASES)
def test_forgeries_are_rejected_with_their_line_number(name: str) -> None:
    file, expected = CASES[name]
    assert verdict_of(file) == expected
