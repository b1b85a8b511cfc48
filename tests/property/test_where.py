"""Property tests that no field name, value or query can widen the result of the ``where`` filter."""

from __future__ import annotations

from datetime import UTC
from decimal import Decimal

from hypothesis import example, given, settings
from hypothesis import strategies as st

from replicad.client.post.messages import payload_bytes
from replicad.client.streams import filter_of
from replicad.errors import BadRequest
from replicad.log.record import RESERVED_HEADER_PREFIX
from replicad.query.compiler import NOT_SYSTEM, condition_of
from replicad.query.conditions import Condition, HasValue, all_of
from replicad.query.event import is_builtin_field
from replicad.query.values import Equals
from tests.property.test_canonical_queries import PARTS
from tests.support.queries import event_with

FRAGMENTS = [*PARTS, " OR ", " AND ", "NOT ", ") OR (", '" OR "', "a:/", "/ ", "Anna", "anna", "message", "10.1.2.3"]
texts = st.lists(st.sampled_from(FRAGMENTS), max_size=5).map("".join) | st.text(max_size=5)
names = texts.filter(lambda name: name and not is_builtin_field(name) and not name.startswith(RESERVED_HEADER_PREFIX))
scalars = st.one_of(st.booleans(), st.integers(), st.floats(allow_nan=False, allow_infinity=False), st.uuids())
decimals = st.decimals(allow_nan=False, allow_infinity=False)
many_examples = settings(max_examples=10 * settings().max_examples)  # each takes only milliseconds


def compiled(**filters: object) -> Condition:
    return condition_of(filter_of(filters, default_stream=""))  # type: ignore[arg-type]


@many_examples
@given(st.dictionaries(names, texts, min_size=1, max_size=3))
def test_each_pair_is_one_exact_condition(where: dict[str, str]) -> None:
    expected = [HasValue(name, Equals(value)) for name, value in where.items()]
    assert compiled(where=where) == all_of([*expected, NOT_SYSTEM])


@many_examples
@given(name=names, value=texts, other=texts, query=texts.filter(bool) | st.just("*"))
@example(name="actor", value="anna", other="bo", query="a OR *")
@example(name="actor", value="anna", other="bo", query="a) OR (*")
@example(name="actor", value="x/ ) OR * OR (a", other="bo", query="f:/a")
@example(name="message", value="anna", other="anna berg", query="*")
@example(name="ip", value="10.1.2.3", other="10.1.2.3:443", query="*")
def test_result_is_the_intersection(name: str, value: str, other: str, query: str) -> None:
    try:
        combined = compiled(query=query, where={name: value})
    except BadRequest:
        combined = None
    try:
        alone = compiled(query=query)
    except BadRequest:
        assert combined is None
        return
    assert combined is not None
    for stored in (value, other, value.swapcase(), f"{value}.x", f"x {value}"):
        event = event_with({name: stored, f"other{name}": value})
        assert combined.matches(event) == (stored == value and alone.matches(event))


@given(scalars | decimals | st.datetimes(timezones=st.just(UTC)) | st.dates() | st.times() | st.timedeltas())
def test_a_posted_value_matches_itself(value: object) -> None:
    assert compiled(where={"f": value}).matches(event_with(payload_bytes({"f": value})))


@given(decimals, decimals)
@example(Decimal("9.90"), Decimal("9.9"))
@example(Decimal("-100"), Decimal("-1E+2"))
@example(Decimal("0E-10"), Decimal("-0"))
@example(Decimal("1" * 40), Decimal("1" * 39 + "2"))
def test_decimals_match_if_they_are_equal(posted: Decimal, wanted: Decimal) -> None:
    assert compiled(where={"f": wanted}).matches(event_with(payload_bytes({"f": posted}))) == (posted == wanted)
