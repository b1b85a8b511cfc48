"""Test how values are encoded in payloads, and how records present their content."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal, localcontext
from uuid import UUID

import pytest

from replicad.client import BadRequest, PayloadErased, Record
from replicad.client.post.messages import payload_bytes
from replicad.log.record import ERASED_HEADER

TIME = datetime(2025, 3, 14, 9, 30, tzinfo=UTC)
RECORD = Record(7, 1, 1000, "id", "author", {}, b"", committed=True)


def test_times_decimals_and_uuids_become_strings() -> None:
    assert payload_bytes({"at": TIME, "items": [{"id": UUID(int=1), "amount": Decimal("9.90")}]}) == (
        b'{"at":"2025-03-14T09:30:00+00:00","items":[{"amount":"9.90","id":"00000000-0000-0000-0000-000000000001"}]}'
    )


def test_encoding_is_independent_of_time_zone_and_decimal_context() -> None:
    expected = payload_bytes({"at": TIME, "n": Decimal("1.234E+30")})
    with localcontext(prec=2, capitals=0):
        assert (
            payload_bytes({"n": Decimal("1.234E+30"), "at": TIME.astimezone(timezone(timedelta(hours=8)))}) == expected
        )


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        ([datetime(2025, 3, 14)], "has no time zone"),
        (datetime.min.replace(tzinfo=timezone(timedelta(hours=1))), "out of range"),
        (Decimal("NaN"), "not a finite number"),
        ({1}, "set is not supported"),
        ("\ud800", "surrogates"),
    ],
)
def test_error_names_the_invalid_field(value: object, problem: str) -> None:
    with pytest.raises(BadRequest, match=rf"payload\['bad'\] .*{problem}"):
        payload_bytes({"good": 1, "bad": value})


def test_event_time_follows_the_rules_of_the_nodes() -> None:
    later = TIME + timedelta(milliseconds=5)
    record = RECORD._replace(payload=payload_bytes({"time": TIME, "paid": later}))
    assert record.event_time() == TIME
    assert record.event_time(["paid"]) == later
    assert RECORD.event_time() == datetime.fromtimestamp(1, UTC)


def test_erased_payload_is_still_a_value_error() -> None:
    with pytest.raises(ValueError, match="offset 7 has been erased") as raised:
        RECORD._replace(headers={ERASED_HEADER: ""}).json()
    assert raised.type is PayloadErased
