"""Test that a CSV download cannot fail unnoticed."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from aiohttp import ClientPayloadError, web
from aiohttp.test_utils import RawTestServer, TestClient

from replicad.errors import Unavailable
from replicad.gateway.csv_results import send_csv_download
from replicad.gateway.requests import tail_range
from replicad.wire.record_text import TimeView
from tests.support.queries import event_with


async def test_a_download_that_fails_midway_is_unfinished_and_says_so() -> None:
    async def read(*_):
        yield [event_with({"n": 1}).record]
        raise Unavailable("no node is responding")

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        cluster = SimpleNamespace(read=read, list_records=read)
        return await send_csv_download(request, cluster, "", tail_range(request), columns=["n"], view=TimeView())

    received = bytearray()
    async with TestClient(RawTestServer(handle)) as client, client.get("/?from=0") as response:
        with pytest.raises(ClientPayloadError):  # noqa: PT012
            async for chunk in response.content.iter_any():
                received += chunk
    _, row, error = received.decode().splitlines()
    assert row.strip('"') == "1"
    assert "ERROR: this file is incomplete" in error
