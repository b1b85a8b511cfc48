"""Test that a principal is throttled while it opens many posts, because other callers may be queued behind them."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any

import pytest

from replicad.limits import fair_scheduling
from replicad.limits.fair_scheduling import CooldownRules, FairScheduler
from replicad.server.transport.call_limits import CallLimits
from replicad.wire import rpcs

RULES = CooldownRules(allowance_s=0.0, alone_ratio=0.0)  # so a caller rests only for a crowd


@pytest.mark.parametrize(
    ("rpc", "calls", "age_s", "must_rest"),
    [
        pytest.param(rpcs.POST, 20, 0.0, True, id="posts"),
        pytest.param(rpcs.POST_STREAM, 20, 0.0, True, id="public streams"),
        pytest.param(rpcs.POST_FRAMES, 20, 0.0, True, id="the library's streams"),
        pytest.param(rpcs.POST_FRAMES, 3, 0.0, False, id="a few streams"),
        pytest.param(rpcs.POST_FRAMES, 200, 60.0, False, id="streams that stay open"),
        pytest.param(rpcs.TAIL, 20, 0.0, False, id="reads"),
    ],
)
async def test_a_principal_that_seems_alone_rests_while_it_opens_many_posts(
    rpc: rpcs.Rpc[Any, Any], calls: int, age_s: float, must_rest: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 0.0
    monkeypatch.setattr(fair_scheduling, "time", SimpleNamespace(monotonic=lambda: now, thread_time=lambda: now))
    scheduler = FairScheduler(rules=RULES)
    live: Any = SimpleNamespace(config=SimpleNamespace(limits=SimpleNamespace(principal_calls=1024, connections=1024)))
    unused_log: Any = None
    limits = CallLimits(live, scheduler, unused_log)
    context = SimpleNamespace(peer=lambda: "ipv4:127.0.0.1:1")
    call: Any = SimpleNamespace(rpc=rpc, principal=SimpleNamespace(name="flood"), context=context)

    with ExitStack() as open_calls:
        for _ in range(calls):
            open_calls.enter_context(limits.counting(call))
        now += age_s
        with scheduler.of("flood"):
            now += RULES.long_work_s / 2
        waiting = asyncio.create_task(scheduler.of("flood").wait())
        await asyncio.sleep(0)
        is_resting = not waiting.done()
        await waiting
    assert is_resting == must_rest
