"""Test how values are encoded in payloads, and how records present their content."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal, localcontext
from enum import Enum
from http import HTTPStatus
from ipaddress import ip_address
from pathlib import Path
from types import MappingProxyType
from uuid import UUID

import pytest

from replicad.client import BadRequest, PayloadErased, Record
from replicad.client.post.messages import checked_id, payload_bytes
from replicad.client.streams import filter_of, looking_up
from replicad.client.types import Id
from replicad.log.record import ERASED_HEADER

TIME = datetime(2025, 3, 14, 9, 30, tzinfo=UTC)
RECORD = Record(7, 1, 1000, "id", "author", {}, b"", committed=True)


def test_times_decimals_and_uuids_become_strings() -> None:
    assert payload_bytes({"at": TIME, "items": [{"id": UUID(int=1), "amount": Decimal("9.90")}]}) == (
        b'{"at":"2025-03-14T09:30:00+00:00","items":[{"amount":"9.90","id":"00000000-0000-0000-0000-000000000001"}]}'
    )


class Plan(Enum):
    FREE = "free"
    TRIAL_END = date(2025, 3, 14)


@dataclass(slots=True)
class Order:
    plan: Plan
    parent: Order | None = None


@pytest.mark.parametrize(
    ("value", "encoded"),
    [
        (date(2025, 3, 14), '"2025-03-14"'),
        (time(9, 30), '"09:30:00"'),
        (time(0, 30, tzinfo=timezone(timedelta(hours=1))), '"23:30:00+00:00"'),
        (timedelta(days=1), '"PT86400S"'),
        (timedelta(seconds=-1.5), '"-PT1.500000S"'),
        (Path("/srv/a"), '"/srv/a"'),
        (ip_address("2001:DB8:0::1"), '"2001:db8::1"'),
        (Plan.TRIAL_END, '"2025-03-14"'),
        (HTTPStatus.OK, "200"),
        ({"b", Plan.FREE, "a"}, '["a","b","free"]'),
        (MappingProxyType({"b": 1, "a": 2}), '{"a":2,"b":1}'),
        (Order(Plan.FREE), '{"parent":null,"plan":"free"}'),
    ],
)
def test_values_of_a_model_have_a_fixed_encoding(value: object, encoded: str) -> None:
    assert payload_bytes({"v": value}).decode() == f'{{"v":{encoded}}}'


def test_a_dataclass_is_a_payload() -> None:
    order = Order(Plan.FREE)
    assert payload_bytes(order) == payload_bytes({"plan": "free", "parent": None})
    order.parent = order
    for wrong in (order, Order):
        with pytest.raises(BadRequest):
            payload_bytes(wrong)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (UUID(int=7), "00000000-0000-0000-0000-000000000007"),
        (0, "0"),
        (Plan.TRIAL_END, "2025-03-14"),
        (Decimal("100.0"), "100"),
        (Decimal("1" * 40), "1" * 40),
    ],
)
def test_posts_and_lookups_convert_an_id_alike(value: Id, text: str) -> None:
    with looking_up(value, stream="") as found:
        assert checked_id(value) == found == filter_of({"id": value}, default_stream="").id == text


def test_a_date_starts_at_midnight() -> None:
    by_date = filter_of({"since": date(2025, 3, 14)}, default_stream="")
    assert by_date == filter_of({"since": "2025-03-14T00:00Z"}, default_stream="")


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
        (b"x", "bytes is not supported"),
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
