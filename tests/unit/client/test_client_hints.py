"""Tests for search hint codes."""

from __future__ import annotations

from pathlib import Path

import pytest

from replicad.client.explanation import explanation_json, explanation_of
from replicad.query.hints import HintCode
from replicad.v1 import log_pb2 as pb


def coded(text: str = "new wording", *, field: str = "a") -> pb.Explanation:
    return pb.Explanation(hints=[pb.Hint(code="wrong_type", text=text, values={"field": field})])


def test_json_lists_each_hint_in_notes_field_and_with_its_code() -> None:
    fields = explanation_json(explanation_of(coded()))
    assert fields["notes"] == ["new wording"]
    assert fields["hints"] == [{"code": "wrong_type", "text": "new wording", "values": {"field": "a"}}]


def test_a_hint_survives_failover_to_a_release_that_words_it_differently() -> None:
    earlier = explanation_of(coded())
    assert len(earlier.hints) == 1
    assert explanation_of(coded("reworded"), earlier) == earlier


@pytest.mark.parametrize(
    ("first", "later"),
    [
        (coded(), coded(field="b")),
        (coded(), pb.Explanation()),
        (pb.Explanation(unknown_fields=[pb.UnknownField(name="a")]), pb.Explanation()),
    ],
)
def test_a_hint_is_removed_if_a_later_response_omits_it(first: pb.Explanation, later: pb.Explanation) -> None:
    merged = explanation_of(later, explanation_of(first))
    assert (merged.hints, merged.notes, merged.unknown_fields) == ((), (), ())


def test_every_code_is_documented() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/search.md").read_text()
    assert [code for code in HintCode if f"| `{code}` |" not in page] == []
