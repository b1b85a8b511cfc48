"""Which errors of a node the gateway hides from its callers."""

from __future__ import annotations

import asyncio

import pytest

from replicad.errors import RateLimited
from replicad.gateway.cluster import should_retry
from replicad.net.guard import Guard
from replicad.process.logger import get_logger
from replicad.security.roles import LoginRefused
from replicad.wire.errors import error_from_detail, error_to_detail


async def test_a_lockout_is_retried_and_a_rate_limit_is_not() -> None:
    guard = Guard(free=0, waiting=1, longest_s=1.0, log=get_logger("test"))
    delayed = asyncio.create_task(guard.failed("ipv4:192.0.2.1:1", LoginRefused("wrong")))
    await asyncio.sleep(0)
    with pytest.raises(RateLimited) as lockout:
        guard.check("ipv4:192.0.2.1:1")
    delayed.cancel()
    rate_limit = RateLimited(lockout.value.message)
    assert should_retry(error_from_detail(error_to_detail(lockout.value)))
    assert not should_retry(error_from_detail(error_to_detail(rate_limit)))
