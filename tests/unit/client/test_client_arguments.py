"""Test that both clients reject an invalid argument before sending anything, and name it in the error."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime
from typing import Any

import pytest

from replicad.client import AsyncClient, Client, NewMessage, Record
from replicad.errors import BadRequest
from tests.support.builders import LogBuilder
from tests.support.results import all_posted_async
from tests.support.scripted_server import ScriptedServer, list_response

BEYOND = 1 << 63


@pytest.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as made:
        yield made


RECORD = Record(0, 1, 1, "id", "author", {}, b"payload", committed=True)
OUT_OF_RANGE = "must be an integer from 0 to 2**63 - 1, not"
NOT_ITERABLE = "must be an iterable of messages, such as a list, not"

#: A call, and the error that it raises: its class, and what its text begins with.
WRONG: dict[str, tuple[Callable[[Any], Any], type[Exception], str]] = {
    "payload": (lambda client: client.post(7), BadRequest, "payload must be bytes, str, dict or a dataclass, not int"),
    "id": (lambda client: client.post("x", id="é"), BadRequest, "ID 'é'"),
    "header": (lambda client: client.post("x", headers={"": "v"}), BadRequest, "headers: header key ''"),
    "concern": (lambda client: client.post("x", write_concern=1.5), BadRequest, "unknown write concern '1.5'"),
    "large concern": (
        lambda client: client.post("x", write_concern="9" * 9999),
        BadRequest,
        "unknown write concern '9999",
    ),
    "odd concern": (
        lambda client: client.post("x", write_concern=b"all"),
        BadRequest,
        "unknown write concern \"b'all'\"",
    ),
    "timeout": (lambda client: client.post("x", timeout_s=0), ValueError, "timeout 0 is not a positive number"),
    "NaN": (lambda client: client.post({"a": float("nan")}), BadRequest, "payload['a'] can't be encoded as JSON"),
    "where text": (lambda client: client.list(where="a:b"), BadRequest, "where must be a dict"),
    "where None": (lambda client: client.tail(where={"a": None}), BadRequest, "where['a'] must be a single value"),
    "where list": (lambda client: client.count(where={"a": ["b"]}), BadRequest, "where['a'] must be a single value"),
    "where surrogate": (lambda client: client.list(where={"a": "\ud800"}), BadRequest, "where['a'] can't be encoded"),
    "where long": (lambda client: client.list(where={"a": "b" * 5000}), BadRequest, "where and query together exceed"),
    "where no name": (lambda client: client.list(where={"": "b"}), BadRequest, "a field name in where must be"),
    "where built-in": (lambda client: client.list(where={"@system": True}), BadRequest, "where does not support"),
    "where reserved": (lambda client: client.list(where={"replicad:a": 1}), BadRequest, "where does not support"),
    "cursor": (lambda client: client.page("f" * 16 + "-0"), BadRequest, "the cursor is invalid"),
    "empty page": (lambda client: client.page(limit=0), BadRequest, "limit must be at least 1"),
    "one dict": (lambda client: client.post_many({"a": 1}), BadRequest, f"messages {NOT_ITERABLE} dict"),
    "get": (lambda client: client.get(""), BadRequest, "id must be a non-empty str, not ''"),
    "age": (lambda client: client.list(since="soon"), BadRequest, "invalid since value 'soon': "),
    "one text": (lambda client: client.post_many("abc"), BadRequest, f"messages {NOT_ITERABLE} str"),
    "one payload": (lambda client: client.post_many(b"abc"), BadRequest, f"messages {NOT_ITERABLE} bytes"),
    "one message": (
        lambda client: client.post_many(NewMessage("x")),
        BadRequest,
        f"messages {NOT_ITERABLE} NewMessage",
    ),
    "many's timeout": (lambda client: client.post_many(["x"], timeout_s=-1), ValueError, "timeout -1"),
    "many's concern": (
        lambda client: client.post_many(["x"], write_concern=0),
        BadRequest,
        "unknown write concern '0'",
    ),
    "from_offset": (lambda client: client.list(-1), BadRequest, f"from_offset {OUT_OF_RANGE} -1"),
    "from_offset beyond": (
        lambda client: client.list_batches(BEYOND),
        BadRequest,
        f"from_offset {OUT_OF_RANGE} {BEYOND}",
    ),
    "limit": (lambda client: client.list(limit=-1), BadRequest, f"limit {OUT_OF_RANGE} -1"),
    "limit beyond": (
        lambda client: client.list(limit=1 << 64),
        BadRequest,
        f"limit {OUT_OF_RANGE} 18446744073709551616",
    ),
    "min_offset": (lambda client: client.list(min_offset=-5), BadRequest, f"min_offset {OUT_OF_RANGE} -5"),
    "since": (
        lambda client: client.list(since=datetime(2027, 1, 31)),
        BadRequest,
        "since must be a datetime with a time zone",
    ),
    "id filter": (lambda client: client.tail(id=""), BadRequest, "the id filter is empty"),
    "headers filter": (lambda client: client.list(headers={"k": 1}), BadRequest, "invalid filter"),
    "expected_size": (
        lambda client: client.post(b"", expected_size=-1),
        BadRequest,
        f"expected_size {OUT_OF_RANGE} -1",
    ),
    "id's type": (lambda client: client.post("x", id=7.5), BadRequest, "id must be a value such as a str"),
    "number's type": (
        lambda client: client.post("x", expected_size="3"),
        BadRequest,
        f"expected_size {OUT_OF_RANGE} '3'",
    ),
    "include_system": (
        lambda client: client.list(include_system=None),
        BadRequest,
        "include_system must be True or False, not None",
    ),
    "times in the wrong order": (
        lambda client: client.list(since=datetime(2027, 1, 2, tzinfo=UTC), until=datetime(2027, 1, 1, tzinfo=UTC)),
        BadRequest,
        "since (2027-01-02T00:00:00+00:00) is later than until",
    ),
    "until": (
        lambda client: client.list(until=5),
        BadRequest,
        "until must be a datetime with a time zone, such as datetime.now(UTC), not 5",
    ),
    "level": (lambda client: client.list(level="strict"), BadRequest, "unknown read level 'strict'"),
    "tail's level": (
        lambda client: client.tail_batches(level="linearizable"),
        BadRequest,
        "unknown read level 'linearizable'",
    ),
    "status's address": (lambda client: client.status("nowhere"), ValueError, "address 'nowhere' is not HOST:PORT"),
    "status's port": (lambda client: client.status("a:99999"), ValueError, "address 'a:99999' is not HOST:PORT"),
    "promote's address": (lambda client: client.promote(""), ValueError, "address '' is not HOST:PORT"),
    "promote's timeout": (lambda client: client.promote("a:1", timeout_s=-1), ValueError, "timeout -1"),
    "switchover's address": (lambda client: client.switchover(address="a"), ValueError, "address 'a' is not HOST:PORT"),
    "switchover's timeout": (lambda client: client.switchover(timeout_s=0), ValueError, "timeout 0"),
    "record's id": (lambda client: client.repost(RECORD._replace(id="é")), BadRequest, "ID 'é'"),
    "repost's timeout": (lambda client: client.repost(RECORD, timeout_s=-1), ValueError, "timeout -1"),
    "headers": (
        lambda client: client.post("x", headers=[("a", "b")]),
        BadRequest,
        "headers must be a mapping of str to str, not [('a', 'b')]",
    ),
    "header value": (
        lambda client: client.post("x", headers={"k": 7}),
        BadRequest,
        "headers must be a mapping of str to str, not {'k': 7}",
    ),
}

#: Values of a wrong type, which Python or protobuf refuses. Sent as something else, they would do harm.
WRONG_TYPES: dict[str, Callable[[Any], Any]] = {
    "accept_data_loss": lambda client: client.promote("a:1", accept_data_loss="no"),
    "to": lambda client: client.switchover(7, address="a:1"),
    "record": lambda client: client.repost("x"),
}


async def call_async(call: Callable[[Any], Any], client: AsyncClient) -> None:
    """Make the call. Iterators are not consumed: they must raise when they are created."""
    outcome = call(client)
    if inspect.isawaitable(outcome):
        await outcome


@pytest.mark.parametrize("name", WRONG)
async def test_invalid_argument_is_rejected_by_name_before_sending(name: str, server: ScriptedServer) -> None:
    call, error, begins_with = WRONG[name]
    async with AsyncClient(server.address, token="") as client:
        with pytest.raises(error) as caught:
            await call_async(call, client)
    assert str(caught.value).startswith(begins_with)
    assert (server.requests, server.calls.qsize()) == ([], 0)


@pytest.mark.parametrize("name", WRONG_TYPES)
async def test_a_wrong_type_is_an_error_before_anything_is_sent(name: str, server: ScriptedServer) -> None:
    async with AsyncClient(server.address, token="") as client:
        with pytest.raises((TypeError, AttributeError)):
            await call_async(WRONG_TYPES[name], client)
    assert (server.requests, server.calls.qsize()) == ([], 0)


@pytest.mark.parametrize("name", WRONG)
async def test_blocking_client_rejects_the_same_arguments(name: str, server: ScriptedServer) -> None:
    call, error, begins_with = WRONG[name]
    blocking = Client(server.address, token="")
    try:
        with pytest.raises(error) as caught:
            await asyncio.to_thread(call, blocking)
    finally:
        await asyncio.to_thread(blocking.close)
    assert str(caught.value).startswith(begins_with)
    assert (server.requests, server.calls.qsize()) == ([], 0)


async def test_invalid_message_from_an_async_iterable_is_rejected(server: ScriptedServer) -> None:
    async def messages() -> AsyncIterator[Any]:
        yield 7

    async with AsyncClient(server.address, token="") as client:
        with pytest.raises(BadRequest, match="payload must be bytes, str, dict or a dataclass, not int"):
            await all_posted_async(client.post_many(messages()))


async def test_the_maximum_values_are_accepted(server: ScriptedServer) -> None:
    server.scripts.append([list_response(LogBuilder().add(1).batch.body)])
    largest = BEYOND - 1
    async with AsyncClient(server.address, token="") as client:
        records = client.list(
            limit=largest,
            min_offset=largest,
            since=datetime.min.replace(tzinfo=UTC),
            until=datetime.max.replace(tzinfo=UTC),
        )
        assert [record.offset async for record in records] == [0]
