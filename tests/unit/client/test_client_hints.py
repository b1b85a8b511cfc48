"""Tests for search hint codes and their compatibility with release 0.5."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from replicad.client import Hint
from replicad.client.hints import expiry_reason, explanation_json, explanation_of
from replicad.errors import OffsetExpired
from replicad.log.base import check_kept
from replicad.log.streams import Streams
from replicad.query.filters import filter_hints, stream_hints
from replicad.query.parser import parse_query
from replicad.query.preconditions import needs_of, wrong_type_hint
from replicad.services.search.legacy_notes import legacy_note
from replicad.v1 import log_pb2 as pb
from replicad.wire.filters import Filter
from replicad.wire.hints import HintCode

OLD = pb.Explanation(notes=["old wording"])


def coded(text: str = "new wording", *, field: str = "a") -> pb.Explanation:
    return pb.Explanation(notes=OLD.notes, hints=[pb.Hint(code="wrong_type", text=text, values={"field": field})])


def test_json_lists_each_hint_in_notes_field_and_with_its_code() -> None:
    fields = explanation_json(explanation_of(coded()))
    assert fields["notes"] == ["new wording"]
    assert fields["hints"] == [{"code": "wrong_type", "text": "new wording", "values": {"field": "a"}}]


def test_notes_from_an_old_node_become_hints_without_a_code() -> None:
    assert explanation_of(OLD).hints == (Hint("", "old wording"),)


@pytest.mark.parametrize(("first", "later"), [(coded(), coded("reworded")), (coded(), OLD), (OLD, coded()), (OLD, OLD)])
def test_a_hint_survives_failover_between_releases(first: pb.Explanation, later: pb.Explanation) -> None:
    earlier = explanation_of(first)
    assert len(earlier.hints) == 1
    assert explanation_of(later, earlier) == earlier


@pytest.mark.parametrize(
    ("first", "later"),
    [
        (coded(), coded(field="b")),
        (coded(), pb.Explanation()),
        (OLD, pb.Explanation(notes=["another hint"])),
        (pb.Explanation(unknown_fields=[pb.UnknownField(name="a")]), OLD),
    ],
)
def test_a_hint_is_removed_if_a_later_response_omits_it(first: pb.Explanation, later: pb.Explanation) -> None:
    merged = explanation_of(later, explanation_of(first))
    assert (merged.hints, merged.notes, merged.node_notes) == ((), (), ())


def test_old_clients_receive_the_wording_of_release_0_5() -> None:
    hints = [
        HintCode.EMPTY_STREAM.hint("", stream="hr"),
        *stream_hints(parse_query("@stream:h*"), Streams.of(["a", "b.*"])),
        *filter_hints(Filter(texts=("a|b",), query='f:"a*"')),
        *filter(None, map(wrong_type_hint, needs_of(parse_query("f:10.0.0.0/8")))),
    ]
    assert list(map(legacy_note, hints)) == [
        "the log has no committed record in the stream hr; check its name",
        "the filter may ask for other records, but the answer covers only the streams a, b.*",
        "'a|b' is not an operator here: the filters text, header, author and id take their values literally;"
        " for OR, NOT, wildcards and ranges, give a query",
        r'a value in quotes is exact; write f:a* for the pattern, or f:"a\*" for this text without a note',
        "the field 'f' is compared as an address, but is none in the newest records that were checked;"
        " count by the field to see its values",
    ]


def test_the_expiry_reason_names_only_the_start_offset() -> None:
    with pytest.raises(OffsetExpired) as raised:
        check_kept(3, 70)
    assert re.findall(r"\d+", expiry_reason(raised.value)) == ["70"]


def test_every_code_is_documented() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/search.md").read_text()
    assert [code for code in HintCode if f"| `{code}` |" not in page] == []
