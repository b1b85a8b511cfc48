"""Tests for including a logging call's ``extra`` fields in the payload."""

from __future__ import annotations

import json
import logging
from datetime import date

import pytest

from replicad.logging.extras import MAX_CHARS, message_of, with_fewer_extras
from replicad.logging.spool import LogMessage, decode_entry, encode_entry


class Unprintable:
    def __str__(self) -> str:
        raise RuntimeError


class Redacting(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return json.dumps({key: value for key, value in vars(record).items() if key in ("msg", "actor", "body")})


def logged(text: str, formatter: logging.Formatter | None = None, **extras: object) -> LogMessage:
    handler = logging.Handler()
    handler.setFormatter(formatter)
    return message_of(logging.makeLogRecord({"msg": text, **extras}), handler, LogMessage("", "id", {}))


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
    assert json.loads(str(logged("paid", actor=value).payload).encode()) == {"message": "paid", "actor": stored}


def test_extras_join_a_logged_object_unless_it_has_their_names() -> None:
    assert logged('{"order": 7}', actor="anna").payload == '{"order": 7,"actor":"anna"}'
    text = '{"actor": "bob"}'
    assert json.loads(logged(text, actor="anna").payload) == {"message": text, "actor": "anna"}


@pytest.mark.parametrize("body", [{(1, 2): 3}, "x" * MAX_CHARS], ids=["fails", "too large"])
def test_a_formatter_of_its_own_keeps_secrets_out_and_loses_no_event(body: object) -> None:
    message = logged("paid", Redacting(), actor="anna", password="hunter2", body=body)
    assert (message.payload, message.headers) == ('{"msg": "paid", "actor": "anna"}', {"extras_omitted": "1"})


def test_the_largest_extras_go_first_until_only_the_text_is_left() -> None:
    message: LogMessage | None = logged("paid", huge="x" * MAX_CHARS, body="y" * 20, actor="anna")
    steps = []
    while message is not None:
        steps.append((message.payload, message.headers))
        message = with_fewer_extras(message)
    assert steps == [
        ('{"message":"paid","body":"' + "y" * 20 + '","actor":"anna"}', {"extras": "2", "extras_omitted": "1"}),
        ('{"message":"paid","actor":"anna"}', {"extras": "1", "extras_omitted": "2"}),
        ("paid", {"extras": "0", "extras_omitted": "3"}),
    ]


class Requiring(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return "{msg} {actor} {body}".format_map(vars(record))


@pytest.mark.parametrize("size", [1024, 100_000, 2 * MAX_CHARS])
@pytest.mark.parametrize("formatter", [Redacting(), Requiring(), logging.Formatter("%(msg)s %(actor)s %(body)s")])
def test_a_spooled_text_of_a_formatter_shrinks_to_a_small_limit(formatter: logging.Formatter, size: int) -> None:
    message = decode_entry(encode_entry(logged("paid", formatter, actor="anna", body="x" * size)))
    while message is not None and len(message.payload) > 1024:
        message = with_fewer_extras(message)
    assert message is not None
    assert "paid" in message.payload
    assert "anna" in message.payload
    assert message.headers["extras_omitted"] == "1"


def test_shorter_texts_have_no_secret_that_the_formatter_leaves_out() -> None:
    assert b"hunter2" not in encode_entry(logged("paid", Redacting(), password="hunter2", body="x" * 2000))
