"""Tests for fair sharing of event loop time and threads among callers."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

from replicad.limits.fair_scheduling import CooldownRules, FairScheduler, FairThreads


def compute(seconds: float) -> None:
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


async def test_many_calls_of_one_caller_let_another_caller_in_and_rest() -> None:
    slowed: list[str] = []
    shared, order = (
        FairScheduler(slowed.append, rules=CooldownRules(allowance_s=0.0, slowed_s=0.01, active_s=1000.0)),
        [],
    )

    async def call(name: str, seconds: float) -> str:
        compute(seconds)
        order.append(name)
        return name

    async def in_turn(name: str, seconds: float) -> str:
        return await shared.of(name).run(call(name, seconds))

    await in_turn("early", 0)
    began = time.monotonic()
    results = await asyncio.gather(*(in_turn("flood", 0.01) for _ in range(6)), in_turn("shop", 0))
    assert results == ["flood"] * 6 + ["shop"]
    assert order.index("shop") < len(order) - 1
    assert time.monotonic() - began >= 0.1
    assert set(slowed) == {"flood"}


async def test_a_caller_with_a_crowd_of_calls_also_rests_for_its_threads() -> None:
    turn, ends = FairScheduler(rules=CooldownRules(flood_calls=2)).of("flood"), asyncio.Event()

    async def read() -> float:
        await asyncio.to_thread(turn.in_thread, partial(compute, 0.05))
        began = time.monotonic()
        await asyncio.sleep(0)
        return time.monotonic() - began

    async def in_turn(work: Coroutine[Any, Any, Any]) -> Any:
        return await turn.run(work)

    idle = asyncio.create_task(in_turn(ends.wait()))
    assert await in_turn(read()) >= 0.08
    ends.set()
    await idle


async def test_rejected_rpcs_briefly_throttle_their_caller() -> None:
    turn = FairScheduler().of("flood")
    began = time.monotonic()
    for _ in range(100_000):
        turn.rejected()
    await asyncio.wait_for(turn.wait(), 10)
    assert time.monotonic() - began >= 0.08


async def test_timeout_applies_while_waiting_for_time_slice() -> None:

    async def work() -> None:
        async with asyncio.timeout(0.01):
            compute(0.001)
            await asyncio.sleep(0)

    with pytest.raises(TimeoutError):
        await FairScheduler(print, rules=CooldownRules(alone_ratio=1e6)).of("flood").run(work())


async def test_one_caller_uses_one_thread_and_its_cancelled_work_is_dropped() -> None:
    release, ran = threading.Event(), list[int]()
    with ThreadPoolExecutor(2) as executor:
        threads = FairThreads(executor)
        try:
            blocked = threads.run("flood", release.wait)
            first, second = (threads.run("flood", partial(ran.append, number)) for number in (1, 2))
            first.cancel()
            with pytest.raises(ZeroDivisionError):
                await threads.run("shop", lambda: 1 // 0)
            assert not ran
        finally:
            release.set()
        await asyncio.gather(blocked, second)
    assert ran == [2]
