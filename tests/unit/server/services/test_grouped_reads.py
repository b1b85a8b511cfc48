"""Test that reads grouped into a single thread call each receive their own result."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import count
from unittest.mock import Mock

import pytest

from replicad.errors import CorruptionError, NotFound, Unavailable
from replicad.server.services.proofs.groups import GROUP_S, GroupedReads


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> Mock:
    clock = Mock(return_value=0.0)
    monkeypatch.setattr("replicad.server.services.proofs.groups.time", Mock(monotonic=clock))
    return clock


@pytest.fixture
def runtime() -> Mock:
    """A runtime that reads in the next round of the event loop."""

    async def run(function: Callable[[], None]) -> None:
        function()

    runtime = Mock()
    runtime.disk.read.side_effect = lambda function, _: asyncio.create_task(run(function))
    runtime.report_corruption.return_value = Unavailable("damaged")
    return runtime


async def test_each_principal_has_one_group_and_each_read_its_own_result(runtime: Mock) -> None:
    reads = GroupedReads(runtime)
    missing = NotFound("missing")
    results = await asyncio.gather(
        reads.read(Mock(side_effect=missing), "anna"),
        reads.read(Mock(side_effect=CorruptionError("a flipped bit")), "anna"),
        reads.read(lambda: 1, "bo"),
        reads.read(lambda: 2, "anna"),
        return_exceptions=True,
    )
    assert list(results) == [missing, runtime.report_corruption.return_value, 1, 2]
    assert [call.args[1] for call in runtime.disk.read.call_args_list] == ["anna", "bo"]


async def test_slow_reads_give_the_thread_back(runtime: Mock, clock: Mock) -> None:
    clock.side_effect = count(step=0.6 * GROUP_S)
    reads = GroupedReads(runtime)
    assert await asyncio.gather(*(reads.read(Mock(return_value=n), "anna") for n in range(3))) == [0, 1, 2]
    assert runtime.disk.read.call_count == 3


async def test_a_caller_that_gives_up_does_not_end_the_group(runtime: Mock) -> None:
    reads = GroupedReads(runtime)
    first = asyncio.create_task(reads.read(lambda: 1, "anna"))
    second = asyncio.create_task(reads.read(lambda: 2, "anna"))
    await asyncio.sleep(0)  # both wait for the group
    first.cancel()
    assert await second == 2
