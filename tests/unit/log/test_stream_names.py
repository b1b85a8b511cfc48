"""Tests for deriving a stream name from an ID and matching it against a token's stream patterns."""

from __future__ import annotations

import pytest

from replicad.config.principals import parse_tokens
from replicad.config.sections import InvalidError
from replicad.log.record import are_valid_ids, id_fault
from replicad.log.source_ids import has_key, name_of, names_for
from replicad.log.streams import ALL_STREAMS, Streams, id_in_stream, stream_of

LIMIT = Streams.of(["billing", "tenant.*"])


@pytest.mark.parametrize("record_id", ["billing", ":1", "Billing:1", " billing:1", "tenant.*:1", f"{'a' * 65}:1"])
def test_an_id_without_a_name_before_its_colon_has_no_stream(record_id: str) -> None:
    assert stream_of(record_id) == ""
    assert not LIMIT.includes_id(record_id)
    assert ALL_STREAMS.includes_id(record_id)


def test_only_the_first_colon_counts() -> None:
    assert stream_of("hr:billing:1") == "hr"
    assert id_in_stream("hr:1", stream="billing") == "billing:hr:1"
    assert id_in_stream("billing:1", stream="billing") == "billing:1"
    assert id_in_stream("billing2:1", stream="billing") == "billing:billing2:1"


def test_a_limit_includes_its_names_and_all_below_a_pattern() -> None:
    included = ["billing", "tenant.a", "tenant.a.b", "tenant.*", "tenant.a.*"]
    others = ["", "billing2", "billing.a", "billing.*", "tenant", "tenants.a", "a.tenant.b", "replicad"]
    assert list(filter(LIMIT.includes, included + others)) == included


@pytest.mark.parametrize(("start", "chars", "is_valid"), [("s" * 64, 128, True), ("s", 129, False), ("S", 127, False)])
def test_the_stream_does_not_count_for_the_length_of_an_id(start: str, chars: int, is_valid: bool) -> None:
    record_id = f"{start}:{'x' * chars}"
    assert (id_fault(record_id) is None) == is_valid
    assert are_valid_ids(["a", record_id]) == is_valid


def test_the_key_of_a_source_is_found_with_its_stream_and_cannot_choose_one() -> None:
    record_id = f"{name_of('hr:7', stream='billing')}~{'0' * 24}"
    assert stream_of(record_id) == "billing"
    assert has_key(record_id, key="billing:hr:7")
    assert not has_key(record_id, key="hr:7")
    assert names_for("billing:7") == ["billing%3A7", "billing:7"]
    assert names_for("billing:7", LIMIT) == ["billing:7"]


@pytest.mark.parametrize(
    ("role", "streams"),
    [
        *[
            ("reader", streams)
            for streams in (None, list[str](), "billing", ["*"], ["a*"], ["A"], [7], [["a"]], ["replicad"])
        ],
        ("reader", [f"s{number}" for number in range(33)]),
        *[(role, ["billing"]) for role in ("admin", "monitor", "node")],
    ],
)
def test_faulty_limit_is_rejected_and_does_not_become_no_limit(role: str, streams: object) -> None:
    entry = {"name": "anna", "roles": [role], "hash": f"sha256:{'0' * 64}", "streams": streams}
    with pytest.raises(InvalidError, match=r"principals\[0\]\.streams"):
        parse_tokens({"principals": [entry]})
