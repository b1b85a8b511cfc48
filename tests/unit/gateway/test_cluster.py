"""Tests for how the gateway tracks the master, and which node errors it hides from its clients."""

from __future__ import annotations

import asyncio
import logging
from unittest.mock import AsyncMock

import pytest

from replicad.client.availability import LOGGER_NAME
from replicad.client.connection import Connection
from replicad.client.nodes import Nodes
from replicad.config.tuning import Tuning
from replicad.errors import RateLimited
from replicad.gateway.cluster import ClusterClient, should_retry
from replicad.gateway.tuning import GatewayTuning
from replicad.process.logger import get_logger
from replicad.security.guard import Guard
from replicad.security.roles import LoginRejected
from replicad.wire.errors import error_from_detail, error_to_detail
from replicad.wire.v1.log_pb2 import PostFrame


async def test_a_lockout_is_retried_and_a_rate_limit_is_not() -> None:
    guard = Guard(Tuning(auth_failures=0, auth_waiting=1), get_logger("test"))
    delayed = asyncio.create_task(guard.failed("ipv4:192.0.2.1:1", LoginRejected("wrong")))
    await asyncio.sleep(0)
    with pytest.raises(RateLimited) as lockout:
        guard.check("ipv4:192.0.2.1:1")
    delayed.cancel()
    rate_limit = RateLimited(lockout.value.message)
    assert should_retry(error_from_detail(error_to_detail(lockout.value)))
    assert not should_retry(error_from_detail(error_to_detail(rate_limit)))


async def test_frames_go_to_the_master_that_the_last_health_check_has_found(monkeypatch: pytest.MonkeyPatch) -> None:
    address = "127.0.0.1:1"
    monkeypatch.setattr(logging.getLogger(LOGGER_NAME), "disabled", False)  # restores what ClusterClient changes
    cluster = ClusterClient([address], GatewayTuning(), ca_file="")
    post_frame = AsyncMock()
    monkeypatch.setattr(Nodes, "post_frame", post_frame)
    monkeypatch.setattr(Connection, "is_ready", True)
    for is_master in True, False:
        monkeypatch.setattr(cluster, "_is_serving", AsyncMock(side_effect=[True, is_master]))
        await cluster._check(address)
        await cluster.post_frame("token", PostFrame())
    assert [call.kwargs["master"] for call in post_frame.call_args_list] == [address, ""]
