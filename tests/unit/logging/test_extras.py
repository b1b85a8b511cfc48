"""The ``extra`` of a logging call in the payload."""

from __future__ import annotations

import json
import logging
from datetime import date

import pytest

from replicad.client import NewMessage
from replicad.logging.extras import MAX_CHARS, with_extras, with_fewer_extras


class Unprintable:
    def __str__(self) -> str:
        raise RuntimeError


def message_of(text: str, formatted: str = "", **extras: object) -> NewMessage:
    return with_extras(NewMessage(formatted or text, "id", {}), logging.makeLogRecord({"msg": text, **extras}))


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        ({"roles": ["анна", 1, None]}, {"roles": ["анна", 1, None]}),
        ([date(2026, 1, 31)], ["2026-01-31"]),
        (float("nan"), "nan"),
        ({(1, 2): 3}, "{(1, 2): 3}"),
        (["\udcff"], ["\udcff"]),
        (Unprintable(), "<unprintable Unprintable>"),
    ],
)
def test_a_value_of_any_type_gives_valid_json(value: object, stored: object) -> None:
    assert json.loads(str(message_of("paid", actor=value).payload).encode()) == {"message": "paid", "actor": stored}


def test_a_json_formatter_keeps_its_members_and_a_logged_text_hides_no_extra() -> None:
    assert message_of("paid", '{"pin": "***"}', pin=1234, actor="anna").payload == '{"pin": "***","actor":"anna"}'
    logged = '{"actor": "bob"}'
    assert json.loads(message_of(logged, actor="anna").payload) == {"message": logged, "actor": "anna"}


def test_the_largest_extras_go_first_until_only_the_text_is_left() -> None:
    message: NewMessage | None = message_of("paid", huge="x" * MAX_CHARS, body="y" * 20, actor="anna")
    steps = []
    while message is not None:
        steps.append((message.payload, message.headers))
        message = with_fewer_extras(message)
    assert steps == [
        ('{"message":"paid","body":"' + "y" * 20 + '","actor":"anna"}', {"extras": "2", "extras_omitted": "1"}),
        ('{"message":"paid","actor":"anna"}', {"extras": "1", "extras_omitted": "2"}),
        ("paid", {"extras": "0", "extras_omitted": "3"}),
    ]
