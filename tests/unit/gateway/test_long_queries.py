"""Tests for progress reports, and for what an event order cursor pins."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp.test_utils import make_mocked_request

from replicad.client.cursor import Range
from replicad.client.read.cursors import Search
from replicad.errors import BadRequest, Unavailable
from replicad.gateway.progress import ProgressReporter
from replicad.gateway.requests import TimelineOptions
from replicad.gateway.search_results import RecordPage
from replicad.gateway.timeline import timeline_page
from replicad.query.filters import Filter
from replicad.v1 import log_pb2 as pb
from replicad.wire.records import Record


async def test_only_reported_progress_extends_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicad.gateway.progress.write", AsyncMock(return_value=True))
    clock = Mock(return_value=0)

    async def run(*, is_reported: bool, step_s: int) -> None:
        progress = ProgressReporter(make_mocked_request("GET", "/"), is_reported=is_reported, timeout_s=30)

        async def query() -> None:
            for step in range(4):
                await progress.report(step / 4)
                clock.return_value += step_s
                for _ in range(2):  # lets an expired timer fire
                    await asyncio.sleep(0)

        with monkeypatch.context() as patch:
            patch.setattr(loop, "time", clock)
            await progress.run(query())

    loop = asyncio.get_running_loop()
    clock.return_value = loop.time()
    for is_reported, step_s in [(False, 20), (True, 40)]:
        with pytest.raises(Unavailable):
            await run(is_reported=is_reported, step_s=step_s)
    await run(is_reported=True, step_s=20)


async def test_cursor_pins_size_times_and_streams() -> None:
    sent: list[pb.ListRequest] = []
    explanation = pb.Explanation(query_version=3, streams=["billing"])

    async def read(_: str, cursor: Search) -> AsyncIterator[list[Record]]:
        while not cursor.is_done:
            sent.append(pb.ListRequest.FromString(cursor.request()))
            page = pb.ListResponse(
                explanation=explanation, size=9, next_offset=9, key_times_ms=[7, 8], key_offsets=[2, 1]
            )
            cursor.take(page.SerializeToString())
            yield []

    async def fetch(read_range: Range, cursor: str | None) -> RecordPage:
        options = TimelineOptions(read_range, cursor, "since=1h")
        return await timeline_page(Mock(read=read), "token", options, report=AsyncMock(), reserve_memory=AsyncMock())

    first_range = Range(0, filter=Filter(since_ms=5), limit=1, order="event")
    first = await fetch(first_range, None)
    sent.clear()
    await fetch(replace(first_range, filter=Filter(since_ms=6)), first.next_cursor)
    assert (sent[0].before_offset, sent[0].min_offset, sent[0].filter.since.ToMilliseconds()) == (9, 8, 5)
    explanation.streams.append("hr")
    with pytest.raises(BadRequest, match="streams"):
        await fetch(first_range, first.next_cursor)
