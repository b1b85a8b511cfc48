"""Property tests that the canonical form of any query parses back to the same condition tree."""

from __future__ import annotations

from contextlib import suppress

from hypothesis import example, given
from hypothesis import strategies as st

from replicad.errors import BadRequest
from replicad.log.limits import MAX_INT64
from replicad.query.compiler import condition_of
from replicad.query.conditions import EVERYTHING, Condition, HasField, HasText, HasValue, Not, Or, all_of
from replicad.query.filters import Filter
from replicad.query.text import pattern_test
from replicad.query.values import Equals, Pattern
from tests.support.queries import check_canonical_form, checked_parse

PARTS = [*"af1 \n\\\"'*:/.,;-+!=<>?()[]{}|&\0é\u200b", "..", "::", "//", "AND", "or", "TO", "null", "_exists_"]
PARTS += ["10.0.0.0/8", "fe80::1", "2026-12-01", "li@example.org", "True", "::/0"]
texts = st.lists(st.sampled_from(PARTS), min_size=1, max_size=4).map("".join)
times = st.integers(0, MAX_INT64) | st.integers(0, 1 << 42) | st.just(MAX_INT64)


@given(texts, texts, texts)
def test_any_names_values_and_patterns_come_back(name: str, first: str, second: str) -> None:
    leaves: list[Condition] = [HasField(name), HasValue(name, Equals(first))]
    for pieces in ((first, second), (first, ""), ("", first), ("", first, "")):
        leaves.append(HasValue(name, Pattern(pieces)))
        with suppress(ValueError):
            leaves.append(HasText(pattern_test(pieces)))
    check_canonical_form(Or((*leaves, EVERYTHING, Not(all_of(leaves)))))


@given(texts, texts, times, times)
def test_the_options_of_any_filter_come_back(key: str, value: str, since_ms: int, until_ms: int) -> None:
    match = Filter(id=value, author=value, headers={key: value, "empty": ""}, since_ms=since_ms, until_ms=until_ms)
    check_canonical_form(condition_of(match))
    with suppress(BadRequest):
        check_canonical_form(condition_of(Filter(texts=(value,), include_system=False)))


@given(texts)
@example("::?")
@example("//a?")
def test_any_query_round_trips_or_is_rejected(text: str) -> None:
    for template in ("{}", '"{}"', "x:{}", "f:({})", "{}:x", "x:>{}", "@time:[{} TO *]"):
        with suppress(BadRequest):
            checked_parse(template.format(text))
