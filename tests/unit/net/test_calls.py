"""A cancelled task ends as cancelled, however the gRPC call that it awaits reacts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from grpc.aio import AioRpcError

from replicad.net.calls import next_message
from tests.support.ending_call import EndingCall, broken, well
from tests.support.scripted_server import soon

ENDS = pytest.mark.parametrize("end", [well, broken])


@ENDS
async def test_a_reader_cancelled_while_its_call_ends_is_cancelled(end: Callable[[], Exception]) -> None:
    call = EndingCall(end)
    task = asyncio.create_task(next_message(call))
    await soon(call.waited_for.wait())
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await soon(task)


@ENDS
async def test_a_read_timeout_is_raised_as_a_timeout(end: Callable[[], Exception]) -> None:
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await next_message(EndingCall(end))


async def test_the_end_of_a_call_is_reported_to_an_uncancelled_reader() -> None:
    class Broken:
        async def read(self) -> bytes:
            raise broken()

    with pytest.raises(AioRpcError):
        await next_message(Broken())
