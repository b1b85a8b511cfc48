"""Test that invisible characters cannot be used to spoof a name in CSV or CLI output."""

from __future__ import annotations

import pytest

from replicad.text.csv_text import csv_line
from replicad.text.human import escape_text


@pytest.mark.parametrize("hidden", "\u034f\u115f\u17b4\u180b\u200b\u200c\u200d\u2800\u3164\ufe0f\uffa0\U000e0100")
def test_an_invisible_character_in_a_name_is_escaped(hidden: str) -> None:
    for name in (f"anna{hidden}", f"{hidden}anna", f"an{hidden}na", f"josé{hidden}", f"Юл{hidden}я", f"李{hidden}"):
        assert hidden not in csv_line([name]) or name == "李\U000e0100"  # selects a glyph
        assert hidden not in escape_text(name)


@pytest.mark.parametrize("text", ["Jose\u0301", "می\u200cشود", "✔\ufe0f", "👩\u200d💻", "🏳\ufe0f\u200d🌈"])
def test_a_terminal_gets_what_scripts_and_emoji_need(text: str) -> None:
    assert escape_text(text) == text
