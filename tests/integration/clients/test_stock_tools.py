"""Tests for the gRPC health service and server reflection, using standard third-party stubs."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import grpc
import pytest
from grpc import aio
from grpc_health.v1 import health_pb2 as pb

from replicad.dev import DevCluster
from replicad.wire.health import POSTS
from tests.support import rawlog
from tests.support.nodes import TOKEN, running_cluster
from tests.support.rawlog import CALL_S, RawLog
from tests.support.waiting import PATIENCE_S, eventually

STRANGER = Path(__file__).with_name("stock_tools.py")
SERVING, NOT_SERVING = pb.HealthCheckResponse.SERVING, pb.HealthCheckResponse.NOT_SERVING


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    return {"failover": "manual", "tuning": {"stop_s": 2.0}}


def stranger(address: str) -> dict[str, object]:
    done = subprocess.run(
        [sys.executable, str(STRANGER), address, TOKEN], capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )
    assert done.returncode == 0, done.stderr
    found: dict[str, object] = json.loads(done.stdout)
    return found


def test_stock_stubs_find_health_and_services_and_post_by_reflection(cluster: DevCluster) -> None:
    found = stranger(cluster.master.address)

    assert found["health of ''"] == found["health of 'replicad.v1.Log'"] == "SERVING"
    assert found["watch of an unknown one"] == "SERVICE_UNKNOWN"
    assert {"replicad.v1.Log", "replicad.wire.v1.Log", "replicad.wire.v1.Replication", "grpc.health.v1.Health"} <= set(
        found["services"]
    )  # type: ignore[call-overload]
    assert found["methods"] == [
        "AddConsumer",
        "Checkpoint",
        "CommitConsumer",
        "Count",
        "Fields",
        "List",
        "ListConsumers",
        "Outcome",
        "Policy",
        "Post",
        "PostStream",
        "Receipt",
        "RemoveConsumer",
        "ResetConsumer",
        "Status",
        "Tail",
    ]
    assert found["posted"] == [3, False]


async def test_a_health_watch_reports_when_a_master_opens_and_stops(
    cluster: DevCluster, logs: dict[str, RawLog]
) -> None:
    await asyncio.to_thread(cluster.kill)
    await asyncio.to_thread(cluster.start, "node-1", wait=False)
    async with aio.insecure_channel(cluster.master.address, options=rawlog.OPTIONS) as channel:
        watch: aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream("/grpc.health.v1.Health/Watch")
        call = watch(pb.HealthCheckRequest(service=POSTS).SerializeToString(), wait_for_ready=True, timeout=CALL_S)
        seen = [pb.HealthCheckResponse.FromString(await call.read()).status]  # type: ignore[arg-type]
        await asyncio.to_thread(cluster.start, "node-2")
        await asyncio.to_thread(cluster.wait_open)
        seen.append(pb.HealthCheckResponse.FromString(await call.read()).status)  # type: ignore[arg-type]
        # A post that waits keeps the node there, so that the watch sees it stop.
        waiting = asyncio.create_task(logs["node-1"].post(b"for all", w=3, timeout_s=3600))
        await logs["node-1"].post(b"behind it", w=1)
        cluster.send_signal("node-1", signal.SIGTERM)
        seen.append(pb.HealthCheckResponse.FromString(await call.read()).status)  # type: ignore[arg-type]
        assert seen == [NOT_SERVING, SERVING, NOT_SERVING]
        await asyncio.wait([waiting])
        waiting.exception()
    await eventually(lambda: _gone(cluster), what="the master leaves")


async def _gone(cluster: DevCluster) -> bool:
    return cluster.pid("node-1") is None


async def test_reflection_can_be_turned_off(tmp_path: Path) -> None:
    with running_cluster(tmp_path, nodes=1, settings={"reflection": False}) as alone:
        async with aio.insecure_channel(alone.master.address) as channel:
            info: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(
                "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
            )
            # Without a request: gRPC's client reports its own error if it sends one on a call that is already refused.
            assert await info().code() is grpc.StatusCode.UNIMPLEMENTED
