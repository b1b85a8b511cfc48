"""Tests for queuing requests that exceed their quota."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest

from replicad.limits.quota import Quota, Share


async def asks(share: Share, size_bytes: int) -> asyncio.Task[None]:
    task = asyncio.create_task(share.acquire(size_bytes))
    await settled()
    return task


async def settled() -> None:
    """Return when every task is finished or blocked."""
    for _ in range(10):
        await asyncio.sleep(0)


async def test_a_principal_waits_only_for_its_own_calls() -> None:
    room = Quota(10)
    with closing(room.share("a")) as first, closing(room.share("a")) as second, closing(room.share("b")) as other:
        assert (await asks(first, 6)).done()
        waits = await asks(second, 6)
        assert (await asks(other, 6)).done()
        assert not waits.done()
        first.release(2)
        await asyncio.sleep(0)
        await waits
        assert (first.held_bytes, second.held_bytes) == (4, 6)


async def test_quota_is_granted_in_request_order() -> None:
    room = Quota(10)
    shares = [room.share("a") for _ in range(4)]
    asked = [await asks(share, size_bytes) for share, size_bytes in zip(shares, (8, 9, 1, 1), strict=True)]
    assert [task.done() for task in asked] == [True, False, False, False]
    shares[0].close()
    await settled()
    assert [task.done() for task in asked] == [True, True, True, False]
    for share in shares:
        share.close()
    await asyncio.gather(*asked, return_exceptions=True)


async def test_an_oversized_request_runs_alone_and_later_growth_counts() -> None:
    room = Quota(10)
    with closing(room.share("a")) as large, closing(room.share("a")) as small:
        assert (await asks(large, 50)).done()
        waits = await asks(small, 1)
        large.release(45)
        await settled()
        large.adjust(6)
        await waits
        assert (large.held_bytes, small.held_bytes) == (11, 1)


async def test_a_cancelled_waiter_leaves_no_state_behind() -> None:
    room = Quota(10)
    with closing(room.share("a")) as first, closing(room.share("a")) as third:
        assert (await asks(first, 10)).done()
        with closing(room.share("a")) as second:
            left = await asks(second, 5)
        waits = await asks(third, 5)
        with pytest.raises(asyncio.CancelledError):
            await left
        second.adjust(3)
        first.release(5)
        await waits
        with pytest.raises(asyncio.CancelledError):
            await second.acquire(1)
    del first, second, third, left, waits
    assert dict(room._principals) == {}
